//! `kafka-streams-groups`: lists, describes and deletes the groups of Kafka Streams applications,
//! and resets their offsets.
//!
//! *Input topics* are the source topics of the application's topology. *Internal topics* are those
//! that Kafka Streams creates, for repartitioning and as changelogs of state stores. A reset first
//! computes a *plan*, the new offsets of each group, and commits it only with `--execute`.

mod describe;
mod topology;

use std::collections::BTreeMap;

use ottla_base::{ErrorCode, TopicPartition};
use ottla_client::groups::streams::StreamsGroup;
use ottla_client::{ApiError, Client, CommittedOffsets, GroupKind, GroupState};

use crate::connect::{BOOTSTRAP_SERVER, SERVER, block_on};
use crate::groups::consumer::{delete_partition_offsets, delete_topic_offsets};
use crate::groups::reset::{self, CURRENT_AND_EXPORT, POSITIONS, Plan, RELATIVE_POSITIONS};
use crate::groups::{
    self, check_describe, connect, delete, exception, execution_exception, list, number,
    print_deleted, print_error, report, requires, selected, undeletable,
};
use crate::{Options, Stop};

const ACTIONS: [&str; 5] = [
    "list",
    "describe",
    "delete",
    "reset-offsets",
    "delete-offsets",
];

const OPTIONS: &str = "\
--topology                             With --describe: show the topology, if a plugin of the \
                       brokers stores it.
--input-topic <TOPIC[:PARTITION,...]>  Input topic whose offsets are reset or deleted. Can be \
                       repeated.
--all-input-topics                     Reset or delete the offsets of all input topics.
--delete-internal-topic <TOPIC>        With --reset-offsets --execute: delete this internal topic. \
                       Can be repeated.
--delete-all-internal-topics           Also delete the internal topics of the groups.";

/// States that a streams group can have.
const STATES: &[GroupState] = &[
    GroupState::Stable,
    GroupState::Dead,
    GroupState::Empty,
    GroupState::Assigning,
    GroupState::Reconciling,
    GroupState::NotReady,
];

/// Endings of the names of internal topics.
const INTERNAL_SUFFIXES: [&str; 4] = [
    "-changelog",
    "-repartition",
    "-subscription-registration-topic",
    "-subscription-response-topic",
];

/// Parts of the generated names of foreign-key join topics. A number and `-topic` follow them.
const FOREIGN_KEY_JOIN_MARKERS: [&str; 2] = [
    "KTABLE-FK-JOIN-SUBSCRIPTION-REGISTRATION-",
    "KTABLE-FK-JOIN-SUBSCRIPTION-RESPONSE-",
];

pub fn run(arguments: &[String]) -> Result<(), Stop> {
    let tables = [
        SERVER,
        groups::OPTIONS,
        OPTIONS,
        POSITIONS,
        RELATIVE_POSITIONS,
        CURRENT_AND_EXPORT,
    ];
    let options = Options::parse(
        "Manages the groups of Kafka Streams applications.",
        &tables,
        arguments,
    )?;
    options.required(BOOTSTRAP_SERVER)?;
    options.exactly_one(&ACTIONS)?;
    check_options(&options)?;

    let result = block_on(execute(&options));
    // Unlike the other group tools, this tool exits with code 1 if a request fails.
    let has_failed = matches!(result, Err(Stop::Failed(_)));
    report("streams", result)?;
    if has_failed {
        Err(Stop::Code(1))
    } else {
        Ok(())
    }
}

fn check_options(options: &Options) -> Result<(), Stop> {
    check_describe(options)?;
    options.exclude("topology", &["list", "members", "offsets", "state"])?;
    requires(options, "delete", &["group", "all-groups"])?;
    requires(options, "delete-offsets", &["group"])?;
    requires(
        options,
        "delete-offsets",
        &["input-topic", "all-input-topics"],
    )?;

    requires(options, "reset-offsets", &["group", "all-groups"])?;
    requires(options, "reset-offsets", &["dry-run", "execute"])?;
    requires(options, "dry-run", &["reset-offsets"])?;
    requires(options, "execute", &["reset-offsets"])?;

    requires(
        options,
        "delete-all-internal-topics",
        &["reset-offsets", "delete"],
    )?;
    // Deleting topics has no dry run, so a reset that deletes all or some of them needs
    // `--execute`.
    if options.has("delete-all-internal-topics") {
        requires(options, "reset-offsets", &["execute"])?;
    } else {
        requires(options, "delete-internal-topic", &["execute"])?;
    }

    if options.has("reset-offsets") {
        reset::check_options(options)?;
    }
    if options.has("delete-offsets") && options.values("group").count() > 1 {
        return Err(options.usage("--delete-offsets takes one group"));
    }
    options.exclude("group", &["all-groups", "list"])?;
    options.exclude("delete", &["all-input-topics"])?;
    options.exclude("input-topic", &["list", "describe", "delete"])
}

async fn execute(options: &Options) -> Result<(), Stop> {
    // Report an invalid number before connecting.
    for name in ["to-offset", "shift-by"] {
        number(options, name)?;
    }

    let client = connect(options).await?;
    if options.has("list") {
        return list(&client, options, GroupKind::Streams, STATES).await;
    }

    let groups = selected(&client, options, GroupKind::Streams).await?;
    let groups: Vec<&str> = groups.iter().map(String::as_str).collect();
    if options.has("delete") {
        delete_groups(&client, options, &groups).await
    } else if options.has("reset-offsets") {
        reset_groups(&client, options, &groups).await
    } else if options.has("delete-offsets") {
        delete_offsets(&client, options).await
    } else if options.has("topology") {
        topology::describe(&client, &groups).await
    } else {
        for group in groups {
            describe::describe(&client, options, group).await?;
        }
        Ok(())
    }
}

/// Returns the partitions of input topics with committed offsets.
async fn input_partitions(client: &Client, id: &str) -> Result<Vec<TopicPartition>, Stop> {
    let group = client
        .describe_streams_group(id)
        .await
        .map_err(execution_exception)?;
    let topics = group.source_topics();
    let committed = client
        .group_offsets(id)
        .await
        .map_err(execution_exception)?;

    let partitions = committed
        .into_keys()
        .filter(|partition| topics.contains(&*partition.topic));
    Ok(partitions.collect())
}

/// Computes and prints the new offsets of each inactive group. With `--execute`, commits them and
/// deletes the selected internal topics.
async fn reset_groups(client: &Client, options: &Options, ids: &[&str]) -> Result<(), Stop> {
    let mut plan = Plan::new();
    for &id in ids {
        let offsets = match client.describe_streams_group(id).await {
            Ok(group) if group.state().is_inactive() => {
                reset_group(client, options, id, Some(&group)).await?
            }
            Ok(group) => {
                reset::print_active(id, group.state().name());
                // The empty entry keeps the heading of the table in the output, even if all groups
                // are active.
                BTreeMap::new()
            }
            // A missing group is not an error, because committing the offsets creates it.
            Err(error) if error.code() == Some(ErrorCode::GroupIdNotFound) => {
                reset_group(client, options, id, None).await?
            }
            Err(error) => return Err(execution_exception(error)),
        };
        plan.insert(id.to_owned(), offsets);
    }

    reset::print_plan(&plan, options, GroupKind::Streams);
    Ok(())
}

/// Returns the new offsets of a group without members. With `--execute`, commits them and deletes
/// the selected internal topics. `group` is `None` if the group does not exist.
async fn reset_group(
    client: &Client,
    options: &Options,
    id: &str,
    group: Option<&StreamsGroup>,
) -> Result<BTreeMap<TopicPartition, i64>, Stop> {
    let committed = client
        .group_offsets(id)
        .await
        .map_err(execution_exception)?;
    let partitions = partitions_to_reset(client, options, id, &committed).await?;
    let offsets = reset::new_offsets(client, options, id, &partitions, &committed).await?;
    if !options.has("execute") {
        return Ok(offsets);
    }

    client
        .commit_offsets(id, &offsets)
        .await
        .map_err(|error| reset::alter_failed(error, &offsets))?;

    // A missing group has no topology that lists its internal topics, so only the topics in
    // `--delete-internal-topic` can be deleted.
    let topics = match group {
        Some(group) if options.has("delete-all-internal-topics") => select_internal_topics(group),
        _ => options
            .values("delete-internal-topic")
            .map(str::to_owned)
            .collect(),
    };
    delete_internal_topics(client, id, &topics).await?;

    Ok(offsets)
}

/// Returns the partitions that the options select. The list is empty with `--from-file`, and if
/// `--input-topic` names a partition without a committed offset.
async fn partitions_to_reset(
    client: &Client,
    options: &Options,
    id: &str,
    committed: &CommittedOffsets,
) -> Result<Vec<TopicPartition>, Stop> {
    if options.has("all-input-topics") {
        input_partitions(client, id).await
    } else if options.has("input-topic") {
        let topics: Vec<&str> = options.values("input-topic").collect();
        let partitions = reset::parse_topics(client, options, &topics).await?;
        if partitions
            .iter()
            .any(|partition| !committed.contains_key(partition))
        {
            print_error(&format!(
                "One or more topics are not part of the group '{id}'."
            ));
            return Ok(Vec::new());
        }
        Ok(partitions)
    } else if options.has("from-file") {
        Ok(Vec::new())
    } else {
        Err(options
            .usage("--reset-offsets requires --input-topic, --all-input-topics or --from-file"))
    }
}

/// Selects the internal topics of the group that are safe to delete.
///
/// A topic that the topology also lists as an input is left out. So is a topic whose name does not
/// follow the naming scheme of Kafka Streams, because it may not belong to this application. An
/// error is printed for the latter.
fn select_internal_topics(group: &StreamsGroup) -> Vec<String> {
    let id = &group.description.group_id;
    let sources = group.source_topics();
    let topics = group
        .internal_topics()
        .into_iter()
        .filter(|topic| !sources.contains(topic));
    let (internal, others): (Vec<&str>, Vec<&str>) =
        topics.partition(|topic| is_internal(topic, id));

    for topic in others {
        print_error(&format!(
            "The internal topic '{topic}' is not inferred as internal and thus will not be \
             deleted with the group '{id}'."
        ));
    }
    internal.into_iter().map(str::to_owned).collect()
}

/// Returns whether the topic has the name of an internal topic of an application: the application
/// id, a dash, and a known ending, as in `shop-totals-changelog`.
pub fn is_internal(topic: &str, application: &str) -> bool {
    let name = topic
        .strip_prefix(application)
        .and_then(|name| name.strip_prefix('-'));
    let Some(name) = name else {
        return false;
    };

    INTERNAL_SUFFIXES
        .iter()
        .any(|suffix| topic.ends_with(suffix))
        || FOREIGN_KEY_JOIN_MARKERS
            .iter()
            .any(|marker| is_numbered(name, marker))
}

/// Returns whether `name` ends with `marker`, a number and `-topic`.
fn is_numbered(name: &str, marker: &str) -> bool {
    let Some((_, rest)) = name.split_once(marker) else {
        return false;
    };
    let number = rest.strip_suffix("-topic").unwrap_or_default();
    !number.is_empty() && number.bytes().all(|byte| byte.is_ascii_digit())
}

/// Deletes internal topics during an offset reset. An error for a single topic does not abort the
/// reset.
async fn delete_internal_topics(
    client: &Client,
    group: &str,
    topics: &[String],
) -> Result<(), Stop> {
    if topics.is_empty() {
        return Ok(());
    }

    let names: Vec<&str> = topics.iter().map(String::as_str).collect();
    let results = client.delete_topics(&names).await?;

    let first_error = results.into_iter().find_map(|(_, result)| result.err());
    if let Some(error) = first_error {
        let reason = match error.code {
            ErrorCode::UnknownTopicOrPartition => "because the topics do not exist.".to_owned(),
            _ => format!("due to {}", exception(error)),
        };
        print_error(&format!(
            "Deleting internal topics for group '{group}' failed {reason}"
        ));
    }
    Ok(())
}

/// Names of internal topics, by the id of their group.
type TopicsByGroup<'a> = BTreeMap<&'a str, Vec<String>>;

/// Deletes empty groups, and with `--delete-all-internal-topics` also their internal topics.
async fn delete_groups(client: &Client, options: &Options, groups: &[&str]) -> Result<(), Stop> {
    let undeletable = undeletable(client, GroupKind::Streams, groups).await?;

    // Look up the internal topics first, because a deleted group can no longer be described.
    let mut topics = TopicsByGroup::new();
    if options.has("delete-all-internal-topics") {
        for &id in groups {
            if undeletable.contains_key(id) {
                continue;
            }

            let group = client.describe_streams_group(id).await?;
            let names = select_internal_topics(&group);
            topics.insert(id, names);
        }
    }

    let results = delete(client, groups, undeletable).await?;

    // A group that could not be deleted keeps its topics. A group without internal topics is not
    // mentioned in the report about them.
    topics.retain(|id, names| {
        let is_deleted = results.get(*id).is_some_and(Result::is_ok);
        is_deleted && !names.is_empty()
    });
    let first_errors = delete_topics_of_groups(client, &topics).await?;

    print_deleted("streams", &results);
    print_topic_deletions(&topics, first_errors);
    Ok(())
}

/// Deletes the topics, and prints those that fail. Returns the first error of each group.
async fn delete_topics_of_groups<'a>(
    client: &Client,
    topics: &TopicsByGroup<'a>,
) -> Result<BTreeMap<&'a str, ApiError>, Stop> {
    let mut first_errors = BTreeMap::new();
    for (group, names) in topics {
        let names: Vec<&str> = names.iter().map(String::as_str).collect();
        for (topic, result) in client.delete_topics(&names).await? {
            if let Err(error) = result {
                println!("Failed to delete internal topic: {topic}");
                first_errors.entry(*group).or_insert(error);
            }
        }
    }
    Ok(first_errors)
}

fn print_topic_deletions(topics: &TopicsByGroup<'_>, first_errors: BTreeMap<&str, ApiError>) {
    if !first_errors.is_empty() {
        println!("Deletion of some associated internal topics failed:");
        for (group, error) in first_errors {
            println!(
                "* Internal topics of the streams group '{group}' could not be deleted due to: {}",
                exception(error)
            );
        }
    } else if !topics.is_empty() {
        let groups: Vec<&str> = topics.keys().copied().collect();
        println!(
            "Deletion of associated internal topics of the streams groups ('{}') was successful.",
            groups.join("', '")
        );
    }
}

async fn delete_offsets(client: &Client, options: &Options) -> Result<(), Stop> {
    let group = options.required("group")?;
    if options.has("all-input-topics") {
        let partitions = input_partitions(client, group).await?;
        return delete_partition_offsets(client, group, &partitions, BTreeMap::new()).await;
    }

    let topics: Vec<&str> = options.values("input-topic").collect();
    delete_topic_offsets(client, options, group, &topics).await
}
