//! Fetches from a specific replica, leader or follower, so that tools can compare replicas.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic, ReplicaState};
use kafka_protocol::messages::{BrokerId, FetchRequest, FetchResponse, TopicName};
use ottla_base::{ErrorCode, TopicPartition, Uuid};
use ottla_wire::{PeerRequest, WireError};

use super::by_topic;
use crate::{ApiError, Client, ClientError, Topic, check, millis};

/// Replica id of tools that read from any replica.
pub(super) const DEBUGGING: BrokerId = BrokerId(-2);
/// First Fetch version that identifies topics by id, and first version that carries the replica id
/// in `ReplicaState`.
const TOPIC_IDS_SINCE: i16 = 13;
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
            .await?
            .into_iter();
        Ok(results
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
        let result = self
            .try_fetch_replicas(broker, &offsets, &ids, limits)
            .await?
            .into_values()
            .next();
        // The response is empty if a quota is exceeded.
        Ok(result
            .unwrap_or_else(|| Err(ApiError::new(ErrorCode::ThrottlingQuotaExceeded, None)))?)
    }

    async fn try_fetch_replicas(
        &self,
        broker: i32,
        offsets: &BTreeMap<TopicPartition, i64>,
        topic_ids: &BTreeMap<String, Uuid>,
        limits: FetchLimits,
    ) -> Result<BTreeMap<TopicPartition, Result<ReplicaRecords, ApiError>>, ClientError> {
        let topics = by_topic(offsets.iter().map(|(partition, offset)| {
            let from = FetchPartition::default()
                .with_partition(partition.partition)
                .with_fetch_offset(*offset)
                .with_partition_max_bytes(limits.partition_bytes);
            (partition, from)
        }));
        let request = ReplicaFetch {
            topics: topics.collect(),
            topic_ids,
            max_wait_ms: millis(limits.max_wait),
        };
        let time_limit = self.settings().request_timeout + limits.max_wait;
        let response = self.broker_within(broker, &request, time_limit).await?;
        check(response.error_code, None)?;
        let name = |id: Uuid| topic_ids.iter().find(|(_, known)| **known == id);
        let mut records = BTreeMap::new();
        for topic in response.responses {
            let name = match name(topic.topic_id) {
                Some((name, _)) if !topic.topic_id.is_nil() => name.clone(),
                _ => topic.topic.to_string(),
            };
            for data in topic.partitions {
                let fetched = check(data.error_code, None).map(|()| ReplicaRecords {
                    log_start_offset: data.log_start_offset,
                    high_watermark: data.high_watermark,
                    batches: data.records.unwrap_or_default(),
                });
                records.insert(
                    TopicPartition::new(name.as_str(), data.partition_index),
                    fetched,
                );
            }
        }
        Ok(records)
    }
}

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
                topic.with_topic_id(self.topic_ids.get(&***name).copied().unwrap_or_default())
            } else {
                topic.with_topic(name.clone())
            }
        });
        let request = FetchRequest::default()
            .with_max_wait_ms(self.max_wait_ms)
            .with_min_bytes(1)
            .with_session_epoch(-1)
            .with_topics(topics.collect());
        let request = if version >= REPLICA_STATE_SINCE {
            request.with_replica_state(ReplicaState::default().with_replica_id(DEBUGGING))
        } else {
            request.with_replica_id(DEBUGGING)
        };
        request.write_body(version, frame)
    }
}
