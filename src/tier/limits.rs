//! Limits for the memory and the rate of transfers.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep_until};

/// Spreads transfers over time, so that they keep a rate.
#[derive(Default)]
pub struct Pacer {
    /// The time at which the previous transfers are paid for, and the rate for which that was calculated.
    next: Mutex<Option<(Instant, i64)>>,
}

impl Pacer {
    /// Waits until `bytes` may be transferred.
    pub async fn wait(&self, bytes: u64, bytes_per_second: i64) {
        let (now, cost) = (
            Instant::now(),
            Duration::from_secs_f64(bytes as f64 / bytes_per_second.max(1) as f64),
        );
        let start = {
            let mut next = self.next.lock();
            let previous = next.filter(|(_, rate)| *rate == bytes_per_second);
            let start = previous.map_or(now, |(next, _)| next.max(now));
            *next = Some((start + cost, bytes_per_second));
            start
        };
        if start > now {
            sleep_until(start).await;
        }
    }
}

/// A number of bytes that users share. A request for more than all of them gets all of them.
pub struct Budget {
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

    pub async fn acquire(&self, bytes: u64) -> Option<OwnedSemaphorePermit> {
        self.kib
            .clone()
            .acquire_many_owned(self.permits(bytes))
            .await
            .ok()
    }

    pub fn try_acquire(&self, bytes: u64) -> Option<OwnedSemaphorePermit> {
        self.kib.clone().try_acquire_many_owned(self.permits(bytes)).ok()
    }

    fn permits(&self, bytes: u64) -> u32 {
        bytes.div_ceil(1 << 10).min(self.total_kib.into()) as u32
    }
}
