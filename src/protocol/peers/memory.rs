//! Reservations of memory, for a client that runs inside a broker and shares its memory.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use thiserror::Error;

/// Size up to which a response needs no reservation. The result of a change is smaller, so it is
/// never lost.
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
pub struct Memory(Option<Arc<dyn MemoryLimit>>);

/// Bytes that count towards a limit until this value is dropped.
#[derive(Debug, Default)]
pub struct Reservation {
    memory: Memory,
    bytes: usize,
}

impl Memory {
    pub fn limited_by(limit: Arc<dyn MemoryLimit>) -> Self {
        Self(Some(limit))
    }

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
        self.0
            .as_ref()
            .map_or(usize::MAX, |limit| limit.available_bytes())
    }

    /// Reserves the memory for a response of another node, or of this one.
    pub(super) fn reserve_response(&self, bytes: usize) -> Result<Reservation, MemoryExhausted> {
        match bytes {
            ..=UNRESERVED_BYTES_MAX => Ok(Reservation::default()),
            _ => self.reserve(bytes),
        }
    }
}

impl fmt::Debug for Memory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.0.is_some() {
            "limited"
        } else {
            "unlimited"
        })
    }
}

impl Reservation {
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn grow(&mut self, bytes: usize) -> Result<(), MemoryExhausted> {
        if bytes > 0 && (self.memory.0.as_ref()).is_some_and(|limit| !limit.try_reserve(bytes)) {
            return Err(MemoryExhausted { bytes });
        }
        self.bytes += bytes;
        Ok(())
    }

    /// Returns a buffer that keeps this reservation until its last slice is dropped.
    pub fn attach(self, buffer: Bytes) -> Bytes {
        struct Reserved {
            buffer: Bytes,
            _reservation: Reservation,
        }
        impl AsRef<[u8]> for Reserved {
            fn as_ref(&self) -> &[u8] {
                &self.buffer
            }
        }
        if self.memory.0.is_none() {
            return buffer;
        }
        Bytes::from_owner(Reserved {
            buffer,
            _reservation: self,
        })
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        if let Some(limit) = self.memory.0.as_ref().filter(|_| self.bytes > 0) {
            limit.release(self.bytes);
        }
    }
}
