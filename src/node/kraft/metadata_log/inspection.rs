//! Reads the metadata log without a lock and without any write, before a start or while another
//! process uses it.
//!
//! The *bootstrap records* are the feature levels and SCRAM users that formatting stores for a new
//! cluster, either in the snapshot with end offset 0 or in `bootstrap.checkpoint`. They stand in
//! for the metadata until the log has records.

use std::fs::{self, File};
use std::io::{self, BufReader, Read};
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};

use ottla_config::BrokerConfig;
use ottla_metadata::{Image, Record};
use ottla_storage::batch::{BatchHeader, HEADER_BYTES, crc_is_valid};
use ottla_storage::names::FileKind;

use super::batches::{BATCH_BYTES_MAX, decode_first};
use super::repair::log_dir;
use super::snapshot_file::{self, BOOTSTRAP_FILE, SnapshotId};
use super::store::{
    Loaded, MetadataLog, MetadataLogError, apply, apply_entry, io_error, list_snapshots,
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
        let dir = log_dir(config);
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

        let image = loaded.replay.image();
        // A log normally begins with its feature levels. Logs of early Ottla builds lack them (see
        // `bootstrap`), so a registered broker also shows that the log has records.
        let is_new = image.features.is_empty() && image.brokers.is_empty();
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
    let mut loaded = Loaded::empty();
    let Some((id, path)) = snapshot else {
        return Ok((loaded, Vec::new()));
    };
    let snapshot = snapshot_file::read(path)?;
    let last_offset = id.end_offset - 1;

    let mut bootstrap = Vec::new();
    if id.end_offset == 0 {
        bootstrap = snapshot.records;
    } else {
        for record in &snapshot.records {
            apply(&mut loaded.replay, record, last_offset, id.epoch)?;
        }
    }

    loaded.replay.advance(last_offset, id.epoch);
    if let Some(quorum) = &snapshot.quorum {
        loaded.set_quorum(quorum);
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

    for record in &records {
        apply(&mut loaded.replay, record, 0, 0)?;
    }
    Ok(())
}

/// Applies the records after `loaded`, up to the first missing one.
fn replay(dir: &Path, loaded: &mut Loaded) -> Result<(), MetadataLogError> {
    let mut next_offset = loaded.replay.image().offset + 1;
    let segments = segments(dir).map_err(io_error(dir))?;
    // Start with the segment that contains `next_offset`. If all segments begin later, the first
    // batch is detected as a gap below.
    let first_needed = segments
        .iter()
        .rposition(|(base_offset, _)| *base_offset <= next_offset)
        .unwrap_or(0);

    for (base_offset, path) in segments.iter().skip(first_needed) {
        let mut reader = IntactBatches::open(path, *base_offset).map_err(io_error(path))?;
        while let Some(header) = reader.next_batch().map_err(io_error(path))? {
            let follows_gap = header.base_offset > next_offset;
            if follows_gap {
                return Ok(());
            }
            let is_applied = header.next_offset() <= next_offset;
            if is_applied {
                continue;
            }

            let Some((_, entries)) = decode_first(&reader.batch)? else {
                continue;
            };
            // The snapshot may end in the middle of this batch.
            let entries = (header.base_offset..).zip(entries);
            for (offset, entry) in entries.filter(|(offset, _)| *offset >= next_offset) {
                apply_entry(loaded, &entry, offset, header.leader_epoch)?;
            }
            next_offset = header.next_offset();
        }
    }
    Ok(())
}

/// Returns the segments by base offset.
pub(super) fn segments(dir: &Path) -> io::Result<Vec<(i64, PathBuf)>> {
    let mut segments = Vec::new();
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let parsed = entry.file_name().to_str().and_then(FileKind::parse);
        if let Some((FileKind::Log, base_offset)) = parsed {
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
    /// Base offset of the next batch, unless records are lost before it.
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
            let base_offsets = self.plausible_base_offsets(skipped_bytes);
            if let Some(header) = self.read_candidate(base_offsets)? {
                self.remaining_bytes -= self.batch.len() as u64;
                self.next_offset = header.next_offset();
                return Ok(Some(header));
            }

            // No intact batch starts here. Go back over the bytes that this attempt has read into
            // `batch`, except for the first one, which is skipped.
            let rewind_bytes = self.batch.len() as i64 - 1;
            self.file.seek_relative(-rewind_bytes)?;
            self.remaining_bytes -= 1;
            skipped_bytes += 1;
        }
        Ok(None)
    }

    /// Returns the base offsets that the next batch can have after `skipped_bytes` of damage. The
    /// search tries every byte position, and this rejects most false headers without a checksum.
    fn plausible_base_offsets(&self, skipped_bytes: i64) -> RangeInclusive<i64> {
        if skipped_bytes == 0 {
            return self.next_offset..=self.next_offset;
        }

        // The skipped bytes held at least one record, and at most one record per byte. The lower
        // bound also rejects a batch whose base offset the damage has zeroed.
        self.next_offset.saturating_add(1)..=self.next_offset.saturating_add(skipped_bytes)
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
        let Ok(header) = BatchHeader::parse(&self.batch) else {
            return Ok(None);
        };

        let size_max_bytes = self.remaining_bytes.min(BATCH_BYTES_MAX as u64);
        let is_plausible = base_offsets.contains(&header.base_offset)
            && header.size_bytes() as u64 <= size_max_bytes;
        if !is_plausible {
            return Ok(None);
        }

        let rest_bytes = header.size_bytes() - HEADER_BYTES;
        file.take(rest_bytes as u64).read_to_end(&mut self.batch)?;
        Ok(crc_is_valid(&self.batch).then_some(header))
    }
}
