//! `ottla bench`: measures throughput and latency of a cluster.

use std::sync::Arc;
use std::time::{Duration, Instant};

use clap::builder::RangedU64ValueParser;
use clap::{Args, Subcommand};
use ottla_base::Uuid;
use ottla_client::producer::{Completed, Record, TopicWriter};
use ottla_client::signals::Signals;
use ottla_client::{Client, NewTopic, Producer, ProducerSettings};
use parking_lot::Mutex;
use serde::Serialize;
use tokio::task::yield_now;
use tokio::time::sleep_until;

use super::connection::block_on;
use super::error::{fail_if_any, split_results};
use super::output::{Output, Table};
use super::produce::check_topic;
use super::producer_options::ProducerOptions;
use super::times::parse_seconds;
use super::{CommandError, Connection};

const EXAMPLES: &str = "\
Examples:
  ottla bench produce                               as fast as possible, for ten seconds
  ottla bench produce --rate 10000 --size 1000      latency with a fixed load
  ottla bench produce --acks 1 -z lz4 --partitions 6

Without --topic, a topic is created and deleted afterwards. Without --rate, the latency includes \
                        the time that records wait
in the memory of the producer.";

/// `buffer.memory` of the producer. A larger buffer would only increase the latency.
const MEMORY_BYTES: usize = 4 << 20;
/// Limit for `--size`, far above the batch sizes that brokers accept.
const VALUE_BYTES_MAX: u64 = 1 << 30;
/// Pause of the sender if it is ahead of `--rate`.
const PAUSE: Duration = Duration::from_millis(1);
/// Number of records after which the sender checks for Ctrl-C.
const YIELD_EVERY: u64 = 1000;

#[derive(Args)]
#[command(after_help = EXAMPLES)]
pub struct Bench {
    #[command(flatten)]
    output: Output,
    #[command(flatten)]
    connection: Connection,
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Subcommand)]
enum Verb {
    /// Write records.
    #[command(after_help = EXAMPLES)]
    Produce(Produce),
}

#[derive(Args)]
struct Produce {
    /// Existing topic to write to.
    #[arg(short = 't', long)]
    topic: Option<String>,
    /// Number of partitions of the created topic.
    #[arg(long, default_value_t = 1, conflicts_with = "topic")]
    partitions: i32,
    /// Replication factor of the created topic. Default: that of the cluster.
    #[arg(long, conflicts_with = "topic")]
    replicas: Option<i16>,
    /// Duration of the measurement, such as 30s or 5m.
    #[arg(
        short = 'd',
        long,
        default_value = "10s",
        value_name = "DURATION",
        value_parser = parse_seconds
    )]
    duration: Duration,
    /// Size of each value in bytes.
    #[arg(
        short = 's',
        long,
        default_value_t = 100,
        value_name = "BYTES",
        value_parser = RangedU64ValueParser::<usize>::new().range(..=VALUE_BYTES_MAX)
    )]
    size: usize,
    /// Records per second. Default: as many as possible.
    #[arg(short = 'r', long, value_name = "RECORDS")]
    rate: Option<f64>,
    #[command(flatten)]
    producer: ProducerOptions,
}

/// Results of the batches that have completed so far.
#[derive(Debug, Default)]
struct Measurements {
    /// Time from sending to completion, for each record that was written.
    latencies_us: Vec<u32>,
    failed_records: u64,
    first_error: Option<String>,
}

/// The result of a benchmark.
struct Outcome {
    summary: Summary,
    /// The exit code, if a signal has ended the benchmark early.
    signal_exit_code: Option<u8>,
}

#[derive(Serialize)]
struct Summary {
    records: u64,
    failed: u64,
    records_per_second: f64,
    mib_per_second: f64,
    latency_ms: Latency,
}

#[derive(Serialize)]
struct Latency {
    p50: f64,
    p95: f64,
    p99: f64,
    p999: f64,
    max: f64,
}

impl Bench {
    pub fn run(self) -> Result<(), CommandError> {
        let Verb::Produce(bench) = &self.verb;
        block_on(async {
            let client = Arc::new(self.connection.connect().await?);
            let settings = self.producer_settings(bench)?;

            let outcome = match &bench.topic {
                Some(topic) => {
                    check_topic(&client, topic, None).await?;
                    let mut signals = Signals::new()?;
                    bench.measure(client, settings, topic, &mut signals).await?
                }
                None => bench.measure_in_temporary_topic(client, settings).await?,
            };

            self.output
                .print(&outcome.summary, || outcome.summary.print())?;
            match outcome.signal_exit_code {
                Some(code) => std::process::exit(code.into()),
                None => Ok(()),
            }
        })
    }

    fn producer_settings(&self, bench: &Produce) -> Result<ProducerSettings, CommandError> {
        let mut settings = ProducerSettings::new(&self.connection.client_config()?)?;
        bench.producer.apply(&mut settings);
        settings.memory_bytes = settings.memory_bytes.min(MEMORY_BYTES);
        // The benchmark begins no transaction, so it ignores a configured `transactional.id`.
        settings.transactional_id = None;
        Ok(settings)
    }
}

impl Produce {
    /// Creates a topic, measures, and deletes the topic even if the measurement fails.
    async fn measure_in_temporary_topic(
        &self,
        client: Arc<Client>,
        settings: ProducerSettings,
    ) -> Result<Outcome, CommandError> {
        // Catch signals before the topic exists, so that Ctrl-C does not leave it behind.
        let mut signals = Signals::new()?;
        let topic = self.create_topic(&client).await?;

        let outcome = self
            .measure(client.clone(), settings, &topic, &mut signals)
            .await;
        delete_topic(&client, &topic, &mut signals).await?;
        outcome
    }

    async fn create_topic(&self, client: &Client) -> Result<String, CommandError> {
        let topic = NewTopic {
            name: format!("ottla-bench-{}", Uuid::new_v4()),
            partitions: Some(self.partitions),
            replication_factor: self.replicas,
            ..NewTopic::default()
        };
        let validate_only = false;
        client.create_topic(&topic, validate_only).await?;
        Ok(topic.name)
    }

    /// Writes records until the duration has elapsed or a signal arrives.
    async fn measure(
        &self,
        client: Arc<Client>,
        settings: ProducerSettings,
        topic: &str,
        signals: &mut Signals,
    ) -> Result<Outcome, CommandError> {
        let measurements = Arc::new(Mutex::new(Measurements::default()));
        let on_completed = {
            let measurements = measurements.clone();
            move |batch: Completed<'_, Instant>| measurements.lock().add(&batch)
        };
        let producer = Producer::open(client, settings, on_completed).await?;
        let topic = producer.topic(topic).await?;
        let text = random_text(2 * self.size + 1);

        let start = Instant::now();
        let mut signal_exit_code = tokio::select! {
            biased;
            code = signals.next() => Some(code),
            () = self.send(&topic, &text) => None,
        };

        // Let a signal interrupt the flush, which waits for the delivery timeout if the broker is
        // down.
        tokio::select! {
            biased;
            code = signals.next() => signal_exit_code = Some(code),
            () = producer.flush() => {}
        }

        let measurements = std::mem::take(&mut *measurements.lock());
        // If no record was written, there is nothing to summarize. Otherwise, failures are only
        // counted.
        if measurements.latencies_us.is_empty()
            && let Some(error) = measurements.first_error
        {
            return Err(CommandError::Failed(error));
        }

        let summary = measurements.summary(self.size, start.elapsed());
        Ok(Outcome {
            summary,
            signal_exit_code,
        })
    }

    /// Sends slices of `text` as record values until the duration has elapsed.
    async fn send(&self, topic: &TopicWriter<Instant>, text: &str) {
        let start = Instant::now();
        let end = start + self.duration;
        let mut sent = 0_u64;

        while Instant::now() < end {
            if let Some(rate) = self.rate
                && sent as f64 > start.elapsed().as_secs_f64() * rate
            {
                sleep_until((Instant::now() + PAUSE).into()).await;
                continue;
            }

            // Each value starts one byte later than the previous one, so that they differ. `text`
            // is more than twice as long as a value, so the slice always fits.
            let value_start = sent as usize % (self.size + 1);
            let record = Record {
                value: text.as_bytes().get(value_start..value_start + self.size),
                ..Record::default()
            };
            topic.send(record, Instant::now()).await;

            sent += 1;
            // `send` does not yield while the producer has free memory. Let the `select!` in
            // `measure` check for a signal.
            if sent.is_multiple_of(YIELD_EVERY) {
                yield_now().await;
            }
        }
    }
}

/// Returns at least `min_bytes` of random UUIDs, which compress about as well as typical text.
fn random_text(min_bytes: usize) -> String {
    let mut text = String::new();
    while text.len() < min_bytes {
        text += &Uuid::new_v4().to_string();
    }
    text
}

/// Deletes the temporary benchmark topic. A signal cancels the wait.
async fn delete_topic(
    client: &Client,
    topic: &str,
    signals: &mut Signals,
) -> Result<(), CommandError> {
    let topics = [topic];
    tokio::select! {
        biased;
        _ = signals.next() => {
            let message = format!("interrupted; topic {topic} may still exist");
            Err(CommandError::Failed(message))
        }
        results = client.delete_topics(&topics) => {
            let (_, failures) = split_results(results?);
            fail_if_any(&failures)
        }
    }
}

impl Measurements {
    /// Records a completed batch. The context of each record is the time at which it was sent.
    fn add(&mut self, batch: &Completed<'_, Instant>) {
        if let Err(error) = batch.result {
            self.failed_records += batch.contexts.len() as u64;
            self.first_error.get_or_insert_with(|| error.to_string());
            return;
        }

        let now = Instant::now();
        let latencies_us = batch
            .contexts
            .iter()
            .map(|sent_at| now.duration_since(*sent_at).as_micros() as u32);
        self.latencies_us.extend(latencies_us);
    }

    fn summary(mut self, value_bytes: usize, elapsed: Duration) -> Summary {
        self.latencies_us.sort_unstable();
        let records = self.latencies_us.len();
        let percentile = |fraction: f64| {
            let index = (fraction * records as f64) as usize;
            // For the fraction 1.0, the index is one past the largest latency. Without records, all
            // percentiles are 0.
            let latency_us = self.latencies_us.get(index.min(records.saturating_sub(1)));
            f64::from(latency_us.copied().unwrap_or(0)) / 1000.0
        };

        let records_per_second = records as f64 / elapsed.as_secs_f64();
        let mib_per_second = records_per_second * value_bytes as f64 / f64::from(1 << 20);

        Summary {
            records: records as u64,
            failed: self.failed_records,
            records_per_second: records_per_second.round(),
            mib_per_second: (mib_per_second * 100.0).round() / 100.0,
            latency_ms: Latency {
                p50: percentile(0.5),
                p95: percentile(0.95),
                p99: percentile(0.99),
                p999: percentile(0.999),
                max: percentile(1.0),
            },
        }
    }
}

impl Summary {
    fn print(&self) {
        let latency = &self.latency_ms;
        let ms = |latency_ms: f64| format!("{latency_ms:.1}");

        Table::new(std::slice::from_ref(self))
            .column("RECORDS", |summary| summary.records)
            .column("FAILED", |summary| summary.failed)
            .column("RECORDS/S", |summary| summary.records_per_second)
            .column("MIB/S", |summary| summary.mib_per_second)
            .column("P50 MS", |_| ms(latency.p50))
            .column("P95 MS", |_| ms(latency.p95))
            .column("P99 MS", |_| ms(latency.p99))
            .column("P99.9 MS", |_| ms(latency.p999))
            .column("MAX MS", |_| ms(latency.max))
            .print();
    }
}
