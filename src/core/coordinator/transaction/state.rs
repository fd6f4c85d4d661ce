//! Transaction states, and the state of one transactional id as stored in its record.
//!
//! Each transition returns a new `Transaction`. The coordinator writes it as a record, and replaces
//! the current state when that record is committed.
//!
//! A producer *session* starts with InitProducerId. A transaction is *prepared* when its outcome is
//! decided, and *complete* when all its partitions have the marker. A *bump* is an increment of the
//! producer epoch. A producer id without epochs left is *exhausted*, and is *rotated*: replaced by
//! a new id with epoch 0.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::records::RecordError;
pub use crate::records::transaction::State;
use crate::records::transaction::{TransactionPartitions, TransactionValue};

pub const NO_PRODUCER_ID: i64 = -1;
pub const NO_PRODUCER_EPOCH: i16 = -1;

/// Timeout of a two-phase commit transaction, which the coordinator never aborts.
pub(super) const NO_TIMEOUT_MS: i32 = i32::MAX;

/// Start time before the first transaction of a producer session.
const NO_START_MS: i64 = -1;

/// Highest epoch for clients. The coordinator needs one more to fence the producer.
pub(super) const CLIENT_EPOCH_MAX: i16 = i16::MAX - 1;

/// Since this `transaction.version`, the producer epoch is incremented at the end of each
/// transaction (KIP-890).
pub const EPOCH_BUMP_VERSION: i16 = 2;

/// States that are valid filters of ListTransactions but never match, because Kafka only uses them
/// temporarily.
pub(super) const TRANSIENT_STATES: [&str; 2] = ["Dead", "PrepareEpochFence"];

/// Partitions of a transaction, by topic.
pub type Partitions = BTreeMap<Arc<str>, BTreeSet<i32>>;

/// The epochs of the producer id are exhausted, and the caller has passed no unused id.
#[derive(Debug)]
pub struct NeedsProducerId;

/// State of one transactional id.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Transaction {
    pub producer_id: i64,
    /// Producer id before the last transition. Identifies retries by a producer whose epochs were
    /// exhausted.
    pub previous_producer_id: i64,
    /// Producer id to use after this transaction, because the epochs of the current one are
    /// exhausted.
    pub next_producer_id: i64,
    pub producer_epoch: i16,
    /// Epoch before the last increment that the producer requested. It identifies a retry after a
    /// lost response (KIP-360). Not persisted.
    pub last_producer_epoch: i16,

    pub timeout_ms: i32,
    pub state: State,
    /// In a Prepare state, only the partitions that have not received their marker yet.
    pub partitions: Arc<Partitions>,
    /// Wall clock time at which the last transaction started.
    pub start_ms: i64,
    pub last_update_ms: i64,
    /// The `transaction.version` of the client that runs the transaction.
    pub client_version: i16,
}

impl Transaction {
    /// Creates the state of a new transactional id. Its first epoch will be 0.
    pub fn new(producer_id: i64, timeout_ms: i32, now_ms: i64) -> Self {
        Self {
            producer_id,
            previous_producer_id: NO_PRODUCER_ID,
            next_producer_id: NO_PRODUCER_ID,
            producer_epoch: NO_PRODUCER_EPOCH,
            last_producer_epoch: NO_PRODUCER_EPOCH,
            timeout_ms,
            state: State::Empty,
            partitions: Arc::default(),
            start_ms: NO_START_MS,
            last_update_ms: now_ms,
            client_version: 0,
        }
    }

    pub fn is_epoch_exhausted(&self) -> bool {
        is_exhausted(self.producer_epoch)
    }

    /// Returns whether the transaction has timed out. Two-phase commit transactions have no
    /// timeout.
    pub fn has_timed_out(&self, now_ms: i64) -> bool {
        self.deadline_ms()
            .is_some_and(|deadline_ms| deadline_ms < now_ms)
    }

    /// Returns the time at which the transaction times out.
    pub fn deadline_ms(&self) -> Option<i64> {
        let is_limited = self.state == State::Ongoing && self.timeout_ms != NO_TIMEOUT_MS;
        is_limited.then(|| self.start_ms.saturating_add(self.timeout_ms.into()))
    }

    /// Returns the state for a new producer session with the given epoch.
    pub fn initialized(&self, epoch: i16, last_epoch: i16, timeout_ms: i32, now_ms: i64) -> Self {
        debug_assert!(
            self.state != State::Ongoing && !self.state.is_prepared(),
            "a producer session must not start before the last transaction is complete"
        );
        debug_assert!(
            epoch <= CLIENT_EPOCH_MAX,
            "the coordinator must keep one epoch to fence the producer"
        );

        Self {
            producer_epoch: epoch,
            last_producer_epoch: last_epoch,
            timeout_ms,
            partitions: Arc::default(),
            start_ms: NO_START_MS,
            last_update_ms: now_ms,
            ..self.next(State::Empty)
        }
    }

    /// Returns the state for a new producer session with a new producer id, because the epochs of
    /// the old one are exhausted.
    pub fn rotated(&self, producer_id: i64, last_epoch: i16, timeout_ms: i32, now_ms: i64) -> Self {
        Self {
            producer_id,
            ..self.initialized(0, last_epoch, timeout_ms, now_ms)
        }
    }

    /// Returns the state with the added partitions. This starts a transaction if none is ongoing.
    pub fn with_partitions(&self, added: &Partitions, client_version: i16, now_ms: i64) -> Self {
        debug_assert!(
            !self.state.is_prepared(),
            "a prepared transaction must not get more partitions"
        );

        let mut partitions = self.partitions.clone();
        let all = Arc::make_mut(&mut partitions);
        for (topic, indexes) in added {
            all.entry(topic.clone()).or_default().extend(indexes);
        }

        // No marker would ever remove a topic without partitions, so the transaction could not
        // complete.
        all.retain(|_, indexes| !indexes.is_empty());

        Self {
            partitions,
            start_ms: self.ongoing_start_ms().unwrap_or(now_ms),
            last_update_ms: now_ms,
            client_version,
            ..self.next(State::Ongoing)
        }
    }

    /// Returns the prepared state for `transaction.version` 0 and 1, in which the end of a
    /// transaction keeps the epoch. A caller that fences the producer increments the epoch itself.
    pub fn prepared(&self, committed: bool, now_ms: i64) -> Self {
        debug_assert!(
            self.state == State::Ongoing,
            "without an epoch bump, only an ongoing transaction can end"
        );

        Self {
            last_update_ms: now_ms,
            client_version: 0,
            next_producer_id: NO_PRODUCER_ID,
            ..self.next(State::prepared(committed))
        }
    }

    /// Returns the prepared state with the next epoch (KIP-890). If no partition was added, the
    /// start time is set now. `fresh_producer_id` is only used if the epochs are exhausted.
    pub fn prepared_with_bump(
        &self,
        committed: bool,
        fresh_producer_id: Option<i64>,
        version: i16,
        now_ms: i64,
    ) -> Result<Self, NeedsProducerId> {
        debug_assert!(
            !self.state.is_prepared(),
            "the outcome of a prepared transaction must not change"
        );
        debug_assert!(
            self.state == State::Ongoing || !committed,
            "only an ongoing transaction can commit"
        );

        let next_producer_id = if self.is_epoch_exhausted() {
            fresh_producer_id.ok_or(NeedsProducerId)?
        } else {
            NO_PRODUCER_ID
        };

        Ok(Self {
            producer_epoch: self.producer_epoch.saturating_add(1),
            last_producer_epoch: self.producer_epoch,
            next_producer_id,
            start_ms: self.ongoing_start_ms().unwrap_or(now_ms),
            last_update_ms: now_ms,
            client_version: version,
            ..self.next(State::prepared(committed))
        })
    }

    /// Returns the completed state, after all partitions have received the marker.
    pub fn completed(&self, now_ms: i64) -> Self {
        debug_assert!(
            self.state.is_prepared(),
            "only a prepared transaction can complete"
        );

        // The markers needed the old producer id, so the next one only takes effect now.
        let rotates_producer_id =
            self.client_version >= EPOCH_BUMP_VERSION && self.next_producer_id != NO_PRODUCER_ID;
        let (producer_id, producer_epoch) = if rotates_producer_id {
            (self.next_producer_id, 0)
        } else {
            (self.producer_id, self.producer_epoch)
        };

        let state = match self.state {
            State::PrepareCommit => State::CompleteCommit,
            _ => State::CompleteAbort,
        };

        Self {
            producer_id,
            producer_epoch,
            next_producer_id: NO_PRODUCER_ID,
            partitions: Arc::default(),
            last_update_ms: now_ms,
            ..self.next(state)
        }
    }

    /// Returns whether all the given partitions are part of the transaction.
    pub fn contains(&self, partitions: &Partitions) -> bool {
        partitions
            .iter()
            .all(|(topic, indexes)| match self.partitions.get(topic) {
                Some(added) => indexes.is_subset(added),
                None => indexes.is_empty(),
            })
    }

    /// Returns whether the transition to `next` is valid. A transaction completes only after all
    /// its markers are written.
    pub(super) fn may_change_to(&self, next: State) -> bool {
        match self.state {
            State::PrepareCommit => next == State::CompleteCommit && self.partitions.is_empty(),
            State::PrepareAbort => next == State::CompleteAbort && self.partitions.is_empty(),
            State::Ongoing => next == State::Ongoing || next.is_prepared(),
            // No transaction is open. With KIP-890, a producer may still abort, because it does not
            // know whether its first partition was added.
            _ => matches!(next, State::Empty | State::Ongoing | State::PrepareAbort),
        }
    }

    /// Returns the start time if a transaction is ongoing.
    fn ongoing_start_ms(&self) -> Option<i64> {
        (self.state == State::Ongoing).then_some(self.start_ms)
    }

    /// Returns a copy in the given state, as the basis of a transition.
    fn next(&self, state: State) -> Self {
        Self {
            previous_producer_id: self.producer_id,
            state,
            ..self.clone()
        }
    }
}

/// Returns whether this is the last epoch that a client may use.
pub(super) fn is_exhausted(epoch: i16) -> bool {
    epoch >= CLIENT_EPOCH_MAX
}

impl TryFrom<TransactionValue> for Transaction {
    type Error = RecordError;

    fn try_from(value: TransactionValue) -> Result<Self, RecordError> {
        let status = value.transaction_status;
        let state = State::from_number(status).ok_or(RecordError::UnknownStatus(status))?;

        let mut partitions = Partitions::new();
        for topic in value.transaction_partitions.into_iter().flatten() {
            partitions
                .entry(topic.topic.into())
                .or_default()
                .extend(topic.partition_ids);
        }
        // No marker would ever remove a topic without partitions, so the transaction could not
        // complete.
        partitions.retain(|_, indexes| !indexes.is_empty());

        Ok(Self {
            producer_id: value.producer_id,
            previous_producer_id: value.previous_producer_id,
            next_producer_id: value.next_producer_id,
            producer_epoch: value.producer_epoch,
            last_producer_epoch: NO_PRODUCER_EPOCH,
            timeout_ms: value.transaction_timeout_ms,
            state,
            partitions: Arc::new(partitions),
            start_ms: value.transaction_start_timestamp_ms,
            last_update_ms: value.transaction_last_update_timestamp_ms,
            client_version: value.client_transaction_version,
        })
    }
}

impl From<&Transaction> for TransactionValue {
    fn from(transaction: &Transaction) -> Self {
        let topic = |(topic, indexes): (&Arc<str>, &BTreeSet<i32>)| TransactionPartitions {
            topic: topic.to_string(),
            partition_ids: indexes.iter().copied().collect(),
        };

        let transaction_partitions = match transaction.state {
            State::Empty => None,
            _ => Some(transaction.partitions.iter().map(topic).collect()),
        };

        Self {
            producer_id: transaction.producer_id,
            previous_producer_id: transaction.previous_producer_id,
            next_producer_id: transaction.next_producer_id,
            producer_epoch: transaction.producer_epoch,
            next_producer_epoch: NO_PRODUCER_EPOCH,
            transaction_timeout_ms: transaction.timeout_ms,
            transaction_status: transaction.state as i8,
            transaction_partitions,
            transaction_last_update_timestamp_ms: transaction.last_update_ms,
            transaction_start_timestamp_ms: transaction.start_ms,
            client_transaction_version: transaction.client_version,
        }
    }
}
