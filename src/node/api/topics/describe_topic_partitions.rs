//! DescribeTopicPartitions (75), version 0: partitions with their eligible leader replicas, with
//! pagination (KIP-966).
//!
//! Topics are sorted by name. A page contains at most `max.request.partition.size.limit`
//! partitions, or fewer if the request has a lower limit. The cursor contains the first partition
//! of the next page. An empty list selects all topics. If the cursor matches none of the requested
//! topics, every topic returns INVALID_REQUEST.
//!
//! When all topics are requested, topics without DESCRIBE permission are left out. When requested
//! by name, they return TOPIC_AUTHORIZATION_FAILED, whether they exist or not.

use std::collections::BTreeSet;

use kafka_protocol::messages::describe_topic_partitions_response::{
    Cursor, DescribeTopicPartitionsResponsePartition, DescribeTopicPartitionsResponseTopic,
};
use kafka_protocol::messages::{
    BrokerId, DescribeTopicPartitionsRequest, DescribeTopicPartitionsResponse,
};
use ottla_base::ErrorCode;
use ottla_base::ids::is_internal_topic;
use ottla_config::{Settings, keys};
use ottla_metadata::Image;
use ottla_metadata::image::{Partition, Topic};

use super::partition_view::view;
use crate::authorizer::{Operation, Resource};
use crate::conversions::{broker_ids, topic_name};
use crate::{Ctx, MaybeReady, operations};

pub fn handle(
    ctx: &Ctx,
    request: DescribeTopicPartitionsRequest,
) -> MaybeReady<DescribeTopicPartitionsResponse> {
    let image = ctx.image();
    let start = request.cursor.as_ref().map(|cursor| Start {
        topic: cursor.topic_name.as_str(),
        partition: cursor.partition_index,
    });
    if let Some(start) = start
        && !is_valid_cursor(&request, start)
    {
        return MaybeReady::Now(refused(&request));
    }
    let start = start.unwrap_or_default();

    let limit_max = ctx.node.config.get(keys::MAX_REQUEST_PARTITION_SIZE_LIMIT);
    let limit = request.response_partition_limit.min(limit_max);
    let mut page = Page {
        ctx,
        image: &image,
        // A page has room for at least one partition. Otherwise the cursor would never advance.
        partitions_left: usize::try_from(limit).unwrap_or(0).max(1),
        response: Default::default(),
    };

    if request.topics.is_empty() {
        // The iterator is lazy, so it reads only as many topics as fit on the page.
        let names = image
            .topics
            .from(start.topic)
            .map(|topic| &*topic.name)
            .filter(|name| ctx.audit(Operation::Describe, Resource::Topic, name));
        page.fill(names, start);
    } else {
        let (allowed, hidden): (Vec<&str>, Vec<&str>) = requested_names(&request, start.topic)
            .into_iter()
            .partition(|name| ctx.authorize(Operation::Describe, Resource::Topic, name));
        page.fill(allowed.into_iter(), start);
        page.response
            .topics
            .extend(hidden.into_iter().map(unauthorized));
    }

    MaybeReady::Now(page.response)
}

/// First partition of a page. The default comes before all topics.
#[derive(Clone, Copy, Default)]
struct Start<'a> {
    topic: &'a str,
    partition: i32,
}

/// Returns whether the cursor points to a partition of a requested topic.
fn is_valid_cursor(request: &DescribeTopicPartitionsRequest, start: Start<'_>) -> bool {
    let topics = &request.topics;
    let is_requested = topics.is_empty()
        || topics
            .iter()
            .any(|topic| topic.name.as_str() == start.topic);
    is_requested && start.partition >= 0
}

fn refused(request: &DescribeTopicPartitionsRequest) -> DescribeTopicPartitionsResponse {
    let topics = request.topics.iter().map(|topic| {
        DescribeTopicPartitionsResponseTopic::default()
            .with_error_code(ErrorCode::InvalidRequest.code())
            .with_name(Some(topic.name.clone()))
    });
    DescribeTopicPartitionsResponse::default().with_topics(topics.collect())
}

/// Returns the requested topics from the cursor on, sorted by name.
fn requested_names<'a>(
    request: &'a DescribeTopicPartitionsRequest,
    first_topic: &str,
) -> BTreeSet<&'a str> {
    request
        .topics
        .iter()
        .map(|topic| topic.name.as_str())
        .filter(|name| *name >= first_topic)
        .collect()
}

/// A response under construction.
struct Page<'a> {
    ctx: &'a Ctx,
    image: &'a Image,
    /// Number of partitions that still fit on the page.
    partitions_left: usize,
    response: DescribeTopicPartitionsResponse,
}

impl Page<'_> {
    /// Adds topics until the page is full. The first topic starts at the partition in the cursor.
    fn fill<'n>(&mut self, names: impl Iterator<Item = &'n str>, start: Start<'_>) {
        for name in names {
            let from = if name == start.topic {
                start.partition
            } else {
                0
            };
            self.add(name, from);

            // The cursor is set when the page is full.
            if self.response.next_cursor.is_some() {
                return;
            }
        }
    }

    /// Adds a topic, starting at partition `from`. Sets the cursor to the first partition that does
    /// not fit.
    fn add(&mut self, name: &str, from: i32) {
        // The previous topic has filled the page exactly, so the next page starts with this one.
        if self.partitions_left == 0 {
            self.response.next_cursor = Some(cursor(name, from));
            return;
        }
        let Some(topic) = self.image.topics.by_name(name) else {
            self.response.topics.push(unknown(self.ctx, name));
            return;
        };

        let mut entry = without_partitions(self.ctx, topic);
        let mut partitions = topic.partitions.range(from..).fuse();
        for (index, partition) in partitions.by_ref().take(self.partitions_left) {
            entry.partitions.push(self.partition(*index, partition));
        }
        self.partitions_left -= entry.partitions.len();
        self.response.topics.push(entry);

        if let Some((index, _)) = partitions.next() {
            self.response.next_cursor = Some(cursor(name, *index));
        }
    }

    fn partition(
        &self,
        index: i32,
        partition: &Partition,
    ) -> DescribeTopicPartitionsResponsePartition {
        let view = view(self.ctx, self.image, partition);
        DescribeTopicPartitionsResponsePartition::default()
            .with_error_code(view.error.code())
            .with_partition_index(index)
            .with_leader_id(BrokerId(view.leader))
            .with_leader_epoch(partition.leader_epoch)
            .with_replica_nodes(broker_ids(&partition.replicas))
            .with_isr_nodes(broker_ids(&partition.isr))
            .with_eligible_leader_replicas(Some(broker_ids(&partition.elr)))
            .with_last_known_elr(Some(broker_ids(&partition.last_known_elr)))
            .with_offline_replicas(broker_ids(&view.offline))
    }
}

fn without_partitions(ctx: &Ctx, topic: &Topic) -> DescribeTopicPartitionsResponseTopic {
    DescribeTopicPartitionsResponseTopic::default()
        .with_name(Some(topic_name(&topic.name)))
        .with_topic_id(topic.id)
        .with_is_internal(is_internal_topic(&topic.name))
        .with_topic_authorized_operations(authorized_operations(ctx, &topic.name))
}

/// Unlike Metadata, this API has no flag to request the operations and always returns them.
fn authorized_operations(ctx: &Ctx, topic: &str) -> i32 {
    let is_requested = true;
    operations::topic_operations(ctx, is_requested, topic)
}

fn unknown(ctx: &Ctx, name: &str) -> DescribeTopicPartitionsResponseTopic {
    let error = match ottla_base::topic_name::problem(name) {
        Some(_) => ErrorCode::InvalidTopicException,
        None => ErrorCode::UnknownTopicOrPartition,
    };
    DescribeTopicPartitionsResponseTopic::default()
        .with_error_code(error.code())
        .with_name(Some(topic_name(name)))
        .with_is_internal(is_internal_topic(name))
        .with_topic_authorized_operations(authorized_operations(ctx, name))
}

fn unauthorized(name: &str) -> DescribeTopicPartitionsResponseTopic {
    DescribeTopicPartitionsResponseTopic::default()
        .with_error_code(ErrorCode::TopicAuthorizationFailed.code())
        .with_name(Some(topic_name(name)))
}

fn cursor(name: &str, partition: i32) -> Cursor {
    Cursor::default()
        .with_topic_name(topic_name(name))
        .with_partition_index(partition)
}
