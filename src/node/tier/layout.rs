//! The layout of a remote segment: its manifest, and its division into extents.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use ottla_replica::Partition;
use ottla_storage::batch::{AnyBatch, HEADER_BYTES};

use crate::Tier;
use crate::cache::Weighted;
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
/// Where the entries of the offset index are farther apart, the batches are downloaded once to find
/// their boundaries.
const INDEX_DISTANCE_BYTES_MAX: u64 = 16 << 20;

pub struct Layout {
    pub segment: Arc<RemoteSegment>,
    pub name: ObjectName,
    pub indexes: IndexRanges,
    pub decoder: ChunkDecoder,
    /// The first one starts with the segment.
    extents: Box<[ExtentBounds]>,
}

/// The offsets are relative to the start of the segment. A segment of 1 GiB has a thousand extents,
/// so the fields are small.
#[derive(Default)]
struct ExtentBounds {
    position: u32,
    /// The last offset of the first batch.
    indexed_offset: u32,
    /// 0 until the extent was downloaded. With it, a reader does not need the previous extent to
    /// find the next batch.
    end_offset: AtomicU32,
}

impl Layout {
    pub fn extent_count(&self) -> usize {
        self.extents.len()
    }

    /// Returns the extent at which the search for an offset starts.
    pub fn extent_of(&self, offset: i64) -> usize {
        let relative = offset.saturating_sub(self.segment.offsets.start);
        self.extents
            .partition_point(|extent| i64::from(extent.indexed_offset) <= relative)
            .saturating_sub(1)
    }

    pub fn positions(&self, extent: usize) -> Range<u64> {
        let start = |extent: usize| {
            self.extents
                .get(extent)
                .map_or(self.decoder.file_bytes, |found| found.position.into())
        };
        start(extent)..start(extent + 1)
    }

    /// Returns whether an extent is known to have only records before `offset`.
    pub fn ends_before(&self, extent: usize, offset: i64) -> bool {
        let end = self
            .extents
            .get(extent)
            .map_or(0, |found| found.end_offset.load(Ordering::Relaxed));
        (1..=offset.saturating_sub(self.segment.offsets.start)).contains(&end.into())
    }

    pub fn set_end(&self, extent: usize, end_offset: i64) {
        if let (Some(found), Ok(end)) = (
            self.extents.get(extent),
            u32::try_from(end_offset - self.segment.offsets.start),
        ) {
            found.end_offset.store(end, Ordering::Relaxed);
        }
    }

    pub fn cost(&self, positions: &Range<u64>) -> Cost {
        let stored = self.decoder.stored_range(positions);
        let (stored_bytes, kept_bytes) =
            (stored.end - stored.start, positions.end - positions.start);
        let is_decoded = !self.decoder.transform.is_identity();
        Cost {
            stored_bytes,
            peak_bytes: kept_bytes + if is_decoded { stored_bytes } else { 0 },
            kept_bytes,
        }
    }

    /// Two neighbouring extents both download the chunk at their boundary, so an extent has several
    /// chunks.
    pub fn extent_bytes(&self) -> u64 {
        let chunk_bytes = if self.decoder.transform.is_identity() {
            0
        } else {
            self.decoder.chunk_bytes
        };
        (4 * chunk_bytes).clamp(EXTENT_BYTES, chunk_bytes.max(CHUNKED_EXTENT_BYTES_MAX))
    }
}

impl Weighted for Layout {
    fn weight_bytes(&self) -> Option<u64> {
        Some((2048 + size_of_val(&*self.extents) + self.decoder.memory_bytes()) as u64)
    }
}

/// Selects the `entries` at which extents start, so that these have at most `extent_bytes` where
/// the entries permit it. Ignores entries that are out of order, because the offset index has no
/// checksum.
fn select_starts(
    entries: impl Iterator<Item = (i64, u64)>,
    first: (i64, u64),
    end: (i64, u64),
    extent_bytes: u64,
) -> Vec<(i64, u64)> {
    let (mut starts, mut start, mut previous) = (vec![first], first, first);
    let inside = entries.filter(|(offset, position)| *offset < end.0 && *position < end.1);
    for entry in inside.chain([end]) {
        if entry.0 <= previous.0 || entry.1 <= previous.1 {
            continue;
        }
        if entry.1 - start.1 > extent_bytes && previous != start {
            starts.push(previous);
            start = previous;
        }
        previous = entry;
    }
    starts
}

impl Tier {
    pub(crate) async fn load_layout(
        self: &Arc<Self>,
        partition: &Partition,
        segment: Arc<RemoteSegment>,
    ) -> Result<Layout> {
        let (tier, name) = (
            self.clone(),
            self.store.name(partition.id(), partition.name(), &segment),
        );
        let manifest = self.store.manifest(&name.key(MANIFEST)).await?;
        let layout = self
            .decode(move || tier.undivided_layout(segment, name, &manifest))
            .await?;
        let (extent_bytes, offsets) = (layout.extent_bytes(), layout.segment.offsets.clone());
        let (first, end) = ((offsets.start, 0), (offsets.end, layout.decoder.file_bytes));
        if end.1 <= extent_bytes {
            return Ok(layout);
        }
        let index = self.index(&layout, IndexKind::Offset).await?;
        let indexed = self.decode(move || {
            Ok(select_starts(
                offset_entries(&index, first.0),
                first,
                end,
                extent_bytes,
            ))
        });
        let (indexed, layout, mut entries) = (indexed.await?, Arc::new(layout), Vec::new());
        for (start, next) in indexed.iter().zip(indexed.iter().skip(1).chain([&end])) {
            entries.push(*start);
            if next.1 - start.1 > INDEX_DISTANCE_BYTES_MAX.max(2 * extent_bytes) {
                entries.extend(self.scan_starts(&layout, start.1..next.1).await?);
            }
        }
        let starts = select_starts(entries.into_iter(), first, end, extent_bytes);
        let layout = Arc::into_inner(layout)
            .ok_or_else(|| TierError::local("the layout is still in use"))?;
        let bounds = |(offset, position): (i64, u64)| {
            Some(ExtentBounds {
                position: position.try_into().ok()?,
                indexed_offset: (offset - first.0).try_into().ok()?,
                end_offset: AtomicU32::new(0),
            })
        };
        let extents = starts.into_iter().map_while(bounds).collect();
        Ok(Layout { extents, ..layout })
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
        let cipher = manifest
            .encryption
            .map(|wrapped| self.store.keys.open(&wrapped))
            .transpose();
        let transform = Transform {
            is_compressed: manifest.compression,
            cipher: cipher.map_err(TierError::damaged(&key))?,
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

    /// Returns the last offset and the position of a batch in each piece of a range that the offset
    /// index does not divide. Ends at an invalid header, which the download of its extent reports.
    async fn scan_starts(
        self: &Arc<Self>,
        layout: &Arc<Layout>,
        range: Range<u64>,
    ) -> Result<Vec<(i64, u64)>> {
        let (mut starts, mut position) = (Vec::new(), range.start);
        while position < range.end {
            let piece = position..range.end.min(position + layout.extent_bytes());
            let _memory = self
                .downloads
                .index_memory
                .acquire(layout.cost(&piece).peak_bytes)
                .await;
            let (bytes, _) = self.download(layout, piece.clone(), || ()).await?;
            // A header at the end of the piece is incomplete, and becomes the first one of the next
            // piece.
            while let Some(rest) = bytes
                .get((position - piece.start) as usize..)
                .filter(|rest| rest.len() >= HEADER_BYTES)
            {
                let Ok(batch) = AnyBatch::parse(rest) else {
                    return Ok(starts);
                };
                starts.extend((position == piece.start).then_some((batch.last_offset(), position)));
                position += batch.size_bytes() as u64;
            }
            if position == piece.start {
                break;
            }
        }
        Ok(starts)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn extents_do_not_exceed_their_size_where_the_index_permits() {
        let select = |entries: &[(i64, u64)]| {
            select_starts(entries.iter().copied(), (0, 0), (100, 1000), 300)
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
