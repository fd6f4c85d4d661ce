//! `kafka-streams-application-reset`: resets the offsets of a Kafka Streams application and deletes
//! its internal topics, so that it processes its input again.
//!
//! The application id is also the id of the consumer group. The tool handles three kinds of topics:
//!
//! - *Input topics* are read by the application. Their offsets move to the requested position.
//! - *Intermediate topics* are created by the user, and both written and read by the application.
//!   Their offsets move to the end, because the application writes these records again.
//! - *Internal topics* are created by Kafka Streams, such as changelogs. They are deleted.

use std::collections::{BTreeMap, BTreeSet};

use ottla_base::{ErrorCode, TopicPartition};
use ottla_client::{Adjustment, Client, CommittedOffsets, GroupPosition, NewOffsets, Topic};

use crate::connect::{BOOTSTRAP_SERVER, SERVER, block_on, connect};
use crate::groups::reset::{self, POSITIONS, RELATIVE_POSITIONS, without_adjustments};
use crate::groups::streams::is_internal;
use crate::{Options, Stop, bail};

/// Added to the arguments if they have no `--bootstrap-server`.
const DEFAULT_SERVER: &str = "--bootstrap-server=localhost:9092";

const OPTIONS: &str = "\
--config-file <FILE>               Deprecated name of --command-config.
--application-id <ID>              application.id of the application.
--input-topics <TOPIC,...>         Topics whose offsets are reset. Default: to the start of the \
                       log.
--intermediate-topics <TOPIC,...>  Deprecated: topics whose offsets are set to the end of the log.
--internal-topics <TOPIC,...>      Internal topics to delete, instead of all.
--force                            Remove the members of the group, which must be stopped.
--dry-run                          Only show what would change.";

pub fn run(arguments: &[String]) -> Result<(), Stop> {
    let description =
        "Resets a Kafka Streams application. Its local state has to be deleted separately.";
    let tables = [SERVER, OPTIONS, POSITIONS, RELATIVE_POSITIONS];
    let mut options = Options::parse(description, &tables, arguments)?;
    if !options.has(BOOTSTRAP_SERVER) {
        let arguments = [arguments, &[DEFAULT_SERVER.to_owned()]].concat();
        options = Options::parse(description, &tables, &arguments)?;
    }

    let application = options.required("application-id")?;
    reset::check_options(&options)?;
    options.warn_deprecated();

    block_on(async {
        let client = connect(&options).await?;
        remove_members(&client, application, options.has("force")).await?;

        let topics = client.all_topics().await?;
        if options.has("dry-run") {
            println!(
                "----Dry run displays the actions which will be performed when running Streams \
                 Reset Tool----"
            );
        }
        let selection = select_topics(&options, &topics);
        reset_offsets(&client, &options, application, &selection).await?;
        delete_internal_topics(&client, &options, application, &topics).await?;

        // A missing topic does not stop the reset of the others. It only changes the exit code.
        if selection.has_missing_topics() {
            return Err(Stop::Code(1));
        }
        Ok(())
    })
}

/// Returns the comma-separated topic names of an option.
fn topic_list<'a>(options: &'a Options, name: &str) -> Vec<&'a str> {
    options
        .values(name)
        .flat_map(|topics| topics.split(','))
        .collect()
}

/// Removes the members of the group if `is_forced` is set. Otherwise, fails if the group has
/// members.
async fn remove_members(client: &Client, group: &str, is_forced: bool) -> Result<(), Stop> {
    let members = match client.describe_groups(&[group]).await?.remove(group) {
        Some(Err(error)) if error.code != ErrorCode::GroupIdNotFound => return Err(error.into()),
        Some(Ok(group)) => group.members,
        // A group that does not exist has no members.
        _ => Vec::new(),
    };

    if members.is_empty() {
        return Ok(());
    }
    if !is_forced {
        bail!(
            "ERROR: group {group} has {} members. Stop the application first, or remove stopped \
             members with --force.",
            members.len()
        );
    }

    println!("Force deleting all active members in the group: {group}");
    let members: Vec<_> = members.iter().collect();
    Ok(client.remove_members(group, &members).await?)
}

/// The topics whose offsets are reset.
#[derive(Default)]
struct Selection<'a> {
    input: Lookup<'a>,
    intermediate: Lookup<'a>,
}

impl Selection<'_> {
    fn has_missing_topics(&self) -> bool {
        !self.input.missing.is_empty() || !self.intermediate.missing.is_empty()
    }
}

/// The partitions of the named topics that exist, and the names of the others.
#[derive(Default)]
struct Lookup<'a> {
    partitions: Vec<TopicPartition>,
    missing: Vec<&'a str>,
}

impl<'a> Lookup<'a> {
    fn new(topics: &[Topic], names: &[&'a str]) -> Self {
        let mut lookup = Self::default();
        for name in names {
            match topics.iter().find(|topic| topic.name == *name) {
                Some(topic) => lookup.partitions.extend(topic.topic_partitions()),
                None => lookup.missing.push(*name),
            }
        }
        lookup
    }
}

/// Looks up the input topics and the intermediate topics, and prints which are requested and which
/// are missing.
fn select_topics<'a>(options: &'a Options, topics: &[Topic]) -> Selection<'a> {
    let input = topic_list(options, "input-topics");
    let intermediate = topic_list(options, "intermediate-topics");
    if !intermediate.is_empty() {
        println!(
            "WARN: `--intermediate-topics` is deprecated and will be removed in a future release"
        );
    }
    if input.is_empty() && intermediate.is_empty() {
        println!("No input or intermediate topics specified. Skipping seek.");
        return Selection::default();
    }

    if !input.is_empty() {
        println!("Reset-offsets for input topics [{}]", input.join(", "));
    }
    if !intermediate.is_empty() {
        println!(
            "Seek-to-end for intermediate topics [{}]",
            intermediate.join(", ")
        );
    }

    let selection = Selection {
        input: Lookup::new(topics, &input),
        intermediate: Lookup::new(topics, &intermediate),
    };
    print_missing_topics(&selection);
    selection
}

fn print_missing_topics(selection: &Selection<'_>) {
    if !selection.input.missing.is_empty() {
        println!("Following input topics are not found, skipping them");
        for name in &selection.input.missing {
            println!("Topic: {name}");
        }
    }

    if !selection.intermediate.missing.is_empty() {
        println!("Following intermediate topics are not found, skipping them");
        for name in &selection.intermediate.missing {
            // Kafka's tool prints no space here.
            println!("Topic:{name}");
        }
    }
}

/// Resets the offsets of the selected topics that exist.
async fn reset_offsets(
    client: &Client,
    options: &Options,
    group: &str,
    selection: &Selection<'_>,
) -> Result<(), Stop> {
    let input = &selection.input.partitions;
    let intermediate = &selection.intermediate.partitions;
    if input.is_empty() && intermediate.is_empty() {
        return Ok(());
    }

    let mut offsets = BTreeMap::new();
    if !input.is_empty() {
        println!("Following input topics offsets will be reset to (for consumer group {group})");
        offsets = input_offsets(client, options, group, input).await?;
        for (partition, offset) in &offsets {
            println!(
                "Topic: {} Partition: {} Offset: {offset}",
                partition.topic, partition.partition
            );
        }
    }

    if !intermediate.is_empty() {
        println!(
            "Following intermediate topics offsets will be reset to end (for consumer group \
             {group})"
        );
        for partition in intermediate {
            println!("Topic: {}", partition.topic);
        }
        let no_offsets = CommittedOffsets::new();
        let ends = client
            .group_position(GroupPosition::Latest, intermediate, &no_offsets)
            .await?;
        offsets.extend(without_adjustments(ends));
    }

    if !options.has("dry-run") {
        client.commit_offsets(group, &offsets).await?;
    }
    println!("Done.");
    Ok(())
}

/// Finds the new offsets of the input topics.
async fn input_offsets(
    client: &Client,
    options: &Options,
    group: &str,
    partitions: &[TopicPartition],
) -> Result<BTreeMap<TopicPartition, i64>, Stop> {
    let committed = client.group_offsets(group).await?;
    if let Some(file) = options.value("from-file") {
        let requested = offsets_from_file(file, partitions)?;
        return within_log(client, requested).await;
    }

    // `group_position` could also resolve an offset or a shift. They go through `within_log`
    // instead, which prints this tool's notices about the bounds of the log.
    match reset::position(options)?.unwrap_or(GroupPosition::Earliest) {
        GroupPosition::Offset(offset) => {
            let requested = partitions
                .iter()
                .map(|partition| (partition.clone(), offset));
            within_log(client, requested.collect()).await
        }
        GroupPosition::ShiftBy(count) => {
            let current = client
                .group_position(GroupPosition::Current, partitions, &committed)
                .await?;
            let mut requested = without_adjustments(current);
            for offset in requested.values_mut() {
                *offset = offset.saturating_add(count);
            }
            within_log(client, requested).await
        }
        position => {
            let offsets = client
                .group_position(position, partitions, &committed)
                .await?;
            print_empty_partitions(&offsets);
            Ok(without_adjustments(offsets))
        }
    }
}

/// Reads the offsets of `partitions` from a CSV file, which must contain all of them.
fn offsets_from_file(
    file: &str,
    partitions: &[TopicPartition],
) -> Result<BTreeMap<TopicPartition, i64>, Stop> {
    let mut offsets = reset::read_offsets(file)?;
    if let Some(missing) = partitions
        .iter()
        .find(|partition| !offsets.contains_key(partition))
    {
        bail!("ERROR: {file} has no offset for {missing}");
    }

    offsets.retain(|partition, _| partitions.contains(partition));
    Ok(offsets)
}

/// Prints a notice for each partition that has no record at or after the requested time.
fn print_empty_partitions(offsets: &NewOffsets) {
    for (partition, new) in offsets {
        if new.adjustment == Some(Adjustment::NoLaterRecord) {
            println!(
                "Partition {} from topic {} is empty, without a committed record. Falling back to \
                 latest known offset.",
                partition.partition, partition.topic
            );
        }
    }
}

/// Clamps each offset to the earliest and latest offset of its partition. Like Apache Kafka's tool,
/// it also prints the notice for an offset that equals one of these bounds.
async fn within_log(
    client: &Client,
    requested: BTreeMap<TopicPartition, i64>,
) -> Result<BTreeMap<TopicPartition, i64>, Stop> {
    let partitions: Vec<TopicPartition> = requested.keys().cloned().collect();
    let no_offsets = CommittedOffsets::new();
    let find = async |position| {
        client
            .group_position(position, &partitions, &no_offsets)
            .await
    };
    let starts = without_adjustments(find(GroupPosition::Earliest).await?);
    let ends = without_adjustments(find(GroupPosition::Latest).await?);

    let mut offsets = BTreeMap::new();
    for (partition, offset) in requested {
        // An unknown bound leaves the offset unchanged.
        let start = starts.get(&partition).copied().unwrap_or(offset);
        let end = ends.get(&partition).copied().unwrap_or(offset);
        let offset = if offset >= end {
            println!(
                "New offset ({offset}) is higher than latest offset. Value will be set to {end}"
            );
            end
        } else if offset <= start {
            println!(
                "New offset ({offset}) is lower than earliest offset. Value will be set to {start}"
            );
            start
        } else {
            offset
        };
        offsets.insert(partition, offset);
    }
    Ok(offsets)
}

/// Deletes the topics in `--internal-topics`, or else all topics whose names mark them as internal
/// to the application. Input and intermediate topics are never deleted.
async fn delete_internal_topics(
    client: &Client,
    options: &Options,
    application: &str,
    topics: &[Topic],
) -> Result<(), Stop> {
    let mut user_topics = BTreeSet::from_iter(topic_list(options, "input-topics"));
    user_topics.extend(topic_list(options, "intermediate-topics"));
    let inferred: Vec<&str> = topics
        .iter()
        .map(|topic| topic.name.as_str())
        .filter(|name| is_internal(name, application) && !user_topics.contains(name))
        .collect();

    let specified = topic_list(options, "internal-topics");
    if let Some(wrong) = specified.iter().find(|name| !inferred.contains(name)) {
        bail!(
            "ERROR: {wrong} is not an internal topic of {application}. --dry-run without \
             --internal-topics lists them."
        );
    }

    let (kind, deleted) = if specified.is_empty() {
        ("inferred", inferred)
    } else {
        ("specified", specified)
    };
    println!("Deleting {kind} internal topics [{}]", deleted.join(", "));
    if !options.has("dry-run") && !deleted.is_empty() {
        for (topic, result) in client.delete_topics(&deleted).await? {
            if let Err(error) = result {
                bail!("ERROR: deleting topic {topic}: {error}");
            }
        }
    }
    println!("Done.");
    Ok(())
}
