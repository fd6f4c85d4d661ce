//! Replication between this node and other brokers.
//!
//! ```text
//! As a follower:
//!   metadata -> Partition::apply -> fetchers -> fetcher of the leader -> Partition::append_fetched
//! As the leader:
//!   Partition -> isr_changes -> AlterPartition to the controller -> Partition::handle_isr_response
//! ```
//!
//! Only the partition stores which leader it follows. A fetcher compares that with its own leader
//! after each response for the partition, and at intervals. It drops partitions that follow a
//! different leader, so fetchers need not be stopped explicitly.
//!
//! This module also starts the *repairs*, which replace damaged batches of local logs with those of
//! other replicas and use the same clients.
//!
//! Reading order: `fetchers` (one or more for each leader), `fetcher` (the fetch loop), `schedule`
//! (the partitions of the next request), `reconciliation` (followers of compacted topics that have
//! missed records), `isr_changes` (requests to the controller), `throttle` (rate limits), `moves`
//! (replicas that the balancer, which evens out the load of the brokers, adds).

mod fetcher;
pub(super) mod fetchers;
mod isr_changes;
pub(super) mod moves;
mod reconciliation;
mod schedule;
#[cfg(test)]
mod tests;
pub(crate) mod throttle;

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use ottla_base::{ErrorCode, TopicIdPartition, TopicPartition};
use ottla_config::{EffectiveConfig, Settings, keys};
use ottla_metadata::controller::{AlterPartition, AlterPartitionResult};
use ottla_metadata::image::Endpoint;
use ottla_peers::PeerError;
use ottla_peers::fetch::{Fetch, Fetched};
use ottla_peers::fetch_session::FollowedPeer;
use ottla_peers::list_offsets::OffsetSpec;
use ottla_tasks::critical;
use tokio::task::JoinHandle;

use super::ReplicaManager;
use crate::repair::Repairs;
use fetchers::Fetchers;
pub(crate) use reconciliation::TOMBSTONES_RETAINED_MS;

/// Timeout of an offset request.
const RESPONSE_WAIT_MAX: Duration = Duration::from_secs(30);

/// Client of a fetcher for its leader.
pub trait Leader: Send + Sync {
    /// Sends a request of the fetch session. `fetch` has the new and changed partitions, and
    /// `removed` those that leave the session. The timeout `limit` must include the time for which
    /// the leader may wait for records.
    fn fetch(
        &self,
        fetch: Fetch,
        removed: Vec<TopicIdPartition>,
        limit: Duration,
    ) -> BoxFuture<'_, Result<Fetched, PeerError>>;

    /// Sends a full request, which does not affect the fetch session. The default is only correct
    /// for implementations that keep no session.
    fn fetch_without_session(
        &self,
        fetch: Fetch,
        limit: Duration,
    ) -> BoxFuture<'_, Result<Fetched, PeerError>> {
        self.fetch(fetch, Vec::new(), limit)
    }

    /// Requests the start or end offset of the leader's log. The outer error is a failure of the
    /// request, and the inner one is the leader's error for the partition.
    fn offset(
        &self,
        request: OffsetQuery,
    ) -> BoxFuture<'_, Result<Result<i64, ErrorCode>, PeerError>>;

    /// Closes the connection. The request in flight fails, and the next one opens a new connection.
    /// Returns false if there is none, or if it is still being opened.
    fn disconnect(&self) -> bool;
}

/// Parameters of [`Leader::offset`].
pub struct OffsetQuery {
    pub replica_id: i32,
    pub partition: TopicPartition,
    pub leader_epoch: i32,
    pub spec: OffsetSpec,
}

impl Leader for FollowedPeer {
    fn fetch(
        &self,
        fetch: Fetch,
        removed: Vec<TopicIdPartition>,
        limit: Duration,
    ) -> BoxFuture<'_, Result<Fetched, PeerError>> {
        Box::pin(async move { FollowedPeer::fetch(self, &fetch, &removed, limit).await })
    }

    fn fetch_without_session(
        &self,
        fetch: Fetch,
        limit: Duration,
    ) -> BoxFuture<'_, Result<Fetched, PeerError>> {
        Box::pin(async move { self.peer.fetch_without_session(&fetch, limit).await })
    }

    fn offset(
        &self,
        request: OffsetQuery,
    ) -> BoxFuture<'_, Result<Result<i64, ErrorCode>, PeerError>> {
        Box::pin(async move {
            let OffsetQuery {
                replica_id,
                partition,
                leader_epoch,
                spec,
            } = request;

            let response = self.peer.list_offset(
                replica_id,
                &partition,
                leader_epoch,
                spec,
                RESPONSE_WAIT_MAX,
            );
            Ok(response.await?.map(|(offset, _)| offset))
        })
    }

    fn disconnect(&self) -> bool {
        self.peer.disconnect()
    }
}

/// Creates a client for the broker at an endpoint. It does not connect before the first request.
pub type Connect = Arc<dyn Fn(&Endpoint) -> Arc<dyn Leader> + Send + Sync>;

/// Client for the controller, which alone changes ISRs.
pub trait IsrController: Send + Sync {
    /// Returns one result for each change, in the same order. An error applies to the whole
    /// request.
    fn alter_partitions(
        &self,
        broker_epoch: i64,
        changes: Vec<AlterPartition>,
    ) -> BoxFuture<'_, Result<Vec<AlterPartitionResult>, ErrorCode>>;
}

/// Clients for the other nodes.
pub struct PeerClients {
    pub connect: Connect,
    pub controller: Arc<dyn IsrController>,
}

/// Running replication tasks of a node.
pub struct Replication {
    fetchers: Arc<Fetchers>,
    tasks: Vec<JoinHandle<()>>,
}

impl Replication {
    /// Starts replication. Must be called once, on a runtime, before the manager receives its first
    /// image.
    pub fn start(manager: &Arc<ReplicaManager>, clients: PeerClients) -> Self {
        let settings = FetchSettings::of(&manager.config());
        let repairs = Repairs::run(
            manager.clone(),
            clients.connect.clone(),
            settings.listener.clone(),
        );

        let fetchers = Fetchers::new(
            manager.cluster.clone(),
            manager.dirs.clone(),
            clients.connect,
            settings,
        );
        let fetchers = manager.fetchers.get_or_init(|| fetchers).clone();

        let send_isr_changes = isr_changes::run(manager.cluster.clone(), clients.controller);
        let check_followers = isr_changes::watch(manager.clone());
        let tasks = vec![
            tokio::spawn(critical("ISR changes", send_isr_changes)),
            tokio::spawn(critical("ISR expiration", check_followers)),
            tokio::spawn(critical("repairs", repairs)),
        ];

        Self { fetchers, tasks }
    }

    /// Stops fetching. Data that was already received may still be written; closed logs reject it.
    pub fn stop(&self) {
        self.fetchers.stop();
        for task in &self.tasks {
            task.abort();
        }
    }
}

/// Fetch settings of followers, from `replica.fetch.*`. They do not change while the process runs.
#[derive(Clone, Debug)]
struct FetchSettings {
    /// Listener for connections between brokers, `inter.broker.listener.name`.
    listener: String,
    /// Initial number of fetchers per leader, `num.replica.fetchers`.
    fetchers: i32,
    max_wait_ms: i32,
    min_bytes: i32,
    /// Limit for a whole response, `replica.fetch.response.max.bytes`.
    max_bytes: i32,
    /// Limit for each partition, `replica.fetch.max.bytes`.
    partition_max_bytes: i32,
    backoff: Duration,
    /// Timeout of a request, `replica.socket.timeout.ms`.
    response_wait_max: Duration,
}

impl FetchSettings {
    fn of(config: &EffectiveConfig) -> Self {
        let duration =
            |key| Duration::from_millis(u64::try_from(config.get::<i32>(key)).unwrap_or(0));

        Self {
            listener: config.node().listeners.inter_broker.clone(),
            fetchers: config.get(keys::NUM_REPLICA_FETCHERS),
            max_wait_ms: config.get(keys::REPLICA_FETCH_WAIT_MAX_MS),
            min_bytes: config.get(keys::REPLICA_FETCH_MIN_BYTES),
            max_bytes: config.get(keys::REPLICA_FETCH_RESPONSE_MAX_BYTES),
            partition_max_bytes: config.get(keys::REPLICA_FETCH_MAX_BYTES),
            backoff: duration(keys::REPLICA_FETCH_BACKOFF_MS),
            response_wait_max: duration(keys::REPLICA_SOCKET_TIMEOUT_MS),
        }
    }
}
