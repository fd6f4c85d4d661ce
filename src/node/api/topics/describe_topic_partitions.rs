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
    let first = request
        .cursor
        .as_ref()
        .map(|cursor| (cursor.topic_name.to_string(), cursor.partition_index));
    if first
        .as_ref()
        .is_some_and(|cursor| !is_possible(&request, cursor))
    {
        return MaybeReady::Now(refused(&request));
    }
    let limit_max = ctx.node.config.get(keys::MAX_REQUEST_PARTITION_SIZE_LIMIT);
    let limit = request.response_partition_limit.min(limit_max);
    let mut page = Page {
        ctx,
        image: &image,
        partitions_left: usize::try_from(limit).unwrap_or(0).max(1),
        response: Default::default(),
    };
    if request.topics.is_empty() {
        // Reads only as many topics as fit on the page.
        let topics = image
            .topics
            .from(first.as_ref().map_or("", |(name, _)| name));
        let names = topics.map(|topic| &*topic.name);
        let may_describe = |name: &&str| ctx.audit(Operation::Describe, Resource::Topic, name);
        page.fill(names.filter(may_describe), first.as_ref());
    } else {
        let may_describe = |name: &&str| ctx.authorize(Operation::Describe, Resource::Topic, name);
        let names = names(&request, first.as_ref().map(|(name, _)| name.as_str()));
        let (names, hidden): (Vec<&str>, Vec<&str>) = names.into_iter().partition(may_describe);
        page.fill(names.into_iter(), first.as_ref());
        page.response
            .topics
            .extend(hidden.into_iter().map(unauthorized));
    }
    MaybeReady::Now(page.response)
}

/// Returns whether the cursor points to a partition of a requested topic.
fn is_possible(
    request: &DescribeTopicPartitionsRequest,
    (name, partition): &(String, i32),
) -> bool {
    let topics = &request.topics;
    *partition >= 0 && (topics.is_empty() || topics.iter().any(|topic| topic.name.as_str() == name))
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
fn names<'a>(request: &'a DescribeTopicPartitionsRequest, from: Option<&str>) -> BTreeSet<&'a str> {
    let names = request.topics.iter().map(|topic| topic.name.as_str());
    names
        .filter(|name| from.is_none_or(|from| *name >= from))
        .collect()
}

struct Page<'a> {
    ctx: &'a Ctx,
    image: &'a Image,
    /// Number of partitions that still fit on the page.
    partitions_left: usize,
    response: DescribeTopicPartitionsResponse,
}

impl Page<'_> {
    /// Adds topics until the page is full. The first topic starts at the partition in the cursor.
    fn fill<'n>(&mut self, names: impl Iterator<Item = &'n str>, first: Option<&(String, i32)>) {
        for name in names {
            let from = match first {
                Some((topic, partition)) if topic == name => *partition,
                _ => 0,
            };
            if !self.add(name, from) {
                return;
            }
        }
    }

    /// Adds a topic, starting at partition `from`. Returns false if the page is full.
    fn add(&mut self, name: &str, from: i32) -> bool {
        if self.partitions_left == 0 {
            self.response.next_cursor = Some(cursor(name, from));
            return false;
        }
        let Some(topic) = self.image.topics.by_name(name) else {
            self.response.topics.push(unknown(self.ctx, name));
            return true;
        };
        let mut entry = header(self.ctx, topic);
        for (index, partition) in topic.partitions.range(from..) {
            if self.partitions_left == 0 {
                self.response.next_cursor = Some(cursor(name, *index));
                break;
            }
            self.partitions_left -= 1;
            entry.partitions.push(self.partition(*index, partition));
        }
        self.response.topics.push(entry);
        self.response.next_cursor.is_none()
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

fn header(ctx: &Ctx, topic: &Topic) -> DescribeTopicPartitionsResponseTopic {
    DescribeTopicPartitionsResponseTopic::default()
        .with_name(Some(topic_name(&topic.name)))
        .with_topic_id(topic.id)
        .with_is_internal(is_internal_topic(&topic.name))
        .with_topic_authorized_operations(operations::topic_operations(ctx, true, &topic.name))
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
        .with_topic_authorized_operations(operations::topic_operations(ctx, true, name))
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
