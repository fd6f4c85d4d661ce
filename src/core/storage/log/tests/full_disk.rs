//! Tests with a full disk. Operations that free space must succeed.

use nix::errno::Errno;

use super::transactions::{data, end};
use super::*;
use crate::AppendError;
use crate::batch::control::EndTxn;
use crate::disk::DiskOp;

/// A log with many segments and leader epochs on a disk that is now full. Names and empty files can
/// still be created.
fn filled() -> (Bench, Arc<Exhausted>) {
    let disk = Arc::new(Exhausted::default());
    let bench = Bench::with_faults(small(), disk.clone());
    for n in 0..40 {
        let batch = batch_of(n, &["0123456789", "b"]);
        produce(&bench.log, batch, (n / 7) as i32).unwrap();
    }
    bench.log.raise_high_watermark(80);
    bench.log.flush().unwrap();

    disk.set(DiskOp::Write, Errno::ENOSPC);
    (bench, disk)
}

#[test]
fn retention_frees_space_on_a_full_disk() {
    let (Bench { log, dir, .. }, disk) = filled();
    let retention_ms = small().retention_ms;

    // At the first time, only the older segments exceed the retention time; at the second, all of
    // them do.
    for (now_ms, kept_from) in [(20 + retention_ms, 20), (1000 + retention_ms, 80)] {
        log.apply_retention(now_ms).unwrap();
        let start = log.log_start_offset();
        let segments = log.segments();
        assert!((kept_from..kept_from + 25).contains(&start), "{start}");
        assert_eq!(segments[0].base_offset(), start);
    }
    assert_eq!((log.size_bytes(), log.is_offline()), (0, false));

    disk.clear();
    let batch = batch_of(0, &["there is room again"]);
    let appended = produce(&log, batch, 6).unwrap();
    assert_eq!(appended.first_offset, 80);

    drop(log);
    let log = open(dir.path(), &Arc::new(small()), Checkpointed::NOTHING);
    // Retention could not write the leader epochs, so the repair must confirm that the records were
    // deleted.
    log.skip_missing_start(log.missing_start().unwrap().end, 0)
        .unwrap();
    assert_eq!((log.log_start_offset(), log.log_end_offset()), (80, 81));
    assert_eq!(
        log.epoch_entries(),
        [EpochStart {
            epoch: 6,
            start_offset: 80
        }]
    );
}

#[test]
fn batches_behind_a_failed_write_get_a_storage_error_instead_of_a_sequence_error() {
    let disk = Arc::new(Exhausted::default());
    let bench = Bench::with_faults(small(), disk.clone());
    let append = |sequence, now_ms| {
        let batch = built(idempotent(1, 0, sequence), now_ms, &["a"]);
        produce(&bench.log, batch, 0)
    };

    // The producer is unknown at first.
    for sequence in [0, 1] {
        disk.set(DiskOp::Write, Errno::ENOSPC);
        assert!(matches!(append(sequence, 0), Err(AppendError::Storage(_))));

        disk.clear();
        assert!(matches!(
            append(sequence + 1, 30_000),
            Err(AppendError::AfterFailedWrite)
        ));
        assert_eq!(
            append(sequence, 2).unwrap().first_offset,
            i64::from(sequence)
        );
    }

    assert!(matches!(
        append(7, 60_000),
        Err(AppendError::OutOfOrderSequence(_))
    ));
}

#[test]
fn a_failed_write_beside_a_damaged_transaction_index_leaves_the_directory_online() {
    let disk = Arc::new(Exhausted::default());
    let bench = Bench::with_faults(LogConfig::default(), disk.clone());
    data(&bench, 2, 0, 0, &["aborted"], true).unwrap();
    end(&bench, 2, 1, EndTxn::Abort);
    change_file(&bench.file(&format!("{:020}.txnindex", 0)), |bytes| {
        bytes[0] ^= 1
    });

    disk.set(DiskOp::Write, Errno::ENOSPC);
    assert!(produce(&bench.log, batch_of(0, &["refused"]), 0).is_err());

    disk.clear();
    bench.append(0, &["accepted"]);
    assert_eq!(bench.log.segments_to_repair().len(), 1);
}

#[test]
fn records_can_be_deleted() {
    let (Bench { log, dir: _dir, .. }, _) = filled();
    assert_eq!(log.delete_records_before(50).unwrap(), 50);
    assert_eq!(log.epoch_of(50), Some(3));
    assert!(log.apply_retention(0).unwrap() > 3);
}

/// The next fetch acknowledges the appended batches, so the follower must know that they need a
/// sync.
#[test]
fn a_follower_reports_the_batches_that_it_appended_before_the_disk_was_full() {
    let disk = FailFrom::new(std::io::ErrorKind::StorageFull, false);
    disk.allow(1);
    let config = LogConfig {
        flush_messages: 1,
        ..small()
    };
    let Bench { log, dir: _dir, .. } = Bench::with_faults(config, disk.only_writes());
    let batches = [replicated(0, 0, &["a"]), replicated(1, 1, &["b"])];

    let appended = log.append_as_follower(&batches.concat(), 1, 0).unwrap();
    assert_eq!((appended.last_offset, appended.flush_due), (0, true));

    assert!(log.append_as_follower(&batches[1], 1, 0).is_err());
    assert_eq!(log.log_end_offset(), 1);
}

/// The follower rolls to the offset after a compaction gap, and cannot write the first batch there.
#[test]
fn a_failed_write_after_a_compaction_gap_keeps_the_segments_in_order() {
    let disk = faults(|op, path| {
        if op == DiskOp::Write && path.ends_with("00000000000000000010.log") {
            return Err(Errno::ENOSPC.into());
        }
        Ok(())
    });
    let Bench { log, dir: _dir, .. } = Bench::with_faults(small(), disk);
    // Two batches with this value do not fit into one segment.
    let value = "x".repeat(400);
    let append = |offset| log.append_as_follower(&replicated(offset, 0, &[&value]), 0, 0);

    append(0).unwrap();
    assert!(matches!(append(10), Err(AppendError::Storage(_))));
    log.roll_now(0).unwrap();

    let base_offsets: Vec<i64> = log.segments().iter().map(|s| s.base_offset()).collect();
    assert_eq!(base_offsets, [0, 10]);
    assert_eq!(log.log_end_offset(), 10);
    assert_eq!(read_from(&log, 0, 999, ReadBound::LogEnd), [(0, value)]);
}

#[test]
fn a_failed_append_of_a_follower_starts_no_leader_epoch() {
    let disk = Arc::new(Exhausted::default());
    let bench = Bench::with_faults(small(), disk.clone());
    let append = |offset, leader_epoch| {
        let mut batch = batch_of(0, &["value"]);
        batch.assign_offsets(offset, leader_epoch);
        let bytes = [batch.header_bytes().as_slice(), &batch.body].concat();
        bench.log.append_as_follower(&bytes, 9, 0)
    };
    append(0, 5).unwrap();

    // The next leader has not compacted the offsets before 50.
    disk.set(DiskOp::Write, Errno::ENOSPC);
    append(50, 7).unwrap_err();
    disk.clear();
    append(1, 6).unwrap();
    assert_eq!([0, 1].map(|it| bench.log.epoch_of(it)), [Some(5), Some(6)]);
}
