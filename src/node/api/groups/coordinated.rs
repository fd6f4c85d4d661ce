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
    let mut collector = Collector::default();
    for partition in node.groups.led_partitions() {
        collector.add_partition(node, partition).await;
    }
    collector.finish(node).await
}

/// Builds a [`Coordinated`] from one partition of `__consumer_offsets` after another.
#[derive(Default)]
struct Collector {
    report: Coordinated,
    /// Share groups whose offsets `finish` reads.
    share_groups: Vec<ShareGroup>,
    /// Number of offsets that count toward [`OFFSETS_MAX`], including those of `share_groups`.
    reported_offsets: usize,
}

/// A share group without its offsets, which the share coordinators store.
struct ShareGroup {
    group: ListedGroup,
    members: usize,
    partitions: Partitions,
}

impl Collector {
    async fn add_partition(&mut self, node: &Node, partition: i32) {
        let list = Arc::new(ListGroups::default());
        let listed = node.groups.submit_to(partition, list).await;
        let state = match listed {
            Ok(_) => "active",
            Err(ErrorCode::CoordinatorLoadInProgress) => "loading",
            // The partition has just moved to another broker.
            Err(_) if !node.groups.led_partitions().contains(&partition) => return,
            Err(_) => "failed",
        };
        *self.report.partitions.entry(state).or_default() += 1;

        // A partition that is loading or has failed is counted, but has no groups to report.
        if let Ok(groups) = listed {
            self.add_groups(node, partition, groups).await;
        }
    }

    /// Counts all groups of a partition, and reports their offsets up to the limit.
    async fn add_groups(&mut self, node: &Node, partition: i32, groups: Vec<ListedGroup>) {
        let member_counts = member_counts(node, partition, &groups).await;
        if let Ok(count) = node.groups.submit_to(partition, CountOffsets).await {
            self.report.offset_count += count;
        }

        for group in groups {
            let type_and_state = (group.group_type, group.state);
            *self.report.states.entry(type_and_state).or_default() += 1;
            if self.reported_offsets >= OFFSETS_MAX {
                self.report.left_out += 1;
                continue;
            }

            let members = member_counts.get(&group.group_id).copied().unwrap_or(0);
            if is_share(group.group_type) {
                self.add_share_group(node, group, members).await;
            } else {
                self.add_committed_offsets(node, partition, group, members)
                    .await;
            }
        }
    }

    async fn add_committed_offsets(
        &mut self,
        node: &Node,
        partition: i32,
        group: ListedGroup,
        members: usize,
    ) {
        let fetch = all_offsets(&group.group_id);
        // The partition may have moved since it listed the group. The group is then not reported.
        let Ok(topics) = node.groups.submit_to(partition, fetch).await else {
            return;
        };

        let offsets = group_lag::committed(topics);
        self.reported_offsets += offsets.len();
        self.report.groups.push(Committed {
            group,
            members,
            offsets,
        });
    }

    /// Queues a share group for `finish`. Its partitions count toward the limit in advance.
    async fn add_share_group(&mut self, node: &Node, group: ListedGroup, members: usize) {
        let partitions = group_lag::share_partitions(node, &group.group_id)
            .await
            .unwrap_or_default();
        self.reported_offsets += partitions.values().map(BTreeSet::len).sum::<usize>();
        self.share_groups.push(ShareGroup {
            group,
            members,
            partitions,
        });
    }

    /// Queries all share groups concurrently, because each query may wait for other nodes.
    async fn finish(self, node: &Node) -> Coordinated {
        let queries: Vec<_> = self
            .share_groups
            .into_iter()
            .map(|group| group.read_offsets(node))
            .collect();

        let mut report = self.report;
        report.groups.extend(join_all(queries).await);
        report
    }
}

impl ShareGroup {
    async fn read_offsets(self, node: &Node) -> Committed {
        let offsets = group_lag::share_offsets(node, &self.group.group_id, self.partitions).await;
        Committed {
            group: self.group,
            members: self.members,
            offsets,
        }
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
