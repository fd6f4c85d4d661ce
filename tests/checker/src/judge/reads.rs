//! Rules for single polls and for polls compared with each other.
//!
//! A poll is one Fetch request with its response, and the final read has the contents of a
//! partition after the run. A span is an offset with the start (`called`) and end (`done`) of its
//! operation. `largest_before` returns for each span the largest offset of those that ended before
//! it began.
//!
//! A limit is the high watermark or the last stable offset. Each poll reports both limits. Its
//! records also imply a limit: a poll that returns offset 7 shows that the high watermark has
//! reached 8. A later poll of the same leader must not report less than either value.

use std::collections::{BTreeMap, BTreeSet};

use crate::history::{Isolation, Operation, Partition, Poll};

use super::index::{EndOffset, Index, Span, largest_before};
use super::{Findings, Rule};

pub fn judge(index: &Index, findings: &mut Findings) {
    for (_, poll) in &index.polls {
        offsets_ascend(poll, findings);
        skips_no_record(index, poll, findings);
    }
    for limit in [&HIGH_WATERMARK, &LAST_STABLE_OFFSET] {
        limits_only_rise(index, limit, findings);
        nothing_lies_beyond(index, limit, findings);
    }
    end_offsets_only_rise(index, findings);
}

/// An offset up to which polls may return records: the high watermark or the last stable offset.
struct Limit {
    name: &'static str,
    /// Value of the limit in the response.
    reported: fn(&Poll) -> i64,
    /// Offset that the limit must have reached for the poll to return its records.
    implied: fn(&Poll) -> i64,
}

const HIGH_WATERMARK: Limit = Limit {
    name: "high watermark",
    reported: |poll| poll.high_watermark,
    implied: |poll| {
        // The last stable offset never exceeds the high watermark. If the response has a larger
        // one, the high watermark has reached that offset too.
        if poll.last_stable_offset > poll.high_watermark {
            poll.last_stable_offset
        } else {
            end_of_records(poll)
        }
    },
};

const LAST_STABLE_OFFSET: Limit = Limit {
    name: "last stable offset",
    reported: |poll| poll.last_stable_offset,
    implied: |poll| match poll.isolation {
        Isolation::Committed => end_of_records(poll),
        // Such a poll may read beyond the last stable offset, so it implies nothing.
        Isolation::Uncommitted => 0,
    },
};

fn end_of_records(poll: &Poll) -> i64 {
    poll.records.last().map_or(0, |(offset, _)| offset + 1)
}

/// The records of a poll must begin at or after its fetch offset, and their offsets must increase.
fn offsets_ascend(poll: &Poll, findings: &mut Findings) {
    let starts_early = poll
        .records
        .first()
        .is_some_and(|(offset, _)| *offset < poll.from);
    let is_ascending = poll
        .records
        .is_sorted_by(|(earlier, _), (later, _)| earlier < later);

    if starts_early || !is_ascending {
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
fn skips_no_record(index: &Index, poll: &Poll, findings: &mut Findings) {
    let Some(log) = index.final_read(poll.partition, poll.isolation) else {
        return;
    };
    let Some((last, _)) = poll.records.last() else {
        return;
    };
    // `offsets_ascend` reports this case.
    if *last < poll.from {
        return;
    }

    let polled: BTreeSet<i64> = poll.records.iter().map(|(offset, _)| *offset).collect();
    for (offset, value) in log.by_offset.range(poll.from..=*last) {
        if !polled.contains(offset) {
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

/// A poll must not report a lower limit than a poll that ended before it began.
///
/// The rule is checked per leader, because a new leader learns the high watermark only after its
/// election. On a single node the rule also applies across restarts. That is more than Apache Kafka
/// guarantees: its leaders may start with the high watermark of a checkpoint (KIP-207).
fn limits_only_rise(index: &Index, limit: &Limit, findings: &mut Findings) {
    for ((partition, _), polls) in polls_by_leader(index) {
        let reported = spans(&polls, limit.reported);
        for (span, before) in reported.iter().zip(largest_before(&reported)) {
            if before.is_some_and(|before| before > span.offset) {
                findings.add(
                    Rule::WatermarkBack,
                    format!(
                        "partition {partition}: the {} is {} after {before:?}",
                        limit.name, span.offset
                    ),
                );
            }
        }
    }
}

/// A poll may return records beyond its own limit: Apache Kafka reads the limit before the records,
/// so records appended in between are included. Polls that start later must not have a lower limit.
fn nothing_lies_beyond(index: &Index, limit: &Limit, findings: &mut Findings) {
    for ((partition, _), polls) in polls_by_leader(index) {
        let implied = spans(&polls, limit.implied);
        for ((_, poll), before) in polls.iter().zip(largest_before(&implied)) {
            let reported = (limit.reported)(poll);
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

/// The end offset that ListOffsets returns never decreases, even with a new leader (KIP-207), and
/// is not below any earlier high watermark.
///
/// A replaced leader that does not know of its successor may return an outdated offset. Each result
/// is therefore compared only with the offsets from its own leader epoch and from earlier epochs.
fn end_offsets_only_rise(index: &Index, findings: &mut Findings) {
    let mut by_partition: BTreeMap<Partition, Vec<EndOffset>> = BTreeMap::new();
    for end in &index.end_offsets {
        by_partition.entry(end.partition).or_default().push(*end);
    }

    for (partition, mut ends) in by_partition {
        let mut lower_bounds = high_watermarks(index, partition);
        lower_bounds.extend(&ends);
        ends.sort_by_key(|end| end.operation.called);

        for (end, before) in ends.iter().zip(largest_bounds_before(&ends, lower_bounds)) {
            if before.is_some_and(|before| before > end.offset) {
                let text = format!(
                    "partition {partition}: it ends at {} in epoch {}, but {before:?} was \
     reported earlier",
                    end.offset, end.leader_epoch
                );
                findings.add(Rule::WatermarkBack, text);
            }
        }
    }
}

/// Returns for each of `ends` the largest bound that was reported before its request began, in the
/// same or an earlier leader epoch. `ends` must be in the order of their starts.
fn largest_bounds_before(ends: &[EndOffset], mut bounds: Vec<EndOffset>) -> Vec<Option<i64>> {
    bounds.sort_by_key(|bound| bound.operation.done);
    let mut bounds = bounds.into_iter().peekable();

    // Each request first takes in the bounds that were reported before it began, which also precede
    // all later requests.
    let mut largest_by_epoch: BTreeMap<i32, i64> = BTreeMap::new();
    let mut result = Vec::with_capacity(ends.len());
    for end in ends {
        let called = end.operation.called;
        while let Some(bound) = bounds.next_if(|bound| bound.operation.done < called) {
            let largest = largest_by_epoch
                .entry(bound.leader_epoch)
                .or_insert(bound.offset);
            *largest = bound.offset.max(*largest);
        }

        let up_to_epoch = largest_by_epoch.range(..=end.leader_epoch);
        result.push(up_to_epoch.map(|(_, offset)| *offset).max());
    }
    result
}

/// Returns the high watermarks of the polls of a partition that have a leader epoch.
fn high_watermarks<'h>(index: &Index<'h>, partition: Partition) -> Vec<EndOffset<'h>> {
    index
        .polls
        .iter()
        .filter(|(_, poll)| poll.partition == partition)
        .filter_map(|(operation, poll)| {
            Some(EndOffset {
                operation,
                partition,
                leader_epoch: poll.leader_epoch?,
                offset: poll.high_watermark,
            })
        })
        .collect()
}

/// Polls by partition and, in a cluster, by leader epoch.
type PollsByLeader<'h> = BTreeMap<(Partition, Option<i32>), Vec<(&'h Operation, &'h Poll)>>;

fn polls_by_leader<'h>(index: &Index<'h>) -> PollsByLeader<'h> {
    let mut by_leader = PollsByLeader::new();
    for &(operation, poll) in &index.polls {
        let leader = (poll.partition, poll.leader_epoch);
        by_leader.entry(leader).or_default().push((operation, poll));
    }
    by_leader
}

fn spans(polls: &[(&Operation, &Poll)], offset_of: fn(&Poll) -> i64) -> Vec<Span> {
    polls
        .iter()
        .map(|(operation, poll)| Span::new(operation, offset_of(poll)))
        .collect()
}
