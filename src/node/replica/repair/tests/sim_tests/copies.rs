//! Simulation of a copy in two passes that deletes no file, of a compacted log with transactions.

use std::fs;

use super::*;

/// Returns the offsets of all data records, including aborted ones.
fn stored_offsets(log: &Log) -> BTreeSet<i64> {
    let mut offset = 0;
    let mut stored = BTreeSet::new();
    while let (bytes, _) = read(log, &ReadOptions::new(offset, 1, ReadBound::LogEnd)).unwrap()
        && let Ok(header) = BatchHeader::parse(&bytes)
    {
        offset = header.next_offset();
        if !header.is_control() {
            stored.extend(records_of(&bytes).into_iter().map(|record| record.0));
        }
    }
    stored
}

#[test]
fn a_compacted_log_with_transactions_survives_a_copy_in_two_passes() {
    let overlaps = for_all_seeds(&[137], |seed| {
        let mut world = World::new(seed);
        if !world.is_compacted {
            return 0;
        }

        world.keeps_tombstones = true;
        (0..8).for_each(|_| world.append_some(20));

        // The first pass copies all files, and then the log changes.
        let paths = fs::read_dir(world.log(0).path()).unwrap();
        let first_pass: Vec<_> = paths
            .map(|entry| entry.unwrap().path())
            .map(|path| (fs::read(&path).unwrap(), path))
            .collect();

        for _ in 0..2 {
            world.append_some(20);
            world.compact(0);
        }
        world.end_transactions();
        let stored = stored_offsets(&world.log(0));

        // The copy keeps the files that compaction has deleted since the first pass.
        for (bytes, path) in first_pass.iter().filter(|(_, path)| !path.exists()) {
            fs::write(path, bytes).unwrap();
        }
        world.restart(0);

        let log = world.log(0);
        let committed = world.committed();
        assert_eq!(
            (&**log.damaged_ranges(), log.last_stable_offset()),
            (&[][..], world.end_offset())
        );

        // As in Apache Kafka, an aborted record that compaction has removed may return without its
        // entry in a transaction index.
        let (mut found, _) = world.consume(0);
        found.retain(|record| committed.contains(record) || stored.contains(&record.0));
        assert!(found.iter().all(|record| committed.contains(record)));
        assert_eq!(latest(found), latest(committed));

        log.disk().quarantined_files().len()
    });

    assert!(overlaps.iter().any(|files| *files > 0));
}
