//! Scrubs and damaged records on the brokers of a cluster.
//!
//! A *scrub* reads the logs of a broker and verifies them. A broker repairs a damaged range of
//! offsets from the other replicas, and keeps the replaced files in a directory called the
//! *quarantine*. A range is *lost* if no replica has an intact copy. The operator can then *accept*
//! the loss: the broker rewrites the segment without those records, and the other replicas copy
//! this *replacement*.
//!
//! [`scrub`] makes the brokers check their replicas, and [`damage`] lists the damaged ranges that
//! they have found. To give up lost records, a caller shows the result of [`plan_losses`] and
//! passes it to [`accept_losses`].

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::join_all;
use ottla_base::ErrorCode;
use ottla_client::repairs::{Action, Damage, DamageState, Offsets, QuarantinedFile, Scrub, Status};
use ottla_client::{Client, ClientError, Cluster, Topic};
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
    /// Whether the broker does not support the request, because it is not an Ottla broker.
    pub is_unsupported: bool,
}

/// The result of [`scrub`], summed over the brokers.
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

/// The result of [`damage`].
#[derive(Debug, Default, Serialize)]
pub struct DamageReport {
    pub damage: Vec<DamageRow>,
    pub quarantine: Vec<QuarantineRow>,
    /// Number of older files beyond the limit of a broker.
    pub omitted_quarantine: usize,
    pub unchecked: Vec<Unchecked>,
}

/// A damaged range of offsets on one broker.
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
        let mut selected_topics = Vec::new();
        for name in BTreeSet::from_iter(topics) {
            selected_topics.push(find_topic(client, name).await?);
        }

        let cluster = client.refresh().await?;
        for id in brokers {
            check_broker(&cluster, *id)?;
        }
        let broker_ids = if brokers.is_empty() {
            default_brokers(client, &cluster, &selected_topics).await?
        } else {
            brokers.iter().copied().collect()
        };

        Ok(Self {
            topics: selected_topics,
            brokers: Vec::from_iter(broker_ids),
        })
    }

    fn contains(&self, topic: &str) -> bool {
        self.topics.is_empty() || self.topics.iter().any(|selected| selected.name == topic)
    }
}

/// Returns the brokers with a replica of `topics`. An empty list selects all topics, and also the
/// running brokers without replicas.
async fn default_brokers(
    client: &Client,
    cluster: &Cluster,
    topics: &[Topic],
) -> Result<BTreeSet<i32>, ClientError> {
    if !topics.is_empty() {
        return Ok(brokers_with_replicas(topics));
    }

    let all_topics = client.all_topics().await?;
    let mut ids = brokers_with_replicas(&all_topics);
    ids.extend(cluster.nodes.keys());
    Ok(ids)
}

fn brokers_with_replicas(topics: &[Topic]) -> BTreeSet<i32> {
    topics
        .iter()
        .flat_map(|topic| &topic.partitions)
        .flat_map(|partition| &partition.replicas)
        .copied()
        .collect()
}

impl ScrubReport {
    /// Adds the completed scrub of a broker.
    fn add(&mut self, broker: i32, scrub: Scrub) {
        self.brokers += 1;
        self.replicas += scrub.replicas;
        self.read_bytes += scrub.read_bytes;
        self.omitted_findings += scrub.omitted_findings;

        for finding in scrub.findings {
            self.findings.push(FindingRow {
                offsets: finding.offsets,
                broker,
                kind: finding.kind,
            });
        }

        for path in scrub.offline_log_dirs {
            let reason = format!("the log directory {path} is offline");
            self.unchecked.push(Unchecked::new(broker, reason));
        }
    }
}

impl DamageReport {
    /// Adds the damage and the quarantined files that a broker reports for the selected topics.
    fn add(&mut self, broker: i32, status: Status, selection: &Selection) {
        for damage in status.damage {
            if selection.contains(&damage.offsets.topic) {
                self.damage.push(DamageRow {
                    offsets: damage.offsets,
                    broker,
                    state: damage.state,
                });
            }
        }
        if status.omitted_damage > 0 {
            let reason = format!("it has {} more damaged ranges", status.omitted_damage);
            self.unchecked.push(Unchecked::new(broker, reason));
        }

        for file in status.quarantine {
            if selection.contains(&file.topic) {
                self.quarantine.push(QuarantineRow { file, broker });
            }
        }
        self.omitted_quarantine += status.omitted_quarantine;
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

    /// Returns the response of a broker. If there is none, adds the broker to `unchecked` and
    /// returns `None`. A denial is an error, because all brokers have the same ACLs.
    fn record_if_failed<T>(
        broker: i32,
        result: Result<Option<T>, OperationError>,
        unchecked: &mut Vec<Self>,
    ) -> Result<Option<T>, OperationError> {
        let failure = match result {
            Ok(Some(response)) => return Ok(Some(response)),
            Err(OperationError::Client(error))
                if error.code() == Some(ErrorCode::ClusterAuthorizationFailed) =>
            {
                return Err(error.into());
            }
            Ok(None) => Self {
                is_unsupported: true,
                ..Self::new(broker, "it is not an Ottla broker")
            },
            Err(error) => Self::new(broker, error),
        };

        unchecked.push(failure);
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
    let results = join_all(scrubs).await;

    let mut report = ScrubReport::default();
    for (&broker, result) in selection.brokers.iter().zip(results) {
        if let Some(scrub) = Unchecked::record_if_failed(broker, result, &mut report.unchecked)? {
            report.add(broker, scrub);
        }
    }
    report.findings.sort();
    Ok(report)
}

/// Starts a scrub on one broker, and polls until it is complete. Returns `None` if the broker is
/// not an Ottla broker.
async fn scrub_broker(
    client: &Client,
    broker: i32,
    action: &Action,
    progress: &impl Fn(i32, u64),
) -> Result<Option<Scrub>, OperationError> {
    let Some(mut status) = client.alter_repairs(broker, action).await? else {
        return Ok(None);
    };
    let started_id = status.scrub.as_ref().map(|scrub| scrub.id);

    let mut interval = POLL_INTERVAL_MIN;
    loop {
        let Some(scrub) = status.scrub.filter(|scrub| Some(scrub.id) == started_id) else {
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

/// Waits for `interval`, doubles it for the next call, and returns the repair status of a broker.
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

/// Returns the damaged ranges that the brokers have found, and the files in their quarantines.
pub async fn damage(
    client: &Client,
    selection: &Selection,
) -> Result<DamageReport, OperationError> {
    let requests = selection
        .brokers
        .iter()
        .map(|id| client.describe_repairs(*id));
    let results = join_all(requests).await;

    let mut report = DamageReport::default();
    for (&broker, result) in selection.brokers.iter().zip(results) {
        let result = result.map_err(OperationError::from);
        if let Some(status) = Unchecked::record_if_failed(broker, result, &mut report.unchecked)? {
            report.add(broker, status, selection);
        }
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
        let leader = topic.and_then(|topic| topic.partition(row.offsets.partition)?.leader);
        leader == Some(row.broker)
    };

    let mut lost: Vec<&DamageRow> = damage
        .iter()
        .filter(|row| row.state == DamageState::Lost)
        .collect();
    // The leader's ranges come first, and then the longer ones, because a broker can report a range
    // together with a part of it that is already accepted.
    lost.sort_by_key(|row| {
        let length = row.offsets.last_offset.abs_diff(row.offsets.first_offset);
        (!is_leader(row), Reverse(length))
    });

    let mut planned: Vec<DamageRow> = Vec::new();
    for row in lost {
        let is_covered = planned
            .iter()
            .any(|other| overlap(&other.offsets, &row.offsets));
        if !is_covered {
            planned.push(row.clone());
        }
    }

    planned.sort();
    planned
}

/// Drops the records of lost ranges, and waits until their brokers no longer report them.
pub async fn accept_losses(client: &Client, lost: &[DamageRow]) -> Result<(), OperationError> {
    // All ranges are accepted before the first wait, because a segment is only rewritten when all
    // of its lost ranges are accepted.
    for row in lost {
        if !accept_loss(client, row.broker, &row.offsets).await? {
            let why = format!("the state of {} has changed", describe_range(row));
            return Err(OperationError::Failed(why));
        }
    }

    let mut sent = lost.to_vec();
    for row in lost {
        wait_until_rewritten(client, row, lost, &mut sent).await?;
    }
    Ok(())
}

/// Accepts the loss of a range on one broker. Returns false if the broker rejects the offsets with
/// OFFSET_OUT_OF_RANGE, because the state of the range has changed.
async fn accept_loss(client: &Client, broker: i32, offsets: &Offsets) -> Result<bool, ClientError> {
    let action = Action::AcceptLoss(offsets.clone());
    match client.alter_repairs(broker, &action).await {
        Ok(_) => Ok(true),
        Err(error) if error.code() == Some(ErrorCode::OffsetOutOfRange) => Ok(false),
        Err(error) => Err(error),
    }
}

/// Waits until the broker of `row` reports no damage in its range.
///
/// The broker rewrites a segment only when all of its lost ranges are accepted. If it reports
/// another lost range in the partition, this function accepts that range too, provided that the
/// user has confirmed it. Otherwise, it fails.
///
/// `confirmed` has the losses that the user has confirmed. `sent` has the acceptances that have
/// been sent so far, and receives those that this function sends.
async fn wait_until_rewritten(
    client: &Client,
    row: &DamageRow,
    confirmed: &[DamageRow],
    sent: &mut Vec<DamageRow>,
) -> Result<(), OperationError> {
    let deadline = Instant::now() + REWRITE_WAIT_MAX;
    let mut interval = POLL_INTERVAL_MIN;

    loop {
        let reported = poll(client, row.broker, &mut interval).await?.damage;
        let is_damaged = reported
            .iter()
            .any(|damage| overlap(&damage.offsets, &row.offsets));
        if !is_damaged {
            return Ok(());
        }

        let has_further_loss = reported
            .iter()
            .any(|damage| is_unconfirmed_loss(damage, row, confirmed));
        if has_further_loss {
            let range = describe_range(row);
            let why = format!(
                "{range} is still damaged, because more records are lost; run the command again"
            );
            return Err(OperationError::Failed(why));
        }

        for damage in &reported {
            if needs_own_acceptance(damage, row, sent) {
                sent.push(DamageRow {
                    offsets: damage.offsets.clone(),
                    ..row.clone()
                });
                // A rejection is harmless here: the broker has copied the replacement meanwhile.
                accept_loss(client, row.broker, &damage.offsets).await?;
            }
        }

        if Instant::now() >= deadline {
            let range = describe_range(row);
            let why = format!("{range} is still damaged; see the log of that broker");
            return Err(OperationError::Failed(why));
        }
    }
}

fn describe_range(row: &DamageRow) -> String {
    let Offsets {
        topic,
        partition,
        first_offset,
        ..
    } = &row.offsets;
    let broker = row.broker;
    format!("the range at offset {first_offset} of {topic}-{partition} on broker {broker}")
}

/// Returns whether `damage` is a loss in the partition of `row` that the user has not confirmed.
///
/// Such a range can appear after the confirmation. In a compacted topic, the repair may find only
/// then that the remaining copies of other records are outdated.
fn is_unconfirmed_loss(damage: &Damage, row: &DamageRow, confirmed: &[DamageRow]) -> bool {
    let is_confirmed = confirmed
        .iter()
        .any(|loss| covers(&loss.offsets, &damage.offsets));
    is_loss_in_partition(damage, &row.offsets) && !is_confirmed
}

/// Returns whether the loss of `damage` has been accepted on another broker, but not on the broker
/// of `row`. That broker may be unable to copy the replacement, so it must accept the loss too.
fn needs_own_acceptance(damage: &Damage, row: &DamageRow, sent: &[DamageRow]) -> bool {
    if !is_loss_in_partition(damage, &row.offsets) {
        return false;
    }

    let accepting_brokers: Vec<i32> = sent
        .iter()
        .filter(|acceptance| covers(&acceptance.offsets, &damage.offsets))
        .map(|acceptance| acceptance.broker)
        .collect();
    !accepting_brokers.is_empty() && !accepting_brokers.contains(&row.broker)
}

fn is_loss_in_partition(damage: &Damage, range: &Offsets) -> bool {
    damage.state == DamageState::Lost && is_same_partition(&damage.offsets, range)
}

/// Returns whether `outer` contains all offsets of `inner`.
fn covers(outer: &Offsets, inner: &Offsets) -> bool {
    overlap(outer, inner)
        && outer.first_offset <= inner.first_offset
        && inner.last_offset <= outer.last_offset
}

fn is_same_partition(a: &Offsets, b: &Offsets) -> bool {
    a.topic == b.topic && a.partition == b.partition
}

fn overlap(a: &Offsets, b: &Offsets) -> bool {
    is_same_partition(a, b) && a.first_offset <= b.last_offset && b.first_offset <= a.last_offset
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

        assert!(!is_unconfirmed_loss(&found(&rows[0]), &rows[0], &rows[..1]));
        assert!(is_unconfirmed_loss(&found(&rows[1]), &rows[0], &rows[..1]));

        let selection = Selection {
            topics: Vec::new(),
            brokers: vec![1],
        };
        assert!(plan_losses(&selection, &rows) == rows[1..]);
    }
}
