//! Followers of the metadata log and their progress. Both are derived from their Fetch requests; a
//! follower that stops fetching is removed.

use std::collections::BTreeMap;

use ottla_metadata::raft::ReplicaKey;

/// A follower that has not fetched for this long is removed, as in Kafka.
const FORGOTTEN_AFTER_MS: i64 = 300_000;
/// More than the number of nodes in any cluster. Prevents requests with invented ids from
/// exhausting the memory.
const FOLLOWERS_MAX: usize = 10_000;

/// Progress of a follower as returned by DescribeQuorum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Progress {
    pub log_end_offset: i64,
    pub last_fetch_ms: i64,
    /// -1 until the follower has caught up with the leader for the first time.
    pub last_caught_up_ms: i64,
    /// Log end offset of the leader at the last fetch.
    leader_end_at_last_fetch: i64,
}

#[derive(Debug, Default)]
pub(super) struct Followers {
    progress: BTreeMap<ReplicaKey, Progress>,
}

impl Followers {
    /// Records a fetch from `offset` while the leader's log ends at `leader_end`.
    pub fn record_fetch(&mut self, key: ReplicaKey, offset: i64, leader_end: i64, now_ms: i64) {
        let previous = self.progress.get(&key).copied();
        if previous.is_none() {
            self.remove_inactive(now_ms);
            if self.progress.len() >= FOLLOWERS_MAX {
                return;
            }
        }

        let previous_caught_up_ms = previous.map_or(-1, |previous| previous.last_caught_up_ms);
        let caught_up_ms = match previous {
            _ if offset >= leader_end => now_ms,
            // The follower has reached the log end offset that the leader had at the previous
            // fetch.
            Some(previous) if offset >= previous.leader_end_at_last_fetch => previous.last_fetch_ms,
            _ => previous_caught_up_ms,
        };

        let progress = Progress {
            log_end_offset: offset,
            last_fetch_ms: now_ms,
            // The value never decreases, even if the system clock is set back.
            last_caught_up_ms: caught_up_ms.max(previous_caught_up_ms),
            leader_end_at_last_fetch: leader_end,
        };
        self.progress.insert(key, progress);
    }

    /// Removes the followers that have stopped fetching, and returns the others.
    pub fn retain_active(&mut self, now_ms: i64) -> &BTreeMap<ReplicaKey, Progress> {
        self.remove_inactive(now_ms);
        &self.progress
    }

    fn remove_inactive(&mut self, now_ms: i64) {
        self.progress
            .retain(|_, progress| now_ms - progress.last_fetch_ms < FORGOTTEN_AFTER_MS);
    }
}

#[cfg(test)]
mod tests {
    use ottla_base::Uuid;

    use super::*;

    fn key(id: i32) -> ReplicaKey {
        ReplicaKey {
            id,
            directory_id: Uuid::nil(),
        }
    }

    #[test]
    fn caught_up_time_is_the_time_of_the_fetch() {
        let mut followers = Followers::default();
        let mut caught_up = |offset, leader_end, now_ms| {
            followers.record_fetch(key(2), offset, leader_end, now_ms);
            followers.retain_active(now_ms)[&key(2)].last_caught_up_ms
        };

        assert_eq!(caught_up(0, 50, 100), -1);
        assert_eq!(caught_up(40, 60, 200), -1);
        assert_eq!(caught_up(60, 70, 300), 200);
        assert_eq!(caught_up(65, 80, 400), 200);
        assert_eq!(caught_up(80, 80, 500), 500);
    }

    #[test]
    fn the_silent_are_forgotten() {
        let mut followers = Followers::default();
        followers.record_fetch(key(2), 1, 1, 0);
        followers.record_fetch(key(3), 1, 1, 1000);
        assert_eq!(followers.retain_active(FORGOTTEN_AFTER_MS - 1).len(), 2);
        assert!(
            followers
                .retain_active(FORGOTTEN_AFTER_MS)
                .keys()
                .eq([&key(3)])
        );

        for id in 0..=i32::try_from(FOLLOWERS_MAX).unwrap() {
            followers.record_fetch(key(id), 1, 1, 2000);
        }
        assert_eq!(followers.retain_active(2000).len(), FOLLOWERS_MAX);
    }
}
