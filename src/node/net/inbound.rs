//! Splits the received bytes into frames: a 4-byte size and the request.
//!
//! The buffer grows with the received bytes, not with the announced size, so a client that
//! announces 100 MiB and sends 1 KiB occupies 1 KiB.
//!
//! A frame is normally a slice of the buffer, and keeps the whole buffer allocated until the
//! request is dropped. Bytes are copied in these cases:
//!
//! - An incomplete frame has reached the end of the buffer.
//! - The frame has at most `COPIED_FRAME_BYTES_MAX`. A Fetch request would otherwise retain a
//!   buffer during its long poll.
//! - The client has not authenticated, or request memory is scarce. The copy keeps the allocated
//!   memory close to the amount that is counted towards the limit.
//!
//! *Request memory* is the budget `queued.max.request.bytes`, which all connections share. It is
//! *scarce* while more than half is in use. A *claim* is the share of one request; requests up to
//! `SHORT_REQUEST_BYTES` need none. Clients that have not completed their *login* (the SASL
//! authentication) use a separate budget.

use std::sync::Arc;

use bytes::{Buf, Bytes, BytesMut};
use thiserror::Error;

use super::buffers::BufferPool;
use super::request_memory::{Claim, RequestMemory, SHORT_REQUEST_BYTES};

/// Minimum space for a read.
const READ_BYTES: usize = 16 << 10;
/// Space for a read if moving a partial frame within the buffer is enough to get it. One system
/// call then receives many requests, and their responses are sent together.
const PREFERRED_READ_BYTES: usize = 64 << 10;
/// Space reserved for a partial frame before its bytes arrive. Pages that are not written occupy no
/// memory.
const RESERVE_AHEAD_BYTES: usize = 256 << 10;
/// Length of the size field that precedes each frame.
const SIZE_BYTES: usize = 4;
/// Frames up to this size are copied out of the buffer.
const COPIED_FRAME_BYTES_MAX: usize = 2 << 10;

/// Reason why the size field of a frame is rejected.
#[derive(Debug, Error, PartialEq, Eq)]
pub enum FrameError {
    #[error(
        "request of {size} bytes exceeds the limit of {max} bytes (socket.request.max.bytes; \
         before authentication sasl.server.max.receive.size)"
    )]
    TooLarge { size: i64, max: usize },
    #[error("invalid request size {0}")]
    Negative(i32),
    #[error("TLS client on a listener without TLS (check security.protocol of the client)")]
    Tls,
    #[error(
        "HTTP request on a Kafka listener; web console and metrics are served at \
         ottla.console.listeners"
    )]
    Http,
}

/// Received bytes that do not belong to a started request yet.
pub struct Inbound {
    /// Receive buffer. Holds pool memory only while it contains data or a read is in progress.
    buffer: BytesMut,
    pool: Arc<BufferPool>,
    request_bytes_max: usize,
    /// Memory reserved for the partial frame, if `queued.max.request.bytes` limits it and the frame
    /// is not short.
    claim: Option<Claim>,
    /// Frames before the authentication have a memory limit of their own, and need no claim.
    is_authenticated: bool,
}

impl Inbound {
    pub fn new(pool: Arc<BufferPool>, request_bytes_max: usize) -> Self {
        Self {
            buffer: BytesMut::new(),
            pool,
            request_bytes_max,
            claim: None,
            is_authenticated: true,
        }
    }

    /// Like [`Self::new`], for a client that must still authenticate.
    pub fn before_login(pool: Arc<BufferPool>, login_bytes_max: usize) -> Self {
        Self {
            is_authenticated: false,
            ..Self::new(pool, login_bytes_max)
        }
    }

    /// Switches to the limits for authenticated clients.
    pub fn record_login(&mut self, request_bytes_max: usize) {
        self.is_authenticated = true;
        self.request_bytes_max = request_bytes_max;
    }

    /// Exchanges a read buffer that holds only a few bytes for one of their size. Returns the size
    /// of the buffer.
    pub fn shrink(&mut self) -> usize {
        if self.buffer.len() <= READ_BYTES {
            self.shrink_to_fit();
        }
        self.buffer.capacity()
    }

    /// Moves the buffered bytes to a new allocation of exactly their size.
    fn shrink_to_fit(&mut self) {
        self.buffer = BytesMut::from(&self.buffer[..]);
    }

    /// Returns whether any received bytes remain, of complete frames or of a partial one.
    pub fn has_buffered_bytes(&self) -> bool {
        !self.buffer.is_empty()
    }

    /// Returns the next complete frame without its size, or `None` if it is incomplete or there is
    /// no memory for it.
    pub fn next_frame(&mut self) -> Result<Option<Bytes>, FrameError> {
        let Some(size) = self.announced_size()? else {
            return Ok(None);
        };

        // The claim comes first, because the bytes of an incomplete frame count as well.
        self.claim_received_bytes(size);
        if self.lacks_memory() || self.buffer.len() < SIZE_BYTES + size {
            return Ok(None);
        }

        self.buffer.advance(SIZE_BYTES);
        let frame = if !self.is_authenticated {
            self.take_login_frame(size)
        } else if size <= COPIED_FRAME_BYTES_MAX {
            self.take_copied_frame(size)
        } else {
            self.take_shared_frame(size)
        };
        Ok(Some(frame))
    }

    /// Copies the frame, so that a long poll does not retain the whole buffer.
    fn take_copied_frame(&mut self, size: usize) -> Bytes {
        let frame = Bytes::copy_from_slice(self.buffer.get(..size).unwrap_or_default());
        self.buffer.advance(size);
        frame
    }

    /// Splits the frame off the buffer without a copy. The frame takes over its claim.
    fn take_shared_frame(&mut self, size: usize) -> Bytes {
        let frame = self.buffer.split_to(size).freeze();
        let Some(claim) = self.claim.take() else {
            return frame;
        };

        // The claim ends when the request is dropped. If the start of the next frame stayed in the
        // same allocation, that memory would remain in use without being counted. The remainder is
        // copied only if it is smaller than the frame, which bounds the cost of the copy.
        if self.is_memory_scarce() && self.buffer.len() < size {
            self.shrink_to_fit();
        }

        claim.hold(frame)
    }

    /// Copies the frame and the remaining bytes, so that neither retains more memory than it is
    /// counted with.
    fn take_login_frame(&mut self, size: usize) -> Bytes {
        let frame = Bytes::copy_from_slice(&self.buffer.split_to(size));
        self.shrink_to_fit();
        frame
    }

    /// Claims memory for the received part of a large request of `size` bytes. If none is
    /// available, [`Self::lacks_memory`] is true afterwards.
    fn claim_received_bytes(&mut self, size: usize) {
        // No claim is needed without a limit, for a short request, or before the login.
        let Some(requests) = &self.pool.requests else {
            return;
        };
        if size <= SHORT_REQUEST_BYTES || !self.is_authenticated {
            return;
        }

        // Bytes beyond this frame belong to the next request.
        let received_bytes = self.buffer.len().min(SIZE_BYTES + size);
        let claim = self.claim.get_or_insert_with(|| requests.claim());
        claim.grow_to(received_bytes);
    }

    /// Returns whether the partial frame must wait until other requests release memory.
    pub fn lacks_memory(&self) -> bool {
        self.claim.as_ref().is_some_and(Claim::is_waiting)
    }

    /// Returns whether the partial frame counts towards `queued.max.request.bytes`.
    pub fn has_claim(&self) -> bool {
        self.claim.is_some()
    }

    /// Returns whether a request of any connection waits for memory.
    pub fn is_memory_needed(&self) -> bool {
        let requests = self.pool.requests.as_deref();
        requests.is_some_and(RequestMemory::is_needed)
    }

    /// Waits until memory for the partial frame may be available.
    pub async fn memory_available(&self) {
        if let Some(claim) = &self.claim {
            claim.memory_available().await;
        }
    }

    fn is_memory_scarce(&self) -> bool {
        let requests = self.pool.requests.as_deref();
        requests.is_some_and(RequestMemory::is_scarce)
    }

    /// Returns the limit for the next read. Bytes are claimed after they have arrived, so each
    /// connection can exceed the memory limit by one read.
    pub fn read_bytes_max(&self) -> usize {
        if self.is_memory_scarce() {
            PREFERRED_READ_BYTES
        } else {
            usize::MAX
        }
    }

    /// Makes space for the next read, and returns the buffer.
    pub fn read_buffer(&mut self) -> &mut BytesMut {
        // An unauthenticated client gets no pool buffer, which would count towards the login
        // memory.
        if !self.is_authenticated {
            self.buffer.reserve(READ_BYTES);
            return &mut self.buffer;
        }

        if self.buffer.is_empty() {
            self.replace_exhausted_buffer();
        }
        self.reserve_read_space();
        &mut self.buffer
    }

    /// Exchanges the empty buffer for one from the pool, unless its allocation still has room for a
    /// read of the preferred size.
    fn replace_exhausted_buffer(&mut self) {
        let is_reusable = self.buffer.try_reclaim(PREFERRED_READ_BYTES);
        if !is_reusable {
            self.buffer = self.pool.take();
        }
    }

    /// Makes room for a read of the preferred size if that needs no new allocation. Otherwise,
    /// reserves only the space that the read requires.
    fn reserve_read_space(&mut self) {
        let required_bytes = self.read_space_bytes();
        let preferred_bytes = required_bytes.max(PREFERRED_READ_BYTES);

        let fits_allocation = self.buffer.try_reclaim(preferred_bytes);
        if !fits_allocation {
            self.buffer.reserve(required_bytes);
        }
    }

    /// Returns the space that the next read needs for the rest of the frame.
    ///
    /// The announced size is untrusted, so one step at most doubles the received bytes, or adds
    /// `RESERVE_AHEAD_BYTES`. A large frame still needs only a few reads.
    fn read_space_bytes(&self) -> usize {
        let missing_bytes = match self.announced_size() {
            Ok(Some(size)) => (SIZE_BYTES + size).saturating_sub(self.buffer.len()),
            Ok(None) | Err(_) => 0,
        };
        let growth_bytes_max = self.buffer.len().max(RESERVE_AHEAD_BYTES);
        missing_bytes.min(growth_bytes_max).max(READ_BYTES)
    }

    /// Returns an empty buffer to the pool. The buffer stays here while a frame shares its memory.
    pub fn release_when_empty(&mut self) {
        if self.buffer.is_empty() && self.buffer.capacity() > 0 {
            let in_use = self.pool.recycle(std::mem::take(&mut self.buffer));
            self.buffer = in_use.unwrap_or_default();
        }
    }

    /// Returns the size of the next frame, or `None` if its size field is incomplete.
    fn announced_size(&self) -> Result<Option<usize>, FrameError> {
        let Some(size_field) = self.buffer.first_chunk::<SIZE_BYTES>() else {
            return Ok(None);
        };
        let size = i32::from_be_bytes(*size_field);

        let max = self.request_bytes_max;
        match usize::try_from(size) {
            Ok(bytes) if bytes <= max => Ok(Some(bytes)),
            // The first bytes of other protocols look like a very large size.
            Ok(_) if is_tls_handshake(size) => Err(FrameError::Tls),
            Ok(_) if is_http_request(size) => Err(FrameError::Http),
            Ok(_) => Err(FrameError::TooLarge {
                size: i64::from(size),
                max,
            }),
            Err(_) => Err(FrameError::Negative(size)),
        }
    }
}

/// Detects a TLS handshake in the size field: record type 22, version 3.1 to 3.3.
fn is_tls_handshake(size: i32) -> bool {
    // The shift drops the fourth byte, which belongs to the length of the TLS record.
    matches!(size >> 8, 0x16_0301..=0x16_0303)
}

/// Detects an HTTP method in the size field.
fn is_http_request(size: i32) -> bool {
    matches!(
        &size.to_be_bytes(),
        b"GET " | b"HEAD" | b"POST" | b"PUT " | b"OPTI"
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn framed(frames: &[Vec<u8>]) -> Vec<u8> {
        let mut bytes = Vec::new();
        for frame in frames {
            bytes.extend(i32::try_from(frame.len()).unwrap().to_be_bytes());
            bytes.extend(frame);
        }
        bytes
    }

    #[test]
    fn an_announced_size_allocates_a_bounded_buffer() {
        let mut inbound = Inbound::new(Arc::default(), 100 << 20);
        inbound
            .read_buffer()
            .extend_from_slice(&(100i32 << 20).to_be_bytes());
        assert!(inbound.read_buffer().capacity() <= RESERVE_AHEAD_BYTES + READ_BYTES);
        assert_eq!(inbound.next_frame(), Ok(None));
    }

    #[test]
    fn a_connection_keeps_the_buffer_of_a_large_request_only_while_memory_is_available() {
        const SIZE: usize = 1 << 20;
        for (bytes_max, is_kept) in [(8 * SIZE, true), (SIZE, false)] {
            let limits = crate::NetLimits {
                all_request_bytes_max: Some(bytes_max),
                ..Default::default()
            };
            let mut inbound = Inbound::new(Arc::new(BufferPool::new(&limits)), SIZE);
            let bytes = framed(&[vec![1; SIZE], vec![2; 100]]);
            let (first, rest) = bytes.split_at(SIZE + 50);

            inbound.read_buffer().extend_from_slice(first);
            let frame = inbound.next_frame().unwrap().unwrap();
            assert_eq!(inbound.read_bytes_max() > SIZE, is_kept);

            drop(frame);
            assert_eq!(inbound.read_buffer().capacity() >= SIZE, is_kept);

            inbound.read_buffer().extend_from_slice(rest);
            assert_eq!(inbound.next_frame().unwrap().unwrap(), vec![2; 100]);
        }
    }

    #[test]
    fn a_buffer_before_the_login_is_as_small_as_it_is_counted() {
        let mut inbound = Inbound::before_login(Arc::default(), 1 << 20);
        let bytes = framed(&[vec![1; 300_000], vec![2; 30_000]]);
        for part in bytes[..320_000].chunks(READ_BYTES) {
            inbound.read_buffer().extend_from_slice(part);
        }

        let frame = inbound.next_frame().unwrap().unwrap();

        assert!(frame.is_unique());
        assert_eq!(inbound.shrink(), 320_000 - 300_004);
    }

    #[test]
    fn sizes_out_of_bounds_are_refused() {
        let mut inbound = Inbound::new(Arc::default(), 10);
        inbound
            .read_buffer()
            .extend_from_slice(&11i32.to_be_bytes());
        assert_eq!(
            inbound.next_frame(),
            Err(FrameError::TooLarge { size: 11, max: 10 })
        );

        let mut inbound = Inbound::new(Arc::default(), 10);
        inbound
            .read_buffer()
            .extend_from_slice(&(-1i32).to_be_bytes());
        assert_eq!(inbound.next_frame(), Err(FrameError::Negative(-1)));

        let mut inbound = Inbound::new(Arc::default(), 10);
        inbound
            .read_buffer()
            .extend_from_slice(&[0x16, 3, 1, 2, 0, 1]);
        assert_eq!(inbound.next_frame(), Err(FrameError::Tls));

        let mut inbound = Inbound::new(Arc::default(), 10);
        inbound
            .read_buffer()
            .extend_from_slice(b"GET / HTTP/1.1\r\n");
        assert_eq!(inbound.next_frame(), Err(FrameError::Http));
    }

    proptest! {
        #[test]
        fn frames_are_unchanged(
            frames in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..300), 0..8),
            step in 1usize..50,
        ) {
            let mut inbound = Inbound::new(Arc::default(), 1 << 20);
            let mut out = Vec::new();
            for part in framed(&frames).chunks(step) {
                inbound.read_buffer().extend_from_slice(part);
                while let Some(frame) = inbound.next_frame().unwrap() {
                    out.push(frame.to_vec());
                }
            }
            prop_assert_eq!(out, frames);
            prop_assert!(!inbound.has_buffered_bytes());
        }
    }
}
