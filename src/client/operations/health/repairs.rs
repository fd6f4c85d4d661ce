//! The part of the health check about damaged records, scrubs and tiered storage, which only
//! Ottla's brokers report.
//!
//! A *scrub* reads the logs of a broker in the background to find damage, and a *pass* is one scrub
//! of a whole log directory. A follower is *stalled* if it repeatedly fails to copy the same
//! records.

use std::collections::BTreeMap;

use futures::future::join_all;
use ottla_base::TopicPartition;
use ottla_client::repairs::{Damage, DamageState, Status};
use ottla_client::{Client, count};
use serde::Serialize;
use tokio::time::timeout;

use super::{Problem, ProblemKind, RESPONSE_TIMEOUT};
use crate::groups::duration_text;

/// Totals of the repairs and scrubs of all brokers.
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
    let responses = join_all(brokers.iter().map(read)).await;

    let mut statuses = BTreeMap::new();
    let mut failed = Vec::new();
    for (&id, response) in brokers.iter().zip(responses) {
        match response {
            Ok(Ok(Some(status))) => {
                statuses.insert(id, status);
            }
            // Apache Kafka does not support the request.
            Ok(Ok(None)) => {}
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
            let worst_so_far = worst.entry((*broker, partition)).or_insert(damage);
            // The states are ordered by severity.
            if damage.state > worst_so_far.state {
                *worst_so_far = damage;
            }
        }
    }

    worst
        .into_iter()
        .map(|((broker, partition), damage)| damage_problem(broker, partition, damage))
        .collect()
}

fn damage_problem(broker: i32, partition: TopicPartition, damage: &Damage) -> Problem {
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
}

/// Returns one problem for each broker with followers that do not catch up.
pub(super) fn stalls(brokers: &BTreeMap<i32, Status>) -> impl Iterator<Item = Problem> {
    brokers
        .iter()
        .filter_map(|(broker, status)| stall_problem(*broker, status))
}

/// Describes the first stalled follower of a broker. Returns `None` if there is none.
fn stall_problem(broker: i32, status: &Status) -> Option<Problem> {
    let first = status.stalls.first()?;

    let cause = match first.later_epoch {
        Some(epoch) => format!(
            "the next batch has leader epoch {epoch}, which the partition has not reached. It \
             continues once retention has deleted the batch, or once leader changes have raised \
             the epoch that far"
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

    let partitions = status
        .stalls
        .iter()
        .map(|stall| TopicPartition::new(&*stall.topic, stall.partition))
        .collect();
    Some(Problem {
        partitions,
        ..Problem::new(ProblemKind::StalledReplica, Some(broker), message)
    })
}

/// Returns one warning for each broker whose scrub pass is overdue.
pub(super) fn overdue_scrubs(brokers: &BTreeMap<i32, Status>) -> Vec<Problem> {
    let mut warnings = Vec::new();
    for (&broker, status) in brokers {
        if !status.is_pass_overdue {
            continue;
        }

        let age = duration_text(status.pass_age_ms.unwrap_or_default());
        let message = format!(
            "Broker {broker} has not completed a scrub for {age}. Increase \
             ottla.scrub.io.max.bytes.per.second."
        );
        warnings.push(Problem::new(
            ProblemKind::ScrubOverdue,
            Some(broker),
            message,
        ));
    }
    warnings
}

/// Returns one problem for each broker on which tiered storage fails. It shows only the first
/// error, because the cause is usually the same for all topics.
pub(super) fn remote_failures(brokers: &BTreeMap<i32, Status>) -> Vec<Problem> {
    let mut problems = Vec::new();
    for (&broker, status) in brokers {
        let errors: Vec<_> = status
            .remote_topics
            .iter()
            .flat_map(|topic| &topic.error)
            .collect();
        let Some(first) = errors.first() else {
            continue;
        };

        let topics = count(errors.len(), "topic");
        let message = format!("Tiered storage fails for {topics} on broker {broker}. {first}");
        problems.push(Problem::new(
            ProblemKind::RemoteStorage,
            Some(broker),
            message,
        ));
    }
    problems
}

/// Returns one warning for each broker and kind of tiered storage work that waits.
pub(super) fn remote_waits(brokers: &BTreeMap<i32, Status>) -> Vec<Problem> {
    let mut warnings = Vec::new();
    for (&broker, status) in brokers {
        // The number of partitions and the first message of each kind.
        let mut by_kind = BTreeMap::<_, (u64, &str)>::new();
        for topic in &status.remote_topics {
            // `remote_failures` reports a wait that is also the error of its topic.
            let waits = topic
                .waits
                .iter()
                .filter(|wait| topic.error.as_ref() != Some(&wait.message));
            for wait in waits {
                let (partitions, _) = by_kind.entry(&wait.kind).or_insert((0, &wait.message));
                *partitions = partitions.saturating_add(wait.partitions);
            }
        }

        for (partitions, first) in by_kind.into_values() {
            let partitions = count(partitions as usize, "partition");
            let message = format!("Tiered storage is delayed for {partitions}. {first}");
            warnings.push(Problem::new(ProblemKind::RemoteWait, Some(broker), message));
        }
    }
    warnings
}
