//! A cluster that was migrated from ZooKeeper, with messages of the formats v0 and v1 and with
//! removed settings.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;

use kafka_protocol::messages::alter_partition_reassignments_request::{
    ReassignablePartition, ReassignableTopic,
};
use kafka_protocol::messages::alter_replica_log_dirs_request::{
    AlterReplicaLogDir, AlterReplicaLogDirTopic,
};
use kafka_protocol::messages::delete_records_request::{
    DeleteRecordsPartition, DeleteRecordsTopic,
};
use kafka_protocol::messages::*;
use kafka_protocol::protocol::StrBytes;
use ottla_base::ErrorCode;
use ottla_kraft::format::{FormatOptions, format};
use ottla_security::scram::Mechanism;
use test_client::Client;

use super::{Archive, GOLDEN, assert_intact, consume, segments, tool, try_tool};
use crate::cluster::{free_address, until};
use crate::groups::fetch_offset;
use crate::node::Node;
use crate::records::{Topic, fetch_request};
use crate::sasl::scram_extended;

const TOPICS: [&str; 6] = ["v0", "v1", "v1.append-time", "mixed", "to-compact", "txn"];
const OFFSETS: [(&str, &str, i64); 6] = [
    ("old-0.9", "v0", 11),
    ("old-0.10", "v1", 12),
    ("simple-0.8", "v0", 13),
    ("old-1.0", "mixed", 14),
    ("new-2.1", "mixed", 15),
    ("txn-group", "txn", 2),
];
/// An offset inside a compressed message set, in both `v0` and `v1`.
const INSIDE_A_SET: i64 = 25;

/// The fields are dropped in this order.
struct Cluster {
    broker: Node,
    _controller: Node,
    voters: String,
    archive: Archive,
}

impl Cluster {
    fn start() -> Self {
        let archive = Archive::unpack("zookeeper-born");
        let at = free_address();
        let voters = format!("3000@{at}");
        let controller = archive.start(
            "controller.properties",
            &[
                ("log.dirs", &archive.path("controller")),
                ("listeners", &format!("CONTROLLER://{at}")),
                ("controller.quorum.voters", &voters),
            ],
        );

        let log_dirs = ["disk1", "disk2"].map(|dir| archive.path(dir)).join(",");
        Self {
            broker: start_broker(&archive, &voters, "0", &log_dirs),
            _controller: controller,
            voters,
            archive,
        }
    }

    /// Starts broker 1 with an empty log directory.
    fn add_broker(&self) -> Node {
        let meta = fs::read_to_string(self.archive.path("disk1/meta.properties")).unwrap();
        let cluster_id = meta
            .lines()
            .find_map(|line| line.strip_prefix("cluster.id="));

        let dir = self.archive.path("new");
        let options = FormatOptions {
            cluster_id: cluster_id.unwrap().to_owned(),
            node_id: 1,
            log_dirs: vec![dir.clone().into()],
            metadata_log_dir: dir.clone().into(),
            ..FormatOptions::default()
        };
        format(&options).unwrap();

        start_broker(&self.archive, &self.voters, "1", &dir)
    }

    /// Reassigns all partitions with old messages, and waits until the reassignments are complete.
    fn reassign(&self, replicas: &[i32]) {
        let replicas: Vec<BrokerId> = replicas.iter().copied().map(BrokerId).collect();
        let topics = partitions().map(|(topic, index)| {
            let partition = ReassignablePartition::default()
                .with_partition_index(index)
                .with_replicas(Some(replicas.clone()));
            ReassignableTopic::default()
                .with_name(name(topic))
                .with_partitions(vec![partition])
        });
        let request = AlterPartitionReassignmentsRequest::default().with_topics(topics.collect());

        let response = self.broker.client().call(0, &request);
        let mut results = response
            .responses
            .iter()
            .flat_map(|topic| &topic.partitions);
        assert!(results.all(|result| result.error_code == 0), "{response:?}");

        until("the reassignments are complete", || {
            let request = ListPartitionReassignmentsRequest::default().with_topics(None);
            self.broker.client().call(0, &request).topics.is_empty()
        });
    }

    /// Moves partition 0 to the other log directory, and returns that directory.
    fn move_to_other_dir(&self, topic: &'static str) -> &PathBuf {
        let partition = format!("{topic}-0");
        let mut dirs = self.broker.log_dirs().iter();
        let target = dirs.find(|dir| !dir.join(&partition).exists()).unwrap();

        let topic = AlterReplicaLogDirTopic::default()
            .with_name(name(topic))
            .with_partitions(vec![0]);
        let dir = AlterReplicaLogDir::default()
            .with_path(StrBytes::from_string(target.to_string_lossy().into_owned()))
            .with_topics(vec![topic]);
        let request = AlterReplicaLogDirsRequest::default().with_dirs(vec![dir]);

        until("the move is accepted", || {
            self.broker.client().call(2, &request).results[0].partitions[0].error_code == 0
        });
        until("the partition has moved", || {
            target.join(&partition).exists()
        });
        target
    }

    fn delete_records_before(&self, topic: &'static str, offset: i64) {
        let partition = DeleteRecordsPartition::default().with_offset(offset);
        let topic = DeleteRecordsTopic::default()
            .with_name(name(topic))
            .with_partitions(vec![partition]);
        let request = DeleteRecordsRequest::default()
            .with_topics(vec![topic])
            .with_timeout_ms(5000);

        until("the records are deleted", || {
            self.broker.client().call(2, &request).topics[0].partitions[0].low_watermark == offset
        });
    }
}

fn start_broker(archive: &Archive, voters: &str, id: &str, log_dirs: &str) -> Node {
    let overrides = [
        ("node.id", id),
        ("log.dirs", log_dirs),
        ("listeners", "PLAINTEXT://127.0.0.1:0,SASL://127.0.0.1:0"),
        ("controller.quorum.voters", voters),
        ("broker.heartbeat.interval.ms", "200"),
    ];
    archive.start("broker.properties", &overrides)
}

fn name(topic: &'static str) -> TopicName {
    TopicName(StrBytes::from_static_str(topic))
}

/// Returns the topic and the index of each partition that the tests reassign.
fn partitions() -> impl Iterator<Item = (&'static str, i32)> {
    let offsets = [("__consumer_offsets", 0), ("__consumer_offsets", 1)];
    TOPICS.into_iter().map(|topic| (topic, 0)).chain(offsets)
}

fn stored(node: &Node, partition: &str) -> Option<Vec<u8>> {
    node.log_dirs()
        .iter()
        .find_map(|dir| segments(dir, partition))
}

/// Returns the records of each topic as Apache Kafka serves them.
fn expected_records() -> BTreeMap<String, Vec<String>> {
    let text = fs::read_to_string(format!("{GOLDEN}/zookeeper-born.records")).unwrap();
    let mut topics: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for (topic, record) in text.lines().map(|line| line.split_once('\t').unwrap()) {
        topics
            .entry(topic.to_owned())
            .or_default()
            .push(record.to_owned());
    }
    topics
}

fn assert_records(node: &Node) {
    for (topic, expected) in expected_records() {
        assert_eq!(consume(node, &topic, expected.len()), expected, "{topic}");
    }
}

fn assert_offsets(coordinator: &Node) {
    for (group, topic, offset) in OFFSETS {
        assert_eq!(
            fetch_offset(&mut coordinator.client(), 8, group, topic),
            (offset, 0),
            "{group}"
        );
    }
}

#[test]
fn records_and_offsets_are_readable() {
    let cluster = Cluster::start();
    assert_records(&cluster.broker);
    assert_offsets(&cluster.broker);
}

#[test]
fn users_acls_and_quotas_apply() {
    let cluster = Cluster::start();
    let denied = ErrorCode::TopicAuthorizationFailed.code();
    for (user, mechanism, password, expected) in [
        ("alice", Mechanism::Sha256, "alice-secret", denied),
        ("alice", Mechanism::Sha512, "alice-secret", denied),
        ("bob@EXAMPLE.COM", Mechanism::Sha512, "bob-secret", 0),
    ] {
        let client = &mut Client::connect(cluster.broker.address_of("SASL"));
        let (_, response) = scram_extended(client, user, mechanism, password, "");
        assert_eq!(response.error_code, 0, "{user}");

        let mixed = Topic {
            name: name("mixed"),
            id: uuid::Uuid::nil(),
        };
        until("the fetch has the expected result", || {
            let response = client.call(12, &fetch_request(&mixed, 12, 0, 0));
            response.responses[0].partitions[0].error_code == expected
        });
    }

    let acls = tool(&cluster.broker, "kafka-acls --list");
    assert_eq!(acls.matches("(principal=").count(), 5, "{acls}");
    assert!(acls.contains("(principal=Group:"), "{acls}");

    let quotas = cluster
        .broker
        .client()
        .call(1, &DescribeClientQuotasRequest::default());
    assert_eq!(quotas.entries.unwrap().len(), 7);
}

#[test]
fn removed_settings_do_not_block_changes() {
    let broker = &Cluster::start().broker;
    for topic in TOPICS.into_iter().chain(["__consumer_offsets"]) {
        tool(
            broker,
            &format!("kafka-configs --alter --topic {topic} --add-config retention.bytes=-1"),
        );
        until("the change is described", || {
            let described = tool(broker, &format!("kafka-configs --describe --topic {topic}"));
            assert!(!described.contains("sensitive=true"), "{described}");
            described.contains("retention.bytes=-1")
        });
    }

    for brokers in ["--broker-defaults", "--broker 0"] {
        tool(
            broker,
            &format!("kafka-configs --alter {brokers} --add-config log.retention.bytes=-1"),
        );
    }

    let error = try_tool(
        broker,
        "kafka-configs --alter --topic v0 --add-config message.format.version=2.8",
    );
    assert!(error.unwrap_err().contains("Unknown topic config name"));
}

#[test]
fn old_messages_are_replicated_unchanged() {
    let cluster = Cluster::start();
    let mut new = cluster.add_broker();

    cluster.reassign(&[0, 1]);
    let assert_same = |new: &Node| {
        for partition in partitions().map(|(topic, index)| format!("{topic}-{index}")) {
            until(&partition, || {
                stored(new, &partition) == stored(&cluster.broker, &partition)
            });
        }
    };
    assert_same(&new);

    // Without a high watermark, a follower truncates its logs without leader epochs completely.
    new.restart_after(|dir| fs::remove_file(dir.join("replication-offset-checkpoint")).unwrap());
    assert_same(&new);

    cluster.reassign(&[1]);
    assert_records(&new);
    assert_offsets(&new);
}

#[test]
fn old_messages_move_to_another_log_directory_unchanged() {
    let mut cluster = Cluster::start();
    for topic in TOPICS {
        let partition = format!("{topic}-0");
        let before = stored(&cluster.broker, &partition);
        let target = cluster.move_to_other_dir(topic);
        assert!(segments(target, &partition) == before, "{topic}");
    }

    cluster.broker.restart();
    assert_records(&cluster.broker);
}

#[test]
fn the_log_start_offset_may_be_inside_a_compressed_message_set() {
    let cluster = Cluster::start();
    let assert_rest = |node: &Node| {
        for topic in ["v0", "v1"] {
            let expected = &expected_records()[topic][INSIDE_A_SET as usize..];
            assert_eq!(consume(node, topic, expected.len()), expected, "{topic}");
        }
    };

    for topic in ["v0", "v1"] {
        cluster.delete_records_before(topic, INSIDE_A_SET);
        let dir = cluster.move_to_other_dir(topic);
        assert!(dir.join(format!("{topic}-0/{:020}.log", 20)).exists());
    }
    assert_rest(&cluster.broker);

    let mut new = cluster.add_broker();
    cluster.reassign(&[1]);
    new.restart();
    assert_rest(&new);
}

#[test]
fn scrubs_and_comparisons_find_nothing_in_old_messages() {
    let cluster = Cluster::start();
    assert_intact(&cluster.broker);

    let _second = cluster.add_broker();
    cluster.reassign(&[0, 1]);
    assert_intact(&cluster.broker);

    let report = tool(
        &cluster.broker,
        &format!("scrub --compare {}", TOPICS.join(" ")),
    );
    assert!(
        report.contains("6 partitions") && report.contains("no difference"),
        "{report}"
    );
}
