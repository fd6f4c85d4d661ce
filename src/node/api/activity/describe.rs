//! DescribeActivity: a report of the clients, the recently rejected requests (*refusals*) and the
//! time series of this broker. Only Ottla has this request; [`ottla_wire::activity`] defines its
//! format.
//!
//! The report groups connections into *applications*: those with the same principal and the same
//! client id, apart from a trailing number or UUID.
//!
//! It requires Describe on the cluster, and the report names only resources that the client may
//! describe. A client with ClusterAction gets everything: it is another node, whose console filters
//! the report for its user.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use ottla_activity::{
    Application, BalancerActivity, Certificate, PartitionTraffic, Query, Report, ResourceKind,
    Series, SeriesName, Subject,
};
use ottla_base::ErrorCode;
use ottla_config::allowed_delay;
use ottla_metadata::Image;
use ottla_metadata::image::ConfigResource;
use ottla_replica::TrafficRates;
use ottla_wire::activity::{decode_query, encode_response};

use super::{collect_counters, collect_rebalances, forget_moved_groups};
use crate::authorizer::{Operation, Resource};
use crate::cpu_permits::Pool;
use crate::hidden_topics::mask_names;
use crate::{Ctx, MaybeReady, Node, Response, table};

pub(crate) fn handle(ctx: Ctx, body: &[u8]) -> MaybeReady<Response> {
    let is_node = ctx.allows_on_cluster(Operation::ClusterAction);
    if !is_node && !ctx.authorize_cluster(Operation::Describe) {
        let error = ErrorCode::ClusterAuthorizationFailed;
        return MaybeReady::Now(respond(&ctx, error, Report::default()));
    }

    let Some(query) = decode_query(body) else {
        return MaybeReady::Now(respond(&ctx, ErrorCode::InvalidRequest, Report::default()));
    };

    MaybeReady::exclusive(async move {
        // The coordinators may have rebalances that the periodic sample has not collected yet.
        if query.rebalances {
            collect_rebalances(&ctx.node).await;
        }

        let work = move |ctx: &Ctx| {
            let mut report = report(&ctx.node, &query);
            if !is_node {
                retain_visible(ctx, &mut report);
            }

            // The filter by topic comes second. Otherwise the remaining applications would reveal
            // the users of a hidden topic.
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

    // Free text can name topics too. Java consumers name theirs in the reason for joining
    // (KIP-800). Only words that are the name of an existing topic are masked.
    let image = ctx.image();
    let is_hidden = |name: &str| {
        image.topics.by_name(name).is_some()
            && !ctx.allows(Operation::Describe, Resource::Topic, name)
    };
    for rebalance in &mut report.rebalances {
        rebalance.reason = mask_names(&rebalance.reason, "(hidden)", is_hidden);
    }

    let departures = report
        .progress
        .iter_mut()
        .flat_map(|progress| &mut progress.departures);
    for reason in departures.filter_map(|departure| departure.reason.as_mut()) {
        *reason = mask_names(reason, "(hidden)", is_hidden);
    }

    if let Some(balancer) = &mut report.balancer {
        let messages = balancer
            .obstacles
            .iter_mut()
            .map(|obstacle| &mut obstacle.message);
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

/// Collects the parts of the report that the query selects, regardless of permissions.
fn report(node: &Node, query: &Query) -> Report {
    let dirs = node.replicas.log_dirs().dirs();
    let isr_removals = node.isr_removals.get();
    let mut report = Report {
        version: env!("CARGO_PKG_VERSION").to_owned(),
        started_ms: node.started_ms,
        has_crashed: dirs.iter().any(|dir| dir.has_process_crashed()),
        now_ms: node.clock.now_ms(),
        isr_removals: isr_removals.count,
        last_isr_removal_ms: isr_removals.last_ms,
        certificates: certificates(node),
        series: series(node, query),
        balancer: balancer(node, query),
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
        add_progress(node, query, &mut report);
    }
    if query.traffic {
        report.traffic = traffic(node);
        report.has_traffic = true;
    }

    report
}

fn balancer(node: &Node, query: &Query) -> Option<BalancerActivity> {
    let state = node.activity.balancer()?;
    query.balancer.then_some(state.activity)
}

/// Adds the progress of groups: their recent committed offsets and their dead letters. Such a query
/// is about consumers, so the applications in the report keep only their groups and their reads.
fn add_progress(node: &Node, query: &Query, report: &mut Report) {
    let consumes =
        |application: &Application| !application.groups.is_empty() || !application.reads.is_empty();
    report.applications.retain(consumes);
    for application in &mut report.applications {
        application.writes.clear();
        application.instances.clear();
        application.telemetry.clear();
        application.oldest_versions.clear();
    }

    forget_moved_groups(node);
    report.progress = node.activity.progress.lock().latest(query.group.as_deref());
    report.allowed_delays_ms = allowed_delays_ms(&node.image.load_full());

    report.dead_letters = node
        .dead_letters
        .counts()
        .into_iter()
        .map(|(group, counts)| (group, counts.written_records))
        .collect();
}

/// Returns the allowed delays by group id. Omits invalid values, which a controller of Apache Kafka
/// accepts.
pub fn allowed_delays_ms(image: &Image) -> BTreeMap<String, i64> {
    let cluster = ConfigResource::cluster_default();
    let configs = image.configs.with_prefix(&cluster, allowed_delay::PREFIX);
    let delays_ms = configs.filter_map(|(name, value)| {
        let group = name.strip_prefix(allowed_delay::PREFIX)?;
        Some((group.to_owned(), allowed_delay::parse(value)?))
    });
    delays_ms.collect()
}

/// Returns the partitions that this node leads and that have traffic, the busiest first.
fn traffic(node: &Node) -> Vec<PartitionTraffic> {
    let partitions = node.replicas.all();
    let mut rows = Vec::new();
    for partition in partitions.iter().filter(|partition| partition.is_leader()) {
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
        let total = row
            .produced_bytes_per_s
            .saturating_add(row.consumed_bytes_per_s);
        Reverse(total)
    });
    rows
}

fn certificates(node: &Node) -> Vec<Certificate> {
    let mut certificates = Vec::new();
    for listener in &node.config.listeners.all {
        let Some(identity) = node.tls.identity(&listener.name) else {
            continue;
        };

        let identity = identity.load_full();
        for (_, certificate) in identity.certificates().iter() {
            certificates.push(Certificate {
                listener: listener.name.clone(),
                subject: certificate.subject.clone(),
                expiry_ms: certificate.ends_s.saturating_mul(1000),
            });
        }
    }
    certificates
}

fn applications(node: &Node) -> Vec<Application> {
    // Includes the traffic since the last periodic sample.
    collect_counters(node);
    let api_name = |key: i16| table::row(key).map_or("?", |row| row.name);
    let now_ms = node.clock.now_ms();
    let mut applications = node.activity.clients.lock().applications(api_name, now_ms);

    let image = node.image.load_full();
    for application in &mut applications {
        for writes in &mut application.writes {
            writes.replicas = writes
                .topic
                .as_deref()
                .and_then(|topic| replication_factor(&image, topic));
        }
    }

    applications
}

/// Returns the number of replicas of the first partition of a topic.
fn replication_factor(image: &Image, topic: &str) -> Option<usize> {
    let topic = image.topics.by_name(topic)?;
    let partition = topic.partitions.values().next()?;
    Some(partition.replicas.len())
}

/// Returns the requested time series. A disk metric without a subject selects all log directories.
fn series(node: &Node, query: &Query) -> Vec<Series> {
    let history = node.activity.history.lock();

    let mut names = Vec::new();
    for name in &query.series {
        if name.subject.is_none() && name.metric.subject() == Subject::Disk {
            for path in history.names(Subject::Disk) {
                names.push(SeriesName {
                    metric: name.metric,
                    subject: Some(path),
                });
            }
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
