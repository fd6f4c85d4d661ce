//! `--reset-offsets` of the group tools: parses the options, computes the new offsets, and prints
//! them as a table or CSV.
//!
//! A *scenario* is the option that selects the new offsets, such as `--to-earliest`. Each scenario
//! except `--from-file` names a *position* in the log, which is resolved to an offset for each
//! partition. An *adjustment* records that the position was outside the log, so that the start or
//! the end of the log is used instead.
//!
//! A *plan* holds the new offsets of each group. `--export` writes a plan as CSV and `--from-file`
//! reads it back. Each line is `GROUP,TOPIC,PARTITION,OFFSET`; the plan of a single group can omit
//! the group.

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
use crate::groups::{exception, execution_exception, number, print_error};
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

// The options for the new offsets are in three tables, because not every tool has all of them.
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

/// Number of columns in a CSV line that names its group.
const COLUMNS_WITH_GROUP: usize = 4;

/// New offsets for each group.
pub type Plan = BTreeMap<String, BTreeMap<TopicPartition, i64>>;

/// Rejects `--dry-run` together with `--execute`, and more than one scenario.
pub fn check_options(options: &Options) -> Result<(), Stop> {
    options.exclude("dry-run", &["execute"])?;
    for (index, used) in SCENARIOS.iter().enumerate() {
        let later = SCENARIOS.get(index + 1..).unwrap_or_default();
        options.exclude(used, later)?;
    }
    Ok(())
}

/// Computes the new offsets of `group` for `partitions`, without committing them.
///
/// With `--from-file`, the result has the partitions that the file lists for the group instead.
/// Even then, all of `partitions` must exist and have a leader.
pub async fn new_offsets(
    client: &Client,
    options: &Options,
    group: &str,
    partitions: &[TopicPartition],
    committed: &CommittedOffsets,
) -> Result<BTreeMap<TopicPartition, i64>, Stop> {
    check_partitions(client, partitions).await?;

    let lookup_result = if let Some(file) = options.value("from-file") {
        let Some(requested) = read_plan(options, file)?.remove(group) else {
            print_error(&format!("No reset plan for group {group} found."));
            return Ok(BTreeMap::new());
        };
        check_topics(client, &requested).await?;
        client.within_log(&requested).await
    } else {
        let position = required_position(options, partitions, committed)?;
        client.group_position(position, partitions, committed).await
    };
    let offsets = lookup_result.map_err(execution_exception)?;

    print_adjustments(&offsets);
    Ok(without_adjustments(offsets))
}

/// Returns the target position. Fails if there is none, or if `--shift-by` is given for a
/// partition without a committed offset.
fn required_position(
    options: &Options,
    partitions: &[TopicPartition],
    committed: &CommittedOffsets,
) -> Result<GroupPosition, Stop> {
    let Some(position) = position(options)? else {
        let scenarios = join(SCENARIOS.map(|scenario| format!("--{scenario}")), ", ");
        return Err(options.usage(format!("--reset-offsets requires one of {scenarios}")));
    };

    let uncommitted = partitions
        .iter()
        .find(|partition| !committed.contains_key(partition));
    if let GroupPosition::ShiftBy(_) = position
        && let Some(partition) = uncommitted
    {
        return Err(options.usage(format!(
            "{partition} has no committed offset that can be shifted"
        )));
    }
    Ok(position)
}

/// Returns only the new offsets, without the information on how they were adjusted.
pub fn without_adjustments(offsets: NewOffsets) -> BTreeMap<TopicPartition, i64> {
    offsets
        .into_iter()
        .map(|(partition, new)| (partition, new.offset))
        .collect()
}

/// Prints a warning for each new offset that differs from the requested position.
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
    let position = if let Some(offset) = number(options, "to-offset")? {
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
    };
    Ok(Some(position))
}

/// Parses topics with optional partitions, such as `orders:0,2`. A topic without partitions expands
/// to all its partitions.
pub async fn parse_topics(
    client: &Client,
    options: &Options,
    topics: &[&str],
) -> Result<Vec<TopicPartition>, Stop> {
    let (mut partitions, names) = split_topics(options, topics)?;
    for (_, topic) in describe_topics(client, &names).await? {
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
            let Ok(index) = index.parse() else {
                return Err(
                    options.usage(format!("{topic}: expected TOPIC or TOPIC:PARTITION,..."))
                );
            };
            partitions.push(TopicPartition::new(name, index));
        }
    }
    Ok((partitions, names))
}

/// Returns the metadata of each topic, or its error. Sends no request if `names` is empty.
pub async fn describe_topics(
    client: &Client,
    names: &[&str],
) -> Result<TopicResults<Topic>, ClientError> {
    if names.is_empty() {
        return Ok(Vec::new());
    }
    client.retry(|| client.topics(names)).await
}

/// Fails unless all partitions exist and have a leader.
async fn check_partitions(client: &Client, partitions: &[TopicPartition]) -> Result<(), Stop> {
    let mut topics = BTreeMap::new();
    for (name, topic) in describe_topics(client, &topic_names(partitions)).await? {
        topics.insert(name, topic.map_err(execution_exception)?);
    }

    let mut missing = Vec::new();
    let mut leaderless = Vec::new();
    for partition in partitions {
        let topic = topics.get(&*partition.topic);
        match topic.and_then(|topic| topic.partition(partition.partition)) {
            None => missing.push(partition),
            Some(described) if described.leader.is_none() => leaderless.push(partition),
            Some(_) => {}
        }
    }

    if !missing.is_empty() {
        let missing = join(missing, ",");
        bail!("The partitions \"{missing}\" do not exist");
    }
    if !leaderless.is_empty() {
        let leaderless = join(leaderless, ",");
        bail!("The partitions \"{leaderless}\" have no leader");
    }
    Ok(())
}

/// Fails if the metadata of a topic in `offsets` is unavailable, for example because the topic does
/// not exist.
async fn check_topics(
    client: &Client,
    offsets: &BTreeMap<TopicPartition, i64>,
) -> Result<(), Stop> {
    for partition in offsets.keys() {
        let topic = &partition.topic;
        for (_, described) in describe_topics(client, &[topic]).await? {
            let Err(mut error) = described else { continue };

            let reason = match error.code {
                ErrorCode::UnknownTopicOrPartition => {
                    format!("because metadata for topic `{topic}` could not be found")
                }
                ErrorCode::InvalidTopicException => format!("due to invalid topic `{topic}`"),
                _ => format!("due to unexpected error for topic `{topic}`"),
            };
            error.message = format!("Failed to fetch metadata for partition {partition} {reason}");
            return Err(execution_exception(error));
        }
    }
    Ok(())
}

/// Reads new offsets from a CSV file without a column for the group.
pub fn read_offsets(file: &str) -> Result<BTreeMap<TopicPartition, i64>, Stop> {
    parse_offsets(file, &read_csv(file)?)
}

/// Reads new offsets from a CSV file, with or without a column for the group.
fn read_plan(options: &Options, file: &str) -> Result<Plan, Stop> {
    let lines = read_csv(file)?;
    let groups: Vec<&str> = options.values("group").collect();

    // The group column is optional if `--group` selects a single group. The first line determines
    // the columns of all lines.
    let lacks_group_column = lines
        .first()
        .is_some_and(|line| line.len() < COLUMNS_WITH_GROUP);
    if lacks_group_column && let [group] = groups[..] {
        let offsets = parse_offsets(file, &lines)?;
        return Ok(Plan::from([(group.to_owned(), offsets)]));
    }
    parse_plan(file, &lines)
}

/// Returns the cells of each line that is not empty.
fn read_csv(file: &str) -> Result<Vec<Vec<String>>, Stop> {
    let text =
        std::fs::read_to_string(file).map_err(|error| Stop::Failed(format!("{file}: {error}")))?;
    let lines = text.lines().filter(|line| !line.is_empty());
    Ok(lines.map(csv::parse).collect())
}

/// Parses lines of the form `GROUP,TOPIC,PARTITION,OFFSET`.
fn parse_plan(file: &str, lines: &[Vec<String>]) -> Result<Plan, Stop> {
    let mut plan = Plan::new();
    for line in lines {
        let (group, cells) = line.split_first().ok_or_else(|| invalid_line(file, line))?;
        let (partition, offset) = parse_offset(cells).ok_or_else(|| invalid_line(file, line))?;

        let offsets = plan.entry(group.trim().to_owned()).or_default();
        offsets.insert(partition, offset);
    }
    Ok(plan)
}

/// Parses lines of the form `TOPIC,PARTITION,OFFSET`.
fn parse_offsets(file: &str, lines: &[Vec<String>]) -> Result<BTreeMap<TopicPartition, i64>, Stop> {
    let mut offsets = BTreeMap::new();
    for line in lines {
        let (partition, offset) = parse_offset(line).ok_or_else(|| invalid_line(file, line))?;
        offsets.insert(partition, offset);
    }
    Ok(offsets)
}

/// Parses the cells `TOPIC,PARTITION,OFFSET`. Returns `None` if a number is invalid, or if further
/// cells follow.
fn parse_offset(cells: &[String]) -> Option<(TopicPartition, i64)> {
    // A missing cell is treated like an empty one.
    let mut cells = cells.iter().map(|cell| cell.trim());
    let topic = cells.next().unwrap_or_default();
    let partition = cells.next().unwrap_or_default();
    let offset = cells.next().unwrap_or_default();
    if cells.next().is_some() {
        return None;
    }

    let partition: i32 = if partition.is_empty() {
        0
    } else {
        partition.parse().ok()?
    };
    let offset: i64 = if offset.is_empty() {
        0
    } else {
        offset.parse().ok()?
    };
    Some((TopicPartition::new(topic, partition), offset))
}

fn invalid_line(file: &str, line: &[String]) -> Stop {
    Stop::Failed(format!("{file}: invalid line {}", line.join(",")))
}

/// The new offset of a group in one partition.
struct PlanRow<'a> {
    group: &'a str,
    partition: &'a TopicPartition,
    offset: i64,
}

/// Prints new offsets as a table, or as CSV with `--export`.
pub fn print_plan(plan: &Plan, options: &Options, kind: GroupKind) {
    let mut rows = Vec::new();
    for (group, offsets) in plan {
        for (partition, &offset) in offsets {
            rows.push(PlanRow {
                group,
                partition,
                offset,
            });
        }
    }

    if options.has("export") {
        // Omit the group column if `--group` selects a single group.
        let has_group_column = options.values("group").count() != 1;
        print_csv(&rows, has_group_column);
    } else if plan.is_empty() {
        // Without any group, the output is an empty line instead of a heading.
        println!();
    } else {
        print_table(&rows, kind);
    }
}

fn print_csv(rows: &[PlanRow<'_>], has_group_column: bool) {
    for row in rows {
        let group = if has_group_column {
            csv::quote(row.group) + ","
        } else {
            String::new()
        };
        let topic = csv::quote(&row.partition.topic);
        println!("{group}{topic},{},{}", row.partition.partition, row.offset);
    }
    println!();
}

fn print_table(rows: &[PlanRow<'_>], kind: GroupKind) {
    // The column widths are those of Kafka's tools, and `kafka-streams-groups` has its own.
    let is_streams = kind == GroupKind::Streams;
    let offset_width = if is_streams { 15 } else { 0 };

    let mut table = Table::new(rows);
    if is_streams {
        table.fixed("GROUP", 30, |row| row.group);
        table.fixed("TOPIC", 30, |row| &row.partition.topic);
    } else {
        table.column("GROUP", 15, |row| row.group);
        table.column("TOPIC", 15, |row| &row.partition.topic);
    }
    table.fixed("PARTITION", 10, |row| row.partition.partition);
    table.fixed("NEW-OFFSET", offset_width, |row| row.offset);
    println!("\n{table}");
}

/// Prints the error for a group whose offsets cannot be reset because it has members.
pub fn print_active(group: &str, state: &str) {
    print_error(&format!(
        "Assignments can only be reset if the group '{group}' is inactive, but the current state \
         is {state}."
    ));
}

/// Formats the failure to change offsets. If the coordinator has rejected them, Kafka's message
/// lists the partitions instead of the reason.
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
