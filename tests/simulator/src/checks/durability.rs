//! Checks the checkpoint files of each log directory, which Ottla and Apache Kafka trust at
//! startup:
//!
//! - A recovery point, a cleaner offset or the marker of a clean shutdown may cover only data that
//!   is synced. Otherwise, a power loss could damage data that the next start does not recover.
//! - A log start offset must not decrease while the deleted records are still on disk. Otherwise, a
//!   restart would serve these records again.
//!
//! A crash would show a violation only if it came at the right time. This module therefore reads
//! the simulated volumes directly, once per second.
//!
//! A volume is a simulated disk with one log directory. It knows which bytes are synced. A stream
//! is a topic whose acknowledged records the simulator checks.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use ottla_storage::batch::BatchHeader;
use tokio::time::sleep;

use crate::cluster::Cluster;
use crate::guarantees::tolerances::{DAMAGED_REPLICA_IS_NOT_CHECKED, MALFORMED_CHECKPOINT_STAYS};
use crate::kernel::{self, File, Inode, Volume};
use crate::observer::{self, Loss};
use crate::report::fail;

const INTERVAL: Duration = Duration::from_secs(1);
const RECOVERY_POINTS: &str = "recovery-point-offset-checkpoint";
const CLEANER_OFFSETS: &str = "cleaner-offset-checkpoint";
const LOG_STARTS: &str = "log-start-offset-checkpoint";
const CLEAN_SHUTDOWN: &str = ".kafka_cleanshutdown";

/// The log starts by node id and by the directory name of the partition.
type Starts = BTreeMap<(i32, String), Start>;

/// After a restart, a log serves its local records from the higher of these offsets.
#[derive(Debug)]
struct Start {
    checkpointed: i64,
    first_batch: i64,
}

/// Checks the log directories of all brokers periodically, until the run ends.
pub async fn watch(cluster: &Cluster) {
    let mut previous = Starts::new();
    let mut victims = BTreeSet::new();
    loop {
        sleep(INTERVAL).await;

        observer::inspect(|world| {
            let has_damaged_files = |node: &i32| world.loss(*node) == Some(Loss::Files);
            victims.extend(world.nodes_with_losses().filter(has_damaged_files));
        });
        check_formats(cluster, &victims);

        let starts = inspect_brokers(cluster);
        check_deletions(&previous, &starts);
        previous = starts;
    }
}

/// Checks that the checkpoints are well-formed. The `victims` of an action that has damaged files
/// ignore a malformed one, and replace it only when its offsets change.
fn check_formats(cluster: &Cluster, victims: &BTreeSet<i32>) {
    for node in cluster.brokers() {
        for &id in &node.log_dirs {
            for name in [RECOVERY_POINTS, CLEANER_OFFSETS, LOG_STARTS] {
                let is_valid = kernel::with(|it| parse_offsets(&it.volumes[id], name).is_some());
                if !is_valid && !MALFORMED_CHECKPOINT_STAYS.excuses(victims.contains(&node.id)) {
                    fail(format!("{} has written a malformed {name}", node.name));
                }
            }
        }
    }
}

/// Checks each log directory of each broker, and returns the log starts of the lossless streams.
fn inspect_brokers(cluster: &Cluster) -> Starts {
    let mut starts = Starts::new();
    for node in cluster.brokers() {
        // An action may have damaged or replaced the checkpoints.
        let is_damaged = observer::inspect(|world| world.loss(node.id)) == Some(Loss::Files);

        for &id in &node.log_dirs {
            if let Err(finding) = kernel::with(|kernel| check_volume(&kernel.volumes[id]))
                && !DAMAGED_REPLICA_IS_NOT_CHECKED.excuses(is_damaged)
            {
                fail(finding);
            }
            if is_damaged {
                continue;
            }

            for (partition, start) in kernel::with(|kernel| log_starts(&kernel.volumes[id])) {
                starts.insert((node.id, partition), start);
            }
        }
    }

    starts.retain(|(_, partition), _| is_lossless_stream(cluster, partition));
    starts
}

/// Returns whether a partition belongs to a stream that must keep its acknowledged records.
fn is_lossless_stream(cluster: &Cluster, partition: &str) -> bool {
    cluster.streams.borrow().iter().any(|stream| {
        !stream.may_lose_records.get() && partition.starts_with(&format!("{}-", stream.name))
    })
}

/// Checks that no log would start below its previously checkpointed start offset after a restart. A
/// checkpoint may drop the offset only if the batches below it are gone.
fn check_deletions(previous: &Starts, current: &Starts) {
    for (replica, start) in current {
        if let Some(before) = previous.get(replica)
            && before.checkpointed > start.checkpointed.max(start.first_batch)
        {
            fail(format!(
                "a restart would restore deleted records of {replica:?}: {before:?} has \
                 become {start:?}"
            ));
        }
    }
}

/// Returns a file or a directory at the top of a log directory.
fn entry<'a>(volume: &'a Volume, name: &str) -> Option<&'a Inode> {
    volume.root().entries.get(name).map(|id| volume.inode(*id))
}

/// Returns the offsets of a checkpoint file by the directory name of their partition. A node
/// ignores a truncated or malformed file.
fn offsets(volume: &Volume, checkpoint: &str) -> BTreeMap<String, i64> {
    parse_offsets(volume, checkpoint).unwrap_or_default()
}

/// Like [`offsets`], but returns `None` for a malformed file.
fn parse_offsets(volume: &Volume, checkpoint: &str) -> Option<BTreeMap<String, i64>> {
    let Some(inode) = entry(volume, checkpoint) else {
        return Some(BTreeMap::new());
    };
    let text = str::from_utf8(inode.file.written()).unwrap_or_default();

    // After the version and the number of entries, each line has the form `topic partition offset`.
    let parse = |line: &str| {
        let (partition, offset) = line.rsplit_once(' ')?;
        let (topic, index) = partition.split_once(' ')?;
        let index: i32 = index.parse().ok()?;
        Some((format!("{topic}-{index}"), offset.parse().ok()?))
    };
    let offsets: BTreeMap<_, _> = text.lines().filter_map(parse).collect();

    let declared_count = text.lines().nth(1);
    let actual_count = offsets.len().to_string();
    let is_complete = declared_count == Some(actual_count.as_str());
    is_complete.then_some(offsets)
}

/// Returns the log start offset that the checkpoint has for the directory of a partition.
pub fn checkpointed_log_start(volume: &Volume, partition: &str) -> Option<i64> {
    offsets(volume, LOG_STARTS).remove(partition)
}

/// Returns the start of each log on a volume that has a batch.
fn log_starts(volume: &Volume) -> Vec<(String, Start)> {
    let checkpointed = offsets(volume, LOG_STARTS);

    let mut starts = Vec::new();
    for (partition, id) in &volume.root().entries {
        // The directories of future, stray and deleted replicas have a dot in their names.
        if partition.contains('.') {
            continue;
        }
        let Some(batch) = first_batch(volume, volume.inode(*id)) else {
            continue;
        };

        let start = Start {
            checkpointed: checkpointed.get(partition).copied().unwrap_or(0),
            first_batch: batch.base_offset,
        };
        starts.push((partition.clone(), start));
    }
    starts
}

fn first_batch(volume: &Volume, log: &Inode) -> Option<BatchHeader> {
    log.entries
        .iter()
        .filter(|(name, _)| name.ends_with(".log"))
        .find_map(|(_, id)| batch_at(&volume.inode(*id).file, 0))
}

/// The part of a log that a file in the log directory declares as synced.
struct Promise {
    file_name: &'static str,
    /// All batches before this offset are synced.
    offset: i64,
    /// Whether the indexes of the segments that end before the offset are synced too.
    covers_indexes: bool,
}

impl Promise {
    /// The marker of a clean shutdown promises that the whole log is synced.
    const WHOLE_LOG: Self = Self {
        file_name: CLEAN_SHUTDOWN,
        offset: i64::MAX,
        covers_indexes: true,
    };

    fn of_checkpoint(file_name: &'static str, offset: i64) -> Self {
        Self {
            file_name,
            offset,
            covers_indexes: file_name == RECOVERY_POINTS,
        }
    }
}

/// Checks that each log in a checkpoint is synced up to its recovery point and its cleaner offset.
/// After a clean shutdown, which skips the next recovery, these logs must be synced completely.
fn check_volume(volume: &Volume) -> Result<()> {
    let has_clean_shutdown = entry(volume, CLEAN_SHUTDOWN).is_some();

    for checkpoint in [RECOVERY_POINTS, CLEANER_OFFSETS] {
        for (partition, offset) in offsets(volume, checkpoint) {
            let Some(log) = entry(volume, &partition) else {
                continue;
            };

            let promise = if has_clean_shutdown {
                Promise::WHOLE_LOG
            } else {
                Promise::of_checkpoint(checkpoint, offset)
            };
            check_log(volume, log, &promise).with_context(|| {
                format!(
                    "{} of {} covers {partition} up to offset {}",
                    promise.file_name, volume.name, promise.offset
                )
            })?;
        }
    }
    Ok(())
}

/// Checks that the files of a log are synced as far as promised.
fn check_log(volume: &Volume, log: &Inode, promise: &Promise) -> Result<()> {
    let linked: BTreeSet<_> = log.synced_entries.values().collect();
    for (name, id) in &log.entries {
        let file = &volume.inode(*id).file;

        // A segment without a synced directory entry can disappear as a whole.
        let may_vanish = name.ends_with(".log") && !linked.contains(id);
        let Some(unsynced_position) = may_vanish.then_some(0).or(file.first_unsynced_byte()) else {
            continue;
        };

        match name.split_once('.') {
            Some((_, "log")) => {
                let promised_batch = batch_at(file, unsynced_position)
                    .filter(|batch| batch.base_offset < promise.offset);
                if promised_batch.is_some() {
                    bail!("{name} has the unsynced {promised_batch:?}");
                }
            }
            Some((segment, "index" | "timeindex" | "txnindex")) if promise.covers_indexes => {
                // An index may be unsynced only if the next start would rebuild it.
                let would_be_rebuilt = recovery_includes(log, promise.offset, segment);
                ensure!(would_be_rebuilt, "{name} is not synced");
            }
            _ => {}
        }
    }
    Ok(())
}

/// Returns whether a recovery from `offset` includes a segment, given by its file name without the
/// extension. Recovery starts with the segment that contains the offset.
fn recovery_includes(log: &Inode, offset: i64, segment: &str) -> bool {
    let first_segment = log
        .entries
        .keys()
        .filter_map(|name| name.strip_suffix(".log"))
        .rfind(|stem| {
            stem.parse()
                .is_ok_and(|base_offset: i64| base_offset <= offset)
        });

    match first_segment {
        // The names are base offsets with a fixed width, so they can be compared as text.
        Some(first_segment) => segment >= first_segment,
        // The whole log lies after the offset.
        None => true,
    }
}

/// Returns the header of the batch that contains a byte of a segment.
fn batch_at(segment: &File, position: usize) -> Option<BatchHeader> {
    let mut end = 0;
    loop {
        let header = BatchHeader::parse(segment.written().get(end..)?).ok()?;
        end += header.size_bytes();
        if end > position {
            return Some(header);
        }
    }
}
