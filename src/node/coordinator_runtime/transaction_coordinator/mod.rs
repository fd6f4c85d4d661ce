//! Transaction coordinator of this node: one shard per partition of `__transaction_state` that the
//! node leads, and the I/O that the state machines cannot do themselves.
//!
//! A *shard* is the state machine of one partition, together with the task that runs it. It
//! receives requests and notifications as *commands* in a queue.
//!
//! Each shard has a `worker`, which waits for work from the machine: markers to write to the
//! partitions of a committed or aborted transaction ([`markers`]), or a producer id to allocate.
//! The result is returned to the machine as a command. Workers keep no state: a newly loaded shard
//! requests all unfinished work again. `verifier` handles requests of partition leaders that verify
//! a transaction before they append to it. If there are other brokers, [`cluster`] sends markers
//! and verification requests to them.

pub mod cluster;
pub mod markers;
#[cfg(test)]
mod tests;
mod verifier;
mod worker;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicI16, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use arc_swap::ArcSwap;
use futures::FutureExt;
use futures::future::Either;
use ottla_base::{Clock, ErrorCode};
use ottla_config::{Key, Settings, keys};
use ottla_coordinator::request::{DescribeTransaction, Request};
use ottla_coordinator::transaction::command::{
    Description, EndTransaction, InitProducerId, ListTransactions,
};
use ottla_coordinator::transaction::{Command, Response, TransactionConfig, TransactionShard};
use ottla_kraft::producer_ids::ProducerIds;
use ottla_metadata::features::TRANSACTION_VERSION;
use ottla_metadata::{Delta, Image};
use ottla_replica::{Partition, ReplicaManager};
use ottla_storage::batch::Codec;
use ottla_tasks::critical;
use tokio::runtime::Handle;
use tracing::warn;

use super::coordinator_loop::partition_log::PartitionLog;
use super::coordinator_loop::shards::Shards;
use super::coordinator_loop::{LoopOptions, ShardHandle};
use super::group_coordinator::internal_topics::TRANSACTION_STATE;
use markers::MarkerSender;
use worker::Worker;

/// Settings of the coordinator. They cannot change at runtime.
#[derive(Clone)]
pub struct TransactionOptions {
    pub node_id: i32,
    pub transactions: Arc<TransactionConfig>,
    /// Partition count of `__transaction_state` until the topic exists.
    pub partitions: i32,
    pub commit_timeout: Duration,
    pub load_buffer_bytes: usize,
    /// Interval at which expired transactional ids are removed.
    pub expiry_interval: Duration,
}

impl TransactionOptions {
    pub fn new(node_id: i32, config: &impl Settings) -> Self {
        let millis =
            |key: Key<i32>| Duration::from_millis(u64::try_from(config.get(key)).unwrap_or(0));
        let abort_interval = keys::TRANSACTION_ABORT_TIMED_OUT_TRANSACTION_CLEANUP_INTERVAL_MS;
        let concurrent_wait_ms = config.get(keys::ADD_PARTITIONS_TO_TXN_RETRY_BACKOFF_MAX_MS);
        let transactions = TransactionConfig {
            max_timeout_ms: config.get(keys::TRANSACTION_MAX_TIMEOUT_MS),
            id_expiration_ms: config.get(keys::TRANSACTIONAL_ID_EXPIRATION_MS).into(),
            abort_interval_ms: config.get(abort_interval).into(),
            two_phase_commit: config.get(keys::TRANSACTION_TWO_PHASE_COMMIT_ENABLE),
            concurrent_transactions_wait_ms: concurrent_wait_ms.into(),
            ..TransactionConfig::default()
        };

        let load_buffer_bytes = config.get(keys::TRANSACTION_STATE_LOG_LOAD_BUFFER_SIZE);
        Self {
            node_id,
            transactions: Arc::new(transactions),
            partitions: config.get(keys::TRANSACTION_STATE_LOG_NUM_PARTITIONS),
            commit_timeout: millis(keys::REQUEST_TIMEOUT_MS),
            load_buffer_bytes: usize::try_from(load_buffer_bytes).unwrap_or(0),
            expiry_interval: millis(
                keys::TRANSACTION_REMOVE_EXPIRED_TRANSACTION_CLEANUP_INTERVAL_MS,
            ),
        }
    }
}

/// Routes transaction requests and metadata changes to the shards of `__transaction_state`.
pub struct TransactionCoordinator {
    options: TransactionOptions,
    clock: Arc<dyn Clock>,
    runtime: Handle,
    shards: Shards<TransactionShard>,

    producer_ids: Arc<ProducerIds>,
    markers: Arc<dyn MarkerSender>,
    /// Cluster metadata, used to send the markers.
    image: ArcSwap<Image>,
    /// Finalized level of `transaction.version`.
    version: AtomicI16,
}

impl TransactionCoordinator {
    /// Creates a coordinator without partitions; the first [`TransactionCoordinator::apply`] adds
    /// them.
    pub fn new(
        options: TransactionOptions,
        clock: Arc<dyn Clock>,
        runtime: Handle,
        producer_ids: Arc<ProducerIds>,
        markers: Arc<dyn MarkerSender>,
    ) -> Arc<Self> {
        let interval = options.expiry_interval;
        let coordinator = Arc::new(Self {
            shards: Shards::new(TRANSACTION_STATE, options.node_id, options.partitions),
            options,
            clock,
            runtime,
            producer_ids,
            markers,
            image: ArcSwap::from_pointee(Image::empty()),
            version: AtomicI16::new(0),
        });

        let expiration = expire_regularly(Arc::downgrade(&coordinator), interval);
        coordinator
            .runtime
            .spawn(critical("transactional id expiration", expiration));
        coordinator
    }

    /// Returns the producer id and epoch.
    pub async fn init_producer_id(&self, request: InitProducerId) -> Result<(i64, i16), ErrorCode> {
        // An invalid timeout is rejected even by a node that does not coordinate the id.
        self.options.transactions.timeout_ms(&request)?;

        let partition = self.shards.partition_for(&request.transactional_id);
        let with_id = |fresh_producer_id| InitProducerId {
            fresh_producer_id,
            ..request.clone()
        };
        self.submit_with_producer_id(partition, with_id).await
    }

    /// Returns the producer id and epoch for the next transaction; -1 if the producer keeps its
    /// current ones.
    pub async fn end_transaction(&self, request: EndTransaction) -> Result<(i64, i16), ErrorCode> {
        if request.transactional_id.is_empty() {
            return Err(ErrorCode::InvalidRequest);
        }

        let partition = self.shards.partition_for(&request.transactional_id);
        let with_id = |fresh_producer_id| EndTransaction {
            fresh_producer_id,
            ..request.clone()
        };
        self.submit_with_producer_id(partition, with_id).await
    }

    /// First submits the command without a new producer id, so that no ids are wasted. The state
    /// machine needs one only for a new transactional id or when the epochs are exhausted, and
    /// cannot allocate it itself. The command is then submitted again with a new id.
    async fn submit_with_producer_id<R: Request<Command, Response>>(
        &self,
        partition: i32,
        with_id: impl Fn(Option<i64>) -> R,
    ) -> Result<R::Response, ErrorCode> {
        let command = with_id(None).into_command();
        match self.shards.submit(partition, command).await {
            Response::NeedsProducerId => {}
            response => return R::response(response),
        }

        let producer_id = self.producer_ids.next().await?;
        self.submit_to(partition, with_id(Some(producer_id))).await
    }

    /// Submits a command to the shard of a transactional id. It is in the queue when this returns.
    pub fn submit<R: Request<Command, Response>>(
        &self,
        transactional_id: &str,
        request: R,
    ) -> impl Future<Output = Result<R::Response, ErrorCode>> + Send + use<R> {
        if transactional_id.is_empty() {
            return Either::Left(std::future::ready(Err(ErrorCode::InvalidRequest)));
        }

        Either::Right(self.submit_to(self.shards.partition_for(transactional_id), request))
    }

    /// Like [`Self::submit`], for a partition of `__transaction_state`.
    pub fn submit_to<R: Request<Command, Response>>(
        &self,
        partition: i32,
        request: R,
    ) -> impl Future<Output = Result<R::Response, ErrorCode>> + Send + use<R> {
        self.shards
            .submit(partition, request.into_command())
            .map(R::response)
    }

    /// Describes the transactional ids of these producers. Fails unless this node has loaded all
    /// partitions of `__transaction_state`.
    pub async fn describe_producers(
        &self,
        producer_ids: BTreeSet<i64>,
    ) -> Result<Vec<Description>, ErrorCode> {
        let image = self.image.load_full();
        let Some(topic) = image.topics.by_name(TRANSACTION_STATE) else {
            return Err(ErrorCode::CoordinatorNotAvailable);
        };
        let partitions = topic.partitions.len();

        // No states and a negative duration disable those two filters.
        let filters = Arc::new(ListTransactions {
            states: BTreeSet::new(),
            producer_ids,
            duration_ms: -1,
        });

        let mut described = Vec::new();
        for partition in (0..).take(partitions) {
            for listed in self.submit_to(partition, filters.clone()).await? {
                let request = DescribeTransaction(listed.transactional_id);
                described.push(self.submit_to(partition, request).await?);
            }
        }
        Ok(described)
    }

    /// Raises the stored producer epochs above those that the partitions have seen. `used` contains
    /// the latest epoch in the partitions, by producer id.
    ///
    /// If `__transaction_state` has lost its last records, the coordinator would assign epochs that
    /// are already used, and partitions reject writes with an older epoch than their latest. Each
    /// affected producer is therefore fenced repeatedly, until its epoch is a new one.
    pub async fn skip_epochs(&self, used: &BTreeMap<i64, i16>) -> Result<(), ErrorCode> {
        let producer_ids = used.keys().copied().collect();
        for stored in self.describe_producers(producer_ids).await? {
            let used_epoch = match used.get(&stored.producer_id) {
                Some(&epoch) if epoch > stored.producer_epoch => epoch,
                // The stored epoch is not behind, so the next one is unused.
                _ => continue,
            };
            warn!(
                transactional_id = stored.transactional_id,
                stored_epoch = stored.producer_epoch,
                used_epoch,
                "transaction coordinator has lost producer epochs; skipping them"
            );

            // Each fence bumps the epoch, or assigns a new producer id when the epochs are
            // exhausted.
            loop {
                let (producer_id, epoch) = self.fence(&stored.transactional_id).await?;
                if producer_id != stored.producer_id || epoch > used_epoch {
                    break;
                }
            }
        }
        Ok(())
    }

    /// Fences the producer of a transactional id, and returns the new producer id and epoch. If a
    /// transaction is open, it starts the abort and fails with CONCURRENT_TRANSACTIONS.
    pub async fn fence(&self, transactional_id: &str) -> Result<(i64, i16), ErrorCode> {
        // The request needs a valid timeout, but no transaction runs with it: the next producer
        // sets its own.
        let request = InitProducerId {
            transactional_id: transactional_id.to_owned(),
            timeout_ms: 1,
            ..InitProducerId::default()
        };
        self.init_producer_id(request).await
    }

    /// Returns the partition of `__transaction_state` that stores a transactional id.
    pub fn partition_for(&self, transactional_id: &str) -> i32 {
        self.shards.partition_for(transactional_id)
    }

    /// Returns the broker that currently coordinates a transactional id, if there is one.
    fn broker_for(&self, transactional_id: &str) -> Option<i32> {
        let partition = self.shards.partition_for(transactional_id);
        let image = self.image.load();
        let state = image.partition(TRANSACTION_STATE, partition)?;
        state.has_leader().then_some(state.leader)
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

    /// Applies metadata changes: changed leaders and the finalized transaction version. Runs after
    /// the replica manager has applied the same change.
    pub fn apply(self: &Arc<Self>, image: &Arc<Image>, delta: &Delta, replicas: &ReplicaManager) {
        self.image.store(image.clone());

        let version = image.features.level(TRANSACTION_VERSION);
        if self.version.swap(version, Ordering::Relaxed) != version {
            self.shards
                .for_each(|shard| shard.notify(Command::SetVersion(version)));
        }

        self.shards
            .apply(image, delta, replicas, |partition, leader_epoch| {
                self.open(partition, leader_epoch, version)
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
        self.shards.reload(index, |partition, leader_epoch| {
            let version = self.version.load(Ordering::Relaxed);
            self.open(partition, leader_epoch, version)
        });
    }

    /// Starts the shard of a partition, and its worker.
    fn open(
        self: &Arc<Self>,
        partition: Arc<Partition>,
        leader_epoch: i32,
        version: i16,
    ) -> ShardHandle<TransactionShard> {
        let options = LoopOptions {
            name: partition.name().to_string().into(),
            clock: self.clock.clone(),
            codec: Codec::None,
            commit_timeout: self.options.commit_timeout,
            load_buffer_bytes: self.options.load_buffer_bytes,
        };

        // The state machine guards against different failures with and without replicas. With them,
        // another broker may already be the coordinator. Without them, a power failure may have
        // removed the last records.
        let index = partition.name().partition;
        let image = self.image.load();
        let state = image.partition(TRANSACTION_STATE, index);
        let is_replicated = state.is_some_and(|state| state.replicas.len() > 1);
        let config = self.options.transactions.clone();
        let new_machine = move || {
            TransactionShard::new(config.clone(), leader_epoch, version).replicated(is_replicated)
        };

        let coordinator = Arc::downgrade(self);
        let reload = move || {
            if let Some(coordinator) = coordinator.upgrade() {
                coordinator.reload(index);
            }
        };

        let log = PartitionLog::new(partition, self.clock.clone(), self.runtime.clone());
        let task = self.shards.latest_task(index);
        let handle = ShardHandle::open(new_machine, log, &task, options, &self.runtime, reload);

        let worker = Worker {
            shard: handle.clone(),
            producer_ids: self.producer_ids.clone(),
            markers: self.markers.clone(),
        };
        self.runtime
            .spawn(critical("transaction worker", worker.run()));
        handle
    }
}

/// Removes expired transactional ids at intervals, until the coordinator is dropped.
async fn expire_regularly(coordinator: Weak<TransactionCoordinator>, interval: Duration) {
    loop {
        tokio::time::sleep(interval).await;
        let Some(coordinator) = coordinator.upgrade() else {
            return;
        };
        coordinator
            .shards
            .for_each(|shard| shard.notify(Command::ExpireIds));
    }
}
