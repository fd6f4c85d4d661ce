//! AlterPartitionReassignments (45), versions 0-1: reassigns replicas (KIP-455), or cancels a
//! reassignment if the replicas are null.
//!
//! From version 1 on, the request can disallow changes of the replication factor (KIP-860). Each
//! partition succeeds or fails independently.
//!
//! As an extension of Ottla, a partition of the request can list its expected replicas in a tagged
//! field (`ottla_wire::private_fields`). The change is then a compare-and-set: it fails unless the
//! partition has exactly these replicas.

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
    let reassignments = reassignments(&request);
    if let Err(problem) = ctx.check_cluster(Operation::Alter) {
        let results = reassignments
            .into_iter()
            .map(|reassignment| (reassignment.partition, Err(problem.clone())));
        let response = failed(&problem).with_responses(by_topic(results.collect()));
        return MaybeReady::Now(response);
    }

    if request.topics.is_empty() {
        return MaybeReady::Now(AlterPartitionReassignmentsResponse::default());
    }
    if let Err(problem) = check_partition_count(&ctx.image(), reassignments.len()) {
        return MaybeReady::Now(failed(&problem));
    }

    // In version 0, the field has its default: the replication factor may change.
    let allow_factor_change = request.allow_replication_factor_change;
    let ctx = ctx.clone();

    MaybeReady::later(async move {
        let written = ctx
            .node
            .controller
            .write(move |controller, image, _now_ms| {
                controller.alter_reassignments(image, &reassignments, allow_factor_change)
            });

        let response = AlterPartitionReassignmentsResponse::default()
            .with_error_message(None)
            .with_allow_replication_factor_change(allow_factor_change);
        match written.await {
            Ok(results) => response.with_responses(by_topic(results)),
            Err(error) => response.with_error_code(error.code()),
        }
    })
}

/// Returns one reassignment for each partition of the request.
fn reassignments(request: &AlterPartitionReassignmentsRequest) -> Vec<Reassignment> {
    let mut reassignments = Vec::new();
    for topic in &request.topics {
        let name: Arc<str> = topic.name.as_str().into();
        for partition in &topic.partitions {
            // A malformed field becomes an empty list, which matches no partition.
            let field = partition.unknown_tagged_fields.get(&TAG);
            let expected = field.map(|field| decode_replicas(field).unwrap_or_default());

            reassignments.push(Reassignment {
                partition: TopicPartition::new(name.clone(), partition.partition_index),
                replicas: partition.replicas.as_deref().map(plain_ids),
                expected,
            });
        }
    }
    reassignments
}

fn failed(problem: &Problem) -> AlterPartitionReassignmentsResponse {
    AlterPartitionReassignmentsResponse::default()
        .with_error_code(problem.code.code())
        .with_error_message(message(&problem.message))
}

fn by_topic(results: Vec<(TopicPartition, Result<(), Problem>)>) -> Vec<ReassignableTopicResponse> {
    group_by_topic(results)
        .into_iter()
        .map(|(name, partitions)| {
            ReassignableTopicResponse::default()
                .with_name(topic_name(&name))
                .with_partitions(partitions.into_iter().map(partition_response).collect())
        })
        .collect()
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
