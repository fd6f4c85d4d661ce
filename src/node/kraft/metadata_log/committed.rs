//! Committed metadata of this node: the current image, and the snapshots that replace parts of the
//! log.
//!
//! Both the leader and the followers keep this state. Uncommitted log records are not included,
//! because they may still be truncated.
//!
//! The end of the committed records, without trailing NoOpRecords, is also stored in the file
//! `committed-offset`. It protects against a leader with *another history*: voters that have lost
//! their disks can elect a leader whose log starts again at offset 0. This node then stops with
//! `OtherHistory` instead of giving up its metadata.

use std::sync::Arc;

use ottla_config::BrokerConfig;
use ottla_metadata::{Delta, Image, Record, Replay};
use tracing::{debug, error, info};

use super::history::is_unrelated;
use super::resources::RESERVE_INTERVAL_MS;
use super::snapshot_file::{self, SnapshotError, SnapshotId};
use super::snapshots::{CLEANING_INTERVAL_MS, Snapshots};
use super::store::{Loaded, MetadataLog, MetadataLogError};

/// Whether a write is followed by an fsync.
#[derive(PartialEq, Eq)]
enum Durability {
    PageCache,
    Synced,
}

/// The metadata log together with the state that its committed records produce.
pub(crate) struct CommittedMetadata {
    pub log: MetadataLog,
    /// State after the last committed and applied record.
    pub loaded: Loaded,
    node_id: i32,
    /// End offset of the records that were committed before the start. They are applied only when a
    /// leader reports them as committed again.
    committed_at_start: i64,

    snapshots: Snapshots,
    next_cleaning_ms: i64,
    next_reserve_ms: i64,
}

impl CommittedMetadata {
    /// `loaded` is the state that is known to be committed.
    pub fn new(config: &BrokerConfig, log: MetadataLog, loaded: Loaded, now_ms: i64) -> Self {
        Self {
            node_id: config.node_id,
            committed_at_start: log.read_committed_end().unwrap_or(0),
            snapshots: Snapshots::new(config, log.dir(), &loaded, now_ms),
            next_cleaning_ms: now_ms + CLEANING_INTERVAL_MS,
            next_reserve_ms: now_ms + RESERVE_INTERVAL_MS,
            log,
            loaded,
        }
    }

    pub fn image(&self) -> Arc<Image> {
        Arc::new(self.loaded.replay.image().clone())
    }

    /// Returns the metadata at the end of the log, including records that are not known to be
    /// committed. Blocks.
    pub fn stored_image(&self) -> Arc<Image> {
        match self.log.read_to_end(&self.loaded) {
            Ok(loaded) => Arc::new(loaded.replay.image().clone()),
            // The error is reported when these records are committed.
            Err(_) => self.image(),
        }
    }

    /// Returns the offset of the last committed and applied record.
    pub fn offset(&self) -> i64 {
        self.loaded.replay.image().offset
    }

    /// Returns the end offset of the records that this node knows as committed, in this run or an
    /// earlier one.
    pub fn committed_end(&self) -> i64 {
        self.committed_at_start.max(self.offset() + 1)
    }

    /// Returns whether the log has never contained any records.
    pub fn is_new(&self) -> bool {
        self.log.log().log_end_offset() == 0
    }

    /// Returns the epoch of the last record in this log, committed or not.
    pub fn last_epoch(&self) -> i32 {
        self.log.last_epoch(&self.loaded)
    }

    /// Applies the newly committed records and returns the changes, if there are any.
    pub fn commit(&mut self, high_watermark: i64) -> Result<Option<Delta>, MetadataLogError> {
        let previous_offset = self.offset();
        let previous_bytes = self.loaded.bytes_since_snapshot;
        self.log
            .replay_committed(high_watermark, &mut self.loaded)?;

        let size_bytes = self.loaded.bytes_since_snapshot - previous_bytes;
        self.snapshots
            .record_commit(size_bytes, self.loaded.last_timestamp_ms);
        if self.offset() == previous_offset {
            return Ok(None);
        }

        self.log.meters.applied(self.loaded.last_timestamp_ms);
        self.store_committed_end(Durability::PageCache);
        Ok(Some(self.loaded.replay.take_delta()))
    }

    /// Like [`Self::commit`], for a caller that has already applied the records.
    pub fn commit_applied(&mut self, replay: Replay, size_bytes: u64, written_ms: i64) {
        debug_assert!(
            replay.image().offset >= self.offset(),
            "the committed metadata offset must not decrease"
        );

        self.loaded.replay = replay;
        self.snapshots.record_commit(size_bytes, written_ms);
        self.log.meters.applied(written_ms);
        self.store_committed_end(Durability::PageCache);
    }

    /// Writes the file `committed-offset`. A failure is not fatal, and the next commit repeats the
    /// write.
    fn store_committed_end(&self, durability: Durability) {
        // The stored offset excludes trailing NoOpRecords. An idle log keeps growing by them, so
        // even a recent backup lacks some. If they counted, this node would stop with
        // `OtherHistory` after every restore of the quorum.
        let end = self.loaded.replay.changes_end();
        if end.end_offset < self.committed_at_start {
            // The node is still applying the records of its previous run.
            return;
        }

        let stored = match self.log.write_committed_end(end.end_offset, end.epoch) {
            Ok(file) if durability == Durability::Synced => file.sync_data(),
            Ok(_) => Ok(()),
            Err(error) => Err(error),
        };
        if let Err(error) = stored {
            debug!(%error, "failed to store the committed offset of the metadata log");
        }
    }

    /// Truncates the records that the leader does not have: its `epoch` ended at `end_offset`.
    /// Fails if some of them are committed.
    pub fn truncate_diverging(&self, epoch: i32, end_offset: i64) -> Result<(), MetadataLogError> {
        self.log
            .truncate_diverging(epoch, end_offset, self.committed_end())
    }

    /// Fails if a fetched snapshot conflicts with the metadata that this node has committed: it
    /// ends before the committed records, or it comes from another log.
    fn check_snapshot(&self, id: SnapshotId) -> Result<(), MetadataLogError> {
        let committed = self.committed_end();
        if self.is_snapshot_unrelated(id) || id.end_offset < committed {
            return Err(MetadataLogError::OtherHistory { committed });
        }
        Ok(())
    }

    /// Returns whether a fetched snapshot has none of this node's topics and lacks its
    /// registration.
    fn is_snapshot_unrelated(&self, id: SnapshotId) -> bool {
        // The comparison uses the whole log, because committed records are not yet applied after a
        // restart.
        let whole_log = self.log.read_to_end(&self.loaded);
        let local_image = match &whole_log {
            Ok(loaded) => loaded.replay.image(),
            // The log may be damaged, and the snapshot would then repair it.
            Err(_) => self.loaded.replay.image(),
        };

        let path = self.log.snapshot_part(id);
        let mut has_related_batch = false;
        let mut compare_batch = |records: Vec<Record>| -> Result<(), SnapshotError> {
            if !is_unrelated(local_image, &records, self.node_id) {
                has_related_batch = true;
            }
            Ok(())
        };
        let read = self
            .log
            .retry(|| snapshot_file::read_batches(&path, &mut compare_batch));

        // An unreadable snapshot is reported later, when it is installed.
        read.is_ok() && !has_related_batch
    }

    /// Replaces the state with a fetched snapshot and returns the changes.
    pub fn install(&mut self, id: SnapshotId) -> Result<Delta, MetadataLogError> {
        self.check_snapshot(id)?;

        let before = self.image();
        self.loaded = self.log.install_snapshot(id)?;
        Ok(Delta::between(&before, self.loaded.replay.image()))
    }

    /// Starts to write a snapshot if one is due, after `sync` has made the log durable, and deletes
    /// old snapshots and segments.
    pub fn write_snapshot_if_due(
        &mut self,
        now_ms: i64,
        sync: impl FnOnce() -> Result<i64, MetadataLogError>,
    ) {
        self.snapshots
            .maintain(&self.log, &self.loaded.replay, now_ms, sync);

        // Setting the clock back must not delay the cleanup for long.
        self.next_cleaning_ms = self.next_cleaning_ms.min(now_ms + CLEANING_INTERVAL_MS);
        if now_ms >= self.next_cleaning_ms {
            self.next_cleaning_ms = now_ms + CLEANING_INTERVAL_MS;
            self.snapshots.clean(&self.log, now_ms);
        }
    }

    /// Creates or refills, at regular intervals, the file that reserves disk space for the metadata
    /// log. That space allows topics to be deleted on a full disk.
    pub fn fill_reserve_if_due(&mut self, now_ms: i64) {
        // Setting the clock back must not delay this.
        self.next_reserve_ms = self.next_reserve_ms.min(now_ms + RESERVE_INTERVAL_MS);
        if now_ms >= self.next_reserve_ms {
            self.next_reserve_ms = now_ms + RESERVE_INTERVAL_MS;
            self.log.fill_reserve();
        }
    }

    /// Leaves the files in the same state as a clean shutdown of Kafka.
    pub fn close(&mut self) {
        self.log.set_waits_for_resources(false);
        self.snapshots.wait();
        self.store_committed_end(Durability::Synced);

        match self.log.sync().and_then(|_| self.log.close()) {
            Ok(()) => info!(offset = self.offset(), "metadata log closed"),
            Err(error) => error!(%error, "failed to close metadata log"),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

    use ottla_config::Source;
    use ottla_metadata::records::RemoveTopicRecord;
    use ottla_replica::test_dirs;

    use super::*;

    /// Written by Apache Kafka 4.3.1.
    const SNAPSHOT: SnapshotId = SnapshotId {
        end_offset: 49,
        epoch: 1,
    };

    #[test]
    fn a_deletion_directly_after_a_snapshot_is_reported() {
        let dir = tempfile::tempdir().unwrap();
        let log = test_dirs::open(dir.path()).open_metadata_log(Arc::default(), 0);
        let (log, loaded) = MetadataLog::open_to_follow(log.unwrap()).unwrap();
        let source = Source {
            file: None,
            overrides: &[("log.dirs".to_owned(), dir.path().display().to_string())],
            environment: &|_| None,
        };
        let config = BrokerConfig::load(&source).unwrap();
        let mut metadata = CommittedMetadata::new(&config, log, loaded, 0);

        let golden = Path::new(env!("CARGO_MANIFEST_DIR"))
            .join("../../../tests/golden/kafka-4.3.1-metadata");
        let snapshot = golden.join(SNAPSHOT.file_name());
        fs::copy(snapshot, metadata.log.snapshot_part(SNAPSHOT)).unwrap();
        metadata.install(SNAPSHOT).unwrap();

        let image = metadata.image();
        let topic_id = image.topics.iter().next().unwrap().id;
        let version = image.features.metadata_version();
        let deletion = [RemoveTopicRecord { topic_id }.into()];
        metadata.log.append(&deletion, version, 1, 0).unwrap();

        let delta = metadata.commit(50).unwrap().unwrap();
        assert!(delta.deleted_topics.contains_key(&topic_id));
        assert!(delta.topics.is_empty(), "the others have not changed");
    }
}
