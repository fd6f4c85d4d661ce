//! The connectors of all Connect clusters.
//!
//! A topic is *hidden* if the user may not describe it. An *omission* tells the user which part of
//! a response is missing and why, so that one failure does not fail the whole request.

use std::time::Duration;

use futures::future::join_all;
use futures::{StreamExt, stream};
use ottla_api::authorizer::{Operation, Resource};
use ottla_client_connect::{Connector, ConnectorType, State, Status};
use serde::{Deserialize, Serialize};

use super::hidden::HiddenTopics;
use super::{Denials, sink_group, total_lag};
use crate::api::paging::{Page, Paging, SortKey};
use crate::error::Error;
use crate::router::{Call, Omission};

/// Time for which the list of connectors waits for a worker.
const LIST_WAIT_MAX: Duration = Duration::from_secs(3);
/// Time for which pages that are not about Connect wait for a worker.
const OTHER_WAIT_MAX: Duration = Duration::from_millis(500);
/// Maximum number of consumer groups that are described at the same time.
const GROUP_REQUESTS_MAX: usize = 16;
const FAILURE_CHARS_MAX: usize = 300;

/// A connector, with only those topics and groups that the user may describe.
#[derive(Serialize)]
#[cfg_attr(
    test,
    derive(schemars::JsonSchema),
    schemars(rename = "ConnectorSummary")
)]
pub struct Summary {
    /// Name of the Connect cluster.
    pub cluster: String,
    pub name: String,
    #[serde(rename = "type")]
    pub kind: ConnectorType,
    pub class: Option<String>,
    /// `Failed` if any task has failed.
    pub state: State,
    pub tasks: usize,
    pub running_tasks: usize,
    pub failed_tasks: usize,
    /// Root cause of the first failure, in one line.
    pub failure: Option<String>,
    /// Topics that a sink reads or a source writes, sorted.
    pub topics: Vec<String>,
    /// Number of further topics.
    pub hidden_topics: usize,
    pub consumer_group: Option<String>,
    pub dead_letter_topic: Option<String>,
}

impl Summary {
    /// `used_topics` are the topics that Connect has tracked.
    pub(super) fn of(
        call: &Call,
        cluster: &str,
        connector: &Connector,
        used_topics: &[String],
    ) -> Self {
        let hidden = HiddenTopics::of(call).with_connector(connector, used_topics);
        let all_topics = &hidden.connector_topics;
        let topics: Vec<String> = all_topics
            .iter()
            .filter(|topic| hidden.is_visible(topic))
            .map(|&topic| topic.to_owned())
            .collect();

        let status = connector.status.as_ref();
        let tasks = || status.iter().flat_map(|status| status.tasks.values());
        let failure = status.and_then(Status::root_cause).map(|cause| {
            let line = hidden.mask_cause(cause).heading();
            line.chars().take(FAILURE_CHARS_MAX).collect()
        });

        let consumer_group = connector
            .consumer_group
            .clone()
            .filter(|id| call.allows(Operation::Describe, Resource::Group, id));
        let dead_letter_topic = connector
            .dead_letter_topic
            .clone()
            .filter(|topic| hidden.is_visible(topic));

        Self {
            cluster: cluster.to_owned(),
            name: connector.name.clone(),
            kind: connector.kind,
            class: connector.class().map(str::to_owned),
            state: status.map_or(State::Unassigned, |status| status.state),
            tasks: tasks().count(),
            running_tasks: tasks().filter(|task| task.state == State::Running).count(),
            failed_tasks: tasks().filter(|task| task.state == State::Failed).count(),
            failure,
            hidden_topics: all_topics.len() - topics.len(),
            topics,
            consumer_group,
            dead_letter_topic,
        }
    }
}

/// Returns the connectors of all clusters, for pages that are not about Connect. It is empty
/// without DescribeConfigs on the cluster. A Connect cluster that does not respond becomes an
/// omission after at most half a second.
pub async fn visible_connectors(call: &Call) -> Result<(Vec<Summary>, Vec<Omission>), Error> {
    if call.state.connect.is_empty() || !call.allows_on_cluster(Operation::DescribeConfigs) {
        return Ok((Vec::new(), Vec::new()));
    }
    summaries(call, OTHER_WAIT_MAX).await
}

/// Lists the connectors of all clusters, and waits at most `wait` for each cluster.
async fn summaries(call: &Call, wait: Duration) -> Result<(Vec<Summary>, Vec<Omission>), Error> {
    let clusters = call.state.connect.values();
    let listings = join_all(clusters.map(|cluster| cluster.listing(wait))).await;

    call.blocking(move |call| {
        let mut summaries = Vec::new();
        let mut omissions = Vec::new();

        for (cluster, listing) in call.state.connect.keys().zip(listings) {
            let listing = match listing {
                Ok(listing) => listing,
                Err(error) => {
                    omissions.push(call.omission("connectors", None, None, error));
                    continue;
                }
            };
            if let Err(error) = &listing.topics {
                omissions.push(topics_omission(call, error.clone()));
            }

            let topics_by_connector = listing.topics.as_ref().ok();
            for connector in &listing.connectors {
                let used_topics = topics_by_connector
                    .and_then(|topics| topics.get(&connector.name))
                    .map(Vec::as_slice)
                    .unwrap_or_default();
                summaries.push(Summary::of(call, cluster, connector, used_topics));
            }
        }

        (summaries, omissions)
    })
    .await
}

/// Reports that Connect has not returned the topics that its connectors use.
pub(super) fn topics_omission(call: &Call, mut error: Error) -> Omission {
    error.message = format!(
        "Only the topics in the settings of connectors are known. {}",
        error.message
    );
    call.omission("topics", None, None, error)
}

#[derive(Clone, Copy, Default, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub(super) enum Column {
    Name,
    #[default]
    State,
    Cluster,
    Tasks,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "ConnectorList"))]
pub(super) struct List {
    #[serde(flatten)]
    page: Page<Row>,
    clusters: Vec<ClusterView>,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "ConnectorRow"))]
struct Row {
    #[serde(flatten)]
    summary: Summary,
    lag: Option<i64>,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
struct ClusterView {
    name: String,
    #[serde(flatten)]
    denials: Denials,
}

pub(super) async fn list(call: Call, paging: Paging<Column>) -> Result<List, Error> {
    let (mut summaries, omissions) = summaries(&call, LIST_WAIT_MAX).await?;
    summaries.retain(|summary| {
        paging.matches(&summary.name) || summary.topics.iter().any(|topic| paging.matches(topic))
    });

    let rows = summaries
        .into_iter()
        .map(|summary| Row { summary, lag: None })
        .collect();
    let mut page = paging.page(rows, |Row { summary, .. }: &Row| {
        Some(match paging.column() {
            Column::Name => SortKey::Text(summary.name.clone()),
            Column::State => SortKey::Count(urgency(summary.state)),
            Column::Cluster => SortKey::Text(summary.cluster.clone()),
            Column::Tasks => SortKey::Count(summary.tasks),
        })
    });
    page.omissions = omissions;

    // The lag takes requests for each group, so it is read only for the rows of this page.
    if let Err(error) = add_lags(&call, &mut page.items).await {
        page.omissions.push(call.omission("lag", None, None, error));
    }

    let clusters = call
        .state
        .connect
        .values()
        .map(|cluster| ClusterView {
            name: cluster.name.clone(),
            denials: Denials::of(&call, cluster),
        })
        .collect();
    Ok(List { page, clusters })
}

/// Adds the lag to each row for which it is available, and then returns the first error.
async fn add_lags(call: &Call, rows: &mut [Row]) -> Result<(), Error> {
    let lookups: Vec<_> = rows.iter_mut().map(|row| add_lag(call, row)).collect();
    let results: Vec<_> = stream::iter(lookups)
        .buffered(GROUP_REQUESTS_MAX)
        .collect()
        .await;
    results.into_iter().collect()
}

async fn add_lag(call: &Call, row: &mut Row) -> Result<(), Error> {
    let group = sink_group(call, row.summary.consumer_group.as_deref()).await?;
    row.lag = group.as_ref().and_then(total_lag);
    Ok(())
}

/// Sorts the states that need attention first.
fn urgency(state: State) -> usize {
    match state {
        State::Failed => 0,
        State::Unassigned | State::Restarting | State::Unknown => 1,
        State::Paused | State::Stopped => 2,
        State::Running => 3,
    }
}
