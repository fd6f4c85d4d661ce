//! Replica manager: the partitions that this node hosts, kept in sync with the cluster metadata.
//!
//! [`ReplicaManager::apply`] creates, updates and deletes the partitions after each metadata delta.
//! Request handlers look them up with [`ReplicaManager::find`].
//!
//! Terms:
//!
//! - The *image* is the current cluster metadata, and a *delta* lists what has changed in it.
//! - A *stray* is a log that belongs to no replica of this node. It is renamed, but not deleted.
//! - A replica is *unwritable* after a failed write, usually on a full disk. It is *incomplete* if
//!   it lacks records that it must first get from another replica. The broker keeps both kinds out
//!   of the ISR by assigning them to the reserved directory LOST (KIP-858).
//! - The *balancer* is the built-in service that reassigns replicas to even out the load.
//!
//! Locks: `changes` is held while a delta is applied and while a replica moves between log
//! directories, `hosted` only to look up or replace an entry. Requests only take the read lock of
//! `hosted`. `removed_traffic` is taken before `hosted`.

pub(crate) mod cluster_view;
pub(crate) mod report;
pub mod startup;

use std::cell::LazyCell;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::hash::{BuildHasherDefault, Hasher};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use arc_swap::ArcSwap;
use ottla_base::limits::TOPIC_NAME_LENGTH_MAX;
use ottla_base::parallel;
use ottla_base::per_core::ShardedLock;
use ottla_base::{Clock, TopicIdPartition, TopicPartition, Uuid};
use ottla_config::effective::EffectiveConfig;
use ottla_config::{Settings, keys};
use ottla_metadata::image::{self, ConfigKind, Topic};
use ottla_metadata::{Delta, Image};
use ottla_storage::{Log, LogConfig, LogDirs, StorageError};
use parking_lot::Mutex;

use self::cluster_view::{Cluster, IsrCounts};
use self::report::Capacity;
use crate::error::ReplicaError;
use crate::log_dirs::dir_io::DirIo;
use crate::log_dirs::unwritable;
use crate::log_maintenance::log_config::{effective, log_config};
use crate::metrics::topic_metrics::TrafficCounts;
use crate::partition::{DiskThreads, Partition};
use crate::remote::tiered;
use crate::replication::fetchers::Fetchers;

/// The replicas of this node, and the resources that they share.
pub struct ReplicaManager {
    hosted: ShardedLock<Hosted>,
    /// Serializes metadata deltas and the steps of moves between log directories.
    pub(super) changes: Mutex<()>,
    /// Partitions that are offline because of a transient error.
    retries: Mutex<HashSet<TopicIdPartition>>,
    /// Traffic of partitions that were removed from this node. It is included in the totals, which
    /// must never decrease.
    removed_traffic: Mutex<TrafficCounts>,
    /// See [`Self::apply_errors`].
    apply_errors: AtomicU64,

    pub(super) cluster: Arc<Cluster>,
    /// Replica fetchers; see [`crate::replication`].
    pub(super) fetchers: OnceLock<Arc<Fetchers>>,
    pub(super) dirs: Arc<LogDirs>,
    pub(super) threads: DiskThreads,
    /// Effective configuration: the file, overridden by dynamic values from the metadata.
    config: ArcSwap<EffectiveConfig>,
    pub(super) clock: Arc<dyn Clock>,

    /// The replica limit and the full log directories, which heartbeats report to the controller.
    pub(super) capacity: Mutex<Capacity>,
    /// Replicas that appear to have lost no record in the crash of the previous process. The
    /// controller can elect such a replica sooner.
    intact_at_start: Mutex<HashSet<TopicIdPartition>>,
}

/// The partitions of this node, by topic.
#[derive(Default)]
struct Hosted {
    topics: HashMap<Uuid, HostedTopic, BuildHasherDefault<TopicIdHasher>>,
    /// Topic ids by name.
    ids: HashMap<Arc<str>, Uuid>,
}

/// Hasher for the lookup in each request. The controller chooses topic ids at random, so clients
/// cannot cause collisions.
#[derive(Default)]
struct TopicIdHasher(u64);

impl Hasher for TopicIdHasher {
    fn write(&mut self, bytes: &[u8]) {
        // The ids are already random, so the XOR of their 8-byte words is a good hash.
        for word in bytes.as_chunks().0 {
            self.0 ^= u64::from_ne_bytes(*word);
        }
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

struct HostedTopic {
    name: Arc<str>,
    partitions: BTreeMap<i32, Entry>,
}

/// The state of a replica that is assigned to this node.
enum Entry {
    /// The log is open. The partition is nevertheless offline if its log directory fails later.
    Open(Arc<Partition>),
    /// The log could not be opened, or the partition could not take its role. It is offline.
    Failed,
}

/// A partition that is changed by a metadata delta.
struct Change<'a> {
    topic: &'a Topic,
    index: i32,
    state: &'a image::Partition,
    config: Arc<LogConfig>,
}

/// A partition that must start to fetch from its leader.
struct Follower {
    partition: Arc<Partition>,
    leader_id: i32,
}

impl HostedTopic {
    fn open_partitions(&self) -> impl Iterator<Item = Arc<Partition>> {
        self.partitions.values().filter_map(|entry| match entry {
            Entry::Open(partition) => Some(partition.clone()),
            Entry::Failed => None,
        })
    }
}

impl Hosted {
    fn entry(&self, id: &TopicIdPartition) -> Option<&Entry> {
        self.topics.get(&id.topic_id)?.partitions.get(&id.partition)
    }

    /// Adds an entry and returns the previous one.
    fn put(&mut self, id: TopicIdPartition, name: &Arc<str>, entry: Entry) -> Option<Entry> {
        self.ids.insert(name.clone(), id.topic_id);

        let topic = self
            .topics
            .entry(id.topic_id)
            .or_insert_with(|| HostedTopic {
                name: name.clone(),
                partitions: BTreeMap::new(),
            });
        topic.partitions.insert(id.partition, entry)
    }

    fn remove(&mut self, id: &TopicIdPartition) -> Option<Entry> {
        let topic = self.topics.get_mut(&id.topic_id)?;
        let entry = topic.partitions.remove(&id.partition);

        if topic.partitions.is_empty() {
            // A newer topic may already use the name.
            if self.ids.get(&topic.name) == Some(&id.topic_id) {
                self.ids.remove(&topic.name);
            }
            self.topics.remove(&id.topic_id);
        }

        entry
    }
}

impl ReplicaManager {
    /// Creates a manager without partitions. They are added with the first image.
    pub fn new(file: EffectiveConfig, dirs: Arc<LogDirs>, clock: Arc<dyn Clock>) -> Arc<Self> {
        let dir_ids: Vec<Uuid> = dirs.dirs().iter().map(|dir| dir.id()).collect();
        let lag_max_ms = file.get(keys::REPLICA_LAG_TIME_MAX_MS);

        Arc::new(Self {
            cluster: Arc::new(Cluster::new(file.node().node_id, lag_max_ms, clock.clone())),
            fetchers: OnceLock::new(),
            threads: DiskThreads {
                dir_io: Arc::new(DirIo::new(&dir_ids)),
                syncers: Arc::default(),
            },
            dirs,
            config: ArcSwap::from_pointee(file),
            clock,
            hosted: ShardedLock::default(),
            changes: Mutex::new(()),
            removed_traffic: Mutex::default(),
            apply_errors: AtomicU64::new(0),
            retries: Mutex::default(),
            capacity: Mutex::default(),
            intact_at_start: Mutex::default(),
        })
    }

    /// Loads the logs of all directories, using the image at startup. Logs of unknown partitions,
    /// or of partitions that are not assigned to this node, are set aside as strays. Must be called
    /// once, before the first image is applied. Blocks.
    pub fn load(&self, image: &Image) -> Result<(), StorageError> {
        let config = effective(&self.config.load(), image);
        startup::with_load_options(&config, image, self.clock.now_ms(), |options| {
            self.dirs.load_all(options)
        })?;

        *self.intact_at_start.lock() = startup::intact_replicas(&self.dirs, image, self.node_id());
        self.set_config(config);
        Ok(())
    }

    pub fn node_id(&self) -> i32 {
        self.cluster.node_id
    }

    /// Returns the brokers whose process may have ended, because they closed or refused the
    /// connection of a replica fetcher, with the monotonic time of the first failure.
    pub fn disconnected_leaders(&self) -> BTreeMap<i32, i64> {
        self.cluster.disconnected_leaders.since_ms()
    }

    /// Returns the image from which the replicas take their roles. Request handlers receive it only
    /// after all replicas have applied it.
    pub fn image(&self) -> Arc<Image> {
        self.cluster.image()
    }

    pub fn log_dirs(&self) -> &Arc<LogDirs> {
        &self.dirs
    }

    /// Returns the effective configuration.
    pub fn config(&self) -> Arc<EffectiveConfig> {
        self.config.load_full()
    }

    fn set_config(&self, config: EffectiveConfig) {
        self.cluster.throttles.set_limits(&config);
        self.dirs.set_cordoned(&config.get(keys::CORDONED_LOG_DIRS));
        self.config.store(Arc::new(config));
    }

    /// Returns the partition if it is hosted and online.
    pub fn get(&self, id: &TopicIdPartition) -> Option<Arc<Partition>> {
        self.find(id).ok()
    }

    /// Like [`Self::get`], by the name of the topic.
    pub fn by_name(&self, topic: &str, partition: i32) -> Option<Arc<Partition>> {
        self.find_by_name(topic, partition).ok()
    }

    /// Like [`Self::find`], by the name of the topic.
    pub(crate) fn find_by_name(
        &self,
        topic: &str,
        partition: i32,
    ) -> Result<Arc<Partition>, ReplicaError> {
        // A request can contain a million partitions for one long name, which must not be hashed
        // for each of them.
        if topic.len() > TOPIC_NAME_LENGTH_MAX {
            return Err(ReplicaError::NotLeader);
        }

        let hosted = self.hosted.read();
        let topic_id = *hosted.ids.get(topic).ok_or(ReplicaError::NotLeader)?;
        drop(hosted);

        self.find(&TopicIdPartition {
            topic_id,
            partition,
        })
    }

    /// Returns the partition, or the reason why this node cannot serve it although it exists in the
    /// cluster. A partition that is not hosted here yields `NotLeader`, so that the client
    /// refreshes its metadata.
    pub fn find(&self, id: &TopicIdPartition) -> Result<Arc<Partition>, ReplicaError> {
        match self.hosted.read().entry(id) {
            Some(Entry::Open(partition)) if partition.is_offline() => Err(ReplicaError::Offline),
            Some(Entry::Open(partition)) => Ok(partition.clone()),
            Some(Entry::Failed) => Err(ReplicaError::Offline),
            None => Err(ReplicaError::NotLeader),
        }
    }

    /// Returns the partition, even if its log directory has failed.
    fn get_even_if_offline(&self, id: &TopicIdPartition) -> Option<Arc<Partition>> {
        match self.hosted.read().entry(id) {
            Some(Entry::Open(partition)) => Some(partition.clone()),
            Some(Entry::Failed) | None => None,
        }
    }

    /// Returns all partitions with an open log, even if their log directory has failed.
    pub fn all(&self) -> Vec<Arc<Partition>> {
        let hosted = self.hosted.read();
        hosted
            .topics
            .values()
            .flat_map(HostedTopic::open_partitions)
            .collect()
    }

    /// Like [`Self::all`], for one topic.
    pub(super) fn of_topic(&self, name: &str) -> Vec<Arc<Partition>> {
        let hosted = self.hosted.read();
        let topic = hosted.ids.get(name).and_then(|id| hosted.topics.get(id));
        topic
            .into_iter()
            .flat_map(HostedTopic::open_partitions)
            .collect()
    }

    /// Returns [`Self::all`] partitions and the traffic of removed ones. Every partition is in
    /// exactly one of the two.
    pub fn all_and_deleted(&self) -> (Vec<Arc<Partition>>, TrafficCounts) {
        // A partition is removed under this lock, so none is counted twice or not at all.
        let removed_traffic = self.removed_traffic.lock();
        (self.all(), *removed_traffic)
    }

    /// Returns the bytes per second of throttled replicas: those sent as the leader, and those
    /// fetched as a follower.
    pub fn throttled_rates(&self) -> (f64, f64) {
        let throttles = &self.cluster.throttles;
        (
            throttles.sent.bytes_per_second(),
            throttles.fetched.bytes_per_second(),
        )
    }

    pub fn isr_counts(&self) -> &IsrCounts {
        &self.cluster.isr_counts
    }

    /// Returns the number of failures to create a replica, change its role or delete logs. Failed
    /// retries do not count.
    pub fn apply_errors(&self) -> u64 {
        self.apply_errors.load(Ordering::Relaxed)
    }

    /// Applies a metadata delta: deletes and creates partitions, changes leaders and followers, and
    /// updates log configurations. Blocks on disk I/O.
    pub fn apply(&self, image: &Image, delta: &Delta) {
        let _changes = self.changes.lock();
        self.cluster.update(image);

        self.delete_topics(delta);

        // A deposed leader must not commit records under a lower `min.insync.replicas`. All other
        // replicas need their new settings before their new state.
        let deposed = self.end_leaderships(image, delta);
        self.apply_configs(image, delta);
        self.follow(deposed);
        tiered::log_hosted_topics(image, delta, self.config.load().node());

        let has_log = |change: &Change<'_>| {
            let name = TopicPartition::new(change.topic.name.clone(), change.index);
            self.dirs.get(&name).is_some()
        };
        let changes = self.changes_of(image, delta);
        let (with_log, without_log): (Vec<_>, Vec<_>) = changes.into_iter().partition(has_log);

        // Leader changes of existing replicas do not wait for the creation of new ones.
        parallel::for_each(&with_log, io_threads(with_log.len()), |change| {
            let follower = self.apply_partition(change, image);
            self.follow(follower);
        });
        self.create_partitions(&without_log, image);

        // The syncs start after all logs are created, so that the new directories share one sync.
        self.dirs.deferred_io().start_dir_syncs();
    }

    /// Applies the changes that depose this node as a leader, if the delta also changes settings.
    fn end_leaderships(&self, image: &Image, delta: &Delta) -> Vec<Follower> {
        if delta.configs.is_empty() {
            return Vec::new();
        }

        let is_deposed = |change: &&Change<'_>| {
            let partition = self.get_even_if_offline(&id_of(change.topic, change.index));
            change.state.leader != self.node_id() && partition.is_some_and(|it| it.is_leader())
        };
        let changes = self.changes_of(image, delta);
        let deposed = changes.iter().filter(is_deposed);
        deposed
            .filter_map(|change| self.apply_partition(change, image))
            .collect()
    }

    /// Removes the partitions of the topics that the delta deletes, and deletes their logs.
    fn delete_topics(&self, delta: &Delta) {
        let mut logs = Vec::new();
        for topic in delta.deleted_topics.values() {
            for index in topic.partitions.keys() {
                logs.extend(self.remove(topic, *index));
            }
        }

        self.delete_logs(&logs);
    }

    /// Applies the changes of partitions that have no log on this node.
    fn create_partitions(&self, changes: &[Change<'_>], image: &Image) {
        // Creating a log does not wait for a sync. More threads would only spin on the kernel's
        // lock of the log directory.
        let threads = io_threads(changes.len()).min(self.dirs.dirs().len());
        let followers = Mutex::new(Vec::new());
        parallel::for_each(changes, threads, |change| {
            let follower = self.apply_partition(change, image);
            followers.lock().extend(follower);
        });

        // The leaders create their logs at the same time, and reject fetches until then. As in
        // Kafka, the followers start after the last creation. Otherwise, each would retry on its
        // own schedule, with its own requests.
        self.follow(followers.into_inner());
    }

    /// Adds the partitions to the replica fetchers, if those are running.
    fn follow(&self, followers: impl IntoIterator<Item = Follower>) {
        let Some(fetchers) = self.fetchers.get() else {
            return;
        };

        for follower in followers {
            fetchers.follow(follower.partition, follower.leader_id);
        }
    }

    /// Returns the partitions that are offline because disk space, file descriptors or memory were
    /// exhausted. Applying this delta tries to open them again.
    pub fn partitions_to_retry(&self) -> Delta {
        let mut delta = Delta::default();
        for id in self.retries.lock().iter() {
            let topic = delta.topics.entry(id.topic_id).or_default();
            topic.partitions.insert(id.partition);
        }
        delta
    }

    /// Returns the partitions in the delta with their new state.
    fn changes_of<'a>(&self, image: &'a Image, delta: &Delta) -> Vec<Change<'a>> {
        let mut changes = Vec::new();
        for (topic_id, changed) in &delta.topics {
            let Some(topic) = image.topics.by_id(*topic_id) else {
                continue;
            };

            let config = Arc::new(log_config(&self.config.load(), image, &topic.name));
            for index in &changed.partitions {
                if let Some(state) = topic.partitions.get(index) {
                    changes.push(Change {
                        topic,
                        index: *index,
                        state,
                        config: config.clone(),
                    });
                }
            }
        }
        changes
    }

    /// Updates whether the partition is throttled or moved by the balancer, which may change its
    /// fetcher.
    fn update_throttled(&self, partition: &Arc<Partition>, image: &Image) {
        let node_id = self.node_id();
        let name = partition.name();
        partition
            .throttled
            .update(image, &name.topic, name.partition, node_id);

        let has_changed = partition.moving.update(image, partition.id(), node_id);
        if has_changed && let Some(fetchers) = self.fetchers.get() {
            fetchers.reassign(partition);
        }
    }

    /// Creates, updates or deletes one replica. Returns the partition if it has started to follow a
    /// leader.
    fn apply_partition(&self, change: &Change<'_>, image: &Image) -> Option<Follower> {
        if !change.state.replicas.contains(&self.node_id()) {
            let log = self.remove(change.topic, change.index);
            self.delete_logs(log.as_slice());
            return None;
        }

        let id = id_of(change.topic, change.index);
        let is_retry = self.retries.lock().remove(&id);
        match self.open_and_apply(id, change, image) {
            Ok(follower) => follower,
            Err(error) => {
                self.set_offline(id, &change.topic.name, &error, is_retry);
                None
            }
        }
    }

    /// Opens the partition unless it is hosted already, and gives it its role.
    fn open_and_apply(
        &self,
        id: TopicIdPartition,
        change: &Change<'_>,
        image: &Image,
    ) -> Result<Option<Follower>, ReplicaError> {
        let name = &change.topic.name;
        let partition = match self.get_even_if_offline(&id) {
            Some(partition) => partition,
            None => {
                tiered::check_new_replica(image, name, change.state, self.config.load().node())?;
                self.open(id, name, change.state, &change.config)?
            }
        };
        self.update_throttled(&partition, image);

        match partition.apply(change.state) {
            Ok(Some(leader_id)) => Ok(Some(Follower {
                partition,
                leader_id,
            })),
            Ok(None) => Ok(None),
            Err(error) => {
                // Wake all waiting requests, because they can no longer succeed.
                let is_topic_deleted = false;
                partition.retire(is_topic_deleted);

                // A move refers to this partition, but a retry opens a new one. If the move has
                // already closed the log, its copy is the only one, and must stay.
                if !partition.log().is_closed() {
                    self.cancel_move(partition.name());
                }
                Err(error)
            }
        }
    }

    /// Replaces a partition by [`Entry::Failed`]. After a transient error, it is among the
    /// [`Self::partitions_to_retry`].
    fn set_offline(
        &self,
        id: TopicIdPartition,
        name: &Arc<str>,
        error: &ReplicaError,
        is_retry: bool,
    ) {
        // The first failure was logged as an error. Retries with the same outcome would flood the
        // log.
        if is_retry && error.is_transient() {
            tracing::debug!(
                topic = &**name,
                partition = id.partition,
                %error,
                "partition still offline"
            );
        } else {
            tracing::error!(topic = &**name, partition = id.partition, %error, "partition offline");
            self.apply_errors.fetch_add(1, Ordering::Relaxed);
        }

        self.host(id, name, Entry::Failed);
        if error.is_transient() {
            self.retries.lock().insert(id);
        }
    }

    /// Opens a partition with the log that was loaded at startup, or with a new one.
    fn open(
        &self,
        id: TopicIdPartition,
        name: &Arc<str>,
        state: &image::Partition,
        config: &Arc<LogConfig>,
    ) -> Result<Arc<Partition>, ReplicaError> {
        let topic_partition = TopicPartition::new(name.clone(), id.partition);
        let log = match self
            .dirs
            .get_and_configure(&topic_partition, id.topic_id, config)
        {
            Some(log) => log,
            None => self.create_log(&topic_partition, id.topic_id, state, config)?,
        };

        let partition = Partition::new(id, self.cluster.clone(), log, self.threads.clone());
        self.host(id, name, Entry::Open(partition.clone()));
        Ok(partition)
    }

    /// Adds or replaces a partition. The traffic of a replaced partition moves to
    /// `removed_traffic`, so that the totals do not decrease when a partition goes offline.
    fn host(&self, id: TopicIdPartition, name: &Arc<str>, entry: Entry) {
        let mut removed_traffic = self.removed_traffic.lock();
        let replaced = self.hosted.write().put(id, name, entry);
        if let Some(Entry::Open(replaced)) = replaced {
            *removed_traffic += replaced.traffic_counts();
        }
    }

    fn create_log(
        &self,
        partition: &TopicPartition,
        topic_id: Uuid,
        state: &image::Partition,
        config: &Arc<LogConfig>,
    ) -> Result<Arc<Log>, ReplicaError> {
        // This is the log of a previous topic with the same name. The metadata contained no
        // deletion for it, so its records are kept as a stray.
        if let Some(previous) = self.dirs.get(partition) {
            self.dirs.set_stray(&previous)?;
        }

        let directory = state.directory_of(self.node_id());
        let now_ms = self.clock.now_ms();
        let log = self
            .dirs
            .create_log(partition, topic_id, directory, config.clone(), now_ms)?;
        Ok(log)
    }

    /// Stops hosting a partition, and returns its log for deletion.
    fn remove(&self, topic: &Topic, index: i32) -> Option<Arc<Log>> {
        let id = id_of(topic, index);
        self.retries.lock().remove(&id);

        // The partition and its traffic move under `removed_traffic`; see `all_and_deleted`. Both
        // locks are released before `retire`, which waits for an append whose disk may hang.
        let mut removed_traffic = self.removed_traffic.lock();
        let entry = self.hosted.write().remove(&id);

        match entry {
            Some(Entry::Open(partition)) => {
                *removed_traffic += partition.traffic_counts();
                drop(removed_traffic);

                let is_topic_deleted = self.image().topics.by_id(topic.id).is_none();
                partition.retire(is_topic_deleted);
                self.cancel_move(partition.name());
                Some(partition.log())
            }
            // A log can exist without an open partition in two cases:
            //
            // - The partition went offline after its log was opened, because a truncation failed.
            // - The log was loaded at startup, and the partition was deleted before this node
            //   registered, so it never got an entry.
            Some(Entry::Failed) | None => {
                let name = TopicPartition::new(topic.name.clone(), index);
                self.dirs
                    .get(&name)
                    .filter(|log| log.topic_id() == topic.id)
            }
        }
    }

    fn delete_logs(&self, logs: &[Arc<Log>]) {
        if let Err(error) = self.dirs.delete_logs(logs, self.clock.now_ms()) {
            tracing::error!(%error, "failed to delete the logs of deleted partitions");
            self.apply_errors.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Returns the directory assignments that the controller must change after this delta.
    ///
    /// Usually only the partitions in the delta are checked. If the registration of this broker has
    /// changed, all are checked: the new registration may be the first one with log directories,
    /// which need `metadata.version` 3.7-IV2.
    pub fn misplaced(&self, image: &Image, delta: &Delta) -> Vec<(TopicIdPartition, Uuid)> {
        let mut ids = HashSet::new();
        for (topic_id, changed) in &delta.topics {
            if let Some(topic) = image.topics.by_id(*topic_id) {
                ids.extend(changed.partitions.iter().map(|index| id_of(topic, *index)));
            }
        }
        if delta.brokers.contains(&self.node_id()) {
            ids.extend(self.all().iter().map(|partition| partition.id()));
        }

        self.assignments(image, ids.into_iter())
    }

    /// Returns the directory assignments of these replicas that the controller must change.
    pub(super) fn assignments(
        &self,
        image: &Image,
        ids: impl Iterator<Item = TopicIdPartition>,
    ) -> Vec<(TopicIdPartition, Uuid)> {
        if !image.features.metadata_version().has_directories() {
            return Vec::new();
        }

        ids.filter_map(|id| Some((id, self.assignment(image, id)?)))
            .collect()
    }

    /// Returns the directory that this broker must report for a replica, or `None` if the metadata
    /// is correct. A replica whose log could not be opened counts as
    /// [unwritable](crate::log_dirs::unwritable).
    fn assignment(&self, image: &Image, id: TopicIdPartition) -> Option<Uuid> {
        let node_id = self.node_id();
        let topic = image.topics.by_id(id.topic_id)?;
        let state = topic.partitions.get(&id.partition)?;

        let hosted = self.hosted.read();
        let Entry::Open(partition) = hosted.entry(&id)? else {
            drop(hosted);
            let is_unwritable = true;
            return unwritable::assignment(node_id, state, None, is_unwritable);
        };

        // An incomplete replica leaves the ISR only if another in-sync replica can lead.
        if partition.is_incomplete(state) && unwritable::has_successor(node_id, state) {
            return unwritable::assignment_if_incomplete(node_id, state);
        }

        let actual_dir = partition.dir_to_report();
        let is_unwritable = partition.is_unwritable();
        drop(hosted);

        unwritable::assignment(node_id, state, Some(actual_dir), is_unwritable)
    }

    /// Applies the configuration changes of a delta. This is a step of [`Self::apply`]; a node that
    /// hosts no partitions calls it directly instead.
    pub fn apply_configs(&self, image: &Image, delta: &Delta) {
        if self.is_broker_config_in(delta) {
            self.reconfigure_broker(image);
            return;
        }

        let broker = self.config.load();
        for resource in &delta.configs {
            if resource.kind == ConfigKind::Topic {
                self.reconfigure_topic(&resource.name, &broker, image);
            }
        }
    }

    /// Returns whether the delta changes the dynamic configuration of this broker.
    fn is_broker_config_in(&self, delta: &Delta) -> bool {
        // The resource with the empty name contains the defaults of all brokers.
        let node_name = self.node_id().to_string();
        let is_ours = |name: &str| name.is_empty() || name == node_name;
        delta
            .configs
            .iter()
            .any(|resource| resource.kind == ConfigKind::Broker && is_ours(&resource.name))
    }

    /// Applies the broker configuration in the image to this node and all its partitions.
    fn reconfigure_broker(&self, image: &Image) {
        self.set_config(effective(&self.config.load(), image));

        let broker = self.config.load();
        if let Some(fetchers) = self.fetchers.get() {
            fetchers.spread(broker.get(keys::NUM_REPLICA_FETCHERS));
        }

        // Every topic inherits its defaults from the broker.
        let topics: Vec<Arc<str>> = self.hosted.read().ids.keys().cloned().collect();
        for name in topics {
            self.reconfigure_topic(&name, &broker, image);
        }
    }

    /// Applies the configuration of a topic in the image to its partitions on this node.
    fn reconfigure_topic(&self, name: &str, broker: &EffectiveConfig, image: &Image) {
        // The topic may have no partitions on this node.
        let config = LazyCell::new(|| Arc::new(log_config(broker, image, name)));
        for partition in self.of_topic(name) {
            partition.log().set_config(Arc::clone(&config));
            partition.settings_changed();
            self.update_throttled(&partition, image);
        }
    }
}

fn id_of(topic: &Topic, partition: i32) -> TopicIdPartition {
    TopicIdPartition {
        topic_id: topic.id,
        partition,
    }
}

/// Returns the number of threads that apply the changes of partitions. They wait for the disk, not
/// for a core. For fewer than four partitions, a thread costs more than it saves: the result is 0,
/// and the caller's thread does the work.
fn io_threads(partitions: usize) -> usize {
    const PARTITIONS_PER_THREAD: usize = 4;
    const THREADS_MAX: usize = 16;

    (partitions / PARTITIONS_PER_THREAD).min(THREADS_MAX)
}
