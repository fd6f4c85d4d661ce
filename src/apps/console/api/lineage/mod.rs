//! Lineage: the graph around a topic, unused topics and ACLs, and the users of a topic that is to
//! be deleted.

mod sources;
mod unused;

use ottla_api::authorizer::Operation::{Describe, DescribeConfigs};
use ottla_api::authorizer::Resource;
use ottla_client::join;
use ottla_client_operations::lineage::{Direction, Graph, Node, NodeKind};
use ottla_security::acls::CLUSTER;
use serde::{Deserialize, Serialize};

use self::sources::Sources;
use super::topics::find;
use crate::error::Error;
use crate::router::{Access, Call, Omission, Route};

const STEPS_DEFAULT: u8 = 2;
const STEPS_MAX: u8 = 8;
/// Maximum number of writers, and of readers, that a preview names.
const NAMED_MAX: usize = 8;

pub fn routes() -> Vec<Route> {
    let summary = "Return the graph of the applications and topics around a topic";
    vec![
        Route::get("lineage", summary, required(), graph),
        Route::get(
            "lineage/topics",
            "List topics without readers or without writers",
            required(),
            unused::topics,
        ),
        Route::get("lineage/acls", "List unused ACLs", required(), unused::acls),
    ]
}

/// Returns the checks that a route must declare to read the lineage.
pub fn access<I: 'static>() -> Access<I> {
    filters().and(Access::filtered_by(Describe, Resource::Cluster))
}

fn required<I: 'static>() -> Access<I> {
    Access::requires(Describe, Resource::Cluster, |_| CLUSTER).and(filters())
}

fn filters<I: 'static>() -> Access<I> {
    Access::filtered_by(Describe, Resource::Topic)
        .and(Access::filtered_by(Describe, Resource::Group))
        .and(Access::filtered_by(DescribeConfigs, Resource::Cluster))
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
struct GraphQuery {
    /// By default the topic with the most writers and readers.
    topic: Option<String>,
    steps: Option<u8>,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
struct TopicGraph {
    #[serde(flatten)]
    graph: Graph,
    since_ms: Option<i64>,
    omissions: Vec<Omission>,
}

async fn graph(call: Call, query: GraphQuery) -> Result<TopicGraph, Error> {
    if let Some(topic) = &query.topic {
        call.require(Describe, Resource::Topic, topic)?;
        find(&call.ctx.image(), topic)?;
    }
    let mut sources = Sources::read(&call).await?;
    call.blocking(move |call| {
        let topic = query
            .topic
            .or_else(|| sources.lineage.most_used_topic().map(str::to_owned));
        let graph = topic.map(|topic| {
            unused::add_permissions(call, &mut sources, &topic);
            sources
                .lineage
                .around(&topic, query.steps.unwrap_or(STEPS_DEFAULT).min(STEPS_MAX))
        });
        TopicGraph {
            graph: graph.unwrap_or_default(),
            since_ms: sources.since_ms,
            omissions: sources.omissions,
        }
    })
    .await
}

/// Describes what the deletion of a topic breaks, in sentences. The route must declare [`access`].
pub async fn consequences_of_deletion(call: &Call, topic: &str) -> Vec<String> {
    let sources = match Sources::read(call).await {
        Ok(sources) => sources,
        Err(error) => {
            return vec![format!(
                "Its writers and readers are unknown. {}",
                error.message
            )];
        }
    };
    let mut sentences = Vec::new();
    for (direction, role) in [
        (Direction::Writes, "writers"),
        (Direction::Reads, "readers"),
    ] {
        let users: Vec<&Node> = sources
            .lineage
            .users(topic, direction)
            .map(|(node, _)| node)
            .collect();
        let named = join(users.iter().take(NAMED_MAX).map(|node| label(node)), ", ");
        match users.len() {
            0 => {}
            1..=NAMED_MAX => sentences.push(format!("Breaks its {role}: {named}.")),
            all => sentences.push(format!(
                "Breaks its {role}: {named} and {} more.",
                all - NAMED_MAX
            )),
        }
    }
    let graph = sources.lineage.around(topic, STEPS_DEFAULT);
    let fed = graph
        .nodes
        .iter()
        .filter(|placed| placed.column == i32::from(STEPS_DEFAULT));
    let fed = join(fed.take(NAMED_MAX).map(|placed| &placed.node.name), ", ");
    if !fed.is_empty() {
        sentences.push(format!("Its readers write to other topics, such as {fed}."));
    }
    match sources.omissions.first() {
        Some(omission) => sentences.push(format!(
            "It may have unknown writers and readers. {}",
            omission.message
        )),
        None if sentences.is_empty() => {
            sentences.push(
                "The brokers have seen no writer or reader since their start or during the last \
                 24 hours."
                    .to_owned(),
            );
        }
        None => {}
    }
    sentences
}

fn label(node: &Node) -> String {
    match (node.kind, &node.owner) {
        (NodeKind::Connector, _) => format!("connector {}", node.name),
        (NodeKind::Group, _) => format!("group {}", node.name),
        (_, Some(principal)) => format!("{} ({principal})", node.name),
        (_, None) => node.name.clone(),
    }
}
