//! `kafka-log-dirs`: the log directories of brokers with the sizes of their replicas, as JSON.

use std::collections::BTreeSet;

use ottla_client::{check, join};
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
    let topics: BTreeSet<&str> = entries(&options, "topic-list").collect();
    let brokers = entries(&options, "broker-list").map(|id| {
        let invalid = |_| Stop::failed(format!("{id} is not a broker id"));
        id.parse::<i32>().map_err(invalid)
    });
    let requested = brokers.collect::<Result<BTreeSet<i32>, Stop>>()?;
    block_on(async {
        let client = connect(&options).await?;
        let existing: BTreeSet<i32> = client.cluster().nodes.keys().copied().collect();
        let missing: BTreeSet<i32> = requested.difference(&existing).copied().collect();
        if !missing.is_empty() {
            bail!(
                "ERROR: The given brokers do not exist from --broker-list: {}. Current existent \
                 brokers: {}",
                join(&missing, ","),
                join(&existing, ",")
            );
        }
        let brokers = if requested.is_empty() {
            existing
        } else {
            requested
        };
        println!("Querying brokers for log directories information");
        let mut described = Vec::new();
        for id in &brokers {
            let dirs = client.log_dirs(*id).await?;
            let dirs = list(dirs.iter().map(|dir| describe(dir, &topics)));
            described.push(format!(r#"{{"broker":{id},"logDirs":{dirs}}}"#));
        }
        println!(
            "Received log directory information from brokers {}",
            join(&brokers, ",")
        );
        println!(r#"{{"brokers":{},"version":1}}"#, list(described));
        Ok(())
    })
}

fn entries<'a>(options: &'a Options, name: &str) -> impl Iterator<Item = &'a str> {
    let entries = options.value(name).unwrap_or_default().split(',');
    entries.filter(|entry| !entry.is_empty())
}

fn list(items: impl IntoIterator<Item = String>) -> String {
    format!("[{}]", join(items, ","))
}

/// Formats a log directory with the field order of Kafka's tool.
fn describe(dir: &DescribeLogDirsResult, topics: &BTreeSet<&str>) -> String {
    let is_wanted = |name: &str| topics.is_empty() || topics.contains(name);
    let topics = dir.topics.iter().filter(|topic| is_wanted(&topic.name));
    let partitions = topics.flat_map(|topic| {
        topic.partitions.iter().map(|partition| {
            let name = Value::from(format!("{}-{}", topic.name, partition.partition_index));
            let (size, lag) = (partition.partition_size, partition.offset_lag);
            let is_future = partition.is_future_key;
            format!(
                r#"{{"partition":{name},"size":{size},"offsetLag":{lag},"isFuture":{is_future}}}"#
            )
        })
    });
    let error = check(dir.error_code, None).err();
    let error = error.map(|error| format!("org.apache.kafka.common.errors.{}", error.exception()));
    format!(
        r#"{{"partitions":{},"error":{},"logDir":{}}}"#,
        list(partitions),
        Value::from(error),
        Value::from(dir.log_dir.as_str())
    )
}
