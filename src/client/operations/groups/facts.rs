//! Facts about a group that only the brokers know. The Kafka protocol does not report them.
//!
//! Ottla's coordinators *sample* the offsets of their groups periodically. A `Commit` is a sample
//! in which the committed offsets have advanced. It has the sums of the committed offsets and of
//! the end offsets over the partitions, and the time for which unread records had waited for it.
//!
//! These facts distinguish a group that is stuck from one that merely commits rarely. `CURRENT_MS`
//! is the delay up to which a group counts as keeping up.

use std::collections::{HashMap, HashSet};

use ottla_activity::{Commit, Refetch};
use ottla_base::TopicPartition;

use super::verdict::CURRENT_MS;
use super::{PartitionView, Rebalances, Throttle, Trend};

/// Minimum number of commits that show the commit interval. The start of a consumer and each
/// rebalance cause an early commit.
const COMMITS_MIN: usize = 4;
/// Longest gap between commits that counts as frequent. With longer gaps, the rates of the last
/// minute depend more on the times of the commits than on the progress of the group.
const FREQUENT_MS: i64 = 25_000;
/// A longer wait counts in full only if it has occurred twice, because a single one may have been a
/// hang.
const SINGLE_WAIT_MAX_MS: i64 = 300_000;

/// The observations of Ottla's brokers about one group. The default has no observations, as for a
/// cluster of Apache Kafka.
#[derive(Clone, Debug, Default)]
pub struct BrokerFacts {
    pub rebalances: Option<Rebalances>,
    /// Set if the brokers currently throttle a member.
    pub throttle: Option<Throttle>,
    /// The latest commits, the oldest first. `None` if the coordinator has not reported its
    /// observations.
    pub commits: Option<Vec<Commit>>,
    /// The topics that the consumers have recently fetched from, each with the largest distance
    /// from the log end.
    pub fetch_lags: HashMap<String, u64>,
    /// Whether a topic without an entry in `fetch_lags` is known not to be fetched.
    pub has_all_fetches: bool,
    /// The partitions in which a consumer fetches the same offset repeatedly.
    pub refetches: HashMap<TopicPartition, Refetch>,
    /// Partitions whose first unread record has recently been behind an open transaction.
    pub held: HashSet<TopicPartition>,
}

impl BrokerFacts {
    /// Estimates the commit interval as the longest time for which records have recently waited for
    /// a commit. The longest wait is capped at `SINGLE_WAIT_MAX_MS`, but the second longest is not.
    /// Waits of 1 and 20 minutes thus give 5 minutes, and waits of 18 and 20 minutes give 18.
    pub(super) fn commit_interval_ms(&self) -> i64 {
        let commits = self.commits.iter().flatten();
        let mut waits_ms: Vec<i64> = commits.map(|commit| commit.waited_ms).collect();
        waits_ms.sort_unstable();

        let longest_ms = waits_ms.pop().unwrap_or(0);
        let second_longest_ms = waits_ms.pop().unwrap_or(0);
        longest_ms.min(SINGLE_WAIT_MAX_MS).max(second_longest_ms)
    }

    /// Returns whether the coordinator observes the group, but does not know its commit interval
    /// yet.
    pub(super) fn is_learning(&self) -> bool {
        self.commits
            .as_ref()
            .is_some_and(|commits| commits.len() < COMMITS_MIN)
    }

    /// Returns whether the consumers have recently fetched from the topic of a partition.
    pub(super) fn is_fetched(&self, partition: &PartitionView) -> bool {
        self.fetch_lags.contains_key(&partition.topic)
    }

    /// Returns whether the group is observed, and has not committed frequently until now: it has
    /// too few commits, or a gap between its latest commits or since the last one exceeds
    /// `FREQUENT_MS`.
    pub(super) fn commits_rarely(&self, now_ms: i64) -> bool {
        let Some(commits) = &self.commits else {
            return false;
        };
        if self.is_learning() {
            return true;
        }

        let mut later_ms = now_ms;
        for commit in commits.iter().rev().take(COMMITS_MIN) {
            let time_ms = commit.sums.time_ms;
            if later_ms.saturating_sub(time_ms) > FREQUENT_MS {
                return true;
            }
            later_ms = time_ms;
        }
        false
    }

    /// Returns the rates between the first and the last of the known commits, or `None` if they
    /// span too little time to be meaningful.
    pub(super) fn trend_of_commits(&self) -> Option<Trend> {
        let commits = self.commits.as_ref()?;
        let last = commits.last()?.sums;

        // Sums from before a change of the partitions or a reset of the offsets are not comparable.
        let first = commits
            .iter()
            .rev()
            .map(|commit| commit.sums)
            .take_while(|sums| {
                sums.partitions == last.partitions
                    && sums.committed <= last.committed
                    && sums.end <= last.end
            })
            .last()?;
        let period_ms = last.time_ms.saturating_sub(first.time_ms);
        if period_ms < CURRENT_MS {
            return None;
        }

        let rate =
            |now: i64, then: i64| now.saturating_sub(then) as f64 * 1000.0 / period_ms as f64;
        let written_per_second = rate(last.end, first.end);
        let read_per_second = rate(last.committed, first.committed);

        // The coordinator samples some time after a commit, so the lag in a sample includes the
        // writes since that commit. A change of the lag by less than the writes of `CURRENT_MS` can
        // be due to this timing alone, and counts as no change.
        let noise = written_per_second * CURRENT_MS as f64 / period_ms as f64;
        let change = written_per_second - read_per_second;
        Some(Trend {
            period_ms,
            written_per_second,
            read_per_second,
            lag_change_per_second: if change.abs() > noise { change } else { 0.0 },
        })
    }
}
