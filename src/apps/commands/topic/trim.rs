//! `ottla topic trim`: deletes the oldest records of a topic.

use std::collections::BTreeMap;

use clap::Args;
use ottla_base::TopicPartition;
use ottla_client::{Client, Isolation, Position};
use serde::Serialize;

use super::{describe, selection};
use crate::error::fail_if_any;
use crate::output::Output;
use crate::times::{offset_after_end, parse_time};
use crate::{CommandError, Confirm};

#[derive(Args)]
pub struct Trim {
    /// Name of the topic.
    #[arg(value_name = "TOPIC")]
    pub name: String,
    /// Delete the records before this: an offset, a time (2026-12-01T10:00, UTC, or @MILLIS since
    /// 1970), how long ago (7d), or end for all.
    #[arg(long, value_name = "WHERE", value_parser = position)]
    before: Position,
    /// Only delete records of these partitions, such as 0,3.
    #[arg(
        short,
        long = "partition",
        value_name = "PARTITION,...",
        value_delimiter = ','
    )]
    partitions: Vec<i32>,
    #[command(flatten)]
    confirm: Confirm,
}

/// Records to delete from a partition.
#[derive(Serialize)]
struct Trimmed {
    topic: String,
    partition: i32,
    old_start_offset: i64,
    new_start_offset: i64,
}

fn position(text: &str) -> Result<Position, String> {
    match text.parse() {
        Ok(offset) if offset >= 0 => Ok(Position::Offset(offset)),
        _ if text == "end" || text == "latest" => Ok(Position::Latest),
        _ => parse_time(text)
            .map(Position::Time)
            .map_err(|error| format!("{error}, end, or an offset")),
    }
}

impl Trim {
    pub async fn run(self, client: &Client, output: Output) -> Result<(), CommandError> {
        let mut trimmed = self.find(client).await?;
        if trimmed.is_empty() {
            return output.print(&trimmed, || println!("there are no such records"));
        }
        let lines = trimmed.iter().map(|partition| {
            let (old, new) = (partition.old_start_offset, partition.new_start_offset);
            let name = format!("{}-{}", partition.topic, partition.partition);
            format!(
                "delete up to {} records of {name}, before offset {new}",
                new - old
            )
        });
        if !self
            .confirm
            .ask(client, output, &trimmed, &lines.collect::<Vec<_>>())?
        {
            return Ok(());
        }
        let offsets = trimmed.iter().map(|partition| {
            let name = TopicPartition::new(partition.topic.as_str(), partition.partition);
            (name, partition.new_start_offset)
        });
        let results = client.delete_records(&offsets.collect()).await;
        let mut failures = Vec::new();
        for (partition, result) in results {
            if let Err(error) = result {
                failures.push(format!("{partition}: {error}"));
                trimmed.retain(|trimmed| trimmed.partition != partition.partition);
            }
        }
        output.print(&trimmed, || {
            for Trimmed {
                topic,
                partition,
                new_start_offset,
                ..
            } in &trimmed
            {
                println!("{topic}-{partition} now starts at offset {new_start_offset}");
            }
        })?;
        fail_if_any(&failures)
    }

    /// Returns the selected partitions that have records before `--before`.
    async fn find(&self, client: &Client) -> Result<Vec<Trimmed>, CommandError> {
        let topics = selection::find(client, std::slice::from_ref(&self.name)).await?;
        let mut trimmed = Vec::new();
        for topic in topics {
            if let Some(index) = self
                .partitions
                .iter()
                .find(|index| topic.partition(**index).is_none())
            {
                let problem = format!("topic {} has no partition {index}", topic.name);
                return Err(CommandError::Usage(problem));
            }
            let mut positions: BTreeMap<TopicPartition, Position> = topic
                .topic_partitions()
                .map(|partition| (partition, self.before))
                .collect();
            positions.retain(|name, _| {
                self.partitions.is_empty() || self.partitions.contains(&name.partition)
            });
            let requested = client
                .find_positions(&positions, Isolation::ReadUncommitted)
                .await?;
            let log = describe::offsets(client, &topic).await;
            let ends = positions
                .keys()
                .filter_map(|name| Some(log.get(&name.partition)?.1));
            if let Position::Offset(offset) = self.before
                && ends.max().is_some_and(|end| offset > end)
            {
                return Err(offset_after_end(offset));
            }
            for (partition, requested) in requested {
                let Some((start, end)) = log.get(&partition.partition) else {
                    let problem = format!("{partition} has no leader");
                    return Err(CommandError::Failed(problem));
                };
                if requested.min(*end) > *start {
                    trimmed.push(Trimmed {
                        topic: topic.name.clone(),
                        partition: partition.partition,
                        old_start_offset: *start,
                        new_start_offset: requested.min(*end),
                    });
                }
            }
        }
        Ok(trimmed)
    }
}
