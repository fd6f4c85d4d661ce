//! Creates topics for the benchmarks: single ones, or many at once.

use std::time::Duration;

use anyhow::{Context, Result, bail};
use clap::Args;
use kafka_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::{
    BrokerId, CreateTopicsRequest, ListOffsetsRequest, ListOffsetsResponse,
};
use kafka_protocol::protocol::StrBytes;
use ottla_storage::batch::Codec;
use tokio::time::Instant;

use crate::connection::Connection;
use crate::errors;
use crate::process::Work;
use crate::target::Broker;
use crate::{frames, produce};

const CREATE_TOPICS_VERSION: i16 = 7;
pub const LIST_OFFSETS_VERSION: i16 = 7;
const LATEST_TIMESTAMP: i64 = -1;
const TIMEOUT_MS: i32 = 60_000;
const TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(2);

#[derive(Args)]
pub struct CreateOptions {
    #[command(flatten)]
    broker: Broker,
    /// Prefix of the topic names.
    #[arg(long)]
    prefix: String,
    #[arg(long)]
    topics: usize,
    /// Partitions per topic.
    #[arg(long)]
    partitions: i32,
    /// Write a record to each partition of the new topics.
    #[arg(long)]
    fill: bool,
}

/// Creates topics with one request and waits until every partition has a leader that responds. This
/// can be long after the CreateTopics response.
pub async fn run(options: CreateOptions) -> Result<()> {
    let names: Vec<_> = (0..options.topics)
        .map(|number| format!("{}-{number}", options.prefix))
        .collect();
    let mut connection = options.broker.connect().await?;

    let meter = options.broker.meter()?;
    create(&mut connection, &names, options.partitions, &[]).await?;

    let deadline = Instant::now() + TIMEOUT;
    while !are_served(&mut connection, &names, options.partitions).await? {
        if Instant::now() > deadline {
            bail!("not all partitions are served after {TIMEOUT:?}");
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }

    let partitions = options.topics as u64 * u64::try_from(options.partitions)?;
    meter.end("create", Work::of(partitions))?;

    if options.fill {
        let batch = frames::batch(1, 100, Codec::None);
        for name in &names {
            let request = frames::produce_to(name, 0..options.partitions, 1, &batch);
            let response = connection.call(frames::PRODUCE_VERSION, &request).await?;
            produce::ensure_accepted(&response)?;
        }
    }
    Ok(())
}

/// Creates the topics that do not exist.
pub async fn create(
    connection: &mut Connection,
    names: &[String],
    partitions: i32,
    configs: &[(&'static str, &'static str)],
) -> Result<()> {
    let config = |(key, value): &(&'static str, &'static str)| {
        CreatableTopicConfig::default()
            .with_name(StrBytes::from_static_str(key))
            .with_value(Some(StrBytes::from_static_str(value)))
    };
    let topic = |name: &String| {
        CreatableTopic::default()
            .with_name(frames::topic_name(name))
            .with_num_partitions(partitions)
            .with_replication_factor(1)
            .with_configs(configs.iter().map(config).collect())
    };
    let request = CreateTopicsRequest::default()
        .with_topics(names.iter().map(topic).collect())
        .with_timeout_ms(TIMEOUT_MS);

    let response = connection.call(CREATE_TOPICS_VERSION, &request).await?;
    for topic in &response.topics {
        if !matches!(
            topic.error_code,
            errors::NONE | errors::TOPIC_ALREADY_EXISTS
        ) {
            bail!(
                "CreateTopics: error {} for {:?}",
                topic.error_code,
                topic.name
            );
        }
    }
    Ok(())
}

/// Returns the offset and timestamp of the first record of partition 0 that is not older than
/// `timestamp_ms`, which can also be one of the special timestamps.
pub async fn offset_at(
    connection: &mut Connection,
    topic: &str,
    timestamp_ms: i64,
) -> Result<(i64, i64)> {
    let response = list_offsets(connection, &[topic.to_owned()], 1, timestamp_ms).await?;
    offset_and_timestamp(&response)
}

/// Returns the offset and timestamp of the only partition in the response, or its error.
pub fn offset_and_timestamp(response: &ListOffsetsResponse) -> Result<(i64, i64)> {
    let mut partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
    let partition = partitions.next().context("empty response")?;
    match partition.error_code {
        errors::NONE => Ok((partition.offset, partition.timestamp)),
        error => bail!("ListOffsets: error {error}"),
    }
}

/// Returns whether the broker answers ListOffsets without an error for all partitions.
async fn are_served(
    connection: &mut Connection,
    names: &[String],
    partitions: i32,
) -> Result<bool> {
    let response = list_offsets(connection, names, partitions, LATEST_TIMESTAMP).await?;
    let mut results = response.topics.iter().flat_map(|topic| &topic.partitions);
    Ok(results.all(|partition| partition.error_code == errors::NONE))
}

async fn list_offsets(
    connection: &mut Connection,
    names: &[String],
    partitions: i32,
    timestamp_ms: i64,
) -> Result<ListOffsetsResponse> {
    let request = list_offsets_request(names, partitions, timestamp_ms);
    connection.call(LIST_OFFSETS_VERSION, &request).await
}

/// Returns a request for the first `partitions` partitions of each topic.
pub fn list_offsets_request(
    names: &[String],
    partitions: i32,
    timestamp_ms: i64,
) -> ListOffsetsRequest {
    let partition = |index| {
        ListOffsetsPartition::default()
            .with_partition_index(index)
            .with_timestamp(timestamp_ms)
    };
    let topic = |name: &String| {
        ListOffsetsTopic::default()
            .with_name(frames::topic_name(name))
            .with_partitions((0..partitions).map(partition).collect())
    };

    ListOffsetsRequest::default()
        .with_replica_id(BrokerId(-1))
        .with_topics(names.iter().map(topic).collect())
}
