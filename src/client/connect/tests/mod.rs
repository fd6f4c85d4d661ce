//! Tests against a stand-in for a Connect worker. Its responses have the shapes of Apache Kafka
//! 4.4.

mod calls;
mod masking;
mod status_topic;

use std::sync::{Arc, Mutex};

use ottla_config::sasl::oauth::WebLocation;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};

use crate::{Connect, Settings};

/// Part of every secret in the tests.
const MARKER: &str = "MARKER";
const TRACE: &str = "org.apache.kafka.connect.errors.ConnectException: task failed\n\tat \
                     a.Task.start(Task.java:74)\n\tSuppressed: java.io.IOException: close with \
                     typed-MARKER\n\t\tat a.Task.close(Task.java:9)\nCaused by: \
                     java.sql.SQLException: login with typed-MARKER failed\nfor url-MARKER\n\tat \
                     a.Driver.login(Driver.java:92)\n\t... 10 more\n";

struct Worker {
    connect: Connect,
    /// Method and target, and the JSON body, of each request.
    requests: Arc<Mutex<Vec<(String, Value)>>>,
}

impl Worker {
    /// `respond` receives the method and the target, and returns the status and the body.
    async fn start(mut respond: impl FnMut(&str) -> (u16, Value) + Send + 'static) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let connect = open(&listener, 60_000);
        let requests = Arc::new(Mutex::new(Vec::new()));
        let received = requests.clone();

        tokio::spawn(async move {
            loop {
                let mut stream = BufReader::new(listener.accept().await.unwrap().0);
                let (request, json) = read_request(&mut stream).await;
                let (status, body) = respond(&request);
                received.lock().unwrap().push((request, json));

                let body = body.to_string();
                let length = body.len();
                let response = format!(
                    "HTTP/1.1 {status} \r\nLocation: /trap\r\nContent-Length: \
                     {length}\r\n\r\n{body}"
                );
                // The client closes the connection if the response is too large.
                stream.write_all(response.as_bytes()).await.ok();
            }
        });

        Self { connect, requests }
    }

    fn requests(&self) -> Vec<(String, Value)> {
        self.requests.lock().unwrap().clone()
    }

    /// Returns the requests other than GET.
    fn writes(&self) -> Vec<(String, Value)> {
        let mut requests = self.requests();
        requests.retain(|(request, _)| !request.starts_with("GET "));
        requests
    }
}

fn open(listener: &TcpListener, read_ms_max: u64) -> Connect {
    let location = WebLocation {
        url: format!("http://{}", listener.local_addr().unwrap()),
        tls: None,
        connect_ms_max: Some(60_000),
        read_ms_max: Some(read_ms_max),
    };
    Connect::open("url", location, Some("Basic dTpw".to_owned())).unwrap()
}

async fn read_request(stream: &mut BufReader<TcpStream>) -> (String, Value) {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        assert_ne!(stream.read_line(&mut head).await.unwrap(), 0);
    }
    assert!(head.contains("authorization: Basic dTpw\r\n"), "{head}");

    let length = head
        .lines()
        .find_map(|line| line.strip_prefix("content-length: "));
    let mut body = vec![0; length.map_or(0, |length| length.parse().unwrap())];
    stream.read_exact(&mut body).await.unwrap();

    let (request, _) = head.split_once(" HTTP/1.1").unwrap();
    (
        request.to_owned(),
        serde_json::from_slice(&body).unwrap_or_default(),
    )
}

fn settings(pairs: &[(&str, &str)]) -> Settings {
    pairs
        .iter()
        .map(|&(key, value)| (key.to_owned(), value.to_owned()))
        .collect()
}

fn stored_settings() -> Settings {
    settings(&[
        ("name", "db"),
        ("connector.class", "Jdbc"),
        ("batch.size", "10"),
        ("login", "typed-MARKER"),
        ("url", "postgres://app:url-MARKER@host/db"),
        ("db.password", "${file:/secrets:db}"),
        ("errors.deadletterqueue.topic.name", "dead"),
        ("transforms", "a.b"),
        ("transforms.a.b.type", "Encrypt"),
        ("transforms.a.b.material", "listed-MARKER"),
        ("transforms.seal.type", "Encrypt"),
        ("transforms.seal.material", "transform-MARKER"),
    ])
}

/// Responses of a worker with the sink `db`, whose second task has failed.
fn cluster(request: &str) -> (u16, Value) {
    let info = json!({"name": "db", "config": stored_settings(), "tasks": [], "type": "sink"});
    let status = json!({
        "connector": {"state": "RUNNING", "worker_id": "w:8083"},
        "tasks": [
            {"id": 0, "state": "RUNNING", "worker_id": "w:8083"},
            {"id": 1, "state": "FAILED", "worker_id": "w:8083", "trace": TRACE},
        ],
    });
    let password =
        |name: &str| json!([{"name": name, "type": "PASSWORD", "default_value": "default-MARKER"}]);

    let body = match request {
        "GET /connectors?expand=status&expand=info" => {
            json!({"db": {"info": info, "status": status}})
        }
        "GET /connectors/db" => info,
        "GET /connectors/db/status" => status,
        "GET /connectors/db/topics" => json!({"db": {"topics": ["b", "a"]}}),
        "GET /connectors/db/offsets" => {
            json!({"offsets": [{"partition": {"from": ["url-MARKER"]}, "offset": {"at": 3}}]})
        }
        "GET /connector-plugins?connectorsOnly=false" => {
            json!([{"class": "Jdbc", "type": "sink", "version": "1"}])
        }
        "GET /connector-plugins/Jdbc/config" => password("login"),
        "GET /connector-plugins/Encrypt/config" => password("material"),
        _ if request.starts_with("GET ") => return (404, json!({"message": "not found"})),
        _ => Value::Null,
    };
    (200, body)
}
