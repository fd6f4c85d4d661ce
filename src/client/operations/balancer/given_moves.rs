//! Throttled moves to replicas that the operator has chosen.
//!
//! The balancer records each of its moves in a *directive*, a dynamic broker config. These moves
//! get the same directives. Any *driver*, a broker or a command that runs the balancer in periodic
//! *rounds*, therefore maintains their throttles and removes them afterwards.
//!
//! The throttle rates must be set before the moves start, but the balancer only calculates rates
//! for running moves. This module therefore marks the moves as running in a copy of the cluster
//! state, and takes the rates from a simulated round on that copy.

use std::collections::{BTreeMap, BTreeSet};

use ottla_balancer::{
    Action, Balancer, Cluster, ConfigChange, ConfigOperation, Partition, Reassignment, Replica,
    Topic,
};
use ottla_base::{TopicIdPartition, TopicPartition};
use ottla_client::{Client, count, join};
use ottla_config::balancer::{Directive, MoveDirective};
use ottla_tasks::spawn_blocking;

use super::execute::{delete, execute, set};
use super::observe::{THROTTLED_FOLLOWERS, THROTTLED_LEADERS};
use super::{Observation, Progress, Request, Stage, planner_failed};
use crate::OperationError;

/// The new replicas of partitions.
pub type Targets = BTreeMap<TopicPartition, Vec<i32>>;

/// Starts moves at no more than `rate_bytes_per_s` for each broker. Fails if another move of a
/// partition is running.
///
/// After a failure, some moves may have started, and directives may be left for a driver to delete.
pub async fn start_throttled(
    client: &Client,
    targets: &Targets,
    rate_bytes_per_s: u64,
) -> Result<(), OperationError> {
    let observation = Observation::read(client).await?;
    let cluster = Cluster::clone(&observation.cluster);
    let targets = targets.clone();
    let actions = spawn_blocking(move || actions(cluster, &targets, rate_bytes_per_s))
        .await
        .map_err(planner_failed)??;

    let rejected = execute(&observation, &actions).await?;
    if rejected.is_empty() {
        return Ok(());
    }

    let failures = rejected
        .iter()
        .map(|(partition, error)| format!("{partition}: {error}"));
    Err(OperationError::Failed(join(failures, "\n")))
}

/// Returns the warnings to show before [`start_throttled`]. Each of `moves` has the replicas before
/// and after it.
pub fn throttle_warnings<'a>(
    observation: &Observation,
    moves: impl Iterator<Item = (&'a [i32], &'a [i32])>,
    rate_bytes_per_s: u64,
) -> Vec<String> {
    let mut warnings = ottla_balancer::rate_warnings(&observation.cluster, moves, rate_bytes_per_s);
    warnings.extend(observation.request_warning());
    warnings
}

/// Returns the stage of the moves of [`start_throttled`]. It is complete when they have ended, even
/// if they were cancelled.
pub fn throttled_stage(targets: &Targets, progress: &Progress) -> Stage {
    let is_running = progress.own_running_moves().any(|running| {
        let partition = TopicPartition::new(running.topic.as_str(), running.partition);
        targets.contains_key(&partition)
    });
    if is_running {
        return Stage::Running;
    }

    // A request without goals is complete when the driver has cleaned up.
    Request::default().stage(progress)
}

/// Fails if partitions do not have their target replicas.
pub fn check_moved(targets: &Targets, cluster: &Cluster) -> Result<(), OperationError> {
    let mut missed = Vec::new();
    for topic in &cluster.topics {
        for partition in &topic.partitions {
            let name = TopicPartition::new(topic.name.as_str(), partition.index);
            if let Some(target) = targets.get(&name)
                && *target != partition.brokers()
            {
                missed.push(name);
            }
        }
    }

    match missed.first() {
        None => Ok(()),
        Some(first) => Err(OperationError::Failed(format!(
            "the move of {first} was cancelled or replaced; {} did not move as planned",
            count(missed.len(), "partition")
        ))),
    }
}

/// Returns the actions in the order of a round: directives, lists of throttled replicas, rates,
/// reassignments.
fn actions(
    mut cluster: Cluster,
    targets: &Targets,
    rate_bytes_per_s: u64,
) -> Result<Vec<Action>, OperationError> {
    let owned: OwnedMoves = cluster
        .directives
        .iter()
        .filter_map(|directive| match directive {
            Directive::Move(directive) => Some((directive.partition, directive.target.as_slice())),
            _ => None,
        })
        .collect();

    let mut changes = Changes {
        directives: vec![Directive::Limit(rate_bytes_per_s)],
        throttled_replicas: Vec::new(),
        reassignments: Vec::new(),
    };
    for topic in &mut cluster.topics {
        changes.add_topic(topic, targets, &owned)?;
    }

    if changes.reassignments.is_empty() {
        return Ok(Vec::new());
    }
    Ok(changes.into_actions(cluster))
}

/// The partition and the target replicas of each move that already has a directive.
type OwnedMoves<'a> = BTreeSet<(TopicIdPartition, &'a [i32])>;

/// The changes that start the moves, except for the rates.
struct Changes {
    directives: Vec<Directive>,
    /// For each topic, the additions to its lists of throttled replicas.
    throttled_replicas: Vec<(String, Vec<ConfigChange>)>,
    reassignments: Vec<Reassignment>,
}

impl Changes {
    /// Adds the moves of a topic, and marks those that copy data as running in `topic`. Fails if
    /// another move of one of the partitions is running.
    fn add_topic(
        &mut self,
        topic: &mut Topic,
        targets: &Targets,
        owned: &OwnedMoves<'_>,
    ) -> Result<(), OperationError> {
        let mut leaders = ThrottledReplicas::new(&topic.throttled_leaders);
        let mut followers = ThrottledReplicas::new(&topic.throttled_followers);

        for partition in &mut topic.partitions {
            let name = TopicPartition::new(topic.name.as_str(), partition.index);
            let Some(target) = targets.get(&name) else {
                continue;
            };
            let id = TopicIdPartition {
                topic_id: topic.id,
                partition: partition.index,
            };

            if is_done_or_started(partition, id, target, owned) {
                continue;
            }
            if partition.is_reassigning() {
                return Err(OperationError::Failed(format!(
                    "{name} is already moving. Wait for that move, or cancel it"
                )));
            }

            let current = partition.brokers();
            let mut added = target.clone();
            added.retain(|broker| !current.contains(broker));

            // A move without new replicas copies nothing, and needs no throttle.
            if !added.is_empty() {
                let throttled_leaders = leaders.add(partition.index, &current);
                let throttled_followers = followers.add(partition.index, &added);
                self.directives.push(Directive::Move(MoveDirective {
                    partition: id,
                    target: target.clone(),
                    throttled_leaders,
                    throttled_followers,
                }));
                assume_started(partition, target);
            }

            self.reassignments.push(Reassignment {
                partition: name,
                expected: current,
                target: Some(target.clone()),
            });
        }

        self.add_throttled_replicas(&topic.name, leaders, followers);
        Ok(())
    }

    /// Adds the config changes that append the new entries to the two lists of a topic.
    fn add_throttled_replicas(
        &mut self,
        topic: &str,
        leaders: ThrottledReplicas<'_>,
        followers: ThrottledReplicas<'_>,
    ) {
        let mut config_changes = Vec::new();
        config_changes.extend(leaders.change(THROTTLED_LEADERS));
        config_changes.extend(followers.change(THROTTLED_FOLLOWERS));
        if !config_changes.is_empty() {
            self.throttled_replicas
                .push((topic.to_owned(), config_changes));
        }
    }

    /// Converts the changes to actions, and adds the rates. In `cluster`, the moves must already be
    /// running.
    fn into_actions(self, mut cluster: Cluster) -> Vec<Action> {
        let is_old_limit = |directive: &Directive| {
            matches!(directive, Directive::Limit(_)) && !self.directives.contains(directive)
        };
        let old_limits = cluster.directives.extract_if(.., is_old_limit);
        let mut defaults: Vec<_> = old_limits.map(delete).collect();
        for directive in &self.directives {
            defaults.push(set(directive, Directive::VALUE));
        }

        cluster.directives.extend(self.directives);
        let rates = rate_actions(cluster);

        let mut actions = vec![
            Action::AlterDefaults(defaults),
            Action::AlterTopics(self.throttled_replicas),
        ];
        actions.extend(rates);
        actions.push(Action::Reassign(self.reassignments));
        actions
    }
}

/// Returns the actions that set the throttle rates of the brokers for the running moves in
/// `cluster`. They are the changes of broker configs in a simulated round.
fn rate_actions(mut cluster: Cluster) -> Vec<Action> {
    // The pause keeps the round from starting moves of its own, which would affect the rates.
    cluster.directives.insert(Directive::Paused);

    let now_ms = 0;
    let mut actions = Balancer::default().round(&cluster, now_ms).actions;
    actions.retain(|action| matches!(action, Action::AlterBroker(..)));
    actions
}

/// Returns whether the partition already has the target replicas, or an earlier, interrupted
/// command has started this same move with its directive.
fn is_done_or_started(
    partition: &Partition,
    id: TopicIdPartition,
    target: &[i32],
    owned: &OwnedMoves<'_>,
) -> bool {
    if partition.target_replicas() != target {
        return false;
    }
    let is_done = !partition.is_reassigning();
    is_done || owned.contains(&(id, target))
}

/// Changes a partition as the controller does when a reassignment starts.
fn assume_started(partition: &mut Partition, target: &[i32]) {
    let mut old = std::mem::take(&mut partition.replicas);

    for &broker in target {
        let replica = match old.iter().position(|replica| replica.broker == broker) {
            Some(position) => old.remove(position),
            None => Replica {
                broker,
                is_adding: true,
                ..Replica::default()
            },
        };
        partition.replicas.push(replica);
    }

    for replica in old {
        partition.replicas.push(Replica {
            is_removing: true,
            ..replica
        });
    }
}

/// A list of throttled replicas, and the entries to append to it.
struct ThrottledReplicas<'a> {
    listed: Vec<&'a str>,
    added: Vec<String>,
}

impl<'a> ThrottledReplicas<'a> {
    fn new(list: &'a str) -> Self {
        Self {
            listed: list.split(',').map(str::trim).collect(),
            added: Vec::new(),
        }
    }

    /// Adds replicas, and returns the brokers of those that were not in the list yet. The directive
    /// records only these, so that the cleanup leaves the entries of other tools. An entry has the
    /// form `PARTITION:BROKER`, or is `*` for all replicas.
    fn add(&mut self, partition: i32, brokers: &[i32]) -> Vec<i32> {
        let mut added_brokers = Vec::new();
        for &broker in brokers {
            let entry = format!("{partition}:{broker}");
            let is_listed = self
                .listed
                .iter()
                .any(|listed| *listed == "*" || *listed == entry);
            if !is_listed {
                added_brokers.push(broker);
                self.added.push(entry);
            }
        }
        added_brokers
    }

    /// Returns the change of the config `name` that appends the added entries, if there are any.
    fn change(self, name: &str) -> Option<ConfigChange> {
        if self.added.is_empty() {
            return None;
        }
        Some(ConfigChange {
            name: name.to_owned(),
            operation: ConfigOperation::Append(self.added.join(",")),
        })
    }
}
