//! Rules for the group's committed offsets, and for the copies of the input records below these
//! offsets.
//!
//! The clients copy each input record to an output partition, and commit the input offset in the
//! same transaction. Each record has a unique value, and the source of a copy is the value of its
//! original. A span is an offset with the start and end times of its operation. The final read has
//! the contents of a partition after the run.

use std::collections::{BTreeMap, BTreeSet};

use crate::history::{Isolation, Outcome, Partition, Value};

use super::index::{GroupOffset, Index, Span, TxnOutcome, largest_before};
use super::{Findings, Rule};

pub fn judge(index: &Index, findings: &mut Findings) {
    offsets_only_rise(index, findings);
    offsets_come_from_commits(index, findings);
    inputs_are_copied_once(index, findings);
}

/// An offset that is read or acknowledged must not be lower than one that was read or acknowledged
/// before, because the clients never commit a lower offset.
///
/// There is one exception. A commit without a response may be executed after later commits, and so
/// set the group back to its offset.
fn offsets_only_rise(index: &Index, findings: &mut Findings) {
    let possibly_late: BTreeSet<(Partition, i64)> = index
        .set_offsets
        .iter()
        .filter(|commit| commit.operation.outcome == Outcome::Unknown)
        .map(|commit| (commit.partition, commit.offset))
        .collect();

    for (partition, spans) in confirmed_offsets(index) {
        for (span, before) in spans.iter().zip(largest_before(&spans)) {
            let has_decreased = before.is_some_and(|before| before > span.offset);
            if has_decreased && !possibly_late.contains(&(partition, span.offset)) {
                findings.add(
                    Rule::OffsetBack,
                    format!(
                        "partition {partition}: offset {} after {before:?}",
                        span.offset
                    ),
                );
            }
        }
    }
}

/// Returns the offsets that the broker acknowledged or returned, by partition.
fn confirmed_offsets(index: &Index) -> BTreeMap<Partition, Vec<Span>> {
    let is_ok = |commit: &&GroupOffset| commit.operation.outcome == Outcome::Ok;
    let mut by_partition: BTreeMap<Partition, Vec<Span>> = BTreeMap::new();

    // A transactional offset takes effect when its transaction is committed.
    for transaction in index.transactions.values() {
        let end = transaction
            .commits
            .iter()
            .find(|end| end.outcome == Outcome::Ok);
        let Some(end) = end else { continue };
        for commit in transaction.offsets.iter().filter(is_ok) {
            let span = Span::new(end, commit.offset);
            by_partition.entry(commit.partition).or_default().push(span);
        }
    }

    let commits = index.set_offsets.iter().filter(is_ok);
    for confirmed in commits.chain(&index.offset_reads) {
        let span = Span::new(confirmed.operation, confirmed.offset);
        by_partition
            .entry(confirmed.partition)
            .or_default()
            .push(span);
    }

    by_partition
}

/// Every offset that was read must come from a commit that may have taken effect.
fn offsets_come_from_commits(index: &Index, findings: &mut Findings) {
    let transactional_commits = index
        .transactions
        .values()
        .filter(|transaction| transaction.outcome() != TxnOutcome::Aborted)
        .flat_map(|transaction| &transaction.offsets);
    let possible: BTreeSet<(Partition, i64)> = transactional_commits
        .chain(&index.set_offsets)
        .filter(|commit| commit.operation.outcome != Outcome::Failed)
        .map(|commit| (commit.partition, commit.offset))
        .collect();

    for &GroupOffset {
        partition, offset, ..
    } in &index.offset_reads
    {
        // The offset -1 means that the group has none, which needs no commit.
        if offset >= 0 && !possible.contains(&(partition, offset)) {
            findings.add(
                Rule::OffsetAborted,
                format!("partition {partition}: nothing that may count committed offset {offset}"),
            );
        }
    }
}

/// Below the group's last offset, each input record must have exactly one committed copy; from that
/// offset on, none.
fn inputs_are_copied_once(index: &Index, findings: &mut Findings) {
    let copy_counts = committed_copy_counts(index);

    for (partition, end) in final_input_offsets(index) {
        let Some(inputs) = index.final_read(partition, Isolation::Committed) else {
            continue;
        };
        for (offset, value) in &inputs.by_offset {
            // A copy can be the source of any number of further records.
            if is_copy(index, *value) {
                continue;
            }

            let copies = copy_counts.get(value).copied().unwrap_or(0);
            let expected = if *offset < end { 1 } else { 0 };
            if copies != expected {
                let text = format!(
                    "input {value} at {partition}@{offset} has {copies} copies, with offset {end} \
                     committed"
                );
                findings.add(Rule::Copy, text);
            }
        }
    }
}

/// Returns the group's offset in the last read of each input partition.
fn final_input_offsets(index: &Index) -> BTreeMap<Partition, i64> {
    let mut reads: Vec<&GroupOffset> = index.offset_reads.iter().collect();
    reads.sort_by_key(|read| (read.operation.called, read.offset));

    let mut offsets = BTreeMap::new();
    for read in reads {
        offsets.insert(read.partition, read.offset);
    }

    // Skip these partitions: offsets committed outside of transactions do not show how far the
    // inputs were copied.
    for commit in &index.set_offsets {
        offsets.remove(&commit.partition);
    }
    offsets
}

/// Returns the number of committed copies of each value that has any.
fn committed_copy_counts(index: &Index) -> BTreeMap<Value, u32> {
    let mut counts = BTreeMap::new();
    for log in index.final_reads(Isolation::Committed) {
        for source in log
            .values
            .iter()
            .filter_map(|value| source_of(index, *value))
        {
            *counts.entry(source).or_insert(0) += 1;
        }
    }
    counts
}

fn is_copy(index: &Index, value: Value) -> bool {
    index
        .send_of(value)
        .is_some_and(|(_, send)| !send.sources.is_empty())
}

/// Returns the value from which a value was copied.
fn source_of(index: &Index, value: Value) -> Option<Value> {
    let (_, send) = index.send_of(value)?;
    let position = send.values.iter().position(|sent| *sent == value)?;
    send.sources.get(position).copied()
}
