//! Producer state of a partition, to detect duplicates, fence old producers, and track open
//! transactions.
//!
//! ```text
//!          check (rules of entry.rs)        apply (after the bytes are written)
//!  batch ----------------------------> ok --------------------------------------> entries
//!          duplicate: original offsets      transactional data: `ongoing`
//!                                           marker: `ongoing` -> `ending`, until it
//!                                           is below the high watermark
//! ```
//! The last stable offset is the first offset of the oldest transaction in `ongoing` or `ending`,
//! or the high watermark. The state is rebuilt from the latest `.snapshot` and the following
//! batches.
//!
//! A *marker* is the control batch that commits or aborts a transaction. A transaction is
//! *verified* if its coordinator has confirmed that it includes this partition (KIP-890). A
//! *replay* rebuilds the state by applying the batches of the log.

mod entry;
mod error;
mod snapshot;
mod verification;

use std::collections::{BTreeMap, HashMap};
use std::ops::Range;

pub use entry::{AppendOrigin, BatchMark, Marker, ProducerEntry};
pub use error::ProducerError;
pub use snapshot::{SnapshotError, decode as decode_snapshot, only_open_transactions};
pub(crate) use verification::Verifications;
pub use verification::{TransactionStart, VerificationGuard};

use crate::batch::BatchHeader;
use crate::batch::control::EndTxn;
use crate::batch::header::NO_LEADER_EPOCH;
use crate::txn_index::AbortedTxn;

/// The producers of a partition and their transactions.
#[derive(Default)]
pub struct ProducerState {
    entries: HashMap<i64, ProducerEntry>,
    /// Open transactions: first offset to producer id.
    ongoing: BTreeMap<i64, i64>,
    /// Completed transactions whose marker is not below the high watermark: first offset to marker
    /// offset.
    ending: BTreeMap<i64, i64>,

    /// All batches below this offset have been applied to this state.
    end_offset: i64,
    /// Whether a replay has skipped damaged batches since the state was loaded from a snapshot.
    pub(crate) has_skipped_damage: bool,
}

impl ProducerState {
    /// Loads a snapshot taken at log end offset `offset`.
    pub fn from_snapshot(bytes: &[u8], offset: i64) -> Result<Self, SnapshotError> {
        let mut state = Self {
            end_offset: offset,
            ..Self::default()
        };

        for entry in snapshot::decode(bytes)? {
            if let Some(first) = entry.txn_first_offset {
                state.ongoing.insert(first, entry.producer_id);
            }
            state.entries.insert(entry.producer_id, entry);
        }
        Ok(state)
    }

    /// Returns the content of a `.snapshot` file, with the producers in the order of their ids.
    pub fn to_snapshot(&self) -> Vec<u8> {
        let mut entries: Vec<&ProducerEntry> = self.entries.values().collect();
        entries.sort_unstable_by_key(|entry| entry.producer_id);
        snapshot::encode(&entries)
    }

    pub fn end_offset(&self) -> i64 {
        self.end_offset
    }

    pub fn set_end_offset(&mut self, offset: i64) {
        self.end_offset = offset;
    }

    pub fn get(&self, producer_id: i64) -> Option<&ProducerEntry> {
        self.entries.get(&producer_id)
    }

    pub fn count(&self) -> usize {
        self.entries.len()
    }

    /// Returns the timestamp of the last batch of the oldest open transaction.
    pub fn oldest_transaction_timestamp_ms(&self) -> Option<i64> {
        let producer_id = self.ongoing.values().next()?;
        let entry = self.get(*producer_id)?;
        Some(entry.last_timestamp_ms)
    }

    pub fn entries(&self) -> impl Iterator<Item = &ProducerEntry> {
        self.entries.values()
    }

    /// Checks the batch of a producer. Returns the original batch if this one is a duplicate. Only
    /// a verified batch may start a transaction.
    pub fn check(
        &self,
        header: &BatchHeader,
        marker: Option<Marker>,
        origin: AppendOrigin,
        is_verified: bool,
    ) -> Result<Option<BatchMark>, ProducerError> {
        if !header.has_producer_id() {
            return Ok(None);
        }

        let producer_id = header.producer_id;
        let entry = self.entries.get(&producer_id);
        if let Some(marker) = marker {
            if let Some(entry) = entry {
                entry.check_marker(header, marker, origin)?;
            }
            return Ok(None);
        }
        // Other control batches have no sequence and belong to no transaction.
        if header.is_control() {
            return Ok(None);
        }

        // Only clients number their batches, so equal sequences of a coordinator are no retry.
        let duplicate = entry.and_then(|entry| entry.duplicate_of(header));
        if origin.is_client() && duplicate.is_some() {
            return Ok(duplicate);
        }

        let needs_verification = origin.needs_verification()
            && header.is_transactional()
            && self.starts_transaction(producer_id, header.producer_epoch)?;
        if needs_verification && !is_verified {
            return Err(ProducerError::Unverified { producer_id });
        }

        if let Some(entry) = entry {
            entry.check_data(header, origin)?;
        }
        Ok(None)
    }

    /// Returns whether transactional data of the producer would start a transaction.
    pub fn starts_transaction(&self, producer_id: i64, epoch: i16) -> Result<bool, ProducerError> {
        let Some(entry) = self.entries.get(&producer_id) else {
            return Ok(true);
        };
        entry.check_epoch(epoch)?;
        Ok(!entry.has_open_transaction(epoch))
    }

    /// Returns the entry for the transaction index if the batch aborts a transaction. Call it
    /// before [`Self::apply`].
    pub fn aborted_by(&self, header: &BatchHeader, marker: Option<Marker>) -> Option<AbortedTxn> {
        if marker?.kind != EndTxn::Abort {
            return None;
        }

        let first_offset = self.entries.get(&header.producer_id)?.txn_first_offset?;
        // After this abort, the oldest other open transaction limits the last stable offset.
        // Without one, all offsets up to the marker are stable.
        let oldest_other = self.ongoing.keys().find(|first| **first != first_offset);
        Some(AbortedTxn {
            producer_id: header.producer_id,
            first_offset,
            last_offset: header.last_offset(),
            last_stable_offset: oldest_other.copied().unwrap_or(header.next_offset()),
        })
    }

    /// Applies a batch of the log.
    pub fn apply(&mut self, header: &BatchHeader, marker: Option<Marker>) {
        self.end_offset = header.next_offset();
        if !header.has_producer_id() || (header.is_control() && marker.is_none()) {
            return;
        }

        let entry = self
            .entries
            .entry(header.producer_id)
            .or_insert_with(|| ProducerEntry::new(header.producer_id));

        if let Some(marker) = marker {
            if let Some(first_offset) = entry.txn_first_offset {
                self.ongoing.remove(&first_offset);
                self.ending.insert(first_offset, header.last_offset());
            }
            entry.apply_marker(header, marker);
        } else {
            let starts_transaction = entry.apply_data(header);
            if starts_transaction {
                self.ongoing.insert(header.base_offset, header.producer_id);
            }
        }
    }

    /// Completes this replayed state with producers from `later`, the state at the log end.
    ///
    /// A replay cannot restore a producer whose batches are deleted, but that producer can still
    /// send a retry (KIP-360). Its entry is copied if the replay has found no batch of it, and it
    /// has written no data from `end_offset` on.
    pub(crate) fn add_idle_producers(&mut self, later: &Self) {
        for entry in later.entries() {
            let has_later_data = entry
                .last_batch()
                .is_some_and(|batch| batch.last_offset >= self.end_offset);
            if has_later_data {
                continue;
            }

            // A replayed entry stays, unless the replay has seen only a marker of the producer and
            // `later` knows its sequence.
            if let Some(replayed) = self.get(entry.producer_id) {
                let has_only_marker =
                    replayed.last_batch().is_none() && replayed.txn_first_offset.is_none();
                let gains_sequence = has_only_marker && entry.last_batch().is_some();
                if !gains_sequence {
                    continue;
                }
            }

            if let Some(first_offset) = entry.txn_first_offset {
                self.ongoing.insert(first_offset, entry.producer_id);
            }
            self.entries.insert(entry.producer_id, entry.clone());
        }
    }

    /// Forgets the batches that end at `dropped` offsets, so that a retry is not treated as a
    /// duplicate. Producer epochs and transactions do not change.
    ///
    /// A snapshot has only the last batch of each producer. If no batch is left, the sequence
    /// therefore continues after the last one in `replayed`, a state without the dropped batches.
    pub(crate) fn forget_batches(&mut self, dropped: &[Range<i64>], replayed: &Self) {
        let is_dropped = |batch: &BatchMark| {
            let mut ranges = dropped.iter();
            ranges.any(|offsets| offsets.contains(&batch.last_offset))
        };

        for entry in self.entries.values_mut() {
            let Some(last) = entry.last_batch().copied() else {
                continue;
            };
            entry.remove_batches(is_dropped);

            if entry.last_batch().is_none()
                && let Some(earlier) = replayed.get(entry.producer_id)
                && earlier.epoch == entry.epoch
                && let Some(&previous) = earlier.last_batch()
                && previous.last_offset < last.last_offset
            {
                entry.push(previous, NO_LEADER_EPOCH);
            }
        }
    }

    /// Ends the open transactions for which `has_records` returns false. It receives the producer
    /// id and the first offset.
    pub fn retain_transactions(&mut self, has_records: impl Fn(i64, i64) -> bool) {
        self.ongoing
            .retain(|first_offset, producer_id| has_records(*producer_id, *first_offset));

        for entry in self.entries.values_mut() {
            entry.txn_first_offset = entry
                .txn_first_offset
                .filter(|first| self.ongoing.contains_key(first));
        }
    }

    /// Removes completed transactions whose markers are below the high watermark.
    pub fn on_high_watermark(&mut self, high_watermark: i64) {
        self.ending
            .retain(|_, marker_offset| *marker_offset >= high_watermark);
    }

    /// First offset of the oldest unstable transaction.
    pub fn first_unstable_offset(&self) -> Option<i64> {
        let ongoing = self.ongoing.keys().next();
        let ending = self.ending.keys().next();
        [ongoing, ending].into_iter().flatten().min().copied()
    }

    /// Removes producers without an open transaction that were inactive for `expiration_ms`, and
    /// returns their number.
    pub fn expire(&mut self, now_ms: i64, expiration_ms: i64) -> usize {
        let before = self.entries.len();
        self.entries.retain(|_, entry| {
            entry.txn_first_offset.is_some()
                || now_ms.saturating_sub(entry.last_timestamp_ms) < expiration_ms
        });
        before - self.entries.len()
    }
}

#[cfg(test)]
mod tests;
