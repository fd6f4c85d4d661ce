//! Tests for a cluster in which one broker cannot write records: other replicas take over, and the
//! broker catches up without a restart when it can write again.

use std::io;
use std::path::Path;
use std::sync::Arc;

use kafka_protocol::messages::delete_records_request::{
    DeleteRecordsPartition, DeleteRecordsTopic,
};
use kafka_protocol::messages::{DeleteRecordsRequest, TopicName};
use nix::errno::Errno;
use ottla_base::ErrorCode;
use ottla_broker::Environment;
use ottla_storage::disk::{DiskOp, Faults};
use parking_lot::Mutex;

use crate::cluster::{
    controller_with, create_with, free_address, join_with, read, until, wait_until_led, write,
};
use crate::console::{HERE, metrics};
use crate::node::Node;
use crate::records::{Topic, batch, produce_request};

/// No follower leaves the ISR because of its lag during a test, and no broker is fenced.
const NO_TIMEOUTS: [(&str, &str); 2] = [
    ("replica.lag.time.max.ms", "900000"),
    ("broker.session.timeout.ms", "900000"),
];

/// Makes one kind of operation fail in the partitions of topics whose names start with "orders".
#[derive(Default)]
struct Failure(Mutex<Option<(DiskOp, Errno)>>);

impl Faults for Failure {
    fn before(&self, op: DiskOp, path: &Path) -> io::Result<()> {
        match *self.0.lock() {
            Some((failing, errno))
                if failing == op && path.to_string_lossy().contains("/orders") =>
            {
                Err(errno.into())
            }
            _ => Ok(()),
        }
    }
}

/// Two brokers; the disk of the second can fail.
struct Pair {
    second: Node,
    first: Node,
    failure: Arc<Failure>,
}

impl Pair {
    fn start() -> Self {
        let at = free_address();
        let first = controller_with(&at, "broker,controller", &NO_TIMEOUTS);
        let mut second = join_with(&at, "2", &[NO_TIMEOUTS[0], NO_TIMEOUTS[1], HERE]);
        let failure = Arc::new(Failure::default());
        second.restart_in(Environment {
            faults: Some(failure.clone()),
            ..Environment::default()
        });
        Self {
            second,
            first,
            failure,
        }
    }

    /// Creates a topic with one record.
    fn topic(&self, name: &str, replicas: &[i32]) -> Topic {
        let topic = create_with(&mut self.first.client(), name, replicas, 1);
        let mut isr = replicas.to_vec();
        isr.sort_unstable();
        self.wait_until_led(&topic, replicas[0], &isr);

        let leader = if replicas[0] == 1 {
            &self.first
        } else {
            &self.second
        };
        write(leader, &topic, "before");
        topic
    }

    fn fail(&self, failure: Option<(DiskOp, Errno)>) {
        *self.failure.0.lock() = failure;
    }

    fn wait_until_led(&self, topic: &Topic, leader: i32, isr: &[i32]) {
        wait_until_led(&[&self.first, &self.second], topic, leader, isr);
    }

    fn assert_second_rejects(&self, topic: &Topic) {
        let request = produce_request(topic, 12, -1, batch(&["rejected"]));
        let response = self.second.client().call(12, &request);
        let code = response.responses[0].partition_responses[0].error_code;
        assert_eq!(code, ErrorCode::KafkaStorageError.code());
    }
}

const FULL: Option<(DiskOp, Errno)> = Some((DiskOp::Write, Errno::ENOSPC));

#[test]
fn a_leader_with_a_full_disk_is_replaced_unless_it_is_the_last_replica() {
    let pair = Pair::start();
    let alone = pair.topic("orders-alone", &[2]);
    let topic = pair.topic("orders", &[2, 1]);

    pair.fail(FULL);
    pair.assert_second_rejects(&alone);
    pair.assert_second_rejects(&topic);
    pair.wait_until_led(&topic, 1, &[1]);
    write(&pair.first, &topic, "during");
    assert_eq!(read(&pair.second, &alone), ["before"]);

    pair.fail(None);
    pair.wait_until_led(&topic, 1, &[1, 2]);
    write(&pair.second, &alone, "after");

    // The second broker has caught up, so it can take over with all records.
    let Pair {
        mut first, second, ..
    } = pair;
    first.close();
    wait_until_led(&[&second], &topic, 2, &[2]);
    until("the records are committed", || {
        read(&second, &topic) == ["before", "during"]
    });
}

#[test]
fn a_follower_with_a_full_disk_does_not_delay_writes() {
    let pair = Pair::start();
    let topic = pair.topic("orders", &[1, 2]);

    pair.fail(FULL);
    write(&pair.first, &topic, "during");
    pair.wait_until_led(&topic, 1, &[1]);

    pair.fail(None);
    pair.wait_until_led(&topic, 1, &[1, 2]);
}

#[test]
fn records_are_deleted_on_a_follower_with_a_full_disk() {
    let pair = Pair::start();
    let topic = pair.topic("orders", &[1, 2]);
    pair.fail(FULL);
    write(&pair.first, &topic, "during");
    pair.wait_until_led(&topic, 1, &[1]);

    let deleted = DeleteRecordsTopic::default()
        .with_name(TopicName("orders".into()))
        .with_partitions(vec![DeleteRecordsPartition::default().with_offset(1)]);
    let request = DeleteRecordsRequest::default().with_topics(vec![deleted]);
    let response = pair.first.client().call(2, &request);
    assert_eq!(response.topics[0].partitions[0].low_watermark, 1);

    until("the follower has deleted the record", || {
        let samples = metrics(&pair.second);
        samples[r#"kafka_log_log_logstartoffset{topic="orders",partition="0"}"#] == 1.0
    });
}

#[test]
fn a_leader_that_cannot_create_its_log_is_replaced() {
    let pair = Pair::start();

    pair.fail(Some((DiskOp::Create, Errno::EMFILE)));
    let topic = create_with(&mut pair.first.client(), "orders", &[2, 1], 1);
    pair.wait_until_led(&topic, 1, &[1]);
    write(&pair.first, &topic, "during");

    pair.fail(None);
    pair.wait_until_led(&topic, 1, &[1, 2]);
}
