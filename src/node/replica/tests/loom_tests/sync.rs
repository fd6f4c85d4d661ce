//! Loom's version of `crate::sync`.

use std::cell::Cell;
use std::future::poll_fn;
use std::sync::atomic::Ordering;
use std::task::{Poll, Waker};
use std::time::Duration;

pub use loom::sync::atomic::AtomicUsize;

std::thread_local! {
    /// Whether timeouts expire at once. Otherwise they never expire. All threads of a model share
    /// this value.
    pub static TIMEOUTS_EXPIRE: Cell<bool> = const { Cell::new(false) };
    /// The thread that has parked last.
    pub static PARKED: Cell<Option<thread::Thread>> = const { Cell::new(None) };
}

/// Loom treats `SeqCst` accesses as `AcqRel`, but supports fences. So a fence follows each `SeqCst`
/// write, as on x86.
#[derive(Debug)]
pub struct Fenced<A>(A);

pub type AtomicBool = Fenced<loom::sync::atomic::AtomicBool>;
pub type AtomicU64 = Fenced<loom::sync::atomic::AtomicU64>;

fn fenced<T>(result: T, order: Ordering) -> T {
    if order == Ordering::SeqCst {
        loom::sync::atomic::fence(order);
    }
    result
}

impl AtomicBool {
    pub fn new(value: bool) -> Self {
        Self(loom::sync::atomic::AtomicBool::new(value))
    }

    pub fn load(&self, order: Ordering) -> bool {
        self.0.load(order)
    }

    /// Uses a swap, because loom does not order a plain store after concurrent writes.
    pub fn store(&self, value: bool, order: Ordering) {
        self.swap(value, order);
    }

    pub fn swap(&self, value: bool, order: Ordering) -> bool {
        fenced(self.0.swap(value, order), order)
    }
}

impl AtomicU64 {
    pub fn new(value: u64) -> Self {
        Self(loom::sync::atomic::AtomicU64::new(value))
    }

    pub fn load(&self, order: Ordering) -> u64 {
        self.0.load(order)
    }

    pub fn fetch_and(&self, mask: u64, order: Ordering) -> u64 {
        fenced(self.0.fetch_and(mask, order), order)
    }

    pub fn compare_exchange(
        &self,
        old: u64,
        new: u64,
        order: Ordering,
        failure: Ordering,
    ) -> Result<u64, u64> {
        fenced(self.0.compare_exchange(old, new, order, failure), order)
    }
}

#[derive(Debug, Default)]
pub struct Mutex<T>(loom::sync::Mutex<T>);

impl<T> Mutex<T> {
    pub fn new(value: T) -> Self {
        Self(loom::sync::Mutex::new(value))
    }

    pub fn lock(&self) -> loom::sync::MutexGuard<'_, T> {
        self.0.lock().unwrap()
    }
}

/// Model of tokio's `Notify` for one waiting task: the permit and the task's waker.
#[derive(Debug, Default)]
pub struct Notify(Mutex<(bool, Option<Waker>)>);

impl Notify {
    pub fn new() -> Self {
        Self::default()
    }

    pub fn notify_one(&self) {
        let (_, waker) = std::mem::replace(&mut *self.0.lock(), (true, None));
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    pub async fn notified(&self) {
        poll_fn(|context| {
            let waiting = (false, Some(context.waker().clone()));
            let (has_permit, _) = std::mem::replace(&mut *self.0.lock(), waiting);
            if has_permit {
                Poll::Ready(())
            } else {
                Poll::Pending
            }
        })
        .await;
    }
}

pub struct Instant;

impl Instant {
    pub fn now() -> Self {
        Self
    }

    pub fn elapsed(&self) -> Duration {
        if TIMEOUTS_EXPIRE.get() {
            Duration::MAX
        } else {
            Duration::ZERO
        }
    }
}

pub mod thread {
    use std::time::Duration;

    pub use loom::thread::{Builder, Thread};

    pub fn sleep(_: Duration) {
        loom::thread::yield_now();
    }

    pub fn park_timeout(_: Duration) {
        if !super::TIMEOUTS_EXPIRE.get() {
            super::PARKED.set(Some(loom::thread::current()));
            loom::thread::park();
        }
    }
}
