//! DescribeActivity, a private request: see [`ottla_wire::activity`].
//!
//! It requires Describe on the cluster, and the report names only resources that the client may
//! describe. A client with ClusterAction gets everything: it is another node, whose console filters
//! the report for its user.

use std::cmp::Reverse;

use ottla_activity::{
    Application, Certificate, PartitionTraffic, Query, Report, ResourceKind, Series, SeriesName,
    Subject,
};
use ottla_base::ErrorCode;
use ottla_replica::TrafficRates;
use ottla_wire::activity::{decode_query, encode_response};

use super::{collect_counters, collect_rebalances};
use crate::authorizer::{Operation, Resource};
use crate::cpu_permits::Pool;
use crate::hidden_topics::mask_names;
use crate::{Ctx, MaybeReady, Node, Response, table};

pub(crate) fn handle(ctx: Ctx, body: &[u8]) -> MaybeReady<Response> {
    let is_node = ctx.allows_on_cluster(Operation::ClusterAction);
    if !is_node && !ctx.authorize_cluster(Operation::Describe) {
        return MaybeReady::Now(respond(
            &ctx,
            ErrorCode::ClusterAuthorizationFailed,
            Report::default(),
        ));
    }
    let Some(query) = decode_query(body) else {
        return MaybeReady::Now(respond(&ctx, ErrorCode::InvalidRequest, Report::default()));
    };
    MaybeReady::exclusive(async move {
        if query.rebalances {
            collect_rebalances(&ctx.node).await;
        }
        let work = move |ctx: &Ctx| {
            let mut report = report(&ctx.node, &query);
            if !is_node {
                retain_visible(ctx, &mut report);
            }
            // In the other order, the remaining applications would reveal the users of a hidden
            // topic.
            if let Some(topic) = &query.topic {
                report.retain_topic(topic);
            }
            respond(ctx, ErrorCode::None, report)
        };
        let response = ctx.run_with_permit(Pool::General, work).await;
        response.unwrap_or_else(|| Response::close("request handler was cancelled"))
    })
}

/// Removes everything from a report that names a resource which the principal of `ctx` may not
/// describe. The caller must check Describe on the cluster.
pub fn retain_visible(ctx: &Ctx, report: &mut Report) {
    report.retain_visible(|kind, name| {
        let (operation, resource) = match kind {
            ResourceKind::Topic => (Operation::Describe, Resource::Topic),
            ResourceKind::Group => (Operation::Describe, Resource::Group),
            ResourceKind::Cluster => (Operation::Describe, Resource::Cluster),
            ResourceKind::TransactionalId => (Operation::Describe, Resource::TransactionalId),
            ResourceKind::DelegationToken => (Operation::Describe, Resource::DelegationToken),
            ResourceKind::User => (Operation::DescribeTokens, Resource::User),
        };
        ctx.allows(operation, resource, name)
    });
    // Java consumers name their topics in the reason for joining (KIP-800).
    let image = ctx.image();
    let is_hidden = |name: &str| {
        image.topics.by_name(name).is_some()
            && !ctx.allows(Operation::Describe, Resource::Topic, name)
    };
    for rebalance in &mut report.rebalances {
        rebalance.reason = mask_names(&rebalance.reason, "(hidden)", is_hidden);
    }
    if let Some(balancer) = &mut report.balancer {
        let obstacles = balancer.obstacles.iter_mut();
        let messages = obstacles.map(|obstacle| &mut obstacle.message);
        for message in balancer.error.iter_mut().chain(messages) {
            *message = mask_names(message, "(hidden)", is_hidden);
        }
    }
}

fn respond(ctx: &Ctx, error: ErrorCode, report: Report) -> Response {
    match encode_response(error, report) {
        Ok(body) => body.with_header(ctx.response_header()).into(),
        Err(error) => Response::close(format!("DescribeActivity: {error}")),
    }
}

fn report(node: &Node, query: &Query) -> Report {
    let mut report = Report {
        version: env!("CARGO_PKG_VERSION").to_owned(),
        started_ms: node.started_ms,
        now_ms: node.clock.now_ms(),
        certificates: certificates(node),
        series: series(node, query),
        balancer: (node.activity.balancer().filter(|_| query.balancer)).map(|state| state.activity),
        ..Report::default()
    };
    if query.applications {
        report.applications = applications(node);
        report.has_overflowed = node.activity.clients.lock().has_overflowed(report.now_ms);
    }
    if query.refusals {
        report.refusals = node.activity.refusals.lock().latest();
    }
    if query.rebalances {
        report.rebalances = node.activity.rebalances.lock().latest(report.now_ms);
    }
    if query.progress {
        report
            .applications
            .retain(|one| !one.groups.is_empty() || !one.reads.is_empty());
        for application in &mut report.applications {
            application.writes.clear();
            application.instances.clear();
            application.telemetry.clear();
            application.oldest_versions.clear();
        }
        node.activity.progress.lock().expire(report.now_ms);
        report.progress = node.activity.progress.lock().latest(query.group.as_deref());
        let counts = node.dead_letters.counts().into_iter();
        report.dead_letters = counts
            .map(|(group, counts)| (group, counts.written_records))
            .collect();
    }
    if query.traffic {
        report.traffic = traffic(node);
        report.has_traffic = true;
    }
    report
}

fn traffic(node: &Node) -> Vec<PartitionTraffic> {
    let mut rows = Vec::new();
    for partition in node.replicas.all().iter().filter(|one| one.is_leader()) {
        let rates = partition.traffic().rates();
        if rates != TrafficRates::default() {
            rows.push(PartitionTraffic {
                topic: partition.name().topic.to_string(),
                partition: partition.name().partition,
                produced_bytes_per_s: rates.produced_bytes_per_s,
                consumed_bytes_per_s: rates.consumed_bytes_per_s,
            });
        }
    }
    rows.sort_by_key(|row| {
        Reverse(
            row.produced_bytes_per_s
                .saturating_add(row.consumed_bytes_per_s),
        )
    });
    rows
}

fn certificates(node: &Node) -> Vec<Certificate> {
    let mut found = Vec::new();
    for listener in &node.config.listeners.all {
        let Some(identity) = node.tls.identity(&listener.name) else {
            continue;
        };
        let identity = identity.load_full();
        found.extend(
            identity
                .certificates()
                .iter()
                .map(|(_, certificate)| Certificate {
                    listener: listener.name.clone(),
                    subject: certificate.subject.clone(),
                    expiry_ms: certificate.ends_s.saturating_mul(1000),
                }),
        );
    }
    found
}

fn applications(node: &Node) -> Vec<Application> {
    collect_counters(node);
    let api_name = |key: i16| table::row(key).map_or("?", |row| row.name);
    let now_ms = node.clock.now_ms();
    let mut applications = node.activity.clients.lock().applications(api_name, now_ms);
    let image = node.image.load_full();
    for writes in applications
        .iter_mut()
        .flat_map(|application| &mut application.writes)
    {
        let topic = writes
            .topic
            .as_deref()
            .and_then(|name| image.topics.by_name(name));
        let partition = topic.and_then(|topic| topic.partitions.values().next());
        writes.replicas = partition.map(|partition| partition.replicas.len());
    }
    applications
}

fn series(node: &Node, query: &Query) -> Vec<Series> {
    let history = node.activity.history.lock();
    let mut names = Vec::new();
    for name in &query.series {
        if name.subject.is_none() && name.metric.subject() == Subject::Disk {
            names.extend(
                history
                    .names(Subject::Disk)
                    .into_iter()
                    .map(|path| SeriesName {
                        metric: name.metric,
                        subject: Some(path),
                    }),
            );
        } else {
            names.push(name.clone());
        }
    }
    names.sort();
    names.dedup();
    names
        .iter()
        .map(|name| history.series(name, query.range))
        .collect()
}
