//! Looks up records by timestamps from the whole range of a log.
//!
//! For comparison, the same requests go to a baseline server that only returns a fixed response.
//! Its cost is the lower bound, which is called the floor.

use std::io::Write;
use std::time::Instant;

use anyhow::{Result, bail};
use bytes::BytesMut;
use clap::Args;
use kafka_protocol::messages::{ListOffsetsResponse, ResponseHeader};
use kafka_protocol::protocol::{Decodable, HeaderVersion};

use crate::fill::Random;
use crate::histogram::Histogram;
use crate::pipeline::{Responses, connect};
use crate::process::Work;
use crate::target::Target;
use crate::topics::{LIST_OFFSETS_VERSION, list_offsets_request, offset_and_timestamp, offset_at};
use crate::{floor, frames};

/// The ListOffsets timestamp that selects the record with the largest timestamp (KIP-734).
const MAX_TIMESTAMP: i64 = -3;

#[derive(Args)]
pub struct SeekOptions {
    /// Broker and topic; the topic must have one partition whose records have different timestamps.
    #[command(flatten)]
    target: Target,
    #[arg(long, default_value_t = 1000)]
    count: u64,
}

/// Sends one lookup at a time; the lookups depend only on the log. Then sends the same number of
/// requests to the baseline server, which answers each with a recorded response of the broker.
pub async fn run(options: SeekOptions) -> Result<()> {
    let target = &options.target;
    let mut connection = target.broker.connect().await?;
    let (_, oldest_ms) = offset_at(&mut connection, &target.topic, 0).await?;
    let (_, newest_ms) = offset_at(&mut connection, &target.topic, MAX_TIMESTAMP).await?;

    // The broker and the baseline server get the same sequence of timestamps.
    let span_ms = u64::try_from(newest_ms - oldest_ms)?;
    let timestamps = || {
        let mut random = Random(4);
        (0..options.count).map(move |_| oldest_ms + random.below(span_ms + 1).cast_signed())
    };

    let response = measure_broker(target, timestamps())?;
    let request_bytes = request_frame(&target.topic, newest_ms)?.len();
    measure_floor(&target.topic, timestamps(), request_bytes, &response)
}

/// Measures the lookups on the broker, and returns its last response.
fn measure_broker(target: &Target, timestamps: impl Iterator<Item = i64>) -> Result<Vec<u8>> {
    let meter = target.broker.meter()?;
    let mut last_response = Vec::new();
    let keep_and_check = |timestamp_ms, response: &[u8]| {
        response.clone_into(&mut last_response);
        check(timestamp_ms, response)
    };
    let latencies = look_up(
        &target.broker.bootstrap,
        &target.topic,
        timestamps,
        keep_and_check,
    )?;
    meter.end("seek", Work::timed(latencies))?;

    Ok(last_response)
}

/// Measures the lookups on the baseline server, which answers each with `response`.
fn measure_floor(
    topic: &str,
    timestamps: impl Iterator<Item = i64> + Send,
    request_bytes: usize,
    response: &[u8],
) -> Result<()> {
    let started_at = Instant::now();
    let (cpu, latencies) = floor::with_responder(request_bytes, response, |address| {
        look_up(address, topic, timestamps, |_, _| Ok(()))
    })?;
    Work::timed(latencies).print("floor-seek", started_at.elapsed(), cpu, None)
}

/// Sends a request for each timestamp. The latencies include neither encoding nor `check`.
fn look_up(
    address: &str,
    topic: &str,
    timestamps: impl Iterator<Item = i64>,
    mut check: impl FnMut(i64, &[u8]) -> Result<()>,
) -> Result<Histogram> {
    let mut stream = connect(address)?;
    let mut responses = Responses::new(&stream)?;

    let mut latencies = Histogram::default();
    for timestamp_ms in timestamps {
        let frame = request_frame(topic, timestamp_ms)?;

        let started_at = Instant::now();
        stream.write_all(&frame)?;
        let response = responses.next()?;
        latencies.record(started_at.elapsed());

        check(timestamp_ms, response)?;
    }
    Ok(latencies)
}

fn request_frame(topic: &str, timestamp_ms: i64) -> Result<BytesMut> {
    let request = list_offsets_request(&[topic.to_owned()], 1, timestamp_ms);
    frames::request(LIST_OFFSETS_VERSION, 0, &frames::CLIENT_ID, &request)
}

/// Fails unless the response names a record that is not older than `timestamp_ms`.
fn check(timestamp_ms: i64, mut bytes: &[u8]) -> Result<()> {
    let header_version = ListOffsetsResponse::header_version(LIST_OFFSETS_VERSION);
    ResponseHeader::decode(&mut bytes, header_version)?;
    let response = ListOffsetsResponse::decode(&mut bytes, LIST_OFFSETS_VERSION)?;

    let (offset, found_ms) = offset_and_timestamp(&response)?;
    if offset < 0 || found_ms < timestamp_ms {
        bail!("looking for {timestamp_ms}: offset {offset} of {found_ms}");
    }
    Ok(())
}
