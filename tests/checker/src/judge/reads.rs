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
        limits_cover_earlier_records(index, limit, findings);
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
    implied: implied_high_watermark,
};

const LAST_STABLE_OFFSET: Limit = Limit {
    name: "last stable offset",
    reported: |poll| poll.last_stable_offset,
    implied: implied_last_stable_offset,
};

fn implied_high_watermark(poll: &Poll) -> i64 {
    // An offset becomes stable only after the high watermark has reached it. A last stable offset
    // above the reported high watermark therefore shows that the actual one is at least as high.
    if poll.last_stable_offset > poll.high_watermark {
        return poll.last_stable_offset;
    }
    end_of_records(poll)
}

fn implied_last_stable_offset(poll: &Poll) -> i64 {
    match poll.isolation {
        Isolation::Committed => end_of_records(poll),
        // Such a poll may read beyond the last stable offset, so it implies nothing.
        Isolation::Uncommitted => 0,
    }
}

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

/// The limit that a poll reports must cover the records that earlier polls have returned.
///
/// The records of the same poll are not checked. Apache Kafka reads the limit before the records,
/// so a response can include records that were appended in between.
fn limits_cover_earlier_records(index: &Index, limit: &Limit, findings: &mut Findings) {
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

    for (partition, mut lookups) in by_partition {
        // The end of the partition is observed by polls and by the ListOffsets lookups themselves.
        let mut observations = high_watermarks(index, partition);
        observations.extend(&lookups);

        lookups.sort_by_key(|lookup| lookup.operation.called);
        let earlier_offsets = largest_observed_before(&lookups, observations);

        for (lookup, before) in lookups.iter().zip(earlier_offsets) {
            if before.is_some_and(|before| before > lookup.offset) {
                let text = format!(
                    "partition {partition}: it ends at {} in epoch {}, but {before:?} was \
                     reported earlier",
                    lookup.offset, lookup.leader_epoch
                );
                findings.add(Rule::WatermarkBack, text);
            }
        }
    }
}

/// Returns for each lookup the largest offset that was observed before it began, in the same or an
/// earlier leader epoch. `lookups` must be sorted by their start.
fn largest_observed_before(
    lookups: &[EndOffset],
    mut observations: Vec<EndOffset>,
) -> Vec<Option<i64>> {
    observations.sort_by_key(|observation| observation.operation.done);
    let mut observations = observations.into_iter().peekable();

    // Both lists are traversed once in the order of time. The map covers the observations that had
    // ended before the current lookup began.
    let mut largest_by_epoch: BTreeMap<i32, i64> = BTreeMap::new();
    let mut result = Vec::with_capacity(lookups.len());
    for lookup in lookups {
        let called = lookup.operation.called;
        while let Some(earlier) = observations.next_if(|next| next.operation.done < called) {
            let largest = largest_by_epoch
                .entry(earlier.leader_epoch)
                .or_insert(earlier.offset);
            *largest = earlier.offset.max(*largest);
        }

        let up_to_epoch = largest_by_epoch.range(..=lookup.leader_epoch);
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
