//! Quick search for names (Ctrl-K).

use std::collections::BTreeMap;

use axum::http::Method;
use ottla_api::authorizer::{Operation, Resource};
use ottla_api::configs::effective;
use ottla_client::count;
use ottla_config::describe;
use serde::{Deserialize, Serialize};

use super::connect::visible_connectors;
use crate::error::Error;
use crate::router::{Access, Call, Gap, Route};

const MATCHES_MAX: usize = 20;

pub fn routes() -> Vec<Route> {
    let access = Access::filtered_by(Operation::Describe, Resource::Topic);
    vec![Route::json(
        Method::GET,
        "search",
        "Find topics and settings by name",
        access,
        search,
    )]
}

#[derive(Deserialize)]
struct SearchQuery {
    #[serde(default)]
    q: String,
}

#[derive(Serialize)]
struct Matches {
    items: Vec<Match>,
    gaps: Vec<Gap>,
}

#[derive(Serialize)]
struct Match {
    kind: Kind,
    name: String,
    detail: String,
}

/// Among equally good matches, the earlier kind comes first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
enum Kind {
    Topic,
    /// Its `detail` is the name of the Connect cluster.
    Connector,
    TopicSetting,
}

async fn search(call: Call, query: SearchQuery) -> Result<Matches, Error> {
    let text = query.q.trim().to_lowercase();
    let (connectors, gaps) = visible_connectors(&call).await?;
    let connectors = connectors.into_iter().map(|connector| Match {
        kind: Kind::Connector,
        name: connector.name,
        detail: connector.cluster,
    });
    let found = connectors
        .filter(|found| found.name.to_lowercase().contains(&text))
        .collect();
    let items = call.blocking(move |call| find(call, &text, found)).await?;
    Ok(Matches { items, gaps })
}

/// Adds to `matches`, and returns the best ones. `text` is in lower case.
fn find(call: &Call, text: &str, mut matches: Vec<Match>) -> Vec<Match> {
    let image = call.ctx.image();
    let position = |name: &str| name.to_lowercase().find(text);
    for topic in image.topics.iter() {
        if position(&topic.name).is_some() && call.allows(Operation::Describe, Resource::Topic, &topic.name) {
            matches.push(Match {
                kind: Kind::Topic,
                name: topic.name.to_string(),
                detail: count(topic.partitions.len(), "partition"),
            });
        }
    }
    let settings = describe::topic(&effective(&call.ctx, &image), &BTreeMap::new());
    let settings = settings
        .into_iter()
        .filter(|setting| position(&setting.name).is_some());
    matches.extend(settings.map(|setting| Match {
        kind: Kind::TopicSetting,
        detail: setting.doc.unwrap_or_default().to_owned(),
        name: setting.name,
    }));
    // Names that start with the text come first, and an exact match is the shortest of them.
    matches.sort_by_cached_key(|found| (position(&found.name) != Some(0), found.kind, found.name.len()));
    matches.truncate(MATCHES_MAX);
    matches
}
