//! Rules for transactions: they are atomic, not visible before they end, and contain nothing from a
//! fenced producer.
//!
//! Each record has a unique value. A send is one produced batch, a poll is one Fetch request, and
//! the final reads have the contents of the partitions after the run. An operation lasts from the
//! logical time `called` to `done`. An incarnation of a producer lasts until the next
//! InitProducerId request fences it.

use std::collections::BTreeSet;

use crate::history::{Action, Isolation, Operation, Outcome, Poll, Producer, TxnId, Value};

use super::index::{Index, Transaction, TxnOutcome};
use super::{Findings, Rule};

pub fn judge(index: &Index, findings: &mut Findings) {
    for (id, transaction) in &index.transactions {
        transaction_is_atomic(index, *id, transaction, findings);
        fenced_producer_commits_nothing(index, *id, transaction, findings);
    }
    fenced_producers_write_nothing(index, findings);

    for (operation, poll) in &index.polls {
        open_transactions_are_hidden(index, operation, poll, findings);
    }
    stable_offsets_wait(index, findings);
    nothing_hangs(index, findings);
}

/// With read_committed, either all acknowledged values of a transaction are visible or none, as its
/// outcome requires.
fn transaction_is_atomic(
    index: &Index,
    id: TxnId,
    transaction: &Transaction,
    findings: &mut Findings,
) {
    let seen: BTreeSet<Value> = transaction
        .sends
        .iter()
        .flat_map(|(_, send)| &send.values)
        .filter(|value| index.committed_values.contains(value))
        .copied()
        .collect();

    match transaction.outcome() {
        // Nothing shows that the transaction was committed.
        TxnOutcome::Aborted | TxnOutcome::Unknown if seen.is_empty() => {}
        TxnOutcome::Aborted => findings.add(
            Rule::Aborted,
            format!("transaction {id} was not committed, and {seen:?} were read"),
        ),
        TxnOutcome::Committed | TxnOutcome::Unknown => {
            let missing = missing_values(index, transaction);
            if missing.is_empty() {
                return;
            }

            if seen.is_empty() {
                findings.add(
                    Rule::Lost,
                    format!(
                        "transaction {id} was committed, and nothing of it counts: {missing:?}"
                    ),
                );
            } else {
                findings.add(
                    Rule::Torn,
                    format!("transaction {id}: {seen:?} count, {missing:?} do not"),
                );
            }
        }
    }
}

/// Returns the acknowledged values of a transaction that are not in the final reads with
/// read_committed.
fn missing_values(index: &Index, transaction: &Transaction) -> Vec<Value> {
    let mut missing = Vec::new();
    for (operation, send) in &transaction.sends {
        if operation.outcome == Outcome::Ok
            && let Some(log) = index.final_read(send.partition, Isolation::Committed)
        {
            missing.extend(log.missing_values(send));
        }
    }
    missing
}

/// EndTxn and TxnOffsetCommit must not succeed if they are sent after the producer was fenced.
fn fenced_producer_commits_nothing(
    index: &Index,
    id: TxnId,
    transaction: &Transaction,
    findings: &mut Findings,
) {
    let Some(producer) = transaction.producer else {
        return;
    };
    let fenced_at = index.fenced_at(producer);

    let offset_commits = transaction.offsets.iter().map(|commit| commit.operation);
    for operation in transaction.ends().chain(offset_commits) {
        if operation.outcome == Outcome::Ok && operation.called > fenced_at {
            let what = match operation.action {
                Action::End { .. } => "ended",
                _ => "added offsets to",
            };
            findings.add(
                Rule::Zombie,
                format!(
                    "producer {} of incarnation {} {what} transaction {id} after it was fenced",
                    producer.id, producer.incarnation
                ),
            );
        }
    }
}

/// A batch that is sent after its producer was fenced must be neither acknowledged nor stored.
fn fenced_producers_write_nothing(index: &Index, findings: &mut Findings) {
    for (operation, send) in &index.sends {
        if operation.called <= index.fenced_at(send.producer) {
            continue;
        }

        let was_read = send
            .values
            .iter()
            .any(|value| index.locations.contains_key(value));
        if was_read || operation.outcome == Outcome::Ok {
            let Producer { id, incarnation } = send.producer;
            findings.add(
                Rule::Zombie,
                format!(
                    "producer {id} of incarnation {incarnation} wrote {:?} after it was fenced",
                    send.values
                ),
            );
        }
    }
}

/// A poll with read_committed must not return a value before the commit of its transaction is
/// requested.
fn open_transactions_are_hidden(
    index: &Index,
    operation: &Operation,
    poll: &Poll,
    findings: &mut Findings,
) {
    if poll.isolation == Isolation::Uncommitted {
        return;
    }

    for (offset, value) in &poll.records {
        let Some(txn) = index.txn_of(*value) else {
            continue;
        };
        let Some(transaction) = index.transactions.get(&txn) else {
            continue;
        };

        // `transaction_is_atomic` reports the values of aborted transactions.
        let is_aborted = transaction.outcome() == TxnOutcome::Aborted;
        if !is_aborted && transaction.commit_called() > operation.done {
            findings.add(
                Rule::Unstable,
                format!(
                    "value {value} at {}@{offset} was read before its transaction was ended",
                    poll.partition
                ),
            );
        }
    }
}

/// From the acknowledgement of a transactional record until the end of its transaction is
/// requested, the last stable offset must not pass the record.
fn stable_offsets_wait(index: &Index, findings: &mut Findings) {
    for (operation, send) in &index.sends {
        let (Outcome::Ok, Some(offset), Some(txn)) = (operation.outcome, send.offset, send.txn)
        else {
            continue;
        };
        let Some(transaction) = index.transactions.get(&txn) else {
            continue;
        };

        // An earlier InitProducerId request without a response may arrive at any time. It fences
        // this producer and aborts its transaction, so the last stable offset may advance. A
        // successful EndTxn rules this out, because a fenced producer cannot end a transaction.
        let has_ended = transaction.ends().any(|end| end.outcome == Outcome::Ok);
        if !has_ended && index.has_unknown_init_before(send.producer) {
            continue;
        }

        // The transaction is certainly open until the client requests its end, or requests a new
        // incarnation, which aborts it.
        let open_until = transaction
            .end_called()
            .min(index.fencing_called(send.producer));
        for poll in index.polls_between(operation.done, open_until) {
            if poll.partition == send.partition && poll.last_stable_offset > offset {
                findings.add(
                    Rule::StablePastOpen,
                    format!(
                        "partition {}: stable up to {} while transaction {txn} was open from \
                         {offset}",
                        poll.partition, poll.last_stable_offset
                    ),
                );
            }
        }
    }
}

/// All transactions have ended before the final reads, so each last stable offset must have reached
/// the high watermark.
fn nothing_hangs(index: &Index, findings: &mut Findings) {
    for (_, poll) in index.polls.iter().filter(|(_, poll)| poll.is_final) {
        if poll.last_stable_offset < poll.high_watermark {
            findings.add(
                Rule::Hanging,
                format!(
                    "partition {}: stable up to {} of {}",
                    poll.partition, poll.last_stable_offset, poll.high_watermark
                ),
            );
        }
    }
}
