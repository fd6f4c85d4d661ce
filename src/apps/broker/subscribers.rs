//! The chain of subscribers that applies each metadata change to the components of a node.
//!
//! A change is an *image*, the cluster metadata at one offset of the metadata log, with a *delta*
//! that lists the differences from the previous image. The *publisher* passes it to one subscriber
//! after another, so a subscriber can rely on the effects of the earlier ones.
//!
//! On a broker, a subscriber that is added with `subscribe_after_registration` receives nothing
//! until the metadata contains the registration of this process.

use std::sync::Arc;

use ottla_api::Node;
use ottla_kraft::metadata_publisher::membership::{Membership, subscribe_after_registration};
use ottla_kraft::metadata_publisher::{Publisher, Subscriber};
use ottla_metadata::image::{ConfigKind, ConfigResource};
use ottla_metadata::{Delta, Image};
use ottla_net::ConnectionCounts;
use tokio::sync::oneshot;
use tracing::{error, warn};

use super::assignments_manager::AssignmentsManager;
use super::dynamic_tls::DynamicTls;
use super::ip_quotas::IpQuotas;
use super::net_limits;

/// Builds the chain of subscribers. `membership` is `None` on a controller-only node, which does
/// not register.
///
/// `metadata_applied` is signalled when all subscribers before the coordinators have applied their
/// first image. Requests can then be authorized, and the replicas know their leaders.
pub(super) fn publisher(
    node: &Arc<Node>,
    membership: Option<Membership>,
    connections: ConnectionCounts,
    controller_tls: DynamicTls,
    broker_tls: DynamicTls,
    metadata_applied: oneshot::Sender<()>,
) -> Publisher {
    let ip_quotas = IpQuotas {
        connections: connections.clone(),
        runtime: tokio::runtime::Handle::current(),
    };
    let listeners = listener_subscriber(node, connections);
    let request_handlers = {
        let node = node.clone();
        move |image: &Arc<Image>, delta: &Delta| node.apply(image, delta)
    };
    let replica_manager = node.replicas.clone();
    let replicas = replica_subscriber(node);
    let signal_applied = signal_once(metadata_applied);

    let publisher = Publisher::default()
        .retrying(move || replica_manager.partitions_to_retry())
        .then(controller_tls)
        .then(broker_tls)
        .then(subscribe_after_registration(membership, replicas))
        .then(subscribe_after_registration(membership, listeners))
        .then(ip_quotas)
        .then(request_handlers)
        .then(subscribe_after_registration(membership, signal_applied));

    // Only a broker runs coordinators.
    if membership.is_none() {
        return publisher;
    }
    let coordinators = coordinator_subscriber(node);
    publisher.then(subscribe_after_registration(membership, coordinators))
}

/// Returns the subscriber that updates the replica manager. A controller-only node has no replicas
/// and applies only the dynamic configs.
fn replica_subscriber(node: &Arc<Node>) -> impl Subscriber + use<> {
    let node = node.clone();
    move |image: &Arc<Image>, delta: &Delta| {
        if node.config.is_broker {
            node.replicas.apply(image, delta)
        } else {
            node.replicas.apply_configs(image, delta)
        }
    }
}

/// Returns the subscriber that applies dynamic broker configs to the connection limits and the TLS
/// settings of the listeners. It reads the configs from the replica manager, so it must run after
/// `replica_subscriber`.
fn listener_subscriber(node: &Arc<Node>, connections: ConnectionCounts) -> impl Subscriber + use<> {
    let node = node.clone();
    let mut limits = net_limits::ConnectionLimits::default();

    move |_: &Arc<Image>, delta: &Delta| {
        let is_broker_config = |resource: &ConfigResource| resource.kind == ConfigKind::Broker;
        if !delta.configs.iter().any(is_broker_config) {
            return;
        }

        let config = node.replicas.config();
        for key in config.ignored_keys() {
            error!(
                key,
                "ignored an invalid dynamic setting; change or delete it"
            );
        }
        for key in config.keys_without_effect() {
            warn!(
                key,
                "dynamic setting has no effect; set it in the configuration file"
            );
        }

        connections.set_admission(&limits.admission(config.as_ref()));
        node.tls.apply(&config);
    }
}

/// Returns a subscriber that signals `sender` at its first metadata change.
fn signal_once(sender: oneshot::Sender<()>) -> impl Subscriber {
    let mut sender = Some(sender);
    move |_: &Arc<Image>, _: &Delta| {
        if let Some(sender) = sender.take() {
            // The receiver may be gone if the startup was aborted.
            let _ = sender.send(());
        }
    }
}

/// Returns the subscriber that loads the coordinator state of the partitions that this broker
/// leads, and reports the log directories of new replicas to the controller.
fn coordinator_subscriber(node: &Arc<Node>) -> impl Subscriber + use<> {
    let mut dir_assignments = AssignmentsManager::new(node);
    let node = node.clone();

    move |image: &Arc<Image>, delta: &Delta| {
        let replicas = &node.replicas;
        node.groups.apply(image, delta, replicas);
        node.transactions.apply(image, delta, replicas);
        node.share_persister.local.apply(image, delta, replicas);
        dir_assignments.apply(image, delta);
    }
}
