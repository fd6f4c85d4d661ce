//! Counters of the requests that a group of [`Peer`](super::Peer)s sends.

use parking_lot::Mutex;

/// Totals since the start. The sizes include the headers, but not TLS.
#[derive(Clone, Copy, Debug, Default)]
pub struct Traffic {
    pub requests: usize,
    pub responses: usize,
    pub sent_bytes: usize,
    pub received_bytes: usize,
}

/// The totals that several clients share.
#[derive(Default)]
pub struct TrafficCounters(Mutex<Traffic>);

impl TrafficCounters {
    pub fn read(&self) -> Traffic {
        *self.0.lock()
    }

    pub(super) fn sent(&self, bytes: usize) {
        let mut traffic = self.0.lock();
        traffic.requests += 1;
        traffic.sent_bytes += bytes;
    }

    pub(super) fn received(&self, bytes: usize) {
        let mut traffic = self.0.lock();
        traffic.responses += 1;
        traffic.received_bytes += bytes;
    }
}
