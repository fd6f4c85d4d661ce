//! Appends batches to the log. The leader assigns offsets; followers keep the leader's offsets.
//!
//! An append holds the lock of the log only briefly and needs one `pwritev`. The order is: producer
//! checks, roll, leader epoch, write, indexes, producer state, and finally the new log end offset,
//! so readers never see an offset before its bytes are written.
//!
//! Leader epochs normally only increase along a log. But in a cluster that has used ZooKeeper, they
//! start again at 0 if the znodes of a partition were rebuilt. A follower can then fetch a batch
//! with a lower epoch than the batch before it. This is an *epoch reset*: see `epochs.rs`.

#![deny(clippy::indexing_slicing)]

use std::io::IoSlice;
use std::sync::Arc;

use super::Log;
use super::roll::fits_without_roll;
use super::state::{End, Writer};
use crate::batch::{AnyBatch, BatchError, BatchHeader, TimestampType, ValidBatch, header};
use crate::config::LogConfig;
use crate::error::{Result, StorageError};
use crate::producer_state::{AppendOrigin, BatchMark, Marker, ProducerError};
use crate::segment::{Segment, SegmentLimits};

/// Consecutive batches that were fetched from the leader.
#[derive(Clone, Copy)]
struct Batches<'a> {
    headers: &'a [BatchHeader],
    /// Starts with the batch of the first header.
    bytes: &'a [u8],
}

/// The batches that share one write.
struct WriteSize {
    batch_count: usize,
    size_bytes: usize,
}

/// Result of an append.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AppendInfo {
    pub first_offset: i64,
    pub last_offset: i64,
    /// Append time, or −1 unless the topic uses LogAppendTime.
    pub log_append_time_ms: i64,
    pub log_start_offset: i64,
    /// Whether the batch is a duplicate. The offsets are then those of the original batch.
    pub duplicate: bool,
    /// Leader epoch in which the batch was appended or the duplicate was detected.
    pub leader_epoch: i32,
    /// Whether `flush.messages` is reached. The caller must then call [`Log::flush`] on a thread
    /// that may block, before it acknowledges the append and advances the high watermark.
    pub flush_due: bool,
}

/// Reason for a failed append. The records of the log are unchanged.
#[derive(Debug, thiserror::Error)]
pub enum AppendError {
    #[error("{0}")]
    InvalidProducerEpoch(ProducerError),
    #[error("{0}")]
    OutOfOrderSequence(ProducerError),
    #[error("{0}")]
    InvalidTxnState(ProducerError),
    #[error("{0}")]
    CoordinatorFenced(ProducerError),
    #[error("a batch of {size_bytes} bytes exceeds the segment size of {segment_bytes} bytes")]
    RecordListTooLarge {
        size_bytes: usize,
        segment_bytes: i32,
    },
    #[error("invalid batch: {0}")]
    Malformed(#[from] BatchError),
    #[error("the batch starts at offset {found}, but the log ends at {log_end}")]
    NotAtLogEnd { found: i64, log_end: i64 },
    #[error("an earlier batch of the producer could not be written")]
    AfterFailedWrite,
    /// The partition was deleted or the log was closed.
    #[error("the log is closed")]
    Closed,
    #[error(transparent)]
    Storage(#[from] StorageError),
}

impl From<ProducerError> for AppendError {
    fn from(error: ProducerError) -> Self {
        match error {
            ProducerError::InvalidEpoch { .. } => Self::InvalidProducerEpoch(error),
            ProducerError::OutOfOrderSequence { .. } => Self::OutOfOrderSequence(error),
            ProducerError::InvalidTxnState { .. } | ProducerError::Unverified { .. } => {
                Self::InvalidTxnState(error)
            }
            ProducerError::CoordinatorFenced { .. } => Self::CoordinatorFenced(error),
        }
    }
}

impl Log {
    /// Appends a validated batch at the end of the log with the leader's epoch.
    pub fn append_as_leader(
        &self,
        mut batch: ValidBatch,
        leader_epoch: i32,
        origin: AppendOrigin,
        now_ms: i64,
    ) -> Result<AppendInfo, AppendError> {
        let config = self.config.load();
        let segment_bytes = config.segment_bytes;
        let size_bytes = batch.size_bytes();
        if i32::try_from(size_bytes).map_or(true, |size| size > segment_bytes) {
            return Err(AppendError::RecordListTooLarge {
                size_bytes,
                segment_bytes,
            });
        }
        let marker = marker_of(&batch)?;

        let mut writer = self.lock_writer();
        if let Err(error) = self.prepare_append(&mut writer) {
            // Remember the producer. Its next batch may already be in flight, and must get a
            // storage error instead of an error for the gap in its sequence numbers.
            writer.record_failed_write(&batch.header, now_ms);
            return Err(error);
        }

        let duplicate_of = check_producer(&writer, &config, &batch.header, marker, origin, now_ms)?;
        if let Some(original) = duplicate_of {
            return Ok(self.duplicate_info(&config, &original, leader_epoch));
        }

        let end = self.offsets.end();
        batch.assign_offsets(end.offset, leader_epoch);
        if let Err(error) = self.write_leader_batch(&mut writer, &config, &batch, marker, now_ms) {
            writer.record_failed_write(&batch.header, now_ms);
            return Err(error.into());
        }

        writer.forget_failed_write(batch.header.producer_id);
        Ok(self.append_info(&config, &batch.header))
    }

    /// Writes a batch whose offsets are assigned. Rolls the log first if necessary.
    #[inline]
    fn write_leader_batch(
        &self,
        writer: &mut Writer,
        config: &LogConfig,
        batch: &ValidBatch,
        marker: Option<Marker>,
        now_ms: i64,
    ) -> Result<()> {
        let size_bytes = batch.size_bytes() as u64;
        let segment = self.segment_for(writer, config, size_bytes, &batch.header, now_ms)?;

        // The header is encoded again, because it has changed. The body is written as it was
        // received.
        let header_bytes = batch.header_bytes();
        let mut parts = [IoSlice::new(&header_bytes), IoSlice::new(&batch.body)];
        let limits = SegmentLimits::of(config);
        let headers = std::slice::from_ref(&batch.header);
        self.write_batches(writer, limits, &segment, headers, marker, &mut parts)
    }

    /// Appends batches fetched from the leader. They must start at the log end offset. Successive
    /// batches share a write, and result in the same files as separate appends. Messages of magic 0
    /// and 1 are appended unchanged, too.
    ///
    /// If a write fails after an earlier one has succeeded, the result describes the appended
    /// batches. The caller must sync them as usual, because its next fetch acknowledges them.
    pub fn append_as_follower(
        &self,
        batches: &[u8],
        leader_epoch: i32,
        now_ms: i64,
    ) -> Result<AppendInfo, AppendError> {
        let mut headers = check_replicated(batches)?;
        self.check_first_message_set(&headers, batches)?;

        // The checksum does not cover the base offset of a batch. If damage has raised that offset,
        // appending the batch would move the log end past the following batches, and this follower
        // would never fetch them again.
        if !headers.is_sorted_by(|previous, next| previous.next_offset() <= next.base_offset) {
            return Err(BatchError::OffsetsOutOfOrder.into());
        }

        let config = self.config.load();
        let mut writer = self.lock_writer();
        self.prepare_append(&mut writer)?;

        drop_postponed_batches(&mut headers, leader_epoch, self.latest_epoch());
        let Some(first) = headers.first() else {
            return Ok(self.nothing_appended());
        };
        self.prepare_epoch_checkpoint(first)?;

        // Only a failure of the first write is an error. After that write the log has grown, and
        // the caller must learn how far.
        let mut remaining = Batches {
            headers: &headers,
            bytes: batches,
        };
        let mut last_appended =
            self.write_next_batches(&mut writer, &config, &mut remaining, now_ms)?;
        while !remaining.headers.is_empty() {
            match self.write_next_batches(&mut writer, &config, &mut remaining, now_ms) {
                Ok(last) => last_appended = last,
                Err(_) => break,
            }
        }

        Ok(AppendInfo {
            first_offset: first.base_offset,
            ..self.append_info(&config, last_appended)
        })
    }

    /// Rewrites `leader-epoch-checkpoint` if it has a later epoch than `first`, the batch that a
    /// follower is about to append. Blocks in that case.
    fn prepare_epoch_checkpoint(&self, first: &BatchHeader) -> Result<()> {
        // At an epoch reset, the cache starts again with this batch. A batch that starts below the
        // log end is going to be rejected, so it must not clear the cache.
        if self.is_epoch_reset(first.leader_epoch) && first.base_offset >= self.log_end_offset() {
            self.reset_epochs(first.leader_epoch, first.base_offset)?;
        }

        // Startup removes the epochs beyond the log end from the cache, but not from the file.
        // Suppose that the file still says "epoch 7 starts at offset 100", and records of epoch 6
        // are now appended at that offset. The next start would assign them to epoch 7.
        if self.precedes_removed_epoch(first.leader_epoch) {
            self.epochs.purge_removed()?;
        }
        Ok(())
    }

    /// Fails if the log is empty, and the first batch is a message set of magic 0 or 1 that starts
    /// below the log end.
    ///
    /// The header of a compressed message set has only its last offset, and finding the first one
    /// requires decompression. Like Apache Kafka, a follower does that only for an empty log.
    fn check_first_message_set(
        &self,
        headers: &[BatchHeader],
        batches: &[u8],
    ) -> Result<(), AppendError> {
        let log_end = self.log_end_offset();
        let is_empty = log_end == self.local_start_offset();
        if is_empty && headers.first().is_some_and(|first| first.magic < 2) {
            let found = AnyBatch::parse(batches)?.first_offset(batches);
            if found < log_end {
                return Err(AppendError::NotAtLogEnd { found, log_end });
            }
        }
        Ok(())
    }

    /// Appends as many of the `remaining` batches as one write can take, at least one, and removes
    /// them from `remaining`. Returns the header of the last appended batch.
    fn write_next_batches<'a>(
        &self,
        writer: &mut Writer,
        config: &LogConfig,
        remaining: &mut Batches<'a>,
        now_ms: i64,
    ) -> Result<&'a BatchHeader, AppendError> {
        let Batches { headers, bytes } = *remaining;
        let first = headers.first().ok_or(BatchError::Truncated)?;
        let end = self.offsets.end();

        // A batch may start after the log end offset, because compaction on the leader leaves gaps,
        // but never before it.
        if first.base_offset < end.offset {
            return Err(AppendError::NotAtLogEnd {
                found: first.base_offset,
                log_end: end.offset,
            });
        }

        let first_bytes = bytes
            .get(..first.size_bytes())
            .ok_or(BatchError::Truncated)?;
        let marker = Marker::of(first, first_bytes)?;
        let segment = self.segment_for(writer, config, first.size_bytes() as u64, first, now_ms)?;

        let write = next_write_size(writer, config, &segment, headers, now_ms)?;
        let (write_headers, other_headers) = headers.split_at(write.batch_count);
        let (write_bytes, other_bytes) = bytes
            .split_at_checked(write.size_bytes)
            .ok_or(BatchError::Truncated)?;
        let parts = &mut [IoSlice::new(write_bytes)];
        let limits = SegmentLimits::of(config);
        self.write_batches(writer, limits, &segment, write_headers, marker, parts)?;

        *remaining = Batches {
            headers: other_headers,
            bytes: other_bytes,
        };
        Ok(write_headers.last().unwrap_or(first))
    }

    /// Writes batches of one leader epoch and updates indexes, producer state and offsets. A batch
    /// with a `marker` must be alone. If a step fails, the previous ones are undone; if that fails,
    /// too, the log directory goes offline.
    fn write_batches(
        &self,
        writer: &mut Writer,
        limits: SegmentLimits,
        segment: &Arc<Segment>,
        headers: &[BatchHeader],
        marker: Option<Marker>,
        parts: &mut [IoSlice<'_>],
    ) -> Result<()> {
        let Some(first) = headers.first() else {
            return Ok(());
        };
        let last = headers.last().unwrap_or(first);
        debug_assert!(
            first.base_offset >= self.log_end_offset(),
            "an append must not start before the log end offset"
        );
        debug_assert!(
            headers
                .iter()
                .all(|header| header.leader_epoch == first.leader_epoch),
            "the batches of one write must have the same leader epoch"
        );
        debug_assert!(
            headers.is_sorted_by(|previous, next| previous.next_offset() <= next.base_offset),
            "the offsets of the batches must not overlap"
        );
        debug_assert!(
            marker.is_none() || headers.len() == 1,
            "a transaction marker must be written alone"
        );
        debug_assert!(
            self.segments
                .active()
                .is_some_and(|active| Arc::ptr_eq(&active, segment)),
            "only the active segment may grow"
        );

        let start_position = segment.size_bytes();
        // An abort marker also needs an entry in the transaction index.
        let aborted = writer.producers().aborted_by(first, marker);
        if let Some(txn) = &aborted
            && self.damage.was_skipped()
        {
            self.distrust_abort(txn);
        }

        let batches = headers.iter().copied().map(AnyBatch::Current);
        let written = segment
            .append(parts, batches, limits)
            .and_then(|()| match aborted {
                Some(txn) => segment.txn_index().append(&txn),
                None => Ok(()),
            });
        if let Err(error) = written {
            self.undo_write(segment, start_position, first.base_offset);
            return Err(error);
        }

        self.record_epoch(first);
        for header in headers {
            writer.apply(header, marker);
            if header.is_transactional() {
                self.offsets.publish_first_unstable(writer.producers());
            }
        }
        debug_assert_eq!(
            writer.producers().end_offset(),
            last.next_offset(),
            "the producer state must cover the log up to its new end"
        );

        // Publish the log end last. A reader that sees the new end must also see the written bytes
        // and the transactions that these batches have opened.
        self.offsets.set_end(End {
            offset: last.next_offset(),
            segment_base: segment.base_offset(),
            position: segment.size_bytes(),
        });
        Ok(())
    }

    /// Removes the bytes and index entries of a failed write. If that fails, too, the log directory
    /// goes offline.
    #[cold]
    fn undo_write(&self, segment: &Segment, start_position: u64, first_offset: i64) {
        if let Err(error) = segment.undo_append(start_position, first_offset, &self.damage.ranges())
        {
            self.disk().go_offline(&error);
        }

        // Compaction on the leader leaves offset gaps. A follower whose log ends at 100 may thus
        // have rolled to a segment at 150 for the batch that has just failed. Appends and rolls
        // start at the log end, so it must move up to the active segment. This skips no records,
        // because the leader has none in the gap.
        let base_offset = segment.base_offset();
        if base_offset > self.log_end_offset() {
            self.offsets
                .set_end(End::of(&self.segments.load(), base_offset));
        }
    }

    /// Fails if the log is closed or offline. After a truncation, first lowers the checkpoint
    /// entries, which recovery would otherwise apply to the new records.
    #[inline]
    fn prepare_append(&self, writer: &mut Writer) -> Result<(), AppendError> {
        if self.is_closed() {
            return Err(AppendError::Closed);
        }
        if self.has_outdated_checkpoints() {
            self.lower_checkpoints(writer)?;
        }
        Ok(self.disk().check()?)
    }

    /// Records the leader epoch of a batch if it is new. On the leader, [`Log::assign_epoch`] has
    /// already recorded it.
    fn record_epoch(&self, header: &BatchHeader) {
        if self.epochs.is_new(header.leader_epoch) {
            self.assign_epoch(header.leader_epoch, header.base_offset);
        }
    }

    /// Describes the append of the batch with this header.
    fn append_info(&self, config: &LogConfig, header: &BatchHeader) -> AppendInfo {
        let last_offset = header.last_offset();
        let log_append_time_ms = match header.timestamp_type() {
            TimestampType::LogAppendTime => header.max_timestamp,
            TimestampType::CreateTime => header::NO_TIMESTAMP,
        };
        let unflushed = last_offset + 1 - self.recovery_point();

        AppendInfo {
            first_offset: header.base_offset,
            last_offset,
            log_append_time_ms,
            log_start_offset: self.log_start_offset(),
            duplicate: false,
            leader_epoch: header.leader_epoch,
            flush_due: unflushed >= config.flush_messages,
        }
    }

    /// Describes the `original` batch of a duplicate.
    fn duplicate_info(
        &self,
        config: &LogConfig,
        original: &BatchMark,
        leader_epoch: i32,
    ) -> AppendInfo {
        AppendInfo {
            first_offset: original.first_offset(),
            last_offset: original.last_offset,
            log_append_time_ms: original.timestamp_ms,
            log_start_offset: self.log_start_offset(),
            duplicate: true,
            leader_epoch,
            // Acknowledging the duplicate also acknowledges the original batch, which may not be
            // synced yet. That matters only if `flush.messages` is set: `i64::MAX` means never.
            flush_due: original.last_offset >= self.recovery_point()
                && config.flush_messages < i64::MAX,
        }
    }

    /// Describes an empty append at the log end.
    fn nothing_appended(&self) -> AppendInfo {
        let end = self.log_end_offset();
        AppendInfo {
            first_offset: end,
            last_offset: end - 1,
            log_append_time_ms: header::NO_TIMESTAMP,
            log_start_offset: self.log_start_offset(),
            duplicate: false,
            leader_epoch: header::NO_LEADER_EPOCH,
            flush_due: false,
        }
    }
}

/// Checks the producer epoch and the sequence number of a batch on the leader. If the batch is a
/// duplicate, returns the original.
#[inline]
fn check_producer(
    writer: &Writer,
    config: &LogConfig,
    header: &BatchHeader,
    marker: Option<Marker>,
    origin: AppendOrigin,
    now_ms: i64,
) -> Result<Option<BatchMark>, AppendError> {
    let outcome = writer.check_producer(config, header, marker, origin);

    // If the producer's previous batch could not be written, the sequence gap before this batch is
    // the broker's fault. The producer gets a storage error for both batches.
    if writer.follows_failed_write(header, &outcome, now_ms) {
        return Err(AppendError::AfterFailedWrite);
    }
    Ok(outcome?)
}

/// Removes the fetched batches that a follower must leave to a later fetch. `leader_epoch` is the
/// epoch of the leader that the follower knows, and `log_epoch` is the latest epoch of its log.
fn drop_postponed_batches(
    headers: &mut Vec<BatchHeader>,
    leader_epoch: i32,
    log_epoch: Option<i32>,
) {
    // A batch with an epoch above `leader_epoch` is from a leader that this follower does not know
    // yet. The follower must learn about that leader before it appends the batch (KAFKA-20130).
    let is_known = |header: &&BatchHeader| header.leader_epoch <= leader_epoch;
    let known_count = headers.iter().take_while(is_known).count();
    headers.truncate(known_count);

    // An epoch reset syncs a file. The caller of the append looks only at the first batch to decide
    // whether it needs a thread that may block, so a reset in a later batch must wait for the next
    // fetch, which starts with that batch.
    let count_before_reset = count_until_epoch_reset(headers, log_epoch);
    headers.truncate(count_before_reset);
}

/// Returns the number of batches before the first epoch reset, not counting a reset in the very
/// first batch. For the epochs `[5, 6, 0, 1]`, that is 2. `log_epoch` is the latest epoch of the
/// log.
fn count_until_epoch_reset(headers: &[BatchHeader], log_epoch: Option<i32>) -> usize {
    // Messages of magic 0 and 1 have no epoch.
    let has_epoch = |header: &BatchHeader| header.leader_epoch >= 0;

    let mut latest_epoch = match headers.first() {
        Some(first) if has_epoch(first) => first.leader_epoch,
        _ => log_epoch.unwrap_or(0),
    };
    for (index, header) in headers.iter().enumerate() {
        if has_epoch(header) && header.leader_epoch < latest_epoch {
            return index;
        }
        latest_epoch = latest_epoch.max(header.leader_epoch);
    }
    headers.len()
}

/// Determines how many of the batches a follower appends to `segment` with one write: the first
/// one, and the following ones as long as they may share the write and need no roll.
fn next_write_size(
    writer: &Writer,
    config: &LogConfig,
    segment: &Segment,
    headers: &[BatchHeader],
    now_ms: i64,
) -> Result<WriteSize> {
    let mut write = WriteSize {
        batch_count: 1,
        size_bytes: headers.first().map_or(0, |first| first.size_bytes()),
    };

    for (previous, next) in headers.iter().zip(headers.iter().skip(1)) {
        if !may_share_write(previous, next) {
            break;
        }

        let batch_count = write.batch_count + 1;
        let size_bytes = write.size_bytes + next.size_bytes();
        let fits = fits_without_roll(
            writer,
            config,
            segment,
            batch_count,
            size_bytes as u64,
            next,
            now_ms,
        )?;
        if !fits {
            break;
        }
        write = WriteSize {
            batch_count,
            size_bytes,
        };
    }
    Ok(write)
}

/// Returns whether `next` can be written together with the batch before it. Control batches and new
/// leader epochs change other files, too.
fn may_share_write(previous: &BatchHeader, next: &BatchHeader) -> bool {
    !previous.is_control()
        && !next.is_control()
        && next.leader_epoch == previous.leader_epoch
        && next.base_offset >= previous.next_offset()
}

/// Returns the transaction marker in a control batch. Markers are rare, so copying header and body
/// into one buffer is acceptable.
fn marker_of(batch: &ValidBatch) -> Result<Option<Marker>, BatchError> {
    if !batch.header.is_control() || !batch.header.has_producer_id() {
        return Ok(None);
    }

    let whole = [batch.header_bytes().as_slice(), &batch.body].concat();
    Marker::of(&batch.header, &whole)
}

/// Verifies the checksums of the complete batches, and returns their headers. A fetch response may
/// end with a partial batch, which is ignored.
fn check_replicated(mut bytes: &[u8]) -> Result<Vec<BatchHeader>, BatchError> {
    let mut headers = Vec::new();
    loop {
        let header = match AnyBatch::parse(bytes) {
            Err(BatchError::Truncated) => break,
            parsed => parsed?,
        };
        let Some((batch, rest)) = bytes.split_at_checked(header.size_bytes()) else {
            break;
        };

        if !header.crc_is_valid(batch) {
            return Err(BatchError::BadCrc);
        }

        headers.push(match header {
            AnyBatch::Current(header) => header,
            AnyBatch::Legacy(message) => message.as_batch_header(),
        });
        bytes = rest;
    }
    Ok(headers)
}
