//! Rules that a history must satisfy if the broker guarantees exactly-once semantics. Pure; each
//! rule is one pass over the history.
//!
//! An operation with an unknown outcome may have taken effect or not, but all clients must observe
//! the same result. Overlapping operations may have happened in either order. Every other
//! contradiction is a finding.
//!
//! A history lists the requests of all clients with their times and outcomes. Each record has a
//! unique value, and a poll is one Fetch request. Some clients copy input records to other
//! partitions, and commit the group's offset in the same transaction. G0 and G1c are the names of
//! two isolation anomalies in Adya's classification.

mod cycles;
mod index;
mod offsets;
mod reads;
mod records;
mod transactions;

use std::fmt;

use crate::history::History;

use index::Index;

/// The names of the variants are used in reports and test cases.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Rule {
    /// A value was read that no client had sent to that partition, or whose batch the broker had
    /// rejected.
    Phantom,
    /// A value that was acknowledged or read once is missing in the end.
    Lost,
    /// A value was read at two positions.
    Duplicate,
    /// Two values were read at the same position, or a value at an offset other than the
    /// acknowledged one.
    Moved,
    /// Records of one producer, or records that were sent one after another, are stored in a
    /// different order.
    Reordered,
    /// A value of a transaction that was not committed was read with read_committed.
    Aborted,
    /// A transaction is only partly committed.
    Torn,
    /// A value was read with read_committed before the commit was requested.
    Unstable,
    /// The last stable offset advanced beyond the first record of an open transaction.
    StablePastOpen,
    /// A poll with read_committed returned records beyond the last stable offset of a later poll,
    /// or any poll returned records beyond the high watermark of a later one.
    BeyondStable,
    /// A fenced producer wrote records or ended a transaction.
    Zombie,
    /// A high watermark or a last stable offset decreased.
    WatermarkBack,
    /// A poll skipped records or returned them out of order.
    Skipped,
    /// An input record below the group's committed offset was not copied exactly once, or a record
    /// at or above this offset was copied.
    Copy,
    /// A group's offset decreased, or does not reflect an acknowledged commit.
    OffsetBack,
    /// A group's offset is one that was never committed, or only by an aborted transaction.
    OffsetAborted,
    /// Transactions of one transactional id have contradictory orders in the partitions (G0).
    WriteCycle,
    /// A transaction has read a record of a transaction that depends on it (G1c).
    ReadCycle,
    /// In the end, the last stable offset is still below the high watermark.
    Hanging,
    /// A partition with records was not read to its end, so it cannot be checked.
    Unread,
}

/// One violation of a rule.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Finding {
    pub rule: Rule,
    pub text: String,
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}: {}", self.rule, self.text)
    }
}

/// Returns all violations of the rules, sorted by rule.
pub fn judge(history: &History) -> Vec<Finding> {
    let index = Index::new(history);
    let mut findings = Findings::default();

    records::judge(&index, &mut findings);
    transactions::judge(&index, &mut findings);
    reads::judge(&index, &mut findings);
    offsets::judge(&index, &mut findings);
    cycles::judge(&index, &mut findings);

    findings.into_sorted()
}

#[derive(Default)]
struct Findings(Vec<Finding>);

impl Findings {
    fn add(&mut self, rule: Rule, text: String) {
        self.0.push(Finding { rule, text });
    }

    /// Sorts the findings and removes duplicates, which arise if several polls show the same fault.
    fn into_sorted(mut self) -> Vec<Finding> {
        self.0.sort();
        self.0.dedup();
        self.0
    }
}

#[cfg(test)]
mod tests;
