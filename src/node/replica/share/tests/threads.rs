//! Tests of share partitions with a real log and an in-memory coordinator.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use ottla_base::{Clock, ErrorCode};
use ottla_metadata::records::PartitionChangeRecord;
use ottla_storage::batch::control::{EndTxn, end_txn_marker};
use ottla_storage::batch::{BatchBuilder, BatchOptions, ValidBatch};
use ottla_storage::{AppendOrigin, Blocking, TransactionStart};
use tokio::sync::{Notify, mpsc};
use tokio::task::yield_now;
use tokio::time::{sleep, timeout};

use super::memory::{ManualQueue, MemoryStates, QueueWrite};
use super::*;
use crate::share::{
    AcknowledgeError, SharePartition, SharePartitions, ShareRead, UnacquiredBatches,
};
use crate::test_node::{NODE_ID, TOPIC_ID, TestNode, batch};
use crate::{Acks, Partition};

struct Bench {
    node: TestNode,
    partition: Arc<Partition>,
    states: MemoryStates,
    queue: mpsc::Receiver<QueueWrite>,
    shares: Arc<SharePartitions>,
    settings: ShareSettings,
}

impl Bench {
    /// Creates a partition with this number of batches, each with ten records.
    fn new(batches: usize) -> Self {
        let (node, partition) = TestNode::with_leader();
        let states = MemoryStates::default();
        let (writes, queue) = mpsc::channel(1);
        let shares = SharePartitions::new(
            Arc::new(states.clone()),
            Arc::new(ManualQueue(writes)),
            node.clock.clone(),
        );

        let bench = Self {
            node,
            partition,
            states,
            queue,
            shares,
            settings: settings(),
        };
        (0..batches).for_each(|_| bench.append(batch(10)));
        bench
    }

    fn append(&self, batch: ValidBatch) {
        self.append_from(AppendOrigin::Client, batch);
    }

    fn append_from(&self, origin: AppendOrigin, batch: ValidBatch) {
        let appended = self.partition.append_blocking(batch, origin, Acks::All, 0);
        appended.unwrap();
    }

    /// Returns the share partition of group "g" when it is loaded.
    async fn share(&self) -> Arc<SharePartition> {
        let share = self
            .shares
            .get_or_load("g", &self.partition, &self.settings)
            .unwrap();

        let changed = Arc::new(Notify::new());
        let _registration = share.register(&changed);
        while share.next_read_offset(&self.settings) == Ok(None) {
            timeout(Duration::from_secs(5), changed.notified())
                .await
                .unwrap();
        }
        share
    }

    fn read(&self, share: &SharePartition, records_max: i64) -> Option<UnacquiredBatches> {
        let from = share.next_read_offset(&self.settings).unwrap()?;
        let read = ShareRead {
            response_bytes: 0,
            max_bytes: 1 << 20,
            min_one_batch: true,
            records_max,
            blocking: Blocking::Allowed,
        };
        share.read(from, read, &self.settings).unwrap()
    }

    fn take(
        &self,
        share: &Arc<SharePartition>,
        member: &str,
        records_max: i64,
    ) -> Vec<(i64, i64, i16)> {
        let Some(stretch) = self.read(share, records_max) else {
            return Vec::new();
        };

        let request = AcquireRequest {
            now_ms: self.node.clock.monotonic_ms(),
            ..acquire_request(member, records_max)
        };
        let taken = stretch.acquire(share, &request, &self.settings);
        taken.map_or_else(Vec::new, |taken| shown(&taken.acquired))
    }

    async fn acknowledge(
        &self,
        share: &Arc<SharePartition>,
        member: &str,
        batch: AcknowledgedBatch,
    ) -> Result<(), AcknowledgeError> {
        share.acknowledge(member, &[batch], &self.settings).await
    }
}

#[tokio::test]
async fn new_leaders_continue_from_the_stored_state() {
    let mut bench = Bench::new(3);
    let share = bench.share().await;
    assert_eq!(bench.take(&share, "a", 15), [(0, 19, 1)]);
    bench
        .acknowledge(&share, "a", acknowledged(0, 14, &[Accept]))
        .await
        .unwrap();

    bench.node.change(PartitionChangeRecord {
        leader: NODE_ID,
        ..PartitionChangeRecord::default()
    });
    assert_eq!(
        share.next_read_offset(&bench.settings),
        Err(ErrorCode::NotLeaderOrFollower)
    );
    assert!(bench.shares.get("g", &bench.partition.id()).is_none());

    let next = bench.share().await;
    assert_eq!(bench.take(&next, "b", 5), [(15, 19, 1)]);

    // The share partition of the previous leader epoch rejects acknowledgements.
    let late = bench
        .acknowledge(&share, "a", acknowledged(15, 19, &[Accept]))
        .await;
    assert_eq!(late.unwrap_err().code(), ErrorCode::NotLeaderOrFollower);

    bench.node.lead_by(2);
    let gone = bench
        .shares
        .get_or_load("g", &bench.partition, &bench.settings);
    assert_eq!(gone.err(), Some(ErrorCode::NotLeaderOrFollower));
}

#[tokio::test]
async fn groups_start_at_the_configured_offset() {
    for (reset, expected) in [
        (ShareOffsetReset::Earliest, 0),
        (ShareOffsetReset::Latest, 20),
        // All records have the timestamp 1,000,000, which is also the current time, so they are
        // within the last 10 ms.
        (ShareOffsetReset::ByDuration { duration_ms: 10 }, 0),
    ] {
        let mut bench = Bench::new(2);
        bench.settings.offset_reset = reset;

        let share = bench.share().await;
        assert_eq!(
            share.next_read_offset(&bench.settings),
            Ok(Some(expected)),
            "{reset:?}"
        );
    }
}

#[tokio::test]
async fn records_are_redelivered_after_lock_expiry_and_disconnects() {
    let mut bench = Bench::new(2);
    bench.settings.lock_duration_ms = 20;
    let share = bench.share().await;
    let changed = Arc::new(Notify::new());
    let _registration = share.register(&changed);
    assert_eq!(bench.take(&share, "a", 10), [(0, 9, 1)]);

    // Setting the wall clock back does not extend the locks.
    bench.node.clock.set_by(-3_600_000);
    bench.node.clock.advance(20);
    timeout(Duration::from_secs(5), changed.notified())
        .await
        .unwrap();
    assert_eq!(bench.take(&share, "b", 20), [(0, 9, 2), (10, 19, 1)]);

    bench.shares.release("g", "b").await;
    assert_eq!(bench.take(&share, "a", 20), [(0, 9, 3), (10, 19, 2)]);
}

#[tokio::test]
async fn rejected_state_writes_are_reverted() {
    let bench = Bench::new(1);
    let share = bench.share().await;
    bench.take(&share, "a", 10);

    bench
        .states
        .refuse(Some(ErrorCode::CoordinatorLoadInProgress));
    let refused = bench
        .acknowledge(&share, "a", acknowledged(0, 9, &[Accept]))
        .await
        .unwrap_err();
    assert_eq!(refused.code(), ErrorCode::CoordinatorNotAvailable);

    bench.states.refuse(None);
    bench
        .acknowledge(&share, "a", acknowledged(0, 4, &[Accept]))
        .await
        .unwrap();

    bench.states.refuse(Some(ErrorCode::FencedStateEpoch));
    let fenced = bench
        .acknowledge(&share, "a", acknowledged(5, 9, &[Accept]))
        .await
        .unwrap_err();
    assert_eq!(fenced.code(), ErrorCode::NotLeaderOrFollower);
    assert!(bench.shares.get("g", &bench.partition.id()).is_none());

    bench.states.refuse(None);
    let next = bench.share().await;
    assert_eq!(bench.take(&next, "a", 10), [(5, 9, 1)]);
}

#[tokio::test]
async fn the_state_is_loaded_again_after_all_members_left() {
    let bench = Bench::new(1);
    let share = bench.share().await;
    bench.take(&share, "a", 10);

    bench.shares.release("g", "a").await;
    bench.shares.leave("g");
    assert!(share.next_read_offset(&bench.settings).is_err());

    // Simulates an administrator who resets the group's offsets.
    for remembered in bench.states.partitions.lock().values_mut() {
        remembered.start_offset = 7;
        remembered.offsets.clear();
    }
    let share = bench.share().await;
    assert_eq!(bench.take(&share, "b", 10), [(7, 9, 1)]);

    // The share partition only ends after the write in flight has finished.
    let response = share.acknowledge("b", &[acknowledged(7, 8, &[Accept])], &bench.settings);
    bench.shares.leave("g");
    assert!(bench.shares.get("g", &bench.partition.id()).is_some());
    response.await.unwrap();
    while bench.shares.get("g", &bench.partition.id()).is_some() {
        sleep(Duration::from_millis(1)).await;
    }
}

#[tokio::test]
async fn read_committed_members_get_no_aborted_records() {
    let mut bench = Bench::new(1);
    bench.settings.reads_committed = true;
    let write = |bench: &Bench, base_sequence| {
        let mut builder = BatchBuilder::new(BatchOptions {
            producer_id: 7,
            producer_epoch: 0,
            base_sequence,
            transactional: true,
            ..BatchOptions::default()
        });
        builder.append(1_000_000, None, Some(b"value"), &[]);
        let batch = ValidBatch::trusted(&builder.build()).unwrap();

        let start = TransactionStart {
            producer_id: 7,
            producer_epoch: 0,
            base_sequence,
            raises_epoch: false,
        };
        let guard = bench.partition.log().start_verification(&start, 0).unwrap();
        bench.append_from(AppendOrigin::VerifiedClient(guard.unwrap()), batch);
    };
    let end = |bench: &Bench, kind| {
        let marker = ValidBatch::trusted(&end_txn_marker(kind, 7, 0, 0, 1_000_000)).unwrap();
        let origin = AppendOrigin::TxnMarker {
            transaction_version: 0,
        };
        bench.append_from(origin, marker);
    };

    write(&bench, 0);
    let share = bench.share().await;
    assert_eq!(bench.take(&share, "a", 50), [(0, 9, 1)]);
    assert_eq!(bench.take(&share, "a", 50), []);

    end(&bench, EndTxn::Abort);
    write(&bench, 1);
    end(&bench, EndTxn::Commit);
    bench.append(batch(1));
    // The records of the first transaction are skipped. Its marker and the following records are
    // not.
    assert_eq!(bench.take(&share, "a", 50), [(11, 14, 1)]);
}

#[tokio::test]
async fn no_more_batches_are_looked_at_than_anybody_can_be_given() {
    let bench = Bench::new(50);
    let share = bench.share().await;

    // The read covers 100 record locks and 20 requested records, in batches of ten.
    assert_eq!(bench.read(&share, 20).unwrap().batches.len(), 13);

    // Although the size of a read is limited, it always contains an available record.
    for first in (0..100).step_by(10) {
        assert_eq!(bench.take(&share, "a", 1), [(first, first + 9, 1)]);
    }
    assert_eq!(bench.take(&share, "a", 1), []);
}

#[tokio::test]
async fn a_read_that_must_not_block_fails_if_a_file_is_not_open() {
    let bench = Bench::new(2);
    let share = bench.share().await;
    let read = |blocking| {
        let read = ShareRead {
            response_bytes: 0,
            max_bytes: 1 << 20,
            min_one_batch: true,
            records_max: 20,
            blocking,
        };
        share.read(0, read, &bench.settings)
    };

    bench.partition.log().release();
    assert!(read(Blocking::Forbidden).unwrap_err().would_block());

    for blocking in [Blocking::Allowed, Blocking::Forbidden] {
        assert_eq!(read(blocking).unwrap().unwrap().batches.len(), 2);
    }
}

#[tokio::test]
async fn deleted_partitions_release_their_files() {
    let mut bench = Bench::new(1);
    let share = bench.share().await;

    bench.node.delete_topic(TOPIC_ID);
    let partition = Arc::downgrade(&bench.partition);
    drop(bench.partition);
    assert!(partition.upgrade().is_none());
    assert_eq!(
        share.next_read_offset(&settings()),
        Err(ErrorCode::NotLeaderOrFollower)
    );
}

impl Bench {
    /// Rejects offset 0 in a group with a dead-letter queue, and returns the write to the queue.
    async fn reject_first(&mut self) -> (Arc<SharePartition>, QueueWrite) {
        self.settings.has_dead_letter_queue = true;
        let share = self.share().await;
        self.take(&share, "a", 10);
        let rejected = self.acknowledge(&share, "a", acknowledged(0, 0, &[Reject]));
        rejected.await.unwrap();
        (share, self.queue.recv().await.unwrap())
    }

    /// Lets the other tasks finish, and returns the stored state of offset 0.
    async fn stored_state(&self, share: &SharePartition) -> i8 {
        for _ in 0..20 {
            yield_now().await;
        }
        self.states.partitions.lock()[share.key()].offsets[&0].0
    }
}

#[tokio::test]
async fn dead_letters_are_archived_after_the_last_member_has_left() {
    let mut bench = Bench::new(1);
    let (share, write) = bench.reject_first().await;
    tokio::time::pause();

    bench.shares.leave("g");
    // State 3 is archiving, and state 4 is archived.
    assert_eq!(bench.stored_state(&share).await, 3);

    drop(write);
    assert_eq!(bench.stored_state(&share).await, 4);
    assert!(bench.shares.get("g", &bench.partition.id()).is_none());
}

#[tokio::test]
async fn a_slow_dead_letter_queue_does_not_keep_the_state_of_a_group_without_members() {
    let mut bench = Bench::new(1);
    let (share, write) = bench.reject_first().await;
    tokio::time::pause();

    bench.shares.leave("g");
    // The clock is paused, so this advances it past `DEAD_LETTER_WAIT` without waiting.
    sleep(Duration::from_secs(2)).await;
    assert!(bench.shares.get("g", &bench.partition.id()).is_none());

    drop(write);
    assert_eq!(bench.stored_state(&share).await, 3);
}

#[tokio::test]
async fn the_next_leader_repeats_an_interrupted_write_to_the_dead_letter_queue() {
    let mut bench = Bench::new(1);
    let (share, (ranges, done)) = bench.reject_first().await;

    bench.node.lead_by(NODE_ID);
    drop(done);
    assert_eq!(bench.stored_state(&share).await, 3);

    let next = bench.share().await;
    assert_eq!(bench.queue.recv().await.unwrap().0, ranges);
    assert_eq!(bench.stored_state(&next).await, 4);
}

/// A clock that panics when a share partition reads it.
struct PanickingClock;

impl Clock for PanickingClock {
    fn now_ms(&self) -> i64 {
        panic!("on purpose")
    }

    fn monotonic_ms(&self) -> i64 {
        panic!("on purpose")
    }
}

#[tokio::test]
async fn a_panic_in_its_task_ends_the_share_partition() {
    let mut bench = Bench::new(1);
    let queue = Arc::new(ManualQueue(mpsc::channel(1).0));
    bench.shares = SharePartitions::new(
        Arc::new(bench.states.clone()),
        queue,
        Arc::new(PanickingClock),
    );

    // The task that loads the state reads the wall clock if the group has no start offset.
    let loading = bench.share().await;
    assert_eq!(
        loading.next_read_offset(&bench.settings),
        Err(ErrorCode::NotLeaderOrFollower)
    );
    assert!(!Arc::ptr_eq(&loading, &bench.share().await));
}

#[tokio::test]
async fn a_panic_in_a_request_ends_the_share_partition() {
    /// A clock that panics in an acknowledgement, under the lock of the state.
    struct WallClockOnly;

    impl Clock for WallClockOnly {
        fn now_ms(&self) -> i64 {
            0
        }

        fn monotonic_ms(&self) -> i64 {
            panic!("on purpose")
        }
    }

    let mut bench = Bench::new(1);
    let queue = Arc::new(ManualQueue(mpsc::channel(1).0));
    bench.shares = SharePartitions::new(
        Arc::new(bench.states.clone()),
        queue,
        Arc::new(WallClockOnly),
    );
    let share = bench.share().await;

    let acknowledge = || drop(share.acknowledge("a", &[], &bench.settings));
    assert!(catch_unwind(AssertUnwindSafe(acknowledge)).is_err());
    assert_eq!(
        share.next_read_offset(&bench.settings),
        Err(ErrorCode::NotLeaderOrFollower)
    );
    assert_eq!(
        bench.share().await.next_read_offset(&bench.settings),
        Ok(Some(0))
    );
}
