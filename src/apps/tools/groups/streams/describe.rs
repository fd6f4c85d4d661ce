//! `kafka-streams-groups --describe`: the offsets, members and state of groups.

use std::collections::{BTreeMap, BTreeSet};

use ottla_base::TopicPartition;
use ottla_client::groups::streams::{Assignment, StreamsGroup, TaskIds};
use ottla_client::{Client, GroupState, Isolation, OffsetSpec, join};

use crate::groups::describe::{explain_state, state_table};
use crate::groups::{exception, rethrown};
use crate::table::{Table, or_dash};
use crate::{Options, Stop};

/// Prints what the options select for a group.
pub async fn describe(client: &Client, options: &Options, id: &str) -> Result<(), Stop> {
    let group = client.describe_streams_group(id).await;
    let group = group.map_err(|error| Stop::Failed(exception(error)))?;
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
        let target = is_verbose.then(|| tasks(&member.target_assignment, "TARGET-"));
        tasks(&member.assignment, "") + &target.unwrap_or_default()
    });
    println!("{table}");
}

/// Formats the tasks of a member by type, such as `ACTIVE: 0:[0,1]; `.
fn tasks(assignment: &Assignment, prefix: &str) -> String {
    let kind = |kind: &str, tasks: &[TaskIds]| {
        if tasks.is_empty() {
            return String::new();
        }
        let tasks = tasks.iter();
        let tasks = tasks.map(|task| {
            format!(
                "{}:[{}]; ",
                task.subtopology_id,
                join(&task.partitions, ",")
            )
        });
        format!("{prefix}{kind}: {}", join(tasks, ""))
    };
    kind("ACTIVE", &assignment.active_tasks)
        + &kind("STANDBY", &assignment.standby_tasks)
        + &kind("WARMUP", &assignment.warmup_tasks)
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
        .map_err(rethrown)?;
    let lookup = async |spec| {
        let specs = partitions.iter().map(|partition| (partition.clone(), spec));
        let found = client
            .lookup_offsets(&specs.collect(), Isolation::ReadUncommitted)
            .await;
        let mut offsets = BTreeMap::new();
        for (partition, found) in found {
            let found = found.map_err(|error| Stop::Failed(exception(error)))?;
            offsets.insert(partition, found.offset.unwrap_or_default());
        }
        Ok::<_, Stop>(offsets)
    };
    let (starts, ends) = (
        lookup(OffsetSpec::Earliest).await?,
        lookup(OffsetSpec::Latest).await?,
    );
    let offsets = starts
        .into_iter()
        .zip(ends.into_values())
        .map(|((partition, start), end)| {
            let committed = committed.get(&partition);
            Offset {
                partition,
                committed: committed.map(|committed| committed.offset),
                leader_epoch: committed.and_then(|committed| committed.leader_epoch),
                end,
                lag: end - committed.map_or(start, |committed| committed.offset),
            }
        });
    Ok(offsets.collect())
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
