//! Idle share of the threads that handle requests. Kafka has separate network and request threads, with a metric for
//! each; here the same threads do both.

use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::runtime::Handle;

/// Minimum measurement time. Over a shorter time, the value has little meaning.
const WINDOW: Duration = Duration::from_secs(10);

pub struct Idle(Mutex<Reading>);

struct Reading {
    at: Instant,
    busy: Duration,
    /// Result of the last measurement.
    share: Option<f64>,
}

impl Idle {
    /// Starts the measurement. This function and [`Self::share`] must be called on the runtime that is measured.
    pub fn watch() -> Self {
        Self(Mutex::new(Reading {
            at: Instant::now(),
            busy: busy_time().0,
            share: None,
        }))
    }

    /// Returns the idle share since the last measurement, from 0 to 1.
    pub fn share(&self) -> f64 {
        let mut last = self.0.lock();
        let elapsed = last.at.elapsed();
        if let Some(share) = last.share.filter(|_| elapsed < WINDOW) {
            return share;
        }
        let (busy, threads) = busy_time();
        let possible = elapsed.as_secs_f64() * threads as f64;
        let taken = busy.saturating_sub(last.busy).as_secs_f64();
        let share = (1.0 - taken / possible.max(1e-9)).clamp(0.0, 1.0);
        if elapsed >= WINDOW {
            *last = Reading {
                at: Instant::now(),
                busy,
                share: Some(share),
            };
        }
        share
    }
}

/// Returns the total busy time of all threads, and the number of threads.
fn busy_time() -> (Duration, usize) {
    let metrics = Handle::current().metrics();
    let threads = metrics.num_workers();
    let busy = (0..threads).map(|thread| metrics.worker_total_busy_duration(thread));
    (busy.sum(), threads)
}
