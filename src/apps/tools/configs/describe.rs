//! `kafka-configs --describe`: prints the configs, quotas or SCRAM credentials of entities.
//!
//! An *entity* is an object that the command line selects. Topics, brokers, broker loggers, groups
//! and client metrics are *resources*, which have configs. Users, client ids and IP addresses have
//! quotas instead, and users also have SCRAM credentials.
//!
//! The values of the *default entity* apply to all entities of its type that have none of their
//! own. As a resource, it has the empty name. Without any name, all entities of the type are
//! selected.

use std::collections::BTreeSet;

use ottla_base::{ErrorCode, topic_name};
use ottla_client::configs::{ConfigEntry, ConfigResource, ConfigSource, ResourceKind};
use ottla_client::quotas::{Quota, QuotaEntityKind, QuotaMatch};
use ottla_client::terminal;
use ottla_client::{Client, join};
use ottla_config::Value;

use super::entities::{Entities, EntityName, EntityType};
use crate::{Stop, bail};

/// Prints the configs of the entities, or their quotas and SCRAM credentials. With `all`, configs
/// that are not set on the entity itself are included.
pub async fn describe(client: &Client, entities: &Entities, all: bool) -> Result<(), Stop> {
    let Some(kind) = entities.types.first().copied() else {
        return Ok(());
    };
    if let Some(resource_kind) = kind.resource_kind() {
        let name = entities.names.first().map(EntityName::resource_name);
        return describe_resources(client, kind, resource_kind, name, all).await;
    }

    for quota in quotas(client, entities).await? {
        print_quota(&quota);
    }

    // Credentials belong to individual users, not to the default user or a pair of user and client
    // id.
    if entities.types == [EntityType::User] && !entities.has_default() {
        print_credentials(client, entities).await?;
    }
    Ok(())
}

/// Returns the quotas of the entities, or of all entities of these types.
pub async fn quotas(client: &Client, entities: &Entities) -> Result<Vec<Quota>, Stop> {
    if entities.names.len() > entities.types.len() {
        bail!("More entity names specified than entity types");
    }

    // Names belong to types by position. A type without a name matches all of its entities.
    let mut filter = Vec::new();
    for (index, kind) in entities.types.iter().enumerate() {
        let condition = match entities.names.get(index) {
            Some(EntityName::Default) => QuotaMatch::Default,
            Some(EntityName::Named(name)) => QuotaMatch::Name(name.clone()),
            None => QuotaMatch::Any,
        };
        if let Some(quota_kind) = kind.quota_kind() {
            filter.push((quota_kind, condition));
        }
    }
    Ok(client.quotas(&filter).await?)
}

/// Prints the configs of the resource `name`, or of all resources of this kind.
async fn describe_resources(
    client: &Client,
    kind: EntityType,
    resource_kind: ResourceKind,
    name: Option<&str>,
    all: bool,
) -> Result<(), Stop> {
    if kind == EntityType::Topic
        && let Some(problem) = name.and_then(topic_name::problem)
    {
        return Err(Stop::Failed(problem));
    }

    // With `--all`, the broker decides: it returns either default values or an error for a missing
    // resource.
    if !all && let Some(name) = name {
        let is_known = exists(client, resource_kind, name).await?;
        if !is_known {
            println!(
                "The {} '{name}' doesn't exist and doesn't have dynamic config.",
                kind.singular()
            );
            return Ok(());
        }
    }

    let names = match name {
        Some(name) => vec![name.to_owned()],
        None => resource_names(client, resource_kind).await?,
    };

    for name in names {
        let resource = ConfigResource::new(resource_kind, name);
        match resource.name.as_str() {
            "" => println!("Default configs for {} in the cluster are:", kind.plural()),
            name => {
                let which = if all { "All" } else { "Dynamic" };
                println!("{which} configs for {} {name} are:", kind.singular());
            }
        }

        print_configs(client, &resource, all).await?;
    }
    Ok(())
}

async fn print_configs(client: &Client, resource: &ConfigResource, all: bool) -> Result<(), Stop> {
    // The public configs leave out the keys of Ottla's partition balancer, which Kafka does not
    // have.
    let mut configs = client.describe_public_configs(resource).await?;
    if !all && let Some(source) = dynamic_source(resource) {
        configs.retain(|config| config.source == source);
    }
    configs.sort_by(|a, b| a.name.cmp(&b.name));

    for config in &configs {
        println!("  {}", terminal::name(format_config(config)));
    }
    Ok(())
}

/// Returns whether the resource exists. The default broker, with the empty name, always does.
async fn exists(client: &Client, kind: ResourceKind, name: &str) -> Result<bool, Stop> {
    Ok(match kind {
        ResourceKind::Topic => {
            let topics = client
                .retry(|| async { client.topics(&[name]).await })
                .await?;
            topics.iter().any(|(_, topic)| topic.is_ok())
        }
        ResourceKind::Broker | ResourceKind::BrokerLogger => {
            let cluster = client.cluster();
            name.is_empty() || cluster.nodes.keys().any(|id| id.to_string() == name)
        }
        ResourceKind::ClientMetrics => {
            let subscriptions = subscriptions(client).await?;
            subscriptions
                .iter()
                .any(|subscription| subscription == name)
        }
        ResourceKind::Group => group_exists(client, name).await?,
    })
}

/// Returns whether a group has configs or is known to a coordinator. If the groups with configs
/// cannot be listed, it is assumed to exist.
async fn group_exists(client: &Client, id: &str) -> Result<bool, Stop> {
    let Some(configured) = configured_groups(client).await? else {
        return Ok(true);
    };
    if configured.iter().any(|group| group == id) {
        return Ok(true);
    }

    let groups = client.list_groups().await?;
    Ok(groups.iter().any(|group| group.id == id))
}

/// Returns the names of all resources of a kind. For brokers, the list includes the empty name,
/// which denotes the cluster-wide default.
async fn resource_names(client: &Client, kind: ResourceKind) -> Result<Vec<String>, Stop> {
    Ok(match kind {
        ResourceKind::Topic => {
            let topics = client.all_topics().await?;
            topics.into_iter().map(|topic| topic.name).collect()
        }
        ResourceKind::Broker | ResourceKind::BrokerLogger => {
            let cluster = client.cluster();
            let ids = cluster.nodes.keys().map(i32::to_string);
            ids.chain([String::new()]).collect()
        }
        ResourceKind::ClientMetrics => subscriptions(client).await?,
        ResourceKind::Group => {
            let listed = client.list_groups().await?;
            let configured = configured_groups(client).await?.unwrap_or_default();

            let mut ids: BTreeSet<String> = listed.into_iter().map(|group| group.id).collect();
            ids.extend(configured);
            ids.into_iter().collect()
        }
    })
}

/// Returns the names of all subscriptions to client metrics.
pub async fn subscriptions(client: &Client) -> Result<Vec<String>, Stop> {
    let names = client.config_resources(ResourceKind::ClientMetrics).await?;
    names.ok_or_else(|| {
        Stop::failed("The cluster does not support client metrics. They need Kafka 3.7 or later.")
    })
}

/// Returns the groups that have configs, or `None` if the cluster cannot list them or the user is
/// not authorized to.
async fn configured_groups(client: &Client) -> Result<Option<Vec<String>>, Stop> {
    match client.config_resources(ResourceKind::Group).await {
        Err(error) if error.code() == Some(ErrorCode::ClusterAuthorizationFailed) => Ok(None),
        groups => Ok(groups?),
    }
}

/// Returns the config source that marks a value as set on this resource. `None` for broker loggers,
/// whose levels are not filtered by source.
fn dynamic_source(resource: &ConfigResource) -> Option<ConfigSource> {
    match resource.kind {
        ResourceKind::Topic => Some(ConfigSource::Topic),
        ResourceKind::Broker if resource.name.is_empty() => Some(ConfigSource::BrokerDefault),
        ResourceKind::Broker => Some(ConfigSource::Broker),
        ResourceKind::BrokerLogger => None,
        ResourceKind::ClientMetrics => Some(ConfigSource::ClientMetrics),
        ResourceKind::Group => Some(ConfigSource::Group),
    }
}

fn format_config(config: &ConfigEntry) -> String {
    let synonyms = config.synonyms.iter().map(|synonym| {
        let source = synonym.source.name();
        let value = synonym.value.as_deref().unwrap_or("null");
        format!("{source}:{}={value}", synonym.name)
    });
    let synonyms = join(synonyms, ", ");

    let value = config.value.as_deref().unwrap_or("null");
    format!(
        "{}={value} sensitive={} synonyms={{{synonyms}}}",
        config.name, config.is_sensitive
    )
}

fn print_quota(quota: &Quota) {
    let parts = quota.entity.iter().map(|(kind, name)| {
        let kind = match kind {
            QuotaEntityKind::User => "user-principal",
            QuotaEntityKind::ClientId => "client-id",
            QuotaEntityKind::Ip => "ip",
        };
        match name {
            Some(name) => format!("{kind} '{name}'"),
            None => format!("the default {kind}"),
        }
    });
    let limits = quota
        .limits
        .iter()
        .map(|(name, limit)| format!("{name}={}", Value::Double(*limit).to_text()));

    println!(
        "Quota configs for {} are {}",
        join(parts, ", "),
        join(limits, ", ")
    );
}

/// Prints the SCRAM mechanisms of the named user, or of all users.
async fn print_credentials(client: &Client, entities: &Entities) -> Result<(), Stop> {
    let names: Vec<&str> = entities.explicit_names().collect();
    for (user, credentials) in client.scram_users(&names).await? {
        match credentials {
            Ok(credentials) => {
                let credentials = credentials.iter().map(|(mechanism, iterations)| {
                    format!("{}=iterations={iterations}", mechanism.name())
                });
                let credentials = join(credentials, ", ");
                println!("SCRAM credential configs for user-principal '{user}' are {credentials}");
            }
            Err(error) => {
                let exception = error.exception();
                println!(
                    "Error retrieving SCRAM credential configs for user-principal '{user}': \
                     {exception}: {error}"
                );
            }
        }
    }
    Ok(())
}
