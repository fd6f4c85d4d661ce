//! Fetch (1) for replicas: followers of partition leaders, and observers of the metadata log.
//!
//! These are full fetch requests without a session, so the leader keeps no state. For fetch
//! sessions, see [`super::fetch_session`]. Records are slices of the response buffer.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic, ReplicaState};
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::messages::{BrokerId, FetchRequest, FetchResponse};
use kafka_protocol::protocol::StrBytes;
use ottla_base::{ErrorCode, TopicIdPartition, Uuid};
use ottla_config::Address;
use ottla_wire::{PeerRequest, WireError};

use super::error::decode_error;
use super::{Peer, PeerError};

/// First version in which the replica id and epoch are in the ReplicaState structure.
const REPLICA_STATE_VERSION_MIN: i16 = 15;

/// A fetch request of a replica. Topics are identified by id, which requires version 13.
#[derive(Clone, Debug)]
pub struct Fetch {
    /// Maximum request version. Between brokers, it depends on `metadata.version`.
    pub version_max: i16,
    /// Only set by observers of the metadata log.
    pub cluster_id: Option<String>,
    pub replica_id: i32,
    /// Broker epoch of a follower; −1 for an observer.
    pub replica_epoch: i64,
    pub max_wait_ms: i32,
    pub min_bytes: i32,
    pub max_bytes: i32,
    pub partitions: Vec<PartitionToFetch>,
}

/// Fetch position of a replica in a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PartitionToFetch {
    pub partition: TopicIdPartition,
    pub current_leader_epoch: i32,
    pub offset: i64,
    /// Leader epoch of the last batch in the replica's log; −1 if unknown.
    pub last_fetched_epoch: i32,
    pub log_start_offset: i64,
    pub max_bytes: i32,
    /// Nil except for the metadata log.
    pub directory_id: Uuid,
    /// High watermark that the replica knows, so that the leader responds immediately if it has a
    /// higher one. `None` for followers of ordinary partitions.
    pub high_watermark: Option<i64>,
}

/// Response of the leader.
#[derive(Clone, Debug)]
pub struct Fetched {
    pub error: ErrorCode,
    pub partitions: Vec<FetchedPartition>,
    /// Ids and addresses of the leaders that the partitions refer to.
    pub endpoints: Vec<(i32, Address)>,
}

/// Response of the leader for one partition.
#[derive(Clone, Debug)]
pub struct FetchedPartition {
    pub partition: TopicIdPartition,
    pub error: ErrorCode,
    pub high_watermark: i64,
    pub log_start_offset: i64,
    /// Epoch and end offset after which the replica's log diverges from the leader's. The replica
    /// must truncate its log, and the response contains no records.
    pub diverging_epoch: Option<(i32, i64)>,
    /// Id (−1 if there is no leader) and epoch of the current leader, if the response contains
    /// them.
    pub leader: Option<(i32, i32)>,
    /// End offset and epoch of the snapshot that the replica must fetch first. Only for the
    /// metadata log.
    pub snapshot: Option<(i64, i32)>,
    /// Record batches. The last one may be incomplete.
    pub records: Bytes,
}

impl Peer {
    /// Sends a full request. `limit` must be longer than `max_wait_ms`.
    pub async fn fetch_without_session(
        &self,
        fetch: &Fetch,
        limit: Duration,
    ) -> Result<Fetched, PeerError> {
        let response = self.call_up_to(fetch.version_max, fetch, limit).await?;
        Ok(Fetched::from_response(response))
    }

    /// Sends a request for the metadata log. `limit` must be longer than `max_wait_ms`.
    ///
    /// The host name may resolve to several controllers, or to the wrong one. If the response
    /// suggests that, the connection is replaced, which resolves the name again.
    pub async fn fetch(&self, fetch: &Fetch, limit: Duration) -> Result<Fetched, PeerError> {
        let fetched = self.fetch_without_session(fetch, limit).await?;

        // An error of a partition replaces the connection at once, because a voter starts an
        // election after a short time without a successful fetch. FENCED_LEADER_EPOCH is exempt,
        // because it only shows that this replica's epoch is outdated.
        let is_from_leader = fetched.partitions.iter().all(|partition| {
            matches!(
                partition.error,
                ErrorCode::None | ErrorCode::FencedLeaderEpoch
            )
        });
        if !is_from_leader {
            self.reconnect();
        }

        // An error of the whole response follows the rule for all requests, which replaces the
        // connection only if such errors persist.
        self.reconnect_if_misrouted(fetched.errors());

        Ok(fetched)
    }
}

impl Fetched {
    pub(super) fn from_response(response: FetchResponse) -> Self {
        let endpoints = response.node_endpoints.iter().filter_map(|node| {
            let address = Address {
                host: node.host.to_string(),
                port: u16::try_from(node.port).ok()?,
            };
            Some((node.node_id.0, address))
        });

        let partitions = response.responses.into_iter().flat_map(|topic| {
            let topic_id = topic.topic_id;
            topic
                .partitions
                .into_iter()
                .map(move |data| fetched_partition(topic_id, data))
        });

        Self {
            error: decode_error(response.error_code),
            endpoints: endpoints.collect(),
            partitions: partitions.collect(),
        }
    }

    /// Returns the error of the whole response, if there is one, and the error codes of the
    /// partitions.
    pub(super) fn errors(&self) -> impl Iterator<Item = ErrorCode> + Clone {
        let top_level_error = self.error.into_result().err();
        let partition_errors = self.partitions.iter().map(|partition| partition.error);
        top_level_error.into_iter().chain(partition_errors)
    }
}

/// The request is built only after the version has been negotiated, because the version decides
/// which field holds the replica id. Controllers of Apache Kafka 3.3 and 3.4 lack version 15, and
/// would ignore an id in the ReplicaState.
impl PeerRequest for Fetch {
    const KEY: i16 = FetchRequest::KEY;
    const VERSION_MAX: i16 = FetchRequest::VERSION_MAX;
    type Response = FetchResponse;

    fn write_body(&self, version: i16, frame: &mut BytesMut) -> Result<(), WireError> {
        fetch_request(self, &self.partitions, version).write_body(version, frame)
    }
}

/// Builds a Fetch request for `partitions`. In an incremental fetch, these are only the partitions
/// that have changed.
pub(super) fn fetch_request(
    fetch: &Fetch,
    partitions: &[PartitionToFetch],
    version: i16,
) -> FetchRequest {
    let replica_id = BrokerId(fetch.replica_id);
    let request = FetchRequest::default()
        .with_cluster_id(fetch.cluster_id.clone().map(StrBytes::from_string))
        .with_max_wait_ms(fetch.max_wait_ms)
        .with_min_bytes(fetch.min_bytes)
        .with_max_bytes(fetch.max_bytes)
        .with_topics(fetch_topics(partitions));

    if version < REPLICA_STATE_VERSION_MIN {
        return request.with_replica_id(replica_id);
    }

    let state = ReplicaState::default()
        .with_replica_id(replica_id)
        .with_replica_epoch(fetch.replica_epoch);
    request.with_replica_state(state)
}

/// Groups consecutive partitions of the same topic.
fn fetch_topics(partitions: &[PartitionToFetch]) -> Vec<FetchTopic> {
    partitions
        .chunk_by(|a, b| a.partition.topic_id == b.partition.topic_id)
        .filter_map(|same_topic| {
            let topic = FetchTopic::default()
                .with_topic_id(same_topic.first()?.partition.topic_id)
                .with_partitions(same_topic.iter().map(fetch_partition).collect());
            Some(topic)
        })
        .collect()
}

fn fetch_partition(from: &PartitionToFetch) -> FetchPartition {
    let partition = FetchPartition::default()
        .with_partition(from.partition.partition)
        .with_current_leader_epoch(from.current_leader_epoch)
        .with_fetch_offset(from.offset)
        .with_last_fetched_epoch(from.last_fetched_epoch)
        .with_log_start_offset(from.log_start_offset)
        .with_partition_max_bytes(from.max_bytes)
        .with_replica_directory_id(from.directory_id);

    match from.high_watermark {
        Some(high_watermark) => partition.with_high_watermark(high_watermark),
        None => partition,
    }
}

fn fetched_partition(topic_id: Uuid, data: PartitionData) -> FetchedPartition {
    let diverging = data.diverging_epoch;
    let leader = data.current_leader;
    let snapshot = data.snapshot_id;

    // A response without one of these structures has −1 in its fields.
    let has_diverged = diverging.end_offset >= 0;
    let has_leader = leader.leader_epoch >= 0;
    let has_snapshot = snapshot.end_offset >= 0;

    FetchedPartition {
        partition: TopicIdPartition {
            topic_id,
            partition: data.partition_index,
        },
        error: decode_error(data.error_code),
        high_watermark: data.high_watermark,
        log_start_offset: data.log_start_offset,
        diverging_epoch: has_diverged.then_some((diverging.epoch, diverging.end_offset)),
        leader: has_leader.then_some((leader.leader_id.0, leader.leader_epoch)),
        snapshot: has_snapshot.then_some((snapshot.end_offset, snapshot.epoch)),
        records: data.records.unwrap_or_default(),
    }
}
