//! Metrics of failed requests and logins, of throttling, and of certificates that expire.

use std::collections::BTreeMap;

use ottla_api::Node;

use super::Page;
use super::families::*;
use super::sources::Sources;

pub(super) fn write(page: &mut Page, sources: &Sources) {
    let (node, failures) = (&sources.node, &sources.node.meters.failures);
    let mut samples = page.family(&REQUEST_ERRORS);
    for (request, error, count) in failures.errors() {
        samples.with(&[request, error.name()], count);
    }
    let mut samples = page.family(&FAILED_AUTHENTICATIONS);
    for listener in &node.config.listeners.all {
        let count = failures.failed_logins(&listener.name) + (sources.failed_handshakes)(listener);
        samples.with(&[&listener.name], count);
    }
    let throttled = failures.throttled();
    let mut samples = page.family(&THROTTLED_REQUESTS);
    for (request, throttled) in &throttled {
        samples.with(&[request], throttled.requests);
    }
    let mut samples = page.family(&THROTTLE_TIME);
    for (request, throttled) in &throttled {
        samples.with(&[request], throttled.time_ms as f64 / 1000.0);
    }
    certificates(page, node);
}

fn certificates(page: &mut Page, node: &Node) {
    let mut samples = page.family(&CERTIFICATE_EXPIRY);
    for listener in &node.config.listeners.all {
        let Some(identity) = node
            .tls
            .identity(&listener.name)
            .map(|identity| identity.load_full())
        else {
            continue;
        };
        // Several certificates can have the same subject, but their samples must not have the same labels.
        let mut earliest: BTreeMap<&str, i64> = BTreeMap::new();
        for (_, certificate) in identity.certificates() {
            let ends_s = earliest.entry(&certificate.subject).or_insert(i64::MAX);
            *ends_s = certificate.ends_s.min(*ends_s);
        }
        for (subject, ends_s) in earliest {
            samples.with(&[&listener.name, subject], ends_s);
        }
    }
}
