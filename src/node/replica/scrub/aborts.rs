//! Verifies the transaction index before a `read_committed` fetch relies on old entries, such as
//! those from before the start of the process.
//!
//! The index has no checksum, and a missing file is valid. Until the scrubber has reached it,
//! damage would make aborted records visible. The first fetch of such records therefore follows
//! their transactions to the markers, and compares them with the index.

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

use super::indexes::Transactions;

/// Size of a read that follows transactions.
const READ_BYTES: usize = 256 << 10;
/// Maximum number of verified ranges. Each consumer that starts outside of them adds one.
const RANGES_MAX: usize = 64;

/// The offsets of a log whose transactions are verified.
#[derive(Default)]
pub(crate) struct VerifiedAborts {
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
            let segments = (options.offset < log.unchecked_end()).then(|| log.segments());
            let read = log.read(options);
            match read.and_then(|read| self.verify(log, &read, options.blocking).map(|()| read)) {
                Err(ReadError::Storage(StorageError::WrongTxnIndex)) => {
                    return Ok(log.empty_result(options));
                }
                // The read may have used a wrong index, and the verification its replacement.
                Ok(_) if segments.is_some_and(|before| !Arc::ptr_eq(&before, &log.segments())) => {}
                read => return read,
            }
        }
    }

    /// Verifies all transactions of a log before it is compacted. The cleaner would otherwise keep
    /// aborted records, and remove their markers and the older values of their keys. If an index is
    /// wrong, the compaction fails. Blocks.
    pub fn verify_all(&self, log: &Log) {
        if let Err(error) = self.verify_range(log, log.local_start_offset()..i64::MAX) {
            tracing::warn!(partition = %log.topic_partition(), %error, "failed to verify the transaction indexes");
        }
    }

    /// Verifies the transactions with records at `offsets`, unless this process has written or
    /// verified them. Blocks.
    pub fn verify_range(&self, log: &Log, offsets: Range<i64>) -> Result<(), ReadError> {
        self.follow(
            log,
            self.verified_end(offsets.start)..offsets.end.min(log.unchecked_end()),
        )
    }

    fn verify(&self, log: &Log, read: &ReadResult, blocking: Blocking) -> Result<(), ReadError> {
        let (Some(slice), true) = (&read.slice, read.first_offset < log.unchecked_end()) else {
            return Ok(());
        };
        let first_offset = read.first_offset.max(log.local_start_offset());
        let start = self.verified_end(first_offset);
        let segments = log.segments();
        let next = segments.partition_point(|segment| segment.base_offset() <= read.first_offset);
        let segment_end = segments
            .get(next)
            .map_or(i64::MAX, |next| next.base_offset());
        if start >= segment_end.min(log.unchecked_end()) {
            return Ok(());
        }
        if blocking == Blocking::Forbidden {
            return Err(StorageError::WouldBlock.into());
        }
        let mut headers = BatchIter::headers(
            &slice.file,
            slice.position,
            slice.position + slice.len as u64,
        );
        let last = std::iter::from_fn(|| headers.next_header()?.ok()).last();
        self.follow(
            log,
            start..last.map_or(start, |last| last.batch.next_offset()),
        )
    }

    /// Verifies the transactions with records at `offsets`.
    fn follow(&self, log: &Log, offsets: Range<i64>) -> Result<(), ReadError> {
        if offsets.is_empty() {
            return Ok(());
        }
        let mut transactions = Transactions::default();
        transactions.log_start_offset = log.local_start_offset();
        let (mut offset, mut verified_end) = (offsets.start, offsets.start);
        while verified_end < offsets.end {
            offset = offset.max(log.local_start_offset());
            let read = match log.read(&ReadOptions::new(offset, READ_BYTES, ReadBound::LogEnd)) {
                // The log itself withholds the transactions whose markers may be damaged.
                Err(ReadError::Corrupt { .. }) => return Ok(()),
                read => read?,
            };
            let Some((batches, Some(end))) = read.slice.as_ref().map(transactional_batches) else {
                break;
            };
            for base in wrong_indexes(log, offset..end, &batches, &mut transactions)? {
                self.reject(log, base)?;
            }
            offset = end.max(offset + 1);
            verified_end = transactions.first_open_offset().unwrap_or(offset);
        }
        self.add(offsets.start..verified_end.max(offsets.end));
        Ok(())
    }

    /// Requests a new index for a segment. Fails unless it is already rebuilt.
    fn reject(&self, log: &Log, base: i64) -> Result<(), StorageError> {
        let mut rejected = self.rejected.lock();
        if rejected.insert(base) {
            tracing::warn!(partition = %log.topic_partition(), segment = base, "transaction index does not match the markers; rebuilding it");
            log.reject_txn_index(base);
        }
        drop(rejected);
        log.aborted_transactions(base, base).map(drop)
    }

    /// Returns the first offset from `offset` on that is not verified.
    fn verified_end(&self, offset: i64) -> i64 {
        let ranges = self.ranges.lock();
        let containing = ranges.iter().find(|range| range.contains(&offset));
        containing.map_or(offset, |range| range.end)
    }

    fn add(&self, mut new: Range<i64>) {
        let mut ranges = self.ranges.lock();
        let (start, end) = (new.start, new.end);
        for old in ranges.extract_if(.., |old| old.start <= end && start <= old.end) {
            new = new.start.min(old.start)..new.end.max(old.end);
        }
        if ranges.len() >= RANGES_MAX {
            ranges.remove(0);
        }
        ranges.push(new);
    }
}

type TransactionalBatch = (BatchHeader, Option<EndTxn>);

/// Returns the transactional batches in a slice with the outcomes of the markers, and the offset
/// after the last intact batch.
fn transactional_batches(slice: &FileSlice) -> (Vec<TransactionalBatch>, Option<i64>) {
    let mut walk = BatchIter::headers(
        &slice.file,
        slice.position,
        slice.position + slice.len as u64,
    );
    let (mut batches, mut next_offset) = (Vec::new(), None);
    while let Some(Ok(positioned)) = walk.next_header() {
        match positioned.batch {
            AnyBatch::Current(header) if header.is_control() => {
                let mut batch =
                    BatchIter::batches(&slice.file, positioned.position, positioned.end());
                let Some(Ok((_, bytes))) = batch.next_complete() else {
                    break;
                };
                let marker = control::end_txn_of(&header, bytes).ok().flatten();
                batches.push((header, marker.map(|(outcome, _)| outcome)));
            }
            AnyBatch::Current(header) if header.is_transactional() => batches.push((header, None)),
            _ => {}
        }
        next_offset = Some(positioned.batch.next_offset());
    }
    (batches, next_offset)
}

/// Compares the batches at `offsets`, which are in one segment, with the entries that a fetch would
/// find for them. Returns the base offsets of the segments whose index is wrong.
fn wrong_indexes(
    log: &Log,
    offsets: Range<i64>,
    batches: &[TransactionalBatch],
    transactions: &mut Transactions,
) -> Result<Vec<i64>, StorageError> {
    let Some((first, _)) = batches.first() else {
        return Ok(Vec::new());
    };
    let segments = log.segments();
    let index = segments.partition_point(|segment| segment.base_offset() <= first.base_offset);
    let segments = segments.get(index.saturating_sub(1)..).unwrap_or_default();
    let mut entries: Vec<(i64, AbortedTxn)> = Vec::new();
    for segment in segments {
        let mut found = Vec::new();
        let is_last = match segment.txn_index().collect(
            offsets.start,
            offsets.end,
            &mut found,
            Blocking::Allowed,
        ) {
            Err(StorageError::Corrupt { .. }) => return Ok(vec![segment.base_offset()]),
            collected => collected?,
        };
        entries.extend(
            found
                .into_iter()
                .map(|entry| (segment.base_offset(), entry)),
        );
        if is_last {
            break;
        }
    }
    let base = segments.first().map_or(0, |segment| segment.base_offset());
    let (mut entries, mut wrong) = (entries.into_iter().peekable(), Vec::new());
    for (header, marker) in batches {
        let is_match = |(_, entry): &(i64, AbortedTxn)| {
            (entry.last_offset, entry.producer_id, *marker)
                == (
                    header.last_offset(),
                    header.producer_id,
                    Some(EndTxn::Abort),
                )
        };
        let entry = entries.next_if(is_match).map(|(_, entry)| entry);
        if !transactions.check(header, *marker, entry, base) {
            wrong.push(base);
        }
    }
    let hiding = transactions.hiding_segment.take();
    let remaining = entries.filter(|(_, entry)| {
        entry.last_offset < offsets.end || !transactions.follows_last_marker(entry)
    });
    wrong.extend(remaining.map(|(base, _)| base).chain(hiding));
    Ok(wrong)
}
