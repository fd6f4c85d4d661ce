//! `kafka-streams-application-reset`: resets the offsets of a Kafka Streams application and deletes
//! its internal topics, so that it processes its input again.

use std::collections::{BTreeMap, BTreeSet};

use ottla_base::{ErrorCode, TopicPartition};
use ottla_client::{Adjustment, Client, CommittedOffsets, GroupPosition, Topic};

use crate::connect::{BOOTSTRAP_SERVER, SERVER, block_on, connect};
use crate::groups::reset::{self, POSITIONS, RELATIVE_POSITIONS, plain};
use crate::groups::streams::is_internal;
use crate::{Options, Stop, bail};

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
        let are_found = reset_offsets(&client, &options, application, &topics).await?;
        delete_internal_topics(&client, &options, application, &topics).await?;
        if are_found {
            Ok(())
        } else {
            Err(Stop::Code(1))
        }
    })
}

/// Returns the comma-separated topic names of an option.
fn list<'a>(options: &'a Options, name: &str) -> Vec<&'a str> {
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
    Ok(client
        .remove_members(group, &members.iter().collect::<Vec<_>>())
        .await?)
}

/// Resets the offsets of the input topics and of the intermediate topics. Returns whether all of
/// them exist.
async fn reset_offsets(
    client: &Client,
    options: &Options,
    group: &str,
    topics: &[Topic],
) -> Result<bool, Stop> {
    let (input, intermediate) = (
        list(options, "input-topics"),
        list(options, "intermediate-topics"),
    );
    if !intermediate.is_empty() {
        println!(
            "WARN: `--intermediate-topics` is deprecated and will be removed in a future release"
        );
    }
    if input.is_empty() && intermediate.is_empty() {
        println!("No input or intermediate topics specified. Skipping seek.");
        return Ok(true);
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
    let (input, has_input) = partitions(topics, &input, "input", " ");
    let (intermediate, has_intermediate) = partitions(topics, &intermediate, "intermediate", "");
    if input.is_empty() && intermediate.is_empty() {
        return Ok(false);
    }
    let mut offsets = BTreeMap::new();
    if !input.is_empty() {
        println!("Following input topics offsets will be reset to (for consumer group {group})");
        offsets = input_offsets(client, options, group, &input).await?;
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
        intermediate
            .iter()
            .for_each(|partition| println!("Topic: {}", partition.topic));
        let ends = client
            .group_position(
                GroupPosition::Latest,
                &intermediate,
                &CommittedOffsets::new(),
            )
            .await?;
        offsets.extend(plain(ends));
    }
    if !options.has("dry-run") {
        client.commit_offsets(group, &offsets).await?;
    }
    println!("Done.");
    Ok(has_input && has_intermediate)
}

/// Returns the partitions of the named topics, and whether all of these topics exist. Prints the
/// missing topics, with `separator` after the label.
fn partitions(
    topics: &[Topic],
    names: &[&str],
    kind: &str,
    separator: &str,
) -> (Vec<TopicPartition>, bool) {
    let mut partitions = Vec::new();
    let mut missing = Vec::new();
    for name in names {
        match topics.iter().find(|topic| topic.name == *name) {
            Some(topic) => partitions.extend(topic.topic_partitions()),
            None => missing.push(*name),
        }
    }
    if !missing.is_empty() {
        println!("Following {kind} topics are not found, skipping them");
        missing
            .iter()
            .for_each(|name| println!("Topic:{separator}{name}"));
    }
    (partitions, missing.is_empty())
}

/// Finds the new offsets of the input topics.
async fn input_offsets(
    client: &Client,
    options: &Options,
    group: &str,
    partitions: &[TopicPartition],
) -> Result<BTreeMap<TopicPartition, i64>, Stop> {
    let committed = client.group_offsets(group).await?;
    let requested: BTreeMap<TopicPartition, i64> = if let Some(file) = options.value("from-file") {
        let plan = reset::read_offsets(file)?;
        if let Some(missing) = partitions
            .iter()
            .find(|partition| !plan.contains_key(partition))
        {
            bail!("ERROR: {file} has no offset for {missing}");
        }
        plan.into_iter()
            .filter(|(partition, _)| partitions.contains(partition))
            .collect()
    } else {
        match reset::position(options)?.unwrap_or(GroupPosition::Earliest) {
            GroupPosition::Offset(offset) => partitions
                .iter()
                .map(|partition| (partition.clone(), offset))
                .collect(),
            GroupPosition::ShiftBy(count) => {
                let current = client
                    .group_position(GroupPosition::Current, partitions, &committed)
                    .await?;
                plain(current)
                    .into_iter()
                    .map(|(partition, offset)| (partition, offset.saturating_add(count)))
                    .collect()
            }
            position => {
                let offsets = client
                    .group_position(position, partitions, &committed)
                    .await?;
                for (partition, new) in &offsets {
                    if new.adjustment == Some(Adjustment::NoLaterRecord) {
                        println!(
                            "Partition {} from topic {} is empty, without a committed record. \
                             Falling back to latest known offset.",
                            partition.partition, partition.topic
                        );
                    }
                }
                return Ok(plain(offsets));
            }
        }
    };
    within_log(client, requested).await
}

/// Clamps each offset to the earliest and latest offset of its partition. Like Apache Kafka's tool,
/// it also prints the notice for an offset that equals one of these bounds.
async fn within_log(
    client: &Client,
    requested: BTreeMap<TopicPartition, i64>,
) -> Result<BTreeMap<TopicPartition, i64>, Stop> {
    let partitions: Vec<TopicPartition> = requested.keys().cloned().collect();
    let none = CommittedOffsets::new();
    let find = async |position| client.group_position(position, &partitions, &none).await;
    let starts = plain(find(GroupPosition::Earliest).await?);
    let ends = plain(find(GroupPosition::Latest).await?);
    let offsets = requested.into_iter().map(|(partition, offset)| {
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
        (partition, offset)
    });
    Ok(offsets.collect())
}

async fn delete_internal_topics(
    client: &Client,
    options: &Options,
    application: &str,
    topics: &[Topic],
) -> Result<(), Stop> {
    let others: BTreeSet<&str> = list(options, "input-topics")
        .into_iter()
        .chain(list(options, "intermediate-topics"))
        .collect();
    let names = topics.iter().map(|topic| topic.name.as_str());
    let inferred: Vec<&str> = names
        .filter(|name| is_internal(name, application) && !others.contains(name))
        .collect();
    let specified = list(options, "internal-topics");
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
            result
                .map_err(|error| Stop::failed(format!("ERROR: deleting topic {topic}: {error}")))?;
        }
    }
    println!("Done.");
    Ok(())
}
