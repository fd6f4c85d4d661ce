//! Schedules and writes snapshots of the metadata, and deletes the old snapshots and log segments
//! that they replace.
//!
//! A snapshot is written on its own thread. The image is immutable and cheap to clone, and neither
//! a leader nor a follower of the log may be blocked by a disk that writes gigabytes of metadata.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::thread::JoinHandle;

use ottla_config::{BrokerConfig, Settings as _, keys};
use ottla_metadata::{Image, Replay};
use tracing::{info, warn};

use super::metrics::RaftMeters;
use super::snapshot_file::{self, Head, Quorum, SnapshotId};
use super::store::{Loaded, MetadataLog, MetadataLogError, control_voters};

/// Interval of the check for old snapshots and segments.
pub(crate) const CLEANING_INTERVAL_MS: i64 = 60_000;
/// Minimum age of the latest snapshot before damage to the metadata log causes a new one.
const REPAIR_INTERVAL_MS: i64 = 500;

pub(crate) struct Snapshots {
    dir: PathBuf,
    limits: Limits,
    bytes_since: u64,
    last_ms: i64,
    last_timestamp_ms: i64,
    /// End offset of the newest snapshot.
    end_offset: i64,
    /// Thread that writes a snapshot, and returns whether it has succeeded.
    writing: Option<JoinHandle<bool>>,
    /// Whether the snapshot in progress replaces damaged records.
    is_repairing: bool,
}

struct Limits {
    bytes_between: u64,
    interval_ms: i64,
    retention_bytes: i64,
    retention_ms: i64,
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
            bytes_since: loaded.bytes_since_snapshot,
            last_ms: now_ms,
            last_timestamp_ms: loaded.last_timestamp_ms,
            end_offset: loaded.replay.image().offset + 1,
            writing: None,
            is_repairing: false,
        }
    }

    pub(crate) fn record_commit(&mut self, size_bytes: u64, written_ms: i64) {
        self.bytes_since += size_bytes;
        self.last_timestamp_ms = written_ms;
    }

    /// Starts to write a snapshot if one is due, after `sync` has made the log durable. A snapshot
    /// is also due if a follower needs damaged records that are committed: it then replaces them
    /// (decision 27).
    pub(crate) fn maintain(
        &mut self,
        log: &MetadataLog,
        replay: &Replay,
        now_ms: i64,
        sync: impl FnOnce() -> Result<i64, MetadataLogError>,
    ) {
        if self
            .writing
            .as_ref()
            .is_some_and(|writing| !writing.is_finished())
            || replay.in_transaction()
        {
            return;
        }
        if std::mem::take(&mut self.is_repairing) && self.wait() {
            self.replace_damage(log);
        }
        let is_large = self.bytes_since >= self.limits.bytes_between;
        let is_old =
            self.limits.interval_ms > 0 && now_ms - self.last_ms >= self.limits.interval_ms;
        let image = replay.image();
        let has_damage = (0..=image.offset).contains(&log.served_damage.load(Ordering::Acquire));
        // The interval limits the attempts if the snapshot cannot be written.
        let repairs = has_damage && !(0..REPAIR_INTERVAL_MS).contains(&(now_ms - self.last_ms));
        if !repairs && (!(is_large || is_old) || image.offset < self.end_offset) {
            return;
        }
        // The records of a snapshot must be durable in the log too. Otherwise a crash could leave a
        // snapshot that is ahead of the log.
        if let Err(error) = sync() {
            warn!(%error, "metadata snapshot skipped: failed to sync metadata log");
            return;
        }
        self.bytes_since = 0;
        self.last_ms = now_ms;
        self.end_offset = image.offset + 1;
        let (image, path, head) = (
            image.clone(),
            self.path_of(image),
            head(image, self.last_timestamp_ms, now_ms),
        );
        let meters = log.meters.clone();
        let spawned = std::thread::Builder::new()
            .name("metadata-snapshot".into())
            .spawn(move || write(&image, &path, &head, &meters));
        match spawned {
            Ok(writing) => (self.writing, self.is_repairing) = (Some(writing), has_damage),
            Err(error) => warn!(%error, "metadata snapshot skipped: failed to start thread"),
        }
    }

    /// Deletes the oldest snapshots while the total size or their age exceeds the limit, and the
    /// part of the log before the oldest remaining snapshot.
    pub(crate) fn clean(&self, log: &MetadataLog, now_ms: i64) {
        if let Err(error) = self.try_clean(log, now_ms) {
            warn!(%error, "failed to delete old metadata snapshots and segments");
        }
    }

    /// Waits until the snapshot in progress has been written. Returns whether there was one, and it
    /// has succeeded.
    pub(crate) fn wait(&mut self) -> bool {
        let written = self.writing.take().map(JoinHandle::join);
        if matches!(written, Some(Err(_))) {
            warn!("metadata snapshot thread panicked");
        }
        matches!(written, Some(Ok(true)))
    }

    /// Advances the log start offset to the newest snapshot, so that followers before it fetch the
    /// snapshot.
    fn replace_damage(&self, log: &MetadataLog) {
        let end_offset = self.end_offset;
        if let Err(error) = log.log().delete_records_before(end_offset) {
            return warn!(%error, "failed to delete metadata log segments before the snapshot");
        }
        let replaced = |offset| (offset < end_offset).then_some(-1);
        if (log
            .served_damage
            .fetch_update(Ordering::AcqRel, Ordering::Acquire, replaced))
        .is_ok()
        {
            info!(end_offset, "replaced damaged metadata with a new snapshot");
        }
    }

    fn try_clean(&self, log: &MetadataLog, now_ms: i64) -> Result<(), MetadataLogError> {
        let snapshots = log.snapshots()?;
        let size_of = |path: &PathBuf| fs::metadata(path).map_or(0, |meta| meta.len());
        let mut total: u64 = snapshots.iter().map(|(_, path)| size_of(path)).sum();
        total += log.log().size_bytes();
        let mut keep_from = None;
        for pair in snapshots.windows(2) {
            let [(_, oldest), (next, _)] = pair else {
                break;
            };
            let is_large = self.limits.retention_bytes >= 0
                && i64::try_from(total).unwrap_or(i64::MAX) > self.limits.retention_bytes;
            let is_old = self.limits.retention_ms >= 0
                && now_ms - modified_ms(oldest) > self.limits.retention_ms;
            if !is_large && !is_old {
                break;
            }
            total = total.saturating_sub(size_of(oldest));
            remove(oldest)?;
            keep_from = Some(next.end_offset);
        }
        if let Some(end_offset) = keep_from {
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

fn write(image: &Image, path: &Path, head: &Head, meters: &RaftMeters) -> bool {
    let written = snapshot_file::write(path, head, image.records());
    match &written {
        Ok(()) => info!(path = %path.display(), "metadata snapshot written"),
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

/// Renames the file before it is deleted, as in Kafka, so that a crash in between leaves no file
/// with the name of a snapshot.
fn remove(path: &Path) -> Result<(), MetadataLogError> {
    let mut name = path.file_name().unwrap_or_default().to_owned();
    name.push(".deleted");
    let deleted = path.with_file_name(name);
    let removed = fs::rename(path, &deleted).and_then(|()| fs::remove_file(&deleted));
    removed.map_err(|source| MetadataLogError::Io {
        path: path.to_owned(),
        source,
    })
}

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
            bytes_since: 0,
            last_ms: 0,
            last_timestamp_ms: 0,
            end_offset: 0,
            writing: None,
            is_repairing: false,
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
