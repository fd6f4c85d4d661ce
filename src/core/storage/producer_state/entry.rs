//! State of a producer, and the rules for accepting its batches (KIP-98, KIP-360, KIP-890).
//!
//! A *marker* is the control batch that commits or aborts a transaction. A transaction is
//! *verified* if its coordinator has confirmed that it includes this partition. The
//! `VerificationGuard` is the proof of that confirmation.

#![deny(clippy::indexing_slicing)]

use super::error::ProducerError;
use super::verification::VerificationGuard;
use crate::batch::control::{EndTxn, end_txn_of};
use crate::batch::header::{NO_LEADER_EPOCH, NO_PRODUCER_EPOCH, NO_SEQUENCE};
use crate::batch::{BatchError, BatchHeader};

/// Number of batches remembered per producer to detect duplicates: the maximum number of requests
/// in flight. After a leader change, the last batches of the previous leader epoch are retained in
/// addition, because the client may send them again after the new leader has accepted others.
const BATCHES_MAX: usize = 5;

/// First `transaction.version` in which each transaction raises the producer epoch (KIP-890).
const TRANSACTION_VERSION_2: i16 = 2;

/// Origin of an append. Only batches of clients have sequence numbers; markers are written by
/// transaction coordinators.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AppendOrigin {
    /// A Produce request, or a write to a dead-letter queue.
    Client,
    /// A client with a verified transaction.
    VerifiedClient(VerificationGuard),
    /// A coordinator that writes to its internal topic.
    Coordinator,
    /// A group coordinator with offsets of a verified transaction.
    VerifiedCoordinator(VerificationGuard),
    /// A transaction marker, with the `transaction.version` of the coordinator.
    TxnMarker { transaction_version: i16 },
    /// The leader of the metadata log.
    Raft,
}

impl AppendOrigin {
    pub(crate) fn is_client(self) -> bool {
        matches!(self, Self::Client | Self::VerifiedClient(_))
    }

    /// Returns whether a transaction must be verified with the coordinator before its first batch.
    pub(crate) fn needs_verification(self) -> bool {
        self.is_client() || matches!(self, Self::Coordinator | Self::VerifiedCoordinator(_))
    }

    pub(crate) fn guard(self) -> Option<VerificationGuard> {
        match self {
            Self::VerifiedClient(guard) | Self::VerifiedCoordinator(guard) => Some(guard),
            Self::Client | Self::Coordinator | Self::TxnMarker { .. } | Self::Raft => None,
        }
    }
}

/// Control record that completes a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Marker {
    pub kind: EndTxn,
    pub coordinator_epoch: i32,
}

impl Marker {
    /// Returns the marker in a complete batch, if it has one.
    pub(crate) fn of(header: &BatchHeader, batch: &[u8]) -> Result<Option<Self>, BatchError> {
        let end_txn = end_txn_of(header, batch)?;
        Ok(end_txn.map(|(kind, coordinator_epoch)| Self {
            kind,
            coordinator_epoch,
        }))
    }
}

/// Remembered sequence and offsets of a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BatchMark {
    pub last_sequence: i32,
    pub last_offset: i64,
    pub offset_delta: i32,
    pub timestamp_ms: i64,
}

impl BatchMark {
    pub fn first_offset(&self) -> i64 {
        self.last_offset - i64::from(self.offset_delta)
    }

    /// Sequences wrap from 2^31 − 1 to 0.
    pub fn first_sequence(&self) -> i32 {
        let first = i64::from(self.last_sequence) - i64::from(self.offset_delta);
        (first & i64::from(i32::MAX)) as i32
    }
}

/// The state of one producer in a partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProducerEntry {
    pub producer_id: i64,
    pub epoch: i16,
    /// −1 before the first marker.
    pub coordinator_epoch: i32,
    /// Maximum timestamp of the last batch or marker, which determines the expiry of the producer.
    pub last_timestamp_ms: i64,
    /// First offset of the open transaction.
    pub txn_first_offset: Option<i64>,

    /// Last batches of the current producer epoch, the oldest first. The first `batches_before` are
    /// from earlier leader epochs, and the rest from `leader_epoch`.
    batches: Vec<BatchMark>,
    /// Leader epoch of the last batch.
    leader_epoch: i32,
    /// Number of entries in `batches` that were written in earlier leader epochs.
    batches_before: u8,
}

impl ProducerEntry {
    pub fn new(producer_id: i64) -> Self {
        Self {
            producer_id,
            epoch: NO_PRODUCER_EPOCH,
            coordinator_epoch: -1,
            last_timestamp_ms: -1,
            txn_first_offset: None,
            batches: Vec::new(),
            leader_epoch: NO_LEADER_EPOCH,
            batches_before: 0,
        }
    }

    pub fn last_batch(&self) -> Option<&BatchMark> {
        self.batches.last()
    }

    /// −1 if no batch of the current epoch is known.
    pub fn last_sequence(&self) -> i32 {
        self.last_batch()
            .map_or(NO_SEQUENCE, |batch| batch.last_sequence)
    }

    /// Remembers a batch. Keeps at most [`BATCHES_MAX`] of the current leader epoch, and as many of
    /// earlier ones.
    pub(super) fn push(&mut self, batch: BatchMark, leader_epoch: i32) {
        // The leader has changed. The newest batches become those of earlier epochs.
        if leader_epoch != self.leader_epoch {
            self.leader_epoch = leader_epoch;
            let surplus = self.batches.len().saturating_sub(BATCHES_MAX);
            self.batches.drain(..surplus);
            self.batches_before = self.batches.len() as u8;
        }

        // Evict the oldest batch of the current leader epoch, never one of an earlier epoch.
        let before = usize::from(self.batches_before);
        if self.batches.len() == before + BATCHES_MAX {
            self.batches.remove(before);
        }
        self.batches.push(batch);

        debug_assert!(
            before <= BATCHES_MAX,
            "too many batches of earlier leader epochs are remembered"
        );
        debug_assert!(
            self.batches.len() <= before + BATCHES_MAX,
            "too many batches of the current leader epoch are remembered"
        );
    }

    /// Forgets the selected batches.
    pub(super) fn remove_batches(&mut self, is_selected: impl Fn(&BatchMark) -> bool) {
        let before = self.batches.iter().take(usize::from(self.batches_before));
        self.batches_before = before.filter(|batch| !is_selected(batch)).count() as u8;
        self.batches.retain(|batch| !is_selected(batch));
    }

    /// Returns whether data with this epoch continues an open transaction.
    pub(super) fn has_open_transaction(&self, epoch: i16) -> bool {
        self.txn_first_offset.is_some() && self.epoch == epoch
    }

    /// Fails if the producer was fenced by a later epoch.
    pub(super) fn check_epoch(&self, epoch: i16) -> Result<(), ProducerError> {
        if epoch < self.epoch {
            return Err(self.invalid_epoch(epoch));
        }
        Ok(())
    }

    /// Checks a batch that is neither a control batch nor a duplicate.
    pub(super) fn check_data(
        &self,
        header: &BatchHeader,
        origin: AppendOrigin,
    ) -> Result<(), ProducerError> {
        self.check_epoch(header.producer_epoch)?;
        if origin.is_client() {
            self.check_sequence(header)?;
        }

        if self.txn_first_offset.is_some() && !header.is_transactional() {
            return Err(ProducerError::InvalidTxnState {
                producer_id: self.producer_id,
            });
        }
        Ok(())
    }

    /// Returns a remembered batch with the same epoch and sequences.
    pub(super) fn duplicate_of(&self, header: &BatchHeader) -> Option<BatchMark> {
        if header.producer_epoch != self.epoch {
            return None;
        }

        let first = header.base_sequence;
        let last = header.last_sequence();
        self.batches
            .iter()
            .find(|batch| batch.first_sequence() == first && batch.last_sequence == last)
            .copied()
    }

    /// Fails unless the batch continues the last sequence, or starts a new epoch with sequence 0.
    fn check_sequence(&self, header: &BatchHeader) -> Result<(), ProducerError> {
        let found = header.base_sequence;
        let last = self.last_sequence();

        // If all records of a producer were deleted, its last sequence is unknown, so it may
        // continue with any sequence.
        let is_in_order = if self.epoch == NO_PRODUCER_EPOCH {
            true
        } else if header.producer_epoch != self.epoch {
            found == 0
        } else {
            found == next_sequence(last)
        };

        if is_in_order {
            return Ok(());
        }

        Err(ProducerError::OutOfOrderSequence {
            producer_id: self.producer_id,
            found,
            last,
        })
    }

    /// Fails if the producer epoch or the coordinator epoch of a marker is outdated.
    pub(super) fn check_marker(
        &self,
        header: &BatchHeader,
        marker: Marker,
        origin: AppendOrigin,
    ) -> Result<(), ProducerError> {
        let raises_epoch = matches!(origin, AppendOrigin::TxnMarker { transaction_version }
            if transaction_version >= TRANSACTION_VERSION_2);

        // With `transaction.version` 2, each marker raises the epoch. A marker with the current
        // epoch is therefore a retry, and is invalid if a new transaction has started. The maximum
        // epoch cannot be raised, so a transaction with this epoch is completed with the same
        // epoch.
        let is_last_epoch = header.producer_epoch == i16::MAX;
        let is_too_old = if raises_epoch && self.txn_first_offset.is_some() && !is_last_epoch {
            header.producer_epoch <= self.epoch
        } else {
            header.producer_epoch < self.epoch
        };

        if is_too_old {
            return Err(self.invalid_epoch(header.producer_epoch));
        }

        if marker.coordinator_epoch < self.coordinator_epoch {
            return Err(ProducerError::CoordinatorFenced {
                producer_id: self.producer_id,
                found: marker.coordinator_epoch,
                current: self.coordinator_epoch,
            });
        }
        Ok(())
    }

    /// Applies a batch of records. Returns true if it starts a transaction.
    pub(super) fn apply_data(&mut self, header: &BatchHeader) -> bool {
        self.adopt_epoch(header.producer_epoch);

        let batch = BatchMark {
            last_sequence: header.last_sequence(),
            last_offset: header.last_offset(),
            offset_delta: header.last_offset_delta,
            timestamp_ms: header.max_timestamp,
        };
        self.push(batch, header.leader_epoch);
        self.last_timestamp_ms = header.max_timestamp;

        let starts_transaction = header.is_transactional() && self.txn_first_offset.is_none();
        if starts_transaction {
            self.txn_first_offset = Some(header.base_offset);
        }
        starts_transaction
    }

    /// Ends the open transaction, if there is one.
    pub(super) fn apply_marker(&mut self, header: &BatchHeader, marker: Marker) {
        self.adopt_epoch(header.producer_epoch);
        self.coordinator_epoch = marker.coordinator_epoch;
        self.last_timestamp_ms = header.max_timestamp;
        self.txn_first_offset = None;
    }

    /// Sequences restart with a new epoch, so earlier batches are dropped.
    fn adopt_epoch(&mut self, epoch: i16) {
        if self.epoch != epoch {
            self.batches.clear();
            self.batches_before = 0;
            self.epoch = epoch;
        }
    }

    fn invalid_epoch(&self, found: i16) -> ProducerError {
        ProducerError::InvalidEpoch {
            producer_id: self.producer_id,
            found,
            current: self.epoch,
        }
    }
}

/// Sequences wrap from 2^31 − 1 to 0.
fn next_sequence(last: i32) -> i32 {
    last.checked_add(1).unwrap_or(0)
}
