//! `ottla acl`: permissions of users.

use std::net::IpAddr;

use clap::{Args, Subcommand};
use ottla_base::ErrorCode;
use ottla_client::acls::{
    Acl, AclEntry, AclFilter, PatternType, Permission, ResourcePattern, ResourceType,
};
use ottla_client::{Client, terminal};
use ottla_client_operations::access::acl_text::{
    EVERYONE, describe, label, parse_host, parse_operations, parse_resource, principal,
    resource_text, user_name,
};
use ottla_client_operations::access::policy::{Decision, Policy, Question};
use ottla_config::AuthorizerSettings;
use serde::Serialize;

use super::connection::Verbs;
use super::output::{Output, count};
use super::{CommandError, Confirm};

const NO_AUTHORIZER: &str = "\
no authorizer is configured, so every client may do everything. To use ACLs, set this on all nodes \
                             and restart them:
  authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
  super.users=User:NAME
Users in super.users may always do everything. Include your own; on PLAINTEXT listeners, it is \
                             User:ANONYMOUS.";

pub const EXAMPLES: &str = "\
Examples:
  ottla acl allow alice read,write topic:orders
  ottla acl allow alice consume topic:orders group:billing
  ottla acl allow alice produce 'topic:orders-*' --host 10.0.0.7
  ottla acl deny bob all 'topic:*'
  ottla acl list topic:orders
  ottla acl check alice read topic:orders
  ottla acl remove alice write topic:orders

Resources: topic:NAME, group:ID, transactional-id:ID, token:ID, user-principal:NAME, cluster.
  A name that ends with * stands for all names with this prefix.
Operations: read, write, create, delete, alter, describe, describe-configs, alter-configs, \
                            cluster-action,
  idempotent-write, create-tokens, describe-tokens, all; and for what clients need: produce, \
                            consume.";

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
    /// Show whether the ACLs allow a user to do something, and which of them decide. Exits with 1
    /// unless one allows it.
    #[command(after_help = EXAMPLES)]
    Check(Check),
    /// Remove ACLs that allow or deny operations.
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

impl Grant {
    /// Checks that each resource type has the operations.
    pub fn validate(&self) -> Result<(), CommandError> {
        for resource in &self.resources {
            parse_operations(&self.operations, resource.resource_type)
                .map_err(CommandError::Usage)?;
        }
        Ok(())
    }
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
    /// Only ACLs that allow, or only those that deny.
    #[arg(long, value_name = "allow|deny", value_parser = parse_permission)]
    only: Option<Permission>,
}

impl Removal {
    /// Returns the operations whose ACLs are removed, or `None` for all.
    fn selected_operations(&self) -> Option<&str> {
        self.operations.as_deref().filter(|names| *names != "any")
    }

    /// Returns whether the ACL has the selected user, host, permission and operation. The broker
    /// has already filtered by resource.
    fn matches(&self, acl: &Acl) -> bool {
        let entry = &acl.entry;
        let host = self.host.as_deref();
        let operations = self.selected_operations();

        let user_matches = self.user == "any" || entry.principal == principal(&self.user);
        user_matches
            && host.is_none_or(|host| has_host(acl, host))
            && self.only.is_none_or(|only| entry.permission == only)
            && operations.is_none_or(|names| has_operation(acl, names))
    }
}

#[derive(Args)]
pub struct Check {
    /// User name.
    user: String,
    /// One operation, such as read.
    operation: String,
    /// One resource, such as topic:orders.
    #[arg(value_parser = parse_resource)]
    resource: ResourcePattern,
    /// Address from which the user connects. Without it, only the ACLs for all hosts count.
    #[arg(long, value_name = "IP")]
    host: Option<IpAddr>,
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

/// The result of `check` as it is printed.
#[derive(Serialize)]
struct CheckResult {
    verdict: &'static str,
    acls: Vec<Row>,
    other_hosts: Vec<Row>,
}

impl Verbs for Verb {
    async fn run(self, client: &Client, output: Output) -> Result<(), CommandError> {
        let result = match self {
            Self::List { filters } => list(client, output, &filters).await,
            Self::Allow(grant) => add(client, output, &grant, Permission::Allow).await,
            Self::Deny(grant) => add(client, output, &grant, Permission::Deny).await,
            Self::Check(question) => check(client, output, question).await,
            Self::Remove { removal, confirm } => remove(client, output, &removal, confirm).await,
        };

        match result {
            Err(CommandError::Client(error))
                if error.code() == Some(ErrorCode::SecurityDisabled) =>
            {
                Err(CommandError::Failed(NO_AUTHORIZER.to_owned()))
            }
            result => result,
        }
    }
}

/// Lists the ACLs that apply to the given users and resources. Each filter that is not a resource
/// is a user name.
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
        // The ACLs of the wildcard principal apply to every selected user too.
        users.is_empty() || users.contains(principal) || principal == EVERYONE
    });
    // An ACL that matches several filters has been returned once for each.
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

/// Creates an ACL for each operation on each resource.
async fn add(
    client: &Client,
    output: Output,
    grant: &Grant,
    permission: Permission,
) -> Result<(), CommandError> {
    let mut acls = Vec::new();
    for resource in &grant.resources {
        let operations = parse_operations(&grant.operations, resource.resource_type)
            .map_err(CommandError::Usage)?;
        for operation in operations {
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

    if permission == Permission::Allow && is_consumer_without_group(grant) {
        eprintln!(
            "note: consumers in a group also need a permission for it: ottla acl allow '{}' \
             consume group:NAME",
            grant.user
        );
    }

    let rows: Vec<Row> = acls.iter().map(row).collect();
    output.print(&rows, || {
        for acl in &acls {
            println!("{}", sentence(acl));
        }
    })
}

/// Returns whether the grant is for consuming a topic, but names no group.
fn is_consumer_without_group(grant: &Grant) -> bool {
    let has_resource = |kind| {
        grant
            .resources
            .iter()
            .any(|resource| resource.resource_type == kind)
    };
    let is_consumer = grant
        .operations
        .split(',')
        .any(|name| name.trim() == "consume");

    is_consumer && has_resource(ResourceType::Topic) && !has_resource(ResourceType::Group)
}

impl Check {
    /// Converts the arguments, which must name exactly one operation and one resource.
    fn into_question(self) -> Result<Question, CommandError> {
        let ResourcePattern {
            resource_type,
            name,
            pattern_type,
        } = self.resource;
        let operations =
            parse_operations(&self.operation, resource_type).map_err(CommandError::Usage)?;
        let (&[operation], PatternType::Literal) = (&operations[..], pattern_type) else {
            let message = "name one operation and one resource, as in: ottla acl check alice read \
                           topic:orders";
            return Err(CommandError::Usage(message.to_owned()));
        };

        let user = principal(&self.user);
        Question::new(user, self.host, operation, resource_type, name).map_err(CommandError::Usage)
    }
}

/// Evaluates the ACLs of the cluster locally, and prints those that decide. Fails unless an ACL
/// allows the operation.
async fn check(client: &Client, output: Output, check: Check) -> Result<(), CommandError> {
    let question = check.into_question()?;

    // Brokers do not reveal `super.users` and `allow.everyone.if.no.acl.found`. Assume that there
    // are no super users, and that resources without ACLs are open. The decision is then
    // `AllowedWithoutAcl` exactly if it depends on the second setting, which the message below
    // explains.
    let settings = AuthorizerSettings {
        allows_without_acls: true,
        ..AuthorizerSettings::default()
    };
    let all_acls = find(client, Vec::new()).await?;
    let answer = Policy::new(settings, all_acls).explain(&question);

    let (verdict, acls) = match answer.decision {
        Decision::AllowedByAcl | Decision::SuperUser => ("allowed", answer.acls),
        Decision::DeniedByAcl => ("denied", answer.acls),
        Decision::NotAllowed => ("not_allowed", Vec::new()),
        Decision::AllowedWithoutAcl => ("no_acls", Vec::new()),
    };
    let result = CheckResult {
        verdict,
        acls: acls.iter().map(row).collect(),
        other_hosts: answer.other_hosts.iter().map(row).collect(),
    };
    output.print(&result, || {
        for acl in &acls {
            println!("{verdict} by: {}", sentence(acl));
        }
        for acl in &answer.other_hosts {
            println!("only for other addresses: {}", sentence(acl));
        }
    })?;

    let reason = match answer.decision {
        Decision::AllowedByAcl | Decision::SuperUser => return Ok(()),
        Decision::DeniedByAcl => "an ACL denies this, unless the user is in super.users",
        Decision::NotAllowed => {
            "no ACL allows this, so it is denied unless the user is in super.users"
        }
        Decision::AllowedWithoutAcl => {
            "the resource has no ACLs, so this is denied unless allow.everyone.if.no.acl.found is \
             true or the user is in super.users"
        }
    };
    Err(CommandError::Failed(reason.to_owned()))
}

async fn remove(
    client: &Client,
    output: Output,
    removal: &Removal,
    confirm: Confirm,
) -> Result<(), CommandError> {
    // Report a misspelled operation here. `Removal::matches` would only find no ACL for it.
    let operations = removal.selected_operations().unwrap_or("all");
    for resource in &removal.resources {
        parse_operations(operations, resource.resource_type).map_err(CommandError::Usage)?;
    }

    let resources = removal.resources.iter().map(AclFilter::of_resource);
    let mut acls = find(client, resources.collect()).await?;
    acls.retain(|acl| removal.matches(acl));
    if acls.is_empty() {
        let message = "no such permission exists. List all with: ottla acl list";
        return Err(CommandError::Failed(message.to_owned()));
    }

    let rows: Vec<Row> = acls.iter().map(row).collect();
    let lines: Vec<String> = acls
        .iter()
        .map(|acl| format!("remove: {}", sentence(acl)))
        .collect();
    if !confirm.ask(client, output, &rows, &lines)? {
        return Ok(());
    }

    // One exact filter for each ACL ensures that only the confirmed ACLs are deleted.
    let filters: Vec<AclFilter> = acls
        .iter()
        .map(|acl| AclFilter::of_resource(&acl.resource).with_entry(&acl.entry))
        .collect();
    client.delete_acls(&filters).await?;

    output.print(&rows, || {
        println!("removed {}", count(rows.len(), "permission"))
    })
}

/// Returns a filter for the ACLs that apply to a resource, including prefixed and wildcard ACLs.
fn applying_to(resource: &ResourcePattern) -> AclFilter {
    let mut filter = AclFilter::of_resource(resource);
    // `Match` finds all patterns that cover one name. A prefix is not a name, so it is looked up
    // exactly.
    if resource.pattern_type == PatternType::Literal {
        filter.pattern_type = PatternType::Match;
    }
    filter
}

/// Returns whether an ACL has this host, verbatim or normalized. Other tools may have stored a host
/// that [`parse_host`] rejects or normalizes.
fn has_host(acl: &Acl, host: &str) -> bool {
    acl.entry.host == host || parse_host(host).is_ok_and(|host| acl.entry.host == host)
}

/// Returns whether the ACL is for one of the operations. Operations that its resource type does not
/// have are ignored.
fn has_operation(acl: &Acl, names: &str) -> bool {
    names.split(',').any(|name| {
        let operations = parse_operations(name, acl.resource.resource_type);
        operations.is_ok_and(|operations| operations.contains(&acl.entry.operation))
    })
}

fn parse_permission(text: &str) -> Result<Permission, &'static str> {
    // `Any` is the protocol's wildcard for filters. No ACL has this permission.
    let permission = Permission::parse(text).filter(|permission| *permission != Permission::Any);
    permission.ok_or("expected allow or deny")
}

/// Describes an ACL in words, escaped for the terminal.
fn sentence(acl: &Acl) -> String {
    terminal::name(describe(acl))
}

fn row(acl: &Acl) -> Row {
    Row {
        user: user_name(&acl.entry.principal).to_owned(),
        permission: label(acl.entry.permission.name()),
        operation: label(acl.entry.operation.name()),
        resource: resource_text(&acl.resource),
        host: acl.entry.host.clone(),
    }
}

#[cfg(test)]
mod tests {
    use ottla_client::acls::Operation;

    use super::*;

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
