//! Tests of the routes of the balancer. The driver runs on broker 2, and the console on broker 3.

use kafka_protocol::protocol::StrBytes;
use serde_json::{Value, json};

use super::cluster::apply;
use super::{Browser, HERE};
use crate::acls::{self, ALLOW, AUTHORIZER, CLUSTER, DENY, DESCRIBE, LITERAL, TOPIC};
use crate::cluster::{
    NO_RETENTION, controller_with, create_with, free_address, join_with, until, wait_until_led,
    write,
};
use crate::node::Node;
use crate::records::{Topic, create_topic};

const ALL: i8 = 2;
const DESCRIBE_CONFIGS: i8 = 10;
/// Each fetch of a follower returns one batch, so that a throttle takes effect.
const SMALL_FETCHES: (&str, &str) = ("replica.fetch.max.bytes", "1");

const CONSOLE: [(&str, &str); 5] = [
    HERE,
    ("listeners", "PLAINTEXT://127.0.0.1:0,SAFE://127.0.0.1:0"),
    (
        "listener.security.protocol.map",
        "PLAINTEXT:PLAINTEXT,SAFE:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT",
    ),
    ("sasl.enabled.mechanisms", "PLAIN"),
    (
        "listener.name.safe.plain.sasl.jaas.config",
        "org.apache.kafka.common.security.plain.PlainLoginModule required user_u=\"p\";",
    ),
];

/// The controller 1, and the brokers 2 to 4.
struct Cluster {
    nodes: Vec<Node>,
    page: Browser,
}

impl Cluster {
    fn start(settings: &[(&str, &str)]) -> Self {
        let settings = &[settings, &[NO_RETENTION]].concat()[..];
        let at = free_address();
        let nodes = vec![
            controller_with(&at, "controller", settings),
            join_with(&at, "2", settings),
            join_with(&at, "3", &[settings, &CONSOLE].concat()),
            join_with(&at, "4", settings),
        ];

        let mut page = Browser::logged_in(&nodes[2], "u", "p");
        until("the console knows all brokers", || {
            page.get("cluster").json()["brokers"][2]["state"] == "active"
        });
        Self { nodes, page }
    }

    fn create(&self, name: &str, replicas: &[i32], min_isr: usize) -> Topic {
        let topic = create_with(&mut self.nodes[2].client(), name, replicas, min_isr);
        let brokers: Vec<&Node> = self.nodes[1..].iter().collect();
        let mut isr = replicas.to_vec();
        isr.sort_unstable();
        wait_until_led(&brokers, &topic, replicas[0], &isr);
        topic
    }

    /// Returns the first status that fulfils the condition.
    fn wait_for(&mut self, what: &str, condition: impl Fn(&Value) -> bool) -> Value {
        let mut status = Value::Null;
        until(what, || {
            status = self.page.get("balance").json();
            condition(&status)
        });
        status
    }

    fn wait_until_idle(&mut self) -> Value {
        self.wait_for("the balancer is idle", |status| status["is_idle"] == true)
    }

    /// Asserts that applying a change fails with `error`, and that the response contains `part`.
    #[track_caller]
    fn refuse(&mut self, name: &str, change: &Value, error: &str, part: &str) {
        let body = json!({"change": change, "confirm": change["broker"].to_string()});
        let response = self.page.post(&format!("changes/{name}/apply"), &body);
        assert!(
            response.error() == error && response.body.contains(part),
            "{change}: {}",
            response.body
        );
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        // Stop the brokers while the controller is still running.
        while self.nodes.pop().is_some() {}
    }
}

/// Returns the number of replicas of each broker, `before` or `after` the plan.
fn replicas(status: &Value, time: &str) -> Value {
    let brokers = status["brokers"].as_array().unwrap().iter();
    brokers
        .map(|broker| broker[time]["replicas"].clone())
        .collect()
}

#[test]
fn a_broker_is_filled_and_another_one_is_removed() {
    let mut cluster = Cluster::start(&[]);
    for index in 0..12 {
        cluster.create(&format!("t{index}"), &[2 + index % 2], 1);
    }
    let idle = cluster.wait_until_idle();
    assert_eq!(
        json!([idle["driver"], idle["omissions"], replicas(&idle, "after")]),
        json!([2, [], [6, 6, 0]])
    );
    assert!(idle["deviation_percent"].as_f64() > Some(5.0), "{idle}");

    apply(
        &mut cluster.page,
        "pause-balancer",
        &json!({"is_paused": true}),
    );
    let fill = json!({"scope": {"fill": [4]}, "rate_bytes_per_s": "1000000"});
    let preview = apply(&mut cluster.page, "balance", &fill);
    assert_eq!(
        preview["command"],
        "ottla balance run --to=4 --rate=1000000"
    );
    assert!(
        preview["consequences"].to_string().contains("is paused"),
        "{preview}"
    );

    let paused = cluster.page.get("balance").json();
    assert_eq!(
        json!([
            paused["requests"],
            paused["blocked"]["items"][0]["reason"],
            replicas(&paused, "before")
        ]),
        json!([["fill broker 4"], "paused", [6, 6, 0]])
    );
    assert_eq!(paused["planned"]["total"], replicas(&paused, "after")[2]);

    apply(
        &mut cluster.page,
        "pause-balancer",
        &json!({"is_paused": false}),
    );
    let filled = replicas(&cluster.wait_until_idle(), "before");
    assert!(filled[2].as_u64() >= Some(3), "{filled}");

    let drain = json!({"broker": 4});
    assert_eq!(
        cluster.page.change("decommission/apply", &drain).error(),
        "400 confirmation_required"
    );

    apply(&mut cluster.page, "decommission", &drain);
    let drained = cluster.wait_for("broker 4 is empty", |status| status["drained"] != json!([]));
    assert_eq!(
        drained["drained"],
        json!([{
            "broker": 4,
            "log_dir": null,
            "steps": ["Stop the broker. The cluster then unregisters it."],
        }])
    );
    assert_eq!(
        cluster.page.get("cluster").json()["brokers"][2]["directives"]["is_draining"],
        true
    );

    cluster.nodes[3].close();
    cluster.wait_for("broker 4 is gone", |status| {
        replicas(status, "before") == json!([6, 6])
    });
}

#[test]
fn impossible_requests_change_nothing() {
    let mut cluster = Cluster::start(&[]);
    cluster.create("t", &[2, 3, 4], 3);

    let invalid = "400 invalid_request";
    let fill = |ids: &[i32]| json!({"scope": {"fill": ids}});
    for (name, change, error, part) in [
        (
            "decommission",
            json!({"broker": 4}),
            invalid,
            "This concerns t-0.",
        ),
        (
            "decommission",
            json!({"broker": 9}),
            invalid,
            "Registered brokers: 2, 3, 4",
        ),
        (
            "decommission",
            json!({"broker": 4, "log_dir": "/none"}),
            invalid,
            "It has: /",
        ),
        (
            "cancel-decommission",
            json!({"broker": 4}),
            "404 not_found",
            "no decommission of broker 4",
        ),
        ("balance", fill(&[]), invalid, "at least one broker"),
        ("balance", fill(&[2; 2]), invalid, "only once"),
        ("balance", fill(&[9]), invalid, "Running brokers: 2, 3, 4"),
        (
            "balance",
            json!({"scope": "all", "rate_bytes_per_s": "0"}),
            invalid,
            "at least 1",
        ),
        (
            "set-replication-factor",
            json!({"topic": "t", "replication_factor": 2}),
            invalid,
            "min.insync.replicas=3",
        ),
        (
            "set-replication-factor",
            json!({"topic": "u", "replication_factor": 2}),
            "404 not_found",
            "",
        ),
    ] {
        cluster.refuse(name, &change, error, part);
    }

    let settings = cluster.page.get("cluster/settings?broker=3").json();
    let mut settings = settings["settings"].as_array().unwrap().iter();
    assert!(settings.all(|setting| setting["source"] != "cluster"
        || !setting["name"].to_string().contains("balancer")));
    assert_eq!(cluster.page.get("balance").json()["is_idle"], true);
}

#[test]
fn a_stop_cancels_the_moves_and_removes_only_the_throttles_of_the_balancer() {
    let mut cluster = Cluster::start(&[SMALL_FETCHES]);
    let topic = cluster.create("t", &[2, 3], 1);
    (0..20).for_each(|_| write(&cluster.nodes[1], &topic, &"x".repeat(10_000)));
    let held = json!({"broker": 4, "settings": {"follower.replication.throttled.rate": "1"}});
    apply(&mut cluster.page, "edit-broker-settings", &held);

    let enabled = apply(
        &mut cluster.page,
        "automate-balancer",
        &json!({"kinds": ["racks", "disks"]}),
    );
    assert_eq!(enabled["command"], "ottla balance enable disks,racks");
    let changed = apply(
        &mut cluster.page,
        "automate-balancer",
        &json!({"kinds": ["racks"]}),
    );
    assert_eq!(
        changed["differences"],
        json!([{"name": "disks", "old": "on", "new": "off"}])
    );

    apply(&mut cluster.page, "decommission", &json!({"broker": 2}));
    let moving = cluster.wait_for("a move is running", |status| {
        status["running"]["total"] == 1 && status["throttles"]["2"].is_number()
    });
    let running = &moving["running"]["items"][0];
    assert_eq!(
        json!([running["topic"], running["is_own"], moving["automation"]]),
        json!(["t", true, ["racks"]])
    );
    assert!(
        running["copied_bytes"].as_u64() < running["total_bytes"].as_u64(),
        "{running}"
    );

    let stopped = apply(&mut cluster.page, "stop-balancer", &json!({}));
    assert_eq!(stopped["consequences"][1], "Cancel 1 running move.");

    let status = cluster.page.get("balance").json();
    assert_eq!(
        json!([
            status["requests"],
            status["automation"],
            status["throttles"],
            replicas(&status, "after")
        ]),
        json!([[], [], {"4": 1}, [1, 1, 0]])
    );
    assert_eq!(status["brokers"][0]["state"], "active");
    let settings = cluster.page.get("topic/settings?topic=t").body;
    assert!(!settings.contains("0:4"));
}

#[test]
fn maintenance_moves_the_leaders_and_locks_the_other_replicas() {
    let mut cluster = Cluster::start(&[]);
    let topic = cluster.create("t", &[4, 3, 2], 2);

    let begin = |broker: i32| json!({"broker": broker, "duration_ms": "3600000"});
    let preview = apply(&mut cluster.page, "begin-maintenance", &begin(4));
    assert_eq!(
        preview["command"],
        "ottla broker maintenance begin 4 --for=3600s"
    );
    wait_until_led(&[&cluster.nodes[2]], &topic, 3, &[2, 3, 4]);
    let brokers = cluster.page.get("cluster").json()["brokers"].clone();
    let until_ms = |index: usize| &brokers[index]["directives"]["maintenance_until_ms"];
    assert!(
        until_ms(2).is_string() && until_ms(1).is_null(),
        "{brokers}"
    );

    cluster.refuse(
        "begin-maintenance",
        &begin(2),
        "409 conflict",
        "cannot be stopped now",
    );

    apply(&mut cluster.page, "end-maintenance", &json!({"broker": 4}));
    wait_until_led(&[&cluster.nodes[2]], &topic, 4, &[2, 3, 4]);
}

#[test]
fn a_log_directory_is_emptied_and_used_again() {
    let folder = tempfile::tempdir().unwrap();
    let [kept, drained] = ["a", "b"].map(|name| folder.path().join(name).display().to_string());
    let node = Node::start_with(&[HERE, ("log.dirs", &format!("{kept},{drained}"))]);
    for name in ["a", "b"] {
        create_topic(&mut node.client(), name);
    }
    let mut page = Browser::open(&node);
    let disk =
        |page: &mut Browser| page.get("cluster/reports").json()["reports"][0]["disks"][1].clone();
    assert_eq!(disk(&mut page)["replicas"], 1);

    let change = json!({"broker": 1, "log_dir": format!("{drained}/")});
    apply(&mut page, "decommission", &change);
    until("the directory is empty and cordoned", || {
        page.get("balance").json()["drained"][0]["log_dir"] == drained
            && disk(&mut page)["state"] == "cordoned"
    });
    assert_eq!(
        page.get("cluster").json()["brokers"][0]["directives"]["draining_dirs"],
        json!([drained])
    );

    apply(&mut page, "cancel-decommission", &change);
    until("the cordon is removed", || {
        disk(&mut page)["state"] == "online"
    });
}

#[test]
fn a_hidden_topic_denies_the_status() {
    let console = ("ottla.console.principal", "User:console");
    let node = Node::start_with(&[HERE, AUTHORIZER, ("super.users", "User:ANONYMOUS"), console]);
    let mut admin = node.client();
    let mut page = Browser::open(&node);
    let mut add = |resource, name, operation, permission| {
        let acl = acls::acl(resource, name, LITERAL, operation, permission);
        let acl = acl.with_principal(StrBytes::from_static_str("User:console"));
        assert_eq!(acls::create(&mut admin, vec![acl]), [0]);
    };
    add(TOPIC, "secret", DESCRIBE, DENY);
    add(TOPIC, "*", ALL, ALLOW);
    add(CLUSTER, "kafka-cluster", ALL, ALLOW);

    create_topic(&mut node.client(), "public");
    until("the user has the ACLs", || {
        page.get("balance").status == 200
    });

    create_topic(&mut node.client(), "secret");
    let refused = page.get("balance");
    assert!(
        refused.error() == "403 forbidden"
            && refused.body.contains("Describe on some topics")
            && !refused.body.contains("secret"),
        "{}",
        refused.body
    );
}

/// Neither the nodes nor the user may change the throttles of the topic.
#[test]
fn a_failure_of_the_driver_is_shown() {
    let mut cluster = Cluster::start(&[AUTHORIZER, ("allow.everyone.if.no.acl.found", "true")]);
    cluster.create("t", &[2], 1);
    let acls = [DESCRIBE, DESCRIBE_CONFIGS].map(|operation| {
        acls::acl(TOPIC, "t", LITERAL, operation, ALLOW)
            .with_principal(StrBytes::from_static_str("User:*"))
    });
    assert_eq!(
        acls::create(&mut cluster.nodes[2].client(), acls.into()),
        [0, 0]
    );
    until("the console has the ACLs", || {
        let response = cluster.page.change("stop-balancer/preview", &json!({}));
        response.status == 403
    });

    apply(&mut cluster.page, "decommission", &json!({"broker": 2}));
    let failing = cluster.wait_for("the driver fails", |status| {
        status["driver_error"].is_string()
    });
    assert!(
        failing["driver_error"]
            .to_string()
            .contains("Grant the principal"),
        "{failing}"
    );

    cluster.refuse(
        "stop-balancer",
        &json!({}),
        "403 forbidden",
        "AlterConfigs on some topics",
    );
}

#[test]
fn invalid_controls_and_unsafe_maintenance_are_refused() {
    let mut cluster = Cluster::start(&[]);
    let invalid = "400 invalid_request";
    cluster.create("t", &[2, 3, 4], 3);

    for (name, change, error, part) in [
        (
            "automate-balancer",
            json!({"kinds": ["all"]}),
            invalid,
            "new-brokers",
        ),
        (
            "begin-maintenance",
            json!({"broker": 4, "duration_ms": "60000"}),
            "409 conflict",
            "t-0",
        ),
        (
            "begin-maintenance",
            json!({"broker": 4, "duration_ms": "-1"}),
            invalid,
            "30 days",
        ),
        ("end-maintenance", json!({"broker": -1}), invalid, ""),
    ] {
        cluster.refuse(name, &change, error, part);
    }
}
