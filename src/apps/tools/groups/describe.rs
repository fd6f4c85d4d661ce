//! `--describe` of the group tools: the state of groups of any type, and the offsets and members of
//! consumer groups.
//!
//! The layout of the tables, including the column widths, reproduces that of Kafka's tools.

use std::collections::{BTreeMap, BTreeSet};

use ottla_base::TopicPartition;
use ottla_client::{
    Client, CommittedOffsets, Group, GroupKind, GroupMember, GroupState, OffsetAndEpoch, join,
};

use crate::groups::{exception, print_error};
use crate::table::{Table, or_dash};
use crate::{Options, Stop, bail};

/// Prints what the options select for each consumer group.
pub async fn describe(client: &Client, options: &Options, ids: &[&str]) -> Result<(), Stop> {
    let mut groups = Vec::new();
    for (id, group) in client.describe_groups(ids).await? {
        let group = group.map_err(|error| Stop::Failed(exception(error)))?;
        // The protocol type is empty for a group that only commits offsets.
        if !matches!(&*group.protocol, "" | "consumer") {
            bail!(
                "java.lang.IllegalArgumentException: GroupId {id} is not a consumer group ({}).",
                group.protocol
            );
        }
        groups.push(group);
    }

    let is_verbose = options.has("verbose");
    if options.has("members") {
        for group in &groups {
            print_members(group, is_verbose);
        }
    } else if options.has("state") {
        for group in &groups {
            explain_state(group);
            if exists(group) {
                println!("\n{}", state_table(group, is_verbose));
            }
        }
    } else {
        print_offsets(client, &groups, is_verbose).await?;
    }
    Ok(())
}

/// Returns whether the group exists. A coordinator can describe an unknown group as dead.
pub fn exists(group: &Group) -> bool {
    group.state != GroupState::Dead
}

/// Prints a notice if the group is empty, rebalancing or does not exist.
pub fn explain_state(group: &Group) {
    // The messages call a classic group a consumer group.
    let kind = match group.kind {
        GroupKind::Classic => GroupKind::Consumer,
        kind => kind,
    };
    let name = format!("{} group '{}'", kind.name(), group.id);

    match group.state {
        GroupState::Dead => print_error(&format!("{name} does not exist.")),
        // `kafka-streams-groups` prints this notice as an error to standard output.
        GroupState::Empty if kind == GroupKind::Streams => {
            print_error(&format!("{name} has no active members."));
        }
        GroupState::Empty => eprintln!("\n{name} has no active members."),
        GroupState::Stable => {}
        _ => eprintln!("\nWarning: {name} is rebalancing."),
    }
}

/// Formats the state of a group of any type.
pub fn state_table(group: &Group, is_verbose: bool) -> String {
    // The columns and their widths differ between Kafka's tools for the group types.
    let (state_width, epoch_width) = match group.kind {
        GroupKind::Share => (15, 12),
        GroupKind::Streams => (25, 15),
        GroupKind::Classic | GroupKind::Consumer => (20, 15),
    };

    let rows = [group];
    let mut table = Table::new(&rows);
    table.column("GROUP", 15, |group| &group.id);
    table.column("COORDINATOR (ID)", 25, |group| coordinator(group));

    if matches!(group.kind, GroupKind::Classic | GroupKind::Consumer) {
        let assignor = Some(&group.assignor).filter(|assignor| !assignor.is_empty());
        table.fixed("ASSIGNMENT-STRATEGY", 20, |_| or_dash(assignor));
    } else if group.kind == GroupKind::Streams {
        table.column("ASSIGNOR", 15, |group| &group.assignor);
    }

    table.fixed("STATE", state_width, |group| group.state.name());
    if is_verbose {
        table.fixed("GROUP-EPOCH", epoch_width, |group| or_dash(group.epoch));
        let (name, width) = match group.kind {
            GroupKind::Share => ("ASSIGNMENT-EPOCH", 17),
            _ => ("TARGET-ASSIGNMENT-EPOCH", 25),
        };
        table.fixed(name, width, |group| or_dash(group.assignment_epoch));
    }
    table.fixed("#MEMBERS", 0, |group| group.members.len());
    table.to_string()
}

/// Formats the address and the id of the coordinator of a group.
fn coordinator(group: &Group) -> String {
    let node = &group.coordinator;
    // `kafka-streams-groups` prints one space before the id, and the other tools print two.
    let space = if group.kind == GroupKind::Streams {
        " "
    } else {
        "  "
    };
    format!(
        "{}:{}{space}({})",
        node.address.host, node.address.port, node.id
    )
}

/// A partition in the table of offsets.
struct OffsetRow<'a> {
    partition: &'a TopicPartition,
    committed: Option<OffsetAndEpoch>,
    /// The log end offset.
    end: Option<i64>,
    /// The member that the partition is assigned to.
    member: Option<&'a GroupMember>,
}

async fn print_offsets(client: &Client, groups: &[Group], is_verbose: bool) -> Result<(), Stop> {
    let ids: Vec<&str> = groups.iter().map(|group| group.id.as_str()).collect();
    let committed = client.committed_offsets(&ids).await?;

    let members = groups.iter().flat_map(|group| &group.members);
    let assigned = members.flat_map(|member| &member.assignment);
    let partitions = committed.values().flat_map(BTreeMap::keys).chain(assigned);
    let ends = client.end_offsets(&partitions.cloned().collect()).await?;

    let no_offsets = CommittedOffsets::new();
    for group in groups {
        let committed = committed.get(&group.id).unwrap_or(&no_offsets);
        let rows = offset_rows(group, committed, &ends);
        explain_state(group);
        if exists(group) && !rows.is_empty() {
            println!("\n{}", offset_table(&group.id, &rows, is_verbose));
        }
    }
    Ok(())
}

/// Returns a row for each partition that is assigned or has a committed offset. Members with the
/// most partitions come first, and partitions without a member last.
fn offset_rows<'a>(
    group: &'a Group,
    committed: &'a CommittedOffsets,
    ends: &BTreeMap<TopicPartition, i64>,
) -> Vec<OffsetRow<'a>> {
    let offset_row = |partition, member| OffsetRow {
        partition,
        committed: committed.get(partition).copied(),
        end: ends.get(partition).copied(),
        member,
    };

    let mut members: Vec<&GroupMember> = group.members.iter().collect();
    members.sort_by_key(|member| std::cmp::Reverse(member.assignment.len()));
    let mut rows = Vec::new();
    for member in members {
        let sorted: BTreeSet<&TopicPartition> = member.assignment.iter().collect();
        for partition in sorted {
            rows.push(offset_row(partition, Some(member)));
        }
    }

    let assigned: BTreeSet<&TopicPartition> = rows.iter().map(|row| row.partition).collect();
    for partition in committed.keys() {
        if !assigned.contains(partition) {
            rows.push(offset_row(partition, None));
        }
    }
    rows
}

fn offset_table(group: &str, rows: &[OffsetRow<'_>], is_verbose: bool) -> String {
    let mut table = Table::new(rows);
    table.column("GROUP", 15, |_| group);
    table.column("TOPIC", 15, |row| &row.partition.topic);
    table.fixed("PARTITION", 10, |row| row.partition.partition);
    if is_verbose {
        table.fixed("LEADER-EPOCH", 15, |row| {
            or_dash(row.committed.and_then(|committed| committed.leader_epoch))
        });
    }

    let offset = |row: &OffsetRow<'_>| row.committed.map(|committed| committed.offset);
    table.fixed("CURRENT-OFFSET", 15, |row| or_dash(offset(row)));
    table.fixed("LOG-END-OFFSET", 15, |row| or_dash(row.end));
    let lag = |row: &OffsetRow<'_>| Some(row.end? - offset(row)?);
    table.fixed("LAG", 15, |row| or_dash(lag(row)));

    table.column("CONSUMER-ID", 15, |row| {
        or_dash(row.member.map(|member| &member.id))
    });
    table.column("HOST", 15, |row| {
        or_dash(row.member.map(|member| &member.host))
    });
    table.fixed("CLIENT-ID", 0, |row| {
        or_dash(row.member.map(|member| &member.client_id))
    });
    table.to_string()
}

/// Prints the table of members. For a group that does not exist, it has only the heading.
fn print_members(group: &Group, is_verbose: bool) {
    explain_state(group);
    let members = if exists(group) {
        &group.members[..]
    } else {
        &[]
    };

    let mut table = Table::new(members);
    table.column("GROUP", 15, |_| &group.id);
    table.column("CONSUMER-ID", 15, |member| &member.id);
    if members.iter().any(|member| member.instance_id.is_some()) {
        table.column("GROUP-INSTANCE-ID", 17, |member| {
            member.instance_id.as_deref().unwrap_or_default()
        });
    }
    table.column("HOST", 15, |member| &member.host);
    table.column("CLIENT-ID", 15, |member| &member.client_id);
    table.fixed("#PARTITIONS", 15, |member| member.assignment.len());

    if is_verbose {
        table.fixed("CURRENT-EPOCH", 15, |member| or_dash(member.epoch));
        table.column("CURRENT-ASSIGNMENT", 20, |member| {
            assignment(&member.assignment)
        });
        table.fixed("TARGET-EPOCH", 15, |_| or_dash(group.assignment_epoch));
        table.column("TARGET-ASSIGNMENT", 20, |member| {
            assignment(member.target.as_deref().unwrap_or_default())
        });

        if is_migrating(members) {
            table.fixed("UPGRADED", 0, |member| or_dash(member.is_upgraded));
        }
    } else {
        // Kafka's tool prints a space after the last column.
        table.fixed("", 0, |_| "");
    }
    println!("\n{table}");
}

/// Returns whether the members use both protocols, as during a migration to the consumer protocol.
fn is_migrating(members: &[GroupMember]) -> bool {
    let has_upgraded = members
        .iter()
        .any(|member| member.is_upgraded == Some(true));
    let has_classic = members
        .iter()
        .any(|member| member.is_upgraded == Some(false));
    has_upgraded && has_classic
}

/// Formats partitions by topic, such as `orders:0,1;parts:0`.
pub fn assignment(partitions: &[TopicPartition]) -> String {
    if partitions.is_empty() {
        return "-".to_owned();
    }

    let mut topics: BTreeMap<&str, BTreeSet<i32>> = BTreeMap::new();
    for partition in partitions {
        topics
            .entry(&partition.topic)
            .or_default()
            .insert(partition.partition);
    }

    let topics = topics
        .iter()
        .map(|(topic, partitions)| format!("{topic}:{}", join(partitions, ",")));
    join(topics, ";")
}
