//! Changes that write copies of existing records, with the same bytes in key, value and headers.
//!
//! The page names each record by partition and offset, so the change cannot include records that
//! arrive after its preview.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ottla_api::authorizer::Operation;
use ottla_base::TopicPartition;
use ottla_client::{ConsumedRecord, Position, TransactionOutcome, count, join};
use ottla_client_operations::records::{
    Bound, FoundRecord, Order, Origin, Partitioner, RecordMatcher, SearchRequest, Verdict,
};
use serde::Deserialize;

use super::produce::{NewRecord, added, find_target, is_compacted, write};
use super::search::read_page;
use super::{access, scan_options, start_reading};
use crate::error::{Code, Error};
use crate::json::Long;
use crate::router::{Access, Call, Change, Difference, Preview, command};

const RECORDS_MAX: usize = 1000;
const BYTES_MAX: usize = 32 << 20;
/// Largest distance between two offsets that one search reads.
const DISTANCE_MAX: u64 = 1000;
/// Maximum number of offsets in an expression, whose size is limited.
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

/// A record with the partition of its copy, or `None` if the key selects it.
type Routed = (Option<i32>, FoundRecord);
/// A record with the partition of its copy.
type Placed = (i32, FoundRecord);

/// Matches the records at sorted offsets, within a limit for their total size.
struct AtOffsets {
    offsets: Vec<i64>,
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

/// Returns the records at sorted offsets. Fails if one does not exist.
async fn read_offsets(
    call: Call,
    runs: Vec<(TopicPartition, Vec<i64>)>,
) -> Result<Vec<FoundRecord>, Error> {
    let client = Arc::new(call.client().await?);
    let mut matcher = AtOffsets {
        offsets: Vec::new(),
        bytes: 0,
    };
    let mut records = Vec::new();
    for (partition, offsets) in runs {
        let Some((&first, &last)) = offsets.first().zip(offsets.last()) else {
            continue;
        };
        let request = SearchRequest {
            from: Bound::At(Position::Offset(first)),
            until: Bound::At(Position::Offset(last.saturating_add(1))),
            order: Order::OldestFirst,
            options: scan_options(&call, true),
            ..SearchRequest::new(vec![partition.clone()], offsets.len())
        };
        matcher.offsets = offsets;
        let found = read_page(client.clone(), request, &mut matcher).await?;
        let mut found_offsets = found.iter().map(|found| found.consumed.record.offset);
        if let Some(offset) = matcher
            .offsets
            .iter()
            .find(|offset| found_offsets.next() != Some(**offset))
        {
            let why =
                format!("{partition} has no record at offset {offset}. It may have been deleted.");
            return Err(Error::new(Code::NotFound, why));
        }
        records.extend(found);
    }
    Ok(records)
}

fn is_uncommitted(found: &FoundRecord) -> bool {
    found
        .transaction
        .is_some_and(|outcome| outcome != TransactionOutcome::Committed)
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
        let sorted: BTreeSet<_> = self
            .records
            .iter()
            .map(|at| (at.partition, at.offset.0))
            .collect();
        let sorted = Vec::from_iter(sorted);
        let mut runs = Vec::new();
        for run in sorted.chunk_by(|a, b| a.0 == b.0 && a.1.abs_diff(b.1) <= DISTANCE_MAX) {
            let partition = TopicPartition::new(self.topic.as_str(), run[0].0);
            runs.push((partition, run.iter().map(|(_, offset)| *offset).collect()));
        }
        call.scan(read_offsets(call.clone(), runs)).await
    }

    /// Chooses the missing partitions.
    fn place(&self, partitions: usize, records: Vec<Routed>) -> Vec<Placed> {
        let partitioner = self.partitioner.unwrap_or_default();
        let place = |(partition, found): Routed| {
            let target = partition.unwrap_or_else(|| match &found.consumed.record.key {
                Some(key) => partitioner.partition(key, partitions),
                None => found.consumed.partition.partition % partitions.max(1) as i32,
            });
            (target, found)
        };
        records.into_iter().map(place).collect()
    }

    fn plan(
        &self,
        call: &Call,
        summary: String,
        records: Vec<Routed>,
    ) -> Result<(Preview, Vec<NewRecord>), Error> {
        let partitions = find_target(call, &self.to)?.partitions.len();
        let uses_default = self.partitioner.is_none()
            && partitions > 1
            && records.iter().any(|(partition, _)| partition.is_none());
        let records = self.place(partitions, records);

        let total = count(records.len(), "record");
        let mut consequences = vec![format!(
            "Consumers of {} receive {total} with a new timestamp. The originals remain in {}.",
            self.to, self.topic
        )];
        let number = |is_counted: fn(&FoundRecord) -> bool| {
            records
                .iter()
                .filter(|(_, found)| is_counted(found))
                .count()
        };
        if let uncommitted @ 1.. = number(is_uncommitted) {
            let records = count(uncommitted, "record");
            consequences.push(format!(
                "This includes {records} of aborted or open transactions."
            ));
        }
        if let tombstones @ 1.. = number(|found| found.consumed.record.value.is_none()) {
            let tombstones = count(tombstones, "tombstone");
            consequences.push(format!(
                "This includes {tombstones}. In a compacted topic, a tombstone deletes its key."
            ));
        }
        let confirm = is_compacted(call, &self.to).then(|| self.to.clone());
        consequences.extend(confirm.iter().map(|topic| {
            format!(
                "Topic {topic} is compacted. Each copy replaces the current value of its key, \
                 even a newer one."
            )
        }));
        if confirm.is_some() && uses_default {
            consequences.push(
                "The copies follow the partitioner of the Java client, so they can miss the keys \
                 of librdkafka."
                    .to_owned(),
            );
        }
        let preview = Preview {
            summary,
            differences: self.differences(&records),
            consequences,
            command: self.command(&records),
            confirm,
        };
        let copies = records.into_iter().map(|(partition, found)| {
            let reservation = call.account.reserve(copy_bytes(&found.consumed))?;
            let record = found.consumed.record;
            Ok(NewRecord {
                partition,
                headers: record.headers.iter().collect(),
                key: record.key,
                value: record.value,
                reservation,
            })
        });
        Ok((preview, copies.collect::<Result<_, Error>>()?))
    }

    fn differences(&self, records: &[Placed]) -> Vec<Difference> {
        let mut counts = BTreeMap::new();
        for (partition, _) in records {
            *counts.entry(partition).or_insert(0) += 1;
        }
        let describe = |(partition, records)| {
            added(
                &format!("partition {partition}"),
                format!("{} from {}", count(records, "record"), self.topic),
            )
        };
        counts.into_iter().map(describe).collect()
    }

    /// Returns one pipeline for each pair of partitions.
    fn command(&self, records: &[Placed]) -> String {
        let mut pairs: BTreeMap<_, Vec<&FoundRecord>> = BTreeMap::new();
        for (target, found) in records {
            pairs
                .entry((found.consumed.partition.partition, *target))
                .or_default()
                .push(found);
        }
        let mut lines = Vec::new();
        for ((source, target), records) in pairs {
            let mut options = vec!["--json".to_owned(), "--new-timestamps".to_owned()];
            options.push(format!("--partition={target}"));
            let produce = command("produce", &self.to, &options);
            for records in records.chunks(LISTED_OFFSETS_MAX) {
                lines.push(format!(
                    "{} | {produce}",
                    self.consume_command(source, records)
                ));
            }
        }
        lines.join("\n")
    }

    fn consume_command(&self, partition: i32, records: &[&FoundRecord]) -> String {
        let offsets: Vec<i64> = records
            .iter()
            .map(|found| found.consumed.record.offset)
            .collect();
        let (first, end) = (offsets[0], offsets[offsets.len() - 1] + 1);
        let mut options = vec![
            format!("--partition={partition}"),
            format!("--from={first}"),
            format!("--until={end}"),
            "--output=json".to_owned(),
        ];
        if end - first > offsets.len() as i64 {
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
        let Selection { topic, to, .. } = &self.0;
        find_target(call, to)?;
        let records = self.0.read(call).await?;
        let summary = format!("Send {} to topic {to}", count(records.len(), "record"));
        // Within a topic, a copy stays in its partition, because the producer may have had another
        // partitioner.
        let route = |found: FoundRecord| {
            (
                (topic == to).then_some(found.consumed.partition.partition),
                found,
            )
        };
        self.0
            .plan(call, summary, records.into_iter().map(route).collect())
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
        let to = &self.0.to;
        let target = find_target(call, to)?;
        let mut records = Vec::new();
        for found in self.0.read(call).await? {
            let (partition, record) = (&found.consumed.partition, &found.consumed.record);
            let refuse = |why: &str| {
                let offset = record.offset;
                Err(Error::invalid(format!(
                    "The record at offset {offset} of {partition} {why}."
                )))
            };
            let origin = match Origin::of(record).filter(|origin| origin.topic == *to) {
                None => return refuse(&format!("is not a dead letter of topic {to}")),
                Some(origin) if origin.lacks_value => {
                    return refuse(
                        "has no copy of the value. Open the original record, and use \"Send \
                         again\" there",
                    );
                }
                Some(origin) => origin,
            };
            records.push((
                origin
                    .partition
                    .filter(|index| target.partitions.contains_key(index)),
                found,
            ));
        }
        let summary = format!(
            "Return {} to topic {to}",
            count(records.len(), "dead letter")
        );
        self.0.plan(call, summary, records)
    }

    async fn apply(&self, call: &Call, records: Self::Plan) -> Result<(), Error> {
        write(call, &self.0.to, &records).await
    }
}
