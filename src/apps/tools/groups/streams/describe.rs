//! `kafka-streams-groups --describe`: the offsets, members and state of groups.
//!
//! A *task* processes one partition number of a subtopology. An active task reads the input, while
//! standby and warmup tasks only keep a copy of its state. The layout of the tables reproduces that
//! of Kafka's tool.

use std::collections::{BTreeMap, BTreeSet};

use ottla_base::TopicPartition;
use ottla_client::groups::streams::{Assignment, StreamsGroup, TaskIds};
use ottla_client::{Client, GroupState, Isolation, OffsetSpec, join};

use crate::groups::describe::{explain_state, state_table};
use crate::groups::{exception, execution_exception};
use crate::table::{Table, or_dash};
use crate::{Options, Stop};

/// Prints what the options select for a group.
pub async fn describe(client: &Client, options: &Options, id: &str) -> Result<(), Stop> {
    let group = client
        .describe_streams_group(id)
        .await
        .map_err(|error| Stop::Failed(exception(error)))?;
    let is_verbose = options.has("verbose");

    if options.has("state") {
        let group = group.as_group();
        explain_state(&group);
        println!("{}", state_table(&group, is_verbose));
        return Ok(());
    }

    let has_members = group.state() != GroupState::Dead && !group.description.members.is_empty();
    if options.has("members") {
        if has_members {
            print_members(&group, is_verbose);
        }
        return Ok(());
    }

    // The offsets are fetched even for a group without members, so a failed request is still
    // reported.
    let offsets = offsets(client, &group).await?;
    if has_members {
        print_offsets(id, &offsets, is_verbose);
    }
    Ok(())
}

fn print_members(group: &StreamsGroup, is_verbose: bool) {
    let mut table = Table::new(&group.description.members);
    table.column("GROUP", 15, |_| &group.description.group_id);
    if is_verbose {
        table.fixed("TARGET-ASSIGNMENT-EPOCH", 25, |_| {
            group.description.assignment_epoch
        });
        table.fixed("TOPOLOGY-EPOCH", 15, |member| member.topology_epoch);
        // Kafka's tool prints these two columns without a space between them.
        table.skip_space();
    }
    table.column("MEMBER", 15, |member| &member.member_id);
    if is_verbose {
        let protocol = |is_classic| if is_classic { "classic" } else { "streams" };
        table.fixed("MEMBER-PROTOCOL", 15, |member| protocol(member.is_classic));
        table.fixed("MEMBER-EPOCH", 15, |member| member.member_epoch);
    }
    table.column("PROCESS", 15, |member| &member.process_id);
    table.column("CLIENT-ID", 15, |member| &member.client_id);
    table.fixed("ASSIGNMENTS", 0, |member| {
        let mut text = format_assignment(&member.assignment, "");
        if is_verbose {
            text += &format_assignment(&member.target_assignment, "TARGET-");
        }
        text
    });
    println!("{table}");
}

/// Formats the tasks of a member by type, such as `ACTIVE: 0:[0,1]; `.
fn format_assignment(assignment: &Assignment, prefix: &str) -> String {
    let mut text = String::new();
    for (kind, tasks) in [
        ("ACTIVE", &assignment.active_tasks),
        ("STANDBY", &assignment.standby_tasks),
        ("WARMUP", &assignment.warmup_tasks),
    ] {
        if !tasks.is_empty() {
            let tasks = join(tasks.iter().map(format_tasks), "");
            text += &format!("{prefix}{kind}: {tasks}");
        }
    }
    text
}

fn format_tasks(tasks: &TaskIds) -> String {
    let partitions = join(&tasks.partitions, ",");
    format!("{}:[{partitions}]; ", tasks.subtopology_id)
}

/// Position of a group in a partition.
struct Offset {
    partition: TopicPartition,
    committed: Option<i64>,
    leader_epoch: Option<i32>,
    end: i64,
    /// If there is no committed offset, the lag is the number of records in the partition.
    lag: i64,
}

/// Returns the offsets of all partitions that have an active task.
async fn offsets(client: &Client, group: &StreamsGroup) -> Result<Vec<Offset>, Stop> {
    let members = group.description.members.iter();
    let partitions: BTreeSet<TopicPartition> = members
        .flat_map(|member| group.partitions(&member.assignment))
        .collect();

    let committed = client
        .group_offsets(&group.description.group_id)
        .await
        .map_err(execution_exception)?;
    let starts = lookup_offsets(client, &partitions, OffsetSpec::Earliest).await?;
    let ends = lookup_offsets(client, &partitions, OffsetSpec::Latest).await?;

    let mut offsets = Vec::new();
    // Both maps have the same keys, so their entries line up.
    for ((partition, start), end) in starts.into_iter().zip(ends.into_values()) {
        let committed = committed.get(&partition);
        let position = committed.map_or(start, |committed| committed.offset);
        offsets.push(Offset {
            partition,
            committed: committed.map(|committed| committed.offset),
            leader_epoch: committed.and_then(|committed| committed.leader_epoch),
            end,
            lag: end - position,
        });
    }
    Ok(offsets)
}

/// Returns an offset for each partition. Fails if one of the lookups fails.
async fn lookup_offsets(
    client: &Client,
    partitions: &BTreeSet<TopicPartition>,
    spec: OffsetSpec,
) -> Result<BTreeMap<TopicPartition, i64>, Stop> {
    let specs = partitions
        .iter()
        .map(|partition| (partition.clone(), spec))
        .collect();
    let results = client
        .lookup_offsets(&specs, Isolation::ReadUncommitted)
        .await;

    let mut offsets = BTreeMap::new();
    for (partition, result) in results {
        let listed = result.map_err(|error| Stop::Failed(exception(error)))?;
        offsets.insert(partition, listed.offset.unwrap_or_default());
    }
    Ok(offsets)
}

fn print_offsets(group: &str, offsets: &[Offset], is_verbose: bool) {
    let mut table = Table::new(offsets);
    table.column("GROUP", 15, |_| group);
    table.column("TOPIC", 15, |row| &row.partition.topic);
    table.fixed("PARTITION", 10, |row| row.partition.partition);
    if is_verbose {
        table.fixed("CURRENT-OFFSET", 15, |row| or_dash(row.committed));
        table.fixed("LEADER-EPOCH", 15, |row| or_dash(row.leader_epoch));
        table.fixed("LOG-END-OFFSET", 15, |row| row.end);
    }
    table.fixed("OFFSET-LAG", if is_verbose { 15 } else { 0 }, |row| row.lag);
    println!("{table}");
}
