//! Simulation of a copy in two passes that deletes no file, of a compacted log with transactions.

use std::fs;

use super::*;

#[test]
fn a_compacted_log_with_transactions_survives_a_copy_in_two_passes() {
    let overlaps = for_all_seeds(&[], |seed| {
        let mut world = World::new(seed);
        if !world.is_compacted {
            return 0;
        }
        world.keeps_tombstones = true;
        (0..8).for_each(|_| world.append_some(20));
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
        for (bytes, path) in first_pass.iter().filter(|(_, path)| !path.exists()) {
            fs::write(path, bytes).unwrap();
        }
        world.restart(0);
        world.check_replica(0);
        world.log(0).disk().quarantined_files().len()
    });
    assert!(overlaps.iter().any(|files| *files > 0));
}
