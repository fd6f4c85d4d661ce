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
use ottla_client_operations::clients::{Application, BrokerActivity, MONITOR_CLIENT_ID, Query};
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
        let mut groups = groups?;
        let (connectors, connect_omissions) = connectors?;
        omissions.append(&mut groups.omissions);
        omissions.extend(connect_omissions);

        call.blocking(move |call| {
            // A search in the console does not make the console a reader of the topic.
            let applications: Vec<Application> = activity
                .applications
                .into_iter()
                .map(|observed| observed.application)
                .filter(|application| !is_console(application))
                .collect();

            let lineage = visible_lineage(call, &applications, &connectors, &groups);

            let complete: Vec<&BrokerActivity> = activity
                .brokers
                .iter()
                .filter(|broker| is_complete(broker))
                .collect();
            Self {
                lineage,
                applications,
                complete_brokers: complete.iter().map(|broker| broker.broker).collect(),
                since_ms: observed_since_ms(&complete, call.ctx.now_ms()),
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

/// Joins the sources, and leaves out the topics that do not exist or that the user may not
/// describe.
fn visible_lineage(
    call: &Call,
    applications: &[Application],
    connectors: &[Connector],
    groups: &Groups,
) -> Lineage {
    let mut lineage = Lineage::new(applications, connectors);
    for topology in &groups.topologies {
        add_topology(&mut lineage, topology);
    }
    for view in &groups.views {
        for topic in view.topics() {
            lineage.add_group(&view.group, topic);
        }
    }

    let image = call.ctx.image();
    lineage.retain_topics(|topic| {
        image.topics.by_name(topic).is_some() && call.allows(Describe, Resource::Topic, topic)
    });
    lineage
}

/// Returns whether a broker has reported all its clients. A truncated report lacks rows because it
/// was too large. An overflow means that the broker's table of applications was full.
fn is_complete(broker: &BrokerActivity) -> bool {
    !broker.is_truncated && !broker.has_overflowed
}

/// Returns the time from which all these brokers have observed their clients. A broker knows its
/// clients since its start, but for at most a day.
fn observed_since_ms(brokers: &[&BrokerActivity], now_ms: i64) -> Option<i64> {
    let last_start_ms = brokers.iter().map(|broker| broker.started_ms).max()?;
    Some(last_start_ms.max(now_ms - DAY_MS))
}

/// Returns whether an application is the console or a broker's check of groups. The client id of
/// the console can end with the user, as in `ottla-console (User:alice)`.
fn is_console(application: &Application) -> bool {
    let client_id = application.client_id.as_deref();
    client_id.is_some_and(|id| matches!(id.split(" (").next(), Some(CLIENT_ID | MONITOR_CLIENT_ID)))
}

async fn read_groups(call: &Call, client: &Client) -> Result<Groups, Error> {
    let (overview, mut omissions) = visible_groups(call, client, &|_| true, None).await?;

    let streams_type = GroupKind::Streams.name().to_lowercase();
    let streams_groups = overview
        .groups
        .iter()
        .filter(|group| group.r#type == streams_type);
    let streams_group_count = streams_groups.clone().count();
    let requests: Vec<_> = streams_groups
        .take(TOPOLOGIES_MAX)
        .map(|group| client.describe_streams_group(&group.group))
        .collect();
    let responses = join_all(requests).await;
    let topologies: Vec<StreamsGroup> = responses.into_iter().filter_map(Result::ok).collect();

    if topologies.len() < streams_group_count {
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
