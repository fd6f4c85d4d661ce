//! Compares the partition directories of a broker with the metadata from ZooKeeper. Only a log
//! whose leader epochs may have been reset is read.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail, ensure};
use ottla_base::ids::METADATA_TOPIC;
use ottla_base::{TopicPartition, Uuid};
use ottla_metadata::Image;
use ottla_storage::batch_iter::BatchIter;
use ottla_storage::names::{PartitionDirName, file_name};
use ottla_storage::{partition_metadata, read_topic_id};

use crate::findings::Findings;
use crate::records::OriginalEpochs;

pub struct PartitionDirs<'a> {
    pub node_id: i32,
    pub image: &'a Image,
    pub original_epochs: &'a OriginalEpochs,
    /// Whether the cluster has stopped, so that the image must be current.
    pub is_stopped: bool,
    pub found: BTreeSet<TopicPartition>,
}

impl PartitionDirs<'_> {
    /// Returns the topic ids to write, by the name of the directory. An earlier attempt may have
    /// left torn files in `attempted`.
    pub fn missing_ids(
        &mut self,
        log_dir: &Path,
        attempted: &BTreeSet<String>,
        findings: &mut Findings,
    ) -> Result<BTreeMap<String, Uuid>> {
        let mut missing = BTreeMap::new();
        for entry in fs::read_dir(log_dir)? {
            let path = entry?.path();
            if path.is_dir() {
                let name = file_name(&path).to_owned();
                let id = self
                    .missing_id(&path, attempted.contains(&name), findings)
                    .with_context(|| path.display().to_string());
                missing.extend(findings.passed(id).flatten().map(|id| (name, id)));
            }
        }
        Ok(missing)
    }

    fn missing_id(
        &mut self,
        path: &Path,
        was_attempted: bool,
        findings: &mut Findings,
    ) -> Result<Option<Uuid>> {
        let partition = match PartitionDirName::parse(file_name(path))
            .context("not a partition. Move it out of the log directory")?
        {
            PartitionDirName::Current(partition) if &*partition.topic != METADATA_TOPIC => {
                ensure!(
                    self.found.insert(partition.clone()),
                    "another log directory has this partition, too. Move the older copy away"
                );
                partition
            }
            PartitionDirName::Future(partition) => partition,
            _ => return Ok(None),
        };
        let state = self
            .image
            .partition(&partition.topic, partition.partition)
            .filter(|state| state.replicas.contains(&self.node_id));
        let Some((topic, state)) = self.image.topics.by_name(&partition.topic).zip(state) else {
            if !findings.has_problem_at(&format!("/brokers/topics/{}", partition.topic)) {
                findings.note(format!(
                    "{} is not assigned to this broker. The first start renames it to *-stray",
                    path.display()
                ));
            }
            return Ok(None);
        };
        let epochs = checkpointed_epochs(path);
        if let Some((epoch, _)) = epochs.last() {
            self.check_epoch(*epoch, self.original_epoch(&partition, state.leader_epoch))?;
        }
        if let Some((_, start_offset)) = epochs.first() {
            note_epoch_reset(path, *start_offset, state.leader_epoch, findings);
        }
        let is_empty = fs::metadata(path.join(partition_metadata::FILE_NAME))
            .is_ok_and(|file| file.len() == 0);
        match if was_attempted || is_empty {
            None
        } else {
            read_topic_id(path)?
        } {
            None => Ok(Some(topic.id)),
            Some(id) if id == topic.id => Ok(None),
            Some(_) => bail!(
                "the topic id differs from that in ZooKeeper. If the directory is left from a \
                 deleted topic, move it away. Otherwise, delete its partition.metadata"
            ),
        }
    }

    /// Returns the epoch after that in ZooKeeper, or 0 for a partition without a state.
    fn original_epoch(&self, partition: &TopicPartition, exported_epoch: i32) -> i32 {
        let original = self
            .original_epochs
            .get(&format!("{}-{}", partition.topic, partition.partition));
        original.copied().unwrap_or(exported_epoch)
    }

    /// Fails if the last epoch of a log is later than that in ZooKeeper.
    fn check_epoch(&self, epoch: i32, original_epoch: i32) -> Result<()> {
        let cause = if self.is_stopped {
            "Export again if the cluster has run since the export"
        } else {
            "Repeat the check if a leader has just changed"
        };
        ensure!(
            epoch < original_epoch,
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
                if self.original_epoch(&partition, state.leader_epoch) > 0
                    && state.isr.contains(&self.node_id)
                    && !self.found.contains(&partition)
                {
                    findings.problem(format!(
                        "this broker is in the ISR of {partition}, but no directory in log.dirs \
                         has that partition"
                    ));
                }
            }
        }
    }
}

/// Returns the epochs with their start offsets. The list is empty for a missing checkpoint, which
/// the broker rebuilds.
fn checkpointed_epochs(dir: &Path) -> Vec<(i32, i64)> {
    let text = fs::read_to_string(dir.join("leader-epoch-checkpoint")).unwrap_or_default();
    let entries = text.lines().filter_map(|line| line.split_once(' '));
    entries
        .filter_map(|(epoch, offset)| epoch.parse().ok().zip(offset.parse().ok()))
        .collect()
}

/// Notes a batch before the checkpointed epochs whose epoch the partition has not reached.
fn note_epoch_reset(
    dir: &Path,
    first_cached_offset: i64,
    leader_epoch: i32,
    findings: &mut Findings,
) {
    if let Some(epoch) =
        highest_epoch_before(dir, first_cached_offset).filter(|epoch| *epoch >= leader_epoch)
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
    let highest_in = |path: PathBuf| {
        let base_offset: i64 = file_name(&path).strip_suffix(".log")?.parse().ok()?;
        let file = (base_offset < end_offset).then(|| File::open(&path).ok())??;
        let mut batches = BatchIter::headers(&file, 0, file.metadata().ok()?.len());

        std::iter::from_fn(|| batches.next_header()?.ok())
            .take_while(|found| found.first_offset() < end_offset)
            .map(|found| found.batch.leader_epoch())
            .max()
    };
    fs::read_dir(dir)
        .ok()?
        .flatten()
        .filter_map(|entry| highest_in(entry.path()))
        .max()
}
