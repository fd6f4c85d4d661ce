//! A stand-in for a Connect worker and a schema registry. Its responses have the shapes of Apache
//! Kafka 4.4 and Confluent's API.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;

use parking_lot::Mutex;
use serde_json::{Value, json};

/// Part of every secret.
pub const MARKER: &str = "MARKER";

/// An HTTP server on a local port that records the requests that it receives.
pub struct StandIn {
    pub url: String,
    /// Method and target, and the JSON body, of each request.
    requests: Arc<Mutex<Vec<(String, Value)>>>,
}

impl StandIn {
    /// `respond` receives the method and the target, and the body. It returns the status and the
    /// body; that of a redirect is its location.
    pub fn start(respond: impl Fn(&str, &Value) -> (u16, Value) + Send + 'static) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let requests = Arc::new(Mutex::new(Vec::new()));

        let received = requests.clone();
        std::thread::spawn(move || {
            for mut stream in listener.incoming().map_while(Result::ok) {
                let Some((request, json)) = read_request(&stream) else {
                    continue;
                };

                let (status, body) = respond(&request, &json);
                received.lock().push((request, json));

                let location = body.as_str().unwrap_or("/");
                let body = body.to_string();
                let head = format!(
                    "HTTP/1.1 {status} \r\nLocation: {location}\r\nContent-Length: {}",
                    body.len()
                );
                stream
                    .write_all(format!("{head}\r\n\r\n{body}").as_bytes())
                    .ok();
            }
        });

        Self { url, requests }
    }

    /// Serves the stopped sink `db`, which reads `topics` and whose task has failed, and the
    /// subject `TOPIC-value` of each topic.
    pub fn with_topics(topics: Vec<String>) -> Self {
        Self::start(move |request, body| {
            let response =
                worker(&topics, request, body).or_else(|| registry(&topics, request, body));
            match response {
                Some(response) => (200, response),
                None => (404, json!({"message": "not found"})),
            }
        })
    }

    /// Returns the requests since the last call.
    pub fn take_requests(&self) -> Vec<(String, Value)> {
        std::mem::take(&mut *self.requests.lock())
    }

    /// Like [`Self::take_requests`], without the GET requests.
    pub fn take_writes(&self) -> Vec<(String, Value)> {
        let mut requests = self.take_requests();
        requests.retain(|(request, _)| !request.starts_with("GET "));
        requests
    }
}

/// Returns the method and the target of a request, and its body, which is null unless it is JSON.
fn read_request(stream: &TcpStream) -> Option<(String, Value)> {
    let mut reader = BufReader::new(stream);
    let lines = reader.by_ref().lines().map_while(Result::ok);
    let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();

    let length = head
        .iter()
        .find_map(|line| line.strip_prefix("content-length: "));
    let mut body = vec![0; length.map_or(0, |length| length.parse().unwrap())];
    reader.read_exact(&mut body).ok()?;

    let request = head.first()?.strip_suffix(" HTTP/1.1")?;
    Some((
        request.to_owned(),
        serde_json::from_slice(&body).unwrap_or_default(),
    ))
}

/// Responds as a Connect worker does. Returns `None` for an unknown route.
fn worker(topics: &[String], request: &str, body: &Value) -> Option<Value> {
    let info = json!({"type": "sink", "config": {
        "name": "db",
        "connector.class": "Jdbc",
        "topics": topics.join(","),
        "errors.deadletterqueue.topic.name": topics[0],
        "consumer.override.group.id": "readers",
        "table": topics[0],
        "login": "typed-MARKER",
        "url": "postgres://app:url-MARKER@host/db",
    }});

    let trace = format!(
        "a.ConnectException: task failed\n\tat a.Task.put(Task.java:74)\nCaused by: \
         java.sql.SQLException: typed-MARKER cannot write {}-0.\n\tat \
         a.Driver.login(Driver.java:92)\n",
        topics.join("-0, ")
    );
    let status = json!({
        "connector": {"state": "STOPPED", "worker_id": "w:8083"},
        "tasks": [{"id": 0, "state": "FAILED", "worker_id": "w:8083", "trace": trace}],
    });

    let offset = |topic: &String| {
        json!({
            "partition": {"kafka_topic": topic, "kafka_partition": 0},
            "offset": {"kafka_offset": 9_007_199_254_740_993_i64},
        })
    };

    Some(match request {
        "GET /connectors?expand=status&expand=info" => {
            json!({"db": {"info": info, "status": status}})
        }
        "GET /connectors/db" => info,
        "GET /connectors/db/status" => status,
        "GET /connectors/db/topics" => json!({"db": {"topics": topics}}),
        "GET /connectors/db/offsets" => {
            json!({"offsets": topics.iter().map(offset).collect::<Vec<_>>()})
        }
        "GET /connector-plugins?connectorsOnly=false" => json!([{"class": "Jdbc", "type": "sink"}]),
        "GET /connector-plugins/Jdbc/config" => {
            json!([{"name": "login", "type": "PASSWORD", "default_value": "default-MARKER"}])
        }
        "PUT /connector-plugins/Jdbc/config/validate" => {
            let mut errors = Vec::new();
            if body["table"] == "invalid" {
                errors.push(format!("{} is refused", body["login"]));
            }

            let value = json!({
                "name": "login",
                "value": body["login"],
                "errors": errors,
                "recommended_values": [],
                "visible": true,
            });
            json!({"configs": [{"value": value}]})
        }
        _ if request.contains(" /connectors") && !request.starts_with("GET ") => Value::Null,
        _ => return None,
    })
}

/// Each subject has the versions 1 and 2, and refers to the subject of the first topic. Only
/// `"int"` is incompatible.
fn registry(topics: &[String], request: &str, body: &Value) -> Option<Value> {
    let subjects: Vec<String> = topics
        .iter()
        .map(|topic| format!("{topic}-value"))
        .collect();
    let (method, path) = request.split_once(" /")?;
    let segments: Vec<&str> = path.split('/').collect();
    let exists = |subject: &str| subjects.iter().any(|known| known == subject);

    Some(match (method, segments.as_slice()) {
        ("GET", ["subjects"]) => json!(subjects),
        ("GET", ["subjects", subject, "versions"]) if exists(subject) => json!([1, 2]),
        ("GET", ["subjects", subject, "versions", version]) if exists(subject) => json!({
            "subject": subject,
            "version": version.parse::<i32>().unwrap_or(2),
            "id": 7,
            "schema": "\"string\"",
            "references": [{"name": "Shared", "subject": subjects[0], "version": 1}],
        }),
        ("GET", ["config"]) => json!({"compatibilityLevel": "BACKWARD"}),
        ("POST", ["subjects", _]) if body["schema"] == "\"string\"" => json!({"version": 2}),
        ("POST", ["compatibility", .., "versions?verbose=true"]) => {
            json!({"is_compatible": body["schema"] != "\"int\"", "messages": ["type mismatch"]})
        }
        ("POST", ["subjects", _, "versions"]) | ("DELETE" | "PUT", ["subjects" | "config", ..]) => {
            json!({})
        }
        _ => return None,
    })
}
