//! Tests of the controller on real files: format, start, stop, restart, and reading the log with
//! other tools.

mod controlled_shutdown;
mod ended_brokers;
mod formatted_by_kafka;
mod full_disk;
mod iterations;
mod producer_ids;

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use ottla_base::SystemClock;
use ottla_config::{BrokerConfig, SettingError, Source};
use ottla_metadata::controller::{CreateTopic, Heartbeat, unlimited};
use ottla_metadata::{Delta, Image};
use ottla_replica::test_dirs;
use ottla_storage::LogDirs;
use ottla_storage::disk::Disk;
use parking_lot::Mutex;

use super::*;
use crate::ControllerLink;
use crate::format::{FormatOptions, InitialVoter, format};
use crate::lifecycle::{BrokerLifecycle, Identity, previous_broker_epoch};
use crate::metadata_log::leading::{FetchResult, FollowerFetch};
use crate::metadata_log::quorum_state::QuorumState;
use crate::metadata_log::store::list_snapshots;

fn config(dir: &Path, extra: &[(&str, &str)]) -> Arc<BrokerConfig> {
    let log_dirs = dir.display().to_string();
    let defaults = [("log.dirs", log_dirs.as_str())];
    let overrides: Vec<(String, String)> = defaults
        .iter()
        .chain(extra)
        .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()))
        .collect();

    let source = Source {
        file: None,
        overrides: &overrides,
        environment: &|_| None,
    };
    Arc::new(BrokerConfig::load(&source).unwrap())
}

fn formatted(dir: &Path, is_dynamic: bool) {
    let voter = InitialVoter {
        id: 1,
        host: "localhost".into(),
        port: 9093,
        directory_id: Uuid::nil(),
    };
    let options = FormatOptions {
        cluster_id: "AAECAwQFBgcICQoLDA0ODw".into(),
        node_id: 1,
        log_dirs: vec![dir.to_owned()],
        metadata_log_dir: dir.to_owned(),
        controller_listener: "CONTROLLER".into(),
        is_dynamic_quorum: is_dynamic,
        initial_voters: if is_dynamic { vec![voter] } else { Vec::new() },
        ..FormatOptions::default()
    };
    format(&options).unwrap();
}

fn endpoint(name: &str, port: u16) -> Endpoint {
    Endpoint {
        name: name.into(),
        host: "localhost".into(),
        port,
        security_protocol: 0,
    }
}

/// Identity of a broker with one log directory.
fn identity(broker_id: i32, directory_id: Uuid, previous_broker_epoch: i64) -> Identity {
    Identity {
        incarnation_id: Uuid::new_v4(),
        broker_id,
        endpoints: vec![endpoint("PLAINTEXT", 9092)],
        rack: None,
        log_dirs: vec![directory_id],
        dirs: Vec::new(),
        previous_broker_epoch,
        heartbeat_interval_ms: 2000,
        registration_timeout_ms: 60_000,
    }
}

/// System clock with an offset in milliseconds.
#[derive(Default)]
struct ClockSetBy(AtomicI64);

impl Clock for ClockSetBy {
    fn now_ms(&self) -> i64 {
        SystemClock.now_ms() + self.0.load(Ordering::SeqCst)
    }

    fn monotonic_ms(&self) -> i64 {
        SystemClock.monotonic_ms()
    }
}

/// Options of a controller without connections to other nodes.
fn options(dir: &Path, dirs: &LogDirs, extra: &[(&str, &str)], clock: Arc<dyn Clock>) -> Options {
    Options {
        config: config(dir, extra),
        cluster_id: "AAECAwQFBgcICQoLDA0ODw".into(),
        log: dirs.open_metadata_log(Arc::default(), 0).unwrap(),
        directory_id: dirs.dirs()[0].id(),
        endpoints: vec![endpoint("CONTROLLER", 9093)],
        bootstrap: dir.join("bootstrap.checkpoint"),
        clock,
        seed: 7,
        controllers: Err(SettingError::new("listeners", "it is alone")),
        runtime: Handle::current(),
    }
}

/// Sends heartbeats until the controller has unfenced the broker.
async fn unfence(lifecycle: &BrokerLifecycle) {
    let heartbeat = Heartbeat::default();
    let limit = Duration::from_secs(60);
    loop {
        let response = lifecycle.heartbeat(&heartbeat, limit).await.unwrap();
        if !response.is_fenced {
            return;
        }
    }
}

/// The metadata components of a node: a controller, and the registration of a broker.
struct Node {
    dirs: LogDirs,
    handle: ControllerHandle,
    /// The image that the controller published last.
    image: Arc<Mutex<Arc<Image>>>,
    /// Number of published images.
    published: Arc<AtomicUsize>,
    thread: JoinHandle<()>,
    lifecycle: BrokerLifecycle,
}

impl Node {
    async fn start(dir: &Path, extra: &[(&str, &str)]) -> Self {
        Self::start_on(dir, extra, Arc::new(SystemClock), |path| Disk::new(path)).await
    }

    async fn start_on(
        dir: &Path,
        extra: &[(&str, &str)],
        clock: Arc<dyn Clock>,
        disk: impl Fn(&PathBuf) -> Disk,
    ) -> Self {
        let dirs = LogDirs::open_on(&[dir.to_owned()], None, disk).unwrap();
        let previous = previous_broker_epoch(dirs.dirs());
        let directory_id = dirs.dirs()[0].id();
        let options = options(dir, &dirs, extra, clock);
        let (controller, handle) = ControllerLoop::open(options).unwrap();
        test_dirs::load(&dirs);

        let image = Arc::new(Mutex::new(controller.image()));
        let published = Arc::new(AtomicUsize::new(0));
        let seen = Arc::clone(&image);
        let count = Arc::clone(&published);
        let publisher = Publisher::default().then(move |image: &Arc<Image>, _: &Delta| {
            *seen.lock() = Arc::clone(image);
            count.fetch_add(1, Ordering::SeqCst);
        });
        let thread = controller.start(publisher, Handle::current()).unwrap();

        let identity = identity(1, directory_id, previous);
        let lifecycle = BrokerLifecycle::register(ControllerLink::Local(handle.clone()), identity)
            .await
            .unwrap();
        unfence(&lifecycle).await;

        Self {
            dirs,
            handle,
            image,
            published,
            thread,
            lifecycle,
        }
    }

    async fn create(&self, name: &str, partitions: i32) {
        let topic = CreateTopic {
            name: name.into(),
            partitions,
            replication_factor: 1,
            ..CreateTopic::default()
        };
        let made = self
            .handle
            .write(move |c, image, _| c.create_topics(image, &[topic], false, &mut unlimited));
        made.await.unwrap()[0].1.as_ref().unwrap();
    }

    fn image(&self) -> Arc<Image> {
        Arc::clone(&self.image.lock())
    }

    /// Stops in the same order as a node: controlled shutdown, close the log, write the
    /// clean-shutdown file.
    async fn stop(self) {
        self.lifecycle.controlled_shutdown().await.unwrap();
        self.handle.stop().await;
        self.thread.join().unwrap();
        self.dirs.close_cleanly(self.lifecycle.epoch()).unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acknowledged_changes_survive_a_restart() {
    for is_dynamic in [true, false] {
        let dir = tempfile::tempdir().unwrap();
        formatted(dir.path(), is_dynamic);
        let static_voters = [("controller.quorum.voters", "1@localhost:9093")];
        let extra: &[(&str, &str)] = if is_dynamic { &[] } else { &static_voters };

        let node = Node::start(dir.path(), extra).await;
        node.create("t", 3).await;
        // The response was sent after the image was published.
        let partition = node.image().partition("t", 2).unwrap().as_ref().clone();
        assert_eq!((partition.leader, partition.leader_epoch), (1, 0));
        assert_eq!(node.image().features.kraft_version, i16::from(is_dynamic));
        assert_eq!(node.handle.quorum().leader_epoch, 1);
        node.stop().await;

        let node = Node::start(dir.path(), extra).await;
        assert_eq!(node.handle.quorum().leader_epoch, 2);
        let partition = node.image().partition("t", 2).unwrap().as_ref().clone();
        assert_eq!(
            (
                partition.leader,
                partition.leader_epoch,
                partition.leader_recovery
            ),
            (1, 2, 0)
        );

        assert!(node.published.load(Ordering::SeqCst) > 1);
        let quorum = node.handle.quorum();
        assert_eq!(quorum.high_watermark, quorum.log_end_offset);
        let state = QuorumState::read(&dir.path().join("__cluster_metadata-0"))
            .unwrap()
            .unwrap();
        assert_eq!((state.leader_id, state.leader_epoch), (1, 2));
        node.stop().await;
    }
}

/// Simulates `kill -9`: the log is not closed and no clean-shutdown file is written.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_crash_costs_no_session_timeout_and_no_topic() {
    let dir = tempfile::tempdir().unwrap();
    formatted(dir.path(), true);
    let node = Node::start(dir.path(), &[]).await;
    node.create("t", 1).await;

    let copy = tempfile::tempdir().unwrap();
    copy_tree(dir.path(), copy.path());
    let started = std::time::Instant::now();
    let after = Node::start(copy.path(), &[("broker.session.timeout.ms", "300000")]).await;
    assert!(started.elapsed().as_secs() < 100);

    let partition = after.image().partition("t", 0).unwrap().as_ref().clone();
    assert_eq!(
        (partition.leader, partition.leader_recovery),
        (1, 1),
        "an unclean stop is known as one"
    );

    after.stop().await;
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn snapshots_replace_the_log() {
    let dir = tempfile::tempdir().unwrap();
    formatted(dir.path(), true);
    let small = [("metadata.log.max.record.bytes.between.snapshots", "2000")];
    let node = Node::start(dir.path(), &small).await;

    for i in 0..40 {
        node.create(&format!("t{i}"), 2).await;
    }
    let before = node.image();
    node.stop().await;

    let snapshots = list_snapshots(&dir.path().join("__cluster_metadata-0")).unwrap();
    assert!(snapshots.len() > 2, "{snapshots:?}");

    let node = Node::start(dir.path(), &[]).await;
    assert_eq!(node.image().topics.len(), 40);
    assert_eq!(node.image().voters, before.voters);
    node.stop().await;
}

/// The high watermark must not be lower than the end of a served snapshot: Apache Kafka nodes stop
/// when their high watermark decreases.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_start_from_a_snapshot_publishes_it_as_committed() {
    let dir = tempfile::tempdir().unwrap();
    formatted(dir.path(), true);
    // An idle controller without followers writes only no-op records, which it does not sync.
    let idle = [
        ("metadata.max.idle.interval.ms", "20"),
        ("metadata.log.max.snapshot.interval.ms", "2000"),
    ];
    let node = Node::start(dir.path(), &idle).await;

    let ask = async |offset, last_epoch| {
        let request = FollowerFetch {
            leader_epoch: 1,
            offset,
            last_epoch,
            high_watermark: i64::MAX,
            max_bytes: 1,
            wait_max: Duration::ZERO,
            replica: None,
        };
        let led = node.handle.known_leader().led.unwrap();
        led.fetch(request).await.unwrap()
    };

    let id = loop {
        if let FetchResult::Snapshot(id) = ask(0, 0).await.result {
            break id;
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    };

    let committed = ask(id.end_offset, id.epoch).await.high_watermark;
    assert!(committed >= id.end_offset, "{committed} {id:?}");
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_clock_that_is_set_neither_fences_brokers_nor_keeps_them() {
    let dir = tempfile::tempdir().unwrap();
    formatted(dir.path(), true);
    let clock = Arc::new(ClockSetBy::default());
    let short = [("broker.session.timeout.ms", "4000")];
    let node = Node::start_on(dir.path(), &short, clock.clone(), |path| Disk::new(path)).await;

    let other = identity(2, Uuid::from_u128(7000), -1);
    let other = BrokerLifecycle::register(ControllerLink::Local(node.handle.clone()), other).await;
    let last_response = Instant::now();
    unfence(&other.unwrap()).await;
    let is_fenced = || node.image().brokers.get(&2).unwrap().fenced;

    // A jump forward by an hour does not expire the session.
    clock.0.store(3_600_000, Ordering::SeqCst);
    // The check for expired sessions runs every second.
    tokio::time::sleep(Duration::from_millis(1500)).await;
    // If the machine was suspended for seconds, the session may really have expired, and the result
    // is not conclusive.
    let was_silent = last_response.elapsed() > Duration::from_secs(3);
    assert!(
        was_silent || !is_fenced(),
        "it has not been silent for long"
    );

    // A jump backward does not extend it.
    clock.0.store(-3_600_000, Ordering::SeqCst);
    let set = Instant::now();
    while !is_fenced() {
        assert!(set.elapsed() < Duration::from_secs(60), "it is gone");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }

    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_clock_that_is_set_during_a_command_fences_no_broker() {
    let dir = tempfile::tempdir().unwrap();
    formatted(dir.path(), true);
    let clock = Arc::new(ClockSetBy::default());
    let long = [("broker.session.timeout.ms", "3600000")];
    let node = Node::start_on(dir.path(), &long, clock.clone(), |path| Disk::new(path)).await;

    let other = identity(2, Uuid::from_u128(7000), -1);
    let other = BrokerLifecycle::register(ControllerLink::Local(node.handle.clone()), other).await;
    unfence(&other.unwrap()).await;

    let set_clock = node.handle.write(move |_, _, _| {
        clock.0.store(7_200_000, Ordering::SeqCst);
        Outcome::nothing(())
    });
    set_clock.await.unwrap();

    // Once a second command has run, the controller has seen the new time.
    node.handle
        .write(|_, _, _| Outcome::nothing(()))
        .await
        .unwrap();

    assert!(!node.image().brokers.get(&2).unwrap().fenced);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rejected_operations_return_a_reason() {
    let dir = tempfile::tempdir().unwrap();
    formatted(dir.path(), true);
    let node = Node::start(dir.path(), &[]).await;

    let refused = node
        .handle
        .try_write(|c, image, now_ms| c.unregister_broker(image, 9, now_ms))
        .await;
    assert_eq!(refused.unwrap_err().code, ErrorCode::BrokerIdNotRegistered);

    let handle = node.handle.clone();
    node.stop().await;
    let late = handle.write(|_, _, _| Outcome::nothing(())).await;
    assert_eq!(late, Err(ErrorCode::NotController));
    handle.stopped().await;
}

fn config_of(broker_id: i32, name: String, value: String) -> Record {
    let record = ottla_metadata::records::ConfigRecord {
        resource_type: 4,
        resource_name: broker_id.to_string(),
        name,
        value: Some(value),
    };
    record.into()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn oversized_operations_fail_and_large_ones_are_atomic() {
    let dir = tempfile::tempdir().unwrap();
    formatted(dir.path(), true);
    let node = Node::start(dir.path(), &[]).await;
    let write = |records: Vec<Record>| {
        let handle = node.handle.clone();
        async move {
            handle
                .write(|_, _, _| Outcome {
                    records,
                    response: (),
                })
                .await
        }
    };

    let unwritable = config_of(7, "k".into(), "v".repeat(40_000));
    assert_eq!(
        write(vec![unwritable]).await,
        Err(ErrorCode::InvalidRequest)
    );

    let contradiction = ottla_metadata::records::RemoveTopicRecord {
        topic_id: Uuid::from_u128(9),
    };
    assert_eq!(
        write(vec![contradiction.into()]).await,
        Err(ErrorCode::UnknownServerError)
    );

    let many = (0..25_000).map(|i| config_of(7, format!("k{i}"), "v".into()));
    assert_eq!(write(many.collect()).await, Ok(()));
    let large = (0..400).map(|i| config_of(8, format!("k{i}"), "v".repeat(30_000)));
    assert_eq!(write(large.collect()).await, Ok(()));
    node.stop().await;

    let node = Node::start(dir.path(), &[]).await;
    let image = node.image();
    let count = |broker_id| {
        image
            .configs
            .get(&ottla_metadata::image::ConfigResource::broker(broker_id))
            .len()
    };
    assert_eq!((count(7), count(8)), (25_000, 400));
    node.stop().await;
}

/// A disk on which every sync fails once the flag is set.
#[derive(Default)]
struct BrokenDisk(std::sync::atomic::AtomicBool);

impl ottla_storage::disk::Faults for BrokenDisk {
    fn before(&self, op: ottla_storage::disk::DiskOp, _: &Path) -> std::io::Result<()> {
        match op {
            ottla_storage::disk::DiskOp::Sync if self.0.load(Ordering::SeqCst) => {
                Err(std::io::Error::other("the disk is broken"))
            }
            _ => Ok(()),
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn changes_are_not_acknowledged_after_a_failed_sync() {
    let dir = tempfile::tempdir().unwrap();
    formatted(dir.path(), true);
    let faults = Arc::new(BrokenDisk::default());
    let disk = Arc::clone(&faults);
    let disk = move |path: &PathBuf| Disk::with_faults(path, disk.clone());
    let node = Node::start_on(dir.path(), &[], Arc::new(SystemClock), disk).await;
    node.create("kept", 1).await;

    faults.0.store(true, Ordering::SeqCst);
    let topic = CreateTopic {
        name: "lost".into(),
        partitions: 1,
        replication_factor: 1,
        ..CreateTopic::default()
    };
    let made = node
        .handle
        .write(move |c, image, _| c.create_topics(image, &[topic], false, &mut unlimited));
    let led = node.handle.known_leader().led.unwrap();

    assert_eq!(made.await.err(), Some(ErrorCode::NotController));
    node.handle.stopped().await;
    node.thread.join().unwrap();
    assert_eq!(
        led.check_epoch(1),
        Err(ErrorCode::NotLeaderOrFollower),
        "others may lead now"
    );
    assert_eq!(*node.handle.leader().borrow(), None);
    assert!(
        node.image.lock().topics.by_name("lost").is_none(),
        "the uncommitted topic is not published"
    );
}

/// No caller may wait forever for a controller that has just stopped. About one in a hundred of
/// these commands is in flight when the queue is closed.
#[tokio::test]
async fn commands_during_shutdown_get_an_error() {
    for _ in 0..2000 {
        let (commands, mut queue) = mpsc::channel(QUEUED_MAX);
        let requests = std::thread::spawn(move || {
            let mut last = None;
            loop {
                let (sender, receiver) = oneshot::channel();
                match commands.try_send(Command::Stop(sender)) {
                    Ok(()) => last = Some(receiver),
                    Err(mpsc::error::TrySendError::Full(_)) => {}
                    Err(mpsc::error::TrySendError::Closed(_)) => return (last, commands),
                }
            }
        });

        assert!(queue.recv().await.is_some());
        drain(&mut queue).await;
        drop(queue);

        let (last, _commands) = requests.join().unwrap();
        let result = last.map(|mut receiver| receiver.try_recv());
        assert_eq!(result, Some(Err(oneshot::error::TryRecvError::Closed)));
    }
}

fn copy_tree(from: &Path, to: &Path) {
    for entry in std::fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let target = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            std::fs::create_dir_all(&target).unwrap();
            copy_tree(&entry.path(), &target);
        } else if entry.file_name() != ".lock" {
            std::fs::copy(entry.path(), &target).unwrap();
        }
    }
}
