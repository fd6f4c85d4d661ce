//! Tests for groups of the consumer protocol: members join, share partitions, learn of changed
//! topics, and leave. Group configs apply at once, and a restart preserves the group.

use std::thread::sleep;
use std::time::{Duration, Instant};

use kafka_protocol::messages::consumer_group_describe_response::DescribedGroup;
use kafka_protocol::messages::consumer_group_heartbeat_request::TopicPartitions;
use kafka_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use kafka_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use kafka_protocol::messages::{
    ConsumerGroupDescribeRequest, ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse,
    CreatePartitionsRequest, IncrementalAlterConfigsRequest,
};
use ottla_base::{ErrorCode, Uuid};
use test_client::{Client, TIMEOUT};

use super::share::GROUP_RESOURCE;
use super::{code, create_topic, find_coordinator, group, is_starting, text, topic};
use crate::node::Node;

fn start() -> Node {
    // Compute new assignments without a delay, so that the result does not depend on the speed of
    // the test.
    Node::start_with(&[
        ("offsets.topic.num.partitions", "4"),
        ("group.consumer.assignment.interval.ms", "0"),
    ])
}

/// Client-side state of a group member.
struct Member {
    id: String,
    epoch: i32,
    owned: Vec<i32>,
}

impl Member {
    fn new(id: &str) -> Self {
        Self {
            id: id.to_owned(),
            epoch: 0,
            owned: Vec::new(),
        }
    }

    /// Returns a heartbeat request with all fields set.
    fn request(&self, topic_id: Uuid) -> ConsumerGroupHeartbeatRequest {
        let mut owned = Vec::new();
        if !self.owned.is_empty() {
            let partitions = TopicPartitions::default()
                .with_topic_id(topic_id)
                .with_partitions(self.owned.clone());
            owned.push(partitions);
        }

        ConsumerGroupHeartbeatRequest::default()
            .with_group_id(group("g"))
            .with_member_id(text(&self.id))
            .with_member_epoch(self.epoch)
            .with_rebalance_timeout_ms(60_000)
            .with_subscribed_topic_names(Some(vec![topic("t")]))
            .with_topic_partitions(Some(owned))
    }

    /// Sends a heartbeat and applies the assignment in the response.
    fn beat(
        &mut self,
        client: &mut Client,
        version: i16,
        topic_id: Uuid,
    ) -> ConsumerGroupHeartbeatResponse {
        let response = client.call(version, &self.request(topic_id));
        if response.error_code != 0 {
            return response;
        }

        self.epoch = response.member_epoch;
        if let Some(assignment) = &response.assignment {
            let partitions = assignment
                .topic_partitions
                .iter()
                .flat_map(|t| &t.partitions);
            self.owned = partitions.copied().collect();
        }
        response
    }
}

fn describe(client: &mut Client, version: i16, id: &str) -> DescribedGroup {
    let request = ConsumerGroupDescribeRequest::default()
        .with_group_ids(vec![group(id)])
        .with_include_authorized_operations(true);
    client.call(version, &request).groups.remove(0)
}

/// Sends heartbeats until the group is stable, and returns the partitions of each member.
fn settle(client: &mut Client, topic_id: Uuid, members: &mut [Member]) -> Vec<Vec<i32>> {
    for _ in 0..4 * members.len() {
        for member in &mut *members {
            assert_eq!(member.beat(client, 1, topic_id).error_code, 0);
        }
    }
    members.iter().map(|member| member.owned.clone()).collect()
}

#[test]
fn members_share_existing_and_new_partitions() {
    let node = start();
    let mut client = node.client();
    find_coordinator(&mut client);
    let topic_id = create_topic(&mut client, "t");

    let mut members = [Member::new("a"), Member::new("b")];
    assert_eq!(settle(&mut client, topic_id, &mut members[..1]), [[0, 1]]);
    let shared = settle(&mut client, topic_id, &mut members);
    assert_eq!(shared.iter().map(Vec::len).collect::<Vec<_>>(), [1, 1]);

    let more = CreatePartitionsTopic::default()
        .with_name(topic("t"))
        .with_count(6)
        .with_assignments(None);
    let request = CreatePartitionsRequest::default()
        .with_topics(vec![more])
        .with_timeout_ms(5000);
    assert_eq!(client.call(3, &request).results[0].error_code, 0);
    let mut shared = settle(&mut client, topic_id, &mut members).concat();
    shared.sort_unstable();
    assert_eq!(shared, [0, 1, 2, 3, 4, 5]);

    let described = describe(&mut client, 1, "g");
    assert_eq!(
        (described.group_state.as_str(), described.members.len()),
        ("Stable", 2)
    );
    assert_eq!(described.group_epoch, members[0].epoch);
    assert_eq!(described.members[0].member_type, 1);
    assert_eq!(described.members[0].client_host.as_str(), "/127.0.0.1");
    assert_eq!(
        described.members[0].assignment,
        described.members[0].target_assignment
    );

    // A heartbeat with epoch -1 leaves the group.
    let leaving = Member {
        epoch: -1,
        ..Member::new("a")
    };
    assert_eq!(client.call(1, &leaving.request(topic_id)).member_epoch, -1);
    assert_eq!(settle(&mut client, topic_id, &mut members[1..])[0].len(), 6);
}

/// The response to a join does not wait until the regular expression is resolved. A later heartbeat
/// returns the assignment.
#[test]
fn a_regular_expression_is_resolved_apart_from_the_heartbeat() {
    let node = start();
    let mut client = node.client();
    find_coordinator(&mut client);
    let topic_id = create_topic(&mut client, "t");

    let beat = |client: &mut Client, epoch: i32, regex: Option<&str>| {
        let joins = regex.is_some();
        let request = ConsumerGroupHeartbeatRequest::default()
            .with_group_id(group("g"))
            .with_member_id(text("a"))
            .with_member_epoch(epoch)
            .with_rebalance_timeout_ms(if joins { 60_000 } else { -1 })
            .with_subscribed_topic_regex(regex.map(text))
            .with_topic_partitions(joins.then(Vec::new));
        client.call(1, &request)
    };

    let refused = beat(&mut client, 0, Some("(?:.?){5000}x"));
    assert_eq!(
        refused.error_code,
        code(ErrorCode::InvalidRegularExpression)
    );

    let mut response = beat(&mut client, 0, Some("t|other.*"));
    let started = Instant::now();
    while response
        .assignment
        .as_ref()
        .is_none_or(|found| found.topic_partitions.is_empty())
    {
        assert!(
            response.error_code == 0 && started.elapsed() < TIMEOUT,
            "{response:?}"
        );
        sleep(Duration::from_millis(10));
        response = beat(&mut client, response.member_epoch, None);
    }

    let assigned = response.assignment.unwrap().topic_partitions;
    assert_eq!((assigned.len(), assigned[0].topic_id), (1, topic_id));
}

#[test]
fn only_version_0_generates_member_ids() {
    let node = start();
    let mut client = node.client();
    find_coordinator(&mut client);
    let topic_id = create_topic(&mut client, "t");

    let given = Member::new("").beat(&mut client, 0, topic_id);
    let id = given.member_id.expect("an id").to_string();
    assert_eq!((given.error_code, id.len()), (0, 22));

    let mut member = Member {
        epoch: given.member_epoch,
        ..Member::new(&id)
    };
    assert_eq!(member.beat(&mut client, 0, topic_id).error_code, 0);
    assert_eq!(describe(&mut client, 0, "g").members[0].member_type, -1);

    let refused = Member::new("").beat(&mut client, 1, topic_id);
    assert_eq!(refused.error_code, code(ErrorCode::InvalidRequest));
    assert!(refused.error_message.is_some() && refused.member_id.is_none());
}

#[test]
fn group_configs_apply_immediately_and_after_a_restart() {
    let mut node = start();
    let mut client = node.client();
    find_coordinator(&mut client);
    let topic_id = create_topic(&mut client, "t");
    let mut members = [Member::new("a")];
    settle(&mut client, topic_id, &mut members);

    let heartbeat = AlterableConfig::default()
        .with_name(text("consumer.heartbeat.interval.ms"))
        .with_config_operation(0)
        .with_value(Some(text("7000")));
    let resource = AlterConfigsResource::default()
        .with_resource_type(GROUP_RESOURCE)
        .with_resource_name(text("g"))
        .with_configs(vec![heartbeat]);
    let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
    assert_eq!(client.call(1, &request).responses[0].error_code, 0);

    let response = members[0].beat(&mut client, 1, topic_id);
    assert_eq!(response.heartbeat_interval_ms, 7000);

    node.restart();
    let mut client = node.client();
    let deadline = Instant::now() + TIMEOUT;
    let response = loop {
        let response = members[0].beat(&mut client, 1, topic_id);
        if !is_starting(response.error_code) || Instant::now() > deadline {
            break response;
        }
        sleep(Duration::from_millis(20));
    };

    assert_eq!(
        (response.error_code, response.member_epoch),
        (0, members[0].epoch)
    );
    assert_eq!(response.heartbeat_interval_ms, 7000);
    assert_eq!(members[0].owned, [0, 1]);
}

#[test]
fn without_the_protocol_its_requests_are_refused() {
    let node = Node::start_with(&[("group.coordinator.rebalance.protocols", "classic")]);
    let mut client = node.client();
    let refused = code(ErrorCode::UnsupportedVersion);
    let response = Member::new("a").beat(&mut client, 1, Uuid::nil());
    assert_eq!(response.error_code, refused);
    assert_eq!(describe(&mut client, 1, "g").error_code, refused);
}
