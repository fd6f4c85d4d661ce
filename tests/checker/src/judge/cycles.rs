//! Cycles of dependencies between committed transactions: G0 and G1c in Adya's terms, which Jepsen
//! also uses.
//!
//! A transaction has a write dependency on one whose records precede its own in a partition. It has
//! a read dependency on one whose records it has copied, which are its sources. G0 is a cycle of
//! write dependencies, and G1c a cycle of both kinds.
//!
//! Kafka takes no write locks, so it permits cycles that depend on the order of two producers in a
//! partition. A write dependency therefore counts only between transactions of the same
//! transactional id.

use std::collections::{BTreeMap, BTreeSet};

use crate::history::{Isolation, TxnId};

use super::index::Index;
use super::{Findings, Rule};

/// Pairs of a transaction and one that depends on it.
type Dependencies = BTreeSet<(TxnId, TxnId)>;

pub fn judge(index: &Index, findings: &mut Findings) {
    let (writes, reads) = dependencies(index);

    // A cycle of writes is also a cycle in the union of both kinds, and is reported only once.
    if let Some(txn) = first_unordered(&writes) {
        findings.add(
            Rule::WriteCycle,
            format!("transaction {txn} depends on a cycle of writes"),
        );
    } else if let Some(txn) = first_unordered(&(&writes | &reads)) {
        findings.add(
            Rule::ReadCycle,
            format!("transaction {txn} depends on a cycle of reads and writes"),
        );
    }
}

/// Returns the write dependencies and the read dependencies in the final, committed contents of the
/// partitions.
fn dependencies(index: &Index) -> (Dependencies, Dependencies) {
    let mut writes = Dependencies::new();
    let mut reads = Dependencies::new();

    for log in index.final_reads(Isolation::Committed) {
        let mut last_txn_of_producer = BTreeMap::new();
        for value in log.by_offset.values() {
            let Some((_, send)) = index.send_of(*value) else {
                continue;
            };
            let Some(txn) = send.txn else { continue };

            let previous = last_txn_of_producer.insert(send.producer.id, txn);
            if let Some(previous) = previous
                && previous != txn
            {
                writes.insert((previous, txn));
            }

            let source_txns = send
                .sources
                .iter()
                .filter_map(|source| index.txn_of(*source));
            reads.extend(source_txns.map(|source_txn| (source_txn, txn)));
        }
    }

    (writes, reads)
}

/// Sorts the transactions topologically (Kahn's algorithm), and returns the first one that remains.
/// It is part of a cycle or depends on one.
fn first_unordered(dependencies: &Dependencies) -> Option<TxnId> {
    let mut predecessors: BTreeMap<TxnId, usize> = BTreeMap::new();
    for (earlier, later) in dependencies {
        predecessors.entry(*earlier).or_default();
        *predecessors.entry(*later).or_default() += 1;
    }

    let mut ready: Vec<TxnId> = predecessors
        .iter()
        .filter(|(_, count)| **count == 0)
        .map(|(txn, _)| *txn)
        .collect();
    while let Some(txn) = ready.pop() {
        for (_, later) in dependencies.range((txn, 0)..=(txn, TxnId::MAX)) {
            let count = predecessors.entry(*later).or_default();
            *count -= 1;
            if *count == 0 {
                ready.push(*later);
            }
        }
    }

    predecessors
        .into_iter()
        .find(|(_, count)| *count > 0)
        .map(|(txn, _)| txn)
}
