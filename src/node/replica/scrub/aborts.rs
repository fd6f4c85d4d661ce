//! Verifies the transaction index before a `read_committed` fetch relies on old entries, such as
//! those from before the start of the process.
//!
//! The transaction index (`.txnindex`) lists the aborted transactions, which consumers use to skip
//! their records. It has no checksum, and a missing file is valid. If an entry is lost, aborted
//! records look committed. The *scrubber*, which verifies all logs in the background, may take days
//! to notice.
//!
//! Records below `Log::unchecked_end` may come from files that this process has not written. The
//! first fetch of such records reads on to the markers of their transactions, and compares the
//! markers with the index. A wrong index is *rejected*: lookups in it fail until the *repair*, a
//! background task that rewrites damaged segments, has rebuilt it.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use ottla_base::FileSlice;
use ottla_storage::batch::control::{self, EndTxn};
use ottla_storage::batch::{AnyBatch, BatchHeader};
use ottla_storage::batch_iter::BatchIter;
use ottla_storage::txn_index::AbortedTxn;
use ottla_storage::{Blocking, Log, ReadBound, ReadError, ReadOptions, ReadResult, StorageError};
use parking_lot::Mutex;

use super::indexes::{Transactions, is_entry_for};

/// Size of a read that follows transactions.
const READ_BYTES: usize = 256 << 10;
/// Maximum number of verified ranges. Each consumer that starts outside of them adds one. At the
/// limit, the least recently extended range is forgotten, and a later fetch verifies it again.
const RANGES_MAX: usize = 64;

/// The offsets of a log whose transactions are verified.
#[derive(Default)]
pub(crate) struct VerifiedAborts {
    /// The verified ranges, in the order in which they were last extended.
    ranges: Mutex<Vec<Range<i64>>>,
    /// Base offsets of the segments whose index was rejected. A rebuilt index is trusted, so that
    /// rewrites cannot repeat.
    rejected: Mutex<BTreeSet<i64>>,
}

impl VerifiedAborts {
    /// Reads with `read_committed`. While a wrong index is being rebuilt, the result is empty, so
    /// the fetch waits.
    pub fn read(&self, log: &Log, options: &ReadOptions<'_>) -> Result<ReadResult, ReadError> {
        loop {
            let needs_verification = options.offset < log.unchecked_end();
            let segments_before = needs_verification.then(|| log.segments());

            let read = match self.read_and_verify(log, options) {
                Err(ReadError::Storage(StorageError::WrongTxnIndex)) => {
                    return Ok(log.empty_result(options));
                }
                read => read?,
            };

            // The repair may have replaced a segment between the read and its verification. The
            // read has then used the old, wrong index, while the verification has approved the new
            // one. Read again in that case.
            let is_outdated =
                segments_before.is_some_and(|before| !Arc::ptr_eq(&before, &log.segments()));
            if !is_outdated {
                return Ok(read);
            }
        }
    }

    /// Verifies all transactions of a log before it is compacted. The cleaner would otherwise keep
    /// aborted records, and remove their markers and the older values of their keys. If an index is
    /// wrong, the compaction fails. Blocks.
    pub fn verify_all(&self, log: &Log) {
        if let Err(error) = self.verify_range(log, log.local_start_offset()..i64::MAX) {
            tracing::warn!(
                partition = %log.topic_partition(),
                %error,
                "failed to verify the transaction indexes"
            );
        }
    }

    /// Verifies the transactions with records at `offsets`, unless this process has written or
    /// verified them. Blocks.
    pub fn verify_range(&self, log: &Log, offsets: Range<i64>) -> Result<(), ReadError> {
        let start = self.first_unverified(offsets.start);
        let end = offsets.end.min(log.unchecked_end());
        self.verify_transactions(log, start..end)
    }

    fn read_and_verify(
        &self,
        log: &Log,
        options: &ReadOptions<'_>,
    ) -> Result<ReadResult, ReadError> {
        let read = log.read(options)?;
        self.verify_read(log, &read, options.blocking)?;
        Ok(read)
    }

    /// Verifies the transactions with records in the result of a read, unless they are verified
    /// already.
    fn verify_read(
        &self,
        log: &Log,
        read: &ReadResult,
        blocking: Blocking,
    ) -> Result<(), ReadError> {
        let Some(slice) = &read.slice else {
            return Ok(());
        };
        if read.first_offset >= log.unchecked_end() {
            return Ok(());
        }

        let start = self.first_unverified(read.first_offset.max(log.local_start_offset()));

        // Finding the end of the read needs the disk. But a read ends within its segment, so that
        // is unnecessary if the rest of the segment is verified.
        let unchecked_end = segment_end(log, read.first_offset).min(log.unchecked_end());
        if start >= unchecked_end {
            return Ok(());
        }
        if blocking == Blocking::Forbidden {
            return Err(StorageError::WouldBlock.into());
        }

        let end = end_offset_of(slice).unwrap_or(start);
        self.verify_transactions(log, start..end)
    }

    /// Verifies the transactions with records at `offsets`. It reads beyond them until these
    /// transactions have ended.
    fn verify_transactions(&self, log: &Log, offsets: Range<i64>) -> Result<(), ReadError> {
        if offsets.is_empty() {
            return Ok(());
        }

        let mut transactions = Transactions::default();
        transactions.log_start_offset = log.local_start_offset();

        // `verified_end` stays behind `read_offset`, at the start of the oldest transaction whose
        // marker has not been read yet.
        let mut read_offset = offsets.start;
        let mut verified_end = offsets.start;

        while verified_end < offsets.end {
            read_offset = read_offset.max(log.local_start_offset());
            let chunk = match read_chunk(log, read_offset) {
                Ok(Some(chunk)) => chunk,
                Ok(None) => break,
                // Nothing can be verified beyond corrupt batches, so the range is not recorded as
                // verified. That is safe, because the log does not serve transactions whose markers
                // may be among these batches.
                Err(ReadError::Corrupt { .. }) => return Ok(()),
                Err(error) => return Err(error),
            };

            for base in find_wrong_indexes(log, &chunk, &mut transactions)? {
                self.reject_once(log, base);
                check_rebuilt(log, base)?;
            }

            // Advance by at least one offset, so that the loop ends whatever the headers contain.
            read_offset = chunk.offsets.end.max(read_offset + 1);
            verified_end = transactions.first_open_offset().unwrap_or(read_offset);
        }

        // If the log has ended, the transactions that are still open have no marker to compare, so
        // all of `offsets` counts as verified.
        self.add(offsets.start..verified_end.max(offsets.end));
        Ok(())
    }

    /// Rejects the index of the segment with base offset `base`, unless this process has rejected
    /// it before.
    fn reject_once(&self, log: &Log, base: i64) {
        let mut rejected = self.rejected.lock();
        if rejected.insert(base) {
            tracing::warn!(
                partition = %log.topic_partition(),
                segment = base,
                "transaction index does not match the markers; rebuilding it"
            );
            log.reject_txn_index(base);
        }
    }

    /// Returns the first offset from `offset` on that is not verified.
    fn first_unverified(&self, offset: i64) -> i64 {
        let ranges = self.ranges.lock();
        let containing = ranges.iter().find(|range| range.contains(&offset));
        containing.map_or(offset, |range| range.end)
    }

    /// Records a verified range, and merges it with the ranges that it overlaps or touches.
    fn add(&self, new: Range<i64>) {
        let mut ranges = self.ranges.lock();

        let mut merged = new.clone();
        for old in ranges.extract_if(.., |old| old.start <= new.end && new.start <= old.end) {
            merged = merged.start.min(old.start)..merged.end.max(old.end);
        }

        if ranges.len() >= RANGES_MAX {
            ranges.remove(0);
        }
        ranges.push(merged);
    }
}

/// Fails with `WrongTxnIndex` until the repair has rebuilt the rejected index of the segment with
/// base offset `base`.
fn check_rebuilt(log: &Log, base: i64) -> Result<(), StorageError> {
    // Any lookup in a rejected index fails, even one for an empty range.
    log.aborted_transactions(base, base)?;
    Ok(())
}

/// Returns the base offset of the segment after the one with `offset`, or `i64::MAX` if that is the
/// last one.
fn segment_end(log: &Log, offset: i64) -> i64 {
    let segments = log.segments();
    let next = segments.partition_point(|segment| segment.base_offset() <= offset);
    segments
        .get(next)
        .map_or(i64::MAX, |next| next.base_offset())
}

/// Returns the offset after the last intact batch of a slice. Blocks.
fn end_offset_of(slice: &FileSlice) -> Option<i64> {
    let mut headers = headers_of(slice);
    let mut end_offset = None;
    while let Some(Ok(positioned)) = headers.next_header() {
        end_offset = Some(positioned.batch.next_offset());
    }
    end_offset
}

fn headers_of(slice: &FileSlice) -> BatchIter<'_> {
    let end = slice.position + slice.len as u64;
    BatchIter::headers(&slice.file, slice.position, end)
}

/// The result of one read, which is within one segment.
struct Chunk {
    /// From the requested offset to the end of the last intact batch.
    offsets: Range<i64>,
    batches: Vec<TransactionalBatch>,
}

/// A batch with records of a transaction, or a control batch.
struct TransactionalBatch {
    header: BatchHeader,
    /// The outcome of the transaction, if the batch is its marker.
    marker: Option<EndTxn>,
}

/// Reads the transactional batches from `offset` on. Returns `None` at the log end, or if no batch
/// is intact. Blocks.
fn read_chunk(log: &Log, offset: i64) -> Result<Option<Chunk>, ReadError> {
    let read = log.read(&ReadOptions::new(offset, READ_BYTES, ReadBound::LogEnd))?;
    let Some(slice) = &read.slice else {
        return Ok(None);
    };

    let mut headers = headers_of(slice);
    let mut batches = Vec::new();
    let mut next_offset = None;

    while let Some(Ok(positioned)) = headers.next_header() {
        match positioned.batch {
            AnyBatch::Current(header) if header.is_control() => {
                let mut batch =
                    BatchIter::batches(&slice.file, positioned.position, positioned.end());
                let Some(Ok((_, bytes))) = batch.next_complete() else {
                    break;
                };
                let end_txn = control::end_txn_of(&header, bytes).ok().flatten();
                let marker = end_txn.map(|(outcome, _)| outcome);
                batches.push(TransactionalBatch { header, marker });
            }
            AnyBatch::Current(header) if header.is_transactional() => {
                batches.push(TransactionalBatch {
                    header,
                    marker: None,
                });
            }
            _ => {}
        }
        next_offset = Some(positioned.batch.next_offset());
    }

    Ok(next_offset.map(|end| Chunk {
        offsets: offset..end,
        batches,
    }))
}

/// An entry of a transaction index.
struct IndexEntry {
    /// Base offset of the segment to which the index belongs.
    segment_base: i64,
    txn: AbortedTxn,
}

/// Adds the batches of `chunk` to `transactions`, and compares them with the entries that a fetch
/// would find for them. Returns the base offsets of the segments whose index is wrong.
fn find_wrong_indexes(
    log: &Log,
    chunk: &Chunk,
    transactions: &mut Transactions,
) -> Result<Vec<i64>, StorageError> {
    let Some(TransactionalBatch { header: first, .. }) = chunk.batches.first() else {
        return Ok(Vec::new());
    };

    // The entry of a transaction is in the index of the segment with its marker. That is the
    // segment of the first batch, or a later one.
    let segments = log.segments();
    let index = segments.partition_point(|segment| segment.base_offset() <= first.base_offset);
    let segments = segments.get(index.saturating_sub(1)..).unwrap_or_default();

    // Collect the entries as a fetch does.
    let mut entries = Vec::new();
    for segment in segments {
        let base = segment.base_offset();
        let mut aborted = Vec::new();
        let collected = segment.txn_index().collect(
            chunk.offsets.start,
            chunk.offsets.end,
            &mut aborted,
            Blocking::Allowed,
        );
        let ends_search = match collected {
            Err(StorageError::Corrupt { .. }) => return Ok(vec![base]),
            collected => collected?,
        };

        entries.extend(aborted.into_iter().map(|txn| IndexEntry {
            segment_base: base,
            txn,
        }));
        if ends_search {
            break;
        }
    }

    let base = segments.first().map_or(0, |segment| segment.base_offset());
    Ok(match_entries(entries, chunk, base, transactions))
}

/// Pairs the abort markers of `chunk` with `entries`; both are in the order of their offsets. The
/// chunk is in the segment at `segment_base`. Returns the base offsets of the segments whose index
/// is wrong.
fn match_entries(
    entries: Vec<IndexEntry>,
    chunk: &Chunk,
    segment_base: i64,
    transactions: &mut Transactions,
) -> Vec<i64> {
    let mut entries = entries.into_iter().peekable();
    let mut wrong = Vec::new();

    for TransactionalBatch { header, marker } in &chunk.batches {
        let entry = entries.next_if(|entry| is_entry_for(&entry.txn, header, *marker));
        let txn = entry.map(|entry| entry.txn);
        let is_valid = transactions.add_batch(header, *marker, txn, segment_base);
        if !is_valid {
            wrong.push(segment_base);
        }
    }

    // An entry without a marker among the batches is valid only if its marker comes later in the
    // log, and its transaction starts after the producer's previous marker.
    for entry in entries {
        let lacks_marker = entry.txn.last_offset < chunk.offsets.end;
        if lacks_marker || !transactions.follows_last_marker(&entry.txn) {
            wrong.push(entry.segment_base);
        }
    }

    // An earlier entry is wrong, too, if its last stable offset is so high that a fetch would end
    // its search there and miss one of these entries.
    if let Some(base) = transactions.take_hiding_segment() {
        wrong.push(base);
    }
    wrong
}
