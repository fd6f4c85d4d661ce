//! Limits for the memory, the rate and the concurrency of transfers to and from the object store.
//! The *link* is the network path to the store, which all transfers share.
//!
//! [`Budget`] limits memory, [`Pacer`] limits the rate, and [`InFlight`] adapts the concurrency to
//! the speed of the link. [`Link`] makes uploads wait for an [`InFlight`] limit.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep_until, timeout};

/// Time after which a request without progress fails.
pub const STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// Time after which a download without progress is assumed not to use the link.
const SILENCE: Duration = Duration::from_secs(3);
/// Rate that is assumed for bytes whose progress cannot be observed, such as those in a socket
/// buffer or in a read from a file system.
const UNOBSERVED_BYTES_PER_SECOND: u64 = 128 << 10;
/// A transfer that takes longer shows that too many share the link.
const SLOW_TRANSFER: Duration = Duration::from_secs(10);

/// Returns the time after which a request fails if it shows no progress while it transfers these
/// bytes.
pub fn stall_timeout(unobserved_bytes: u64) -> Duration {
    STALL_TIMEOUT + transfer_time(unobserved_bytes)
}

/// Returns the time that these bytes are assumed to take.
pub fn transfer_time(unobserved_bytes: u64) -> Duration {
    Duration::from_secs(unobserved_bytes / UNOBSERVED_BYTES_PER_SECOND)
}

/// Waits for `request`. Calls `on_silence` once if `progress` is not notified for `SILENCE` plus
/// the assumed time for `unobserved_bytes`. The request continues in either case.
pub async fn watch<T>(
    request: impl Future<Output = T>,
    progress: &Notify,
    unobserved_bytes: u64,
    on_silence: impl FnOnce(),
) -> T {
    let silence = SILENCE + transfer_time(unobserved_bytes);
    let until_silent = async { while timeout(silence, progress.notified()).await.is_ok() {} };

    let mut request = pin!(request);
    tokio::select! {
        response = &mut request => return response,
        () = until_silent => on_silence(),
    }

    request.await
}

/// The bytes in flight in one direction. Their limit grows while the transfers are fast, and is
/// halved by each slow one.
pub struct InFlight {
    bytes: u64,
    limit_bytes: u64,
    limit_bytes_min: u64,
}

impl InFlight {
    pub fn new(limit_bytes: u64, limit_bytes_min: u64) -> Self {
        Self {
            bytes: 0,
            limit_bytes,
            limit_bytes_min,
        }
    }

    /// Returns whether another transfer may start. Its size does not matter, so that one that
    /// exceeds the limit can still run.
    pub fn has_room(&self) -> bool {
        self.bytes < self.limit_bytes
    }

    /// Returns whether less than half of the limit is used.
    pub fn has_spare_room(&self) -> bool {
        2 * self.bytes < self.limit_bytes
    }

    pub fn start(&mut self, bytes: u64) {
        self.bytes += bytes;
    }

    /// Ends a transfer, and adapts the limit to its `duration`. That is `None` if it says nothing
    /// about the link.
    pub fn finish(&mut self, bytes: u64, duration: Option<Duration>) {
        if let Some(duration) = duration {
            if duration > SLOW_TRANSFER {
                self.limit_bytes = (self.limit_bytes / 2).max(self.limit_bytes_min);
            } else if duration < SLOW_TRANSFER / 2 && !self.has_spare_room() {
                // A fast transfer justifies a higher limit only if the current one is in use.
                self.limit_bytes += bytes;
            }
        }

        self.bytes -= bytes;
    }
}

/// Starts transfers in the order of their arrival, within an [`InFlight`] limit.
pub struct Link {
    in_flight: Mutex<InFlight>,
    /// Held by the next transfer while it waits.
    turn: tokio::sync::Mutex<()>,
    finished: Notify,
}

/// Ends a transfer, also if it is cancelled.
struct Transfer<'a> {
    link: &'a Link,
    bytes: u64,
    duration: Option<Duration>,
}

impl Link {
    pub fn new(in_flight: InFlight) -> Self {
        Self {
            in_flight: Mutex::new(in_flight),
            turn: tokio::sync::Mutex::default(),
            finished: Notify::new(),
        }
    }

    /// Runs `request`, which transfers `bytes`, once the link has room.
    pub async fn transfer<T, E>(
        &self,
        bytes: u64,
        request: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        let turn = self.turn.lock().await;
        while !self.in_flight.lock().has_room() {
            self.finished.notified().await;
        }
        self.in_flight.lock().start(bytes);
        drop(turn);

        let mut transfer = Transfer {
            link: self,
            bytes,
            duration: None,
        };
        let start = Instant::now();
        let result = request.await;

        // A quick failure says nothing about the speed of the link.
        let duration = start.elapsed();
        if result.is_ok() || duration > SLOW_TRANSFER {
            transfer.duration = Some(duration);
        }
        drop(transfer);

        result
    }
}

impl Drop for Transfer<'_> {
    fn drop(&mut self) {
        self.link.in_flight.lock().finish(self.bytes, self.duration);
        self.link.finished.notify_one();
    }
}

/// Spreads transfers over time, so that they keep a rate.
#[derive(Default)]
pub struct Pacer {
    next: Mutex<Option<NextStart>>,
}

/// The time at which the previous transfers have used up their share of a rate.
#[derive(Clone, Copy)]
struct NextStart {
    at: Instant,
    bytes_per_second: i64,
}

impl Pacer {
    /// Waits until `bytes` may be transferred.
    pub async fn wait(&self, bytes: u64, bytes_per_second: i64) {
        let now = Instant::now();
        let duration = Duration::from_secs_f64(bytes as f64 / bytes_per_second.max(1) as f64);

        let start = {
            let mut next = self.next.lock();
            // A new rate applies at once, without the delay that the previous one has built up.
            let start = match *next {
                Some(next) if next.bytes_per_second == bytes_per_second => next.at.max(now),
                _ => now,
            };
            *next = Some(NextStart {
                at: start + duration,
                bytes_per_second,
            });
            start
        };

        if start > now {
            sleep_until(start).await;
        }
    }
}

/// A number of bytes that users share. A request for more than all of them gets all of them.
pub struct Budget {
    /// One permit for each KiB, because a request can acquire at most `u32::MAX` permits.
    kib: Arc<Semaphore>,
    total_kib: u32,
}

impl Budget {
    pub fn new(bytes: u64) -> Self {
        let total_kib = (bytes >> 10).clamp(1, u32::MAX.into()) as u32;
        Self {
            kib: Arc::new(Semaphore::new(total_kib as usize)),
            total_kib,
        }
    }

    /// Waits until `bytes` are free. They are reserved until the result is dropped. It is never
    /// `None`, because the semaphore is never closed.
    pub async fn acquire(&self, bytes: u64) -> Option<OwnedSemaphorePermit> {
        self.kib
            .clone()
            .acquire_many_owned(self.permits(bytes))
            .await
            .ok()
    }

    pub fn try_acquire(&self, bytes: u64) -> Option<OwnedSemaphorePermit> {
        self.kib
            .clone()
            .try_acquire_many_owned(self.permits(bytes))
            .ok()
    }

    fn permits(&self, bytes: u64) -> u32 {
        bytes.div_ceil(1 << 10).min(self.total_kib.into()) as u32
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use futures::future::join_all;
    use tokio::time::sleep;

    use super::*;

    /// Runs 40 transfers of one byte that each take `duration`. Returns the number in flight when
    /// the last one starts.
    async fn concurrency(link: &Link, duration: Duration) -> u32 {
        let running = Cell::new(0);
        let last = Cell::new(0);
        let request = async || {
            running.set(running.get() + 1);
            last.set(running.get());
            sleep(duration).await;
            running.set(running.get() - 1);
            Ok::<_, ()>(())
        };

        join_all((0..40).map(|_| link.transfer(1, request()))).await;
        last.get()
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_transfer_without_progress_is_silent() {
        for (pause, expected) in [(SILENCE / 2, false), (2 * SILENCE, true)] {
            let progress = Notify::new();
            let mut is_silent = false;
            let request = async {
                for _ in 0..10 {
                    sleep(pause).await;
                    progress.notify_one();
                }
            };

            watch(request, &progress, 0, || is_silent = true).await;
            assert_eq!(is_silent, expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn concurrency_follows_the_speed_of_the_link() {
        let link = Link::new(InFlight::new(2, 1));
        assert!(concurrency(&link, Duration::from_secs(1)).await >= 8);
        assert_eq!(concurrency(&link, 2 * SLOW_TRANSFER).await, 1);
        assert!(concurrency(&link, Duration::from_secs(1)).await >= 8);
        assert_eq!(link.in_flight.lock().bytes, 0);
    }
}
