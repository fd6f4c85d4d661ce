//! `kafka-delete-records`: deletes the records before given offsets.

use std::collections::BTreeMap;

use ottla_base::TopicPartition;
use serde::Deserialize;

use super::connect::{BOOTSTRAP_SERVER, SERVER, block_on, connect};
use super::json_file;
use super::{Options, Stop, bail};

const FILE: &str = "offset-json-file";

const OPTIONS: &str = "\
--offset-json-file <FILE>  First offsets to keep: {\"partitions\": [{\"topic\": \"orders\", \
                       \"partition\": 1, \"offset\": 5}], \"version\": 1}";

/// An element of `partitions` in the JSON file.
#[derive(Deserialize)]
struct Offset {
    topic: String,
    partition: i32,
    offset: i64,
}

pub fn run(arguments: &[String]) -> Result<(), Stop> {
    let options = Options::parse(
        "Deletes records before given offsets.",
        &[SERVER, OPTIONS],
        arguments,
    )?;
    options.required(BOOTSTRAP_SERVER)?;
    let offsets = read_offsets(options.required(FILE)?)?;

    block_on(async {
        let client = connect(&options).await?;
        println!("Executing records delete operation");
        let results = client.delete_records(&offsets).await;

        println!("Records delete operation completed:");
        for (partition, result) in results {
            match result {
                Ok(low_watermark) => {
                    println!("partition: {partition}\tlow_watermark: {low_watermark}")
                }
                Err(error) => println!("partition: {partition}\terror: {}", error.java_text()),
            }
        }
        Ok(())
    })
}

/// Reads the first offset to keep for each partition.
fn read_offsets(file: &str) -> Result<BTreeMap<TopicPartition, i64>, Stop> {
    let entries: Vec<Offset> = json_file::read(file, "partitions")?;

    let mut offsets = BTreeMap::new();
    for entry in entries {
        let partition = TopicPartition::new(entry.topic, entry.partition);
        if offsets.contains_key(&partition) {
            bail!("{file} contains {partition} more than once.");
        }
        offsets.insert(partition, entry.offset);
    }
    Ok(offsets)
}
