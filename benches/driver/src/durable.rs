//! Producers whose records are synced to disk before they are acknowledged: many connections, each
//! with one single-record request in flight, to partitions with `flush.messages=1`. Also measures
//! the lower bound: how often the disk can sync appended data.
//!
//! The code calls this lower bound the floor. It uses one temporary file in place of each
//! partition.
//!
//! One thread serves all connections, so that the clients take little CPU time from the broker.

use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail};
use bytes::Bytes;
use clap::Args;
use kafka_protocol::messages::ProduceRequest;
use ottla_storage::batch::Codec;
use tokio::task::JoinSet;

use crate::connection::Connection;
use crate::errors;
use crate::floor::Scratch;
use crate::frames::{self, PRODUCE_VERSION};
use crate::histogram::Histogram;
use crate::process::{Cpu, Work};
use crate::target::Target;
use crate::{produce, topics};

const TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum number of threads for the lower bound. More threads do not make a disk sync more files
/// at once.
const FLOOR_THREADS_MAX: usize = 16;

#[derive(Args)]
pub struct ProduceOptions {
    /// Broker and topic; the topic is created if it does not exist.
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    workload: Workload,
    /// Number of producers. Each has one request in flight, always to the same partition.
    #[arg(long, default_value_t = 64)]
    producers: usize,
    #[arg(
        long,
        default_value_t = -1,
        allow_negative_numbers = true,
        value_parser = clap::value_parser!(i16).range(-1..=1)
    )]
    acks: i16,
}

#[derive(Args)]
pub struct FloorOptions {
    /// Directory for the test files, on the same disk as the brokers' data.
    #[arg(long)]
    dir: PathBuf,
    #[command(flatten)]
    workload: Workload,
}

#[derive(Args)]
struct Workload {
    /// Duration of the test.
    #[arg(long, default_value_t = 5.0)]
    seconds: f64,
    #[arg(long, default_value_t = 1)]
    partitions: usize,
    #[arg(long, default_value_t = 100)]
    record_bytes: usize,
}

impl Workload {
    /// Returns the work of one record per latency.
    fn work(&self, latencies: Histogram) -> Work {
        Work {
            bytes: latencies.count() * self.record_bytes as u64,
            ..Work::timed(latencies)
        }
    }
}

/// Runs the producers against a broker. Their connections are opened before the measurement.
pub async fn run(options: ProduceOptions) -> Result<()> {
    if options.acks == 0 || options.workload.partitions == 0 {
        bail!("every request needs a partition and an answer");
    }

    let mut connection = options.target.broker.connect().await?;
    let partitions = i32::try_from(options.workload.partitions)?;
    let topic = std::slice::from_ref(&options.target.topic);
    let configs = [("flush.messages", "1")];
    topics::create(&mut connection, topic, partitions, &configs).await?;

    let batch = frames::batch(1, options.workload.record_bytes, Codec::None);
    let mut producers = Vec::new();
    for number in 0..options.producers {
        let producer = Producer::open(&options, number, batch.clone()).await?;
        producers.push(producer);
    }

    let meter = options.target.broker.meter()?;
    let end = Instant::now() + Duration::from_secs_f64(options.workload.seconds);
    let mut running = JoinSet::new();
    for producer in producers {
        running.spawn_local(producer.run(end));
    }

    let mut latencies = Histogram::default();
    while let Some(joined) = running.join_next().await {
        latencies.add(&joined??);
    }
    meter.end("durable", options.workload.work(latencies))
}

/// Appends to a separate file in each thread and syncs after each append.
pub fn floor(options: FloorOptions) -> Result<()> {
    let workload = &options.workload;
    let threads = workload.partitions.clamp(1, FLOOR_THREADS_MAX);
    let started_at = Instant::now();
    let end = started_at + Duration::from_secs_f64(workload.seconds);

    let mut cpu = Cpu::default();
    let mut latencies = Histogram::default();
    thread::scope(|scope| {
        let dir = &options.dir;
        let workers: Vec<_> = (0..threads)
            .map(|thread| scope.spawn(move || sync_appends(dir, thread, threads, workload, end)))
            .collect();

        for worker in workers {
            let (worker_cpu, worker_latencies) = worker
                .join()
                .map_err(|_| anyhow!("a thread of the floor panicked"))??;
            cpu = cpu.plus(worker_cpu);
            latencies.add(&worker_latencies);
        }
        anyhow::Ok(())
    })?;

    let work = workload.work(latencies);
    work.print("floor-durable", started_at.elapsed(), cpu, None)
}

/// A connection that sends the same request repeatedly.
struct Producer {
    connection: Connection,
    request: ProduceRequest,
}

impl Producer {
    /// Connects and waits for the first acknowledged record, because a new topic may not accept
    /// writes immediately.
    async fn open(options: &ProduceOptions, number: usize, batch: Bytes) -> Result<Self> {
        let partition = i32::try_from(number % options.workload.partitions)?;
        let partitions = partition..partition + 1;
        let request = frames::produce_to(&options.target.topic, partitions, options.acks, &batch);

        let mut producer = Self {
            connection: options.target.broker.connect().await?,
            request,
        };

        let deadline = Instant::now() + TIMEOUT;
        loop {
            match producer.send().await? {
                errors::NONE => return Ok(producer),
                errors::UNKNOWN_TOPIC_OR_PARTITION | errors::NOT_LEADER_OR_FOLLOWER
                    if Instant::now() < deadline =>
                {
                    tokio::time::sleep(Duration::from_millis(50)).await;
                }
                error => bail!("Produce: error {error}"),
            }
        }
    }

    async fn run(mut self, end: Instant) -> Result<Histogram> {
        let mut latencies = Histogram::default();
        loop {
            let started_at = Instant::now();
            if started_at >= end {
                return Ok(latencies);
            }

            match self.send().await? {
                errors::NONE => latencies.record(started_at.elapsed()),
                error => bail!("Produce: error {error}"),
            }
        }
    }

    /// Sends the request once and returns the error code of its partition.
    async fn send(&mut self) -> Result<i16> {
        let response = self.connection.call(PRODUCE_VERSION, &self.request).await?;
        produce::first_error_code(&response).context("empty response")
    }
}

/// Appends to every `threads`-th file, starting with number `thread`.
fn sync_appends(
    dir: &Path,
    thread: usize,
    threads: usize,
    workload: &Workload,
    end: Instant,
) -> Result<(Cpu, Histogram)> {
    let files = (thread..workload.partitions.max(1))
        .step_by(threads)
        .map(|number| Scratch::new(dir, number))
        .collect::<Result<Vec<_>>>()?;
    let record = vec![b'.'; workload.record_bytes];

    let cpu_before = Cpu::of_this_thread()?;
    let mut latencies = Histogram::default();
    let mut position = 0;
    loop {
        for scratch in &files {
            let started_at = Instant::now();
            if started_at >= end {
                let cpu = Cpu::of_this_thread()?.since(cpu_before);
                return Ok((cpu, latencies));
            }

            scratch.file.write_all_at(&record, position)?;
            scratch.file.sync_data()?;
            latencies.record(started_at.elapsed());
        }
        position += record.len() as u64;
    }
}
