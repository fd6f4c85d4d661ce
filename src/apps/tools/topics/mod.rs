//! `kafka-topics`: lists, describes, creates, alters and deletes topics.

mod describe;

use ottla_base::ErrorCode;
use ottla_client::{Client, NewPartitions, NewTopic, Topic, TopicResults, join};
use ottla_config::{Scope, find, parse_value};

use super::connect::{BOOTSTRAP_SERVER, SERVER, block_on, connect};
use super::topic_filter::TopicFilter;
use super::{Options, Stop, bail};

const OPTIONS: &str = "\
--list                                    List the topics.
--create                                  Create a topic.
--describe                                Show the partitions and configs of topics.
--alter                                   Add partitions. To change configs, use kafka-configs.
--delete                                  Delete topics.
--topic <TOPIC>                           Name of the topic. Except with --create, a regular \
                       expression.
--topic-id <ID>                           Id of the topic to describe.
--config <NAME=VALUE>                     Config of the new topic. Can be repeated.
--delete-config <NAME>                    Has no effect since Kafka 4.0. Use kafka-configs.
--partitions <COUNT>                      Number of partitions. If it grows, records with the same \
                       key can go to another partition than before.
--replication-factor <COUNT>              Number of replicas of each partition.
--replica-assignment <ID:ID,...>          Brokers of each partition: 1:2,2:3 places two partitions \
                       with two replicas each.
--under-replicated-partitions             Only show partitions with replicas out of sync.
--unavailable-partitions                  Only show partitions without a live leader.
--under-min-isr-partitions                Only show partitions with fewer replicas in sync than \
                       min.insync.replicas.
--at-min-isr-partitions                   Only show partitions with exactly min.insync.replicas \
                       replicas in sync.
--topics-with-overrides                   Only show topics with configs of their own.
--if-exists                               Succeed if the topic does not exist.
--if-not-exists                           Succeed if the topic exists.
--exclude-internal                        Leave out internal topics.
--partition-size-limit-per-response <COUNT>  Maximum number of partitions in one response.";

const ACTIONS: &[&str] = &["list", "create", "describe", "alter", "delete"];

/// Options that select partitions by their health.
const HEALTH: &[&str] = &[
    "under-replicated-partitions",
    "unavailable-partitions",
    "under-min-isr-partitions",
    "at-min-isr-partitions",
];

/// Options that are restricted to certain actions, with those actions.
const ACTIONS_OF: &[(&str, &[&str])] = &[
    ("config", &["create"]),
    ("partitions", &["create", "alter"]),
    ("replication-factor", &["create"]),
    ("replica-assignment", &["create", "alter"]),
    ("under-replicated-partitions", &["describe"]),
    ("unavailable-partitions", &["describe"]),
    ("under-min-isr-partitions", &["describe"]),
    ("at-min-isr-partitions", &["describe"]),
    ("topics-with-overrides", &["describe"]),
    ("if-exists", &["alter", "delete", "describe"]),
    ("if-not-exists", &["create"]),
    ("exclude-internal", &["list", "describe"]),
];

pub fn run(arguments: &[String]) -> Result<(), Stop> {
    let about = "Creates, deletes, describes and changes topics.";
    let options = Options::parse(about, &[SERVER, OPTIONS], arguments)?;
    let action = action(&options)?;
    check_options(action, &options)?;

    block_on(execute(action, &options)).map_err(|stop| {
        stop.without_usage()
            .on_stdout("Error while executing topic command : ")
    })
}

async fn execute(action: &str, options: &Options) -> Result<(), Stop> {
    // `--create` and `--alter` parse the topic options before they connect, so that invalid
    // arguments are reported even if no broker is reachable.
    match action {
        "create" => {
            let topic = new_topic(options)?;
            let client = connect(options).await?;
            create(&client, options, topic).await
        }
        "alter" => {
            let topic = new_topic(options)?;
            let client = connect(options).await?;
            alter(&client, options, topic).await
        }
        "list" => {
            let client = connect(options).await?;
            list(&client, options).await
        }
        "delete" => {
            let client = connect(options).await?;
            delete(&client, options).await
        }
        _ => {
            let client = connect(options).await?;
            describe::run(&client, options).await
        }
    }
}

/// Returns the one action on the command line.
fn action(options: &Options) -> Result<&'static str, Stop> {
    let given: Vec<_> = ACTIONS
        .iter()
        .filter(|action| options.has(action))
        .collect();
    let [action] = given[..] else {
        return Err(options.usage(
            "Exactly one action is required: --list, --describe, --create, --alter or --delete.",
        ));
    };
    Ok(action)
}

/// Checks that the other options fit the action.
fn check_options(action: &str, options: &Options) -> Result<(), Stop> {
    options.required(BOOTSTRAP_SERVER)?;
    match action {
        "create" | "delete" => {
            options.required("topic")?;
        }
        "alter" => {
            options.required("topic")?;
            // Configs are changed with `kafka-configs`. This conflict is reported before a missing
            // `--partitions`, which would be misleading.
            options.exclude("alter", &["config"])?;
            options.required("partitions")?;
        }
        "describe" if options.has("if-exists") => check_describe_if_exists(options)?,
        _ => {}
    }

    // An option conflicts with each action that it is not meant for.
    for (option, allowed_actions) in ACTIONS_OF {
        if !allowed_actions.contains(&action) {
            options.exclude(option, &[action])?;
        }
    }
    if action == "create" {
        options.exclude("replica-assignment", &["partitions", "replication-factor"])?;
    }
    options.exclude("topics-with-overrides", HEALTH)
}

/// Fails if no topic is selected, and prints a notice if it is selected by both name and id.
fn check_describe_if_exists(options: &Options) -> Result<(), Stop> {
    let has_name = options.has("topic");
    let has_id = options.has("topic-id");
    if !has_name && !has_id {
        return Err(options.usage("--if-exists requires --topic or --topic-id."));
    }

    if has_name && has_id {
        println!(
            "Only topic id will be used when both --topic and --topic-id are specified and \
             topicId is not Uuid.ZERO_UUID"
        );
    }
    Ok(())
}

/// Returns the topics that match `--topic`, or all topics without it. Fails if a non-empty pattern
/// matches nothing, unless `--if-exists` is given.
async fn selected(client: &Client, options: &Options) -> Result<Vec<Topic>, Stop> {
    let pattern = options.value("topic");
    let topics = client.all_topics().await?;
    let topics = TopicFilter::select(topics, pattern, options.has("exclude-internal"))?;

    let name = pattern.unwrap_or_default();
    if topics.is_empty() && !name.is_empty() && !options.has("if-exists") {
        bail!("Topic '{name}' does not exist as expected");
    }
    Ok(topics)
}

async fn list(client: &Client, options: &Options) -> Result<(), Stop> {
    let topics = client.all_topics().await?;
    let topics = TopicFilter::select(
        topics,
        options.value("topic"),
        options.has("exclude-internal"),
    )?;
    println!("{}", join(topics.iter().map(|topic| &topic.name), "\n"));
    Ok(())
}

async fn create(client: &Client, options: &Options, topic: NewTopic) -> Result<(), Stop> {
    if topic.name.contains(['.', '_']) {
        println!(
            "WARNING: Due to limitations in metric names, topics with a period ('.') or \
             underscore ('_') could collide. To avoid issues it is best to use either, but not \
             both."
        );
    }

    let may_exist = options.has("if-not-exists");
    match client.create_topic(&topic, false).await {
        Ok(()) => println!("Created topic {}.", topic.name),
        Err(error) if may_exist && error.code() == Some(ErrorCode::TopicAlreadyExists) => {}
        Err(error) => return Err(error.into()),
    }
    Ok(())
}

/// Adds partitions to the selected topics, up to the number in `new`.
async fn alter(client: &Client, options: &Options, new: NewTopic) -> Result<(), Stop> {
    let mut changes = Vec::new();
    for topic in selected(client, options).await? {
        // The assignment includes the existing partitions, whose replicas do not change.
        let added = new.assignment.iter().skip(topic.partitions.len());
        changes.push(NewPartitions {
            topic: topic.name,
            total: new.partitions.unwrap_or_default(),
            assignment: added.cloned().collect(),
        });
    }

    if !changes.is_empty() {
        let results = client.add_partitions(&changes, false).await?;
        check_results(results)?;
    }
    Ok(())
}

async fn delete(client: &Client, options: &Options) -> Result<(), Stop> {
    let topics = selected(client, options).await?;
    let names: Vec<&str> = topics.iter().map(|topic| topic.name.as_str()).collect();
    if !names.is_empty() {
        let results = client.delete_topics(&names).await?;
        check_results(results)?;
    }
    Ok(())
}

/// Fails with the first error.
fn check_results(results: TopicResults<()>) -> Result<(), Stop> {
    for (_, result) in results {
        result?;
    }
    Ok(())
}

/// Parses the options that describe a topic, for `--create` and `--alter`.
fn new_topic(options: &Options) -> Result<NewTopic, Stop> {
    let name = options.required("topic")?.to_owned();
    let partitions = options.number("partitions")?;
    let assignment = match options.value("replica-assignment") {
        None | Some("") => Vec::new(),
        Some(text) => parse_assignment(text)?,
    };
    let configs = options
        .values("config")
        .map(parse_config)
        .collect::<Result<_, _>>()?;
    let mut topic = NewTopic {
        name,
        partitions,
        replication_factor: None,
        assignment,
        configs,
    };

    if options.has("create") {
        topic.replication_factor = replication_factor(options)?;
        if topic.partitions.is_some_and(|count| count < 1) {
            bail!("The partitions must be greater than 0");
        }
    }
    Ok(topic)
}

fn replication_factor(options: &Options) -> Result<Option<i16>, Stop> {
    let Some(factor) = options.number::<i32>("replication-factor")? else {
        return Ok(None);
    };

    match i16::try_from(factor) {
        Ok(factor) if factor >= 1 => Ok(Some(factor)),
        _ => {
            let max = i16::MAX;
            bail!("The replication factor must be between 1 and {max} inclusive");
        }
    }
}

/// Parses `NAME=VALUE`, and validates it against the definition of the topic config.
fn parse_config(config: &str) -> Result<(String, String), Stop> {
    let parts: Vec<&str> = config.split('=').map(str::trim).collect();
    let &[name, value] = parts.as_slice() else {
        bail!(
            "requirement failed: Invalid topic config: all configs to be added must be in the \
             format \"key=val\"."
        );
    };

    let Some(definition) = find(Scope::Topic, name) else {
        bail!("Unknown topic config name: {name}");
    };
    parse_value(definition, value).map_err(|error| Stop::failed(error.message))?;
    Ok((name.to_owned(), value.to_owned()))
}

/// Parses the brokers of partitions, such as `1:2,2:3`. All partitions must have the same number of
/// replicas.
fn parse_assignment(text: &str) -> Result<Vec<Vec<i32>>, Stop> {
    let mut partitions: Vec<Vec<i32>> = Vec::new();
    for (index, partition) in text.split(',').enumerate() {
        let replicas = parse_replicas(partition)?;
        if let Some(first) = partitions.first()
            && first.len() != replicas.len()
        {
            bail!("Partition {index} has different replication factor: {replicas:?}");
        }
        partitions.push(replicas);
    }
    Ok(partitions)
}

/// Parses the brokers of one partition, such as `1:2`. A broker may appear only once.
fn parse_replicas(text: &str) -> Result<Vec<i32>, Stop> {
    let mut replicas = Vec::new();
    let mut repeated = Vec::new();
    for id in text.split(':') {
        let Ok(broker) = id.trim().parse::<i32>() else {
            // The text of Java's `NumberFormatException`, which Kafka's tool prints.
            bail!("For input string: \"{id}\"");
        };
        if replicas.contains(&broker) {
            repeated.push(broker);
        }
        replicas.push(broker);
    }

    if !repeated.is_empty() {
        let repeated = join(repeated, ",");
        bail!("Partition replica lists may not contain duplicate entries: {repeated}");
    }
    Ok(replicas)
}
