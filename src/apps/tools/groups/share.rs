//! `kafka-share-groups`: lists, describes and deletes share groups, and resets their offsets.
//!
//! A share group (KIP-932) commits no offsets. For each partition it has a *start offset*, before
//! which all records are finished. The options for offsets show and change that offset.
//!
//! The output, including the column widths, reproduces that of Kafka's tool.

use ottla_base::{ErrorCode, TopicPartition};
use ottla_client::groups::ShareOffset;
use ottla_client::{
    Client, ClientError, CommittedOffsets, Group, GroupKind, GroupMember, GroupState,
    OffsetAndEpoch,
};

use crate::connect::{BOOTSTRAP_SERVER, SERVER, block_on};
use crate::groups::describe::{assignment, exists, explain_state, state_table};
use crate::groups::reset::{self, CURRENT_AND_EXPORT, POSITIONS, Plan};
use crate::groups::{
    self, check_describe, connect, delete, exception, exit_with, list, print_deleted, print_error,
    report, requires, selected, undeletable,
};
use crate::table::{Table, or_dash};
use crate::{Options, Stop};

const ACTIONS: [&str; 5] = [
    "list",
    "describe",
    "delete",
    "reset-offsets",
    "delete-offsets",
];

const OPTIONS: &str = "\
--topic <TOPIC[:PARTITION,...]>  Topic whose offsets are reset or deleted. Can be repeated.
--all-topics                     Reset the offsets of all topics of the group.";

/// States that a share group can have.
const STATES: &[GroupState] = &[GroupState::Stable, GroupState::Dead, GroupState::Empty];

pub fn run(arguments: &[String]) -> Result<(), Stop> {
    let tables = [
        SERVER,
        groups::OPTIONS,
        OPTIONS,
        POSITIONS,
        CURRENT_AND_EXPORT,
    ];
    let options = Options::parse("Manages share groups.", &tables, arguments)?;
    options.required(BOOTSTRAP_SERVER)?;
    options.exactly_one(&ACTIONS)?;
    check_options(&options)?;

    report("share", block_on(execute(&options)))
}

fn check_options(options: &Options) -> Result<(), Stop> {
    check_describe(options)?;
    requires(options, "delete", &["group", "all-groups"])?;
    requires(options, "delete-offsets", &["group"])?;
    requires(options, "delete-offsets", &["topic"])?;

    requires(options, "reset-offsets", &["group"])?;
    requires(
        options,
        "reset-offsets",
        &["topic", "all-topics", "from-file"],
    )?;
    requires(options, "reset-offsets", &["dry-run", "execute"])?;
    requires(
        options,
        "reset-offsets",
        &[
            "to-datetime",
            "to-earliest",
            "to-latest",
            "to-offset",
            "to-current",
            "from-file",
        ],
    )?;
    if options.has("reset-offsets") {
        reset::check_options(options)?;
        options.exclude("topic", &["all-topics", "from-file"])?;
        options.exclude("all-topics", &["from-file"])?;
    }

    options.exclude("delete", &["all-topics"])?;
    options.exclude("group", &["all-groups", "list"])?;
    options.exclude("topic", &["list", "describe", "delete"])
}

async fn execute(options: &Options) -> Result<(), Stop> {
    let client = connect(options).await?;
    if options.has("list") {
        return list(&client, options, GroupKind::Share, STATES).await;
    }
    if options.has("reset-offsets") {
        return reset(&client, options).await;
    }
    if options.has("delete-offsets") {
        return delete_offsets(&client, options).await;
    }

    let groups = selected(&client, options, GroupKind::Share).await?;
    let groups: Vec<&str> = groups.iter().map(String::as_str).collect();
    if options.has("delete") {
        let undeletable = undeletable(&client, GroupKind::Share, &groups).await?;
        let results = delete(&client, &groups, undeletable).await?;
        print_deleted("share", &results);
        return Ok(());
    }
    describe(&client, options, &groups).await
}

async fn describe(client: &Client, options: &Options, groups: &[&str]) -> Result<(), Stop> {
    let is_verbose = options.has("verbose");
    for (_, group) in client.describe_share_groups(groups).await? {
        let group = group.map_err(|error| Stop::Failed(exception(error)))?;
        if options.has("members") {
            print_members(&group, is_verbose);
        } else if options.has("state") {
            explain_state(&group);
            println!("\n{}", state_table(&group, is_verbose));
        } else {
            print_offsets(client, &group.id, is_verbose).await?;
        }
    }
    Ok(())
}

async fn print_offsets(client: &Client, group: &str, is_verbose: bool) -> Result<(), Stop> {
    let offsets = client.share_offsets(group).await?;
    if offsets.is_empty() {
        println!("\nShare group '{group}' has no offset information.");
        return Ok(());
    }

    let mut rows: Vec<(TopicPartition, Option<ShareOffset>)> = Vec::new();
    for (partition, offset) in offsets {
        // A partition gets dashes for its epoch, offset and lag if its state cannot be read, or if
        // it has no start offset because the group has not read it.
        let offset = offset.ok().filter(|offset| offset.start.is_some());
        rows.push((partition, offset));
    }

    let mut table = Table::new(&rows);
    table.column("GROUP", 15, |_| group);
    table.column("TOPIC", 15, |(partition, _)| &partition.topic);
    table.fixed("PARTITION", 10, |(partition, _)| partition.partition);
    if is_verbose {
        table.fixed("LEADER-EPOCH", 13, |(_, offset)| {
            or_dash(offset.and_then(|offset| offset.leader_epoch))
        });
    }
    table.fixed("START-OFFSET", 13, |(_, offset)| {
        or_dash(offset.and_then(|offset| offset.start))
    });
    table.fixed("LAG", 0, |(_, offset)| {
        or_dash(offset.and_then(|offset| offset.lag))
    });
    println!("\n{table}");
    Ok(())
}

fn print_members(group: &Group, is_verbose: bool) {
    explain_state(group);
    if !exists(group) || group.members.is_empty() {
        return;
    }

    let mut members: Vec<&GroupMember> = group.members.iter().collect();
    members.sort_by(|a, b| a.id.cmp(&b.id));

    let mut table = Table::new(&members);
    table.column("GROUP", 15, |_| &group.id);
    table.column("CONSUMER-ID", 15, |member| &member.id);
    table.column("HOST", 15, |member| &member.host);
    table.column("CLIENT-ID", 15, |member| &member.client_id);
    table.fixed("#PARTITIONS", 12, |member| member.assignment.len());
    if is_verbose {
        table.fixed("MEMBER-EPOCH", 13, |member| or_dash(member.epoch));
    }
    table.fixed("ASSIGNMENT", 0, |member| match &member.assignment[..] {
        [] => String::new(),
        partitions => assignment(partitions),
    });
    println!("\n{table}");
}

/// Computes and prints the new start offsets of an empty group. With `--execute`, sets them.
async fn reset(client: &Client, options: &Options) -> Result<(), Stop> {
    let id = options.required("group")?;
    check_inactive(client, id).await?;

    let partitions: Vec<TopicPartition> = if options.has("topic") {
        let topics: Vec<&str> = options.values("topic").collect();
        reset::parse_topics(client, options, &topics).await?
    } else {
        client.share_offsets(id).await?.into_keys().collect()
    };
    // The start offsets take the place of committed offsets. Only `--to-current` needs them,
    // because this tool has no `--shift-by`.
    let current = if options.has("to-current") {
        start_offsets(client, id).await?
    } else {
        CommittedOffsets::new()
    };
    let offsets = reset::new_offsets(client, options, id, &partitions, &current).await?;

    if options.has("execute") {
        let result = client.alter_share_offsets(id, &offsets).await;
        result.map_err(|error| match error {
            ClientError::Api(error) => {
                Stop::Failed(format!("{error} {}", reset::not_altered(&offsets)))
            }
            error => error.into(),
        })?;
    }

    let mut plan = Plan::new();
    // An empty plan is printed as an empty line, without the heading of the table.
    if !offsets.is_empty() {
        plan.insert(id.to_owned(), offsets);
    }
    reset::print_plan(&plan, options, GroupKind::Share);
    Ok(())
}

/// Ends the tool if the group has members or cannot be described.
async fn check_inactive(client: &Client, id: &str) -> Result<(), Stop> {
    let mut groups = client.describe_share_groups(&[id]).await?;
    match groups.remove(id) {
        Some(Ok(group)) if !group.state.is_inactive() => {
            Err(exit_with(&format!("Share group '{id}' is not empty.")))
        }
        Some(Err(error)) if error.code != ErrorCode::GroupIdNotFound => {
            Err(exit_with(&error.message))
        }
        // A missing group is not an error, because setting the offsets creates it.
        _ => Ok(()),
    }
}

/// Returns the start offsets of the partitions that have one. Fails if the state of a partition
/// cannot be read, because `--to-current` would move the group to the end of that partition.
async fn start_offsets(client: &Client, group: &str) -> Result<CommittedOffsets, Stop> {
    let mut starts = CommittedOffsets::new();
    for (partition, offset) in client.share_offsets(group).await? {
        let offset = offset.map_err(|error| Stop::Failed(format!("{partition}: {error}")))?;
        if let Some(start) = offset.start {
            let start = OffsetAndEpoch {
                offset: start,
                leader_epoch: offset.leader_epoch,
            };
            starts.insert(partition, start);
        }
    }
    Ok(starts)
}

async fn delete_offsets(client: &Client, options: &Options) -> Result<(), Stop> {
    let group = options.required("group")?;
    let topics: Vec<&str> = options.values("topic").collect();

    let results = match client.delete_share_offsets(group, &topics).await {
        Ok(results) => results,
        // An error of the whole request is also listed for each topic.
        Err(ClientError::Api(error)) => {
            print_error(&error.message);
            topics
                .iter()
                .map(|topic| ((*topic).to_owned(), Err(error.clone())))
                .collect()
        }
        Err(error) => return Err(error.into()),
    };

    let mut table = Table::new(&results);
    table.column("TOPIC", 15, |(topic, _)| topic);
    table.fixed("STATUS", 0, |(_, result)| match result {
        Ok(()) => "Successful".to_owned(),
        Err(error) => format!("Error: {}", error.message),
    });
    println!("\n{table}");
    Ok(())
}
