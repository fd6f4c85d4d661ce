//! `kafka-e2e-latency`: measures the time from writing a record to reading it, one record at a
//! time.

use std::sync::Arc;
use std::time::{Duration, Instant};

use ottla_base::ErrorCode;
use ottla_client::producer::{Completed, Record};
use ottla_client::{
    Client, ClientError, ConsumedRecord, Consumer, ConsumerSettings, Isolation, NewTopic, Position,
    Producer, ProducerSettings, Topic,
};
use ottla_config::ClientConfig;
use tokio::sync::mpsc;
use tokio::time::timeout;

use crate::connect::{COMMAND_CONFIG, SERVER, block_on, connect_with, load};
use crate::{Options, Stop, bail};

const OPTIONS: &str = "\
--topic <TOPIC>                   The topic to write to and to read.
--num-records <COUNT>             Number of records.
--producer-acks <ACKS>            Acknowledgements of the producer: 1 or all.
--record-size <BYTES>             Size of the values.
--record-key-size [BYTES]         Size of the keys.
--num-headers [COUNT]             Number of headers.
--record-header-key-size [BYTES]  Size of the keys of headers.
--record-header-size [BYTES]      Size of the values of headers, or -1 for null.";

/// Option names of the deprecated positional arguments, in order.
const POSITIONAL: [&str; 6] = [
    "bootstrap-server",
    "topic",
    "num-records",
    "producer-acks",
    "record-size",
    "command-config",
];
/// Number of entries at the start of [`POSITIONAL`] that are required.
const REQUIRED: usize = 5;

/// Value of `--record-header-size` for null header values.
const NULL_SIZE: i32 = -1;
/// Time limit for reading a record.
const WAIT_MAX: Duration = Duration::from_secs(60);
/// The latency of every n-th record is printed.
const PROGRESS_EVERY: usize = 1000;

/// Sizes of the parts of each record, in bytes.
struct Sizes {
    key: usize,
    value: usize,
    /// Number of headers.
    headers: usize,
    header_key: usize,
    /// Size of each header value; `None` for a null value.
    header_value: Option<usize>,
}

pub fn run(arguments: &[String]) -> Result<(), Stop> {
    let arguments = with_names(arguments)?;
    let description = "Measures the time from writing a record to reading it.";
    let options = Options::parse(description, &[SERVER, OPTIONS], &arguments)?;

    for name in POSITIONAL.iter().take(REQUIRED) {
        options.required(name)?;
    }
    let acks = options.required("producer-acks")?;
    if !["1", "all"].contains(&acks) {
        return Err(options.usage("Invalid value for --producer-acks. Please use '1' or 'all'."));
    }

    let count = number_at_least(&options, "num-records", 1)? as usize;
    let sizes = Sizes::new(&options)?;

    let acks = ("acks".to_owned(), acks.to_owned());
    let config = load(options.value(COMMAND_CONFIG), vec![acks], &[])?;

    block_on(async {
        let client = connect_with(&options, &config).await?;
        let topic = options.required("topic")?;
        let latencies = measure(client, &config, topic, count, &sizes).await?;
        print_summary(latencies);
        Ok(())
    })
}

impl Sizes {
    fn new(options: &Options) -> Result<Self, Stop> {
        let key = number_at_least(options, "record-key-size", 0)? as usize;
        let value = number_at_least(options, "record-size", 0)? as usize;
        let headers = number_at_least(options, "num-headers", 0)? as usize;
        let header_key = number_at_least(options, "record-header-key-size", 0)? as usize;
        let header_value = match number_at_least(options, "record-header-size", NULL_SIZE)? {
            NULL_SIZE => None,
            size => Some(size as usize),
        };

        Ok(Self {
            key,
            value,
            headers,
            header_key,
            header_value,
        })
    }
}

/// Returns the value of an option, or 0 if it is omitted. Fails if that is less than `min`.
fn number_at_least(options: &Options, name: &str, min: i32) -> Result<i32, Stop> {
    let number: i32 = options.number(name)?.unwrap_or(0);
    if number < min {
        return Err(options.usage(format!("Value for --{name} must be at least {min}.")));
    }
    Ok(number)
}

fn print_summary(mut latencies: Vec<Duration>) {
    let count = latencies.len() as f64;
    let total: Duration = latencies.iter().sum();
    let average_ms = total.as_secs_f64() * 1000.0 / count;
    println!("Avg latency: {average_ms:.4} ms");

    latencies.sort();
    let percentile = |share: f64| {
        let latency = latencies.get((count * share) as usize);
        latency.map_or(0, Duration::as_millis)
    };
    println!(
        "Percentiles: 50th = {}, 99th = {}, 99.9th = {}",
        percentile(0.5),
        percentile(0.99),
        percentile(0.999)
    );
}

/// Converts positional arguments to the equivalent named options.
fn with_names(arguments: &[String]) -> Result<Vec<String>, Stop> {
    if arguments.is_empty() || arguments.iter().any(|argument| argument.starts_with("--")) {
        return Ok(arguments.to_vec());
    }
    if !(REQUIRED..=POSITIONAL.len()).contains(&arguments.len()) {
        let count = arguments.len();
        bail!("Expected 5 or 6 positional arguments, but got {count}.");
    }

    println!(
        "WARNING: Positional argument usage is deprecated and will be removed in Apache Kafka \
         5.0. Please use named arguments instead: --bootstrap-server, --topic, --num-records, \
         --producer-acks, --record-size, --command-config"
    );
    let named = POSITIONAL
        .iter()
        .zip(arguments)
        .flat_map(|(name, value)| [format!("--{name}"), value.clone()]);
    Ok(named.collect())
}

/// Writes and reads `count` records, one after the other, and returns the latency of each.
async fn measure(
    client: Arc<Client>,
    config: &ClientConfig,
    topic: &str,
    count: usize,
    sizes: &Sizes,
) -> Result<Vec<Duration>, Stop> {
    let mut consumer = consumer_at_end(&client, config, topic).await?;

    let (sender, mut write_results) = mpsc::unbounded_channel();
    let on_completed = move |batch: Completed<'_, ()>| {
        let result = batch.result.map_err(Stop::failed);
        let _ = sender.send(result);
    };
    let producer = Producer::open(client, ProducerSettings::new(config)?, on_completed).await?;
    let writer = producer.topic(topic).await?;

    let mut latencies = Vec::new();
    for number in 0..count {
        // Consecutive records are filled with different letters, so that reading the wrong record
        // is detected.
        let filled = |size: usize| vec![b'A' + (number % 26) as u8; size];
        let key = filled(sizes.key);
        let value = filled(sizes.value);
        let header_key = filled(sizes.header_key);
        let header_value = sizes.header_value.map(filled);
        let headers = vec![(&*header_key, header_value.as_deref()); sizes.headers];
        let record = Record {
            key: Some(&key),
            value: Some(&value),
            headers: &headers,
            ..Record::default()
        };

        let start = Instant::now();
        writer.send(record, ()).await;
        if let Some(Err(stop)) = write_results.recv().await {
            return Err(stop);
        }
        let consumed = read_next(&mut consumer).await?;
        let elapsed = start.elapsed();

        let is_expected = consumed.is_some_and(|consumed| is_same(&consumed, &record));
        if !is_expected {
            bail!("The record that was read is not the one that was written.");
        }

        if number % PROGRESS_EVERY == 0 {
            println!("{number}\t{:?}", elapsed.as_secs_f64() * 1000.0);
        }
        latencies.push(elapsed);
    }
    Ok(latencies)
}

/// Waits for the next record, and fails after [`WAIT_MAX`].
async fn read_next(consumer: &mut Consumer) -> Result<Option<ConsumedRecord>, Stop> {
    let Ok(result) = timeout(WAIT_MAX, consumer.next()).await else {
        bail!("The record was not read within 60 seconds.");
    };
    Ok(result?)
}

/// Returns a consumer that is positioned at the current end of each partition of the topic.
async fn consumer_at_end(
    client: &Arc<Client>,
    config: &ClientConfig,
    topic: &str,
) -> Result<Consumer, Stop> {
    let topic = find_or_create(client, topic).await?;
    let positions = topic
        .topic_partitions()
        .map(|partition| (partition, Position::Latest))
        .collect();
    // Resolve the end offsets now. If the consumer did so at its first fetch, it would skip the
    // first record, which is written before that.
    let ends = client
        .find_positions(&positions, Isolation::ReadUncommitted)
        .await?;

    let mut consumer = Consumer::new(client.clone(), ConsumerSettings::new(config)?);
    for (partition, end) in ends {
        consumer.assign(partition, Position::Offset(end), None);
    }
    Ok(consumer)
}

async fn find_or_create(client: &Client, name: &str) -> Result<Topic, ClientError> {
    match client.topic(name).await {
        Err(error) if error.code() == Some(ErrorCode::UnknownTopicOrPartition) => {}
        topic => return topic,
    }

    println!(
        "Topic \"{name}\" does not exist. Will create topic with 1 partition(s) and replication \
         factor = 1"
    );

    let topic = NewTopic {
        name: name.to_owned(),
        partitions: Some(1),
        replication_factor: Some(1),
        ..NewTopic::default()
    };
    client.create_topic(&topic, false).await?;
    client.topic(name).await
}

fn is_same(read: &ConsumedRecord, written: &Record<'_>) -> bool {
    let read = &read.record;
    let has_same_headers = read.headers.iter().count() == written.headers.len()
        && read
            .headers
            .iter()
            .zip(written.headers)
            .all(|((key, value), written)| (&*key, value.as_deref()) == *written);

    read.key.as_deref() == written.key && read.value.as_deref() == written.value && has_same_headers
}
