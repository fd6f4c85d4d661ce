//! OffsetFetch, versions 1-10: returns committed offsets, up to version 7 of one group, from
//! version 8 on of several. Without a list of topics, it returns all topics that the client may
//! describe. Version 10 has topic ids instead of names. Duplicate groups and partitions are
//! returned once.

use std::collections::{HashMap, HashSet};

use futures::FutureExt;
use futures::future::join_all;
use kafka_protocol::messages::offset_fetch_response::{
    OffsetFetchResponseGroup, OffsetFetchResponsePartition, OffsetFetchResponsePartitions,
    OffsetFetchResponseTopic, OffsetFetchResponseTopics,
};
use kafka_protocol::messages::{GroupId, OffsetFetchResponse};
use ottla_base::{ErrorCode, Uuid};
use ottla_coordinator::command::{FetchOffsets, FetchTopic, FetchedOffset, FetchedTopic};
use ottla_metadata::Image;
use ottla_wire::EncodedResponse;
use ottla_wire::messages::offset_fetch::{
    OffsetFetchRequest, OffsetFetchRequestGroup, OffsetFetchRequestTopic,
};

use crate::authorizer::{Operation, Resource};
use crate::conversions::{text, topic_name};
use crate::{Ctx, MaybeReady};

pub fn handle(ctx: &Ctx, request: OffsetFetchRequest) -> MaybeReady<EncodedResponse> {
    let groups = requested_groups(&request, ctx.api_version);
    let returns_all = groups.iter().any(|group| group.topics.is_none());
    if !returns_all {
        return MaybeReady::later(respond(ctx, groups, request.require_stable));
    }
    let ctx = ctx.clone();
    MaybeReady::later(async move {
        let response = async { respond(&ctx, groups, request.require_stable).await };
        ctx.node.cpu_permits.build_response(response.boxed()).await
    })
}

/// Sends the requests to the coordinators before it returns.
fn respond(
    ctx: &Ctx,
    groups: Vec<RequestedGroup>,
    require_stable: bool,
) -> impl Future<Output = EncodedResponse> + Send + use<> {
    let (node, key, version) = (ctx.node.clone(), ctx.api_key, ctx.api_version);
    let groups = groups
        .into_iter()
        .map(|group| fetch(ctx, group, require_stable));
    let fetched = join_all(groups.collect::<Vec<_>>());
    async move {
        let mut groups = fetched.await;
        let codes = groups.iter().flat_map(|group| group.error_codes(version));
        node.meters.failures.record_codes(key, codes);
        let response = match version {
            8.. => OffsetFetchResponse::default()
                .with_groups(groups.into_iter().map(group_response).collect()),
            _ => groups
                .pop()
                .map_or_else(OffsetFetchResponse::default, |group| {
                    old_response(group, version)
                }),
        };
        EncodedResponse(ottla_wire::encode(key, version, response))
    }
}

/// A group of the request.
struct RequestedGroup {
    group_id: String,
    topics: Option<Vec<FetchTopic>>,
    /// Members of consumer groups send their id and epoch from version 9 on.
    member_id: Option<String>,
    member_epoch: i32,
}

struct Fetched {
    group_id: String,
    error: ErrorCode,
    topics: Vec<FetchedTopic>,
}

impl Fetched {
    /// Returns the error codes that a response of this version contains.
    fn error_codes(&self, version: i16) -> impl Iterator<Item = i16> {
        let partitions = self.topics.iter().flat_map(|topic| &topic.partitions);
        let of_group = (version >= 2).then_some(self.error.code());
        partitions.map(|offset| offset.error.code()).chain(of_group)
    }
}

fn requested_groups(request: &OffsetFetchRequest, version: i16) -> Vec<RequestedGroup> {
    if version >= 8 {
        return merged(&request.groups);
    }
    let topic = |topic: &OffsetFetchRequestTopic| FetchTopic {
        topic_id: Uuid::nil(),
        name: topic.name.clone(),
        partitions: topic.partition_indexes.clone(),
    };
    let topics = request
        .topics
        .as_ref()
        .map(|topics| topics.iter().map(topic).collect());
    vec![RequestedGroup {
        group_id: request.group_id.clone(),
        topics,
        member_id: None,
        member_epoch: -1,
    }]
}

/// Returns each group once, with the topics of all its entries.
fn merged(entries: &[OffsetFetchRequestGroup]) -> Vec<RequestedGroup> {
    let (mut groups, mut positions) = (Vec::<RequestedGroup>::new(), HashMap::new());
    for entry in entries {
        let (group, position) = (
            requested_group(entry),
            *positions.entry(&entry.group_id).or_insert(groups.len()),
        );
        match groups.get_mut(position) {
            None => groups.push(group),
            Some(first) => match (&mut first.topics, group.topics) {
                (Some(topics), Some(more)) => topics.extend(more),
                (topics, _) => *topics = None,
            },
        }
    }
    groups
}

fn requested_group(group: &OffsetFetchRequestGroup) -> RequestedGroup {
    let topics = group.topics.as_ref().map(|topics| {
        let topic = topics.iter().map(|topic| FetchTopic {
            topic_id: topic.topic_id,
            name: topic.name.clone(),
            partitions: topic.partition_indexes.clone(),
        });
        topic.collect()
    });
    RequestedGroup {
        group_id: group.group_id.clone(),
        topics,
        member_id: group.member_id.clone(),
        member_epoch: group.member_epoch,
    }
}

/// Removes duplicate partitions, because the metadata of an offset can make the response a thousand
/// times larger than the request.
fn distinct(mut topics: Vec<FetchTopic>) -> Vec<FetchTopic> {
    if let [topic] = &*topics
        && topic.partitions.len() == 1
    {
        return topics;
    }
    let mut seen: HashMap<(String, Uuid), HashSet<i32>> = HashMap::new();
    for topic in &mut topics {
        let seen = seen
            .entry((topic.name.clone(), topic.topic_id))
            .or_default();
        topic.partitions.retain(|partition| seen.insert(*partition));
    }
    topics
}

fn fetch(
    ctx: &Ctx,
    requested: RequestedGroup,
    require_stable: bool,
) -> impl Future<Output = Fetched> + Send + use<> {
    let version = ctx.api_version;
    let image = ctx.image();
    let RequestedGroup {
        group_id,
        topics,
        member_id,
        member_epoch,
    } = requested;
    let may_describe = ctx.authorize(Operation::Describe, Resource::Group, &group_id);
    let topics = topics.map(distinct);
    let of_all = topics.is_none();
    // Version 1 has no field for group errors, so each partition gets the error.
    let requested_topics = topics.clone().filter(|_| version < 2).unwrap_or_default();
    let (topics, unknown) = match topics {
        Some(topics) if version >= 10 => named(&image, topics),
        Some(topics) => (Some(topics), Vec::new()),
        None => (None, Vec::new()),
    };
    let (topics, refused) = match topics {
        Some(topics) if may_describe => described(ctx, topics),
        topics => (topics, Vec::new()),
    };
    let command = FetchOffsets {
        group_id: group_id.clone(),
        topics,
        require_stable,
        member_id,
        member_epoch,
    };
    let groups = &ctx.node.groups;
    let result = may_describe.then(|| groups.submit(&group_id, command));
    let ctx = ctx.clone();
    async move {
        let result = match result {
            Some(result) => result.await,
            None => Err(ErrorCode::GroupAuthorizationFailed),
        };
        match result {
            Ok(mut topics) => {
                if of_all {
                    topics.retain(|topic| {
                        ctx.audit(Operation::Describe, Resource::Topic, &topic.name)
                    });
                }
                if of_all && version >= 10 {
                    set_topic_ids(&image, &mut topics);
                }
                topics.extend(unknown.into_iter().chain(refused));
                Fetched {
                    group_id,
                    error: ErrorCode::None,
                    topics,
                }
            }
            Err(error) => {
                let error = consumer_error(error);
                Fetched {
                    group_id,
                    error,
                    topics: every_partition(requested_topics, error),
                }
            }
        }
    }
}

/// Replaces COORDINATOR_NOT_AVAILABLE with NOT_COORDINATOR, as in Kafka, because consumers before
/// 3.9 do not handle the former in OffsetFetch responses.
fn consumer_error(error: ErrorCode) -> ErrorCode {
    match error {
        ErrorCode::CoordinatorNotAvailable => ErrorCode::NotCoordinator,
        error => error,
    }
}

/// Returns the topics that the client may describe, and the error responses for the others.
fn described(ctx: &Ctx, topics: Vec<FetchTopic>) -> (Option<Vec<FetchTopic>>, Vec<FetchedTopic>) {
    let may_describe =
        |topic: &FetchTopic| ctx.authorize(Operation::Describe, Resource::Topic, &topic.name);
    let (topics, refused) = topics.into_iter().partition(may_describe);
    (
        Some(topics),
        every_partition(refused, ErrorCode::TopicAuthorizationFailed),
    )
}

/// Resolves topic ids to names. Returns the known topics, and the error responses for unknown ids.
fn named(image: &Image, topics: Vec<FetchTopic>) -> (Option<Vec<FetchTopic>>, Vec<FetchedTopic>) {
    let mut known = Vec::with_capacity(topics.len());
    let mut unknown = Vec::new();
    for topic in topics {
        match image.topics.by_id(topic.topic_id) {
            Some(topic_image) => known.push(FetchTopic {
                name: topic_image.name.to_string(),
                ..topic
            }),
            None => unknown.push(topic),
        }
    }
    (
        Some(known),
        every_partition(unknown, ErrorCode::UnknownTopicId),
    )
}

/// Sets the topic ids, because the coordinator returns names. Topics without an id no longer exist
/// and are left out.
fn set_topic_ids(image: &Image, topics: &mut Vec<FetchedTopic>) {
    topics.retain_mut(|topic| {
        let topic_image = image.topics.by_name(&topic.name);
        topic.topic_id = topic_image.map_or(topic.topic_id, |topic_image| topic_image.id);
        !topic.topic_id.is_nil()
    });
}

fn every_partition(topics: Vec<FetchTopic>, error: ErrorCode) -> Vec<FetchedTopic> {
    let failed = |partition: i32| FetchedOffset {
        partition,
        offset: -1,
        leader_epoch: -1,
        metadata: String::new(),
        error,
    };
    let topic = |topic: FetchTopic| FetchedTopic {
        topic_id: topic.topic_id,
        name: topic.name,
        partitions: topic.partitions.into_iter().map(failed).collect(),
    };
    topics.into_iter().map(topic).collect()
}

fn group_response(group: Fetched) -> OffsetFetchResponseGroup {
    let partition = |offset: FetchedOffset| {
        OffsetFetchResponsePartitions::default()
            .with_partition_index(offset.partition)
            .with_committed_offset(offset.offset)
            .with_committed_leader_epoch(offset.leader_epoch)
            .with_metadata(Some(text(offset.metadata)))
            .with_error_code(offset.error.code())
    };
    let topic = |topic: FetchedTopic| {
        OffsetFetchResponseTopics::default()
            .with_name(topic_name(&topic.name))
            .with_topic_id(topic.topic_id)
            .with_partitions(topic.partitions.into_iter().map(partition).collect())
    };
    OffsetFetchResponseGroup::default()
        .with_group_id(GroupId(text(group.group_id)))
        .with_error_code(group.error.code())
        .with_topics(group.topics.into_iter().map(topic).collect())
}

/// Response for versions 1 to 7.
fn old_response(group: Fetched, version: i16) -> OffsetFetchResponse {
    let partition = |offset: FetchedOffset| {
        OffsetFetchResponsePartition::default()
            .with_partition_index(offset.partition)
            .with_committed_offset(offset.offset)
            .with_committed_leader_epoch(offset.leader_epoch)
            .with_metadata(Some(text(offset.metadata)))
            .with_error_code(offset.error.code())
    };
    let topic = |topic: FetchedTopic| {
        OffsetFetchResponseTopic::default()
            .with_name(topic_name(&topic.name))
            .with_partitions(topic.partitions.into_iter().map(partition).collect())
    };
    OffsetFetchResponse::default()
        .with_error_code(if version >= 2 { group.error.code() } else { 0 })
        .with_topics(group.topics.into_iter().map(topic).collect())
}
