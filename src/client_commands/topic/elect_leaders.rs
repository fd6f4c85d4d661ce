//! `ottla topic elect-leaders`: moves the leadership of partitions back to their preferred leaders.

use ottla_base::{ErrorCode, TopicPartition};
use ottla_client::{Client, Election, Topic};
use serde::Serialize;

use super::selection;
use crate::CommandError;
use crate::error::fail_if_any;
use crate::output::Output;

#[derive(Serialize)]
struct Elected {
    topic: String,
    partition: i32,
}

/// Elects the leaders of the partitions of some topics, or of all if there are no names.
pub async fn run(
    client: &Client,
    output: Output,
    names: &[String],
    dry_run: bool,
) -> Result<(), CommandError> {
    if dry_run {
        return preview(client, output, names).await;
    }
    let mut partitions: Option<Vec<TopicPartition>> = None;
    if !names.is_empty() {
        let topics = selection::find(client, names).await?;
        partitions = Some(topics.iter().flat_map(Topic::topic_partitions).collect());
    }
    let results = client.elect_leaders(Election::Preferred, partitions.as_deref());
    let (mut elected, mut failures) = (Vec::new(), Vec::new());
    for (partition, result) in results.await? {
        match result {
            Ok(()) => elected.push(Elected {
                topic: partition.topic.to_string(),
                partition: partition.partition,
            }),
            Err(error) if error.code == ErrorCode::ElectionNotNeeded => {}
            Err(error) => failures.push(format!("{partition}: {error}")),
        }
    }
    output.print(&elected, || {
        for Elected { topic, partition } in &elected {
            println!("{topic}-{partition} has its preferred leader again");
        }
        if elected.is_empty() && failures.is_empty() {
            println!("all partitions have their preferred leaders");
        }
    })?;
    fail_if_any(&failures)
}

/// Shows the partitions whose preferred leader is in the ISR, but is not the leader. ElectLeaders has no dry run.
async fn preview(client: &Client, output: Output, names: &[String]) -> Result<(), CommandError> {
    let topics = match names {
        [] => client.all_topics().await?,
        names => selection::find(client, names).await?,
    };
    let mut elected = Vec::new();
    for (name, partition) in topics.iter().flat_map(Topic::named_partitions) {
        let preferred = partition.replicas.first();
        match preferred.filter(|id| partition.leader != Some(**id)) {
            Some(id) if partition.isr.contains(id) => elected.push(Elected {
                topic: name.topic.to_string(),
                partition: name.partition,
            }),
            Some(id) => eprintln!("warning: the preferred leader of {name}, broker {id}, is not in the ISR"),
            None => {}
        }
    }
    output.print(&elected, || {
        for Elected { topic, partition } in &elected {
            println!("{topic}-{partition} would get its preferred leader");
        }
        if elected.is_empty() {
            println!("no partition would get another leader");
        }
    })
}
