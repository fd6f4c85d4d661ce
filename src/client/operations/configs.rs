//! Checks config changes for misspelled names, and for values that would make the brokers delete
//! records.

use ottla_client::Client;
use ottla_client::configs::{ConfigEntry, ConfigResource, ConfigSource, ResourceKind};
use ottla_client::retention::describe_loss;
use ottla_config::{Scope, balancer, similar_key_in};

use crate::OperationError;

/// Findings about changes that the cluster would accept.
#[derive(Debug, Default)]
pub struct Checked {
    /// The current configs. Empty if the user may change them, but not read them.
    pub current: Vec<ConfigEntry>,
    /// One message for each key that is probably misspelled.
    pub warnings: Vec<String>,
    /// One message for each change that can delete records.
    pub losses: Vec<String>,
}

/// Validates changes without applying them. A value of `None` resets a config.
pub async fn check(
    client: &Client,
    resource: &ConfigResource,
    changes: &[(String, Option<String>)],
) -> Result<Checked, OperationError> {
    let validate_only = true;
    if let Err(error) = client.alter_configs(resource, changes, validate_only).await {
        let keys = changes.iter().map(|(key, _)| key);
        return Err(match suggestion(resource.kind, keys, &error.to_string()) {
            Some(message) => OperationError::Failed(message),
            None => error.into(),
        });
    }

    let described = client.describe_configs(resource).await.ok();
    let current = described.as_deref().unwrap_or_default();

    let mut warnings = Vec::new();
    let mut losses = Vec::new();
    for (key, value) in changes {
        let config = current.iter().find(|config| config.name == *key);
        if config.is_none() && !is_known(resource.kind, key) {
            let warning =
                check_unknown_key(resource.kind, key, value.as_deref(), described.is_some())?;
            warnings.extend(warning);
        }

        let loss = describe_loss(key, config, value.as_deref(), own_source(resource));
        losses.extend(loss);
    }

    Ok(Checked {
        current: described.unwrap_or_default(),
        warnings,
        losses,
    })
}

/// Returns the warning, if any, for a change of a key that has no definition. `is_described` is
/// whether the resource has been described, which proves that the key is not set.
///
/// Brokers do not check such keys: they accept a reset of any key, and accept any key as a broker
/// config, since a plugin might read it.
fn check_unknown_key(
    kind: ResourceKind,
    key: &String,
    value: Option<&str>,
    is_described: bool,
) -> Result<Option<String>, OperationError> {
    let with_suggestion = |message: String| suggestion(kind, [key], &message).unwrap_or(message);

    match value {
        None if is_described => {
            let message = format!("there is no config {key} to reset");
            Err(OperationError::Failed(with_suggestion(message)))
        }
        // The key may be set although it has no definition, so the reset is allowed.
        None => Ok(Some(format!("{key} is not a config of Apache Kafka"))),
        Some(_) if kind == ResourceKind::Broker => {
            let message = format!(
                "brokers have no config {key}, so it only has an effect if a plugin reads it"
            );
            Ok(Some(with_suggestion(message)))
        }
        Some(_) => Ok(None),
    }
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
    let similar = keys
        .into_iter()
        .filter(|key| message.contains(*key))
        .find_map(|key| similar_key_in(scope(kind, key)?, key))?;

    let message = message.trim_end_matches('.');
    Some(format!("{message}; did you mean {similar}?"))
}

/// Returns whether a key has a definition, or only the brokers can validate it.
fn is_known(kind: ResourceKind, key: &str) -> bool {
    scope(kind, key).is_none_or(|scope| ottla_config::find(scope, key).is_some())
}

/// Returns the scope in which to look up the definition of a key, or `None` if only the brokers can
/// validate the key.
fn scope(kind: ResourceKind, key: &str) -> Option<Scope> {
    match kind {
        ResourceKind::Topic => Some(Scope::Topic),
        // These names contain variable parts, such as a listener name or a broker id.
        ResourceKind::Broker if key.starts_with("listener.name.") || balancer::is_key(key) => None,
        ResourceKind::Broker => Some(Scope::Broker),
        ResourceKind::Group => Some(Scope::Group),
        ResourceKind::ClientMetrics => Some(Scope::ClientMetrics),
        ResourceKind::BrokerLogger => None,
    }
}
