//! Expected results of the crash tests: the responses that the clients of a run received, and the
//! records that consumers must therefore read.

use std::collections::BTreeMap;

use super::Step::{self, Begin, End, Fenced, Move, Send, TimeOut};
use super::{ABORT, COMMIT, Who};

/// Outcome of a transaction as far as its producer knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    Open,
    /// The commit was requested, but there was no response.
    InDoubt,
    Committed,
    Aborted,
}

/// All sent values in order, each with the number of its transaction.
#[derive(Default)]
pub struct History {
    /// The outcome of each transaction. The index is the number of the transaction.
    outcomes: Vec<Outcome>,
    /// The number of the open transaction of each transactional id.
    open: BTreeMap<&'static str, usize>,
    sent: Vec<SentValue>,
    moved: Vec<MovedOffset>,
}

struct SentValue {
    transaction: usize,
    partition: i32,
    value: String,
}

struct MovedOffset {
    transaction: usize,
    group: &'static str,
    offset: i64,
}

/// Values and offsets visible to read_committed consumers.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Seen {
    pub values: BTreeMap<i32, Vec<String>>,
    pub offsets: BTreeMap<&'static str, i64>,
}

impl History {
    /// Returns the open transaction of an id. Its first operation starts it.
    fn transaction(&mut self, id: &'static str) -> usize {
        *self.open.entry(id).or_insert_with(|| {
            self.outcomes.push(Outcome::Open);
            self.outcomes.len() - 1
        })
    }

    fn end(&mut self, id: &'static str, outcome: Outcome) {
        if let Some(number) = self.open.remove(id) {
            self.outcomes[number] = outcome;
        }
    }

    /// Adds a step that the broker has acknowledged to the history.
    pub fn note(&mut self, step: Step) {
        match step {
            Begin(who) | TimeOut(who) => self.end(who.id(), Outcome::Aborted),
            Send(who, partition, value) => {
                let transaction = self.transaction(who.id());
                self.sent.push(SentValue {
                    transaction,
                    partition,
                    value: value.to_owned(),
                });
            }
            Move(who, offset) => {
                let transaction = self.transaction(who.id());
                self.moved.push(MovedOffset {
                    transaction,
                    group: who.id(),
                    offset,
                });
            }
            End(who, COMMIT) => self.end(who.id(), Outcome::Committed),
            End(who, ABORT) => self.end(who.id(), Outcome::Aborted),
            Fenced(_) => {}
        }
    }

    /// Adds the step that was in flight when the broker crashed to the history. Returns its
    /// producer if the step was a commit, whose outcome is unknown.
    pub fn note_lost(&mut self, step: Step) -> Option<Who> {
        let End(who, COMMIT) = step else { return None };
        if !self.open.contains_key(who.id()) {
            return None;
        }

        self.end(who.id(), Outcome::InDoubt);
        Some(who)
    }

    /// Returns the data that consumers must read if the transactions in doubt have the outcome
    /// `doubts`.
    pub fn seen(&self, doubts: Outcome) -> Seen {
        let is_committed = |number: usize| match self.outcomes[number] {
            Outcome::InDoubt => doubts == Outcome::Committed,
            outcome => outcome == Outcome::Committed,
        };

        let mut seen = Seen::default();
        for sent in &self.sent {
            if is_committed(sent.transaction) {
                let values = seen.values.entry(sent.partition).or_default();
                values.push(sent.value.clone());
            }
        }
        for moved in &self.moved {
            if is_committed(moved.transaction) {
                seen.offsets.insert(moved.group, moved.offset);
            }
        }

        seen
    }
}
