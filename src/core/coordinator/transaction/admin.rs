//! DescribeTransactions, ListTransactions, and the expiration of idle transactional ids.
//!
//! A `TransactionShard` is the transaction coordinator for one partition of `__transaction_state`.
//! A transactional id has a *pending transition* while its next record is being written, or while
//! its transaction waits for the markers.

use std::sync::Arc;

use ottla_base::ErrorCode;

use super::command::{Description, ListTransactions, ListedTransaction, Response};
use super::shard::{Entry, StateRecord, TransactionShard};
use super::state::{State, TRANSIENT_STATES, Transaction};
use crate::machine::{AfterCommit, Now, Outcome, Token};

/// The states that a stored transaction can have.
const STATES: [State; 6] = [
    State::Empty,
    State::Ongoing,
    State::PrepareCommit,
    State::PrepareAbort,
    State::CompleteCommit,
    State::CompleteAbort,
];

impl TransactionShard {
    /// Handles DescribeTransactions for one transactional id.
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

    /// Handles ListTransactions. The result is sorted by transactional id.
    pub(super) fn list(&self, filters: &ListTransactions, now: Now) -> Response {
        let mut transactions: Vec<ListedTransaction> = self
            .entries
            .iter()
            .filter(|(_, entry)| matches_filters(&entry.current, filters, now.wall_ms))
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
        let mut ids: Vec<Arc<str>> = self
            .entries
            .iter()
            .filter(|(_, entry)| is_idle_since(entry, idle_since_ms))
            .map(|(id, _)| id.clone())
            .collect();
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
    /// Returns the state filters that do not match any known state. Kafka's transient states (Dead
    /// and PrepareEpochFence) are valid filters, although no stored transaction has them.
    pub fn unknown_states(&self) -> impl Iterator<Item = &str> {
        let is_known = |name: &str| {
            STATES.iter().any(|state| state.name() == name) || TRANSIENT_STATES.contains(&name)
        };
        self.states
            .iter()
            .map(String::as_str)
            .filter(move |name| !is_known(name))
    }
}

/// Returns whether a transactional id has no unfinished transaction and has not changed after the
/// given time.
fn is_idle_since(entry: &Entry, since_ms: i64) -> bool {
    let is_open = entry.has_pending_transition() || entry.current.state == State::Ongoing;
    !is_open && entry.current.last_update_ms <= since_ms
}

/// Checks a transaction against the filters. An empty list or a negative duration matches all
/// transactions. As in Kafka, an id that has not started a transaction has the start time -1, so it
/// matches any realistic duration.
fn matches_filters(transaction: &Transaction, filters: &ListTransactions, now_ms: i64) -> bool {
    let ListTransactions {
        states,
        producer_ids,
        duration_ms,
    } = filters;

    let matches_producer =
        producer_ids.is_empty() || producer_ids.contains(&transaction.producer_id);
    let matches_state = states.is_empty() || states.contains(transaction.state.name());
    let matches_duration = *duration_ms < 0 || now_ms - transaction.start_ms > *duration_ms;

    matches_producer && matches_state && matches_duration
}
