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
use ottla_client::time::now_ms;
use ottla_client::{ClientError, Producer, ProducerSettings};
use ottla_config::ClientConfig;
use serde_json::Value;

use crate::Stop;
use crate::connect::{COMMAND_CONFIG, SERVER, block_on, connect_with, interrupted, load};
use crate::options::Options;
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

/// Key and value of a record in flight, for the event that reports its result.
#[derive(Clone)]
struct Texts {
    key: Option<String>,
    value: String,
}

/// Records to write.
struct Plan {
    topic: String,
    count: u64,
    /// Records per second; negative without a limit.
    throughput: i64,
    /// Timestamp of the first record.
    create_time: Option<i64>,
    /// Number before each value.
    prefix: Option<i32>,
    /// Number of different keys. Without it, keys are null.
    keys: Option<u64>,
}

/// State shared by the sending loop, the producer's callback and the signal handler.
#[derive(Default)]
struct Progress {
    sent: AtomicU64,
    acked: AtomicU64,
    is_stopped: AtomicBool,
}

impl Plan {
    fn new(options: &Options) -> Result<Self, Stop> {
        let topic = options.required("topic")?.to_owned();
        let max_messages: i64 = options.number("max-messages")?.unwrap_or(-1);
        let throughput = options.number("throughput")?.unwrap_or(-1);
        let create_time: Option<i64> = options.number("message-create-time")?;

        Ok(Self {
            topic,
            // A negative number means unlimited.
            count: max_messages.try_into().unwrap_or(u64::MAX),
            throughput,
            // With -1, as without the option, records get the current time.
            create_time: create_time.filter(|time| *time != -1),
            prefix: options.number("value-prefix")?,
            keys: options.number("repeating-keys")?,
        })
    }

    /// Returns the key and the value of the record with this number.
    fn texts(&self, number: u64) -> Texts {
        // `--repeating-keys 0` is treated as 1, to avoid a division by zero.
        let key = self.keys.map(|keys| (number % keys.max(1)).to_string());
        let value = match self.prefix {
            Some(prefix) => format!("{prefix}.{number}"),
            None => number.to_string(),
        };
        Texts { key, value }
    }
}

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

async fn produce(options: &Options, config: &ClientConfig, plan: Plan) -> Result<(), Stop> {
    let client = connect_with(options, config).await?;
    let start = Instant::now();
    let progress = Arc::new(Progress::default());
    let callback_progress = progress.clone();
    let on_completed = move |batch: Completed<'_, Texts>| print_batch(&batch, &callback_progress);
    let producer = Producer::open(client, ProducerSettings::new(config)?, on_completed).await?;
    let producer = Arc::new(producer);
    print(&event("startup_complete"));
    let topic = producer.topic(&plan.topic).await?;

    let target = plan.throughput;
    let signal_task = tokio::spawn({
        let producer = producer.clone();
        let progress = progress.clone();
        async move {
            let code = interrupted().await;
            shut_down(&producer, &progress, start, target).await;
            std::process::exit(code.into());
        }
    });

    send_records(&topic, &plan, &progress, start).await;

    signal_task.abort();
    shut_down(&producer, &progress, start, target).await;
    Ok(())
}

/// Sends the records of the plan at its rate. Never returns if a signal stops it.
async fn send_records(
    topic: &TopicWriter<Texts>,
    plan: &Plan,
    progress: &Progress,
    start: Instant,
) {
    let mut throttle = Throttle::new(plan.throughput as f64);
    let mut create_time = plan.create_time;
    for number in 0..plan.count {
        if progress.is_stopped.load(Ordering::Relaxed) {
            // Stop producing and wait for the signal handler task to exit the process.
            std::future::pending::<()>().await;
        }

        let texts = plan.texts(number);
        let record = Record {
            timestamp: create_time,
            key: texts.key.as_deref().map(str::as_bytes),
            value: Some(texts.value.as_bytes()),
            ..Record::default()
        };
        progress.sent.fetch_add(1, Ordering::Relaxed);
        topic.send(record, texts.clone()).await;

        // Like Kafka's tool, add the whole time since the start after each record, not the time
        // since the previous record. The timestamps therefore advance faster than the clock.
        if let Some(time) = &mut create_time {
            *time = time.saturating_add(start.elapsed().as_millis() as i64);
        }
        throttle.wait(number).await;
    }
}

/// Stops the sending loop, waits for the records in flight, and prints the final events.
async fn shut_down(producer: &Producer<Texts>, progress: &Progress, start: Instant, target: i64) {
    progress.is_stopped.store(true, Ordering::Relaxed);
    producer.flush().await;
    print(&event("shutdown_complete"));

    let sent = progress.sent.load(Ordering::Relaxed);
    let acked = progress.acked.load(Ordering::Relaxed);
    let rate = acked as f64 / start.elapsed().as_secs_f64();
    print(&format!(
        "{},\"sent\":{sent},\"acked\":{acked},\"target_throughput\":{target},\"avg_throughput\":\
         {rate}",
        event("tool_data")
    ));
}

/// Prints a JSON event for each record of a completed batch.
fn print_batch(batch: &Completed<'_, Texts>, progress: &Progress) {
    let topic = Value::from(batch.topic);
    let mut lines = String::new();
    for (index, texts) in batch.contexts.iter().enumerate() {
        let key = Value::from(texts.key.as_deref());
        let value = Value::from(texts.value.as_str());
        let fields = format_args!("\"key\":{key},\"value\":{value}");
        lines += &match batch.result {
            Ok(base_offset) => {
                let offset = record_offset(base_offset, index);
                let partition = batch.partition;
                format!(
                    "{},{fields},\"offset\":{offset},\"topic\":{topic},\"partition\":\
                     {partition}}}\n",
                    event("producer_send_success")
                )
            }
            Err(error) => {
                let name = exception_name(error);
                let message = Value::from(error.to_string());
                format!(
                    "{},{fields},\"topic\":{topic},\"exception\":\"class \
                     org.apache.kafka.common.errors.{name}\",\"message\":{message}}}\n",
                    event("producer_send_error")
                )
            }
        };
    }

    if batch.result.is_ok() {
        progress
            .acked
            .fetch_add(batch.contexts.len() as u64, Ordering::Relaxed);
    }
    let _ = stdout().lock().write_all(lines.as_bytes());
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

/// The event needs a Java class, so all errors without an error code are reported as timeouts.
fn exception_name(error: &ClientError) -> String {
    match error {
        ClientError::Api(error) => error.exception(),
        _ => "TimeoutException".to_owned(),
    }
}

/// Returns the start of a JSON event. The caller appends further fields and the closing brace.
fn event(name: &str) -> String {
    format!("{{\"timestamp\":{},\"name\":\"{name}\"", now_ms())
}

/// Prints an event that [`event`] has started, and adds its closing brace.
fn print(event: &str) {
    println!("{event}}}");
}
