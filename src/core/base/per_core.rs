//! State that every request uses, with one copy for each core, so that requests on different cores
//! write no common cache line.
//!
//! A thread can move to another core at any time. Each copy therefore still needs a lock or
//! atomics, which are rarely contended.

use std::ops::{Deref, DerefMut};
use std::sync::Arc;

pub use crossbeam_utils::CachePadded;
use parking_lot::{RwLock, RwLockReadGuard, RwLockWriteGuard};

use crate::platform::current_core;

/// Returns the number of cores that this process may use, which includes the CPU limit of a
/// container. Reads files in `/sys`.
pub fn cores() -> usize {
    std::thread::available_parallelism().map_or(1, std::num::NonZero::get)
}

/// One `T` for each core. Cores share a copy if a CPU limit is below the size of the machine.
pub struct PerCore<T>(Box<[CachePadded<T>]>);

impl<T> PerCore<T> {
    /// Creates at least one copy.
    pub fn new(cores: usize, mut create: impl FnMut() -> T) -> Self {
        Self(
            (0..cores.max(1))
                .map(|_| CachePadded::new(create()))
                .collect(),
        )
    }

    /// Returns the copy of the core on which this thread runs.
    #[inline]
    pub fn local(&self) -> &T {
        &self.0[current_core() % self.0.len()]
    }

    pub fn iter(&self) -> impl Iterator<Item = &T> {
        self.0.iter().map(Deref::deref)
    }
}

impl<T: Default> Default for PerCore<T> {
    fn default() -> Self {
        Self::new(cores(), T::default)
    }
}

/// A reader-writer lock for a value that is rarely changed. A reader takes the lock of its core,
/// and a writer those of all cores.
pub struct ReadMostly<T>(PerCore<RwLock<Option<Arc<T>>>>);

/// Exclusive access to the value of a [`ReadMostly`].
pub struct WriteGuard<'a, T> {
    /// Declared first, so that it is dropped before the next writer gets the locks.
    value: Arc<T>,
    /// They are empty until the guard is dropped, so that `value` is the only reference.
    locks: Vec<RwLockWriteGuard<'a, Option<Arc<T>>>>,
}

impl<T> ReadMostly<T> {
    fn new(cores: usize, value: T) -> Self {
        let value = Arc::new(value);
        Self(PerCore::new(cores, || RwLock::new(Some(value.clone()))))
    }

    #[inline]
    pub fn read(&self) -> impl Deref<Target = T> {
        RwLockReadGuard::map(self.0.local().read(), |value| {
            value
                .as_deref()
                .unwrap_or_else(|| unreachable!("a writer restores the value"))
        })
    }

    pub fn write(&self) -> WriteGuard<'_, T> {
        let mut locks: Vec<_> = self.0.iter().map(RwLock::write).collect();
        let value = locks.iter_mut().fold(None, |_, lock| lock.take());
        WriteGuard {
            locks,
            value: value.unwrap_or_else(|| unreachable!("a writer restores the value")),
        }
    }
}

impl<T: Default> Default for ReadMostly<T> {
    fn default() -> Self {
        Self::new(cores(), T::default())
    }
}

impl<T> Deref for WriteGuard<'_, T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.value
    }
}

impl<T> DerefMut for WriteGuard<'_, T> {
    fn deref_mut(&mut self) -> &mut T {
        Arc::get_mut(&mut self.value)
            .unwrap_or_else(|| unreachable!("the guard has the only reference"))
    }
}

impl<T> Drop for WriteGuard<'_, T> {
    fn drop(&mut self) {
        for lock in &mut self.locks {
            **lock = Some(self.value.clone());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn readers_see_only_complete_changes() {
        for cores in [1, 64] {
            let pair = ReadMostly::new(cores, (0, 0));
            let change_and_read = || {
                for _ in 0..200 {
                    let mut changed = pair.write();
                    changed.0 += 1;
                    std::thread::yield_now();
                    changed.1 += 1;
                    drop(changed);
                    let (first, second) = *pair.read();
                    assert_eq!(first, second);
                }
            };
            std::thread::scope(|scope| (0..4).for_each(|_| drop(scope.spawn(change_and_read))));
            assert_eq!(*pair.read(), (800, 800));
        }
    }
}
