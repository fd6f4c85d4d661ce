//! Writes log lines to standard error or a file on a thread of their own, so that a log collector
//! or a disk that hangs stops no request.
//!
//! A thread that logs normally waits until its line is written, so that a crash loses no line. If
//! the output is slow, this degrades in two steps:
//!
//! 1. All threads together may wait only for `WAIT_BUDGET` in each `BUDGET_PERIOD`. After that,
//!    they queue their lines and continue at once.
//! 2. When the queue is full, further lines are dropped. They are counted, like the lines whose
//!    write fails, and a warning follows when the output works again.
//!
//! The crate `tracing-appender` is no alternative: it never waits, limits the number of lines
//! instead of their size, and prints to the blocked output when it cannot flush.

use std::io::{self, Write};
use std::mem;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use ottla_api::configs::loggers;
use parking_lot::{Condvar, Mutex};

const QUEUE_BYTES_MAX: usize = 4 << 20;
/// Total time for which callers wait for their lines in one `BUDGET_PERIOD`.
const WAIT_BUDGET: Duration = Duration::from_millis(100);
const BUDGET_PERIOD: Duration = Duration::from_secs(10);
const FLUSH_MAX: Duration = Duration::from_secs(1);

/// Queue of log lines, shared by the threads that log and the thread that writes.
pub struct LogOutput {
    queue: Mutex<Queue>,
    /// Wakes the writing thread.
    has_lines: Condvar,
    /// Wakes the callers that wait for their lines.
    has_written: Condvar,
}

struct Queue {
    lines: Vec<Vec<u8>>,
    /// Total size of `lines`.
    bytes: usize,

    /// Number of lines that were ever queued.
    queued: u64,
    /// Number of lines whose write has ended.
    written: u64,
    /// Whether lines were dropped since the last warning about that.
    has_dropped: bool,

    /// The part of [`WAIT_BUDGET`] that is left in this period.
    wait_left: Duration,
    /// The first write that ends after this time renews the budget. An output that hangs never
    /// renews it.
    renewal: Instant,
}

impl LogOutput {
    /// Starts the thread that writes to `sink`.
    pub fn start(sink: impl Write + Send + 'static) -> io::Result<Arc<Self>> {
        let queue = Queue {
            lines: Vec::new(),
            bytes: 0,
            queued: 0,
            written: 0,
            has_dropped: false,
            wait_left: WAIT_BUDGET,
            renewal: Instant::now(),
        };
        let output = Arc::new(Self {
            queue: Mutex::new(queue),
            has_lines: Condvar::new(),
            has_written: Condvar::new(),
        });

        let writer = output.clone();
        thread::Builder::new()
            .name("log".to_owned())
            .spawn(move || writer.run(sink))?;
        Ok(output)
    }

    /// Writes complete lines, or queues them if the output is slow.
    pub fn print(&self, line: Vec<u8>) {
        let mut queue = self.queue.lock();
        if queue.bytes >= QUEUE_BYTES_MAX {
            queue.has_dropped = true;
            return loggers::record_dropped_line();
        }

        queue.bytes += line.len();
        queue.lines.push(line);
        queue.queued += 1;
        self.has_lines.notify_one();

        let line_number = queue.queued;
        let wait_max = queue.wait_left;
        let wait_start = Instant::now();
        self.has_written
            .wait_while_for(&mut queue, |queue| queue.written < line_number, wait_max);
        queue.wait_left = queue.wait_left.saturating_sub(wait_start.elapsed());
    }

    /// Waits a limited time until the queued lines are written. Call this before the process exits.
    pub fn flush(&self) {
        let mut queue = self.queue.lock();
        self.has_written.wait_while_for(
            &mut queue,
            |queue| queue.written < queue.queued,
            FLUSH_MAX,
        );
    }

    /// Main loop of the writing thread.
    fn run(&self, mut sink: impl Write) {
        loop {
            let lines = self.take_lines();

            // One write for each line, so that a pipe does not mix it with the output of other
            // processes.
            let mut has_failed = false;
            for line in &lines {
                if sink.write_all(line).is_err() {
                    loggers::record_dropped_line();
                    has_failed = true;
                }
            }

            if self.record_written(lines.len(), has_failed) {
                let total = loggers::dropped_lines();
                tracing::warn!(
                    total,
                    "log lines were dropped, because the output did not accept them"
                );
            }
        }
    }

    /// Waits until the queue has lines, and removes all of them.
    fn take_lines(&self) -> Vec<Vec<u8>> {
        let mut queue = self.queue.lock();
        self.has_lines
            .wait_while(&mut queue, |queue| queue.lines.is_empty());

        queue.bytes = 0;
        mem::take(&mut queue.lines)
    }

    /// Wakes the callers. Returns whether to warn about dropped lines.
    fn record_written(&self, count: usize, has_failed: bool) -> bool {
        let mut queue = self.queue.lock();
        queue.written += count as u64;
        queue.has_dropped |= has_failed;
        self.has_written.notify_all();

        let now = Instant::now();
        if now >= queue.renewal {
            queue.wait_left = WAIT_BUDGET;
            queue.renewal = now + BUDGET_PERIOD;
        }

        // Warn only after a successful write. Otherwise the warning would probably be dropped too,
        // and cause another warning, without end.
        let must_warn = !has_failed && mem::take(&mut queue.has_dropped);
        if must_warn {
            // The writing thread logs the warning itself. With any budget left, `print` would make
            // it wait for a line that only this thread can write.
            queue.wait_left = Duration::ZERO;
        }
        must_warn
    }
}

/// Collects the text of one event, and prints it on drop.
pub struct EventWriter {
    output: Arc<LogOutput>,
    text: Vec<u8>,
}

impl EventWriter {
    pub fn new(output: Arc<LogOutput>) -> Self {
        Self {
            output,
            text: Vec::new(),
        }
    }
}

impl Write for EventWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.text.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Drop for EventWriter {
    fn drop(&mut self) {
        // A suppressed event has no text.
        if !self.text.is_empty() {
            self.output.print(mem::take(&mut self.text));
        }
    }
}
