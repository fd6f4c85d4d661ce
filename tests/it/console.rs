//! Tests of the console over real HTTP: the page, the metrics, the JSON API, and requests that are rejected.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use kafka_protocol::messages::DeleteTopicsRequest;
use kafka_protocol::messages::delete_topics_request::DeleteTopicState;
use kafka_protocol::protocol::StrBytes;
use ottla_broker::Environment;
use ottla_console::metrics::families::{ALL, Kind};
use ottla_storage::disk::{DiskOp, Faults};
use serde_json::Value;

use crate::client::Client;
use crate::groups::{commit_offset, find_coordinator, is_starting};
use crate::node::Node;
use crate::records::{Topic, batch, batch_of, create_topic, fetch_request, produce_request};

pub const HERE: (&str, &str) = ("ottla.console.listeners", "127.0.0.1:0");
const AUTHORIZER: (&str, &str) = (
    "authorizer.class.name",
    "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
);

pub struct HttpResponse {
    pub status: u16,
    head: String,
    pub body: String,
}

fn send(address: SocketAddr, request: &str) -> HttpResponse {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
    stream.write_all(request.as_bytes()).unwrap();
    let mut text = String::new();
    stream.read_to_string(&mut text).unwrap();
    let (head, body) = text.split_once("\r\n\r\n").expect("an answer");
    HttpResponse {
        status: head.split(' ').nth(1).unwrap().parse().unwrap(),
        head: head.to_lowercase(),
        body: body.to_owned(),
    }
}

pub fn get_as(address: SocketAddr, host: &str, path: &str) -> HttpResponse {
    send(
        address,
        &format!("GET {path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n"),
    )
}

fn get(node: &Node, path: &str) -> HttpResponse {
    get_as(node.console_address(), "localhost:9644", path)
}

pub fn json(node: &Node, path: &str) -> Value {
    let response = get(node, path);
    assert_eq!(response.status, 200, "{path}: {}", response.body);
    serde_json::from_str(&response.body).unwrap()
}

/// Returns the metric samples by name and labels.
pub fn metrics(node: &Node) -> BTreeMap<String, f64> {
    let response = get(node, "/metrics");
    assert_eq!(response.status, 200);
    assert!(
        response.head.contains("content-type: text/plain; version=0.0.4"),
        "{}",
        response.head
    );
    let samples = response.body.lines().filter(|line| !line.starts_with('#'));
    let samples = samples.map(|line| {
        let (name, value) = line.rsplit_once(' ').unwrap();
        (name.to_owned(), value.parse().unwrap())
    });
    samples.collect()
}

fn produce(client: &mut Client, topic: &Topic, records: Bytes) {
    let response = client.call(12, &produce_request(topic, 12, -1, records));
    assert_eq!(response.responses[0].partition_responses[0].error_code, 0);
}

/// Commits an offset for the group `readers`.
pub fn commit(client: &mut Client, topic: &str, offset: i64) {
    find_coordinator(client);
    let mut error = commit_offset(client, 9, "readers", topic, offset);
    while is_starting(error) {
        std::thread::sleep(Duration::from_millis(5));
        error = commit_offset(client, 9, "readers", topic, offset);
    }
    assert_eq!(error, 0);
}

#[test]
fn the_page_is_all_in_one() {
    let node = Node::start_with(&[HERE]);
    let page = get(&node, "/");
    assert_eq!(page.status, 200);
    assert!(
        page.head.contains("content-security-policy: default-src 'none'"),
        "{}",
        page.head
    );
    for elsewhere in ["src=\"", "<link rel=\"stylesheet", "@import", "url(", "https://"] {
        assert!(!page.body.contains(elsewhere), "{elsewhere}");
    }
    assert_eq!(get(&node, "/index.html").status, 404);
    assert_eq!(get(&node, "/api/nothing").status, 404);
    let written = send(
        node.console_address(),
        "POST /api/topics HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nContent-Length: 0\r\n\r\n",
    );
    assert_eq!(written.status, 405);
    assert!(written.head.contains("allow: get, head"), "{}", written.head);
}

#[test]
fn only_the_nodes_own_names_get_responses() {
    let node = Node::start_with(&[HERE, ("ottla.console.allowed.hosts", "kafka.example.com")]);
    let status = |host: &str| get_as(node.console_address(), host, "/api/topics").status;
    assert_eq!(status("127.0.0.1:1"), 200);
    assert_eq!(status("kafka.example.com"), 200);
    assert_eq!(status("evil.example.com:9644"), 421);
    assert_eq!(status(""), 421);
    let long = "x".repeat(40_000);
    let refused = get_as(node.console_address(), "localhost", &format!("/{long}"));
    assert!((400..500).contains(&refused.status), "{}", refused.status);
}

/// Expected metrics after three Produce requests with five records in total, one fetch and one commit.
const DONE: &str = r#"kafka_server_brokertopicmetrics_messagesin_total{topic="kept"} 4
kafka_server_brokertopicmetrics_bytesin_total{topic="kept"} BYTES
kafka_server_brokertopicmetrics_bytesout_total{topic="kept"} BYTES
kafka_server_brokertopicmetrics_totalproducerequests_total{topic="kept"} 2
kafka_server_brokertopicmetrics_totalfetchrequests_total{topic="kept"} 1
kafka_network_requestmetrics_requests_total{request="Produce",version="12"} 3
kafka_network_requestmetrics_requests_total{request="FetchConsumer",version="12"} 1
kafka_log_log_size{topic="kept",partition="0"} BYTES
kafka_log_log_logendoffset{topic="kept",partition="0"} 4
kafka_topic_partition_current_offset{topic="kept",partition="0"} 4
kafka_consumergroup_lag{consumergroup="readers",topic="kept",partition="0"} 3
kafka_consumergroup_lag_sum{consumergroup="readers",topic="kept"} 3
kafka_consumergroup_members{consumergroup="readers"} 0
kafka_server_group_coordinator_metrics_offset_count 1
kafka_server_group_coordinator_metrics_classic_group_count{state="Empty"} 1
kafka_server_group_coordinator_metrics_classic_group_count{state="Stable"} 0
kafka_server_replicamanager_leadercount 3
kafka_server_replicamanager_underreplicatedpartitions 0
kafka_controller_kafkacontroller_activecontrollercount 1
kafka_controller_kafkacontroller_globaltopiccount 3
kafka_server_socket_server_metrics_connection_count{listener="PLAINTEXT"} 1"#;

#[test]
fn metrics_count_requests() {
    let node = Node::start_with(&[HERE, ("offsets.topic.num.partitions", "1")]);
    let mut client = node.client();
    let (kept, gone) = (
        create_topic(&mut client, "kept"),
        create_topic(&mut client, "gone"),
    );
    let (first, second) = (batch(&["a", "b", "c"]), batch(&["d"]));
    produce(&mut client, &kept, first.clone());
    produce(&mut client, &kept, second.clone());
    produce(&mut client, &gone, second.clone());
    client.call(12, &fetch_request(&kept, 12, 0, 0));
    commit(&mut client, "kept", 1);

    let (found, bytes) = (metrics(&node), first.len() + second.len());
    for sample in DONE.lines() {
        let (name, value) = sample.rsplit_once(' ').unwrap();
        let value = value.replace("BYTES", &bytes.to_string()).parse().unwrap();
        assert_eq!(found.get(name), Some(&value), "{name}");
    }
    let topic = DeleteTopicState::default().with_name(Some(gone.name.clone()));
    client.call(
        6,
        &DeleteTopicsRequest::default()
            .with_topics(vec![topic])
            .with_timeout_ms(5000),
    );
    let later = metrics(&node);
    assert!(!later.keys().any(|name| name.contains(r#"topic="gone""#)));
    let all = "kafka_server_brokertopicmetrics_messagesin_total";
    assert!(
        later[all] >= found[all] && found[all] >= 5.0,
        "what was counted stays counted"
    );
}

/// A disk on which all writes fail once `is_broken` is set.
struct Failing {
    dir: PathBuf,
    is_broken: AtomicBool,
}

impl Faults for Failing {
    fn before(&self, op: DiskOp, path: &Path) -> io::Result<()> {
        let is_below = op == DiskOp::Write && path.starts_with(&self.dir);
        if is_below && self.is_broken.load(Ordering::Relaxed) {
            Err(io::Error::other("broken"))
        } else {
            Ok(())
        }
    }
}

#[test]
fn replicas_on_a_failed_disk_are_offline() {
    let folder = tempfile::tempdir().unwrap();
    let dirs = ["a", "b"].map(|name| folder.path().join(name));
    let log_dirs = dirs
        .each_ref()
        .map(|dir| dir.to_string_lossy().into_owned())
        .join(",");
    let faults = Arc::new(Failing {
        dir: dirs[1].clone(),
        is_broken: AtomicBool::new(false),
    });
    let mut node = Node::start_with(&[HERE, ("log.dirs", &log_dirs)]);
    node.restart_in(Environment {
        faults: Some(faults.clone()),
        ..Environment::default()
    });
    let mut client = node.client();
    // The controller chooses the log directory, so create topics until one is in the second directory.
    let mut names = (0..).map(|number| format!("t{number}"));
    let lost = names.find_map(|name| {
        let topic = create_topic(&mut client, &name);
        dirs[1].join(format!("{name}-0")).exists().then_some(topic)
    });
    let online = metrics(&node)["kafka_server_replicamanager_partitioncount"] - 1.0;
    faults.is_broken.store(true, Ordering::Relaxed);
    let refused = client.call(12, &produce_request(&lost.unwrap(), 12, -1, batch(&["v"])));
    assert_ne!(refused.responses[0].partition_responses[0].error_code, 0);
    let counts = |found: &BTreeMap<String, f64>| {
        ["offlinereplicacount", "partitioncount"]
            .map(|name| found[&format!("kafka_server_replicamanager_{name}")])
    };
    let until = Instant::now() + Duration::from_secs(10);
    while counts(&metrics(&node)) != [1.0, online] && Instant::now() < until {
        std::thread::sleep(Duration::from_millis(50));
    }
    assert_eq!(counts(&metrics(&node)), [1.0, online]);
}

#[test]
fn damaged_replicas_are_counted() {
    let mut node = Node::start_with(&[HERE]);
    let topic = create_topic(&mut node.client(), "t");
    produce(&mut node.client(), &topic, batch(&["v"]));
    assert_eq!(metrics(&node)["ottla_log_damaged_replicas"], 0.0);
    node.restart_after(|data| {
        let segment = data.join("t-0/00000000000000000000.log");
        let bytes = std::fs::read(&segment).unwrap();
        std::fs::write(segment, &bytes[..bytes.len() - 1]).unwrap();
    });
    assert_eq!(metrics(&node)["ottla_log_damaged_replicas"], 1.0);
}

#[test]
fn docs_list_all_metrics() {
    let node = Node::start_with(&[HERE, ("offsets.topic.num.partitions", "1")]);
    let mut client = node.client();
    create_topic(&mut client, "t");
    commit(&mut client, "t", 0);
    let page = get(&node, "/metrics").body;
    let kinds: BTreeMap<&str, &str> = page
        .lines()
        .filter_map(|line| line.strip_prefix("# TYPE ")?.split_once(' '))
        .collect();
    let documented: BTreeSet<&str> = ALL.iter().map(|family| family.name).collect();
    assert_eq!(kinds.keys().copied().collect::<BTreeSet<_>>(), documented);
    let served: BTreeSet<String> = metrics(&node).into_keys().collect();
    for family in ALL {
        let kind = format!("{:?}", family.kind).to_lowercase();
        assert_eq!(kinds[family.name], kind, "{}", family.name);
        let is_of_event = ["_errors_", "_throttle", "_certificate_"].map(|part| family.name.contains(part));
        if family.labels == ["group"] || is_of_event.contains(&true) {
            // These have samples only after an event or with TLS: see `groups::dead_letters`, `monitoring`, `quotas` and `tls`.
            continue;
        }
        let of_family = |name: &&String| {
            let rest = name.strip_prefix(family.name);
            rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('{'))
        };
        let longest = served
            .iter()
            .filter(of_family)
            .max_by_key(|name| name.matches("=\"").count());
        let longest = longest.unwrap_or_else(|| panic!("{} has no sample", family.name));
        for label in family.labels {
            assert!(longest.contains(&format!("{label}=\"")), "{label}: {longest}");
        }
        if family.kind == Kind::Summary {
            assert!(
                served
                    .iter()
                    .any(|name| name.starts_with(&format!("{}_count", family.name)))
            );
        }
    }
}

#[test]
fn the_api_shows_topics_records_and_groups() {
    let node = Node::start_with(&[HERE, ("offsets.topic.num.partitions", "1")]);
    let mut client = node.client();
    let topic = create_topic(&mut client, "orders");
    for value in [r#"{"id":1}"#, "two", "three"] {
        let records = batch_of(&[value], |record| record.key = Some(Bytes::from_static(b"k")));
        produce(&mut client, &topic, records);
    }
    produce(&mut client, &topic, batch(&["four", "five"]));
    commit(&mut client, "orders", 2);

    let list = json(&node, "/api/topics");
    let orders = list["topics"]
        .as_array()
        .unwrap()
        .iter()
        .find(|topic| topic["name"] == "orders");
    assert_eq!(
        (&orders.unwrap()["records"], &orders.unwrap()["messages_in"]),
        (&5.into(), &5.into())
    );
    let one = json(&node, "/api/topics/orders");
    assert_eq!(one["partitions"][0]["high_watermark"], 5);
    // As in Kafka, the controller sets `min.insync.replicas` as a cluster-wide default if eligible leader replicas are
    // enabled. No other config is listed.
    assert_eq!(
        (&one["configs"][0]["name"], &one["configs"][1]),
        (&"min.insync.replicas".into(), &Value::Null)
    );
    assert_eq!(get(&node, "/api/topics/none").status, 404);

    let offsets = |query: &str| -> Vec<i64> {
        let found = json(&node, &format!("/api/topics/orders/records?{query}"));
        let records = found["records"].as_array().unwrap();
        records
            .iter()
            .map(|record| record["offset"].as_i64().unwrap())
            .collect()
    };
    assert_eq!(offsets(""), [4, 3, 2, 1, 0]);
    assert_eq!(offsets("limit=2"), [4, 3]);
    assert_eq!(offsets("limit=2&before=3&partition=0"), [2, 1]);
    assert_eq!(offsets("limit=2&offset=1&partition=0"), [1, 2]);
    assert_eq!(offsets("text=thr"), [2]);
    assert_eq!(offsets("text=k&limit=1"), [2]);
    assert_eq!(offsets("time=1700000000001"), [4]);
    assert!(offsets("offset=99&partition=0").is_empty());
    let first = json(&node, "/api/topics/orders/records?offset=0&partition=0&limit=1");
    assert_eq!(first["records"][0]["value"]["text"], r#"{"id":1}"#);
    assert_eq!(first["records"][0]["key"]["text"], "k");
    assert_eq!(get(&node, "/api/topics/orders/records?offset=0").status, 400);
    assert_eq!(get(&node, "/api/topics/orders/records?partition=7").status, 404);

    assert_eq!(json(&node, "/api/groups")["groups"][0]["lag"], 3);
    let readers = json(&node, "/api/groups/readers");
    assert_eq!(
        (&readers["state"], &readers["offsets"][0]["committed"]),
        (&"Empty".into(), &2.into())
    );
    assert_eq!(json(&node, "/api/groups?id=readers"), readers);
    for none in ["/api/groups/none", "/api/groups?id=."] {
        assert_eq!(get(&node, none).status, 404, "{none}");
    }
}

#[test]
fn paging_returns_every_record() {
    let node = Node::start_with(&[HERE]);
    let mut client = node.client();
    let topic = create_topic(&mut client, "mixed");
    let values: Vec<String> = (0..12)
        .map(|at| format!("{}{at}", if at < 10 { "a" } else { "b" }))
        .collect();
    let values: Vec<&str> = values.iter().map(String::as_str).collect();
    produce(&mut client, &topic, batch(&values));

    let (mut before, mut seen) = (12, Vec::new());
    while before > 0 {
        let path = format!("/api/topics/mixed/records?partition=0&text=a&limit=2&before={before}");
        let found = json(&node, &path);
        let records = found["records"].as_array().unwrap().iter();
        seen.extend(records.map(|record| record["offset"].as_i64().unwrap()));
        before = found["from_offset"].as_i64().unwrap();
    }
    assert_eq!(seen, [9, 8, 7, 6, 5, 4, 3, 2, 1, 0]);
}

#[test]
fn a_record_of_many_headers_makes_no_large_response() {
    let node = Node::start_with(&[HERE]);
    let mut client = node.client();
    let topic = create_topic(&mut client, "t");
    let records = batch_of(&["v"], |record| {
        let header = |at: u32| {
            (
                StrBytes::from_string(at.to_string()),
                Some(Bytes::from_static(b"v")),
            )
        };
        record.headers = (0..20_000).map(header).collect();
    });
    produce(&mut client, &topic, records);
    let shown = json(&node, "/api/topics/t/records");
    assert_eq!(shown["records"][0]["headers"].as_array().map(Vec::len), Some(100));
}

#[test]
fn settings_are_shown_without_secrets() {
    let secrets = [
        ("ssl.key.password", "hush"),
        ("my.own.key", "hush"),
        ("listener.name.plaintext.ssl.keystore.password", "hush"),
    ];
    let node = Node::start_with(&[&[HERE, ("num.partitions", "3")], &secrets[..]].concat());
    let response = get(&node, "/api/configs").body;
    assert!(
        response.contains(r#""name":"num.partitions""#) && response.contains("ssl.key.password"),
        "{response}"
    );
    assert!(!response.contains("hush"), "{response}");
}

#[test]
fn where_clients_need_permissions_only_metrics_are_open() {
    let settings = [HERE, AUTHORIZER, ("super.users", "User:ANONYMOUS")];
    let node = Node::start_with(&settings);
    create_topic(&mut node.client(), "secret");
    for path in [
        "/api/topics",
        "/api/topics/secret/records",
        "/api/groups",
        "/api/configs",
    ] {
        let response = get(&node, path);
        assert_eq!(response.status, 403, "{path}");
        assert!(
            response.body.contains("ottla.console.principal"),
            "{}",
            response.body
        );
    }
    let about = json(&node, "/api/node");
    assert!(
        about["principal"].is_null() && about["cluster_id"].is_null(),
        "{about}"
    );
    assert_eq!(metrics(&node)["kafka_server_replicamanager_leadercount"], 1.0);
}

#[test]
fn the_console_respects_acls() {
    let settings = |principal| {
        [
            HERE,
            AUTHORIZER,
            ("super.users", "User:ANONYMOUS;User:console"),
            ("ottla.console.principal", principal),
        ]
    };
    let names = |node: &Node| json(node, "/api/topics")["topics"].as_array().map(Vec::len);
    let node = Node::start_with(&settings("User:console"));
    create_topic(&mut node.client(), "secret");
    assert_eq!(names(&node), Some(1));
    assert_eq!(get(&node, "/api/topics/secret/records").status, 200);
    let node = Node::start_with(&settings("User:nobody"));
    create_topic(&mut node.client(), "secret");
    assert_eq!(names(&node), Some(0));
    for path in [
        "/api/topics/secret",
        "/api/topics/secret/records",
        "/api/groups/g",
        "/api/configs",
    ] {
        assert_eq!(get(&node, path).status, 403, "{path}");
    }
}

#[test]
fn a_used_console_port_does_not_prevent_the_start() {
    let first = Node::start_with(&[HERE]);
    let taken = first.console_address().to_string();
    let second = Node::start_with(&[("ottla.console.listeners", &taken)]);
    create_topic(&mut second.client(), "t");
    assert!(second.has_no_console());
    assert_eq!(get(&first, "/api/node").status, 200);
}

#[test]
fn hanging_clients_are_disconnected() {
    let node = Node::start_with(&[HERE]);
    let hanging: Vec<TcpStream> = (0..31)
        .map(|_| TcpStream::connect(node.console_address()).unwrap())
        .collect();
    assert_eq!(get(&node, "/").status, 200);
    drop(hanging);
    assert_eq!(get(&node, "/").status, 200);
}
