//! Cache of the fetch sessions of a node, limited by `max.incremental.fetch.session.cache.slots`.
//!
//! The cache is divided into shards with equal parts of that limit. If the shard of a new session
//! is full, it evicts:
//!
//! 1. A session that has been unused for two minutes.
//! 2. Otherwise the least valuable session, if the new one is worth more. Followers are worth more
//!    than consumers, and then large sessions more than small ones. A session younger than two
//!    minutes is protected, so that many new clients do not evict each other in turn. Only a
//!    follower may evict the young session of a consumer.
//!
//! The total number of partitions is also limited, because sessions outlive their connections and
//! can contain any number of partitions. If no session can be created, the client continues with
//! full fetches.
//!
//! A fetch takes its session out of the cache, and puts it back with the response. The session is
//! lost, as if it had been evicted, if the connection closes meanwhile or another fetch requests
//! it. Clients send a full fetch after a disconnect anyway, and only one fetch at a time.

use std::collections::HashMap;
use std::collections::hash_map::RandomState;
use std::convert::Infallible;
use std::hash::BuildHasher;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures::FutureExt;
use ottla_base::ErrorCode;
use ottla_base::per_core::CachePadded;
use ottla_wire::messages::FetchRequest;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::fetch_session::{FetchSession, INITIAL_EPOCH, NO_SESSION};

/// Number of shards, each with its own lock. The session id determines the shard.
const SHARDS: usize = 8;
/// Maximum number of partitions in all sessions. They take about 120 MB. Even the largest clients
/// use less than an eighth of that.
const PARTITIONS_MAX: usize = 400_000;
/// Maximum number of partitions in the sessions of one shard.
const SHARD_PARTITIONS_MAX: usize = PARTITIONS_MAX / SHARDS;
/// Number of consecutive session ids that belong to each shard.
const SHARD_ID_RANGE: i32 = i32::MAX / SHARDS as i32;
/// Idle time after which a session can be evicted, and minimum age for being replaced by a more
/// valuable one.
const EVICTION_MS: i64 = 120_000;

pub struct FetchSessionCache {
    shards: Vec<CachePadded<Mutex<Shard>>>,
    /// Counts the attempts to create a session, so that new sessions go to the shards in turn.
    next_shard: AtomicUsize,
    random: RandomState,
}

#[derive(Default)]
struct Shard {
    /// Maximum number of sessions.
    slots: usize,
    sessions: HashMap<i32, Entry>,
    evictions: u64,
}

/// Contents of the cache, and its evictions since the start of the node.
#[derive(Default)]
pub struct SessionStats {
    pub sessions: usize,
    pub partitions: usize,
    pub evictions: u64,
}

/// Properties of a session that its full fetch determines.
#[derive(Clone, Copy)]
pub(super) struct NewSession {
    pub uses_topic_ids: bool,
    /// Whether the session belongs to a follower. Followers take precedence over consumers.
    pub is_privileged: bool,
    pub partition_count: usize,
}

/// Completes when the entry of a session is removed from the cache.
pub(super) type Removal = oneshot::Receiver<Infallible>;

struct Entry {
    /// `None` during a fetch.
    session: Option<Box<FetchSession>>,
    _removal: oneshot::Sender<Infallible>,
    /// Expected epoch of the next request.
    epoch: i32,
    uses_topic_ids: bool,

    is_privileged: bool,
    partition_count: usize,
    /// Highest `partition_count` so far, which determines the memory of the session.
    peak_partition_count: usize,
    created_ms: i64,
    last_used_ms: i64,
}

/// The value of a session for eviction. The fields are compared in this order.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Worth {
    is_privileged: bool,
    partition_count: usize,
    id: i32,
}

impl FetchSessionCache {
    pub fn new(slots: usize) -> Self {
        let shard = |index: usize| {
            // The first shards get the remainder.
            let slots = slots / SHARDS + usize::from(index < slots % SHARDS);
            Mutex::new(Shard {
                slots,
                ..Shard::default()
            })
        };

        Self {
            shards: (0..SHARDS).map(shard).map(CachePadded::new).collect(),
            next_shard: AtomicUsize::new(0),
            random: RandomState::new(),
        }
    }

    pub fn stats(&self) -> SessionStats {
        let mut stats = SessionStats::default();
        for shard in &self.shards {
            let shard = shard.lock();
            stats.sessions += shard.sessions.len();
            let partition_counts = shard.sessions.values().map(|entry| entry.partition_count);
            stats.partitions += partition_counts.sum::<usize>();
            stats.evictions += shard.evictions;
        }

        stats
    }

    pub fn remove(&self, id: i32) {
        // Dropping a session locks its idle partitions, so it follows the release of the shard.
        let removed = self
            .shard(id)
            .and_then(|shard| shard.lock().sessions.remove(&id));
        drop(removed);
    }

    /// Takes the session of an incremental fetch, and advances its epoch.
    pub(super) fn take(
        &self,
        request: &FetchRequest,
        now_ms: i64,
    ) -> Result<Box<FetchSession>, ErrorCode> {
        const NOT_FOUND: ErrorCode = ErrorCode::FetchSessionIdNotFound;
        let id = request.session_id;
        let mut shard = self.shard(id).ok_or(NOT_FOUND)?.lock();
        let entry = shard.sessions.get_mut(&id).ok_or(NOT_FOUND)?;

        if entry.epoch != request.session_epoch {
            return Err(ErrorCode::InvalidFetchSessionEpoch);
        }
        if entry.uses_topic_ids != request.uses_topic_ids {
            return Err(ErrorCode::FetchSessionTopicIdError);
        }

        let Some(session) = entry.session.take() else {
            shard.sessions.remove(&id);
            return Err(NOT_FOUND);
        };
        entry.epoch = next_epoch(entry.epoch);
        entry.last_used_ms = now_ms;
        Ok(session)
    }

    /// Counts more partitions for a session. Returns false if they exceed the limit of its shard.
    pub(super) fn try_grow(&self, id: i32, peak_partition_count: usize) -> bool {
        let Some(mut shard) = self.shard(id).map(|shard| shard.lock()) else {
            return false;
        };
        let Some(entry) = shard.sessions.get_mut(&id) else {
            return false;
        };

        entry.peak_partition_count = peak_partition_count;
        shard.has_capacity_for(0)
    }

    /// Stores a session after its fetch, unless it was removed meanwhile.
    pub(super) fn put_back(&self, mut session: Box<FetchSession>) {
        if let Some(shard) = self.shard(session.id)
            && let Some(entry) = shard.lock().sessions.get_mut(&session.id)
        {
            // Replace the waker of the fetch. It would keep the task of the connection in memory,
            // and many sessions outlive their connections.
            let _ = (&mut session.removal).now_or_never();

            entry.partition_count = session.len();
            entry.session = Some(session);
        }
    }

    /// Makes room for a session, evicting others if necessary. Returns the id for
    /// [`Self::put_back`], or `None` if the cache is full.
    pub(super) fn reserve(&self, new: NewSession, now_ms: i64) -> Option<(i32, Removal)> {
        let index = self.next_shard.fetch_add(1, Ordering::Relaxed) % SHARDS;

        // Declared before the lock, so that these sessions are dropped after its release.
        let mut evicted = Vec::new();
        let mut shard = self.shards.get(index)?.lock();
        if !shard.evict_for(new, now_ms, &mut evicted) {
            return None;
        }

        let id = self.unused_session_id(index, &shard);
        let (sender, removal) = oneshot::channel();
        let entry = Entry {
            session: None,
            _removal: sender,
            epoch: next_epoch(INITIAL_EPOCH),
            uses_topic_ids: new.uses_topic_ids,
            is_privileged: new.is_privileged,
            partition_count: new.partition_count,
            peak_partition_count: new.partition_count,
            created_ms: now_ms,
            last_used_ms: now_ms,
        };
        shard.sessions.insert(id, entry);

        Some((id, removal))
    }

    /// Ids are random, so that an id from before a restart does not match the new session of
    /// another client.
    fn unused_session_id(&self, shard_index: usize, shard: &Shard) -> i32 {
        // Each shard has its own range of ids, so that an id identifies its shard.
        let first_id = shard_index as i32 * SHARD_ID_RANGE;

        let mut attempt = 0u64;
        loop {
            // The hasher has a random key, so it turns any seed that varies into a random number.
            let creation_count = self.next_shard.load(Ordering::Relaxed);
            let seed = (shard.sessions.len(), creation_count, attempt);
            let random = self.random.hash_one(seed);

            let id = first_id + (random % SHARD_ID_RANGE as u64) as i32;
            if id != NO_SESSION && !shard.sessions.contains_key(&id) {
                return id;
            }
            attempt += 1;
        }
    }

    fn shard(&self, id: i32) -> Option<&CachePadded<Mutex<Shard>>> {
        let index = usize::try_from(id / SHARD_ID_RANGE).ok()?;
        self.shards.get(index)
    }
}

/// Epochs wrap around to 1, because 0 creates a session and negative values mean no session.
pub(super) fn next_epoch(epoch: i32) -> i32 {
    epoch.checked_add(1).unwrap_or(1)
}

impl Shard {
    /// Moves sessions to `evicted` until the new one fits. Returns false if it does not.
    fn evict_for(&mut self, new: NewSession, now_ms: i64, evicted: &mut Vec<Entry>) -> bool {
        let NewSession {
            is_privileged,
            partition_count,
            ..
        } = new;

        // This session would not fit even into an empty shard, so nothing is evicted for it.
        if partition_count > SHARD_PARTITIONS_MAX {
            return false;
        }

        while self.sessions.len() >= self.slots || !self.has_capacity_for(partition_count) {
            let Some(id) = self.victim(is_privileged, partition_count, now_ms) else {
                return false;
            };
            evicted.extend(self.sessions.remove(&id));
            self.evictions += 1;
        }

        true
    }

    fn has_capacity_for(&self, partition_count: usize) -> bool {
        let peaks = self
            .sessions
            .values()
            .map(|entry| entry.peak_partition_count);
        peaks.sum::<usize>() + partition_count <= SHARD_PARTITIONS_MAX
    }

    /// Returns the id of the session that a new one with these properties may replace.
    fn victim(&self, is_privileged: bool, partition_count: usize, now_ms: i64) -> Option<i32> {
        let (oldest_id, oldest) = self
            .sessions
            .iter()
            .min_by_key(|(id, entry)| (entry.last_used_ms, **id))?;
        if now_ms - oldest.last_used_ms > EVICTION_MS {
            return Some(*oldest_id);
        }

        let is_replaceable = |entry: &Entry| {
            let is_old = now_ms - entry.created_ms > EVICTION_MS;
            // A follower can replace a consumer's session of any age.
            is_old || (is_privileged && !entry.is_privileged)
        };
        let least = self
            .sessions
            .iter()
            .filter(|(_, entry)| is_replaceable(entry))
            .map(|(id, entry)| Worth {
                is_privileged: entry.is_privileged,
                partition_count: entry.partition_count,
                id: *id,
            })
            .min()?;

        // `NO_SESSION` is below all ids, so the new session loses against an otherwise equal one.
        let new = Worth {
            is_privileged,
            partition_count,
            id: NO_SESSION,
        };
        (new > least).then_some(least.id)
    }
}
