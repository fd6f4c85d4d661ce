//! Tests for a cluster in which a broker loses a log directory: other brokers take over the
//! leadership of its partitions at once, and those in other directories continue.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use kafka_protocol::messages::UpdateFeaturesRequest;
use kafka_protocol::messages::update_features_request::FeatureUpdateKey;
use kafka_protocol::protocol::StrBytes;
use ottla_base::ErrorCode;
use ottla_broker::Environment;
use ottla_storage::disk::{DiskOp, Faults};
use parking_lot::Mutex;
use tempfile::TempDir;

use crate::cluster::{
    INTERNAL, controller_with, create, create_with, free_address, join_with, read, state, until,
    wait_until_led, write,
};
use crate::node::Node;
use crate::records::{Topic, batch, produce_request};

/// Long intervals, so that no broker is fenced and no regular heartbeat is due during the test.
const CALM: [(&str, &str); 2] = [
    ("broker.session.timeout.ms", "900000"),
    ("broker.heartbeat.interval.ms", "600000"),
];

/// Fault injection that makes a disk disappear.
#[derive(Default)]
struct Disks(Mutex<Option<PathBuf>>);

impl Faults for Disks {
    fn before(&self, _: DiskOp, path: &Path) -> io::Result<()> {
        let is_gone = |gone: &PathBuf| path.starts_with(gone);
        if self.0.lock().as_ref().is_some_and(is_gone) {
            Err(nix::errno::Errno::EIO.into())
        } else {
            Ok(())
        }
    }
}

/// Two brokers. The second has two log directories, either of which can fail.
struct Story {
    second: Node,
    first: Node,
    disks: Arc<Disks>,
    /// Topics led by the second node: `kept` is in its first log directory, `lost` in its second.
    kept: Topic,
    lost: Topic,
    _folder: TempDir,
}

impl Story {
    fn begin() -> Self {
        Self::begin_with(&CALM, &[])
    }

    /// `settings` apply to the second node, `features` are the initial features of the cluster.
    fn begin_with(settings: &[(&str, &str)], features: &[(&str, i16)]) -> Self {
        let at = free_address();
        let listeners = format!("PLAINTEXT://127.0.0.1:0,CONTROLLER://{at}");
        let own = [
            ("process.roles", "broker,controller"),
            ("listeners", &listeners),
        ];
        let first =
            Node::start_formatted(&[&own[..], &INTERNAL[1..], &CALM[..1]].concat(), features);

        let folder = tempfile::tempdir().unwrap();
        let dirs = ["a", "b"].map(|name| folder.path().join(name).to_string_lossy().into_owned());
        let own = [("log.dirs", &*dirs.join(","))];
        let mut second = join_with(&at, "2", &[settings, &own].concat());
        let disks = Arc::new(Disks::default());
        second.restart_in(Environment {
            faults: Some(disks.clone()),
            ..Environment::default()
        });

        // The broker chooses the directory of a partition, so create topics until each has one.
        let mut kept = None;
        let mut lost = None;
        for number in 0.. {
            let name = format!("topic-{number}");
            let topic = create_with(&mut second.client(), &name, &[2, 1], 1);
            wait_until_led(&[&first, &second], &topic, 2, &[1, 2]);
            write(&second, &topic, "before");

            if lies_in(&second, 0, &topic) {
                kept = Some(topic)
            } else {
                lost = Some(topic)
            }
            if kept.is_some() && lost.is_some() {
                break;
            }
        }

        Self {
            second,
            first,
            disks,
            kept: kept.unwrap(),
            lost: lost.unwrap(),
            _folder: folder,
        }
    }
}

/// Returns whether the partition of the topic is in the log directory with the index `dir`.
fn lies_in(node: &Node, dir: usize, topic: &Topic) -> bool {
    node.log_dirs()[dir]
        .join(format!("{}-0", *topic.name))
        .exists()
}

#[test]
fn partitions_of_a_failed_directory_get_new_leaders() {
    let mut story = Story::begin();
    let first = &story.first;
    let second = &story.second;

    *story.disks.0.lock() = Some(second.log_dirs()[1].clone());
    let response = second.client().call(
        12,
        &produce_request(&story.lost, 12, -1, batch(&["nowhere"])),
    );
    let code = response.responses[0].partition_responses[0].error_code;
    assert_eq!(code, ErrorCode::KafkaStorageError.code());

    write(first, &story.lost, "after");
    wait_until_led(&[first, second], &story.lost, 1, &[1]);

    write(second, &story.kept, "after");
    wait_until_led(&[first, second], &story.kept, 2, &[1, 2]);
    assert_eq!(read(second, &story.kept), ["before", "after"]);

    // With a working disk, the node becomes a follower and replicates the missing records.
    story.second.restart_in(Environment::default());
    let first = &story.first;
    let second = &story.second;
    wait_until_led(&[first, second], &story.lost, 1, &[1, 2]);
    assert_eq!(read(first, &story.lost), ["before", "after"]);
}

/// Broker registrations contain log directories since `metadata.version` 3.7-IV2 (17). A running
/// broker registers its directories when the cluster is upgraded to it.
#[test]
fn a_dir_that_fails_after_an_upgrade_is_noticed_without_a_restart() {
    let calm = [CALM[0], ("broker.heartbeat.interval.ms", "200")];
    let story = Story::begin_with(&calm, &[("metadata.version", 16)]);
    let first = &story.first;
    let second = &story.second;

    let update = FeatureUpdateKey::default()
        .with_feature(StrBytes::from_static_str("metadata.version"))
        .with_max_version_level(17)
        .with_upgrade_type(1);
    let request = UpdateFeaturesRequest::default()
        .with_feature_updates(vec![update])
        .with_timeout_ms(5000);
    assert_eq!(first.client().call(2, &request).error_code, 0);

    *story.disks.0.lock() = Some(second.log_dirs()[1].clone());
    let request = produce_request(&story.lost, 12, -1, batch(&["nowhere"]));
    second.client().call(12, &request);

    wait_until_led(&[first, second], &story.lost, 1, &[1]);
    wait_until_led(&[first, second], &story.kept, 2, &[1, 2]);
}

#[test]
fn a_broker_starts_without_a_dir_that_has_failed() {
    let mut story = Story::begin();
    let dir = story.second.log_dirs()[1].clone();
    let aside = dir.with_file_name("aside");

    story.second.restart_after(|_| {
        std::fs::rename(&dir, &aside).unwrap();
        // Replace the log directory by a regular file, so that the node cannot create anything in
        // it.
        std::fs::write(&dir, "").unwrap();
    });

    let first = &story.first;
    let second = &story.second;
    wait_until_led(&[first, second], &story.lost, 1, &[1]);
    wait_until_led(&[first, second], &story.kept, 1, &[1, 2]);
    write(first, &story.lost, "after");
    assert!(
        !lies_in(second, 0, &story.lost),
        "an empty log has taken its place"
    );

    story.second.restart_after(|_| {
        std::fs::remove_file(&dir).unwrap();
        std::fs::rename(&aside, &dir).unwrap();
    });
    wait_until_led(&[&story.first, &story.second], &story.lost, 1, &[1, 2]);
    assert_eq!(read(&story.first, &story.lost), ["before", "after"]);
}

#[test]
fn a_broker_stops_when_the_dir_of_its_metadata_fails() {
    let mut story = Story::begin();
    let first = &story.first;
    let second = &story.second;

    *story.disks.0.lock() = Some(second.log_dirs()[0].clone());
    let request = produce_request(&story.kept, 12, -1, batch(&["nowhere"]));
    second.client().call(12, &request);
    until("the broker gives up", || second.has_failed());

    story.second.close();
    for topic in [&story.kept, &story.lost] {
        wait_until_led(&[first], topic, 1, &[1]);
        write(first, topic, "after");
        assert_eq!(read(first, topic), ["before", "after"]);
    }
}

#[test]
fn partitions_without_other_replicas_wait_for_their_disk() {
    let folder = tempfile::tempdir().unwrap();
    let dirs = ["a", "b"].map(|name| folder.path().join(name).to_string_lossy().into_owned());
    let mut node = Node::start_with(&[("log.dirs", &dirs.join(","))]);
    let disks = Arc::new(Disks::default());
    node.restart_in(Environment {
        faults: Some(disks.clone()),
        ..Environment::default()
    });

    let topics = ["one", "two", "three"].map(|name| create_with(&mut node.client(), name, &[1], 1));
    for topic in &topics {
        write(&node, topic, "before");
    }
    let (kept, lost): (Vec<_>, Vec<_>) = topics.iter().partition(|topic| lies_in(&node, 0, topic));
    assert!(!kept.is_empty() && !lost.is_empty());

    *disks.0.lock() = Some(node.log_dirs()[1].clone());
    let nowhere = produce_request(lost[0], 12, -1, batch(&["nowhere"]));
    node.client().call(12, &nowhere);
    let has_no_leader = || state(&node, lost[0]).is_some_and(|(leader, _)| leader == -1);
    until("it has no leader", has_no_leader);
    kept.iter().for_each(|topic| write(&node, topic, "after"));

    node.restart_in(Environment::default());
    lost.iter().for_each(|topic| write(&node, topic, "after"));
    for topic in &topics {
        assert_eq!(read(&node, topic), ["before", "after"]);
    }
}

/// Fault injection that fills the disk.
#[derive(Default)]
struct FullDisk(AtomicBool);

impl Faults for FullDisk {
    fn before(&self, op: DiskOp, _: &Path) -> io::Result<()> {
        if op == DiskOp::Write && self.0.load(Ordering::SeqCst) {
            Err(io::ErrorKind::StorageFull.into())
        } else {
            Ok(())
        }
    }
}

#[test]
fn a_broker_is_fenced_while_it_cannot_write_its_metadata_log() {
    let at = free_address();
    let first = controller_with(
        &at,
        "broker,controller",
        &[
            ("broker.session.timeout.ms", "2000"),
            ("broker.heartbeat.interval.ms", "100"),
        ],
    );
    let mut second = join_with(&at, "2", &[("broker.heartbeat.interval.ms", "100")]);
    let disk = Arc::new(FullDisk::default());
    second.restart_in(Environment {
        faults: Some(disk.clone()),
        ..Environment::default()
    });

    let topic = create(&mut first.client(), "led-by-second", &[2]);
    let is_led_by = |id| state(&first, &topic).is_some_and(|(leader, _)| leader == id);
    until("the second broker leads", || is_led_by(2));

    disk.0.store(true, Ordering::SeqCst);
    create(&mut first.client(), "other", &[1]);
    until("the second broker is fenced", || is_led_by(-1));

    // The broker has not learned that it is fenced, so it must not acknowledge records.
    let mut client = second.client();
    client.send(12, &produce_request(&topic, 12, 1, batch(&["lost"])));
    assert!(client.is_closed());

    disk.0.store(false, Ordering::SeqCst);
    until("the second broker leads again", || is_led_by(2));
}

#[test]
fn an_eligible_replica_whose_log_is_missing_is_not_elected() {
    let at = free_address();
    let _controller = controller_with(&at, "controller", &[]);
    let mut first = join_with(&at, "2", &[]);
    let mut second = join_with(&at, "3", &[]);
    let topic = create(&mut first.client(), "orders", &[2, 3]);
    wait_until_led(&[&first, &second], &topic, 2, &[2, 3]);
    write(&first, &topic, "acknowledged");

    first.close();
    second.close();
    first.restart_after(|dir| std::fs::remove_dir_all(dir.join("orders-0")).unwrap());
    second.restart();

    wait_until_led(&[&first, &second], &topic, 3, &[2, 3]);
    until("the record is committed", || {
        read(&second, &topic) == ["acknowledged"]
    });
}
