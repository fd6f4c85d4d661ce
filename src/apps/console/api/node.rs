//! The brokers, the listeners and the quorum according to the metadata of this node. A dedicated
//! controller serves them too.

use ottla_api::authorizer::{Operation, Resource};
use ottla_api::endpoints::answers_with_own_address;
use ottla_config::Address;
use ottla_metadata::image::{Endpoint, Image};
use serde::Serialize;

use crate::error::Error;
use crate::router::{Access, Call, NoInput, Route};

/// A client needs only one of the bootstrap servers to respond.
const BOOTSTRAP_SERVERS_MAX: usize = 3;

pub fn routes() -> Vec<Route> {
    let access = Access::filtered_by(Operation::Describe, Resource::Cluster).also_on_controllers();
    let summary = "List the brokers and the voters";
    vec![Route::get("node", summary, access, get)]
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
    let node = &call.ctx.node;
    let image = call.ctx.image();
    let may_describe = call.allows_on_cluster(Operation::Describe);

    let brokers = image
        .brokers
        .values()
        .map(|broker| Broker {
            id: broker.id,
            rack: broker.rack.clone(),
            is_fenced: broker.fenced,
            endpoints: if may_describe {
                broker.endpoints.iter().map(address_text).collect()
            } else {
                Vec::new()
            },
        })
        .collect();
    let listeners = if may_describe {
        client_listeners(&call, &image)
    } else {
        Vec::new()
    };

    // The voters of a static quorum are only in the configuration.
    let voters: Vec<i32> = if image.voters.is_empty() {
        node.config.voters.iter().map(|voter| voter.id).collect()
    } else {
        image.voters.iter().map(|voter| voter.id).collect()
    };
    // The id is negative while the quorum has no known leader.
    let leader_id = Some(node.controller.quorum().leader_id).filter(|id| *id >= 0);

    Ok(Nodes {
        brokers,
        listeners,
        quorum: may_describe.then_some(Quorum { leader_id, voters }),
    })
}

/// Returns `host:port`.
fn address_text(endpoint: &Endpoint) -> String {
    let address = Address {
        host: endpoint.host.clone(),
        port: endpoint.port,
    };
    address.to_string()
}

/// Returns the listeners of this node that brokers advertise.
fn client_listeners(call: &Call, image: &Image) -> Vec<ClientListener> {
    let config = &call.ctx.node.config;

    // Active brokers come first, because only the first few become bootstrap servers.
    let mut brokers = Vec::from_iter(image.brokers.values());
    brokers.sort_by_key(|broker| broker.fenced);

    let mut listeners = Vec::new();
    for listener in config.listeners.broker() {
        let bootstrap_server = |endpoint: &Endpoint| {
            // A single node that listens on all interfaces advertises the address to which each
            // client has connected. It has no fixed host, so only the port is returned.
            if answers_with_own_address(&call.ctx, listener, image) {
                format!(":{}", endpoint.port)
            } else {
                address_text(endpoint)
            }
        };
        let bootstrap_servers: Vec<String> = brokers
            .iter()
            .flat_map(|broker| &broker.endpoints)
            .filter(|endpoint| endpoint.name == listener.name)
            .map(bootstrap_server)
            .take(BOOTSTRAP_SERVERS_MAX)
            .collect();
        if bootstrap_servers.is_empty() {
            continue;
        }

        let offers = config.sasl(listener).mechanisms;
        listeners.push(ClientListener {
            name: listener.name.clone(),
            bootstrap_servers,
            security_protocol: listener.protocol.name(),
            sasl_mechanisms: offers.iter().map(|offer| offer.mechanism.name()).collect(),
        });
    }

    // `false` sorts first, so the inter-broker listener comes last.
    listeners.sort_by_key(|listener| listener.name == config.listeners.inter_broker);
    listeners
}
