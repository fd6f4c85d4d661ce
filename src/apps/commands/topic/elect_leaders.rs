//! `ottla topic elect-leaders`: moves the leadership of partitions back to their preferred leaders.

use ottla_base::TopicPartition;
use ottla_client::{Client, Topic};
use ottla_client_operations::elections::{self, Outcome};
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

impl From<TopicPartition> for Elected {
    fn from(name: TopicPartition) -> Self {
        Self {
            topic: name.topic.to_string(),
            partition: name.partition,
        }
    }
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
    let Outcome { elected, failures } = elections::elect(client, partitions.as_deref()).await?;

    let elected: Vec<Elected> = elected.into_iter().map(Elected::from).collect();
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

/// Shows the partitions whose preferred leader is in the ISR, but is not the leader.
async fn preview(client: &Client, output: Output, names: &[String]) -> Result<(), CommandError> {
    let topics = match names {
        [] => client.all_topics().await?,
        names => selection::find(client, names).await?,
    };

    let mut elected = Vec::new();
    for candidate in elections::candidates(&topics) {
        let name = candidate.partition;
        let id = candidate.preferred;
        if candidate.is_in_sync {
            elected.push(Elected::from(name));
        } else {
            eprintln!("warning: the preferred leader of {name}, broker {id}, is not in the ISR");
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
