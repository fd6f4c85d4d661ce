//! ListOffsets (2) for followers: returns the start or end offset of the leader's log. Followers
//! need it if their own log has no data in common with the leader's. Coordinators use it for the
//! lag of groups.

use std::sync::Arc;
use std::time::Duration;

use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::offset_for_leader_epoch_request::{
    OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use kafka_protocol::messages::{
    BrokerId, ListOffsetsRequest, OffsetForLeaderEpochRequest, TopicName,
};
use kafka_protocol::protocol::StrBytes;
use ottla_base::{ErrorCode, TopicPartition};

use super::fetch::error;
use super::{Peer, PeerError};

/// Replica id that identifies a consumer. For consumers, the leader returns the high watermark as
/// the latest offset.
const CONSUMER: BrokerId = BrokerId(-1);

/// The offset to look up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OffsetSpec {
    /// Log end offset of the leader, including uncommitted records. Clients receive the high
    /// watermark instead.
    Latest,
    Earliest,
    /// First offset on the disk of the leader (KIP-405).
    EarliestLocal,
    /// First offset that is not in remote storage (KIP-1023), or −1.
    EarliestPendingUpload,
}

impl OffsetSpec {
    const fn timestamp(self) -> i64 {
        match self {
            Self::Latest => -1,
            Self::Earliest => -2,
            Self::EarliestLocal => -4,
            Self::EarliestPendingUpload => -6,
        }
    }
}

impl Peer {
    /// Returns the offset and its leader epoch.
    pub async fn list_offset(
        &self,
        replica_id: i32,
        partition: &TopicPartition,
        current_leader_epoch: i32,
        spec: OffsetSpec,
        limit: Duration,
    ) -> Result<Result<(i64, i32), ErrorCode>, PeerError> {
        let requested = ListOffsetsPartition::default()
            .with_partition_index(partition.partition)
            .with_current_leader_epoch(current_leader_epoch)
            .with_timestamp(spec.timestamp());
        let topic = ListOffsetsTopic::default()
            .with_name(TopicName(StrBytes::from_string(
                partition.topic.to_string(),
            )))
            .with_partitions(vec![requested]);
        let request = ListOffsetsRequest::default()
            .with_replica_id(BrokerId(replica_id))
            .with_topics(vec![topic]);
        let response = self.call(&request, limit).await?;
        let partition_response = response
            .topics
            .first()
            .and_then(|topic| topic.partitions.first());
        self.check_errors(partition_response.map(|partition| error(partition.error_code)));
        Ok(match partition_response {
            Some(partition_response) if partition_response.error_code == 0 => {
                Ok((partition_response.offset, partition_response.leader_epoch))
            }
            Some(partition_response) => Err(error(partition_response.error_code)),
            None => Err(ErrorCode::UnknownServerError),
        })
    }

    /// Returns the largest epoch in the leader's log that is at most `epoch`, and its end offset
    /// (OffsetForLeaderEpoch).
    pub async fn end_offset_for_epoch(
        &self,
        replica_id: i32,
        partition: &TopicPartition,
        current_leader_epoch: i32,
        epoch: i32,
        limit: Duration,
    ) -> Result<Result<(i32, i64), ErrorCode>, PeerError> {
        let requested = OffsetForLeaderPartition::default()
            .with_partition(partition.partition)
            .with_current_leader_epoch(current_leader_epoch)
            .with_leader_epoch(epoch);
        let topic = OffsetForLeaderTopic::default()
            .with_topic(TopicName(StrBytes::from_string(
                partition.topic.to_string(),
            )))
            .with_partitions(vec![requested]);
        let request = OffsetForLeaderEpochRequest::default()
            .with_replica_id(BrokerId(replica_id))
            .with_topics(vec![topic]);
        let response = self.call(&request, limit).await?;
        let Some(found) = response
            .topics
            .first()
            .and_then(|topic| topic.partitions.first())
        else {
            return Ok(Err(ErrorCode::UnknownServerError));
        };
        self.check_errors([error(found.error_code)]);
        Ok(error(found.error_code)
            .into_result()
            .map(|()| (found.leader_epoch, found.end_offset)))
    }

    /// Returns the high watermarks of partitions that the node leads, and omits those with an
    /// error. The partitions of a topic should be adjacent. With `is_stable`, returns the last
    /// stable offsets.
    pub async fn end_offsets(
        &self,
        partitions: &[TopicPartition],
        is_stable: bool,
        limit: Duration,
    ) -> Result<Vec<(TopicPartition, i64)>, PeerError> {
        let topics = partitions
            .chunk_by(|one, next| one.topic == next.topic)
            .filter_map(|of_topic| {
                let requested = of_topic.iter().map(|partition| {
                    ListOffsetsPartition::default()
                        .with_partition_index(partition.partition)
                        .with_timestamp(OffsetSpec::Latest.timestamp())
                });
                let name = TopicName(StrBytes::from_string(of_topic.first()?.topic.to_string()));
                Some(
                    ListOffsetsTopic::default()
                        .with_name(name)
                        .with_partitions(requested.collect()),
                )
            });
        let request = ListOffsetsRequest::default()
            .with_replica_id(CONSUMER)
            .with_topics(topics.collect())
            .with_isolation_level(is_stable.into());
        let mut offsets = Vec::new();
        for topic in self.call(&request, limit).await?.topics {
            let name: Arc<str> = topic.name.as_str().into();
            for found in topic
                .partitions
                .iter()
                .filter(|found| found.error_code == 0)
            {
                offsets.push((
                    TopicPartition::new(name.clone(), found.partition_index),
                    found.offset,
                ));
            }
        }
        Ok(offsets)
    }
}
