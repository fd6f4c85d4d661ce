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

/// The hash that marks a free slot. No key has it.
const FREE: KeyHash = KeyHash { low: 0, high: 0 };
/// Minimum number of slots, whatever the memory limit.
const SLOTS_MIN: usize = 16;

/// Minimum load factor. It keeps `new` from dividing by zero.
const LOAD_FACTOR_MIN: f64 = 0.01;
/// Maximum load factor. Kafka allows 1.0, but in a map without free slots the search for a missing
/// key would not terminate.
const LOAD_FACTOR_MAX: f64 = 0.95;
/// Load factor of a growing map. It is lower, because for such maps short searches matter more than
/// memory.
const LOAD_FACTOR_GROWING: f64 = 0.7;

#[derive(Clone, Copy)]
struct Slot {
    hash: KeyHash,
    offset: i64,
}

impl Slot {
    const EMPTY: Self = Self {
        hash: FREE,
        offset: 0,
    };

    fn is_occupied(&self) -> bool {
        self.hash != FREE
    }
}

/// Hash of a key in one map.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyHash {
    low: u64,
    high: u64,
}

/// The map is full.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MapFull;

/// Hash table with linear probing. It stores only the hashes of the keys.
pub struct OffsetMap {
    slots: Vec<Slot>,
    /// Number of slots up to which the map may grow.
    slots_max: usize,
    load_factor: f64,
    count: usize,
    /// Number of keys that the current slots may hold at `load_factor`.
    count_max: usize,
    /// The random key of SipHash.
    secret: (u64, u64),
    /// Last processed offset, with or without a key.
    latest_offset: Option<i64>,
}

impl OffsetMap {
    /// Creates a map of at most `memory_bytes` with slots for at most `keys_max` keys at
    /// `load_factor`.
    pub fn new(memory_bytes: usize, load_factor: f64, keys_max: usize) -> Self {
        let load_factor = load_factor.clamp(LOAD_FACTOR_MIN, LOAD_FACTOR_MAX);
        // A log with few keys does not allocate the whole memory limit. The extra slots make up for
        // rounding down, so that `keys_max` keys fit.
        let slots_needed = (keys_max as f64 / load_factor) as usize + SLOTS_MIN;
        let slot_count = slots_within(memory_bytes).min(slots_needed);
        Self::with_slots(slot_count, slot_count, load_factor)
    }

    /// Creates a small map that grows up to `memory_bytes`, for logs with an unknown number of
    /// keys.
    pub fn growing(memory_bytes: usize) -> Self {
        Self::with_slots(SLOTS_MIN, slots_within(memory_bytes), LOAD_FACTOR_GROWING)
    }

    fn with_slots(slot_count: usize, slots_max: usize, load_factor: f64) -> Self {
        Self {
            slots: vec![Slot::EMPTY; slot_count],
            slots_max,
            load_factor,
            count: 0,
            count_max: keys_within(slot_count, load_factor),
            secret: Uuid::new_v4().as_u64_pair(),
            latest_offset: None,
        }
    }

    pub fn is_full(&self) -> bool {
        self.count >= self.count_max
    }

    /// Sets the last offset of `key`. Returns false if the key is new and the map is full.
    pub fn put(&mut self, key: &[u8], offset: i64) -> bool {
        self.replace(self.hash(key), offset).is_ok()
    }

    /// Like [`Self::put`], for the key with this hash. Returns its previous offset.
    pub fn replace(&mut self, hash: KeyHash, offset: i64) -> Result<Option<i64>, MapFull> {
        if self.is_full() && self.slots.len() < self.slots_max {
            self.grow();
        }

        let index = self.find_slot(hash);
        let is_full = self.is_full();
        let slot = self.slots.get_mut(index).ok_or(MapFull)?;
        // A full map still updates the keys that it contains.
        if slot.is_occupied() {
            let previous_offset = std::mem::replace(&mut slot.offset, offset);
            return Ok(Some(previous_offset));
        }
        if is_full {
            return Err(MapFull);
        }

        *slot = Slot { hash, offset };
        self.count += 1;
        Ok(None)
    }

    /// Prefetches the slots of these keys, so that cache misses overlap.
    pub fn touch(&self, hashes: impl Iterator<Item = KeyHash>) {
        // The result is unused. `black_box` keeps the compiler from removing the loads.
        let combined = hashes
            .filter_map(|hash| self.slots.get(self.first_slot(hash)))
            .fold(0, |combined, slot| combined ^ slot.offset);
        std::hint::black_box(combined);
    }

    /// Doubles the number of slots, up to the limit, and inserts all keys again.
    fn grow(&mut self) {
        let slot_count = (self.slots.len() * 2).min(self.slots_max);
        let old_slots = std::mem::replace(&mut self.slots, vec![Slot::EMPTY; slot_count]);
        self.count_max = keys_within(slot_count, self.load_factor);

        for old_slot in old_slots.into_iter().filter(Slot::is_occupied) {
            let index = self.find_slot(old_slot.hash);
            if let Some(slot) = self.slots.get_mut(index) {
                *slot = old_slot;
            }
        }
    }

    /// Returns the last offset of `key`.
    pub fn get(&self, key: &[u8]) -> Option<i64> {
        let index = self.find_slot(self.hash(key));
        let slot = self.slots.get(index)?;
        slot.is_occupied().then_some(slot.offset)
    }

    pub fn latest_offset(&self) -> Option<i64> {
        self.latest_offset
    }

    /// Records that the caller has processed all offsets up to and including `to`.
    pub fn raise_latest_offset(&mut self, to: i64) {
        self.latest_offset = self.latest_offset.max(Some(to));
    }

    pub fn hash(&self, key: &[u8]) -> KeyHash {
        let mut hasher = SipHasher13::new_with_keys(self.secret.0, self.secret.1);
        hasher.write(key);
        let digest = hasher.finish128();
        let hash = KeyHash {
            low: digest.h1,
            high: digest.h2,
        };

        // One value is reserved for free slots.
        if hash == FREE {
            KeyHash { low: 0, high: 1 }
        } else {
            hash
        }
    }

    /// Returns the slot at which the search for a hash starts.
    fn first_slot(&self, hash: KeyHash) -> usize {
        // The high bits of the product distribute hashes over any number of slots without a
        // division.
        ((u128::from(hash.low) * self.slots.len() as u128) >> 64) as usize
    }

    /// Returns the slot of the hash, or the free slot for it. The map always has free slots.
    fn find_slot(&self, hash: KeyHash) -> usize {
        let len = self.slots.len();
        let mut index = self.first_slot(hash);
        while let Some(slot) = self.slots.get(index)
            && slot.is_occupied()
            && slot.hash != hash
        {
            index = if index + 1 == len { 0 } else { index + 1 };
        }
        index
    }
}

/// Returns the number of keys that `slot_count` slots may hold.
fn keys_within(slot_count: usize, load_factor: f64) -> usize {
    let key_count = (slot_count as f64 * load_factor) as usize;
    debug_assert!(key_count < slot_count, "a search must end at a free slot");
    key_count
}

fn slots_within(memory_bytes: usize) -> usize {
    (memory_bytes / SLOT_BYTES).max(SLOTS_MIN)
}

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
