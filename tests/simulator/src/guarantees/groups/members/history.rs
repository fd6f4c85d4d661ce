//! The states of the group after each batch in the log of its coordinator.
//!
//! The history follows the current leader of the partition. Each leader has all committed batches,
//! so the history contains each state that any coordinator may reveal, even a deposed one. A
//! compaction does not change it, so a coordinator that loads a compacted log must arrive at the
//! same state.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::Result;
use ottla_base::ids::{CONSUMER_OFFSETS_TOPIC, TopicIdPartition};
use ottla_base::key_hash::java_hash_code;

use super::state::{Offset, OffsetKey, State};
use crate::guarantees::tolerances::CHECK_IS_OMITTED_AFTER_LOSS;
use crate::guarantees::{has_damage, may_lack_committed_records, require};
use crate::load::members::GROUP;
use crate::observer::{Batch, Log, World};

/// The state after a batch.
#[derive(Default)]
pub struct Version {
    pub end_offset: i64,
    pub leader_epoch: i32,
    pub state: State,
    /// The offsets in the batch.
    pub commits: Vec<(OffsetKey, Offset)>,
}

impl Version {
    /// Returns whether a log has the batch, or had it before a compaction.
    fn is_in(&self, log: &Log) -> bool {
        let batch = log.batch_at(self.end_offset - 1);
        self.end_offset <= log.end_offset()
            && batch.is_none_or(|batch| batch.header.leader_epoch == self.leader_epoch)
    }
}

/// The result of [`History::follow`].
pub enum Progress {
    /// The versions from this index are new.
    Extended(usize),
    /// All versions were read again.
    Rebuilt,
}

pub struct History {
    /// The first one is the state of the empty log.
    pub versions: Vec<Version>,
    /// The whole ISR has had the batches before this offset. No high watermark is higher.
    pub replicated_end: i64,

    /// The latest leader, which may have been fenced since.
    pub leader: Option<i32>,
    pub leader_since: Duration,
    pub leader_epoch: i32,

    /// Whether the history lags, because the log of the leader is damaged or has lost records.
    pub is_suspended: bool,
    /// The versions before this offset come from a compacted log, so they may never have existed.
    pub exact_from: i64,
    pub rebuilt_at: Duration,

    /// The end offset of the latest version that each node has revealed.
    revealed: BTreeMap<i32, i64>,
}

impl Default for History {
    fn default() -> Self {
        Self {
            versions: vec![Version::default()],
            replicated_end: 0,
            leader: None,
            leader_since: Duration::ZERO,
            leader_epoch: 0,
            is_suspended: false,
            exact_from: 0,
            rebuilt_at: Duration::ZERO,
            revealed: BTreeMap::new(),
        }
    }
}

impl History {
    pub fn latest(&self) -> &Version {
        &self.versions[self.versions.len() - 1]
    }

    /// Returns the version at an end offset, and all later ones.
    pub fn since(&self, end_offset: i64) -> &[Version] {
        let later = self
            .versions
            .partition_point(|it| it.end_offset <= end_offset);
        &self.versions[later.saturating_sub(1)..]
    }

    /// Returns the end offset of the oldest version that a node may use from now on. A deposed
    /// leader need not know what its successors have revealed.
    pub fn floor_of(&self, node: i32) -> i64 {
        if self.leader == Some(node) {
            self.revealed_end()
        } else {
            self.revealed.get(&node).copied().unwrap_or(0)
        }
    }

    pub fn reveal(&mut self, node: i32, end_offset: i64) {
        let end = self.revealed.entry(node).or_default();
        *end = end_offset.max(*end);
    }

    /// Catches up with the leader's log and with the ISR.
    pub fn follow(&mut self, world: &World<'_>) -> Result<Progress> {
        let unchanged = Progress::Extended(self.versions.len());
        let Some(id) = coordinator_partition(world) else {
            return Ok(unchanged);
        };
        let Some(partition) = world.metadata.partition(id) else {
            return Ok(unchanged);
        };

        self.leader_epoch = partition.leader_epoch;
        if partition.has_leader() && self.leader != Some(partition.leader) {
            self.leader = Some(partition.leader);
            self.leader_since = world.now;
        }

        let Some(leader) = self.leader else {
            return Ok(unchanged);
        };
        let last_epoch = |log: &Log| log.batches().next_back().map(|it| it.header.leader_epoch);
        let copies = world.logs.on_node(leader, id);
        let log = copies.max_by_key(|log| (last_epoch(log), log.end_offset()));

        // A leader that has lost the end of its log stays the leader until the controller notices.
        let is_continuous = !self.is_suspended && log.is_some_and(|log| self.latest().is_in(log));
        let is_unknown = (world.loss(leader).is_some() && !is_continuous)
            || has_damage(world, leader, |log| log.partition_id() == Some(id))
            || may_lack_committed_records(world, leader);
        if is_unknown {
            self.is_suspended = true;
            return Ok(unchanged);
        }
        let Some(log) = log else {
            return Ok(unchanged);
        };

        let progress = self.read(world, log)?;
        self.advance_replicated_end(world, id, &partition.isr);
        Ok(progress)
    }

    fn read(&mut self, world: &World<'_>, log: &Log) -> Result<Progress> {
        if self.is_suspended {
            return self.rebuild(world, log);
        }

        if !self.latest().is_in(log) {
            while self.versions.len() > 1 && !self.latest().is_in(log) {
                self.versions.pop();
            }

            let end = self.latest().end_offset;
            self.replicated_end = end.min(self.replicated_end);
            self.exact_from = end.min(self.exact_from);
            require!(
                GROUP_STATE_SURVIVES,
                self.revealed_end() <= end,
                "{log} lacks the batch at offset {end}, but responses have revealed the log up to \
                 offset {}",
                self.revealed_end()
            );
        }

        let first_new = self.versions.len();
        for batch in log.batches_from(self.latest().end_offset) {
            let header = &batch.header;
            let is_compacted = header.base_offset != self.latest().end_offset
                || header.record_count <= header.last_offset_delta;
            if is_compacted {
                return self.rebuild(world, log);
            }
            self.push(world, batch)?;
        }
        Ok(Progress::Extended(first_new))
    }

    fn rebuild(&mut self, world: &World<'_>, log: &Log) -> Result<Progress> {
        self.versions.truncate(1);
        for batch in log.batches() {
            self.push(world, batch)?;
        }

        self.is_suspended = false;
        self.exact_from = self.latest().end_offset;
        self.replicated_end = self.replicated_end.min(self.exact_from);
        self.rebuilt_at = world.now;
        Ok(Progress::Rebuilt)
    }

    fn push(&mut self, world: &World<'_>, batch: &Batch) -> Result<()> {
        let mut state = self.latest().state.clone();
        let commits = state.apply(batch, world.metadata)?;

        self.versions.push(Version {
            end_offset: batch.header.next_offset(),
            leader_epoch: batch.header.leader_epoch,
            state,
            commits,
        });
        Ok(())
    }

    /// The ISR that a leader waits for includes the one in the latest metadata.
    fn advance_replicated_end(&mut self, world: &World<'_>, id: TopicIdPartition, isr: &[i32]) {
        let is_on_node = |version: &Version, node: i32| {
            let mut copies = world.logs.on_node(node, id);
            copies.any(|log| version.is_in(log))
                || CHECK_IS_OMITTED_AFTER_LOSS.excuses(world.loss(node).is_some())
        };

        let candidates = self.since(self.replicated_end).iter().skip(1);
        let replicated = candidates.take_while(|it| isr.iter().all(|node| is_on_node(it, *node)));
        if let Some(last) = replicated.last() {
            self.replicated_end = last.end_offset;
        }
    }

    fn revealed_end(&self) -> i64 {
        self.revealed.values().copied().max().unwrap_or(0)
    }
}

fn coordinator_partition(world: &World<'_>) -> Option<TopicIdPartition> {
    let topics = &world.metadata.image().topics;
    let topic = topics.by_name(CONSUMER_OFFSETS_TOPIC)?;

    Some(TopicIdPartition {
        topic_id: topic.id,
        partition: java_hash_code(GROUP)
            .abs()
            .checked_rem(topic.partitions.len() as i32)?,
    })
}
