//! Partitions of a transaction: adding the first one starts the transaction. Partition leaders
//! verify them before they append.

use std::sync::Arc;

use ottla_base::ErrorCode;

use super::command::{AddPartitions, Response};
use super::shard::{Entry, TransactionShard};
use super::state::State;
use crate::machine::{Now, Outcome, Token};

impl TransactionShard {
    /// Adds partitions to a transaction. The previous transaction is often still being completed,
    /// which takes a short time. Kafka rejects such requests, and the client retries. Here, the
    /// requests wait, for as long as Kafka's partition leaders would retry.
    pub(super) fn add_partitions(
        &mut self,
        request: AddPartitions,
        token: Token,
        now: Now,
    ) -> Outcome<Self> {
        if let Err(error) = self.entry_of(&request) {
            return Outcome::respond(token, Response::Failed(error));
        }
        let existing = self
            .entries
            .get_key_value(request.transactional_id.as_str());
        let Some(id) = existing.map(|(id, _)| id.clone()) else {
            return Outcome::default();
        };
        if let Some(entry) = self.entries.get_mut(&id)
            && entry.has_pending_transition()
        {
            if entry.waiting.is_empty() {
                let until_ms = now.uptime_ms + self.config.concurrent_transactions_wait_ms;
                self.request_timeouts.schedule(id, until_ms, ());
            }
            entry.waiting.push_back((token, request));
            return Outcome::default();
        }
        self.add_now(&request, token, now)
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
        let waiting = self
            .entries
            .get_mut(id)
            .map(|entry| std::mem::take(&mut entry.waiting));
        let again = Response::Failed(ErrorCode::ConcurrentTransactions);
        let responses = waiting
            .into_iter()
            .flatten()
            .map(|(token, _)| (token, again.clone()));
        Outcome {
            responses: responses.collect(),
            ..Outcome::default()
        }
    }

    fn add_now(&mut self, request: &AddPartitions, token: Token, now: Now) -> Outcome<Self> {
        let entry = match self.entry_of(request) {
            Ok(entry) => entry,
            Err(error) => return Outcome::respond(token, Response::Failed(error)),
        };
        if let Err(error) = check_producer(entry, request) {
            return Outcome::respond(token, Response::Failed(error));
        }
        if entry.current.state == State::Ongoing && entry.current.contains(&request.partitions) {
            return Outcome::respond(token, Response::Done);
        }
        let next =
            entry
                .current
                .with_partitions(&request.partitions, request.client_version, now.wall_ms);
        self.write(
            &request.transactional_id,
            next,
            Some((token, Response::Done)),
        )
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
        if entry.current.state.is_prepared() {
            return Response::Failed(ErrorCode::ConcurrentTransactions);
        }
        let partitions = request
            .partitions
            .iter()
            .flat_map(|(topic, indexes)| indexes.iter().map(move |index| (topic, *index)));
        let verified = partitions.map(|(topic, index)| {
            let indexes = entry.current.partitions.get(topic);
            let error = if indexes.is_some_and(|indexes| indexes.contains(&index)) {
                ErrorCode::None
            } else {
                ErrorCode::TransactionAbortable
            };
            (topic.clone(), index, error)
        });
        Response::Verified(verified.collect())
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

fn check_producer(entry: &Entry, request: &AddPartitions) -> Result<(), ErrorCode> {
    if entry.current.producer_id != request.producer_id {
        return Err(ErrorCode::InvalidProducerIdMapping);
    }
    if entry.current.producer_epoch != request.producer_epoch {
        return Err(ErrorCode::ProducerFenced);
    }
    Ok(())
}
