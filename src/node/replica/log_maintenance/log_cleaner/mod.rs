//! Log cleaner threads. Each thread selects the log that needs compaction most, cleans it, and
//! selects the next. If there is none, it sleeps for `log.cleaner.backoff.ms`.
//!
//! The settings are read again before each log, so all of them can change at runtime. A log that
//! cannot be cleaned is marked as uncleanable and logged once. A panic affects only the log that is
//! being cleaned.
//!
//! A cleaner "thread" is a task that runs each cleaning on a blocking thread. The cleaning is
//! marked as background work, which regularly yields its core to the threads that serve requests.

mod metrics;

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use ottla_base::background;
use ottla_base::{Clock, TopicPartition, Uuid};
use ottla_config::{Settings, keys};
use ottla_storage::cleaner::{self, CleanerMemory};
use ottla_storage::{Log, LogDirs};
use ottla_tasks::{critical, spawn_blocking};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::{JoinHandle, JoinSet};

use crate::scrub::VerifiedAborts;
pub use metrics::{CleanerMetrics, CleanerPass, CleanerStats, Uncleanable};

/// Maximum size of the key map of one thread.
const DEDUPE_BUFFER_BYTES_MAX: usize = i32::MAX as usize;

/// Shorter waits are accumulated, because a thread cannot sleep with microsecond precision.
const WAIT_MIN: Duration = Duration::from_millis(5);
/// Interval at which a throttled cleaning checks whether it has to stop.
const WAIT_MAX: Duration = Duration::from_millis(100);
/// Rate limit from which on the cleaner is not throttled. No machine reaches this rate.
const UNLIMITED_BYTES_PER_SECOND: f64 = 1e15;

/// Effective values of the `log.cleaner.*` settings.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct CleanerSettings {
    pub threads: usize,
    pub backoff_ms: u64,
    pub dedupe_buffer_bytes: usize,
    pub load_factor: f64,
    pub io_buffer_bytes: usize,
    pub io_bytes_per_second_max: f64,
}

impl CleanerSettings {
    pub fn of(config: &impl Settings) -> Self {
        let bytes = |value: i64| usize::try_from(value).unwrap_or(0);
        let backoff_ms = config.get(keys::LOG_CLEANER_BACKOFF_MS);

        Self {
            threads: usize::try_from(config.get(keys::LOG_CLEANER_THREADS)).unwrap_or(0),
            // Without a backoff, an idle cleaner would spin.
            backoff_ms: backoff_ms.max(1).unsigned_abs(),
            dedupe_buffer_bytes: bytes(config.get(keys::LOG_CLEANER_DEDUPE_BUFFER_SIZE)),
            load_factor: config.get(keys::LOG_CLEANER_IO_BUFFER_LOAD_FACTOR),
            io_buffer_bytes: bytes(config.get(keys::LOG_CLEANER_IO_BUFFER_SIZE).into()),
            io_bytes_per_second_max: config.get(keys::LOG_CLEANER_IO_MAX_BYTES_PER_SECOND),
        }
    }

    /// Returns the memory limits of one thread. As in Kafka, a key map has at most 2^31 bytes,
    /// however large the buffer is.
    fn memory(&self) -> CleanerMemory {
        let threads = self.threads.max(1);
        CleanerMemory {
            dedupe_buffer_bytes: (self.dedupe_buffer_bytes / threads).min(DEDUPE_BUFFER_BYTES_MAX),
            load_factor: self.load_factor,
            io_buffer_bytes: self.io_buffer_bytes / threads,
        }
    }
}

/// Reads the effective settings.
pub type ReadSettings = Arc<dyn Fn() -> CleanerSettings + Send + Sync>;

/// The running cleaner threads.
pub struct LogCleaner {
    stop_sender: watch::Sender<bool>,
    task: JoinHandle<()>,
    shared: Arc<Shared>,
}

/// State shared by the threads.
struct Shared {
    dirs: Arc<LogDirs>,
    clock: Arc<dyn Clock>,
    settings: ReadSettings,
    throttle: Throttle,
    metrics: CleanerMetrics,
    /// Progress of the verification of transaction indexes, by topic id and partition.
    verified_aborts: Mutex<HashMap<(Uuid, TopicPartition), Arc<VerifiedAborts>>>,
    /// Set at shutdown, so that the cleanings on the blocking threads end early.
    interrupted: AtomicBool,
}

impl LogCleaner {
    /// Starts the threads. `dirs` must already be loaded.
    pub fn spawn(dirs: Arc<LogDirs>, clock: Arc<dyn Clock>, settings: ReadSettings) -> Self {
        let (stop_sender, stop_requested) = watch::channel(false);
        let metrics = CleanerMetrics::new(clock.now_ms());
        let shared = Arc::new(Shared {
            dirs,
            clock,
            settings,
            throttle: Throttle::default(),
            metrics,
            verified_aborts: Mutex::default(),
            interrupted: AtomicBool::new(false),
        });

        let threads = manage_threads(Arc::clone(&shared), stop_requested);
        let task = tokio::spawn(critical("log cleaner", threads));
        Self {
            stop_sender,
            task,
            shared,
        }
    }

    /// Returns a function that reads the values of Kafka's log cleaner metrics.
    pub fn stats(&self) -> impl Fn() -> CleanerStats + Send + Sync + use<> {
        let shared = self.shared.clone();
        move || shared.metrics.stats(&shared.dirs, shared.clock.now_ms())
    }

    /// Interrupts the current cleanings and waits for their threads.
    pub async fn stop(self) {
        let _ = self.stop_sender.send(true);
        if let Err(error) = self.task.await {
            tracing::error!(%error, "log cleaner thread failed");
        }
    }
}

/// Keeps the number of threads at `log.cleaner.threads`. Surplus threads end by themselves.
async fn manage_threads(shared: Arc<Shared>, mut stop_requested: watch::Receiver<bool>) {
    let mut workers = JoinSet::new();
    loop {
        let settings = (shared.settings)();
        shared.metrics.set_configured_threads(settings.threads);
        for number in workers.len()..settings.threads {
            let worker = run_thread(Arc::clone(&shared), number, stop_requested.clone());
            workers.spawn(critical("log cleaner thread", worker));
        }

        tokio::select! {
            () = tokio::time::sleep(Duration::from_millis(settings.backoff_ms)) => {}
            _ = workers.join_next(), if !workers.is_empty() => {}
            _ = stop_requested.changed() => break,
        }
    }

    shared.interrupted.store(true, Ordering::Release);
    while workers.join_next().await.is_some() {}
}

/// Cleans one log after the other, until the cleaner stops or has too many threads for this
/// `number`.
async fn run_thread(shared: Arc<Shared>, number: usize, mut stop_requested: watch::Receiver<bool>) {
    let _active = shared.metrics.count_active_thread();

    loop {
        let settings = (shared.settings)();
        if number >= settings.threads || *stop_requested.borrow() {
            return;
        }

        let round = spawn_blocking({
            let shared = Arc::clone(&shared);
            move || background::run(|| shared.clean_one(number, &settings))
        });
        let found_work = round.await.unwrap_or_else(|error| {
            tracing::error!(
                %error,
                "compaction failed; the log is not compacted until the next start"
            );
            false
        });
        if found_work {
            continue;
        }

        tokio::select! {
            () = tokio::time::sleep(Duration::from_millis(settings.backoff_ms)) => {}
            _ = stop_requested.changed() => return,
        }
    }
}

impl Shared {
    /// Cleans one log. Returns false if no log needed cleaning.
    fn clean_one(&self, thread: usize, settings: &CleanerSettings) -> bool {
        self.apply_retention();

        let now_ms = self.clock.now_ms();
        let scan = cleaner::next_log(&self.dirs, now_ms);
        self.metrics.record_scan(&scan, now_ms);
        let Some(job) = scan.job else {
            return false;
        };

        let started_at = Instant::now();
        self.verify_transactions(job.log());
        let throttle = |bytes| self.wait_for_throttle(bytes, settings.io_bytes_per_second_max);
        let cleaned = job.clean(
            &self.dirs,
            &settings.memory(),
            &throttle,
            self.clock.now_ms(),
        );
        // Another thread has taken the log, or the cleaning was cancelled or has failed. The thread
        // backs off as if there were no work.
        let Some(cleaned) = cleaned else {
            return false;
        };

        let pass = CleanerPass {
            bytes_read: cleaned.bytes_read,
            bytes_written: cleaned.bytes_written,
            elapsed: started_at.elapsed(),
        };
        tracing::info!(
            partition = %job.log().topic_partition(),
            from = cleaned.first_dirty,
            to = cleaned.cleaned_to,
            bytes_indexed = cleaned.bytes_indexed,
            bytes_read = pass.bytes_read,
            bytes_written = pass.bytes_written,
            reduction_percent = 100_u64.saturating_sub(pass.recopy_percent()),
            elapsed_ms = pass.elapsed.as_millis(),
            mb_per_s = %format_args!("{:.1}", pass.mb_per_s()),
            "log compacted"
        );
        self.metrics.record_pass(thread, pass);
        true
    }

    /// Verifies the transaction indexes from which the cleaner learns which records were aborted.
    /// With a damaged index, it would keep aborted records and remove the committed values of their
    /// keys.
    fn verify_transactions(&self, log: &Log) {
        // Only the offsets below `unchecked_end` need this. This process has recently written or
        // recovered the later ones.
        if log.local_start_offset() >= log.unchecked_end() {
            return;
        }

        let mut by_log = self.verified_aborts.lock();
        // Forget the logs that were deleted.
        by_log.retain(|(topic_id, name), _| {
            self.dirs
                .get(name)
                .is_some_and(|log| log.topic_id() == *topic_id)
        });
        let key = (log.topic_id(), log.topic_partition().clone());
        let verified = by_log.entry(key).or_default().clone();
        drop(by_log);

        verified.verify_all(log);
    }

    /// Applies retention to compacted logs: deletes whole segments before the log start offset and,
    /// with `compact,delete`, those beyond the time or size limit.
    fn apply_retention(&self) {
        let now_ms = self.clock.now_ms();
        for log in self.dirs.compacted_logs() {
            if log.is_offline() || log.is_being_cleaned() {
                continue;
            }

            if let Err(error) = log.apply_retention(now_ms) {
                tracing::error!(
                    partition = %log.topic_partition(),
                    %error,
                    "failed to apply retention"
                );
            }
        }
    }

    /// Sleeps as long as the rate limit requires after `bytes` were read or written. Returns false
    /// if the cleaning must stop. See [`cleaner::CleanerThrottle`].
    fn wait_for_throttle(&self, bytes: u64, bytes_per_second_max: f64) -> bool {
        if bytes_per_second_max >= UNLIMITED_BYTES_PER_SECOND {
            return !self.is_interrupted();
        }

        let wait = self.throttle.charge(bytes, bytes_per_second_max);
        // A skipped wait is not lost: the throttle adds it to the next one.
        if wait >= WAIT_MIN {
            self.sleep_unless_interrupted(wait);
        }

        !self.is_interrupted()
    }

    fn sleep_unless_interrupted(&self, duration: Duration) {
        let until = Instant::now() + duration;
        while !self.is_interrupted() && Instant::now() < until {
            let remaining = until.saturating_duration_since(Instant::now());
            std::thread::sleep(remaining.min(WAIT_MAX));
        }
    }

    fn is_interrupted(&self) -> bool {
        self.interrupted.load(Ordering::Acquire)
    }
}

/// `log.cleaner.io.max.bytes.per.second`, for all threads together.
#[derive(Default)]
struct Throttle {
    /// Earliest time at which more bytes may be processed without exceeding the rate limit.
    throttled_until: Mutex<Option<Instant>>,
}

impl Throttle {
    /// Charges `bytes` to the shared rate limit. Returns how long the calling thread has to wait.
    fn charge(&self, bytes: u64, bytes_per_second_max: f64) -> Duration {
        let cost_s = bytes as f64 / bytes_per_second_max.max(1.0);
        let cost = Duration::try_from_secs_f64(cost_s).unwrap_or(Duration::ZERO);
        let now = Instant::now();

        let mut throttled_until = self.throttled_until.lock();
        // The bytes are charged after those of all earlier calls. An idle period earns no credit.
        let from = throttled_until.map_or(now, |until| until.max(now));
        let until = from + cost;
        *throttled_until = Some(until);

        until.saturating_duration_since(now)
    }
}

#[cfg(test)]
mod tests {
    use ottla_base::{SystemClock, TopicPartition, Uuid};
    use ottla_storage::batch::{BatchBuilder, BatchOptions, ValidBatch};
    use ottla_storage::{AppendOrigin, Log, LogConfig};

    use super::*;

    use crate::test_dirs::{self, until};

    /// Creates a compacted log with many values for one key.
    fn filled(dirs: &LogDirs, topic: &str) -> Arc<Log> {
        let config = LogConfig {
            segment_bytes: 1000,
            cleanup_compact: true,
            cleanup_delete: false,
            ..LogConfig::default()
        };
        let partition = TopicPartition::new(topic, 0);
        let log = dirs
            .create_log(&partition, Uuid::new_v4(), None, Arc::new(config), 0)
            .unwrap();

        for _ in 0..20 {
            let mut builder = BatchBuilder::new(BatchOptions::default());
            builder.append(1, Some(b"key"), Some(&[7; 200]), &[]);
            let batch = ValidBatch::trusted(&builder.build()).unwrap();
            let info = log
                .append_as_leader(batch, 0, AppendOrigin::Client, 1)
                .unwrap();
            log.raise_high_watermark(info.last_offset + 1);
        }

        log
    }

    /// Retention may rename the files of a segment that the cleaner has already selected. The
    /// compaction must not fail.
    #[test]
    fn removed_segments_do_not_abort_the_compaction() {
        let dir = tempfile::tempdir().unwrap();
        let dirs = test_dirs::open(dir.path());
        let config = (*filled(&dirs, "t").config()).clone();

        // After a restart, no segment file is open yet, so the cleaner has to open the files by
        // name.
        dirs.close_cleanly(0).unwrap();
        let dirs = test_dirs::open(dir.path());
        let log = dirs.logs().into_iter().next().unwrap();
        log.set_config(Arc::new(LogConfig {
            max_compaction_lag_ms: 1,
            ..config
        }));

        let file = log.path().join(format!("{:020}.log", 0));
        let removed = file.with_extension("log.deleted");
        std::fs::rename(&file, &removed).unwrap();
        assert!(cleaner::next_log(&dirs, 1000).job.is_none());
        assert!(!log.is_uncleanable());

        std::fs::rename(&removed, &file).unwrap();
        assert!(cleaner::next_log(&dirs, 1000).job.is_some());
    }

    #[tokio::test]
    async fn a_log_that_cannot_be_cleaned_does_not_keep_the_others_waiting() {
        let dir = tempfile::tempdir().unwrap();
        let dirs = test_dirs::open(dir.path());
        let damaged = filled(&dirs, "damaged");
        let sound = filled(&dirs, "sound");

        let file = damaged.path().join(format!("{:020}.log", 0));
        let mut bytes = std::fs::read(&file).unwrap();
        bytes[100] ^= 1;
        std::fs::write(&file, bytes).unwrap();

        let settings = CleanerSettings {
            threads: 2,
            backoff_ms: 10,
            dedupe_buffer_bytes: 1 << 20,
            load_factor: 0.9,
            io_buffer_bytes: 1 << 16,
            io_bytes_per_second_max: f64::MAX,
        };
        let before = sound.size_bytes();
        let end = sound.segments().last().unwrap().base_offset();
        let cleaner = LogCleaner::spawn(
            Arc::clone(&dirs),
            Arc::new(SystemClock),
            Arc::new(move || settings),
        );

        let is_done = || {
            damaged.is_uncleanable() && sound.cleaned_to() == Some(end) && !sound.is_being_cleaned()
        };
        until("one is cleaned, one cannot be", is_done).await;
        let stats = cleaner.stats()();
        cleaner.stop().await;

        let uncleanable = Uncleanable {
            dir: dir.path().to_owned(),
            partitions: 1,
            bytes: damaged.size_bytes() - damaged.segments().last().unwrap().size_bytes(),
        };
        assert_eq!(stats.uncleanable, [uncleanable]);
        assert!(stats.cleaner_recopy_percent < 20 && stats.dead_thread_count == 0);

        assert!(damaged.is_uncleanable());
        assert_eq!(
            (damaged.cleaned_to(), sound.cleaned_to()),
            (None, Some(end))
        );
        assert!(sound.size_bytes() < before / 2);

        let checkpoint =
            std::fs::read_to_string(dir.path().join("cleaner-offset-checkpoint")).unwrap();
        assert_eq!(checkpoint, format!("0\n1\nsound 0 {end}\n"));
    }

    #[test]
    fn bytes_are_paid_for_by_all_threads_together() {
        let throttle = Throttle::default();
        // The waits are slightly shorter than 1000 and 2000 seconds, because time passes between
        // the calls.
        assert!(throttle.charge(1_000_000, 1e3) > Duration::from_secs(990));
        assert!(throttle.charge(1_000_000, 1e3) > Duration::from_secs(1980));
        assert!(Throttle::default().charge(1000, f64::MAX) < Duration::from_millis(1));
    }

    #[test]
    fn threads_share_the_memory() {
        let settings = CleanerSettings {
            threads: 4,
            backoff_ms: 1,
            dedupe_buffer_bytes: 400,
            load_factor: 0.9,
            io_buffer_bytes: 80,
            io_bytes_per_second_max: f64::MAX,
        };
        let memory = settings.memory();
        assert_eq!(
            (memory.dedupe_buffer_bytes, memory.io_buffer_bytes),
            (100, 20)
        );
    }
}
