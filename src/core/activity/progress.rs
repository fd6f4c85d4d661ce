//! Recent progress of the groups with members, from which clients derive rates and find stuck
//! partitions.
//!
//! The broker samples the committed offset and the high watermark of each partition of a group.
//! From consecutive samples, this module derives:
//!
//! - A *stall*: a partition has lag, and its committed offset stays the same.
//! - A *hold*: during a stall, an open transaction keeps the group from reading to the high
//!   watermark. The group cannot commit records that it cannot read, so that time may not count
//!   as waiting.
//! - A *commit*: the sum of the committed offsets has grown. It records how long the stalls that
//!   it ends have lasted.
//!
//! The time series in `history` cannot serve this purpose: they cover fewer groups, and their sums
//! hide one stuck partition among others that advance.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use serde::{Deserialize, Serialize};

use crate::NAME_BYTES_MAX;

const GROUPS_MAX: usize = 1_000;
/// Maximum number of partitions with lag, over all groups.
const STALLS_MAX: usize = 10_000;
/// The sums cover a little more than a minute, and the lags 10 minutes.
const SUMS_MAX: usize = 8;
const LAGS_MAX: usize = 60;
/// Maximum number of commits of a group, and of holds of a stall. Newer ones displace the oldest.
const COMMITS_MAX: usize = 8;
const HOLDS_MAX: usize = 2;
/// Longest wait that is reported for a lag of 1. That offset may be a transaction marker at the end
/// of an idle partition, in which case no record has waited at all.
const MARKER_WAIT_MAX_MS: i64 = 300_000;
/// Time without a sample after which a group is forgotten. New members thus do not inherit the
/// stalls of an empty group.
const IDLE_MS: i64 = 45_000;

/// Progress of one group. The lists start with the oldest sample.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct GroupProgress {
    pub group: String,
    pub sums: VecDeque<OffsetSums>,
    /// Lag in records.
    pub lags: VecDeque<i64>,
    pub stalls: Vec<Stall>,
    pub commits: VecDeque<Commit>,
}

/// A sample in which the committed offsets have advanced.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Commit {
    pub sums: OffsetSums,
    /// Duration of the longest stall that has ended.
    pub waited_ms: i64,
}

/// Sums over the partitions whose committed offset and high watermark are both known.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OffsetSums {
    pub time_ms: i64,
    pub partitions: usize,
    /// An offset after the high watermark counts as the high watermark.
    pub committed: i64,
    pub end: i64,
}

/// A partition with lag whose committed offset has not changed since `since_ms`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stall {
    pub topic: String,
    pub partition: i32,
    pub offset: i64,
    /// High watermark at `since_ms`.
    pub end: i64,
    pub since_ms: i64,
    /// The latest open transactions that have held back records of the partition.
    #[serde(default)]
    pub holds: VecDeque<Hold>,
}

/// An open transaction that has held back the records from `offset` on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hold {
    pub offset: i64,
    /// Time of the last sample in which the transaction was open.
    pub until_ms: i64,
}

/// Committed offset and high watermark of a partition.
#[derive(Clone, Copy, Debug)]
pub struct Position<'a> {
    pub topic: &'a str,
    pub partition: i32,
    pub offset: i64,
    pub end: i64,
    /// Last stable offset, if it is known.
    pub stable: Option<i64>,
}

/// Progress of the groups that a broker coordinates.
#[derive(Debug, Default)]
pub struct Progress {
    groups: BTreeMap<String, GroupProgress>,
    /// Number of stalls over all groups.
    stall_count: usize,
}

impl Progress {
    /// Removes the groups without a recent sample. Call it before each round of [`Self::record`].
    pub fn expire(&mut self, now_ms: i64) {
        self.groups
            .retain(|_, group| now_ms - group.sampled_ms() <= IDLE_MS);
        self.stall_count = self.groups.values().map(|group| group.stalls.len()).sum();
    }

    /// Adds a sample of a group's partitions. Ignores a new group if the table is full.
    pub fn record(&mut self, group: &str, positions: &[Position<'_>], now_ms: i64) {
        let is_full = self.groups.len() >= GROUPS_MAX && !self.groups.contains_key(group);
        if is_full || group.len() > NAME_BYTES_MAX || positions.is_empty() {
            return;
        }

        let progress = self.groups.entry(group.to_owned()).or_default();
        group.clone_into(&mut progress.group);
        progress.add_sums(positions, now_ms);
        progress.add_commit(positions);

        // The group can have as many stalls as the other groups leave room for.
        self.stall_count -= progress.stalls.len();
        progress.update_stalls(positions, STALLS_MAX - self.stall_count, now_ms);
        self.stall_count += progress.stalls.len();
    }

    /// Returns the topic, the partition and the committed offset of each partition with lag in a
    /// group's latest sample.
    pub fn lagging(&self, group: &str) -> BTreeSet<(&str, i32, i64)> {
        let Some(progress) = self.groups.get(group) else {
            return BTreeSet::new();
        };

        progress
            .stalls
            .iter()
            .map(|stall| (stall.topic.as_str(), stall.partition, stall.offset))
            .collect()
    }

    /// Returns the progress of all groups, or of `only` one. Omits the stalls that only one sample
    /// has seen.
    pub fn latest(&self, only: Option<&str>) -> Vec<GroupProgress> {
        self.groups
            .values()
            .filter(|progress| only.is_none_or(|group| progress.group == group))
            .map(GroupProgress::with_confirmed_stalls)
            .collect()
    }
}

impl GroupProgress {
    /// Returns the time of the latest sample.
    pub fn sampled_ms(&self) -> i64 {
        self.sums.back().map_or(0, |sums| sums.time_ms)
    }

    /// Returns a copy without the stalls that start with the latest sample.
    fn with_confirmed_stalls(&self) -> Self {
        let stalls = self
            .stalls
            .iter()
            .filter(|stall| stall.since_ms < self.sampled_ms())
            .cloned()
            .collect();
        Self {
            group: self.group.clone(),
            sums: self.sums.clone(),
            lags: self.lags.clone(),
            commits: self.commits.clone(),
            stalls,
        }
    }

    fn add_sums(&mut self, positions: &[Position<'_>], time_ms: i64) {
        let mut sums = OffsetSums {
            time_ms,
            partitions: positions.len(),
            ..OffsetSums::default()
        };
        for position in positions {
            let committed = position.offset.min(position.end);
            sums.committed = sums.committed.saturating_add(committed);
            sums.end = sums.end.saturating_add(position.end);
        }
        let lag = sums.end.saturating_sub(sums.committed);

        push_limited(&mut self.sums, sums, SUMS_MAX);
        push_limited(&mut self.lags, lag, LAGS_MAX);
    }

    /// Records a commit if the last two sums show one. The stalls must still be those of the
    /// previous sample.
    fn add_commit(&mut self, positions: &[Position<'_>]) {
        let mut latest = self.sums.iter().rev();
        let (Some(&sums), Some(previous)) = (latest.next(), latest.next()) else {
            return;
        };

        // Sums over different numbers of partitions are not comparable.
        if sums.partitions != previous.partitions || sums.committed <= previous.committed {
            return;
        }

        let offsets: BTreeMap<_, _> = positions
            .iter()
            .map(|position| ((position.topic, position.partition), position.offset))
            .collect();
        let has_ended = |stall: &&Stall| {
            let committed = offsets.get(&(stall.topic.as_str(), stall.partition));
            committed.is_some_and(|offset| *offset > stall.offset)
        };
        let waited_ms = self
            .stalls
            .iter()
            .filter(has_ended)
            .map(|stall| stall.waited_ms(sums.time_ms))
            .max()
            .unwrap_or(0);

        push_limited(&mut self.commits, Commit { sums, waited_ms }, COMMITS_MAX);
    }

    /// Continues or starts a stall for each partition with lag, and drops the other stalls.
    fn update_stalls(&mut self, positions: &[Position<'_>], stalls_max: usize, now_ms: i64) {
        let earlier: BTreeMap<(&str, i32), &Stall> = self
            .stalls
            .iter()
            .map(|stall| ((stall.topic.as_str(), stall.partition), stall))
            .collect();

        let lagging = positions
            .iter()
            .filter(|position| position.offset < position.end);
        let mut stalls = Vec::new();
        for position in lagging.take(stalls_max) {
            let mut stall = match earlier.get(&(position.topic, position.partition)) {
                Some(&stall) if stall.continues_at(position) => stall.clone(),
                _ => Stall::starting_at(position, now_ms),
            };
            stall.update_holds(position, now_ms);
            stalls.push(stall);
        }

        self.stalls = stalls;
    }
}

impl Stall {
    fn starting_at(position: &Position<'_>, now_ms: i64) -> Self {
        Self {
            topic: position.topic.to_owned(),
            partition: position.partition,
            offset: position.offset,
            end: position.end,
            since_ms: now_ms,
            holds: VecDeque::new(),
        }
    }

    /// Records a hold if an open transaction keeps the group from reading to the high watermark.
    fn update_holds(&mut self, position: &Position<'_>, until_ms: i64) {
        // The last stable offset is below the high watermark only while a transaction is open.
        // A group that is past the last stable offset reads uncommitted records.
        if let Some(offset) = position.stable
            && (position.offset..position.end).contains(&offset)
        {
            self.holds.retain(|hold| hold.offset != offset);
            push_limited(&mut self.holds, Hold { offset, until_ms }, HOLDS_MAX);
        }
    }

    /// Returns for how long readable records have waited for a commit.
    fn waited_ms(&self, now_ms: i64) -> i64 {
        // While an open transaction starts at the committed offset, the group has nothing to read.
        // The same may be true if it starts one offset later, because the offset in between may be
        // a transaction marker. The wait therefore begins when the last such hold was seen.
        let held_until_ms = self
            .holds
            .iter()
            .filter(|hold| hold.offset <= self.offset.saturating_add(1))
            .map(|hold| hold.until_ms)
            .max();
        let waited_ms = now_ms - held_until_ms.unwrap_or(self.since_ms);

        if self.may_be_marker() {
            waited_ms.min(MARKER_WAIT_MAX_MS)
        } else {
            waited_ms
        }
    }

    /// Returns whether the stall began with a lag of 1. That offset may be a transaction marker,
    /// which consumers neither receive nor commit.
    fn may_be_marker(&self) -> bool {
        self.end.saturating_sub(self.offset) == 1
    }

    /// Returns whether a later position of the partition belongs to the same stall.
    fn continues_at(&self, position: &Position<'_>) -> bool {
        // If only a marker was outstanding, the real wait starts when the next record arrives.
        let has_grown_after_marker = self.may_be_marker() && self.end != position.end;
        self.offset == position.offset && !has_grown_after_marker
    }
}

/// Appends a value, and removes the oldest if the list is full.
fn push_limited<T>(values: &mut VecDeque<T>, value: T, len_max: usize) {
    if values.len() >= len_max {
        values.pop_front();
    }
    values.push_back(value);
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Records the committed offset and the end of each partition. Returns the partition and the
    /// start of each stall.
    fn record(progress: &mut Progress, time_s: i64, offsets: &[(i64, i64)]) -> Vec<(i32, i64)> {
        let positions = (0..)
            .zip(offsets)
            .map(|(partition, &(offset, end))| Position {
                topic: "t",
                partition,
                offset,
                end,
                stable: None,
            });
        progress.expire(time_s * 1000);
        progress.record("g", &Vec::from_iter(positions), time_s * 1000);

        progress
            .latest(None)
            .into_iter()
            .flat_map(|group| group.stalls)
            .map(|stall| (stall.partition, stall.since_ms / 1000))
            .collect()
    }

    #[test]
    fn a_partition_stalls_while_the_others_advance() {
        let progress = &mut Progress::default();
        assert_eq!(record(progress, 0, &[(5, 9), (5, 9), (5, 5)]), []);
        assert_eq!(record(progress, 10, &[(5, 20), (15, 20), (5, 5)]), [(0, 0)]);
        assert_eq!(
            record(progress, 20, &[(6, 30), (15, 30), (5, 5)]),
            [(1, 10)]
        );

        // The group has had no members in between.
        assert_eq!(record(progress, 90, &[(6, 30), (15, 30), (5, 5)]), []);
    }

    #[test]
    fn the_wait_at_a_transaction_marker_does_not_count() {
        let progress = &mut Progress::default();
        record(progress, 0, &[(5, 6)]);
        assert_eq!(record(progress, 10, &[(5, 6)]), [(0, 0)]);
        assert_eq!(record(progress, 20, &[(5, 8)]), []);
        assert_eq!(record(progress, 30, &[(5, 10)]), [(0, 20)]);
    }

    #[test]
    fn an_idle_night_at_a_marker_is_no_commit_interval() {
        let stall = Stall {
            offset: 5,
            end: 6,
            ..Stall::default()
        };
        assert_eq!(stall.waited_ms(36_000_000), MARKER_WAIT_MAX_MS);
    }

    #[test]
    fn the_number_of_stalls_is_limited() {
        let progress = &mut Progress::default();
        let offsets = vec![(0, i64::MAX); STALLS_MAX + 1];

        record(progress, 0, &offsets);
        assert_eq!(record(progress, 10, &offsets).len(), STALLS_MAX);
    }
}
