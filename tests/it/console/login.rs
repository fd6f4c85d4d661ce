//! Tests of logins with passwords and certificates, of sessions, and of proxy headers.

use std::fs;

use kafka_protocol::protocol::StrBytes;
use ottla_security::scram::Mechanism;
use rustls::pki_types::ServerName;
use rustls::{ClientConnection, StreamOwned};
use serde_json::json;

use super::{Browser, HERE, connect, send};
use crate::acls::{self, ALLOW, AUTHORIZER, DESCRIBE, LITERAL, TOPIC};
use crate::cluster::until;
use crate::node::Node;
use crate::records::create_topic;
use crate::sasl;
use crate::tls::{Authority, Owned, is_believed, set_key_store};

#[test]
fn a_secured_cluster_shows_nothing_before_the_login() {
    let node = sasl::start(&[HERE]);
    let mut page = Browser::open(&node);

    let session = page.session();
    assert_eq!(
        json!([
            session["user"],
            session["node"]["cluster_id"],
            session["login"]["password"]
        ]),
        json!([null, null, true])
    );
    for route in ["topics", "topic", "search?q=a", "node"] {
        assert_eq!(page.get(route).error(), "401 login_required", "{route}");
    }

    for (username, password) in [
        ("alice", "wrong"),
        ("mallory", "secret"),
        ("", ""),
        ("alice\0alice", "secret"),
    ] {
        assert_eq!(
            page.log_in(username, password).error(),
            "401 login_failed",
            "{username}"
        );
    }
}

#[test]
fn each_login_gets_a_new_session_which_ends_with_the_logout() {
    let node = sasl::start(&[HERE]);
    assert_eq!(
        sasl::set_password(&mut node.client(), "carol", Mechanism::Sha512, "c"),
        0
    );
    let mut page = Browser::logged_in(&node, "alice", "secret");
    let mut first = page.clone();

    let response = page.log_in("carol", "c");
    assert_eq!(
        response.json()["user"],
        json!({"principal": "User:carol", "method": "password"})
    );
    let cookie = response.headers("set-cookie")[0];
    assert!(
        cookie.contains("HttpOnly") && cookie.contains("SameSite=Strict"),
        "{cookie}"
    );
    assert_eq!(first.get("topics").error(), "401 login_required");

    let change = json!({"topic": "t"});
    assert_eq!(
        page.change("create-topic/apply", &change).error(),
        "403 csrf",
        "the token of the first session"
    );
    page.session();
    page.change("create-topic/apply", &change).json();

    let mut stolen = page.clone();
    assert!(page.post("logout", &json!({})).json()["user"].is_null());
    assert_eq!(stolen.get("topics").error(), "401 login_required");
}

#[test]
fn wrong_passwords_are_slowed_down() {
    let node = sasl::start(&[HERE]);
    let mut page = Browser::open(&node);

    let errors: Vec<String> = (0..100)
        .map(|_| page.log_in("alice", "wrong").error())
        .collect();
    let delayed = errors
        .iter()
        .filter(|error| *error == "429 too_many_requests");
    assert!(delayed.count() >= 80, "{errors:?}");
}

#[test]
fn passwords_of_other_listeners_are_refused() {
    let node = sasl::start(&[HERE, ("ottla.console.login.listeners", "PLAINTEXT")]);
    assert_eq!(
        Browser::open(&node).log_in("alice", "secret").error(),
        "403 disabled"
    );
}

#[test]
fn a_login_needs_tls_which_only_a_trusted_proxy_can_claim() {
    let everywhere = ("ottla.console.listeners", "0.0.0.0:0");
    for (proxies, status) in [("10.0.0.0/8", 403), ("127.0.0.0/8", 200)] {
        let node = sasl::start(&[everywhere, ("ottla.console.trusted.proxies", proxies)]);
        let mut page = Browser::open(&node);
        assert_eq!(page.log_in("alice", "secret").error(), "403 disabled");

        page.set("x-forwarded-proto", "https");
        page.set("origin", "https://localhost:9644");
        let response = page.log_in("alice", "secret");
        assert_eq!(response.status, status, "{proxies}");
        let cookies = response.headers("set-cookie");
        assert!(cookies.iter().all(|cookie| cookie.contains("Secure")));
    }
}

#[test]
fn only_a_trusted_proxy_can_pass_a_host_acl_with_a_header() {
    for (proxies, status) in [("", 403), ("127.0.0.1", 200)] {
        let node = Node::start_with(&[
            HERE,
            AUTHORIZER,
            ("super.users", "User:ANONYMOUS"),
            ("ottla.console.principal", "User:console"),
            ("ottla.console.trusted.proxies", proxies),
        ]);
        let acl = acls::acl(TOPIC, "t", LITERAL, DESCRIBE, ALLOW)
            .with_principal(StrBytes::from_static_str("User:console"))
            .with_host(StrBytes::from_static_str("10.1.2.3"));
        assert_eq!(acls::create(&mut node.client(), vec![acl]), [0]);
        create_topic(&mut node.client(), "t");

        let mut page = Browser::open(&node);
        page.set("x-forwarded-for", "10.1.2.3");
        until("the ACL applies", || {
            page.get("topic?topic=t").status == status
        });

        page.set("x-forwarded-for", "10.1.2.3, 10.6.6.6");
        assert_eq!(page.get("topic?topic=t").error(), "403 forbidden");
    }
}

#[test]
fn a_client_certificate_logs_the_user_in() {
    let authority = Authority::new();
    let folder = tempfile::tempdir().unwrap();
    let keystore = folder.path().join("broker.pem");
    fs::write(&keystore, authority.sign("broker").pem).unwrap();
    let node = authority.node(&keystore, &[HERE, ("ottla.console.tls.listener", "ssl")]);

    let user = |certificate: Option<&Owned>| {
        let name = ServerName::try_from("localhost").unwrap();
        let session = ClientConnection::new(authority.client(certificate), name).unwrap();
        let stream = StreamOwned::new(session, connect(node.console_address()));
        let request =
            "GET /api/v1/session HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n";
        send(stream, request).json()["user"].clone()
    };

    assert!(user(None).is_null());
    let expected = json!({"principal": "User:CN=alice", "method": "certificate"});
    assert_eq!(user(Some(&authority.sign("alice"))), expected);
}

#[test]
fn the_console_follows_a_reload_of_the_key_store() {
    let first = Authority::new();
    let second = Authority::new();
    let folder = tempfile::tempdir().unwrap();
    let keystore = folder.path().join("broker.pem");
    fs::write(&keystore, first.sign("broker").pem).unwrap();
    let node = first.node(&keystore, &[HERE, ("ottla.console.tls.listener", "ssl")]);
    let is_signed_by = |authority: &Authority| is_believed(node.console_address(), authority);
    assert!(is_signed_by(&first) && !is_signed_by(&second));

    fs::write(&keystore, second.sign("broker").pem).unwrap();
    assert_eq!(set_key_store(&node, &keystore).0, 0);
    until("the console has the new certificate", || {
        is_signed_by(&second)
    });
    assert!(!is_signed_by(&first));
}
