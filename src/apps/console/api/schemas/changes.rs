//! Changes to subjects: register a version, delete, and set the compatibility level.

use ottla_api::authorizer::{Operation, Resource};
use ottla_client::{count, join};
use ottla_client_serdes::{Reference, RegistryError, StoredSchema, SubjectChange};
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

/// The same permissions as for a connector. The command of a preview shows the URL of the registry.
fn alter<I: 'static>() -> Access<I> {
    Access::requires(Operation::Alter, Resource::Cluster, |_| CLUSTER)
        .and(Access::requires(
            Operation::DescribeConfigs,
            Resource::Cluster,
            |_| CLUSTER,
        ))
        .and(Access::filtered_by(Operation::Describe, Resource::Topic))
}

fn command(call: &Call, change: &SubjectChange) -> String {
    let service = call.state.settings.schema_registry.as_ref();
    let command = service.map(|service| {
        curl(
            service,
            &change.method,
            &change.path,
            change.json.as_deref(),
        )
    });
    command.unwrap_or_default()
}

async fn send(call: &Call, change: SubjectChange) -> Result<(), Error> {
    let registry = call.state.registry.clone()?;
    Ok(registry.apply(&change).await?)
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
        let (registry, subject) = (call.state.registry.clone()?, self.subject.as_str());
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
            Err(RegistryError::NotFound(_)) => None,
            latest => Some(latest?),
        };
        let mut summary = format!("Create subject {subject}");
        if latest.is_some() {
            if let Some(version) = registry.find_version(subject, &schema).await? {
                let why = format!("Version {version} of {subject} already has this schema.");
                return Err(Error::new(Code::Conflict, why));
            }
            let reasons = registry.incompatibilities(subject, &schema).await?;
            let level = registry.compatibility(subject).await?.level;
            let level = level.unwrap_or_else(|| "unknown".to_owned());
            if !reasons.is_empty() {
                let why = format!(
                    "The schema violates the compatibility level {level}.\n{}",
                    reasons.join("\n")
                );
                return Err(Error::invalid(why));
            }
            summary =
                format!("Add a version to {subject}. It passes the compatibility check ({level}).");
        }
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
        let (registry, subject) = (call.state.registry.clone()?, self.subject.as_str());
        let versions = visible_versions(call, &registry, subject).await?;
        let (summary, remaining): (String, Vec<i32>) = match self.version {
            None => (format!("Delete subject {subject}"), Vec::new()),
            Some(version) if versions.contains(&version) => (
                format!("Delete version {version} of {subject}"),
                versions
                    .iter()
                    .copied()
                    .filter(|other| *other != version)
                    .collect(),
            ),
            Some(version) => {
                let why = format!("Subject {subject} has no version {version}.");
                return Err(Error::new(Code::NotFound, why));
            }
        };
        let producers = existing_topic(call, subject).map_or("Producers".to_owned(), |topic| {
            format!("Producers of topic {topic}")
        });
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
        self.subject
            .as_ref()
            .map_or("schema-registry".to_owned(), |subject| {
                format!("subject/{subject}")
            })
    }

    async fn preview(&self, call: &Call) -> Result<(Preview, SubjectChange), Error> {
        let (registry, subject) = (call.state.registry.clone()?, self.subject.as_deref());
        let level = self.level.as_deref();
        if level.map_or(subject.is_none(), |level| !LEVELS.contains(&level)) {
            return Err(Error::invalid(format!(
                "The level must be one of {}.",
                LEVELS.join(", ")
            )));
        }
        let (summary, old) = if let Some(subject) = subject {
            visible_versions(call, &registry, subject).await?;
            let old = registry.compatibility(subject).await?;
            (
                format!("Set the compatibility level of {subject}"),
                old.level.filter(|_| !old.is_default),
            )
        } else {
            (
                "Set the default compatibility level of the registry".to_owned(),
                registry.default_compatibility().await?,
            )
        };
        let change = SubjectChange::set_compatibility(subject, level)?;
        let scope = "The level applies to all subjects that have none of their own, including \
                     those that you may not see.";
        let unchecked = "The registry then accepts schemas that existing consumers cannot read.";
        let consequences = [
            subject.is_none().then_some(scope),
            (level == Some("NONE")).then_some(unchecked),
        ];
        let preview = Preview {
            summary,
            differences: vec![Difference {
                name: "compatibility".to_owned(),
                old,
                new: self.level.clone(),
            }],
            consequences: consequences
                .into_iter()
                .flatten()
                .map(str::to_owned)
                .collect(),
            command: command(call, &change),
            confirm: None,
        };
        Ok((preview, change))
    }

    async fn apply(&self, call: &Call, change: SubjectChange) -> Result<(), Error> {
        send(call, change).await
    }
}
