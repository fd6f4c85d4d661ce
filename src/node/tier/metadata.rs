//! Reads and writes `__remote_log_metadata`.
//!
//! The state of a metadata partition is the replay of its committed records. It advances only in
//! [`RemoteMetadata::catch_up`], so a broker without tiered partitions reads nothing. Partitions
//! that this broker leads are accessed directly. For the others, it is a client on the inter-broker
//! listener.

use std::collections::HashMap;
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use ottla_base::ids::REMOTE_LOG_METADATA_TOPIC as TOPIC;
use ottla_base::limits::DECOMPRESSED_BATCH_BYTES_MAX;
use ottla_base::{Clock, ErrorCode, TopicIdPartition, TopicPartition, Uuid};
use ottla_config::tiered::{MetadataTopicSettings, PluginSettings, TieredSettings};
use ottla_config::{Address, BrokerConfig, SettingError};
use ottla_kraft::ControllerLink;
use ottla_metadata::Image;
use ottla_metadata::controller::{CreateTopic, unlimited};
use ottla_peers::brokers::BrokerPeers;
use ottla_peers::fetch::{Fetch, PartitionToFetch};
use ottla_peers::list_offsets::OffsetSpec;
use ottla_peers::{Peer, PeerSettings};
use ottla_replica::{Acks, NO_EPOCH, Partition, ReadRequest, ReplicaManager};
use ottla_storage::batch::{self, AnyBatch, BatchBuilder, BatchOptions, ValidBatch};
use ottla_storage::{AppendOrigin, ReadBound, ReadOptions};
use ottla_tasks::spawn_blocking;
use parking_lot::RwLock;
use tokio::sync::OwnedMutexGuard;
use tokio::time::{Instant, timeout};

use crate::error::{Result, TierError};
use crate::format::records::{MetadataRecord, State, metadata_partition};
use crate::segments::PartitionSegments;

/// Timeout for the requests of tiered storage to other brokers.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
const FETCH_BYTES: i32 = 1 << 20;
/// The replica id in the requests of a consumer.
const CONSUMER: i32 = -1;

/// The remote segments of all partitions whose records are in one metadata partition.
type Segments = RwLock<HashMap<TopicIdPartition, PartitionSegments>>;

/// This broker's view of `__remote_log_metadata`. An `index` is the number of one of its
/// partitions.
pub struct RemoteMetadata {
    settings: MetadataTopicSettings,
    replicas: Arc<ReplicaManager>,
    controller: ControllerLink,
    /// Fetches have their own connections, because a write waits for the followers.
    readers: Option<BrokerPeers>,
    writers: Option<BrokerPeers>,
    clock: Arc<dyn Clock>,
    partitions: Vec<MetadataPartition>,
}

#[derive(Default)]
struct MetadataPartition {
    segments: Arc<Segments>,
    /// Whether a catch-up has succeeded.
    is_loaded: AtomicBool,
    /// Held during a catch-up.
    position: Arc<tokio::sync::Mutex<Position>>,
}

/// How far a metadata partition has been replayed.
#[derive(Default)]
struct Position {
    topic_id: Uuid,
    /// The offset of the next record to apply.
    offset: i64,
    /// Start time of the last catch-up, and its result.
    last_catch_up: Option<(Instant, Result<()>)>,
}

/// The leader of a metadata partition.
enum Leader {
    Local(Arc<Partition>),
    Remote(Arc<Peer>),
}

/// The result of a read from a metadata partition.
enum Fetched {
    Records { batches: Bytes, high_watermark: i64 },
    OutOfRange { log_start_offset: i64 },
}

/// Fails if `__remote_log_metadata` exists with another number of partitions than the configured
/// one. The metadata of most segments would then not be found. Also fails if the topic may be in
/// another cluster.
pub fn check_metadata_topic(config: &BrokerConfig, image: &Image) -> Result<(), SettingError> {
    let Some(settings) = TieredSettings::of(config)? else {
        return Ok(());
    };
    let plugin = PluginSettings::of_metadata(config);

    let keys = ["common.client", "producer", "consumer"]
        .map(|client| format!("{client}.bootstrap.servers"));
    if let Some(key) = keys.iter().find(|key| plugin.get(key).is_some())
        && image.topics.by_name(TOPIC).is_none()
    {
        let why = format!(
            "Ottla uses only {TOPIC} of its own cluster, which does not exist. If this setting \
             names this cluster, remove it"
        );
        return Err(plugin.error(key, why));
    }

    check_partition_count(settings.metadata_topic, image)
        .map_err(|why| plugin.error("topic.num.partitions", why))
}

/// Fails if the topic exists with another number of partitions than the configured one.
fn check_partition_count(settings: MetadataTopicSettings, image: &Image) -> Result<(), String> {
    let Some(topic) = image.topics.by_name(TOPIC) else {
        return Ok(());
    };

    let found = topic.partitions.len();
    let expected = settings.partitions;
    if found != expected as usize {
        return Err(format!(
            "{TOPIC} has {found} partitions, but the configured number is {expected}. Set \
             rlmm.config.remote.log.metadata.topic.num.partitions={found} on all brokers"
        ));
    }

    Ok(())
}

impl RemoteMetadata {
    pub fn new(
        settings: MetadataTopicSettings,
        replicas: Arc<ReplicaManager>,
        controller: ControllerLink,
        peers: Option<PeerSettings>,
        clock: Arc<dyn Clock>,
    ) -> Self {
        Self {
            settings,
            replicas,
            controller,
            readers: peers.clone().map(BrokerPeers::new),
            writers: peers.map(BrokerPeers::new),
            clock,
            partitions: (0..settings.partitions)
                .map(|_| MetadataPartition::default())
                .collect(),
        }
    }

    /// Returns the metadata partition of a partition.
    pub fn index_of(&self, id: TopicIdPartition) -> i32 {
        metadata_partition(id, self.partitions.len())
    }

    pub fn indexes(&self) -> std::ops::Range<i32> {
        0..self.settings.partitions
    }

    /// Returns the metadata partitions that this broker leads.
    pub fn led_indexes(&self) -> impl Iterator<Item = i32> {
        self.indexes()
            .filter(|index| self.local_leader(*index).is_some())
    }

    /// Calls `read` with the known segments of a partition. It must not take long, because it
    /// blocks the replay.
    pub fn with_segments<T>(
        &self,
        id: TopicIdPartition,
        read: impl FnOnce(&PartitionSegments) -> T,
    ) -> T {
        let partition = self.partition(self.index_of(id));
        let guard = partition.map(|partition| partition.segments.read());

        match guard.as_ref().and_then(|by_id| by_id.get(&id)) {
            Some(segments) => read(segments),
            None => {
                let empty = PartitionSegments::new(TopicPartition::new("", id.partition));
                read(&empty)
            }
        }
    }

    /// Returns `None` for a segment that is unknown or deleted.
    pub fn segment_state(&self, id: TopicIdPartition, segment: Uuid) -> Option<State> {
        self.with_segments(id, |segments| segments.state(segment))
    }

    /// Returns the partitions that have records in a metadata partition.
    pub fn partitions_in(&self, index: i32) -> Vec<TopicIdPartition> {
        match self.partition(index) {
            Some(partition) => partition.segments.read().keys().copied().collect(),
            None => Vec::new(),
        }
    }

    fn partition(&self, index: i32) -> Option<&MetadataPartition> {
        self.partitions.get(index as usize)
    }

    /// Calls [`Self::catch_up`] for the metadata partition that has the records of a partition.
    pub async fn catch_up_for(&self, id: TopicIdPartition) -> Result<()> {
        self.catch_up(self.index_of(id)).await
    }

    /// Applies the records of a metadata partition that were committed before the call. Concurrent
    /// calls share their requests. After a failure, some of the records may be applied.
    pub async fn catch_up(&self, index: i32) -> Result<()> {
        let called_at = Instant::now();
        let partition = self
            .partition(index)
            .ok_or(TierError::metadata("unknown partition"))?;
        let mut position = partition.position.clone().lock_owned().await;

        // A catch-up that started while this call waited for the lock has done its work.
        if let Some((started_at, result)) = &position.last_catch_up
            && *started_at > called_at
        {
            return result.clone();
        }

        // The available records are applied even if the committed end is unknown.
        let started_at = Instant::now();
        let committed_end = self.committed_end(index).await;
        let replayed = loop {
            let (batches, high_watermark) =
                match self.next_batches(index, partition, &mut position).await {
                    Ok(Some(fetched)) => fetched,
                    Ok(None) => break Ok(()),
                    Err(error) => break Err(error),
                };

            let before = position.offset;
            position = partition.apply(batches, position).await?;

            if position.offset >= high_watermark {
                break Ok(());
            }
            if position.offset == before {
                let why = format!("partition {index} is damaged at offset {before}");
                break Err(TierError::Metadata(why));
            }
        };

        let result = match replayed.and(committed_end) {
            Ok(end) if position.offset >= end => Ok(()),
            Ok(_) => Err(TierError::metadata(ErrorCode::OffsetNotAvailable)),
            Err(error) => Err(error),
        };
        position.last_catch_up = Some((started_at, result.clone()));
        partition
            .is_loaded
            .fetch_or(result.is_ok(), Ordering::AcqRel);

        result
    }

    /// Returns whether this broker knows all remote segments for which it has deleted local ones of
    /// the partition.
    pub fn is_loaded(&self, id: TopicIdPartition) -> bool {
        let partition = self.partition(self.index_of(id));
        partition.is_some_and(|partition| partition.is_loaded.load(Ordering::Acquire))
    }

    /// Returns the high watermark. Unlike a fetch, fails while that of a new leader may be below
    /// that of the previous one.
    async fn committed_end(&self, index: i32) -> Result<i64> {
        self.find_or_create_topic().await?;

        match self.leader(index, &self.readers)? {
            Leader::Local(partition) => {
                partition
                    .check_offsets_available()
                    .map_err(TierError::metadata)?;
                Ok(partition.log().high_watermark())
            }
            Leader::Remote(peer) => list_offset(&peer, index, OffsetSpec::Latest).await,
        }
    }

    /// Returns the batches from `position` on and the high watermark, or `None` if there are none.
    async fn next_batches(
        &self,
        index: i32,
        partition: &MetadataPartition,
        position: &mut Position,
    ) -> Result<Option<(Bytes, i64)>> {
        // The state belongs to one topic id. It is discarded if the topic was created again.
        let topic_id = self.find_or_create_topic().await?;
        if position.topic_id != topic_id {
            *position = Position {
                topic_id,
                ..Position::default()
            };
            partition.segments.write().clear();
        }

        let id = TopicIdPartition {
            topic_id,
            partition: index,
        };
        let mut fetched = self.fetch(id, position.offset).await?;
        if let Fetched::OutOfRange { log_start_offset } = fetched {
            tracing::warn!(
                partition = index,
                offset = position.offset,
                log_start_offset,
                "records of {TOPIC} were deleted; loading the remaining ones"
            );
            position.offset = log_start_offset;
            partition.segments.write().clear();
            fetched = self.fetch(id, position.offset).await?;
        }

        match fetched {
            Fetched::Records {
                batches,
                high_watermark,
            } => Ok((position.offset < high_watermark).then_some((batches, high_watermark))),
            Fetched::OutOfRange { .. } => Err(TierError::metadata(ErrorCode::OffsetOutOfRange)),
        }
    }

    async fn fetch(&self, id: TopicIdPartition, offset: i64) -> Result<Fetched> {
        match self.leader(id.partition, &self.readers)? {
            Leader::Local(partition) => {
                spawn_blocking(move || read_local(&partition, offset)).await?
            }
            Leader::Remote(peer) => self.fetch_from_peer(&peer, id, offset).await,
        }
    }

    async fn fetch_from_peer(
        &self,
        peer: &Peer,
        id: TopicIdPartition,
        offset: i64,
    ) -> Result<Fetched> {
        let metadata_version = self.replicas.image().features.metadata_version();

        let from = PartitionToFetch {
            partition: id,
            current_leader_epoch: NO_EPOCH,
            offset,
            last_fetched_epoch: NO_EPOCH,
            log_start_offset: -1,
            max_bytes: FETCH_BYTES,
            directory_id: Uuid::nil(),
            high_watermark: None,
        };
        let fetch = Fetch {
            version_max: metadata_version.fetch_version(),
            cluster_id: None,
            replica_id: CONSUMER,
            replica_epoch: -1,
            max_wait_ms: 0,
            min_bytes: 0,
            max_bytes: FETCH_BYTES,
            partitions: vec![from],
        };

        let response = peer
            .fetch_without_session(&fetch, REQUEST_TIMEOUT)
            .await
            .map_err(TierError::metadata)?;

        // A response without the partition is throttled or has an error.
        let Some(partition) = response.partitions.into_iter().next() else {
            let why = format!("empty response with error code {}", response.error);
            return Err(TierError::Metadata(why));
        };

        if partition.error == ErrorCode::OffsetOutOfRange {
            let log_start_offset = list_offset(peer, id.partition, OffsetSpec::Earliest).await?;
            return Ok(Fetched::OutOfRange { log_start_offset });
        }
        partition.error.into_result().map_err(TierError::metadata)?;

        Ok(Fetched::Records {
            batches: partition.records,
            high_watermark: partition.high_watermark,
        })
    }

    /// Commits records about a partition, and applies them. After a failure, they may still be
    /// committed.
    pub async fn write(&self, id: TopicIdPartition, records: &[MetadataRecord]) -> Result<()> {
        let index = self.index_of(id);
        let now_ms = self.clock.now_ms();

        let mut builder = BatchBuilder::new(BatchOptions::default());
        for record in records {
            let value = record.encode().map_err(TierError::local)?;
            builder.append(now_ms, None, Some(&value), &[]);
        }

        match self.leader(index, &self.writers)? {
            Leader::Local(partition) => {
                let batch = ValidBatch::trusted(&builder.build()).map_err(TierError::local)?;
                write_local(&partition, batch, now_ms).await?;
            }
            Leader::Remote(peer) => {
                let name = TopicPartition::new(TOPIC, index);
                let response = peer
                    .produce(&name, builder.build(), REQUEST_TIMEOUT)
                    .await
                    .map_err(TierError::metadata)?;
                response.map_err(TierError::metadata)?;
            }
        }

        self.catch_up(index).await
    }

    /// Returns a client for requests that another broker answers at once.
    pub fn peer(&self, broker_id: i32) -> Result<Arc<Peer>> {
        self.peer_of(broker_id, &self.readers)
    }

    fn peer_of(&self, broker_id: i32, peers: &Option<BrokerPeers>) -> Result<Arc<Peer>> {
        let image = self.replicas.image();
        let config = self.replicas.config();

        if let Some(peers) = peers
            && let Some(broker) = image.brokers.get(&broker_id)
            && let Some(endpoint) = broker.endpoint(&config.node().listeners.inter_broker)
        {
            let address = Address {
                host: endpoint.host.clone(),
                port: endpoint.port,
            };
            return Ok(peers.registered(broker_id, broker.epoch, address));
        }

        Err(TierError::metadata(ErrorCode::LeaderNotAvailable))
    }

    fn local_leader(&self, index: i32) -> Option<Arc<Partition>> {
        self.replicas
            .by_name(TOPIC, index)
            .filter(|partition| partition.is_leader())
    }

    fn leader(&self, index: i32, peers: &Option<BrokerPeers>) -> Result<Leader> {
        if let Some(partition) = self.local_leader(index) {
            return Ok(Leader::Local(partition));
        }

        // The image can name this broker while its replica is not the leader.
        let leader_id = match self.replicas.image().partition(TOPIC, index) {
            Some(state) if state.leader != self.replicas.node_id() => state.leader,
            _ => -1,
        };
        self.peer_of(leader_id, peers).map(Leader::Remote)
    }

    /// Returns the id of the topic, which is created if it does not exist.
    async fn find_or_create_topic(&self) -> Result<Uuid> {
        let image = self.replicas.image();
        if let Some(topic) = image.topics.by_name(TOPIC) {
            check_partition_count(self.settings, &image).map_err(TierError::Metadata)?;
            return Ok(topic.id);
        }

        self.create_topic().await?;

        let mut images = self.controller.published();
        let published = images.wait_for(|image| image.topics.by_name(TOPIC).is_some());
        if let Ok(Ok(image)) = timeout(REQUEST_TIMEOUT, published).await
            && let Some(topic) = image.topics.by_name(TOPIC)
        {
            return Ok(topic.id);
        }

        Err(TierError::metadata(
            "this broker has not received the new topic",
        ))
    }

    /// Succeeds also if another caller has created the topic first.
    async fn create_topic(&self) -> Result<()> {
        let configs = [
            ("cleanup.policy", "delete".to_owned()),
            ("retention.ms", self.settings.retention_ms.to_string()),
            // Kafka leaves this to the default of the brokers, with which retention could delete
            // the metadata of live segments.
            ("retention.bytes", "-1".to_owned()),
            (
                "min.insync.replicas",
                self.settings.min_insync_replicas.to_string(),
            ),
            ("remote.storage.enable", "false".to_owned()),
            // A local segment is deleted once its record is committed, so that record must survive
            // a power failure.
            ("flush.messages", "1".to_owned()),
        ];
        let topic = CreateTopic {
            name: TOPIC.to_owned(),
            partitions: self.settings.partitions,
            replication_factor: self.settings.replication_factor,
            configs: configs
                .map(|(key, value)| (key.to_owned(), Some(value)))
                .into(),
            ..CreateTopic::default()
        };

        let results = self
            .controller
            .create_topics(vec![topic], None, unlimited)
            .await
            .map_err(TierError::metadata)?;
        for (_, result) in results {
            if let Err(problem) = result
                && problem.code != ErrorCode::TopicAlreadyExists
            {
                let why = format!("it cannot be created: {problem}");
                return Err(TierError::Metadata(why));
            }
        }

        Ok(())
    }
}

impl MetadataPartition {
    /// Replays `batches` on a blocking thread. The lock moves to that thread and back, so that a
    /// cancelled call cannot leave records applied without their offset.
    async fn apply(
        &self,
        batches: Bytes,
        mut position: OwnedMutexGuard<Position>,
    ) -> Result<OwnedMutexGuard<Position>> {
        let segments = self.segments.clone();
        let task = spawn_blocking(move || {
            replay(&segments, &batches, &mut position.offset);
            position
        });
        Ok(task.await?)
    }
}

/// Requests an offset of a metadata partition from its leader.
async fn list_offset(leader: &Peer, index: i32, spec: OffsetSpec) -> Result<i64> {
    let name = TopicPartition::new(TOPIC, index);
    let response = leader
        .list_offset(CONSUMER, &name, NO_EPOCH, spec, REQUEST_TIMEOUT)
        .await
        .map_err(TierError::metadata)?;

    let (offset, _) = response.map_err(TierError::metadata)?;
    Ok(offset)
}

/// Appends a batch to a metadata partition that this broker leads, and waits until it is committed.
async fn write_local(partition: &Arc<Partition>, batch: ValidBatch, now_ms: i64) -> Result<()> {
    let info = partition
        .append_queued(batch, AppendOrigin::Client, Acks::All, now_ms)
        .await
        .map_err(TierError::metadata)?;
    partition
        .sync_if_required(&info)
        .await
        .map_err(TierError::metadata)?;

    let deadline = Instant::now() + REQUEST_TIMEOUT;
    partition
        .wait_committed(&info, deadline)
        .await
        .map_err(TierError::metadata)
}

/// Reads committed batches from a metadata partition that this broker leads. Blocks.
fn read_local(partition: &Partition, offset: i64) -> Result<Fetched> {
    let options = ReadOptions::new(offset, FETCH_BYTES as usize, ReadBound::HighWatermark);
    let read = match partition.read(&ReadRequest::new(options)) {
        Err(error) if error.code() == ErrorCode::OffsetOutOfRange => {
            return Ok(Fetched::OutOfRange {
                log_start_offset: partition.log().log_start_offset(),
            });
        }
        read => read.map_err(TierError::metadata)?,
    };

    let mut batches = vec![0; read.records_bytes()];
    if let Some(slice) = &read.slice {
        slice
            .file
            .read_exact_at(&mut batches, slice.position)
            .map_err(TierError::metadata)?;
    }

    Ok(Fetched::Records {
        batches: batches.into(),
        high_watermark: read.high_watermark,
    })
}

/// Applies the intact batches at the start of `batches`, and advances `offset`. Skips records that
/// cannot be decoded.
fn replay(segments: &Segments, mut batches: &[u8], offset: &mut i64) {
    while let Ok(header) = AnyBatch::parse(batches)
        && let Some(bytes) = batches.split_off(..header.size_bytes())
        && header.crc_is_valid(bytes)
        && let Ok(records) = batch::records(bytes, DECOMPRESSED_BATCH_BYTES_MAX)
    {
        for record in records.map_while(Result::ok) {
            if record.offset < *offset {
                continue;
            }

            match MetadataRecord::decode(record.value.as_deref().unwrap_or_default()) {
                Ok(Some(decoded)) => apply_record(segments, decoded),
                Ok(None) => {}
                Err(error) => tracing::warn!(
                    offset = record.offset,
                    %error,
                    "ignored an invalid record of {TOPIC}"
                ),
            }
        }

        *offset = header.next_offset().max(*offset);
    }
}

fn apply_record(segments: &Segments, record: MetadataRecord) {
    let partition = record.partition();

    let mut by_id = segments.write();
    let segments = by_id.entry(partition.id()).or_insert_with(|| {
        let name = TopicPartition::new(&*partition.topic, partition.partition);
        PartitionSegments::new(name)
    });
    segments.apply(record);
}
