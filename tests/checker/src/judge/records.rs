//! Rules for records: each value is stored once, at the acknowledged offset, in the order of
//! sending, and permanently.
//!
//! Each record has a unique value. A send is one produced batch, whose outcome is unknown if it had
//! no definite response. A poll is one Fetch request, and the final read has the contents of a
//! partition after the run.
//!
//! A span is an offset with the start and end times of its operation. `largest_before` returns for
//! each span the largest offset of those that ended before it began. The rules for the order skip a
//! batch whose offset is unknown, because it was neither acknowledged with one nor read.

use std::collections::{BTreeMap, BTreeSet};

use crate::history::{Isolation, Outcome, Partition, Producer, Value};

use super::index::{Index, NEVER, Span, largest_before};
use super::{Findings, Rule};

pub fn judge(index: &Index, findings: &mut Findings) {
    values_are_sent_and_unique(index, findings);
    each_offset_has_one_value(index, findings);
    nothing_is_lost(index, findings);
    polled_records_remain(index, findings);
    producer_order_is_kept(index, findings);
    real_time_order_is_kept(index, findings);
}

/// A value that was read has one position, in the partition to which it was sent, and its batch was
/// not rejected.
fn values_are_sent_and_unique(index: &Index, findings: &mut Findings) {
    for (value, locations) in &index.locations {
        if locations.len() > 1 {
            findings.add(
                Rule::Duplicate,
                format!("value {value} stands at {locations:?}"),
            );
        }

        let Some((operation, send)) = index.send_of(*value) else {
            findings.add(
                Rule::Phantom,
                format!("value {value} at {locations:?} was never sent"),
            );
            continue;
        };
        if operation.outcome == Outcome::Failed {
            findings.add(
                Rule::Phantom,
                format!("value {value} at {locations:?} had been refused"),
            );
        }

        let misplaced = locations
            .iter()
            .filter(|(partition, _)| *partition != send.partition);
        for (partition, offset) in misplaced {
            findings.add(
                Rule::Phantom,
                format!(
                    "value {value} of partition {} was read at {partition}@{offset}",
                    send.partition
                ),
            );
        }
    }
}

/// All reads and acknowledgements must agree on the value at each offset.
fn each_offset_has_one_value(index: &Index, findings: &mut Findings) {
    let mut values_at: BTreeMap<(Partition, i64), BTreeSet<Value>> = BTreeMap::new();
    for (value, locations) in &index.locations {
        for location in locations {
            values_at.entry(*location).or_default().insert(*value);
        }
    }

    for (operation, send) in &index.sends {
        let (Outcome::Ok, Some(base_offset)) = (operation.outcome, send.offset) else {
            continue;
        };
        for (value, offset) in send.values.iter().zip(base_offset..) {
            let location = (send.partition, offset);
            values_at.entry(location).or_default().insert(*value);

            if let Some(read) = index.locations.get(value)
                && !read.contains(&location)
            {
                findings.add(
                    Rule::Moved,
                    format!(
                        "value {value} was acknowledged at offset {offset} and read at {read:?}"
                    ),
                );
            }
        }
    }

    for ((partition, offset), values) in &values_at {
        if values.len() > 1 {
            findings.add(
                Rule::Moved,
                format!("{partition}@{offset} is the place of each of {values:?}"),
            );
        }
    }
}

/// With read_uncommitted, all acknowledged values must be present; with read_committed, all
/// committed ones. A partly committed transaction is reported as [`Rule::Torn`] instead.
fn nothing_is_lost(index: &Index, findings: &mut Findings) {
    for (operation, send) in &index.sends {
        if operation.outcome != Outcome::Ok {
            continue;
        }

        let Some(log) = index.final_read(send.partition, Isolation::Uncommitted) else {
            findings.add(
                Rule::Unread,
                format!("partition {} was written to and not read", send.partition),
            );
            continue;
        };
        for value in log.missing_values(send) {
            findings.add(
                Rule::Lost,
                format!(
                    "value {value} was acknowledged (partition {}, offset {:?})",
                    send.partition, send.offset
                ),
            );
        }

        // The rules for transactions check the committed values of transactional batches.
        if send.txn.is_some() {
            continue;
        }
        let Some(committed) = index.final_read(send.partition, Isolation::Committed) else {
            continue;
        };
        for value in committed.missing_values(send) {
            findings.add(
                Rule::Lost,
                format!("value {value} does not count under read_committed"),
            );
        }
    }
}

/// Every offset that a poll returned must be in the final read of the same isolation level.
fn polled_records_remain(index: &Index, findings: &mut Findings) {
    for (_, poll) in &index.polls {
        let Some(log) = index.final_read(poll.partition, poll.isolation) else {
            continue;
        };
        for (offset, value) in &poll.records {
            if !log.by_offset.contains_key(offset) {
                findings.add(
                    Rule::Lost,
                    format!(
                        "value {value} was read at {}@{offset} and is gone",
                        poll.partition
                    ),
                );
            }
        }
    }
}

/// A producer's batches must be stored in the order of sending, even those with an unknown outcome.
fn producer_order_is_kept(index: &Index, findings: &mut Findings) {
    // Offset and first value of the previous batch.
    let mut previous_batches: BTreeMap<(Producer, Partition), (i64, Value)> = BTreeMap::new();

    for (_, send) in &index.sends {
        let Some(offset) = index.offset_of(send) else {
            continue;
        };
        let Some(value) = send.values.first() else {
            continue;
        };

        let previous = previous_batches.insert((send.producer, send.partition), (offset, *value));
        if let Some((previous_offset, previous_value)) = previous
            && previous_offset >= offset
        {
            let text = format!(
                "partition {}: its producer sent {previous_value} ({previous_offset}) before \
                 {value} ({offset})",
                send.partition
            );
            findings.add(Rule::Reordered, text);
        }
    }
}

/// A batch must be stored after all batches, of any producer, that were acknowledged before it was
/// sent.
fn real_time_order_is_kept(index: &Index, findings: &mut Findings) {
    let mut by_partition: BTreeMap<Partition, Vec<(Span, Value)>> = BTreeMap::new();
    for (operation, send) in &index.sends {
        let Some(offset) = index.offset_of(send) else {
            continue;
        };
        let Some(value) = send.values.first() else {
            continue;
        };

        let done = match operation.outcome {
            Outcome::Ok => operation.done,
            // The batch may have been written after the client gave up, so no other batch has to
            // follow it.
            Outcome::Failed | Outcome::Unknown => NEVER,
        };
        let span = Span {
            called: operation.called,
            done,
            offset,
        };
        by_partition
            .entry(send.partition)
            .or_default()
            .push((span, *value));
    }

    for (partition, batches) in by_partition {
        let spans: Vec<Span> = batches.iter().map(|(span, _)| *span).collect();
        for ((span, value), before) in batches.iter().zip(largest_before(&spans)) {
            if before.is_some_and(|before| before >= span.offset) {
                let text = format!(
                    "partition {partition}: {value} got offset {} after {before:?} was \
                     acknowledged",
                    span.offset
                );
                findings.add(Rule::Reordered, text);
            }
        }
    }
}
