//! Log end as seen by readers: next offset and its position, always consistent.
//!
//! It is a sequence lock: the writer makes the version odd, changes the fields, and makes the
//! version even again. Readers retry if the version is odd or has changed. Only one thread writes
//! at a time, because writers hold the lock of the log.

use std::sync::atomic::{AtomicI64, AtomicU64, Ordering, fence};

use crate::segment::Segments;

/// Log end offset, with segment and position of the next batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct End {
    pub offset: i64,
    pub segment_base: i64,
    pub position: u64,
}

impl End {
    /// Returns the end of a log with these segments.
    pub fn of(segments: &Segments, offset: i64) -> Self {
        let active = segments.last();
        Self {
            offset,
            segment_base: active.map_or(0, |active| active.base_offset()),
            position: active.map_or(0, |active| active.size_bytes()),
        }
    }
}

/// An [`End`] that readers load without a lock.
pub(super) struct LogEnd {
    /// Odd while the other fields are being changed.
    version: AtomicU64,
    offset: AtomicI64,
    segment_base: AtomicI64,
    position: AtomicU64,
}

impl LogEnd {
    pub fn new(end: End) -> Self {
        Self {
            version: AtomicU64::new(0),
            offset: AtomicI64::new(end.offset),
            segment_base: AtomicI64::new(end.segment_base),
            position: AtomicU64::new(end.position),
        }
    }

    /// Publishes `end`. Requires the lock of the log.
    pub fn store(&self, end: End) {
        let version = self.version.load(Ordering::Relaxed);
        debug_assert!(
            version.is_multiple_of(2),
            "the log end must have one writer at a time"
        );
        self.version.store(version + 1, Ordering::Relaxed);
        fence(Ordering::Release);

        self.offset.store(end.offset, Ordering::Relaxed);
        self.segment_base.store(end.segment_base, Ordering::Relaxed);
        self.position.store(end.position, Ordering::Relaxed);

        self.version.store(version + 2, Ordering::Release);
    }

    /// Returns the values of a single [`Self::store`]. Spins while one is in progress.
    pub fn load(&self) -> End {
        loop {
            let before = self.version.load(Ordering::Acquire);
            let end = End {
                offset: self.offset.load(Ordering::Relaxed),
                segment_base: self.segment_base.load(Ordering::Relaxed),
                position: self.position.load(Ordering::Relaxed),
            };

            fence(Ordering::Acquire);
            if before.is_multiple_of(2) && self.version.load(Ordering::Relaxed) == before {
                return end;
            }
            std::hint::spin_loop();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;

    #[test]
    fn readers_see_a_consistent_log_end() {
        let at = |n: i64| End {
            offset: n,
            segment_base: n * 2,
            position: n as u64 * 3,
        };
        let end = Arc::new(LogEnd::new(at(0)));

        let reader = {
            let end = Arc::clone(&end);
            std::thread::spawn(move || {
                let mut last = 0;
                while last < 20_000 {
                    let seen = end.load();
                    assert_eq!(seen, at(seen.offset));
                    assert!(seen.offset >= last);
                    last = seen.offset;
                }
            })
        };

        for n in 1..=20_000 {
            end.store(at(n));
        }
        reader.join().unwrap();
    }
}
