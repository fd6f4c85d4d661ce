//! State of a leader: the log end offset of each replica, and whether a majority still fetches.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::voters::QuorumHistory;
use super::{EpochStart, Now, ReplicaKey};
use crate::image::Voter;

/// An observer that has not fetched for this long is no longer tracked, as in Kafka.
const OBSERVER_TIMEOUT_MS: i64 = 300_000;
/// Maximum number of tracked replicas, above the size of any cluster. Prevents requests with
/// invented ids from exhausting the memory.
const TRACKED_REPLICAS_MAX: usize = 10_000;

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

/// State that exists only while this node is the leader of an epoch.
#[derive(Clone, Debug)]
pub(super) struct Leading {
    pub start: EpochStart,
    /// Log end offset at the start of this leader's epoch.
    pub start_offset: i64,

    /// Offset up to which the leader's log has been synced in this epoch.
    pub durable_end: Option<i64>,
    /// `None` until a record of this epoch is committed.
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
        debug_assert!(
            offset <= now.end_offset,
            "a replica must not acknowledge records that the leader does not have"
        );

        let previous = self.followers.get(&key).copied();
        // Only observers are subject to the limit, because the high watermark depends on the
        // voters. An untracked observer can still fetch.
        let is_new_observer = previous.is_none() && !is_voter;
        if is_new_observer && self.is_full() {
            return;
        }

        let caught_up_ms = match previous {
            _ if offset >= now.end_offset => Some(now.ms),
            // The follower has now reached the log end offset that the leader had at the previous
            // fetch, so it was caught up at the time of that fetch.
            Some(previous) if offset >= previous.leader_end => Some(previous.last_fetch_ms),
            _ => None,
        };
        // A replica that lags now keeps the time at which it last was caught up: `None` is less
        // than any time in the `max` below.
        let previously_caught_up_ms = previous.and_then(|previous| previous.last_caught_up_ms);

        let progress = Progress {
            end_offset: offset,
            last_fetch_ms: now.ms,
            last_caught_up_ms: caught_up_ms.max(previously_caught_up_ms),
            leader_end: now.end_offset,
        };
        self.followers.insert(key, progress);
    }

    /// Records that a voter is alive. Extends the leader's deadline when a majority of the voters
    /// has been recorded.
    pub fn mark_voter_alive(
        &mut self,
        id: i32,
        history: &QuorumHistory,
        me: &ReplicaKey,
        majority_by_ms: i64,
    ) {
        // Voters that have been removed since their fetch no longer count.
        self.recently_seen.insert(id);
        self.recently_seen
            .retain(|id| history.other_voters(me).any(|voter| voter.id == *id));

        // The leader counts itself, unless it has been removed from the voters.
        let is_voter = history.voter(me).is_some();
        let alive_count = self.recently_seen.len() + usize::from(is_voter);
        if alive_count > history.voters().len() / 2 {
            self.recently_seen.clear();
            self.majority_by_ms = majority_by_ms;
        }
    }

    /// Raises the high watermark to the offset that a majority of the voters has synced. Returns
    /// the high watermark if it has changed.
    ///
    /// The majority must have a record of this epoch. Records of older epochs are not safe even on
    /// a majority: a replica that lacks them, but whose log ends in a later epoch than theirs,
    /// could still be elected and overwrite them (section 5.4.2 of the Raft paper).
    pub fn raise_high_watermark(
        &mut self,
        history: &QuorumHistory,
        me: &ReplicaKey,
    ) -> Option<i64> {
        let synced_end = |voter: ReplicaKey| {
            if voter.matches(me) {
                self.durable_end
            } else {
                self.end_offset_of(&voter)
            }
        };

        // In descending order, the voters up to and including the middle one are a majority. A
        // voter whose offset is unknown (`None`) sorts last.
        let mut ends: Vec<Option<i64>> = history.keys().map(synced_end).collect();
        ends.sort_unstable_by(|a, b| b.cmp(a));
        let majority_end = ends.get(ends.len() / 2).copied().flatten()?;

        let includes_this_epoch = majority_end > self.start_offset;
        if !includes_this_epoch || Some(majority_end) <= self.high_watermark {
            return None;
        }

        debug_assert!(
            ends.iter()
                .filter(|end| **end >= Some(majority_end))
                .count()
                > ends.len() / 2,
            "a majority of the voters must have synced the committed records"
        );
        self.high_watermark = Some(majority_end);
        self.high_watermark
    }

    /// Returns whether no further observer can be tracked.
    pub fn is_full(&self) -> bool {
        self.followers.len() >= TRACKED_REPLICAS_MAX
    }

    /// Stops tracking the observers that no longer fetch.
    pub fn remove_inactive(&mut self, history: &QuorumHistory, now_ms: i64) {
        let is_voter = |key: &ReplicaKey| history.keys().any(|voter| voter == *key);
        self.followers.retain(|key, progress| {
            is_voter(key) || now_ms - progress.last_fetch_ms < OBSERVER_TIMEOUT_MS
        });
    }

    /// Returns the other voters, those with the longest log first.
    pub fn successors(&self, history: &QuorumHistory, me: &ReplicaKey) -> Vec<ReplicaKey> {
        let mut others: Vec<ReplicaKey> = history.other_voters(me).collect();
        others.sort_by_key(|voter| Reverse(self.end_offset_of(voter)));
        others
    }

    /// Returns the log end offset of a replica; `None` if it has not fetched in this epoch.
    fn end_offset_of(&self, key: &ReplicaKey) -> Option<i64> {
        self.followers.get(key).map(|progress| progress.end_offset)
    }
}
