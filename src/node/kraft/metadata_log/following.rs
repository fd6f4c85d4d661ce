//! Follower side of the metadata log on a node: appends the batches of the quorum leader unchanged
//! and applies them once the leader reports them as committed.
//!
//! `Loaded` is the metadata that results from a snapshot and the records applied to it. `retry`
//! repeats an operation that fails for lack of disk space, file descriptors or memory.
//!
//! Appends are not synced here. A voter syncs the log itself before its next Fetch request. An
//! observer does not, as in Kafka: it fetches the records that it loses in a crash again.

use std::path::PathBuf;
use std::sync::Arc;

use ottla_storage::batch::{BatchHeader, HEADER_BYTES};
use ottla_storage::{Log, ReadBound};

use super::quorum_state::QuorumState;
use super::snapshot_file::{self, SnapshotError, SnapshotId};
use super::store::{Loaded, MetadataLog, MetadataLogError};

impl MetadataLog {
    /// Reads the newest snapshot. The log records after it are applied once a leader has reported
    /// its high watermark.
    pub fn open_to_follow(log: Arc<Log>) -> Result<(Self, Loaded), MetadataLogError> {
        let this = Self::of(log);
        let mut loaded = this.load_snapshot()?;

        // The node may have stopped after it had fetched a snapshot, but before it had truncated
        // the log. The log then ends before the snapshot, or in an earlier epoch than the snapshot.
        // In the second case, any records after the snapshot were never committed.
        let snapshot_end = loaded.replay.image().offset + 1;
        let snapshot_epoch = loaded.epoch;
        let log_epoch = this.log().latest_epoch();
        let ends_before_snapshot = this.log().log_end_offset() < snapshot_end;
        let is_of_earlier_epoch = log_epoch.is_some_and(|epoch| epoch < snapshot_epoch);
        if ends_before_snapshot || is_of_earlier_epoch {
            this.log().truncate_fully_and_start_at(snapshot_end)?;
        }

        // The node must not return to an earlier epoch. The log can be ahead of the snapshot, and
        // `quorum-state` can be ahead of both, because an epoch begins before it has records.
        loaded.epoch = loaded.epoch.max(this.log().latest_epoch().unwrap_or(0));
        if let Some(state) = QuorumState::read(this.dir())? {
            loaded.epoch = loaded.epoch.max(state.leader_epoch);
        }
        Ok((this, loaded))
    }

    /// Returns the epoch of the last record in this log, committed or not.
    pub fn last_epoch(&self, loaded: &Loaded) -> i32 {
        // After the installation of a snapshot, the log has no epoch.
        let applied = loaded.replay.image().epoch;
        self.log().latest_epoch().unwrap_or(0).max(applied)
    }

    /// Appends records that were fetched from the end offset of this log. If only the first batches
    /// can be written, the next fetch requests the others again.
    pub fn append_fetched(
        &self,
        records: &[u8],
        leader_epoch: i32,
        now_ms: i64,
    ) -> Result<(), MetadataLogError> {
        // The response is empty, or too short to contain a batch.
        if records.len() < HEADER_BYTES {
            return Ok(());
        }

        let end = self.log().log_end_offset();
        let first = BatchHeader::parse(records)?.base_offset;
        if first != end {
            return Err(MetadataLogError::Gap { end, first });
        }

        self.retry(|| self.log().append_as_follower(records, leader_epoch, now_ms))?;
        self.meters.fetched(self.log().log_end_offset() - end);
        Ok(())
    }

    /// Applies the committed records.
    pub fn replay_committed(
        &self,
        high_watermark: i64,
        loaded: &mut Loaded,
    ) -> Result<(), MetadataLogError> {
        self.log().raise_high_watermark(high_watermark);
        let from = loaded.replay.image().offset + 1;
        self.replay_from(from, ReadBound::HighWatermark, loaded)
    }

    /// Truncates the records that the leader does not have: its `epoch` ended at `end_offset`.
    /// Records before `committed` are never truncated.
    pub(super) fn truncate_diverging(
        &self,
        epoch: i32,
        end_offset: i64,
        committed: i64,
    ) -> Result<(), MetadataLogError> {
        let log = self.log();
        let to = match log.end_offset_for_epoch(epoch) {
            // Both logs have this epoch, and agree up to the earlier of its two ends.
            Some((local_epoch, local_end)) if local_epoch == epoch => local_end.min(end_offset),
            // This log lacks the epoch, so the logs agree at most up to the end of the one before.
            Some((_, local_end)) => local_end,
            // No common epoch is known, so no record is certain to match.
            None => log.log_start_offset(),
        };
        if to < committed {
            // A legitimate leader has all committed records. This one has an unrelated or older
            // log, for example because the voters have lost their disks.
            return Err(MetadataLogError::OtherHistory { committed });
        }

        tracing::info!(
            from = log.log_end_offset(),
            to,
            "truncated uncommitted metadata"
        );
        self.retry(|| log.truncate_to(to))?;
        self.sync().map(drop)
    }

    /// Returns the path of the file for a snapshot that is being fetched.
    pub fn snapshot_part(&self, id: SnapshotId) -> PathBuf {
        snapshot_file::part_path(&self.dir().join(id.file_name()))
    }

    /// Replaces the contents of this log with a completely fetched snapshot.
    pub fn install_snapshot(&self, id: SnapshotId) -> Result<Loaded, MetadataLogError> {
        let path = self.dir().join(id.file_name());
        self.retry(|| {
            // An I/O error is a problem of the local disk. Any other error means that the download
            // is damaged and can be fetched again.
            snapshot_file::adopt(&path).map_err(|error| match error {
                SnapshotError::Io { .. } => MetadataLogError::Snapshot(error),
                _ => MetadataLogError::FetchedSnapshot(error),
            })
        })?;

        self.retry(|| self.log().truncate_fully_and_start_at(id.end_offset))?;
        self.retry(|| self.load_snapshot())
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use ottla_replica::test_dirs;
    use ottla_storage::disk::{Disk, DiskOp, Faults, RESERVE_FILE};

    use super::*;

    /// Files written by Apache Kafka 4.3.1: 88 records, and a snapshot of the first 49.
    const LOG: &str = "00000000000000000000.log";
    const SNAPSHOT: SnapshotId = SnapshotId {
        end_offset: 49,
        epoch: 1,
    };

    fn golden(name: &str) -> Vec<u8> {
        let dir = Path::new(env!("CARGO_MANIFEST_DIR"))
            .join("../../../tests/golden/kafka-4.3.1-metadata");
        fs::read(dir.join(name)).unwrap()
    }

    fn follow(dir: &Path) -> (MetadataLog, Loaded) {
        let dirs = test_dirs::open(dir);
        MetadataLog::open_to_follow(dirs.open_metadata_log(Arc::default(), 0).unwrap()).unwrap()
    }

    #[test]
    fn only_uncommitted_records_are_truncated() {
        let dir = tempfile::tempdir().unwrap();
        let (log, mut loaded) = follow(dir.path());
        assert_eq!(
            (log.last_epoch(&loaded), loaded.replay.image().offset),
            (0, -1)
        );

        let records = golden(LOG);
        log.append_fetched(&records, 2, 0).unwrap();
        log.replay_committed(49, &mut loaded).unwrap();
        assert_eq!(
            (log.last_epoch(&loaded), loaded.replay.image().offset),
            (2, 48)
        );

        let again = log.append_fetched(&records, 2, 0);
        assert!(matches!(
            again,
            Err(MetadataLogError::Gap { end: 88, first: 0 })
        ));

        let too_far = log.truncate_diverging(1, 40, 49);
        assert!(matches!(
            too_far,
            Err(MetadataLogError::OtherHistory { committed: 49 })
        ));

        log.truncate_diverging(1, 49, 49).unwrap();
        assert_eq!(
            (log.log().log_end_offset(), log.last_epoch(&loaded)),
            (49, 1)
        );
    }

    /// A disk that is full for one write.
    struct FullOnce {
        /// Index of the write that fails.
        failing_write: AtomicUsize,
        write_count: AtomicUsize,
    }

    impl FullOnce {
        fn disarmed() -> Self {
            Self {
                failing_write: AtomicUsize::new(usize::MAX),
                write_count: AtomicUsize::new(0),
            }
        }

        /// Lets this number of writes succeed from now on, and the next one fail.
        fn fail_after(&self, successful_writes: usize) {
            self.write_count.store(0, Ordering::SeqCst);
            self.failing_write
                .store(successful_writes, Ordering::SeqCst);
        }

        fn has_failed(&self) -> bool {
            self.write_count.load(Ordering::SeqCst) > self.failing_write.load(Ordering::SeqCst)
        }
    }

    impl Faults for FullOnce {
        fn before(&self, op: DiskOp, path: &Path) -> std::io::Result<()> {
            if op != DiskOp::Write || path.ends_with(RESERVE_FILE) {
                return Ok(());
            }

            let index = self.write_count.fetch_add(1, Ordering::SeqCst);
            if index == self.failing_write.load(Ordering::SeqCst) {
                return Err(std::io::ErrorKind::StorageFull.into());
            }
            Ok(())
        }
    }

    #[test]
    fn followers_repeat_writes_that_fail_on_a_full_disk() {
        // Each iteration fails one write later, until the scenario has no further write.
        for successful in 0.. {
            let dir = tempfile::tempdir().unwrap();
            let full = Arc::new(FullOnce::disarmed());
            let dirs =
                test_dirs::open_on(&[dir.path()], |path| Disk::with_faults(path, full.clone()));
            let log = MetadataLog::of(dirs.open_metadata_log(Arc::default(), 0).unwrap());
            log.fill_reserve();

            full.fail_after(successful);
            let state = QuorumState::unattached(None);
            log.write_quorum_state(&state).unwrap();
            for _fetch in 0..2 {
                let appended_bytes = fs::read(log.dir().join(LOG)).map_or(0, |bytes| bytes.len());
                log.append_fetched(&golden(LOG)[appended_bytes..], 2, 0)
                    .unwrap();
            }

            assert_eq!(log.sync().unwrap(), 88);
            assert_eq!(fs::read(log.dir().join(LOG)).unwrap(), golden(LOG));
            assert_eq!(QuorumState::read(log.dir()).unwrap(), Some(state));

            if !full.has_failed() {
                assert!(successful > 3);
                return;
            }
        }
    }

    #[test]
    fn a_fetched_snapshot_replaces_the_epochs_of_the_log() {
        let dir = tempfile::tempdir().unwrap();
        let (log, _) = follow(dir.path());
        log.append_fetched(&golden(LOG), 1, 0).unwrap();

        let later = SnapshotId {
            end_offset: 200,
            epoch: 5,
        };
        fs::write(log.snapshot_part(later), golden(&SNAPSHOT.file_name())).unwrap();
        let installed = log.install_snapshot(later).unwrap();
        assert_eq!(
            (log.log().latest_epoch(), log.last_epoch(&installed)),
            (None, 5)
        );
    }

    #[test]
    fn a_snapshot_of_a_later_epoch_replaces_a_longer_log_at_startup() {
        let dir = tempfile::tempdir().unwrap();
        let (log, _) = follow(dir.path());
        log.append_fetched(&golden(LOG), 2, 0).unwrap();

        let later = SnapshotId {
            epoch: 5,
            ..SNAPSHOT
        };
        fs::write(
            log.dir().join(later.file_name()),
            golden(&SNAPSHOT.file_name()),
        )
        .unwrap();
        drop(log);

        let (log, loaded) = follow(dir.path());
        assert_eq!(
            (log.log().log_end_offset(), log.last_epoch(&loaded)),
            (49, 5)
        );
    }

    #[test]
    fn a_fetched_snapshot_replaces_the_log() {
        let dir = tempfile::tempdir().unwrap();
        let other = tempfile::tempdir().unwrap();
        let (log, mut loaded) = follow(dir.path());
        log.append_fetched(&golden(LOG), 2, 0).unwrap();
        log.replay_committed(49, &mut loaded).unwrap();

        let (other, empty) = follow(other.path());
        assert_eq!(empty.replay.image().offset, -1);
        let snapshot = golden(&SNAPSHOT.file_name());
        let part = other.snapshot_part(SNAPSHOT);
        fs::write(&part, &snapshot[..snapshot.len() - 1]).unwrap();
        let torn = other.install_snapshot(SNAPSHOT).err().unwrap();
        assert!(torn.is_bad_response(), "{torn}");

        fs::write(&part, &snapshot).unwrap();
        let installed = other.install_snapshot(SNAPSHOT).unwrap();
        assert_eq!(installed.replay.image(), loaded.replay.image());
        assert_eq!(
            (other.log().log_end_offset(), other.last_epoch(&installed)),
            (49, 1)
        );
    }
}
