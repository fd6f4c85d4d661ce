//! Validates topic names and broker ids that the user has entered.

use ottla_base::ErrorCode;
use ottla_client::{Client, ClientError, Cluster, Topic};
use ottla_config::nearest_key;

use crate::OperationError;

/// Returns a topic, or an error that says what is wrong with the name.
pub async fn find_topic(client: &Client, name: &str) -> Result<Topic, OperationError> {
    let topic = client.topic(name).await;
    let code = topic.as_ref().err().and_then(ClientError::code);
    match code {
        Some(ErrorCode::UnknownTopicOrPartition) => Err(missing_topic(client, name).await),
        Some(ErrorCode::InvalidTopicException) => {
            Err(OperationError::InvalidTopicName(name.to_owned()))
        }
        _ => Ok(topic?),
    }
}

/// Returns the error for a topic that does not exist, with a similar name if the cluster has one.
pub async fn missing_topic(client: &Client, name: &str) -> OperationError {
    let topics = client.all_topics().await.unwrap_or_default();
    let other_names = topics
        .iter()
        .map(|topic| topic.name.as_str())
        .filter(|other| *other != name);
    let similar = nearest_key(name, other_names).map(str::to_owned);

    OperationError::UnknownTopic {
        name: name.to_owned(),
        similar,
    }
}

/// Fails if the broker is not running, so that the caller does not retry requests to it until the
/// timeout.
pub fn check_broker(cluster: &Cluster, id: i32) -> Result<(), OperationError> {
    if cluster.nodes.contains_key(&id) {
        return Ok(());
    }
    let running = cluster.nodes.keys().copied().collect();
    Err(OperationError::BrokerNotRunning { id, running })
}
