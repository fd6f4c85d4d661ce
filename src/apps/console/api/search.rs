//! Quick search for names (Ctrl-K).
//!
//! It covers the topics, groups, connectors, users, clients and settings that the user may see. An
//! *omission* tells the user which part of a response is missing and why, so that one failure does
//! not fail the whole request.

use std::collections::BTreeMap;
use std::time::Duration;

use ottla_api::authorizer::{Operation, Resource};
use ottla_api::configs::effective;
use ottla_client::count;
use ottla_client_operations::access::acl_text::user_name;
use ottla_client_operations::groups::{ListedGroup, list_responding};
use ottla_config::describe;
use ottla_metadata::Image;
use serde::{Deserialize, Serialize};

use super::access;
use super::clients::client_names;
use super::connect::visible_connectors;
use super::groups::listing_omissions;
use crate::error::Error;
use crate::router::{Access, Call, Omission, Route};

const MATCHES_MAX: usize = 20;
/// The search runs for each keystroke, so it omits the groups of a slower broker.
const GROUPS_WAIT_MAX: Duration = Duration::from_secs(1);

pub fn routes() -> Vec<Route> {
    let access = Access::filtered_by(Operation::Describe, Resource::Topic)
        .and(Access::filtered_by(Operation::Describe, Resource::Group))
        .and(Access::filtered_by(Operation::Describe, Resource::Cluster));
    let summary = "Find topics, groups, clients and settings by name";
    vec![Route::get("search", summary, access, search)]
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
struct SearchQuery {
    #[serde(default)]
    q: String,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
struct Matches {
    items: Vec<Match>,
    omissions: Vec<Omission>,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
struct Match {
    kind: Kind,
    name: String,
    detail: String,
}

/// Among equally good matches, the earlier kind comes first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "MatchKind"))]
#[serde(rename_all = "snake_case")]
enum Kind {
    Topic,
    Group,
    /// Its `detail` is the name of the Connect cluster.
    Connector,
    User,
    /// Its `detail` is the principal.
    Client,
    TopicSetting,
    BrokerSetting,
}

async fn search(call: Call, query: SearchQuery) -> Result<Matches, Error> {
    let text = query.q.trim().to_lowercase();
    let client = call.client().await?;

    let ((clients, client_omissions), connectors, (groups, failed_brokers)) = tokio::join!(
        client_names(&call, &client),
        visible_connectors(&call),
        list_responding(&client, GROUPS_WAIT_MAX)
    );
    let (connectors, mut omissions) = connectors?;

    // The search does not need the topics of connectors.
    omissions.retain(|omission| omission.subject != "topics");
    omissions.extend(listing_omissions(&call, &failed_brokers));
    omissions.extend(client_omissions);

    let clients = clients.into_iter().map(|(principal, client_id)| Match {
        kind: Kind::Client,
        name: client_id,
        detail: principal,
    });
    let connectors = connectors.into_iter().map(|connector| Match {
        kind: Kind::Connector,
        name: connector.name,
        detail: connector.cluster,
    });
    let matches = connectors
        .chain(clients)
        .filter(|candidate| contains(&candidate.name, &text))
        .collect();

    let items = call
        .blocking(move |call| best_matches(call, &text, groups, matches))
        .await?;
    Ok(Matches { items, omissions })
}

/// Returns whether a name contains `text`, ignoring case. Here and below, `text` is in lower case.
fn contains(name: &str, text: &str) -> bool {
    name.to_lowercase().contains(text)
}

/// Adds the matching topics, groups, users and settings to `matches`, and returns the best ones.
fn best_matches(
    call: &Call,
    text: &str,
    groups: Vec<ListedGroup>,
    mut matches: Vec<Match>,
) -> Vec<Match> {
    let image = call.ctx.image();

    for topic in image.topics.iter() {
        if contains(&topic.name, text)
            && call.allows(Operation::Describe, Resource::Topic, &topic.name)
        {
            matches.push(Match {
                kind: Kind::Topic,
                name: topic.name.to_string(),
                detail: count(topic.partitions.len(), "partition"),
            });
        }
    }

    for group in groups {
        if contains(&group.group, text)
            && call.allows(Operation::Describe, Resource::Group, &group.group)
        {
            matches.push(Match {
                kind: Kind::Group,
                name: group.group,
                detail: format!("{} group", group.r#type),
            });
        }
    }

    matches.extend(matching_users(call, text));
    matches.extend(matching_settings(call, &image, text));

    // Names that start with the text come first, and an exact match is the shortest of them.
    matches.sort_by_cached_key(|candidate| {
        let is_prefix = candidate.name.to_lowercase().starts_with(text);
        (!is_prefix, candidate.kind, candidate.name.len())
    });
    matches.truncate(MATCHES_MAX);
    matches
}

fn matching_users(call: &Call, text: &str) -> Vec<Match> {
    if !call.allows_on_cluster(Operation::Describe) {
        return Vec::new();
    }

    access::users(&call.ctx.image())
        .into_iter()
        .map(|user| Match {
            kind: Kind::User,
            name: user_name(&user.principal).to_owned(),
            detail: format!("User with {}", count(user.acls, "ACL")),
        })
        .filter(|user| contains(&user.name, text))
        .collect()
}

fn matching_settings(call: &Call, image: &Image, text: &str) -> Vec<Match> {
    let config = effective(&call.ctx, image);
    let by_kind = [
        (
            Kind::TopicSetting,
            describe::topic(&config, &BTreeMap::new()),
        ),
        (Kind::BrokerSetting, describe::broker(&config)),
    ];

    let mut matches = Vec::new();
    for (kind, settings) in by_kind {
        for setting in settings {
            // A key without documentation comes from the configuration of this broker, which the
            // user may not be allowed to see.
            if contains(&setting.name, text)
                && let Some(doc) = setting.doc
            {
                matches.push(Match {
                    kind,
                    name: setting.name,
                    detail: doc.to_owned(),
                });
            }
        }
    }
    matches
}
