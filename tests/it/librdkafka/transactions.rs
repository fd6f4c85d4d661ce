//! Transactions of librdkafka: isolation, offsets of a group, and fencing.

use std::ops::Range;

use ottla_testing::Cluster;
use rdkafka::Offset;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::producer::Producer;

use super::{
    TIMEOUT, TOPIC, TestProducer, cluster_with_topic, consumer, first_partition_at, flush, poll,
    producer, read_numbers, send, until,
};

const READ_COMMITTED: &[(&str, &str)] = &[("isolation.level", "read_committed")];
const READ_UNCOMMITTED: &[(&str, &str)] = &[("isolation.level", "read_uncommitted")];

#[test]
fn read_committed_omits_open_and_aborted_transactions() {
    let cluster = cluster_with_topic(1, 1);
    let producer = transactional_producer(&cluster);

    begin_with(&producer, 0..2);
    producer.commit_transaction(TIMEOUT).unwrap();
    begin_with(&producer, 2..4);
    assert_eq!(read_numbers(&cluster, READ_COMMITTED), [0, 1]);
    assert_eq!(read_numbers(&cluster, READ_UNCOMMITTED), [0, 1, 2, 3]);

    producer.abort_transaction(TIMEOUT).unwrap();
    begin_with(&producer, 4..6);
    producer.commit_transaction(TIMEOUT).unwrap();
    assert_committed(&cluster, &[0, 1, 4, 5]);
    assert_eq!(read_numbers(&cluster, READ_UNCOMMITTED), [0, 1, 2, 3, 4, 5]);
}

#[test]
fn offsets_are_committed_and_aborted_with_their_transaction() {
    let cluster = cluster_with_topic(1, 1);
    let producer = transactional_producer(&cluster);
    begin_with(&producer, 0..3);
    producer.commit_transaction(TIMEOUT).unwrap();

    let member = consumer(&cluster, READ_COMMITTED);
    member.subscribe(&[TOPIC]).unwrap();
    until("the member receives a record", || {
        !poll(&member).0.is_empty()
    });

    let begin_with_offset = |offset| {
        let offsets = first_partition_at(Offset::Offset(offset));
        let group = member.group_metadata().unwrap();
        producer.begin_transaction().unwrap();
        producer
            .send_offsets_to_transaction(&offsets, &group, TIMEOUT)
            .unwrap();
    };

    begin_with_offset(1);
    producer.commit_transaction(TIMEOUT).unwrap();
    assert_eq!(stable_offset(&member), Offset::Offset(1));

    begin_with_offset(2);
    producer.abort_transaction(TIMEOUT).unwrap();
    assert_eq!(stable_offset(&member), Offset::Offset(1));
}

#[test]
fn a_new_producer_fences_the_old_one_and_aborts_its_transaction() {
    let cluster = cluster_with_topic(1, 1);
    let old = transactional_producer(&cluster);
    begin_with(&old, 0..2);

    let new = transactional_producer(&cluster);
    let Err(KafkaError::Transaction(error)) = old.commit_transaction(TIMEOUT) else {
        panic!("the commit of the fenced producer did not fail with a transaction error");
    };
    assert_eq!(
        (error.code(), error.is_fatal()),
        (RDKafkaErrorCode::Fenced, true)
    );

    begin_with(&new, 2..4);
    new.commit_transaction(TIMEOUT).unwrap();
    assert_committed(&cluster, &[2, 3]);
}

fn transactional_producer(cluster: &Cluster) -> TestProducer {
    let settings = [
        ("transactional.id", "checkout"),
        ("transaction.timeout.ms", "600000"),
    ];
    let producer = producer(cluster, &settings);
    producer.init_transactions(TIMEOUT).unwrap();
    producer
}

/// Begins a transaction, and waits until its records are in the log.
fn begin_with(producer: &TestProducer, numbers: Range<i32>) {
    producer.begin_transaction().unwrap();
    send(producer, 0, numbers);
    flush(producer);
}

/// The coordinator responds to a commit before it writes the markers, so the last transaction
/// becomes visible later.
fn assert_committed(cluster: &Cluster, expected: &[i32]) {
    let mut numbers = Vec::new();
    until("the last transaction is visible", || {
        numbers = read_numbers(cluster, READ_COMMITTED);
        numbers.last() == expected.last()
    });
    assert_eq!(numbers, expected);
}

/// Returns the committed offset of the group, as soon as no transaction with an offset is pending.
fn stable_offset(member: &BaseConsumer) -> Offset {
    let mut offset = None;
    until("the offset is stable", || {
        offset = member.committed(TIMEOUT).ok().and_then(|offsets| {
            let entry = offsets.find_partition(TOPIC, 0)?;
            entry.error().is_ok().then(|| entry.offset())
        });
        offset.is_some()
    });
    offset.unwrap()
}
