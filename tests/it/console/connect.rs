//! Tests of the routes for Kafka Connect and schemas, against a stand-in for both services.

use std::fs::{self, File};
use std::net::{TcpListener, TcpStream};
use std::process::Child;

use serde_json::{Value, json};

use super::stand_in::{MARKER, StandIn};
use super::{Browser, HERE, HttpResponse, commit, produce};
use crate::cluster::{free_address, until};
use crate::node::Node;
use crate::program;
use crate::records::{batch, batch_of, create_topic};

const CONNECT_URL: &str = "ottla.console.connect.main.url";
const EDIT: &str = "ottla.console.connect.main.edit";
const REGISTRY_URL: &str = "ottla.console.schema.registry.url";
const DB: &str = "cluster=main&connector=db";

fn stand_in() -> StandIn {
    StandIn::with_topics(vec!["orders".to_owned()])
}

fn start(url: &str, more: &[(&str, &str)]) -> (Node, Browser) {
    let node =
        Node::start_with(&[&[HERE, (CONNECT_URL, url), (REGISTRY_URL, url)][..], more].concat());
    let page = Browser::open(&node);
    (node, page)
}

/// Sends a change, and confirms it with the name of its connector or subject.
fn submit(page: &mut Browser, route: &str, change: &Value) -> HttpResponse {
    let confirm = change.get("connector").or(change.get("subject"));
    page.post(
        &format!("changes/{route}"),
        &json!({"change": change, "confirm": confirm}),
    )
}

fn operation(connector: &str, action: &Value) -> Value {
    json!({"cluster": "main", "connector": connector, "action": action})
}

fn with_settings(connector: &str, settings: &Value) -> Value {
    json!({"cluster": "main", "connector": connector, "settings": settings})
}

/// Returns the list of connectors once the worker has responded.
pub fn connectors(page: &mut Browser) -> Value {
    until("the connectors are listed", || {
        page.get("connectors").json()["total"] == 1
    });
    page.get("connectors").json()
}

#[test]
fn a_failed_task_is_found_with_its_root_cause_and_restarted() {
    let worker = stand_in();
    let (_node, mut page) = start(&worker.url, &[]);

    let listed = &connectors(&mut page)["items"][0];
    assert_eq!(listed["state"], "failed");
    assert_eq!(
        listed["failure"],
        "SQLException: ******** cannot write orders-0."
    );
    assert_eq!(listed["topics"], json!(["orders"]));

    let found = page.get("search?q=DB").json();
    assert_eq!(
        found["items"][0],
        json!({"kind": "connector", "name": "db", "detail": "main"})
    );
    let task = &page.get(&format!("connector?{DB}")).json()["instances"][1];
    assert_eq!(task["causes"][0]["exception"], "java.sql.SQLException");

    let restart = operation("db", &json!("restart_failed"));
    let path = "/connectors/db/restart?includeTasks=true&onlyFailed=true";
    let preview = submit(&mut page, "operate-connector/preview", &restart).json();
    assert_eq!(
        preview["command"],
        format!("curl -X POST '{}{path}'", worker.url)
    );
    assert!(worker.take_writes().is_empty());

    submit(&mut page, "operate-connector/apply", &restart).json();
    assert_eq!(
        worker.take_writes(),
        [(format!("POST {path}"), Value::Null)]
    );

    let missing = operation("db", &json!({"restart_task": 1}));
    assert_eq!(
        submit(&mut page, "operate-connector/apply", &missing).error(),
        "409 conflict"
    );

    for action in ["delete", "reset_offsets"] {
        let unconfirmed = json!({"change": operation("db", &json!(action)), "confirm": null});
        let response = page.post("changes/operate-connector/apply", &unconfirmed);
        assert_eq!(response.error(), "400 confirmation_required");
    }
    assert!(worker.take_writes().is_empty());
}

#[test]
fn the_lag_of_a_sink_is_that_of_its_group() {
    let worker = stand_in();
    let (node, mut page) = start(&worker.url, &[("offsets.topic.num.partitions", "1")]);
    let mut client = node.client();
    let topic = create_topic(&mut client, "orders");
    produce(&mut client, &topic, batch(&["a", "b", "c"]));
    commit(&mut client, "orders", 1);

    assert_eq!(connectors(&mut page)["items"][0]["lag"], "2");
    let offsets = page.get(&format!("connector/offsets?{DB}")).json();
    assert_eq!(offsets["items"][0]["sink"]["lag"], "2");
    assert_eq!(offsets["items"][0]["sink"]["offset"], "9007199254740993");
}

#[test]
fn the_status_topic_shows_states_without_messages() {
    let node = Node::start_with(&[HERE, ("ottla.console.memory.bytes", "67108864")]);
    let mut client = node.client();
    let mut page = Browser::open(&node);
    let status = create_topic(&mut client, "status");
    let other = create_topic(&mut client, "other");

    for (key, state) in [
        ("status-connector-db", "RUNNING"),
        ("status-task-db-0", "FAILED"),
    ] {
        let value =
            json!({"state": state, "trace": "a.Denied: MARKER", "generation": 1}).to_string();
        produce(
            &mut client,
            &status,
            batch_of(&[&value], |record| record.key = Some(key.into())),
        );
    }

    let found = &page.get("connect/status-topic?topic=status").json()["items"][0];
    assert_eq!(
        [&found["name"], &found["state"], &found["failure"]],
        ["db", "failed", "Denied"]
    );

    produce(&mut client, &other, batch(&["a"]));
    assert_eq!(
        page.get("connect/status-topic?topic=other").error(),
        "400 invalid_request"
    );
}

#[test]
fn without_the_setting_no_settings_reach_the_worker() {
    let worker = stand_in();
    let change = with_settings("db", &json!({"connector.class": "Jdbc"}));
    let read_only = [(EDIT, "true"), ("ottla.console.read.only", "true")];

    for (settings, expected) in [
        (&read_only[..0], "403 disabled"),
        (&read_only[..], "403 read_only"),
    ] {
        let (_node, mut page) = start(&worker.url, settings);
        for name in ["create-connector", "edit-connector"] {
            for step in ["preview", "apply"] {
                assert_eq!(
                    submit(&mut page, &format!("{name}/{step}"), &change).error(),
                    expected
                );
            }
        }
    }

    assert!(worker.take_requests().is_empty());
}

#[test]
fn names_reach_only_their_own_path() {
    let service = stand_in();
    let (_node, mut page) = start(&service.url, &[(EDIT, "true")]);
    for name in [
        "..",
        "../admin/loggers",
        "%2e%2e",
        "a?b",
        "a#b",
        "..;",
        "//host/x",
        "a\r\nb",
    ] {
        let encode = |byte: u8| match byte {
            b'.' | b'0'..=b'9' | b'a'..=b'z' => char::from(byte).to_string(),
            _ => format!("%{byte:02X}"),
        };
        let encoded: String = name.bytes().map(encode).collect();

        let responses = [
            page.get(&format!("connector?cluster=main&connector={encoded}")),
            page.get(&format!(
                "connector/offsets?cluster=main&connector={encoded}"
            )),
            page.get(&format!("connect/plugin?cluster=main&class={encoded}")),
            page.get(&format!("subject?subject={encoded}")),
            submit(
                &mut page,
                "operate-connector/apply",
                &operation(name, &json!("delete")),
            ),
            submit(
                &mut page,
                "create-connector/apply",
                &with_settings(name, &json!({"connector.class": name})),
            ),
            submit(&mut page, "delete-schema/apply", &json!({"subject": name})),
        ];

        for response in responses {
            assert!(
                matches!(response.status, 400 | 404),
                "{name}: {}",
                response.body
            );
        }

        for (request, _) in service.take_requests() {
            let segments: Vec<&str> = request.split('/').collect();
            assert!(
                segments[2] == encoded && encoded != "..",
                "{name}: {request}"
            );
        }
    }
}

#[test]
fn no_parameter_redirect_or_reference_chooses_an_address() {
    let trap = stand_in();
    let location = json!(format!("{}/subjects", trap.url));
    let redirecting = StandIn::start(move |_, _| (307, location.clone()));
    let (_node, mut page) = start(&redirecting.url, &[]);

    for route in [
        "subjects",
        "connect/plugins?cluster=main",
        &format!("connector?{DB}"),
    ] {
        assert_eq!(page.get(route).error(), "503 unavailable", "{route}");
    }

    let chosen = page.get(&format!(
        "connector?cluster={}&connector=db&url={0}",
        trap.url
    ));
    assert_eq!(chosen.error(), "404 not_found");

    redirecting.take_requests();
    for keyword in ["$ref", "$schema"] {
        let schema = json!({"items": [{keyword: trap.url}]}).to_string();
        let change = json!({"subject": "s", "type": "JSON", "schema": schema});
        assert_eq!(
            submit(&mut page, "register-schema/apply", &change).error(),
            "400 invalid_request"
        );
    }
    assert!(redirecting.take_requests().is_empty() && trap.take_requests().is_empty());
}

/// Does not measure times: the other pages must respond while the requests to the services are
/// still open.
#[test]
fn services_that_hang_delay_no_other_page() {
    let hanging = TcpListener::bind("127.0.0.1:0").unwrap();
    let (_node, mut page) = start(&format!("http://{}", hanging.local_addr().unwrap()), &[]);

    let routes = ["subjects", "connect/plugins?cluster=main"];
    let waiting: Vec<_> = routes
        .repeat(3)
        .into_iter()
        .map(|route| {
            let mut page = page.clone();
            std::thread::spawn(move || page.get(route).error())
        })
        .collect();
    let open: Vec<TcpStream> = waiting
        .iter()
        .map(|_| hanging.accept().unwrap().0)
        .collect();

    for _ in 0..3 {
        page.get("topics").json();
        let found = page.get("search?q=retention").json();
        assert!(found["items"][0].is_object());
        assert_eq!(
            found["omissions"][0]["message"],
            "Connect cluster main has not responded yet."
        );
    }
    assert!(!waiting.iter().any(std::thread::JoinHandle::is_finished));

    // All searches share one request.
    let _listing = hanging.accept().unwrap();
    hanging.set_nonblocking(true).unwrap();
    assert!(hanging.accept().is_err());

    drop(open);
    for request in waiting {
        assert_eq!(request.join().unwrap(), "503 unavailable");
    }
}

/// A node in its own process, whose log the test can read.
struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        self.0.kill().ok();
        self.0.wait().ok();
    }
}

fn start_process(folder: &std::path::Path, log: &File, url: &str) -> (Process, Browser) {
    let address = free_address();
    let mut command = program::ottla();
    command.current_dir(folder).env("OTTLA_LOG", "debug");
    for (key, value) in [
        (
            "listeners",
            "PLAINTEXT://127.0.0.1:0,CONTROLLER://127.0.0.1:0",
        ),
        (HERE.0, &address),
        (CONNECT_URL, url),
        (EDIT, "true"),
        ("ottla.console.connect.main.username", "console"),
        ("ottla.console.connect.main.password", "basic-MARKER"),
    ] {
        command.arg("--override").arg(format!("{key}={value}"));
    }
    command
        .stdout(log.try_clone().unwrap())
        .stderr(log.try_clone().unwrap());
    let process = Process(command.spawn().unwrap());

    until("the console listens", || {
        TcpStream::connect(&address).is_ok()
    });
    (process, Browser::at(address.parse().unwrap()))
}

#[test]
fn secrets_appear_in_no_response_or_log_and_survive_an_edit() {
    let worker = stand_in();
    let folder = tempfile::tempdir().unwrap();
    let log = tempfile::NamedTempFile::new().unwrap();
    let (_process, mut page) = start_process(folder.path(), log.as_file(), &worker.url);

    let mut texts = vec![connectors(&mut page).to_string()];
    for route in ["connector", "connector/offsets", "connect/plugin"] {
        let response = page.get(&format!("{route}?{DB}&class=Jdbc"));
        texts.push(response.json().to_string());
    }

    let mut form = page.get(&format!("connector?{DB}")).json()["settings"].clone();
    form["table"] = json!("other");
    let mut edit = |settings: &Value| {
        submit(
            &mut page,
            "edit-connector/apply",
            &with_settings("db", settings),
        )
    };
    texts.push(edit(&form).json().to_string());
    let patch = (
        "PATCH /connectors/db/config".to_owned(),
        json!({"table": "other"}),
    );
    assert_eq!(worker.take_writes().pop(), Some(patch));

    for refused in [
        json!({"url": "postgres://app:********@new/db"}),
        json!({"table": "invalid"}),
    ] {
        let response = edit(&refused);
        assert_eq!(response.error(), "400 invalid_request");
        texts.push(response.body);
    }
    let writes = worker.take_writes();
    assert!(
        writes
            .iter()
            .all(|(request, _)| request.ends_with("/validate"))
    );

    let new = with_settings(
        "new",
        &json!({"connector.class": "Jdbc", "login": "new-MARKER"}),
    );
    let created = submit(&mut page, "create-connector/apply", &new).json();
    let command = created["command"].as_str().unwrap();
    assert!(command.ends_with("--data @connector.json"));
    assert_eq!(
        worker.take_writes().pop().unwrap().1["config"]["login"],
        "new-MARKER"
    );

    let read_log = || fs::read_to_string(log.path()).unwrap();
    until("the audit line is written", || {
        read_log().contains("connector/main/new")
    });
    texts.extend([created.to_string(), read_log()]);
    for text in texts {
        assert!(!text.contains(MARKER), "{text}");
    }
}

#[test]
fn a_schema_is_registered_only_if_it_is_new_and_compatible() {
    let registry = stand_in();
    let (_node, mut page) = start(&registry.url, &[]);
    page.change("create-topic/apply", &json!({"topic": "orders"}))
        .json();
    let expected =
        json!([{"name": "orders-value", "topic": "orders", "type": "AVRO", "version": 2, "id": 7}]);
    until("the topic has a subject", || {
        page.get("subjects?topic=orders").json()["items"] == expected
    });
    assert_eq!(page.get("subjects?topic=order").json()["total"], 0);

    let mut register = |schema: &str| {
        let change = json!({"subject": "orders-value", "type": "AVRO", "schema": schema});
        let response = submit(&mut page, "register-schema/apply", &change);
        let mut writes = registry.take_writes().into_iter();
        let is_sent = writes.any(|(request, _)| request == "POST /subjects/orders-value/versions");
        assert_eq!(is_sent, response.status == 200, "{}", response.body);
        response
    };

    assert_eq!(register("\"string\"").error(), "409 conflict");
    assert_eq!(register("{").error(), "400 invalid_request");
    let incompatible = register("\"int\"").body;
    assert!(incompatible.contains(r"level BACKWARD.\ntype mismatch"));
    register("\"bytes\"").json();

    let preview = page.change("delete-schema/preview", &json!({"subject": "orders-value"}));
    assert!(preview.body.contains("can then no longer be decoded"));
    submit(
        &mut page,
        "delete-schema/apply",
        &json!({"subject": "orders-value", "version": 1}),
    )
    .json();
    assert_eq!(
        registry.take_writes()[0].0,
        "DELETE /subjects/orders-value/versions/1"
    );
}

#[test]
fn the_compatibility_level_is_set_for_a_subject_or_as_the_default() {
    let registry = stand_in();
    let (_node, mut page) = start(&registry.url, &[]);
    assert_eq!(
        page.get("subjects").json()["default_compatibility"],
        "BACKWARD"
    );

    for (subject, old, request) in [
        (Some("orders-value"), None, "PUT /config/orders-value"),
        (None, Some("BACKWARD"), "PUT /config"),
    ] {
        let change = json!({"subject": subject, "level": "FULL"});
        let applied = submit(&mut page, "set-schema-compatibility/apply", &change).json();
        assert_eq!(applied["differences"][0]["old"].as_str(), old);
        assert_eq!(
            registry.take_writes(),
            [(request.to_owned(), json!({"compatibility": "FULL"}))]
        );
    }

    // Neither may reach the path of the default.
    for change in [
        json!({"subject": null, "level": null}),
        json!({"subject": "", "level": "FULL"}),
    ] {
        let response = submit(&mut page, "set-schema-compatibility/apply", &change);
        assert_eq!(response.error(), "400 invalid_request");
    }
    assert!(registry.take_writes().is_empty());
}
