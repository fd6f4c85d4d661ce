//! The layout of a remote segment: its manifest, and its division into extents.
//!
//! The *manifest* is the object that describes how the segment is stored: unchanged, or in *chunks*
//! of a fixed size that are compressed or encrypted one by one.
//!
//! An *extent* is the range of the segment file that one download fetches. It must consist of whole
//! batches, so its bounds come from the offset index. Where the index has too few entries, the
//! batch headers are scanned instead.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use ottla_replica::Partition;
use ottla_storage::batch::{AnyBatch, HEADER_BYTES};

use crate::Tier;
use crate::cache::Weighted;
use crate::download::ExtentKey;
use crate::error::{Result, TierError};
use crate::format::chunks::{ChunkDecoder, Transform};
use crate::format::indexes::offset_entries;
use crate::format::manifest::{IndexKind, IndexRanges, Manifest};
use crate::format::records::ObjectName;
use crate::schedule::Cost;
use crate::segments::RemoteSegment;
use crate::store::MANIFEST;

/// Size of an extent if the object equals the segment file. By default, a fetch reads this much of
/// a partition.
pub const EXTENT_BYTES: u64 = 1 << 20;
/// Size of an extent with large chunks, unless one chunk is larger.
const CHUNKED_EXTENT_BYTES_MAX: u64 = 16 << 20;
/// Number of chunks in an extent, within these limits for its size.
const CHUNKS_PER_EXTENT: u64 = 4;
/// Where the entries of the offset index are farther apart, the batches are downloaded once to find
/// their boundaries.
const INDEX_DISTANCE_BYTES_MAX: u64 = 16 << 20;

/// Weight of a cached layout in addition to its lists.
const LAYOUT_OVERHEAD_BYTES: usize = 2048;

/// Everything that a reader needs to download and decode any part of a segment.
pub struct Layout {
    pub segment: Arc<RemoteSegment>,
    pub name: ObjectName,
    pub indexes: IndexRanges,
    pub decoder: ChunkDecoder,
    /// The first one starts with the segment.
    extents: Box<[ExtentBounds]>,
}

/// The place of an extent in its segment. The offsets are relative to the start of the segment. A
/// segment of 1 GiB has a thousand extents, so the fields are small.
#[derive(Default)]
struct ExtentBounds {
    position: u32,
    /// The last offset of the first batch, as in the offset index. 0 for the first extent.
    indexed_offset: u32,
    /// The offset after the last batch, or 0 until the extent is first downloaded. A reader that
    /// continues at this offset can then skip the extent without downloading it again.
    end_offset: AtomicU32,
}

/// An entry of the offset index: the last offset of a batch, and its position in the segment file.
#[derive(Clone, Copy, PartialEq)]
struct IndexEntry {
    offset: i64,
    position: u64,
}

impl IndexEntry {
    fn new(offset: i64, position: u64) -> Self {
        Self { offset, position }
    }
}

impl ExtentBounds {
    /// Returns `None` if `start` does not fit into the fields.
    fn new(start: IndexEntry, base_offset: i64) -> Option<Self> {
        Some(Self {
            position: start.position.try_into().ok()?,
            indexed_offset: (start.offset - base_offset).try_into().ok()?,
            end_offset: AtomicU32::new(0),
        })
    }
}

impl Layout {
    pub fn extent_count(&self) -> usize {
        self.extents.len()
    }

    pub fn extent_key(&self, number: usize) -> ExtentKey {
        (self.segment.id, number)
    }

    /// Returns the extent at which the search for an offset starts.
    pub fn extent_of(&self, offset: i64) -> usize {
        let relative = offset.saturating_sub(self.segment.offsets.start);
        self.extents
            .partition_point(|extent| i64::from(extent.indexed_offset) <= relative)
            .saturating_sub(1)
    }

    /// Returns the range of the segment file that an extent covers.
    pub fn positions(&self, number: usize) -> Range<u64> {
        let start = |number: usize| match self.extents.get(number) {
            Some(bounds) => u64::from(bounds.position),
            None => self.decoder.file_bytes,
        };
        start(number)..start(number + 1)
    }

    /// Returns whether an extent is known to have only records before `offset`.
    pub fn ends_before(&self, number: usize, offset: i64) -> bool {
        let Some(bounds) = self.extents.get(number) else {
            return false;
        };

        let relative_end = i64::from(bounds.end_offset.load(Ordering::Relaxed));
        let is_known = relative_end > 0;
        is_known && relative_end <= offset.saturating_sub(self.segment.offsets.start)
    }

    /// Records the end offset of a downloaded extent, for [`Self::ends_before`].
    pub fn set_end(&self, number: usize, end_offset: i64) {
        if let Some(bounds) = self.extents.get(number)
            && let Ok(relative_end) = u32::try_from(end_offset - self.segment.offsets.start)
        {
            bounds.end_offset.store(relative_end, Ordering::Relaxed);
        }
    }

    /// Returns the traffic and the memory for the download of a range of the segment file.
    pub fn cost(&self, positions: &Range<u64>) -> Cost {
        let stored = self.decoder.stored_range(positions);
        let stored_bytes = stored.end - stored.start;
        let kept_bytes = positions.end - positions.start;

        // While the chunks are decoded, both forms are in memory.
        let peak_bytes = if self.decoder.transform.is_identity() {
            kept_bytes
        } else {
            kept_bytes + stored_bytes
        };

        Cost {
            stored_bytes,
            peak_bytes,
            kept_bytes,
        }
    }

    /// Returns the target size of an extent. Two neighbouring extents both download the chunk at
    /// their boundary, so an extent has several chunks.
    pub fn extent_bytes(&self) -> u64 {
        if self.decoder.transform.is_identity() {
            return EXTENT_BYTES;
        }

        // The upper bound grows to one chunk, because a chunk can only be decoded as a whole.
        let chunk_bytes = self.decoder.chunk_bytes;
        let bytes_max = chunk_bytes.max(CHUNKED_EXTENT_BYTES_MAX);
        (CHUNKS_PER_EXTENT * chunk_bytes).clamp(EXTENT_BYTES, bytes_max)
    }
}

impl Weighted for Layout {
    fn weight_bytes(&self) -> Option<u64> {
        let lists_bytes = size_of_val(&*self.extents) + self.decoder.memory_bytes();
        Some((LAYOUT_OVERHEAD_BYTES + lists_bytes) as u64)
    }
}

impl Tier {
    /// Downloads the manifest and the offset index of a segment, and divides it into extents.
    pub(crate) async fn load_layout(
        self: &Arc<Self>,
        partition: &Partition,
        segment: Arc<RemoteSegment>,
    ) -> Result<Layout> {
        let name = self
            .store
            .object_name(partition.id(), partition.name(), &segment);
        let manifest = self.store.manifest(&name.key(MANIFEST)).await?;
        let tier = self.clone();
        let layout = self
            .run_cpu_work(move || tier.undivided_layout(segment, name, &manifest))
            .await?;

        // A small segment stays a single extent, which saves the download of its index.
        if layout.decoder.file_bytes <= layout.extent_bytes() {
            return Ok(layout);
        }
        self.divide_into_extents(layout).await
    }

    /// Replaces the single extent of `layout` by extents of the target size.
    async fn divide_into_extents(self: &Arc<Self>, layout: Layout) -> Result<Layout> {
        let extent_bytes = layout.extent_bytes();
        let first = IndexEntry::new(layout.segment.offsets.start, 0);
        let end = IndexEntry::new(layout.segment.offsets.end, layout.decoder.file_bytes);

        // Step 1: reduce the offset index to about one entry per extent.
        let index = self.index(&layout, IndexKind::Offset).await?;
        let select = move || {
            let entries = offset_entries(&index, first.offset)
                .map(|(offset, position)| IndexEntry::new(offset, position));
            Ok(select_starts(entries, first, end, extent_bytes))
        };
        let indexed = self.run_cpu_work(select).await?;

        // Step 2: scan the batches where these entries are too far apart. The downloads share the
        // layout with their decoding threads, so it is in an `Arc` until they have ended.
        let shared_layout = Arc::new(layout);
        let entries = self.fill_index_gaps(&shared_layout, &indexed, end).await?;
        let layout = Arc::into_inner(shared_layout)
            .ok_or_else(|| TierError::local("the layout is still in use"))?;

        // Step 3: select the final starts from the indexed and the scanned entries.
        let extents = select_starts(entries.into_iter(), first, end, extent_bytes)
            .into_iter()
            .map_while(|start| ExtentBounds::new(start, first.offset))
            .collect();
        Ok(Layout { extents, ..layout })
    }

    /// Returns the `indexed` entries, with further ones from the batches themselves where they are
    /// far apart. `end` is the end of the segment.
    async fn fill_index_gaps(
        self: &Arc<Self>,
        layout: &Arc<Layout>,
        indexed: &[IndexEntry],
        end: IndexEntry,
    ) -> Result<Vec<IndexEntry>> {
        // A gap of up to two extents is never worth the additional download.
        let distance_bytes_max = INDEX_DISTANCE_BYTES_MAX.max(2 * layout.extent_bytes());

        let mut entries = Vec::new();
        for (number, entry) in indexed.iter().enumerate() {
            entries.push(*entry);

            let next = indexed.get(number + 1).copied().unwrap_or(end);
            if next.position - entry.position > distance_bytes_max {
                let scanned = self
                    .scan_starts(layout, entry.position..next.position)
                    .await?;
                entries.extend(scanned);
            }
        }

        Ok(entries)
    }

    /// Returns a layout with a single extent. Blocks.
    fn undivided_layout(
        &self,
        segment: Arc<RemoteSegment>,
        name: ObjectName,
        manifest: &[u8],
    ) -> Result<Layout> {
        let key = name.key(MANIFEST);
        let manifest: Manifest =
            serde_json::from_slice(manifest).map_err(TierError::damaged(&key))?;

        let cipher = self
            .store
            .keys
            .open_if_encrypted(manifest.encryption.as_ref())
            .map_err(TierError::damaged(&key))?;
        let transform = Transform {
            is_compressed: manifest.compression,
            cipher,
        };
        let decoder = ChunkDecoder::new(&manifest.chunk_index, transform)
            .map_err(TierError::damaged(&key))?;
        if decoder.file_bytes != u64::from(segment.size_bytes) {
            return Err(TierError::damaged(&key)(
                "the size of the segment differs from its metadata",
            ));
        }

        Ok(Layout {
            extents: Box::new([ExtentBounds::default()]),
            segment,
            name,
            indexes: manifest.segment_indexes,
            decoder,
        })
    }

    /// Finds batch boundaries in a range that the offset index does not divide. Downloads the range
    /// in pieces of one extent, and returns an entry for the first batch of each. Ends at an
    /// invalid header, which the download of its extent reports.
    async fn scan_starts(
        self: &Arc<Self>,
        layout: &Arc<Layout>,
        range: Range<u64>,
    ) -> Result<Vec<IndexEntry>> {
        let mut starts = Vec::new();
        let mut position = range.start;

        while position < range.end {
            let piece = position..range.end.min(position + layout.extent_bytes());
            let peak_bytes = layout.cost(&piece).peak_bytes;
            let _memory = self.downloads.index_memory.acquire(peak_bytes).await;
            let (bytes, _) = self.download(layout, piece.clone(), || ()).await?;

            // A header at the end of the piece is incomplete, and becomes the first one of the next
            // piece.
            while let Some(rest) = bytes.get((position - piece.start) as usize..)
                && rest.len() >= HEADER_BYTES
            {
                let Ok(batch) = AnyBatch::parse(rest) else {
                    return Ok(starts);
                };
                let is_first_of_piece = position == piece.start;
                if is_first_of_piece {
                    starts.push(IndexEntry::new(batch.last_offset(), position));
                }
                position += batch.size_bytes() as u64;
            }

            // A piece without a batch means that the rest of the range is too short for a header.
            let has_advanced = position > piece.start;
            if !has_advanced {
                break;
            }
        }

        Ok(starts)
    }
}

/// Selects the `entries` at which extents start, so that these have at most `extent_bytes` where
/// the entries permit it. `first` and `end` are the bounds of the segment.
fn select_starts(
    entries: impl Iterator<Item = IndexEntry>,
    first: IndexEntry,
    end: IndexEntry,
    extent_bytes: u64,
) -> Vec<IndexEntry> {
    let inside = entries.filter(|entry| entry.offset < end.offset && entry.position < end.position);

    let mut starts = vec![first];
    let mut extent_start = first;
    let mut previous = first;
    for entry in inside.chain([end]) {
        // The offset index has no checksum, so its entries may be out of order.
        if entry.offset <= previous.offset || entry.position <= previous.position {
            continue;
        }

        // An extent that would exceed its size ends at the previous entry. If it also starts there,
        // it has no boundary to cut at, and stays too large.
        let is_too_large = entry.position - extent_start.position > extent_bytes;
        let has_boundary = previous != extent_start;
        if is_too_large && has_boundary {
            starts.push(previous);
            extent_start = previous;
        }
        previous = entry;
    }

    starts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn extents_do_not_exceed_their_size_where_the_index_permits() {
        let select = |entries: &[(i64, u64)]| {
            let entries = entries
                .iter()
                .map(|&(offset, position)| IndexEntry::new(offset, position));
            let starts = select_starts(
                entries,
                IndexEntry::new(0, 0),
                IndexEntry::new(100, 1000),
                300,
            );
            starts
                .iter()
                .map(|start| (start.offset, start.position))
                .collect::<Vec<_>>()
        };

        let dense = (1..10)
            .map(|step| (10 * step, 100 * step as u64))
            .collect::<Vec<_>>();
        assert_eq!(select(&dense), [(0, 0), (30, 300), (60, 600), (90, 900)]);
        assert_eq!(
            select(&[(10, 100), (80, 800)]),
            [(0, 0), (10, 100), (80, 800)]
        );
        assert_eq!(select(&[]), [(0, 0)]);
        assert_eq!(
            select(&[(200, 10), (10, 2000), (50, 500), (40, 600), (60, 400)]),
            [(0, 0), (50, 500)]
        );
    }
}
