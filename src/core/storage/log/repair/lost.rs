//! Transaction markers that replace lost records (decision 4).
//!
//! Records are *lost* if they are damaged and no replica can supply them. They may have included
//! the marker of a transaction. Without a replacement, that transaction would stay open, and the
//! next marker of its producer would decide its outcome.
//!
//! A `Rewrite` writes the segments that replace damaged ones, and tracks the producer state up to
//! its last batch. At the lost offsets, it decides about each open transaction:
//!
//! - If a transaction index has an abort at a lost offset, that marker is written again.
//! - If the transaction has ended and complete indexes have no abort, it was committed.
//! - If it is known to end after the lost offsets, or the coordinator will resend its marker, it
//!   gets none.
//! - Otherwise, the outcome is unknown and the transaction is aborted.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::ops::Range;

use super::{Result, Rewrite};
use crate::batch::control::{ControlRecord, EndTxn, control_batch};
use crate::batch::{AnyBatch, BatchOptions};
use crate::batch_iter::{BatchIter, DamagedRange};
use crate::error::{CleanError, StorageError};
use crate::log::ProducerSummary;
use crate::log::read::aborted_txns;
use crate::producer_state::{Marker, ProducerEntry};
use crate::reads::Blocking;
use crate::segment::index_of;

/// Marker for a transaction that may have ended in a lost range.
struct LostMarker {
    producer_id: i64,
    producer_epoch: i16,
    record: ControlRecord,
    /// Offset of the original marker, if a transaction index has it.
    offset: Option<i64>,
}

impl Rewrite<'_> {
    /// Replaces lost records by a marker for each open transaction that may have ended there, and
    /// by batches without records.
    ///
    /// Returns whether aborted records stay hidden. That is uncertain if the range has too few
    /// offsets for the markers, or if a transaction may start in the damage of an earlier segment.
    pub fn append_lost(&mut self, offsets: Range<i64>) -> Result<bool> {
        let log = self.log;
        let markers = self.markers_for(&offsets)?;
        let has_room = markers.len() as u64 <= offsets.end.abs_diff(offsets.start);

        // A transaction that starts in the damage of an earlier segment is not in the producer
        // state of the rewrite, and so gets no marker. That can only matter if the partition has
        // transactional producers.
        let is_earlier = |range: &DamagedRange| range.segment_base < self.offsets.start;
        let may_miss_transactions = log.damaged_ranges().iter().any(is_earlier)
            && log
                .active_producers()
                .iter()
                .any(ProducerSummary::is_transactional);

        // A known abort keeps its offset, so that the producer state and the later transaction
        // indexes stay valid. The other markers take the first free offsets, and are omitted if
        // none is left.
        let mut placed: BTreeMap<i64, &LostMarker> = markers
            .iter()
            .filter_map(|marker| Some((marker.offset?, marker)))
            .collect();
        let free_offsets = offsets
            .clone()
            .filter(|offset| !placed.contains_key(offset));
        let unplaced = markers.iter().filter(|marker| marker.offset.is_none());
        let others: Vec<_> = free_offsets.zip(unplaced).collect();
        placed.extend(others);

        let size_bytes = self.size_bytes;
        let mut next_offset = offsets.start;
        for (base_offset, marker) in placed {
            let options = BatchOptions {
                producer_id: marker.producer_id,
                producer_epoch: marker.producer_epoch,
                transactional: true,
                base_offset,
                leader_epoch: log.expected_epoch(base_offset),
                ..BatchOptions::default()
            };
            let records = std::slice::from_ref(&marker.record);

            self.append_empty(next_offset..base_offset)?;
            self.append_built(&control_batch(options, self.now_ms, records))?;
            next_offset = base_offset + 1;
        }
        self.append_empty(next_offset..offsets.end)?;

        // The replacements must not count towards the size. They can be larger than the lost
        // batches, which `finish` would take for a filled offset gap. It would then rebuild the
        // producer state, and lose the outcomes of the transactions in other damaged segments.
        self.size_bytes = size_bytes;

        Ok(has_room && !may_miss_transactions)
    }

    /// Returns the markers for [`Self::append_lost`]. If a transaction continues after the range,
    /// its marker splits it into two. An unknown outcome becomes an abort, because the next marker
    /// of the producer could commit aborted records.
    fn markers_for(&self, offsets: &Range<i64>) -> Result<Vec<LostMarker>> {
        let segments = self.log.segments();
        let first = index_of(&segments, offsets.start);
        // The aborted transactions that span the first lost offset.
        let start = offsets.start;
        let aborted = match aborted_txns(&segments, first, start, start, Blocking::Allowed) {
            // The index is lost with the records, so no outcome is known.
            Err(StorageError::WrongTxnIndex) => None,
            aborted => Some(aborted?),
        };
        // The indexes are complete only if they were built while the lost batches were still
        // readable, and not by a recovery that skipped them.
        let knows_outcomes = aborted.is_some() && !self.log.damage.was_skipped();
        let aborted = aborted.unwrap_or_default();

        // If each batch is synced, a power failure removes no acknowledged marker, so the
        // coordinator sends it again.
        let is_unacknowledged =
            self.log.config().flush_messages == 1 && self.log.was_unsynced(offsets.start);
        let committed_later = if knows_outcomes || is_unacknowledged {
            HashSet::new()
        } else {
            self.committed_after(offsets)?
        };

        let writer = self.log.lock_writer();
        let mut markers = Vec::new();
        for entry in self.open_transactions() {
            // The transaction has ended unless the log still has it open from before the lost
            // offsets.
            let still_open_from = writer
                .producers()
                .get(entry.producer_id)
                .and_then(|current| current.txn_first_offset);
            let has_ended =
                knows_outcomes && still_open_from.is_none_or(|first| first >= offsets.start);

            let abort = aborted
                .iter()
                .find(|txn| txn.producer_id == entry.producer_id);
            let (kind, offset) = match abort {
                // The transaction index has the lost abort marker.
                Some(txn) if offsets.contains(&txn.last_offset) => {
                    (EndTxn::Abort, Some(txn.last_offset))
                }
                // The transaction has ended, and a complete index has no abort for it.
                None if has_ended => (EndTxn::Commit, None),
                // The transaction ends after the lost offsets, or the coordinator resends its
                // marker.
                _ if knows_outcomes || is_unacknowledged => continue,
                _ if committed_later.contains(&entry.producer_id) => continue,
                // The outcome is unknown.
                _ => (EndTxn::Abort, None),
            };

            markers.push(LostMarker {
                producer_id: entry.producer_id,
                producer_epoch: entry.epoch,
                record: ControlRecord::EndTxn {
                    kind,
                    // The entry has -1 before the first marker of the producer.
                    coordinator_epoch: entry.coordinator_epoch.max(0),
                },
                offset,
            });
        }

        markers.sort_by_key(|marker| marker.producer_id);
        Ok(markers)
    }

    /// Returns the producers that have an open transaction after the last appended batch.
    fn open_transactions(&self) -> impl Iterator<Item = &ProducerEntry> {
        self.producers
            .entries()
            .filter(|entry| entry.txn_first_offset.is_some())
    }

    /// Returns the producers whose open transaction provably spans the lost `offsets` and is
    /// committed.
    ///
    /// The proof is a later batch with the epoch of the transaction, followed by a commit marker
    /// with the next epoch. Only transaction version 2 writes that, and it has one transaction for
    /// each epoch (KIP-890). The marker alone proves nothing: an older producer may have aborted,
    /// raised its epoch and started another transaction in the lost range.
    fn committed_after(&self, offsets: &Range<i64>) -> Result<HashSet<i64>> {
        // The producer epochs of the transactions whose end has not been seen yet.
        let mut epochs: HashMap<i64, i16> = self
            .open_transactions()
            .map(|entry| (entry.producer_id, entry.epoch))
            .collect();
        // The producers that have a later batch with that epoch.
        let mut continued = HashSet::new();
        let mut committed = HashSet::new();
        let mut next_offset = offsets.end;

        let segments = self.log.segments();
        for segment in segments.iter().skip(index_of(&segments, offsets.start)) {
            let (size, _) = self.log.extent_of(segment).ok_or(CleanError::Aborted)?;
            let damaged_ranges = self.log.damage_in(segment);
            // Start after the damaged range with the lost offsets. Later segments are read from
            // their start.
            let position = damaged_ranges
                .iter()
                .filter(|range| range.first_offset <= offsets.start)
                .map(|range| range.end)
                .max()
                .unwrap_or(0);

            let file = segment.open_log()?;
            let failed = |error| segment.walk_failed(error);
            let mut walk =
                BatchIter::headers(&file, position, size).skipping_damage(damaged_ranges);

            while let Some(positioned) = walk.next_header().transpose().map_err(failed)? {
                if epochs.is_empty() {
                    return Ok(committed);
                }

                // Other missing offsets may have had a marker, too.
                if positioned.first_offset() != next_offset {
                    continued.clear();
                }
                next_offset = positioned.batch.next_offset();

                let AnyBatch::Current(header) = positioned.batch else {
                    continue;
                };
                let Some(&epoch) = epochs.get(&header.producer_id) else {
                    continue;
                };
                if !header.is_control() && header.producer_epoch == epoch {
                    continued.insert(header.producer_id);
                    continue;
                }

                // A marker or another epoch ends the transaction, so this batch decides about the
                // proof.
                epochs.remove(&header.producer_id);
                let has_next_epoch = epoch.checked_add(1) == Some(header.producer_epoch);
                if header.is_control() && has_next_epoch && continued.contains(&header.producer_id)
                {
                    let bytes = walk
                        .front(&positioned, header.size_bytes())
                        .map_err(failed)?;
                    let marker = Marker::of(&header, bytes).ok().flatten();
                    if marker.is_some_and(|marker| marker.kind == EndTxn::Commit) {
                        committed.insert(header.producer_id);
                    }
                }
            }
        }
        Ok(committed)
    }
}
