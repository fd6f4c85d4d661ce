//! Compares the partition directories of a broker with the metadata from ZooKeeper. No segment is read.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use anyhow::{Context as _, Result, bail, ensure};
use ottla_base::ids::METADATA_TOPIC;
use ottla_base::{TopicPartition, Uuid};
use ottla_metadata::Image;
use ottla_storage::names::{PartitionDirName, file_name};
use ottla_storage::{partition_metadata, read_topic_id};

use crate::findings::Findings;

pub struct PartitionDirs<'a> {
    pub node_id: i32,
    pub image: &'a Image,
    /// Whether the cluster has stopped, so that the image must be current.
    pub is_stopped: bool,
    pub found: BTreeSet<TopicPartition>,
}

impl PartitionDirs<'_> {
    /// Returns the topic ids to write, by the name of the directory. An earlier attempt may have left torn files in `attempted`.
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
        // The exported epoch is one higher than that in ZooKeeper.
        if let Some(epoch) = last_leader_epoch(path).filter(|epoch| *epoch >= state.leader_epoch) {
            let cause = if self.is_stopped {
                "Export again if the cluster has run since the export"
            } else {
                "Repeat the check if a leader has just changed"
            };
            bail!(
                "the log has leader epoch {epoch}, which ZooKeeper had not reached. {cause}. If it is left from a deleted topic, move it away"
            );
        }
        let is_empty =
            fs::metadata(path.join(partition_metadata::FILE_NAME)).is_ok_and(|file| file.len() == 0);
        match if was_attempted || is_empty {
            None
        } else {
            read_topic_id(path)?
        } {
            None => Ok(Some(topic.id)),
            Some(id) if id == topic.id => Ok(None),
            Some(_) => bail!(
                "the topic id differs from that in ZooKeeper. If the directory is left from a deleted topic, move it away. Otherwise, delete \
                 its partition.metadata"
            ),
        }
    }

    /// Reports the in-sync replicas without a directory. Such a replica could become a leader without records.
    pub fn check_complete(&self, findings: &mut Findings) {
        for topic in self.image.topics.iter() {
            for (index, state) in &topic.partitions {
                let partition = TopicPartition::new(&*topic.name, *index);
                if state.leader_epoch > 0
                    && state.isr.contains(&self.node_id)
                    && !self.found.contains(&partition)
                {
                    findings.problem(format!("this broker is in the ISR of {partition}, but no directory in log.dirs has that partition"));
                }
            }
        }
    }
}

/// Returns `None` for a missing or damaged checkpoint, which the broker rebuilds.
fn last_leader_epoch(dir: &Path) -> Option<i32> {
    let text = fs::read_to_string(dir.join("leader-epoch-checkpoint")).ok()?;
    text.lines().last()?.split_once(' ')?.0.parse().ok()
}
