//! Pool of read buffers. A connection has a buffer only while it has bytes to read.
//!
//! Returning each buffer to the allocator would make it merge and split its free memory every time.
//! The pool keeps a limited amount of free buffers.

use std::sync::Arc;

use bytes::{Buf, BufMut, BytesMut};
use ottla_base::per_core::{PerCore, cores};
use parking_lot::Mutex;

use super::limits::NetLimits;
use super::request_memory::RequestMemory;
use super::unsent::UnsentResponses;

/// Size of a new buffer. It holds the default socket buffer (`socket.receive.buffer.bytes`), so one
/// read receives many small requests.
const BUFFER_BYTES: usize = 128 << 10;
/// Buffers that have grown for large requests are kept up to this size.
const BUFFER_BYTES_MAX: usize = 2 << 20;
/// Limit for the free buffers of a core.
const FREE_BYTES_MAX: usize = 4 << 20;
/// The free buffers of all cores take at most `queued.max.request.bytes` divided by this number.
/// With less memory, cores share them.
const REQUEST_MEMORY_DIVISOR: usize = 4;

/// The free buffers of a server, and the limits for what its connections keep in memory.
pub struct BufferPool {
    free: PerCore<Mutex<FreeList>>,
    /// Memory limit for all requests, if there is one.
    pub requests: Option<Arc<RequestMemory>>,
    pub unsent: Arc<UnsentResponses>,
}

#[derive(Default)]
struct FreeList {
    buffers: Vec<BytesMut>,
    /// Total capacity of `buffers`.
    bytes: usize,
}

/// Has one list of free buffers, so that a test does not depend on its core.
impl Default for BufferPool {
    fn default() -> Self {
        Self {
            free: PerCore::new(1, Mutex::default),
            requests: None,
            unsent: Arc::default(),
        }
    }
}

impl BufferPool {
    pub fn new(limits: &NetLimits) -> Self {
        let requests = limits.all_request_bytes_max.map(RequestMemory::new);
        Self {
            requests: requests.map(Arc::new),
            unsent: Arc::new(UnsentResponses::new(limits.all_unsent_bytes_max)),
            free: PerCore::new(free_list_count(limits), Mutex::default),
        }
    }

    /// Returns an empty buffer.
    pub fn take(&self) -> BytesMut {
        let mut free = self.free.local().lock();
        let Some(buffer) = free.buffers.pop() else {
            drop(free);
            return BytesMut::with_capacity(BUFFER_BYTES);
        };

        free.bytes -= buffer.capacity();
        buffer
    }

    /// Puts a buffer into the pool, or frees it if its size is unsuitable or the pool is full.
    ///
    /// Neither is possible while a frame (a received request) still refers to its memory. Only in
    /// that case, the buffer is returned to the caller.
    pub fn recycle(&self, mut buffer: BytesMut) -> Option<BytesMut> {
        let is_reclaimed = clear_and_reclaim(&mut buffer);
        if !is_reclaimed {
            return Some(buffer);
        }

        let capacity = buffer.capacity();
        let is_reusable = (BUFFER_BYTES..=BUFFER_BYTES_MAX).contains(&capacity);
        let mut free = self.free.local().lock();
        if is_reusable && free.bytes + capacity <= FREE_BYTES_MAX {
            free.bytes += capacity;
            free.buffers.push(buffer);
        }
        None
    }
}

/// Returns the number of free lists: one for each core, if the memory allows that many full lists.
/// The result can be 0, for which `PerCore` creates one list.
fn free_list_count(limits: &NetLimits) -> usize {
    let request_bytes_max = limits.all_request_bytes_max.unwrap_or(usize::MAX);
    let all_free_bytes_max = request_bytes_max / REQUEST_MEMORY_DIVISOR;
    cores().min(all_free_bytes_max / FREE_BYTES_MAX)
}

/// Empties the buffer, and extends it to its whole allocation again. Returns false if a frame that
/// was split off still shares the allocation.
fn clear_and_reclaim(buffer: &mut BytesMut) -> bool {
    buffer.clear();

    // `BytesMut` has no method that tells whether its allocation is shared. But only an unshared
    // buffer can reuse the space before its start. So ensure that there is one byte of such space,
    // and then request a capacity that needs this byte.
    if buffer.capacity() > 0 {
        buffer.put_u8(0);
        buffer.advance(1);
    }
    buffer.try_reclaim(buffer.capacity() + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn free_bytes(pool: &BufferPool) -> usize {
        pool.free.local().lock().bytes
    }

    #[test]
    fn buffers_are_reused_after_their_frames_are_dropped() {
        let pool = BufferPool::default();
        let mut buffer = pool.take();
        buffer.extend_from_slice(&[7; 1000]);
        let memory = buffer.as_ptr();

        drop(buffer.split_to(600));
        assert!(pool.recycle(buffer).is_none());
        assert_eq!(free_bytes(&pool), BUFFER_BYTES);

        let again = pool.take();
        assert_eq!(
            (again.as_ptr(), again.len(), again.capacity()),
            (memory, 0, BUFFER_BYTES)
        );
        assert_eq!(free_bytes(&pool), 0);
    }

    #[test]
    fn a_buffer_that_has_grown_is_counted_whole() {
        let pool = BufferPool::default();
        let mut buffer = BytesMut::zeroed(1 << 20);
        drop(buffer.split_to(800 << 10));
        assert!(pool.recycle(buffer).is_none());
        assert_eq!(free_bytes(&pool), 1 << 20);
    }

    #[test]
    fn a_buffer_with_a_frame_in_use_is_not_shared() {
        let pool = BufferPool::default();
        let mut buffer = pool.take();
        buffer.extend_from_slice(&[7; 1000]);
        let frame = buffer.split_to(600).freeze();

        let buffer = pool.recycle(buffer).unwrap();
        assert_eq!(free_bytes(&pool), 0);
        assert_eq!(frame, vec![7; 600]);

        drop(frame);
        assert!(pool.recycle(buffer).is_none());
        assert_eq!(free_bytes(&pool), BUFFER_BYTES);
    }

    #[test]
    fn the_pool_is_bounded() {
        let pool = BufferPool::default();
        let mut large = BytesMut::zeroed(BUFFER_BYTES_MAX + 1);
        drop(large.split_to(1000));
        assert!(pool.recycle(large).is_none());
        assert_eq!(free_bytes(&pool), 0);

        for _ in 0..100 {
            assert!(
                pool.recycle(BytesMut::with_capacity(BUFFER_BYTES))
                    .is_none()
            );
        }
        assert_eq!(free_bytes(&pool), FREE_BYTES_MAX);
    }
}
