//! Tests of a follower that truncates to the same offset again and again.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use ottla_storage::disk::{Disk, DiskOp, Faults};

use super::{Pair, until};
use crate::test_node::{TOPIC_ID, TestNode, batch, partition};
use crate::{Partition, StallCause};

const QUARANTINE: &str = "__quarantine-0.ottla-stray";
const EMFILE: i32 = 24;

/// Fails all operations in the quarantine while it is set.
struct FailingQuarantine(AtomicBool);

impl Faults for FailingQuarantine {
    fn before(&self, _: DiskOp, path: &Path) -> std::io::Result<()> {
        if self.0.load(Ordering::SeqCst) && path.iter().any(|name| name == QUARANTINE) {
            return Err(std::io::Error::from_raw_os_error(EMFILE));
        }
        Ok(())
    }
}

/// Appends committed batches of epoch 5 up to offset 3.
fn fill(follower: &Partition) {
    let log = follower.log();
    for offset in log.log_end_offset()..3 {
        let mut next = batch(1);
        next.assign_offsets(offset, 5);
        let bytes = [&next.header_bytes()[..], &next.body].concat();
        log.append_as_follower(&bytes, 5, 0).unwrap();
    }
    log.raise_high_watermark(3);
}

/// Returns the number of copies of the partition in the quarantine.
fn copies(follower: &Partition) -> usize {
    let quarantine = follower.log().path().with_file_name(QUARANTINE).join("t-0");
    std::fs::read_dir(quarantine).map_or(0, Iterator::count)
}

#[test]
fn the_retry_of_a_failed_truncation_keeps_a_copy() {
    let faults = Arc::new(FailingQuarantine(AtomicBool::new(true)));
    let mut node = TestNode::of_cluster(2, 1, |path| Disk::with_faults(path, faults.clone()));
    node.create_topic("t", TOPIC_ID, vec![partition(&[1, 2], &[1])]);
    let follower = node.partition(0);
    fill(&follower);

    let position = follower.fetch_position(1).unwrap();
    assert!(follower.truncate_diverging(&position, (5, 1)).is_err());

    faults.0.store(false, Ordering::SeqCst);
    follower.truncate_diverging(&position, (5, 1)).unwrap();
    assert_eq!((follower.log().log_end_offset(), copies(&follower)), (1, 1));
    assert_eq!(follower.stall(), None);
}

#[test]
fn a_repeated_truncation_keeps_one_copy_and_is_reported() {
    let mut node = TestNode::of_cluster(2, 1, |path| Disk::new(path));
    node.create_topic("t", TOPIC_ID, vec![partition(&[1, 2], &[1])]);
    let follower = node.partition(0);

    for expected in [None, Some(StallCause::Truncation { offset: 1 })] {
        fill(&follower);
        let position = follower.fetch_position(1).unwrap();
        follower.truncate_diverging(&position, (5, 1)).unwrap();
        assert_eq!(follower.stall(), expected);
        assert_eq!((follower.log().log_end_offset(), copies(&follower)), (1, 1));
    }

    fill(&follower);
    follower
        .stall
        .record_accepted(&follower.fetch_position(1).unwrap());
    assert_eq!(follower.stall(), None);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_fetcher_backs_off_after_a_repeated_truncation() {
    let mut pair = Pair::without_topics(false, &[("replica.fetch.backoff.ms", "300")]);
    for node in [&mut pair.leader, &mut pair.follower] {
        node.create_topic("t", TOPIC_ID, vec![partition(&[1, 2], &[1])]);
    }
    for _ in 0..3 {
        pair.append(0, 1);
    }
    pair.wait_alike(0).await;
    let follower = pair.follower.partition(0);
    let divergences = &pair.connection.divergences;

    *divergences.lock() = Some(Vec::new());
    until(|| {
        divergences
            .lock()
            .as_ref()
            .is_some_and(|times| times.len() >= 3)
    })
    .await;
    assert_eq!(follower.stall(), Some(StallCause::Truncation { offset: 1 }));
    assert!(follower.has_replication_failure());
    let times = divergences.lock().take().unwrap();
    assert!(times[2] - times[1] >= Duration::from_millis(300));

    until(|| follower.stall().is_none()).await;
    assert!(!follower.has_replication_failure());
    pair.wait_alike(0).await;
}
