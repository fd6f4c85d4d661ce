//! Open connections with their last activity, to select those to close when `max.connections` is
//! exceeded.
//!
//! Connections are evicted in this order:
//!
//! 1. The oldest *unauthenticated* connection: its TLS handshake or SASL login is incomplete.
//! 2. The authenticated connection that has been idle longest.
//!
//! The first step is skipped while the unauthenticated connections are few and recent. Every
//! connection starts unauthenticated, so on a node full of idle connections, each new client would
//! otherwise evict the previous new client before its login is complete.
//!
//! Connections on the inter-broker listener are *protected*: once authenticated, they are never
//! evicted for the connection limit. The memory limits select their own victims, and only use the
//! signal of `ConnectionActivity` to close them.

use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::Poll;
use std::time::Duration;

use futures::task::AtomicWaker;
use thiserror::Error;
use tokio::time::Instant;

/// Recent unauthenticated connections may use the connection limit divided by this number before
/// they are closed first.
const LOGINS_DIVISOR: usize = 16;
/// Lower bound for that share.
const LOGINS_MIN: usize = 64;
/// An unauthenticated connection is recent for this long.
const RECENT_LOGIN: Duration = Duration::from_secs(10);

/// Reason why a connection is closed for the benefit of others.
#[derive(Clone, Copy, Debug, Error, PartialEq, Eq)]
pub enum Eviction {
    #[error(
        "closed as unauthenticated or longest idle: too many are open (max.connections, open files)"
    )]
    TooManyConnections,
    #[error(
        "the client does not read its responses, and those of all clients take too much memory"
    )]
    UnreadResponses,
    #[error("the client has not authenticated, and all such clients take too much memory")]
    LoginMemory,
}

/// State that a connection shares with the connection limits.
#[derive(Debug)]
pub struct ConnectionActivity {
    id: u64,
    /// Authenticated connections on the inter-broker listener are never closed as idle.
    is_protected: bool,

    /// Time of the last request, in milliseconds since `began`.
    active_ms: AtomicU64,
    /// Value of `active_ms` by which [`OpenConnections`] has sorted this connection.
    sorted_ms: AtomicU64,
    /// Time origin that all connections share, so that their times are comparable.
    began: Instant,

    /// Set if the connection must close, and read by the connection task.
    eviction: OnceLock<Eviction>,
    /// Wakes the connection task, which registers again with every request. A `Notify` would cost
    /// 150 instructions each time.
    waker: AtomicWaker,
}

impl ConnectionActivity {
    pub fn record_request(&self, now: Instant) {
        let active = now.saturating_duration_since(self.began).as_millis();
        let active_ms = u64::try_from(active).unwrap_or(u64::MAX);
        self.active_ms.store(active_ms, Ordering::Relaxed);
    }

    /// Waits until the connection must close. Only the task of the connection may call this.
    pub async fn eviction(&self) -> Eviction {
        poll_fn(|context| {
            // Register before the check, so that a concurrent eviction is not missed.
            self.waker.register(context.waker());
            match self.eviction.get() {
                Some(reason) => Poll::Ready(*reason),
                None => Poll::Pending,
            }
        })
        .await
    }

    /// Signals the connection to close. The first reason counts.
    pub fn evict(&self, reason: Eviction) {
        self.eviction.get_or_init(|| reason);
        self.waker.wake();
    }
}

/// Connections that must still authenticate, by id, with the time at which they were accepted.
type Unauthenticated = BTreeMap<u64, (Instant, Arc<ConnectionActivity>)>;

/// The connections that can be evicted, in the order in which they are selected.
#[derive(Debug)]
pub struct OpenConnections {
    began: Instant,
    next_id: u64,

    unauthenticated: Unauthenticated,
    /// The unauthenticated connections of the inter-broker listener are separate, so that a flood
    /// on another listener does not evict them.
    protected_unauthenticated: Unauthenticated,
    /// Authenticated connections that are not protected, by `sorted_ms` and id. A request only
    /// updates `active_ms`, because moving the entry would need a lock. `take_longest_idle` moves
    /// outdated entries when it reaches them.
    by_activity: BTreeMap<(u64, u64), Arc<ConnectionActivity>>,

    /// Ids of the connections that [`Self::evict`] has selected and that are still open.
    evicted: BTreeSet<u64>,
}

impl Default for OpenConnections {
    fn default() -> Self {
        Self {
            began: Instant::now(),
            next_id: 0,
            unauthenticated: BTreeMap::new(),
            protected_unauthenticated: BTreeMap::new(),
            by_activity: BTreeMap::new(),
            evicted: BTreeSet::new(),
        }
    }
}

impl OpenConnections {
    /// Adds an unauthenticated connection.
    pub fn add(&mut self, is_protected: bool) -> Arc<ConnectionActivity> {
        self.next_id += 1;
        let activity = Arc::new(ConnectionActivity {
            id: self.next_id,
            is_protected,
            active_ms: AtomicU64::new(0),
            sorted_ms: AtomicU64::new(0),
            began: self.began,
            eviction: OnceLock::new(),
            waker: AtomicWaker::new(),
        });

        let unauthenticated = self.unauthenticated_of(&activity);
        unauthenticated.insert(activity.id, (Instant::now(), activity.clone()));
        activity
    }

    /// Returns the map that contains this connection until it has authenticated.
    fn unauthenticated_of(&mut self, activity: &ConnectionActivity) -> &mut Unauthenticated {
        if activity.is_protected {
            &mut self.protected_unauthenticated
        } else {
            &mut self.unauthenticated
        }
    }

    /// Records that a connection has authenticated. From now on, it is evicted only as the
    /// longest-idle one, and never if it is protected.
    pub fn record_login(&mut self, activity: &ConnectionActivity) {
        // The entry is missing if the login was recorded before, or if the connection is being
        // evicted.
        let Some((_, activity)) = self.unauthenticated_of(activity).remove(&activity.id) else {
            return;
        };

        if !activity.is_protected {
            // The login counts as activity. Otherwise the new connection would appear to be the
            // longest idle.
            activity.record_request(Instant::now());
            self.insert_by_activity(activity);
        }
    }

    fn insert_by_activity(&mut self, activity: Arc<ConnectionActivity>) {
        let active_ms = activity.active_ms.load(Ordering::Relaxed);
        activity.sorted_ms.store(active_ms, Ordering::Relaxed);
        self.by_activity.insert((active_ms, activity.id), activity);
    }

    pub fn remove(&mut self, activity: &ConnectionActivity) {
        let sorted_ms = activity.sorted_ms.load(Ordering::Relaxed);
        self.by_activity.remove(&(sorted_ms, activity.id));
        self.unauthenticated_of(activity).remove(&activity.id);
        self.evicted.remove(&activity.id);
    }

    /// Signals connections to close, until `count` are closing. Returns how many were not already
    /// closing.
    pub fn evict(&mut self, count: usize, connections_max: usize) -> usize {
        let logins_max = (connections_max / LOGINS_DIVISOR).max(LOGINS_MIN);
        let already_closing = self.evicted.len();

        while self.evicted.len() < count {
            let victim = self
                .take_unauthenticated(logins_max)
                .or_else(|| self.take_longest_idle());
            let Some(victim) = victim else { break };

            victim.evict(Eviction::TooManyConnections);
            self.evicted.insert(victim.id);
        }

        self.evicted.len() - already_closing
    }

    /// Removes the oldest connection from the larger of the two unauthenticated maps, so that a
    /// flood of connections evicts its own. Returns `None` if that connection is recent and its map
    /// has at most `logins_max` entries.
    fn take_unauthenticated(&mut self, logins_max: usize) -> Option<Arc<ConnectionActivity>> {
        let both = [
            &mut self.protected_unauthenticated,
            &mut self.unauthenticated,
        ];
        let larger = both
            .into_iter()
            .max_by_key(|connections| connections.len())?;
        let are_many = larger.len() > logins_max;

        let oldest = larger.first_entry()?;
        let (accepted_at, _) = oldest.get();
        if !are_many && accepted_at.elapsed() < RECENT_LOGIN {
            return None;
        }

        let (_, activity) = oldest.remove();
        Some(activity)
    }

    /// Removes the authenticated connection whose last request is the oldest.
    fn take_longest_idle(&mut self) -> Option<Arc<ConnectionActivity>> {
        // The limit ends the loop even if all connections send requests continuously.
        for _ in 0..self.by_activity.len() {
            let ((sorted_ms, _), activity) = self.by_activity.pop_first()?;
            if activity.active_ms.load(Ordering::Relaxed) <= sorted_ms {
                return Some(activity);
            }

            // The connection has sent a request since it was sorted, so its position was outdated.
            self.insert_by_activity(activity);
        }

        // Every entry was outdated and has been sorted again, so the first is the best candidate.
        self.by_activity.pop_first().map(|(_, activity)| activity)
    }
}
