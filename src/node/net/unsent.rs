//! Memory limit for unsent responses, shared by all connections.
//!
//! A connection is counted only while its socket buffer is full, so clients that read their
//! responses cause no overhead. File ranges for `sendfile` use no memory and are not counted. Above
//! half of the limit, connections with unsent responses process no further requests. Above the
//! limit, connections are closed, starting with the one whose responses have waited longest.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use tokio::time::Instant;

use super::connection_eviction::{ConnectionActivity, Eviction};
use super::disconnect_log::DisconnectLog;

/// Connections with fewer unsent bytes are not counted.
const COUNTED_BYTES_MIN: usize = 64 << 10;

/// The unsent responses of all connections.
pub struct UnsentResponses {
    bytes_max: usize,
    backlogs: Mutex<Backlogs>,
    /// Whether the backlogs exceed half of the limit. Connections read this without the lock.
    is_half_full: AtomicBool,
    disconnect_log: DisconnectLog,
}

#[derive(Default)]
struct Backlogs {
    by_id: BTreeMap<u64, Backlog>,
    next_id: u64,
    /// Total unsent bytes, excluding connections that are being closed.
    bytes: usize,
}

/// The unsent responses of a connection whose socket buffer is full.
struct Backlog {
    /// Unsent bytes in memory.
    bytes: usize,
    /// Start of the current wait. The backlog with the earliest time is closed first.
    since: Instant,
    /// The part of the bytes queued at `since` that is still unsent, including file ranges. When it
    /// reaches 0, a new wait starts.
    old_bytes: usize,
    /// The connection was evicted, and no longer counts in `Backlogs::bytes`.
    is_closing: bool,
    activity: Arc<ConnectionActivity>,
}

impl Backlogs {
    fn allocate_id(&mut self) -> u64 {
        self.next_id += 1;
        self.next_id
    }

    /// Closes the connections that have waited longest, until the others are within `bytes_max`.
    /// Returns their number.
    fn evict_above(&mut self, bytes_max: usize) -> usize {
        let mut closed = 0;
        while self.bytes > bytes_max {
            let open = self
                .by_id
                .values_mut()
                .filter(|backlog| !backlog.is_closing);
            let Some(longest) = open.min_by_key(|backlog| backlog.since) else {
                break;
            };

            longest.is_closing = true;
            longest.activity.evict(Eviction::UnreadResponses);
            self.bytes -= longest.bytes;
            closed += 1;
        }
        closed
    }
}

impl Backlog {
    /// Starts a wait for `queued_bytes`. No memory is counted yet.
    fn new(queued_bytes: usize, activity: Arc<ConnectionActivity>) -> Self {
        Self {
            bytes: 0,
            since: Instant::now(),
            old_bytes: queued_bytes,
            is_closing: false,
            activity,
        }
    }

    /// Records a write. Once the oldest bytes are sent, the wait starts again for the remaining
    /// ones. A client that keeps reading is therefore not the first to be closed.
    fn record_write(&mut self, sent_bytes: usize, unsent_bytes: usize) {
        self.old_bytes = self.old_bytes.saturating_sub(sent_bytes);
        if self.old_bytes == 0 {
            self.since = Instant::now();
            self.old_bytes = unsent_bytes;
        }
    }
}

impl Default for UnsentResponses {
    fn default() -> Self {
        Self::new(usize::MAX)
    }
}

impl UnsentResponses {
    pub fn new(bytes_max: usize) -> Self {
        Self {
            bytes_max,
            backlogs: Mutex::default(),
            is_half_full: AtomicBool::new(false),
            disconnect_log: DisconnectLog::default(),
        }
    }

    /// Closes connections if the limit is exceeded, and updates `is_half_full`.
    fn enforce_limit(&self, backlogs: &mut Backlogs) {
        let closed = backlogs.evict_above(self.bytes_max);

        let is_half_full = backlogs.bytes > self.bytes_max / 2;
        self.is_half_full.store(is_half_full, Ordering::Relaxed);

        if closed > 0
            && let Some(held_back) = self.disconnect_log.admit()
        {
            let bytes_max = self.bytes_max;
            tracing::warn!(
                closed,
                bytes_max,
                held_back,
                "clients do not read their responses: closed the connections that have waited \
                 longest"
            );
        }
    }
}

/// The unsent responses of one connection.
pub struct Unsent {
    all: Arc<UnsentResponses>,
    /// Key of this connection's backlog, while it has one.
    id: Option<u64>,
}

impl Unsent {
    pub fn new(all: Arc<UnsentResponses>) -> Self {
        Self { all, id: None }
    }

    pub fn is_counted(&self) -> bool {
        self.id.is_some()
    }

    /// Whether the connection has to send its responses before it starts further requests.
    pub fn must_drain(&self) -> bool {
        self.id.is_some() && self.all.is_half_full.load(Ordering::Relaxed)
    }

    /// Records that the socket accepted `sent_bytes`. `unsent_bytes` remain, of which
    /// `memory_bytes` use memory.
    pub fn update(
        &mut self,
        sent_bytes: usize,
        unsent_bytes: usize,
        memory_bytes: usize,
        activity: &Arc<ConnectionActivity>,
    ) {
        if memory_bytes < COUNTED_BYTES_MIN {
            self.clear();
            return;
        }

        let mut backlogs = self.all.backlogs.lock();
        let id = match self.id {
            Some(id) => id,
            None => backlogs.allocate_id(),
        };
        self.id = Some(id);

        // A new backlog starts with the bytes that were queued before this write.
        let backlog = backlogs
            .by_id
            .entry(id)
            .or_insert_with(|| Backlog::new(sent_bytes + unsent_bytes, activity.clone()));

        // An evicted connection may write once more before it closes. Its bytes must not be counted
        // again.
        if backlog.is_closing {
            return;
        }
        backlog.record_write(sent_bytes, unsent_bytes);

        let previous_bytes = std::mem::replace(&mut backlog.bytes, memory_bytes);
        backlogs.bytes = backlogs.bytes - previous_bytes + memory_bytes;
        self.all.enforce_limit(&mut backlogs);
    }

    /// Stops counting this connection.
    fn clear(&mut self) {
        let Some(id) = self.id.take() else { return };

        // The bytes of a closing connection were subtracted when it was evicted.
        let mut backlogs = self.all.backlogs.lock();
        if let Some(backlog) = backlogs.by_id.remove(&id)
            && !backlog.is_closing
        {
            backlogs.bytes -= backlog.bytes;
        }

        // The total has not grown, so this only updates `is_half_full`.
        self.all.enforce_limit(&mut backlogs);
    }
}

impl Drop for Unsent {
    fn drop(&mut self) {
        self.clear();
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures::FutureExt;
    use tokio::time::advance;

    use super::*;
    use crate::connection_eviction::OpenConnections;

    const MIB: usize = 1 << 20;

    #[tokio::test(start_paused = true)]
    async fn the_connection_whose_responses_wait_longest_is_closed() {
        let all = Arc::new(UnsentResponses::new(10 * MIB));
        let mut connections = OpenConnections::default();
        let [mut reading, mut stuck, mut late] =
            [(); 3].map(|()| (Unsent::new(all.clone()), connections.add(false)));
        let update = |(unsent, activity): &mut (Unsent, Arc<ConnectionActivity>), sent, left| {
            unsent.update(sent, left, left, activity)
        };

        update(&mut reading, 0, 4 * MIB);
        advance(Duration::from_secs(1)).await;
        update(&mut stuck, 0, 4 * MIB);
        assert!(reading.0.must_drain() && stuck.0.must_drain() && !late.0.must_drain());

        advance(Duration::from_secs(1)).await;
        // The socket has accepted all previously unsent bytes, and the same amount has been queued
        // again.
        update(&mut reading, 4 * MIB, 4 * MIB);
        update(&mut late, 0, 4 * MIB);

        let is_closed =
            |(_, activity): &(Unsent, Arc<ConnectionActivity>)| activity.eviction().now_or_never();
        assert_eq!(
            [&reading, &stuck, &late].map(is_closed),
            [None, Some(Eviction::UnreadResponses), None]
        );
        assert_eq!(all.backlogs.lock().bytes, 8 * MIB);

        drop((reading, stuck));
        assert!(!late.0.must_drain());

        update(&mut late, 4 * MIB, 0);
        let backlogs = all.backlogs.lock();
        assert!(!late.0.is_counted() && backlogs.by_id.is_empty() && backlogs.bytes == 0);
    }
}
