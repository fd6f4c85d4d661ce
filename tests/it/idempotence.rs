//! Retries of idempotent and transactional producers after the producer state was loaded from a
//! snapshot.
//!
//! A snapshot has only the last batch of each producer, so a log must never have two batches of a
//! producer without a response (decision 3).

use std::ops::Range;

use kafka_protocol::messages::{ProduceRequest, TransactionalId};
use kafka_protocol::protocol::StrBytes;
use ottla_broker::Environment;
use test_client::Client;

use crate::cluster::{
    NO_RETENTION, controller_with, create, free_address, join_with, until, wait_until_led,
};
use crate::node::Node;
use crate::records::{
    Topic, batch, batch_of, create_topic, end_offset, fetch_request, produce_request,
};

const VERSION: i16 = 9;
const NEVER_MS: i32 = 600_000;
/// Sequences of the batches that a producer has in flight.
const IN_FLIGHT: Range<i32> = 1..5;
const SETTINGS: [(&str, &str); 2] = [
    NO_RETENTION,
    ("transaction.partition.verification.enable", "false"),
];

#[derive(Clone, Copy, Debug, PartialEq)]
enum Producer {
    Idempotent,
    Transactional,
}

impl Producer {
    /// Returns a request with one record, whose offset should equal `sequence`.
    fn request(self, topic: &Topic, sequence: i32) -> ProduceRequest {
        let is_transactional = self == Self::Transactional;
        let records = batch_of(&["record"], |record| {
            record.producer_id = 7;
            record.producer_epoch = 0;
            record.sequence = sequence;
            record.transactional = is_transactional;
        });
        let id = is_transactional.then(|| TransactionalId(StrBytes::from_static_str("writer")));

        produce_request(topic, VERSION, -1, records)
            .with_transactional_id(id)
            .with_timeout_ms(NEVER_MS)
    }

    /// Writes one batch, and sends more behind a Fetch that delays their responses. Returns the
    /// open connection.
    fn leave_batches_unanswered(self, node: &Node, topic: &Topic) -> Client {
        let mut client = node.client();
        let empty = create_topic(&mut client, "empty");
        assert_eq!(write(&mut client, &self.request(topic, 0)), (0, 0));

        client.together(|client| {
            client.send(13, &fetch_request(&empty, 13, 0, NEVER_MS));
            for sequence in IN_FLIGHT {
                client.send(VERSION, &self.request(topic, sequence));
            }
        });
        until("a batch is appended", || {
            end_offset(&mut node.client(), topic, 7) > 1
        });
        client
    }

    fn assert_retries_succeed(self, node: &Node, topic: &Topic, offsets: [i64; 4]) {
        wait_until_led(&[node], topic, 1, &[1]);
        let mut client = node.client();
        let results = IN_FLIGHT.map(|sequence| write(&mut client, &self.request(topic, sequence)));
        assert_eq!(
            Vec::from_iter(results),
            offsets.map(|offset| (0, offset)),
            "{self:?}"
        );
    }
}

/// Returns the error code and the base offset.
fn write(client: &mut Client, request: &ProduceRequest) -> (i16, i64) {
    let response = client.call(VERSION, request);
    let partition = &response.responses[0].partition_responses[0];
    (partition.error_code, partition.base_offset)
}

#[test]
fn retries_succeed_after_a_clean_restart() {
    for producer in [Producer::Idempotent, Producer::Transactional] {
        let mut node = Node::start_with(&SETTINGS);
        let topic = create_topic(&mut node.client(), "orders");
        let _unanswered = producer.leave_batches_unanswered(&node, &topic);

        node.restart();

        producer.assert_retries_succeed(&node, &topic, [1, 2, 3, 4]);
    }
}

#[test]
fn retries_succeed_after_a_roll_and_a_crash() {
    let settings = [SETTINGS[0], SETTINGS[1], ("log.segment.bytes", "1048576")];
    for producer in [Producer::Idempotent, Producer::Transactional] {
        let mut node = Node::start_with(&settings);
        let topic = create_topic(&mut node.client(), "orders");
        let _unanswered = producer.leave_batches_unanswered(&node, &topic);

        let large = produce_request(&topic, VERSION, 1, batch(&[&"x".repeat(600_000)]));
        for _ in 0..2 {
            assert_eq!(write(&mut node.client(), &large).0, 0);
        }

        node.kill();
        let recovered = node.copy(&settings, Environment::default());

        producer.assert_retries_succeed(&recovered, &topic, [1, 4, 5, 6]);
    }
}

/// The log of a follower, which may be Apache Kafka, has the same batches. So the rule covers its
/// snapshots as well.
#[test]
fn a_producer_appends_one_batch_while_a_follower_is_stalled() {
    let at = free_address();
    let settings = [
        ("broker.session.timeout.ms", "600000"),
        ("replica.lag.time.max.ms", "600000"),
        ("controlled.shutdown.enable", "false"),
    ];
    let leader = controller_with(&at, "broker,controller", &settings);
    let mut follower = join_with(&at, "2", &settings);
    let topic = create(&mut leader.client(), "orders", &[1, 2]);
    wait_until_led(&[&leader, &follower], &topic, 1, &[1, 2]);

    let mut client = leader.client();
    assert_eq!(
        write(&mut client, &Producer::Idempotent.request(&topic, 0)),
        (0, 0)
    );
    let segment = leader.data().join("orders-0/00000000000000000000.log");
    let log_bytes = || std::fs::metadata(&segment).unwrap().len();
    let batch_bytes = log_bytes();
    follower.kill();

    client.together(|client| {
        for sequence in IN_FLIGHT {
            client.send(VERSION, &Producer::Idempotent.request(&topic, sequence));
        }
    });
    until("a batch is appended", || log_bytes() > batch_bytes);

    // Offset 2 shows that only one of the batches in flight was appended.
    let other = produce_request(&topic, VERSION, 1, batch(&["other"]));
    assert_eq!(write(&mut leader.client(), &other), (0, 2));
}
