//! `ottla config`: configs of topics, brokers, groups, loggers and client metrics subscriptions.
//!
//! A config can have a value at several levels, its *sources*: for example the topic, the broker
//! and the built-in default. The *own source* of a resource is the level that `set` and `unset`
//! change. Brokers report the values of a config at all levels as its *synonyms*, in the order of
//! precedence.

use std::str::FromStr;

use clap::Subcommand;
use ottla_base::ErrorCode;
use ottla_client::Client;
use ottla_client::configs::{ConfigEntry, ConfigResource, ConfigSource, ResourceKind};
use ottla_client_operations::configs::own_source;
use ottla_client_operations::lookup::check_broker;
use serde::{Serialize, Serializer};

use super::connection::Verbs;
use super::error::permission;
use super::output::Output;
use super::{CommandError, Confirm, config_changes, units};

pub const EXAMPLES: &str = "\
Resources:
  topic/NAME  broker/ID  broker/default  group/ID  client-metrics/NAME  logger/BROKER-ID

Examples:
  ottla config get topic/orders
  ottla config get broker/1 --all
  ottla config set topic/orders retention.ms=7d cleanup.policy=compact,delete
  ottla config set broker/default log.cleaner.threads=2
  ottla config unset topic/orders retention.ms
  ottla config set logger/1 kafka.request.logger=TRACE";

#[derive(Subcommand)]
pub enum Verb {
    /// Show the configs that differ from the defaults, and where they are set.
    #[command(after_help = EXAMPLES)]
    Get {
        /// Topic, broker, group and so on, such as topic/orders.
        resource: Resource,
        /// Only show these configs, even if they have default values.
        keys: Vec<String>,
        /// Show all configs.
        #[arg(short, long)]
        all: bool,
    },
    /// Set configs. Other configs keep their values.
    ///
    /// A lower retention, another cleanup policy or disabling tiered storage requires confirmation.
    #[command(after_help = EXAMPLES)]
    Set {
        /// Topic, broker, group and so on, such as topic/orders.
        resource: Resource,
        /// Configs and their new values. Durations can have the units d, h, m and s, sizes KiB, MiB
        /// and GiB.
        #[arg(required = true, value_name = "KEY=VALUE", value_parser = units::config)]
        configs: Vec<(String, String)>,
        #[command(flatten)]
        confirm: Confirm,
    },
    /// Reset configs to their defaults.
    #[command(after_help = EXAMPLES)]
    Unset {
        /// Topic, broker, group and so on, such as topic/orders.
        resource: Resource,
        /// Configs to reset.
        #[arg(required = true, value_name = "KEY")]
        keys: Vec<String>,
        #[command(flatten)]
        confirm: Confirm,
    },
}

/// A resource and its name on the command line, such as `topic/orders`.
#[derive(Clone, Debug)]
pub struct Resource {
    name: String,
    resource: ConfigResource,
}

/// A config as it is printed.
#[derive(Serialize)]
struct Entry {
    key: String,
    /// In the output of `get`, `None` stands for a sensitive value. In the output of a change, it
    /// stands for a reset, and a sensitive value is replaced by `(hidden)`.
    value: Option<String>,
    #[serde(serialize_with = "serialize_source")]
    source: ConfigSource,
}

fn serialize_source<S: Serializer>(
    source: &ConfigSource,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(source_name(*source))
}

impl Verb {
    /// Describes the ACLs that the verb requires.
    pub fn permissions(&self) -> String {
        let (operation, Resource { resource, .. }) = match self {
            Self::Get { resource, .. } => ("describe-configs", resource),
            Self::Set { resource, .. } | Self::Unset { resource, .. } => {
                ("alter-configs", resource)
            }
        };

        match resource.kind {
            ResourceKind::Topic => permission(operation, "topic", [&resource.name]),
            ResourceKind::Group => permission(operation, "group", [&resource.name]),
            _ => format!("{operation} on cluster"),
        }
    }
}

impl Verbs for Verb {
    async fn run(self, client: &Client, output: Output) -> Result<(), CommandError> {
        match self {
            Self::Get {
                resource,
                keys,
                all,
            } => get(client, output, &resource, &keys, all).await,
            Self::Set {
                resource,
                configs,
                confirm,
            } => {
                let changes = configs.into_iter().map(|(key, value)| (key, Some(value)));
                alter(client, output, &resource, changes.collect(), confirm).await
            }
            Self::Unset {
                resource,
                keys,
                confirm,
            } => {
                let changes = keys.into_iter().map(|key| (key, None));
                alter(client, output, &resource, changes.collect(), confirm).await
            }
        }
    }
}

async fn get(
    client: &Client,
    output: Output,
    resource: &Resource,
    keys: &[String],
    all: bool,
) -> Result<(), CommandError> {
    resource.check_broker(client)?;

    let mut configs = match client.describe_configs(&resource.resource).await {
        Err(error) if error.code() == Some(ErrorCode::UnknownTopicOrPartition) => {
            return Err(CommandError::Failed(format!(
                "{} does not exist",
                resource.name
            )));
        }
        configs => configs?,
    };

    let exists = |key: &String| configs.iter().any(|config| config.name == *key);
    if let Some(key) = keys.iter().find(|key| !exists(key)) {
        return Err(CommandError::Failed(format!(
            "{} has no config {key}",
            resource.name
        )));
    }

    configs.sort_by(|a, b| a.name.cmp(&b.name));
    configs.retain(|config| match keys {
        [] => all || config.source != ConfigSource::Default,
        keys => keys.contains(&config.name),
    });
    let entries: Vec<Entry> = configs.into_iter().map(entry).collect();

    if entries.is_empty() {
        return output.print(&entries, || {
            println!(
                "{} has only default values. Show them with --all.",
                resource.name
            );
        });
    }
    output.list(&entries, |table| {
        table
            .column("KEY", |entry| &entry.key)
            .column("VALUE", |entry| {
                entry.value.as_deref().unwrap_or("(hidden)")
            })
            .column("SET BY", |entry| source_name(entry.source))
    })
}

fn entry(config: ConfigEntry) -> Entry {
    let value = if config.is_sensitive {
        None
    } else {
        Some(config.value.unwrap_or_default())
    };

    Entry {
        key: config.name,
        value,
        source: config.source,
    }
}

fn source_name(source: ConfigSource) -> &'static str {
    match source {
        ConfigSource::Topic => "topic",
        ConfigSource::Broker => "broker",
        ConfigSource::BrokerDefault => "broker/default",
        ConfigSource::Static => "configuration file",
        ConfigSource::Default => "default",
        ConfigSource::BrokerLogger => "logger",
        ConfigSource::ClientMetrics => "client-metrics",
        ConfigSource::Group => "group",
        ConfigSource::Unknown => "unknown",
    }
}

/// Applies the changes and prints the resulting values. A value of `None` resets a config.
async fn alter(
    client: &Client,
    output: Output,
    resource: &Resource,
    changes: Vec<(String, Option<String>)>,
    confirm: Confirm,
) -> Result<(), CommandError> {
    resource.check_broker(client)?;
    let current =
        config_changes::check(client, output, &resource.resource, &changes, confirm).await?;
    let dry_run = confirm.is_dry_run();
    let own_source = own_source(&resource.resource);

    let mut changes_to_send = changes.clone();
    changes_to_send
        .retain(|(key, value)| !repeats_min_isr(key, value.as_deref(), &current, own_source));
    if !dry_run && !changes_to_send.is_empty() {
        let validate_only = false;
        client
            .alter_configs(&resource.resource, &changes_to_send, validate_only)
            .await?;
    }

    // The output lists all requested changes, including one that was not sent.
    let entries: Vec<Entry> = changes
        .into_iter()
        .map(|(key, value)| changed_entry(key, value, &current, own_source))
        .collect();
    output.print(&entries, || {
        for entry in &entries {
            println!("{}: {}", resource.name, describe_change(entry, dry_run));
        }
    })
}

/// Returns whether a change sets `min.insync.replicas` to the value that it already has.
///
/// Such a change is not harmless, and must be skipped: whenever this config is set for the cluster,
/// the controller clears the eligible leader replicas (ELR) of all partitions.
fn repeats_min_isr(
    key: &str,
    value: Option<&str>,
    current: &[ConfigEntry],
    own_source: ConfigSource,
) -> bool {
    let is_same = |config: &ConfigEntry| {
        config.name == key && config.value.as_deref() == value && config.source == own_source
    };
    key == "min.insync.replicas" && current.iter().any(is_same)
}

fn describe_change(entry: &Entry, dry_run: bool) -> String {
    let key = &entry.key;
    match (&entry.value, dry_run) {
        (Some(value), false) => format!("{key} is now {value}"),
        (Some(value), true) => format!("{key} would be set to {value}"),
        (None, false) => format!("{key} now has {}", inherited(entry.source)),
        (None, true) => format!("{key} would have {}", inherited(entry.source)),
    }
}

/// Returns a config as it is after a change. `current` has the configs from before the change.
fn changed_entry(
    key: String,
    value: Option<String>,
    current: &[ConfigEntry],
    own_source: ConfigSource,
) -> Entry {
    let source = match value {
        Some(_) => own_source,
        None => source_after_reset(current, &key, own_source),
    };

    let value = match value {
        Some(_) if is_sensitive(&key, current) => Some("(hidden)".to_owned()),
        value => value,
    };

    Entry { key, value, source }
}

/// Returns whether the value of a config must not be printed.
fn is_sensitive(key: &str, configs: &[ConfigEntry]) -> bool {
    // Compare the end of the key, so that `listener.name.internal.ssl.key.password` is hidden like
    // `ssl.key.password`.
    let hides_key = |config: &ConfigEntry| config.is_sensitive && key.ends_with(&config.name);
    ottla_config::is_secret_name(key) || configs.iter().any(hides_key)
}

/// Describes the value that a config falls back to after a reset, given the source of that value.
fn inherited(source: ConfigSource) -> String {
    match source {
        ConfigSource::Default => "its default value".to_owned(),
        ConfigSource::Unknown => "no value of its own".to_owned(),
        source => format!("the value from {}", source_name(source)),
    }
}

/// Returns the source whose value applies once `own_source` no longer sets the config.
fn source_after_reset(
    configs: &[ConfigEntry],
    key: &str,
    own_source: ConfigSource,
) -> ConfigSource {
    if let Some(config) = configs.iter().find(|config| config.name == key) {
        for synonym in &config.synonyms {
            if synonym.source != own_source {
                return synonym.source;
            }
        }
    }

    // No other source is listed. Normally the built-in default then applies: brokers do not list
    // the default of a topic's config among its synonyms. After a reset of `broker/default`, the
    // result is unknown, because each broker may have a value of its own.
    if own_source == ConfigSource::BrokerDefault {
        ConfigSource::Unknown
    } else {
        ConfigSource::Default
    }
}

impl Resource {
    /// Fails if the resource belongs to a broker that is not running, instead of retrying requests
    /// to it until the timeout.
    fn check_broker(&self, client: &Client) -> Result<(), CommandError> {
        let ConfigResource { kind, name } = &self.resource;
        let is_broker = matches!(kind, ResourceKind::Broker | ResourceKind::BrokerLogger);
        // The name of `broker/default` is empty, so it is not an id. Any broker can answer for it.
        if is_broker && let Ok(id) = name.parse() {
            check_broker(&client.cluster(), id)?;
        }
        Ok(())
    }
}

impl FromStr for Resource {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let expected =
            "expected a resource such as topic/orders, broker/1, broker/default or group/NAME";
        let (kind, name) = text.split_once(['/', ':']).ok_or(expected)?;
        let kind = match kind {
            "topic" => ResourceKind::Topic,
            "broker" => ResourceKind::Broker,
            "logger" => ResourceKind::BrokerLogger,
            "group" => ResourceKind::Group,
            "client-metrics" => ResourceKind::ClientMetrics,
            _ => return Err(expected.to_owned()),
        };

        let is_default = kind == ResourceKind::Broker && name == "default";
        let needs_id =
            matches!(kind, ResourceKind::Broker | ResourceKind::BrokerLogger) && !is_default;
        if name.is_empty() || (needs_id && name.parse::<i32>().is_err()) {
            return Err(expected.to_owned());
        }

        // In the protocol, the empty name stands for the defaults of all brokers.
        let name = if is_default { "" } else { name };
        Ok(Self {
            name: text.to_owned(),
            resource: ConfigResource::new(kind, name),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resources_have_a_kind_and_a_name() {
        let parse = |text: &str| text.parse::<Resource>().ok().map(|parsed| parsed.resource);
        let resource = |kind, name| Some(ConfigResource::new(kind, name));

        assert_eq!(
            parse("topic/orders"),
            resource(ResourceKind::Topic, "orders")
        );
        assert_eq!(parse("group:a/b"), resource(ResourceKind::Group, "a/b"));
        assert_eq!(parse("group/a/b"), resource(ResourceKind::Group, "a/b"));
        assert_eq!(parse("broker/default"), resource(ResourceKind::Broker, ""));

        for invalid in [
            "orders",
            "topic/",
            "table/a",
            "broker/one",
            "logger/default",
        ] {
            assert_eq!(parse(invalid), None, "{invalid}");
        }
    }
}
