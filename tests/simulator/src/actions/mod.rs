//! Faults and administrative operations. Each is an async function that chooses its targets, and
//! undoes its faults before it returns.
//!
//! An error of an action means that it does not apply or was refused, which is normal during
//! faults. A failed check, which is called a finding, instead ends the run with `report::fail`.

mod absence;
mod compaction;
mod failovers;
mod faults;
mod impairments;
mod losses;
mod messages;
mod operations;
mod outages;
mod procedures;
mod quorum;
mod replication;
mod retries;

use std::ops::RangeInclusive;
use std::time::Duration;

use anyhow::Result;
use futures::future::LocalBoxFuture;
use tracing::info;

pub use self::messages::background_rules;
pub use self::operations::undo_late_changes;
use crate::cluster::Cluster;
use crate::{kernel, report};

pub struct Action {
    pub name: &'static str,
    function: fn(&'static Cluster) -> LocalBoxFuture<'static, Result<()>>,
}

/// Lists functions of modules as actions with the same names. A repeated one is chosen more often.
macro_rules! actions {
    ($($module:ident: $($name:ident),* $(,)?);*) => {
        &[$($(Action {
            name: stringify!($name),
            function: |cluster| Box::pin($module::$name(cluster)),
        },)*)*]
    };
}

/// Faults that must not lose acknowledged data, in any number and combination.
pub const FAULTS: &[Action] = actions![faults:
    crash, crash_at_file_call, stop, pause, relocate, clock_jump, no_descriptors,
    partition, slow_network, reset_connections, reject_connections,
    full_disk, failing_disk, hanging_disk, slow_disk, cold_cache, store_outage;
    messages: unreliable_protocol, blocked_api, late_requests;
    failovers: quorum_leader, partition_leader, rejoining_replica, coordinator;
    quorum: isolate_quorum_leader, competing_candidates,
];

/// The faults and operations that move a role to another node within seconds.
pub const FAILOVERS: &[Action] = actions![failovers:
    quorum_leader, partition_leader, rejoining_replica, coordinator, swap_leaders,
    depose_unaware_leader;
    replication: stall_replication;
    faults: interrupt_file_changes, interrupt_file_changes;
    quorum: isolate_quorum_leader, competing_candidates,
];

/// Faults and mistakes that destroy data of one node. They start in a healthy cluster, one at a
/// time.
pub const LOSSES: &[Action] = actions![losses:
    power_loss, power_loss, power_loss, power_loss, partial_blackout, partial_blackout,
    damaged_files, failing_segments, missing_files, missing_partitions, returned_files,
    empty_volume, old_volume, empty_controllers, damage_on_all_replicas,
];

/// The loss that follows the rounds if
/// [`Plan::has_directed_loss`](crate::plan::Plan::has_directed_loss). It runs alone.
pub const DIRECTED_LOSSES: &[Action] = actions![compaction: damaged_tombstone];

/// Requests of an operator, which run at any time.
pub const OPERATIONS: &[Action] = actions![operations:
    create_topic, grow_topic, delete_topic, trim, reassign, elect, move_between_disks,
    change_topic_settings, change_min_isr, overwrite_settings, change_features,
    balance, scrub, throttle, toggle_remote_copies, enable_unclean_elections,
    replace_topic_during_outage;
    failovers: swap_leaders;
    quorum: change_voters, race_for_topic;
    replication: alternate_leaders,
];

/// Longer work with its own checks. It starts in a healthy cluster, one at a time, and injects its
/// own faults.
pub const PROCEDURES: &[Action] = actions![procedures:
    failover, exhaustion, proxy_restart,
    maintain, roll, replace_controllers, add_broker, decommission;
    outages: outage, stalled_leader;
    replication: lagging_follower,
];

/// The faults with which a part of the seeds begin. They need a minimum ISR of at least 2.
pub const OPENINGS: &[Action] = actions![retries: restart_stalled_leader];

/// The fault that precedes the rounds if [`Plan::has_absence`](crate::plan::Plan::has_absence).
pub const ABSENCES: &[Action] = actions![absence: long_absence];

/// The procedures with which a part of the seeds end.
pub const ENDINGS: &[Action] = actions![outages:
    outage, outage, outage, stalled_leader;
    replication: lagging_follower, lagging_follower,
];

/// Returns random actions. A seed disables some actions and prefers others, so that rare
/// combinations are common in some runs.
pub fn choose(
    cluster: &Cluster,
    actions: &'static [Action],
    count: RangeInclusive<usize>,
) -> Vec<&'static Action> {
    let mut weighted = Vec::new();
    for action in actions {
        let weight = cluster.plan.seed.choose(action.name, &[0, 1, 1, 8]);
        weighted.extend(std::iter::repeat_n(action, weight));
    }

    (0..fastrand::usize(count))
        .filter_map(|_| fastrand::choice(&weighted).copied())
        .collect()
}

/// Runs one random action. If it does not apply to the cluster, up to five others are tried.
pub async fn run_one(cluster: &'static Cluster, actions: &'static [Action]) {
    for action in choose(cluster, actions, 6..=6) {
        let start = report::now();
        let has_completed = action.run(cluster).await;

        // An action that does not apply fails before any simulated time has passed. An action that
        // fails later may already have had an effect. No other one follows it, because two losses
        // in a row could destroy all copies of a record.
        if has_completed || report::now() > start {
            return;
        }
    }
}

impl Action {
    /// Runs the action, and returns whether it has completed.
    pub async fn run(&self, cluster: &'static Cluster) -> bool {
        info!("{} started", self.name);
        let result = (self.function)(cluster).await;
        // The time limits count from here, because an action undoes its faults just before.
        kernel::with(|kernel| kernel.record_fault(Duration::ZERO));

        match &result {
            Ok(()) => {
                info!("{} ended", self.name);
                report::count(self.name, 1);
            }
            Err(why) => info!("{} abandoned: {why:#}", self.name),
        }
        result.is_ok()
    }
}
