//! Log compaction: retains the last record of each key. Offsets do not change, and consumers are
//! not blocked.
//!
//! ```text
//! plan               selects the range to compact, and groups segments
//! log_compaction     builds an offset map of the dirty range, and rewrites the segments
//!  ├ transactions    aborted transactions and unneeded markers
//!  └ filter          compaction of a single batch
//! reconciliation     removes the records that the leader's cleaner has removed
//! ```
//! `log/segment_output.rs` writes the new segment next to the old ones, and `log/segment_swap.rs`
//! replaces them.
//!
//! The cleaner threads in `replica/log_maintenance/log_cleaner` call [`next_log`] to select a log,
//! and [`Job::clean`].
//!
//! A thread *claims* a log before it rewrites it, which excludes other compactions and repairs. A
//! *damaged range* consists of offsets whose batches are corrupt on the disk, until a *repair*
//! fetches them from another replica.

mod filter;
mod log_compaction;
mod plan;
mod reconciliation;
mod transactions;

use std::sync::Arc;

use crate::config::LogConfig;
use crate::dirs::LogDirs;
use crate::error::StorageError;
use crate::log::{CompactionClaim, Log};
use log_compaction::LogCompaction;

pub use crate::error::CleanError;
pub use log_compaction::{Cleaned, CleanerMemory, CleanerThrottle};
pub use plan::Cleanable;

/// A log that is selected for compaction, and its range. `Job::clean` claims the log.
pub struct Job {
    log: Arc<Log>,
    cleanable: Cleanable,
}

/// Result of checking all compacted logs.
#[derive(Default)]
pub struct Found {
    /// The log with the highest priority, or `None` if no log needs compaction.
    pub job: Option<Job>,
    /// Highest dirty ratio of all logs, including those that do not need compaction yet.
    pub dirtiest_ratio: f64,
    /// Longest time by which any log exceeds `max.compaction.lag.ms`.
    pub overdue_ms: i64,
}

/// Selects the compacted log with the highest priority. A log whose state cannot be read is
/// excluded from compaction until the next start, unless its files have been removed in the
/// meantime or the error is transient.
///
/// Skips damaged logs until they are repaired, and logs that are moving to another directory.
/// During a move, this could happen otherwise:
///
/// 1. The move copies a record.
/// 2. Compaction removes the record from the original, and later its tombstone or abort marker.
/// 3. The copy replaces the original. It has the record, but not the tombstone or the marker.
///
/// A compaction that is already running when the move starts may finish. It only removes tombstones
/// and markers whose records an earlier compaction has removed.
pub fn next_log(dirs: &LogDirs, now_ms: i64) -> Found {
    let mut found = Found::default();
    for log in dirs.compacted_logs() {
        let config = log.config();
        if !config.cleanup_compact || !is_available(dirs, &log) {
            continue;
        }

        match Cleanable::of(&log, now_ms) {
            Ok(cleanable) => found.add(Job { log, cleanable }, &config),
            Err(error) => {
                let claim = log.cleaning().claim();
                handle_failure(&log, claim, &error.into());
            }
        }
    }
    found
}

/// Returns whether the cleaner may start to compact `log` now.
fn is_available(dirs: &LogDirs, log: &Log) -> bool {
    if log.is_closed() || log.is_offline() || !log.cleaning().is_idle() {
        return false;
    }

    let awaits_repair = !log.damaged_ranges().is_empty() || log.missing_segment().is_some();
    let is_moving = dirs.future_log(log.topic_partition()).is_some();
    !awaits_repair && !is_moving
}

impl Found {
    /// Includes a log in the maximums, and selects it if it is the dirtiest one that is due.
    fn add(&mut self, job: Job, config: &LogConfig) {
        let ratio = job.cleanable.ratio;
        self.dirtiest_ratio = self.dirtiest_ratio.max(ratio);
        self.overdue_ms = self.overdue_ms.max(job.cleanable.overdue_ms);

        let is_dirtier = self
            .job
            .as_ref()
            .is_none_or(|best| best.cleanable.ratio < ratio);
        if is_dirtier && job.cleanable.is_due(config) {
            self.job = Some(job);
        }
    }
}

impl Job {
    pub fn log(&self) -> &Arc<Log> {
        &self.log
    }

    /// Compacts the log and updates the checkpoint. Returns `None` if another thread is already
    /// compacting the log, or the compaction was cancelled or failed. Blocks.
    pub fn clean(
        &self,
        dirs: &LogDirs,
        memory: &CleanerMemory,
        throttle: CleanerThrottle<'_>,
        now_ms: i64,
    ) -> Option<Cleaned> {
        let claim = self.log.cleaning().claim()?;

        match self.log.clean(&self.cleanable, memory, throttle, now_ms) {
            Ok(cleaned) => {
                let checkpointed = dirs.checkpoint_cleaned(&self.log);
                if let Err(error) = checkpointed.and_then(|()| self.log.forget_compaction_end()) {
                    tracing::error!(%error, "failed to write cleaner-offset-checkpoint");
                }
                Some(cleaned)
            }
            // Neither is permanent: the compaction was cancelled, or a damaged transaction index
            // has not been rebuilt yet.
            Err(CleanError::Aborted | CleanError::Storage(StorageError::WrongTxnIndex)) => None,
            // A damaged log is compacted again after its repair, so it must not be marked as
            // uncleanable.
            Err(_) if !self.log.damaged_ranges().is_empty() => None,
            Err(error) if self.log.is_closed() => {
                tracing::debug!(
                    partition = %self.log.topic_partition(),
                    %error,
                    "log closed during compaction"
                );
                None
            }
            Err(error) => {
                handle_failure(&self.log, Some(claim), &error);
                None
            }
        }
    }
}

impl Log {
    /// Compacts the range `cleanable` of this log.
    pub fn clean(
        &self,
        cleanable: &Cleanable,
        memory: &CleanerMemory,
        throttle: CleanerThrottle<'_>,
        now_ms: i64,
    ) -> Result<Cleaned, CleanError> {
        let compact = || LogCompaction::new(self, cleanable, memory, throttle, now_ms).run();
        let cleaned = self.rewrite_before(cleanable.first_uncleanable, compact)?;
        self.set_cleaned_offset(cleaned.cleaned_to, cleanable.truncations)?;
        Ok(cleaned)
    }

    /// Checks and flushes the log, and then calls `rewrite`, which replaces the segments before
    /// `end`. Fails without calling it if these segments are damaged.
    fn rewrite_before<T>(
        &self,
        end: i64,
        rewrite: impl FnOnce() -> Result<T, CleanError>,
    ) -> Result<T, CleanError> {
        self.check_segments(0..end)?;

        if let Some(range) = self
            .damaged_ranges()
            .iter()
            .find(|range| range.first_offset < end)
        {
            let what = format!(
                "offsets {} to {} are damaged",
                range.first_offset, range.next_offset
            );
            return Err(StorageError::corrupt(&self.path(), what).into());
        }

        // Flush first. Otherwise, a power failure could lose the new value of a key after
        // compaction has removed the old one. Flushing up to `end` is not enough, because the
        // marker that commits the new value may be in the active segment.
        self.flush()?;

        let outcome = rewrite();
        if matches!(&outcome, Err(CleanError::Storage(error)) if error.is_damage()) {
            // The rewrite has found new damage. Locate it, so that the range is reported and not
            // served.
            self.recheck_segments_before(end)?;
        }
        outcome
    }

    /// Makes compaction retain tombstones and transaction markers beyond their delete horizon,
    /// until this wall-clock time. A follower that is catching up needs them: it may already have
    /// the records that they delete or abort.
    pub fn retain_tombstones_until(&self, until_ms: i64) {
        self.cleaning().retain_tombstones_until(until_ms);
    }

    /// Returns whether the time of [`Self::retain_tombstones_until`] is still ahead.
    pub fn retains_tombstones(&self, now_ms: i64) -> bool {
        self.cleaning().retains_tombstones(now_ms)
    }

    pub fn is_being_cleaned(&self) -> bool {
        self.cleaning().is_in_progress()
    }

    /// Returns whether the log is excluded from compaction: until the next start after a failure,
    /// or until it is repaired.
    pub fn is_uncleanable(&self) -> bool {
        self.cleaning().is_uncleanable()
            || (self.config().cleanup_compact && !self.damaged_ranges().is_empty())
    }
}

/// Logs a failed compaction, and excludes the log from further ones unless the cause is temporary.
/// `claim` is `None` if another thread has claimed the log, or if it is already excluded.
fn handle_failure(log: &Log, claim: Option<CompactionClaim<'_>>, error: &CleanError) {
    let partition = log.topic_partition();
    match error {
        // Retention, DeleteRecords or another process has removed a segment. Retention also
        // replaces missing files.
        CleanError::Storage(cause) if cause.is_not_found() => {
            tracing::warn!(
                %partition,
                %error,
                "log not cleaned this time: a segment file was removed"
            );
        }
        // The cleaner selects the log again after `log.cleaner.backoff.ms`.
        CleanError::Storage(cause) if cause.is_transient() => {
            tracing::warn!(%partition, %error, "compaction postponed");
        }
        _ => {
            tracing::error!(
                %partition,
                %error,
                "compaction failed; the log is not compacted until the next start"
            );
            if let Some(claim) = claim {
                claim.mark_uncleanable();
            }
        }
    }
}

#[cfg(test)]
mod tests;
