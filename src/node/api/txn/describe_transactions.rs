//! DescribeTransactions, version 0: returns the state of transactional ids (KIP-664). Topics that
//! the client may not describe are left out.

use std::collections::HashSet;

use futures::future::join_all;
use kafka_protocol::messages::describe_transactions_response::{TopicData, TransactionState};
use kafka_protocol::messages::{
    DescribeTransactionsRequest, DescribeTransactionsResponse, ProducerId, TopicName,
    TransactionalId,
};
use ottla_base::ErrorCode;
use ottla_coordinator::request::DescribeTransaction;
use ottla_coordinator::transaction::command::Description;

use crate::authorizer::{Operation, Resource};
use crate::conversions::text;
use crate::{Ctx, MaybeReady};

pub fn handle(
    ctx: &Ctx,
    request: DescribeTransactionsRequest,
) -> MaybeReady<DescribeTransactionsResponse> {
    // Describe each id only once, even if the request repeats it, because a transaction may have
    // thousands of partitions.
    let mut seen = HashSet::new();
    let descriptions: Vec<_> = request
        .transactional_ids
        .into_iter()
        .filter(|id| seen.insert(id.clone()))
        .map(|id| describe(ctx, id))
        .collect();
    let states = join_all(descriptions);

    MaybeReady::later(async move {
        DescribeTransactionsResponse::default().with_transaction_states(states.await)
    })
}

/// Checks the permission and sends the command to the coordinator before it returns.
fn describe(
    ctx: &Ctx,
    id: TransactionalId,
) -> impl Future<Output = TransactionState> + Send + use<> {
    let response = if ctx.authorize(Operation::Describe, Resource::TransactionalId, &id) {
        let command = DescribeTransaction(id.as_str().to_owned());
        Some(ctx.node.transactions.submit(&id, command))
    } else {
        None
    };

    let ctx = ctx.clone();
    async move {
        let result = match response {
            Some(response) => response.await,
            None => Err(ErrorCode::TransactionalIdAuthorizationFailed),
        };

        let state = TransactionState::default().with_transactional_id(id);
        match result {
            Ok(description) => with_description(&ctx, state, &description),
            Err(error) => state.with_error_code(error.code()),
        }
    }
}

fn with_description(
    ctx: &Ctx,
    state: TransactionState,
    description: &Description,
) -> TransactionState {
    let topics = description
        .partitions
        .iter()
        .filter(|(topic, _)| ctx.audit(Operation::Describe, Resource::Topic, topic))
        .map(|(topic, indexes)| {
            TopicData::default()
                .with_topic(TopicName(text(topic.to_string())))
                .with_partitions(indexes.iter().copied().collect())
        });

    state
        .with_transaction_state(text(description.state))
        .with_transaction_timeout_ms(description.timeout_ms)
        .with_transaction_start_time_ms(description.start_ms)
        .with_producer_id(ProducerId(description.producer_id))
        .with_producer_epoch(description.producer_epoch)
        .with_topics(topics.collect())
}
