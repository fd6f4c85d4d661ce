//! State of a leader: the log end offset of each replica, and whether a majority still fetches.

use std::collections::{BTreeMap, BTreeSet};

use super::voters::QuorumHistory;
use super::{EpochStart, Now, ReplicaKey};
use crate::image::Voter;

/// An observer that has not fetched for this long is no longer tracked, as in Kafka.
const FORGOTTEN_AFTER_MS: i64 = 300_000;
/// Maximum number of tracked replicas, above the size of any cluster. Prevents requests with
/// invented ids from exhausting the memory.
const KNOWN_MAX: usize = 10_000;

/// Replication progress of a replica, according to its fetches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Progress {
    pub end_offset: i64,
    pub last_fetch_ms: i64,
    /// When the replica last had all records of the leader.
    pub last_caught_up_ms: Option<i64>,
    /// Log end offset of the leader at the last fetch.
    leader_end: i64,
}

#[derive(Clone, Debug)]
pub(super) struct Leading {
    pub start: EpochStart,
    /// Log end offset at the start of this leader's epoch.
    pub start_offset: i64,
    /// Offset up to which the leader's log has been synced in this epoch.
    pub durable_end: Option<i64>,
    pub high_watermark: Option<i64>,
    /// Voters have the key of their voter entry, which may lack the directory id; observers have
    /// their own key.
    pub followers: BTreeMap<ReplicaKey, Progress>,
    /// Voters that have fetched since the last time a majority was complete.
    recently_seen: BTreeSet<i32>,
    /// The leader resigns if no majority has fetched by this time.
    pub majority_by_ms: i64,
    /// When to send BeginQuorumEpoch to the voters that do not fetch.
    pub begin_epoch_due_ms: i64,
    /// With `kraft.version` 0: the voters with the data from their UpdateRaftVoter requests, for
    /// the upgrade to version 1.
    pub announced_voters: Vec<Voter>,
}

impl Leading {
    pub fn new(
        start: EpochStart,
        start_offset: i64,
        now_ms: i64,
        majority_timeout_ms: i64,
    ) -> Self {
        Self {
            start,
            start_offset,
            durable_end: None,
            high_watermark: None,
            followers: BTreeMap::new(),
            recently_seen: BTreeSet::new(),
            majority_by_ms: now_ms.saturating_add(majority_timeout_ms),
            begin_epoch_due_ms: now_ms,
            announced_voters: Vec::new(),
        }
    }

    /// Records a fetch from `offset`. The replica has synced all records before it.
    pub fn record_fetch(&mut self, key: ReplicaKey, is_voter: bool, offset: i64, now: &Now) {
        let (now_ms, leader_end) = (now.ms, now.end_offset);
        let before = self.followers.get(&key).copied();
        if before.is_none() && !is_voter && self.is_full() {
            return;
        }
        let caught_up_ms = match before {
            _ if offset >= leader_end => Some(now_ms),
            // The follower has now reached the log end offset that the leader had at the previous
            // fetch, so it was caught up at the time of that fetch.
            Some(before) if offset >= before.leader_end => Some(before.last_fetch_ms),
            _ => None,
        };
        let progress = Progress {
            end_offset: offset,
            last_fetch_ms: now_ms,
            last_caught_up_ms: caught_up_ms.max(before.and_then(|before| before.last_caught_up_ms)),
            leader_end,
        };
        self.followers.insert(key, progress);
    }

    /// Records that a voter is alive. Extends the leader's deadline when a majority of the voters
    /// has been recorded.
    pub fn record_voter(
        &mut self,
        id: i32,
        history: &QuorumHistory,
        me: &ReplicaKey,
        majority_by_ms: i64,
    ) {
        self.recently_seen.insert(id);
        self.recently_seen.retain(|id| {
            history
                .keys()
                .any(|voter| voter.id == *id && !voter.matches(me))
        });
        let own = usize::from(history.voter(me).is_some());
        if self.recently_seen.len() + own > history.voters().len() / 2 {
            self.recently_seen.clear();
            self.majority_by_ms = majority_by_ms;
        }
    }

    /// Raises the high watermark to the offset that a majority of the voters has synced, once that
    /// includes a record of this epoch. Only then can no replica that lacks one of these records be
    /// elected. Returns whether the high watermark has changed.
    pub fn raise_high_watermark(&mut self, history: &QuorumHistory, me: &ReplicaKey) -> bool {
        let end = |voter: ReplicaKey| {
            if voter.matches(me) {
                self.durable_end
            } else {
                self.followers
                    .get(&voter)
                    .map(|progress| progress.end_offset)
            }
        };
        let mut ends: Vec<Option<i64>> = history.keys().map(end).collect();
        ends.sort_unstable_by(|a, b| b.cmp(a));
        let by_majority = ends.get(ends.len() / 2).copied().flatten();
        let raised =
            by_majority.filter(|end| *end > self.start_offset && Some(*end) > self.high_watermark);
        self.high_watermark = raised.or(self.high_watermark);
        raised.is_some()
    }

    pub fn is_full(&self) -> bool {
        self.followers.len() >= KNOWN_MAX
    }

    pub fn remove_inactive(&mut self, history: &QuorumHistory, now_ms: i64) {
        let is_voter = |key: &ReplicaKey| history.keys().any(|voter| voter == *key);
        self.followers.retain(|key, progress| {
            is_voter(key) || now_ms - progress.last_fetch_ms < FORGOTTEN_AFTER_MS
        });
    }

    /// Returns the other voters, those with the longest log first.
    pub fn successors(&self, history: &QuorumHistory, me: &ReplicaKey) -> Vec<ReplicaKey> {
        let mut others: Vec<ReplicaKey> =
            history.keys().filter(|voter| !voter.matches(me)).collect();
        let end = |voter: &ReplicaKey| {
            self.followers
                .get(voter)
                .map(|progress| progress.end_offset)
        };
        others.sort_by_key(|voter| std::cmp::Reverse(end(voter)));
        others
    }
}
