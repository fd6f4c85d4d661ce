//! Replay cache: rejects authenticators that were already used. Otherwise an eavesdropper could
//! send a captured authenticator again before it expires.
//!
//! A Kerberos client sends its ticket with an *authenticator*: its name and the current time,
//! encrypted anew for each connection. It expires when that time is older than the permitted clock
//! skew. The cache keeps its *fingerprint*, a hash of the encrypted bytes, until then.

use std::collections::{HashSet, VecDeque};
use std::sync::{Mutex, PoisonError};

use super::AcceptError;
use super::ap_exchange::{Fingerprint, Login};

/// Maximum number of remembered authenticators, about 40 MB. Only authenticators with a valid
/// ticket are stored, so clients without one cannot evict entries.
const REMEMBERED_MAX: usize = if cfg!(test) { 1 << 10 } else { 1 << 19 };

/// One cache is shared by all listeners, because they may use the same service key.
#[derive(Default)]
pub struct ReplayCache(Mutex<Authenticators>);

/// The authenticators that were accepted. Both collections contain the same fingerprints.
#[derive(Default)]
struct Authenticators {
    fingerprints: HashSet<Fingerprint>,
    /// In the order of their arrival, the oldest first.
    by_age: VecDeque<Entry>,
}

struct Entry {
    fingerprint: Fingerprint,
    expiry_ms: i64,
}

impl ReplayCache {
    /// Accepts an authenticator if it was not used before.
    pub fn check(&self, login: &Login, now_ms: i64) -> Result<(), AcceptError> {
        let mut authenticators = self.0.lock().unwrap_or_else(PoisonError::into_inner);

        let is_new =
            authenticators.insert(login.fingerprint, login.authenticator_expiry_ms, now_ms);
        if !is_new {
            return Err(AcceptError::Replay(login.client.clone()));
        }
        Ok(())
    }
}

impl Authenticators {
    /// Records an authenticator and drops expired ones. Returns false if it is recorded already.
    fn insert(&mut self, fingerprint: Fingerprint, expiry_ms: i64, now_ms: i64) -> bool {
        // Expiry times follow the clocks of the clients, so the queue is not strictly sorted by
        // them. An expired entry behind an unexpired one merely stays a little longer.
        while let Some(oldest) = self.by_age.front()
            && oldest.expiry_ms < now_ms
        {
            self.remove_oldest();
        }

        if self.fingerprints.contains(&fingerprint) {
            return false;
        }

        // A full cache does not refuse new clients. In return, the evicted authenticator could be
        // replayed until it expires.
        if self.by_age.len() >= REMEMBERED_MAX {
            self.remove_oldest();
        }
        self.by_age.push_back(Entry {
            fingerprint,
            expiry_ms,
        });
        self.fingerprints.insert(fingerprint);
        true
    }

    fn remove_oldest(&mut self) {
        if let Some(oldest) = self.by_age.pop_front() {
            self.fingerprints.remove(&oldest.fingerprint);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn authenticators_are_accepted_once_and_expire() {
        let mut authenticators = Authenticators::default();
        assert!(authenticators.insert([1; 16], 100, 0));
        assert!(authenticators.insert([2; 16], 100, 50));
        assert!(!authenticators.insert([1; 16], 100, 100));

        assert!(authenticators.insert([3; 16], 200, 101));
        assert_eq!(authenticators.fingerprints.len(), 1);
        assert_eq!(authenticators.by_age.len(), 1);
    }

    #[test]
    fn the_replay_cache_is_bounded() {
        let mut authenticators = Authenticators::default();
        for n in 0..=REMEMBERED_MAX as u128 {
            assert!(authenticators.insert(n.to_be_bytes(), 100, 0));
        }

        assert_eq!(authenticators.fingerprints.len(), REMEMBERED_MAX);
        assert!(!authenticators.insert(1u128.to_be_bytes(), 100, 0));
    }
}
