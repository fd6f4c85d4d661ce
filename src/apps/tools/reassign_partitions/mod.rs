//! `kafka-reassign-partitions`: moves partitions to other brokers and log directories.
//!
//! A *plan* is the JSON document that lists the target replicas of partitions, and optionally their
//! log directories. `--generate` proposes a plan. `--execute`, `--verify` and `--cancel` read one.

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

/// An element of `topics` in the file for `--generate`.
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
    let action = given_action(&options)?;
    check_options(action, &options)?;

    let result = block_on(async {
        let client = connect(&options).await?;
        match action.name {
            "generate" => generate(&client, &options).await,
            "execute" => execute::run(&client, &options).await,
            "verify" => verify::run(&client, &options).await,
            "cancel" => execute::cancel(&client, &options).await,
            _ => list(&client).await,
        }
    });
    result.map_err(|stop| stop.on_stdout("Error: "))
}

/// Returns the one action on the command line.
fn given_action(options: &Options) -> Result<&'static Action, Stop> {
    let given: Vec<&Action> = ACTIONS
        .iter()
        .filter(|action| options.has(action.name))
        .collect();
    let [action] = given[..] else {
        return Err(options.usage(
            "Exactly one action is required: --generate, --execute, --verify, --cancel or --list.",
        ));
    };
    Ok(action)
}

/// Fails if a required option of the action is missing, or if an option does not belong to it.
fn check_options(action: &Action, options: &Options) -> Result<(), Stop> {
    for option in action.required {
        options.required(option)?;
    }

    let allowed = [
        action.required,
        action.optional,
        &[action.name, COMMAND_CONFIG],
    ]
    .concat();
    for (option, _) in options.given() {
        if !allowed.contains(&option) {
            return Err(options.usage(format!(
                "Option \"[{option}]\" can't be used with option \"[{}]\"",
                action.name
            )));
        }
    }
    Ok(())
}

/// Ends the tool with a message that Kafka's tool prints without `Error:`.
fn refuse(message: impl std::fmt::Display) -> Stop {
    println!("{message}");
    Stop::Code(1)
}

/// Reads the plan in `--reassignment-json-file`.
fn read_plan(options: &Options) -> Result<Plan, Stop> {
    let file = options.required(FILE)?;
    Ok(Plan::from(json_file::read(file, "partitions")?))
}

async fn list(client: &Client) -> Result<(), Stop> {
    let reassignments = client.reassignments().await?;
    if reassignments.is_empty() {
        println!("No partition reassignments found.");
        return Ok(());
    }

    println!("Current partition reassignments:");
    for (partition, change) in reassignments {
        print!("{partition}: replicas: {}.", join(&change.replicas, ","));
        if !change.adding.is_empty() {
            print!(" adding: {}.", join(&change.adding, ","));
        }
        if !change.removing.is_empty() {
            print!(" removing: {}.", join(&change.removing, ","));
        }
        println!();
    }
    Ok(())
}

/// Prints the current assignment of the topics, and a plan that spreads them over `--broker-list`.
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
    let broker_ids = parse_broker_ids(options.required("broker-list")?)?;

    let topics = describe_topics(client, &names).await?;
    let current = replicas(&topics);
    let dirs = current_dirs(client, &current).await?;

    let brokers = target_brokers(client, &broker_ids, options.has("disable-rack-aware"))?;
    let Some(proposed) = Plan::spread(&topics, &brokers) else {
        bail!(
            "{} brokers are fewer than the replicas of a partition.",
            brokers.len()
        );
    };

    let current = to_json(&Plan::new(&current, &dirs))?;
    println!("Current partition replica assignment\n{current}\n");
    let proposed = to_json(&proposed)?;
    println!("Proposed partition reassignment configuration\n{proposed}");
    Ok(())
}

fn parse_broker_ids(ids: &str) -> Result<Vec<i32>, Stop> {
    let Ok(parsed) = ids.split(',').map(str::parse).collect() else {
        bail!("Invalid --broker-list {ids}: expected broker ids, separated by commas.");
    };
    Ok(parsed)
}

/// Returns the live brokers among `ids`. Either all of them have a rack, or none.
fn target_brokers(client: &Client, ids: &[i32], ignore_racks: bool) -> Result<Vec<Node>, Stop> {
    let cluster = client.cluster();
    let mut brokers: Vec<Node> = cluster
        .nodes
        .values()
        .filter(|node| ids.contains(&node.id))
        .cloned()
        .collect();
    if ignore_racks {
        for broker in &mut brokers {
            broker.rack = None;
        }
    }

    let has_rack = |broker: &Node| broker.rack.is_some();
    if brokers.iter().any(has_rack) && !brokers.iter().all(has_rack) {
        bail!("Some brokers have no rack. Use --disable-rack-aware to ignore the racks.");
    }
    Ok(brokers)
}

fn to_json(plan: &Plan) -> Result<String, Stop> {
    serde_json::to_string(plan).map_err(Stop::failed)
}

/// Returns the metadata of the topics. Fails if one of them has an error.
async fn describe_topics(client: &Client, names: &[&str]) -> Result<Vec<Topic>, Stop> {
    let results = client.retry(|| client.topics(names)).await?;
    results
        .into_iter()
        .map(|(name, topic)| topic.map_err(|error| Stop::failed(format!("{name}: {error}"))))
        .collect()
}

/// Returns the replicas of all partitions of the topics.
fn replicas(topics: &[Topic]) -> BTreeMap<TopicPartition, Vec<i32>> {
    topics
        .iter()
        .flat_map(Topic::named_partitions)
        .map(|(name, partition)| (name, partition.replicas.clone()))
        .collect()
}

/// Returns the log directories of the replicas on live brokers.
async fn current_dirs(
    client: &Client,
    partitions: &BTreeMap<TopicPartition, Vec<i32>>,
) -> Result<BTreeMap<Replica, String>, Stop> {
    let cluster = client.cluster();
    let live_brokers = partitions
        .values()
        .flatten()
        .copied()
        .filter(|id| cluster.nodes.contains_key(id))
        .collect();

    let dirs = client.replica_dirs(&live_brokers).await?;
    let current = dirs
        .into_iter()
        .filter_map(|(replica, dirs)| Some((replica, dirs.current?)));
    Ok(current.collect())
}
