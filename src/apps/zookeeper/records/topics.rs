//! Converts topics, with the assignments and states of their partitions, from znodes to metadata
//! records.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, Result, ensure};
use ottla_base::Uuid;
use ottla_base::ids::{DIRECTORY_MIGRATING, METADATA_TOPIC, uuid_from_string};
use ottla_metadata::records::{PartitionRecord, TopicRecord};
use ottla_peers::zookeeper::Znode;
use serde::Deserialize;
use serde::de::IgnoredAny;

use super::Conversion;
use crate::znodes::parse;

/// Replicas by the number of the partition, which may have a sign or leading zeros.
type Assignments = BTreeMap<String, Vec<i32>>;

/// The znode `/brokers/topics/NAME`.
#[derive(Deserialize)]
struct TopicZnode {
    /// Missing below `inter.broker.protocol.version` 2.8.
    topic_id: Option<String>,
    #[serde(default)]
    partitions: Assignments,
    #[serde(default)]
    adding_replicas: Assignments,
    #[serde(default)]
    removing_replicas: Assignments,
    /// Replicas of Confluent Server that stay outside the ISR.
    #[serde(default)]
    observers: Assignments,
    /// Marks a read-only mirror topic of Confluent Server.
    confluent_cluster_link: Option<IgnoredAny>,
}

/// An entry of [`TopicZnode::partitions`].
struct Assignment {
    /// The partition number as it is written in the znode. The other maps use the same key.
    key: String,
    replicas: Vec<i32>,
}

/// The znode `/brokers/topics/NAME/partitions/INDEX/state`.
#[derive(Deserialize)]
struct StateZnode {
    leader_epoch: i32,
    isr: Vec<i32>,
    #[serde(default)]
    leader_recovery_state: i8,
}

impl TopicZnode {
    fn check_supported(&self) -> Result<()> {
        ensure!(
            self.observers.values().all(Vec::is_empty),
            "Ottla does not support the observers of Confluent Server. Reassign the topic without \
             them"
        );
        ensure!(
            self.confluent_cluster_link.is_none(),
            "Ottla does not support the mirror topics of Confluent Server. Copy the topic with \
             MirrorMaker 2, and delete it"
        );
        Ok(())
    }
}

/// Returns the record of a partition that has never had a leader. For any other partition,
/// [`apply_state`] then replaces the ISR and the epochs.
fn initial_record(topic_id: Uuid, partition_id: i32, replicas: Vec<i32>) -> PartitionRecord {
    PartitionRecord {
        partition_id,
        topic_id,
        isr: replicas.clone(),
        // ZooKeeper does not know the log directory of a replica (KIP-858).
        directories: vec![DIRECTORY_MIGRATING; replicas.len()],
        replicas,
        // All imported partitions start without a leader. The controller elects a member of the ISR
        // once its broker has registered.
        leader: -1,
        leader_epoch: 0,
        partition_epoch: 0,
        ..PartitionRecord::default()
    }
}

/// Completes `record` with the state znode of its partition. The partition continues in the next
/// leader epoch.
fn apply_state(record: &mut PartitionRecord, znode: &Znode) -> Result<()> {
    let state: StateZnode = parse(znode)?;

    // Keep only current replicas, and each only once.
    record.isr.clear();
    for id in state.isr {
        if record.replicas.contains(&id) && !record.isr.contains(&id) {
            record.isr.push(id);
        }
    }

    record.leader_recovery_state = state.leader_recovery_state;
    record.leader_epoch = state.leader_epoch.saturating_add(1);
    // With ZooKeeper, the version of the state znode serves as the partition epoch.
    record.partition_epoch = znode.version.saturating_add(1);
    Ok(())
}

impl Conversion<'_> {
    /// Converts a topic with its partitions. `name` is a path below `/brokers/topics`.
    pub(super) fn add_topic(&mut self, name: &str, znode: &Znode) -> Result<()> {
        // The znodes of the partitions are converted with their topic.
        if name.contains('/') {
            return Ok(());
        }

        let deletion_marker = format!("/admin/delete_topics/{name}");
        if self.znodes.all.contains_key(&deletion_marker) {
            self.findings.note(format!(
                "topic {name} is marked for deletion, and is not imported"
            ));
            return Ok(());
        }
        ensure!(
            name != METADATA_TOPIC,
            "KRaft reserves this name. Delete the topic"
        );

        let topic: TopicZnode = parse(znode)?;
        if topic.partitions.is_empty() {
            self.findings.note(format!(
                "topic {name} has no partitions, and is not imported"
            ));
            return Ok(());
        }
        topic.check_supported()?;

        let topic_id = match &topic.topic_id {
            Some(text) => uuid_from_string(text)
                .filter(|id| !id.is_nil())
                .context("invalid topic id")?,
            None => self.derive_id(name, znode),
        };
        ensure!(
            self.image.topics.by_id(topic_id).is_none(),
            "another topic has the same id"
        );

        self.add(TopicRecord {
            name: name.to_owned(),
            topic_id,
        })?;
        self.add_partitions(name, topic_id, topic)
    }

    fn add_partitions(&mut self, name: &str, topic_id: Uuid, mut topic: TopicZnode) -> Result<()> {
        // The keys are sorted as text, but a gap can only be found in numeric order.
        let mut assignments = BTreeMap::new();
        for (key, replicas) in topic.partitions {
            let partition_id: i32 = key.parse().with_context(|| format!("partition {key}"))?;
            assignments.insert(partition_id, Assignment { key, replicas });
        }

        for (expected, (partition_id, assignment)) in (0..).zip(assignments) {
            let Assignment { key, replicas } = assignment;
            ensure!(partition_id == expected, "partition {expected} is missing");
            ensure!(
                BTreeSet::from_iter(&replicas).len() == replicas.len(),
                "partition {partition_id} lists a replica twice. Reassign it"
            );

            let record = PartitionRecord {
                adding_replicas: topic.adding_replicas.remove(&key).unwrap_or_default(),
                removing_replicas: topic.removing_replicas.remove(&key).unwrap_or_default(),
                ..initial_record(topic_id, partition_id, replicas)
            };
            self.add_partition(name, record)?;
        }

        Ok(())
    }

    /// Completes `record` with the state of the partition in ZooKeeper, and adds it.
    fn add_partition(&mut self, name: &str, mut record: PartitionRecord) -> Result<()> {
        let partition_id = record.partition_id;

        // A partition that has never had a leader has no state.
        let state_path = format!("/brokers/topics/{name}/partitions/{partition_id}/state");
        if let Some(znode) = self.znodes.all.get(&state_path) {
            apply_state(&mut record, znode)
                .with_context(|| format!("state of partition {partition_id}"))?;
        }

        // If the znodes were once rebuilt, the epochs have started again at 0, and a log can
        // contain higher ones. The operator then raises the epochs with `--min-leader-epoch`. The
        // original epoch is kept, so that the import can still detect a log that is newer than the
        // exported metadata.
        if record.leader_epoch < self.min_leader_epoch {
            self.original_epochs
                .insert(format!("{name}-{partition_id}"), record.leader_epoch);
            record.leader_epoch = self.min_leader_epoch;
        }

        if record.isr.is_empty() {
            self.findings.problem(format!(
                "{name}-{partition_id} has no in-sync replica. Run an unclean election, or delete \
                 the topic"
            ));
        }
        self.add(record)
    }
}
