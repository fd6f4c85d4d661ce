//! A *canary*: one additional Ottla broker that is tried in a cluster of Apache Kafka.
//!
//! The canary gets an extra replica of chosen topics, so the other brokers keep all their replicas.
//! Its role in a topic is only its position among the replicas, and is changed by a reassignment.
//! [`report`] checks how it has done.

pub mod report;
pub mod usage;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ottla_activity::Query;
use ottla_base::TopicPartition;
use ottla_client::partitions::reassignment_plan::Plan;
use ottla_client::{Client, Partition, Topic};
use tokio::time::{Instant, sleep};

use crate::reassignment::{self, Change};
use crate::{OperationError, elections};

const POLL_INTERVAL: Duration = Duration::from_millis(200);
const RESPONSE_WAIT_MAX: Duration = Duration::from_secs(5);

/// The role of the canary in the partitions of a topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// The last replica, which the controller elects only if no other one is in sync.
    Follower,
    /// The first replica, and therefore the preferred leader.
    Leader,
    /// No replica.
    Absent,
}

impl Role {
    /// Returns the replicas of a partition in which `canary` has this role.
    fn replicas(self, canary: i32, partition: &Partition) -> Vec<i32> {
        let mut replicas = without(canary, &partition.replicas);
        match self {
            Self::Follower => replicas.push(canary),
            Self::Leader => replicas.insert(0, canary),
            Self::Absent => {}
        }
        replicas
    }
}

/// Returns the reassignment that gives `canary` this role in `topics`. Fails if it is not safe, or
/// would not complete.
pub async fn plan(
    client: &Client,
    canary: i32,
    role: Role,
    topics: &[Topic],
) -> Result<Change, OperationError> {
    check_is_ottla(client, canary, role).await?;
    let joining = joining_partitions(client, canary, topics).await?;

    let mut targets = BTreeMap::new();
    for topic in topics {
        check_is_extra_replica(canary, topic)?;
        for (name, state) in topic.named_partitions() {
            let replicas = role.replicas(canary, state);
            if role == Role::Leader {
                check_is_in_sync(canary, &name, state)?;
            } else if replicas.len() != state.replicas.len() && !joining.contains(&name) {
                check_others_are_in_sync(canary, &name, state)?;
            }
            targets.insert(name, replicas);
        }
    }

    let mut change = Change::new(client, &Plan::new(&targets, &BTreeMap::new())).await?;
    // With a new target, Apache Kafka's controller would still wait for the canary to catch up.
    if role == Role::Absent {
        change.cancellations = joining;
    }
    Ok(change)
}

/// Waits for the moves that an interrupted command has started, or cancels them if the canary
/// leaves. [`plan`] omits them, also those that the metadata of a broker does not show yet.
pub async fn end_moves(
    client: &Client,
    canary: i32,
    role: Role,
    topics: &[String],
) -> Result<(), OperationError> {
    loop {
        let mut moves = reassignment::in_progress(client, topics).await?;
        if moves.is_empty() {
            return Ok(());
        }

        moves.retain(|moving| role == Role::Absent && moving.adding == [canary]);
        if !moves.is_empty() {
            reassignment::cancel(client, &moves).await?;
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Elects the leaders that this role needs, once the reassignment of [`plan`] is complete. Returns
/// when the metadata of the broker that responds shows the result.
pub async fn settle(
    client: &Client,
    canary: i32,
    role: Role,
    topics: &[Topic],
) -> Result<(), OperationError> {
    let names: Vec<&str> = topics.iter().map(|topic| topic.name.as_str()).collect();
    let deadline = Instant::now() + client.settings().api_timeout;

    loop {
        let mut pending = Vec::new();
        for (_, topic) in client.retry(|| client.topics(&names)).await? {
            let topic = topic?;
            let unsettled = topic
                .named_partitions()
                .filter(|(_, state)| !has_role(canary, role, state));
            pending.extend(unsettled.map(|(name, _)| name));
        }
        let Some(example) = pending.first() else {
            return Ok(());
        };

        // Partitions in which the canary already has its role keep their leaders.
        let mut failures = elections::elect(client, Some(&pending)).await?.failures;
        if Instant::now() >= deadline {
            failures.push(format!("{example} does not have the intended leader"));
            if role != Role::Leader {
                failures.push(format!("To end all its leaderships, stop broker {canary}"));
            }
            return Err(OperationError::Failed(failures.join("\n")));
        }
        sleep(POLL_INTERVAL).await;
    }
}

fn has_role(canary: i32, role: Role, partition: &Partition) -> bool {
    let is_leader = partition.leader == Some(canary);
    partition.replicas == role.replicas(canary, partition) && is_leader == (role == Role::Leader)
}

/// Fails for a broker of Apache Kafka, whose id is probably mistyped. The way back must also work
/// while the canary does not respond.
async fn check_is_ottla(client: &Client, canary: i32, role: Role) -> Result<(), OperationError> {
    let query = Query::default();
    match client.activity(canary, &query, RESPONSE_WAIT_MAX).await {
        Ok(None) => Err(not_ottla(canary)),
        Err(error) if role == Role::Leader || error.is_denied() => Err(error.into()),
        _ => Ok(()),
    }
}

fn not_ottla(broker: i32) -> OperationError {
    OperationError::Invalid(format!("broker {broker} is not an Ottla broker"))
}

/// Returns the partitions to which the canary is being added. Fails during any other reassignment:
/// the metadata then lists both the old and the new replicas, and a plan would keep them all.
async fn joining_partitions(
    client: &Client,
    canary: i32,
    topics: &[Topic],
) -> Result<BTreeSet<TopicPartition>, OperationError> {
    let mut moves = client.reassignments().await?;
    moves.retain(|partition, _| topics.iter().any(|topic| topic.name == *partition.topic));

    for (partition, moving) in &moves {
        if moving.adding != [canary] || !moving.removing.is_empty() {
            return Err(OperationError::Failed(format!(
                "{partition} is being reassigned. Wait until that is complete, or cancel it"
            )));
        }
    }
    Ok(moves.into_keys().collect())
}

/// Fails if the controller has placed the canary as one of the regular replicas of the topic.
fn check_is_extra_replica(canary: i32, topic: &Topic) -> Result<(), OperationError> {
    let other_replicas = |partition: &Partition| without(canary, &partition.replicas).len();
    let replication_factor = topic.partitions.iter().map(other_replicas).max();

    let regular = topic.named_partitions().find(|(_, state)| {
        let others = other_replicas(state);
        state.replicas.contains(&canary) && (others == 0 || Some(others) < replication_factor)
    });
    match regular {
        None => Ok(()),
        Some((name, _)) => Err(OperationError::Failed(format!(
            "broker {canary} is a regular replica of {name}, not an additional one. Move that \
             replica to another broker with 'ottla reassign' first"
        ))),
    }
}

fn check_is_in_sync(
    canary: i32,
    name: &TopicPartition,
    partition: &Partition,
) -> Result<(), OperationError> {
    if partition.isr.contains(&canary) {
        return Ok(());
    }
    Err(OperationError::Failed(format!(
        "broker {canary} is not in the ISR of {name}. It must follow the topic first"
    )))
}

/// A controller removes a replica only while all the others are in sync. Apache Kafka 3.9 has the
/// same condition for adding one.
fn check_others_are_in_sync(
    canary: i32,
    name: &TopicPartition,
    partition: &Partition,
) -> Result<(), OperationError> {
    let others = without(canary, &partition.replicas);
    let Some(lagging) = others.iter().find(|id| !partition.isr.contains(id)) else {
        return Ok(());
    };

    let mut message =
        format!("the replicas of {name} cannot change until broker {lagging} is in its ISR again");
    if partition.leader == Some(canary) {
        message += ". Meanwhile, 'ottla canary follow' ends the leadership of the canary";
    }
    Err(OperationError::Failed(message))
}

fn without(broker: i32, brokers: &[i32]) -> Vec<i32> {
    brokers.iter().copied().filter(|id| *id != broker).collect()
}

#[cfg(test)]
mod tests {
    use ottla_base::Uuid;

    use super::*;

    const CANARY: i32 = 9;

    /// Returns a topic with the replicas and the ISR of each partition.
    fn topic(partitions: &[(&[i32], &[i32])]) -> Topic {
        let partition = |(index, (replicas, isr)): (i32, &(&[i32], &[i32]))| Partition {
            index,
            leader: isr.first().copied(),
            leader_epoch: 0,
            replicas: replicas.to_vec(),
            isr: isr.to_vec(),
            offline: Vec::new(),
            elr: None,
            last_known_elr: None,
        };
        Topic {
            name: "t".to_owned(),
            id: Uuid::nil(),
            is_internal: false,
            partitions: (0..).zip(partitions).map(partition).collect(),
            authorized_operations: i32::MIN,
        }
    }

    #[test]
    fn the_other_replicas_keep_their_order() {
        let topic = topic(&[(&[2, 9, 1], &[2])]);
        let replicas = |role: Role| role.replicas(CANARY, &topic.partitions[0]);

        assert_eq!(replicas(Role::Follower), [2, 1, 9]);
        assert_eq!(replicas(Role::Leader), [9, 2, 1]);
        assert_eq!(replicas(Role::Absent), [2, 1]);
    }

    #[test]
    fn a_regular_replica_is_not_taken_for_an_additional_one() {
        let is_extra = |partitions| check_is_extra_replica(CANARY, &topic(partitions)).is_ok();

        // An interrupted command has changed only the first partition.
        assert!(is_extra(&[(&[1, 2, 9], &[1]), (&[2, 3], &[2])]));
        assert!(!is_extra(&[(&[1, 9], &[1]), (&[2, 3], &[2])]));
        assert!(!is_extra(&[(&[9], &[9])]));
    }
}
