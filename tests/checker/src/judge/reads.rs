//! Rules for single polls and for polls compared with each other.

use std::collections::BTreeMap;

use crate::history::{Isolation, Operation, Partition, Poll};

use super::index::{Index, Span, largest_before};
use super::{Findings, Rule};

pub fn judge(index: &Index, findings: &mut Findings) {
    for (_, poll) in &index.polls {
        goes_forward(poll, findings);
        leaves_nothing_out(index, poll, findings);
    }
    for limit in [&HIGH_WATERMARK, &LAST_STABLE_OFFSET] {
        limits_only_rise(index, limit, findings);
        nothing_lies_beyond(index, limit, findings);
    }
    ends_only_rise(index, findings);
}

/// An offset up to which polls may return records: the high watermark or the last stable offset.
struct Limit {
    name: &'static str,
    of: fn(&Poll) -> i64,
    /// Offset that the limit must have reached for the poll to return its records.
    shown: fn(&Poll) -> i64,
}

const HIGH_WATERMARK: Limit = Limit {
    name: "high watermark",
    of: |poll| poll.high_watermark,
    shown: |poll| {
        if poll.last_stable_offset > poll.high_watermark {
            poll.last_stable_offset
        } else {
            end_of_records(poll)
        }
    },
};

const LAST_STABLE_OFFSET: Limit = Limit {
    name: "last stable offset",
    of: |poll| poll.last_stable_offset,
    shown: |poll| match poll.isolation {
        Isolation::Committed => end_of_records(poll),
        Isolation::Uncommitted => 0,
    },
};

fn end_of_records(poll: &Poll) -> i64 {
    poll.records.last().map_or(0, |(offset, _)| offset + 1)
}

fn goes_forward(poll: &Poll, findings: &mut Findings) {
    let first = poll
        .records
        .first()
        .filter(|(offset, _)| *offset < poll.from);
    let back = poll.records.windows(2).find(|pair| pair[0].0 >= pair[1].0);
    if first.is_some() || back.is_some() {
        findings.add(
            Rule::Skipped,
            format!(
                "partition {}: a poll from {} has offsets out of order",
                poll.partition, poll.from
            ),
        );
    }
}

/// Between its first offset and its last record, a poll must return every record that the final
/// read of the partition contains.
fn leaves_nothing_out(index: &Index, poll: &Poll, findings: &mut Findings) {
    let held = index.last_read(poll.partition, poll.isolation);
    let (Some(held), Some((last, _))) = (held, poll.records.last()) else {
        return;
    };
    let polled: BTreeMap<i64, u64> = poll.records.iter().copied().collect();
    if *last < poll.from {
        return;
    }
    for (offset, value) in held.by_offset.range(poll.from..=*last) {
        if !polled.contains_key(offset) {
            findings.add(
                Rule::Skipped,
                format!(
                    "value {value} at {}@{offset} is missing from a poll of {}..={last}",
                    poll.partition, poll.from
                ),
            );
        }
    }
}

/// Checked per leader, because a new leader learns the high watermark only after its election. On a
/// single node the rule also applies across restarts. That is more than Apache Kafka guarantees:
/// its leaders may start with the high watermark of a checkpoint (KIP-207).
fn limits_only_rise(index: &Index, limit: &Limit, findings: &mut Findings) {
    for ((partition, _), spans) in spans(index, limit.of) {
        let reported: Vec<Span> = spans.iter().map(|(span, _)| *span).collect();
        for (span, before) in reported.iter().zip(largest_before(&reported)) {
            if before.is_some_and(|before| before > span.figure) {
                findings.add(
                    Rule::WatermarkBack,
                    format!(
                        "partition {partition}: the {} is {} after {before:?}",
                        limit.name, span.figure
                    ),
                );
            }
        }
    }
}

/// A poll may return records beyond its own limit: Apache Kafka reads the limit before the records,
/// so records appended in between are included. Polls that start later must not have a lower limit.
fn nothing_lies_beyond(index: &Index, limit: &Limit, findings: &mut Findings) {
    for ((partition, _), spans) in spans(index, limit.shown) {
        let shown: Vec<Span> = spans.iter().map(|(span, _)| *span).collect();
        for ((_, poll), before) in spans.iter().zip(largest_before(&shown)) {
            let reported = (limit.of)(poll);
            if before.is_some_and(|before| before > reported) {
                findings.add(
                    Rule::BeyondStable,
                    format!(
                        "partition {partition}: the {} is {reported}, but an earlier poll read up \
                         to {before:?}",
                        limit.name
                    ),
                );
            }
        }
    }
}

/// The end offset of a partition never decreases, even with a new leader (KIP-207), and is not
/// below any earlier high watermark. A replaced leader that does not know of its successor may
/// return a lower one.
fn ends_only_rise(index: &Index, findings: &mut Findings) {
    let mut reported: BTreeMap<Partition, Vec<(&Operation, i32, i64, bool)>> = BTreeMap::new();
    for (operation, partition, epoch, offset) in &index.ends {
        let reported = reported.entry(*partition).or_default();
        reported.push((operation, *epoch, *offset, true));
    }
    for (operation, poll) in &index.polls {
        if let (Some(epoch), Some(reported)) =
            (poll.leader_epoch, reported.get_mut(&poll.partition))
        {
            reported.push((operation, epoch, poll.high_watermark, false));
        }
    }
    for (partition, mut by_call) in reported {
        let mut by_end = by_call.clone();
        by_call.sort_by_key(|(operation, ..)| operation.called);
        by_end.sort_by_key(|(operation, ..)| operation.done);
        let mut ended = by_end.into_iter().peekable();
        let mut largest: BTreeMap<i32, i64> = BTreeMap::new();
        for (operation, epoch, offset, _) in by_call.into_iter().filter(|(.., is_end)| *is_end) {
            while let Some((_, epoch, offset, _)) =
                ended.next_if(|(end, ..)| end.done < operation.called)
            {
                let largest = largest.entry(epoch).or_insert(offset);
                *largest = offset.max(*largest);
            }
            let before = largest.range(..=epoch).map(|(_, offset)| *offset).max();
            if before.is_some_and(|before| before > offset) {
                findings.add(
                    Rule::WatermarkBack,
                    format!(
                        "partition {partition}: it ends at {offset} in epoch {epoch}, but \
                         {before:?} was reported earlier"
                    ),
                );
            }
        }
    }
}

/// Spans by partition and, in a cluster, by leader epoch.
type Spans<'h> = BTreeMap<(Partition, Option<i32>), Vec<(Span, &'h Poll)>>;

fn spans<'h>(index: &Index<'h>, figure: fn(&Poll) -> i64) -> Spans<'h> {
    let mut by_leader = Spans::new();
    for (operation, poll) in &index.polls {
        let span = Span {
            called: operation.called,
            done: operation.done,
            figure: figure(poll),
        };
        by_leader
            .entry((poll.partition, poll.leader_epoch))
            .or_default()
            .push((span, *poll));
    }
    by_leader
}
