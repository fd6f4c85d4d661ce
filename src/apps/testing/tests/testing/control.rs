//! The HTTP control endpoint. The example projects in `packaging/test-brokers` use its commands
//! with real clients.

use std::sync::Arc;

use ottla_testing::{Cluster, ControlEndpoint};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

struct Endpoint {
    cluster: Arc<Cluster>,
    address: String,
    path: String,
}

impl Endpoint {
    async fn start() -> Self {
        let cluster = Arc::new(Cluster::start(1).unwrap());
        let control = ControlEndpoint::bind(cluster.clone()).await.unwrap();
        let url = control.url().strip_prefix("http://").unwrap().to_owned();
        let (address, path) = url.split_at(url.find('/').unwrap());
        tokio::spawn(control.serve());
        Self {
            cluster,
            address: address.to_owned(),
            path: path.to_owned(),
        }
    }

    /// Sends a request that starts with these lines, and returns the complete response.
    async fn send(&self, head: &str, body: &str) -> String {
        let mut stream = TcpStream::connect(&self.address).await.unwrap();
        let request = format!("{head}\r\nContent-Length: {}\r\n\r\n{body}", body.len());
        stream.write_all(request.as_bytes()).await.unwrap();

        let mut response = String::new();
        stream.read_to_string(&mut response).await.unwrap();
        response
    }

    async fn post(&self, body: &str) -> String {
        self.send(&format!("POST {} HTTP/1.1", self.path), body)
            .await
    }
}

#[tokio::test]
async fn web_pages_cannot_send_commands() {
    let endpoint = Endpoint::start().await;
    assert!(endpoint.address.starts_with("127.0.0.1:"));

    let path = &endpoint.path;
    let command = r#"{"command": "inject", "api": "Fetch", "drop": "request"}"#;
    for (head, status) in [
        (format!("POST {path} HTTP/1.1\r\nOrigin: null"), 403),
        (format!("GET {path} HTTP/1.1"), 405),
        ("POST / HTTP/1.1".to_owned(), 404),
    ] {
        let response = endpoint.send(&head, command).await;
        assert!(
            response.starts_with(&format!("HTTP/1.1 {status}")),
            "{response}"
        );
    }
    assert_eq!(endpoint.cluster.pending_faults(), 0);

    // The same command is accepted in a valid request.
    assert!(
        endpoint
            .post(command)
            .await
            .ends_with("{\"pending_faults\":1}\n")
    );
    let cleared = endpoint.post(r#"{"command": "clear_faults"}"#).await;
    assert!(cleared.ends_with("{\"pending_faults\":0}\n"));
}

#[tokio::test]
async fn invalid_commands_are_explained() {
    let endpoint = Endpoint::start().await;
    let inject = |fields: &str| format!(r#"{{"command": "inject", "api": "Fetch"{fields}}}"#);
    for (body, expected) in [
        ("kill".to_owned(), "failed to parse the command"),
        (" ".repeat(5000), "length limit exceeded"),
        (
            r#"{"command": "stop"}"#.to_owned(),
            "unknown variant `stop`",
        ),
        (
            r#"{"command": "kill"}"#.to_owned(),
            "missing field `broker`",
        ),
        (
            r#"{"command": "kill", "broker": 4}"#.to_owned(),
            "there is no broker 4",
        ),
        (inject(""), "exactly one of error, delay_ms and drop"),
        (inject(r#", "delay": 5"#), "unknown field `delay`"),
        (inject(r#", "error": "BROKEN""#), "unknown error"),
        (inject(r#", "drop": "all""#), "drop must be"),
        (
            inject(r#", "delay_ms": 5, "times": 2, "always": true"#),
            "both times and always",
        ),
    ] {
        let response = endpoint.post(&body).await;
        assert!(
            response.starts_with("HTTP/1.1 400") && response.contains(expected),
            "{response}"
        );
    }
}
