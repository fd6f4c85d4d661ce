//! Every disk operation of a compaction fails once. The log must have the same content when it is opened again, and
//! compaction must succeed.

use std::io;
use std::sync::atomic::{AtomicI64, Ordering};

use super::*;
use crate::disk::{DiskOp, Faults};

/// Lets this number of disk operations succeed and all later ones fail.
struct FailFrom(AtomicI64);

impl Faults for FailFrom {
    fn before(&self, _: DiskOp, _: &Path) -> io::Result<()> {
        match self.0.fetch_sub(1, Ordering::SeqCst) {
            left if left > 0 => Ok(()),
            _ => Err(io::ErrorKind::Other.into()),
        }
    }
}

fn fill(log: &Log) {
    for n in 0..12 {
        for key in 0..3 {
            let (key, value) = (format!("k{key}"), format!("value {n}"));
            append(log, BatchOptions::default(), &[(&key, Some(&value))]).unwrap();
        }
        append(log, txn(7, n, 0), &[("t", Some("?"))]).unwrap();
        let kind = if n % 2 == 0 { EndTxn::Abort } else { EndTxn::Commit };
        end_txn(log, kind, 7, n + 1);
        let gone = format!("gone{n}");
        append(log, BatchOptions::default(), &[(&gone, Some("x")), (&gone, None)]).unwrap();
    }
}

#[test]
fn a_crash_at_any_moment_of_a_cleaning_loses_nothing() {
    let config = Arc::new(LogConfig {
        segment_bytes: 500,
        ..compacted()
    });
    for n in 0.. {
        let dir = tempfile::tempdir().unwrap();
        let faults = Arc::new(FailFrom(AtomicI64::new(i64::MAX)));
        let disk = Disk::with_faults(dir.path(), Arc::clone(&faults) as Arc<dyn Faults>);
        let log = open(disk, &config, Checkpointed::NOTHING).unwrap();
        fill(&log);
        let before = alive(&log);
        let end = log.log_end_offset();
        let recovery_point = log.recovery_point();
        let cleanable = Cleanable::of(&log, 5000).unwrap();
        faults.0.store(n, Ordering::SeqCst);
        let outcome = log.clean(&cleanable, &MEMORY, &AtOnce, 5000);
        // Whether the compaction succeeds or fails, the open log returns the same values as before.
        assert_eq!(alive(&log), before, "fault {n}");
        let is_done = faults.0.load(Ordering::SeqCst) >= 0;
        assert_eq!(outcome.is_ok(), is_done, "fault {n}: {outcome:?}");
        drop(log);
        // Compacted segments are synced before they replace others, so recovery may start at the old recovery point.
        let known = Checkpointed {
            recovery_point,
            high_watermark: end,
            ..Checkpointed::NOTHING
        };
        let log = open(Disk::new(dir.path()), &config, known).unwrap();
        assert_eq!(
            (log.log_end_offset(), log.last_stable_offset()),
            (end, end),
            "fault {n}"
        );
        assert_eq!(alive(&log), before, "fault {n}");
        assert!(log.gaps().is_empty(), "fault {n}");
        assert!(
            !files(dir.path())
                .iter()
                .any(|name| name.contains(".cleaned") || name.contains(".swap")),
            "fault {n}"
        );
        let again = Cleanable::of(&log, 9000).unwrap();
        log.clean(&again, &MEMORY, &AtOnce, 9000).unwrap();
        assert_eq!(alive(&log), before, "fault {n}");
        let cleaned = batches(&log).into_iter().flat_map(|(_, records)| records);
        let cleaned = cleaned.filter(|r| r.offset < again.first_uncleanable);
        assert!(
            cleaned.filter(|r| r.key.as_deref() == Some(b"k0")).count() <= 1,
            "fault {n}"
        );
        if is_done {
            assert!(n > 40, "the cleaning is too short to say anything: {n} changes");
            return;
        }
    }
}

struct Interrupt<'a>(&'a dyn Fn());

impl CleanerThrottle for Interrupt<'_> {
    fn moved(&self, _: u64) -> bool {
        (self.0)();
        true
    }
}

/// An unclean leader election can truncate the log inside a segment that is being compacted. The log then grows again.
#[test]
fn truncation_during_a_compaction_is_permanent() {
    for moment in 0.. {
        let bench = Bench::new(compacted());
        fill(&bench.log);
        let cleanable = Cleanable::of(&bench.log, 5000).unwrap();
        let (left, after_cut) = (AtomicI64::new(moment), parking_lot::Mutex::new(None));
        let cut = || {
            if left.fetch_sub(1, Ordering::SeqCst) == 0 {
                let middle = bench.log.log_end_offset() / 2;
                bench.log.truncate_to(middle).unwrap();
                for n in 0..30 {
                    bench.put(&format!("k{}", n % 5), Some("of the new leader"));
                }
                *after_cut.lock() = Some(alive(&bench.log));
            }
        };
        let _ = bench.log.clean(&cleanable, &MEMORY, &Interrupt(&cut), 5000);
        let Some(expected) = after_cut.lock().take() else {
            assert!(moment > 50, "{moment}");
            return;
        };
        assert_eq!(alive(&bench.log), expected, "moment {moment}");
        assert!(
            bench
                .log
                .cleaned_to()
                .is_none_or(|to| to <= bench.log.log_end_offset())
        );
        let again = Cleanable::of(&bench.log, 9000).unwrap();
        bench.log.clean(&again, &MEMORY, &AtOnce, 9000).unwrap();
        assert_eq!(alive(&bench.log), expected, "moment {moment}");
    }
}

fn remnants(dir: &Path) -> Vec<String> {
    let mut names = files(dir);
    names.retain(|name| name.ends_with(".cleaned") || name.ends_with(".swap"));
    names
}

/// A disk that is full after this number of write operations.
struct Full(AtomicI64);

impl Faults for Full {
    fn before(&self, op: DiskOp, _: &Path) -> io::Result<()> {
        if op == DiskOp::Write && self.0.fetch_sub(1, Ordering::SeqCst) <= 0 {
            Err(io::ErrorKind::StorageFull.into())
        } else {
            Ok(())
        }
    }
}

#[test]
fn a_failed_compaction_leaves_no_files() {
    for n in [0, 1, 3, 10] {
        let dir = tempfile::tempdir().unwrap();
        let full = Arc::new(Full(AtomicI64::new(i64::MAX)));
        let disk = Disk::with_faults(dir.path(), full.clone());
        let log = open(disk, &Arc::new(compacted()), Checkpointed::NOTHING).unwrap();
        fill(&log);
        let (before, cleanable) = (alive(&log), Cleanable::of(&log, 5000).unwrap());
        full.0.store(n, Ordering::SeqCst);
        log.clean(&cleanable, &MEMORY, &AtOnce, 5000).unwrap_err();
        assert_eq!(remnants(dir.path()), [""; 0], "after {n} writes");
        assert_eq!(alive(&log), before);
    }
}

/// The file descriptor limit is reached when the compacted segments replace the old ones. The next start must not use
/// the output of this failed compaction, because the log may have newer segments by then.
#[test]
fn unused_replacements_are_deleted() {
    let bench = Bench::new(compacted());
    fill(&bench.log);
    let cleanable = Cleanable::of(&bench.log, 5000).unwrap();
    let index = bench.dir.path().join(format!("{:020}.timeindex", 0));
    let hide_index = || {
        bench.log.release();
        let _ = std::fs::remove_file(&index);
    };
    let outcome = bench
        .log
        .clean(&cleanable, &MEMORY, &Interrupt(&hide_index), 5000);
    assert!(outcome.is_err());
    assert_eq!(remnants(bench.dir.path()), [""; 0]);
}

/// Closes the log when the replacement is ready, and then lets a number of disk operations succeed.
struct CloseBeforeSwap {
    log: std::sync::OnceLock<std::sync::Weak<Log>>,
    after_close: FailFrom,
}

impl Faults for CloseBeforeSwap {
    fn before(&self, op: DiskOp, path: &Path) -> io::Result<()> {
        let Some(log) = self.log.get().and_then(std::sync::Weak::upgrade) else {
            return Ok(());
        };
        if log.is_closed() {
            return self.after_close.before(op, path);
        }
        if op == DiskOp::SyncDir && files(path).iter().any(|name| name.ends_with(".swap")) {
            log.close_for_appends();
        }
        Ok(())
    }
}

#[test]
fn a_crash_while_a_replacement_is_cancelled_keeps_the_old_indexes() {
    let config = Arc::new(compacted());
    for n in 0..10 {
        let dir = tempfile::tempdir().unwrap();
        let faults = Arc::new(CloseBeforeSwap {
            log: std::sync::OnceLock::new(),
            after_close: FailFrom(AtomicI64::new(n)),
        });
        let log = open(
            Disk::with_faults(dir.path(), faults.clone()),
            &config,
            Checkpointed::NOTHING,
        )
        .unwrap();
        fill(&log);
        log.flush().unwrap();
        let indexes = || {
            let names = files(dir.path())
                .into_iter()
                .filter(|name| name.ends_with("index"));
            let first = names.filter(|name| name.starts_with(&format!("{:020}", 0)));
            first
                .map(|name| std::fs::read(dir.path().join(name)).unwrap())
                .collect::<Vec<_>>()
        };
        let before = indexes();
        faults.log.set(Arc::downgrade(&log)).unwrap();
        log.clean(&Cleanable::of(&log, 5000).unwrap(), &MEMORY, &AtOnce, 5000)
            .unwrap_err();
        let known = Checkpointed {
            recovery_point: log.recovery_point(),
            ..Checkpointed::NOTHING
        };
        open(Disk::new(dir.path()), &config, known).unwrap();
        // Without any further operation, the next start completes the replacement.
        assert!(n == 0 || indexes() == before, "fault {n}");
    }
}

#[test]
fn compaction_syncs_the_new_values_before_it_removes_the_old_ones() {
    let bench = Bench::new(compacted());
    fill(&bench.log);
    let cleanable = Cleanable::of(&bench.log, 5000).unwrap();
    let is_synced = || assert!(bench.log.recovery_point() >= cleanable.first_uncleanable);
    bench
        .log
        .clean(&cleanable, &MEMORY, &Interrupt(&is_synced), 5000)
        .unwrap();
}

#[test]
fn truncated_or_closed_logs_are_not_replaced() {
    let retain = |log: &Log| {
        log.delete_records_before(-1).unwrap();
        log.apply_retention(0).unwrap();
    };
    let close = |log: &Log| log.close().unwrap();
    for (what, interrupt) in [("retention", &retain as &dyn Fn(&Log)), ("close", &close)] {
        let mut bench = Bench::new(compacted());
        fill(&bench.log);
        let cleanable = Cleanable::of(&bench.log, 5000).unwrap();
        let outcome = bench
            .log
            .clean(&cleanable, &MEMORY, &Interrupt(&|| interrupt(&bench.log)), 5000);
        assert!(matches!(outcome, Err(CleanError::Aborted)), "{what}: {outcome:?}");
        let before = latest(&bench.log);
        bench.reopen(false);
        assert_eq!(latest(&bench.log), before, "{what}");
    }
}
