//! Settings and log levels of brokers.
//!
//! A `Change` has two steps. `preview` validates the request, describes its effect to the user and
//! returns a plan, which `apply` then executes. If the preview sets `confirm`, the user must first
//! type that text.

use std::collections::BTreeMap;

use ottla_api::authorizer::Operation::{AlterConfigs, DescribeConfigs};
use ottla_api::authorizer::Resource;
use ottla_client::configs::{ConfigEntry, ConfigResource, ConfigSource, ResourceKind};
use ottla_client_operations::configs;
use ottla_config::{Scope, UpdateMode, find};
use serde::{Deserialize, Serialize};

use super::{on_cluster, require_registered};
use crate::error::{Code, Error, sentence};
use crate::router::{Access, Call, Change, Difference, Preview, Route, command};

/// Replaces a sensitive value in previews, errors and audit lines.
const HIDDEN: &str = "(hidden)";

pub fn routes() -> Vec<Route> {
    let mut routes = vec![
        Route::get(
            "cluster/settings",
            "List the settings of a broker",
            on_cluster(DescribeConfigs),
            settings,
        ),
        Route::get(
            "cluster/loggers",
            "List the log levels of a broker",
            on_cluster(DescribeConfigs),
            loggers,
        ),
    ];
    routes.extend(Route::change::<EditSettings>());
    routes.extend(Route::change::<SetLogLevel>());
    routes
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
struct OfBroker {
    broker: i32,
}

/// Returns the settings or loggers of a broker as a resource. Fails if the broker cannot serve
/// requests.
fn resource_of(call: &Call, kind: ResourceKind, id: i32) -> Result<ConfigResource, Error> {
    if require_registered(&call.ctx.image(), id)?.fenced {
        let why = format!("Broker {id} is fenced, and only a running broker knows its settings.");
        return Err(Error::new(Code::Unavailable, why));
    }
    Ok(ConfigResource::new(kind, id.to_string()))
}

/// Returns the settings or loggers of a broker, ordered by name.
async fn describe(call: &Call, kind: ResourceKind, id: i32) -> Result<Vec<ConfigEntry>, Error> {
    let resource = resource_of(call, kind, id)?;
    let mut entries = call.client().await?.describe_configs(&resource).await?;
    entries.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(entries)
}

#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(inline))]
struct SettingList {
    settings: Vec<Setting>,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "BrokerSetting"))]
struct Setting {
    name: String,
    value: Option<String>,
    /// The value after a reset.
    default: Option<String>,
    source: &'static str,
    is_sensitive: bool,
    /// The widest scope in which the setting can be changed without a restart: `cluster`, `broker`
    /// or `none`.
    scope: &'static str,
    r#type: Option<String>,
    doc: Option<&'static str>,
}

async fn settings(call: Call, query: OfBroker) -> Result<SettingList, Error> {
    let entries = describe(&call, ResourceKind::Broker, query.broker).await?;
    Ok(SettingList {
        settings: entries.into_iter().map(setting).collect(),
    })
}

fn setting(entry: ConfigEntry) -> Setting {
    let definition = find(Scope::Broker, &entry.name);

    // The synonyms are in order of precedence, so the first one from another source applies after a
    // reset. It is not shown if it has another name, because it can then have another unit.
    let inherited = entry
        .synonyms
        .iter()
        .find(|synonym| synonym.source != entry.source)
        .filter(|synonym| synonym.name == entry.name);

    let source = match entry.source {
        ConfigSource::Broker => "broker",
        ConfigSource::BrokerDefault => "cluster",
        ConfigSource::Static => "file",
        _ => "default",
    };
    let scope = match definition.map(|definition| definition.update_mode) {
        Some(UpdateMode::ClusterWide) => "cluster",
        Some(UpdateMode::ReadOnly) => "none",
        // Keys with the prefix of a listener have no definition of their own.
        Some(UpdateMode::PerBroker) | None => "broker",
    };

    Setting {
        default: inherited.and_then(|synonym| synonym.value.clone()),
        source,
        is_sensitive: entry.is_sensitive,
        scope,
        r#type: definition.map(|definition| definition.kind.name().to_lowercase()),
        doc: definition.map(|definition| definition.doc),
        name: entry.name,
        value: entry.value,
    }
}

#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
struct LoggerList {
    loggers: Vec<Logger>,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
struct Logger {
    name: String,
    level: Option<String>,
}

async fn loggers(call: Call, query: OfBroker) -> Result<LoggerList, Error> {
    let entries = describe(&call, ResourceKind::BrokerLogger, query.broker).await?;
    let loggers = entries.into_iter().map(|entry| Logger {
        name: entry.name,
        level: entry.value,
    });
    Ok(LoggerList {
        loggers: loggers.collect(),
    })
}

/// New values by key. `None` resets a setting.
type Values = Vec<(String, Option<String>)>;

/// Returns the checks for changing a setting or a log level.
fn may_change<I: 'static>() -> Access<I> {
    on_cluster(AlterConfigs).and(Access::filtered_by(DescribeConfigs, Resource::Cluster))
}

/// Returns the commands that make the changes to a resource such as `broker/1`.
fn commands(resource: &str, differences: &[Difference]) -> String {
    let mut sets = Vec::new();
    let mut resets = Vec::new();
    for Difference { name, new, .. } in differences {
        match new {
            // The command would store the placeholder instead of the secret.
            Some(value) if value == HIDDEN => return String::new(),
            Some(value) => sets.push(format!("{name}={value}")),
            None => resets.push(name.clone()),
        }
    }

    let mut lines = Vec::new();
    for (verb, arguments) in [("config set", sets), ("config unset", resets)] {
        if !arguments.is_empty() {
            lines.push(command(verb, resource, &arguments));
        }
    }
    lines.join(" && ")
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
struct EditSettings {
    /// `None` for the default of all brokers.
    broker: Option<i32>,
    /// `None` resets a setting.
    settings: BTreeMap<String, Option<String>>,
}

/// Returns whether the value of a key must be hidden. Like the brokers, it treats an unknown key as
/// sensitive.
fn is_secret(key: &str) -> bool {
    find(Scope::Broker, key).is_none_or(|definition| definition.is_sensitive())
}

/// Compares a new value with the current settings, and hides both values if they are sensitive.
fn difference(name: &str, new: Option<&str>, current: &[ConfigEntry]) -> Difference {
    let entry = current.iter().find(|entry| entry.name == name);
    let old = entry.and_then(|entry| entry.value.as_deref());

    let is_hidden = match entry {
        Some(entry) => entry.is_sensitive,
        None => is_secret(name),
    };
    let shown = |value: &str| {
        let text = if is_hidden { HIDDEN } else { value };
        text.to_owned()
    };

    Difference {
        name: name.to_owned(),
        old: old.map(shown),
        new: new.map(shown),
    }
}

impl EditSettings {
    fn sets_secret(&self) -> bool {
        self.settings
            .iter()
            .any(|(key, value)| value.is_some() && is_secret(key))
    }

    /// Replaces the message of an error if it may quote a secret. A parser can quote any part of
    /// its input.
    fn without_secrets(&self, mut error: Error) -> Error {
        if error.code == Code::InvalidRequest && self.sets_secret() {
            error.message = "The broker has rejected the change. The reason is not shown here, \
                             because it may contain a secret; ottla config set shows it."
                .to_owned();
        }
        error
    }
}

impl Change for EditSettings {
    const NAME: &'static str = "edit-broker-settings";
    const SUMMARY: &'static str = "Change the settings of a broker, or the defaults of all brokers";
    type Plan = (ConfigResource, Values);

    fn access() -> Access<Self> {
        may_change()
    }

    fn resource(&self) -> String {
        match self.broker {
            Some(id) => format!("broker/{id}"),
            None => "broker/default".to_owned(),
        }
    }

    async fn preview(&self, call: &Call) -> Result<(Preview, Self::Plan), Error> {
        let values: Values = self.settings.clone().into_iter().collect();
        if values.is_empty() {
            return Err(Error::invalid("The change contains no setting."));
        }

        let resource = match self.broker {
            Some(id) => resource_of(call, ResourceKind::Broker, id)?,
            // The empty name stands for the default of all brokers.
            None => ConfigResource::new(ResourceKind::Broker, ""),
        };
        let checked = configs::check(&call.client().await?, &resource, &values).await;
        let checked = checked.map_err(|error| self.without_secrets(error.into()))?;

        let differences: Vec<Difference> = values
            .iter()
            .map(|(name, value)| difference(name, value.as_deref(), &checked.current))
            .collect();
        let (target, confirm) = match self.broker {
            Some(id) => (format!("broker {id}"), id.to_string()),
            None => ("all brokers".to_owned(), "all".to_owned()),
        };

        // Only a change that can delete records needs a confirmation.
        let is_destructive = !checked.losses.is_empty();
        let findings = checked.warnings.iter().chain(&checked.losses);
        let preview = Preview {
            summary: format!("Change the settings of {target}"),
            command: commands(&self.resource(), &differences),
            differences,
            consequences: findings.map(|finding| sentence(finding)).collect(),
            confirm: is_destructive.then_some(confirm),
        };
        Ok((preview, (resource, values)))
    }

    async fn apply(&self, call: &Call, (resource, values): Self::Plan) -> Result<(), Error> {
        let client = call.client().await?;
        let validate_only = false;
        let applied = client
            .alter_configs(&resource, &values, validate_only)
            .await;
        applied.map_err(|error| self.without_secrets(error.into()))
    }
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
struct SetLogLevel {
    broker: i32,
    logger: String,
    /// `None` makes the logger inherit its level.
    level: Option<String>,
}

impl Change for SetLogLevel {
    const NAME: &'static str = "set-log-level";
    const SUMMARY: &'static str = "Change a log level of a broker";
    type Plan = (ConfigResource, Values);

    fn access() -> Access<Self> {
        may_change()
    }

    fn resource(&self) -> String {
        format!("logger/{}", self.broker)
    }

    async fn preview(&self, call: &Call) -> Result<(Preview, Self::Plan), Error> {
        let resource = resource_of(call, ResourceKind::BrokerLogger, self.broker)?;
        let values = vec![(self.logger.clone(), self.level.clone())];
        let checked = configs::check(&call.client().await?, &resource, &values).await?;

        let entry = checked
            .current
            .into_iter()
            .find(|entry| entry.name == self.logger);
        let differences = vec![Difference {
            name: self.logger.clone(),
            old: entry.and_then(|entry| entry.value),
            new: self.level.clone(),
        }];

        let mut consequences = vec!["The level applies until the broker restarts.".to_owned()];
        if matches!(self.level.as_deref(), Some("DEBUG" | "TRACE")) {
            consequences
                .push("This level can write many lines and slow the broker down.".to_owned());
        }

        let preview = Preview {
            summary: format!("Change a log level of broker {}", self.broker),
            command: commands(&self.resource(), &differences),
            differences,
            consequences,
            confirm: None,
        };
        Ok((preview, (resource, values)))
    }

    async fn apply(&self, call: &Call, (resource, values): Self::Plan) -> Result<(), Error> {
        let client = call.client().await?;
        let validate_only = false;
        Ok(client
            .alter_configs(&resource, &values, validate_only)
            .await?)
    }
}
