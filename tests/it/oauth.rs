//! Tests for OAUTHBEARER: valid and forged tokens, errors that are reported in two steps, changed
//! keys, and the tokens that this node itself requests.

use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant, SystemTime};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use ottla_base::ErrorCode;
use parking_lot::Mutex;
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair};
use serde_json::{Value, json};
use test_client::{Client, TIMEOUT};

use crate::links::{Caller, assert_refused};
use crate::node::Node;
use crate::sasl::{authenticate, handshake, is_served};

const MODULE: &str = "org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule required";
const SERVER: &str = "listener.name.safe.oauthbearer.sasl.server.callback.handler.class";
const SIGNED: &str =
    "org.apache.kafka.common.security.oauthbearer.OAuthBearerValidatorCallbackHandler";
const INVALID: &str = "{\"status\":\"invalid_token\"}";

/// A key that signs tokens.
pub struct Signer {
    pair: EcdsaKeyPair,
    key_id: &'static str,
}

impl Signer {
    pub fn new(key_id: &'static str) -> Self {
        let random = SystemRandom::new();
        let kind = &ECDSA_P256_SHA256_FIXED_SIGNING;
        let key = EcdsaKeyPair::generate_pkcs8(kind, &random).unwrap();
        let pair = EcdsaKeyPair::from_pkcs8(kind, key.as_ref(), &random).unwrap();
        Self { pair, key_id }
    }

    pub fn keys(&self) -> String {
        // The public key is an uncompressed point: a tag byte, then x and y with 32 bytes each.
        let point = self.pair.public_key().as_ref();
        let part = |bytes: &[u8]| BASE64.encode(bytes);
        let key = json!({
            "kty": "EC",
            "crv": "P-256",
            "kid": self.key_id,
            "x": part(&point[1..33]),
            "y": part(&point[33..]),
        });
        json!({ "keys": [key] }).to_string()
    }

    /// Returns a token for this subject, valid for this number of seconds, with `others` replacing
    /// the usual claims.
    pub fn token(&self, subject: &str, lifetime_s: i64, others: &Value) -> String {
        let now = SystemTime::now()
            .duration_since(SystemTime::UNIX_EPOCH)
            .unwrap();
        let now_s = i64::try_from(now.as_secs()).unwrap();
        let mut claims =
            json!({"sub": subject, "iat": now_s - 100, "exp": now_s + lifetime_s, "aud": "kafka"});
        for (claim, value) in others.as_object().into_iter().flatten() {
            claims[claim] = value.clone();
        }

        let part = |json: &Value| BASE64.encode(json.to_string());
        let signed = format!(
            "{}.{}",
            part(&json!({"alg": "ES256", "kid": self.key_id})),
            part(&claims)
        );
        let signature = self
            .pair
            .sign(&SystemRandom::new(), signed.as_bytes())
            .unwrap();
        format!("{signed}.{}", BASE64.encode(signature.as_ref()))
    }
}

/// Token provider: `GET /keys` returns the keys, and `POST /token` returns a token if the client
/// secret is correct.
struct Provider {
    address: SocketAddr,
    signer: Arc<Mutex<Signer>>,
    tokens_given: Arc<AtomicUsize>,
}

impl Provider {
    fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let provider = Self {
            address: listener.local_addr().unwrap(),
            signer: Arc::new(Mutex::new(Signer::new("first"))),
            tokens_given: Arc::default(),
        };

        let signer = provider.signer.clone();
        let tokens_given = provider.tokens_given.clone();
        thread::spawn(move || {
            for stream in listener.incoming() {
                respond(stream.unwrap(), &signer.lock(), &tokens_given);
            }
        });
        provider
    }

    fn url(&self, path: &str) -> String {
        format!("http://{}/{path}", self.address)
    }

    fn token(&self, subject: &str, lifetime_s: i64, others: &Value) -> String {
        self.signer.lock().token(subject, lifetime_s, others)
    }

    /// Returns the `KAFKA_OPTS` that allow the URLs of this provider.
    fn java(&self) -> String {
        let allowed = ["keys", "token", "nowhere"]
            .map(|path| self.url(path))
            .join(",");
        format!("-Xmx1g -Dorg.apache.kafka.sasl.oauthbearer.allowed.urls={allowed}")
    }

    /// Starts a node that accepts tokens of this provider.
    fn node(&self, more: &[(&str, &str)]) -> Node {
        let url = self.url("keys");
        let java = self.java();
        let own = [
            (SERVER, SIGNED),
            ("sasl.oauthbearer.jwks.endpoint.url", url.as_str()),
            ("sasl.oauthbearer.expected.audience", "kafka"),
            ("KAFKA_OPTS", java.as_str()),
        ];
        start(&[&own, more].concat())
    }
}

/// Reads one HTTP request and writes the response of the [`Provider`].
fn respond(stream: TcpStream, signer: &Signer, tokens_given: &AtomicUsize) {
    let mut reader = BufReader::new(stream);
    let mut head = String::new();
    let mut size = 0;
    while reader.read_line(&mut head).unwrap() > 2 {
        let line = head.lines().last().unwrap().to_lowercase();
        if let Some(length) = line.strip_prefix("content-length: ") {
            size = length.parse().unwrap();
        }
    }
    let mut form = vec![0; size];
    reader.read_exact(&mut form).unwrap();

    // Base64 of "id:secret", in lower case.
    let knows_secret = head
        .to_lowercase()
        .contains("authorization: basic awq6c2vjcmv0");
    let (status, body) = match head.split_whitespace().nth(1).unwrap() {
        "/keys" => ("200 OK", signer.keys()),
        "/token" if knows_secret && form == b"grant_type=client_credentials&scope=a b" => {
            tokens_given.fetch_add(1, Ordering::Relaxed);
            let token = signer.token("node", 600, &Value::Null);
            (
                "200 OK",
                json!({"access_token": token, "expires_in": 600}).to_string(),
            )
        }
        "/token" => ("401 Unauthorized", "{}".to_owned()),
        _ => ("404 Not Found", String::new()),
    };

    let length = body.len();
    write!(
        reader.get_mut(),
        "HTTP/1.1 {status}\r\nContent-Length: {length}\r\n\r\n{body}"
    )
    .unwrap();
}

fn start(more: &[(&str, &str)]) -> Node {
    let login = format!("{MODULE};");
    let own = [
        (
            "listeners",
            "PLAINTEXT://127.0.0.1:0,SAFE://127.0.0.1:0,CONTROLLER://127.0.0.1:0",
        ),
        (
            "listener.security.protocol.map",
            "PLAINTEXT:PLAINTEXT,SAFE:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT",
        ),
        ("sasl.enabled.mechanisms", "OAUTHBEARER"),
        (
            "listener.name.safe.oauthbearer.sasl.jaas.config",
            login.as_str(),
        ),
    ];
    Node::start_with(&[&own, more].concat())
}

fn connect(node: &Node) -> Client {
    let mut client = Client::connect(node.address_of("SAFE"));
    assert_eq!(handshake(&mut client, 1, "OAUTHBEARER"), 0);
    client
}

/// Returns the first client message of OAUTHBEARER (RFC 7628), with one extension.
fn message(token: &str) -> String {
    format!("n,,\u{1}auth=Bearer {token}\u{1}traceId=1 2\u{1}\u{1}")
}

/// Asserts that the server first reports the token error, and then fails the authentication.
#[track_caller]
fn assert_token_refused(node: &Node, token: &str) {
    let mut client = connect(node);
    let response = authenticate(&mut client, 2, message(token));
    assert_eq!(
        (response.error_code, &response.auth_bytes[..]),
        (0, INVALID.as_bytes())
    );

    let end = authenticate(&mut client, 2, "\u{1}");
    assert_eq!(end.error_code, ErrorCode::SaslAuthenticationFailed.code());
    assert_eq!(end.error_message.as_deref(), Some(INVALID));
    assert!(client.is_closed());
}

/// Returns whether a login with this token succeeds.
fn is_taken(node: &Node, token: &str) -> bool {
    let mut client = connect(node);
    let response = authenticate(&mut client, 2, message(token));
    response.error_code == 0 && response.auth_bytes.is_empty() && is_served(&mut client)
}

#[test]
fn connections_end_with_their_token() {
    let provider = Provider::start();
    let node = provider.node(&[]);
    let alice = provider.token("alice", 60, &Value::Null);

    let mut client = connect(&node);
    let response = authenticate(&mut client, 2, message(&alice));
    assert!(response.error_code == 0 && response.auth_bytes.is_empty());
    assert!(
        (50_000..=60_000).contains(&response.session_lifetime_ms),
        "{response:?}"
    );
    assert!(is_served(&mut client));

    // The session can be renewed with another token of the same user, but not with one of another
    // user.
    assert_eq!(handshake(&mut client, 1, "OAUTHBEARER"), 0);
    let later = provider.token("alice", 90, &Value::Null);
    assert_eq!(authenticate(&mut client, 2, message(&later)).error_code, 0);
    thread::sleep(Duration::from_secs(1));
    assert_eq!(handshake(&mut client, 1, "OAUTHBEARER"), 0);
    let bob = provider.token("bob", 60, &Value::Null);
    let response = authenticate(&mut client, 2, message(&bob));
    let expected = "Cannot change principals during re-authentication from User.alice: User.bob";
    assert_eq!(response.error_message.as_deref(), Some(expected));

    // After version 0 of the handshake, the token is sent without a request header.
    let mut client = Client::connect(node.address_of("SAFE"));
    assert_eq!(handshake(&mut client, 0, "OAUTHBEARER"), 0);
    client.send_frame(message(&alice).as_bytes());
    assert_eq!(client.receive_frame().as_deref(), Some(&b""[..]));
    assert!(is_served(&mut client));
}

#[test]
fn invalid_tokens_get_no_details() {
    let provider = Provider::start();
    let node = provider.node(&[]);
    for token in [
        provider.token("alice", -60, &Value::Null),
        provider.token("alice", 60, &json!({"aud": "others"})),
        provider.token("alice", 60, &json!({"sub": null})),
        Signer::new("first").token("alice", 60, &Value::Null),
        Signer::new("unknown").token("alice", 60, &Value::Null),
        "rubbish".to_owned(),
    ] {
        assert_token_refused(&node, &token);
    }

    let alice = provider.token("alice", 60, &Value::Null);
    let failed = "Authentication failed during authentication due to invalid credentials with \
                  SASL mechanism OAUTHBEARER";
    let other = "Authentication failed: Client requested an authorization id (bob) that is \
                 different from the token's principal name (alice)";
    for (message, expected) in [
        ("rubbish".to_owned(), failed),
        (message(&alice).replacen("n,,", "n,a=bob,", 1), other),
    ] {
        let mut client = connect(&node);
        let response = authenticate(&mut client, 2, message);
        assert_eq!(
            response.error_code,
            ErrorCode::SaslAuthenticationFailed.code()
        );
        assert_eq!(response.error_message.as_deref(), Some(expected));
        assert!(client.is_closed());
    }
}

#[test]
fn keys_that_a_token_names_are_looked_for() {
    let provider = Provider::start();
    let node = provider.node(&[]);
    assert!(is_taken(&node, &provider.token("alice", 60, &Value::Null)));

    *provider.signer.lock() = Signer::new("second");
    let token = provider.token("alice", 60, &Value::Null);
    assert_token_refused(&node, &token);

    let end = Instant::now() + TIMEOUT;
    while !is_taken(&node, &token) {
        assert!(Instant::now() < end, "the new keys are not found");
        thread::sleep(Duration::from_millis(200));
    }
}

#[test]
fn verification_keys_can_be_in_a_file() {
    let signer = Signer::new("first");
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("keys.json");
    fs::write(&path, signer.keys()).unwrap();
    let url = format!("file:{}", path.display());
    let java = format!("-Dorg.apache.kafka.sasl.oauthbearer.allowed.urls={url}");
    let node = start(&[
        (SERVER, SIGNED),
        (
            "listener.name.safe.oauthbearer.sasl.oauthbearer.jwks.endpoint.url",
            &url,
        ),
        ("sasl.oauthbearer.expected.audience", "kafka"),
        ("KAFKA_OPTS", &java),
    ]);

    assert!(is_taken(&node, &signer.token("alice", 60, &Value::Null)));

    let next = Signer::new("a longer id");
    assert_token_refused(&node, &next.token("alice", 60, &Value::Null));
    fs::write(&path, next.keys()).unwrap();
    assert!(is_taken(&node, &next.token("alice", 60, &Value::Null)));

    // A file without valid keys is ignored; the previous keys remain.
    fs::write(&path, "").unwrap();
    assert!(is_taken(&node, &next.token("alice", 60, &Value::Null)));
}

/// Returns a caller with these options of the login module.
fn caller(node: &Node, login: &str, more: &[(&str, &str)]) -> Caller {
    let login = format!("{MODULE} {login};");
    let own = [
        ("sasl.mechanism.controller.protocol", "OAUTHBEARER"),
        (
            "listener.name.link.oauthbearer.sasl.jaas.config",
            login.as_str(),
        ),
    ];
    Caller::new(
        node,
        "SAFE",
        "127.0.0.1",
        "SASL_PLAINTEXT",
        &[&own, more].concat(),
    )
}

#[test]
fn this_node_gets_a_token_for_its_secret_and_keeps_it() {
    let provider = Provider::start();
    let node = provider.node(&[]);
    let java = provider.java();
    let ask = |path: &str, secret: &str| {
        let url = provider.url(path);
        let given = [
            (
                "listener.name.link.oauthbearer.sasl.login.callback.handler.class",
                "org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginCallbackHandler",
            ),
            ("sasl.oauthbearer.token.endpoint.url", url.as_str()),
            ("sasl.oauthbearer.client.credentials.client.id", "id"),
            ("sasl.oauthbearer.client.credentials.client.secret", secret),
            ("KAFKA_OPTS", java.as_str()),
        ];
        caller(
            &node,
            "scope=\"a b\" extension_logicalCluster=\"x\"",
            &given,
        )
        .ask()
    };

    assert_eq!(ask("token", "secret"), Ok(()));
    assert_eq!(provider.tokens_given.load(Ordering::Relaxed), 1);
    assert_refused(ask("token", "guess"), "it answers 401 Unauthorized");
    assert_refused(ask("nowhere", "secret"), "it answers 404 Not Found");
}

#[test]
fn unsigned_tokens_are_accepted_without_a_provider() {
    let scope = "unsecuredValidatorRequiredScope=\"write\"";
    let login = format!("{MODULE} {scope};");
    let node = start(&[("listener.name.safe.oauthbearer.sasl.jaas.config", &login)]);

    let named = "unsecuredLoginStringClaim_sub=\"node\"";
    let scoped = format!("{named} unsecuredLoginStringClaim_scope=\"write\"");
    assert_eq!(caller(&node, &scoped, &[]).ask(), Ok(()));
    assert_refused(
        caller(&node, named, &[]).ask(),
        "SASL_AUTHENTICATION_FAILED: {\"status\":\"insufficient_scope\", \"scope\":\"[write]\"}",
    );
}
