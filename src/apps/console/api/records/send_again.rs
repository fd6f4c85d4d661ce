//! Changes that write copies of existing records, with the same bytes in key, value and headers.
//!
//! The page names each record by partition and offset, so the change cannot include records that
//! arrive after its preview.
//!
//! [`SendAgain`] and [`ReturnDeadLetters`] both read the records of a [`Selection`], and differ
//! only in the partitions that they prefer for the copies.
//!
//! A *dead letter* is a record that could not be processed, and was copied to another topic with
//! headers that name its origin.
//!
//! A `Change` has two steps. `preview` validates the request, describes its effect to the user and
//! returns a plan, which `apply` then executes. If the preview sets `confirm`, the user must first
//! type that text.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ottla_api::authorizer::Operation;
use ottla_base::TopicPartition;
use ottla_client::{ConsumedRecord, Position, TransactionOutcome, count, join};
use ottla_client_operations::records::{
    Bound, FoundRecord, Order, Origin, Partitioner, RecordMatcher, SearchRequest, Verdict,
};
use serde::Deserialize;

use super::search::read_matches;
use super::writer::{NewRecord, added, find_target, is_compacted, write};
use super::{access, scan_options, start_reading};
use crate::error::{Code, Error};
use crate::json::Long;
use crate::router::{Access, Call, Change, Difference, Preview, command};

const RECORDS_MAX: usize = 1000;
const BYTES_MAX: usize = 32 << 20;
/// Largest distance between two consecutive offsets of a [`Run`].
const DISTANCE_MAX: u64 = 1000;
/// Maximum number of offsets in the `--where` expression of one command. The size of an expression
/// is limited, so more records need several commands.
const LISTED_OFFSETS_MAX: usize = 150;

/// Records of `topic` that are written to the topic `to`.
#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
struct Selection {
    topic: String,
    records: Vec<Address>,
    to: String,
    /// Selects the partition of a copy that does not keep its own. By default, `murmur2`.
    partitioner: Option<Partitioner>,
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
struct Address {
    partition: i32,
    offset: Long,
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct SendAgain(Selection);

impl Change for SendAgain {
    const NAME: &'static str = "send-again";
    const SUMMARY: &'static str = "Write copies of records";
    type Plan = Vec<NewRecord>;

    fn access() -> Access<Self> {
        let read = access::<Self>(Operation::Read, |change| &change.0.topic);
        read.and(access::<Self>(Operation::Write, |change| &change.0.to))
    }

    fn resource(&self) -> String {
        format!("topic/{}", self.0.to)
    }

    async fn preview(&self, call: &Call) -> Result<(Preview, Self::Plan), Error> {
        let Self(selection) = self;
        let Selection { topic, to, .. } = selection;
        // An invalid target fails before any record is read.
        find_target(call, to)?;
        let records = selection.read(call).await?;
        let summary = format!("Send {} to topic {to}", count(records.len(), "record"));

        // Within a topic, a copy stays in its partition, because the producer may have had another
        // partitioner.
        let to_candidate = |found: FoundRecord| Candidate {
            preferred_partition: (topic == to).then_some(found.consumed.partition.partition),
            found,
        };
        let records = records.into_iter().map(to_candidate).collect();
        selection.plan(call, summary, records)
    }

    async fn apply(&self, call: &Call, records: Self::Plan) -> Result<(), Error> {
        write(call, &self.0.to, &records).await
    }
}

/// Writes each dead letter to the partition that its headers name.
#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct ReturnDeadLetters(Selection);

impl Change for ReturnDeadLetters {
    const NAME: &'static str = "return-dead-letters";
    const SUMMARY: &'static str = "Return dead letters to their topic";
    type Plan = Vec<NewRecord>;

    fn access() -> Access<Self> {
        let read = access::<Self>(Operation::Read, |change| &change.0.topic);
        read.and(access::<Self>(Operation::Write, |change| &change.0.to))
    }

    fn resource(&self) -> String {
        format!("topic/{}", self.0.to)
    }

    async fn preview(&self, call: &Call) -> Result<(Preview, Self::Plan), Error> {
        let Self(selection) = self;
        let to = &selection.to;
        let topic = find_target(call, to)?;

        let mut records = Vec::new();
        for found in selection.read(call).await? {
            let origin = dead_letter_origin(&found.consumed, to)?;
            // If the original partition is unknown or does not exist, the partitioner selects one.
            let preferred_partition = origin
                .partition
                .filter(|index| topic.partitions.contains_key(index));
            records.push(Candidate {
                preferred_partition,
                found,
            });
        }

        let summary = format!(
            "Return {} to topic {to}",
            count(records.len(), "dead letter")
        );
        selection.plan(call, summary, records)
    }

    async fn apply(&self, call: &Call, records: Self::Plan) -> Result<(), Error> {
        write(call, &self.0.to, &records).await
    }
}

/// Returns the origin of a dead letter. Fails unless the record can return to the topic `to`.
fn dead_letter_origin(consumed: &ConsumedRecord, to: &str) -> Result<Origin, Error> {
    let refuse = |why: &str| {
        let partition = &consumed.partition;
        let offset = consumed.record.offset;
        Err(Error::invalid(format!(
            "The record at offset {offset} of {partition} {why}."
        )))
    };

    let Some(origin) = Origin::of(&consumed.record).filter(|origin| origin.topic == to) else {
        return refuse(&format!("is not a dead letter of topic {to}"));
    };
    if origin.lacks_value {
        return refuse(
            "has no copy of the value. Open the original record, and use \"Send again\" there",
        );
    }
    Ok(origin)
}

/// A record to copy, before the partitioner has run.
struct Candidate {
    /// The partition of the copy, or `None` to let the partitioner select it.
    preferred_partition: Option<i32>,
    found: FoundRecord,
}

/// A record to copy, with the final partition of the copy.
struct PlannedCopy {
    target: i32,
    found: FoundRecord,
}

impl PlannedCopy {
    /// Returns the copy, and reserves its memory.
    fn into_record(self, call: &Call) -> Result<NewRecord, Error> {
        let reservation = call.account.reserve(copy_bytes(&self.found.consumed))?;
        let record = self.found.consumed.record;
        Ok(NewRecord {
            partition: self.target,
            headers: record.headers.iter().collect(),
            key: record.key,
            value: record.value,
            reservation,
        })
    }
}

impl Selection {
    /// Returns the records, ordered by partition and offset.
    async fn read(&self, call: &Call) -> Result<Vec<FoundRecord>, Error> {
        start_reading(call).await?;

        if !(1..=RECORDS_MAX).contains(&self.records.len()) {
            return Err(Error::invalid(format!(
                "Select 1 to {RECORDS_MAX} records."
            )));
        }

        call.scan(read_offsets(call.clone(), self.runs())).await
    }

    /// Sorts the selected offsets and groups them into runs, so that no search reads a long gap.
    fn runs(&self) -> Vec<Run> {
        let distinct: BTreeSet<_> = self
            .records
            .iter()
            .map(|address| (address.partition, address.offset.0))
            .collect();

        let mut runs: Vec<Run> = Vec::new();
        for (partition, offset) in distinct {
            match runs.last_mut() {
                Some(run) if run.is_continued_by(partition, offset) => run.offsets.push(offset),
                _ => runs.push(Run {
                    partition: TopicPartition::new(self.topic.as_str(), partition),
                    offsets: vec![offset],
                }),
            }
        }
        runs
    }

    /// Selects the partition of each copy that has none. A record without a key keeps the number of
    /// its partition, modulo the partitions of the target.
    fn place(&self, partition_count: usize, records: Vec<Candidate>) -> Vec<PlannedCopy> {
        let partitioner = self.partitioner.unwrap_or_default();

        let mut copies = Vec::with_capacity(records.len());
        for Candidate {
            preferred_partition,
            found,
        } in records
        {
            let target = match (preferred_partition, &found.consumed.record.key) {
                (Some(partition), _) => partition,
                (None, Some(key)) => partitioner.partition(key, partition_count),
                (None, None) => found.consumed.partition.partition % partition_count.max(1) as i32,
            };
            copies.push(PlannedCopy { target, found });
        }
        copies
    }

    /// Returns the preview and the copies.
    fn plan(
        &self,
        call: &Call,
        summary: String,
        records: Vec<Candidate>,
    ) -> Result<(Preview, Vec<NewRecord>), Error> {
        let partition_count = find_target(call, &self.to)?.partitions.len();

        // With a single partition, all partitioners have the same result.
        let needs_partitioner = partition_count > 1
            && records
                .iter()
                .any(|record| record.preferred_partition.is_none());
        let uses_default_partitioner = needs_partitioner && self.partitioner.is_none();
        let records = self.place(partition_count, records);

        let is_compacted = is_compacted(call, &self.to);
        let mut consequences = self.consequences(&records);
        if is_compacted {
            consequences.extend(self.compaction_consequences(uses_default_partitioner));
        }

        let preview = Preview {
            summary,
            differences: self.differences(&records),
            consequences,
            command: self.command(&records),
            confirm: is_compacted.then(|| self.to.clone()),
        };
        let copies = records
            .into_iter()
            .map(|copy| copy.into_record(call))
            .collect::<Result<_, _>>()?;
        Ok((preview, copies))
    }

    /// Returns the consequences that apply whatever the cleanup policy of the target is.
    fn consequences(&self, records: &[PlannedCopy]) -> Vec<String> {
        let total = count(records.len(), "record");
        let mut consequences = vec![format!(
            "Consumers of {} receive {total} with a new timestamp. The originals remain in {}.",
            self.to, self.topic
        )];

        let originals = || records.iter().map(|copy| &copy.found);
        let uncommitted = originals().filter(|found| is_uncommitted(found)).count();
        if uncommitted > 0 {
            let records = count(uncommitted, "record");
            consequences.push(format!(
                "This includes {records} of aborted or open transactions."
            ));
        }

        let tombstones = originals()
            .filter(|found| found.consumed.record.value.is_none())
            .count();
        if tombstones > 0 {
            let tombstones = count(tombstones, "tombstone");
            consequences.push(format!(
                "This includes {tombstones}. In a compacted topic, a tombstone deletes its key."
            ));
        }

        consequences
    }

    /// Returns the further consequences for a compacted target.
    fn compaction_consequences(&self, uses_default_partitioner: bool) -> Vec<String> {
        let topic = &self.to;
        let mut consequences = vec![format!(
            "Topic {topic} is compacted. Each copy replaces the current value of its key, even a \
             newer one."
        )];
        if uses_default_partitioner {
            let mismatch = "The copies follow the partitioner of the Java client, so they can \
                            miss the keys of librdkafka.";
            consequences.push(mismatch.to_owned());
        }
        consequences
    }

    /// Returns the number of copies for each partition of the target.
    fn differences(&self, records: &[PlannedCopy]) -> Vec<Difference> {
        let mut counts = BTreeMap::new();
        for copy in records {
            *counts.entry(copy.target).or_insert(0) += 1;
        }

        let describe = |(partition, records)| {
            added(
                &format!("partition {partition}"),
                format!("{} from {}", count(records, "record"), self.topic),
            )
        };
        counts.into_iter().map(describe).collect()
    }

    /// Returns one pipeline for each pair of a source and a target partition.
    fn command(&self, records: &[PlannedCopy]) -> String {
        let mut pairs: BTreeMap<_, Vec<&FoundRecord>> = BTreeMap::new();
        for PlannedCopy { target, found } in records {
            let source = found.consumed.partition.partition;
            pairs.entry((source, *target)).or_default().push(found);
        }

        let mut lines = Vec::new();
        for ((source, target), records) in pairs {
            let options = [
                "--json".to_owned(),
                "--new-timestamps".to_owned(),
                format!("--partition={target}"),
            ];
            let produce = command("produce", &self.to, &options);
            for records in records.chunks(LISTED_OFFSETS_MAX) {
                let consume = self.consume_command(source, records);
                lines.push(format!("{consume} | {produce}"));
            }
        }
        lines.join("\n")
    }

    /// Returns the command that prints exactly these records, which are sorted and not empty.
    fn consume_command(&self, partition: i32, records: &[&FoundRecord]) -> String {
        let offsets: Vec<i64> = records
            .iter()
            .map(|found| found.consumed.record.offset)
            .collect();
        let first = offsets[0];
        let end = offsets[offsets.len() - 1] + 1;
        let mut options = vec![
            format!("--partition={partition}"),
            format!("--from={first}"),
            format!("--until={end}"),
            "--output=json".to_owned(),
        ];

        // Between gaps, the range also contains records that are not selected.
        let has_gaps = end - first > offsets.len() as i64;
        if has_gaps {
            options.extend([
                "--where".to_owned(),
                format!("offset in [{}]", join(offsets, ", ")),
            ]);
        }
        if records.iter().any(|found| is_uncommitted(found)) {
            options.extend([
                "-X".to_owned(),
                "isolation.level=read_uncommitted".to_owned(),
            ]);
        }

        command("consume", &self.topic, &options)
    }
}

/// Sorted offsets of one partition that are close enough together to be read with one search.
struct Run {
    partition: TopicPartition,
    offsets: Vec<i64>,
}

impl Run {
    fn is_continued_by(&self, partition: i32, offset: i64) -> bool {
        let is_near = |last: &i64| last.abs_diff(offset) <= DISTANCE_MAX;
        self.partition.partition == partition && self.offsets.last().is_some_and(is_near)
    }
}

/// Matches the records at sorted offsets, within a limit for their total size.
struct AtOffsets {
    offsets: Vec<i64>,
    /// Size of the copies of all matches so far.
    bytes: usize,
}

impl RecordMatcher for AtOffsets {
    type Error = Error;

    async fn check(&mut self, consumed: &ConsumedRecord) -> Result<Verdict, Error> {
        let is_match = self.offsets.binary_search(&consumed.record.offset).is_ok();
        if is_match {
            self.bytes += copy_bytes(consumed);
        }

        if self.bytes > BYTES_MAX {
            let why = format!(
                "The records have more than {} MiB. Select fewer.",
                BYTES_MAX >> 20
            );
            return Err(Error::invalid(why));
        }
        Ok(is_match.into())
    }
}

/// Returns the memory of a copy, which has each header as a pair of buffers.
fn copy_bytes(consumed: &ConsumedRecord) -> usize {
    let headers = consumed.record.headers.slices().count();
    consumed.record.data_bytes() + headers * size_of::<[bytes::Bytes; 2]>()
}

/// Reads each run of sorted offsets with one search. Fails if a record does not exist.
async fn read_offsets(call: Call, runs: Vec<Run>) -> Result<Vec<FoundRecord>, Error> {
    let client = Arc::new(call.client().await?);
    // One matcher serves all runs, so that its size limit applies to their total.
    let mut matcher = AtOffsets {
        offsets: Vec::new(),
        bytes: 0,
    };
    let includes_uncommitted = true;
    let mut records = Vec::new();

    for Run { partition, offsets } in runs {
        let (Some(&first), Some(&last)) = (offsets.first(), offsets.last()) else {
            continue;
        };
        let request = SearchRequest {
            from: Bound::At(Position::Offset(first)),
            until: Bound::At(Position::Offset(last.saturating_add(1))),
            order: Order::OldestFirst,
            options: scan_options(&call, includes_uncommitted),
            ..SearchRequest::new(vec![partition.clone()], offsets.len())
        };
        matcher.offsets = offsets;
        let found = read_matches(client.clone(), request, &mut matcher).await?;

        if let Some(offset) = first_missing(&matcher.offsets, &found) {
            let why =
                format!("{partition} has no record at offset {offset}. It may have been deleted.");
            return Err(Error::new(Code::NotFound, why));
        }
        records.extend(found);
    }
    Ok(records)
}

/// Returns the first of the offsets that has no record. Both lists are sorted.
fn first_missing(offsets: &[i64], records: &[FoundRecord]) -> Option<i64> {
    let matching_count = records
        .iter()
        .zip(offsets)
        .take_while(|(found, offset)| found.consumed.record.offset == **offset)
        .count();
    offsets.get(matching_count).copied()
}

fn is_uncommitted(found: &FoundRecord) -> bool {
    found
        .transaction
        .is_some_and(|outcome| outcome != TransactionOutcome::Committed)
}
