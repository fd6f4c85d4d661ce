//! Rebuilds the indexes of segments below the recovery point, and fails during or after the
//! rebuild. The next start trusts these segments, so it must find either the complete indexes or
//! the reason to rebuild them again.

use campaign_size::campaign_size;

use super::power::Twin;
use super::txn_faults::{data, end, in_the_indexes, live, open_with};
use super::*;
use crate::batch::control::EndTxn;
use crate::disk::{DiskOp, Faults};
use crate::txn_index::AbortedTxn;

/// A change of the files that makes startup rebuild trusted segments, with its description.
type Cause = (&'static str, fn(&Path));

const CAUSES: [Cause; 5] = [
    ("marked as damaged", |dir| {
        let bases = files(dir, ".log").into_iter();
        let lines = bases.map(|path| format!("{}\n", path.file_stem().unwrap().display()));
        std::fs::write(dir.join("damaged-segments"), lines.collect::<String>()).unwrap();
    }),
    ("no offset indexes", |dir| remove(dir, ".index")),
    ("no indexes", |dir| remove(dir, "index")),
    ("incomplete transaction indexes", |dir| {
        for path in files(dir, ".txnindex") {
            std::fs::write(path, [0; 5]).unwrap();
        }
    }),
    ("invalid leader epochs", |dir| {
        std::fs::write(dir.join("leader-epoch-checkpoint"), "x").unwrap();
    }),
];

fn remove(dir: &Path, suffix: &str) {
    for path in files(dir, suffix) {
        std::fs::remove_file(path).unwrap();
    }
}

/// The results that a log reads from its indexes and its leader epochs.
#[derive(Debug, PartialEq)]
struct Indexed {
    aborts: Vec<AbortedTxn>,
    largest_timestamps: Vec<i64>,
    first_epoch: Option<i32>,
}

fn indexed(log: &Log) -> Indexed {
    let segments = log.segments();
    let largest = segments
        .iter()
        .map(|segment| segment.largest_timestamp(Blocking::Allowed));
    Indexed {
        aborts: in_the_indexes(log),
        largest_timestamps: largest.map(|found| found.unwrap().timestamp).collect(),
        first_epoch: log.epoch_of(0),
    }
}

/// Returns a closed log with aborted transactions, as files that are all synced.
fn closed_log() -> (Arc<Twin>, tempfile::TempDir, Checkpointed, Indexed) {
    let dir = tempfile::tempdir().unwrap();
    let disk = Arc::new(Twin::default());
    let log = open_with(dir.path(), disk.clone(), Checkpointed::NOTHING).unwrap();
    live(&log).unwrap();
    log.close().unwrap();

    let known = synced_to(log.log_end_offset());
    let expected = indexed(&log);
    assert!(expected.aborts.len() > 5 && expected.largest_timestamps.len() > 5);
    (disk, dir, known, expected)
}

fn reopened(dir: &Path, known: Checkpointed) -> Indexed {
    indexed(&open_with(dir, Arc::new(Twin::default()), known).unwrap())
}

#[test]
fn a_crash_at_any_disk_operation_of_a_rebuild_loses_no_index_entry() {
    let (disk, original, known, expected) = closed_log();
    for (cause, apply) in CAUSES {
        for operations in (0..).step_by(campaign_size(5, 1)) {
            let dir = disk.remains(original.path(), 0);
            apply(dir.path());

            let faults = FailFrom::crash_after(operations);
            let is_complete = open_with(dir.path(), faults, known).is_ok();

            assert_eq!(
                reopened(dir.path(), known),
                expected,
                "{cause}, {operations} operations"
            );
            assert_eq!(files(dir.path(), "index.tmp").len(), 0, "{cause}");
            if is_complete {
                break;
            }
        }
    }
}

#[test]
fn a_power_failure_after_a_rebuild_loses_no_index_entry() {
    for (cause, apply) in CAUSES {
        let (disk, dir, known, expected) = closed_log();
        apply(dir.path());
        disk.before(DiskOp::SyncDir, dir.path()).unwrap();
        for path in files(dir.path(), "") {
            disk.before(DiskOp::Sync, &path).unwrap();
        }

        let _log = open_with(dir.path(), disk.clone(), known).unwrap();

        // A journal commit makes names and truncations durable, but not the data that was written
        // since.
        disk.before(DiskOp::SyncDir, dir.path()).unwrap();
        let remains = disk.remains(dir.path(), 0);
        assert_eq!(reopened(remains.path(), known), expected, "{cause}");
    }
}

/// The entry of a truncated abort would hide the committed records that the producer wrote in its
/// place.
#[test]
fn a_truncated_abort_does_not_return_after_a_power_failure() {
    let dir = tempfile::tempdir().unwrap();
    let disk = Arc::new(Twin::default());
    let log = open_with(dir.path(), disk.clone(), Checkpointed::NOTHING).unwrap();

    data(&log, 1, 0, 0).unwrap();
    end(&log, 1, 1, EndTxn::Abort).unwrap();
    log.segments.active().unwrap().sync(true).unwrap();

    log.truncate_to(2).unwrap();
    end(&log, 1, 1, EndTxn::Commit).unwrap();
    log.close().unwrap();

    let known = Checkpointed {
        clean_shutdown: true,
        recovery_point: log.log_end_offset(),
        ..Checkpointed::NOTHING
    };
    let remains = disk.remains(dir.path(), 0);
    assert_eq!(reopened(remains.path(), known).aborts, []);
}

/// The last segment is recovered after a crash even if it was synced. A clean shutdown then finds
/// nothing to sync.
#[test]
fn a_rebuild_of_a_synced_last_segment_survives_a_power_failure_after_a_clean_shutdown() {
    let dir = tempfile::tempdir().unwrap();
    let disk = Arc::new(Twin::default());
    let log = open_with(dir.path(), disk.clone(), Checkpointed::NOTHING).unwrap();

    data(&log, 1, 0, 0).unwrap();
    end(&log, 1, 1, EndTxn::Abort).unwrap();
    log.close().unwrap();
    let expected = indexed(&log);

    let mut known = synced_to(log.log_end_offset());
    std::fs::write(&files(dir.path(), ".txnindex")[0], [0; 5]).unwrap();
    open_with(dir.path(), disk.clone(), known)
        .unwrap()
        .close()
        .unwrap();

    disk.before(DiskOp::SyncDir, dir.path()).unwrap();
    known.clean_shutdown = true;
    let remains = disk.remains(dir.path(), 0);
    assert_eq!(reopened(remains.path(), known), expected);
}
