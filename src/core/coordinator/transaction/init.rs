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
        if entry.current.state == State::Ongoing {
            return self.abort_before_init(request, token, now);
        }

        match next_session(&entry.current, request, timeout_ms, now.wall_ms) {
            Ok(next) => {
                let response = Response::Initialized {
                    producer_id: next.producer_id,
                    producer_epoch: next.producer_epoch,
                };
                self.write(id, next, Some((token, response)))
            }
            Err(response) => Outcome::respond(token, response),
        }
    }

    /// Aborts the open transaction of the previous session, and responds with
    /// CONCURRENT_TRANSACTIONS. The new producer retries, and its session starts when the abort is
    /// complete. The abort uses an epoch of its own, which fences the previous producer.
    fn abort_before_init(
        &mut self,
        request: &InitProducerId,
        token: Token,
        now: Now,
    ) -> Outcome<Self> {
        let id = request.transactional_id.as_str();
        let Some(next) = self.fencing_abort(id, request.fresh_producer_id, now) else {
            return Outcome::respond(token, Response::NeedsProducerId);
        };

        let retry = Response::Failed(ErrorCode::ConcurrentTransactions);
        self.write(id, next, Some((token, retry)))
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
/// started since. The previous producer id is also valid if its epochs were exhausted: the response
/// with the new id may have been lost. An entry without an epoch accepts any id. It was just
/// created, for example because the transactional id had expired, and has no producer to protect.
fn is_valid_producer_id(current: &Transaction, expected: Option<(i64, i16)>) -> bool {
    let Some((producer_id, epoch)) = expected else {
        return true;
    };

    current.producer_epoch == NO_PRODUCER_EPOCH
        || producer_id == current.producer_id
        || (producer_id == current.previous_producer_id && is_exhausted(epoch))
}

/// Returns the state for the producer's new session, or the response if no session can start.
fn next_session(
    current: &Transaction,
    request: &InitProducerId,
    timeout_ms: i32,
    now_ms: i64,
) -> Result<Transaction, Response> {
    let epoch = current.producer_epoch;
    let expected_epoch = request.expected.map(|(_, epoch)| epoch);
    let is_up_to_date = expected_epoch.is_none_or(|expected| expected == epoch);

    // The response with the new epoch may be lost, and the producer then sends its old epoch again.
    // That epoch is stored as `last_producer_epoch`, so that the retry is not fenced (KIP-360). A
    // producer that has sent no epoch needs no such protection: its retry starts another session.
    let last_epoch = match expected_epoch {
        Some(_) => epoch,
        None => NO_PRODUCER_EPOCH,
    };

    if current.is_epoch_exhausted() && is_up_to_date {
        let producer_id = request.fresh_producer_id.ok_or(Response::NeedsProducerId)?;
        return Ok(current.rotated(producer_id, last_epoch, timeout_ms, now_ms));
    }

    // A new transactional id has no epoch yet, and starts at 0 whatever the producer expects.
    if is_up_to_date || epoch == NO_PRODUCER_EPOCH {
        return Ok(current.initialized(epoch + 1, last_epoch, timeout_ms, now_ms));
    }

    // If the response to the previous request was lost and the producer retries, send the same
    // response again.
    let is_retry = expected_epoch == Some(current.last_producer_epoch);
    if is_retry && !current.is_epoch_exhausted() {
        return Ok(current.initialized(epoch, current.last_producer_epoch, timeout_ms, now_ms));
    }

    Err(Response::Failed(ErrorCode::ProducerFenced))
}
