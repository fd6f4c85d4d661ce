//! The file `damaged-segments`, which passes the known damage of a log on to the next start.
//!
//! A segment that the file lists is *marked*: recovery scans it even after a clean shutdown. The
//! file exists only while the log has damage, or a gap that may become damage. It has five kinds
//! of lines:
//!
//! ```text
//! 20                          the segment with base offset 20 is damaged
//! incomplete-producer-state   the producer state was built without the damaged batches
//! size=20:4096                that segment is closed, and has 4096 bytes
//! unsynced=20..25             these damaged offsets were not synced before a crash
//! replayed-from=10            the producer state was rebuilt from there, across an uncompared gap
//! ```

#![deny(clippy::indexing_slicing)]

use std::collections::BTreeSet;
use std::ops::Range;

use super::Log;
use crate::error::Result;
use crate::names::FileKind;
use crate::partition_dir::PartitionDir;
use crate::reads::read_if_exists;

/// File in the partition directory with the base offsets of the segments that startup must recover,
/// one per line. Apache Kafka ignores it.
pub(super) const DAMAGED_SEGMENTS_FILE_NAME: &str = "damaged-segments";
/// Line of that file which says that the producer state or the transaction indexes were built
/// without the damaged batches.
const SKIPPED_DAMAGE_LINE: &str = "incomplete-producer-state";
/// Start of the lines of that file with damaged offsets that were not synced before a crash, such
/// as `unsynced=20..25`.
const UNSYNCED_PREFIX: &str = "unsynced=";
/// Start of the lines of that file with the base offset and the size of a closed segment, such as
/// `size=20:4096`.
const SIZE_PREFIX: &str = "size=";
/// Start of the line of that file with the offset from which the producer state was rebuilt, such
/// as `replayed-from=10`.
const REPLAYED_PREFIX: &str = "replayed-from=";

/// Contents of the file that [`Log::mark_damaged_segments`] writes.
#[derive(Default)]
pub(super) struct MarkedDamage {
    /// Base offsets of the damaged segments.
    pub segments: BTreeSet<i64>,
    /// Whether the producer state or the transaction indexes were built without the damaged
    /// batches.
    pub has_skipped_damage: bool,
    /// Damaged offsets that were not synced before a crash, so that a power failure can explain
    /// them.
    pub unsynced: Vec<Range<i64>>,
    /// The offset from which the producer state was rebuilt, if it lacks the batches of a gap that
    /// was not compared with remote storage yet.
    pub replayed_from: Option<i64>,
}

impl Log {
    /// Lists the damaged segments in a file, so that the next start recovers them even after a
    /// clean shutdown. Recovery rebuilds the indexes and finds the damaged ranges again.
    ///
    /// Removing an index would also cause a recovery, but Apache Kafka would then truncate the log
    /// at the damage.
    pub(crate) fn mark_damaged_segments(&self) -> Result<()> {
        if self.is_deleted() {
            return Ok(());
        }

        let lines = self.damaged_segments_lines();
        let path = self.dir.path().join(DAMAGED_SEGMENTS_FILE_NAME);
        if !lines.is_empty() {
            self.disk().replace(&path, lines.concat().as_bytes())?;
        } else if path.exists() {
            self.disk().remove(&path)?;
        }
        Ok(())
    }

    /// Returns the lines of [`DAMAGED_SEGMENTS_FILE_NAME`], each with its line break.
    fn damaged_segments_lines(&self) -> Vec<String> {
        let bases: BTreeSet<i64> = self
            .damage
            .ranges()
            .iter()
            .map(|range| range.segment_base)
            .collect();
        let mut lines: Vec<String> = bases.iter().map(|base| format!("{base}\n")).collect();
        if !lines.is_empty() && self.damage.was_skipped() {
            lines.push(format!("{SKIPPED_DAMAGE_LINE}\n"));
        }

        // With the sizes of the closed segments, the next start notices if one was replaced
        // meanwhile.
        let active_base = self
            .segments
            .load()
            .last()
            .map_or(0, |active| active.base_offset());
        for &base in bases.range(..active_base) {
            let size_bytes = file_bytes(&self.dir, base);
            lines.push(format!("{SIZE_PREFIX}{base}:{size_bytes}\n"));
        }

        for Range { start, end } in self.damage.remaining_unsynced() {
            lines.push(format!("{UNSYNCED_PREFIX}{start}..{end}\n"));
        }
        if self.gaps.has_replayed_uncompared() {
            lines.push(format!("{REPLAYED_PREFIX}{}\n", self.gaps.replayed_from()));
        }
        lines
    }
}

/// Reads the file that [`Log::mark_damaged_segments`] has written.
///
/// An invalid line has the same effect as `SKIPPED_DAMAGE_LINE`, which it may have been. If it
/// named a segment instead, reads detect the damage of that segment again.
pub(super) fn marked_damage(partition_dir: &PartitionDir) -> Result<MarkedDamage> {
    let path = partition_dir.path().join(DAMAGED_SEGMENTS_FILE_NAME);
    let bytes = read_if_exists(&path)?.unwrap_or_default();

    let mut marked = MarkedDamage::default();
    for line in String::from_utf8_lossy(&bytes).lines() {
        if let Ok(base) = line.parse::<i64>() {
            marked.segments.insert(base);
        } else if let Some(offsets) = parse_unsynced(line) {
            marked.unsynced.push(offsets);
        } else if let Some(Ok(offset)) = line.strip_prefix(REPLAYED_PREFIX).map(str::parse) {
            marked.replayed_from = Some(offset);
        } else if let Some((base, marked_bytes)) = parse_size(line) {
            // Apache Kafka may have run in the meantime and replaced the segment, without updating
            // this list. Another size shows that. The new segment must not stay marked, or recovery
            // would take an offset gap after it for damage.
            let size_bytes = file_bytes(partition_dir, base);
            if size_bytes > 0 && size_bytes != marked_bytes {
                marked.segments.remove(&base);
            }
        } else {
            marked.has_skipped_damage = true;
        }
    }
    Ok(marked)
}

/// Returns the size of a `.log` file, or 0 if it is missing.
fn file_bytes(partition_dir: &PartitionDir, base: i64) -> u64 {
    let path = partition_dir.file(FileKind::Log, base);
    path.metadata().map_or(0, |file| file.len())
}

/// Parses a line with [`SIZE_PREFIX`] into the base offset and the size.
fn parse_size(line: &str) -> Option<(i64, u64)> {
    let (base, bytes) = line.strip_prefix(SIZE_PREFIX)?.split_once(':')?;
    Some((base.parse().ok()?, bytes.parse().ok()?))
}

/// Parses a line with [`UNSYNCED_PREFIX`].
fn parse_unsynced(line: &str) -> Option<Range<i64>> {
    let (start, end) = line.strip_prefix(UNSYNCED_PREFIX)?.split_once("..")?;
    Some(start.parse().ok()?..end.parse().ok()?)
}
