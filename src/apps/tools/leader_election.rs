//! `kafka-leader-election`: elects the leaders of partitions.

use std::collections::BTreeSet;

use ottla_base::{ErrorCode, TopicPartition};
use ottla_client::{ClientError, Election, PartitionResults};
use serde::Deserialize;

use super::connect::{BOOTSTRAP_SERVER, SERVER, block_on, connect};
use super::{Options, Stop, bail, json_file};

const ALL: &str = "all-topic-partitions";
const FILE: &str = "path-to-json-file";

const OPTIONS: &str = "\
--admin.config <FILE>       Deprecated name of --command-config.
--election-type <TYPE>      preferred: the first replica becomes the leader if it is in sync. \
                       unclean: partitions without a leader get one, and can lose records.
--topic <TOPIC>             Topic of the partition.
--partition <ID>            The partition, together with --topic.
--all-topic-partitions      All partitions that need an election.
--path-to-json-file <FILE>  Partitions in a file: {\"partitions\": [{\"topic\": \"orders\", \
                       \"partition\": 1}]}";

/// An element of `partitions` in the JSON file.
#[derive(Deserialize)]
struct Selected {
    topic: String,
    partition: i32,
}

pub fn run(arguments: &[String]) -> Result<(), Stop> {
    let options = Options::parse(
        "Elects the leaders of partitions.",
        &[SERVER, OPTIONS],
        arguments,
    )?;

    options.required(BOOTSTRAP_SERVER)?;
    let election = match options.required("election-type")?.to_lowercase().as_str() {
        "preferred" => Election::Preferred,
        "unclean" => Election::Unclean,
        other => {
            bail!("Invalid --election-type {other}: expected preferred or unclean.");
        }
    };
    let partitions = partitions(&options)?;
    options.warn_deprecated();

    block_on(async {
        let client = connect(&options).await?;
        match client.elect_leaders(election, partitions.as_deref()).await {
            Ok(results) => print_results(election, &results),
            Err(error) => Err(report_request_error(error)),
        }
    })
}

/// Returns the selected partitions, or `None` for all.
fn partitions(options: &Options) -> Result<Option<Vec<TopicPartition>>, Stop> {
    options.exactly_one(&["topic", ALL, FILE])?;
    let partition = options.number("partition")?;

    if let Some(path) = options.value(FILE) {
        return read_partitions(path).map(Some);
    }

    match (options.value("topic"), partition) {
        (Some(topic), Some(partition)) => Ok(Some(vec![TopicPartition::new(topic, partition)])),
        (None, None) => Ok(None),
        _ => bail!("--topic and --partition can only be used together."),
    }
}

/// Reads the partitions in a JSON file, and sorts them.
fn read_partitions(path: &str) -> Result<Vec<TopicPartition>, Stop> {
    let mut partitions = BTreeSet::new();
    for Selected { topic, partition } in json_file::read(path, "partitions")? {
        let partition = TopicPartition::new(topic, partition);
        if !partitions.insert(partition.clone()) {
            bail!("{path} contains {partition} more than once.");
        }
    }
    Ok(partitions.into_iter().collect())
}

/// Prints the partitions grouped by result. Fails if an election has failed.
fn print_results(election: Election, results: &PartitionResults<()>) -> Result<(), Stop> {
    let kind = match election {
        Election::Preferred => "PREFERRED",
        Election::Unclean => "UNCLEAN",
    };

    let mut elected = Vec::new();
    let mut unneeded = Vec::new();
    let mut failed = Vec::new();
    for (partition, result) in results {
        match result {
            Ok(()) => elected.push(partition.to_string()),
            Err(error) if error.code == ErrorCode::ElectionNotNeeded => {
                unneeded.push(partition.to_string())
            }
            Err(error) => failed.push((partition, error)),
        }
    }

    if !elected.is_empty() {
        let elected = elected.join(", ");
        println!("Successfully completed leader election ({kind}) for partitions {elected}");
    }
    if !unneeded.is_empty() {
        let unneeded = unneeded.join(", ");
        println!("Valid replica already elected for partitions {unneeded}");
    }
    for (partition, error) in &failed {
        let error = error.java_text();
        println!("Error completing leader election ({kind}) for partition: {partition}: {error}");
    }

    if !failed.is_empty() {
        bail!("{} partitions have no new leader.", failed.len());
    }
    Ok(())
}

/// Handles an error of the whole ElectLeaders request. Like Kafka's tool, it prints the reason to
/// standard output.
fn report_request_error(error: ClientError) -> Stop {
    if error.code() == Some(ErrorCode::ClusterAuthorizationFailed) {
        println!("Not authorized to perform leader election");
    } else if matches!(error, ClientError::TimedOut { .. }) {
        println!("Timeout waiting for election results");
    }
    error.into()
}
