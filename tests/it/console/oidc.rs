//! Tests of the login with OpenID Connect, against a provider whose tokens the test chooses.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::thread;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use parking_lot::Mutex;
use ring::digest::{SHA256, digest};
use serde_json::{Value, json};

use super::{Browser, HERE, HttpResponse};
use crate::node::Node;
use crate::oauth::Signer;

pub(super) struct Provider {
    issuer: String,
    signer: Signer,
    /// PKCE challenge of the current login, and the token for it.
    login: Mutex<(String, String)>,
}

impl Provider {
    pub(super) fn start() -> (Arc<Self>, Node) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let provider = Arc::new(Self {
            issuer: format!("http://{}", listener.local_addr().unwrap()),
            signer: Signer::new("key"),
            login: Mutex::default(),
        });

        let serving = provider.clone();
        thread::spawn(move || {
            for stream in listener.incoming() {
                serving.respond(stream.unwrap());
            }
        });

        let node = Node::start_with(&[
            HERE,
            ("ottla.console.url", "http://localhost:9644/kafka/"),
            ("ottla.console.oidc.issuer.url", &provider.issuer),
            ("ottla.console.oidc.client.id", "console"),
            ("sasl.oauthbearer.sub.claim.name", "email"),
        ]);
        (provider, node)
    }

    fn respond(&self, stream: TcpStream) {
        let mut reader = BufReader::new(stream);
        let mut head = String::new();
        // The head ends with a line that contains only CRLF.
        while reader.read_line(&mut head).unwrap() > 2 {}
        let length = head
            .lines()
            .find_map(|line| line.strip_prefix("content-length: "));
        let mut form = vec![0; length.map_or(0, |length| length.parse().unwrap())];
        reader.read_exact(&mut form).unwrap();
        let form = String::from_utf8(form).unwrap();

        let url = |path: &str| format!("{}/{path}", self.issuer);
        let body = match head.split(' ').nth(1).unwrap() {
            "/keys" => self.signer.keys(),
            "/token" => {
                let (challenge, token) = self.login.lock().clone();
                let hash = digest(&SHA256, parameters(&form)["code_verifier"].as_bytes());
                let id_token = (BASE64.encode(hash) == challenge).then_some(token);
                json!({"id_token": id_token}).to_string()
            }
            _ => json!({
                "issuer": self.issuer,
                "authorization_endpoint": url("authorize"),
                "token_endpoint": url("token"),
                "jwks_uri": url("keys"),
            })
            .to_string(),
        };

        let response = format!(
            "HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        );
        reader.get_mut().write_all(response.as_bytes()).unwrap();
    }

    /// Starts a login and returns its callback. `token` receives valid claims and returns the ID
    /// token.
    pub(super) fn authorize(&self, page: &mut Browser, token: impl Fn(Value) -> String) -> String {
        let started = page
            .post("login/oidc", &json!({"return_to": "#/topics"}))
            .json();
        let (_, query) = started["url"].as_str().unwrap().split_once('?').unwrap();
        let query = parameters(query);
        assert!(query["redirect_uri"].ends_with("%2Fkafka%2Fapi%2Fv1%2Flogin%2Fcallback"));

        let claims =
            json!({"iss": self.issuer, "aud": "console", "nonce": query["nonce"], "email": "a@b"});
        *self.login.lock() = (query["code_challenge"].to_owned(), token(claims));
        format!("login/callback?code=c&state={}", query["state"])
    }

    pub(super) fn sign(&self, claims: &Value) -> String {
        self.signer.token("subject", 600, claims)
    }
}

fn parameters(form: &str) -> BTreeMap<&str, &str> {
    form.split('&')
        .filter_map(|pair| pair.split_once('='))
        .collect()
}

fn assert_refused(page: &mut Browser, response: &HttpResponse, code: &str) {
    assert_eq!(
        response.headers("location").concat(),
        format!("../../../#/login?error={code}")
    );
    assert_eq!(page.session()["user"]["method"], "anonymous");
}

#[test]
fn the_principal_comes_from_the_claim_of_oauthbearer() {
    let (provider, node) = Provider::start();
    let mut page = Browser::open(&node);
    let callback = provider.authorize(&mut page, |claims| provider.sign(&claims));

    page.set("sec-fetch-site", "cross-site");
    let response = page.get(&callback);
    assert_eq!(response.headers("location"), ["../../../#/topics"]);
    assert!(response.headers("set-cookie")[0].contains("; Path=/kafka/api/v1;"));

    page.set("sec-fetch-site", "same-origin");
    assert_eq!(
        page.session()["user"],
        json!({"principal": "User:a@b", "method": "oidc"})
    );
}

#[test]
fn tokens_for_other_logins_and_unsigned_ones_are_refused() {
    let (provider, node) = Provider::start();
    let mut page = Browser::open(&node);

    for claim in ["aud", "iss", "nonce", "azp"] {
        let callback = provider.authorize(&mut page, |mut claims| {
            claims[claim] = json!("other");
            provider.sign(&claims)
        });
        let response = page.get(&callback);
        assert_refused(&mut page, &response, "token");
    }

    let callback = provider.authorize(&mut page, |claims| {
        let header = BASE64.encode(r#"{"alg":"none"}"#);
        let signed = provider.sign(&claims);
        let payload = signed.split('.').nth(1).unwrap();
        format!("{header}.{payload}.")
    });
    let response = page.get(&callback);
    assert_refused(&mut page, &response, "token");
}

#[test]
fn a_login_ends_only_in_its_own_browser_and_on_the_page() {
    let (provider, node) = Provider::start();
    let mut victim = Browser::open(&node);
    let mut attacker = Browser::open(&node);

    provider.authorize(&mut victim, |claims| provider.sign(&claims));
    let callback = provider.authorize(&mut attacker, |claims| provider.sign(&claims));
    let response = victim.get(&callback);
    assert_refused(&mut victim, &response, "expired");

    for return_to in ["//evil", "https://evil", "/\\evil", "#/\r\nx: y"] {
        let response = victim.post("login/oidc", &json!({"return_to": return_to}));
        assert_eq!(response.error(), "400 invalid_request", "{return_to}");
    }
}
