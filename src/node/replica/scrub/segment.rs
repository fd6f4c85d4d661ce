//! Verifies one segment for the *scrubber*, which reads all logs in the background: checksums,
//! offsets, leader epochs and indexes.
//!
//! A *finding* is a problem that a check has detected. The *extent* of a segment has its offsets
//! and its size at the start of the check; later appends are not read.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;

use crc_fast::{CrcAlgorithm, Digest};
use ottla_storage::Log;
use ottla_storage::batch::control::{self, EndTxn};
use ottla_storage::batch::{AnyBatch, HEADER_BYTES, header};
use ottla_storage::batch_iter::PositionedBatch;
use ottla_storage::log::SegmentExtent;
use ottla_storage::names::FileKind;

use super::FindingKind;
use super::indexes::{Indexes, Transactions};
use super::reader::{CHUNK_BYTES, DirectReader, Throttle, is_damage};

/// The findings in a segment. Each range extends from the first to the last affected offset.
pub(super) type Findings = BTreeMap<FindingKind, Range<i64>>;

/// Reads a segment and its indexes. Stops at the first damaged batch. `appended_to` returns the
/// current end offset of the segment. The result is meaningless if the segment is replaced or
/// truncated in the meantime. Blocks.
pub(super) fn verify(
    log: &Log,
    extent: &SegmentExtent,
    transactions: &mut Transactions,
    throttle: Throttle<'_>,
    appended_to: impl FnOnce() -> i64,
) -> io::Result<Findings> {
    let mut indexes = Indexes::open(
        &log.path(),
        extent.offsets.start,
        extent.is_closed,
        throttle,
    )?;
    let mut scan = Scan {
        log,
        extent,
        is_uncompacted: log.is_uncompacted(),
        next_offset: extent.offsets.start,
        findings: Findings::new(),
    };

    let damage = match scan.check_batches(&mut indexes, transactions, throttle) {
        Ok(true) => None,
        Ok(false) => Some(FindingKind::DamagedBatch),
        Err(error) if is_damage(&error) => {
            tracing::warn!(
                partition = %log.topic_partition(),
                segment = extent.offsets.start,
                %error,
                "scrubber failed to read a segment"
            );
            Some(FindingKind::ReadError)
        }
        Err(error) => return Err(error),
    };

    if let Some(kind) = damage {
        // The checksum does not cover the base offset. If damage has raised it, the batch passes as
        // intact behind a gap, and only its successor fails. So the damaged range includes the gap.
        let gap = scan.findings.get(&FindingKind::OffsetGap);
        let first_offset = gap.map_or(scan.next_offset, |gap| gap.start);
        return Ok(Findings::from([(kind, first_offset..extent.offsets.end)]));
    }

    // Offsets may also be missing between the last batch and the end of the segment.
    scan.check_gap(extent.offsets.end);
    for index in indexes.finish(extent.offsets.end, appended_to(), extent.is_closed) {
        let kind = match index {
            FileKind::OffsetIndex => FindingKind::OffsetIndex,
            FileKind::TimeIndex => FindingKind::TimeIndex,
            _ => FindingKind::TransactionIndex,
        };
        scan.add(kind, extent.offsets.clone());
    }

    Ok(scan.findings)
}

/// State of the pass over the batches of a segment.
struct Scan<'a> {
    log: &'a Log,
    extent: &'a SegmentExtent,
    /// Whether offset gaps are findings. Compaction leaves gaps.
    is_uncompacted: bool,
    /// Offset after the last intact batch.
    next_offset: i64,
    findings: Findings,
}

impl Scan<'_> {
    /// Returns false if a batch is damaged.
    fn check_batches(
        &mut self,
        indexes: &mut Indexes<'_>,
        transactions: &mut Transactions,
        throttle: Throttle<'_>,
    ) -> io::Result<bool> {
        let SegmentExtent {
            offsets,
            size_bytes,
            ..
        } = self.extent;
        let path = self.log.path().join(FileKind::Log.file_name(offsets.start));
        let mut reader = DirectReader::open(&path, *size_bytes, throttle)?;

        let mut position = 0;
        while position < *size_bytes {
            let Some((batch, marker)) = read_batch(&mut reader)? else {
                return Ok(false);
            };
            let positioned = PositionedBatch { batch, position };
            // The checksum does not cover the offsets. A batch that overlaps its predecessor or
            // reaches beyond the segment is therefore damaged, too.
            if positioned.first_offset() < self.next_offset || batch.next_offset() > offsets.end {
                return Ok(false);
            }

            // The header of a compressed message set of magic 0 or 1 has neither a first offset nor
            // a leader epoch.
            if let AnyBatch::Current(header) = &batch {
                self.check_gap(header.base_offset);
                self.check_epoch(
                    header.leader_epoch,
                    header.base_offset..header.next_offset(),
                );
            }

            indexes.check(&positioned, marker, transactions)?;
            position = positioned.end();
            self.next_offset = batch.next_offset();
        }
        Ok(true)
    }

    /// Reports the offsets between the last intact batch and `offset`, unless they are deleted.
    fn check_gap(&mut self, offset: i64) {
        if self.is_uncompacted
            && offset > self.next_offset
            && offset > self.log.local_start_offset()
        {
            let first_offset = self.next_offset.max(self.log.local_start_offset());
            self.add(FindingKind::OffsetGap, first_offset..offset);
        }
    }

    /// Reports a batch whose leader epoch differs from the leader epoch cache. Batches below the
    /// log start offset are exempt: a repair of deleted records can add incomplete entries for
    /// them.
    fn check_epoch(&mut self, epoch: i32, offsets: Range<i64>) {
        if self.log.has_wrong_epoch(offsets.start, epoch)
            && offsets.start >= self.log.log_start_offset()
        {
            self.add(FindingKind::LeaderEpoch, offsets);
        }
    }

    /// Adds a finding, or extends the earlier one of the same kind to the end of `offsets`.
    fn add(&mut self, kind: FindingKind, offsets: Range<i64>) {
        let end = offsets.end;
        self.findings.entry(kind).or_insert(offsets).end = end;
    }
}

/// Returns the header of the next batch, and its outcome if it is a transaction marker. Returns
/// `None` if it is damaged.
fn read_batch(reader: &mut DirectReader<'_>) -> io::Result<Option<(AnyBatch, Option<EndTxn>)>> {
    let Ok(batch) = AnyBatch::parse(reader.peek(HEADER_BYTES)?) else {
        return Ok(None);
    };

    let size_bytes = batch.size_bytes();
    if size_bytes > CHUNK_BYTES {
        let is_intact = consume_large_batch(reader, &batch)?;
        // A transaction marker is never this large.
        return Ok(is_intact.then_some((batch, None)));
    }

    let bytes = reader.peek(size_bytes)?;
    if bytes.len() < size_bytes || !batch.crc_is_valid(bytes) {
        return Ok(None);
    }

    let marker = match &batch {
        AnyBatch::Current(header) => control::end_txn_of(header, bytes).ok().flatten(),
        AnyBatch::Legacy(_) => None,
    };
    reader.consume(size_bytes);
    Ok(Some((batch, marker.map(|(outcome, _)| outcome))))
}

/// Consumes a batch, and returns whether it is complete and has a valid checksum. It reads one
/// chunk at a time: a damaged length may announce the rest of the segment, which must not be loaded
/// into memory at once.
fn consume_large_batch(reader: &mut DirectReader<'_>, batch: &AnyBatch) -> io::Result<bool> {
    // Record batches use CRC-32C. Messages of magic 0 and 1 use CRC-32, from the magic byte on.
    let (algorithm, crc_from, crc) = match batch {
        AnyBatch::Current(batch) => (CrcAlgorithm::Crc32Iscsi, header::CRC_FROM, batch.crc),
        AnyBatch::Legacy(message) => (CrcAlgorithm::Crc32IsoHdlc, header::MAGIC_AT, message.crc),
    };
    reader.consume(crc_from);

    let mut digest = Digest::new(algorithm);
    let mut remaining = batch.size_bytes() - crc_from;
    while remaining > 0 {
        let part = reader.peek(remaining.min(CHUNK_BYTES))?;
        let len = part.len();
        if len == 0 {
            return Ok(false);
        }

        digest.update(part);
        reader.consume(len);
        remaining -= len;
    }

    Ok(digest.finalize() == u64::from(crc))
}
