//! Compares this log with a partition written by Apache Kafka 4.3.1
//! (tests/golden/storage/kafka-4.3.1-log): four segments, all codecs, idempotent and transactional
//! producers, committed, aborted and open transactions. For the same records, this log must write
//! identical files, except for the order of producers in snapshots.

use std::collections::BTreeMap;
use std::path::PathBuf;

use super::*;
use crate::names::file_name;

fn golden() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../tests/golden/storage/kafka-4.3.1-log")
}

fn files(dir: &Path) -> BTreeMap<String, Vec<u8>> {
    let read = |path: &PathBuf| (file_name(path).to_owned(), std::fs::read(path).unwrap());
    crate::tests::files(dir, "").iter().map(read).collect()
}

/// Configuration of the topic.
pub(super) fn config() -> LogConfig {
    LogConfig {
        segment_bytes: 1 << 20,
        segment_ms: 3000,
        index_interval_bytes: 200,
        ..LogConfig::default()
    }
}

/// Copies the golden files whose names are `wanted` to a temporary directory.
pub(super) fn copy(wanted: impl Fn(&str) -> bool) -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    for (name, bytes) in files(&golden()).iter().filter(|(name, _)| wanted(name)) {
        std::fs::write(dir.path().join(name), bytes).unwrap();
    }
    dir
}

/// Compares all files with those of Kafka, except `partition.metadata`, which the log does not
/// write.
fn assert_is_kafkas(dir: &Path) {
    let mut expected = files(&golden());
    expected.remove("partition.metadata");
    let mut found = files(dir);
    found.remove("partition.metadata");

    let names = |files: &BTreeMap<String, Vec<u8>>| files.keys().cloned().collect::<Vec<_>>();
    assert_eq!(names(&found), names(&expected));

    for (name, bytes) in expected {
        if name.ends_with(".snapshot") {
            assert_eq!(producers(&found[&name]), producers(&bytes), "{name}");
        } else {
            assert_eq!(found[&name], bytes, "{name}");
        }
    }
}

/// Returns the producers of a snapshot, sorted by id. Ottla writes them in this order, Kafka in the
/// order of a Java hash map.
fn producers(snapshot: &[u8]) -> Vec<ProducerEntry> {
    let mut entries = crate::producer_state::decode_snapshot(snapshot).unwrap();
    entries.sort_unstable_by_key(|entry| entry.producer_id);
    entries
}

#[test]
fn trusted_files_stay_as_they_are() {
    let dir = copy(|_| true);
    let known = Checkpointed {
        clean_shutdown: true,
        high_watermark: 202,
        ..Checkpointed::NOTHING
    };

    let log = open(dir.path(), &Arc::new(config()), known);
    assert_eq!((log.log_end_offset(), log.last_stable_offset()), (202, 201));
    assert_eq!(log.active_producers().len(), 17);

    log.close().unwrap();
    assert_is_kafkas(dir.path());
}

#[test]
fn everything_but_the_batches_is_built_again() {
    let dir = copy(|name| name.ends_with(".log"));
    let log = open(dir.path(), &Arc::new(config()), Checkpointed::NOTHING);
    log.raise_high_watermark(202);

    let read = log
        .read(&ReadOptions::new(0, 1 << 20, ReadBound::LastStable))
        .unwrap();
    assert_eq!(read.aborted.unwrap().len(), 1);

    log.close().unwrap();
    assert_is_kafkas(dir.path());
}

#[test]
fn the_same_batches_make_the_same_files() {
    let dir = tempfile::tempdir().unwrap();
    let log = open(dir.path(), &Arc::new(config()), Checkpointed::NOTHING);

    for (name, bytes) in files(&golden()) {
        if name.ends_with(".log") {
            log.append_as_follower(&bytes, 0, 0).unwrap();
        }
    }
    log.raise_high_watermark(202);
    log.close().unwrap();

    assert_is_kafkas(dir.path());
}

#[test]
fn batches_that_share_a_write_roll_segments_like_separate_ones() {
    let segments = files(&golden())
        .into_iter()
        .filter(|(name, _)| name.ends_with(".log"));
    let all: Vec<u8> = segments.flat_map(|(_, bytes)| bytes).collect();

    let mut separate = Vec::new();
    let mut rest = all.as_slice();
    while !rest.is_empty() {
        let size_bytes = batch::BatchHeader::parse(rest).unwrap().size_bytes();
        separate.push(rest.split_off(..size_bytes).unwrap());
    }

    let limits: [fn(&mut LogConfig); 3] = [
        |config| config.segment_bytes = 1500,
        |config| (config.segment_index_bytes, config.index_interval_bytes) = (60, 1),
        |config| config.segment_ms = 500,
    ];
    for limit in limits {
        let written = |appends: &[&[u8]]| {
            let mut config = config();
            limit(&mut config);
            let bench = Bench::new(config);

            for bytes in appends {
                bench.log.append_as_follower(bytes, 0, 0).unwrap();
            }

            bench.log.close().unwrap();
            assert!(bench.log.segments().len() > 3);
            files(bench.dir.path())
        };

        assert_eq!(written(&[&all]), written(&separate));
    }
}
