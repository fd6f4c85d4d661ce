//! Tests that compare the log with a model, which is a list of records.

mod blocking;
mod copied_dirs;
mod copies;
mod damage;
mod faults;
mod full_disk;
mod golden;
mod hostile;
mod index_rebuild;
mod indexes;
mod integrity;
mod last_batches;
mod lost_markers;
mod model;
mod old_formats;
mod power;
mod repair;
mod segment_swap;
mod threads;
mod tiering;
mod transactions;
mod truncation;
mod txn_faults;
mod unsynced;
mod verification;

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;

use super::load::Checkpointed;
use super::*;
use crate::batch::{self, BatchBuilder, BatchOptions, ValidBatch};
use crate::batch_iter::BatchIter;
use crate::producer_state::AppendOrigin;
use crate::reads::Blocking;
use crate::tests::*;

/// Small limits, so that a few records create many segments and index entries.
fn small() -> LogConfig {
    LogConfig {
        segment_bytes: 600,
        index_interval_bytes: 100,
        file_delete_delay_ms: 0,
        ..LogConfig::default()
    }
}

/// Reads all records from `offset` on, as a consumer does, and returns them as (offset, value).
fn read_from(log: &Log, offset: i64, max_bytes: usize, bound: ReadBound) -> Vec<(i64, String)> {
    let mut next = offset;
    let mut found = Vec::new();
    loop {
        let read = log.read(&ReadOptions::new(next, max_bytes, bound)).unwrap();
        let Some(slice) = read.slice else {
            return found;
        };

        let before = next;
        for (record_offset, value) in records_in(&bytes_of(&slice)) {
            // The first batch may start before the requested offset.
            if record_offset >= next {
                next = record_offset + 1;
                found.push((record_offset, value));
            }
        }
        assert!(next > before, "a read must bring at least one whole batch");
    }
}

/// Returns the offset and the value of each record in the complete batches of `bytes`.
fn records_in(bytes: &[u8]) -> Vec<(i64, String)> {
    let file = tempfile::tempfile().unwrap();
    std::os::unix::fs::FileExt::write_all_at(&file, bytes, 0).unwrap();

    let mut walk = BatchIter::batches(&file, 0, bytes.len() as u64);
    let mut found = Vec::new();
    while let Some(Ok((_, batch))) = walk.next_complete() {
        for record in batch::records(batch, 1 << 20).unwrap() {
            let record = record.unwrap();
            let value = record.value.unwrap_or(Bytes::new());
            found.push((record.offset, String::from_utf8_lossy(&value).into_owned()));
        }
    }
    found
}

#[test]
fn appended_records_are_read_across_segments() {
    let bench = Bench::new(small());
    for i in 0..50 {
        bench.append(i, &[&format!("a{i}"), &format!("b{i}")]);
    }
    assert!(bench.log.segments().len() > 5);

    for offset in [0, 1, 37, 98, 99] {
        let found = read_from(&bench.log, offset, 300, ReadBound::HighWatermark);
        assert_eq!(found.first().unwrap().0, offset);
        assert_eq!(found.len() as i64, 100 - offset);
    }

    let read = |offset| {
        bench
            .log
            .read(&ReadOptions::new(offset, 300, ReadBound::HighWatermark))
    };
    assert!(read(100).unwrap().slice.is_none());
    assert!(matches!(
        read(101),
        Err(ReadError::OffsetOutOfRange { log_end: 100, .. })
    ));
}

#[test]
fn readers_stop_at_their_bound() {
    let bench = Bench::new(small());
    for i in 0..20 {
        let batch = batch_of(i, &["x"]);
        produce(&bench.log, batch, 0).unwrap();
    }

    for watermark in 0..20 {
        bench.log.raise_high_watermark(watermark);
        let seen = read_from(&bench.log, 0, 10_000, ReadBound::HighWatermark);
        assert_eq!(seen.len() as i64, watermark);
        assert_eq!(
            read_from(&bench.log, 0, 10_000, ReadBound::LogEnd).len(),
            20
        );
    }

    assert_eq!(bench.log.raise_high_watermark(1000), 20);
    assert_eq!(bench.log.raise_high_watermark(3), 20);
}

#[test]
fn oversized_batches_are_returned_only_if_required() {
    let bench = Bench::new(small());
    bench.append(0, &["0123456789"]);
    let whole = ReadOptions::new(0, 10, ReadBound::LogEnd);

    let read = bench
        .log
        .read(&ReadOptions {
            min_one_batch: false,
            ..whole
        })
        .unwrap();
    assert!(read.slice.is_none() && read.first_batch_too_large);

    let read = bench.log.read(&whole).unwrap();
    assert_eq!(read.slice.unwrap().len as u64, bench.log.size_bytes());
}

#[test]
fn times_are_found_to_the_record() {
    let mut bench = Bench::new(small());
    for i in 0..60i64 {
        let mut builder = BatchBuilder::new(BatchOptions::default());
        builder.append(i * 20, None, Some(b"a"), &[]);
        builder.append(i * 20 + 10, None, Some(b"b"), &[]);
        let batch = ValidBatch::trusted(&builder.build()).unwrap();
        produce(&bench.log, batch, 3).unwrap();
    }

    for _ in 0..2 {
        for wanted in 0..1200 {
            let found = bench
                .log
                .offset_for_timestamp(wanted, Blocking::Allowed)
                .unwrap();
            let expected = (wanted <= 1190).then_some((wanted + 9) / 10);
            assert_eq!(found.map(|f| f.offset), expected, "{wanted}");
            assert!(found.is_none_or(|f| f.leader_epoch == 3 && f.timestamp == f.offset * 10));
        }

        let newest = bench.log.max_timestamp_offset(Blocking::Allowed).unwrap();
        assert_eq!(newest.unwrap().offset, 119);
        bench.restart_cleanly();
    }
}

#[test]
fn an_empty_log_has_no_times() {
    let bench = Bench::new(small());
    assert_eq!(
        bench
            .log
            .offset_for_timestamp(0, Blocking::Allowed)
            .unwrap(),
        None
    );
    assert_eq!(
        bench.log.max_timestamp_offset(Blocking::Allowed).unwrap(),
        None
    );
}

#[test]
fn segments_roll_by_record_timestamps() {
    let bench = Bench::new(LogConfig {
        segment_ms: 100,
        ..LogConfig::default()
    });
    for timestamp in [1000, 1100, 1101, 1150] {
        bench.append(timestamp, &["x"]);
    }

    let bases: Vec<i64> = bench
        .log
        .segments()
        .iter()
        .map(|s| s.base_offset())
        .collect();
    assert_eq!(bases, [0, 2]);
    assert!(bench.file("00000000000000000002.snapshot").exists());

    // The time index of the completed segment has one entry.
    let time_index = std::fs::metadata(bench.file("00000000000000000000.timeindex")).unwrap();
    assert_eq!(time_index.len(), 12);
}

#[test]
fn preallocated_space_is_released() {
    use std::os::unix::fs::MetadataExt;
    let bench = Bench::new(LogConfig {
        preallocate: true,
        segment_bytes: 4 << 20,
        segment_ms: 100,
        ..LogConfig::default()
    });
    let on_disk = |name: &str| {
        let file = std::fs::metadata(bench.file(name)).unwrap();
        (file.len(), file.blocks() * 512)
    };

    bench.append(1000, &["x"]);
    let (len, reserved) = on_disk("00000000000000000000.log");
    // The portable system calls do not preallocate.
    let preallocates = !ottla_base::platform::IS_PORTABLE;
    assert_eq!((len < 100, reserved >= 4 << 20), (true, preallocates));

    bench.append(2000, &["y"]);
    let (len_after, taken) = on_disk("00000000000000000000.log");
    assert!(len_after == len && taken < 1 << 20, "{len_after} {taken}");
    assert_eq!(
        on_disk("00000000000000000001.log").1 >= 4 << 20,
        preallocates
    );

    // Disabling preallocation affects the next segment. The active segment releases its
    // preallocated space when the log rolls.
    bench.log.set_config(Arc::new(LogConfig {
        preallocate: false,
        ..(*bench.log.config()).clone()
    }));
    bench.append(3000, &["z"]);
    let taken = ["1", "2"].map(|base| on_disk(&format!("{base:0>20}.log")).1);
    assert!(taken.iter().all(|taken| *taken < 1 << 20), "{taken:?}");
}

#[test]
fn old_segments_go_by_time_and_never_past_the_watermark() {
    let bench = Bench::new(LogConfig {
        retention_ms: 1000,
        ..small()
    });
    for i in 0..30 {
        bench.append(i * 100, &["0123456789"]);
    }
    let before = bench.log.segments().len();

    assert_eq!(bench.log.apply_retention(1000).unwrap(), 0);

    assert!(bench.log.apply_retention(2500).unwrap() > 0);
    let log_start = bench.log.log_start_offset();
    assert!(log_start > 0 && bench.log.segments().len() < before);
    assert_eq!(
        read_from(&bench.log, log_start, 999, ReadBound::LogEnd).len() as i64,
        30 - log_start
    );
    assert!(bench.file("00000000000000000000.log.deleted").exists());

    // Finally, the last segment is removed as well and replaced by an empty one.
    assert!(bench.log.apply_retention(1_000_000).unwrap() > 0);
    assert_eq!(
        (bench.log.log_start_offset(), bench.log.size_bytes()),
        (30, 0)
    );
    assert_eq!(bench.log.apply_retention(2_000_000).unwrap(), 0);
    assert_eq!(bench.append(5_000_000, &["x"]).first_offset, 30);
}

#[test]
fn surplus_bytes_go_oldest_first() {
    let bench = Bench::new(LogConfig {
        retention_bytes: 1500,
        ..small()
    });
    for i in 0..60 {
        bench.append(i, &["0123456789"]);
    }

    bench.log.apply_retention(60).unwrap();
    let size = bench.log.size_bytes();
    assert!((1500..1500 + 600).contains(&size), "{size}");
}

#[test]
fn deleted_records_are_invisible_immediately() {
    let mut bench = Bench::new(small());
    for i in 0..30 {
        bench.append(i, &["0123456789"]);
    }

    assert!(bench.log.delete_records_before(31).is_err());
    assert_eq!(bench.log.delete_records_before(17).unwrap(), 17);
    assert_eq!(bench.log.delete_records_before(3).unwrap(), 17);
    let deleted = ReadOptions::new(16, 10, ReadBound::LogEnd);
    assert!(bench.log.read(&deleted).is_err());

    bench.restart_cleanly();
    assert_eq!(bench.log.log_start_offset(), 17);

    bench.log.set_config(Arc::new(LogConfig {
        cleanup_delete: false,
        ..small()
    }));
    assert!(bench.log.apply_retention(0).unwrap() > 0);
    assert!(bench.log.segments().first().unwrap().base_offset() <= 17);
    assert_eq!(bench.log.delete_records_before(-1).unwrap(), 30);
}

#[test]
fn followers_append_the_leaders_batches() {
    let leader = Bench::new(small());
    let follower = Bench::new(small());
    for i in 0..40 {
        leader.append(i, &["0123456789", "x"]);
    }

    while follower.log.log_end_offset() < 80 {
        let from = follower.log.log_end_offset();
        let options = ReadOptions::new(from, 250, ReadBound::LogEnd);
        let slice = leader.log.read(&options).unwrap().slice.unwrap();
        let bytes = bytes_of(&slice);
        follower.log.append_as_follower(&bytes, 0, 0).unwrap();
    }

    let read = |bench: &Bench| read_from(&bench.log, 0, 999, ReadBound::LogEnd);
    assert_eq!(read(&leader), read(&follower));

    follower.log.truncate_to(31).unwrap();
    assert_eq!(follower.log.log_end_offset(), 30);
    assert_eq!(
        read(&follower).len(),
        30,
        "the batch that holds offset 31 is cut as a whole"
    );

    follower.log.truncate_fully_and_start_at(500).unwrap();
    assert_eq!(
        (
            follower.log.log_start_offset(),
            follower.log.log_end_offset()
        ),
        (500, 500)
    );
    assert_eq!(follower.append(0, &["x"]).first_offset, 500);
}

/// Returns a batch as a follower receives it.
fn replicated(offset: i64, leader_epoch: i32, values: &[&str]) -> Vec<u8> {
    let mut batch = batch_of(1, values);
    batch.assign_offsets(offset, leader_epoch);
    [batch.header_bytes().as_slice(), &batch.body].concat()
}

#[test]
fn an_empty_follower_accepts_an_offset_that_its_first_segment_cannot_index() {
    let mut bench = Bench::new(LogConfig {
        cleanup_compact: true,
        ..small()
    });
    let far = 1 << 32;
    let batches = [replicated(far, 0, &["a"]), replicated(far + 1, 0, &["b"])].concat();
    bench.log.append_as_follower(&batches, 0, 0).unwrap();

    for restart in [Bench::restart_after_kill, Bench::restart_cleanly] {
        restart(&mut bench);
        assert_eq!(read_from(&bench.log, 0, 300, ReadBound::LogEnd).len(), 2);
    }
}

#[test]
fn leader_epochs_follow_the_batches() {
    let mut bench = Bench::new(small());
    bench.log.assign_epoch(1, 0);
    for epoch in [1, 1, 4, 4] {
        let batch = batch_of(0, &["x"]);
        produce(&bench.log, batch, epoch).unwrap();
    }

    assert_eq!(bench.log.end_offset_for_epoch(1), Some((1, 2)));
    let in_batches_only = !bench.file("leader-epoch-checkpoint").exists();
    assert!(in_batches_only, "the file is written with the first flush");

    bench.restart_after_kill();
    assert_eq!(bench.log.latest_epoch(), Some(4));
    assert_eq!(bench.log.end_offset_for_epoch(4), Some((4, 4)));
    assert_eq!(bench.log.epoch_of(1), Some(1));

    // A leader epoch without records is removed when the replica follows the next leader.
    bench.log.assign_epoch(6, 4);
    bench.log.truncate_to(4).unwrap();
    assert_eq!(
        (bench.log.latest_epoch(), bench.log.truncations()),
        (Some(4), 0)
    );
}

/// The replica was the leader of epoch 5 without records. The next leader has further records of
/// epoch 4.
#[test]
fn an_epoch_that_startup_has_removed_does_not_return() {
    let dir = tempfile::tempdir().unwrap();
    let config = Arc::new(small());
    let reopen = || open(dir.path(), &config, Checkpointed::NOTHING);

    let log = reopen();
    log.append_as_follower(&replicated(0, 4, &["a"]), 4, 0)
        .unwrap();
    log.assign_epoch(5, 1);
    log.close().unwrap();

    reopen()
        .append_as_follower(&replicated(1, 4, &["b"]), 6, 0)
        .unwrap();
    assert_eq!(reopen().epoch_of(1), Some(4));
}

#[test]
fn flush_messages_requests_a_flush() {
    let bench = Bench::new(LogConfig {
        flush_messages: 3,
        ..small()
    });
    assert!(!bench.append(0, &["x", "x"]).flush_due);
    assert!(bench.append(0, &["x"]).flush_due);

    bench.log.flush().unwrap();
    assert_eq!(bench.log.recovery_point(), 3);
    assert!(!bench.append(0, &["x"]).flush_due);
}

#[test]
fn short_reads_at_the_log_end_return_the_bytes_of_their_range() {
    let bench = Bench::new(small());
    let read = |offset, bound, max_bytes, copy_bytes_max| {
        let options = ReadOptions {
            copy_bytes_max,
            ..ReadOptions::new(offset, max_bytes, bound)
        };
        let result = bench.log.read(&options).unwrap();
        let slice = result.slice.unwrap();

        let is_copied = result.in_memory.is_some();
        let expected = is_copied.then(|| InMemory::Copy(bytes_of(&slice).into()));
        assert_eq!(result.in_memory, expected);
        (result.first_offset, slice.len, is_copied)
    };

    for n in 0..3 {
        bench.append(n, &["a", "b"]);
    }
    let (_, one, _) = read(4, ReadBound::LogEnd, 1000, 0);
    let two = 2 * one;

    assert_eq!(read(2, ReadBound::LogEnd, two, two), (2, two, true));
    assert_eq!(read(2, ReadBound::LogEnd, two, two - 1), (2, two, false));
    assert_eq!(read(2, ReadBound::LogEnd, one, two), (2, one, false));
    assert_eq!(read(3, ReadBound::LogEnd, two, two), (2, two, false));

    // After a truncation, the same offsets are at other positions.
    bench.log.truncate_to(2).unwrap();
    bench.append(3, &["a longer value", "b"]);
    bench.append(4, &["a", "b"]);
    assert_eq!(read(4, ReadBound::LogEnd, two, two), (4, one, true));
}
