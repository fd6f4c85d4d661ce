//! `ottla group`: lists, describes, moves and deletes groups of all types.
//!
//! The *lag* of a group counts offsets, and its *time lag* expresses the same backlog as a
//! duration. A *diagnosis* explains why a group is behind. It needs the offsets over a period:
//! either the *observations* that Ottla's brokers keep, or *samples* that this command takes with
//! `--observe`.
//!
//! `group_seek` implements `seek`, and `group_offsets` implements `delete --topic`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use clap::{Args, Subcommand};
use ottla_client::{Client, GroupKind, GroupState, join, terminal};
use ottla_client_operations::groups::{
    self, AllowedDelay, Diagnosed, Diagnosis, GroupView, ListedGroup, MemberView, Observations,
    PartitionView, RecordReader, Scope, Survey, duration_text,
};
use serde::Serialize;
use tokio::time::{Instant, sleep_until};

use super::connection::Verbs;
use super::error::{fail_if_any, permission, split_results};
use super::group_seek::Seek;
use super::output::{Output, Table, count, or_dash};
use super::times::{duration_ms, parse_seconds};
use super::{CommandError, Confirm, group_offsets};

/// Time between two samples of `--observe`.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);

pub const EXAMPLES: &str = "\
Examples:
  ottla group list --state empty
  ottla group describe billing
  ottla group describe billing --observe 1m
  ottla group allow-delay nightly-export 26h
  ottla group mute experiment
  ottla group seek billing --to start
  ottla group seek billing --to 2h --topic orders
  ottla group delete billing --topic orders
  ottla group delete billing";

#[derive(Subcommand)]
pub enum Verb {
    /// List groups with their state, their lag, and whether they keep up.
    #[command(visible_alias = "ls")]
    List(Filter),
    /// Show the lag, the members and the state of groups, and why they are behind.
    #[command(alias = "lag")]
    Describe {
        /// Names of the groups.
        #[arg(required = true, value_name = "GROUP")]
        groups: Vec<String>,
        /// Observe the offsets for this long first. Rates need 15s, and detecting a stuck group
        /// needs 6m. Not necessary with Ottla's brokers and describe on the cluster.
        #[arg(long, value_name = "DURATION", value_parser = parse_seconds)]
        observe: Option<Duration>,
    },
    /// Set how long the records of a group may wait before that is a problem.
    ///
    /// A longer delay is an error, and a shorter one is no problem, even if the consumers have
    /// failed. By default, a delay of 5 minutes is a warning, and a failure is an error.
    AllowDelay {
        /// Name of the group.
        group: String,
        /// A duration such as 30s or 26h, unlimited, or default.
        #[arg(value_parser = parse_allowed_delay)]
        delay: AllowedDelay,
    },
    /// Never report a group as a problem. To undo that, set its allowed delay to default.
    Mute {
        /// Name of the group.
        group: String,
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
        /// Only delete the committed offsets for this topic, which the members must not subscribe
        /// to. Can be repeated.
        #[arg(short, long = "topic", value_name = "TOPIC")]
        topics: Vec<String>,
        #[command(flatten)]
        confirm: Confirm,
    },
}

#[derive(Args)]
pub struct Filter {
    /// Only list groups of this type: classic, consumer, share or streams.
    #[arg(short = 't', long = "type", value_name = "TYPE", value_parser = parse_kind)]
    kind: Option<GroupKind>,
    /// Only list groups in this state, such as stable or empty.
    #[arg(short, long, value_parser = parse_state)]
    state: Option<GroupState>,
}

fn parse_kind(name: &str) -> Result<GroupKind, &'static str> {
    GroupKind::parse(name).ok_or("expected classic, consumer, share or streams")
}

fn parse_state(name: &str) -> Result<GroupState, &'static str> {
    // Kafka's names have no dashes: `preparing-rebalance` stands for `PreparingRebalance`.
    match GroupState::parse(&name.replace('-', "")) {
        GroupState::Unknown => Err("expected stable, empty, dead, assigning, reconciling, \
                                    not-ready, preparing-rebalance or completing-rebalance"),
        state => Ok(state),
    }
}

fn parse_allowed_delay(text: &str) -> Result<AllowedDelay, &'static str> {
    match (text, duration_ms(text)) {
        ("default", _) => Ok(AllowedDelay::Default),
        ("unlimited", _) => Ok(AllowedDelay::Muted),
        (_, Some(delay_ms @ 1..)) => Ok(AllowedDelay::Ms(delay_ms)),
        _ => Err("expected a duration such as 30s or 26h, unlimited, or default"),
    }
}

/// A row of `list`. A group that could not be described has neither lag nor diagnosis.
#[derive(Serialize)]
struct Listed {
    #[serde(flatten)]
    listed: ListedGroup,
    lag: Option<i64>,
    diagnosis: Option<Diagnosis>,
}

#[derive(Serialize)]
struct DelaySetting<'a> {
    group: &'a str,
    allowed_delay: AllowedDelay,
}

#[derive(Serialize)]
struct Described {
    #[serde(flatten)]
    view: GroupView,
    diagnosis: Diagnosis,
}

#[derive(Serialize)]
struct Deleted {
    group: String,
}

impl Verb {
    /// Describes the ACLs that the verb requires.
    pub fn permissions(&self) -> String {
        match self {
            Self::List(_) => "describe on the groups".to_owned(),
            Self::Describe { groups, .. } => {
                permission("describe", "group", groups) + "; describe on the topics"
            }
            Self::AllowDelay { .. } | Self::Mute { .. } => {
                "alter-configs on the cluster".to_owned()
            }
            Self::Seek(seek) => permission("read", "group", [&seek.group]) + "; read on the topics",
            Self::Delete { groups, topics, .. } if topics.is_empty() => {
                permission("delete", "group", groups)
            }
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
            Self::Describe { groups, observe } => describe(client, output, &groups, observe).await,
            Self::AllowDelay { group, delay } => allow_delay(client, output, &group, delay).await,
            Self::Mute { group } => allow_delay(client, output, &group, AllowedDelay::Muted).await,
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
    let listed = groups::list(client, filter.kind, filter.state).await?;

    let ids: BTreeSet<&str> = listed.iter().map(|group| group.group.as_str()).collect();
    let scope = Scope {
        group: &|id| ids.contains(id),
        ..Scope::ALL
    };
    let reader = RecordReader::UNRESTRICTED;
    let mut survey = Survey::read(client, scope, &reader).await?;
    survey.refine_all(client, &reader).await;

    let mut diagnosed = BTreeMap::new();
    for Diagnosed { view, diagnosis } in survey.groups {
        let lag = view.committed_lag();
        diagnosed.insert(view.group, (lag, diagnosis));
    }
    let row = |listed: ListedGroup| {
        let (lag, diagnosis) = diagnosed.remove(&listed.group).unzip();
        Listed {
            listed,
            lag: lag.flatten(),
            diagnosis,
        }
    };
    let rows: Vec<Listed> = listed.into_iter().map(row).collect();

    output.list(&rows, |table| {
        table
            .column("GROUP", |row| &row.listed.group)
            .column("TYPE", |row| &row.listed.r#type)
            .column("PROTOCOL", |row| &row.listed.protocol)
            .column("STATE", |row| row.listed.state)
            .column("LAG", |row| or_dash(row.lag))
            .column("STATUS", |row| {
                or_dash(row.diagnosis.as_ref().map(Diagnosis::status))
            })
    })
}

/// Stores the allowed delay. The group need not exist yet.
async fn allow_delay(
    client: &Client,
    output: Output,
    group: &str,
    allowed_delay: AllowedDelay,
) -> Result<(), CommandError> {
    allowed_delay.store(client, group).await?;

    let name = terminal::name(group);
    output.print(
        &DelaySetting {
            group,
            allowed_delay,
        },
        || match allowed_delay {
            AllowedDelay::Default => println!("group {name} has the default allowed delay"),
            AllowedDelay::Ms(delay_ms) => {
                println!(
                    "the allowed delay of group {name} is {}",
                    duration_text(delay_ms)
                );
            }
            AllowedDelay::Muted => println!("muted group {name}"),
        },
    )
}

/// Prints the groups with a diagnosis. With `observe`, it first samples their offsets for that
/// long.
async fn describe(
    client: &Client,
    output: Output,
    ids: &[String],
    observe: Option<Duration>,
) -> Result<(), CommandError> {
    let (mut views, samples) = sample_offsets(client, ids, observe.unwrap_or_default()).await?;

    let reader = RecordReader::UNRESTRICTED;
    let ((), mut observations) = tokio::join!(
        reader.add_time_lag(client, &mut views),
        Observations::read(client)
    );
    observations.add_own_samples(&samples);

    let mut described = Vec::new();
    for mut view in views {
        let diagnosis = observations.diagnose(&mut view);
        described.push(Described { view, diagnosis });
    }

    output.print(&described, || {
        for (index, group) in described.iter().enumerate() {
            if index > 0 {
                println!();
            }
            print_summary(&group.view, &group.diagnosis);
            println!();
            print_partitions(&group.view);
        }
    })
}

/// Samples the offsets of the groups for `period`. Returns the latest view of each group, and all
/// samples in the order of their times.
async fn sample_offsets(
    client: &Client,
    ids: &[String],
    period: Duration,
) -> Result<(Vec<GroupView>, Vec<GroupView>), CommandError> {
    let mut views = describe_each(client, ids).await?;
    if period.is_zero() {
        return Ok((views, Vec::new()));
    }

    let mut samples = views.clone();
    let end = Instant::now() + period;
    while Instant::now() < end {
        sleep_until(end.min(Instant::now() + SAMPLE_INTERVAL)).await;
        views = describe_each(client, ids).await?;
        samples.extend_from_slice(&views);
    }

    Ok((views, samples))
}

async fn describe_each(client: &Client, ids: &[String]) -> Result<Vec<GroupView>, CommandError> {
    let mut views = Vec::new();
    for id in ids {
        views.push(groups::describe(client, id).await?);
    }
    Ok(views)
}

/// Formats the total lag of a group. Partitions without a committed offset are excluded, because
/// their lag depends on the consumers' `auto.offset.reset`.
fn total_lag(view: &GroupView) -> String {
    let errors: Vec<&str> = view
        .partitions
        .iter()
        .filter_map(|partition| partition.lag_error.as_deref())
        .collect();
    let has_offsets = view
        .partitions
        .iter()
        .any(|partition| partition.offset.is_some());
    // Compaction leaves gaps in the offsets, so the lag can exceed the number of unread records.
    let prefix = if view.has_compacted_lag() {
        "up to "
    } else {
        ""
    };

    match view.known_lag() {
        None if !has_offsets => "unknown, because the group has no committed offsets".to_owned(),
        None => format!("unknown ({})", join_reasons(errors)),
        Some(lag) if errors.is_empty() => format!("{prefix}{lag}"),
        Some(lag) => {
            let failed_partitions = count(errors.len(), "partition");
            let reasons = join_reasons(errors);
            format!("{prefix}{lag}, without {failed_partitions} ({reasons})")
        }
    }
}

/// Formats the largest lag in time of a group.
fn total_time_lag(view: &GroupView) -> String {
    if let Some(time_lag_ms) = view.time_lag_ms {
        return duration_text(time_lag_ms);
    }

    // The time lag of some partitions is unknown. The largest of the others is a lower bound for
    // the group, but a bound of 0 says nothing.
    let largest = view
        .partitions
        .iter()
        .filter_map(|partition| partition.time_lag_ms)
        .max();
    let text = match largest {
        Some(time_lag_ms @ 1..) => format!("at least {}", duration_text(time_lag_ms)),
        _ => "unknown".to_owned(),
    };

    let errors = view
        .partitions
        .iter()
        .filter_map(|partition| partition.time_lag_error.as_deref());
    let reasons = join_reasons(errors);
    if reasons.is_empty() {
        text
    } else {
        format!("{text} ({reasons})")
    }
}

/// Formats the effect of retention on the unread records, if there is one.
fn retention(view: &GroupView) -> Option<String> {
    let deleted = view
        .partitions
        .iter()
        .filter_map(|partition| partition.deleted)
        .fold(0, i64::saturating_add);
    if deleted > 0 {
        let records = count(deleted as usize, "unread record");
        return Some(format!("has deleted {records}"));
    }

    match view.expires_in_ms {
        Some(0) => Some("may delete unread records at any time".to_owned()),
        Some(time_ms) => {
            let by_size = if view.has_size_limit() {
                ", or earlier by size"
            } else {
                ""
            };
            Some(format!(
                "may delete unread records in {}{by_size}",
                duration_text(time_ms)
            ))
        }
        None if view.has_size_limit() => Some("may delete unread records by size".to_owned()),
        None => None,
    }
}

/// Joins the first three distinct reasons.
fn join_reasons<'a>(reasons: impl IntoIterator<Item = &'a str>) -> String {
    let distinct = BTreeSet::from_iter(reasons);
    terminal::name(join(distinct.into_iter().take(3), "; "))
}

fn print_summary(view: &GroupView, diagnosis: &Diagnosis) {
    println!("Group        {}", terminal::name(&view.group));
    println!("Type         {}", view.r#type);
    println!(
        "State        {}, {}",
        view.state,
        count(view.members.len(), "member")
    );
    println!("Coordinator  {}", view.coordinator);

    println!("Lag          {}", total_lag(view));
    println!("Time lag     {}", total_time_lag(view));
    if let Some(trend) = &diagnosis.trend {
        let period = duration_text(trend.period_ms);
        println!(
            "Trend        {:+.1} records/s over {period}",
            trend.lag_change_per_second
        );
    }
    if let Some(retention) = retention(view) {
        println!("Retention    {retention}");
    }

    if let AllowedDelay::Ms(delay_ms) = diagnosis.allowed_delay {
        println!("Allowed      a delay of {}", duration_text(delay_ms));
    }
    let explanation = terminal::name(&diagnosis.explanation);
    println!("Status       {}. {explanation}", diagnosis.status());
}

/// Prints the partitions with their members, and then the members without a partition of their own.
fn print_partitions(view: &GroupView) {
    let mut rows: Vec<(Option<&PartitionView>, Option<&MemberView>)> = Vec::new();
    for partition in &view.partitions {
        let member = view
            .members
            .iter()
            .find(|member| is_assigned(partition, member));
        rows.push((Some(partition), member));
    }
    for member in &view.members {
        let has_partition = view
            .partitions
            .iter()
            .any(|partition| is_assigned(partition, member));
        if !has_partition {
            rows.push((None, Some(member)));
        }
    }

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
        .column("TIME LAG", |(partition, _)| {
            let time_lag_ms = partition.and_then(|partition| partition.time_lag_ms);
            or_dash(time_lag_ms.map(duration_text))
        })
        .column("CLIENT", |(_, member)| {
            or_dash(member.map(|member| &member.client_id))
        })
        .column("HOST", |(_, member)| {
            or_dash(member.map(|member| &member.host))
        })
        .column("MEMBER", |(_, member)| {
            or_dash(member.map(|member| member.instance_id.as_ref().unwrap_or(&member.id)))
        })
        .print();
}

fn is_assigned(partition: &PartitionView, member: &MemberView) -> bool {
    partition.member.as_ref() == Some(&member.id)
}

/// Deletes the groups. It deletes none if one of them does not exist or has members.
async fn delete(
    client: &Client,
    output: Output,
    ids: &[String],
    confirm: Confirm,
) -> Result<(), CommandError> {
    for id in ids {
        let group = groups::find(client, id).await?;
        groups::check_empty(&group)?;
    }

    let rows = |ids: &[String]| -> Vec<Deleted> {
        ids.iter().cloned().map(|group| Deleted { group }).collect()
    };
    let lines: Vec<String> = ids
        .iter()
        .map(|id| format!("delete group {id} with its committed offsets"))
        .collect();
    if !confirm.ask(client, output, &rows(ids), &lines)? {
        return Ok(());
    }

    let ids: Vec<&str> = ids.iter().map(String::as_str).collect();
    let results = client.delete_groups(&ids).await?;
    let (deleted, failures) = split_results(results);

    output.print(&rows(&deleted), || {
        for id in &deleted {
            println!("deleted group {id}");
        }
    })?;
    fail_if_any(&failures)
}
