//! Partitions of a transaction: adding the first one starts the transaction. Partition leaders
//! verify them before they append.
//!
//! A transactional id has a *pending transition* while its next record is being written, or while
//! its transaction is *prepared*: the outcome is decided, but markers are outstanding. A handler
//! returns an `Outcome` with the records to append and the responses to send. An empty outcome
//! leaves the request that `token` identifies waiting for a later response.

use std::sync::Arc;

use ottla_base::ErrorCode;

use super::command::{AddPartitions, Response};
use super::shard::{Entry, TransactionShard};
use super::state::State;
use crate::machine::{Now, Outcome, Token};

impl TransactionShard {
    /// Adds partitions to a transaction.
    ///
    /// EndTxn is answered before the markers are written, so the producer often starts its next
    /// transaction while the previous one is still being completed. Kafka rejects such a request
    /// with CONCURRENT_TRANSACTIONS, and the sender retries. Here, the request waits instead, for
    /// as long as Kafka's partition leaders would retry.
    pub(super) fn add_partitions(
        &mut self,
        request: AddPartitions,
        token: Token,
        now: Now,
    ) -> Outcome<Self> {
        let entry = match self.entry_of(&request) {
            Ok(entry) => entry,
            Err(error) => return Outcome::respond(token, Response::Failed(error)),
        };

        if entry.has_pending_transition() {
            self.wait_for_transition(request, token, now);
            return Outcome::default();
        }

        self.add_now(&request, token, now)
    }

    /// Queues a request until the pending transition has completed. All queued requests of a
    /// transactional id share the time limit of the first one.
    fn wait_for_transition(&mut self, request: AddPartitions, token: Token, now: Now) {
        let Some(id) = self.shared_id(&request.transactional_id) else {
            return;
        };
        let Some(entry) = self.entries.get_mut(&id) else {
            return;
        };

        if entry.waiting.is_empty() {
            let until_ms = now.uptime_ms + self.config.concurrent_transactions_wait_ms;
            self.request_timeouts.schedule(id, until_ms, ());
        }
        entry.waiting.push_back((token, request));
    }

    /// Processes the requests that wait for a transactional id after its transition has completed,
    /// until one of them starts the next transition.
    pub(super) fn admit_waiting(&mut self, id: &Arc<str>, now: Now) -> Outcome<Self> {
        let mut responses = Vec::new();

        while let Some(entry) = self.entries.get_mut(id)
            && !entry.has_pending_transition()
            && let Some((token, request)) = entry.waiting.pop_front()
        {
            if entry.waiting.is_empty() {
                self.request_timeouts.cancel(id);
            }

            let mut outcome = self.add_now(&request, token, now);
            responses.append(&mut outcome.responses);

            // The remaining requests wait for the transition that this request has started.
            if !outcome.records.is_empty() {
                return Outcome {
                    responses,
                    ..outcome
                };
            }
        }

        Outcome {
            responses,
            ..Outcome::default()
        }
    }

    /// Rejects the requests that have waited too long for a transactional id. The clients retry.
    pub(super) fn reject_waiting(&mut self, id: &Arc<str>) -> Outcome<Self> {
        let Some(entry) = self.entries.get_mut(id) else {
            return Outcome::default();
        };

        let responses = std::mem::take(&mut entry.waiting)
            .into_iter()
            .map(|(token, _)| (token, Response::Failed(ErrorCode::ConcurrentTransactions)))
            .collect();
        Outcome {
            responses,
            ..Outcome::default()
        }
    }

    /// Adds partitions to a transaction that has no pending transition.
    fn add_now(&mut self, request: &AddPartitions, token: Token, now: Now) -> Outcome<Self> {
        let entry = match self.entry_of(request) {
            Ok(entry) => entry,
            Err(error) => return Outcome::respond(token, Response::Failed(error)),
        };
        if let Err(error) = check_producer(entry, request) {
            return Outcome::respond(token, Response::Failed(error));
        }

        // A request that adds nothing new needs no record.
        let current = &entry.current;
        if current.state == State::Ongoing && current.contains(&request.partitions) {
            return Outcome::respond(token, Response::Done);
        }

        let next =
            current.with_partitions(&request.partitions, request.client_version, now.wall_ms);
        let response = Some((token, Response::Done));
        self.write(&request.transactional_id, next, response)
    }

    /// Verifies partitions against the committed state. This does not wait for records that are
    /// being written, because the partition leader verifies again when it appends.
    pub(super) fn verify_partitions(&self, request: &AddPartitions) -> Response {
        let entry = match self.entry_of(request) {
            Ok(entry) => entry,
            Err(error) => return Response::Failed(error),
        };
        if let Err(error) = check_producer(entry, request) {
            return Response::Failed(error);
        }

        // A prepared transaction accepts no more data. The sender retries until it is complete.
        if entry.current.state.is_prepared() {
            return Response::Failed(ErrorCode::ConcurrentTransactions);
        }

        let mut results = Vec::new();
        for (topic, indexes) in &request.partitions {
            let added = entry.current.partitions.get(topic);
            for index in indexes {
                let error = if added.is_some_and(|added| added.contains(index)) {
                    ErrorCode::None
                } else {
                    ErrorCode::TransactionAbortable
                };
                results.push((topic.clone(), *index, error));
            }
        }
        Response::Verified(results)
    }

    fn entry_of(&self, request: &AddPartitions) -> Result<&Entry, ErrorCode> {
        if request.transactional_id.is_empty() {
            return Err(ErrorCode::InvalidRequest);
        }
        self.entries
            .get(request.transactional_id.as_str())
            .ok_or(ErrorCode::InvalidProducerIdMapping)
    }
}

/// Checks that the request comes from the current producer of the transactional id.
fn check_producer(entry: &Entry, request: &AddPartitions) -> Result<(), ErrorCode> {
    if entry.current.producer_id != request.producer_id {
        return Err(ErrorCode::InvalidProducerIdMapping);
    }
    if entry.current.producer_epoch != request.producer_epoch {
        return Err(ErrorCode::ProducerFenced);
    }
    Ok(())
}
