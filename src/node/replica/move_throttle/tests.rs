//! Tests of the throttle with real partitions. Broker 1 leads partition 0, which moves from broker 3 to broker 2.

use ottla_metadata::Record;
use ottla_metadata::records::{PartitionChangeRecord, PartitionRecord, RegisterBrokerRecord};
use ottla_storage::AppendOrigin;
use ottla_storage::disk::Disk;

use super::*;
use crate::test_node::{TOPIC_ID, TestNode, batch, move_marker, partition};
use crate::{Acks, FollowerFetch, LeaderData};

const RATE_MIN: usize = 1000;

fn node(id: i32, marked_target: &[i32]) -> TestNode {
    let mut node = TestNode::of_cluster(id, 1, |path| Disk::new(path));
    node.set_broker_config("ottla.balancer.rate.min", &RATE_MIN.to_string());
    node.set_broker_config(&move_marker(0, marked_target), Marker::VALUE);
    let moving = PartitionRecord {
        adding_replicas: vec![2],
        removing_replicas: vec![3],
        ..partition(&[1, 2, 3], &[1, 3])
    };
    node.create_topic("t", TOPIC_ID, vec![moving]);
    node
}

fn append(partition: &Partition) -> usize {
    let appended = partition.append_blocking(batch(10), AppendOrigin::Client, Acks::Leader, 0);
    appended.map(|_| batch(10).size_bytes()).unwrap()
}

/// Applies a response with one batch of ten records on the destination. Returns its size.
fn receive(partition: &Partition, high_watermark: i64) -> usize {
    let (position, mut records) = (partition.fetch_position(1).unwrap(), batch(10));
    records.assign_offsets(position.offset, 5);
    let data = LeaderData {
        high_watermark,
        log_start_offset: 0,
        records: [&records.header_bytes()[..], &records.body].concat().into(),
    };
    partition.append_fetched(&position, &data, 0).unwrap();
    let throttle = &partition.cluster.move_throttle;
    throttle.record_fetched(partition, data.records.len(), high_watermark);
    data.records.len()
}

fn is_paused(node: &TestNode) -> bool {
    let paused_until = node.manager.move_throttle().paused_until(&node.partition(0), 2);
    paused_until.is_some()
}

#[tokio::test(start_paused = true)]
async fn only_the_new_replica_of_a_marked_move_is_paused() {
    for (target, is_marked) in [([1, 2], true), ([1, 4], false)] {
        let node = node(1, &target);
        let led = node.partition(0);
        led.record_sent(3, 1 << 20);
        assert_eq!(led.move_paused_until(2), None, "in-sync followers do not count");
        led.record_sent(2, 1 << 20);
        assert_eq!(led.move_paused_until(2).is_some(), is_marked);
        assert_eq!(led.move_paused_until(3), None);
        assert_eq!(node.manager.move_throttle().is_active(), is_marked);
    }
    assert!(!node(3, &[1, 2]).manager.move_throttle().is_active());
}

#[tokio::test(start_paused = true)]
async fn a_move_ends_with_the_new_replica_in_the_isr_or_with_its_topic() {
    for id in [1, 2] {
        let (mut joined, mut deleted) = (node(id, &[1, 2]), node(id, &[1, 2]));
        assert_eq!(joined.manager.move_throttle().rate(), RATE_MIN as u64);
        joined.change(PartitionChangeRecord {
            isr: Some(vec![1, 2, 3]),
            ..PartitionChangeRecord::default()
        });
        deleted.delete_topic(TOPIC_ID);
        for throttle in [joined.manager.move_throttle(), deleted.manager.move_throttle()] {
            assert_eq!((throttle.is_active(), throttle.rate()), (false, 0));
        }
    }
}

/// Otherwise the fetch would wait for its timeout, and the saved bytes would follow in a burst.
#[tokio::test(start_paused = true)]
async fn a_pause_at_the_ceiling_ends_when_kafkas_throttle_permits() {
    let mut node = node(1, &[1, 2]);
    node.set_config("t", "leader.replication.throttled.replicas", "0:1");
    node.set_broker_config("leader.replication.throttled.rate", "1000");
    node.partition(0).record_sent(3, 2000);
    assert_eq!(
        node.partition(0).move_paused_until(2),
        Some(Instant::now() + Duration::from_secs(2))
    );
    assert_eq!(node.partition(0).move_paused_until(3), None);
}

#[tokio::test(start_paused = true)]
async fn a_partition_below_min_isr_is_not_paused() {
    for id in [1, 2] {
        let mut node = node(id, &[1, 2]);
        node.manager
            .move_throttle()
            .record_copied(&node.partition(0), 2, 1 << 20);
        node.set_config("t", "min.insync.replicas", "2");
        assert!(is_paused(&node));
        node.set_config("t", "min.insync.replicas", "3");
        assert!(!is_paused(&node));
    }
}

#[tokio::test(start_paused = true)]
async fn a_replica_for_which_the_high_watermark_waits_is_not_paused() {
    let (mut source, destination) = (node(1, &[1, 2]), node(2, &[1, 2]));
    source.apply(&[Record::RegisterBroker(RegisterBrokerRecord {
        broker_id: 2,
        fenced: false,
        ..RegisterBrokerRecord::default()
    })]);
    let (led, followed) = (source.partition(0), destination.partition(0));
    let fetch = |replica_id, offset, leader_end| {
        let fetch = FollowerFetch {
            replica_id,
            broker_epoch: -1,
            offset,
            log_start_offset: 0,
        };
        led.follower_fetched(&fetch, leader_end, 5).unwrap();
    };
    (0..3).for_each(|_| _ = append(&led));
    fetch(3, 30, 30);
    led.record_sent(2, 1 << 20);
    fetch(2, 10, 20);
    assert!(led.move_paused_until(2).is_some());
    // The replica has the records that existed at its previous fetch, but is still below the high watermark.
    fetch(2, 20, 30);
    assert_eq!((led.move_paused_until(2), led.isr_change()), (None, None));

    receive(&followed, 20);
    assert!(is_paused(&destination));
    receive(&followed, 30);
    assert!(!is_paused(&destination));
}

#[tokio::test(start_paused = true)]
async fn a_move_gains_at_the_minimum_rate_although_clients_write_faster() {
    for id in [1, 2] {
        let mut node = node(id, &[1, 2]);
        node.set_broker_config(&Marker::Limit(RATE_MIN as u64).to_string(), Marker::VALUE);
        tokio::spawn(run(node.manager.cluster.clone()));
        let (partition, size) = (node.partition(0), batch(10).size_bytes());
        let mut copied = 0;
        // Clients write 10 batches per second for a minute, which is 12 times the rate.
        for tick in 0..6000 {
            if id == 1 && tick % 10 == 0 {
                append(&partition);
            }
            if !is_paused(&node) && id == 1 {
                partition.record_sent(2, size);
                copied += size;
            } else if !is_paused(&node) {
                copied += receive(&partition, 1_000_000 + tick);
            }
            sleep(Duration::from_millis(10)).await;
        }
        let gained = copied.saturating_sub(600 * size);
        assert!(
            (20 * RATE_MIN..=62 * RATE_MIN).contains(&gained),
            "broker {id}: {gained}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn the_rate_follows_the_latencies_between_the_limits_of_the_configs() {
    let mut node = node(1, &[1, 2]);
    node.set_broker_config("ottla.balancer.rate.max", "50000");
    tokio::spawn(run(node.manager.cluster.clone()));
    let rate_after_30_s = async |node: &TestNode, latency_ms| {
        let throttle = node.manager.move_throttle();
        for _ in 0..3000 {
            throttle.record_latency(Operation::FollowerAppend, Duration::from_millis(latency_ms));
            sleep(Duration::from_millis(10)).await;
        }
        throttle.rate()
    };
    assert_eq!(rate_after_30_s(&node, 1).await, 50_000);
    assert_eq!(rate_after_30_s(&node, 9).await, RATE_MIN as u64);
    node.set_broker_config(&Marker::Limit(80_000).to_string(), Marker::VALUE);
    assert_eq!(rate_after_30_s(&node, 1).await, 80_000);
}

#[tokio::test(start_paused = true)]
async fn the_destination_syncs_continuously() {
    let node = node(2, &[1, 2]);
    let record = |_| {
        node.manager
            .move_throttle()
            .record_fetched(&node.partition(0), 3 << 20, 99)
    };
    assert_eq!([0; 4].map(record), [false, false, true, false]);
}
