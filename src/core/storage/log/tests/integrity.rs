//! Tests of damage in segments that startup does not read.

use super::damage::{read_up_to_damage, written};
use super::*;
use crate::batch::BatchHeader;
use crate::time_index;

/// Closes the log cleanly, changes one of its files, and opens the log again.
pub(super) fn restart_with_damage(
    bench: &mut Bench,
    base: i64,
    suffix: &str,
    change: impl FnOnce(&mut Vec<u8>),
) {
    bench.log.close().unwrap();
    change_file(&bench.file(&format!("{base:020}.{suffix}")), change);

    let known = Checkpointed {
        clean_shutdown: true,
        ..bench.known()
    };
    bench.restart(known);
}

/// Size of the batches of [`written`].
pub(super) fn batch_bytes(segment: &[u8]) -> usize {
    BatchHeader::parse(segment).unwrap().size_bytes()
}

pub(super) fn damaged_offsets(log: &Log) -> Vec<(i64, i64)> {
    let damaged_ranges = log.damaged_ranges();
    damaged_ranges
        .iter()
        .map(|range| (range.first_offset, range.next_offset))
        .collect()
}

#[test]
fn damaged_batches_below_the_recovery_point_are_not_served() {
    // The bytes of the base offset, the length, the magic byte, the checksum and a record.
    for byte in [0, 6, 7, 8, 11, 16, 18, 70] {
        let (mut bench, bases) = written();
        restart_with_damage(&mut bench, bases[1], "log", |bytes| {
            let at = 2 * batch_bytes(bytes) + byte;
            bytes[at] ^= 2;
        });

        let damaged = bases[1] + 4;
        assert_eq!(read_up_to_damage(&bench.log, 0), damaged, "byte {byte}");
        assert_eq!(damaged_offsets(&bench.log), [(damaged, damaged + 2)]);
        let later = read_from(&bench.log, damaged + 2, 300, ReadBound::LogEnd);
        assert_eq!(later.len() as i64, 60 - (damaged + 2));
    }
}

#[cfg(target_os = "linux")]
#[test]
fn retention_removes_an_expired_segment_with_a_bad_sector() {
    let (mut bench, bases) = written();
    restart_with_damage(&mut bench, bases[1], "log", |_| {});
    bench.log.release();

    // No process has memory at the lowest addresses, so each read fails with EIO.
    let path = bench.file(&format!("{:020}.log", bases[1]));
    std::fs::remove_file(&path).unwrap();
    std::os::unix::fs::symlink("/proc/self/mem", &path).unwrap();

    bench.log.raise_high_watermark(i64::MAX);
    bench.log.apply_retention(i64::MAX).unwrap();
    assert_eq!(bench.log.log_start_offset(), 60);
}

#[test]
fn a_lookup_by_timestamp_does_not_skip_damage() {
    let mut bench = Bench::new(small());
    for _ in 0..30 {
        bench.append(1000, &["0123456789", "b"]);
    }
    let bases = [0, 1].map(|index| bench.log.segments()[index].base_offset());
    for base in bases {
        restart_with_damage(&mut bench, base, "log", |bytes| bytes.fill(0));
        bench.log.rescan(base).unwrap();
    }

    for timestamp in [999, 1000] {
        let found = bench.log.offset_for_timestamp(timestamp, Blocking::Allowed);
        assert_eq!(found.unwrap().unwrap().offset, 0, "{timestamp}");
    }
}

#[test]
fn the_lost_end_of_a_segment_is_an_error_until_it_is_truncated() {
    for partial_bytes in [0, 30] {
        let (mut bench, bases) = written();
        restart_with_damage(&mut bench, bases[1], "log", |bytes| {
            bytes.truncate(2 * batch_bytes(bytes) + partial_bytes)
        });

        assert_eq!(read_up_to_damage(&bench.log, 0), bases[1] + 4);
        assert_eq!(damaged_offsets(&bench.log), [(bases[1] + 4, bases[2])]);

        bench.log.truncate_to(bases[1] + 4).unwrap();
        bench.append(99, &["x"]);
        let all = read_from(&bench.log, 0, 1000, ReadBound::LogEnd);
        assert_eq!(all.last(), Some(&(bases[1] + 4, "x".to_owned())));
    }
}

#[test]
fn the_lost_end_before_the_last_segment_is_known_after_a_clean_restart() {
    let (mut bench, bases) = written();
    let [.., before, last] = bases[..] else {
        panic!()
    };

    restart_with_damage(&mut bench, before, "log", |bytes| {
        bytes.truncate(bytes.len() - 10)
    });
    assert_eq!(read_up_to_damage(&bench.log, 0), last - 2);

    bench.restart_cleanly();
    assert_eq!(damaged_offsets(&bench.log), [(last - 2, last)]);
}

#[test]
fn a_damaged_offset_in_the_last_batch_does_not_move_the_log_end() {
    let (mut bench, bases) = written();
    restart_with_damage(&mut bench, *bases.last().unwrap(), "log", |bytes| {
        let last = bytes.len() - batch_bytes(bytes);
        bytes[last + 5] ^= 1;
    });

    assert_eq!(bench.log.log_end_offset(), 60);
    assert_eq!(damaged_offsets(&bench.log), [(58, 60)]);
}

#[test]
fn damaged_offset_index_entries_hide_no_records() {
    let changes: [fn(&mut Vec<u8>); 3] = [
        |index| index[3] = 1,
        |index| index[7] += 1,
        |index| index[5] = 1,
    ];

    for change in changes {
        let (mut bench, bases) = written();
        let path = bench.file(&format!("{:020}.index", bases[1]));
        let intact = std::fs::read(&path).unwrap();
        restart_with_damage(&mut bench, bases[1], "index", change);

        for offset in (bases[1]..bases[2]).rev() {
            let records = read_from(&bench.log, offset, 100, ReadBound::LastStable);
            assert_eq!(records.len() as i64, 60 - offset);
        }

        let [(offsets, Some(_))] = &bench.log.segments_to_repair()[..] else {
            panic!()
        };
        let mut rewrite = bench.log.rewrite(offsets.clone(), 0).unwrap();
        rewrite.copy(offsets.clone(), false).unwrap();
        rewrite.finish(false).unwrap();
        assert_eq!(std::fs::read(&path).unwrap(), intact);
    }
}

#[test]
fn indexes_that_are_truncated_while_they_are_mapped_are_rebuilt() {
    for suffix in ["index", "timeindex"] {
        let (bench, bases) = written();
        let look_up = || {
            let records = read_from(&bench.log, bases[2] - 1, 100, ReadBound::LastStable);
            let by_time = (0..30).map(|ms| {
                bench
                    .log
                    .offset_for_timestamp(ms, Blocking::Allowed)
                    .unwrap()
            });
            (records, by_time.collect::<Vec<_>>())
        };

        let intact = look_up();
        std::fs::write(bench.file(&format!("{:020}.{suffix}", bases[1])), []).unwrap();
        assert_eq!(look_up(), intact);
        assert_eq!(bench.log.segments_to_repair().len(), 1, "{suffix}");
    }
}

#[test]
fn a_damaged_time_index_does_not_expire_its_segment() {
    let changes: [fn(&mut Vec<u8>); 2] = [|index| index.fill(0), |index| index.truncate(12)];
    for change in changes {
        let mut bench = Bench::new(LogConfig {
            retention_ms: 100,
            ..small()
        });
        for second in 1..=20 {
            bench.append(second * 1000, &["0123456789", "b"]);
        }

        let newest_ms = bench.log.segments()[0]
            .newest_ms(Blocking::Allowed)
            .unwrap();
        restart_with_damage(&mut bench, 0, "timeindex", change);

        assert_eq!(bench.log.apply_retention(newest_ms + 100).unwrap(), 0);
        assert_eq!(bench.log.apply_retention(newest_ms + 101).unwrap(), 1);
    }
}

/// Cuts a time index at each length, and changes each of its bytes. The log then continues.
#[test]
fn a_damaged_time_index_makes_no_search_skip_a_record() {
    const BATCHES: i64 = 6;
    let index_bytes = (BATCHES as usize - 1) * time_index::ENTRY_BYTES;
    let timestamp_of = |offset: i64| (offset + 1) * 1000;

    let check = |change: &dyn Fn(&mut Vec<u8>)| {
        let mut bench = Bench::new(LogConfig {
            index_interval_bytes: 1,
            ..LogConfig::default()
        });
        for offset in 0..BATCHES {
            bench.append(timestamp_of(offset), &["before"]);
        }
        restart_with_damage(&mut bench, 0, "timeindex", change);

        let end_offset = 2 * BATCHES;
        for offset in BATCHES..end_offset {
            bench.append(timestamp_of(offset), &["after"]);
        }
        for offset in 0..end_offset {
            let found = bench
                .log
                .offset_for_timestamp(timestamp_of(offset), Blocking::Allowed);
            assert_eq!(found.unwrap().map(|found| found.offset), Some(offset));
        }
    };

    for position in 0..index_bytes {
        check(&|index| index.truncate(position));
        check(&|index| index[position] ^= 4);
    }
}

#[test]
fn a_damaged_batch_does_not_expire_its_segment() {
    let mut bench = Bench::new(LogConfig {
        retention_ms: 3_600_000,
        segment_ms: i64::MAX,
        index_interval_bytes: 1,
        ..LogConfig::default()
    });

    // Only the last batch is new. Its timestamp is the time of its write.
    for timestamp_ms in [1000, 2000] {
        bench.append(timestamp_ms, &["old"]);
    }
    let now_ms = bench.log.segments()[0].modified_ms().unwrap();
    bench.append(now_ms, &["new"]);
    bench.log.roll_now(0).unwrap();
    assert_eq!(bench.log.segments().len(), 2);

    restart_with_damage(&mut bench, 0, "timeindex", |index| index.truncate(12));
    restart_with_damage(&mut bench, 0, "log", |log| *log.last_mut().unwrap() ^= 1);
    assert_eq!(bench.log.apply_retention(now_ms).unwrap(), 0);

    // This start rebuilds the time index from the intact batches.
    restart_with_damage(&mut bench, 0, "log", |_| {});
    assert_eq!(bench.log.apply_retention(now_ms).unwrap(), 0);
    assert_eq!(bench.log.apply_retention(now_ms + 86_400_000).unwrap(), 1);
}

/// Returns one segment with 30 batches and many index entries, after a clean restart.
fn restarted_single_segment() -> Bench {
    let mut bench = Bench::new(LogConfig {
        index_interval_bytes: 100,
        ..LogConfig::default()
    });
    for timestamp in 0..30 {
        bench.append(timestamp, &["0123456789", "b"]);
    }
    bench.restart_cleanly();
    bench
}

/// Returns a message of magic 0 with a null key and a null value.
pub(super) fn legacy_message(offset: i64) -> Vec<u8> {
    message(0, 0, offset, None, None)
}

#[test]
fn an_index_entry_may_be_below_the_offset_of_a_legacy_message() {
    let (mut bench, _) = written();
    restart_with_damage(&mut bench, 0, "log", |bytes| {
        *bytes = [4, 9].map(legacy_message).concat()
    });

    let entry = crate::offset_index::OffsetPosition {
        offset: 5,
        position: 26,
    };
    assert!(
        bench.log.segments()[0]
            .is_valid_entry(entry, Blocking::Allowed)
            .unwrap()
    );
}

#[test]
fn a_removed_segment_is_not_searched_for_damage() {
    let (mut bench, bases) = written();
    bench.restart_cleanly();
    let removed = Arc::clone(&bench.log.segments()[2]);

    bench.log.truncate_to(bases[1] + 2).unwrap();
    assert_eq!(bench.log.extent_of(&removed), None);
    let scope = crate::log::integrity::Scope::Unchecked;
    bench.log.record_damaged_ranges(&removed, scope).unwrap();
    assert!(bench.log.damaged_ranges().is_empty());
}

#[test]
fn legacy_messages_after_damage_are_not_truncated() {
    let (mut bench, bases) = written();
    let mut messages: Vec<u8> = (0..bases[1]).flat_map(legacy_message).collect();
    // Damage the length of the second message. Each message has 26 bytes.
    messages[26 + 11] ^= 1;
    restart_with_damage(&mut bench, 0, "log", |bytes| bytes.clone_from(&messages));

    assert!(
        bench
            .log
            .read(&ReadOptions::new(1, 300, ReadBound::LogEnd))
            .is_err()
    );

    for _ in 0..2 {
        bench.restart_cleanly();
        assert_eq!(damaged_offsets(&bench.log), [(1, bases[1])]);
        assert_eq!(
            std::fs::read(bench.file(&format!("{:020}.log", 0))).unwrap(),
            messages
        );
    }
}

#[test]
fn the_last_batch_survives_damage_in_the_previous_one() {
    let mut bench = restarted_single_segment();
    restart_with_damage(&mut bench, 0, "log", |bytes| {
        let at = 28 * batch_bytes(bytes) + 70;
        bytes[at] ^= 1;
    });

    assert_eq!(read_up_to_damage(&bench.log, 0), 56);

    for restart in [Bench::restart_cleanly, Bench::restart_after_kill] {
        restart(&mut bench);
        assert_eq!(damaged_offsets(&bench.log), [(56, 58)]);
        assert_eq!(read_from(&bench.log, 58, 300, ReadBound::LogEnd).len(), 2);
    }
}

#[test]
fn a_damaged_segment_keeps_its_index_and_is_marked_until_it_is_repaired() {
    let (mut bench, bases) = written();
    restart_with_damage(&mut bench, bases[1], "log", |bytes| bytes[70] ^= 1);
    assert_eq!(read_up_to_damage(&bench.log, 0), bases[1]);

    bench.log.close().unwrap();
    assert!(bench.file(&format!("{:020}.index", bases[1])).exists());
    let marker = bench.file("damaged-segments");
    let marks = std::fs::read_to_string(&marker).unwrap();
    assert_eq!(marks.lines().next(), Some(bases[1].to_string().as_str()));

    for _ in 0..2 {
        bench.restart_cleanly();
        assert_eq!(damaged_offsets(&bench.log), [(bases[1], bases[1] + 2)]);
    }

    bench.log.truncate_to(bases[1]).unwrap();
    bench.log.close().unwrap();
    assert!(!marker.exists());
}

#[test]
fn only_unchecked_batches_need_a_blocking_thread() {
    let bench = restarted_single_segment();
    bench.append(30, &["new"]);
    let check =
        |offset, max_bytes, blocking| bench.log.check_before_read(offset, max_bytes, blocking);

    check(30, 300, Blocking::Allowed).unwrap();
    for (offset, max_bytes) in [(30, 300), (32, 100), (60, 1000)] {
        check(offset, max_bytes, Blocking::Forbidden).unwrap();
    }

    for (offset, max_bytes) in [(0, 0), (30, 1000), (50, 1)] {
        let checked = check(offset, max_bytes, Blocking::Forbidden);
        assert!(
            matches!(checked, Err(crate::error::StorageError::WouldBlock)),
            "{offset}"
        );
    }

    check(30, 1 << 20, Blocking::Allowed).unwrap();
    check(0, 15 * 91, Blocking::Allowed).unwrap();
    assert!(!bench.log.segments()[0].integrity().has_unchecked_batches());
}

#[test]
fn the_number_of_checked_ranges_is_limited() {
    let bench = restarted_single_segment();
    let segments = bench.log.segments();
    let integrity = segments[0].integrity();
    let ranges = (1..200).map(|index| index * 10..index * 10 + 5);
    for range in ranges.clone() {
        integrity.add_checked(range);
    }

    let remembered = ranges
        .clone()
        .filter(|range| integrity.is_checked(range.clone()));
    assert_eq!(remembered.count(), 63);
    for range in ranges {
        assert!(!integrity.is_checked(range.end..range.end + 1));
    }
}

#[test]
fn truncation_checks_the_segment_first() {
    // The bytes of the base offset and the length.
    for byte in [6, 8] {
        let mut bench = restarted_single_segment();
        restart_with_damage(&mut bench, 0, "log", |bytes| {
            let at = 3 * batch_bytes(bytes) + byte;
            bytes[at] ^= 1;
        });

        bench.log.truncate_to(10).unwrap();
        assert_eq!(damaged_offsets(&bench.log), [(6, 8)]);
        assert_eq!(read_from(&bench.log, 8, 300, ReadBound::LogEnd).len(), 2);
    }
}
