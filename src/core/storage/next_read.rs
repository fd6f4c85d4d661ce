//! Position at which the next read continues, so that sequential reads of single batches need no
//! search in the index.

use std::sync::atomic::{AtomicU64, Ordering};

use crate::batch_iter::PositionedBatch;

/// No hint. A real hint is never 0, because its position is the end of a batch.
const UNKNOWN: u64 = 0;

/// The batch after the last read that returned a single batch. The high 32 bits are its offset
/// relative to the base offset, and the low 32 bits are its position. Readers overwrite each
/// other's value without a lock, because it is only a hint. After a read of several batches, the
/// next read searches the index, which then costs little in comparison.
#[derive(Default)]
pub(crate) struct NextRead(AtomicU64);

impl NextRead {
    /// Returns the position of the batch that starts with this relative offset. It may be wrong
    /// after a truncation, so the caller must check the batch.
    pub fn position(&self, relative_offset: i64) -> Option<u64> {
        let packed = self.0.load(Ordering::Relaxed);
        let next_offset = (packed >> 32) as u32;
        let next_position = packed & u64::from(u32::MAX);

        let is_match = packed != UNKNOWN && i64::from(next_offset) == relative_offset;
        is_match.then_some(next_position)
    }

    /// Records that the next read will probably start right after `batch`.
    pub fn set_after(&self, batch: &PositionedBatch, base_offset: i64) {
        // Values that do not fit into 32 bits leave no hint, and the next read searches the index.
        let relative_offset = u32::try_from(batch.batch.next_offset() - base_offset);
        let packed = match (relative_offset, u32::try_from(batch.end())) {
            (Ok(offset), Ok(position)) => u64::from(offset) << 32 | u64::from(position),
            _ => UNKNOWN,
        };
        self.0.store(packed, Ordering::Relaxed);
    }

    pub fn clear(&self) {
        self.0.store(UNKNOWN, Ordering::Relaxed);
    }
}
