//! `kafka-replica-verification`: compares the replicas of partitions until it is stopped.
//!
//! The tool keeps one offset for each partition. In each round, it fetches from that offset on all
//! replicas, compares the batches one by one, and advances the offset past the compared batches.
//! The reported "lag" is the distance from that offset to the highest high watermark among the
//! replicas. It grows if a replica falls behind or does not respond.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use ottla_base::{TopicPartition, Uuid};
use ottla_client::partitions::replica_fetch::{FetchLimits, ReplicaRecords};
use ottla_client::time::now_ms;
use ottla_client::{Client, ClientSettings, Isolation, OffsetSpec, Topic};
use ottla_storage::batch::AnyBatch;
use tokio::time::{Instant, sleep};

use super::connect::{block_on, load};
use super::date_format::format_date;
use super::topic_filter::TopicFilter;
use super::{Options, Stop, bail};

const OPTIONS: &str = "\
--broker-list <HOST:PORT,...>  Brokers to connect to first.
--topics-include <REGEX>       Topics to compare. Default: all.
--time <TIME>                  Where to start: a timestamp in milliseconds, -1 for the end (the \
                       default), or -2 for the start.
--fetch-size <BYTES>           Maximum size of the records of a partition in a response. Default: \
                       1048576.
--max-wait-ms <MS>             Time that a broker waits for new records. Default: 1000.
--report-interval-ms <MS>      Time between two reports. Default: 30000.";

/// Pause after a fetch in which a partition has failed and no other partition has records.
const PAUSE: Duration = Duration::from_secs(1);

/// Placeholder for the high watermark of a partition whose replicas have not responded. It makes
/// the lag negative, so that the partition is reported only if no other one has a higher lag.
const UNKNOWN_HIGH_WATERMARK: i64 = -1;

/// The records that each replica of one partition has returned, by broker id.
type Replicas = BTreeMap<i32, ReplicaRecords>;

/// The next offset to compare in each partition.
type Offsets = BTreeMap<TopicPartition, i64>;

pub fn run(arguments: &[String]) -> Result<(), Stop> {
    let options = Options::parse(
        "Checks that all replicas have the same records.",
        &[OPTIONS],
        arguments,
    )?;

    let brokers = options.required("broker-list")?;
    let start = OffsetSpec::from_timestamp(options.number("time")?.unwrap_or(-1));
    let limits = FetchLimits {
        partition_bytes: options.number("fetch-size")?.unwrap_or(1 << 20),
        max_wait: Duration::from_millis(options.number("max-wait-ms")?.unwrap_or(1000)),
    };
    let interval = Duration::from_millis(options.number("report-interval-ms")?.unwrap_or(30_000));

    block_on(async {
        let config = load(None, Vec::new(), &[])?;
        let client = Client::connect(ClientSettings::new(brokers, &config)?).await?;

        let topics = client.all_topics().await?;
        let exclude_internal = false;
        let topics =
            TopicFilter::select(topics, options.value("topics-include"), exclude_internal)?;
        if topics.is_empty() {
            bail!("No topics found.");
        }
        let mut offsets = start_offsets(&client, &topics, start).await?;

        println!("{}: verification process is started", now());
        let mut last_report = Instant::now();
        loop {
            let fetched = fetch_all_replicas(&client, &topics, &offsets, limits).await;
            let max_lag = compare_partitions(&topics, fetched, &mut offsets)?;

            if let Some((lag, partition)) = max_lag
                && last_report.elapsed() > interval
            {
                let offset = offsets.get(&partition).copied().unwrap_or_default();
                println!(
                    "{}: max lag is {lag} for partition {partition} at offset {offset} among {} \
                     partitions",
                    now(),
                    offsets.len()
                );
                last_report = Instant::now();
            }
        }
    })
}

async fn start_offsets(
    client: &Client,
    topics: &[Topic],
    start: OffsetSpec,
) -> Result<Offsets, Stop> {
    let partitions = topics.iter().flat_map(Topic::topic_partitions);
    let specs = partitions.map(|partition| (partition, start)).collect();
    let results = client
        .lookup_offsets(&specs, Isolation::ReadUncommitted)
        .await;

    let mut offsets = Offsets::new();
    for (partition, result) in results {
        // There is no offset if all records are older than `--time`. The comparison then starts at
        // 0.
        offsets.insert(partition, result?.offset.unwrap_or_default());
    }
    Ok(offsets)
}

/// Fetches the next records from all replicas, with one concurrent request for each broker.
async fn fetch_all_replicas(
    client: &Client,
    topics: &[Topic],
    offsets: &Offsets,
    limits: FetchLimits,
) -> BTreeMap<TopicPartition, Replicas> {
    let topic_ids: BTreeMap<String, Uuid> = topics
        .iter()
        .map(|topic| (topic.name.clone(), topic.id))
        .collect();

    let mut by_broker: BTreeMap<i32, Offsets> = BTreeMap::new();
    for (name, partition) in topics.iter().flat_map(Topic::named_partitions) {
        let offset = offsets.get(&name).copied().unwrap_or_default();
        for broker in &partition.replicas {
            by_broker
                .entry(*broker)
                .or_default()
                .insert(name.clone(), offset);
        }
    }

    let fetches = by_broker.iter().map(async |(broker, offsets)| {
        let partitions = fetch_from_broker(client, *broker, offsets, &topic_ids, limits).await;
        (*broker, partitions)
    });

    let mut fetched: BTreeMap<TopicPartition, Replicas> = BTreeMap::new();
    for (broker, partitions) in join_all(fetches).await {
        for (partition, records) in partitions {
            fetched
                .entry(partition)
                .or_default()
                .insert(broker, records);
        }
    }
    fetched
}

/// Fetches from the replicas on one broker. Partitions with an error are missing from the result.
async fn fetch_from_broker(
    client: &Client,
    broker: i32,
    offsets: &Offsets,
    topic_ids: &BTreeMap<String, Uuid>,
    limits: FetchLimits,
) -> BTreeMap<TopicPartition, ReplicaRecords> {
    let fetched = match client
        .fetch_replicas(broker, offsets, topic_ids, limits)
        .await
    {
        Ok(fetched) => fetched,
        Err(error) => {
            eprintln!("Broker {broker}: {error}");
            BTreeMap::new()
        }
    };

    // Back off to avoid a busy loop: a broker responds immediately if a partition has an error,
    // for example after its deletion.
    let has_errors = fetched.len() < offsets.len();
    if has_errors && fetched.values().all(|records| records.batches.is_empty()) {
        sleep(PAUSE).await;
    }
    fetched
}

/// Compares the fetched records and advances the offsets. Returns the highest number of records
/// that are not yet compared, and its partition.
fn compare_partitions(
    topics: &[Topic],
    mut fetched: BTreeMap<TopicPartition, Replicas>,
    offsets: &mut Offsets,
) -> Result<Option<(i64, TopicPartition)>, Stop> {
    let mut max_lag = None;
    for (partition, described) in topics.iter().flat_map(Topic::named_partitions) {
        let replicas = fetched.remove(&partition).unwrap_or_default();
        let high_watermark = replicas
            .values()
            .map(|records| records.high_watermark)
            .max()
            .unwrap_or(UNKNOWN_HIGH_WATERMARK);

        let offset = offsets.entry(partition.clone()).or_default();
        // A comparison needs all replicas. If one has not responded, the offset stays, and the next
        // round fetches the same records again.
        if replicas.len() == described.replicas.len() {
            *offset = compare_replicas(&partition, replicas, *offset)?;
        }

        let lag = high_watermark - *offset;
        max_lag = max_lag.max(Some((lag, partition)));
    }
    Ok(max_lag)
}

/// Compares the fetched batches, which start at `offset`, until a replica has no more batches below
/// its high watermark. Returns the offset at which the next round continues.
fn compare_replicas(
    partition: &TopicPartition,
    mut replicas: Replicas,
    mut offset: i64,
) -> Result<i64, Stop> {
    while let Some(last_offset) = compare_next_batch(partition, &mut replicas)? {
        offset = last_offset + 1;
    }
    Ok(offset)
}

/// Takes the next batch of each replica, and compares it with that of the first replica. Returns
/// its last offset, or `None` if a replica has no batch left to compare.
fn compare_next_batch(
    partition: &TopicPartition,
    replicas: &mut Replicas,
) -> Result<Option<i64>, Stop> {
    let mut replicas = replicas.iter_mut();
    let Some((first_broker, records)) = replicas.next() else {
        return Ok(None);
    };
    let Some(reference) = take_batch(*first_broker, records) else {
        return Ok(None);
    };

    for (broker, records) in replicas {
        let Some(batch) = take_batch(*broker, records) else {
            return Ok(None);
        };
        report_differences(partition, &reference, &batch)?;
    }
    Ok(Some(reference.last_offset))
}

/// A different checksum is only reported. A different last offset ends the tool, because the
/// following batches of the replicas no longer line up.
fn report_differences(
    partition: &TopicPartition,
    reference: &Batch,
    batch: &Batch,
) -> Result<(), Stop> {
    let reference_broker = reference.broker;
    let broker = batch.broker;

    if reference.last_offset != batch.last_offset {
        println!(
            "{}: partition {partition}: replica {reference_broker}'s offset {} doesn't match \
             replica {broker}'s offset {}",
            now(),
            reference.last_offset,
            batch.last_offset
        );
        return Err(Stop::Code(1));
    }

    if reference.checksum != batch.checksum {
        println!(
            "{}: partition {partition} has unmatched checksum at offset {}; replica \
             {reference_broker}'s checksum {}; replica {broker}'s checksum {}",
            now(),
            batch.last_offset,
            reference.checksum,
            batch.checksum
        );
    }
    Ok(())
}

/// A record batch on one broker. The last offset and the checksum must be equal on all replicas.
struct Batch {
    broker: i32,
    last_offset: i64,
    checksum: u32,
}

/// Removes the first batch. Returns `None` if it cannot be compared in this round:
///
/// - There is no batch with a readable header.
/// - The size limit of the fetch has cut the batch off.
/// - The batch is not yet below the high watermark, so the replica may still truncate it.
fn take_batch(broker: i32, records: &mut ReplicaRecords) -> Option<Batch> {
    let header = AnyBatch::parse(&records.batches).ok()?;
    let is_incomplete = header.size_bytes() > records.batches.len();
    if is_incomplete || header.last_offset() >= records.high_watermark {
        return None;
    }

    let bytes = records.batches.split_to(header.size_bytes());
    let checksum = match &header {
        AnyBatch::Current(header) => header.crc,
        // Message formats v0 and v1 store the CRC after the offset (8 bytes) and the size (4
        // bytes).
        _ => u32::from_be_bytes(*bytes.get(12..)?.first_chunk()?),
    };

    Some(Batch {
        broker,
        last_offset: header.last_offset(),
        checksum,
    })
}

/// Formats the local time as `2026-12-01 10:00:00,000`.
fn now() -> String {
    format_date("yyyy-MM-dd HH:mm:ss,SSS", now_ms())
}
