//! Each disk operation fails once, and the log is reopened: all acknowledged records must exist,
//! and each unacknowledged batch must be complete or absent.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};

use campaign_size::campaign_size;

use super::*;
use crate::disk::DiskOp;

/// Appends to a log and flushes it while disk operations may fail. Adds the attempted values to
/// `tried` and the acknowledged ones to `acked`.
fn live(log: &Log, acked: &mut Vec<String>, tried: &mut Vec<String>) {
    for i in 0..40 {
        let values = [format!("{i}.a"), format!("{i}.b")];
        tried.extend(values.clone());
        let batch = batch_of(i, &[&values[0], &values[1]]);
        if produce(log, batch, (i / 10) as i32).is_ok() {
            acked.extend(values);
        }

        log.raise_high_watermark(log.log_end_offset());
        if i % 9 == 8 {
            let _ = log.flush();
        }
    }

    let _ = log.close();
}

/// Reopens the log after fault `n`, and checks its records.
fn check(dir: &Path, acked: &[String], tried: &[String], n: i64) {
    let log = open(dir, &Arc::new(small()), Checkpointed::NOTHING);
    let found: Vec<String> = read_from(&log, 0, 400, ReadBound::LogEnd)
        .into_iter()
        .map(|(_, v)| v)
        .collect();
    assert!(log.damaged_ranges().is_empty(), "fault {n}");

    // `any` advances the iterator, so the records must be a subsequence of the attempted values.
    let mut tried = tried.iter();
    for value in &found {
        assert!(
            tried.any(|t| t == value),
            "fault {n}: {value} is out of order or was never written"
        );
    }

    for value in acked {
        assert!(
            found.contains(value),
            "fault {n}: {value} was acknowledged and is lost"
        );
    }
}

/// Fails the first disk operation, then a later one, and so on, until a run ends without a fault.
fn run(kind: io::ErrorKind, only_once: bool) {
    for n in (0..).step_by(campaign_size(7, 1)) {
        let dir = tempfile::tempdir().unwrap();
        let faults = FailFrom::new(kind, only_once);
        faults.allow(n);

        let mut acked = vec![];
        let mut tried = vec![];
        let disk = Disk::with_faults(dir.path(), faults.clone());
        if let Ok(log) = try_open(disk, &Arc::new(small()), Checkpointed::NOTHING) {
            live(&log, &mut acked, &mut tried);
        }

        check(dir.path(), &acked, &tried, n);
        if !faults.has_failed() {
            assert!(n > 100, "the life of the log is too short to say anything");
            assert_eq!(acked.len(), 80);
            return;
        }
    }
}

#[test]
fn a_disk_that_fails_for_good() {
    run(io::ErrorKind::Other, false);
}

#[test]
fn failed_syncs_are_not_trusted_after_a_retry() {
    run(io::ErrorKind::Other, true);
}

#[test]
fn a_disk_that_is_full_for_a_moment() {
    run(io::ErrorKind::StorageFull, true);
}

#[test]
fn a_disk_that_stays_full() {
    run(io::ErrorKind::StorageFull, false);
}

#[test]
fn a_panic_during_an_append_takes_the_directory_offline() {
    let panic_in_second_append = faults(|op, path| {
        assert!(
            op != DiskOp::Write || path.metadata()?.len() == 0,
            "on purpose"
        );
        Ok(())
    });
    let bench = Bench::with_faults(small(), panic_in_second_append);
    let append = || produce(&bench.log, batch_of(0, &["a"]), 0).is_ok();

    assert!(append());

    assert!(catch_unwind(AssertUnwindSafe(append)).is_err());
    assert!(bench.log.is_offline());
    assert!(!append());
}
