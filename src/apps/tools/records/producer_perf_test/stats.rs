//! Latency and throughput of the records, in the format that scripts read.
//!
//! The latency of a record is the time from its send to its acknowledgement. A *window* is one
//! reporting interval, which ends with a progress line.
//!
//! With `--warmup-records`, the records after the warmup form the *steady state*. They are counted
//! twice: in the statistics of all records, and in separate steady-state statistics. Both print a
//! summary at the end, but only one of them prints progress lines at a time.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use ottla_client::ClientError;
use parking_lot::Mutex;

/// Target for the number of latencies that are kept for the percentiles. Longer tests are sampled.
const SAMPLES_MAX: u64 = 500_000;

/// Send time and size of a record in flight.
#[derive(Clone, Copy)]
pub struct Sent {
    /// Milliseconds since the start of the test. The value wraps around after 49 days, so
    /// latencies are computed with a wrapping subtraction.
    at_ms: u32,
    bytes: u32,
    /// Whether the record was sent after the warmup.
    is_steady: bool,
}

/// Measurements of all records, and of those after the warmup.
pub struct Measurements {
    start: OnceLock<Instant>,
    failed: AtomicU64,
    all: Mutex<Stats>,
    steady: Option<Mutex<Stats>>,
}

impl Measurements {
    pub fn new(records: u64, warmup: u64, reporting_ms: u64) -> Self {
        let all = Stats::new(Scope::AllRecords, records, reporting_ms);
        let steady =
            (warmup > 0).then(|| Stats::new(Scope::SteadyState, records - warmup, reporting_ms));

        Self {
            start: OnceLock::new(),
            failed: AtomicU64::new(0),
            all: Mutex::new(all),
            steady: steady.map(Mutex::new),
        }
    }

    /// Starts the clock.
    pub fn start(&self) {
        self.start.get_or_init(Instant::now);
    }

    /// Milliseconds since the start.
    fn now_ms(&self) -> u64 {
        self.start.get_or_init(Instant::now).elapsed().as_millis() as u64
    }

    /// Notes the send time of a record. The first record after the warmup starts the steady-state
    /// statistics, which then print the progress lines.
    pub fn note_send(&self, bytes: usize, is_steady: bool) -> Sent {
        let at_ms = self.now_ms();
        if is_steady && let Some(steady) = &self.steady {
            let mut steady = steady.lock();
            let is_first_steady_record = !steady.prints_progress;
            if is_first_steady_record {
                steady.start_steady_state(at_ms);
                self.all.lock().prints_progress = false;
            }
        }

        Sent {
            at_ms: at_ms as u32,
            bytes: bytes as u32,
            is_steady,
        }
    }

    /// Adds the records of an acknowledged batch.
    pub fn record(&self, records: &[Sent]) {
        let now_ms = self.now_ms();

        let mut all = self.all.lock();
        for sent in records {
            all.add(sent, now_ms);
        }
        drop(all);

        if let Some(steady) = &self.steady {
            let mut steady = steady.lock();
            for sent in records.iter().filter(|sent| sent.is_steady) {
                steady.add(sent, now_ms);
            }
        }
    }

    /// Counts the records of a failed batch, and prints the error.
    pub fn fail(&self, records: usize, error: &ClientError) {
        self.failed.fetch_add(records as u64, Ordering::Relaxed);
        eprintln!("{records} records failed: {error}");
    }

    pub fn print_total(&self) {
        let now_ms = self.now_ms();
        self.all.lock().print_total(now_ms);
        if let Some(steady) = &self.steady {
            steady.lock().print_total(now_ms);
        }
    }

    /// Prints the metrics that this producer has, like Kafka's tool prints those of the Java
    /// client.
    pub fn print_metrics(&self, client_id: &str) {
        let all = self.all.lock();
        let failed = self.failed.load(Ordering::Relaxed) as f64;
        let count = all.total.count as f64;
        let latency = all.total.latency_ms as f64 / count;
        let metrics = [
            ("record-error-total", failed),
            ("record-send-rate", count * 1000.0 / self.now_ms() as f64),
            ("record-send-total", count + failed),
            ("request-latency-avg", latency),
            ("request-latency-max", f64::from(all.total.latency_max_ms)),
        ];

        let name = |name: &str| format!("producer-metrics:{name}:{{client-id={client_id}}}");
        let width = metrics
            .iter()
            .map(|(metric, _)| name(metric).len())
            .max()
            .unwrap_or(0);

        println!("\n{:width$}   Value", "Metric Name");
        for (metric, value) in metrics {
            println!("{:width$} : {value:.3}", name(metric));
        }
    }
}

/// Counters of the records that were acknowledged since `start_ms`.
#[derive(Default)]
struct Sums {
    start_ms: u64,
    count: u64,
    bytes: u64,
    latency_ms: u64,
    latency_max_ms: u32,
}

impl Sums {
    fn add(&mut self, latency_ms: u32, bytes: u32) {
        self.count += 1;
        self.bytes += u64::from(bytes);
        self.latency_ms += u64::from(latency_ms);
        self.latency_max_ms = self.latency_max_ms.max(latency_ms);
    }

    fn rates(&self, now_ms: u64) -> Rates {
        // Count at least 1 ms, so that a very short period does not divide by zero.
        let per_second = 1000.0 / now_ms.saturating_sub(self.start_ms).max(1) as f64;
        let mib = self.bytes as f64 / (1 << 20) as f64;
        Rates {
            records_per_second: self.count as f64 * per_second,
            mib_per_second: mib * per_second,
            average_latency_ms: self.latency_ms as f64 / self.count as f64,
        }
    }
}

struct Rates {
    records_per_second: f64,
    mib_per_second: f64,
    average_latency_ms: f64,
}

/// Which records a [`Stats`] covers.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Scope {
    AllRecords,
    SteadyState,
}

/// Statistics of all records, or of those after the warmup.
struct Stats {
    scope: Scope,
    /// The statistics of all records print the progress lines until the warmup ends. The
    /// steady-state statistics print them from then on.
    prints_progress: bool,
    total: Sums,
    /// Totals since the last progress line.
    window: Sums,
    /// Latency of one in `records_per_sample` records.
    latencies: Vec<u32>,
    records_per_sample: u64,
    reporting_ms: u64,
}

impl Stats {
    fn new(scope: Scope, records: u64, reporting_ms: u64) -> Self {
        Self {
            scope,
            prints_progress: scope == Scope::AllRecords,
            total: Sums::default(),
            window: Sums::default(),
            latencies: Vec::new(),
            // The division rounds down, so almost twice `SAMPLES_MAX` latencies may be kept.
            records_per_sample: (records / SAMPLES_MAX).max(1),
            reporting_ms,
        }
    }

    fn start_steady_state(&mut self, now_ms: u64) {
        self.prints_progress = true;
        self.total.start_ms = now_ms;
        self.window.start_ms = now_ms;
    }

    /// Counts an acknowledged record, and ends the window if the reporting interval has passed.
    fn add(&mut self, sent: &Sent, now_ms: u64) {
        let latency_ms = (now_ms as u32).wrapping_sub(sent.at_ms);
        if self.total.count.is_multiple_of(self.records_per_sample) {
            self.latencies.push(latency_ms);
        }
        self.total.add(latency_ms, sent.bytes);
        self.window.add(latency_ms, sent.bytes);

        // Another thread may have started the window after `now_ms` was read.
        if now_ms.saturating_sub(self.window.start_ms) >= self.reporting_ms {
            self.end_window(now_ms);
        }
    }

    /// Prints the progress line, if it is the turn of these statistics, and starts the next window.
    fn end_window(&mut self, now_ms: u64) {
        let is_first_window = self.total.count == self.window.count;
        if self.scope == Scope::SteadyState && is_first_window {
            println!("In steady state.");
        }
        if self.prints_progress {
            self.print_window(now_ms);
        }

        self.window = Sums {
            start_ms: now_ms,
            ..Sums::default()
        };
    }

    fn print_window(&self, now_ms: u64) {
        let rates = self.window.rates(now_ms);
        println!(
            "{} records sent, {:.1} records/sec ({:.2} MB/sec), {:.1} ms avg latency, {:.1} ms \
             max latency.",
            self.window.count,
            rates.records_per_second,
            rates.mib_per_second,
            rates.average_latency_ms,
            f64::from(self.window.latency_max_ms)
        );
    }

    fn print_total(&mut self, now_ms: u64) {
        self.latencies.sort_unstable();
        let samples = &self.latencies;
        let percentile = |part: f64| {
            let index = (part * samples.len() as f64) as usize;
            samples.get(index).copied().unwrap_or(0)
        };

        let label = match self.scope {
            Scope::AllRecords => "",
            Scope::SteadyState => " steady state",
        };
        let rates = self.total.rates(now_ms);
        println!(
            "{}{} records sent, {:.6} records/sec ({:.2} MB/sec), {:.2} ms avg latency, {:.2} ms \
             max latency, {} ms 50th, {} ms 95th, {} ms 99th, {} ms 99.9th.",
            self.total.count,
            label,
            rates.records_per_second,
            rates.mib_per_second,
            rates.average_latency_ms,
            f64::from(self.total.latency_max_ms),
            percentile(0.5),
            percentile(0.95),
            percentile(0.99),
            percentile(0.999),
        );
    }
}
