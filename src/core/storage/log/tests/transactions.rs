//! Tests of idempotence and transactions across restarts.

use super::*;
use crate::batch::control::EndTxn;
use crate::producer_state::TransactionStart;

/// Appends and commits the batch of an idempotent producer. With `txn`, the batch is transactional
/// and is verified first.
pub(super) fn data(
    bench: &Bench,
    id: i64,
    epoch: i16,
    sequence: i32,
    values: &[&str],
    txn: bool,
) -> Appended {
    if !txn {
        let batch = built(idempotent(id, epoch, sequence), 1000, values);
        return committed(&bench.log, produce(&bench.log, batch, 0));
    }

    let start = TransactionStart {
        producer_id: id,
        producer_epoch: epoch,
        base_sequence: sequence,
        raises_epoch: true,
    };
    let guard = bench.log.start_verification(&start, 1000)?;
    let origin = guard.map_or(AppendOrigin::Client, AppendOrigin::VerifiedClient);

    let batch = built(transactional(id, epoch, sequence), 1000, values);
    committed(
        &bench.log,
        bench.log.append_as_leader(batch, 0, origin, 1000),
    )
}

pub(super) fn end(bench: &Bench, producer_id: i64, epoch: i16, kind: EndTxn) {
    committed(
        &bench.log,
        end_txn(&bench.log, producer_id, epoch, kind, 1000),
    )
    .unwrap();
}

#[test]
fn duplicate_batches_are_written_once_even_after_a_restart() {
    let mut bench = Bench::new(small());
    for sequence in 0..20 {
        data(&bench, 7, 0, sequence, &["0123456789"], false).unwrap();
    }

    let again = data(&bench, 7, 0, 18, &["0123456789"], false).unwrap();
    assert!(again.duplicate);
    assert_eq!((again.first_offset, bench.log.log_end_offset()), (18, 20));
    assert!(matches!(
        data(&bench, 7, 0, 25, &["x"], false),
        Err(AppendError::OutOfOrderSequence(_))
    ));

    for restart in [Bench::restart_cleanly, Bench::restart_after_kill] {
        restart(&mut bench);
        let retry = data(&bench, 7, 0, 19, &["0123456789"], false).unwrap();
        assert!(retry.duplicate);
        assert!(data(&bench, 7, 0, 25, &["x"], false).is_err());
    }

    assert!(!data(&bench, 7, 0, 20, &["x"], false).unwrap().duplicate);
}

#[test]
fn read_committed_returns_stable_records_and_aborted_transactions() {
    let mut bench = Bench::new(small());
    data(&bench, 1, 0, 0, &["a0", "a1"], true).unwrap();
    data(&bench, 2, 0, 0, &["b0"], true).unwrap();
    assert_eq!(
        (bench.log.last_stable_offset(), bench.log.high_watermark()),
        (0, 3)
    );

    end(&bench, 1, 1, EndTxn::Abort);
    assert_eq!(bench.log.last_stable_offset(), 2);
    end(&bench, 2, 1, EndTxn::Commit);
    assert_eq!(bench.log.last_stable_offset(), 5);

    data(&bench, 3, 0, 0, &["c0"], true).unwrap();
    assert_eq!(bench.log.last_stable_offset(), 5);

    for restart in [Bench::restart_cleanly, Bench::restart_after_kill] {
        let read = bench
            .log
            .read(&ReadOptions::new(0, 1000, ReadBound::LastStable))
            .unwrap();
        let aborted = vec![AbortedRange {
            producer_id: 1,
            first_offset: 0,
        }];
        assert_eq!(read.aborted, Some(aborted));

        let seen = read_from(&bench.log, 0, 1000, ReadBound::LastStable);
        assert_eq!(seen.last().unwrap().0, 4);

        restart(&mut bench);
        bench.log.raise_high_watermark(6);
        assert_eq!(bench.log.last_stable_offset(), 5);
        let open: Vec<i64> = bench
            .log
            .active_producers()
            .iter()
            .map(|p| p.current_txn_start_offset)
            .collect();
        assert_eq!(open, [-1, -1, 5]);
    }
}

#[test]
fn an_abort_in_a_later_segment_is_found_and_rebuilt() {
    let mut bench = Bench::new(small());
    data(&bench, 1, 0, 0, &["a0"], true).unwrap();
    for sequence in 0..30 {
        data(&bench, 9, 0, sequence, &["0123456789"], false).unwrap();
    }
    end(&bench, 1, 1, EndTxn::Abort);
    assert!(bench.log.segments().len() > 3);

    let aborted = |bench: &Bench| {
        bench
            .log
            .read(&ReadOptions::new(0, 100, ReadBound::LastStable))
            .unwrap()
            .aborted
            .unwrap()
    };
    let expected = [AbortedRange {
        producer_id: 1,
        first_offset: 0,
    }];
    assert_eq!(aborted(&bench), expected);

    let last = bench.log.segments().last().unwrap().base_offset();
    let index = bench.file(&format!("{last:020}.txnindex"));
    let before = std::fs::read(&index).unwrap();

    // Without producer snapshots and transaction indexes, recovery must read all segments, not only
    // the last one.
    bench.log.flush().unwrap();
    for base in bench.log.segments().iter().map(|s| s.base_offset()) {
        let _ = std::fs::remove_file(bench.file(&format!("{base:020}.snapshot")));
    }
    std::fs::remove_file(&index).unwrap();

    bench.restart_after_kill();
    assert_eq!(std::fs::read(&index).unwrap(), before);
    assert_eq!(aborted(&bench), expected);
}

#[test]
fn a_repeated_abort_marker_does_not_count_as_the_last_marker() {
    let bench = Bench::new(small());
    let abort_at = |time_ms| {
        let appended = end_txn(&bench.log, 1, 1, EndTxn::Abort, time_ms);
        committed(&bench.log, appended).unwrap();
    };
    data(&bench, 1, 0, 0, &["a"], true).unwrap();
    abort_at(2000);
    abort_at(4000);

    let last_marker_since = |time_ms| bench.log.last_marker_since(1, time_ms).unwrap();
    assert_eq!(last_marker_since(1500), Some(EndTxn::Abort));
    assert_eq!(last_marker_since(3000), None);
}

#[test]
fn fenced_producers_get_an_error() {
    let bench = Bench::new(small());
    data(&bench, 1, 3, 0, &["x"], true).unwrap();

    assert!(matches!(
        data(&bench, 1, 2, 1, &["x"], true),
        Err(AppendError::InvalidProducerEpoch(_))
    ));
    assert!(matches!(
        data(&bench, 1, 3, 1, &["x"], false),
        Err(AppendError::InvalidTxnState(_))
    ));

    end(&bench, 1, 4, EndTxn::Commit);
    data(&bench, 1, 4, 0, &["x"], true).unwrap();
}

#[test]
fn producers_with_old_timestamps_survive_a_restart() {
    let mut bench = Bench::new(LogConfig {
        producer_id_expiration_ms: 1,
        ..small()
    });
    let batch = || built(idempotent(1, 0, 0), -1, &["x"]);
    committed(&bench.log, produce(&bench.log, batch(), 0)).unwrap();

    for restart in [Bench::restart_after_kill, Bench::restart_cleanly] {
        restart(&mut bench);
        assert!(produce(&bench.log, batch(), 0).unwrap().duplicate);
    }
}

#[test]
fn silent_producers_are_forgotten() {
    let bench = Bench::new(small());
    data(&bench, 1, 0, 0, &["x"], false).unwrap();

    // By default, a producer expires after one day.
    assert_eq!(bench.log.expire_producers(1000 + 86_399_999), 0);
    assert_eq!(bench.log.expire_producers(1000 + 86_400_000), 1);
}

#[test]
fn truncating_a_marker_reopens_the_transaction() {
    let bench = Bench::new(small());
    data(&bench, 1, 0, 0, &["a0", "a1"], true).unwrap();
    end(&bench, 1, 1, EndTxn::Abort);
    data(&bench, 1, 1, 0, &["b0"], true).unwrap();

    bench.log.truncate_to(2).unwrap();
    let open: Vec<(i16, i64)> = bench
        .log
        .active_producers()
        .iter()
        .map(|producer| (producer.producer_epoch, producer.current_txn_start_offset))
        .collect();
    assert_eq!(open, [(0, 0)]);
    assert_eq!(bench.log.last_stable_offset(), 0);
    assert_eq!(bench.log.aborted_transactions(0, 100).unwrap(), []);

    end(&bench, 1, 1, EndTxn::Commit);
    assert_eq!(bench.log.last_stable_offset(), 3);
}

#[test]
fn transactions_remain_open_after_delete_records() {
    let mut bench = Bench::new(small());
    data(&bench, 1, 0, 0, &["a0", "a1"], true).unwrap();
    for sequence in 0..20 {
        data(&bench, 9, 0, sequence, &["0123456789"], false).unwrap();
    }

    bench.log.delete_records_before(10).unwrap();
    bench.log.apply_retention(2000).unwrap();
    // The open transaction starts below the log start offset, so the last stable offset stays at
    // the log start offset until the transaction ends.
    assert_eq!(bench.log.last_stable_offset(), 10);

    bench.restart_cleanly();
    bench.log.raise_high_watermark(22);
    assert_eq!(bench.log.last_stable_offset(), 10);

    end(&bench, 1, 1, EndTxn::Abort);
    assert_eq!(bench.log.last_stable_offset(), 23);
    let aborted = bench.log.aborted_transactions(10, 23).unwrap();
    assert_eq!(aborted.len(), 1);
}

#[test]
fn a_retry_is_recognized_after_its_batch_is_deleted() {
    let restart_after_truncation: fn(&mut Bench) = |bench| {
        let end_offset = bench.log.log_end_offset();
        bench.append(0, &["truncated"]);
        bench.log.truncate_to(end_offset).unwrap();
        bench.restart_cleanly();
    };

    // The log starts at the base offset of the active segment, inside it, or at its end.
    for log_start in 2..=4 {
        for restart in [
            Bench::restart_after_kill,
            Bench::restart_cleanly,
            restart_after_truncation,
        ] {
            let mut bench = Bench::new(LogConfig::default());
            data(&bench, 7, 0, 0, &["deleted"], false).unwrap();
            data(&bench, 8, 0, 0, &["open"], true).unwrap();
            bench.log.roll_now(0).unwrap();
            data(&bench, 9, 0, 0, &["active"], false).unwrap();
            bench.append(1000, &["other"]);
            bench.log.delete_records_before(log_start).unwrap();
            assert_eq!(bench.log.apply_retention(0).unwrap(), 1);
            end(&bench, 8, 1, EndTxn::Abort);
            bench.log.truncate_to(4).unwrap();

            restart(&mut bench);

            let retry = data(&bench, 7, 0, 0, &["deleted"], false).unwrap();
            assert!(retry.duplicate);
            assert!(data(&bench, 9, 0, 0, &["active"], false).unwrap().duplicate);

            // The open transaction has no records left.
            bench.append(1000, &["stable"]);
            assert_eq!(bench.log.last_stable_offset(), 5);
        }
    }
}

#[test]
fn producers_are_rebuilt_without_a_snapshot_if_the_log_starts_inside_a_segment() {
    let mut bench = Bench::new(LogConfig::default());
    data(&bench, 7, 0, 0, &["deleted"], false).unwrap();
    data(&bench, 8, 0, 0, &["kept"], false).unwrap();
    bench.log.delete_records_before(1).unwrap();
    bench.log.close().unwrap();
    std::fs::remove_file(bench.file("00000000000000000002.snapshot")).unwrap();

    bench.restart(Checkpointed {
        clean_shutdown: true,
        ..bench.known()
    });

    assert!(bench.log.damaged_ranges().is_empty());
    assert!(data(&bench, 8, 0, 0, &["kept"], false).unwrap().duplicate);
}

#[test]
fn a_full_truncation_removes_all_producers() {
    let mut bench = Bench::new(LogConfig::default());
    data(&bench, 7, 0, 0, &["diverged"], false).unwrap();
    bench.restart_cleanly();

    bench.log.truncate_fully_and_start_at(1).unwrap();

    assert!(bench.log.active_producers().is_empty());
}

#[test]
fn a_rewrite_after_a_deleted_offset_gap_leaves_no_transaction_open() {
    let mut bench = Bench::new(LogConfig::default());
    bench.log.truncate_fully_and_start_at(10).unwrap();
    data(&bench, 1, 0, 0, &["deleted"], true).unwrap();
    end(&bench, 1, 1, EndTxn::Commit);
    bench.log.delete_records_before(12).unwrap();

    // The repair of the first segment omits the marker.
    let mut rewrite = bench.log.rewrite(10..12, 0).unwrap();
    rewrite.copy(10..11, false).unwrap();
    rewrite.finish(false).unwrap();
    bench.append(1000, &["kept"]);

    // Recovery removes the snapshots, and writes none up to the log start offset.
    bench.restart(Checkpointed {
        recovery_point: 10,
        ..bench.known()
    });
    assert_eq!(bench.log.last_stable_offset(), 13);

    // The repair of the second segment replays the first one, and replaces the producer state.
    bench.log.record_skipped_damage();
    let mut rewrite = bench.log.rewrite(12..13, 0).unwrap();
    rewrite.copy(12..13, false).unwrap();
    rewrite.finish(false).unwrap();
    assert_eq!(bench.log.last_stable_offset(), 13);
}
