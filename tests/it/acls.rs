//! Tests for ACLs. Without an authorizer, every ACL request fails with SECURITY_DISABLED, as in
//! Apache Kafka 4.3.1. With one, ACLs are created, found, deleted, kept across restarts, and
//! enforced. `compat/comparisons/protocol/test_acls.py` compares every request with Apache Kafka.

use kafka_protocol::messages::create_acls_request::AclCreation;
use kafka_protocol::messages::create_topics_request::CreatableTopic;
use kafka_protocol::messages::delete_acls_request::DeleteAclsFilter;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::{
    CreateAclsRequest, CreateTopicsRequest, DeleteAclsRequest, DescribeAclsRequest,
    InitProducerIdRequest, MetadataRequest, TopicName,
};
use kafka_protocol::protocol::StrBytes;
use ottla_broker::Environment;
use test_client::Client;

use crate::node::Node;

const TOPIC_AUTHORIZATION_FAILED: i16 = 29;
const CLUSTER_AUTHORIZATION_FAILED: i16 = 31;
const INVALID_REQUEST: i16 = 42;
const SECURITY_DISABLED: i16 = 54;

// Codes for resource types, pattern types, permissions and operations in the Kafka protocol.
const ANY: i8 = 1;
pub const TOPIC: i8 = 2;
pub const CLUSTER: i8 = 4;
pub const LITERAL: i8 = 3;
pub const PREFIXED: i8 = 4;
pub const DENY: i8 = 2;
pub const ALLOW: i8 = 3;
pub const READ: i8 = 3;
pub const WRITE: i8 = 4;
pub const CREATE: i8 = 5;
pub const DESCRIBE: i8 = 8;

pub const AUTHORIZER: (&str, &str) = (
    "authorizer.class.name",
    "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
);

fn text(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_owned())
}

pub fn acl(resource: i8, name: &str, pattern: i8, operation: i8, permission: i8) -> AclCreation {
    AclCreation::default()
        .with_resource_type(resource)
        .with_resource_name(text(name))
        .with_resource_pattern_type(pattern)
        .with_principal(text("User:ANONYMOUS"))
        .with_host(text("*"))
        .with_operation(operation)
        .with_permission_type(permission)
}

pub fn filter(name: Option<&str>) -> DeleteAclsFilter {
    DeleteAclsFilter::default()
        .with_resource_type_filter(ANY)
        .with_resource_name_filter(name.map(text))
        .with_pattern_type_filter(ANY)
        .with_principal_filter(None)
        .with_host_filter(None)
        .with_operation(ANY)
        .with_permission_type(ANY)
}

pub fn create(client: &mut Client, acls: Vec<AclCreation>) -> Vec<i16> {
    let created = client.call(3, &CreateAclsRequest::default().with_creations(acls));
    created
        .results
        .iter()
        .map(|result| result.error_code)
        .collect()
}

/// Returns the number of ACLs, or the error code.
fn describe(client: &mut Client) -> Result<usize, i16> {
    let all = DescribeAclsRequest::default()
        .with_resource_type_filter(ANY)
        .with_resource_name_filter(None)
        .with_pattern_type_filter(ANY)
        .with_principal_filter(None)
        .with_host_filter(None)
        .with_operation(ANY)
        .with_permission_type(ANY);
    let described = client.call(3, &all);

    match described.error_code {
        0 => Ok(described
            .resources
            .iter()
            .map(|resource| resource.acls.len())
            .sum()),
        error => {
            if error == CLUSTER_AUTHORIZATION_FAILED {
                let message = described.error_message.as_deref();
                assert_eq!(message, Some("Cluster authorization failed."));
            }
            Err(error)
        }
    }
}

#[test]
fn without_an_authorizer_there_are_no_acls_to_see_or_change() {
    let node = Node::start();

    for address in [node.address(), node.controller_address()] {
        let mut client = Client::connect(address);
        assert_eq!(describe(&mut client), Err(SECURITY_DISABLED));

        let acls = vec![acl(TOPIC, "t", LITERAL, READ, ALLOW); 2];
        assert_eq!(create(&mut client, acls), [SECURITY_DISABLED; 2]);

        for version in 1..=3 {
            let filters = vec![filter(None); 3];
            let deleted = client.call(version, &DeleteAclsRequest::default().with_filters(filters));
            let codes = deleted
                .filter_results
                .iter()
                .map(|result| result.error_code);
            assert!(codes.eq([SECURITY_DISABLED; 3]));
        }
    }
}

#[test]
fn acls_are_made_found_and_deleted() {
    let node = Node::start_with(&[AUTHORIZER, ("super.users", "User:admin;User:ANONYMOUS")]);
    let mut client = node.client();

    let wanted = vec![
        acl(TOPIC, "t", LITERAL, READ, ALLOW),
        acl(TOPIC, "t", LITERAL, READ, ALLOW),
        acl(TOPIC, "t", PREFIXED, WRITE, DENY),
        acl(CLUSTER, "somewhere", LITERAL, CREATE, ALLOW),
    ];
    assert_eq!(create(&mut client, wanted), [0, 0, 0, INVALID_REQUEST]);
    assert_eq!(describe(&mut client), Ok(2));

    let filters = vec![filter(Some("t")), filter(Some("u"))];
    let deleted = client.call(3, &DeleteAclsRequest::default().with_filters(filters));
    let counts = deleted
        .filter_results
        .iter()
        .map(|result| (result.error_code, result.matching_acls.len()));
    assert!(counts.eq([(0, 2), (0, 0)]));
    assert_eq!(describe(&mut client), Ok(0));

    // A request with an invalid resource type closes the connection, as in Kafka.
    let unknown = acl(TOPIC, "t", LITERAL, 0, ALLOW);
    client.send(
        3,
        &CreateAclsRequest::default().with_creations(vec![unknown]),
    );
    assert!(client.is_closed());
}

/// The ACLs must be loaded from the metadata log before the first client connects, so the test uses
/// a node that has just started.
#[test]
fn acls_decide_from_the_first_request_on() {
    let mut first = Node::start_with(&[AUTHORIZER, ("super.users", "User:ANONYMOUS")]);
    let mut client = first.client();
    for name in ["seen", "hidden"] {
        assert_eq!(create_topic(&mut client, name), 0);
    }
    let acls = vec![
        acl(TOPIC, "se", PREFIXED, READ, ALLOW),
        acl(TOPIC, "made", LITERAL, CREATE, ALLOW),
        acl(TOPIC, "secret", LITERAL, DESCRIBE, DENY),
    ];
    assert_eq!(create(&mut client, acls), [0; 3]);
    drop(client);
    first.close();

    let node = first.copy(&[AUTHORIZER], Environment::default());
    let mut client = node.client();
    assert_eq!(topics(&mut client, None), [("seen".to_owned(), 0)]);

    let asked = ["seen", "hidden", "nowhere", "secret", "sense"];
    let returned = topics(&mut client, Some(&asked));
    // `sense` does not exist. The client may describe it but not create it, so the response is
    // TOPIC_AUTHORIZATION_FAILED as well.
    let expected = ["hidden", "nowhere", "secret", "seen", "sense"].map(|name| match name {
        "seen" => (name.to_owned(), 0),
        _ => (name.to_owned(), TOPIC_AUTHORIZATION_FAILED),
    });
    assert_eq!(returned, expected);

    assert_eq!(create_topic(&mut client, "made"), 0);
    assert_eq!(
        create_topic(&mut client, "other"),
        TOPIC_AUTHORIZATION_FAILED
    );

    assert_eq!(describe(&mut client), Err(CLUSTER_AUTHORIZATION_FAILED));
    let acls = vec![acl(TOPIC, "*", LITERAL, READ, ALLOW)];
    assert_eq!(create(&mut client, acls), [CLUSTER_AUTHORIZATION_FAILED]);

    // A client without write permission on any topic cannot get a producer id.
    let id = client.call(
        5,
        &InitProducerIdRequest::default().with_transactional_id(None),
    );
    assert_eq!(id.error_code, CLUSTER_AUTHORIZATION_FAILED);
}

#[test]
fn resources_without_acls_can_be_open_to_everyone() {
    let node = Node::start_with(&[AUTHORIZER, ("allow.everyone.if.no.acl.found", "true")]);
    let mut client = node.client();

    assert_eq!(create_topic(&mut client, "t"), 0);
    let acls = vec![acl(TOPIC, "t", LITERAL, WRITE, ALLOW)];
    assert_eq!(create(&mut client, acls), [0]);

    assert_eq!(create_topic(&mut client, "u"), 0);
    assert_eq!(describe(&mut client), Ok(1));

    let acls = vec![acl(CLUSTER, "kafka-cluster", LITERAL, CREATE, DENY)];
    assert_eq!(create(&mut client, acls), [0]);
    assert_eq!(describe(&mut client), Err(CLUSTER_AUTHORIZATION_FAILED));
}

fn create_topic(client: &mut Client, name: &str) -> i16 {
    let topic = CreatableTopic::default()
        .with_name(TopicName(text(name)))
        .with_num_partitions(1)
        .with_replication_factor(1);
    let created = client.call(7, &CreateTopicsRequest::default().with_topics(vec![topic]));
    created.topics[0].error_code
}

/// Returns the names and error codes of the requested topics, or of all topics if `names` is
/// `None`.
fn topics(client: &mut Client, names: Option<&[&str]>) -> Vec<(String, i16)> {
    let named = names.map(|names| {
        let topic =
            |name: &&str| MetadataRequestTopic::default().with_name(Some(TopicName(text(name))));
        names.iter().map(topic).collect()
    });
    let metadata = client.call(12, &MetadataRequest::default().with_topics(named));

    let mut topics: Vec<(String, i16)> = metadata
        .topics
        .into_iter()
        .map(|topic| (topic.name.unwrap_or_default().to_string(), topic.error_code))
        .collect();
    topics.sort();
    topics
}
