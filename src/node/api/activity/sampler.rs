//! Background task that collects the counters of the connections and writes the *history*: time
//! series of the last day for the node, its disks, topics and groups.
//!
//! Its work follows the traffic. Every 10 seconds, it samples the topics that clients have written
//! or read, and the groups that have members or commits. Every 2 minutes, it also samples the
//! other groups, but only if clients have written to this node since the last time. On an idle
//! node, it reads only the free disk space.
//!
//! A sample that includes these other groups is *complete*. The history has room for a limited
//! number of topics and groups, and prefers those whose samples have the highest *weight*.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::future::join_all;
use ottla_activity::{
    Membership, Metric, Position, Range, SAMPLE_INTERVAL_MS, Sample, Subject, Traffic,
};
use ottla_base::TopicPartition;
use ottla_coordinator::command::ListGroups;
use ottla_coordinator::request::DescribeMembership;
use ottla_tasks::{BlockingTask, run_blocking, spawn_blocking};
use tokio::time::{Instant, MissedTickBehavior, interval_at, timeout};

use super::{collect_counters, collect_rebalances, forget_moved_groups};
use crate::Node;
use crate::groups::coordinated::all_offsets;
use crate::groups::group_lag::{self, GroupOffset};
use crate::request_metrics::Quantity::{self, LocalTime, TotalTime};

const INTERVAL: Duration = Duration::from_millis(SAMPLE_INTERVAL_MS as u64);
/// Time limit for the offsets of all groups. If it expires, the groups have a gap in their history.
const GROUPS_WAIT_MAX: Duration = Duration::from_secs(6);
/// Maximum numbers of groups and of committed offsets in one sample. The groups with the most
/// requests come first.
const GROUPS_MAX: usize = 1_000;
const OFFSETS_MAX: usize = 50_000;

/// The parts of a sample that are not taken every time.
struct DueParts {
    disks: bool,
    /// Whether the sample is complete.
    inactive_groups: bool,
}

/// The state of one group in a sample.
struct SampledGroup {
    membership: Membership,
    offsets: Vec<GroupOffset>,
}

#[derive(Default)]
struct Sampler {
    sample_count: i64,
    /// Whether clients have written since the last complete sample.
    has_unsampled_writes: bool,
    /// The latest read of the disk space. No other starts before it has finished, so a file system
    /// that hangs occupies at most one thread.
    disk_reader: Option<BlockingTask<()>>,
}

/// Samples until the node is dropped.
pub async fn sample_regularly(node: Weak<Node>) {
    let Some(now_ms) = node.upgrade().map(|node| node.clock.now_ms()) else {
        return;
    };

    // All brokers sample at the same times, so that their series can be added.
    let delay_ms = SAMPLE_INTERVAL_MS - now_ms.rem_euclid(SAMPLE_INTERVAL_MS);
    let first_tick = Instant::now() + Duration::from_millis(delay_ms.unsigned_abs());
    let mut ticks = interval_at(first_tick, INTERVAL);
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
        let due = self.advance_schedule(&traffic);

        if due.disks {
            self.sample_disks(node);
        }
        record(node, Subject::Node, vec![throughput(node, &traffic)]);
        if !traffic.topics.is_empty() {
            run_blocking(|| record(node, Subject::Topic, topics(&traffic)));
        }

        // A member that has crashed sends no requests, but its departure must be sampled.
        let mut active = traffic.groups;
        forget_moved_groups(node);
        for group in node.activity.progress.lock().groups_with_members() {
            active.entry(group.to_owned()).or_default();
        }
        if due.inactive_groups || !active.is_empty() {
            sample_groups(node, &active, due.inactive_groups).await;
        }
    }

    /// Counts a sample with this traffic, and returns the parts that it must include.
    fn advance_schedule(&mut self, traffic: &Traffic) -> DueParts {
        // The history of a day has one point every 2 minutes.
        let samples_per_point = Range::Day.step_ms() / SAMPLE_INTERVAL_MS;
        let is_point_due = self.sample_count % samples_per_point == 0;
        self.sample_count += 1;

        let has_new_writes = traffic.total.bytes_in > 0;
        self.has_unsampled_writes |= has_new_writes;

        // The lag of an inactive group grows only if clients write.
        let inactive_groups = is_point_due && self.has_unsampled_writes;
        if inactive_groups {
            self.has_unsampled_writes = false;
        }

        DueParts {
            disks: is_point_due || has_new_writes,
            inactive_groups,
        }
    }

    /// Starts to read the disk space in the background, unless the previous read is still running.
    fn sample_disks(&mut self, node: &Arc<Node>) {
        if let Some(reader) = &self.disk_reader
            && !reader.is_finished()
        {
            return;
        }

        let node = node.clone();
        let reader = spawn_blocking(move || record(&node, Subject::Disk, disks(&node)));
        self.disk_reader = Some(reader);
    }
}

/// `active` has the number of requests of each group since the previous sample.
async fn sample_groups(node: &Node, active: &HashMap<String, u64>, is_complete: bool) {
    collect_rebalances(node).await;

    let sampled = read_groups(node, active, is_complete);
    let sampled = timeout(GROUPS_WAIT_MAX, sampled).await.unwrap_or_default();

    record_progress(node, active, &sampled).await;
    record(node, Subject::Group, groups(node, active, sampled));
}

fn record(node: &Node, subject: Subject, samples: Vec<Sample>) {
    node.activity.history.lock().record(subject, samples);
}

fn throughput(node: &Node, traffic: &Traffic) -> Sample {
    let mut values = Vec::new();
    if traffic.requests > 0 {
        values.push((Metric::NodeRequests, traffic.requests as f64));
    }
    if traffic.total.bytes_in > 0 {
        values.push((Metric::NodeBytesIn, traffic.total.bytes_in as f64));
        values.push((Metric::NodeRecordsIn, traffic.total.records_in as f64));
    }
    if traffic.total.bytes_out > 0 {
        values.push((Metric::NodeBytesOut, traffic.total.bytes_out as f64));
    }

    let latency = |metric, api, quantity, share| {
        latency_ms(node, api, quantity, share).map(|time_ms| (metric, time_ms))
    };
    if traffic.total.bytes_in > 0 {
        values.extend(latency(Metric::NodeProduceP50Ms, "Produce", TotalTime, 0.5));
        values.extend(latency(
            Metric::NodeProduceP99Ms,
            "Produce",
            TotalTime,
            0.99,
        ));
    }
    if traffic.total.bytes_out > 0 {
        // The total time of a fetch would include its wait for records.
        values.extend(latency(
            Metric::NodeFetchP99Ms,
            "FetchConsumer",
            LocalTime,
            0.99,
        ));
    }

    Sample {
        name: None,
        weight: 1.0,
        values,
    }
}

/// Returns a quantile of the recent durations of an API; `None` if no request has been timed.
fn latency_ms(node: &Node, api: &str, quantity: Quantity, share: f64) -> Option<f64> {
    let distributions = node.meters.distributions(quantity, &[share]);
    let (_, times_us) = distributions.iter().find(|(name, _)| *name == api)?;
    let time_us = times_us.quantiles.first()?;
    Some(time_us / 1000.0)
}

/// Reads the size and the free space of the log directories. Blocks.
fn disks(node: &Node) -> Vec<Sample> {
    let dirs = node.replicas.log_dirs().dirs();
    let mut samples = Vec::new();
    for dir in dirs.iter().filter(|dir| !dir.is_offline()) {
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

/// Returns the ids of the active groups and, for a complete sample, of the other groups of this
/// node. The busiest come first, so that the limits drop the least active ones.
async fn group_ids(node: &Node, active: &HashMap<String, u64>, is_complete: bool) -> Vec<String> {
    let mut ids: Vec<String> = active.keys().cloned().collect();
    ids.sort_by_key(|id| std::cmp::Reverse(active.get(id).copied()));

    if is_complete {
        for partition in node.groups.led_partitions() {
            let request = Arc::new(ListGroups::default());
            let Ok(listed) = node.groups.submit_to(partition, request).await else {
                continue;
            };

            let listed_ids = listed.into_iter().map(|group| group.group_id);
            ids.extend(listed_ids.filter(|id| !active.contains_key(id)));
        }
    }

    ids.truncate(GROUPS_MAX);
    ids
}

/// Returns the members and the offsets of the active groups, or of all groups if `is_complete` is
/// set. Omits the groups of other coordinators.
async fn read_groups(
    node: &Node,
    active: &HashMap<String, u64>,
    is_complete: bool,
) -> BTreeMap<String, SampledGroup> {
    let ids = group_ids(node, active, is_complete).await;

    let mut groups = BTreeMap::new();
    let mut share_queries = Vec::new();
    let mut offset_count = 0;
    for id in ids {
        let membership = node
            .groups
            .submit(&id, DescribeMembership(id.clone()))
            .await;
        let topics = node.groups.submit(&id, all_offsets(&id)).await;
        let (Ok(membership), Ok(topics)) = (membership, topics) else {
            continue;
        };
        let Some(membership) = membership else {
            node.activity.progress.lock().retain(|group| group != id);
            continue;
        };

        let offsets = group_lag::committed(topics);
        let shared = group_lag::share_partitions(node, &id)
            .await
            .unwrap_or_default();

        // A group that does not fit is skipped as a whole, because its sums need all of its
        // partitions.
        let count = offsets.len() + shared.values().map(BTreeSet::len).sum::<usize>();
        if offset_count + count > OFFSETS_MAX {
            continue;
        }
        offset_count += count;

        if !shared.is_empty() {
            let id = id.clone();
            share_queries
                .push(async move { (group_lag::share_offsets(node, &id, shared).await, id) });
        }
        groups.insert(
            id,
            SampledGroup {
                membership,
                offsets,
            },
        );
    }

    // The offsets of share groups are stored on other brokers, so their queries run concurrently.
    for (offsets, id) in join_all(share_queries).await {
        groups.entry(id).and_modify(|group| group.offsets = offsets);
    }

    let offsets = groups
        .values_mut()
        .flat_map(|group| &mut group.offsets)
        .collect();
    group_lag::add_log_ends(node, offsets).await;
    groups
}

/// Records the progress of the groups that are active, or have been before.
async fn record_progress(
    node: &Node,
    active: &HashMap<String, u64>,
    groups: &BTreeMap<String, SampledGroup>,
) {
    // The last stable offset shows whether an open transaction holds the group back. Only a
    // partition without progress since the previous sample needs it.
    let stalled = stalled_partitions(node, groups);
    let stable = node
        .end_offsets
        .stable(&node.image.load_full(), stalled)
        .await;

    let now_ms = node.clock.now_ms();
    let mut progress = node.activity.progress.lock();
    for (id, group) in groups {
        if !active.contains_key(id) && !progress.contains(id) {
            continue;
        }

        let positions = group.offsets.iter().map(|offset| Position {
            topic: &offset.topic,
            partition: offset.partition,
            offset: offset.offset,
            end: offset.log_end,
            stable: stable.get(&offset.topic_partition()).copied(),
        });
        progress.record(id, &group.membership, &Vec::from_iter(positions), now_ms);
    }
}

/// Returns the lagging partitions whose committed offset is the same as in the previous sample.
fn stalled_partitions(
    node: &Node,
    groups: &BTreeMap<String, SampledGroup>,
) -> BTreeSet<TopicPartition> {
    let progress = node.activity.progress.lock();

    let mut stalled = BTreeSet::new();
    for (id, group) in groups {
        let previously_lagging = progress.lagging(id);
        for current in &group.offsets {
            let position = (&*current.topic, current.partition, current.offset);
            if previously_lagging.contains(&position) {
                stalled.insert(current.topic_partition());
            }
        }
    }
    stalled
}

/// Returns a sample for each group that has offsets or has rebalanced since the previous sample.
fn groups(
    node: &Node,
    active: &HashMap<String, u64>,
    sampled: BTreeMap<String, SampledGroup>,
) -> Vec<Sample> {
    let mut rebalances = std::mem::take(&mut *node.activity.unsampled_rebalances.lock());

    let mut samples = Vec::new();
    for (id, SampledGroup { offsets, .. }) in sampled {
        if offsets.is_empty() {
            continue;
        }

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
        if let Some(ends) = ends {
            values.push((Metric::GroupEndOffsets, ends));
        }
        if let Some(lag) = lag {
            values.push((Metric::GroupLag, lag));
        }
        if let Some(count) = rebalances.remove(&id) {
            values.push((Metric::GroupRebalances, count as f64));
        }

        let requests = active.get(&id).copied().unwrap_or(0);
        samples.push(Sample {
            name: Some(id),
            weight: group_weight(requests, lag.unwrap_or(0.0)),
            values,
        });
    }

    // These groups have rebalanced, but have no offsets in this sample.
    samples.extend(rebalances.into_iter().map(|(id, count)| Sample {
        name: Some(id),
        weight: 1.0,
        values: vec![(Metric::GroupRebalances, count as f64)],
    }));
    samples
}

/// Returns the priority of a group in the history. The lag counts only with its logarithm, so that
/// abandoned groups with a large lag do not displace the groups that have members.
fn group_weight(requests: u64, lag: f64) -> f64 {
    // A group with a weight of 0 would get no new series.
    const MINIMUM: f64 = 1.0;
    // One request counts as much as a lag of about 22,000 records.
    const PER_REQUEST: f64 = 10.0;

    MINIMUM + PER_REQUEST * requests as f64 + lag.ln_1p()
}
