//! Checks config changes for misspelled names, and for values that would make the brokers delete records.

use ottla_client::Client;
use ottla_client::configs::{ConfigEntry, ConfigResource, ConfigSource, ResourceKind};
use ottla_client::retention::describe_loss;
use ottla_config::{Scope, similar_key_in};

use super::output::Output;
use super::{CommandError, Confirm};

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
