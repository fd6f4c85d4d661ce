//! Tests of the console's HTTP server: files, host names, limits, and the protection against other
//! sites.

use std::net::TcpStream;

use serde_json::json;

use super::{Browser, HERE, connect, get, get_as, send};
use crate::node::Node;
use crate::own_process::in_own_process;
use crate::records::create_topic;

#[test]
fn the_page_is_cached_compressed_and_runs_only_its_own_scripts() {
    let node = Node::start_with(&[HERE]);

    let page = get(&node, "/");
    assert_eq!(page.status, 200);
    let policy = page.headers("content-security-policy")[0];
    for rule in [
        "default-src 'none'",
        "frame-ancestors 'none'",
        "require-trusted-types-for",
    ] {
        assert!(
            policy.contains(rule) && !policy.contains("unsafe"),
            "{policy}"
        );
    }
    for absolute in ["=\"/", "src=\"http"] {
        assert!(!page.body.contains(absolute), "{absolute}");
    }

    let with = |header: &str| {
        let request =
            format!("GET / HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n{header}\r\n\r\n");
        send(connect(node.console_address()), &request)
    };
    assert_eq!(
        with(&format!("If-None-Match: {}", page.headers("etag")[0])).status,
        304
    );
    assert_eq!(with("If-None-Match: \"other\"").status, 200);
    assert_eq!(
        with("Accept-Encoding: br, gzip").headers("content-encoding"),
        ["gzip"]
    );

    for path in ["/api/v1/nothing", "/api/topics", "/../index.html"] {
        assert_eq!(get(&node, path).error(), "404 not_found", "{path}");
    }
    assert_eq!(get(&node, "/api/v1/changes/delete-topic/apply").status, 405);
}

#[test]
fn only_the_nodes_own_names_get_responses() {
    let node = Node::start_with(&[HERE, ("ottla.console.allowed.hosts", "kafka.example.com")]);
    let status = |host: &str| get_as(node.console_address(), host, "/api/v1/topics").status;
    assert_eq!(status("127.0.0.1:1"), 200);
    assert_eq!(status("kafka.example.com"), 200);
    assert_eq!(status("evil.example.com:9644"), 421);
    assert_eq!(status(""), 421);

    let long = "x".repeat(40_000);
    let request = format!("GET /{long} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n");
    let refused = send(connect(node.console_address()), &request);
    assert!((400..500).contains(&refused.status), "{}", refused.status);
}

#[test]
fn other_sites_cannot_make_changes_without_a_login_either() {
    let node = Node::start_with(&[HERE]);
    let mut page = Browser::open(&node);
    let change = json!({"topic": "t"});

    for (header, value) in [
        ("origin", Some("http://evil.example.com")),
        ("origin", Some("http://localhost:9645")),
        ("origin", Some("null")),
        ("origin", None),
        ("content-type", Some("text/plain")),
        ("x-csrf-token", Some("guessed")),
        ("x-csrf-token", None),
        ("sec-fetch-site", Some("cross-site")),
    ] {
        let mut forged = page.clone();
        forged.headers.remove(header);
        forged
            .headers
            .extend(value.map(|value| (header, value.to_owned())));
        let response = forged.change("create-topic/apply", &change);
        assert_eq!(response.error(), "403 csrf", "{header}: {value:?}");
    }

    assert_eq!(page.get("topics").json()["total"], 0);
    page.change("create-topic/apply", &change).json();
}

#[test]
fn changes_without_a_login_need_an_open_cluster_and_a_loopback_listener() {
    for setting in [
        ("ottla.console.read.only", "true"),
        ("ottla.console.principal", "User:console"),
        ("ottla.console.listeners", "0.0.0.0:0"),
    ] {
        let node = Node::start_with(&[HERE, setting]);
        let mut page = Browser::open(&node);

        assert!(
            page.session()["read_only_reason"].is_string(),
            "{setting:?}"
        );
        let response = page.change("create-topic/apply", &json!({"topic": "t"}));
        assert_eq!(response.error(), "403 read_only", "{setting:?}");
        assert_eq!(page.get("topics").json()["total"], 0);
    }
}

#[test]
fn a_setting_allows_changes_from_other_machines_only_on_an_open_cluster() {
    let settings = [
        ("ottla.console.listeners", "0.0.0.0:0"),
        ("ottla.console.anonymous.changes.enable", "true"),
    ];
    for (principal, status) in [("", 200), ("User:console", 403)] {
        let node =
            Node::start_with(&[&settings[..], &[("ottla.console.principal", principal)]].concat());

        let response = Browser::open(&node).change("create-topic/apply", &json!({"topic": "t"}));
        assert_eq!(response.status, status, "{}", response.body);
    }
}

#[test]
fn a_used_console_port_does_not_prevent_the_start() {
    let first = Node::start_with(&[HERE]);
    let taken = first.console_address().to_string();
    let second = Node::start_with(&[("ottla.console.listeners", &taken)]);
    create_topic(&mut second.client(), "t");

    assert!(second.has_no_console());
    assert_eq!(get(&first, "/api/v1/session").status, 200);
}

#[test]
fn idle_connections_do_not_block_other_clients() {
    in_own_process(|| {
        let node = Node::start_with(&[HERE]);

        let hanging: Vec<TcpStream> = (0..100).map(|_| connect(node.console_address())).collect();
        assert_eq!(get(&node, "/api/v1/session").status, 200);

        drop(hanging);
        assert_eq!(get(&node, "/api/v1/session").status, 200);
    });
}
