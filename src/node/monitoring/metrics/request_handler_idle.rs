//! Idle time of the threads that handle requests. Kafka has separate network and request threads,
//! with a metric for each; here the same threads do both.
//!
//! `HANDLER_IDLE` is the total idle time, from which the rates are derived. `NETWORK_IDLE` is the
//! recent idle share, from 0 to 1. Both are updated only when the metrics are requested.

use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::runtime::{Handle, RuntimeMetrics};

use super::Page;
use super::families::{HANDLER_IDLE, NETWORK_IDLE};

/// Minimum measurement time. Over a shorter time, the share has little meaning.
const WINDOW: Duration = Duration::from_secs(10);

/// Derives the idle time from the busy time that the Tokio runtime measures.
pub struct Idle {
    runtime: RuntimeMetrics,
    readings: Mutex<Readings>,
}

struct Readings {
    /// Time of the latest reading.
    at: Instant,
    /// Busy time of an average thread at that time.
    busy: Duration,
    /// Idle time of an average thread since the start. It never decreases.
    idle: Duration,

    /// The idle share is measured from the start of the previous window, so that it covers at least
    /// one whole window.
    previous_window: WindowStart,
    current_window: WindowStart,
}

#[derive(Clone, Copy)]
struct WindowStart {
    at: Instant,
    idle: Duration,
}

impl Idle {
    /// Starts to measure the current runtime.
    pub fn watch() -> Self {
        let runtime = Handle::current().metrics();
        let start = WindowStart {
            at: Instant::now(),
            idle: Duration::ZERO,
        };

        let readings = Mutex::new(Readings {
            at: start.at,
            busy: busy_time(&runtime),
            idle: start.idle,
            previous_window: start,
            current_window: start,
        });
        Self { runtime, readings }
    }

    /// Takes a new reading, and writes both metrics.
    pub(super) fn write(&self, page: &mut Page<'_>) {
        let mut readings = self.readings.lock();
        readings.record(Instant::now(), busy_time(&self.runtime));

        page.one(&NETWORK_IDLE, readings.recent_idle_share());
        page.one(&HANDLER_IDLE, readings.idle.as_nanos());
    }
}

impl Readings {
    /// Adds the idle time since the latest reading, and starts a new window if one is due.
    fn record(&mut self, now: Instant, busy: Duration) {
        // Tokio publishes busy time in batches, so an interval can show more busy time than has
        // elapsed. It then adds no idle time.
        let elapsed = now - self.at;
        let newly_busy = busy.saturating_sub(self.busy);
        self.idle += elapsed.saturating_sub(newly_busy);
        self.at = now;
        self.busy = busy;

        if now - self.current_window.at >= WINDOW {
            self.previous_window = self.current_window;
            self.current_window = WindowStart {
                at: now,
                idle: self.idle,
            };
        }
    }

    /// Returns the idle share from the start of the previous window to the latest reading.
    fn recent_idle_share(&self) -> f64 {
        let start = self.previous_window;
        let recent_idle = self.idle.saturating_sub(start.idle);
        recent_idle.div_duration_f64(self.at - start.at)
    }
}

/// Returns the busy time of an average thread.
fn busy_time(runtime: &RuntimeMetrics) -> Duration {
    let busy = (0..runtime.num_workers()).map(|thread| runtime.worker_total_busy_duration(thread));
    busy.sum::<Duration>() / runtime.num_workers() as u32
}
