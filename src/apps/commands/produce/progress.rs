//! Progress and result of `ottla produce`.

use std::io::{IsTerminal as _, stderr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use ottla_client::Producer;
use ottla_client::producer::Completed;
use parking_lot::Mutex;
use serde::Serialize;
use tokio::time::sleep;

use crate::CommandError;
use crate::output::{Output, count};

/// Time before the progress is shown, and between two updates.
const SHOW_AFTER: Duration = Duration::from_secs(1);
const SHOW_EVERY: Duration = Duration::from_millis(250);
/// Time without an acknowledgement after which a warning is printed.
const STALLED_AFTER: Duration = Duration::from_secs(2);

/// Progress counters, updated by the tasks that write records.
pub struct Progress {
    topic: String,
    start: Instant,
    read_bytes: AtomicU64,
    sent: AtomicU64,
    written: AtomicU64,
    failed: AtomicU64,
    /// Partition and offset of the last batch.
    last: Mutex<Option<(i32, i64)>>,
    error: Mutex<Option<String>>,
}

#[derive(Serialize)]
struct Summary<'a> {
    topic: &'a str,
    written: u64,
    failed: u64,
    /// Partition and offset are only set if exactly one record was written.
    partition: Option<i32>,
    offset: Option<i64>,
}

impl Progress {
    pub fn new(topic: &str) -> Self {
        Self {
            topic: topic.to_owned(),
            start: Instant::now(),
            read_bytes: AtomicU64::new(0),
            sent: AtomicU64::new(0),
            written: AtomicU64::new(0),
            failed: AtomicU64::new(0),
            last: Mutex::new(None),
            error: Mutex::new(None),
        }
    }

    pub fn add_read(&self, bytes: usize) {
        self.read_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    pub fn add_sent(&self) {
        self.sent.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the number of sent records that have been neither acknowledged nor failed.
    fn pending(&self) -> u64 {
        let completed = self.written.load(Ordering::Relaxed) + self.failed.load(Ordering::Relaxed);
        self.sent.load(Ordering::Relaxed).saturating_sub(completed)
    }

    /// Counts all pending records as failed, because the command exits without waiting for them.
    pub fn give_up(&self) {
        self.fail(self.pending(), "the broker has not acknowledged them");
    }

    fn fail(&self, records: u64, reason: &str) {
        if records > 0 {
            self.failed.fetch_add(records, Ordering::Relaxed);
            self.error.lock().get_or_insert_with(|| reason.to_owned());
        }
    }

    pub fn complete(&self, batch: &Completed<'_, ()>) {
        let records = batch.contexts.len() as u64;
        match batch.result {
            Ok(offset) => {
                self.written.fetch_add(records, Ordering::Relaxed);
                *self.last.lock() = Some((batch.partition, offset)).filter(|_| offset >= 0);
            }
            Err(error) => self.fail(records, &error.to_string()),
        }
    }

    pub fn has_failed(&self) -> bool {
        self.failed.load(Ordering::Relaxed) > 0
    }

    /// Counts all written records as failed, because their transaction was aborted.
    pub fn discard(&self) {
        let written = self.written.swap(0, Ordering::Relaxed);
        self.fail(written, "the transaction was aborted");
    }

    pub fn result(&self) -> Result<(), CommandError> {
        let failed = self.failed.load(Ordering::Relaxed);
        match &*self.error.lock() {
            Some(error) => Err(CommandError::Failed(format!(
                "{} not written: {error}",
                records(failed)
            ))),
            None => Ok(()),
        }
    }

    /// Prints the number of written records. For a single record, also prints its partition and
    /// offset.
    pub fn print_summary(&self, output: Output) -> Result<(), CommandError> {
        let written = self.written.load(Ordering::Relaxed);
        let last = self.last.lock().filter(|_| written == 1);
        let summary = Summary {
            topic: &self.topic,
            written,
            failed: self.failed.load(Ordering::Relaxed),
            partition: last.map(|(partition, _)| partition),
            offset: last.map(|(_, offset)| offset),
        };
        if stderr().is_terminal() {
            // Erase the progress, which is longer than the summary.
            std::eprint!("\r\x1b[K");
        }
        output.print(&summary, || {
            let location =
                last.map(|(partition, offset)| format!(": partition {partition}, offset {offset}"));
            let location = location.unwrap_or_default();
            println!("{} written to {}{location}", records(written), self.topic);
        })
    }
}

fn records(number: u64) -> String {
    count(number as usize, "record")
}

/// Shows a progress line on the terminal. It includes a percentage if the size of the input is
/// known.
pub async fn show(progress: Arc<Progress>, input_bytes: Option<u64>) {
    sleep(SHOW_AFTER).await;
    loop {
        let read = progress.read_bytes.load(Ordering::Relaxed);
        let part = input_bytes
            .filter(|size| *size > 0)
            .map(|size| format!("{:3}%  ", read * 100 / size));
        let mib = read as f64 / f64::from(1 << 20);
        std::eprint!(
            "\r{}{} written, {mib:.1} MiB read, {:.1} MiB/s\x1b[K\r",
            part.unwrap_or_default(),
            records(progress.written.load(Ordering::Relaxed)),
            mib / progress.start.elapsed().as_secs_f64(),
        );
        sleep(SHOW_EVERY).await;
    }
}

/// Prints a warning if records are pending and none completes for [`STALLED_AFTER`] plus `linger`.
pub async fn warn_if_stalled(
    progress: Arc<Progress>,
    producer: Arc<Producer<()>>,
    linger: Duration,
) {
    let completed =
        || progress.written.load(Ordering::Relaxed) + progress.failed.load(Ordering::Relaxed);
    let (mut last, mut since) = (completed(), Instant::now());
    while since.elapsed() < STALLED_AFTER + linger {
        sleep(SHOW_EVERY).await;
        let now = completed();
        if now != last || progress.pending() == 0 {
            (last, since) = (now, Instant::now());
        }
    }
    let pending = records(progress.pending());
    let reason = match producer.retry_reason() {
        Some(error) => format!(
            "The broker responds with {}: {}",
            error.code.name(),
            error.message.trim_end_matches('.')
        ),
        None => "The broker does not respond".to_owned(),
    };
    eprintln!("{reason}. Retrying to write {pending}; Ctrl-C gives up.");
}
