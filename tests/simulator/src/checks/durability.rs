//! Checks that the checkpoint files of a log directory never promise more than is synced, and never
//! forget a deletion. Ottla and Apache Kafka trust them at startup. A crash would show a violation
//! only if it came at the right time.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use ottla_storage::batch::BatchHeader;
use tokio::time::sleep;

use crate::cluster::Cluster;
use crate::kernel::{self, File, Inode, Volume};
use crate::report::fail;

const INTERVAL: Duration = Duration::from_secs(1);
const RECOVERY_POINTS: &str = "recovery-point-offset-checkpoint";
const CLEANER_OFFSETS: &str = "cleaner-offset-checkpoint";
const LOG_STARTS: &str = "log-start-offset-checkpoint";
const CLEAN_SHUTDOWN: &str = ".kafka_cleanshutdown";

pub async fn watch(cluster: &Cluster) {
    let mut previous = BTreeMap::<_, Start>::new();
    loop {
        sleep(INTERVAL).await;
        let mut starts = BTreeMap::new();
        // A loss can damage or replace the checkpoints.
        for node in cluster.nodes_where(|node| node.is_broker && !cluster.has_loss.get()) {
            for id in &node.log_dirs {
                kernel::with(|kernel| check_volume(&kernel.volumes[*id]))
                    .unwrap_or_else(|finding| fail(finding));
                let found = kernel::with(|kernel| log_starts(&kernel.volumes[*id]));
                starts.extend(
                    found
                        .into_iter()
                        .map(|(partition, start)| ((node.id, partition), start)),
                );
            }
        }
        let streams = cluster.streams.borrow();
        starts.retain(|(_, partition), _| {
            streams.iter().any(|stream| {
                !stream.may_lose_records.get()
                    && partition.starts_with(&format!("{}-", stream.name))
            })
        });
        for (replica, start) in &starts {
            if let Some(before) = previous.get(replica)
                && before.checkpointed > start.checkpointed.max(start.first_batch)
            {
                fail(format!(
                    "a restart would restore deleted records of {replica:?}: {before:?} has \
                     become {start:?}"
                ));
            }
        }
        previous = starts;
    }
}

fn entry<'a>(volume: &'a Volume, name: &str) -> Option<&'a Inode> {
    volume.root().entries.get(name).map(|id| volume.inode(*id))
}

/// Returns the offsets of a checkpoint file by the directory name of their partition. A node
/// ignores a truncated file.
fn offsets(volume: &Volume, checkpoint: &str) -> BTreeMap<String, i64> {
    let content = entry(volume, checkpoint).map_or(&[][..], |inode| inode.file.written());
    let parse = |line: &str| {
        let (partition, offset) = line.rsplit_once(' ')?;
        Some((partition.replace(' ', "-"), offset.parse().ok()?))
    };
    let text = String::from_utf8_lossy(content);
    let offsets: BTreeMap<_, _> = text.lines().filter_map(parse).collect();
    let is_complete = text.lines().nth(1) == Some(&offsets.len().to_string());
    if is_complete {
        offsets
    } else {
        BTreeMap::new()
    }
}

/// After a restart, a log serves its local records from the higher of these offsets.
#[derive(Debug)]
struct Start {
    checkpointed: i64,
    first_batch: i64,
}

fn log_starts(volume: &Volume) -> Vec<(String, Start)> {
    let checkpointed = offsets(volume, LOG_STARTS);
    let partitions = volume
        .root()
        .entries
        .iter()
        .filter(|(name, _)| !name.contains('.'));
    partitions
        .filter_map(|(partition, id)| {
            let mut segments = volume
                .inode(*id)
                .entries
                .iter()
                .filter(|(name, _)| name.ends_with(".log"));
            let first_batch = segments
                .find_map(|(_, id)| batch_at(&volume.inode(*id).file, 0))?
                .base_offset;
            Some((
                partition.clone(),
                Start {
                    checkpointed: checkpointed.get(partition).copied().unwrap_or(0),
                    first_batch,
                },
            ))
        })
        .collect()
}

fn check_volume(volume: &Volume) -> Result<()> {
    for checkpoint in [RECOVERY_POINTS, CLEANER_OFFSETS] {
        for (partition, offset) in offsets(volume, checkpoint) {
            let Some(log) = entry(volume, &partition) else {
                continue;
            };
            let (promise, offset) = entry(volume, CLEAN_SHUTDOWN)
                .map_or((checkpoint, offset), |_| (CLEAN_SHUTDOWN, i64::MAX));
            check_log(volume, log, offset, promise != CLEANER_OFFSETS).with_context(|| {
                format!(
                    "{promise} of {} covers {partition} up to offset {offset}",
                    volume.name
                )
            })?;
        }
    }
    Ok(())
}

/// All batches before `offset` must be synced. With `covers_indexes`, so must the indexes of the
/// segments that end before it.
fn check_log(volume: &Volume, log: &Inode, offset: i64, covers_indexes: bool) -> Result<()> {
    let mut bases = log
        .entries
        .keys()
        .filter_map(|name| name.strip_suffix(".log"));
    let recovered = bases.rfind(|base| base.parse().is_ok_and(|base: i64| base <= offset));
    for (name, id) in &log.entries {
        let file = &volume.inode(*id).file;
        match (file.first_unsynced_byte(), name.split_once('.')) {
            (Some(position), Some((_, "log"))) => {
                let batch = batch_at(file, position).filter(|batch| batch.base_offset < offset);
                ensure!(batch.is_none(), "{name} has the unsynced {batch:?}");
            }
            (Some(_), Some((base, "index" | "timeindex" | "txnindex"))) if covers_indexes => {
                ensure!(Some(base) >= recovered, "{name} is not synced");
            }
            _ => {}
        }
    }
    Ok(())
}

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
