//! Tests of fetch sessions and their cache.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::task::{Context, Wake, Waker};

use bytes::Bytes;
use futures::FutureExt;
use kafka_protocol::protocol::StrBytes;
use ottla_base::ErrorCode;
use ottla_replica::FollowerFetch;
use ottla_replica::test_node::{NODE_ID, TOPIC_ID, TestNode, batch, partition};
use ottla_storage::Blocking;
use ottla_wire::TopicKey;
use ottla_wire::messages::{FetchPartition, FetchRequest};

use super::{CONSUMER, append, empty_plan, key};
use crate::data::fetch_read::{ReadPlan, Reader};
use crate::data::fetch_session::{FetchStart, NO_SESSION, SessionUse, open};
use crate::data::fetch_session_cache::{FetchSessionCache, NewSession, next_epoch};

const IDLE_MAX_MS: i64 = 3000;
const FOLLOWER: Reader = Reader::Follower {
    replica_id: 2,
    broker_epoch: -1,
};

/// Index and fetch offset of a partition.
type Want = (i32, i64);

/// A client with its own cache.
struct Client {
    cache: FetchSessionCache,
    reader: Reader,
    start: FetchStart,
    max_bytes: usize,
    session_id: i32,
    epoch: i32,
}

/// A fetch after its first pass.
struct Fetch {
    session: SessionUse,
    plan: ReadPlan,
}

#[derive(Debug, PartialEq)]
struct Response {
    /// The partitions that the broker has read, in order.
    read: Vec<i32>,
    included: Vec<Entry>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
struct Entry {
    index: i32,
    error: ErrorCode,
    high_watermark: i64,
    log_start_offset: i64,
    bytes: usize,
}

impl Response {
    fn included_indexes(&self) -> Vec<i32> {
        self.included.iter().map(|entry| entry.index).collect()
    }
}

impl Client {
    fn new(reader: Reader) -> Self {
        Self {
            cache: FetchSessionCache::new(1000),
            reader,
            start: FetchStart {
                peer_addr: SocketAddr::from((Ipv4Addr::LOCALHOST, 1)),
                acl_version: 0,
                now_ms: 0,
                idle_max_ms: IDLE_MAX_MS,
            },
            max_bytes: 1 << 20,
            session_id: NO_SESSION,
            epoch: 0,
        }
    }

    /// Returns a client with a session for the first three partitions, at offset 0.
    fn with_session(node: &TestNode, reader: Reader) -> Self {
        let mut client = Self::new(reader);
        let full = client.fetch(node, &[(0, 0), (1, 0), (2, 0)]);
        assert_eq!(full.included_indexes(), [0, 1, 2]);
        assert_ne!(client.session_id, NO_SESSION);
        client
    }

    fn request(&self, wants: &[Want]) -> FetchRequest {
        let partition = |&(index, offset): &Want| FetchPartition::new(key(index), offset, 1 << 20);
        FetchRequest {
            session_id: self.session_id,
            session_epoch: self.epoch,
            uses_topic_ids: true,
            partitions: wants.iter().map(partition).collect(),
            ..FetchRequest::default()
        }
    }

    fn begin(&mut self, mut node: &TestNode, request: FetchRequest) -> Result<Fetch, ErrorCode> {
        let mut plan = empty_plan(self.reader.clone());
        plan.max_bytes = self.max_bytes;
        let session = open(&self.cache, request, self.start, &mut plan, &mut node)?;
        self.epoch += 1;

        let mut pass = plan.read(Blocking::Allowed);
        plan.record_follower_progress(&mut pass);
        Ok(Fetch { session, plan })
    }

    fn respond(&mut self, Fetch { session, mut plan }: Fetch) -> Response {
        self.session_id = session.finish(&self.cache, &mut plan);

        let reads = plan.partitions.iter();
        let included = reads.clone().filter(|read| !read.result.is_unchanged);
        let entries = included.map(|read| Entry {
            index: read.request.key.index,
            error: read.result.error,
            high_watermark: read.result.read.high_watermark,
            log_start_offset: read.result.read.log_start_offset,
            bytes: read.result.read.records_bytes(),
        });
        Response {
            read: reads.map(|read| read.request.key.index).collect(),
            included: entries.collect(),
        }
    }

    fn send(&mut self, node: &TestNode, request: FetchRequest) -> Response {
        let fetch = self.begin(node, request).unwrap();
        self.respond(fetch)
    }

    fn fetch(&mut self, node: &TestNode, wants: &[Want]) -> Response {
        self.send(node, self.request(wants))
    }
}

impl Fetch {
    /// Waits while `change` runs, and reads again. Returns whether the change has ended the wait.
    fn wait_during(&mut self, mut node: &TestNode, change: impl FnOnce()) -> bool {
        self.plan.discard_records();
        self.plan.watch();

        let watcher = self.plan.watcher().clone();
        let mut ready = watcher.ready().boxed().fuse();
        let was_ready = (&mut ready).now_or_never().is_some();
        change();
        let is_woken = ready.now_or_never().is_some();

        self.session.apply_changes(&mut self.plan, &mut node);
        self.plan.read(Blocking::Allowed);
        was_ready || is_woken
    }
}

/// A node with four empty partitions without other replicas.
fn node() -> TestNode {
    let mut node = TestNode::new(1);
    node.create_topic("t", TOPIC_ID, vec![partition(&[NODE_ID], &[NODE_ID]); 4]);
    node
}

/// A leader with three empty partitions. Follower 2 is in the ISR of the first two.
fn leader() -> TestNode {
    let mut node = TestNode::new(1);
    let replicated = |isr: &[i32]| partition(&[NODE_ID, 2], isr);
    let in_sync = replicated(&[NODE_ID, 2]);
    let partitions = vec![in_sync.clone(), in_sync, replicated(&[NODE_ID])];
    node.create_topic("t", TOPIC_ID, partitions);
    node
}

#[test]
fn consumers_skip_partitions_until_they_change() {
    let mut node = node();
    let mut consumer = Client::with_session(&node, CONSUMER);
    assert!(consumer.fetch(&node, &[]).read.is_empty());

    append(&node, 1, 10);
    for _ in 0..2 {
        let response = consumer.fetch(&node, &[]);
        assert_eq!(
            (response.included_indexes(), response.read),
            (vec![1], vec![1])
        );
    }

    let response = consumer.fetch(&node, &[(1, 10)]);
    assert_eq!(
        (response.included_indexes(), response.read),
        (vec![], vec![1])
    );
    assert!(consumer.fetch(&node, &[]).read.is_empty());

    node.partition(1).delete_records_before(5).unwrap();
    assert_eq!(consumer.fetch(&node, &[]).included[0].log_start_offset, 5);

    node.lead_by(2);
    for _ in 0..2 {
        let errors: Vec<_> = consumer.fetch(&node, &[]).included;
        assert!(matches!(
            errors[..],
            [Entry {
                index: 0,
                error: ErrorCode::NotLeaderOrFollower,
                ..
            }]
        ));
    }

    node.lead_by(NODE_ID);
    assert_eq!(consumer.fetch(&node, &[]).included_indexes(), [0]);
    assert!(consumer.fetch(&node, &[]).read.is_empty());
}

#[test]
fn followers_skip_partitions_until_they_change() {
    let mut node = leader();
    let mut follower = Client::with_session(&node, FOLLOWER);
    let mut fetch = |node: &TestNode, wants| {
        let mut read = follower.fetch(node, wants).read;
        read.sort_unstable();
        read
    };

    assert_eq!(fetch(&node, &[]), [2], "the follower is not in this ISR");

    append(&node, 1, 10);
    assert_eq!(fetch(&node, &[]), [1, 2]);
    assert_eq!(fetch(&node, &[]), [1, 2], "the follower lacks the records");

    assert_eq!(fetch(&node, &[(1, 10)]), [1, 2]);
    assert_eq!(fetch(&node, &[]), [1, 2], "the high watermark has advanced");
    assert_eq!(fetch(&node, &[]), [2]);
    assert_eq!(fetch(&node, &[(0, 0)]), [0, 2]);

    node.lead_by(2);
    for _ in 0..2 {
        assert_eq!(fetch(&node, &[]), [0, 2], "errors are repeated");
    }
}

/// The new leadership knows no offsets of the follower, and a change during a wait records none.
#[test]
fn a_follower_confirms_its_offset_to_each_leadership() {
    let mut node = leader();
    let mut follower = Client::with_session(&node, FOLLOWER);
    follower.fetch(&node, &[]);

    let mut waiting = follower.begin(&node, follower.request(&[])).unwrap();
    node.lead_by(2);
    node.lead_by(NODE_ID);
    assert!(waiting.wait_during(&node, || ()));
    follower.respond(waiting);
    assert!(!node.partition(0).is_in_sync_at(2, 0));

    follower.fetch(&node, &[]);
    assert!(node.partition(0).is_in_sync_at(2, 0));
}

#[test]
fn all_partitions_are_read_at_intervals_and_when_the_access_changes() {
    let node = node();
    let mut consumer = Client::with_session(&node, CONSUMER);
    consumer.start.now_ms = IDLE_MAX_MS - 1;
    assert!(consumer.fetch(&node, &[]).read.is_empty());

    let changes: [fn(&mut Client); 4] = [
        |client| client.start.now_ms += 1,
        |client| client.start.acl_version += 1,
        |client| client.start.peer_addr.set_port(2),
        |client| client.reader = Reader::Repair,
    ];
    for change in changes {
        change(&mut consumer);
        assert_eq!(consumer.fetch(&node, &[]).read, [0, 1, 2]);
        assert!(consumer.fetch(&node, &[]).read.is_empty());
    }
}

#[test]
fn an_append_to_an_idle_partition_wakes_the_waiting_fetch() {
    for (node, reader) in [(node(), CONSUMER), (leader(), FOLLOWER)] {
        let mut client = Client::with_session(&node, reader);
        client.fetch(&node, &[]);

        let mut waiting = client.begin(&node, client.request(&[])).unwrap();
        assert!(!waiting.wait_during(&node, || ()));
        assert!(waiting.wait_during(&node, || append(&node, 1, 10)));

        let response = client.respond(waiting);
        assert_eq!(response.included_indexes(), [1]);
        assert_eq!(response.included[0].bytes, batch(10).size_bytes());
    }
}

#[test]
fn partitions_that_return_records_move_to_the_end() {
    let node = node();
    let mut consumer = Client::with_session(&node, CONSUMER);
    consumer.max_bytes = 1;
    for index in [2, 1, 0] {
        append(&node, index, 10);
    }

    // The consumer does not advance, so each partition always has records.
    for expected in [0, 1, 2, 0, 1] {
        let included = consumer.fetch(&node, &[]).included;
        let served = included.iter().find(|entry| entry.bytes > 0);
        assert_eq!(served.unwrap().index, expected);
    }
}

#[test]
fn a_throttled_client_gets_the_changes_later() {
    let node = node();
    let mut consumer = Client::with_session(&node, CONSUMER);
    append(&node, 1, 10);

    let Fetch { session, plan } = consumer.begin(&node, consumer.request(&[(1, 10)])).unwrap();
    let session_id = session.finish_without_results(&consumer.cache, plan);
    assert_eq!(session_id, consumer.session_id);
    assert_eq!(consumer.fetch(&node, &[]).included[0].high_watermark, 10);
}

/// Two consumers send the same requests. The partitions of the second one expire at once, so each
/// of its fetches reads all of them, as in Apache Kafka.
#[test]
fn skipping_idle_partitions_changes_no_response() {
    const PARTITIONS: i32 = 3;
    for seed in 0..20 {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut node = leader();
        let mut clients = [IDLE_MAX_MS, 0].map(|idle_max_ms| {
            let mut client = Client::new(CONSUMER);
            client.start.idle_max_ms = idle_max_ms;
            client.fetch(&node, &[(0, 0), (1, 0), (2, 0)]);
            client
        });

        let mut next_offsets = BTreeMap::new();
        for step in 0..200 {
            change_at_random(&mut node, &mut random, PARTITIONS);

            // Partition 2 is never forgotten, so the sessions do not end.
            let forgotten = (random.u8(..8) == 0).then(|| key(random.i32(0..2)));
            if random.u8(..8) == 0 {
                next_offsets.insert(random.i32(0..PARTITIONS), 0);
            }
            let wants: Vec<Want> = std::mem::take(&mut next_offsets).into_iter().collect();
            let max_bytes = if random.bool() { 1 } else { 1 << 20 };

            let mut fetches = clients.each_mut().map(|client| {
                let mut request = client.request(&wants);
                request.forgotten.extend(forgotten.clone());
                client.max_bytes = max_bytes;
                client.begin(&node, request).unwrap()
            });

            // A wait adds partitions in the order of their changes, so it may have only one.
            let has_records = |fetch: &Fetch| {
                let mut reads = fetch.plan.partitions.iter();
                reads.any(|read| read.result.read.records_bytes() > 0)
            };
            if random.bool() && !has_records(&fetches[0]) {
                change_at_random(&mut node, &mut random, PARTITIONS);
                for fetch in &mut fetches {
                    fetch.wait_during(&node, || ());
                }
            }

            let [skipping, complete] = fetches;
            let mut actual = clients[0].respond(skipping).included;
            let mut expected = clients[1].respond(complete).included;
            actual.sort_by_key(|entry| entry.index);
            expected.sort_by_key(|entry| entry.index);
            assert_eq!(actual, expected, "seed {seed}, step {step}");

            for entry in actual {
                if entry.bytes > 0 || entry.error == ErrorCode::OffsetOutOfRange {
                    let log = node.partition(entry.index).log();
                    next_offsets.insert(entry.index, log.high_watermark());
                }
            }
        }
    }
}

/// Changes at most one partition: its records, its offsets or its leader.
fn change_at_random(node: &mut TestNode, random: &mut fastrand::Rng, partition_count: i32) {
    let index = random.i32(0..partition_count);
    let replica = node.partition(index);
    let log = replica.log();
    if !replica.is_leader() {
        return node.lead_by(NODE_ID);
    }

    match random.u8(..12) {
        0..4 => append(node, index, 1),
        4..7 => {
            let fetch = FollowerFetch {
                replica_id: 2,
                broker_epoch: -1,
                offset: random.i64(log.high_watermark()..=log.log_end_offset()),
                log_start_offset: 0,
            };
            let leader_epoch = replica.leader_epoch();
            let fetched = replica.follower_fetched(&fetch, log.log_end_offset(), leader_epoch);
            fetched.unwrap();
        }
        7 => drop(replica.delete_records_before(log.high_watermark()).unwrap()),
        8 => node.lead_by(2),
        _ => {}
    }
}

#[test]
fn partitions_are_added_changed_and_removed() {
    let node = node();
    let mut consumer = Client::with_session(&node, CONSUMER);

    let mut change = consumer.request(&[(3, 0), (0, 6), (1, 0)]);
    change.forgotten = vec![key(1), key(77)];
    let response = consumer.send(&node, change);
    assert_eq!(response.read, [0, 3]);
    assert_eq!(response.included[0].error, ErrorCode::OffsetOutOfRange);
    assert_eq!(consumer.cache.stats().partitions, 3);

    append(&node, 1, 10);
    let mut leave = consumer.request(&[]);
    leave.forgotten = vec![key(0), key(2), key(3)];
    assert!(consumer.send(&node, leave).read.is_empty());
    assert_eq!(consumer.session_id, NO_SESSION);
    assert_eq!(consumer.cache.stats().sessions, 0);
}

#[test]
fn mismatches_are_errors_that_leave_the_session_alone() {
    let node = node();
    let mut consumer = Client::with_session(&node, CONSUMER);

    type Case = (fn(&mut FetchRequest), ErrorCode);
    let cases: [Case; 4] = [
        (|it| it.session_id += 1, ErrorCode::FetchSessionIdNotFound),
        (|it| it.session_id = -4, ErrorCode::FetchSessionIdNotFound),
        (
            |it| it.session_epoch += 1,
            ErrorCode::InvalidFetchSessionEpoch,
        ),
        (
            |it| it.uses_topic_ids = false,
            ErrorCode::FetchSessionTopicIdError,
        ),
    ];
    for (change, error) in cases {
        let mut request = consumer.request(&[]);
        change(&mut request);
        assert_eq!(consumer.begin(&node, request).err(), Some(error));
        consumer.fetch(&node, &[]);
    }
}

#[test]
fn a_session_has_one_fetch_at_a_time() {
    let node = node();
    let mut consumer = Client::with_session(&node, CONSUMER);
    let request = consumer.request(&[]);
    let waiting = consumer.begin(&node, request.clone()).unwrap();

    let duplicate = consumer.begin(&node, request).err();
    assert_eq!(duplicate, Some(ErrorCode::InvalidFetchSessionEpoch));
    let next = consumer.begin(&node, consumer.request(&[])).err();
    assert_eq!(next, Some(ErrorCode::FetchSessionIdNotFound));

    consumer.respond(waiting);
    assert_eq!(consumer.cache.stats().sessions, 0);
}

#[test]
fn a_full_fetch_closes_the_session_it_names() {
    let node = node();
    let mut consumer = Client::with_session(&node, CONSUMER);

    consumer.epoch = -1;
    assert_eq!(consumer.fetch(&node, &[(0, 0), (0, 0)]).read, [0]);
    assert_eq!(consumer.session_id, NO_SESSION);
    assert_eq!(consumer.cache.stats().sessions, 0);
}

#[test]
fn epochs_wrap_around_without_reserved_values() {
    assert_eq!(next_epoch(i32::MAX), 1);
    assert_eq!(next_epoch(1), 2);
}

#[test]
fn a_full_cache_prefers_the_old_the_large_and_the_followers() {
    const LATER: i64 = 120_001;
    let node = node();
    let mut consumer = Client::new(CONSUMER);
    // The only slot is in one of eight shards, so only every eighth new session can use it.
    consumer.cache = FetchSessionCache::new(1);

    consumer.fetch(&node, &[(0, 0), (1, 0), (2, 0)]);
    assert_ne!(consumer.session_id, NO_SESSION);
    let creates = |cache: &FetchSessionCache, is_privileged, partition_count, now_ms| {
        let new = NewSession {
            uses_topic_ids: true,
            is_privileged,
            partition_count,
        };
        (0..8).any(|_| cache.reserve(new, now_ms).is_some())
    };
    assert!(
        !creates(&consumer.cache, false, 9, 1),
        "a young session is not replaced by one of the same kind"
    );

    consumer.start.now_ms = LATER;
    consumer.fetch(&node, &[]);
    let cache = &consumer.cache;
    assert!(
        !creates(cache, false, 2, LATER),
        "a smaller session replaces none"
    );
    assert!(
        creates(cache, false, 4, LATER),
        "a larger session replaces an old one"
    );
    assert!(
        creates(cache, true, 1, LATER + 1),
        "a follower replaces any consumer"
    );

    assert!(!creates(cache, false, 50, LATER + 2));
    assert!(
        creates(cache, false, 1, LATER + 2 + LATER),
        "an unused session is evicted first"
    );
    assert_eq!(cache.stats().sessions, 1);
}

#[test]
fn a_session_keeps_nothing_of_its_requests() {
    let node = node();
    let frame = Bytes::from(b"a topic, and megabytes of something else".to_vec());
    let mut consumer = Client::new(CONSUMER);

    for wants in [[(0, 0), (1, 0)], [(1, 0), (2, 0)]] {
        let mut request = consumer.request(&wants);
        request.uses_topic_ids = false;
        for partition in &mut request.partitions {
            partition.key.topic = TopicKey::Name(StrBytes::from_utf8(frame.slice(..7)).unwrap());
        }
        consumer.send(&node, request);
    }

    assert!(consumer.cache.stats().partitions == 3 && frame.is_unique());
}

#[test]
fn a_waiting_fetch_keeps_nothing_of_its_request() {
    let node = node();
    let frame = Bytes::from(b"a topic, and megabytes of something else".to_vec());
    let mut consumer = Client::new(CONSUMER);

    let mut request = consumer.request(&[(0, 0)]);
    request.partitions[0].key.topic =
        TopicKey::Name(StrBytes::from_utf8(frame.slice(..7)).unwrap());
    let mut fetch = consumer.begin(&node, request).unwrap();

    fetch.plan.release_request();
    assert!(frame.is_unique());
}

#[test]
fn a_stored_session_does_not_keep_the_task_of_its_connection() {
    struct Task;
    #[expect(clippy::manual_noop_waker, reason = "the test counts its references")]
    impl Wake for Task {
        fn wake(self: Arc<Self>) {}
    }

    let node = node();
    let mut consumer = Client::with_session(&node, CONSUMER);
    let mut fetch = consumer.begin(&node, consumer.request(&[])).unwrap();

    let task = Arc::new(Task);
    let waker = Waker::from(task.clone());
    let mut context = Context::from_waker(&waker);
    let removal = fetch.session.removed().boxed().poll_unpin(&mut context);
    assert!(removal.is_pending());
    drop(waker);

    consumer.respond(fetch);
    assert_eq!(Arc::strong_count(&task), 1);
}

#[test]
fn the_partitions_of_all_sessions_are_limited() {
    const MANY: i32 = 40_000;
    let node = node();
    let wants = |first| -> Vec<Want> { (first..first + MANY).map(|index| (index, 0)).collect() };
    let new = NewSession {
        uses_topic_ids: true,
        is_privileged: false,
        partition_count: MANY as usize,
    };

    // A session keeps the memory of the partitions that it has forgotten.
    let mut consumer = Client::new(CONSUMER);
    consumer.fetch(&node, &wants(0));
    let mut shrink = consumer.request(&[]);
    shrink.forgotten = (1..MANY).map(key).collect();
    consumer.send(&node, shrink);

    // Each of the eight shards has room for one such session.
    let reserved = (0..20).filter(|_| consumer.cache.reserve(new, 0).is_some());
    assert_eq!(reserved.count(), 7);

    // A session that grows beyond the limit is removed, and its client must create a new one.
    consumer.fetch(&node, &wants(MANY));
    assert_eq!(consumer.cache.stats().sessions, 8);
    let too_large = consumer.begin(&node, consumer.request(&wants(2 * MANY)));
    assert_eq!(too_large.err(), Some(ErrorCode::FetchSessionIdNotFound));
    assert_eq!(consumer.cache.stats().sessions, 7);
}
