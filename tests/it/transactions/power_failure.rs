//! Tests of a single node that has lost unsynced writes. It must serve without an operator, and
//! must not expose aborted records.

use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use campaign_size::campaign_size;
use ottla_broker::Environment;
use ottla_storage::batch_iter::headers_in;
use ottla_storage::disk::{DiskOp, Faults};

use super::*;

const SEGMENT: &str = "ledger-0/00000000000000000000.log";
const STATE_SEGMENT: &str = "__transaction_state-0/00000000000000000000.log";

fn start_node() -> Node {
    start(&[("transaction.state.log.num.partitions", "1")])
}

/// Restarts the node as if no log had been synced, and no checkpoint had been written.
fn lose_power(node: &mut Node, lose_writes: impl FnOnce(&Path)) {
    node.restart_after(|data| {
        for name in [
            ".kafka_cleanshutdown",
            "recovery-point-offset-checkpoint",
            "replication-offset-checkpoint",
        ] {
            fs::remove_file(data.join(name)).unwrap();
        }
        lose_writes(data);
    });
}

fn commit(producer: &mut Producer, value: &str) {
    producer.send(&[value]).expect("is taken");
    producer.end(true).expect("commits");
}

#[test]
fn each_unsynced_file_may_be_lost() {
    let damages: [fn(&Path); 4] = [
        |file| fs::remove_file(file).unwrap(),
        |file| fs::write(file, "").unwrap(),
        |file| fs::write(file, vec![0; fs::read(file).unwrap().len()]).unwrap(),
        |file| {
            let mut bytes = fs::read(file).unwrap();
            let len = bytes.len();
            bytes[len / 3..len / 2].fill(0);
            fs::write(file, bytes).unwrap();
        },
    ];

    let mut original = start_node();
    let mut producer = Producer::begin(&original, "old", 60_000);
    producer.send(&["aborted"]).expect("is taken");
    producer.end(false).expect("aborts");
    commit(&mut producer, "old");
    original.close();

    let suffixes = [
        ".log",
        "index",
        ".snapshot",
        "leader-epoch-checkpoint",
        "partition.metadata",
    ];
    for (index, suffix) in suffixes.into_iter().enumerate() {
        // Each kind of file begins with another damage, so that a quick run tries all of them.
        let rotated = damages.iter().cycle().skip(index);
        for damage in rotated.take(campaign_size(1, damages.len())) {
            let mut node = original.copy(&[], Environment::default());
            lose_power(&mut node, |data| {
                let dirs = ["ledger-0", "__transaction_state-0"]
                    .map(|name| fs::read_dir(data.join(name)).unwrap());
                for entry in dirs.into_iter().flatten() {
                    let file = entry.unwrap().path();
                    if file.to_string_lossy().ends_with(suffix) {
                        damage(&file);
                    }
                }
            });

            commit(&mut Producer::begin(&node, "new", 60_000), "new");

            let values = committed(&node);
            assert!(
                values == ["old", "new"] || values == ["new"],
                "{suffix}: {values:?}"
            );
        }
    }
}

#[test]
fn a_lost_abort_marker_is_written_again() {
    let mut node = start_node();
    let mut producer = Producer::begin(&node, "tx", 60_000);
    producer.send(&["aborted"]).expect("is taken");
    producer.end(false).expect("aborts");

    lose_power(&mut node, |data| forget_last_batch(&data.join(SEGMENT)));

    producer.client = node.client();
    commit(&mut producer, "kept");
    assert_eq!(committed(&node), ["kept"]);
}

#[test]
fn a_transaction_that_its_coordinator_has_lost_is_aborted() {
    let mut node = start_node();
    let mut lost = Producer::begin(&node, "lost", 60_000);
    let mut open = Producer::begin(&node, "open", 60_000);
    open.send(&["kept"]).expect("is taken");
    lost.send(&["never committed"]).expect("is taken");

    lose_power(&mut node, |data| {
        forget_last_batch(&data.join(STATE_SEGMENT))
    });

    open.client = node.client();
    commit(&mut open, "continued");
    assert_eq!(committed(&node), ["kept", "continued"]);
}

#[test]
fn the_producer_of_a_lost_transaction_is_fenced() {
    let mut node = start_node();
    let mut producer = Producer::begin(&node, "tx", 60_000);
    producer.send(&["aborted"]).expect("is taken");

    lose_power(&mut node, |data| {
        forget_last_batch(&data.join(STATE_SEGMENT))
    });

    producer.client = node.client();
    assert!(producer.send(&["rest"]).is_err());
}

#[test]
fn an_interrupted_reconciliation_continues_after_a_clean_shutdown() {
    let mut node = start_node();
    let mut lost = Producer::begin(&node, "lost", 60_000);
    lost.send(&["never committed"]).expect("is taken");

    node.restart_after(|data| {
        forget_last_batch(&data.join(STATE_SEGMENT));
        fs::remove_file(data.join("recovery-point-offset-checkpoint")).unwrap();
        fs::write(data.join(".ottla_unreconciled"), "").unwrap();
    });

    commit(&mut Producer::begin(&node, "new", 60_000), "new");
    assert_eq!(committed(&node), ["new"]);
    assert!(!node.data().join(".ottla_unreconciled").exists());
}

#[test]
fn producer_epochs_that_the_coordinator_has_lost_are_not_used_again() {
    let mut node = start_node();
    let mut producer = Producer::begin(&node, "tx", 60_000);
    producer.send(&["a"]).expect("is taken");
    let outdated = fs::read(node.data().join(STATE_SEGMENT)).unwrap();
    commit(&mut producer, "b");
    commit(&mut producer, "c");
    commit(&mut producer, "d");
    producer.send(&["never committed"]).expect("is taken");

    lose_power(&mut node, |data| {
        fs::write(data.join(STATE_SEGMENT), outdated).unwrap()
    });

    commit(&mut Producer::begin(&node, "tx", 60_000), "e");
    assert_eq!(committed(&node), ["a", "b", "c", "d", "e"]);
}

/// Returns the positions at which the batches of a segment end.
fn batch_ends(segment: &[u8]) -> Vec<usize> {
    let batches = headers_in(segment).map(Result::unwrap);
    batches.map(|batch| batch.end() as usize).collect()
}

/// The logs of the coordinator and of the partition can each end after any batch.
#[test]
fn no_combination_of_lost_tails_commits_an_open_transaction() {
    for version in [TxnProtocol::Before890, TxnProtocol::Since890] {
        let mut original = start_node();
        let mut producer = Producer::begin(&original, "tx", 60_000);
        producer.version = version;

        for value in ["a", "b", "never committed"] {
            if version == TxnProtocol::Before890 {
                producer.add().expect("is added");
            }
            producer.send(&[value]).expect("is taken");
            if value != "never committed" {
                // The marker must have a later timestamp than the start of its transaction.
                sleep(Duration::from_millis(2));
                producer.end(true).expect("commits");
            }
        }

        let state = fs::read(original.data().join(STATE_SEGMENT)).unwrap();
        let records = fs::read(original.data().join(SEGMENT)).unwrap();
        original.close();

        for state_end in batch_ends(&state).into_iter().step_by(campaign_size(5, 1)) {
            // The partition ends with the record "b", with its marker, or with the open
            // transaction.
            for (count, records_end) in (1..).zip(batch_ends(&records)).skip(2) {
                let mut node = original.copy(&[], Environment::default());
                lose_power(&mut node, |data| {
                    fs::write(data.join(STATE_SEGMENT), &state[..state_end]).unwrap();
                    fs::write(data.join(SEGMENT), &records[..records_end]).unwrap();
                });

                commit(&mut Producer::begin(&node, "tx", 60_000), "new");

                let values = committed(&node);
                assert!(
                    values == ["a", "b", "new"] || (count == 3 && values == ["a", "new"]),
                    "{version:?}, {state_end} bytes of state, {count} batches: {values:?}"
                );
            }
        }
    }
}

#[test]
fn a_prepared_commit_is_completed_after_an_earlier_marker() {
    let mut node = start_node();
    let mut producer = Producer::begin(&node, "tx", 60_000);
    producer.version = TxnProtocol::Before890;
    for value in ["a", "b"] {
        producer.add().expect("is added");
        commit(&mut producer, value);
    }

    lose_power(&mut node, |data| {
        forget_last_batch(&data.join(STATE_SEGMENT));
        forget_last_batch(&data.join(SEGMENT));
    });

    assert_eq!(committed(&node), ["a", "b"]);
}

#[test]
fn a_producer_continues_if_the_coordinator_has_lost_its_commit() {
    let mut node = start_node();
    let mut producer = Producer::begin(&node, "tx", 60_000);
    producer.version = TxnProtocol::Before890;
    producer.add().expect("is added");
    let ongoing = fs::read(node.data().join(STATE_SEGMENT)).unwrap();
    commit(&mut producer, "a");

    lose_power(&mut node, |data| {
        fs::write(data.join(STATE_SEGMENT), ongoing).unwrap()
    });

    producer.client = node.client();
    producer.add().expect("is added");
    commit(&mut producer, "b");
    assert_eq!(committed(&node), ["a", "b"]);
}

#[test]
fn a_transaction_that_is_aborted_at_a_hole_cannot_commit() {
    for version in [TxnProtocol::Before890, TxnProtocol::Since890] {
        let mut node = start_node();
        let mut producer = Producer::begin(&node, "tx", 60_000);
        producer.version = version;

        if version == TxnProtocol::Before890 {
            producer.add().expect("is added");
        }
        for value in ["aborted", "lost", "truncated"] {
            producer.send(&[value]).expect("is taken");
        }

        lose_power(&mut node, |data| {
            let mut bytes = fs::read(data.join(SEGMENT)).unwrap();
            let ends = batch_ends(&bytes);
            bytes[ends[0]..ends[1]].fill(0);
            fs::write(data.join(SEGMENT), bytes).unwrap();
        });

        producer.client = node.client();
        assert!(producer.end(true).is_err(), "{version:?}");
    }
}

/// Records whether the segment of the topic has unsynced writes.
#[derive(Default)]
struct UnsyncedWrites(AtomicBool);

impl Faults for UnsyncedWrites {
    fn before(&self, op: DiskOp, path: &Path) -> std::io::Result<()> {
        if path.ends_with(SEGMENT) && matches!(op, DiskOp::Write | DiskOp::Sync) {
            self.0.store(op == DiskOp::Write, Ordering::SeqCst);
        }
        Ok(())
    }
}

#[test]
fn the_only_replica_syncs_an_abort_marker_but_no_commit_marker() {
    let mut node = start_node();
    let unsynced = Arc::new(UnsyncedWrites::default());
    node.restart_in(Environment {
        faults: Some(unsynced.clone()),
        ..Environment::default()
    });
    let mut producer = Producer::begin(&node, "tx", 60_000);

    for is_commit in [true, false] {
        producer.send(&["a"]).expect("is taken");
        producer.end(is_commit).expect("ends");
        assert_eq!(unsynced.0.load(Ordering::SeqCst), is_commit);
    }
}

/// Records whether the log of the coordinator was synced.
#[derive(Default)]
struct StateSynced(AtomicBool);

impl Faults for StateSynced {
    fn before(&self, op: DiskOp, path: &Path) -> std::io::Result<()> {
        if path.ends_with(STATE_SEGMENT) && op == DiskOp::Sync {
            self.0.store(true, Ordering::SeqCst);
        }
        Ok(())
    }
}

#[test]
fn an_abort_without_an_epoch_bump_is_synced() {
    let mut node = start_node();
    let synced = Arc::new(StateSynced::default());
    node.restart_in(Environment {
        faults: Some(synced.clone()),
        ..Environment::default()
    });
    let mut producer = Producer::begin(&node, "tx", 60_000);
    producer.version = TxnProtocol::Before890;
    producer.add().expect("is added");
    producer.send(&["aborted"]).expect("is taken");
    synced.0.store(false, Ordering::SeqCst);

    producer.end(false).expect("aborts");

    assert!(synced.0.load(Ordering::SeqCst));
}
