//! Idle time of the threads that handle requests. Kafka has separate network and request threads,
//! with a metric for each; here the same threads do both.

use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::runtime::{Handle, RuntimeMetrics};

use super::Page;
use super::families::{HANDLER_IDLE, NETWORK_IDLE};

/// Minimum measurement time. Over a shorter time, the share has little meaning.
const WINDOW: Duration = Duration::from_secs(10);

pub struct Idle {
    runtime: RuntimeMetrics,
    readings: Mutex<Readings>,
}

struct Readings {
    at: Instant,
    busy: Duration,
    /// Idle time of an average thread since the start. It never decreases.
    idle: Duration,
    /// Time and `idle` at the start of the previous and of the current window.
    windows: [(Instant, Duration); 2],
}

impl Idle {
    /// Starts to measure the current runtime.
    pub fn watch() -> Self {
        let (runtime, at, idle) = (Handle::current().metrics(), Instant::now(), Duration::ZERO);
        let readings = Mutex::new(Readings {
            at,
            busy: busy_time(&runtime),
            idle,
            windows: [(at, idle); 2],
        });
        Self { runtime, readings }
    }

    pub(super) fn write(&self, page: &mut Page<'_>) {
        let last = &mut *self.readings.lock();
        let (now, busy) = (Instant::now(), busy_time(&self.runtime));
        last.idle += (now - last.at).saturating_sub(busy.saturating_sub(last.busy));
        (last.at, last.busy) = (now, busy);
        if now - last.windows[1].0 >= WINDOW {
            last.windows = [last.windows[1], (now, last.idle)];
        }
        let (since, idle_before) = last.windows[0];
        page.one(
            &NETWORK_IDLE,
            last.idle
                .saturating_sub(idle_before)
                .div_duration_f64(now - since),
        );
        page.one(&HANDLER_IDLE, last.idle.as_nanos());
    }
}

/// Returns the busy time of an average thread.
fn busy_time(runtime: &RuntimeMetrics) -> Duration {
    let busy = (0..runtime.num_workers()).map(|thread| runtime.worker_total_busy_duration(thread));
    busy.sum::<Duration>() / runtime.num_workers() as u32
}
