//! Reads the metadata log without a lock and without any write, before a start or while another
//! process uses it.

use std::fs::{self, File};
use std::io::{self, BufReader, Read};
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use ottla_base::TopicPartition;
use ottla_base::ids::METADATA_TOPIC;
use ottla_config::BrokerConfig;
use ottla_metadata::{Image, Record, Replay};
use ottla_storage::batch::{BatchHeader, HEADER_BYTES, crc_is_valid};
use ottla_storage::names::FileKind;

use super::batches::{BATCH_BYTES_MAX, decode_first};
use super::snapshot_file::{self, BOOTSTRAP_FILE, SnapshotId};
use super::store::{
    Loaded, MetadataLog, MetadataLogError, apply, apply_entry, image_voter, io_error,
    list_snapshots,
};

/// The metadata on the disk of a node. It may be outdated, and may include uncommitted records.
pub struct StoredMetadata {
    pub image: Image,
    /// Whether the log has no records yet. The image then has the bootstrap records.
    pub is_new: bool,
}

impl StoredMetadata {
    /// Reads the newest intact snapshot of a node, and the records after it up to the first damage.
    /// Blocks.
    pub fn read(config: &BrokerConfig) -> Result<Self, MetadataLogError> {
        let dir =
            (config.metadata_log_dir).join(TopicPartition::new(METADATA_TOPIC, 0).to_string());
        let mut snapshots = if dir.exists() {
            list_snapshots(&dir)?
        } else {
            Vec::new()
        };
        while let Some((_, path)) = snapshots.last()
            && !snapshot_file::is_intact(path).map_err(io_error(path))?
        {
            snapshots.pop();
        }
        let (mut loaded, bootstrap) = read_snapshot(snapshots.last())?;
        if dir.exists() {
            replay(&dir, &mut loaded)?;
        }
        let is_new =
            loaded.replay.image().features.is_empty() && loaded.replay.image().brokers.is_empty();
        if is_new {
            MetadataLog::check_levels(&dir, &bootstrap)?;
            apply_bootstrap(config, bootstrap, &mut loaded)?;
        }
        let image = loaded.replay.image().clone();
        Ok(Self { image, is_new })
    }
}

/// Returns the state in a snapshot, and its records if they are bootstrap records.
pub(super) fn read_snapshot(
    snapshot: Option<&(SnapshotId, PathBuf)>,
) -> Result<(Loaded, Vec<Record>), MetadataLogError> {
    let mut loaded = Loaded {
        replay: Replay::new(Image::empty()),
        epoch: 0,
        last_timestamp_ms: 0,
        bytes_since_snapshot: 0,
    };
    let mut bootstrap = Vec::new();
    if let Some((id, path)) = snapshot {
        let mut snapshot = snapshot_file::read(path)?;
        if id.end_offset == 0 {
            bootstrap = std::mem::take(&mut snapshot.records);
        }
        for record in &snapshot.records {
            apply(&mut loaded.replay, record, id.end_offset - 1, id.epoch)?;
        }
        loaded.replay.advance(id.end_offset - 1, id.epoch);
        if let Some(quorum) = &snapshot.quorum {
            let image = loaded.replay.image_mut();
            image.features.kraft_version = quorum.kraft_version;
            image.voters = Arc::new(quorum.voters.iter().map(image_voter).collect());
        }
    }
    Ok((loaded, bootstrap))
}

/// Applies the bootstrap records, or those of `bootstrap.checkpoint` if there are none.
pub(super) fn apply_bootstrap(
    config: &BrokerConfig,
    mut records: Vec<Record>,
    loaded: &mut Loaded,
) -> Result<(), MetadataLogError> {
    let file = config.metadata_log_dir.join(BOOTSTRAP_FILE);
    if records.is_empty() && file.exists() {
        records = snapshot_file::read(&file)?.records;
    }
    (records.iter()).try_for_each(|record| apply(&mut loaded.replay, record, 0, 0))
}

/// Applies the records after `loaded`, up to the first missing one.
fn replay(dir: &Path, loaded: &mut Loaded) -> Result<(), MetadataLogError> {
    let mut offset = loaded.replay.image().offset + 1;
    let segments = segments(dir).map_err(io_error(dir))?;
    let first = segments
        .iter()
        .rposition(|(base_offset, _)| *base_offset <= offset);
    for (base_offset, path) in segments.iter().skip(first.unwrap_or(0)) {
        let mut reader = IntactBatches::open(path, *base_offset).map_err(io_error(path))?;
        while let Some(header) = reader.next_batch().map_err(io_error(path))? {
            if header.base_offset > offset {
                return Ok(());
            }
            if header.next_offset() <= offset {
                continue;
            }
            let Some((_, entries)) = decode_first(&reader.batch)? else {
                continue;
            };
            for (at, entry) in (header.base_offset..)
                .zip(entries)
                .filter(|(at, _)| *at >= offset)
            {
                apply_entry(loaded, &entry, at, header.leader_epoch)?;
            }
            offset = header.next_offset();
        }
    }
    Ok(())
}

/// Returns the segments by base offset.
pub(super) fn segments(dir: &Path) -> io::Result<Vec<(i64, PathBuf)>> {
    let mut segments = Vec::new();
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        if let Some((FileKind::Log, base_offset)) =
            entry.file_name().to_str().and_then(FileKind::parse)
        {
            segments.push((base_offset, entry.path()));
        }
    }
    segments.sort();
    Ok(segments)
}

/// Reader for the batches of a segment that skips damaged bytes.
pub(super) struct IntactBatches {
    file: BufReader<File>,
    size_bytes: u64,
    /// Unread bytes, without those that a running node has appended since the file was opened.
    remaining_bytes: u64,
    next_offset: i64,
    /// The batch that was read last.
    batch: Vec<u8>,
}

impl IntactBatches {
    pub fn open(path: &Path, base_offset: i64) -> io::Result<Self> {
        let file = File::open(path)?;
        let size_bytes = file.metadata()?.len();
        Ok(Self {
            size_bytes,
            remaining_bytes: size_bytes,
            file: BufReader::new(file),
            next_offset: base_offset,
            batch: Vec::new(),
        })
    }

    pub fn batch(&self) -> &[u8] {
        &self.batch
    }

    /// Returns the position of [`Self::batch`] in the file.
    pub fn batch_position(&self) -> u64 {
        self.size_bytes - self.remaining_bytes - self.batch.len() as u64
    }

    /// Reads the next batch that has a valid checksum. Returns `None` at the end of the file.
    pub fn next_batch(&mut self) -> io::Result<Option<BatchHeader>> {
        let mut skipped_bytes = 0;
        while self.remaining_bytes >= HEADER_BYTES as u64 {
            // Each lost record had at least one byte, which bounds the next base offset. The bound
            // rejects most false headers without computing a checksum. Skipped bytes had at least
            // one record; the damage may also have zeroed the next base offset.
            let [min, max] = [skipped_bytes.min(1), skipped_bytes]
                .map(|lost| self.next_offset.saturating_add(lost));
            if let Some(header) = self.read_candidate(min..=max)? {
                self.remaining_bytes -= self.batch.len() as u64;
                self.next_offset = header.next_offset();
                return Ok(Some(header));
            }
            self.file.seek_relative(1 - self.batch.len() as i64)?;
            self.remaining_bytes -= 1;
            skipped_bytes += 1;
        }
        Ok(None)
    }

    /// Reads the bytes at the current position into `batch`. Returns their header if they are an
    /// intact batch.
    fn read_candidate(
        &mut self,
        base_offsets: RangeInclusive<i64>,
    ) -> io::Result<Option<BatchHeader>> {
        self.batch.clear();
        let file = &mut self.file;
        file.take(HEADER_BYTES as u64)
            .read_to_end(&mut self.batch)?;
        let Some(header) = BatchHeader::parse(&self.batch).ok().filter(|header| {
            base_offsets.contains(&header.base_offset)
                && header.size_bytes() as u64 <= self.remaining_bytes.min(BATCH_BYTES_MAX as u64)
        }) else {
            return Ok(None);
        };
        let rest_bytes = header.size_bytes() - HEADER_BYTES;
        file.take(rest_bytes as u64).read_to_end(&mut self.batch)?;
        Ok(crc_is_valid(&self.batch).then_some(header))
    }
}
