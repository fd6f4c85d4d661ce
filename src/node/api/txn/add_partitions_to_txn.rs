//! AddPartitionsToTxn, versions 0-5: adds partitions to a transaction, all or none.
//!
//! Up to version 3, clients send the request, for one transaction. From version 4 on, brokers send
//! it, for several transactions: before they append the first batch of a transaction, they add its
//! partitions or verify that these have been added (KIP-890).

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::future::join_all;
use kafka_protocol::messages::add_partitions_to_txn_request::{
    AddPartitionsToTxnTopic, AddPartitionsToTxnTransaction,
};
use kafka_protocol::messages::add_partitions_to_txn_response::{
    AddPartitionsToTxnPartitionResult, AddPartitionsToTxnResult, AddPartitionsToTxnTopicResult,
};
use kafka_protocol::messages::{
    AddPartitionsToTxnRequest, AddPartitionsToTxnResponse, TransactionalId,
};
use ottla_base::ErrorCode;
use ottla_base::ids::is_internal_topic;
use ottla_coordinator::request::AddOrVerifyPartitions;
use ottla_coordinator::transaction::command::AddPartitions;
use ottla_coordinator::transaction::state::{EPOCH_BUMP_VERSION, Partitions};
use ottla_metadata::Image;

use super::common::fenced_as;
use crate::authorizer::{Operation, Resource};
use crate::{Ctx, MaybeReady};

/// First version that supports PRODUCER_FENCED.
const KNOWS_FENCED: i16 = 2;
/// First version for brokers, with several transactions.
const BATCHED: i16 = 4;

/// Result of each partition, by topic and index.
type Results = BTreeMap<Arc<str>, BTreeMap<i32, ErrorCode>>;

pub fn handle(
    ctx: &Ctx,
    request: AddPartitionsToTxnRequest,
) -> MaybeReady<AddPartitionsToTxnResponse> {
    let version = ctx.api_version;
    if version >= BATCHED && !ctx.authorize_cluster(Operation::ClusterAction) {
        let refused = ErrorCode::ClusterAuthorizationFailed.code();
        return MaybeReady::Now(AddPartitionsToTxnResponse::default().with_error_code(refused));
    }
    let transactions = if version < BATCHED {
        vec![of_client(request)]
    } else {
        request.transactions
    };
    let image = ctx.image();
    let results: Vec<_> = transactions
        .into_iter()
        .map(|transaction| submit(ctx, &image, transaction))
        .collect();
    MaybeReady::later(async move {
        let results = join_all(results).await.into_iter();
        let response = AddPartitionsToTxnResponse::default();
        if version < BATCHED {
            let topics = results.flat_map(|(_, topics)| topics).collect();
            return response.with_results_by_topic_v3_and_below(topics);
        }
        let result = |(id, topics): (TransactionalId, Vec<AddPartitionsToTxnTopicResult>)| {
            AddPartitionsToTxnResult::default()
                .with_transactional_id(id)
                .with_topic_results(topics)
        };
        response.with_results_by_transaction(results.map(result).collect())
    })
}

fn of_client(request: AddPartitionsToTxnRequest) -> AddPartitionsToTxnTransaction {
    AddPartitionsToTxnTransaction::default()
        .with_transactional_id(request.v3_and_below_transactional_id)
        .with_producer_id(request.v3_and_below_producer_id)
        .with_producer_epoch(request.v3_and_below_producer_epoch)
        .with_topics(request.v3_and_below_topics)
}

/// Sends the command to the transaction coordinator before it returns. The future is the response.
fn submit(
    ctx: &Ctx,
    image: &Image,
    transaction: AddPartitionsToTxnTransaction,
) -> impl Future<Output = (TransactionalId, Vec<AddPartitionsToTxnTopicResult>)> + Send + use<> {
    let version = ctx.api_version;
    let id = &transaction.transactional_id;
    let may_write =
        version >= BATCHED || ctx.authorize(Operation::Write, Resource::TransactionalId, id);
    let refused = if may_write {
        refused_partitions(ctx, image, &transaction.topics)
    } else {
        Some(Results::new())
    };
    let result = refused.is_none().then(|| {
        let add = AddPartitions {
            transactional_id: transaction.transactional_id.as_str().to_owned(),
            producer_id: transaction.producer_id.0,
            producer_epoch: transaction.producer_epoch,
            partitions: partitions(&transaction.topics),
            client_version: if version >= BATCHED {
                EPOCH_BUMP_VERSION
            } else {
                0
            },
        };
        let command = AddOrVerifyPartitions {
            add,
            verify_only: transaction.verify_only,
        };
        ctx.node
            .transactions
            .submit(&transaction.transactional_id, command)
    });
    async move {
        let (results, error) = match result {
            None if !may_write => (
                Results::new(),
                ErrorCode::TransactionalIdAuthorizationFailed,
            ),
            None => (
                refused.unwrap_or_default(),
                ErrorCode::OperationNotAttempted,
            ),
            Some(result) => match result.await {
                Ok(None) => (Results::new(), ErrorCode::None),
                Ok(Some(verified)) => (of_verified(verified), ErrorCode::UnknownServerError),
                Err(error) => (Results::new(), fenced_as(error, version, KNOWS_FENCED)),
            },
        };
        let topics = transaction.topics.into_iter();
        (
            transaction.transactional_id,
            topics
                .map(|topic| topic_result(topic, &results, error))
                .collect(),
        )
    }
}

/// Returns errors for partitions that are unknown or that the client may not write to, if there are
/// any. Clients may not write to internal topics.
fn refused_partitions(
    ctx: &Ctx,
    image: &Image,
    topics: &[AddPartitionsToTxnTopic],
) -> Option<Results> {
    let mut refused = Results::new();
    for topic in topics {
        let may_write = ctx.api_version >= BATCHED
            || (!is_internal_topic(&topic.name)
                && ctx.authorize(Operation::Write, Resource::Topic, &topic.name));
        let topic_image = image.topics.by_name(&topic.name);

        let mut errors = Vec::new();
        for index in &topic.partitions {
            let error = match topic_image {
                _ if !may_write => ErrorCode::TopicAuthorizationFailed,
                Some(topic_image) if topic_image.partitions.contains_key(index) => continue,
                _ => ErrorCode::UnknownTopicOrPartition,
            };
            errors.push((*index, error));
        }
        if !errors.is_empty() {
            refused
                .entry(topic.name.as_str().into())
                .or_default()
                .extend(errors);
        }
    }
    (!refused.is_empty()).then_some(refused)
}

fn partitions(topics: &[AddPartitionsToTxnTopic]) -> Partitions {
    let mut partitions = Partitions::new();
    for topic in topics {
        partitions
            .entry(topic.name.as_str().into())
            .or_default()
            .extend(&topic.partitions);
    }
    partitions
}

fn of_verified(verified: Vec<(Arc<str>, i32, ErrorCode)>) -> Results {
    let mut results = Results::new();
    for (topic, index, error) in verified {
        results.entry(topic).or_default().insert(index, error);
    }
    results
}

/// Builds the result of a topic in request order. Partitions without their own result get `error`.
fn topic_result(
    topic: AddPartitionsToTxnTopic,
    results: &Results,
    error: ErrorCode,
) -> AddPartitionsToTxnTopicResult {
    let of_topic = results.get(topic.name.as_str());
    let partition = |index: i32| {
        let own = of_topic.and_then(|errors| errors.get(&index)).copied();
        AddPartitionsToTxnPartitionResult::default()
            .with_partition_index(index)
            .with_partition_error_code(own.unwrap_or(error).code())
    };
    AddPartitionsToTxnTopicResult::default()
        .with_results_by_partition(
            topic
                .partitions
                .iter()
                .map(|index| partition(*index))
                .collect(),
        )
        .with_name(topic.name)
}
