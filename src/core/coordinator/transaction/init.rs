//! InitProducerId: starts a producer session and fences earlier producers with the same
//! transactional id.
//!
//! A *session* starts when a producer receives a producer id and an epoch from this request. A
//! producer that has just started sends neither. A running producer that recovers from an error
//! sends both as `expected`, and only receives the next epoch if no other producer has taken over
//! the transactional id (KIP-360).
//!
//! A producer id is *exhausted* when its epoch cannot be incremented further. It is then *rotated*:
//! replaced by a new id with epoch 0. The state machine cannot allocate ids, so it responds with
//! `NeedsProducerId`, and the command is repeated with a `fresh_producer_id`.

use std::sync::Arc;

use ottla_base::ErrorCode;

use super::command::{InitProducerId, Response};
use super::shard::{Entry, TransactionConfig, TransactionShard};
use super::state::{NO_PRODUCER_EPOCH, NO_TIMEOUT_MS, State, Transaction, is_exhausted};
use crate::machine::{Now, Outcome, Token};

/// Reason why no session can start.
enum NoSession {
    /// Another producer has taken over the transactional id.
    Fenced,
    /// The producer id is exhausted, and the request contains no unused one.
    NeedsProducerId,
}

impl TransactionShard {
    /// Handles InitProducerId for a transactional id.
    pub(super) fn init_producer_id(
        &mut self,
        request: &InitProducerId,
        token: Token,
        now: Now,
    ) -> Outcome<Self> {
        let fail = |error| Outcome::respond(token, Response::Failed(error));
        let timeout_ms = match self.config.timeout_ms(request) {
            Ok(timeout_ms) => timeout_ms,
            Err(error) => return fail(error),
        };

        // A new transactional id gets an entry without an epoch. It is removed again if its first
        // record cannot be written.
        let id = request.transactional_id.as_str();
        if !self.entries.contains_key(id) {
            let Some(producer_id) = request.fresh_producer_id else {
                return Outcome::respond(token, Response::NeedsProducerId);
            };
            let current = Transaction::new(producer_id, timeout_ms, now.wall_ms);
            self.entries.insert(Arc::from(id), Entry::new(current));
        }

        let Some(entry) = self.entries.get(id) else {
            return fail(ErrorCode::UnknownServerError);
        };
        // A record of this id is being written, or its transaction waits for the markers. The
        // producer retries.
        if entry.has_pending_transition() {
            return fail(ErrorCode::ConcurrentTransactions);
        }
        if !is_valid_producer_id(&entry.current, request.expected) {
            return fail(ErrorCode::ProducerFenced);
        }

        let current = &entry.current;
        if current.state == State::Ongoing {
            // The open transaction of the previous session is aborted first, with an epoch of its
            // own that fences the previous producer. The new producer retries, and its session
            // starts when the abort is complete.
            let Ok(abort) = self.fencing_abort(current, request.fresh_producer_id, now) else {
                return Outcome::respond(token, Response::NeedsProducerId);
            };
            let response = Response::Failed(ErrorCode::ConcurrentTransactions);
            return self.write(id, abort, Some((token, response)));
        }

        match next_session(current, request, timeout_ms, now.wall_ms) {
            Ok(session) => {
                let response = Response::Initialized {
                    producer_id: session.producer_id,
                    producer_epoch: session.producer_epoch,
                };
                self.write(id, session, Some((token, response)))
            }
            Err(NoSession::Fenced) => fail(ErrorCode::ProducerFenced),
            Err(NoSession::NeedsProducerId) => Outcome::respond(token, Response::NeedsProducerId),
        }
    }
}

impl TransactionConfig {
    /// Returns the transaction timeout of the producer, or an error if the requested one is not
    /// allowed.
    pub fn timeout_ms(&self, request: &InitProducerId) -> Result<i32, ErrorCode> {
        if request.transactional_id.is_empty() {
            return Err(ErrorCode::InvalidRequest);
        }

        // An external coordinator decides the outcome of a two-phase commit (KIP-939), so the
        // transaction must not time out. The broker must be configured to allow that.
        if request.two_phase_commit {
            return if self.two_phase_commit {
                Ok(NO_TIMEOUT_MS)
            } else {
                Err(ErrorCode::TransactionalIdAuthorizationFailed)
            };
        }

        if (1..=self.max_timeout_ms).contains(&request.timeout_ms) {
            Ok(request.timeout_ms)
        } else {
            Err(ErrorCode::InvalidTransactionTimeout)
        }
    }
}

/// Returns whether a producer may continue with the id that it sent, because no other producer has
/// started since.
fn is_valid_producer_id(current: &Transaction, expected: Option<(i64, i16)>) -> bool {
    let Some((producer_id, epoch)) = expected else {
        return true;
    };

    // An entry without an epoch was just created, for example because the transactional id had
    // expired. It has no producer to protect.
    if current.producer_epoch == NO_PRODUCER_EPOCH {
        return true;
    }

    // A producer still sends its exhausted id if the response with the new id was lost.
    let has_missed_rotation = producer_id == current.previous_producer_id && is_exhausted(epoch);
    producer_id == current.producer_id || has_missed_rotation
}

/// Returns the state for the producer's new session.
fn next_session(
    current: &Transaction,
    request: &InitProducerId,
    timeout_ms: i32,
    now_ms: i64,
) -> Result<Transaction, NoSession> {
    let epoch = current.producer_epoch;

    // A producer that has sent no epoch needs no protection against a lost response: its retry
    // starts another session.
    let Some((_, expected_epoch)) = request.expected else {
        return session_with_next_epoch(current, request, NO_PRODUCER_EPOCH, timeout_ms, now_ms);
    };

    // A new transactional id has no epoch yet, and starts at 0 whatever the producer expects.
    if expected_epoch == epoch || epoch == NO_PRODUCER_EPOCH {
        return session_with_next_epoch(current, request, epoch, timeout_ms, now_ms);
    }

    // If the response to the previous request was lost and the producer retries, send the same
    // response again.
    let is_retry = expected_epoch == current.last_producer_epoch;
    if is_retry && !current.is_epoch_exhausted() {
        return Ok(current.initialized(epoch, current.last_producer_epoch, timeout_ms, now_ms));
    }

    Err(NoSession::Fenced)
}

/// Returns the state for a session with the next epoch, or with a new producer id if the current
/// one is exhausted.
///
/// The response may be lost, and the producer then sends `last_epoch` again. That epoch is stored,
/// so that the retry is not fenced (KIP-360).
fn session_with_next_epoch(
    current: &Transaction,
    request: &InitProducerId,
    last_epoch: i16,
    timeout_ms: i32,
    now_ms: i64,
) -> Result<Transaction, NoSession> {
    if current.is_epoch_exhausted() {
        let producer_id = request
            .fresh_producer_id
            .ok_or(NoSession::NeedsProducerId)?;
        return Ok(current.rotated(producer_id, last_epoch, timeout_ms, now_ms));
    }

    let epoch = current.producer_epoch;
    Ok(current.initialized(epoch + 1, last_epoch, timeout_ms, now_ms))
}
