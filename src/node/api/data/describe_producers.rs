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
        let check = check_topic(ctx, &image, &topic.name);

        let described_indexes = described.entry(topic.name.clone()).or_default();
        let mut partitions = Vec::with_capacity(topic.partition_indexes.len());
        for index in topic.partition_indexes {
            let is_first = described_indexes.insert(index);
            if !is_first {
                continue;
            }

            let response = match &check {
                Ok(()) => {
                    let producers = producers(ctx, &image, &topic.name, index).await;
                    partition_response(index, producers)
                }
                Err(error) => partition_response(index, Err(error.code))
                    .with_error_message(error.message.clone()),
            };
            partitions.push(response);
        }

        topics.push(
            TopicResponse::default()
                .with_partitions(partitions)
                .with_name(topic.name),
        );
    }

    DescribeProducersResponse::default().with_topics(topics)
}

/// An error that all partitions of a topic get. As in Kafka, only these errors have a message.
struct TopicError {
    code: ErrorCode,
    message: Option<StrBytes>,
}

/// Checks that the name is valid, that the client may read the topic, and that it exists.
fn check_topic(ctx: &Ctx, image: &Image, name: &str) -> Result<(), TopicError> {
    let with_default_message = |code| TopicError {
        code,
        message: error_message(code),
    };
    let is_allowed = ctx.authorize(Operation::Read, Resource::Topic, name);

    if let Some(problem) = topic_name::problem(name) {
        return Err(TopicError {
            code: ErrorCode::InvalidTopicException,
            message: Some(StrBytes::from_string(problem)),
        });
    }
    if !is_allowed {
        return Err(with_default_message(ErrorCode::TopicAuthorizationFailed));
    }
    if image.topics.by_name(name).is_none() {
        return Err(with_default_message(ErrorCode::UnknownTopicOrPartition));
    }

    Ok(())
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
) -> PartitionResponse {
    let response = PartitionResponse::default().with_partition_index(index);
    match producers {
        Ok(producers) => {
            response.with_active_producers(producers.iter().map(producer_state).collect())
        }
        Err(error) => response
            .with_error_code(error.code())
            .with_error_message(None),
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
