//! Sends the requests that need no login with pseudorandom changes. Each gets a response, and none
//! an internal error.

use std::env;

use serde_json::json;

use super::oidc::Provider;
use super::{Browser, HERE};
use crate::sasl;

#[allow(dead_code)]
#[path = "../../../fuzz/changes.rs"]
mod changes;

#[test]
fn changed_password_logins_cause_no_internal_error() {
    let node = sasl::start(&[HERE, ("ottla.console.trusted.proxies", "127.0.0.0/8")]);
    let mut page = Browser::logged_in(&node, "alice", "secret");
    page.set("x-forwarded-for", "[::1]:80, 10.0.0.1:80");
    page.set("x-forwarded-host", "localhost:9644");
    page.set("x-forwarded-proto", "http");

    let password = json!({"username": "alice", "password": "secret"}).to_string();
    send_changed(
        &page,
        &[("POST", "login", &password), ("GET", "session", "")],
    );
}

#[test]
fn changed_openid_logins_cause_no_internal_error() {
    let (provider, node) = Provider::start();
    let mut page = Browser::open(&node);
    let callback = provider.authorize(&mut page, |claims| provider.sign(&claims));

    let start = json!({"return_to": "#/topics"}).to_string();
    send_changed(
        &page,
        &[("POST", "login/oidc", &start), ("GET", &callback, "")],
    );
}

/// Changes one part of a request at a time: the route, the body, a header or a cookie.
fn send_changed(page: &Browser, requests: &[(&str, &str, &str)]) {
    let runs = env::var("OTTLA_FUZZ_RUNS").map_or(300, |runs| runs.parse().unwrap());
    let mut random = fastrand::Rng::with_seed(1);

    for run in 0..runs {
        let (method, route, body) = requests[run % requests.len()];
        let mut route = route.to_owned();
        let mut body = body.to_owned();
        let mut page = page.clone();

        let headers = page.headers.values_mut().chain(page.cookies.values_mut());
        let mut parts = Vec::from_iter(headers.chain([&mut route, &mut body]));
        let part = parts.swap_remove(random.usize(..parts.len()));
        let mut input = [0; 2 * changes::CHANGE_BYTES];
        random.fill(&mut input);
        let changed = changes::changed(part.as_bytes(), &input);
        // A line break could end the request early, and the unread rest would reset the connection.
        *part = String::from_utf8_lossy(&changed).replace(['\r', '\n'], " ");

        let request = page.request(method, &route, &body);
        assert_ne!(
            page.exchange(method, &route, &body).status,
            500,
            "{request}"
        );
    }
}
