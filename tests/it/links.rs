//! Tests of this node as a client of other nodes, using its own listeners: trusted and untrusted
//! TLS, every SASL mechanism, failed logins and expired sessions.

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use kafka_protocol::messages::FetchRequest;
use ottla_config::Address;
use ottla_peers::{Peer, PeerSettings, Security};
use ottla_security::scram::Mechanism;
use test_client::TIMEOUT;
use tokio::runtime::Runtime;

use crate::node::{Node, load};
use crate::sasl::set_password;
use crate::tls::Authority;

const PLAIN: &str = "org.apache.kafka.common.security.plain.PlainLoginModule required";
const SCRAM: &str = "org.apache.kafka.common.security.scram.ScramLoginModule required";

/// A broker that connects to controllers through a listener named LINK, with these settings.
pub struct Caller {
    runtime: Runtime,
    peer: Peer,
    address: Address,
    security: Arc<Security>,
}

impl Caller {
    /// Creates a caller that connects to `listener` of the node under the name `host`.
    pub fn new(
        node: &Node,
        listener: &str,
        host: &str,
        protocol: &str,
        given: &[(&str, &str)],
    ) -> Self {
        let map = format!("PLAINTEXT:PLAINTEXT,LINK:{protocol}");
        let own = [
            ("process.roles", "broker"),
            ("node.id", "2"),
            ("listeners", "PLAINTEXT://:9092"),
            ("controller.listener.names", "LINK"),
            ("listener.security.protocol.map", &map),
        ];
        let link = load(&[&own, given].concat()).controller_link();
        let link = link.unwrap_or_else(|error| panic!("{error}"));
        let security = Arc::new(Security::open(link).unwrap());

        let address = Address {
            host: host.to_owned(),
            port: node.address_of(listener).port(),
        };
        Self {
            runtime: tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()
                .unwrap(),
            peer: peer(&address, &security),
            address,
            security,
        }
    }

    /// Like [`Self::ask`], on a new connection.
    fn ask_again(&mut self) -> Result<(), String> {
        self.peer = peer(&self.address, &self.security);
        self.ask()
    }

    /// Sends a request that requires authentication if the listener does, and returns the error.
    pub fn ask(&self) -> Result<(), String> {
        let request = FetchRequest::default();
        let response = self.runtime.block_on(self.peer.call(&request, TIMEOUT));
        response.map(|_| ()).map_err(|error| error.to_string())
    }
}

fn peer(address: &Address, security: &Arc<Security>) -> Peer {
    let settings = PeerSettings {
        client_id: "it".to_owned(),
        security: security.clone(),
        response_bytes_max: 1 << 20,
    };
    Peer::new(address.clone(), settings)
}

#[track_caller]
pub fn assert_refused(asked: Result<(), String>, part: &str) {
    let why = asked.expect_err("a refusal");
    assert!(why.contains(part), "{why}");
}

#[test]
fn tls_needs_trust_on_both_sides() {
    let authority = Authority::new();
    let stranger = Authority::new();
    let broker = authority.sign("broker").pem;
    let trusted = authority.pem();
    let node = Node::start_with(&[
        (
            "listeners",
            "PLAINTEXT://127.0.0.1:0,SSL://127.0.0.1:0,MUTUAL://127.0.0.1:0,CONTROLLER://127.0.0.\
             1:0",
        ),
        (
            "listener.security.protocol.map",
            "PLAINTEXT:PLAINTEXT,SSL:SSL,MUTUAL:SSL,CONTROLLER:PLAINTEXT",
        ),
        ("ssl.keystore.type", "PEM"),
        ("ssl.keystore.key", &broker),
        ("ssl.keystore.certificate.chain", &broker),
        ("ssl.truststore.type", "PEM"),
        ("ssl.truststore.certificates", &trusted),
        ("listener.name.mutual.ssl.client.auth", "required"),
    ]);
    let strange = stranger.pem();
    let ask = |listener: &str, host: &str, trusted: &str, more: &[(&str, &str)]| {
        let trust = [
            ("ssl.truststore.type", "PEM"),
            ("listener.name.link.ssl.truststore.certificates", trusted),
        ];
        Caller::new(&node, listener, host, "SSL", &[&trust, more].concat()).ask()
    };

    assert_eq!(ask("SSL", "localhost", &trusted, &[]), Ok(()));
    assert_refused(ask("SSL", "127.0.0.1", &trusted, &[]), "not valid for name");

    let unnamed = [("ssl.endpoint.identification.algorithm", "")];
    assert_eq!(ask("SSL", "127.0.0.1", &trusted, &unnamed), Ok(()));

    assert_refused(
        ask("SSL", "localhost", &strange, &[]),
        "(listener LINK): invalid peer certificate",
    );
    assert_refused(
        ask("PLAINTEXT", "localhost", &trusted, &[]),
        "TLS handshake with localhost",
    );

    let ask_with_certificate = |pem: &str| {
        let keystore = [
            ("ssl.keystore.type", "PEM"),
            ("ssl.keystore.key", pem),
            ("ssl.keystore.certificate.chain", pem),
        ];
        ask("MUTUAL", "localhost", &trusted, &keystore)
    };
    assert_eq!(ask_with_certificate(&authority.sign("ottla").pem), Ok(()));
    assert_refused(
        ask_with_certificate(&stranger.sign("ottla").pem),
        "fatal alert",
    );
    assert_refused(ask("MUTUAL", "localhost", &trusted, &[]), "fatal alert");
}

/// Starts a node with the certificate of `broker`. Returns it with a caller whose trust store and
/// revocation list are these files.
fn with_revocation(authority: &Authority, trusted: &Path, list: &Path) -> (Node, Caller) {
    let keystore = trusted.with_file_name("broker.pem");
    fs::write(&keystore, authority.sign("broker").pem).unwrap();
    let node = authority.node(&keystore, &[]);

    let settings = [
        ("ssl.truststore.type", "PEM"),
        ("ssl.truststore.location", trusted.to_str().unwrap()),
        ("ottla.ssl.crl.location", list.to_str().unwrap()),
    ];
    let caller = Caller::new(&node, "SSL", "localhost", "SSL", &settings);
    (node, caller)
}

#[test]
fn a_revoked_node_is_refused_although_the_trust_store_is_damaged() {
    let authority = Authority::new();
    let folder = tempfile::tempdir().unwrap();
    let [trusted, list] = ["trusted.pem", "revoked.pem"].map(|name| folder.path().join(name));
    fs::write(&trusted, authority.pem()).unwrap();
    fs::write(&list, authority.revoke(&["bob", "broker"])).unwrap();
    let (_node, mut caller) = with_revocation(&authority, &trusted, &list);
    assert_refused(caller.ask(), "Revoked");

    fs::write(&list, authority.revoke(&["bob"])).unwrap();
    assert_eq!(caller.ask_again(), Ok(()));

    // The caller now has a session ticket, which must not outlast the list.
    fs::write(&trusted, "half a fi").unwrap();
    fs::write(&list, authority.revoke(&["bob", "broker"])).unwrap();
    assert_refused(caller.ask_again(), "Revoked");
}

#[test]
fn the_stores_of_a_caller_are_reloaded_although_the_revocation_list_is_damaged() {
    let authority = Authority::new();
    let folder = tempfile::tempdir().unwrap();
    let [trusted, list] = ["trusted.pem", "revoked.pem"].map(|name| folder.path().join(name));
    fs::write(&trusted, Authority::new().pem()).unwrap();
    fs::write(&list, authority.revoke(&["bob"])).unwrap();
    let (_node, mut caller) = with_revocation(&authority, &trusted, &list);
    assert_refused(caller.ask(), "invalid peer certificate");

    // Each version of a file has another size, because its modification time may be the same.
    fs::write(&list, "half a li").unwrap();
    fs::write(&trusted, authority.pem().repeat(2)).unwrap();
    assert_eq!(caller.ask_again(), Ok(()));

    fs::write(&list, authority.revoke(&["bob", "broker"])).unwrap();
    assert_refused(caller.ask_again(), "Revoked");

    // The last valid list also applies to the next store.
    fs::write(&list, "half a li").unwrap();
    fs::write(&trusted, authority.pem()).unwrap();
    assert_refused(caller.ask_again(), "Revoked");
}

/// Starts a node with a user for each mechanism.
fn safe(more: &[(&str, &str)]) -> Node {
    let users = format!("{PLAIN} user_ottla=\"by plain\";");
    let own = [
        (
            "listeners",
            "PLAINTEXT://127.0.0.1:0,SAFE://127.0.0.1:0,CONTROLLER://127.0.0.1:0",
        ),
        (
            "listener.security.protocol.map",
            "PLAINTEXT:PLAINTEXT,SAFE:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT",
        ),
        (
            "sasl.enabled.mechanisms",
            "PLAIN,SCRAM-SHA-256,SCRAM-SHA-512",
        ),
        ("listener.name.safe.plain.sasl.jaas.config", &users),
    ];
    let node = Node::start_with(&[&own, more].concat());
    let mut client = node.client();
    for (mechanism, password) in [(Mechanism::Sha256, "by 256"), (Mechanism::Sha512, "by 512")] {
        assert_eq!(set_password(&mut client, "ottla", mechanism, password), 0);
    }
    node
}

fn caller(node: &Node, mechanism: &str, password: &str) -> Caller {
    let module = if mechanism == "PLAIN" { PLAIN } else { SCRAM };
    let login = format!("{module} username=\"ottla\" password=\"{password}\";");
    let key = format!(
        "listener.name.link.{}.sasl.jaas.config",
        mechanism.to_lowercase()
    );
    let given = [
        ("sasl.mechanism.controller.protocol", mechanism),
        (key.as_str(), &login),
    ];
    Caller::new(node, "SAFE", "127.0.0.1", "SASL_PLAINTEXT", &given)
}

const LOGINS: [(&str, &str); 3] = [
    ("PLAIN", "by plain"),
    ("SCRAM-SHA-256", "by 256"),
    ("SCRAM-SHA-512", "by 512"),
];

#[test]
fn nodes_log_in_with_every_mechanism() {
    let node = safe(&[]);
    for (mechanism, password) in LOGINS {
        let known = caller(&node, mechanism, password);
        assert_eq!((known.ask(), known.ask()), (Ok(()), Ok(())), "{mechanism}");

        let wrong = caller(&node, mechanism, "a guess");
        let said = format!(
            "rejected {mechanism} authentication (listener LINK): SASL_AUTHENTICATION_FAILED"
        );
        let began = Instant::now();
        for _ in 0..4 {
            assert_refused(wrong.ask(), &said);
        }

        // The backoff doubles with each failed attempt.
        let pauses = Duration::from_millis(50 + 100 + 200);
        assert!(began.elapsed() >= pauses, "{:?}", began.elapsed());
    }
}

#[test]
fn errors_list_the_enabled_mechanisms() {
    let node = safe(&[
        ("sasl.enabled.mechanisms", "PLAIN"),
        ("sasl.mechanism.inter.broker.protocol", "PLAIN"),
    ]);
    let asked = caller(&node, "SCRAM-SHA-512", "by 512").ask();
    assert_refused(asked, "enabled mechanisms: [PLAIN]");
}

#[test]
fn a_login_that_runs_out_is_followed_by_another() {
    let node = safe(&[("connections.max.reauth.ms", "1000")]);
    for (mechanism, password) in &LOGINS[..2] {
        let caller = caller(&node, mechanism, password);
        let end = Instant::now() + Duration::from_millis(2500);
        while Instant::now() < end {
            assert_eq!(caller.ask(), Ok(()), "{mechanism}");
            std::thread::sleep(Duration::from_millis(50));
        }
    }
}
