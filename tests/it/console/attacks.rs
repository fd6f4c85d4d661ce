//! Attacks on the console of a broker process. Its memory stays within the limit of
//! `docs/operating/console-limits.md`, an administrator can work, and the metrics and the probes
//! are served.

use std::collections::VecDeque;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::thread;

use bytes::Bytes;
use campaign_size::campaign_size;
use ottla_storage::batch::{BatchBuilder, BatchOptions, Codec};
use serde_json::json;
use tempfile::TempDir;

use super::records::{Stream, search};
use super::stand_in::StandIn;
use super::{Browser, HERE, connect, get_as, produce, produce_to_each, send};
use crate::cluster::{NO_RETENTION, free_address, until};
use crate::command_line::Running;
use crate::node::Node;
use crate::records::{batch, create_topic};

const SMALL_BUDGET: (&str, &str) = ("ottla.console.memory.bytes", "67108864");
/// The share of one user in the small budget, and a margin for the connections and the
/// administrator.
const SMALL_GROWTH_BYTES_MAX: usize = (32 + 16) << 20;
const USERS: &str = concat!(
    "org.apache.kafka.common.security.plain.PlainLoginModule required ",
    r#"user_admin="a" user_mallory="m";"#,
);

/// A broker process under attack, with the topic `orders` and the users `admin` and `mallory`.
struct Target {
    process: Running,
    console: SocketAddr,
    metrics: SocketAddr,
    probes: SocketAddr,
    /// Peak memory of the process before the attack.
    idle_bytes: usize,
    growth_bytes_max: usize,
    _folder: TempDir,
}

impl Target {
    fn start(growth_bytes_max: usize, more: &[(&str, &str)]) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let addresses = [(); 3].map(|()| free_address());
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

        let overrides: Vec<String> = settings
            .iter()
            .chain(more)
            .map(|(key, value)| format!("--override={key}={value}"))
            .collect();
        let process = Running::start(
            folder.path(),
            &Vec::from_iter(overrides.iter().map(String::as_str)),
        );

        let topic = create_topic(&mut process.client(), "orders");
        produce(&mut process.client(), &topic, batch(&["order"]));

        let [console, metrics, probes] = addresses.map(|address| address.parse().unwrap());
        Self {
            idle_bytes: process.peak_memory_bytes(),
            growth_bytes_max,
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

    /// Returns a browser with a login. The password is the first letter of the name.
    fn user(&self, host: u8, name: &str) -> Browser {
        let mut page = self.visitor(host);
        page.log_in(name, &name[..1]).json();
        page.session();
        page
    }

    fn check_memory(&self, attack: &str) {
        let growth_bytes = self.process.peak_memory_bytes() - self.idle_bytes;
        assert!(
            growth_bytes <= self.growth_bytes_max,
            "{attack}: {} MiB",
            growth_bytes >> 20
        );
    }

    /// Checks that an administrator can work, that the metrics and probes are served, and that the
    /// memory is within its limit.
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
            assert_eq!(
                get_as(address, "localhost", path).status,
                200,
                "{attack}: {path}"
            );
        }

        self.check_memory(attack);
        println!(
            "{attack}: {} MiB more at the peak",
            (self.process.peak_memory_bytes() - self.idle_bytes) >> 20
        );
    }

    /// Returns true when the response contains `mark`, or false when the node reports that it is
    /// overloaded. Any other error means that the attack has not happened. Reads nothing.
    fn is_served(&self, attack: &str, connection: &TcpStream, mark: &str) -> bool {
        let mut buffer = vec![0; 64 << 10];
        let mut text = String::new();
        until(attack, || {
            self.check_memory(attack);
            let length = connection.peek(&mut buffer).unwrap_or(0);
            text = String::from_utf8_lossy(&buffer[..length]).into_owned();
            text.contains(mark) || text.contains("retry_after_s")
        });

        let is_overloaded = ["ottla.console.memory.bytes", r#""code":"unavailable""#]
            .iter()
            .any(|why| text.contains(why));
        assert!(text.contains(mark) || is_overloaded, "{attack}: {text}");
        text.contains(mark)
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

/// Part of every record in a response.
const RECORD: &str = r#""timestamp_ms""#;

/// Starts a node whose topic `bombs` has the batch in each of two partitions. Its limit is the
/// share of one user in the default budget, and the working memory of each thread for scans.
fn with_bombs(records: &Bytes) -> Target {
    let threads = if thread::available_parallelism().unwrap().get() < 4 {
        1
    } else {
        2
    };
    let target = Target::start((128 + threads * 128) << 20, &[]);

    let topic = json!({"topic": "bombs", "partitions": 2});
    target
        .user(2, "admin")
        .change("create-topic/apply", &topic)
        .json();
    produce_to_each(&mut target.process.client(), "bombs", 2, records);
    target
}

#[test]
fn compression_bombs_in_unread_responses() {
    let letters = bomb(&vec![b'a'; 30_000_000]);
    // Each control character is six bytes of JSON, and each nested array of MessagePack would be an
    // allocation.
    let controls = bomb(&vec![1; 4 << 20]);
    let nested = [vec![0x91; 49], vec![0xc0]].concat().repeat(40_000);
    let arrays = bomb(&[b"\xdc\x9c\x40", &nested[..]].concat());

    let search = Some(json!({"topic": "bombs"}));
    let export = Some(json!({"search": search, "format": "csv"}));
    let copy =
        json!({"topic": "bombs", "records": [{"partition": 0, "offset": "0"}], "to": "orders"});
    let copy = Some(json!({"change": copy}));
    let record = "record?topic=bombs&partition=0&offset=0&value_encoding=text";

    let attacks = [
        (&letters, 16, "records/search", &search, RECORD),
        (
            &letters,
            8,
            "records/export",
            &export,
            "too large for an export",
        ),
        (
            &letters,
            16,
            "changes/send-again/preview",
            &copy,
            r#""summary""#,
        ),
        (&controls, 10, record, &None, RECORD),
        (&arrays, 0, "records/search", &search, RECORD),
    ];

    for &(records, count, route, body, mark) in campaign_size(&attacks[..1], &attacks) {
        let target = with_bombs(records);
        let mallory = target.user(3, "mallory");
        let request = match body {
            Some(body) => mallory.request("POST", route, &body.to_string()),
            None => mallory.request("GET", route, ""),
        };

        // A single request succeeds, which shows that it reaches the bomb.
        until(route, || {
            target.is_served(route, &flood(target.console, 1, &request)[0], mark)
        });

        let connections = flood(target.console, count, &request);
        for connection in &connections {
            target.is_served(route, connection, mark);
        }
        target.check(route);
    }
}

#[test]
fn compression_bombs_in_unread_tails() {
    let letters = bomb(&vec![b'a'; 30_000_000]);
    let target = with_bombs(&letters);

    let request =
        target
            .user(3, "mallory")
            .request("POST", "records/tail", r#"{"topic": "bombs"}"#);
    let tails = flood(target.console, 16, &request);
    for tail in &tails {
        assert!(target.is_served("tails", tail, r#""is_ready":true"#));
    }

    produce_to_each(&mut target.process.client(), "bombs", 1, &letters);
    let served = tails
        .iter()
        .filter(|tail| target.is_served("tails", tail, RECORD));
    assert!(served.count() > 0);
    target.check("tails");
}

#[test]
fn streams_bodies_connections_and_wrong_passwords() {
    let target = Target::start(SMALL_GROWTH_BYTES_MAX, &[SMALL_BUDGET]);
    let mallory = target.user(3, "mallory");

    // The 30 bodies fit in the share as requests, but their 60 MiB do not.
    let mut incomplete = mallory.request("POST", "records/search", &" ".repeat(2 << 20));
    incomplete.pop();
    let bodies = flood(target.console, 30, &incomplete);
    target.check("incomplete bodies");
    for body in bodies {
        assert_eq!(send(body, " ").error(), "429 too_many_requests");
    }
    target.check_memory("completed bodies");

    let tail = || Stream::open(&mallory, "records/tail", &json!({"topic": "orders"}));
    let streams: Vec<Stream> = std::iter::repeat_with(tail)
        .take(40)
        .take_while(|one| one.status == 200)
        .collect();
    assert!((28..=32).contains(&streams.len()), "{}", streams.len());
    target.check("streams");
    drop(streams);

    let scrape = "GET /metrics HTTP/1.1\r\nHost: localhost\r\n\r\n";
    let held =
        [target.console, target.metrics, target.probes].map(|address| flood(address, 80, scrape));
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

/// Opens empty connections without a pause while `work` runs. It starts once the node has closed
/// 100 of them.
fn while_flooded(address: SocketAddr, work: impl FnOnce() + Send) {
    let mut open = VecDeque::from(flood(address, 80, ""));
    let mut replace_oldest = || {
        open.push_back(connect(address));
        // Waiting for the node keeps its accept queue from overflowing.
        open.pop_front().unwrap().read_to_end(&mut Vec::new()).ok();
    };
    (0..100).for_each(|_| replace_oldest());

    thread::scope(|scope| {
        let work = scope.spawn(work);
        while !work.is_finished() {
            replace_oldest();
        }
    });
}

#[test]
fn scrapes_and_probes_during_a_flood_from_their_own_address() {
    let target = Target::start(SMALL_GROWTH_BYTES_MAX, &[]);
    for (address, path) in [(target.metrics, "/metrics"), (target.probes, "/live")] {
        let request =
            format!("GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n");
        // The flood can close a connection before the node has read its request, but not
        // afterwards.
        let is_served = || {
            let mut response = String::new();
            flood(address, 1, &request)[0]
                .read_to_string(&mut response)
                .ok();
            response.starts_with("HTTP/1.1 200")
        };
        while_flooded(address, || (0..10).for_each(|_| until(path, is_served)));
    }
    target.check("flood");
}

/// An OpenID provider whose token endpoint accepts connections and never responds.
struct HangingProvider {
    endpoint: TcpListener,
    discovery: StandIn,
}

impl HangingProvider {
    fn start() -> Self {
        let endpoint = TcpListener::bind("127.0.0.1:0").unwrap();
        endpoint.set_nonblocking(true).unwrap();
        let url = format!("http://{}", endpoint.local_addr().unwrap());

        let issuer = std::sync::Arc::new(std::sync::OnceLock::<String>::new());
        let named = issuer.clone();
        let discovery = StandIn::start(move |_, _| {
            let document = json!({
                "issuer": named.get(),
                "authorization_endpoint": url,
                "token_endpoint": url,
                "jwks_uri": url,
            });
            (200, document)
        });
        issuer.get_or_init(|| discovery.url.clone());

        Self {
            endpoint,
            discovery,
        }
    }

    fn start_target(&self) -> Target {
        let settings = [
            ("ottla.console.url", "http://localhost:9644"),
            ("ottla.console.oidc.issuer.url", &self.discovery.url),
            ("ottla.console.oidc.client.id", "console"),
        ];
        Target::start(SMALL_GROWTH_BYTES_MAX, &settings)
    }

    fn accept(&self) -> TcpStream {
        let mut accepted = None;
        until("the node calls the provider", || {
            accepted = self.endpoint.accept().ok();
            accepted.is_some()
        });
        accepted.unwrap().0
    }
}

/// Starts a login, and returns the request of its callback.
fn callback(mut visitor: Browser) -> String {
    let started = visitor.post("login/oidc", &json!({})).json();
    let mut parameters = started["url"].as_str().unwrap().split('&');
    let state = parameters.find(|parameter| parameter.starts_with("state="));
    visitor.request(
        "GET",
        &format!("login/callback?code=c&{}", state.unwrap()),
        "",
    )
}

fn assert_provider_has_failed(callback: TcpStream) {
    assert_eq!(
        send(callback, "").headers("location"),
        ["../../../#/login?error=provider"]
    );
}

#[test]
fn callbacks_while_the_openid_provider_hangs() {
    let provider = HangingProvider::start();
    let target = provider.start_target();

    // The administrator has the same address, and 20 wrong passwords would delay it.
    let callbacks = flood(target.console, 24, &callback(target.visitor(2)));
    let calls = [(); 8].map(|()| provider.accept());
    target.check("waiting callbacks");

    drop((calls, provider));
    callbacks.into_iter().for_each(assert_provider_has_failed);
    target.check("failed callbacks");
}

#[test]
fn a_running_login_survives_a_flood_from_its_own_address() {
    let provider = HangingProvider::start();
    let target = provider.start_target();
    let login = flood(target.console, 1, &callback(Browser::at(target.console))).remove(0);
    let call = provider.accept();

    while_flooded(target.console, || {
        drop((call, provider));
        assert_provider_has_failed(login);
    });
}

#[test]
fn the_port_of_an_open_console_serves_metrics_and_other_addresses() {
    let node = Node::start_with(&[
        HERE,
        SMALL_BUDGET,
        ("ottla.console.trusted.proxies", "127.0.0.1"),
    ]);
    create_topic(&mut node.client(), "t");
    let mut attacker = Browser::open(&node);
    let mut other = Browser::open(&node);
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
