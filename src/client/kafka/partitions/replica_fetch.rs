//! Fetches from a specific replica, leader or follower, so that tools can compare replicas.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic, ReplicaState};
use kafka_protocol::messages::{BrokerId, FetchRequest, FetchResponse, TopicName};
use ottla_base::{ErrorCode, TopicPartition, Uuid};
use ottla_wire::{PeerRequest, WireError};

use super::{PartitionResults, by_topic};
use crate::{ApiError, Client, ClientError, Topic, check, millis};

/// Session epoch of a Fetch request that does not use a fetch session (KIP-227).
const SESSIONLESS_EPOCH: i32 = -1;
/// Kafka's replica id for debugging tools. Followers also serve requests with this id, and the
/// broker does not treat the sender as a replica.
pub(super) const DEBUGGING: BrokerId = BrokerId(-2);
/// First Fetch version that identifies topics by id.
const TOPIC_IDS_SINCE: i16 = 13;
/// First Fetch version that carries the replica id in `ReplicaState`.
const REPLICA_STATE_SINCE: i16 = 15;

/// Part of a replica's log.
#[derive(Clone, Debug, Default)]
pub struct ReplicaRecords {
    pub log_start_offset: i64,
    pub high_watermark: i64,
    /// Record batches. The last one may be incomplete.
    pub batches: Bytes,
}

/// Size and wait limits of a Fetch request.
#[derive(Clone, Copy, Debug)]
pub struct FetchLimits {
    pub partition_bytes: i32,
    pub max_wait: Duration,
}

impl Client {
    /// Fetches records from the replicas on one broker. Partitions with an error are left out.
    pub async fn fetch_replicas(
        &self,
        broker: i32,
        offsets: &BTreeMap<TopicPartition, i64>,
        topic_ids: &BTreeMap<String, Uuid>,
        limits: FetchLimits,
    ) -> Result<BTreeMap<TopicPartition, ReplicaRecords>, ClientError> {
        let results = self
            .try_fetch_replicas(broker, offsets, topic_ids, limits)
            .await?;
        Ok(results
            .into_iter()
            .filter_map(|(partition, result)| Some((partition, result.ok()?)))
            .collect())
    }

    /// Fetches records from one replica without waiting for new ones. Does not retry.
    pub async fn fetch_replica(
        &self,
        broker: i32,
        topic: &Topic,
        index: i32,
        offset: i64,
        partition_bytes: i32,
    ) -> Result<ReplicaRecords, ClientError> {
        let offsets = BTreeMap::from([(TopicPartition::new(topic.name.as_str(), index), offset)]);
        let ids = BTreeMap::from([(topic.name.clone(), topic.id)]);
        let limits = FetchLimits {
            partition_bytes,
            max_wait: Duration::ZERO,
        };

        let results = self
            .try_fetch_replicas(broker, &offsets, &ids, limits)
            .await?;
        match results.into_values().next() {
            Some(result) => Ok(result?),
            // The response is empty if a quota is exceeded.
            None => Err(ApiError::new(ErrorCode::ThrottlingQuotaExceeded, None).into()),
        }
    }

    /// Sends one Fetch request, and returns the records or the error of each partition in the
    /// response.
    async fn try_fetch_replicas(
        &self,
        broker: i32,
        offsets: &BTreeMap<TopicPartition, i64>,
        topic_ids: &BTreeMap<String, Uuid>,
        limits: FetchLimits,
    ) -> Result<PartitionResults<ReplicaRecords>, ClientError> {
        let entries = offsets.iter().map(|(partition, offset)| {
            let entry = FetchPartition::default()
                .with_partition(partition.partition)
                .with_fetch_offset(*offset)
                .with_partition_max_bytes(limits.partition_bytes);
            (partition, entry)
        });
        let request = ReplicaFetch {
            topics: by_topic(entries).collect(),
            topic_ids,
            max_wait_ms: millis(limits.max_wait),
        };

        // The broker may hold the request for `max_wait`, which must not count as a timeout.
        let time_limit = self.settings().request_timeout + limits.max_wait;
        let response = self.broker_within(broker, &request, time_limit).await?;
        check(response.error_code, None)?;

        let mut records = BTreeMap::new();
        for topic in response.responses {
            // Depending on its version, the response has either the id or the name of the topic.
            let with_same_id = topic_ids.iter().find(|(_, id)| **id == topic.topic_id);
            let name = match with_same_id {
                Some((name, _)) if !topic.topic_id.is_nil() => name.clone(),
                _ => topic.topic.to_string(),
            };

            for data in topic.partitions {
                let partition = TopicPartition::new(name.as_str(), data.partition_index);
                let fetched = check(data.error_code, None).map(|()| ReplicaRecords {
                    log_start_offset: data.log_start_offset,
                    high_watermark: data.high_watermark,
                    batches: data.records.unwrap_or_default(),
                });
                records.insert(partition, fetched);
            }
        }
        Ok(records)
    }
}

/// Fetch request with the replica id [`DEBUGGING`], outside of a fetch session.
struct ReplicaFetch<'a> {
    topics: Vec<(TopicName, Vec<FetchPartition>)>,
    topic_ids: &'a BTreeMap<String, Uuid>,
    max_wait_ms: i32,
}

impl PeerRequest for ReplicaFetch<'_> {
    const KEY: i16 = <FetchRequest as PeerRequest>::KEY;
    const VERSION_MAX: i16 = <FetchRequest as PeerRequest>::VERSION_MAX;
    type Response = FetchResponse;

    fn write_body(&self, version: i16, frame: &mut BytesMut) -> Result<(), WireError> {
        let topics = self.topics.iter().map(|(name, partitions)| {
            let topic = FetchTopic::default().with_partitions(partitions.clone());
            if version >= TOPIC_IDS_SINCE {
                let id = self.topic_ids.get(name.as_str());
                topic.with_topic_id(id.copied().unwrap_or_default())
            } else {
                topic.with_topic(name.clone())
            }
        });

        let request = FetchRequest::default()
            .with_max_wait_ms(self.max_wait_ms)
            .with_min_bytes(1)
            .with_session_epoch(SESSIONLESS_EPOCH)
            .with_topics(topics.collect());

        let request = if version >= REPLICA_STATE_SINCE {
            request.with_replica_state(ReplicaState::default().with_replica_id(DEBUGGING))
        } else {
            request.with_replica_id(DEBUGGING)
        };
        request.write_body(version, frame)
    }
}
