//! All groups of a cluster with their lag. The number of requests does not depend on the number of groups or topics.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::join_all;
use ottla_client::groups::CoordinatedGroup;
use ottla_client::time::now_ms;
use ottla_client::{Client, ClientError, Topic};
use serde::Serialize;
use tokio::time::Instant;

use super::leaders::{self, FailedBrokers, until};
use super::view::partitions_of;
use super::{GroupView, ListedGroup};

const OFFSETS_TOPIC: &str = "__consumer_offsets";

/// The groups of a cluster, and the parts of the cluster that they lack.
#[derive(Debug, Serialize)]
pub struct Overview {
    /// In order of their ids.
    pub groups: Vec<GroupView>,
    /// Groups that a coordinator lists but does not describe.
    pub failed_groups: Vec<FailedGroup>,
    /// The groups that these brokers coordinate may be missing, and the lag in the partitions that they lead is unknown.
    pub failed_brokers: Vec<FailedBroker>,
    /// Partitions of `__consumer_offsets` without a leader, whose groups are missing. `None` if the topic does not exist
    /// yet, or the user may not describe it.
    pub offline_offsets_partitions: Option<usize>,
}

#[derive(Debug, Serialize)]
pub struct FailedGroup {
    #[serde(flatten)]
    pub listed: ListedGroup,
    pub reason: String,
}

#[derive(Debug, Serialize)]
pub struct FailedBroker {
    pub id: i32,
    pub reason: String,
}

/// Describes the groups of all types like [`describe`](super::describe).
///
/// Each broker has `limit` to return its groups, and `limit` again to return its end offsets. Fails only if no broker
/// returns the cluster metadata.
pub async fn overview(client: &Client, limit: Duration) -> Result<Overview, ClientError> {
    let cluster = client.retry(|| client.refresh()).await?;
    let deadline = Instant::now() + limit;
    let mut requests = Vec::new();
    for node in cluster.nodes.values() {
        requests.push(async move { (node.id, until(deadline, client.groups_of_coordinator(node)).await) });
    }
    let (topics, responses) = tokio::join!(client.all_topics(), join_all(requests));
    let topics = topics?;
    let mut failed = FailedBrokers::new();
    // Two brokers can list the same group if its coordinator has just changed.
    let mut by_id: BTreeMap<String, CoordinatedGroup> = BTreeMap::new();
    for (id, response) in responses {
        match response {
            Ok(groups) => by_id.extend(groups.into_iter().map(|group| (group.listed.id.clone(), group))),
            Err(error) => drop(failed.insert(id, error)),
        }
    }
    let (mut described, mut failed_groups, mut partitions) = (Vec::new(), Vec::new(), BTreeSet::new());
    for group in by_id.into_values() {
        match group.details {
            Ok((description, offsets)) => {
                partitions.extend(partitions_of(&description, &offsets));
                described.push((description, offsets));
            }
            Err(error) => failed_groups.push(FailedGroup {
                listed: group.listed.into(),
                reason: error.message,
            }),
        }
    }
    let ends = leaders::ends(client, &topics, partitions, limit, &mut failed).await;
    let time_ms = now_ms();
    let groups = described.into_iter();
    let failed_brokers = failed.into_iter().map(|(id, error)| FailedBroker {
        id,
        reason: error.message,
    });
    Ok(Overview {
        groups: groups
            .map(|(group, offsets)| GroupView::new(group, &offsets, &ends, time_ms))
            .collect(),
        failed_groups,
        failed_brokers: failed_brokers.collect(),
        offline_offsets_partitions: offline_offsets_partitions(&topics),
    })
}

fn offline_offsets_partitions(topics: &[Topic]) -> Option<usize> {
    let partitions = &topics
        .iter()
        .find(|topic| topic.name == OFFSETS_TOPIC)?
        .partitions;
    Some(
        partitions
            .iter()
            .filter(|partition| partition.leader.is_none())
            .count(),
    )
}
