//! Tests for SASL: each mechanism with both forms of the handshake, delayed errors and closed
//! connections after failures, and expiring sessions.

use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use kafka_protocol::messages::alter_user_scram_credentials_request::{
    ScramCredentialDeletion, ScramCredentialUpsertion,
};
use kafka_protocol::messages::describe_user_scram_credentials_request::UserName;
use kafka_protocol::messages::{
    AlterUserScramCredentialsRequest, ApiVersionsRequest, DescribeClientQuotasRequest,
    DescribeUserScramCredentialsRequest, MetadataRequest, SaslAuthenticateRequest,
    SaslAuthenticateResponse, SaslHandshakeRequest,
};
use kafka_protocol::protocol::StrBytes;
use ottla_base::ErrorCode;
use ottla_security::scram::Mechanism;
use test_client::Client;

use crate::node::Node;

const LISTENERS: &str = "PLAINTEXT://127.0.0.1:0,SAFE://127.0.0.1:0,CONTROLLER://127.0.0.1:0";
const MAP: &str = "PLAINTEXT:PLAINTEXT,SAFE:SASL_PLAINTEXT,CONTROLLER:SASL_PLAINTEXT";
const USERS: &str = "org.apache.kafka.common.security.plain.PlainLoginModule required \
                     user_alice=\"secret\" user_bob=\"b\";";
const SETTINGS: [(&str, &str); 7] = [
    ("listeners", LISTENERS),
    ("listener.security.protocol.map", MAP),
    (
        "sasl.enabled.mechanisms",
        "PLAIN,SCRAM-SHA-256,SCRAM-SHA-512",
    ),
    ("listener.name.safe.plain.sasl.jaas.config", USERS),
    ("listener.name.controller.plain.sasl.jaas.config", USERS),
    ("sasl.server.max.receive.size", "1000"),
    ("connection.failed.authentication.delay.ms", "300"),
];

pub fn start(more: &[(&str, &str)]) -> Node {
    Node::start_with(&[&SETTINGS, more].concat())
}

pub fn connect(node: &Node) -> Client {
    Client::connect(node.address_of("SAFE"))
}

pub fn handshake(client: &mut Client, version: i16, mechanism: &str) -> i16 {
    let mechanism = StrBytes::from_string(mechanism.to_owned());
    let request = SaslHandshakeRequest::default().with_mechanism(mechanism);
    client.call(version, &request).error_code
}

pub fn authenticate(
    client: &mut Client,
    version: i16,
    token: impl Into<Vec<u8>>,
) -> SaslAuthenticateResponse {
    let request = SaslAuthenticateRequest::default().with_auth_bytes(Bytes::from(token.into()));
    client.call(version, &request)
}

pub fn is_served(client: &mut Client) -> bool {
    client.call(12, &MetadataRequest::default()).brokers.len() == 1
}

#[test]
fn a_password_opens_the_connection() {
    let node = start(&[]);

    for version in 0..=2 {
        let mut client = connect(&node);
        assert!(!client.call(3, &versions()).api_keys.is_empty());
        assert_eq!(handshake(&mut client, 1, "PLAIN"), 0);
        let response = authenticate(&mut client, version, "\0alice\0secret");
        assert_eq!((response.error_code, response.session_lifetime_ms), (0, 0));
        assert!(is_served(&mut client));

        // The session does not expire, so re-authentication is rejected.
        let illegal = ErrorCode::IllegalSaslState.code();
        assert_eq!(handshake(&mut client, 1, "PLAIN"), illegal);
        assert_eq!(authenticate(&mut client, version, "").error_code, illegal);
        assert!(is_served(&mut client));
    }

    let mut controller = Client::connect(node.controller_address());
    assert_eq!(handshake(&mut controller, 1, "PLAIN"), 0);
    assert_eq!(authenticate(&mut controller, 2, "\0bob\0b").error_code, 0);
}

fn versions() -> ApiVersionsRequest {
    let name = StrBytes::from_static_str("it");
    ApiVersionsRequest::default()
        .with_client_software_name(name.clone())
        .with_client_software_version(name)
}

#[test]
fn old_clients_send_bare_tokens() {
    let node = start(&[]);
    let mut client = connect(&node);
    assert_eq!(handshake(&mut client, 0, "PLAIN"), 0);
    client.send_frame(b"\0alice\0secret");
    assert_eq!(client.receive_frame().as_deref(), Some(&b""[..]));
    assert!(is_served(&mut client));

    let mut client = connect(&node);
    assert_eq!(handshake(&mut client, 0, "PLAIN"), 0);
    client.send_frame(b"\0alice\0wrong");
    assert!(client.is_closed());
}

#[test]
fn failed_logins_are_delayed_and_closed() {
    let node = start(&[]);
    for (mechanism, token, message) in [
        (
            "PLAIN",
            "\0alice\0Secret",
            "Authentication failed: Invalid username or password",
        ),
        (
            "PLAIN",
            "\0mallory\0secret",
            "Authentication failed: Invalid username or password",
        ),
        (
            "SCRAM-SHA-512",
            "rubbish",
            "Authentication failed during authentication due to invalid credentials with SASL \
             mechanism SCRAM-SHA-512",
        ),
    ] {
        let mut client = connect(&node);
        assert_eq!(handshake(&mut client, 1, mechanism), 0);

        let started_at = Instant::now();
        let response = authenticate(&mut client, 2, token);
        assert!(started_at.elapsed() >= Duration::from_millis(300));
        assert_eq!(
            response.error_code,
            ErrorCode::SaslAuthenticationFailed.code()
        );
        assert_eq!(response.error_message.as_deref(), Some(message));
        assert!(client.is_closed());
    }

    let mut client = connect(&node);
    let code = ErrorCode::UnsupportedSaslMechanism.code();
    assert_eq!(handshake(&mut client, 1, "GSSAPI"), code);
    assert!(client.is_closed());
}

/// Logins with valid tickets are tested by `compat/comparisons/clients/test_gssapi.py`.
#[test]
fn gssapi_requires_a_ticket() {
    let dir = tempfile::tempdir().unwrap();
    let keytab = dir.path().join("kafka.keytab");
    // A keytab with one AES-256 key for kafka/host@R.
    let mut entry =
        b"\0\x02\0\x01R\0\x05kafka\0\x04host\0\0\0\x01\0\0\0\0\x01\0\x12\0\x20".to_vec();
    entry.extend([7; 32]);
    let file = [
        &b"\x05\x02"[..],
        &(entry.len() as u32).to_be_bytes(),
        &entry,
    ]
    .concat();
    std::fs::write(&keytab, file).unwrap();

    let login = format!(
        "com.sun.security.auth.module.Krb5LoginModule required useKeyTab=true storeKey=true \
         keyTab=\"{}\" principal=\"kafka/host@R\";",
        keytab.display()
    );
    let node = start(&[
        ("listener.name.safe.sasl.enabled.mechanisms", "GSSAPI"),
        ("listener.name.safe.gssapi.sasl.jaas.config", &login),
        ("sasl.kerberos.service.name", "kafka"),
    ]);

    let message = "Authentication failed during authentication due to invalid credentials with \
                   SASL mechanism GSSAPI";
    for token in [
        &b""[..],
        b"rubbish",
        b"\x60\x0b\x06\x09\x2a\x86\x48\x86\xf7\x12\x01\x02\x02",
    ] {
        let mut client = connect(&node);
        assert_eq!(handshake(&mut client, 1, "GSSAPI"), 0);
        let response = authenticate(&mut client, 2, token);
        assert_eq!(response.error_message.as_deref(), Some(message));
        assert!(client.is_closed());
    }
}

#[test]
fn nothing_else_is_served_before_the_login() {
    let node = start(&[]);
    let mut client = connect(&node);
    client.send(12, &MetadataRequest::default());
    assert!(client.is_closed());

    let mut client = connect(&node);
    client.send(2, &SaslAuthenticateRequest::default());
    assert!(client.is_closed());

    let mut client = connect(&node);
    assert_eq!(handshake(&mut client, 1, "PLAIN"), 0);
    client.send(12, &MetadataRequest::default());
    assert!(client.is_closed());

    let mut client = connect(&node);
    assert_eq!(handshake(&mut client, 1, "PLAIN"), 0);
    let illegal = ErrorCode::IllegalSaslState.code();
    assert_eq!(handshake(&mut client, 1, "PLAIN"), illegal);
    assert!(client.is_closed());

    let mut client = connect(&node);
    assert_eq!(handshake(&mut client, 1, "PLAIN"), 0);
    assert_eq!(
        client.call(0, &ApiVersionsRequest::default()).error_code,
        illegal
    );
    assert!(client.is_closed());

    // On a listener without SASL, both requests return an error and the connection stays open.
    let mut client = node.client();
    assert_eq!(handshake(&mut client, 0, "PLAIN"), illegal);
    assert_eq!(
        authenticate(&mut client, 0, "\0alice\0secret").error_code,
        illegal
    );
    assert!(is_served(&mut client));
}

#[test]
fn frames_are_short_until_the_login() {
    let node = start(&[]);
    let mut client = connect(&node);
    client.send_bytes(&1001u32.to_be_bytes());
    assert!(client.is_closed());

    let mut client = connect(&node);
    assert_eq!(handshake(&mut client, 1, "PLAIN"), 0);
    assert_eq!(
        authenticate(&mut client, 2, "\0alice\0secret").error_code,
        0
    );

    // After the login, a frame may exceed `sasl.server.max.receive.size`.
    let padding = vec![0; 5000];
    client.send_body(3, 1, 1, &[&[0xff; 4], &padding[..]].concat());
    assert!(client.receive_frame().is_some());
}

/// Sets the password of a user for one mechanism and returns the error code.
pub fn set_password(client: &mut Client, user: &str, mechanism: Mechanism, password: &str) -> i16 {
    let salted = mechanism.salted_password(password.as_bytes(), b"some salt", 4096);
    let upsertion = ScramCredentialUpsertion::default()
        .with_name(StrBytes::from_string(user.to_owned()))
        .with_mechanism(mechanism.code())
        .with_iterations(4096)
        .with_salt(Bytes::from_static(b"some salt"))
        .with_salted_password(salted.into());
    let request = AlterUserScramCredentialsRequest::default().with_upsertions(vec![upsertion]);
    client.call(0, &request).results[0].error_code
}

/// Logs in with SCRAM, and returns the number of messages and the last response.
fn scram(
    client: &mut Client,
    user: &str,
    mechanism: Mechanism,
    password: &str,
) -> (u32, SaslAuthenticateResponse) {
    scram_extended(client, user, mechanism, password, "")
}

/// Like [`scram`], with extensions in the first client message.
pub fn scram_extended(
    client: &mut Client,
    user: &str,
    mechanism: Mechanism,
    password: &str,
    extensions: &str,
) -> (u32, SaslAuthenticateResponse) {
    let name = match mechanism {
        Mechanism::Sha256 => "SCRAM-SHA-256",
        Mechanism::Sha512 => "SCRAM-SHA-512",
    };
    assert_eq!(handshake(client, 1, name), 0);

    let bare = format!("n={user},r=abc{extensions}");
    let first = authenticate(client, 2, format!("n,,{bare}"));
    if first.error_code != 0 {
        return (1, first);
    }

    // The challenge is "r=<nonce>,s=<salt>,i=<iterations>".
    let challenge = String::from_utf8(first.auth_bytes.to_vec()).unwrap();
    let mut parts = challenge.split(',').map(|part| &part[2..]);
    let nonce = parts.next().unwrap();
    let salt = BASE64.decode(parts.next().unwrap()).unwrap();
    let iterations = parts.next().unwrap().parse().unwrap();
    let salted = mechanism.salted_password(password.as_bytes(), &salt, iterations);

    // Compute the client proof of RFC 5802. "biws" is the header "n,," in Base64.
    let client_key = mechanism.hmac(&salted, b"Client Key");
    let last = format!("c=biws,r={nonce}");
    let signature = mechanism.hmac(
        &mechanism.hash(&client_key),
        format!("{bare},{challenge},{last}").as_bytes(),
    );
    let proof: Vec<u8> = client_key
        .iter()
        .zip(signature)
        .map(|(a, b)| a ^ b)
        .collect();

    let response = authenticate(client, 2, format!("{last},p={}", BASE64.encode(proof)));
    (2, response)
}

#[test]
fn users_of_the_cluster_log_in_by_scram() {
    let mut node = start(&[]);
    let admin = &mut node.client();
    for mechanism in [Mechanism::Sha256, Mechanism::Sha512] {
        assert_eq!(set_password(admin, "alice", mechanism, "open"), 0);
    }
    assert_eq!(set_password(admin, "bob", Mechanism::Sha256, "sesame"), 0);

    node.restart();
    for mechanism in [Mechanism::Sha256, Mechanism::Sha512] {
        let client = &mut connect(&node);
        assert_eq!(scram(client, "alice", mechanism, "open").1.error_code, 0);
        assert!(is_served(client));
    }

    // The number of steps and the error message must not reveal whether the user exists or has
    // credentials for this mechanism.
    let refused = |user: &str, mechanism| {
        let client = &mut connect(&node);
        let (steps, response) = scram(client, user, mechanism, "wrong");
        assert_eq!(
            response.error_code,
            ErrorCode::SaslAuthenticationFailed.code()
        );
        assert!(client.is_closed());
        (steps, response.error_message)
    };

    let known = refused("alice", Mechanism::Sha512);
    assert_eq!(known.0, 2);
    assert_eq!(refused("mallory", Mechanism::Sha512), known);
    assert_eq!(refused("bob", Mechanism::Sha512), known);
}

#[test]
fn credentials_are_described_without_their_keys_and_removed() {
    let node = start(&[]);
    let client = &mut node.client();
    assert_eq!(set_password(client, "alice", Mechanism::Sha256, "open"), 0);
    assert_eq!(set_password(client, "alice", Mechanism::Sha512, "open"), 0);
    assert_eq!(set_password(client, "bob", Mechanism::Sha512, "sesame"), 0);

    let text = |text: &str| StrBytes::from_string(text.to_owned());
    let describe = |client: &mut Client, users: &[&str]| {
        let users = users
            .iter()
            .map(|user| UserName::default().with_name(text(user)));
        let request =
            DescribeUserScramCredentialsRequest::default().with_users(Some(users.collect()));
        let results = client.call(0, &request).results;
        results
            .into_iter()
            .map(|result| {
                let infos: Vec<_> = result
                    .credential_infos
                    .iter()
                    .map(|info| (info.mechanism, info.iterations))
                    .collect();
                (result.user.to_string(), result.error_code, infos)
            })
            .collect::<Vec<_>>()
    };

    let alice = ("alice".to_owned(), 0, vec![(1, 4096), (2, 4096)]);
    let bob = ("bob".to_owned(), 0, vec![(2, 4096)]);
    assert_eq!(describe(client, &[]), [alice.clone(), bob.clone()]);
    let missing = ("eve".to_owned(), ErrorCode::ResourceNotFound.code(), vec![]);
    assert_eq!(describe(client, &["eve", "alice"]), [alice, missing]);
    let twice = (
        "bob".to_owned(),
        ErrorCode::DuplicateResource.code(),
        vec![],
    );
    assert_eq!(describe(client, &["bob", "bob"]), [twice]);

    let deletion = ScramCredentialDeletion::default()
        .with_name(text("alice"))
        .with_mechanism(1);
    let request = AlterUserScramCredentialsRequest::default().with_deletions(vec![deletion]);
    assert_eq!(client.call(0, &request).results[0].error_code, 0);
    assert_eq!(
        client.call(0, &request).results[0].error_code,
        ErrorCode::ResourceNotFound.code()
    );
    assert_eq!(
        describe(client, &["alice"]),
        [("alice".to_owned(), 0, vec![(2, 4096)])]
    );
}

#[test]
fn a_login_runs_out_and_is_renewed() {
    let node = start(&[("connections.max.reauth.ms", "3000")]);
    let log_in = |token: &str| {
        let mut client = connect(&node);
        assert_eq!(handshake(&mut client, 1, "PLAIN"), 0);
        let response = authenticate(&mut client, 2, token);
        assert_eq!(
            (response.error_code, response.session_lifetime_ms),
            (0, 3000)
        );
        client
    };

    let failed = ErrorCode::SaslAuthenticationFailed.code();
    let [mut renewed, mut forgotten, mut switched, mut other] =
        std::array::from_fn(|_| log_in("\0alice\0secret"));

    std::thread::sleep(Duration::from_millis(1800));
    assert!(is_served(&mut forgotten));
    assert_eq!(handshake(&mut renewed, 1, "PLAIN"), 0);
    assert_eq!(
        authenticate(&mut renewed, 1, "\0alice\0secret").session_lifetime_ms,
        3000
    );
    // Sessions can be renewed at most once per second.
    assert_eq!(
        handshake(&mut renewed, 1, "PLAIN"),
        ErrorCode::IllegalSaslState.code()
    );

    // After 3.6 s, only the renewed session is still valid.
    std::thread::sleep(Duration::from_millis(1800));
    assert!(is_served(&mut renewed));
    forgotten.send(12, &MetadataRequest::default());
    assert!(forgotten.is_closed());

    // An expired session can still be renewed, but only with the same mechanism. With another one,
    // the broker closes the connection without a response.
    assert_eq!(handshake(&mut switched, 1, "SCRAM-SHA-256"), 0);
    switched.send(2, &SaslAuthenticateRequest::default());
    assert!(switched.is_closed());

    assert_eq!(handshake(&mut other, 1, "PLAIN"), 0);
    let response = authenticate(&mut other, 2, "\0bob\0b");
    assert_eq!(response.error_code, failed);
    let message = "Cannot change principals during re-authentication from User.alice: User.bob";
    assert_eq!(response.error_message.as_deref(), Some(message));
    assert!(other.is_closed());
}

#[test]
fn acls_apply_to_the_authenticated_user() {
    let node = start(&[
        (
            "authorizer.class.name",
            "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        ),
        ("super.users", "User:alice"),
    ]);
    let log_in = |token: &str| {
        let mut client = connect(&node);
        assert_eq!(handshake(&mut client, 1, "PLAIN"), 0);
        assert_eq!(authenticate(&mut client, 2, token).error_code, 0);
        client
    };

    let mut alice = log_in("\0alice\0secret");
    let mut bob = log_in("\0bob\0b");
    let denied = ErrorCode::ClusterAuthorizationFailed.code();
    let describe = DescribeUserScramCredentialsRequest::default();

    for client in [&mut bob, &mut node.client()] {
        assert_eq!(
            set_password(client, "carol", Mechanism::Sha256, "open"),
            denied
        );
        assert_eq!(client.call(0, &describe).error_code, denied);
        assert_eq!(
            client
                .call(1, &DescribeClientQuotasRequest::default())
                .error_code,
            denied
        );
    }

    assert_eq!(
        set_password(&mut alice, "carol", Mechanism::Sha256, "open"),
        0
    );
    assert_eq!(alice.call(0, &describe).results.len(), 1);
    assert_eq!(
        alice
            .call(1, &DescribeClientQuotasRequest::default())
            .error_code,
        0
    );
}
