//! The producer of `ottla produce`, and the two ways in which the command ends.
//!
//! - At the end of the input, the main task calls [`Writer::close`], which flushes the records and
//!   commits or aborts the transaction.
//! - After SIGINT or SIGTERM, the *signal task* flushes the records or aborts the transaction, and
//!   exits the process. It is a separate task, because the main task may be blocked in a read.
//!
//! Only one of the two may end the transaction, and no record may be sent afterwards. The main task
//! therefore holds `producer_lock` for each record and for the commit. The signal task takes the
//! same lock and does not release it before the process exits.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use ottla_base::ErrorCode;
use ottla_client::producer::{Completed, Record, TopicWriter};
use ottla_client::signals::Signals;
use ottla_client::{Client, ClientError, Producer, ProducerSettings};
use signal_hook::consts::{SIGINT, SIGTERM};
use tokio::sync::{Mutex, MutexGuard};
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::encoding::Encoders;
use super::progress::{self, Progress};
use crate::CommandError;
use crate::output::Output;

/// Time that the command waits for the broker after a signal.
const FINISH_TIMEOUT: Duration = Duration::from_secs(5);

/// Writes records to one topic. The main task and the signal task share it.
pub struct Writer {
    producer: Arc<Producer<()>>,
    topic: TopicWriter<()>,
    pub encoders: Encoders,
    pub progress: Arc<Progress>,
    /// Held to send a record or to end the transaction. See the module documentation.
    producer_lock: Mutex<()>,
    is_transactional: bool,
    /// Whether SIGINT or SIGTERM has arrived. The signal handler sets this directly.
    ///
    /// In `generate | ottla produce`, Ctrl-C also ends `generate`. The main task may then read the
    /// end of its input before the signal task wakes up. Without the flag, it would take the
    /// truncated input as complete, and commit the transaction.
    is_interrupted: Arc<AtomicBool>,
}

impl Writer {
    /// Opens the producer, and starts a task that warns if the broker stops acknowledging records.
    pub async fn open(
        client: Arc<Client>,
        settings: ProducerSettings,
        topic: &str,
        encoders: Encoders,
        is_transactional: bool,
    ) -> Result<Self, CommandError> {
        let progress = Arc::new(Progress::new(topic));
        let on_completed = {
            let progress = progress.clone();
            move |batch: Completed<'_, ()>| progress.complete(&batch)
        };

        let linger = settings.linger;
        let producer = Arc::new(Producer::open(client, settings, on_completed).await?);
        tokio::spawn(progress::warn_if_stalled(
            progress.clone(),
            producer.clone(),
            linger,
        ));

        Ok(Self {
            topic: producer.topic(topic).await?,
            producer,
            encoders,
            progress,
            producer_lock: Mutex::new(()),
            is_transactional,
            is_interrupted: Arc::default(),
        })
    }

    /// Installs the signal handlers, and begins the transaction if there is one. Returns the signal
    /// task, which the caller passes to [`Self::close`].
    pub fn begin(self: &Arc<Self>, output: Output) -> Result<JoinHandle<()>, CommandError> {
        let signals = Signals::new()?;
        for signal in [SIGINT, SIGTERM] {
            signal_hook::flag::register(signal, self.is_interrupted.clone())?;
        }

        if self.is_transactional {
            self.producer.begin()?;
        }
        Ok(tokio::spawn(
            Arc::clone(self).exit_after_signal(signals, output),
        ))
    }

    pub fn partition_count(&self) -> usize {
        self.topic.partition_count()
    }

    pub fn is_interrupted(&self) -> bool {
        self.is_interrupted.load(Ordering::SeqCst)
    }

    /// Passes a record to the producer. Its result is counted in `progress` later.
    pub async fn send(&self, record: Record<'_>) {
        let _guard = self.producer_lock.lock().await;
        self.progress.add_sent();
        self.topic.send(record, ()).await;
    }

    /// Flushes the records, ends the transaction, and prints the summary. Returns the result of the
    /// command.
    ///
    /// If `input_result` is an error, such as an invalid line, the earlier records are still
    /// flushed, but a transaction is aborted.
    pub async fn close(
        &self,
        input_result: Result<(), CommandError>,
        signal_task: JoinHandle<()>,
        output: Output,
    ) -> Result<(), CommandError> {
        self.producer.flush().await;
        if self.is_interrupted() {
            // The input may be truncated. Wait until the signal task exits the process.
            return std::future::pending().await;
        }

        // Hold the lock, so that a signal cannot abort the transaction while it is being committed.
        let _guard = self.producer_lock.lock().await;
        let mut result = input_result.and_then(|()| self.progress.result());
        if self.is_transactional {
            result = self.end_transaction(result).await;
        }
        signal_task.abort();

        self.progress.print_summary(output)?;
        result
    }

    /// Commits the transaction if `write_result` is a success. Aborts it otherwise, and also if the
    /// commit fails.
    async fn end_transaction(
        &self,
        write_result: Result<(), CommandError>,
    ) -> Result<(), CommandError> {
        if let Err(error) = write_result {
            self.abort_transaction().await;
            return Err(error);
        }
        if let Err(error) = self.producer.commit().await {
            self.abort_transaction().await;
            return Err(error.into());
        }
        Ok(())
    }

    /// Aborts the transaction, and counts its records as failed.
    async fn abort_transaction(&self) {
        // A fencing error counts as success: a new producer with the same id, or `ottla txn abort`,
        // has already aborted the transaction.
        if let Err(error) = self.producer.abort().await
            && !is_fenced(&error)
        {
            eprintln!(
                "failed to abort the transaction; the broker aborts it after its timeout: {error}"
            );
        }

        self.progress.discard();
    }

    /// Runs the signal task: waits for a signal, stops writing, and exits the process. Gives up on
    /// the broker after [`FINISH_TIMEOUT`] or a second signal.
    async fn exit_after_signal(self: Arc<Self>, mut signals: Signals, output: Output) {
        let exit_code = signals.next().await;

        // The guard lives until the process exits, so the main task sends no further record.
        let guard = tokio::select! {
            stopped = timeout(FINISH_TIMEOUT, self.stop_writing()) => stopped.ok(),
            _ = signals.next() => None,
        };

        let has_given_up = guard.is_none();
        if has_given_up {
            self.progress.give_up();
            if self.is_transactional {
                self.progress.discard();
            }
        }

        let _ = self.progress.print_summary(output);
        if let Err(error) = self.progress.result() {
            eprintln!("error: {error}");
        }
        std::process::exit(exit_code.into());
    }

    /// Takes `producer_lock`, and then aborts the transaction or flushes the records. Returns the
    /// guard of the lock.
    async fn stop_writing(&self) -> MutexGuard<'_, ()> {
        let guard = self.producer_lock.lock().await;
        if self.is_transactional {
            self.abort_transaction().await;
        } else {
            self.producer.flush().await;
        }
        guard
    }
}

fn is_fenced(error: &ClientError) -> bool {
    matches!(
        error.code(),
        Some(ErrorCode::ProducerFenced | ErrorCode::InvalidProducerEpoch)
    )
}
