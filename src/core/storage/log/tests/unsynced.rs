//! Tests of the only replica of a partition after a power failure.

use super::damage::{mutate, written};
use super::transactions::{data, end};
use super::*;
use crate::batch::control::EndTxn;

/// Restarts the log as the only replica of its partition, which drops unsynced damage.
fn restart_alone(bench: &mut Bench, known: Checkpointed) {
    bench.restart(known);
    bench
        .log
        .drop_unsynced_damage(known.high_watermark, 1000)
        .unwrap();
}

/// Zeroes the batch that has this position in its segment.
fn zero_batch(bench: &Bench, base: i64, index: usize) {
    mutate(bench, base, |bytes| {
        let size_at = |position: usize| {
            batch::BatchHeader::parse(&bytes[position..])
                .unwrap()
                .size_bytes()
        };

        let mut start = 0;
        for _ in 0..index {
            start += size_at(start);
        }
        let end = start + size_at(start);

        bytes[start..end].fill(0);
    });
}

/// Returns the first offsets of the aborted transactions, after checking that none is open.
fn aborted(log: &Log) -> Vec<i64> {
    log.raise_high_watermark(log.log_end_offset());
    assert_eq!(log.last_stable_offset(), log.log_end_offset());

    log.segments()
        .iter()
        .flat_map(|segment| segment.txn_index().entries().unwrap())
        .map(|txn| txn.first_offset)
        .collect()
}

#[test]
fn the_log_is_truncated_at_a_hole_and_the_quarantine_keeps_the_rest() {
    let (mut bench, bases) = written();
    zero_batch(&bench, bases[2], 1);

    restart_alone(&mut bench, synced_to(bases[2]));

    let hole = bases[2] + 2;
    assert_eq!(
        (bench.log.log_end_offset(), bench.log.damaged_ranges().len()),
        (hole, 0)
    );
    assert_eq!(bench.log.disk().quarantined_files().len(), bases.len() - 2);

    bench.append(99, &["next"]);
    bench.restart_cleanly();
    assert_eq!(
        read_from(&bench.log, 0, 500, ReadBound::LogEnd).len() as i64,
        hole + 1
    );
}

/// A disk that has room only for small files.
struct AlmostFull;

impl crate::disk::Faults for AlmostFull {
    fn before(&self, _: crate::disk::DiskOp, _: &Path) -> std::io::Result<()> {
        Ok(())
    }

    fn free_and_total_bytes(&self) -> Option<(u64, u64)> {
        Some((0, 1 << 30))
    }
}

#[test]
fn the_log_is_truncated_at_a_hole_if_the_disk_has_no_room_for_a_copy() {
    let (bench, bases) = written();
    zero_batch(&bench, bases[2], 1);
    let disk = crate::disk::Disk::with_faults(bench.dir.path(), Arc::new(AlmostFull));
    let log = try_open(disk, &bench.config, synced_to(bases[2])).unwrap();

    log.drop_unsynced_damage(0, 1000).unwrap();

    assert_eq!(log.log_end_offset(), bases[2] + 2);
    assert!(log.damaged_ranges().is_empty());
    // The later segments need no space.
    assert_eq!(log.disk().quarantined_files().len(), bases.len() - 3);
}

#[test]
fn a_hole_below_the_log_start_offset_truncates_nothing() {
    let (mut bench, _) = written();
    zero_batch(&bench, 0, 1);
    bench.restart(Checkpointed::NOTHING);
    bench.log.offsets.raise_local_start(4);

    bench.log.drop_unsynced_damage(0, 1000).unwrap();

    assert_eq!(bench.log.log_end_offset(), 60);
}

#[test]
fn only_the_damage_that_recovery_has_found_counts_as_unsynced() {
    let (mut bench, _) = written();
    zero_batch(&bench, 0, 1);
    bench.restart(Checkpointed::NOTHING);
    assert_eq!(
        [0, 2, 4].map(|offset| bench.log.was_unsynced(offset)),
        [false, true, false]
    );

    // The range is repaired, and then damaged again.
    let damaged = bench.log.damaged_ranges().to_vec();
    bench.log.set_damaged_ranges(Vec::new());
    bench.log.set_damaged_ranges(damaged);

    assert!(!bench.log.was_unsynced(2));
}

#[test]
fn synced_records_are_not_dropped() {
    // With `flush.messages=1`, the high watermark covers only synced records.
    for (flush_messages, recovery_point) in [(i64::MAX, 4), (1, 0)] {
        let (mut bench, _) = written();
        zero_batch(&bench, 0, 1);
        bench.config = Arc::new(LogConfig {
            flush_messages,
            ..small()
        });

        restart_alone(
            &mut bench,
            Checkpointed {
                high_watermark: 4,
                ..synced_to(recovery_point)
            },
        );

        assert_eq!(
            (bench.log.log_end_offset(), bench.log.damaged_ranges().len()),
            (60, 1)
        );
    }
}

#[test]
fn the_segments_after_an_empty_one_are_kept() {
    let (mut bench, bases) = written();
    mutate(&bench, bases[2], Vec::clear);

    restart_alone(&mut bench, synced_to(bases[1]));

    for _ in 0..2 {
        let read = read_from(&bench.log, 0, 500, ReadBound::LogEnd);
        assert_eq!(read.len() as i64, 60 - (bases[3] - bases[2]));
        bench.restart_cleanly();
    }
}

#[test]
fn a_copy_whose_checkpoints_are_ahead_of_its_segments_is_readable() {
    let (mut bench, _) = written();
    bench.log.flush().unwrap();

    restart_alone(
        &mut bench,
        Checkpointed {
            high_watermark: 70,
            ..synced_to(69)
        },
    );

    bench.append(99, &["next"]);
    assert_eq!(read_from(&bench.log, 0, 500, ReadBound::LogEnd).len(), 61);
}

#[test]
fn a_transaction_whose_marker_is_dropped_is_aborted() {
    for kind in [EndTxn::Abort, EndTxn::Commit] {
        let mut bench = Bench::new(LogConfig::default());
        data(&bench, 7, 0, 0, &["first"], true).unwrap();
        end(&bench, 7, 1, kind);
        data(&bench, 7, 1, 0, &["second"], true).unwrap();
        end(&bench, 7, 2, EndTxn::Commit);
        zero_batch(&bench, 0, 1);

        restart_alone(&mut bench, Checkpointed::NOTHING);

        assert_eq!(aborted(&bench.log), [0]);

        data(&bench, 7, 2, 0, &["third"], true).unwrap();
        end(&bench, 7, 3, EndTxn::Commit);
        assert_eq!(aborted(&bench.log), [0]);
    }
}

#[test]
fn a_torn_tail_aborts_a_transaction_only_if_it_was_acknowledged() {
    for (high_watermark, last_stable_offset) in [(1, 0), (2, 2)] {
        let mut bench = Bench::new(LogConfig::default());
        data(&bench, 7, 0, 0, &["open"], true).unwrap();
        bench.append(0, &["torn"]);
        mutate(&bench, 0, |bytes| bytes.truncate(bytes.len() - 1));

        restart_alone(
            &mut bench,
            Checkpointed {
                high_watermark,
                ..Checkpointed::NOTHING
            },
        );

        bench.log.raise_high_watermark(bench.log.log_end_offset());
        assert_eq!(bench.log.last_stable_offset(), last_stable_offset);
    }
}

#[test]
fn a_hole_aborts_no_transaction_if_each_batch_is_synced() {
    let mut bench = Bench::new(LogConfig::default());
    data(&bench, 7, 0, 0, &["open"], true).unwrap();
    for value in ["lost", "unacknowledged", "unacknowledged"] {
        bench.append(0, &[value]);
    }
    zero_batch(&bench, 0, 1);
    bench.config = Arc::new(LogConfig {
        flush_messages: 1,
        ..LogConfig::default()
    });

    restart_alone(&mut bench, Checkpointed::NOTHING);

    bench.log.raise_high_watermark(bench.log.log_end_offset());
    assert_eq!(
        (bench.log.last_stable_offset(), bench.log.log_end_offset()),
        (0, 1)
    );
}

#[test]
fn a_hole_stays_unsynced_across_restarts_but_later_damage_does_not() {
    for restart in [Bench::restart_cleanly, Bench::restart_after_kill] {
        let (mut bench, bases) = written();
        zero_batch(&bench, 0, 1);
        bench.restart(Checkpointed::NOTHING);
        bench.log.flush().unwrap();
        zero_batch(&bench, bases[2], 1);
        bench.log.rescan(bases[2]).unwrap();

        for _ in 0..2 {
            restart(&mut bench);

            assert_eq!(bench.log.damaged_ranges().len(), 2);
            assert!(bench.log.was_unsynced(2));
            assert!(!bench.log.was_unsynced(bases[2] + 2));
        }

        // The records after the hole are synced by now.
        bench.log.drop_unsynced_damage(0, 1000).unwrap();
        assert_eq!(bench.log.log_end_offset(), 60);
    }
}

#[test]
fn a_hole_that_grows_into_synced_records_is_not_unsynced() {
    let mut bench = Bench::new(LogConfig::default());
    for _ in 0..6 {
        bench.append(0, &["value"]);
    }
    let zero = |bench: &Bench, index: usize| {
        mutate(bench, 0, |bytes| {
            let size = bytes.len() / 6;
            bytes[index * size..(index + 1) * size].fill(0);
        });
    };

    zero(&bench, 1);
    bench.restart(Checkpointed::NOTHING);
    bench.restart_cleanly();

    zero(&bench, 2);
    bench.restart_cleanly();

    assert!(!bench.log.was_unsynced(1));
}

/// Returns a log with three batches of one record, after a start with checkpoints that are ahead of
/// it. `change` receives the segment and the position of its last batch.
fn restored_copy(change: impl Fn(&mut Vec<u8>, usize)) -> Bench {
    let mut bench = Bench::new(LogConfig::default());
    for _ in 0..3 {
        bench.append(0, &["a value that is longer than the removed bytes"]);
    }

    bench.log.flush().unwrap();
    mutate(&bench, 0, |bytes| {
        let last = bytes.len() / 3 * 2;
        change(bytes, last);
    });

    bench.restart(Checkpointed {
        high_watermark: 10,
        ..synced_to(9)
    });
    bench
}

#[test]
fn a_copy_that_ends_inside_a_batch_is_readable() {
    for kept_bytes in [5, 30, 70] {
        let bench = restored_copy(|bytes, last| bytes.truncate(last + kept_bytes));
        assert!(bench.log.was_unsynced(2));

        bench.log.drop_unsynced_damage(10, 1000).unwrap();

        assert!(!bench.log.disk().quarantined_files().is_empty());
        bench.append(99, &["next"]);
        assert_eq!(read_from(&bench.log, 0, 500, ReadBound::LogEnd).len(), 3);
    }
}

#[test]
fn a_synced_last_batch_with_a_flipped_bit_is_not_dropped() {
    // A byte of the length, which then exceeds the file, and one of the record.
    for byte in [10, 70] {
        let bench = restored_copy(|bytes, last| bytes[last + byte] ^= 1);

        bench.log.drop_unsynced_damage(10, 1000).unwrap();

        assert!(!bench.log.was_unsynced(2));
        assert_eq!(bench.log.damaged_ranges().len(), 1);
    }
}

#[test]
fn a_crash_does_not_turn_a_known_loss_of_synced_records_into_an_unsynced_one() {
    for partial_bytes in [10, 0] {
        let mut bench = Bench::new(LogConfig::default());
        for _ in 0..3 {
            bench.append(0, &["value"]);
        }
        bench.log.close().unwrap();

        mutate(&bench, 0, |bytes| {
            bytes.truncate(bytes.len() / 3 * 2 + partial_bytes)
        });
        bench.restart(Checkpointed {
            clean_shutdown: true,
            ..bench.known()
        });

        let known = bench.known();
        restart_alone(&mut bench, known);

        assert_eq!(bench.log.damaged_ranges().len(), 1);
        assert!(!bench.log.was_unsynced(2));
    }
}
