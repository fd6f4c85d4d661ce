//! Waits until a broker that was just started has loaded its groups from `__consumer_offsets`.
//!
//! The command `fill-offsets` has written these groups, each with offsets for up to 100 partitions
//! of one topic.

use std::time::Duration;

use anyhow::{Result, bail};
use clap::Args;
use kafka_protocol::messages::offset_fetch_request::{
    OffsetFetchRequestGroup, OffsetFetchRequestTopics,
};
use kafka_protocol::messages::{GroupId, OffsetFetchRequest, TopicName};
use kafka_protocol::protocol::StrBytes;
use tokio::time::Instant;

use crate::errors;
use crate::fill::{TOPIC, group_name};
use crate::process::Work;
use crate::target::Launched;

const OFFSET_FETCH_VERSION: i16 = 8;
const TIMEOUT: Duration = Duration::from_secs(300);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

#[derive(Args)]
pub struct LoadOptions {
    #[command(flatten)]
    launched: Launched,
    /// Whether there are groups to load. If so, a response without committed offsets is an error.
    #[arg(long)]
    is_filled: bool,
}

/// Measures time and CPU time from the launch to the first successful OffsetFetch response.
pub async fn run(options: LoadOptions) -> Result<()> {
    let meter = options.launched.meter()?;
    let deadline = Instant::now() + TIMEOUT;

    // The broker refuses connections at first, so every failed attempt is repeated with a new
    // connection. This includes an attempt that has found no offsets.
    while await_offsets(&options).await.is_err() {
        if Instant::now() > deadline {
            bail!("the groups are not loaded after {TIMEOUT:?}");
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }

    meter.end("load", Work::of(1))
}

/// Connects, and repeats an OffsetFetch request for the first group until it has no error.
async fn await_offsets(options: &LoadOptions) -> Result<()> {
    let mut connection = options.launched.broker.connect().await?;
    let request = first_group_request();

    loop {
        let response = connection.call(OFFSET_FETCH_VERSION, &request).await?;
        let Some(group) = response.groups.first() else {
            bail!("no group in the answer");
        };

        if group.error_code == errors::NONE {
            let mut partitions = group.topics.iter().flat_map(|topic| &topic.partitions);
            let has_offsets = partitions.any(|partition| partition.committed_offset >= 0);
            if options.is_filled && !has_offsets {
                bail!("the group's offsets are lost");
            }
            return Ok(());
        }

        // The coordinator is still loading, or does not know its partitions yet.
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Returns a request for all offsets that `fill-offsets` may have written for its first group.
fn first_group_request() -> OffsetFetchRequest {
    const PARTITIONS: i32 = 100;

    let topic = OffsetFetchRequestTopics::default()
        .with_name(TopicName(StrBytes::from_static_str(TOPIC)))
        .with_partition_indexes((0..PARTITIONS).collect());
    let group = OffsetFetchRequestGroup::default()
        .with_group_id(GroupId(StrBytes::from_string(group_name(0))))
        .with_topics(Some(vec![topic]));
    OffsetFetchRequest::default().with_groups(vec![group])
}
