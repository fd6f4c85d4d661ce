//! Tests of replicas with a damaged batch.

use ottla_base::ErrorCode;
use ottla_metadata::image::topics::NO_LEADER;
use ottla_metadata::records::PartitionChangeRecord;
use ottla_storage::{AppendOrigin, ReadBound, ReadOptions};

use super::test_node::{NODE_ID, TOPIC_ID, TestNode, batch, partition};
use super::{Acks, ReadRequest};

/// Returns the leader and only in-sync replica of a partition with four records. The second one is damaged on disk.
fn damaged_leader() -> TestNode {
    let mut node = TestNode::new(1);
    node.create_topic("t", TOPIC_ID, vec![partition(&[NODE_ID, 2], &[NODE_ID])]);
    for _ in 0..4 {
        let led = node.partition(0);
        led.append_blocking(batch(1), AppendOrigin::Client, Acks::All, 0)
            .unwrap();
    }
    assert!(node.damage_log(1, 250));
    node
}

/// Returns a change that makes broker 2 the leader and the only in-sync replica.
fn led_by_other() -> PartitionChangeRecord {
    PartitionChangeRecord {
        leader: 2,
        isr: Some(vec![2]),
        ..PartitionChangeRecord::default()
    }
}

/// Returns the log end offset of a damaged replica that starts after a crash, without a leader, and then applies the changes.
fn end_after_crash(changes: Vec<PartitionChangeRecord>) -> i64 {
    let mut node = damaged_leader();
    node.lead_by(NO_LEADER);
    node.restart(node.image.clone());
    changes.into_iter().for_each(|change| node.change(change));
    node.partition(0).fetch_position(2).unwrap().offset
}

#[test]
fn followers_stop_at_a_damaged_batch_of_the_leader() {
    for restarts in [false, true] {
        let mut node = damaged_leader();
        if restarts {
            node.restart(node.image.clone());
        }
        let led = node.partition(0);
        let read = |offset| {
            led.read(&ReadRequest::new(ReadOptions::new(
                offset,
                1 << 20,
                ReadBound::LogEnd,
            )))
        };
        assert_eq!(read(0).unwrap().records_bytes(), batch(1).size_bytes());
        assert_eq!(read(1).unwrap_err().code(), ErrorCode::CorruptMessage);
        assert_eq!(led.log().first_damaged_offset(), Some(1));
    }
}

#[test]
fn a_follower_fetches_unsynced_records_again_after_a_crash_has_damaged_them() {
    assert_eq!(end_after_crash(vec![led_by_other()]), 1);
}

#[test]
fn a_replica_that_can_be_elected_keeps_its_records() {
    let changes: [fn(&mut PartitionChangeRecord); 3] = [
        |change| change.isr = Some(vec![2, NODE_ID]),
        |change| change.eligible_leader_replicas = Some(vec![NODE_ID]),
        |change| change.last_known_elr = Some(vec![NODE_ID]),
    ];
    for make_electable in changes {
        let mut change = led_by_other();
        make_electable(&mut change);
        assert_eq!(end_after_crash(vec![change, led_by_other()]), 4);
    }
}

#[test]
fn a_replica_that_has_led_with_damage_keeps_its_records() {
    let led_by_this = PartitionChangeRecord {
        leader: NODE_ID,
        ..PartitionChangeRecord::default()
    };
    assert_eq!(end_after_crash(vec![led_by_this, led_by_other()]), 4);
}
