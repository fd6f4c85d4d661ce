//! Finds aborted transactions, and transaction markers that are no longer needed, while a
//! compaction reads the log.
//!
//! An aborted transaction disappears in steps. The first compaction removes its records, but keeps
//! its marker and its entry in the transaction index. A later compaction finds no batch before the
//! marker. It omits the index entry, and reports the marker as not needed, so that the marker gets
//! a delete horizon. A commit marker is likewise needed until a compaction finds no batch of its
//! transaction.

use std::collections::{HashMap, HashSet, VecDeque};

use crate::batch::BatchHeader;
use crate::batch::control::EndTxn;
use crate::txn_index::AbortedTxn;

/// The transactions at the current position of one pass over the log. The caller registers each
/// batch in the order of the offsets.
#[derive(Default)]
pub(super) struct TransactionTracker {
    /// Aborted transactions that start after the current position, by first offset.
    upcoming: VecDeque<AbortedTxn>,
    /// The current aborted transaction of each producer.
    aborted: HashMap<i64, OngoingAbort>,
    /// Producers for which a batch of a committed transaction was found.
    committed: HashSet<i64>,
}

/// An aborted transaction whose marker the pass has not reached yet.
struct OngoingAbort {
    txn: AbortedTxn,
    /// Whether the pass has found a batch of the transaction.
    has_batch: bool,
}

/// Whether a marker is still needed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum MarkerUse {
    /// The log still contains records of the transaction.
    Needed,
    /// The log still contains records of an aborted transaction, so the new transaction index needs
    /// this entry.
    NeededWithIndex(AbortedTxn),
    NotNeeded,
}

impl TransactionTracker {
    /// Adds the aborted transactions that overlap the next segment.
    pub fn add_aborted(&mut self, mut aborted: Vec<AbortedTxn>) {
        // A transaction that spans several segments is reported for each of them.
        aborted.retain(|txn| !self.upcoming.contains(txn));
        self.upcoming.extend(aborted);
        self.upcoming
            .make_contiguous()
            .sort_unstable_by_key(|txn| txn.first_offset);
    }

    /// Registers a data batch. Returns true if its transaction was aborted.
    pub fn on_data(&mut self, header: &BatchHeader) -> bool {
        self.begin_up_to(header.last_offset());
        if !header.is_transactional() {
            return false;
        }

        match self.aborted.get_mut(&header.producer_id) {
            Some(abort) => {
                abort.has_batch = true;
                true
            }
            None => {
                self.committed.insert(header.producer_id);
                false
            }
        }
    }

    /// Registers a transaction marker. `kind` is `None` for an empty control batch left by an
    /// earlier pass.
    pub fn on_marker(&mut self, header: &BatchHeader, kind: Option<EndTxn>) -> MarkerUse {
        self.begin_up_to(header.last_offset());

        match kind {
            Some(EndTxn::Abort) => match self.aborted.remove(&header.producer_id) {
                Some(abort) if abort.has_batch => MarkerUse::NeededWithIndex(abort.txn),
                _ => MarkerUse::NotNeeded,
            },
            Some(EndTxn::Commit) => {
                let has_batch = self.committed.remove(&header.producer_id);
                if has_batch {
                    MarkerUse::Needed
                } else {
                    MarkerUse::NotNeeded
                }
            }
            None => MarkerUse::NotNeeded,
        }
    }

    /// Moves the transactions that start at or before `offset` from `upcoming` to `aborted`.
    fn begin_up_to(&mut self, offset: i64) {
        while let Some(&txn) = self.upcoming.front()
            && txn.first_offset <= offset
        {
            self.upcoming.pop_front();
            // `add_aborted` receives a transaction once for each segment that it spans. Keep an
            // existing entry, so that `has_batch` is not reset.
            let abort = OngoingAbort {
                txn,
                has_batch: false,
            };
            self.aborted.entry(txn.producer_id).or_insert(abort);
        }
    }
}
