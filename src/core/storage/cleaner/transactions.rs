//! Finds aborted transactions, and transaction markers that are no longer needed, while a
//! compaction reads the log.
//!
//! A marker can be removed if the compaction found no batch of its transaction. Records of aborted
//! transactions are removed immediately. The transaction keeps its entry in the transaction index
//! if such records were found.

use std::collections::{HashMap, HashSet, VecDeque};

use crate::batch::BatchHeader;
use crate::batch::control::EndTxn;
use crate::txn_index::AbortedTxn;

#[derive(Default)]
pub(super) struct TransactionsInPass {
    /// Aborted transactions that start after the current position, by first offset.
    upcoming: VecDeque<AbortedTxn>,
    /// The current aborted transaction of each producer. The flag is set once a batch of the
    /// transaction was found.
    aborted: HashMap<i64, (AbortedTxn, bool)>,
    /// Producers for which a batch of a committed transaction was found.
    committed: HashSet<i64>,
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

impl TransactionsInPass {
    /// Adds the aborted transactions that overlap the next segment.
    pub fn expect(&mut self, mut aborted: Vec<AbortedTxn>) {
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
            Some((_, is_met)) => {
                *is_met = true;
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
                Some((txn, true)) => MarkerUse::NeededWithIndex(txn),
                _ => MarkerUse::NotNeeded,
            },
            Some(EndTxn::Commit) if self.committed.remove(&header.producer_id) => MarkerUse::Needed,
            Some(EndTxn::Commit) | None => MarkerUse::NotNeeded,
        }
    }

    fn begin_up_to(&mut self, offset: i64) {
        while let Some(txn) = self.upcoming.front()
            && txn.first_offset <= offset
        {
            let txn = *txn;
            self.upcoming.pop_front();
            self.aborted.entry(txn.producer_id).or_insert((txn, false));
        }
    }
}
