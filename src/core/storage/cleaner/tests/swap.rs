//! Every disk operation of a compaction fails once. The log must have the same content when it is
//! opened again, and compaction must succeed.

use std::io;
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{OnceLock, Weak};

use campaign_size::campaign_size;

use super::*;
use crate::disk::{DiskOp, Faults};

/// Appends overwritten keys, aborted and committed transactions, and tombstones.
fn fill(bench: &Bench) {
    for n in 0..12 {
        for key in 0..3 {
            let key = format!("k{key}");
            let value = format!("value {n}");
            bench
                .write(BatchOptions::default(), &[(&key, Some(&value))])
                .unwrap();
        }

        bench
            .write(transactional(7, n, 0), &[("t", Some("?"))])
            .unwrap();
        let kind = if n % 2 == 0 {
            EndTxn::Abort
        } else {
            EndTxn::Commit
        };
        bench.end(kind, 7, n + 1);

        let gone = format!("gone{n}");
        bench
            .write(
                BatchOptions::default(),
                &[(&gone, Some("x")), (&gone, None)],
            )
            .unwrap();
    }
}

#[test]
fn a_crash_at_any_moment_of_a_cleaning_loses_nothing() {
    let config = LogConfig {
        segment_bytes: 500,
        ..compacted()
    };
    for n in (0..).step_by(campaign_size(13, 1)) {
        let faults = FailFrom::new(io::ErrorKind::Other, false);
        let mut bench = Bench::with_faults(config.clone(), faults.clone());
        fill(&bench);

        let log = Arc::clone(&bench.log);
        let before = alive(&log);
        let end = log.log_end_offset();
        let recovery_point = log.recovery_point();
        let cleanable = Cleanable::of(&log, 5000).unwrap();

        faults.allow(n);
        let outcome = log.clean(&cleanable, &MEMORY, &|_| true, 5000);

        // Whether the compaction succeeds or fails, the open log returns the same values as before.
        assert_eq!(alive(&log), before, "fault {n}");
        let is_done = !faults.has_failed();
        assert_eq!(outcome.is_ok(), is_done, "fault {n}: {outcome:?}");
        drop(log);

        // Compacted segments are synced before they replace others, so recovery may start at the
        // old recovery point.
        bench.restart(Checkpointed {
            high_watermark: end,
            ..synced_to(recovery_point)
        });
        let log = Arc::clone(&bench.log);
        assert_eq!(
            (log.log_end_offset(), log.last_stable_offset()),
            (end, end),
            "fault {n}"
        );
        assert_eq!(alive(&log), before, "fault {n}");
        assert!(log.damaged_ranges().is_empty(), "fault {n}");
        assert!(!bench.has_remnants(), "fault {n}");

        let again = Cleanable::of(&log, 9000).unwrap();
        log.clean(&again, &MEMORY, &|_| true, 9000).unwrap();
        assert_eq!(alive(&log), before, "fault {n}");
        let values_of_k0 = batches(&log)
            .into_iter()
            .flat_map(|(_, records)| records)
            .filter(|record| record.offset < again.first_uncleanable)
            .filter(|record| record.key.as_deref() == Some(b"k0"))
            .count();
        assert!(values_of_k0 <= 1, "fault {n}");

        if is_done {
            assert!(
                n > 40,
                "the cleaning is too short to say anything: {n} changes"
            );
            return;
        }
    }
}

#[test]
fn the_gap_of_an_interrupted_compaction_is_no_sign_of_a_lost_segment() {
    let mut bench = Bench::new(compacted());
    bench.put("first", Some("value"));
    for _ in 0..30 {
        bench.put("k", Some("0123456789"));
    }

    // The compaction stops once it has replaced the first segment.
    let first_bytes = || bench.log.segments()[0].size_bytes();
    let old_bytes = first_bytes();
    let throttle = |_| first_bytes() == old_bytes;
    let cleanable = Cleanable::of(&bench.log, 1000).unwrap();
    let outcome = bench.log.clean(&cleanable, &MEMORY, &throttle, 1000);
    assert!(matches!(outcome, Err(CleanError::Aborted)), "{outcome:?}");

    bench.reopen(false);
    assert_eq!(bench.log.suspected_gaps(), []);
    assert!(bench.log.is_compacted_from(1).unwrap());
}

/// Returns a throttle that calls `action` after each batch.
fn interrupt(action: impl Fn()) -> impl Fn(u64) -> bool {
    move |_| {
        action();
        true
    }
}

/// An unclean leader election can truncate the log inside a segment that is being compacted. The
/// log then grows again.
#[test]
fn truncation_during_a_compaction_is_permanent() {
    for moment in (0..).step_by(campaign_size(7, 1)) {
        let bench = Bench::new(compacted());
        fill(&bench);
        let cleanable = Cleanable::of(&bench.log, 5000).unwrap();

        let left = AtomicI64::new(moment);
        let after_cut = parking_lot::Mutex::new(None);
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

        let _ = bench.log.clean(&cleanable, &MEMORY, &interrupt(cut), 5000);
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
        bench.log.clean(&again, &MEMORY, &|_| true, 9000).unwrap();
        assert_eq!(alive(&bench.log), expected, "moment {moment}");
    }
}

#[test]
fn a_failed_compaction_leaves_no_files() {
    for n in [0, 1, 3, 10] {
        let full = FailFrom::new(io::ErrorKind::StorageFull, false);
        let bench = Bench::with_faults(compacted(), full.clone().only_writes());
        fill(&bench);
        let before = alive(&bench.log);
        let cleanable = Cleanable::of(&bench.log, 5000).unwrap();

        full.allow(n);
        bench
            .log
            .clean(&cleanable, &MEMORY, &|_| true, 5000)
            .unwrap_err();

        assert!(!bench.has_remnants(), "after {n} writes");
        assert_eq!(alive(&bench.log), before);
    }
}

/// The file descriptor limit is reached when the compacted segments replace the old ones. The next
/// start must not use the output of this failed compaction, because the log may have newer segments
/// by then.
#[test]
fn unused_replacements_are_deleted() {
    let bench = Bench::new(compacted());
    fill(&bench);
    let cleanable = Cleanable::of(&bench.log, 5000).unwrap();
    let index = bench.dir.path().join(format!("{:020}.timeindex", 0));
    let hide_index = || {
        bench.log.release();
        let _ = std::fs::remove_file(&index);
    };

    let outcome = bench
        .log
        .clean(&cleanable, &MEMORY, &interrupt(hide_index), 5000);
    assert!(outcome.is_err());
    assert!(!bench.has_remnants());
}

/// Closes the log when the replacement is ready, and then lets `operations` disk operations
/// succeed.
fn close_before_swap(log: Arc<OnceLock<Weak<Log>>>, operations: i64) -> Arc<dyn Faults> {
    let after_close = FailFrom::crash_after(operations);
    faults(move |op, path| {
        match log.get().and_then(Weak::upgrade) {
            Some(log) if log.is_closed() => return after_close.before(op, path),
            Some(log) if op == DiskOp::SyncDir && !files(path, ".swap").is_empty() => {
                log.close_for_appends()
            }
            _ => {}
        }
        Ok(())
    })
}

#[test]
fn a_crash_while_a_replacement_is_cancelled_keeps_the_old_indexes() {
    for n in 0..10 {
        let log = Arc::new(OnceLock::new());
        let bench = Bench::with_faults(compacted(), close_before_swap(log.clone(), n));
        fill(&bench);
        bench.log.flush().unwrap();

        let read = |suffix| std::fs::read(bench.file(&format!("{:020}.{suffix}", 0))).unwrap();
        let indexes = || ["index", "timeindex", "txnindex"].map(read);
        let before = indexes();

        log.set(Arc::downgrade(&bench.log)).unwrap();
        let cleanable = Cleanable::of(&bench.log, 5000).unwrap();
        bench
            .log
            .clean(&cleanable, &MEMORY, &|_| true, 5000)
            .unwrap_err();

        open(
            bench.dir.path(),
            &bench.config,
            synced_to(bench.log.recovery_point()),
        );
        // Without any further operation, the next start completes the replacement.
        assert!(n == 0 || indexes() == before, "fault {n}");
    }
}

#[test]
fn a_second_crash_does_not_complete_a_cancelled_replacement() {
    for n in 0..10 {
        let bench = Bench::new(compacted());
        fill(&bench);
        bench.log.flush().unwrap();
        let file = |suffix| bench.file(&format!("{:020}.{suffix}", 0));
        let before = std::fs::read(file("txnindex")).unwrap();
        let known = synced_to(bench.log.recovery_point());

        let leftovers = [
            "log.cleaned",
            "txnindex.swap",
            "checkpoint.part",
            "checkpoint.deleted",
        ]
        .map(file);
        for path in &leftovers {
            std::fs::write(path, []).unwrap();
        }

        let disk = crate::disk::Disk::with_faults(bench.dir.path(), FailFrom::crash_after(n));
        drop(crate::tests::try_open(disk, &bench.config, known));
        open(bench.dir.path(), &bench.config, known);

        assert_eq!(
            std::fs::read(file("txnindex")).unwrap(),
            before,
            "fault {n}"
        );
        assert!(!leftovers.iter().any(|path| path.exists()), "fault {n}");
    }
}

#[test]
fn compaction_syncs_the_new_values_before_it_removes_the_old_ones() {
    let bench = Bench::new(compacted());
    fill(&bench);
    let cleanable = Cleanable::of(&bench.log, 5000).unwrap();

    // The active segment may have the marker of a compacted transaction.
    assert!(cleanable.first_uncleanable < bench.log.log_end_offset());
    let is_synced = || assert_eq!(bench.log.recovery_point(), bench.log.log_end_offset());
    bench
        .log
        .clean(&cleanable, &MEMORY, &interrupt(is_synced), 5000)
        .unwrap();
}

#[test]
fn truncated_or_closed_logs_are_not_replaced() {
    let retain = |log: &Log| {
        log.delete_records_before(-1).unwrap();
        log.apply_retention(0).unwrap();
    };
    let close = |log: &Log| log.close().unwrap();
    for (what, action) in [("retention", &retain as &dyn Fn(&Log)), ("close", &close)] {
        let mut bench = Bench::new(compacted());
        fill(&bench);
        let cleanable = Cleanable::of(&bench.log, 5000).unwrap();

        let outcome = bench
            .log
            .clean(&cleanable, &MEMORY, &interrupt(|| action(&bench.log)), 5000);
        assert!(
            matches!(outcome, Err(CleanError::Aborted)),
            "{what}: {outcome:?}"
        );

        let before = latest(&bench.log);
        bench.reopen(false);
        assert_eq!(latest(&bench.log), before, "{what}");
    }
}

#[test]
fn a_replaced_segment_is_dropped_before_the_compaction_ends() {
    let bench = Bench::new(compacted());
    for key in 0..60 {
        bench.put(&(key % 50).to_string(), Some("value"));
    }
    bench.roll();

    let first = Arc::downgrade(&bench.log.segments()[0]);
    let was_dropped = std::cell::Cell::new(false);
    let observe = |_| {
        was_dropped.set(first.strong_count() == 0);
        true
    };

    let cleanable = Cleanable::of(&bench.log, 0).unwrap();
    bench.log.clean(&cleanable, &MEMORY, &observe, 0).unwrap();
    assert!(was_dropped.get());
}
