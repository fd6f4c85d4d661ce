//! `kafka-configs --describe`

use std::collections::BTreeSet;

use ottla_base::{ErrorCode, topic_name};
use ottla_client::configs::{ConfigEntry, ConfigResource, ConfigSource, ResourceKind};
use ottla_client::quotas::{Quota, QuotaEntityKind, QuotaMatch};
use ottla_client::terminal;
use ottla_client::{Client, join};
use ottla_config::Value;

use super::entities::{Entities, EntityType};
use crate::{Stop, bail};

pub async fn describe(client: &Client, entities: &Entities, all: bool) -> Result<(), Stop> {
    let Some(kind) = entities.types.first().copied() else {
        return Ok(());
    };
    if let Some(resource_kind) = kind.resource_kind() {
        let name = entities.names.first().map(String::as_str);
        return describe_resources(client, kind, resource_kind, name, all).await;
    }
    for quota in quotas(client, entities).await? {
        print_quota(&quota);
    }
    let has_default = entities.names.iter().any(String::is_empty);
    if kind == EntityType::User && !entities.has_type(EntityType::Client) && !has_default {
        print_users(client, entities).await?;
    }
    Ok(())
}

/// Returns the quotas of the entities, or of all entities of these types.
pub async fn quotas(client: &Client, entities: &Entities) -> Result<Vec<Quota>, Stop> {
    if entities.names.len() > entities.types.len() {
        bail!("More entity names specified than entity types");
    }
    let mut names = entities.names.iter();
    let filter = entities.types.iter().filter_map(|kind| {
        let condition = match names.next() {
            Some(name) if name.is_empty() => QuotaMatch::Default,
            Some(name) => QuotaMatch::Name(name.clone()),
            None => QuotaMatch::Any,
        };
        Some((kind.quota_kind()?, condition))
    });
    Ok(client.quotas(&filter.collect::<Vec<_>>()).await?)
}

async fn describe_resources(
    client: &Client,
    kind: EntityType,
    resource_kind: ResourceKind,
    name: Option<&str>,
    all: bool,
) -> Result<(), Stop> {
    let problem = name
        .filter(|_| kind == EntityType::Topic)
        .and_then(topic_name::problem);
    if let Some(problem) = problem {
        return Err(Stop::Failed(problem));
    }
    let names = match name {
        Some(name) if !all && !exists(client, resource_kind, name).await? => {
            println!(
                "The {} '{name}' doesn't exist and doesn't have dynamic config.",
                kind.singular()
            );
            return Ok(());
        }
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
        let mut configs = client.describe_public_configs(&resource).await?;
        configs.sort_by(|a, b| a.name.cmp(&b.name));
        let source = dynamic_source(&resource);
        let is_shown =
            |config: &&ConfigEntry| all || source.is_none_or(|source| config.source == source);
        for config in configs.iter().filter(is_shown) {
            println!("  {}", terminal::name(line(config)));
        }
    }
    Ok(())
}

async fn exists(client: &Client, kind: ResourceKind, name: &str) -> Result<bool, Stop> {
    Ok(match kind {
        ResourceKind::Topic => {
            let topics = client
                .retry(|| async { client.topics(&[name]).await })
                .await?;
            topics.iter().any(|(_, topic)| topic.is_ok())
        }
        ResourceKind::Broker | ResourceKind::BrokerLogger => {
            name.is_empty()
                || client
                    .cluster()
                    .nodes
                    .keys()
                    .any(|id| id.to_string() == name)
        }
        ResourceKind::ClientMetrics => subscriptions(client)
            .await?
            .iter()
            .any(|known| known == name),
        ResourceKind::Group => match configured_groups(client).await? {
            Some(groups) => {
                groups.iter().any(|group| group == name)
                    || client
                        .list_groups()
                        .await?
                        .iter()
                        .any(|group| group.id == name)
            }
            None => true,
        },
    })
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
            let groups = client
                .list_groups()
                .await?
                .into_iter()
                .map(|group| group.id);
            let mut groups: BTreeSet<String> = groups.collect();
            groups.extend(configured_groups(client).await?.into_iter().flatten());
            groups.into_iter().collect()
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

fn line(config: &ConfigEntry) -> String {
    let value = |value: &Option<String>| value.clone().unwrap_or_else(|| "null".to_owned());
    let synonyms = config.synonyms.iter().map(|synonym| {
        let source = synonym.source.name();
        format!("{source}:{}={}", synonym.name, value(&synonym.value))
    });
    let synonyms = join(synonyms, ", ");
    let (name, value) = (&config.name, value(&config.value));
    format!(
        "{name}={value} sensitive={} synonyms={{{synonyms}}}",
        config.is_sensitive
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
    let limits = quota.limits.iter();
    let limits = limits.map(|(name, limit)| format!("{name}={}", Value::Double(*limit).to_text()));
    println!(
        "Quota configs for {} are {}",
        join(parts, ", "),
        join(limits, ", ")
    );
}

async fn print_users(client: &Client, entities: &Entities) -> Result<(), Stop> {
    let names: Vec<&str> = entities.names.iter().map(String::as_str).collect();
    for (user, credentials) in client.scram_users(&names).await? {
        match credentials {
            Ok(credentials) => {
                let credentials = credentials.iter();
                let credentials = credentials.map(|(mechanism, iterations)| {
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
