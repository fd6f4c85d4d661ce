//! The limit for the number of HTTP connections.
//!
//! Each connection holds one of a fixed number of slots. If none is free, a new connection is not
//! refused. It *displaces* (closes) another connection, which is selected in this order:
//!
//! 1. It belongs to the network with the most connections, so a client can only displace itself and
//!    clients with more connections. A network is an IPv4 address or an IPv6 /64 prefix.
//! 2. It has no running request, if possible, because many clients can share an address.
//! 3. It is the least recently used one.
//!
//! The web console limits the requests of its users by a memory budget instead (decision 44). While
//! such a request runs, its connection is *exempt*: it does not count and is not displaced. A
//! connection with a streaming response stays exempt until it is closed.
//!
//! Large metrics pages have a second, smaller set of slots with the same rules, which bounds the
//! memory of unsent pages.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};
use std::future::pending;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::sleep;

/// Limit for the large metrics pages that wait for their clients.
const LARGE_PAGES_MAX: usize = 4;
/// Size from which a page is large.
const LARGE_PAGE_BYTES: usize = 1 << 20;

/// The connections of all listeners that serve the same endpoints.
pub struct Connections {
    open: Arc<Slots>,
    large_pages: Arc<Slots>,
}

/// A fixed number of slots, each held by a connection. If none is free, a holder is displaced.
struct Slots {
    count_max: usize,
    holders: Mutex<Holders>,
    /// Notified when a slot becomes free.
    changed: Notify,
}

/// The connections that hold a slot, by slot id.
#[derive(Default)]
struct Holders {
    by_id: BTreeMap<u64, Holder>,
    /// Counter for the ids of slots and for the order of their use.
    last_number: u64,
}

/// The connection that holds a slot.
struct Holder {
    network: IpAddr,
    /// Position in the order of use, lowest first.
    last_use: u64,
    is_exempt: bool,
    /// Number of [`Running`] guards.
    running: usize,
    /// Whether the connection was displaced, and has not released the slot yet.
    is_closing: bool,
    /// Tells the task of the connection to close it.
    close: Arc<Notify>,
}

/// A taken slot. Dropping it frees the slot.
struct Slot {
    slots: Arc<Slots>,
    id: u64,
}

/// An open connection. Dropping it removes it from the list.
pub struct Connection {
    slot: Slot,
    large_pages: Arc<Slots>,
    close: Arc<Notify>,
    has_sent_request: AtomicBool,
    /// For a streaming response, its account in the console's budget. It is only kept, so that the
    /// stream stays charged until the connection is closed.
    stream: Mutex<Option<Box<dyn Send>>>,
}

impl Connections {
    pub fn new(count_max: usize) -> Self {
        Self {
            open: Slots::new(count_max),
            large_pages: Slots::new(LARGE_PAGES_MAX),
        }
    }

    /// Adds a connection. At the limit, waits until a displaced one is closed.
    pub async fn admit(&self, network: IpAddr) -> Connection {
        let close = Arc::new(Notify::new());
        let slot = self.open.take(network, &close).await;

        Connection {
            slot,
            large_pages: self.large_pages.clone(),
            close,
            has_sent_request: AtomicBool::new(false),
            stream: Mutex::default(),
        }
    }
}

impl Slots {
    fn new(count_max: usize) -> Arc<Self> {
        Arc::new(Self {
            count_max,
            holders: Mutex::default(),
            changed: Notify::new(),
        })
    }

    /// Takes a slot. If none is free, waits until a displaced connection has released one.
    async fn take(self: &Arc<Self>, network: IpAddr, close: &Arc<Notify>) -> Slot {
        loop {
            // Created before the attempt, so that a slot that is freed in between is not missed.
            let changed = self.changed.notified();
            if let Some(id) = self.try_take(network, close) {
                let slots = self.clone();
                return Slot { slots, id };
            }

            changed.await;
        }
    }

    /// Returns the id of a new slot. If none is free, displaces a connection and returns `None`.
    fn try_take(&self, network: IpAddr, close: &Arc<Notify>) -> Option<u64> {
        let mut holders = self.holders.lock();
        if holders.counted().count() >= self.count_max {
            holders.displace();
            return None;
        }

        let id = holders.next_number();
        let holder = Holder {
            network,
            last_use: id,
            is_exempt: false,
            running: 0,
            is_closing: false,
            close: close.clone(),
        };
        holders.by_id.insert(id, holder);

        Some(id)
    }
}

impl Holder {
    /// Returns whether the connection counts towards the limit. A displaced one counts until it is
    /// closed, even if it has become exempt meanwhile.
    fn is_counted(&self) -> bool {
        !self.is_exempt || self.is_closing
    }
}

impl Holders {
    fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    fn counted(&self) -> impl Iterator<Item = &Holder> {
        self.by_id.values().filter(|holder| holder.is_counted())
    }

    /// Selects one connection, and signals its task to close it. Does nothing while an earlier one
    /// is still closing. The new connections that wait call this again when that slot is released.
    fn displace(&mut self) {
        if self.by_id.values().any(|holder| holder.is_closing) {
            return;
        }

        let mut counts: HashMap<IpAddr, usize> = HashMap::new();
        for holder in self.counted() {
            *counts.entry(holder.network).or_default() += 1;
        }

        // The lowest rank is closed: the largest network, then no running request, then the oldest
        // use.
        let rank = |holder: &Holder| {
            let network_count = counts.get(&holder.network).copied();
            (Reverse(network_count), holder.running > 0, holder.last_use)
        };
        let displaced = self
            .by_id
            .values_mut()
            .filter(|holder| holder.is_counted())
            .min_by_key(|holder| rank(holder));

        if let Some(holder) = displaced {
            holder.is_closing = true;
            holder.close.notify_one();
        }
    }
}

impl Slot {
    fn update(&self, change: impl FnOnce(&mut Holder)) {
        let mut holders = self.slots.holders.lock();
        if let Some(holder) = holders.by_id.get_mut(&self.id) {
            change(holder);
        }
    }

    /// Like [`Self::update`], and also makes the holder the most recently used one.
    fn update_and_mark_used(&self, change: impl FnOnce(&mut Holder)) {
        let mut holders = self.slots.holders.lock();
        let last_use = holders.next_number();
        if let Some(holder) = holders.by_id.get_mut(&self.id) {
            holder.last_use = last_use;
            change(holder);
        }
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.slots.holders.lock().by_id.remove(&self.id);
        self.slots.changed.notify_waiters();
    }
}

impl Connection {
    /// Records that the headers of a request have arrived. Behind a proxy, `network` is that of the
    /// proxy's client.
    pub fn record_request(&self, network: IpAddr) {
        self.has_sent_request.store(true, Ordering::Relaxed);
        self.slot.update_and_mark_used(|holder| {
            holder.network = network;
            holder.is_exempt = false;
        });
    }

    /// Marks a request as running until the guard is dropped. Its body must have arrived, because a
    /// client can delay that at no cost.
    pub fn start_request(self: &Arc<Self>) -> Running {
        self.slot.update(|holder| holder.running += 1);
        Running(self.clone())
    }

    /// Exempts the connection from the limit until the guard is dropped, for a request that the
    /// budget has admitted.
    pub fn exempt(&self) -> Exemption<'_> {
        self.slot.update(|holder| holder.is_exempt = true);
        Exemption(self)
    }

    /// Makes the current exemption last until the connection is closed. The `account`, which
    /// charges the stream to the console's budget, is kept just as long.
    pub fn start_stream(&self, account: impl Send + 'static) {
        *self.stream.lock() = Some(Box::new(account));
    }

    pub fn is_streaming(&self) -> bool {
        self.stream.lock().is_some()
    }

    /// Returns the body for a metrics page. The scrape counts as running until the body is dropped,
    /// after it is sent.
    ///
    /// The size of a page grows with the number of partitions, so a large one also needs a slot.
    pub async fn hold_page(self: &Arc<Self>, network: IpAddr, page: String) -> Bytes {
        let slot = if page.len() >= LARGE_PAGE_BYTES {
            Some(self.large_pages.take(network, &self.close).await)
        } else {
            None
        };
        let running = self.start_request();

        Bytes::from_owner(HeldPage {
            page,
            _running: running,
            _slot: slot,
        })
    }

    /// Completes when the connection must be closed in favour of a new one.
    pub async fn displaced(&self) {
        self.close.notified().await;
    }

    /// Completes after `limit` if no request has arrived by then. Otherwise, never completes.
    pub async fn idle_for(&self, limit: Duration) {
        sleep(limit).await;
        if self.has_sent_request.load(Ordering::Relaxed) {
            pending().await
        }
    }
}

/// A metrics page, with the guards that last until it is sent.
struct HeldPage {
    page: String,
    _running: Running,
    _slot: Option<Slot>,
}

impl AsRef<[u8]> for HeldPage {
    fn as_ref(&self) -> &[u8] {
        self.page.as_bytes()
    }
}

/// Guard of [`Connection::start_request`].
pub struct Running(Arc<Connection>);

impl Drop for Running {
    fn drop(&mut self) {
        self.0.slot.update(|holder| holder.running -= 1);
    }
}

/// Guard of [`Connection::exempt`].
pub struct Exemption<'a>(&'a Connection);

impl Drop for Exemption<'_> {
    fn drop(&mut self) {
        let Self(connection) = self;
        // A connection with a streaming response stays exempt.
        if !connection.is_streaming() {
            connection
                .slot
                .update_and_mark_used(|holder| holder.is_exempt = false);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    fn network(number: u8) -> IpAddr {
        [10, 0, 0, number].into()
    }

    fn is_displaced(connection: &Connection) -> bool {
        connection.displaced().now_or_never().is_some()
    }

    #[test]
    fn the_network_with_most_connections_loses_its_least_recently_used_one() {
        let connections = Connections::new(3);
        let admit = |number| connections.admit(network(number)).now_or_never();
        let [other, first, second] = [1, 2, 2].map(|number| admit(number).unwrap());
        first.record_request(network(2));

        assert!(admit(3).is_none());
        assert_eq!(
            [&other, &first, &second].map(is_displaced),
            [false, false, true]
        );

        assert!(admit(3).is_none());
        assert!(!is_displaced(&first), "one is closed at a time");

        drop(second);
        assert!(admit(3).is_some());
    }

    #[test]
    fn empty_connections_displace_no_running_request_of_their_network() {
        let connections = Connections::new(3);
        let admit = || connections.admit(network(1)).now_or_never().map(Arc::new);
        let [login, scrape, mut empty] = [(); 3].map(|()| admit().unwrap());
        let _running = login.start_request();
        let page = scrape
            .hold_page(network(1), "page".to_owned())
            .now_or_never();

        for _ in 0..10 {
            assert!(admit().is_none() && is_displaced(&empty));
            drop(empty);
            empty = admit().unwrap();
        }

        drop(page);
        assert!(admit().is_none() && is_displaced(&scrape) && !is_displaced(&login));
    }

    #[test]
    fn a_request_of_the_budget_does_not_count() {
        let connections = Connections::new(1);
        let admit = || connections.admit(network(1)).now_or_never();
        let first = admit().unwrap();

        let exemption = first.exempt();
        assert!(admit().is_some() && !is_displaced(&first));

        drop(exemption);
        assert!(admit().is_none() && is_displaced(&first));
    }

    #[test]
    fn unread_pages_of_metrics_displace_each_other() {
        let connections = Connections::new(64);
        let scrape = |number| {
            let connection = Arc::new(connections.admit(network(number)).now_or_never().unwrap());
            let page = connection.hold_page(network(number), "x".repeat(LARGE_PAGE_BYTES));
            let page = page.now_or_never();
            (connection, page)
        };

        let scrapes = [1, 2, 2, 2, 2].map(scrape);
        let displaced = scrapes
            .each_ref()
            .map(|(connection, _)| is_displaced(connection));
        assert_eq!(displaced, [false, true, false, false, false]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_connection_without_a_request_is_silent() {
        const LIMIT: Duration = Duration::from_secs(2);
        let connections = Connections::new(2);
        let silent = connections.admit(network(1)).await;
        let active = connections.admit(network(1)).await;
        active.record_request(network(1));

        tokio::select! {
            () = silent.idle_for(LIMIT) => {}
            () = active.idle_for(LIMIT) => panic!("it has sent a request"),
        }
    }
}
