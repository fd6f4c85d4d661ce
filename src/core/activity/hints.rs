//! Hints at client behaviour that risks data or wastes resources.
//!
//! An *application* is the set of connections with the same principal and the same client id, apart
//! from a trailing number or UUID.

use serde::Serialize;

use crate::{Application, Rebalance, Writes};

/// Below this rate, batches with one record are normal and harmless.
const BATCHING_RECORDS_PER_SECOND_MIN: f64 = 100.0;
/// Fewer connections or producer ids than this can come from restarts.
const CHURN_MIN: u64 = 100;
/// A group rebalances constantly if it has this many rebalances within the window.
const REBALANCES_MIN: usize = 8;
const REBALANCE_WINDOW_MINUTES: i64 = 10;
const MINUTE_MS: i64 = 60_000;

/// A problem of an application.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "json-schema", derive(schemars::JsonSchema))]
pub struct Hint {
    pub kind: HintKind,
    /// The figures that show the problem, as a phrase such as
    /// `acks=1 on topic orders with 3 replicas`.
    pub evidence: String,
    /// The consequence and the remedy, as sentences.
    pub advice: &'static str,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "json-schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum HintKind {
    WeakAcks,
    NoBatching,
    ConnectionPerRecord,
    ProducerIdPerRecord,
    ConstantRebalances,
}

impl HintKind {
    fn hint(self, evidence: String) -> Hint {
        let advice = match self {
            Self::WeakAcks => "Records can be lost when the leader changes. Set acks=all.",
            Self::NoBatching => {
                "Small batches cost CPU time and disk space. Raise linger.ms, and do not wait for \
                 each record."
            }
            Self::ConnectionPerRecord => {
                "New connections are slow. Keep one producer for the lifetime of the process."
            }
            Self::ProducerIdPerRecord => {
                "Brokers keep state for each producer id. Keep one producer for the lifetime of \
                 the process."
            }
            Self::ConstantRebalances => {
                "Rebalances interrupt consumers. Check whether members restart or exceed \
                 max.poll.interval.ms."
            }
        };

        Hint {
            kind: self,
            evidence,
            advice,
        }
    }
}

/// Returns the hints for an application. They name topics and groups, so filter the arguments by
/// permission first.
pub fn hints(application: &Application, rebalances: &[Rebalance], now_ms: i64) -> Vec<Hint> {
    let mut hints = Vec::new();

    for writes in &application.writes {
        hints.extend(weak_acks(writes));
        hints.extend(no_batching(writes));
    }

    hints.extend(connection_per_record(application));
    hints.extend(producer_id_per_record(application));

    for group in &application.groups {
        hints.extend(constant_rebalances(group, rebalances, now_ms));
    }

    hints
}

/// Detects `acks=0` or `acks=1` on a topic that has followers.
fn weak_acks(writes: &Writes) -> Option<Hint> {
    let topic = writes.topic.as_ref()?;
    // `acks=all` is -1.
    let acks = writes.acks.iter().find(|acks| **acks >= 0)?;
    let replicas = writes.replicas.filter(|replicas| *replicas > 1)?;

    let evidence = format!("acks={acks} on topic {topic} with {replicas} replicas");
    Some(HintKind::WeakAcks.hint(evidence))
}

/// Detects a busy producer with at most 1.1 records per batch.
fn no_batching(writes: &Writes) -> Option<Hint> {
    let topic = writes.topic.as_ref()?;
    let records = writes.records;
    let batches = writes.batches;

    let is_unbatched = records.saturating_sub(batches) <= batches / 10;
    let is_busy = writes.records_per_second >= BATCHING_RECORDS_PER_SECOND_MIN;
    if !is_unbatched || !is_busy {
        return None;
    }

    let evidence = format!("{records} records in {batches} batches to topic {topic}");
    Some(HintKind::NoBatching.hint(evidence))
}

fn connection_per_record(application: &Application) -> Option<Hint> {
    let evidence = churn(application.connections, "connections", application.records)?;
    Some(HintKind::ConnectionPerRecord.hint(evidence))
}

fn producer_id_per_record(application: &Application) -> Option<Hint> {
    let evidence = churn(
        application.producer_ids,
        "producer ids",
        application.records,
    )?;
    Some(HintKind::ProducerIdPerRecord.hint(evidence))
}

/// Returns the evidence if there is a new connection or producer id for at least every other
/// record.
fn churn(count: u64, what: &str, records: u64) -> Option<String> {
    let is_churning = count >= CHURN_MIN && records >= CHURN_MIN && count >= records / 2;
    is_churning.then(|| format!("{count} {what} for {records} records"))
}

fn constant_rebalances(group: &str, rebalances: &[Rebalance], now_ms: i64) -> Option<Hint> {
    let since_ms = now_ms.saturating_sub(REBALANCE_WINDOW_MINUTES * MINUTE_MS);
    let recent = rebalances
        .iter()
        .filter(|rebalance| rebalance.group == group && rebalance.time_ms >= since_ms);
    let first = recent.clone().min_by_key(|rebalance| rebalance.time_ms)?;
    let last = recent.clone().max_by_key(|rebalance| rebalance.time_ms)?;
    let count = recent.count();

    // The members of a group that starts or stops cause many rebalances within a short time.
    let is_lasting = last.time_ms.saturating_sub(first.time_ms) >= MINUTE_MS;
    if !is_lasting || count < REBALANCES_MIN {
        return None;
    }

    let reason = &last.reason;
    let evidence = format!(
        "at least {count} rebalances of group {group} in {REBALANCE_WINDOW_MINUTES} minutes; \
         last reason: {reason}"
    );
    Some(HintKind::ConstantRebalances.hint(evidence))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn application(acks: i16, replicas: usize, batches: u64, connections: u64) -> Application {
        Application {
            connections,
            records: 1000,
            groups: ["g".to_owned()].into(),
            writes: vec![Writes {
                topic: Some("t".to_owned()),
                replicas: Some(replicas),
                acks: [acks].into(),
                records: 1000,
                records_per_second: 500.0,
                batches,
                ..Writes::default()
            }],
            ..Application::default()
        }
    }

    #[test]
    fn hints_name_their_evidence() {
        let evidence = |application, interval_ms: i64| -> Vec<String> {
            let rebalances = Vec::from_iter((0..10).map(|n| Rebalance {
                group: "g".to_owned(),
                time_ms: -n * interval_ms,
                reason: format!("reason {n}"),
            }));
            hints(&application, &rebalances, 0)
                .into_iter()
                .map(|hint| hint.evidence)
                .collect()
        };

        assert!(evidence(application(-1, 3, 100, 3), 100).is_empty());
        assert!(evidence(application(1, 1, 100, 3), 3_600_000).is_empty());
        assert_eq!(
            evidence(application(1, 3, 1000, 2000), 30_000),
            [
                "acks=1 on topic t with 3 replicas",
                "1000 records in 1000 batches to topic t",
                "2000 connections for 1000 records",
                "at least 10 rebalances of group g in 10 minutes; last reason: reason 0"
            ]
        );
    }
}
