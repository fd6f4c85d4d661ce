//! Limits the work of validating produced batches on a reactor thread: an async worker that also
//! serves other connections. A small compressed batch can take long to decompress.
//!
//! *Quick work* runs directly on that thread, until the request has used up its budget. Anything
//! more expensive is *long work*, and goes through the caller's `LongWork`, which may refuse it.

/// Budget for validating the batches of one request: the number of bytes that may be decompressed
/// on the current thread. Further work is passed to `long_work`.
pub struct WorkBudget<L> {
    quick_bytes: usize,
    long_work: L,
}

/// Runs expensive work without delaying other tasks of the thread.
pub trait LongWork {
    /// Runs `work` and returns its result, or `None` if too much work is already running.
    fn run<T>(&self, work: impl FnOnce() -> T) -> Option<T>;
}

/// Runs the work on the current thread, for threads that may block.
pub struct AtOnce;

impl LongWork for AtOnce {
    fn run<T>(&self, work: impl FnOnce() -> T) -> Option<T> {
        Some(work())
    }
}

impl WorkBudget<AtOnce> {
    /// Returns the budget for a thread that may block.
    pub fn unlimited() -> Self {
        Self::new(usize::MAX, AtOnce)
    }
}

impl<L: LongWork> WorkBudget<L> {
    pub fn new(quick_bytes: usize, long_work: L) -> Self {
        Self {
            quick_bytes,
            long_work,
        }
    }

    /// Returns the number of bytes that may still be decompressed as quick work.
    pub(super) fn quick_bytes(&self) -> usize {
        self.quick_bytes
    }

    pub(super) fn spend(&mut self, bytes: usize) {
        self.quick_bytes = self.quick_bytes.saturating_sub(bytes);
    }

    /// Passes `work` to [`LongWork::run`].
    pub(super) fn run_long<T>(&self, work: impl FnOnce() -> T) -> Option<T> {
        self.long_work.run(work)
    }
}
