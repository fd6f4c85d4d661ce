//! Finds the records of a log that need not be replayed, because a later record with the same key
//! replaces them.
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

pub(super) struct SupersededRecords {
    start: i64,
    bits: Vec<u64>,
}

pub(super) struct Notes {
    superseded: SupersededRecords,
    latest: OffsetMap,
    collected: Vec<(KeyHash, i64)>,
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

    fn insert(&mut self, offset: i64) {
        let (word, bit) = self.bit_position(offset);
        if let Some(bits) = self.bits.get_mut(word) {
            *bits |= bit;
        }
    }

    fn bit_position(&self, offset: i64) -> (usize, u64) {
        let index = offset.wrapping_sub(self.start) as u64;
        (
            usize::try_from(index / 64).unwrap_or(usize::MAX),
            1 << (index % 64),
        )
    }
}

impl Notes {
    /// Creates a set for the offsets from `start` to `end`.
    pub fn begin(start: i64, end: i64) -> Self {
        let span = u64::try_from(end.saturating_sub(start))
            .unwrap_or(0)
            .min(OFFSETS_MAX);
        Self {
            superseded: SupersededRecords {
                start,
                bits: vec![0; usize::try_from(span.div_ceil(64)).unwrap_or(0)],
            },
            latest: OffsetMap::growing(LATEST_BYTES_MAX),
            collected: Vec::with_capacity(KEYS_TOGETHER),
        }
    }

    /// Adds a record with this key. Must be called in log order.
    pub fn value_at(&mut self, key: &[u8], offset: i64) {
        self.collected.push((self.latest.hash(key), offset));
        if self.collected.len() == KEYS_TOGETHER {
            self.match_notes();
        }
    }

    pub fn end(mut self) -> SupersededRecords {
        self.match_notes();
        self.superseded
    }

    fn match_notes(&mut self) {
        self.latest
            .touch(self.collected.iter().map(|(hash, _)| *hash));
        for (hash, offset) in self.collected.drain(..) {
            // If the map is full, all records of the key are replayed.
            if let Ok(Some(before)) = self.latest.replace(hash, offset) {
                self.superseded.insert(before);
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
        fn all_but_the_last_value_of_each_key(keys in proptest::collection::vec(0u8..20, 0..400), start in 0i64..1 << 40) {
            let mut notes = Notes::begin(start, start + keys.len() as i64);
            for (offset, key) in (start..).zip(&keys) {
                notes.value_at(&[*key], offset);
            }
            let overtaken = notes.end();
            for (index, key) in keys.iter().enumerate() {
                let is_last = !keys[index + 1..].contains(key);
                prop_assert_eq!(overtaken.contains(start + index as i64), !is_last);
            }
            prop_assert!(!overtaken.contains(start - 1) && !overtaken.contains(start + 1000));
        }
    }

    #[test]
    fn a_batch_is_overtaken_when_all_of_it_is() {
        let mut notes = Notes::begin(100, 104);
        for (offset, key) in [(100, "a"), (101, "b"), (102, "a"), (103, "b")] {
            notes.value_at(key.as_bytes(), offset);
        }
        let overtaken = notes.end();
        assert!(overtaken.contains_all(100..=101) && !overtaken.contains_all(101..=102));
        assert!(!SupersededRecords::none().contains(0));
    }
}
