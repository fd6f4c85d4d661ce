//! Share groups (KIP-932): their description, and the start offsets of their partitions.

use std::collections::BTreeMap;

use bytes::BytesMut;
use kafka_protocol::messages::alter_share_group_offsets_request::{
    AlterShareGroupOffsetsRequestPartition, AlterShareGroupOffsetsRequestTopic,
};
use kafka_protocol::messages::delete_share_group_offsets_request as delete_request;
use kafka_protocol::messages::describe_share_group_offsets_request as describe_request;
use kafka_protocol::messages::share_group_describe_response::{Assignment, DescribedGroup, Member};
use kafka_protocol::messages::{
    AlterShareGroupOffsetsRequest, DeleteShareGroupOffsetsRequest,
    DescribeShareGroupOffsetsRequest, GroupId, ShareGroupDescribeRequest, TopicName,
};
use ottla_base::TopicPartition;
use ottla_wire::messages::describe_share_group_offsets::DescribeShareGroupOffsetsResponse;
use ottla_wire::{PeerRequest, WireError};

use super::{Group, GroupKind, GroupMember, GroupResults, GroupState, group_ids, keep_permanent};
use crate::partitions::{by_topic, in_topic, topic_partitions};
use crate::{
    Client, ClientError, CoordinatorKind, Node, PartitionResults, TopicResults, check,
    non_negative, text,
};

/// Position of a share group in a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShareOffset {
    /// First offset that is not yet acknowledged. `None` before the group has read the partition.
    pub start: Option<i64>,
    pub leader_epoch: Option<i32>,
    /// Number of records that are not yet acknowledged, if the broker reports it.
    pub lag: Option<i64>,
}

impl Client {
    /// Describes share groups, or returns an error for each group that cannot be described.
    pub async fn describe_share_groups(
        &self,
        ids: &[&str],
    ) -> Result<GroupResults<Group>, ClientError> {
        self.retry(|| async {
            let mut groups = BTreeMap::new();
            for (node, ids) in self.coordinators(ids).await? {
                groups.extend(self.describe_share_groups_on(&node, &ids).await?);
            }
            Ok(groups)
        })
        .await
    }

    /// Describes share groups that have the same coordinator.
    pub(super) async fn describe_share_groups_on(
        &self,
        node: &Node,
        ids: &[String],
    ) -> Result<GroupResults<Group>, ClientError> {
        let request = ShareGroupDescribeRequest::default().with_group_ids(group_ids(ids));

        let mut groups = BTreeMap::new();
        for group in self.broker(node.id, &request).await?.groups {
            let result = keep_permanent(check(group.error_code, group.error_message.as_ref()))?;
            let id = group.group_id.to_string();
            groups.insert(id, result.map(|()| share_group(group, node)));
        }
        Ok(groups)
    }

    /// Returns the positions of a share group in all its partitions.
    pub async fn share_offsets(
        &self,
        group: &str,
    ) -> Result<PartitionResults<ShareOffset>, ClientError> {
        let ids = [group.to_owned()];
        self.retry(|| async {
            let coordinator = self.coordinator(CoordinatorKind::Group, group).await?;
            let mut groups = self.share_offsets_on(coordinator, &ids).await?;
            match groups.remove(group) {
                Some(offsets) => Ok(offsets?),
                None => Ok(PartitionResults::new()),
            }
        })
        .await
    }

    /// Returns the positions of share groups that have the same coordinator.
    pub(super) async fn share_offsets_on(
        &self,
        coordinator: i32,
        ids: &[String],
    ) -> Result<GroupResults<PartitionResults<ShareOffset>>, ClientError> {
        let mut groups = BTreeMap::new();
        if ids.is_empty() {
            return Ok(groups);
        }

        let request = DescribeOffsets { groups: ids };
        for group in self.broker(coordinator, &request).await?.groups {
            let message = group.error_message.map(text);
            if let Err(error) = check(group.error_code, message.as_ref()) {
                groups.insert(group.group_id, Err(error));
                continue;
            }

            let mut offsets = BTreeMap::new();
            for topic in group.topics {
                offsets.extend(in_topic(&topic.topic_name, topic.partitions, |partition| {
                    let offset = ShareOffset {
                        start: non_negative(partition.start_offset),
                        leader_epoch: non_negative(partition.leader_epoch),
                        lag: non_negative(partition.lag),
                    };
                    let message = partition.error_message.map(text);
                    let outcome = check(partition.error_code, message.as_ref());
                    (partition.partition_index, outcome.map(|()| offset))
                }));
            }
            groups.insert(group.group_id, Ok(offsets));
        }
        Ok(groups)
    }

    /// Sets the start offsets of a share group without members.
    pub async fn alter_share_offsets(
        &self,
        group: &str,
        offsets: &BTreeMap<TopicPartition, i64>,
    ) -> Result<(), ClientError> {
        let entries = offsets.iter().map(|(partition, offset)| {
            let entry = AlterShareGroupOffsetsRequestPartition::default()
                .with_partition_index(partition.partition)
                .with_start_offset(*offset);
            (partition, entry)
        });
        let topics = by_topic(entries).map(|(name, partitions)| {
            AlterShareGroupOffsetsRequestTopic::default()
                .with_topic_name(name)
                .with_partitions(partitions)
        });
        let request = AlterShareGroupOffsetsRequest::default()
            .with_group_id(GroupId(text(group)))
            .with_topics(topics.collect());

        self.retry(|| async {
            let response = self.group_coordinator(group, &request).await?;
            check(response.error_code, response.error_message.as_ref())?;

            let partitions = response
                .responses
                .iter()
                .flat_map(|topic| &topic.partitions);
            for partition in partitions {
                check(partition.error_code, partition.error_message.as_ref())?;
            }
            Ok(())
        })
        .await
    }

    /// Deletes the offsets of topics. Returns the result for each topic, or an error for the group.
    pub async fn delete_share_offsets(
        &self,
        group: &str,
        topics: &[&str],
    ) -> Result<TopicResults<()>, ClientError> {
        let topic = |name: &&str| {
            delete_request::DeleteShareGroupOffsetsRequestTopic::default()
                .with_topic_name(TopicName(text(*name)))
        };
        let request = DeleteShareGroupOffsetsRequest::default()
            .with_group_id(GroupId(text(group)))
            .with_topics(topics.iter().map(topic).collect());

        self.retry(|| async {
            let response = self.group_coordinator(group, &request).await?;
            check(response.error_code, response.error_message.as_ref())?;

            let results = response.responses.into_iter().map(|topic| {
                let result = check(topic.error_code, topic.error_message.as_ref());
                (topic.topic_name.to_string(), result)
            });
            Ok(results.collect())
        })
        .await
    }
}

fn share_group(group: DescribedGroup, node: &Node) -> Group {
    Group {
        id: group.group_id.to_string(),
        kind: GroupKind::Share,
        protocol: "share".to_owned(),
        state: GroupState::parse(&group.group_state),
        assignor: group.assignor_name.to_string(),
        coordinator: node.clone(),
        epoch: Some(group.group_epoch),
        assignment_epoch: Some(group.assignment_epoch),
        members: group.members.into_iter().map(member).collect(),
    }
}

fn member(member: Member) -> GroupMember {
    GroupMember {
        id: member.member_id.to_string(),
        client_id: member.client_id.to_string(),
        host: member.client_host.to_string(),
        epoch: Some(member.member_epoch),
        assignment: partitions(member.assignment),
        ..GroupMember::default()
    }
}

fn partitions(assignment: Assignment) -> Vec<TopicPartition> {
    assignment
        .topic_partitions
        .iter()
        .flat_map(|topic| topic_partitions(&topic.topic_name, &topic.partitions))
        .collect()
}

/// DescribeShareGroupOffsets for all partitions, with a response that contains the lag (version 1).
struct DescribeOffsets<'a> {
    groups: &'a [String],
}

impl PeerRequest for DescribeOffsets<'_> {
    const KEY: i16 = <DescribeShareGroupOffsetsRequest as PeerRequest>::KEY;
    const VERSION_MAX: i16 = 1;
    type Response = DescribeShareGroupOffsetsResponse;

    fn write_body(&self, version: i16, frame: &mut BytesMut) -> Result<(), WireError> {
        let groups = group_ids(self.groups).into_iter().map(|id| {
            describe_request::DescribeShareGroupOffsetsRequestGroup::default()
                .with_group_id(id)
                .with_topics(None)
        });
        let request = DescribeShareGroupOffsetsRequest::default().with_groups(groups.collect());
        request.write_body(version, frame)
    }
}
