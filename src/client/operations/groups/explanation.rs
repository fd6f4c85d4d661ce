//! Formats the evidence for a verdict as a sentence.
//!
//! The *verdict* of a consumer group says whether it keeps up with its topics, and if not, why.

use ottla_client::count;

use super::verdict::{CURRENT_MS, has_unknown_end, is_past_end, unassigned_topics};
use super::{Diagnosis, GroupView, OpenTransaction, Rebalances, StallCause, Trend, Verdict};

/// Returns the text for [`Diagnosis::explanation`].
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
        } => {
            let text = waiting_text(&format!("{topic}-{partition}"), transaction);
            // Coordinators list only the transactional ids that the user may describe, so the text
            // does not claim that an unlisted transaction hangs.
            let is_unlisted = transaction.is_ongoing == Some(false);
            if is_unlisted {
                text + ", which is not ongoing for any transactional id that you may describe"
            } else {
                text
            }
        }
        Verdict::Waiting {
            topic,
            partition,
            transaction,
        } => waiting_text(&format!("{topic}-{partition}"), transaction),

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
        } => {
            let position = format!("offset {offset} of {topic}-{partition}");
            stuck_text(&position, *stalled_ms, *stuck_partitions, *cause)
        }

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

/// Ends the sentence, and adds another one if a topic with lag has no reader.
fn with_unassigned_topic(sentence: String, group: &GroupView) -> String {
    match unassigned_topics(group).first() {
        Some(topic) => format!("{sentence}. No member reads {topic}, which has unread records."),
        None => sentence + ".",
    }
}

fn waiting_text(partition: &str, transaction: &OpenTransaction) -> String {
    let name = transaction_text(transaction);
    let offset = transaction.first_offset;
    format!("The group waits at offset {offset} of {partition} for {name}")
}

fn stuck_text(position: &str, stalled_ms: i64, partitions: usize, cause: StallCause) -> String {
    let stall = stall_text(position, stalled_ms, partitions);
    match cause {
        StallCause::Refetching => format!(
            "A consumer fetches {position} repeatedly. It may fail on this record or on a later one"
        ),
        StallCause::NotCommitting => {
            format!("{stall}. Its consumers still fetch, but usually commit much sooner")
        }
        StallCause::NotFetching => format!("{stall}. Its consumers do not fetch from the topic"),
        StallCause::Unknown => stall,
    }
}

/// Describes where and for how long the group has been stuck. `partitions` includes the partition
/// of `position`.
fn stall_text(position: &str, stalled_ms: i64, partitions: usize) -> String {
    let others = match partitions.saturating_sub(1) {
        0 => String::new(),
        others => format!(
            ", and is also stuck in {}",
            count(others, "other partition")
        ),
    };
    let time = duration_text(stalled_ms);
    format!("The group has been at {position} for at least {time}{others}")
}

/// Describes the lag so that the text can follow "The group has".
fn lag_text(group: &GroupView) -> String {
    let Some(lag) = group.known_lag() else {
        return "an unknown lag".to_owned();
    };

    let known_partitions = group
        .partitions
        .iter()
        .filter(|partition| partition.lag.is_some())
        .count();
    let all_partitions = group.partitions.len();

    let mut text = match lag {
        0 => "no unread records".to_owned(),
        _ if group.has_compacted_lag() => {
            format!("a lag of up to {}", count(lag as usize, "record"))
        }
        _ => format!("a lag of {}", count(lag as usize, "record")),
    };

    if lag > 0
        && let Some(time_lag_ms) = group.time_lag_ms
    {
        text += &format!(" and {}", duration_text(time_lag_ms));
    }
    if known_partitions < all_partitions {
        text += &format!(" in {known_partitions} of {all_partitions} partitions");
    }
    text
}

fn rebalances_text(rebalances: Option<&Rebalances>) -> String {
    let Some(recent) = rebalances.filter(|recent| recent.count > 0) else {
        return "The group is assigning partitions to its members".to_owned();
    };

    let number = count(recent.count, "rebalance");
    let period = duration_text(recent.period_ms);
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

/// Returns the reason for [`Verdict::Unknown`].
fn unknown_text(group: &GroupView) -> String {
    let partitions = &group.partitions;

    if let Some(partition) = partitions.iter().find(|view| is_past_end(view)) {
        let name = partition.name();
        return format!("The committed offset of {name} is after the log end");
    }

    if let Some(partition) = partitions.iter().find(|view| has_unknown_end(view)) {
        let name = partition.name();
        let reason = partition.lag_error.as_deref().unwrap_or("no end offset");
        let reason = reason.trim_end_matches('.');
        return format!("The lag of {name} is unknown: {reason}");
    }

    "The group has no committed offsets".to_owned()
}

fn rates_text(trend: Trend) -> String {
    let format_rate = |rate: f64| {
        let decimals = if rate > 0.0 && rate < 10.0 { 2 } else { 0 };
        format!("{rate:.decimals$}")
    };

    let read = format_rate(trend.read_per_second);
    let written = format_rate(trend.written_per_second);
    format!("The group reads {read} records/s while {written} are written")
}

/// Formats a duration in one unit, rounded down: `90 s`, `12 min`, `5 h` or `3 d`. A unit is used
/// from 2 on, because `1 h` could stand for almost twice that time.
pub fn duration_text(duration_ms: i64) -> String {
    const MINUTE: i64 = 60;
    const HOUR: i64 = 60 * MINUTE;
    const DAY: i64 = 24 * HOUR;

    match duration_ms / 1000 {
        seconds if seconds < 2 * MINUTE => format!("{seconds} s"),
        seconds if seconds < 2 * HOUR => format!("{} min", seconds / MINUTE),
        seconds if seconds < 2 * DAY => format!("{} h", seconds / HOUR),
        seconds => format!("{} d", seconds / DAY),
    }
}
