//! `kafka-consumer-groups`: lists, describes and deletes consumer groups, and resets their offsets.
//!
//! The output, including the column widths, reproduces that of Kafka's tool. A reset first computes
//! a *plan*, the new offsets of each group, and commits it only with `--execute`.

use std::collections::BTreeMap;

use ottla_base::{ErrorCode, TopicPartition};
use ottla_client::{
    Client, ClientError, CommittedOffsets, GroupKind, GroupState, ListedGroup, PartitionResults,
};

use crate::connect::{BOOTSTRAP_SERVER, SERVER, block_on};
use crate::groups::reset::{self, CURRENT_AND_EXPORT, POSITIONS, Plan, RELATIVE_POSITIONS};
use crate::groups::{
    self, Deletions, check_describe, connect, delete, describe, execution_exception, number,
    parse_list, parse_states, print_deleted, print_error, print_ids, report, requires,
};
use crate::table::Table;
use crate::{Options, Stop};

const ACTIONS: [&str; 6] = [
    "list",
    "describe",
    "delete",
    "reset-offsets",
    "delete-offsets",
    "validate-regex",
];

const OPTIONS: &str = "\
--validate-regex <REGEX>         Check a regular expression for subscriptions.
--topic <TOPIC[:PARTITION,...]>  Topic whose offsets are reset or deleted. Can be repeated.
--all-topics                     Reset the offsets of all topics with committed offsets.
--type [TYPE,...]                With --list: show the type, or only list groups of these types.";

/// States that a consumer group can have.
const STATES: [GroupState; 7] = [
    GroupState::PreparingRebalance,
    GroupState::CompletingRebalance,
    GroupState::Stable,
    GroupState::Dead,
    GroupState::Empty,
    GroupState::Assigning,
    GroupState::Reconciling,
];

/// Partition number under which an error of a whole topic is listed.
const WHOLE_TOPIC: i32 = -1;

pub fn run(arguments: &[String]) -> Result<(), Stop> {
    let tables = [
        SERVER,
        groups::OPTIONS,
        OPTIONS,
        POSITIONS,
        RELATIVE_POSITIONS,
        CURRENT_AND_EXPORT,
    ];
    let options = Options::parse("Manages consumer groups.", &tables, arguments)?;
    options.exactly_one(&ACTIONS)?;

    if let Some(regex) = options.value("validate-regex") {
        validate_regex(regex);
        return Ok(());
    }

    options.required(BOOTSTRAP_SERVER)?;
    check_options(&options)?;
    report("consumer", block_on(execute(&options)))
}

fn check_options(options: &Options) -> Result<(), Stop> {
    check_describe(options)?;
    requires(options, "delete", &["group", "all-groups"])?;
    requires(options, "reset-offsets", &["group", "all-groups"])?;
    requires(options, "delete-offsets", &["group"])?;
    requires(options, "delete-offsets", &["topic"])?;
    requires(options, "type", &["list"])?;

    options.exclude("group", &["all-groups", "list"])?;
    options.exclude("topic", &["list", "describe", "delete"])?;

    if options.has("reset-offsets") {
        reset::check_options(options)?;
        if !options.has("dry-run") && !options.has("execute") {
            eprintln!(
                "WARN: only showing the new offsets. Use --execute to change them, or --dry-run \
                 to hide this."
            );
        }
    }
    Ok(())
}

async fn execute(options: &Options) -> Result<(), Stop> {
    // Report an invalid number before connecting.
    for name in ["to-offset", "shift-by"] {
        number(options, name)?;
    }

    let client = connect(options).await?;
    if options.has("list") {
        return list(&client, options).await;
    }

    let ids = selected_group_ids(&client, options).await?;
    let ids: Vec<&str> = ids.iter().map(String::as_str).collect();

    if options.has("describe") {
        describe::describe(&client, options, &ids).await
    } else if options.has("delete") {
        let results = delete(&client, &ids, Deletions::new()).await?;
        print_deleted("consumer", &results);
        Ok(())
    } else if options.has("reset-offsets") {
        reset_groups(&client, options, &ids).await
    } else {
        let group = options.required("group")?;
        let topics: Vec<&str> = options.values("topic").collect();
        delete_topic_offsets(&client, options, group, &topics).await
    }
}

/// Returns the ids that `--group` or `--all-groups` selects, sorted and without duplicates.
async fn selected_group_ids(client: &Client, options: &Options) -> Result<Vec<String>, Stop> {
    let mut ids: Vec<String> = options.values("group").map(str::to_owned).collect();
    if options.has("all-groups") {
        for group in consumer_groups(client).await? {
            ids.push(group.id);
        }
    }

    ids.sort_unstable();
    ids.dedup();
    Ok(ids)
}

/// Checks a regular expression as the group coordinator does.
fn validate_regex(regex: &str) {
    match ottla_pattern::Re2Pattern::for_topics(regex) {
        Ok(_) => println!("The regular expression `{regex}` is valid."),
        Err(error) => println!("The regular expression `{regex}` is invalid: {error}."),
    }
}

/// Returns the classic and consumer groups whose members consume topics.
async fn consumer_groups(client: &Client) -> Result<Vec<ListedGroup>, ClientError> {
    let mut groups = client.list_groups().await?;
    groups.retain(|group| {
        // Old brokers report no type. The protocol type is empty for a group that only commits
        // offsets; other protocol types, such as `connect`, do not belong to consumers.
        let is_kind = matches!(
            group.kind,
            None | Some(GroupKind::Classic | GroupKind::Consumer)
        );
        is_kind && matches!(&*group.protocol, "" | "consumer")
    });
    Ok(groups)
}

async fn list(client: &Client, options: &Options) -> Result<(), Stop> {
    let shows_type = options.has("type");
    let shows_state = options.has("state");
    let types = parse_list(options, "type", |name| {
        GroupKind::parse(name)
            .filter(|kind| matches!(kind, GroupKind::Classic | GroupKind::Consumer))
    })?;
    let states = parse_states(options, &STATES)?;

    let mut groups = consumer_groups(client).await?;
    if !shows_type && !shows_state {
        print_ids(&groups);
        return Ok(());
    }

    groups.retain(|group| {
        // A broker that does not report group types supports only classic groups.
        let kind = group.kind.unwrap_or(GroupKind::Classic);
        let has_type = types.is_empty() || types.contains(&kind);
        has_type && groups::has_state(group, &states)
    });

    let longest = groups.iter().map(|group| group.id.chars().count()).max();
    // The column has room for at least 15 characters, followed by 10 spaces.
    let id_width = longest.unwrap_or(0).max(15) + 10;
    let mut table = Table::new(&groups);
    table.fixed("GROUP", id_width, |group| &group.id);
    if shows_type {
        table.fixed("TYPE", 20, |group| {
            group.kind.map_or("Unknown", GroupKind::name)
        });
    }
    if shows_state {
        table.fixed("STATE", 20, |group| {
            group.state.map_or("Unknown", GroupState::name)
        });
    }
    println!("{table}");
    Ok(())
}

/// Computes and prints the new offsets of each inactive group. With `--execute`, commits them.
async fn reset_groups(client: &Client, options: &Options, ids: &[&str]) -> Result<(), Stop> {
    let mut plan = Plan::new();
    for (id, description) in client.describe_groups(ids).await? {
        let offsets = match description {
            Ok(group) if group.state.is_inactive() => reset_group(client, options, &id).await?,
            Ok(group) => {
                reset::print_active(&id, group.state.name());
                // The empty entry keeps the heading of the table in the output, even if all groups
                // are active.
                BTreeMap::new()
            }
            // A missing group is not an error, because committing the offsets creates it.
            Err(error) if error.code == ErrorCode::GroupIdNotFound => {
                reset_group(client, options, &id).await?
            }
            Err(error) => return Err(execution_exception(error)),
        };
        plan.insert(id, offsets);
    }

    reset::print_plan(&plan, options, GroupKind::Consumer);
    Ok(())
}

/// Returns the new offsets of a group without members. With `--execute`, commits them.
async fn reset_group(
    client: &Client,
    options: &Options,
    id: &str,
) -> Result<BTreeMap<TopicPartition, i64>, Stop> {
    let committed = client
        .group_offsets(id)
        .await
        .map_err(execution_exception)?;
    let partitions = partitions_to_reset(client, options, &committed).await?;
    let offsets = reset::new_offsets(client, options, id, &partitions, &committed).await?;

    if options.has("execute") {
        client
            .commit_offsets(id, &offsets)
            .await
            .map_err(|error| reset::alter_failed(error, &offsets))?;
    }
    Ok(offsets)
}

/// Returns the partitions that the options select. With `--from-file`, the list is empty.
async fn partitions_to_reset(
    client: &Client,
    options: &Options,
    committed: &CommittedOffsets,
) -> Result<Vec<TopicPartition>, Stop> {
    if options.has("all-topics") {
        Ok(committed.keys().cloned().collect())
    } else if options.has("topic") {
        let topics: Vec<&str> = options.values("topic").collect();
        reset::parse_topics(client, options, &topics).await
    } else if options.has("from-file") {
        Ok(Vec::new())
    } else {
        Err(options.usage("--reset-offsets requires --topic, --all-topics or --from-file"))
    }
}

/// Deletes the offsets of topics, or of some of their partitions.
pub async fn delete_topic_offsets(
    client: &Client,
    options: &Options,
    group: &str,
    topics: &[&str],
) -> Result<(), Stop> {
    let (mut partitions, names) = reset::split_topics(options, topics)?;

    let mut results = BTreeMap::new();
    for (name, topic) in reset::describe_topics(client, &names).await? {
        match topic {
            Ok(topic) => partitions.extend(topic.topic_partitions()),
            Err(error) => {
                results.insert(TopicPartition::new(name, WHOLE_TOPIC), Err(error));
            }
        }
    }

    delete_partition_offsets(client, group, &partitions, results).await
}

/// Deletes offsets and prints the result for each partition. `results` contains earlier topic-level
/// errors, under [`WHOLE_TOPIC`].
pub async fn delete_partition_offsets(
    client: &Client,
    group: &str,
    partitions: &[TopicPartition],
    mut results: PartitionResults<()>,
) -> Result<(), Stop> {
    // The summary line reports the first error of the request. An error of the whole group is also
    // listed for each partition.
    let first_error = match client.delete_offsets(group, partitions).await {
        Ok(deleted) => {
            let error = deleted.values().find_map(|result| result.clone().err());
            results.extend(deleted);
            error
        }
        Err(ClientError::Api(error)) => {
            let partitions = partitions.iter().cloned();
            results.extend(partitions.map(|partition| (partition, Err(error.clone()))));
            Some(error)
        }
        Err(error) => return Err(error.into()),
    };

    print_deletion_summary(group, first_error.map(|error| error.code));
    print_deletion_table(results);
    Ok(())
}

fn print_deletion_summary(group: &str, first_error: Option<ErrorCode>) {
    match first_error {
        None => println!("Request succeeded for deleting offsets from group {group}."),
        Some(
            code @ (ErrorCode::InvalidGroupId
            | ErrorCode::GroupIdNotFound
            | ErrorCode::GroupAuthorizationFailed
            | ErrorCode::NonEmptyGroup),
        ) => print_error(code.message()),
        Some(
            ErrorCode::GroupSubscribedToTopic
            | ErrorCode::TopicAuthorizationFailed
            | ErrorCode::UnknownTopicOrPartition,
        ) => print_error("Encountered some partition-level error, see the follow-up details."),
        Some(code) => print_error(&format!("Encountered some unknown error: {}", code.name())),
    }
}

fn print_deletion_table(results: PartitionResults<()>) {
    let rows: Vec<_> = results.into_iter().collect();
    let mut table = Table::new(&rows);
    table.column("TOPIC", 15, |(partition, _)| &partition.topic);
    table.fixed("PARTITION", 10, |(partition, _)| {
        // A negative number, such as `WHOLE_TOPIC`, is not a partition.
        if partition.partition < 0 {
            "-".to_owned()
        } else {
            partition.partition.to_string()
        }
    });
    table.fixed("STATUS", 15, |(_, result)| match result {
        Ok(()) => "Successful".to_owned(),
        Err(error) => format!("Error: {}", error.java_text()),
    });
    println!("\n{table}");
}
