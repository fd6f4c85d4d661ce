//! `kafka-reassign-partitions`: moves partitions to other brokers and log directories.

mod execute;
mod verify;

use std::collections::BTreeMap;

use ottla_base::TopicPartition;
use ottla_client::partitions::reassignment_plan::{Plan, Replica};
use ottla_client::{Client, Node, Topic, join};
use serde::Deserialize;

use super::connect::{
    BOOTSTRAP_CONTROLLER, BOOTSTRAP_SERVER, COMMAND_CONFIG, CONTROLLER, SERVER, block_on, connect,
};
use super::{Options, Stop, bail, json_file};

const FILE: &str = "reassignment-json-file";
const TOPICS_FILE: &str = "topics-to-move-json-file";

const OPTIONS: &str = "\
--generate                                Print a plan that spreads topics over brokers.
--execute                                 Start the reassignment in a file.
--verify                                  Show the progress of a reassignment. If it is complete, \
                       remove its throttles.
--cancel                                  Cancel a reassignment.
--list                                    List the reassignments in progress.
--reassignment-json-file <FILE>           New replicas: {\"partitions\": [{\"topic\": \"orders\", \
                       \"partition\": 1, \"replicas\": [1, 2]}], \"version\": 1}
--topics-to-move-json-file <FILE>         Topics for --generate: {\"topics\": [{\"topic\": \
                       \"orders\"}], \"version\": 1}
--broker-list <ID,...>                    Brokers for --generate.
--disable-rack-aware                      Ignore the racks of the brokers.
--throttle <BYTES>                        Limit for the traffic between brokers, in bytes per \
                       second.
--replica-alter-log-dirs-throttle <BYTES>  Limit for the traffic between log directories, in bytes \
                       per second.
--timeout <MS>                            Time until moves between log directories must have \
                       started. Default: 10000.
--additional                              Start the reassignment although others are in progress, \
                       or change its throttle.
--preserve-throttles                      Do not remove throttles.
--disallow-replication-factor-change      Refuse to change the number of replicas.";

/// An action such as `--execute`, with its required and optional options.
struct Action {
    name: &'static str,
    required: &'static [&'static str],
    optional: &'static [&'static str],
}

const ACTIONS: &[Action] = &[
    Action {
        name: "generate",
        required: &[BOOTSTRAP_SERVER, TOPICS_FILE, "broker-list"],
        optional: &["disable-rack-aware"],
    },
    Action {
        name: "execute",
        required: &[BOOTSTRAP_SERVER, FILE],
        optional: &[
            "additional",
            "throttle",
            "replica-alter-log-dirs-throttle",
            "timeout",
            "disallow-replication-factor-change",
        ],
    },
    Action {
        name: "verify",
        required: &[BOOTSTRAP_SERVER, FILE],
        optional: &["preserve-throttles"],
    },
    Action {
        name: "cancel",
        required: &[FILE],
        optional: &[
            BOOTSTRAP_SERVER,
            BOOTSTRAP_CONTROLLER,
            "preserve-throttles",
            "timeout",
        ],
    },
    Action {
        name: "list",
        required: &[],
        optional: &[BOOTSTRAP_SERVER, BOOTSTRAP_CONTROLLER],
    },
];

#[derive(Deserialize)]
struct Selected {
    topic: String,
}

pub fn run(arguments: &[String]) -> Result<(), Stop> {
    let options = Options::parse(
        "Moves partitions to other brokers and log directories.",
        &[SERVER, CONTROLLER, OPTIONS],
        arguments,
    )?;
    let action = action(&options)?;
    let result = block_on(async {
        let client = connect(&options).await?;
        match action {
            "generate" => generate(&client, &options).await,
            "execute" => execute::run(&client, &options).await,
            "verify" => verify::run(&client, &options).await,
            "cancel" => execute::cancel(&client, &options).await,
            _ => list(&client).await,
        }
    });
    result.map_err(|stop| stop.on_stdout("Error: "))
}

fn action(options: &Options) -> Result<&'static str, Stop> {
    let mut actions = ACTIONS.iter().filter(|action| options.has(action.name));
    let (Some(action), None) = (actions.next(), actions.next()) else {
        return Err(options.usage(
            "Exactly one action is required: --generate, --execute, --verify, --cancel or --list.",
        ));
    };
    for option in action.required {
        options.required(option)?;
    }
    let allowed = [
        action.required,
        action.optional,
        &[action.name, COMMAND_CONFIG],
    ]
    .concat();
    for (option, _) in options
        .given()
        .filter(|(option, _)| !allowed.contains(option))
    {
        options.exclude(option, &[action.name])?;
    }
    Ok(action.name)
}

/// Ends the tool with a message that Kafka's tool prints without `Error:`.
fn refuse(message: impl std::fmt::Display) -> Stop {
    println!("{message}");
    Stop::Code(1)
}

fn plan(options: &Options) -> Result<Plan, Stop> {
    Ok(Plan::from(json_file::read(
        options.required(FILE)?,
        "partitions",
    )?))
}

async fn list(client: &Client) -> Result<(), Stop> {
    let reassignments = client.reassignments().await?;
    if reassignments.is_empty() {
        println!("No partition reassignments found.");
        return Ok(());
    }
    println!("Current partition reassignments:");
    for (partition, change) in reassignments {
        let part = |name, ids: &[i32]| match ids {
            [] => String::new(),
            ids => format!(" {name}: {}.", join(ids, ",")),
        };
        let (adding, removing) = (
            part("adding", &change.adding),
            part("removing", &change.removing),
        );
        println!(
            "{partition}: replicas: {}.{adding}{removing}",
            join(&change.replicas, ",")
        );
    }
    Ok(())
}

async fn generate(client: &Client, options: &Options) -> Result<(), Stop> {
    let selected: Vec<Selected> = json_file::read(options.required(TOPICS_FILE)?, "topics")?;
    let mut names: Vec<&str> = selected
        .iter()
        .map(|selected| selected.topic.as_str())
        .collect();
    names.sort_unstable();
    names.dedup();
    if names.len() < selected.len() {
        bail!("The list of topics contains duplicate entries.");
    }
    let ids = options.required("broker-list")?;
    let invalid = |_| {
        Stop::failed(format!(
            "Invalid --broker-list {ids}: expected broker ids, separated by commas."
        ))
    };
    let ids: Vec<i32> = ids
        .split(',')
        .map(|id| id.parse().map_err(invalid))
        .collect::<Result<_, _>>()?;
    let topics = topics(client, &names).await?;
    let current = replicas(&topics);
    let dirs = current_dirs(client, &current).await?;
    let cluster = client.cluster();
    let mut brokers: Vec<Node> = cluster
        .nodes
        .values()
        .filter(|node| ids.contains(&node.id))
        .cloned()
        .collect();
    if options.has("disable-rack-aware") {
        brokers.iter_mut().for_each(|broker| broker.rack = None);
    } else if brokers.iter().any(|broker| broker.rack.is_some())
        && brokers.iter().any(|broker| broker.rack.is_none())
    {
        bail!("Some brokers have no rack. Use --disable-rack-aware to ignore the racks.");
    }
    let too_few = || {
        Stop::failed(format!(
            "{} brokers are fewer than the replicas of a partition.",
            brokers.len()
        ))
    };
    let proposed = Plan::spread(&topics, &brokers).ok_or_else(too_few)?;
    println!(
        "Current partition replica assignment\n{}\n",
        json(&Plan::new(&current, &dirs))?
    );
    println!(
        "Proposed partition reassignment configuration\n{}",
        json(&proposed)?
    );
    Ok(())
}

fn json(plan: &Plan) -> Result<String, Stop> {
    serde_json::to_string(plan).map_err(Stop::failed)
}

async fn topics(client: &Client, names: &[&str]) -> Result<Vec<Topic>, Stop> {
    let topics = client.retry(|| client.topics(names)).await?;
    let topics = topics
        .into_iter()
        .map(|(name, topic)| topic.map_err(|error| Stop::failed(format!("{name}: {error}"))));
    topics.collect()
}

/// Returns the replicas of all partitions of the topics.
fn replicas(topics: &[Topic]) -> BTreeMap<TopicPartition, Vec<i32>> {
    let partitions = topics.iter().flat_map(Topic::named_partitions);
    partitions
        .map(|(name, partition)| (name, partition.replicas.clone()))
        .collect()
}

/// Returns the log directories of the replicas on live brokers.
async fn current_dirs(
    client: &Client,
    partitions: &BTreeMap<TopicPartition, Vec<i32>>,
) -> Result<BTreeMap<Replica, String>, Stop> {
    let cluster = client.cluster();
    let brokers = partitions.values().flatten().copied();
    let brokers = brokers
        .filter(|id| cluster.nodes.contains_key(id))
        .collect();
    let dirs = client.replica_dirs(&brokers).await?.into_iter();
    Ok(dirs
        .filter_map(|(replica, dirs)| Some((replica, dirs.current?)))
        .collect())
}
