//! Authorization and validation of the keys with the prefix `ottla.balancer.`.
//!
//! Ottla's *balancer* moves replicas and leaders between brokers. Operators control it through
//! these dynamic broker configs. A *directive* is such a key that carries its data in its name, for
//! example to put a node into *maintenance* before it is stopped. Changing the keys needs Alter on
//! the cluster.
//!
//! A cluster can mix Ottla with Apache Kafka, which does not check these keys. They are therefore
//! checked twice: by the broker that receives the request, in case the controller runs Apache
//! Kafka, and by the controller, in case that broker does.

use std::time::Duration;

use ottla_base::ErrorCode;
use ottla_config::ConfigError;
use ottla_config::alter::{Change, Op, validate_broker_op};
use ottla_config::balancer::{Directive, PREFIX, is_key, validate};
use ottla_kraft::metadata_log::followers::Progress;
use ottla_metadata::Image;
use ottla_metadata::controller::{AlterOptions, Voters};
use ottla_metadata::image::{ConfigKind, ConfigResource};
use ottla_metadata::raft::ReplicaKey;
use tokio::time::{Instant, sleep};

use super::validation::SplitRequest;
use crate::Ctx;
use crate::authorizer::Operation;
use crate::cluster::describe_quorum::voters;

/// Maximum time to wait for the next Fetch request of each voter, and the polling interval
/// meanwhile. Voters fetch every 500 ms.
const FETCH_TIMEOUT: Duration = Duration::from_secs(3);
const FETCH_CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// Checks the changes of a broker resource. `replaces_all` is true for AlterConfigs, which may
/// change none of these keys: tools that replace a whole configuration would delete them, or write
/// stale copies back (decision 42).
pub(super) fn check(
    ctx: &Ctx,
    image: &Image,
    resource: &ConfigResource,
    changes: &[Change],
    replaces_all: bool,
) -> Result<(), ConfigError> {
    if replaces_all {
        return check_replacement(ctx, image, resource, changes);
    }

    let balancer_changes = || changes.iter().filter(|change| is_key(&change.key));
    if balancer_changes().next().is_none() {
        return Ok(());
    }
    authorize_change(ctx)?;

    let is_per_broker = !resource.name.is_empty();
    for change in balancer_changes().filter(|change| change.op != Op::Delete) {
        validate_broker_op(change)?;
        let value = change.value.as_deref().unwrap_or_default();
        validate(&change.key, value, is_per_broker)?;
    }

    Ok(())
}

/// Checks that an AlterConfigs request omits the balancer's keys or repeats their current values.
fn check_replacement(
    ctx: &Ctx,
    image: &Image,
    resource: &ConfigResource,
    changes: &[Change],
) -> Result<(), ConfigError> {
    // A forwarded request has the values of the forwarding broker (see `with_current_keys`), which
    // the controller ignores.
    if ctx.connection.is_forwarded {
        return Ok(());
    }

    for change in changes.iter().filter(|change| is_key(&change.key)) {
        let current = image.configs.value(resource, &change.key);
        if current != change.value.as_deref() {
            // The error of a missing permission takes precedence.
            authorize_change(ctx)?;
            return Err(ConfigError::invalid(format!(
                "AlterConfigs cannot change {}. Omit the key to keep its value, or use \
                 IncrementalAlterConfigs.",
                change.key
            )));
        }
    }

    Ok(())
}

fn authorize_change(ctx: &Ctx) -> Result<(), ConfigError> {
    if !ctx.authorize_cluster(Operation::Alter) {
        return Err(ConfigError {
            code: ErrorCode::ClusterAuthorizationFailed,
            message: format!(
                "Cluster authorization failed: changing or deleting keys with the prefix {PREFIX} \
                 needs Alter on the cluster."
            ),
        });
    }

    Ok(())
}

/// Returns the changes of an AlterConfigs request, with the balancer's keys set to their current
/// values.
///
/// AlterConfigs replaces the whole configuration, and clients usually omit these keys. If the
/// request were forwarded as it is, an Apache Kafka controller would delete them.
pub(super) fn with_current_keys(
    image: &Image,
    resource: &ConfigResource,
    changes: &[Change],
) -> Vec<Change> {
    let current = image
        .configs
        .with_prefix(resource, PREFIX)
        .map(|(key, value)| Change {
            key: key.to_owned(),
            op: Op::Set,
            value: Some(value.to_owned()),
        });
    let is_balancer_key =
        |change: &Change| resource.kind == ConfigKind::Broker && is_key(&change.key);

    changes
        .iter()
        .filter(|change| !is_balancer_key(change))
        .cloned()
        .chain(current)
        .collect()
}

/// The inputs with which the controller of this node checks changes of the balancer's keys.
pub(super) struct Conditions {
    may_change_balancer: bool,
    voters: Voters,
}

impl Conditions {
    pub fn into_options(self, validate_only: bool, now_ms: i64) -> AlterOptions {
        AlterOptions {
            validate_only,
            may_change_balancer: self.may_change_balancer,
            now_ms,
            voters: self.voters,
        }
    }
}

/// Collects the conditions for a request. Waits for the quorum if it puts a voter into maintenance.
pub(super) async fn conditions(ctx: &Ctx, request: &SplitRequest) -> Conditions {
    let brokers: Vec<_> = request
        .for_controller
        .iter()
        .filter(|entry| entry.resource.kind == ConfigKind::Broker)
        .collect();
    let may_change_balancer = !brokers.is_empty() && ctx.allows_on_cluster(Operation::Alter);

    // The nodes that this request puts into maintenance.
    let mut stopping = Vec::new();
    for change in brokers.iter().flat_map(|entry| &entry.changes) {
        if change.op == Op::Set
            && let Some(Directive::Maintenance(id)) = Directive::parse(&change.key)
        {
            stopping.push(id);
        }
    }

    Conditions {
        may_change_balancer,
        voters: wait_for_voters(ctx, &stopping).await,
    }
}

/// Returns the voters and which of them are caught up. The controller needs this to decide whether
/// the quorum survives if the nodes in `stopping` are stopped.
///
/// A voter that has crashed a moment ago still has a recent fetch time, so past fetches prove
/// nothing. This waits until each remaining voter has caught up after the start of the call, or
/// until `FETCH_TIMEOUT`. If no voter is to stop, or this node is not the leader, it returns at
/// once and lists no voter as caught up.
async fn wait_for_voters(ctx: &Ctx, stopping: &[i32]) -> Voters {
    let keys = voters(ctx, &ctx.image());
    let all: Vec<i32> = keys.iter().map(|voter| voter.id).collect();
    let stops_voter = all.iter().any(|id| stopping.contains(id));

    let controller = ctx.node.controller.local_handle().ok();
    let leader_log = controller.and_then(|controller| controller.known_leader().led);
    let log = match leader_log {
        Some(log) if stops_voter => log,
        _ => {
            return Voters {
                all,
                caught_up: Vec::new(),
            };
        }
    };

    let start_ms = ctx.now_ms();
    let deadline = Instant::now() + FETCH_TIMEOUT;
    loop {
        let caught_up = caught_up_voters(ctx, &keys, &log.followers(ctx.now_ms()), start_ms);

        let is_complete = all
            .iter()
            .all(|id| caught_up.contains(id) || stopping.contains(id));
        if is_complete || Instant::now() >= deadline {
            return Voters { all, caught_up };
        }

        sleep(FETCH_CHECK_INTERVAL).await;
    }
}

/// Returns the ids of this node, which is the leader, and of the voters that have caught up with it
/// at `since_ms` or later.
fn caught_up_voters(
    ctx: &Ctx,
    voters: &[ReplicaKey],
    followers: &[(ReplicaKey, Progress)],
    since_ms: i64,
) -> Vec<i32> {
    let has_caught_up = |voter: &ReplicaKey| {
        followers
            .iter()
            .any(|(key, progress)| voter.matches(key) && progress.last_caught_up_ms >= since_ms)
    };

    voters
        .iter()
        .filter(|voter| voter.id == ctx.node.config.node_id || has_caught_up(voter))
        .map(|voter| voter.id)
        .collect()
}
