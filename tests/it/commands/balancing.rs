//! The commands of the balancer, with its built-in driver.
//! `compat/system/operations/test_balancing.py` has failures and Apache Kafka.

use std::collections::BTreeMap;

use kafka_protocol::messages::{BrokerId, UnregisterBrokerRequest};
use nix::sys::signal::Signal;
use serde_json::{Value, json};

use super::administration::{SETTINGS, stop};
use super::{Commands, wait_until};
use crate::cluster::{
    NO_RETENTION, controller_with, create_with, free_address, join_with, wait_until_led,
};
use crate::console;
use crate::node::Node;

/// Each fetch of a follower returns one batch, so that a throttle takes effect.
const SMALL_FETCHES: (&str, &str) = ("replica.fetch.max.bytes", "1");

/// The controller 1, and brokers with ids from 2. The commands connect to the last of the initial
/// brokers.
struct Cluster {
    at: String,
    settings: Vec<(&'static str, &'static str)>,
    nodes: Vec<Node>,
    ottla: Commands,
}

impl Cluster {
    fn start(brokers: usize, settings: &[(&'static str, &'static str)]) -> Self {
        let at = free_address();
        let settings = [&SETTINGS[..], &[NO_RETENTION], settings].concat();
        let mut nodes = vec![controller_with(&at, "controller", &settings)];
        nodes.extend((2..2 + brokers).map(|id| join_with(&at, &id.to_string(), &settings)));
        let ottla = Commands(nodes[brokers].address());
        Self {
            at,
            settings,
            nodes,
            ottla,
        }
    }

    fn add_broker(&mut self) {
        let id = (self.nodes.len() + 1).to_string();
        self.nodes.push(join_with(&self.at, &id, &self.settings));
    }

    /// Creates a topic with one partition, and writes 20 batches of 10 kB.
    fn create(&self, name: &str, replicas: &[i32]) {
        let leader = &self.nodes[replicas[0] as usize - 1];
        let topic = create_with(&mut leader.client(), name, replicas, 1);
        let brokers: Vec<&Node> = self.nodes[1..].iter().collect();
        wait_until_led(&brokers, &topic, replicas[0], replicas);

        (0..20).for_each(|_| crate::cluster::write(leader, &topic, &"x".repeat(10_000)));
    }

    fn json(&self, command: &str) -> Value {
        serde_json::from_str(&self.ottla.ok(&format!("{command} -o json"))).expect("JSON")
    }

    /// Returns a figure of each broker, such as `replicas`.
    fn load(&self, figure: &str) -> Vec<u64> {
        let status = self.json("balance status");
        let brokers = status["plan"]["brokers"].as_array().expect("a list").iter();
        brokers
            .map(|broker| broker["before"][figure].as_u64().expect("a number"))
            .collect()
    }

    /// Returns the balancer, throttle and cordon configs of the running brokers, their default and
    /// these topics. A key is the resource and the config name, separated by a space.
    fn configs(&self, topics: &[&str]) -> BTreeMap<String, String> {
        // The status waits until each broker has the latest metadata.
        self.ottla.ok("balance status");

        let brokers = (2..).zip(&self.nodes[1..]).filter(|(_, node)| node.is_up());
        let mut resources: Vec<String> = brokers.map(|(id, _)| format!("broker/{id}")).collect();
        resources.push("broker/default".to_owned());
        resources.extend(topics.iter().map(|topic| format!("topic/{topic}")));

        let parts = ["ottla.balancer.", "throttled", "cordoned"];
        let mut configs = BTreeMap::new();
        for resource in resources {
            let text = self.ottla.ok(&format!("config get {resource}"));
            for line in text.lines() {
                let words: Vec<&str> = line.split_whitespace().collect();
                let name = words[0];
                if parts.iter().any(|part| name.contains(part)) {
                    configs.insert(format!("{resource} {name}"), words[1].to_owned());
                }
            }
        }

        // The controller keeps these directives after a decommission.
        configs.retain(|name, _| !name.contains("ottla.balancer.decommissioned."));
        configs
    }

    fn wait_for_status(&self, part: &str) {
        wait_until(|| self.ottla.ok("balance status").contains(part));
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        stop(std::mem::take(&mut self.nodes));
    }
}

#[test]
fn a_new_broker_is_filled_and_the_driver_is_removed() {
    let mut cluster = Cluster::start(2, &[]);
    cluster.ottla.create("-p 20 -r 2");
    cluster.ottla.ok("produce t a");
    assert_eq!(cluster.ottla.ok("consume t -g g -e"), "a\n");

    let preview = cluster.json("balance plan --add-brokers 1");
    assert!(
        preview["brokers"][2]["after"]["replicas"].as_u64() >= Some(14),
        "{preview}"
    );
    assert_eq!(cluster.json("balance plan")["partitions"], json!([]));

    cluster.add_broker();
    cluster.ottla.fails("balance run", 2, "--yes");
    assert!(cluster.ottla.ok("balance run --dry-run").contains("0 -> 1"));
    assert_eq!(
        (cluster.load("replicas"), cluster.configs(&["t"])),
        (vec![24, 24, 0], [].into())
    );

    cluster.ottla.ok("balance run --yes");
    let replicas = cluster.load("replicas");
    assert!(
        replicas.iter().all(|count| (14..=18).contains(count)),
        "{replicas:?}"
    );
    assert_eq!(cluster.json("balance plan")["moves"], json!([]));

    let drained = cluster.ottla.ok("broker decommission 2 --yes");
    assert!(drained.contains("Stop the broker."), "{drained}");
    assert_eq!(cluster.load("replicas"), [0, 24, 24]);

    cluster.nodes[1].close();
    wait_until(|| cluster.load("replicas") == [24, 24] && cluster.configs(&["t"]).is_empty());
    assert_eq!(cluster.ottla.ok("consume t -g g -e"), "");
    wait_until(|| console::metrics(&cluster.nodes[2])["ottla_balancer_active"] == 0.0);
}

#[test]
fn impossible_requests_change_nothing() {
    let cluster = Cluster::start(2, &[]);
    cluster.ottla.create("-r 2 -c min.insync.replicas=2");

    for (command, code, part) in [
        ("broker decommission 3", 1, "too-few-brokers"),
        ("broker decommission 9", 2, "Registered brokers: 2, 3"),
        ("broker decommission 2 --log-dir /none", 2, "It has: /"),
        (
            "broker decommission 2 --cancel",
            1,
            "is not being decommissioned",
        ),
        ("balance run --to 9", 1, "Running brokers: 2, 3"),
        ("balance run --rate 0", 2, "must not be 0"),
        ("topic alter t -r 3", 1, "too-few-brokers"),
        ("topic alter t -r 1", 1, "min.insync.replicas=2"),
        ("topic alter t -r 0", 2, "at least 1"),
        ("topic alter none -r 1", 1, "does not exist"),
    ] {
        cluster.ottla.fails(&format!("{command} --yes"), code, part);
    }
    cluster
        .ottla
        .fails("balance plan --without 3", 1, "would be refused");

    assert_eq!(cluster.configs(&["t"]), [].into());
}

#[test]
fn moves_are_paused_resumed_and_stopped() {
    let cluster = Cluster::start(2, &[SMALL_FETCHES]);
    cluster.create("t", &[2]);

    // The balancer would add the write rate to its own throttle.
    cluster
        .ottla
        .ok("config set broker/3 follower.replication.throttled.rate=1");
    cluster.ottla.ok("balance pause");
    cluster.ottla.ok("balance enable racks,disks");
    cluster
        .ottla
        .ok("broker decommission 2 --rate 1 --yes --no-wait");

    let metric = |name: &str| console::metrics(&cluster.nodes[1]).get(name).copied();
    wait_until(|| metric(r#"ottla_balancer_moves{state="planned"}"#) == Some(1.0));
    let status = cluster.json("balance status");
    let summary =
        ["driver", "is_paused", "automation", "requests", "running"].map(|key| &status[key]);
    assert_eq!(
        json!(summary),
        json!([2, true, ["disks", "racks"], ["decommission broker 2"], []])
    );
    assert_eq!(
        console::metrics(&cluster.nodes[2])["ottla_balancer_active"],
        0.0
    );

    cluster.ottla.ok("balance resume");
    wait_until(|| metric(r#"ottla_balancer_moves{state="running"}"#) == Some(1.0));

    cluster
        .ottla
        .ok("config set broker/default ottla.balancer.rate=7");
    let stopped = cluster.ottla.ok("balance stop --yes");
    assert!(stopped.contains("cancel 1 running move"), "{stopped}");
    assert_eq!(cluster.load("replicas"), [1, 0]);
    let kept = [
        "broker/3 follower.replication.throttled.rate",
        "broker/default ottla.balancer.rate",
    ];
    let configs = cluster.configs(&["t"]);
    let remaining = configs
        .keys()
        .filter(|key| key.starts_with("broker/default") || !key.contains("balancer.rate"));
    assert!(remaining.eq(kept));

    cluster.ottla.ok("balance stop --purge --yes");
    assert!(cluster.configs(&["t"]).keys().eq(&kept[..1]));
}

#[test]
fn a_cancelled_decommission_cancels_its_moves() {
    let cluster = Cluster::start(2, &[SMALL_FETCHES]);
    cluster.create("t", &[2]);
    cluster
        .ottla
        .ok("config set broker/3 follower.replication.throttled.rate=1");
    let before = cluster.configs(&["t"]);

    cluster.ottla.ok("broker decommission 2 --yes --no-wait");
    cluster.wait_for_status("STARTED BY");
    let brokers = cluster.ottla.ok("cluster brokers");
    assert!(brokers.contains("active, draining"));

    cluster.ottla.ok("broker decommission 2 --cancel --yes");
    assert_eq!(
        (cluster.load("replicas"), cluster.configs(&["t"])),
        (vec![1, 0], before)
    );
}

#[test]
fn the_replication_factor_is_changed_and_a_dead_broker_is_removed() {
    let mut cluster = Cluster::start(3, &[]);
    cluster.create("t", &[2]);

    cluster
        .ottla
        .ok("topic alter t --replication-factor 3 --yes");
    assert_eq!(cluster.load("replicas"), [1, 1, 1]);

    cluster.nodes[1].close();
    cluster
        .ottla
        .fails("broker decommission 2 --yes", 1, "too-few-brokers");

    cluster.add_broker();
    assert_eq!(
        cluster.json("broker decommission 2 --yes")[0]["state"],
        "unregistered"
    );

    let preview = cluster
        .ottla
        .ok("topic alter t --replication-factor 2 --yes");
    assert!(preview.contains("Deletes 1 replica."), "{preview}");
    assert_eq!(cluster.load("replicas").iter().sum::<u64>(), 2);
    assert_eq!(cluster.ottla.ok("consume t --last 1").len(), 10_001);
    assert_eq!(cluster.configs(&["t"]), [].into());
}

/// After an import from ZooKeeper, a broker that was down has replicas but no registration.
#[test]
fn a_broker_without_a_registration_is_decommissioned() {
    let mut cluster = Cluster::start(3, &[]);
    cluster.create("t", &[2, 3]);
    cluster.nodes[1].close();
    let request = UnregisterBrokerRequest::default().with_broker_id(BrokerId(2));
    assert_eq!(cluster.nodes[3].client().call(0, &request).error_code, 0);
    wait_until(|| !cluster.ottla.ok("cluster brokers").contains("fenced"));

    cluster.ottla.ok("broker decommission 2 --yes");
    assert_eq!(cluster.load("replicas"), [1, 1]);
    cluster.ottla.ok("cluster health");
}

#[test]
fn a_log_directory_is_emptied_and_used_again() {
    let folder = tempfile::tempdir().expect("a directory");
    let [kept, drained] = ["a", "b"].map(|name| folder.path().join(name).display().to_string());
    let node = Node::start_with(&[("log.dirs", &format!("{kept},{drained}/"))]);
    let ottla = Commands(node.address());
    ottla.create("-p 4");
    let is_used = || ottla.ok("log-dirs --topic t").contains(&drained);
    assert!(is_used());

    let steps = ottla.ok(&format!("broker decommission 1 --log-dir {drained}/ --yes"));
    assert!(
        steps.contains(&format!("Remove {drained} from log.dirs")) && !is_used(),
        "{steps}"
    );
    assert!(ottla.ok("log-dirs").contains("cordoned"));

    ottla.ok(&format!(
        "broker decommission 1 --log-dir {drained} --cancel --yes"
    ));
    assert!(!ottla.ok("log-dirs").contains("cordoned"));
}

#[test]
fn an_interrupted_throttled_plan_leaves_only_the_throttles_of_the_operator() {
    let cluster = Cluster::start(3, &[SMALL_FETCHES]);
    cluster.create("t", &[2]);
    cluster
        .ottla
        .ok("config set topic/t leader.replication.throttled.replicas=0:4");
    cluster
        .ottla
        .ok("config set broker/4 leader.replication.throttled.rate=77");
    cluster
        .ottla
        .ok("config set broker/3 follower.replication.throttled.rate=1");
    let mut before = cluster.configs(&["t"]);

    let plan = r#"{"partitions": [{"topic": "t", "partition": 0, "replicas": [3]}]}"#;
    let preview = |rate: &str| {
        let mut apply = cluster
            .ottla
            .spawn(&format!("reassign apply - --dry-run --throttle {rate}"));
        apply.write(plan);
        apply.finish().1
    };
    assert!(preview("5").contains("Broker 3 keeps follower.replication.throttled.rate=1,"));

    let mut apply = cluster.ottla.spawn("reassign apply - --yes --throttle 1MB");
    apply.write(plan);
    // The command reads the plan until its input is closed.
    apply.0.stdin = None;
    cluster.wait_for_status("1 move and");
    apply.signal(Signal::SIGKILL);

    let during = cluster.configs(&["t"]);
    assert!(preview("5").contains("The rate of 5 bytes per second replaces that of"));
    assert_eq!(
        during["topic/t leader.replication.throttled.replicas"],
        "0:4,0:2"
    );
    assert!(
        during.contains_key("broker/2 leader.replication.throttled.rate"),
        "{during:?}"
    );

    cluster
        .ottla
        .ok("config unset broker/3 follower.replication.throttled.rate");
    before.remove("broker/3 follower.replication.throttled.rate");
    cluster.ottla.ok("balance status --watch");
    assert_eq!(
        (cluster.load("replicas"), cluster.configs(&["t"])),
        (vec![0, 1, 0], before)
    );
}

#[test]
fn a_stopped_request_is_no_success() {
    let mut cluster = Cluster::start(1, &[]);
    cluster.ottla.create("-p 20 -r 1");
    cluster.add_broker();
    cluster.ottla.ok("balance pause");

    let run = cluster.ottla.spawn("balance run --yes");
    cluster.wait_for_status("even out the brokers");

    cluster.ottla.ok("balance stop --yes");
    let (code, _, error) = run.finish();
    assert!(
        code == Some(1) && error.contains("was cancelled"),
        "{error}"
    );
}

#[test]
fn a_replication_factor_waits_for_the_reassignment_of_another_tool() {
    let cluster = Cluster::start(2, &[SMALL_FETCHES]);
    cluster.create("t", &[2]);
    let rate = "broker/3 follower.replication.throttled.rate";
    cluster
        .ottla
        .ok("config set topic/t follower.replication.throttled.replicas=*");
    cluster.ottla.ok(&format!("config set {rate}=1"));
    cluster.ottla.ok("balance status");

    let mut apply = cluster.ottla.spawn("reassign apply - --yes");
    apply.write(r#"{"partitions": [{"topic": "t", "partition": 0, "replicas": [2, 3]}]}"#);
    assert_eq!(apply.finish().0, Some(0));

    let alter = cluster.ottla.spawn("topic alter t -r 2 --yes");
    cluster.wait_for_status("change the replication factor of t to 2");
    cluster.ottla.ok(&format!("config unset {rate}"));
    assert_eq!(alter.finish().0, Some(0));
}

#[test]
fn a_move_between_the_directories_of_a_dead_broker_delays_no_command() {
    let mut cluster = Cluster::start(3, &[]);
    let topic = create_with(&mut cluster.nodes[1].client(), "t", &[2, 3], 1);
    wait_until_led(
        &cluster.nodes[1..].iter().collect::<Vec<_>>(),
        &topic,
        2,
        &[2, 3],
    );
    cluster.create("u", &[2]);
    cluster.nodes[2].close();
    cluster.wait_for_status("fenced");

    let directive = format!(
        "ottla.balancer.dir.move.{}.0.3",
        ottla_base::ids::uuid_to_string(topic.id)
    );
    cluster
        .ottla
        .ok(&format!("config set broker/default {directive}=true"));

    cluster.ottla.ok("topic alter u -r 2 --yes");
    cluster.ottla.ok("balance stop --yes");
    let defaults = cluster.ottla.ok("config get broker/default");
    assert!(defaults.contains(&directive));
}

#[test]
fn the_preview_of_a_decommission_names_a_voter() {
    let nodes = crate::quorum::start_three_with(&[]);
    let preview = Commands(nodes[0].address()).ok("broker decommission 3 --dry-run");
    assert!(
        preview.contains("Before you stop broker 3: The node is a voter"),
        "{preview}"
    );
}

#[test]
fn missing_permissions_are_reported() {
    let cluster = Cluster::start(2, &super::SETTINGS[..2]);
    cluster.create("t", &[2]);
    cluster.ottla.ok("balance pause");
    cluster.ottla.ok("topic alter t -r 2 --yes --no-wait");

    // The brokers and the commands have the same principal.
    cluster
        .ottla
        .ok("acl allow ANONYMOUS describe,describe-configs topic:t");
    cluster.ottla.ok("balance resume");
    cluster.wait_for_status("Grant the principal of the inter-broker listener: alter and");
    assert_eq!(cluster.load("replicas"), [1, 0]);

    cluster.ottla.ok("acl deny ANONYMOUS describe topic:t");
    cluster
        .ottla
        .fails("balance status", 1, "may not describe all topics");

    cluster
        .ottla
        .ok("acl remove ANONYMOUS describe topic:t --yes");
    cluster
        .ottla
        .ok("acl allow ANONYMOUS describe,alter-configs topic:t");
    wait_until(|| cluster.load("replicas") == [1, 1]);
}
