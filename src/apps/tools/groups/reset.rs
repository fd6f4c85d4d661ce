//! `--reset-offsets` of the group tools: parses the options, computes the new offsets, and prints
//! them as a table or CSV.

use std::collections::BTreeMap;

use ottla_base::{ErrorCode, TopicPartition};
use ottla_client::time::now_ms;
use ottla_client::{
    Adjustment, Client, ClientError, CommittedOffsets, GroupKind, GroupPosition, NewOffsets, Topic,
    TopicResults, join, topic_names,
};
use ottla_config::compound_values::java_duration_ms;

use crate::groups::csv;
use crate::groups::times::timestamp_ms;
use crate::groups::{exception, number, print_error, rethrown};
use crate::table::Table;
use crate::{Options, Stop, bail};

/// Options that select the new offsets. Exactly one of them is required.
const SCENARIOS: [&str; 8] = [
    "to-offset",
    "from-file",
    "to-datetime",
    "by-duration",
    "to-earliest",
    "to-latest",
    "to-current",
    "shift-by",
];

pub const POSITIONS: &str = "\
--to-earliest            Reset to the start of the log.
--to-latest              Reset to the end of the log.
--to-datetime <TIME>     Reset to the first record at or after this time, such as \
                             2026-12-01T10:00:00.000.
--to-offset <OFFSET>     Reset to this offset.
--from-file <FILE>       Reset to the offsets in a CSV file, as written by --export.";
pub const RELATIVE_POSITIONS: &str = "\
--by-duration <DURATION>  Reset to the records since this duration before now, such as PT2H.
--shift-by <COUNT>       Move the committed offsets by this number of records, back if negative.";
pub const CURRENT_AND_EXPORT: &str = "\
--to-current             Reset to the committed offsets.
--export                 With --reset-offsets: print the new offsets as CSV, for --from-file.";

/// New offsets for each group.
pub type Plan = BTreeMap<String, BTreeMap<TopicPartition, i64>>;

/// Checks the combination of options.
pub fn check_options(options: &Options) -> Result<(), Stop> {
    options.exclude("dry-run", &["execute"])?;
    for (index, used) in SCENARIOS.iter().enumerate() {
        options.exclude(used, SCENARIOS.get(index + 1..).unwrap_or_default())?;
    }
    Ok(())
}

/// Finds the new offsets of a group for these partitions, unless the offsets are in a file.
pub async fn new_offsets(
    client: &Client,
    options: &Options,
    group: &str,
    partitions: &[TopicPartition],
    committed: &CommittedOffsets,
) -> Result<BTreeMap<TopicPartition, i64>, Stop> {
    check_partitions(client, partitions).await?;
    let offsets = if let Some(file) = options.value("from-file") {
        let Some(requested) = read_plan(options, file)?.remove(group) else {
            print_error(&format!("No reset plan for group {group} found."));
            return Ok(BTreeMap::new());
        };
        check_topics(client, &requested).await?;
        client.within_log(&requested).await
    } else {
        let Some(position) = position(options)? else {
            let scenarios = join(SCENARIOS.map(|scenario| format!("--{scenario}")), ", ");
            return Err(options.usage(format!("--reset-offsets requires one of {scenarios}")));
        };
        let unknown = partitions
            .iter()
            .find(|partition| !committed.contains_key(partition));
        if let (GroupPosition::ShiftBy(_), Some(partition)) = (position, unknown) {
            return Err(options.usage(format!(
                "{partition} has no committed offset that can be shifted"
            )));
        }
        client.group_position(position, partitions, committed).await
    };
    let offsets = offsets.map_err(rethrown)?;
    print_adjustments(&offsets);
    Ok(plain(offsets))
}

/// Returns only the new offsets, without the information on how they were adjusted.
pub fn plain(offsets: NewOffsets) -> BTreeMap<TopicPartition, i64> {
    let offsets = offsets.into_iter();
    offsets
        .map(|(partition, new)| (partition, new.offset))
        .collect()
}

fn print_adjustments(offsets: &NewOffsets) {
    for (partition, new) in offsets {
        let offset = new.offset;
        match new.adjustment {
            Some(Adjustment::BeforeStart(requested)) => {
                eprintln!(
                    "WARN {partition} starts at offset {offset}, which is used instead of \
                     {requested}"
                );
            }
            Some(Adjustment::AfterEnd(requested)) => {
                eprintln!(
                    "WARN {partition} ends at offset {offset}, which is used instead of \
                     {requested}"
                );
            }
            Some(Adjustment::NoLaterRecord) => println!(
                "\nWarn: Partition {} from topic {} is empty. Falling back to latest known offset.",
                partition.partition, partition.topic
            ),
            None => {}
        }
    }
}

/// Returns the target position that an option such as `--to-earliest` selects, if one is given.
pub fn position(options: &Options) -> Result<Option<GroupPosition>, Stop> {
    Ok(Some(if let Some(offset) = number(options, "to-offset")? {
        GroupPosition::Offset(offset)
    } else if options.has("to-earliest") {
        GroupPosition::Earliest
    } else if options.has("to-latest") {
        GroupPosition::Latest
    } else if let Some(count) = number(options, "shift-by")? {
        GroupPosition::ShiftBy(count)
    } else if let Some(time) = options.value("to-datetime") {
        let invalid = |why| Stop::Failed(format!("java.text.ParseException: {why}"));
        GroupPosition::Time(timestamp_ms(time).map_err(invalid)?)
    } else if let Some(duration) = options.value("by-duration") {
        let invalid = || Stop::failed("Text cannot be parsed to a Duration");
        let duration_ms = java_duration_ms(duration).ok_or_else(invalid)?;
        GroupPosition::Time(now_ms().saturating_sub(duration_ms))
    } else if options.has("to-current") {
        GroupPosition::Current
    } else {
        return Ok(None);
    }))
}

/// Parses topics with optional partitions, such as `orders:0,2`. A topic without partitions expands
/// to all its partitions.
pub async fn parse_topics(
    client: &Client,
    options: &Options,
    topics: &[&str],
) -> Result<Vec<TopicPartition>, Stop> {
    let (mut partitions, names) = split_topics(options, topics)?;
    for (_, topic) in describe(client, &names).await? {
        let topic = topic.map_err(|error| Stop::Failed(error.message))?;
        partitions.extend(topic.topic_partitions());
    }
    Ok(partitions)
}

/// Splits `--topic` values into explicitly listed partitions and the names of topics without a
/// partition list.
pub fn split_topics<'a>(
    options: &Options,
    topics: &[&'a str],
) -> Result<(Vec<TopicPartition>, Vec<&'a str>), Stop> {
    let mut partitions = Vec::new();
    let mut names = Vec::new();
    for topic in topics {
        let Some((name, indexes)) = topic.split_once(':') else {
            names.push(*topic);
            continue;
        };
        for index in indexes.split(',') {
            let invalid =
                || options.usage(format!("{topic}: expected TOPIC or TOPIC:PARTITION,..."));
            partitions.push(TopicPartition::new(
                name,
                index.parse().map_err(|_| invalid())?,
            ));
        }
    }
    Ok((partitions, names))
}

pub async fn describe(client: &Client, names: &[&str]) -> Result<TopicResults<Topic>, ClientError> {
    if names.is_empty() {
        return Ok(Vec::new());
    }
    client.retry(|| client.topics(names)).await
}

/// Fails unless all partitions exist and have a leader.
async fn check_partitions(client: &Client, partitions: &[TopicPartition]) -> Result<(), Stop> {
    let mut topics = BTreeMap::new();
    for (name, topic) in describe(client, &topic_names(partitions)).await? {
        topics.insert(name, topic.map_err(rethrown)?);
    }
    let find = |partition: &&TopicPartition| {
        topics
            .get(&*partition.topic)?
            .partition(partition.partition)
    };
    let (found, missing): (Vec<_>, Vec<_>) = partitions
        .iter()
        .partition(|partition| find(partition).is_some());
    let leaderless =
        |partition: &&TopicPartition| find(partition).is_some_and(|found| found.leader.is_none());
    let leaderless: Vec<&TopicPartition> = found.into_iter().filter(leaderless).collect();
    if !missing.is_empty() {
        let missing = join(missing, ",");
        Err(Stop::Failed(format!(
            "The partitions \"{missing}\" do not exist"
        )))
    } else if !leaderless.is_empty() {
        let leaderless = join(leaderless, ",");
        Err(Stop::Failed(format!(
            "The partitions \"{leaderless}\" have no leader"
        )))
    } else {
        Ok(())
    }
}

/// Fails if a file contains a topic that does not exist.
async fn check_topics(
    client: &Client,
    offsets: &BTreeMap<TopicPartition, i64>,
) -> Result<(), Stop> {
    for partition in offsets.keys() {
        let topic = &partition.topic;
        for (_, described) in describe(client, &[topic]).await? {
            let Err(mut error) = described else { continue };
            let reason = match error.code {
                ErrorCode::UnknownTopicOrPartition => {
                    format!("because metadata for topic `{topic}` could not be found")
                }
                ErrorCode::InvalidTopicException => format!("due to invalid topic `{topic}`"),
                _ => format!("due to unexpected error for topic `{topic}`"),
            };
            error.message = format!("Failed to fetch metadata for partition {partition} {reason}");
            return Err(rethrown(error));
        }
    }
    Ok(())
}

/// Reads new offsets from a CSV file without a column for the group.
pub fn read_offsets(file: &str) -> Result<BTreeMap<TopicPartition, i64>, Stop> {
    let plan = parse_plan(file, &read_csv(file)?, Some(""))?;
    Ok(plan.into_values().next().unwrap_or_default())
}

/// Reads new offsets from a CSV file, with or without a column for the group.
fn read_plan(options: &Options, file: &str) -> Result<Plan, Stop> {
    let lines = read_csv(file)?;
    match &options.values("group").collect::<Vec<_>>()[..] {
        // The group column is optional if `--group` selects a single group.
        [group] if lines.first().is_some_and(|line| line.len() < 4) => {
            parse_plan(file, &lines, Some(*group))
        }
        _ => parse_plan(file, &lines, None),
    }
}

fn read_csv(file: &str) -> Result<Vec<Vec<String>>, Stop> {
    let text =
        std::fs::read_to_string(file).map_err(|error| Stop::Failed(format!("{file}: {error}")))?;
    let lines = text.lines().filter(|line| !line.is_empty());
    Ok(lines.map(csv::parse).collect())
}

/// Parses lines of group, topic, partition and offset. If `only_group` is set, the lines have no
/// group column.
fn parse_plan(file: &str, lines: &[Vec<String>], only_group: Option<&str>) -> Result<Plan, Stop> {
    let mut plan = Plan::new();
    for line in lines {
        let mut cells = line.iter().map(|cell| cell.trim());
        let group = only_group.or_else(|| cells.next()).unwrap_or_default();
        let topic = cells.next().unwrap_or_default();
        let number = |cell: Option<&str>| match cell.unwrap_or_default() {
            // A missing column defaults to 0.
            "" => Some(0),
            cell => cell.parse::<i64>().ok(),
        };
        let (partition, offset) = (number(cells.next()), number(cells.next()));
        let partition = partition.and_then(|partition| i32::try_from(partition).ok());
        let (Some(partition), Some(offset), None) = (partition, offset, cells.next()) else {
            bail!("{file}: invalid line {}", line.join(","));
        };
        let offsets = plan.entry(group.to_owned()).or_default();
        offsets.insert(TopicPartition::new(topic, partition), offset);
    }
    Ok(plan)
}

/// Prints new offsets as a table, or as CSV with `--export`.
pub fn print_plan(plan: &Plan, options: &Options, kind: GroupKind) {
    let rows = plan.iter().flat_map(|(group, offsets)| {
        let offsets = offsets.iter();
        offsets.map(move |(partition, offset)| (group, partition, offset))
    });
    let rows: Vec<_> = rows.collect();
    if options.has("export") {
        // Omit the group column if `--group` selects a single group.
        let has_groups = options.values("group").count() != 1;
        for (group, TopicPartition { topic, partition }, offset) in rows {
            let group = if has_groups {
                csv::quote(group) + ","
            } else {
                String::new()
            };
            println!("{group}{},{partition},{offset}", csv::quote(topic));
        }
        println!();
    } else if plan.is_empty() {
        println!();
    } else {
        let mut table = Table::new(&rows);
        if kind == GroupKind::Streams {
            table.fixed("GROUP", 30, |row| row.0);
            table.fixed("TOPIC", 30, |row| &row.1.topic);
        } else {
            table.column("GROUP", 15, |row| row.0);
            table.column("TOPIC", 15, |row| &row.1.topic);
        }
        table.fixed("PARTITION", 10, |row| row.1.partition);
        table.fixed(
            "NEW-OFFSET",
            if kind == GroupKind::Streams { 15 } else { 0 },
            |row| row.2,
        );
        println!("\n{table}");
    }
}

/// Prints the error for a group whose offsets cannot be reset because it has members.
pub fn print_active(group: &str, state: &str) {
    print_error(&format!(
        "Assignments can only be reset if the group '{group}' is inactive, but the current state \
         is {state}."
    ));
}

/// Formats the failure to change offsets.
pub fn alter_failed(error: ClientError, offsets: &BTreeMap<TopicPartition, i64>) -> Stop {
    match error {
        ClientError::Api(_) => Stop::Failed(not_altered(offsets)),
        error => Stop::Failed(exception(error)),
    }
}

/// Returns Kafka's error message for offsets that the coordinator rejected.
pub fn not_altered(offsets: &BTreeMap<TopicPartition, i64>) -> String {
    let partitions = join(offsets.keys(), ", ");
    format!("Failed altering group offsets for the following partitions: [{partitions}]")
}
