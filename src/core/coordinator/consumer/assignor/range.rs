//! The `range` assignor: for each topic, the members in order receive contiguous ranges of
//! partitions. If the partitions cannot be divided evenly, the first members receive one more.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use ottla_base::Uuid;

use super::{Assignment, MemberSpec, Members};
use crate::modern_group::assignment::Partitions;
use crate::modern_group::topics::Topics;

/// Partitions of a topic that are not assigned yet.
struct Ranges {
    /// First partition of the next range.
    next: i32,
    partition_count: i32,
    /// Minimum number of partitions for each subscriber.
    quota: i32,
    /// Number of subscribers that are still to receive one partition more than the quota.
    extra: i32,
}

/// Returns the partitions of each member. The previous assignment plays no role.
pub fn assign(members: &Members, topics: &Topics) -> Assignment {
    let mut subscriber_counts: BTreeMap<Uuid, i32> = BTreeMap::new();
    for topic in members.values().flat_map(|member| member.subscribed.iter()) {
        *subscriber_counts.entry(*topic).or_default() += 1;
    }

    let mut ranges: BTreeMap<Uuid, Ranges> = subscriber_counts
        .into_iter()
        .map(|(topic, count)| (topic, Ranges::new(topics.partition_count(topic), count)))
        .collect();

    let mut assignment = Assignment::new();
    for (id, member) in in_order(members) {
        let mut partitions = Partitions::new();
        for topic in member.subscribed.iter() {
            let range = ranges.get_mut(topic).map(Ranges::take).unwrap_or_default();
            if !range.is_empty() {
                partitions.insert(*topic, range.collect());
            }
        }
        assignment.insert(id.clone(), partitions);
    }

    assignment
}

impl Ranges {
    fn new(partition_count: i32, subscriber_count: i32) -> Self {
        Self {
            next: 0,
            partition_count,
            quota: partition_count.checked_div(subscriber_count).unwrap_or(0),
            extra: partition_count.checked_rem(subscriber_count).unwrap_or(0),
        }
    }

    /// Returns the range of the next subscriber.
    fn take(&mut self) -> Range<i32> {
        let mut len = self.quota;
        if self.extra > 0 {
            self.extra -= 1;
            len += 1;
        }

        let start = self.next;
        self.next = (start + len).min(self.partition_count);
        start..self.next
    }
}

/// Sorts the members. Static members come first, by instance id, so a restart does not change their
/// ranges. Dynamic members follow by member id.
fn in_order(members: &Members) -> Vec<(&Arc<str>, &MemberSpec)> {
    let mut ordered: Vec<_> = members.iter().collect();
    ordered.sort_by_key(|&(id, member)| {
        let is_dynamic = member.instance_id.is_none();
        (is_dynamic, &member.instance_id, id)
    });
    ordered
}
