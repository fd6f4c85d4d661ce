//! Cluster metadata, and routing of requests to brokers, coordinators and the controller.
//!
//! [`Client`] caches the list of nodes and keeps the connections to them. [`Client::any`],
//! [`Client::broker`] and [`Client::controller`] send a request without retrying it. The other
//! modules of this crate add their operations to [`Client`], and wrap these calls in
//! [`Client::retry`].
//!
//! A `Peer` is the connection to one node, and `BrokerPeers` keeps one of them for each node id. A
//! *pinned* client uses one fixed broker for all requests that are not for a particular node.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use kafka_protocol::messages::describe_cluster_response::DescribeClusterBroker;
use kafka_protocol::messages::{
    BrokerId, DescribeClusterRequest, DescribeClusterResponse, FindCoordinatorRequest,
    FindCoordinatorResponse, MetadataRequest, UnregisterBrokerRequest,
};
use ottla_base::{ErrorCode, Uuid};
use ottla_config::Address;
use ottla_peers::brokers::BrokerPeers;
use ottla_peers::{Peer, PeerError};
use ottla_wire::private_fields::{TAG, decode_incarnations};
use ottla_wire::{PeerRequest, WireError};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use crate::settings::Endpoints;
use crate::versions::AtLeast;
use crate::{ClientError, ClientSettings, check, millis, non_negative, text};

/// Initial and maximum time between two attempts, like the defaults of `retry.backoff.ms` and
/// `retry.backoff.max.ms`.
const RETRY_BACKOFF_MIN: Duration = Duration::from_millis(100);
const RETRY_BACKOFF_MAX: Duration = Duration::from_secs(1);
/// Timeout of the request that shows whether a broker is running.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
/// Endpoint type of controllers in DescribeCluster (KIP-919).
const CONTROLLER_ENDPOINT: i8 = 2;
/// First version of DescribeCluster that has an endpoint type.
const ENDPOINT_TYPE_SINCE: i16 = 1;
/// First version of DescribeCluster that can include fenced brokers.
const FENCED_BROKERS_SINCE: i16 = 2;
/// First version of FindCoordinator that has a list of keys.
const KEY_LIST_SINCE: i16 = 4;

/// A broker, or a controller if the client is connected to controllers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Node {
    pub id: i32,
    pub address: Address,
    pub rack: Option<String>,
}

/// Snapshot of the cluster metadata.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Cluster {
    /// `None` if the cluster is older than Kafka 0.10.1.
    pub id: Option<String>,
    pub nodes: BTreeMap<i32, Node>,
    /// Node to which controller requests are sent. With KRaft, this is an arbitrary broker, which
    /// forwards them.
    pub controller: Option<i32>,
}

/// Type of a coordinator. The discriminants are the key types of FindCoordinator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CoordinatorKind {
    Group = 0,
    Transaction = 1,
}

/// Client for one cluster. Requests can be sent concurrently.
pub struct Client {
    settings: ClientSettings,

    /// Connections for all requests that do not use `controller_peers`.
    peers: Arc<BrokerPeers>,
    /// Separate connections for controller requests. While there is no active controller, a broker
    /// cannot answer a forwarded request, which blocks all later requests on the same connection.
    controller_peers: Arc<BrokerPeers>,
    /// Node that answered the last call of [`Self::any`]. The next call tries this node first.
    responsive: Arc<Mutex<Option<Arc<Peer>>>>,

    /// Cached metadata. Clients from `without_retries` share it. A refresh replaces the inner
    /// `Arc`, so that callers can keep a snapshot without holding the lock.
    cluster: Arc<Mutex<Arc<Cluster>>>,
    /// Time of the last refresh of `cluster`. `None` if a node has been unreachable since then.
    refreshed_at: Mutex<Option<Instant>>,
}

impl Client {
    /// Connects to a bootstrap server and fetches the cluster metadata. Retries until the API
    /// timeout expires.
    pub async fn connect(settings: ClientSettings) -> Result<Self, ClientError> {
        let limit = settings.api_timeout;
        Self::connect_within(settings, limit, |_| {}).await
    }

    /// Like [`Self::connect`], but retries for at most `limit`. Calls `on_failure` after each
    /// failed attempt.
    pub async fn connect_within(
        settings: ClientSettings,
        limit: Duration,
        mut on_failure: impl FnMut(&ClientError),
    ) -> Result<Self, ClientError> {
        let client = Self::new(settings);
        let mut retries = Retries::new(limit);

        while let Err(error) = client.refresh().await {
            on_failure(&error);
            retries.wait(error).await?;
        }

        Ok(client)
    }

    /// Creates a client that has no connections and no metadata yet.
    pub(crate) fn new(settings: ClientSettings) -> Self {
        Self {
            peers: Arc::new(BrokerPeers::new(settings.peer.clone())),
            controller_peers: Arc::new(BrokerPeers::new(settings.peer.clone())),
            responsive: Arc::default(),
            cluster: Arc::default(),
            refreshed_at: Mutex::default(),
            settings,
        }
    }

    /// Returns a client on the same connections that does not retry, and waits at most `limit` for
    /// a response.
    pub fn without_retries(&self, limit: Duration) -> Self {
        Self {
            settings: ClientSettings {
                request_timeout: limit,
                api_timeout: Duration::ZERO,
                ..self.settings.clone()
            },
            peers: self.peers.clone(),
            controller_peers: self.controller_peers.clone(),
            responsive: self.responsive.clone(),
            cluster: self.cluster.clone(),
            refreshed_at: Mutex::new(*self.refreshed_at.lock()),
        }
    }

    /// Pins the client to `node`: controller requests, and requests that any broker can serve, go
    /// only to that node. Brokers apply metadata changes at different times, so a response from a
    /// second broker could be older than an earlier response from the first.
    ///
    /// Has no effect on a client that is already pinned, such as a client inside a broker.
    pub fn pinned_to(mut self, node: &Node) -> Self {
        if self.settings.pinned_broker.is_none() {
            self.settings.pinned_broker = Some(node.id);
            self.settings.bootstrap = vec![node.address.clone()];
            self.responsive = Arc::default();
        }
        self
    }

    /// Returns the broker of [`Self::pinned_to`], or the one in whose process this client runs.
    pub fn pinned_broker(&self) -> Option<i32> {
        self.settings.pinned_broker
    }

    pub fn settings(&self) -> &ClientSettings {
        &self.settings
    }

    /// Returns `request.timeout.ms`, for the timeout field of a request.
    pub(crate) fn request_timeout_ms(&self) -> i32 {
        millis(self.settings.request_timeout)
    }

    /// Returns the cached cluster metadata.
    pub fn cluster(&self) -> Arc<Cluster> {
        self.cluster.lock().clone()
    }

    /// Returns the cluster metadata. Refreshes it first if it is older than `metadata.max.age.ms`
    /// or a node has been unreachable. Falls back to the cached metadata if the refresh fails.
    pub async fn current_cluster(&self) -> Arc<Cluster> {
        let refreshed_at = *self.refreshed_at.lock();
        let is_stale = refreshed_at.is_none_or(|at| at.elapsed() >= self.settings.metadata_age);
        if is_stale {
            let _ = self.refresh().await;
        }
        self.cluster()
    }

    /// Converts the error of a request to a node. If the node is unreachable, marks the cluster
    /// metadata as stale, because the node may have a new address.
    pub(crate) fn node_failed(&self, error: PeerError) -> ClientError {
        if error.is_unreachable() {
            *self.refreshed_at.lock() = None;
        }
        error.into()
    }

    /// Fetches the cluster metadata and updates the cache.
    pub async fn refresh(&self) -> Result<Arc<Cluster>, ClientError> {
        let cluster = match self.settings.endpoints {
            Endpoints::Brokers => self.fetch_brokers().await?,
            Endpoints::Controllers => self.fetch_controllers().await?,
        };
        let cluster = Arc::new(cluster);

        *self.cluster.lock() = cluster.clone();
        *self.refreshed_at.lock() = Some(Instant::now());
        Ok(cluster)
    }

    /// Retries an operation after retriable errors, until the API timeout expires.
    ///
    /// Pass `|| async { .. }`. The compiler cannot prove that the future of an `async ||` closure
    /// is `Send`.
    pub async fn retry<T, F: Future<Output = Result<T, ClientError>>>(
        &self,
        attempt: impl FnMut() -> F,
    ) -> Result<T, ClientError> {
        self.retry_for(self.settings.api_timeout, attempt).await
    }

    /// Like [`Self::retry`], but retries for at most `limit`.
    pub async fn retry_for<T, F: Future<Output = Result<T, ClientError>>>(
        &self,
        limit: Duration,
        mut attempt: impl FnMut() -> F,
    ) -> Result<T, ClientError> {
        let mut retries = Retries::new(limit);
        loop {
            match attempt().await {
                Ok(value) => return Ok(value),
                Err(error) => self.prepare_retry(&mut retries, error).await?,
            }
        }
    }

    /// Waits for the backoff after a failed attempt, and looks up the controller if it has moved.
    /// Fails if the operation cannot be retried.
    pub(crate) async fn prepare_retry(
        &self,
        retries: &mut Retries,
        error: ClientError,
    ) -> Result<(), ClientError> {
        let has_controller_moved = error.code() == Some(ErrorCode::NotController);
        retries.wait(error).await?;

        if has_controller_moved {
            // If the refresh fails, the next attempt goes to the old controller and leads back
            // here.
            let _ = self.refresh().await;
        }
        Ok(())
    }

    /// Returns the connections to all bootstrap servers and known nodes. The node that answered
    /// last comes first, because the others may be down, and each would delay a request until the
    /// connection times out. A pinned client only has the connection to its broker.
    fn all_peers(&self) -> Vec<Arc<Peer>> {
        if let Some((_, peer)) = self.pinned_peer() {
            return vec![peer];
        }

        let cluster = self.cluster();
        let mut peers = Vec::new();
        for (index, address) in self.settings.bootstrap.iter().enumerate() {
            // Bootstrap servers get negative ids, which cannot collide with broker ids.
            let id = -1 - index as i32;
            peers.push(self.peers.at(id, address.clone()));
        }
        peers.extend(cluster.nodes.values().map(|node| self.peer(node)));

        if let Some(responsive) = &*self.responsive.lock() {
            // `false` sorts first, and the stable sort keeps the order of the other peers.
            peers.sort_by_key(|peer| !Arc::ptr_eq(peer, responsive));
        }
        peers
    }

    /// Returns the id of the pinned broker and the connection to it, if the client is pinned.
    /// [`Self::any`] and [`Self::controller`] share this connection.
    fn pinned_peer(&self) -> Option<(i32, Arc<Peer>)> {
        let id = self.settings.pinned_broker?;
        // The pinned broker is the only bootstrap server.
        let address = self.settings.bootstrap.first()?;
        Some((id, self.controller_peers.at(id, address.clone())))
    }

    /// Sends a request to the first reachable node.
    pub async fn any<R: PeerRequest>(&self, request: &R) -> Result<R::Response, ClientError> {
        let mut last_error = None;
        for peer in self.all_peers() {
            match peer.call(request, self.settings.request_timeout).await {
                Err(error) if error.is_unreachable() => last_error = Some(error),
                // Any other error, such as a rejected login, ends the search, because the node was
                // reached.
                response => {
                    *self.responsive.lock() = Some(peer);
                    return Ok(response?);
                }
            }
        }

        match last_error {
            Some(error) => Err(error.into()),
            // The client knows no address at all. That case has no error variant of its own.
            None => Err(ClientError::NoController),
        }
    }

    /// Sends a request to one broker.
    pub async fn broker<R: PeerRequest>(
        &self,
        id: i32,
        request: &R,
    ) -> Result<R::Response, ClientError> {
        self.broker_within(id, request, self.settings.request_timeout)
            .await
    }

    /// Like [`Self::broker`], with `limit` as the request timeout.
    pub async fn broker_within<R: PeerRequest>(
        &self,
        id: i32,
        request: &R,
        limit: Duration,
    ) -> Result<R::Response, ClientError> {
        let peer = self.broker_peer(id).await?;
        peer.call(request, limit)
            .await
            .map_err(|error| self.node_failed(error))
    }

    /// Returns the connection to one broker.
    pub(crate) async fn broker_peer(&self, id: i32) -> Result<Arc<Peer>, ClientError> {
        let node = self.node(id).await?;
        Ok(self.peer(&node))
    }

    /// Returns the node with this id, even if it joined the cluster after the last metadata
    /// refresh.
    pub(crate) async fn node(&self, id: i32) -> Result<Node, ClientError> {
        if let Some(node) = self.current_cluster().await.nodes.get(&id) {
            return Ok(node.clone());
        }

        // The cached metadata may be recent and still predate the start of the node.
        let cluster = self.refresh().await?;
        let node = cluster.nodes.get(&id).ok_or(ClientError::NoBroker(id))?;
        Ok(node.clone())
    }

    /// Sends a request to the controller, or to the broker that forwards it.
    pub async fn controller<R: PeerRequest>(
        &self,
        request: &R,
    ) -> Result<R::Response, ClientError> {
        let (id, peer) = self.controller_peer().await?;

        // As in Kafka's admin client, the API timeout also limits each request.
        let limit = match self.settings.api_timeout {
            // Zero only disables retries; see `without_retries`.
            Duration::ZERO => self.settings.request_timeout,
            limit => limit.min(self.settings.request_timeout),
        };

        match peer.call(request, limit).await {
            Ok(response) => Ok(response),
            Err(error) => Err(self.controller_failed(id, error).await),
        }
    }

    /// Returns the id of the node that receives controller requests, and the connection to it.
    async fn controller_peer(&self) -> Result<(i32, Arc<Peer>), ClientError> {
        if let Some(pinned) = self.pinned_peer() {
            return Ok(pinned);
        }

        let cached_id = self.cluster().controller;
        let id = match cached_id {
            Some(id) => id,
            None => {
                let cluster = self.refresh().await?;
                cluster.controller.ok_or(ClientError::NoController)?
            }
        };

        let node = self.node(id).await?;
        Ok((id, self.controller_peers.at(id, node.address)))
    }

    /// Handles a failed controller request: refreshes the metadata, so that the next attempt finds
    /// the new controller, and returns the error to report.
    async fn controller_failed(&self, id: i32, error: PeerError) -> ClientError {
        // A forwarded request also times out if the broker is running but no controller answers it.
        // A Metadata request, which the broker answers itself, distinguishes the two cases.
        let is_forwarded = self.settings.endpoints == Endpoints::Brokers;
        let is_timeout = matches!(error, PeerError::TimedOut { .. });
        let is_broker_running = is_forwarded && is_timeout && self.probe(id).await.is_ok();

        let _ = self.refresh().await;

        if is_broker_running {
            ClientError::NotForwarded(id)
        } else {
            error.into()
        }
    }

    /// Sends a Metadata request to a broker, which must answer it within [`PROBE_TIMEOUT`].
    async fn probe(&self, broker: i32) -> Result<(), ClientError> {
        self.broker_within(broker, &no_topics(), PROBE_TIMEOUT)
            .await?;
        Ok(())
    }

    /// Returns the id of the broker that coordinates a group or a transactional id.
    pub async fn coordinator(&self, kind: CoordinatorKind, key: &str) -> Result<i32, ClientError> {
        let response = self.any(&FindCoordinator { kind, key }).await?;

        // Newer versions return a list of coordinators, older ones a single one in top-level
        // fields.
        if let Some(coordinator) = response.coordinators.first() {
            check(coordinator.error_code, coordinator.error_message.as_ref())?;
            return Ok(coordinator.node_id.0);
        }

        check(response.error_code, response.error_message.as_ref())?;
        Ok(response.node_id.0)
    }

    fn peer(&self, node: &Node) -> Arc<Peer> {
        self.peers.at(node.id, node.address.clone())
    }

    async fn fetch_brokers(&self) -> Result<Cluster, ClientError> {
        let response = self.any(&no_topics()).await?;

        let nodes = response.brokers.iter().map(|broker| Node {
            id: broker.node_id.0,
            address: Address {
                host: broker.host.to_string(),
                port: broker.port as u16,
            },
            rack: broker.rack.as_ref().map(ToString::to_string),
        });
        Ok(Cluster {
            id: response.cluster_id.as_ref().map(ToString::to_string),
            nodes: nodes.map(|node| (node.id, node)).collect(),
            controller: non_negative(response.controller_id.0),
        })
    }

    async fn fetch_controllers(&self) -> Result<Cluster, ClientError> {
        let with_fenced = false;
        let response = self.describe_cluster(with_fenced).await?;

        let nodes = response.brokers.iter().map(described_node);
        Ok(Cluster {
            id: Some(response.cluster_id.to_string()),
            nodes: nodes.map(|node| (node.id, node)).collect(),
            controller: non_negative(response.controller_id.0),
        })
    }

    /// Returns each node and whether it is fenced, in response order. Fenced brokers are only
    /// included if `with_fenced` is set.
    pub async fn describe_nodes(
        &self,
        with_fenced: bool,
    ) -> Result<Vec<(Node, bool)>, ClientError> {
        let response = self.retry(|| self.describe_cluster(with_fenced)).await?;
        Ok(response
            .brokers
            .into_iter()
            .map(|broker| (described_node(&broker), broker.is_fenced))
            .collect())
    }

    /// Returns the incarnation id of each node, as known to one broker. It changes whenever the
    /// node starts. `None` if that broker is Apache Kafka, or if the user may not describe the
    /// cluster.
    ///
    /// Does not retry; `limit` includes the time for connecting.
    pub async fn incarnations(
        &self,
        broker: i32,
        limit: Duration,
    ) -> Result<Option<BTreeMap<i32, Uuid>>, ClientError> {
        // Only Ottla's brokers know this tagged field. They answer with a field of the same tag.
        let request =
            DescribeClusterRequest::default().with_unknown_tagged_field(TAG, Bytes::new());
        let response = self.broker_within(broker, &request, limit).await?;
        check(response.error_code, response.error_message.as_ref())?;

        let field = response.unknown_tagged_fields.get(&TAG);
        Ok(field.and_then(|field| decode_incarnations(field)))
    }

    /// Removes the registration of a broker that will not be started again.
    pub async fn unregister_broker(&self, id: i32) -> Result<(), ClientError> {
        let request = UnregisterBrokerRequest::default().with_broker_id(BrokerId(id));
        self.retry(|| async {
            let response = self.controller(&request).await?;
            Ok(check(response.error_code, response.error_message.as_ref())?)
        })
        .await
    }

    async fn describe_cluster(
        &self,
        with_fenced: bool,
    ) -> Result<DescribeClusterResponse, ClientError> {
        let default = DescribeClusterRequest::default();
        let (request, version_min) = match self.settings.endpoints {
            Endpoints::Brokers => (default, 0),
            Endpoints::Controllers => (
                default.with_endpoint_type(CONTROLLER_ENDPOINT),
                ENDPOINT_TYPE_SINCE,
            ),
        };
        let versioned_request = AtLeast {
            version: version_min,
            request: DescribeCluster {
                request,
                with_fenced,
            },
        };

        let response = self.any(&versioned_request).await?;
        check(response.error_code, response.error_message.as_ref())?;
        Ok(response)
    }
}

/// Returns a Metadata request without topics, whose response only lists the brokers.
fn no_topics() -> MetadataRequest {
    MetadataRequest::default().with_topics(Some(Vec::new()))
}

fn described_node(broker: &DescribeClusterBroker) -> Node {
    Node {
        id: broker.broker_id.0,
        address: Address {
            host: broker.host.to_string(),
            port: broker.port as u16,
        },
        rack: broker.rack.as_ref().map(ToString::to_string),
    }
}

/// Timeout and exponential backoff for the retries of one operation.
pub(crate) struct Retries {
    start: Instant,
    limit: Duration,
    backoff: Duration,
}

impl Retries {
    pub fn new(limit: Duration) -> Self {
        Self {
            start: Instant::now(),
            limit,
            backoff: RETRY_BACKOFF_MIN,
        }
    }

    /// Sleeps for the backoff before the next attempt. Fails if `error` is not retriable, or if the
    /// timeout would expire during the backoff. A zero timeout disables retries, so `error` is then
    /// returned unchanged instead of being wrapped in `TimedOut`.
    pub async fn wait(&mut self, error: ClientError) -> Result<(), ClientError> {
        if !error.is_temporary() || self.limit.is_zero() {
            return Err(error);
        }

        if self.start.elapsed() + self.backoff >= self.limit {
            return Err(ClientError::TimedOut {
                after: self.start.elapsed(),
                last: Box::new(error),
            });
        }

        tracing::debug!(%error, "request failed; retrying");
        sleep(self.backoff).await;
        self.backoff = (self.backoff * 2).min(RETRY_BACKOFF_MAX);
        Ok(())
    }
}

/// DescribeCluster request that includes fenced brokers only if the version allows it.
struct DescribeCluster {
    request: DescribeClusterRequest,
    with_fenced: bool,
}

impl PeerRequest for DescribeCluster {
    const KEY: i16 = <DescribeClusterRequest as PeerRequest>::KEY;
    const VERSION_MAX: i16 = <DescribeClusterRequest as PeerRequest>::VERSION_MAX;
    type Response = DescribeClusterResponse;

    fn write_body(&self, version: i16, frame: &mut BytesMut) -> Result<(), WireError> {
        let with_fenced = self.with_fenced && version >= FENCED_BROKERS_SINCE;
        let request = self
            .request
            .clone()
            .with_include_fenced_brokers(with_fenced);
        request.write_body(version, frame)
    }
}

/// FindCoordinator request for one key, in the field that the version has for it.
struct FindCoordinator<'a> {
    kind: CoordinatorKind,
    key: &'a str,
}

impl PeerRequest for FindCoordinator<'_> {
    const KEY: i16 = <FindCoordinatorRequest as PeerRequest>::KEY;
    const VERSION_MAX: i16 = <FindCoordinatorRequest as PeerRequest>::VERSION_MAX;
    type Response = FindCoordinatorResponse;

    fn write_body(&self, version: i16, frame: &mut BytesMut) -> Result<(), WireError> {
        let request = FindCoordinatorRequest::default().with_key_type(self.kind as i8);
        let request = if version >= KEY_LIST_SINCE {
            request.with_coordinator_keys(vec![text(self.key)])
        } else {
            request.with_key(text(self.key))
        };
        request.write_body(version, frame)
    }
}
