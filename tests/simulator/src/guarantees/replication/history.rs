//! The model of one partition.
//!
//! A leader assigns each offset once in its epoch, so the epoch and the base offset identify a
//! batch (KIP-101). Compaction keeps both. The model therefore compares logs by these two numbers.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use ottla_base::ids::TopicIdPartition;
use ottla_metadata::image::Partition;
use ottla_storage::batch::BatchHeader;

use super::brokers::Brokers;
use super::isr::Progress;
use crate::guarantees::tolerances::DIVERGENCE_BEFORE_FIRST_EPOCH;
use crate::kernel::ProcessId;
use crate::observer::{Batch, Log, LogId, Loss, Segment, World};

/// A value that only increases, with the time at which each increase was observed.
#[derive(Default)]
pub struct Timeline(Vec<(Duration, i64)>);

impl Timeline {
    pub fn raise(&mut self, now: Duration, value: i64) {
        if self.0.last().is_none_or(|(_, latest)| value > *latest) {
            self.0.push((now, value));
        }
    }

    /// Returns the value before `time`, or -1. Computations take no simulated time, so the order of
    /// events with the same time is unknown.
    pub fn before(&self, time: Duration) -> i64 {
        let count = self.0.partition_point(|(at, _)| *at < time);
        self.0[..count].last().map_or(-1, |(_, value)| *value)
    }
}

/// A state of the partition in the committed metadata.
pub struct State {
    pub partition: Arc<Partition>,
    /// The offset of its record in the metadata log.
    pub offset: i64,
    pub committed_at: Duration,
}

/// A batch as its leader has written it.
pub struct Written {
    pub header: BatchHeader,
    /// The epoch of the preceding offset, if the leader's log had it.
    pub previous_epoch: Option<i32>,
    /// The leader had applied the metadata at least up to this offset.
    pub metadata_offset: i64,
    /// The nodes that have ever stored the batch, or its replacement after a loss.
    pub copies: BTreeSet<i32>,
}

pub struct History {
    pub id: TopicIdPartition,
    pub topic: Arc<str>,
    /// Whether the topic has ever been compacted, so that its logs may have gaps.
    pub is_compacted: bool,
    /// From the oldest to the latest. It is never empty.
    pub states: Vec<State>,
    /// The latest leader epoch that each process has shown to know.
    pub known_epochs: BTreeMap<ProcessId, Timeline>,

    /// All batches by epoch and base offset, including the divergent ones.
    pub written: BTreeMap<(i32, i64), Written>,
    /// The process that has appended in each leader epoch.
    pub writers: BTreeMap<i32, ProcessId>,
    /// The offsets whose lost records a repair has replaced by empty batches and markers.
    pub dropped: Vec<Range<i64>>,

    /// The committed batches by base offset. It lacks those that were deleted before a broker
    /// showed that they were committed.
    pub committed: BTreeMap<i64, BatchHeader>,
    /// The first leader epoch after the last unclean election or blackout, or 0. Logs without a
    /// batch of this or a later epoch may have a high watermark that covers lost records.
    pub first_valid_epoch: i32,
    /// The high watermark that the leader of each epoch has reported.
    pub high_watermarks: BTreeMap<i32, Timeline>,
    /// The highest high watermark and log start offset in any response.
    pub high_watermark_max: i64,
    pub log_start_max: i64,
    /// With tiered storage, the highest offset at which the checkpointed leader epochs of a replica
    /// have started. As a leader, that replica cannot detect an earlier divergence.
    pub first_epoch_start_max: i64,

    /// The directories that have held a replica.
    pub log_ids: BTreeSet<LogId>,
    /// The time at which the log of each node has last lost its end.
    pub truncated_at: BTreeMap<i32, Duration>,
    pub followers: BTreeMap<i32, Progress>,
    /// The nodes that have lost data, with the leader epoch and the end offset of the partition at
    /// the end of the repair. The observer may have missed their appends up to there.
    pub damage: BTreeMap<i32, Option<(i32, i64)>>,
}

impl History {
    pub fn new(id: TopicIdPartition, topic: Arc<str>, state: State) -> Self {
        Self {
            id,
            topic,
            is_compacted: false,
            states: vec![state],
            known_epochs: BTreeMap::new(),
            written: BTreeMap::new(),
            writers: BTreeMap::new(),
            dropped: Vec::new(),
            committed: BTreeMap::new(),
            first_valid_epoch: 0,
            high_watermarks: BTreeMap::new(),
            high_watermark_max: 0,
            log_start_max: 0,
            first_epoch_start_max: 0,
            log_ids: BTreeSet::new(),
            truncated_at: BTreeMap::new(),
            followers: BTreeMap::new(),
            damage: BTreeMap::new(),
        }
    }

    pub fn latest(&self) -> &Arc<Partition> {
        &self.states[self.states.len() - 1].partition
    }

    /// Returns the first state of a leader epoch.
    pub fn epoch_start(&self, epoch: i32) -> Option<&State> {
        let states = &self.states;
        let index = states.partition_point(|state| state.partition.leader_epoch < epoch);
        let state = states.get(index)?;
        (state.partition.leader_epoch == epoch).then_some(state)
    }

    pub fn leader_of(&self, epoch: i32) -> Option<i32> {
        Some(self.epoch_start(epoch)?.partition.leader)
    }

    /// Returns the states that a process can have had at any time since `time`. There is at least
    /// one.
    pub fn states_of(&self, brokers: &Brokers, process: ProcessId, time: Duration) -> &[State] {
        let states = &self.states;
        let applied_offset = brokers.applied_offset(process, time);
        let applied = states.partition_point(|state| state.offset <= applied_offset);

        let known_epochs = self.known_epochs.get(&process);
        let known_epoch = known_epochs.map_or(-1, |epochs| epochs.before(time));
        let outdated =
            states.partition_point(|state| i64::from(state.partition.leader_epoch) < known_epoch);

        let first = outdated.max(applied.saturating_sub(1));
        &states[first.min(states.len() - 1)..]
    }

    /// Records that a process knows a leader epoch.
    pub fn record_known_epoch(&mut self, process: ProcessId, epoch: i32, now: Duration) {
        let known_epochs = self.known_epochs.entry(process).or_default();
        known_epochs.raise(now, epoch.into());
    }

    /// Returns the high watermark that the leader of `epoch` had reported before `time`, or -1.
    pub fn high_watermark_before(&self, epoch: i32, time: Duration) -> i64 {
        let reported = self.high_watermarks.get(&epoch);
        reported.map_or(-1, |timeline| timeline.before(time))
    }

    pub fn committed_end(&self) -> i64 {
        let last = self.committed.values().next_back();
        last.map_or(0, BatchHeader::next_offset)
    }

    /// Returns a committed batch that shares an offset with `batch`.
    pub fn committed_at(&self, batch: &BatchHeader) -> Option<&BatchHeader> {
        let (_, committed) = self.committed.range(..batch.next_offset()).next_back()?;
        (committed.next_offset() > batch.base_offset).then_some(committed)
    }

    pub fn is_committed(&self, batch: &BatchHeader) -> bool {
        let committed = self.committed.get(&batch.base_offset);
        committed.is_some_and(|committed| committed.leader_epoch == batch.leader_epoch)
    }

    pub fn is_dropped(&self, batch: &BatchHeader) -> bool {
        let overlaps =
            |range: &Range<i64>| range.start < batch.next_offset() && batch.base_offset < range.end;
        self.dropped.iter().any(overlaps)
    }

    /// Returns whether another batch is committed in the place of `batch`. Below the log start
    /// offset, leaders no longer detect a divergence, and followers just delete the records.
    pub fn is_divergent(&self, batch: &BatchHeader) -> bool {
        let is_exempt = batch.base_offset < self.log_start_max || self.is_dropped(batch);
        let differs = self.committed_at(batch).is_some() && !self.is_committed(batch);
        !is_exempt && differs && !self.excuses_divergence(batch)
    }

    /// Returns whether a leader may have lacked the epoch of a divergent batch, and counts that.
    pub fn excuses_divergence(&self, batch: &BatchHeader) -> bool {
        DIVERGENCE_BEFORE_FIRST_EPOCH.excuses(batch.next_offset() <= self.first_epoch_start_max)
    }

    /// Returns all copies of the partition on a node.
    pub fn logs_on<'a>(&self, world: &World<'a>, node: i32) -> impl Iterator<Item = &'a Log> {
        let all = world.logs;
        let logs = self.log_ids.iter().filter_map(move |id| all.get(*id));
        logs.filter(move |log| log.node == node && log.partition_id() == Some(self.id))
    }

    /// Returns the log that a node serves, if its files show what the node has.
    pub fn served_log<'a>(&self, world: &World<'a>, node: i32) -> Option<&'a Log> {
        let mut current = self.logs_on(world, node).filter(|log| !log.is_future);
        let log = current.next()?;

        let is_only_log = current.next().is_none();
        let is_readable = world.loss(node) != Some(Loss::Files) && self.is_intact(log);
        (is_only_log && is_readable).then_some(log)
    }

    /// Starts the damage of the replicas whose nodes have a loss. It may have changed only their
    /// checkpoints or indexes.
    pub fn record_losses(&mut self, world: &World<'_>) {
        for node in world.nodes_with_losses() {
            let has_log = self.logs_on(world, node).next().is_some();
            if has_log || self.latest().replicas.contains(&node) {
                self.damage.insert(node, None);
            }
        }
    }

    /// Ends the damage of the nodes whose logs are repaired.
    pub fn record_repairs(&mut self, world: &World<'_>) {
        for (node, repaired_at) in self.damage.clone() {
            let is_repaired = repaired_at.is_none()
                && world.loss(node).is_none()
                && self.logs_on(world, node).all(|log| self.is_intact(log));
            if is_repaired {
                let ends = world.logs.of_partition(self.id).map(Log::end_offset);
                let position = (self.latest().leader_epoch, ends.max().unwrap_or(0));
                self.damage.insert(node, Some(position));
            }
        }
    }

    /// Returns whether a node has lost data, and its logs are not repaired yet.
    pub fn awaits_repair(&self, node: i32) -> bool {
        self.damage.get(&node) == Some(&None)
    }

    /// Returns whether a loss explains that a node lacks records although it counts as in sync.
    ///
    /// A power loss that has only shortened the log explains this until the broker is unfenced with
    /// a new registration (KIP-966), unless all replicas have lost power.
    pub fn may_lack_records(&self, world: &World<'_>, brokers: &Brokers, node: i32) -> bool {
        let has_loss = |node: &i32| world.loss(*node).is_some();
        has_loss(&node)
            && (world.loss(node) == Some(Loss::Files)
                || self.logs_on(world, node).any(|log| world.is_damaged(log))
                || !brokers.has_returned(world, node)
                || self.latest().replicas.iter().all(has_loss))
    }

    /// Returns whether a loss of a node can have affected its entry for the leader epoch that
    /// starts at `offset`. Damage can change either number.
    pub fn may_be_damaged(&self, node: i32, epoch: i32, offset: i64) -> bool {
        self.damage.get(&node).is_some_and(|repaired_at| {
            repaired_at.is_none_or(|(last_epoch, end)| epoch <= last_epoch || offset < end)
        })
    }

    /// Returns whether a loss of a node can have affected a batch.
    pub fn may_be_affected(&self, node: i32, batch: &BatchHeader) -> bool {
        let damage = self.damage.get(&node);
        damage.is_some_and(|repaired_at| repaired_at.is_none_or(|(_, end)| batch.base_offset < end))
    }

    pub fn is_truncated_since(&self, node: i32, time: Duration) -> bool {
        self.truncated_at.get(&node).is_some_and(|at| *at >= time)
    }

    /// Returns whether a log has no hole. A broker keeps the batches after a hole and appends to
    /// them, but a [`Log`] lacks those in the same segment.
    pub fn is_intact(&self, log: &Log) -> bool {
        let is_readable = log.segments.iter().all(|it| !it.has_invalid_tail);
        is_readable && (self.is_compacted || contiguous_end(log) == log.end_offset())
    }
}

impl fmt::Display for History {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.topic, self.id.partition)
    }
}

/// Returns the last batch of a log that starts before `offset`.
pub fn batch_before(log: &Log, offset: i64) -> Option<&Batch> {
    log.segments.iter().rev().find_map(|segment| {
        let batches = &segment.batches;
        batches[..batches.partition_point(|batch| batch.header.base_offset < offset)].last()
    })
}

/// Returns the offset up to which each segment of a log ends where the next one starts.
pub fn contiguous_end(log: &Log) -> i64 {
    let end_of = |segment: &Segment| {
        let last = segment.batches.last();
        last.map_or(segment.base_offset, |batch| batch.header.next_offset())
    };

    let mut pairs = log.segments.array_windows();
    match pairs.find(|[segment, next]| end_of(segment) != next.base_offset) {
        Some([segment, _]) => end_of(segment),
        None => log.end_offset(),
    }
}
