//! Tests that damage never becomes an ordinary offset gap, a shorter log, or a committed
//! transaction.

use super::damage::{mutate, read_up_to_damage, written};
use super::integrity::{batch_bytes, damaged_offsets, restart_with_damage};
use super::transactions::{data, end};
use super::*;
use crate::batch::control::EndTxn;

fn compacted() -> LogConfig {
    LogConfig {
        cleanup_compact: true,
        ..small()
    }
}

/// Returns a log with batches of two records at these offsets.
fn with_offsets(config: LogConfig, offsets: impl IntoIterator<Item = i64>) -> Bench {
    let bench = Bench::new(config);
    for offset in offsets {
        let batch = replicated(offset, 0, &["0123456789", "b"]);
        bench.log.append_as_follower(&batch, 0, 0).unwrap();
    }
    bench.log.raise_high_watermark(i64::MAX);
    bench
}

/// Copies a log as a follower does. Returns the offsets of the copy, and whether a read has
/// reported damage.
fn copy(log: &Log, max_bytes: usize) -> (Vec<i64>, bool) {
    let copy = Bench::new(LogConfig::default());
    let is_damaged = loop {
        let options = ReadOptions {
            verify: true,
            ..ReadOptions::new(copy.log.log_end_offset(), max_bytes, ReadBound::LogEnd)
        };
        let slice = match log.read(&options) {
            Err(ReadError::Corrupt { .. }) => break true,
            read => read.unwrap().slice,
        };
        let Some(slice) = slice else { break false };

        let bytes = bytes_of(&slice);
        copy.log.append_as_follower(&bytes, 0, 0).unwrap();
    };

    let records = read_from(&copy.log, 0, 1000, ReadBound::LogEnd);
    let offsets = records.into_iter().map(|(offset, _)| offset).collect();
    (offsets, is_damaged)
}

#[test]
fn a_misplaced_write_at_the_start_of_a_segment_is_not_an_offset_gap() {
    let (bench, bases) = written();
    mutate(&bench, bases[1], |bytes| {
        let size = batch_bytes(bytes);
        bytes.copy_within(3 * size..4 * size + 65, 0);
        bytes[2 * size..5 * size].fill(0);
    });

    bench.log.rescan(bases[1]).unwrap();
    assert_eq!(bench.log.first_damaged_offset(), Some(bases[1]));
}

#[test]
fn a_misplaced_copy_does_not_hide_the_last_batch() {
    let mut bench = with_offsets(LogConfig::default(), (0..16).step_by(2));
    mutate(&bench, 0, |bytes| {
        let size = batch_bytes(bytes);
        bytes[..6 * size].fill(0);
        let copy = [4, 5, 6]
            .map(|index| replicated(2 * index, 0, &["0123456789", "b"]))
            .concat();
        bytes[10..10 + copy.len()].copy_from_slice(&copy);
    });

    bench.log = open(bench.dir.path(), &bench.config, Checkpointed::NOTHING);
    assert_eq!(bench.log.log_end_offset(), 16);
}

#[test]
fn a_copy_stops_at_damage_in_any_field_of_any_batch() {
    // The bytes of the base offset, the length, the magic byte, the checksum and a record.
    for byte in [0, 6, 7, 8, 11, 16, 18, 70] {
        // The first, a middle and the last batch of a completed segment, and the last batch of the
        // log.
        for (segment, index) in [(1, 0), (1, 2), (1, 5), (4, 5)] {
            for (restarts, max_bytes) in [(false, 1), (false, 1000), (true, 200)] {
                let (mut bench, bases) = written();
                let flip = |bytes: &mut Vec<u8>| {
                    let at = index * batch_bytes(bytes) + byte;
                    bytes[at] ^= 4;
                };
                if restarts {
                    restart_with_damage(&mut bench, bases[segment], "log", flip);
                } else {
                    mutate(&bench, bases[segment], flip);
                }

                let damaged = bases[segment] + 2 * index as i64;
                let case = format!("byte {byte} at offset {damaged}, restart: {restarts}");
                assert_eq!(
                    copy(&bench.log, max_bytes),
                    ((0..damaged).collect(), true),
                    "{case}"
                );
                assert_eq!(bench.log.first_damaged_offset(), Some(damaged), "{case}");
                assert_eq!(bench.log.log_end_offset(), 60, "{case}");
            }
        }
    }
}

#[test]
fn a_read_from_a_compacted_offset_does_not_skip_the_damaged_start_of_the_next_segment() {
    let mut bench = with_offsets(compacted(), (0..14).map(|index| index * 2));
    let second = bench.log.segments()[1].base_offset();

    bench.log.close().unwrap();
    mutate(&bench, second, |bytes| bytes[70] ^= 1);
    // The result of a compaction that has removed all batches but the first.
    mutate(&bench, 0, |bytes| bytes.truncate(batch_bytes(bytes)));
    bench.restart(Checkpointed::NOTHING);

    assert_eq!(copy(&bench.log, 1000), (vec![0, 1], true));
}

#[test]
fn a_misplaced_copy_below_the_recovery_point_is_damage() {
    for (cleanup_compact, max_bytes) in [(false, 1), (false, 2000), (true, 2000)] {
        let config = LogConfig {
            cleanup_compact,
            ..LogConfig::default()
        };
        let mut bench = with_offsets(config, (0..100).map(|index| index * 2));
        restart_with_damage(&mut bench, 0, "log", |bytes| {
            let size = batch_bytes(bytes);
            bytes.copy_within(20 * size..23 * size + 40, 2 * size);
        });

        for _ in 0..2 {
            assert_eq!(copy(&bench.log, max_bytes), (vec![0, 1, 2, 3], true));
            assert_eq!(damaged_offsets(&bench.log), [(4, 12)]);
            bench.restart_cleanly();
        }
    }
}

#[test]
fn offset_gaps_of_a_formerly_compacted_topic_are_copied() {
    let mut bench = with_offsets(small(), (0..20).map(|index| index * 3));
    bench.restart_cleanly();
    let (offsets, is_damaged) = copy(&bench.log, 200);
    assert_eq!((offsets.len(), is_damaged), (40, false));
}

#[test]
fn a_follower_appends_nothing_of_a_response_whose_offsets_are_out_of_order() {
    let bench = Bench::new(small());
    let response = [0, 9, 2]
        .map(|offset| replicated(offset, 0, &["a"]))
        .concat();
    let appended = bench.log.append_as_follower(&response, 0, 0);
    assert!(matches!(appended, Err(AppendError::Malformed(_))));
    assert_eq!(bench.log.log_end_offset(), 0);
}

#[test]
fn a_consumer_finds_a_header_that_is_damaged_while_the_process_runs() {
    let (bench, bases) = written();
    // Byte 16 is the magic byte.
    mutate(&bench, bases[1], |bytes| bytes[16] = 9);
    assert_eq!(read_up_to_damage(&bench.log, 0), bases[1]);
}

#[test]
fn a_damaged_last_batch_keeps_its_offsets_after_a_clean_shutdown() {
    let (mut bench, bases) = written();
    let last = *bases.last().unwrap();
    restart_with_damage(&mut bench, last, "log", |bytes| {
        bytes.truncate(bytes.len() - 10)
    });

    assert_eq!(bench.append(99, &["new"]).first_offset, 60);
    for restart in [Bench::restart_cleanly, Bench::restart_after_kill] {
        restart(&mut bench);
        assert_eq!(damaged_offsets(&bench.log), [(58, 60)]);
        assert_eq!(
            read_from(&bench.log, 60, 100, ReadBound::LogEnd),
            [(60, "new".to_owned())]
        );
    }
}

#[test]
fn the_lost_end_of_a_compacted_segment_is_known_until_it_is_truncated() {
    let mut bench = with_offsets(compacted(), (0..20).map(|index| index * 2));
    let second = bench.log.segments()[1].base_offset();
    mutate(&bench, 0, |bytes| bytes.truncate(bytes.len() - 10));
    bench.restart(Checkpointed::NOTHING);

    for restart in [Bench::restart_after_kill, Bench::restart_cleanly] {
        restart(&mut bench);
        assert_eq!(damaged_offsets(&bench.log), [(second - 2, second)]);
    }

    bench.log.truncate_to(second - 2).unwrap();
    assert!(!bench.file("damaged-segments").exists());
}

#[test]
fn a_mark_does_not_apply_to_a_segment_that_apache_kafka_has_replaced() {
    let mut bench = with_offsets(compacted(), (0..20).map(|index| index * 2));
    let path = bench.file("00000000000000000000.log");
    let intact = std::fs::read(&path).unwrap();

    mutate(&bench, 0, |bytes| bytes.truncate(bytes.len() - 10));
    bench.restart(Checkpointed::NOTHING);
    bench.log.close().unwrap();

    // Compaction has removed the last offset of this segment.
    std::fs::write(&path, intact).unwrap();
    bench.restart(Checkpointed::NOTHING);

    assert_eq!(damaged_offsets(&bench.log), []);
}

#[test]
fn a_search_by_timestamp_does_not_skip_a_damaged_batch() {
    let (mut bench, _) = written();
    restart_with_damage(&mut bench, 0, "log", |bytes| {
        let at = 2 * batch_bytes(bytes) + 70;
        bytes[at] ^= 1;
    });
    assert_eq!(read_up_to_damage(&bench.log, 0), 4);

    let offset_at = |timestamp| {
        bench
            .log
            .offset_for_timestamp(timestamp, Blocking::Allowed)
            .unwrap()
            .unwrap()
            .offset
    };
    // The damaged batch may have the same timestamp as the next one.
    assert_eq!([1, 2, 3, 4].map(offset_at), [2, 4, 4, 8]);
}

/// Returns a log with a plain record, an aborted and a committed transaction, and the position of
/// the abort marker.
fn with_transactions() -> (Bench, usize) {
    let bench = Bench::new(LogConfig::default());
    bench.append(1, &["plain"]);
    data(&bench, 1, 0, 0, &["aborted"], true).unwrap();
    let marker = usize::try_from(bench.log.size_bytes()).unwrap();
    end(&bench, 1, 1, EndTxn::Abort);
    data(&bench, 1, 1, 0, &["committed"], true).unwrap();
    end(&bench, 1, 2, EndTxn::Commit);
    (bench, marker)
}

#[test]
fn a_transaction_stays_aborted_if_its_marker_is_damaged() {
    let (mut bench, marker) = with_transactions();
    let aborted = bench.log.aborted_transactions(0, 5).unwrap();
    assert_eq!(aborted.len(), 1);

    mutate(&bench, 0, |bytes| bytes[marker + 30] ^= 1);
    bench.restart_after_kill();
    assert_eq!(bench.log.aborted_transactions(0, 5).unwrap(), aborted);
}

#[test]
fn a_transaction_is_unreadable_if_its_marker_and_its_index_entry_are_lost() {
    let (mut bench, marker) = with_transactions();
    mutate(&bench, 0, |bytes| bytes[marker + 30] ^= 1);
    std::fs::remove_file(bench.file(&format!("{:020}.txnindex", 0))).unwrap();

    for restart in [Bench::restart_after_kill, Bench::restart_cleanly] {
        restart(&mut bench);
        let read = |offset, bound| bench.log.read(&ReadOptions::new(offset, 1000, bound));
        let plain_bytes = batch_of(1, &["plain"]).size_bytes();
        assert_eq!(
            read(0, ReadBound::LastStable).unwrap().records_bytes(),
            plain_bytes
        );
        assert!(matches!(
            read(1, ReadBound::LastStable),
            Err(ReadError::Corrupt { .. })
        ));
        assert_eq!(read(1, ReadBound::HighWatermark).unwrap().first_offset, 1);
        assert!(read(3, ReadBound::LastStable).unwrap().slice.is_some());
    }
}

#[test]
fn a_damaged_marker_does_not_reopen_its_transaction_after_a_clean_shutdown() {
    let mut bench = Bench::new(small());
    for timestamp in 0..10 {
        bench.append(timestamp, &["0123456789"]);
    }

    data(&bench, 1, 0, 0, &["aborted"], true).unwrap();
    end(&bench, 1, 1, EndTxn::Abort);
    let segment = Arc::clone(&bench.log.segments()[1]);
    let marker = 11;
    let marker_end = usize::try_from(segment.size_bytes()).unwrap();
    bench.append(10, &["later"]);

    restart_with_damage(&mut bench, segment.base_offset(), "log", |bytes| {
        bytes[marker_end - 1] ^= 1
    });
    assert_eq!(read_up_to_damage(&bench.log, 0), marker);

    bench.restart_cleanly();
    assert_eq!(bench.log.last_stable_offset(), 13);
    assert_eq!(bench.log.aborted_transactions(0, 13).unwrap().len(), 1);
}
