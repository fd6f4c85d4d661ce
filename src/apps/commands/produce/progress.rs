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

    // Numbers of records. Each sent record is later counted as written or as failed.
    sent: AtomicU64,
    written: AtomicU64,
    failed: AtomicU64,

    /// Partition and offset of the last batch.
    last_batch: Mutex<Option<(i32, i64)>>,
    first_error: Mutex<Option<String>>,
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
            last_batch: Mutex::new(None),
            first_error: Mutex::new(None),
        }
    }

    pub fn add_read(&self, bytes: usize) {
        self.read_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    pub fn add_sent(&self) {
        self.sent.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the number of records that have been acknowledged or have failed.
    fn completed(&self) -> u64 {
        self.written.load(Ordering::Relaxed) + self.failed.load(Ordering::Relaxed)
    }

    /// Returns the number of sent records that have been neither acknowledged nor failed.
    fn pending(&self) -> u64 {
        let completed = self.completed();
        self.sent.load(Ordering::Relaxed).saturating_sub(completed)
    }

    /// Counts all pending records as failed, because the command exits without waiting for them.
    pub fn give_up(&self) {
        self.fail(self.pending(), "the broker has not acknowledged them");
    }

    fn fail(&self, records: u64, reason: &str) {
        if records > 0 {
            self.failed.fetch_add(records, Ordering::Relaxed);
            self.first_error
                .lock()
                .get_or_insert_with(|| reason.to_owned());
        }
    }

    /// Counts the records of a batch that the producer has completed.
    pub fn complete(&self, batch: &Completed<'_, ()>) {
        let records = batch.contexts.len() as u64;
        match batch.result {
            Ok(offset) => {
                self.written.fetch_add(records, Ordering::Relaxed);
                // With `acks=0`, there is no response and therefore no offset.
                *self.last_batch.lock() = (offset >= 0).then_some((batch.partition, offset));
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

    /// Fails with the first error if any record was not written.
    pub fn result(&self) -> Result<(), CommandError> {
        let failed = self.failed.load(Ordering::Relaxed);
        match &*self.first_error.lock() {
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
        let last_batch = *self.last_batch.lock();
        let location = if written == 1 { last_batch } else { None };
        let summary = Summary {
            topic: &self.topic,
            written,
            failed: self.failed.load(Ordering::Relaxed),
            partition: location.map(|(partition, _)| partition),
            offset: location.map(|(_, offset)| offset),
        };

        if stderr().is_terminal() {
            // Erase the progress, which is longer than the summary.
            std::eprint!("\r\x1b[K");
        }

        output.print(&summary, || {
            let location = match location {
                Some((partition, offset)) => format!(": partition {partition}, offset {offset}"),
                None => String::new(),
            };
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
        let read_bytes = progress.read_bytes.load(Ordering::Relaxed);
        let percent = match input_bytes {
            Some(input_bytes @ 1..) => format!("{:3}%  ", read_bytes * 100 / input_bytes),
            _ => String::new(),
        };
        let mib = read_bytes as f64 / f64::from(1 << 20);

        // `\r` and `\x1b[K` overwrite the previous line. This crate's own `eprint!` would escape
        // them.
        std::eprint!(
            "\r{}{} written, {mib:.1} MiB read, {:.1} MiB/s\x1b[K\r",
            percent,
            records(progress.written.load(Ordering::Relaxed)),
            mib / progress.start.elapsed().as_secs_f64(),
        );
        sleep(SHOW_EVERY).await;
    }
}

/// Prints one warning if records are pending and none completes for `STALLED_AFTER` plus `linger`,
/// the time for which the producer deliberately holds a batch back.
pub async fn warn_if_stalled(
    progress: Arc<Progress>,
    producer: Arc<Producer<()>>,
    linger: Duration,
) {
    let mut last_completed = progress.completed();
    let mut stalled_since = Instant::now();
    while stalled_since.elapsed() < STALLED_AFTER + linger {
        sleep(SHOW_EVERY).await;

        let completed = progress.completed();
        if completed != last_completed || progress.pending() == 0 {
            last_completed = completed;
            stalled_since = Instant::now();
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
