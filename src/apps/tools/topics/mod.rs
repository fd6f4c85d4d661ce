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
    ("config", &["create", "alter"]),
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
    let action = check(&options)?;
    let result = block_on(async {
        // Parse the topic options before connecting, so that invalid arguments are reported even if
        // no broker is reachable.
        let new = matches!(action, "create" | "alter")
            .then(|| new_topic(&options))
            .transpose()?;
        let client = connect(&options).await?;
        match (action, new) {
            ("create", Some(new)) => create(&client, &options, new).await,
            ("alter", Some(new)) => alter(&client, &options, new).await,
            ("list", _) => list(&client, &options).await,
            ("delete", _) => delete(&client, &options).await,
            _ => describe::run(&client, &options).await,
        }
    });
    result.map_err(|stop| {
        stop.without_usage()
            .on_stdout("Error while executing topic command : ")
    })
}

/// Checks the combination of options, and returns the action.
fn check(options: &Options) -> Result<&'static str, Stop> {
    let mut actions = ACTIONS.iter().filter(|action| options.has(action));
    let (Some(action), None) = (actions.next(), actions.next()) else {
        return Err(options.usage(
            "Exactly one action is required: --list, --describe, --create, --alter or --delete.",
        ));
    };
    options.required(BOOTSTRAP_SERVER)?;
    if matches!(*action, "create" | "alter" | "delete") {
        options.required("topic")?;
    }
    if *action == "alter" {
        options.exclude("alter", &["config"])?;
        options.required("partitions")?;
    }
    if *action == "describe" && options.has("if-exists") {
        match (options.has("topic"), options.has("topic-id")) {
            (false, false) => {
                return Err(options.usage("--if-exists requires --topic or --topic-id."));
            }
            (true, true) => println!(
                "Only topic id will be used when both --topic and --topic-id are specified and \
                 topicId is not Uuid.ZERO_UUID"
            ),
            _ => {}
        }
    }
    for (option, allowed) in ACTIONS_OF {
        if !allowed.contains(action) {
            options.exclude(option, &[action])?;
        }
    }
    if *action == "create" {
        options.exclude("replica-assignment", &["partitions", "replication-factor"])?;
    }
    options.exclude("topics-with-overrides", HEALTH)?;
    Ok(action)
}

/// Returns the topics that match `--topic`. If there are none, the tool fails unless `--if-exists`
/// is given.
async fn selected(client: &Client, options: &Options) -> Result<Vec<Topic>, Stop> {
    let pattern = options.value("topic");
    let topics = client.all_topics().await?;
    let topics = TopicFilter::select(topics, pattern, options.has("exclude-internal"))?;
    match pattern {
        Some(pattern) if topics.is_empty() && !pattern.is_empty() && !options.has("if-exists") => {
            Err(Stop::failed(format!(
                "Topic '{pattern}' does not exist as expected"
            )))
        }
        _ => Ok(topics),
    }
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
    match client.create_topic(&topic, false).await {
        Ok(()) => println!("Created topic {}.", topic.name),
        Err(error)
            if error.code() == Some(ErrorCode::TopicAlreadyExists)
                && options.has("if-not-exists") => {}
        Err(error) => return Err(error.into()),
    }
    Ok(())
}

async fn alter(client: &Client, options: &Options, new: NewTopic) -> Result<(), Stop> {
    let topics = selected(client, options).await?;
    let changes = topics.into_iter().map(|topic| NewPartitions {
        total: new.partitions.unwrap_or_default(),
        // The assignment includes the existing partitions, whose replicas do not change.
        assignment: new
            .assignment
            .iter()
            .skip(topic.partitions.len())
            .cloned()
            .collect(),
        topic: topic.name,
    });
    let changes: Vec<NewPartitions> = changes.collect();
    if !changes.is_empty() {
        all(client.add_partitions(&changes, false).await?)?;
    }
    Ok(())
}

async fn delete(client: &Client, options: &Options) -> Result<(), Stop> {
    let topics = selected(client, options).await?;
    let names: Vec<&str> = topics.iter().map(|topic| topic.name.as_str()).collect();
    if !names.is_empty() {
        all(client.delete_topics(&names).await?)?;
    }
    Ok(())
}

/// Fails with the first error.
fn all(results: TopicResults<()>) -> Result<(), Stop> {
    results.into_iter().try_for_each(|(_, result)| Ok(result?))
}

fn new_topic(options: &Options) -> Result<NewTopic, Stop> {
    let assignment = options
        .value("replica-assignment")
        .filter(|text| !text.is_empty());
    let topic = NewTopic {
        name: options.required("topic")?.to_owned(),
        partitions: options.number("partitions")?,
        replication_factor: None,
        assignment: assignment
            .map(parse_assignment)
            .transpose()?
            .unwrap_or_default(),
        configs: options
            .values("config")
            .map(parse_config)
            .collect::<Result<_, _>>()?,
    };
    if !options.has("create") {
        return Ok(topic);
    }
    let factor: Option<i32> = options.number("replication-factor")?;
    let replication_factor = factor.map(i16::try_from).transpose().ok();
    let Some(replication_factor) =
        replication_factor.filter(|factor| factor.is_none_or(|factor| factor >= 1))
    else {
        let max = i16::MAX;
        bail!("The replication factor must be between 1 and {max} inclusive");
    };
    if topic.partitions.is_some_and(|count| count < 1) {
        bail!("The partitions must be greater than 0");
    }
    Ok(NewTopic {
        replication_factor,
        ..topic
    })
}

fn parse_config(config: &str) -> Result<(String, String), Stop> {
    let parts: Vec<&str> = config.split('=').map(str::trim).collect();
    let &[name, value] = parts.as_slice() else {
        bail!(
            "requirement failed: Invalid topic config: all configs to be added must be in the \
             format \"key=val\"."
        );
    };
    let definition = find(Scope::Topic, name);
    let definition =
        definition.ok_or_else(|| Stop::failed(format!("Unknown topic config name: {name}")))?;
    parse_value(definition, value).map_err(|error| Stop::failed(error.message))?;
    Ok((name.to_owned(), value.to_owned()))
}

/// Parses the brokers of partitions, such as `1:2,2:3`. All partitions must have the same number of
/// replicas.
fn parse_assignment(text: &str) -> Result<Vec<Vec<i32>>, Stop> {
    let mut partitions: Vec<Vec<i32>> = Vec::new();
    for (index, partition) in text.split(',').enumerate() {
        let id = |id: &str| {
            id.trim()
                .parse()
                .map_err(|_| Stop::failed(format!("For input string: \"{id}\"")))
        };
        let replicas: Vec<i32> = partition.split(':').map(id).collect::<Result<_, _>>()?;
        let before = |at: usize, id: &i32| replicas.iter().take(at).any(|other| other == id);
        let repeated = replicas
            .iter()
            .enumerate()
            .filter(|(at, id)| before(*at, id));
        let repeated = join(repeated.map(|(_, id)| id), ",");
        if !repeated.is_empty() {
            bail!("Partition replica lists may not contain duplicate entries: {repeated}");
        }
        if partitions
            .first()
            .is_some_and(|first| first.len() != replicas.len())
        {
            bail!("Partition {index} has different replication factor: {replicas:?}");
        }
        partitions.push(replicas);
    }
    Ok(partitions)
}
