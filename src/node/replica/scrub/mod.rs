//! Scrubber: reads all logs from the disk in the background, so that damage is found and repaired
//! before a client needs the records, and before another replica is damaged at the same offsets
//! (`docs/developing/repair.md`).
//!
//! Each log directory has its own task. A *pass* is one slow, periodic read of all logs in a
//! directory, and its *checkpoint* is the stored position from which it continues after a restart.
//! An operator can also *request* a scrub, which interrupts the pass and runs at the maximum rate.
//! A *finding* is a problem in one segment. It goes to the *repair*, which rewrites the segment, if
//! necessary with the batches of other replicas.
//!
//! Reading order: `worker` (passes over a log directory), `checkpoint`, `log_scrub` (one log),
//! `segment` (one segment), `indexes`, `reader`, `aborts` (the check of the transaction index
//! before a fetch).

mod aborts;
mod checkpoint;
mod indexes;
mod log_scrub;
mod reader;
mod segment;
#[cfg(test)]
mod tests;
mod worker;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use ottla_base::{Clock, TopicPartition, Uuid};
use ottla_config::{Settings, keys};
use ottla_storage::LogDirs;
use ottla_tasks::critical;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::JoinSet;

pub(crate) use self::aborts::VerifiedAborts;
use self::checkpoint::Checkpoint;
use crate::ReplicaManager;

/// Maximum number of findings that a [`RequestedScrub`] lists.
const FINDINGS_MAX: usize = 1000;

/// Effective values of the `ottla.scrub.*` settings.
#[derive(Clone, Copy, Debug)]
pub struct ScrubSettings {
    /// Whether passes run in the background.
    pub is_enabled: bool,
    pub interval_ms: i64,
    pub bytes_per_second_max: u64,
}

/// The kinds of problems that the scrubber detects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FindingKind {
    /// A batch is incomplete, or has a wrong checksum or offset.
    DamagedBatch,
    /// The disk cannot read the segment.
    ReadError,
    /// Offsets are missing in a log that was not compacted on this broker. The other replicas may
    /// lack them as well.
    OffsetGap,
    /// The leader epoch of a batch differs from the leader epoch cache.
    LeaderEpoch,
    OffsetIndex,
    TimeIndex,
    TransactionIndex,
}

impl FindingKind {
    const ALL: [Self; 7] = [
        Self::DamagedBatch,
        Self::ReadError,
        Self::OffsetGap,
        Self::LeaderEpoch,
        Self::OffsetIndex,
        Self::TimeIndex,
        Self::TransactionIndex,
    ];

    /// Name in the log, in metrics and in reports.
    pub fn name(self) -> &'static str {
        match self {
            Self::DamagedBatch => "damaged_batch",
            Self::ReadError => "read_error",
            Self::OffsetGap => "offset_gap",
            Self::LeaderEpoch => "leader_epoch",
            Self::OffsetIndex => "offset_index",
            Self::TimeIndex => "time_index",
            Self::TransactionIndex => "transaction_index",
        }
    }
}

/// A problem in one segment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    pub partition: TopicPartition,
    pub kind: FindingKind,
    /// A range that contains the affected offsets. For an index, these are the offsets of the
    /// segment.
    pub offsets: Range<i64>,
}

/// The latest scrub that an operator has requested.
#[derive(Clone, Debug, Default)]
pub struct RequestedScrub {
    pub id: i64,
    /// Empty for all topics.
    pub topics: BTreeSet<String>,
    /// Log directories in which the scrub has not ended.
    pub remaining_dirs: usize,
    /// Log directories that are offline, and therefore not scrubbed completely.
    pub failed_dirs: Vec<PathBuf>,
    pub replicas: u64,
    pub read_bytes: u64,
    /// The first 1,000 findings.
    pub findings: Vec<Finding>,
    pub omitted_findings: u64,
}

/// Progress of the background passes in a log directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DirProgress {
    pub path: PathBuf,
    /// End of the latest complete pass.
    pub completed_ms: Option<i64>,
    /// Time since `completed_ms`, or since the start of the first pass.
    pub age_ms: i64,
}

/// State of the scrubber that its tasks share with requests and metrics.
pub struct Scrubber {
    dirs: Arc<LogDirs>,
    clock: Arc<dyn Clock>,
    settings: Box<dyn Fn() -> ScrubSettings + Send + Sync>,

    /// Changes make the tasks cancel their current work.
    command: watch::Sender<Command>,

    requested: Mutex<Option<RequestedScrub>>,
    /// The latest checkpoint of each log directory, by directory id.
    checkpoints: Mutex<BTreeMap<Uuid, Checkpoint>>,
    finding_counts: Mutex<BTreeMap<FindingKind, u64>>,
    read_bytes: AtomicU64,
}

/// The instruction that the tasks of all log directories follow.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Command {
    /// Id of the latest [`RequestedScrub`], or 0.
    request_id: i64,
    is_stopping: bool,
}

impl Scrubber {
    /// Creates the scrubber of a node. It does nothing before [`Scrubber::spawn`].
    pub fn of(replicas: &Arc<ReplicaManager>) -> Arc<Self> {
        let dirs = replicas.dirs.clone();
        let clock = replicas.clock.clone();
        let replicas = replicas.clone();

        Self::new(dirs, clock, move || {
            let config = replicas.config();
            // Unless it is configured, the scrubber runs only with several brokers. A single one
            // has no other replica from which to repair damage.
            let is_enabled = config.get(keys::OTTLA_SCRUB_ENABLE);
            ScrubSettings {
                is_enabled: is_enabled.unwrap_or_else(|| replicas.image().has_several_brokers()),
                interval_ms: config.get(keys::OTTLA_SCRUB_INTERVAL_MS),
                bytes_per_second_max: config
                    .get(keys::OTTLA_SCRUB_IO_MAX_BYTES_PER_SECOND)
                    .unsigned_abs(),
            }
        })
    }

    fn new(
        dirs: Arc<LogDirs>,
        clock: Arc<dyn Clock>,
        settings: impl Fn() -> ScrubSettings + Send + Sync + 'static,
    ) -> Arc<Self> {
        Arc::new(Self {
            dirs,
            clock,
            settings: Box::new(settings),
            command: watch::Sender::default(),
            requested: Mutex::default(),
            checkpoints: Mutex::default(),
            finding_counts: Mutex::new(FindingKind::ALL.map(|kind| (kind, 0)).into()),
            read_bytes: AtomicU64::new(0),
        })
    }

    /// Starts a task for each log directory. The logs must be loaded. Background passes wait for
    /// `initial_delay`.
    pub fn spawn(self: &Arc<Self>, initial_delay: Duration) -> ScrubTasks {
        let mut tasks = JoinSet::new();
        for dir in self.dirs.dirs() {
            let worker = worker::run(self.clone(), dir.clone(), initial_delay);
            tasks.spawn(critical("scrubber", worker));
        }

        ScrubTasks {
            scrubber: self.clone(),
            tasks,
        }
    }

    pub fn settings(&self) -> ScrubSettings {
        (self.settings)()
    }

    /// Scrubs the replicas of `topics`, or all replicas if it is empty, at the maximum rate.
    /// Cancels the previous request.
    pub fn request(&self, topics: BTreeSet<String>) -> RequestedScrub {
        let mut requested = self.requested.lock();

        // Derive the id from the time, so that a client does not mistake a scrub after a restart
        // for its own. It must also exceed the previous id, because the tasks detect a request by a
        // change of the id.
        let previous_id = self.command.borrow().request_id;
        let id = self.clock.now_ms().max(previous_id + 1);

        let scrub = requested.insert(RequestedScrub {
            id,
            topics,
            remaining_dirs: self.dirs.dirs().len(),
            ..RequestedScrub::default()
        });
        self.command.send_modify(|command| command.request_id = id);

        scrub.clone()
    }

    pub fn requested(&self) -> Option<RequestedScrub> {
        self.requested.lock().clone()
    }

    /// Returns the progress in each online log directory, or nothing if background passes are
    /// disabled.
    pub fn progress(&self) -> Vec<DirProgress> {
        if !self.settings().is_enabled {
            return Vec::new();
        }

        let checkpoints = self.checkpoints.lock();
        let now_ms = self.clock.now_ms();
        self.dirs
            .dirs()
            .iter()
            .filter(|dir| !dir.is_offline())
            .filter_map(|dir| {
                let checkpoint = checkpoints.get(&dir.id())?;
                let since_ms = checkpoint.completed_ms.or(checkpoint.started_ms);
                Some(DirProgress {
                    path: dir.path().to_owned(),
                    completed_ms: checkpoint.completed_ms,
                    age_ms: since_ms.map_or(0, |since_ms| now_ms.saturating_sub(since_ms).max(0)),
                })
            })
            .collect()
    }

    /// Returns the number of findings of each kind since the start of the process.
    pub fn finding_counts(&self) -> BTreeMap<FindingKind, u64> {
        self.finding_counts.lock().clone()
    }

    /// Returns the number of bytes read since the start of the process.
    pub fn read_bytes(&self) -> u64 {
        self.read_bytes.load(Ordering::Relaxed)
    }
}

/// The running tasks of a [`Scrubber`].
pub struct ScrubTasks {
    scrubber: Arc<Scrubber>,
    tasks: JoinSet<()>,
}

impl ScrubTasks {
    /// Cancels the current reads, and waits until the checkpoints are written.
    pub async fn stop(mut self) {
        self.cancel();
        while self.tasks.join_next().await.is_some() {}
    }

    fn cancel(&self) {
        let command = &self.scrubber.command;
        command.send_modify(|command| command.is_stopping = true);
    }
}

impl Drop for ScrubTasks {
    /// Ends the blocking threads, for which the runtime waits when it shuts down.
    fn drop(&mut self) {
        self.cancel();
    }
}
