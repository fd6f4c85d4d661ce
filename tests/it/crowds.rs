//! Tests with requests that contain as many names as possible. Their time and memory must be
//! proportional to the request size.

use kafka_protocol::messages::alter_replica_log_dirs_request::{
    AlterReplicaLogDir, AlterReplicaLogDirTopic,
};
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::{
    AlterReplicaLogDirsRequest, DescribeConfigsRequest, MetadataRequest, TopicName,
};
use kafka_protocol::protocol::StrBytes;
use ottla_base::ErrorCode;

use crate::node::Node;

/// Number of names in a request. Processing them in quadratic time would exceed any client's
/// timeout.
const CROWD: usize = 300_000;

fn names() -> impl Iterator<Item = TopicName> {
    (0..CROWD).map(|index| TopicName(StrBytes::from_string(format!("t{index}"))))
}

#[test]
fn topics_that_cannot_be_made_are_refused_one_by_one() {
    let node = Node::start();
    let topics = names().map(|name| MetadataRequestTopic::default().with_name(Some(name)));
    let request = MetadataRequest::default()
        .with_topics(Some(topics.collect()))
        .with_allow_auto_topic_creation(true);

    let returned = node.client().call(12, &request).topics;
    assert_eq!(returned.len(), CROWD);
    let refused = ErrorCode::UnknownTopicOrPartition.code();
    assert!(returned.iter().all(|topic| topic.error_code == refused));
}

#[test]
fn replicas_are_moved_topic_by_topic() {
    let node = Node::start();
    // Use only half of the names, because the request contains each topic twice and is limited to
    // half a million partitions.
    let topics = names().take(CROWD / 2).map(|name| {
        AlterReplicaLogDirTopic::default()
            .with_name(name)
            .with_partitions(vec![0])
    });
    let dir = AlterReplicaLogDir::default()
        .with_path(StrBytes::from_static_str("/nowhere"))
        .with_topics(topics.collect());
    // Duplicate topics are merged into the first entry of the response.
    let request = AlterReplicaLogDirsRequest::default().with_dirs(vec![dir.clone(), dir]);

    let results = node.client().call(2, &request).results;
    assert_eq!(results.len(), CROWD / 2);
    assert!(results.iter().all(|topic| topic.partitions.len() == 2));
}

/// A broker has hundreds of configs, but its name takes only five bytes in a request. A small
/// request could therefore cause a huge response.
#[test]
fn described_settings_are_limited() {
    const BROKER: i8 = 4;
    const TIMES: usize = 5000;

    let node = Node::start();
    let broker = DescribeConfigsResource::default()
        .with_resource_type(BROKER)
        .with_resource_name(StrBytes::from_static_str("1"))
        .with_configuration_keys(None);
    let request = DescribeConfigsRequest::default().with_resources(vec![broker; TIMES]);

    let results = node.client().call(4, &request).results;
    let described = results
        .iter()
        .take_while(|result| result.error_code == 0)
        .count();
    assert!(
        results.len() == TIMES && (10..TIMES).contains(&described),
        "{described}"
    );

    let refused = ErrorCode::PolicyViolation.code();
    let mut others = results[described..].iter();
    assert!(others.all(|result| result.error_code == refused && result.configs.is_empty()));
}
