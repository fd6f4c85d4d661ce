//! The report about the replicas of this node that each heartbeat sends to the controller.
//!
//! Apache Kafka has no such report (`docs/developing/repair.md`). It contains:
//!
//! - The replica limit of the broker, and the log directories that are full or whose disk hangs.
//! - The offsets and leader epochs of each log whose partition has an empty ISR. The controller
//!   compares the logs of the replicas to find a leader that has all records.
//! - The replicas with damaged records, so that a reassignment does not remove the last intact
//!   copy.

use std::collections::HashSet;
use std::time::{Duration, Instant};

use ottla_base::platform::disk_space;
use ottla_base::{TopicIdPartition, Uuid};
use ottla_metadata::Image;
use ottla_metadata::controller::{DamagedReplica, ReplicaReport, ReportedEpoch, ReportedLog};
use ottla_metadata::image;
use ottla_storage::dirs::LogDir;

use crate::log_dirs::unwritable::WRITABLE_BYTES;
use crate::{Partition, ReplicaManager};

/// Number of leader epochs that the logs of a report share. They take 850 KB of a heartbeat.
///
/// A log with more epochs than its share reports only the latest ones. The controller then cannot
/// compare it with a log that ends before the first of them.
const REPORT_EPOCHS: usize = 1 << 16;
/// Minimum share of one log in [`REPORT_EPOCHS`].
const LOG_EPOCHS_MIN: usize = 8;
/// A log directory hangs if one write takes this long. A saturated disk usually delays a write for
/// less than a second.
const HANGING_AFTER: Duration = Duration::from_secs(5);

/// The limits of this broker for further replicas and records.
#[derive(Default)]
pub(crate) struct Capacity {
    /// `ottla.broker.max.replicas`
    replicas_max: i32,
    /// Log directories with a replica that cannot write.
    pub unwritable_dirs: HashSet<Uuid>,
    /// Log directories in which the next write would probably fail.
    dirs_without_space: HashSet<Uuid>,
}

impl ReplicaManager {
    /// Sets the effective `ottla.broker.max.replicas`.
    pub fn set_replicas_max(&self, replicas_max: i32) {
        self.capacity.lock().replicas_max = replicas_max;
    }

    /// Returns 0 until the limit is set.
    pub fn replicas_max(&self) -> i32 {
        self.capacity.lock().replicas_max
    }

    /// Records for [`Self::full_dirs`] whether the directory has space. Blocks on disk I/O.
    pub fn check_space(&self, dir: &LogDir) {
        // If the query fails or the file system reports no size, the space is unknown, and the
        // directory does not count as full.
        let is_full = disk_space(dir.path())
            .is_ok_and(|space| space.total_bytes > 0 && space.usable_bytes < WRITABLE_BYTES as u64);

        let mut capacity = self.capacity.lock();
        if is_full {
            capacity.dirs_without_space.insert(dir.id());
        } else {
            capacity.dirs_without_space.remove(&dir.id());
        }
    }

    /// Returns the online log directories that have no space, or in which a replica cannot write.
    pub fn full_dirs(&self) -> impl Iterator<Item = &LogDir> {
        self.online_dirs().filter(|dir| {
            let capacity = self.capacity.lock();
            capacity.unwritable_dirs.contains(&dir.id())
                || capacity.dirs_without_space.contains(&dir.id())
        })
    }

    /// Returns the online log directories in which a write has not returned for several seconds.
    /// Does not wait for a disk.
    pub fn hanging_dirs(&self) -> impl Iterator<Item = &LogDir> {
        let dir_io = &self.threads.dir_io;
        let now = Instant::now();
        self.online_dirs()
            .filter(move |dir| dir_io.is_hanging(dir.id(), HANGING_AFTER, now))
    }

    fn online_dirs(&self) -> impl Iterator<Item = &LogDir> {
        self.dirs
            .dirs()
            .iter()
            .map(|dir| &**dir)
            .filter(|dir| !dir.is_offline())
    }

    /// Returns the current report. Does not wait for a disk.
    pub fn report(&self) -> ReplicaReport {
        let mut report = ReplicaReport {
            replicas_max: self.replicas_max(),
            full_dirs: self.full_dirs().map(LogDir::id).collect(),
            hanging_dirs: self.hanging_dirs().map(LogDir::id).collect(),
            ..ReplicaReport::default()
        };
        // The rest of the report concerns only partitions with several replicas.
        if self.cluster.is_only_broker() {
            return report;
        }

        let image = self.image();
        report.leaderless = self.leaderless_logs(&image);
        report.damaged = self.damaged_replicas(&image);
        report
    }

    /// Returns the logs of the replicated partitions with an empty ISR. The controller compares
    /// them to elect a leader.
    fn leaderless_logs(&self, image: &Image) -> Vec<ReportedLog> {
        let leaderless: Vec<_> = image
            .topics
            .offline_or_reassigning()
            .flat_map(|topic| self.of_topic(&topic.name))
            .filter(|partition| {
                replicated_state(image, partition).is_some_and(|state| state.isr.is_empty())
            })
            .collect();

        let mut logs = Vec::new();
        for partition in &leaderless {
            let epochs_max = (REPORT_EPOCHS / leaderless.len()).max(LOG_EPOCHS_MIN);
            let appears_intact = self.intact_at_start.lock().contains(&partition.id());
            logs.push(reported_log(partition, epochs_max, appears_intact));
        }
        logs
    }

    /// Returns the replicas that have damaged records, unless they are the only replica of their
    /// partition.
    fn damaged_replicas(&self, image: &Image) -> Vec<DamagedReplica> {
        let mut damaged = Vec::new();
        for log in self.dirs.damaged_logs() {
            let topic_id = log.topic_id();
            let partition = log.topic_partition().partition;
            let Some(hosted) = self.get(&TopicIdPartition {
                topic_id,
                partition,
            }) else {
                continue;
            };

            if log.first_damaged_offset().is_some() && replicated_state(image, &hosted).is_some() {
                damaged.push(DamagedReplica {
                    topic_id,
                    partition,
                });
            }
        }
        damaged
    }
}

/// Returns the metadata of the partition if it is online and has other replicas.
fn replicated_state<'a>(image: &'a Image, partition: &Partition) -> Option<&'a image::Partition> {
    let id = partition.id();
    let topic = image.topics.by_id(id.topic_id)?;
    let state = topic.partitions.get(&id.partition)?;

    (state.replicas.len() > 1 && !partition.is_offline()).then_some(state)
}

/// Describes the log of a partition, with at most `epochs_max` of its latest leader epochs.
///
/// `appears_intact` means that the replica was in the ISR or ELR when the previous process crashed,
/// and seems to have lost no record. If it was the last leader, the controller elects it without
/// waiting for the reports of the other replicas.
fn reported_log(partition: &Partition, epochs_max: usize, appears_intact: bool) -> ReportedLog {
    // The leader epoch tells the controller when this description was valid. Take it from the
    // partition, and before the offsets: the metadata may already have a later epoch, while the
    // partition still appends in the earlier one.
    let leader_epoch = partition.leader_epoch();
    let log = partition.log();
    let end_offset = log.log_end_offset();
    let mut entries = log.epoch_entries();

    // A crash can undo an advance of the log start offset, so that deleted records reappear. The
    // first leader epoch still starts after them, and the report leaves them out.
    let first_epoch_start = entries.first().map_or(0, |first| first.start_offset);
    let start_offset = log.log_start_offset().max(first_epoch_start);

    // Epochs without records are reported only if the whole log is empty.
    if start_offset < end_offset {
        entries.retain(|entry| entry.start_offset < end_offset);
    }
    let omitted = entries.len().saturating_sub(epochs_max);
    let epochs = entries.iter().skip(omitted).map(|entry| ReportedEpoch {
        epoch: entry.epoch,
        start_offset: entry.start_offset,
    });

    ReportedLog {
        topic_id: partition.id().topic_id,
        partition: partition.id().partition,
        leader_epoch,
        start_offset,
        end_offset,
        epochs: epochs.collect(),
        appears_intact,
    }
}
