//! Log maintenance, with three tasks per log directory that sleep until they have work.
//!
//! - The periodic jobs are retention, checkpoints, `flush.ms`, producer id expiration and the
//!   limits of the quarantine. They run one at a time, so that a checkpoint does not describe a
//!   removal of segments that is not durable yet.
//! - The second task syncs rolled segments and new directories.
//! - The third task unlinks deleted files.
//!
//! The *quarantine* is a directory with copies of the segment files that a repair, a recovery or a
//! truncation has removed from a log. Its age and size are limited.
//!
//! The work of the last two tasks is *deferred I/O*: the logs only add it to shared lists, so that
//! requests do not wait for it. A *round* is one run of the work of a task that is due.
//!
//! Syncs and unlinks take time in proportion to the written bytes. If retention waited for them on
//! a saturated disk, each round would be longer than the previous one, and expired segments would
//! fill the disk.
//!
//! Each round runs on a blocking thread. An idle broker writes nothing, because unchanged
//! checkpoints are not written again. A directory whose disk hangs blocks only its own tasks.

use std::sync::Arc;
use std::time::{Duration, Instant};

use ottla_base::Clock;
use ottla_storage::dirs::LogDir;
use ottla_storage::quarantine::QuarantineLimits;
use ottla_storage::{Log, LogDirs, StorageError};
use ottla_tasks::{critical, critical_blocking, spawn_blocking};
use tokio::sync::watch;
use tokio::task::JoinHandle;

/// Time after which a checkpoint of the high watermarks stops writing `leader-epoch-checkpoint`
/// files. Each needs two syncs, a failover can outdate thousands, and the other jobs of the
/// directory wait.
const EPOCH_WRITES_MAX: Duration = Duration::from_millis(250);

/// Maximum time until deferred I/O repeats a failed sync of a directory, or notices a change of the
/// system clock.
const DEFERRED_IO_INTERVAL_MS: i64 = 5_000;

/// Time without use after which the file descriptors of a segment are closed and its indexes are
/// unmapped.
const RELEASE_COLD_INTERVAL_MS: i64 = 120_000;

/// Interval of the checks of the quarantine, and of the search for open segments that another
/// process has removed.
const FILE_CHECK_INTERVAL_MS: i64 = 10_000;

/// Lower limit for `flush.ms`, to limit the number of syncs.
const FLUSH_INTERVAL_MS_MIN: i64 = 20;

/// Interval of each job, named after Kafka's broker settings, and the limits of the quarantine.
#[derive(Clone, Copy, Debug)]
pub struct Intervals {
    pub log_retention_check_interval_ms: i64,
    pub log_flush_offset_checkpoint_interval_ms: i64,
    pub log_flush_start_offset_checkpoint_interval_ms: i64,
    pub replica_high_watermark_checkpoint_interval_ms: i64,
    /// Delay of the first retention round, so that it does not slow down the startup.
    pub log_initial_task_delay_ms: i64,
    pub producer_id_expiration_check_interval_ms: i64,
    pub quarantine: QuarantineLimits,
}

impl Default for Intervals {
    fn default() -> Self {
        Self {
            log_retention_check_interval_ms: 300_000,
            log_flush_offset_checkpoint_interval_ms: 60_000,
            log_flush_start_offset_checkpoint_interval_ms: 60_000,
            replica_high_watermark_checkpoint_interval_ms: 5_000,
            log_initial_task_delay_ms: 30_000,
            producer_id_expiration_check_interval_ms: 600_000,
            quarantine: QuarantineLimits {
                // 7 days and 20 GiB.
                retention_ms: 604_800_000,
                retention_bytes: 20 << 30,
            },
        }
    }
}

/// The running log maintenance tasks.
pub struct LogManager {
    stop_sender: watch::Sender<bool>,
    tasks: Vec<JoinHandle<()>>,
}

impl LogManager {
    /// Starts the tasks. `dirs` must already be loaded.
    pub fn spawn(dirs: Arc<LogDirs>, clock: Arc<dyn Clock>, intervals: Intervals) -> Self {
        Self::spawn_tasks(
            &[Task::Periodic, Task::Syncs, Task::Unlinks],
            dirs,
            clock,
            intervals,
        )
    }

    /// Starts only the syncs and deletions of files, for a directory that has just the metadata
    /// log.
    pub fn spawn_deferred_io(dirs: Arc<LogDirs>, clock: Arc<dyn Clock>) -> Self {
        Self::spawn_tasks(
            &[Task::Syncs, Task::Unlinks],
            dirs,
            clock,
            Intervals::default(),
        )
    }

    fn spawn_tasks(
        kinds: &[Task],
        dirs: Arc<LogDirs>,
        clock: Arc<dyn Clock>,
        intervals: Intervals,
    ) -> Self {
        let (stop_sender, stop_requested) = watch::channel(false);
        let (new_io_sender, new_io) = watch::channel(());
        dirs.deferred_io()
            .set_wake(Arc::new(move || new_io_sender.send_replace(())));

        let mut tasks = Vec::new();
        for dir in dirs.dirs() {
            for &task in kinds {
                let schedule =
                    JobSchedule::new(dirs.clone(), dir.clone(), clock.clone(), intervals);
                let rounds = run(task, schedule, new_io.clone(), stop_requested.clone());
                tasks.push(tokio::spawn(critical("log manager", rounds)));
            }
        }

        Self { stop_sender, tasks }
    }

    /// Waits for the current rounds and stops the tasks. Deleted files whose delay has not expired
    /// yet are unlinked at the next startup.
    pub async fn stop(self) {
        let _ = self.stop_sender.send(true);
        for task in self.tasks {
            if let Err(error) = task.await {
                tracing::error!(%error, "log manager task failed");
            }
        }
    }
}

/// The concurrent tasks of a log directory.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Task {
    /// Runs each [`MaintenanceJob`] when it is due.
    Periodic,
    /// Syncs rolled segments and new directories.
    Syncs,
    /// Unlinks deleted files.
    Unlinks,
}

/// Runs the rounds of a task until the log manager stops. `new_io` signals new syncs or unlinks.
async fn run(
    task: Task,
    mut schedule: JobSchedule,
    mut new_io: watch::Receiver<()>,
    mut stop_requested: watch::Receiver<bool>,
) {
    loop {
        let idle_ms = u64::try_from(schedule.idle_ms(task)).unwrap_or(0);
        let sleep = Duration::from_millis(idle_ms);
        tokio::select! {
            () = tokio::time::sleep(sleep) => {}
            Ok(()) = new_io.changed(), if task != Task::Periodic => {}
            _ = stop_requested.changed() => return,
        }

        // The blocking thread owns the schedule during the round.
        let round = spawn_blocking(critical_blocking("log manager", move || {
            schedule.run_round(task);
            schedule
        }));
        match round.await {
            Ok(returned) => schedule = returned,
            Err(error) => {
                tracing::error!(%error, "log manager failed; retention is no longer applied");
                return;
            }
        }
    }
}

/// The jobs of [`Task::Periodic`].
#[derive(Clone, Copy, PartialEq, Eq)]
enum MaintenanceJob {
    Retention,
    /// Writes the checkpoint files of the directory.
    Checkpoints,
    /// Writes the checkpoint of the log start offsets.
    LogStarts,
    /// Writes the checkpoint of the high watermarks, and outdated leader epoch files.
    HighWatermarks,
    /// Applies `flush.ms`.
    FlushByTime,
    ProducerExpiry,
    /// Closes the files of unused segments.
    ReleaseCold,
    /// Applies the limits of the quarantine.
    Quarantine,
    /// Writes open files again that another process has removed.
    MissingFiles,
}

/// The jobs of a log directory, and when each is due next.
struct JobSchedule {
    dirs: Arc<LogDirs>,
    dir: Arc<LogDir>,
    clock: Arc<dyn Clock>,
    intervals: Intervals,
    start: Instant,
    /// Due times in ms since `start`, on a monotonic clock. With the system clock, setting it back
    /// would suspend all maintenance.
    due: Vec<(MaintenanceJob, i64)>,
}

impl JobSchedule {
    fn new(
        dirs: Arc<LogDirs>,
        dir: Arc<LogDir>,
        clock: Arc<dyn Clock>,
        intervals: Intervals,
    ) -> Self {
        let due = vec![
            (
                MaintenanceJob::Retention,
                intervals.log_initial_task_delay_ms,
            ),
            (
                MaintenanceJob::Checkpoints,
                intervals.log_flush_offset_checkpoint_interval_ms,
            ),
            (
                MaintenanceJob::LogStarts,
                intervals.log_flush_start_offset_checkpoint_interval_ms,
            ),
            (
                MaintenanceJob::HighWatermarks,
                intervals.replica_high_watermark_checkpoint_interval_ms,
            ),
            // This job has no interval of its own until it finds a topic with `flush.ms`; see
            // `flush_interval_ms`.
            (
                MaintenanceJob::FlushByTime,
                intervals.replica_high_watermark_checkpoint_interval_ms,
            ),
            (
                MaintenanceJob::ProducerExpiry,
                intervals.producer_id_expiration_check_interval_ms,
            ),
            (MaintenanceJob::Quarantine, FILE_CHECK_INTERVAL_MS),
            (MaintenanceJob::MissingFiles, FILE_CHECK_INTERVAL_MS),
            (MaintenanceJob::ReleaseCold, RELEASE_COLD_INTERVAL_MS),
        ];

        Self {
            dirs,
            dir,
            clock,
            intervals,
            start: Instant::now(),
            due,
        }
    }

    fn elapsed_ms(&self) -> i64 {
        i64::try_from(self.start.elapsed().as_millis()).unwrap_or(i64::MAX)
    }

    /// Returns the time until the next round of a task is due.
    fn idle_ms(&self, task: Task) -> i64 {
        let deferred_io = self.dirs.deferred_io();

        let idle_ms = match task {
            Task::Periodic => {
                let next_ms = self.due.iter().map(|(_, due_ms)| *due_ms).min();
                next_ms.map(|due_ms| due_ms.saturating_sub(self.elapsed_ms()))
            }
            // New syncs wake the task. The timer only repeats those that have failed.
            Task::Syncs => Some(DEFERRED_IO_INTERVAL_MS),
            Task::Unlinks => {
                // Unlinks are due by the system clock, which may change during the sleep. The limit
                // makes the task read it again.
                let next_ms = deferred_io.next_unlink_ms(self.dir.disk());
                let remaining_ms = next_ms.map(|due_ms| due_ms.saturating_sub(self.clock.now_ms()));
                remaining_ms.map(|remaining_ms| remaining_ms.min(DEFERRED_IO_INTERVAL_MS))
            }
        };

        // With nothing scheduled, the task sleeps until it is woken. Overdue work runs at once.
        idle_ms.unwrap_or(i64::MAX).max(0)
    }

    fn run_round(&mut self, task: Task) {
        let deferred_io = self.dirs.deferred_io();
        let disk = self.dir.disk();

        match task {
            Task::Periodic => self.run_due_jobs(),
            Task::Syncs => deferred_io.run_syncs(disk),
            Task::Unlinks => deferred_io.run_unlinks(disk, self.clock.now_ms()),
        }
    }

    fn run_due_jobs(&mut self) {
        let elapsed_ms = self.elapsed_ms();
        let now_ms = self.clock.now_ms();

        for (job, due_ms) in std::mem::take(&mut self.due) {
            if due_ms > elapsed_ms {
                self.due.push((job, due_ms));
                continue;
            }

            self.perform(job, now_ms);
            // With an interval of 0, the task would never sleep.
            let next_ms = elapsed_ms.saturating_add(self.interval_ms(job).max(1));
            self.due.push((job, next_ms));
        }
    }

    fn interval_ms(&self, job: MaintenanceJob) -> i64 {
        match job {
            MaintenanceJob::Retention => self.intervals.log_retention_check_interval_ms,
            MaintenanceJob::Checkpoints => self.intervals.log_flush_offset_checkpoint_interval_ms,
            MaintenanceJob::LogStarts => {
                self.intervals.log_flush_start_offset_checkpoint_interval_ms
            }
            MaintenanceJob::HighWatermarks => {
                self.intervals.replica_high_watermark_checkpoint_interval_ms
            }
            MaintenanceJob::FlushByTime => self.flush_interval_ms(),
            MaintenanceJob::ProducerExpiry => {
                self.intervals.producer_id_expiration_check_interval_ms
            }
            MaintenanceJob::ReleaseCold => RELEASE_COLD_INTERVAL_MS,
            MaintenanceJob::Quarantine | MaintenanceJob::MissingFiles => FILE_CHECK_INTERVAL_MS,
        }
    }

    /// Returns the time until the next `FlushByTime` job: the shortest `flush.ms` in this
    /// directory, within two limits.
    ///
    /// A topic can get a shorter `flush.ms` at any time, so the job runs at least as often as the
    /// checkpoint of the high watermarks, for which the task wakes up anyway. The lower limit is
    /// `FLUSH_INTERVAL_MS_MIN`.
    fn flush_interval_ms(&self) -> i64 {
        let shortest_ms = self
            .in_dir(self.dirs.logs_flushed_by_time())
            .map(|log| log.config().flush_ms)
            .min()
            .unwrap_or(i64::MAX);

        let recheck_ms = self.intervals.replica_high_watermark_checkpoint_interval_ms;
        // `clamp` panics if the upper limit is below the lower one.
        shortest_ms.clamp(FLUSH_INTERVAL_MS_MIN, recheck_ms.max(FLUSH_INTERVAL_MS_MIN))
    }

    fn perform(&self, job: MaintenanceJob, now_ms: i64) {
        match job {
            // Skip logs that are being cleaned: retention would delete segments that the cleaner is
            // using. The cleaner applies retention to them itself.
            MaintenanceJob::Retention => self.for_each_log("apply retention", |log| {
                if !log.is_being_cleaned() {
                    log.apply_retention(now_ms)?;
                }
                Ok(())
            }),
            MaintenanceJob::FlushByTime => {
                let logs = self.dirs.logs_flushed_by_time();
                self.for_each_of(logs, "flush", |log| log.flush_if_due(now_ms));
            }
            MaintenanceJob::ProducerExpiry => self.for_each_log("expire producers", |log| {
                log.expire_producers(now_ms);
                Ok(())
            }),
            MaintenanceJob::ReleaseCold => {
                self.for_each_log("release cold segments", Log::close_unused_files);
            }
            MaintenanceJob::MissingFiles => self.for_each_log("replace missing files", |log| {
                log.replace_missing_open_files().map(drop)
            }),

            MaintenanceJob::Quarantine if self.dir.is_offline() => {}
            MaintenanceJob::Quarantine => {
                let limits = self.intervals.quarantine;
                let limited = self.dir.disk().limit_quarantine(limits, now_ms);
                log_failure("limit the quarantine", limited);
            }

            MaintenanceJob::Checkpoints => {
                let written = self.dirs.checkpoint(&self.dir);
                log_failure("write the checkpoints", written);
            }
            MaintenanceJob::LogStarts => {
                let written = self.dirs.checkpoint_log_starts(&self.dir);
                log_failure("write the log starts", written);
            }
            MaintenanceJob::HighWatermarks => {
                let started_at = Instant::now();
                let is_time_up = || started_at.elapsed() >= EPOCH_WRITES_MAX;
                let written = self.dirs.checkpoint_high_watermarks(&self.dir, is_time_up);
                log_failure("write the high watermarks and leader epochs", written);
            }
        }
    }

    fn in_dir(&self, logs: Vec<Arc<Log>>) -> impl Iterator<Item = Arc<Log>> {
        logs.into_iter().filter(|log| log.dir_id() == self.dir.id())
    }

    fn for_each_log(&self, action: &str, work: impl Fn(&Log) -> Result<(), StorageError>) {
        self.for_each_of(self.dirs.logs(), action, work);
    }

    /// Calls `work` for those of `logs` that are in this directory. A failure is logged with the
    /// name of the `action`, and does not affect the other logs.
    fn for_each_of(
        &self,
        logs: Vec<Arc<Log>>,
        action: &str,
        work: impl Fn(&Log) -> Result<(), StorageError>,
    ) {
        for log in self.in_dir(logs) {
            // A failure of the previous log may have taken the directory offline.
            if self.dir.is_offline() {
                continue;
            }

            if let Err(error) = work(&log) {
                tracing::error!(partition = %log.topic_partition(), %error, "failed to {action}");
            }
        }
    }
}

fn log_failure(action: &str, result: Result<(), StorageError>) {
    if let Err(error) = result {
        tracing::error!(%error, "failed to {action}");
    }
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::path::Path;
    use std::sync::atomic::{AtomicBool, Ordering};

    use ottla_base::{ManualClock, SystemClock, TopicPartition, Uuid};
    use ottla_storage::batch::{BatchBuilder, BatchOptions, ValidBatch};
    use ottla_storage::disk::{Disk, DiskOp, Faults};
    use ottla_storage::{AppendOrigin, LogConfig};

    use super::*;

    use crate::test_dirs::{self, until};

    fn append(log: &Log, timestamp: i64) {
        let mut builder = BatchBuilder::new(BatchOptions::default());
        builder.append(timestamp, None, Some(&[7; 400]), &[]);
        let batch = ValidBatch::trusted(&builder.build()).unwrap();
        let info = log
            .append_as_leader(batch, 0, AppendOrigin::Client, timestamp)
            .unwrap();
        log.raise_high_watermark(info.last_offset + 1);
    }

    #[tokio::test]
    async fn log_maintenance_runs_periodically() {
        let dir = tempfile::tempdir().unwrap();
        let dirs = test_dirs::open(dir.path());
        let config = LogConfig {
            segment_bytes: 1000,
            retention_ms: 1000,
            file_delete_delay_ms: 0,
            flush_ms: 20,
            ..LogConfig::default()
        };
        let partition = TopicPartition::new("t", 0);
        let log = dirs
            .create_log(&partition, Uuid::from_u128(5), None, Arc::new(config), 0)
            .unwrap();

        let intervals = Intervals {
            log_retention_check_interval_ms: 20,
            log_flush_offset_checkpoint_interval_ms: 20,
            log_flush_start_offset_checkpoint_interval_ms: 20,
            replica_high_watermark_checkpoint_interval_ms: 20,
            log_initial_task_delay_ms: 0,
            ..Intervals::default()
        };
        let log_manager = LogManager::spawn(Arc::clone(&dirs), Arc::new(SystemClock), intervals);

        let now_ms = SystemClock.now_ms();
        for i in 0..10 {
            append(&log, now_ms - 100_000 + i);
        }
        append(&log, now_ms + 100_000);

        until("retention", || log.log_start_offset() == 10).await;
        until("flush.ms", || log.recovery_point() == 11).await;

        let text = |name: &str| std::fs::read_to_string(dir.path().join(name)).unwrap_or_default();
        until("checkpoints", || {
            text("recovery-point-offset-checkpoint") == "0\n1\nt 0 10\n"
                && text("replication-offset-checkpoint") == "0\n1\nt 0 11\n"
        })
        .await;

        until("unlinking", || {
            let mut names = std::fs::read_dir(log.path())
                .unwrap()
                .map(|e| e.unwrap().file_name());
            !names.any(|name| name.to_string_lossy().ends_with(".deleted"))
        })
        .await;

        log_manager.stop().await;
    }

    #[tokio::test]
    async fn a_clock_that_is_set_back_stops_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let dirs = test_dirs::open(dir.path());
        let config = LogConfig {
            flush_ms: 20,
            ..LogConfig::default()
        };
        let partition = TopicPartition::new("t", 0);
        let log = dirs
            .create_log(&partition, Uuid::from_u128(5), None, Arc::new(config), 0)
            .unwrap();

        let clock = Arc::new(ManualClock::at(10_000_000));
        let intervals = Intervals {
            log_flush_offset_checkpoint_interval_ms: 20,
            replica_high_watermark_checkpoint_interval_ms: 20,
            ..Intervals::default()
        };
        log.flush_if_due(clock.now_ms()).unwrap();
        let log_manager = LogManager::spawn(Arc::clone(&dirs), clock.clone(), intervals);

        clock.advance(-3_600_000);
        append(&log, 0);
        until("flush.ms", || log.recovery_point() == 1).await;

        let path = dir.path().join("replication-offset-checkpoint");
        let text = || std::fs::read_to_string(&path).unwrap_or_default();
        until("checkpoints", || text() == "0\n1\nt 0 1\n").await;

        log_manager.stop().await;
    }

    /// A truncation must lower the recovery point at once, because the records that are appended
    /// next at the same offsets are not synced yet.
    #[tokio::test]
    async fn the_checkpoints_follow_a_truncation_at_once() {
        let dir = tempfile::tempdir().unwrap();
        let dirs = test_dirs::open(dir.path());
        let partition = TopicPartition::new("t", 0);
        let log = dirs
            .create_log(&partition, Uuid::from_u128(5), None, Arc::default(), 0)
            .unwrap();

        (0..10).for_each(|n| append(&log, n));
        log.flush().unwrap();
        dirs.checkpoint(&dirs.dirs()[0]).unwrap();

        let log_manager = LogManager::spawn(
            Arc::clone(&dirs),
            Arc::new(SystemClock),
            Intervals::default(),
        );
        log.truncate_to(5).unwrap();

        let path = dir.path().join("recovery-point-offset-checkpoint");
        let text = || std::fs::read_to_string(&path).unwrap_or_default();
        until("the checkpoint", || text() == "0\n1\nt 0 4\n").await;
        log_manager.stop().await;
    }

    /// A disk on which every sync blocks while the flag is set.
    struct Stuck(AtomicBool);

    impl Faults for Stuck {
        fn before(&self, op: DiskOp, _: &Path) -> io::Result<()> {
            while op == DiskOp::Sync && self.0.load(Ordering::Acquire) {
                std::thread::sleep(Duration::from_millis(1));
            }
            Ok(())
        }
    }

    #[tokio::test]
    async fn a_disk_that_hangs_holds_up_its_own_logs_only() {
        let paths = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
        let [good, bad] = paths.each_ref().map(|dir| dir.path());
        let stuck = Arc::new(Stuck(AtomicBool::new(false)));
        let dirs = test_dirs::open_on(&[bad, good], |path| {
            if path == bad {
                Disk::with_faults(path, stuck.clone())
            } else {
                Disk::new(path)
            }
        });

        let config = Arc::new(LogConfig {
            flush_ms: 20,
            ..LogConfig::default()
        });
        let logs: Vec<_> = (0..)
            .zip(dirs.dirs())
            .map(|(n, dir)| {
                let partition = TopicPartition::new("t", n);
                dirs.create_log(
                    &partition,
                    Uuid::from_u128(5),
                    Some(dir.id()),
                    config.clone(),
                    0,
                )
                .unwrap()
            })
            .collect();
        let bad = &logs[0];
        let good = &logs[1];

        let intervals = Intervals {
            replica_high_watermark_checkpoint_interval_ms: 20,
            ..Intervals::default()
        };
        stuck.0.store(true, Ordering::Release);
        let log_manager = LogManager::spawn(Arc::clone(&dirs), Arc::new(SystemClock), intervals);

        for end in 1..4 {
            logs.iter().for_each(|log| append(log, 0));
            until("flush.ms of the good disk", || good.recovery_point() == end).await;
        }
        assert_eq!(bad.recovery_point(), 0);

        stuck.0.store(false, Ordering::Release);
        until("flush.ms of the other", || bad.recovery_point() == 3).await;
        log_manager.stop().await;
    }

    /// A disk on which an operation on the first segment of a log blocks until the sender is
    /// dropped.
    struct SlowSegment {
        op: DiskOp,
        is_reached: AtomicBool,
        released: watch::Receiver<()>,
    }

    impl Faults for SlowSegment {
        fn before(&self, op: DiskOp, path: &Path) -> io::Result<()> {
            let is_slow =
                op == self.op && path.to_string_lossy().contains("00000000000000000000.log");
            while is_slow && self.released.has_changed().is_ok() {
                self.is_reached.store(true, Ordering::Release);
                std::thread::sleep(Duration::from_millis(1));
            }
            Ok(())
        }
    }

    #[tokio::test]
    async fn retention_syncs_and_unlinks_do_not_wait_for_each_other() {
        for op in [DiskOp::Sync, DiskOp::Remove] {
            let dir = tempfile::tempdir().unwrap();
            let (release, released) = watch::channel(());
            let slow = Arc::new(SlowSegment {
                op,
                is_reached: AtomicBool::new(false),
                released,
            });
            let dirs =
                test_dirs::open_on(&[dir.path()], |path| Disk::with_faults(path, slow.clone()));

            // Each segment holds one batch.
            let config = Arc::new(LogConfig {
                segment_bytes: 500,
                retention_ms: -1,
                file_delete_delay_ms: 0,
                ..LogConfig::default()
            });
            let partition = TopicPartition::new("t", 0);
            let log = dirs
                .create_log(&partition, Uuid::from_u128(5), None, config, 0)
                .unwrap();

            let intervals = Intervals {
                log_retention_check_interval_ms: 20,
                log_initial_task_delay_ms: 0,
                ..Intervals::default()
            };
            let log_manager =
                LogManager::spawn(Arc::clone(&dirs), Arc::new(SystemClock), intervals);

            (0..3).for_each(|_| append(&log, 0));
            if op == DiskOp::Remove {
                log.delete_records_before(1).unwrap();
            }
            until("the slow operation", || {
                slow.is_reached.load(Ordering::Acquire)
            })
            .await;

            append(&log, 0);
            log.delete_records_before(3).unwrap();
            let exists = |suffix| {
                log.path()
                    .join(format!("00000000000000000002.{suffix}"))
                    .exists()
            };
            let is_synced = || log.recovery_point() == 3;
            let is_unlinked = || !exists("log.deleted");

            until("retention", || !exists("log")).await;
            until("the other operation", || is_synced() || is_unlinked()).await;

            drop(release);
            until("both operations", || is_synced() && is_unlinked()).await;

            log_manager.stop().await;
            assert!(!dirs.dirs()[0].is_offline());
        }
    }
}
