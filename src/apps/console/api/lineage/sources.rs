//! Collects the sources of the lineage: client data, groups, streams topologies and connectors.
//!
//! The *lineage* is the graph of which applications, groups and connectors write and read which
//! topics. A *flow* is one of its edges. *Client data* is what an Ottla broker records about the
//! requests of its clients. Apache Kafka brokers have none. An *application* is all connections
//! with the same principal and client id, apart from a trailing number or UUID that distinguishes
//! its *instances*. An *omission* tells the user which part of a response is missing and why, so
//! that one failure does not fail the whole request.

use std::collections::BTreeSet;

use futures::future::join_all;
use ottla_api::authorizer::Operation::Describe;
use ottla_api::authorizer::Resource;
use ottla_client::groups::streams::StreamsGroup;
use ottla_client::{Client, GroupKind};
use ottla_client_connect::ConnectorType;
use ottla_client_operations::clients::{Application, Query};
use ottla_client_operations::groups::GroupView;
use ottla_client_operations::lineage::{Connector, Direction, Lineage};
use ottla_metadata::image::Topic;

use crate::api::connect::visible_connectors;
use crate::api::groups::visible_groups;
use crate::error::{Code, Error};
use crate::router::{CLIENT_ID, Call, Omission};

/// Time after which a broker forgets a client.
const DAY_MS: i64 = 24 * 60 * 60 * 1000;
/// Maximum number of topologies to read, because each takes a request. The other streams groups
/// have only their observed topics.
const TOPOLOGIES_MAX: usize = 50;

/// The lineage of the topics that the user may describe.
pub struct Sources {
    pub lineage: Lineage,
    pub applications: Vec<Application>,
    /// The brokers with complete client data.
    complete_brokers: BTreeSet<i32>,
    /// Time from which all these brokers have observed their clients.
    pub since_ms: Option<i64>,
    pub omissions: Vec<Omission>,
}

/// The groups that the user may describe.
struct Groups {
    views: Vec<GroupView>,
    topologies: Vec<StreamsGroup>,
    omissions: Vec<Omission>,
}

impl Sources {
    pub async fn read(call: &Call) -> Result<Self, Error> {
        let client = call.client().await?;
        let query = Query {
            applications: true,
            ..Query::default()
        };
        let ((activity, mut omissions), groups, connectors) = tokio::join!(
            call.activity_or_omission(&client, &query, "client data"),
            read_groups(call, &client),
            read_connectors(call)
        );
        let Groups {
            views,
            topologies,
            omissions: group_omissions,
        } = groups?;
        let (connectors, connect_omissions) = connectors?;
        omissions.extend(group_omissions);
        omissions.extend(connect_omissions);

        call.blocking(move |call| {
            // A search in the console does not make the console a reader of the topic.
            let applications: Vec<Application> = activity
                .applications
                .into_iter()
                .map(|observed| observed.application)
                .filter(|application| !is_console(application))
                .collect();

            let mut lineage = Lineage::new(&applications, &connectors);
            for topology in &topologies {
                add_topology(&mut lineage, topology);
            }
            for view in &views {
                for topic in view.topics() {
                    lineage.add_group(&view.group, topic);
                }
            }

            let image = call.ctx.image();
            lineage.retain_topics(|topic| {
                image.topics.by_name(topic).is_some()
                    && call.allows(Describe, Resource::Topic, topic)
            });

            // A truncated report lacks rows because it was too large. An overflow means that the
            // broker's table of applications was full. In both cases, a client may be missing.
            let complete = activity
                .brokers
                .iter()
                .filter(|broker| !broker.is_truncated && !broker.has_overflowed);
            // A broker knows its clients since its start, but for at most a day. All brokers
            // together therefore cover only the time since the latest start, or the last day if
            // that is shorter.
            let last_start_ms = complete.clone().map(|broker| broker.started_ms).max();
            let since_ms =
                last_start_ms.map(|started_ms| started_ms.max(call.ctx.now_ms() - DAY_MS));

            Self {
                lineage,
                applications,
                complete_brokers: complete.map(|broker| broker.broker).collect(),
                since_ms,
                omissions,
            }
        })
        .await
    }

    /// Returns whether all requests for a topic are known, so that a missing flow means that there
    /// is none.
    pub fn observes(&self, call: &Call, topic: &Topic) -> bool {
        let has_all_leaders = topic
            .partitions
            .values()
            .all(|partition| self.complete_brokers.contains(&partition.leader));
        has_all_leaders && call.allows(Describe, Resource::Topic, &topic.name)
    }
}

/// The client id of the console can end with the user, as in `ottla-console (User:alice)`.
fn is_console(application: &Application) -> bool {
    let client_id = application.client_id.as_deref();
    client_id.is_some_and(|id| id.split(" (").next() == Some(CLIENT_ID))
}

async fn read_groups(call: &Call, client: &Client) -> Result<Groups, Error> {
    let (overview, mut omissions) = visible_groups(call, client, &|_| true, None).await?;

    let streams_type = GroupKind::Streams.name().to_lowercase();
    let mut streams_groups = overview
        .groups
        .iter()
        .filter(|group| group.r#type == streams_type);
    let requests: Vec<_> = streams_groups
        .by_ref()
        .take(TOPOLOGIES_MAX)
        .map(|group| client.describe_streams_group(&group.group))
        .collect();
    let mut is_incomplete = streams_groups.next().is_some();

    let mut topologies = Vec::new();
    for response in join_all(requests).await {
        match response {
            Ok(topology) => topologies.push(topology),
            Err(_) => is_incomplete = true,
        }
    }

    if is_incomplete {
        // The error of the coordinator could name a hidden topic.
        let error = Error::new(
            Code::Unavailable,
            "The topology of a streams group is unknown.",
        );
        omissions.push(call.omission("topologies", None, None, error));
    }

    Ok(Groups {
        views: overview.groups,
        topologies,
        omissions,
    })
}

/// Adds the topics that a streams group reads, and its internal topics, which it also writes.
fn add_topology(lineage: &mut Lineage, group: &StreamsGroup) {
    let id = &group.description.group_id;
    let internal = group.internal_topics();

    for topic in group.source_topics().union(&internal) {
        lineage.add_topology(id, Direction::Reads, topic);
    }
    for topic in internal {
        lineage.add_topology(id, Direction::Writes, topic);
    }
}

async fn read_connectors(call: &Call) -> Result<(Vec<Connector>, Vec<Omission>), Error> {
    let (summaries, omissions) = visible_connectors(call).await?;

    let mut connectors = Vec::new();
    for summary in summaries {
        let direction = match summary.kind {
            ConnectorType::Source => Some(Direction::Writes),
            ConnectorType::Sink => Some(Direction::Reads),
            ConnectorType::Unknown => None,
        };
        let topics = summary
            .topics
            .into_iter()
            .filter_map(|topic| Some((direction?, topic)));
        let dead_letters = summary
            .dead_letter_topic
            .map(|topic| (Direction::Writes, topic));

        connectors.push(Connector {
            cluster: summary.cluster,
            name: summary.name,
            group: summary.consumer_group,
            topics: topics.chain(dead_letters).collect(),
        });
    }
    Ok((connectors, omissions))
}
