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
const WAIT_MAX: Duration = Duration::from_secs(60);
const PROGRESS_EVERY: usize = 1000;

struct Sizes {
    key: usize,
    value: usize,
    headers: usize,
    header_key: usize,
    /// Size of each header value; `None` for a null value.
    header_value: Option<usize>,
}

pub fn run(arguments: &[String]) -> Result<(), Stop> {
    let arguments = with_names(arguments)?;
    let description = "Measures the time from writing a record to reading it.";
    let options = Options::parse(description, &[SERVER, OPTIONS], &arguments)?;
    for name in POSITIONAL.iter().take(5) {
        options.required(name)?;
    }
    let acks = options.required("producer-acks")?;
    if !["1", "all"].contains(&acks) {
        return Err(options.usage("Invalid value for --producer-acks. Please use '1' or 'all'."));
    }
    let size = |name: &str, default: i32, min: i32| match options.number(name)?.unwrap_or(default) {
        size if size >= min => Ok(size),
        _ => Err(options.usage(format!("Value for --{name} must be at least {min}."))),
    };
    let count = size("num-records", 0, 1)? as usize;
    let sizes = Sizes {
        key: size("record-key-size", 0, 0)? as usize,
        value: size("record-size", 0, 0)? as usize,
        headers: size("num-headers", 0, 0)? as usize,
        header_key: size("record-header-key-size", 0, 0)? as usize,
        header_value: usize::try_from(size("record-header-size", 0, -1)?).ok(),
    };
    let acks = ("acks".to_owned(), acks.to_owned());
    let config = load(options.value(COMMAND_CONFIG), vec![acks], &[])?;
    block_on(async {
        let client = connect_with(&options, &config).await?;
        let topic = options.required("topic")?;
        let mut latencies = measure(client, &config, topic, count, &sizes).await?;
        let total: Duration = latencies.iter().sum();
        println!(
            "Avg latency: {:.4} ms",
            total.as_secs_f64() * 1000.0 / count as f64
        );
        latencies.sort();
        let percentile = |share: f64| {
            let latency = latencies.get((count as f64 * share) as usize);
            latency.map_or(0, Duration::as_millis)
        };
        let (half, high, higher) = (percentile(0.5), percentile(0.99), percentile(0.999));
        println!("Percentiles: 50th = {half}, 99th = {high}, 99.9th = {higher}");
        Ok(())
    })
}

/// Converts positional arguments to the equivalent named options.
fn with_names(arguments: &[String]) -> Result<Vec<String>, Stop> {
    if arguments.is_empty() || arguments.iter().any(|argument| argument.starts_with("--")) {
        return Ok(arguments.to_vec());
    }
    if !(5..=6).contains(&arguments.len()) {
        let count = arguments.len();
        bail!("Expected 5 or 6 positional arguments, but got {count}.");
    }
    println!(
        "WARNING: Positional argument usage is deprecated and will be removed in Apache Kafka \
         5.0. Please use named arguments instead: --bootstrap-server, --topic, --num-records, \
         --producer-acks, --record-size, --command-config"
    );
    let named = POSITIONAL.iter().zip(arguments);
    Ok(named
        .flat_map(|(name, value)| [format!("--{name}"), value.clone()])
        .collect())
}

async fn measure(
    client: Arc<Client>,
    config: &ClientConfig,
    topic: &str,
    count: usize,
    sizes: &Sizes,
) -> Result<Vec<Duration>, Stop> {
    let described = find_or_create(&client, topic).await?;
    let positions = described
        .topic_partitions()
        .map(|partition| (partition, Position::Latest));
    let ends = client
        .find_positions(&positions.collect(), Isolation::ReadUncommitted)
        .await?;
    let mut consumer = Consumer::new(client.clone(), ConsumerSettings::new(config)?);
    for (partition, end) in ends {
        consumer.assign(partition, Position::Offset(end), None);
    }
    let (sender, mut written) = mpsc::unbounded_channel();
    let on_completed = move |batch: Completed<'_, ()>| {
        let _ = sender.send(batch.result.map(drop).map_err(ToString::to_string));
    };
    let producer = Producer::open(client, ProducerSettings::new(config)?, on_completed).await?;
    let writer = producer.topic(topic).await?;
    let mut latencies = Vec::new();
    for number in 0..count {
        // Consecutive records are filled with different letters, so that reading the wrong record
        // is detected.
        let filled = |size: usize| vec![b'A' + (number % 26) as u8; size];
        let (key, value) = (filled(sizes.key), filled(sizes.value));
        let (header_key, header_value) = (filled(sizes.header_key), sizes.header_value.map(filled));
        let headers = vec![(&*header_key, header_value.as_deref()); sizes.headers];
        let record = Record {
            key: Some(&key),
            value: Some(&value),
            headers: &headers,
            ..Record::default()
        };
        let start = Instant::now();
        writer.send(record, ()).await;
        if let Some(result) = written.recv().await {
            result.map_err(Stop::Failed)?;
        }
        let read = timeout(WAIT_MAX, consumer.next()).await;
        let elapsed = start.elapsed();
        let read =
            read.map_err(|_| Stop::failed("The record was not read within 60 seconds."))??;
        if !read.is_some_and(|read| is_same(&read, &record)) {
            bail!("The record that was read is not the one that was written.");
        }
        if number % PROGRESS_EVERY == 0 {
            println!("{number}\t{:?}", elapsed.as_secs_f64() * 1000.0);
        }
        latencies.push(elapsed);
    }
    Ok(latencies)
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
    let headers = read.headers.iter();
    read.key.as_deref() == written.key
        && read.value.as_deref() == written.value
        && headers.count() == written.headers.len()
        && read
            .headers
            .iter()
            .zip(written.headers)
            .all(|(read, written)| (&*read.0, read.1.as_deref()) == *written)
}
