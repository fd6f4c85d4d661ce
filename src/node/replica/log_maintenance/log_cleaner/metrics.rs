//! Log cleaner metrics with the names that they have in Kafka, so that existing monitoring works.
//! They show a cleaner that falls behind, or has marked a log as uncleanable, long before a disk is
//! full.
//!
//! A *scan* (or check) is the search for the next log to clean, and a *pass* is the cleaning of one
//! log.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicI64, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use ottla_storage::LogDirs;
use ottla_storage::cleaner::{Cleanable, Found};
use parking_lot::Mutex;

/// Metrics updated by the cleaner threads.
#[derive(Debug, Default)]
pub struct CleanerMetrics {
    /// Highest dirty ratio of the last check, as the bits of a float.
    dirtiest_ratio: AtomicU64,
    /// Longest time by which a log exceeded `max.compaction.lag.ms` at the last check.
    overdue_ms: AtomicI64,
    /// Time of the last check, or of the start of the cleaner.
    last_scan_ms: AtomicI64,
    configured_threads: AtomicUsize,
    active_threads: AtomicUsize,
    /// Last pass of each thread.
    last_passes: Mutex<BTreeMap<usize, CleanerPass>>,
}

/// Statistics of the cleaning of one log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CleanerPass {
    pub bytes_read: u64,
    pub bytes_written: u64,
    pub elapsed: Duration,
}

/// Snapshot of the metrics.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CleanerStats {
    /// `max-dirty-percent`: dirty ratio of the dirtiest log.
    pub max_dirty_percent: u64,
    /// `time-since-last-run-ms`: time since the last scan.
    pub time_since_last_run_ms: i64,
    /// `cleaner-recopy-percent`: bytes written relative to bytes read in the last cleanings of all
    /// threads.
    pub cleaner_recopy_percent: u64,
    /// `max-clean-time-secs`: the longest of the threads' last cleanings.
    pub max_clean_time_secs: u64,
    /// `max-compaction-delay-secs`: longest time by which a record has exceeded
    /// `max.compaction.lag.ms`.
    pub max_compaction_delay_secs: u64,
    /// `uncleanable-partitions-count` and `uncleanable-bytes` of each log directory.
    pub uncleanable: Vec<Uncleanable>,
    /// `DeadThreadCount`: configured threads that are not running. They are restarted.
    pub dead_thread_count: usize,
}

/// The logs of one directory that are excluded from compaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Uncleanable {
    pub dir: PathBuf,
    pub partitions: usize,
    pub bytes: u64,
}

/// Guard that counts a cleaner thread as running until the guard is dropped.
pub(super) struct ActiveThreadGuard<'a>(&'a AtomicUsize);

impl CleanerMetrics {
    pub(super) fn new(now_ms: i64) -> Self {
        Self {
            last_scan_ms: AtomicI64::new(now_ms),
            ..Self::default()
        }
    }

    pub(super) fn set_configured_threads(&self, threads: usize) {
        self.configured_threads.store(threads, Ordering::Relaxed);
    }

    pub(super) fn count_active_thread(&self) -> ActiveThreadGuard<'_> {
        self.active_threads.fetch_add(1, Ordering::Relaxed);
        ActiveThreadGuard(&self.active_threads)
    }

    /// Records the result of a search for the next log to clean.
    pub(super) fn record_scan(&self, scan: &Found, now_ms: i64) {
        let ratio = scan.dirtiest_ratio.to_bits();
        self.dirtiest_ratio.store(ratio, Ordering::Relaxed);
        self.overdue_ms.store(scan.overdue_ms, Ordering::Relaxed);
        self.last_scan_ms.store(now_ms, Ordering::Relaxed);
    }

    pub(super) fn record_pass(&self, thread: usize, pass: CleanerPass) {
        self.last_passes.lock().insert(thread, pass);
    }

    pub(super) fn stats(&self, dirs: &LogDirs, now_ms: i64) -> CleanerStats {
        let passes = self.last_passes.lock();
        let total = CleanerPass {
            bytes_read: passes.values().map(|pass| pass.bytes_read).sum(),
            bytes_written: passes.values().map(|pass| pass.bytes_written).sum(),
            elapsed: passes
                .values()
                .map(|pass| pass.elapsed)
                .max()
                .unwrap_or_default(),
        };

        let dirtiest_ratio = f64::from_bits(self.dirtiest_ratio.load(Ordering::Relaxed));
        let configured_threads = self.configured_threads.load(Ordering::Relaxed);
        let overdue_ms = self.overdue_ms.load(Ordering::Relaxed);
        let last_scan_ms = self.last_scan_ms.load(Ordering::Relaxed);
        let uncleanable = dirs
            .dirs()
            .iter()
            .map(|dir| uncleanable_in(dirs, dir.path(), now_ms))
            .collect();
        let active_threads = self.active_threads.load(Ordering::Relaxed);

        CleanerStats {
            max_dirty_percent: (dirtiest_ratio * 100.0) as u64,
            time_since_last_run_ms: now_ms.saturating_sub(last_scan_ms).max(0),
            cleaner_recopy_percent: total.recopy_percent(),
            max_clean_time_secs: total.elapsed.as_secs(),
            max_compaction_delay_secs: overdue_ms.unsigned_abs() / 1000,
            uncleanable,
            dead_thread_count: configured_threads.saturating_sub(active_threads),
        }
    }
}

impl CleanerPass {
    /// Returns the written bytes as a percentage of the read bytes.
    pub fn recopy_percent(&self) -> u64 {
        100 * self.bytes_written / self.bytes_read.max(1)
    }

    /// Returns the read throughput.
    pub fn mb_per_s(&self) -> f64 {
        self.bytes_read as f64 / 1e6 / self.elapsed.as_secs_f64().max(1e-6)
    }
}

impl Drop for ActiveThreadGuard<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Sums up the uncleanable logs in the log directory `dir`.
fn uncleanable_in(dirs: &LogDirs, dir: &Path, now_ms: i64) -> Uncleanable {
    let mut sum = Uncleanable {
        dir: dir.to_owned(),
        partitions: 0,
        bytes: 0,
    };

    for log in dirs.logs() {
        if log.is_uncleanable() && log.path().parent() == Some(dir) {
            let cleanable = Cleanable::of(&log, now_ms);
            sum.partitions += 1;
            sum.bytes += cleanable.map_or(0, |cleanable| cleanable.cleanable_bytes);
        }
    }
    sum
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metrics_cover_the_last_pass_of_every_thread() {
        let metrics = CleanerMetrics::default();
        let dir = tempfile::tempdir().unwrap();
        let dirs = crate::test_dirs::open(dir.path());
        let pass = |bytes_read, bytes_written, seconds| CleanerPass {
            bytes_read,
            bytes_written,
            elapsed: Duration::from_secs(seconds),
        };

        metrics.record_pass(0, pass(9_000, 9_000, 90));
        metrics.record_pass(0, pass(100, 30, 5));
        metrics.record_pass(1, pass(300, 10, 2));
        let scan = Found {
            job: None,
            dirtiest_ratio: 0.427,
            overdue_ms: 12_345,
        };
        metrics.record_scan(&scan, 1000);
        metrics.set_configured_threads(3);
        let threads = (metrics.count_active_thread(), metrics.count_active_thread());

        let expected = CleanerStats {
            max_dirty_percent: 42,
            time_since_last_run_ms: 500,
            cleaner_recopy_percent: 10,
            max_clean_time_secs: 5,
            max_compaction_delay_secs: 12,
            uncleanable: vec![Uncleanable {
                dir: dir.path().to_owned(),
                partitions: 0,
                bytes: 0,
            }],
            dead_thread_count: 1,
        };
        assert_eq!(metrics.stats(&dirs, 1500), expected);

        drop(threads);
        assert_eq!(metrics.stats(&dirs, 0).dead_thread_count, 3);
    }

    #[test]
    fn an_empty_pass_has_stats_too() {
        let pass = CleanerPass {
            bytes_read: 0,
            bytes_written: 0,
            elapsed: Duration::ZERO,
        };
        assert_eq!((pass.recopy_percent(), pass.mb_per_s()), (0, 0.0));
    }
}
