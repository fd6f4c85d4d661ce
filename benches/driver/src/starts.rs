//! Benchmarks of a broker that was just launched: the time until it acknowledges a record, and the
//! memory used by idle connections.

use std::time::Duration;

use anyhow::{Context, Result, bail};
use clap::Args;
use kafka_protocol::messages::ApiVersionsRequest;
use kafka_protocol::protocol::StrBytes;
use ottla_storage::batch::Codec;
use tokio::time::Instant;

use crate::frames;
use crate::process::Work;
use crate::target::{Broker, Launched};
use crate::{produce, topics};

const API_VERSIONS_VERSION: i16 = 3;
const TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(2);

#[derive(Args)]
pub struct FirstAckOptions {
    #[command(flatten)]
    launched: Launched,
    /// Topic for the record, which is written to partition 0.
    #[arg(long)]
    topic: String,
    /// Create the topic first, which is part of the startup of an empty broker.
    #[arg(long)]
    create: bool,
}

#[derive(Args)]
pub struct ConnectionOptions {
    #[command(flatten)]
    broker: Broker,
    #[arg(long, default_value_t = 5000)]
    count: usize,
    /// Time to wait before measuring the memory of the idle connections.
    #[arg(long, default_value_t = 1.0)]
    rest_seconds: f64,
}

/// Measures time and CPU time from the launch to the acknowledgement of a record.
pub async fn first_ack(options: FirstAckOptions) -> Result<()> {
    let meter = options.launched.meter()?;
    let deadline = Instant::now() + TIMEOUT;

    // Errors are expected at first: the broker refuses connections, and then it does not know the
    // topic yet.
    while let Err(error) = produce_one(&options).await {
        if Instant::now() > deadline {
            return Err(error.context(format!("no acknowledgement within {TIMEOUT:?}")));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }

    meter.end("first-ack", Work::of(1))
}

/// Makes one attempt to connect and write a record.
async fn produce_one(options: &FirstAckOptions) -> Result<()> {
    let mut connection = options.launched.broker.connect().await?;
    if options.create {
        let topic = std::slice::from_ref(&options.topic);
        topics::create(&mut connection, topic, 1, &[]).await?;
    }

    let batch = frames::batch(1, 100, Codec::None);
    let request = frames::produce_request(&options.topic, 1, batch);
    let response = connection.call(frames::PRODUCE_VERSION, &request).await?;
    produce::ensure_accepted(&response)
}

/// Opens connections one after another, each with the ApiVersions request that every client sends
/// first, and measures the broker's memory. Then counts the connections that the broker has kept.
pub async fn connections(options: ConnectionOptions) -> Result<()> {
    let request = ApiVersionsRequest::default()
        .with_client_software_name(StrBytes::from_static_str("bench"))
        .with_client_software_version(StrBytes::from_static_str("1"));

    let meter = options.broker.meter()?;
    let mut open = Vec::with_capacity(options.count);
    for number in 0..options.count {
        let mut connection = options
            .broker
            .connect()
            .await
            .with_context(|| format!("connection {number}; see ulimit -n"))?;
        let response = connection.call(API_VERSIONS_VERSION, &request).await?;
        if response.api_keys.is_empty() {
            bail!("ApiVersions: error {}", response.error_code);
        }
        open.push(connection);
    }

    tokio::time::sleep(Duration::try_from_secs_f64(options.rest_seconds)?).await;
    meter.end("connections", Work::of(open.len() as u64))?;

    let meter = options.broker.meter()?;
    let mut kept = 0;
    for connection in &mut open {
        if connection
            .call(API_VERSIONS_VERSION, &request)
            .await
            .is_ok()
        {
            kept += 1;
        }
    }
    meter.end("kept", Work::of(kept))
}
