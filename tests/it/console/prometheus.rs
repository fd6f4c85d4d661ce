//! Tests of `/metrics`.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use kafka_protocol::messages::DeleteTopicsRequest;
use kafka_protocol::messages::delete_topics_request::DeleteTopicState;
use ottla_broker::Environment;
use ottla_config::{BrokerConfig, Source};
use ottla_monitoring::metrics::Catalog;
use ottla_storage::disk::{DiskOp, Faults};

use super::{HERE, commit, get, metrics, produce};
use crate::cluster::until;
use crate::node::Node;
use crate::records::{batch, create_topic, fetch_request, produce_request};

/// Expected metrics after three Produce requests with five records in total, one fetch and one
/// commit.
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
    let kept = create_topic(&mut client, "kept");
    let gone = create_topic(&mut client, "gone");
    let first = batch(&["a", "b", "c"]);
    let second = batch(&["d"]);
    produce(&mut client, &kept, first.clone());
    produce(&mut client, &kept, second.clone());
    produce(&mut client, &gone, second.clone());
    client.call(12, &fetch_request(&kept, 12, 0, 0));
    commit(&mut client, "kept", 1);

    let found = metrics(&node);
    let bytes = first.len() + second.len();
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
    // The controller chooses the log directory, so create topics until one is in the second
    // directory.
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
    let deadline = Instant::now() + test_client::TIMEOUT;
    while counts(&metrics(&node)) != [1.0, online] && Instant::now() < deadline {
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
    crate::cluster::until("the record is lost", || {
        metrics(&node)["ottla_log_lost_offsets"] == 1.0
    });
}

#[test]
fn a_node_serves_the_documented_metrics() {
    let node = Node::start_with(&[
        HERE,
        ("offsets.topic.num.partitions", "1"),
        ("ottla.scrub.enable", "true"),
    ]);
    let mut client = node.client();
    create_topic(&mut client, "t");
    commit(&mut client, "t", 0);

    let samples = metrics(&node);
    let served: BTreeSet<&str> = samples
        .keys()
        .filter_map(|series| series.split('{').next())
        .collect();

    let source = Source {
        file: None,
        overrides: &[],
        environment: &|_| None,
    };
    let catalog = Catalog::of(&BrokerConfig::load(&source).unwrap()).unwrap();

    // These need an event, TLS or another broker: see `groups::dead_letters`, `monitoring`,
    // `compat/comparisons/monitoring` and `compat/system/tiered`.
    let optional = "_errors_ _throttle _certificate_ ottla_client_ _balancer_blocked_ \
                    topicmetrics_remote topicmetrics_buildremote ottla_tiered_ _deadletterqueue \
                    produce_byte_rate fetch_byte_rate request_request_time _consumerlag \
                    ottla_problems";
    let is_expected =
        |name: &&str| served.contains(name) || !optional.split(' ').any(|part| name.contains(part));
    assert_eq!(served, catalog.names().filter(is_expected).collect());
}

#[test]
fn a_scrape_selects_client_ids_and_names() {
    let node = Node::start_with(&[HERE]);
    let mut client = node.client();
    let topic = create_topic(&mut client, "t");
    produce(&mut client, &topic, batch(&["a", "b"]));

    // The counts of a closed connection do not wait for the sampler.
    drop(client);
    let records = r#"ottla_client_produced_records_total{principal="User:ANONYMOUS""#;
    until("the records are counted", || {
        metrics(&node).get(&format!("{records}}}")) == Some(&2.0)
    });

    for (query, expected) in [
        ("client_ids=true", format!("{records},client_id=").as_str()),
        (
            "names=confluent",
            "\nkafka_server_brokertopicmetrics_messagesinpersec{topic=\"t\"} 2\n",
        ),
        (
            "names=confluent",
            "\nkafka_server_raft_metrics_current_leader 1\n",
        ),
        (
            "names=strimzi_reporter",
            "\nkafka_server_brokertopicmetrics_messagesinpersec_total 2\n",
        ),
    ] {
        let page = get(&node, &format!("/metrics?{query}")).body;
        assert!(page.contains(expected), "{query}: {page}");
    }

    assert_eq!(get(&node, "/metrics?names=other").status, 400);
}
