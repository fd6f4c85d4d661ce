//! Position at which the next read continues, so that sequential reads of single batches need no
//! search in the index.

use std::sync::atomic::{AtomicU64, Ordering};

use crate::batch_iter::PositionedBatch;

/// The batch after the last read that returned a single batch: offset relative to the base offset,
/// and position, in 32 bits each. 0 if unknown. Readers overwrite each other's value without a
/// lock, because it is only a hint. After a read of several batches, the next read searches the
/// index, which then costs little in comparison.
#[derive(Default)]
pub(crate) struct NextRead(AtomicU64);

impl NextRead {
    /// Returns the position of the batch that starts with this relative offset. It may be wrong
    /// after a truncation, so the caller must check the batch.
    pub fn position(&self, relative_offset: i64) -> Option<u64> {
        let next = self.0.load(Ordering::Relaxed);
        let is_known = next != 0 && i64::from((next >> 32) as u32) == relative_offset;
        is_known.then_some(next & u64::from(u32::MAX))
    }

    pub fn set_after(&self, batch: &PositionedBatch, base_offset: i64) {
        let relative_offset = u32::try_from(batch.batch.next_offset() - base_offset);
        let next = match (relative_offset, u32::try_from(batch.end())) {
            (Ok(offset), Ok(position)) => u64::from(offset) << 32 | u64::from(position),
            _ => 0,
        };
        self.0.store(next, Ordering::Relaxed);
    }

    pub fn clear(&self) {
        self.0.store(0, Ordering::Relaxed);
    }
}
