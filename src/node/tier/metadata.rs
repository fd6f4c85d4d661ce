//! Reads and writes `__remote_log_metadata`, the topic that lists the remote segments.
//!
//! Two kinds of partitions appear in this file:
//!
//! - A *data partition* is a partition of a tiered topic. Its `TopicIdPartition` is named `id`.
//! - A *metadata partition* is a partition of `__remote_log_metadata`. Its number is named `index`.
//!   All records about one data partition go to the same metadata partition.
//!
//! The broker keeps a `View` of each metadata partition, which it builds by replaying the committed
//! records. No consumer runs in the background. A view advances only in a *catch-up*
//! ([`RemoteMetadata::catch_up`]), so a broker without tiered topics reads nothing.
//!
//! A catch-up locks the position of the view, asks the leader for the committed end, and fetches
//! and applies batches up to the high watermark. The batches are applied on a blocking thread,
//! which must hold the lock (see `View::apply`). The functions of a catch-up therefore take the
//! guard of the lock by value, and return it in a `Replayed`.
//!
//! If this broker leads a metadata partition, it accesses the local replica directly. Otherwise, it
//! is a client of the leader on the inter-broker listener.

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

/// The remote segments of each data partition whose records are in one metadata partition.
type Segments = RwLock<HashMap<TopicIdPartition, PartitionSegments>>;

/// This broker's access to `__remote_log_metadata`.
pub struct RemoteMetadata {
    settings: MetadataTopicSettings,
    replicas: Arc<ReplicaManager>,
    controller: ControllerLink,
    /// Clients for the other brokers; `None` if the connection settings are invalid. Fetches have
    /// their own connections, so that they do not queue behind a write that waits for the
    /// followers.
    readers: Option<BrokerPeers>,
    writers: Option<BrokerPeers>,
    clock: Arc<dyn Clock>,
    /// One view for each metadata partition, by index.
    views: Vec<View>,
}

/// The state that this broker has replayed from one metadata partition.
#[derive(Default)]
struct View {
    segments: Arc<Segments>,
    /// Whether any catch-up has succeeded since the broker started.
    is_loaded: AtomicBool,
    /// Locked for the whole of a catch-up, so that only one runs at a time.
    position: Arc<tokio::sync::Mutex<Position>>,
}

/// How far a metadata partition has been replayed.
#[derive(Default)]
struct Position {
    /// The id of the metadata topic to which `offset` refers.
    topic_id: Uuid,
    /// The offset of the next record to apply.
    offset: i64,
    /// Start time of the last catch-up, and its result.
    last_catch_up: Option<(Instant, Result<()>)>,
}

impl Position {
    /// Fails if the replay has ended below `committed_end`. That happens if a new leader with a
    /// lower high watermark has taken over after `committed_end` was read.
    fn check_reached(&self, committed_end: i64) -> Result<()> {
        if self.offset < committed_end {
            return Err(TierError::metadata(ErrorCode::OffsetNotAvailable));
        }
        Ok(())
    }
}

/// The outcome of a replay. The lock also comes back after a failure, so that the catch-up can
/// store the result for the calls that wait for the lock.
struct Replayed {
    position: OwnedMutexGuard<Position>,
    result: Result<()>,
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

    // In Apache Kafka, these settings can put the topic into another cluster. Creating an empty one
    // here would then hide all remote segments.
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
            views: (0..settings.partitions).map(|_| View::default()).collect(),
        }
    }

    /// Returns the index of the metadata partition that has the records of the data partition `id`.
    pub fn index_of(&self, id: TopicIdPartition) -> i32 {
        metadata_partition(id, self.views.len())
    }

    pub fn indexes(&self) -> std::ops::Range<i32> {
        0..self.settings.partitions
    }

    /// Returns the metadata partitions that this broker leads.
    pub fn led_indexes(&self) -> impl Iterator<Item = i32> {
        self.indexes()
            .filter(|index| self.local_leader(*index).is_some())
    }

    /// Calls `read` with the known segments of a data partition. The closure must not take long,
    /// because it blocks the replay.
    pub fn with_segments<T>(
        &self,
        id: TopicIdPartition,
        read: impl FnOnce(&PartitionSegments) -> T,
    ) -> T {
        let view = self.view(self.index_of(id));
        let guard = view.map(|view| view.segments.read());

        match guard.as_ref().and_then(|by_id| by_id.get(&id)) {
            Some(segments) => read(segments),
            None => {
                // No record has named the partition yet, so its topic name is unknown.
                let empty = PartitionSegments::new(TopicPartition::new("", id.partition));
                read(&empty)
            }
        }
    }

    /// Returns `None` for a segment that is unknown or deleted.
    pub fn segment_state(&self, id: TopicIdPartition, segment: Uuid) -> Option<State> {
        self.with_segments(id, |segments| segments.state(segment))
    }

    /// Returns the data partitions that have records in a metadata partition.
    pub fn partitions_in(&self, index: i32) -> Vec<TopicIdPartition> {
        match self.view(index) {
            Some(view) => view.segments.read().keys().copied().collect(),
            None => Vec::new(),
        }
    }

    fn view(&self, index: i32) -> Option<&View> {
        self.views.get(index as usize)
    }

    /// Calls [`Self::catch_up`] for the metadata partition that has the records of the data
    /// partition `id`.
    pub async fn catch_up_for(&self, id: TopicIdPartition) -> Result<()> {
        self.catch_up(self.index_of(id)).await
    }

    /// Applies the records of a metadata partition that were committed before the call. Concurrent
    /// calls share their requests. After a failure, some of the records may be applied.
    pub async fn catch_up(&self, index: i32) -> Result<()> {
        let called_at = Instant::now();
        let view = self
            .view(index)
            .ok_or(TierError::metadata("unknown partition"))?;
        let position = view.position.clone().lock_owned().await;

        // Another catch-up may have run while this call waited for the lock. If it started after
        // this call, it has covered every record that this call needs, so its result is reused.
        if let Some((started_at, result)) = &position.last_catch_up
            && *started_at > called_at
        {
            return result.clone();
        }

        let started_at = Instant::now();

        // Without the committed end, the catch-up cannot prove that the view is complete, and
        // fails. It still applies the available records, which may list the segment that a reader
        // needs.
        let committed_end = self.committed_end(index).await;
        let Replayed {
            mut position,
            result,
        } = self.replay_available(index, view, position).await?;
        let result = result.and_then(|()| position.check_reached(committed_end?));

        position.last_catch_up = Some((started_at, result.clone()));
        if result.is_ok() {
            view.is_loaded.store(true, Ordering::Release);
        }

        result
    }

    /// Fetches and applies records until the view reaches the high watermark of a fetch response.
    ///
    /// A failed fetch is reported in `Replayed::result`. The function itself fails only if the
    /// blocking task has failed, because the lock is then lost with it.
    async fn replay_available(
        &self,
        index: i32,
        view: &View,
        mut position: OwnedMutexGuard<Position>,
    ) -> Result<Replayed> {
        let result = loop {
            let (batches, high_watermark) =
                match self.fetch_or_reset(index, view, &mut position).await {
                    Ok(fetched) => fetched,
                    Err(error) => break Err(error),
                };

            let fetch_offset = position.offset;
            if fetch_offset < high_watermark {
                position = view.apply(batches, position).await?;
            }

            if position.offset >= high_watermark {
                break Ok(());
            }
            // The leader has further records, but the response does not start with an intact batch.
            if position.offset == fetch_offset {
                let why = format!("partition {index} is damaged at offset {fetch_offset}");
                break Err(TierError::Metadata(why));
            }
        };

        Ok(Replayed { position, result })
    }

    /// Returns whether a catch-up has succeeded for the data partition `id` since the broker
    /// started.
    ///
    /// Before that, the view may lack remote segments whose local files this broker deleted in an
    /// earlier run. An offset without a remote segment is then no proof that its records are lost.
    pub fn is_loaded(&self, id: TopicIdPartition) -> bool {
        let view = self.view(self.index_of(id));
        view.is_some_and(|view| view.is_loaded.load(Ordering::Acquire))
    }

    /// Returns an offset below which all committed records of a metadata partition lie.
    ///
    /// The high watermark in a fetch response is not enough. A newly elected leader can have a
    /// lower high watermark than its predecessor until its followers have fetched, so a replay up
    /// to it could miss committed records. Like ListOffsets, this function fails during that time.
    async fn committed_end(&self, index: i32) -> Result<i64> {
        self.find_or_create_topic().await?;

        match self.leader(index, &self.readers)? {
            Leader::Local(replica) => {
                replica
                    .check_offsets_available()
                    .map_err(TierError::metadata)?;
                Ok(replica.log().high_watermark())
            }
            Leader::Remote(peer) => list_offset(&peer, index, OffsetSpec::Latest).await,
        }
    }

    /// Returns the batches from `position` on, and the leader's high watermark. Clears the view and
    /// resets `position` if the leader's log no longer has that position.
    async fn fetch_or_reset(
        &self,
        index: i32,
        view: &View,
        position: &mut Position,
    ) -> Result<(Bytes, i64)> {
        // The state belongs to one topic id. It is discarded if the topic was created again.
        let topic_id = self.find_or_create_topic().await?;
        if position.topic_id != topic_id {
            *position = Position {
                topic_id,
                ..Position::default()
            };
            view.segments.write().clear();
        }

        let source = TopicIdPartition {
            topic_id,
            partition: index,
        };
        let mut fetched = self.fetch(source, position.offset).await?;
        if let Fetched::OutOfRange { log_start_offset } = fetched {
            tracing::warn!(
                partition = index,
                offset = position.offset,
                log_start_offset,
                "records of {TOPIC} were deleted; loading the remaining ones"
            );
            position.offset = log_start_offset;
            view.segments.write().clear();
            fetched = self.fetch(source, position.offset).await?;
        }

        match fetched {
            Fetched::Records {
                batches,
                high_watermark,
            } => Ok((batches, high_watermark)),
            Fetched::OutOfRange { .. } => Err(TierError::metadata(ErrorCode::OffsetOutOfRange)),
        }
    }

    /// Reads committed batches from the metadata partition `source`.
    async fn fetch(&self, source: TopicIdPartition, offset: i64) -> Result<Fetched> {
        match self.leader(source.partition, &self.readers)? {
            Leader::Local(replica) => spawn_blocking(move || read_local(&replica, offset)).await?,
            Leader::Remote(peer) => self.fetch_from_peer(&peer, source, offset).await,
        }
    }

    async fn fetch_from_peer(
        &self,
        peer: &Peer,
        source: TopicIdPartition,
        offset: i64,
    ) -> Result<Fetched> {
        let metadata_version = self.replicas.image().features.metadata_version();

        // A consumer has no log start offset and no replica epoch. The protocol uses -1 for both.
        let from = PartitionToFetch {
            partition: source,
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
        let Some(data) = response.partitions.into_iter().next() else {
            let why = format!("empty response with error code {}", response.error);
            return Err(TierError::Metadata(why));
        };

        if data.error == ErrorCode::OffsetOutOfRange {
            let log_start_offset =
                list_offset(peer, source.partition, OffsetSpec::Earliest).await?;
            return Ok(Fetched::OutOfRange { log_start_offset });
        }
        data.error.into_result().map_err(TierError::metadata)?;

        Ok(Fetched::Records {
            batches: data.records,
            high_watermark: data.high_watermark,
        })
    }

    /// Commits records about the data partition `id`, and applies them. After a failure, they may
    /// still be committed.
    pub async fn write(&self, id: TopicIdPartition, records: &[MetadataRecord]) -> Result<()> {
        let index = self.index_of(id);
        let now_ms = self.clock.now_ms();

        let mut builder = BatchBuilder::new(BatchOptions::default());
        for record in records {
            let value = record.encode().map_err(TierError::local)?;
            builder.append(now_ms, None, Some(&value), &[]);
        }

        match self.leader(index, &self.writers)? {
            Leader::Local(replica) => {
                let batch = ValidBatch::trusted(&builder.build()).map_err(TierError::local)?;
                write_local(&replica, batch, now_ms).await?;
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
            .filter(|replica| replica.is_leader())
    }

    fn leader(&self, index: i32, peers: &Option<BrokerPeers>) -> Result<Leader> {
        if let Some(replica) = self.local_leader(index) {
            return Ok(Leader::Local(replica));
        }

        // The image can name this broker as the leader while the local replica is not the leader.
        // The broker does not send requests to itself, so no leader is available in that case.
        let leader_id = match self.replicas.image().partition(TOPIC, index) {
            Some(state) if state.leader != self.replicas.node_id() => state.leader,
            _ => return Err(TierError::metadata(ErrorCode::LeaderNotAvailable)),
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

        // The topic is usable only once it has reached this broker's metadata image.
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

impl View {
    /// Replays `batches` on a blocking thread, and advances `position`.
    ///
    /// The thread continues even if the caller is cancelled. The lock therefore moves to the thread
    /// and back. Otherwise, the next catch-up could start from the old offset while the thread
    /// still applies records.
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
async fn write_local(replica: &Arc<Partition>, batch: ValidBatch, now_ms: i64) -> Result<()> {
    let info = replica
        .append_queued(batch, AppendOrigin::Client, Acks::All, now_ms)
        .await
        .map_err(TierError::metadata)?;
    replica
        .sync_if_required(&info)
        .await
        .map_err(TierError::metadata)?;

    let deadline = Instant::now() + REQUEST_TIMEOUT;
    replica
        .wait_committed(&info, deadline)
        .await
        .map_err(TierError::metadata)
}

/// Reads committed batches from a metadata partition that this broker leads. Blocks.
fn read_local(replica: &Partition, offset: i64) -> Result<Fetched> {
    let options = ReadOptions::new(offset, FETCH_BYTES as usize, ReadBound::HighWatermark);
    let read = match replica.read(&ReadRequest::new(options)) {
        Err(error) if error.code() == ErrorCode::OffsetOutOfRange => {
            return Ok(Fetched::OutOfRange {
                log_start_offset: replica.log().log_start_offset(),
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
            // A fetch returns whole batches, so the first records may be applied already.
            if record.offset < *offset {
                continue;
            }

            match MetadataRecord::decode(record.value.as_deref().unwrap_or_default()) {
                Ok(Some(decoded)) => apply_record(segments, decoded),
                // A valid record that concerns no segment.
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
    let data_partition = record.partition();

    let mut by_id = segments.write();
    let segments = by_id.entry(data_partition.id()).or_insert_with(|| {
        let name = TopicPartition::new(&*data_partition.topic, data_partition.partition);
        PartitionSegments::new(name)
    });
    segments.apply(record);
}
