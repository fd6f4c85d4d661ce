//! Verdict of a group: whether it keeps up with its topics, and if not, why (decision 54). Sends no
//! requests and reads no clock.
//!
//! The *delay* of a group is the longest time for which an unread record has waited. It covers only
//! subscribed topics, and no records behind an open transaction. A group is *late* if its delay
//! exceeds the allowed one.
//!
//! A broker cannot tell a batch job from a consumer that has closed after an exception. Being late
//! is therefore only a warning, unless a user has set the allowed delay. A *departure*, the removal
//! of the last member, can be evidence of a failure, and so can a long time without any commit.

use std::collections::BTreeSet;

use ottla_activity::{Departure, DepartureCause, SAMPLE_INTERVAL_MS};
use ottla_client::GroupState;
use serde::Serialize;

use super::explanation::explanation;
use super::facts::{Backlogs, trend};
use super::{AllowedDelay, Facts, GroupView, OpenTransaction, PartitionView, Throttle, Trend};
use crate::health::Severity;
use crate::transactions::HANGING_AGE_MIN;

/// A group is current up to this delay. Most consumers commit only every 5 s.
pub(super) const CURRENT_MS: i64 = 15_000;
/// The allowed delay unless a user sets one. It is the default of `max.poll.interval.ms`.
pub(super) const DEFAULT_ALLOWED_DELAY_MS: i64 = 300_000;
/// Time for which a record may be fetched repeatedly before that is a warning.
const REFETCH_MS: i64 = 60_000;
/// The samples can miss this much of a stall. They also need this time to show that a group with
/// old timestamps keeps up.
const SAMPLING_MS: i64 = 3 * SAMPLE_INTERVAL_MS;

/// State of a group with its evidence. [`Diagnosis::severity`] says whether it is a problem.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "json-schema", derive(schemars::JsonSchema))]
#[serde(tag = "verdict", rename_all = "snake_case")]
pub enum Verdict {
    /// The group has waited for 15 minutes at a transaction that no coordinator is known to end.
    Blocked {
        topic: String,
        partition: i32,
        transaction: OpenTransaction,
    },
    /// A consumer fetches the same record repeatedly, or the members have not committed any offset
    /// for longer than their rebalance timeout. The fields describe the longest stall.
    Stuck {
        topic: String,
        partition: i32,
        /// Offset of the refetched or the first unread record, or the committed offset if that is
        /// unknown.
        offset: i64,
        member: Option<String>,
        stalled_ms: i64,
        stuck_partitions: usize,
        is_refetched: bool,
    },
    /// The last member has timed out, or has left twice without progress. No offset has been
    /// committed since then.
    Failed {
        departure: Departure,
    },
    /// Retention or DeleteRecords has deleted unread records.
    RecordsDeleted,
    /// The group is not current, and the brokers throttle a member.
    Throttled {
        throttle: Throttle,
    },
    /// The group has members, and its delay exceeds the allowed one. The fields describe the
    /// partition with the longest delay.
    Late {
        topic: String,
        partition: i32,
        member: Option<String>,
    },
    /// The consumers have left, or assign partitions themselves.
    NoMembers {
        departure: Option<Departure>,
    },
    Rebalancing,
    /// The group has waited for more than 15 s at an open transaction.
    Waiting {
        topic: String,
        partition: i32,
        transaction: OpenTransaction,
    },
    /// The group is not current, but is not known to be late.
    Behind,
    /// The group has no committed offsets, one of them is after the log end, or a leader has not
    /// returned an end offset.
    Unknown,
    /// No unread record has waited for more than 15 s.
    Current,
}

/// Result of [`diagnose`].
#[derive(Clone, Debug, PartialEq, Serialize)]
#[cfg_attr(feature = "json-schema", derive(schemars::JsonSchema))]
pub struct Diagnosis {
    #[serde(flatten)]
    pub verdict: Verdict,
    /// `None` unless the group is a problem.
    pub severity: Option<Severity>,
    /// The evidence as sentences. It can contain names that clients have chosen.
    pub explanation: String,

    /// Longest time for which an unread record of a subscribed topic is known to have waited.
    pub delay_ms: i64,
    pub allowed_delay: AllowedDelay,
    /// Whether the group may be late or stuck without being reported, because it has no samples.
    pub is_unchecked: bool,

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
    /// Returns the name for people, such as `no members`.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Blocked { .. } => "blocked",
            Self::Stuck { .. } => "stuck",
            Self::Failed { .. } => "failed",
            Self::RecordsDeleted => "records deleted",
            Self::Throttled { .. } => "throttled",
            Self::Late { .. } => "late",
            Self::NoMembers { .. } => "no members",
            Self::Rebalancing => "rebalancing",
            Self::Waiting { .. } => "waiting",
            Self::Behind => "behind",
            Self::Unknown => "unknown",
            Self::Current => "current",
        }
    }
}

impl Diagnosis {
    /// Returns the name of the verdict with its severity, such as `stuck (error)`.
    pub fn status(&self) -> String {
        let name = self.verdict.name();
        match self.severity {
            Some(severity) => format!("{name} ({})", severity.name()),
            None if self.allowed_delay == AllowedDelay::Muted => format!("{name} (muted)"),
            None => name.to_owned(),
        }
    }

    /// Returns 0 for the most urgent diagnosis.
    pub fn rank(&self) -> usize {
        match (self.severity, &self.verdict) {
            (Some(Severity::Error), _) => 0,
            (Some(Severity::Warning), _) => 1,
            (None, Verdict::Current) => 3,
            (None, Verdict::Unknown) => 4,
            (None, Verdict::NoMembers { .. }) => 5,
            (None, _) => 2,
        }
    }
}

/// Returns the verdict of a group, and sets `stalled_ms` of its partitions.
///
/// Call [`add_time_lag`](super::RecordReader::add_time_lag) first. Otherwise, the delay is only a
/// lower bound, and neither open transactions nor deleted records are detected.
pub fn diagnose(group: &mut GroupView, facts: &Facts<'_>) -> Diagnosis {
    let backlogs = Backlogs::new(facts.progress, group.time_ms);
    for partition in &mut group.partitions {
        partition.stalled_ms = backlogs.stalled_ms(partition);
    }

    let evidence = Evidence::new(group, facts, backlogs);
    let (verdict, severity) = evidence.verdict();
    let is_muted = facts.allowed_delay == AllowedDelay::Muted;

    let known_lag = group.known_lag();
    let progress = facts.progress.filter(|_| !group.members.is_empty());
    let trend = progress.and_then(trend);
    let catch_up_ms = match (known_lag, trend) {
        (Some(lag), Some(trend)) if trend.lag_change_per_second < 0.0 => {
            Some((lag as f64 * 1000.0 / -trend.lag_change_per_second) as i64)
        }
        _ => None,
    };

    let unknown = group.partitions.iter().filter(|view| view.lag.is_none());
    let mut diagnosis = Diagnosis {
        is_unchecked: !is_muted && !facts.is_observed && !evidence.can_judge_delay(),
        verdict,
        severity: severity.filter(|_| !is_muted),
        explanation: String::new(),
        delay_ms: evidence.delay_ms,
        allowed_delay: facts.allowed_delay,
        known_lag,
        unknown_partitions: unknown.count(),
        trend,
        catch_up_ms,
    };
    diagnosis.explanation = explanation(group, &diagnosis, &evidence);
    diagnosis
}

/// Returns whether reading the first unread records of a group can reveal or refute a problem.
pub(super) fn may_be_problem(group: &GroupView, facts: &Facts<'_>) -> bool {
    if facts.allowed_delay == AllowedDelay::Muted {
        return false;
    }

    let evidence = Evidence::new(group, facts, Backlogs::new(facts.progress, group.time_ms));
    let has_symptom = !evidence.departures().is_empty() || !facts.refetches.is_empty();
    let limit_ms = if has_symptom {
        0
    } else {
        evidence.allowed_ms().min(DEFAULT_ALLOWED_DELAY_MS)
    };

    let mut lagging = evidence.subscribed.iter().filter(|view| view.has_lag());
    lagging.any(|partition| evidence.backlogs.delay_max_ms(partition) >= limit_ms)
}

/// A verdict with its severity, regardless of whether the group is muted.
type Finding = (Verdict, Option<Severity>);

/// The inputs of a verdict.
pub(super) struct Evidence<'a> {
    group: &'a GroupView,
    facts: &'a Facts<'a>,
    backlogs: Backlogs<'a>,
    /// Topics with committed offsets that the group does not subscribe to.
    pub former_topics: BTreeSet<&'a str>,
    /// The partitions of the other topics.
    subscribed: Vec<&'a PartitionView>,
    /// The partition with the longest delay, and that delay.
    slowest: Option<&'a PartitionView>,
    delay_ms: i64,
}

impl<'a> Evidence<'a> {
    fn new(group: &'a GroupView, facts: &'a Facts<'a>, backlogs: Backlogs<'a>) -> Self {
        // A subscribed topic can lack an assignment, if the members disagree on the subscription.
        let former_topics = match facts.progress {
            Some(progress) if progress.knows_subscription => {
                progress.former_topics.iter().map(String::as_str).collect()
            }
            _ => unassigned_topics(group),
        };

        let mut subscribed = Vec::from_iter(&group.partitions);
        subscribed.retain(|partition| !former_topics.contains(partition.topic.as_str()));

        let readable = subscribed.iter().copied().filter(|view| is_readable(view));
        let slowest = readable.max_by_key(|view| (backlogs.delay_ms(view), view.lag));
        let delay_ms = slowest.map_or(0, |partition| backlogs.delay_ms(partition));

        Self {
            group,
            facts,
            backlogs,
            former_topics,
            subscribed,
            slowest,
            delay_ms,
        }
    }

    /// Returns the first verdict that applies. Causes come before their effects.
    fn verdict(&self) -> Finding {
        let error = Some(Severity::Error);
        let is_blocked = |wait: &Verdict| matches!(wait, Verdict::Blocked { .. });
        if let Some(blocked) = self.transaction_waits().find(is_blocked) {
            return (blocked, error);
        }

        // A consumer that crashes at a record also fails. The record is the more useful finding.
        let refetching = self.refetching();
        if let Some(departure) = self.failure() {
            let failed = Verdict::Failed { departure };
            return (refetching.map_or(failed, |(stuck, _)| stuck), error);
        }
        if let Some((stuck, Some(Severity::Error))) = refetching {
            return (stuck, error);
        }
        if let Some(stuck) = self.stall() {
            return (stuck, error);
        }
        if self.deleted_records() > 0 {
            return (Verdict::RecordsDeleted, error);
        }

        refetching.unwrap_or_else(|| self.verdict_of_delay())
    }

    /// Returns the verdict of a group without evidence of a failure.
    fn verdict_of_delay(&self) -> Finding {
        let is_late = self.is_late();
        let severity = is_late.then_some(match self.facts.allowed_delay {
            AllowedDelay::Ms(_) => Severity::Error,
            AllowedDelay::Default | AllowedDelay::Muted => Severity::Warning,
        });
        let is_behind = self.subscribed.iter().any(|view| self.is_behind(view));

        let verdict = if self.group.members.is_empty() {
            let departure = self.departures().last().copied().cloned();
            Verdict::NoMembers { departure }
        } else if is_behind && let Some(throttle) = self.facts.throttle.clone() {
            Verdict::Throttled { throttle }
        } else if is_late && let Some(slowest) = self.slowest {
            Verdict::Late {
                topic: slowest.topic.clone(),
                partition: slowest.partition,
                member: slowest.member.clone(),
            }
        } else if is_rebalancing(GroupState::parse(self.group.state)) {
            Verdict::Rebalancing
        } else if let Some(waiting) = self.transaction_waits().next() {
            waiting
        } else if is_behind {
            Verdict::Behind
        } else if self.has_unknown_lag() {
            Verdict::Unknown
        } else {
            Verdict::Current
        };
        (verdict, severity)
    }

    fn allowed_ms(&self) -> i64 {
        match self.facts.allowed_delay {
            AllowedDelay::Ms(allowed_ms) => allowed_ms,
            AllowedDelay::Default | AllowedDelay::Muted => DEFAULT_ALLOWED_DELAY_MS,
        }
    }

    /// Returns the time without any commit after which a group is stuck.
    fn stall_max_ms(&self) -> i64 {
        match self.facts.allowed_delay {
            AllowedDelay::Ms(allowed_ms) => allowed_ms,
            AllowedDelay::Default | AllowedDelay::Muted => {
                self.rebalance_timeout_ms().max(DEFAULT_ALLOWED_DELAY_MS)
            }
        }
    }

    fn rebalance_timeout_ms(&self) -> i64 {
        let progress = self.facts.progress;
        let timeout_ms = progress.and_then(|progress| progress.rebalance_timeout_ms);
        timeout_ms.map_or(DEFAULT_ALLOWED_DELAY_MS, i64::from)
    }

    fn is_late(&self) -> bool {
        self.delay_ms > self.allowed_ms() && self.can_judge_delay()
    }

    /// Returns false if the delay rests on timestamps alone, while members may keep up. The records
    /// of a replay or a stream processor can have old timestamps.
    fn can_judge_delay(&self) -> bool {
        let has_samples = self.facts.progress.is_some_and(|progress| {
            progress
                .sampled_ms
                .saturating_sub(progress.first_sampled_ms)
                >= SAMPLING_MS
        });
        let trusts_timestamps =
            !self.facts.is_observed && matches!(self.facts.allowed_delay, AllowedDelay::Ms(_));
        has_samples || trusts_timestamps || self.group.members.is_empty()
    }

    /// Returns whether a partition has a readable record that may have waited for longer than
    /// [`CURRENT_MS`].
    fn is_behind(&self, partition: &PartitionView) -> bool {
        let age_ms = partition.time_lag_ms.unwrap_or(i64::MAX);
        is_readable(partition) && age_ms.min(self.backlogs.delay_max_ms(partition)) > CURRENT_MS
    }

    fn has_unknown_lag(&self) -> bool {
        let is_unknown = |view: &&PartitionView| has_unknown_end(view) || is_past_end(view);
        self.group.known_lag().is_none() || self.subscribed.iter().any(is_unknown)
    }

    /// Returns the number of unread offsets before the log start offsets. A single one in a
    /// partition does not count, because it may have been a transaction marker.
    pub fn deleted_records(&self) -> i64 {
        let deleted = self.subscribed.iter().filter_map(|view| view.deleted);
        deleted
            .filter(|count| *count > 1)
            .fold(0, i64::saturating_add)
    }

    /// Returns the latest departures since the last commit of a new offset, the oldest first.
    fn departures(&self) -> Vec<&'a Departure> {
        let progress = self.facts.progress.into_iter();
        progress.flat_map(|progress| &progress.departures).collect()
    }

    /// Returns for how long the oldest unread record had waited at the time of a departure. The
    /// result is negative if the record is newer.
    fn delay_at_ms(&self, departure: &Departure) -> i64 {
        let elapsed_ms = self.group.time_ms.saturating_sub(departure.time_ms);
        self.delay_ms.saturating_sub(elapsed_ms)
    }

    /// Returns the latest departure if the consumers have failed, and have not recovered.
    fn failure(&self) -> Option<Departure> {
        let departures = self.departures();
        let latest = *departures.last()?;

        // The lag of a group that has never committed is unknown.
        let has_offsets = self
            .group
            .partitions
            .iter()
            .any(|view| view.offset.is_some());
        if !has_offsets {
            return (latest.cause == DepartureCause::PollTimeout).then(|| latest.clone());
        }

        let delay_max_ms = match self.facts.allowed_delay {
            AllowedDelay::Ms(allowed_ms) => allowed_ms,
            AllowedDelay::Default | AllowedDelay::Muted => CURRENT_MS,
        };
        // A failure does not explain the delay of records that a new member has been given since.
        let is_unresolved = self.group.members.is_empty() || self.delay_at_ms(latest) >= 0;
        if self.delay_ms <= delay_max_ms || !is_unresolved {
            return None;
        }

        let is_repeated = matches!(departures[..], [first, _] if self.delay_at_ms(first) >= 0);
        let has_failed =
            latest.cause != DepartureCause::Left || is_repeated || self.has_left_stalled(latest);
        has_failed.then(|| latest.clone())
    }

    /// Returns whether the members had been stalled for most of their rebalance timeout when they
    /// left. Most clients report a poll timeout like any other departure.
    fn has_left_stalled(&self, departure: &Departure) -> bool {
        let stalled_ms = self.group_stalled_ms().min(self.delay_at_ms(departure));

        // The last commit can follow the last poll, as when a lock of a share group expires.
        let evident_ms = self.rebalance_timeout_ms() * 2 / 3;
        stalled_ms >= evident_ms.max(SAMPLING_MS)
    }

    fn group_stalled_ms(&self) -> i64 {
        let progress = self.facts.progress;
        progress.map_or(0, |progress| progress.stalled_ms)
    }

    /// Returns [`Verdict::Stuck`] if the members have not committed any offset for too long.
    fn stall(&self) -> Option<Verdict> {
        // A quota can cause a stall, and is then the better explanation.
        if self.group.members.is_empty() || self.facts.throttle.is_some() {
            return None;
        }

        let slowest = self.slowest?;
        let stalled_ms = slowest.stalled_ms?.min(self.delay_ms);
        if stalled_ms.min(self.group_stalled_ms()) <= self.stall_max_ms() {
            return None;
        }

        let stuck = self.subscribed.iter().filter(|view| self.is_behind(view));
        Some(Verdict::Stuck {
            topic: slowest.topic.clone(),
            partition: slowest.partition,
            offset: slowest.first_unread.or(slowest.offset)?,
            member: slowest.member.clone(),
            stalled_ms,
            stuck_partitions: stuck.count(),
            is_refetched: false,
        })
    }

    /// Returns [`Verdict::Stuck`] if a consumer has fetched the same unread record for too long.
    fn refetching(&self) -> Option<Finding> {
        let refetched: Vec<_> = self
            .subscribed
            .iter()
            .filter_map(|view| Some((*view, self.refetched_record(view)?)))
            .collect();
        let &(partition, (offset, stalled_ms)) = refetched
            .iter()
            .max_by_key(|(_, (_, stalled_ms))| stalled_ms)?;

        let severity = if stalled_ms > self.stall_max_ms() {
            Severity::Error
        } else {
            Severity::Warning
        };
        let stuck = Verdict::Stuck {
            topic: partition.topic.clone(),
            partition: partition.partition,
            offset,
            member: partition.member.clone(),
            stalled_ms,
            stuck_partitions: refetched.len(),
            is_refetched: true,
        };
        Some((stuck, Some(severity)))
    }

    /// Returns the offset of an unread record that has been fetched repeatedly for too long, and
    /// that time.
    fn refetched_record(&self, partition: &PartitionView) -> Option<(i64, i64)> {
        let refetch = self.facts.refetches.get(&partition.name())?;
        let has_passed_record = partition
            .offset
            .is_some_and(|committed| committed > refetch.offset || !is_readable(partition));

        let refetched_ms = refetch.last_ms.saturating_sub(refetch.first_ms);
        let refetched_max_ms = match self.facts.allowed_delay {
            AllowedDelay::Ms(allowed_ms) => allowed_ms,
            AllowedDelay::Default | AllowedDelay::Muted => REFETCH_MS,
        };
        if has_passed_record || refetched_ms <= refetched_max_ms {
            return None;
        }

        // The fetched offset may be that of a transaction marker before the record.
        let offset = refetch.offset.max(partition.first_unread.unwrap_or(0));
        Some((offset, refetched_ms))
    }

    /// Returns the verdict of each partition that waits at an open transaction.
    fn transaction_waits(&self) -> impl Iterator<Item = Verdict> {
        let lagging = self.subscribed.iter().filter(|view| view.has_lag());
        lagging.filter_map(|partition| self.wait_at_transaction(partition))
    }

    /// Returns [`Verdict::Waiting`] or [`Verdict::Blocked`] if an open transaction has delayed a
    /// partition for more than [`CURRENT_MS`].
    fn wait_at_transaction(&self, view: &PartitionView) -> Option<Verdict> {
        let transaction = view.open_transaction.clone()?;

        // The stall may have begun before the transaction, at the marker of an earlier one.
        let observed_ms = view.stalled_ms.unwrap_or(0);
        let waited_ms = view.time_lag_ms.unwrap_or(observed_ms);
        if waited_ms <= CURRENT_MS {
            return None;
        }

        let is_hanging = self.is_hanging(&transaction, waited_ms, observed_ms.min(waited_ms));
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
        // no proof, and the samples must confirm the wait. A group without members may have none.
        // For such a group, it suffices that the user may read the brokers' observations.
        observed_ms > CURRENT_MS || (self.group.members.is_empty() && self.facts.is_observed)
    }
}

/// Returns whether a partition has unread records that no open transaction hides.
fn is_readable(partition: &PartitionView) -> bool {
    partition.has_lag() && partition.open_transaction.is_none()
}

/// Returns the topics that no member reads, although the members read other topics. That stands in
/// for the subscription if the coordinator has not reported it.
fn unassigned_topics(group: &GroupView) -> BTreeSet<&str> {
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

    &group.topics() - &assigned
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
