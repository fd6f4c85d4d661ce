//! Schedules and writes snapshots of the metadata, and deletes the old snapshots and log segments
//! that they replace.
//!
//! A snapshot is written on its own thread. The image is immutable and cheap to clone, and neither
//! a leader nor a follower of the log may be blocked by a disk that writes gigabytes of metadata.
//!
//! Snapshots also repair the log of a leader (`docs/developing/repair.md`):
//!
//! 1. The fetch of a follower hits a damaged batch, whose offset is stored in `served_damage`.
//! 2. Once that offset is committed, a snapshot is written from the image in memory.
//! 3. The log start offset advances to the end of the snapshot.
//! 4. The next fetch of the follower is before the log start, so it receives the snapshot.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::thread::JoinHandle;

use ottla_config::{BrokerConfig, Settings as _, keys};
use ottla_metadata::{Image, Replay};
use tracing::{info, warn};

use super::metrics::RaftMeters;
use super::snapshot_file::{self, Head, Quorum, SnapshotId};
use super::store::{Loaded, MetadataLog, MetadataLogError, control_voters, io_error};

/// Interval of the check for old snapshots and segments.
pub(crate) const CLEANING_INTERVAL_MS: i64 = 60_000;
/// Minimum age of the latest snapshot before damage to the metadata log causes a new one.
const REPAIR_INTERVAL_MS: i64 = 500;

/// Decides when the next snapshot is due, and owns the thread that writes it.
pub(crate) struct Snapshots {
    dir: PathBuf,
    limits: Limits,

    /// Size of the records that were committed after the newest snapshot.
    bytes_since_snapshot: u64,
    /// Time at which the last snapshot was started, or at which the node started.
    last_snapshot_ms: i64,
    /// Timestamp of the last committed record, for the header of the next snapshot.
    last_timestamp_ms: i64,
    /// End offset of the newest snapshot.
    end_offset: i64,

    /// The snapshot that was started last, until its thread is joined.
    writer: Option<Writer>,
}

/// A thread that writes one snapshot.
struct Writer {
    /// Returns whether the snapshot was written.
    thread: JoinHandle<bool>,
    /// Whether the snapshot replaces damaged records.
    is_repair: bool,
}

impl Writer {
    /// Waits for the thread, and returns whether it has written the snapshot.
    fn join(self) -> bool {
        self.thread.join().unwrap_or_else(|_| {
            warn!("metadata snapshot thread panicked");
            false
        })
    }
}

/// Settings for the interval and the retention of snapshots.
struct Limits {
    bytes_between: u64,
    /// 0 disables snapshots by time.
    interval_ms: i64,
    /// Limit for the log and the snapshots together; negative if there is none.
    retention_bytes: i64,
    /// Negative if there is no limit.
    retention_ms: i64,
}

impl Limits {
    /// Returns whether the oldest snapshot must be deleted. `total_bytes` is the size of the log
    /// and all snapshots.
    fn exceeds_retention(&self, oldest: &Path, total_bytes: u64, now_ms: i64) -> bool {
        let total_bytes = i64::try_from(total_bytes).unwrap_or(i64::MAX);
        let is_large = self.retention_bytes >= 0 && total_bytes > self.retention_bytes;
        let is_old = self.retention_ms >= 0 && now_ms - modified_ms(oldest) > self.retention_ms;
        is_large || is_old
    }
}

impl Snapshots {
    pub(crate) fn new(config: &BrokerConfig, dir: &Path, loaded: &Loaded, now_ms: i64) -> Self {
        let bytes_between = config.get(keys::METADATA_LOG_MAX_RECORD_BYTES_BETWEEN_SNAPSHOTS);
        Self {
            dir: dir.to_owned(),
            limits: Limits {
                bytes_between: u64::try_from(bytes_between).unwrap_or(u64::MAX),
                interval_ms: config.get(keys::METADATA_LOG_MAX_SNAPSHOT_INTERVAL_MS),
                retention_bytes: config.get(keys::METADATA_MAX_RETENTION_BYTES),
                retention_ms: config.get(keys::METADATA_MAX_RETENTION_MS),
            },
            bytes_since_snapshot: loaded.bytes_since_snapshot,
            last_snapshot_ms: now_ms,
            last_timestamp_ms: loaded.last_timestamp_ms,
            end_offset: loaded.replay.image().offset + 1,
            writer: None,
        }
    }

    pub(crate) fn record_commit(&mut self, size_bytes: u64, written_ms: i64) {
        self.bytes_since_snapshot += size_bytes;
        self.last_timestamp_ms = written_ms;
    }

    /// Starts to write a snapshot if one is due, after `sync` has made the log durable. A snapshot
    /// is also due if a follower needs damaged records that are committed: it then replaces them
    /// (`docs/developing/repair.md`).
    pub(crate) fn maintain(
        &mut self,
        log: &MetadataLog,
        replay: &Replay,
        now_ms: i64,
        sync: impl FnOnce() -> Result<i64, MetadataLogError>,
    ) {
        let is_writing = self
            .writer
            .as_ref()
            .is_some_and(|writer| !writer.thread.is_finished());
        // A snapshot must not end within a metadata transaction, because its records take effect
        // only together.
        if is_writing || replay.in_transaction() {
            return;
        }

        // The snapshot that replaces damaged records has finished. This is step 3 of the repair.
        let repair = self.writer.take_if(|writer| writer.is_repair);
        if let Some(writer) = repair {
            let has_succeeded = writer.join();
            if has_succeeded {
                self.replace_damage(log);
            }
        }

        let image = replay.image();
        // A snapshot cannot replace records that are not committed yet.
        let has_damage = log.served_damage.is_before(image.offset + 1);
        if !self.is_due(image, has_damage, now_ms) {
            return;
        }

        // The records of a snapshot must be durable in the log too. Otherwise a crash could leave a
        // snapshot that is ahead of the log.
        if let Err(error) = sync() {
            warn!(%error, "metadata snapshot skipped: failed to sync metadata log");
            return;
        }

        self.bytes_since_snapshot = 0;
        self.last_snapshot_ms = now_ms;
        self.end_offset = image.offset + 1;
        match self.spawn_writer(log, image, now_ms) {
            Ok(thread) => {
                self.writer = Some(Writer {
                    thread,
                    is_repair: has_damage,
                });
            }
            Err(error) => warn!(%error, "metadata snapshot skipped: failed to start thread"),
        }
    }

    fn is_due(&self, image: &Image, has_damage: bool, now_ms: i64) -> bool {
        let age_ms = now_ms - self.last_snapshot_ms;

        // The interval limits the attempts if the snapshot cannot be written. A negative age means
        // that the clock was set back, which must not delay the repair.
        let is_recent = (0..REPAIR_INTERVAL_MS).contains(&age_ms);
        if has_damage && !is_recent {
            return true;
        }

        let has_new_records = image.offset >= self.end_offset;
        let is_large = self.bytes_since_snapshot >= self.limits.bytes_between;
        let is_old = self.limits.interval_ms > 0 && age_ms >= self.limits.interval_ms;
        has_new_records && (is_large || is_old)
    }

    fn spawn_writer(
        &self,
        log: &MetadataLog,
        image: &Image,
        now_ms: i64,
    ) -> io::Result<JoinHandle<bool>> {
        let path = self.path_of(image);
        let head = head(image, self.last_timestamp_ms, now_ms);
        let image = image.clone();
        let meters = log.meters.clone();

        std::thread::Builder::new()
            .name("metadata-snapshot".into())
            .spawn(move || write(&image, &path, &head, &meters))
    }

    /// Deletes the oldest snapshots while the total size or their age exceeds the limit, and the
    /// part of the log before the oldest remaining snapshot.
    pub(crate) fn clean(&self, log: &MetadataLog, now_ms: i64) {
        if let Err(error) = self.try_clean(log, now_ms) {
            warn!(%error, "failed to delete old metadata snapshots and segments");
        }
    }

    /// Waits until the snapshot in progress, if there is one, has been written or has failed.
    pub(crate) fn wait(&mut self) {
        if let Some(writer) = self.writer.take() {
            writer.join();
        }
    }

    /// Advances the log start offset to the newest snapshot, so that followers before it fetch the
    /// snapshot.
    fn replace_damage(&self, log: &MetadataLog) {
        let end_offset = self.end_offset;
        if let Err(error) = log.log().delete_records_before(end_offset) {
            warn!(%error, "failed to delete metadata log segments before the snapshot");
            return;
        }

        // Damage that was found after the end of this snapshot stays recorded, and needs another
        // one.
        let is_repaired = log.served_damage.clear_before(end_offset);
        if is_repaired {
            info!(end_offset, "replaced damaged metadata with a new snapshot");
        }
    }

    fn try_clean(&self, log: &MetadataLog, now_ms: i64) -> Result<(), MetadataLogError> {
        let snapshots = log.snapshots()?;
        let file_size = |path: &PathBuf| fs::metadata(path).map_or(0, |meta| meta.len());
        let snapshots_bytes: u64 = snapshots.iter().map(|(_, path)| file_size(path)).sum();
        let mut total_bytes = snapshots_bytes + log.log().size_bytes();

        // Only a snapshot with a successor is deleted, so the newest one always remains.
        let mut keep_from = None;
        for pair in snapshots.windows(2) {
            let [(_, oldest), (next, _)] = pair else {
                break;
            };
            if !self.limits.exceeds_retention(oldest, total_bytes, now_ms) {
                break;
            }

            // The rename of the next snapshot may not be synced yet. It must be durable before the
            // older snapshot and its log segments are deleted.
            fs::File::open(&self.dir)
                .and_then(|dir| dir.sync_all())
                .map_err(io_error(&self.dir))?;

            total_bytes = total_bytes.saturating_sub(file_size(oldest));
            // Without a rename to `.deleted`, the next check repeats a removal that has failed.
            fs::remove_file(oldest).map_err(io_error(oldest))?;
            keep_from = Some(next.end_offset);
        }

        if let Some(end_offset) = keep_from {
            // The first call advances the log start offset, and the second deletes the segments
            // before it.
            if let Err(error) = log.log().delete_records_before(end_offset) {
                warn!(%error, "failed to delete metadata log segments before the snapshot");
            }
            log.log().apply_retention(now_ms)?;
        }
        Ok(())
    }

    fn path_of(&self, image: &Image) -> PathBuf {
        let id = SnapshotId {
            end_offset: image.offset + 1,
            epoch: image.epoch,
        };
        self.dir.join(id.file_name())
    }
}

/// Returns the header data for a snapshot of `image`.
pub(super) fn head(image: &Image, last_timestamp_ms: i64, now_ms: i64) -> Head {
    let kraft_version = image.features.kraft_version;
    Head {
        epoch: image.epoch,
        quorum: (kraft_version > 0).then(|| Quorum {
            kraft_version,
            voters: control_voters(&image.voters),
        }),
        last_contained_log_timestamp: last_timestamp_ms,
        metadata_version: image.features.metadata_version(),
        now_ms,
    }
}

/// Writes a snapshot, and returns whether that has succeeded. Blocks.
fn write(image: &Image, path: &Path, head: &Head, meters: &RaftMeters) -> bool {
    let written = snapshot_file::write(path, head, image.records());
    match &written {
        Ok(()) => {
            info!(path = %path.display(), "metadata snapshot written");
            meters.snapshot_written();
        }
        Err(error) => {
            warn!(%error, "failed to write metadata snapshot");
            meters.failed();
            // The incomplete file may have taken the last free space. It does not exist if its
            // creation failed.
            let _ = fs::remove_file(snapshot_file::part_path(path));
        }
    }
    written.is_ok()
}

/// Returns the modification time of a file. If it is unknown, the file never counts as old.
fn modified_ms(path: &Path) -> i64 {
    let modified = fs::metadata(path).and_then(|meta| meta.modified());
    modified
        .ok()
        .and_then(|at| at.duration_since(std::time::UNIX_EPOCH).ok())
        .and_then(|age| i64::try_from(age.as_millis()).ok())
        .unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use ottla_metadata::records::{FeatureLevelRecord, NoOpRecord};
    use ottla_metadata::{MetadataVersion, Record};
    use ottla_storage::dirs::{ClusterIdentity, MetaProperties, new_directory_id};
    use ottla_storage::disk::Disk;
    use ottla_storage::{LogConfig, LogDirs};

    use super::*;

    const LIMITS: Limits = Limits {
        bytes_between: 1000,
        interval_ms: 0,
        retention_bytes: 6000,
        retention_ms: -1,
    };

    fn formatted(dir: &Path) {
        let meta = MetaProperties {
            identity: ClusterIdentity {
                cluster_id: "c".into(),
                node_id: 1,
            },
            directory_id: new_directory_id(),
        };
        meta.write(&Disk::new(dir)).unwrap();
    }

    fn open(dir: &Path) -> (LogDirs, MetadataLog, Loaded) {
        let dirs = LogDirs::open(&[dir.to_owned()], None).unwrap();
        let small = LogConfig {
            segment_bytes: 2000,
            retention_ms: -1,
            cleanup_delete: false,
            ..LogConfig::default()
        };
        let log = dirs.open_metadata_log(Arc::new(small), 0).unwrap();
        let (log, loaded) = MetadataLog::open(log).unwrap();
        (dirs, log, loaded)
    }

    #[test]
    fn old_snapshots_and_segments_are_deleted() {
        let dir = tempfile::tempdir().unwrap();
        formatted(dir.path());
        let (dirs, log, loaded) = open(dir.path());
        let mut snapshots = Snapshots {
            dir: log.dir().to_owned(),
            limits: LIMITS,
            bytes_since_snapshot: 0,
            last_snapshot_ms: 0,
            last_timestamp_ms: 0,
            end_offset: 0,
            writer: None,
        };

        let mut replay = loaded.replay;
        let mut append = |record: Record, snapshots: &mut Snapshots| {
            let appended = log
                .append(std::slice::from_ref(&record), MetadataVersion::LATEST, 1, 0)
                .unwrap();
            log.commit().unwrap();
            replay.apply(&record, appended.first_offset, 1).unwrap();
            snapshots.record_commit(appended.size_bytes, 0);
            snapshots.maintain(&log, &replay, 0, || log.sync());
            snapshots.wait();
        };

        let name = "metadata.version".to_owned();
        append(
            FeatureLevelRecord {
                name,
                feature_level: 30,
            }
            .into(),
            &mut snapshots,
        );
        for _ in 0..200 {
            append(NoOpRecord {}.into(), &mut snapshots);
        }
        assert!(log.snapshots().unwrap().len() > 5);

        // A snapshot whose removal fails must stay in the list. `unlink` fails for a directory.
        let (_, first) = log.snapshots().unwrap().remove(0);
        fs::remove_file(&first).unwrap();
        fs::create_dir(&first).unwrap();
        assert!(snapshots.try_clean(&log, 0).is_err());
        assert_eq!(log.snapshots().unwrap()[0].1, first);
        fs::remove_dir(&first).unwrap();

        snapshots.clean(&log, 0);
        let remaining = log.snapshots().unwrap();
        let oldest = remaining.first().unwrap().0.end_offset;
        assert!(oldest > 0 && log.log().log_start_offset() == oldest);

        let before = replay.image().clone();
        drop((dirs, log));
        let (_dirs, _log, loaded) = open(dir.path());
        assert_eq!(*loaded.replay.image(), before);
    }
}
