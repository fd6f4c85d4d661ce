//! Kafka Connect: connectors with their tasks, topics, lag and offsets, and the plugins of the
//! workers.
//!
//! Connect has no ACLs. Viewing needs DescribeConfigs on the cluster, and a change also needs
//! Alter.
//!
//! The *instances* of a connector are the connector itself and its tasks. A topic is *hidden* if
//! the user may not describe it. To *mask* a secret or a topic name is to replace it by a
//! placeholder. An *omission* tells the user which part of a response is missing and why, so that
//! one failure does not fail the whole request.

mod changes;
mod edit;
mod hidden;
mod list;
mod status_topic;

use std::collections::BTreeMap;

use ottla_api::authorizer::{Operation, Resource};
use ottla_client_connect::{
    Cause, ConnectError, Connector, Definition, Offset, Plugin, State, Status,
};
use ottla_client_operations::OperationError;
use ottla_client_operations::groups::{self, GroupView};
use ottla_security::acls::CLUSTER;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use self::hidden::HiddenTopics;
use self::list::Summary;
pub use self::list::visible_connectors;
use crate::connect_clusters::Cluster;
use crate::error::{Code, Error};
use crate::router::{Access, Call, Omission, Route};

pub fn routes() -> Vec<Route> {
    let reads = [
        Route::get("connectors", "List connectors", with_lag(), list::list),
        Route::get("connector", "Describe a connector", view(), describe),
        Route::get(
            "connector/offsets",
            "Show the offsets of a connector, and the lag of a sink",
            with_lag(),
            offsets,
        ),
        Route::get("connect/plugins", "List connector plugins", view(), plugins),
        Route::get(
            "connect/plugin",
            "List the settings of a plugin",
            view(),
            plugin,
        ),
        status_topic::route(),
    ];
    let changes = [
        Route::change::<changes::Operate>(),
        Route::change::<changes::SetOffset>(),
        Route::change::<edit::Create>(),
        Route::change::<edit::Edit>(),
    ];

    reads
        .into_iter()
        .chain(changes.into_iter().flatten())
        .collect()
}

/// The checks of a route that shows connectors.
fn view<I: 'static>() -> Access<I> {
    Access::requires(Operation::DescribeConfigs, Resource::Cluster, |_| CLUSTER)
        .and(Access::filtered_by(Operation::Describe, Resource::Topic))
}

/// The checks of a route that also shows the lag of a sink's consumer group.
fn with_lag<I: 'static>() -> Access<I> {
    view().and(Access::filtered_by(Operation::Describe, Resource::Group))
}

/// The checks of a change. Its preview shows states and settings, so it also needs the permission
/// to view.
fn operate<I: 'static>() -> Access<I> {
    Access::requires(Operation::Alter, Resource::Cluster, |_| CLUSTER).and(view())
}

fn find_cluster<'a>(call: &'a Call, name: &str) -> Result<&'a Cluster, Error> {
    let Some(cluster) = call.state.connect.get(name) else {
        let why = format!(
            "Connect cluster {name} is not configured. Set ottla.console.connect.{name}.url."
        );
        return Err(Error::new(Code::NotFound, why));
    };
    Ok(cluster)
}

/// Converts the error of a call that concerns one connector. Its message can quote the connector's
/// topics.
fn failure(call: &Call, cluster: &Cluster, error: ConnectError) -> Error {
    // These messages only quote the request. Masking them would reveal whether a topic with that
    // name exists.
    let quotes_request = matches!(
        error,
        ConnectError::InvalidName(_) | ConnectError::Refused { status: 404, .. }
    );

    let mut error = cluster.error(error);
    if !quotes_request {
        error.message = HiddenTopics::of(call).mask(&error.message);
    }
    error
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
struct ConnectorQuery {
    cluster: String,
    connector: String,
}

async fn find_connector(call: &Call, cluster: &Cluster, name: &str) -> Result<Connector, Error> {
    let connector = cluster.client()?.connector(name).await;
    connector.map_err(|error| failure(call, cluster, error))
}

#[derive(Serialize)]
#[cfg_attr(
    test,
    derive(schemars::JsonSchema),
    schemars(rename = "ConnectorDetails")
)]
struct Description {
    connector: Summary,
    /// The connector instance, followed by the tasks.
    instances: Vec<InstanceView>,
    settings: BTreeMap<String, String>,
    #[serde(flatten)]
    denials: Denials,
    omissions: Vec<Omission>,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
struct InstanceView {
    /// `None` for the connector instance.
    task: Option<u32>,
    state: State,
    worker: Option<String>,
    causes: Vec<Cause>,
}

/// Reasons why the user cannot operate, and cannot create or edit, the connectors of a cluster.
#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
struct Denials {
    operate_denied: Option<String>,
    edit_denied: Option<String>,
}

impl Denials {
    fn of(call: &Call, cluster: &Cluster) -> Self {
        let operate_denied = if call.allows_on_cluster(Operation::Alter) {
            None
        } else {
            Some("You lack the permission Alter on the cluster.".to_owned())
        };
        let switched_off = cluster.check_editing().err().map(|error| error.message);

        Self {
            edit_denied: operate_denied.clone().or(switched_off),
            operate_denied,
        }
    }
}

async fn describe(call: Call, query: ConnectorQuery) -> Result<Description, Error> {
    let cluster = find_cluster(&call, &query.cluster)?;
    let (connector, topics) = tokio::join!(
        find_connector(&call, cluster, &query.connector),
        cluster.client()?.topics(&query.connector),
    );
    let connector = connector?;
    let denials = Denials::of(&call, cluster);

    let mut omissions = Vec::new();
    let topics = topics.unwrap_or_else(|error| {
        omissions.push(list::topics_omission(&call, cluster.error(error)));
        Vec::new()
    });

    call.blocking(move |call| {
        let hidden = HiddenTopics::of(call).with_connector(&connector, &topics);
        let settings = connector
            .settings
            .iter()
            .map(|(key, value)| (key.clone(), hidden.mask_setting(key, value)));
        Description {
            connector: Summary::of(call, &query.cluster, &connector, &topics),
            instances: instance_views(&connector, &hidden),
            settings: settings.collect(),
            denials,
            omissions,
        }
    })
    .await
}

fn instance_views(connector: &Connector, hidden: &HiddenTopics<'_>) -> Vec<InstanceView> {
    connector
        .status
        .iter()
        .flat_map(Status::instances)
        .map(|(task, instance)| InstanceView {
            task,
            state: instance.state,
            worker: instance.worker.clone(),
            causes: instance
                .causes
                .iter()
                .map(|cause| hidden.mask_cause(cause))
                .collect(),
        })
        .collect()
}

#[derive(Serialize)]
#[cfg_attr(
    test,
    derive(schemars::JsonSchema),
    schemars(rename = "ConnectorOffsets")
)]
struct Offsets {
    items: Vec<OffsetView>,
    lag: Option<i64>,
    omissions: Vec<Omission>,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
struct OffsetView {
    /// JSON text, because it can contain 64-bit numbers.
    partition: String,
    offset: String,
    /// Only for a sink.
    sink: Option<SinkPosition>,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
struct SinkPosition {
    topic: String,
    partition: i32,
    offset: Option<i64>,
    lag: Option<i64>,
}

async fn offsets(call: Call, query: ConnectorQuery) -> Result<Offsets, Error> {
    let cluster = find_cluster(&call, &query.cluster)?;
    let connector = find_connector(&call, cluster, &query.connector).await?;

    let (offsets, group) = tokio::join!(
        cluster.client()?.offsets(&query.connector),
        sink_group(&call, connector.consumer_group.as_deref()),
    );
    let mut offsets = offsets.map_err(|error| failure(&call, cluster, error))?;

    // The offsets of a sink are those of its group, for which OffsetFetch requires this permission.
    if let Some(id) = &connector.consumer_group
        && !call.allows(Operation::Describe, Resource::Group, id)
    {
        offsets.clear();
    }

    let mut omissions = Vec::new();
    let group = group.unwrap_or_else(|error| {
        omissions.push(call.omission("lag", None, None, error));
        None
    });

    let lag = group.as_ref().and_then(total_lag);
    let items = call
        .blocking(move |call| offset_views(call, &offsets, group.as_ref()))
        .await?;
    Ok(Offsets {
        items,
        lag,
        omissions,
    })
}

/// Returns the offsets in topics that the user may describe. Those of a sink are sorted by topic
/// and partition.
fn offset_views(call: &Call, offsets: &[Offset], group: Option<&GroupView>) -> Vec<OffsetView> {
    let hidden = HiddenTopics::of(call);
    let lags: BTreeMap<(&str, i32), Option<i64>> = group
        .iter()
        .flat_map(|group| &group.partitions)
        .map(|view| ((view.topic.as_str(), view.partition), view.lag))
        .collect();

    let mut views = Vec::new();
    for offset in offsets {
        let sink = offset
            .sink_partition()
            .map(|(topic, partition)| SinkPosition {
                topic: topic.to_owned(),
                partition,
                offset: offset.sink_offset(),
                lag: lags.get(&(topic, partition)).copied().flatten(),
            });
        if let Some(sink) = &sink
            && !hidden.is_visible(&sink.topic)
        {
            continue;
        }

        let masked = |fields: Value| hidden.mask(&fields.to_string());
        views.push(OffsetView {
            partition: masked(json!(offset.partition)),
            offset: masked(json!(offset.offset)),
            sink,
        });
    }

    views.sort_by_cached_key(|view| {
        view.sink
            .as_ref()
            .map(|sink| (sink.topic.clone(), sink.partition))
    });
    views
}

/// Describes the consumer group of a sink, with the topics that the user may describe. Returns
/// `None` for a source, and for a sink that has never joined its group.
async fn sink_group(call: &Call, id: Option<&str>) -> Result<Option<GroupView>, Error> {
    let Some(id) = id else { return Ok(None) };
    if !call.allows(Operation::Describe, Resource::Group, id) {
        let why =
            "The offsets and the lag of a sink need the permission Describe on its consumer group.";
        return Err(Error::new(Code::Forbidden, why));
    }

    let client = call.client().await?;
    match groups::describe(&client, id).await {
        Ok(mut group) => {
            group.retain_partitions(|partition| {
                call.allows(Operation::Describe, Resource::Topic, &partition.topic)
            });
            Ok(Some(group))
        }
        Err(OperationError::UnknownGroup(_)) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// Returns the lag of a sink, or `None` if it is unknown in a partition. Ignores partitions without
/// a committed offset, because a sink commits none for an empty partition.
fn total_lag(group: &GroupView) -> Option<i64> {
    let is_complete = group
        .partitions
        .iter()
        .filter(|partition| partition.offset.is_some())
        .all(|partition| partition.lag.is_some());
    if is_complete { group.known_lag() } else { None }
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
struct ClusterQuery {
    cluster: String,
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
struct PluginQuery {
    cluster: String,
    class: String,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(inline))]
struct Items<T> {
    items: Vec<T>,
}

async fn plugins(call: Call, query: ClusterQuery) -> Result<Items<Plugin>, Error> {
    let cluster = find_cluster(&call, &query.cluster)?;
    let plugins = cluster.client()?.plugins().await;
    let items = plugins.map_err(|error| cluster.error(error))?;
    Ok(Items { items })
}

async fn plugin(call: Call, query: PluginQuery) -> Result<Items<Definition>, Error> {
    let cluster = find_cluster(&call, &query.cluster)?;
    let definitions = cluster.client()?.definitions(&query.class).await;
    let items = definitions.map_err(|error| cluster.error(error))?;
    Ok(Items { items })
}
