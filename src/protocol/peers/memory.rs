//! Reservations of memory, for a client that runs inside a broker and shares its memory, such as
//! the web console.
//!
//! The owner of the client implements `MemoryLimit`. The client reserves bytes through a `Memory`
//! before it allocates them, and the `Reservation` returns them when it is dropped.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use thiserror::Error;

/// Size up to which a response needs no reservation. Responses to requests that change the cluster
/// are smaller. If such a response were dropped for lack of memory, the caller would not know
/// whether the change was made.
const UNRESERVED_BYTES_MAX: usize = 64 << 10;

/// Counts reserved bytes. It never waits, so callers that hold reservations cannot deadlock.
pub trait MemoryLimit: Send + Sync {
    /// Returns false, and counts nothing, if the bytes exceed the limit.
    fn try_reserve(&self, bytes: usize) -> bool;

    fn release(&self, bytes: usize);

    /// Returns the size of the largest reservation that would succeed now.
    fn available_bytes(&self) -> usize;
}

#[derive(Clone, Copy, Debug, Error, PartialEq, Eq)]
#[error("the memory limit does not allow another {bytes} bytes")]
pub struct MemoryExhausted {
    pub bytes: usize,
}

/// The memory that a client may use. The default has no limit.
#[derive(Clone, Default)]
pub struct Memory {
    limit: Option<Arc<dyn MemoryLimit>>,
}

/// Bytes that count towards a limit until this value is dropped.
#[derive(Debug, Default)]
pub struct Reservation {
    memory: Memory,
    bytes: usize,
}

impl Memory {
    pub fn limited_by(limit: Arc<dyn MemoryLimit>) -> Self {
        Self { limit: Some(limit) }
    }

    /// Reserves `bytes`, or fails at once if they exceed the limit.
    pub fn reserve(&self, bytes: usize) -> Result<Reservation, MemoryExhausted> {
        let mut reservation = Reservation {
            memory: self.clone(),
            bytes: 0,
        };
        reservation.grow(bytes)?;
        Ok(reservation)
    }

    /// Returns the size of the largest reservation that would succeed now, or `usize::MAX` without
    /// a limit.
    pub fn available_bytes(&self) -> usize {
        match &self.limit {
            Some(limit) => limit.available_bytes(),
            None => usize::MAX,
        }
    }

    /// Reserves the memory for a response of another node, or of this one.
    pub(super) fn reserve_response(&self, bytes: usize) -> Result<Reservation, MemoryExhausted> {
        if bytes <= UNRESERVED_BYTES_MAX {
            return Ok(Reservation::default());
        }
        self.reserve(bytes)
    }
}

impl fmt::Debug for Memory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.limit {
            Some(_) => f.write_str("limited"),
            None => f.write_str("unlimited"),
        }
    }
}

impl Reservation {
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Adds `bytes` to the reservation. It stays unchanged if they exceed the limit.
    pub fn grow(&mut self, bytes: usize) -> Result<(), MemoryExhausted> {
        if bytes > 0
            && let Some(limit) = &self.memory.limit
        {
            let is_reserved = limit.try_reserve(bytes);
            if !is_reserved {
                return Err(MemoryExhausted { bytes });
            }
        }

        self.bytes += bytes;
        Ok(())
    }

    /// Returns a buffer that keeps this reservation until its last slice is dropped.
    pub fn attach(self, buffer: Bytes) -> Bytes {
        if self.memory.limit.is_none() {
            return buffer;
        }

        Bytes::from_owner(ReservedBuffer {
            buffer,
            _reservation: self,
        })
    }
}

/// Owner of a buffer, which keeps the reservation alive as long as a slice of the buffer exists.
struct ReservedBuffer {
    buffer: Bytes,
    _reservation: Reservation,
}

impl AsRef<[u8]> for ReservedBuffer {
    fn as_ref(&self) -> &[u8] {
        &self.buffer
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        if self.bytes > 0
            && let Some(limit) = &self.memory.limit
        {
            limit.release(self.bytes);
        }
    }
}
