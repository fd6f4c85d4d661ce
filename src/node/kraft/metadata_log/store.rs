//! The metadata log and its snapshots on disk: loads them into an image, and appends and syncs
//! records.
//!
//! An `Image` is the cluster metadata at one offset; its `offset` is that of the last applied
//! record. A `Replay` builds an image from records and collects the changes. `MetadataLog::retry`
//! repeats an operation that fails for lack of disk space, file descriptors or memory.
//!
//! A record is committed when it is durable on a majority of the voters. [`MetadataLog::sync`]
//! makes it durable on this node, and must complete before any response or confirmation is sent.

use std::fs;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use ottla_base::FileSlice;
use ottla_config::{BrokerConfig, Settings as _, keys};
use ottla_metadata::image::{ImageError, Voter as ImageVoter};
use ottla_metadata::raft::LogPosition;
use ottla_metadata::{Image, MetadataVersion, Record, RecordError, Replay};
use ottla_storage::batch::control::{ControlRecord, Voter, VoterEndpoint, control_batch};
use ottla_storage::batch::{BatchError, BatchHeader, BatchOptions, ValidBatch};
use ottla_storage::names::FileKind;
use ottla_storage::{
    AppendError, AppendOrigin, Log, LogConfig, ReadBound, ReadError, ReadOptions, StorageError,
};
use thiserror::Error;

use super::batches::{BATCH_BYTES_MAX, Entry, MetadataBatchError, data_batch, decode_first};
use super::metrics::RaftMeters;
use super::positions::{self, SYNCED};
use super::quorum_state::{QuorumState, QuorumStateError};
use super::resources::ResourceState;
use super::snapshot_file::{self, Quorum, SnapshotError, SnapshotId};

/// Size of one read while the log is replayed or searched.
const READ_BYTES: usize = 1 << 20;
/// Most bytes of a segment that are read into memory at once, whatever size was requested. This is
/// enough for the largest batch, so that each read makes progress.
const SLICE_BYTES_MAX: usize = BATCH_BYTES_MAX;
/// Highest level of `metadata.version` that this build supports.
const LATEST_LEVEL: i16 = MetadataVersion::LATEST.0;

/// Error that prevents reading or writing the metadata log. A node cannot run without it.
#[derive(Debug, Error)]
pub enum MetadataLogError {
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error(transparent)]
    Append(#[from] AppendError),
    #[error(transparent)]
    Batch(#[from] MetadataBatchError),
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    #[error("the fetched snapshot is damaged: {0}")]
    FetchedSnapshot(SnapshotError),
    #[error(transparent)]
    QuorumState(#[from] QuorumStateError),
    #[error(transparent)]
    Encode(#[from] RecordError),
    #[error("offset {offset}: {source}")]
    Apply { offset: i64, source: ImageError },
    #[error("{path}: {source}")]
    Io { path: PathBuf, source: io::Error },
    #[error(
        "{dir} is formatted with {feature}={level}, and Ottla supports the features of Apache \
         Kafka 4.4 (metadata.version {LATEST_LEVEL}). The metadata log is still empty: remove \
         meta.properties and __cluster_metadata-0 from that directory and format it again with \
         --release-version 4.4"
    )]
    FormattedForNewerRelease {
        dir: PathBuf,
        feature: String,
        level: i16,
    },
    #[error(
        "the metadata log starts at offset {log_start}, but no snapshot covers the records before \
         it: {dir}"
    )]
    NoSnapshot { log_start: i64, dir: PathBuf },
    #[error(
        "{path} is damaged: the metadata records from offset {first_offset} to {next_offset} are \
         unreadable. Start the node again to repair the log"
    )]
    Damaged {
        path: PathBuf,
        first_offset: i64,
        next_offset: i64,
    },
    #[error(
        "the metadata log is damaged at offset {offset}; a new snapshot replaces the records once \
         they are committed"
    )]
    NeedsSnapshot { offset: i64 },
    /// The message says what the operator has to do.
    #[error("{0}")]
    NeedsOperator(String),
    #[error(
        "failed to read the metadata log from offset {from}. Start the node again to repair the \
         log"
    )]
    Stuck { from: i64 },
    #[error("the metadata log ends at offset {end}, but the quorum leader continues at {first}")]
    Gap { end: i64, first: i64 },
    #[error(
        "the quorum leader lacks metadata that was committed before offset {committed}. This node \
         has kept its metadata and its partitions. If the cluster was restored from a backup, run \
         `ottla repair-metadata --config FILE --after-restore` as docs/operating/backup.md \
         describes. If controllers have lost their disks, this node may have the last copy of the \
         metadata: keep it, and see \"Several controllers have lost their disks\" in \
         docs/operating/replace-disk.md"
    )]
    OtherHistory { committed: i64 },
}

impl MetadataLogError {
    /// Returns whether the fetched data was damaged in transit or on the sender. This log is
    /// unchanged, and the same data can be fetched again.
    pub fn is_bad_response(&self) -> bool {
        matches!(
            self,
            Self::Batch(_)
                | Self::Append(AppendError::Malformed(_))
                | Self::Gap { .. }
                | Self::FetchedSnapshot(_)
        )
    }
}

impl From<BatchError> for MetadataLogError {
    fn from(error: BatchError) -> Self {
        Self::Batch(error.into())
    }
}

/// Returns the configuration of the metadata log. Segments are not deleted by age or size, only
/// when a snapshot has replaced them.
pub fn log_config(config: &BrokerConfig) -> LogConfig {
    LogConfig {
        segment_bytes: config.get(keys::METADATA_LOG_SEGMENT_BYTES),
        segment_ms: config.get(keys::METADATA_LOG_SEGMENT_MS),
        retention_ms: -1,
        retention_bytes: -1,
        cleanup_delete: false,
        max_message_bytes: i32::try_from(BATCH_BYTES_MAX).unwrap_or(i32::MAX),
        ..LogConfig::default()
    }
}

/// State after a snapshot and the records that have been applied to it.
#[derive(Clone)]
pub struct Loaded {
    pub replay: Replay,
    /// The highest epoch in the log, its snapshots and `quorum-state`.
    pub epoch: i32,
    /// Timestamp of the last applied batch.
    pub last_timestamp_ms: i64,
    /// Size of the log after the newest snapshot.
    pub bytes_since_snapshot: u64,
}

impl Loaded {
    pub(super) fn empty() -> Self {
        Self {
            replay: Replay::new(Image::empty()),
            epoch: 0,
            last_timestamp_ms: 0,
            bytes_since_snapshot: 0,
        }
    }

    /// Sets `kraft.version` and the voters from the header of a snapshot.
    pub(super) fn set_quorum(&mut self, quorum: &Quorum) {
        let image = self.replay.image_mut();
        image.features.kraft_version = quorum.kraft_version;
        image.voters = Arc::new(quorum.voters.iter().map(image_voter).collect());
    }
}

/// A control record that changes the voters or `kraft.version`.
#[derive(Clone, Debug, PartialEq)]
pub enum QuorumChange {
    KRaftVersion(i16),
    Voters(Vec<ImageVoter>),
}

impl QuorumChange {
    fn of(record: &ControlRecord) -> Option<Self> {
        match record {
            ControlRecord::KRaftVersion(version) => Some(Self::KRaftVersion(*version)),
            ControlRecord::KRaftVoters(voters) => {
                Some(Self::Voters(voters.iter().map(image_voter).collect()))
            }
            _ => None,
        }
    }
}

/// Result of [`scan_quorum_changes`].
pub struct ScannedChanges {
    /// The changes with their offsets, in log order.
    pub changes: Vec<(i64, QuorumChange)>,
    /// End offset of the last complete batch; `None` if there is none.
    pub end_offset: Option<i64>,
}

/// Highest offset at which a follower's request has hit damage in the log or in a snapshot. The
/// leader then writes a new snapshot that replaces these records.
pub(super) struct ServedDamage {
    offset: AtomicI64,
}

impl ServedDamage {
    /// Stored while no damage is known. It is below all offsets.
    const NONE: i64 = -1;

    fn none() -> Self {
        Self {
            offset: AtomicI64::new(Self::NONE),
        }
    }

    pub fn record(&self, offset: i64) {
        self.offset.fetch_max(offset, Ordering::AcqRel);
    }

    /// Returns whether there is damage, and all of it is before `end_offset`.
    pub fn is_before(&self, end_offset: i64) -> bool {
        let offset = self.offset.load(Ordering::Acquire);
        offset != Self::NONE && offset < end_offset
    }

    /// Forgets the damage, unless some is at or after `end_offset`. Returns whether none remains.
    pub fn clear_before(&self, end_offset: i64) -> bool {
        let clear = |offset| (offset < end_offset).then_some(Self::NONE);
        self.offset
            .try_update(Ordering::AcqRel, Ordering::Acquire, clear)
            .is_ok()
    }
}

/// The cluster metadata log on this node's disk.
#[derive(Clone)]
pub struct MetadataLog {
    log: Arc<Log>,
    dir: PathBuf,
    pub(super) resources: Arc<ResourceState>,
    pub(super) served_damage: Arc<ServedDamage>,
    pub(crate) meters: Arc<RaftMeters>,
}

impl MetadataLog {
    /// Wraps an open log without reading it.
    pub(super) fn of(log: Arc<Log>) -> Self {
        let dir = log.path();
        Self {
            log,
            dir,
            resources: Arc::default(),
            served_damage: Arc::new(ServedDamage::none()),
            meters: Arc::new(RaftMeters::new()),
        }
    }

    /// Reads the newest snapshot and the log after it.
    pub fn open(log: Arc<Log>) -> Result<(Self, Loaded), MetadataLogError> {
        let (this, at_snapshot) = Self::open_to_follow(log)?;
        let loaded = this.read_to_end(&at_snapshot)?;
        Ok((this, loaded))
    }

    /// Applies all log records after `loaded`, committed or not, and returns the resulting state.
    pub fn read_to_end(&self, loaded: &Loaded) -> Result<Loaded, MetadataLogError> {
        let mut loaded = loaded.clone();
        let from = (loaded.replay.image().offset + 1).max(self.log.log_start_offset());
        self.replay_from(from, ReadBound::LogEnd, &mut loaded)?;
        Ok(loaded)
    }

    /// Returns the quorum changes in the log from `offset` on, committed or not.
    pub fn quorum_changes(
        &self,
        mut offset: i64,
    ) -> Result<Vec<(i64, QuorumChange)>, MetadataLogError> {
        let mut changes = Vec::new();
        offset = offset.max(self.log.log_start_offset());
        while offset < self.log.log_end_offset() {
            let bytes = self.read_bytes(offset, ReadBound::LogEnd)?;
            let scanned = scan_quorum_changes(&bytes)?;
            let next_offset = match scanned.end_offset {
                Some(end_offset) if end_offset > offset => end_offset,
                // The read returned no complete batch, and repeating it would loop forever.
                _ => return Err(MetadataLogError::Stuck { from: offset }),
            };

            // The first batch may begin before `offset`.
            changes.extend(scanned.changes.into_iter().filter(|(at, _)| *at >= offset));
            offset = next_offset;
        }
        Ok(changes)
    }

    /// Reads the batches from `offset` on; the last one may be incomplete. Fails if there are none
    /// before `bound`. The error for a damaged range names its segment.
    pub(super) fn read_bytes(
        &self,
        offset: i64,
        bound: ReadBound,
    ) -> Result<Vec<u8>, MetadataLogError> {
        let options = ReadOptions::new(offset, READ_BYTES, bound);
        let read = self
            .retry(|| self.log.read(&options))
            .map_err(|error| self.damage_at(offset).unwrap_or(error))?;

        match &read.slice {
            Some(slice) => read_slice(slice, &self.dir),
            None => Err(MetadataLogError::Stuck { from: offset }),
        }
    }

    /// Returns the error for the damaged range that contains `offset`, if the log knows one.
    fn damage_at(&self, offset: i64) -> Option<MetadataLogError> {
        let damaged_ranges = self.log.damaged_ranges();
        let range = damaged_ranges
            .iter()
            .find(|range| (range.first_offset..range.next_offset).contains(&offset))?;

        Some(MetadataLogError::Damaged {
            path: self.dir.join(FileKind::Log.file_name(range.segment_base)),
            first_offset: range.first_offset,
            next_offset: range.next_offset,
        })
    }

    pub fn log(&self) -> &Arc<Log> {
        &self.log
    }

    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Appends one batch, which is not committed yet. Returns the offset of its first record.
    pub fn append(
        &self,
        records: &[Record],
        version: MetadataVersion,
        epoch: i32,
        now_ms: i64,
    ) -> Result<Appended, MetadataLogError> {
        let batch = data_batch(records, version, BatchOptions::default(), now_ms)?;
        self.append_batch(&batch, epoch, now_ms)
    }

    /// Like [`Self::append`], for control records.
    pub fn append_control(
        &self,
        records: &[ControlRecord],
        epoch: i32,
        now_ms: i64,
    ) -> Result<Appended, MetadataLogError> {
        let batch = control_batch(BatchOptions::default(), now_ms, records);
        self.append_batch(&batch, epoch, now_ms)
    }

    /// Syncs all appended records, including uncommitted ones, and returns the end offset of the
    /// synced records. Blocks.
    pub fn sync(&self) -> Result<i64, MetadataLogError> {
        let end = self.log.log_end_offset();
        self.retry(|| self.log.flush())?;

        let synced = LogPosition {
            epoch: self.log.latest_epoch().unwrap_or(0),
            end_offset: end,
        };
        // The file `synced-offset` lets the next start distinguish a damaged last batch from a torn
        // write. An outdated position only limits that detection, so a failure is not fatal.
        if let Err(error) = positions::overwrite(&self.dir, SYNCED, synced) {
            tracing::debug!(%error, "failed to store the synced offset of the metadata log");
        }

        Ok(end)
    }

    /// Syncs and commits all records, as the only voter does.
    #[cfg(test)]
    pub fn commit(&self) -> Result<i64, MetadataLogError> {
        let end = self.sync()?;
        self.log.raise_high_watermark(end);
        Ok(end)
    }

    /// Commits without a sync. Allowed only for no-op records, and only while there are no other
    /// voters or followers. A power failure loses these records, which has no effect, because the
    /// next leader has another epoch.
    pub fn commit_in_memory(&self) {
        self.commit_appended(self.log.log_end_offset());
    }

    /// Raises the high watermark of a leader.
    pub fn commit_appended(&self, high_watermark: i64) {
        self.log.raise_high_watermark(high_watermark);
        self.meters.committed(high_watermark);
    }

    /// Replaces `quorum-state` and syncs it. Blocks.
    pub fn write_quorum_state(&self, state: &QuorumState) -> Result<(), MetadataLogError> {
        self.retry(|| state.write(self.log.disk(), &self.dir))
    }

    /// Returns the snapshots in the directory, oldest first.
    pub fn snapshots(&self) -> Result<Vec<(SnapshotId, PathBuf)>, MetadataLogError> {
        list_snapshots(&self.dir)
    }

    /// Leaves the files in the same state as a clean shutdown of Kafka.
    pub fn close(&self) -> Result<(), MetadataLogError> {
        Ok(self.log.close()?)
    }

    fn append_batch(
        &self,
        batch: &bytes::Bytes,
        epoch: i32,
        now_ms: i64,
    ) -> Result<Appended, MetadataLogError> {
        let size_bytes = batch.len() as u64;
        let batch = ValidBatch::trusted(batch)?;
        let info = self.retry(|| {
            self.log
                .append_as_leader(batch.clone(), epoch, AppendOrigin::Raft, now_ms)
        })?;

        self.meters
            .appended(info.first_offset, self.log.log_end_offset());
        Ok(Appended {
            first_offset: info.first_offset,
            size_bytes,
        })
    }

    /// Returns the state in the newest snapshot, or an empty one if there is none. Fails if records
    /// are missing between the snapshot and the log.
    pub(super) fn load_snapshot(&self) -> Result<Loaded, MetadataLogError> {
        let log_start = self.log.log_start_offset();
        let newest = self.snapshots()?.pop();
        let snapshot_end = newest.as_ref().map_or(0, |(id, _)| id.end_offset);
        if snapshot_end < log_start {
            let dir = self.dir.clone();
            return Err(MetadataLogError::NoSnapshot { log_start, dir });
        }

        match newest {
            Some((id, path)) => self.load_snapshot_file(id, &path),
            None => Ok(Loaded::empty()),
        }
    }

    /// Returns the state in one snapshot.
    fn load_snapshot_file(&self, id: SnapshotId, path: &Path) -> Result<Loaded, MetadataLogError> {
        let is_newly_formatted = self.log.log_end_offset() == 0 && id.end_offset == 0;
        if is_newly_formatted {
            Self::check_levels(&self.dir, &snapshot_file::read(path)?.records)?;
        }

        // The snapshot with end offset 0 only contains bootstrap records: the initial feature
        // levels and SCRAM users. The first leader appends them to the log, so they are not applied
        // here. The exception is a log that begins without feature levels, for which this snapshot
        // is their only source (see `bootstrap`).
        let applies_records = id.end_offset > 0 || self.begins_without_levels()?;

        let mut loaded = Loaded::empty();
        let last_offset = id.end_offset - 1;
        let snapshot = snapshot_file::read_batches(path, |records| {
            if applies_records {
                for record in &records {
                    apply(&mut loaded.replay, record, last_offset, id.epoch)?;
                }
            }
            Ok::<_, MetadataLogError>(())
        })?;

        if let Some(quorum) = &snapshot.quorum {
            loaded.set_quorum(quorum);
        }
        loaded.replay.advance(last_offset, id.epoch);
        loaded.epoch = id.epoch;
        loaded.last_timestamp_ms = snapshot.last_contained_log_timestamp;

        // The next delta must start after the snapshot. Otherwise the creation of a topic in the
        // snapshot and its later deletion would cancel out, and the deletion would not be reported.
        loaded.replay.take_delta();
        Ok(loaded)
    }

    /// Applies the records from `offset` up to `bound`.
    pub(super) fn replay_from(
        &self,
        mut offset: i64,
        bound: ReadBound,
        loaded: &mut Loaded,
    ) -> Result<(), MetadataLogError> {
        let end = match bound {
            ReadBound::LogEnd => self.log.log_end_offset(),
            _ => self.log.high_watermark(),
        };

        while offset < end {
            let from = offset;
            let bytes = self.read_bytes(from, bound)?;
            for batch in batches(&bytes) {
                let (header, entries) = batch?;
                apply_batch(loaded, &header, entries, offset)?;
                offset = offset.max(header.next_offset());
            }

            if offset == from {
                return Err(MetadataLogError::Stuck { from });
            }
        }
        Ok(())
    }
}

/// Offset and size of an appended batch.
#[derive(Clone, Copy, Debug)]
pub struct Appended {
    pub first_offset: i64,
    pub size_bytes: u64,
}

/// Applies a control record to the image if it changes the voters or `kraft.version`.
pub fn apply_control(image: &mut Image, record: &ControlRecord) {
    match QuorumChange::of(record) {
        Some(QuorumChange::KRaftVersion(version)) => image.features.kraft_version = version,
        Some(QuorumChange::Voters(voters)) => image.voters = Arc::new(voters),
        None => {}
    }
}

/// Finds the quorum changes in the complete batches. They take effect as soon as they are in the
/// log.
pub fn scan_quorum_changes(batches: &[u8]) -> Result<ScannedChanges, MetadataLogError> {
    let mut changes = Vec::new();
    let mut end_offset = None;
    let mut rest = batches;
    while let Ok(header) = BatchHeader::parse(rest)
        && let Some((batch, remaining)) = rest.split_at_checked(header.size_bytes())
    {
        // Data batches are skipped without decoding them.
        if header.is_control() {
            changes.extend(quorum_changes_in_batch(batch)?);
        }
        rest = remaining;
        end_offset = Some(header.next_offset());
    }
    Ok(ScannedChanges {
        changes,
        end_offset,
    })
}

fn quorum_changes_in_batch(batch: &[u8]) -> Result<Vec<(i64, QuorumChange)>, MetadataLogError> {
    let mut changes = Vec::new();
    let Some((header, entries)) = batches(batch).next().transpose()? else {
        return Ok(changes);
    };

    for (offset, entry) in (header.base_offset..).zip(entries) {
        if let Entry::Control(record) = &entry
            && let Some(change) = QuorumChange::of(record)
        {
            changes.push((offset, change));
        }
    }
    Ok(changes)
}

/// Converts voters to the form used in control records.
pub fn control_voters(voters: &[ImageVoter]) -> Vec<Voter> {
    let endpoint = |(name, host, port): &(String, String, u16)| VoterEndpoint {
        name: name.clone(),
        host: host.clone(),
        port: *port,
    };
    let voter = |voter: &ImageVoter| Voter {
        id: voter.id,
        directory_id: voter.directory_id,
        endpoints: voter.endpoints.iter().map(endpoint).collect(),
        kraft_version_min: voter.kraft_versions.0,
        kraft_version_max: voter.kraft_versions.1,
    };
    voters.iter().map(voter).collect()
}

/// Returns the snapshots in `dir`, oldest first.
pub fn list_snapshots(dir: &Path) -> Result<Vec<(SnapshotId, PathBuf)>, MetadataLogError> {
    let mut snapshots = Vec::new();
    for entry in fs::read_dir(dir).map_err(io_error(dir))? {
        let entry = entry.map_err(io_error(dir))?;
        if let Some(id) = entry.file_name().to_str().and_then(SnapshotId::parse) {
            snapshots.push((id, entry.path()));
        }
    }

    snapshots.sort();
    Ok(snapshots)
}

/// Applies the entries of a batch from the offset `from` on. Fails if the batch begins later.
fn apply_batch(
    loaded: &mut Loaded,
    header: &BatchHeader,
    entries: Vec<Entry>,
    from: i64,
) -> Result<(), MetadataLogError> {
    // The log has no offset gaps. A batch that begins after `from` therefore has a damaged base
    // offset, which its checksum does not cover, and the replay cannot continue.
    if header.base_offset > from {
        return Err(MetadataLogError::Stuck { from });
    }

    // Skip records that the snapshot already contains: it may end in the middle of the
    // first batch that is read.
    for (offset, entry) in (header.base_offset..).zip(entries) {
        if offset >= from {
            apply_entry(loaded, &entry, offset, header.leader_epoch)?;
        }
    }

    loaded.epoch = loaded.epoch.max(header.leader_epoch);
    loaded.last_timestamp_ms = header.max_timestamp;
    loaded.bytes_since_snapshot += header.size_bytes() as u64;
    Ok(())
}

pub(super) fn apply_entry(
    loaded: &mut Loaded,
    entry: &Entry,
    offset: i64,
    epoch: i32,
) -> Result<(), MetadataLogError> {
    match entry {
        Entry::Record(record) => apply(&mut loaded.replay, record, offset, epoch),
        Entry::Control(record) => {
            apply_control(loaded.replay.image_mut(), record);
            loaded.replay.advance(offset, epoch);
            Ok(())
        }
    }
}

pub(super) fn apply(
    replay: &mut Replay,
    record: &Record,
    offset: i64,
    epoch: i32,
) -> Result<(), MetadataLogError> {
    replay
        .apply(record, offset, epoch)
        .map_err(|source| MetadataLogError::Apply { offset, source })
}

/// Converts a voter of a control record to the form used in the image.
fn image_voter(voter: &Voter) -> ImageVoter {
    let endpoints = voter
        .endpoints
        .iter()
        .map(|endpoint| (endpoint.name.clone(), endpoint.host.clone(), endpoint.port))
        .collect();
    ImageVoter {
        id: voter.id,
        directory_id: voter.directory_id,
        endpoints,
        kraft_versions: (voter.kraft_version_min, voter.kraft_version_max),
    }
}

/// Returns the complete batches in `bytes`. A read can end in the middle of a batch; the next read
/// starts with that batch.
pub(super) fn batches(
    mut bytes: &[u8],
) -> impl Iterator<Item = Result<(BatchHeader, Vec<Entry>), MetadataLogError>> {
    std::iter::from_fn(move || match decode_first(bytes) {
        Ok(Some((header, entries))) => {
            bytes = bytes.get(header.size_bytes()..).unwrap_or_default();
            Some(Ok((header, entries)))
        }
        Ok(None) | Err(MetadataBatchError::Batch(BatchError::Truncated)) => None,
        Err(error) => {
            // The iteration ends after an error.
            bytes = &[];
            Some(Err(error.into()))
        }
    })
}

/// Reads a part of a segment into memory. `dir` is only used in the error.
pub(super) fn read_slice(slice: &FileSlice, dir: &Path) -> Result<Vec<u8>, MetadataLogError> {
    let mut bytes = vec![0; slice.len.min(SLICE_BYTES_MAX)];
    slice
        .file
        .read_exact_at(&mut bytes, slice.position)
        .map_err(io_error(dir))?;
    Ok(bytes)
}

pub(super) fn io_error(path: &Path) -> impl FnOnce(io::Error) -> MetadataLogError {
    |source| MetadataLogError::Io {
        path: path.to_owned(),
        source,
    }
}

#[cfg(test)]
mod tests {
    //! Tests with a metadata log and a snapshot written by Apache Kafka 4.3.1, from two runs of a
    //! node with topics, configs, quotas, ACLs, SCRAM users and a deleted topic. The loaded state
    //! must match Kafka's own snapshot, and writing it again must give identical bytes.

    use std::fs;

    use ottla_storage::LogDirs;
    use ottla_storage::batch::{BatchHeader, records};
    use ottla_storage::dirs::{ClusterIdentity, MetaProperties, new_directory_id};
    use ottla_storage::disk::Disk;

    use super::*;

    const LOG: &str = "00000000000000000000.log";
    const SNAPSHOT: &str = "00000000000000000049-0000000001.checkpoint";

    fn golden(name: &str) -> PathBuf {
        Path::new(env!("CARGO_MANIFEST_DIR"))
            .join("../../../tests/golden/kafka-4.3.1-metadata")
            .join(name)
    }

    /// Returns the image after all records before `end_offset`.
    fn replayed(end_offset: i64) -> Image {
        let bytes = fs::read(golden(LOG)).unwrap();
        let mut replay = Replay::new(Image::empty());
        for batch in batches(&bytes) {
            let (header, entries) = batch.unwrap();
            for (offset, entry) in (header.base_offset..end_offset).zip(entries) {
                match entry {
                    Entry::Record(record) => {
                        replay.apply(&record, offset, header.leader_epoch).unwrap()
                    }
                    Entry::Control(record) => {
                        apply_control(replay.image_mut(), &record);
                        replay.advance(offset, header.leader_epoch);
                    }
                }
            }
        }

        assert!(!replay.in_transaction());
        replay.image().clone()
    }

    #[test]
    fn every_record_is_written_back_as_kafka_wrote_it() {
        let bytes = fs::read(golden(LOG)).unwrap();
        let mut rest = bytes.as_slice();
        let mut kinds = std::collections::BTreeSet::new();
        while !rest.is_empty() {
            let header = BatchHeader::parse(rest).unwrap();
            let (batch, behind) = rest.split_at(header.size_bytes());
            rest = behind;
            if header.is_control() {
                continue;
            }

            let options = BatchOptions {
                base_offset: header.base_offset,
                leader_epoch: header.leader_epoch,
                ..BatchOptions::default()
            };
            let values = records(batch, BATCH_BYTES_MAX).unwrap();
            let decoded: Vec<Record> = values
                .map(|record| Record::decode(record.unwrap().value.as_deref().unwrap()).unwrap())
                .collect();
            kinds.extend(decoded.iter().map(Record::type_code));

            let again = data_batch(
                &decoded,
                MetadataVersion::LATEST,
                options,
                header.base_timestamp,
            );
            assert_eq!(
                again.unwrap()[..],
                *batch,
                "the batch at offset {}",
                header.base_offset
            );
        }
        assert!(kinds.len() >= 15, "{kinds:?}");
    }

    #[test]
    fn the_log_adds_up_to_kafkas_snapshot() {
        let image = replayed(49);
        let snapshot = snapshot_file::read(&golden(SNAPSHOT)).unwrap();
        let mut replay = Replay::new(Image::empty());
        for record in &snapshot.records {
            replay.apply(record, 48, 1).unwrap();
        }

        assert_eq!(image.records().count(), snapshot.records.len());
        let mut theirs = replay.image().clone();
        (theirs.voters, theirs.features.kraft_version) = (Arc::clone(&image.voters), 1);
        assert_eq!(image, theirs);

        let quorum = snapshot.quorum.unwrap();
        assert_eq!(quorum.kraft_version, image.features.kraft_version);
        assert_eq!(quorum.voters, control_voters(&image.voters));
    }

    /// Returns a log directory with Kafka's metadata log and snapshot, and the directory of that
    /// log.
    fn golden_dir() -> (tempfile::TempDir, PathBuf) {
        let dir = tempfile::tempdir().unwrap();
        let identity = ClusterIdentity {
            cluster_id: "AAECAwQFBgcICQoLDA0ODw".into(),
            node_id: 1,
        };
        let meta = MetaProperties {
            identity,
            directory_id: new_directory_id(),
        };
        meta.write(&Disk::new(dir.path())).unwrap();

        let inner = dir.path().join("__cluster_metadata-0");
        fs::create_dir(&inner).unwrap();
        for name in [LOG, SNAPSHOT] {
            fs::copy(golden(name), inner.join(name)).unwrap();
        }
        (dir, inner)
    }

    #[test]
    fn the_error_for_damaged_records_names_their_segment() {
        let (dir, inner) = golden_dir();
        fs::remove_file(inner.join(SNAPSHOT)).unwrap();
        let mut bytes = fs::read(inner.join(LOG)).unwrap();
        bytes[70] ^= 1;
        fs::write(inner.join(LOG), bytes).unwrap();

        let dirs = LogDirs::open(&[dir.path().to_owned()], None).unwrap();
        let log = dirs.open_metadata_log(Arc::default(), 0).unwrap();
        let refused = MetadataLog::open(log).err().unwrap().to_string();
        assert!(refused.contains(&format!("{LOG} is damaged")), "{refused}");
    }

    #[test]
    fn a_log_is_opened_from_its_newest_snapshot() {
        let (dir, inner) = golden_dir();
        let dirs = LogDirs::open(&[dir.path().to_owned()], None).unwrap();
        let log = dirs.open_metadata_log(Arc::default(), 0).unwrap();
        let (log, loaded) = MetadataLog::open(log).unwrap();

        assert_eq!(log.log().log_end_offset(), 88);
        assert_eq!(loaded.epoch, 2);
        assert_eq!(*loaded.replay.image(), replayed(88));
        let partition = loaded.replay.image().partition("fix-a", 0).unwrap();
        assert_eq!(
            (partition.leader, partition.leader_epoch, &partition.elr),
            (-1, 3, &vec![1])
        );

        // Without a snapshot, the log must begin at offset 0.
        fs::remove_file(inner.join(SNAPSHOT)).unwrap();
        log.log().raise_high_watermark(88);
        log.log().delete_records_before(40).unwrap();
        let refused = MetadataLog::open(Arc::clone(log.log())).err().unwrap();
        assert!(matches!(
            refused,
            MetadataLogError::NoSnapshot { log_start: 40, .. }
        ));
    }
}
