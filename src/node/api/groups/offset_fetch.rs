//! OffsetFetch, versions 1-10: returns committed offsets, up to version 7 of one group, from
//! version 8 on of several. Without a list of topics, it returns all topics that the client may
//! describe. Version 10 has topic ids instead of names. Duplicate groups and partitions are
//! returned once.

use std::collections::hash_map::Entry;
use std::collections::{HashMap, HashSet};
use std::sync::Arc;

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

use super::common::merge_topics;
use crate::authorizer::{Operation, Resource};
use crate::conversions::{text, topic_name};
use crate::{Ctx, MaybeReady};

pub fn handle(ctx: &Ctx, request: OffsetFetchRequest) -> MaybeReady<EncodedResponse> {
    let groups = requested_groups(&request, ctx.api_version);
    let returns_all = groups.iter().any(|group| group.topics.is_none());
    if !returns_all {
        return MaybeReady::later(respond(ctx, groups, request.require_stable));
    }

    // All offsets of a group can make a large response. The node limits how many such responses it
    // builds at once: each waits for a response permit before the coordinator is queried.
    let ctx = ctx.clone();
    MaybeReady::later(async move {
        // `respond` sends the commands as soon as it is called. The async block delays that call
        // until `build_response` has the permit.
        let response = async { respond(&ctx, groups, request.require_stable).await };
        ctx.node.cpu_permits.build_response(response.boxed()).await
    })
}

/// Sends the commands to the coordinators before it returns. The future counts the errors for the
/// metrics and encodes the response.
fn respond(
    ctx: &Ctx,
    groups: Vec<RequestedGroup>,
    require_stable: bool,
) -> impl Future<Output = EncodedResponse> + Send + use<> {
    let node = ctx.node.clone();
    let api_key = ctx.api_key;
    let version = ctx.api_version;

    let fetches: Vec<_> = groups
        .into_iter()
        .map(|group| fetch(ctx, group, require_stable))
        .collect();
    let fetched = join_all(fetches);

    async move {
        let mut groups = fetched.await;
        let codes = groups.iter().flat_map(|group| group.error_codes(version));
        node.meters.failures.record_codes(api_key, codes);

        let response = if version >= 8 {
            let groups = groups.into_iter().map(group_response).collect();
            OffsetFetchResponse::default().with_groups(groups)
        } else {
            // These versions have exactly one group.
            groups
                .pop()
                .map(|group| single_group_response(group, version))
                .unwrap_or_default()
        };
        EncodedResponse(ottla_wire::encode(version, response))
    }
}

/// A group of the request.
struct RequestedGroup {
    group_id: String,
    /// `None` selects all topics.
    topics: Option<Vec<FetchTopic>>,
    /// Members of consumer groups send their id and epoch from version 9 on.
    member_id: Option<String>,
    /// -1 if the client is not such a member.
    member_epoch: i32,
}

/// Result of one group.
struct FetchedGroup {
    group_id: String,
    error: ErrorCode,
    topics: Vec<FetchedTopic>,
}

impl FetchedGroup {
    /// Returns the error codes that a response of this version contains.
    fn error_codes(&self, version: i16) -> impl Iterator<Item = i16> {
        let partitions = self.topics.iter().flat_map(|topic| &topic.partitions);
        let group_error = (version >= 2).then_some(self.error.code());
        partitions
            .map(|offset| offset.error.code())
            .chain(group_error)
    }
}

fn requested_groups(request: &OffsetFetchRequest, version: i16) -> Vec<RequestedGroup> {
    if version >= 8 {
        return merge_duplicate_groups(&request.groups);
    }

    let topics = request.topics.as_deref().map(fetch_topics);
    vec![RequestedGroup {
        group_id: request.group_id.clone(),
        topics,
        member_id: None,
        member_epoch: -1,
    }]
}

fn fetch_topics(topics: &[OffsetFetchRequestTopic]) -> Vec<FetchTopic> {
    let topic = |topic: &OffsetFetchRequestTopic| FetchTopic {
        topic_id: Uuid::nil(),
        name: topic.name.clone(),
        partitions: topic.partition_indexes.clone(),
    };
    topics.iter().map(topic).collect()
}

/// Returns each group once, with the topics of all its entries.
fn merge_duplicate_groups(entries: &[OffsetFetchRequestGroup]) -> Vec<RequestedGroup> {
    let mut groups: Vec<RequestedGroup> = Vec::new();
    let mut positions = HashMap::new();

    for entry in entries {
        let group = requested_group(entry);
        match positions.entry(&entry.group_id) {
            Entry::Vacant(position) => {
                position.insert(groups.len());
                groups.push(group);
            }
            Entry::Occupied(position) => {
                if let Some(first) = groups.get_mut(*position.get()) {
                    merge_topics(&mut first.topics, group.topics);
                }
            }
        }
    }

    groups
}

fn requested_group(group: &OffsetFetchRequestGroup) -> RequestedGroup {
    let topics = group.topics.as_ref().map(|topics| {
        topics
            .iter()
            .map(|topic| FetchTopic {
                topic_id: topic.topic_id,
                name: topic.name.clone(),
                partitions: topic.partition_indexes.clone(),
            })
            .collect()
    });

    RequestedGroup {
        group_id: group.group_id.clone(),
        topics,
        member_id: group.member_id.clone(),
        member_epoch: group.member_epoch,
    }
}

/// Removes duplicate partitions. A partition takes four bytes in the request, but its offset can
/// have kilobytes of metadata, so repeating it would let a small request cause a huge response.
fn without_duplicates(mut topics: Vec<FetchTopic>) -> Vec<FetchTopic> {
    // A single partition cannot be a duplicate and needs no hash map.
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

/// Checks the permission for one group, and queries its coordinator at once. The returned future
/// waits for the result.
fn fetch(
    ctx: &Ctx,
    mut requested: RequestedGroup,
    require_stable: bool,
) -> impl Future<Output = FetchedGroup> + Send + use<> {
    let image = ctx.image();
    let group_id = requested.group_id.clone();
    requested.topics = requested.topics.map(without_duplicates);

    // Version 1 has no field for an error of the group, so each requested partition reports it.
    let topics_on_error = match &requested.topics {
        Some(topics) if ctx.api_version < 2 => topics.clone(),
        _ => Vec::new(),
    };

    let may_describe_group = ctx.authorize(Operation::Describe, Resource::Group, &group_id);
    let query = if may_describe_group {
        Some(query_coordinator(ctx, image, requested, require_stable))
    } else {
        None
    };

    async move {
        let result = match query {
            Some(query) => query.await,
            None => Err(ErrorCode::GroupAuthorizationFailed),
        };
        let (error, topics) = match result {
            Ok(topics) => (ErrorCode::None, topics),
            Err(error) => (error, failed_topics(topics_on_error, error)),
        };
        FetchedGroup {
            group_id,
            error,
            topics,
        }
    }
}

/// Checks the topics of a group, and sends the command to the coordinator at once. The returned
/// future has the results of all topics, including the rejected ones, or the error of the group.
fn query_coordinator(
    ctx: &Ctx,
    image: Arc<Image>,
    requested: RequestedGroup,
    require_stable: bool,
) -> impl Future<Output = Result<Vec<FetchedTopic>, ErrorCode>> + Send + use<> {
    let selects_all = requested.topics.is_none();

    let mut accepted = None;
    let mut rejected = Vec::new();
    if let Some(mut topics) = requested.topics {
        if ctx.api_version >= 10 {
            topics = resolve_topic_ids(&image, topics, &mut rejected);
        }
        accepted = Some(authorize_topics(ctx, topics, &mut rejected));
    }

    let command = FetchOffsets {
        group_id: requested.group_id.clone(),
        topics: accepted,
        require_stable,
        member_id: requested.member_id,
        member_epoch: requested.member_epoch,
    };
    let response = ctx.node.groups.submit(&requested.group_id, command);

    let ctx = ctx.clone();
    async move {
        let mut topics = response.await.map_err(consumer_error)?;
        if selects_all {
            // The request named no topics, so their permissions can only be checked now. Denied
            // topics are left out without an error, which would reveal their names.
            topics.retain(|topic| ctx.audit(Operation::Describe, Resource::Topic, &topic.name));
            if ctx.api_version >= 10 {
                set_topic_ids(&image, &mut topics);
            }
        } else {
            topics.extend(rejected);
        }
        Ok(topics)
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

/// Returns the topics that the client may describe, and adds the others to `rejected`.
fn authorize_topics(
    ctx: &Ctx,
    topics: Vec<FetchTopic>,
    rejected: &mut Vec<FetchedTopic>,
) -> Vec<FetchTopic> {
    let may_describe =
        |topic: &FetchTopic| ctx.authorize(Operation::Describe, Resource::Topic, &topic.name);
    let (allowed, unauthorized) = topics.into_iter().partition(may_describe);

    rejected.extend(failed_topics(
        unauthorized,
        ErrorCode::TopicAuthorizationFailed,
    ));
    allowed
}

/// Resolves topic ids to names. Returns the known topics, and adds the others to `rejected`.
fn resolve_topic_ids(
    image: &Image,
    topics: Vec<FetchTopic>,
    rejected: &mut Vec<FetchedTopic>,
) -> Vec<FetchTopic> {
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

    rejected.extend(failed_topics(unknown, ErrorCode::UnknownTopicId));
    known
}

/// Sets the topic ids, because the coordinator returns names. Topics without an id no longer exist
/// and are left out.
fn set_topic_ids(image: &Image, topics: &mut Vec<FetchedTopic>) {
    topics.retain_mut(|topic| {
        if let Some(topic_image) = image.topics.by_name(&topic.name) {
            topic.topic_id = topic_image.id;
        }
        !topic.topic_id.is_nil()
    });
}

/// Returns the topics with `error` for each of their partitions.
fn failed_topics(topics: Vec<FetchTopic>, error: ErrorCode) -> Vec<FetchedTopic> {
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

/// Result of one group, from version 8 on.
fn group_response(group: FetchedGroup) -> OffsetFetchResponseGroup {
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
fn single_group_response(group: FetchedGroup, version: i16) -> OffsetFetchResponse {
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

    // Version 1 has no field for group errors; `fetch` has put the error into each partition.
    let error_code = if version >= 2 { group.error.code() } else { 0 };
    OffsetFetchResponse::default()
        .with_error_code(error_code)
        .with_topics(group.topics.into_iter().map(topic).collect())
}
