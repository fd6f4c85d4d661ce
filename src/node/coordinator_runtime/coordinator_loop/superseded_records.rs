//! Finds the records of a log that need not be replayed, because a later record with the same key
//! replaces them.
//!
//! A load reads the log twice: the first pass finds these records, and the second replays the
//! others.
//!
//! The map from keys to the offsets of their latest values is only needed during the first pass.
//! Whenever a later offset replaces an earlier one in the map, a bit is set for the earlier one.
//! Only this bitmap, with one bit per offset, remains.

#![deny(clippy::indexing_slicing)]

use ottla_storage::offset_map::{KeyHash, OffsetMap};

/// Maximum memory for the map from keys to latest offsets, enough for three million keys. All
/// records of further keys are replayed.
const LATEST_BYTES_MAX: usize = 128 << 20;
/// Maximum number of offsets in the bitmap. Records with later offsets are all replayed.
const OFFSETS_MAX: u64 = 1 << 30;
/// Number of keys that are looked up together. The map is larger than the CPU caches, and
/// overlapping cache misses take less time.
const KEYS_TOGETHER: usize = 64;

/// Offsets of the records that the replay skips, with one bit for each offset from `start` on.
pub(super) struct SupersededRecords {
    start: i64,
    bits: Vec<u64>,
}

/// Builds [`SupersededRecords`] from the keys of a log.
pub(super) struct SupersededFinder {
    superseded: SupersededRecords,
    /// Offset of the latest value of each key.
    latest: OffsetMap,
    /// Records that are not in `latest` yet; at most [`KEYS_TOGETHER`].
    buffered: Vec<(KeyHash, i64)>,
}

impl SupersededRecords {
    /// Returns an empty set: all records are replayed.
    pub fn none() -> Self {
        Self {
            start: 0,
            bits: Vec::new(),
        }
    }

    pub fn contains(&self, offset: i64) -> bool {
        let (word, bit) = self.bit_position(offset);
        self.bits.get(word).is_some_and(|bits| bits & bit != 0)
    }

    pub fn contains_all(&self, mut offsets: std::ops::RangeInclusive<i64>) -> bool {
        offsets.all(|offset| self.contains(offset))
    }

    /// Marks a record as superseded. An offset beyond the bitmap is ignored, so its record is
    /// replayed.
    fn insert(&mut self, offset: i64) {
        let (word, bit) = self.bit_position(offset);
        if let Some(bits) = self.bits.get_mut(word) {
            *bits |= bit;
        }
    }

    /// Returns the index of the word and the mask of the bit. An offset before `start` wraps to a
    /// word beyond the bitmap.
    fn bit_position(&self, offset: i64) -> (usize, u64) {
        let index = offset.wrapping_sub(self.start) as u64;
        let word = usize::try_from(index / 64).unwrap_or(usize::MAX);
        (word, 1 << (index % 64))
    }
}

impl SupersededFinder {
    /// Creates a finder for the offsets from `start` to `end`.
    pub fn new(start: i64, end: i64) -> Self {
        let span = u64::try_from(end.saturating_sub(start))
            .unwrap_or(0)
            .min(OFFSETS_MAX);

        Self {
            superseded: SupersededRecords {
                start,
                bits: vec![0; usize::try_from(span.div_ceil(64)).unwrap_or(0)],
            },
            latest: OffsetMap::growing(LATEST_BYTES_MAX),
            buffered: Vec::with_capacity(KEYS_TOGETHER),
        }
    }

    /// Adds a record with this key. Must be called in log order.
    pub fn add(&mut self, key: &[u8], offset: i64) {
        self.buffered.push((self.latest.hash(key), offset));
        if self.buffered.len() == KEYS_TOGETHER {
            self.flush();
        }
    }

    pub fn finish(mut self) -> SupersededRecords {
        self.flush();
        self.superseded
    }

    /// Moves the buffered records into the map, and marks the records that they replace.
    fn flush(&mut self) {
        // Prefetch the slots of all keys, so that their cache misses overlap.
        self.latest
            .touch(self.buffered.iter().map(|(hash, _)| *hash));

        for (hash, offset) in self.buffered.drain(..) {
            // If the map is full, all records of the key are replayed.
            if let Ok(Some(previous)) = self.latest.replace(hash, offset) {
                self.superseded.insert(previous);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn all_but_the_last_value_of_each_key(
            keys in proptest::collection::vec(0u8..20, 0..400),
            start in 0i64..1 << 40,
        ) {
            let mut finder = SupersededFinder::new(start, start + keys.len() as i64);
            for (offset, key) in (start..).zip(&keys) {
                finder.add(&[*key], offset);
            }
            let superseded = finder.finish();

            for (index, key) in keys.iter().enumerate() {
                let is_last = !keys[index + 1..].contains(key);
                prop_assert_eq!(superseded.contains(start + index as i64), !is_last);
            }
            prop_assert!(!superseded.contains(start - 1) && !superseded.contains(start + 1000));
        }
    }

    #[test]
    fn a_batch_is_superseded_when_all_of_it_is() {
        let mut finder = SupersededFinder::new(100, 104);
        for (offset, key) in [(100, "a"), (101, "b"), (102, "a"), (103, "b")] {
            finder.add(key.as_bytes(), offset);
        }
        let superseded = finder.finish();

        assert!(superseded.contains_all(100..=101) && !superseded.contains_all(101..=102));
        assert!(!SupersededRecords::none().contains(0));
    }
}
