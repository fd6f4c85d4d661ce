//! `ottla group delete --topic`: deletes the committed offsets of groups for some topics.

use ottla_base::TopicPartition;
use ottla_client::{ApiError, Client, ClientError, GroupKind};
use ottla_client_operations::groups::{find, offsets as committed_offsets};
use serde::Serialize;

use super::error::fail_if_any;
use super::output::Output;
use super::{CommandError, Confirm};

/// Committed offsets of a group for a topic.
#[derive(Serialize)]
struct Offsets<'a> {
    group: &'a str,
    topic: &'a str,
    partitions: Vec<i32>,
    #[serde(skip)]
    is_share: bool,
}

/// Deletes the offsets of each group for each topic, after confirmation.
pub async fn delete(
    client: &Client,
    output: Output,
    groups: &[String],
    topics: &[String],
    confirm: Confirm,
) -> Result<(), CommandError> {
    let selected = select(client, groups, topics).await?;
    let lines: Vec<String> = selected
        .iter()
        .map(|offsets| format!("delete {offsets}"))
        .collect();
    if !confirm.ask(client, output, &selected, &lines)? {
        return Ok(());
    }

    let mut deleted = Vec::new();
    let mut failures = Vec::new();
    for offsets in selected {
        match offsets.delete(client).await {
            Ok(()) => deleted.push(offsets),
            Err(error) => failures.push(format!("failed to delete {offsets}: {error}")),
        }
    }

    output.print(&deleted, || {
        for offsets in &deleted {
            println!("deleted {offsets}");
        }
    })?;
    fail_if_any(&failures)
}

/// Looks up the committed offsets. Fails if a group has none for one of the topics.
async fn select<'a>(
    client: &Client,
    groups: &'a [String],
    topics: &'a [String],
) -> Result<Vec<Offsets<'a>>, CommandError> {
    let mut selected = Vec::new();
    for group in groups {
        let is_share = find(client, group).await?.kind == GroupKind::Share;
        let committed = committed_offsets(client, group, is_share).await?;

        for topic in topics {
            let partitions: Vec<i32> = committed
                .keys()
                .filter(|name| *name.topic == **topic)
                .map(|name| name.partition)
                .collect();
            if partitions.is_empty() {
                let problem = format!("group {group} has no committed offsets for topic {topic}");
                return Err(CommandError::Failed(problem));
            }

            selected.push(Offsets {
                group,
                topic,
                partitions,
                is_share,
            });
        }
    }
    Ok(selected)
}

impl Offsets<'_> {
    /// Deletes the offsets and returns the first error. Share groups have their own request, which
    /// takes whole topics.
    async fn delete(&self, client: &Client) -> Result<(), ClientError> {
        let result: Result<(), ApiError> = if self.is_share {
            let results = client
                .delete_share_offsets(self.group, &[self.topic])
                .await?;
            results.into_iter().try_for_each(|(_, result)| result)
        } else {
            let partitions: Vec<TopicPartition> = self
                .partitions
                .iter()
                .map(|index| TopicPartition::new(self.topic, *index))
                .collect();
            let results = client.delete_offsets(self.group, &partitions).await?;
            results.into_values().collect()
        };
        Ok(result?)
    }
}

impl std::fmt::Display for Offsets<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            f,
            "the offsets of group {} for topic {}",
            self.group, self.topic
        )
    }
}
