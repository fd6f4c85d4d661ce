//! Tests of the purgatory. `loom_tests` covers concurrent appends and waits.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use ottla_base::TopicIdPartition;
use ottla_storage::ReadBound;
use tokio::sync::Notify;

use crate::partition::purgatory::{Change, NewBatch, Purgatory, Registration, WaitingReader};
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

#[test]
fn watchers_of_abandoned_sessions_do_not_slow_down_later_appends() {
    let waiters = Arc::new(Purgatory::default());
    let watcher = Arc::default();
    let partition = TopicIdPartition {
        topic_id: TOPIC_ID,
        partition: 0,
    };
    let registration = waiters.register_watcher(&watcher, partition);

    for (change, is_kept) in [(committed(1), true), (APPEND, false)] {
        waiters.wake_for(change);
        assert_eq!(watcher.take_changed(), HashSet::from([partition]));
        assert_eq!(waiters.waiter_count(), usize::from(is_kept));
    }

    drop(registration);
    assert!(!waiters.has_readers());
}

/// Otherwise, each append would poll all produce requests that wait for the followers.
#[test]
fn waiters_are_woken_only_by_the_changes_that_they_depend_on() {
    let waiters = Arc::new(Purgatory::default());
    let woken = |_registration: Registration| {
        [APPEND, committed(7), committed(8), Change::ANY].map(|change| waiters.wake_for(change))
    };
    let reader = |bound| waiters.register_reader(&WaitingReader::new(bound));

    assert_eq!(woken(reader(ReadBound::LogEnd)), [true, false, false, true]);
    assert_eq!(
        woken(reader(ReadBound::LastStable)),
        [false, true, true, true]
    );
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

#[tokio::test(start_paused = true)]
async fn a_reader_is_handed_the_last_batch_once() {
    let waiters = Arc::new(Purgatory::default());
    let reader = WaitingReader::new(ReadBound::LogEnd);

    assert!(!waiters.has_readers());
    let registration = waiters.register_reader(&reader);
    assert!(waiters.has_readers());

    for records in [1, 2] {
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
    assert_eq!(reader.woken().await.unwrap().batch, batch(2));

    waiters.wake();
    assert!(reader.woken().await.is_none());

    drop(registration);
    assert!(!waiters.has_readers() && !waiters.wake());
}

/// Registers three followers, and appends a small batch while the first `waiting` of them wait.
fn append_for_followers(waiting: usize) -> Vec<BoxFuture<'static, Option<NewBatch>>> {
    let waiters = Arc::new(Purgatory::default());
    let wait = |_| {
        let reader = WaitingReader::new(ReadBound::LogEnd);
        let registration = waiters.register_reader(&reader);
        async move {
            let batch = reader.woken().await;
            drop(registration);
            batch
        }
        .boxed()
    };
    let mut waits: Vec<_> = (0..3).map(wait).collect();
    assert!(!waits.iter_mut().take(waiting).any(is_woken));

    let partition = TopicIdPartition {
        topic_id: TOPIC_ID,
        partition: 0,
    };
    let batch = batch(1);
    waiters.wake_for(Change {
        batch: Some(&NewBatch { partition, batch }),
        ..APPEND
    });
    waits
}

fn is_woken(wait: &mut BoxFuture<'_, Option<NewBatch>>) -> bool {
    wait.now_or_never().flatten().is_some()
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
