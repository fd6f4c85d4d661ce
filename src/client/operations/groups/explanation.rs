//! The evidence for a verdict as a sentence.

use ottla_client::count;

use super::verdict::{CURRENT_MS, has_unknown_end, is_past_end, unassigned_topics};
use super::{Diagnosis, GroupView, OpenTransaction, Rebalances, StallCause, Trend, Verdict};

pub(super) fn explanation(group: &GroupView, diagnosis: &Diagnosis) -> String {
    let lag = lag_text(group);
    let rates = diagnosis.trend.map(rates_text).unwrap_or_default();
    let sentence = match &diagnosis.verdict {
        Verdict::NoMembers => format!("The group has no members, and {lag}"),
        Verdict::Rebalancing { rebalances } => rebalances_text(rebalances.as_ref()),
        Verdict::Blocked {
            topic,
            partition,
            transaction,
        }
        | Verdict::Waiting {
            topic,
            partition,
            transaction,
        } => {
            let (name, offset) = (transaction_text(transaction), transaction.first_offset);
            let is_hanging = matches!(diagnosis.verdict, Verdict::Blocked { .. })
                && transaction.is_ongoing == Some(false);
            let end = if is_hanging {
                ", which is not ongoing for any transactional id that you may describe"
            } else {
                ""
            };
            format!("The group waits at offset {offset} of {topic}-{partition} for {name}{end}")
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
            cause,
            ..
        } => stuck_text(
            &format!("offset {offset} of {topic}-{partition}"),
            *stalled_ms,
            *stuck_partitions,
            *cause,
        ),
        Verdict::Reading { uncommitted_ms } | Verdict::NotCommitting { uncommitted_ms } => {
            let time = duration_text(*uncommitted_ms);
            format!(
                "The consumers fetch new records, and have not committed them for at least {time}"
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
        Verdict::FallingBehind => rates,
        Verdict::CatchingUp => {
            let time = duration_text(diagnosis.catch_up_ms.unwrap_or_default());
            format!("{rates}, and catches up in about {time}")
        }
        Verdict::Behind => format!("The group has {lag}"),
        Verdict::Unknown => unknown_text(group),
        Verdict::Current if diagnosis.known_lag == Some(0) => format!("The group has {lag}"),
        Verdict::Current => format!("The group is at most {} behind", duration_text(CURRENT_MS)),
    };
    with_unassigned_topic(sentence, group)
}

fn with_unassigned_topic(sentence: String, group: &GroupView) -> String {
    match unassigned_topics(group).first() {
        Some(topic) => format!("{sentence}. No member reads {topic}, which has unread records."),
        None => sentence + ".",
    }
}

fn stuck_text(position: &str, stalled_ms: i64, partitions: usize, cause: StallCause) -> String {
    let evidence = match cause {
        StallCause::Refetching => {
            return format!(
                "A consumer fetches {position} repeatedly. It may fail on this record or on a \
                 later one"
            );
        }
        StallCause::NotCommitting => ". Its consumers still fetch, but usually commit much sooner",
        StallCause::NotFetching => ". Its consumers do not fetch from the topic",
        StallCause::Unknown => "",
    };
    let others = match partitions.saturating_sub(1) {
        0 => String::new(),
        others => format!(
            ", and is also stuck in {}",
            count(others, "other partition")
        ),
    };
    let time = duration_text(stalled_ms);
    format!("The group has been at {position} for at least {time}{others}{evidence}")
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
        _ if group.has_compacted_lag() => {
            format!("a lag of up to {}", count(lag as usize, "record"))
        }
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
    let (number, period) = (
        count(recent.count, "rebalance"),
        duration_text(recent.period_ms),
    );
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
    if let Some(partition) = group
        .partitions
        .iter()
        .find(|partition| is_past_end(partition))
    {
        return format!(
            "The committed offset of {} is after the log end",
            partition.name()
        );
    }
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
