//! Compares the partition directories of a broker with the metadata from ZooKeeper, and finds those
//! that need a topic id.
//!
//! This is a part of converting a cluster from ZooKeeper to KRaft. The *export* saves the metadata
//! of the stopped cluster, and the *import* writes it into the log directories. The *check*
//! rehearses both while the cluster runs. The option `--min-leader-epoch` of the export raises all
//! lower leader epochs to a given value.
//!
//! Each partition continues in the leader epoch after its epoch in ZooKeeper. A log must not
//! contain that epoch or a later one, which can happen in two ways:
//!
//! - The last entry of `leader-epoch-checkpoint` is too high, for example because the cluster has
//!   run after the export. This is an error (`check_last_epoch`).
//! - The znodes of the partition were once rebuilt, so its epochs started again at 0. The batches
//!   from before that reset have higher epochs, and precede the first entry of the checkpoint. A
//!   new replica would stop at such a batch. This is a note (`note_epoch_reset`), and the remedy is
//!   `--min-leader-epoch`.
//!
//! Only the second check reads segments.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::path::Path;

use anyhow::{Context as _, Result, bail, ensure};
use ottla_base::ids::METADATA_TOPIC;
use ottla_base::{TopicPartition, Uuid};
use ottla_metadata::Image;
use ottla_storage::batch_iter::BatchIter;
use ottla_storage::names::{PartitionDirName, file_name};
use ottla_storage::{partition_metadata, read_topic_id};

use crate::findings::Findings;
use crate::records::OriginalEpochs;

/// State of the comparison, across all log directories of a broker.
pub struct PartitionDirs<'a> {
    pub node_id: i32,
    pub image: &'a Image,
    /// The epochs before `--min-leader-epoch` was applied, for the partitions that it has raised.
    pub original_epochs: &'a OriginalEpochs,
    /// Whether the cluster has stopped, so that the image must be current.
    pub is_stopped: bool,
    /// The partitions whose current directory has been seen so far.
    pub found: BTreeSet<TopicPartition>,
}

impl PartitionDirs<'_> {
    /// Returns the topic ids to write, by the name of the partition directory.
    ///
    /// `attempted` names the directories that an earlier import had planned to change. A crash may
    /// have left their `partition.metadata` incomplete, so it is written again without being read.
    pub fn missing_ids(
        &mut self,
        log_dir: &Path,
        attempted: &BTreeSet<String>,
        findings: &mut Findings,
    ) -> Result<BTreeMap<String, Uuid>> {
        let mut missing = BTreeMap::new();
        for entry in fs::read_dir(log_dir)? {
            let path = entry?.path();
            if !path.is_dir() {
                continue;
            }

            let name = file_name(&path);
            let id = self
                .inspect_dir(&path, attempted.contains(name), findings)
                .with_context(|| path.display().to_string());
            if let Some(id) = findings.ok_or_problem(id).flatten() {
                missing.insert(name.to_owned(), id);
            }
        }

        Ok(missing)
    }

    /// Registers one partition directory, and checks its assignment and its leader epochs. Returns
    /// its topic id if `partition.metadata` must be written.
    fn inspect_dir(
        &mut self,
        path: &Path,
        was_attempted: bool,
        findings: &mut Findings,
    ) -> Result<Option<Uuid>> {
        let Some(partition) = self.register_dir(path)? else {
            return Ok(None);
        };

        let topic = self.image.topics.by_name(&partition.topic);
        let state = self
            .image
            .partition(&partition.topic, partition.partition)
            .filter(|state| state.replicas.contains(&self.node_id));
        let (Some(topic), Some(state)) = (topic, state) else {
            note_stray(path, &partition, findings);
            return Ok(None);
        };

        let checkpoint = read_epoch_checkpoint(path);
        if let Some(last) = checkpoint.last() {
            let first_unused_epoch = self.first_unused_epoch(&partition, state.leader_epoch);
            self.check_last_epoch(last.epoch, first_unused_epoch)?;
        }
        if let Some(first) = checkpoint.first() {
            note_epoch_reset(path, first.start_offset, state.leader_epoch, findings);
        }

        if was_attempted || lacks_topic_id(path, topic.id)? {
            return Ok(Some(topic.id));
        }
        Ok(None)
    }

    /// Adds the current directory of a partition to `found`. Returns the partition, or `None` if
    /// the directory needs no topic id.
    fn register_dir(&mut self, path: &Path) -> Result<Option<TopicPartition>> {
        let dir_name = PartitionDirName::parse(file_name(path))
            .context("not a partition. Move it out of the log directory")?;

        match dir_name {
            PartitionDirName::Current(partition) if &*partition.topic != METADATA_TOPIC => {
                let is_first_copy = self.found.insert(partition.clone());
                ensure!(
                    is_first_copy,
                    "another log directory has this partition, too. Move the older copy away"
                );
                Ok(Some(partition))
            }
            // The target of a move between log directories needs the id too, but is not the replica
            // yet.
            PartitionDirName::Future(partition) => Ok(Some(partition)),
            // The metadata log, stray or deleted partitions, and `lost+found` and the like are not
            // replicas.
            _ => Ok(None),
        }
    }

    /// Returns the first leader epoch that the old cluster had not used: the one after that in
    /// ZooKeeper, or 0 for a partition without a state znode. This is the exported epoch, unless
    /// `--min-leader-epoch` has raised it.
    fn first_unused_epoch(&self, partition: &TopicPartition, exported_epoch: i32) -> i32 {
        let name = format!("{}-{}", partition.topic, partition.partition);
        self.original_epochs
            .get(&name)
            .copied()
            .unwrap_or(exported_epoch)
    }

    /// Fails if `epoch`, the last epoch of a log, is one that ZooKeeper had not reached.
    fn check_last_epoch(&self, epoch: i32, first_unused_epoch: i32) -> Result<()> {
        let cause = if self.is_stopped {
            "Export again if the cluster has run since the export"
        } else {
            "Repeat the check if a leader has just changed"
        };

        ensure!(
            epoch < first_unused_epoch,
            "the log has leader epoch {epoch}, which ZooKeeper had not reached. {cause}. If it is \
             left from a deleted topic, move it away. If its znodes were rebuilt, stop the \
             cluster, and set leader_epoch in the state znode of the partition to {epoch} with \
             zookeeper-shell.sh. Apache Kafka creates a missing state znode when it starts"
        );
        Ok(())
    }

    /// Reports the in-sync replicas without a directory. Such a replica could become a leader
    /// without records.
    pub fn check_complete(&self, findings: &mut Findings) {
        for topic in self.image.topics.iter() {
            for (index, state) in &topic.partitions {
                let partition = TopicPartition::new(&*topic.name, *index);
                // Epoch 0 means that ZooKeeper has no state for the partition. It has never had a
                // leader, so it has neither records nor directories.
                let has_had_leader = self.first_unused_epoch(&partition, state.leader_epoch) > 0;
                let is_in_isr = state.isr.contains(&self.node_id);

                if has_had_leader && is_in_isr && !self.found.contains(&partition) {
                    findings.problem(format!(
                        "this broker is in the ISR of {partition}, but no directory in log.dirs \
                         has that partition"
                    ));
                }
            }
        }
    }
}

/// Notes the directory of a partition that the image does not assign to this broker.
fn note_stray(dir: &Path, partition: &TopicPartition, findings: &mut Findings) {
    // A topic that could not be converted is missing from the image, and is already reported.
    if !findings.has_problem_at(&format!("/brokers/topics/{}", partition.topic)) {
        findings.note(format!(
            "{} is not assigned to this broker. The first start renames it to *-stray",
            dir.display()
        ));
    }
}

/// Returns whether a partition directory has no topic id. Fails if it has another than `expected`.
fn lacks_topic_id(dir: &Path, expected: Uuid) -> Result<bool> {
    // A crash can leave the file empty. It then has no id to compare, and is written again.
    let file = fs::metadata(dir.join(partition_metadata::FILE_NAME));
    if file.is_ok_and(|file| file.len() == 0) {
        return Ok(true);
    }

    match read_topic_id(dir)? {
        None => Ok(true),
        Some(id) if id == expected => Ok(false),
        Some(_) => bail!(
            "the topic id differs from that in ZooKeeper. If the directory is left from a \
             deleted topic, move it away. Otherwise, delete its partition.metadata"
        ),
    }
}

/// An entry of `leader-epoch-checkpoint`.
struct EpochEntry {
    epoch: i32,
    start_offset: i64,
}

/// Returns the entries of `leader-epoch-checkpoint`. The list is empty if the file is missing; the
/// broker then rebuilds it.
fn read_epoch_checkpoint(dir: &Path) -> Vec<EpochEntry> {
    let text = fs::read_to_string(dir.join("leader-epoch-checkpoint")).unwrap_or_default();

    // The two lines of the header, a version and a count, contain no space.
    let parse_entry = |line: &str| {
        let (epoch, start_offset) = line.split_once(' ')?;
        Some(EpochEntry {
            epoch: epoch.parse().ok()?,
            start_offset: start_offset.parse().ok()?,
        })
    };
    text.lines().filter_map(parse_entry).collect()
}

/// Adds a note if the log has batches from before a reset of its leader epochs (see the module
/// documentation). `leader_epoch` is the epoch in which the partition continues.
fn note_epoch_reset(
    dir: &Path,
    checkpoint_start_offset: i64,
    leader_epoch: i32,
    findings: &mut Findings,
) {
    if let Some(epoch) = highest_epoch_before(dir, checkpoint_start_offset)
        && epoch >= leader_epoch
    {
        findings.note(format!(
            "{} has leader epoch {epoch} from before its znodes were rebuilt, so new replicas \
             cannot copy it. Export with --min-leader-epoch {}, or the highest such value of all \
             brokers",
            dir.display(),
            epoch.saturating_add(1)
        ));
    }
}

/// Returns the highest epoch of the batches before `end_offset`. The checkpoint of an ordinary log
/// starts with its first segment, so little is read. Unreadable segments are skipped, because the
/// running broker may delete them.
fn highest_epoch_before(dir: &Path, end_offset: i64) -> Option<i32> {
    fs::read_dir(dir)
        .ok()?
        .flatten()
        .filter_map(|entry| highest_epoch_in_segment(&entry.path(), end_offset))
        .max()
}

/// Returns `None` if `path` is not a readable segment with batches before `end_offset`.
fn highest_epoch_in_segment(path: &Path, end_offset: i64) -> Option<i32> {
    let base_offset: i64 = file_name(path).strip_suffix(".log")?.parse().ok()?;
    if base_offset >= end_offset {
        return None;
    }

    let file = File::open(path).ok()?;
    let file_bytes = file.metadata().ok()?.len();
    let mut batches = BatchIter::headers(&file, 0, file_bytes);

    std::iter::from_fn(|| batches.next_header()?.ok())
        .take_while(|positioned| positioned.first_offset() < end_offset)
        .map(|positioned| positioned.batch.leader_epoch())
        .max()
}
