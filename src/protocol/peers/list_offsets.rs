//! ListOffsets (2) for followers: returns the start or end offset of the leader's log. Followers
//! need it if their own log has no data in common with the leader's. Coordinators use it for the
//! lag of groups.
//!
//! The lookups for one partition return a nested result. The outer error means that there was no
//! usable response, and the inner one is the leader's error code. They also pass that code to
//! `Peer::check_errors`, which logs misconfigurations and replaces a connection that seems to lead
//! to the wrong node.

use std::sync::Arc;
use std::time::Duration;

use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::offset_for_leader_epoch_request::{
    OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use kafka_protocol::messages::{
    BrokerId, ListOffsetsRequest, OffsetForLeaderEpochRequest, TopicName,
};
use ottla_base::{ErrorCode, TopicPartition};

use super::controller_calls::text;
use super::error::decode_error;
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
    /// Returns the special timestamp that stands for this offset in a ListOffsets request.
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
            .with_name(TopicName(text(&partition.topic)))
            .with_partitions(vec![requested]);
        let request = ListOffsetsRequest::default()
            .with_replica_id(BrokerId(replica_id))
            .with_topics(vec![topic]);

        let response = self.call(&request, limit).await?;
        let topic = response.topics.first();
        let Some(result) = topic.and_then(|topic| topic.partitions.first()) else {
            // A response without an error code does not indicate the wrong node, so the errors of
            // earlier responses are forgotten.
            self.check_errors([]);
            return Ok(Err(ErrorCode::UnknownServerError));
        };

        let code = decode_error(result.error_code);
        self.check_errors([code]);
        match code {
            ErrorCode::None => Ok(Ok((result.offset, result.leader_epoch))),
            code => Ok(Err(code)),
        }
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
            .with_topic(TopicName(text(&partition.topic)))
            .with_partitions(vec![requested]);
        let request = OffsetForLeaderEpochRequest::default()
            .with_replica_id(BrokerId(replica_id))
            .with_topics(vec![topic]);

        let response = self.call(&request, limit).await?;
        let topic = response.topics.first();
        let Some(result) = topic.and_then(|topic| topic.partitions.first()) else {
            return Ok(Err(ErrorCode::UnknownServerError));
        };

        let code = decode_error(result.error_code);
        self.check_errors([code]);
        match code {
            ErrorCode::None => Ok(Ok((result.leader_epoch, result.end_offset))),
            code => Ok(Err(code)),
        }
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
            .chunk_by(|a, b| a.topic == b.topic)
            .filter_map(latest_offsets_topic)
            .collect();
        let request = ListOffsetsRequest::default()
            .with_replica_id(CONSUMER)
            .with_topics(topics)
            .with_isolation_level(is_stable.into());

        let response = self.call(&request, limit).await?;

        let mut offsets = Vec::new();
        for topic in response.topics {
            let name: Arc<str> = topic.name.as_str().into();
            for result in &topic.partitions {
                if result.error_code == ErrorCode::None.code() {
                    let partition = TopicPartition::new(name.clone(), result.partition_index);
                    offsets.push((partition, result.offset));
                }
            }
        }
        Ok(offsets)
    }
}

/// Builds the request entry for the latest offsets of partitions of one topic.
fn latest_offsets_topic(partitions: &[TopicPartition]) -> Option<ListOffsetsTopic> {
    let name = TopicName(text(&partitions.first()?.topic));
    let requested = partitions.iter().map(|partition| {
        ListOffsetsPartition::default()
            .with_partition_index(partition.partition)
            .with_timestamp(OffsetSpec::Latest.timestamp())
    });

    let topic = ListOffsetsTopic::default()
        .with_name(name)
        .with_partitions(requested.collect());
    Some(topic)
}
