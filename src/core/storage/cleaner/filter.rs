//! Compaction of a single batch: it is retained, loses records, becomes empty, or is removed.
//!
//! A record is retained if no later record has its key, unless it is a tombstone past its delete
//! horizon. The first compaction that retains a tombstone sets the horizon, so that consumers have
//! `delete.retention.ms` to read it. The same applies to transaction markers without remaining
//! records.
//!
//! If all records of a batch are removed, an empty batch may remain. It preserves the producer
//! state that is needed to validate later batches: the last sequence, or the epoch of a marker.

#![deny(clippy::indexing_slicing)]

use std::cell::Cell;
use std::collections::HashMap;

use bytes::Bytes;
use ottla_base::limits::DECOMPRESSED_BATCH_BYTES_MAX;

use super::transactions::{MarkerUse, TransactionsInPass};
use crate::batch::{
    self, AnyBatch, BatchError, BatchHeader, LegacyHeader, PlainRecords, Record, RecordView,
    Records, control, header, rewrite, visit_records,
};
use crate::error::{CleanError, StorageError};
use crate::log::{LastRecord, Output};
use crate::offset_map::OffsetMap;
use crate::txn_index::AbortedTxn;

/// Result of compacting one batch.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum BatchRetention {
    /// Retain the batch unchanged.
    Keep,
    Replace(Bytes),
    Drop,
}

impl BatchRetention {
    /// Appends the retained part of a batch to `output`. Returns the number of bytes written to the
    /// disk.
    pub fn write_to(
        self,
        output: &mut Output,
        batch: &AnyBatch,
        bytes: &[u8],
    ) -> Result<u64, CleanError> {
        match self {
            Self::Keep => output.push(batch, bytes),
            Self::Replace(new) => {
                let new_batch = AnyBatch::parse(&new)
                    .map_err(|error| StorageError::corrupt(&output.path(), error.to_string()))?;
                output.push(&new_batch, &new)
            }
            Self::Drop => Ok(0),
        }
    }
}

/// Inputs of the compaction of a batch.
pub(super) struct Filter<'a> {
    pub map: &'a OffsetMap,
    pub last_records: &'a HashMap<i64, LastRecord>,
    pub now_ms: i64,
    pub delete_retention_ms: i64,
    /// Whether tombstones and markers are retained beyond their delete horizon.
    pub retains_expired: bool,
    /// A batch that ends at the high watermark is retained at least as an empty batch. Otherwise,
    /// consumers would never reach the high watermark. Any other compacted segment may end before
    /// the base offset of the next one.
    pub high_watermark: i64,
    /// Whether tombstones of magic 0 and 1 are retained in the current segment. They have no delete
    /// horizon, so the age of the segment decides.
    pub keeps_legacy_tombstones: bool,
    /// Base offset of the new segment.
    pub segment_base: i64,
    /// First offset in the offset map.
    pub first_dirty: i64,
    /// Lowered to the first tombstone that no compaction has applied although it is before
    /// `first_dirty`. The checkpoint is then wrong.
    pub cleaned_to: &'a Cell<i64>,
}

/// The records to retain: a flag for each record of the batch, and their number.
#[derive(Default)]
struct Choice {
    kept: Vec<bool>,
    kept_count: usize,
    keeps_tombstone: bool,
}

impl Filter<'_> {
    /// Determines whether a complete batch is retained, rewritten or removed. For the marker of an
    /// aborted transaction, also returns the entry for the new transaction index.
    pub fn filter_batch(
        &self,
        batch: &AnyBatch,
        bytes: &[u8],
        transactions: &mut TransactionsInPass,
    ) -> Result<(BatchRetention, Option<AbortedTxn>), BatchError> {
        match batch {
            AnyBatch::Legacy(legacy) => Ok((self.filter_legacy(legacy, bytes)?, None)),
            AnyBatch::Current(header) if header.is_control() => {
                self.filter_control(header, bytes, transactions)
            }
            AnyBatch::Current(header) => Ok((self.filter_data(header, bytes, transactions)?, None)),
        }
    }

    fn filter_data(
        &self,
        header: &BatchHeader,
        bytes: &[u8],
        transactions: &mut TransactionsInPass,
    ) -> Result<BatchRetention, BatchError> {
        if transactions.on_data(header) {
            return self.emptied(header);
        }
        let keeps_tombstones = header
            .delete_horizon_ms()
            .is_none_or(|horizon_ms| !self.is_expired(horizon_ms));
        let records = PlainRecords::of(header, bytes, DECOMPRESSED_BATCH_BYTES_MAX)?;
        let mut choice = Choice::default();
        records.visit(|record| self.choose(&record, keeps_tombstones, &mut choice))?;
        if choice.kept_count == 0 {
            return self.emptied(header);
        }
        let mut sets_horizon = choice.keeps_tombstone && header.delete_horizon_ms().is_none();
        if sets_horizon && header.last_offset() < self.first_dirty {
            self.cleaned_to
                .update(|offset| offset.min(header.base_offset));
            sets_horizon = false;
        }
        if choice.kept_count == choice.kept.len() && !sets_horizon {
            return Ok(BatchRetention::Keep);
        }
        let kept = retained_records(records.into_records()?, &choice)?;
        let horizon_ms = sets_horizon.then(|| self.horizon_ms());
        Ok(BatchRetention::Replace(rewrite(header, &kept, horizon_ms)?))
    }

    fn filter_control(
        &self,
        header: &BatchHeader,
        bytes: &[u8],
        transactions: &mut TransactionsInPass,
    ) -> Result<(BatchRetention, Option<AbortedTxn>), BatchError> {
        let kind = control::end_txn_of(header, bytes)?.map(|(kind, _)| kind);
        if kind.is_none() && header.record_count > 0 {
            // Control records other than transaction markers are always retained.
            return Ok((BatchRetention::Keep, None));
        }
        match transactions.on_marker(header, kind) {
            MarkerUse::Needed => Ok((BatchRetention::Keep, None)),
            MarkerUse::NeededWithIndex(txn) => Ok((BatchRetention::Keep, Some(txn))),
            MarkerUse::NotNeeded => Ok((self.without_use(header, bytes)?, None)),
        }
    }

    /// Handles a transaction marker that is no longer needed. It first gets a delete horizon, and a
    /// later compaction removes it.
    fn without_use(
        &self,
        header: &BatchHeader,
        bytes: &[u8],
    ) -> Result<BatchRetention, BatchError> {
        if header.record_count == 0 {
            return self.emptied(header);
        }
        match header.delete_horizon_ms() {
            Some(horizon_ms) if self.is_expired(horizon_ms) => self.emptied(header),
            Some(_) => Ok(BatchRetention::Keep),
            None => {
                let records: Vec<Record> =
                    batch::records(bytes, bytes.len())?.collect::<Result<_, _>>()?;
                Ok(BatchRetention::Replace(rewrite(
                    header,
                    &records,
                    Some(self.horizon_ms()),
                )?))
            }
        }
    }

    /// Returns the result for a batch without retained records: an empty batch or none.
    fn emptied(&self, header: &BatchHeader) -> Result<BatchRetention, BatchError> {
        if !self.must_leave_shell(header) {
            return Ok(BatchRetention::Drop);
        }
        match header.record_count {
            0 => Ok(BatchRetention::Keep),
            _ => Ok(BatchRetention::Replace(rewrite(header, &[], None)?)),
        }
    }

    fn must_leave_shell(&self, header: &BatchHeader) -> bool {
        let is_last_of_producer = self
            .last_records
            .get(&header.producer_id)
            .filter(|_| header.has_producer_id())
            .is_some_and(|last| match last.data_offset {
                Some(offset) => header.last_offset() == offset,
                None => header.is_control() && header.producer_epoch == last.producer_epoch,
            });
        is_last_of_producer || header.next_offset() == self.high_watermark
    }

    fn filter_legacy(
        &self,
        legacy: &LegacyHeader,
        bytes: &[u8],
    ) -> Result<BatchRetention, BatchError> {
        let (keeps_tombstones, mut choice) = (
            self.keeps_legacy_tombstones || self.retains_expired,
            Choice::default(),
        );
        visit_records(bytes, DECOMPRESSED_BATCH_BYTES_MAX, |record| {
            self.choose(&record, keeps_tombstones, &mut choice)
        })?;
        let records = batch::records(bytes, DECOMPRESSED_BATCH_BYTES_MAX)?;
        convert_legacy(
            legacy,
            retained_records(records, &choice)?,
            self.segment_base,
        )
    }

    fn choose(&self, record: &RecordView<'_>, keeps_tombstones: bool, choice: &mut Choice) {
        let stays = self.stays(record, keeps_tombstones);
        choice.kept.push(stays);
        choice.kept_count += usize::from(stays);
        choice.keeps_tombstone |= stays && record.value.is_none();
    }

    fn stays(&self, record: &RecordView<'_>, keeps_tombstones: bool) -> bool {
        if self
            .map
            .latest_offset()
            .is_none_or(|latest| record.offset > latest)
        {
            return true;
        }
        // Remove records without a key. They were written before the topic was compacted.
        record.key.is_some_and(|key| {
            let is_last = self.map.get(key).is_none_or(|last| record.offset >= last);
            is_last && (record.value.is_some() || keeps_tombstones)
        })
    }

    fn is_expired(&self, horizon_ms: i64) -> bool {
        horizon_ms <= self.now_ms && !self.retains_expired
    }

    fn horizon_ms(&self) -> i64 {
        self.now_ms.saturating_add(self.delete_retention_ms)
    }
}

/// Converts the retained records of a message set of magic 0 or 1 to the current format.
pub(super) fn convert_legacy(
    legacy: &LegacyHeader,
    mut kept: Vec<Record>,
    segment_base: i64,
) -> Result<BatchRetention, BatchError> {
    // If a replica of Apache Kafka starts inside a compressed message set, its first segment
    // contains the whole set. Recovery would treat a converted batch that starts before its segment
    // as damaged.
    kept.retain(|record| record.offset >= segment_base);
    let Some(first) = kept.first() else {
        return Ok(BatchRetention::Drop);
    };
    let codec = legacy.codec()?;
    let base_offset = first.offset;
    let span = legacy.offset - base_offset;
    let as_current = BatchHeader {
        base_offset,
        magic: 2,
        attributes: header::attributes(codec, legacy.timestamp_type(), false, false),
        last_offset_delta: i32::try_from(span).map_err(|_| BatchError::BadCount)?,
        ..legacy.as_batch_header()
    };
    Ok(BatchRetention::Replace(rewrite(&as_current, &kept, None)?))
}

fn retained_records(all: Records, choice: &Choice) -> Result<Vec<Record>, BatchError> {
    let mut records = Vec::with_capacity(choice.kept_count);
    for (record, stays) in all.zip(&choice.kept) {
        let record = record?;
        if *stays {
            records.push(record);
        }
    }
    Ok(records)
}
