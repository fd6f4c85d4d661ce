//! Tests of logs whose first records are only in remote storage.

use std::io;
use std::sync::Weak;

use parking_lot::Mutex;

use super::power::Twin;
use super::*;
use crate::config::RemoteConfig;
use crate::disk::{DiskOp, Faults};

const PRODUCER: i64 = 7;
const END: i64 = 30;

pub(super) fn tiered() -> Arc<LogConfig> {
    let remote = RemoteConfig {
        local_retention_ms: 0,
        local_retention_bytes: -1,
        is_copy_disabled: false,
        copy_lag_ms: 0,
        copy_lag_bytes: -1,
    };
    Arc::new(LogConfig {
        remote: Some(remote),
        ..small()
    })
}

/// Appends the batch of an idempotent producer. Each leader epoch has ten of them.
fn write(log: &Log, sequence: i32) -> Appended {
    let batch = built(idempotent(PRODUCER, 0, sequence), 1000, &["0123456789"]);
    let leader_epoch = sequence / 10;
    committed(log, produce(log, batch, leader_epoch))
}

fn filled(disk: Disk) -> Arc<Log> {
    let log = try_open(disk, &tiered(), Checkpointed::NOTHING).unwrap();
    for sequence in 0..END as i32 {
        write(&log, sequence).unwrap();
    }
    log
}

fn delete_all_local_records(log: &Log) {
    log.set_tiered_end(END, log.truncations());
    log.apply_retention(2000).unwrap();
}

/// Checks that the log still knows the offsets, leader epochs and producer of its remote records.
fn assert_has_prefix(log: &Log) {
    assert_eq!((log.log_start_offset(), log.local_start_offset()), (0, END));
    assert_eq!(
        [0, 15, 29].map(|offset| log.epoch_of(offset)),
        [Some(0), Some(1), Some(2)]
    );
    assert!(write(log, END as i32 - 1).unwrap().duplicate);
}

#[test]
fn local_retention_deletes_only_copied_segments() {
    let dir = tempfile::tempdir().unwrap();
    let log = filled(Disk::new(dir.path()));
    assert_eq!(log.apply_retention(i64::MAX).unwrap(), 0);
    assert_eq!(
        log.segments().last().unwrap().base_offset(),
        END,
        "the active segment is rolled"
    );

    let second = log.segments()[1].base_offset();

    // A tiered end counts only if it was determined for the current number of truncations.
    log.set_tiered_end(second + 1, log.truncations() + 1);
    assert_eq!(log.apply_retention(2000).unwrap(), 0);

    log.set_tiered_end(second + 1, log.truncations());
    assert_eq!(log.apply_retention(2000).unwrap(), 1);
    assert_eq!(
        (log.log_start_offset(), log.local_start_offset()),
        (0, second)
    );

    let read = |offset| log.read(&ReadOptions::new(offset, 100, ReadBound::LogEnd));
    assert!(matches!(read(second - 1), Err(ReadError::Tiered)));
    log.delete_records_before(1).unwrap();
    assert!(matches!(read(0), Err(ReadError::OffsetOutOfRange { .. })));
    assert_eq!(read(second).unwrap().first_offset, second);
}

#[test]
fn epochs_and_producers_of_remote_records_survive_a_power_failure() {
    let dir = tempfile::tempdir().unwrap();
    let twin = Arc::new(Twin::default());
    delete_all_local_records(&filled(Disk::with_faults(dir.path(), twin.clone())));

    let remains = twin.remains(dir.path(), 0);
    assert_has_prefix(&open(remains.path(), &tiered(), Checkpointed::NOTHING));
}

/// Collects the directories that a power failure leaves if it keeps only the last unsynced rename.
#[derive(Default)]
struct ReorderedRenames {
    twin: Twin,
    remains: Mutex<Vec<tempfile::TempDir>>,
}

impl Faults for ReorderedRenames {
    fn before(&self, op: DiskOp, path: &Path) -> io::Result<()> {
        if matches!(op, DiskOp::Rename) {
            let remains = self.twin.remains(path.parent().unwrap(), 0);
            let file = remains.path().join(path.file_name().unwrap());
            drop(std::fs::rename(&file, file.with_added_extension("deleted")));
            self.remains.lock().push(remains);
        }
        self.twin.before(op, path)
    }
}

#[test]
fn producers_of_remote_records_survive_a_power_failure_during_local_retention() {
    let dir = tempfile::tempdir().unwrap();
    let renames = Arc::new(ReorderedRenames::default());
    let disk = Disk::with_faults(dir.path(), renames.clone());
    let log = try_open(disk, &tiered(), Checkpointed::NOTHING).unwrap();
    for producer_id in 0..END {
        let batch = built(idempotent(producer_id, 0, 0), 1000, &["0123456789"]);
        committed(&log, produce(&log, batch, 0)).unwrap();
    }
    log.flush().unwrap();

    // The first segment needs no snapshot, so it is removed before the power failures.
    log.set_tiered_end(log.segments()[1].base_offset(), log.truncations());
    log.apply_retention(2000).unwrap();
    log.flush().unwrap();
    renames.remains.lock().clear();

    delete_all_local_records(&log);
    let all_remains = std::mem::take(&mut *renames.remains.lock());
    assert!(all_remains.len() > 5);
    for remains in all_remains {
        let recovered = open(remains.path(), &tiered(), Checkpointed::NOTHING);
        assert_eq!(recovered.active_producers().len(), END as usize);
    }
}

#[test]
fn a_power_failure_during_retention_leaves_no_gap() {
    let dir = tempfile::tempdir().unwrap();
    let renames = Arc::new(ReorderedRenames::default());
    let disk = Disk::with_faults(dir.path(), renames.clone());
    let config = Arc::new(small());
    let log = try_open(disk, &config, Checkpointed::NOTHING).unwrap();
    for sequence in 0..130 {
        write(&log, sequence).unwrap();
    }
    log.flush().unwrap();
    renames.remains.lock().clear();

    // There are more segments than retention removes in one step.
    let count = log.segments().len();
    assert!(count > 16);
    assert_eq!(log.apply_retention(i64::MAX).unwrap() as usize, count);

    for remains in std::mem::take(&mut *renames.remains.lock()) {
        let recovered = open(remains.path(), &config, Checkpointed::NOTHING);
        for [segment, next] in recovered.segments().array_windows() {
            assert_eq!(segment.next_offset().unwrap(), next.base_offset());
        }
    }
}

/// Appends wait for the syncs of one step (decision 52). Each step advances the local start offset.
#[test]
fn retention_limits_the_syncs_for_which_appends_wait() {
    // A step also syncs the leader epoch checkpoint, and in a tiered log the producer snapshots.
    for (config, syncs_max) in [(Arc::new(small()), 18), (tiered(), 33)] {
        let observed = Arc::new(Mutex::new(Weak::<Log>::new()));
        let start_offsets = Arc::new(Mutex::new(Vec::new()));
        let record_syncs = faults({
            let (observed, start_offsets) = (observed.clone(), start_offsets.clone());
            move |op, _| {
                if matches!(op, DiskOp::Sync | DiskOp::SyncDir)
                    && let Some(log) = observed.lock().upgrade()
                {
                    start_offsets.lock().push(log.local_start_offset());
                }
                Ok(())
            }
        });

        let dir = tempfile::tempdir().unwrap();
        let disk = Disk::with_faults(dir.path(), record_syncs);
        let log = try_open(disk, &config, Checkpointed::NOTHING).unwrap();
        while log.segments().len() < 40 {
            write(&log, log.log_end_offset() as i32).unwrap();
        }
        log.flush().unwrap();
        log.set_tiered_end(log.log_end_offset(), log.truncations());

        *observed.lock() = Arc::downgrade(&log);
        assert_eq!(log.apply_retention(i64::MAX).unwrap(), 40);

        let start_offsets = start_offsets.lock();
        let steps = start_offsets.chunk_by(|a, b| a == b).map(<[i64]>::len);
        let syncs = steps.max().unwrap();
        assert!(syncs <= syncs_max, "{syncs} syncs in one step");
    }
}

#[test]
fn a_lost_snapshot_is_rebuilt_before_its_records_are_deleted() {
    for is_damaged in [false, true] {
        let dir = tempfile::tempdir().unwrap();
        let log = filled(Disk::new(dir.path()));
        log.apply_retention(2000).unwrap();

        let snapshot = log.path().join(format!("{END:020}.snapshot"));
        std::fs::remove_file(&snapshot).unwrap();
        if is_damaged {
            std::fs::write(&snapshot, [1; 10]).unwrap();
        }

        delete_all_local_records(&log);
        assert_has_prefix(&open(dir.path(), &tiered(), Checkpointed::NOTHING));
    }
}

#[test]
fn without_copies_local_segments_expire_after_the_remote_ones() {
    let dir = tempfile::tempdir().unwrap();
    let log = filled(Disk::new(dir.path()));
    let second = log.segments()[1].base_offset();
    log.set_tiered_end(second, log.truncations());
    log.apply_retention(2000).unwrap();

    let remote = tiered().remote.map(|remote| RemoteConfig {
        is_copy_disabled: true,
        ..remote
    });
    log.set_config(Arc::new(LogConfig {
        remote,
        retention_ms: 0,
        ..small()
    }));
    assert_eq!(
        (log.apply_retention(2000).unwrap(), log.log_start_offset()),
        (0, 0)
    );

    log.delete_records_before(second).unwrap();
    log.apply_retention(2000).unwrap();
    assert_eq!(log.log_start_offset(), END);
}

#[test]
fn a_truncation_into_remote_records_restarts_at_the_log_start() {
    let dir = tempfile::tempdir().unwrap();
    let log = filled(Disk::new(dir.path()));
    delete_all_local_records(&log);

    log.truncate_to(15).unwrap();
    assert_eq!(
        (
            log.log_start_offset(),
            log.log_end_offset(),
            log.tiered_end()
        ),
        (0, 0, 0)
    );
}

#[test]
fn a_rebuild_of_the_epochs_keeps_those_of_remote_records() {
    let dir = tempfile::tempdir().unwrap();
    let log = filled(Disk::new(dir.path()));
    delete_all_local_records(&log);

    log.rebuild_epochs(&log.epoch_entries()).unwrap();
    assert_has_prefix(&log);
}

#[test]
fn a_restart_after_remote_records_is_atomic() {
    let source = tempfile::tempdir().unwrap();
    let source = filled(Disk::new(source.path()));
    delete_all_local_records(&source);
    let prefix = source.prefix_before(END).unwrap();

    for allowed in 0.. {
        let dir = tempfile::tempdir().unwrap();
        let faults = FailFrom::new(io::ErrorKind::Other, false);
        faults.allow(i64::MAX);
        let log = try_open(
            Disk::with_faults(dir.path(), faults.clone()),
            &tiered(),
            Checkpointed::NOTHING,
        )
        .unwrap();
        write(&log, 0).unwrap();

        faults.allow(allowed);
        let is_done = log.restart_after(0, &prefix).is_ok() && !faults.has_failed();

        let log = open(dir.path(), &tiered(), Checkpointed::NOTHING);
        assert!(
            log.damaged_ranges().is_empty() && log.log_start_offset() == 0,
            "fault {allowed}"
        );
        if is_done || log.log_end_offset() > 1 {
            assert_has_prefix(&log);
        }

        if is_done {
            return;
        }
    }
}

#[test]
fn producers_of_remote_records_survive_a_power_failure_during_a_restart() {
    // A power failure keeps only the last unsynced removal of a segment or a snapshot.
    let twin = Twin::default();
    let all_remains = Arc::new(Mutex::new(Vec::new()));
    let collected = all_remains.clone();
    let reordered_removals = faults(move |op, path| {
        let removed: &[&str] = match path.extension().and_then(|suffix| suffix.to_str()) {
            Some("log") => &["log", "index", "timeindex"],
            Some("snapshot") => &["snapshot"],
            _ => &[],
        };
        if op == DiskOp::Remove && !removed.is_empty() {
            let remains = twin.remains(path.parent().unwrap(), 0);
            let file = remains.path().join(path.file_name().unwrap());
            for suffix in removed {
                drop(std::fs::remove_file(file.with_extension(suffix)));
            }
            collected.lock().push(remains);
        }
        twin.before(op, path)
    });

    let dir = tempfile::tempdir().unwrap();
    let disk = Disk::with_faults(dir.path(), reordered_removals);
    let log = try_open(disk, &tiered(), Checkpointed::NOTHING).unwrap();
    for producer_id in 0..END {
        let batch = built(idempotent(producer_id, 0, 0), 1000, &["0123456789"]);
        committed(&log, produce(&log, batch, 0)).unwrap();
    }
    log.set_tiered_end(log.segments()[1].base_offset(), log.truncations());
    assert_eq!(log.apply_retention(2000).unwrap(), 1);
    log.flush().unwrap();
    all_remains.lock().clear();

    log.truncate_fully_and_start_at(2 * END).unwrap();
    let all_remains = std::mem::take(&mut *all_remains.lock());
    assert!(all_remains.len() > 5);
    for remains in all_remains {
        // Each offset has its own producer.
        let recovered = open(remains.path(), &tiered(), Checkpointed::NOTHING);
        let producers = recovered.active_producers().len();
        assert_eq!(producers as i64, recovered.log_end_offset());
    }
}
