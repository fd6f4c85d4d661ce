//! Group coordinator of this node: one shard per partition of `__consumer_offsets` that the node
//! leads.
//!
//! A *shard* is the state machine with the groups of one partition, together with the task that
//! runs it. It receives requests and notifications as *commands* in a queue.
//!
//! A request is routed to its shard by the hash of the group id. Metadata updates start and stop
//! shards and inform them of changed topics. `group_settings` contains the group configuration,
//! `metadata_view` the topics that consumer groups subscribe to, and `regexes` resolves their
//! regular expressions.

pub(crate) mod group_settings;
pub mod internal_topics;
mod metadata_view;
mod regexes;
#[cfg(test)]
mod tests;

use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::FutureExt;
use ottla_base::{Clock, ErrorCode, Uuid};
use ottla_coordinator::request::Request;
use ottla_coordinator::{Command, GroupConfig, GroupShard, Response};
use ottla_metadata::{Delta, Image};
use ottla_replica::{Partition, ReplicaManager};
use ottla_tasks::critical;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;

use super::coordinator_loop::partition_log::PartitionLog;
use super::coordinator_loop::shards::Shards;
use super::coordinator_loop::{InTransaction, LoopOptions, ShardHandle};
use super::local_markers::TxnMarker;
pub use group_settings::GroupOptions;
use internal_topics::CONSUMER_OFFSETS;
use metadata_view::{MetadataChanges, MetadataView};
use regexes::RegexWorker;

/// Routes group requests and metadata changes to the shards of `__consumer_offsets`.
pub struct GroupCoordinator {
    options: GroupOptions,
    clock: Arc<dyn Clock>,
    runtime: Handle,
    shards: Shards<GroupShard>,
    /// The metadata that the shards have received. It is locked while a shard opens, so that the
    /// shard misses no change.
    metadata: Mutex<MetadataView>,
    /// Permits for the threads that resolve regular expressions.
    regex_threads: Arc<Semaphore>,
}

impl GroupCoordinator {
    /// Creates a coordinator without partitions; the first [`GroupCoordinator::apply`] adds them.
    pub fn new(options: GroupOptions, clock: Arc<dyn Clock>, runtime: Handle) -> Arc<Self> {
        let interval = options.expiry_interval;
        let coordinator = Arc::new(Self {
            shards: Shards::new(CONSUMER_OFFSETS, options.node_id, options.partitions),
            regex_threads: Arc::new(Semaphore::new(options.background_threads)),
            options,
            clock,
            runtime,
            metadata: Mutex::default(),
        });

        let expiration = expire_regularly(Arc::downgrade(&coordinator), interval);
        coordinator
            .runtime
            .spawn(critical("offset expiration", expiration));
        coordinator
    }

    pub fn options(&self) -> &GroupOptions {
        &self.options
    }

    /// Returns the partition of `__consumer_offsets` that stores a group.
    pub fn partition_for(&self, group_id: &str) -> i32 {
        self.shards.partition_for(group_id)
    }

    /// Submits a command to the group's shard. It is in the queue when this returns; the returned
    /// future resolves with the response.
    pub fn submit<R: Request<Command, Response>>(
        &self,
        group_id: &str,
        request: R,
    ) -> impl Future<Output = Result<R::Response, ErrorCode>> + Send + use<R> {
        self.submit_to(self.partition_for(group_id), request)
    }

    /// Like [`Self::submit`], for a command that concerns several groups of one partition.
    pub fn submit_to<R: Request<Command, Response>>(
        &self,
        partition: i32,
        request: R,
    ) -> impl Future<Output = Result<R::Response, ErrorCode>> + Send + use<R> {
        self.shards
            .submit(partition, request.into_command())
            .map(R::response)
    }

    /// Like [`Self::submit`], for commands whose records are part of a producer's transaction.
    pub fn submit_in<R: Request<Command, Response>>(
        &self,
        group_id: &str,
        transaction: InTransaction,
        request: R,
    ) -> impl Future<Output = Result<R::Response, ErrorCode>> + Send + use<R> {
        let shard = self.shards.get(self.partition_for(group_id));
        let response =
            shard.map(|shard| shard.submit_in(Some(transaction), request.into_command()));

        async move {
            match response {
                Some(response) => R::response(response.await),
                None => Err(ErrorCode::NotCoordinator),
            }
        }
    }

    /// Ends a producer's transaction in a partition: its pending offsets are committed or
    /// discarded.
    pub fn end_transaction(
        &self,
        partition: i32,
        marker: TxnMarker,
    ) -> impl Future<Output = Result<(), ErrorCode>> + Send + use<> {
        let shard = self.shards.get(partition);
        let ended = shard.map(|shard| shard.end_transaction(marker));

        async move {
            match ended {
                Some(ended) => ended.await,
                None => Err(ErrorCode::NotCoordinator),
            }
        }
    }

    /// Returns the partitions that this node coordinates, including partitions that are still
    /// loading.
    pub fn led_partitions(&self) -> Vec<i32> {
        self.shards.led()
    }

    /// Returns the durations of the partition loads that have ended within `window`.
    pub fn load_times(&self, window: Duration) -> Vec<Duration> {
        self.shards.load_times(window)
    }

    /// Loads the partitions that this node now leads, unloads the others, deletes the offsets of
    /// deleted topics, and sends topic and setting changes to the groups. Runs after the replica
    /// manager has applied the same change.
    pub fn apply(self: &Arc<Self>, image: &Image, delta: &Delta, replicas: &ReplicaManager) {
        let deleted: Vec<(Uuid, String)> = delta
            .deleted_topics
            .values()
            .map(|topic| (topic.id, topic.name.to_string()))
            .collect();
        if !deleted.is_empty() {
            self.submit_to_all(&Command::TopicsDeleted(deleted));
        }

        // The existing shards get the changes. Shards that open below get the complete state, which
        // already includes them.
        let mut metadata = self.metadata.lock();
        let changes = metadata.apply(image, delta, &replicas.config());
        self.notify_shards(changes);

        self.shards.apply(image, delta, replicas, |partition, _| {
            self.open(partition, &metadata)
        });
    }

    /// Advances the timers of all shards, for tests.
    pub fn advance_timers(&self, by: Duration) {
        self.shards.for_each(|shard| shard.advance_timers(by));
    }

    /// Closes all shards; waiting callers get NOT_COORDINATOR.
    pub fn close(&self) {
        self.shards.close();
    }

    /// Replaces a shard that has panicked or is outdated.
    fn reload(self: &Arc<Self>, index: i32) {
        let metadata = self.metadata.lock();
        self.shards
            .reload(index, |partition, _| self.open(partition, &metadata));
    }

    /// Starts the shard of a partition, and its worker for regular expressions.
    fn open(
        self: &Arc<Self>,
        partition: Arc<Partition>,
        metadata: &MetadataView,
    ) -> ShardHandle<GroupShard> {
        let index = partition.name().partition;
        let options = LoopOptions {
            name: partition.name().to_string().into(),
            clock: self.clock.clone(),
            codec: self.options.codec,
            commit_timeout: self.options.commit_timeout,
            load_buffer_bytes: self.options.load_buffer_bytes,
        };

        let coordinator = Arc::downgrade(self);
        let reload = move || {
            if let Some(coordinator) = coordinator.upgrade() {
                coordinator.reload(index);
            }
        };

        let log = PartitionLog::new(partition, self.clock.clone(), self.runtime.clone());
        let task = self.shards.latest_task(index);
        // The settings of consumer, streams and share groups (`managed`) can change at runtime, so
        // the current values replace those from the startup.
        let config = Arc::new(GroupConfig {
            managed: Arc::new(metadata.managed.clone()),
            ..GroupConfig::clone(&self.options.groups)
        });
        let new_machine = move || GroupShard::new(config.clone());
        let handle = ShardHandle::open(new_machine, log, &task, options, &self.runtime, reload);

        // No other caller can access the shard yet, so the metadata comes before all other
        // commands.
        for command in metadata.full_state(|group| self.partition_for(group) == index) {
            handle.notify(command);
        }

        let worker = RegexWorker {
            shard: handle.clone(),
            threads: self.regex_threads.clone(),
        };
        self.runtime.spawn(critical("regex worker", worker.run()));
        handle
    }

    fn notify_shards(&self, changes: MetadataChanges) {
        for command in &changes.all {
            self.submit_to_all(command);
        }

        for (group, command) in changes.groups {
            if let Some(shard) = self.shards.get(self.partition_for(&group)) {
                shard.notify(command);
            }
        }
    }

    fn submit_to_all(&self, command: &Command) {
        self.shards.for_each(|shard| shard.notify(command.clone()));
    }
}

/// Deletes expired offsets at intervals, until the coordinator is dropped.
async fn expire_regularly(coordinator: Weak<GroupCoordinator>, interval: Duration) {
    loop {
        tokio::time::sleep(interval).await;
        let Some(coordinator) = coordinator.upgrade() else {
            return;
        };
        coordinator.submit_to_all(&Command::ExpireOffsets);
    }
}
