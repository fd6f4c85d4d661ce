//! Describe and list transactions, and expiration of transactional ids.

use std::sync::Arc;

use ottla_base::ErrorCode;

use super::command::{Description, ListTransactions, ListedTransaction, Response};
use super::shard::{Entry, StateRecord, TransactionShard};
use super::state::{PASSING_STATES, State, Transaction};
use crate::machine::{AfterCommit, Now, Outcome, Token};

const STATES: [State; 6] = [
    State::Empty,
    State::Ongoing,
    State::PrepareCommit,
    State::PrepareAbort,
    State::CompleteCommit,
    State::CompleteAbort,
];

impl TransactionShard {
    pub(super) fn describe(&self, id: String) -> Response {
        if id.is_empty() {
            return Response::Failed(ErrorCode::InvalidRequest);
        }
        let Some(Entry { current, .. }) = self.entries.get(id.as_str()) else {
            return Response::Failed(ErrorCode::TransactionalIdNotFound);
        };
        Response::Described(Description {
            transactional_id: id,
            state: current.state.name(),
            timeout_ms: current.timeout_ms,
            start_ms: current.start_ms,
            producer_id: current.producer_id,
            producer_epoch: current.producer_epoch,
            partitions: current.partitions.clone(),
        })
    }

    pub(super) fn list(&self, filters: &ListTransactions, now: Now) -> Response {
        let entries = self.entries.iter();
        let selected = entries.filter(|(_, entry)| passes(&entry.current, filters, now.wall_ms));
        let mut transactions: Vec<ListedTransaction> = selected
            .map(|(id, entry)| ListedTransaction {
                transactional_id: id.to_string(),
                producer_id: entry.current.producer_id,
                state: entry.current.state.name(),
            })
            .collect();
        transactions.sort_unstable_by(|a, b| a.transactional_id.cmp(&b.transactional_id));
        Response::Listed(transactions)
    }

    /// Writes a tombstone for each transactional id that has expired. Runs only while no other
    /// record is being written.
    pub(super) fn expire_ids(&mut self, token: Token, now: Now) -> Outcome<Self> {
        let idle_since_ms = now.wall_ms - self.config.id_expiration_ms;
        let is_idle = |entry: &Entry| {
            let is_open = entry.has_pending_transition() || entry.current.state == State::Ongoing;
            !is_open && entry.current.last_update_ms <= idle_since_ms
        };
        let idle = self.entries.iter().filter(|(_, entry)| is_idle(entry));
        let mut ids: Vec<Arc<str>> = idle.map(|(id, _)| id.clone()).collect();
        ids.sort_unstable();
        let value_version = self.value_version();
        let tombstone = |transactional_id| StateRecord {
            transactional_id,
            transaction: None,
            value_version,
        };
        let records: Vec<StateRecord> = ids.into_iter().map(tombstone).collect();
        Outcome {
            splittable: true,
            then: AfterCommit::Replay,
            ..Outcome::write(records, token, Response::Done)
        }
    }
}

impl ListTransactions {
    /// Returns the state filters that do not match any known state.
    pub fn unknown_states(&self) -> impl Iterator<Item = &str> {
        let is_known = |name: &str| {
            STATES.iter().any(|state| state.name() == name) || PASSING_STATES.contains(&name)
        };
        self.states
            .iter()
            .map(String::as_str)
            .filter(move |name| !is_known(name))
    }
}

/// Checks a transaction against the filters. As in Kafka, an id without a transaction counts as
/// running since timestamp 0.
fn passes(transaction: &Transaction, filters: &ListTransactions, now_ms: i64) -> bool {
    let state = transaction.state.name();
    let by_id =
        filters.producer_ids.is_empty() || filters.producer_ids.contains(&transaction.producer_id);
    let by_state = filters.states.is_empty() || filters.states.contains(state);
    let by_duration =
        filters.duration_ms < 0 || now_ms - transaction.start_ms > filters.duration_ms;
    by_id && by_state && by_duration
}
