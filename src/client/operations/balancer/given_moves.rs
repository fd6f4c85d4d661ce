//! Throttled moves to replicas that the operator has chosen. They get the directives of the
//! balancer's own moves, so any driver maintains their throttles and removes them afterwards.

use std::collections::{BTreeMap, BTreeSet};

use ottla_balancer::{
    Action, Balancer, Cluster, ConfigChange, ConfigOperation, Partition, Reassignment, Replica,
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
    let (cluster, targets) = (Cluster::clone(&observation.cluster), targets.clone());
    let actions = spawn_blocking(move || actions(cluster, &targets, rate_bytes_per_s))
        .await
        .map_err(planner_failed)??;
    let rejected = execute(&observation, &actions).await?;
    match join(
        rejected
            .iter()
            .map(|(partition, error)| format!("{partition}: {error}")),
        "\n",
    ) {
        failures if failures.is_empty() => Ok(()),
        failures => Err(OperationError::Failed(failures)),
    }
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
    let mut running = progress.status.running.iter().filter(|one| one.is_own);
    if running
        .any(|one| targets.contains_key(&TopicPartition::new(one.topic.as_str(), one.partition)))
    {
        return Stage::Running;
    }
    Request::default().stage(progress)
}

/// Fails if partitions do not have their target replicas.
pub fn check_moved(targets: &Targets, cluster: &Cluster) -> Result<(), OperationError> {
    let mut missed = Vec::new();
    for topic in &cluster.topics {
        for partition in &topic.partitions {
            let name = TopicPartition::new(topic.name.as_str(), partition.index);
            if targets
                .get(&name)
                .is_some_and(|target| *target != partition.brokers())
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
    let (mut directives, mut lists, mut reassignments) = (
        vec![Directive::Limit(rate_bytes_per_s)],
        Vec::new(),
        Vec::new(),
    );
    let owned = cluster
        .directives
        .iter()
        .filter_map(|directive| match directive {
            Directive::Move(directive) => Some((directive.partition, &directive.target)),
            _ => None,
        });
    let owned: BTreeSet<_> = owned.collect();
    for topic in &mut cluster.topics {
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
            // An interrupted command may have started the move.
            if partition.target_replicas() == *target
                && (!partition.is_reassigning() || owned.contains(&(id, target)))
            {
                continue;
            }
            if partition.is_reassigning() {
                return Err(OperationError::Failed(format!(
                    "{name} is already moving. Wait for that move, or cancel it"
                )));
            }
            let current = partition.brokers();
            let added: Vec<i32> = target
                .iter()
                .copied()
                .filter(|id| !current.contains(id))
                .collect();
            if !added.is_empty() {
                directives.push(Directive::Move(MoveDirective {
                    partition: id,
                    target: target.clone(),
                    throttled_leaders: leaders.add(partition.index, &current),
                    throttled_followers: followers.add(partition.index, &added),
                }));
                assume_started(partition, target);
            }
            reassignments.push(Reassignment {
                partition: name,
                expected: current,
                target: Some(target.clone()),
            });
        }
        let changes = [
            leaders.change(THROTTLED_LEADERS),
            followers.change(THROTTLED_FOLLOWERS),
        ];
        let changes: Vec<_> = changes.into_iter().flatten().collect();
        lists.extend((!changes.is_empty()).then(|| (topic.name.clone(), changes)));
    }
    if reassignments.is_empty() {
        return Ok(Vec::new());
    }
    let mut actions = prepare(cluster, directives, lists);
    actions.push(Action::Reassign(reassignments));
    Ok(actions)
}

/// Returns the actions that write the directives, the lists and the rates. In `cluster`, the moves
/// are already running.
fn prepare(
    mut cluster: Cluster,
    directives: Vec<Directive>,
    lists: Vec<(String, Vec<ConfigChange>)>,
) -> Vec<Action> {
    let is_old_limit = |directive: &Directive| {
        matches!(directive, Directive::Limit(_)) && !directives.contains(directive)
    };
    let mut defaults: Vec<_> = cluster
        .directives
        .extract_if(.., is_old_limit)
        .map(delete)
        .collect();
    defaults.extend(
        directives
            .iter()
            .map(|directive| set(directive, Directive::VALUE)),
    );
    // The balancer calculates the rates. The pause excludes its other moves.
    cluster
        .directives
        .extend(directives.into_iter().chain([Directive::Paused]));
    let rates = Balancer::default().round(&cluster, 0).actions.into_iter();
    let mut actions = vec![Action::AlterDefaults(defaults), Action::AlterTopics(lists)];
    actions.extend(rates.filter(|action| matches!(action, Action::AlterBroker(..))));
    actions
}

/// Changes a partition as the controller does when a reassignment starts.
fn assume_started(partition: &mut Partition, target: &[i32]) {
    let mut old = std::mem::take(&mut partition.replicas);
    for &broker in target {
        let position = old.iter().position(|replica| replica.broker == broker);
        partition.replicas.push(position.map_or_else(
            || Replica {
                broker,
                is_adding: true,
                ..Replica::default()
            },
            |position| old.remove(position),
        ));
    }
    (partition.replicas).extend(old.into_iter().map(|replica| Replica {
        is_removing: true,
        ..replica
    }));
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

    /// Adds replicas, and returns the brokers of those that the list has lacked.
    fn add(&mut self, partition: i32, brokers: &[i32]) -> Vec<i32> {
        let mut lacking = Vec::new();
        for &broker in brokers {
            let entry = format!("{partition}:{broker}");
            if !self
                .listed
                .iter()
                .any(|listed| *listed == "*" || *listed == entry)
            {
                lacking.push(broker);
                self.added.push(entry);
            }
        }
        lacking
    }

    fn change(self, name: &str) -> Option<ConfigChange> {
        (!self.added.is_empty()).then(|| ConfigChange {
            name: name.to_owned(),
            operation: ConfigOperation::Append(self.added.join(",")),
        })
    }
}
