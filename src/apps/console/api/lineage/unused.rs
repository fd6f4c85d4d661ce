//! Topics without readers or writers, and ACLs for reading or writing that no client uses.
//!
//! A topic with a leader that has no client data may be in use. It is not listed, and neither are
//! the ACLs that apply to it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::ops::Bound;

use ottla_api::Ctx;
use ottla_api::authorizer::{Operation, Resource};
use ottla_base::ids::is_internal_topic;
use ottla_client_operations::lineage::{Direction, successful_rows};
use ottla_metadata::image::Acl;
use serde::{Deserialize, Serialize};

use super::sources::Sources;
use crate::api::paging::{Page, Paging, SortKey};
use crate::error::Error;
use crate::router::Call;

/// Kafka's codes of the permission type and the pattern type.
const ALLOW: i8 = 3;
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

pub async fn topics(call: Call, query: TopicsQuery) -> Result<Unused<TopicRow>, Error> {
    let sources = Sources::read(&call).await?;
    call.blocking(move |call| {
        let mut rows = Vec::new();
        for topic in call.ctx.image().topics.iter() {
            let users = |direction| sources.lineage.users(&topic.name, direction);
            let (writers, readers) = (
                users(Direction::Writes).count(),
                users(Direction::Reads).count(),
            );
            let count = if query.without == Role::Readers {
                readers
            } else {
                writers
            };
            let is_listed = !is_internal_topic(&topic.name) && query.paging.matches(&topic.name);
            if count == 0 && is_listed && sources.observes(call, topic) {
                let flows = users(Direction::Writes).chain(users(Direction::Reads));
                rows.push(TopicRow {
                    name: topic.name.to_string(),
                    partitions: topic.partitions.len(),
                    writers,
                    readers,
                    last_seen_ms: flows.filter_map(|(_, flow)| flow.last_seen_ms).max(),
                });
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

pub async fn acls(call: Call, paging: Paging<Column>) -> Result<Unused<AclRow>, Error> {
    let sources = Sources::read(&call).await?;
    call.blocking(move |call| {
        let (image, used) = (call.ctx.image(), used_topics(&sources));
        let unobserved = image
            .topics
            .iter()
            .filter(|topic| !sources.observes(call, topic));
        let unobserved: BTreeSet<&str> = unobserved.map(|topic| &*topic.name).collect();
        let mut rows = Vec::new();
        for acl in image.acls.values() {
            let Some(direction) = permitted_direction(acl) else {
                continue;
            };
            let is_used = used
                .get(&(acl.principal.as_str(), direction))
                .is_some_and(|topics| covers_any(acl, topics));
            let is_listed = (paging.matches(&acl.principal) || paging.matches(&acl.resource_name))
                && call.allows(Operation::Describe, Resource::Topic, &acl.resource_name);
            if is_listed && !is_used && !covers_any(acl, &unobserved) {
                rows.push(AclRow {
                    principal: acl.principal.clone(),
                    operation: if direction == Direction::Reads {
                        "read"
                    } else {
                        "write"
                    },
                    topic: acl.resource_name.clone(),
                    is_prefix: acl.pattern_type == PREFIXED,
                    host: acl.host.clone(),
                });
            }
        }
        let page = paging.page(rows, |row| {
            Some(SortKey::Text(format!(
                "{} {} {}",
                row.principal, row.topic, row.operation
            )))
        });
        Unused::new(page, sources)
    })
    .await
}

/// Adds a flow for each principal that may read or write the topic but does not.
pub fn add_permissions(call: &Call, sources: &mut Sources, topic: &str) {
    let image = call.ctx.image();
    if !image
        .topics
        .by_name(topic)
        .is_some_and(|topic| sources.observes(call, topic))
    {
        return;
    }
    let (used, only) = (used_topics(sources), BTreeSet::from([topic]));
    let mut unused = Vec::new();
    for acl in image.acls.values().filter(|acl| covers_any(acl, &only)) {
        let Some(direction) = permitted_direction(acl) else {
            continue;
        };
        let is_used = used
            .get(&(acl.principal.as_str(), direction))
            .is_some_and(|topics| topics.contains(topic));
        // Another ACL can deny the operation.
        let host: IpAddr = acl.host.parse().unwrap_or(Ipv4Addr::UNSPECIFIED.into());
        let holder = Ctx::inside(&call.ctx.node, &acl.principal, (host, 0).into());
        let operation = if direction == Direction::Reads {
            Operation::Read
        } else {
            Operation::Write
        };
        if !is_used && holder.allows(operation, Resource::Topic, topic) {
            unused.push((&acl.principal, direction));
        }
    }
    for (principal, direction) in unused {
        sources
            .lineage
            .add_unused_permission(principal, direction, topic);
    }
}

/// Returns `None` for other ACLs, including those for all operations, which an administrator may
/// need without reading.
fn permitted_direction(acl: &Acl) -> Option<Direction> {
    if acl.resource_type != Resource::Topic as i8 || acl.permission_type != ALLOW {
        return None;
    }
    let directions = [
        (Operation::Read, Direction::Reads),
        (Operation::Write, Direction::Writes),
    ];
    directions
        .into_iter()
        .find_map(|(operation, direction)| (acl.operation == operation as i8).then_some(direction))
}

/// Returns the topics that each principal writes and reads. The wildcard principal has those of all
/// principals.
fn used_topics(sources: &Sources) -> BTreeMap<(&str, Direction), BTreeSet<&str>> {
    let mut used: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
    for application in &sources.applications {
        for (direction, topic, ..) in successful_rows(application) {
            for principal in application
                .principal
                .as_deref()
                .into_iter()
                .chain([ALL_PRINCIPALS])
            {
                used.entry((principal, direction))
                    .or_default()
                    .insert(topic);
            }
        }
    }
    used
}

fn covers_any(acl: &Acl, topics: &BTreeSet<&str>) -> bool {
    let name = acl.resource_name.as_str();
    if acl.pattern_type == PREFIXED {
        let mut following = topics.range::<str, _>((Bound::Included(name), Bound::Unbounded));
        return following
            .next()
            .is_some_and(|topic| topic.starts_with(name));
    }
    topics.contains(name) || (name == "*" && !topics.is_empty())
}
