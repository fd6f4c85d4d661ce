//! The applications that use the cluster, and the requests that it refuses. The brokers count both
//! (decision 23).

mod producers;
mod refusals;
mod telemetry;

use std::collections::BTreeSet;
use std::time::Duration;

use ottla_api::authorizer::Operation::{Describe, DescribeConfigs};
use ottla_api::authorizer::Resource;
use ottla_client::Client;
use ottla_client_operations::clients::{Application, ApplicationWithHints, Hint, Query};
use ottla_security::acls::CLUSTER;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use self::refusals::RefusalRow;
pub use self::telemetry::remove_expired_subscriptions;
use super::paging::{Page, Paging, SortKey};
use crate::error::{Code, Error};
use crate::router::{Access, Call, Omission, Route};

/// Maximum number of topics that a row of the list names, and of refusals beside an application or
/// a topic.
const NAMED_TOPICS_MAX: usize = 3;
const REFUSALS_MAX: usize = 20;
/// An error or a refusal is a problem for this long.
const RECENT_MS: i64 = 600_000;
const SEARCH_WAIT_MAX: Duration = Duration::from_secs(1);

pub fn routes() -> Vec<Route> {
    let with_subscription = access().and(Access::filtered_by(DescribeConfigs, Resource::Cluster));
    let mut routes = vec![
        Route::get("clients", "List applications", access(), list),
        Route::get("client", "Describe an application", with_subscription, get),
        refusals::route(),
        producers::route(),
    ];
    routes.extend(Route::change::<telemetry::Collect>());
    routes.extend(Route::change::<telemetry::Stop>());
    routes
}

/// Returns the checks of a route that consists of client data.
fn access<I: 'static>() -> Access<I> {
    Access::requires(Describe, Resource::Cluster, |_| CLUSTER)
        .and(Access::filtered_by(Describe, Resource::Topic))
        .and(Access::filtered_by(Describe, Resource::Group))
}

/// Returns whether `id` is the client id of the application or of one of its instances.
fn has_client_id(application: &Application, id: &str) -> bool {
    let mut instances = application.instances.iter();
    application.client_id.as_deref() == Some(id)
        || instances.any(|instance| instance.client_id == id)
}

/// The fields that identify an application in a table.
#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
struct Identity {
    principal: Option<String>,
    client_id: Option<String>,
    /// Names and versions of the client libraries.
    software: BTreeSet<String>,
    instances: usize,
}

impl Identity {
    fn of(application: &Application) -> Self {
        let software = application
            .instances
            .iter()
            .filter_map(|instance| instance.software.as_ref());
        Self {
            principal: application.principal.clone(),
            client_id: application.client_id.clone(),
            software: software
                .map(|(name, version)| format!("{name} {version}"))
                .collect(),
            instances: application.instances.len(),
        }
    }
}

#[derive(Serialize)]
#[cfg_attr(
    test,
    derive(schemars::JsonSchema),
    schemars(rename = "ApplicationRow")
)]
struct Row {
    #[serde(flatten)]
    identity: Identity,
    open_connections: u64,
    writes: Traffic,
    reads: Traffic,
    /// Failed batches and fetches.
    errors: u64,
    last_error_ms: Option<i64>,
    /// Batches and fetches that the client had to repeat, usually after a leader change.
    retries: u64,
    /// Whether an ACL has refused the application in the last 10 minutes, and still would.
    is_refused: bool,
    throttle_ms: u64,
    hints: Vec<Hint>,
    last_seen_ms: i64,
}

/// The writes or the reads of an application.
#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
struct Traffic {
    bytes_per_second: f64,
    topic_count: usize,
    /// The first topics; those that match the filter come first.
    topics: Vec<String>,
}

impl Traffic {
    fn new<'a>(
        rows: impl Iterator<Item = (&'a Option<String>, f64)> + Clone,
        paging: &Paging<Column>,
    ) -> Self {
        let mut topics: Vec<&String> = rows
            .clone()
            .filter_map(|(topic, _)| topic.as_ref())
            .collect();
        topics.sort_by_cached_key(|topic| !paging.matches(topic));
        Self {
            bytes_per_second: rows.fold(0.0, |sum, (_, rate)| sum + rate),
            topic_count: topics.len(),
            topics: topics.into_iter().take(NAMED_TOPICS_MAX).cloned().collect(),
        }
    }
}

impl Row {
    fn new(one: ApplicationWithHints, is_refused: bool, paging: &Paging<Column>) -> Self {
        let (writes, reads) = (one.application.writes.iter(), one.application.reads.iter());
        let failures = writes
            .clone()
            .map(|row| (&row.errors, &row.retries, row.last_error_ms))
            .chain(
                reads
                    .clone()
                    .map(|row| (&row.errors, &row.retries, row.last_error_ms)),
            );
        Self {
            identity: Identity::of(&one.application),
            open_connections: one.application.open_connections,
            writes: Traffic::new(writes.map(|row| (&row.topic, row.bytes_per_second)), paging),
            reads: Traffic::new(reads.map(|row| (&row.topic, row.bytes_per_second)), paging),
            errors: failures
                .clone()
                .flat_map(|(errors, ..)| errors.values().copied())
                .fold(0, u64::saturating_add),
            retries: failures
                .clone()
                .flat_map(|(_, retries, _)| retries.values().copied())
                .fold(0, u64::saturating_add),
            last_error_ms: failures.filter_map(|(.., time_ms)| time_ms).max(),
            is_refused,
            throttle_ms: one.application.throttle_ms,
            hints: one.hints,
            last_seen_ms: one.application.last_seen_ms,
        }
    }

    fn matches(&self, paging: &Paging<Column>) -> bool {
        let identity = &self.identity;
        let names = identity
            .client_id
            .iter()
            .chain(&identity.principal)
            .chain(&identity.software);
        let mut names = names.chain(&self.writes.topics).chain(&self.reads.topics);
        paging.matches("") || names.any(|name| paging.matches(name))
    }

    fn sort_key(&self, column: Column, since_ms: i64) -> Option<SortKey> {
        Some(match column {
            Column::Name => SortKey::Text(self.identity.client_id.as_ref()?.to_lowercase()),
            Column::Writes => SortKey::Long(self.writes.bytes_per_second.ceil() as i64),
            Column::Reads => SortKey::Long(self.reads.bytes_per_second.ceil() as i64),
            Column::Problems => {
                let has_warning = self.throttle_ms > 0 || !self.hints.is_empty();
                let by_urgency = [
                    true,
                    self.errors > 0,
                    has_warning,
                    self.last_error_ms >= Some(since_ms),
                    self.is_refused,
                ];
                SortKey::Count(by_urgency.iter().rposition(|applies| *applies)?)
            }
            Column::LastSeen => SortKey::Long(self.last_seen_ms),
        })
    }
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
struct ListQuery {
    principal: Option<String>,
    client_id: Option<String>,
    #[serde(flatten)]
    paging: Paging<Column>,
}

#[derive(Clone, Copy, Default, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
enum Column {
    #[default]
    Name,
    Writes,
    Reads,
    Problems,
    LastSeen,
}

async fn list(call: Call, query: ListQuery) -> Result<Page<Row>, Error> {
    let wanted = Query {
        applications: true,
        rebalances: true,
        refusals: true,
        ..Query::default()
    };
    let (activity, omissions) = call.activity(&call.client().await?, &wanted).await?;
    call.blocking(move |call| {
        let since_ms = call.ctx.now_ms() - RECENT_MS;
        let denied = BTreeSet::from_iter(refusals::denied_applications(
            call,
            activity.refusals,
            since_ms,
        ));
        let (applications, paging) = (activity.applications.into_iter(), &query.paging);
        let selected = applications.filter(|ApplicationWithHints { application, .. }| {
            (query.principal.is_none() || application.principal == query.principal)
                && query
                    .client_id
                    .as_ref()
                    .is_none_or(|id| has_client_id(application, id))
        });
        let rows = selected
            .map(|one| {
                let key = (
                    one.application.principal.clone(),
                    one.application.client_id.clone(),
                );
                Row::new(one, denied.contains(&key), paging)
            })
            .filter(|row| row.matches(paging));
        let page = paging.page(rows.collect(), |row: &Row| {
            row.sort_key(paging.column(), since_ms)
        });
        Page { omissions, ..page }
    })
    .await
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
struct Named {
    principal: String,
    client_id: String,
}

#[derive(Serialize)]
#[cfg_attr(
    test,
    derive(schemars::JsonSchema),
    schemars(rename = "ApplicationDetails")
)]
struct Details {
    application: ApplicationWithHints,
    produce_latency_ms: Option<f64>,
    refusals: Vec<RefusalRow>,
    collection: telemetry::Collection,
    omissions: Vec<Omission>,
}

async fn get(call: Call, named: Named) -> Result<Details, Error> {
    let wanted = Query {
        applications: true,
        refusals: true,
        rebalances: true,
        ..Query::default()
    };
    let (activity, omissions) = call.activity(&call.client().await?, &wanted).await?;
    let found = activity.applications.into_iter().find(|one| {
        one.application.principal.as_ref() == Some(&named.principal)
            && has_client_id(&one.application, &named.client_id)
    });
    let Some(found) = found else {
        let scope = if omissions.is_empty() {
            "broker"
        } else {
            "broker with client data"
        };
        let why =
            format!("No {scope} has seen this client since its start or during the last 24 hours.");
        return Err(Error::new(Code::NotFound, why));
    };
    let application = &found.application;
    let own = activity.refusals.into_iter().filter(|one| {
        let client = &one.refusal.client;
        client.principal == application.principal && client.client_id == application.client_id
    });
    Ok(Details {
        produce_latency_ms: application.produce_latency_ms(),
        refusals: own
            .take(REFUSALS_MAX)
            .map(|one| RefusalRow::new(&call, one))
            .collect(),
        collection: telemetry::Collection::of(
            &call,
            application.client_id.as_deref().unwrap_or_default(),
        ),
        application: found,
        omissions,
    })
}

/// Returns the principal and the client id of each application, for the quick search. It is empty
/// without Describe on the cluster.
pub async fn client_names(call: &Call, client: &Client) -> (Vec<(String, String)>, Vec<Omission>) {
    let wanted = Query {
        applications: true,
        ..Query::default()
    };
    match timeout(SEARCH_WAIT_MAX, call.activity(client, &wanted)).await {
        Ok(Ok((activity, mut omissions))) => {
            // Each search would repeat that an Apache Kafka broker has no client data.
            omissions.retain(|omission| omission.code != Code::Unsupported);
            let applications = activity.applications.into_iter().map(|one| one.application);
            (
                applications
                    .filter_map(|one| one.principal.zip(one.client_id))
                    .collect(),
                omissions,
            )
        }
        Ok(Err(_)) => (Vec::new(), Vec::new()),
        Err(_) => {
            let error = Error::new(
                Code::Unavailable,
                "Clients are missing, because a broker does not respond.",
            );
            (
                Vec::new(),
                vec![call.omission("client data", None, None, error)],
            )
        }
    }
}
