//! Tests of a power failure during a swap, on a file system that keeps any selection of the
//! unsynced renames and removals.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::ops::Range;

use parking_lot::Mutex;

use super::transactions::{data, end};
use super::*;
use crate::batch::control::EndTxn;
use crate::disk::{DiskOp, with_suffix};
use crate::names::{CLEANED_SUFFIX, DELETED_SUFFIX, FileKind};

/// The content of each file of a directory, by name.
type Directory = BTreeMap<String, Vec<u8>>;

fn read_directory(dir: &Path) -> Directory {
    files(dir, "")
        .iter()
        .filter(|path| path.is_file())
        .map(|path| {
            let name = path.file_name().unwrap().to_string_lossy().into_owned();
            (name, fs::read(path).unwrap())
        })
        .collect()
}

/// Opens a log with the files `initial`, and runs `action`. Returns the directory at the start, at
/// each of its syncs, and at the end.
fn synced_states(initial: &Directory, action: impl FnOnce(&Log)) -> Vec<Directory> {
    let dir = tempfile::tempdir().unwrap();
    for (name, bytes) in initial {
        fs::write(dir.path().join(name), bytes).unwrap();
    }

    let states = Arc::new(Mutex::new(vec![initial.clone()]));
    let recorded = Arc::clone(&states);
    let root = dir.path().to_path_buf();
    let recorder = faults(move |op, path| {
        if op == DiskOp::SyncDir && path == root {
            recorded.lock().push(read_directory(path));
        }
        Ok(())
    });

    let config = Arc::new(LogConfig {
        cleanup_compact: true,
        ..LogConfig::default()
    });
    let disk = Disk::with_faults(dir.path(), recorder);
    let log = try_open(disk, &config, synced_to(5)).unwrap();
    action(&log);

    let mut states = states.lock().clone();
    states.push(read_directory(dir.path()));
    states
}

/// Returns directories that a power failure between two of the `states` can leave. Only the changes
/// of one file or segment survive, or only these are lost.
fn after_power_failure(states: &[Directory]) -> BTreeSet<Directory> {
    let mut results = BTreeSet::new();
    for (synced, next) in states.iter().zip(&states[1..]) {
        let prefixes: BTreeSet<String> = synced
            .keys()
            .chain(next.keys())
            .flat_map(|name| {
                [1, 2].map(|parts| Vec::from_iter(name.split('.').take(parts)).join("."))
            })
            .collect();

        for prefix in &prefixes {
            for (selected, others) in [(synced, next), (next, synced)] {
                let mut mixed = others.clone();
                mixed.retain(|name, _| !name.starts_with(prefix));
                let selected = selected.clone().into_iter();
                mixed.extend(selected.filter(|(name, _)| name.starts_with(prefix)));
                results.insert(mixed);
            }
        }
    }
    results
}

/// Returns the `.log` files and transaction indexes that are not empty.
fn batches_and_aborts(directory: &Directory) -> Directory {
    let mut kept = directory.clone();
    kept.retain(|name, bytes| {
        !bytes.is_empty() && (name.ends_with(".log") || name.ends_with(".txnindex"))
    });
    kept
}

/// Replaces the segments with `offsets` by their batches in `kept`. The segments start at 0, 3 and
/// 4, and an aborted transaction has the offsets 0 and 1.
fn assert_swap_is_atomic(offsets: Range<i64>, kept: Range<i64>) {
    let bench = Bench::new(LogConfig {
        segment_ms: 100,
        ..LogConfig::default()
    });
    data(&bench, 1, 0, 0, &["aborted"], true).unwrap();
    end(&bench, 1, 1, EndTxn::Abort);
    for timestamp in [1000, 2000, 3000] {
        bench.append(timestamp, &["value"]);
    }
    bench.log.close().unwrap();

    let states = synced_states(&read_directory(bench.dir.path()), |log| {
        let mut rewrite = log.rewrite(offsets, 0).unwrap();
        rewrite.copy(kept.clone(), false).unwrap();
        rewrite.finish(true).unwrap();
    });
    let old_and_new = [&states[0], states.last().unwrap()].map(batches_and_aborts);
    assert_ne!(old_and_new[0], old_and_new[1]);

    // The power may also fail while a start completes the swap.
    let mut directories = after_power_failure(&states);
    for state in &states {
        directories.extend(after_power_failure(&synced_states(state, |_| {})));
    }

    for directory in &directories {
        let recovered = synced_states(directory, |_| {}).pop().unwrap();
        assert!(
            old_and_new.contains(&batches_and_aborts(&recovered)),
            "{kept:?}: {:?}",
            directory.keys()
        );
    }
}

#[test]
fn a_power_failure_replaces_all_segments_or_none() {
    assert_swap_is_atomic(0..4, 0..2);
    assert_swap_is_atomic(0..4, 2..3);
}

#[test]
fn a_power_failure_does_not_separate_a_segment_from_its_transaction_index() {
    assert_swap_is_atomic(0..3, 0..2);
    assert_swap_is_atomic(0..3, 2..3);
}

/// Replaces the segments with the indexes `replaced` by a copy of the first of them.
fn replace_by_first(log: &Log, replaced: Range<usize>, now_ms: i64) {
    let old = &log.segments()[replaced];
    let base = old[0].base_offset();
    for kind in [FileKind::Log, FileKind::OffsetIndex, FileKind::TimeIndex] {
        let path = log.dir.file(kind, base);
        fs::copy(&path, with_suffix(&path, CLEANED_SUFFIX)).unwrap();
    }

    log.exchange_segments(old, &[base], log.truncations(), now_ms)
        .unwrap();
}

#[test]
fn an_interrupted_merge_of_a_recently_compacted_segment_is_not_damage() {
    let bench = Bench::new(LogConfig {
        segment_ms: 100,
        ..LogConfig::default()
    });
    bench.append(1000, &["a", "b", "c"]);
    bench.append(2000, &["obsolete"]);
    bench.append(3000, &["d"]);
    bench.log.close().unwrap();
    let [log_name, index_name] = [FileKind::Log, FileKind::OffsetIndex].map(|it| it.file_name(3));

    let states = synced_states(&read_directory(bench.dir.path()), |log| {
        replace_by_first(log, 1..2, 0);
        replace_by_first(log, 0..2, 1);

        // The deletion that the first swap has scheduled does not apply to the second one.
        let delay_ms = log.config().file_delete_delay_ms;
        log.deferred_io.run_unlinks(log.disk(), delay_ms);
        assert!(with_suffix(&log.dir.file(FileKind::Log, 3), DELETED_SUFFIX).exists());
    });

    let mut directories = after_power_failure(&states);
    directories.retain(|it| !it.contains_key(&log_name) && it.contains_key(&index_name));
    assert!(!directories.is_empty());

    let assert_intact = |log: &Log| assert!(log.damaged_ranges().is_empty());
    for directory in &directories {
        // The power may fail again during the start.
        for next in after_power_failure(&synced_states(directory, assert_intact)) {
            synced_states(&next, assert_intact);
        }
    }
}
