//! `.index`: sparse index from offsets to positions in the segment.
//!
//! ```text
//! entry: i32 last offset of a batch - base offset | i32 position of the batch
//! ```
//! A look-up returns the largest entry up to the offset; the reader iterates over the batches from
//! there.

#![deny(clippy::indexing_slicing)]

use crate::error::Result;
use crate::index_file::{Entry, Index, Split};
use crate::names::FileKind;
use crate::reads::Blocking;

pub const ENTRY_BYTES: usize = 8;

/// An entry: the batch that ends with `offset` starts at `position`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct OffsetPosition {
    pub offset: i64,
    pub position: u32,
}

impl Entry<ENTRY_BYTES> for OffsetPosition {
    const KIND: FileKind = FileKind::OffsetIndex;

    fn start(offset: i64) -> Self {
        Self {
            offset,
            position: 0,
        }
    }

    fn offset(&self) -> i64 {
        self.offset
    }

    fn encode(&self, relative_offset: i32) -> [u8; ENTRY_BYTES] {
        let [a, b, c, d] = relative_offset.to_be_bytes();
        let [e, f, g, h] = self.position.to_be_bytes();
        [a, b, c, d, e, f, g, h]
    }

    fn decode([a, b, c, d, position @ ..]: [u8; ENTRY_BYTES], base_offset: i64) -> Self {
        Self {
            offset: base_offset + i64::from(i32::from_be_bytes([a, b, c, d])),
            position: u32::from_be_bytes(position),
        }
    }
}

pub(crate) type OffsetIndex = Index<OffsetPosition, ENTRY_BYTES>;

impl OffsetIndex {
    /// Returns the largest entry up to `offset` and the smallest one above it.
    pub fn around(&self, offset: i64, blocking: Blocking) -> Result<Split<OffsetPosition>> {
        self.split_at(blocking, |entry| entry.offset <= offset)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::Disk;
    use crate::tests::partition_dir;

    #[test]
    fn the_bytes_are_kafkas() {
        let dir = tempfile::tempdir().unwrap();
        let index = OffsetIndex::new(&partition_dir(Disk::new(dir.path())), 1000, 80, false);
        let entry = OffsetPosition {
            offset: 1003,
            position: 0x0102,
        };
        index.append(entry).unwrap();
        index.complete().unwrap();

        let bytes = std::fs::read(dir.path().join("00000000000000001000.index")).unwrap();
        assert_eq!(bytes, [0, 0, 0, 3, 0, 0, 1, 2]);
    }
}
