//! Schedules the *scrubs* of one log directory, which read its logs from the disk to find damage.
//!
//! A *pass* scrubs all logs at a low rate, once per `ottla.scrub.interval.ms`. Its *checkpoint*
//! stores the log and the offset at which it continues after an interruption or a restart. A scrub
//! that an operator *requests* runs at the maximum rate. The shared `Command` has the id of the
//! latest request and the flag to stop; any change of it cancels the current work.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use ottla_base::TopicPartition;
use ottla_base::background;
use ottla_storage::Log;
use ottla_storage::dirs::LogDir;
use ottla_tasks::{critical_blocking, spawn_blocking};

use super::checkpoint::{self, Checkpoint};
use super::log_scrub::LogScrub;
use super::{Command, FINDINGS_MAX, Finding, RequestedScrub, ScrubSettings, Scrubber};

/// Lowest rate of a background pass.
const BYTES_PER_SECOND_MIN: u64 = 1 << 20;
/// Smaller reads count as this size for the rate limit, which therefore also limits the number of
/// reads.
const READ_COST_BYTES_MIN: u64 = 64 << 10;
/// A pass omits active segments that are younger than this part of the interval, because its reads
/// would delay the appends. With the default interval of a week, that is one day.
const RECENT_SEGMENT_DIVISOR: u32 = 7;
/// Minimum time between two writes of the checkpoint during a pass.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(60);
/// Maximum time between two checks whether a pass is due. The clock and the number of brokers can
/// change at any time.
const IDLE_MAX_MS: i64 = 60_000;
/// Delay before a segment is read again if file descriptors or memory are exhausted.
const RETRY_DELAY: Duration = Duration::from_secs(10);
/// Interval at which a sleeping thread checks whether its work is cancelled.
const SLEEP_MAX: Duration = Duration::from_millis(100);

/// Runs the worker of a log directory until the scrubber stops. It occupies a blocking thread only
/// while it has work.
pub(super) async fn run(scrubber: Arc<Scrubber>, dir: Arc<LogDir>, initial_delay: Duration) {
    let mut commands = scrubber.command.subscribe();
    let mut worker = Worker {
        scrubber,
        dir,
        command: Command::default(),
        passes_from: Instant::now().checked_add(initial_delay),
    };

    loop {
        let command = *commands.borrow_and_update();
        if command.is_stopping {
            return;
        }

        let round = spawn_blocking(critical_blocking("scrubber", move || {
            let idle = background::run(|| worker.run_due_work(command));
            (worker, idle)
        }));
        // The blocking task is cancelled if the runtime shuts down.
        let Ok((returned, idle)) = round.await else {
            return;
        };
        worker = returned;

        let _ = tokio::time::timeout(idle, commands.changed()).await;
    }
}

/// The scrubber of one log directory.
pub(super) struct Worker {
    pub scrubber: Arc<Scrubber>,
    pub dir: Arc<LogDir>,
    /// The command under which the current work has started.
    pub command: Command,
    /// Earliest start of a background pass. `None` if the initial delay never ends.
    pub passes_from: Option<Instant>,
}

impl Worker {
    /// Runs a requested scrub or continues a pass. Returns the time until the next call. Blocks.
    pub fn run_due_work(&mut self, command: Command) -> Duration {
        let previous = std::mem::replace(&mut self.command, command);
        let settings = self.scrubber.settings();
        let mut checkpoint = self.load_checkpoint();

        if command.request_id != previous.request_id {
            self.run_request(&settings);
            return Duration::ZERO;
        }

        let now_ms = self.scrubber.clock.now_ms();
        let wait = self.time_until_pass(&checkpoint, &settings, now_ms);
        if !wait.is_zero() {
            return wait;
        }

        if checkpoint.next.is_none() {
            // No legal topic name sorts before "-", so the new pass includes all logs.
            checkpoint.started_ms = Some(now_ms);
            checkpoint.next = Some((TopicPartition::new("-", 0), 0));
        }
        self.continue_pass(checkpoint, &settings);
        Duration::ZERO
    }

    /// Returns zero if a pass must start or continue now, and otherwise the time until the next
    /// check.
    fn time_until_pass(
        &self,
        checkpoint: &Checkpoint,
        settings: &ScrubSettings,
        now_ms: i64,
    ) -> Duration {
        let wait_ms = if settings.is_enabled && !self.dir.is_offline() {
            remaining_interval_ms(checkpoint, settings, now_ms).clamp(0, IDLE_MAX_MS)
        } else {
            IDLE_MAX_MS
        };
        let initial_delay = match self.passes_from {
            Some(from) => from.saturating_duration_since(Instant::now()),
            None => Duration::MAX,
        };

        Duration::from_millis(wait_ms.unsigned_abs()).max(initial_delay)
    }

    /// Runs the background pass from the checkpoint on, until it is complete or cancelled.
    fn continue_pass(&self, mut checkpoint: Checkpoint, settings: &ScrubSettings) {
        let Some((first, offset)) = checkpoint.next.clone() else {
            return;
        };
        self.publish(&checkpoint);

        let size_bytes = self.logs().map(|log| log.size_bytes()).sum();
        let paced = PacedScrub::new(self, background_rate(size_bytes, settings), None);
        let interval = Duration::from_millis(settings.interval_ms.unsigned_abs());
        let recent = interval / RECENT_SEGMENT_DIVISOR;

        let mut written_at = Instant::now();
        for log in self.logs().filter(|log| *log.topic_partition() >= first) {
            let name = log.topic_partition();
            let start_offset = if *name == first { offset } else { 0 };
            let scrub = LogScrub::new(log.clone(), start_offset).without_recent_segment(recent);

            let is_complete = paced.scrub_log(name, scrub, |next_offset| {
                checkpoint.next = Some((name.clone(), next_offset));
                if written_at.elapsed() >= CHECKPOINT_INTERVAL {
                    self.write(&checkpoint);
                    written_at = Instant::now();
                }
            });
            if !is_complete {
                self.write(&checkpoint);
                return;
            }
        }

        self.complete_pass(checkpoint.started_ms);
    }

    /// Runs the scrub that an operator has requested, at the maximum rate.
    fn run_request(&self, settings: &ScrubSettings) {
        let id = self.command.request_id;
        let started_ms = self.scrubber.clock.now_ms();
        let Some(RequestedScrub { topics, .. }) = self.scrubber.requested() else {
            return;
        };

        let paced = PacedScrub::new(self, settings.bytes_per_second_max, Some(id));
        for log in self.logs() {
            let name = log.topic_partition();
            let is_requested = topics.is_empty() || topics.contains(&*name.topic);
            if !is_requested {
                continue;
            }

            let is_complete = paced.scrub_log(name, LogScrub::new(log.clone(), 0), |_| {});
            if !is_complete {
                return;
            }
            paced.update_request(|request| request.replicas += 1);
        }

        // A scrub of all topics also counts as a background pass.
        if topics.is_empty() {
            self.complete_pass(Some(started_ms));
        }

        paced.update_request(|request| {
            request.remaining_dirs -= 1;
            if self.dir.is_offline() {
                request.failed_dirs.push(self.dir.path().to_owned());
            }
        });
    }

    fn complete_pass(&self, started_ms: Option<i64>) {
        // The logs of an offline directory were skipped, so the pass has not verified them.
        if self.dir.is_offline() {
            return;
        }

        self.write(&Checkpoint {
            started_ms,
            completed_ms: Some(self.scrubber.clock.now_ms()),
            next: None,
        });
        tracing::info!(log_dir = %self.dir.path().display(), "scrubber completed a pass");
    }

    /// Returns the logs of the directory in the order of their names. A pass takes days, so it must
    /// not keep deleted logs alive.
    fn logs(&self) -> impl Iterator<Item = Arc<Log>> + use<> {
        let logs = self.scrubber.dirs.logs();
        let in_dir: Vec<_> = logs
            .iter()
            .filter(|log| log.dir_id() == self.dir.id())
            .map(Arc::downgrade)
            .collect();
        in_dir.into_iter().filter_map(|log| log.upgrade())
    }

    /// Returns the checkpoint of the directory, and publishes it. Only the first call reads the
    /// file.
    fn load_checkpoint(&self) -> Checkpoint {
        let id = self.dir.id();
        let cached = self.scrubber.checkpoints.lock().get(&id).cloned();
        let checkpoint = cached.unwrap_or_else(|| Checkpoint::read(self.dir.path()));
        self.publish(&checkpoint);
        checkpoint
    }

    /// Makes a checkpoint visible to [`Scrubber::progress`].
    fn publish(&self, checkpoint: &Checkpoint) {
        let mut checkpoints = self.scrubber.checkpoints.lock();
        checkpoints.insert(self.dir.id(), checkpoint.clone());
    }

    fn write(&self, checkpoint: &Checkpoint) {
        let path = self.dir.path().join(checkpoint::FILE_NAME);
        if let Err(error) = self.dir.disk().replace(&path, checkpoint.text().as_bytes()) {
            tracing::warn!(%error, "failed to write the checkpoint of the scrubber");
        }
        self.publish(checkpoint);
    }
}

/// Returns the time until an interval has passed since the start of the latest pass. It is not
/// positive if a pass is due.
fn remaining_interval_ms(checkpoint: &Checkpoint, settings: &ScrubSettings, now_ms: i64) -> i64 {
    let Some(started_ms) = checkpoint.started_ms else {
        return 0;
    };

    // A start in the future means that the clock was wrong, and is ignored.
    let is_unfinished = checkpoint.next.is_some();
    if is_unfinished || started_ms > now_ms {
        return 0;
    }
    settings.interval_ms - (now_ms - started_ms)
}

/// Returns the rate in bytes per second at which a pass takes half of the interval. The other half
/// allows for downtime and for growing logs. The configured maximum takes precedence over the
/// lowest rate.
pub(super) fn background_rate(size_bytes: u64, settings: &ScrubSettings) -> u64 {
    // 2000 is 1000 milliseconds per second, times 2 for half of the interval.
    let rate = size_bytes.saturating_mul(2000) / settings.interval_ms.max(1).unsigned_abs();
    rate.max(BYTES_PER_SECOND_MIN)
        .min(settings.bytes_per_second_max)
}

/// Reads logs at a limited rate, until a new command cancels it.
struct PacedScrub<'a> {
    worker: &'a Worker,
    bytes_per_second: u64,
    /// The requested scrub that the reads and findings count towards. `None` in a background pass.
    request_id: Option<i64>,
    next_read_at: Cell<Instant>,
}

impl<'a> PacedScrub<'a> {
    fn new(worker: &'a Worker, bytes_per_second: u64, request_id: Option<i64>) -> Self {
        Self {
            worker,
            bytes_per_second: bytes_per_second.max(1),
            request_id,
            next_read_at: Cell::new(Instant::now()),
        }
    }

    /// Scrubs a log, and calls `before_segment` with each offset at which a later call could
    /// continue. Returns false if the scrub is cancelled.
    fn scrub_log(
        &self,
        name: &TopicPartition,
        mut scrub: LogScrub,
        mut before_segment: impl FnMut(i64),
    ) -> bool {
        while let Some(next_offset) = scrub.next_offset() {
            before_segment(next_offset);
            let throttle = |bytes| self.admit_read(bytes);
            match scrub.scrub_segment(&throttle) {
                Ok(findings) => {
                    for finding in findings {
                        self.record_finding(finding);
                    }
                }
                Err(_) if self.is_cancelled() => return false,
                Err(error) => {
                    tracing::warn!(
                        partition = %name,
                        %error,
                        "scrubber failed to open a segment; retrying"
                    );
                    self.sleep_until(Instant::now() + RETRY_DELAY);
                }
            }
        }

        !self.is_cancelled()
    }

    /// Waits until the rate permits a read, and counts its bytes. Returns false if the scrub is
    /// cancelled.
    fn admit_read(&self, bytes: u64) -> bool {
        self.sleep_until(self.next_read_at.get());
        if self.is_cancelled() {
            return false;
        }

        let cost_s = bytes.max(READ_COST_BYTES_MIN) as f64 / self.bytes_per_second as f64;
        self.next_read_at
            .set(Instant::now() + Duration::from_secs_f64(cost_s));

        let scrubber = &self.worker.scrubber;
        scrubber.read_bytes.fetch_add(bytes, Ordering::Relaxed);
        self.update_request(|request| request.read_bytes += bytes);
        true
    }

    fn sleep_until(&self, until: Instant) {
        while Instant::now() < until && !self.is_cancelled() {
            let remaining = until.saturating_duration_since(Instant::now());
            std::thread::sleep(remaining.min(SLEEP_MAX));
        }
    }

    fn is_cancelled(&self) -> bool {
        *self.worker.scrubber.command.borrow() != self.worker.command
    }

    fn record_finding(&self, finding: Finding) {
        tracing::warn!(
            partition = %finding.partition,
            kind = finding.kind.name(),
            first_offset = finding.offsets.start,
            next_offset = finding.offsets.end,
            "scrubber found a problem"
        );

        let mut counts = self.worker.scrubber.finding_counts.lock();
        *counts.entry(finding.kind).or_default() += 1;
        drop(counts);

        self.update_request(|request| {
            if request.findings.len() < FINDINGS_MAX {
                request.findings.push(finding);
            } else {
                request.omitted_findings += 1;
            }
        });
    }

    /// Updates the report of the requested scrub, unless this is a background pass or a newer
    /// request has replaced it.
    fn update_request(&self, update: impl FnOnce(&mut RequestedScrub)) {
        let mut requested = self.worker.scrubber.requested.lock();
        if let Some(request) = requested.as_mut()
            && Some(request.id) == self.request_id
        {
            update(request);
        }
    }
}
