//! Attacks on the console of a broker process. Its memory stays within the limit of `docs/console.md`, an administrator can
//! work, and the metrics and the probes are served.

use std::io::Write;
use std::net::{SocketAddr, TcpListener, TcpStream};

use bytes::Bytes;
use ottla_storage::batch::{BatchBuilder, BatchOptions, Codec};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::records::{Stream, search};
use super::stand_in::StandIn;
use super::{Browser, HERE, connect, get_as, produce};
use crate::cluster::{NO_RETENTION, free_address, until};
use crate::command_line::Running;
use crate::node::Node;
use crate::records::{Topic, batch, create_topic, produce_request};

/// The default budget, and the working memory of two threads for scans.
const GROWTH_BYTES_MAX: usize = (256 + 2 * 128) << 20;
const USERS: &str =
    r#"org.apache.kafka.common.security.plain.PlainLoginModule required user_admin="a" user_mallory="m";"#;

struct Target {
    process: Running,
    console: SocketAddr,
    metrics: SocketAddr,
    probes: SocketAddr,
    idle_bytes: usize,
    _folder: TempDir,
}

impl Target {
    fn start(more: &[(&str, &str)]) -> Self {
        let (folder, addresses) = (tempfile::tempdir().unwrap(), [(); 3].map(|()| free_address()));
        let settings = [
            (
                "listeners",
                "PLAINTEXT://127.0.0.1:0,SAFE://127.0.0.1:0,CONTROLLER://127.0.0.1:0",
            ),
            (
                "listener.security.protocol.map",
                "PLAINTEXT:PLAINTEXT,SAFE:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT",
            ),
            NO_RETENTION,
            ("sasl.enabled.mechanisms", "PLAIN"),
            ("listener.name.safe.plain.sasl.jaas.config", USERS),
            ("ottla.console.trusted.proxies", "127.0.0.1"),
            ("ottla.console.listeners", &addresses[0]),
            ("ottla.metrics.listeners", &addresses[1]),
            ("ottla.probe.listeners", &addresses[2]),
        ];
        let overrides = settings
            .iter()
            .chain(more)
            .map(|(key, value)| format!("--override={key}={value}"));
        let overrides: Vec<String> = overrides.collect();
        let process = Running::start(
            folder.path(),
            &Vec::from_iter(overrides.iter().map(String::as_str)),
        );
        let topic = create_topic(&mut process.client(), "orders");
        produce(&mut process.client(), &topic, batch(&["order"]));
        let [console, metrics, probes] = addresses.map(|address| address.parse().unwrap());
        Self {
            idle_bytes: process.peak_memory_bytes(),
            process,
            console,
            metrics,
            probes,
            _folder: folder,
        }
    }

    /// Returns a browser without a login, at its own address.
    fn visitor(&self, host: u8) -> Browser {
        let mut page = Browser::at(self.console);
        page.set("x-forwarded-for", &format!("127.0.0.{host}"));
        page
    }

    fn user(&self, host: u8, name: &str) -> Browser {
        let mut page = self.visitor(host);
        page.log_in(name, &name[..1]).json();
        page.session();
        page
    }

    /// Creates a topic with four partitions, each of which has the batch three times.
    fn fill(&self, name: &str, records: &Bytes) -> Topic {
        let mut admin = self.user(2, "admin");
        admin
            .change("create-topic/apply", &json!({"topic": name, "partitions": 4}))
            .json();
        let topic = Topic {
            name: kafka_protocol::messages::TopicName(name.to_owned().into()),
            id: uuid::Uuid::nil(),
        };
        for index in (0..4).cycle().take(12) {
            let mut request = produce_request(&topic, 12, -1, records.clone());
            request.topic_data[0].partition_data[0].index = index;
            until("the batch is written", || {
                let response = self.process.client().call(12, &request);
                response.responses[0].partition_responses[0].error_code == 0
            });
        }
        topic
    }

    fn check_memory(&self, attack: &str) {
        let growth_bytes = self.process.peak_memory_bytes() - self.idle_bytes;
        assert!(
            growth_bytes <= GROWTH_BYTES_MAX,
            "{attack}: {} MiB",
            growth_bytes >> 20
        );
    }

    fn check(&self, attack: &str) {
        let mut admin = self.user(2, "admin");
        assert_eq!(
            search(&admin, &json!({"topic": "orders"})).0,
            ["order"],
            "{attack}"
        );
        let setting = json!({"topic": "orders", "settings": {"retention.ms": "-1"}});
        admin.change("edit-topic-settings/apply", &setting).json();
        for (address, path) in [
            (self.metrics, "/metrics"),
            (self.probes, "/live"),
            (self.probes, "/started"),
        ] {
            assert_eq!(get_as(address, "localhost", path).status, 200, "{attack}: {path}");
        }
        self.check_memory(attack);
        println!(
            "{attack}: {} MiB at the peak",
            self.process.peak_memory_bytes() >> 20
        );
    }

    /// Waits until each connection has a record or the end of its response. Reads nothing.
    fn wait_for(&self, attack: &str, connections: &[TcpStream]) {
        let mut buffer = vec![0; 64 << 10];
        for connection in connections {
            until(attack, || {
                self.check_memory(attack);
                let length = connection.peek(&mut buffer).unwrap();
                let text = String::from_utf8_lossy(&buffer[..length]);
                ["\"offset\"", "\"error\"", "\"end\"", "\"summary\""]
                    .iter()
                    .any(|mark| text.contains(mark))
            });
        }
    }
}

/// Sends a request on several connections, and does not read the responses.
fn flood(address: SocketAddr, count: usize, request: &str) -> Vec<TcpStream> {
    let open = |_| {
        let mut connection = connect(address);
        // The node can close the connection.
        connection.write_all(request.as_bytes()).ok();
        connection
    };
    (0..count).map(open).collect()
}

fn bomb(value: &[u8]) -> Bytes {
    let mut builder = BatchBuilder::new(BatchOptions {
        codec: Codec::Zstd,
        ..BatchOptions::default()
    });
    builder.append(1, None, Some(value), &[]);
    builder.build()
}

#[test]
fn compression_bombs_in_unread_responses() {
    let target = Target::start(&[]);
    let letters = bomb(&vec![b'a'; 30_000_000]);
    let topic = target.fill("letters", &letters);
    // Each control character is six bytes of JSON, and each nested array of MessagePack would be an allocation.
    target.fill("controls", &bomb(&vec![1; 4 << 20]));
    let nested = [vec![0x91; 49], vec![0xc0]].concat().repeat(40_000);
    target.fill("arrays", &bomb(&[b"\xdc\x9c\x40", &nested[..]].concat()));
    let mut mallory = target.user(3, "mallory");
    let post = |route: &str, body: Value| mallory.request("POST", route, &body.to_string());
    let copy = json!({"topic": "letters", "records": [{"partition": 0, "offset": "0"}], "to": "orders"});
    let record = "record?topic=controls&partition=0&offset=0&value_encoding=text";
    let attacks = [
        (
            "searches",
            24,
            post("records/search", json!({"topic": "letters", "limit": 1000})),
        ),
        (
            "exports",
            8,
            post(
                "records/export",
                json!({"search": {"topic": "letters"}, "format": "csv"}),
            ),
        ),
        (
            "copies",
            24,
            post("changes/send-again/preview", json!({"change": copy})),
        ),
        ("single records", 24, mallory.request("GET", record, "")),
        (
            "decoded values",
            1,
            post("records/search", json!({"topic": "arrays", "limit": 1})),
        ),
    ];
    let tail = post("records/tail", json!({"topic": "letters"}));
    for (attack, count, request) in attacks {
        let connections = flood(target.console, count, &request);
        target.wait_for(attack, &connections);
        target.check(attack);
        drop(connections);
        until("the share is free", || {
            mallory.get("record?topic=letters&partition=0&offset=0").status == 200
        });
    }
    let tails = flood(target.console, 24, &tail);
    for connection in &tails {
        until("the tail is ready", || {
            let mut buffer = [0; 4096];
            let length = connection.peek(&mut buffer).unwrap();
            String::from_utf8_lossy(&buffer[..length]).contains(r#""is_ready":true"#)
        });
    }
    produce(&mut target.process.client(), &topic, letters);
    target.wait_for("tails", &tails);
    target.check("tails");
}

#[test]
fn streams_bodies_connections_and_wrong_passwords() {
    let target = Target::start(&[]);
    let mallory = target.user(3, "mallory");
    let tail = || Stream::open(&mallory, "records/tail", &json!({"topic": "orders"}));
    let streams: Vec<Stream> = std::iter::repeat_with(tail)
        .take(200)
        .take_while(|one| one.status == 200)
        .collect();
    assert!((100..=128).contains(&streams.len()), "{}", streams.len());
    target.check("streams");
    drop(streams);

    let mut incomplete = mallory.request("POST", "records/search", &" ".repeat(2 << 20));
    incomplete.pop();
    let bodies = flood(target.console, 100, &incomplete);
    target.check("incomplete bodies");
    drop(bodies);

    let scrapes = "GET /metrics HTTP/1.1\r\nHost: localhost\r\n\r\n".repeat(20);
    let held = [target.console, target.metrics, target.probes].map(|address| flood(address, 80, &scrapes));
    target.check("connections");
    drop(held);

    let mut guesser = target.visitor(4);
    // The guesser is delayed from the sixth attempt on. The administrator comes from a new address.
    until("the guesser is delayed", || {
        guesser.log_in("admin", "wrong").status == 429
    });
    target.user(5, "admin");
    target.check("wrong passwords");
}

#[test]
fn callbacks_while_the_openid_provider_hangs() {
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoint = format!("http://{}", silent.local_addr().unwrap());
    let issuer = std::sync::Arc::new(std::sync::OnceLock::<String>::new());
    let named = issuer.clone();
    let discovery = StandIn::start(move |_, _| {
        let document = json!({"issuer": named.get(), "authorization_endpoint": endpoint, "token_endpoint": endpoint, "jwks_uri": endpoint});
        (200, document)
    });
    let target = Target::start(&[
        ("ottla.console.url", "http://localhost:9644"),
        (
            "ottla.console.oidc.issuer.url",
            issuer.get_or_init(|| discovery.url.clone()),
        ),
        ("ottla.console.oidc.client.id", "console"),
    ]);
    let mut held = Vec::new();
    for host in 10..15 {
        let mut visitor = target.visitor(host);
        let started = visitor.post("login/oidc", &json!({})).json();
        let mut parameters = started["url"].as_str().unwrap().split('&');
        let state = parameters
            .find(|parameter| parameter.starts_with("state="))
            .unwrap();
        let callback = format!("login/callback?code=c&{state}");
        for _ in 0..20 {
            held.extend(flood(target.console, 1, &visitor.request("GET", &callback, "")));
            held.push(silent.accept().unwrap().0);
        }
        // The delay starts at one second, which may have passed.
        until("the callbacks are delayed", || {
            visitor.clone().get(&callback).headers("location") == ["../../../#/login?error=delayed"]
        });
    }
    target.check("callbacks");
}

#[test]
fn the_port_of_an_open_console_serves_metrics_and_other_addresses() {
    let budget = ("ottla.console.memory.bytes", "67108864");
    let node = Node::start_with(&[HERE, budget, ("ottla.console.trusted.proxies", "127.0.0.1")]);
    create_topic(&mut node.client(), "t");
    let (mut attacker, mut other) = (Browser::open(&node), Browser::open(&node));
    attacker.set("x-forwarded-for", "127.0.0.2");
    let tail = || Stream::open(&attacker, "records/tail", &json!({"topic": "t"}));
    let streams: Vec<Stream> = std::iter::repeat_with(tail)
        .take(30)
        .take_while(|one| one.status == 200)
        .collect();
    assert!((20..=24).contains(&streams.len()), "{}", streams.len());
    assert_eq!(other.get("topics").json()["total"], 1);
    assert!(!super::metrics(&node).is_empty());
}
