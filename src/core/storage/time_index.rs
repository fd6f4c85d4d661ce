//! `.timeindex`: sparse index from timestamps to offsets.
//!
//! ```text
//! entry: i64 maximum timestamp so far | i32 last offset of its batch - base offset
//! ```
//! Timestamps are strictly increasing, so the last entry contains the maximum timestamp of a
//! completed segment.

#![deny(clippy::indexing_slicing)]

use crate::batch::AnyBatch;
use crate::batch::header::NO_TIMESTAMP;
use crate::error::Result;
use crate::index_file::{Entry, Index};
use crate::names::FileKind;

pub const ENTRY_BYTES: usize = 12;

/// An entry: all batches with a timestamp greater than `timestamp` come after `offset`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TimestampOffset {
    pub timestamp: i64,
    pub offset: i64,
}

impl TimestampOffset {
    /// Moves to `batch` if it has a larger timestamp.
    pub fn raise_to(&mut self, batch: &AnyBatch) {
        if batch.max_timestamp() > self.timestamp {
            self.timestamp = batch.max_timestamp();
            self.offset = batch.last_offset();
        }
    }
}

impl Entry<ENTRY_BYTES> for TimestampOffset {
    const KIND: FileKind = FileKind::TimeIndex;

    fn start(offset: i64) -> Self {
        Self {
            timestamp: NO_TIMESTAMP,
            offset,
        }
    }

    fn offset(&self) -> i64 {
        self.offset
    }

    fn encode(&self, relative_offset: i32) -> [u8; ENTRY_BYTES] {
        let mut entry = [0; ENTRY_BYTES];
        let (timestamp, offset) = entry.split_at_mut(size_of::<i64>());
        timestamp.copy_from_slice(&self.timestamp.to_be_bytes());
        offset.copy_from_slice(&relative_offset.to_be_bytes());
        entry
    }

    fn decode([timestamp @ .., a, b, c, d]: [u8; ENTRY_BYTES], base_offset: i64) -> Self {
        Self {
            timestamp: i64::from_be_bytes(timestamp),
            offset: base_offset + i64::from(i32::from_be_bytes([a, b, c, d])),
        }
    }
}

pub(crate) type TimeIndex = Index<TimestampOffset, ENTRY_BYTES>;

impl TimeIndex {
    /// Adds the entry if its timestamp is greater than all previous ones.
    pub fn maybe_append(&self, entry: TimestampOffset) -> Result<()> {
        if entry.timestamp <= self.last()?.timestamp {
            return Ok(());
        }
        self.append(entry)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::Disk;
    use crate::tests::partition_dir;

    #[test]
    fn only_larger_timestamps_are_entered() {
        let dir = tempfile::tempdir().unwrap();
        let index = TimeIndex::new(&partition_dir(Disk::new(dir.path())), 10, 1200, false);

        for (timestamp, offset) in [(100, 11), (100, 12), (90, 13), (150, 14)] {
            index
                .maybe_append(TimestampOffset { timestamp, offset })
                .unwrap();
        }
        index.complete().unwrap();

        let bytes = std::fs::read(dir.path().join("00000000000000000010.timeindex")).unwrap();
        assert_eq!(
            bytes,
            [
                0, 0, 0, 0, 0, 0, 0, 100, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 150, 0, 0, 0, 4
            ]
        );

        index.truncate_to(14).unwrap();
        assert_eq!(index.last().unwrap().timestamp, 100);
    }
}
