//! Tests of the checks of the queue, of its batches, and of the retries.

use ottla_base::{TopicPartition, Uuid};
use ottla_metadata::records::{ConfigRecord, Record as MetadataRecord};
use ottla_replica::Partition;
use ottla_replica::share::offset_ranges::Cause;
use ottla_replica::test_node::{NODE_ID, TestNode, partition};
use ottla_storage::batch::control::{EndTxn, end_txn_marker};
use ottla_storage::batch::{BatchBuilder, BatchOptions, Codec, Record, ValidBatch, records};

use super::originals::DECOMPRESSED_BYTES_MAX;
use super::*;

const GROUP_RESOURCE: i8 = 32;

fn name_queue(node: &mut TestNode, name: &str) {
    node.apply(&[MetadataRecord::Config(ConfigRecord {
        resource_type: GROUP_RESOURCE,
        resource_name: "g".into(),
        name: "errors.deadletterqueue.topic.name".into(),
        value: Some(name.into()),
    })]);
}

#[test]
fn the_topic_must_be_meant_for_dead_letters() {
    let find = |node: &TestNode| Queue::find(&node.manager.config(), &node.image, "g", 5);
    let mut node = TestNode::new(1);
    assert_eq!(find(&node), Err(QueueError::NotConfigured));

    // Each step meets one more requirement, and reveals the next one.
    name_queue(&mut node, "q");
    assert!(matches!(find(&node), Err(QueueError::Prefix { .. })));

    node.set_broker_config("errors.deadletterqueue.topic.name.prefix", "");
    assert_eq!(find(&node), Err(QueueError::Missing("q".into())));

    node.set_broker_config("errors.deadletterqueue.auto.create.topics.enable", "true");
    assert_eq!(find(&node), Err(QueueError::NotCreated("q".into())));

    node.create_topic(
        "q",
        Uuid::from_u128(7),
        vec![partition(&[NODE_ID], &[NODE_ID]); 3],
    );
    assert_eq!(find(&node), Err(QueueError::NotEnabled("q".into())));

    node.set_config("q", "errors.deadletterqueue.group.enable", "true");
    node.set_config("q", "max.message.bytes", "5000");
    let queue = find(&node).unwrap();
    assert_eq!((queue.partition.partition, queue.leader), (2, NODE_ID));
    assert_eq!((queue.batch_bytes_max, queue.copies_records), (5000, false));

    name_queue(&mut node, "__consumer_offsets");
    assert!(matches!(find(&node), Err(QueueError::Internal(_))));
}

fn spec(ranges: &[(i64, i64)], bytes_max: usize) -> BatchSpec {
    let range = |&(first_offset, last_offset)| DeadLetterRange {
        first_offset,
        last_offset,
        delivery_count: 2,
        cause: Cause::Rejected,
    };
    BatchSpec {
        group_id: "g".into(),
        source: TopicPartition {
            topic: "t".into(),
            partition: 5,
        },
        ranges: ranges.iter().map(range).collect(),
        end_offset: i64::MAX,
        bytes_max,
        now_ms: 1000,
    }
}

fn original(value_bytes: usize) -> Option<Record> {
    Some(Record {
        offset: 0,
        timestamp: 0,
        key: Some("key".into()),
        value: Some(vec![7; value_bytes].into()),
        headers: Default::default(),
    })
}

fn decoded(batch: &Batch) -> Vec<Record> {
    records(&batch.bytes, usize::MAX)
        .unwrap()
        .map(Result::unwrap)
        .collect()
}

#[test]
fn batches_are_filled_up_to_the_limit_of_the_topic() {
    // More than 64 records, so that the offset delta needs two bytes.
    let exact = spec(&[(0, 69)], usize::MAX)
        .build(|_| original(64))
        .bytes
        .len();

    for (bytes_max, count) in [(exact, 70), (exact - 1, 69)] {
        let batch = spec(&[(0, 9), (10, 99), (200, 200)], bytes_max).build(|_| original(64));
        assert_eq!(batch.record_count, count);
        assert_eq!(
            batch.remaining,
            spec(&[(count as i64, 99), (200, 200)], 0).ranges
        );
    }

    let large = spec(&[(0, 99)], usize::MAX).build(|_| original(400_000));
    assert_eq!(large.record_count, 2);
}

#[test]
fn a_record_that_is_too_large_is_written_without_key_and_value() {
    let exact = spec(&[(3, 3)], usize::MAX)
        .build(|_| original(5000))
        .bytes
        .len();

    for (bytes_max, has_key, has_value) in [
        (exact, true, true),
        (exact - 1, false, false),
        (1, false, false),
    ] {
        let batch = spec(&[(3, 3)], bytes_max).build(|_| original(5000));
        let record = &decoded(&batch)[0];
        assert_eq!(
            (record.key.is_some(), record.value.is_some()),
            (has_key, has_value)
        );
        assert_eq!(record.headers.iter().count(), 6);
    }
}

fn append(partition: &Arc<Partition>, codec: Codec, values: &[&[u8]]) {
    let mut builder = BatchBuilder::new(BatchOptions {
        codec,
        ..BatchOptions::default()
    });
    for value in values {
        builder.append(0, None, Some(value), &[]);
    }

    let batch = ValidBatch::trusted(&builder.build()).unwrap();
    let appended = partition.append_blocking(batch, AppendOrigin::Client, Acks::All, 0);
    appended.unwrap();
}

#[test]
fn originals_are_read_from_batches_of_every_codec() {
    let (_node, source) = TestNode::with_leader();
    for codec in [
        Codec::None,
        Codec::Gzip,
        Codec::Snappy,
        Codec::Lz4,
        Codec::Zstd,
    ] {
        append(
            &source,
            codec,
            &[b"first", b"skipped", codec.name().as_bytes()],
        );
    }

    let log = source.log();
    let mut originals = Originals::new(&log, Bytes::new(), 1000);
    let values =
        [0, 2, 5, 8, 9, 11, 14].map(|offset| originals.get(offset).unwrap().value.unwrap());
    let none = Codec::None.name();
    assert_eq!(
        values,
        ["first", none, "gzip", "snappy", "first", "lz4", "zstd"]
    );
}

#[test]
fn deleted_records_markers_and_huge_batches_are_not_copied() {
    let (_node, source) = TestNode::with_leader();
    append(&source, Codec::None, &[b"deleted", b"kept"]);
    append(
        &source,
        Codec::Zstd,
        &[b"small", &vec![0; DECOMPRESSED_BYTES_MAX]],
    );

    let marker = ValidBatch::trusted(&end_txn_marker(EndTxn::Abort, 1, 0, 0, 0)).unwrap();
    let origin = AppendOrigin::TxnMarker {
        transaction_version: 1,
    };
    source
        .append_blocking(marker, origin, Acks::All, 0)
        .unwrap();

    append(&source, Codec::None, &[b"last"]);
    source.delete_records_before(1).unwrap();

    let log = source.log();
    let copied = |queue_bytes_max| {
        let mut originals = Originals::new(&log, Bytes::new(), queue_bytes_max);
        (0..8)
            .filter(|offset| originals.get(*offset).is_some())
            .collect::<Vec<i64>>()
    };
    assert_eq!(copied(1000), [1, 5]);
    assert_eq!(copied(2 * DECOMPRESSED_BYTES_MAX), [1, 2, 3, 5]);
}

#[tokio::test(start_paused = true)]
async fn only_temporary_errors_are_retried() {
    for (error, expected) in [
        (ErrorCode::NotLeaderOrFollower, &[0, 1, 3, 7, 15][..]),
        (ErrorCode::TopicAuthorizationFailed, &[0]),
    ] {
        let start = Instant::now();
        let mut seconds = Vec::new();

        let result: Result<(), _> = with_retries(|| {
            seconds.push(start.elapsed().as_secs());
            std::future::ready(Err(WriteError::Produce(error)))
        })
        .await;

        assert!(result.is_err());
        assert_eq!(seconds, expected);
    }
}
