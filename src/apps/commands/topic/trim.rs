//! `ottla topic trim`: deletes the oldest records of a topic.

use std::collections::BTreeMap;

use clap::Args;
use ottla_base::TopicPartition;
use ottla_client::{Client, Isolation, Position, Topic};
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
    #[arg(long, value_name = "WHERE", value_parser = parse_position)]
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
struct Deletion {
    topic: String,
    partition: i32,
    old_start_offset: i64,
    new_start_offset: i64,
}

impl Deletion {
    /// Describes the deletion for the confirmation.
    fn describe(&self) -> String {
        let name = format!("{}-{}", self.topic, self.partition);
        let new = self.new_start_offset;
        format!(
            "delete up to {} records of {name}, before offset {new}",
            new - self.old_start_offset
        )
    }
}

fn parse_position(text: &str) -> Result<Position, String> {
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
        // `find` returns a list, which has one topic for the one name.
        let mut deletions = Vec::new();
        for topic in selection::find(client, std::slice::from_ref(&self.name)).await? {
            deletions.extend(self.plan(client, &topic).await?);
        }
        if deletions.is_empty() {
            return output.print(&deletions, || println!("there are no such records"));
        }

        let lines: Vec<String> = deletions.iter().map(Deletion::describe).collect();
        if !self.confirm.ask(client, output, &deletions, &lines)? {
            return Ok(());
        }

        let start_offsets = deletions.iter().map(|deletion| {
            let name = TopicPartition::new(deletion.topic.as_str(), deletion.partition);
            (name, deletion.new_start_offset)
        });
        let results = client.delete_records(&start_offsets.collect()).await;

        // Only the successful deletions are printed.
        let mut failures = Vec::new();
        for (name, result) in results {
            if let Err(error) = result {
                failures.push(format!("{name}: {error}"));
                deletions.retain(|deletion| deletion.partition != name.partition);
            }
        }

        output.print(&deletions, || {
            for deletion in &deletions {
                println!(
                    "{}-{} now starts at offset {}",
                    deletion.topic, deletion.partition, deletion.new_start_offset
                );
            }
        })?;
        fail_if_any(&failures)
    }

    /// Returns a deletion for each selected partition that has records before `--before`.
    async fn plan(&self, client: &Client, topic: &Topic) -> Result<Vec<Deletion>, CommandError> {
        let positions = self.positions(topic)?;
        let requested = client
            .find_positions(&positions, Isolation::ReadUncommitted)
            .await?;
        let logs = describe::offsets(client, topic).await;

        // An offset after the end of every selected partition is probably a mistake, such as a
        // timestamp without `@`. The `min` below would turn it into a deletion of all records.
        let largest_end = positions
            .keys()
            .filter_map(|name| logs.get(&name.partition))
            .map(|log| log.end)
            .max();
        if let Position::Offset(offset) = self.before
            && largest_end.is_some_and(|end| offset > end)
        {
            return Err(offset_after_end(offset));
        }

        let mut deletions = Vec::new();
        for (name, requested_offset) in requested {
            let Some(log) = logs.get(&name.partition) else {
                return Err(CommandError::Failed(format!("{name} has no leader")));
            };

            // The same offset applies to all partitions, so it may lie after the end of this one.
            let new_start_offset = requested_offset.min(log.end);
            if new_start_offset > log.start {
                deletions.push(Deletion {
                    topic: topic.name.clone(),
                    partition: name.partition,
                    old_start_offset: log.start,
                    new_start_offset,
                });
            }
        }
        Ok(deletions)
    }

    /// Returns the position of `--before` for each selected partition. Fails if the topic does not
    /// have one of the partitions.
    fn positions(&self, topic: &Topic) -> Result<BTreeMap<TopicPartition, Position>, CommandError> {
        for &index in &self.partitions {
            if topic.partition(index).is_none() {
                let problem = format!("topic {} has no partition {index}", topic.name);
                return Err(CommandError::Usage(problem));
            }
        }

        let is_selected = |name: &TopicPartition| {
            self.partitions.is_empty() || self.partitions.contains(&name.partition)
        };
        let selected = topic.topic_partitions().filter(is_selected);
        Ok(selected.map(|name| (name, self.before)).collect())
    }
}
