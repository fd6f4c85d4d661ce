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

use std::collections::HashMap;
use std::collections::hash_map::RandomState;
use std::hash::BuildHasher;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use ottla_base::per_core::CachePadded;
use parking_lot::Mutex;

use super::fetch_session::{FetchSession, NO_SESSION};

/// Number of shards, each with its own lock. The session id determines the shard.
const SHARDS: usize = 8;
/// Maximum number of partitions in all sessions. They take up to 60 MB. Even the largest clients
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

struct Entry {
    session: Arc<Mutex<FetchSession>>,
    /// Whether the session belongs to a follower. Followers take precedence over consumers.
    is_privileged: bool,
    partition_count: usize,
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

    pub fn get(&self, id: i32) -> Option<Arc<Mutex<FetchSession>>> {
        let shard = self.shard(id)?.lock();
        let entry = shard.sessions.get(&id)?;
        Some(entry.session.clone())
    }

    pub fn stats(&self) -> SessionStats {
        let mut stats = SessionStats::default();
        for shard in &self.shards {
            let shard = shard.lock();
            stats.sessions += shard.sessions.len();
            stats.partitions += shard.partition_count();
            stats.evictions += shard.evictions;
        }

        stats
    }

    pub fn remove(&self, id: i32) {
        if let Some(shard) = self.shard(id) {
            shard.lock().sessions.remove(&id);
        }
    }

    /// Records the last use and the current size of a session. Removes the session if it has
    /// outgrown the partition limit of its shard.
    pub fn touch(&self, session: &Arc<Mutex<FetchSession>>, now_ms: i64) {
        let (id, partition_count) = {
            let session = session.lock();
            (session.id, session.len())
        };

        let Some(shard) = self.shard(id) else {
            return;
        };
        let mut shard = shard.lock();

        let Some(entry) = shard.sessions.get_mut(&id) else {
            return;
        };

        let has_grown = partition_count > entry.partition_count;
        entry.last_used_ms = now_ms;
        entry.partition_count = partition_count;

        if has_grown && shard.partition_count() > SHARD_PARTITIONS_MAX {
            shard.sessions.remove(&id);
        }
    }

    /// Creates a session, evicting another one if necessary. Returns its id, or [`NO_SESSION`] if
    /// the cache is full.
    pub fn create(
        &self,
        is_privileged: bool,
        partition_count: usize,
        now_ms: i64,
        create: impl FnOnce(i32) -> FetchSession,
    ) -> i32 {
        let index = self.next_shard.fetch_add(1, Ordering::Relaxed) % SHARDS;
        let Some(shard) = self.shards.get(index) else {
            return NO_SESSION;
        };

        let mut shard = shard.lock();
        if !shard.evict_for(is_privileged, partition_count, now_ms) {
            return NO_SESSION;
        }

        let id = self.unused_session_id(index, &shard);
        let entry = Entry {
            session: Arc::new(Mutex::new(create(id))),
            is_privileged,
            partition_count,
            created_ms: now_ms,
            last_used_ms: now_ms,
        };
        shard.sessions.insert(id, entry);

        id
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

impl Shard {
    /// Evicts sessions until a new one with these properties fits. Returns false if it does not.
    fn evict_for(&mut self, is_privileged: bool, partition_count: usize, now_ms: i64) -> bool {
        // This session would not fit even into an empty shard, so nothing is evicted for it.
        if partition_count > SHARD_PARTITIONS_MAX {
            return false;
        }

        while self.sessions.len() >= self.slots || !self.has_capacity_for(partition_count) {
            let Some(id) = self.victim(is_privileged, partition_count, now_ms) else {
                return false;
            };
            self.sessions.remove(&id);
            self.evictions += 1;
        }

        true
    }

    fn partition_count(&self) -> usize {
        self.sessions
            .values()
            .map(|entry| entry.partition_count)
            .sum()
    }

    fn has_capacity_for(&self, partition_count: usize) -> bool {
        self.partition_count() + partition_count <= SHARD_PARTITIONS_MAX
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
