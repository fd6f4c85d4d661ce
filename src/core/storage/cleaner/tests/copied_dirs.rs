//! Test of a compacted log whose directory was copied in two passes without deleting files.

use std::fs;

use super::*;

#[test]
fn merged_segments_that_have_returned_expose_no_aborted_record() {
    for clean_shutdown in [true, false] {
        let mut bench = Bench::new(compacted());
        let write = |producer_id, key: &str| {
            let options = transactional(producer_id, 0, 0);
            bench.write(options, &[(key, Some("value"))]).unwrap();
        };

        bench.roll();
        write(1, "aborted");
        write(2, "committed");
        bench.roll();
        bench.end(EndTxn::Abort, 1, 1);
        bench.end(EndTxn::Commit, 2, 1);

        // The first pass copies this record, but not its marker.
        write(3, "aborted");
        let paths = files(bench.dir.path(), "");
        let first_pass = Vec::from_iter(paths.iter().map(|path| (path, fs::read(path).unwrap())));
        bench.end(EndTxn::Abort, 3, 1);
        bench.roll();

        // The compaction merges all completed segments.
        bench.log.set_config(Arc::new(LogConfig {
            segment_bytes: 1 << 20,
            ..compacted()
        }));
        bench.clean(1000).unwrap();
        write(4, "aborted");
        bench.end(EndTxn::Abort, 4, 1);
        let before = latest(&bench.log);
        let end = bench.log.log_end_offset();

        // The second pass keeps the files that the compaction has deleted.
        for (path, bytes) in first_pass.iter().filter(|(path, _)| !path.exists()) {
            fs::write(path, bytes).unwrap();
        }
        bench.reopen(clean_shutdown);

        let log = &bench.log;
        assert!(!log.disk().list_quarantine().is_empty());
        assert!(log.damaged_ranges().is_empty());
        assert_eq!((log.last_stable_offset(), latest(log)), (end, before));
        assert_eq!(
            ["aborted", "committed"].map(|key| count_of(log, key)),
            [0, 1]
        );
    }
}
