//! Facts about a group that only the brokers know. The Kafka protocol does not report them.

use std::collections::{HashMap, HashSet};

use ottla_activity::{Commit, Refetch};
use ottla_base::TopicPartition;

use super::verdict::CURRENT_MS;
use super::{PartitionView, Rebalances, Throttle, Trend};

/// Number of commits from which their interval is known. The start of a consumer and each rebalance
/// cause an early one.
const COMMITS_MIN: usize = 4;
/// With longer gaps between commits, the rates of the last minute mostly show when the group has
/// committed.
const FREQUENT_MS: i64 = 25_000;
/// A longer wait counts in full only if it has occurred twice, because a single one may have been a
/// hang.
const SINGLE_WAIT_MAX_MS: i64 = 300_000;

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
    pub refetches: HashMap<TopicPartition, Refetch>,
    /// Partitions whose first unread record has recently been behind an open transaction.
    pub held: HashSet<TopicPartition>,
}

impl BrokerFacts {
    /// Returns the longest time for which records have recently waited for a commit.
    pub(super) fn commit_interval_ms(&self) -> i64 {
        let commits = self.commits.iter().flatten();
        let mut waits_ms: Vec<i64> = commits.map(|commit| commit.waited_ms).collect();
        waits_ms.sort_unstable();
        let longest_ms = waits_ms.pop().unwrap_or(0).min(SINGLE_WAIT_MAX_MS);
        longest_ms.max(waits_ms.pop().unwrap_or(0))
    }

    /// Returns whether the coordinator observes the group, but does not know its commit interval
    /// yet.
    pub(super) fn is_learning(&self) -> bool {
        self.commits
            .as_ref()
            .is_some_and(|commits| commits.len() < COMMITS_MIN)
    }

    pub(super) fn is_fetched(&self, partition: &PartitionView) -> bool {
        self.fetch_lags.contains_key(&partition.topic)
    }

    /// Returns whether the group is observed, and has not committed frequently until now.
    pub(super) fn commits_rarely(&self, now_ms: i64) -> bool {
        let Some(commits) = &self.commits else {
            return false;
        };
        let latest = commits
            .iter()
            .rev()
            .take(COMMITS_MIN)
            .map(|commit| commit.sums.time_ms);
        let times_ms: Vec<i64> = [now_ms].into_iter().chain(latest).collect();
        let mut gaps_ms = times_ms
            .iter()
            .zip(times_ms.iter().skip(1))
            .map(|(later, earlier)| later.saturating_sub(*earlier));
        self.is_learning() || gaps_ms.any(|gap_ms| gap_ms > FREQUENT_MS)
    }

    /// Returns the rates between the first and the last of the known commits.
    pub(super) fn trend_of_commits(&self) -> Option<Trend> {
        let commits = self.commits.as_ref()?;
        let last = commits.last()?.sums;
        let earlier = commits.iter().rev().map(|commit| commit.sums);
        let first = earlier
            .take_while(|sums| {
                sums.partitions == last.partitions
                    && sums.committed <= last.committed
                    && sums.end <= last.end
            })
            .last()?;
        let period_ms = Some(last.time_ms.saturating_sub(first.time_ms))
            .filter(|period_ms| *period_ms >= CURRENT_MS)?;
        let rate =
            |now: i64, then: i64| now.saturating_sub(then) as f64 * 1000.0 / period_ms as f64;
        let (written_per_second, read_per_second) = (
            rate(last.end, first.end),
            rate(last.committed, first.committed),
        );
        // The lag in a sample includes the writes since the commit.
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
