//! The committed records of a partition, as if nothing had ever been deleted or compacted.
//!
//! A history grows when a node shows that it takes a batch for committed: by a high watermark, by
//! an acknowledgement, or by removing or uploading records. The batch is then committed if each
//! member of the ISR has it.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use anyhow::Result;
use bytes::Bytes;
use ottla_base::ids::TopicIdPartition;
use ottla_storage::batch::control::EndTxn;
use ottla_storage::batch::{BatchHeader, Record};
use tracing::debug;

use super::limits::{Clocks, Limits};
use crate::guarantees::tolerances::{
    CHECK_IS_OMITTED_AFTER_LOSS, SNAPSHOT_OMITS_ENDED_TRANSACTIONS,
};
use crate::observer::{Batch, Log, World};

/// Compaction can enlarge a record, because its timestamp becomes a difference from the delete
/// horizon (KIP-534).
const RECORD_GROWTH_BYTES_MAX: i64 = 3;

/// A committed batch in its original form.
pub struct Entry {
    pub batch: Batch,
    pub records: Vec<Record>,
    /// The first offset of its transaction. The marker of an empty transaction has none.
    pub transaction: Option<i64>,
    /// The correct time of its first append.
    pub appended_ms: i64,
    /// The time at which the history has grown by this batch.
    pub committed_at: Duration,
}

impl Entry {
    /// Returns whether `batch` is this one, possibly without some of its records.
    pub fn contains(&self, batch: &Batch) -> Result<bool> {
        let fixed_fields = |header: &BatchHeader| {
            let offsets = (header.base_offset, header.last_offset_delta);
            let producer = (header.producer_id, header.producer_epoch);
            let kind = (header.is_transactional(), header.is_control());
            (offsets, producer, header.base_sequence, kind)
        };
        if fixed_fields(&batch.header) != fixed_fields(&self.batch.header) {
            return Ok(false);
        }
        if batch.header.crc == self.batch.header.crc {
            return Ok(true);
        }

        let mut originals = self.records.iter();
        let records = batch.records()?;
        let mut records = records.iter();
        Ok(records.all(|record| originals.any(|original| original == record)))
    }

    /// Returns the records that a version of this batch lacks. `None` lacks all of them.
    pub fn missing_from(&self, version: Option<&Batch>) -> Result<Vec<&Record>> {
        let present = match version {
            Some(batch) if batch.header.crc == self.batch.header.crc => return Ok(Vec::new()),
            Some(batch) => batch.records()?,
            None => Vec::new(),
        };

        let is_missing = |record: &&Record| present.iter().all(|it| it.offset != record.offset);
        Ok(self.records.iter().filter(is_missing).collect())
    }

    /// Returns whether compaction removes a record after `delete.retention.ms`.
    pub fn is_tombstone_or_marker(&self, record: &Record) -> bool {
        self.batch.header.is_control() || record.value.is_none()
    }
}

/// The replica that takes batches for committed.
#[derive(Clone, Copy)]
pub struct Witness<'a> {
    pub world: &'a World<'a>,
    pub log: &'a Log,
    /// The batches that it has just removed.
    pub removed: &'a [Batch],
}

impl<'a> Witness<'a> {
    /// Returns the current replica of a node. A failed directory may have an outdated one as well.
    pub fn on_node(world: &'a World<'a>, node: i32, id: TopicIdPartition) -> Option<Self> {
        let progress = |log: &&Log| {
            let last = log.batches().next_back();
            let epoch = last.map(|batch| batch.header.leader_epoch);
            (epoch, log.end_offset())
        };
        let logs = world.logs.on_node(node, id).filter(|log| !log.is_future);

        Some(Self {
            world,
            log: logs.max_by_key(progress)?,
            removed: &[],
        })
    }
}

/// The outcome of [`History::commit_until`].
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    Reached,
    /// All batches that the ISR has are committed, and the condition does not hold.
    Exhausted,
    /// The witness does not show which batch is next, for example because its files are damaged.
    Unknown,
}

pub struct History {
    pub id: TopicIdPartition,
    pub topic: String,
    pub limits: Limits,
    /// False once committed records may be gone legitimately: after the deletion of the topic, an
    /// unclean election, a power loss of all replicas, or a repair that replaces deleted records.
    pub is_binding: bool,
    /// The records before this offset have expired, or were deleted on request.
    pub deleted_end: i64,

    /// Each batch that a replica has appended, by its identity, with the time of its first append.
    appended: BTreeMap<(i64, i32, u32), (Batch, i64)>,
    /// The highest end offset that a replica has had.
    pub appended_end: i64,
    committed: Vec<Entry>,

    /// The first offset of each open transaction, by producer id.
    open: BTreeMap<i64, i64>,
    /// The outcome of each transaction, by its first offset.
    outcomes: BTreeMap<i64, EndTxn>,
    /// The records of each key of a compacted topic, except for open and aborted transactions.
    offsets_by_key: BTreeMap<Bytes, BTreeSet<i64>>,
}

impl History {
    pub fn new(id: TopicIdPartition, topic: &str, limits: Limits) -> Self {
        Self {
            id,
            topic: topic.to_owned(),
            limits,
            is_binding: true,
            deleted_end: 0,
            appended: BTreeMap::new(),
            appended_end: 0,
            committed: Vec::new(),
            open: BTreeMap::new(),
            outcomes: BTreeMap::new(),
            offsets_by_key: BTreeMap::new(),
        }
    }

    pub fn end_binding(&mut self, reason: &str) {
        if std::mem::take(&mut self.is_binding) {
            debug!("the history of {self} has ended with {reason}");
        }
    }

    /// Records a batch that a replica has appended. Returns whether it is the first one to do so.
    pub fn append(&mut self, batch: &Batch, clocks: &Clocks) -> bool {
        let header = &batch.header;
        let is_copy = self
            .entry_at(header.base_offset)
            .is_some_and(|entry| entry.batch.header.leader_epoch == header.leader_epoch);
        if is_copy || self.appended.contains_key(&batch.identity()) {
            return false;
        }

        self.appended
            .insert(batch.identity(), (batch.clone(), clocks.now_ms));
        self.appended_end = self.appended_end.max(header.next_offset());
        true
    }

    /// Returns the batches that have started at an offset on any replica.
    pub fn appended_at(&self, offset: i64) -> impl Iterator<Item = &Batch> {
        let identities = (offset, i32::MIN, 0)..(offset + 1, i32::MIN, 0);
        self.appended.range(identities).map(|(_, (batch, _))| batch)
    }

    /// Returns whether a replica can have had at least `bytes` from an offset on.
    pub fn has_bytes_from(&self, offset: i64, bytes: i64) -> bool {
        if bytes == i64::MAX {
            return false;
        }

        let mut later = self.appended.range((offset, i32::MIN, 0)..);
        let mut lacking_bytes = bytes;
        while lacking_bytes > 0
            && let Some((_, (batch, _))) = later.next()
        {
            lacking_bytes -= batch.bytes.len() as i64;
            if self.limits.is_compacted {
                lacking_bytes -= RECORD_GROWTH_BYTES_MAX * i64::from(batch.header.record_count);
            }
        }
        lacking_bytes <= 0
    }

    /// Returns the offset after the last committed batch.
    pub fn end(&self) -> i64 {
        let last = self.committed.last();
        last.map_or(0, |entry| entry.batch.header.next_offset())
    }

    /// Returns the committed batches that overlap `offsets`.
    pub fn entries(&self, offsets: Range<i64>) -> &[Entry] {
        if offsets.is_empty() {
            return &[];
        }

        let entries = &self.committed;
        let first = entries.partition_point(|it| it.batch.header.last_offset() < offsets.start);
        let end = entries.partition_point(|it| it.batch.header.base_offset < offsets.end);
        &entries[first..end]
    }

    pub fn entry_at(&self, offset: i64) -> Option<&Entry> {
        self.entries(offset..offset + 1).first()
    }

    /// Returns the committed records at `offsets` that are not among `batches`.
    pub fn missing_records(
        &self,
        offsets: Range<i64>,
        batches: &[Batch],
    ) -> Result<Vec<(&Entry, &Record)>> {
        let mut missing = Vec::new();
        for entry in self.entries(offsets.clone()) {
            let version = batch_with_base(batches, entry.batch.header.base_offset);
            let records = entry.missing_from(version)?.into_iter();
            let wanted = records.filter(|record| offsets.contains(&record.offset));
            missing.extend(wanted.map(|record| (entry, record)));
        }
        Ok(missing)
    }

    /// Returns how the transaction of a batch has ended, if it has one and that has ended.
    pub fn outcome(&self, entry: &Entry) -> Option<EndTxn> {
        self.outcomes.get(&entry.transaction?).copied()
    }

    /// Returns whether the last stable offset can have reached `offset`. A replica need not know a
    /// transaction that has started before its log start offset.
    pub fn is_stable_before(&self, offset: i64) -> bool {
        let retained = self.deleted_end..offset;
        let blocks = |first: &i64| retained.contains(first) && !self.outcomes.contains_key(first);
        self.end() >= offset && !self.open.values().any(blocks)
    }

    /// Returns the offsets of the records that have set or deleted the key of `record`.
    pub fn versions(&self, record: &Record) -> impl DoubleEndedIterator<Item = i64> {
        let key = record.key.as_ref();
        let offsets = key.and_then(|key| self.offsets_by_key.get(key));
        offsets.into_iter().flatten().copied()
    }

    /// Returns whether a data record is aborted, or a later record has replaced it.
    pub fn is_obsolete(&self, entry: &Entry, record: &Record) -> bool {
        let latest = self.versions(record).next_back();
        let is_replaced = latest.is_some_and(|latest| latest > record.offset);
        let is_aborted = self.outcome(entry) == Some(EndTxn::Abort);
        !entry.batch.header.is_control() && (is_replaced || is_aborted)
    }

    /// Returns the earliest time at which the tombstones or the marker of a batch may expire.
    pub fn earliest_horizon_ms(&self, entry: &Entry, clocks: &Clocks) -> i64 {
        let appended_ms = clocks.earliest_ms(entry.appended_ms);
        appended_ms.saturating_add(self.limits.delete_retention_ms)
    }

    /// Returns whether compaction may have removed a record.
    pub fn may_be_compacted(&self, entry: &Entry, record: &Record, clocks: &Clocks) -> bool {
        let has_expired = entry.is_tombstone_or_marker(record)
            && self.earliest_horizon_ms(entry, clocks) <= clocks.latest_ms;
        self.limits.is_compacted && (has_expired || self.is_obsolete(entry, record))
    }

    /// Commits the batches of a witness until `condition` holds.
    pub fn commit_until(
        &mut self,
        witness: Witness<'_>,
        condition: impl Fn(&Self) -> bool,
    ) -> Result<Outcome> {
        let Witness { world, log, .. } = witness;

        while !condition(self) {
            let offset = self.end();
            let has_loss = world.loss(log.node).is_some();
            if offset >= log.end_offset() && !CHECK_IS_OMITTED_AFTER_LOSS.excuses(has_loss) {
                return Ok(Outcome::Exhausted);
            }
            let Some((batch, appended_ms)) = self.next_batch(witness).cloned() else {
                debug!("{log} does not show the committed batch at offset {offset}");
                return Ok(Outcome::Unknown);
            };
            if !is_replicated(world, self.id, &batch.header) {
                return Ok(Outcome::Exhausted);
            }

            self.commit(batch, appended_ms, world.now)?;
        }
        Ok(Outcome::Reached)
    }

    /// Like [`Self::commit_until`], for a condition on which the cleaner of the witness relies.
    ///
    /// A replica that has loaded a producer snapshot takes the transactions for ended whose markers
    /// precede it, even if these are not committed. Their coordinator has decided them for good.
    pub fn stabilize_until(
        &mut self,
        witness: Witness<'_>,
        condition: impl Fn(&Self) -> bool,
    ) -> Result<Outcome> {
        let outcome = self.commit_until(witness, &condition)?;
        if outcome != Outcome::Exhausted {
            return Ok(outcome);
        }

        let Witness { world, log, .. } = witness;
        let names = log.directory(world.kernel).entries.keys();
        let snapshots = names.filter_map(|name| name.strip_suffix(".snapshot")?.parse().ok());
        let snapshot_end: i64 = snapshots.max().unwrap_or(0);

        let uncommitted = log.batches_from(self.end());
        for batch in uncommitted.take_while(|it| it.header.base_offset < snapshot_end) {
            if let Some((outcome, _)) = batch.marker()
                && let Some(&first) = self.open.get(&batch.header.producer_id)
                && !self.outcomes.contains_key(&first)
            {
                self.end_transaction(first, outcome);
            }
        }

        let is_excused = SNAPSHOT_OMITS_ENDED_TRANSACTIONS.excuses(condition(self));
        Ok(if is_excused {
            Outcome::Reached
        } else {
            outcome
        })
    }

    /// Returns the original of the batch that follows the committed ones in the log of a witness.
    fn next_batch(&self, witness: Witness<'_>) -> Option<&(Batch, i64)> {
        let offset = self.end();
        let held = batch_with_base(witness.removed, offset).or(witness.log.batch_at(offset));
        if let Some(batch) = held {
            let original = self.appended.get(&batch.identity());
            return original.filter(|_| batch.header.base_offset == offset);
        }

        let mut candidates = self.appended_at(offset);
        let only = candidates.next().filter(|_| candidates.next().is_none())?;
        self.appended.get(&only.identity())
    }

    fn commit(&mut self, batch: Batch, appended_ms: i64, now: Duration) -> Result<()> {
        let header = batch.header;
        let marker = batch.marker().map(|(outcome, _)| outcome);
        let transaction = if marker.is_some() {
            self.open.remove(&header.producer_id)
        } else if header.is_transactional() && header.record_count > 0 {
            let first = self.open.entry(header.producer_id);
            Some(*first.or_insert(header.base_offset))
        } else {
            None
        };

        self.committed.push(Entry {
            records: batch.records()?,
            batch,
            transaction,
            appended_ms,
            committed_at: now,
        });

        match (transaction, marker) {
            (None, None) => self.index_keys(header.base_offset, None),
            (Some(first), Some(outcome)) => self.end_transaction(first, outcome),
            _ => {}
        }
        Ok(())
    }

    fn end_transaction(&mut self, first: i64, outcome: EndTxn) {
        self.outcomes.insert(first, outcome);
        if outcome == EndTxn::Commit {
            self.index_keys(first, Some(first));
        }
    }

    /// Indexes the data batches from an offset on that belong to `transaction`, or to none.
    fn index_keys(&mut self, from: i64, transaction: Option<i64>) {
        if !self.limits.is_compacted {
            return;
        }

        let entries = self.committed.iter().rev();
        let records = entries
            .take_while(|entry| entry.batch.header.base_offset >= from)
            .filter(|entry| entry.transaction == transaction && !entry.batch.header.is_control())
            .flat_map(|entry| &entry.records);
        for record in records {
            if let Some(key) = &record.key {
                let offsets = self.offsets_by_key.entry(key.clone()).or_default();
                offsets.insert(record.offset);
            }
        }
    }
}

impl std::fmt::Display for History {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}-{}", self.topic, self.id.partition)
    }
}

/// Finds a batch in a list that is sorted by offset.
pub fn batch_with_base(batches: &[Batch], base_offset: i64) -> Option<&Batch> {
    let index = batches.binary_search_by_key(&base_offset, |batch| batch.header.base_offset);
    batches.get(index.ok()?)
}

/// Returns whether each member of the ISR has a batch, has already removed it, or has lost data.
pub fn is_replicated(world: &World<'_>, id: TopicIdPartition, header: &BatchHeader) -> bool {
    let has_batch = |log: &Log| {
        let held = log.batch_at(header.base_offset);
        log.end_offset() >= header.next_offset()
            && held.is_none_or(|held| held.header.leader_epoch == header.leader_epoch)
    };
    let confirms = |node: &i32| {
        world.logs.on_node(*node, id).any(has_batch)
            || CHECK_IS_OMITTED_AFTER_LOSS.excuses(world.loss(*node).is_some())
    };

    let partition = world.metadata.partition(id);
    partition.is_none_or(|partition| partition.isr.iter().all(confirms))
}
