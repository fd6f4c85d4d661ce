//! Partition reassignments: start, replace, cancel and list. AlterPartition completes them.

use std::collections::HashSet;

use ottla_base::{ErrorCode, TopicPartition, quote};

use super::topics::check_replicas;
use super::{Controller, Election, Outcome, Problem, Rules, limited};
use crate::image::topics::RECOVERING;
use crate::image::{Image, Partition, Topic};
use crate::records::Record;

/// Target replicas of one partition; `None` cancels the current reassignment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reassignment {
    pub partition: TopicPartition,
    pub replicas: Option<Vec<i32>>,
    /// If set, the partition must have exactly these replicas, in this order, and a target must not
    /// replace a running reassignment.
    pub expected: Option<Vec<i32>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OngoingReassignment {
    pub partition: TopicPartition,
    pub replicas: Vec<i32>,
    pub adding: Vec<i32>,
    pub removing: Vec<i32>,
}

impl Controller {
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
            let result = reassign(image, &rules, request, allow_factor_change);
            let result = result.map(|record| records.extend(record));
            response.push((request.partition.clone(), result));
        }
        limited(Outcome { records, response })
    }
}

fn reassign(
    image: &Image,
    rules: &Rules,
    request: &Reassignment,
    allow_factor_change: bool,
) -> Result<Option<Record>, Problem> {
    let id = &request.partition;
    let unknown = |what: String| Problem::new(ErrorCode::UnknownTopicOrPartition, what);
    let topic = image.topics.by_name(&id.topic).ok_or_else(|| {
        unknown(format!(
            "Unable to find a topic named {}.",
            quote::name(&id.topic)
        ))
    })?;
    let partition = topic.partitions.get(&id.partition).ok_or_else(|| {
        unknown(format!(
            "Unable to find partition {}:{}.",
            id.topic, id.partition
        ))
    })?;
    check_expected(partition, request)?;
    match &request.replicas {
        None => cancel(image, rules, topic, id.partition, partition),
        Some(target) => {
            check_replicas(image, target, None)?;
            if !allow_factor_change && target.len() != factor_of(partition) {
                return Err(Problem::new(
                    ErrorCode::InvalidReplicationFactor,
                    format!(
                        "The replication factor is changed from {} to {}",
                        factor_of(partition),
                        target.len()
                    ),
                ));
            }
            Ok(start(image, rules, topic, id.partition, partition, target))
        }
    }
}

fn check_expected(partition: &Partition, request: &Reassignment) -> Result<(), Problem> {
    match &request.expected {
        Some(expected) if *expected != partition.replicas => Err(Problem::new(
            ErrorCode::InvalidUpdateVersion,
            format!("The replicas have changed to {:?}.", partition.replicas),
        )),
        Some(_) if request.replicas.is_some() && partition.is_reassigning() => Err(Problem::new(
            ErrorCode::ReassignmentInProgress,
            "Another reassignment of the partition is in progress.",
        )),
        _ => Ok(()),
    }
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
    let rules = rules.of(image, topic);
    let mut change = rules.change(image, topic, index, partition);
    let is_new = |id: &i32| !partition.replicas.contains(id) || partition.adding.contains(id);
    change.adding = target.iter().copied().filter(is_new).collect();
    change.removing = partition
        .replicas
        .iter()
        .copied()
        .filter(|id| !target.contains(id))
        .collect();
    change.replicas = [target, change.removing.as_slice()].concat();
    change.build().map(Record::from)
}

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
    let rules = rules.of(image, topic);
    let mut change = rules.change(image, topic, index, partition);
    let was_there = |id: &i32| !partition.adding.contains(id);
    change.replicas.retain(was_there);
    change.isr.retain(was_there);
    change.adding.clear();
    change.removing.clear();
    if change.isr.is_empty() {
        if !rules.allows_unclean_election {
            return Err(Problem::new(
                ErrorCode::InvalidReplicaAssignment,
                format!(
                    "Unable to revert partition assignment for {}:{index} because it would \
                     require an unclean leader election.",
                    topic.name
                ),
            ));
        }
        change.election = Election::Unclean;
        // The reassignment removes all in-sync replicas. Without ELR, the ISR must not be empty, so
        // one of the new replicas is added, although it may lack records.
        if !image.features.is_elr_enabled() {
            let alive = |id: &&i32| image.active_broker(**id).is_some();
            let chosen = change
                .replicas
                .iter()
                .find(alive)
                .or(change.replicas.first());
            change.isr = chosen.copied().into_iter().collect();
            change.leader_recovery = RECOVERING;
        }
    }
    Ok(change.build().map(Record::from))
}

/// Returns the ongoing reassignments of these partitions, or of all topics if there is no list.
pub fn ongoing(image: &Image, of: Option<&[TopicPartition]>) -> Vec<OngoingReassignment> {
    let describe = |topic: &Topic, index: i32, partition: &Partition| OngoingReassignment {
        partition: TopicPartition::new(topic.name.clone(), index),
        replicas: partition.replicas.clone(),
        adding: partition.adding.clone(),
        removing: partition.removing.clone(),
    };
    let of: Option<HashSet<&TopicPartition>> = of.map(|of| of.iter().collect());
    let is_requested = |topic: &Topic, index: i32| {
        let id = || TopicPartition::new(topic.name.clone(), index);
        of.as_ref().is_none_or(|of| of.contains(&id()))
    };
    let mut reassignments = Vec::new();
    for topic in image.topics.offline_or_reassigning() {
        for (index, partition) in topic.partitions.iter().filter(|(_, p)| p.is_reassigning()) {
            if is_requested(topic, *index) {
                reassignments.push(describe(topic, *index, partition));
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
