//! Makes a compacted topic eligible for cleaning and waits until the broker has cleaned it.
//!
//! The topic was filled with `min.cleanable.dirty.ratio=1`, which keeps the cleaner from compacting
//! it. Lowering the ratio starts the compaction.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, bail};
use clap::Args;
use kafka_protocol::messages::IncrementalAlterConfigsRequest;
use kafka_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use kafka_protocol::protocol::StrBytes;
use tokio::time::Instant;

use crate::errors;
use crate::process::Work;
use crate::target::Target;

const INCREMENTAL_ALTER_CONFIGS_VERSION: i16 = 1;
const RESOURCE_TYPE_TOPIC: i8 = 2;
const OPERATION_SET: i8 = 0;
const TIMEOUT: Duration = Duration::from_secs(300);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

#[derive(Args)]
pub struct CleanOptions {
    /// Broker and topic; the topic must have one partition.
    #[command(flatten)]
    target: Target,
    /// Path of the broker's `cleaner-offset-checkpoint` file.
    #[arg(long)]
    checkpoint: PathBuf,
}

/// Measures from the change of the topic's configuration until the cleaner has written its
/// checkpoint.
pub async fn run(options: CleanOptions) -> Result<()> {
    let mut connection = options.target.broker.connect().await?;
    let request = lower_dirty_ratio_request(&options.target.topic);

    let meter = options.target.broker.meter()?;
    let deadline = Instant::now() + TIMEOUT;
    let response = connection
        .call(INCREMENTAL_ALTER_CONFIGS_VERSION, &request)
        .await?;
    for resource in &response.responses {
        if resource.error_code != errors::NONE {
            bail!("IncrementalAlterConfigs: error {}", resource.error_code);
        }
    }

    while !is_cleaned(&options) {
        if Instant::now() > deadline {
            bail!("the log is not cleaned after {TIMEOUT:?}");
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }

    meter.end("clean", Work::of(1))
}

fn lower_dirty_ratio_request(topic: &str) -> IncrementalAlterConfigsRequest {
    let ratio = AlterableConfig::default()
        .with_name(StrBytes::from_static_str("min.cleanable.dirty.ratio"))
        .with_config_operation(OPERATION_SET)
        .with_value(Some(StrBytes::from_static_str("0.01")));
    let resource = AlterConfigsResource::default()
        .with_resource_type(RESOURCE_TYPE_TOPIC)
        .with_resource_name(StrBytes::from_string(topic.to_owned()))
        .with_configs(vec![ratio]);
    IncrementalAlterConfigsRequest::default().with_resources(vec![resource])
}

/// Returns whether the checkpoint file has a line for partition 0 of the topic.
fn is_cleaned(options: &CleanOptions) -> bool {
    let entry = format!("{} 0 ", options.target.topic);
    let text = std::fs::read_to_string(&options.checkpoint).unwrap_or_default();
    text.lines().any(|line| line.starts_with(&entry))
}
