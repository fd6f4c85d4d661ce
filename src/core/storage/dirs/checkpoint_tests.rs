//! Tests that no checkpoint entry that survives a power failure describes records that were
//! replaced.

use std::io;
use std::sync::atomic::{AtomicBool, AtomicUsize};

use super::tests::{Node, TOPIC_ID, append, partition};
use super::*;
use crate::AppendError;
use crate::batch::control::EndTxn;
use crate::checkpoints::{CLEANER, HIGH_WATERMARK, LOG_START, RECOVERY_POINT, read_offsets};
use crate::disk::{DiskOp, Faults};
use crate::tests::{built, committed, end_txn, idempotent, produce, transactional};

const FILES: [&str; 4] = [RECOVERY_POINT, HIGH_WATERMARK, CLEANER, LOG_START];

/// Tracks the checkpoint entries that survive a power failure: those of the last sync of their
/// directory.
#[derive(Default)]
struct SimulatedDisk {
    durable: Mutex<HashMap<PathBuf, [Option<i64>; 4]>>,
    checkpoint_writes: AtomicUsize,
    is_full: AtomicBool,
    /// Fails the rename that completes a move.
    interrupts_moves: AtomicBool,
    operations: Mutex<Vec<(DiskOp, PathBuf)>>,
}

impl Faults for SimulatedDisk {
    fn before(&self, op: DiskOp, path: &Path) -> io::Result<()> {
        self.operations.lock().push((op, path.to_owned()));

        if op == DiskOp::SyncDir {
            let entry = |name| {
                read_offsets(&path.join(name))
                    .unwrap()
                    .remove(&partition(0))
            };
            self.durable
                .lock()
                .insert(path.to_owned(), FILES.map(entry));
        }

        let is_promotion = op == DiskOp::Rename && file_name(path).ends_with("-future");
        if is_promotion && self.interrupts_moves.load(Ordering::SeqCst) {
            return Err(io::ErrorKind::NotFound.into());
        }

        if op == DiskOp::Write && file_name(path).ends_with("offset-checkpoint.tmp") {
            if self.is_full.load(Ordering::SeqCst) {
                return Err(io::ErrorKind::StorageFull.into());
            }
            self.checkpoint_writes.fetch_add(1, Ordering::SeqCst);
        }
        Ok(())
    }
}

impl SimulatedDisk {
    /// Returns a node with two log directories on a new disk.
    fn node() -> (Node, Arc<Self>) {
        let disk = Arc::new(Self::default());
        (Node::with_faults(2, disk.clone()), disk)
    }

    /// Returns the durable entries of partition 0 in the first directory, in the order of
    /// [`FILES`].
    fn durable(&self, node: &Node) -> [Option<i64>; 4] {
        self.durable.lock()[&node.paths[0]]
    }
}

fn create(dirs: &LogDirs, n: i32) -> Arc<Log> {
    let dir = Some(dirs.dirs()[0].id());
    dirs.create_log(&partition(n), TOPIC_ID, dir, Arc::default(), 0)
        .unwrap()
}

#[test]
fn each_change_of_a_high_watermark_is_checkpointed() {
    let (node, disk) = SimulatedDisk::node();
    let dirs = node.start();
    let checkpoint = || {
        let written = dirs.checkpoint_high_watermarks(&dirs.dirs()[0], || false);
        written.map(|()| {
            let [_, high_watermark, ..] = disk.durable(&node);
            high_watermark
        })
    };

    assert_eq!(checkpoint().unwrap(), None);
    let log = create(&dirs, 0);
    assert_eq!(checkpoint().unwrap(), Some(0));

    append(&log, 1);
    disk.is_full.store(true, Ordering::SeqCst);
    assert!(checkpoint().is_err());
    disk.is_full.store(false, Ordering::SeqCst);
    assert_eq!(checkpoint().unwrap(), Some(1));

    append(&log, 1);
    assert_eq!(checkpoint().unwrap(), Some(2));

    log.truncate_fully_and_start_at(9).unwrap();
    assert_eq!(checkpoint().unwrap(), Some(9));

    dirs.delete_logs(std::slice::from_ref(&log), 0).unwrap();
    assert_eq!(checkpoint().unwrap(), None);
}

#[test]
fn later_checkpoints_write_the_remaining_epochs_of_idle_logs() {
    let (node, _) = SimulatedDisk::node();
    let dirs = node.start();
    let logs = [0, 1].map(|n| checkpointed(&dirs, n));
    for log in &logs {
        log.assign_epoch(77, 10);
        append(log, 1);
    }

    let has_epoch = |log: &Arc<Log>| {
        let file = std::fs::read_to_string(log.path().join(crate::epoch_cache::FILE_NAME));
        file.unwrap().ends_with("77 10\n")
    };
    for expected in [[true, false], [true, true]] {
        dirs.checkpoint_high_watermarks(&dirs.dirs()[0], || true)
            .unwrap();
        assert_eq!(logs.each_ref().map(has_epoch), expected);
    }
}

/// Creates a log with the offsets 4 to 9, and an entry in each checkpoint.
fn checkpointed(dirs: &LogDirs, n: i32) -> Arc<Log> {
    let log = create(dirs, n);
    (0..10).for_each(|_| append(&log, 1));
    log.flush().unwrap();
    log.delete_records_before(4).unwrap();
    log.cleaning().set_cleaned_to(8);
    dirs.checkpoint(&dirs.dirs()[0]).unwrap();
    log
}

#[test]
fn checkpoints_are_lowered_before_the_append_after_a_truncation() {
    for is_full_truncation in [false, true] {
        let (node, disk) = SimulatedDisk::node();
        let dirs = node.start();
        let log = checkpointed(&dirs, 0);
        assert_eq!(disk.durable(&node), [9, 10, 8, 4].map(Some));

        let expected = if is_full_truncation {
            log.truncate_fully_and_start_at(3).unwrap();
            [Some(3), Some(3), Some(3), None]
        } else {
            log.truncate_to(3).unwrap();
            [2, 3, 3, 3].map(Some)
        };

        append(&log, 20);
        assert_eq!(disk.durable(&node), expected);
    }
}

#[test]
fn checkpoints_are_lowered_after_a_crash_that_follows_a_truncation() {
    // The checkpointed recovery point is 9, and must also be lowered if the log ends there.
    for (end, expected) in [(6, [5, 6, 4, 4]), (9, [8, 9, 8, 4])] {
        let (node, disk) = SimulatedDisk::node();
        checkpointed(&node.start(), 0).truncate_to(end).unwrap();

        // Only an unclean leader election truncates committed records.
        let path = node.paths[0].join(HIGH_WATERMARK);
        let content = std::fs::read_to_string(&path).unwrap();
        std::fs::write(&path, content.replace(" 10", &format!(" {end}"))).unwrap();

        let dirs = node.start();
        append(&dirs.get(&partition(0)).unwrap(), 20);
        assert_eq!(disk.durable(&node), expected.map(Some));
    }
}

#[test]
fn committed_records_that_were_truncated_before_a_crash_are_damaged_until_the_next_truncation() {
    let (node, disk) = SimulatedDisk::node();
    checkpointed(&node.start(), 0).truncate_to(6).unwrap();

    let dirs = node.start();
    let log = dirs.get(&partition(0)).unwrap();
    assert_eq!(
        (log.first_damaged_offset(), log.log_end_offset()),
        (Some(6), 10)
    );

    log.truncate_to(6).unwrap();
    append(&log, 20);
    assert_eq!(
        (log.first_damaged_offset(), disk.durable(&node)),
        (None, [5, 6, 6, 4].map(Some))
    );
}

#[test]
fn appends_fail_until_the_checkpoints_are_lowered() {
    let (node, disk) = SimulatedDisk::node();
    let dirs = node.start();
    let log = checkpointed(&dirs, 0);
    log.truncate_to(6).unwrap();

    disk.is_full.store(true, Ordering::SeqCst);
    assert!(log.append_as_follower(&[], 0, 0).is_err());

    disk.is_full.store(false, Ordering::SeqCst);
    append(&log, 20);
    assert_eq!(disk.durable(&node), [5, 6, 6, 4].map(Some));
}

#[test]
fn a_failed_checkpoint_does_not_reorder_the_batches_of_a_new_producer() {
    let (node, disk) = SimulatedDisk::node();
    let dirs = node.start();
    let log = checkpointed(&dirs, 0);
    log.truncate_to(6).unwrap();
    let produce = |sequence| produce(&log, built(idempotent(7, 0, sequence), 0, &["x"]), 0);

    disk.is_full.store(true, Ordering::SeqCst);
    assert!(matches!(produce(0), Err(AppendError::Storage(_))));

    disk.is_full.store(false, Ordering::SeqCst);
    assert!(matches!(produce(1), Err(AppendError::AfterFailedWrite)));
    assert_eq!(produce(0).unwrap().first_offset, 6);
    assert_eq!(produce(1).unwrap().first_offset, 7);
}

#[test]
fn truncated_logs_share_one_write_of_each_outdated_file() {
    let (node, disk) = SimulatedDisk::node();
    let dirs = node.start();
    let logs: Vec<_> = (0..5).map(|n| checkpointed(&dirs, n)).collect();
    disk.checkpoint_writes.store(0, Ordering::SeqCst);

    logs.iter().for_each(|log| log.truncate_to(6).unwrap());
    logs.iter().for_each(|log| append(log, 20));
    // The log start offsets are still valid, so their file is not written.
    assert_eq!(disk.checkpoint_writes.load(Ordering::SeqCst), 3);
}

#[test]
fn a_log_that_moves_back_does_not_use_its_old_entries() {
    let (node, disk) = SimulatedDisk::node();
    let dirs = node.start();
    let log = checkpointed(&dirs, 0);

    let moved = dirs.create_future(&log, dirs.dirs()[1].id(), 0).unwrap();
    dirs.promote_future(&moved, &log, 0).unwrap();
    dirs.create_future(&moved, dirs.dirs()[0].id(), 0).unwrap();

    assert_eq!(disk.durable(&node), [None; 4]);
}

#[test]
fn a_moved_log_keeps_its_log_start_offset_after_a_crash() {
    for is_interrupted in [false, true] {
        let (node, disk) = SimulatedDisk::node();
        let dirs = node.start();
        let log = checkpointed(&dirs, 0);

        let target = dirs.dirs()[1].id();
        let future = dirs.create_future(&log, target, 0).unwrap();
        append(&future, 10);
        future.delete_records_before(4).unwrap();

        disk.interrupts_moves
            .store(is_interrupted, Ordering::SeqCst);
        assert_eq!(
            dirs.promote_future(&future, &log, 0).is_err(),
            is_interrupted
        );
        if is_interrupted {
            // A periodic checkpoint must not remove the entry.
            assert!(!dirs.dirs()[1].is_offline());
            dirs.checkpoint(&dirs.dirs()[1]).unwrap();
        }

        drop((log, future, dirs));
        disk.interrupts_moves.store(false, Ordering::SeqCst);
        let moved = node.start().get(&partition(0)).unwrap();
        assert_eq!((moved.dir_id(), moved.log_start_offset()), (target, 4));
    }
}

#[test]
fn a_full_truncation_syncs_the_directory_before_it_creates_a_segment() {
    let (node, disk) = SimulatedDisk::node();
    let dirs = node.start();
    let log = create(&dirs, 0);
    append(&log, 10);

    disk.operations.lock().clear();
    log.truncate_fully_and_start_at(50).unwrap();
    assert!(log.partition_dir().is_synced());

    let operations = disk.operations.lock();
    let position = |op, path: PathBuf| {
        let wanted = (op, path);
        operations.iter().position(|done| *done == wanted).unwrap()
    };
    let segment = |base: i64| log.path().join(format!("{base:020}.log"));

    let removed = position(DiskOp::Remove, segment(0));
    let created = position(DiskOp::Create, segment(50));
    assert!(operations[removed..created].contains(&(DiskOp::SyncDir, log.path())));
}

#[test]
fn a_crash_does_not_restore_a_transaction_whose_deleted_marker_a_repair_has_omitted() {
    let node = Node::new(1);
    let dirs = node.start();
    let config = Arc::new(crate::LogConfig {
        transaction_verification: false,
        ..Default::default()
    });
    let log = dirs
        .create_log(&partition(0), TOPIC_ID, None, config, 0)
        .unwrap();
    // Recovery removes the later snapshots unless it starts at offset 0.
    log.truncate_fully_and_start_at(10).unwrap();
    produce(&log, built(transactional(1, 0, 0), 0, &["aborted"]), 0).unwrap();
    committed(&log, end_txn(&log, 1, 1, EndTxn::Abort, 0)).unwrap();
    append(&log, 1);
    log.delete_records_before(12).unwrap();

    let mut rewrite = log.rewrite(10..13, 0).unwrap();
    for kept in [10..11, 12..13] {
        rewrite.copy(kept, false).unwrap();
    }
    rewrite.finish(false).unwrap();
    drop((log, dirs));

    let dirs = node.start();
    let log = &dirs.logs()[0];
    log.raise_high_watermark(13);
    assert_eq!((log.log_start_offset(), log.last_stable_offset()), (12, 13));
}
