//! Replay cache: rejects authenticators that were already used. Otherwise an eavesdropper could
//! send a captured authenticator again before it expires.

use std::collections::{HashSet, VecDeque};
use std::sync::{Mutex, PoisonError};

use super::AcceptError;
use super::ap_exchange::{Fingerprint, Login};

/// Maximum number of remembered authenticators, about 40 MB. Only authenticators with a valid
/// ticket are stored, so clients without one cannot evict entries.
const REMEMBERED_MAX: usize = if cfg!(test) { 1 << 10 } else { 1 << 19 };

/// One cache is shared by all listeners, because they may use the same service key.
#[derive(Default)]
pub struct ReplayCache(Mutex<CachedAuthenticator>);

#[derive(Default)]
struct CachedAuthenticator {
    fingerprints: HashSet<Fingerprint>,
    /// Authenticators with their expiry time, the oldest first.
    by_age: VecDeque<(i64, Fingerprint)>,
}

impl ReplayCache {
    /// Accepts an authenticator if it was not used before.
    pub fn check(&self, login: &Login, now_ms: i64) -> Result<(), AcceptError> {
        let mut remembered = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if remembered.is_new(login.fingerprint, login.authenticator_expiry_ms, now_ms) {
            Ok(())
        } else {
            Err(AcceptError::Replay(login.client.clone()))
        }
    }
}

impl CachedAuthenticator {
    fn is_new(&mut self, fingerprint: Fingerprint, ends_ms: i64, now_ms: i64) -> bool {
        let is_over = |(ends_ms, _): &(i64, Fingerprint)| *ends_ms < now_ms;
        while self.by_age.front().is_some_and(is_over) {
            self.remove_oldest();
        }
        if self.fingerprints.contains(&fingerprint) {
            return false;
        }
        if self.by_age.len() >= REMEMBERED_MAX {
            self.remove_oldest();
        }
        self.by_age.push_back((ends_ms, fingerprint));
        self.fingerprints.insert(fingerprint)
    }

    fn remove_oldest(&mut self) {
        if let Some((_, forgotten)) = self.by_age.pop_front() {
            self.fingerprints.remove(&forgotten);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn authenticators_are_accepted_once_and_expire() {
        let mut remembered = CachedAuthenticator::default();
        assert!(remembered.is_new([1; 16], 100, 0));
        assert!(remembered.is_new([2; 16], 100, 50));
        assert!(!remembered.is_new([1; 16], 100, 100));
        assert!(remembered.is_new([3; 16], 200, 101));
        assert_eq!(
            (remembered.fingerprints.len(), remembered.by_age.len()),
            (1, 1)
        );
    }

    #[test]
    fn the_replay_cache_is_bounded() {
        let mut remembered = CachedAuthenticator::default();
        for n in 0..=REMEMBERED_MAX as u128 {
            assert!(remembered.is_new(n.to_be_bytes(), 100, 0));
        }
        assert_eq!(remembered.fingerprints.len(), REMEMBERED_MAX);
        assert!(!remembered.is_new(1u128.to_be_bytes(), 100, 0));
    }
}
