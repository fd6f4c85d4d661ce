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
use kafka_protocol::messages::{AddPartitionsToTxnRequest, AddPartitionsToTxnResponse};
use ottla_base::ErrorCode;
use ottla_base::ids::is_internal_topic;
use ottla_coordinator::request::AddOrVerifyPartitions;
use ottla_coordinator::transaction::command::AddPartitions;
use ottla_coordinator::transaction::state::{EPOCH_BUMP_VERSION, Partitions};
use ottla_metadata::Image;

use super::common::downgrade_fenced;
use crate::authorizer::{Operation, Resource};
use crate::{Ctx, MaybeReady};

/// First version that supports PRODUCER_FENCED.
const PRODUCER_FENCED_FROM: i16 = 2;
/// First version for brokers, with several transactions.
const BATCHED_FROM: i16 = 4;

/// Result of each partition, by topic and index.
type Results = BTreeMap<Arc<str>, BTreeMap<i32, ErrorCode>>;

pub fn handle(
    ctx: &Ctx,
    request: AddPartitionsToTxnRequest,
) -> MaybeReady<AddPartitionsToTxnResponse> {
    let version = ctx.api_version;
    if version >= BATCHED_FROM && !ctx.authorize_cluster(Operation::ClusterAction) {
        let refused = ErrorCode::ClusterAuthorizationFailed.code();
        return MaybeReady::Now(AddPartitionsToTxnResponse::default().with_error_code(refused));
    }

    let transactions = if version >= BATCHED_FROM {
        request.transactions
    } else {
        vec![client_transaction(request)]
    };
    let image = ctx.image();
    let results: Vec<_> = transactions
        .into_iter()
        .map(|transaction| submit(ctx, &image, transaction))
        .collect();

    MaybeReady::later(async move {
        let results = join_all(results).await;
        let response = AddPartitionsToTxnResponse::default();
        if version >= BATCHED_FROM {
            response.with_results_by_transaction(results)
        } else {
            let topics = results.into_iter().flat_map(|result| result.topic_results);
            response.with_results_by_topic_v3_and_below(topics.collect())
        }
    })
}

/// Converts the only transaction of a client's request to the format that brokers send.
fn client_transaction(request: AddPartitionsToTxnRequest) -> AddPartitionsToTxnTransaction {
    AddPartitionsToTxnTransaction::default()
        .with_transactional_id(request.v3_and_below_transactional_id)
        .with_producer_id(request.v3_and_below_producer_id)
        .with_producer_epoch(request.v3_and_below_producer_epoch)
        .with_topics(request.v3_and_below_topics)
}

/// Results of the partitions of one transaction.
struct Outcome {
    by_partition: Results,
    /// Result of the partitions that are not in `by_partition`.
    default: ErrorCode,
}

impl Outcome {
    fn for_all(error: ErrorCode) -> Self {
        Self {
            by_partition: Results::new(),
            default: error,
        }
    }
}

/// Sends the command to the transaction coordinator before it returns. The future is the response.
fn submit(
    ctx: &Ctx,
    image: &Image,
    transaction: AddPartitionsToTxnTransaction,
) -> impl Future<Output = AddPartitionsToTxnResult> + Send + use<> {
    let version = ctx.api_version;
    let submitted = match admit(ctx, image, &transaction) {
        Ok(()) => {
            let id = &transaction.transactional_id;
            let command = command(&transaction, version);
            Ok(ctx.node.transactions.submit(id, command))
        }
        Err(refused) => Err(refused),
    };

    async move {
        let outcome = match submitted {
            Ok(result) => coordinator_outcome(result.await, version),
            Err(refused) => refused,
        };

        let topics = transaction
            .topics
            .into_iter()
            .map(|topic| topic_result(topic, &outcome));
        AddPartitionsToTxnResult::default()
            .with_transactional_id(transaction.transactional_id)
            .with_topic_results(topics.collect())
    }
}

/// Checks the permissions of a client, and that all partitions exist. For brokers, [`handle`] has
/// checked CLUSTER_ACTION instead.
fn admit(
    ctx: &Ctx,
    image: &Image,
    transaction: &AddPartitionsToTxnTransaction,
) -> Result<(), Outcome> {
    let id = &transaction.transactional_id;
    let may_write = ctx.api_version >= BATCHED_FROM
        || ctx.authorize(Operation::Write, Resource::TransactionalId, id);
    if !may_write {
        return Err(Outcome::for_all(
            ErrorCode::TransactionalIdAuthorizationFailed,
        ));
    }

    // Partitions are added all or none, so the valid ones get OPERATION_NOT_ATTEMPTED.
    let refused = refused_partitions(ctx, image, &transaction.topics);
    if !refused.is_empty() {
        return Err(Outcome {
            by_partition: refused,
            default: ErrorCode::OperationNotAttempted,
        });
    }

    Ok(())
}

/// Returns errors for partitions that are unknown or that the client may not write to. Clients may
/// not write to internal topics.
fn refused_partitions(ctx: &Ctx, image: &Image, topics: &[AddPartitionsToTxnTopic]) -> Results {
    let mut refused = Results::new();
    for topic in topics {
        let may_write = ctx.api_version >= BATCHED_FROM
            || (!is_internal_topic(&topic.name)
                && ctx.authorize(Operation::Write, Resource::Topic, &topic.name));
        let topic_image = image.topics.by_name(&topic.name);
        let exists =
            |index: &i32| topic_image.is_some_and(|topic| topic.partitions.contains_key(index));

        let mut errors = Vec::new();
        for index in &topic.partitions {
            if !may_write {
                errors.push((*index, ErrorCode::TopicAuthorizationFailed));
            } else if !exists(index) {
                errors.push((*index, ErrorCode::UnknownTopicOrPartition));
            }
        }

        if !errors.is_empty() {
            refused
                .entry(topic.name.as_str().into())
                .or_default()
                .extend(errors);
        }
    }
    refused
}

fn command(transaction: &AddPartitionsToTxnTransaction, version: i16) -> AddOrVerifyPartitions {
    // `client_version` is the `transaction.version` of the producer. Brokers add partitions only
    // for producers with version 2 (`EPOCH_BUMP_VERSION`); older producers send this request
    // themselves.
    let client_version = if version >= BATCHED_FROM {
        EPOCH_BUMP_VERSION
    } else {
        0
    };
    let add = AddPartitions {
        transactional_id: transaction.transactional_id.as_str().to_owned(),
        producer_id: transaction.producer_id.0,
        producer_epoch: transaction.producer_epoch,
        partitions: partitions(&transaction.topics),
        client_version,
    };

    AddOrVerifyPartitions {
        add,
        verify_only: transaction.verify_only,
    }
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

/// Topic, partition and error of each partition of a verification.
type VerifiedPartitions = Vec<(Arc<str>, i32, ErrorCode)>;

fn coordinator_outcome(
    result: Result<Option<VerifiedPartitions>, ErrorCode>,
    version: i16,
) -> Outcome {
    match result {
        // The partitions were added. Only a verification has a result per partition.
        Ok(None) => Outcome::for_all(ErrorCode::None),
        Ok(Some(verified)) => verification_outcome(verified),
        Err(error) => Outcome::for_all(downgrade_fenced(error, version, PRODUCER_FENCED_FROM)),
    }
}

fn verification_outcome(verified: VerifiedPartitions) -> Outcome {
    let mut by_partition = Results::new();
    for (topic, index, error) in verified {
        by_partition.entry(topic).or_default().insert(index, error);
    }

    Outcome {
        by_partition,
        // The coordinator returns a result for every partition, so this is not expected to apply.
        default: ErrorCode::UnknownServerError,
    }
}

/// Builds the result of a topic in request order.
fn topic_result(
    topic: AddPartitionsToTxnTopic,
    outcome: &Outcome,
) -> AddPartitionsToTxnTopicResult {
    let errors = outcome.by_partition.get(topic.name.as_str());
    let partitions = topic.partitions.iter().map(|index| {
        let error = errors.and_then(|errors| errors.get(index)).copied();
        AddPartitionsToTxnPartitionResult::default()
            .with_partition_index(*index)
            .with_partition_error_code(error.unwrap_or(outcome.default).code())
    });

    AddPartitionsToTxnTopicResult::default()
        .with_results_by_partition(partitions.collect())
        .with_name(topic.name)
}
