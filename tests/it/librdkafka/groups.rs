//! Rebalances of librdkafka's consumers with both group protocols.

use std::ops::Range;

use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer};

use super::{
    TOPIC, TestProducer, cluster_with_topic, consumer, flush, number, poll, producer, send, until,
};

const PARTITIONS: i32 = 4;

#[test]
fn a_classic_group_rebalances_eagerly() {
    rebalance(&[
        ("group.protocol", "classic"),
        ("partition.assignment.strategy", "range"),
        ("heartbeat.interval.ms", "200"),
    ]);
}

#[test]
fn a_classic_group_rebalances_cooperatively() {
    rebalance(&[
        ("group.protocol", "classic"),
        ("partition.assignment.strategy", "cooperative-sticky"),
        ("heartbeat.interval.ms", "200"),
    ]);
}

#[test]
fn a_group_of_the_consumer_protocol_rebalances() {
    rebalance(&[("group.protocol", "consumer")]);
}

/// A second member joins and leaves. The new owner of a partition continues at the committed
/// offset.
fn rebalance(settings: &[(&str, &str)]) {
    let cluster = cluster_with_topic(1, PARTITIONS);
    let producer = producer(&cluster, &[("enable.idempotence", "true")]);
    let join = || {
        let member = consumer(&cluster, settings);
        member.subscribe(&[TOPIC]).unwrap();
        member
    };

    let first = join();
    share_records(&producer, &[&first], 0..20);

    let second = join();
    share_records(&producer, &[&first, &second], 20..40);

    drop(second);
    share_records(&producer, &[&first], 40..60);
}

/// Waits for an even assignment, writes the numbers to the partitions in turn, and lets the members
/// read and commit them.
fn share_records(producer: &TestProducer, members: &[&BaseConsumer], numbers: Range<i32>) {
    until("the members have equal shares of the partitions", || {
        for member in members {
            assert!(
                poll(member).0.is_empty(),
                "a committed record was read again"
            );
        }

        let share = PARTITIONS as usize / members.len();
        members
            .iter()
            .all(|member| assignment(member).len() == share)
    });

    let mut assigned: Vec<i32> = members
        .iter()
        .flat_map(|member| assignment(member))
        .collect();
    assigned.sort_unstable();
    assert_eq!(assigned, Vec::from_iter(0..PARTITIONS));

    for number in numbers.clone() {
        send(producer, number % PARTITIONS, number..number + 1);
    }
    flush(producer);

    for member in members {
        let partitions = assignment(member);
        let is_assigned = |number: &i32| partitions.contains(&(number % PARTITIONS));
        let expected: Vec<i32> = numbers.clone().filter(is_assigned).collect();

        let mut received = Vec::new();
        until("the member receives the records of its partitions", || {
            received.extend(poll(member).0.iter().map(number));
            received.len() >= expected.len()
        });

        received.sort_unstable();
        assert_eq!(received, expected);
        member.commit_consumer_state(CommitMode::Sync).unwrap();
    }
}

fn assignment(member: &BaseConsumer) -> Vec<i32> {
    let assignment = member.assignment().unwrap();
    assignment
        .elements()
        .iter()
        .map(|entry| entry.partition())
        .collect()
}
