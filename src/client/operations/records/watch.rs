//! Watches the topics that are read: new partitions, partitions without a leader, and deletion.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use ottla_base::{ErrorCode, TopicPartition};
use ottla_client::{Client, Subscription, Topic};
use tokio::sync::watch::error::RecvError;
use tokio::sync::{mpsc, watch};
use tokio::time::{sleep, timeout};

/// Time without a response from a leader after which an outage is reported.
const OUTAGE_MIN: Duration = Duration::from_secs(2);
/// Time between two searches for new partitions and topics.
pub const METADATA_INTERVAL: Duration = Duration::from_secs(5);

/// Finds partitions that are added later, until the receiver is closed.
pub(super) async fn find_new_partitions(
    client: Arc<Client>,
    subscription: Subscription,
    mut known: BTreeSet<TopicPartition>,
    added: mpsc::Sender<TopicPartition>,
) {
    while !added.is_closed() {
        sleep(METADATA_INTERVAL).await;

        let topics = subscription.topics(&client).await.unwrap_or_default();
        let partitions: Vec<TopicPartition> =
            topics.iter().flat_map(Topic::topic_partitions).collect();

        for partition in partitions {
            if known.insert(partition.clone()) {
                let _ = added.send(partition).await;
            }
        }
    }
}

/// Calls `on_outage` for each outage that lasts longer than a normal leader change. Returns the
/// name of a topic once it turns out to be deleted.
pub async fn watch_outages(
    client: &Client,
    mut outage: watch::Receiver<Option<TopicPartition>>,
    mut on_outage: impl FnMut(&TopicPartition),
) -> Result<String, RecvError> {
    loop {
        outage.wait_for(Option::is_some).await?;
        if let Ok(recovered) = timeout(OUTAGE_MIN, outage.wait_for(Option::is_none)).await {
            recovered?;
            continue;
        }

        let partition = outage.borrow().clone();
        if let Some(partition) = partition {
            if is_deleted(client, &partition.topic).await {
                return Ok(partition.topic.to_string());
            }
            on_outage(&partition);
        }

        // Each outage is reported only once.
        outage.wait_for(Option::is_none).await?;
    }
}

/// Returns whether the cluster confirms that the topic does not exist.
async fn is_deleted(client: &Client, topic: &str) -> bool {
    let results = client.topics(&[topic]).await.unwrap_or_default();
    results
        .iter()
        .filter_map(|(_, result)| result.as_ref().err())
        .map(|error| error.code)
        .eq([ErrorCode::UnknownTopicOrPartition])
}
