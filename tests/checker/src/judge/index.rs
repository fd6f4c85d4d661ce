//! Index of a history for the lookups that the rules need.
//!
//! A history lists the operations of all clients, and the rules look for contradictions in it.
//! Terms:
//!
//! - A tick is a time on a logical clock. An operation lasts from the tick `called` to `done`.
//! - A send is one produced batch, in which each record has a unique value.
//! - A poll is one Fetch request. A final read covers a whole partition, after all other
//!   operations.
//! - An incarnation of a producer lasts from one InitProducerId request to the next, which fences
//!   it.

use std::collections::{BTreeMap, BTreeSet};

use crate::history::{
    Action, History, Isolation, Operation, Outcome, Partition, Poll, Producer, Send, TxnId, Value,
};

/// The tick of an event that does not occur.
pub const NEVER: u64 = u64::MAX;

/// The operations of a history by kind. Reads that did not succeed are left out.
#[derive(Default)]
pub struct Index<'h> {
    /// All batches, in the order of their calls.
    pub sends: Vec<(&'h Operation, &'h Send)>,
    /// All polls, in the order of their calls.
    pub polls: Vec<(&'h Operation, &'h Poll)>,
    /// Results of ListOffsets.
    pub end_offsets: Vec<EndOffset<'h>>,
    /// Reads of committed offsets.
    pub offset_reads: Vec<GroupOffset<'h>>,
    /// Offset commits outside of transactions.
    pub set_offsets: Vec<GroupOffset<'h>>,
    pub transactions: BTreeMap<TxnId, Transaction<'h>>,
    /// The InitProducerId operation of each incarnation.
    inits: BTreeMap<Producer, &'h Operation>,

    /// The batch that contains each value.
    sends_by_value: BTreeMap<Value, (&'h Operation, &'h Send)>,
    /// All positions at which a value was read.
    pub locations: BTreeMap<Value, BTreeSet<(Partition, i64)>>,
    /// All values that were read with read_committed.
    pub committed_values: BTreeSet<Value>,
    final_reads: BTreeMap<(Partition, Isolation), FinalRead>,
}

/// The end of a partition as the leader of one epoch reported it.
#[derive(Clone, Copy)]
pub struct EndOffset<'h> {
    pub operation: &'h Operation,
    pub partition: Partition,
    pub leader_epoch: i32,
    pub offset: i64,
}

/// A commit or a read of the group's offset for one partition.
pub struct GroupOffset<'h> {
    pub operation: &'h Operation,
    pub partition: Partition,
    pub offset: i64,
}

/// Final contents of a partition, at one isolation level.
#[derive(Default)]
pub struct FinalRead {
    pub by_offset: BTreeMap<i64, Value>,
    pub values: BTreeSet<Value>,
}

impl FinalRead {
    /// Returns the values of a batch that the partition does not contain.
    pub fn missing_values(&self, send: &Send) -> impl Iterator<Item = Value> {
        send.values
            .iter()
            .copied()
            .filter(|value| !self.values.contains(value))
    }
}

/// The operations of one transaction, with any outcome.
#[derive(Default)]
pub struct Transaction<'h> {
    pub producer: Option<Producer>,
    pub sends: Vec<(&'h Operation, &'h Send)>,
    pub offsets: Vec<GroupOffset<'h>>,
    /// EndTxn requests that commit the transaction.
    pub commits: Vec<&'h Operation>,
    /// EndTxn requests that abort it.
    aborts: Vec<&'h Operation>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TxnOutcome {
    Committed,
    /// No commit can have taken effect, whether or not an abort was requested.
    Aborted,
    /// The outcome is unknown: either all of the transaction is committed, or nothing.
    Unknown,
}

impl<'h> Transaction<'h> {
    pub fn outcome(&self) -> TxnOutcome {
        let has_commit = |outcome| self.commits.iter().any(|commit| commit.outcome == outcome);
        if has_commit(Outcome::Ok) {
            TxnOutcome::Committed
        } else if has_commit(Outcome::Unknown) {
            TxnOutcome::Unknown
        } else {
            TxnOutcome::Aborted
        }
    }

    /// Returns all EndTxn requests.
    pub fn ends(&self) -> impl Iterator<Item = &'h Operation> {
        self.commits.iter().chain(&self.aborts).copied()
    }

    /// Returns the tick before the first request to commit the transaction.
    pub fn commit_called(&self) -> u64 {
        self.commits
            .iter()
            .map(|commit| commit.called)
            .min()
            .unwrap_or(NEVER)
    }

    /// Returns the tick before the first request to commit or abort the transaction.
    pub fn end_called(&self) -> u64 {
        self.ends().map(|end| end.called).min().unwrap_or(NEVER)
    }
}

impl<'h> Index<'h> {
    pub fn new(history: &'h History) -> Self {
        let mut index = Self::default();
        for operation in &history.operations {
            index.add(operation);
        }

        index.sends.sort_by_key(|(operation, _)| operation.called);
        index.polls.sort_by_key(|(operation, _)| operation.called);

        for &(operation, send) in &index.sends {
            for value in &send.values {
                index.sends_by_value.insert(*value, (operation, send));
            }
            if let Some(txn) = send.txn {
                let transaction = index.transactions.entry(txn).or_default();
                transaction.sends.push((operation, send));
                transaction.producer = Some(send.producer);
            }
        }

        index
    }

    fn add(&mut self, operation: &'h Operation) {
        let is_ok = operation.outcome == Outcome::Ok;
        let group_offset = |partition, offset| GroupOffset {
            operation,
            partition,
            offset,
        };

        match operation.action {
            Action::Init { producer } => {
                self.inits.insert(producer, operation);
            }
            Action::Send(ref send) => self.sends.push((operation, send)),
            Action::SetOffset { partition, offset } => {
                self.set_offsets.push(group_offset(partition, offset));
            }

            Action::CommitOffset {
                producer,
                txn,
                partition,
                offset,
            } => {
                let transaction = self.transactions.entry(txn).or_default();
                transaction.producer = Some(producer);
                transaction.offsets.push(group_offset(partition, offset));
            }
            Action::End {
                producer,
                txn,
                commit,
            } => {
                let transaction = self.transactions.entry(txn).or_default();
                transaction.producer = Some(producer);
                if commit {
                    transaction.commits.push(operation);
                } else {
                    transaction.aborts.push(operation);
                }
            }

            Action::Poll(ref poll) if is_ok => self.add_poll(operation, poll),
            Action::Committed { partition, offset } if is_ok => {
                self.offset_reads.push(group_offset(partition, offset));
            }
            Action::Latest {
                partition,
                leader_epoch,
                offset,
            } if is_ok => {
                self.end_offsets.push(EndOffset {
                    operation,
                    partition,
                    leader_epoch,
                    offset,
                });
            }
            // Reads that failed contain no data to check.
            Action::Latest { .. } | Action::Poll(_) | Action::Committed { .. } => {}
        }
    }

    fn add_poll(&mut self, operation: &'h Operation, poll: &'h Poll) {
        self.polls.push((operation, poll));

        for &(offset, value) in &poll.records {
            let locations = self.locations.entry(value).or_default();
            locations.insert((poll.partition, offset));
            if poll.isolation == Isolation::Committed {
                self.committed_values.insert(value);
            }
        }

        if poll.is_final {
            let key = (poll.partition, poll.isolation);
            let log = self.final_reads.entry(key).or_default();
            for &(offset, value) in &poll.records {
                log.by_offset.insert(offset, value);
                log.values.insert(value);
            }
        }
    }

    /// Returns the final contents of a partition, or `None` if it was not read to its end.
    pub fn final_read(&self, partition: Partition, isolation: Isolation) -> Option<&FinalRead> {
        self.final_reads.get(&(partition, isolation))
    }

    /// Returns the final contents of all partitions that were read at this isolation level.
    pub fn final_reads(&self, isolation: Isolation) -> impl Iterator<Item = &FinalRead> {
        self.final_reads
            .iter()
            .filter(move |((_, level), _)| *level == isolation)
            .map(|(_, log)| log)
    }

    /// Returns the batch that contains a value, or `None` if no client sent the value.
    pub fn send_of(&self, value: Value) -> Option<(&'h Operation, &'h Send)> {
        self.sends_by_value.get(&value).copied()
    }

    /// Returns the transaction in which a value was sent.
    pub fn txn_of(&self, value: Value) -> Option<TxnId> {
        let (_, send) = self.send_of(value)?;
        send.txn
    }

    /// Returns the offset of the first value of a batch, as acknowledged or else as read.
    pub fn offset_of(&self, send: &Send) -> Option<i64> {
        if send.offset.is_some() {
            return send.offset;
        }

        let locations = self.locations.get(send.values.first()?)?;
        let (_, offset) = locations
            .iter()
            .find(|(partition, _)| *partition == send.partition)?;
        Some(*offset)
    }

    /// Returns the polls that began after the tick `after` and ended before the tick `before`.
    pub fn polls_between(&self, after: u64, before: u64) -> impl Iterator<Item = &'h Poll> {
        let first = self
            .polls
            .partition_point(|(operation, _)| operation.called <= after);
        self.polls[first..]
            .iter()
            .take_while(move |(operation, _)| operation.called < before)
            .filter(move |(operation, _)| operation.done < before)
            .map(|(_, poll)| *poll)
    }

    /// Returns the tick at which a later incarnation of the same producer was known to be
    /// initialized.
    pub fn fenced_at(&self, producer: Producer) -> u64 {
        self.later_inits(producer)
            .filter(|operation| operation.outcome == Outcome::Ok)
            .map(|operation| operation.done)
            .min()
            .unwrap_or(NEVER)
    }

    /// Returns the tick at which a later incarnation was first requested. From then on, the broker
    /// may abort the open transaction of `producer`.
    pub fn fencing_called(&self, producer: Producer) -> u64 {
        self.later_inits(producer)
            .map(|operation| operation.called)
            .min()
            .unwrap_or(NEVER)
    }

    /// Returns whether an earlier InitProducerId request had no response. If it arrives late, it
    /// fences this incarnation.
    pub fn has_unknown_init_before(&self, producer: Producer) -> bool {
        self.inits
            .range(..producer)
            .rev()
            .take_while(|(other, _)| other.id == producer.id)
            .any(|(_, operation)| operation.outcome == Outcome::Unknown)
    }

    fn later_inits(&self, producer: Producer) -> impl Iterator<Item = &'h Operation> + '_ {
        let next = Producer {
            incarnation: producer.incarnation.saturating_add(1),
            ..producer
        };
        self.inits
            .range(next..)
            .take_while(move |(later, _)| later.id == producer.id)
            .map(|(_, operation)| *operation)
    }
}

/// An offset that was valid at the end of an operation, and the ticks of that operation.
#[derive(Clone, Copy)]
pub struct Span {
    pub called: u64,
    pub done: u64,
    pub offset: i64,
}

impl Span {
    pub fn new(operation: &Operation, offset: i64) -> Self {
        Self {
            called: operation.called,
            done: operation.done,
            offset,
        }
    }
}

/// Returns for each span the largest offset of the spans that ended before it began. Overlapping
/// spans may have happened in either order.
pub fn largest_before(spans: &[Span]) -> Vec<Option<i64>> {
    let mut by_call: Vec<usize> = (0..spans.len()).collect();
    by_call.sort_by_key(|index| spans[*index].called);
    let mut by_end = spans.to_vec();
    by_end.sort_by_key(|span| span.done);
    let mut by_end = by_end.into_iter().peekable();

    // The spans are visited in the order of their starts. Each first takes in those that had ended
    // by then, which also precede all later spans.
    let mut largest = None;
    let mut result = vec![None; spans.len()];
    for index in by_call {
        while let Some(earlier) = by_end.next_if(|span| span.done < spans[index].called) {
            largest = largest.max(Some(earlier.offset));
        }
        result[index] = largest;
    }
    result
}
