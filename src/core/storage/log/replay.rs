//! Producer state at a given offset, rebuilt from the latest snapshot below it and the following
//! batches.
//!
//! A *damaged range* is a part of a segment whose batches are invalid or missing. The replay skips
//! it and sets `has_skipped_damage`, because the state then lacks those batches. A segment has
//! *unchecked* batches if this process has not verified their checksums recently, as after startup.
//! A *scan* reads the whole segment to find its damaged ranges.

#![deny(clippy::indexing_slicing)]

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use super::listing::offsets_of;
use super::scan::{find_damage, merge};
use crate::batch::{AnyBatch, BatchHeader};
use crate::batch_iter::{BatchIter, DamagedRange, PositionedBatch};
use crate::error::{Result, StorageError};
use crate::names::FileKind;
use crate::partition_dir::PartitionDir;
use crate::producer_state::{Marker, ProducerState};
use crate::reads::Blocking;
use crate::segment::{Segment, index_of};
use crate::txn_index::AbortedTxn;

/// Files from which the producer state is rebuilt.
pub(super) struct Source<'a> {
    pub dir: &'a PartitionDir,
    pub segments: &'a [Arc<Segment>],
    /// The replay adds the damage that it finds.
    pub damaged_ranges: &'a mut Vec<DamagedRange>,
    pub log_start: i64,
    /// Offsets of the snapshots on disk.
    pub snapshots: &'a mut BTreeSet<i64>,
}

impl Source<'_> {
    /// Rebuilds the producer state up to `offset`, and removes the snapshots after it. Calls
    /// `at_segment` with the base offset and the state whenever the replay enters a new segment
    /// after the log start offset.
    pub fn producers_at(
        &mut self,
        offset: i64,
        at_segment: impl FnMut(i64, &ProducerState) -> Result<()>,
    ) -> Result<ProducerState> {
        // The log start offset is inside the first segment after DeleteRecords, and before it with
        // tiered storage. A snapshot is usable from the lower of the two on.
        let first_base = self.segments.first().map_or(0, |first| first.base_offset());
        let start = first_base.min(self.log_start);
        self.remove_snapshots_after(offset)?;
        let mut producers = self.load_latest_snapshot(start)?;

        if producers.end_offset() <= self.log_start {
            self.replay_deleted_batches(&mut producers, offset)?;
        }

        // `offset` is both the target of the replay and the end of the last segment.
        self.advance(&mut producers, offset, offset, at_segment)?;
        Ok(producers)
    }

    /// Applies the batches below the log start offset. They are deleted, but their producers can
    /// still send a retry (KIP-360), so the sequence numbers are needed.
    fn replay_deleted_batches(
        &mut self,
        producers: &mut ProducerState,
        log_end: i64,
    ) -> Result<()> {
        let deleted_end = self.log_start.min(log_end);
        self.advance(producers, deleted_end, log_end, |_, _| Ok(()))?;

        // Forget all open transactions. Compaction or damage may have removed their markers, and
        // they would block the last stable offset forever. A transaction that really continues is
        // opened again by its next batch.
        producers.retain_transactions(|_, _| false);
        // Damage among the deleted batches can therefore no longer affect a transaction.
        producers.has_skipped_damage = false;
        Ok(())
    }

    fn remove_snapshots_after(&mut self, offset: i64) -> Result<()> {
        while let Some(latest) = self.snapshots.last().copied()
            && latest > offset
        {
            self.remove_snapshot(latest)?;
        }
        Ok(())
    }

    /// Loads the latest valid snapshot, and removes the invalid ones after it. Without one, the
    /// state is empty at `start`. A snapshot before `start` is not used, because the batches that
    /// follow it are gone.
    fn load_latest_snapshot(&mut self, start: i64) -> Result<ProducerState> {
        while let Some(offset) = self.snapshots.last().copied()
            && offset >= start
        {
            let path = self.dir.file(FileKind::Snapshot, offset);
            let bytes = std::fs::read(&path).map_err(StorageError::io("read", &path))?;
            match ProducerState::from_snapshot(&bytes, offset) {
                Ok(producers) => return Ok(producers),
                Err(error) => {
                    tracing::warn!(
                        path = %path.display(),
                        %error,
                        "discarded invalid producer snapshot"
                    );
                    self.remove_snapshot(offset)?;
                }
            }
        }

        let mut producers = ProducerState::default();
        producers.set_end_offset(start);
        Ok(producers)
    }

    fn remove_snapshot(&mut self, offset: i64) -> Result<()> {
        let path = self.dir.file(FileKind::Snapshot, offset);
        self.dir.disk.remove(&path)?;
        self.snapshots.remove(&offset);
        Ok(())
    }

    /// Applies the batches from the end of `producers` up to the offset `until`. The last segment
    /// ends at `log_end`.
    fn advance(
        &mut self,
        producers: &mut ProducerState,
        until: i64,
        log_end: i64,
        mut at_segment: impl FnMut(i64, &ProducerState) -> Result<()>,
    ) -> Result<()> {
        let from = producers.end_offset();
        let segments = self.segments;

        for (index, segment) in segments.iter().enumerate().skip(index_of(segments, from)) {
            // A snapshot at `until` needs no replay, which would fail if the segment before it is
            // damaged.
            if segment.base_offset().max(from) >= until {
                break;
            }
            if segment.base_offset() > from {
                at_segment(segment.base_offset(), producers)?;
            }

            let next = segments.get(index + 1);
            let end_offset = next.map_or(log_end, |next| next.base_offset());
            self.check_and_replay(segment, end_offset, until, producers)?;
        }

        producers.set_end_offset(until);
        Ok(())
    }

    /// Applies the batches of a segment that `producers` lacks, up to the offset `until`. The
    /// segment ends at `end_offset`. The replay reads only headers and would not notice a wrong
    /// checksum, so unchecked batches are scanned first.
    fn check_and_replay(
        &mut self,
        segment: &Segment,
        end_offset: i64,
        until: i64,
        producers: &mut ProducerState,
    ) -> Result<()> {
        let size = segment.size_bytes();
        if !segment.integrity().has_unchecked_batches() {
            match replay_rest(segment, size, until, self.damaged_ranges, producers) {
                // The segment was damaged after its check. The replay continues after the scan.
                Err(error) if error.is_damage() => {}
                replayed => return replayed,
            }
        }

        // The log may be compacted, so an offset gap is no sign of damage. The scan covers the
        // whole file, so all positions count as checked afterwards.
        let is_uncompacted = false;
        let scanned = find_damage(segment, size, end_offset, is_uncompacted)?;
        merge(self.damaged_ranges, segment, scanned);
        segment.integrity().add_checked(0..u64::MAX);

        replay_rest(segment, size, until, self.damaged_ranges, producers)
    }
}

/// Applies the batches in the first `size` bytes of a segment, from the end of `producers` up to
/// the offset `until`.
fn replay_rest(
    segment: &Segment,
    size: u64,
    until: i64,
    damaged_ranges: &[DamagedRange],
    producers: &mut ProducerState,
) -> Result<()> {
    // The lookup skips the damage before the first intact batch, so the replay would not notice it.
    let from = producers.end_offset();
    producers.has_skipped_damage |= damaged_ranges.iter().any(|range| {
        range.segment_base == segment.base_offset()
            && range.first_offset < until
            && range.next_offset > from
    });

    let Some(first) = segment.find(from, size, damaged_ranges, Blocking::Allowed)? else {
        return Ok(());
    };
    replay_around(
        segment,
        first.position..size,
        until,
        damaged_ranges,
        producers,
        &mut Vec::new(),
    )
}

/// Returns the producer state at the start of the last of `segments`.
///
/// `is_synced` means that no crash can have lost unsynced records of that segment, so the later
/// snapshots still describe the log. They are then kept: unlike a replay, they include the effects
/// of batches that were damaged later. Otherwise, they are removed.
///
/// `log_start` defaults to the base offset of the first segment. If it is lower, the snapshot at
/// that segment has the producer state after the remote records. If it is higher, the deleted
/// batches may lack markers, so a replay forgets the transactions that they leave open.
pub(super) fn at_last_segment(
    partition_dir: &PartitionDir,
    segments: &[Arc<Segment>],
    damaged_ranges: &mut Vec<DamagedRange>,
    is_synced: bool,
    log_start: Option<i64>,
) -> Result<ProducerState> {
    let first_base = segments.first().map_or(0, |first| first.base_offset());
    let last_base = segments.last().map_or(0, |last| last.base_offset());

    // The replay deletes each snapshot after `last_base` that it knows of. To keep these files,
    // leave them out of its list.
    let mut snapshots = offsets_of(partition_dir, FileKind::Snapshot)?;
    if is_synced {
        snapshots.retain(|offset| *offset <= last_base);
    }

    let mut source = Source {
        dir: partition_dir,
        segments,
        damaged_ranges,
        log_start: log_start.unwrap_or(first_base),
        snapshots: &mut snapshots,
    };
    source.producers_at(last_base, |_, _| Ok(()))
}

/// Applies a batch to the producer state. Returns the transaction that it aborts. `bytes` is only
/// needed for control batches.
pub(super) fn apply_batch(
    producers: &mut ProducerState,
    header: &BatchHeader,
    bytes: &[u8],
) -> Option<AbortedTxn> {
    let marker = match Marker::of(header, bytes) {
        Ok(marker) => marker,
        Err(error) => {
            tracing::warn!(offset = header.base_offset, %error, "skipped invalid control batch");
            return None;
        }
    };

    let aborted = producers.aborted_by(header, marker);
    producers.apply(header, marker);
    aborted
}

/// Applies the batches at `positions` that end before the offset `until`, and adds the aborted
/// transactions to `aborts`.
pub(super) fn replay(
    segment: &Segment,
    positions: Range<u64>,
    until: i64,
    producers: &mut ProducerState,
    aborts: &mut Vec<AbortedTxn>,
    mut on_batch: impl FnMut(&PositionedBatch) -> Result<()>,
) -> Result<()> {
    if positions.is_empty() {
        return Ok(());
    }

    let file = segment.open_log()?;
    let failed = |error| segment.walk_failed(error);
    let mut walk = BatchIter::headers(&file, positions.start, positions.end);
    while let Some(positioned) = walk.next_header().transpose().map_err(failed)?
        && positioned.batch.last_offset() < until
    {
        on_batch(&positioned)?;

        if let AnyBatch::Current(header) = positioned.batch {
            let needed_bytes = if header.is_control() {
                header.size_bytes()
            } else {
                0
            };
            let bytes = walk.front(&positioned, needed_bytes).map_err(failed)?;
            aborts.extend(apply_batch(producers, &header, bytes));
        }
    }
    Ok(())
}

/// Like [`replay`], for positions that may contain damaged ranges.
pub(super) fn replay_around(
    segment: &Segment,
    positions: Range<u64>,
    until: i64,
    damaged_ranges: &[DamagedRange],
    producers: &mut ProducerState,
    aborts: &mut Vec<AbortedTxn>,
) -> Result<()> {
    let ranges_ahead = damaged_ranges.iter().filter(|range| {
        range.segment_base == segment.base_offset() && range.position >= positions.start
    });

    let mut intact_from = positions.start;
    for range in ranges_ahead {
        let intact = intact_from..range.position;
        replay(segment, intact, until, producers, aborts, |_| Ok(()))?;
        // The damage starts after the requested offsets, so the state lacks nothing.
        if range.first_offset >= until {
            return Ok(());
        }

        intact_from = range.end;
        producers.has_skipped_damage = true;
    }

    let intact = intact_from..positions.end;
    replay(segment, intact, until, producers, aborts, |_| Ok(()))
}
