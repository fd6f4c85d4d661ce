//! Tests for configurations over the protocol: changed by key or as a whole, described with their
//! sources, and kept across restarts.

use std::thread;
use std::time::{Duration, Instant};

use kafka_protocol::messages::alter_configs_request::{
    AlterConfigsResource as WholeResource, AlterableConfig as WholeKey,
};
use kafka_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::describe_configs_response::{
    DescribeConfigsResourceResult, DescribeConfigsResult,
};
use kafka_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use kafka_protocol::messages::{
    AlterConfigsRequest, CreateTopicsRequest, DescribeConfigsRequest,
    IncrementalAlterConfigsRequest, ListConfigResourcesRequest, TopicName,
};
use kafka_protocol::protocol::StrBytes;
use test_client::{Client, TIMEOUT};

use crate::acls::{self, AUTHORIZER, CLUSTER, DENY, LITERAL, acl};
use crate::cluster::{controller_with, free_address, join_with, until};
use crate::node::Node;
use crate::records::{batch, create_topic, produce_request};

const TOPIC: i8 = 2;
const BROKER: i8 = 4;
const BROKER_LOGGER: i8 = 8;
const CLIENT_METRICS: i8 = 16;
const GROUP: i8 = 32;

const SET: i8 = 0;
const DELETE: i8 = 1;
const APPEND: i8 = 2;
const SUBTRACT: i8 = 3;

const DYNAMIC_TOPIC: i8 = 1;
const DYNAMIC_DEFAULT_BROKER: i8 = 3;
const DEFAULT: i8 = 5;

const UNKNOWN_TOPIC_OR_PARTITION: i16 = 3;
const CLUSTER_AUTHORIZATION_FAILED: i16 = 31;
const UNSUPPORTED_VERSION: i16 = 35;
const INVALID_REPLICATION_FACTOR: i16 = 38;
const INVALID_CONFIG: i16 = 40;
const INVALID_REQUEST: i16 = 42;

fn text(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_owned())
}

fn create(client: &mut Client, name: &str) {
    assert_eq!(try_create(client, name), 0);
}

/// Creates a topic and returns the error code.
fn try_create(client: &mut Client, name: &str) -> i16 {
    let topic = CreatableTopic::default()
        .with_name(TopicName(text(name)))
        .with_num_partitions(1)
        .with_replication_factor(1);
    let request = CreateTopicsRequest::default()
        .with_topics(vec![topic])
        .with_timeout_ms(10_000);
    client.call(7, &request).topics[0].error_code
}

/// Describes all keys of a resource, with their synonyms.
fn describe(client: &mut Client, kind: i8, name: &str) -> DescribeConfigsResult {
    let resource = DescribeConfigsResource::default()
        .with_resource_type(kind)
        .with_resource_name(text(name))
        .with_configuration_keys(None);
    let request = DescribeConfigsRequest::default()
        .with_resources(vec![resource])
        .with_include_synonyms(true);
    client.call(4, &request).results.remove(0)
}

fn value(client: &mut Client, kind: i8, name: &str, key: &str) -> DescribeConfigsResourceResult {
    let result = describe(client, kind, name);
    assert_eq!(result.error_code, 0, "{:?}", result.error_message);
    result
        .configs
        .into_iter()
        .find(|config| config.name.as_str() == key)
        .expect("the key is shown")
}

/// Sends an IncrementalAlterConfigs request with changes of the form (key, operation, value).
/// Returns the error code and the message.
fn alter(
    client: &mut Client,
    kind: i8,
    name: &str,
    changes: &[(&str, i8, &str)],
    validate_only: bool,
) -> (i16, String) {
    let change = |(key, op, value): &(&str, i8, &str)| {
        AlterableConfig::default()
            .with_name(text(key))
            .with_config_operation(*op)
            .with_value((*op != DELETE).then(|| text(value)))
    };
    let resource = AlterConfigsResource::default()
        .with_resource_type(kind)
        .with_resource_name(text(name))
        .with_configs(changes.iter().map(change).collect());
    let request = IncrementalAlterConfigsRequest::default()
        .with_resources(vec![resource])
        .with_validate_only(validate_only);

    let response = client.call(1, &request).responses.remove(0);
    (
        response.error_code,
        response
            .error_message
            .map(|message| message.to_string())
            .unwrap_or_default(),
    )
}

#[test]
fn topic_configs_are_set_and_removed() {
    let mut node = Node::start();
    let mut client = node.client();
    create(&mut client, "t");

    alter_well(&mut client, "t", ("retention.ms", SET, "1000"));
    let retention = value(&mut client, TOPIC, "t", "retention.ms");
    assert_eq!(
        (retention.value.as_deref(), retention.config_source),
        (Some("1000"), DYNAMIC_TOPIC)
    );

    node.restart();
    let mut client = node.client();
    let kept = value(&mut client, TOPIC, "t", "retention.ms");
    assert_eq!(kept.value, retention.value);

    alter_well(&mut client, "t", ("retention.ms", DELETE, ""));
    let retention = value(&mut client, TOPIC, "t", "retention.ms");
    assert_eq!(
        (retention.value.as_deref(), retention.config_source),
        (Some("604800000"), DEFAULT)
    );
}

#[test]
fn lists_are_edited_and_validating_changes_nothing() {
    let node = Node::start();
    let mut client = node.client();
    create(&mut client, "t");
    let policy = |client: &mut Client| value(client, TOPIC, "t", "cleanup.policy");

    alter_well(&mut client, "t", ("cleanup.policy", APPEND, "compact"));
    assert_eq!(policy(&mut client).value.as_deref(), Some("delete,compact"));
    let levels = policy(&mut client).synonyms;
    let levels: Vec<_> = levels
        .iter()
        .map(|level| (level.source, level.name.as_str()))
        .collect();
    assert_eq!(
        levels,
        [
            (DYNAMIC_TOPIC, "cleanup.policy"),
            (DEFAULT, "log.cleanup.policy")
        ]
    );

    let subtract = ("cleanup.policy", SUBTRACT, "delete");
    assert_eq!(alter(&mut client, TOPIC, "t", &[subtract], true).0, 0);
    assert_eq!(policy(&mut client).value.as_deref(), Some("delete,compact"));

    alter_well(&mut client, "t", subtract);
    assert_eq!(policy(&mut client).value.as_deref(), Some("compact"));
}

/// Changes a key of a topic, and asserts that the change succeeds.
fn alter_well(client: &mut Client, topic: &str, change: (&str, i8, &str)) {
    assert_eq!(
        alter(client, TOPIC, topic, &[change], false),
        (0, String::new())
    );
}

#[test]
fn the_older_request_replaces_everything() {
    let node = Node::start();
    let mut client = node.client();
    create(&mut client, "t");
    alter(
        &mut client,
        TOPIC,
        "t",
        &[("retention.ms", SET, "1000")],
        false,
    );

    let key = WholeKey::default()
        .with_name(text("segment.ms"))
        .with_value(Some(text("5000")));
    let resource = WholeResource::default()
        .with_resource_type(TOPIC)
        .with_resource_name(text("t"))
        .with_configs(vec![key]);
    let response = client.call(
        2,
        &AlterConfigsRequest::default().with_resources(vec![resource]),
    );
    assert_eq!(response.responses[0].error_code, 0);

    assert_eq!(
        value(&mut client, TOPIC, "t", "segment.ms")
            .value
            .as_deref(),
        Some("5000")
    );
    assert_eq!(
        value(&mut client, TOPIC, "t", "retention.ms").config_source,
        DEFAULT
    );
}

/// The next start would refuse such a setting.
#[test]
fn settings_of_other_distributions_are_refused() {
    const KEY: &str = "confluent.tier.enable";
    let node = Node::start();
    let client = &mut node.client();
    create(client, "t");

    for (kind, name, code) in [
        (TOPIC, "t", INVALID_CONFIG),
        (BROKER, "1", INVALID_REQUEST),
        (BROKER, "", INVALID_REQUEST),
    ] {
        let (incremental, message) = alter(client, kind, name, &[(KEY, SET, "true")], false);
        assert!(incremental == code && message.contains(KEY), "{message}");

        let key = WholeKey::default()
            .with_name(text(KEY))
            .with_value(Some(text("true")));
        let resource = WholeResource::default()
            .with_resource_type(kind)
            .with_resource_name(text(name))
            .with_configs(vec![key]);
        let request = AlterConfigsRequest::default().with_resources(vec![resource]);
        assert_eq!(client.call(2, &request).responses[0].error_code, code);
    }
    assert_eq!(
        alter(client, BROKER, "1", &[(KEY, SET, "false")], false).0,
        0
    );

    let key = CreatableTopicConfig::default()
        .with_name(text(KEY))
        .with_value(Some(text("true")));
    let topic = CreatableTopic::default()
        .with_name(TopicName(text("u")))
        .with_num_partitions(1)
        .with_replication_factor(1)
        .with_configs(vec![key]);
    let request = CreateTopicsRequest::default().with_topics(vec![topic]);
    assert_eq!(
        client.call(7, &request).topics[0].error_code,
        INVALID_CONFIG
    );
}

/// Resource type, resource name, config key, and the expected error code and message.
const REFUSALS: &str = "\
    2  t    retention      40 Unknown topic config name: retention
    2  none retention.ms    3 The topic 'none' does not exist.
    4  1    num.partitions 42 Cannot update these configs dynamically: [num.partitions]
    4  2    num.partitions 42 Unexpected broker id, expected 1, but received 2
    4  x    num.partitions 42 Node id must be an integer, but it is: x
    32 g    none           40 Unknown group config name: none
    16 m    none           42 Unknown client metrics configuration: none
    8  1    no.such        40 Logger no.such does not exist!
    99 x    key            42 Unknown resource type 99";

#[test]
fn refusals_are_kafkas() {
    let node = Node::start();
    let mut client = node.client();
    create(&mut client, "t");

    for row in REFUSALS.lines() {
        let mut words = row.split_whitespace();
        let mut word = || words.next().unwrap();
        let kind = word();
        let name = word();
        let key = word();
        let code = word();

        let response = alter(
            &mut client,
            kind.parse().unwrap(),
            name,
            &[(key, SET, "1")],
            false,
        );
        assert_eq!(
            response,
            (code.parse().unwrap(), words.collect::<Vec<_>>().join(" "))
        );
    }

    let unnamed = alter(&mut client, TOPIC, "", &[("retention.ms", SET, "1")], false);
    assert_eq!(
        unnamed,
        (
            INVALID_REQUEST,
            "Default topic resources are not allowed.".to_owned()
        )
    );

    let unknown = alter(&mut client, TOPIC, "t", &[("retention.ms", 7, "1")], false);
    assert_eq!(
        unknown,
        (INVALID_REQUEST, "Unknown operations type 7".to_owned())
    );

    let twice = [("retention.ms", SET, "1"), ("retention.ms", SET, "2")];
    let response = alter(&mut client, TOPIC, "t", &twice, false);
    assert_eq!(
        response,
        (
            INVALID_REQUEST,
            "Error due to duplicate config keys".to_owned()
        )
    );

    let kept = value(&mut client, TOPIC, "t", "retention.ms");
    assert_eq!(kept.config_source, DEFAULT, "nothing was changed");
}

#[test]
fn topic_configs_override_cluster_defaults() {
    let mut node = Node::start();
    let mut client = node.client();
    create(&mut client, "t");
    let default = ("log.retention.ms", SET, "5000");
    assert_eq!(alter(&mut client, BROKER, "", &[default], false).0, 0);

    node.restart();
    let mut client = node.client();
    let retention = value(&mut client, TOPIC, "t", "retention.ms");
    assert_eq!(
        (retention.value.as_deref(), retention.config_source),
        (Some("5000"), DYNAMIC_DEFAULT_BROKER)
    );

    let levels = describe(&mut client, BROKER_LOGGER, "1");
    assert!(
        levels
            .configs
            .iter()
            .any(|logger| logger.name.as_str() == "root")
    );
}

#[test]
fn describing_unknown_resources() {
    let node = Node::start();
    let mut client = node.client();

    for (kind, name, code) in [
        (TOPIC, "none", UNKNOWN_TOPIC_OR_PARTITION),
        (BROKER, "7", INVALID_REQUEST),
        (BROKER_LOGGER, "", INVALID_REQUEST),
        (GROUP, "", INVALID_REQUEST),
        (99, "x", INVALID_REQUEST),
    ] {
        let result = describe(&mut client, kind, name);
        assert_eq!(
            (result.error_code, result.configs.len()),
            (code, 0),
            "{kind} {name}"
        );
    }

    assert_eq!(
        describe(&mut client, GROUP, "nobody").configs.len(),
        21,
        "a group need not exist"
    );
}

#[test]
fn resources_that_have_configurations_are_listed() {
    let node = Node::start();
    let mut client = node.client();
    create(&mut client, "t");
    alter(
        &mut client,
        CLIENT_METRICS,
        "m",
        &[("interval.ms", SET, "1000")],
        false,
    );
    alter(
        &mut client,
        GROUP,
        "g",
        &[("share.isolation.level", SET, "read_committed")],
        false,
    );

    let list = |client: &mut Client, version: i16, kinds: Vec<i8>| {
        let response = client.call(
            version,
            &ListConfigResourcesRequest::default().with_resource_types(kinds),
        );
        let resources: Vec<_> = response
            .config_resources
            .into_iter()
            .map(|resource| (resource.resource_type, resource.resource_name.to_string()))
            .collect();
        (response.error_code, resources)
    };

    let (code, all) = list(&mut client, 1, Vec::new());
    assert_eq!(code, 0);
    for (kind, name) in [
        (TOPIC, "t"),
        (BROKER, "1"),
        (BROKER_LOGGER, "1"),
        (CLIENT_METRICS, "m"),
        (GROUP, "g"),
    ] {
        assert!(
            all.contains(&(kind, name.to_owned())),
            "{kind} {name} in {all:?}"
        );
    }

    assert_eq!(
        list(&mut client, 0, Vec::new()),
        (0, vec![(CLIENT_METRICS, "m".to_owned())])
    );
    assert_eq!(list(&mut client, 1, vec![99]).0, UNSUPPORTED_VERSION);
}

#[test]
fn limits_on_connections_change_while_the_node_runs() {
    let mut node = Node::start();
    let mut client = node.client();
    let set_limit = |client: &mut Client, limit: &str| {
        let change = ("max.connections", SET, limit);
        assert_eq!(alter(client, BROKER, "", &[change], false).0, 0);
    };
    set_limit(&mut client, "2");

    let mut second = node.client();
    assert_eq!(describe(&mut second, BROKER, "1").error_code, 0);
    let mut third = node.client();
    let third = thread::spawn(move || (describe(&mut third, BROKER, "1").error_code, third));
    thread::sleep(Duration::from_millis(300));
    assert!(!third.is_finished(), "a third waits for a place");

    set_limit(&mut client, "3");
    let (code, third) = third.join().unwrap();
    assert_eq!(code, 0);

    set_limit(&mut client, "2");
    assert!(second.is_closed(), "it has been silent longest");

    drop((client, third));
    node.restart();
    let mut client = node.client();
    let limit = value(&mut client, BROKER, "1", "max.connections");
    assert_eq!(
        (limit.value.as_deref(), limit.config_source),
        (Some("2"), DYNAMIC_DEFAULT_BROKER)
    );
}

/// KIP-1066: a change of `cordoned.log.dirs` applies to the broker at once, and causes an
/// additional heartbeat.
#[test]
fn cordoned_log_dirs_get_no_new_partitions() {
    let folder = tempfile::tempdir().unwrap();
    let dirs = ["a", "b"].map(|name| folder.path().join(name));
    let names = dirs.each_ref().map(|dir| dir.display().to_string());
    let node = Node::start_with(&[
        ("log.dirs", &names.join(",")),
        ("broker.heartbeat.interval.ms", "600000"),
        ("broker.session.timeout.ms", "1800000"),
    ]);
    let mut client = node.client();
    let cordon = |client: &mut Client, op, dirs: &str| {
        let response = alter(
            client,
            BROKER,
            "1",
            &[("cordoned.log.dirs", op, dirs)],
            false,
        );
        assert_eq!(response, (0, String::new()));
    };

    cordon(&mut client, SET, &names[0]);
    for number in 0..4 {
        let name = format!("t{number}");
        create(&mut client, &name);
        assert!(dirs[1].join(format!("{name}-0")).exists(), "{name}");
    }

    cordon(&mut client, SET, "*");
    let mut more = (4..).map(|number| format!("t{number}"));
    let mut until = |wanted: i16| {
        let deadline = Instant::now() + TIMEOUT;
        while try_create(&mut client, &more.next().unwrap()) != wanted {
            assert!(Instant::now() < deadline, "never {wanted}");
            thread::sleep(Duration::from_millis(20));
        }
    };
    until(INVALID_REPLICATION_FACTOR);
    cordon(&mut node.client(), DELETE, "");
    until(0);
}

#[test]
fn cordons_require_metadata_version_4_3() {
    let node = Node::start_formatted(&[], &[("metadata.version", 29)]);
    let (code, message) = alter(
        &mut node.client(),
        BROKER,
        "1",
        &[("cordoned.log.dirs", SET, "*")],
        false,
    );
    assert_eq!(code, INVALID_CONFIG, "{message}");
}

#[test]
fn internal_segment_bytes_overrides_the_segment_size() {
    let folder = tempfile::tempdir().unwrap();
    let node = Node::start_with(&[("log.dirs", &folder.path().display().to_string())]);
    let client = &mut node.client();
    let topic = create_topic(client, "t");

    let change = ("internal.segment.bytes", SET, "100");
    assert_eq!(alter(client, TOPIC, "t", &[change], false).0, 0);

    for value in ["a", "b"] {
        client.call(12, &produce_request(&topic, 12, -1, batch(&[value])));
    }

    assert!(folder.path().join("t-0/00000000000000000001.log").exists());
}

const RATE: &str = "ottla.balancer.rate";

#[test]
fn keys_of_the_balancer_are_validated_and_shown_on_request() {
    const OWNS: &str = "ottla.balancer.owns.cordon.2a";
    let node = Node::start();
    for address in [node.address(), node.controller_address()] {
        let mut client = Client::connect(address);
        for (name, change, code) in [
            ("", (RATE, SET, "fast"), INVALID_CONFIG),
            ("", (RATE, APPEND, "5"), INVALID_CONFIG),
            ("", ("ottla.balancer.unknown", SET, "5"), INVALID_CONFIG),
            ("", ("ottla.balancer.unknown", DELETE, ""), 0),
            ("", (OWNS, SET, "true"), INVALID_CONFIG),
            ("1", (RATE, SET, "5"), INVALID_CONFIG),
            ("", (RATE, SET, "5"), 0),
        ] {
            assert_eq!(
                alter(&mut client, BROKER, name, &[change], false).0,
                code,
                "{change:?}"
            );
        }
        // The balancer would delete this directive at once, because the broker has no cordon.
        assert_eq!(
            alter(&mut client, BROKER, "1", &[(OWNS, SET, "true")], true).0,
            0
        );

        for name in ["", "1"] {
            assert_eq!(named_rate(&mut client, name), Some(("5".to_owned(), 3)));
            let listed = describe(&mut client, BROKER, name).configs;
            assert!(listed.iter().all(|config| config.name.as_str() != RATE));
        }
    }
}

/// Returns the value and the source of [`RATE`] from a request that names it.
fn named_rate(client: &mut Client, broker: &str) -> Option<(String, i8)> {
    let resource = DescribeConfigsResource::default()
        .with_resource_type(BROKER)
        .with_resource_name(text(broker))
        .with_configuration_keys(Some(vec![text(RATE)]));
    let request = DescribeConfigsRequest::default().with_resources(vec![resource]);
    let config = client.call(4, &request).results.remove(0).configs.pop()?;
    Some((config.value?.to_string(), config.config_source))
}

#[test]
fn alter_configs_changes_no_key_of_the_balancer() {
    let node = Node::start();
    let client = &mut node.client();
    assert_eq!(alter(client, BROKER, "", &[(RATE, SET, "5")], false).0, 0);

    let codes =
        [&[][..], &[(RATE, "5")], &[(RATE, "6")]].map(|values| replace_defaults(client, values));
    assert_eq!(codes, [0, 0, INVALID_CONFIG]);
    assert_eq!(named_rate(client, ""), Some(("5".to_owned(), 3)));
}

/// Replaces the cluster-wide defaults, and returns the error code.
fn replace_defaults(client: &mut Client, values: &[(&str, &str)]) -> i16 {
    let key = |(name, value): &(&str, &str)| {
        WholeKey::default()
            .with_name(text(name))
            .with_value(Some(text(value)))
    };
    let values = [values, &[("min.insync.replicas", "1")]].concat();
    let resource = WholeResource::default()
        .with_resource_type(BROKER)
        .with_configs(values.iter().map(key).collect());
    let request = AlterConfigsRequest::default().with_resources(vec![resource]);
    client.call(2, &request).responses[0].error_code
}

#[test]
fn keys_of_the_balancer_need_alter_on_the_cluster() {
    const ALL: i8 = 2;
    const ALTER: i8 = 7;
    let at = free_address();
    let settings = [AUTHORIZER, ("allow.everyone.if.no.acl.found", "true")];
    let first = controller_with(&at, "broker,controller", &settings);
    let second = join_with(&at, "2", &settings);
    assert_eq!(
        alter(&mut first.client(), BROKER, "", &[(RATE, SET, "5")], false).0,
        0
    );

    // Allow every operation on the cluster except Alter.
    let rules = [(ALL, acls::ALLOW), (ALTER, DENY)];
    let rules = rules.map(|(operation, permission)| {
        acl(CLUSTER, "kafka-cluster", LITERAL, operation, permission)
    });
    assert_eq!(acls::create(&mut first.client(), rules.into()), [0, 0]);
    until("the second broker has the key", || {
        named_rate(&mut second.client(), "").is_some()
    });

    for address in [
        first.address(),
        first.controller_address(),
        second.address(),
    ] {
        let client = &mut Client::connect(address);
        let codes = [
            alter(client, BROKER, "", &[(RATE, SET, "6")], false).0,
            alter(client, BROKER, "", &[(RATE, DELETE, "")], false).0,
            replace_defaults(client, &[(RATE, "6")]),
        ];
        assert_eq!(codes, [CLUSTER_AUTHORIZATION_FAILED; 3]);

        // Requests that do not change the key need no such permission.
        assert_eq!(
            replace_defaults(client, &[(RATE, "5"), ("log.retention.ms", "9")]),
            0
        );
        assert_eq!(replace_defaults(client, &[]), 0);
        assert!(named_rate(client, "").is_some());
    }
}
