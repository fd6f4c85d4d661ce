//! Tests of the entries in memory and in the file.

use std::io;

use super::*;
use crate::disk::{Disk, DiskOp};
use crate::offset_index::{OffsetIndex, OffsetPosition};
use crate::tests::{faults, partition_dir};

fn entries(disk: Disk) -> OffsetIndex {
    OffsetIndex::new(&partition_dir(disk), 0, 8 * 1000, false)
}

fn entry(number: usize) -> OffsetPosition {
    let (offset, position) = (number as i64, number as u32 * 10);
    OffsetPosition { offset, position }
}

fn bytes(numbers: std::ops::Range<usize>) -> Vec<u8> {
    numbers
        .flat_map(|number| entry(number).encode(number as i32))
        .collect()
}

fn append(entries: &OffsetIndex, numbers: std::ops::Range<usize>) {
    numbers.for_each(|number| entries.append(entry(number)).unwrap());
}

fn in_file(entries: &OffsetIndex) -> usize {
    let found = std::fs::read(entries.path()).unwrap();
    assert_eq!(found, bytes(0..found.len() / 8));
    found.len() / 8
}

/// Checks that the entries are `0..count`, with all lookup methods.
fn assert_holds(entries: &OffsetIndex, count: usize) {
    assert_eq!(entries.count(), count);
    assert_eq!(entries.last().unwrap(), entry(count.saturating_sub(1)));
    for number in 0..count {
        let split = entries.around(number as i64, Blocking::Allowed).unwrap();
        assert_eq!(split.count, number + 1);
        assert_eq!(split.before, Some(entry(number)));
        assert_eq!(split.after, (number + 1 < count).then(|| entry(number + 1)));
    }
}

#[test]
fn lookups_include_buffered_entries() {
    let dir = tempfile::tempdir().unwrap();
    let entries = entries(Disk::new(dir.path()));
    assert_holds(&entries, 0);
    for count in 1..=3 * GATHERED_MAX {
        append(&entries, count - 1..count);
        assert_holds(&entries, count);
        assert_eq!(in_file(&entries), count / GATHERED_MAX * GATHERED_MAX);
        assert_eq!(entries.is_complete(), count % GATHERED_MAX == 0);
    }
    append(&entries, 3 * GATHERED_MAX..100);
    entries.complete().unwrap();
    assert!(entries.is_complete());
    assert_eq!(in_file(&entries), 100);
    assert_holds(&entries, 100);
}

#[test]
fn released_indexes_keep_buffered_entries() {
    let dir = tempfile::tempdir().unwrap();
    let entries = entries(Disk::new(dir.path()));
    append(&entries, 0..40);
    entries.release();
    assert_eq!(in_file(&entries), GATHERED_MAX);
    assert_holds(&entries, 40);
    entries.release();
    append(&entries, 40..41);
    entries.flush_buffer().unwrap();
    assert_eq!(in_file(&entries), 41);
    entries.release();
    assert_holds(&entries, 41);
}

#[test]
fn truncation_within_and_below_the_buffer() {
    let dir = tempfile::tempdir().unwrap();
    let entries = entries(Disk::new(dir.path()));
    append(&entries, 0..50);
    for (kept, written) in [(60, 32), (45, 32), (32, 32), (20, 20), (0, 0)] {
        entries.truncate_to(kept as i64).unwrap();
        assert_holds(&entries, kept.min(50));
        assert_eq!(in_file(&entries), written);
    }
    append(&entries, 0..35);
    assert_holds(&entries, 35);
}

#[test]
fn a_full_disk_loses_nothing_and_leaves_nothing() {
    for part in [&[][..], &[9; 3], &[9; 24]] {
        let dir = tempfile::tempdir().unwrap();
        let is_full = Arc::new(AtomicBool::new(false));
        let is_full_now = Arc::clone(&is_full);
        // The disk writes part of the data before it returns an error.
        let full = faults(move |op, path| {
            if op != DiskOp::Write || !is_full_now.load(Ordering::SeqCst) {
                return Ok(());
            }
            io::Write::write_all(&mut File::options().append(true).open(path)?, part)?;
            Err(io::ErrorKind::StorageFull.into())
        });
        let entries = entries(Disk::with_faults(dir.path(), full));
        append(&entries, 0..2 * GATHERED_MAX - 1);
        is_full.store(true, Ordering::SeqCst);
        entries.append(entry(63)).unwrap();
        assert_holds(&entries, 64);
        assert_eq!(in_file(&entries), GATHERED_MAX);
        // The log also truncates the index in this way when an append fails.
        entries.truncate_to(63).unwrap();
        assert_holds(&entries, 63);
        assert!(entries.complete().unwrap_err().is_disk_full());
        assert_holds(&entries, 63);
        is_full.store(false, Ordering::SeqCst);
        append(&entries, 63..65);
        assert_eq!(in_file(&entries), 2 * GATHERED_MAX);
        entries.complete().unwrap();
        assert_eq!(in_file(&entries), 65);
        assert_holds(&entries, 65);
    }
}

#[test]
fn concurrent_readers_see_a_growing_prefix() {
    let dir = tempfile::tempdir().unwrap();
    let entries = entries(Disk::new(dir.path()));
    let done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        for _ in 0..2 {
            scope.spawn(|| {
                let mut seen = 0;
                while !done.load(Ordering::Relaxed) {
                    let split = entries.split_at(Blocking::Allowed, |_| true).unwrap();
                    assert!(split.count >= seen, "{} after {seen}", split.count);
                    assert_eq!(split.before, split.count.checked_sub(1).map(entry));
                    seen = split.count;
                    // The writer runs concurrently, so the index may still be empty.
                    if seen > 0 {
                        let middle = entries.around(seen as i64 / 2, Blocking::Allowed).unwrap();
                        assert_eq!(middle.before, Some(entry(seen / 2)));
                    }
                }
            });
        }
        for number in 0..1000 {
            append(&entries, number..number + 1);
            match number % 50 {
                10 => entries.release(),
                20 => entries.complete().unwrap(),
                _ => {}
            }
        }
        done.store(true, Ordering::Relaxed);
    });
    assert_holds(&entries, 1000);
}

/// Rebuilds an index of five entries. Each case contains the previous content of the file, and whether the file can
/// remain unchanged.
#[test]
fn a_rebuild_replaces_only_a_file_that_is_wrong() {
    let cases = [
        (bytes(0..5), true),
        (bytes(0..2), true),
        (Vec::new(), true),
        (bytes(0..6), false),
        (bytes(1..6), false),
        (bytes(0..5).split_off(1), false),
        ([bytes(0..3), vec![0; 2 * 8]].concat(), false),
    ];
    for (found, is_right) in cases {
        let dir = tempfile::tempdir().unwrap();
        let entries = OffsetIndex::new(&partition_dir(Disk::new(dir.path())), 0, 8 * 1000, true);
        std::fs::write(entries.path(), &found).unwrap();
        let inode = || std::os::unix::fs::MetadataExt::ino(&entries.path().metadata().unwrap());
        let before = inode();
        entries.start_rebuild();
        append(&entries, 0..5);
        assert_eq!(
            std::fs::read(entries.path()).unwrap(),
            found,
            "it waits for the end"
        );
        entries.finish_rebuild(Durability::Unsynced).unwrap();
        assert_eq!(inode() == before, is_right, "{found:?}");
        assert_eq!(std::fs::read(entries.path()).unwrap(), bytes(0..5));
        append(&entries, 5..100);
        assert_holds(&entries, 100);
    }
}
