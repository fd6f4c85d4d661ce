//! Topics without readers or writers, and ACLs for reading or writing that no client uses.
//!
//! A topic with a leader that has no client data may be in use. It is not listed, and neither are
//! the ACLs that apply to it.
//!
//! The *lineage* is the graph of which applications, groups and connectors write and read which
//! topics. A *flow* is one of its edges. One of its sources is client data. *Client data* is what
//! an Ottla broker records about the requests of its clients. Apache Kafka brokers have none. A
//! topic is *observed* if the user may describe it and all its leaders have complete client data.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::ops::Bound;

use ottla_api::Ctx;
use ottla_api::authorizer::{Operation, Resource};
use ottla_base::ids::is_internal_topic;
use ottla_client_operations::lineage::{Direction, Traffic, successful_rows};
use ottla_metadata::image::{Acl, Topic};
use serde::{Deserialize, Serialize};

use super::sources::Sources;
use crate::api::paging::{Page, Paging, SortKey};
use crate::error::Error;
use crate::router::Call;

/// Kafka's code of the permission type ALLOW.
const ALLOW: i8 = 3;
/// Kafka's code of the pattern type PREFIXED.
const PREFIXED: i8 = 4;
const ALL_PRINCIPALS: &str = "User:*";

#[derive(Clone, Copy, Default, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum Column {
    #[default]
    Name,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(inline))]
pub struct Unused<R> {
    #[serde(flatten)]
    page: Page<R>,
    since_ms: Option<i64>,
}

impl<R> Unused<R> {
    fn new(mut page: Page<R>, sources: Sources) -> Self {
        page.omissions = sources.omissions;
        let since_ms = sources.since_ms;
        Self { page, since_ms }
    }
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct TopicsQuery {
    without: Role,
    #[serde(flatten)]
    paging: Paging<Column>,
}

#[derive(Clone, Copy, PartialEq, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
enum Role {
    Readers,
    Writers,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "UnusedTopic"))]
pub struct TopicRow {
    name: String,
    partitions: usize,
    writers: usize,
    readers: usize,
    /// Time of the last Produce or Fetch request.
    last_seen_ms: Option<i64>,
}

impl TopicRow {
    fn new(sources: &Sources, topic: &Topic) -> Self {
        let users = |direction| sources.lineage.users(&topic.name, direction);
        let flows = users(Direction::Writes).chain(users(Direction::Reads));
        Self {
            name: topic.name.to_string(),
            partitions: topic.partitions.len(),
            writers: users(Direction::Writes).count(),
            readers: users(Direction::Reads).count(),
            last_seen_ms: flows.filter_map(|(_, flow)| flow.last_seen_ms).max(),
        }
    }
}

/// Lists the topics without readers, or those without writers.
pub async fn topics(call: Call, query: TopicsQuery) -> Result<Unused<TopicRow>, Error> {
    let sources = Sources::read(&call).await?;
    let direction = match query.without {
        Role::Readers => Direction::Reads,
        Role::Writers => Direction::Writes,
    };

    call.blocking(move |call| {
        let mut rows = Vec::new();
        for topic in call.ctx.image().topics.iter() {
            let is_unused = sources
                .lineage
                .users(&topic.name, direction)
                .next()
                .is_none();
            let is_listed = !is_internal_topic(&topic.name) && query.paging.matches(&topic.name);
            if is_unused && is_listed && sources.observes(call, topic) {
                rows.push(TopicRow::new(&sources, topic));
            }
        }

        let page = query
            .paging
            .page(rows, |row| Some(SortKey::Text(row.name.to_lowercase())));
        Unused::new(page, sources)
    })
    .await
}

#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "UnusedAcl"))]
pub struct AclRow {
    principal: String,
    operation: &'static str,
    topic: String,
    is_prefix: bool,
    host: String,
}

impl AclRow {
    fn new(acl: &Acl, direction: Direction) -> Self {
        let operation = match direction {
            Direction::Reads => "read",
            Direction::Writes => "write",
        };
        Self {
            principal: acl.principal.clone(),
            operation,
            topic: acl.resource_name.clone(),
            is_prefix: acl.pattern_type == PREFIXED,
            host: acl.host.clone(),
        }
    }
}

/// Lists the ACLs whose principal reads or writes none of the topics that they cover.
pub async fn acls(call: Call, paging: Paging<Column>) -> Result<Unused<AclRow>, Error> {
    let sources = Sources::read(&call).await?;

    call.blocking(move |call| {
        let image = call.ctx.image();
        let used = used_topics(&sources);
        let unobserved: BTreeSet<&str> = image
            .topics
            .iter()
            .filter(|topic| !sources.observes(call, topic))
            .map(|topic| &*topic.name)
            .collect();

        let mut rows = Vec::new();
        for acl in image.acls.values() {
            let Some(direction) = permitted_direction(acl) else {
                continue;
            };

            let matches_filter =
                paging.matches(&acl.principal) || paging.matches(&acl.resource_name);
            if !matches_filter
                || !call.allows(Operation::Describe, Resource::Topic, &acl.resource_name)
            {
                continue;
            }

            let is_used = used
                .get(&(acl.principal.as_str(), direction))
                .is_some_and(|topics| covers_any(acl, topics));
            // The clients of an unobserved topic are unknown, and may need the ACL.
            if is_used || covers_any(acl, &unobserved) {
                continue;
            }
            rows.push(AclRow::new(acl, direction));
        }

        let page = paging.page(rows, |row| {
            let key = format!("{} {} {}", row.principal, row.topic, row.operation);
            Some(SortKey::Text(key))
        });
        Unused::new(page, sources)
    })
    .await
}

/// Adds a flow for each principal that may read or write the topic but does not.
pub fn add_unused_permissions(call: &Call, sources: &mut Sources, topic: &str) {
    let image = call.ctx.image();
    let is_observed = image
        .topics
        .by_name(topic)
        .is_some_and(|topic| sources.observes(call, topic));
    if !is_observed {
        return;
    }

    let used = used_topics(sources);
    let mut unused = Vec::new();
    for acl in image.acls.values() {
        if !covers(acl, topic) {
            continue;
        }
        let Some(direction) = permitted_direction(acl) else {
            continue;
        };
        let is_used = used
            .get(&(acl.principal.as_str(), direction))
            .is_some_and(|topics| topics.contains(topic));

        if !is_used && is_effective(call, acl, direction, topic) {
            unused.push((&acl.principal, direction));
        }
    }

    for (principal, direction) in unused {
        sources
            .lineage
            .add_unused_permission(principal, direction, topic);
    }
}

/// Returns whether the principal of an ACL may really read or write the topic. Another ACL can deny
/// the operation, so the authorizer decides.
fn is_effective(call: &Call, acl: &Acl, direction: Direction, topic: &str) -> bool {
    // The host `*` is not an address. It is checked as the unspecified address, so that ACLs for
    // particular hosts do not apply.
    let host: IpAddr = acl.host.parse().unwrap_or(Ipv4Addr::UNSPECIFIED.into());
    let holder = Ctx::inside(&call.ctx.node, &acl.principal, (host, 0).into());

    let operation = match direction {
        Direction::Reads => Operation::Read,
        Direction::Writes => Operation::Write,
    };
    holder.allows(operation, Resource::Topic, topic)
}

/// Returns the direction of an ACL that allows Read or Write on topics, and `None` for other ACLs.
/// An ACL for All also has none, because an administrator may need it without reading or writing.
fn permitted_direction(acl: &Acl) -> Option<Direction> {
    if acl.resource_type != Resource::Topic as i8 || acl.permission_type != ALLOW {
        return None;
    }

    if acl.operation == Operation::Read as i8 {
        Some(Direction::Reads)
    } else if acl.operation == Operation::Write as i8 {
        Some(Direction::Writes)
    } else {
        None
    }
}

/// Returns the topics that each principal writes and reads. The wildcard principal has those of all
/// principals.
fn used_topics(sources: &Sources) -> BTreeMap<(&str, Direction), BTreeSet<&str>> {
    let mut used: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
    for application in &sources.applications {
        for Traffic {
            direction, topic, ..
        } in successful_rows(application)
        {
            let principal = application.principal.as_deref();
            for principal in principal.into_iter().chain([ALL_PRINCIPALS]) {
                used.entry((principal, direction))
                    .or_default()
                    .insert(topic);
            }
        }
    }
    used
}

/// Returns whether the resource pattern of an ACL matches a topic.
fn covers(acl: &Acl, topic: &str) -> bool {
    let name = acl.resource_name.as_str();
    if acl.pattern_type == PREFIXED {
        topic.starts_with(name)
    } else {
        name == topic || name == "*"
    }
}

/// Returns whether the resource pattern of an ACL matches one of the topics.
fn covers_any(acl: &Acl, topics: &BTreeSet<&str>) -> bool {
    let name = acl.resource_name.as_str();
    if acl.pattern_type == PREFIXED {
        // The set is sorted, so the names with a prefix directly follow that prefix. Only the first
        // name at or after the prefix needs a check.
        let mut following = topics.range::<str, _>((Bound::Included(name), Bound::Unbounded));
        return following
            .next()
            .is_some_and(|topic| topic.starts_with(name));
    }

    topics.contains(name) || (name == "*" && !topics.is_empty())
}
