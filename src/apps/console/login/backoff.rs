//! Slows down password guessing.
//!
//! Failed logins are counted for each network, each user, and each user at a network. An attempt
//! must wait for the longest delay of these counts. Wrong passwords from one address therefore do
//! not lock a user out at another.
//!
//! Each attempt is counted as a failure before its password is checked, so that concurrent attempts
//! cannot bypass a delay. A successful login takes that failure back.
//!
//! A *network* is an IPv4 address, or the /64 of an IPv6 address, which one machine usually has.

use std::collections::{HashMap, VecDeque};
use std::net::IpAddr;

use parking_lot::Mutex;

/// Number of failures before the first delay. Many users can share an address.
const FREE_PER_USER_AT_NETWORK: u32 = 5;
const FREE_PER_NETWORK: u32 = 20;
/// A single address cannot use up this number. Its own delays allow it at most 25 attempts before
/// the count of the user expires, as one of the tests shows.
const FREE_PER_USER: u32 = 100;

/// The delay starts at this value and doubles with each failure, up to [`DELAY_MS_MAX`].
const FIRST_DELAY_MS: i64 = 1000;
const DELAY_MS_MAX: i64 = 60_000;
/// Keeps the shift from overflowing. The delay reaches its maximum earlier.
const DOUBLINGS_MAX: u32 = 16;

/// Time after which a count is forgotten. See [`Source::has_expired`].
const EXPIRY_MS: i64 = 15 * 60 * 1000;
const ENTRIES_MAX: usize = 10_000;
const KNOWN_NETWORKS_MAX: usize = 8;

/// The failed password logins on this node.
#[derive(Default)]
pub struct Backoff(Mutex<Attempts>);

#[derive(Default)]
struct Attempts {
    failures: HashMap<Source, Failures>,
    /// The networks of each user's latest successful logins. A login from one of these networks
    /// ignores the count of `Source::User`, so an attacker with many addresses cannot lock the user
    /// out.
    known_networks: HashMap<String, VecDeque<IpAddr>>,
}

/// The key under which failures are counted.
#[derive(Clone, PartialEq, Eq, Hash)]
enum Source {
    UserAtNetwork(String, IpAddr),
    Network(IpAddr),
    User(String),
}

#[derive(Clone, Copy)]
struct Failures {
    count: u32,
    first_ms: i64,
    last_ms: i64,
    /// Time of the attempt before the last one, for [`Self::take_back_last`].
    second_last_ms: i64,
}

impl Backoff {
    /// Counts an attempt as failed before it is checked, so that concurrent attempts are limited
    /// too. The error is the number of seconds until the next attempt is allowed.
    pub fn start_attempt(&self, user: &str, network: IpAddr, now_ms: i64) -> Result<(), u32> {
        let mut attempts = self.0.lock();
        let sources = attempts.sources(user, network);

        if let Some(wait_ms @ 1..) = attempts.wait_ms(&sources, now_ms) {
            // Rounds up, so that a client that waits this long is not refused again.
            let wait_s = (wait_ms + 999) / 1000;
            return Err(u32::try_from(wait_s).unwrap_or(u32::MAX));
        }

        attempts
            .failures
            .retain(|source, failures| !source.has_expired(failures, now_ms));
        for source in sources {
            attempts.record_failure(source, now_ms);
        }
        Ok(())
    }

    /// Forgets the failures of the user at this network, and makes the network a known one.
    ///
    /// The counts of the network and of the user are not reset. They only lose the failure that
    /// `start_attempt` has added for this login. Otherwise, an attacker with one valid account
    /// could log in between guesses at other accounts, and would never be delayed by these counts.
    pub fn record_success(&self, user: &str, network: IpAddr) {
        let mut attempts = self.0.lock();
        for source in attempts.sources(user, network) {
            if let Source::UserAtNetwork(..) = source {
                attempts.failures.remove(&source);
            } else if let Some(failures) = attempts.failures.get_mut(&source) {
                failures.take_back_last();
            }
        }

        let networks = attempts.known_networks.entry(user.to_owned()).or_default();
        networks.retain(|other| *other != network);
        networks.push_front(network);
        networks.truncate(KNOWN_NETWORKS_MAX);
    }
}

impl Failures {
    /// Removes the last attempt, which has turned out to be successful.
    fn take_back_last(&mut self) {
        self.count = self.count.saturating_sub(1);
        self.last_ms = self.second_last_ms;
    }
}

impl Source {
    /// Returns the delay after this number of failures: none below the free number, then 1 s, 2 s,
    /// 4 s and so on, up to the maximum.
    fn delay_ms(&self, failures: u32) -> i64 {
        let free = match self {
            Self::UserAtNetwork(..) => FREE_PER_USER_AT_NETWORK,
            Self::Network(_) => FREE_PER_NETWORK,
            Self::User(_) => FREE_PER_USER,
        };

        match failures.checked_sub(free) {
            Some(doublings) => DELAY_MS_MAX.min(FIRST_DELAY_MS << doublings.min(DOUBLINGS_MAX)),
            None => 0,
        }
    }

    /// Returns whether the failures can be forgotten.
    ///
    /// The count of a user expires a fixed time after its first failure. Otherwise, one wrong
    /// password every few minutes would keep it growing until the user is locked out. The other
    /// counts delay only the network that causes them, so each attempt extends them.
    fn has_expired(&self, failures: &Failures, now_ms: i64) -> bool {
        let since_ms = match self {
            Self::User(_) => failures.first_ms,
            Self::UserAtNetwork(..) | Self::Network(_) => failures.last_ms,
        };
        now_ms - since_ms >= EXPIRY_MS
    }
}

impl Attempts {
    /// Returns the counts that apply to a login of `user` from `network`.
    fn sources(&self, user: &str, network: IpAddr) -> Vec<Source> {
        let mut sources = vec![
            Source::Network(network),
            Source::UserAtNetwork(user.to_owned(), network),
        ];

        let is_known_network = self
            .known_networks
            .get(user)
            .is_some_and(|networks| networks.contains(&network));
        if !is_known_network {
            sources.push(Source::User(user.to_owned()));
        }
        sources
    }

    /// Returns the time until the longest delay of these sources ends. It is negative if that delay
    /// has ended, and `None` if no source has failures.
    fn wait_ms(&self, sources: &[Source], now_ms: i64) -> Option<i64> {
        sources
            .iter()
            .filter_map(|source| {
                let failures = self.failures.get(source)?;
                Some(failures.last_ms + source.delay_ms(failures.count) - now_ms)
            })
            .max()
    }

    fn record_failure(&mut self, source: Source, now_ms: i64) {
        if self.failures.len() >= ENTRIES_MAX && !self.failures.contains_key(&source) {
            self.evict_one();
        }

        let failures = self.failures.entry(source).or_insert(Failures {
            count: 0,
            first_ms: now_ms,
            last_ms: now_ms,
            second_last_ms: now_ms,
        });
        failures.count = failures.count.saturating_add(1);
        failures.second_last_ms = failures.last_ms;
        failures.last_ms = now_ms;
    }

    /// Removes the entry with the fewest failures. Entries with many failures stay, so that
    /// attempts with other names do not reset a delay.
    fn evict_one(&mut self) {
        let evicted = self
            .failures
            .iter()
            .min_by_key(|(_, failures)| (failures.count, failures.last_ms))
            .map(|(source, _)| source.clone());
        if let Some(source) = evicted {
            self.failures.remove(&source);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const USER: &str = "a";

    fn address(number: u8) -> IpAddr {
        [10, 0, 0, number].into()
    }

    #[test]
    fn the_delay_of_a_user_at_an_address_doubles() {
        let backoff = Backoff::default();
        let allowed = (0..100).filter(|_| backoff.start_attempt(USER, address(0), 0).is_ok());
        assert_eq!(allowed.count(), 5);

        assert_eq!(backoff.start_attempt(USER, address(0), 999), Err(1));
        assert_eq!(backoff.start_attempt(USER, address(0), 1000), Ok(()));
        assert_eq!(backoff.start_attempt(USER, address(0), 1000), Err(2));

        backoff.record_success(USER, address(0));
        assert_eq!(backoff.start_attempt(USER, address(0), 1000), Ok(()));
    }

    #[test]
    fn a_day_of_wrong_passwords_from_one_address_delays_no_other() {
        let backoff = Backoff::default();
        for now_s in 0..24 * 60 * 60 {
            if backoff
                .start_attempt(USER, address(0), now_s * 1000)
                .is_ok()
            {
                let count = backoff.0.lock().failures[&Source::User("a".to_owned())].count;
                assert!(count <= 25, "{count} failures after {now_s} s");
            }
        }
    }

    #[test]
    fn many_addresses_delay_a_user_only_at_new_addresses() {
        let backoff = Backoff::default();
        backoff.record_success(USER, address(0));

        let allowed =
            (1..=200).filter(|number| backoff.start_attempt(USER, address(*number), 0).is_ok());
        assert_eq!(allowed.count(), 100);
        assert_eq!(backoff.start_attempt(USER, address(0), 0), Ok(()));
    }

    #[test]
    fn a_known_password_does_not_reset_the_address() {
        let backoff = Backoff::default();
        let allowed = (0..100).filter(|number| {
            if backoff.start_attempt(USER, address(1), 0).is_ok() {
                backoff.record_success(USER, address(1));
            }
            let other = format!("user{number}");
            backoff.start_attempt(&other, address(1), 0).is_ok()
        });
        assert_eq!(allowed.count(), 20);
    }

    #[test]
    fn a_success_neither_delays_its_address_nor_keeps_its_failures() {
        let backoff = Backoff::default();
        let guess =
            |number: i64, now_ms| backoff.start_attempt(&number.to_string(), address(1), now_ms);

        // Use up the free attempts of the network, which delays it for one second.
        assert!((0..20).all(|number| guess(number, 0).is_ok()));

        // Successful logins cause no further delay, even directly after one another.
        for now_ms in [1000, 1000, EXPIRY_MS - 1] {
            assert_eq!(backoff.start_attempt(USER, address(1), now_ms), Ok(()));
            backoff.record_success(USER, address(1));
        }

        // They have not postponed the expiry of the failures either.
        assert!((0..20).all(|number| guess(number, EXPIRY_MS).is_ok()));
    }
}
