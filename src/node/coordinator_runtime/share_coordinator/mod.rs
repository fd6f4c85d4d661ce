//! Share coordinator of this node: one shard per partition of `__share_group_state` that the node
//! leads. It stores the progress of share groups in their partitions.
//!
//! A *shard* is the state machine of one such partition, together with the task that runs it. A
//! *share partition* is a topic partition as one share group consumes it (KIP-932). Its state is
//! stored as a snapshot record followed by updates, so a new snapshot makes its earlier records
//! obsolete.
//!
//! [`persister`] sends requests to the coordinator of a share partition, on this node or on another
//! one (`remote_coordinator`). Requests to other nodes are batched by [`request_batcher`].
//! [`end_offsets`] returns the end offsets of the partitions.

pub mod end_offsets;
pub mod persister;
mod remote_coordinator;
pub mod request_batcher;

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};
use std::time::Duration;

use arc_swap::ArcSwap;
use ottla_base::ids::uuid_to_string;
use ottla_base::key_hash::{extend_java_hash_code, java_hash_code};
use ottla_base::{Clock, Uuid};
use ottla_config::{Key, Settings, keys};
use ottla_coordinator::records::share_state::ShareStateKey;
use ottla_coordinator::share_state::command::{
    Command, PartitionCommand, Response, StateOperation,
};
use ottla_coordinator::{ShareStateConfig, ShareStateShard};
use ottla_metadata::{Delta, Image};
use ottla_replica::{Partition, ReplicaManager};
use ottla_storage::batch::Codec;
use ottla_tasks::{critical, spawn_blocking};
use tokio::runtime::Handle;
use tracing::{debug, warn};

use super::coordinator_loop::partition_log::PartitionLog;
use super::coordinator_loop::shards::Shards;
use super::coordinator_loop::{LoopOptions, ShardHandle};
use super::group_coordinator::group_settings::codec;
use super::group_coordinator::internal_topics::SHARE_GROUP_STATE;

pub use persister::SharePersister;

/// Settings of the coordinator. They cannot change at runtime.
#[derive(Clone)]
pub struct ShareOptions {
    pub node_id: i32,
    pub states: ShareStateConfig,
    /// Partition count of `__share_group_state` until the topic exists.
    pub partitions: i32,
    pub codec: Codec,
    pub commit_timeout: Duration,
    pub load_buffer_bytes: usize,
    /// Interval at which obsolete records are deleted.
    pub prune_interval: Duration,
}

impl ShareOptions {
    pub fn new(node_id: i32, config: &impl Settings) -> Self {
        let millis =
            |key: Key<i32>| Duration::from_millis(u64::try_from(config.get(key)).unwrap_or(0));
        let updates_per_snapshot =
            config.get(keys::SHARE_COORDINATOR_SNAPSHOT_UPDATE_RECORDS_PER_SNAPSHOT);
        let refresh_interval_ms =
            config.get(keys::SHARE_COORDINATOR_COLD_PARTITION_SNAPSHOT_INTERVAL_MS);
        let load_buffer_bytes = config.get(keys::SHARE_COORDINATOR_LOAD_BUFFER_SIZE);

        Self {
            node_id,
            states: ShareStateConfig {
                updates_per_snapshot,
                refresh_interval_ms: refresh_interval_ms.into(),
            },
            partitions: config.get(keys::SHARE_COORDINATOR_STATE_TOPIC_NUM_PARTITIONS),
            codec: codec(config.get(keys::SHARE_COORDINATOR_STATE_TOPIC_COMPRESSION_CODEC)),
            commit_timeout: millis(keys::SHARE_COORDINATOR_WRITE_TIMEOUT_MS),
            load_buffer_bytes: usize::try_from(load_buffer_bytes).unwrap_or(0),
            prune_interval: millis(keys::SHARE_COORDINATOR_STATE_TOPIC_PRUNE_INTERVAL_MS),
        }
    }
}

/// Routes operations on share state and metadata changes to the shards of `__share_group_state`.
pub struct ShareCoordinator {
    options: ShareOptions,
    clock: Arc<dyn Clock>,
    runtime: Handle,
    shards: Shards<ShareStateShard>,
    image: ArcSwap<Image>,
    replicas: Arc<ReplicaManager>,
}

impl ShareCoordinator {
    /// Creates a coordinator without partitions; the first [`ShareCoordinator::apply`] adds them.
    pub fn new(
        options: ShareOptions,
        clock: Arc<dyn Clock>,
        runtime: Handle,
        replicas: Arc<ReplicaManager>,
    ) -> Arc<Self> {
        let coordinator = Arc::new(Self {
            shards: Shards::new(SHARE_GROUP_STATE, options.node_id, options.partitions),
            options,
            clock,
            runtime,
            image: ArcSwap::from_pointee(Image::empty()),
            replicas,
        });

        let runtime = &coordinator.runtime;
        let snapshots = refresh_regularly(Arc::downgrade(&coordinator));
        runtime.spawn(critical("share state snapshots", snapshots));
        let pruning = prune_regularly(Arc::downgrade(&coordinator));
        runtime.spawn(critical("share state pruning", pruning));

        coordinator
    }

    /// Submits a command to the shard of a share partition. It is in the queue when this returns.
    /// `group_hash` is the Java hash code of the group id, which a request computes once for all
    /// its partitions.
    pub fn submit(
        &self,
        key: ShareStateKey,
        group_hash: i32,
        operation: StateOperation,
    ) -> impl Future<Output = Response> + Send + use<> {
        let partition = self.partition_for(&key, group_hash);
        let image = self.image.load();
        let topic = image.topics.by_id(key.topic_id);
        let command = PartitionCommand {
            // The shard has no cluster metadata, so the command carries the result of this check.
            exists: topic.is_some_and(|topic| topic.partitions.contains_key(&key.partition)),
            key,
            operation,
        };

        self.shards.submit(partition, Command::OfPartition(command))
    }

    /// Returns the broker that currently coordinates a share partition, if there is one.
    fn broker_for(&self, key: &ShareStateKey) -> Option<i32> {
        let partition = self.partition_for(key, java_hash_code(&key.group_id));
        let image = self.image.load();
        let state = image.partition(SHARE_GROUP_STATE, partition)?;
        state.has_leader().then_some(state.leader)
    }

    /// Like [`Self::partition_for_text`], but continues from the hash code of the group id.
    fn partition_for(&self, key: &ShareStateKey, group_hash: i32) -> i32 {
        let topic_id = uuid_to_string(key.topic_id);
        let suffix = format!(":{topic_id}:{}", key.partition);
        self.shards
            .partition_for_hash(extend_java_hash_code(group_hash, &suffix))
    }

    /// Returns the partition of `__share_group_state` for a key in the format
    /// `group:topic id:partition`.
    pub fn partition_for_text(&self, key: &str) -> i32 {
        self.shards.partition_for(key)
    }

    /// Applies metadata changes: changed leaders and deleted topics. Runs after the replica manager
    /// has applied the same change.
    pub fn apply(self: &Arc<Self>, image: &Arc<Image>, delta: &Delta, replicas: &ReplicaManager) {
        self.image.store(image.clone());

        let deleted: BTreeSet<Uuid> = delta.deleted_topics.keys().copied().collect();
        if !deleted.is_empty() {
            self.shards
                .for_each(|shard| shard.notify(Command::TopicsDeleted(deleted.clone())));
        }

        self.shards
            .apply(image, delta, replicas, |partition, _| self.open(partition));
    }

    /// Closes all shards; waiting callers get NOT_COORDINATOR.
    pub fn close(&self) {
        self.shards.close();
    }

    /// Replaces a shard that has panicked or is outdated.
    fn reload(self: &Arc<Self>, index: i32) {
        self.shards
            .reload(index, |partition, _| self.open(partition));
    }

    /// Starts the shard of a partition.
    fn open(self: &Arc<Self>, partition: Arc<Partition>) -> ShardHandle<ShareStateShard> {
        let options = LoopOptions {
            name: partition.name().to_string().into(),
            clock: self.clock.clone(),
            codec: self.options.codec,
            commit_timeout: self.options.commit_timeout,
            load_buffer_bytes: self.options.load_buffer_bytes,
        };

        let index = partition.name().partition;
        let coordinator = Arc::downgrade(self);
        let reload = move || {
            if let Some(coordinator) = coordinator.upgrade() {
                coordinator.reload(index);
            }
        };

        let log = PartitionLog::new(partition, self.clock.clone(), self.runtime.clone());
        let task = self.shards.latest_task(index);
        let config = self.options.states.clone();
        let new_machine = move || ShareStateShard::new(config.clone());
        ShardHandle::open(new_machine, log, &task, options, &self.runtime, reload)
    }

    /// Deletes obsolete records. The topic is not compacted and would otherwise grow forever.
    async fn prune(&self) {
        for index in self.shards.led() {
            // The shard reports the offset of the oldest record that it still needs. If it reports
            // none, for example during its load, the partition is skipped until the next interval.
            let needed = self.shards.submit(index, Command::FindFirstNeeded).await;
            let Response::FirstNeeded(Some(offset)) = needed else {
                continue;
            };
            let Some(partition) = self.replicas.by_name(SHARE_GROUP_STATE, index) else {
                continue;
            };

            // Runs on a blocking thread, because the log may be rolling or syncing.
            let deleted = spawn_blocking(move || partition.delete_records_before(offset));
            match deleted.await {
                Ok(Ok(start)) => debug!(
                    index,
                    start, "log start of share group state partition advanced"
                ),
                Ok(Err(error)) => {
                    warn!(index, offset, %error, "failed to delete old share group state records")
                }
                // The node is being stopped.
                Err(_) => return,
            }
        }
    }
}

/// Makes the shards write new snapshots of idle share partitions, so that their old records can be
/// pruned. Runs until the coordinator is dropped.
async fn refresh_regularly(coordinator: Weak<ShareCoordinator>) {
    // No strong reference is held during the sleep, so that the coordinator can be dropped.
    while let Some(interval_ms) = coordinator
        .upgrade()
        .map(|coordinator| coordinator.options.states.refresh_interval_ms)
    {
        let interval = Duration::from_millis(u64::try_from(interval_ms).unwrap_or(0));
        tokio::time::sleep(interval).await;

        if let Some(coordinator) = coordinator.upgrade() {
            coordinator
                .shards
                .for_each(|shard| shard.notify(Command::RefreshOld));
        }
    }
}

/// Deletes obsolete records at intervals, until the coordinator is dropped.
async fn prune_regularly(coordinator: Weak<ShareCoordinator>) {
    while let Some(interval) = coordinator
        .upgrade()
        .map(|coordinator| coordinator.options.prune_interval)
    {
        tokio::time::sleep(interval).await;

        if let Some(coordinator) = coordinator.upgrade() {
            coordinator.prune().await;
        }
    }
}
