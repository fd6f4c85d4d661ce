//! Map from keys to their last offsets with a fixed memory limit, for compaction and for loading
//! coordinators.
//!
//! Open addressing with slots of 24 bytes, as in Kafka: a 128-bit hash of the key, and the offset.
//! The hash is SipHash with a random key for each map, so clients cannot construct collisions.

use std::hash::Hasher as _;

use siphasher::sip128::{Hasher128, SipHasher13};
use uuid::Uuid;

/// Memory per key.
pub(crate) const SLOT_BYTES: usize = 24;

#[derive(Clone, Copy, Default)]
struct Slot {
    /// Zero for a free slot.
    hash: (u64, u64),
    offset: i64,
}

/// Hash of a key in one map.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyHash((u64, u64));

/// The map is full.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MapFull;

pub struct OffsetMap {
    slots: Vec<Slot>,
    slots_max: usize,
    load_factor: f64,
    count: usize,
    count_max: usize,
    key: (u64, u64),
    /// Last processed offset, with or without a key.
    latest_offset: Option<i64>,
}

impl OffsetMap {
    /// Creates a map of at most `memory_bytes` with slots for at most `keys_max` keys at
    /// `load_factor`.
    pub fn new(memory_bytes: usize, load_factor: f64, keys_max: usize) -> Self {
        let load_factor = load_factor.clamp(LOAD_FACTOR_MIN, LOAD_FACTOR_MAX);
        let wanted = (keys_max as f64 / load_factor) as usize + SLOTS_MIN;
        let slots = slots_within(memory_bytes).min(wanted);
        Self::with_slots(slots, slots, load_factor)
    }

    /// Creates a small map that grows up to `memory_bytes`, for logs with an unknown number of
    /// keys.
    pub fn growing(memory_bytes: usize) -> Self {
        Self::with_slots(SLOTS_MIN, slots_within(memory_bytes), LOAD_FACTOR_GROWING)
    }

    fn with_slots(slots: usize, slots_max: usize, load_factor: f64) -> Self {
        Self {
            slots: vec![Slot::default(); slots],
            slots_max,
            load_factor,
            count: 0,
            count_max: (slots as f64 * load_factor) as usize,
            key: Uuid::new_v4().as_u64_pair(),
            latest_offset: None,
        }
    }

    pub fn is_full(&self) -> bool {
        self.count >= self.count_max
    }

    /// Sets the last offset of `key`. Returns false if the map is full.
    pub fn put(&mut self, key: &[u8], offset: i64) -> bool {
        self.replace(self.hash(key), offset).is_ok()
    }

    /// Sets the last offset of `key` like [`Self::put`], and returns its previous offset.
    pub fn replace(&mut self, key: KeyHash, offset: i64) -> Result<Option<i64>, MapFull> {
        if self.is_full() && self.slots.len() < self.slots_max {
            self.grow();
        }
        let at = self.find(key.0);
        let is_full = self.is_full();
        let slot = self.slots.get_mut(at).ok_or(MapFull)?;
        if slot.hash != FREE {
            return Ok(Some(std::mem::replace(&mut slot.offset, offset)));
        }
        if is_full {
            return Err(MapFull);
        }
        *slot = Slot {
            hash: key.0,
            offset,
        };
        self.count += 1;
        Ok(None)
    }

    /// Prefetches the slots of these keys, so that cache misses overlap.
    pub fn touch(&self, keys: impl Iterator<Item = KeyHash>) {
        let first = |key: KeyHash| self.slots.get(self.first_slot(key.0));
        let sum = keys
            .filter_map(first)
            .fold(0, |sum, slot| sum ^ slot.offset);
        std::hint::black_box(sum);
    }

    fn grow(&mut self) {
        let slots = (self.slots.len() * 2).min(self.slots_max);
        let before = std::mem::replace(&mut self.slots, vec![Slot::default(); slots]);
        self.count_max = (slots as f64 * self.load_factor) as usize;
        for slot in before.into_iter().filter(|slot| slot.hash != FREE) {
            let at = self.find(slot.hash);
            if let Some(entry) = self.slots.get_mut(at) {
                *entry = slot;
            }
        }
    }

    pub fn get(&self, key: &[u8]) -> Option<i64> {
        let slot = self.slots.get(self.find(self.hash(key).0))?;
        (slot.hash != FREE).then_some(slot.offset)
    }

    pub fn latest_offset(&self) -> Option<i64> {
        self.latest_offset
    }

    pub fn raise_latest_offset(&mut self, to: i64) {
        self.latest_offset = self.latest_offset.max(Some(to));
    }

    pub fn hash(&self, key: &[u8]) -> KeyHash {
        let mut hasher = SipHasher13::new_with_keys(self.key.0, self.key.1);
        hasher.write(key);
        let hash = hasher.finish128();
        match (hash.h1, hash.h2) {
            FREE => KeyHash((0, 1)),
            taken => KeyHash(taken),
        }
    }

    /// First slot of a hash.
    fn first_slot(&self, hash: (u64, u64)) -> usize {
        // The high bits of the product distribute hashes over any number of slots without a
        // division.
        ((u128::from(hash.0) * self.slots.len() as u128) >> 64) as usize
    }

    /// Returns the slot of the hash, or the free slot for it. The map always has free slots.
    fn find(&self, hash: (u64, u64)) -> usize {
        let len = self.slots.len();
        let mut at = self.first_slot(hash);
        while let Some(slot) = self.slots.get(at)
            && slot.hash != FREE
            && slot.hash != hash
        {
            at = if at + 1 == len { 0 } else { at + 1 };
        }
        at
    }
}

fn slots_within(memory_bytes: usize) -> usize {
    (memory_bytes / SLOT_BYTES).max(SLOTS_MIN)
}

const FREE: (u64, u64) = (0, 0);
const SLOTS_MIN: usize = 16;
const LOAD_FACTOR_MIN: f64 = 0.01;
/// Maximum load factor. Kafka allows 1.0, but in a map without free slots the search for a missing
/// key would not terminate.
const LOAD_FACTOR_MAX: f64 = 0.95;
/// Load factor of a growing map. It is lower, because for such maps short searches matter more than
/// memory.
const LOAD_FACTOR_GROWING: f64 = 0.7;

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::HashMap;

    proptest! {
        #[test]
        fn it_is_a_map(puts in proptest::collection::vec(0u16..300, 0..900)) {
            for mut map in [OffsetMap::new(1 << 20, 0.9, 300), OffsetMap::growing(1 << 20)] {
                let mut model = HashMap::new();
                for (offset, key) in puts.iter().enumerate() {
                    prop_assert!(map.put(&key.to_be_bytes(), offset as i64));
                    model.insert(key, offset as i64);
                }
                for key in 0u16..310 {
                    prop_assert_eq!(map.get(&key.to_be_bytes()), model.get(&key).copied());
                }
            }
        }
    }

    #[test]
    fn memory_is_bounded_and_known_keys_still_fit() {
        let mut map = OffsetMap::new(100 * SLOT_BYTES, 0.9, usize::MAX >> 8);
        assert_eq!(map.slots.len(), 100);
        let taken = (0u32..1000)
            .filter(|key| map.put(&key.to_be_bytes(), 1))
            .count();
        assert_eq!(taken, 90);
        assert!(map.is_full() && map.put(&0u32.to_be_bytes(), 2));
        assert_eq!(map.get(&0u32.to_be_bytes()), Some(2));
        assert_eq!(OffsetMap::new(1 << 30, 0.9, 10).slots.len(), 27);
        let mut growing = OffsetMap::growing(100 * SLOT_BYTES);
        let taken = (0u32..1000)
            .filter(|key| growing.put(&key.to_be_bytes(), 1))
            .count();
        assert_eq!((taken, growing.slots.len()), (70, 100));
    }
}
