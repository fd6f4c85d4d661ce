//! Tests of the loop with the group state machine on an in-memory log: uncommitted records,
//! failures, blocked commands, and loading.

mod standstill;
mod transactions;

use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use ottla_base::{ErrorCode, ManualClock, Uuid};
use ottla_coordinator::command::*;
use ottla_coordinator::{Command, GroupConfig, GroupShard, Response};
use ottla_storage::AppendOrigin;
use ottla_storage::batch::{AnyBatch, Codec, ValidBatch, records};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::partition_log::CoordinatorLogError;
use super::{CoordinatorLog, LatestTask, LoopOptions, ShardHandle};

/// A log whose high watermark is moved by the test.
#[derive(Clone, Default)]
struct MemoryLog(Arc<Mutex<Inner>>);

#[derive(Default)]
struct Inner {
    batches: Vec<Bytes>,
    end_offset: i64,
    committed: i64,
    /// Stops `committed` from following `end_offset`.
    is_lagging: bool,
    /// Another node has become leader.
    has_resigned: bool,
    has_restored_records: bool,
    /// The error that every append returns.
    failure: Option<ErrorCode>,
    /// The error that only the next append returns.
    next_failure: Option<ErrorCode>,
    /// Delays appends, like a slow disk.
    appends_are_held: bool,
    /// Blocks reads, and with them the load of a shard.
    reads_are_held: bool,
    /// Error numbers of the next reads, last first. `None` lets a read succeed.
    read_errors: Vec<Option<i32>>,
    waiters: Vec<Arc<Notify>>,
}

impl MemoryLog {
    /// Changes the state, commits all records unless the log is lagging, and wakes the waiters.
    fn set(&self, change: impl FnOnce(&mut Inner)) {
        let mut inner = self.0.lock();
        change(&mut inner);
        if !inner.is_lagging {
            inner.committed = inner.end_offset;
        }
        inner.waiters.iter().for_each(|waiter| waiter.notify_one());
    }

    fn batch_sizes(&self) -> Vec<usize> {
        self.0
            .lock()
            .batches
            .iter()
            .map(|batch| records(batch, 1 << 20).unwrap().count())
            .collect()
    }
}

impl CoordinatorLog for MemoryLog {
    type Watch = ();

    async fn append(&self, mut batch: ValidBatch, _: AppendOrigin) -> Result<i64, ErrorCode> {
        while self.0.lock().appends_are_held {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }

        let first_offset = self.0.lock().end_offset;
        let next_failure = self.0.lock().next_failure.take();
        if let Some(error) = next_failure.or(self.0.lock().failure) {
            return Err(error);
        }

        batch.assign_offsets(first_offset, 0);
        let mut bytes = BytesMut::from(&batch.header_bytes()[..]);
        bytes.extend_from_slice(&batch.body);
        self.set(|inner| {
            inner.end_offset += i64::from(batch.header.record_count);
            inner.batches.push(bytes.freeze());
        });

        Ok(first_offset)
    }

    fn committed_end(&self) -> Result<i64, ErrorCode> {
        let inner = self.0.lock();
        if inner.has_resigned {
            Err(ErrorCode::NotLeaderOrFollower)
        } else {
            Ok(inner.committed)
        }
    }

    fn batch_bytes_max(&self) -> usize {
        1000
    }

    fn watch(&self, waiter: &Arc<Notify>) {
        self.0.lock().waiters.push(waiter.clone());
    }

    fn start_offset(&self) -> i64 {
        0
    }

    fn end_offset(&self) -> i64 {
        self.0.lock().end_offset
    }

    fn has_restored_records(&self) -> bool {
        self.0.lock().has_restored_records
    }

    /// Returns one batch and the beginning of the next.
    fn read(
        &self,
        offset: i64,
        _max_bytes: usize,
        into: &mut Vec<u8>,
    ) -> Result<(), CoordinatorLogError> {
        while self.0.lock().reads_are_held {
            std::thread::sleep(Duration::from_millis(1));
        }

        let mut inner = self.0.lock();
        if let Some(errno) = inner.read_errors.pop().flatten() {
            return Err(std::io::Error::from_raw_os_error(errno).into());
        }

        let reaches_offset =
            |batch: &&Bytes| AnyBatch::parse(batch).unwrap().last_offset() >= offset;
        let mut batches = inner.batches.iter().filter(reaches_offset);
        into.clear();
        into.extend_from_slice(batches.next().unwrap());
        if let Some(next) = batches.next() {
            into.extend_from_slice(&next[..next.len() - 1]);
        }
        Ok(())
    }
}

type Shard = ShardHandle<GroupShard>;

fn open(log: &MemoryLog) -> Shard {
    open_after(log, &LatestTask::default())
}

fn open_after(log: &MemoryLog, latest_task: &LatestTask) -> Shard {
    let config = GroupConfig {
        initial_rebalance_delay_ms: 100,
        ..GroupConfig::default()
    };
    let options = LoopOptions {
        name: "test".into(),
        clock: Arc::new(ManualClock::at(1_000)),
        codec: Codec::None,
        commit_timeout: Duration::from_secs(5),
        load_buffer_bytes: 1 << 20,
    };

    let new_machine = move || GroupShard::new(Arc::new(config.clone()));
    ShardHandle::open(
        new_machine,
        log.clone(),
        latest_task,
        options,
        &tokio::runtime::Handle::current(),
        || {},
    )
}

async fn loaded(log: &MemoryLog) -> Shard {
    let shard = open(log);
    while shard.is_loading() {
        tokio::task::yield_now().await;
    }
    shard
}

fn commit(group: &str, offset: i64, metadata: &str) -> Command {
    let partition = CommitPartition {
        partition: 0,
        offset,
        leader_epoch: -1,
        metadata: Some(metadata.to_owned()),
    };
    Command::CommitOffsets(CommitOffsets {
        group_id: group.to_owned(),
        member_id: String::new(),
        group_instance_id: None,
        generation_id: -1,
        supports_epoch_errors: true,
        retention_ms: -1,
        is_transactional: false,
        topics: vec![CommitTopic {
            topic_id: Uuid::nil(),
            name: "t".to_owned(),
            partitions: vec![partition],
        }],
    })
}

fn fetch(group: &str) -> Command {
    Command::FetchOffsets(FetchOffsets {
        group_id: group.to_owned(),
        topics: None,
        require_stable: false,
        member_id: None,
        member_epoch: -1,
    })
}

fn offset_in(response: &Response) -> Option<i64> {
    match response {
        Response::FetchedOffsets(topics) => Some(topics.first()?.partitions.first()?.offset),
        other => panic!("{other:?}"),
    }
}

fn is_committed(response: &Response) -> bool {
    matches!(response, Response::Offsets(topics) if topics[0].partitions == [(0, ErrorCode::None)])
}

fn join(member_id: &str) -> Command {
    Command::Join(join_group("g", member_id))
}

pub(super) fn join_group(group_id: &str, member_id: &str) -> JoinGroup {
    JoinGroup {
        group_id: group_id.to_owned(),
        member_id: member_id.to_owned(),
        group_instance_id: None,
        client_id: "c".to_owned(),
        client_host: "/127.0.0.1".to_owned(),
        protocol_type: "consumer".to_owned(),
        protocols: vec![Protocol {
            name: "range".to_owned(),
            metadata: Bytes::new(),
        }],
        session_timeout_ms: 10_000,
        rebalance_timeout_ms: 10_000,
        reason: None,
        requires_known_member_id: false,
        supports_skipping_assignment: true,
        fresh_id: Uuid::from_u128(1),
    }
}

#[tokio::test(start_paused = true)]
async fn a_response_waits_until_its_record_is_committed() {
    let log = MemoryLog::default();
    let shard = loaded(&log).await;

    log.set(|inner| inner.is_lagging = true);
    let mut response = Box::pin(shard.submit(commit("g", 5, "")));
    let waited = tokio::time::timeout(Duration::from_secs(1), &mut response).await;
    assert!(waited.is_err());
    assert_eq!(offset_in(&shard.submit(fetch("g")).await), None);

    log.set(|inner| inner.is_lagging = false);
    assert!(is_committed(&response.await));
    assert_eq!(offset_in(&shard.submit(fetch("g")).await), Some(5));
}

#[tokio::test(start_paused = true)]
async fn a_closed_shard_does_not_trust_the_high_watermark() {
    let log = MemoryLog::default();
    let shard = loaded(&log).await;

    log.set(|inner| inner.is_lagging = true);
    let mut response = Box::pin(shard.submit(commit("g", 5, "")));
    let waited = tokio::time::timeout(Duration::from_secs(1), &mut response).await;
    assert!(waited.is_err());

    shard.close();
    log.set(|inner| inner.is_lagging = false);
    assert!(!is_committed(&response.await));
}

#[tokio::test(start_paused = true)]
async fn a_closed_shard_does_not_append() {
    let log = MemoryLog::default();
    let shard = loaded(&log).await;
    assert!(is_committed(&shard.submit(commit("g", 1, "")).await));

    let queued = shard.submit(commit("g", 2, ""));
    shard.close();
    assert_eq!(queued.await, Response::Failed(ErrorCode::NotCoordinator));
    assert_eq!(log.batch_sizes(), [1]);
}

#[tokio::test(start_paused = true)]
async fn a_load_includes_the_append_in_flight_of_the_previous_shard() {
    // Without earlier commits, the log is still empty when the next shard opens.
    for earlier_commits in [0, 1] {
        let log = MemoryLog::default();
        let latest_task = LatestTask::default();
        let previous = open_after(&log, &latest_task);
        for offset in 0..earlier_commits {
            let response = previous.submit(commit("g", offset, "")).await;
            assert!(is_committed(&response));
        }

        log.set(|inner| inner.appends_are_held = true);
        let in_flight = previous.submit(commit("g", 5, ""));
        tokio::time::sleep(Duration::from_millis(10)).await;
        previous.close();

        let next = open_after(&log, &latest_task);
        tokio::time::sleep(Duration::from_millis(10)).await;
        log.set(|inner| inner.appends_are_held = false);
        assert_eq!(in_flight.await, Response::Failed(ErrorCode::NotCoordinator));

        let fetched = next.submit_after_load(fetch("g")).await;
        assert_eq!(offset_in(&fetched), Some(5));
    }
}

#[tokio::test(start_paused = true)]
async fn commands_that_wait_together_are_one_batch() {
    let log = MemoryLog::default();
    let shard = loaded(&log).await;

    let responses: Vec<_> = (0..10)
        .map(|i| shard.submit(commit(&format!("g{i}"), i, "")))
        .collect();
    for response in responses {
        assert!(is_committed(&response.await));
    }

    assert_eq!(log.batch_sizes(), [10]);
}

#[tokio::test(start_paused = true)]
async fn queued_requests_are_processed_before_timers() {
    let log = MemoryLog::default();
    let shard = loaded(&log).await;

    let first = shard.submit(commit("g", 1, ""));
    let second = tokio::spawn(async move { shard.submit(commit("h", 2, "")).await });
    assert!(is_committed(&first.await) && is_committed(&second.await.unwrap()));
    assert_eq!(log.batch_sizes(), [2]);
}

#[tokio::test(start_paused = true)]
async fn a_batch_is_never_larger_than_the_topic_allows() {
    let log = MemoryLog::default();
    let shard = loaded(&log).await;

    // Two of these records fit into the log's limit of 1000 bytes per batch.
    let responses: Vec<_> = (0..4)
        .map(|i| shard.submit(commit("g", i, &"m".repeat(400))))
        .collect();
    for response in responses {
        assert!(is_committed(&response.await));
    }
    assert_eq!(log.batch_sizes(), [2, 2]);

    let too_large = shard.submit(commit("g", 9, &"m".repeat(1000))).await;
    assert_eq!(too_large, Response::Failed(ErrorCode::UnknownServerError));
    assert_eq!(offset_in(&shard.submit(fetch("g")).await), Some(3));
}

#[tokio::test(start_paused = true)]
async fn tombstones_are_split_into_batches() {
    let log = MemoryLog::default();
    let shard = loaded(&log).await;
    for i in 0..40 {
        let response = shard.submit(commit(&format!("group-{i}"), i, "")).await;
        assert!(is_committed(&response));
    }

    let deleted = shard
        .submit(Command::TopicsDeleted(vec![(Uuid::nil(), "t".to_owned())]))
        .await;
    assert_eq!(deleted, Response::Done);
    assert!(log.batch_sizes()[40..].len() > 1);
    assert_eq!(offset_in(&shard.submit(fetch("group-0")).await), None);
    assert_eq!(offset_in(&shard.submit(fetch("group-39")).await), None);
}

#[tokio::test(start_paused = true)]
async fn a_split_write_fails_with_its_first_batch() {
    let log = MemoryLog::default();
    let shard = loaded(&log).await;
    for i in 0..40 {
        shard.submit(commit(&format!("group-{i}"), i, "")).await;
    }

    log.set(|inner| inner.next_failure = Some(ErrorCode::NotEnoughReplicas));
    let deleted = shard
        .submit(Command::TopicsDeleted(vec![(Uuid::nil(), "t".to_owned())]))
        .await;
    assert_eq!(
        deleted,
        Response::Failed(ErrorCode::CoordinatorNotAvailable)
    );
    assert_eq!(log.batch_sizes().len(), 40);
}

#[tokio::test(start_paused = true)]
async fn a_shard_serves_nothing_after_a_repair_has_restored_records() {
    let log = MemoryLog::default();
    let shard = loaded(&log).await;
    assert!(is_committed(&shard.submit(commit("g", 1, "")).await));

    log.set(|inner| inner.has_restored_records = true);
    let response = shard.submit(fetch("g")).await;
    assert_eq!(response, Response::Failed(ErrorCode::NotCoordinator));
    assert!(shard.needs_reload());
}

#[tokio::test(start_paused = true)]
async fn failed_appends_return_kafkas_error_and_change_nothing() {
    let log = MemoryLog::default();
    let shard = loaded(&log).await;
    assert!(is_committed(&shard.submit(commit("g", 1, "")).await));

    for (failure, expected) in [
        (
            ErrorCode::NotEnoughReplicas,
            ErrorCode::CoordinatorNotAvailable,
        ),
        (ErrorCode::KafkaStorageError, ErrorCode::NotCoordinator),
        (ErrorCode::NotLeaderOrFollower, ErrorCode::NotCoordinator),
        (ErrorCode::RecordListTooLarge, ErrorCode::UnknownServerError),
    ] {
        log.set(|inner| inner.failure = Some(failure));
        assert_eq!(
            shard.submit(commit("g", 2, "")).await,
            Response::Failed(expected)
        );
    }

    log.set(|inner| inner.failure = None);
    assert_eq!(offset_in(&shard.submit(fetch("g")).await), Some(1));
}

#[tokio::test(start_paused = true)]
async fn commit_timeouts_keep_the_record() {
    let log = MemoryLog::default();
    let shard = loaded(&log).await;

    log.set(|inner| inner.is_lagging = true);
    let late = shard.submit(commit("g", 5, "")).await;
    assert_eq!(late, Response::Failed(ErrorCode::CoordinatorNotAvailable));

    log.set(|inner| inner.is_lagging = false);
    tokio::time::sleep(Duration::from_millis(1)).await;
    assert_eq!(offset_in(&shard.submit(fetch("g")).await), Some(5));
}

#[tokio::test(start_paused = true)]
async fn deletions_are_exclusive() {
    let log = MemoryLog::default();
    let shard = loaded(&log).await;

    log.set(|inner| inner.is_lagging = true);
    let first = shard.submit(commit("g", 5, ""));
    let delete = shard.submit(Command::DeleteGroups(vec!["g".to_owned()]));
    let second = shard.submit(commit("g", 6, ""));
    let unlag = async {
        tokio::time::sleep(Duration::from_secs(1)).await;
        log.set(|inner| inner.is_lagging = false);
    };
    let (first, deleted, second, ()) = tokio::join!(first, delete, second, unlag);

    assert!(is_committed(&first));
    assert_eq!(
        deleted,
        Response::DeletedGroups(vec![("g".to_owned(), ErrorCode::None)])
    );
    assert!(is_committed(&second));
    assert_eq!(log.batch_sizes(), [1, 2, 1]);
    assert_eq!(offset_in(&shard.submit(fetch("g")).await), Some(6));
}

#[tokio::test(start_paused = true)]
async fn timers_fire_without_anybody_asking() {
    let log = MemoryLog::default();
    let shard = loaded(&log).await;

    let joined = tokio::time::timeout(Duration::from_millis(101), shard.submit(join("")))
        .await
        .unwrap();
    assert!(matches!(
        joined,
        Response::Joined(joined) if joined.generation_id == 1 && joined.members.len() == 1
    ));
}

#[tokio::test(start_paused = true)]
async fn a_load_brings_everything_back() {
    let log = MemoryLog::default();
    let shard = loaded(&log).await;
    for i in 0..20 {
        let response = shard.submit(commit(&format!("g{i}"), i, "")).await;
        assert!(is_committed(&response));
    }

    shard
        .submit(Command::DeleteGroups(vec!["g7".to_owned()]))
        .await;
    shard.close();

    let shard = loaded(&log).await;
    for i in 0..20 {
        let expected = if i == 7 { None } else { Some(i) };
        let response = shard.submit(fetch(&format!("g{i}"))).await;
        assert_eq!(offset_in(&response), expected);
    }
}

#[tokio::test]
async fn requests_during_loading_get_load_in_progress() {
    let log = MemoryLog::default();
    assert!(is_committed(
        &loaded(&log).await.submit(commit("g", 1, "")).await
    ));

    log.set(|inner| inner.reads_are_held = true);

    let shard = open(&log);
    let early = shard.submit(commit("g", 2, "")).await;
    assert_eq!(
        early,
        Response::Failed(ErrorCode::CoordinatorLoadInProgress)
    );

    log.set(|inner| inner.reads_are_held = false);
    while shard.is_loading() {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    assert_eq!(offset_in(&shard.submit(fetch("g")).await), Some(1));
}

#[tokio::test(start_paused = true)]
async fn uncommitted_state_is_not_returned() {
    let log = MemoryLog::default();
    let shard = loaded(&log).await;
    assert!(is_committed(&shard.submit(commit("g", 1, "")).await));

    // The shard closes while the second commit is appended but not committed.
    log.set(|inner| inner.is_lagging = true);
    let in_flight = shard.submit(commit("g", 2, ""));
    tokio::time::sleep(Duration::from_millis(10)).await;
    assert_eq!(log.0.lock().end_offset, 2);
    drop(in_flight);
    shard.close();

    // The next shard is loading until that record is committed.
    let shard = open(&log);
    tokio::time::sleep(Duration::from_secs(1)).await;
    let early = shard.submit(fetch("g")).await;
    assert_eq!(
        early,
        Response::Failed(ErrorCode::CoordinatorLoadInProgress)
    );

    log.set(|inner| inner.is_lagging = false);
    while shard.is_loading() {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    assert_eq!(offset_in(&shard.submit(fetch("g")).await), Some(2));

    log.set(|inner| {
        inner.is_lagging = true;
        inner.committed = 1;
    });
    let shard = open(&log);
    tokio::time::sleep(Duration::from_millis(10)).await;
    // The log detects the new leader before the shard is closed.
    log.set(|inner| inner.has_resigned = true);
    tokio::time::sleep(Duration::from_millis(10)).await;
    let late = shard.submit(fetch("g")).await;
    assert_eq!(late, Response::Failed(ErrorCode::CoordinatorLoadInProgress));
    shard.close();
    assert_eq!(
        shard.submit_after_load(fetch("g")).await,
        Response::Failed(ErrorCode::NotCoordinator)
    );
}

#[tokio::test(start_paused = true)]
async fn committed_groups_are_listed_while_the_end_of_the_log_is_uncommitted() {
    let log = MemoryLog::default();
    let shard = loaded(&log).await;
    for group in ["committed", "uncommitted"] {
        assert!(is_committed(&shard.submit(commit(group, 1, "")).await));
    }

    log.set(|inner| {
        inner.is_lagging = true;
        inner.committed = 1;
    });
    let shard = open(&log);
    tokio::time::sleep(Duration::from_secs(60)).await;

    let Response::Listed(groups) = shard.submit(Command::List(Arc::default())).await else {
        panic!("no list");
    };
    let ids: Vec<_> = groups.iter().map(|group| group.group_id.as_str()).collect();
    assert_eq!(ids, ["committed"]);

    let fetched = shard.submit(fetch("committed")).await;
    assert_eq!(
        fetched,
        Response::Failed(ErrorCode::CoordinatorLoadInProgress)
    );
}

#[tokio::test]
async fn metadata_changes_during_loading_are_applied() {
    let log = MemoryLog::default();
    assert!(is_committed(
        &loaded(&log).await.submit(commit("g", 1, "")).await
    ));
    log.set(|inner| inner.reads_are_held = true);

    let shard = open(&log);
    shard.notify(Command::TopicsDeleted(vec![(Uuid::nil(), "t".to_owned())]));
    log.set(|inner| inner.reads_are_held = false);
    while shard.is_loading() {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }

    assert_eq!(offset_in(&shard.submit(fetch("g")).await), None);
}

#[tokio::test]
async fn a_partition_that_loads_slowly_delays_no_other() {
    let slow = MemoryLog::default();
    assert!(is_committed(
        &loaded(&slow).await.submit(commit("g", 1, "")).await
    ));
    slow.set(|inner| inner.reads_are_held = true);
    let loading = open(&slow);

    let other = loaded(&MemoryLog::default()).await;
    for i in 0..1000 {
        assert!(is_committed(&other.submit(commit("h", i, "")).await));
    }
    assert!(loading.is_loading(), "the test has shown nothing");

    slow.set(|inner| inner.reads_are_held = false);
}

#[tokio::test(start_paused = true)]
async fn a_damaged_log_is_not_served() {
    let log = MemoryLog::default();
    assert!(is_committed(
        &loaded(&log).await.submit(commit("g", 1, "")).await
    ));

    log.set(|inner| {
        let mut bytes = BytesMut::from(&inner.batches[0][..]);
        // The version field of the value, after 61 bytes of batch header, 7 of the record, 11 of
        // the key and 1 of the value length.
        bytes[61 + 7 + 11 + 1] = 0x7f;
        inner.batches[0] = bytes.freeze();
    });

    let shard = loaded(&log).await;
    assert_eq!(
        shard.submit(fetch("g")).await,
        Response::Failed(ErrorCode::NotCoordinator)
    );
}

#[tokio::test(start_paused = true)]
async fn pending_requests_fail_when_the_partition_moves() {
    let log = MemoryLog::default();
    let shard = loaded(&log).await;
    log.set(|inner| inner.is_lagging = true);
    let commit = shard.submit(commit("g", 1, ""));
    let join = shard.submit(join(""));

    let later = shard.clone();
    let close = async {
        tokio::time::sleep(Duration::from_millis(10)).await;
        shard.close();
    };
    let (commit, join, ()) = tokio::join!(commit, join, close);

    assert_eq!(commit, Response::Failed(ErrorCode::NotCoordinator));
    assert_eq!(join, Response::Failed(ErrorCode::NotCoordinator));
    assert_eq!(
        later.submit(fetch("g")).await,
        Response::Failed(ErrorCode::NotCoordinator)
    );
}

#[tokio::test(start_paused = true)]
async fn loading_is_repeated_only_after_transient_errors() {
    const EIO: i32 = 5;
    const ENOMEM: i32 = 12;
    const EMFILE: i32 = 24;

    let log = MemoryLog::default();
    let shard = loaded(&log).await;
    for offset in [5, 6] {
        assert!(is_committed(&shard.submit(commit("g", offset, "")).await));
    }
    shard.close();

    // A lack of memory or of file descriptors is transient.
    log.set(|inner| inner.read_errors = vec![Some(ENOMEM), Some(EMFILE), None]);
    assert_eq!(
        offset_in(&open(&log).submit_after_load(fetch("g")).await),
        Some(6)
    );

    // An I/O error is not.
    let refused = Response::Failed(ErrorCode::NotCoordinator);
    log.set(|inner| inner.read_errors = vec![Some(EIO)]);
    assert_eq!(open(&log).submit_after_load(fetch("g")).await, refused);

    // The attempts are spaced out, and end when the shard is closed.
    log.set(|inner| inner.read_errors = vec![Some(EMFILE); 1000]);
    let shard = open(&log);
    tokio::time::sleep(Duration::from_secs(10)).await;
    assert!(shard.is_loading());
    shard.close();
    assert_eq!(shard.submit_after_load(fetch("g")).await, refused);
    assert!(log.0.lock().read_errors.len() > 980);
}
