//! Adaptive throttle for the moves of the balancer. It applies in addition to Kafka's throttle, which is the upper limit.
//!
//! A move belongs to the balancer if the cluster-wide defaults have a [`Marker::Move`] with its target. While this node is the
//! source or the destination of one, it measures latencies, and `control` sets the rate every second. The rate applies to each
//! direction. The writes of clients to the moving partitions are added to it, so that a move ends at any rate.
//!
//! Without such moves, no timer runs, and a request only reads a flag.

mod control;
mod latencies;
#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use ottla_base::TopicIdPartition;
use ottla_base::ids::uuid_to_string;
use ottla_config::balancer::{BalancerSettings, Marker, PREFIX};
use ottla_metadata::Image;
use ottla_metadata::image::{self, ConfigResource};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use self::control::{OPERATIONS, RateControl, RateLimits};
use self::latencies::LatencyRecorder;
use crate::Partition;
use crate::cluster_view::Cluster;
use crate::throttle::{Memory, Throttle};

const STEP_INTERVAL: Duration = Duration::from_secs(1);
/// Bursts run at the speed of the disk or the network, and delay clients at any rate.
const PACING: Memory = Memory {
    burst_max_s: 0.1,
    delay_max_s: 60.0,
};
/// A paused move is examined again after this time, because its rate or its state may have changed.
const PAUSE_MAX: Duration = Duration::from_millis(250);
/// The destination starts an fsync after this many bytes. Otherwise the kernel would write up to a segment at once, long after
/// the copy, and a lower rate would not shorten that stall.
const UNSYNCED_BYTES_MAX: usize = 8 << 20;

/// An operation whose latency determines the rate. Each has its own baseline.
#[derive(Clone, Copy, Debug)]
pub enum Operation {
    /// A Produce request with `acks=all`.
    ReplicatedProduce,
    OtherProduce,
    /// An append of uncommitted records as a follower, for which producers on another broker may wait.
    FollowerAppend,
}

/// Throttle for all moves of the balancer from and to this node.
pub struct MoveThrottle {
    /// Whether `state` has moves. Only changed under its lock.
    is_active: AtomicBool,
    activated: Notify,
    latencies: [LatencyRecorder; OPERATIONS],
    state: Mutex<State>,
}

struct State {
    node_id: i32,
    moves: HashMap<TopicIdPartition, Move>,
    control: RateControl,
    /// Bytes per second, without the writes of clients.
    rate: u64,
    sent: Throttle,
    fetched: Throttle,
}

/// A move of which this node is the leader or a new replica.
struct Move {
    partition: Weak<Partition>,
    leader_epoch: i32,
    /// New replicas outside the ISR: all of them on the leader, otherwise only this node.
    destinations: Vec<i32>,
    /// The partition is below `min.insync.replicas`, so only Kafka's throttle applies.
    is_urgent: bool,
    /// Value of the counter of produced bytes at the last step.
    produced_bytes: u64,
    copy: CopyProgress,
}

/// Progress of a move on its destination.
#[derive(Default)]
struct CopyProgress {
    /// From the previous response of the leader.
    high_watermark: Option<i64>,
    /// The leader may consider this replica caught up. Its high watermark then waits for it, so a pause would delay producers.
    has_caught_up: bool,
    unsynced_bytes: usize,
}

impl MoveThrottle {
    pub(super) fn new(node_id: i32) -> Self {
        Self {
            is_active: AtomicBool::new(false),
            activated: Notify::new(),
            latencies: Default::default(),
            state: Mutex::new(State {
                node_id,
                moves: HashMap::new(),
                control: RateControl::new(0),
                rate: 0,
                sent: Throttle::default(),
                fetched: Throttle::default(),
            }),
        }
    }

    /// Returns whether there are moves. If so, callers must record their latencies.
    #[inline]
    pub fn is_active(&self) -> bool {
        self.is_active.load(Ordering::Relaxed)
    }

    pub fn record_latency(&self, operation: Operation, latency: Duration) {
        self.latencies[operation as usize].record(latency);
    }

    /// Returns the current rate in bytes per second, without the writes of clients. It is 0 if there are no moves.
    pub fn rate(&self) -> u64 {
        let state = self.state.lock();
        if state.moves.is_empty() { 0 } else { state.rate }
    }

    /// Applies the metadata of a partition. Returns whether [`Self::is_destination`] has changed.
    pub(super) fn update(&self, partition: &Arc<Partition>, image: &Image) -> bool {
        let (id, was_destination) = (partition.id(), self.is_destination(partition));
        let found = Move::of(partition, image);
        let was_moving = partition.throttled.set_moving(found.is_some());
        if let Some(mut found) = found {
            let mut state = self.state.lock();
            if let Some(previous) = state.moves.remove(&id)
                && previous.leader_epoch == found.leader_epoch
            {
                (found.produced_bytes, found.copy) = (previous.produced_bytes, previous.copy);
            }
            state.moves.insert(id, found);
            if !self.is_active.swap(true, Ordering::Relaxed) {
                state.control.resume(partition.cluster.wall_ms());
                state.set_rates(rate_limits(image), 0, 0);
                self.activated.notify_one();
            }
        } else if was_moving {
            self.remove(id);
        }
        was_destination != self.is_destination(partition)
    }

    /// Forgets the move of a partition, if there is one.
    pub(super) fn remove(&self, id: TopicIdPartition) {
        let mut state = self.state.lock();
        state.moves.remove(&id);
        self.is_active.store(!state.moves.is_empty(), Ordering::Relaxed);
    }

    /// Returns whether the balancer moves the partition to this node, which is not in the ISR yet.
    pub(super) fn is_destination(&self, partition: &Partition) -> bool {
        partition.throttled.is_moving() && {
            let state = self.state.lock();
            let found = state.moves.get(&partition.id());
            found.is_some_and(|found| found.destinations == [state.node_id])
        }
    }

    /// Returns the time until which the replica on broker `destination`, which may be this one, must not receive records.
    pub(super) fn paused_until(&self, partition: &Partition, destination: i32) -> Option<Instant> {
        if !partition.throttled.is_moving() {
            return None;
        }
        let until = self
            .state
            .lock()
            .throttle(partition.id(), destination)?
            .closed_until()?;
        Some(until.min(Instant::now() + PAUSE_MAX))
    }

    /// Counts bytes for the replica on broker `destination`, which may be this one.
    pub(super) fn record_copied(&self, partition: &Partition, destination: i32, bytes: usize) {
        if partition.throttled.is_moving()
            && let Some(throttle) = self.state.lock().throttle(partition.id(), destination)
        {
            throttle.record(bytes);
        }
    }

    /// Counts a response that this node has applied as a follower. Returns whether the log must be synced.
    pub(super) fn record_fetched(&self, partition: &Partition, bytes: usize, high_watermark: i64) -> bool {
        if !self.is_destination(partition) {
            return false;
        }
        self.record_copied(partition, partition.cluster.node_id, bytes);
        let mut state = self.state.lock();
        let Some(Move { copy, .. }) = state.moves.get_mut(&partition.id()) else {
            return false;
        };
        // The leader compares a fetch offset with its log end at the previous fetch, which is never below this offset.
        let previous = copy.high_watermark.replace(high_watermark);
        copy.has_caught_up |= partition.log().log_end_offset() >= previous.unwrap_or(high_watermark);
        copy.unsynced_bytes += bytes;
        let must_sync = copy.unsynced_bytes >= UNSYNCED_BYTES_MAX;
        if must_sync {
            copy.unsynced_bytes = 0;
        }
        must_sync
    }

    /// Adapts the rate to the time since the last step.
    fn step(&self, image: &Image, elapsed: Duration, now_ms: i64) {
        let (latencies, limits) = (
            self.latencies.each_ref().map(LatencyRecorder::take),
            rate_limits(image),
        );
        let mut state = self.state.lock();
        state.control.step(&latencies, limits, now_ms);
        let (node_id, mut sent_bytes, mut fetched_bytes) = (state.node_id, 0, 0);
        for found in state.moves.values_mut() {
            let bytes = found.take_produced_bytes();
            if found.destinations == [node_id] {
                fetched_bytes += bytes;
            } else {
                sent_bytes += bytes * found.destinations.len() as u64;
            }
        }
        let per_s = |bytes: u64| (bytes as f64 / elapsed.as_secs_f64()) as u64;
        state.set_rates(limits, per_s(sent_bytes), per_s(fetched_bytes));
    }
}

/// Adapts the rate whenever there are moves. Never returns.
pub(super) async fn run(cluster: Arc<Cluster>) {
    let throttle = &cluster.move_throttle;
    loop {
        throttle.activated.notified().await;
        while throttle.is_active() {
            let started_at = Instant::now();
            sleep(STEP_INTERVAL).await;
            throttle.step(&cluster.now().image, started_at.elapsed(), cluster.wall_ms());
        }
    }
}

impl State {
    /// Sets the throttles to the rate of the control plus these write rates of clients.
    fn set_rates(&mut self, limits: RateLimits, sent_bytes_per_s: u64, fetched_bytes_per_s: u64) {
        self.rate = self.control.rate(limits);
        for (throttle, added) in [
            (&self.sent, sent_bytes_per_s),
            (&self.fetched, fetched_bytes_per_s),
        ] {
            let limit = i64::try_from(self.rate.saturating_add(added));
            throttle.set_limit(limit.unwrap_or(i64::MAX), PACING);
        }
    }

    /// Returns the throttle for the replica on broker `destination`, if one applies.
    fn throttle(&self, id: TopicIdPartition, destination: i32) -> Option<&Throttle> {
        let found = self.moves.get(&id)?;
        let applies = found.destinations.contains(&destination) && !found.is_exempt();
        applies.then_some(if destination == self.node_id {
            &self.fetched
        } else {
            &self.sent
        })
    }
}

impl Move {
    fn of(partition: &Arc<Partition>, image: &Image) -> Option<Self> {
        let (id, node_id) = (partition.id(), partition.cluster.node_id);
        let state = image.topics.by_id(id.topic_id)?.partitions.get(&id.partition)?;
        let is_destination =
            |id: &i32| !state.isr.contains(id) && (state.leader == node_id || *id == node_id);
        let destinations: Vec<i32> = state.adding.iter().copied().filter(is_destination).collect();
        (!destinations.is_empty() && has_marker(image, id, state)).then(|| Self {
            partition: Arc::downgrade(partition),
            leader_epoch: state.leader_epoch,
            destinations,
            is_urgent: usize::try_from(partition.log().config().min_insync_replicas)
                .is_ok_and(|min_isr| state.isr.len() < min_isr),
            produced_bytes: partition.traffic().produced_bytes(),
            copy: CopyProgress::default(),
        })
    }

    fn is_exempt(&self) -> bool {
        self.is_urgent || self.copy.has_caught_up
    }

    /// Returns the bytes that clients have written since the last call, or 0 if the move is not throttled.
    fn take_produced_bytes(&mut self) -> u64 {
        let Some(partition) = self.partition.upgrade() else {
            return 0;
        };
        let before = std::mem::replace(&mut self.produced_bytes, partition.traffic().produced_bytes());
        if self.is_exempt() {
            0
        } else {
            self.produced_bytes.saturating_sub(before)
        }
    }
}

/// Returns whether the reassignment of a partition belongs to the balancer.
fn has_marker(image: &Image, id: TopicIdPartition, state: &image::Partition) -> bool {
    let prefix = format!("move.{}.{}.", uuid_to_string(id.topic_id), id.partition);
    let target = || state.replicas.iter().filter(|id| !state.removing.contains(id));
    let mut markers = configs(image, &prefix).filter_map(|(name, _)| Marker::parse(name));
    markers.any(|marker| matches!(marker, Marker::Move(marker) if marker.target.iter().eq(target())))
}

fn rate_limits(image: &Image) -> RateLimits {
    let settings = BalancerSettings::from_configs(configs(image, "rate."));
    let limits = configs(image, "limit.").filter_map(|(name, _)| match Marker::parse(name) {
        Some(Marker::Limit(rate)) => Some(rate),
        _ => None,
    });
    RateLimits {
        min: settings.rate_min,
        max: limits.min().unwrap_or(settings.rate_max),
    }
}

/// Returns the cluster-wide defaults whose names continue with `start` after the prefix of the balancer.
fn configs<'a>(image: &'a Image, start: &str) -> impl Iterator<Item = (&'a str, &'a str)> + use<'a> {
    let start = format!("{PREFIX}{start}");
    let defaults = image.configs.get(&ConfigResource::cluster_default());
    let configs = defaults
        .range(start.clone()..)
        .take_while(move |(name, _)| name.starts_with(&start));
    configs.map(|(name, value)| (name.as_str(), value.as_str()))
}
