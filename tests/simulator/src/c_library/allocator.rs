//! Counts the heap memory of each simulated process.
//!
//! All simulated processes share one real heap, and one may free memory that another has allocated.
//! Each allocation therefore records its owner. `SCENARIO` is the process of the test code. It also
//! owns the allocations of the simulated kernel and of threads outside the simulation.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use crate::kernel::{self, ProcessId, SCENARIO};

/// The owner of an allocation is stored as a `u16`.
const PROCESSES_MAX: usize = 1 << 16;

static ALLOCATED_BYTES: [AtomicUsize; PROCESSES_MAX] =
    [const { AtomicUsize::new(0) }; PROCESSES_MAX];

thread_local! {
    /// The process of this thread, which owns its allocations outside the kernel.
    pub(super) static PROCESS: Cell<ProcessId> = const { Cell::new(SCENARIO) };
}

pub fn allocated_bytes(process: ProcessId) -> usize {
    ALLOCATED_BYTES[process].load(Relaxed)
}

/// Stores the owner of each allocation in two bytes after its end.
struct Counting;

#[global_allocator]
static ALLOCATOR: Counting = Counting;

/// Returns the layout with room for the owner.
fn with_owner(layout: Layout) -> Layout {
    Layout::from_size_align(layout.size() + size_of::<u16>(), layout.align()).unwrap_or(layout)
}

// SAFETY: the system allocator provides the memory, with room for the owner. It fails if the size
// leaves no such room.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        let owner = if kernel::is_simulated() {
            PROCESS.get()
        } else {
            SCENARIO
        };
        let owner = owner as u16;

        unsafe {
            let start = System.alloc(with_owner(layout));
            if !start.is_null() {
                let end = start.add(layout.size());
                end.cast::<u16>().write_unaligned(owner);
                ALLOCATED_BYTES[usize::from(owner)].fetch_add(layout.size(), Relaxed);
            }
            start
        }
    }

    unsafe fn dealloc(&self, start: *mut u8, layout: Layout) {
        unsafe {
            let end = start.add(layout.size());
            let owner = end.cast::<u16>().read_unaligned();
            ALLOCATED_BYTES[usize::from(owner)].fetch_sub(layout.size(), Relaxed);
            System.dealloc(start, with_owner(layout));
        }
    }
}
