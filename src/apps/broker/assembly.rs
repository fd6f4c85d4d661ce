//! Assembles the components that handle requests, including the connections to other nodes if there
//! are any.
//!
//! In this file, `brokers` holds the settings for connections to other brokers. If it is an error,
//! this node is the only broker, and each component works only with the local replicas.

use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use ottla_api::Node;
use ottla_api::activity::Activity;
use ottla_api::authorizer::Authorizer;
use ottla_api::client_failover::StoppedBrokers;
use ottla_api::cpu_permits::CpuPermits;
use ottla_api::data::FetchState;
use ottla_api::elections::UncleanElections;
use ottla_api::isr_removals::IsrRemovals;
use ottla_api::request_metrics::RequestMetrics;
use ottla_api::sasl::Logins;
use ottla_api::share::ShareFetchState;
use ottla_api::telemetry::PatternCache;
use ottla_base::Clock;
use ottla_config::{Address, BrokerConfig, Settings, keys};
use ottla_coordinator_runtime::transaction_coordinator::cluster::{
    ClusterMarkers, ClusterVerifier,
};
use ottla_coordinator_runtime::transaction_coordinator::markers::{LocalMarkers, MarkerSender};
use ottla_coordinator_runtime::{
    DeadLetterWriter, EndOffsets, GroupCoordinator, GroupOptions, MarkerWriter, OtherBrokers,
    ShareCoordinator, ShareOptions, SharePersister, TransactionCoordinator, TransactionOptions,
};
use ottla_credentials::TlsListeners;
use ottla_kraft::ControllerLink;
use ottla_kraft::producer_ids::ProducerIds;
use ottla_metadata::Image;
use ottla_metadata::image::Endpoint;
use ottla_peers::fetch_session::FollowedPeer;
use ottla_peers::{Peer, PeerSettings};
use ottla_quota::{ClientQuotas, Windows};
use ottla_replica::replication::{self, Leader, Replication};
use ottla_replica::scrub::Scrubber;
use ottla_replica::share::SharePartitions;
use ottla_replica::{ReplicaManager, TransactionVerifier};

use super::peer_settings::PeerSettingsResult;
use super::{LogDirSet, machine};
use crate::alter_partition_manager::AlterPartitionManager;

/// TLS and SASL state of the listeners. It is loaded before the logs, so that a wrong password is
/// reported without waiting for log recovery.
pub(super) struct ListenerSecurity {
    pub tls: TlsListeners,
    pub logins: Logins,
}

/// Creates the components of the node that depend on the replica manager, in dependency order.
pub(super) fn assemble(
    config: &Arc<BrokerConfig>,
    clock: &Arc<dyn Clock>,
    log_dirs: &LogDirSet,
    replicas: Arc<ReplicaManager>,
    controller: &ControllerLink,
    brokers: &PeerSettingsResult,
    listener_security: ListenerSecurity,
) -> Arc<Node> {
    let first_dir = log_dirs.data.dirs().first();
    let cluster_id = first_dir.map(|dir| dir.identity().cluster_id.clone());

    let groups = GroupCoordinator::new(
        GroupOptions::new(config.node_id, &**config),
        clock.clone(),
        tokio::runtime::Handle::current(),
    );

    let markers = Arc::new(MarkerWriter::new(
        replicas.clone(),
        groups.clone(),
        clock.clone(),
        request_timeout(config),
    ));
    let producer_ids = Arc::new(ProducerIds::new(config.node_id, controller.clone()));
    let transactions = TransactionCoordinator::new(
        TransactionOptions::new(config.node_id, &**config),
        clock.clone(),
        tokio::runtime::Handle::current(),
        producer_ids.clone(),
        marker_sender(config, brokers, controller, markers.clone()),
    );

    let share_persister = share_persister(config, clock, controller, brokers, &replicas);
    let dead_letters = dead_letter_writer(config, clock, controller, brokers, &replicas);
    let shares = SharePartitions::new(share_persister.clone(), dead_letters.clone(), clock.clone());

    Arc::new(Node {
        cluster_id: cluster_id.unwrap_or_default(),
        config: config.clone(),
        image: ArcSwap::from_pointee(Image::empty()),
        authorizer: Authorizer::of(config),
        end_offsets: end_offsets(config, controller, brokers, &replicas),
        scrubber: Scrubber::of(&replicas),
        replicas,
        controller: controller.clone(),
        unreachable_peers: brokers.as_ref().err().cloned(),
        groups,
        producer_ids,
        verifier: verifier(config, brokers, controller, &transactions),
        transactions,
        markers,
        fetch: FetchState::new(config),
        shares: ShareFetchState::new(config, shares),
        dead_letters,
        share_persister,
        auto_creations: Default::default(),
        cpu_permits: CpuPermits::new(machine::memory_bytes()),
        logins: listener_security.logins,
        tls: Arc::new(listener_security.tls),
        quotas: client_quotas(config),
        meters: RequestMetrics::default(),
        activity: Activity::new(clock.now_ms()),
        telemetry_patterns: PatternCache::default(),
        unclean_elections: UncleanElections::default(),
        isr_removals: IsrRemovals::default(),
        stopped_brokers: StoppedBrokers::default(),
        clock: clock.clone(),
        started_ms: clock.now_ms(),
    })
}

fn client_quotas(config: &BrokerConfig) -> ClientQuotas {
    let client_windows = Windows::new(
        config.get(keys::QUOTA_WINDOW_NUM),
        config.get(keys::QUOTA_WINDOW_SIZE_SECONDS),
    );
    let controller_windows = Windows::new(
        config.get(keys::CONTROLLER_QUOTA_WINDOW_NUM),
        config.get(keys::CONTROLLER_QUOTA_WINDOW_SIZE_SECONDS),
    );
    ClientQuotas::new(client_windows, controller_windows)
}

/// Starts to fetch from other leaders and to report ISR changes to the controller. Returns `None`
/// if this node cannot connect to other brokers.
pub(super) fn replicate(
    node: &Arc<Node>,
    config: &BrokerConfig,
    controller: &ControllerLink,
    brokers: &PeerSettingsResult,
) -> Option<Replication> {
    let isr_controller = AlterPartitionManager::new(controller, config.node_id);
    let settings = brokers.clone().ok()?;

    let connect = move |endpoint: &Endpoint| -> Arc<dyn Leader> {
        let address = Address {
            host: endpoint.host.clone(),
            port: endpoint.port,
        };
        Arc::new(FollowedPeer::new(Peer::new(address, settings.clone())))
    };
    let clients = replication::PeerClients {
        connect: Arc::new(connect),
        controller: Arc::new(isr_controller),
    };

    Some(Replication::start(&node.replicas, clients))
}

fn request_timeout(config: &BrokerConfig) -> Duration {
    let timeout_ms = u64::try_from(config.get(keys::REQUEST_TIMEOUT_MS)).unwrap_or(0);
    Duration::from_millis(timeout_ms)
}

/// Creates the persister for the state of share partitions, on this node and on others.
fn share_persister(
    config: &Arc<BrokerConfig>,
    clock: &Arc<dyn Clock>,
    controller: &ControllerLink,
    brokers: &PeerSettingsResult,
    replicas: &Arc<ReplicaManager>,
) -> Arc<SharePersister> {
    let local = ShareCoordinator::new(
        ShareOptions::new(config.node_id, &**config),
        clock.clone(),
        tokio::runtime::Handle::current(),
        replicas.clone(),
    );
    let peer_settings = brokers.as_ref().ok();
    let others = peer_settings.map(|settings| other_brokers(config, settings, controller));

    Arc::new(SharePersister {
        local,
        others: others.map(Arc::new),
        batcher: Arc::default(),
        config: config.clone(),
        controller: controller.clone(),
    })
}

/// Creates the reader of the end offsets of partitions, on this node and on others.
fn end_offsets(
    config: &BrokerConfig,
    controller: &ControllerLink,
    brokers: &PeerSettingsResult,
    replicas: &Arc<ReplicaManager>,
) -> EndOffsets {
    let peer_settings = brokers.as_ref().ok();
    let others = peer_settings.map(|settings| other_brokers(config, settings, controller));
    EndOffsets::new(replicas.clone(), others)
}

/// Creates the writer for the dead-letter topics of share groups.
fn dead_letter_writer(
    config: &BrokerConfig,
    clock: &Arc<dyn Clock>,
    controller: &ControllerLink,
    brokers: &PeerSettingsResult,
    replicas: &Arc<ReplicaManager>,
) -> Arc<DeadLetterWriter> {
    let peer_settings = brokers.as_ref().ok();
    let others = peer_settings.map(|settings| other_brokers(config, settings, controller));

    Arc::new(DeadLetterWriter::new(
        config.node_id,
        replicas.clone(),
        others,
        controller.clone(),
        clock.clone(),
        request_timeout(config),
    ))
}

/// Creates the sender that delivers transaction markers to the leaders of the partitions.
fn marker_sender(
    config: &BrokerConfig,
    brokers: &PeerSettingsResult,
    controller: &ControllerLink,
    writer: Arc<MarkerWriter>,
) -> Arc<dyn MarkerSender> {
    let local = LocalMarkers { writer };
    match brokers {
        Err(_) => Arc::new(local),
        Ok(settings) => Arc::new(ClusterMarkers {
            local,
            others: other_brokers(config, settings, controller),
        }),
    }
}

/// Creates the verifier that checks whether a transaction is open.
fn verifier(
    config: &BrokerConfig,
    brokers: &PeerSettingsResult,
    controller: &ControllerLink,
    transactions: &Arc<TransactionCoordinator>,
) -> Arc<dyn TransactionVerifier> {
    let local = transactions.clone();
    match brokers {
        Err(_) => local,
        Ok(settings) => Arc::new(ClusterVerifier {
            local,
            others: other_brokers(config, settings, controller),
        }),
    }
}

/// Creates connections to the other brokers. Each component that sends requests gets its own, so
/// that different kinds of requests do not block each other.
fn other_brokers(
    config: &BrokerConfig,
    settings: &PeerSettings,
    controller: &ControllerLink,
) -> OtherBrokers {
    let listener = config.listeners.inter_broker.clone();
    OtherBrokers::new(
        config.node_id,
        listener,
        request_timeout(config),
        settings.clone(),
        controller.published(),
    )
}
