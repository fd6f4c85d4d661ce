//! Copies the sealed segments of a leader to remote storage, one at a time and in order.
//!
//! A segment is *sealed* once it is no longer the active one. Its copy has three steps: a
//! CopyStarted record in the metadata topic `__remote_log_metadata`, the upload of three objects
//! (the segment file, its indexes, and a manifest that describes both), and a CopyFinished record,
//! which makes the segment readable.
//!
//! A copy may become the only one, so its batches are verified first. The offset and time indexes
//! are built from them, because the local ones have no checksum.
//!
//! The segment file is divided in three ways:
//!
//! - A *chunk* is the unit of compression and encryption.
//! - A *piece* is the range that is read and encoded at a time.
//! - A *part* is the body of one request of a multipart upload.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;
use std::time::UNIX_EPOCH;

use bytes::Bytes;
use crc_fast::{CrcAlgorithm, Digest};
use ottla_base::background;
use ottla_base::ids::random_id;
use ottla_base::{TopicIdPartition, TopicPartition, Uuid};
use ottla_config::tiered::TieredSettings;
use ottla_config::{Settings, keys};
use ottla_replica::Partition;
use ottla_replica::remote::WaitKind;
use ottla_storage::batch::{AnyBatch, Codec};
use ottla_storage::batch_iter::BatchIter;
use ottla_storage::txn_index::AbortedTxn;
use ottla_storage::{Log, LogPrefix, RemoteConfig, SealedSegment};
use ottla_tasks::spawn_blocking;

use crate::Tier;
use crate::error::{Result, TierError};
use crate::format::chunks::{ChunkEncoder, Transform};
use crate::format::indexes::Indexes;
use crate::format::manifest::{Description, Manifest, Version, WrappedKey};
use crate::format::records::{
    MetadataRecord, ObjectName, SegmentEpoch, SegmentId, SegmentPartition, SegmentRecord, State,
};
use crate::segments::RemoteSegment;
use crate::store::{INDEXES, LOG, MANIFEST};
use crate::upload::{PART_BYTES, PARTS_IN_FLIGHT};

/// Bytes between the entries of the remote indexes. Reads need no more precision, because they
/// download larger ranges.
const INDEX_INTERVAL_BYTES: u64 = 64 << 10;
/// Size of a read from a segment file, after which the thread may yield its core.
const READ_BYTES: usize = 128 << 10;
/// Number of offset gaps from which a segment counts as the copy of a compacted one. The other
/// replicas are not searched for its gaps, because each one takes a request.
const COMPACTED_GAPS_MIN: usize = 100;

/// Returns the memory that an upload needs.
pub fn memory_bytes(settings: &TieredSettings) -> u64 {
    let is_transformed = settings.compresses || settings.encryption_key_id.is_some();
    // A piece consists of whole chunks, unless the file is stored unchanged.
    let piece_bytes = if is_transformed {
        PART_BYTES.max(settings.chunk_bytes as usize)
    } else {
        PART_BYTES
    };

    // Besides the parts in flight, the next piece is in memory before and after its encoding.
    ((PARTS_IN_FLIGHT + 2) * piece_bytes) as u64
}

/// A segment whose batches are verified.
struct Source {
    segment: SealedSegment,
    /// CRC-32C of the verified bytes. The upload reads them again, possibly much later.
    checksum: u64,
    offset_index: Vec<u8>,
    time_index: Vec<u8>,
    max_timestamp_ms: i64,
    /// Whether the first batch is compressed.
    starts_compressed: bool,
    /// The first [`COMPACTED_GAPS_MIN`] ranges of offsets without batches.
    gaps: Vec<Range<i64>>,
}

/// The identity and the contents of an upload, which are kept after a failure.
///
/// The retry reuses the segment id. Otherwise, each retry during an outage would add a CopyStarted
/// record to the metadata topic. A delayed request of the failed upload can then overwrite an
/// object of the retry, so both must write the same contents with the same data key.
pub struct Attempt {
    record: SegmentRecord,
    /// The key that encrypts the objects, if encryption is configured.
    key: Option<WrappedKey>,
    /// The leader epochs and the producer state at the end of the segment.
    end: LogPrefix,
    aborted: Vec<AbortedTxn>,
}

impl Attempt {
    /// Returns whether both attempts copy the same data. Their ids and start times may differ.
    fn has_contents_of(&self, new: &Self) -> bool {
        let comparable = SegmentRecord {
            id: self.record.id.clone(),
            event_timestamp_ms: self.record.event_timestamp_ms,
            ..new.record.clone()
        };

        self.record == comparable && self.end == new.end && self.aborted == new.aborted
    }
}

/// A sealed segment that has no remote copy yet, and whose copy lag has passed.
pub struct DueSegment {
    pub offsets: Range<i64>,
    pub size_bytes: u64,
    /// Whether all its records are below the last stable offset. Otherwise, its copy must wait.
    pub is_stable: bool,
}

/// Returns the segments that should be copied now. Blocks.
pub fn due_segments(log: &Log, config: &RemoteConfig, now_ms: i64) -> Result<Vec<DueSegment>> {
    let segments = log.segments();

    // The tiered end is the offset below which remote storage has all records. It can be below the
    // local log, because it is 0 until its first update.
    let first_uncopied = log.tiered_end().max(log.local_start_offset());

    let mut due = Vec::new();
    let mut later_bytes = log.size_bytes();
    // The active segment has no successor, so it is never visited.
    for (segment, next) in segments.iter().zip(segments.iter().skip(1)) {
        later_bytes = later_bytes.saturating_sub(segment.size_bytes());
        if next.base_offset() <= first_uncopied {
            continue;
        }

        let age_ms = now_ms.saturating_sub(segment.newest_past_ms(now_ms)?);

        // Segments are copied in order, so one that is not due also holds back the later ones.
        if config.is_copy_disabled || !has_copy_lag_passed(config, age_ms, later_bytes) {
            break;
        }

        due.push(DueSegment {
            offsets: segment.base_offset()..next.base_offset(),
            size_bytes: segment.size_bytes(),
            is_stable: next.base_offset() <= log.last_stable_offset(),
        });
    }

    Ok(due)
}

/// Returns whether a segment has reached `remote.copy.lag.ms` or `remote.copy.lag.bytes`.
/// `later_bytes` is the size of the log after it. A negative limit does not apply.
fn has_copy_lag_passed(config: &RemoteConfig, age_ms: i64, later_bytes: u64) -> bool {
    let has_no_limit = config.copy_lag_ms < 0 && config.copy_lag_bytes < 0;
    if config.copy_lag_ms == 0 || has_no_limit {
        return true;
    }

    let is_old_enough = config.copy_lag_ms >= 0 && age_ms >= config.copy_lag_ms;
    let is_far_enough = config.copy_lag_bytes >= 0 && later_bytes >= config.copy_lag_bytes as u64;
    is_old_enough || is_far_enough
}

impl Tier {
    /// Copies the segment at `base_offset`, and returns the size of its objects.
    ///
    /// `unfinished` has the attempt between its CopyStarted record and the end of its upload, so
    /// that the next call can repeat it after a failure.
    pub(crate) async fn copy(
        self: &Arc<Self>,
        partition: &Arc<Partition>,
        base_offset: i64,
        unfinished: &mut Option<Attempt>,
    ) -> Result<u64> {
        let _permit = self.uploads.acquire().await;
        let id = partition.id();

        let tier = self.clone();
        let replica = partition.clone();
        let (source, new) =
            spawn_blocking(move || tier.prepare_copy(&replica, base_offset)).await??;

        let attempt = match unfinished.take() {
            Some(previous) if self.can_repeat(id, &previous, &new) => previous,
            _ => {
                let started = MetadataRecord::Segment(new.record.clone());
                self.metadata.write(id, &[started]).await?;
                new
            }
        };
        let attempt = unfinished.insert(attempt);

        let segment = RemoteSegment::from(attempt.record.clone());
        let name = self.store.object_name(id, partition.name(), &segment);
        let stored_bytes = self.upload(partition, &name, source, attempt).await?;

        // From here on, the segment may be readable, so its objects must not change.
        *unfinished = None;
        let mut finished = self.update_record(id, partition.name(), &segment, State::CopyFinished);
        finished.custom_metadata = self.custom_metadata(&name, stored_bytes);
        self.metadata
            .write(id, &[MetadataRecord::Update(finished)])
            .await?;

        // The write also replays the topic. The replay ignores CopyFinished if the deletion of the
        // segment has started meanwhile.
        match self.metadata.segment_state(id, segment.id) {
            Some(State::CopyFinished) => Ok(stored_bytes),
            _ => Err(TierError::metadata(
                "the copy was written, but is not committed",
            )),
        }
    }

    /// Verifies the segment at `base_offset`, and creates an attempt with a new id and a new data
    /// key. Blocks.
    fn prepare_copy(
        &self,
        partition: &Partition,
        base_offset: i64,
    ) -> Result<(Arc<Source>, Attempt)> {
        let source = background::run(|| Source::verified(partition, base_offset))?;

        let record = self.segment_record(partition, &source);
        let key = match &self.store.settings.encryption_key_id {
            Some(key_id) => Some(self.store.keys.generate(key_id).map_err(TierError::Local)?),
            None => None,
        };
        let attempt = Attempt {
            record,
            key,
            end: source.segment.end.clone(),
            aborted: source.segment.aborted.clone(),
        };

        Ok((Arc::new(source), attempt))
    }

    /// Returns whether the failed upload `previous` can be repeated instead of starting `new`.
    fn can_repeat(&self, id: TopicIdPartition, previous: &Attempt, new: &Attempt) -> bool {
        previous.has_contents_of(new)
            && self.metadata.segment_state(id, previous.record.id.id) == Some(State::CopyStarted)
    }

    /// Returns the record that starts the copy of a segment.
    fn segment_record(&self, partition: &Partition, source: &Source) -> SegmentRecord {
        let offsets = &source.segment.offsets;

        SegmentRecord {
            id: segment_id(partition.id(), partition.name(), random_id()),
            start_offset: offsets.start,
            end_offset: offsets.end - 1,
            broker_id: self.replicas.node_id(),
            max_timestamp_ms: source.max_timestamp_ms,
            event_timestamp_ms: self.clock.now_ms(),
            epochs: segment_epochs(&source.segment),
            size_bytes: source.segment.size_bytes as i32,
            custom_metadata: None,
            state: State::CopyStarted as i8,
            is_txn_index_empty: source.segment.aborted.is_empty(),
        }
    }

    /// Returns the custom metadata for the CopyFinished record, or `None` if no fields are
    /// configured. Metadata that exceeds the size limit is omitted, whereas Apache Kafka stops
    /// copying.
    fn custom_metadata(&self, name: &ObjectName, stored_bytes: u64) -> Option<Bytes> {
        let bytes_max = self
            .replicas
            .config()
            .get(keys::REMOTE_LOG_METADATA_CUSTOM_METADATA_MAX_BYTES);
        let fields = &self.store.settings.custom_fields;
        let custom = name.custom_metadata(fields, stored_bytes);

        let is_written = !fields.is_empty() && custom.len() <= bytes_max as usize;
        is_written.then_some(custom)
    }

    /// Writes the three objects, and returns their size.
    async fn upload(
        self: &Arc<Self>,
        partition: &Partition,
        name: &ObjectName,
        source: Arc<Source>,
        attempt: &Attempt,
    ) -> Result<u64> {
        let settings = &self.store.settings;
        let segment = &source.segment;

        let tier = self.clone();
        let key = attempt.key.clone();
        let cipher = spawn_blocking(move || tier.store.keys.open_if_encrypted(key.as_ref()))
            .await?
            .map_err(TierError::Local)?;

        let is_incompressible = segment.size_bytes == 0
            || (settings.uses_compression_heuristic && source.starts_compressed);
        let is_compressed = settings.compresses && !is_incompressible;
        let transform = Transform {
            is_compressed,
            cipher,
        };
        let encoder = ChunkEncoder::new(transform, settings.chunk_bytes);
        let (encoder, log_bytes) = self
            .upload_log(partition, &name.key(LOG), &source, encoder)
            .await?;

        let indexes = Indexes {
            offset: source.offset_index.clone(),
            timestamp: source.time_index.clone(),
            producer_snapshot: segment.end.producer_snapshot.clone(),
            epochs: segment.end.epochs.clone(),
            aborted: segment.aborted.clone(),
        };
        let (indexes, segment_indexes) = indexes
            .encode(encoder.transform.cipher.as_ref())
            .map_err(TierError::Local)?;

        let chunk_index = encoder
            .index(segment.size_bytes as u32)
            .map_err(TierError::Local)?;
        let manifest = Manifest {
            version: Version::One,
            chunk_index,
            segment_indexes,
            compression: is_compressed,
            encryption: attempt.key.clone(),
            remote_log_segment_metadata: Description::of(&attempt.record),
        };
        let manifest = serde_json::to_vec(&manifest).map_err(TierError::local)?;
        let stored_bytes = log_bytes + (indexes.len() + manifest.len()) as u64;

        // The manifest is written last, because a restore takes it as the proof of a complete
        // upload.
        self.store.put(&name.key(INDEXES), indexes.into()).await?;
        self.store.put(&name.key(MANIFEST), manifest.into()).await?;

        Ok(stored_bytes)
    }

    /// Reads, encodes and uploads the segment file piece by piece. Returns the encoder with the
    /// sizes of the chunks, and the size of the object.
    async fn upload_log(
        &self,
        partition: &Partition,
        key: &str,
        source: &Arc<Source>,
        encoder: ChunkEncoder,
    ) -> Result<(ChunkEncoder, u64)> {
        let file_bytes = source.segment.size_bytes;
        let piece_bytes = piece_bytes(&encoder.transform, self.store.settings.chunk_bytes);

        // A file of one piece takes a single request.
        let mut multipart = None;
        if file_bytes > piece_bytes {
            multipart = Some(self.store.start_upload(key).await?);
        }

        let mut stored_bytes = 0;
        let mut reader = PieceReader {
            source: source.clone(),
            encoder,
            digest: Digest::new(CrcAlgorithm::Crc32Iscsi),
        };

        // An empty file has one empty piece, so that its object exists.
        for position in (0..file_bytes.max(1)).step_by(piece_bytes as usize) {
            let len = piece_bytes.min(file_bytes - position);
            self.upload_pacer
                .wait(len, self.upload_bytes_per_second())
                .await;

            // The reader moves to the thread and back.
            let piece;
            (piece, reader) = spawn_blocking(move || -> Result<_> {
                let piece = reader.read_encoded(position, len)?;
                Ok((piece, reader))
            })
            .await??;

            stored_bytes += piece.len() as u64;
            match &mut multipart {
                Some(upload) => upload.write(piece.into()).await?,
                None => self.store.put(key, piece.into()).await?,
            }

            // The first pieces only start requests, so they are no sign of progress.
            let is_past_first_parts = position >= PARTS_IN_FLIGHT as u64 * piece_bytes;
            if is_past_first_parts {
                self.record_copy_progress(partition);
            }
        }

        if let Some(upload) = multipart {
            upload.finish().await?;
        }
        Ok((reader.encoder, stored_bytes))
    }

    /// Returns the lower of the broker's copy quota and the rate limit in the settings of the
    /// store.
    fn upload_bytes_per_second(&self) -> i64 {
        let quota = self
            .replicas
            .config()
            .get(keys::REMOTE_LOG_MANAGER_COPY_MAX_BYTES_PER_SECOND);
        quota.min(self.store.settings.upload_bytes_per_second)
    }

    /// Resets the time for which the status commands report the copy as waiting. The time keeps
    /// running if further segments are due, because they wait even while this upload advances.
    fn record_copy_progress(&self, partition: &Partition) {
        let is_only_due_segment = partition
            .remote_stats()
            .is_some_and(|stats| stats.copy_lag_segments <= 1);
        if is_only_due_segment {
            self.waits.record_progress(partition.id(), WaitKind::Copy);
        }
    }
}

/// Returns the size of the pieces of a segment file. The encoder takes only whole chunks, unless
/// the file is stored unchanged.
fn piece_bytes(transform: &Transform, chunk_bytes: u32) -> u64 {
    let part_bytes = PART_BYTES as u64;
    if transform.is_identity() {
        return part_bytes;
    }

    let chunk_bytes = u64::from(chunk_bytes);
    (part_bytes / chunk_bytes).max(1) * chunk_bytes
}

/// Reads and encodes the pieces of a segment file, in order.
struct PieceReader {
    source: Arc<Source>,
    encoder: ChunkEncoder,
    /// The checksum of the pieces so far, before their encoding.
    digest: Digest,
}

impl PieceReader {
    /// Returns the next piece in its stored form. At the last one, fails if the file has changed.
    /// Blocks.
    fn read_encoded(&mut self, position: u64, len: u64) -> Result<Vec<u8>> {
        let segment = &self.source.segment;
        let digest = &mut self.digest;
        let plain = background::run(|| read_piece(&segment.file, position, len, digest))
            .map_err(TierError::local)?;
        let piece = self.encoder.encode(plain).map_err(TierError::Local)?;

        // The file may have been damaged since it was verified. The object does not exist before
        // its last piece is written, so failing here keeps the damage out of the store. The next
        // attempt verifies the file again, and reports the damage to the repair.
        let is_last = position + len == segment.size_bytes;
        if is_last && self.digest.finalize() != self.source.checksum {
            return Err(TierError::local(
                "the segment has changed since it was verified",
            ));
        }

        Ok(piece)
    }
}

/// Returns the leader epochs of the records of a segment.
fn segment_epochs(segment: &SealedSegment) -> Vec<SegmentEpoch> {
    let start_offset = segment.offsets.start;
    let log_epochs = &segment.end.epochs;

    // The last epoch that starts at or before the segment is that of its first record.
    let first = log_epochs
        .partition_point(|entry| entry.start_offset <= start_offset)
        .saturating_sub(1);
    let mut epochs: Vec<_> = log_epochs
        .iter()
        .skip(first)
        .map(|entry| SegmentEpoch {
            epoch: entry.epoch,
            start_offset: entry.start_offset,
        })
        .collect();

    match epochs.first_mut() {
        // The first epoch starts with the segment, even if the log starts later.
        Some(first) => first.start_offset = start_offset,
        // Messages of magic 0 and 1 have no epoch.
        None => epochs.push(SegmentEpoch {
            epoch: 0,
            start_offset,
        }),
    }

    epochs
}

/// Returns the id of a segment in the form that the metadata records use.
pub fn segment_id(id: TopicIdPartition, name: &TopicPartition, segment: Uuid) -> SegmentId {
    let partition = SegmentPartition {
        topic: name.topic.to_string(),
        topic_id: id.topic_id,
        partition: id.partition,
    };
    SegmentId {
        partition,
        id: segment,
    }
}

impl Source {
    /// Reads and verifies the whole segment. Damage is reported to the repair, which replaces
    /// damaged records with those of other replicas. Blocks.
    fn verified(partition: &Partition, base_offset: i64) -> Result<Self> {
        let log = partition.log();
        let segments = log.segments();
        let next = segments
            .iter()
            .find(|segment| segment.base_offset() > base_offset);
        let offsets = base_offset..next.map_or(base_offset, |next| next.base_offset());

        // The leader epochs and the aborted transactions are copied too, so their files are
        // checked.
        partition.verify_for_copy(offsets.clone())?;

        // Retention or a truncation may have changed the segments since they were listed.
        let segment = match log.sealed_segment(base_offset)? {
            Some(segment) if segment.offsets == offsets => segment,
            _ => return Err(TierError::local("the segment was removed")),
        };
        let scanned = Self::scan(segment);

        // Before a failure of the scan is returned, the log must learn of the damage. An offset gap
        // may be damage too, because only compaction leaves gaps in an intact segment.
        let may_be_damaged = match &scanned {
            Ok(source) => !source.gaps.is_empty() && log.is_uncompacted(),
            Err(_) => true,
        };
        if may_be_damaged {
            // The log records damage only in its own scan. `verify_for_copy` then fails if that
            // scan has found any.
            log.rescan(base_offset)?;
            partition.verify_for_copy(offsets)?;
        }

        let source = scanned.map_err(|why| {
            TierError::Local(format!(
                "the segment at offset {base_offset} cannot be read: {why}"
            ))
        })?;

        // An earlier process may have fetched a gap from a leader that had lost the records. After
        // the upload, the replica that still has them would delete them.
        let may_be_loss = log.is_uncompacted() && source.gaps.len() < COMPACTED_GAPS_MIN;
        if may_be_loss && log.suspect_gaps_before_copy(&source.gaps) {
            return Err(TierError::Local(format!(
                "the segment at offset {base_offset} has an offset gap; searching the other \
                 replicas for its records"
            )));
        }
        Ok(source)
    }

    /// Verifies the batches of a segment, and builds its indexes. Blocks.
    fn scan(segment: SealedSegment) -> Result<Self, String> {
        let file = segment.file.clone();
        let offsets = segment.offsets.clone();
        let mut batches = BatchIter::batches(&file, 0, segment.size_bytes);

        let mut digest = Digest::new(CrcAlgorithm::Crc32Iscsi);
        let mut indexes = IndexBuilder::new(offsets.start);
        let mut next_offset = offsets.start;
        let mut starts_compressed = false;
        let mut gaps = Vec::new();
        let mut record_gap = |gap: Range<i64>| {
            if !gap.is_empty() && gaps.len() < COMPACTED_GAPS_MIN {
                gaps.push(gap);
            }
        };

        while let Some(next) = batches.next_complete() {
            let (positioned, bytes) = next.map_err(|error| error.to_string())?;
            let batch = positioned.batch;
            let position = positioned.position;

            let first_offset = batch.first_offset(bytes);
            if first_offset < next_offset || batch.next_offset() > offsets.end {
                return Err(format!("the batch at byte {position} is out of order"));
            }

            digest.update(bytes);
            record_gap(next_offset..first_offset);
            next_offset = batch.next_offset();
            if position == 0
                && let AnyBatch::Current(header) = batch
            {
                starts_compressed = header.codec() != Ok(Codec::None);
            }
            indexes.add(&batch, position);
        }
        record_gap(next_offset..offsets.end);
        indexes.flush_time_entry();

        // Retention uses the modification time for records without a timestamp.
        let max_timestamp_ms = if indexes.max_timestamp_ms >= 0 {
            indexes.max_timestamp_ms
        } else {
            modified_ms(&file).map_err(|error| error.to_string())?
        };

        Ok(Self {
            segment,
            checksum: digest.finalize(),
            offset_index: indexes.offset_index,
            time_index: indexes.time_index,
            max_timestamp_ms,
            starts_compressed,
            gaps,
        })
    }
}

/// Builds the offset index and the time index of a segment from its batches.
///
/// They have Kafka's formats, in big-endian order: an offset entry is a relative offset and a
/// position, and a time entry is a timestamp and a relative offset.
struct IndexBuilder {
    base_offset: i64,
    offset_index: Vec<u8>,
    /// The position in the last entry of `offset_index`.
    indexed_position: u64,
    time_index: Vec<u8>,
    /// The largest timestamp so far. It starts at -1, Kafka's value for no timestamp.
    max_timestamp_ms: i64,
    /// The relative offset of the batch with that timestamp, until `time_index` has its entry.
    unindexed_max_offset: Option<i32>,
}

impl IndexBuilder {
    fn new(base_offset: i64) -> Self {
        Self {
            base_offset,
            offset_index: Vec::new(),
            indexed_position: 0,
            time_index: Vec::new(),
            max_timestamp_ms: -1,
            unindexed_max_offset: None,
        }
    }

    /// Adds the next batch. The thread may yield its core after each entry.
    fn add(&mut self, batch: &AnyBatch, position: u64) {
        let relative_offset = (batch.last_offset() - self.base_offset) as i32;
        if batch.max_timestamp() > self.max_timestamp_ms {
            self.max_timestamp_ms = batch.max_timestamp();
            self.unindexed_max_offset = Some(relative_offset);
        }

        if position - self.indexed_position > INDEX_INTERVAL_BYTES {
            self.offset_index.extend(relative_offset.to_be_bytes());
            self.offset_index.extend((position as u32).to_be_bytes());
            self.indexed_position = position;
            self.flush_time_entry();
            background::yield_if_due();
        }
    }

    /// Adds the largest timestamp to the time index, if it has grown since the last entry.
    fn flush_time_entry(&mut self) {
        if let Some(relative_offset) = self.unindexed_max_offset.take() {
            self.time_index.extend(self.max_timestamp_ms.to_be_bytes());
            self.time_index.extend(relative_offset.to_be_bytes());
        }
    }
}

fn modified_ms(file: &File) -> io::Result<i64> {
    let modified = file.metadata()?.modified()?;
    let since_epoch = modified.duration_since(UNIX_EPOCH).unwrap_or_default();
    Ok(since_epoch.as_millis() as i64)
}

/// Reads a range of a segment file, and adds it to `digest`.
fn read_piece(file: &File, position: u64, len: u64, digest: &mut Digest) -> io::Result<Vec<u8>> {
    let mut piece = vec![0; len as usize];
    let positions = (position..).step_by(READ_BYTES);

    for (part, position) in piece.chunks_mut(READ_BYTES).zip(positions) {
        file.read_exact_at(part, position)?;
        digest.update(part);
        background::yield_if_due();
    }

    Ok(piece)
}
