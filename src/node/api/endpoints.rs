//! Endpoints of brokers in responses to clients.
//!
//! Every broker registers one endpoint per advertised listener in the metadata log. Clients get the
//! endpoints for the listener that they are connected to.
//!
//! All nodes of a cluster return the same endpoint for a broker, because librdkafka closes a
//! connection, with its requests in flight, when the address of its broker changes. Only a [single
//! node](answers_with_own_address) deviates from Kafka.

use kafka_protocol::messages::MetadataRequest;
use kafka_protocol::protocol::StrBytes;
use ottla_config::{BrokerConfig, Listener};
use ottla_metadata::Image;

use super::{Ctx, client_failover};

/// A broker and its endpoint for one client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint {
    pub id: i32,
    pub host: StrBytes,
    pub port: i32,
    pub rack: Option<StrBytes>,
    pub fenced: bool,
}

/// Returns the brokers that have an endpoint on the client's listener, sorted by id, including
/// fenced ones.
pub fn brokers(ctx: &Ctx, image: &Image) -> Vec<Endpoint> {
    image
        .brokers
        .keys()
        .filter_map(|id| broker(ctx, image, *id))
        .collect()
}

/// Returns a broker if it is registered and has an endpoint on the client's listener.
pub fn broker(ctx: &Ctx, image: &Image, id: i32) -> Option<Endpoint> {
    let broker = image.brokers.get(&id)?;
    let listener = &ctx.connection.listener;

    let is_this_node = id == ctx.node.config.node_id;
    let (host, port) = if is_this_node && answers_with_own_address(ctx, listener, image) {
        connected_address(ctx)
    } else {
        let endpoint = broker
            .endpoints
            .iter()
            .find(|endpoint| endpoint.name == listener.name)?;
        (endpoint.host.clone(), endpoint.port)
    };

    Some(Endpoint {
        id,
        host: StrBytes::from_string(host),
        port: i32::from(port),
        rack: broker.rack.clone().map(StrBytes::from_string),
        fenced: broker.fenced,
    })
}

/// Returns whether clients get the address that they have connected to, instead of the name of the
/// machine. A single node that listens on all interfaces then serves localhost, container networks
/// and LANs without `advertised.listeners`. Certificates and Kerberos tickets are issued for host
/// names, so this does not apply to TLS and GSSAPI.
pub fn answers_with_own_address(ctx: &Ctx, listener: &Listener, image: &Image) -> bool {
    listener.is_wildcard()
        && is_only_node(&ctx.node.config, image)
        && ctx.node.config.advertised_address(listener).is_none()
        && !listener.protocol.has_tls()
        && !ctx.node.logins.supports_gssapi(listener)
}

/// Returns the host and the port that the client has connected to.
fn connected_address(ctx: &Ctx) -> (String, u16) {
    let address = ctx.connection.local_addr;
    (address.ip().to_canonical().to_string(), address.port())
}

/// Returns whether this node is a controller, and no other node is a voter or has registered.
fn is_only_node(config: &BrokerConfig, image: &Image) -> bool {
    let static_voters = config.voters.iter().map(|voter| voter.id);
    let voters = static_voters.chain(image.voters.iter().map(|voter| voter.id));
    let registered = image
        .brokers
        .keys()
        .chain(image.controllers.keys())
        .copied();

    config.is_controller && voters.chain(registered).all(|id| id == config.node_id)
}

/// Returns the address of this controller for a client on one of its controller listeners, chosen
/// like the endpoint of a broker. It does not depend on the metadata log, where a new controller is
/// not registered yet.
pub fn own_controller(ctx: &Ctx) -> (StrBytes, u16) {
    let listener = &ctx.connection.listener;
    // The address that the client has connected to is also the fallback if the controller has no
    // endpoint for this listener.
    let (host, port) = if let Ok(controller) = ctx.node.controller.local_handle()
        && !answers_with_own_address(ctx, listener, &ctx.image())
        && let Some(endpoint) = controller.endpoint(&listener.name)
    {
        (endpoint.host.clone(), endpoint.port)
    } else {
        connected_address(ctx)
    };

    (StrBytes::from_string(host), port)
}

/// Returns the brokers that are not fenced.
pub fn alive(ctx: &Ctx, image: &Image) -> Vec<Endpoint> {
    let mut brokers = brokers(ctx, image);
    brokers.retain(|broker| !broker.fenced);
    brokers
}

/// Returns the brokers for Metadata responses: those that are not fenced and, for producers, those
/// whose process has just ended. If a response omits such a broker, librdkafka ignores the new
/// leaders of its partitions in that response.
pub fn listed(ctx: &Ctx, image: &Image, request: &MetadataRequest) -> Vec<Endpoint> {
    let mut brokers = brokers(ctx, image);
    let ended = client_failover::ended_brokers_to_list(ctx, request);
    brokers.retain(|broker| !broker.fenced || ended.contains_key(&broker.id));
    brokers
}

/// Returns the broker for admin requests, which is in the controller field of responses. Any active
/// broker can be used, because all forward such requests to the active controller (KIP-590). This
/// node is preferred. Returns -1 if all brokers are fenced.
pub fn admin_target(ctx: &Ctx, brokers: &[Endpoint]) -> i32 {
    let node_id = ctx.node.config.node_id;
    let mut alive = brokers.iter().filter(|broker| !broker.fenced);
    if alive.clone().any(|broker| broker.id == node_id) {
        node_id
    } else {
        alive.next().map_or(-1, |broker| broker.id)
    }
}
