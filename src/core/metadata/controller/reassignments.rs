//! Partition reassignments: start, replace, cancel and list. AlterPartition completes them.
//!
//! During a reassignment, the replica list contains both the old and the new replicas (KIP-455).

use std::collections::HashSet;

use ottla_base::{ErrorCode, TopicPartition, quote};

use super::topics::check_replicas;
use super::{Controller, Election, Outcome, PartitionChange, Problem, Rules, limit_records};
use crate::image::topics::RECOVERING;
use crate::image::{Image, Partition, Topic};
use crate::records::Record;

/// Target replicas of one partition; `None` cancels the current reassignment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reassignment {
    pub partition: TopicPartition,
    pub replicas: Option<Vec<i32>>,
    /// Makes the change a compare-and-set, which is an extension of Ottla. If set, the partition
    /// must have exactly these replicas, in this order, and a target must not replace a running
    /// reassignment.
    pub expected: Option<Vec<i32>>,
}

/// One partition of a ListPartitionReassignments response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OngoingReassignment {
    pub partition: TopicPartition,
    pub replicas: Vec<i32>,
    pub adding: Vec<i32>,
    pub removing: Vec<i32>,
}

impl Controller {
    /// Starts, replaces or cancels reassignments. Each partition succeeds or fails independently.
    pub fn alter_reassignments(
        &self,
        image: &Image,
        requests: &[Reassignment],
        allow_factor_change: bool,
    ) -> Outcome<Vec<(TopicPartition, Result<(), Problem>)>> {
        let rules = self.rules(image);
        let mut records = Vec::new();
        let mut response = Vec::with_capacity(requests.len());
        for request in requests {
            match reassign(image, &rules, request, allow_factor_change) {
                Ok(record) => {
                    records.extend(record);
                    response.push((request.partition.clone(), Ok(())));
                }
                Err(problem) => response.push((request.partition.clone(), Err(problem))),
            }
        }

        limit_records(Outcome { records, response })
    }
}

/// Returns the record for one partition of the request, or `None` if nothing changes.
fn reassign(
    image: &Image,
    rules: &Rules,
    request: &Reassignment,
    allow_factor_change: bool,
) -> Result<Option<Record>, Problem> {
    let id = &request.partition;
    let Some(topic) = image.topics.by_name(&id.topic) else {
        let message = format!("Unable to find a topic named {}.", quote::name(&id.topic));
        return Err(Problem::new(ErrorCode::UnknownTopicOrPartition, message));
    };
    let Some(partition) = topic.partitions.get(&id.partition) else {
        let message = format!("Unable to find partition {}:{}.", id.topic, id.partition);
        return Err(Problem::new(ErrorCode::UnknownTopicOrPartition, message));
    };
    check_expected(partition, request)?;

    let Some(target) = &request.replicas else {
        return cancel(image, rules, topic, id.partition, partition);
    };

    check_replicas(image, target, None)?;
    if !allow_factor_change && target.len() != factor_of(partition) {
        let message = format!(
            "The replication factor is changed from {} to {}",
            factor_of(partition),
            target.len()
        );
        return Err(Problem::new(ErrorCode::InvalidReplicationFactor, message));
    }
    Ok(start(image, rules, topic, id.partition, partition, target))
}

/// Checks the precondition in [`Reassignment::expected`].
fn check_expected(partition: &Partition, request: &Reassignment) -> Result<(), Problem> {
    let Some(expected) = &request.expected else {
        return Ok(());
    };

    if *expected != partition.replicas {
        let message = format!("The replicas have changed to {:?}.", partition.replicas);
        return Err(Problem::new(ErrorCode::InvalidUpdateVersion, message));
    }
    if request.replicas.is_some() && partition.is_reassigning() {
        let message = "Another reassignment of the partition is in progress.";
        return Err(Problem::new(ErrorCode::ReassignmentInProgress, message));
    }
    Ok(())
}

/// Starts a reassignment. The replica list contains the new replicas first, then the replicas to
/// remove, which stay until the new ones are in sync.
fn start(
    image: &Image,
    rules: &Rules,
    topic: &Topic,
    index: i32,
    partition: &Partition,
    target: &[i32],
) -> Option<Record> {
    let rules = rules.for_topic(image, topic);
    let mut change = rules.change(image, topic, index, partition);

    // A replica that the replaced reassignment was adding is still new.
    let is_added = |id: &i32| !partition.replicas.contains(id) || partition.adding.contains(id);
    let is_removed = |id: &i32| !target.contains(id);
    change.adding = target.iter().copied().filter(is_added).collect();
    change.removing = partition
        .replicas
        .iter()
        .copied()
        .filter(is_removed)
        .collect();
    change.replicas = [target, change.removing.as_slice()].concat();

    change.build().map(Record::from)
}

/// Cancels a reassignment: removes the replicas that it was adding, and keeps all others.
fn cancel(
    image: &Image,
    rules: &Rules,
    topic: &Topic,
    index: i32,
    partition: &Partition,
) -> Result<Option<Record>, Problem> {
    if !partition.is_reassigning() {
        return Err(Problem::new(ErrorCode::NoReassignmentInProgress, ""));
    }

    let rules = rules.for_topic(image, topic);
    let mut change = rules.change(image, topic, index, partition);
    let is_original = |id: &i32| !partition.adding.contains(id);
    change.replicas.retain(is_original);
    change.isr.retain(is_original);
    change.adding.clear();
    change.removing.clear();

    // None of the original replicas is in sync, so the cancellation may lose committed records.
    if change.isr.is_empty() {
        if !rules.allows_unclean_election {
            let message = format!(
                "Unable to revert partition assignment for {}:{index} because it would \
                 require an unclean leader election.",
                topic.name
            );
            return Err(Problem::new(ErrorCode::InvalidReplicaAssignment, message));
        }
        revert_uncleanly(image, &mut change);
    }

    Ok(change.build().map(Record::from))
}

/// Prepares the unclean election after a cancellation that leaves no in-sync replica.
fn revert_uncleanly(image: &Image, change: &mut PartitionChange<'_>) {
    change.election = Election::Unclean;

    // Without eligible leader replicas (ELR, KIP-966), the ISR must not be empty, so one of the
    // remaining replicas is added, although it may lack records. `RECOVERING` marks the result as
    // an unclean election (KIP-704).
    if !image.features.is_elr_enabled() {
        let is_active = |id: &&i32| image.active_broker(**id).is_some();
        let first_active = change.replicas.iter().find(is_active);
        let chosen = first_active.or(change.replicas.first());
        change.isr = chosen.copied().into_iter().collect();
        change.leader_recovery = RECOVERING;
    }
}

/// Returns the ongoing reassignments of these partitions, or of all topics if there is no list.
pub fn ongoing(image: &Image, partitions: Option<&[TopicPartition]>) -> Vec<OngoingReassignment> {
    let requested: Option<HashSet<&TopicPartition>> = partitions.map(HashSet::from_iter);
    let is_requested = |id: &TopicPartition| requested.as_ref().is_none_or(|ids| ids.contains(id));

    let mut reassignments = Vec::new();
    for topic in image.topics.offline_or_reassigning() {
        for (index, partition) in &topic.partitions {
            if !partition.is_reassigning() {
                continue;
            }

            let id = TopicPartition::new(topic.name.clone(), *index);
            if is_requested(&id) {
                reassignments.push(OngoingReassignment {
                    partition: id,
                    replicas: partition.replicas.clone(),
                    adding: partition.adding.clone(),
                    removing: partition.removing.clone(),
                });
            }
        }
    }
    reassignments
}

/// Returns the replication factor that the partition has after its current reassignment, if any.
fn factor_of(partition: &Partition) -> usize {
    partition.replicas.len() - partition.removing.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_replication_factor_during_a_reassignment_is_that_of_the_target() {
        let partition = Partition {
            replicas: vec![2, 3, 1],
            adding: vec![2, 3],
            removing: vec![1],
            ..Partition::default()
        };
        assert_eq!(factor_of(&partition), 2);
    }
}
