//! `kafka-producer-perf-test`: measures how fast records are written.
//!
//! The first `--warmup-records` records are the *warmup*, and the others the *steady state*, which
//! gets a summary of its own.

mod payload;
mod stats;

use std::sync::Arc;
use std::time::{Duration, Instant};

use ottla_base::Uuid;
use ottla_base::ids::uuid_to_string;
use ottla_client::producer::{Completed, Record, TopicWriter};
use ottla_client::{Client, ClientSettings, Producer, ProducerSettings};
use ottla_config::ClientConfig;

use crate::connect::{
    BOOTSTRAP_SERVER, COMMAND_CONFIG, COMMAND_PROPERTY, PROPERTY, SERVER, block_on, load,
};
use crate::options::Options;
use crate::records::throttle::Throttle;
use crate::{Stop, bail};
use payload::Payload;
use stats::{Measurements, Sent};

const OPTIONS: &str = "\
--topic <TOPIC>                 The topic to write to.
--num-records <COUNT>           Number of records.
--record-size <BYTES>           Size of the records, which have random letters.
--payload-file <FILE>           File with values, which are selected randomly.
--payload-delimiter <TEXT>      Text between the values in the file. Default: a new line.
--payload-monotonic             Write increasing numbers.
--key-distribution <KIND>       none (the default), range for the keys 0, 1, 2 and so on in turn, \
                       or random.
--record-key-range <COUNT>      Number of different keys.
--random-seed <NUMBER>          Seed for random keys and values. Default: 0.
--throughput <COUNT>            Maximum number of records per second, or -1.
--print-metrics                 Print the metrics of the producer at the end.
--transactional-id <ID>         Write in transactions with this id.
--transaction-duration-ms <MS>  Commit after this time. Default: 3000.
--warmup-records <COUNT>        Number of first records that the second summary leaves out.
--reporting-interval <MS>       Time between two lines about the progress. Default: 5000.
--producer-props <KEY=VALUE>    Deprecated name of --command-property.
--producer.config <FILE>        Deprecated name of --command-config.";

const CLIENT_ID: &str = "perf-producer-client";
/// Default of `--transaction-duration-ms`.
const TRANSACTION_MS: u64 = 3000;

/// How many records to write, and how.
struct Plan {
    records: u64,
    /// Number of records at the start that the steady-state summary leaves out.
    warmup: u64,
    /// Records per second; negative without a limit.
    throughput: f64,
    reporting_ms: u64,
    /// Time after which a transaction is committed; `None` without transactions.
    transaction_duration: Option<Duration>,
    prints_metrics: bool,
}

pub fn run(arguments: &[String]) -> Result<(), Stop> {
    let options = Options::parse_or_help(
        "Measures how fast records are written.",
        &[SERVER, PROPERTY, OPTIONS],
        arguments,
    )?;

    let topic = options.required("topic")?;
    let mut plan = plan(&options)?;
    let payload = Payload::new(&options)?;
    let config = config(&options)?;

    // The transactional id can also come from a properties file, so this part of the plan has to
    // wait for the configuration.
    if config.get("transactional.id").is_some() {
        let duration_ms = options
            .number("transaction-duration-ms")?
            .unwrap_or(TRANSACTION_MS);
        plan.transaction_duration = Some(Duration::from_millis(duration_ms));
    }

    block_on(measure(topic, &config, &plan, payload))
}

fn plan(options: &Options) -> Result<Plan, Stop> {
    options.required("num-records")?;
    options.required("throughput")?;
    options.exactly_one(&["record-size", "payload-file", "payload-monotonic"])?;

    let positive = |name: &str, default: u64| match options.number::<i64>(name)? {
        Some(number) if number <= 0 => {
            Err(options.usage(format!("--{name} should be greater than zero.")))
        }
        number => Ok(number.map_or(default, i64::unsigned_abs)),
    };
    // The default is unused, because the option is required. A negative warmup counts as none.
    let records = positive("num-records", 0)?;
    let warmup: i64 = options.number("warmup-records")?.unwrap_or(0);
    let warmup = u64::try_from(warmup).unwrap_or(0);
    if warmup >= records {
        return Err(options.usage("--warmup-records should be less than --num-records."));
    }

    // These two options are read elsewhere. The calls only reject values that are not positive.
    positive("record-size", 1)?;
    positive("transaction-duration-ms", TRANSACTION_MS)?;
    Ok(Plan {
        records,
        warmup,
        throughput: options.number("throughput")?.unwrap_or(-1.0),
        reporting_ms: positive("reporting-interval", 5000)?,
        transaction_duration: None,
        prints_metrics: options.has("print-metrics"),
    })
}

/// Reads the configuration of the producer.
///
/// One `--command-property` can be followed by several properties, as in `--command-property a=1
/// b=2`. The parser takes only `a=1` as the value, and leaves `b=2` in `options.rest`.
fn config(options: &Options) -> Result<ClientConfig, Stop> {
    options.warn_deprecated();

    let given = options
        .values(COMMAND_PROPERTY)
        .chain(options.rest.iter().map(String::as_str));
    let property = |given: &str| match given.split_once('=') {
        Some((key, value)) => Ok((key.to_owned(), value.to_owned())),
        None => Err(options.usage(format!("Invalid property: {given}"))),
    };
    let mut overrides: Vec<_> = given.map(property).collect::<Result<_, _>>()?;

    let mut set = |key: &str, value: &str| overrides.push((key.to_owned(), value.to_owned()));
    if let Some(servers) = options.value(BOOTSTRAP_SERVER) {
        set("bootstrap.servers", servers);
    }
    if let Some(id) = options.value("transactional-id") {
        set("transactional.id", id);
    }

    // `--transaction-duration-ms` alone also enables transactions.
    let random_id = format!("performance-producer-{}", uuid_to_string(Uuid::new_v4()));
    let mut defaults = vec![("client.id", CLIENT_ID)];
    if options.has("transaction-duration-ms") {
        defaults.push(("transactional.id", &random_id));
    }
    load(options.value(COMMAND_CONFIG), overrides, &defaults)
}

async fn measure(
    topic: &str,
    config: &ClientConfig,
    plan: &Plan,
    mut payload: Payload,
) -> Result<(), Stop> {
    let Some(servers) = config.get("bootstrap.servers") else {
        bail!("Specify --bootstrap-server.");
    };
    let client = Client::connect(ClientSettings::new(servers, config)?).await?;
    let client = Arc::new(client);

    if plan.warmup > 0 {
        println!(
            "Warmup first {} records. Steady state results will print after the complete test \
             summary.",
            plan.warmup
        );
    }
    let measurements = Arc::new(Measurements::new(
        plan.records,
        plan.warmup,
        plan.reporting_ms,
    ));
    let callback_measurements = measurements.clone();
    let on_completed = move |batch: Completed<'_, Sent>| match batch.result {
        Ok(_) => callback_measurements.record(&batch.contexts),
        Err(error) => callback_measurements.fail(batch.contexts.len(), error),
    };
    let producer = Producer::open(client, ProducerSettings::new(config)?, on_completed).await?;
    let topic = producer.topic(topic).await?;

    measurements.start();
    send_records(&producer, &topic, plan, &mut payload, &measurements).await?;
    producer.flush().await;

    measurements.print_total();
    if plan.prints_metrics {
        measurements.print_metrics(config.get("client.id").unwrap_or(CLIENT_ID));
    }
    Ok(())
}

/// Sends the records of the plan at its rate, in transactions if it has a transaction duration.
async fn send_records(
    producer: &Producer<Sent>,
    topic: &TopicWriter<Sent>,
    plan: &Plan,
    payload: &mut Payload,
    measurements: &Measurements,
) -> Result<(), Stop> {
    let mut throttle = Throttle::new(plan.throughput);
    let mut transaction_start: Option<Instant> = None;
    for number in 0..plan.records {
        if plan.transaction_duration.is_some() && transaction_start.is_none() {
            producer.begin()?;
            transaction_start = Some(Instant::now());
        }

        let key = payload.next_key(number);
        let value = payload.next_value(number);
        let record = Record {
            key: key.as_deref().map(str::as_bytes),
            value: Some(value),
            ..Record::default()
        };
        let is_steady = number >= plan.warmup;
        let sent = measurements.note_send(value.len(), is_steady);
        topic.send(record, sent).await;

        if let Some(start) = transaction_start
            && let Some(duration) = plan.transaction_duration
            && start.elapsed() >= duration
        {
            producer.commit().await?;
            transaction_start = None;
        }
        throttle.wait(number).await;
    }

    if transaction_start.is_some() {
        producer.commit().await?;
    }
    Ok(())
}
