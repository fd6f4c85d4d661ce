//! The two things that every request handler gets: `Node`, the state that all requests share, and
//! `Ctx`, the header and the connection of one request.

use std::ops::Deref;
use std::sync::Arc;

use arc_swap::ArcSwap;
use kafka_protocol::protocol::StrBytes;
use ottla_base::Clock;
use ottla_base::per_core::CachePadded;
use ottla_config::{BrokerConfig, SettingError};
use ottla_coordinator_runtime::{
    DeadLetterWriter, EndOffsets, GroupCoordinator, MarkerWriter, SharePersister,
    TransactionCoordinator,
};
use ottla_credentials::TlsListeners;
use ottla_kraft::ControllerLink;
use ottla_kraft::controller_client::Controllers;
use ottla_kraft::producer_ids::ProducerIds;
use ottla_metadata::image::ConfigKind;
use ottla_metadata::{Delta, Image};
use ottla_quota::ClientQuotas;
use ottla_replica::scrub::Scrubber;
use ottla_replica::{ReplicaManager, TransactionVerifier};
use ottla_wire::header::ResponseHeader;
use ottla_wire::service::ConnectionInfo;
use parking_lot::Mutex;

use super::activity::Activity;
use super::authorizer::Authorizer;
use super::client_failover::StoppedBrokers;
use super::cpu_permits::CpuPermits;
use super::data::FetchState;
use super::elections::UncleanElections;
use super::isr_removals::IsrRemovals;
use super::quotas;
use super::request_metrics::RequestMetrics;
use super::sasl::Logins;
use super::share::ShareFetchState;
use super::telemetry::PatternCache;
use super::throttle::Usage;
use super::topics::auto_create::AutoCreations;
use crate::denials::Denials;

/// State of the node that is available to handlers. Built once at startup, by `ottla_broker`.
pub struct Node {
    /// Cluster id in the format of Kafka's tools: a UUID as 22 characters of base64.
    pub cluster_id: String,
    pub config: Arc<BrokerConfig>,
    /// Cluster metadata as of the last committed record that this node has applied.
    pub image: ArcSwap<Image>,
    /// `None` if no authorizer is configured, so everything is allowed.
    pub authorizer: Option<Authorizer>,

    pub replicas: Arc<ReplicaManager>,
    /// Reads all logs in the background to find damaged records.
    pub scrubber: Arc<Scrubber>,
    /// Access to the active controller, which is in this process or on another node.
    pub controller: ControllerLink,
    /// Reason why this broker cannot connect to other brokers, if it cannot. Other brokers are then
    /// not allowed to join the cluster.
    pub unreachable_peers: Option<SettingError>,

    pub groups: Arc<GroupCoordinator>,
    pub transactions: Arc<TransactionCoordinator>,
    /// Client for the share coordinators of the whole cluster, including the one on this node.
    pub share_persister: Arc<SharePersister>,
    pub producer_ids: Arc<ProducerIds>,
    /// Verifies that partitions are part of open transactions.
    pub verifier: Arc<dyn TransactionVerifier>,
    /// Writes transaction markers to the partitions of this node.
    pub markers: Arc<MarkerWriter>,

    /// Sessions and limits of fetches: `FetchState::new(&config)`.
    pub fetch: FetchState,
    /// Share sessions and the records that members of share groups have acquired.
    pub shares: Arc<ShareFetchState>,
    /// Writes to the dead-letter queues of share groups.
    pub dead_letters: Arc<DeadLetterWriter>,

    /// Topics that are being created for Metadata requests.
    pub auto_creations: Mutex<AutoCreations>,
    pub cpu_permits: CpuPermits,

    /// SASL configuration of the listeners: `Logins::open(&config)`.
    pub logins: Logins,
    /// TLS keys and certificates of the listeners. Configuration changes can replace them at
    /// runtime.
    pub tls: Arc<TlsListeners>,
    pub quotas: ClientQuotas,

    pub meters: RequestMetrics,
    /// Monitoring data: the traffic of clients, recently rejected requests, and time series.
    /// [`crate::activity::sample_regularly`] must run on a broker to collect it.
    pub activity: Activity,
    /// Cache for the patterns with which client metrics subscriptions select clients (KIP-714).
    pub telemetry_patterns: PatternCache,
    pub unclean_elections: UncleanElections,
    pub isr_removals: IsrRemovals,
    /// Brokers that have just completed a controlled shutdown, which Metadata still lists for
    /// producers.
    pub stopped_brokers: StoppedBrokers,
    /// Requests the end offsets of partitions from their leaders, for the lag of groups.
    pub end_offsets: EndOffsets,

    pub clock: Arc<dyn Clock>,
    pub started_ms: i64,
}

impl Node {
    /// Applies a new metadata image, which subsequent requests use.
    pub fn apply(&self, image: &Arc<Image>, delta: &Delta) {
        if delta.acls
            && let Some(authorizer) = &self.authorizer
        {
            authorizer.update(image);
        }

        if delta.client_quotas {
            self.quotas.set(quotas::limits(&image.client_quotas));
        }

        let changes_subscriptions = delta
            .configs
            .iter()
            .any(|config| config.kind == ConfigKind::ClientMetrics);
        if changes_subscriptions {
            self.telemetry_patterns.clear();
        }

        // These compare the new image with the previous one, so it is replaced last.
        let previous = self.image.load_full();
        let id = self.config.node_id;
        self.unclean_elections
            .count_elections(&previous, image, delta);
        self.isr_removals
            .record(id, &previous, image, delta, self.clock.now_ms());
        self.stopped_brokers
            .record(&previous, image, delta, self.clock.monotonic_ms());
        self.image.store(Arc::clone(image));
    }
}

/// A reference to the node with a reference count of its own. Each core has one, because every
/// request clones it.
#[derive(Clone)]
pub struct NodeRef(Arc<CachePadded<Arc<Node>>>);

impl From<Arc<Node>> for NodeRef {
    fn from(node: Arc<Node>) -> Self {
        Self(Arc::new(CachePadded::new(node)))
    }
}

impl Deref for NodeRef {
    type Target = Arc<Node>;

    fn deref(&self) -> &Arc<Node> {
        &self.0
    }
}

/// Context of one request. Cheap to clone, so that handlers can move it into a future.
#[derive(Clone)]
pub struct Ctx {
    pub node: NodeRef,
    pub api_key: i16,
    pub api_version: i16,
    pub correlation_id: i32,
    pub client_id: Option<StrBytes>,
    pub connection: Arc<ConnectionInfo>,
    /// Resources that the request has used so far; `None` if no quota is set.
    pub usage: Option<Arc<Usage>>,
    /// Permissions that this request was denied, so that each denial is logged once.
    pub(crate) denials: Denials,
}

impl Ctx {
    pub fn now_ms(&self) -> i64 {
        self.node.clock.now_ms()
    }

    /// Returns the monotonic time. Use it for durations, because the wall clock can be adjusted at
    /// any time.
    pub fn monotonic_ms(&self) -> i64 {
        self.node.clock.monotonic_ms()
    }

    /// Returns the client for requests to the active controller. `None` if the request arrived on a
    /// controller listener or the only controller is in this process.
    pub fn controllers(&self) -> Option<&Arc<Controllers>> {
        if self.connection.listener.is_controller {
            return None;
        }
        self.node.controller.remote_controllers()
    }

    /// Returns the current image. Handlers load it once per request to get a consistent view.
    pub fn image(&self) -> Arc<Image> {
        self.node.image.load_full()
    }

    pub(super) fn response_header(&self) -> ResponseHeader {
        ResponseHeader::new(self.api_key, self.api_version, self.correlation_id)
    }

    /// Returns the client id, or an empty string.
    pub fn client_id(&self) -> &str {
        self.client_id.as_deref().unwrap_or("")
    }
}
