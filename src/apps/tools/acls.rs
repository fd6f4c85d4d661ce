//! `kafka-acls`: list, add and remove access control lists.
//!
//! `--producer` and `--consumer` are *roles*: shorthands for the operations that such a client
//! needs on each type of resource. They replace `--operation`.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::io::stdin;

use ottla_client::acls::{
    Acl, AclEntry, AclFilter, CLUSTER, Operation, PatternType, Permission, ResourcePattern,
    ResourceType,
};
use ottla_client::join;
use ottla_client::terminal;

use super::connect::{
    BOOTSTRAP_CONTROLLER, BOOTSTRAP_SERVER, CONTROLLER, SERVER, block_on, connect,
};
use super::{Options, Stop, bail};

const OPTIONS: &str = "\
--list                          List ACLs, optionally only those of the given resources.
--add                           Add ACLs to the given resources.
--remove                        Remove ACLs from the given resources.
--topic <NAME>                  A topic; * stands for all topics.
--group <ID>                    A consumer group; * stands for all groups.
--cluster                       The cluster itself.
--transactional-id <ID>         A transactional id; * stands for all.
--delegation-token <ID>         A delegation token; * stands for all.
--user-principal <TYPE:NAME>    A user whose tokens others may create or describe.
--resource-pattern-type <TYPE>  literal (the default), prefixed, or to list and remove: any, match \
                       (all ACLs that apply to the resource).
--operation <NAME>              Operation to allow or deny, such as Read. Default: all.
--allow-principal <TYPE:NAME>   Principal that gets the permission.
--deny-principal <TYPE:NAME>    Principal that is refused, even if another ACL allows the \
                       operation.
--allow-host <IP>               Address from which the principal is allowed. Default: all.
--deny-host <IP>                Address from which the principal is denied. Default: all.
--principal [TYPE:NAME]         With --list: only ACLs of this principal.
--producer                      All operations that a producer needs for --topic.
--consumer                      All operations that a consumer needs for --topic and --group.
--idempotent                    With --producer: allow idempotent writes.
--force                         Remove ACLs without confirmation.";

/// ACL entries, grouped by the resource that they apply to.
type AclsByResource = BTreeMap<ResourcePattern, BTreeSet<AclEntry>>;

/// How the command line selects the operations of the ACLs.
enum OperationSource {
    /// `--producer` or `--consumer`, whose operations depend on the type of resource.
    Roles,
    /// `--operation` or its default, which applies to every resource.
    Explicit(Vec<Operation>),
}

pub fn run(arguments: &[String]) -> Result<(), Stop> {
    let options = Options::parse(
        "Manages the access control lists of a cluster.",
        &[SERVER, CONTROLLER, OPTIONS],
        arguments,
    )?;
    check_options(&options)?;

    let result = if options.has("add") {
        block_on(add(&options))
    } else if options.has("remove") {
        block_on(remove(&options))
    } else {
        block_on(list(&options))
    };
    result.map_err(|stop| stop.on_stdout("Error while executing ACL command: "))
}

/// Rejects invalid combinations of options.
fn check_options(options: &Options) -> Result<(), Stop> {
    options.exactly_one(&[BOOTSTRAP_SERVER, BOOTSTRAP_CONTROLLER])?;
    options.exactly_one(&["list", "add", "remove"])?;

    let roles_and_principals = [
        "producer",
        "consumer",
        "allow-host",
        "allow-principal",
        "deny-host",
        "deny-principal",
    ];
    options.exclude("list", &roles_and_principals)?;
    options.exclude("producer", &["operation", "deny-principal", "deny-host"])?;
    options.exclude("consumer", &["operation", "deny-principal", "deny-host"])?;

    let has = |name| options.has(name);
    if has("principal") && !has("list") {
        return Err(options.usage("--principal requires --list."));
    }
    if has("producer") && !has("topic") {
        return Err(options.usage("--producer requires --topic."));
    }
    if has("idempotent") && !has("producer") {
        return Err(options.usage("--idempotent requires --producer."));
    }
    if has("consumer") && !(has("topic") && has("group")) {
        return Err(options.usage("--consumer requires --topic and --group."));
    }

    let is_only_consumer = has("consumer") && !has("producer");
    let has_producer_resource = has("cluster") || has("transactional-id");
    if is_only_consumer && has_producer_resource {
        return Err(
            options.usage("--consumer cannot be used with --cluster or --transactional-id.")
        );
    }
    Ok(())
}

async fn add(options: &Options) -> Result<(), Stop> {
    let pattern = pattern_type(options)?;
    // `any` and `match` only select existing ACLs. An ACL cannot be stored with these types.
    if !matches!(pattern, PatternType::Literal | PatternType::Prefixed) {
        let message = format!("--resource-pattern-type {pattern} is not possible with --add.");
        return Err(options.usage(message));
    }

    let requested = requested_acls(options)?;
    if requested.values().any(BTreeSet::is_empty) {
        return Err(options.usage("--add requires --allow-principal or --deny-principal."));
    }

    let client = connect(options).await?;
    for (resource, entries) in requested {
        let existing = client
            .describe_acls(&AclFilter::of_resource(&resource))
            .await?;

        let acls = entries.into_iter().map(|entry| Acl {
            resource: resource.clone(),
            entry,
        });
        let (duplicates, new): (Vec<Acl>, Vec<Acl>) = acls.partition(|acl| existing.contains(acl));
        for acl in duplicates {
            println!("Acl {acl} already exists.");
        }

        if !new.is_empty() {
            let entries = indented_lines(new.iter().map(|acl| &acl.entry));
            println!("Adding ACLs for resource `{resource}`: \n {entries}\n");
            client.create_acls(&new).await?;
        }
    }
    Ok(())
}

/// Removes the requested ACLs. If no principal is given, removes all ACLs of each resource.
async fn remove(options: &Options) -> Result<(), Stop> {
    let requested = requested_acls(options)?;
    let client = connect(options).await?;

    for (resource, entries) in requested {
        let filter = AclFilter::of_resource(&resource);
        let (question, filters) = if entries.is_empty() {
            let question = format!(
                "Are you sure you want to delete all ACLs for resource filter `{resource}`? (y/n)"
            );
            (question, vec![filter])
        } else {
            let question = format!(
                "Are you sure you want to remove ACLs: \n {}\n from resource filter `{resource}`? \
                 (y/n)",
                indented_lines(&entries)
            );
            let filters = entries.iter().map(|entry| filter.clone().with_entry(entry));
            (question, filters.collect())
        };

        let is_confirmed = options.has("force") || confirm(&question)?;
        if is_confirmed {
            client.delete_acls(&filters).await?;
        }
    }
    Ok(())
}

/// Prints a question and returns whether the answer on standard input is `y`.
fn confirm(question: &str) -> Result<bool, Stop> {
    println!("{question}");

    let mut answer = String::new();
    let read_bytes = stdin().read_line(&mut answer).map_err(Stop::failed)?;
    if read_bytes == 0 {
        bail!("no answer; use --force to remove ACLs without confirmation");
    }

    Ok(answer.trim().eq_ignore_ascii_case("y"))
}

async fn list(options: &Options) -> Result<(), Stop> {
    let resources = resources(options)?;
    let principals: Vec<String> = principals(options, "principal")?;

    let client = connect(options).await?;
    let filters = match resources.as_slice() {
        // The default filter matches all ACLs.
        [] => vec![AclFilter::default()],
        resources => resources.iter().map(AclFilter::of_resource).collect(),
    };
    let mut acls = AclsByResource::new();
    for filter in &filters {
        for acl in client.describe_acls(filter).await? {
            acls.entry(acl.resource).or_default().insert(acl.entry);
        }
    }

    if principals.is_empty() {
        print_entries(&acls, |_| true);
    }
    for principal in &principals {
        println!("ACLs for principal `{principal}`");
        print_entries(&acls, |entry| entry.principal == *principal);
    }
    Ok(())
}

fn print_entries(acls: &AclsByResource, is_wanted: impl Fn(&AclEntry) -> bool) {
    for (resource, entries) in acls {
        let entries: Vec<&AclEntry> = entries.iter().filter(|entry| is_wanted(entry)).collect();
        if !entries.is_empty() {
            let resource = terminal::name(resource);
            let entries = indented_lines(entries);
            println!("Current ACLs for resource `{resource}`:\n{entries}\n");
        }
    }
}

fn indented_lines(entries: impl IntoIterator<Item = impl Display>) -> String {
    let lines = entries
        .into_iter()
        .map(|entry| format!("\t{}", terminal::name(entry)));
    join(lines, "\n")
}

/// Returns the ACL entries that the options describe, by resource. The entries are empty if no
/// principal is given.
fn requested_acls(options: &Options) -> Result<AclsByResource, Stop> {
    let operation_source = if options.has("producer") || options.has("consumer") {
        OperationSource::Roles
    } else {
        OperationSource::Explicit(operations(options)?)
    };

    // `entries` parses the principals later. They are validated here already, so that an invalid
    // principal is reported before an invalid resource.
    principals(options, "allow-principal")?;
    principals(options, "deny-principal")?;

    let resources = resources(options)?;
    if resources.is_empty() {
        return Err(options.usage(
            "Specify at least one resource: --topic, --group, --cluster, --transactional-id, \
             --delegation-token or --user-principal.",
        ));
    }

    let mut acls = AclsByResource::new();
    for resource in resources {
        let resource_type = resource.resource_type;
        let operations = match &operation_source {
            OperationSource::Roles => role_operations(options, resource_type),
            OperationSource::Explicit(operations) => operations.clone(),
        };
        // The roles imply no operations for some resource types.
        if operations.is_empty() {
            continue;
        }

        let entries = entries(options, &operations)?;
        check_operations(options, resource_type, &entries)?;
        acls.insert(resource, entries);
    }

    Ok(acls)
}

/// Returns the operations that `--producer` and `--consumer` imply for a type of resource.
fn role_operations(options: &Options, resource_type: ResourceType) -> Vec<Operation> {
    // On the cluster, the producer role grants only IdempotentWrite, which needs `--idempotent`.
    let applies_to_producer = resource_type != ResourceType::Cluster || options.has("idempotent");

    let mut operations = Vec::new();
    if options.has("producer") && applies_to_producer {
        operations.extend_from_slice(resource_type.producer_operations());
    }
    if options.has("consumer") {
        operations.extend_from_slice(resource_type.consumer_operations());
    }
    operations
}

/// Fails if an entry has an operation that does not exist for this type of resource.
fn check_operations(
    options: &Options,
    resource: ResourceType,
    entries: &BTreeSet<AclEntry>,
) -> Result<(), Stop> {
    let possible = resource.operations();
    let is_possible = |operation| operation == Operation::All || possible.contains(&operation);
    if entries.iter().all(|entry| is_possible(entry.operation)) {
        return Ok(());
    }

    let message = format!(
        "Operations on {resource} are ALL, {}.",
        join(possible, ", ")
    );
    Err(options.usage(message))
}

/// Parses `--operation`. The default is all operations.
fn operations(options: &Options) -> Result<Vec<Operation>, Stop> {
    let parse = |name: &str| {
        let unknown = || options.usage(format!("Unknown operation {name}."));
        Operation::parse(name.trim()).ok_or_else(unknown)
    };

    if options.has("operation") {
        options.values("operation").map(parse).collect()
    } else {
        Ok(vec![Operation::All])
    }
}

/// Returns an entry for each combination of principal, host and operation.
fn entries(options: &Options, operations: &[Operation]) -> Result<BTreeSet<AclEntry>, Stop> {
    let mut entries = BTreeSet::new();
    for (permission, principal_option, host_option) in [
        (Permission::Allow, "allow-principal", "allow-host"),
        (Permission::Deny, "deny-principal", "deny-host"),
    ] {
        let hosts: Vec<&str> = if options.has(host_option) {
            options.values(host_option).map(str::trim).collect()
        } else {
            vec!["*"]
        };

        for principal in principals(options, principal_option)? {
            for host in &hosts {
                entries.extend(operations.iter().map(|operation| AclEntry {
                    principal: principal.clone(),
                    host: (*host).to_owned(),
                    operation: *operation,
                    permission,
                }));
            }
        }
    }

    Ok(entries)
}

/// Returns the values of `option`, which must have the form `TYPE:NAME`.
fn principals(options: &Options, option: &str) -> Result<Vec<String>, Stop> {
    let check = |principal: &str| match principal.trim() {
        principal if principal.contains(':') => Ok(principal.to_owned()),
        principal => Err(Stop::failed(format!(
            "expected a string in format principalType:principalName but got {principal}"
        ))),
    };
    options.values(option).map(check).collect()
}

/// Returns the resource patterns that `--topic`, `--group` and the other resource options name.
fn resources(options: &Options) -> Result<Vec<ResourcePattern>, Stop> {
    let pattern_type = pattern_type(options)?;
    let pattern = |resource_type, name: &str| ResourcePattern {
        resource_type,
        name: name.trim().to_owned(),
        pattern_type,
    };

    let mut resources = Vec::new();
    for (option, resource_type) in [
        ("topic", ResourceType::Topic),
        ("group", ResourceType::Group),
        ("transactional-id", ResourceType::TransactionalId),
        ("delegation-token", ResourceType::DelegationToken),
        ("user-principal", ResourceType::User),
    ] {
        for name in options.values(option) {
            resources.push(pattern(resource_type, name));
        }
    }

    // `--idempotent` implies the cluster, because IdempotentWrite is an operation on the cluster.
    // The cluster has one fixed name. As in Kafka's tool, it is left out unless the pattern type is
    // `literal`.
    let with_cluster = options.has("cluster") || options.has("idempotent");
    if with_cluster && pattern_type == PatternType::Literal {
        resources.push(pattern(ResourceType::Cluster, CLUSTER));
    }

    Ok(resources)
}

fn pattern_type(options: &Options) -> Result<PatternType, Stop> {
    let name = options.value("resource-pattern-type").unwrap_or("literal");
    let unknown = || options.usage(format!("Unknown resource pattern type {name}."));
    PatternType::parse(name).ok_or_else(unknown)
}
