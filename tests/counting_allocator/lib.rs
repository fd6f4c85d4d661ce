//! Test allocator that counts the allocated bytes of each thread, and of the process.

#![allow(unsafe_code)]

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

struct Counting;

thread_local! {
    static ALLOCATED_BYTES: Cell<usize> = const { Cell::new(0) };
}

static TOTAL_BYTES: AtomicUsize = AtomicUsize::new(0);
static LIVE_BYTES: AtomicUsize = AtomicUsize::new(0);
static PEAK_BYTES: AtomicUsize = AtomicUsize::new(0);

#[global_allocator]
static COUNTING: Counting = Counting;

// SAFETY: every call is forwarded unchanged to the system allocator.
unsafe impl GlobalAlloc for Counting {
    // SAFETY: the caller upholds the requirements of the trait.
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // A terminating thread may allocate after its counter has been destroyed.
        let _ = ALLOCATED_BYTES.try_with(|bytes| bytes.set(bytes.get() + layout.size()));
        TOTAL_BYTES.fetch_add(layout.size(), Relaxed);
        let live_bytes = LIVE_BYTES.fetch_add(layout.size(), Relaxed) + layout.size();
        PEAK_BYTES.fetch_max(live_bytes, Relaxed);

        // SAFETY: the caller guarantees exactly what the system allocator requires.
        unsafe { System.alloc(layout) }
    }

    // SAFETY: the caller upholds the requirements of the trait.
    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        LIVE_BYTES.fetch_sub(layout.size(), Relaxed);

        // SAFETY: the caller guarantees exactly what the system allocator requires.
        unsafe { System.dealloc(pointer, layout) }
    }
}

/// Runs `code` and returns its result and the number of bytes that it allocated on this thread,
/// including freed ones.
pub fn allocated<R>(code: impl FnOnce() -> R) -> (R, usize) {
    let before = ALLOCATED_BYTES.get();
    let result = code();
    (result, ALLOCATED_BYTES.get() - before)
}

/// Allocations of all threads.
#[derive(Clone, Copy, Debug)]
pub struct Allocations {
    /// Includes the freed bytes.
    pub total_bytes: usize,
    /// Largest growth of the memory in use.
    pub peak_bytes: usize,
}

/// Runs `code` and returns its result and the allocations of the process. No other test may run at
/// the same time.
pub fn allocated_by_process<R>(code: impl FnOnce() -> R) -> (R, Allocations) {
    let total_before = TOTAL_BYTES.load(Relaxed);
    let live_before = LIVE_BYTES.load(Relaxed);
    PEAK_BYTES.store(live_before, Relaxed);

    let result = code();

    let allocations = Allocations {
        total_bytes: TOTAL_BYTES.load(Relaxed) - total_before,
        peak_bytes: PEAK_BYTES.load(Relaxed).saturating_sub(live_before),
    };
    (result, allocations)
}
