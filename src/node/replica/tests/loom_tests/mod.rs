//! Model checks of the watchdog and of the chain of wake-ups. Loom runs their production code in
//! all orders of the threads' steps, up to a number of preemptions. A lost wake-up fails as a
//! deadlock, or as a loop that never ends.

#![allow(clippy::duplicate_mod, dead_code)]

#[path = "../../partition/purgatory.rs"]
mod purgatory;
mod sync;
#[path = "../../log_dirs/dir_io/watch.rs"]
mod watch;

use std::sync::Arc;
use std::sync::atomic::Ordering;

use campaign_size::campaign_size;
use futures::FutureExt;
use loom::future::block_on;
use loom::thread::{self, JoinHandle};
use ottla_base::TopicIdPartition;
use ottla_storage::ReadBound;

use crate::test_node::{TOPIC_ID, batch};
use purgatory::{Change, NewBatch, PartitionWatcher, Purgatory, Registration};
use sync::AtomicUsize;
use watch::Watch;

/// Runs a model with up to `preemptions` preemptions, or one fewer in a small campaign.
fn check(preemptions: usize, model: impl Fn() + Send + Sync + 'static) {
    let mut builder = loom::model::Builder::new();
    builder.preemption_bound = Some(campaign_size(preemptions - 1, preemptions));
    builder.check(model);
}

/// Starts a write that hangs, at each step of the watchdog's way to sleep.
fn check_hanging_write(timeouts_expire: bool) {
    for delay in 0..4 {
        check(2, move || {
            sync::TIMEOUTS_EXPIRE.set(timeouts_expire);
            let watch = Watch::new(1, 1, None);
            watch.enter(0).unwrap().leave();
            (0..delay).for_each(|_| thread::yield_now());

            let slot = watch.enter(0).unwrap();
            while !watch.is_stuck(0) {
                thread::yield_now();
            }

            slot.leave();
            while watch.is_stuck(0) {
                thread::yield_now();
            }

            // A model ends only when all of its threads have, so the watchdog must exit.
            sync::TIMEOUTS_EXPIRE.set(true);
            if let Some(watchdog) = sync::PARKED.take() {
                watchdog.unpark();
            }
        });
    }
}

#[test]
fn a_watchdog_that_falls_asleep_detects_a_hanging_write() {
    check_hanging_write(false);
}

#[test]
fn a_watchdog_that_exits_is_replaced() {
    check_hanging_write(true);
}

fn new_batch() -> NewBatch {
    NewBatch {
        partition: TopicIdPartition {
            topic_id: TOPIC_ID,
            partition: 0,
        },
        batch: batch(1),
    }
}

fn append(partition: &Purgatory, batch: &NewBatch) {
    partition.wake_for(Change {
        is_append: true,
        batch: Some(batch),
        high_watermark: None,
    });
}

fn register(partition: &Arc<Purgatory>, watcher: &Arc<PartitionWatcher>) -> Registration {
    partition.watch(watcher, 0, partition.version())
}

fn wait(watcher: &Arc<PartitionWatcher>) -> JoinHandle<()> {
    let watcher = watcher.clone();
    thread::spawn(move || {
        block_on(watcher.ready());
        assert!(!watcher.take_changed().is_empty());
    })
}

/// A fetch reads the version and the partition, and registers only then.
#[test]
fn a_fetch_sees_an_append_or_is_woken_by_it() {
    let batch = new_batch();
    check(3, move || {
        let partition = Arc::new(Purgatory::default());
        let log_end = Arc::new(AtomicUsize::new(0));

        let fetch = thread::spawn({
            let partition = partition.clone();
            let log_end = log_end.clone();
            move || {
                let version = partition.version();
                if log_end.load(Ordering::Acquire) == 0 {
                    let watcher = PartitionWatcher::new(ReadBound::LogEnd);
                    let _registration = partition.watch(&watcher, 0, version);
                    block_on(watcher.ready());
                }
            }
        });
        log_end.store(1, Ordering::Release);
        append(&partition, &batch);

        fetch.join().unwrap();
    });
}

/// The second follower is the head of the chain. Its fetch may be cancelled at any time, or may not
/// be waiting yet.
#[test]
fn a_cancelled_fetch_wakes_the_next_follower() {
    let batch = new_batch();
    check(3, move || {
        let partition = Arc::new(Purgatory::default());
        let readers = [(); 2].map(|()| PartitionWatcher::new(ReadBound::LogEnd));
        let _registrations = readers
            .each_ref()
            .map(|reader| register(&partition, reader));
        let [first, second] = readers;

        let waiting = wait(&first);
        let cancelled = thread::spawn(move || second.ready().now_or_never());
        append(&partition, &batch);

        waiting.join().unwrap();
        cancelled.join().unwrap();
    });
}

/// The head of one chain also waits for another partition. An append to that one must not remove
/// its successor.
#[test]
fn concurrent_appends_wake_all_followers() {
    let batch = new_batch();
    check(2, move || {
        let [one, other] = [(); 2].map(|()| Arc::new(Purgatory::default()));
        let [a, b] = [(); 2].map(|()| PartitionWatcher::new(ReadBound::LogEnd));
        let _registrations = [(&one, &a), (&one, &b), (&other, &b)]
            .map(|(partition, reader)| register(partition, reader));

        let other_batch = batch.clone();
        let threads = [
            wait(&a),
            wait(&b),
            thread::spawn(move || append(&other, &other_batch)),
        ];
        append(&one, &batch);

        for thread in threads {
            thread.join().unwrap();
        }
    });
}
