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
    let ids = request.transactional_ids.into_iter();
    let ids = ids.filter(|id| seen.insert(id.clone()));
    let states = ids.map(|id| {
        let is_allowed = ctx.authorize(Operation::Describe, Resource::TransactionalId, &id);
        let describe = DescribeTransaction(id.as_str().to_owned());
        let result = is_allowed.then(|| ctx.node.transactions.submit(&id, describe));
        let ctx = ctx.clone();
        async move {
            let result = match result {
                Some(result) => result.await,
                None => Err(ErrorCode::TransactionalIdAuthorizationFailed),
            };
            state(&ctx, id, result)
        }
    });
    let states = join_all(states.collect::<Vec<_>>());
    MaybeReady::later(async move {
        DescribeTransactionsResponse::default().with_transaction_states(states.await)
    })
}

fn state(
    ctx: &Ctx,
    id: TransactionalId,
    result: Result<Description, ErrorCode>,
) -> TransactionState {
    let state = TransactionState::default().with_transactional_id(id);
    match result {
        Ok(description) => described(ctx, state, &description),
        Err(error) => state.with_error_code(error.code()),
    }
}

fn described(ctx: &Ctx, state: TransactionState, description: &Description) -> TransactionState {
    let partitions = description.partitions.iter();
    let visible =
        partitions.filter(|(topic, _)| ctx.audit(Operation::Describe, Resource::Topic, topic));
    let topics = visible.map(|(topic, indexes)| {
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
