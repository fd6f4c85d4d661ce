//! Maintenance of nodes, and rolling restarts (decision 32).
//!
//! A *maintenance directive* is a cluster-wide broker config that announces that a node may stop
//! until an expiry time. It acts as a lock: other nodes can only enter maintenance if the cluster
//! stays available without all of them.
//!
//! Ottla's controller checks a maintenance directive atomically, moves the leaders away and returns
//! them. Apache Kafka's controller only stores the directive. These operations therefore run the
//! same check first, and elect the leaders if the controller does not.

mod restart;
pub mod roll;
mod view;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::time::Duration;

use futures::future::try_join_all;
use ottla_base::{ErrorCode, TopicPartition};
use ottla_client::configs::{ConfigResource, ResourceKind};
use ottla_client::time::now_ms;
use ottla_client::{Client, ClientError, Election, Partition, Topic, count, join};
use ottla_config::balancer::{Directive, Maintenance};
use ottla_metadata::controller::Obstacle;
use serde::Serialize;
use thiserror::Error;
use tokio::time::{Instant, sleep};

use self::view::View;
use crate::health::names;

/// The durations that a maintenance can have.
pub const DURATIONS_MS: RangeInclusive<i64> = 1000..=30 * 24 * 3_600_000;

/// Time between two checks of the cluster.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Shorter waits are not reported.
const REPORT_AFTER: Duration = Duration::from_secs(2);
/// Maximum number of leaders that return to a broker in one batch.
const RETURNED_MAX: usize = 50;
/// Time between two batches. It is longer than that of Ottla's controller, so that the controller's
/// progress is visible in each interval.
const RETURN_INTERVAL: Duration = Duration::from_millis(1200);

/// Reason why maintenance or a rolling restart fails. The messages name no commands or options.
#[derive(Debug, Error)]
pub enum MaintenanceError {
    #[error(transparent)]
    Client(#[from] ClientError),
    #[error("the cluster has no broker or voter with the id {0}")]
    UnknownNode(i32),
    /// Partitions or the quorum have too few members to survive a restart. Waiting does not help.
    #[error("{0}")]
    Unavailable(String),
    /// The awaited condition does not hold at the end of the waiting time. The message describes
    /// the last state.
    #[error("{0}")]
    Pending(String),
}

/// How long an operation waits for each condition.
#[derive(Clone, Copy)]
pub struct Waiting<'a> {
    /// With zero, each condition is checked once.
    pub limit: Duration,
    /// Receives the reason for waiting whenever it changes.
    pub report: &'a (dyn Fn(&str) + Sync),
}

/// The conditions of a maintenance.
#[derive(Clone, Copy, Debug)]
pub struct Terms {
    /// The directive expires after this time.
    pub duration: Duration,
    /// Accepts the interruption of partitions, and of a quorum, that have too few members to
    /// survive any restart.
    pub allows_unavailable: bool,
}

/// A node in maintenance.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct InMaintenance {
    pub id: i32,
    /// Milliseconds since the epoch. `None` if a broker of Apache Kafka has answered, which hides
    /// the value.
    pub expiry_ms: Option<i64>,
}

/// Returns the nodes whose directive is not known to have expired.
pub async fn list(client: &Client) -> Result<Vec<InMaintenance>, ClientError> {
    let configs = client.describe_configs(&broker_defaults()).await?;

    let mut nodes = Vec::new();
    for config in configs {
        let Some(Directive::Maintenance(id)) = Directive::parse(&config.name) else {
            continue;
        };

        // Apache Kafka hides the value.
        let Some(value) = config.value.as_deref() else {
            nodes.push(InMaintenance {
                id,
                expiry_ms: None,
            });
            continue;
        };

        if let Some(maintenance) = Maintenance::parse(value)
            && maintenance.expiry_ms > now_ms()
        {
            let expiry_ms = Some(maintenance.expiry_ms);
            nodes.push(InMaintenance { id, expiry_ms });
        }
    }
    Ok(nodes)
}

/// Begins or renews the maintenance of all these nodes, as soon as they can be stopped together.
/// Returns the expiry time.
pub async fn begin(
    client: &Client,
    nodes: &[i32],
    terms: Terms,
    waiting: Waiting<'_>,
) -> Result<i64, MaintenanceError> {
    let attempt = || async {
        check(client, nodes, terms).await?;
        lock(client, nodes, terms, &BTreeMap::new()).await
    };
    waiting.until(CHECK_INTERVAL, attempt).await
}

/// Succeeds if these nodes exist and can be stopped together now. Changes nothing.
pub async fn check(client: &Client, nodes: &[i32], terms: Terms) -> Result<(), MaintenanceError> {
    let view = View::read(client).await?;
    view.check_known(nodes)?;
    view.check(nodes, terms.allows_unavailable)
}

/// Deletes the directives of these nodes. Ottla's controller returns their leaders when they are
/// back in all ISRs.
pub async fn end(client: &Client, nodes: &[i32]) -> Result<(), ClientError> {
    let deletions = directives(nodes, None);
    let validate_only = false;
    client
        .alter_configs(&broker_defaults(), &deletions, validate_only)
        .await
}

/// Waits until the brokers among these nodes are in all their ISRs, ends the maintenance, and waits
/// until their leaders have returned.
pub async fn end_when_in_sync(
    client: &Client,
    nodes: &[i32],
    waiting: Waiting<'_>,
) -> Result<(), MaintenanceError> {
    let with_fenced = true;
    let describe_brokers = || async { Ok(client.describe_nodes(with_fenced).await?) };
    let registered = waiting.until(CHECK_INTERVAL, describe_brokers).await?;
    let brokers: Vec<i32> = registered
        .into_iter()
        .map(|(node, _)| node.id)
        .filter(|id| nodes.contains(id))
        .collect();

    finish(client, nodes, &brokers, waiting).await
}

/// Returns whether the active controller checks maintenance directives.
///
/// The test validates a directive for a node that does not exist. Ottla's controller rejects it,
/// whereas Apache Kafka's controller accepts any broker config.
pub async fn is_enforced(client: &Client) -> Result<bool, ClientError> {
    let unknown_node = i32::MAX;
    let expiry_ms = i64::MAX;
    let directive = directives(&[unknown_node], Some(expiry_ms.to_string()));
    let validate_only = true;
    match client
        .alter_configs(&broker_defaults(), &directive, validate_only)
        .await
    {
        Ok(()) => Ok(false),
        Err(error) if error.code() == Some(ErrorCode::BrokerIdNotRegistered) => Ok(true),
        Err(error) => Err(error),
    }
}

/// Implements [`end_when_in_sync`] for a caller that knows which of the `nodes` are `brokers`.
async fn finish(
    client: &Client,
    nodes: &[i32],
    brokers: &[i32],
    waiting: Waiting<'_>,
) -> Result<(), MaintenanceError> {
    for id in brokers {
        waiting
            .until(CHECK_INTERVAL, || check_in_sync(client, *id))
            .await?;
    }

    waiting
        .until(CHECK_INTERVAL, || async { Ok(end(client, nodes).await?) })
        .await?;

    let returns = brokers
        .iter()
        .map(|id| return_leaders(client, *id, waiting));
    try_join_all(returns).await?;
    Ok(())
}

/// Writes the directives without a check of its own, and returns the requested expiry time. No
/// directive expires before its time in `current_expiries_ms`.
async fn lock(
    client: &Client,
    nodes: &[i32],
    terms: Terms,
    current_expiries_ms: &BTreeMap<i32, i64>,
) -> Result<i64, MaintenanceError> {
    let duration_ms = i64::try_from(terms.duration.as_millis()).unwrap_or(i64::MAX);
    let requested_expiry_ms = now_ms().saturating_add(duration_ms);

    let mut changes = Vec::new();
    for &id in nodes {
        // A renewal must not shorten a maintenance. It must also change the value, because the
        // controller checks only values that change.
        let expiry_ms_min = match current_expiries_ms.get(&id) {
            Some(current_ms) => current_ms.saturating_add(1),
            None => 0,
        };
        let maintenance = Maintenance {
            expiry_ms: requested_expiry_ms.max(expiry_ms_min),
            allows_unavailable: terms.allows_unavailable,
        };
        changes.extend(directives(&[id], Some(maintenance.to_string())));
    }

    let validate_only = false;
    match client
        .alter_configs(&broker_defaults(), &changes, validate_only)
        .await
    {
        Ok(()) => Ok(requested_expiry_ms),
        Err(ClientError::Api(error)) if error.code == ErrorCode::PolicyViolation => {
            // The controller has refused, but does not say whether waiting helps. The obstacle
            // counts as temporary, because the caller's own check has found no permanent one.
            let obstacle = Obstacle {
                is_permanent: false,
                reason: error.message,
            };
            Err(refusal(nodes, &obstacle))
        }
        Err(error) => Err(error.into()),
    }
}

/// Returns the error for nodes that cannot be stopped. Only a temporary obstacle is worth waiting
/// for.
fn refusal(nodes: &[i32], obstacle: &Obstacle) -> MaintenanceError {
    let nodes = nodes_text(nodes);
    let reason = &obstacle.reason;

    if obstacle.is_permanent {
        MaintenanceError::Unavailable(format!(
            "{nodes} cannot be stopped without an interruption: {reason}"
        ))
    } else {
        MaintenanceError::Pending(format!("{nodes} cannot be stopped now: {reason}"))
    }
}

/// Formats ids as `node 1` or `nodes 1,2`.
pub fn nodes_text(nodes: &[i32]) -> String {
    let noun = if nodes.len() == 1 { "node" } else { "nodes" };
    format!("{noun} {}", join(nodes, ","))
}

/// Returns the resource of the cluster-wide broker configs, in which the directives are stored.
fn broker_defaults() -> ConfigResource {
    ConfigResource::new(ResourceKind::Broker, "")
}

/// Returns the config changes that set the directives of these nodes. `None` deletes them.
fn directives(nodes: &[i32], value: Option<String>) -> Vec<(String, Option<String>)> {
    let directive = |id: &i32| (Directive::Maintenance(*id).to_string(), value.clone());
    nodes.iter().map(directive).collect()
}

/// Returns the partitions that satisfy `select` in the broker's own metadata. Other brokers may not
/// have applied its restart yet.
async fn partitions_at(
    client: &Client,
    broker: i32,
    select: impl Fn(&Partition) -> bool,
) -> Result<Vec<TopicPartition>, MaintenanceError> {
    let topics = match client.all_topics_at(broker).await {
        Ok(topics) => topics,
        Err(ClientError::NoBroker(_)) => {
            let reason = format!("broker {broker} is not running");
            return Err(MaintenanceError::Pending(reason));
        }
        Err(error) => return Err(error.into()),
    };

    let selected = topics
        .iter()
        .flat_map(Topic::named_partitions)
        .filter(|(_, partition)| select(partition))
        .map(|(name, _)| name);
    Ok(selected.collect())
}

/// Succeeds if the broker is in the ISRs of all its partitions, except for those without a leader
/// and those that are moving to it.
async fn check_in_sync(client: &Client, id: i32) -> Result<(), MaintenanceError> {
    let is_behind = |partition: &Partition| {
        partition.leader.is_some()
            && partition.replicas.contains(&id)
            && !partition.isr.contains(&id)
    };
    let mut behind = partitions_at(client, id, is_behind).await?;

    if !behind.is_empty() {
        let reassignments = client.reassignments().await?;
        let is_moving_here = |name: &TopicPartition| {
            reassignments
                .get(name)
                .is_some_and(|reassignment| reassignment.adding.contains(&id))
        };
        behind.retain(|name| !is_moving_here(name));
    }
    if behind.is_empty() {
        return Ok(());
    }

    let count = count(behind.len(), "partition");
    let names = names(&behind);
    Err(MaintenanceError::Pending(format!(
        "broker {id} is not in the ISR of {count}: {names}"
    )))
}

/// Waits until the broker leads the partitions whose preferred leader it is. Until then, such a
/// leadership is *away*. If the controller returns none during an interval, this function elects a
/// batch itself.
///
/// It does not wait for elections that the controller refuses, for example because the broker is
/// being decommissioned.
async fn return_leaders(
    client: &Client,
    id: i32,
    waiting: Waiting<'_>,
) -> Result<(), MaintenanceError> {
    let mut wait = waiting.start();
    let mut leader_return = LeaderReturn {
        broker: id,
        expected_away: None,
        refused: BTreeSet::new(),
    };

    while let Err(error) = leader_return.advance(client).await {
        wait.pause(error, RETURN_INTERVAL).await?;
    }
    Ok(())
}

/// Progress of [`return_leaders`].
struct LeaderReturn {
    broker: i32,
    /// Number of leaders that are still away at the next check, unless the controller returns some
    /// itself. `None` before the first check.
    expected_away: Option<usize>,
    /// Partitions for which the controller has refused the election.
    refused: BTreeSet<TopicPartition>,
}

impl LeaderReturn {
    /// Succeeds if all leaders have returned. Otherwise, elects a batch if the controller has made
    /// no progress.
    async fn advance(&mut self, client: &Client) -> Result<(), MaintenanceError> {
        let id = self.broker;
        let is_away = |partition: &Partition| {
            partition.replicas.first() == Some(&id)
                && partition.leader != Some(id)
                && partition.isr.contains(&id)
        };
        let mut away = partitions_at(client, id, is_away).await?;
        away.retain(|name| !self.refused.contains(name));
        if away.is_empty() {
            return Ok(());
        }

        // If fewer leaders are away than expected, the controller is returning them itself.
        let is_controller_idle = self
            .expected_away
            .is_some_and(|expected| away.len() >= expected);

        // The count is stored before the election, so that it also applies if the election fails.
        self.expected_away = Some(away.len());
        if is_controller_idle {
            let batch = &away[..away.len().min(RETURNED_MAX)];
            let settled = self.elect(client, batch).await?;
            self.expected_away = Some(away.len().saturating_sub(settled));
        }

        let count = count(away.len(), "leader");
        Err(MaintenanceError::Pending(format!(
            "{count} still to return to broker {id}"
        )))
    }

    /// Elects the preferred leaders of a batch. Returns the number of partitions that are
    /// *settled*: their leader has returned, or the controller has refused the election.
    async fn elect(
        &mut self,
        client: &Client,
        batch: &[TopicPartition],
    ) -> Result<usize, ClientError> {
        let results = client
            .elect_leaders(Election::Preferred, Some(batch))
            .await?;

        let mut settled = 0;
        for (name, result) in results {
            match result {
                Ok(()) => settled += 1,
                Err(error) if error.code == ErrorCode::PreferredLeaderNotAvailable => {
                    self.refused.insert(name);
                    settled += 1;
                }
                // The leader is still away at the next check.
                Err(_) => {}
            }
        }
        Ok(settled)
    }
}

/// One running wait for a condition, within the limit that its [`Waiting`] sets.
struct Wait<'a> {
    waiting: Waiting<'a>,
    start: Instant,
    /// The reason that was reported last.
    reported: String,
}

impl<'a> Waiting<'a> {
    fn start(self) -> Wait<'a> {
        Wait {
            waiting: self,
            start: Instant::now(),
            reported: String::new(),
        }
    }

    /// Repeats `attempt` until it succeeds, waiting does not help, or the time is up.
    async fn until<T, F>(
        self,
        interval: Duration,
        mut attempt: impl FnMut() -> F,
    ) -> Result<T, MaintenanceError>
    where
        F: Future<Output = Result<T, MaintenanceError>>,
    {
        let mut wait = self.start();

        loop {
            match attempt().await {
                Ok(value) => return Ok(value),
                Err(error) => wait.pause(error, interval).await?,
            }
        }
    }
}

impl Wait<'_> {
    /// Sleeps before the next attempt. Returns the error if waiting does not help, or the time is
    /// up.
    async fn pause(
        &mut self,
        error: MaintenanceError,
        interval: Duration,
    ) -> Result<(), MaintenanceError> {
        let is_retriable = match &error {
            MaintenanceError::Pending(_) => true,
            MaintenanceError::Client(error) => {
                error.is_temporary() || matches!(error, ClientError::TimedOut { .. })
            }
            MaintenanceError::UnknownNode(_) | MaintenanceError::Unavailable(_) => false,
        };
        if !is_retriable || self.start.elapsed() >= self.waiting.limit {
            return Err(error);
        }

        let reason = error.to_string();
        if self.start.elapsed() >= REPORT_AFTER && reason != self.reported {
            (self.waiting.report)(&reason);
            self.reported = reason;
        }

        sleep(interval).await;
        Ok(())
    }
}
