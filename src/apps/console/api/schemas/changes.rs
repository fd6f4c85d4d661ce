//! Changes to subjects: register a version, delete, and set the compatibility level.
//!
//! A subject is *visible* if the user's ACLs on its topic or on the cluster allow seeing it.
//!
//! A `Change` has two steps. `preview` validates the request, describes its effect to the user and
//! returns a plan, which `apply` then executes. If the preview sets `confirm`, the user must first
//! type that text.

use ottla_api::authorizer::{Operation, Resource};
use ottla_client::{count, join};
use ottla_client_serdes::{Reference, Registry, RegistryError, StoredSchema, SubjectChange};
use ottla_security::acls::CLUSTER;
use serde::Deserialize;

use super::{check_visible, existing_topic, visible_versions};
use crate::error::{Code, Error};
use crate::router::{Access, Call, Change, Difference, Preview, curl};

const LEVELS: [&str; 7] = [
    "BACKWARD",
    "BACKWARD_TRANSITIVE",
    "FORWARD",
    "FORWARD_TRANSITIVE",
    "FULL",
    "FULL_TRANSITIVE",
    "NONE",
];

/// The checks of a change, which are the same as for a connector. It needs DescribeConfigs because
/// the command in its preview shows the URL of the registry.
fn alter<I: 'static>() -> Access<I> {
    let on_cluster = |operation| Access::requires(operation, Resource::Cluster, |_| CLUSTER);
    on_cluster(Operation::Alter)
        .and(on_cluster(Operation::DescribeConfigs))
        .and(Access::filtered_by(Operation::Describe, Resource::Topic))
}

/// Returns the equivalent curl command.
fn command(call: &Call, change: &SubjectChange) -> String {
    let Some(service) = &call.state.settings.schema_registry else {
        return String::new();
    };
    curl(
        service,
        &change.method,
        &change.path,
        change.json.as_deref(),
    )
}

async fn send(call: &Call, change: SubjectChange) -> Result<(), Error> {
    let registry = call.state.registry.clone()?;
    Ok(registry.apply(&change).await?)
}

/// Fails if an existing subject already has the schema, or is incompatible with it. Returns the
/// compatibility level that the schema has passed.
async fn check_new_version(
    registry: &Registry,
    subject: &str,
    schema: &StoredSchema,
) -> Result<String, Error> {
    if let Some(version) = registry.find_version(subject, schema).await? {
        let why = format!("Version {version} of {subject} already has this schema.");
        return Err(Error::new(Code::Conflict, why));
    }

    let reasons = registry.incompatibilities(subject, schema).await?;
    let compatibility = registry.compatibility(subject).await?;
    let level = compatibility.level.unwrap_or_else(|| "unknown".to_owned());
    if !reasons.is_empty() {
        let why = format!(
            "The schema violates the compatibility level {level}.\n{}",
            reasons.join("\n")
        );
        return Err(Error::invalid(why));
    }

    Ok(level)
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct Register {
    subject: String,
    #[serde(rename = "type")]
    kind: String,
    schema: String,
    #[serde(default)]
    references: Vec<Reference>,
}

impl Change for Register {
    const NAME: &'static str = "register-schema";
    const SUMMARY: &'static str = "Register a version of a subject";
    type Plan = SubjectChange;

    fn access() -> Access<Self> {
        alter()
    }

    fn resource(&self) -> String {
        format!("subject/{}", self.subject)
    }

    async fn preview(&self, call: &Call) -> Result<(Preview, SubjectChange), Error> {
        let registry = call.state.registry.clone()?;
        let subject = self.subject.as_str();
        check_visible(call, subject)?;
        for reference in &self.references {
            check_visible(call, &reference.subject)?;
        }

        let schema = StoredSchema {
            kind: self.kind.clone(),
            text: self.schema.clone(),
            references: self.references.clone(),
        };
        let change = SubjectChange::register(subject, &schema)?;

        let latest = match registry.version(subject, None).await {
            Ok(latest) => Some(latest),
            Err(RegistryError::NotFound(_)) => None,
            Err(error) => return Err(error.into()),
        };
        let summary = if latest.is_some() {
            let level = check_new_version(&registry, subject, &schema).await?;
            format!("Add a version to {subject}. It passes the compatibility check ({level}).")
        } else {
            format!("Create subject {subject}")
        };

        let outline = |schema: &StoredSchema| {
            format!("{}, {}", schema.kind, count(schema.text.len(), "byte"))
        };
        let preview = Preview {
            summary,
            differences: vec![Difference {
                name: "latest schema".to_owned(),
                old: latest.map(|latest| {
                    format!("{} (version {})", outline(&latest.schema), latest.version)
                }),
                new: Some(outline(&schema)),
            }],
            consequences: vec![
                "Producers with use.latest.version=true start to use this schema.".to_owned(),
            ],
            command: command(call, &change),
            confirm: None,
        };
        Ok((preview, change))
    }

    async fn apply(&self, call: &Call, change: SubjectChange) -> Result<(), Error> {
        send(call, change).await
    }
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct Delete {
    subject: String,
    /// `None` deletes all versions.
    version: Option<i32>,
}

impl Change for Delete {
    const NAME: &'static str = "delete-schema";
    const SUMMARY: &'static str = "Delete a subject or one of its versions";
    type Plan = SubjectChange;

    fn access() -> Access<Self> {
        alter()
    }

    fn resource(&self) -> String {
        format!("subject/{}", self.subject)
    }

    async fn preview(&self, call: &Call) -> Result<(Preview, SubjectChange), Error> {
        let registry = call.state.registry.clone()?;
        let subject = self.subject.as_str();
        let versions = visible_versions(call, &registry, subject).await?;

        let (summary, remaining): (String, Vec<i32>) = match self.version {
            None => (format!("Delete subject {subject}"), Vec::new()),
            Some(version) if versions.contains(&version) => {
                let others = versions.iter().copied().filter(|other| *other != version);
                (
                    format!("Delete version {version} of {subject}"),
                    others.collect(),
                )
            }
            Some(version) => {
                let why = format!("Subject {subject} has no version {version}.");
                return Err(Error::new(Code::NotFound, why));
            }
        };

        let producers = match existing_topic(call, subject) {
            Some(topic) => format!("Producers of topic {topic}"),
            None => "Producers".to_owned(),
        };
        let change = SubjectChange::delete(subject, self.version)?;
        let preview = Preview {
            summary,
            differences: vec![Difference {
                name: "versions".to_owned(),
                old: Some(join(&versions, ", ")),
                new: (!remaining.is_empty()).then(|| join(&remaining, ", ")),
            }],
            consequences: vec![
                format!("{producers} that use a deleted version fail, or register it again."),
                "Confluent Schema Registry keeps the schemas by id. Apicurio Registry can remove \
                 them, and existing records can then no longer be decoded."
                    .to_owned(),
            ],
            command: command(call, &change),
            confirm: Some(self.subject.clone()),
        };
        Ok((preview, change))
    }

    async fn apply(&self, call: &Call, change: SubjectChange) -> Result<(), Error> {
        send(call, change).await
    }
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct SetCompatibility {
    /// `None` changes the default of the registry.
    subject: Option<String>,
    /// `None` selects the default of the registry.
    level: Option<String>,
}

impl Change for SetCompatibility {
    const NAME: &'static str = "set-schema-compatibility";
    const SUMMARY: &'static str =
        "Set the compatibility level of a subject, or the default of the registry";
    type Plan = SubjectChange;

    fn access() -> Access<Self> {
        alter()
    }

    fn resource(&self) -> String {
        match &self.subject {
            Some(subject) => format!("subject/{subject}"),
            None => "schema-registry".to_owned(),
        }
    }

    async fn preview(&self, call: &Call) -> Result<(Preview, SubjectChange), Error> {
        let registry = call.state.registry.clone()?;
        let subject = self.subject.as_deref();
        let level = self.level.as_deref();

        let is_valid = match level {
            Some(level) => LEVELS.contains(&level),
            // Only a subject can fall back to the default.
            None => subject.is_some(),
        };
        if !is_valid {
            return Err(Error::invalid(format!(
                "The level must be one of {}.",
                LEVELS.join(", ")
            )));
        }

        let (summary, old) = if let Some(subject) = subject {
            // This fails unless the subject exists and the user may see it.
            visible_versions(call, &registry, subject).await?;
            let current = registry.compatibility(subject).await?;
            let old = if current.is_default {
                None
            } else {
                current.level
            };
            (format!("Set the compatibility level of {subject}"), old)
        } else {
            let old = registry.default_compatibility().await?;
            let summary = "Set the default compatibility level of the registry";
            (summary.to_owned(), old)
        };

        let mut consequences = Vec::new();
        if subject.is_none() {
            let scope = "The level applies to all subjects that have none of their own, including \
                         those that you may not see.";
            consequences.push(scope.to_owned());
        }
        if level == Some("NONE") {
            let unchecked =
                "The registry then accepts schemas that existing consumers cannot read.";
            consequences.push(unchecked.to_owned());
        }

        let change = SubjectChange::set_compatibility(subject, level)?;
        let preview = Preview {
            summary,
            differences: vec![Difference {
                name: "compatibility".to_owned(),
                old,
                new: self.level.clone(),
            }],
            consequences,
            command: command(call, &change),
            confirm: None,
        };
        Ok((preview, change))
    }

    async fn apply(&self, call: &Call, change: SubjectChange) -> Result<(), Error> {
        send(call, change).await
    }
}
