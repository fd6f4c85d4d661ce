//! Memory limit for the bytes that connections have sent before they are authenticated.
//!
//! These bytes do not count towards `queued.max.request.bytes`, so they never delay an authenticated client. Above the
//! limit, the connections that have held memory longest are closed.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

use super::connection_eviction::{ConnectionActivity, Eviction};

/// Connections with fewer bytes are not counted. A usual TLS handshake or SASL token is smaller, so any number of
/// clients can authenticate at once.
pub const UNCOUNTED_LOGIN_BYTES: usize = 16 << 10;

#[derive(Debug)]
pub struct LoginMemory {
    bytes_max: usize,
    holders: Mutex<Holders>,
}

#[derive(Debug, Default)]
struct Holders {
    /// Ids increase, so the first entry has held memory longest.
    by_id: BTreeMap<u64, Holder>,
    next_id: u64,
    bytes: usize,
}

#[derive(Debug)]
struct Holder {
    bytes: usize,
    activity: Arc<ConnectionActivity>,
}

/// The share of one connection. Released on drop.
pub struct LoginClaim {
    memory: Arc<LoginMemory>,
    activity: Arc<ConnectionActivity>,
    id: Option<u64>,
}

impl LoginMemory {
    pub fn new(bytes_max: usize) -> Self {
        Self {
            bytes_max,
            holders: Mutex::default(),
        }
    }

    pub fn claim(self: &Arc<Self>, activity: &Arc<ConnectionActivity>) -> LoginClaim {
        LoginClaim {
            memory: self.clone(),
            activity: activity.clone(),
            id: None,
        }
    }
}

impl Holders {
    fn remove(&mut self, id: u64) {
        if let Some(holder) = self.by_id.remove(&id) {
            self.bytes -= holder.bytes;
        }
    }

    /// The last holder stays, because `sasl.server.max.receive.size` may exceed the limit.
    fn evict_above(&mut self, bytes_max: usize) {
        while self.bytes > bytes_max
            && self.by_id.len() > 1
            && let Some((_, oldest)) = self.by_id.pop_first()
        {
            self.bytes -= oldest.bytes;
            oldest.activity.evict(Eviction::LoginMemory);
        }
    }
}

impl LoginClaim {
    /// Records that the connection holds `bytes`. This may close other connections, or this one.
    pub fn set(&mut self, bytes: usize) {
        if bytes <= UNCOUNTED_LOGIN_BYTES {
            return self.release();
        }

        let mut holders = self.memory.holders.lock();
        let id = *self.id.get_or_insert_with(|| {
            holders.next_id += 1;
            holders.next_id
        });
        let activity = self.activity.clone();
        holders.remove(id);
        holders.by_id.insert(id, Holder { bytes, activity });
        holders.bytes += bytes;

        holders.evict_above(self.memory.bytes_max);
    }

    fn release(&mut self) {
        if let Some(id) = self.id.take() {
            self.memory.holders.lock().remove(id);
        }
    }
}

impl Drop for LoginClaim {
    fn drop(&mut self) {
        self.release();
    }
}
