//! Tests of the replacement of segments. The tests in `replica/repair` cover the choice of
//! batches.

use std::io;
use std::os::unix::fs::MetadataExt;
use std::sync::atomic::{AtomicBool, Ordering};

use campaign_size::campaign_size;

use super::damage::{mutate, written};
use super::integrity::{batch_bytes, damaged_offsets, restart_with_damage};
use super::transactions::{data, end};
use super::*;
use crate::batch::control::EndTxn;
use crate::batch::{AnyBatch, BatchHeader};
use crate::cleaner::CleanError;
use crate::disk::DiskOp;
use crate::error::StorageError;
use crate::names::FileKind;

/// Rewrites the segments with these offsets, and drops their damaged records.
pub(super) fn drop_damage(log: &Log, offsets: std::ops::Range<i64>) -> Result<usize, CleanError> {
    let mut rewrite = log.rewrite(offsets, 0)?;
    let mut offset = rewrite.offsets().start;
    let end = rewrite.offsets().end;

    // The empty range at the end makes the loop copy the batches after the last damaged range.
    let lost_ranges: Vec<_> = rewrite
        .damaged_ranges()
        .iter()
        .map(|range| range.first_offset..range.next_offset)
        .chain(std::iter::once(end..end))
        .collect();
    for lost in lost_ranges {
        while offset < lost.start {
            offset = rewrite.copy(offset..lost.start, false)?;
        }
        rewrite.append_lost(lost.clone(), i32::MAX)?;
        offset = lost.end;
    }

    rewrite.finish(false)
}

#[test]
fn a_failure_or_a_crash_replaces_all_segments_or_none() {
    for (kind, only_once) in [
        (io::ErrorKind::Other, false),
        (io::ErrorKind::StorageFull, true),
    ] {
        for operations in (0..).step_by(campaign_size(7, 1)) {
            let (bench, bases) = written();
            bench.log.close().unwrap();
            for base in [bases[0], bases[2]] {
                mutate(&bench, base, |bytes| bytes[70] ^= 1);
            }

            let faults = FailFrom::new(kind, only_once);
            let disk = Disk::with_faults(bench.dir.path(), faults.clone());
            let log = try_open(disk, &bench.config, Checkpointed::NOTHING).unwrap();
            faults.allow(operations);
            let is_done = drop_damage(&log, 0..bases[3]).is_ok();

            let log = open(bench.dir.path(), &bench.config, Checkpointed::NOTHING);
            let damaged = damaged_offsets(&log);
            assert!(
                damaged.is_empty() || (!is_done && damaged.len() == 2),
                "{operations}: {damaged:?}"
            );

            drop_damage(&log, 0..bases[3]).unwrap();
            assert_eq!(
                read_from(&log, 0, 1000, ReadBound::LogEnd).len(),
                56,
                "{operations}"
            );

            if !faults.has_failed() {
                break;
            }
        }
    }
}

#[test]
fn lost_markers_are_written_again_with_their_outcome() {
    let mut bench = Bench::new(LogConfig::default());
    data(&bench, 1, 0, 0, &["aborted"], true).unwrap();
    data(&bench, 2, 0, 0, &["committed"], true).unwrap();

    let first = bench.log.size_bytes() as usize;
    end(&bench, 2, 1, EndTxn::Commit);
    end(&bench, 1, 1, EndTxn::Abort);
    let lost = first..bench.log.size_bytes() as usize;

    for (producer_id, kind) in [(1, EndTxn::Commit), (2, EndTxn::Abort)] {
        data(&bench, producer_id, 1, 0, &["next"], true).unwrap();
        end(&bench, producer_id, 2, kind);
    }

    mutate(&bench, 0, |bytes| bytes[lost].fill(0));
    bench.log.rescan(0).unwrap();
    bench.restart_cleanly();

    drop_damage(&bench.log, 0..8).unwrap();
    let aborted = bench.log.aborted_transactions(0, 8).unwrap();
    let aborted: Vec<_> = aborted
        .iter()
        .map(|txn| (txn.producer_id, txn.first_offset))
        .collect();
    assert_eq!(aborted, [(1, 0), (2, 6)]);
}

#[test]
fn batches_that_are_missing_after_a_clean_shutdown_are_damage() {
    let (mut bench, bases) = written();
    let last = *bases.last().unwrap();
    restart_with_damage(&mut bench, last, "log", |bytes| {
        bytes.truncate(batch_bytes(bytes))
    });

    assert_eq!(
        (damaged_offsets(&bench.log), bench.log.log_end_offset()),
        (vec![(last + 2, 60)], 60)
    );
}

#[test]
fn a_log_is_loaded_if_its_producer_state_is_in_a_damaged_segment() {
    let (mut bench, bases) = written();
    bench.log.close().unwrap();
    for offset in bases.iter().chain([&60]) {
        drop(std::fs::remove_file(
            bench.file(&format!("{offset:020}.snapshot")),
        ));
    }

    restart_with_damage(&mut bench, bases[1], "log", |bytes| bytes[16] = 9);
    assert_eq!(damaged_offsets(&bench.log), [(bases[1], bases[1] + 2)]);
}

#[test]
fn batches_are_checked_again_although_their_segment_is_in_use() {
    for segment in [1, written().1.len() - 1] {
        let (bench, bases) = written();
        for _ in 0..3 {
            read_from(&bench.log, 0, 1000, ReadBound::LogEnd);
            bench.log.close_unused_files().unwrap();
        }

        mutate(&bench, bases[segment], |bytes| bytes[70] ^= 1);
        assert_eq!(
            super::damage::read_up_to_damage(&bench.log, 0),
            bases[segment]
        );
    }
}

#[test]
fn the_records_of_a_missing_log_file_are_damaged() {
    for segment in 0..written().1.len() {
        let (mut bench, bases) = written();
        bench.log.close().unwrap();
        std::fs::remove_file(bench.file(&FileKind::Log.file_name(bases[segment]))).unwrap();

        // An earlier replacement of the segment has left its old files.
        for kind in FileKind::ALL {
            std::fs::write(
                bench.file(&(kind.file_name(bases[segment]) + ".deleted")),
                [],
            )
            .unwrap();
        }

        for _ in 0..2 {
            bench.restart_cleanly();
            let end = bases.get(segment + 1).copied().unwrap_or(60);
            assert_eq!(damaged_offsets(&bench.log), [(bases[segment], end)]);
            assert_eq!(
                (bench.log.log_start_offset(), bench.log.log_end_offset()),
                (0, 60)
            );
        }
    }
}

#[test]
fn indexes_of_deleted_or_merged_segments_are_not_damage() {
    let (mut bench, bases) = written();
    bench.log.delete_records_before(bases[1]).unwrap();
    bench.log.close().unwrap();

    let [first, second, third] =
        [0, 1, 2].map(|at| bench.file(&FileKind::Log.file_name(bases[at])));
    std::fs::rename(&first, first.with_extension("log.deleted")).unwrap();

    let merged = [&second, &third]
        .map(|path| std::fs::read(path).unwrap())
        .concat();
    std::fs::write(second, merged).unwrap();
    std::fs::remove_file(third).unwrap();

    bench.restart_cleanly();
    assert_eq!(
        (damaged_offsets(&bench.log), bench.log.log_start_offset()),
        (vec![], bases[1])
    );
    assert!(
        !bench
            .file(&FileKind::TimeIndex.file_name(bases[2]))
            .exists()
    );
}

#[test]
fn a_damaged_transaction_index_prevents_neither_a_truncation_nor_its_repair() {
    let damages: [fn(&mut Vec<u8>); 2] = [|bytes| bytes.truncate(21), |bytes| bytes[0] ^= 1];
    for damage in damages {
        let bench = Bench::new(LogConfig::default());
        data(&bench, 1, 0, 0, &["aborted"], true).unwrap();
        end(&bench, 1, 1, EndTxn::Abort);
        bench.append(1000, &["truncated"]);
        let aborted = bench.log.aborted_transactions(0, 2).unwrap();

        change_file(&bench.file("00000000000000000000.txnindex"), damage);
        bench.log.truncate_to(2).unwrap();
        assert_eq!(bench.log.segments_to_repair().len(), 1);

        drop_damage(&bench.log, 0..2).unwrap();
        assert_eq!(bench.log.aborted_transactions(0, 2).unwrap(), aborted);
    }
}

#[test]
fn a_read_for_a_follower_requests_the_repair_of_a_wrong_leader_epoch() {
    let (bench, bases) = written();
    // Byte 12 is the first one of the leader epoch.
    mutate(&bench, bases[1], |bytes| bytes[12] ^= 1);

    let mut options = ReadOptions::new(bases[1], 1, ReadBound::LogEnd);
    options.verify = true;
    bench.log.read(&options).unwrap();

    let (segment, requested) = bench.log.segments_to_repair().pop().unwrap();
    assert_eq!(
        (segment.start, requested.unwrap().start),
        (bases[1], bases[1])
    );
}

#[test]
fn a_rewrite_does_not_restore_deleted_records() {
    let mut bench = Bench::new(small());
    for epoch in [1, 1].into_iter().chain([4; 20]) {
        produce(&bench.log, batch_of(0, &["x"]), epoch).unwrap();
    }
    bench.log.raise_high_watermark(22);
    bench.log.delete_records_before(3).unwrap();

    // The first segment still has the deleted batches of epoch 1.
    let first_segment = 0..bench.log.segments()[1].base_offset();
    drop_damage(&bench.log, first_segment).unwrap();

    bench.restart_cleanly();
    assert_eq!(bench.log.log_start_offset(), 3);
}

#[test]
fn a_rewrite_that_omits_a_deleted_marker_leaves_no_transaction_open() {
    // The marker at offset 1 is the last batch of its segment, or another batch follows it.
    for segment_end in [2, 3] {
        let bench = Bench::new(LogConfig::default());
        let log = &bench.log;
        data(&bench, 1, 0, 0, &["deleted"], true).unwrap();
        end(&bench, 1, 1, EndTxn::Commit);
        for _ in 2..segment_end {
            bench.append(1000, &["kept"]);
        }
        log.delete_records_before(2).unwrap();

        // After a crash, the rewrite replaces the producer state of the log.
        log.record_skipped_damage();
        let mut rewrite = log.rewrite(0..segment_end, 0).unwrap();
        for offset in (0..segment_end).filter(|offset| *offset != 1) {
            rewrite.copy(offset..offset + 1, false).unwrap();
        }
        rewrite.finish(false).unwrap();

        bench.append(1000, &["later"]);
        assert_eq!(log.last_stable_offset(), segment_end + 1);
    }
}

#[test]
fn a_truncation_cancels_a_rewrite() {
    let (bench, bases) = written();
    let mut rewrite = bench.log.rewrite(0..bases[1], 0).unwrap();
    bench.log.truncate_to(bases[1] - 1).unwrap();
    assert!(matches!(
        rewrite.copy(0..bases[1], false),
        Err(CleanError::Aborted)
    ));
}

#[test]
fn a_segment_with_truncated_indexes_can_be_rewritten() {
    let (bench, bases) = written();
    bench.log.release();
    for kind in [FileKind::OffsetIndex, FileKind::TimeIndex] {
        std::fs::write(bench.file(&kind.file_name(bases[0])), [0]).unwrap();
    }
    assert_eq!(drop_damage(&bench.log, 0..bases[1]).unwrap(), 1);
}

#[test]
fn a_truncated_index_does_not_hide_a_damaged_batch() {
    for kind in [FileKind::OffsetIndex, FileKind::TimeIndex] {
        let (bench, bases) = written();
        bench.log.release();
        std::fs::write(bench.file(&kind.file_name(bases[0])), [0]).unwrap();
        mutate(&bench, bases[0], |bytes| bytes[70] ^= 1);

        bench.log.rescan(bases[0]).unwrap();
        assert_eq!(damaged_offsets(&bench.log).len(), 1);
        assert_eq!(drop_damage(&bench.log, 0..bases[1]).unwrap(), 1);
    }
}

#[cfg(target_os = "linux")]
#[test]
fn a_segment_is_scanned_once_for_all_its_damaged_ranges() {
    // The kernel counts the bytes that this thread reads, also those from the page cache.
    let read_bytes = || -> u64 {
        let counters = std::fs::read_to_string("/proc/thread-self/io").unwrap();
        counters.split_whitespace().nth(1).unwrap().parse().unwrap()
    };

    let bench = Bench::new(LogConfig::default());
    for _ in 0..40 {
        bench.append(1000, &[&"x".repeat(1000)]);
    }
    mutate(&bench, 0, |bytes| {
        let two_batches = 2 * batch_bytes(bytes);
        bytes.chunks_mut(two_batches).for_each(|pair| pair[70] ^= 1);
    });

    let before = read_bytes();
    bench.log.rescan(0).unwrap();
    let scan_bytes = read_bytes() - before;
    let damaged = damaged_offsets(&bench.log);
    assert_eq!(damaged.len(), 20);

    let before = read_bytes();
    let first_offsets = damaged.iter().map(|(first, _)| *first);
    bench.log.rescan_all(first_offsets).unwrap();
    let scans = (read_bytes() - before) as f64 / scan_bytes as f64;
    assert_eq!(scans.round(), 1.0);
}

#[test]
fn a_rewrite_records_the_damage_that_it_finds_in_earlier_segments() {
    let (mut bench, bases) = written();
    restart_with_damage(&mut bench, bases[1], "log", |bytes| bytes[70] ^= 1);
    mutate(&bench, bases[2], |bytes| bytes[70] ^= 1);
    bench.log.rescan(bases[2]).unwrap();

    bench.log.remove_snapshots_before(bases[3]).unwrap();
    drop(bench.log.rewrite(bases[2]..bases[3], 0).unwrap());
    assert_eq!(damaged_offsets(&bench.log).len(), 2);
}

#[test]
fn a_transaction_index_that_changes_while_the_process_runs_is_not_used() {
    for restarts in [false, true] {
        let mut bench = Bench::new(LogConfig::default());
        data(&bench, 1, 0, 0, &["aborted"], true).unwrap();
        end(&bench, 1, 1, EndTxn::Abort);
        if restarts {
            bench.restart_cleanly();
        }

        // The last byte of the producer id.
        change_file(&bench.file("00000000000000000000.txnindex"), |bytes| {
            bytes[9] ^= 2
        });

        assert!(matches!(
            bench.log.aborted_transactions(0, 2),
            Err(StorageError::WrongTxnIndex)
        ));
        assert_eq!(bench.log.segments_to_repair().len(), 1);
    }
}

#[test]
fn a_repair_replaces_only_the_snapshots_that_it_changes() {
    let bench = Bench::new(small());
    for sequence in 0..60 {
        data(&bench, 7, 0, sequence, &["0123456789"], false).unwrap();
    }
    let snapshots = files(bench.dir.path(), ".snapshot");
    assert!(snapshots.len() > 2);
    change_file(&snapshots[1], Vec::clear);
    let inodes = || snapshots.iter().map(|path| path.metadata().unwrap().ino());
    let before: Vec<_> = inodes().collect();

    mutate(&bench, 0, |bytes| bytes[70] ^= 1);
    bench.log.rescan(0).unwrap();
    bench.log.record_skipped_damage();
    drop_damage(&bench.log, 0..1).unwrap();

    let replaced = (0..)
        .zip(inodes())
        .filter(|(i, inode)| before[*i] != *inode);
    assert_eq!(Vec::from_iter(replaced.map(|(i, _)| i)), [1]);
}

#[test]
fn a_repair_keeps_the_producers_whose_batches_are_deleted() {
    let mut bench = Bench::new(small());
    data(&bench, 7, 0, 0, &["deleted"], false).unwrap();
    for timestamp in 0..30 {
        bench.append(timestamp, &["0123456789", "b"]);
    }
    let start = bench.log.segments()[1].base_offset();
    bench.log.delete_records_before(start).unwrap();
    assert_eq!(bench.log.apply_retention(0).unwrap(), 1);

    mutate(&bench, start, |bytes| bytes[70] ^= 1);
    bench.log.rescan(start).unwrap();
    bench.log.record_skipped_damage();
    drop_damage(&bench.log, start..start + 1).unwrap();

    let resent = data(&bench, 7, 0, 0, &["deleted"], false).unwrap();
    assert!(resent.duplicate);

    // The repair has also replaced the snapshots.
    bench.log.flush().unwrap();
    bench.restart_after_kill();
    let resent = data(&bench, 7, 0, 0, &["deleted"], false).unwrap();
    assert!(resent.duplicate);
}

/// Returns a log that has dropped the second batch of producer 7, after a clean restart.
fn with_dropped_batch(is_committed: bool) -> Bench {
    let mut bench = Bench::new(LogConfig::default());
    data(&bench, 7, 0, 0, &["first"], false).unwrap();
    let position = bench.log.size_bytes() as usize;

    let second = built(idempotent(7, 0, 1), 1000, &["second"]);
    produce(&bench.log, second, 0).unwrap();
    if is_committed {
        bench.log.raise_high_watermark(2);
    }

    restart_with_damage(&mut bench, 0, "log", |bytes| bytes[position..].fill(0));
    drop_damage(&bench.log, 0..2).unwrap();
    bench
}

#[test]
fn the_retry_of_a_dropped_uncommitted_batch_is_stored() {
    for restart in [|_: &mut Bench| {}, Bench::restart_after_kill] {
        let mut bench = with_dropped_batch(false);
        bench.log.flush().unwrap();
        restart(&mut bench);

        let retry = data(&bench, 7, 0, 1, &["second"], false).unwrap();
        assert_eq!((retry.duplicate, retry.first_offset), (false, 2));
    }
}

#[test]
fn a_producer_continues_after_its_committed_batch_is_dropped() {
    let bench = with_dropped_batch(true);

    let next = data(&bench, 7, 0, 2, &["third"], false).unwrap();
    assert_eq!(next.first_offset, 2);
}

/// The batch may have been committed after the last checkpoint of the high watermark.
#[test]
fn the_next_sequence_number_after_a_dropped_uncommitted_batch_is_refused() {
    let bench = with_dropped_batch(false);

    let next = data(&bench, 7, 0, 2, &["third"], false);
    assert!(matches!(next, Err(AppendError::OutOfOrderSequence(_))));
}

#[test]
fn a_replica_that_copies_the_replacement_of_an_uncommitted_batch_forgets_it() {
    let bench = Bench::new(LogConfig::default());
    let appended = produce(&bench.log, built(idempotent(7, 0, 0), 1000, &["value"]), 0).unwrap();
    mutate(&bench, 0, |bytes| bytes[70] ^= 1);
    bench.log.rescan(0).unwrap();

    let mut rewrite = bench.log.rewrite(0..1, 0).unwrap();
    rewrite.append_empty_in_epoch(0..1, 0).unwrap();
    rewrite.finish(false).unwrap();

    let retry = data(&bench, 7, 0, 0, &["value"], false).unwrap();
    assert!(bench.log.has_dropped(&appended));
    assert!(!retry.duplicate && !bench.log.has_dropped(&retry));
}

#[test]
fn a_batch_beyond_the_offset_span_of_a_segment_starts_a_new_one() {
    let batch_at = |base_offset| {
        let mut builder = BatchBuilder::new(BatchOptions {
            base_offset,
            leader_epoch: 0,
            ..BatchOptions::default()
        });
        builder.append(base_offset, Some(b"key"), Some(b"value"), &[]);
        builder.build()
    };
    let offsets @ [first, fetched, last] = [0, 2_900_000_000, 3_000_000_000];

    let dir = tempfile::tempdir().unwrap();
    for base in [first, last] {
        let path = dir.path().join(FileKind::Log.file_name(base));
        std::fs::write(path, batch_at(base)).unwrap();
    }
    let config = Arc::new(LogConfig {
        cleanup_compact: true,
        ..LogConfig::default()
    });
    let log = open(dir.path(), &config, synced_to(last + 1));

    let mut rewrite = log.rewrite(first..last, 0).unwrap();
    for bytes in [first, fetched].map(batch_at) {
        let batch = batch::AnyBatch::parse(&bytes).unwrap();
        rewrite.append(&batch, &bytes).unwrap();
    }
    rewrite.finish(true).unwrap();

    let bases: Vec<_> = log.segments().iter().map(|s| s.base_offset()).collect();
    assert_eq!(bases, offsets);
    assert_eq!(
        read_from(&log, 0, 1000, ReadBound::LogEnd),
        offsets.map(|offset| (offset, "value".to_owned()))
    );
}

#[test]
fn a_truncation_does_not_reopen_a_transaction_that_the_source_has_compacted_away() {
    let bench = Bench::new(LogConfig {
        segment_ms: 100,
        ..LogConfig::default()
    });
    let log = &bench.log;
    data(&bench, 1, 0, 0, &["removed"], true).unwrap();
    bench.append(2000, &["kept"]);
    end(&bench, 1, 1, EndTxn::Commit);
    bench.append(2000, &["kept"]);
    produce(log, batch_of(2000, &["truncated"]), 0).unwrap();
    assert!(bench.file(&FileKind::Snapshot.file_name(1)).exists());

    log.set_config(Arc::new(LogConfig {
        cleanup_compact: true,
        ..LogConfig::default()
    }));
    let mut rewrite = log.rewrite(0..5, 0).unwrap();
    for kept in [1..2, 3..5] {
        rewrite.copy(kept, false).unwrap();
    }
    rewrite.finish(true).unwrap();

    log.truncate_to(4).unwrap();
    assert_eq!(log.last_stable_offset(), 4);
}

#[test]
fn a_rewrite_is_complete_although_the_sync_after_its_swap_fails() {
    let is_swapped = AtomicBool::new(false);
    let faults = crate::tests::faults(move |op, path| {
        if op == DiskOp::Rename && path.to_string_lossy().ends_with(".log.swap") {
            is_swapped.store(true, Ordering::Relaxed);
        }
        if op == DiskOp::SyncDir && is_swapped.load(Ordering::Relaxed) {
            return Err(nix::errno::Errno::EMFILE.into());
        }
        Ok(())
    });
    let bench = Bench::with_faults(small(), faults);
    produce(&bench.log, batch_of(0, &["value"]), 0).unwrap();

    // A move to another log directory must notice that the records may have changed.
    let truncations = bench.log.truncations();
    let mut rewrite = bench.log.rewrite(0..1, 0).unwrap();
    rewrite.copy(0..1, false).unwrap();
    rewrite.finish(true).unwrap();
    assert!(bench.log.truncations() > truncations);
}

#[test]
fn a_rewrite_does_not_restore_an_epoch_that_the_leader_has_corrected() {
    let bench = Bench::new(small());
    for (offset, leader_epoch) in [(0, 0), (1, 256)] {
        let mut batch = batch_of(0, &["value"]);
        batch.assign_offsets(offset, leader_epoch);
        let bytes = [batch.header_bytes().as_slice(), &batch.body].concat();
        bench.log.append_as_follower(&bytes, 256, 0).unwrap();
    }

    let mut rewrite = bench.log.rewrite(0..2, 0).unwrap();
    rewrite.copy(0..2, false).unwrap();
    bench.log.start_leader_epoch(1).unwrap();
    drop(rewrite.finish(false));

    let stored = std::fs::read(bench.file("00000000000000000000.log")).unwrap();
    let last = BatchHeader::parse(&stored[batch_bytes(&stored)..]).unwrap();
    assert_eq!((last.leader_epoch, bench.log.latest_epoch()), (1, Some(1)));
}

#[test]
fn local_retention_keeps_a_damaged_segment_until_the_producer_state_has_its_batches() {
    let mut bench = Bench::new(LogConfig::clone(&super::tiering::tiered()));
    bench.append(1000, &["first"]);
    bench.log.roll_now(0).unwrap();
    data(&bench, 7, 0, 0, &["damaged"], true).unwrap();
    data(&bench, 7, 0, 1, &["remote"], true).unwrap();
    bench.log.roll_now(0).unwrap();
    let remote_copy = std::fs::read(bench.log.path().join(FileKind::Log.file_name(1))).unwrap();

    // Recovery writes the snapshot at offset 3 again, without the damaged batch.
    restart_with_damage(&mut bench, 1, "log", |log| log[70] ^= 1);
    bench.restart(Checkpointed {
        high_watermark: 3,
        ..synced_to(1)
    });
    end(&bench, 7, 1, EndTxn::Abort);
    bench.log.raise_high_watermark(4);

    bench.log.set_tiered_end(3, bench.log.truncations());
    assert_eq!(bench.log.apply_retention(i64::MAX).unwrap(), 1);

    let mut rewrite = bench.log.rewrite(1..3, 0).unwrap();
    let (damaged, intact) = remote_copy.split_at(batch_bytes(&remote_copy));
    for bytes in [damaged, intact] {
        let batch = AnyBatch::parse(bytes).unwrap();
        rewrite.append(&batch, bytes).unwrap();
    }
    rewrite.finish(false).unwrap();

    assert_eq!(bench.log.apply_retention(i64::MAX).unwrap(), 1);
    let aborted = bench.log.aborted_transactions(3, 4).unwrap();
    assert_eq!(aborted[0].first_offset, 1);
}
