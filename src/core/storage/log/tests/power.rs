//! Tests of power failures: only synced data survives.
//!
//! A simulated disk tracks the state that a power failure would leave: the content of each file and
//! the file names in the directory, each as of the last sync. All records that a flush has reported
//! as durable must survive.

use std::collections::HashMap;
use std::io;
use std::ops::Range;
use std::os::unix::fs::MetadataExt;

use campaign_size::campaign_size;
use parking_lot::Mutex;
use proptest::prelude::*;

use super::*;
use crate::disk::{DiskOp, Faults};

/// Data that survives a power failure.
#[derive(Default)]
pub(super) struct Twin {
    /// File content by inode.
    files: Mutex<HashMap<u64, Vec<u8>>>,
    /// File names and inodes of the directory.
    names: Mutex<HashMap<String, u64>>,
}

impl Faults for Twin {
    fn before(&self, op: DiskOp, path: &Path) -> io::Result<()> {
        match op {
            DiskOp::Sync => {
                let inode = std::fs::metadata(path)?.ino();
                self.files.lock().insert(inode, std::fs::read(path)?);
            }
            DiskOp::SyncDir => {
                let mut names = HashMap::new();
                for entry in std::fs::read_dir(path)? {
                    let entry = entry?;
                    let name = entry.file_name().to_string_lossy().into_owned();
                    names.insert(name, entry.metadata()?.ino());
                }
                *self.names.lock() = names;
            }
            _ => {}
        }
        Ok(())
    }
}

impl Twin {
    /// Returns a copy of the directory as after a power failure, with `kept`/256 of the unsynced
    /// data of each file.
    pub(super) fn remains(&self, live: &Path, kept: usize) -> tempfile::TempDir {
        let dir = tempfile::tempdir().unwrap();
        let files = self.files.lock();
        for (name, inode) in self.names.lock().iter() {
            let mut bytes = files.get(inode).cloned().unwrap_or_default();

            let now = std::fs::read(live.join(name)).unwrap_or_default();
            let is_same_file = std::fs::metadata(live.join(name)).is_ok_and(|m| m.ino() == *inode);
            if is_same_file && now.len() > bytes.len() {
                let more = (now.len() - bytes.len()) * kept / 256;
                bytes.extend_from_slice(&now[bytes.len()..bytes.len() + more]);
            }

            std::fs::write(dir.path().join(name), bytes).unwrap();
        }
        dir
    }
}

fn live_on(dir: &Path, twin: Arc<Twin>) -> Arc<Log> {
    try_open(
        Disk::with_faults(dir, twin),
        &Arc::new(small()),
        Checkpointed::NOTHING,
    )
    .unwrap()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(campaign_size(12, 48)))]

    #[test]
    fn flushed_records_survive_a_power_failure(
        flush_after in proptest::collection::vec(1i64..12, 1..5),
        unflushed in 0i64..12,
        kept in 0usize..=256,
        knows_recovery_point: bool,
    ) {
        let dir = tempfile::tempdir().unwrap();
        let twin = Arc::new(Twin::default());
        let log = live_on(dir.path(), Arc::clone(&twin));
        log.assign_epoch(0, 0);

        let mut n = 0;
        let mut append = |count: i64| {
            for _ in 0..count {
                let batch = batch_of(n, &["0123456789", "b"]);
                produce(&log, batch, (n / 9) as i32).unwrap();
                n += 1;
            }
        };
        for count in flush_after {
            append(count);
            log.flush().unwrap();
        }
        let promised = log.recovery_point();
        append(unflushed);

        let remains = twin.remains(dir.path(), kept);
        let known = synced_to(if knows_recovery_point { promised } else { 0 });
        let after = open(remains.path(), &Arc::new(small()), known);
        prop_assert!(
            after.log_end_offset() >= promised,
            "{} of {promised}",
            after.log_end_offset()
        );

        // The end of a completed segment may be lost although the next segment exists, because only
        // a flush makes records durable. No flushed record may be lost.
        prop_assert!(after.damaged_ranges().iter().all(|range| range.first_offset >= promised));

        let until = after
            .damaged_ranges()
            .first()
            .map_or(after.log_end_offset(), |range| range.first_offset);
        let expected = read_from(&log, 0, 400, ReadBound::LogEnd);
        after.raise_high_watermark(until);
        let found = read_from(&after, 0, 400, ReadBound::HighWatermark);
        prop_assert!(found.len() as i64 >= promised);
        prop_assert_eq!(&found[..], &expected[..found.len()]);

        let epoch = after.epoch_of(promised - 1);
        prop_assert_eq!(epoch, log.epoch_of(promised - 1));

        for segment in after.segments().iter() {
            let base = segment.base_offset();
            if base >= until {
                break;
            }
            let found = after.read(&ReadOptions::new(base, 1, ReadBound::LogEnd)).unwrap();
            prop_assert!(found.slice.is_none() || found.first_offset == base);
        }
    }
}

#[test]
fn recovery_does_not_trust_a_segment_that_rolls_right_after_a_truncation() {
    let bench = Bench::new(LogConfig::default());
    for n in 0..3 {
        produce(&bench.log, batch_of(n, &["value"]), 0).unwrap();
    }
    bench.log.roll_now(0).unwrap();

    bench.log.flush().unwrap();

    bench.log.truncate_to(2).unwrap();
    bench.log.roll_now(0).unwrap();
    assert_eq!(bench.log.recovery_checkpoint(), 0);

    bench.log.flush_rolled().unwrap();
    assert_eq!(bench.log.recovery_checkpoint(), 2);
}

/// If each record is synced when it is written, only the indexes still need a sync when a segment
/// is completed. After a power failure, look-ups by timestamp return the same as before, even with
/// an older recovery point.
#[test]
fn indexes_survive_a_power_failure_or_are_rebuilt() {
    const RECORDS: i64 = 30;
    for (runs_deferred_io, kept) in [(false, 0), (false, 200), (true, 0), (true, 200)] {
        let dir = tempfile::tempdir().unwrap();
        let twin = Arc::new(Twin::default());
        let log = live_on(dir.path(), Arc::clone(&twin));
        let mut checkpoints = Vec::new();

        for n in 0..RECORDS {
            produce(&log, batch_of(n, &["0123456789"]), 0).unwrap();
            // Simulate a power failure before the record is synced. If the record started a new
            // segment, the name of its file may already be on disk.
            twin.before(DiskOp::SyncDir, dir.path()).unwrap();
            check_times(&log, &|| twin.remains(dir.path(), kept), &checkpoints, 0..n);

            log.flush().unwrap();
            if runs_deferred_io {
                log.flush_rolled().unwrap();
            }
            checkpoints.push(log.recovery_checkpoint());
            check_times(
                &log,
                &|| twin.remains(dir.path(), kept),
                &checkpoints,
                0..n + 1,
            );
        }

        assert!(log.segments().len() > 3);

        // `flush_rolled` also syncs the indexes of completed segments, so recovery does not read
        // these segments again.
        log.flush_rolled().unwrap();
        assert_eq!(log.recovery_checkpoint(), log.recovery_point() - 1);

        log.close().unwrap();
        assert_eq!(log.recovery_checkpoint(), log.recovery_point());
    }
}

/// Checks that the log finds these timestamps after a power failure, with either of the last two
/// recovery points.
fn check_times(
    log: &Log,
    remains: &dyn Fn() -> tempfile::TempDir,
    checkpoints: &[i64],
    timestamps: Range<i64>,
) {
    for recovery_point in checkpoints.iter().rev().take(2) {
        let known = synced_to(*recovery_point);
        let remains = remains();
        let after = open(remains.path(), &Arc::new(small()), known);
        for timestamp in timestamps.clone() {
            let at = |log: &Log| {
                log.offset_for_timestamp(timestamp, Blocking::Allowed)
                    .unwrap()
                    .map(|found| found.offset)
            };
            assert_eq!(
                at(&after),
                at(log),
                "{timestamp} of {timestamps:?}, from {recovery_point}"
            );
        }
    }
}

#[test]
fn a_snapshot_of_lost_records_does_not_return_after_a_power_failure() {
    let dir = tempfile::tempdir().unwrap();
    let twin = Arc::new(Twin::default());
    let log = live_on(dir.path(), twin.clone());
    produce(&log, batch_of(0, &["value"]), 0).unwrap();
    log.close().unwrap();

    let name = crate::names::FileKind::Snapshot.file_name(100);
    std::fs::write(dir.path().join(&name), b"").unwrap();
    twin.before(DiskOp::SyncDir, dir.path()).unwrap();

    drop(live_on(dir.path(), twin.clone()));
    assert!(!twin.remains(dir.path(), 0).path().join(name).exists());
}

/// An append may roll the log during a flush. The flush must not report records of the new segment
/// as durable, because it did not sync that file.
#[test]
fn concurrent_rolls_do_not_extend_a_flush() {
    for _ in 0..20 {
        let dir = tempfile::tempdir().unwrap();
        let twin = Arc::new(Twin::default());
        let log = live_on(dir.path(), Arc::clone(&twin));

        let promised = std::thread::scope(|scope| {
            scope.spawn(|| {
                for n in 0..100 {
                    let batch = batch_of(n, &["0123456789", "b"]);
                    produce(&log, batch, 0).unwrap();
                }
            });
            while log.recovery_point() < 20 {
                log.flush().unwrap();
            }
            log.recovery_point()
        });

        let remains = twin.remains(dir.path(), 0);
        let after = open(remains.path(), &Arc::new(small()), Checkpointed::NOTHING);
        let end = after.log_end_offset();
        assert!(end >= promised, "{promised} were promised, {end} are there");
    }
}
