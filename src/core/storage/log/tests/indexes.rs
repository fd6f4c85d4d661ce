//! Tests of index files and the entries buffered in memory.

use campaign_size::campaign_size;

use super::*;
use crate::StorageError;

const OFFSETS: &str = "00000000000000000000.index";
const TIMES: &str = "00000000000000000000.timeindex";

/// Returns an empty log that keeps all batches in one segment and adds index entries for all
/// batches except the first two.
fn gathering() -> Bench {
    Bench::new(LogConfig {
        segment_bytes: 1 << 20,
        ..small()
    })
}

fn append(bench: &Bench, batches: std::ops::Range<i64>) {
    for n in batches {
        bench.append(n, &["x".repeat(100).as_str()]);
    }
}

/// Content of both index files.
fn files(bench: &Bench) -> [Vec<u8>; 2] {
    [OFFSETS, TIMES].map(|name| std::fs::read(bench.file(name)).unwrap())
}

#[test]
fn a_log_that_is_idle_has_its_entries_in_its_files() {
    let bench = gathering();
    append(&bench, 0..10);
    assert_eq!(files(&bench), [vec![], vec![]]);

    let entries = || {
        let active = bench.log.segments.active().unwrap();
        [
            active.offset_index().size_bytes(),
            active.time_index().size_bytes(),
        ]
    };
    let expected = entries();
    assert!(expected.iter().all(|bytes| *bytes > 0));

    bench.log.release();
    assert_eq!(
        files(&bench),
        [vec![], vec![]],
        "a release waits for no disk"
    );

    // The segment was used since the last check for inactive segments, so the first call keeps its
    // files open.
    bench.log.close_unused_files().unwrap();
    assert_eq!(files(&bench), [vec![], vec![]]);

    bench.log.close_unused_files().unwrap();
    assert_eq!(files(&bench).map(|bytes| bytes.len() as u64), expected);
    assert_eq!(entries(), expected);
    assert_eq!(read_from(&bench.log, 0, 400, ReadBound::LogEnd).len(), 10);
}

#[test]
fn clean_stops_write_the_same_indexes() {
    let mut bench = gathering();
    append(&bench, 0..100);
    bench.restart_cleanly();
    let straight = files(&bench);

    let mut bench = gathering();
    append(&bench, 0..40);
    bench.log.release();
    append(&bench, 40..70);
    bench.log.close_unused_files().unwrap();
    bench.log.close_unused_files().unwrap();
    append(&bench, 70..95);
    bench.log.truncate_to(80).unwrap();
    append(&bench, 80..90);
    bench.restart_after_kill();
    bench.log.raise_high_watermark(90);
    append(&bench, 90..100);
    bench.restart_cleanly();

    assert_eq!(files(&bench), straight);
}

#[test]
fn a_closed_log_writes_nothing_when_it_is_idle() {
    let bench = gathering();
    append(&bench, 0..10);

    bench.log.close_for_appends();
    bench.log.release();
    for name in [OFFSETS, TIMES] {
        std::fs::remove_file(bench.file(name)).unwrap();
    }

    bench.log.close_unused_files().unwrap();
    bench.log.close_unused_files().unwrap();
    assert!(!bench.file(OFFSETS).exists() && !bench.file(TIMES).exists());
}

/// Looks up without blocking if possible, like a request.
fn look_up<T>(look_up: impl Fn(Blocking) -> Result<T, ReadError>) -> T {
    match look_up(Blocking::Forbidden) {
        Err(ReadError::Storage(StorageError::WouldBlock)) => look_up(Blocking::Allowed).unwrap(),
        found => found.unwrap(),
    }
}

/// Look-ups by offset and timestamp must return the same as a scan of all records. Tested with any
/// order of timestamps, with and without index entries, with small and large batches, with blocking
/// and non-blocking reads, and before and after a restart.
#[test]
fn times_in_any_order_are_found_as_a_walk_finds_them() {
    for seed in (0..12u64).step_by(campaign_size(5, 1)) {
        let mut state = seed;
        let mut below = |bound: u64| {
            state = state
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1);
            (state >> 33) % bound
        };

        let mut bench = Bench::new(LogConfig {
            segment_bytes: 30_000 << (seed % 3),
            index_interval_bytes: 400,
            ..small()
        });

        // The timestamp of each record and the base offset of its batch, by offset.
        let mut times = Vec::new();
        let mut bases = Vec::new();
        let mut now = 1_000;
        for _ in 0..100 {
            now += below(3);
            if below(9) == 0 {
                now -= 5;
            }

            let mut builder = BatchBuilder::new(BatchOptions::default());
            let records_max = if below(10) < seed % 10 { 150 } else { 3 };
            let base = times.len();
            for _ in 0..=below(records_max) {
                let time = (now - below(4)).cast_signed();
                builder.append(time, None, Some(&[b'x'; 100]), &[]);
                times.push(time);
                bases.push(base as i64);
            }

            let batch = ValidBatch::trusted(&builder.build()).unwrap();
            produce(&bench.log, batch, 0).unwrap();
        }

        for _ in 0..2 {
            for wanted in 990..=(now + 1).cast_signed() {
                let expected = times.iter().position(|time| *time >= wanted);
                let found =
                    look_up(|blocking| Ok(bench.log.offset_for_timestamp(wanted, blocking)?));
                let actual = found.map(|found| (found.offset as usize, found.timestamp));
                assert_eq!(
                    actual,
                    expected.map(|at| (at, times[at])),
                    "{seed} {wanted}"
                );
            }

            for (offset, base) in bases.iter().enumerate() {
                let found = look_up(|blocking| {
                    bench.log.read(&ReadOptions {
                        blocking,
                        ..ReadOptions::new(offset as i64, 1, ReadBound::LogEnd)
                    })
                });
                assert_eq!(found.first_offset, *base, "{seed} {offset}");
            }

            bench.restart_cleanly();
        }
    }
}

#[test]
fn damage_to_an_open_segment_skips_no_records() {
    use std::os::unix::fs::FileExt;

    let bench = gathering();
    append(&bench, 0..10);
    bench.log.close_unused_files().unwrap();
    bench.log.close_unused_files().unwrap();

    let overwrite = |name, position, byte| {
        let file = std::fs::OpenOptions::new()
            .write(true)
            .open(bench.file(name));
        file.unwrap().write_all_at(&[byte], position).unwrap();
    };
    let read = |offset| {
        bench
            .log
            .read(&ReadOptions::new(offset, 1, ReadBound::LogEnd))
    };

    // The first two entries point to the offsets 2 and 3.
    overwrite(OFFSETS, 3, 1);
    overwrite(OFFSETS, 11, 1);
    assert_eq!(read(2).unwrap().first_offset, 2);

    // Byte 7 of a batch is the last one of its base offset.
    let position = read(5).unwrap().slice.unwrap().position;
    overwrite("00000000000000000000.log", position + 7, 7);
    assert!(matches!(read(5), Err(ReadError::Corrupt { .. })));
}
