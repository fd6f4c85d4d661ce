//! Code shared by the group tools: options, error output, listing groups and deleting groups.
//!
//! Scripts may depend on the output of Kafka's tools, so it is reproduced with its quirks: many
//! errors go to standard output, carry the names of Java's exceptions, and leave the exit code at
//! 0.

pub mod consumer;
mod csv;
mod describe;
pub mod list;
mod reset;
pub mod share;
pub mod streams;
pub mod streams_application_reset;
mod times;

use std::collections::BTreeMap;
use std::time::Duration;

use ottla_client::terminal;
use ottla_client::{ApiError, Client, ClientError, GroupKind, GroupState, ListedGroup, join};
use thiserror::Error;

use crate::connect::connect_within;
use crate::table::Table;
use crate::{Options, Stop};

/// Options common to all group tools.
pub const OPTIONS: &str = "\
--list               List the groups.
--describe           Show the offsets and the lag of groups, or their members or state.
--delete             Delete groups without members, and their offsets.
--reset-offsets      Change the offsets of groups without members.
--delete-offsets     Delete the offsets of topics.
--group <ID>         The group. Can be repeated.
--all-groups         Select all groups.
--offsets            With --describe: show offsets and lag. This is the default.
--members            With --describe: show the members.
--state [STATE,...]  With --describe: show the state. With --list: only list groups in these \
                           states.
--verbose            With --describe: show more columns.
--dry-run            With --reset-offsets: only show the new offsets.
--execute            With --reset-offsets: change the offsets.
--timeout <MS>       Time limit for each operation. Default: 30000.";

/// Default of `--timeout`.
const TIMEOUT_MS: i64 = 30_000;

/// Connects to the cluster. `--timeout` limits each operation.
pub async fn connect(options: &Options) -> Result<Client, Stop> {
    let timeout_ms = number(options, "timeout")?.unwrap_or(TIMEOUT_MS);
    // A negative timeout is treated as 0.
    let timeout = Duration::from_millis(timeout_ms.try_into().unwrap_or_default());
    connect_within(options, Some(timeout)).await
}

/// Prints an error that does not end the tool.
pub fn print_error(message: &str) {
    println!("\nError: {message}");
}

/// Prints an error to standard error, and ends the tool with a failure.
pub fn exit_with(message: &str) -> Stop {
    eprintln!("{message}");
    Stop::Code(1)
}

/// Prints the error of a failed request to standard output and returns `Ok`, so the exit code is 0.
/// Other errors, such as invalid arguments, are passed on. `kind` is the group type.
pub fn report(kind: &str, result: Result<(), Stop>) -> Result<(), Stop> {
    match result {
        Err(Stop::Failed(reason)) => {
            print_error(&format!(
                "Executing {kind} group command failed due to {reason}"
            ));
            Ok(())
        }
        result => result,
    }
}

/// Formats an error like the Java exception that Kafka's tools print.
pub fn exception(error: impl Into<ClientError>) -> String {
    match error.into() {
        ClientError::Api(error) => error.java_text(),
        error => error.to_string(),
    }
}

/// Formats an error like a Java exception that is wrapped in an `ExecutionException`, as Kafka's
/// tools print it.
pub fn execution_exception(error: impl Into<ClientError>) -> Stop {
    let error = exception(error);
    Stop::Failed(format!("java.util.concurrent.ExecutionException: {error}"))
}

/// Returns a numeric option. The tools report an invalid number like a failed request.
pub fn number(options: &Options, name: &str) -> Result<Option<i64>, Stop> {
    options.number(name).map_err(Stop::without_usage)
}

/// Fails if an action is given without one of the options that it needs.
pub fn requires(options: &Options, action: &str, names: &[&str]) -> Result<(), Stop> {
    if !options.has(action) || names.iter().any(|name| options.has(name)) {
        return Ok(());
    }

    let names = join(names.iter().map(|name| format!("--{name}")), " or ");
    Err(options.usage(format!("--{action} requires {names}")))
}

/// Checks `--describe` and the options that refine it.
pub fn check_describe(options: &Options) -> Result<(), Stop> {
    requires(options, "describe", &["group", "all-groups"])?;
    for option in ["members", "offsets", "verbose"] {
        requires(options, option, &["describe"])?;
    }
    requires(options, "state", &["describe", "list"])?;

    if options.has("describe") && options.value("state").is_some() {
        return Err(options.usage("--state takes no value with --describe"));
    }

    options.exclude("members", &["offsets", "state"])?;
    options.exclude("offsets", &["state"])
}

/// Returns all groups of a type.
async fn listed(client: &Client, kind: GroupKind) -> Result<Vec<ListedGroup>, ClientError> {
    let mut groups = client.list_groups().await?;
    groups.retain(|group| group.kind == Some(kind));
    Ok(groups)
}

/// Returns the ids of the groups that `--group` or `--all-groups` selects.
pub async fn selected(
    client: &Client,
    options: &Options,
    kind: GroupKind,
) -> Result<Vec<String>, ClientError> {
    if options.has("all-groups") {
        let groups = listed(client, kind).await?;
        return Ok(groups.into_iter().map(|group| group.id).collect());
    }
    Ok(options.values("group").map(str::to_owned).collect())
}

/// Lists the groups of a type. With `--state`, also prints their states; `states` contains the
/// valid values of that option.
pub async fn list(
    client: &Client,
    options: &Options,
    kind: GroupKind,
    states: &[GroupState],
) -> Result<(), Stop> {
    let states = parse_states(options, states)?;
    let mut groups = listed(client, kind).await?;
    if !options.has("state") {
        print_ids(&groups);
        return Ok(());
    }

    groups.retain(|group| has_state(group, &states));

    let mut table = Table::new(&groups);
    table.column("GROUP", 15, |group| &group.id);
    table.fixed("STATE", 0, |group| {
        group.state.map_or("Unknown", GroupState::name)
    });
    println!("{table}");
    Ok(())
}

/// Prints one group id per line.
pub fn print_ids(groups: &[ListedGroup]) {
    for group in groups {
        println!("{}", terminal::name(&group.id));
    }
}

/// Returns whether the group is in one of the states. An empty list matches all groups.
pub fn has_state(group: &ListedGroup, states: &[GroupState]) -> bool {
    states.is_empty() || group.state.is_some_and(|state| states.contains(&state))
}

/// Parses the list in `--state`, which may only contain `valid` states.
pub fn parse_states(options: &Options, valid: &[GroupState]) -> Result<Vec<GroupState>, Stop> {
    parse_list(options, "state", |name| {
        let state = GroupState::parse(name);
        valid.contains(&state).then_some(state)
    })
}

/// Parses the comma-separated values of an option. `parse` returns `None` for an invalid value.
pub fn parse_list<T>(
    options: &Options,
    name: &str,
    parse: impl Fn(&str) -> Option<T>,
) -> Result<Vec<T>, Stop> {
    let values = options.value(name).unwrap_or_default();
    if values.is_empty() {
        return Ok(Vec::new());
    }

    let invalid = |value: &str| options.usage(format!("invalid {name} '{value}' of groups"));
    values
        .split(',')
        .map(|value| parse(value.trim()).ok_or_else(|| invalid(value)))
        .collect()
}

/// Why a group was not deleted. The message is the exception that Kafka's tools print.
#[derive(Debug, Error)]
pub enum DeletionError {
    #[error(
        "org.apache.kafka.common.errors.GroupIdNotFoundException: Group '{id}' is not a share \
         group."
    )]
    ShareGroupNotFound { id: String },
    #[error(
        "java.lang.IllegalArgumentException: Group '{id}' does not exist or is not a {} group.",
        .kind.name().to_lowercase()
    )]
    NotFound { kind: GroupKind, id: String },
    #[error("java.lang.IllegalStateException: {} group '{id}' group state is DEAD.", .kind.name())]
    Dead { kind: GroupKind, id: String },
    #[error(
        "org.apache.kafka.common.errors.GroupNotEmptyException: {} group '{id}' is not EMPTY.",
        .kind.name()
    )]
    NotEmpty { kind: GroupKind, id: String },
    #[error("{}", .0.java_text())]
    Api(ApiError),
}

/// Deletion result of each group, by group id.
pub type Deletions = BTreeMap<String, Result<(), DeletionError>>;

/// Returns an error for each group that cannot be deleted because it has members or is not of this
/// type.
pub async fn undeletable(
    client: &Client,
    kind: GroupKind,
    ids: &[&str],
) -> Result<Deletions, ClientError> {
    let groups = listed(client, kind).await?;

    let mut errors = Deletions::new();
    for id in ids {
        if let Err(error) = check_deletable(&groups, kind, (*id).to_owned()) {
            errors.insert((*id).to_owned(), Err(error));
        }
    }
    Ok(errors)
}

/// Fails unless `id` is one of `groups` and is empty. If the broker has not reported a state, the
/// check passes and the coordinator decides.
fn check_deletable(
    groups: &[ListedGroup],
    kind: GroupKind,
    id: String,
) -> Result<(), DeletionError> {
    match groups.iter().find(|group| group.id == id) {
        None if kind == GroupKind::Share => Err(DeletionError::ShareGroupNotFound { id }),
        None => Err(DeletionError::NotFound { kind, id }),
        Some(group) => match group.state {
            None | Some(GroupState::Empty) => Ok(()),
            Some(GroupState::Dead) => Err(DeletionError::Dead { kind, id }),
            Some(_) => Err(DeletionError::NotEmpty { kind, id }),
        },
    }
}

/// Deletes groups, and adds the outcomes to `results`. Groups that are already in `results` have
/// failed an earlier check, and are skipped.
pub async fn delete(
    client: &Client,
    groups: &[&str],
    mut results: Deletions,
) -> Result<Deletions, ClientError> {
    let deletable: Vec<&str> = groups
        .iter()
        .copied()
        .filter(|group| !results.contains_key(*group))
        .collect();

    for (group, result) in client.delete_groups(&deletable).await? {
        results.insert(group, result.map_err(DeletionError::Api));
    }
    Ok(results)
}

/// Prints the result of a deletion. `kind` is the type of the groups.
pub fn print_deleted(kind: &str, results: &Deletions) {
    let deleted = results.iter().filter(|(_, result)| result.is_ok());
    let deleted = join(deleted.map(|(group, _)| format!("'{group}'")), ", ");

    if results.values().all(Result::is_ok) {
        // `kafka-streams-groups` prints an empty pair of quotes if there are no groups.
        let is_quoted = kind == "streams" && deleted.is_empty();
        let deleted = if is_quoted { "''" } else { &deleted };
        println!("Deletion of requested {kind} groups ({deleted}) was successful.");
        return;
    }

    print_error(&format!("Deletion of some {kind} groups failed:"));
    for (group, result) in results {
        if let Err(reason) = result {
            println!("* Group '{group}' could not be deleted due to: {reason}");
        }
    }

    if !deleted.is_empty() {
        // Only `kafka-streams-groups` ends this line with a period.
        let end = if kind == "streams" { "." } else { "" };
        println!("\nThese {kind} groups were deleted successfully: {deleted}{end}");
    }
}
