//! Tests of the routes for brokers, reassignments and transactions. They change another broker than
//! that of the console.

use kafka_protocol::messages::add_partitions_to_txn_request::AddPartitionsToTxnTopic;
use kafka_protocol::messages::alter_partition_reassignments_request::{
    ReassignablePartition, ReassignableTopic,
};
use kafka_protocol::messages::{
    AddPartitionsToTxnRequest, AlterPartitionReassignmentsRequest, InitProducerIdRequest,
    TopicName, TransactionalId,
};
use kafka_protocol::protocol::StrBytes;
use serde_json::{Value, json};
use test_client::Client;

use super::{Browser, HERE};
use crate::acls::{self, ALLOW, AUTHORIZER, DESCRIBE, LITERAL, READ, TOPIC};
use crate::cluster::{
    controller_with, create_with, free_address, join_with, until, wait_until_led, write,
};
use crate::node::Node;
use crate::records::{Topic, batch_of, create_topic};
use crate::tls::Authority;

const UNVERIFIED: (&str, &str) = ("transaction.partition.verification.enable", "false");

/// Creates `__transaction_state` with one partition, so that `broker` coordinates all transactions.
pub fn create_transaction_log(admin: &mut Client, broker: i32) {
    create_with(admin, "__transaction_state", &[broker], 1);
}

/// Starts a transaction that contains partition 0 of a topic, but no records. Returns the producer
/// id and epoch.
pub fn begin_transaction(coordinator: &Node, id: &str, topic: &str) -> (i64, i16) {
    let mut client = coordinator.client();
    let id = TransactionalId(StrBytes::from_string(id.to_owned()));
    let request = InitProducerIdRequest::default()
        .with_transactional_id(Some(id.clone()))
        .with_transaction_timeout_ms(600_000);
    let mut producer = client.call(4, &request);
    until("the coordinator has loaded", || {
        if producer.error_code != 0 {
            producer = client.call(4, &request);
        }
        producer.error_code == 0
    });

    let topic = AddPartitionsToTxnTopic::default()
        .with_name(TopicName(StrBytes::from_string(topic.to_owned())))
        .with_partitions(vec![0]);
    let request = AddPartitionsToTxnRequest::default()
        .with_v3_and_below_transactional_id(id)
        .with_v3_and_below_producer_id(producer.producer_id)
        .with_v3_and_below_producer_epoch(producer.producer_epoch)
        .with_v3_and_below_topics(vec![topic]);
    let response = client.call(3, &request);
    assert_eq!(
        response.results_by_topic_v3_and_below[0].results_by_partition[0].partition_error_code,
        0
    );

    (producer.producer_id.0, producer.producer_epoch)
}

/// Writes an old transactional batch that no coordinator knows.
pub(super) fn hang(leader: &Node, topic: &Topic) {
    write_old_batch(leader, topic, (77_000, 0));
}

fn write_old_batch(leader: &Node, topic: &Topic, producer: (i64, i16)) {
    let records = batch_of(&["a"], |record| {
        record.transactional = true;
        (record.producer_id, record.producer_epoch) = producer;
        record.sequence = 0;
        record.timestamp = std::time::UNIX_EPOCH.elapsed().unwrap().as_millis() as i64 - 3_600_000;
    });

    let request = crate::records::produce_request(topic, 9, -1, records)
        .with_transactional_id(Some(TransactionalId(StrBytes::from_static_str("lost"))));
    assert_eq!(
        leader.client().call(9, &request).responses[0].partition_responses[0].error_code,
        0
    );
}

/// Previews and applies a change, and returns the preview.
#[track_caller]
pub(super) fn apply(page: &mut Browser, name: &str, change: &Value) -> Value {
    let preview = page.change(&format!("{name}/preview"), change).json();
    let body = json!({"change": change, "confirm": preview["confirm"]});
    page.post(&format!("changes/{name}/apply"), &body).json()
}

#[test]
fn a_stopped_broker_is_explained_emptied_and_unregistered() {
    let at = free_address();
    let _controller = controller_with(&at, "controller", &[]);
    let own = join_with(&at, "2", &[HERE]);
    let mut third = join_with(&at, "3", &[]);
    let mut fourth = join_with(&at, "4", &[]);
    let topic = create_with(&mut own.client(), "t", &[3, 4], 1);
    wait_until_led(&[&own, &third], &topic, 3, &[3, 4]);
    write(&third, &topic, "a");

    let mut page = Browser::open(&own);
    let health = page.get("cluster/health").json();
    assert_eq!(
        json!([health["problems"], health["unchecked"]]),
        json!([[], []])
    );
    let report = &page.get("cluster/reports").json()["reports"][1];
    assert_eq!(
        json!([
            report["product"],
            report["disks"][0]["replicas"],
            report["largest_topics"][0]["topic"]
        ]),
        json!(["ottla", 1, "t"])
    );

    third.restart();
    wait_until_led(&[&own], &topic, 4, &[3, 4]);
    assert_eq!(page.get("cluster").json()["brokers"][1]["electable"], 1);
    let elected = apply(&mut page, "elect-leaders", &json!({"topic": null}));
    assert_eq!(
        elected["differences"],
        json!([{"name": "leader of t-0", "old": "4", "new": "3"}])
    );
    wait_until_led(&[&own], &topic, 3, &[3, 4]);

    fourth.close();
    until("broker 4 is fenced", || {
        page.get("cluster").json()["brokers"][2]["state"] == "fenced"
    });
    check_fenced_broker_is_explained(&mut page);
    check_fenced_broker_is_emptied(&mut page);

    for invalid in [0, 3] {
        assert_eq!(
            page.change("set-replication-factor/preview", &factor(invalid))
                .error(),
            "400 invalid_request"
        );
    }
    apply(&mut page, "set-replication-factor", &factor(2));
    wait_until_led(&[&own], &topic, 3, &[2, 3]);
}

fn factor(factor: u16) -> Value {
    json!({"topic": "t", "replication_factor": factor})
}

fn check_fenced_broker_is_explained(page: &mut Browser) {
    let health = page.get("cluster/health").json();
    let behind = &health["problems"][0]["effects"][0];
    let fenced = &health["problems"][0];
    assert!(health["problems"][1].is_null(), "{health}");
    assert_eq!(
        json!([
            behind["kind"],
            behind["topics"],
            behind["nodes"],
            fenced["kind"],
            health["required_nodes"][1]["id"]
        ]),
        json!(["under_replicated", ["t"], [4], "fenced", 3])
    );

    assert_eq!(
        page.get("cluster/settings?broker=4").error(),
        "503 unavailable"
    );

    for path in ["clients", "history?metrics=node_requests"] {
        let omissions = &page.get(path).json()["omissions"];
        assert_eq!(
            json!([omissions[0]["broker"], omissions[1]]),
            json!([4, null]),
            "{path}"
        );
    }
}

fn check_fenced_broker_is_emptied(page: &mut Browser) {
    let unregister = json!({"broker": 4});
    assert_eq!(
        page.change("unregister-broker/preview", &unregister)
            .error(),
        "400 invalid_request"
    );

    let lowered = apply(page, "set-replication-factor", &factor(1));
    assert_eq!(
        json!([lowered["differences"][0]["new"], lowered["confirm"]]),
        json!(["1", "t"])
    );
    until("broker 4 is empty", || {
        page.get("cluster").json()["brokers"][2]["replicas"] == 0
    });

    apply(page, "unregister-broker", &unregister);
    until("broker 4 is gone", || {
        page.get("cluster/reports?broker=4").status == 404
    });
}

#[test]
fn a_throttled_move_is_listed_and_cancelled() {
    let at = free_address();
    let _controller = controller_with(&at, "controller", &[]);
    // Each fetch of broker 2 returns one batch.
    let _other = join_with(&at, "2", &[("replica.fetch.max.bytes", "1")]);
    let own = join_with(&at, "3", &[HERE]);
    let topic = create_with(&mut own.client(), "t", &[3], 1);
    wait_until_led(&[&own], &topic, 3, &[3]);
    (0..5).for_each(|_| write(&own, &topic, &"x".repeat(10_000)));

    let mut page = Browser::open(&own);
    let rate = json!({"broker": 3, "settings": {"leader.replication.throttled.rate": "1"}});
    apply(&mut page, "edit-broker-settings", &rate);
    let replicas =
        json!({"topic": "t", "settings": {"leader.replication.throttled.replicas": "*"}});
    apply(&mut page, "edit-topic-settings", &replicas);
    let is_throttled = |page: &mut Browser| {
        page.get("topic/settings?topic=t")
            .body
            .contains(r#""value":"*""#)
    };
    until("the throttle is set", || is_throttled(&mut page));

    let all = json!({"topic": null});
    let partition = ReassignablePartition::default().with_replicas(Some(vec![3.into(), 2.into()]));
    let moved = ReassignableTopic::default()
        .with_name(TopicName(StrBytes::from_static_str("t")))
        .with_partitions(vec![partition]);
    let request = AlterPartitionReassignmentsRequest::default().with_topics(vec![moved]);
    assert_eq!(own.client().call(0, &request).error_code, 0);

    let moving = &page.get("cluster/reassignments").json()["moves"][0];
    assert_eq!(
        json!([moving["adding"], moving["removing"]]),
        json!([[2], []])
    );
    assert!(moving["size_bytes"].is_string(), "{moving}");
    assert_eq!(
        page.get("topic?topic=t").json()["partitions"][0]["adding"],
        json!([2])
    );
    let metrics = super::metrics(&own);
    let count = |name| metrics[&format!("kafka_server_replicamanager_{name}partitions")];
    assert_eq!((count("reassigning"), count("underreplicated")), (1.0, 0.0));

    assert_eq!(
        apply(&mut page, "cancel-reassignment", &all)["differences"][0]["new"],
        "3"
    );
    assert_eq!(page.get("cluster/reassignments").json()["moves"], json!([]));
    assert!(
        is_throttled(&mut page),
        "the throttle belongs to the operator"
    );
}

#[test]
fn settings_and_transactions_of_another_broker_are_changed() {
    let at = free_address();
    let _controller = controller_with(&at, "controller", &[]);
    let own = join_with(&at, "2", &[HERE]);
    let mut other = join_with(&at, "3", &[UNVERIFIED]);
    let topic = create_with(&mut own.client(), "t", &[3], 1);
    wait_until_led(&[&own, &other], &topic, 3, &[3]);
    let mut page = Browser::open(&own);
    check_settings_are_changed(page.clone());

    create_transaction_log(&mut own.client(), 3);
    let producer = begin_transaction(&other, "open", "t");
    hang(&other, &topic);
    write_old_batch(&other, &topic, producer);
    check_transactions_are_aborted(page.clone());

    other.close();
    check_offline_coordinator_is_reported(&mut page);
}

fn check_settings_are_changed(mut page: Browser) {
    let values = json!({"log.retention.ms": "7200000", "log.cleaner.threads": null});
    let change = json!({"broker": 3, "settings": values});
    assert_eq!(
        page.change("edit-broker-settings/preview", &change).json()["command"],
        "ottla config set broker/3 log.retention.ms=7200000 && ottla config unset broker/3 \
         log.cleaner.threads"
    );

    let values = json!({
        "log.retention.ms": "7200000",
        "plugin.token": "MARKER",
        "log.cleaner.threads": null,
    });
    let applied = apply(
        &mut page,
        "edit-broker-settings",
        &json!({"broker": 3, "settings": values}),
    );
    assert_eq!(
        json!([applied["command"], applied["confirm"]]),
        json!(["", "3"])
    );
    until("the setting is shown", || {
        page.get("cluster/settings?broker=3")
            .body
            .contains("plugin.token")
    });

    let jaas = json!({
        "broker": 3,
        "settings": {
            "listener.name.plaintext.ssl.keystore.key": "MARKER",
            "log.cleaner.threads": "MARKER",
        },
    });
    let refused = page.change("edit-broker-settings/preview", &jaas);
    assert_eq!(refused.error(), "400 invalid_request");
    for body in [
        applied.to_string(),
        refused.body,
        page.get("cluster/settings?broker=3").body,
    ] {
        assert!(!body.contains("MARKER"), "{body}");
    }

    let level = json!({"broker": 3, "logger": "kafka.log.LogCleaner", "level": "INFO"});
    assert_eq!(
        apply(&mut page, "set-log-level", &level)["command"],
        "ottla config set logger/3 kafka.log.LogCleaner=INFO"
    );
}

fn check_offline_coordinator_is_reported(page: &mut Browser) {
    let hanging = json!({"topic": "t", "partition": 0, "start_offset": "0"});
    until("the coordinator is offline", || {
        page.get("cluster/transactions")
            .body
            .contains("coordinator is offline")
    });
    let refused = page.change("abort-hanging-transaction/preview", &hanging);
    assert!(
        refused.status == 503 && refused.body.contains("coordinator is offline"),
        "{}",
        refused.body
    );
}

fn check_transactions_are_aborted(mut page: Browser) {
    let hanging = &page.get("cluster/transactions/hanging").json()["transactions"];
    assert_eq!(
        json!([
            hanging[0]["producer_id"],
            hanging[0]["start_offset"],
            hanging[1]
        ]),
        json!(["77000", "0", null])
    );

    let coordinated = json!({"topic": "t", "partition": 0, "start_offset": "1"});
    assert_eq!(
        page.change("abort-hanging-transaction/apply", &coordinated)
            .error(),
        "409 conflict"
    );

    apply(
        &mut page,
        "abort-hanging-transaction",
        &json!({"topic": "t", "partition": 0, "start_offset": "0"}),
    );
    assert_eq!(
        page.get("cluster/transactions/hanging").json(),
        json!({"transactions": [], "omissions": []})
    );

    let open = page.get("cluster/transactions").json();
    assert_eq!(
        open["transactions"][0]["partitions"],
        json!([{"topic": "t", "partition": 0}])
    );
    apply(
        &mut page,
        "abort-transaction",
        &json!({"transactional_id": "open"}),
    );
    assert_eq!(
        page.get("cluster/transactions").json()["transactions"],
        json!([])
    );

    let unknown = json!({"transactional_id": "none"});
    assert_eq!(
        page.change("abort-transaction/preview", &unknown).error(),
        "404 not_found"
    );
}

#[test]
fn hanging_transactions_need_read_on_their_topic() {
    let console = ("ottla.console.principal", "User:console");
    let node = Node::start_with(&[
        HERE,
        AUTHORIZER,
        ("super.users", "User:ANONYMOUS"),
        console,
        UNVERIFIED,
    ]);
    let mut admin = node.client();
    for (name, operation) in [("readable", READ), ("visible", DESCRIBE)] {
        hang(&node, &create_topic(&mut admin, name));
        let acl = acls::acl(TOPIC, name, LITERAL, operation, ALLOW)
            .with_principal(StrBytes::from_static_str("User:console"));
        assert_eq!(acls::create(&mut admin, vec![acl]), [0]);
    }

    let found = Browser::open(&node)
        .get("cluster/transactions/hanging")
        .json();
    assert_eq!(
        json!([
            found["transactions"][0]["topic"],
            found["transactions"][1],
            found["omissions"]
        ]),
        json!(["readable", null, []])
    );
}

#[test]
fn reports_contain_the_certificates() {
    let authority = Authority::new();
    let folder = tempfile::tempdir().unwrap();
    let keystore = folder.path().join("broker.pem");
    std::fs::write(&keystore, authority.sign("broker").pem).unwrap();
    let node = authority.node(
        &keystore,
        &[HERE, ("ottla.console.principal", "User:console")],
    );

    let reports = Browser::open(&node).get("cluster/reports").json();
    let certificate = &reports["reports"][0]["certificates"][0];
    // The year 4096 is the default of rcgen.
    assert_eq!(
        json!([certificate["subject"], certificate["expiry_ms"]]),
        json!(["CN=broker", "67090118400000"])
    );
}
