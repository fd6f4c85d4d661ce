//! `ottla group`: lists, describes, moves and deletes groups of all types.

use clap::{Args, Subcommand};
use ottla_client::{Client, GroupKind, GroupState, terminal};
use ottla_client_operations::groups::{self, GroupView, MemberView, PartitionView};
use serde::Serialize;

use super::connection::Verbs;
use super::error::{fail_if_any, permission, split_results};
use super::group_seek::Seek;
use super::output::{Output, Table, count, or_dash};
use super::{CommandError, Confirm, group_offsets};

pub const EXAMPLES: &str = "\
Examples:
  ottla group list --state empty
  ottla group describe billing
  ottla group seek billing --to start
  ottla group seek billing --to 2h --topic orders
  ottla group delete billing --topic orders
  ottla group delete billing";

#[derive(Subcommand)]
pub enum Verb {
    /// List groups with their type and state.
    #[command(visible_alias = "ls")]
    List(Filter),
    /// Show the lag, the members and the state of groups.
    #[command(alias = "lag")]
    Describe {
        /// Names of the groups.
        #[arg(required = true, value_name = "GROUP")]
        groups: Vec<String>,
    },
    /// Move a group to other offsets.
    ///
    /// The group must not have members: stop the consumers first.
    #[command(aliases = ["reset", "reset-offsets"])]
    Seek(Seek),
    /// Delete groups with their committed offsets.
    ///
    /// Groups with members cannot be deleted.
    #[command(visible_alias = "rm")]
    Delete {
        /// Names of the groups.
        #[arg(required = true, value_name = "GROUP")]
        groups: Vec<String>,
        /// Only delete the committed offsets for this topic, which the members must not subscribe to. Can be repeated.
        #[arg(short, long = "topic", value_name = "TOPIC")]
        topics: Vec<String>,
        #[command(flatten)]
        confirm: Confirm,
    },
}

#[derive(Args)]
pub struct Filter {
    /// Only list groups of this type: classic, consumer, share or streams.
    #[arg(short = 't', long = "type", value_name = "TYPE", value_parser = kind)]
    kind: Option<GroupKind>,
    /// Only list groups in this state, such as stable or empty.
    #[arg(short, long, value_parser = state)]
    state: Option<GroupState>,
}

fn kind(name: &str) -> Result<GroupKind, &'static str> {
    GroupKind::parse(name).ok_or("expected classic, consumer, share or streams")
}

fn state(name: &str) -> Result<GroupState, &'static str> {
    match GroupState::parse(&name.replace('-', "")) {
        GroupState::Unknown => Err(
            "expected stable, empty, dead, assigning, reconciling, not-ready, preparing-rebalance or \
             completing-rebalance",
        ),
        state => Ok(state),
    }
}

#[derive(Serialize)]
struct Deleted {
    group: String,
}

impl Verb {
    pub fn permissions(&self) -> String {
        match self {
            Self::List(_) => "describe on the groups".to_owned(),
            Self::Describe { groups } => permission("describe", "group", groups) + "; describe on the topics",
            Self::Seek(seek) => permission("read", "group", [&seek.group]) + "; read on the topics",
            Self::Delete { groups, topics, .. } if topics.is_empty() => permission("delete", "group", groups),
            Self::Delete { groups, topics, .. } => {
                format!(
                    "{}; {}",
                    permission("delete", "group", groups),
                    permission("read", "topic", topics)
                )
            }
        }
    }
}

impl Verbs for Verb {
    async fn run(self, client: &Client, output: Output) -> Result<(), CommandError> {
        match self {
            Self::List(filter) => list(client, output, &filter).await,
            Self::Describe { groups } => describe(client, output, &groups).await,
            Self::Seek(seek) => seek.run(client, output).await,
            Self::Delete {
                groups,
                topics,
                confirm,
            } if topics.is_empty() => delete(client, output, &groups, confirm).await,
            Self::Delete {
                groups,
                topics,
                confirm,
            } => group_offsets::delete(client, output, &groups, &topics, confirm).await,
        }
    }
}

async fn list(client: &Client, output: Output, filter: &Filter) -> Result<(), CommandError> {
    let groups = groups::list(client, filter.kind, filter.state).await?;
    output.list(&groups, |table| {
        table
            .column("GROUP", |group| &group.group)
            .column("TYPE", |group| &group.r#type)
            .column("PROTOCOL", |group| &group.protocol)
            .column("STATE", |group| group.state)
    })
}

async fn describe(client: &Client, output: Output, ids: &[String]) -> Result<(), CommandError> {
    let mut views = Vec::new();
    for id in ids {
        views.push(groups::describe(client, id).await?);
    }
    output.print(&views, || {
        for (index, view) in views.iter().enumerate() {
            if index > 0 {
                println!();
            }
            print(view);
        }
    })
}

/// Formats the total lag of a group. Partitions without a committed offset are excluded, because their lag depends on the
/// consumers' `auto.offset.reset`.
fn total_lag(partitions: &[PartitionView]) -> String {
    let known: Vec<i64> = partitions.iter().filter_map(|partition| partition.lag).collect();
    let sum: i64 = known.iter().sum();
    match partitions.len() - known.len() {
        _ if known.is_empty() => "unknown, because the group has no committed offsets".to_owned(),
        0 => sum.to_string(),
        unknown => format!(
            "{sum}, without {} that have no committed offset",
            count(unknown, "partition")
        ),
    }
}

/// Prints the partitions with their members, and then the members without a partition of their own.
fn print(view: &GroupView) {
    println!("Group        {}", terminal::name(&view.group));
    println!("Type         {}", view.r#type);
    println!(
        "State        {}, {}",
        view.state,
        count(view.members.len(), "member")
    );
    println!("Coordinator  {}", view.coordinator);
    println!("Lag          {}\n", total_lag(&view.partitions));
    let find = |partition: &PartitionView| {
        let id = partition.member.as_ref()?;
        view.members.iter().find(|member| member.id == *id)
    };
    let partitions = view.partitions.iter();
    let mut rows: Vec<_> = partitions
        .map(|partition| (Some(partition), find(partition)))
        .collect();
    let is_idle = |member: &&MemberView| {
        let mut partitions = view.partitions.iter();
        !partitions.any(|partition| partition.member.as_ref() == Some(&member.id))
    };
    rows.extend(
        view.members
            .iter()
            .filter(is_idle)
            .map(|member| (None, Some(member))),
    );
    Table::new(&rows)
        .column("TOPIC", |(partition, _)| {
            or_dash(partition.map(|partition| &partition.topic))
        })
        .column("PARTITION", |(partition, _)| {
            or_dash(partition.map(|partition| partition.partition))
        })
        .column("OFFSET", |(partition, _)| {
            or_dash(partition.and_then(|partition| partition.offset))
        })
        .column("END", |(partition, _)| {
            or_dash(partition.and_then(|partition| partition.end))
        })
        .column("LAG", |(partition, _)| {
            or_dash(partition.and_then(|partition| partition.lag))
        })
        .column("CLIENT", |(_, member)| {
            or_dash(member.map(|member| &member.client_id))
        })
        .column("HOST", |(_, member)| or_dash(member.map(|member| &member.host)))
        .column("MEMBER", |(_, member)| {
            or_dash(member.map(|member| member.instance_id.as_ref().unwrap_or(&member.id)))
        })
        .print();
}

async fn delete(
    client: &Client,
    output: Output,
    ids: &[String],
    confirm: Confirm,
) -> Result<(), CommandError> {
    for id in ids {
        groups::check_empty(&groups::find(client, id).await?)?;
    }
    let deleted = |ids: &[String]| -> Vec<Deleted> {
        let ids = ids.iter().cloned();
        ids.map(|group| Deleted { group }).collect()
    };
    let lines = ids
        .iter()
        .map(|id| format!("delete group {id} with its committed offsets"));
    if !confirm.ask(client, output, &deleted(ids), &lines.collect::<Vec<_>>())? {
        return Ok(());
    }
    let ids: Vec<&str> = ids.iter().map(String::as_str).collect();
    let (ids, failures) = split_results(client.delete_groups(&ids).await?);
    output.print(&deleted(&ids), || {
        ids.iter().for_each(|id| println!("deleted group {id}"));
    })?;
    fail_if_any(&failures)
}
