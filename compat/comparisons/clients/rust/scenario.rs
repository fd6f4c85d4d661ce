//! The list of steps, and the steps without consumer groups; those with groups are in `groups.rs`.
//!
//! A step checks one feature of the client against the cluster. The steps run in order, and later
//! ones use the topics and groups of earlier ones.

use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::topic_partition_list::{Offset, TopicPartitionList};

use crate::check::{Outcome, WAIT, equal};
use crate::cluster::{Cluster, RECORD_COUNT};

/// Number of partitions of a topic from [`Scenario::create_filled_topic`].
pub const PARTITIONS: usize = 2;

pub type Step = Box<dyn Fn(&mut Scenario) -> Outcome<()>>;

/// The state that the steps share.
pub struct Scenario {
    pub cluster: Cluster,
    /// Prefix of the names of all topics and groups.
    prefix: String,
    /// The first values that the group has read, kept from the step `group` for the step `resume`.
    pub first_values: Vec<Vec<u8>>,
}

/// Returns the named steps of one part: `scenario`, or `before` or `after` a broker restart.
pub fn steps(part: &str) -> Vec<(String, Step)> {
    match part {
        "before" => vec![step("before", Scenario::before_restart)],
        "after" => vec![step("after", Scenario::after_restart)],
        _ => main_steps(),
    }
}

fn main_steps() -> Vec<(String, Step)> {
    let mut steps = vec![step("create", Scenario::create)];

    for codec in ["none", "gzip", "snappy", "lz4", "zstd"] {
        let name = format!("codec-{codec}");
        steps.push(step(&name, move |scenario| scenario.round_trip(codec)));
    }

    steps.extend([
        step("group", Scenario::consume_first_part),
        step("resume", Scenario::resume),
        step("rebalance", Scenario::rebalance),
        step("groups", Scenario::list_groups),
        step("timestamps", Scenario::timestamps),
        step("delete", Scenario::delete),
    ]);
    steps
}

fn step(name: &str, run: impl Fn(&mut Scenario) -> Outcome<()> + 'static) -> (String, Step) {
    (name.to_owned(), Box::new(run))
}

impl Scenario {
    pub fn new(bootstrap: &str, prefix: &str) -> Outcome<Self> {
        Ok(Self {
            cluster: Cluster::new(bootstrap)?,
            prefix: prefix.to_owned(),
            first_values: Vec::new(),
        })
    }

    /// Returns the full name of a topic or a group.
    pub fn name(&self, suffix: &str) -> String {
        format!("{}-{suffix}", self.prefix)
    }

    /// Creates a topic, fills it, reads it back, compares every field, and returns the topic's
    /// name.
    pub fn create_filled_topic(&self, suffix: &str, codec: &str) -> Outcome<String> {
        let topic = self.name(suffix);
        let partitions = PARTITIONS as i32;
        self.cluster.create_topic(&topic, partitions, &[])?;

        let sent = self.cluster.records(0, RECORD_COUNT, PARTITIONS);
        let mut positions = self.cluster.produce(&topic, &sent, codec)?;
        positions.sort_unstable();

        // Each partition has the same number of records, with consecutive offsets from 0 on.
        let records_per_partition = (RECORD_COUNT / PARTITIONS) as i64;
        let mut expected_positions = Vec::new();
        for partition in 0..partitions {
            for offset in 0..records_per_partition {
                expected_positions.push((partition, offset));
            }
        }
        equal("acknowledged offsets", &positions, &expected_positions)?;

        let by_partition = self.cluster.read(&topic, partitions, RECORD_COUNT)?;
        for (partition, received) in (0..partitions).zip(&by_partition) {
            let mut expected = sent.clone();
            expected.retain(|record| record.partition == partition);
            equal("records", received, &expected)?;
        }

        Ok(topic)
    }

    /// Creates a topic with a config, and reads the config back.
    fn create(&mut self) -> Outcome<()> {
        let topic = self.name("create");
        let configs = [("retention.ms", "86400000")];
        self.cluster.create_topic(&topic, 3, &configs)?;

        let retention = self.cluster.topic_config(&topic, "retention.ms")?;
        equal("retention.ms", &retention, &Some("86400000".into()))
    }

    /// Writes records with a compression codec, and reads them back.
    fn round_trip(&self, codec: &str) -> Outcome<()> {
        self.create_filled_topic(codec, codec)?;
        Ok(())
    }

    /// Looks up offsets by timestamp, and the first and last offset of a partition.
    fn timestamps(&mut self) -> Outcome<()> {
        let topic = self.create_filled_topic("times", "none")?;
        let consumer: BaseConsumer = self
            .cluster
            .consumer_config()
            .set("group.id", "unused")
            .create()?;

        // Record N has the timestamp `base_ms + N`. Partition 0 contains the records 0, 2, 4, ...:
        // the first one at or after +41 ms is record 42, at offset 21.
        for (partition, after_ms, expected) in [
            (0, 41, Offset::Offset(21)),
            (1, 41, Offset::Offset(20)),
            (0, 0, Offset::Offset(0)),
            (1, 199, Offset::Offset(99)),
            (0, 10_000, Offset::End),
        ] {
            let timestamp_ms = self.cluster.base_ms + after_ms;
            let offset = offset_for_time(&consumer, &topic, partition, timestamp_ms)?;
            let what = format!("offset in partition {partition} at +{after_ms} ms");
            equal(&what, &offset, &expected)?;
        }

        let watermarks = consumer.fetch_watermarks(&topic, 0, WAIT)?;
        equal("watermarks", &watermarks, &(0, 100))
    }

    /// Deletes the topic of the step `create`.
    fn delete(&mut self) -> Outcome<()> {
        self.cluster.delete_topic(&self.name("create"))
    }
}

/// Returns the offset of the first record in a partition that is not older than `timestamp_ms`.
fn offset_for_time(
    consumer: &BaseConsumer,
    topic: &str,
    partition: i32,
    timestamp_ms: i64,
) -> Outcome<Offset> {
    // librdkafka takes the timestamp in the offset field, and replaces it with the result.
    let mut query = TopicPartitionList::new();
    query.add_partition_offset(topic, partition, Offset::Offset(timestamp_ms))?;

    let results = consumer.offsets_for_times(query, WAIT)?;
    let result = results
        .find_partition(topic, partition)
        .ok_or("the partition is not in the answer")?;
    Ok(result.offset())
}
