//! Transaction verification (KIP-890): the coordinator must confirm a transaction before its first
//! batch is appended.
//!
//! ```text
//!  first batch ──► start: new guard ──► coordinator confirms ──► append with the guard
//!                    │                                                         │
//!                    └─ a marker invalidates the guard ──► append is rejected ◄┘
//! ```
//! A *guard* is a token that the leader creates before it asks the coordinator, and that the append
//! must present afterwards. If a marker ends the transaction in between, the late batch would open
//! a transaction that no coordinator ever ends. The marker therefore invalidates the guard.
//!
//! Guards are unique, so a response for an earlier transaction cannot open another one. The state
//! is only in memory; after a restart, clients retry and the verification starts again.

use std::collections::HashMap;
use std::collections::hash_map::Entry;

use super::error::ProducerError;
use crate::batch::BatchHeader;

/// Maximum number of producers with a pending verification per partition. Without a limit, clients
/// could fill the memory by using arbitrary producer ids.
const PENDING_MAX: usize = 10_000;

/// Proof that a transaction was verified. Valid until a batch or marker of the transaction is
/// written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VerificationGuard(u64);

/// First batch of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TransactionStart {
    pub producer_id: i64,
    pub producer_epoch: i16,
    /// −1 for offset commits, which have no sequence.
    pub base_sequence: i32,
    /// The producer raises its epoch with every transaction (`transaction.version` 2).
    pub raises_epoch: bool,
}

/// Pending verifications.
#[derive(Debug)]
pub(crate) struct Verifications {
    pending: HashMap<i64, Pending>,
    last_guard: u64,
}

/// The verification that a producer has started.
#[derive(Debug)]
struct Pending {
    guard: VerificationGuard,
    epoch: i16,
    /// Lowest sequence waiting for verification. The client sends the batch again if verification
    /// fails, so later batches must not be written before it.
    lowest_sequence: i32,
    raises_epoch: bool,
    since_ms: i64,
}

impl Verifications {
    /// Numbers the guards from `seed`, so that guards of a deleted log are not valid for the log
    /// that replaces it.
    pub fn new(seed: u64) -> Self {
        Self {
            pending: HashMap::new(),
            last_guard: seed,
        }
    }

    /// Returns the guard of a new or pending verification.
    pub fn start(&mut self, start: &TransactionStart, now_ms: i64) -> VerificationGuard {
        if self.pending.len() >= PENDING_MAX && !self.pending.contains_key(&start.producer_id) {
            self.remove_oldest();
        }

        match self.pending.entry(start.producer_id) {
            Entry::Occupied(mut entry) => {
                let pending = entry.get_mut();
                // Several batches in flight share one verification. Sequences restart with a new
                // epoch, and a batch of an older epoch changes nothing.
                if start.producer_epoch > pending.epoch {
                    pending.epoch = start.producer_epoch;
                    pending.lowest_sequence = start.base_sequence;
                } else if start.producer_epoch == pending.epoch {
                    pending.lowest_sequence = pending.lowest_sequence.min(start.base_sequence);
                }
                pending.guard
            }

            Entry::Vacant(entry) => {
                self.last_guard = self.last_guard.wrapping_add(1);
                let pending = entry.insert(Pending {
                    guard: VerificationGuard(self.last_guard),
                    epoch: start.producer_epoch,
                    lowest_sequence: start.base_sequence,
                    raises_epoch: start.raises_epoch,
                    since_ms: now_ms,
                });
                pending.guard
            }
        }
    }

    /// Returns whether `guard` is that of the pending verification of the producer.
    pub fn is_guarded_by(&self, producer_id: i64, guard: Option<VerificationGuard>) -> bool {
        let pending = self.pending.get(&producer_id).map(|pending| pending.guard);
        pending.is_some() && pending == guard
    }

    /// Checks the sequence of a batch before it is written. `last_sequence` is −1 for an unknown
    /// producer.
    pub fn check_sequence(
        &self,
        header: &BatchHeader,
        last_sequence: i32,
    ) -> Result<(), ProducerError> {
        let Some(pending) = self.pending.get(&header.producer_id) else {
            return Ok(());
        };

        // With `transaction.version` 2, the first batch of a transaction has sequence 0, also for
        // an unknown producer.
        let must_be_first = pending.raises_epoch && last_sequence < 0;
        let found = header.base_sequence;
        if (must_be_first && found != 0) || found > pending.lowest_sequence {
            return Err(ProducerError::OutOfOrderSequence {
                producer_id: header.producer_id,
                found,
                last: last_sequence,
            });
        }
        Ok(())
    }

    /// Called after a transactional batch or a marker was written.
    pub fn record_written(&mut self, header: &BatchHeader) {
        let Entry::Occupied(entry) = self.pending.entry(header.producer_id) else {
            return;
        };

        // With `transaction.version` 2, a marker has the epoch of the next transaction. A pending
        // verification with that epoch belongs to the next transaction and is kept.
        let pending = entry.get();
        let is_of_next_transaction =
            pending.raises_epoch && header.is_control() && header.producer_epoch == pending.epoch;
        if !is_of_next_transaction {
            entry.remove();
        }
    }

    /// Removes the verifications that started at least `expiration_ms` ago.
    pub fn expire(&mut self, now_ms: i64, expiration_ms: i64) {
        self.pending
            .retain(|_, pending| now_ms.saturating_sub(pending.since_ms) < expiration_ms);
    }

    fn remove_oldest(&mut self) {
        let oldest = self
            .pending
            .iter()
            .min_by_key(|(_, pending)| pending.since_ms);
        if let Some((&producer_id, _)) = oldest {
            self.pending.remove(&producer_id);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn start(producer_id: i64, epoch: i16, sequence: i32) -> TransactionStart {
        TransactionStart {
            producer_id,
            producer_epoch: epoch,
            base_sequence: sequence,
            raises_epoch: true,
        }
    }

    #[test]
    fn the_list_of_verifications_is_bounded() {
        let mut verifications = Verifications::new(7);
        let first = verifications.start(&start(0, 0, 0), 0);
        for producer_id in 1..=PENDING_MAX as i64 {
            verifications.start(&start(producer_id, 0, 0), producer_id);
        }

        assert_eq!(verifications.pending.len(), PENDING_MAX);
        assert!(!verifications.is_guarded_by(0, Some(first)));
        assert_ne!(verifications.start(&start(0, 0, 0), 0), first);
        assert_eq!(verifications.pending.len(), PENDING_MAX);
    }

    #[test]
    fn a_verification_that_leads_to_nothing_expires() {
        let mut verifications = Verifications::new(7);
        let guard = verifications.start(&start(1, 0, 0), 1000);

        verifications.expire(1999, 1000);
        assert!(verifications.is_guarded_by(1, Some(guard)));
        verifications.expire(2000, 1000);
        assert!(!verifications.is_guarded_by(1, Some(guard)));
        assert!(!verifications.is_guarded_by(1, None));
    }
}
