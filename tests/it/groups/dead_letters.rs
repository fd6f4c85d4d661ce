//! Tests for the dead-letter queues of share groups (KIP-1191).

use kafka_protocol::messages::read_share_group_state_request::{PartitionData, ReadStateData};
use kafka_protocol::messages::update_features_request::FeatureUpdateKey;
use kafka_protocol::messages::{
    MetadataRequest, ReadShareGroupStateRequest, UpdateFeaturesRequest,
};
use kafka_protocol::records::{Record, RecordBatchDecoder};
use test_client::Client;

use super::share::{GROUP_RESOURCE, configure, fetch, join, read};
use super::{find_coordinator, text};
use crate::acls::{self, AUTHORIZER, CREATE, DENY, LITERAL, TOPIC, WRITE, acl};
use crate::cluster::{controller_with, create, free_address, join_with, state, until};
use crate::console::{metrics, metrics_at};
use crate::node::Node;
use crate::records::{Topic, batch, create_topic, fetch_request, produce_request};

const SETTINGS: &[(&str, &str)] = &[
    ("offsets.topic.num.partitions", "1"),
    ("share.coordinator.state.topic.num.partitions", "1"),
    ("group.share.assignment.interval.ms", "0"),
    ("ottla.console.listeners", "127.0.0.1:0"),
];
const TOPIC_RESOURCE: i8 = 2;
const BROKER_RESOURCE: i8 = 4;
const QUEUE: &str = "dlq.g";
const REJECT: i8 = 3;
const ARCHIVING: i8 = 3;

/// Member of group "g" that has acquired the records "a" to "d" of topic "t".
struct Member {
    client: Client,
    topic: Topic,
    session_epoch: i32,
}

impl Member {
    /// Creates the topic and the internal topics. The node must be the only broker, so that it
    /// leads all of them.
    fn start(node: &Node) -> Self {
        let mut client = node.client();
        find_coordinator(&mut client);
        let topic = create_topic(&mut client, "t");
        for (key, value) in [
            ("share.auto.offset.reset", "earliest"),
            ("errors.deadletterqueue.topic.name", QUEUE),
            ("errors.deadletterqueue.copy.record.enable", "true"),
        ] {
            configure(&mut client, GROUP_RESOURCE, "g", key, value);
        }

        client.call(
            13,
            &produce_request(&topic, 13, -1, batch(&["a", "b", "c", "d"])),
        );
        join(&mut client, &topic);
        assert_eq!(read(&mut client, &topic, 0, &[]), [(0, 3, 1)]);

        Self {
            client,
            topic,
            session_epoch: 0,
        }
    }

    fn reject(&mut self, first: i64, last: i64) {
        self.session_epoch += 1;
        let request = fetch(&self.topic, self.session_epoch, &[(first, last, REJECT)]);
        let response = self.client.call(1, &request.with_max_wait_ms(0));
        assert_eq!(
            response.responses[0].partitions[0].acknowledge_error_code,
            0
        );
    }

    /// Returns the offsets that the share coordinator stores as archiving.
    fn archiving(&mut self, node: &Node) -> Vec<i64> {
        let metadata = self
            .client
            .call(12, &MetadataRequest::default().with_topics(None));
        let source = metadata
            .topics
            .iter()
            .find(|topic| topic.topic_id == self.topic.id);
        let partition =
            PartitionData::default().with_leader_epoch(source.unwrap().partitions[0].leader_epoch);

        let topic = ReadStateData::default()
            .with_topic_id(self.topic.id)
            .with_partitions(vec![partition]);
        let request = ReadShareGroupStateRequest::default()
            .with_group_id(text("g"))
            .with_topics(vec![topic]);
        let response = node.client().call(0, &request);
        let state = &response.results[0].partitions[0];
        assert_eq!(state.error_code, 0);

        state
            .state_batches
            .iter()
            .filter(|batch| batch.delivery_state == ARCHIVING)
            .flat_map(|batch| batch.first_offset..=batch.last_offset)
            .collect()
    }
}

fn create_queue(node: &Node, leader: i32) -> Topic {
    let mut client = node.client();
    let queue = create(&mut client, QUEUE, &[leader]);
    let key = "errors.deadletterqueue.group.enable";
    configure(&mut client, TOPIC_RESOURCE, QUEUE, key, "true");
    queue
}

/// Waits until the queue has this number of records, and returns the value and the headers of each.
fn dead_letters(leader: &Node, count: usize) -> Vec<String> {
    let queue = Topic {
        name: text(QUEUE).into(),
        id: uuid::Uuid::nil(),
    };
    let mut records = Vec::new();
    until("records in the dead-letter queue", || {
        let response = leader.client().call(12, &fetch_request(&queue, 12, 0, 100));
        let mut bytes = response.responses[0].partitions[0]
            .records
            .clone()
            .unwrap_or_default();
        let batches = RecordBatchDecoder::decode_all(&mut bytes).unwrap();
        records = batches
            .into_iter()
            .flat_map(|batch| batch.records)
            .collect();
        records.len() >= count
    });

    let shown = |record: &Record| {
        let fields = [&record.value].into_iter().chain(record.headers.values());
        let fields =
            fields.map(|field| String::from_utf8(field.clone().unwrap().to_vec()).unwrap());
        fields.collect::<Vec<_>>().join(" ")
    };
    records.iter().map(shown).collect()
}

fn metric(node: &Node, name: &str) -> Option<f64> {
    metrics(node)
        .get(&format!(r#"{name}{{group="g"}}"#))
        .copied()
}

#[test]
fn a_missing_queue_is_created_only_if_that_is_enabled() {
    let node = Node::start_with(SETTINGS);
    let mut member = Member::start(&node);

    member.reject(0, 1);
    let rejected =
        r#"kafka_server_sharegroupmetrics_recordacknowledgements_total{ackType="Reject"}"#;
    assert_eq!(metrics(&node)[rejected], 2.0);
    until("records are archived", || {
        member.archiving(&node).is_empty()
    });
    assert_eq!(
        metric(&node, "ottla_deadletterqueue_dropped_records_total"),
        Some(2.0)
    );

    let key = "errors.deadletterqueue.auto.create.topics.enable";
    configure(&mut member.client, BROKER_RESOURCE, "", key, "true");
    member.reject(2, 2);
    until("the record is archived", || {
        member.archiving(&node).is_empty()
    });
    assert_eq!(
        dead_letters(&node, 1),
        ["c t 0 2 g 1 Offset rejected by client."]
    );

    for (name, value) in [
        ("recordcount_count", 1.0),
        ("totalproducerequests_total", 1.0),
        ("failedproducerequests_total", 0.0),
    ] {
        let name = format!("kafka_server_sharegroupmetrics_deadletterqueue{name}");
        assert_eq!(metric(&node, &name), Some(value), "{name}");
    }
}

#[test]
fn the_acls_of_the_broker_apply_to_a_queue_on_the_same_broker() {
    const ALLOW_ALL: (i8, i8) = (2, 3);
    let settings = [
        AUTHORIZER,
        ("allow.everyone.if.no.acl.found", "true"),
        ("errors.deadletterqueue.auto.create.topics.enable", "true"),
    ];

    for denied in [None, Some(CREATE), Some(WRITE)] {
        let address = free_address();
        let node = Node::start_with(
            &[
                SETTINGS,
                &settings,
                &[("ottla.metrics.listeners", &address)],
            ]
            .concat(),
        );
        let mut member = Member::start(&node);

        let denial = denied.map(|operation| (operation, DENY));
        let rules = denial.into_iter().chain([ALLOW_ALL]);
        let rules = rules.flat_map(|(operation, permission)| {
            [(TOPIC, QUEUE), (acls::CLUSTER, "kafka-cluster")]
                .map(|(resource, name)| acl(resource, name, LITERAL, operation, permission))
        });
        let codes = acls::create(&mut member.client, rules.collect());
        assert!(codes.iter().all(|code| *code == 0), "{codes:?}");

        member.reject(0, 0);
        until("the record is archived", || {
            member.archiving(&node).is_empty()
        });

        let series = r#"ottla_deadletterqueue_dropped_records_total{group="g"}"#;
        let dropped = metrics_at(address.parse().unwrap())[series];
        assert_eq!(dropped, f64::from(denied.is_some()), "{denied:?}");
        if denied.is_none() {
            assert_eq!(
                dead_letters(&node, 1),
                ["a t 0 0 g 1 Offset rejected by client."]
            );
        }
    }
}

#[test]
fn share_version_1_has_no_dead_letter_queues() {
    let node = Node::start_with(SETTINGS);
    let mut member = Member::start(&node);
    create_queue(&node, 1);

    for (level, offset) in [(1, 0), (2, 1)] {
        const UPGRADE: i8 = 1;
        const SAFE_DOWNGRADE: i8 = 2;
        let update = FeatureUpdateKey::default()
            .with_feature(text("share.version"))
            .with_max_version_level(level)
            .with_upgrade_type(if level == 1 { SAFE_DOWNGRADE } else { UPGRADE });
        let request = UpdateFeaturesRequest::default().with_feature_updates(vec![update]);
        assert_eq!(member.client.call(2, &request).error_code, 0);
        member.reject(offset, offset);
    }

    assert_eq!(
        dead_letters(&node, 1),
        ["b t 0 1 g 1 Offset rejected by client."]
    );
}

#[test]
fn a_queue_on_another_broker_receives_the_records_also_across_a_restart() {
    let at = free_address();
    let mut source = controller_with(&at, "broker,controller", SETTINGS);
    let mut member = Member::start(&source);
    let mut other = join_with(&at, "2", &[]);
    let queue = create_queue(&source, 2);

    member.reject(0, 0);
    assert_eq!(
        dead_letters(&other, 1),
        ["a t 0 0 g 1 Offset rejected by client."]
    );
    until("the record is archived", || {
        member.archiving(&source).is_empty()
    });

    // The source restarts between the first and the last step: the queue has no leader, so the
    // write is being retried.
    other.close();
    member.reject(2, 3);
    assert_eq!(member.archiving(&source), [2, 3]);
    source.restart();
    other.restart();
    until("the queue has a leader", || {
        state(&source, &queue).is_some_and(|(leader, _)| leader == 2)
    });

    member.client = source.client();
    assert_eq!(read(&mut member.client, &member.topic, 0, &[]), [(1, 1, 1)]);
    assert_eq!(
        dead_letters(&other, 3)[1..],
        [
            "c t 0 2 g 1 Offset rejected by client.",
            "d t 0 3 g 1 Offset rejected by client."
        ]
    );
    until("the records are archived", || {
        member.archiving(&source).is_empty()
    });
}
