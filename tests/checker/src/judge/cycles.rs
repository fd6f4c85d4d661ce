//! Cycles of dependencies between committed transactions: G0 and G1c in Adya's terms, which Jepsen
//! also uses.
//!
//! Kafka takes no write locks, so it permits cycles that depend on the order of two producers in a
//! partition. A write dependency therefore counts only between transactions of the same
//! transactional id.

use std::collections::{BTreeMap, BTreeSet};

use crate::history::{Isolation, TxnId, Value};

use super::index::Index;
use super::{Findings, Rule};

/// Pairs of a transaction and one that depends on it.
type Dependencies = BTreeSet<(TxnId, TxnId)>;

pub fn judge(index: &Index, findings: &mut Findings) {
    let send_of = |value: &Value| Some(index.sends.get(*index.send_of.get(value)?)?.1);
    let (mut writes, mut reads) = (Dependencies::new(), Dependencies::new());
    for partition in index.partitions() {
        let mut last_of_producer = BTreeMap::new();
        let held = index.last_read(partition, Isolation::Committed);
        for send in held
            .iter()
            .flat_map(|held| held.by_offset.values())
            .filter_map(send_of)
        {
            let Some(txn) = send.txn else { continue };
            let previous = last_of_producer.insert(send.producer.id, txn);
            writes.extend(
                previous
                    .filter(|previous| *previous != txn)
                    .map(|previous| (previous, txn)),
            );
            reads.extend(
                send.sources
                    .iter()
                    .filter_map(|source| Some((send_of(source)?.txn?, txn))),
            );
        }
    }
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

/// Sorts the transactions topologically, and returns the first one that remains.
fn first_unordered(dependencies: &Dependencies) -> Option<TxnId> {
    let mut predecessors: BTreeMap<TxnId, usize> = BTreeMap::new();
    for (earlier, later) in dependencies {
        predecessors.entry(*earlier).or_default();
        *predecessors.entry(*later).or_default() += 1;
    }
    let mut free: Vec<TxnId> = predecessors
        .iter()
        .filter(|(_, count)| **count == 0)
        .map(|(txn, _)| *txn)
        .collect();
    while let Some(txn) = free.pop() {
        for (_, later) in dependencies.range((txn, 0)..=(txn, TxnId::MAX)) {
            let count = predecessors.entry(*later).or_default();
            *count -= 1;
            free.extend((*count == 0).then_some(*later));
        }
    }
    predecessors
        .into_iter()
        .find_map(|(txn, count)| (count > 0).then_some(txn))
}
