//! The state of tiered storage, as the leaders of the partitions report it.

use std::collections::BTreeMap;

use futures::future::join_all;
use ottla_client::repairs::RemoteTopic;
use ottla_client::{Client, ClientError};
use serde::Serialize;

/// The state of tiered storage, summed over the brokers for each topic.
#[derive(Debug, Default, Serialize)]
pub struct TierStatus {
    pub topics: Vec<RemoteTopic>,
    /// The brokers whose partitions are missing in `topics`, with the reason.
    pub unchecked: BTreeMap<i32, String>,
}

/// Adds up the reports of all brokers. Requires Describe on the cluster, and omits the topics that
/// the user may not describe.
pub async fn status(client: &Client) -> Result<TierStatus, ClientError> {
    let with_fenced = false;
    let brokers = client.describe_nodes(with_fenced).await?;
    let requests = brokers
        .iter()
        .map(|(node, _)| client.describe_repairs(node.id));
    let responses = join_all(requests).await;

    let mut reports = Vec::new();
    let mut unchecked = BTreeMap::new();
    for ((node, _), response) in brokers.iter().zip(responses) {
        match response {
            Ok(Some(status)) => reports.extend(status.remote_topics),
            Ok(None) => {
                unchecked.insert(node.id, "it is not an Ottla broker".to_owned());
            }
            Err(error) if error.is_denied() => return Err(error),
            Err(error) => {
                unchecked.insert(node.id, error.to_string());
            }
        }
    }

    let topics = RemoteTopic::totals(reports);
    Ok(TierStatus { topics, unchecked })
}
