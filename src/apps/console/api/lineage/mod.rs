//! Lineage: the graph around a topic, unused topics and ACLs, and the users of a topic that is to
//! be deleted.
//!
//! The *lineage* is the graph of which applications, groups and connectors write and read which
//! topics. In the `Access` of a route, the router enforces each `requires`, and the handler leaves
//! out whatever a `filtered_by` does not allow. An *omission* tells the user which part of a
//! response is missing and why, so that one failure does not fail the whole request.

mod sources;
mod unused;

use ottla_api::authorizer::Operation::{Describe, DescribeConfigs};
use ottla_api::authorizer::Resource;
use ottla_client::join;
use ottla_client_operations::lineage::{Direction, Graph, Lineage, Node, NodeKind};
use ottla_security::acls::CLUSTER;
use serde::{Deserialize, Serialize};

use self::sources::Sources;
use super::topics::find;
use crate::error::Error;
use crate::router::{Access, Call, Omission, Route};

/// Number of edges that a graph follows from its topic. Two lead through an application to the next
/// topic.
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

/// The checks of the routes that show only the lineage. Unlike [`access`], they refuse a user
/// without Describe on the cluster.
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
        let steps = query.steps.unwrap_or(STEPS_DEFAULT).min(STEPS_MAX);
        let graph = match topic {
            Some(topic) => {
                unused::add_unused_permissions(call, &mut sources, &topic);
                sources.lineage.around(&topic, steps)
            }
            None => Graph::default(),
        };

        TopicGraph {
            graph,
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
    sentences.extend(broken_users(
        &sources.lineage,
        topic,
        Direction::Writes,
        "writers",
    ));
    sentences.extend(broken_users(
        &sources.lineage,
        topic,
        Direction::Reads,
        "readers",
    ));

    sentences.extend(downstream_topics(&sources.lineage, topic));

    if let Some(omission) = sources.omissions.first() {
        sentences.push(format!(
            "It may have unknown writers and readers. {}",
            omission.message
        ));
    } else if sentences.is_empty() {
        sentences.push(
            "The brokers have seen no writer or reader since their start or during the last \
             24 hours."
                .to_owned(),
        );
    }

    sentences
}

/// Returns a sentence that names the topics to which the readers of a topic write, if there are
/// any.
fn downstream_topics(lineage: &Lineage, topic: &str) -> Option<String> {
    // The column of a node is its distance from the topic, positive downstream. Column 1 has the
    // readers, so the last column has the topics to which they write.
    let graph = lineage.around(topic, STEPS_DEFAULT);
    let names = graph
        .nodes
        .iter()
        .filter(|placed| placed.column == i32::from(STEPS_DEFAULT))
        .take(NAMED_MAX)
        .map(|placed| &placed.node.name);

    let downstream = join(names, ", ");
    if downstream.is_empty() {
        return None;
    }
    Some(format!(
        "Its readers write to other topics, such as {downstream}."
    ))
}

/// Returns a sentence that names the writers or the readers of a topic, if it has any.
fn broken_users(
    lineage: &Lineage,
    topic: &str,
    direction: Direction,
    role: &str,
) -> Option<String> {
    let users: Vec<&Node> = lineage
        .users(topic, direction)
        .map(|(node, _)| node)
        .collect();
    let named = join(users.iter().take(NAMED_MAX).map(|node| label(node)), ", ");

    match users.len() {
        0 => None,
        1..=NAMED_MAX => Some(format!("Breaks its {role}: {named}.")),
        all => Some(format!(
            "Breaks its {role}: {named} and {} more.",
            all - NAMED_MAX
        )),
    }
}

fn label(node: &Node) -> String {
    match (node.kind, &node.owner) {
        (NodeKind::Connector, _) => format!("connector {}", node.name),
        (NodeKind::Group, _) => format!("group {}", node.name),
        (_, Some(principal)) => format!("{} ({principal})", node.name),
        (_, None) => node.name.clone(),
    }
}
