//! The brokers and the quorum according to the metadata of this node. A dedicated controller serves them too.

use ottla_api::authorizer::{Operation, Resource};
use ottla_config::Address;
use serde::Serialize;

use crate::error::Error;
use crate::router::{Access, Call, NoInput, Route};

pub fn routes() -> Vec<Route> {
    let access = Access::filtered_by(Operation::Describe, Resource::Cluster).also_on_controllers();
    vec![Route::get("node", "List the brokers and the voters", access, get)]
}

#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
struct Nodes {
    brokers: Vec<Broker>,
    quorum: Option<Quorum>,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(inline))]
struct Broker {
    id: i32,
    rack: Option<String>,
    is_fenced: bool,
    /// Empty without Describe on the cluster, because Kafka clients learn only the endpoints of their own listener.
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
        let endpoints = broker.endpoints.iter().filter(|_| may_describe).map(|endpoint| {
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
    Ok(Nodes {
        brokers,
        quorum: may_describe.then_some(Quorum { leader_id, voters }),
    })
}
