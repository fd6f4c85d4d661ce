//! Tests of logs while disk space or file descriptors are exhausted. No failure may outlast its
//! cause.

use nix::errno::Errno;

use super::tests::Node;
use super::*;
use crate::batch::{BatchBuilder, BatchOptions, ValidBatch};
use crate::cleaner::{self, CleanerMemory};
use crate::disk::DiskOp;
use crate::tests::{Exhausted, files, produce};

struct Fixture {
    dirs: LogDirs,
    log: Arc<Log>,
    faults: Arc<Exhausted>,
    node: Node,
}

impl Fixture {
    /// Creates a compacted log with several segments and leader epochs.
    fn new() -> Self {
        let faults = Arc::new(Exhausted::default());
        let node = Node::with_faults(1, faults.clone());
        let dirs = node.start();

        let config = Arc::new(LogConfig {
            segment_bytes: 1000,
            index_interval_bytes: 0,
            cleanup_compact: true,
            file_delete_delay_ms: 0,
            ..LogConfig::default()
        });
        let partition = TopicPartition::new("t", 0);
        let log = dirs
            .create_log(&partition, Uuid::from_u128(7), None, config, 0)
            .unwrap();

        (0..30).for_each(|n| assert!(append(&log, n / 10)));
        log.raise_high_watermark(30);
        log.flush().unwrap();
        Self {
            dirs,
            log,
            faults,
            node,
        }
    }

    /// Runs `work` while `op` fails with `errno`, and checks that the log stays online.
    fn while_failing<T>(&self, op: DiskOp, errno: Errno, work: impl FnOnce() -> T) -> T {
        self.faults.set(op, errno);
        let result = work();
        self.faults.clear();
        assert!(!self.log.is_offline(), "{op:?} {errno}");
        result
    }

    /// Returns whether a compaction was due and has succeeded.
    fn compact(&self) -> bool {
        let memory = CleanerMemory {
            dedupe_buffer_bytes: 1 << 20,
            load_factor: 0.9,
            io_buffer_bytes: 1 << 16,
        };
        let job = cleaner::next_log(&self.dirs, 0).job;
        job.is_some_and(|job| job.clean(&self.dirs, &memory, &|_| true, 0).is_some())
    }

    fn has_file(&self, suffix: &str) -> bool {
        !files(&self.log.path(), suffix).is_empty()
    }
}

fn append(log: &Log, epoch: i32) -> bool {
    let mut builder = BatchBuilder::new(BatchOptions::default());
    builder.append(0, Some(b"key"), Some(b"value"), &[]);
    produce(log, ValidBatch::trusted(&builder.build()).unwrap(), epoch).is_ok()
}

#[test]
fn compaction_is_repeated() {
    for (op, errno) in [
        (DiskOp::Create, Errno::EMFILE),
        (DiskOp::Create, Errno::ENFILE),
        (DiskOp::Create, Errno::ENOMEM),
        (DiskOp::Write, Errno::ENOSPC),
        (DiskOp::SyncDir, Errno::EMFILE),
    ] {
        let fixture = Fixture::new();
        assert!(!fixture.while_failing(op, errno, || fixture.compact()));
        assert!(!fixture.has_file(".swap"), "{op:?} {errno}");
        assert!(fixture.compact(), "{op:?} {errno}");
    }
}

#[test]
fn retention_needs_no_space_for_new_file_names() {
    let fixture = Fixture::new();
    fixture.while_failing(DiskOp::Rename, Errno::ENOSPC, || {
        fixture.log.delete_records_before(30).unwrap();
        assert!(fixture.log.apply_retention(0).unwrap() > 0);
    });
    assert!(!fixture.has_file("00000.log"));
}

#[test]
fn truncations_fail_before_they_change_the_log() {
    for (op, errno) in [
        (DiskOp::Write, Errno::ENOSPC),
        (DiskOp::Create, Errno::EMFILE),
    ] {
        let fixture = Fixture::new();
        let log = &fixture.log;

        fixture.while_failing(op, errno, || {
            assert!(log.truncate_to(5).unwrap_err().is_transient());
            assert!(
                log.truncate_fully_and_start_at(3)
                    .unwrap_err()
                    .is_transient()
            );
        });
        assert_eq!(log.log_end_offset(), 30);

        log.truncate_to(5).unwrap();
        assert_eq!(log.log_end_offset(), 5);
        assert!(!fixture.has_file(".deleted"));
    }
}

#[test]
fn a_failed_append_is_reverted_without_opening_files() {
    for is_log_open in [false, true] {
        let fixture = Fixture::new();
        let log = &fixture.log;
        let active = log.segments().last().unwrap().clone();
        active.seal().unwrap();
        log.release();
        if is_log_open {
            active.open_log().unwrap();
        }

        // Faults are not injected into `Disk::open`, so hide the files to make it fail as well.
        let hidden = fixture.node.paths[0].join("hidden");
        std::fs::rename(log.path(), &hidden).unwrap();
        assert!(!fixture.while_failing(DiskOp::Create, Errno::EMFILE, || append(log, 2)));
        std::fs::rename(&hidden, log.path()).unwrap();

        assert_eq!(active.log().size_on_disk(), active.size_bytes());
        assert!(append(log, 2));
        assert_eq!(log.log_end_offset(), 31);
    }
}

#[test]
fn deletions_are_repeated() {
    let fixture = Fixture::new();
    let dirs = &fixture.dirs;
    let log = &fixture.log;

    let deleted = fixture.while_failing(DiskOp::SyncDir, Errno::EMFILE, || {
        dirs.delete_logs(std::slice::from_ref(log), 0)
    });
    assert!(deleted.is_err());

    for (errno, now_ms) in [(Errno::EMFILE, 0), (Errno::ENOTEMPTY, 5_000)] {
        fixture.while_failing(DiskOp::Remove, errno, || {
            dirs.deferred_io().run_unlinks(log.disk(), now_ms)
        });
        assert!(log.path().exists());
    }

    dirs.deferred_io().run_unlinks(log.disk(), 10_000);
    assert!(!log.path().exists());
}

#[test]
fn a_failed_creation_leaves_no_directory() {
    let fixture = Fixture::new();
    let partition = TopicPartition::new("u", 0);
    let create = || {
        fixture
            .dirs
            .create_log(&partition, Uuid::from_u128(8), None, Arc::default(), 0)
    };

    let created = fixture.while_failing(DiskOp::Write, Errno::ENOSPC, create);
    assert!(created.is_err());
    assert!(!fixture.node.paths[0].join("u-0").exists());

    create().unwrap();
}

#[test]
fn new_directories_share_one_round_and_a_failed_sync_is_repeated() {
    let fixture = Fixture::new();
    let deferred_io = fixture.dirs.deferred_io();
    let rounds = Arc::new(Mutex::new(0));
    let counted = rounds.clone();
    deferred_io.set_wake(Arc::new(move || *counted.lock() += 1));

    let logs = [1, 2].map(|n| super::tests::create(&fixture.dirs, n));
    deferred_io.start_dir_syncs();
    assert_eq!(*rounds.lock(), 1);

    let run_round = || {
        deferred_io.run_syncs(fixture.log.disk());
        logs.each_ref().map(|log| log.partition_dir().is_synced())
    };
    assert_eq!(
        fixture.while_failing(DiskOp::SyncDir, Errno::EMFILE, run_round),
        [false; 2]
    );
    assert_eq!(run_round(), [true; 2]);
}
