//! The shards of one coordinator: one per partition of its topic that this node leads. Maps each
//! key to its shard.
//!
//! A *shard* is the state machine of one partition, together with the task that runs it. A *key* is
//! the id by which the coordinator distributes its state, such as a group id or a transactional id.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI32, Ordering};
use std::time::Duration;

use ottla_base::per_core::ShardedLock;
use ottla_base::{ErrorCode, Uuid};
use ottla_coordinator::Machine;
use ottla_metadata::{Delta, Image};
use ottla_replica::{Partition, ReplicaManager};
use parking_lot::Mutex;
use tracing::{debug, warn};

use super::{LatestTask, ShardHandle};
use crate::group_coordinator::internal_topics::{partition_for, partition_for_hash};

/// The state machines of the partitions of one internal topic that this node leads.
pub struct Shards<M: Machine> {
    topic: &'static str,
    node_id: i32,

    /// Number of partitions to which keys are mapped: the partition count of the topic when this
    /// node first saw it, or the configured count until then. As in Apache Kafka, partitions that
    /// are added later are used only after a restart, because existing state does not move to them.
    partitions: AtomicI32,
    /// Whether `partitions` is the count of an existing topic.
    is_count_fixed: AtomicBool,

    /// By partition index.
    shards: ShardedLock<BTreeMap<i32, Shard<M>>>,
    /// By partition index. An entry outlives its shard, whose last append may still be in flight.
    latest_tasks: Mutex<BTreeMap<i32, LatestTask>>,
}

/// A partition that this node leads, and the handle of its state machine.
struct Shard<M: Machine> {
    topic_id: Uuid,
    partition: Arc<Partition>,
    leader_epoch: i32,
    handle: ShardHandle<M>,
}

impl<M: Machine> Shard<M> {
    /// Returns whether this shard may continue when the metadata names this node as the leader in
    /// `leader_epoch`.
    fn is_valid_for(&self, topic_id: Uuid, leader_epoch: i32) -> bool {
        if topic_id != self.topic_id {
            return false;
        }
        // Metadata with an older epoch is outdated, and no reason to replace the shard.
        if leader_epoch < self.leader_epoch {
            return true;
        }

        // The loaded state is valid as long as no other node has written to the partition. If an
        // epoch was skipped, another node may have led the partition in it. A shard that is closed,
        // for example after a failed load, is opened again.
        let skips_epoch = leader_epoch > self.leader_epoch + 1;
        !skips_epoch && !self.handle.is_closed()
    }
}

impl<M: Machine> Shards<M> {
    /// `partitions` is the count with which the topic will be created; it is used until the topic
    /// exists.
    pub fn new(topic: &'static str, node_id: i32, partitions: i32) -> Self {
        Self {
            topic,
            node_id,
            partitions: AtomicI32::new(partitions),
            is_count_fixed: AtomicBool::new(false),
            shards: ShardedLock::default(),
            latest_tasks: Mutex::default(),
        }
    }

    /// Returns the partition of a key.
    pub fn partition_for(&self, key: &str) -> i32 {
        partition_for(key, self.partitions.load(Ordering::Relaxed))
    }

    /// Returns the partition of a key with this Java hash code.
    pub fn partition_for_hash(&self, hash: i32) -> i32 {
        partition_for_hash(hash, self.partitions.load(Ordering::Relaxed))
    }

    /// Returns the shard of a partition if this node coordinates it.
    pub fn get(&self, partition: i32) -> Option<ShardHandle<M>> {
        let shards = self.shards.read();
        shards.get(&partition).map(|shard| shard.handle.clone())
    }

    /// Returns the task after which the next shard of a partition must be opened.
    pub fn latest_task(&self, index: i32) -> LatestTask {
        self.latest_tasks.lock().entry(index).or_default().clone()
    }

    /// Submits a command to a shard. It is in the queue when this returns; the returned future
    /// resolves with the response.
    pub fn submit(
        &self,
        partition: i32,
        command: M::Command,
    ) -> impl Future<Output = M::Response> + Send + use<M> {
        let response = self.get(partition).map(|shard| shard.submit(command));
        async move {
            match response {
                Some(response) => response.await,
                None => M::failure(ErrorCode::NotCoordinator),
            }
        }
    }

    /// Returns the partitions that this node coordinates, including partitions that are still
    /// loading.
    pub fn led(&self) -> Vec<i32> {
        self.shards.read().keys().copied().collect()
    }

    /// Returns the durations of the loads that have ended within `window`.
    pub fn load_times(&self, window: Duration) -> Vec<Duration> {
        let shards = self.shards.read();
        shards
            .values()
            .filter_map(|shard| shard.handle.lifecycle.load.get())
            .filter(|load| load.end.elapsed() < window)
            .map(|load| load.end - load.start)
            .collect()
    }

    /// Calls `action` for each shard, under the read lock.
    pub fn for_each(&self, action: impl Fn(&ShardHandle<M>)) {
        let shards = self.shards.read();
        for shard in shards.values() {
            action(&shard.handle);
        }
    }

    /// Opens the shards of partitions that this node now leads, with their leader epoch, and closes
    /// the shards that it no longer leads.
    pub fn apply(
        &self,
        image: &Image,
        delta: &Delta,
        replicas: &ReplicaManager,
        open: impl Fn(Arc<Partition>, i32) -> ShardHandle<M>,
    ) {
        // A deleted topic takes all state with it, so a recreated one may have another partition
        // count.
        let deleted = &delta.deleted_topics;
        if deleted.values().any(|topic| *topic.name == *self.topic) {
            self.close();
            self.is_count_fixed.store(false, Ordering::Relaxed);
        }

        let Some(topic) = image.topics.by_name(self.topic) else {
            return;
        };
        let Some(changed) = delta.topics.get(&topic.id) else {
            return;
        };

        let topic_count = i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX);
        self.adopt_first_partition_count(topic_count);
        self.warn_about_added_partitions(changed.partitions.iter().copied(), topic_count);

        for index in &changed.partitions {
            if let Some(state) = topic.partitions.get(index)
                && state.leader == self.node_id
                && let Some(partition) = replicas.by_name(self.topic, *index)
            {
                self.lead(*index, topic.id, partition, state.leader_epoch, &open);
            } else {
                self.resign(*index);
            }
        }
    }

    /// Adopts the partition count of the topic, but only the first one. With a later one, keys
    /// would map to partitions that do not have their state.
    fn adopt_first_partition_count(&self, count: i32) {
        let was_fixed = self.is_count_fixed.swap(true, Ordering::Relaxed);
        if !was_fixed {
            self.partitions.store(count, Ordering::Relaxed);
        }
    }

    /// Logs a warning if one of the changed partitions is beyond those to which keys are mapped.
    fn warn_about_added_partitions(
        &self,
        mut changed_indexes: impl Iterator<Item = i32>,
        topic_count: i32,
    ) {
        let used_count = self.partitions.load(Ordering::Relaxed);
        if changed_indexes.any(|index| index >= used_count) {
            warn!(
                topic = self.topic,
                used = used_count,
                count = topic_count,
                "partitions were added to an internal topic; after a restart, this broker does \
                 not find the state of most groups or transactional ids"
            );
        }
    }

    /// Replaces a shard that has panicked or is outdated, unless the leadership has changed
    /// meanwhile.
    pub fn reload(&self, index: i32, open: impl FnOnce(Arc<Partition>, i32) -> ShardHandle<M>) {
        if let Some(shard) = self.shards.write().get_mut(&index)
            && shard.handle.needs_reload()
        {
            shard.handle = open(shard.partition.clone(), shard.leader_epoch);
        }
    }

    /// Closes all shards; waiting callers get NOT_COORDINATOR.
    pub fn close(&self) {
        for shard in std::mem::take(&mut *self.shards.write()).into_values() {
            shard.handle.close();
        }
    }

    /// Opens the shard of a partition that this node leads, unless the existing one is still valid.
    fn lead(
        &self,
        index: i32,
        topic_id: Uuid,
        partition: Arc<Partition>,
        leader_epoch: i32,
        open: impl FnOnce(Arc<Partition>, i32) -> ShardHandle<M>,
    ) {
        let mut shards = self.shards.write();
        if let Some(shard) = shards.get_mut(&index) {
            if shard.is_valid_for(topic_id, leader_epoch) {
                shard.leader_epoch = shard.leader_epoch.max(leader_epoch);
                return;
            }
            shard.handle.close();
        }

        debug!(
            topic = self.topic,
            index, leader_epoch, "loading coordinator partition"
        );
        let shard = Shard {
            topic_id,
            leader_epoch,
            handle: open(partition.clone(), leader_epoch),
            partition,
        };
        shards.insert(index, shard);
    }

    /// Closes the shard of a partition that this node no longer leads, if there is one.
    fn resign(&self, index: i32) {
        if let Some(shard) = self.shards.write().remove(&index) {
            shard.handle.close();
        }
    }
}
