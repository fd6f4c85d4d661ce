//! Effects of advancing the clock. The timeouts are far longer than the tests may take.

use std::time::Duration;

use kafka_protocol::messages::add_partitions_to_txn_request::AddPartitionsToTxnTopic;
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::{
    AddPartitionsToTxnRequest, DescribeTransactionsRequest, GroupId, HeartbeatRequest,
    InitProducerIdRequest, InitProducerIdResponse, JoinGroupRequest, JoinGroupResponse,
    SyncGroupRequest, TransactionalId,
};
use ottla_testing::{Broker, Cluster, ErrorCode};

use crate::requests::{Requests, TOPIC, connect, connect_to_node, until};

const TIMEOUT_MS: i32 = 600_000;
const HALF_TIMEOUT: Duration = Duration::from_secs(300);
const DAY: Duration = Duration::from_secs(24 * 60 * 60);

#[test]
fn retention_deletes_records_and_the_cluster_stays_intact() {
    let cluster = Cluster::start_with(3, &[("broker.session.timeout.ms", "3600000")]).unwrap();
    let leader = connect_to_node(&cluster, 1).create_topic();
    let mut client = connect_to_node(&cluster, leader);
    until("the record is written", || client.produce("a") == 0);

    // The default retention time is seven days.
    cluster.advance_clock(6 * DAY).unwrap();
    assert_eq!(client.values(), ["a"]);

    cluster.advance_clock(2 * DAY).unwrap();
    assert_eq!(
        client.fetch().error_code,
        ErrorCode::OffsetOutOfRange.code()
    );

    assert_eq!(client.produce("b"), 0);
    let partition = client.metadata().topics[0].partitions[0].clone();
    assert_eq!((partition.leader_epoch, partition.isr_nodes.len()), (0, 3));
}

#[test]
fn sessions_of_group_members_expire() {
    let broker = Broker::start().unwrap();
    let mut client = connect(&broker);
    let group = GroupId("readers".into());
    client.find_coordinator(0, &group);

    let join = JoinGroupRequest::default()
        .with_group_id(group.clone())
        .with_session_timeout_ms(TIMEOUT_MS)
        .with_rebalance_timeout_ms(TIMEOUT_MS)
        .with_protocol_type("consumer".into())
        .with_protocols(vec![
            JoinGroupRequestProtocol::default().with_name("range".into()),
        ]);
    let mut joined = JoinGroupResponse::default();
    until("the member has joined", || {
        joined = client.call(3, &join);
        joined.error_code == 0
    });

    let sync = SyncGroupRequest::default()
        .with_group_id(group.clone())
        .with_member_id(joined.member_id.clone())
        .with_generation_id(joined.generation_id);
    assert_eq!(client.call(3, &sync).error_code, 0);

    // Each heartbeat renews the session, so it outlasts its timeout.
    let heartbeat = HeartbeatRequest::default()
        .with_group_id(group)
        .with_member_id(joined.member_id)
        .with_generation_id(joined.generation_id);
    for _ in 0..3 {
        broker.advance_clock(HALF_TIMEOUT).unwrap();
        assert_eq!(client.call(3, &heartbeat).error_code, 0);
    }

    broker.advance_clock(3 * HALF_TIMEOUT).unwrap();
    assert_eq!(
        client.call(3, &heartbeat).error_code,
        ErrorCode::UnknownMemberId.code()
    );
}

#[test]
fn transactions_time_out() {
    let broker = Broker::start().unwrap();
    let mut client = connect(&broker);
    let id = TransactionalId("writer".into());
    client.create_topic();
    client.find_coordinator(1, &id);

    let init = InitProducerIdRequest::default()
        .with_transactional_id(Some(id.clone()))
        .with_transaction_timeout_ms(TIMEOUT_MS);
    let mut producer = InitProducerIdResponse::default();
    until("the producer has an id", || {
        producer = client.call(4, &init);
        producer.error_code == 0
    });

    let topic = AddPartitionsToTxnTopic::default().with_name(TOPIC);
    let add = AddPartitionsToTxnRequest::default()
        .with_v3_and_below_transactional_id(id.clone())
        .with_v3_and_below_producer_id(producer.producer_id)
        .with_v3_and_below_producer_epoch(producer.producer_epoch)
        .with_v3_and_below_topics(vec![topic.with_partitions(vec![0])]);
    client.call(3, &add);

    let describe = DescribeTransactionsRequest::default().with_transactional_ids(vec![id]);
    let mut state = || {
        client.call(0, &describe).transaction_states[0]
            .transaction_state
            .to_string()
    };

    broker.advance_clock(HALF_TIMEOUT).unwrap();
    assert_eq!(state(), "Ongoing");

    broker.advance_clock(2 * HALF_TIMEOUT).unwrap();
    until("the transaction is aborted", || state() == "CompleteAbort");
}
