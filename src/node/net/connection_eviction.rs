//! Open connections with their last activity, to select those to close when `max.connections` is exceeded.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::Poll;

use futures::task::AtomicWaker;
use tokio::time::Instant;

/// State that a connection shares with the connection limits.
#[derive(Debug)]
pub struct ConnectionActivity {
    id: u64,
    /// Connections on the inter-broker listener are never closed.
    is_protected: bool,
    /// Time of the last request, in milliseconds since `began`.
    active_ms: AtomicU64,
    /// Value of `active_ms` by which [`OpenConnections`] has sorted this connection.
    sorted_ms: AtomicU64,
    began: Instant,
    /// The connection must close. Set once, and read by the connection task.
    has_to_leave: AtomicBool,
    /// Registered with every request. A `Notify` would cost 150 instructions each time.
    connection: AtomicWaker,
}

impl ConnectionActivity {
    pub fn record_request(&self, now: Instant) {
        let active = now.saturating_duration_since(self.began).as_millis();
        let active_ms = u64::try_from(active).unwrap_or(u64::MAX);
        self.active_ms.store(active_ms, Ordering::Relaxed);
    }

    /// Waits until the connection must close. Only the task of the connection may call this.
    pub async fn eviction(&self) {
        poll_fn(|context| {
            self.connection.register(context.waker());
            if self.has_to_leave.load(Ordering::Acquire) {
                self.has_to_leave.store(false, Ordering::Relaxed);
                Poll::Ready(())
            } else {
                Poll::Pending
            }
        })
        .await;
    }

    /// Signals the connection to close.
    pub fn evict(&self) {
        self.has_to_leave.store(true, Ordering::Release);
        self.connection.wake();
    }
}

#[derive(Debug)]
pub struct OpenConnections {
    began: Instant,
    next_id: u64,
    /// Connections that may be closed, by `sorted_ms` and id. Requests do not update this order, because that would need a lock.
    by_activity: BTreeMap<(u64, u64), Arc<ConnectionActivity>>,
    /// Number of connections that [`Self::evict_longest_idle`] has selected and that are still open.
    evicted: usize,
}

impl Default for OpenConnections {
    fn default() -> Self {
        Self {
            began: Instant::now(),
            next_id: 0,
            by_activity: BTreeMap::new(),
            evicted: 0,
        }
    }
}

impl OpenConnections {
    pub fn add(&mut self, is_protected: bool) -> Arc<ConnectionActivity> {
        self.next_id += 1;
        let activity = Arc::new(ConnectionActivity {
            id: self.next_id,
            is_protected,
            active_ms: AtomicU64::new(0),
            sorted_ms: AtomicU64::new(0),
            began: self.began,
            has_to_leave: AtomicBool::new(false),
            connection: AtomicWaker::new(),
        });
        activity.record_request(Instant::now());
        if !is_protected {
            self.insert(activity.clone());
        }
        activity
    }

    fn insert(&mut self, activity: Arc<ConnectionActivity>) {
        let active_ms = activity.active_ms.load(Ordering::Relaxed);
        activity.sorted_ms.store(active_ms, Ordering::Relaxed);
        self.by_activity.insert((active_ms, activity.id), activity);
    }

    pub fn remove(&mut self, activity: &ConnectionActivity) {
        let key = (activity.sorted_ms.load(Ordering::Relaxed), activity.id);
        if !activity.is_protected && self.by_activity.remove(&key).is_none() {
            self.evicted -= 1;
        }
    }

    /// Signals the longest-idle connections to close, until `count` are closing. Returns how many were not already closing.
    pub fn evict_longest_idle(&mut self, count: usize) -> usize {
        // The limit ends the loop even if all connections send requests continuously.
        let (before, mut updates_left) = (self.evicted, self.by_activity.len());
        while self.evicted < count
            && let Some(((sorted_ms, _), activity)) = self.by_activity.pop_first()
        {
            if updates_left > 0 && activity.active_ms.load(Ordering::Relaxed) > sorted_ms {
                updates_left -= 1;
                self.insert(activity);
            } else {
                activity.evict();
                self.evicted += 1;
            }
        }
        self.evicted - before
    }
}
