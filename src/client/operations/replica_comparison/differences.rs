//! Decides which differences between the batches of replicas are faults.
//!
//! Without compaction, all replicas must have the same bytes. With compaction, each replica removes
//! records at its own time. A replica may then lack a record only if a later one has the same key,
//! or if it is a tombstone or part of a transaction, which may have been aborted.

use std::collections::{BTreeSet, HashMap};
use std::hash::{BuildHasher, RandomState};
use std::ops::Range;

use bytes::Bytes;
use ottla_base::TopicPartition;
use ottla_base::limits::DECOMPRESSED_BATCH_BYTES_MAX;
use ottla_client::repairs::Offsets;
use ottla_storage::batch::{AnyBatch, RecordView, visit_records};
use serde::Serialize;

use super::{Comparison, Difference};

/// Maximum number of differences that are listed for a partition.
const DIFFERENCES_MAX: usize = 100;
/// Maximum number of keys that wait for a later record.
const MISSING_KEYS_MAX: usize = 1 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum DifferenceKind {
    /// Another replica has records at these offsets.
    Missing,
    /// The records are equal, but have another leader epoch.
    LeaderEpoch,
    /// Another replica has different records at these offsets.
    Records,
    /// The batch has a wrong checksum or offset, or the broker cannot read it.
    Damaged,
}

/// A batch with a valid checksum.
pub(super) struct Batch {
    pub offsets: Range<i64>,
    header: AnyBatch,
    bytes: Bytes,
}

impl Batch {
    pub fn new(header: AnyBatch, bytes: Bytes) -> Option<Self> {
        header.crc_is_valid(&bytes).then(|| Self {
            offsets: header.first_offset(&bytes)..header.next_offset(),
            header,
            bytes,
        })
    }

    /// Returns a value that is equal for all copies of the batch.
    fn identity(&self, is_compacted: bool) -> [i64; 3] {
        match self.header {
            AnyBatch::Current(header) if is_compacted => [
                self.offsets.end,
                header.producer_id,
                header.base_sequence.into(),
            ],
            AnyBatch::Current(header) => {
                [self.offsets.end, header.crc.into(), header.length.into()]
            }
            // Compaction changes the offsets of a compressed message set.
            AnyBatch::Legacy(_) if is_compacted => [0; 3],
            AnyBatch::Legacy(message) => {
                [self.offsets.end, message.crc.into(), message.size.into()]
            }
        }
    }

    /// Visits the records, except control records. A batch that cannot be decoded has none.
    fn visit(&self, visit: impl FnMut(RecordView<'_>)) {
        if !matches!(self.header, AnyBatch::Current(header) if header.is_control()) {
            let _ = visit_records(&self.bytes, DECOMPRESSED_BATCH_BYTES_MAX, visit);
        }
    }
}

/// The differences in one partition.
pub(super) struct Differences {
    name: TopicPartition,
    is_compacted: bool,
    found: Vec<Difference>,
    is_incomplete: bool,
    hasher: RandomState,
    /// For the hash of a key, the offset of its latest record and the replicas that lack that
    /// record.
    missing_keys: HashMap<u64, (i64, Vec<i32>)>,
}

impl Differences {
    pub fn new(name: TopicPartition, is_compacted: bool) -> Self {
        Self {
            name,
            is_compacted,
            found: Vec::new(),
            is_incomplete: false,
            hasher: RandomState::new(),
            missing_keys: HashMap::new(),
        }
    }

    /// Compares the batches that start at the same offset. `None` stands for a replica without such
    /// a batch. The leader is first.
    pub fn compare(&mut self, copies: &[(i32, Option<Batch>)]) {
        let present = || {
            copies
                .iter()
                .filter_map(|(broker, batch)| Some((*broker, batch.as_ref()?)))
        };
        let is_compacted = self.is_compacted;
        let version = |batch: &Batch| (batch.identity(is_compacted), batch.header.leader_epoch());
        let votes = |batch: &Batch| {
            present()
                .filter(|(_, other)| version(other) == version(batch))
                .count()
        };
        // Of several maxima, `max_by_key` returns the last.
        let Some((_, reference)) = present().rev().max_by_key(|(_, batch)| votes(batch)) else {
            return;
        };
        let kind = |batch: &Option<Batch>| match batch.as_ref().map(version) {
            None => (!is_compacted).then_some(DifferenceKind::Missing),
            Some((identity, _)) if identity != version(reference).0 => {
                Some(DifferenceKind::Records)
            }
            Some((_, epoch)) => {
                (epoch != version(reference).1).then_some(DifferenceKind::LeaderEpoch)
            }
        };
        for wanted in [
            DifferenceKind::Missing,
            DifferenceKind::Records,
            DifferenceKind::LeaderEpoch,
        ] {
            let different = copies
                .iter()
                .filter(|(_, batch)| kind(batch) == Some(wanted));
            self.add(
                wanted,
                reference.offsets.clone(),
                different.map(|(broker, _)| *broker).collect(),
            );
        }
        if is_compacted {
            self.compare_keys(copies, reference);
        }
    }

    fn compare_keys(&mut self, copies: &[(i32, Option<Batch>)], reference: &Batch) {
        let is_equal = |batch: &Option<Batch>| {
            batch
                .as_ref()
                .is_some_and(|batch| batch.bytes == reference.bytes)
        };
        if copies.iter().all(|(_, batch)| is_equal(batch)) {
            return self.supersede_keys(reference);
        }
        let batches = || copies.iter().filter_map(|(_, batch)| batch.as_ref());
        // Copies of a compressed message set of magic 0 or 1 may start at different offsets, so
        // they are not compared.
        if matches!(reference.header, AnyBatch::Current(header) if !header.is_transactional()) {
            let offsets_of = |batch: &Option<Batch>| {
                let mut offsets = BTreeSet::new();
                batch
                    .iter()
                    .for_each(|batch| batch.visit(|record| _ = offsets.insert(record.offset)));
                offsets
            };
            let offsets: Vec<_> = copies
                .iter()
                .map(|(broker, batch)| (*broker, offsets_of(batch)))
                .collect();
            for batch in batches() {
                batch.visit(|record| {
                    let lacking = offsets
                        .iter()
                        .filter(|(_, offsets)| !offsets.contains(&record.offset));
                    self.add_missing_key(record, lacking.map(|(broker, _)| *broker).collect());
                });
            }
        }
        batches().for_each(|batch| self.supersede_keys(batch));
    }

    fn add_missing_key(&mut self, record: RecordView<'_>, brokers: Vec<i32>) {
        let (Some(key), Some(_), false) = (record.key, record.value, brokers.is_empty()) else {
            return;
        };
        if self.missing_keys.len() >= MISSING_KEYS_MAX {
            self.is_incomplete = true;
            return;
        }
        let latest = self
            .missing_keys
            .entry(self.hasher.hash_one(key))
            .or_insert((-1, Vec::new()));
        if latest.0 < record.offset {
            *latest = (record.offset, brokers);
        }
    }

    pub fn has_missing_keys(&self) -> bool {
        !self.missing_keys.is_empty()
    }

    /// Forgets the missing records for which the batch has a later one with the same key.
    pub fn supersede_keys(&mut self, batch: &Batch) {
        if !self.has_missing_keys() {
            return;
        }
        batch.visit(|record| {
            let hash = self.hasher.hash_one(record.key.unwrap_or_default());
            if self
                .missing_keys
                .get(&hash)
                .is_some_and(|(offset, _)| *offset < record.offset)
            {
                self.missing_keys.remove(&hash);
            }
        });
    }

    /// Adds a difference unless `brokers` is empty, or extends the previous one.
    pub fn add(&mut self, kind: DifferenceKind, offsets: Range<i64>, mut brokers: Vec<i32>) {
        if brokers.is_empty() {
            return;
        }
        brokers.sort_unstable();
        let previous = self
            .found
            .iter_mut()
            .rfind(|found| (found.kind, &found.brokers) == (kind, &brokers));
        if let Some(previous) =
            previous.filter(|previous| previous.offsets.last_offset + 1 == offsets.start)
        {
            previous.offsets.last_offset = offsets.end - 1;
        } else if self.found.len() >= DIFFERENCES_MAX {
            self.is_incomplete = true;
        } else {
            let offsets = Offsets {
                topic: self.name.topic.to_string(),
                partition: self.name.partition,
                first_offset: offsets.start,
                last_offset: offsets.end - 1,
            };
            self.found.push(Difference {
                offsets,
                kind,
                brokers,
            });
        }
    }

    pub fn finish(mut self, comparison: &mut Comparison) {
        let mut missing: Vec<_> = std::mem::take(&mut self.missing_keys)
            .into_values()
            .collect();
        missing.sort_unstable();
        for (offset, brokers) in missing {
            self.add(DifferenceKind::Missing, offset..offset + 1, brokers);
        }
        if self.is_incomplete {
            let unchecked = format!(
                "parts of {}: its replicas differ in too many places",
                self.name
            );
            comparison.unchecked.push(unchecked);
        }
        self.found.sort_by_key(|found| found.offsets.first_offset);
        comparison.differences.append(&mut self.found);
    }
}

#[cfg(test)]
mod tests {
    use ottla_storage::batch::{BatchBuilder, BatchOptions};

    use super::*;

    /// Builds a batch from words such as `key=value`. A word without a value is a tombstone.
    fn batch(base_offset: i64, leader_epoch: i32, records: &str) -> Option<Batch> {
        let mut builder = BatchBuilder::new(BatchOptions {
            base_offset,
            leader_epoch,
            ..BatchOptions::default()
        });
        for record in records.split(' ') {
            let (key, value) = record
                .split_once('=')
                .map_or((record, None), |(key, value)| (key, Some(value)));
            builder.append(1, Some(key.as_bytes()), value.map(str::as_bytes), &[]);
        }
        let bytes = builder.build();
        Batch::new(AnyBatch::parse(&bytes).unwrap(), bytes)
    }

    fn compare(is_compacted: bool, rows: Vec<[Option<Batch>; 3]>) -> Vec<String> {
        let mut differences = Differences::new(TopicPartition::new("t", 0), is_compacted);
        for row in rows {
            differences.compare(&Vec::from_iter((1..).zip(row)));
        }
        let mut comparison = Comparison::default();
        differences.finish(&mut comparison);
        let text = |Difference {
                        offsets,
                        kind,
                        brokers,
                    }| {
            format!(
                "{kind:?} {}-{} {brokers:?}",
                offsets.first_offset, offsets.last_offset
            )
        };
        comparison.differences.into_iter().map(text).collect()
    }

    #[test]
    fn the_majority_or_else_the_leader_is_the_reference() {
        let rows = vec![
            [batch(0, 0, "a=1"), batch(0, 0, "a=1"), batch(0, 0, "a=1")],
            [None, batch(1, 0, "a=1 b=1"), None],
            [None, batch(3, 0, "a=1"), None],
            [batch(4, 8, "a=1"), batch(4, 0, "a=1"), batch(4, 0, "a=1")],
            [batch(5, 0, "a=1"), batch(5, 0, "a=2"), batch(5, 0, "a=3")],
        ];
        let expected = [
            "Missing 1-3 [1, 3]",
            "LeaderEpoch 4-4 [1]",
            "Records 5-5 [2, 3]",
        ];
        assert_eq!(compare(false, rows), expected);
    }

    #[test]
    fn a_compacted_replica_may_lack_only_superseded_records_and_tombstones() {
        let rows = vec![
            [batch(0, 0, "old=1 deleted=1"), None, None],
            [batch(2, 0, "lost=1"), None, batch(2, 0, "lost=1")],
            [batch(3, 0, "deleted"), batch(3, 0, "deleted"), None],
            [
                batch(4, 0, "old=2"),
                batch(4, 0, "old=2"),
                batch(4, 0, "old=2"),
            ],
        ];
        assert_eq!(compare(true, rows), ["Missing 2-2 [2]"]);
    }
}
