//! Monitoring of clients, and the history of the node (decision 23). `Activity` has these tables,
//! whose types are in [`ottla_activity`]:
//!
//! - *Clients*: the traffic of each *application*, which is all connections with the same principal
//!   and the same client id, apart from a trailing number or UUID.
//! - *Refusals*: recently rejected requests, for example because of an ACL or a quota.
//! - *Rebalances* and *progress*: the recent rebalances and committed offsets of groups.
//! - *History*: time series of the last day.
//!
//! `recording` has the calls with which handlers count requests and refusals. `sampler` collects
//! the counts every 10 seconds, and `describe` returns them in DescribeActivity, a request that
//! only Ottla has.

mod describe;
mod recording;
mod sampler;

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use futures::future::join_all;
use ottla_activity::{
    BalancerActivity, Cause, Clients, History, PrincipalUsage, Progress, Rebalances, Refusals,
    RefusedClient,
};
use ottla_coordinator::request::TakeRebalances;
use parking_lot::Mutex;
use tokio::time::timeout;

pub(crate) use self::describe::handle;
pub use self::describe::{allowed_delays_ms, retain_visible};
pub use self::sampler::sample_regularly;
use crate::Node;

/// Maximum wait for a coordinator shard, which has the groups of one partition of
/// `__consumer_offsets`. A slow shard must delay neither a report nor the next sample.
const SHARD_WAIT_MAX: Duration = Duration::from_secs(2);

/// The tables of a node. No code holds two of the locks at once.
pub struct Activity {
    clients: Mutex<Clients>,
    refusals: Mutex<Refusals>,
    rebalances: Mutex<Rebalances>,
    /// Number of rebalances by group that are not in the history yet.
    unsampled_rebalances: Mutex<HashMap<String, u64>>,
    progress: Mutex<Progress>,
    history: Mutex<History>,
    balancer: Mutex<Option<BalancerState>>,
}

/// The result of the last round of the built-in balancer, which moves replicas between brokers. For
/// DescribeActivity and the metrics.
#[derive(Clone, Debug, Default)]
pub struct BalancerState {
    pub activity: BalancerActivity,
    pub running_moves: usize,
    pub planned_moves: usize,
    pub remaining_bytes: u64,
    /// By reason.
    pub blocked_partitions: BTreeMap<String, usize>,
    pub deviation_percent: f64,
    pub planning_time: Duration,
}

impl Activity {
    pub fn new(now_ms: i64) -> Self {
        Self {
            clients: Mutex::default(),
            refusals: Mutex::default(),
            rebalances: Mutex::default(),
            unsampled_rebalances: Mutex::default(),
            progress: Mutex::default(),
            history: Mutex::new(History::new(now_ms)),
            balancer: Mutex::default(),
        }
    }

    /// Returns `None` unless the built-in balancer has work and runs on this node.
    pub fn balancer(&self) -> Option<BalancerState> {
        self.balancer.lock().clone()
    }

    pub fn set_balancer(&self, state: Option<BalancerState>) {
        *self.balancer.lock() = state;
    }

    /// Returns the totals by principal as of the last sample.
    pub fn usage(&self) -> BTreeMap<String, PrincipalUsage> {
        self.clients.lock().usage().clone()
    }
}

impl Node {
    pub(crate) fn record_refusal(&self, client: RefusedClient, cause: Cause) {
        let now_ms = self.clock.now_ms();
        self.activity.refusals.lock().record(client, cause, now_ms);
    }
}

/// Moves the counts of the connections into the table of applications.
fn collect_counters(node: &Node) {
    let image = node.image.load_full();
    let now_ms = node.clock.now_ms();
    let topic_name = |id| image.topics.by_id(id).map(|topic| topic.name.clone());
    node.activity.clients.lock().collect(&topic_name, now_ms);
}

/// Removes the progress of the groups that another broker coordinates now.
fn forget_moved_groups(node: &Node) {
    let led = node.groups.led_partitions();
    let is_coordinated = |group: &str| led.contains(&node.groups.partition_for(group));
    node.activity.progress.lock().retain(is_coordinated);
}

/// Moves the latest rebalances from the coordinator shards into the table of the node.
async fn collect_rebalances(node: &Node) {
    let mut requests = Vec::new();
    for partition in node.groups.led_partitions() {
        let request = node.groups.submit_to(partition, TakeRebalances);
        requests.push(timeout(SHARD_WAIT_MAX, request));
    }

    let activity = &node.activity;
    for response in join_all(requests).await {
        // A shard that has timed out or failed is left out of this collection.
        let Ok(Ok(rebalances)) = response else {
            continue;
        };

        for rebalance in rebalances {
            let group = rebalance.group.clone();
            *activity
                .unsampled_rebalances
                .lock()
                .entry(group)
                .or_default() += 1;
            activity.rebalances.lock().record(rebalance);
        }
    }
}
