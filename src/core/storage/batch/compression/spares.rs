//! Large buffers of decoders, which all threads share between batches.
//!
//! The allocator of a node returns large buffers to the kernel, so a new one causes a page fault
//! for each 4 KiB of output. A buffer for each thread would occupy too much memory.

use parking_lot::Mutex;

/// Maximum size of a buffer that is kept. It has room for zstd's default window of 2 MiB.
pub(super) const SPARE_BYTES_MAX: usize = 3 << 20;
/// Maximum number of idle buffers of one kind.
const SPARES_MAX: usize = 4;

pub(super) struct Spares<T>(Mutex<Vec<T>>);

impl<T> Spares<T> {
    pub const fn new() -> Self {
        Self(Mutex::new(Vec::new()))
    }

    pub fn take(&self) -> Option<T> {
        self.0.lock().pop()
    }

    /// Drops the buffer if there are enough.
    pub fn keep(&self, buffer: T) {
        let mut spares = self.0.lock();
        if spares.len() < SPARES_MAX {
            spares.push(buffer);
        }
    }
}
