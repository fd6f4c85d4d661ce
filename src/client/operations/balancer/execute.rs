//! Executes the actions of the balancer as requests of the Admin API.
//!
//! A *driver* is a broker or a command that runs the balancer. In each *round*, it reads the state
//! of the cluster (an *observation*), plans actions, and passes them to `execute`. The observation
//! becomes stale, so a round has time limits and does not retry. The next round plans again.
//!
//! A *directive* is a dynamic broker config in which the balancer stores its state. A round starts
//! a move of replicas in three steps: it writes a directive that records the move, sets the
//! replication throttles, and requests the move. The directive lets any later driver recognize the
//! move as the balancer's, and remove the throttles when it has ended.
//!
//! Another driver can take over between these steps. If it finds a directive without a
//! reassignment, it waits for `START_WAIT_MAX`, and then deletes the directive as a leftover. The
//! first driver must not continue after that, because no driver would remove its throttles. It
//! therefore sends its last request early enough:
//!
//! ```text
//! directive sent                  last action begins           its request times out
//!       |---- DIRECTIVE_AGE_MAX_MS ----|------ ACTION_WAIT_MAX ------|
//!       |---------------------- START_WAIT_MAX ----------------------|
//! ```

use std::collections::BTreeMap;
use std::time::Duration;

use ottla_balancer::{Action, ConfigChange, ConfigOperation, DirChange, Reassignment};
use ottla_base::{ErrorCode, TopicPartition};
use ottla_client::configs::{AlterOperation, Alteration, ConfigResource, ResourceKind};
use ottla_client::partitions::reassignment_plan::Replica;
use ottla_client::time::now_ms;
use ottla_client::{ApiError, Client, ClientError, Election};
use ottla_config::balancer::Directive;
use tokio::time::{Instant, sleep};
use tracing::{info, warn};

use super::observe::{UNUSED_TOPIC, check_omitted_topics};
use super::probe::{self, POLL_INTERVAL, RESPONSE_WAIT_MAX};
use super::{Observation, failure};

/// No action starts if its observation is older, for example because the process was suspended.
const OBSERVATION_AGE_MAX_MS: u64 = 30_000;
/// Timeout of the requests of an action.
const ACTION_WAIT_MAX: Duration = Duration::from_secs(10);
/// No move is throttled or started if the request that wrote its directive is older.
const DIRECTIVE_AGE_MAX_MS: u64 = 15_000;
/// The time within which a move starts after its directive, if it starts at all.
pub(super) const START_WAIT_MAX: Duration =
    ACTION_WAIT_MAX.saturating_add(Duration::from_millis(DIRECTIVE_AGE_MAX_MS));
/// The controller writes at most 10,000 metadata records for a request, so larger actions are
/// split. The margin allows for a topic with several changed configs, each of which is a record.
const CHANGES_PER_REQUEST_MAX: usize = 2000;

/// Executes actions in order, without retries. Returns the partitions whose change was rejected,
/// with the errors.
pub(super) async fn execute(
    observation: &Observation,
    actions: &[Action],
) -> Result<BTreeMap<TopicPartition, ApiError>, ClientError> {
    let client = &observation.source.without_retries(ACTION_WAIT_MAX);
    let mut times = RoundTimes {
        observed_ms: observation.time_ms,
        directives_sent_ms: None,
    };

    let mut rejected = BTreeMap::new();
    for action in actions {
        // The limits use the wall clock, because the monotonic clock stops while the machine is
        // suspended.
        times.begin_action(action, now_ms())?;

        for (partition, error) in execute_one(client, action).await? {
            // A missing permission on the cluster is no problem of one partition, so it fails the
            // round.
            if error.code == ErrorCode::ClusterAuthorizationFailed {
                return Err(error.into());
            }
            warn!(%partition, %error, "change of the balancer was rejected");
            rejected.insert(partition, error);
        }
    }

    // The next observation must include the config changes of this round. Otherwise, the next round
    // would plan them again.
    for action in actions {
        match action {
            Action::AlterDefaults(changes) => wait_until_shown(client, None, changes).await,
            Action::AlterBroker(id, changes) => wait_until_shown(client, Some(*id), changes).await,
            _ => {}
        }
    }

    Ok(rejected)
}

/// The times that limit the duration of a round.
struct RoundTimes {
    observed_ms: i64,
    /// When the round began to send the first directive of a move. `None` until then, and in a
    /// round that starts no move.
    directives_sent_ms: Option<i64>,
}

impl RoundTimes {
    /// Fails if it is too late for the action, and otherwise records when the round writes the
    /// directives of its moves.
    fn begin_action(&mut self, action: &Action, now_ms: i64) -> Result<(), ClientError> {
        if self.is_too_late_for(action, now_ms) {
            let why = "the round was abandoned, because it has taken too long";
            return Err(failure(ErrorCode::RequestTimedOut, why));
        }

        if writes_move_directive(action) {
            self.directives_sent_ms.get_or_insert(now_ms);
        }
        Ok(())
    }

    /// A stale observation stops every action. Stale directives, which another driver may soon
    /// delete, stop only the changes of replicas and of the topics' lists of throttled replicas.
    fn is_too_late_for(&self, action: &Action, now_ms: i64) -> bool {
        let needs_directives = matches!(
            action,
            Action::AlterTopics(_) | Action::MoveToDirs(_) | Action::Reassign(_)
        );

        // The wall clock can be set back. The true age is then unknown, so a large difference in
        // either direction counts as stale.
        let is_observation_stale = now_ms.abs_diff(self.observed_ms) > OBSERVATION_AGE_MAX_MS;
        let are_directives_stale = self
            .directives_sent_ms
            .is_some_and(|sent_ms| now_ms.abs_diff(sent_ms) > DIRECTIVE_AGE_MAX_MS);
        is_observation_stale || (needs_directives && are_directives_stale)
    }
}

fn writes_move_directive(action: &Action) -> bool {
    let Action::AlterDefaults(changes) = action else {
        return false;
    };
    changes
        .iter()
        .any(|change| change.operation != ConfigOperation::Delete && is_about_move(change))
}

/// Returns whether the change writes or deletes the directive of a move.
pub(super) fn is_about_move(change: &ConfigChange) -> bool {
    matches!(
        Directive::parse(&change.name),
        Some(Directive::Move(_) | Directive::DirMove(..))
    )
}

/// The partitions whose change has failed, with the errors.
type Rejections = Vec<(TopicPartition, ApiError)>;

/// Sends the requests of an action. A rejected move or election is part of the result, whereas a
/// rejected config change is an error: the later actions rely on the directives and throttles.
async fn execute_one(client: &Client, action: &Action) -> Result<Rejections, ClientError> {
    match action {
        Action::AlterDefaults(changes) => alter_broker(client, None, changes).await?,
        Action::AlterBroker(id, changes) => alter_broker(client, Some(*id), changes).await?,
        Action::AlterTopics(topics) => alter_topics(client, topics).await?,
        Action::MoveToDirs(changes) => return move_to_dirs(client, changes).await,
        Action::Reassign(reassignments) => return reassign(client, reassignments).await,
        Action::Elect(partitions) => {
            let results = client
                .elect_leaders(Election::Preferred, Some(partitions))
                .await?;
            // ELECTION_NOT_NEEDED means that the preferred replica already leads.
            return Ok(rejections(results, ErrorCode::ElectionNotNeeded));
        }
        Action::Unregister(id) => unregister(client, *id).await?,
    }
    Ok(Vec::new())
}

/// Unregisters a fenced broker whose replicas have all been moved away, unless that is done.
pub async fn unregister(client: &Client, broker: i32) -> Result<(), ClientError> {
    // The broker may only appear to be empty: if the principal may not describe a topic and all its
    // replicas are offline, neither the metadata nor the running brokers show that topic. The
    // principal must therefore be allowed to describe all topics, which an unused name tests.
    check_omitted_topics(client, &[UNUSED_TOPIC]).await?;

    match client.unregister_broker(broker).await {
        Ok(()) => info!(broker, "balancer unregistered a drained broker"),
        // Ottla's controller refuses while the broker still runs, for example if it is fenced only
        // because it is starting. A later round tries again once it has stopped.
        Err(error) if error.code() == Some(ErrorCode::PolicyViolation) => {}
        Err(error) if error.code() == Some(ErrorCode::BrokerIdNotRegistered) => {}
        Err(error) => return Err(error),
    }
    Ok(())
}

/// Changes the configs of a broker, or the cluster-wide defaults for `None`.
async fn alter_broker(
    client: &Client,
    broker: Option<i32>,
    changes: &[ConfigChange],
) -> Result<(), ClientError> {
    for batch in changes.chunks(CHANGES_PER_REQUEST_MAX) {
        let resources = [(probe::broker_resource(broker), alterations(batch))];
        let validate_only = false;
        for (_, result) in client.alter_resources(&resources, validate_only).await? {
            result?;
        }
    }
    Ok(())
}

/// Changes the configs of topics. Ignores the topics that have been deleted since the observation.
async fn alter_topics(
    client: &Client,
    topics: &[(String, Vec<ConfigChange>)],
) -> Result<(), ClientError> {
    for batch in topics.chunks(CHANGES_PER_REQUEST_MAX) {
        let mut resources = Vec::new();

        for (name, changes) in batch {
            let resource = ConfigResource::new(ResourceKind::Topic, name);
            resources.push((resource, alterations(changes)));
        }

        let validate_only = false;
        for (_, result) in client.alter_resources(&resources, validate_only).await? {
            match result {
                Err(error) if error.code == ErrorCode::UnknownTopicOrPartition => {}
                result => result?,
            }
        }
    }
    Ok(())
}

fn alterations(changes: &[ConfigChange]) -> Vec<Alteration<'_>> {
    let alterations = changes.iter().map(|change| {
        let (operation, value) = match &change.operation {
            ConfigOperation::Set(value) => (AlterOperation::Set, value.as_str()),
            ConfigOperation::Delete => (AlterOperation::Delete, ""),
            ConfigOperation::Append(value) => (AlterOperation::Append, value.as_str()),
            ConfigOperation::Subtract(value) => (AlterOperation::Subtract, value.as_str()),
        };
        (change.name.as_str(), operation, value)
    });
    alterations.collect()
}

/// Waits until a broker shows the last of `changes`. Apache Kafka's brokers apply broker configs
/// later than the other metadata. Gives up after a while, because another client may have reverted
/// the change.
async fn wait_until_shown(client: &Client, broker: Option<i32>, changes: &[ConfigChange]) {
    // The result of an append or a subtraction depends on the previous value, so it cannot be
    // checked.
    let expected = changes
        .iter()
        .rev()
        .find_map(|change| match &change.operation {
            ConfigOperation::Set(value) => Some((&change.name, Some(value))),
            ConfigOperation::Delete => Some((&change.name, None)),
            ConfigOperation::Append(_) | ConfigOperation::Subtract(_) => None,
        });
    let Some((name, value)) = expected else {
        return;
    };

    let deadline = Instant::now() + RESPONSE_WAIT_MAX;
    // A failed request also ends the wait. It is no error, because the change itself has succeeded.
    while let Ok(configs) = probe::dynamic_configs(client, broker).await {
        let is_shown = match value {
            // Apache Kafka hides the values of configs that it does not know, such as directives.
            // `dynamic_configs` returns them as empty, so the presence of the name has to suffice.
            Some(value) => configs
                .get(name)
                .is_some_and(|shown| shown == value || shown.is_empty()),
            // The change is a deletion.
            None => !configs.contains_key(name),
        };
        if is_shown || Instant::now() >= deadline {
            return;
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Assigns replicas to log directories of their brokers.
async fn move_to_dirs(client: &Client, changes: &[DirChange]) -> Result<Rejections, ClientError> {
    let mut targets = BTreeMap::new();
    for change in changes.iter().cloned() {
        let replica = Replica {
            broker: change.broker,
            partition: change.partition,
        };
        targets.insert(replica, change.path);
    }

    let results = client.move_replicas(&targets).await?;
    let by_partition = results
        .into_iter()
        .map(|(replica, result)| (replica.partition, result));

    // If a reassignment has yet to create the replica, the broker returns REPLICA_NOT_AVAILABLE,
    // but remembers the directory for it.
    Ok(rejections(by_partition, ErrorCode::ReplicaNotAvailable))
}

/// Starts reassignments, and cancels those without a target. Ottla's controller rejects a change
/// if the partition no longer has the `expected` replicas of the observation.
async fn reassign(
    client: &Client,
    reassignments: &[Reassignment],
) -> Result<Rejections, ClientError> {
    let mut rejected = Vec::new();
    for batch in reassignments.chunks(CHANGES_PER_REQUEST_MAX) {
        let changes: Vec<_> = batch
            .iter()
            .cloned()
            .map(|change| (change.partition, change.expected, change.target))
            .collect();
        let results = client.reassign_if(&changes).await?;
        // A cancellation gets NO_REASSIGNMENT_IN_PROGRESS if the move has ended in the meantime.
        rejected.extend(rejections(results, ErrorCode::NoReassignmentInProgress));
    }
    Ok(rejected)
}

/// Returns the errors among `results`, except those with the code `harmless`.
fn rejections(
    results: impl IntoIterator<Item = (TopicPartition, Result<(), ApiError>)>,
    harmless: ErrorCode,
) -> Rejections {
    results
        .into_iter()
        .filter_map(|(partition, result)| Some((partition, result.err()?)))
        .filter(|(_, error)| error.code != harmless)
        .collect()
}

/// Changes the cluster-wide defaults for a command. Unlike the actions of a round, this does not
/// depend on an observation.
pub(super) async fn alter_defaults(
    client: &Client,
    changes: &[ConfigChange],
) -> Result<(), ClientError> {
    client.retry(|| alter_broker(client, None, changes)).await?;
    wait_until_shown(client, None, changes).await;
    Ok(())
}

pub(super) fn set(name: impl ToString, value: &str) -> ConfigChange {
    ConfigChange {
        name: name.to_string(),
        operation: ConfigOperation::Set(value.to_owned()),
    }
}

pub(super) fn delete(name: impl ToString) -> ConfigChange {
    ConfigChange {
        name: name.to_string(),
        operation: ConfigOperation::Delete,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_move_starts_long_after_its_directive() {
        let mut times = RoundTimes {
            observed_ms: 0,
            directives_sent_ms: None,
        };
        let directive = set(
            "ottla.balancer.move.AAAAAAAAAAAAAAAAAAA-_w.0.2.1.2",
            Directive::VALUE,
        );
        times
            .begin_action(&Action::AlterDefaults(vec![directive]), 1000)
            .unwrap();

        let start = Action::Reassign(Vec::new());
        assert!(times.begin_action(&start, 16_000).is_ok());
        assert!(times.begin_action(&start, 16_001).is_err());
        assert!(times.begin_action(&Action::Unregister(1), 16_001).is_ok());
    }
}
