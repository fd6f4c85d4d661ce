//! Replica manager in a temporary directory, for the unit tests of this crate and of the crates
//! that use it.

// Test code, which other crates compile without `cfg(test)`.
#![allow(clippy::unwrap_used, clippy::panic)]

use std::path::PathBuf;
use std::sync::Arc;

use ottla_base::{ManualClock, TopicIdPartition, Uuid};
use ottla_config::balancer::{Directive, MoveDirective};
use ottla_config::effective::EffectiveConfig;
use ottla_config::{BrokerConfig, broker::Source};
use ottla_metadata::image::ConfigKind;
use ottla_metadata::records::{
    ConfigRecord, PartitionChangeRecord, PartitionRecord, RemoveTopicRecord, TopicRecord,
};
use ottla_metadata::{Delta, Image, Record};
use ottla_storage::batch::{BatchBuilder, BatchOptions, ValidBatch};
use ottla_storage::dirs::{ClusterIdentity, MetaProperties, new_directory_id};
use ottla_storage::disk::Disk;
use ottla_storage::{AppendInfo, LogDirs};
use tempfile::TempDir;

use crate::{Partition, ReplicaManager};

pub const NODE_ID: i32 = 1;
pub const TOPIC_ID: Uuid = Uuid::from_u128(0x1234);

/// A replica manager whose metadata the test changes directly, without a controller.
pub struct TestNode {
    pub manager: Arc<ReplicaManager>,
    pub image: Image,
    /// Ids of the log directories.
    pub dirs: Vec<Uuid>,
    pub clock: Arc<ManualClock>,
    id: i32,
    folder: TempDir,
}

/// Returns the result of an append whose last record has this offset.
pub fn appended(partition: &Partition, last_offset: i64) -> AppendInfo {
    AppendInfo {
        first_offset: last_offset,
        last_offset,
        log_append_time_ms: -1,
        log_start_offset: 0,
        duplicate: false,
        leader_epoch: partition.leader_epoch(),
        flush_due: false,
    }
}

impl TestNode {
    /// Creates a node with this number of log directories and without topics.
    pub fn new(dir_count: usize) -> Self {
        Self::on(dir_count, |path| Disk::new(path))
    }

    /// Like [`TestNode::new`], with custom disks. The directories are named `dir0`, `dir1` and so
    /// on.
    pub fn on(dir_count: usize, disk: impl Fn(&PathBuf) -> Disk) -> Self {
        Self::of_cluster(NODE_ID, dir_count, disk)
    }

    /// Like [`TestNode::on`], with a custom node id.
    pub fn of_cluster(id: i32, dir_count: usize, disk: impl Fn(&PathBuf) -> Disk) -> Self {
        Self::with_settings(id, dir_count, disk, &[])
    }

    /// Like [`TestNode::of_cluster`], with settings of its configuration file.
    pub fn with_settings(
        id: i32,
        dir_count: usize,
        disk: impl Fn(&PathBuf) -> Disk,
        settings: &[(&str, &str)],
    ) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let paths: Vec<_> = (0..dir_count)
            .map(|i| folder.path().join(format!("dir{i}")))
            .collect();

        let mut dirs = Vec::new();
        for path in &paths {
            let disk = Disk::new(path);
            disk.create_dir(path).unwrap();
            let meta = MetaProperties {
                identity: ClusterIdentity {
                    cluster_id: "test-cluster".into(),
                    node_id: id,
                },
                directory_id: new_directory_id(),
            };
            meta.write(&disk).unwrap();
            dirs.push(meta.directory_id);
        }

        let clock = Arc::new(ManualClock::at(1_000_000));
        let image = Image::empty();
        let log_dirs = LogDirs::open_on(&paths, None, disk).unwrap();
        Self {
            manager: manager(id, log_dirs, &clock, &image, settings),
            image,
            dirs,
            clock,
            id,
            folder,
        }
    }

    /// Simulates a restart after `kill -9`, with the same directories and the metadata of `image`.
    pub fn restart(&mut self, image: Image) {
        self.restart_on(image, |path| Disk::new(path));
    }

    /// Like [`TestNode::restart`], with custom disks.
    pub fn restart_on(&mut self, image: Image, disk: impl Fn(&PathBuf) -> Disk) {
        let paths: Vec<_> = (0..self.dirs.len())
            .map(|i| self.folder.path().join(format!("dir{i}")))
            .collect();
        let log_dirs = LogDirs::open_on(&paths, None, disk).unwrap();

        self.manager = manager(self.id, log_dirs, &self.clock, &image, &[]);
        self.manager.apply(&image, &Delta::from_empty(&image));
        self.image = image;
    }

    /// Damages the newest segment of partition 0 of topic `t`, which must not be in use. Returns
    /// false if there is no segment, or if it is empty.
    ///
    /// Overwrites 24 bytes from position `at` on, which wraps around at the file size.
    pub fn damage_log(&self, at: u64) -> bool {
        let Ok(entries) = std::fs::read_dir(self.folder.path().join("dir0/t-0")) else {
            return false;
        };
        let newest_segment = entries
            .map(|entry| entry.unwrap().path())
            .filter(|path| path.extension().is_some_and(|suffix| suffix == "log"))
            .max();
        let Some(path) = newest_segment else {
            return false;
        };

        let mut bytes = std::fs::read(&path).unwrap();
        let at = at as usize % bytes.len().max(1);
        // The checksum does not cover the first 17 bytes of a batch, so overwrite more than that.
        let end = bytes.len().min(at + 24);
        bytes[at..end].fill(0xff);

        std::fs::write(&path, &bytes).unwrap();
        !bytes.is_empty()
    }

    /// Creates a node that leads partition 0 of topic `t` and is the only member of the ISR.
    pub fn with_leader() -> (Self, Arc<Partition>) {
        let mut node = Self::new(1);
        node.create_topic("t", TOPIC_ID, vec![partition(&[NODE_ID], &[NODE_ID])]);
        let partition = node.partition(0);
        (node, partition)
    }

    /// Returns a partition of the topic [`TOPIC_ID`].
    pub fn partition(&self, index: i32) -> Arc<Partition> {
        let id = TopicIdPartition {
            topic_id: TOPIC_ID,
            partition: index,
        };
        self.manager.get(&id).unwrap()
    }

    pub fn create_topic(&mut self, name: &str, id: Uuid, partitions: Vec<PartitionRecord>) {
        let mut records = vec![Record::Topic(TopicRecord {
            name: name.into(),
            topic_id: id,
        })];
        for (index, partition) in (0..).zip(partitions) {
            records.push(Record::Partition(PartitionRecord {
                topic_id: id,
                partition_id: index,
                ..partition
            }));
        }

        self.apply(&records);
    }

    pub fn delete_topic(&mut self, id: Uuid) {
        self.apply(&[Record::RemoveTopic(RemoveTopicRecord { topic_id: id })]);
    }

    pub fn set_config(&mut self, topic: &str, name: &str, value: &str) {
        self.set_config_of(ConfigKind::Topic, topic, name, value);
    }

    /// Sets a cluster-wide default of the broker configuration.
    pub fn set_broker_config(&mut self, name: &str, value: &str) {
        self.set_config_of(ConfigKind::Broker, "", name, value);
    }

    fn set_config_of(&mut self, kind: ConfigKind, resource: &str, name: &str, value: &str) {
        self.apply(&[Record::Config(ConfigRecord {
            resource_type: kind.code(),
            resource_name: resource.into(),
            name: name.into(),
            value: Some(value.into()),
        })]);
    }

    /// Applies a change to partition 0 of the topic [`TOPIC_ID`].
    pub fn change(&mut self, change: PartitionChangeRecord) {
        self.apply(&[Record::PartitionChange(PartitionChangeRecord {
            topic_id: TOPIC_ID,
            partition_id: 0,
            ..change
        })]);
    }

    /// Changes the leader of partition 0.
    pub fn lead_by(&mut self, leader: i32) {
        self.change(PartitionChangeRecord {
            leader,
            ..PartitionChangeRecord::default()
        });
    }

    /// Applies metadata records to the image, and passes it to the replica manager.
    pub fn apply(&mut self, records: &[Record]) {
        let mut delta = Delta::default();
        for record in records {
            let offset = self.image.offset + 1;
            self.image.apply(record, offset, &mut delta).unwrap();
        }

        self.manager.apply(&self.image, &delta);
    }
}

fn manager(
    id: i32,
    log_dirs: LogDirs,
    clock: &Arc<ManualClock>,
    image: &Image,
    settings: &[(&str, &str)],
) -> Arc<ReplicaManager> {
    let overrides: Vec<_> = settings
        .iter()
        .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
        .chain([("node.id".to_owned(), id.to_string())])
        .collect();

    let source = Source {
        file: None,
        overrides: &overrides,
        environment: &|_| None,
    };
    let config = EffectiveConfig::of_file(Arc::new(BrokerConfig::load(&source).unwrap()));

    let manager = ReplicaManager::new(config, Arc::new(log_dirs), clock.clone());
    manager.load(image).unwrap();
    manager
}

/// Returns a partition whose first replica is the leader, in leader epoch 5.
pub fn partition(replicas: &[i32], isr: &[i32]) -> PartitionRecord {
    PartitionRecord {
        replicas: replicas.to_vec(),
        isr: isr.to_vec(),
        leader: replicas[0],
        leader_epoch: 5,
        partition_epoch: 10,
        ..PartitionRecord::default()
    }
}

/// Returns the name of the broker config with which the balancer records that it is reassigning a
/// partition to the replicas `target`.
pub fn move_directive(partition: i32, target: &[i32]) -> String {
    let directive = MoveDirective {
        partition: TopicIdPartition {
            topic_id: TOPIC_ID,
            partition,
        },
        target: target.to_vec(),
        throttled_leaders: Vec::new(),
        throttled_followers: Vec::new(),
    };
    Directive::Move(directive).to_string()
}

/// Returns a batch of `count` records of 100 bytes.
pub fn batch(count: usize) -> ValidBatch {
    let mut builder = BatchBuilder::new(BatchOptions::default());
    for _ in 0..count {
        builder.append(1_000_000, Some(b"key"), Some(&[7; 100]), &[]);
    }
    ValidBatch::trusted(&builder.build()).unwrap()
}
