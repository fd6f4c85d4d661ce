//! The groups that this node coordinates, with their committed offsets, for the metrics.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use futures::future::join_all;
use ottla_base::ErrorCode;
use ottla_coordinator::command::{FetchOffsets, ListGroups, ListedGroup, Partitions};
use ottla_coordinator::request::{
    CountOffsets, DescribeConsumerGroups, DescribeGroups, DescribeShareGroups,
    DescribeStreamsGroups,
};

use super::group_lag::{self, GroupOffset, is_share};
use crate::ctx::Node;

/// Number of committed offsets after which further groups are left out of the metrics. A group is
/// reported completely or not at all, so the last one may exceed the limit.
const OFFSETS_MAX: usize = 100_000;

/// Committed offsets of a group.
#[derive(Clone, Debug, PartialEq)]
pub struct Committed {
    pub group: ListedGroup,
    pub members: usize,
    pub offsets: Vec<GroupOffset>,
}

/// The groups that this node coordinates, for metrics.
#[derive(Debug, Default)]
pub struct Coordinated {
    pub groups: Vec<Committed>,
    /// Number of groups that are not in `groups` because of the limit. The counts below include
    /// them.
    pub left_out: usize,
    pub offset_count: usize,
    /// Number of groups by type and state.
    pub states: HashMap<(&'static str, &'static str), usize>,
    /// Number of partitions of `__consumer_offsets` by state.
    pub partitions: HashMap<&'static str, usize>,
}

/// Returns all groups on this node with their committed offsets, without checking permissions.
pub async fn coordinated(node: &Node) -> Coordinated {
    let mut all = Coordinated::default();
    let mut reported_offsets = 0;
    let mut share_queries = Vec::new();

    for partition in node.groups.led_partitions() {
        let list = Arc::new(ListGroups::default());
        let listed = node.groups.submit_to(partition, list).await;
        let state = match listed {
            Ok(_) => "active",
            Err(ErrorCode::CoordinatorLoadInProgress) => "loading",
            // The partition has just moved to another broker.
            Err(_) if !node.groups.led_partitions().contains(&partition) => continue,
            Err(_) => "failed",
        };
        *all.partitions.entry(state).or_default() += 1;

        // A partition that is loading or has failed is counted, but has no groups to report.
        let Ok(groups) = listed else { continue };

        let member_counts = member_counts(node, partition, &groups).await;
        if let Ok(count) = node.groups.submit_to(partition, CountOffsets).await {
            all.offset_count += count;
        }

        for group in groups {
            *all.states
                .entry((group.group_type, group.state))
                .or_default() += 1;
            if reported_offsets >= OFFSETS_MAX {
                all.left_out += 1;
                continue;
            }

            let members = member_counts.get(&group.group_id).copied().unwrap_or(0);
            // The offsets of a share group are stored by the share coordinators. The query runs
            // after the loop, so its partitions count toward the limit in advance.
            if is_share(group.group_type) {
                let partitions = group_lag::read_by(node, &group.group_id)
                    .await
                    .unwrap_or_default();
                reported_offsets += partitions.values().map(BTreeSet::len).sum::<usize>();
                share_queries.push(query_share_group(node, group, members, partitions));
                continue;
            }

            let fetch = all_offsets(&group.group_id);
            // The partition may have moved since it listed the group. The group is then not
            // reported.
            let Ok(topics) = node.groups.submit_to(partition, fetch).await else {
                continue;
            };
            let offsets = group_lag::committed(topics);
            reported_offsets += offsets.len();
            all.groups.push(Committed {
                group,
                members,
                offsets,
            });
        }
    }

    // Query all share groups concurrently, because each query may wait for other nodes.
    all.groups.extend(join_all(share_queries).await);
    all
}

/// Reads the offsets of a share group from the share coordinators.
async fn query_share_group(
    node: &Node,
    group: ListedGroup,
    members: usize,
    partitions: Partitions,
) -> Committed {
    let offsets = group_lag::shared(node, &group.group_id, partitions).await;
    Committed {
        group,
        members,
        offsets,
    }
}

/// Returns the command that fetches all committed offsets of a group.
pub(crate) fn all_offsets(group_id: &str) -> FetchOffsets {
    FetchOffsets {
        group_id: group_id.to_owned(),
        topics: None,
        require_stable: false,
        // A negative epoch marks a caller that is not a member of the group.
        member_id: None,
        member_epoch: -1,
    }
}

/// Returns the number of members of each group, by group id.
async fn member_counts(
    node: &Node,
    partition: i32,
    groups: &[ListedGroup],
) -> HashMap<String, usize> {
    // Each command finds only the groups of its own type, so all four receive every id.
    let ids = || groups.iter().map(|group| group.group_id.clone()).collect();
    let coordinator = &node.groups;
    let classic = coordinator.submit_to(partition, DescribeGroups(ids()));
    let consumer = coordinator.submit_to(partition, DescribeConsumerGroups(ids()));
    let streams = coordinator.submit_to(partition, DescribeStreamsGroups(ids()));
    let share = coordinator.submit_to(partition, DescribeShareGroups(ids()));

    let mut counts = HashMap::new();
    for group in classic.await.unwrap_or_default() {
        if group.error == ErrorCode::None {
            counts.insert(group.group_id, group.members.len());
        }
    }
    for (id, group) in consumer.await.unwrap_or_default() {
        if let Ok(group) = group {
            counts.insert(id, group.members.len());
        }
    }
    for (id, group) in streams.await.unwrap_or_default() {
        if let Ok(group) = group {
            counts.insert(id, group.members.len());
        }
    }
    for (id, group) in share.await.unwrap_or_default() {
        if let Ok(group) = group {
            counts.insert(id, group.members.len());
        }
    }

    counts
}
