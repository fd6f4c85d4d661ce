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

/// Validates changes. A value of `None` resets a config.
pub async fn check(
    client: &Client,
    resource: &ConfigResource,
    changes: &[(String, Option<String>)],
) -> Result<Checked, OperationError> {
    if let Err(error) = client.alter_configs(resource, changes, true).await {
        let keys = changes.iter().map(|(key, _)| key);
        return Err(match suggestion(resource.kind, keys, &error.to_string()) {
            Some(message) => OperationError::Failed(message),
            None => error.into(),
        });
    }
    let described = client.describe_configs(resource).await.ok();
    let current = described.as_deref().unwrap_or_default();
    let (mut warnings, mut losses) = (Vec::new(), Vec::new());
    for (key, value) in changes {
        let config = current.iter().find(|config| config.name == *key);
        let with_suggestion =
            |message: String| suggestion(resource.kind, [key], &message).unwrap_or(message);
        if config.is_none() && !is_known(resource.kind, key) {
            // Check unknown keys here, because brokers do not: they accept a reset of any key, and
            // accept any key as a broker config, since a plugin might read it.
            match (value, &described) {
                (None, Some(_)) => {
                    let message = format!("there is no config {key} to reset");
                    return Err(OperationError::Failed(with_suggestion(message)));
                }
                (None, None) => warnings.push(format!("{key} is not a config of Apache Kafka")),
                (Some(_), _) if resource.kind == ResourceKind::Broker => {
                    warnings.push(with_suggestion(format!(
                        "brokers have no config {key}, so it only has an effect if a plugin reads \
                         it"
                    )));
                }
                (Some(_), _) => {}
            }
        }
        losses.extend(describe_loss(
            key,
            config,
            value.as_deref(),
            own_source(resource),
        ));
    }
    Ok(Checked {
        current: described.unwrap_or_default(),
        warnings,
        losses,
    })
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

/// Returns the scope in which to look up the definition of a key, or `None` if only the brokers can
/// validate the key.
fn scope(kind: ResourceKind, key: &str) -> Option<Scope> {
    match kind {
        ResourceKind::Topic => Some(Scope::Topic),
        ResourceKind::Broker if key.starts_with("listener.name.") || balancer::is_key(key) => None,
        ResourceKind::Broker => Some(Scope::Broker),
        ResourceKind::Group => Some(Scope::Group),
        ResourceKind::ClientMetrics => Some(Scope::ClientMetrics),
        ResourceKind::BrokerLogger => None,
    }
}
