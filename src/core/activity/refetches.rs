//! Detection of consumers that fetch the same records again and again, because they retry a record
//! or crash on it.
//!
//! A connection remembers only the fetch that was farthest from the log end. Such a consumer soon
//! has the largest lag.

use serde::{Deserialize, Serialize};

/// Maximum number of partitions that are followed for one application and topic.
const PARTITIONS_MAX: usize = 4;
/// A rebalance or a lost response causes a second fetch.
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

/// Candidates of one application and topic, each with its lag.
#[derive(Default)]
pub(crate) struct Refetches(Vec<(Refetch, u64)>);

impl Refetches {
    pub fn add(&mut self, fetch: FarthestFetch, lag: u64, now_ms: i64) {
        if fetch.fetches == 0 {
            return;
        }
        self.0
            .retain(|(known, _)| now_ms - known.last_ms <= GAP_MAX_MS);
        let new = Refetch {
            partition: fetch.partition,
            offset: fetch.offset,
            fetches: fetch.fetches,
            first_ms: now_ms,
            last_ms: now_ms,
        };
        match self
            .0
            .iter_mut()
            .find(|(known, _)| known.partition == fetch.partition)
        {
            Some((known, _)) if known.offset == fetch.offset => {
                let counted = fetch.fetches - u64::from(now_ms - known.last_ms < GAP_MIN_MS);
                if counted > 0 {
                    known.fetches += counted;
                    known.last_ms = now_ms;
                }
            }
            // Clients prefetch later records between two attempts.
            Some((known, _)) if known.fetches > fetch.fetches && known.offset < fetch.offset => {}
            Some(slot) => *slot = (new, lag),
            None => {
                self.0.push((new, lag));
                self.0
                    .sort_by_key(|(known, lag)| std::cmp::Reverse((known.fetches, *lag)));
                self.0.truncate(PARTITIONS_MAX);
            }
        }
    }

    pub fn confirmed(&self, now_ms: i64) -> Vec<Refetch> {
        let all = self.0.iter().map(|(refetch, _)| *refetch);
        all.filter(|one| one.fetches >= FETCHES_MIN && now_ms - one.last_ms <= GAP_MAX_MS)
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Adds a fetch for each time and offset, and returns the confirmed offsets.
    fn confirmed(fetches: &[(i64, i64)]) -> Vec<i64> {
        let (mut refetches, mut now_ms) = (Refetches::default(), 0);
        for &(time_s, offset) in fetches {
            now_ms = time_s * 1000;
            refetches.add(
                FarthestFetch {
                    partition: 0,
                    offset,
                    fetches: 1,
                },
                1,
                now_ms,
            );
        }
        refetches
            .confirmed(now_ms)
            .iter()
            .map(|one| one.offset)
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
