//! Quick search for names (Ctrl-K).

use std::collections::BTreeMap;
use std::time::Duration;

use ottla_api::authorizer::{Operation, Resource};
use ottla_api::configs::effective;
use ottla_client::count;
use ottla_client_operations::access::acl_text::user_name;
use ottla_client_operations::groups::{ListedGroup, list_responding};
use ottla_config::describe;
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
    vec![Route::get(
        "search",
        "Find topics, groups, clients and settings by name",
        access,
        search,
    )]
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
    let found = connectors
        .chain(clients)
        .filter(|found| found.name.to_lowercase().contains(&text))
        .collect();
    let items = call
        .blocking(move |call| find(call, &text, groups, found))
        .await?;
    Ok(Matches { items, omissions })
}

/// Adds to `matches`, and returns the best ones. `text` is in lower case.
fn find(call: &Call, text: &str, groups: Vec<ListedGroup>, mut matches: Vec<Match>) -> Vec<Match> {
    let image = call.ctx.image();
    let position = |name: &str| name.to_lowercase().find(text);
    for topic in image.topics.iter() {
        if position(&topic.name).is_some()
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
        if position(&group.group).is_some()
            && call.allows(Operation::Describe, Resource::Group, &group.group)
        {
            matches.push(Match {
                kind: Kind::Group,
                name: group.group,
                detail: format!("{} group", group.r#type),
            });
        }
    }
    matches.extend(users(call, text));
    let effective = effective(&call.ctx, &image);
    for (kind, settings) in [
        (
            Kind::TopicSetting,
            describe::topic(&effective, &BTreeMap::new()),
        ),
        (Kind::BrokerSetting, describe::broker(&effective)),
    ] {
        let found = settings
            .into_iter()
            .filter(|setting| position(&setting.name).is_some());
        // A key without documentation comes from the configuration of this broker, which the user
        // may not be allowed to see.
        matches.extend(found.filter_map(|setting| {
            Some(Match {
                kind,
                detail: setting.doc?.to_owned(),
                name: setting.name,
            })
        }));
    }
    // Names that start with the text come first, and an exact match is the shortest of them.
    matches.sort_by_cached_key(|found| {
        (
            position(&found.name) != Some(0),
            found.kind,
            found.name.len(),
        )
    });
    matches.truncate(MATCHES_MAX);
    matches
}

fn users(call: &Call, text: &str) -> Vec<Match> {
    if !call.allows_on_cluster(Operation::Describe) {
        return Vec::new();
    }
    let users = access::users(&call.ctx.image())
        .into_iter()
        .map(|user| Match {
            kind: Kind::User,
            name: user_name(&user.principal).to_owned(),
            detail: format!("User with {}", count(user.acls, "ACL")),
        });
    users
        .filter(|user| user.name.to_lowercase().contains(text))
        .collect()
}
