//! The brokers, the listeners and the quorum according to the metadata of this node. A dedicated
//! controller serves them too.

use ottla_api::authorizer::{Operation, Resource};
use ottla_api::endpoints::answers_with_own_address;
use ottla_config::Address;
use ottla_metadata::image::Image;
use serde::Serialize;

use crate::error::Error;
use crate::router::{Access, Call, NoInput, Route};

/// A client needs only one of the bootstrap servers to respond.
const BOOTSTRAP_SERVERS_MAX: usize = 3;

pub fn routes() -> Vec<Route> {
    let access = Access::filtered_by(Operation::Describe, Resource::Cluster).also_on_controllers();
    vec![Route::get(
        "node",
        "List the brokers and the voters",
        access,
        get,
    )]
}

#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
struct Nodes {
    brokers: Vec<Broker>,
    /// Empty without Describe on the cluster. The inter-broker listener is the last one.
    listeners: Vec<ClientListener>,
    quorum: Option<Quorum>,
}

/// The settings with which a client connects to a listener.
#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
struct ClientListener {
    name: String,
    /// The host is empty if a single node serves clients at all of its addresses, as in a
    /// container.
    bootstrap_servers: Vec<String>,
    security_protocol: &'static str,
    sasl_mechanisms: Vec<&'static str>,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(inline))]
struct Broker {
    id: i32,
    rack: Option<String>,
    is_fenced: bool,
    /// Empty without Describe on the cluster, because Kafka clients learn only the endpoints of
    /// their own listener.
    endpoints: Vec<String>,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(inline))]
struct Quorum {
    leader_id: Option<i32>,
    voters: Vec<i32>,
}

async fn get(call: Call, _: NoInput) -> Result<Nodes, Error> {
    let (node, image) = (&call.ctx.node, call.ctx.image());
    let may_describe = call.allows_on_cluster(Operation::Describe);
    let brokers = image.brokers.values().map(|broker| {
        let endpoints = broker
            .endpoints
            .iter()
            .filter(|_| may_describe)
            .map(|endpoint| {
                let (host, port) = (endpoint.host.clone(), endpoint.port);
                Address { host, port }.to_string()
            });
        Broker {
            id: broker.id,
            rack: broker.rack.clone(),
            is_fenced: broker.fenced,
            endpoints: endpoints.collect(),
        }
    });
    let voters: Vec<i32> = if image.voters.is_empty() {
        node.config.voters.iter().map(|voter| voter.id).collect()
    } else {
        image.voters.iter().map(|voter| voter.id).collect()
    };
    let leader_id = Some(node.controller.quorum().leader_id).filter(|id| *id >= 0);
    let brokers = brokers.collect();
    let listeners = may_describe.then(|| client_listeners(&call, &image));
    Ok(Nodes {
        brokers,
        listeners: listeners.unwrap_or_default(),
        quorum: may_describe.then_some(Quorum { leader_id, voters }),
    })
}

/// Returns the listeners of this node that brokers advertise.
fn client_listeners(call: &Call, image: &Image) -> Vec<ClientListener> {
    let config = &call.ctx.node.config;
    let mut brokers = Vec::from_iter(image.brokers.values());
    brokers.sort_by_key(|broker| broker.fenced);
    let listeners = config.listeners.broker().map(|listener| {
        let endpoints = brokers.iter().flat_map(|broker| &broker.endpoints);
        let addresses = endpoints
            .filter(|endpoint| endpoint.name == listener.name)
            .map(|endpoint| {
                if answers_with_own_address(&call.ctx, listener, image) {
                    return format!(":{}", endpoint.port);
                }
                let (host, port) = (endpoint.host.clone(), endpoint.port);
                Address { host, port }.to_string()
            });
        let mechanisms = config.sasl(listener).mechanisms;
        ClientListener {
            name: listener.name.clone(),
            bootstrap_servers: addresses.take(BOOTSTRAP_SERVERS_MAX).collect(),
            security_protocol: listener.protocol.name(),
            sasl_mechanisms: mechanisms
                .iter()
                .map(|offer| offer.mechanism.name())
                .collect(),
        }
    });
    let mut listeners =
        Vec::from_iter(listeners.filter(|listener| !listener.bootstrap_servers.is_empty()));
    listeners.sort_by_key(|listener| listener.name == config.listeners.inter_broker);
    listeners
}
