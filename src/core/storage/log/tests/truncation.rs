//! Tests of truncating damaged logs, and of truncating on failing or full disks.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;

use campaign_size::campaign_size;
use proptest::prelude::*;

use super::damage::{mutate, written};
use super::*;

/// Returns a log with a damaged range, either inside a segment or between two segments, and that
/// range.
fn damaged(between_segments: bool) -> (Bench, DamagedRange) {
    let (mut bench, bases) = written();
    mutate(&bench, bases[2], |bytes| {
        if between_segments {
            bytes.truncate(bytes.len() - 10)
        } else {
            bytes[170] ^= 1
        }
    });

    bench.restart(Checkpointed::NOTHING);
    let range = bench.log.damaged_ranges()[0];
    (bench, range)
}

#[test]
fn a_closed_log_keeps_its_records() {
    let (bench, bases) = written();
    let end = bench.log.log_end_offset();
    bench.log.close().unwrap();

    for result in [
        bench.log.truncate_to(bases[2]),
        bench.log.truncate_fully_and_start_at(end + 1),
    ] {
        assert!(matches!(result, Err(crate::StorageError::Closed)));
    }
    assert_eq!(bench.log.log_end_offset(), end);
}

#[test]
fn a_closed_log_gets_no_new_segment() {
    let (bench, _) = written();
    bench.append(0, &["the active segment is not empty"]);
    bench.log.close().unwrap();
    let segments = files(bench.dir.path(), ".log");

    bench.log.roll_now(0).unwrap();
    assert_eq!(files(bench.dir.path(), ".log"), segments);
}

#[test]
fn damage_is_forgotten_with_the_records_around_it() {
    for between_segments in [false, true] {
        for beside in [-3, -2, -1, 0, 1, 2, 3] {
            let (bench, range) = damaged(between_segments);
            let wanted = range.first_offset + beside;

            bench.log.truncate_to(wanted).unwrap();
            let end = bench.log.log_end_offset();
            let keeps_damage = wanted >= range.next_offset;
            assert_eq!(
                bench.log.damaged_ranges().len(),
                usize::from(keeps_damage),
                "{range:?} {wanted}"
            );
            if keeps_damage {
                continue;
            }
            assert!(
                end <= wanted && end <= range.first_offset,
                "{range:?} {wanted} {end}"
            );

            // New records take the offsets of the damaged range, and all of them must be readable.
            for i in 0..30 {
                bench.append(100 + i, &["another", "c"]);
            }
            let found = read_from(&bench.log, 0, 300, ReadBound::HighWatermark);
            let offsets: Vec<i64> = found.iter().map(|(offset, _)| *offset).collect();
            assert_eq!(
                offsets,
                (0..end + 60).collect::<Vec<_>>(),
                "{range:?} {wanted}"
            );
        }
    }
}

/// Generates the positions of some bytes in a segment of [`written`].
fn positions() -> impl Strategy<Value = Range<usize>> {
    (0usize..520, 1usize..300).prop_map(|(start, size)| start..start + size)
}

/// Overwrites `positions` of a segment with zeros, as far as it has them.
fn zero(bench: &Bench, base: i64, positions: Range<usize>) {
    mutate(bench, base, |bytes| {
        let end = positions.end.min(bytes.len());
        bytes[positions.start.min(end)..end].fill(0);
    });
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(campaign_size(200, 2000)))]

    /// The log has found the first damage, but not the second.
    #[test]
    fn a_damaged_segment_can_be_truncated_at_any_offset(
        known in proptest::option::of(positions()),
        unknown in proptest::option::of(positions()),
        relative_offset in 0i64..14,
    ) {
        let (bench, bases) = written();
        if let Some(positions) = known {
            zero(&bench, bases[2], positions);
            bench.log.recheck_segments_before(i64::MAX).unwrap();
        }
        if let Some(positions) = unknown {
            zero(&bench, bases[2], positions);
        }

        let wanted = bases[2] + relative_offset;
        bench.log.truncate_to(wanted).unwrap();
        let end = bench.log.log_end_offset();
        prop_assert!((bases[2]..=wanted).contains(&end));

        bench.append(100, &["new"]);
        bench.log.recheck_segments_before(i64::MAX).unwrap();
        let found = read_from(&bench.log, end, 300, ReadBound::LogEnd);
        prop_assert_eq!(found, [(end, "new".to_owned())]);
    }
}

#[test]
fn a_producer_state_that_lacks_the_last_remaining_batches_is_outdated() {
    for has_snapshot in [false, true] {
        let mut bench = Bench::new(LogConfig::default());
        let mut position = 0;
        if has_snapshot {
            bench.append(0, &["before the snapshot"]);
            position = bench.log.segments()[0].size_bytes() as usize;
            bench.restart_cleanly();
        }

        bench.append(0, &["damaged"]);
        if has_snapshot {
            bench.append(0, &["intact"]);
        }
        let end = bench.log.log_end_offset();
        bench.append(0, &["truncated"]);
        mutate(&bench, 0, |bytes| bytes[position + 70] ^= 1);

        bench.log.truncate_to(end).unwrap();
        assert_eq!(bench.log.damaged_ranges().len(), 1);
        assert!(bench.log.damage.was_skipped(), "{has_snapshot}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(campaign_size(200, 2000)))]

    /// One byte of an index of the active segment changes, or the file ends there.
    #[test]
    fn a_damaged_index_does_not_affect_a_truncation(
        suffix in prop_oneof![Just("index"), Just("timeindex")],
        position in any::<prop::sample::Index>(),
        new_byte in proptest::option::of(0u8..40),
        offset in 0i64..40,
    ) {
        let bench = Bench::new(LogConfig { segment_bytes: 1 << 20, ..small() });
        for timestamp in 0..40 {
            bench.append(timestamp, &["x".repeat(100).as_str()]);
        }
        let mut expected = read_from(&bench.log, 0, 300, ReadBound::LogEnd);

        change_file(&bench.file(&format!("{:020}.{suffix}", 0)), |bytes| {
            let position = position.index(bytes.len());
            match new_byte {
                Some(byte) => bytes[position] = byte,
                None => bytes.truncate(position),
            }
        });
        bench.log.truncate_to(offset).unwrap();
        bench.append(100, &["new"]);

        expected.truncate(offset as usize);
        expected.push((offset, "new".to_owned()));
        let file = std::fs::read(bench.file(&format!("{:020}.log", 0))).unwrap();
        prop_assert_eq!(&records_in(&file), &expected);
        prop_assert_eq!(read_from(&bench.log, 0, 300, ReadBound::LogEnd), expected);
    }
}

/// Simulates a follower whose leader changes repeatedly: appends batches and truncates. Returns the
/// last value accepted at each offset.
fn follow(log: &Log) -> BTreeMap<i64, String> {
    let mut taken = BTreeMap::new();
    for (epoch, cut_to) in [(0, 17), (1, 8), (2, 21), (3, 3), (4, 60)] {
        for n in 0..12 {
            let value = format!("{epoch}.{n}");
            let end = log.log_end_offset();
            let mut batch = batch_of(n, &[&value, &value]);
            batch.assign_offsets(end, epoch);
            let bytes = [batch.header_bytes().as_slice(), &batch.body].concat();

            let appended = log.append_as_follower(&bytes, epoch, n);
            if appended.is_ok() || log.is_offline() {
                taken.extend([(end, value.clone()), (end + 1, value)]);
            }
            if log.is_offline() {
                return taken;
            }
        }

        let _ = log.flush();
        let _ = log.truncate_to(cut_to);
        if log.is_offline() {
            return taken;
        }
    }
    taken
}

/// Checks that the log is undamaged, has no holes, and contains the values that `follow` returned.
fn check(log: &Log, taken: &BTreeMap<i64, String>, fault: i64) {
    assert!(
        log.damaged_ranges().is_empty(),
        "fault {fault}: {:?}",
        log.damaged_ranges()
    );

    let found = read_from(log, 0, 400, ReadBound::LogEnd);
    for (expected, (offset, value)) in (0..).zip(&found) {
        assert_eq!(
            *offset, expected,
            "fault {fault}: the offsets have a hole, or go back"
        );
        assert_eq!(taken.get(offset), Some(value), "fault {fault}: at {offset}");
    }
    assert_eq!(found.len() as i64, log.log_end_offset(), "fault {fault}");
}

/// Runs `follow` on a disk that fails with `kind` after more and more operations, until a run
/// completes without a failure.
fn run(kind: io::ErrorKind) {
    let is_full = kind == io::ErrorKind::StorageFull;
    for n in (0..).step_by(campaign_size(7, 1)) {
        let faults = FailFrom::new(kind, is_full);
        let disk = if is_full {
            faults.clone().only_writes()
        } else {
            faults.clone()
        };
        let Bench { log, dir, .. } = Bench::with_faults(small(), disk);

        faults.allow(n);
        let taken = follow(&log);
        if !log.is_offline() {
            check(&log, &taken, n);
        }

        let recovery_point = log.recovery_checkpoint();
        drop(log);
        for recovery_point in [0, recovery_point] {
            let known = synced_to(recovery_point);
            check(&open(dir.path(), &Arc::new(small()), known), &taken, n);
        }

        if !faults.has_failed() {
            assert!(n > 30, "there is too little to fail: {n}");
            return;
        }
    }
}

#[test]
fn failed_truncations_leave_no_records_after_the_end() {
    run(io::ErrorKind::Other);
}

#[test]
fn truncations_on_a_full_disk_leave_no_records_after_the_end() {
    run(io::ErrorKind::StorageFull);
}

#[test]
fn a_restart_at_a_later_offset_exposes_no_uncommitted_records() {
    let reader = Arc::new(std::sync::OnceLock::<std::sync::Weak<Log>>::new());
    let served = Arc::new(parking_lot::Mutex::new(Vec::new()));
    let log = reader.clone();
    let sizes = served.clone();
    let faults = crate::tests::faults(move |op, _| {
        if op == crate::disk::DiskOp::Create
            && let Some(log) = log.get().and_then(std::sync::Weak::upgrade)
        {
            let read = log.read(&ReadOptions::new(0, 1 << 20, ReadBound::HighWatermark));
            sizes
                .lock()
                .push(read.map_or(0, |read| read.records_bytes()));
        }
        Ok(())
    });
    let bench = Bench::with_faults(small(), faults);
    produce(&bench.log, batch_of(0, &["uncommitted"]), 0).unwrap();

    reader.set(Arc::downgrade(&bench.log)).unwrap();
    bench.log.truncate_fully_and_start_at(500).unwrap();
    assert_eq!(served.lock().iter().max(), Some(&0));
}
