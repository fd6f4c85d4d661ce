//! Looks up records by timestamps from the whole range of a log.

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
use crate::topics::{LIST_OFFSETS, found, list_offsets_request, offset_at};
use crate::{floor, frames};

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
    let span_ms = u64::try_from(newest_ms - oldest_ms)?;
    let times = || {
        let mut random = Random(4);
        (0..options.count).map(move |_| oldest_ms + random.below(span_ms + 1).cast_signed())
    };
    let meter = target.broker.meter()?;
    let mut response = Vec::new();
    let latencies = ask(
        &target.broker.bootstrap,
        &target.topic,
        times(),
        |timestamp_ms, received| {
            received.clone_into(&mut response);
            check(timestamp_ms, received)
        },
    )?;
    meter.end("seek", Work::timed(latencies))?;
    let request_bytes = question(&target.topic, newest_ms)?.len();
    let started_at = Instant::now();
    let (cpu, latencies) = floor::with_responder(request_bytes, &response, |address| {
        ask(address, &target.topic, times(), |_, _| Ok(()))
    })?;
    Work::timed(latencies).print("floor-seek", started_at.elapsed(), cpu, None)
}

fn ask(
    address: &str,
    topic: &str,
    times: impl Iterator<Item = i64>,
    mut check: impl FnMut(i64, &[u8]) -> Result<()>,
) -> Result<Histogram> {
    let mut stream = connect(address)?;
    let mut responses = Responses::of(&stream)?;
    let mut latencies = Histogram::default();
    for timestamp_ms in times {
        let frame = question(topic, timestamp_ms)?;
        let started_at = Instant::now();
        stream.write_all(&frame)?;
        let response = responses.next()?;
        latencies.record(started_at.elapsed());
        check(timestamp_ms, response)?;
    }
    Ok(latencies)
}

fn question(topic: &str, timestamp_ms: i64) -> Result<BytesMut> {
    let request = list_offsets_request(&[topic.to_owned()], 1, timestamp_ms);
    frames::request(LIST_OFFSETS, 0, &frames::CLIENT_ID, &request)
}

fn check(timestamp_ms: i64, mut response: &[u8]) -> Result<()> {
    ResponseHeader::decode(
        &mut response,
        ListOffsetsResponse::header_version(LIST_OFFSETS),
    )?;
    let (offset, found_ms) = found(&ListOffsetsResponse::decode(&mut response, LIST_OFFSETS)?)?;
    if offset < 0 || found_ms < timestamp_ms {
        bail!("looking for {timestamp_ms}: offset {offset} of {found_ms}");
    }
    Ok(())
}
