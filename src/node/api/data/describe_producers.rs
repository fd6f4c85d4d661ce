//! DescribeProducers, version 0: the active idempotent and transactional producers of a partition,
//! with their last sequence numbers (KIP-664).
//!
//! Each partition is described once. Otherwise every repetition would add four bytes to the request
//! and up to megabytes to the response.

use std::collections::{HashMap, HashSet};

use kafka_protocol::messages::describe_producers_response::{
    PartitionResponse, ProducerState, TopicResponse,
};
use kafka_protocol::messages::{DescribeProducersRequest, DescribeProducersResponse, ProducerId};
use kafka_protocol::protocol::StrBytes;
use ottla_base::{ErrorCode, topic_name};
use ottla_metadata::Image;
use ottla_storage::ProducerSummary;

use super::partition_lookup;
use crate::authorizer::{Operation, Resource};
use crate::conversions::error_message;
use crate::{Ctx, MaybeReady};

pub fn handle(
    ctx: &Ctx,
    request: DescribeProducersRequest,
) -> MaybeReady<DescribeProducersResponse> {
    let ctx = ctx.clone();
    MaybeReady::later(async move { describe(&ctx, request).await })
}

async fn describe(ctx: &Ctx, request: DescribeProducersRequest) -> DescribeProducersResponse {
    let image = ctx.image();
    let mut topics = Vec::with_capacity(request.topics.len());
    let mut described: HashMap<_, HashSet<i32>> = HashMap::new();

    for topic in request.topics {
        let is_allowed = ctx.authorize(Operation::Read, Resource::Topic, &topic.name);
        let problem = topic_name::problem(&topic.name);
        let refusal = match problem {
            Some(_) => Some(ErrorCode::InvalidTopicException),
            None if !is_allowed => Some(ErrorCode::TopicAuthorizationFailed),
            None => None,
        };

        // As in Kafka, an unknown topic has an error message and an unknown partition has none.
        let is_unknown = image.topics.by_name(&topic.name).is_none();
        let error = refusal.or(is_unknown.then_some(ErrorCode::UnknownTopicOrPartition));
        let message = problem
            .map(StrBytes::from_string)
            .or_else(|| error.and_then(error_message));

        let described = described.entry(topic.name.clone()).or_default();
        let mut partitions = Vec::with_capacity(topic.partition_indexes.len());
        for index in topic.partition_indexes {
            if !described.insert(index) {
                continue;
            }

            let producers = match refusal {
                None => producers(ctx, &image, &topic.name, index).await,
                Some(error) => Err(error),
            };
            partitions.push(partition_response(index, producers, message.clone()));
        }

        topics.push(
            TopicResponse::default()
                .with_partitions(partitions)
                .with_name(topic.name),
        );
    }

    DescribeProducersResponse::default().with_topics(topics)
}

async fn producers(
    ctx: &Ctx,
    image: &Image,
    topic: &str,
    index: i32,
) -> Result<Vec<ProducerSummary>, ErrorCode> {
    let partition = partition_lookup::by_name(ctx, image, topic, index)?;
    let producers = partition.active_producers().done().await;
    producers.ok_or(ErrorCode::UnknownServerError)
}

fn partition_response(
    index: i32,
    producers: Result<Vec<ProducerSummary>, ErrorCode>,
    message: Option<StrBytes>,
) -> PartitionResponse {
    let response = PartitionResponse::default().with_partition_index(index);
    match producers {
        Ok(producers) => {
            response.with_active_producers(producers.iter().map(producer_state).collect())
        }
        Err(error) => response
            .with_error_code(error.code())
            .with_error_message(message),
    }
}

fn producer_state(producer: &ProducerSummary) -> ProducerState {
    ProducerState::default()
        .with_producer_id(ProducerId(producer.producer_id))
        .with_producer_epoch(i32::from(producer.producer_epoch))
        .with_last_sequence(producer.last_sequence)
        .with_last_timestamp(producer.last_timestamp_ms)
        .with_coordinator_epoch(producer.coordinator_epoch)
        .with_current_txn_start_offset(producer.current_txn_start_offset)
}
