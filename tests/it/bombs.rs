//! Tests with decompression bombs: batches within the size limits that decompress to hundreds of
//! times their size. Validating them takes long, but must not delay other requests.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::{ListOffsetsRequest, MetadataRequest, ProduceRequest};
use ottla_storage::batch::{
    BatchBuilder, BatchOptions, Codec, CompressionType, TimestampType, ValidationRules, WorkBudget,
    validate,
};

use crate::node::Node;
use crate::quotas;
use crate::records::{create_topic, produce_request};

const VERSION: i16 = 9;
/// Minimum time that the validation of a bomb must take on this machine.
const LONG: Duration = Duration::from_millis(100);
/// Time to wait until the broker has received the bomb.
const ARRIVED: Duration = Duration::from_millis(20);
const VALUE_BYTES: usize = 100_000;
/// No machine decompresses these 100 MB within the quota of [`set_request_quota`].
const RECORDS_ABOVE_QUOTA: usize = 1000;
/// Number of requests that another client sends in sequence while the bomb is validated.
const QUESTIONS: usize = 3;
/// Size of the pool for blocking tasks. A broker has hundreds of these threads; a smaller pool can
/// be filled with fewer bombs.
const BLOCKING_THREADS: usize = 30;
const CROWD: usize = BLOCKING_THREADS + 20;
/// Number of attempts, because on a busy machine the bomb may be validated before the other
/// requests are sent.
const ATTEMPTS: usize = 10;

#[test]
fn decompression_bombs_do_not_delay_others() {
    let mut node = Node::start();
    // With a single thread, a bomb that blocks one thread blocks all requests.
    node.restart_on(1, BLOCKING_THREADS);
    let topic = create_topic(&mut node.client(), "bombs");
    let request = produce_request(&topic, VERSION, 1, long_bomb());

    let is_beside = (0..ATTEMPTS).any(|_| get_responses_before(&node, &request));
    assert!(is_beside, "no response arrived before the bomb was checked");
}

#[test]
fn many_decompression_bombs_do_not_use_all_threads() {
    let mut node = Node::start();
    node.restart_on(2, BLOCKING_THREADS);
    let topic = create_topic(&mut node.client(), "bombs");
    let request = produce_request(&topic, VERSION, 1, long_bomb());

    let is_beside = (0..ATTEMPTS).any(|_| get_responses_beside(&node, &request));
    assert!(
        is_beside,
        "no response arrived before threads were free again"
    );
}

/// There are more clients than CPU permits, so some bombs wait for one and are validated in another
/// task.
#[test]
fn decompression_counts_towards_the_request_quota() {
    let node = Node::start();
    let topic = create_topic(&mut node.client(), "bombs");
    set_request_quota(&node);
    let request = produce_request(&topic, VERSION, 1, bomb(RECORDS_ABOVE_QUOTA));

    let count = thread::available_parallelism().unwrap().get() + 4;
    let mut bombers: Vec<_> = (0..count).map(|_| node.client()).collect();
    let mut sent = Vec::new();
    for (index, bomber) in bombers.iter_mut().enumerate() {
        bomber.client_id = format!("bomber-{index}").leak();
        sent.push(bomber.send(VERSION, &request));
    }

    for (bomber, sent) in bombers.iter_mut().zip(sent) {
        let response = bomber.receive::<ProduceRequest>(VERSION, sent);
        assert_eq!(response.responses[0].partition_responses[0].error_code, 0);
        assert!(
            response.throttle_time_ms > 0,
            "{} is not throttled",
            bomber.client_id
        );
    }
}

#[test]
fn a_lookup_by_timestamp_counts_towards_the_request_quota() {
    let node = Node::start_with(&[("log.retention.ms", "-1")]);
    let mut client = node.client();
    let topic = create_topic(&mut client, "bombs");
    client.call(
        VERSION,
        &produce_request(&topic, VERSION, 1, bomb(RECORDS_ABOVE_QUOTA)),
    );
    set_request_quota(&node);

    let last = RECORDS_ABOVE_QUOTA as i64 - 1;
    let wanted = ListOffsetsTopic::default()
        .with_name(topic.name)
        .with_partitions(vec![ListOffsetsPartition::default().with_timestamp(last)]);
    let response = client.call(
        5,
        &ListOffsetsRequest::default()
            .with_replica_id((-1).into())
            .with_topics(vec![wanted]),
    );

    assert_eq!(response.topics[0].partitions[0].offset, last);
    assert!(response.throttle_time_ms > 0);
}

/// Limits each client id to 2 ms of request time in 10 s.
fn set_request_quota(node: &Node) {
    let code = quotas::set(
        &mut node.client(),
        &[("client-id", None)],
        "request_percentage",
        Some(0.02),
    );
    assert_eq!(code, 0);
}

/// Returns whether other requests are answered while more bombs are being validated than the pool
/// has threads.
fn get_responses_beside(node: &Node, bomb: &ProduceRequest) -> bool {
    let mut other = node.client();
    other.call(VERSION, &MetadataRequest::default());

    let mut bombers: Vec<_> = (0..CROWD).map(|_| node.client()).collect();
    let sent: Vec<i32> = bombers
        .iter_mut()
        .map(|bomber| bomber.send(VERSION, bomb))
        .collect();

    let checked = AtomicUsize::new(0);
    thread::scope(|scope| {
        for (bomber, sent) in bombers.iter_mut().zip(sent) {
            let checked = &checked;
            scope.spawn(move || {
                let response = bomber.receive::<ProduceRequest>(VERSION, sent);
                checked.fetch_add(1, Ordering::AcqRel);
                assert_eq!(response.responses[0].partition_responses[0].error_code, 0);
            });
        }

        thread::sleep(ARRIVED);
        for _ in 0..QUESTIONS {
            other.call(VERSION, &MetadataRequest::default());
        }
        checked.load(Ordering::Acquire) < CROWD - BLOCKING_THREADS
    })
}

/// Returns whether other requests are answered while the bomb is validated.
fn get_responses_before(node: &Node, bomb: &ProduceRequest) -> bool {
    let mut bomber = node.client();
    let mut other = node.client();
    other.call(VERSION, &MetadataRequest::default());

    let is_over = AtomicBool::new(false);
    let sent = bomber.send(VERSION, bomb);
    thread::scope(|scope| {
        scope.spawn(|| {
            let response = bomber.receive::<ProduceRequest>(VERSION, sent);
            is_over.store(true, Ordering::Release);
            let code = response.responses[0].partition_responses[0].error_code;
            assert_eq!(code, 0, "a bomb within the limits is a batch");
        });

        thread::sleep(ARRIVED);
        for _ in 0..QUESTIONS {
            other.call(VERSION, &MetadataRequest::default());
        }
        !is_over.load(Ordering::Acquire)
    })
}

/// Returns a batch that is within the size limit of every topic and takes long to validate.
fn long_bomb() -> Bytes {
    let mut records = 10;
    loop {
        let bomb = bomb(records);
        let started_at = Instant::now();
        validate(bomb.clone(), &rules(), 0, &mut WorkBudget::unlimited()).unwrap();
        if started_at.elapsed() >= LONG {
            return bomb;
        }
        records *= 2;
    }
}

/// Returns a gzip batch of records that consist of zeros. Their timestamps equal their offsets.
fn bomb(records: usize) -> Bytes {
    let mut builder = BatchBuilder::new(BatchOptions {
        codec: Codec::Gzip,
        ..BatchOptions::default()
    });
    for timestamp in 0..records {
        builder.append(timestamp as i64, None, Some(&[0; VALUE_BYTES]), &[]);
    }
    builder.build()
}

fn rules() -> ValidationRules {
    ValidationRules {
        max_message_bytes: 1 << 20,
        max_decompressed_message_bytes: usize::MAX,
        compact: false,
        compression: CompressionType::Producer,
        timestamp_type: TimestampType::CreateTime,
        before_max_ms: i64::MAX,
        after_max_ms: i64::MAX,
    }
}
