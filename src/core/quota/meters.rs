//! Meters of all clients. Their memory is bounded, because clients choose their client ids and
//! could use a new one for every request.
//!
//! A *meter* holds the recent usage of one *entity*: the user, client id or pair of both to which a
//! quota applies. A meter is *idle* once that usage has expired, so removing it loses nothing.

use std::collections::HashMap;

use super::windows::{Meter, Windows};

/// Maximum number of meters. When all are in use, additional clients share one.
const METERS_MAX: usize = 1024;
/// Key of the meter that the additional clients share.
const SHARED: u64 = 0;
/// Minimum time between searches for idle meters.
const SWEEP_INTERVAL_MS: i64 = 1000;

/// Meters by the hash of their entity. The hash must have a random key, so that clients cannot
/// cause collisions on purpose. Accidental collisions are then practically impossible.
#[derive(Debug)]
pub struct Meters<M> {
    by_hash: HashMap<u64, M>,
    /// Time of the last search for idle meters; `None` before the first.
    swept_ms: Option<i64>,
}

impl<M> Default for Meters<M> {
    fn default() -> Self {
        Self {
            by_hash: HashMap::new(),
            swept_ms: None,
        }
    }
}

impl<M: Meter> Meters<M> {
    /// Returns the meter of an entity. A new entity gets its own meter if the limit permits, and
    /// the shared one otherwise.
    pub fn get(&mut self, hash: u64, windows: Windows, now_ms: i64) -> &mut M {
        let has_meter = self.by_hash.contains_key(&hash);
        if !has_meter {
            self.sweep(windows, now_ms);
        }

        let has_capacity = has_meter || self.by_hash.len() < METERS_MAX;
        let key = if has_capacity { hash } else { SHARED };
        self.by_hash.entry(key).or_default()
    }

    /// Returns the meters that belong to a single entity.
    pub(crate) fn unshared(&mut self) -> impl Iterator<Item = &mut M> {
        self.by_hash
            .iter_mut()
            .filter(|(hash, _)| **hash != SHARED)
            .map(|(_, meter)| meter)
    }

    /// Removes the idle meters, at most once in [`SWEEP_INTERVAL_MS`].
    fn sweep(&mut self, windows: Windows, now_ms: i64) {
        if self.is_sweep_due(now_ms) {
            self.by_hash
                .retain(|_, meter| !meter.is_idle(windows, now_ms));
            self.swept_ms = Some(now_ms);
        }
    }

    fn is_sweep_due(&self, now_ms: i64) -> bool {
        let Some(swept_ms) = self.swept_ms else {
            return true;
        };

        let was_clock_set_back = now_ms < swept_ms;
        was_clock_set_back || now_ms.saturating_sub(swept_ms) >= SWEEP_INTERVAL_MS
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::WindowedRate;

    #[test]
    fn idle_meters_go_and_a_crowd_shares_one() {
        let windows = Windows::new(2, 1);
        let mut meters = Meters::<WindowedRate>::default();

        for client in 1..=5000 {
            meters.get(client, windows, 0).record(windows, 1.0, 0);
        }
        assert_eq!(meters.by_hash.len(), METERS_MAX + 1);

        let shared = meters.get(5001, windows, 10);
        assert!(shared.wait_ms(windows, 1000.0, 10) > 0, "3,976 in a second");
        assert_eq!(meters.get(1, windows, 10).wait_ms(windows, 1000.0, 10), 0);

        meters.get(5001, windows, 2000).record(windows, 1.0, 2000);
        assert_eq!(meters.by_hash.len(), 1);
    }
}
