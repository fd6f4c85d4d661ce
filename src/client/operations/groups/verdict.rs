//! Verdict of a group: whether it keeps up with its topics, and if not, why. Sends no requests and
//! reads no clock.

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
/// A backlog explains the stall of another partition of its member, unless that has more than this
/// multiple of its lag.
const BACKLOG_FACTOR: i64 = 10;
/// A group is skewed if one partition has at least this share of the lag, and at least this lag.
const SKEWED_PERCENT: i64 = 75;
const SKEWED_LAG_MIN: i64 = 100;
/// Number of recent rebalances from which they count as the cause of a problem.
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
    let (verdict, known_lag) = (evidence.verdict(), group.known_lag());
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
    let mut diagnosis = Diagnosis {
        verdict,
        explanation: String::new(),
        known_lag,
        unknown_partitions: group
            .partitions
            .iter()
            .filter(|partition| partition.lag.is_none())
            .count(),
        trend,
        catch_up_ms,
    };
    diagnosis.explanation = explanation(group, &diagnosis);
    diagnosis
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
        Self {
            group,
            history,
            facts,
            lagging: lagging.collect(),
            trend: if facts.commits_rarely(group.time_ms) {
                facts.trend_of_commits()
            } else {
                history.trend()
            },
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
        let has_no_progress = match progress {
            Verdict::Behind | Verdict::Reading { .. } => self
                .behind()
                .any(|one| self.stalled_ms(one) >= self.usual_stall_max_ms()),
            Verdict::Unknown => {
                self.group.known_lag().is_none()
                    && self.group.partitions.iter().any(|one| one.end > Some(0))
            }
            _ => false,
        };
        let rebalances = self
            .facts
            .rebalances
            .clone()
            .filter(|recent| recent.count >= FREQUENT_REBALANCES);
        if rebalances.is_some() && (is_problem || has_no_progress) {
            return Verdict::Rebalancing { rebalances };
        }
        if is_rebalancing(GroupState::parse(self.group.state)) && !is_problem {
            return Verdict::Rebalancing { rebalances: None };
        }
        progress
    }

    /// Returns the verdict without regard to rebalances.
    fn progress(&self) -> Verdict {
        let waits = || {
            self.lagging
                .iter()
                .filter_map(|partition| self.wait_at_transaction(partition))
        };
        if let Some(blocked) = waits().find(|wait| matches!(wait, Verdict::Blocked { .. })) {
            return blocked;
        }
        let stuck = self.stuck();
        if stuck.is_none() && self.behind().next().is_none() {
            let is_unknown = self.group.known_lag().is_none()
                || self
                    .group
                    .partitions
                    .iter()
                    .any(|one| has_unknown_end(one) || is_past_end(one));
            return if is_unknown {
                Verdict::Unknown
            } else if unassigned_topics(self.group).is_empty() {
                Verdict::Current
            } else {
                Verdict::Behind
            };
        }
        let is_late = self.behind().any(|partition| self.is_late(partition));
        if stuck.is_none()
            && let Some(healthy) = waits()
                .next()
                .filter(|_| !is_late)
                .or_else(|| self.reading())
        {
            return healthy;
        }
        if let Some(throttle) = self.facts.throttle.clone() {
            return Verdict::Throttled { throttle };
        }
        // Replayed records have old timestamps, so the lag must also exceed the writes between two
        // commits.
        let recent_writes = self
            .trend
            .map(|trend| (trend.written_per_second * CURRENT_MS as f64 / 1000.0) as i64);
        let has_backlog = self.group.known_lag() > recent_writes;
        stuck.unwrap_or_else(
            || match self.trend.map(|trend| trend.lag_change_per_second) {
                Some(change) if change < 0.0 => Verdict::CatchingUp,
                Some(change) if is_late && has_backlog && change > 0.0 => {
                    self.skewed().unwrap_or(Verdict::FallingBehind)
                }
                _ if is_late && !self.facts.commits_rarely(self.group.time_ms) => {
                    self.skewed().unwrap_or(Verdict::Behind)
                }
                _ => Verdict::Behind,
            },
        )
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

    fn usual_stall_max_ms(&self) -> i64 {
        self.facts
            .commit_interval_ms()
            .saturating_mul(STUCK_INTERVALS)
            .max(STUCK_MS)
    }

    fn is_overdue(&self, partition: &PartitionView) -> bool {
        let limit_ms = match (self.facts.is_learning(), self.facts.is_fetched(partition)) {
            (true, true) => UNCOMMITTED_MS,
            (true, false) => POLL_INTERVAL_MS,
            (false, _) => STUCK_MS,
        };
        self.stalled_ms(partition) >= limit_ms.max(self.usual_stall_max_ms())
    }

    fn refetching(&self) -> Option<Verdict> {
        let refetched = self.group.partitions.iter().filter_map(|partition| {
            let refetch = self.facts.refetches.get(&partition.name())?;
            let next = partition
                .first_unread
                .or(partition.offset)
                .filter(|next| *next >= refetch.offset);
            let is_unread = partition
                .offset
                .is_none_or(|offset| offset <= refetch.offset && partition.has_lag());
            // A consumer of delayed records retries each of them for about its commit interval.
            let usual_ms = self.facts.commit_interval_ms().saturating_mul(2);
            let limit_ms = usual_ms.max(if next.is_some() { CURRENT_MS } else { STUCK_MS });
            let refetched_ms = refetch.last_ms.saturating_sub(refetch.first_ms);
            let stalled_ms = self.stalled_ms(partition).max(refetched_ms);
            (is_unread && refetched_ms >= limit_ms && !self.is_held(partition)).then_some((
                stalled_ms,
                partition,
                next.unwrap_or(refetch.offset),
            ))
        });
        let (stalled_ms, partition, offset) = refetched
            .clone()
            .max_by_key(|(stalled_ms, ..)| *stalled_ms)?;
        Some(Verdict::Stuck {
            topic: partition.topic.clone(),
            partition: partition.partition,
            offset,
            member: partition.member.clone(),
            stalled_ms,
            stuck_partitions: refetched.count(),
            cause: StallCause::Refetching,
        })
    }

    fn wait_at_transaction(&self, view: &PartitionView) -> Option<Verdict> {
        let transaction = view.open_transaction.clone()?;
        let stalled_ms = self.history.stalled_ms(view);
        let waited_ms = stalled_ms.max(view.time_lag_ms)?;
        if waited_ms <= CURRENT_MS || self.history.is_recent(view, CURRENT_MS) {
            return None;
        }
        let hanging_ms = HANGING_AGE_MIN.as_millis() as i64;
        let is_hanging = match transaction.is_ongoing {
            Some(true) => false,
            // Timestamps can be old, and coordinators list only the ids that the user may describe.
            // A group without members has no samples, so it suffices that the user may read the
            // brokers' observations.
            Some(false) => {
                let is_unsampled = self.group.members.is_empty() && self.facts.commits.is_some();
                waited_ms > hanging_ms && (is_unsampled || stalled_ms > Some(CURRENT_MS))
            }
            None => stalled_ms > Some(hanging_ms),
        };
        let (topic, partition) = (view.topic.clone(), view.partition);
        Some(if is_hanging {
            Verdict::Blocked {
                topic,
                partition,
                transaction,
            }
        } else {
            Verdict::Waiting {
                topic,
                partition,
                transaction,
            }
        })
    }

    fn stuck(&self) -> Option<Verdict> {
        let mut stalls: Vec<(i64, &PartitionView)> = Vec::new();
        // For each member, the largest lag of a partition in which it has recently advanced through
        // old records.
        let mut backlogs: HashMap<&Option<String>, i64> = HashMap::new();
        for &partition in &self.lagging {
            let stalled_ms = self.stalled_ms(partition);
            if self.is_overdue(partition) {
                stalls.push((stalled_ms, partition));
            } else if !self.is_held(partition)
                && partition.time_lag_ms > Some(stalled_ms.saturating_add(CURRENT_MS))
            {
                let backlog = backlogs.entry(&partition.member).or_default();
                *backlog = partition.lag.unwrap_or(0).max(*backlog);
            }
        }
        // A slow consumer processes all fetched records of one partition before it turns to the
        // next.
        stalls.retain(|(_, partition)| {
            let backlog = backlogs.get(&partition.member);
            backlog
                .is_none_or(|backlog| Some(backlog.saturating_mul(BACKLOG_FACTOR)) < partition.lag)
        });
        if self.facts.is_learning()
            && stalls
                .iter()
                .all(|(_, partition)| self.facts.is_fetched(partition))
        {
            let uncommitted_ms = stalls.iter().map(|(stalled_ms, _)| *stalled_ms).max()?;
            return Some(Verdict::NotCommitting { uncommitted_ms });
        }
        longest_stall(&stalls, |partition| {
            match (self.facts.is_fetched(partition), self.facts.has_all_fetches) {
                (true, _) => StallCause::NotCommitting,
                (false, true) => StallCause::NotFetching,
                (false, false) => StallCause::Unknown,
            }
        })
    }

    /// Fetches near the log end do not suffice for this verdict, because the client of a slow
    /// application prefetches.
    fn reading(&self) -> Option<Verdict> {
        let is_growing = self
            .facts
            .trend_of_commits()
            .is_some_and(|trend| trend.lag_change_per_second > 0.0);
        let is_usual = self.facts.is_learning() || self.facts.commit_interval_ms() > CURRENT_MS;
        let lag_max = self
            .behind()
            .filter_map(|partition| partition.lag)
            .max()?
            .unsigned_abs();
        let awaits_commit = |partition: &PartitionView| {
            let is_near_end = self
                .facts
                .fetch_lags
                .get(&partition.topic)
                .is_some_and(|lag| *lag <= lag_max / 2);
            is_near_end && (self.stalled_ms(partition) > 0 || !self.is_late(partition))
        };
        let uncommitted_ms = self
            .behind()
            .map(|partition| self.stalled_ms(partition))
            .max()?;
        (is_usual && !is_growing && uncommitted_ms > 0 && self.behind().all(awaits_commit))
            .then_some(Verdict::Reading { uncommitted_ms })
    }

    fn skewed(&self) -> Option<Verdict> {
        let known = self
            .group
            .partitions
            .iter()
            .filter(|partition| partition.lag.is_some());
        let largest = self
            .behind()
            .filter(|partition| self.is_late(partition))
            .max_by_key(|partition| partition.lag)?;
        let lag = largest.lag.filter(|lag| *lag >= SKEWED_LAG_MIN)?;
        let lag_percent = (lag as f64 * 100.0 / self.group.known_lag()? as f64) as i64;
        (known.count() > 1 && lag_percent >= SKEWED_PERCENT).then(|| Verdict::Skewed {
            topic: largest.topic.clone(),
            partition: largest.partition,
            member: largest.member.clone(),
            lag_percent,
        })
    }
}

/// Returns the topics with lag that no member reads, although the members read other topics.
pub(super) fn unassigned_topics(group: &GroupView) -> BTreeSet<&str> {
    let topics = |is_wanted: fn(&PartitionView) -> bool| -> BTreeSet<&str> {
        let wanted = group
            .partitions
            .iter()
            .filter(|partition| is_wanted(partition));
        wanted.map(|partition| partition.topic.as_str()).collect()
    };
    let assigned = topics(|partition| partition.member.is_some());
    if assigned.is_empty() || group.r#type == "share" {
        return BTreeSet::new();
    }
    &topics(PartitionView::has_lag) - &assigned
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

pub(super) fn has_unknown_end(partition: &PartitionView) -> bool {
    partition.lag.is_none() && partition.end.is_none()
}

pub(super) fn is_past_end(partition: &PartitionView) -> bool {
    partition.end.is_some() && partition.offset > partition.end
}

fn longest_stall(
    stalls: &[(i64, &PartitionView)],
    cause: impl Fn(&PartitionView) -> StallCause,
) -> Option<Verdict> {
    let &(stalled_ms, partition) = stalls
        .iter()
        .max_by_key(|(stalled_ms, partition)| (*stalled_ms, partition.lag))?;
    Some(Verdict::Stuck {
        topic: partition.topic.clone(),
        partition: partition.partition,
        offset: partition.first_unread.or(partition.offset)?,
        member: partition.member.clone(),
        stalled_ms,
        stuck_partitions: stalls.len(),
        cause: cause(partition),
    })
}
