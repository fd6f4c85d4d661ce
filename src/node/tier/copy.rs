//! Copies the sealed segments of a leader to remote storage, one at a time and in order.
//!
//! A copy may become the only one, so its batches are verified first. The offset and time indexes
//! are built from them, because the local ones have no checksum.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;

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
use crate::store::{INDEXES, LOG, MANIFEST};
use crate::upload::{PART_BYTES, PARTS_IN_FLIGHT};

/// Bytes between the entries of the remote indexes. Reads need no more precision, because they
/// download larger ranges.
const INDEX_INTERVAL_BYTES: u64 = 64 << 10;
/// Size of a read from a segment file, after which the thread may yield its core.
const READ_BYTES: usize = 128 << 10;

/// Returns the memory that an upload needs.
pub fn memory_bytes(settings: &TieredSettings) -> u64 {
    let is_transformed = settings.compresses || settings.encryption_key_id.is_some();
    let piece_bytes = PART_BYTES.max(if is_transformed {
        settings.chunk_bytes as usize
    } else {
        0
    });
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
    starts_compressed: bool,
    has_offset_gaps: bool,
}

/// An upload that has failed. The next one uses its id, so that an outage does not fill the
/// metadata topic. A request of the first upload can still arrive later, so both must write
/// interchangeable objects: with the same contents and the same data key.
pub struct Attempt {
    record: SegmentRecord,
    key: Option<WrappedKey>,
    end: LogPrefix,
    aborted: Vec<AbortedTxn>,
}

impl Attempt {
    fn has_contents_of(&self, new: &Self) -> bool {
        let (id, event_timestamp_ms) = (self.record.id.clone(), self.record.event_timestamp_ms);
        let record = SegmentRecord {
            id,
            event_timestamp_ms,
            ..new.record.clone()
        };
        (&self.record, &self.end, &self.aborted) == (&record, &new.end, &new.aborted)
    }
}

pub struct DueSegment {
    pub offsets: Range<i64>,
    pub size_bytes: u64,
    /// Whether all its records are below the last stable offset. Otherwise, its copy must wait.
    pub is_stable: bool,
}

/// Returns the segments that should be copied now. Blocks.
pub fn due_segments(log: &Log, config: &RemoteConfig, now_ms: i64) -> Result<Vec<DueSegment>> {
    let (segments, from) = (
        log.segments(),
        log.tiered_end().max(log.local_start_offset()),
    );
    let (mut due, mut later_bytes) = (Vec::new(), log.size_bytes());
    for (segment, next) in segments.iter().zip(segments.iter().skip(1)) {
        later_bytes = later_bytes.saturating_sub(segment.size_bytes());
        if next.base_offset() <= from {
            continue;
        }
        let age_ms = now_ms.saturating_sub(segment.newest_past_ms(now_ms)?);
        let has_lag = config.copy_lag_ms == 0
            || config.copy_lag_ms.max(config.copy_lag_bytes) < 0
            || (0..=age_ms).contains(&config.copy_lag_ms)
            || u64::try_from(config.copy_lag_bytes).is_ok_and(|lag_bytes| lag_bytes <= later_bytes);
        if config.is_copy_disabled || !has_lag {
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

impl Tier {
    /// Copies the segment at `base_offset`, and returns the size of its objects.
    /// After a failure, `attempt` has the upload that the next call repeats.
    pub(crate) async fn copy(
        self: &Arc<Self>,
        partition: &Arc<Partition>,
        base_offset: i64,
        attempt: &mut Option<Attempt>,
    ) -> Result<u64> {
        let _permit = self.uploads.acquire().await;
        let (id, tier, replica) = (partition.id(), self.clone(), partition.clone());
        let (source, new) = spawn_blocking(move || -> Result<_> {
            let source = background::run(|| Source::verified(&replica, base_offset))?;
            let key_id = tier.store.settings.encryption_key_id.as_ref();
            let new = Attempt {
                record: tier.segment_record(&replica, &source),
                key: key_id
                    .map(|id| tier.store.keys.generate(id))
                    .transpose()
                    .map_err(TierError::Local)?,
                end: source.segment.end.clone(),
                aborted: source.segment.aborted.clone(),
            };
            Ok((Arc::new(source), new))
        })
        .await??;
        let state = |previous: &Attempt| {
            self.metadata
                .with(id, |segments| segments.state(previous.record.id.id))
        };
        let current = match attempt.take() {
            Some(previous)
                if previous.has_contents_of(&new)
                    && state(&previous) == Some(State::CopyStarted) =>
            {
                previous
            }
            _ => {
                self.metadata
                    .write(id, &[MetadataRecord::Segment(new.record.clone())])
                    .await?;
                new
            }
        };
        let current = attempt.insert(current);
        let segment = current.record.clone().into();
        let name = self.store.name(id, partition.name(), &segment);
        let stored_bytes = self.upload(partition, &name, source, current).await?;
        // From here on, the segment may be readable, so its objects must not change.
        *attempt = None;
        let mut finished = self.update_record(id, partition.name(), &segment, State::CopyFinished);
        finished.custom_metadata = self.custom_metadata(&name, stored_bytes);
        self.metadata
            .write(id, &[MetadataRecord::Update(finished)])
            .await?;
        match self
            .metadata
            .with(id, |segments| segments.state(segment.id))
        {
            Some(State::CopyFinished) => Ok(stored_bytes),
            _ => Err(TierError::metadata(
                "the copy was written, but is not committed",
            )),
        }
    }

    fn segment_record(&self, partition: &Partition, source: &Source) -> SegmentRecord {
        let (offsets, epochs) = (&source.segment.offsets, &source.segment.end.epochs);
        // The first epoch starts with the segment, even if the log starts later.
        let first = epochs
            .partition_point(|entry| entry.start_offset <= offsets.start)
            .saturating_sub(1);
        let mut epochs: Vec<_> = (epochs.iter().skip(first))
            .map(|entry| SegmentEpoch {
                epoch: entry.epoch,
                start_offset: entry.start_offset,
            })
            .collect();
        match epochs.first_mut() {
            Some(first) => first.start_offset = offsets.start,
            // Messages of magic 0 and 1 have no epoch.
            None => epochs.push(SegmentEpoch {
                epoch: 0,
                start_offset: offsets.start,
            }),
        }
        SegmentRecord {
            id: segment_id(partition.id(), partition.name(), random_id()),
            start_offset: offsets.start,
            end_offset: offsets.end - 1,
            broker_id: self.replicas.node_id(),
            max_timestamp_ms: source.max_timestamp_ms,
            event_timestamp_ms: self.clock.now_ms(),
            epochs,
            size_bytes: source.segment.size_bytes as i32,
            custom_metadata: None,
            state: State::CopyStarted as i8,
            is_txn_index_empty: source.segment.aborted.is_empty(),
        }
    }

    /// Returns `None` also if the metadata exceeds the limit. Apache Kafka stops copying in that
    /// case.
    fn custom_metadata(&self, name: &ObjectName, stored_bytes: u64) -> Option<Bytes> {
        let bytes_max = self
            .replicas
            .config()
            .get(keys::REMOTE_LOG_METADATA_CUSTOM_METADATA_MAX_BYTES);
        let fields = &self.store.settings.custom_fields;
        let custom = name.custom_metadata(fields, stored_bytes);
        (!fields.is_empty() && custom.len() <= bytes_max as usize).then_some(custom)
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
        let (tier, segment) = (self.clone(), &source.segment);
        let key = attempt.key.clone();
        let cipher = spawn_blocking(move || {
            key.map(|key| tier.store.keys.open(&key))
                .transpose()
                .map_err(TierError::Local)
        })
        .await??;
        let is_useless = segment.size_bytes == 0
            || (settings.uses_compression_heuristic && source.starts_compressed);
        let is_compressed = settings.compresses && !is_useless;
        let encoder = ChunkEncoder::new(
            Transform {
                is_compressed,
                cipher,
            },
            settings.chunk_bytes,
        );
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
        let manifest = Manifest {
            version: Version::One,
            chunk_index: encoder
                .index(segment.size_bytes as u32)
                .map_err(TierError::Local)?,
            segment_indexes,
            compression: is_compressed,
            encryption: attempt.key.clone(),
            remote_log_segment_metadata: Description::of(&attempt.record),
        };
        let manifest = serde_json::to_vec(&manifest).map_err(TierError::local)?;
        let stored_bytes = log_bytes + (indexes.len() + manifest.len()) as u64;
        self.store.put(&name.key(INDEXES), indexes.into()).await?;
        self.store.put(&name.key(MANIFEST), manifest.into()).await?;
        Ok(stored_bytes)
    }

    /// Returns the encoder with the sizes of the chunks, and the size of the object.
    async fn upload_log(
        &self,
        partition: &Partition,
        key: &str,
        source: &Arc<Source>,
        mut encoder: ChunkEncoder,
    ) -> Result<(ChunkEncoder, u64)> {
        let (file_bytes, chunk_bytes) = (
            source.segment.size_bytes,
            u64::from(self.store.settings.chunk_bytes),
        );
        let mut piece_bytes = PART_BYTES as u64;
        if !encoder.transform.is_identity() {
            piece_bytes = (piece_bytes / chunk_bytes).max(1) * chunk_bytes;
        }
        let mut upload = None;
        if file_bytes > piece_bytes {
            upload = Some(self.store.start_upload(key).await?);
        }
        let (mut stored_bytes, mut digest) = (0, Digest::new(CrcAlgorithm::Crc32Iscsi));
        for position in (0..file_bytes.max(1)).step_by(piece_bytes as usize) {
            let (file, len) = (
                source.segment.file.clone(),
                piece_bytes.min(file_bytes - position),
            );
            let rate = self
                .replicas
                .config()
                .get(keys::REMOTE_LOG_MANAGER_COPY_MAX_BYTES_PER_SECOND);
            self.upload_pacer
                .wait(len, rate.min(self.store.settings.upload_bytes_per_second))
                .await;
            let piece;
            (piece, encoder, digest) = spawn_blocking(move || -> Result<_> {
                let plain = background::run(|| read_piece(&file, position, len, &mut digest))
                    .map_err(TierError::local)?;
                Ok((
                    encoder.encode(plain).map_err(TierError::Local)?,
                    encoder,
                    digest,
                ))
            })
            .await??;
            // The object does not exist before its last piece is written. The next attempt reports
            // the damage to the repair.
            if position + len == file_bytes && digest.finalize() != source.checksum {
                return Err(TierError::local(
                    "the segment has changed since it was verified",
                ));
            }
            stored_bytes += piece.len() as u64;
            match &mut upload {
                Some(upload) => upload.write(piece.into()).await?,
                None => self.store.put(key, piece.into()).await?,
            }
            // The first pieces only start requests. If other segments are due, these wait even
            // while this one makes progress.
            let has_progress = position >= PARTS_IN_FLIGHT as u64 * piece_bytes;
            if has_progress
                && partition
                    .remote_stats()
                    .is_some_and(|stats| stats.copy_lag_segments <= 1)
            {
                self.waits.record_progress(partition.id(), WaitKind::Copy);
            }
        }
        if let Some(upload) = upload {
            upload.finish().await?;
        }
        Ok((encoder, stored_bytes))
    }
}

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
    /// Reads the whole segment. Damage is reported to the repair. Blocks.
    fn verified(partition: &Partition, base_offset: i64) -> Result<Self> {
        let log = partition.log();
        let segments = log.segments();
        let next = segments
            .iter()
            .find(|segment| segment.base_offset() > base_offset);
        let offsets = base_offset..next.map_or(base_offset, |next| next.base_offset());
        partition.verify_for_copy(offsets.clone())?;
        let segment = log
            .sealed_segment(base_offset)?
            .filter(|segment| segment.offsets == offsets);
        let scanned =
            Self::scan(segment.ok_or_else(|| TierError::local("the segment was removed"))?);
        if scanned
            .as_ref()
            .ok()
            .is_none_or(|source| source.has_offset_gaps && log.is_uncompacted())
        {
            log.rescan(base_offset)?;
            partition.verify_for_copy(offsets)?;
        }
        scanned.map_err(|why| {
            TierError::Local(format!(
                "the segment at offset {base_offset} cannot be read: {why}"
            ))
        })
    }

    fn scan(segment: SealedSegment) -> Result<Self, String> {
        let (file, offsets) = (segment.file.clone(), segment.offsets.clone());
        let mut batches = BatchIter::batches(&file, 0, segment.size_bytes);
        let mut source = Self {
            segment,
            checksum: 0,
            offset_index: Vec::new(),
            time_index: Vec::new(),
            max_timestamp_ms: -1,
            starts_compressed: false,
            has_offset_gaps: false,
        };
        let (mut next_offset, mut indexed_position, mut newest) = (offsets.start, 0, None);
        let mut digest = Digest::new(CrcAlgorithm::Crc32Iscsi);
        while let Some(found) = batches.next_complete() {
            let (found, bytes) = found.map_err(|error| error.to_string())?;
            let (batch, first_offset) = (found.batch, found.batch.first_offset(bytes));
            if first_offset < next_offset || batch.next_offset() > offsets.end {
                return Err(format!(
                    "the batch at byte {} is out of order",
                    found.position
                ));
            }
            digest.update(bytes);
            source.has_offset_gaps |= first_offset > next_offset;
            source.starts_compressed |= found.position == 0
                && matches!(batch, AnyBatch::Current(header) if header.codec() != Ok(Codec::None));
            next_offset = batch.next_offset();
            let relative_offset = ((batch.last_offset() - offsets.start) as i32).to_be_bytes();
            if batch.max_timestamp() > source.max_timestamp_ms {
                source.max_timestamp_ms = batch.max_timestamp();
                newest =
                    Some([&source.max_timestamp_ms.to_be_bytes()[..], &relative_offset].concat());
            }
            if found.position - indexed_position > INDEX_INTERVAL_BYTES {
                source.offset_index.extend(
                    [relative_offset, (found.position as u32).to_be_bytes()].as_flattened(),
                );
                source.time_index.extend(newest.take().unwrap_or_default());
                indexed_position = found.position;
                background::yield_if_due();
            }
        }
        source.checksum = digest.finalize();
        source.time_index.extend(newest.unwrap_or_default());
        source.has_offset_gaps |= next_offset < offsets.end;
        if source.max_timestamp_ms < 0 {
            // Retention uses the modification time for records without a timestamp.
            let modified = file
                .metadata()
                .and_then(|metadata| metadata.modified())
                .map_err(|error| error.to_string())?;
            source.max_timestamp_ms = modified
                .duration_since(std::time::UNIX_EPOCH)
                .unwrap_or_default()
                .as_millis() as i64;
        }
        Ok(source)
    }
}

/// Reads a range of a segment file, and adds it to `digest`.
fn read_piece(file: &File, position: u64, len: u64, digest: &mut Digest) -> io::Result<Vec<u8>> {
    let mut piece = vec![0; len as usize];
    for (part, position) in piece
        .chunks_mut(READ_BYTES)
        .zip((position..).step_by(READ_BYTES))
    {
        file.read_exact_at(part, position)?;
        digest.update(part);
        background::yield_if_due();
    }
    Ok(piece)
}
