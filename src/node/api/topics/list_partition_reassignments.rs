//! ListPartitionReassignments (46), version 0: lists the ongoing reassignments of some or all
//! partitions.

use std::collections::BTreeMap;
use std::sync::Arc;

use kafka_protocol::messages::list_partition_reassignments_request as list_request;
use kafka_protocol::messages::list_partition_reassignments_response::{
    OngoingPartitionReassignment, OngoingTopicReassignment,
};
use kafka_protocol::messages::{
    ListPartitionReassignmentsRequest, ListPartitionReassignmentsResponse,
};
use ottla_base::TopicPartition;
use ottla_base::limits::TOPIC_NAME_LENGTH_MAX;
use ottla_metadata::Problem;
use ottla_metadata::controller::ongoing_reassignments;

use crate::authorizer::Operation;
use crate::conversions::{broker_ids, message, topic_name};
use crate::{Ctx, MaybeReady};

pub fn handle(
    ctx: &Ctx,
    request: ListPartitionReassignmentsRequest,
) -> MaybeReady<ListPartitionReassignmentsResponse> {
    if let Err(problem) = ctx.check_cluster(Operation::Describe) {
        return MaybeReady::Now(refused(request, &problem));
    }

    let requested = request.topics.as_deref().map(requested_partitions);
    let mut topics: BTreeMap<Arc<str>, Vec<OngoingPartitionReassignment>> = BTreeMap::new();
    for ongoing in ongoing_reassignments(&ctx.image(), requested.as_deref()) {
        let entry = OngoingPartitionReassignment::default()
            .with_partition_index(ongoing.partition.partition)
            .with_replicas(broker_ids(&ongoing.replicas))
            .with_adding_replicas(broker_ids(&ongoing.adding))
            .with_removing_replicas(broker_ids(&ongoing.removing));
        topics
            .entry(ongoing.partition.topic)
            .or_default()
            .push(entry);
    }

    let topics = topics.into_iter().map(|(name, partitions)| {
        OngoingTopicReassignment::default()
            .with_name(topic_name(&name))
            .with_partitions(partitions)
    });
    MaybeReady::Now(
        ListPartitionReassignmentsResponse::default()
            .with_error_message(None)
            .with_topics(topics.collect()),
    )
}

fn requested_partitions(
    topics: &[list_request::ListPartitionReassignmentsTopics],
) -> Vec<TopicPartition> {
    let mut partitions = Vec::new();
    for topic in topics {
        // Each partition is hashed with its topic name, so skip names that are too long to be
        // valid.
        if topic.name.len() > TOPIC_NAME_LENGTH_MAX {
            continue;
        }

        let name: Arc<str> = topic.name.as_str().into();
        for index in &topic.partition_indexes {
            partitions.push(TopicPartition::new(name.clone(), *index));
        }
    }
    partitions
}

/// Error response, which contains the requested partitions without data.
fn refused(
    request: ListPartitionReassignmentsRequest,
    problem: &Problem,
) -> ListPartitionReassignmentsResponse {
    let topics = request.topics.into_iter().flatten().map(|topic| {
        let partition = |index| OngoingPartitionReassignment::default().with_partition_index(index);
        OngoingTopicReassignment::default()
            .with_name(topic.name)
            .with_partitions(topic.partition_indexes.into_iter().map(partition).collect())
    });

    ListPartitionReassignmentsResponse::default()
        .with_error_code(problem.code.code())
        .with_error_message(message(&problem.message))
        .with_topics(topics.collect())
}
