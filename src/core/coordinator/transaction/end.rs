//! End of a transaction: by its producer, by a new producer with the same transactional id, or by
//! timeout.
//!
//! A *bump* is an increment of the producer epoch. With `transaction.version` 2, the end of each
//! transaction bumps the epoch. When a producer id has no epochs left, it is *rotated*: the
//! producer continues with a new id and epoch 0. The state machine cannot allocate ids, so it
//! responds with `NeedsProducerId`, and the command is repeated with a `fresh_producer_id`.
//!
//! A transactional id has a *pending transition* while its next record is being written, or while
//! its transaction waits for the markers. EndTxn then fails with CONCURRENT_TRANSACTIONS, and the
//! producer retries.

use std::sync::Arc;

use ottla_base::ErrorCode;
use tracing::{info, warn};

use super::command::{EndTransaction, Response, Work};
use super::shard::{Entry, TransactionShard};
use super::state::{
    CLIENT_EPOCH_MAX, EPOCH_BUMP_VERSION, NO_PRODUCER_EPOCH, NO_PRODUCER_ID, State, Transaction,
};
use crate::machine::{Now, Outcome, Token};

/// Response to clients with `transaction.version` 0 or 1, which keep their producer id and epoch.
const ENDED: Response = Response::Ended {
    producer_id: NO_PRODUCER_ID,
    producer_epoch: NO_PRODUCER_EPOCH,
};

/// Result of an EndTxn request.
enum End {
    /// The transaction moves to this state, and the response follows.
    To(Transaction, Response),
    /// The state does not change, because the request is a retry of a completed one or needs a new
    /// producer id first.
    Unchanged(Response),
}

impl TransactionShard {
    /// Handles EndTxn. The response is sent when the Prepare record is committed; the markers are
    /// written afterwards.
    pub(super) fn handle_end_transaction(
        &mut self,
        request: &EndTransaction,
        token: Token,
        now: Now,
    ) -> Outcome<Self> {
        if request.transactional_id.is_empty() {
            return Outcome::respond(token, Response::Failed(ErrorCode::InvalidRequest));
        }
        let Some(entry) = self.entries.get(request.transactional_id.as_str()) else {
            return Outcome::respond(token, Response::Failed(ErrorCode::InvalidProducerIdMapping));
        };

        let end = if request.client_version >= EPOCH_BUMP_VERSION {
            end_with_bump(entry, request, now)
        } else {
            end_without_bump(entry, request, now)
        };

        match end {
            Ok(End::To(next, response)) => {
                self.write(&request.transactional_id, next, Some((token, response)))
            }
            Ok(End::Unchanged(response)) => Outcome::respond(token, response),
            Err(ErrorCode::InvalidTxnState) => self.reject_as_invalid(request, token),
            Err(error) => Outcome::respond(token, Response::Failed(error)),
        }
    }

    /// Responds with INVALID_TXN_STATE, after confirming that this broker is still the coordinator.
    ///
    /// The error is fatal for the producer, and an outdated coordinator could send it wrongly:
    ///
    /// 1. Another broker becomes the coordinator, and this broker has not learned that yet.
    /// 2. Partition leaders add partitions to a transaction through the new coordinator.
    /// 3. The producer sends EndTxn to this broker, which knows of no open transaction.
    ///
    /// The unchanged state is therefore written before the response. This write succeeds only on
    /// the current coordinator. On any other broker it fails, and the client looks up the new
    /// coordinator.
    fn reject_as_invalid(&self, request: &EndTransaction, token: Token) -> Outcome<Self> {
        let rejection = Response::Failed(ErrorCode::InvalidTxnState);
        let id = request.transactional_id.as_str();
        let Some((id, entry)) = self.entries.get_key_value(id) else {
            return Outcome::respond(token, rejection);
        };

        let state = entry.current.state.name();
        warn!(
            transactional_id = %id,
            state,
            committed = request.committed,
            "rejected EndTxn: transaction state does not allow it"
        );

        // Without other replicas, this is the only coordinator and no write is needed. While a
        // record is being written, writing the current state would revert it.
        if !self.is_replicated || entry.is_writing {
            return Outcome::respond(token, rejection);
        }

        Outcome {
            records: vec![self.record(id.clone(), entry.current.clone())],
            delayed_responses: vec![(token, rejection)],
            ..Outcome::default()
        }
    }

    /// Returns the state with which the coordinator aborts an open transaction and fences its
    /// producer. Returns `None` if this requires a new producer id and none was passed.
    pub(super) fn fencing_abort(
        &self,
        id: &str,
        fresh_producer_id: Option<i64>,
        now: Now,
    ) -> Option<Transaction> {
        let current = &self.entries.get(id)?.current;
        let committed = false;

        if self.version >= EPOCH_BUMP_VERSION {
            let next_producer_id = next_producer_id(current, fresh_producer_id)?;
            let next =
                current.prepared_with_bump(committed, next_producer_id, self.version, now.wall_ms);
            return Some(next);
        }

        // In older versions, the end of a transaction keeps the epoch. It is incremented here to
        // fence the producer. The last epoch is cleared, so that an InitProducerId request of the
        // fenced producer cannot pass as a retry.
        Some(Transaction {
            producer_epoch: current.producer_epoch.saturating_add(1),
            last_producer_epoch: NO_PRODUCER_EPOCH,
            ..current.prepared(committed, now.wall_ms)
        })
    }

    /// Aborts a transaction whose timeout has expired. If this requires a new producer id, one is
    /// requested, and the function is called again with it.
    pub(super) fn abort_timed_out(
        &mut self,
        id: &Arc<str>,
        fresh_producer_id: Option<i64>,
        now: Now,
    ) -> Outcome<Self> {
        // The transaction may have ended since its timeout was detected.
        let has_timed_out = match self.entries.get(id) {
            Some(entry) => {
                !entry.has_pending_transition() && entry.current.has_timed_out(now.wall_ms)
            }
            None => false,
        };
        if !has_timed_out {
            // The timer has been consumed, so a transaction that is still open needs a new one.
            self.watch_timeout(id, now);
            return Outcome::default();
        }

        let Some(next) = self.fencing_abort(id, fresh_producer_id, now) else {
            self.queue_work(Work::FetchProducerId(id.clone()));
            return Outcome::default();
        };

        info!(
            transactional_id = %id,
            producer_id = next.producer_id,
            "transaction timed out and was aborted"
        );
        self.write(id, next, None)
    }
}

/// Handles EndTxn with `transaction.version` 0 and 1, where a retry cannot be distinguished from
/// the request for the next transaction.
fn end_without_bump(entry: &Entry, request: &EndTransaction, now: Now) -> Result<End, ErrorCode> {
    let current = &entry.current;
    if current.producer_id != request.producer_id {
        return Err(ErrorCode::InvalidProducerIdMapping);
    }
    if current.producer_epoch != request.producer_epoch {
        return Err(ErrorCode::ProducerFenced);
    }
    if entry.has_pending_transition() {
        return Err(ErrorCode::ConcurrentTransactions);
    }

    match (current.state, request.committed) {
        (State::Ongoing, committed) => Ok(End::To(current.prepared(committed, now.wall_ms), ENDED)),
        // A retry of the request that ended the last transaction.
        (State::CompleteCommit, true) | (State::CompleteAbort, false) => Ok(End::Unchanged(ENDED)),
        _ => Err(ErrorCode::InvalidTxnState),
    }
}

/// Handles EndTxn with `transaction.version` 2, where the epoch distinguishes retries, outdated
/// requests, and the end of the next transaction. An abort is accepted even without partitions,
/// because the producer does not know whether one was added.
fn end_with_bump(entry: &Entry, request: &EndTransaction, now: Now) -> Result<End, ErrorCode> {
    let current = &entry.current;

    // Check for a pending transition first, because the producer's new id may be in a record that
    // is still being written.
    if entry.has_pending_transition() {
        return Err(ErrorCode::ConcurrentTransactions);
    }

    // A retry carries the id and the epoch from before the bump, so it is exempt from the two
    // checks that would reject the request as outdated.
    let is_retry = is_retry(current, request);
    if current.producer_id != request.producer_id && !is_retry {
        return Err(ErrorCode::InvalidProducerIdMapping);
    }

    let is_complete = matches!(current.state, State::CompleteCommit | State::CompleteAbort);
    let is_retry_of_completed = is_complete && is_retry;
    if current.producer_epoch != request.producer_epoch && !is_retry_of_completed {
        return Err(ErrorCode::ProducerFenced);
    }

    match (current.state, request.committed) {
        (State::Ongoing, _) => Ok(prepare_with_bump(current, request, now)),

        // The response to the original request was lost.
        (State::CompleteCommit, true) | (State::CompleteAbort, false) if is_retry => {
            Ok(End::Unchanged(completed_response(current)))
        }

        // An abort of a transaction without partitions.
        (_, false) if !is_retry => Ok(prepare_with_bump(current, request, now)),

        // A commit without an open transaction, or a retry with the opposite outcome.
        _ => Err(ErrorCode::InvalidTxnState),
    }
}

/// Moves a transaction to its Prepare state with the next epoch.
fn prepare_with_bump(current: &Transaction, request: &EndTransaction, now: Now) -> End {
    let Some(next_producer_id) = next_producer_id(current, request.fresh_producer_id) else {
        return End::Unchanged(Response::NeedsProducerId);
    };

    let version = request.client_version;
    let next =
        current.prepared_with_bump(request.committed, next_producer_id, version, now.wall_ms);

    // The producer needs the id and epoch of its next transaction, which are those of the completed
    // state.
    let response = completed_response(&next.completed(now.wall_ms));
    End::To(next, response)
}

/// Returns whether this is a retry of the request that ended the current transaction.
///
/// The original request has moved the producer to its next epoch, so a retry is exactly one step
/// behind. Usually, it has the same producer id and the previous epoch. If the original request has
/// rotated the producer id, the retry has the previous id and the last epoch of that id.
fn is_retry(current: &Transaction, request: &EndTransaction) -> bool {
    let bumped = current.producer_id == request.producer_id
        && i32::from(current.producer_epoch) == i32::from(request.producer_epoch) + 1;
    let rotated = current.previous_producer_id == request.producer_id
        && request.producer_epoch == CLIENT_EPOCH_MAX
        && current.producer_epoch == 0;
    bumped || rotated
}

fn completed_response(transaction: &Transaction) -> Response {
    Response::Ended {
        producer_id: transaction.producer_id,
        producer_epoch: transaction.producer_epoch,
    }
}

/// Returns the value for `Transaction::next_producer_id`: the fresh id if the epochs of the current
/// id are exhausted, and `NO_PRODUCER_ID` otherwise. Returns `None` if a fresh id is required and
/// none was passed.
fn next_producer_id(current: &Transaction, fresh_producer_id: Option<i64>) -> Option<i64> {
    if current.is_epoch_exhausted() {
        fresh_producer_id
    } else {
        Some(NO_PRODUCER_ID)
    }
}
