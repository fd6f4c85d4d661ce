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
/// Default of `--reporting-interval`.
const REPORTING_MS: u64 = 5000;

/// How many records to write, and how.
struct Plan {
    records: u64,
    /// Number of records at the start that the steady-state summary leaves out.
    warmup: u64,
    /// Records per second; negative without a limit.
    throughput: f64,
    reporting_ms: u64,
    /// Time after which a transaction is committed, if the producer has a transactional id.
    transaction_duration: Duration,
    prints_metrics: bool,
}

pub fn run(arguments: &[String]) -> Result<(), Stop> {
    let options = Options::parse_or_help(
        "Measures how fast records are written.",
        &[SERVER, PROPERTY, OPTIONS],
        arguments,
    )?;

    let topic = options.required("topic")?;
    let plan = Plan::new(&options)?;
    let payload = Payload::new(&options)?;
    options.warn_deprecated();
    let config = producer_config(&options)?;

    block_on(measure(topic, &config, &plan, payload))
}

impl Plan {
    fn new(options: &Options) -> Result<Self, Stop> {
        options.required("num-records")?;
        options.required("throughput")?;
        options.exactly_one(&["record-size", "payload-file", "payload-monotonic"])?;

        let records = required_positive(options, "num-records")?;
        // A negative warmup counts as none.
        let warmup: i64 = options.number("warmup-records")?.unwrap_or(0);
        let warmup = u64::try_from(warmup).unwrap_or(0);
        if warmup >= records {
            return Err(options.usage("--warmup-records should be less than --num-records."));
        }

        // `Payload` uses the record size, but does not reject a size of zero.
        optional_positive(options, "record-size")?;

        let transaction_ms = optional_positive(options, "transaction-duration-ms")?;
        let throughput = options.required_number("throughput")?;
        let reporting_ms = optional_positive(options, "reporting-interval")?;
        Ok(Self {
            records,
            warmup,
            throughput,
            reporting_ms: reporting_ms.unwrap_or(REPORTING_MS),
            transaction_duration: Duration::from_millis(transaction_ms.unwrap_or(TRANSACTION_MS)),
            prints_metrics: options.has("print-metrics"),
        })
    }
}

/// Returns the value of an option that must be greater than zero.
fn required_positive(options: &Options, name: &str) -> Result<u64, Stop> {
    let number: i64 = options.required_number(name)?;
    if number <= 0 {
        return Err(options.usage(format!("--{name} should be greater than zero.")));
    }
    Ok(number.unsigned_abs())
}

/// Like [`required_positive`], but returns `None` if the option is omitted.
fn optional_positive(options: &Options, name: &str) -> Result<Option<u64>, Stop> {
    if options.value(name).is_none() {
        return Ok(None);
    }
    required_positive(options, name).map(Some)
}

/// Builds the producer configuration. Dedicated options override `--command-property`, which
/// overrides the configuration file.
fn producer_config(options: &Options) -> Result<ClientConfig, Stop> {
    let mut overrides = command_properties(options)?;
    if let Some(servers) = options.value(BOOTSTRAP_SERVER) {
        overrides.push(("bootstrap.servers".to_owned(), servers.to_owned()));
    }
    if let Some(id) = options.value("transactional-id") {
        overrides.push(("transactional.id".to_owned(), id.to_owned()));
    }

    // `--transaction-duration-ms` alone also enables transactions, with a random id.
    let random_id = format!("performance-producer-{}", uuid_to_string(Uuid::new_v4()));
    let mut defaults = vec![("client.id", CLIENT_ID)];
    if options.has("transaction-duration-ms") {
        defaults.push(("transactional.id", &random_id));
    }
    load(options.value(COMMAND_CONFIG), overrides, &defaults)
}

/// Returns the keys and values of `--command-property`.
///
/// One option can be followed by several properties, as in `--command-property a=1 b=2`. The parser
/// takes only `a=1` as the value, and leaves `b=2` in `options.rest`.
fn command_properties(options: &Options) -> Result<Vec<(String, String)>, Stop> {
    let further_properties = options.rest.iter().map(String::as_str);

    let mut properties = Vec::new();
    for property in options.values(COMMAND_PROPERTY).chain(further_properties) {
        let Some((key, value)) = property.split_once('=') else {
            return Err(options.usage(format!("Invalid property: {property}")));
        };
        properties.push((key.to_owned(), value.to_owned()));
    }
    Ok(properties)
}

/// Writes the records of the plan, and prints the statistics.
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
    let writer = producer.topic(topic).await?;
    let is_transactional = config.get("transactional.id").is_some();

    measurements.start();
    send_records(
        &producer,
        &writer,
        plan,
        is_transactional,
        &mut payload,
        &measurements,
    )
    .await?;
    producer.flush().await;

    measurements.print_total();
    if plan.prints_metrics {
        measurements.print_metrics(config.get("client.id").unwrap_or(CLIENT_ID));
    }
    Ok(())
}

/// Sends the records of the plan at its rate. A transactional producer begins a transaction before
/// a record if none is open, and commits it once the transaction duration has passed.
async fn send_records(
    producer: &Producer<Sent>,
    writer: &TopicWriter<Sent>,
    plan: &Plan,
    is_transactional: bool,
    payload: &mut Payload,
    measurements: &Measurements,
) -> Result<(), Stop> {
    let mut throttle = Throttle::new(plan.throughput);
    let mut transaction_start: Option<Instant> = None;
    for number in 0..plan.records {
        if is_transactional && transaction_start.is_none() {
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
        writer.send(record, sent).await;

        if let Some(start) = transaction_start
            && start.elapsed() >= plan.transaction_duration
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
