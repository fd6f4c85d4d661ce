//! Tests of log directories, from formatting to shutdown.

use super::*;
use crate::disk::{Durability, Faults};
use crate::tests::{batch_of, committed, faults, files, produce};

pub(super) const TOPIC_ID: Uuid = Uuid::from_u128(77);

/// Formatted log directories.
pub(super) struct Node {
    pub paths: Vec<PathBuf>,
    faults: Arc<dyn Faults>,
    _root: tempfile::TempDir,
}

impl Node {
    pub fn new(dirs: usize) -> Self {
        Self::with_faults(dirs, faults(|_, _| Ok(())))
    }

    pub fn with_faults(dirs: usize, faults: Arc<dyn Faults>) -> Self {
        let root = tempfile::tempdir().unwrap();
        let paths: Vec<_> = (0..dirs)
            .map(|n| root.path().join(format!("dir{n}")))
            .collect();
        for path in &paths {
            std::fs::create_dir(path).unwrap();
            format(path, 1);
        }

        Self {
            paths,
            faults,
            _root: root,
        }
    }

    /// Opens the directories and loads their logs. Those of another topic than [`TOPIC_ID`] are
    /// stray.
    pub fn try_start(&self) -> Result<LogDirs> {
        Self::load(LogDirs::open_on(&self.paths, None, |path| self.disk(path))?)
    }

    /// Like [`Self::start`], but a directory that fails goes offline.
    pub fn start_available(&self) -> LogDirs {
        let dirs = LogDirs::open_available(&self.paths, None, |path| self.disk(path));
        Self::load(dirs.unwrap()).unwrap()
    }

    fn disk(&self, path: &Path) -> Disk {
        Disk::with_faults(path, self.faults.clone())
    }

    fn load(dirs: LogDirs) -> Result<LogDirs> {
        dirs.load_all(&LoadOptions {
            threads_per_dir: 2,
            now_ms: 0,
            config_of: &|_| Arc::default(),
            is_stray: &|_, topic_id| topic_id != Some(TOPIC_ID),
            assignment: &|_, _| None,
            file_delete_delay_ms: 60_000,
        })?;
        Ok(dirs)
    }

    pub fn start(&self) -> LogDirs {
        self.try_start().unwrap()
    }
}

fn format(dir: &Path, node_id: i32) {
    let meta = MetaProperties {
        identity: ClusterIdentity {
            cluster_id: "c".to_owned(),
            node_id,
        },
        directory_id: meta_properties::new_directory_id(),
    };
    meta.write(&Disk::new(dir)).unwrap();
}

pub(super) fn append(log: &Log, count: usize) {
    committed(log, produce(log, batch_of(0, &vec!["x"; count]), 0)).unwrap();
}

pub(super) fn partition(n: i32) -> TopicPartition {
    TopicPartition::new("t", n)
}

pub(super) fn create(dirs: &LogDirs, n: i32) -> Arc<Log> {
    dirs.create_log(&partition(n), TOPIC_ID, None, Arc::default(), 0)
        .unwrap()
}

#[test]
fn the_files_of_a_deleted_log_are_closed_although_it_is_still_referenced() {
    let node = Node::new(1);
    let dirs = node.start();
    let log = create(&dirs, 0);
    append(&log, 1);
    let file = Arc::downgrade(&log.segments()[0].open_log().unwrap());

    dirs.delete_logs(std::slice::from_ref(&log), 0).unwrap();
    dirs.deferred_io().run_unlinks(log.disk(), 60_000);

    assert_eq!((log.path().exists(), file.strong_count()), (false, 0));
}

#[test]
fn a_new_directory_is_synced_after_a_crash() {
    let node = Node::new(1);
    create(&node.start(), 0);

    let dirs = node.start();
    let log = &dirs.logs()[0];
    assert!(!log.partition_dir().is_synced());

    dirs.deferred_io().run_syncs(log.disk());
    assert!(log.partition_dir().is_synced());
}

#[test]
fn the_quarantine_is_listed_after_a_restart() {
    let node = Node::new(1);
    let dirs = node.start();
    append(&create(&dirs, 0), 1);
    dirs.logs()[0].truncate_to(0).unwrap();
    dirs.close_cleanly(0).unwrap();

    // Apache Kafka creates a segment in each stray partition.
    let of_kafka = node.paths[0]
        .join(crate::quarantine::DIR_NAME)
        .join("00000000000000000000.log");
    std::fs::write(of_kafka, []).unwrap();

    let files = node.start().dirs()[0].disk().quarantined_files();
    let listed: Vec<_> = files
        .iter()
        .map(|file| (&file.partition, &*file.reason))
        .collect();
    assert_eq!(listed, [(&partition(0), "truncation")]);
}

#[test]
fn a_start_after_a_clean_shutdown_does_not_search_unchanged_segments_for_gaps() {
    let node = Node::new(1);
    let dirs = node.start();
    let log = create(&dirs, 0);
    append(&log, 1);

    // The offset does not fit into the index of the first segment.
    let mut batch = batch_of(0, &["x"]);
    batch.assign_offsets(1 << 32, 0);
    let bytes = [batch.header_bytes().as_slice(), &batch.body].concat();
    log.append_as_follower(&bytes, 0, 0).unwrap();
    dirs.close_cleanly(0).unwrap();

    for has_hashes in [true, false] {
        let dirs = node.start();
        assert_eq!(dirs.logs()[0].suspected_gaps().is_empty(), has_hashes);
        dirs.close_cleanly(0).unwrap();
        std::fs::write(
            node.paths[0].join(crate::checkpoints::SEGMENT_HASHES),
            "damaged",
        )
        .unwrap();
    }
}

#[test]
fn logs_survive_a_clean_stop_and_a_kill() {
    let node = Node::new(2);
    let dirs = node.start();
    for n in 0..6 {
        let log = create(&dirs, n);
        append(&log, n as usize + 1);
    }

    let in_a = dirs
        .logs()
        .iter()
        .filter(|log| log.dir_id() == dirs.dirs()[0].id())
        .count();
    assert_eq!(in_a, 3, "logs are spread evenly");

    dirs.close_cleanly(362).unwrap();
    let file = std::fs::read_to_string(node.paths[0].join(".kafka_cleanshutdown")).unwrap();
    assert_eq!(file, "{\"version\":0,\"brokerEpoch\":362}");
    assert!(!node.paths[0].join(".lock").exists());
    let log_starts = node.paths[0].join("log-start-offset-checkpoint");
    assert!(!log_starts.exists() || std::fs::read_to_string(&log_starts).unwrap() == "0\n0\n");

    // The first iteration drops the directories without closing them, as a kill does.
    for was_clean in [true, false] {
        let dirs = node.start();
        assert!(
            dirs.dirs()
                .iter()
                .all(|dir| dir.was_clean_shutdown() == was_clean)
        );

        assert_eq!(dirs.logs().len(), 6);
        assert!(!node.paths[0].join(".kafka_cleanshutdown").exists());

        for n in 0..6 {
            let log = dirs
                .get_and_configure(&partition(n), TOPIC_ID, &Arc::default())
                .unwrap();
            assert_eq!(
                (log.log_end_offset(), log.high_watermark()),
                (i64::from(n) + 1, i64::from(n) + 1)
            );
        }

        assert!(
            dirs.get_and_configure(&partition(0), Uuid::from_u128(5), &Arc::default())
                .is_none()
        );
    }
}

#[test]
fn a_log_start_that_was_written_survives_a_kill() {
    let node = Node::new(1);
    let dirs = node.start();
    let log = create(&dirs, 0);
    append(&log, 10);
    log.delete_records_before(5).unwrap();
    dirs.checkpoint_log_starts(&dirs.dirs()[0]).unwrap();

    drop((log, dirs));
    let dirs = node.start();
    assert_eq!(dirs.get(&partition(0)).unwrap().log_start_offset(), 5);
}

#[test]
fn a_metadata_log_in_another_directory_is_refused() {
    let node = Node::new(2);
    let dirs = node.start();
    dirs.open_metadata_log(Arc::default(), 0).unwrap();

    dirs.check_metadata_location(&node.paths[0]).unwrap();
    let error = dirs
        .check_metadata_location(&node.paths[1])
        .unwrap_err()
        .to_string();
    assert!(
        error.contains(&node.paths[0].display().to_string()),
        "{error}"
    );
}

#[test]
fn a_deleted_partition_leaves_nothing_to_its_successor() {
    let node = Node::new(1);
    let dirs = node.start();
    let log = create(&dirs, 0);
    append(&log, 10);
    log.flush().unwrap();
    log.delete_records_before(5).unwrap();
    dirs.checkpoint(&dirs.dirs()[0]).unwrap();

    dirs.delete_logs(std::slice::from_ref(&log), 0).unwrap();
    assert!(produce(&log, batch_of(0, &["x"]), 0).is_err());

    let successor = dirs
        .create_log(&partition(0), Uuid::from_u128(78), None, Arc::default(), 0)
        .unwrap();
    append(&successor, 2);

    let content_of = |name: &str| std::fs::read_to_string(node.paths[0].join(name)).unwrap();
    assert_eq!(content_of("recovery-point-offset-checkpoint"), "0\n0\n");
    assert_eq!(content_of("log-start-offset-checkpoint"), "0\n0\n");

    // The old directory is removed after `file_delete_delay_ms`.
    let count = || files(&node.paths[0], "-delete").len();
    assert_eq!(count(), 1);
    let disk = dirs.dirs()[0].disk();
    dirs.deferred_io().run_unlinks(disk, 59_999);
    assert_eq!(count(), 1);
    assert_eq!(dirs.deferred_io().next_unlink_ms(disk), Some(60_000));

    // If the clock is set back by an hour, files must still be deleted after the normal delay, not
    // an hour later.
    const HOUR_MS: i64 = 3_600_000;
    dirs.deferred_io().run_unlinks(disk, 59_999 - HOUR_MS);
    assert_eq!(
        dirs.deferred_io().next_unlink_ms(disk),
        Some(119_999 - HOUR_MS)
    );
    dirs.deferred_io().run_unlinks(disk, 119_999 - HOUR_MS);
    assert_eq!(count(), 0);
}

#[test]
fn invalid_values_are_rejected_as_in_kafka() {
    let node = Node::new(2);
    std::fs::remove_file(node.paths[1].join("meta.properties")).unwrap();
    assert!(node.try_start().is_err(), "not formatted");

    format(&node.paths[1], 2);
    assert!(node.try_start().is_err(), "of two nodes");

    format(&node.paths[1], 1);
    node.start();

    std::fs::create_dir(node.paths[0].join("foreign")).unwrap();
    assert!(node.try_start().is_err(), "a foreign directory");
}

#[test]
fn one_partition_in_two_directories_is_fatal() {
    let node = Node::new(2);
    for dir in &node.paths {
        std::fs::create_dir(dir.join("t-0")).unwrap();
        crate::partition_metadata::write(
            &Disk::new(dir),
            &dir.join("t-0"),
            TOPIC_ID,
            Durability::Synced,
        )
        .unwrap();
    }

    assert!(node.try_start().is_err());
}

#[test]
fn strays_are_set_aside_and_not_deleted() {
    let node = Node::new(1);
    std::fs::create_dir(node.paths[0].join("t-0")).unwrap();
    std::fs::write(
        node.paths[0].join("t-0/00000000000000000000.log"),
        "a record",
    )
    .unwrap();

    let dirs = node.start();
    assert!(dirs.logs().is_empty());
    assert_eq!(files(&node.paths[0], "-stray").len(), 1);
}

#[test]
fn the_metadata_log_is_apart_from_the_others() {
    let node = Node::new(1);
    for expected in 0..3 {
        let dirs = node.start();
        let log = dirs.open_metadata_log(Arc::default(), 0).unwrap();
        assert_eq!(log.log_end_offset(), expected);
        append(&log, 1);
        assert!(dirs.logs().is_empty());
    }

    let text =
        std::fs::read_to_string(node.paths[0].join("__cluster_metadata-0/partition.metadata"))
            .unwrap();
    assert_eq!(text, "version: 0\ntopic_id: AAAAAAAAAAAAAAAAAAAAAQ");
}

/// After a topic is deleted, the checkpoints contain its partitions until they are written again.
/// If the process is killed first, a new topic with the same name must not use these entries.
#[test]
fn a_deleted_partition_leaves_nothing_to_its_successor_after_a_kill() {
    let node = Node::new(1);
    let dirs = node.start();
    let log = create(&dirs, 0);
    append(&log, 10);
    log.delete_records_before(5).unwrap();
    dirs.checkpoint(&dirs.dirs()[0]).unwrap();
    dirs.delete_logs(std::slice::from_ref(&log), 0).unwrap();
    drop((log, dirs));

    append(&create(&node.start(), 0), 2);

    let log = node.start().get(&partition(0)).unwrap();
    assert_eq!((log.log_start_offset(), log.log_end_offset()), (0, 2));
}

#[test]
fn invalid_checkpoints_are_ignored() {
    let node = Node::new(1);
    let dirs = node.start();
    let log = create(&dirs, 0);
    append(&log, 10);
    dirs.checkpoint(&dirs.dirs()[0]).unwrap();
    let path = log.path();
    drop((log, dirs));

    for name in [
        "recovery-point-offset-checkpoint",
        "log-start-offset-checkpoint",
        "replication-offset-checkpoint",
        "cleaner-offset-checkpoint",
    ] {
        std::fs::write(node.paths[0].join(name), [0xff; 50]).unwrap();
    }
    std::fs::write(path.join("leader-epoch-checkpoint"), [0xff; 50]).unwrap();

    let dirs = node.start();
    assert_eq!(dirs.logs().len(), 1);
    assert_eq!(dirs.get(&partition(0)).unwrap().log_end_offset(), 10);
}
