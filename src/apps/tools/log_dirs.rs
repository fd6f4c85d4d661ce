//! `kafka-log-dirs`: the log directories of brokers with the sizes of their replicas, as JSON.

use std::collections::BTreeSet;

use ottla_client::{Client, check, join};
use ottla_wire::messages::describe_log_dirs::DescribeLogDirsResult;
use serde_json::Value;

use super::connect::{BOOTSTRAP_SERVER, SERVER, block_on, connect};
use super::{Options, Stop, bail};

const OPTIONS: &str = "\
--describe               Describe the log directories.
--topic-list <NAME,...>  Only replicas of these topics.
--broker-list <ID,...>   Only these brokers.";

pub fn run(arguments: &[String]) -> Result<(), Stop> {
    let options = Options::parse(
        "Shows how much space the log directories use.",
        &[SERVER, OPTIONS],
        arguments,
    )?;
    options.required(BOOTSTRAP_SERVER)?;
    if !options.has("describe") {
        return Err(options.usage("Missing required argument \"[describe]\""));
    }

    let topics: BTreeSet<&str> = list_values(&options, "topic-list").collect();
    let requested = list_values(&options, "broker-list")
        .map(parse_broker_id)
        .collect::<Result<BTreeSet<i32>, Stop>>()?;

    block_on(async {
        let client = connect(&options).await?;
        let brokers = select_brokers(&client, requested)?;

        println!("Querying brokers for log directories information");
        let mut described = Vec::new();
        for id in &brokers {
            let dirs = client.log_dirs(*id).await?;
            let dirs = json_array(dirs.iter().map(|dir| log_dir_json(dir, &topics)));
            described.push(format!(r#"{{"broker":{id},"logDirs":{dirs}}}"#));
        }

        println!(
            "Received log directory information from brokers {}",
            join(&brokers, ",")
        );
        println!(r#"{{"brokers":{},"version":1}}"#, json_array(described));
        Ok(())
    })
}

/// Returns the non-empty elements of an option whose value is a comma-separated list.
fn list_values<'a>(options: &'a Options, name: &str) -> impl Iterator<Item = &'a str> {
    let list = options.value(name).unwrap_or_default();
    list.split(',').filter(|element| !element.is_empty())
}

fn parse_broker_id(id: &str) -> Result<i32, Stop> {
    id.parse()
        .map_err(|_| Stop::failed(format!("{id} is not a broker id")))
}

/// Returns the requested brokers, or all brokers if none is requested. Fails if one does not exist.
fn select_brokers(client: &Client, requested: BTreeSet<i32>) -> Result<BTreeSet<i32>, Stop> {
    let existing: BTreeSet<i32> = client.cluster().nodes.keys().copied().collect();
    if requested.is_empty() {
        return Ok(existing);
    }

    let missing: BTreeSet<i32> = requested.difference(&existing).copied().collect();
    if !missing.is_empty() {
        bail!(
            "ERROR: The given brokers do not exist from --broker-list: {}. Current existent \
             brokers: {}",
            join(&missing, ","),
            join(&existing, ",")
        );
    }
    Ok(requested)
}

fn json_array(items: impl IntoIterator<Item = String>) -> String {
    format!("[{}]", join(items, ","))
}

/// Formats a log directory with the field order of Kafka's tool. If `topics` is empty, the
/// replicas of all topics are included.
fn log_dir_json(dir: &DescribeLogDirsResult, topics: &BTreeSet<&str>) -> String {
    let is_wanted = |name: &str| topics.is_empty() || topics.contains(name);
    let mut partitions = Vec::new();
    for topic in dir.topics.iter().filter(|topic| is_wanted(&topic.name)) {
        for partition in &topic.partitions {
            let name = Value::from(format!("{}-{}", topic.name, partition.partition_index));
            let size = partition.partition_size;
            let lag = partition.offset_lag;
            let is_future = partition.is_future_key;
            partitions.push(format!(
                r#"{{"partition":{name},"size":{size},"offsetLag":{lag},"isFuture":{is_future}}}"#
            ));
        }
    }

    let error = check(dir.error_code, None).err();
    let exception =
        error.map(|error| format!("org.apache.kafka.common.errors.{}", error.exception()));
    format!(
        r#"{{"partitions":{},"error":{},"logDir":{}}}"#,
        json_array(partitions),
        Value::from(exception),
        Value::from(dir.log_dir.as_str())
    )
}
