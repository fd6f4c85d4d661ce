//! The applications that use the cluster, and the requests that it refuses. The brokers count both
//! (see `docs/decisions`, number 23).
//!
//! An *application* is all connections with the same principal and client id, apart from a trailing
//! number or UUID that distinguishes its *instances*. *Client data* is what an Ottla broker records
//! about the requests of its clients. Apache Kafka brokers have none. A *refusal* is a connection
//! or request that a broker has rejected, for example because of an ACL. A *hint* points out a
//! likely problem of an application. An *omission* tells the user which part of a response is
//! missing and why, so that one failure does not fail the whole request.

mod producers;
mod refusals;
mod telemetry;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ottla_api::authorizer::Operation::{Describe, DescribeConfigs};
use ottla_api::authorizer::Resource;
use ottla_client::Client;
use ottla_client_operations::clients::{
    Application, ApplicationWithHints, ClusterActivity, Hint, Query,
};
use ottla_security::acls::CLUSTER;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use self::refusals::RefusalRow;
pub use self::refusals::is_allowed_now;
pub use self::telemetry::remove_expired_subscriptions;
use super::paging::{Page, Paging, SortKey};
use crate::error::{Code, Error};
use crate::router::{Access, Call, Omission, Route};

/// Maximum number of topics that a row of the list names.
const NAMED_TOPICS_MAX: usize = 3;
/// Maximum number of refusals on the page of an application or a topic.
const REFUSALS_MAX: usize = 20;
/// An error or a refusal counts as a current problem for this long.
const RECENT_MS: i64 = 600_000;
/// Time for which the quick search waits for the client data.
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

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
struct ListQuery {
    principal: Option<String>,
    client_id: Option<String>,
    #[serde(flatten)]
    paging: Paging<Column>,
}

impl ListQuery {
    fn selects(&self, application: &Application) -> bool {
        if self.principal.is_some() && application.principal != self.principal {
            return false;
        }
        self.client_id
            .as_ref()
            .is_none_or(|id| has_client_id(application, id))
    }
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
    let activity_query = Query {
        applications: true,
        rebalances: true,
        refusals: true,
        ..Query::default()
    };
    let (activity, omissions) = call
        .activity(&call.client().await?, &activity_query)
        .await?;

    let page = call
        .blocking(move |call| page_of_applications(call, activity, &query))
        .await?;
    Ok(Page { omissions, ..page })
}

fn page_of_applications(call: &Call, activity: ClusterActivity, query: &ListQuery) -> Page<Row> {
    let paging = &query.paging;
    let since_ms = call.ctx.now_ms() - RECENT_MS;
    let denied = refusals::denied_applications(call, activity.refusals, since_ms);

    let mut rows = Vec::new();
    for entry in activity.applications {
        let application = &entry.application;
        if !query.selects(application) {
            continue;
        }

        let key = (application.principal.clone(), application.client_id.clone());
        let row = Row::new(entry, denied.contains(&key), paging);
        if row.matches(paging) {
            rows.push(row);
        }
    }

    paging.page(rows, |row| row.sort_key(paging.column(), since_ms))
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
    let activity_query = Query {
        applications: true,
        refusals: true,
        rebalances: true,
        ..Query::default()
    };
    let (activity, omissions) = call
        .activity(&call.client().await?, &activity_query)
        .await?;

    let entry = activity.applications.into_iter().find(|entry| {
        entry.application.principal.as_ref() == Some(&named.principal)
            && has_client_id(&entry.application, &named.client_id)
    });
    let Some(entry) = entry else {
        let scope = if omissions.is_empty() {
            "broker"
        } else {
            "broker with client data"
        };
        let why =
            format!("No {scope} has seen this client since its start or during the last 24 hours.");
        return Err(Error::new(Code::NotFound, why));
    };

    let application = &entry.application;
    let refusals = activity
        .refusals
        .into_iter()
        .filter(|merged| {
            let client = &merged.refusal.client;
            client.principal == application.principal && client.client_id == application.client_id
        })
        .take(REFUSALS_MAX)
        .map(|merged| RefusalRow::new(&call, merged))
        .collect();

    let client_id = application.client_id.as_deref().unwrap_or_default();
    let collection = telemetry::Collection::of(&call, client_id);

    Ok(Details {
        produce_latency_ms: application.produce_latency_ms(),
        application: entry,
        refusals,
        collection,
        omissions,
    })
}

/// Returns the principal and the client id of each application, for the quick search. It is empty
/// without Describe on the cluster.
pub async fn client_names(call: &Call, client: &Client) -> (Vec<(String, String)>, Vec<Omission>) {
    let activity_query = Query {
        applications: true,
        ..Query::default()
    };
    let Ok(result) = timeout(SEARCH_WAIT_MAX, call.activity(client, &activity_query)).await else {
        let why = "Clients are missing, because a broker does not respond.";
        let omission = call.omission(
            "client data",
            None,
            None,
            Error::new(Code::Unavailable, why),
        );
        return (Vec::new(), vec![omission]);
    };
    // After an error, the search works without clients. The usual cause is that the user lacks
    // Describe on the cluster, which is not worth an omission.
    let Ok((activity, mut omissions)) = result else {
        return (Vec::new(), Vec::new());
    };

    // Do not report brokers of Apache Kafka, which never have client data. That omission would
    // appear in every search.
    omissions.retain(|omission| omission.code != Code::Unsupported);

    let names = activity
        .applications
        .into_iter()
        .map(|entry| entry.application)
        .filter_map(|application| Some((application.principal?, application.client_id?)))
        .collect();
    (names, omissions)
}

/// Returns whether `id` is the client id of the application or of one of its instances.
fn has_client_id(application: &Application, id: &str) -> bool {
    application.client_id.as_deref() == Some(id)
        || application
            .instances
            .iter()
            .any(|instance| instance.client_id == id)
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
            .filter_map(|instance| instance.software.as_ref())
            .map(|(name, version)| format!("{name} {version}"))
            .collect();

        Self {
            principal: application.principal.clone(),
            client_id: application.client_id.clone(),
            software,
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
    /// Sums the rates, each of which is a topic with its bytes per second.
    fn new<'a>(
        rates: impl Iterator<Item = (&'a Option<String>, f64)>,
        paging: &Paging<Column>,
    ) -> Self {
        let mut bytes_per_second = 0.0;
        let mut topics: Vec<&String> = Vec::new();
        for (topic, rate) in rates {
            bytes_per_second += rate;
            topics.extend(topic.as_ref());
        }

        // `Row::matches` sees only the topics that are kept. Those that match the filter must
        // therefore come first, which they do because `false` sorts before `true`.
        topics.sort_by_cached_key(|topic| !paging.matches(topic));

        Self {
            bytes_per_second,
            topic_count: topics.len(),
            topics: topics.into_iter().take(NAMED_TOPICS_MAX).cloned().collect(),
        }
    }
}

/// The totals of the failed writes and reads of an application.
#[derive(Default)]
struct Failures {
    errors: u64,
    retries: u64,
    last_error_ms: Option<i64>,
}

impl Failures {
    /// Adds the failures on one topic. The maps have a count for each error name.
    fn add(
        &mut self,
        errors: &BTreeMap<String, u64>,
        retries: &BTreeMap<String, u64>,
        last_error_ms: Option<i64>,
    ) {
        for count in errors.values() {
            self.errors = self.errors.saturating_add(*count);
        }
        for count in retries.values() {
            self.retries = self.retries.saturating_add(*count);
        }
        self.last_error_ms = self.last_error_ms.max(last_error_ms);
    }
}

impl Row {
    fn new(entry: ApplicationWithHints, is_refused: bool, paging: &Paging<Column>) -> Self {
        let ApplicationWithHints { application, hints } = entry;

        let mut failures = Failures::default();
        for row in &application.writes {
            failures.add(&row.errors, &row.retries, row.last_error_ms);
        }
        for row in &application.reads {
            failures.add(&row.errors, &row.retries, row.last_error_ms);
        }

        let writes = application
            .writes
            .iter()
            .map(|row| (&row.topic, row.bytes_per_second));
        let reads = application
            .reads
            .iter()
            .map(|row| (&row.topic, row.bytes_per_second));

        Self {
            identity: Identity::of(&application),
            open_connections: application.open_connections,
            writes: Traffic::new(writes, paging),
            reads: Traffic::new(reads, paging),
            errors: failures.errors,
            last_error_ms: failures.last_error_ms,
            retries: failures.retries,
            is_refused,
            throttle_ms: application.throttle_ms,
            hints,
            last_seen_ms: application.last_seen_ms,
        }
    }

    /// Returns whether one of the names in this row contains the filter.
    fn matches(&self, paging: &Paging<Column>) -> bool {
        let identity = &self.identity;
        let mut names = identity
            .client_id
            .iter()
            .chain(&identity.principal)
            .chain(&identity.software)
            .chain(&self.writes.topics)
            .chain(&self.reads.topics);

        // A row without any name is listed only if there is no filter.
        let is_unfiltered = paging.matches("");
        is_unfiltered || names.any(|name| paging.matches(name))
    }

    fn sort_key(&self, column: Column, since_ms: i64) -> Option<SortKey> {
        Some(match column {
            Column::Name => SortKey::Text(self.identity.client_id.as_ref()?.to_lowercase()),
            Column::Writes => SortKey::Long(self.writes.bytes_per_second.ceil() as i64),
            Column::Reads => SortKey::Long(self.reads.bytes_per_second.ceil() as i64),
            Column::Problems => SortKey::Count(self.urgency(since_ms) as usize),
            Column::LastSeen => SortKey::Long(self.last_seen_ms),
        })
    }

    /// Returns the most urgent problem. An error counts as recent from `since_ms` on.
    fn urgency(&self, since_ms: i64) -> Urgency {
        if self.is_refused {
            Urgency::Refused
        } else if self.last_error_ms >= Some(since_ms) {
            Urgency::RecentError
        } else if self.throttle_ms > 0 || !self.hints.is_empty() {
            Urgency::Warning
        } else if self.errors > 0 {
            Urgency::OldError
        } else {
            Urgency::NoProblem
        }
    }
}

/// The problems of an application, from the least to the most urgent.
enum Urgency {
    NoProblem,
    OldError,
    Warning,
    RecentError,
    Refused,
}
