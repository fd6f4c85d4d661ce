//! A consumer that reads only the batch headers, to find the next offset.

use std::io::Write;
use std::net::TcpStream;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail};
use bytes::Bytes;
use clap::Args;
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::messages::{FetchResponse, ResponseHeader};
use kafka_protocol::protocol::{Decodable, HeaderVersion};
use ottla_storage::batch::{BatchHeader, HEADER_BYTES};

use crate::errors;
use crate::frames::{self, FETCH_VERSION};
use crate::histogram::Histogram;
use crate::pipeline::{Responses, connect};
use crate::process::Work;
use crate::schedule::Schedule;
use crate::target::Target;

/// Maximum response size for a consumer that keeps up with a producer.
const FOLLOWER_MAX_BYTES: i32 = 1 << 20;
const TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Args)]
pub struct ConsumeOptions {
    /// Broker and topic; the topic must have one partition with records.
    #[command(flatten)]
    target: Target,
    /// Bytes to receive. At the end of the topic, the consumer starts again from the beginning.
    #[arg(long, default_value_t = 1_000_000_000)]
    bytes: u64,
    /// Maximum size of one response.
    #[arg(long, default_value_t = 1 << 20)]
    max_bytes: i32,
    /// Number of consumers of the topic. Each reads the full number of bytes.
    #[arg(long, default_value_t = 1)]
    consumers: usize,
    /// Read with read_committed: only up to the last stable offset, with a list of aborted
    /// transactions.
    #[arg(long)]
    read_committed: bool,
    /// Distance between the first offsets of the consumers.
    #[arg(long, default_value_t = 0)]
    spacing: i64,
}

/// A consumer of one partition.
pub struct Reader {
    topic: String,
    max_bytes: i32,
    isolation_level: i8,
    stream: TcpStream,
    responses: Responses,
    /// The next fetch offset.
    offset: i64,
    /// High watermark in the last response.
    high_watermark: i64,
}

/// Runs each consumer on its own thread, and prints their total.
pub fn run(options: &ConsumeOptions) -> Result<()> {
    let meter = options.target.broker.meter()?;
    let joined: thread::Result<Vec<_>> = thread::scope(|scope| {
        let mut consumers = Vec::new();
        for number in 0..options.consumers {
            let first_offset = number as i64 * options.spacing;
            consumers.push(scope.spawn(move || consume(options, first_offset)));
        }
        consumers
            .into_iter()
            .map(|consumer| consumer.join())
            .collect()
    });
    let results = joined.map_err(|_| anyhow!("a consumer panicked"))?;

    let mut work = Work::default();
    for result in results {
        work.add(result?);
    }
    meter.end("consume", work)
}

fn consume(options: &ConsumeOptions, first_offset: i64) -> Result<Work> {
    let target = &options.target;
    let mut reader = Reader::open(&target.broker.bootstrap, &target.topic, options.max_bytes)?;
    reader.isolation_level = i8::from(options.read_committed);
    reader.offset = first_offset;

    let mut latencies = Histogram::default();
    let mut bytes = 0;
    while bytes < options.bytes {
        let started_at = Instant::now();
        let received = reader.fetch()?;
        latencies.record(started_at.elapsed());

        if received == 0 && reader.is_at_end() {
            bail!("{} is empty", target.topic);
        }
        bytes += received as u64;
        if reader.is_at_end() {
            reader.rewind();
        }
    }

    Ok(Work {
        bytes,
        ..Work::timed(latencies)
    })
}

impl Reader {
    pub fn open(bootstrap: &str, topic: &str, max_bytes: i32) -> Result<Self> {
        let stream = connect(bootstrap)?;
        Ok(Self {
            topic: topic.to_owned(),
            max_bytes,
            isolation_level: 0,
            responses: Responses::new(&stream)?,
            stream,
            offset: 0,
            high_watermark: 0,
        })
    }

    /// Opens a consumer and reads to the current end of the partition.
    pub fn at_end(bootstrap: &str, topic: &str) -> Result<Self> {
        let mut reader = Self::open(bootstrap, topic, FOLLOWER_MAX_BYTES)?;
        while reader.fetch()? > 0 {}
        Ok(reader)
    }

    /// Reads the batches that are written from now on. Latencies are measured from the scheduled
    /// send time of each batch.
    pub fn follow(
        &mut self,
        schedule: &Schedule,
        batches: u64,
        batch_records: usize,
    ) -> Result<Histogram> {
        let first_offset = self.offset;
        let mut latencies = Histogram::default();
        let mut last_received = Instant::now();

        while latencies.count() < batches {
            if self.fetch()? == 0 {
                if last_received.elapsed() > TIMEOUT {
                    bail!("{} of {batches} batches have come", latencies.count());
                }
                continue;
            }

            last_received = Instant::now();
            // All batches have the same number of records, so the offset shows how many have
            // arrived.
            let arrived = u64::try_from(self.offset - first_offset)? / batch_records as u64;
            schedule.arrived(arrived.min(batches), last_received, &mut latencies)?;
        }
        Ok(latencies)
    }

    pub fn is_at_end(&self) -> bool {
        self.offset >= self.high_watermark
    }

    pub fn rewind(&mut self) {
        self.offset = 0;
    }

    /// Fetches once and returns the number of bytes of records, which is 0 at the end of the log.
    pub fn fetch(&mut self) -> Result<usize> {
        let request = frames::fetch_request(&self.topic, self.offset, self.max_bytes)
            .with_isolation_level(self.isolation_level);
        let frame = frames::request(FETCH_VERSION, 0, &frames::CLIENT_ID, &request)?;
        self.stream.write_all(&frame)?;

        let response = Bytes::from(self.responses.take()?);
        let partition = decode_partition(response.clone())?;
        let records = partition.records.unwrap_or_default();
        self.high_watermark = partition.high_watermark;
        self.offset = next_offset(&records)?.unwrap_or(self.offset);
        let received = records.len();

        // `records` references the response buffer. Drop it first, so that the buffer can be reused
        // without a copy.
        drop(records);
        self.responses.give_back(response.into());
        Ok(received)
    }
}

/// Decodes a Fetch response and returns its only partition, or the error of that partition.
fn decode_partition(mut response: Bytes) -> Result<PartitionData> {
    ResponseHeader::decode(&mut response, FetchResponse::header_version(FETCH_VERSION))?;
    let response = FetchResponse::decode(&mut response, FETCH_VERSION)?;

    let topic = response
        .responses
        .into_iter()
        .next()
        .context("no topic in the answer")?;
    let partition = topic
        .partitions
        .into_iter()
        .next()
        .context("no partition in the answer")?;

    match partition.error_code {
        errors::NONE => Ok(partition),
        error => bail!("Fetch: error {error}"),
    }
}

/// Returns the offset after the last complete batch. A batch truncated by `max_bytes` is fetched
/// again.
fn next_offset(mut records: &[u8]) -> Result<Option<i64>> {
    let mut next = None;
    while records.len() >= HEADER_BYTES {
        let header = BatchHeader::parse(records)?;
        let Some(rest) = records.get(header.size_bytes()..) else {
            break;
        };
        next = Some(header.next_offset());
        records = rest;
    }
    Ok(next)
}

#[cfg(test)]
mod tests {
    use ottla_storage::batch::Codec;

    use super::*;

    #[test]
    fn next_offset_follows_the_last_complete_batch() {
        let batch = frames::batch(3, 50, Codec::None);
        let mut two = batch.to_vec();
        two.extend_from_slice(&batch);
        two[batch.len()..batch.len() + 8].copy_from_slice(&3_i64.to_be_bytes());

        assert_eq!(next_offset(&two).unwrap(), Some(6));
        assert_eq!(next_offset(&two[..two.len() - 1]).unwrap(), Some(3));
        assert_eq!(next_offset(&two[..batch.len() + 20]).unwrap(), Some(3));
        assert_eq!(next_offset(&batch[..batch.len() - 1]).unwrap(), None);
        assert_eq!(next_offset(&[]).unwrap(), None);
    }
}
