//! Consumer without a group, which reads all partitions of its topics, including new ones.

use std::collections::BTreeSet;
use std::time::Duration;

use ottla_base::TopicPartition;
use tokio::time::{sleep, sleep_until};

use super::{Change, Changes, RETRY_BACKOFF, TopicWatch, may_continue};
use crate::{Client, ClientError, Subscription, Topic};

/// Assigns each partition of the subscription when it first appears in the metadata. Never revokes
/// a partition.
pub(super) async fn run(
    client: &Client,
    metadata_age: Duration,
    subscription: &Subscription,
    changes: &Changes,
) -> Result<(), ClientError> {
    let mut assigned = BTreeSet::new();
    let mut watch = TopicWatch::new(metadata_age);
    loop {
        let topics = match subscription.topics(client).await {
            Ok(topics) => topics,
            Err(error) if may_continue(&error) => {
                sleep(RETRY_BACKOFF).await;
                continue;
            }
            Err(error) => return Err(error),
        };
        watch.update(&topics);

        let added: Vec<TopicPartition> = topics
            .iter()
            .flat_map(Topic::topic_partitions)
            .filter(|partition| !assigned.contains(partition))
            .collect();
        if !added.is_empty() {
            assigned.extend(added.iter().cloned());
            // There are no committed offsets without a group.
            let offsets = added
                .into_iter()
                .map(|partition| (partition, None))
                .collect();
            let _ = changes.send(Ok(Change::Assigned(offsets))).await;
        }

        sleep_until(watch.due).await;
    }
}
