//! Watches the topics that `ottla consume` reads: new partitions, partitions without a leader, and deletion.

use std::collections::BTreeSet;
use std::time::Duration;

use ottla_base::{ErrorCode, TopicPartition};
use ottla_client::{Client, Subscription, Topic};
use tokio::sync::watch::error::RecvError;
use tokio::sync::{mpsc, watch};
use tokio::time::{sleep, timeout};

/// Time without a response from a leader after which the command prints a warning.
const OUTAGE_MIN: Duration = Duration::from_secs(2);
/// Time between two searches for new partitions and topics.
const METADATA_INTERVAL: Duration = Duration::from_secs(5);

/// Finds partitions that are added while the command runs, until the receiver is closed.
pub async fn find_new_partitions(
    client: &Client,
    subscription: &Subscription,
    mut known: BTreeSet<TopicPartition>,
    added: mpsc::Sender<TopicPartition>,
) {
    while !added.is_closed() {
        sleep(METADATA_INTERVAL).await;
        let topics = subscription.topics(client).await.unwrap_or_default();
        for partition in topics.iter().flat_map(Topic::topic_partitions) {
            if known.insert(partition.clone()) {
                let _ = added.send(partition).await;
            }
        }
    }
}

/// Prints a warning for each outage that is longer than a usual change of the leader. Returns the topic if it has been
/// deleted.
pub async fn warn_of_outages(
    client: &Client,
    mut outage: watch::Receiver<Option<TopicPartition>>,
) -> Result<String, RecvError> {
    loop {
        outage.wait_for(Option::is_some).await?;
        if let Ok(recovered) = timeout(OUTAGE_MIN, outage.wait_for(Option::is_none)).await {
            recovered?;
            continue;
        }
        let partition = outage.borrow().clone();
        if let Some(partition) = partition {
            let topics = client.topics(&[&partition.topic]).await.unwrap_or_default();
            let errors = topics.iter().filter_map(|(_, topic)| topic.as_ref().err());
            if errors
                .map(|error| error.code)
                .eq([ErrorCode::UnknownTopicOrPartition])
            {
                return Ok(partition.topic.to_string());
            }
            eprintln!("warning: the leader of {partition} does not respond; retrying");
        }
        outage.wait_for(Option::is_none).await?;
    }
}
