//! Tests for fetch sessions with many partitions. A Fetch request takes only 45 bytes, so a session
//! may have only one waiting fetch at a time.

use kafka_protocol::messages::create_topics_request::CreatableTopic;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::{BrokerId, CreateTopicsRequest, FetchRequest, TopicName};
use kafka_protocol::protocol::StrBytes;
use ottla_base::ErrorCode;
use test_client::Client;

use crate::node::Node;
use crate::own_process::in_own_process;

const VERSION: i16 = 13;
const PARTITIONS: i32 = 100;
/// Maximum wait time of a fetch, longer than any test waits for a response.
const FOREVER_MS: i32 = 600_000;

/// Opens a session over all partitions of a new topic and returns its id.
fn open_session(client: &mut Client) -> i32 {
    let topic = CreatableTopic::default()
        .with_name(TopicName(StrBytes::from_static_str("many")))
        .with_num_partitions(PARTITIONS)
        .with_replication_factor(1);
    let request = CreateTopicsRequest::default()
        .with_topics(vec![topic])
        .with_timeout_ms(5000);
    let created = &client.call(7, &request).topics[0];
    assert_eq!(created.error_code, 0, "{:?}", created.error_message);

    let partition = |index| {
        FetchPartition::default()
            .with_partition(index)
            .with_partition_max_bytes(1000)
    };
    let topic = FetchTopic::default()
        .with_topic_id(created.topic_id)
        .with_partitions((0..PARTITIONS).map(partition).collect());
    let opened = client.call(VERSION, &poll(0, 0, 0).with_topics(vec![topic]));
    assert_eq!(opened.error_code, 0);
    opened.session_id
}

/// Returns a Fetch request that waits for new records in any partition of the session.
fn poll(session_id: i32, epoch: i32, max_wait_ms: i32) -> FetchRequest {
    FetchRequest::default()
        .with_replica_id(BrokerId(-1))
        .with_session_id(session_id)
        .with_session_epoch(epoch)
        .with_max_wait_ms(max_wait_ms)
        .with_min_bytes(1)
        .with_max_bytes(1 << 20)
}

#[test]
fn pipelined_fetches_wait_one_after_the_other() {
    in_own_process(|| {
        const POLLS: i32 = 5;
        let node = Node::start();
        let mut client = node.client();
        let session_id = open_session(&mut client);

        let sent: Vec<i32> = client.together(|client| {
            let send = |epoch| client.send(VERSION, &poll(session_id, epoch, 1));
            (1..=POLLS).map(send).collect()
        });

        // The broker must process the fetches one after another; otherwise the earlier ones would
        // fail with an old session epoch.
        for correlation_id in sent {
            let response = client.receive::<FetchRequest>(VERSION, correlation_id);
            assert_eq!((response.error_code, response.session_id), (0, session_id));
        }
    });
}

#[test]
fn a_second_fetch_ends_a_session_that_has_a_waiting_one() {
    in_own_process(|| {
        let node = Node::start();
        let mut first = node.client();
        let mut second = node.client();
        let session_id = open_session(&mut first);

        let waiting = first.send(VERSION, &poll(session_id, 1, FOREVER_MS));
        // The request with epoch 2 is rejected until the node has started the fetch with epoch 1.
        let mut poll_next = || second.call(VERSION, &poll(session_id, 2, 0)).error_code;
        while poll_next() == ErrorCode::InvalidFetchSessionEpoch.code() {}

        assert_eq!(poll_next(), ErrorCode::FetchSessionIdNotFound.code());
        let ended = first.receive::<FetchRequest>(VERSION, waiting);
        assert_eq!((ended.error_code, ended.responses.len()), (0, 0));
    });
}
