//! Checks the topics in relayed descriptions of groups. As on a broker, a group with a hidden topic
//! is replaced by an error.
//!
//! The console *relays* a user's request when it sends it to another broker, with the principal of
//! this node. That broker cannot apply the ACLs of the user, so the console does. A topic is
//! *hidden* if the user may not describe it.

use bytes::Bytes;
use kafka_protocol::messages::{
    ConsumerGroupDescribeRequest, ShareGroupDescribeRequest,
    consumer_group_describe_response as consumer, share_group_describe_response as share,
};
use ottla_base::ErrorCode;
use ottla_wire::messages::streams_group_describe::{self as streams, StreamsGroupDescribeRequest};
use ottla_wire::peer_call::read_response;
use ottla_wire::{PeerRequest, ResponseBody, WireError};

const DENIED: ErrorCode = ErrorCode::TopicAuthorizationFailed;

/// Returns whether the user may describe the topic with this name.
type MayDescribe<'a> = &'a dyn Fn(&str) -> bool;

/// Returns the response for the user, or `None` if the API describes no groups with topics.
pub(super) fn filter(
    may_describe: MayDescribe<'_>,
    (key, version): (i16, i16),
    body: &[u8],
) -> Result<Option<Vec<u8>>, WireError> {
    match key {
        ConsumerGroupDescribeRequest::KEY => {
            rewrite::<ConsumerGroupDescribeRequest>(version, body, |response| {
                hide_consumer_groups(&mut response.groups, may_describe);
            })
        }
        ShareGroupDescribeRequest::KEY => {
            rewrite::<ShareGroupDescribeRequest>(version, body, |response| {
                hide_share_groups(&mut response.groups, may_describe);
            })
        }
        StreamsGroupDescribeRequest::KEY => {
            rewrite::<StreamsGroupDescribeRequest>(version, body, |response| {
                hide_streams_groups(&mut response.groups, may_describe);
            })
        }
        _ => Ok(None),
    }
}

/// Hides the groups that have a hidden topic in a current or a target assignment.
fn hide_consumer_groups(groups: &mut [consumer::DescribedGroup], may_describe: MayDescribe<'_>) {
    for group in groups {
        let is_visible = group
            .members
            .iter()
            .flat_map(|member| [&member.assignment, &member.target_assignment])
            .flat_map(|assignment| &assignment.topic_partitions)
            .all(|topic| may_describe(&topic.topic_name));

        if !is_visible {
            *group = consumer::DescribedGroup::default()
                .with_error_code(DENIED.code())
                .with_group_id(group.group_id.clone());
        }
    }
}

/// Hides the groups that have a hidden topic in an assignment.
fn hide_share_groups(groups: &mut [share::DescribedGroup], may_describe: MayDescribe<'_>) {
    for group in groups {
        let is_visible = group
            .members
            .iter()
            .flat_map(|member| &member.assignment.topic_partitions)
            .all(|topic| may_describe(&topic.topic_name));

        if !is_visible {
            *group = share::DescribedGroup::default()
                .with_error_code(DENIED.code())
                .with_group_id(group.group_id.clone());
        }
    }
}

/// Hides the groups that have a hidden topic in their topology.
fn hide_streams_groups(groups: &mut [streams::DescribedGroup], may_describe: MayDescribe<'_>) {
    for group in groups {
        let is_visible = topology_topics(group).all(|topic| may_describe(topic));

        if !is_visible {
            *group = streams::DescribedGroup {
                error_code: DENIED.code(),
                group_id: group.group_id.clone(),
                ..streams::DescribedGroup::default()
            };
        }
    }
}

/// Returns the source, repartition and changelog topics of all subtopologies.
fn topology_topics(group: &streams::DescribedGroup) -> impl Iterator<Item = &String> {
    let subtopologies = group
        .topology
        .iter()
        .flat_map(|topology| &topology.subtopologies)
        .flatten();

    subtopologies.flat_map(|subtopology| {
        let internal = subtopology
            .state_changelog_topics
            .iter()
            .chain(&subtopology.repartition_source_topics)
            .map(|topic| &topic.name);
        subtopology
            .source_topics
            .iter()
            .chain(&subtopology.repartition_sink_topics)
            .chain(internal)
    })
}

/// Decodes a response, changes it, and encodes it again in the same version.
fn rewrite<R: PeerRequest<Response: ResponseBody>>(
    version: i16,
    body: &[u8],
    change: impl FnOnce(&mut R::Response),
) -> Result<Option<Vec<u8>>, WireError> {
    let mut response = read_response::<R>(version, Bytes::copy_from_slice(body))?;
    change(&mut response);

    let encoded = response.encode_body(version)?;
    let Some(bytes) = encoded.into_bytes() else {
        let why = "the response refers to a file";
        return Err(WireError::Unencodable(why.to_owned()));
    };
    Ok(Some(bytes.into()))
}
