//! The charts of the minutes before the start, computed from the back-dated records that the
//! brokers have acknowledged.
//!
//! A record counts as written at its timestamp. If a group has committed a later offset, it also
//! counts as read at that time. Latencies, requests and disks have no earlier values.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::Result;
use ottla_activity::{History, Metric, SAMPLE_INTERVAL_MS, Sample, Subject};
use ottla_base::TopicPartition;
use ottla_client::producer::Completed;
use ottla_client::time::now_ms;
use ottla_client::{Client, CommittedOffsets, CoordinatorKind};
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};

use super::application::Role;
use super::cluster::Cluster;
use super::shop::{APPLICATIONS, BEHIND};

/// Period that the back-dated records cover.
const PERIOD_MS: i64 = 15 * 60_000;
/// After this time, the demo starts anyway. The remaining back-dated records then appear as a peak
/// in the charts.
const CATCH_UP_WAIT_MAX: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The records that the applications write during the start.
pub struct Journal {
    /// Timestamp of the oldest records.
    pub first_ms: i64,
    /// `None` after the charts are filled.
    partitions: Mutex<Option<Partitions>>,
}

type Partitions = BTreeMap<TopicPartition, Vec<Written>>;

struct Written {
    offset: i64,
    time_ms: i64,
}

struct Group {
    name: &'static str,
    coordinator: i32,
    offsets: CommittedOffsets,
}

struct Leader {
    broker: i32,
    size_bytes: i64,
}

impl Journal {
    pub fn start() -> Self {
        Self {
            first_ms: (now_ms() - PERIOD_MS) / SAMPLE_INTERVAL_MS * SAMPLE_INTERVAL_MS,
            partitions: Mutex::new(Some(Partitions::new())),
        }
    }

    pub fn add(&self, completed: Completed<'_, i64>) {
        if let (Ok(first_offset), Some(partitions)) =
            (completed.result, &mut *self.partitions.lock())
        {
            let partition = TopicPartition::new(completed.topic, completed.partition);
            let records = (first_offset..).zip(completed.contexts);
            let records = records.map(|(offset, time_ms)| Written { offset, time_ms });
            partitions.entry(partition).or_default().extend(records);
        }
    }

    /// Waits until the applications have processed the back-dated records, and gives each broker
    /// its history.
    pub async fn fill_charts(&self, cluster: &Cluster) -> Result<()> {
        let client = cluster.connect_as_operator().await?;
        let _ = timeout(CATCH_UP_WAIT_MAX, self.wait_for_groups(&client)).await;
        let mut groups = Vec::new();
        for (name, _) in consumers() {
            groups.push(Group {
                name,
                offsets: client.group_offsets(name).await?,
                coordinator: client
                    .retry(|| client.coordinator(CoordinatorKind::Group, name))
                    .await?,
            });
        }
        let leaders = leaders(&client, cluster).await?;
        let mut partitions = self.partitions.lock().take().unwrap_or_default();
        partitions
            .values_mut()
            .for_each(|records| records.sort_by_key(|record| record.time_ms));
        let past = Past {
            partitions,
            leaders,
            groups,
        };
        for (id, broker) in cluster.brokers() {
            broker.replace_history(past.history(id, self.first_ms, now_ms()));
        }
        Ok(())
    }

    async fn wait_for_groups(&self, client: &Client) {
        for (group, topic) in consumers() {
            let is_ready = |offsets| self.is_ready(group, topic, &offsets);
            while !client.group_offsets(group).await.is_ok_and(is_ready) {
                sleep(POLL_INTERVAL).await;
            }
        }
    }

    /// Returns whether a group has committed offsets, and has read the back-dated records unless it
    /// never catches up.
    fn is_ready(&self, group: &str, topic: &str, offsets: &CommittedOffsets) -> bool {
        let partitions = self.partitions.lock();
        let mut inputs = partitions
            .iter()
            .flatten()
            .filter(|(partition, _)| &*partition.topic == topic);
        let has_caught_up = inputs.all(|(partition, records)| {
            let mut back_dated = records
                .iter()
                .filter(|record| record.time_ms < self.first_ms + PERIOD_MS);
            let committed = offsets
                .get(partition)
                .map_or(0, |committed| committed.offset);
            back_dated.all(|record| record.offset < committed)
        });
        !offsets.is_empty() && (has_caught_up || BEHIND.contains(&group))
    }
}

/// Returns each group with its topic, in the order of the pipeline.
fn consumers() -> impl Iterator<Item = (&'static str, &'static str)> {
    APPLICATIONS
        .iter()
        .filter_map(|application| match &application.role {
            Role::Processor(processor) => Some((application.name, processor.input)),
            Role::Source(_) => None,
        })
}

async fn leaders(client: &Client, cluster: &Cluster) -> Result<BTreeMap<TopicPartition, Leader>> {
    let mut leaders = BTreeMap::new();
    for (broker, _) in cluster.brokers() {
        for stored in client
            .log_dirs(broker)
            .await?
            .into_iter()
            .flat_map(|dir| dir.topics)
        {
            let topic = client.topic(&stored.name).await?;
            for replica in stored.partitions {
                let (index, size_bytes) = (replica.partition_index, replica.partition_size);
                if topic
                    .partition(index)
                    .and_then(|partition| partition.leader)
                    == Some(broker)
                {
                    leaders.insert(
                        TopicPartition::new(&*topic.name, index),
                        Leader { broker, size_bytes },
                    );
                }
            }
        }
    }
    Ok(leaders)
}

/// The state of the cluster from which the history is computed.
struct Past {
    /// The records are sorted by timestamp.
    partitions: Partitions,
    leaders: BTreeMap<TopicPartition, Leader>,
    groups: Vec<Group>,
}

impl Past {
    fn history(&self, broker: i32, first_ms: i64, now_ms: i64) -> History {
        let mut history = History::new(first_ms);
        for start_ms in (first_ms..=now_ms).step_by(SAMPLE_INTERVAL_MS as usize) {
            let end_ms = start_ms + SAMPLE_INTERVAL_MS;
            history.advance(end_ms);
            for (partition, leader) in self
                .leaders
                .iter()
                .filter(|(_, leader)| leader.broker == broker)
            {
                self.record_traffic(&mut history, partition, leader, start_ms);
            }
            let groups = self
                .groups
                .iter()
                .filter(|group| group.coordinator == broker && end_ms <= now_ms);
            history.record(
                Subject::Group,
                groups
                    .map(|group| self.group_sample(group, end_ms))
                    .collect(),
            );
        }
        // The broker adds the rest of the current interval when it ends.
        history.advance(now_ms - now_ms % SAMPLE_INTERVAL_MS);
        history
    }

    fn records_before(&self, partition: &TopicPartition, time_ms: i64) -> &[Written] {
        let records = self
            .partitions
            .get(partition)
            .map_or(&[][..], Vec::as_slice);
        &records[..records.partition_point(|record| record.time_ms < time_ms)]
    }

    fn record_traffic(
        &self,
        history: &mut History,
        partition: &TopicPartition,
        leader: &Leader,
        start_ms: i64,
    ) {
        use Metric::*;
        let Some(all) = self.partitions.get(partition) else {
            return;
        };
        let earlier = self.records_before(partition, start_ms).len();
        let records = &self.records_before(partition, start_ms + SAMPLE_INTERVAL_MS)[earlier..];
        let read: f64 = self
            .groups
            .iter()
            .map(|group| group.count_read(partition, records))
            .sum();
        let (written, record_bytes) = (
            records.len() as f64,
            leader.size_bytes as f64 / all.len() as f64,
        );
        let values = [written, written * record_bytes, read * record_bytes];
        history.record(
            Subject::Node,
            vec![sample(
                None,
                [NodeRecordsIn, NodeBytesIn, NodeBytesOut],
                values,
            )],
        );
        let of_topic = sample(
            Some(&partition.topic),
            [TopicRecordsIn, TopicBytesIn, TopicBytesOut],
            values,
        );
        history.record(Subject::Topic, vec![of_topic]);
    }

    fn group_sample(&self, group: &Group, time_ms: i64) -> Sample {
        let (mut written, mut read) = (0.0, 0.0);
        for partition in group.offsets.keys() {
            let records = self.records_before(partition, time_ms);
            written += records.len() as f64;
            read += group.count_read(partition, records);
        }
        let metrics = [
            Metric::GroupEndOffsets,
            Metric::GroupCommittedOffsets,
            Metric::GroupLag,
        ];
        sample(Some(group.name), metrics, [written, read, written - read])
    }
}

impl Group {
    fn count_read(&self, partition: &TopicPartition, records: &[Written]) -> f64 {
        let committed = self
            .offsets
            .get(partition)
            .map_or(0, |committed| committed.offset);
        records
            .iter()
            .filter(|record| record.offset < committed)
            .count() as f64
    }
}

fn sample(name: Option<&str>, metrics: [Metric; 3], values: [f64; 3]) -> Sample {
    Sample {
        name: name.map(str::to_owned),
        weight: 1.0,
        values: metrics.into_iter().zip(values).collect(),
    }
}
