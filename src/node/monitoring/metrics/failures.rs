//! Metrics of failed requests, of authentications, of quotas, and of certificates that expire.

use std::collections::BTreeMap;

use ottla_api::Node;
use ottla_api::event_counts::{InvalidRecords, LoginCounts};
use ottla_quota::Measured;

use super::Page;
use super::families::*;
use super::sources::Sources;

pub(super) fn write(page: &mut Page<'_>, sources: &Sources) {
    let node = &sources.node;
    errors(page, node);
    authentications(page, sources);
    quotas(page, node);
    throttling(page, node);
    certificates(page, node);
}

fn errors(page: &mut Page<'_>, node: &Node) {
    let mut samples = page.family(&REQUEST_ERRORS);
    for (request, error, count) in node.meters.failures.errors() {
        samples.with(&[request, error.name()], count);
    }

    for (family, reason) in [
        (&INVALID_CHECKSUMS, InvalidRecords::Checksum),
        (&INVALID_OFFSETS, InvalidRecords::OffsetOrSequence),
        (&MISSING_KEYS, InvalidRecords::MissingKey),
    ] {
        page.one(family, node.meters.events.invalid(reason));
    }
}

fn throttling(page: &mut Page<'_>, node: &Node) {
    let throttled = node.meters.failures.throttled();

    let mut samples = page.family(&THROTTLED_REQUESTS);
    for (request, throttled) in &throttled {
        samples.with(&[request], throttled.requests);
    }

    let mut samples = page.family(&THROTTLE_TIME);
    for (request, throttled) in &throttled {
        samples.with(&[request], throttled.time_ms as f64 / 1000.0);
    }
}

fn authentications(page: &mut Page<'_>, sources: &Sources) {
    let node = &sources.node;
    let mut listeners = Vec::new();
    for listener in &node.config.listeners.all {
        let mut counts = node.meters.events.logins(&listener.name);
        // `logins` counts only SASL. Kafka also reports a failed TLS handshake as a failed
        // authentication.
        counts.failed += sources.connections.stats(listener).failed_tls_handshakes;
        listeners.push((listener.name.as_str(), counts));
    }

    type Value = fn(&LoginCounts) -> u64;
    let families: [(&'static Family, Value); 5] = [
        (&AUTHENTICATIONS, |counts| counts.successful),
        (&FAILED_AUTHENTICATIONS, |counts| counts.failed),
        (&REAUTHENTICATIONS, |counts| counts.successful_renewals),
        (&FAILED_REAUTHENTICATIONS, |counts| counts.failed_renewals),
        (&EXPIRED_CONNECTIONS, |counts| counts.expired),
    ];
    for (family, value) in families {
        let mut samples = page.family(family);
        for (name, counts) in &listeners {
            samples.with(&[name], value(counts));
        }
    }

    let expired: u64 = listeners.iter().map(|(_, counts)| counts.expired).sum();
    page.one(&ALL_EXPIRED_CONNECTIONS, expired);
}

fn quotas(page: &mut Page<'_>, node: &Node) {
    let exempt_time = node.quotas.exempt_time(node.clock.now_ms());
    page.one(&EXEMPT_REQUEST_TIME, exempt_time);

    quota_usage(
        page,
        node,
        Measured::ProducedBytes,
        &PRODUCE_QUOTA_RATE,
        &PRODUCE_QUOTA_THROTTLE,
    );
    quota_usage(
        page,
        node,
        Measured::FetchedBytes,
        &FETCH_QUOTA_RATE,
        &FETCH_QUOTA_THROTTLE,
    );
    quota_usage(
        page,
        node,
        Measured::RequestTime,
        &REQUEST_QUOTA_RATE,
        &REQUEST_QUOTA_THROTTLE,
    );
}

/// Writes the rate and the throttle time of the clients that have one kind of quota.
fn quota_usage(
    page: &mut Page<'_>,
    node: &Node,
    measured: Measured,
    rate: &'static Family,
    throttle_time: &'static Family,
) {
    let entities = node.quotas.usage(measured, node.clock.now_ms());

    let mut samples = page.family(rate);
    for ((user, client_id), usage) in &entities {
        samples.with(&[user, client_id], usage.per_second);
    }

    let mut samples = page.family(throttle_time);
    for ((user, client_id), usage) in &entities {
        samples.with(&[user, client_id], usage.throttle_ms);
    }
}

/// Writes the earliest expiry time of each certificate subject of each TLS listener.
fn certificates(page: &mut Page<'_>, node: &Node) {
    let mut samples = page.family(&CERTIFICATE_EXPIRY);
    for listener in &node.config.listeners.all {
        let Some(identity) = node.tls.identity(&listener.name) else {
            continue;
        };
        let identity = identity.load_full();

        // Several certificates can have the same subject, but their samples must not have the same
        // labels.
        let mut earliest: BTreeMap<&str, i64> = BTreeMap::new();
        for (_, certificate) in identity.certificates() {
            let ends_s = earliest
                .entry(&certificate.subject)
                .or_insert(certificate.ends_s);
            *ends_s = certificate.ends_s.min(*ends_s);
        }

        for (subject, ends_s) in earliest {
            samples.with(&[&listener.name, subject], ends_s);
        }
    }
}
