//! Committed offsets of classic groups, consumer groups and streams groups.

use std::collections::BTreeMap;

use bytes::BytesMut;
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::offset_delete_request::{
    OffsetDeleteRequestPartition, OffsetDeleteRequestTopic,
};
use kafka_protocol::messages::offset_fetch_request::{
    OffsetFetchRequestGroup, OffsetFetchRequestTopic, OffsetFetchRequestTopics,
};
use kafka_protocol::messages::{
    GroupId, OffsetCommitRequest, OffsetDeleteRequest, OffsetFetchRequest, OffsetFetchResponse,
};
use ottla_base::TopicPartition;
use ottla_peers::PeerError;
use ottla_wire::{PeerRequest, WireError};

use super::group_ids;
use crate::partitions::{by_topic, in_topic, indexes_by_topic};
use crate::{Client, ClientError, PartitionResults, check, text};

/// First version of OffsetFetch that accepts several groups.
const GROUPS_SINCE: i16 = 8;
/// First version of OffsetFetch that carries the member id and epoch.
const MEMBERS_SINCE: i16 = 9;

/// Offset of the next record to read, with the leader epoch of the record before it if it is known
/// (KIP-320).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OffsetAndEpoch {
    pub offset: i64,
    pub leader_epoch: Option<i32>,
}

impl OffsetAndEpoch {
    /// A negative `leader_epoch` means that the epoch is unknown.
    pub fn new(offset: i64, leader_epoch: i32) -> Self {
        let leader_epoch = Some(leader_epoch).filter(|epoch| *epoch >= 0);
        Self {
            offset,
            leader_epoch,
        }
    }
}

pub type CommittedOffsets = BTreeMap<TopicPartition, OffsetAndEpoch>;

impl Client {
    /// Returns all committed offsets of a group. A group that does not exist has none.
    pub async fn group_offsets(&self, group: &str) -> Result<CommittedOffsets, ClientError> {
        let offsets = self.committed_offsets(&[group]).await?;
        Ok(offsets.into_values().next().unwrap_or_default())
    }

    /// Returns all committed offsets of the groups.
    pub async fn committed_offsets(
        &self,
        groups: &[&str],
    ) -> Result<BTreeMap<String, CommittedOffsets>, ClientError> {
        self.retry(|| async {
            let mut offsets = BTreeMap::new();
            for (node, ids) in self.coordinators(groups).await? {
                offsets.extend(self.committed_offsets_on(node.id, &ids).await?);
            }
            Ok(offsets)
        })
        .await
    }

    /// Returns all committed offsets of groups that have the same coordinator.
    pub(super) async fn committed_offsets_on(
        &self,
        coordinator: i32,
        ids: &[String],
    ) -> Result<BTreeMap<String, CommittedOffsets>, ClientError> {
        if ids.is_empty() {
            return Ok(BTreeMap::new());
        }
        let mut fetched = Vec::new();
        match self.broker(coordinator, &FetchOffsets::all(ids)).await {
            Ok(response) => fetched.extend(fetched_offsets(response, ids)?),
            Err(ClientError::Peer(PeerError::Wire { .. })) if ids.len() > 1 => {
                for id in ids {
                    let group = std::slice::from_ref(id);
                    let response = self.broker(coordinator, &FetchOffsets::all(group)).await?;
                    fetched.extend(fetched_offsets(response, group)?);
                }
            }
            Err(error) => return Err(error),
        }
        let offsets = fetched.into_iter().map(|(group, offsets)| {
            let known = offsets.into_iter();
            let known = known.filter_map(|(partition, offset)| Some((partition, offset.ok()??)));
            (group, known.collect())
        });
        Ok(offsets.collect())
    }

    /// Sets committed offsets. The coordinator only accepts them while the group has no members.
    pub async fn commit_offsets(
        &self,
        group: &str,
        offsets: &BTreeMap<TopicPartition, i64>,
    ) -> Result<(), ClientError> {
        if offsets.is_empty() {
            return Ok(());
        }
        let offsets = offsets.iter();
        let request = commit_request(
            group,
            offsets.map(|(partition, offset)| (partition, OffsetAndEpoch::new(*offset, -1))),
        );
        self.retry(|| async {
            let response = self.group_coordinator(group, &request).await?;
            for partition in response.topics.iter().flat_map(|topic| &topic.partitions) {
                check(partition.error_code, None)?;
            }
            Ok(())
        })
        .await
    }

    /// Deletes committed offsets. Returns the result for each partition, or an error for the group.
    pub async fn delete_offsets(
        &self,
        group: &str,
        partitions: &[TopicPartition],
    ) -> Result<PartitionResults<()>, ClientError> {
        let topics = by_topic(partitions.iter().map(|partition| {
            let deleted =
                OffsetDeleteRequestPartition::default().with_partition_index(partition.partition);
            (partition, deleted)
        }));
        let topics = topics.map(|(name, partitions)| {
            OffsetDeleteRequestTopic::default()
                .with_name(name)
                .with_partitions(partitions)
        });
        let request = OffsetDeleteRequest::default()
            .with_group_id(GroupId(text(group)))
            .with_topics(topics.collect());
        self.retry(|| async {
            let response = self.group_coordinator(group, &request).await?;
            check(response.error_code, None)?;
            let results = response.topics.into_iter().flat_map(|topic| {
                in_topic(&topic.name, topic.partitions, |partition| {
                    (partition.partition_index, check(partition.error_code, None))
                })
            });
            Ok(results.collect())
        })
        .await
    }
}

/// Creates an OffsetCommit request without member id and epoch. A group member must add both.
pub(crate) fn commit_request<'a>(
    group: &str,
    offsets: impl Iterator<Item = (&'a TopicPartition, OffsetAndEpoch)>,
) -> OffsetCommitRequest {
    let topics = by_topic(offsets.map(|(partition, committed)| {
        let committed = OffsetCommitRequestPartition::default()
            .with_partition_index(partition.partition)
            .with_committed_offset(committed.offset)
            .with_committed_leader_epoch(committed.leader_epoch.unwrap_or(-1))
            .with_committed_metadata(Some(text("")));
        (partition, committed)
    }));
    let topics = topics.map(|(name, partitions)| {
        OffsetCommitRequestTopic::default()
            .with_name(name)
            .with_partitions(partitions)
    });
    OffsetCommitRequest::default()
        .with_group_id(GroupId(text(group)))
        .with_topics(topics.collect())
}

/// OffsetFetch request. Before version 8, it can only contain one group.
pub(crate) struct FetchOffsets<'a> {
    pub groups: &'a [String],
    /// Partitions whose offsets are fetched, or `None` for all partitions with a committed offset.
    pub partitions: Option<&'a [TopicPartition]>,
    /// Id and epoch of a member that uses the consumer protocol (KIP-848).
    pub member: Option<(String, i32)>,
}

impl<'a> FetchOffsets<'a> {
    fn all(groups: &'a [String]) -> Self {
        Self {
            groups,
            partitions: None,
            member: None,
        }
    }
}

impl PeerRequest for FetchOffsets<'_> {
    const KEY: i16 = <OffsetFetchRequest as PeerRequest>::KEY;
    const VERSION_MAX: i16 = <OffsetFetchRequest as PeerRequest>::VERSION_MAX;
    type Response = OffsetFetchResponse;

    fn write_body(&self, version: i16, frame: &mut BytesMut) -> Result<(), WireError> {
        let groups = group_ids(self.groups);
        let topics = self.partitions.map(indexes_by_topic);
        // A consumer requires stable offsets: it must wait for pending transactional offset commits
        // (KIP-447).
        let request = OffsetFetchRequest::default().with_require_stable(topics.is_some());
        if version < GROUPS_SINCE {
            let [group] = &groups[..] else {
                let problem = "the broker only accepts one group";
                return Err(WireError::Unencodable(problem.to_owned()));
            };
            let topic = |(name, partitions)| {
                OffsetFetchRequestTopic::default()
                    .with_name(name)
                    .with_partition_indexes(partitions)
            };
            return request
                .with_group_id(group.clone())
                .with_topics(topics.map(|topics| topics.map(topic).collect()))
                .write_body(version, frame);
        }
        let topic = |(name, partitions)| {
            OffsetFetchRequestTopics::default()
                .with_name(name)
                .with_partition_indexes(partitions)
        };
        let mut fetched = OffsetFetchRequestGroup::default()
            .with_topics(topics.map(|topics| topics.map(topic).collect()));
        if let Some((id, epoch)) = self.member.as_ref().filter(|_| version >= MEMBERS_SINCE) {
            fetched.member_id = Some(text(id));
            fetched.member_epoch = *epoch;
        }
        let groups = groups
            .into_iter()
            .map(|id| fetched.clone().with_group_id(id));
        request
            .with_groups(groups.collect())
            .write_body(version, frame)
    }
}

/// Offsets of a group; `None` for partitions without a committed offset.
type FetchedOffsets = PartitionResults<Option<OffsetAndEpoch>>;

/// Converts an OffsetFetch response. `groups` supplies the group id, which responses before version
/// 8 do not contain.
pub(crate) fn fetched_offsets(
    response: OffsetFetchResponse,
    groups: &[String],
) -> Result<Vec<(String, FetchedOffsets)>, ClientError> {
    check(response.error_code, None)?;
    let committed = |error_code, offset, leader_epoch| {
        let committed = Some(OffsetAndEpoch::new(offset, leader_epoch)).filter(|_| offset >= 0);
        check(error_code, None).map(|()| committed)
    };
    if response.groups.is_empty() {
        let offsets = response.topics.into_iter().flat_map(|topic| {
            in_topic(&topic.name, topic.partitions, |p| {
                let offset = committed(p.error_code, p.committed_offset, p.committed_leader_epoch);
                (p.partition_index, offset)
            })
        });
        let group = groups.first().cloned().unwrap_or_default();
        return Ok(vec![(group, offsets.collect())]);
    }
    let groups = response.groups.into_iter().map(|group| {
        check(group.error_code, None)?;
        let offsets = group.topics.into_iter().flat_map(|topic| {
            in_topic(&topic.name, topic.partitions, |p| {
                let offset = committed(p.error_code, p.committed_offset, p.committed_leader_epoch);
                (p.partition_index, offset)
            })
        });
        Ok((group.group_id.to_string(), offsets.collect()))
    });
    groups.collect()
}
