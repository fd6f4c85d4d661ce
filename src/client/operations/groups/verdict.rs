//! Verdict of a group: whether it keeps up with its topics, and if not, why. Sends no requests and
//! reads no clock.
//!
//! [`diagnose`] combines the current [`GroupView`], earlier [`Sample`]s and the [`BrokerFacts`].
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
//!
//! Several verdicts can apply at once. `Evidence::progress_verdict` first judges the offsets alone,
//! and takes the first of these that applies:
//!
//! 1. `Blocked`, if a transaction hangs.
//! 2. `Stuck` or `NotCommitting`, if a partition is overdue.
//! 3. `Current`, if no partition is behind and the whole lag is known.
//! 4. `Waiting` or `Reading`, if open transactions or rare commits explain the lag.
//! 5. `CatchingUp`, `Skewed`, `FallingBehind` or `Behind`, depending on the trend.
//!
//! In steps 2 and 5, `Throttled` replaces the verdict if a quota delays a member.
//! `Evidence::verdict` then overrides the result if the consumers explain it: they fetch the same
//! record repeatedly, have all left the group, or are rebalancing.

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
/// Minimum time without commit progress after which a partition is overdue.
const STUCK_MS: i64 = 60_000;
/// Minimum number of commit intervals without progress after which a partition is overdue.
const STUCK_INTERVALS: i64 = 3;
/// Minimum number of commit intervals for which a record is refetched before that is a failure.
const REFETCH_INTERVALS: i64 = 2;
/// Replaces [`STUCK_MS`] while the commit interval is unknown. It is the default of
/// `max.poll.interval.ms`.
const LEARNING_STUCK_MS: i64 = 300_000;
/// Replaces [`STUCK_MS`] while the commit interval is unknown and the consumers are seen to fetch.
const LEARNING_FETCHED_STUCK_MS: i64 = 900_000;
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

    let trend = evidence.reported_trend(&verdict);
    let catch_up_ms = match (known_lag, trend) {
        (Some(lag), Some(trend)) if trend.lag_change_per_second < 0.0 => {
            let catch_up_per_second = -trend.lag_change_per_second;
            Some((lag as f64 * 1000.0 / catch_up_per_second) as i64)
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

/// A stall in which the consumer fetches the same record repeatedly.
struct RefetchStall<'a> {
    stall: Stall<'a>,
    /// Offset of that record.
    offset: i64,
}

/// The inputs of a verdict.
struct Evidence<'a> {
    group: &'a GroupView,
    history: &'a History<'a>,
    facts: &'a BrokerFacts,
    /// Measured between the commits if the group commits rarely, and otherwise from the samples.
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

    /// Returns the trend that is shown with a verdict.
    fn reported_trend(&self, verdict: &Verdict) -> Option<Trend> {
        match verdict {
            // `self.trend` may be measured between past commits. For a group that has stopped
            // advancing, only the samples show the current rates.
            Verdict::Stuck { .. } | Verdict::Blocked { .. } | Verdict::Waiting { .. } => {
                self.history.trend()
            }
            Verdict::Current => self.trend.or_else(|| self.history.trend()),
            _ => self.trend,
        }
    }

    /// Returns the verdict of the offsets, unless the state of the consumers explains it.
    fn verdict(&self) -> Verdict {
        // This check comes first, because a consumer that crashes on a record also causes
        // rebalances, and leaves the group empty.
        if let Some(stuck) = self.refetching_verdict() {
            return stuck;
        }

        // A hanging transaction blocks the group whatever its members do.
        let progress = self.progress_verdict();
        if matches!(progress, Verdict::Blocked { .. }) {
            return progress;
        }
        if self.group.members.is_empty() {
            return Verdict::NoMembers;
        }

        if let Some(recent) = &self.facts.rebalances
            && recent.count >= FREQUENT_REBALANCES
            && self.may_be_due_to_rebalances(&progress)
        {
            let rebalances = Some(recent.clone());
            return Verdict::Rebalancing { rebalances };
        }

        // A single rebalance must not hide a problem.
        if is_rebalancing(GroupState::parse(self.group.state)) && !is_consumer_problem(&progress) {
            return Verdict::Rebalancing { rebalances: None };
        }
        progress
    }

    /// Returns whether the group shows a symptom that frequent rebalances can cause.
    fn may_be_due_to_rebalances(&self, progress: &Verdict) -> bool {
        match progress {
            // A learning group can be stalled for longer than usual without being overdue yet.
            Verdict::Behind | Verdict::Reading { .. } => self
                .partitions_behind()
                .any(|partition| self.consumer_stall_ms(partition) >= self.usual_stall_max_ms()),
            // The topics have records, but the group has not managed to commit an offset.
            Verdict::Unknown => {
                let has_records =
                    |partition: &PartitionView| partition.end.is_some_and(|end| end > 0);
                self.group.known_lag().is_none() && self.group.partitions.iter().any(has_records)
            }
            _ => is_consumer_problem(progress),
        }
    }

    /// Returns the verdict of the offsets, without regard to the membership of the group.
    fn progress_verdict(&self) -> Verdict {
        let is_blocked = |wait: &Verdict| matches!(wait, Verdict::Blocked { .. });
        if let Some(blocked) = self.transaction_waits().find(is_blocked) {
            return blocked;
        }

        // A quota can cause a stall, so it takes precedence.
        if let Some(stuck) = self.stuck_verdict() {
            return self.throttled_verdict().unwrap_or(stuck);
        }

        if self.partitions_behind().next().is_none() {
            return self.verdict_if_none_behind();
        }

        // Short transactions and rare commits explain a lag without being a problem.
        let is_late = self
            .partitions_behind()
            .any(|partition| self.is_late(partition));
        if !is_late && let Some(waiting) = self.transaction_waits().next() {
            return waiting;
        }
        if let Some(reading) = self.reading_verdict() {
            return reading;
        }

        self.throttled_verdict()
            .unwrap_or_else(|| self.verdict_from_trend(is_late))
    }

    /// Returns the verdict of a group in which no partition is behind.
    fn verdict_if_none_behind(&self) -> Verdict {
        let is_unknown =
            |partition: &PartitionView| has_unknown_end(partition) || is_past_end(partition);
        if self.group.known_lag().is_none() || self.group.partitions.iter().any(is_unknown) {
            return Verdict::Unknown;
        }

        // The checks of the partitions ignore the topics that no member reads. Their lag never
        // shrinks, so a group with such a topic is not current.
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
            let has_backlog = self
                .group
                .known_lag()
                .is_some_and(|lag| lag > recent_writes);
            if is_late && has_backlog && trend.lag_change_per_second > 0.0 {
                return self.skewed_verdict().unwrap_or(Verdict::FallingBehind);
            }
        }

        // With rare commits, the lag of a partition mostly shows when it was last committed, so an
        // uneven lag is no evidence of skew.
        if is_late && !self.facts.commits_rarely(self.group.time_ms) {
            return self.skewed_verdict().unwrap_or(Verdict::Behind);
        }
        Verdict::Behind
    }

    fn throttled_verdict(&self) -> Option<Verdict> {
        let throttle = self.facts.throttle.clone()?;
        Some(Verdict::Throttled { throttle })
    }

    /// Returns the partitions that are not current.
    fn partitions_behind(&self) -> impl Iterator<Item = &'a PartitionView> {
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

    /// Returns for how long a partition has had readable records without commit progress. A wait at
    /// an open transaction does not count. The coordinator's figure is preferred to the samples,
    /// because it also leaves out earlier waits at transactions.
    fn consumer_stall_ms(&self, partition: &PartitionView) -> i64 {
        if self.is_held(partition) {
            return 0;
        }
        partition
            .stalled_ms
            .or_else(|| self.history.observed_stall_ms(partition))
            .unwrap_or(0)
    }

    /// Returns the longest stall that the commit interval of the group explains.
    fn usual_stall_max_ms(&self) -> i64 {
        self.facts
            .commit_interval_ms()
            .saturating_mul(STUCK_INTERVALS)
            .max(STUCK_MS)
    }

    /// Returns whether a stall exceeds both a fixed limit and the usual stall of the group.
    fn is_overdue(&self, partition: &PartitionView) -> bool {
        // A learning group may simply commit rarely, especially if its consumers are seen to fetch.
        let limit_ms = if !self.facts.is_learning() {
            STUCK_MS
        } else if self.facts.is_fetched(partition) {
            LEARNING_FETCHED_STUCK_MS
        } else {
            LEARNING_STUCK_MS
        };
        self.consumer_stall_ms(partition) >= limit_ms.max(self.usual_stall_max_ms())
    }

    /// Returns [`Verdict::Stuck`] if a consumer has fetched the same unread record for too long.
    fn refetching_verdict(&self) -> Option<Verdict> {
        let refetches: Vec<RefetchStall<'a>> = self
            .group
            .partitions
            .iter()
            .filter_map(|partition| self.refetch_stall(partition))
            .collect();

        let longest = refetches
            .iter()
            .max_by_key(|refetch| refetch.stall.duration_ms)?;
        Some(
            longest
                .stall
                .verdict(longest.offset, refetches.len(), StallCause::Refetching),
        )
    }

    /// Returns the stall of a partition in which an unread record has been refetched for too long.
    fn refetch_stall(&self, partition: &'a PartitionView) -> Option<RefetchStall<'a>> {
        let refetch = self.facts.refetches.get(&partition.name())?;
        let has_passed_record = partition
            .offset
            .is_some_and(|committed| committed > refetch.offset || !partition.has_lag());
        if has_passed_record || self.is_held(partition) {
            return None;
        }

        // The evidence is strongest if the repeated fetch returns the first unread record. A
        // consumer that is ahead of its committed offset, or has none, gets more time.
        let first_unread = partition.first_unread.or(partition.offset);
        let refetched_first_unread = first_unread.filter(|offset| *offset >= refetch.offset);
        let limit_ms = if refetched_first_unread.is_some() {
            CURRENT_MS
        } else {
            STUCK_MS
        };

        // Some consumers delay records on purpose, by fetching each one again until it is due. They
        // do so for about one commit interval, so only a much longer time indicates a failure.
        let usual_ms = self
            .facts
            .commit_interval_ms()
            .saturating_mul(REFETCH_INTERVALS);
        let refetched_ms = refetch.last_ms.saturating_sub(refetch.first_ms);
        if refetched_ms < limit_ms.max(usual_ms) {
            return None;
        }

        Some(RefetchStall {
            stall: Stall {
                partition,
                duration_ms: self.consumer_stall_ms(partition).max(refetched_ms),
            },
            offset: refetched_first_unread.unwrap_or(refetch.offset),
        })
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

        // The wait is the observed stall or the age of the first unread record, whichever is
        // longer. An unknown value is no evidence of a wait.
        let observed_ms = self.history.observed_stall_ms(view).unwrap_or(0);
        let waited_ms = observed_ms.max(view.time_lag_ms.unwrap_or(0));
        if waited_ms <= CURRENT_MS || self.history.is_recent(view, CURRENT_MS) {
            return None;
        }

        let is_hanging = self.is_hanging(&transaction, waited_ms, observed_ms);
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
    ///
    /// `waited_ms` can be too long, because a new record can have an old timestamp. `observed_ms`
    /// is the part of the wait that samples confirm.
    fn is_hanging(&self, transaction: &OpenTransaction, waited_ms: i64, observed_ms: i64) -> bool {
        let hanging_ms = HANGING_AGE_MIN.as_millis() as i64;

        // If the state of the transaction is unknown, the samples must show the whole wait.
        let Some(is_listed_by_coordinator) = transaction.is_ongoing else {
            return observed_ms > hanging_ms;
        };
        if is_listed_by_coordinator || waited_ms <= hanging_ms {
            return false;
        }

        // Coordinators list only the transactions that the user may describe, so a missing one is
        // no proof, and the samples must confirm the wait. A group without members has no samples.
        // For such a group, it suffices that the user may read the brokers' observations.
        let has_broker_facts = self.facts.commits.is_some();
        observed_ms > CURRENT_MS || (self.group.members.is_empty() && has_broker_facts)
    }

    /// Returns [`Verdict::Stuck`] or [`Verdict::NotCommitting`] if partitions are overdue.
    fn stuck_verdict(&self) -> Option<Verdict> {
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
            let duration_ms = self.consumer_stall_ms(partition);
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
        stalls.retain(|stall| {
            let Some(backlog) = backlogs.get(&stall.partition.member) else {
                return true;
            };
            let explained_lag_max = backlog.saturating_mul(BACKLOG_FACTOR);
            stall
                .partition
                .lag
                .is_some_and(|lag| lag > explained_lag_max)
        });
        stalls
    }

    /// Returns whether a member is working through old records of a partition.
    fn has_active_backlog(&self, partition: &PartitionView, stalled_ms: i64) -> bool {
        let Some(first_unread_age_ms) = partition.time_lag_ms else {
            return false;
        };

        // The stall began with the last commit. If the first unread record is much older than that,
        // the member was already behind when it committed.
        let was_behind_at_commit = first_unread_age_ms > stalled_ms.saturating_add(CURRENT_MS);
        was_behind_at_commit && !self.is_held(partition)
    }

    /// Returns [`Verdict::Reading`] if the lag only exists because the consumers commit rarely.
    ///
    /// Fetches near the log end do not suffice for this verdict, because the client of a slow
    /// application prefetches.
    fn reading_verdict(&self) -> Option<Verdict> {
        let may_commit_rarely =
            self.facts.is_learning() || self.facts.commit_interval_ms() > CURRENT_MS;
        let trend = self.facts.trend_of_commits();
        let is_lag_growing = trend.is_some_and(|trend| trend.lag_change_per_second > 0.0);
        if !may_commit_rarely || is_lag_growing {
            return None;
        }

        let lag_max = self
            .partitions_behind()
            .filter_map(|partition| partition.lag)
            .max()?;
        let all_await_commit = self
            .partitions_behind()
            .all(|partition| self.awaits_commit(partition, lag_max));
        if !all_await_commit {
            return None;
        }

        let uncommitted_ms = self
            .partitions_behind()
            .map(|partition| self.consumer_stall_ms(partition))
            .max()?;
        (uncommitted_ms > 0).then_some(Verdict::Reading { uncommitted_ms })
    }

    /// Returns whether the records of a partition appear to be read, but not committed yet.
    /// `lag_max` is the largest lag of the partitions that are behind.
    fn awaits_commit(&self, partition: &PartitionView, lag_max: i64) -> bool {
        // The fetches must be much closer to the log end than the committed offsets are.
        let fetch_lag = self.facts.fetch_lags.get(&partition.topic);
        let fetches_near_end = fetch_lag.is_some_and(|lag| *lag <= lag_max.unsigned_abs() / 2);

        // A partition that is being committed and still has old records has a real backlog.
        let is_stalled = self.consumer_stall_ms(partition) > 0;
        let has_backlog = !is_stalled && self.is_late(partition);

        fetches_near_end && !has_backlog
    }

    /// Returns [`Verdict::Skewed`] if one late partition has most of the lag.
    fn skewed_verdict(&self) -> Option<Verdict> {
        let with_known_lag = self
            .group
            .partitions
            .iter()
            .filter(|partition| partition.lag.is_some());
        if with_known_lag.count() < 2 {
            return None;
        }

        let largest = self
            .partitions_behind()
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

/// Returns whether a verdict says that the consumers fail or are too slow.
fn is_consumer_problem(verdict: &Verdict) -> bool {
    matches!(
        verdict,
        Verdict::Stuck { .. }
            | Verdict::NotCommitting { .. }
            | Verdict::Skewed { .. }
            | Verdict::FallingBehind
    )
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
    match (partition.offset, partition.end) {
        (Some(committed), Some(end)) => committed > end,
        _ => false,
    }
}
