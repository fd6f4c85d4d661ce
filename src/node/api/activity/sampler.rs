//! Background task that collects the counters of the connections and writes the history.
//!
//! Its work follows the traffic. Every 10 seconds, it samples the topics that clients have written
//! or read, and the groups whose members have sent requests. Every 2 minutes, it also samples the
//! other groups, but only if clients have written to this node since the last time. On an idle
//! node, it reads only the free disk space.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Weak};
use std::time::Duration;

use ottla_activity::{Metric, Position, Range, SAMPLE_INTERVAL_MS, Sample, Subject, Traffic};
use ottla_coordinator::command::ListGroups;
use ottla_tasks::{BlockingTask, run_blocking, spawn_blocking};
use tokio::time::{Instant, MissedTickBehavior, interval_at, timeout};

use super::{collect_counters, collect_rebalances};
use crate::Node;
use crate::groups::coordinated::all_offsets;
use crate::groups::group_lag::{self, GroupOffset};
use crate::request_metrics::Quantity;

const INTERVAL: Duration = Duration::from_millis(SAMPLE_INTERVAL_MS as u64);
/// Time limit for the offsets of all groups. If it expires, the groups have a gap in their history.
const GROUPS_WAIT_MAX: Duration = Duration::from_secs(6);
/// Maximum numbers of groups and of committed offsets in one sample. The groups with the most
/// requests come first.
const GROUPS_MAX: usize = 1_000;
const OFFSETS_MAX: usize = 50_000;

#[derive(Default)]
struct Sampler {
    samples: i64,
    /// Whether clients have written since the last complete sample.
    has_writes: bool,
    /// A file system that hangs occupies at most this one thread.
    disk_reader: Option<BlockingTask<()>>,
}

/// Samples until the node is dropped.
pub async fn sample_regularly(node: Weak<Node>) {
    let Some(now_ms) = node.upgrade().map(|node| node.clock.now_ms()) else {
        return;
    };
    // All brokers sample at the same times, so that their series can be added.
    let delay_ms = SAMPLE_INTERVAL_MS - now_ms.rem_euclid(SAMPLE_INTERVAL_MS);
    let mut ticks = interval_at(
        Instant::now() + Duration::from_millis(delay_ms.unsigned_abs()),
        INTERVAL,
    );
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    let mut sampler = Sampler::default();
    loop {
        ticks.tick().await;
        let Some(node) = node.upgrade() else { return };
        sampler.sample(&node).await;
    }
}

impl Sampler {
    async fn sample(&mut self, node: &Arc<Node>) {
        let now_ms = node.clock.now_ms();
        node.activity.history.lock().advance(now_ms);
        collect_counters(node);
        let traffic = node.activity.clients.lock().take_traffic();
        let is_long_step = self.samples % (Range::Day.step_ms() / SAMPLE_INTERVAL_MS) == 0;
        self.samples += 1;
        self.has_writes |= traffic.total.bytes_in > 0;
        let is_complete = is_long_step && std::mem::take(&mut self.has_writes);

        let is_reading_disks = self
            .disk_reader
            .as_ref()
            .is_some_and(|reader| !reader.is_finished());
        if (is_long_step || traffic.total.bytes_in > 0) && !is_reading_disks {
            let node = node.clone();
            self.disk_reader = Some(spawn_blocking(move || {
                record(&node, Subject::Disk, disks(&node))
            }));
        }
        record(node, Subject::Node, vec![throughput(node, &traffic)]);
        if !traffic.topics.is_empty() {
            run_blocking(|| record(node, Subject::Topic, topics(&traffic)));
        }
        if is_complete || !traffic.groups.is_empty() {
            collect_rebalances(node).await;
            let offsets = timeout(
                GROUPS_WAIT_MAX,
                group_offsets(node, &traffic.groups, is_complete),
            )
            .await;
            let offsets = offsets.unwrap_or_default();
            record_progress(node, &traffic.groups, &offsets).await;
            record(node, Subject::Group, groups(node, &traffic.groups, offsets));
        }
    }
}

fn record(node: &Node, subject: Subject, samples: Vec<Sample>) {
    node.activity.history.lock().record(subject, samples);
}

fn throughput(node: &Node, traffic: &Traffic) -> Sample {
    let mut values = Vec::new();
    if traffic.requests > 0 {
        values.push((Metric::NodeRequests, traffic.requests as f64));
    }
    let mut latencies = Vec::new();
    if traffic.total.bytes_in > 0 {
        values.push((Metric::NodeBytesIn, traffic.total.bytes_in as f64));
        values.push((Metric::NodeRecordsIn, traffic.total.records_in as f64));
        latencies.push((
            Metric::NodeProduceP50Ms,
            "Produce",
            Quantity::TotalTime,
            0.5,
        ));
        latencies.push((
            Metric::NodeProduceP99Ms,
            "Produce",
            Quantity::TotalTime,
            0.99,
        ));
    }
    if traffic.total.bytes_out > 0 {
        values.push((Metric::NodeBytesOut, traffic.total.bytes_out as f64));
        latencies.push((
            Metric::NodeFetchP99Ms,
            "FetchConsumer",
            Quantity::LocalTime,
            0.99,
        ));
    }
    for (metric, api, quantity, share) in latencies {
        let mut apis = node.meters.distributions(quantity, &[share]).into_iter();
        if let Some((_, times_us)) = apis.find(|(name, _)| *name == api) {
            values.extend(
                times_us
                    .quantiles
                    .first()
                    .map(|time_us| (metric, time_us / 1000.0)),
            );
        }
    }
    Sample {
        name: None,
        weight: 1.0,
        values,
    }
}

/// Reads the size and the free space of the log directories. Blocks.
fn disks(node: &Node) -> Vec<Sample> {
    let mut samples = Vec::new();
    for dir in node
        .replicas
        .log_dirs()
        .dirs()
        .iter()
        .filter(|dir| !dir.is_offline())
    {
        let path = std::path::absolute(dir.path()).unwrap_or_else(|_| dir.path().to_path_buf());
        let Ok(space) = ottla_base::platform::disk_space(&path) else {
            continue;
        };
        samples.push(Sample {
            name: Some(path.display().to_string()),
            weight: 1.0,
            values: vec![
                (Metric::DiskTotalBytes, space.total_bytes as f64),
                (Metric::DiskUsableBytes, space.usable_bytes as f64),
            ],
        });
    }
    samples
}

fn topics(traffic: &Traffic) -> Vec<Sample> {
    let samples = traffic.topics.iter().map(|(topic, totals)| Sample {
        name: Some(topic.to_string()),
        weight: (totals.bytes_in + totals.bytes_out) as f64,
        values: vec![
            (Metric::TopicBytesIn, totals.bytes_in as f64),
            (Metric::TopicRecordsIn, totals.records_in as f64),
            (Metric::TopicBytesOut, totals.bytes_out as f64),
        ],
    });
    samples.collect()
}

/// Returns the committed offsets and the end offsets of the active groups, or of all groups if
/// `is_complete` is set. Omits share groups, whose offsets are stored elsewhere, and the groups of
/// other coordinators.
async fn group_offsets(
    node: &Node,
    active: &HashMap<String, u64>,
    is_complete: bool,
) -> BTreeMap<String, Vec<GroupOffset>> {
    let mut ids: Vec<String> = active.keys().cloned().collect();
    ids.sort_by_key(|id| std::cmp::Reverse(active.get(id).copied()));
    if is_complete {
        for partition in node.groups.led_partitions() {
            let listed = node
                .groups
                .submit_to(partition, Arc::new(ListGroups::default()))
                .await;
            let listed = listed.into_iter().flatten().map(|group| group.group_id);
            ids.extend(listed.filter(|id| !active.contains_key(id)));
        }
    }
    ids.truncate(GROUPS_MAX);
    let (mut groups, mut offset_count) = (BTreeMap::new(), 0);
    for id in ids {
        let Ok(topics) = node.groups.submit(&id, all_offsets(&id)).await else {
            continue;
        };
        let offsets = group_lag::committed(topics);
        if !offsets.is_empty() && offset_count + offsets.len() <= OFFSETS_MAX {
            offset_count += offsets.len();
            groups.insert(id, offsets);
        }
    }
    let offsets: Vec<&mut GroupOffset> = groups.values_mut().flatten().collect();
    group_lag::add_log_ends(node, offsets).await;
    groups
}

async fn record_progress(
    node: &Node,
    active: &HashMap<String, u64>,
    offsets: &BTreeMap<String, Vec<GroupOffset>>,
) {
    // Only a partition without progress since the previous sample needs its last stable offset.
    let stalled = {
        let progress = node.activity.progress.lock();
        let stalled = offsets.iter().flat_map(|(id, offsets)| {
            let earlier = progress.lagging(id);
            offsets
                .iter()
                .filter(move |one| earlier.contains(&(&*one.topic, one.partition, one.offset)))
        });
        stalled.map(GroupOffset::topic_partition).collect()
    };
    let stable = node
        .end_offsets
        .stable(&node.image.load_full(), stalled)
        .await;
    let now_ms = node.clock.now_ms();
    let mut progress = node.activity.progress.lock();
    progress.expire(now_ms);
    for (id, offsets) in offsets.iter().filter(|(id, _)| active.contains_key(*id)) {
        let positions = offsets.iter().filter_map(|offset| {
            Some(Position {
                topic: &offset.topic,
                partition: offset.partition,
                offset: offset.offset,
                end: offset.log_end?,
                stable: stable.get(&offset.topic_partition()).copied(),
            })
        });
        progress.record(id, &Vec::from_iter(positions), now_ms);
    }
}

fn groups(
    node: &Node,
    active: &HashMap<String, u64>,
    offsets: BTreeMap<String, Vec<GroupOffset>>,
) -> Vec<Sample> {
    let mut rebalances = std::mem::take(&mut *node.activity.unsampled_rebalances.lock());
    let mut samples = Vec::new();
    for (id, offsets) in offsets {
        let committed: f64 = offsets.iter().map(|offset| offset.offset as f64).sum();
        // A sum that lacks a partition would look like a drop, so it is omitted.
        let ends: Option<f64> = offsets
            .iter()
            .map(|offset| offset.log_end.map(|end| end as f64))
            .sum();
        let lag: Option<f64> = offsets
            .iter()
            .map(|offset| offset.lag().map(|lag| lag as f64))
            .sum();
        let mut values = vec![(Metric::GroupCommittedOffsets, committed)];
        values.extend(ends.map(|ends| (Metric::GroupEndOffsets, ends)));
        values.extend(lag.map(|lag| (Metric::GroupLag, lag)));
        values.extend(
            rebalances
                .remove(&id)
                .map(|count| (Metric::GroupRebalances, count as f64)),
        );
        // The logarithm keeps abandoned groups with a large lag from displacing all groups with
        // members.
        let requests = active.get(&id).copied().unwrap_or(0);
        let weight = 1.0 + 10.0 * requests as f64 + lag.unwrap_or(0.0).ln_1p();
        samples.push(Sample {
            name: Some(id),
            weight,
            values,
        });
    }
    samples.extend(rebalances.into_iter().map(|(id, count)| Sample {
        name: Some(id),
        weight: 1.0,
        values: vec![(Metric::GroupRebalances, count as f64)],
    }));
    samples
}
