//! Verdict of a group: whether it keeps up with its topics, and if not, why. Sends no requests and reads no clock.

use std::collections::HashMap;

use ottla_client::{GroupState, count};
use serde::Serialize;

use super::samples::History;
use super::{GroupView, OpenTransaction, PartitionView, Sample, Trend};

/// A group is current if its unread records are at most this old. Most consumers commit only every 5 s.
const CURRENT_MS: i64 = 15_000;
/// Time without commit progress after which a partition is stuck.
const STUCK_MS: i64 = 60_000;
/// A backlog explains the stall of another partition of its member, unless that has more than this multiple of its lag.
const BACKLOG_FACTOR: i64 = 10;
/// A group is skewed if one partition has at least this share of the lag, and at least this lag.
const SKEWED_PERCENT: i64 = 75;
const SKEWED_LAG_MIN: i64 = 100;
/// Number of recent rebalances from which a group counts as rebalancing even while it is stable.
const FREQUENT_REBALANCES: usize = 3;

/// Facts that only the brokers know. The Kafka protocol does not report them.
#[derive(Clone, Debug, Default)]
pub struct BrokerFacts {
    pub rebalances: Option<Rebalances>,
    /// Set if the brokers currently throttle a member.
    pub throttle: Option<Throttle>,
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
    /// The throttled client, such as `User:alice with client id billing`. Brokers do not record which quota it has exceeded.
    pub entity: String,
}

/// State of a group with its evidence. The first variant that applies is the verdict.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "json-schema", derive(schemars::JsonSchema))]
#[serde(tag = "verdict", rename_all = "snake_case")]
pub enum Verdict {
    NoMembers,
    /// A rebalance is in progress, or there were at least three recently.
    Rebalancing {
        rebalances: Option<Rebalances>,
    },
    /// The group has waited for more than 15 s at an open transaction.
    Blocked {
        topic: String,
        partition: i32,
        transaction: OpenTransaction,
    },
    /// The group is not current, and the brokers throttle a member.
    Throttled {
        throttle: Throttle,
    },
    /// Partitions have had unread records and no commit progress for 60 s, and their members are not busy with the backlog
    /// of other partitions. The fields describe the longest stall.
    Stuck {
        topic: String,
        partition: i32,
        /// Offset of the first unread record, or the committed offset if that is unknown.
        offset: i64,
        member: Option<String>,
        stalled_ms: i64,
        stuck_partitions: usize,
    },
    /// The group is not current, and one of several partitions has at least 75 % of the lag.
    Skewed {
        topic: String,
        partition: i32,
        member: Option<String>,
        lag_percent: i64,
    },
    /// The group reads less than is written. [`Diagnosis::trend`] has the rates.
    TooSlow,
    /// The group reads more than is written.
    CatchingUp,
    /// The group is not current. The lag is constant, or the samples do not suffice for another verdict.
    Behind,
    /// The group has no committed offsets, or a leader has not returned an end offset.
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
    /// Returns the name for people, such as `too slow`.
    pub fn name(&self) -> &'static str {
        match self {
            Self::NoMembers => "no members",
            Self::Rebalancing { .. } => "rebalancing",
            Self::Blocked { .. } => "blocked",
            Self::Throttled { .. } => "throttled",
            Self::Stuck { .. } => "stuck",
            Self::Skewed { .. } => "skewed",
            Self::TooSlow => "too slow",
            Self::CatchingUp => "catching up",
            Self::Behind => "behind",
            Self::Unknown => "unknown",
            Self::Current => "current",
        }
    }
}

/// Returns the verdict of a group. `samples` are earlier samples of the same group, oldest first; there may be none.
///
/// Call [`add_time_lag`](super::add_time_lag) first. Otherwise, transaction markers count as lag, and open transactions
/// are not detected.
pub fn diagnose(group: &GroupView, samples: &[Sample], facts: &BrokerFacts) -> Diagnosis {
    let history = History::new(group, samples);
    let (trend, known_lag) = (history.trend(), group.known_lag());
    let catch_up_ms = match (known_lag, trend) {
        (Some(lag), Some(trend)) if trend.lag_change_per_second < 0.0 => {
            Some((lag as f64 * 1000.0 / -trend.lag_change_per_second) as i64)
        }
        _ => None,
    };
    let mut diagnosis = Diagnosis {
        verdict: verdict(group, &history, trend, facts),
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

fn verdict(group: &GroupView, history: &History<'_>, trend: Option<Trend>, facts: &BrokerFacts) -> Verdict {
    if group.members.is_empty() {
        return Verdict::NoMembers;
    }
    let rebalances = facts.rebalances.clone();
    let is_frequent = rebalances
        .as_ref()
        .is_some_and(|recent| recent.count >= FREQUENT_REBALANCES);
    if is_frequent || is_rebalancing(GroupState::parse(group.state)) {
        return Verdict::Rebalancing { rebalances };
    }
    if let Some(blocked) = group
        .partitions
        .iter()
        .find_map(|partition| blocked(partition, history))
    {
        return blocked;
    }
    let stuck = stuck(group, history);
    let is_behind =
        |partition: &PartitionView| partition.has_lag() && !history.is_recent(partition, CURRENT_MS);
    if stuck.is_none() && !group.partitions.iter().any(is_behind) {
        let is_unknown = group.known_lag().is_none() || group.partitions.iter().any(has_unknown_end);
        return if is_unknown {
            Verdict::Unknown
        } else {
            Verdict::Current
        };
    }
    if let Some(throttle) = facts.throttle.clone() {
        return Verdict::Throttled { throttle };
    }
    stuck.or_else(|| skewed(group)).unwrap_or(match trend {
        Some(trend) if trend.lag_change_per_second > 0.0 => Verdict::TooSlow,
        Some(trend) if trend.lag_change_per_second < 0.0 => Verdict::CatchingUp,
        _ => Verdict::Behind,
    })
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

fn has_unknown_end(partition: &PartitionView) -> bool {
    partition.lag.is_none() && partition.end.is_none()
}

fn blocked(partition: &PartitionView, history: &History<'_>) -> Option<Verdict> {
    let transaction = partition.open_transaction.as_ref()?;
    // Short transactions are normal.
    let waited_ms = history.stalled_ms(partition).max(partition.time_lag_ms)?;
    (waited_ms > CURRENT_MS && !history.is_recent(partition, CURRENT_MS)).then(|| Verdict::Blocked {
        topic: partition.topic.clone(),
        partition: partition.partition,
        transaction: transaction.clone(),
    })
}

fn stuck(group: &GroupView, history: &History<'_>) -> Option<Verdict> {
    let mut stalls: Vec<(i64, &PartitionView)> = Vec::new();
    // For each member, the largest lag of a partition in which it has recently advanced through old records.
    let mut backlogs: HashMap<&Option<String>, i64> = HashMap::new();
    for partition in &group.partitions {
        let stalled_ms = history.stalled_ms(partition).unwrap_or(0);
        if stalled_ms >= STUCK_MS {
            stalls.push((stalled_ms, partition));
        } else if partition.time_lag_ms > Some(stalled_ms + CURRENT_MS) {
            let backlog = backlogs.entry(&partition.member).or_default();
            *backlog = partition.lag.unwrap_or(0).max(*backlog);
        }
    }
    // A slow consumer processes all fetched records of one partition before it turns to the next.
    stalls.retain(|(_, partition)| {
        let backlog = backlogs.get(&partition.member);
        backlog.is_none_or(|backlog| Some(backlog.saturating_mul(BACKLOG_FACTOR)) < partition.lag)
    });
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
    })
}

fn skewed(group: &GroupView) -> Option<Verdict> {
    let known = group
        .partitions
        .iter()
        .filter(|partition| partition.lag.is_some());
    let largest = known.clone().max_by_key(|partition| partition.lag)?;
    let lag = largest.lag.filter(|lag| *lag >= SKEWED_LAG_MIN)?;
    let lag_percent = (lag as f64 * 100.0 / group.known_lag()? as f64) as i64;
    (known.count() > 1 && lag_percent >= SKEWED_PERCENT).then(|| Verdict::Skewed {
        topic: largest.topic.clone(),
        partition: largest.partition,
        member: largest.member.clone(),
        lag_percent,
    })
}

fn explanation(group: &GroupView, diagnosis: &Diagnosis) -> String {
    let lag = lag_text(group);
    let rates = diagnosis.trend.map(rates_text).unwrap_or_default();
    let sentence = match &diagnosis.verdict {
        Verdict::NoMembers => format!("No consumer has joined the group, and it has {lag}"),
        Verdict::Rebalancing { rebalances } => rebalances_text(rebalances.as_ref()),
        Verdict::Blocked {
            topic,
            partition,
            transaction,
        } => {
            let (name, offset) = (transaction_text(transaction), transaction.first_offset);
            format!("The group waits at offset {offset} of {topic}-{partition} for {name}")
        }
        Verdict::Throttled { throttle } => {
            let entity = &throttle.entity;
            format!("The quota for fetches of {entity} throttles the group, which has {lag}")
        }
        Verdict::Stuck {
            topic,
            partition,
            offset,
            stalled_ms,
            stuck_partitions,
            ..
        } => {
            let time = duration_text(*stalled_ms);
            let others = match stuck_partitions.saturating_sub(1) {
                0 => String::new(),
                others => format!(", and is also stuck in {}", count(others, "other partition")),
            };
            format!(
                "The group has been at offset {offset} of {topic}-{partition} for at least {time}{others}"
            )
        }
        Verdict::Skewed {
            topic,
            partition,
            lag_percent,
            ..
        } => {
            format!("Partition {topic}-{partition} has {lag_percent} % of the lag")
        }
        Verdict::TooSlow => rates,
        Verdict::CatchingUp => {
            let time = duration_text(diagnosis.catch_up_ms.unwrap_or_default());
            format!("{rates}, and catches up in about {time}")
        }
        Verdict::Behind => format!("The group has {lag}"),
        Verdict::Unknown => unknown_text(group),
        Verdict::Current if diagnosis.known_lag == Some(0) => format!("The group has {lag}"),
        Verdict::Current => format!("The group is at most {} behind", duration_text(CURRENT_MS)),
    };
    sentence + "."
}

/// Returns the object of "The group has".
fn lag_text(group: &GroupView) -> String {
    let Some(lag) = group.known_lag() else {
        return "an unknown lag".to_owned();
    };
    let known = group
        .partitions
        .iter()
        .filter(|partition| partition.lag.is_some());
    let (known, all) = (known.count(), group.partitions.len());
    let mut text = match lag {
        0 => "no unread records".to_owned(),
        _ => format!("a lag of {}", count(lag as usize, "record")),
    };
    if let Some(time_lag_ms) = group.time_lag_ms.filter(|_| lag > 0) {
        text += &format!(" and {}", duration_text(time_lag_ms));
    }
    if known < all {
        text += &format!(" in {known} of {all} partitions");
    }
    text
}

fn rebalances_text(rebalances: Option<&Rebalances>) -> String {
    let Some(recent) = rebalances.filter(|recent| recent.count > 0) else {
        return "The group is assigning partitions to its members".to_owned();
    };
    let (number, period) = (count(recent.count, "rebalance"), duration_text(recent.period_ms));
    let mut text = format!("The group has had {number} in {period}");
    if let Some(reason) = &recent.last_reason {
        text += &format!(" (last reason: {reason})");
    }
    text
}

fn transaction_text(transaction: &OpenTransaction) -> String {
    match (&transaction.transactional_id, transaction.producer_id) {
        (Some(id), _) => format!("the open transaction of {id}"),
        (None, Some(id)) => format!("the open transaction of producer {id}"),
        (None, None) => "an open transaction".to_owned(),
    }
}

fn unknown_text(group: &GroupView) -> String {
    let Some(partition) = group
        .partitions
        .iter()
        .find(|partition| has_unknown_end(partition))
    else {
        return "The group has no committed offsets".to_owned();
    };
    let reason = partition.lag_error.as_deref().unwrap_or("no end offset");
    let (name, reason) = (partition.name(), reason.trim_end_matches('.'));
    format!("The lag of {name} is unknown: {reason}")
}

fn rates_text(trend: Trend) -> String {
    let [read, written] = [trend.read_per_second, trend.written_per_second].map(|rate| {
        let decimals = if rate > 0.0 && rate < 10.0 { 2 } else { 0 };
        format!("{rate:.decimals$}")
    });
    format!("The group reads {read} records/s while {written} are written")
}

/// Formats a duration in one unit, rounded down: `90 s`, `12 min`, `5 h` or `3 d`.
pub fn duration_text(duration_ms: i64) -> String {
    match duration_ms / 1000 {
        seconds @ ..120 => format!("{seconds} s"),
        seconds @ 120..7200 => format!("{} min", seconds / 60),
        seconds @ 7200..172_800 => format!("{} h", seconds / 3600),
        seconds => format!("{} d", seconds / 86_400),
    }
}
