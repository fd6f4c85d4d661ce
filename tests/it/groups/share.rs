//! Tests for share groups: a member acquires records and acknowledges them, and the group's state
//! outlives a restart.

use std::time::{Duration, Instant};

use kafka_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use kafka_protocol::messages::share_fetch_request::{
    AcknowledgementBatch, FetchPartition, FetchTopic,
};
use kafka_protocol::messages::{
    IncrementalAlterConfigsRequest, ShareFetchRequest, ShareFetchResponse,
    ShareGroupHeartbeatRequest,
};
use test_client::{Client, TIMEOUT};

use super::{find_coordinator, group, text};
use crate::console::metrics;
use crate::node::Node;
use crate::records::{Topic, batch, create_topic, produce_request};

const MEMBER: &str = "AAAAAAAAAAAAAAAAAAAAEQ";
pub const GROUP_RESOURCE: i8 = 32;
const ACCEPT: i8 = 1;
const RELEASE: i8 = 2;

/// First offset, last offset and delivery count of acquired records.
type Acquired = (i64, i64, i16);

/// First offset, last offset and type of an acknowledgement.
type Acknowledgement = (i64, i64, i8);

#[test]
fn released_records_are_redelivered_but_accepted_ones_are_not() {
    let mut node = Node::start_with(&[
        ("offsets.topic.num.partitions", "1"),
        ("share.coordinator.state.topic.num.partitions", "1"),
        ("group.share.assignment.interval.ms", "0"),
        ("ottla.console.listeners", "127.0.0.1:0"),
    ]);
    let mut client = node.client();
    find_coordinator(&mut client);
    let topic = create_topic(&mut client, "t");
    configure(
        &mut client,
        GROUP_RESOURCE,
        "g",
        "share.auto.offset.reset",
        "earliest",
    );

    let four = produce_request(&topic, 13, -1, batch(&["a", "b", "c", "d"]));
    client.call(13, &four);
    join(&mut client, &topic);

    assert_eq!(read(&mut client, &topic, 0, &[]), [(0, 3, 1)]);
    let acknowledgements = [(0, 0, ACCEPT), (1, 1, RELEASE)];
    assert_eq!(read(&mut client, &topic, 1, &acknowledgements), [(1, 1, 2)]);

    // The lag does not include records that were acknowledged after an unacknowledged one.
    let response = client.call(1, &fetch(&topic, 2, &[(3, 3, ACCEPT)]));
    let mut partitions = response
        .responses
        .iter()
        .flat_map(|topic| &topic.partitions);
    assert!(
        response.error_code == 0
            && partitions.all(|partition| partition.acknowledge_error_code == 0)
    );
    let lag = r#"kafka_consumergroup_lag{consumergroup="g",topic="t",partition="0"}"#;
    assert_eq!(metrics(&node).get(lag), Some(&2.0));

    // Acquisition locks are lost in a restart, so the other records are delivered again.
    node.restart();
    let given = read(&mut node.client(), &topic, 0, &[]);
    let offsets: Vec<i64> = given
        .iter()
        .flat_map(|(first, last, _)| *first..=*last)
        .collect();
    assert_eq!(offsets, [1, 2], "{given:?}");
}

pub fn configure(client: &mut Client, resource_type: i8, resource: &str, key: &str, value: &str) {
    let config = AlterableConfig::default()
        .with_name(text(key))
        .with_value(Some(text(value)));
    let resource = AlterConfigsResource::default()
        .with_resource_type(resource_type)
        .with_resource_name(text(resource))
        .with_configs(vec![config]);
    let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
    assert_eq!(client.call(1, &request).responses[0].error_code, 0);
}

/// Sends heartbeats until the member has an assignment. The share state of the partition is then
/// initialized.
pub fn join(client: &mut Client, topic: &Topic) {
    let deadline = Instant::now() + TIMEOUT;
    let mut heartbeat = ShareGroupHeartbeatRequest::default()
        .with_group_id(group("g"))
        .with_member_id(text(MEMBER))
        .with_subscribed_topic_names(Some(vec![topic.name.clone()]));

    loop {
        let response = client.call(1, &heartbeat);
        assert_eq!(response.error_code, 0, "{:?}", response.error_message);
        if response
            .assignment
            .is_some_and(|assignment| !assignment.topic_partitions.is_empty())
        {
            return;
        }

        assert!(Instant::now() < deadline, "there is nothing to read");
        heartbeat = heartbeat
            .with_member_epoch(response.member_epoch)
            .with_subscribed_topic_names(None);
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// Acknowledges records, and fetches until there are new ones.
pub fn read(
    client: &mut Client,
    topic: &Topic,
    epoch: i32,
    acknowledgements: &[Acknowledgement],
) -> Vec<Acquired> {
    let deadline = Instant::now() + TIMEOUT;
    let mut request = fetch(topic, epoch, acknowledgements);

    loop {
        let response = client.call(1, &request);
        let given = acquired(&response);
        if !given.is_empty() {
            return given;
        }

        assert!(Instant::now() < deadline, "nothing comes: {response:?}");
        std::thread::sleep(Duration::from_millis(20));
        // If the node did not lead the partition yet, the share session was not created, so request
        // a new one with epoch 0 again. Otherwise, continue the session with the next epoch.
        let next_epoch = match request.share_session_epoch {
            0 => 0,
            epoch => epoch + 1,
        };
        request = fetch(topic, next_epoch, &[]);
    }
}

pub fn fetch(topic: &Topic, epoch: i32, acknowledgements: &[Acknowledgement]) -> ShareFetchRequest {
    let batches = acknowledgements.iter().map(|(first, last, kind)| {
        AcknowledgementBatch::default()
            .with_first_offset(*first)
            .with_last_offset(*last)
            .with_acknowledge_types(vec![*kind])
    });
    let partition = FetchPartition::default().with_acknowledgement_batches(batches.collect());
    let wanted = FetchTopic::default()
        .with_topic_id(topic.id)
        .with_partitions(vec![partition]);

    ShareFetchRequest::default()
        .with_group_id(Some(group("g")))
        .with_member_id(Some(text(MEMBER)))
        .with_share_session_epoch(epoch)
        .with_max_wait_ms(500)
        .with_min_bytes(1)
        .with_max_bytes(1 << 20)
        .with_max_records(100)
        .with_batch_size(100)
        .with_topics(vec![wanted])
}

fn acquired(response: &ShareFetchResponse) -> Vec<Acquired> {
    response
        .responses
        .iter()
        .flat_map(|topic| &topic.partitions)
        .flat_map(|partition| &partition.acquired_records)
        .map(|records| {
            (
                records.first_offset,
                records.last_offset,
                records.delivery_count,
            )
        })
        .collect()
}
