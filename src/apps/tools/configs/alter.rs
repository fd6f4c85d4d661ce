//! `kafka-configs --alter`: changes the configs, quotas or SCRAM credentials of an entity.
//!
//! An *entity* is the object that the command line selects. Topics, brokers, broker loggers, groups
//! and client metrics have configs. Users, client ids and IP addresses have quotas, and users also
//! have SCRAM credentials. The command line presents all three as configs, but each has its own
//! API.
//!
//! The values of the *default entity* apply to all entities of its type that have none of their
//! own.

use ottla_client::Client;
use ottla_client::configs::{ConfigResource, ResourceKind};
use ottla_client::scram::ScramChange;
use ottla_security::scram::{ITERATIONS_MIN, Mechanism};

use super::changes::Changes;
use super::describe::quotas;
use super::entities::{Entities, EntityName, EntityType};
use crate::{Stop, bail};

const CLIENT_QUOTAS: [&str; 4] = [
    "producer_byte_rate",
    "consumer_byte_rate",
    "request_percentage",
    "controller_mutation_rate",
];
const IP_QUOTA: &str = "connection_creation_rate";

/// Applies the changes to the configs, the SCRAM credentials or the quotas of the entity.
pub async fn alter(client: &Client, entities: &Entities, changes: &Changes) -> Result<(), Stop> {
    // The caller has checked that there is a type, and a name for each type. Only a pair of user
    // and client id has two of them.
    let Some(kind) = entities.types.first() else {
        return Ok(());
    };
    let Some(name) = entities.names.first() else {
        return Ok(());
    };

    if let Some(resource_kind) = kind.resource_kind() {
        let resource = ConfigResource::new(resource_kind, name.resource_name());
        alter_resource(client, &resource, changes).await?;
    } else {
        match classify(entities, changes)? {
            ChangeKind::Quotas => alter_quotas(client, entities, changes).await?,
            ChangeKind::Credentials => {
                alter_credentials(client, name.resource_name(), changes).await?
            }
        }
    }

    match name {
        EntityName::Default => println!(
            "Completed updating default config for {} in the cluster.",
            kind.plural()
        ),
        EntityName::Named(name) => {
            println!("Completed updating config for {} {name}.", kind.singular())
        }
    }
    Ok(())
}

async fn alter_resource(
    client: &Client,
    resource: &ConfigResource,
    changes: &Changes,
) -> Result<(), Stop> {
    // The keys are names of loggers, and only the broker knows which loggers exist.
    if resource.kind == ResourceKind::BrokerLogger {
        let loggers = client.describe_configs(resource).await?;
        let is_unknown = |key: &&str| loggers.iter().all(|logger| logger.name != *key);
        let unknown: Vec<&str> = changes.keys().filter(is_unknown).collect();
        if !unknown.is_empty() {
            bail!("Invalid broker logger(s): {}", unknown.join(","));
        }
    }

    let set = changes
        .set
        .iter()
        .map(|(key, value)| (key.clone(), Some(value.clone())));
    let deleted = changes.deleted.iter().map(|key| (key.clone(), None));
    let changes: Vec<_> = deleted.chain(set).collect();
    Ok(client.alter_configs(resource, &changes, false).await?)
}

/// What a command changes for a user, a client id or an IP address.
enum ChangeKind {
    Quotas,
    Credentials,
}

/// Fails if the entities cannot have one of the configs, or if credentials and quotas are mixed.
fn classify(entities: &Entities, changes: &Changes) -> Result<ChangeKind, Stop> {
    let quotas: &[&str] = if entities.has_type(EntityType::Ip) {
        &[IP_QUOTA]
    } else {
        &CLIENT_QUOTAS
    };
    let (quota_keys, other_keys): (Vec<&str>, Vec<&str>) =
        changes.keys().partition(|key| quotas.contains(key));
    if other_keys.is_empty() {
        return Ok(ChangeKind::Quotas);
    }

    let is_user = entities.types == [EntityType::User];
    let is_credential = |key: &str| is_user && Mechanism::parse(key).is_some();
    if let Some(key) = other_keys.iter().find(|key| !is_credential(key)) {
        let mechanisms = if is_user {
            ", SCRAM-SHA-256, SCRAM-SHA-512"
        } else {
            ""
        };
        bail!(
            "{key} is not a config of {}. They have: {}{mechanisms}",
            entities.plurals(),
            quotas.join(", ")
        );
    }

    if !quota_keys.is_empty() {
        bail!("Change quotas and SCRAM credentials separately");
    }
    if entities.has_default() {
        bail!("There are no default SCRAM credentials. Specify a user.");
    }
    Ok(ChangeKind::Credentials)
}

async fn alter_credentials(client: &Client, user: &str, changes: &Changes) -> Result<(), Stop> {
    let mut scram_changes: Vec<_> = changes
        .deleted
        .iter()
        .filter_map(|key| Mechanism::parse(key))
        .map(ScramChange::Delete)
        .collect();
    for (key, value) in &changes.set {
        if let Some(mechanism) = Mechanism::parse(key) {
            scram_changes.push(parse_credential(mechanism, value)?);
        }
    }

    Ok(client.alter_scram_user(user, &scram_changes).await?)
}

/// Parses `iterations=8192,password=secret`. If the iterations are omitted or -1, the minimum is
/// used.
fn parse_credential(mechanism: Mechanism, text: &str) -> Result<ScramChange, Stop> {
    let invalid = || {
        let name = mechanism.name();
        Stop::Failed(format!(
            "Invalid value of {name}: expected [iterations=8192,password=...]"
        ))
    };

    let (iterations, password) = match text.strip_prefix("iterations=") {
        Some(rest) => {
            let (number, rest) = rest.split_once(',').ok_or_else(invalid)?;
            let number = if number == "-1" {
                ITERATIONS_MIN
            } else {
                number.parse().map_err(|_| invalid())?
            };
            (number, rest)
        }
        None => (ITERATIONS_MIN, text),
    };
    let password = password.strip_prefix("password=").ok_or_else(invalid)?;

    if iterations < ITERATIONS_MIN {
        bail!("{iterations} iterations are less than the minimum {ITERATIONS_MIN}");
    }
    Ok(ScramChange::Set {
        mechanism,
        iterations,
        password: password.to_owned(),
    })
}

async fn alter_quotas(client: &Client, entities: &Entities, changes: &Changes) -> Result<(), Stop> {
    check_deleted_quotas(client, entities, changes).await?;

    let mut limits: Vec<(String, Option<f64>)> = changes
        .deleted
        .iter()
        .map(|key| (key.clone(), None))
        .collect();
    for (key, value) in &changes.set {
        let Ok(limit) = value.parse() else {
            bail!("Cannot parse quota configuration value for {key}: {value}");
        };
        limits.push((key.clone(), Some(limit)));
    }

    // The default entity has no name in the request.
    let parts = entities.types.iter().zip(&entities.names);
    let entity = parts
        .filter_map(|(kind, name)| Some((kind.quota_kind()?, name.as_named().map(str::to_owned))))
        .collect();
    Ok(client.alter_quotas(&entity, &limits, false).await?)
}

/// Fails if a quota to delete is not set.
async fn check_deleted_quotas(
    client: &Client,
    entities: &Entities,
    changes: &Changes,
) -> Result<(), Stop> {
    // Each type has a name here, so at most one entry matches.
    let current = quotas(client, entities).await?;
    let is_set = |key: &String| {
        current
            .first()
            .is_some_and(|quota| quota.limits.contains_key(key))
    };
    let missing: Vec<&str> = changes
        .deleted
        .iter()
        .filter(|key| !is_set(key))
        .map(String::as_str)
        .collect();
    if !missing.is_empty() {
        bail!("Invalid config(s): {}", missing.join(","));
    }
    Ok(())
}
