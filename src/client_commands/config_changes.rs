//! Checks config changes for misspelled names, and for values that would make the brokers delete records.

use ottla_client::Client;
use ottla_client::configs::{ConfigEntry, ConfigResource, ConfigSource, ResourceKind};
use ottla_config::{Scope, similar_key_in};

use super::output::Output;
use super::{CommandError, Confirm};

/// Topic configs that control retention, with Kafka's defaults. The corresponding broker configs have the prefix `log.`.
const RETENTION: [(&str, &str); 3] = [
    ("retention.ms", "604800000"),
    ("retention.bytes", "-1"),
    ("cleanup.policy", "delete"),
];

/// Validates changes, and asks for confirmation if they can delete records. A value of `None` resets a config. Returns
/// the current configs, which are empty if the user may change them but not read them.
pub async fn check(
    client: &Client,
    output: Output,
    resource: &ConfigResource,
    changes: &[(String, Option<String>)],
    confirm: Confirm,
) -> Result<Vec<ConfigEntry>, CommandError> {
    if let Err(error) = client.alter_configs(resource, changes, true).await {
        let keys = changes.iter().map(|(key, _)| key);
        return Err(match suggestion(resource.kind, keys, &error.to_string()) {
            Some(message) => CommandError::Failed(message),
            None => error.into(),
        });
    }
    let described = client.describe_configs(resource).await.ok();
    let current = described.as_deref().unwrap_or_default();
    let mut lines = Vec::new();
    for (key, value) in changes {
        let config = current.iter().find(|config| config.name == *key);
        if config.is_none() && !is_known(resource.kind, key) {
            // Check unknown keys here, because brokers do not: they accept a reset of any key, and accept any key as a
            // broker config, since a plugin might read it.
            match (value, &described) {
                (None, Some(_)) => {
                    let message = format!("there is no config {key} to reset");
                    return Err(CommandError::Failed(
                        suggestion(resource.kind, [key], &message).unwrap_or(message),
                    ));
                }
                (None, None) => eprintln!("warning: {key} is not a config of Apache Kafka"),
                (Some(_), _) if resource.kind == ResourceKind::Broker => {
                    let message = format!(
                        "brokers have no config {key}, so it only has an effect if a plugin reads it"
                    );
                    eprintln!(
                        "warning: {}",
                        suggestion(resource.kind, [key], &message).unwrap_or(message)
                    );
                }
                (Some(_), _) => {}
            }
        }
        lines.extend(describe_loss(key, config, value.as_deref(), own_source(resource)));
    }
    if confirm.is_dry_run() {
        lines.iter().for_each(|line| eprintln!("warning: {line}"));
    } else if !lines.is_empty() {
        confirm.ask(client, output, changes, &lines)?;
    }
    Ok(described.unwrap_or_default())
}

/// Returns the source of the values that are set for the resource.
pub fn own_source(resource: &ConfigResource) -> ConfigSource {
    match resource.kind {
        ResourceKind::Topic => ConfigSource::Topic,
        ResourceKind::Broker if resource.name.is_empty() => ConfigSource::BrokerDefault,
        ResourceKind::Broker => ConfigSource::Broker,
        ResourceKind::BrokerLogger => ConfigSource::BrokerLogger,
        ResourceKind::ClientMetrics => ConfigSource::ClientMetrics,
        ResourceKind::Group => ConfigSource::Group,
    }
}

/// Adds the correct spelling to an error message that names a misspelled key.
pub fn suggestion<'a>(
    kind: ResourceKind,
    keys: impl IntoIterator<Item = &'a String>,
    message: &str,
) -> Option<String> {
    let mut named = keys.into_iter().filter(|key| message.contains(*key));
    let similar = named.find_map(|key| similar_key_in(scope(kind, key)?, key))?;
    Some(format!(
        "{}; did you mean {similar}?",
        message.trim_end_matches('.')
    ))
}

fn is_known(kind: ResourceKind, key: &str) -> bool {
    scope(kind, key).is_none_or(|scope| ottla_config::find(scope, key).is_some())
}

/// Returns the scope in which to look up the definition of a key, or `None` if only the brokers can validate the key.
fn scope(kind: ResourceKind, key: &str) -> Option<Scope> {
    match kind {
        ResourceKind::Topic => Some(Scope::Topic),
        ResourceKind::Broker if key.starts_with("listener.name.") => None,
        ResourceKind::Broker => Some(Scope::Broker),
        ResourceKind::Group => Some(Scope::Group),
        ResourceKind::ClientMetrics => Some(Scope::ClientMetrics),
        ResourceKind::BrokerLogger => None,
    }
}

/// Describes a change that lowers the retention or adds a cleanup policy. An unknown old value counts as unlimited.
fn describe_loss(
    key: &str,
    config: Option<&ConfigEntry>,
    value: Option<&str>,
    own: ConfigSource,
) -> Option<String> {
    let name = key.strip_prefix("log.").unwrap_or(key);
    let (_, default) = RETENTION.iter().find(|(known, _)| *known == name)?;
    let new = match value {
        Some(value) => value.to_owned(),
        None if config.is_some_and(|config| config.source != own) => return None,
        None => config
            .and_then(|config| inherited(config, own))
            .unwrap_or_else(|| (*default).to_owned()),
    };
    let old = config
        .and_then(|config| config.value.as_deref())
        .unwrap_or_default();
    let limit = |text: &str| text.trim().parse::<u64>().unwrap_or(u64::MAX);
    let keeps_less = if name == "cleanup.policy" {
        ["compact", "delete"]
            .iter()
            .any(|policy| new.contains(policy) && !old.contains(policy))
    } else {
        limit(&new) < limit(old)
    };
    let from = if old.is_empty() {
        String::new()
    } else {
        format!(" from {old}")
    };
    keeps_less.then(|| format!("changing {key}{from} to {new} can delete records"))
}

/// Returns the value that applies once `own` no longer sets the config, in the unit of the config.
fn inherited(config: &ConfigEntry, own: ConfigSource) -> Option<String> {
    let synonym = config.synonyms.iter().find(|synonym| synonym.source != own)?;
    let value = synonym.value.as_deref()?;
    let unit_ms = match synonym.name.as_str() {
        "log.retention.hours" => 3_600_000,
        "log.retention.minutes" => 60_000,
        _ => return Some(value.to_owned()),
    };
    Some(value.parse::<i64>().ok()?.saturating_mul(unit_ms).to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_changes_that_keep_fewer_records_are_losses() {
        for (key, old, new, is_loss) in [
            ("retention.ms", "5000", Some("1000"), true),
            ("retention.ms", "5000", Some("-1"), false),
            ("retention.ms", "5000", None, false),
            ("retention.ms", "-1", None, true),
            ("log.retention.bytes", "-1", Some("1000"), true),
            ("cleanup.policy", "compact", None, true),
            ("cleanup.policy", "delete", Some("compact"), true),
            ("cleanup.policy", "compact,delete", Some("compact"), false),
            ("segment.ms", "5000", Some("1000"), false),
        ] {
            let config = ConfigEntry {
                name: key.to_owned(),
                value: Some(old.to_owned()),
                source: ConfigSource::Topic,
                is_sensitive: false,
                synonyms: Vec::new(),
            };
            let loss = describe_loss(key, Some(&config), new, ConfigSource::Topic);
            assert_eq!(loss.is_some(), is_loss, "{key} from {old} to {new:?}");
        }
    }
}
