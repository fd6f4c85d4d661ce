//! Hints at client behaviour that risks data or wastes resources.

use serde::Serialize;

use crate::{Application, Rebalance, Writes};

/// Below this rate, batches with one record are normal and harmless.
const BATCHING_RECORDS_PER_SECOND_MIN: f64 = 100.0;
/// Fewer connections or producer ids than this can come from restarts.
const CHURN_MIN: u64 = 100;
const REBALANCES_MIN: usize = 8;
const REBALANCE_WINDOW_MINUTES: i64 = 10;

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
    fn with(self, evidence: String) -> Hint {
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
    let writes = application.writes.iter();
    let mut hints: Vec<Hint> = writes
        .flat_map(|row| [weak_acks(row), no_batching(row)])
        .flatten()
        .collect();
    let records = application.records;
    for (kind, count, what) in [
        (
            HintKind::ConnectionPerRecord,
            application.connections,
            "connections",
        ),
        (
            HintKind::ProducerIdPerRecord,
            application.producer_ids,
            "producer ids",
        ),
    ] {
        if count >= CHURN_MIN && records >= CHURN_MIN && count >= records / 2 {
            hints.push(kind.with(format!("{count} {what} for {records} records")));
        }
    }
    let groups = application.groups.iter();
    hints.extend(groups.filter_map(|group| constant_rebalances(group, rebalances, now_ms)));
    hints
}

fn weak_acks(writes: &Writes) -> Option<Hint> {
    let topic = writes.topic.as_ref()?;
    let acks = writes.acks.iter().find(|acks| **acks >= 0)?;
    let replicas = writes.replicas.filter(|replicas| *replicas > 1)?;
    Some(HintKind::WeakAcks.with(format!(
        "acks={acks} on topic {topic} with {replicas} replicas"
    )))
}

fn no_batching(writes: &Writes) -> Option<Hint> {
    let Writes {
        records, batches, ..
    } = *writes;
    let topic = writes.topic.as_ref()?;
    let is_unbatched = records.saturating_sub(batches) <= batches / 10;
    (is_unbatched && writes.records_per_second >= BATCHING_RECORDS_PER_SECOND_MIN).then(|| {
        HintKind::NoBatching.with(format!(
            "{records} records in {batches} batches to topic {topic}"
        ))
    })
}

fn constant_rebalances(group: &str, rebalances: &[Rebalance], now_ms: i64) -> Option<Hint> {
    let since_ms = now_ms.saturating_sub(REBALANCE_WINDOW_MINUTES * 60_000);
    let recent = rebalances
        .iter()
        .filter(|one| one.group == group && one.time_ms >= since_ms);
    let times = || recent.clone().map(|one| one.time_ms);
    // The members of a group that starts or stops cause many rebalances within a short time.
    let is_lasting = times().max()?.saturating_sub(times().min()?) >= 60_000;
    let (count, reason) = (
        times().count(),
        &recent.clone().max_by_key(|one| one.time_ms)?.reason,
    );
    (is_lasting && count >= REBALANCES_MIN).then(|| {
        HintKind::ConstantRebalances.with(format!(
            "at least {count} rebalances of group {group} in {REBALANCE_WINDOW_MINUTES} minutes; \
             last reason: {reason}"
        ))
    })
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
