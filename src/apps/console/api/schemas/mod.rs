//! Subjects of the schema registry, with their versions.
//!
//! A registry has no ACLs. Viewing a subject needs DescribeConfigs on the cluster, or Read or Write
//! on the topic after which the subject is named. The subjects of a topic that the user may not
//! describe are hidden.

mod changes;

use futures::{StreamExt, stream};
use ottla_api::authorizer::{Operation, Resource};
use ottla_client_serdes::{Compatibility, Registry, RegistryError, SubjectVersion};
use serde::{Deserialize, Serialize};

use super::paging::{Page, Paging, SortKey};
use crate::error::{Code, Error};
use crate::router::{Access, Call, Route};

/// Maximum number of concurrent requests to the registry for one page.
const REQUESTS_MAX: usize = 8;
const WRONG_URL: &str = "There is no list of subjects at ottla.console.schema.registry.url. The \
                         URL must be that of Confluent's API; for Apicurio, it ends with \
                         /apis/ccompat/v7 or /apis/ccompat/v6.";

pub fn routes() -> Vec<Route> {
    let reads = [
        Route::get(
            "subjects",
            "List the subjects of the schema registry",
            read_access(),
            list,
        ),
        Route::get(
            "subject",
            "Show a version of a subject",
            read_access(),
            describe,
        ),
    ];
    let changes = [
        Route::change::<changes::Register>(),
        Route::change::<changes::Delete>(),
        Route::change::<changes::SetCompatibility>(),
    ];

    reads
        .into_iter()
        .chain(changes.into_iter().flatten())
        .collect()
}

fn read_access<I: 'static>() -> Access<I> {
    Access::filtered_by(Operation::DescribeConfigs, Resource::Cluster)
        .and(Access::filtered_by(Operation::Describe, Resource::Topic))
}

/// Returns the topic after which a subject is named. `TOPIC-key` and `TOPIC-value` count even if
/// the topic does not exist; `TOPIC-RECORD` and `TOPIC` only if it does.
fn topic_of<'a>(call: &Call, subject: &'a str) -> Option<&'a str> {
    let name = without_context(subject);
    let split = name.rsplit_once('-');
    if let Some((topic, "key" | "value")) = split {
        return Some(topic);
    }

    let image = call.ctx.image();
    let exists = |topic: &str| image.topics.by_name(topic).is_some();
    if exists(name) {
        return Some(name);
    }

    let (topic, _record_name) = split?;
    exists(topic).then_some(topic)
}

/// Removes the context from the name of a subject, as in `:.staging:orders-value`.
fn without_context(subject: &str) -> &str {
    let qualified = subject
        .strip_prefix(":.")
        .and_then(|rest| rest.split_once(':'));
    match qualified {
        Some((_context, name)) => name,
        None => subject,
    }
}

/// Returns whether the user may see a subject, by the rules in the module documentation.
fn is_visible(call: &Call, subject: &str) -> bool {
    let may_describe_configs = call.allows_on_cluster(Operation::DescribeConfigs);
    let Some(topic) = topic_of(call, subject) else {
        return may_describe_configs;
    };

    let allows = |operation| call.allows(operation, Resource::Topic, topic);
    allows(Operation::Describe)
        && (may_describe_configs || allows(Operation::Read) || allows(Operation::Write))
}

/// The error is the same for a hidden and a missing subject, so that it does not reveal whether a
/// topic exists.
fn not_found(subject: &str) -> Error {
    let why = format!(
        "Subject {subject} does not exist, or you may not see it. That needs Read or Write on its \
         topic, or DescribeConfigs on the cluster and Describe on its topic."
    );
    Error::new(Code::NotFound, why)
}

fn check_visible(call: &Call, subject: &str) -> Result<(), Error> {
    if is_visible(call, subject) {
        Ok(())
    } else {
        Err(not_found(subject))
    }
}

/// Returns the version numbers of a subject that exists and that the user may see.
async fn visible_versions(
    call: &Call,
    registry: &Registry,
    subject: &str,
) -> Result<Vec<i32>, Error> {
    check_visible(call, subject)?;

    // A registry can resolve the name to another subject, through an alias or a wildcard as in
    // `:*:orders-value`.
    match registry.version(subject, None).await {
        Ok(latest) if is_visible(call, &latest.subject) => Ok(registry.versions(subject).await?),
        Ok(_) | Err(RegistryError::NotFound(_)) => Err(not_found(subject)),
        Err(error) => Err(error.into()),
    }
}

/// Returns the topic of a visible subject, if the topic exists.
fn existing_topic(call: &Call, subject: &str) -> Option<String> {
    let topic = topic_of(call, subject)?;
    let exists = call.ctx.image().topics.by_name(topic).is_some();
    exists.then(|| topic.to_owned())
}

/// Returns why the user cannot change subjects.
fn change_denied(call: &Call) -> Option<String> {
    let mut needed = [Operation::Alter, Operation::DescribeConfigs].into_iter();
    let lacking = needed.find(|operation| !call.allows_on_cluster(*operation))?;
    Some(format!(
        "You lack the permission {lacking:?} on the cluster."
    ))
}

#[derive(Clone, Copy, Default, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
enum Column {
    #[default]
    Name,
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
struct ListQuery {
    topic: Option<String>,
    #[serde(flatten)]
    paging: Paging<Column>,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "SubjectList"))]
struct List {
    #[serde(flatten)]
    page: Page<Row>,
    /// `None` without DescribeConfigs on the cluster, or if it is unknown.
    default_compatibility: Option<String>,
    change_denied: Option<String>,
}

/// A subject with its latest version.
#[derive(Default, Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "SubjectRow"))]
struct Row {
    name: String,
    topic: Option<String>,
    #[serde(rename = "type")]
    kind: Option<String>,
    version: Option<i32>,
    id: Option<u32>,
}

async fn list(call: Call, query: ListQuery) -> Result<List, Error> {
    let registry = call.state.registry.clone()?;
    let subjects = match registry.subjects().await {
        // A registry without subjects returns an empty list, so a 404 points to a wrong URL.
        Err(RegistryError::NotFound(_)) => return Err(Error::new(Code::Unavailable, WRONG_URL)),
        subjects => subjects?,
    };

    let mut page = call
        .blocking(move |call| select_page(call, subjects, &query))
        .await?;

    // Each version takes a request, so only the rows of this page get theirs.
    let lookups: Vec<_> = page
        .items
        .iter_mut()
        .map(|row| add_latest(&registry, row))
        .collect();
    let results: Vec<_> = stream::iter(lookups).buffered(REQUESTS_MAX).collect().await;
    if let Some(error) = results.into_iter().find_map(Result::err) {
        page.omissions
            .push(call.omission("versions", None, None, error.into()));
    }

    let mut default_compatibility = None;
    if call.allows_on_cluster(Operation::DescribeConfigs) {
        match registry.default_compatibility().await {
            Ok(level) => default_compatibility = level,
            Err(error) => {
                let omission = call.omission("default compatibility", None, None, error.into());
                page.omissions.push(omission);
            }
        }
    }

    Ok(List {
        page,
        default_compatibility,
        change_denied: change_denied(&call),
    })
}

/// Returns the requested page of the visible subjects, without their versions.
fn select_page(call: &Call, subjects: Vec<String>, query: &ListQuery) -> Page<Row> {
    let is_selected = |name: &String| {
        let is_of_topic = |topic: &str| topic_of(call, name) == Some(topic);
        query.paging.matches(name)
            && query.topic.as_deref().is_none_or(is_of_topic)
            && is_visible(call, name)
    };

    let rows = subjects
        .into_iter()
        .filter(is_selected)
        .map(|name| Row {
            topic: existing_topic(call, &name),
            name,
            ..Row::default()
        })
        .collect();
    query
        .paging
        .page(rows, |row: &Row| Some(SortKey::Text(row.name.clone())))
}

async fn add_latest(registry: &Registry, row: &mut Row) -> Result<(), RegistryError> {
    let latest = registry.version(&row.name, None).await?;
    row.kind = Some(latest.schema.kind);
    row.version = Some(latest.version);
    row.id = Some(latest.id);
    Ok(())
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
struct SubjectQuery {
    subject: String,
    /// The latest version by default.
    version: Option<i32>,
}

#[derive(Serialize)]
#[cfg_attr(
    test,
    derive(schemars::JsonSchema),
    schemars(rename = "SubjectDetails")
)]
struct Description {
    #[serde(flatten)]
    selected: Version,
    topic: Option<String>,
    versions: Vec<i32>,
    compatibility: Compatibility,
    change_denied: Option<String>,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
struct Version {
    version: i32,
    id: u32,
    #[serde(rename = "type")]
    kind: String,
    schema: String,
    references: Vec<ReferenceView>,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
struct ReferenceView {
    name: String,
    /// `None` if the user may not see the subject.
    subject: Option<String>,
    version: i32,
}

impl Version {
    fn of(call: &Call, stored: SubjectVersion) -> Self {
        let references = stored
            .schema
            .references
            .into_iter()
            .map(|reference| ReferenceView {
                name: reference.name,
                subject: Some(reference.subject).filter(|subject| is_visible(call, subject)),
                version: reference.version,
            });

        Self {
            version: stored.version,
            id: stored.id,
            kind: stored.schema.kind,
            schema: stored.schema.text,
            references: references.collect(),
        }
    }
}

async fn describe(call: Call, query: SubjectQuery) -> Result<Description, Error> {
    let registry = call.state.registry.clone()?;
    let subject = query.subject.as_str();

    let versions = visible_versions(&call, &registry, subject).await?;
    let (selected, compatibility) = tokio::try_join!(
        registry.version(subject, query.version),
        registry.compatibility(subject)
    )?;

    Ok(Description {
        selected: Version::of(&call, selected),
        topic: existing_topic(&call, subject),
        versions,
        compatibility,
        change_denied: change_denied(&call),
    })
}
