//! Topics of the whole cluster. Replicas and settings come from the metadata of this node, offsets
//! and sizes from the leaders.
//!
//! In the `Access` of a route, the router enforces each `requires`, and the handler leaves out
//! whatever a `filtered_by` does not allow. An *omission* tells the user which part of a response
//! is missing and why, so that one failure does not fail the whole request.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::http::Method;
use futures::StreamExt;
use futures::stream::try_unfold;
use ottla_api::authorizer::Operation::{self, Describe, DescribeConfigs};
use ottla_api::authorizer::Resource;
use ottla_api::configs::{dynamic_configs, effective};
use ottla_base::ids::is_internal_topic;
use ottla_client::{Client, OffsetSpec};
use ottla_client_operations::tiering;
use ottla_config::effective::Origin;
use ottla_config::{EffectiveConfig, Settings, describe, keys};
use ottla_metadata::Image;
use ottla_metadata::image::{ConfigResource, Topic};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use super::paging::{Page, Paging, SortKey};
use super::partition_figures::{Figures, OffsetRanges, offsets, sizes};
use super::topic_usage::{Reads, Usage, Writes};
use crate::error::{Code, Error};
use crate::router::{Access, Call, Encode, Item, Items, Omission, Route};

const WATCH_INTERVAL: Duration = Duration::from_secs(1);

/// The operations on a topic, with their names in [`Details::operations`].
const OPERATIONS: [(Operation, &str); 7] = [
    (Operation::Read, "read"),
    (Operation::Write, "write"),
    (Operation::Delete, "delete"),
    (Operation::Alter, "alter"),
    (Describe, "describe"),
    (DescribeConfigs, "describe_configs"),
    (Operation::AlterConfigs, "alter_configs"),
];

pub fn routes() -> Vec<Route> {
    let requires =
        |operation| Access::<Named>::requires(operation, Resource::Topic, |named| &named.topic);
    let listing = Access::filtered_by(Describe, Resource::Topic)
        .and(Access::filtered_by(Describe, Resource::Group))
        .and(columns());

    vec![
        Route::get("topics", "List topics", listing, list),
        Route::get(
            "topic",
            "Describe a topic and its partitions",
            requires(Describe).and(columns()),
            get,
        ),
        Route::get(
            "topic/settings",
            "List the settings of a topic",
            requires(DescribeConfigs),
            settings,
        ),
        Route::stream(
            Method::GET,
            "topic/watch",
            "Follow the end offsets of a topic",
            requires(Describe),
            watch,
        ),
    ]
}

/// Permissions for the size and the retention in a [`Summary`].
fn columns<I: 'static>() -> Access<I> {
    Access::filtered_by(Describe, Resource::Cluster)
        .and(Access::filtered_by(DescribeConfigs, Resource::Topic))
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
struct Named {
    topic: String,
}

/// Returns a topic by name, or a `NotFound` error. It checks no permission.
pub(super) fn find(image: &Image, name: &str) -> Result<Arc<Topic>, Error> {
    let topic = image.topics.by_name(name).cloned();
    topic.ok_or_else(|| Error::new(Code::NotFound, format!("There is no topic {name}.")))
}

/// Returns the `cleanup.policy` of a topic. The user needs no DescribeConfigs, because Produce and
/// DeleteRecords also reveal the policy with their errors.
pub(super) fn cleanup_policies(call: &Call, topic: &str) -> Vec<String> {
    let image = call.ctx.image();
    let overrides = dynamic_configs(&image, &ConfigResource::topic(topic));
    let defaults = effective(&call.ctx, &image);
    defaults.topic(overrides).get(keys::topic::CLEANUP_POLICY)
}

#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "TopicSummary"))]
struct Summary {
    name: String,
    id: String,
    is_internal: bool,
    partitions: usize,
    replication_factor: usize,
    under_replicated: usize,
    offline: usize,
    size_bytes: Option<i64>,
    records: Option<i64>,
    cleanup_policy: Option<String>,
    retention_ms: Option<i64>,
    retention_bytes: Option<i64>,
}

/// The sources of a [`Summary`].
struct Summarizer<'a> {
    call: &'a Call,
    image: Arc<Image>,
    defaults: EffectiveConfig,
    sizes: Figures,
    offsets: OffsetRanges,
}

impl<'a> Summarizer<'a> {
    fn new(call: &'a Call, sizes: Figures, offsets: OffsetRanges) -> Self {
        let image = call.ctx.image();
        Self {
            call,
            defaults: effective(&call.ctx, &image),
            image,
            sizes,
            offsets,
        }
    }

    fn summary(&self, topic: &Topic) -> Summary {
        let overrides = dynamic_configs(&self.image, &ConfigResource::topic(&*topic.name));
        let may_see_settings = self
            .call
            .allows(DescribeConfigs, Resource::Topic, &topic.name);
        let settings = self.defaults.topic(overrides);
        let settings = may_see_settings.then_some(&settings);

        Summary {
            name: topic.name.to_string(),
            id: topic.id.to_string(),
            is_internal: is_internal_topic(&topic.name),
            partitions: topic.partitions.len(),
            replication_factor: replication_factor(topic),
            under_replicated: under_replicated(topic),
            offline: offline(topic),
            size_bytes: self.sizes.of_topic(topic),
            records: self.offsets.records(topic),
            cleanup_policy: settings
                .map(|settings| settings.get(keys::topic::CLEANUP_POLICY).join(",")),
            retention_ms: settings.map(|settings| settings.get(keys::topic::RETENTION_MS)),
            retention_bytes: settings.map(|settings| settings.get(keys::topic::RETENTION_BYTES)),
        }
    }

    fn into_omissions(self) -> Vec<Omission> {
        let mut omissions = self.sizes.omissions;
        omissions.extend(self.offsets.omissions);
        omissions
    }
}

/// Returns the largest number of replicas of a partition. Replicas that a reassignment is adding do
/// not count.
fn replication_factor(topic: &Topic) -> usize {
    let factors = topic.partitions.values().map(|partition| {
        let adding = partition.adding.len();
        partition.replicas.len().saturating_sub(adding)
    });
    factors.max().unwrap_or(0)
}

/// Counts the partitions whose ISR lacks more replicas than a reassignment is adding.
fn under_replicated(topic: &Topic) -> usize {
    topic
        .partitions
        .values()
        .filter(|partition| partition.isr.len() + partition.adding.len() < partition.replicas.len())
        .count()
}

/// Counts the partitions without a leader.
fn offline(topic: &Topic) -> usize {
    topic
        .partitions
        .values()
        .filter(|partition| !partition.has_leader())
        .count()
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
struct ListQuery {
    #[serde(default)]
    internal: bool,
    #[serde(flatten)]
    paging: Paging<Column>,
}

#[derive(Clone, Copy, Default, PartialEq, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
enum Column {
    #[default]
    Name,
    Partitions,
    ReplicationFactor,
    UnderReplicated,
    SizeBytes,
    RecordsPerSecond,
    Producers,
    Groups,
    LagMax,
}

impl Column {
    /// Returns the value of a topic in this column. `sizes` and `usage` are needed only for their
    /// own columns.
    fn sort_key(
        self,
        topic: &Topic,
        sizes: Option<&Figures>,
        usage: Option<&Usage>,
    ) -> Option<SortKey> {
        match self {
            Self::Name => Some(SortKey::Text(topic.name.to_lowercase())),
            Self::Partitions => Some(SortKey::Count(topic.partitions.len())),
            Self::ReplicationFactor => Some(SortKey::Count(replication_factor(topic))),
            Self::UnderReplicated => Some(SortKey::Count(under_replicated(topic))),
            Self::SizeBytes => sizes?.of_topic(topic).map(SortKey::Long),
            Self::RecordsPerSecond => usage?.writes(topic).records_per_second.map(SortKey::rate),
            Self::Producers => usage?.writes(topic).producers.map(SortKey::Count),
            Self::Groups => usage?.reads(topic).groups.map(SortKey::Count),
            Self::LagMax => usage?.reads(topic).lag_max.map(SortKey::Long),
        }
    }
}

#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "TopicRow"))]
struct Listed {
    #[serde(flatten)]
    summary: Summary,
    #[serde(flatten)]
    writes: Writes,
    #[serde(flatten)]
    reads: Reads,
}

async fn list(call: Call, query: ListQuery) -> Result<Page<Listed>, Error> {
    let client = call.client().await?;
    let paging = query.paging.clone();
    let topics = call
        .blocking(move |call| matching_topics(call, &query))
        .await?;

    // The figures that determine the order are needed for all topics.
    let column = paging.column();
    let all_sizes = match column {
        Column::SizeBytes => Some(sizes(&call, &client, &topics).await),
        _ => None,
    };
    let all_usage = match column {
        Column::RecordsPerSecond | Column::Producers | Column::Groups | Column::LagMax => {
            Some(Usage::of(&call, &client, &topics).await)
        }
        _ => None,
    };
    let page = paging.page(topics, |topic| {
        column.sort_key(topic, all_sizes.as_ref(), all_usage.as_ref())
    });

    // The other figures are needed only for the rows of the page.
    let page_sizes = async {
        match all_sizes {
            Some(all_sizes) => all_sizes,
            None => sizes(&call, &client, &page.items).await,
        }
    };
    let usage = async {
        match all_usage {
            Some(all_usage) => all_usage,
            None => Usage::of(&call, &client, &page.items).await,
        }
    };
    let (page_sizes, usage, ranges) = tokio::join!(
        page_sizes,
        usage,
        OffsetRanges::of(&call, &client, &page.items)
    );

    let summarizer = Summarizer::new(&call, page_sizes, ranges);
    let items = page
        .items
        .iter()
        .map(|topic| Listed {
            summary: summarizer.summary(topic),
            writes: usage.writes(topic),
            reads: usage.reads(topic),
        })
        .collect();
    let mut omissions = summarizer.into_omissions();
    omissions.extend(usage.omissions);

    Ok(Page {
        items,
        total: page.total,
        offset: page.offset,
        omissions,
    })
}

/// Returns the topics that match the query and that the user may describe.
fn matching_topics(call: &Call, query: &ListQuery) -> Vec<Arc<Topic>> {
    let image = call.ctx.image();
    let topics = image.topics.iter().filter(|topic| {
        (query.internal || !is_internal_topic(&topic.name))
            && query.paging.matches(&topic.name)
            && call.allows(Describe, Resource::Topic, &topic.name)
    });
    topics.cloned().collect()
}

#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "TopicDetails"))]
struct Details {
    topic: Summary,
    partitions: Vec<PartitionRow>,
    operations: Vec<&'static str>,
    /// `None` if the topic is not tiered, or if the user may not describe the cluster.
    remote: Option<Remote>,
    omissions: Vec<Omission>,
}

/// The sizes are unknown unless all leaders have reported.
#[derive(Default, Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
struct Remote {
    size_bytes: Option<u64>,
    copy_lag_bytes: Option<u64>,
    error: Option<String>,
}

/// Returns the state of a topic in tiered storage.
async fn remote(call: &Call, client: &Client, topic: &Topic) -> Option<Remote> {
    let image = call.ctx.image();
    let overrides = dynamic_configs(&image, &ConfigResource::topic(&*topic.name));
    let is_tiered = effective(&call.ctx, &image)
        .topic(overrides)
        .get(keys::topic::REMOTE_STORAGE_ENABLE);
    if !(is_tiered && call.allows_on_cluster(Describe)) {
        return None;
    }

    // If the request fails or the topic has no report, the empty default covers no partitions. The
    // sizes below are then unknown.
    let reports = tiering::status(client).await.unwrap_or_default().topics;
    let report = reports
        .into_iter()
        .find(|report| *report.topic == *topic.name)
        .unwrap_or_default();

    let is_complete = report.partitions == topic.partitions.len() as u64;
    Some(Remote {
        size_bytes: is_complete.then_some(report.remote_bytes),
        copy_lag_bytes: is_complete.then_some(report.copy_lag_bytes),
        error: report.error,
    })
}

#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
struct PartitionRow {
    partition: i32,
    leader: Option<i32>,
    leader_epoch: i32,
    replicas: Vec<i32>,
    isr: Vec<i32>,
    adding: Vec<i32>,
    start_offset: Option<i64>,
    end_offset: Option<i64>,
    size_bytes: Option<i64>,
}

async fn get(call: Call, named: Named) -> Result<Details, Error> {
    let topic = find(&call.ctx.image(), &named.topic)?;
    let client = call.client().await?;
    let topics = [topic.clone()];

    let (sizes, ranges, remote) = tokio::join!(
        sizes(&call, &client, &topics),
        OffsetRanges::of(&call, &client, &topics),
        remote(&call, &client, &topic)
    );

    let partitions = topic
        .partitions
        .iter()
        .map(|(&index, partition)| PartitionRow {
            partition: index,
            leader: partition.has_leader().then_some(partition.leader),
            leader_epoch: partition.leader_epoch,
            replicas: partition.replicas.clone(),
            isr: partition.isr.clone(),
            adding: partition.adding.clone(),
            start_offset: ranges.start.of_partition(&topic, index),
            end_offset: ranges.end.of_partition(&topic, index),
            size_bytes: sizes.of_partition(&topic, index),
        })
        .collect();
    let operations = OPERATIONS
        .into_iter()
        .filter(|(operation, _)| call.allows(*operation, Resource::Topic, &topic.name))
        .map(|(_, name)| name)
        .collect();

    let summarizer = Summarizer::new(&call, sizes, ranges);
    Ok(Details {
        topic: summarizer.summary(&topic),
        partitions,
        operations,
        remote,
        omissions: summarizer.into_omissions(),
    })
}

#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(inline))]
struct SettingList {
    settings: Vec<Setting>,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "TopicSetting"))]
struct Setting {
    name: String,
    value: Option<String>,
    /// The value after a reset.
    default: Option<String>,
    source: &'static str,
    is_sensitive: bool,
    r#type: Option<String>,
    doc: Option<&'static str>,
}

impl Setting {
    /// `defaults` are the settings of a topic without overrides.
    fn new(entry: describe::Entry, defaults: &[describe::Entry]) -> Self {
        let default = defaults.iter().find(|default| default.name == entry.name);
        let source = match entry.origin {
            Origin::DynamicBroker => "broker",
            Origin::DynamicDefaultBroker => "cluster",
            Origin::StaticBroker => "file",
            Origin::Default => "default",
            Origin::Topic | Origin::ClientMetrics | Origin::Group => "topic",
        };

        Self {
            name: entry.name,
            value: entry.value,
            default: default.and_then(|default| default.value.clone()),
            source,
            is_sensitive: entry.is_sensitive,
            r#type: entry.kind.map(|kind| kind.name().to_lowercase()),
            doc: entry.doc,
        }
    }
}

async fn settings(call: Call, named: Named) -> Result<SettingList, Error> {
    let image = call.ctx.image();
    // Only checks that the topic exists. An unknown topic would otherwise show the defaults.
    find(&image, &named.topic)?;

    let broker = effective(&call.ctx, &image);
    let overrides = dynamic_configs(&image, &ConfigResource::topic(named.topic));
    let defaults = describe::topic(&broker, &BTreeMap::new());

    let mut settings: Vec<Setting> = describe::topic(&broker, &overrides)
        .into_iter()
        .map(|entry| Setting::new(entry, &defaults))
        .collect();
    settings.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(SettingList { settings })
}

#[derive(Clone, PartialEq, Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
struct EndOffsets {
    partitions: Vec<EndOffset>,
}

#[derive(Clone, PartialEq, Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
struct EndOffset {
    partition: i32,
    end_offset: Option<i64>,
}

/// The state of a stream that polls the end offsets of a topic.
struct Watch {
    call: Call,
    client: Client,
    topic: String,
    /// The latest item of the stream. `None` before the first one, which is sent without a delay.
    sent: Option<EndOffsets>,
}

impl Watch {
    /// Waits until the end offsets differ from those that were sent last.
    async fn next(mut self, encode: Encode<EndOffsets>) -> Result<Option<(Item, Self)>, Error> {
        loop {
            if self.sent.is_some() {
                sleep(WATCH_INTERVAL).await;
            }

            let current = self.read_end_offsets().await?;
            if self.sent.as_ref() != Some(&current) {
                let item = encode(&self.call, &current)?;
                self.sent = Some(current);
                return Ok(Some((item, self)));
            }
        }
    }

    async fn read_end_offsets(&self) -> Result<EndOffsets, Error> {
        let topic = find(&self.call.ctx.image(), &self.topic)?;
        let topics = std::slice::from_ref(&topic);
        let ends = offsets(&self.call, &self.client, topics, OffsetSpec::Latest).await;

        let partitions = topic.partitions.keys().map(|&partition| EndOffset {
            partition,
            end_offset: ends.of_partition(&topic, partition),
        });
        Ok(EndOffsets {
            partitions: partitions.collect(),
        })
    }
}

async fn watch(call: Call, named: Named) -> Result<Items<EndOffsets>, Error> {
    // An unknown topic fails with an HTTP status here, instead of inside the stream.
    find(&call.ctx.image(), &named.topic)?;

    let client = call.client().await?;
    let watch = Watch {
        call,
        client,
        topic: named.topic,
        sent: None,
    };
    Ok(Items::new(|encode| {
        try_unfold(watch, move |watch| watch.next(encode)).boxed()
    }))
}
