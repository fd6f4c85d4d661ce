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
use crate::{ApiError, Client, ClientError, PartitionResults, check, non_negative, text};

/// Value of a leader epoch field if the epoch is unknown.
pub(crate) const NO_LEADER_EPOCH: i32 = -1;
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
        Self {
            offset,
            leader_epoch: non_negative(leader_epoch),
        }
    }
}

/// Offsets of one group.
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
            // Before version 8, a request for several groups cannot be encoded. Send one for each
            // group.
            Err(ClientError::Peer(PeerError::Wire { .. })) if ids.len() > 1 => {
                for id in ids {
                    let group = std::slice::from_ref(id);
                    let response = self.broker(coordinator, &FetchOffsets::all(group)).await?;
                    fetched.extend(fetched_offsets(response, group)?);
                }
            }
            Err(error) => return Err(error),
        }

        let by_group = fetched
            .into_iter()
            .map(|(group, offsets)| (group, only_committed(offsets)));
        Ok(by_group.collect())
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

        let offsets = offsets
            .iter()
            .map(|(partition, offset)| (partition, OffsetAndEpoch::new(*offset, NO_LEADER_EPOCH)));
        let request = commit_request(group, offsets);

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
        let entries = partitions.iter().map(|partition| {
            let entry =
                OffsetDeleteRequestPartition::default().with_partition_index(partition.partition);
            (partition, entry)
        });
        let topics = by_topic(entries).map(|(name, partitions)| {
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
    let entries = offsets.map(|(partition, committed)| {
        let entry = OffsetCommitRequestPartition::default()
            .with_partition_index(partition.partition)
            .with_committed_offset(committed.offset)
            .with_committed_leader_epoch(committed.leader_epoch.unwrap_or(NO_LEADER_EPOCH))
            .with_committed_metadata(Some(text("")));
        (partition, entry)
    });
    let topics = by_topic(entries).map(|(name, partitions)| {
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

    /// Builds the request for the versions that have the group in top-level fields.
    fn single_group_request(&self) -> Result<OffsetFetchRequest, WireError> {
        let [group] = self.groups else {
            let problem = "the broker only accepts one group";
            return Err(WireError::Unencodable(problem.to_owned()));
        };

        let topic = |(name, indexes)| {
            OffsetFetchRequestTopic::default()
                .with_name(name)
                .with_partition_indexes(indexes)
        };
        let topics = self
            .partitions
            .map(|partitions| indexes_by_topic(partitions).map(topic).collect());
        Ok(OffsetFetchRequest::default()
            .with_group_id(GroupId(text(group)))
            .with_topics(topics))
    }

    /// Builds the request for the versions that have a list of groups.
    fn group_list_request(&self, version: i16) -> OffsetFetchRequest {
        let topic = |(name, indexes)| {
            OffsetFetchRequestTopics::default()
                .with_name(name)
                .with_partition_indexes(indexes)
        };
        let topics = self
            .partitions
            .map(|partitions| indexes_by_topic(partitions).map(topic).collect());

        let mut template = OffsetFetchRequestGroup::default().with_topics(topics);
        if version >= MEMBERS_SINCE
            && let Some((id, epoch)) = &self.member
        {
            template.member_id = Some(text(id));
            template.member_epoch = *epoch;
        }

        let groups = group_ids(self.groups)
            .into_iter()
            .map(|id| template.clone().with_group_id(id));
        OffsetFetchRequest::default().with_groups(groups.collect())
    }
}

impl PeerRequest for FetchOffsets<'_> {
    const KEY: i16 = <OffsetFetchRequest as PeerRequest>::KEY;
    const VERSION_MAX: i16 = <OffsetFetchRequest as PeerRequest>::VERSION_MAX;
    type Response = OffsetFetchResponse;

    fn write_body(&self, version: i16, frame: &mut BytesMut) -> Result<(), WireError> {
        let mut request = if version >= GROUPS_SINCE {
            self.group_list_request(version)
        } else {
            self.single_group_request()?
        };

        // A request with partitions comes from a consumer that is about to read them. It must wait
        // for pending transactional offset commits, or it could read records again that the
        // previous owner has processed (KIP-447). Tools request all partitions, and do not wait.
        request.require_stable = self.partitions.is_some();
        request.write_body(version, frame)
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

    // Older versions have the topics at the top level, with the same fields but other types.
    if response.groups.is_empty() {
        let offsets = response.topics.into_iter().flat_map(|topic| {
            in_topic(&topic.name, topic.partitions, |partition| {
                let offset = fetched_offset(
                    partition.error_code,
                    partition.committed_offset,
                    partition.committed_leader_epoch,
                );
                (partition.partition_index, offset)
            })
        });
        let group = groups.first().cloned().unwrap_or_default();
        return Ok(vec![(group, offsets.collect())]);
    }

    let mut by_group = Vec::new();
    for group in response.groups {
        check(group.error_code, None)?;
        let offsets = group.topics.into_iter().flat_map(|topic| {
            in_topic(&topic.name, topic.partitions, |partition| {
                let offset = fetched_offset(
                    partition.error_code,
                    partition.committed_offset,
                    partition.committed_leader_epoch,
                );
                (partition.partition_index, offset)
            })
        });
        by_group.push((group.group_id.to_string(), offsets.collect()));
    }
    Ok(by_group)
}

/// Converts the fields of one partition. A negative offset means that none is committed.
fn fetched_offset(
    error_code: i16,
    offset: i64,
    leader_epoch: i32,
) -> Result<Option<OffsetAndEpoch>, ApiError> {
    check(error_code, None)?;
    Ok(non_negative(offset).map(|offset| OffsetAndEpoch::new(offset, leader_epoch)))
}

/// Omits the partitions that have an error or no committed offset.
fn only_committed(offsets: FetchedOffsets) -> CommittedOffsets {
    offsets
        .into_iter()
        .filter_map(|(partition, result)| match result {
            Ok(Some(offset)) => Some((partition, offset)),
            Ok(None) | Err(_) => None,
        })
        .collect()
}
