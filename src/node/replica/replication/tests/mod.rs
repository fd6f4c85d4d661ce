//! Tests of replica fetchers with real partitions. The leaders are partitions of other nodes in the
//! same process.

mod log_start;
mod moves;
mod reconciliation;
mod registration;
mod stall;

use std::collections::BTreeMap;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use ottla_base::{Clock, ErrorCode, TopicIdPartition, Uuid};
use ottla_metadata::Record;
use ottla_metadata::controller::{AlterPartition, AlterPartitionResult};
use ottla_metadata::image::{self, Endpoint};
use ottla_metadata::records::RegisterBrokerRecord;
use ottla_peers::PeerError;
use ottla_peers::fetch::{Fetch, Fetched, FetchedPartition, PartitionToFetch};
use ottla_peers::list_offsets::OffsetSpec;
use ottla_storage::disk::Disk;
use ottla_storage::{AppendOrigin, ReadBound, ReadOptions};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

use super::schedule::{CHECK_INTERVAL, FetchSchedule, NextFetch, Step};
use super::{IsrController, Leader, OffsetQuery, PeerClients, Replication};
use crate::test_node::{TOPIC_ID, TestNode, appended, batch, partition};
use crate::{Acks, FollowerFetch, Partition, ReadRequest, ReplicaError, ReplicaManager};

const TIMEOUT: Duration = Duration::from_secs(20);

/// Two nodes with replicas of one topic: node 1 is the leader, node 2 the follower.
pub(super) struct Pair {
    pub leader: TestNode,
    pub follower: TestNode,
    pub connection: Arc<LeaderConnection>,
    controller: Arc<EventuallyAccepting>,
    replication: [Replication; 2],
}

/// The follower's connection to the leader.
pub(super) struct LeaderConnection {
    manager: Arc<ReplicaManager>,
    pub is_cut: AtomicBool,
    /// Whether the leader's process has ended.
    has_ended: AtomicBool,
    /// Whether to corrupt one byte of the fetched records.
    is_noisy: AtomicBool,
    damaged: AtomicUsize,
    /// Whether the next request waits until the connection is closed.
    should_hang: AtomicBool,
    closed: Notify,

    /// Number of fetched partitions that the leader did not know.
    unknown: AtomicUsize,
    /// If set, the leader reports that its own batches diverge from offset 1 on, and adds the time
    /// of each report.
    divergences: Mutex<Option<Vec<Instant>>>,
    session: Mutex<BTreeMap<TopicIdPartition, PartitionToFetch>>,
}

impl Leader for LeaderConnection {
    fn fetch(
        &self,
        fetch: Fetch,
        removed: Vec<TopicIdPartition>,
        _limit: Duration,
    ) -> BoxFuture<'_, Result<Fetched, PeerError>> {
        Box::pin(async move {
            // As with a real leader, errors end the session.
            let mut session = std::mem::take(&mut *self.session.lock());
            session.retain(|id, _| !removed.contains(id));
            session.extend(fetch.partitions.iter().map(|from| (from.partition, *from)));

            if self.should_hang.swap(false, Ordering::SeqCst) {
                self.closed.notified().await;
                return Err(PeerError::NoController);
            }
            if self.has_ended.load(Ordering::SeqCst) {
                let address = "localhost:9092".parse().unwrap();
                let why = String::new();
                return Err(PeerError::Disconnected { address, why });
            }

            // Simulates a leader that waits for new records.
            tokio::time::sleep(Duration::from_millis(5)).await;
            let error = if self.is_cut.load(Ordering::SeqCst) {
                ErrorCode::UnknownServerError
            } else {
                self.session.lock().clone_from(&session);
                ErrorCode::None
            };

            let partitions = if error == ErrorCode::None {
                session
                    .values()
                    .map(|from| self.respond(&fetch, from))
                    .collect()
            } else {
                Vec::new()
            };
            Ok(Fetched {
                error,
                partitions,
                endpoints: Vec::new(),
            })
        })
    }

    fn offset(
        &self,
        request: OffsetQuery,
    ) -> BoxFuture<'_, Result<Result<i64, ErrorCode>, PeerError>> {
        let OffsetQuery {
            partition, spec, ..
        } = request;
        let partition = self
            .manager
            .by_name(&partition.topic, partition.partition)
            .unwrap();
        let offset = match spec {
            OffsetSpec::Latest => partition.log().log_end_offset(),
            OffsetSpec::Earliest
            | OffsetSpec::EarliestLocal
            | OffsetSpec::EarliestPendingUpload => partition.log().log_start_offset(),
        };
        Box::pin(std::future::ready(Ok(Ok(offset))))
    }

    fn disconnect(&self) -> bool {
        self.closed.notify_one();
        true
    }
}

impl LeaderConnection {
    fn respond(&self, fetch: &Fetch, from: &PartitionToFetch) -> FetchedPartition {
        let mut response = FetchedPartition {
            partition: from.partition,
            error: ErrorCode::None,
            high_watermark: -1,
            log_start_offset: -1,
            diverging_epoch: None,
            leader: None,
            snapshot: None,
            records: Bytes::new(),
        };

        match self.manager.get(&from.partition) {
            Some(partition) => {
                if let Err(error) = self.read(&partition, fetch, from, &mut response) {
                    response.error = error.code();
                }
            }
            None => {
                self.unknown.fetch_add(1, Ordering::SeqCst);
                response.error = ErrorCode::UnknownTopicId;
            }
        }
        response
    }

    /// Fills `response` from the leader's log, and applies the faults of the connection.
    fn read(
        &self,
        partition: &Arc<Partition>,
        fetch: &Fetch,
        from: &PartitionToFetch,
        response: &mut FetchedPartition,
    ) -> Result<(), ReplicaError> {
        let found = partition.read(&ReadRequest {
            current_leader_epoch: from.current_leader_epoch,
            last_fetched_epoch: from.last_fetched_epoch,
            ..ReadRequest::new(ReadOptions::new(from.offset, 4000, ReadBound::LogEnd))
        })?;
        response.diverging_epoch = found.diverging_epoch;
        response.high_watermark = found.high_watermark;
        response.log_start_offset = found.log_start_offset;

        if let Some(times) = self.divergences.lock().as_mut().filter(|_| from.offset > 1) {
            times.push(Instant::now());
            response.diverging_epoch = Some((from.last_fetched_epoch, 1));
        }
        if response.diverging_epoch.is_some() {
            return Ok(());
        }

        let follower = FollowerFetch {
            replica_id: fetch.replica_id,
            broker_epoch: fetch.replica_epoch,
            offset: from.offset,
            log_start_offset: from.log_start_offset,
        };
        partition.follower_fetched(&follower, found.log_end_offset, from.current_leader_epoch)?;

        if let Some(slice) = found.slice {
            let mut records = vec![0; slice.len];
            slice
                .file
                .read_exact_at(&mut records, slice.position)
                .unwrap();
            if self.is_noisy.load(Ordering::SeqCst) {
                records[100] ^= 1;
                self.damaged.fetch_add(1, Ordering::SeqCst);
            }
            response.records = records.into();
        }
        Ok(())
    }
}

/// A controller that rejects the first request and applies the second.
#[derive(Default)]
struct EventuallyAccepting(Mutex<Vec<AlterPartition>>);

impl IsrController for EventuallyAccepting {
    fn alter_partitions(
        &self,
        broker_epoch: i64,
        changes: Vec<AlterPartition>,
    ) -> BoxFuture<'_, Result<Vec<AlterPartitionResult>, ErrorCode>> {
        let mut requests = self.0.lock();
        let is_first = requests.is_empty();
        requests.extend(changes.iter().cloned());

        let responses = changes.iter().map(|change| {
            Ok(image::Partition {
                isr: change.isr.iter().map(|member| member.broker_id).collect(),
                leader: 1,
                leader_epoch: change.leader_epoch,
                partition_epoch: change.partition_epoch + 1,
                ..image::Partition::default()
            })
        });

        assert_eq!(broker_epoch, 100);
        let response = if is_first {
            Err(ErrorCode::NotController)
        } else {
            Ok(responses.collect())
        };
        Box::pin(std::future::ready(response))
    }
}

impl EventuallyAccepting {
    fn has_added(&self, id: i32) -> bool {
        let requests = self.0.lock();
        requests
            .iter()
            .any(|change| change.isr.iter().any(|member| member.broker_id == id))
    }
}

fn registered(id: i32) -> Record {
    let endpoint = Endpoint {
        name: "PLAINTEXT".into(),
        host: "localhost".into(),
        port: 9092,
        security_protocol: 0,
    };
    Record::RegisterBroker(RegisterBrokerRecord {
        broker_id: id,
        broker_epoch: i64::from(id) * 100,
        end_points: vec![endpoint],
        fenced: false,
        ..RegisterBrokerRecord::default()
    })
}

impl Pair {
    /// Creates a topic with this number of partitions. Only the leader is in sync.
    fn new(partitions: usize) -> Self {
        Self::with_connection(partitions, false)
    }

    pub fn with_connection(partitions: usize, is_cut: bool) -> Self {
        let mut pair = Self::without_topics(is_cut, &[]);
        for node in [&mut pair.leader, &mut pair.follower] {
            let partitions = vec![partition(&[1, 2], &[1]); partitions];
            node.create_topic("t", TOPIC_ID, partitions);
        }
        pair
    }

    fn without_topics(is_cut: bool, settings: &[(&str, &str)]) -> Self {
        let node = |id| TestNode::with_settings(id, 1, |path| Disk::new(path), settings);
        let mut leader = node(1);
        let mut follower = node(2);

        let connection = Arc::new(LeaderConnection {
            manager: leader.manager.clone(),
            is_cut: AtomicBool::new(is_cut),
            has_ended: AtomicBool::new(false),
            is_noisy: AtomicBool::new(false),
            damaged: AtomicUsize::new(0),
            should_hang: AtomicBool::new(false),
            closed: Notify::new(),
            unknown: AtomicUsize::new(0),
            divergences: Mutex::default(),
            session: Mutex::default(),
        });

        let controller: Arc<EventuallyAccepting> = Arc::default();
        let replication = [&leader, &follower].map(|node| {
            let connection = connection.clone();
            let links = PeerClients {
                connect: Arc::new(move |_: &Endpoint| -> Arc<dyn Leader> { connection.clone() }),
                controller: controller.clone(),
            };
            Replication::start(&node.manager, links)
        });

        for node in [&mut leader, &mut follower] {
            node.apply(&[registered(1), registered(2)]);
        }

        Self {
            leader,
            follower,
            connection,
            controller,
            replication,
        }
    }

    pub fn append(&self, index: i32, records: usize) {
        let partition = self.leader.partition(index);
        partition
            .append_blocking(batch(records), AppendOrigin::Client, Acks::All, 0)
            .unwrap();
    }

    /// Waits until the follower has all records of the leader, and both have the same high
    /// watermark.
    pub async fn wait_alike(&self, index: i32) {
        let led = self.leader.partition(index);
        let follower = self.follower.partition(index);
        let ends = |partition: &Partition| {
            let log = partition.log();
            (
                log.log_end_offset(),
                log.high_watermark(),
                log.log_start_offset(),
            )
        };

        until(|| {
            let (end, high_watermark, _) = ends(&led);
            end == high_watermark && ends(&follower) == ends(&led)
        })
        .await;
    }
}

/// Polls `condition` until it holds. Panics after [`TIMEOUT`].
pub(super) async fn until(condition: impl Fn() -> bool) {
    let wait = async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    };
    timeout(TIMEOUT, wait).await.expect("it never came to that");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_gets_everything_and_joins_the_isr() {
    let pair = Pair::new(3);
    for index in 0..3 {
        pair.append(index, 10);
        pair.append(index, 20);
    }
    for index in 0..3 {
        pair.wait_alike(index).await;
    }

    let led = pair.leader.partition(0);
    // The follower is in the ISR, so records that it does not have are not committed.
    until(|| pair.controller.has_added(2) && led.isr_change().is_none()).await;
    pair.connection.is_cut.store(true, Ordering::SeqCst);
    pair.append(0, 5);
    tokio::time::sleep(Duration::from_millis(50)).await;
    assert_eq!(led.is_committed(&appended(&led, 34)), Ok(false));

    pair.connection.is_cut.store(false, Ordering::SeqCst);
    led.wait_committed(&appended(&led, 34), Instant::now() + TIMEOUT)
        .await
        .unwrap();
    pair.wait_alike(0).await;
    let epochs = |node: &TestNode| node.partition(0).log().epoch_entries();
    assert_eq!(epochs(&pair.leader), epochs(&pair.follower));

    // Followers also delete the records.
    led.delete_records_before(15).unwrap();
    let deleted = led.wait_deleted(15, Instant::now() + TIMEOUT).await;
    assert_eq!(deleted.unwrap(), 15);
    assert_eq!(pair.follower.partition(0).log().log_start_offset(), 15);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_records_when_the_process_of_the_leader_ends() {
    let pair = Pair::new(1);
    pair.wait_alike(0).await;
    let disconnected = || pair.follower.manager.disconnected_leaders();
    assert_eq!(disconnected(), BTreeMap::new());

    pair.connection.has_ended.store(true, Ordering::SeqCst);
    until(|| !disconnected().is_empty()).await;
    let now_ms = pair.follower.clock.monotonic_ms();
    assert_eq!(disconnected(), BTreeMap::from([(1, now_ms)]));

    pair.connection.has_ended.store(false, Ordering::SeqCst);
    until(|| disconnected().is_empty()).await;
}

/// Brokers receive a new topic one after the other.
#[tokio::test(flavor = "multi_thread")]
async fn a_follower_does_not_wait_for_a_leader_that_learns_of_the_topic_later() {
    let slow = [("replica.fetch.backoff.ms", "600000")];
    let mut pair = Pair::without_topics(false, &slow);
    let create =
        |node: &mut TestNode| node.create_topic("t", TOPIC_ID, vec![partition(&[1, 2], &[1])]);

    create(&mut pair.follower);
    until(|| pair.connection.unknown.load(Ordering::SeqCst) > 0).await;

    create(&mut pair.leader);
    pair.append(0, 10);
    pair.wait_alike(0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn new_partitions_do_not_wait_for_the_request_in_flight() {
    let mut pair = Pair::new(1);
    pair.append(0, 10);
    pair.wait_alike(0).await;

    pair.connection.should_hang.store(true, Ordering::SeqCst);
    until(|| !pair.connection.should_hang.load(Ordering::SeqCst)).await;

    for node in [&mut pair.leader, &mut pair.follower] {
        node.create_topic("u", Uuid::from_u128(0x5678), vec![partition(&[1, 2], &[1])]);
    }

    let new = |node: &TestNode| node.manager.by_name("u", 0).unwrap();
    let led = new(&pair.leader);
    let followed = new(&pair.follower);
    led.append_blocking(batch(10), AppendOrigin::Client, Acks::All, 0)
        .unwrap();
    until(|| followed.log().log_end_offset() == led.log().log_end_offset()).await;
}

/// The machine of the leader fails without closing its connections, and later leads the partition
/// again.
#[tokio::test(flavor = "multi_thread")]
async fn a_new_leader_epoch_does_not_wait_for_the_request_in_flight() {
    let mut pair = Pair::new(1);
    pair.append(0, 10);
    pair.wait_alike(0).await;

    pair.connection.should_hang.store(true, Ordering::SeqCst);
    until(|| !pair.connection.should_hang.load(Ordering::SeqCst)).await;

    for node in [&mut pair.leader, &mut pair.follower] {
        node.lead_by(1);
    }
    pair.append(0, 10);
    pair.wait_alike(0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn damaged_records_are_not_written() {
    let pair = Pair::new(1);

    pair.connection.is_noisy.store(true, Ordering::SeqCst);
    pair.append(0, 10);
    until(|| pair.connection.damaged.load(Ordering::SeqCst) >= 2).await;
    assert_eq!(pair.follower.partition(0).log().log_end_offset(), 0);

    pair.connection.is_noisy.store(false, Ordering::SeqCst);
    pair.wait_alike(0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn followers_replace_a_batch_with_a_damaged_leader_epoch() {
    let pair = Pair::with_connection(1, true);
    pair.append(0, 1);

    // The follower has the same batch, with one flipped bit in its leader epoch 5.
    let mut damaged = batch(1);
    damaged.assign_offsets(0, 5 | 32);
    let damaged = [&damaged.header_bytes()[..], &damaged.body].concat();
    let log = pair.follower.partition(0).log();
    log.append_as_follower(&damaged, i32::MAX, 0).unwrap();

    pair.connection.is_cut.store(false, Ordering::SeqCst);
    until(|| log.latest_epoch() == Some(5)).await;
    pair.wait_alike(0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn fetchers_leave_when_there_is_nothing_to_fetch() {
    let mut pair = Pair::new(1);
    pair.append(0, 1);
    pair.wait_alike(0).await;

    // The follower becomes the leader, and its fetcher drops the partition.
    pair.follower.lead_by(2);
    let fetchers = pair.follower.manager.fetchers.get().unwrap().clone();
    until(|| fetchers.is_idle()).await;

    pair.follower.lead_by(1);
    assert!(!fetchers.is_idle());

    let [leader, follower] = pair.replication;
    leader.stop();
    follower.stop();
    pair.follower.lead_by(1);
    assert!(fetchers.is_idle());
}

/// Returns a follower of broker 1 with three partitions, and a schedule whose session contains
/// them.
fn scheduled(now: Instant) -> (TestNode, FetchSchedule) {
    let mut node = TestNode::of_cluster(2, 1, |path| Disk::new(path));
    node.create_topic("t", TOPIC_ID, vec![partition(&[1, 2], &[1]); 3]);

    let mut schedule = FetchSchedule::default();
    for index in 0..3 {
        assert!(schedule.add(node.partition(index)));
    }
    assert_eq!(
        changes(schedule.next(1, now, None)),
        (vec![0, 1, 2], vec![])
    );
    (node, schedule)
}

/// Returns the updated and the removed partitions of a request.
fn changes(step: Step) -> (Vec<i32>, Vec<i32>) {
    let Step::Fetch(changes) = step else {
        panic!("no request: {step:?}");
    };
    let updated = changes.updated.iter().map(|(id, _)| id.partition).collect();
    let removed = changes.removed.iter().map(|id| id.partition).collect();
    (updated, removed)
}

#[test]
fn requests_contain_only_the_partitions_whose_position_has_changed() {
    let now = Instant::now();
    let (node, mut schedule) = scheduled(now);
    let id = |index| node.partition(index).id();
    assert_eq!(changes(schedule.next(1, now, None)), (vec![], vec![]));

    for index in [0, 2] {
        assert!(schedule.begin_response(id(index)).is_some());
    }
    assert!(
        schedule.begin_response(id(0)).is_none(),
        "a repeated partition is ignored"
    );

    // Partition 2 is still writing its records.
    let mut records = batch(10);
    records.assign_offsets(0, 5);
    let records = [&records.header_bytes()[..], &records.body].concat();
    node.partition(0)
        .log()
        .append_as_follower(&records, 5, 0)
        .unwrap();
    schedule.finish_response(id(0), NextFetch::Now);
    assert_eq!(changes(schedule.next(1, now, None)), (vec![0], vec![2]));

    schedule.finish_response(id(2), NextFetch::At(now + TIMEOUT));
    schedule.finish_response(id(0), NextFetch::AfterLeaderEpoch(5));
    schedule.finish_response(id(1), NextFetch::AfterLeaderEpoch(4));
    let step = schedule.next(1, now, None);
    assert_eq!(
        changes(step),
        (vec![], vec![0]),
        "partition 1 keeps its position"
    );

    assert_eq!(
        changes(schedule.next(1, now + TIMEOUT, None)),
        (vec![2], vec![])
    );
}

#[test]
fn all_partitions_are_requested_again_after_a_failed_request() {
    let now = Instant::now();
    let (_node, mut schedule) = scheduled(now);

    schedule.reset_session(NextFetch::At(now + TIMEOUT));
    assert!(
        matches!(schedule.next(1, now, None), Step::Sleep(Some(until)) if until == now + TIMEOUT)
    );
    assert_eq!(
        changes(schedule.next(1, now + TIMEOUT, None)),
        (vec![0, 1, 2], vec![])
    );
}

#[test]
fn partitions_with_another_leader_are_removed_without_a_response() {
    let now = Instant::now();
    let (mut node, mut schedule) = scheduled(now);

    node.lead_by(2);
    assert_eq!(
        changes(schedule.next(1, now + CHECK_INTERVAL, None)),
        (vec![], vec![0])
    );

    assert!(matches!(
        schedule.next(7, now + 2 * CHECK_INTERVAL, None),
        Step::Stop
    ));
}

#[test]
fn partitions_that_move_to_another_fetcher_leave_the_session() {
    let now = Instant::now();
    let (node, mut schedule) = scheduled(now);
    assert_eq!(schedule.take_all().len(), 3);
    schedule.add(node.partition(1));
    assert_eq!(changes(schedule.next(1, now, None)), (vec![1], vec![0, 2]));
}

#[test]
fn a_replica_that_is_assigned_again_replaces_the_removed_one() {
    let now = Instant::now();
    let (node, mut schedule) = scheduled(now);

    node.partition(0).retire(true);
    let (again, _) = scheduled(now);
    schedule.add(again.partition(0));

    assert_eq!(
        changes(schedule.next(1, now, None)),
        (vec![], vec![]),
        "it stays in the session"
    );
}

#[tokio::test]
async fn a_durable_follower_syncs_its_log_before_it_fetches() {
    let mut node = TestNode::of_cluster(2, 1, |path| Disk::new(path));
    node.create_topic("t", TOPIC_ID, vec![partition(&[2, 1], &[2, 1])]);
    node.set_config("t", "flush.messages", "1");

    // Nothing requests the sync of this append, as after a crash.
    let follower = node.partition(0);
    follower
        .append_blocking(batch(1), AppendOrigin::Client, Acks::All, 0)
        .unwrap();
    node.lead_by(1);
    let log = follower.log();
    assert_eq!((log.recovery_point(), log.log_end_offset()), (0, 1));

    let mut schedule = FetchSchedule::default();
    schedule.add(follower);
    let mut next_step = || schedule.next(1, Instant::now(), None);
    assert!(matches!(next_step(), Step::Sleep(Some(_))));

    let fetches = async {
        while let Step::Sleep(Some(until)) = next_step() {
            tokio::time::sleep_until(until).await;
        }
    };
    timeout(TIMEOUT, fetches).await.unwrap();
    assert_eq!(log.recovery_point(), 1);
}

#[test]
fn a_throttled_replica_waits_unless_it_is_in_sync() {
    let mut node = TestNode::of_cluster(2, 1, |path| Disk::new(path));
    node.create_topic(
        "t",
        TOPIC_ID,
        vec![
            partition(&[1, 2], &[1]),
            partition(&[1, 2], &[1, 2]),
            partition(&[1, 2], &[1]),
        ],
    );
    node.set_config("t", "follower.replication.throttled.replicas", "0:2,1:2");

    let mut schedule = FetchSchedule::default();
    for index in 0..3 {
        schedule.add(node.partition(index));
    }

    let now = Instant::now();
    let throttled_until = Some(now + TIMEOUT);
    assert_eq!(changes(schedule.next(1, now, throttled_until)).0, [1, 2]);

    let step = schedule.next(1, now, throttled_until);
    assert!(matches!(
        step,
        Step::Fetch(changes) if changes.updated.is_empty() && changes.until == throttled_until
    ));

    assert_eq!(changes(schedule.next(1, now, None)).0, [0]);
}
