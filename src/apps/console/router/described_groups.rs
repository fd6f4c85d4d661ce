//! Checks the topics in relayed descriptions of groups. As on a broker, a group with a hidden topic
//! is replaced by an error.

use bytes::Bytes;
use kafka_protocol::messages::{
    ConsumerGroupDescribeRequest, ShareGroupDescribeRequest,
    consumer_group_describe_response as consumer, share_group_describe_response as share,
};
use ottla_base::ErrorCode;
use ottla_wire::messages::streams_group_describe::{self as streams, StreamsGroupDescribeRequest};
use ottla_wire::peer_call::read_response;
use ottla_wire::{PeerRequest, ResponseBody, WireError};

/// Returns the response for the user, or `None` if the API describes no groups with topics.
pub(super) fn filter(
    may_describe: &dyn Fn(&str) -> bool,
    (key, version): (i16, i16),
    body: &[u8],
) -> Result<Option<Vec<u8>>, WireError> {
    let denied = ErrorCode::TopicAuthorizationFailed.code();
    match key {
        ConsumerGroupDescribeRequest::KEY => {
            rewrite::<ConsumerGroupDescribeRequest>(version, body, |response| {
                for group in &mut response.groups {
                    let members = group.members.iter();
                    let assignments =
                        members.flat_map(|member| [&member.assignment, &member.target_assignment]);
                    let topics = assignments.flat_map(|assignment| &assignment.topic_partitions);
                    if !topics
                        .map(|topic| topic.topic_name.as_str())
                        .all(may_describe)
                    {
                        let failed = consumer::DescribedGroup::default().with_error_code(denied);
                        *group = failed.with_group_id(group.group_id.clone());
                    }
                }
            })
        }
        ShareGroupDescribeRequest::KEY => {
            rewrite::<ShareGroupDescribeRequest>(version, body, |response| {
                for group in &mut response.groups {
                    let mut topics = group
                        .members
                        .iter()
                        .flat_map(|member| &member.assignment.topic_partitions);
                    if !topics.all(|topic| may_describe(&topic.topic_name)) {
                        let failed = share::DescribedGroup::default().with_error_code(denied);
                        *group = failed.with_group_id(group.group_id.clone());
                    }
                }
            })
        }
        StreamsGroupDescribeRequest::KEY => {
            rewrite::<StreamsGroupDescribeRequest>(version, body, |response| {
                for group in &mut response.groups {
                    if !topology_topics(group).all(|topic| may_describe(topic)) {
                        *group = streams::DescribedGroup {
                            error_code: denied,
                            group_id: group.group_id.clone(),
                            ..streams::DescribedGroup::default()
                        };
                    }
                }
            })
        }
        _ => Ok(None),
    }
}

fn topology_topics(group: &streams::DescribedGroup) -> impl Iterator<Item = &String> {
    let subtopologies = group
        .topology
        .iter()
        .flat_map(|topology| &topology.subtopologies);
    subtopologies.flatten().flat_map(|one| {
        let internal = one
            .state_changelog_topics
            .iter()
            .chain(&one.repartition_source_topics);
        let named = one.source_topics.iter().chain(&one.repartition_sink_topics);
        named.chain(internal.map(|topic| &topic.name))
    })
}

fn rewrite<R: PeerRequest<Response: ResponseBody>>(
    version: i16,
    body: &[u8],
    change: impl FnOnce(&mut R::Response),
) -> Result<Option<Vec<u8>>, WireError> {
    let mut response = read_response::<R>(version, Bytes::copy_from_slice(body))?;
    change(&mut response);
    let bytes = response.encode_body(R::KEY, version)?.into_bytes();
    let bytes =
        bytes.ok_or_else(|| WireError::Unencodable("the response refers to a file".to_owned()))?;
    Ok(Some(bytes.into()))
}
