//! Shared helpers of the group APIs: client identity, and requests for several groups.

use std::collections::{BTreeMap, HashSet};

use bytes::Bytes;
use futures::future::join_all;
use kafka_protocol::protocol::StrBytes;
use ottla_base::ErrorCode;
use ottla_base::address::java_text;
use ottla_coordinator::command::VisibleTopics;
use ottla_coordinator::request::Request;
use ottla_coordinator::streams::tasks::{self, Tasks};
use ottla_coordinator::{Command, Response};
use ottla_metadata::features::{GROUP_VERSION, STREAMS_VERSION};
use ottla_wire::messages::streams_group_heartbeat::TaskIds;

use crate::Ctx;
use crate::authorizer::{Operation, Resource};

/// Returns the client address in Java's notation, which Kafka uses in group metadata records.
pub fn client_host(ctx: &Ctx) -> String {
    let address = ctx.connection.peer_addr.ip().to_canonical();
    format!("/{}", java_text(address))
}

/// Returns the topics that the client may describe, against which the group's regular expressions
/// are matched.
pub fn visible_topics(ctx: &Ctx) -> VisibleTopics {
    if ctx.node.authorizer.is_none() {
        return VisibleTopics::default();
    }

    let ctx = ctx.clone();
    VisibleTopics::filtered(move |topic| ctx.allows(Operation::Describe, Resource::Topic, topic))
}

/// Returns whether the client may describe all of the topics. Checks every topic, so that the log
/// contains all denied ones.
pub fn authorize_describe_topics<'a>(ctx: &Ctx, topics: impl Iterator<Item = &'a str>) -> bool {
    let mut are_all_allowed = true;
    for topic in topics {
        if !ctx.authorize(Operation::Describe, Resource::Topic, topic) {
            are_all_allowed = false;
        }
    }
    are_all_allowed
}

pub fn owned(text: &StrBytes) -> String {
    text.as_str().to_owned()
}

pub fn owned_option(text: &Option<StrBytes>) -> Option<String> {
    text.as_ref().map(owned)
}

/// Copies member metadata. The metadata outlives the request, and a reference to it would keep the
/// whole request in memory.
pub fn copied(bytes: &Bytes) -> Bytes {
    Bytes::copy_from_slice(bytes)
}

/// Returns whether the consumer protocol is enabled, both by the feature level of the cluster and
/// by the configuration of this broker.
pub fn is_consumer_protocol_enabled(ctx: &Ctx) -> bool {
    ctx.node.groups.options().allows_consumer_protocol
        && ctx.node.image.load().features.level(GROUP_VERSION) >= 1
}

/// Returns whether the Kafka Streams protocol is enabled, both by the feature level of the cluster
/// and by the configuration of this broker.
pub fn is_streams_protocol_enabled(ctx: &Ctx) -> bool {
    ctx.node.groups.options().allows_streams_protocol
        && ctx.node.image.load().features.level(STREAMS_VERSION) >= 1
}

/// Converts the tasks of a Kafka Streams member to the format of responses.
pub fn task_ids(tasks: &Tasks) -> Vec<TaskIds> {
    tasks::to_record(tasks)
        .into_iter()
        .map(|ids| TaskIds {
            subtopology_id: ids.subtopology_id,
            partitions: ids.partitions,
        })
        .collect()
}

/// Adds the topics of a repeated entry for a group to those of its first entry. `None` selects all
/// topics, so it takes precedence over a list.
pub fn merge_topics<T>(topics: &mut Option<Vec<T>>, more: Option<Vec<T>>) {
    match (topics.as_mut(), more) {
        (Some(topics), Some(more)) => topics.extend(more),
        _ => *topics = None,
    }
}

/// The ids of the groups of one coordinator partition, and its response.
type PartitionResult<T> = (Vec<String>, Result<T, ErrorCode>);

/// Sends one command per coordinator partition for all of its groups. Returns the groups and the
/// response of each partition. Duplicate ids are sent once.
pub fn submit_by_partition<R: Request<Command, Response>>(
    ctx: &Ctx,
    group_ids: Vec<String>,
    command: fn(Vec<String>) -> R,
) -> impl Future<Output = Vec<PartitionResult<R::Response>>> + Send + use<R> {
    let mut by_partition: BTreeMap<i32, Vec<String>> = BTreeMap::new();
    let mut seen = HashSet::new();
    for id in group_ids {
        if seen.insert(id.clone()) {
            let partition = ctx.node.groups.partition_for(&id);
            by_partition.entry(partition).or_default().push(id);
        }
    }

    let responses = by_partition.into_iter().map(|(partition, ids)| {
        let response = ctx.node.groups.submit_to(partition, command(ids.clone()));
        async move { (ids, response.await) }
    });
    join_all(responses.collect::<Vec<_>>())
}
