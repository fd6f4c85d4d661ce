//! Tests of directories that an operator or another program has changed, and of the quarantine.

use std::fs;
use std::sync::atomic::{AtomicU64, Ordering};

use super::damage::{mutate, read_up_to_damage, written};
use super::integrity::{batch_bytes, damaged_offsets};
use super::*;
use crate::disk::DiskOp;
use crate::names::FileKind;
use crate::quarantine::{DIR_NAME, Quarantine, QuarantineLimits, Reason};

/// Returns a segment with a record at each offset.
fn segment(offsets: &[i64], leader_epoch: i32) -> Vec<u8> {
    let batch = |offset: &i64| {
        let mut batch = batch_of(1000 + offset, &[&format!("v{offset}")]);
        batch.assign_offsets(*offset, leader_epoch);
        [batch.header_bytes().as_slice(), &batch.body].concat()
    };
    offsets.iter().flat_map(batch).collect()
}

/// Returns a directory with `.log` files, which have these base offsets and records.
fn directory(segments: &[(i64, &[i64])]) -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    for (base, offsets) in segments {
        let path = dir.path().join(FileKind::Log.file_name(*base));
        fs::write(path, segment(offsets, 0)).unwrap();
    }
    dir
}

fn config(cleanup_compact: bool) -> Arc<LogConfig> {
    Arc::new(LogConfig {
        cleanup_compact,
        ..LogConfig::default()
    })
}

fn offsets(log: &Log) -> Vec<i64> {
    let records = read_from(log, log.log_start_offset(), 1, ReadBound::LogEnd);
    records.into_iter().map(|(offset, _)| offset).collect()
}

/// Returns the reason and the content of each file in the quarantine.
fn quarantined(log: &Log) -> Vec<(String, Vec<u8>)> {
    let files = log.disk().list_quarantine();
    files
        .iter()
        .map(|file| (file.reason.clone(), fs::read(&file.path).unwrap()))
        .collect()
}

fn remove_segment(bench: &Bench, base: i64) {
    for kind in FileKind::ALL {
        let _ = fs::remove_file(bench.file(&kind.file_name(base)));
    }
}

#[test]
fn merged_segments_that_have_returned_hide_no_record() {
    // The segments, the offsets that are served, and the number of segments after the first one
    // that go to the quarantine.
    type Case<'a> = (&'a [(i64, &'a [i64])], &'a [i64], usize);
    let cases: [Case<'_>; 4] = [
        // The second old segment was active during the first copy, and is incomplete.
        (
            &[(0, &[0, 2, 4, 6]), (2, &[2, 3]), (4, &[4]), (8, &[8])],
            &[0, 2, 4, 6, 8],
            2,
        ),
        // Apache Kafka serves the records after the merged segment from the old one.
        (
            &[(0, &[0, 2, 4]), (2, &[2, 3]), (4, &[4, 5]), (8, &[8])],
            &[0, 2, 4, 5, 8],
            2,
        ),
        (&[(0, &[0, 3]), (2, &[2, 3]), (4, &[4])], &[0, 3, 4], 1),
        (&[(0, &[0, 1, 2, 3]), (2, &[2])], &[0, 1, 2, 3], 1),
    ];

    for (segments, expected, covered) in cases {
        for crash_after in 0.. {
            let dir = directory(segments);
            let faults = FailFrom::crash_after(crash_after);
            let disk = Disk::with_faults(dir.path(), faults.clone());
            drop(try_open(disk, &config(true), Checkpointed::NOTHING));

            let log = open(dir.path(), &config(true), Checkpointed::NOTHING);
            assert_eq!(
                (&offsets(&log)[..], damaged_offsets(&log)),
                (expected, vec![]),
                "{crash_after}"
            );
            for (_, records) in &segments[1..=covered] {
                assert!(quarantined(&log).contains(&("overlap".to_owned(), segment(records, 0))));
            }

            if !faults.has_failed() {
                break;
            }
        }
    }
}

#[test]
fn an_overlap_is_found_after_a_clean_shutdown() {
    for is_compacted in [false, true] {
        let merged = directory(&[(0, &[0, 3]), (4, &[4])]);
        let old = directory(&[(2, &[2])]);
        for dir in [&merged, &old] {
            open(dir.path(), &config(is_compacted), Checkpointed::NOTHING)
                .close()
                .unwrap();
        }

        for kind in [FileKind::Log, FileKind::OffsetIndex, FileKind::TimeIndex] {
            let name = kind.file_name(2);
            fs::copy(old.path().join(&name), merged.path().join(&name)).unwrap();
        }

        let known = Checkpointed {
            clean_shutdown: true,
            ..synced_to(5)
        };
        let log = open(merged.path(), &config(is_compacted), known);
        assert_eq!(offsets(&log), [0, 3, 4]);
    }
}

#[test]
fn a_truncated_segment_that_has_returned_does_not_extend_the_log() {
    let dir = directory(&[(2, &[2, 3, 4, 5])]);
    fs::write(
        dir.path().join(FileKind::Log.file_name(0)),
        [segment(&[0], 0), segment(&[1, 2, 3], 1)].concat(),
    )
    .unwrap();

    let log = open(dir.path(), &config(false), Checkpointed::NOTHING);
    assert_eq!((log.log_end_offset(), log.latest_epoch()), (4, Some(1)));
}

#[test]
fn one_batch_with_a_raised_offset_does_not_cover_the_next_segment() {
    let dir = directory(&[(0, &[0, 1]), (2, &[2, 3, 4])]);
    change_file(&dir.path().join(FileKind::Log.file_name(0)), |bytes| {
        let at = batch_bytes(bytes) + 7;
        bytes[at] = 3;
    });

    let log = open(dir.path(), &config(true), Checkpointed::NOTHING);
    assert_eq!(
        (damaged_offsets(&log), quarantined(&log)),
        (vec![(1, 2)], vec![])
    );
}

#[test]
fn an_outdated_swap_file_does_not_replace_later_records() {
    let dir = directory(&[(0, &[1, 3, 5]), (6, &[6])]);
    fs::write(
        dir.path().join(FileKind::Log.file_name(0) + ".swap"),
        segment(&[0, 1], 0),
    )
    .unwrap();

    let log = open(dir.path(), &config(true), Checkpointed::NOTHING);
    assert_eq!(offsets(&log), [1, 3, 5, 6]);
}

#[test]
fn an_offset_gap_without_checkpoints_is_served_and_only_suspected() {
    let dir = directory(&[(0, &[0, 1]), (5, &[5])]);
    let log = open(dir.path(), &config(false), Checkpointed::NOTHING);
    assert_eq!((offsets(&log), gap_starts(&log)), (vec![0, 1, 5], vec![2]));
}

#[test]
fn an_offset_gap_after_the_recovery_point_is_damage() {
    let dir = directory(&[(0, &[0, 1]), (5, &[5])]);
    assert_eq!(
        damaged_offsets(&open(dir.path(), &config(false), synced_to(1))),
        [(2, 5)]
    );
}

#[test]
fn recovery_keeps_a_copy_of_the_valid_batches_that_it_removes() {
    let above_the_log = Checkpointed {
        log_start: 9,
        ..synced_to(9)
    };
    for (records, known) in [
        (&[0, 1 << 40], Checkpointed::NOTHING),
        (&[0, 1], above_the_log),
    ] {
        let dir = directory(&[(0, records)]);
        let log = open(dir.path(), &config(false), known);
        assert_eq!(
            quarantined(&log),
            [("recovery".to_owned(), segment(records, 0))]
        );
    }
}

#[test]
fn only_the_truncation_of_committed_records_keeps_a_copy() {
    let (bench, bases) = written();
    produce(&bench.log, batch_of(0, &["uncommitted"]), 0).unwrap();
    bench.log.truncate_to(60).unwrap();
    assert_eq!(quarantined(&bench.log), []);

    let size_bytes = bench.log.size_bytes();
    bench.log.truncate_to(bases[0] + 2).unwrap();
    let kept = quarantined(&bench.log)
        .into_iter()
        .map(|(_, bytes)| bytes.len() as u64);
    assert_eq!(kept.sum::<u64>(), size_bytes - bench.log.size_bytes());
}

#[test]
fn a_segment_from_before_a_reconciliation_can_be_restored() {
    let dir = directory(&[(0, &[0, 1, 2])]);
    let log = open(dir.path(), &config(true), Checkpointed::NOTHING);

    log.reconcile([2, i64::MAX].into_iter(), 0).unwrap();
    assert_eq!(offsets(&log), [2]);

    log.close().unwrap();
    fs::copy(
        &log.disk().quarantined_files()[0].path,
        dir.path().join(FileKind::Log.file_name(0)),
    )
    .unwrap();
    fs::remove_file(dir.path().join(FileKind::OffsetIndex.file_name(0))).unwrap();

    let known = Checkpointed {
        clean_shutdown: true,
        ..synced_to(3)
    };
    assert_eq!(offsets(&open(dir.path(), &config(true), known)), [0, 1, 2]);
}

#[test]
fn the_quarantine_is_limited_by_size_and_age_and_yields_on_a_full_disk() {
    let faults = Arc::new(Exhausted::default());
    let bench = Bench::with_faults(small(), faults.clone());
    let disk = bench.log.disk();
    let size_bytes = segment(&[0], 0).len() as u64;
    let add = |count| {
        for base in 0..count {
            let path = bench.file(&format!("{base}.file"));
            fs::write(&path, segment(&[0], 0)).unwrap();
            bench
                .log
                .quarantine()
                .copy(Reason::Repair, path, 0)
                .unwrap();
        }
    };
    let limits = QuarantineLimits {
        retention_ms: 60_000,
        retention_bytes: 2 * size_bytes,
    };

    add(3);
    let all = disk.quarantined_files();
    disk.limit_quarantine(limits, all[0].added_ms).unwrap();
    assert_eq!(disk.quarantined_files()[..], all[1..]);

    disk.limit_quarantine(limits, all[2].added_ms + 60_001)
        .unwrap();
    assert!(!bench.file(DIR_NAME).exists());

    add(1);
    faults.set(DiskOp::Write, nix::errno::Errno::ENOSPC);
    add(1);
    assert_eq!(disk.quarantined_files().len(), 1);
    assert!(bench.log.check_writable(1).unwrap_err().is_disk_full());
    assert_eq!(**disk.quarantined_files(), []);
}

#[test]
fn a_segment_that_is_removed_from_a_running_log_is_damage() {
    for index in 0..written().1.len() {
        let (mut bench, bases) = written();
        bench.log.release();
        remove_segment(&bench, bases[index]);

        assert_eq!(read_up_to_damage(&bench.log, 0), bases[index]);
        assert_eq!(bench.append(99, &["new"]).first_offset, 60);

        for restart in [Bench::restart_after_kill, Bench::restart_cleanly] {
            let end = bases.get(index + 1).copied().unwrap_or(60);
            assert_eq!(damaged_offsets(&bench.log), [(bases[index], end)]);
            restart(&mut bench);
        }
    }
}

/// Opens a tiered log after a crash. Its segments have indexes and producer snapshots, as if they
/// had been written before the gaps appeared.
fn reopened_tiered(dir: &Path, recovery_point: i64) -> Arc<Log> {
    let config = super::tiering::tiered();
    open(dir, &config, Checkpointed::NOTHING).close().unwrap();
    drop(fs::remove_file(dir.join("damaged-segments")));
    open(dir, &config, synced_to(recovery_point))
}

#[test]
fn a_gap_between_the_segments_of_a_tiered_log_is_skipped_only_if_remote_storage_lacks_it() {
    for tiered_end in [0, 2, 4, 6] {
        let dir = directory(&[(0, &[0, 1]), (6, &[6])]);
        let log = reopened_tiered(dir.path(), 7);

        let read = |offset| {
            log.read(&ReadOptions::new(offset, 1, ReadBound::LogEnd))
                .map(|read| read.first_offset)
        };
        assert!(matches!(
            (read(1), read(2), read(6)),
            (Ok(1), Err(ReadError::RemoteUnknown), Ok(6))
        ));
        assert_eq!(log.segments_hash(), None);

        log.set_tiered_end(tiered_end, log.truncations());
        log.compare_gaps_with_remote(0).unwrap();
        if tiered_end > 2 {
            assert!(matches!(read(2), Err(ReadError::Tiered)));
            assert_eq!((log.local_start_offset(), gap_starts(&log)), (6, vec![]));
        } else {
            assert_eq!((read(2).unwrap(), gap_starts(&log)), (6, vec![2]));
        }
        assert_eq!(
            (log.log_start_offset(), damaged_offsets(&log)),
            (0, Vec::new())
        );
    }
}

/// Returns a tiered log with the gap `2..6`, and without producer snapshots.
fn gap_without_snapshots() -> tempfile::TempDir {
    let dir = directory(&[(0, &[0, 1]), (6, &[6])]);
    reopened_tiered(dir.path(), 7).close().unwrap();
    for snapshot in files(dir.path(), ".snapshot") {
        fs::remove_file(snapshot).unwrap();
    }
    dir
}

#[test]
fn a_gap_that_the_producer_state_lacks_is_repaired_despite_its_remote_copy() {
    for (recovery_point, restarts) in [(0, 0), (7, 0), (0, 1), (7, 2)] {
        let dir = gap_without_snapshots();
        let start = |point| open(dir.path(), &super::tiering::tiered(), synced_to(point));

        // The first start writes snapshots that lack the gap, and the later ones load them.
        let mut log = start(recovery_point);
        for _ in 0..restarts {
            log.close().unwrap();
            log = start(7);
        }

        log.set_tiered_end(6, log.truncations());
        log.compare_gaps_with_remote(0).unwrap();
        assert_eq!(
            (log.local_start_offset(), damaged_offsets(&log)),
            (0, vec![(2, 6)]),
            "{recovery_point}, {restarts}"
        );
        assert!(log.damage.was_skipped());
    }
}

#[test]
fn read_committed_waits_before_a_gap_whose_markers_are_unknown() {
    for tiered_end in [0, 6] {
        let dir = gap_without_snapshots();
        let log = open(dir.path(), &super::tiering::tiered(), synced_to(7));
        log.raise_high_watermark(7);

        let read = |offset| log.read(&ReadOptions::new(offset, 1, ReadBound::LastStable));
        assert!(matches!(read(0), Err(ReadError::RemoteUnknown)));
        assert!(read(6).is_ok());

        log.set_tiered_end(tiered_end, log.truncations());
        log.compare_gaps_with_remote(0).unwrap();
        let awaits_repair = tiered_end == 6;
        assert_eq!(read(0).is_err(), awaits_repair);
        assert_eq!(dir.path().join("damaged-segments").exists(), awaits_repair);
    }
}

#[test]
fn an_uncompared_gap_blocks_no_read_after_tiered_storage_is_disabled() {
    let dir = directory(&[(0, &[0, 1]), (6, &[6])]);
    let log = reopened_tiered(dir.path(), 7);
    log.raise_high_watermark(7);

    log.set_config(config(false));
    assert_eq!(read_from(&log, 0, 1, ReadBound::LastStable).len(), 3);
}

#[test]
fn a_later_gap_does_not_remove_the_damage_that_the_producer_state_lacks() {
    let dir = directory(&[(0, &[0, 1]), (6, &[6]), (9, &[9])]);
    let log = reopened_tiered(dir.path(), 10);
    assert!(log.confirm_gap(&(2..6)).unwrap());

    log.set_tiered_end(9, log.truncations());
    log.compare_gaps_with_remote(0).unwrap();
    assert_eq!(
        (log.local_start_offset(), damaged_offsets(&log)),
        (0, vec![(2, 6), (7, 9)])
    );
}

#[test]
fn a_log_start_offset_in_a_gap_does_not_count_as_a_remote_copy() {
    let dir = directory(&[(0, &[0, 1]), (6, &[6])]);
    let known = Checkpointed {
        high_watermark: 7,
        ..Checkpointed::NOTHING
    };
    let log = try_open(Disk::new(dir.path()), &super::tiering::tiered(), known).unwrap();

    log.delete_records_before(3).unwrap();
    log.set_tiered_end(3, log.truncations());
    log.compare_gaps_with_remote(0).unwrap();
    assert_eq!(log.local_start_offset(), 3);
}

fn gap_starts(log: &Log) -> Vec<i64> {
    log.suspected_gaps().iter().map(|gap| gap.start).collect()
}

#[test]
fn an_offset_gap_is_a_sign_of_compaction_unless_it_is_suspected() {
    let dir = directory(&[(0, &[0]), (3, &[3, 5]), (8, &[8]), (10, &[10])]);
    let log = open(dir.path(), &config(false), Checkpointed::NOTHING);
    let compacted = || [1, 6, 10].map(|offset| log.is_compacted_from(offset).unwrap());
    assert_eq!(log.suspected_gaps(), [1..3, 6..8, 9..10]);
    assert_eq!(compacted(), [true, false, false]);

    log.clear_suspected_gaps(&log.suspected_gaps());
    assert_eq!(compacted(), [true, true, false]);
}

#[test]
fn an_append_does_not_hide_that_the_active_segment_is_missing() {
    let bench = Bench::new(LogConfig::default());
    bench.append(0, &["first"]);
    bench.log.release();
    remove_segment(&bench, 0);

    assert!(produce(&bench.log, batch_of(0, &["second"]), 0).is_err());
    assert!(bench.log.replace_missing_files().unwrap());
    assert_eq!(bench.log.missing_segment(), Some(0..1));
}

#[test]
fn a_removed_file_that_is_still_open_is_written_again() {
    let (mut bench, bases) = written();
    bases.iter().for_each(|base| remove_segment(&bench, *base));

    assert!(bench.log.replace_missing_open_files().unwrap());
    bench.append(99, &["new"]);
    bench.restart_after_kill();
    assert_eq!(offsets(&bench.log).len(), 61);
}

#[test]
fn removed_indexes_hide_no_records() {
    let (bench, bases) = written();
    bench.log.release();
    for kind in [FileKind::OffsetIndex, FileKind::TimeIndex] {
        fs::remove_file(bench.file(&kind.file_name(bases[1]))).unwrap();
    }

    assert_eq!(offsets(&bench.log).len(), 60);
    assert_eq!(bench.log.segments_to_repair().len(), 1);
}

#[test]
fn a_torn_tail_without_a_valid_batch_is_not_kept() {
    let (mut bench, bases) = written();
    mutate(&bench, *bases.last().unwrap(), |bytes| {
        bytes.extend([0; 100])
    });
    bench.restart(Checkpointed::NOTHING);
    assert_eq!(quarantined(&bench.log), []);
}

#[test]
fn a_last_batch_with_a_wrong_checksum_is_kept() {
    let (mut bench, bases) = written();
    mutate(&bench, *bases.last().unwrap(), |bytes| {
        *bytes.last_mut().unwrap() ^= 1
    });

    bench.restart(Checkpointed::NOTHING);

    assert_eq!(bench.log.log_end_offset(), 58);
    assert_eq!(quarantined(&bench.log).len(), 1);
}

/// Returns a directory with `.log` files, which have these records and leader epochs.
fn directory_with_epochs(segments: &[(&[i64], i32)]) -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    for (offsets, epoch) in segments {
        let path = dir.path().join(FileKind::Log.file_name(offsets[0]));
        fs::write(path, segment(offsets, *epoch)).unwrap();
    }
    dir
}

#[test]
fn all_segments_of_a_truncation_that_have_returned_are_removed() {
    for crash_after in 0.. {
        let dir = directory_with_epochs(&[
            (&[0, 1, 2, 3], 5),
            (&[2, 3, 4, 5], 3),
            (&[4], 5),
            (&[6, 7], 3),
        ]);

        let faults = FailFrom::crash_after(crash_after);
        let disk = Disk::with_faults(dir.path(), faults.clone());
        drop(try_open(disk, &config(false), Checkpointed::NOTHING));

        let log = open(dir.path(), &config(false), Checkpointed::NOTHING);
        assert_eq!(offsets(&log), [0, 1, 2, 3, 4], "{crash_after}");
        assert!(quarantined(&log).contains(&("overlap".to_owned(), segment(&[6, 7], 3))));
        if !faults.has_failed() {
            break;
        }
    }
}

#[test]
fn a_lower_epoch_after_merged_segments_stays_and_the_gap_before_it_is_suspected() {
    let dir = directory_with_epochs(&[(&[0, 1, 2, 3], 5), (&[2, 3], 5), (&[6, 7], 3)]);
    let log = open(dir.path(), &config(false), Checkpointed::NOTHING);
    assert_eq!(
        (offsets(&log), gap_starts(&log)),
        (vec![0, 1, 2, 3, 6, 7], vec![4])
    );
}

#[test]
fn a_damaged_header_in_a_covered_segment_hides_no_later_batch() {
    let dir = directory(&[(0, &[0, 1, 2, 3]), (2, &[2, 3, 4, 5, 6]), (7, &[7])]);
    change_file(&dir.path().join(FileKind::Log.file_name(2)), |bytes| {
        let at = 2 * batch_bytes(bytes);
        bytes[at..at + 20].fill(0);
    });

    let log = open(dir.path(), &config(false), Checkpointed::NOTHING);
    assert_eq!(
        (offsets(&log), gap_starts(&log)),
        (vec![0, 1, 2, 3, 5, 6, 7], vec![4])
    );
}

#[test]
fn overlapping_segments_are_loaded_on_a_full_disk() {
    let dir = directory(&[(0, &[0, 1, 2, 3]), (2, &[2, 3, 4, 5]), (6, &[6])]);
    let faults = faults(|op, path| match op {
        DiskOp::Write if path.to_string_lossy().contains(".log") => {
            Err(nix::errno::Errno::ENOSPC.into())
        }
        _ => Ok(()),
    });

    let disk = Disk::with_faults(dir.path(), faults);
    let log = try_open(disk, &config(false), Checkpointed::NOTHING).unwrap();
    assert_eq!(
        (offsets(&log), gap_starts(&log)),
        (vec![0, 1, 2, 3, 6], vec![4])
    );
}

#[test]
fn startup_examines_only_a_changed_list_of_segments() {
    let dir = directory(&[(0, &[0, 1]), (5, &[5])]);
    let log = open(dir.path(), &config(false), Checkpointed::NOTHING);
    assert_eq!(log.segments_hash(), None);
    log.clear_suspected_gaps(&log.suspected_gaps());
    log.close().unwrap();

    let known = Checkpointed {
        clean_shutdown: true,
        segments_hash: log.segments_hash(),
        ..synced_to(6)
    };
    assert_eq!(open(dir.path(), &config(false), known).suspected_gaps(), []);

    fs::write(
        dir.path().join(FileKind::Log.file_name(1)),
        segment(&[1], 0),
    )
    .unwrap();
    assert_eq!(
        quarantined(&open(dir.path(), &config(false), known)).len(),
        1
    );
}

#[test]
fn the_truncation_of_records_from_before_startup_keeps_a_copy() {
    let dir = directory(&[(0, &[0, 1, 2, 3])]);
    let log = open(dir.path(), &config(false), Checkpointed::NOTHING);

    log.truncate_to(2).unwrap();
    produce(&log, batch_of(0, &["uncommitted"]), 0).unwrap();
    log.truncate_to(2).unwrap();

    assert_eq!(
        quarantined(&log),
        [("truncation".to_owned(), segment(&[2, 3], 0))]
    );
}

/// Adds a file of 10 bytes to the quarantine for each of these partitions.
fn fill_quarantine(bench: &Bench, partitions: &[i32]) {
    fs::write(bench.file("file"), [1; 10]).unwrap();
    for partition in partitions {
        let quarantine = Quarantine {
            disk: bench.log.disk(),
            partition: &TopicPartition::new("t", *partition),
        };
        quarantine
            .link(Reason::Repair, [bench.file("file")])
            .unwrap();
    }
}

#[test]
fn the_partition_that_uses_the_most_space_is_evicted_first() {
    let bench = Bench::with_faults(small(), Arc::new(Exhausted::default()));
    fill_quarantine(&bench, &[0, 1, 1, 1]);
    let disk = bench.log.disk();
    let limits = QuarantineLimits {
        retention_ms: 1,
        retention_bytes: 20,
    };

    let all = disk.quarantined_files();
    disk.limit_quarantine(limits, 0).unwrap();
    assert_eq!(**disk.quarantined_files(), [all[0].clone(), all[3].clone()]);
}

#[test]
fn a_failed_write_check_evicts_only_as_many_files_as_it_needs() {
    let is_full = |path: &Path| path.with_file_name(DIR_NAME).join("t-0/1-repair").exists();
    let faults = faults(move |op, path| match op {
        DiskOp::Write if is_full(path) => Err(nix::errno::Errno::ENOSPC.into()),
        _ => Ok(()),
    });
    let bench = Bench::with_faults(small(), faults);

    fill_quarantine(&bench, &[0, 0, 0]);
    bench.log.check_writable(1).unwrap();
    assert_eq!(bench.log.disk().quarantined_files().len(), 2);
}

#[test]
fn a_failed_exchange_leaves_no_link_to_the_segment() {
    let dir = directory(&[(0, &[0, 1, 2])]);

    // The first sync after the link belongs to the quarantine, and the second one to the exchange.
    let syncs = AtomicU64::new(0);
    let faults = faults(move |op, path| {
        let is_after_link = op == DiskOp::SyncDir && path.join(DIR_NAME).exists();
        if is_after_link && syncs.fetch_add(1, Ordering::Relaxed) == 1 {
            return Err(nix::errno::Errno::EMFILE.into());
        }
        Ok(())
    });

    let disk = Disk::with_faults(dir.path(), faults);
    let log = try_open(disk, &config(true), Checkpointed::NOTHING).unwrap();

    log.reconcile([2, i64::MAX].into_iter(), 0).unwrap_err();
    assert_eq!((offsets(&log), quarantined(&log)), (vec![0, 1, 2], vec![]));
}

#[test]
fn retention_searches_for_missing_files_only_if_the_directory_has_changed() {
    let (bench, bases) = written();
    let date = |seconds| {
        let time = std::time::UNIX_EPOCH + std::time::Duration::from_secs(seconds);
        fs::File::open(bench.dir.path())
            .unwrap()
            .set_modified(time)
            .unwrap();
    };

    bench.log.release();
    date(1);
    bench.log.apply_retention(0).unwrap();

    bench.log.release();
    remove_segment(&bench, bases[2]);
    for (seconds, expected) in [(1, None), (2, Some(bases[2]..bases[3]))] {
        date(seconds);
        bench.log.apply_retention(0).unwrap();
        assert_eq!(bench.log.missing_segment(), expected);
    }
}
