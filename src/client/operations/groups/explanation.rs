//! Formats the evidence for a verdict as a sentence.
//!
//! The *verdict* of a consumer group says whether it keeps up with its topics, and if not, why.

use ottla_activity::{Departure, DepartureCause};
use ottla_client::count;

use super::verdict::{
    CURRENT_MS, DEFAULT_ALLOWED_DELAY_MS, Evidence, has_unknown_end, is_past_end,
};
use super::{AllowedDelay, Diagnosis, GroupView, OpenTransaction, Trend, Verdict};

/// Returns the text for [`Diagnosis::explanation`].
pub(super) fn explanation(
    group: &GroupView,
    diagnosis: &Diagnosis,
    evidence: &Evidence<'_>,
) -> String {
    let mut sentences = verdict_sentences(group, diagnosis);

    let deleted = evidence.deleted_records();
    if deleted > 0 {
        let records = count(deleted as usize, "unread record");
        sentences.push(format!("{records} have been deleted"));
    }

    let mut lagging = group.partitions.iter().filter(|view| view.has_lag());
    if let Some(former) = lagging.find(|view| evidence.former_topics.contains(&*view.topic)) {
        sentences.push(format!(
            "No member reads {}, which has unread records",
            former.topic
        ));
    }

    sentences.join(". ") + "."
}

/// Returns the sentences without their full stops.
fn verdict_sentences(group: &GroupView, diagnosis: &Diagnosis) -> Vec<String> {
    let lag = lag_text(group);
    let has_lag = format!("The group has {lag}");
    let rates = diagnosis
        .trend
        .map(|trend| rates_text(trend, diagnosis.catch_up_ms));

    let (first, second) = match &diagnosis.verdict {
        Verdict::Blocked {
            topic,
            partition,
            transaction,
        } => {
            let mut text = waiting_text(&format!("{topic}-{partition}"), transaction);
            // Coordinators list only the transactional ids that the user may describe, so the text
            // does not claim that an unlisted transaction hangs.
            if transaction.is_ongoing == Some(false) {
                text += ", which is not ongoing for any transactional id that you may describe";
            }
            (text, None)
        }
        Verdict::Waiting {
            topic,
            partition,
            transaction,
        } => (
            waiting_text(&format!("{topic}-{partition}"), transaction),
            None,
        ),

        Verdict::Stuck {
            topic,
            partition,
            offset,
            is_refetched: true,
            ..
        } => (
            format!("A consumer fetches offset {offset} of {topic}-{partition} repeatedly"),
            Some("It may fail on this record or on a later one".to_owned()),
        ),
        Verdict::Stuck {
            topic,
            partition,
            offset,
            stalled_ms,
            stuck_partitions,
            ..
        } => {
            let position = format!("offset {offset} of {topic}-{partition}");
            (stall_text(&position, *stalled_ms, *stuck_partitions), None)
        }

        Verdict::Failed { departure } => (
            departure_text(departure, group.time_ms),
            Some(format!(
                "The group has not advanced since then, and has {lag}"
            )),
        ),
        Verdict::NoMembers { departure } => (
            format!("The group has no members, and {lag}"),
            departure
                .as_ref()
                .map(|departure| departure_text(departure, group.time_ms)),
        ),

        Verdict::Throttled { throttle } => {
            let entity = &throttle.entity;
            let text =
                format!("The quota for fetches of {entity} throttles the group, which has {lag}");
            (text, None)
        }
        Verdict::Late {
            topic, partition, ..
        } => (late_text(&format!("{topic}-{partition}"), diagnosis), rates),

        Verdict::Rebalancing => (
            "The group is assigning partitions to its members".to_owned(),
            None,
        ),
        Verdict::RecordsDeleted => (has_lag, None),
        Verdict::Behind => (has_lag, rates),
        Verdict::Unknown => (unknown_text(group), None),
        Verdict::Current if diagnosis.known_lag == Some(0) => (has_lag, None),
        Verdict::Current => {
            let text = format!("The group is at most {} behind", duration_text(CURRENT_MS));
            (text, None)
        }
    };

    [first].into_iter().chain(second).collect()
}

fn late_text(partition: &str, diagnosis: &Diagnosis) -> String {
    let delay = duration_text(diagnosis.delay_ms);
    let allowed = duration_text(match diagnosis.allowed_delay {
        AllowedDelay::Ms(allowed_ms) => allowed_ms,
        AllowedDelay::Default | AllowedDelay::Muted => DEFAULT_ALLOWED_DELAY_MS,
    });
    format!(
        "A record of {partition} has waited for {delay}, which is more than the allowed {allowed}"
    )
}

fn departure_text(departure: &Departure, now_ms: i64) -> String {
    let event = match departure.cause {
        DepartureCause::PollTimeout => "The last member exceeded max.poll.interval.ms",
        DepartureCause::SessionTimeout => "The session of the last member expired",
        DepartureCause::RebalanceTimeout => "The last member did not complete a rebalance",
        DepartureCause::Left => "The last member left",
    };
    let age = duration_text(now_ms.saturating_sub(departure.time_ms).max(0));

    match &departure.reason {
        Some(reason) => format!(
            "{event} {age} ago (its reason: {})",
            reason.trim_end_matches('.')
        ),
        None => format!("{event} {age} ago"),
    }
}

fn waiting_text(partition: &str, transaction: &OpenTransaction) -> String {
    let name = transaction_text(transaction);
    let offset = transaction.first_offset;
    format!("The group waits at offset {offset} of {partition} for {name}")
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

fn rates_text(trend: Trend, catch_up_ms: Option<i64>) -> String {
    let format_rate = |rate: f64| {
        let decimals = if rate > 0.0 && rate < 10.0 { 2 } else { 0 };
        format!("{rate:.decimals$}")
    };

    let read = format_rate(trend.read_per_second);
    let written = format_rate(trend.written_per_second);
    let rates = format!("It commits {read} records/s while {written} are written");
    match catch_up_ms {
        Some(time_ms) => format!(
            "{rates}, and catches up in about {}",
            duration_text(time_ms)
        ),
        None => rates,
    }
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
