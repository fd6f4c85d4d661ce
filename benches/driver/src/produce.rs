//! A producer with minimal cost: its only batch is prepared in advance and sent repeatedly.
//!
//! A `Workload` describes the requests. Other benchmarks use it too: for their background traffic,
//! and to send the same requests to the baseline server of `floor`.

use anyhow::{Context, Result, bail};
use bytes::Bytes;
use clap::Args;
use kafka_protocol::messages::{ProduceResponse, ResponseHeader};
use kafka_protocol::protocol::{Decodable, HeaderVersion};

use crate::consume::Reader;
use crate::errors;
use crate::fill::{self, FillCodec};
use crate::frames::{self, PRODUCE_VERSION};
use crate::histogram::Histogram;
use crate::pipeline::{Pipeline, connect};
use crate::process::Work;
use crate::target::Target;
use crate::topics;

/// Options for the requests to send, to a broker or to the baseline server.
#[derive(Args)]
pub struct Workload {
    /// Total size of the values before compression.
    #[arg(long, default_value_t = 1_000_000_000)]
    bytes: u64,
    #[arg(long, default_value_t = 1024)]
    record_bytes: usize,
    /// Records per request. 1,000 records of 1 KiB are the most that a broker accepts by default.
    #[arg(long, default_value_t = 1000)]
    batch_records: usize,
    /// Maximum number of requests in flight.
    #[arg(long, default_value_t = 5)]
    in_flight: usize,
    #[arg(
        long,
        default_value_t = 1,
        allow_negative_numbers = true,
        value_parser = clap::value_parser!(i16).range(-1..=1)
    )]
    acks: i16,
    #[arg(long, default_value = "none")]
    codec: FillCodec,
    /// Records per second, independent of response times. By default, requests are sent as fast as
    /// they are answered.
    #[arg(long)]
    rate: Option<f64>,
    /// Measure latencies until a consumer has received the records. Requires a rate.
    #[arg(long)]
    pub end_to_end: bool,
}

#[derive(Args)]
pub struct ProduceOptions {
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    workload: Workload,
}

#[derive(Args)]
pub struct SmallOptions {
    #[command(flatten)]
    target: Target,
    #[arg(long, default_value_t = 1_000_000)]
    requests: u64,
    #[arg(long, default_value_t = 100)]
    record_bytes: usize,
    #[arg(long, default_value_t = 100)]
    in_flight: usize,
}

pub async fn run(options: ProduceOptions) -> Result<()> {
    produce("produce", &options.target, &options.workload).await
}

pub async fn run_small(options: SmallOptions) -> Result<()> {
    let workload = Workload {
        bytes: options.requests * options.record_bytes as u64,
        record_bytes: options.record_bytes,
        batch_records: 1,
        in_flight: options.in_flight,
        acks: 1,
        codec: FillCodec::None,
        rate: None,
        end_to_end: false,
    };

    produce("produce-small", &options.target, &workload).await
}

async fn produce(phase: &str, target: &Target, workload: &Workload) -> Result<()> {
    workload.prepare(target).await?;

    let meter = target.broker.meter()?;
    let latencies = if workload.end_to_end {
        workload.produce_and_follow(target)?
    } else {
        workload.produce(target)?
    };

    meter.end(phase, workload.work(latencies))
}

impl Workload {
    /// Creates the topic if necessary and waits until it accepts writes, so that this is not part
    /// of the measurement.
    pub async fn prepare(&self, target: &Target) -> Result<()> {
        let mut connection = target.broker.connect().await?;
        topics::create(&mut connection, std::slice::from_ref(&target.topic), 1, &[]).await?;
        fill::send(&mut connection, &target.topic, self.batch()).await
    }

    fn produce(&self, target: &Target) -> Result<Histogram> {
        let pipeline = self.pipeline()?;
        let mut frame = self.frame(&target.topic)?;
        let stream = connect(&target.broker.bootstrap)?;

        pipeline.run(&stream, &mut frame, &pipeline.schedule_from_now(), check)
    }

    /// Like `produce`, but also runs a consumer. Returns the latencies until the consumer has
    /// received the records.
    pub fn produce_and_follow(&self, target: &Target) -> Result<Histogram> {
        let pipeline = self.pipeline()?;
        let bootstrap = &target.broker.bootstrap;
        let mut frame = self.frame(&target.topic)?;
        let stream = connect(bootstrap)?;
        let mut reader = Reader::at_end(bootstrap, &target.topic)?;

        pipeline.run_followed(&stream, &mut frame, check, |schedule| {
            reader.follow(schedule, pipeline.requests, self.batch_records)
        })
    }

    /// Returns the encoded request with its length.
    pub fn frame(&self, topic: &str) -> Result<Vec<u8>> {
        let request = frames::produce_request(topic, self.acks, self.batch());
        let frame = frames::request(PRODUCE_VERSION, 0, &frames::CLIENT_ID, &request)?;
        Ok(frame.into())
    }

    /// Converts the options, which count bytes and records, to numbers of requests.
    pub fn pipeline(&self) -> Result<Pipeline> {
        // The pipeline waits for a response to each request, which acks=0 does not send.
        let has_responses = self.acks != 0;
        let can_send = self.in_flight > 0 && self.request_bytes() > 0;
        if !has_responses || !can_send {
            bail!("every request needs a record, room to be under way, and an answer");
        }

        Ok(Pipeline {
            requests: self.bytes.div_ceil(self.request_bytes()),
            in_flight: self.in_flight,
            rate: self.rate.map(|rate| rate / self.batch_records as f64),
        })
    }

    /// Returns the work of one request per latency.
    pub fn work(&self, latencies: Histogram) -> Work {
        Work {
            bytes: latencies.count() * self.request_bytes(),
            ..Work::timed(latencies)
        }
    }

    /// Returns the size of the values in one request.
    fn request_bytes(&self) -> u64 {
        self.batch_records as u64 * self.record_bytes as u64
    }

    pub fn batch(&self) -> Bytes {
        frames::batch(self.batch_records, self.record_bytes, self.codec.into())
    }
}

/// Decodes a Produce response with its header, and fails unless every batch was accepted.
pub fn check(response: &[u8]) -> Result<()> {
    let mut bytes = Bytes::copy_from_slice(response);
    ResponseHeader::decode(&mut bytes, ProduceResponse::header_version(PRODUCE_VERSION))?;
    let response = ProduceResponse::decode(&mut bytes, PRODUCE_VERSION)?;
    ensure_accepted(&response)
}

/// Fails unless every batch was accepted.
pub fn ensure_accepted(response: &ProduceResponse) -> Result<()> {
    first_error_code(response).context("an answer about nothing")?;

    match error_codes(response).find(|code| *code != errors::NONE) {
        Some(error) => bail!("Produce: error {error}"),
        None => Ok(()),
    }
}

/// Returns the error code of the first partition in the response.
pub fn first_error_code(response: &ProduceResponse) -> Option<i16> {
    error_codes(response).next()
}

fn error_codes(response: &ProduceResponse) -> impl Iterator<Item = i16> {
    response
        .responses
        .iter()
        .flat_map(|topic| &topic.partition_responses)
        .map(|partition| partition.error_code)
}
