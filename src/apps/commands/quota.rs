//! `ottla quota`: limits for users, clients and IP addresses.

use std::collections::BTreeMap;

use clap::{Args, Subcommand};
use ottla_client::Client;
use ottla_client::quotas::{Quota, QuotaEntity, QuotaEntityKind};
use ottla_client_operations::access::quotas::describe;
use serde::Serialize;

use super::connection::{Verbs, key_value};
use super::output::{Output, Table};
use super::units::size_bytes;
use super::{CommandError, Confirm};

pub const EXAMPLES: &str = "\
Limits:
  producer_byte_rate        Bytes that producers may send per second and broker
  consumer_byte_rate        Bytes that consumers may fetch per second and broker
  request_percentage        Time that the broker may spend on requests; 100 is one thread
  controller_mutation_rate  Partitions that may be created or deleted per second
  connection_creation_rate  Connections per second, only with --ip

Examples:
  ottla quota set --user alice producer_byte_rate=1MiB
  ottla quota set --user alice --client-id app consumer_byte_rate=2MiB
  ottla quota set --client-defaults request_percentage=200
  ottla quota list --user alice
  ottla quota delete --user alice producer_byte_rate";

/// How the default of an entity is shown, as in Kafka's tools.
const DEFAULT: &str = "<default>";

#[derive(Subcommand)]
pub enum Verb {
    /// List all quotas, or those for a user, client or IP address.
    #[command(visible_alias = "ls", after_help = EXAMPLES)]
    List {
        #[command(flatten)]
        entity: Entity,
    },
    /// Set limits. Other limits keep their values.
    #[command(after_help = EXAMPLES)]
    Set {
        #[command(flatten)]
        entity: Entity,
        /// Limits and their new values.
        #[arg(required = true, value_name = "LIMIT=VALUE", value_parser = parse_limit)]
        limits: Vec<(String, f64)>,
    },
    /// Remove some limits, or all.
    #[command(visible_alias = "rm", after_help = EXAMPLES)]
    Delete {
        #[command(flatten)]
        entity: Entity,
        /// Limits to remove. Default: all.
        #[arg(value_name = "LIMIT")]
        limits: Vec<String>,
        #[command(flatten)]
        confirm: Confirm,
    },
}

/// Clients to which a quota applies. A user and a client id can be combined.
#[derive(Args)]
pub struct Entity {
    /// Name of the user.
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    /// All users without a quota of their own.
    #[arg(long, conflicts_with = "user")]
    user_defaults: bool,
    /// The client id.
    #[arg(long, visible_alias = "client", value_name = "ID")]
    client_id: Option<String>,
    /// All client ids without a quota of their own.
    #[arg(long, conflicts_with = "client_id")]
    client_defaults: bool,
    /// The IP address.
    #[arg(
        long,
        value_name = "ADDRESS",
        conflicts_with_all = ["user", "user_defaults", "client_id", "client_defaults"]
    )]
    ip: Option<String>,
    /// All IP addresses without a quota of their own.
    #[arg(
        long,
        conflicts_with_all = ["ip", "user", "user_defaults", "client_id", "client_defaults"]
    )]
    ip_defaults: bool,
}

/// A quota as it is printed.
#[derive(Serialize)]
struct Row {
    user: Option<String>,
    client_id: Option<String>,
    ip: Option<String>,
    limits: BTreeMap<String, f64>,
}

/// Parses `LIMIT=VALUE`. Byte rates may have a unit, such as `1MiB`.
fn parse_limit(text: &str) -> Result<(String, f64), String> {
    let (name, value) = key_value(text)?;
    if name.ends_with("_byte_rate")
        && let Some(bytes) = size_bytes(&value)
    {
        return Ok((name, bytes as f64));
    }

    let number = value
        .parse()
        .map_err(|_| format!("{value} is not a number"))?;
    Ok((name, number))
}

impl Verbs for Verb {
    async fn run(self, client: &Client, output: Output) -> Result<(), CommandError> {
        match self {
            Self::List { entity } => list(client, output, &entity.parts()).await,
            Self::Set { entity, limits } => set(client, output, entity.required()?, limits).await,
            Self::Delete {
                entity,
                limits,
                confirm,
            } => delete(client, output, entity.required()?, &limits, confirm).await,
        }
    }
}

/// Lists the quotas whose entity contains all of `parts`, with a table row for each limit.
async fn list(client: &Client, output: Output, parts: &QuotaEntity) -> Result<(), CommandError> {
    let mut quotas = client.quotas(&[]).await?;
    quotas.retain(|quota| {
        parts
            .iter()
            .all(|(kind, name)| quota.entity.get(kind) == Some(name))
    });
    quotas.sort_by(|a, b| a.entity.cmp(&b.entity));

    let rows: Vec<Row> = quotas.into_iter().map(row).collect();
    output.print(&rows, || {
        let limits = rows
            .iter()
            .flat_map(|row| row.limits.iter().map(move |limit| (row, limit)));
        Table::new(&limits.collect::<Vec<_>>())
            .column("USER", |(row, _)| row.user.as_deref().unwrap_or_default())
            .column("CLIENT ID", |(row, _)| {
                row.client_id.as_deref().unwrap_or_default()
            })
            .column("IP", |(row, _)| row.ip.as_deref().unwrap_or_default())
            .column("LIMIT", |(_, (limit, _))| limit)
            .column("VALUE", |(_, (_, value))| value)
            .print();
    })
}

async fn set(
    client: &Client,
    output: Output,
    entity: QuotaEntity,
    limits: Vec<(String, f64)>,
) -> Result<(), CommandError> {
    let changes: Vec<_> = limits
        .iter()
        .map(|(name, value)| (name.clone(), Some(*value)))
        .collect();
    let validate_only = false;
    client
        .alter_quotas(&entity, &changes, validate_only)
        .await?;

    let owner = describe(&entity);
    let limits = limits.into_iter().collect();
    output.print(&row(Quota { entity, limits }), || {
        println!("set the quota of {owner}");
    })
}

fn row(quota: Quota) -> Row {
    let part = |kind| {
        let name = quota.entity.get(&kind)?;
        Some(name.clone().unwrap_or_else(|| DEFAULT.to_owned()))
    };

    Row {
        user: part(QuotaEntityKind::User),
        client_id: part(QuotaEntityKind::ClientId),
        ip: part(QuotaEntityKind::Ip),
        limits: quota.limits,
    }
}

/// Deletes the limits with the given names, or all limits of the entity if `names` is empty.
async fn delete(
    client: &Client,
    output: Output,
    entity: QuotaEntity,
    names: &[String],
    confirm: Confirm,
) -> Result<(), CommandError> {
    let quotas = client.quotas(&[]).await?;
    let quota = quotas.into_iter().find(|quota| quota.entity == entity);
    let mut limits = quota.map(|quota| quota.limits).unwrap_or_default();

    let owner = describe(&entity);
    if limits.is_empty() {
        return Err(CommandError::Failed(format!("{owner} has no quota")));
    }
    if let Some(name) = names.iter().find(|name| !limits.contains_key(*name)) {
        return Err(CommandError::Failed(format!("{owner} has no limit {name}")));
    }

    limits.retain(|name, _| names.is_empty() || names.contains(name));
    let lines: Vec<String> = limits
        .iter()
        .map(|(name, value)| format!("delete {name}={value} of {owner}"))
        .collect();
    let changes: Vec<_> = limits.keys().map(|name| (name.clone(), None)).collect();
    let deleted = [row(Quota {
        entity: entity.clone(),
        limits,
    })];
    if !confirm.ask(client, output, &deleted, &lines)? {
        return Ok(());
    }

    let validate_only = false;
    client
        .alter_quotas(&entity, &changes, validate_only)
        .await?;
    output.print(&deleted, || println!("deleted the limits of {owner}"))
}

impl Entity {
    /// Returns the parts that the options select. A part without a name stands for the defaults.
    fn parts(self) -> QuotaEntity {
        let parts = [
            (QuotaEntityKind::User, self.user, self.user_defaults),
            (
                QuotaEntityKind::ClientId,
                self.client_id,
                self.client_defaults,
            ),
            (QuotaEntityKind::Ip, self.ip, self.ip_defaults),
        ];

        parts
            .into_iter()
            .filter(|(_, name, is_default)| name.is_some() || *is_default)
            .map(|(kind, name, _)| (kind, name))
            .collect()
    }

    /// Like [`Self::parts`], but fails if no option is given.
    fn required(self) -> Result<QuotaEntity, CommandError> {
        let parts = self.parts();
        if parts.is_empty() {
            let message = "select the clients with --user, --client-id or --ip";
            return Err(CommandError::Usage(message.to_owned()));
        }
        Ok(parts)
    }
}
