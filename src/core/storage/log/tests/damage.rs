//! Tests of damage caused by crashes and failing disks.

use std::os::unix::fs::MetadataExt;

use super::integrity::restart_with_damage;
use super::*;
use crate::batch::BatchHeader;

/// Returns a log with 30 batches of two records, and the base offsets of its segments.
pub(super) fn written() -> (Bench, Vec<i64>) {
    let bench = Bench::new(small());
    for i in 0..30 {
        bench.append(i, &["0123456789", "b"]);
    }
    let bases = bench
        .log
        .segments()
        .iter()
        .map(|s| s.base_offset())
        .collect();
    (bench, bases)
}

/// Changes the `.log` file of the segment with this base offset.
pub(super) fn mutate(bench: &Bench, base: i64, change: impl FnOnce(&mut Vec<u8>)) {
    change_file(&bench.file(&format!("{base:020}.log")), change);
}

#[test]
fn a_torn_tail_is_cut_off() {
    for keep_more in [0usize, 1, 30, 60, 61, 70] {
        let (mut bench, bases) = written();
        let torn = std::fs::read(bench.file(&format!("{:020}.log", 0))).unwrap();
        mutate(&bench, *bases.last().unwrap(), |bytes| {
            bytes.extend(&torn[..keep_more])
        });

        bench.restart(Checkpointed::NOTHING);
        assert_eq!(bench.log.log_end_offset(), 60);
        assert_eq!(read_from(&bench.log, 0, 500, ReadBound::LogEnd).len(), 60);
        assert!(bench.log.damaged_ranges().is_empty());
    }
}

#[test]
fn a_flipped_bit_costs_its_batch_and_no_other() {
    let (mut bench, bases) = written();
    let middle = bases[bases.len() / 2];
    let size = batch::HEADER_BYTES + 30;
    mutate(&bench, middle, |bytes| bytes[size + 70] ^= 1);
    bench.restart(Checkpointed::NOTHING);

    let range = bench.log.damaged_ranges()[0];
    assert_eq!(
        (range.first_offset, range.next_offset),
        (middle + 2, middle + 4)
    );
    assert_eq!(bench.log.log_end_offset(), 60);
    assert_eq!(read_up_to_damage(&bench.log, 0), middle + 2);

    for lost in [middle + 2, middle + 3] {
        let read = bench
            .log
            .read(&ReadOptions::new(lost, 100, ReadBound::LogEnd));
        assert!(
            matches!(read, Err(ReadError::Corrupt { next_offset, .. }) if next_offset == middle + 4)
        );
    }

    let behind = read_from(&bench.log, middle + 4, 500, ReadBound::LogEnd);
    assert_eq!(behind.len() as i64, 60 - (middle + 4));
}

#[test]
fn later_segments_survive_a_lost_end_of_an_earlier_one() {
    let (mut bench, bases) = written();
    mutate(&bench, bases[1], |bytes| bytes.truncate(bytes.len() - 10));

    bench.restart(Checkpointed::NOTHING);
    let range = bench.log.damaged_ranges()[0];
    assert_eq!(
        (range.first_offset, range.next_offset),
        (bases[2] - 2, bases[2])
    );
    assert_eq!(
        read_from(&bench.log, bases[2], 500, ReadBound::LogEnd).len() as i64,
        60 - bases[2]
    );
    assert_eq!(read_up_to_damage(&bench.log, 0), bases[2] - 2);
}

#[test]
fn later_segments_without_a_batch_go_with_the_tail() {
    let (mut bench, bases) = written();
    let last = *bases.last().unwrap();
    let before = bases[bases.len() - 2];
    mutate(&bench, before, |bytes| bytes.truncate(bytes.len() - 10));
    mutate(&bench, last, |bytes| bytes.fill(0));

    bench.restart(Checkpointed::NOTHING);
    assert_eq!(bench.log.log_end_offset(), last - 2);
    assert_eq!(bench.log.segments().last().unwrap().base_offset(), before);
    assert_eq!(bench.append(99, &["x"]).first_offset, last - 2);
}

/// A crash lost the last batches of a segment, at a batch boundary, and left the next segment
/// empty.
#[test]
fn empty_segments_after_a_lost_end_are_removed() {
    let (mut bench, bases) = written();
    let last = *bases.last().unwrap();
    let before = bases[bases.len() - 2];
    mutate(&bench, before, |bytes| {
        let size = BatchHeader::parse(bytes).unwrap().size_bytes();
        bytes.truncate(size);
    });
    mutate(&bench, last, Vec::clear);

    bench.restart(Checkpointed::NOTHING);
    assert_eq!(
        (bench.log.damaged_ranges().len(), bench.log.log_end_offset()),
        (0, before + 2)
    );
    assert!(!bench.file(&format!("{last:020}.log.deleted")).exists());
    assert_eq!(bench.append(99, &["x"]).first_offset, before + 2);
}

#[test]
fn lost_indexes_are_built_again_as_they_were() {
    let (mut bench, bases) = written();
    bench.log.close().unwrap();

    let read_all = |bench: &Bench| -> Vec<Vec<u8>> {
        let names = bases
            .iter()
            .flat_map(|b| [format!("{b:020}.index"), format!("{b:020}.timeindex")]);
        names
            .map(|name| std::fs::read(bench.file(&name)).unwrap())
            .collect()
    };
    let before = read_all(&bench);

    for base in &bases {
        std::fs::remove_file(bench.file(&format!("{base:020}.index"))).unwrap();
    }
    let known = Checkpointed {
        clean_shutdown: true,
        ..bench.known()
    };
    bench.restart(known);

    assert_eq!(read_all(&bench), before);
}

/// Returns the offset index and the time index of the first segment, each `None` if the file does
/// not exist.
fn indexes_at_zero(bench: &Bench) -> [Option<Vec<u8>>; 2] {
    ["index", "timeindex"]
        .map(|suffix| std::fs::read(bench.file(&format!("{:020}.{suffix}", 0))).ok())
}

#[test]
fn a_small_log_gets_its_indexes_from_the_clean_stop_and_not_from_the_recovery() {
    let mut bench = Bench::new(LogConfig::default());
    bench.append(7, &["a"]);
    bench.restart(Checkpointed::NOTHING);
    assert_eq!(indexes_at_zero(&bench), [None, None]);

    bench.log.close().unwrap();
    let [offsets, times] = indexes_at_zero(&bench);
    assert_eq!(
        (offsets, times.map(|times| times.len())),
        (Some(vec![]), Some(12))
    );
}

#[test]
fn indexes_are_complete_when_a_killed_broker_had_written_nothing_and_writes_nothing() {
    let mut bench = Bench::new(LogConfig::default());
    bench.append(7, &["a"]);
    bench.log.close().unwrap();
    let before = indexes_at_zero(&bench);

    bench.restart_after_kill();
    bench.log.close().unwrap();
    assert_eq!(indexes_at_zero(&bench), before);
}

#[test]
fn invalid_indexes_are_rebuilt_after_a_clean_stop() {
    let lies: [fn(&mut Vec<u8>); 4] = [
        // Invalid index entries: a position beyond the end of the log, a position inside a batch, a
        // nonexistent offset, and the zeros of a preallocated file.
        |index| index.iter_mut().rev().take(4).for_each(|byte| *byte = 0x7f),
        |index| *index.last_mut().unwrap() += 1,
        |index| {
            let at = index.len() - 6;
            index[at] = 0x7f;
        },
        |index| index.extend([0; 800]),
    ];
    for lie in lies {
        let (mut bench, _) = written();

        // Append until the offset index of the active segment has an entry.
        let last_indexed_position = || {
            let active = bench.log.segments.active().unwrap();
            active.offset_index().last().unwrap().position
        };
        while last_indexed_position() == 0 {
            bench.append(31, &["0123456789"]);
        }

        let end = bench.log.log_end_offset();
        let active = bench.log.segments.active().unwrap().base_offset();
        let mut good = Vec::new();
        restart_with_damage(&mut bench, active, "index", |bytes| {
            good.clone_from(bytes);
            lie(bytes);
        });

        let path = bench.file(&format!("{active:020}.index"));
        assert_eq!(bench.log.log_end_offset(), end);
        assert_eq!(
            read_from(&bench.log, 0, 500, ReadBound::LogEnd).len() as i64,
            end
        );
        assert_eq!(std::fs::read(&path).unwrap(), good);
    }
}

#[test]
fn below_the_recovery_point_nothing_is_read() {
    let (mut bench, bases) = written();
    mutate(&bench, 0, |bytes| bytes[80] ^= 1);

    let known = Checkpointed {
        recovery_point: 60,
        ..bench.known()
    };
    bench.restart(known);
    assert!(bench.log.damaged_ranges().is_empty());
    assert_eq!(bench.log.log_end_offset(), 60);
    assert!(bases.len() > 2);
}

#[test]
fn failed_writes_take_the_directory_offline() {
    let faults = Arc::new(Exhausted::default());
    let Bench { log, dir: _dir, .. } = Bench::with_faults(small(), faults.clone());
    faults.set(crate::disk::DiskOp::Write, nix::errno::Errno::EIO);

    for _ in 0..2 {
        let append = produce(&log, batch_of(0, &["x"]), 0);
        assert!(matches!(append, Err(AppendError::Storage(_))));
    }

    assert!(log.is_offline());
    assert_eq!(log.log_end_offset(), 0);
    assert!(log.flush().is_ok(), "there is nothing to flush");
}

/// Reads from `offset` up to the damaged range and returns its first offset.
pub(super) fn read_up_to_damage(log: &Log, mut offset: i64) -> i64 {
    loop {
        match log.read(&ReadOptions::new(offset, 300, ReadBound::LogEnd)) {
            Err(ReadError::Corrupt { first_offset, .. }) => {
                assert_eq!(first_offset, offset);
                return offset;
            }
            read => {
                let slice = read.unwrap().slice.unwrap();
                let bytes = bytes_of(&slice);
                offset = records_in(&bytes).last().unwrap().0 + 1;
            }
        }
    }
}

#[test]
fn complete_files_are_not_rewritten_after_a_kill() {
    let (mut bench, bases) = written();
    assert!(bases.len() > 3);
    // The first recovery writes the index entries that were only in memory. Later recoveries must
    // not change any file.
    bench.restart(Checkpointed::NOTHING);

    let files = || {
        let entries = std::fs::read_dir(bench.dir.path())
            .unwrap()
            .map(Result::unwrap);
        let seen = |entry: std::fs::DirEntry| {
            let metadata = entry.metadata().unwrap();
            let changed = (metadata.ino(), metadata.ctime(), metadata.ctime_nsec());
            (entry.file_name(), changed)
        };
        entries
            .map(seen)
            .collect::<std::collections::BTreeMap<_, _>>()
    };
    let before = files();
    assert!(before.len() > 2 * bases.len());

    let again = open(bench.dir.path(), &bench.config, Checkpointed::NOTHING);
    assert_eq!(again.log_end_offset(), 60);
    assert_eq!(files(), before);
}

#[test]
fn recovery_does_not_read_a_synced_segment_before_a_producer_snapshot() {
    let (mut bench, bases) = written();
    let [.., synced, last] = bases[..] else {
        unreachable!()
    };
    bench.log.flush().unwrap();
    assert!(bench.file(&format!("{last:020}.snapshot")).exists());

    mutate(&bench, synced, |bytes| bytes.fill(0xa2));
    let known = synced_to(last);
    bench.restart(known);
    assert_eq!(bench.log.log_end_offset(), 60);
}
