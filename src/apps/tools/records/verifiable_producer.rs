//! `kafka-verifiable-producer`: writes increasing numbers and prints a JSON object for each
//! acknowledged record.

use std::io::{Write as _, stdout};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Instant;

use ottla_client::producer::{Completed, Record};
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

/// Key and value of a record.
type Texts = (Option<String>, String);

/// Records to write.
struct Plan {
    topic: String,
    count: u64,
    throughput: i64,
    create_time: Option<i64>,
    prefix: Option<i32>,
    keys: Option<u64>,
}

#[derive(Default)]
struct Progress {
    sent: AtomicU64,
    acked: AtomicU64,
    is_stopped: AtomicBool,
}

pub fn run(arguments: &[String]) -> Result<(), Stop> {
    let description = "Writes increasing numbers, and prints which records are acknowledged.";
    let options = Options::parse_or_help(description, &[SERVER, OPTIONS], arguments)?;
    let plan = Plan {
        topic: options.required("topic")?.to_owned(),
        count: options
            .number::<i64>("max-messages")?
            .map_or(u64::MAX, |count| count.try_into().unwrap_or(u64::MAX)),
        throughput: options.number("throughput")?.unwrap_or(-1),
        create_time: options
            .number("message-create-time")?
            .filter(|time| *time != -1),
        prefix: options.number("value-prefix")?,
        keys: options.number("repeating-keys")?,
    };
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
    let counted = progress.clone();
    let on_completed = move |batch: Completed<'_, Texts>| print_batch(&batch, &counted);
    let producer = Producer::open(client, ProducerSettings::new(config)?, on_completed).await?;
    let producer = Arc::new(producer);
    print(&event("startup_complete"));
    let topic = producer.topic(&plan.topic).await?;

    let summary = {
        let (progress, producer) = (progress.clone(), producer.clone());
        async move || {
            progress.is_stopped.store(true, Ordering::Relaxed);
            producer.flush().await;
            print(&event("shutdown_complete"));
            let (sent, acked) = (
                progress.sent.load(Ordering::Relaxed),
                progress.acked.load(Ordering::Relaxed),
            );
            let rate = acked as f64 / start.elapsed().as_secs_f64();
            let target = plan.throughput;
            print(&format!(
                "{},\"sent\":{sent},\"acked\":{acked},\"target_throughput\":{target},\"\
                 avg_throughput\":{rate}",
                event("tool_data")
            ));
        }
    };
    let on_signal = summary.clone();
    let interrupted = tokio::spawn(async move {
        let code = interrupted().await;
        on_signal().await;
        std::process::exit(code.into());
    });
    let mut throttle = Throttle::new(plan.throughput as f64);
    let mut create_time = plan.create_time;
    for number in 0..plan.count {
        if progress.is_stopped.load(Ordering::Relaxed) {
            // Stop producing and wait for the signal handler task to exit the process.
            std::future::pending::<()>().await;
        }
        let key = plan.keys.map(|keys| (number % keys.max(1)).to_string());
        let value = plan
            .prefix
            .map_or(number.to_string(), |prefix| format!("{prefix}.{number}"));
        let record = Record {
            timestamp: create_time,
            key: key.as_deref().map(str::as_bytes),
            value: Some(value.as_bytes()),
            ..Record::default()
        };
        progress.sent.fetch_add(1, Ordering::Relaxed);
        topic.send(record, (key.clone(), value.clone())).await;
        create_time =
            create_time.map(|time| time.saturating_add(start.elapsed().as_millis() as i64));
        throttle.wait(number).await;
    }
    interrupted.abort();
    summary().await;
    Ok(())
}

/// Prints a JSON event for each record of a completed batch.
fn print_batch(batch: &Completed<'_, Texts>, progress: &Progress) {
    let topic = Value::from(batch.topic);
    let mut lines = String::new();
    for (index, (key, value)) in batch.contexts.iter().enumerate() {
        let (key, value) = (Value::from(key.as_deref()), Value::from(value.as_str()));
        lines += &match batch.result {
            Ok(base) => {
                let offset = if base < 0 { -1 } else { base + index as i64 };
                let partition = batch.partition;
                format!(
                    "{},\"key\":{key},\"value\":{value},\"offset\":{offset},\"topic\":{topic},\"\
                     partition\":{partition}}}\n",
                    event("producer_send_success")
                )
            }
            Err(error) => {
                let name = match error {
                    ClientError::Api(error) => error.exception(),
                    _ => "TimeoutException".to_owned(),
                };
                let message = Value::from(error.to_string());
                format!(
                    "{},\"key\":{key},\"value\":{value},\"topic\":{topic},\"exception\":\"class \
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

/// Returns the start of a JSON event. The caller appends further fields and the closing brace.
fn event(name: &str) -> String {
    format!("{{\"timestamp\":{},\"name\":\"{name}\"", now_ms())
}

fn print(event: &str) {
    println!("{event}}}");
}
