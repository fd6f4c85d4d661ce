//! Positions of the batches that were last appended to a segment, so that readers at the end of the
//! log need no search in the index.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

/// Number of remembered batches. A consumer that keeps up is rarely behind by more.
const CAPACITY: usize = 16;
/// An unused entry. Its offset is above all relative offsets, which have 31 bits.
const UNUSED: u64 = u64::MAX;

/// The latest appends of this process to the active segment. The first one allocates the ring.
///
/// Changes require the lock of the log. Readers take no lock: each entry is a single atomic value,
/// so a concurrent change can only make them miss a batch.
#[derive(Default)]
pub(crate) struct RecentBatches(OnceLock<Box<Ring>>);

struct Ring {
    /// The high 32 bits are the first offset of a batch relative to the base offset, and the low 32
    /// bits are its position.
    entries: [AtomicU64; CAPACITY],
    /// Index of the latest entry.
    latest: AtomicUsize,
}

impl RecentBatches {
    /// Adds a batch in place of the oldest one.
    pub fn push(&self, relative_offset: i64, position: u64) {
        let (Ok(offset), Ok(position)) = (u32::try_from(relative_offset), u32::try_from(position))
        else {
            return;
        };
        let ring = self.0.get_or_init(|| {
            Box::new(Ring {
                entries: [const { AtomicU64::new(UNUSED) }; CAPACITY],
                latest: AtomicUsize::new(0),
            })
        });

        let index = (ring.latest.load(Ordering::Relaxed) + 1) % CAPACITY;
        let entry = u64::from(offset) << 32 | u64::from(position);
        ring.entries[index].store(entry, Ordering::Relaxed);
        ring.latest.store(index, Ordering::Relaxed);
    }

    /// Returns the position of the batch that starts with this relative offset.
    pub fn position(&self, relative_offset: i64) -> Option<u64> {
        let ring = self.0.get()?;
        let wanted = u64::try_from(relative_offset).ok()?;
        let latest = ring.latest.load(Ordering::Relaxed);

        // Offsets decrease with age, so the search ends at the first one that is not too high.
        let entry = (0..CAPACITY)
            .map(|age| ring.entries[(latest + CAPACITY - age) % CAPACITY].load(Ordering::Relaxed))
            .find(|entry| *entry != UNUSED && entry >> 32 <= wanted)?;
        (entry >> 32 == wanted).then_some(entry & u64::from(u32::MAX))
    }

    /// Forgets all batches. Must precede a truncation of the file.
    pub fn clear(&self) {
        for entry in self.0.get().iter().flat_map(|ring| &ring.entries) {
            entry.store(UNUSED, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_first_offsets_of_the_latest_batches_are_found() {
        let recent = RecentBatches::default();
        assert_eq!(recent.position(0), None);

        for count in 1..=3 * CAPACITY as u64 {
            recent.push(2 * (count as i64 - 1), 100 * (count - 1));

            for number in 0..=count {
                let is_recent = (count.saturating_sub(CAPACITY as u64)..count).contains(&number);
                let offset = 2 * number as i64;
                assert_eq!(recent.position(offset), is_recent.then_some(100 * number));
                assert_eq!(recent.position(offset - 1), None);
            }
        }

        recent.clear();
        assert!((0..100).all(|offset| recent.position(offset).is_none()));
    }
}
