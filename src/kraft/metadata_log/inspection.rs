//! Reads the metadata log without a lock and without any write, before a start or while another process uses it.

use std::fs::{self, File};
use std::io::{self, BufReader, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use ottla_base::TopicPartition;
use ottla_base::ids::METADATA_TOPIC;
use ottla_metadata::{Image, Replay};
use ottla_storage::batch::{BatchHeader, HEADER_BYTES};
use ottla_storage::names::FileKind;

use super::batches::{BATCH_BYTES_MAX, MetadataBatchError, decode_first};
use super::quorum_state::QuorumState;
use super::snapshot_file;
use super::store::{Loaded, MetadataLog, MetadataLogError, apply, apply_entry, image_voter, list_snapshots};
use crate::format::BOOTSTRAP_FILE;

/// The metadata on the disk of a node. It may be outdated, and may include uncommitted records.
pub struct StoredMetadata {
    pub image: Image,
    /// Whether the log has no records yet. The image then has the bootstrap records.
    pub is_new: bool,
}

impl StoredMetadata {
    /// Reads the newest snapshot in the log directory `root`, and the records after it. Blocks.
    pub fn read(root: &Path) -> Result<Self, MetadataLogError> {
        let dir = root.join(TopicPartition::new(METADATA_TOPIC, 0).to_string());
        let mut loaded = Loaded {
            replay: Replay::new(Image::empty()),
            epoch: 0,
            last_timestamp_ms: 0,
            bytes_since_snapshot: 0,
        };
        let mut bootstrap = Vec::new();
        if dir.exists() {
            QuorumState::read(&dir)?;
            let mut offset = 0;
            if let Some((id, path)) = list_snapshots(&dir)?.pop() {
                let mut snapshot = snapshot_file::read(&path)?;
                offset = id.end_offset;
                if offset == 0 {
                    bootstrap = std::mem::take(&mut snapshot.records);
                }
                for record in &snapshot.records {
                    apply(&mut loaded.replay, record, offset - 1, id.epoch)?;
                }
                if let Some(quorum) = &snapshot.quorum {
                    let image = loaded.replay.image_mut();
                    image.features.kraft_version = quorum.kraft_version;
                    image.voters = Arc::new(quorum.voters.iter().map(image_voter).collect());
                }
            }
            replay(&dir, offset, &mut loaded)?;
        }
        let is_new = loaded.replay.image().features.is_empty();
        if is_new {
            MetadataLog::check_levels(&dir, &bootstrap)?;
            let file = root.join(BOOTSTRAP_FILE);
            if bootstrap.is_empty() && file.exists() {
                bootstrap = snapshot_file::read(&file)?.records;
            }
            for record in &bootstrap {
                apply(&mut loaded.replay, record, 0, 0)?;
            }
        }
        let image = loaded.replay.image().clone();
        Ok(Self { image, is_new })
    }
}

/// Applies the records from `offset` on. Damage is an error only if intact batches follow it, because recovery truncates a
/// torn tail.
fn replay(dir: &Path, mut offset: i64, loaded: &mut Loaded) -> Result<(), MetadataLogError> {
    let io_error = |path: &Path, source| MetadataLogError::Io {
        path: path.to_owned(),
        source,
    };
    let segments = segments(dir).map_err(|error| io_error(dir, error))?;
    let first = segments
        .iter()
        .rposition(|(base_offset, _)| *base_offset <= offset);
    if let (None, Some((log_start, _))) = (first, segments.first()) {
        let (log_start, dir) = (*log_start, dir.to_owned());
        return Err(MetadataLogError::NoSnapshot { log_start, dir });
    }
    let mut batch = Vec::new();
    for (_, path) in segments.iter().skip(first.unwrap_or(0)) {
        let mut file = BufReader::new(File::open(path).map_err(|error| io_error(path, error))?);
        while let Some(header) = next_batch(&mut file, &mut batch).map_err(|error| io_error(path, error))? {
            if header.next_offset() <= offset {
                continue;
            }
            let entries = match decode_first(&batch) {
                Ok(Some((_, entries))) => entries,
                Ok(None) | Err(MetadataBatchError::Checksum(_)) => continue,
                Err(error) => return Err(error.into()),
            };
            if header.base_offset > offset {
                return Err(MetadataLogError::Damaged {
                    path: path.clone(),
                    first_offset: offset,
                    next_offset: header.base_offset,
                });
            }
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
fn segments(dir: &Path) -> io::Result<Vec<(i64, PathBuf)>> {
    let mut segments = Vec::new();
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        if let Some((FileKind::Log, base_offset)) = entry.file_name().to_str().and_then(FileKind::parse) {
            segments.push((base_offset, entry.path()));
        }
    }
    segments.sort();
    Ok(segments)
}

/// Reads the next batch into `batch`. Returns `None` at the end of the file and at an invalid header.
fn next_batch(file: &mut impl Read, batch: &mut Vec<u8>) -> io::Result<Option<BatchHeader>> {
    batch.clear();
    file.take(HEADER_BYTES as u64).read_to_end(batch)?;
    let header = BatchHeader::parse(batch).ok();
    let Some(header) = header.filter(|header| header.size_bytes() <= BATCH_BYTES_MAX) else {
        return Ok(None);
    };
    let rest_bytes = header.size_bytes().saturating_sub(batch.len());
    let read_bytes = file.take(rest_bytes as u64).read_to_end(batch)?;
    Ok((read_bytes == rest_bytes).then_some(header))
}
