//! AlterPartitionReassignments (45), versions 0-1: reassigns replicas (KIP-455), or cancels a
//! reassignment if the replicas are null.
//!
//! From version 1 on, the request can disallow changes of the replication factor (KIP-860). Each
//! partition succeeds or fails independently. With a [private field](ottla_wire::private_fields),
//! its change is a compare-and-set.

use std::sync::Arc;

use kafka_protocol::messages::alter_partition_reassignments_response::{
    ReassignablePartitionResponse, ReassignableTopicResponse,
};
use kafka_protocol::messages::{
    AlterPartitionReassignmentsRequest, AlterPartitionReassignmentsResponse,
};
use ottla_base::TopicPartition;
use ottla_metadata::controller::{Problem, Reassignment};
use ottla_wire::private_fields::{TAG, decode_replicas};

use super::{check_partition_count, group_by_topic};
use crate::authorizer::Operation;
use crate::conversions::{message, plain_ids, topic_name};
use crate::{Ctx, MaybeReady};

pub fn handle(
    ctx: &Ctx,
    request: AlterPartitionReassignmentsRequest,
) -> MaybeReady<AlterPartitionReassignmentsResponse> {
    // In version 0, the field has its default: the replication factor may change.
    let allow_factor_change = request.allow_replication_factor_change;
    let moves = moves(&request);
    if let Err(problem) = ctx.check_cluster(Operation::Alter) {
        let refused = moves
            .into_iter()
            .map(|reassignment| (reassignment.partition, Err(problem.clone())));
        let response = AlterPartitionReassignmentsResponse::default()
            .with_error_code(problem.code.code())
            .with_error_message(message(&problem.message))
            .with_responses(by_topic(refused.collect()));
        return MaybeReady::Now(response);
    }
    if request.topics.is_empty() {
        return MaybeReady::Now(AlterPartitionReassignmentsResponse::default());
    }
    let requested = request
        .topics
        .iter()
        .map(|topic| topic.partitions.len())
        .sum();
    if let Err(problem) = check_partition_count(&ctx.image(), requested) {
        let response = AlterPartitionReassignmentsResponse::default()
            .with_error_code(problem.code.code())
            .with_error_message(message(&problem.message));
        return MaybeReady::Now(response);
    }
    let ctx = ctx.clone();
    MaybeReady::later(async move {
        let controller = &ctx.node.controller;
        let write = controller.write(move |c, image, _now_ms| {
            c.alter_reassignments(image, &moves, allow_factor_change)
        });
        let response = AlterPartitionReassignmentsResponse::default()
            .with_error_message(None)
            .with_allow_replication_factor_change(allow_factor_change);
        match write.await {
            Ok(results) => response.with_responses(by_topic(results)),
            Err(error) => response.with_error_code(error.code()),
        }
    })
}

fn moves(request: &AlterPartitionReassignmentsRequest) -> Vec<Reassignment> {
    let moves = request.topics.iter().flat_map(|topic| {
        let name: Arc<str> = topic.name.as_str().into();
        topic.partitions.iter().map(move |partition| Reassignment {
            partition: TopicPartition::new(name.clone(), partition.partition_index),
            replicas: partition.replicas.as_deref().map(plain_ids),
            // A malformed field becomes an empty list, which matches no partition.
            expected: partition
                .unknown_tagged_fields
                .get(&TAG)
                .map(|field| decode_replicas(field).unwrap_or_default()),
        })
    });
    moves.collect()
}

fn by_topic(results: Vec<(TopicPartition, Result<(), Problem>)>) -> Vec<ReassignableTopicResponse> {
    let topics = group_by_topic(results)
        .into_iter()
        .map(|(name, partitions)| {
            ReassignableTopicResponse::default()
                .with_name(topic_name(&name))
                .with_partitions(partitions.into_iter().map(partition_response).collect())
        });
    topics.collect()
}

fn partition_response(
    (index, result): (i32, Result<(), Problem>),
) -> ReassignablePartitionResponse {
    let entry = ReassignablePartitionResponse::default().with_partition_index(index);
    match result {
        Ok(()) => entry.with_error_message(None),
        Err(problem) => entry
            .with_error_code(problem.code.code())
            .with_error_message(message(&problem.message)),
    }
}
