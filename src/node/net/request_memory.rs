//! Memory limit for the requests of all connections together: `queued.max.request.bytes`.
//!
//! A request counts with the bytes that have arrived, from the first read until its last part is
//! dropped. Apache Kafka counts the announced size, so a client can use up the limit by announcing
//! requests without sending them. While the limit is used up, connections with large requests are
//! not read.
//!
//! Counting partial requests could deadlock. With a limit of 100 MiB, two clients each send the
//! first 50 MiB of a larger request. No memory is free, so neither is read further, and neither
//! request ever completes and releases its memory. To prevent this, one request at a time may
//! exceed the limit.
//!
//! Unlike in Kafka, short requests are neither counted nor delayed: heartbeats and replica fetches
//! continue while large requests wait for memory, and a large produce request that waits for its
//! followers cannot block their fetches.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicUsize, Ordering};

use bytes::Bytes;
use ottla_base::per_core::CachePadded;
use tokio::sync::Notify;
use tracing::warn;

/// Requests up to this size are short.
pub const SHORT_REQUEST_BYTES: usize = 64 << 10;

/// The memory that is available for requests. Each large request takes a [`Claim`] from it.
#[derive(Debug)]
pub struct RequestMemory {
    bytes_max: i64,
    /// Negative while the limit is exceeded.
    free_bytes: CachePadded<AtomicI64>,
    /// Whether more than half of the limit is in use. It follows from `free_bytes`, but every read
    /// from a socket needs it, and this flag changes so rarely that it stays in the caches of all
    /// cores.
    is_scarce: AtomicBool,

    /// Whether a request currently exceeds the limit. Only one at a time may do so.
    is_exceeded: AtomicBool,
    /// Number of claims whose last attempt to grow has failed.
    waiting: AtomicUsize,
    freed: Notify,
}

/// Memory reserved for one request. Released on drop.
#[derive(Debug)]
pub struct Claim {
    memory: Arc<RequestMemory>,
    bytes: i64,
    /// Whether this is the one request that may exceed the limit.
    may_exceed: bool,
    /// Whether this claim counts in `RequestMemory::waiting`.
    is_waiting: bool,
}

impl RequestMemory {
    pub fn new(bytes_max: usize) -> Self {
        let bytes_max = i64::try_from(bytes_max).unwrap_or(i64::MAX);
        Self {
            bytes_max,
            free_bytes: CachePadded::new(AtomicI64::new(bytes_max)),
            is_scarce: AtomicBool::new(false),
            is_exceeded: AtomicBool::new(false),
            waiting: AtomicUsize::new(0),
            freed: Notify::new(),
        }
    }

    /// Returns whether more than half of the limit is in use.
    pub fn is_scarce(&self) -> bool {
        self.is_scarce.load(Ordering::Relaxed)
    }

    /// Returns whether a request waits for memory.
    pub fn is_needed(&self) -> bool {
        // `waiting` alone is not enough. A throttled connection does not retry its claim, so it
        // remains in that count after memory has become free.
        self.waiting.load(Ordering::Relaxed) > 0 && self.free_bytes.load(Ordering::Acquire) <= 0
    }

    /// Recomputes `is_scarce`. Concurrent calls can leave a wrong value until the next change. That
    /// is harmless, because the flag only tunes the size of reads and the copying of buffers.
    fn update_scarcity(&self) {
        let is_scarce = self.free_bytes.load(Ordering::Acquire) < self.bytes_max / 2;
        if is_scarce != self.is_scarce() {
            self.is_scarce.store(is_scarce, Ordering::Relaxed);
        }
    }

    /// Creates an empty claim for a request of which no data has arrived yet.
    pub fn claim(self: &Arc<Self>) -> Claim {
        Claim {
            memory: self.clone(),
            bytes: 0,
            may_exceed: false,
            is_waiting: false,
        }
    }
}

impl Claim {
    /// Raises the claim to `bytes`. Returns false while no memory is free.
    pub fn grow_to(&mut self, bytes: usize) -> bool {
        let has_grown = self.try_grow_to(bytes);
        self.set_waiting(!has_grown);
        has_grown
    }

    /// Returns whether the last attempt to grow has failed.
    pub fn is_waiting(&self) -> bool {
        self.is_waiting
    }

    fn set_waiting(&mut self, is_waiting: bool) {
        match (self.is_waiting, is_waiting) {
            (false, true) => self.memory.waiting.fetch_add(1, Ordering::Relaxed),
            (true, false) => self.memory.waiting.fetch_sub(1, Ordering::Relaxed),
            _ => return,
        };
        self.is_waiting = is_waiting;
    }

    fn try_grow_to(&mut self, bytes: usize) -> bool {
        let bytes = i64::try_from(bytes).unwrap_or(i64::MAX);
        let additional_bytes = bytes.saturating_sub(self.bytes);
        if additional_bytes <= 0 {
            return true;
        }

        let Some(free_before) = self.take(additional_bytes) else {
            return false;
        };
        self.bytes += additional_bytes;
        self.memory.update_scarcity();

        // Only the claim that takes the last free byte logs, so there is one warning per shortage.
        let has_used_up_memory = free_before > 0 && free_before <= additional_bytes;
        if has_used_up_memory {
            let bytes_max = self.memory.bytes_max;
            warn!(
                bytes_max,
                "queued.max.request.bytes reached; further large requests wait"
            );
        }
        true
    }

    /// Subtracts `bytes` from the free memory and returns its previous value, or `None` if the
    /// request must wait.
    ///
    /// The claim succeeds if any memory is free, even less than `bytes`. The bytes are already in
    /// the read buffer, so refusing them would save nothing.
    fn take(&mut self, bytes: i64) -> Option<i64> {
        let subtract = |free: i64| {
            let is_allowed = free > 0 || self.may_exceed;
            is_allowed.then_some(free.saturating_sub(bytes))
        };
        let updated =
            self.memory
                .free_bytes
                .try_update(Ordering::AcqRel, Ordering::Acquire, subtract);

        match updated {
            Ok(free_before) => Some(free_before),
            Err(_) => self.take_beyond_limit(bytes),
        }
    }

    /// Like [`Self::take`], when no memory is free. One request that already holds memory may
    /// exceed the limit, so that it can complete and release its memory.
    fn take_beyond_limit(&mut self, bytes: i64) -> Option<i64> {
        // A request that holds no memory is not part of a deadlock, and waits.
        if self.bytes == 0 {
            return None;
        }

        let memory = &self.memory;
        let is_another_exceeding = memory.is_exceeded.swap(true, Ordering::AcqRel);
        if is_another_exceeding {
            return None;
        }

        self.may_exceed = true;
        Some(memory.free_bytes.fetch_sub(bytes, Ordering::AcqRel))
    }

    /// Waits until [`Self::grow_to`] may succeed.
    pub async fn memory_available(&self) {
        loop {
            let mut freed = pin!(self.memory.freed.notified());
            // Register before the check, so that no notification is missed between the check and
            // the wait.
            freed.as_mut().enable();
            if self.has_capacity() {
                return;
            }
            freed.await;
        }
    }

    /// Returns whether [`Self::take`] would succeed now.
    fn has_capacity(&self) -> bool {
        let memory = &self.memory;
        memory.free_bytes.load(Ordering::Acquire) > 0
            || self.may_exceed
            || (self.bytes > 0 && !memory.is_exceeded.load(Ordering::Acquire))
    }

    /// Wraps the request so that its memory is released when its last part is dropped.
    pub fn hold(self, request: Bytes) -> Bytes {
        Bytes::from_owner(ClaimedRequest {
            request,
            _claim: self,
        })
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.set_waiting(false);
        let memory = &self.memory;

        let free_before = memory.free_bytes.fetch_add(self.bytes, Ordering::AcqRel);
        memory.update_scarcity();
        if self.may_exceed {
            memory.is_exceeded.store(false, Ordering::Release);
        }

        // A waiting request can continue if memory is free again, or if it may now exceed the
        // limit.
        let ends_shortage = free_before <= 0 && free_before.saturating_add(self.bytes) > 0;
        if ends_shortage || self.may_exceed {
            memory.freed.notify_waiters();
        }
    }
}

/// Owner of a request's bytes, which keeps the claim alive as long as a slice of them exists.
struct ClaimedRequest {
    request: Bytes,
    _claim: Claim,
}

impl AsRef<[u8]> for ClaimedRequest {
    fn as_ref(&self) -> &[u8] {
        &self.request
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    fn claim(memory: &Arc<RequestMemory>, bytes: usize) -> Option<Claim> {
        let mut claim = memory.claim();
        claim.grow_to(bytes).then_some(claim)
    }

    #[test]
    fn memory_is_reserved_up_to_the_limit() {
        let memory = Arc::new(RequestMemory::new(100));
        let first = claim(&memory, 60).unwrap();
        let second = claim(&memory, 60).unwrap();

        let mut third = memory.claim();
        assert!(!third.grow_to(1));
        assert!(third.memory_available().now_or_never().is_none());
        assert!(memory.is_needed());

        drop(first);
        assert!(!memory.is_needed());
        assert!(third.memory_available().now_or_never().is_some());
        assert!(third.grow_to(1));

        drop((second, third));
        assert_eq!(memory.free_bytes.load(Ordering::Acquire), 100);
    }

    #[test]
    fn one_incomplete_request_at_a_time_exceeds_the_limit() {
        let memory = Arc::new(RequestMemory::new(100));
        let mut first = claim(&memory, 60).unwrap();
        let mut second = claim(&memory, 60).unwrap();

        assert!(first.grow_to(80) && first.grow_to(1000));
        assert!(!second.grow_to(61));
        assert!(second.memory_available().now_or_never().is_none());

        drop(first);
        assert!(second.memory_available().now_or_never().is_some());
        assert!(second.grow_to(1000));

        drop(second);
        assert_eq!(memory.free_bytes.load(Ordering::Acquire), 100);
        assert!(!memory.is_exceeded.load(Ordering::Acquire));
    }

    #[tokio::test]
    async fn a_request_keeps_its_memory_until_its_last_part_is_dropped() {
        let memory = Arc::new(RequestMemory::new(10));
        let request = claim(&memory, 10)
            .unwrap()
            .hold(Bytes::from_static(b"0123456789"));
        let part = request.slice(3..5);
        drop(request);

        let waiting = tokio::spawn({
            let next = memory.claim();
            async move { next.memory_available().await }
        });
        tokio::task::yield_now().await;
        assert!(!waiting.is_finished() && part == b"34"[..]);

        drop(part);
        waiting.await.unwrap();
    }
}
