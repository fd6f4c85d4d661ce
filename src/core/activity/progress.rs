//! Recent progress of groups, from which clients derive rates and the delay of unread records.
//!
//! The coordinator samples the members of a group, and the committed offset and the high watermark
//! of each partition. A partition with lag has a *backlog*, which records when the group last
//! caught up. Timestamps of records cannot show that, because they may be much older than the
//! write.
//!
//! The time series in `history` cannot serve this purpose: they cover fewer groups, and their sums
//! hide one stuck partition among others that advance.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use serde::{Deserialize, Serialize};

use crate::{Departure, Membership, NAME_BYTES_MAX, SAMPLE_INTERVAL_MS};

const GROUPS_MAX: usize = 1_000;
/// Maximum number of backlogs over all groups.
const BACKLOGS_MAX: usize = 10_000;
/// The sums cover a little more than a minute, and the lags 10 minutes.
const SUMS_MAX: usize = 8;
const LAGS_MAX: usize = 60;
const DEPARTURES_MAX: usize = 2;
const FORMER_TOPICS_MAX: usize = 32;
/// After a longer gap between two samples, it is unknown whether the group had members in between.
const SAMPLE_GAP_MAX_MS: i64 = 3 * SAMPLE_INTERVAL_MS;

/// Progress of one group. The lists start with the oldest entry.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct GroupProgress {
    pub group: String,
    pub first_sampled_ms: i64,
    pub sampled_ms: i64,
    pub sums: VecDeque<OffsetSums>,
    /// Lag in records.
    pub lags: VecDeque<i64>,

    /// The partitions with lag, without those of `former_topics`.
    pub backlogs: Vec<Backlog>,
    /// Whether partitions with lag are missing from `backlogs` because the table is full.
    pub is_truncated: bool,

    pub has_members: bool,
    /// That of the current members, or else of the last ones.
    pub rebalance_timeout_ms: Option<i32>,
    /// Topics with committed offsets that these members do not subscribe to.
    pub former_topics: BTreeSet<String>,
    /// Whether the subscription of these members is known, so that `former_topics` is complete.
    pub knows_subscription: bool,

    /// Time with members and with lag since a committed offset has last changed.
    pub stalled_ms: i64,
    /// The latest departures since a committed offset has last changed.
    pub departures: VecDeque<Departure>,
    /// Changes with each commit of a new offset. Unlike `sums`, it covers offline partitions.
    #[serde(skip)]
    committed_sum: i64,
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

/// A partition in which a group has lag.
///
/// As for a follower in the ISR, the group has caught up to an earlier time once it reaches the end
/// offset of that time. Records behind an open transaction do not count as written yet.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backlog {
    pub topic: String,
    pub partition: i32,
    /// The committed offset.
    pub offset: i64,
    /// Time of the first sample with this offset and with lag.
    pub since_ms: i64,
    /// Time of the last sample in which at most one offset after `offset` was readable. That one
    /// may be a transaction marker, which consumers neither receive nor commit.
    pub marker_ms: Option<i64>,

    /// The group has read all records that were readable at this time. `None` if that has not
    /// happened since its first sample.
    pub caught_up_ms: Option<i64>,
    /// When the group reaches this offset, `target_ms` becomes its `caught_up_ms`.
    pub target: i64,
    pub target_ms: i64,
}

/// Committed offset and end offsets of a partition.
#[derive(Clone, Copy, Debug)]
pub struct Position<'a> {
    pub topic: &'a str,
    pub partition: i32,
    pub offset: i64,
    /// High watermark. `None` if the leader has not reported it.
    pub end: Option<i64>,
    /// Last stable offset, if it is known.
    pub stable: Option<i64>,
}

/// Progress of the groups that a broker coordinates.
#[derive(Debug, Default)]
pub struct Progress {
    groups: BTreeMap<String, GroupProgress>,
    /// Number of backlogs over all groups.
    backlog_count: usize,
}

impl Progress {
    /// Removes the groups that `keep` rejects.
    pub fn retain(&mut self, keep: impl Fn(&str) -> bool) {
        self.groups.retain(|group, _| keep(group));
        self.backlog_count = self.groups.values().map(|group| group.backlogs.len()).sum();
    }

    /// Adds a sample of a group. Ignores a new group if the table is full of groups with members.
    pub fn record(
        &mut self,
        group: &str,
        membership: &Membership,
        positions: &[Position<'_>],
        now_ms: i64,
    ) {
        if !self.contains(group) && (group.len() > NAME_BYTES_MAX || !self.make_room()) {
            return;
        }

        let progress = self
            .groups
            .entry(group.to_owned())
            .or_insert_with(|| GroupProgress::new(group, now_ms));

        // The group can have as many backlogs as the other groups leave room for.
        self.backlog_count -= progress.backlogs.len();
        let backlogs_max = BACKLOGS_MAX - self.backlog_count;
        progress.add_sample(membership, positions, backlogs_max, now_ms);
        self.backlog_count += progress.backlogs.len();
    }

    pub fn contains(&self, group: &str) -> bool {
        self.groups.contains_key(group)
    }

    /// Returns the groups that had members in their latest sample.
    pub fn groups_with_members(&self) -> impl Iterator<Item = &str> {
        let groups = self.groups.values().filter(|group| group.has_members);
        groups.map(|progress| progress.group.as_str())
    }

    /// Returns the topic, the partition and the committed offset of each backlog of a group.
    pub fn lagging(&self, group: &str) -> BTreeSet<(&str, i32, i64)> {
        let progress = self.groups.get(group).into_iter();
        progress
            .flat_map(|progress| &progress.backlogs)
            .map(|backlog| (backlog.topic.as_str(), backlog.partition, backlog.offset))
            .collect()
    }

    /// Returns the progress of all groups, or of `only` one.
    pub fn latest(&self, only: Option<&str>) -> Vec<GroupProgress> {
        self.groups
            .values()
            .filter(|progress| only.is_none_or(|group| progress.group == group))
            .cloned()
            .collect()
    }

    /// Returns whether another group fits. A full table drops its oldest group without members,
    /// preferably one without lag.
    fn make_room(&mut self) -> bool {
        if self.groups.len() < GROUPS_MAX {
            return true;
        }

        let empty_groups = self.groups.values().filter(|group| !group.has_members);
        let oldest =
            empty_groups.min_by_key(|group| (!group.backlogs.is_empty(), group.sampled_ms));
        let Some(oldest) = oldest.map(|progress| progress.group.clone()) else {
            return false;
        };

        self.retain(|group| group != oldest);
        true
    }
}

impl GroupProgress {
    fn new(group: &str, now_ms: i64) -> Self {
        Self {
            group: group.to_owned(),
            first_sampled_ms: now_ms,
            ..Self::default()
        }
    }

    fn add_sample(
        &mut self,
        membership: &Membership,
        positions: &[Position<'_>],
        backlogs_max: usize,
        now_ms: i64,
    ) {
        self.update_stall(membership, positions, now_ms);
        self.update_members(membership, positions);

        let mut subscribed = positions.to_vec();
        subscribed.retain(|position| !self.former_topics.contains(position.topic));
        self.add_sums(&subscribed, now_ms);
        self.update_backlogs(&subscribed, backlogs_max, now_ms);

        self.sampled_ms = now_ms;
    }

    /// Updates `stalled_ms` and `departures`. The other fields must still have the previous sample.
    fn update_stall(&mut self, membership: &Membership, positions: &[Position<'_>], now_ms: i64) {
        let offsets = positions.iter().map(|position| position.offset);
        let committed_sum = offsets.fold(0, i64::wrapping_add);
        let has_advanced = committed_sum != self.committed_sum;
        self.committed_sum = committed_sum;

        if has_advanced {
            self.departures.clear();
        }
        if let Some(departure) = &membership.departure
            && departure.time_ms > self.sampled_ms
            && self.departures.back() != Some(departure)
        {
            push_limited(&mut self.departures, departure.clone(), DEPARTURES_MAX);
        }

        if has_advanced || self.backlogs.is_empty() {
            self.stalled_ms = 0;
        } else if self.has_members {
            self.stalled_ms += (now_ms - self.sampled_ms).clamp(0, SAMPLE_GAP_MAX_MS);
        }
    }

    /// Copies the facts about the members. An empty group keeps those of its last members.
    fn update_members(&mut self, membership: &Membership, positions: &[Position<'_>]) {
        self.has_members = membership.has_members;
        if !membership.has_members {
            return;
        }

        self.rebalance_timeout_ms = membership.rebalance_timeout_ms;
        if let Some(subscribed) = &membership.topics {
            self.knows_subscription = true;
            let topics: BTreeSet<&str> = positions.iter().map(|position| position.topic).collect();
            let former = topics
                .into_iter()
                .filter(|topic| !subscribed.contains(*topic));
            self.former_topics = former.take(FORMER_TOPICS_MAX).map(str::to_owned).collect();
        }
    }

    fn add_sums(&mut self, positions: &[Position<'_>], time_ms: i64) {
        // The rates and the chart need samples at regular intervals.
        if time_ms - self.sampled_ms > SAMPLE_GAP_MAX_MS {
            self.sums.clear();
            self.lags.clear();
        }

        let mut sums = OffsetSums {
            time_ms,
            ..OffsetSums::default()
        };
        for position in positions {
            let Some(end) = position.end else { continue };
            sums.partitions += 1;
            sums.committed = sums.committed.saturating_add(position.offset.min(end));
            sums.end = sums.end.saturating_add(end);
        }

        if sums.partitions > 0 {
            let lag = sums.end.saturating_sub(sums.committed);
            push_limited(&mut self.sums, sums, SUMS_MAX);
            push_limited(&mut self.lags, lag, LAGS_MAX);
        }
    }

    /// Continues or starts a backlog for each partition with lag, and drops the other backlogs.
    fn update_backlogs(&mut self, positions: &[Position<'_>], backlogs_max: usize, now_ms: i64) {
        let earlier: BTreeMap<(&str, i32), &Backlog> = self
            .backlogs
            .iter()
            .map(|backlog| ((backlog.topic.as_str(), backlog.partition), backlog))
            .collect();

        // A partition without a backlog had no lag in the previous sample, if that was complete.
        let has_complete_sample = self.first_sampled_ms < now_ms && !self.is_truncated;
        let caught_up_ms = has_complete_sample.then_some(self.sampled_ms);

        let mut backlogs = Vec::new();
        for position in positions {
            let earlier = earlier.get(&(position.topic, position.partition)).copied();
            match position.end {
                Some(end) if position.offset >= end => {}
                Some(end) => {
                    let mut backlog = match earlier {
                        Some(earlier) => earlier.clone(),
                        None => Backlog::new(position, end, caught_up_ms, now_ms),
                    };
                    backlog.update(position, end, now_ms);
                    backlogs.push(backlog);
                }
                // An election must not make the group look as if it had caught up.
                None => backlogs.extend(earlier.cloned()),
            }
        }

        self.is_truncated = backlogs.len() > backlogs_max;
        backlogs.truncate(backlogs_max);
        backlogs.shrink_to_fit();
        self.backlogs = backlogs;
    }
}

impl Backlog {
    fn new(position: &Position<'_>, end: i64, caught_up_ms: Option<i64>, now_ms: i64) -> Self {
        Self {
            topic: position.topic.to_owned(),
            partition: position.partition,
            offset: position.offset,
            since_ms: now_ms,
            marker_ms: None,
            caught_up_ms,
            target: end,
            target_ms: now_ms,
        }
    }

    fn update(&mut self, position: &Position<'_>, end: i64, now_ms: i64) {
        // A group that is past the last stable offset reads uncommitted records.
        let stable = position.stable.filter(|stable| position.offset <= *stable);
        let readable_end = stable.unwrap_or(end).min(end);

        if position.offset != self.offset {
            self.offset = position.offset;
            self.since_ms = now_ms;
            self.marker_ms = None;
        }
        if readable_end <= self.offset.saturating_add(1) {
            self.marker_ms = Some(now_ms);
        }

        let has_reached_target = self.offset >= self.target;
        if has_reached_target {
            self.caught_up_ms = Some(self.target_ms);
        }
        // Without new readable records, the target is also valid for the present time.
        if has_reached_target || readable_end <= self.target {
            self.target = readable_end;
            self.target_ms = now_ms;
        }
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

    fn with_members() -> Membership {
        Membership {
            has_members: true,
            ..Membership::default()
        }
    }

    /// Records the committed offset and the end of each partition.
    fn record(
        progress: &mut Progress,
        time_s: i64,
        offsets: &[(i64, Option<i64>)],
    ) -> GroupProgress {
        let position = |(partition, &(offset, end))| Position {
            topic: "t",
            partition,
            offset,
            end,
            stable: None,
        };
        let positions = Vec::from_iter((0..).zip(offsets).map(position));

        progress.record("g", &with_members(), &positions, time_s * 1000);
        progress.latest(Some("g")).remove(0)
    }

    #[test]
    fn a_group_has_caught_up_when_it_reaches_an_earlier_end() {
        let progress = &mut Progress::default();
        let mut caught_up_s = |time_s, offset, end| {
            let group = record(progress, time_s, &[(offset, end)]);
            group.backlogs[0].caught_up_ms.map(|time_ms| time_ms / 1000)
        };

        assert_eq!(caught_up_s(10, 5, Some(9)), None);
        assert_eq!(caught_up_s(20, 8, Some(20)), None);
        assert_eq!(caught_up_s(30, 9, Some(30)), Some(10));
        // The partition has no leader.
        assert_eq!(caught_up_s(40, 20, None), Some(10));
        assert_eq!(caught_up_s(50, 29, Some(50)), Some(10));
        assert_eq!(caught_up_s(60, 45, Some(60)), Some(30));
    }

    #[test]
    fn the_number_of_backlogs_is_limited() {
        let progress = &mut Progress::default();
        let offsets = vec![(0, Some(i64::MAX)); BACKLOGS_MAX + 1];

        let group = record(progress, 10, &offsets);
        assert_eq!(group.backlogs.len(), BACKLOGS_MAX);
        assert!(group.is_truncated);
    }

    #[test]
    fn short_lived_groups_displace_neither_members_nor_lag() {
        let progress = &mut Progress::default();
        let lagging = Position {
            topic: "t",
            partition: 0,
            offset: 0,
            end: Some(9),
            stable: None,
        };
        progress.record("running", &with_members(), &[], 0);
        progress.record("crashed", &Membership::default(), &[lagging], 0);

        for time_ms in 1..3000 {
            progress.record(&time_ms.to_string(), &Membership::default(), &[], time_ms);
        }

        assert_eq!(progress.latest(None).len(), GROUPS_MAX);
        assert!(["running", "crashed", "2999"].map(|id| progress.contains(id)) == [true; 3]);
    }
}
