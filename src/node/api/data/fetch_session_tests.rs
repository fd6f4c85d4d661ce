//! Tests of fetch sessions. Each step is a request and the resulting session response.

use bytes::Bytes;
use futures::FutureExt;
use ottla_base::{FileSlice, Uuid};
use ottla_replica::test_node::{NODE_ID, TOPIC_ID, TestNode, batch, partition};
use ottla_replica::{Acks, ReadRequest};
use ottla_storage::{AppendOrigin, Blocking, ReadBound, ReadOptions, ReadResult};

use super::super::fetch_read::{ReadPlan, Reader};
use super::*;

fn key(index: i32) -> PartitionKey {
    PartitionKey {
        topic: TopicKey::Id(Uuid::from_u128(1)),
        index,
    }
}

fn request(session_id: i32, session_epoch: i32, partitions: &[(i32, i64)]) -> FetchRequest {
    let partitions = partitions.iter();
    FetchRequest {
        session_id,
        session_epoch,
        uses_topic_ids: true,
        partitions: partitions
            .map(|(index, offset)| FetchPartition::new(key(*index), *offset, 1 << 20))
            .collect(),
        ..FetchRequest::default()
    }
}

fn result(high_watermark: i64, has_records: bool) -> PartitionResult {
    PartitionResult::new(ReadResult {
        high_watermark,
        log_start_offset: 0,
        slice: has_records.then(|| FileSlice {
            file: Arc::new(tempfile::tempfile().unwrap()),
            position: 0,
            len: 1,
        }),
        ..ReadResult::empty()
    })
}

fn fetched(context: &FetchContext) -> Vec<(i32, i64)> {
    let partitions = context.partitions.iter();
    partitions
        .map(|partition| (partition.key.index, partition.fetch_offset))
        .collect()
}

/// Returns the session response, and for each partition whether the response includes it.
fn respond(
    context: &FetchContext,
    cache: &FetchSessionCache,
    results: &[PartitionResult],
    now_ms: i64,
) -> (SessionResponse, Vec<bool>) {
    let mut results = results.to_vec();
    let response = context.respond(cache, &mut results, now_ms);
    (
        response,
        results.iter().map(|result| !result.is_unchanged).collect(),
    )
}

/// Creates a session with partitions 0 and 1, both with high watermark 5 and without records.
fn opened(cache: &FetchSessionCache) -> i32 {
    let context = open(cache, request(0, 0, &[(0, 5), (1, 5)]), 0).unwrap();
    let (response, included) = respond(&context, cache, &[result(5, false), result(5, false)], 0);
    assert_eq!(included, [true, true]);
    assert_ne!(response.session_id, NO_SESSION);
    response.session_id
}

#[test]
fn incremental_fetches_return_only_changes() {
    let cache = FetchSessionCache::new(1000);
    let id = opened(&cache);
    // For each request: the partition data, and whether the response includes each partition.
    let mut failed = result(-1, false);
    failed.error = ErrorCode::NotLeaderOrFollower;
    let mut trimmed = result(7, false);
    trimmed.read.log_start_offset = 3;
    let steps: &[([PartitionResult; 2], [bool; 2])] = &[
        ([result(5, false), result(5, false)], [false, false]),
        ([result(6, false), result(5, false)], [true, false]),
        ([result(6, true), result(5, false)], [true, false]),
        // The partition with records moved to the end, so the order is now 1, 0.
        ([result(5, false), failed], [false, true]),
        ([result(5, false), result(6, false)], [false, true]),
        ([trimmed, result(6, false)], [true, false]),
    ];
    for (epoch, (results, expected)) in (1..).zip(steps) {
        let context = open(&cache, request(id, epoch, &[]), 0).unwrap();
        let (response, included) = respond(&context, &cache, results, 0);
        assert_eq!((response.error, response.session_id), (ErrorCode::None, id));
        assert_eq!(included, expected, "epoch {epoch}");
    }
}

#[test]
fn partitions_are_added_changed_and_removed() {
    let cache = FetchSessionCache::new(1000);
    let id = opened(&cache);
    let mut change = request(id, 1, &[(2, 9), (0, 6)]);
    change.forgotten = vec![key(1), key(77)];
    let context = open(&cache, change, 0).unwrap();
    assert_eq!(fetched(&context), [(0, 6), (2, 9)]);

    let mut leave = request(id, 2, &[]);
    leave.forgotten = vec![key(0), key(2)];
    assert!(open(&cache, leave, 0).unwrap().partitions.is_empty());
    assert_eq!(cache.stats().sessions, 0);
}

#[test]
fn many_changes_in_one_request_keep_the_order() {
    let cache = FetchSessionCache::new(1000);
    let id = opened(&cache);
    let changes: Vec<_> = (0..SEARCHED_MAX as i32 + 4)
        .rev()
        .map(|index| (index, 9))
        .collect();
    let context = open(&cache, request(id, 1, &changes), 0).unwrap();
    let (added, known) = changes.split_at(changes.len() - 2);
    let expected: Vec<_> = known.iter().rev().chain(added).copied().collect();
    assert_eq!(fetched(&context), expected);
}

#[test]
fn a_fetch_without_changes_does_not_copy_the_partitions() {
    let cache = FetchSessionCache::new(1000);
    let id = opened(&cache);
    let first = open(&cache, request(id, 1, &[]), 0).unwrap();
    respond(&first, &cache, &[result(6, false), result(5, false)], 0);
    let second = open(&cache, request(id, 2, &[]), 0).unwrap();
    assert!(Arc::ptr_eq(&first.partitions, &second.partitions));
}

#[test]
fn mismatches_are_errors_that_leave_the_session_alone() {
    let cache = FetchSessionCache::new(1000);
    let id = opened(&cache);
    let error = |request| open(&cache, request, 0).err();
    assert_eq!(
        error(request(id + 1, 1, &[])),
        Some(ErrorCode::FetchSessionIdNotFound)
    );
    assert_eq!(
        error(request(-4, 1, &[])),
        Some(ErrorCode::FetchSessionIdNotFound)
    );
    assert_eq!(
        error(request(id, 2, &[])),
        Some(ErrorCode::InvalidFetchSessionEpoch)
    );
    let by_name = FetchRequest {
        uses_topic_ids: false,
        ..request(id, 1, &[])
    };
    assert_eq!(error(by_name), Some(ErrorCode::FetchSessionTopicIdError));
    assert!(error(request(id, 1, &[])).is_none());
}

#[test]
fn a_duplicate_request_gets_an_error() {
    let cache = FetchSessionCache::new(1000);
    let id = opened(&cache);
    let slow = open(&cache, request(id, 1, &[]), 0).unwrap();
    let _next = open(&cache, request(id, 2, &[]), 0).unwrap();
    let (response, included) = respond(&slow, &cache, &[result(9, true), result(9, true)], 0);
    assert_eq!(response.error, ErrorCode::InvalidFetchSessionEpoch);
    assert!(included.is_empty());
}

#[test]
fn a_full_fetch_closes_the_session_it_names() {
    let cache = FetchSessionCache::new(1000);
    let id = opened(&cache);
    let closed = open(&cache, request(id, FINAL_EPOCH, &[(0, 5), (0, 6)]), 0).unwrap();
    assert_eq!(fetched(&closed), [(0, 6)]);
    let (response, _) = respond(&closed, &cache, &[result(5, false)], 0);
    assert_eq!(response.session_id, NO_SESSION);
    assert_eq!(cache.stats().sessions, 0);
}

#[test]
fn epochs_wrap_around_without_reserved_values() {
    assert_eq!(next_epoch(i32::MAX), 1);
    assert_eq!(next_epoch(1), 2);
}

#[test]
fn a_full_cache_prefers_the_old_the_large_and_the_followers() {
    const LATER: i64 = 120_001;
    // The only slot is in one of eight shards, so only every eighth new session can use it.
    let cache = FetchSessionCache::new(1);
    let create = |is_follower, partitions: i64, now_ms| {
        let wants: Vec<_> = (0..partitions as i32).map(|partition| (partition, 0)).collect();
        let results = vec![result(0, false); wants.len()];
        let mut id = NO_SESSION;
        for _ in 0..8 {
            let full = FetchRequest {
                replica_id: if is_follower { 1 } else { -1 },
                ..request(0, 0, &wants)
            };
            let context = open(&cache, full, now_ms).unwrap();
            id = id.max(respond(&context, &cache, &results, now_ms).0.session_id);
        }
        id
    };
    let first = create(false, 3, 0);
    assert_ne!(first, NO_SESSION);
    assert_eq!(
        create(false, 9, 1),
        NO_SESSION,
        "the young are not driven out by their like"
    );
    let use_it = open(&cache, request(first, 1, &[]), LATER).unwrap();
    assert_eq!(fetched(&use_it).len(), 3);
    assert_eq!(create(false, 2, LATER), NO_SESSION, "nor by the smaller");
    let second = create(false, 4, LATER);
    assert_ne!(second, NO_SESSION, "but the larger take their place");
    let follower = create(true, 1, LATER + 1);
    assert_ne!(follower, NO_SESSION, "and a follower that of any consumer");
    assert_eq!(create(false, 50, LATER + 2), NO_SESSION);
    assert_ne!(
        create(false, 1, LATER + 2 + LATER),
        NO_SESSION,
        "who is not used at all goes first"
    );
    assert_eq!(cache.stats().sessions, 1);
}

#[test]
fn a_session_keeps_nothing_of_its_requests() {
    let frame = Bytes::from(b"a topic, and megabytes of something else".to_vec());
    let named = |id, epoch, index| {
        let name = StrBytes::from_utf8(frame.slice(..7)).unwrap();
        let topic = TopicKey::Name(name);
        FetchRequest {
            uses_topic_ids: false,
            partitions: vec![FetchPartition::new(PartitionKey { topic, index }, 0, 1 << 20)],
            ..request(id, epoch, &[])
        }
    };
    let cache = FetchSessionCache::new(8);
    let opened = open(&cache, named(0, 0, 0), 0).unwrap();
    let id = respond(&opened, &cache, &[result(0, false)], 0).0.session_id;
    let added = open(&cache, named(id, 1, 1), 0).unwrap();
    assert_eq!(fetched(&added).len(), 2);
    drop((opened, added));
    assert!(cache.stats().sessions == 1 && frame.is_unique());
}

#[test]
fn the_partitions_of_all_sessions_are_limited() {
    const MANY: i32 = 40_000;
    let cache = FetchSessionCache::new(1000);
    let wants: Vec<_> = (0..MANY).map(|partition| (partition, 0)).collect();
    let results = vec![result(0, false); wants.len()];
    let ids = (0..20).map(|_| {
        let context = open(&cache, request(0, 0, &wants), 0).unwrap();
        respond(&context, &cache, &results, 0).0.session_id
    });
    let ids: Vec<i32> = ids.filter(|id| *id != NO_SESSION).collect();
    assert!((1..=10).contains(&ids.len()), "{}", ids.len());
    // If a session grows beyond the partition limit, it is removed, and its client must create a new one.
    let more: Vec<_> = (MANY..2 * MANY).map(|partition| (partition, 0)).collect();
    open(&cache, request(ids[0], 1, &more), 0).unwrap();
    assert_eq!(cache.stats().sessions, ids.len() - 1);
    // The removed session has freed a slot for a new one.
    assert_ne!(opened(&cache), NO_SESSION);
}

/// A leader with three empty partitions, and the session of follower 2, which is in the ISR of the first two.
struct Follower {
    node: TestNode,
    cache: FetchSessionCache,
    session_id: i32,
    epoch: i32,
    now_ms: i64,
}

impl Follower {
    const IDLE_MAX_MS: i64 = 3000;

    fn new() -> Self {
        let mut node = TestNode::new(1);
        let replicated = |isr: &[i32]| partition(&[NODE_ID, 2], isr);
        let in_sync = replicated(&[NODE_ID, 2]);
        node.create_topic(
            "t",
            TOPIC_ID,
            vec![in_sync.clone(), in_sync, replicated(&[NODE_ID])],
        );
        let mut follower = Self {
            node,
            cache: FetchSessionCache::new(1000),
            session_id: NO_SESSION,
            epoch: INITIAL_EPOCH,
            now_ms: 0,
        };
        assert_eq!(follower.fetch(&[(0, 0), (1, 0), (2, 0)]), [0, 1, 2]);
        assert_eq!(follower.fetch(&[]), [0, 1, 2]);
        follower
    }

    /// Fetches with these changed offsets. Returns the partitions that are read.
    fn fetch(&mut self, offsets: &[(i32, i64)]) -> Vec<i32> {
        let context = self.open(offsets);
        self.respond(&context)
    }

    fn open(&mut self, offsets: &[(i32, i64)]) -> FetchContext {
        let mut request = request(self.session_id, self.epoch, offsets);
        for partition in &mut request.partitions {
            partition.key.topic = TopicKey::Id(TOPIC_ID);
            partition.current_leader_epoch = self.node.partition(partition.key.index).leader_epoch();
        }
        self.epoch += 1;
        open(&self.cache, request, self.now_ms).unwrap()
    }

    fn respond(&mut self, context: &FetchContext) -> Vec<i32> {
        let mut indexes: Vec<_> = fetched(context).into_iter().map(|(index, _)| index).collect();
        let plan = ReadPlan {
            partitions: context.partitions.clone(),
            replicas: indexes
                .iter()
                .map(|index| Ok(self.node.partition(*index)))
                .collect(),
            reader: Reader::Follower {
                replica_id: 2,
                broker_epoch: -1,
            },
            bound: ReadBound::LogEnd,
            leader_only: true,
            max_bytes: 1 << 20,
        };
        let mut read = plan.read(None, Blocking::Allowed);
        plan.record_follower_progress(&mut read, 0..indexes.len());
        let mut results = read.partitions;
        self.session_id = context.respond(&self.cache, &mut results, self.now_ms).session_id;
        context.exclude_idle(FollowerResponse {
            replica_id: 2,
            replicas: &plan.replicas,
            results: &results,
            expiry_ms: self.now_ms + Self::IDLE_MAX_MS,
        });
        indexes.sort_unstable();
        indexes
    }

    fn append(&self, index: i32) {
        let partition = self.node.partition(index);
        let appended = partition.append_blocking(batch(10), AppendOrigin::Client, Acks::All, 0);
        appended.unwrap();
    }
}

#[test]
fn followers_skip_partitions_until_they_change() {
    let mut follower = Follower::new();
    assert_eq!(follower.fetch(&[]), [2], "the follower is not in this ISR");
    follower.append(1);
    assert_eq!(follower.fetch(&[]), [1, 2]);
    assert_eq!(follower.fetch(&[]), [1, 2], "the follower lacks the records");
    assert_eq!(follower.fetch(&[(1, 10)]), [1, 2]);
    assert_eq!(
        follower.fetch(&[]),
        [1, 2],
        "the previous fetch raised the high watermark"
    );
    assert_eq!(follower.fetch(&[]), [2]);
    assert_eq!(follower.fetch(&[(0, 0)]), [0, 2]);
    follower.node.lead_by(2);
    for _ in 0..2 {
        assert_eq!(follower.fetch(&[]), [0, 2], "errors are repeated");
    }
}

#[test]
fn idle_partitions_are_read_at_intervals() {
    let mut follower = Follower::new();
    follower.now_ms = Follower::IDLE_MAX_MS - 1;
    assert_eq!(follower.fetch(&[]), [2]);
    follower.now_ms += 1;
    assert_eq!(follower.fetch(&[]), [0, 1, 2]);
    assert_eq!(follower.fetch(&[]), [2]);
}

#[test]
fn an_append_to_an_idle_partition_wakes_the_waiting_fetch() {
    let mut follower = Follower::new();
    let (context, reader) = (follower.open(&[]), WaitingReader::new(ReadBound::LogEnd));
    context.set_waiting_reader(&reader);
    assert!(context.with_changed().is_none());
    follower.append(0);
    let new_batch = reader.woken().now_or_never().flatten().unwrap();
    assert_eq!(new_batch.partition.partition, 0);
    assert_eq!(follower.respond(&context.with_changed().unwrap()), [0, 2]);
}

#[test]
fn a_partition_that_changes_after_its_read_is_not_idle() {
    let follower = Follower::new();
    let partition = follower.node.partition(0);
    let read = || partition.read(&ReadRequest::new(ReadOptions::new(0, 0, ReadBound::LogEnd)));
    let watch = |result| partition.watch_for_follower(&Arc::default(), 2, partition.leader_epoch(), &result);
    let outdated = read().unwrap();
    follower.append(0);
    assert!(watch(outdated).is_none());
    assert!(watch(read().unwrap()).is_some());
}
