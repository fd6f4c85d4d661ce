//! The part of the health check about damaged records, scrubs and tiered storage, which only
//! Ottla's brokers report.

use std::collections::BTreeMap;

use futures::future::join_all;
use ottla_base::TopicPartition;

use ottla_client::repairs::{Damage, DamageState, Status};
use ottla_client::{Client, count};
use serde::Serialize;
use tokio::time::timeout;

use super::{Problem, ProblemKind, RESPONSE_TIMEOUT};
use crate::groups::duration_text;

#[derive(Debug, Default, Serialize)]
pub struct RepairSummary {
    /// Segments that the running brokers have repaired since they started.
    pub repaired_segments: u64,
    /// Time since the least recent scrub of a log directory. `None` unless all Ottla brokers scrub
    /// in the background and have completed a pass.
    pub scrub_age_ms: Option<i64>,
}

impl RepairSummary {
    pub(super) fn of(brokers: &BTreeMap<i32, Status>) -> Self {
        let age_ms = |status: &Status| status.pass_age_ms.filter(|_| status.has_complete_pass);
        let ages: Option<Vec<i64>> = brokers.values().map(age_ms).collect();
        Self {
            repaired_segments: brokers
                .values()
                .map(|status| status.repaired_segments)
                .sum(),
            scrub_age_ms: ages.and_then(|ages| ages.into_iter().max()),
        }
    }
}

/// Returns the status of the Ottla brokers, and the brokers whose request has failed.
pub(super) async fn read(client: &Client, brokers: &[i32]) -> (BTreeMap<i32, Status>, Vec<i32>) {
    let read = |id: &i32| timeout(RESPONSE_TIMEOUT, client.describe_repairs(*id));
    let (mut statuses, mut failed) = (BTreeMap::new(), Vec::new());
    for (&id, response) in brokers.iter().zip(join_all(brokers.iter().map(read)).await) {
        match response {
            Ok(Ok(status)) => statuses.extend(status.map(|status| (id, status))),
            _ => failed.push(id),
        }
    }
    (statuses, failed)
}

/// Returns one problem for each damaged replica, about its range in the worst state.
pub(super) fn damage(brokers: &BTreeMap<i32, Status>) -> Vec<Problem> {
    let mut worst: BTreeMap<(i32, TopicPartition), &Damage> = BTreeMap::new();
    for (broker, status) in brokers {
        for damage in &status.damage {
            let partition =
                TopicPartition::new(damage.offsets.topic.as_str(), damage.offsets.partition);
            let known = worst.entry((*broker, partition)).or_insert(damage);
            if damage.state > known.state {
                *known = damage;
            }
        }
    }
    let problem = |((broker, partition), damage): ((i32, TopicPartition), &Damage)| {
        let (kind, state) = match damage.state {
            DamageState::Repairing => (ProblemKind::DamagedReplica, "The broker is repairing it."),
            DamageState::Waiting => (
                ProblemKind::DamagedReplica,
                "Its repair waits for an unreachable replica or for disk space.",
            ),
            DamageState::Lost => (
                ProblemKind::LostRecords,
                "No replica has an intact copy. Continue with: ottla repair",
            ),
        };
        let offset = damage.offsets.first_offset;
        let message = format!(
            "The replica of {partition} on broker {broker} is damaged at offset {offset}. {state}"
        );
        Problem {
            partitions: vec![partition],
            ..Problem::new(kind, Some(broker), message)
        }
    };
    worst.into_iter().map(problem).collect()
}

/// Returns one problem for each broker with followers that do not catch up. It describes the first
/// of them.
pub(super) fn stalls(brokers: &BTreeMap<i32, Status>) -> impl Iterator<Item = Problem> {
    brokers.iter().filter_map(|(broker, status)| {
        let first = status.stalls.first()?;
        let cause = match first.later_epoch {
            Some(epoch) => format!(
                "the next batch has leader epoch {epoch}, which the partition has not reached. It \
                 continues once retention has deleted the batch, or once leader changes have \
                 raised the epoch that far"
            ),
            None => "it truncates the records that it has just fetched. Check the leader with: \
                     ottla scrub"
                .to_owned(),
        };
        let message = format!(
            "Broker {broker} cannot catch up with {}. {}-{} stops at offset {}: {cause}",
            count(status.stalls.len(), "partition"),
            first.topic,
            first.partition,
            first.offset
        );

        let stalls = status.stalls.iter();
        Some(Problem {
            partitions: stalls
                .map(|stall| TopicPartition::new(&*stall.topic, stall.partition))
                .collect(),
            ..Problem::new(ProblemKind::StalledReplica, Some(*broker), message)
        })
    })
}

pub(super) fn overdue_scrubs(brokers: &BTreeMap<i32, Status>) -> Vec<Problem> {
    let overdue = brokers.iter().filter(|(_, status)| status.is_pass_overdue);
    let problem = |(broker, status): (&i32, &Status)| {
        let message = format!(
            "Broker {broker} has not completed a scrub for {}. Increase \
             ottla.scrub.io.max.bytes.per.second.",
            duration_text(status.pass_age_ms.unwrap_or_default())
        );
        Problem::new(ProblemKind::ScrubOverdue, Some(*broker), message)
    };
    overdue.map(problem).collect()
}

/// Returns one problem for each broker, because the cause is usually the same for all its topics.
pub(super) fn remote_failures(brokers: &BTreeMap<i32, Status>) -> Vec<Problem> {
    let problem = |(broker, status): (&i32, &Status)| {
        let errors: Vec<_> = status
            .remote_topics
            .iter()
            .flat_map(|topic| &topic.error)
            .collect();
        let (first, topics) = (errors.first()?, count(errors.len(), "topic"));
        let message = format!("Tiered storage fails for {topics} on broker {broker}. {first}");
        Some(Problem::new(
            ProblemKind::RemoteStorage,
            Some(*broker),
            message,
        ))
    };
    brokers.iter().filter_map(problem).collect()
}

/// Returns one warning for each broker and kind of work that waits, unless it is the error of its
/// topic.
pub(super) fn remote_waits(brokers: &BTreeMap<i32, Status>) -> Vec<Problem> {
    let mut groups = BTreeMap::<_, (u64, &str)>::new();
    for (broker, status) in brokers {
        let topics = status.remote_topics.iter();
        let waits = topics.flat_map(|topic| {
            topic
                .waits
                .iter()
                .filter(|wait| topic.error.as_ref() != Some(&wait.message))
        });
        for wait in waits {
            let (partitions, _) = groups
                .entry((*broker, &wait.kind))
                .or_insert((0, &wait.message));
            *partitions = partitions.saturating_add(wait.partitions);
        }
    }
    let warning = |((broker, _), (partitions, first)): ((i32, _), (u64, &str))| {
        let message = format!(
            "Tiered storage is delayed for {}. {first}",
            count(partitions as usize, "partition")
        );
        Problem::new(ProblemKind::RemoteWait, Some(broker), message)
    };
    groups.into_iter().map(warning).collect()
}
