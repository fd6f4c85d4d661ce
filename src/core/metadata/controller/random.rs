//! Small seeded random number generator, so that ids and replica placement can be reproduced in
//! tests.

use ottla_base::Uuid;
use ottla_base::ids::id_without_dash;

/// SplitMix64. Not suitable for secrets.
#[derive(Clone, Debug)]
pub struct Random(u64);

impl Random {
    pub fn new(seed: u64) -> Self {
        Self(seed)
    }

    pub fn next_u64(&mut self) -> u64 {
        // The constants and shifts are those of the reference implementation of SplitMix64.
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);

        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    /// Returns a version 4 UUID whose text contains no dash, like `ottla_base::ids::random_id`.
    /// Tools would parse a leading dash as an option.
    pub fn uuid(&mut self) -> Uuid {
        id_without_dash(|| {
            let high = u128::from(self.next_u64());
            let low = u128::from(self.next_u64());
            let bits = (high << 64) | low;
            uuid::Builder::from_random_bytes(bits.to_be_bytes()).into_uuid()
        })
    }

    /// Shuffles the items with the Fisher-Yates algorithm.
    pub fn shuffle<T>(&mut self, items: &mut [T]) {
        for i in (1..items.len()).rev() {
            let j = self.next_u64() % (i as u64 + 1);
            items.swap(i, j as usize);
        }
    }
}
