//! `kafka-verifiable-producer`: writes increasing numbers and prints a JSON object for each
//! acknowledged record.
//!
//! Kafka's system tests parse these events and compare them with the consumed records, so their
//! names and fields match those of Kafka's tool.

use std::io::{Write as _, stdout};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Instant;

use ottla_client::producer::{Completed, Record, TopicWriter};
use ottla_client::{ClientError, Producer, ProducerSettings};
use ottla_config::ClientConfig;

use crate::Stop;
use crate::connect::{COMMAND_CONFIG, SERVER, block_on, connect_with, interrupted, load};
use crate::options::Options;
use crate::records::json_object::JsonObject;
use crate::records::throttle::Throttle;

const OPTIONS: &str = "\
--topic <TOPIC>             The topic to write to.
--max-messages <COUNT>      Number of records. Default: until the tool is stopped.
--throughput <COUNT>        Maximum number of records per second.
--acks <ACKS>               0, 1 or -1, which is the default.
--message-create-time <MS>  Timestamp of the first record. The others follow it.
--value-prefix <NUMBER>     Number before each value, separated by a dot.
--repeating-keys <COUNT>    Use the keys from 0 to COUNT - 1 in turn.
--producer.config <FILE>    Deprecated name of --command-config.";

pub fn run(arguments: &[String]) -> Result<(), Stop> {
    let description = "Writes increasing numbers, and prints which records are acknowledged.";
    let options = Options::parse_or_help(description, &[SERVER, OPTIONS], arguments)?;
    let plan = Plan::new(&options)?;
    let acks = options.value("acks").unwrap_or("-1");
    if !["0", "1", "-1"].contains(&acks) {
        return Err(options.usage(format!(
            "argument --acks: invalid choice: '{acks}' (choose from {{0,1,-1}})"
        )));
    }
    options.warn_deprecated();

    let defaults = [
        ("acks", acks),
        ("retries", "0"),
        ("client.id", "producer-1"),
    ];
    let config = load(options.value(COMMAND_CONFIG), Vec::new(), &defaults)?;
    block_on(produce(&options, &config, plan))
}

/// Which records to write, and how fast.
struct Plan {
    topic: String,
    record_count: u64,
    /// Records per second; negative without a limit.
    throughput: i64,
    /// Timestamp of the first record. Without it, records get the current time.
    create_time_ms: Option<i64>,
    /// Number before each value.
    value_prefix: Option<i32>,
    /// Number of different keys. Without it, keys are null.
    key_count: Option<u64>,
}

/// Key and value of a record. The producer returns them with the result, which the event reports.
#[derive(Clone)]
struct Payload {
    key: Option<String>,
    value: String,
}

impl Plan {
    fn new(options: &Options) -> Result<Self, Stop> {
        let topic = options.required("topic")?.to_owned();
        let max_messages: i64 = options.number("max-messages")?.unwrap_or(-1);
        let throughput = options.number("throughput")?.unwrap_or(-1);
        let create_time_ms: Option<i64> = options.number("message-create-time")?;

        Ok(Self {
            topic,
            // A negative number means unlimited.
            record_count: max_messages.try_into().unwrap_or(u64::MAX),
            throughput,
            // -1 is the same as omitting the option.
            create_time_ms: create_time_ms.filter(|time_ms| *time_ms != -1),
            value_prefix: options.number("value-prefix")?,
            key_count: options.number("repeating-keys")?,
        })
    }

    /// Returns the key and the value of the record with this number.
    fn payload(&self, number: u64) -> Payload {
        // `--repeating-keys 0` is treated as 1, to avoid a division by zero.
        let key = self
            .key_count
            .map(|count| (number % count.max(1)).to_string());
        let value = match self.value_prefix {
            Some(prefix) => format!("{prefix}.{number}"),
            None => number.to_string(),
        };
        Payload { key, value }
    }
}

/// State shared by the sending loop, the producer's callback and the signal handler.
struct Progress {
    start: Instant,
    /// The throughput of the plan, which the last event reports next to the actual one.
    target_throughput: i64,
    sent: AtomicU64,
    acked: AtomicU64,
    is_stopped: AtomicBool,
}

/// Writes the records of the plan, and prints the final events when all are written or a signal
/// arrives.
async fn produce(options: &Options, config: &ClientConfig, plan: Plan) -> Result<(), Stop> {
    let client = connect_with(options, config).await?;
    let progress = Arc::new(Progress {
        start: Instant::now(),
        target_throughput: plan.throughput,
        sent: AtomicU64::new(0),
        acked: AtomicU64::new(0),
        is_stopped: AtomicBool::new(false),
    });

    let callback_progress = progress.clone();
    let on_completed =
        move |batch: Completed<'_, Payload>| report_batch(&batch, &callback_progress);
    let producer = Producer::open(client, ProducerSettings::new(config)?, on_completed).await?;
    let producer = Arc::new(producer);
    println!("{}", JsonObject::event("startup_complete"));

    let topic = producer.topic(&plan.topic).await?;
    let signal_task = tokio::spawn(exit_on_signal(producer.clone(), progress.clone()));
    send_records(&topic, &plan, &progress).await;
    signal_task.abort();

    shut_down(&producer, &progress).await;
    Ok(())
}

/// Waits for SIGINT or SIGTERM, shuts down, and exits the process.
async fn exit_on_signal(producer: Arc<Producer<Payload>>, progress: Arc<Progress>) {
    let code = interrupted().await;
    shut_down(&producer, &progress).await;
    std::process::exit(code.into());
}

/// Sends the records of the plan at its rate. Never returns if a signal stops it.
async fn send_records(topic: &TopicWriter<Payload>, plan: &Plan, progress: &Progress) {
    let mut throttle = Throttle::new(plan.throughput as f64);
    let mut create_time_ms = plan.create_time_ms;
    for number in 0..plan.record_count {
        if progress.is_stopped.load(Ordering::Relaxed) {
            // Stop producing, and wait for `exit_on_signal` to exit the process.
            std::future::pending::<()>().await;
        }

        let payload = plan.payload(number);
        let record = Record {
            timestamp: create_time_ms,
            key: payload.key.as_deref().map(str::as_bytes),
            value: Some(payload.value.as_bytes()),
            ..Record::default()
        };
        progress.sent.fetch_add(1, Ordering::Relaxed);
        topic.send(record, payload.clone()).await;

        // Like Kafka's tool, add the whole time since the start after each record, not the time
        // since the previous record. The timestamps therefore advance faster than the clock.
        if let Some(time_ms) = &mut create_time_ms {
            let elapsed_ms = progress.start.elapsed().as_millis() as i64;
            *time_ms = time_ms.saturating_add(elapsed_ms);
        }
        throttle.wait(number).await;
    }
}

/// Stops the sending loop, waits for the records in flight, and prints the final events.
async fn shut_down(producer: &Producer<Payload>, progress: &Progress) {
    progress.is_stopped.store(true, Ordering::Relaxed);
    producer.flush().await;
    println!("{}", JsonObject::event("shutdown_complete"));

    let sent = progress.sent.load(Ordering::Relaxed);
    let acked = progress.acked.load(Ordering::Relaxed);
    let average_throughput = acked as f64 / progress.start.elapsed().as_secs_f64();
    let summary = JsonObject::event("tool_data")
        .field("sent", sent)
        .field("acked", acked)
        .field("target_throughput", progress.target_throughput)
        .field("avg_throughput", average_throughput);
    println!("{summary}");
}

/// Counts the acknowledged records of a completed batch, and prints an event for each record.
fn report_batch(batch: &Completed<'_, Payload>, progress: &Progress) {
    let mut lines = String::new();
    for (index, payload) in batch.contexts.iter().enumerate() {
        let event = match batch.result {
            Ok(base_offset) => record_event("producer_send_success", payload)
                .field("offset", record_offset(base_offset, index))
                .string("topic", batch.topic)
                .field("partition", batch.partition),
            Err(error) => record_event("producer_send_error", payload)
                .string("topic", batch.topic)
                .string("exception", &exception_class(error))
                .string("message", &error.to_string()),
        };
        lines.push_str(&event.to_string());
        lines.push('\n');
    }

    if batch.result.is_ok() {
        let record_count = batch.contexts.len() as u64;
        progress.acked.fetch_add(record_count, Ordering::Relaxed);
    }
    let _ = stdout().lock().write_all(lines.as_bytes());
}

/// Starts an event about one record.
fn record_event(name: &str, payload: &Payload) -> JsonObject {
    JsonObject::event(name)
        .nullable_string("key", payload.key.as_deref())
        .string("value", &payload.value)
}

/// Returns the offset of the record at `index` in its batch. With `acks=0`, the broker returns no
/// offset, and each record is reported with -1.
fn record_offset(base_offset: i64, index: usize) -> i64 {
    if base_offset < 0 {
        -1
    } else {
        base_offset + index as i64
    }
}

/// Returns the class of the Java exception for an error, as Java prints it. Errors without an error
/// code have no such class, and are reported as timeouts.
fn exception_class(error: &ClientError) -> String {
    let name = match error {
        ClientError::Api(error) => error.exception(),
        _ => "TimeoutException".to_owned(),
    };
    format!("class org.apache.kafka.common.errors.{name}")
}
