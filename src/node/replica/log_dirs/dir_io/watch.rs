//! Watchdog for runtime threads that write to a log directory. It detects threads that hang.
//!
//! A *slot* is an atomic word that shows which directory a thread is writing to. There are fewer
//! slots than runtime threads, so that one thread is always free. A write that gets no slot, or
//! whose directory is *stuck*, goes to the directory's own thread.
//!
//! A thread occupies a slot while it writes. While slots change, the watchdog thread checks them
//! every [`IDLE_CHECK_MS`], and again after [`BUSY_CHECK_MS`] if a slot was occupied. If the slot
//! has not changed by then, its thread is waiting for the disk, and the directory is stuck until
//! the thread returns. (A check costs 25 microseconds, mostly for the wakeup: at one check every 2
//! ms, this was 6 % of the CPU time of a mostly idle broker.) While a directory is stuck, each
//! check spawns an empty task on the runtime. This wakes a thread that then polls the sockets,
//! because the hanging thread may have been the one that did so.
//!
//! Without activity, the watchdog sleeps, and the next thread that writes wakes it. This is free of
//! races because of the order of the steps: a writer first takes a slot and then checks whether the
//! watchdog is active; the watchdog first marks itself as inactive and then checks the slots again.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ottla_base::per_core::CachePadded;
use ottla_base::platform::current_core;
use ottla_tasks::{critical_thread, wake_idle_thread};
use tokio::runtime::Handle;

use super::sync::thread::{self, Thread};
use super::sync::{AtomicBool, AtomicU64, Instant, Mutex};

/// Time until the next check if a slot was occupied.
const BUSY_CHECK_MS: u64 = 2;
/// Time until the next check if no slot was occupied.
const IDLE_CHECK_MS: u64 = 10;
/// Number of checks without changes after which the watchdog sleeps.
const IDLE_CHECKS_MAX: u32 = 2;
/// Sleep time after which the watchdog thread exits.
const REST_MAX: Duration = Duration::from_secs(10);
/// Low bits of a slot: the number of the directory, starting at 1.
const DIR_BITS: u32 = 8;
const DIR_MASK: u64 = (1 << DIR_BITS) - 1;

/// Identifies a write of a runtime thread.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct WriteId {
    slot: usize,
    /// The value of the slot, whose usage count differs for each write.
    value: u64,
}

/// State that the writing threads share with the watchdog thread.
pub(super) struct Watch {
    /// One slot for each thread that may write at the same time. The low `DIR_BITS` bits have the
    /// directory of the current write, or 0 if the slot is free. The high bits count the writes, so
    /// that the watchdog can distinguish one long write from a series of short ones.
    slots: Vec<CachePadded<AtomicU64>>,
    /// For each directory, whether a thread hangs while writing to it.
    stuck: Vec<AtomicBool>,
    /// Whether the watchdog is checking the slots. Otherwise, a writer must wake it.
    is_watching: AtomicBool,
    /// The watchdog thread, unless it has not started yet or has exited.
    thread: Mutex<Option<Thread>>,
    runtime: Option<Handle>,
}

/// What a check of the slots has found.
#[derive(PartialEq, Eq)]
enum Activity {
    /// A slot is occupied, or was used since the previous check.
    Busy,
    Idle,
}

/// Why the sleep of the watchdog has ended.
#[derive(PartialEq, Eq)]
enum Wakeup {
    SlotTaken,
    /// No thread has written for [`REST_MAX`], and the watchdog thread must exit.
    TimedOut,
}

/// An occupied slot.
pub(super) struct Slot<'a>(&'a AtomicU64);

impl Slot<'_> {
    /// Frees the slot. It keeps its usage count.
    pub fn leave(&self) {
        self.0.fetch_and(!DIR_MASK, Ordering::SeqCst);
    }
}

impl Watch {
    pub fn new(dirs: usize, slots: usize, runtime: Option<Handle>) -> Arc<Self> {
        Arc::new(Self {
            slots: (0..slots)
                .map(|_| CachePadded::new(AtomicU64::new(0)))
                .collect(),
            stuck: (0..dirs).map(|_| AtomicBool::new(false)).collect(),
            is_watching: AtomicBool::new(false),
            thread: Mutex::new(None),
            runtime,
        })
    }

    /// Returns whether a thread hangs while writing to the directory. An unknown directory counts
    /// as stuck, because the watchdog could not report a hanging write to it.
    pub fn is_stuck(&self, dir: usize) -> bool {
        self.stuck
            .get(dir)
            .is_none_or(|stuck| stuck.load(Ordering::Acquire))
    }

    /// Returns the writes that runtime threads are executing in the directory.
    pub fn writes(&self, dir: usize) -> impl Iterator<Item = WriteId> {
        self.slots
            .iter()
            .map(|slot| slot.load(Ordering::Acquire))
            .enumerate()
            .filter(move |(_, value)| dir_of(*value) == Some(dir))
            .map(|(slot, value)| WriteId { slot, value })
    }

    /// Takes a slot for a thread that is about to write to a directory. Returns `None` if no slot
    /// is free, or if the number of the directory does not fit into a slot.
    pub fn enter(self: &Arc<Self>, dir: usize) -> Option<Slot<'_>> {
        // Slots number the directories from 1, because 0 means that the slot is free.
        let dir_number = u64::try_from(dir + 1).ok()?;
        if dir_number > DIR_MASK {
            return None;
        }

        // Each core starts the search at its own slot, so that cores rarely share a cache line. A
        // runtime with one thread has no slots, and `checked_rem` then returns `None`.
        let preferred = current_core().checked_rem(self.slots.len())?;
        let (lower, higher) = self.slots.split_at(preferred);
        let slot = higher
            .iter()
            .chain(lower)
            .find(|slot| try_occupy(slot, dir_number))?;

        if !self.is_watching.load(Ordering::SeqCst) {
            self.wake();
        }
        Some(Slot(slot))
    }

    /// Wakes the watchdog, and starts its thread if there is none.
    fn wake(self: &Arc<Self>) {
        // Only the thread that sets the flag has to wake the watchdog.
        if self.is_watching.swap(true, Ordering::SeqCst) {
            return;
        }

        let mut thread = self.thread.lock();
        if let Some(thread) = &*thread {
            thread.unpark();
            return;
        }

        let watch = self.clone();
        let started = thread::Builder::new()
            .name("log-dir-watch".to_owned())
            .spawn(move || match &watch.runtime {
                Some(runtime) => critical_thread("disk-stall watchdog", runtime, || watch.run()),
                None => watch.run(),
            });

        match started {
            Ok(started) => *thread = Some(started.thread().clone()),
            // The next thread that takes a slot tries again to start the watchdog.
            Err(error) => {
                tracing::error!(%error, "failed to start disk-stall watchdog");
                self.is_watching.store(false, Ordering::SeqCst);
            }
        }
    }

    /// Main loop of the watchdog thread.
    fn run(&self) {
        // The values of the slots at the previous check.
        let mut seen = vec![0; self.slots.len()];

        loop {
            self.watch_until_idle(&mut seen);

            // Check once more: a thread that has just taken a slot may have seen the watchdog as
            // active, and then does not wake it.
            self.is_watching.store(false, Ordering::SeqCst);
            let activity = self.check_slots(&mut seen);
            if activity == Activity::Busy {
                // A thread that took a slot after `is_watching` was cleared may already have set it
                // again.
                self.is_watching.store(true, Ordering::SeqCst);
                continue;
            }

            let wakeup = self.sleep_until_used();
            if wakeup == Wakeup::TimedOut {
                return;
            }
        }
    }

    /// Checks the slots periodically, until they are idle in [`IDLE_CHECKS_MAX`] consecutive
    /// checks.
    fn watch_until_idle(&self, seen: &mut [u64]) {
        let mut idle_checks = 0;
        while idle_checks < IDLE_CHECKS_MAX {
            let is_any_occupied = seen.iter().any(|value| dir_of(*value).is_some());
            let pause_ms = if is_any_occupied {
                BUSY_CHECK_MS
            } else {
                IDLE_CHECK_MS
            };
            thread::sleep(Duration::from_millis(pause_ms));

            match self.check_slots(seen) {
                Activity::Busy => idle_checks = 0,
                Activity::Idle => idle_checks += 1,
            }
        }
    }

    /// Compares the slots with their values in `seen`, publishes which directories are stuck, and
    /// stores the new values in `seen`.
    fn check_slots(&self, seen: &mut [u64]) -> Activity {
        let mut activity = Activity::Idle;
        let mut stuck = vec![false; self.stuck.len()];

        for (slot, seen) in self.slots.iter().zip(seen) {
            let value = slot.load(Ordering::SeqCst);
            if value != *seen {
                *seen = value;
                activity = Activity::Busy;
            } else if let Some(dir) = dir_of(value) {
                // Every write increments the usage count, so an occupied slot with the same value
                // means that one write has lasted since the previous check.
                activity = Activity::Busy;
                if let Some(is_stuck) = stuck.get_mut(dir) {
                    *is_stuck = true;
                }
            }
        }

        self.publish_stuck(&stuck);
        activity
    }

    /// Sets the flag of each directory, and wakes a runtime thread if one is stuck.
    fn publish_stuck(&self, stuck: &[bool]) {
        for (is_stuck, flag) in stuck.iter().zip(&self.stuck) {
            flag.store(*is_stuck, Ordering::Release);
        }

        // The hanging thread may have been the one that polls the sockets.
        if let Some(runtime) = &self.runtime
            && stuck.contains(&true)
        {
            wake_idle_thread(runtime);
        }
    }

    /// Sleeps until a thread takes a slot, or for [`REST_MAX`].
    fn sleep_until_used(&self) -> Wakeup {
        let started_at = Instant::now();
        while !self.is_watching.load(Ordering::SeqCst) {
            thread::park_timeout(REST_MAX);

            // `wake` takes this lock after it has set `is_watching`. So either this thread sees the
            // flag, or `wake` finds no thread and starts one.
            let mut thread = self.thread.lock();
            if !self.is_watching.load(Ordering::SeqCst) && started_at.elapsed() >= REST_MAX {
                *thread = None;
                return Wakeup::TimedOut;
            }
        }
        Wakeup::SlotTaken
    }
}

/// Returns the directory to which the thread in a slot writes, or `None` if the slot is free.
fn dir_of(slot_value: u64) -> Option<usize> {
    let dir_number = usize::try_from(slot_value & DIR_MASK).ok()?;
    dir_number.checked_sub(1)
}

/// Occupies `slot` for the directory and increments its usage count. Returns false if it is not
/// free.
fn try_occupy(slot: &AtomicU64, dir_number: u64) -> bool {
    let before = slot.load(Ordering::Relaxed);
    if before & DIR_MASK != 0 {
        return false;
    }

    let usage_count = (before >> DIR_BITS).wrapping_add(1);
    let occupied = (usage_count << DIR_BITS) | dir_number;
    slot.compare_exchange(before, occupied, Ordering::SeqCst, Ordering::Relaxed)
        .is_ok()
}
