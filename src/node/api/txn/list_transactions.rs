//! ListTransactions, versions 0-2: lists the transactional ids of this coordinator (KIP-664),
//! filtered by state and producer id, from version 1 on by duration (KIP-994), from version 2 on by
//! a pattern for the id (KIP-1152). Those that the client may not describe are left out.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::join_all;
use kafka_protocol::messages::list_transactions_response::TransactionState;
use kafka_protocol::messages::{
    ListTransactionsRequest, ListTransactionsResponse, ProducerId, TransactionalId,
};
use ottla_base::ErrorCode;
use ottla_coordinator::transaction::command::{ListTransactions, ListedTransaction};
use ottla_pattern::Re2Pattern;
use tracing::info;

use crate::authorizer::{Operation, Resource};
use crate::conversions::text;
use crate::cpu_permits::Pool;
use crate::{Ctx, MaybeReady};

/// Time limit for matching the pattern. An ordinary pattern takes a few milliseconds for 10,000
/// ids.
const MATCHING_TIME_MAX: Duration = Duration::from_secs(1);

pub fn handle(ctx: &Ctx, request: ListTransactionsRequest) -> MaybeReady<ListTransactionsResponse> {
    // Validate the pattern even if there is nothing to list.
    let pattern = request
        .transactional_id_pattern
        .as_deref()
        .filter(|pattern| !pattern.is_empty());
    let Ok(pattern) = pattern.map(Re2Pattern::for_text).transpose() else {
        return MaybeReady::Now(failed(ErrorCode::InvalidRegularExpression));
    };

    let filters = Arc::new(filters(&request));
    let unknown_states = filters.unknown_states().map(|state| text(state.to_owned()));
    let response =
        ListTransactionsResponse::default().with_unknown_state_filters(unknown_states.collect());

    let coordinator = &ctx.node.transactions;
    let responses: Vec<_> = coordinator
        .led_partitions()
        .into_iter()
        .map(|partition| coordinator.submit_to(partition, filters.clone()))
        .collect();
    let by_partition = join_all(responses);

    let ctx = ctx.clone();
    MaybeReady::later(async move {
        let is_visible = |transaction: &ListedTransaction| {
            let id = &transaction.transactional_id;
            ctx.audit(Operation::Describe, Resource::TransactionalId, id)
        };

        let mut listed = Vec::new();
        for result in by_partition.await {
            match result {
                Ok(transactions) => {
                    listed.extend(transactions.into_iter().filter(is_visible).map(state));
                }
                // The partition has moved to another broker, which lists its transactions.
                Err(ErrorCode::NotCoordinator) => {}
                Err(error) => return failed(error),
            }
        }

        let Some(pattern) = pattern else {
            return response.with_transaction_states(listed);
        };
        match apply_pattern(&ctx, pattern, listed).await {
            Some(listed) => response.with_transaction_states(listed),
            None => {
                info!("refused ListTransactions: its TransactionalIdPattern takes too long");
                failed(ErrorCode::InvalidRegularExpression)
            }
        }
    })
}

/// Returns the filters that the coordinator applies.
fn filters(request: &ListTransactionsRequest) -> ListTransactions {
    let states = request
        .state_filters
        .iter()
        .map(|state| state.as_str().to_owned());
    ListTransactions {
        states: states.collect(),
        producer_ids: request.producer_id_filters.iter().map(|id| id.0).collect(),
        duration_ms: request.duration_filter,
    }
}

/// Returns the transactions whose id matches the pattern, or `None` if that takes too long.
///
/// Clients choose both the ids and the pattern, so matching may take seconds. It therefore
/// has a time limit and needs a CPU permit.
async fn apply_pattern(
    ctx: &Ctx,
    pattern: Re2Pattern,
    listed: Vec<TransactionState>,
) -> Option<Vec<TransactionState>> {
    let work = move |_: &Ctx| {
        let deadline = Instant::now() + MATCHING_TIME_MAX;
        matching(&pattern, listed, || Instant::now() < deadline)
    };
    ctx.run_with_permit(Pool::General, work).await.flatten()
}

/// Returns the transactions whose whole id matches, or `None` if `has_time` returns false.
/// `has_time` is called before each match.
fn matching(
    pattern: &Re2Pattern,
    listed: Vec<TransactionState>,
    mut has_time: impl FnMut() -> bool,
) -> Option<Vec<TransactionState>> {
    let mut matching = Vec::new();
    for transaction in listed {
        if !has_time() {
            return None;
        }
        if pattern.matches(&transaction.transactional_id) {
            matching.push(transaction);
        }
    }
    Some(matching)
}

fn failed(error: ErrorCode) -> ListTransactionsResponse {
    ListTransactionsResponse::default().with_error_code(error.code())
}

fn state(transaction: ListedTransaction) -> TransactionState {
    TransactionState::default()
        .with_transactional_id(TransactionalId(text(transaction.transactional_id)))
        .with_producer_id(ProducerId(transaction.producer_id))
        .with_transaction_state(text(transaction.state))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn listed(ids: &[&str]) -> Vec<TransactionState> {
        let with_id = |id: &&str| {
            TransactionState::default().with_transactional_id(TransactionalId(text(*id)))
        };
        ids.iter().map(with_id).collect()
    }

    #[test]
    fn the_pattern_must_match_the_whole_id_in_time() {
        let pattern = Re2Pattern::for_text("a.c").unwrap();
        let all = || listed(&["abc", "abcd", "aéc"]);

        assert_eq!(
            matching(&pattern, all(), || true),
            Some(listed(&["abc", "aéc"]))
        );

        let mut ids_left = 2;
        let has_time = || {
            ids_left -= 1;
            ids_left >= 0
        };
        assert_eq!(matching(&pattern, all(), has_time), None);
    }
}
