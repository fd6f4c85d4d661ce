//! Tests of the purgatory. `loom_tests` covers concurrent appends and waits.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use ottla_base::TopicIdPartition;
use ottla_storage::ReadBound;
use tokio::sync::Notify;

use crate::partition::purgatory::{Change, NewBatch, PartitionWatcher, Purgatory, Registration};
use crate::test_node::{TOPIC_ID, batch};

const SOON: Duration = Duration::from_millis(1);
const APPEND: Change<'_> = Change {
    is_append: true,
    batch: None,
    high_watermark: None,
};

fn committed(high_watermark: i64) -> Change<'static> {
    Change {
        is_append: false,
        batch: None,
        high_watermark: Some(high_watermark),
    }
}

fn watch(waiters: &Arc<Purgatory>, bound: ReadBound) -> (Arc<PartitionWatcher>, Registration) {
    let watcher = PartitionWatcher::new(bound);
    let registration = waiters.watch(&watcher, 7, waiters.version());
    (watcher, registration)
}

fn append(waiters: &Purgatory, records: usize) {
    let partition = TopicIdPartition {
        topic_id: TOPIC_ID,
        partition: 0,
    };
    let batch = batch(records);
    waiters.wake_for(Change {
        batch: Some(&NewBatch { partition, batch }),
        ..APPEND
    });
}

#[test]
fn watchers_of_abandoned_sessions_do_not_slow_down_later_appends() {
    // For each change: the number of reports, whether the watcher is ready, and whether it is still
    // registered.
    let follower = [
        (committed(1), (1, false, true)),
        (committed(2), (0, false, true)),
        (APPEND, (1, true, false)),
        (Change::ANY, (0, false, false)),
    ];
    let consumer = [
        (APPEND, (0, false, true)),
        (APPEND, (0, false, true)),
        (committed(1), (1, true, false)),
        (committed(2), (0, false, false)),
    ];

    for (bound, steps) in [
        (ReadBound::LogEnd, follower),
        (ReadBound::LastStable, consumer),
    ] {
        let waiters = Arc::new(Purgatory::default());
        let (watcher, _registration) = watch(&waiters, bound);

        for (change, expected) in steps {
            waiters.wake_for(change);
            let is_ready = watcher.ready().now_or_never().is_some();
            let report_count = watcher.take_changed().len();
            assert_eq!((report_count, is_ready, waiters.is_watched()), expected);
            assert_eq!(waiters.waiter_count(), usize::from(waiters.is_watched()));
        }
    }
}

#[test]
fn a_change_between_a_read_and_its_watch_is_reported() {
    let waiters = Arc::new(Purgatory::default());
    let watcher = PartitionWatcher::new(ReadBound::HighWatermark);
    let version = waiters.version();

    waiters.wake_for(committed(1));
    let _registration = waiters.watch(&watcher, 7, version);
    assert!(watcher.ready().now_or_never().is_some());
    assert_eq!(watcher.take_changed()[0].slot, 7);
}

/// Otherwise, each append would poll all produce requests that wait for the followers.
#[test]
fn waiters_are_woken_only_by_the_changes_that_they_depend_on() {
    let waiters = Arc::new(Purgatory::default());
    let woken = |_registration: Registration| {
        [APPEND, committed(7), committed(8), Change::ANY].map(|change| waiters.wake_for(change))
    };

    assert_eq!(
        woken(waiters.register_commit(&Arc::default(), 7)),
        [false, false, true, true]
    );
    assert_eq!(woken(waiters.register(&Arc::default())), [true; 4]);
}

#[tokio::test(start_paused = true)]
async fn a_change_between_the_look_and_the_wait_is_not_lost() {
    let waiters = Arc::new(Purgatory::default());
    let waiter = Arc::new(Notify::new());
    let _registration = waiters.register(&waiter);

    waiters.wake();
    assert!(tokio::time::timeout(SOON, waiter.notified()).await.is_ok());
    assert!(tokio::time::timeout(SOON, waiter.notified()).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn waiters_are_notified_of_all_their_partitions() {
    let a = Arc::new(Purgatory::default());
    let b = Arc::new(Purgatory::default());
    let one = Arc::new(Notify::new());
    let two = Arc::new(Notify::new());
    let _registrations = [a.register(&one), b.register(&one), b.register(&two)];

    a.wake();
    assert!(tokio::time::timeout(SOON, one.notified()).await.is_ok());
    assert!(tokio::time::timeout(SOON, two.notified()).await.is_err());

    b.wake();
    assert!(tokio::time::timeout(SOON, one.notified()).await.is_ok());
    assert!(tokio::time::timeout(SOON, two.notified()).await.is_ok());
}

/// A session between its fetches must not keep the buffers of Produce requests.
#[test]
fn only_a_waiting_fetch_receives_the_batch() {
    for is_waiting in [false, true] {
        let waiters = Arc::new(Purgatory::default());
        let (watcher, _registration) = watch(&waiters, ReadBound::LogEnd);
        let mut ready = watcher.ready().boxed();
        if is_waiting {
            assert!(!is_woken(&mut ready));
        }

        append(&waiters, 1);
        append(&waiters, 2);
        assert!(is_woken(&mut ready));

        let [changed] = <[_; 1]>::try_from(watcher.take_changed()).unwrap();
        let received = changed.new_batch.map(|new| new.batch);
        assert_eq!(received, is_waiting.then(|| batch(1)));
    }
}

/// Registers three followers, and appends a small batch while the first `waiting` of them wait.
fn append_for_followers(waiting: usize) -> Vec<BoxFuture<'static, ()>> {
    let waiters = Arc::new(Purgatory::default());
    let wait = |_| {
        let (watcher, registration) = watch(&waiters, ReadBound::LogEnd);
        async move {
            watcher.ready().await;
            drop(registration);
        }
        .boxed()
    };
    let mut waits: Vec<_> = (0..3).map(wait).collect();
    assert!(!waits.iter_mut().take(waiting).any(is_woken));

    append(&waiters, 1);
    waits
}

fn is_woken(wait: &mut BoxFuture<'_, ()>) -> bool {
    wait.now_or_never().is_some()
}

#[test]
fn followers_wake_each_other_after_a_small_append() {
    let mut waits = append_for_followers(3);
    while let Some(mut head) = waits.pop() {
        assert!(!waits.iter_mut().any(is_woken));
        assert!(is_woken(&mut head));
    }
}

#[test]
fn a_cancelled_fetch_does_not_break_the_chain() {
    let mut waits = append_for_followers(3);
    drop(waits.remove(1));
    assert!(waits.iter_mut().all(is_woken));
}

#[test]
fn a_fetch_that_reads_from_disk_delays_no_other_follower() {
    let mut waits = append_for_followers(2);
    assert!([1, 0, 2].into_iter().all(|at| is_woken(&mut waits[at])));
}

#[test]
fn dropped_registrations_are_removed() {
    let waiters = Arc::new(Purgatory::default());
    let waiter = Arc::new(Notify::new());
    let first = waiters.register(&waiter);
    let second = waiters.register(&waiter);

    drop(first);
    assert_eq!(waiters.waiter_count(), 1);
    drop(second);
    assert_eq!(waiters.waiter_count(), 0);
}
