//! Detection of consumers that fetch the same records again and again, because they retry a record
//! or crash on it.
//!
//! Tracking every fetch would be too expensive. For each topic, a connection remembers only its
//! *farthest* fetch: the fetch with the largest lag. A consumer that is stuck at one offset falls
//! further behind with each new record, so its fetch soon is the farthest.
//!
//! The broker periodically collects the counters of its connections. Each collection turns that
//! fetch into a *candidate*, or adds it to the candidate with the same partition and offset. A
//! candidate with enough fetches is reported. Candidates are kept for each topic of an
//! *application*: the connections that share a principal and a client id, apart from a trailing
//! number or UUID.

use std::cmp::Reverse;

use serde::{Deserialize, Serialize};

/// Maximum number of partitions that are followed for one application and topic.
const PARTITIONS_MAX: usize = 4;
/// Number of fetches from which a candidate is reported. Two fetches of one offset are normal after
/// a rebalance or a lost response.
const FETCHES_MIN: u64 = 3;
/// Fetches that are farther apart are unrelated.
const GAP_MAX_MS: i64 = 60_000;
/// Fetches of different connections within this time count as one, because several groups can share
/// a client id.
const GAP_MIN_MS: i64 = 2_000;

/// An offset from which an application has repeatedly received records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "json-schema", derive(schemars::JsonSchema))]
pub struct Refetch {
    pub partition: i32,
    pub offset: i64,
    /// Lower bound for the number of fetches.
    pub fetches: u64,
    pub first_ms: i64,
    pub last_ms: i64,
}

/// The fetch of a connection that was farthest from the log end since the last collection.
#[derive(Clone, Copy, Default)]
pub(crate) struct FarthestFetch {
    pub partition: i32,
    pub offset: i64,
    /// 0 if no fetch has returned records.
    pub fetches: u64,
}

/// The possible refetches of one application and topic, at most one for each partition.
#[derive(Default)]
pub(crate) struct Refetches {
    candidates: Vec<Candidate>,
}

/// A refetch that may have too few fetches to be reported yet.
struct Candidate {
    refetch: Refetch,
    /// Lag of the first fetch.
    lag: u64,
}

impl Refetches {
    /// Adds the farthest fetch of a connection.
    pub fn add(&mut self, fetch: FarthestFetch, lag: u64, now_ms: i64) {
        if fetch.fetches == 0 {
            return;
        }

        self.candidates
            .retain(|candidate| now_ms - candidate.refetch.last_ms <= GAP_MAX_MS);

        let same_partition = self
            .candidates
            .iter_mut()
            .find(|candidate| candidate.refetch.partition == fetch.partition);
        let Some(candidate) = same_partition else {
            self.insert(Candidate::new(fetch, lag, now_ms));
            return;
        };

        if candidate.refetch.offset == fetch.offset {
            candidate.add_fetches(fetch.fetches, now_ms);
            return;
        }

        // A stuck consumer also fetches later offsets, because clients prefetch between two
        // attempts. A later offset with fewer fetches therefore does not prove that the consumer
        // has advanced, and the candidate stays.
        let is_prefetch =
            fetch.offset > candidate.refetch.offset && fetch.fetches < candidate.refetch.fetches;
        if !is_prefetch {
            *candidate = Candidate::new(fetch, lag, now_ms);
        }
    }

    /// Adds a candidate, and keeps those with the most fetches and then with the largest lag.
    fn insert(&mut self, candidate: Candidate) {
        self.candidates.push(candidate);
        self.candidates
            .sort_by_key(|candidate| Reverse((candidate.refetch.fetches, candidate.lag)));
        self.candidates.truncate(PARTITIONS_MAX);
    }

    /// Returns the candidates that were fetched often enough and recently.
    pub fn confirmed(&self, now_ms: i64) -> Vec<Refetch> {
        self.candidates
            .iter()
            .map(|candidate| candidate.refetch)
            .filter(|refetch| refetch.fetches >= FETCHES_MIN)
            .filter(|refetch| now_ms - refetch.last_ms <= GAP_MAX_MS)
            .collect()
    }
}

impl Candidate {
    fn new(fetch: FarthestFetch, lag: u64, now_ms: i64) -> Self {
        let refetch = Refetch {
            partition: fetch.partition,
            offset: fetch.offset,
            fetches: fetch.fetches,
            first_ms: now_ms,
            last_ms: now_ms,
        };
        Self { refetch, lag }
    }

    /// Counts further fetches of the same offset. The first is not counted if it follows the
    /// previous one within [`GAP_MIN_MS`].
    fn add_fetches(&mut self, fetches: u64, now_ms: i64) {
        let is_simultaneous = now_ms - self.refetch.last_ms < GAP_MIN_MS;
        let counted = fetches - u64::from(is_simultaneous);
        if counted > 0 {
            self.refetch.fetches += counted;
            self.refetch.last_ms = now_ms;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Adds a fetch for each time and offset, and returns the confirmed offsets.
    fn confirmed(fetches: &[(i64, i64)]) -> Vec<i64> {
        let mut refetches = Refetches::default();
        let mut now_ms = 0;
        for &(time_s, offset) in fetches {
            now_ms = time_s * 1000;
            let fetch = FarthestFetch {
                partition: 0,
                offset,
                fetches: 1,
            };
            refetches.add(fetch, 1, now_ms);
        }

        refetches
            .confirmed(now_ms)
            .iter()
            .map(|refetch| refetch.offset)
            .collect()
    }

    #[test]
    fn three_separate_fetches_of_an_offset_are_reported() {
        assert_eq!(
            confirmed(&[(0, 0), (10, 7), (20, 7), (25, 50), (30, 7)]),
            [7]
        );
        assert!(confirmed(&[(0, 7), (10, 8), (20, 9)]).is_empty());
        assert!(confirmed(&[(0, 7), (0, 7), (0, 7)]).is_empty());
        assert!(confirmed(&[(0, 7), (100, 7), (200, 7)]).is_empty());
    }
}
