//! State that every request uses, with one copy for each core, so that requests on different cores
//! write no common cache line.
//!
//! A thread can move to another core at any time. Each copy therefore still needs a lock or
//! atomics, which are rarely contended.

use std::ops::Deref;
use std::sync::PoisonError;

pub use crossbeam_utils::CachePadded;
use crossbeam_utils::sync::{ShardedLockReadGuard, ShardedLockWriteGuard};

use crate::platform::current_core;

/// Returns the number of cores that this process may use, which includes the CPU limit of a
/// container. Reads files in `/sys`.
pub fn cores() -> usize {
    std::thread::available_parallelism().map_or(1, std::num::NonZero::get)
}

/// One `T` for each core. Cores share a copy if a CPU limit is below the size of the machine.
pub struct PerCore<T> {
    copies: Box<[CachePadded<T>]>,
}

impl<T> PerCore<T> {
    /// Creates at least one copy.
    pub fn new(cores: usize, mut create: impl FnMut() -> T) -> Self {
        let copies = (0..cores.max(1))
            .map(|_| CachePadded::new(create()))
            .collect();
        Self { copies }
    }

    /// Returns the copy of the core on which this thread runs.
    #[inline]
    pub fn local(&self) -> &T {
        &self.copies[current_core() % self.copies.len()]
    }

    pub fn iter(&self) -> impl Iterator<Item = &T> {
        self.copies.iter().map(Deref::deref)
    }
}

impl<T: Default> Default for PerCore<T> {
    fn default() -> Self {
        Self::new(cores(), T::default)
    }
}

/// A reader-writer lock for a value that is rarely changed. A reader locks one of several shards,
/// and a writer locks all of them.
///
/// This is crossbeam's lock without poisoning, like the locks of `parking_lot`. State that a panic
/// can damage uses [`crate::poison`] instead.
#[derive(Default)]
pub struct ShardedLock<T>(crossbeam_utils::sync::ShardedLock<T>);

impl<T> ShardedLock<T> {
    #[inline]
    pub fn read(&self) -> ShardedLockReadGuard<'_, T> {
        self.0.read().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn write(&self) -> ShardedLockWriteGuard<'_, T> {
        self.0.write().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lock_is_usable_after_a_writer_has_panicked() {
        let lock = ShardedLock::<i32>::default();

        let ended = std::panic::catch_unwind(|| {
            let mut value = lock.write();
            *value = 1;
            panic!("the writer fails");
        });
        assert!(ended.is_err());

        *lock.write() += 1;
        assert_eq!(*lock.read(), 2);
    }
}
