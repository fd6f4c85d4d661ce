//! All groups of a cluster with their lag. The number of requests does not depend on the number of
//! groups or topics.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::join_all;
use ottla_base::{ErrorCode, TopicPartition};
use ottla_client::groups::{CoordinatedGroup, GroupOffsets};
use ottla_client::time::now_ms;
use ottla_client::{ApiError, Client, ClientError, Group, Topic};
use serde::Serialize;
use tokio::time::Instant;

use super::leaders::{self, FailedBrokers, until};
use super::view::{hide_topics, partitions_of, topics_of};
use super::{Filter, GroupView, ListedGroup};

const OFFSETS_TOPIC: &str = "__consumer_offsets";

/// The groups of a cluster, and the failures that make the list incomplete.
#[derive(Debug, Serialize)]
pub struct Overview {
    /// In order of their ids.
    pub groups: Vec<GroupView>,
    /// Groups that a coordinator lists but does not describe.
    pub failed_groups: Vec<FailedGroup>,
    /// The groups that these brokers coordinate may be missing, and the lag in the partitions that
    /// they lead is unknown.
    pub failed_brokers: Vec<FailedBroker>,
    /// Partitions of `__consumer_offsets` without a leader, whose groups are missing. `None` if the
    /// topic does not exist yet, or the user may not describe it.
    pub offline_offsets_partitions: Option<usize>,
}

#[derive(Debug, Serialize)]
pub struct FailedGroup {
    #[serde(flatten)]
    pub listed: ListedGroup,
    #[serde(skip)]
    pub code: ErrorCode,
    pub reason: String,
}

#[derive(Debug, Serialize)]
pub struct FailedBroker {
    pub id: i32,
    pub reason: String,
}

/// The groups and topics of [`overview_of`].
#[derive(Clone, Copy)]
pub struct Scope<'a> {
    /// Selects the groups by id.
    pub group: Filter<'a>,
    /// Selects only the groups that read one of these topics.
    pub reads: Option<Filter<'a>>,
    /// As for [`describe_visible`](super::describe_visible).
    pub may_describe: Filter<'a>,
    /// Selects only the groups that this broker coordinates.
    pub coordinator: Option<i32>,
}

impl Scope<'_> {
    pub const ALL: Self = Self {
        group: &|_| true,
        reads: None,
        may_describe: &|_| true,
        coordinator: None,
    };

    /// Returns whether `reads` selects a group with these partitions.
    fn selects_readers_of(&self, partitions: &BTreeSet<TopicPartition>) -> bool {
        match self.reads {
            Some(reads) => partitions.iter().any(|partition| reads(&partition.topic)),
            None => true,
        }
    }
}

/// Describes the groups of all types like [`describe`](super::describe).
///
/// Each broker has `limit` to return its groups, and `limit` again to return its end offsets. Fails
/// only if no broker returns the cluster metadata.
pub async fn overview(client: &Client, limit: Duration) -> Result<Overview, ClientError> {
    let (overview, topics) =
        tokio::try_join!(overview_of(client, Scope::ALL, limit), client.all_topics())?;

    Ok(Overview {
        offline_offsets_partitions: offline_offsets_partitions(&topics),
        ..overview
    })
}

/// Like [`overview`], for some groups. Requests only their topics, and therefore does not set
/// `offline_offsets_partitions`.
pub async fn overview_of(
    client: &Client,
    scope: Scope<'_>,
    limit: Duration,
) -> Result<Overview, ClientError> {
    let cluster = client.retry(|| client.refresh()).await?;

    let deadline = Instant::now() + limit;
    let mut requests = Vec::new();
    for node in cluster.nodes.values() {
        if scope.coordinator.is_some_and(|id| id != node.id) {
            continue;
        }

        let request = until(deadline, client.groups_of_coordinator(node, scope.group));
        requests.push(async move { (node.id, request.await) });
    }
    let responses = join_all(requests).await;
    let (by_id, mut broker_errors) = merge(responses, |group| &group.listed.id);

    let Selection {
        described,
        partitions,
        failed_groups,
    } = select_groups(by_id, scope);

    // The end offsets are read once for all groups.
    let topics = topics_of(client, &partitions).await?;
    let ends = leaders::ends(client, &topics, partitions, limit, &mut broker_errors).await;

    let time_ms = now_ms();
    let groups = described
        .into_iter()
        .map(|(group, offsets)| GroupView::new(group, &offsets, &ends, time_ms))
        .collect();
    Ok(Overview {
        groups,
        failed_groups,
        failed_brokers: failed_brokers(broker_errors),
        offline_offsets_partitions: None,
    })
}

/// The groups that an overview shows.
#[derive(Default)]
struct Selection {
    described: Vec<(Group, GroupOffsets)>,
    /// The partitions that the groups in `described` read.
    partitions: BTreeSet<TopicPartition>,
    failed_groups: Vec<FailedGroup>,
}

/// Selects the groups that read the topics of `scope`, and hides the topics that the user may not
/// describe. A group without a description is reported as failed.
fn select_groups(groups: BTreeMap<String, CoordinatedGroup>, scope: Scope<'_>) -> Selection {
    let mut selection = Selection::default();
    for group in groups.into_values() {
        match visible_details(group.details, scope.may_describe) {
            Ok((description, offsets)) => {
                let partitions = partitions_of(&description, &offsets);
                if scope.selects_readers_of(&partitions) {
                    selection.partitions.extend(partitions);
                    selection.described.push((description, offsets));
                }
            }
            // The group was deleted between two requests.
            Err(error) if error.code == ErrorCode::GroupIdNotFound => {}
            Err(error) => selection.failed_groups.push(FailedGroup {
                listed: group.listed.into(),
                code: error.code,
                reason: error.message,
            }),
        }
    }
    selection
}

/// Returns the details of a group without the topics that the user may not describe.
fn visible_details(
    details: Result<(Group, GroupOffsets), ApiError>,
    may_describe: Filter<'_>,
) -> Result<(Group, GroupOffsets), ApiError> {
    let (mut description, mut offsets) = details?;
    hide_topics(&mut description, &mut offsets, may_describe)?;
    Ok((description, offsets))
}

/// Lists the groups of the brokers that respond within `limit`, in order of their ids. Also returns
/// the other brokers.
pub async fn list_responding(
    client: &Client,
    limit: Duration,
) -> (Vec<ListedGroup>, Vec<FailedBroker>) {
    let cluster = client.current_cluster().await;

    let deadline = Instant::now() + limit;
    let mut requests = Vec::new();
    for &id in cluster.nodes.keys() {
        requests.push(async move { (id, until(deadline, client.list_groups_on(id)).await) });
    }
    let responses = join_all(requests).await;

    let (by_id, failed) = merge(responses, |group| &group.id);
    let groups = by_id.into_values().map(ListedGroup::from).collect();
    (groups, failed_brokers(failed))
}

/// Merges the responses of the brokers by group id. Two brokers can list the same group if its
/// coordinator has just changed.
fn merge<G>(
    responses: Vec<(i32, Result<Vec<G>, ApiError>)>,
    id: fn(&G) -> &String,
) -> (BTreeMap<String, G>, FailedBrokers) {
    let mut by_id = BTreeMap::new();
    let mut failed = FailedBrokers::new();
    for (broker, response) in responses {
        match response {
            Ok(groups) => by_id.extend(groups.into_iter().map(|group| (id(&group).clone(), group))),
            Err(error) => {
                failed.insert(broker, error);
            }
        }
    }
    (by_id, failed)
}

fn failed_brokers(failed: FailedBrokers) -> Vec<FailedBroker> {
    let brokers = failed.into_iter().map(|(id, error)| FailedBroker {
        id,
        reason: error.message,
    });
    brokers.collect()
}

fn offline_offsets_partitions(topics: &[Topic]) -> Option<usize> {
    let topic = topics.iter().find(|topic| topic.name == OFFSETS_TOPIC)?;
    let offline = topic
        .partitions
        .iter()
        .filter(|partition| partition.leader.is_none());
    Some(offline.count())
}
