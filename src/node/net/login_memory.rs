//! Memory limit for the connections of a listener that have not completed their TLS handshake or
//! SASL authentication.
//!
//! They do not count towards `queued.max.request.bytes`, so they never delay an authenticated
//! client. Above the limit, the oldest are closed. Each listener has its own limit, so clients
//! cannot interrupt the logins of other nodes.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

use super::connection_eviction::{ConnectionActivity, Eviction};

/// Estimated size of the task and the state of a connection.
const CONNECTION_BYTES: usize = 8 << 10;

/// The memory of the unauthenticated connections of one listener.
#[derive(Debug)]
pub struct LoginMemory {
    bytes_max: usize,
    holders: Mutex<Holders>,
}

#[derive(Debug, Default)]
struct Holders {
    /// Ids increase, so the first entry is the oldest.
    by_id: BTreeMap<u64, Holder>,
    next_id: u64,
    /// Total of all entries.
    bytes: usize,
}

/// An unauthenticated connection and the memory that it occupies.
#[derive(Debug)]
struct Holder {
    bytes: usize,
    activity: Arc<ConnectionActivity>,
}

/// The share of one connection. Released on drop.
pub struct LoginClaim {
    memory: Arc<LoginMemory>,
    id: u64,
    /// Memory that the connection occupies even while it buffers nothing.
    retained_bytes: usize,
}

impl LoginMemory {
    pub fn new(bytes_max: usize) -> Self {
        Self {
            bytes_max,
            holders: Mutex::default(),
        }
    }

    /// Starts to count a new connection. This may close older ones.
    pub fn claim(self: &Arc<Self>, activity: &Arc<ConnectionActivity>) -> LoginClaim {
        let holder = Holder {
            bytes: CONNECTION_BYTES,
            activity: activity.clone(),
        };

        let mut holders = self.holders.lock();
        let id = holders.next_id;
        holders.next_id += 1;
        holders.bytes += holder.bytes;
        holders.by_id.insert(id, holder);
        holders.evict_above(self.bytes_max);

        LoginClaim {
            memory: self.clone(),
            id,
            retained_bytes: CONNECTION_BYTES,
        }
    }
}

impl Holders {
    /// Closes the oldest connections until the others are within the limit. The last one stays,
    /// because `sasl.server.max.receive.size` may exceed the limit.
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
    /// Adds memory that the connection keeps until it has authenticated, such as the state of its
    /// TLS handshake.
    pub fn add_retained(&mut self, bytes: usize) {
        self.retained_bytes += bytes;
        self.set_buffered(0);
    }

    /// Records the size of the buffered requests and responses. This may close other connections,
    /// or this one.
    pub fn set_buffered(&self, buffered_bytes: usize) {
        let bytes = self.retained_bytes + buffered_bytes;
        let mut holders = self.memory.holders.lock();

        // A connection without an entry is already closing.
        let Some(holder) = holders.by_id.get_mut(&self.id) else {
            return;
        };

        let previous_bytes = std::mem::replace(&mut holder.bytes, bytes);
        holders.bytes = holders.bytes - previous_bytes + bytes;
        holders.evict_above(self.memory.bytes_max);
    }
}

impl Drop for LoginClaim {
    fn drop(&mut self) {
        let mut holders = self.memory.holders.lock();
        if let Some(holder) = holders.by_id.remove(&self.id) {
            holders.bytes -= holder.bytes;
        }
    }
}
