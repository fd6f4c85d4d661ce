//! Scrubs and damaged records on the brokers of a cluster.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::join_all;
use ottla_base::ErrorCode;
use ottla_client::repairs::{Action, Damage, DamageState, Offsets, QuarantinedFile, Scrub, Status};
use ottla_client::{Client, ClientError, Topic};
use serde::Serialize;
use tokio::time::{Instant, sleep};

use crate::OperationError;
use crate::lookup::{check_broker, find_topic};

/// The interval between two requests for the progress doubles within these limits.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(20);
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(2);
/// Time to wait until a broker has rewritten the segment with a lost range.
const REWRITE_WAIT_MAX: Duration = Duration::from_secs(10 * 60);

/// Topics and brokers to which an operation applies.
pub struct Selection {
    /// Empty for all topics.
    pub topics: Vec<Topic>,
    pub brokers: Vec<i32>,
}

/// A broker whose result is missing or incomplete.
#[derive(Debug, Serialize)]
pub struct Unchecked {
    pub broker: i32,
    pub reason: String,
    /// Whether the broker does not have the request, because it is not an Ottla broker.
    pub is_unsupported: bool,
}

#[derive(Debug, Default, Serialize)]
pub struct ScrubReport {
    /// Number of brokers that have completed the scrub.
    pub brokers: usize,
    pub replicas: u64,
    pub read_bytes: u64,
    pub findings: Vec<FindingRow>,
    /// Number of findings beyond the limit of a broker, or in topics that the user may not
    /// describe.
    pub omitted_findings: u64,
    pub unchecked: Vec<Unchecked>,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct FindingRow {
    #[serde(flatten)]
    pub offsets: Offsets,
    pub broker: i32,
    pub kind: String,
}

#[derive(Debug, Default, Serialize)]
pub struct DamageReport {
    pub damage: Vec<DamageRow>,
    pub quarantine: Vec<QuarantineRow>,
    /// Number of older files beyond the limit of a broker.
    pub omitted_quarantine: usize,
    pub unchecked: Vec<Unchecked>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct DamageRow {
    #[serde(flatten)]
    pub offsets: Offsets,
    pub broker: i32,
    pub state: DamageState,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct QuarantineRow {
    #[serde(flatten)]
    pub file: QuarantinedFile,
    pub broker: i32,
}

impl Selection {
    /// Selects `brokers` or, if the list is empty, all brokers with a replica of the topics,
    /// including those that are down.
    pub async fn new(
        client: &Client,
        topics: &[String],
        brokers: &[i32],
    ) -> Result<Self, OperationError> {
        let mut found = Vec::new();
        for name in BTreeSet::from_iter(topics) {
            found.push(find_topic(client, name).await?);
        }
        let cluster = client.refresh().await?;
        brokers
            .iter()
            .try_for_each(|id| check_broker(&cluster, *id))?;
        let mut ids: BTreeSet<i32> = brokers.iter().copied().collect();
        if ids.is_empty() {
            let mut hosted = found.clone();
            if found.is_empty() {
                ids.extend(cluster.nodes.keys());
                hosted = client.all_topics().await?;
            }
            let partitions = hosted.iter().flat_map(|topic| &topic.partitions);
            ids.extend(partitions.flat_map(|partition| &partition.replicas));
        }
        Ok(Self {
            topics: found,
            brokers: Vec::from_iter(ids),
        })
    }

    fn contains(&self, topic: &str) -> bool {
        self.topics.is_empty() || self.topics.iter().any(|selected| selected.name == topic)
    }
}

impl Unchecked {
    fn new(broker: i32, reason: impl ToString) -> Self {
        Self {
            broker,
            reason: reason.to_string(),
            is_unsupported: false,
        }
    }

    /// Returns the result of a broker, or adds it to `unchecked`. A denial is an error, because all
    /// brokers have the same ACLs.
    fn sort<T>(
        broker: i32,
        result: Result<Option<T>, OperationError>,
        unchecked: &mut Vec<Self>,
    ) -> Result<Option<T>, OperationError> {
        match result {
            Ok(Some(result)) => return Ok(Some(result)),
            Ok(None) => unchecked.push(Self {
                is_unsupported: true,
                ..Self::new(broker, "it is not an Ottla broker")
            }),
            Err(OperationError::Client(error))
                if error.code() == Some(ErrorCode::ClusterAuthorizationFailed) =>
            {
                return Err(error.into());
            }
            Err(error) => unchecked.push(Self::new(broker, error)),
        }
        Ok(None)
    }
}

/// Scrubs the selected replicas on all brokers at the same time, and waits for the results.
/// `progress` receives a broker and the bytes that it has read so far. The brokers continue if the
/// future is dropped.
pub async fn scrub(
    client: &Client,
    selection: &Selection,
    progress: impl Fn(i32, u64),
) -> Result<ScrubReport, OperationError> {
    let topics = selection
        .topics
        .iter()
        .map(|topic| topic.name.clone())
        .collect();
    let action = Action::Scrub { topics };
    let scrubs = selection
        .brokers
        .iter()
        .map(|id| scrub_broker(client, *id, &action, &progress));
    let mut report = ScrubReport::default();
    for (&broker, result) in selection.brokers.iter().zip(join_all(scrubs).await) {
        let Some(scrub) = Unchecked::sort(broker, result, &mut report.unchecked)? else {
            continue;
        };
        report.brokers += 1;
        report.replicas += scrub.replicas;
        report.read_bytes += scrub.read_bytes;
        report.omitted_findings += scrub.omitted_findings;
        report
            .findings
            .extend(scrub.findings.into_iter().map(|found| FindingRow {
                offsets: found.offsets,
                broker,
                kind: found.kind,
            }));
        let offline = |path| Unchecked::new(broker, format!("the log directory {path} is offline"));
        report
            .unchecked
            .extend(scrub.offline_log_dirs.iter().map(offline));
    }
    report.findings.sort();
    Ok(report)
}

async fn scrub_broker(
    client: &Client,
    broker: i32,
    action: &Action,
    progress: &impl Fn(i32, u64),
) -> Result<Option<Scrub>, OperationError> {
    let Some(mut status) = client.alter_repairs(broker, action).await? else {
        return Ok(None);
    };
    let id = status.scrub.as_ref().map(|scrub| scrub.id);
    let mut interval = POLL_INTERVAL_MIN;
    loop {
        let Some(scrub) = status.scrub.filter(|scrub| Some(scrub.id) == id) else {
            let why = "another scrub or a restart has cancelled the scrub";
            return Err(OperationError::Failed(why.to_owned()));
        };
        if scrub.is_complete {
            return Ok(Some(scrub));
        }
        progress(broker, scrub.read_bytes);
        status = poll(client, broker, &mut interval).await?;
    }
}

async fn poll(
    client: &Client,
    broker: i32,
    interval: &mut Duration,
) -> Result<Status, ClientError> {
    sleep(*interval).await;
    *interval = POLL_INTERVAL_MAX.min(*interval * 2);
    let status = client.retry(|| client.describe_repairs(broker)).await?;
    Ok(status.unwrap_or_default())
}

/// Returns the damaged ranges that the brokers know, and the files in their quarantines.
pub async fn damage(
    client: &Client,
    selection: &Selection,
) -> Result<DamageReport, OperationError> {
    let requests = selection
        .brokers
        .iter()
        .map(|id| client.describe_repairs(*id));
    let mut report = DamageReport::default();
    for (&broker, result) in selection.brokers.iter().zip(join_all(requests).await) {
        let Some(status) =
            Unchecked::sort(broker, result.map_err(Into::into), &mut report.unchecked)?
        else {
            continue;
        };
        if status.omitted_damage > 0 {
            let reason = format!("it has {} more damaged ranges", status.omitted_damage);
            report.unchecked.push(Unchecked::new(broker, reason));
        }
        let files = status
            .quarantine
            .into_iter()
            .filter(|file| selection.contains(&file.topic));
        report
            .quarantine
            .extend(files.map(|file| QuarantineRow { file, broker }));
        report.omitted_quarantine += status.omitted_quarantine;
        let selected = status
            .damage
            .into_iter()
            .filter(|found| selection.contains(&found.offsets.topic));
        report.damage.extend(selected.map(|found| DamageRow {
            offsets: found.offsets,
            broker,
            state: found.state,
        }));
    }
    report.damage.sort();
    report.quarantine.sort();
    Ok(report)
}

/// Returns the lost ranges to drop. Of ranges that overlap, only one is dropped, if possible on the
/// leader. The other replicas then copy its replacement, so that all replicas stay equal.
pub fn plan_losses(selection: &Selection, damage: &[DamageRow]) -> Vec<DamageRow> {
    let is_leader = |row: &DamageRow| {
        let topic = selection
            .topics
            .iter()
            .find(|topic| topic.name == row.offsets.topic);
        topic.and_then(|topic| topic.partition(row.offsets.partition)?.leader) == Some(row.broker)
    };
    let mut lost: Vec<&DamageRow> = damage
        .iter()
        .filter(|row| row.state == DamageState::Lost)
        .collect();
    // A broker can report a range together with a part of it that is already accepted.
    lost.sort_by_key(|row| {
        (
            !is_leader(row),
            Reverse(row.offsets.last_offset.abs_diff(row.offsets.first_offset)),
        )
    });
    let mut planned: Vec<DamageRow> = Vec::new();
    for row in lost {
        if !planned
            .iter()
            .any(|other| overlap(&other.offsets, &row.offsets))
        {
            planned.push(row.clone());
        }
    }
    planned.sort();
    planned
}

/// Drops the records of lost ranges, and waits until their brokers no longer report them.
pub async fn accept_losses(client: &Client, lost: &[DamageRow]) -> Result<(), OperationError> {
    let name = |DamageRow {
                    offsets, broker, ..
                }: &DamageRow| {
        let (topic, partition, first_offset) =
            (&offsets.topic, offsets.partition, offsets.first_offset);
        format!("the range at offset {first_offset} of {topic}-{partition} on broker {broker}")
    };
    // A segment is only rewritten when all of its lost ranges are accepted.
    for row in lost {
        let action = Action::AcceptLoss(row.offsets.clone());
        match client.alter_repairs(row.broker, &action).await {
            Err(error) if error.code() == Some(ErrorCode::OffsetOutOfRange) => {
                return Err(OperationError::Failed(format!(
                    "the state of {} has changed",
                    name(row)
                )));
            }
            result => result?,
        };
    }
    let mut sent = lost.to_vec();
    for row in lost {
        let (deadline, mut interval) = (Instant::now() + REWRITE_WAIT_MAX, POLL_INTERVAL_MIN);
        loop {
            let damage = poll(client, row.broker, &mut interval).await?.damage;
            if !damage
                .iter()
                .any(|found| overlap(&found.offsets, &row.offsets))
            {
                break;
            }
            if damage.iter().any(|found| is_further_loss(found, row, lost)) {
                let why = format!(
                    "{} is still damaged, because more records are lost; run the command again",
                    name(row)
                );
                return Err(OperationError::Failed(why));
            }
            for found in &damage {
                if needs_own_acceptance(found, row, &sent) {
                    sent.push(DamageRow {
                        offsets: found.offsets.clone(),
                        ..row.clone()
                    });
                    match client
                        .alter_repairs(row.broker, &Action::AcceptLoss(found.offsets.clone()))
                        .await
                    {
                        // The broker has copied the replacement meanwhile.
                        Err(error) if error.code() == Some(ErrorCode::OffsetOutOfRange) => {}
                        result => drop(result?),
                    }
                }
            }
            if Instant::now() >= deadline {
                let why = format!("{} is still damaged; see the log of that broker", name(row));
                return Err(OperationError::Failed(why));
            }
        }
    }
    Ok(())
}

/// Returns whether `found` extends the loss of the partition of `row`. In a compacted topic, the
/// repair may find only after the first confirmation that the remaining copies are outdated.
fn is_further_loss(found: &Damage, row: &DamageRow, accepted: &[DamageRow]) -> bool {
    let lost = &found.offsets;
    let covers = |DamageRow { offsets, .. }: &DamageRow| {
        overlap(offsets, lost)
            && offsets.first_offset <= lost.first_offset
            && lost.last_offset <= offsets.last_offset
    };
    found.state == DamageState::Lost
        && (&lost.topic, lost.partition) == (&row.offsets.topic, row.offsets.partition)
        && !accepted.iter().any(covers)
}

/// Returns whether `found` is only accepted on other brokers. The broker of `row` may be unable to
/// copy their replacement.
fn needs_own_acceptance(found: &Damage, row: &DamageRow, accepted: &[DamageRow]) -> bool {
    let own: Vec<_> = accepted
        .iter()
        .filter(|other| other.broker == row.broker)
        .cloned()
        .collect();
    is_further_loss(found, row, &own) && !is_further_loss(found, row, accepted)
}

fn overlap(a: &Offsets, b: &Offsets) -> bool {
    (&a.topic, a.partition) == (&b.topic, b.partition)
        && a.first_offset <= b.last_offset
        && b.first_offset <= a.last_offset
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lost(first_offset: i64, last_offset: i64) -> DamageRow {
        DamageRow {
            offsets: Offsets {
                topic: "t".to_owned(),
                partition: 0,
                first_offset,
                last_offset,
            },
            broker: 1,
            state: DamageState::Lost,
        }
    }

    #[test]
    fn a_broker_with_several_losses_accepts_all_confirmed_ones() {
        let rows = [
            lost(10, 11),
            DamageRow {
                broker: 2,
                ..lost(4, 5)
            },
        ];
        let needs = |DamageRow { offsets, state, .. }| {
            needs_own_acceptance(&Damage { offsets, state }, &rows[0], &rows)
        };
        assert_eq!(
            [lost(4, 5), lost(10, 11), lost(3, 5)].map(needs),
            [true, false, false]
        );
    }

    #[test]
    fn a_loss_that_has_grown_needs_another_confirmation() {
        let rows = [lost(10, 11), lost(8, 11)];
        let found = |row: &DamageRow| Damage {
            offsets: row.offsets.clone(),
            state: row.state,
        };
        assert!(!is_further_loss(&found(&rows[0]), &rows[0], &rows[..1]));
        assert!(is_further_loss(&found(&rows[1]), &rows[0], &rows[..1]));
        let selection = Selection {
            topics: Vec::new(),
            brokers: vec![1],
        };
        assert!(plan_losses(&selection, &rows) == rows[1..]);
    }
}
