//! Consumer without a group, which reads all partitions of its topics, including new ones.

use std::collections::BTreeSet;
use std::time::Duration;

use ottla_base::TopicPartition;
use tokio::time::{sleep, sleep_until};

use super::{Change, Changes, RETRY_BACKOFF, TopicWatch, may_continue};
use crate::{Client, ClientError, Subscription, Topic};

pub(super) async fn run(
    client: &Client,
    metadata_age: Duration,
    subscription: &Subscription,
    changes: &Changes,
) -> Result<(), ClientError> {
    let mut assigned = BTreeSet::new();
    let mut watch = TopicWatch::new(metadata_age, &[]);
    loop {
        let topics = match subscription.topics(client).await {
            Err(error) if may_continue(&error) => {
                sleep(RETRY_BACKOFF).await;
                continue;
            }
            topics => topics?,
        };
        watch.has_changed(&topics);
        let partitions = topics.iter().flat_map(Topic::topic_partitions);
        let new: Vec<TopicPartition> = partitions
            .filter(|partition| !assigned.contains(partition))
            .collect();
        if !new.is_empty() {
            assigned.extend(new.iter().cloned());
            let new = new.into_iter().map(|partition| (partition, None)).collect();
            let _ = changes.send(Ok(Change::Assigned(new))).await;
        }
        sleep_until(watch.due).await;
    }
}
