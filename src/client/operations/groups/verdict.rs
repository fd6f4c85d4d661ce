//! Verdict of a group: whether it keeps up with its topics, and if not, why. Sends no requests and
//! reads no clock.
//!
//! [`diagnose`] combines the current [`GroupView`], earlier [`Sample`]s and the [`BrokerFacts`].
//! Several verdicts can apply at once, so the order of the checks in `Evidence::verdict` and
//! `Evidence::progress` is their precedence.
//!
//! A sample has the offsets of the group at an earlier time, and a *trend* has the rates of writes
//! and reads since then. The facts are commits, fetches and rebalances that only Ottla's brokers
//! report.
//!
//! The checks use these terms for a partition with lag:
//!
//! - *behind*: it has unread records that were written more than `CURRENT_MS` ago.
//! - *held*: an open transaction hides its first unread record, or has recently done so.
//! - *late*: it is not held, and its first unread record is older than `LATE_MS` or of unknown age.
//! - *stalled*: it has readable records, and its committed offset does not advance.
//! - *overdue*: it has been stalled for much longer than the group usually takes to commit.
//!
//! A group is *learning* while its coordinator has seen too few commits to know the commit
//! interval. Stalls then have longer limits.

use std::collections::{BTreeSet, HashMap};

use ottla_client::GroupState;
use serde::Serialize;

use super::explanation::explanation;
use super::samples::History;
use super::{BrokerFacts, GroupView, OpenTransaction, PartitionView, Sample, Trend};
use crate::transactions::HANGING_AGE_MIN;

/// A group is current if its unread records are at most this old. Most consumers commit only every
/// 5 s.
pub(super) const CURRENT_MS: i64 = 15_000;
/// A partition is stuck after this time without commit progress, or after this many commit
/// intervals if that is longer.
const STUCK_MS: i64 = 60_000;
const STUCK_INTERVALS: i64 = 3;
/// Replaces [`STUCK_MS`] while the commit interval is unknown. It is the default of
/// `max.poll.interval.ms`.
const POLL_INTERVAL_MS: i64 = 300_000;
/// Time for which consumers with an unknown commit interval may fetch without a commit.
const UNCOMMITTED_MS: i64 = 900_000;
/// A growing or skewed lag is a problem from this age on. Bursts and leader changes cause shorter
/// delays.
const LATE_MS: i64 = 60_000;
/// A member's backlog in one partition explains its stall in another, unless the lag of the stalled
/// partition exceeds the backlog by more than this factor.
const BACKLOG_FACTOR: i64 = 10;
/// A group is skewed if one partition has at least this share of the lag, and at least this lag.
const SKEWED_PERCENT: i64 = 75;
const SKEWED_LAG_MIN: i64 = 100;
/// Minimum number of recent rebalances that count as the cause of a problem.
const FREQUENT_REBALANCES: usize = 3;

/// Behaviour of the consumers of a stuck group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "json-schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum StallCause {
    /// A consumer retries the record, or crashes and starts again.
    Refetching,
    /// The consumers fetch from the topic. A client can prefetch while its application hangs.
    NotCommitting,
    NotFetching,
    Unknown,
}

/// Rebalances of a group within the last few minutes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "json-schema", derive(schemars::JsonSchema))]
pub struct Rebalances {
    pub count: usize,
    /// Period that `count` covers.
    pub period_ms: i64,
    pub last_reason: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "json-schema", derive(schemars::JsonSchema))]
pub struct Throttle {
    /// The throttled client, such as `User:alice with client id billing`. Brokers do not record
    /// which quota it has exceeded.
    pub entity: String,
}

/// State of a group with its evidence.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "json-schema", derive(schemars::JsonSchema))]
#[serde(tag = "verdict", rename_all = "snake_case")]
pub enum Verdict {
    NoMembers,
    /// A rebalance is in progress, or a group that does not keep up has had at least three
    /// recently.
    Rebalancing {
        /// `None` for a single rebalance, which is no problem.
        rebalances: Option<Rebalances>,
    },
    /// The group has waited for more than 15 s at an open transaction.
    Waiting {
        topic: String,
        partition: i32,
        transaction: OpenTransaction,
    },
    /// The group has waited for 15 minutes at a transaction that no coordinator is known to end.
    Blocked {
        topic: String,
        partition: i32,
        transaction: OpenTransaction,
    },
    /// The group is not current, and the brokers throttle a member.
    Throttled {
        throttle: Throttle,
    },
    /// A consumer fetches the same record repeatedly. Or partitions with unread records have had no
    /// commit progress for much longer than usual, and their members are not busy with other
    /// partitions. The fields describe the longest stall.
    Stuck {
        topic: String,
        partition: i32,
        /// Offset of the refetched or the first unread record, or the committed offset if that is
        /// unknown.
        offset: i64,
        member: Option<String>,
        stalled_ms: i64,
        stuck_partitions: usize,
        cause: StallCause,
    },
    /// The consumers fetch near the log end, and commit rarely.
    Reading {
        uncommitted_ms: i64,
    },
    /// The consumers have fetched for 15 minutes without a commit, and their commit interval is
    /// unknown.
    NotCommitting {
        uncommitted_ms: i64,
    },
    /// The group does not catch up, and one of several partitions has at least 75 % of the lag.
    Skewed {
        topic: String,
        partition: i32,
        member: Option<String>,
        lag_percent: i64,
    },
    /// The group reads less than is written. [`Diagnosis::trend`] has the rates.
    FallingBehind,
    /// The group reads more than is written.
    CatchingUp,
    /// The group is not current. The lag is constant, or the samples do not suffice for another
    /// verdict.
    Behind,
    /// The group has no committed offsets, one of them is after the log end, or a leader has not
    /// returned an end offset.
    Unknown,
    /// No unread record is older than 15 s.
    Current,
}

/// Result of [`diagnose`].
#[derive(Clone, Debug, PartialEq, Serialize)]
#[cfg_attr(feature = "json-schema", derive(schemars::JsonSchema))]
pub struct Diagnosis {
    #[serde(flatten)]
    pub verdict: Verdict,
    /// The evidence as one sentence. It can contain names that clients have chosen.
    pub explanation: String,
    /// Sum over the partitions whose lag is known.
    pub known_lag: Option<i64>,
    /// Number of partitions whose lag is unknown. The verdict does not cover them.
    pub unknown_partitions: usize,
    /// `None` unless the samples span 15 s.
    pub trend: Option<Trend>,
    /// Time until the lag is 0 at the rates of `trend`. `None` unless the lag shrinks.
    pub catch_up_ms: Option<i64>,
}

impl Verdict {
    /// Returns the name for people, such as `falling behind`.
    pub fn name(&self) -> &'static str {
        match self {
            Self::NoMembers => "no members",
            Self::Rebalancing { .. } => "rebalancing",
            Self::Blocked { .. } => "blocked",
            Self::Throttled { .. } => "throttled",
            Self::Stuck { .. } => "stuck",
            Self::Skewed { .. } => "skewed",
            Self::FallingBehind => "falling behind",
            Self::Waiting { .. } => "waiting",
            Self::Reading { .. } => "reading",
            Self::NotCommitting { .. } => "not committing",
            Self::CatchingUp => "catching up",
            Self::Behind => "behind",
            Self::Unknown => "unknown",
            Self::Current => "current",
        }
    }
}

/// Returns the verdict of a group. `samples` are earlier samples of the same group, oldest first;
/// there may be none.
///
/// Call [`add_time_lag`](super::add_time_lag) first. Otherwise, transaction markers count as lag,
/// and open transactions are not detected.
pub fn diagnose(group: &GroupView, samples: &[Sample], facts: &BrokerFacts) -> Diagnosis {
    let history = History::new(group, samples);
    let evidence = Evidence::new(group, &history, facts);
    let verdict = evidence.verdict();
    let known_lag = group.known_lag();

    // `evidence.trend` may be measured between past commits. For a group that has stopped
    // advancing, only the samples show the current rates.
    let trend = match verdict {
        Verdict::Stuck { .. } | Verdict::Blocked { .. } | Verdict::Waiting { .. } => {
            history.trend()
        }
        Verdict::Current => evidence.trend.or_else(|| history.trend()),
        _ => evidence.trend,
    };
    let catch_up_ms = match (known_lag, trend) {
        (Some(lag), Some(trend)) if trend.lag_change_per_second < 0.0 => {
            Some((lag as f64 * 1000.0 / -trend.lag_change_per_second) as i64)
        }
        _ => None,
    };

    let unknown_partitions = group
        .partitions
        .iter()
        .filter(|partition| partition.lag.is_none())
        .count();
    let mut diagnosis = Diagnosis {
        verdict,
        explanation: String::new(),
        known_lag,
        unknown_partitions,
        trend,
        catch_up_ms,
    };
    diagnosis.explanation = explanation(group, &diagnosis);
    diagnosis
}

/// A partition whose consumer makes no progress.
#[derive(Clone, Copy)]
struct Stall<'a> {
    partition: &'a PartitionView,
    duration_ms: i64,
}

/// The inputs of a verdict.
struct Evidence<'a> {
    group: &'a GroupView,
    history: &'a History<'a>,
    facts: &'a BrokerFacts,
    trend: Option<Trend>,
    /// The partitions with lag, without those of topics that the group has stopped subscribing to.
    lagging: Vec<&'a PartitionView>,
}

impl<'a> Evidence<'a> {
    fn new(group: &'a GroupView, history: &'a History<'a>, facts: &'a BrokerFacts) -> Self {
        let unassigned = unassigned_topics(group);
        let lagging = group.partitions.iter().filter(|partition| {
            partition.has_lag() && !unassigned.contains(partition.topic.as_str())
        });
        let trend = if facts.commits_rarely(group.time_ms) {
            facts.trend_of_commits()
        } else {
            history.trend()
        };

        Self {
            group,
            history,
            facts,
            trend,
            lagging: lagging.collect(),
        }
    }

    fn verdict(&self) -> Verdict {
        // A consumer that crashes on a record also causes rebalances, and leaves the group empty.
        if let Some(stuck) = self.refetching() {
            return stuck;
        }

        let progress = self.progress();
        if matches!(progress, Verdict::Blocked { .. }) {
            return progress;
        }
        if self.group.members.is_empty() {
            return Verdict::NoMembers;
        }

        let is_problem = matches!(
            progress,
            Verdict::Stuck { .. }
                | Verdict::NotCommitting { .. }
                | Verdict::Skewed { .. }
                | Verdict::FallingBehind
        );
        if let Some(recent) = &self.facts.rebalances
            && recent.count >= FREQUENT_REBALANCES
            && (is_problem || self.lacks_commits(&progress))
        {
            let rebalances = Some(recent.clone());
            return Verdict::Rebalancing { rebalances };
        }

        // A single rebalance must not hide a problem.
        if is_rebalancing(GroupState::parse(self.group.state)) && !is_problem {
            return Verdict::Rebalancing { rebalances: None };
        }
        progress
    }

    /// Returns whether the group fails to commit, although the verdict `progress` reports no
    /// problem. Either a stall exceeds the usual commit interval but not yet the longer limit of a
    /// learning group, or the group has no known lag at all although its topics have records.
    fn lacks_commits(&self, progress: &Verdict) -> bool {
        match progress {
            Verdict::Behind | Verdict::Reading { .. } => self
                .behind()
                .any(|partition| self.stalled_ms(partition) >= self.usual_stall_max_ms()),
            Verdict::Unknown => {
                let has_records = |partition: &PartitionView| partition.end > Some(0);
                self.group.known_lag().is_none() && self.group.partitions.iter().any(has_records)
            }
            _ => false,
        }
    }

    /// Returns the verdict without regard to rebalances.
    fn progress(&self) -> Verdict {
        let is_blocked = |wait: &Verdict| matches!(wait, Verdict::Blocked { .. });
        if let Some(blocked) = self.transaction_waits().find(is_blocked) {
            return blocked;
        }

        // A quota can cause a stall, so it takes precedence.
        if let Some(stuck) = self.stuck() {
            return self.throttled().unwrap_or(stuck);
        }

        if self.behind().next().is_none() {
            return self.verdict_without_delay();
        }

        // Short transactions and rare commits explain a lag without being a problem.
        let is_late = self.behind().any(|partition| self.is_late(partition));
        if !is_late && let Some(waiting) = self.transaction_waits().next() {
            return waiting;
        }
        if let Some(reading) = self.reading() {
            return reading;
        }

        self.throttled()
            .unwrap_or_else(|| self.verdict_from_trend(is_late))
    }

    /// Returns the verdict of a group in which no partition is behind.
    fn verdict_without_delay(&self) -> Verdict {
        let is_unknown =
            |partition: &PartitionView| has_unknown_end(partition) || is_past_end(partition);
        if self.group.known_lag().is_none() || self.group.partitions.iter().any(is_unknown) {
            return Verdict::Unknown;
        }

        // `lagging` omits the topics that no member reads.
        if unassigned_topics(self.group).is_empty() {
            Verdict::Current
        } else {
            Verdict::Behind
        }
    }

    /// Returns the verdict of a group that is behind without a specific cause. `is_late` is whether
    /// one of its partitions is late.
    fn verdict_from_trend(&self, is_late: bool) -> Verdict {
        if let Some(trend) = self.trend {
            if trend.lag_change_per_second < 0.0 {
                return Verdict::CatchingUp;
            }

            // Replayed records have old timestamps, so the lag must also exceed the writes between
            // two commits.
            let recent_writes = (trend.written_per_second * CURRENT_MS as f64 / 1000.0) as i64;
            let has_backlog = self.group.known_lag() > Some(recent_writes);
            if is_late && has_backlog && trend.lag_change_per_second > 0.0 {
                return self.skewed().unwrap_or(Verdict::FallingBehind);
            }
        }

        // With rare commits, the lag of a partition mostly shows when it was last committed, so an
        // uneven lag is no evidence of skew.
        if is_late && !self.facts.commits_rarely(self.group.time_ms) {
            return self.skewed().unwrap_or(Verdict::Behind);
        }
        Verdict::Behind
    }

    fn throttled(&self) -> Option<Verdict> {
        let throttle = self.facts.throttle.clone()?;
        Some(Verdict::Throttled { throttle })
    }

    /// Returns the partitions that are not current.
    fn behind(&self) -> impl Iterator<Item = &'a PartitionView> {
        self.lagging
            .iter()
            .copied()
            .filter(|partition| !self.history.is_recent(partition, CURRENT_MS))
    }

    fn is_held(&self, partition: &PartitionView) -> bool {
        partition.open_transaction.is_some() || self.facts.held.contains(&partition.name())
    }

    fn is_late(&self, partition: &PartitionView) -> bool {
        !self.is_held(partition) && partition.time_lag_ms.is_none_or(|age_ms| age_ms > LATE_MS)
    }

    /// Returns for how long a partition has had readable records without commit progress.
    fn stalled_ms(&self, partition: &PartitionView) -> i64 {
        if self.is_held(partition) {
            return 0;
        }
        partition
            .stalled_ms
            .or_else(|| self.history.stalled_ms(partition))
            .unwrap_or(0)
    }

    /// Returns the longest stall that the commit interval of the group explains.
    fn usual_stall_max_ms(&self) -> i64 {
        self.facts
            .commit_interval_ms()
            .saturating_mul(STUCK_INTERVALS)
            .max(STUCK_MS)
    }

    /// Returns whether a stall exceeds both a fixed limit and the usual stall of the group. The
    /// fixed limit is longer while the group is learning, because it may simply commit rarely, and
    /// longest if its consumers are seen to fetch.
    fn is_overdue(&self, partition: &PartitionView) -> bool {
        let limit_ms = match (self.facts.is_learning(), self.facts.is_fetched(partition)) {
            (true, true) => UNCOMMITTED_MS,
            (true, false) => POLL_INTERVAL_MS,
            (false, _) => STUCK_MS,
        };
        self.stalled_ms(partition) >= limit_ms.max(self.usual_stall_max_ms())
    }

    /// Returns [`Verdict::Stuck`] if a consumer has fetched the same unread record for too long.
    fn refetching(&self) -> Option<Verdict> {
        let refetched: Vec<(Stall<'a>, i64)> = self
            .group
            .partitions
            .iter()
            .filter_map(|partition| self.refetch_stall(partition))
            .collect();

        let &(longest, offset) = refetched
            .iter()
            .max_by_key(|(stall, _)| stall.duration_ms)?;
        Some(longest.verdict(offset, refetched.len(), StallCause::Refetching))
    }

    /// Returns the stall of a partition that is fetched repeatedly, with the offset to report.
    fn refetch_stall(&self, partition: &'a PartitionView) -> Option<(Stall<'a>, i64)> {
        let refetch = self.facts.refetches.get(&partition.name())?;
        let is_unread = partition
            .offset
            .is_none_or(|offset| offset <= refetch.offset && partition.has_lag());
        if !is_unread || self.is_held(partition) {
            return None;
        }

        let next_offset = partition.first_unread.or(partition.offset);
        let (offset, limit_ms) = match next_offset {
            // The consumer fetches the first unread record.
            Some(next_offset) if next_offset >= refetch.offset => (next_offset, CURRENT_MS),
            // The consumer is ahead of its committed offset, or the group has none.
            _ => (refetch.offset, STUCK_MS),
        };

        // Some consumers delay records on purpose, by fetching each one again until it is due. They
        // do so for about one commit interval, so only a much longer time indicates a failure.
        let usual_ms = self.facts.commit_interval_ms().saturating_mul(2);
        let refetched_ms = refetch.last_ms.saturating_sub(refetch.first_ms);
        if refetched_ms < limit_ms.max(usual_ms) {
            return None;
        }

        let duration_ms = self.stalled_ms(partition).max(refetched_ms);
        Some((
            Stall {
                partition,
                duration_ms,
            },
            offset,
        ))
    }

    /// Returns the verdict of each partition that waits at an open transaction.
    fn transaction_waits(&self) -> impl Iterator<Item = Verdict> {
        self.lagging
            .iter()
            .filter_map(|partition| self.wait_at_transaction(partition))
    }

    /// Returns [`Verdict::Waiting`] or [`Verdict::Blocked`] if an open transaction has delayed a
    /// partition for more than [`CURRENT_MS`].
    fn wait_at_transaction(&self, view: &PartitionView) -> Option<Verdict> {
        let transaction = view.open_transaction.clone()?;
        let stalled_ms = self.history.stalled_ms(view);
        // `None` is less than any duration, so one known value suffices.
        let waited_ms = stalled_ms.max(view.time_lag_ms)?;
        if waited_ms <= CURRENT_MS || self.history.is_recent(view, CURRENT_MS) {
            return None;
        }

        let is_hanging = self.is_hanging(&transaction, waited_ms, stalled_ms);
        let topic = view.topic.clone();
        let partition = view.partition;
        if is_hanging {
            Some(Verdict::Blocked {
                topic,
                partition,
                transaction,
            })
        } else {
            Some(Verdict::Waiting {
                topic,
                partition,
                transaction,
            })
        }
    }

    /// Returns whether the group has waited too long at a transaction that no coordinator will end.
    /// `stalled_ms` is the part of the wait that the samples confirm.
    fn is_hanging(
        &self,
        transaction: &OpenTransaction,
        waited_ms: i64,
        stalled_ms: Option<i64>,
    ) -> bool {
        let hanging_ms = HANGING_AGE_MIN.as_millis() as i64;
        let is_stalled_beyond = |limit_ms: i64| stalled_ms.is_some_and(|ms| ms > limit_ms);

        match transaction.is_ongoing {
            // A coordinator will end the transaction.
            Some(true) => false,
            // No coordinator lists the transaction, but that is no proof: coordinators list only
            // the ids that the user may describe, and `waited_ms` can come from an old timestamp in
            // a new record. The samples must therefore confirm the wait. A group without members
            // has no samples. For such a group, it suffices that the user may read the brokers'
            // observations.
            Some(false) => {
                let is_unsampled = self.group.members.is_empty() && self.facts.commits.is_some();
                waited_ms > hanging_ms && (is_unsampled || is_stalled_beyond(CURRENT_MS))
            }
            // The state of the transaction is unknown, so the samples must show the whole wait.
            None => is_stalled_beyond(hanging_ms),
        }
    }

    /// Returns [`Verdict::Stuck`] or [`Verdict::NotCommitting`] if partitions are overdue.
    fn stuck(&self) -> Option<Verdict> {
        let stalls = self.unexplained_stalls();
        let longest = *stalls
            .iter()
            .max_by_key(|stall| (stall.duration_ms, stall.partition.lag))?;

        // Consumers that fetch and have an unknown commit interval may be working normally.
        let is_fetched = |stall: &Stall<'_>| self.facts.is_fetched(stall.partition);
        if self.facts.is_learning() && stalls.iter().all(is_fetched) {
            let uncommitted_ms = longest.duration_ms;
            return Some(Verdict::NotCommitting { uncommitted_ms });
        }

        let cause = if is_fetched(&longest) {
            StallCause::NotCommitting
        } else if self.facts.has_all_fetches {
            StallCause::NotFetching
        } else {
            StallCause::Unknown
        };
        let offset = longest
            .partition
            .first_unread
            .or(longest.partition.offset)?;
        Some(longest.verdict(offset, stalls.len(), cause))
    }

    /// Returns the overdue partitions, except those whose member is busy with the backlog of
    /// another partition.
    fn unexplained_stalls(&self) -> Vec<Stall<'a>> {
        let mut stalls = Vec::new();
        // For each member, the largest lag of a partition in which it works through a backlog.
        let mut backlogs: HashMap<&Option<String>, i64> = HashMap::new();

        for &partition in &self.lagging {
            let duration_ms = self.stalled_ms(partition);
            if self.is_overdue(partition) {
                stalls.push(Stall {
                    partition,
                    duration_ms,
                });
            } else if self.has_active_backlog(partition, duration_ms) {
                let backlog = backlogs.entry(&partition.member).or_default();
                *backlog = partition.lag.unwrap_or(0).max(*backlog);
            }
        }

        // A slow consumer processes all fetched records of one partition before it turns to the
        // next. Its other partitions have no commits in the meantime, although the consumer is
        // working. Such a stall counts only if its lag is far larger than the backlog.
        stalls.retain(|stall| match backlogs.get(&stall.partition.member) {
            Some(backlog) => stall.partition.lag > Some(backlog.saturating_mul(BACKLOG_FACTOR)),
            None => true,
        });
        stalls
    }

    /// Returns whether a member is working through old records of a partition. If the first unread
    /// record is much older than the stall, the member has committed since that record was written.
    fn has_active_backlog(&self, partition: &PartitionView, stalled_ms: i64) -> bool {
        let age_min_ms = stalled_ms.saturating_add(CURRENT_MS);
        partition
            .time_lag_ms
            .is_some_and(|age_ms| age_ms > age_min_ms)
            && !self.is_held(partition)
    }

    /// Returns [`Verdict::Reading`] if the lag only exists because the consumers commit rarely.
    ///
    /// Fetches near the log end do not suffice for this verdict, because the client of a slow
    /// application prefetches.
    fn reading(&self) -> Option<Verdict> {
        let may_commit_rarely =
            self.facts.is_learning() || self.facts.commit_interval_ms() > CURRENT_MS;
        let trend = self.facts.trend_of_commits();
        let is_lag_growing = trend.is_some_and(|trend| trend.lag_change_per_second > 0.0);
        if !may_commit_rarely || is_lag_growing {
            return None;
        }

        let lag_max = self.behind().filter_map(|partition| partition.lag).max()?;
        // A partition only waits for a commit if the fetches are much closer to the log end than
        // the committed offsets are: within half of the largest lag.
        let awaits_commit = |partition: &PartitionView| {
            let fetch_lag = self.facts.fetch_lags.get(&partition.topic);
            let is_near_end = fetch_lag.is_some_and(|lag| *lag <= lag_max.unsigned_abs() / 2);
            // A late partition without a stall is being committed and still has old records, so it
            // has a real backlog.
            is_near_end && (self.stalled_ms(partition) > 0 || !self.is_late(partition))
        };
        if !self.behind().all(awaits_commit) {
            return None;
        }

        let uncommitted_ms = self
            .behind()
            .map(|partition| self.stalled_ms(partition))
            .max()?;
        (uncommitted_ms > 0).then_some(Verdict::Reading { uncommitted_ms })
    }

    /// Returns [`Verdict::Skewed`] if one late partition has most of the lag.
    fn skewed(&self) -> Option<Verdict> {
        let with_known_lag = self
            .group
            .partitions
            .iter()
            .filter(|partition| partition.lag.is_some());
        if with_known_lag.count() < 2 {
            return None;
        }

        let largest = self
            .behind()
            .filter(|partition| self.is_late(partition))
            .max_by_key(|partition| partition.lag)?;
        let lag = largest.lag?;
        let total_lag = self.group.known_lag()?;
        let lag_percent = (lag as f64 * 100.0 / total_lag as f64) as i64;
        if lag < SKEWED_LAG_MIN || lag_percent < SKEWED_PERCENT {
            return None;
        }

        Some(Verdict::Skewed {
            topic: largest.topic.clone(),
            partition: largest.partition,
            member: largest.member.clone(),
            lag_percent,
        })
    }
}

impl Stall<'_> {
    /// Returns the verdict of a group whose longest stall is this one.
    fn verdict(self, offset: i64, stuck_partitions: usize, cause: StallCause) -> Verdict {
        Verdict::Stuck {
            topic: self.partition.topic.clone(),
            partition: self.partition.partition,
            offset,
            member: self.partition.member.clone(),
            stalled_ms: self.duration_ms,
            stuck_partitions,
            cause,
        }
    }
}

/// Returns the topics with lag that no member reads, although the members read other topics.
pub(super) fn unassigned_topics(group: &GroupView) -> BTreeSet<&str> {
    let assigned: BTreeSet<&str> = group
        .partitions
        .iter()
        .filter(|partition| partition.member.is_some())
        .map(|partition| partition.topic.as_str())
        .collect();
    // In a share group, a partition with several members has no `member` either.
    if assigned.is_empty() || group.r#type == "share" {
        return BTreeSet::new();
    }

    group
        .partitions
        .iter()
        .filter(|partition| partition.has_lag())
        .map(|partition| partition.topic.as_str())
        .filter(|topic| !assigned.contains(topic))
        .collect()
}

fn is_rebalancing(state: GroupState) -> bool {
    matches!(
        state,
        GroupState::PreparingRebalance
            | GroupState::CompletingRebalance
            | GroupState::Assigning
            | GroupState::Reconciling
    )
}

/// Returns whether the lag is unknown because the end offset is missing.
pub(super) fn has_unknown_end(partition: &PartitionView) -> bool {
    partition.lag.is_none() && partition.end.is_none()
}

/// Returns whether the committed offset is after the end offset.
pub(super) fn is_past_end(partition: &PartitionView) -> bool {
    partition.end.is_some() && partition.offset > partition.end
}
