//! Tests of logs whose leader epochs decrease, as they do after the znodes of a partition were
//! rebuilt.

use std::fs;
use std::path::{Path, PathBuf};

use ottla_storage::batch::{BatchBuilder, BatchOptions};

use super::{Commands, wait_until};
use crate::cluster::{NO_RETENTION, controller_with, free_address, join_with};
use crate::node::Node;

const SETTINGS: [(&str, &str); 2] = [NO_RETENTION, ("replica.fetch.backoff.ms", "50")];
const SEGMENT: &str = "t-0/00000000000000000000.log";

/// Returns a segment with one batch for each epoch.
fn segment_with(epochs: &[i32]) -> Vec<u8> {
    let mut segment = Vec::new();
    for (&leader_epoch, base_offset) in epochs.iter().zip(0..) {
        let mut batch = BatchBuilder::new(BatchOptions {
            base_offset,
            leader_epoch,
            ..BatchOptions::default()
        });
        batch.append(0, None, Some(b"a"), &[]);
        segment.extend_from_slice(&batch.build());
    }
    segment
}

/// Starts broker 1 with the topic `t` as Apache Kafka leaves it after a crash. `checkpoint` has the
/// entries of its epoch cache.
fn start_leader(at: &str, first_epoch: i32, epochs: &[i32], checkpoint: &str) -> (Node, Commands) {
    let mut node = controller_with(at, "broker,controller", &SETTINGS);
    Commands(node.address()).create(&format!(
        "-p 1 -r 1 -c ottla.initial.leader.epoch={first_epoch}"
    ));

    node.restart_after(|data| {
        fs::write(data.join(SEGMENT), segment_with(epochs)).unwrap();
        fs::write(
            data.join("t-0/leader-epoch-checkpoint"),
            format!("0\n{}\n{checkpoint}\n", checkpoint.lines().count()),
        )
        .unwrap();
        fs::remove_file(data.join(".kafka_cleanshutdown")).unwrap();
    });

    let ottla = Commands(node.address());
    ottla.ok("produce t b");
    (node, ottla)
}

fn add_replica(at: &str, ottla: &Commands, settings: &[(&str, &str)]) -> Node {
    let follower = join_with(at, "2", &[&SETTINGS, settings].concat());
    wait_until(|| ottla.succeeds("topic alter t --replication-factor 2 --yes --no-wait"));
    follower
}

fn quarantine(data: &Path) -> PathBuf {
    data.join("__quarantine-0.ottla-stray/t-0")
}

#[test]
fn a_log_with_a_reset_is_recovered_and_copied_unchanged() {
    let one_batch = [("replica.fetch.max.bytes", "1")];
    let cases: [(&[i32], &str, &[_]); 4] = [
        (&[3, 0, 51, 0], "0 3", &one_batch),
        (&[3, 3, 0, 0, 51, 51, 0, 0], "0 6", &[]),
        // This replica has missed epoch 0 after the reset.
        (&[0, 51, 51, 1], "0 0\n1 3", &[]),
        // No record was written after the reset.
        (&[0, 51, 0, 51], "0 4", &one_batch),
    ];

    for (epochs, checkpoint, settings) in cases {
        let at = free_address();
        let (leader, ottla) = start_leader(&at, 100, epochs, checkpoint);
        let segment = |node: &Node| fs::read(node.data().join(SEGMENT)).unwrap_or_default();
        assert!(
            segment(&leader).starts_with(&segment_with(epochs)),
            "{epochs:?}"
        );

        let follower = add_replica(&at, &ottla, settings);
        wait_until(|| segment(&follower) == segment(&leader) && ottla.succeeds("cluster health"));
        ottla.ok("scrub");
        assert!(
            segment(&follower).starts_with(&segment_with(epochs)),
            "{epochs:?}"
        );
        assert!(!quarantine(&follower.data()).exists());
    }
}

#[test]
fn a_replica_that_cannot_copy_a_later_epoch_is_a_health_problem() {
    let at = free_address();
    let epochs = [0, 0, 51];
    let (leader, ottla) = start_leader(&at, 0, &epochs, "0 3");
    let _follower = add_replica(&at, &ottla, &[]);

    wait_until(|| {
        let report = ottla.spawn("cluster health").finish().1;
        report.contains("leader epoch 51") && report.contains("retention")
    });
    let segment = fs::read(leader.data().join(SEGMENT)).unwrap();
    assert!(segment.starts_with(&segment_with(&epochs)));
}
