//! Finds offsets by timestamp, exact to the record, for ListOffsets and for the recovery of
//! transactions.
//!
//! A *damaged range* is a part of a segment whose batches are invalid or missing, so their
//! timestamps are unknown. `Blocking` says whether the calling thread may wait for the disk. If it
//! may not, a lookup that would wait fails with `WouldBlock`. Lookups lock the log only to record
//! new damage, and start again if a segment is deleted under them.

#![deny(clippy::indexing_slicing)]

use std::sync::Arc;

use ottla_base::limits::DECOMPRESSED_BATCH_BYTES_MAX;

use super::Log;
use super::read::retry_if_deleted;
use crate::batch::control::EndTxn;
use crate::batch::header::NO_LEADER_EPOCH;
use crate::batch::{self, AnyBatch, BatchError, Codec};
use crate::batch_iter::{BatchIter, DamagedRange, HEADER_CHUNK_BYTES, PositionedBatch};
use crate::error::{Result, StorageError};
use crate::producer_state::Marker;
use crate::reads::Blocking;
use crate::segment::{Segment, index_of};

/// Bytes of a large batch that are read first, together with its header. With `LogAppendTime`, all
/// records have the same timestamp, so the first one is the result.
const FRONT_BYTES: usize = HEADER_CHUNK_BYTES;
/// Number of batches after which a search needs a thread that may block. The time index has only
/// one entry for any number of batches that do not raise the maximum timestamp.
const NON_BLOCKING_BATCHES_MAX: usize = 256;

/// Offset and timestamp of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FoundTimestamp {
    pub offset: i64,
    pub timestamp: i64,
    /// −1 for records of magic 0 and 1.
    pub leader_epoch: i32,
}

impl Log {
    /// Returns the first record whose timestamp is at least `timestamp`. If a damaged range
    /// directly precedes it and may contain such a record, returns the start of that range, so that
    /// a consumer does not skip it without an error.
    pub fn offset_for_timestamp(
        &self,
        timestamp: i64,
        blocking: Blocking,
    ) -> Result<Option<FoundTimestamp>> {
        let intact = self.find_intact_timestamp(timestamp, blocking)?;

        // Damage that ends at the match, or at the log end, may hide an earlier one, and may span
        // several segments. Its real timestamp is unknown, so the requested one is reported.
        let intact_offset = intact.map_or(self.log_end_offset(), |intact| intact.offset);
        let mut offset = intact_offset;
        for range in self.damage.ranges().iter().rev() {
            if range.next_offset == offset {
                offset = range.first_offset.max(self.local_start_offset());
            }
        }
        if offset >= intact_offset {
            return Ok(intact);
        }

        Ok(Some(FoundTimestamp {
            offset,
            timestamp,
            leader_epoch: self.epoch_of(offset).unwrap_or(NO_LEADER_EPOCH),
        }))
    }

    /// Like [`Log::find_timestamp`]. If the search runs into unknown damage, records its range and
    /// searches once more, now skipping it.
    fn find_intact_timestamp(
        &self,
        timestamp: i64,
        blocking: Blocking,
    ) -> Result<Option<FoundTimestamp>> {
        let search = || {
            retry_if_deleted(
                || self.find_timestamp(timestamp, blocking),
                StorageError::is_not_found,
            )
        };
        let error = match search() {
            Ok(found) => return Ok(found),
            Err(error) => error,
        };

        let is_new_damage = self.record_new_damage(&error, blocking)?;
        if is_new_damage { search() } else { Err(error) }
    }

    /// Returns the first record with the maximum timestamp of the log.
    pub fn max_timestamp_offset(&self, blocking: Blocking) -> Result<Option<FoundTimestamp>> {
        retry_if_deleted(
            || self.find_max_timestamp(blocking),
            StorageError::is_not_found,
        )
    }

    /// Returns the kind of the last marker of a producer, if its timestamp is at least `since_ms`.
    /// Ignores abort markers without aborted records, such as the repetition of a marker. Blocks.
    pub fn last_marker_since(&self, producer_id: i64, since_ms: i64) -> Result<Option<EndTxn>> {
        let Some(since) = self.offset_for_timestamp(since_ms, Blocking::Allowed)? else {
            return Ok(None);
        };

        let segments = self.segments();
        let damaged_ranges = self.damaged_ranges();
        let mut last = None;

        for segment in segments.iter().skip(index_of(&segments, since.offset)) {
            let file = segment.open_log()?;
            let failed = |error| segment.walk_failed(error);
            let end = segment.size_bytes();
            let mut walk = segment.batches_after(
                &file,
                since.offset - 1,
                end,
                &damaged_ranges,
                Blocking::Allowed,
            )?;

            // Without a readable transaction index, each marker may have aborted records.
            let aborted = segment.txn_index().entries();
            let aborts_nothing = |offset| {
                let entries = aborted.as_ref();
                entries.is_ok_and(|all| all.iter().all(|txn| txn.last_offset != offset))
            };

            while let Some(next) = walk.next_header().transpose().map_err(failed)? {
                let AnyBatch::Current(header) = next.batch else {
                    continue;
                };
                if !header.is_control() || header.producer_id != producer_id {
                    continue;
                }

                let bytes = walk.front(&next, header.size_bytes()).map_err(failed)?;
                let Ok(Some(marker)) = Marker::of(&header, bytes) else {
                    continue;
                };
                if marker.kind == EndTxn::Abort && aborts_nothing(header.base_offset) {
                    continue;
                }

                // Each marker replaces the result. Timestamps need not increase with offsets, so
                // the last marker can be too old even if an earlier one was not.
                last = (header.max_timestamp >= since_ms).then_some(marker.kind);
            }
        }

        Ok(last)
    }

    /// Returns the first local record whose timestamp is at least `timestamp`. Skips damaged
    /// ranges.
    fn find_timestamp(&self, timestamp: i64, blocking: Blocking) -> Result<Option<FoundTimestamp>> {
        let log_start = self.local_start_offset();
        for segment in self.segments.load_full().iter() {
            if segment.size_bytes() == 0 || segment.newest_ms(blocking)? < timestamp {
                continue;
            }

            let found = self.find_in_segment(segment, timestamp, log_start, blocking)?;
            if found.is_some() {
                return Ok(found);
            }
        }
        Ok(None)
    }

    /// A single attempt of [`Log::max_timestamp_offset`].
    fn find_max_timestamp(&self, blocking: Blocking) -> Result<Option<FoundTimestamp>> {
        let segments = self.segments.load_full();

        // Of several segments with the maximum, the first one wins.
        let mut newest: Option<(i64, &Arc<Segment>)> = None;
        for segment in segments.iter() {
            let timestamp = segment.largest_timestamp(blocking)?.timestamp;
            // A negative maximum means that no record of the segment has a timestamp.
            if timestamp >= 0 && newest.is_none_or(|(largest, _)| timestamp > largest) {
                newest = Some((timestamp, segment));
            }
        }

        let Some((timestamp, segment)) = newest else {
            return Ok(None);
        };
        self.find_in_segment(segment, timestamp, self.local_start_offset(), blocking)
    }

    /// Returns the first record of a segment from `log_start` on whose timestamp is at least
    /// `timestamp`.
    fn find_in_segment(
        &self,
        segment: &Arc<Segment>,
        timestamp: i64,
        log_start: i64,
        blocking: Blocking,
    ) -> Result<Option<FoundTimestamp>> {
        let damaged_ranges = self.damage.ranges();
        let last_older = last_older_offset(segment, timestamp, &damaged_ranges, blocking)?;

        let file = segment.open_log_with(blocking)?;
        // `batches_after` takes an exclusive bound, so `log_start - 1` includes the log start
        // offset.
        let from = last_older.max(log_start - 1);
        let end = segment.size_bytes();
        let mut walk = segment.batches_after(&file, from, end, &damaged_ranges, blocking)?;

        let mut batch_count = 0;
        while let Some(positioned) = walk.next_header() {
            batch_count += 1;
            if batch_count > NON_BLOCKING_BATCHES_MAX {
                blocking.check()?;
            }

            let positioned = positioned.map_err(|error| segment.walk_failed(error))?;
            if positioned.batch.max_timestamp() < timestamp
                || positioned.batch.last_offset() < log_start
            {
                continue;
            }

            let found = find_in_batch(
                segment,
                &mut walk,
                &positioned,
                timestamp,
                log_start,
                blocking,
            )?;
            if found.is_some() {
                return Ok(found);
            }
        }
        Ok(None)
    }
}

/// Returns the offset at which the time index lets a search for `timestamp` start.
fn last_older_offset(
    segment: &Segment,
    timestamp: i64,
    damaged_ranges: &[DamagedRange],
    blocking: Blocking,
) -> Result<i64> {
    // An entry below `timestamp` shows that all batches up to its offset are older. An entry with
    // exactly `timestamp` may refer to the batch to return. The next entry proves nothing about the
    // batches before it, because an index that has lost its end continues with a gap.
    let lookup = segment
        .time_index()
        .split_at(blocking, |entry| entry.timestamp < timestamp);
    let entries = segment.entries_or_empty_if_truncated(lookup, blocking)?;

    match entries.before {
        Some(entry) if segment.check_time_entry(entry, damaged_ranges, blocking)? => {
            Ok(entry.offset)
        }
        _ => Ok(segment.base_offset()),
    }
}

/// Like [`Log::find_in_segment`], in the batch whose header `walk` has just returned.
fn find_in_batch(
    segment: &Segment,
    walk: &mut BatchIter<'_>,
    positioned: &PositionedBatch,
    timestamp: i64,
    log_start: i64,
    blocking: Blocking,
) -> Result<Option<FoundTimestamp>> {
    let failed = |error| segment.walk_failed(error);
    let corrupt =
        |error: BatchError| StorageError::corrupt(&segment.log().path(), error.to_string());
    let is_match =
        |offset: i64, record_timestamp: i64| record_timestamp >= timestamp && offset >= log_start;
    let with_epoch = |(offset, record_timestamp): (i64, i64)| FoundTimestamp {
        offset,
        timestamp: record_timestamp,
        leader_epoch: positioned.batch.leader_epoch(),
    };

    // Try the first records of a large batch before all of it is read.
    let size = positioned.batch.size_bytes();
    if size > FRONT_BYTES {
        let front = walk.front(positioned, FRONT_BYTES).map_err(failed)?;
        if let Some(records) = batch::records_of_front(front).map_err(corrupt)?
            && let Some(record) = records
                .map_while(Result::ok)
                .find(|record| is_match(record.offset, record.timestamp))
        {
            return Ok(Some(with_epoch((record.offset, record.timestamp))));
        }
    }

    // Decompression can take as long as a disk access, so it is allowed only on threads that may
    // block.
    let is_uncompressed =
        matches!(positioned.batch, AnyBatch::Current(header) if header.codec() == Ok(Codec::None));
    if !is_uncompressed {
        blocking.check()?;
    }

    let whole = walk.front(positioned, size).map_err(failed)?;
    let record =
        batch::find_record(whole, DECOMPRESSED_BATCH_BYTES_MAX, is_match).map_err(corrupt)?;
    Ok(record.map(with_epoch))
}
