//! `ottla acl`: permissions of users.

use std::net::IpAddr;

use clap::{Args, Subcommand};
use ottla_base::ErrorCode;
use ottla_base::address::{AddressRange, java_text};
use ottla_client::acls::{
    Acl, AclEntry, AclFilter, CLUSTER, Operation, PatternType, Permission, ResourcePattern, ResourceType,
};
use ottla_client::{Client, join, terminal};
use serde::Serialize;

use super::connection::Verbs;
use super::output::{Output, count};
use super::{CommandError, Confirm};

const EVERYONE: &str = "User:*";
const NO_AUTHORIZER: &str = "\
no authorizer is configured, so every client may do everything. To use ACLs, set this on all nodes and restart them:
  authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
  super.users=User:NAME
Users in super.users may always do everything. Include your own; on PLAINTEXT listeners, it is User:ANONYMOUS.";

pub const EXAMPLES: &str = "\
Examples:
  ottla acl allow alice read,write topic:orders
  ottla acl allow alice consume topic:orders group:billing
  ottla acl allow alice produce 'topic:orders-*' --host 10.0.0.7
  ottla acl deny bob all 'topic:*'
  ottla acl list topic:orders
  ottla acl remove alice write topic:orders

Resources: topic:NAME, group:ID, transactional-id:ID, token:ID, user-principal:NAME, cluster.
  A name that ends with * stands for all names with this prefix.
Operations: read, write, create, delete, alter, describe, describe-configs, alter-configs, cluster-action,
  idempotent-write, create-tokens, describe-tokens, all; and for what clients need: produce, consume.";

#[derive(Subcommand)]
pub enum Verb {
    /// List permissions, of all users and resources or only of the given ones.
    #[command(visible_alias = "ls", after_help = EXAMPLES)]
    List {
        /// A user, or a resource such as topic:orders: lists everything that applies to it.
        #[arg(value_name = "USER|RESOURCE")]
        filters: Vec<String>,
    },
    /// Allow a user to do something.
    #[command(visible_alias = "create", after_help = EXAMPLES)]
    Allow(Grant),
    /// Deny a user something, even if another permission allows it.
    #[command(after_help = EXAMPLES)]
    Deny(Grant),
    /// Remove permissions and denials.
    #[command(visible_aliases = ["delete", "rm"], after_help = EXAMPLES)]
    Remove {
        #[command(flatten)]
        removal: Removal,
        #[command(flatten)]
        confirm: Confirm,
    },
}

#[derive(Args)]
pub struct Grant {
    /// User name; * stands for all users.
    user: String,
    /// Operations, separated by commas.
    operations: String,
    /// Resources such as topic:orders.
    #[arg(required = true, value_parser = parse_resource)]
    resources: Vec<ResourcePattern>,
    /// Address from which the user connects, or a range such as 10.1.0.0/16.
    #[arg(long, value_name = "IP", default_value = "*", value_parser = parse_host)]
    host: String,
}

#[derive(Args)]
pub struct Removal {
    /// User name; "any" stands for all users.
    user: String,
    /// Operations, separated by commas. All if they are missing or "any".
    operations: Option<String>,
    /// Resources such as topic:orders. All if they are missing.
    #[arg(value_parser = parse_resource)]
    resources: Vec<ResourcePattern>,
    /// Only permissions with exactly this address or range.
    #[arg(long, value_name = "IP")]
    host: Option<String>,
}

/// An ACL as it is printed.
#[derive(Serialize)]
struct Row {
    user: String,
    permission: String,
    operation: String,
    resource: String,
    host: String,
}

impl Verbs for Verb {
    async fn run(self, client: &Client, output: Output) -> Result<(), CommandError> {
        let result = match self {
            Self::List { filters } => list(client, output, &filters).await,
            Self::Allow(grant) => add(client, output, &grant, Permission::Allow).await,
            Self::Deny(grant) => add(client, output, &grant, Permission::Deny).await,
            Self::Remove { removal, confirm } => remove(client, output, &removal, confirm).await,
        };
        match result {
            Err(CommandError::Client(error)) if error.code() == Some(ErrorCode::SecurityDisabled) => {
                Err(CommandError::Failed(NO_AUTHORIZER.to_owned()))
            }
            result => result,
        }
    }
}

async fn list(client: &Client, output: Output, filters: &[String]) -> Result<(), CommandError> {
    let mut users = Vec::new();
    let mut resources = Vec::new();
    for filter in filters {
        match parse_resource(filter) {
            Ok(resource) => resources.push(applying_to(&resource)),
            Err(_) => users.push(principal(filter)),
        }
    }
    let mut acls = find(client, resources).await?;
    acls.retain(|acl| {
        let principal = &acl.entry.principal;
        users.is_empty() || users.contains(principal) || principal == EVERYONE
    });
    acls.sort();
    acls.dedup();
    let rows: Vec<Row> = acls.iter().map(row).collect();
    output.list(&rows, |table| {
        table
            .column("USER", |row| &row.user)
            .column("PERMISSION", |row| &row.permission)
            .column("OPERATION", |row| &row.operation)
            .column("RESOURCE", |row| &row.resource)
            .column("HOST", |row| &row.host)
    })
}

/// Returns the ACLs that match one of the filters, or all if there are none.
async fn find(client: &Client, mut filters: Vec<AclFilter>) -> Result<Vec<Acl>, CommandError> {
    if filters.is_empty() {
        filters.push(AclFilter::default());
    }
    let mut acls = Vec::new();
    for filter in &filters {
        acls.extend(client.describe_acls(filter).await?);
    }
    Ok(acls)
}

async fn add(
    client: &Client,
    output: Output,
    grant: &Grant,
    permission: Permission,
) -> Result<(), CommandError> {
    let mut acls = Vec::new();
    for resource in &grant.resources {
        for operation in parse_operations(&grant.operations, resource.resource_type)? {
            let entry = AclEntry {
                principal: principal(&grant.user),
                host: grant.host.clone(),
                operation,
                permission,
            };
            let resource = resource.clone();
            acls.push(Acl { resource, entry });
        }
    }
    client.create_acls(&acls).await?;
    let has = |kind| {
        grant
            .resources
            .iter()
            .any(|resource| resource.resource_type == kind)
    };
    let is_consumer = grant.operations.split(',').any(|name| name.trim() == "consume");
    if permission == Permission::Allow && is_consumer && has(ResourceType::Topic) && !has(ResourceType::Group)
    {
        eprintln!(
            "note: consumers in a group also need a permission for it: ottla acl allow '{}' consume group:NAME",
            grant.user
        );
    }
    let rows: Vec<Row> = acls.iter().map(row).collect();
    output.print(&rows, || {
        acls.iter().for_each(|acl| println!("{}", sentence(acl)))
    })
}

async fn remove(
    client: &Client,
    output: Output,
    removal: &Removal,
    confirm: Confirm,
) -> Result<(), CommandError> {
    let user = Some(principal(&removal.user)).filter(|_| removal.user != "any");
    let operations = removal
        .operations
        .as_deref()
        .filter(|operations| *operations != "any");
    for resource in &removal.resources {
        parse_operations(operations.unwrap_or("all"), resource.resource_type)?;
    }
    let resources = removal.resources.iter().map(AclFilter::of_resource);
    let mut acls = find(client, resources.collect()).await?;
    acls.retain(|acl| {
        user.as_ref().is_none_or(|user| acl.entry.principal == *user)
            && removal.host.as_ref().is_none_or(|host| is_host_of(acl, host))
            && operations.is_none_or(|operations| has_operation(acl, operations))
    });
    if acls.is_empty() {
        let message = "no such permission exists. List all with: ottla acl list";
        return Err(CommandError::Failed(message.to_owned()));
    }
    let rows: Vec<Row> = acls.iter().map(row).collect();
    let lines = acls.iter().map(|acl| format!("remove: {}", sentence(acl)));
    if confirm.ask(client, output, &rows, &lines.collect::<Vec<_>>())? {
        let filter = |acl: &Acl| AclFilter::of_resource(&acl.resource).with_entry(&acl.entry);
        let filters: Vec<AclFilter> = acls.iter().map(filter).collect();
        client.delete_acls(&filters).await?;
        output.print(&rows, || println!("removed {}", count(rows.len(), "permission")))?;
    }
    Ok(())
}

/// Returns a filter for the ACLs that apply to a resource, including prefixed and wildcard ACLs.
fn applying_to(resource: &ResourcePattern) -> AclFilter {
    let mut filter = AclFilter::of_resource(resource);
    if resource.pattern_type == PatternType::Literal {
        filter.pattern_type = PatternType::Match;
    }
    filter
}

/// Converts a user name to a principal by adding `User:`, unless it already has a principal type.
fn principal(user: &str) -> String {
    match user.split_once(':') {
        Some((kind, name)) if kind.eq_ignore_ascii_case("user") => format!("User:{name}"),
        Some(_) => user.to_owned(),
        None => format!("User:{user}"),
    }
}

/// Parses the host of a new ACL. Brokers store any text, but only match addresses in Java's notation, ranges and `*`.
fn parse_host(text: &str) -> Result<String, String> {
    if let Ok(address) = text.parse::<IpAddr>() {
        return Ok(java_text(address.to_canonical()));
    }
    if text.contains('/') {
        text.parse::<AddressRange>().map_err(|error| error.to_string())?;
    } else if text != "*" {
        let range = wildcard_range(text).unwrap_or_else(|| "10.1.0.0/16".to_owned());
        return Err(format!(
            "host names and wildcards match no client; use an IP address, or a range such as {range}"
        ));
    }
    Ok(text.to_owned())
}

/// Converts a pattern such as `10.1.*` to CIDR notation.
fn wildcard_range(text: &str) -> Option<String> {
    let octets = text
        .trim_end_matches(".*")
        .split('.')
        .map(|octet| octet.parse().ok());
    let mut octets: Vec<u8> = octets.collect::<Option<_>>()?;
    let bits = Some(octets.len() * 8).filter(|bits| *bits < 32)?;
    octets.resize(4, 0);
    Some(format!("{}/{bits}", join(octets, ".")))
}

/// Returns whether an ACL has this host, verbatim or normalized. Other tools may have stored a host that [`parse_host`]
/// rejects or normalizes.
fn is_host_of(acl: &Acl, host: &str) -> bool {
    acl.entry.host == host || parse_host(host).is_ok_and(|host| acl.entry.host == host)
}

fn parse_resource(text: &str) -> Result<ResourcePattern, String> {
    let (kind, name) = text.split_once([':', '/']).unwrap_or((text, ""));
    let resource_type = match kind {
        "topic" => ResourceType::Topic,
        "group" => ResourceType::Group,
        "cluster" => ResourceType::Cluster,
        "transactional-id" | "txn" => ResourceType::TransactionalId,
        "token" | "delegation-token" => ResourceType::DelegationToken,
        "user-principal" => ResourceType::User,
        _ => return Err("expected a resource such as topic:orders, group:billing or cluster".to_owned()),
    };
    let (name, pattern_type) = match name.strip_suffix('*') {
        _ if resource_type == ResourceType::Cluster => (CLUSTER.to_owned(), PatternType::Literal),
        Some(prefix) if !prefix.is_empty() => (prefix.to_owned(), PatternType::Prefixed),
        _ => (name.to_owned(), PatternType::Literal),
    };
    if name.is_empty() {
        return Err(format!("expected {kind}:NAME, or {kind}:* for all"));
    }
    let name = if resource_type == ResourceType::User {
        principal(&name)
    } else {
        name
    };
    Ok(ResourcePattern {
        resource_type,
        name,
        pattern_type,
    })
}

/// Parses comma-separated operations. The roles `produce` and `consume` expand to the operations that such clients need.
fn parse_operations(names: &str, resource: ResourceType) -> Result<Vec<Operation>, CommandError> {
    let mut operations = Vec::new();
    for name in names.split(',') {
        let plain = name.trim().replace(['-', '_'], "");
        let role = match plain.as_str() {
            "produce" => resource.producer_operations(),
            "consume" => resource.consumer_operations(),
            _ => &[],
        };
        match role {
            [] => {
                let possible = resource.operations();
                let is_possible = |found: &Operation| *found == Operation::All || possible.contains(found);
                let found = Operation::parse(&plain).filter(is_possible);
                operations.push(found.ok_or_else(|| impossible(name, resource))?);
            }
            role => operations.extend(role),
        }
    }
    Ok(operations)
}

/// Returns whether the ACL is for one of the operations. Operations that its resource type does not have are ignored.
fn has_operation(acl: &Acl, names: &str) -> bool {
    names.split(',').any(|name| {
        let operations = parse_operations(name, acl.resource.resource_type);
        operations.is_ok_and(|operations| operations.contains(&acl.entry.operation))
    })
}

fn impossible(name: &str, resource: ResourceType) -> CommandError {
    let possible = resource.operations().iter();
    let possible = join(possible.map(|operation| label(operation.name())), ", ");
    let resource = label(resource.name());
    CommandError::Usage(format!(
        "{name} is not an operation on a {resource}; possible are all, {possible}"
    ))
}

/// Converts a Kafka name such as `ALTER_CONFIGS` to its command-line form, `alter-configs`.
fn label(name: &str) -> String {
    name.to_lowercase().replace('_', "-")
}

fn resource_text(resource: &ResourcePattern) -> String {
    let kind = match resource.resource_type {
        ResourceType::Cluster => return "cluster".to_owned(),
        ResourceType::User => "user-principal".to_owned(),
        ResourceType::DelegationToken => "token".to_owned(),
        other => label(other.name()),
    };
    let is_prefix = resource.pattern_type == PatternType::Prefixed;
    let suffix = if is_prefix { "*" } else { "" };
    format!("{kind}:{}{suffix}", resource.name)
}

fn row(acl: &Acl) -> Row {
    let principal = &acl.entry.principal;
    Row {
        user: principal.strip_prefix("User:").unwrap_or(principal).to_owned(),
        permission: label(acl.entry.permission.name()),
        operation: label(acl.entry.operation.name()),
        resource: resource_text(&acl.resource),
        host: acl.entry.host.clone(),
    }
}

/// Describes an ACL in words, such as `alice may read topic:orders`.
fn sentence(acl: &Acl) -> String {
    let Row {
        user,
        operation,
        resource,
        host,
        ..
    } = row(acl);
    let user = if user == "*" { "everyone".to_owned() } else { user };
    let verb = match acl.entry.permission {
        Permission::Deny => "may not",
        _ => "may",
    };
    let operation = match acl.entry.operation {
        Operation::All => "do everything with".to_owned(),
        _ => operation,
    };
    let from = if host == "*" {
        String::new()
    } else {
        format!(" from {host}")
    };
    terminal::name(format!("{user} {verb} {operation} {resource}{from}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resources_have_a_type_and_a_name_or_prefix() {
        let text = |text| parse_resource(text).map(|resource| resource.to_string()).ok();
        let pattern = |kind, name, pattern| {
            Some(format!(
                "ResourcePattern(resourceType={kind}, name={name}, patternType={pattern})"
            ))
        };
        assert_eq!(text("topic:orders"), pattern("TOPIC", "orders", "LITERAL"));
        assert_eq!(text("topic:orders-*"), pattern("TOPIC", "orders-", "PREFIXED"));
        assert_eq!(text("group/a:b"), pattern("GROUP", "a:b", "LITERAL"));
        assert_eq!(text("topic:*"), pattern("TOPIC", "*", "LITERAL"));
        assert_eq!(text("cluster"), pattern("CLUSTER", "kafka-cluster", "LITERAL"));
        assert_eq!(text("topic"), None);
        assert_eq!(text("alice"), None);
    }

    #[test]
    fn hosts_that_match_no_client_are_refused() {
        for host in ["*", "10.0.0.7", "10.1.0.0/16"] {
            assert_eq!(parse_host(host).as_deref(), Ok(host));
        }
        assert_eq!(parse_host("::1").as_deref(), Ok("0:0:0:0:0:0:0:1"));
        for (host, part) in [
            ("192.168.7.*", "192.168.7.0/24"),
            ("app-1", "IP address"),
            ("10.0.0.0/33", "0 to 32"),
        ] {
            assert!(
                parse_host(host).is_err_and(|error| error.contains(part)),
                "{host}"
            );
        }
    }

    #[test]
    fn roles_stand_for_the_operations_that_clients_need() {
        let parse = |name, resource| parse_operations(name, resource).ok();
        assert_eq!(parse("consume", ResourceType::Group), Some(vec![Operation::Read]));
        assert_eq!(
            parse("alter-configs", ResourceType::Topic),
            Some(vec![Operation::AlterConfigs])
        );
        assert_eq!(parse("write", ResourceType::Group), None);
    }

    #[test]
    fn operations_select_acls_of_several_resource_types() {
        let acl = Acl {
            resource: parse_resource("group:billing").expect("a resource"),
            entry: AclEntry {
                principal: principal("alice"),
                host: "*".to_owned(),
                operation: Operation::Read,
                permission: Permission::Allow,
            },
        };
        assert!(has_operation(&acl, "write,read"));
        assert!(!has_operation(&acl, "write"));
    }
}
