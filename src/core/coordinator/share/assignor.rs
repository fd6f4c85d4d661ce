//! Kafka's simple assignor for share groups. Each partition has at least one member. If there are
//! more members than partitions, each member shares a partition with others. Members keep their
//! previous partitions as long as the distribution is even.
//!
//! The result is the *target assignment*: the partitions that each member receives with its next
//! heartbeat. A partition is *assignable* once the share coordinator has initialized its delivery
//! state for the group.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use ottla_base::Uuid;

use crate::modern_group::assignment::Partitions;

/// Name of the assignor in ShareGroupDescribe responses.
pub const NAME: &str = "simple";

/// Member properties that the assignor uses.
#[derive(Clone, Debug, Default)]
pub struct MemberSpec {
    pub subscribed: BTreeSet<Uuid>,
    /// The previous target assignment.
    pub target: Partitions,
}

/// Members by member id.
pub type Members = BTreeMap<Arc<str>, MemberSpec>;

/// Topic id and partition index.
type TopicPartition = (Uuid, i32);

/// Computes the target assignment. `assignable` contains the partitions whose state is initialized.
pub fn assign(members: &Members, assignable: &Partitions) -> BTreeMap<Arc<str>, Partitions> {
    let mut assignment: BTreeMap<Arc<str>, Partitions> = members
        .keys()
        .map(|id| (id.clone(), Partitions::new()))
        .collect();

    for topics in topic_sets(members) {
        let subscribers: Vec<_> = members
            .iter()
            .filter(|(_, member)| topics.iter().all(|topic| member.subscribed.contains(topic)))
            .collect();
        let partitions = partitions_of(&topics, assignable);
        if subscribers.is_empty() || partitions.is_empty() {
            continue;
        }

        let mut distribution = Distribution::new(&subscribers, partitions);
        distribution.keep_previous_partitions();
        distribution.fill_round_robin();
        distribution.add_to(&mut assignment);
    }

    debug_assert!(
        assignment.keys().eq(members.keys()),
        "exactly the members must have a target"
    );
    debug_assert!(
        members
            .values()
            .zip(assignment.values())
            .all(|(member, target)| target.keys().all(|topic| member.subscribed.contains(topic))),
        "a member must receive only topics that it subscribes to"
    );
    assignment
}

/// Returns the sets of topics that are distributed together. If all members have the same
/// subscription, all topics form one set. Otherwise, each topic is assigned separately to its
/// subscribers.
fn topic_sets(members: &Members) -> Vec<Vec<Uuid>> {
    let mut subscriptions = members.values().map(|member| &member.subscribed);
    let first = subscriptions.next();
    let is_homogeneous = subscriptions.all(|subscribed| Some(subscribed) == first);

    let topics: BTreeSet<Uuid> = members
        .values()
        .flat_map(|member| member.subscribed.iter().copied())
        .collect();
    if is_homogeneous {
        vec![topics.into_iter().collect()]
    } else {
        topics.into_iter().map(|topic| vec![topic]).collect()
    }
}

/// Returns the assignable partitions of the given topics.
fn partitions_of(topics: &[Uuid], assignable: &Partitions) -> Vec<TopicPartition> {
    let mut partitions = Vec::new();
    for topic in topics {
        if let Some(indexes) = assignable.get(topic) {
            partitions.extend(indexes.iter().map(|index| (*topic, *index)));
        }
    }
    partitions
}

/// Distribution of the partitions of one set of topics among its subscribers.
struct Distribution<'a> {
    subscribers: Vec<Subscriber<'a>>,
    /// The members that read each partition, as indexes into `subscribers`.
    readers: BTreeMap<TopicPartition, BTreeSet<usize>>,
    /// Number of members that each partition needs so that no member is idle.
    readers_per_partition: usize,
}

struct Subscriber<'a> {
    id: &'a Arc<str>,
    previous_target: &'a Partitions,
    /// Number of partitions that the member can still take.
    capacity: usize,
}

impl<'a> Distribution<'a> {
    /// Creates a distribution in which no partition is assigned yet.
    fn new(members: &[(&'a Arc<str>, &'a MemberSpec)], partitions: Vec<TopicPartition>) -> Self {
        debug_assert!(!members.is_empty() && !partitions.is_empty());

        // A share is the assignment of one partition to one member. The shares are numbered, and
        // each member has the capacity for a consecutive range of them. Rounding the boundaries of
        // the ranges spreads the remainder: 7 shares for 3 members have the boundaries 0, 3, 5 and
        // 7, so the capacities are 3, 2 and 2.
        let readers_per_partition = members.len().div_ceil(partitions.len());
        let shares = readers_per_partition * partitions.len();
        let shares_before = |index: usize| (shares * index).div_ceil(members.len());

        let subscribers = members
            .iter()
            .enumerate()
            .map(|(index, (id, member))| Subscriber {
                id,
                previous_target: &member.target,
                capacity: shares_before(index + 1) - shares_before(index),
            })
            .collect();
        let readers = partitions
            .into_iter()
            .map(|partition| (partition, BTreeSet::new()))
            .collect();

        Self {
            subscribers,
            readers,
            readers_per_partition,
        }
    }

    /// Assigns each member its previous partitions, as long as both the member and the partition
    /// have capacity.
    fn keep_previous_partitions(&mut self) {
        for (index, subscriber) in self.subscribers.iter_mut().enumerate() {
            for (topic, partitions) in subscriber.previous_target {
                for partition in partitions {
                    if subscriber.capacity > 0
                        && let Some(readers) = self.readers.get_mut(&(*topic, *partition))
                        && readers.len() < self.readers_per_partition
                    {
                        readers.insert(index);
                        subscriber.capacity -= 1;
                    }
                }
            }
        }
    }

    /// Adds readers to the partitions that have too few. The members with capacity take turns.
    fn fill_round_robin(&mut self) {
        let mut queue: VecDeque<usize> = (0..self.subscribers.len()).collect();

        for readers in self.readers.values_mut() {
            while readers.len() < self.readers_per_partition {
                // Without another candidate, the partition stays below its number of readers.
                let Some(index) = rotate_to_new_reader(&mut queue, &self.subscribers, readers)
                else {
                    break;
                };

                readers.insert(index);
                if let Some(subscriber) = self.subscribers.get_mut(index) {
                    subscriber.capacity -= 1;
                }
            }
        }
    }

    /// Adds the partitions to the target assignments of their readers.
    fn add_to(self, assignment: &mut BTreeMap<Arc<str>, Partitions>) {
        for ((topic, partition), readers) in self.readers {
            for index in readers {
                if let Some(subscriber) = self.subscribers.get(index)
                    && let Some(target) = assignment.get_mut(subscriber.id)
                {
                    target.entry(topic).or_default().insert(partition);
                }
            }
        }
    }
}

/// Rotates the queue past the next member that has capacity and is not among `readers`, and returns
/// that member. Members without capacity leave the queue.
fn rotate_to_new_reader(
    queue: &mut VecDeque<usize>,
    subscribers: &[Subscriber<'_>],
    readers: &BTreeSet<usize>,
) -> Option<usize> {
    let mut skipped = 0;
    while skipped < queue.len() {
        let index = queue.pop_front()?;
        if subscribers
            .get(index)
            .is_none_or(|subscriber| subscriber.capacity == 0)
        {
            continue;
        }

        queue.push_back(index);
        if !readers.contains(&index) {
            return Some(index);
        }
        skipped += 1;
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::collection::{btree_set, vec};
    use proptest::prelude::*;

    fn topic(number: u8) -> Uuid {
        Uuid::from_u128(number.into())
    }

    /// Creates partitions from pairs of topic number and partition count.
    fn partitions(counts: &[(u8, i32)]) -> Partitions {
        counts
            .iter()
            .filter(|(_, count)| *count > 0)
            .map(|(number, count)| (topic(*number), (0..*count).collect()))
            .collect()
    }

    fn members(subscriptions: &[&[u8]]) -> Members {
        let spec = |topics: &&[u8]| MemberSpec {
            subscribed: topics.iter().copied().map(topic).collect(),
            target: Partitions::new(),
        };
        subscriptions
            .iter()
            .enumerate()
            .map(|(index, topics)| (format!("m{index:03}").into(), spec(topics)))
            .collect()
    }

    fn counts(assignment: &BTreeMap<Arc<str>, Partitions>) -> Vec<usize> {
        let count = |partitions: &Partitions| partitions.values().map(BTreeSet::len).sum();
        assignment.values().map(count).collect()
    }

    #[test]
    fn partitions_are_spread_over_members_and_members_over_partitions() {
        assert_eq!(
            counts(&assign(&members(&[&[1], &[1]]), &partitions(&[(1, 4)]))),
            [2, 2]
        );
        assert_eq!(
            counts(&assign(
                &members(&[&[1], &[1], &[1]]),
                &partitions(&[(1, 4)])
            )),
            [2, 1, 1]
        );
        assert_eq!(
            counts(&assign(&members(&[&[1][..]; 5]), &partitions(&[(1, 2)]))),
            [2, 1, 1, 1, 1]
        );
        assert_eq!(
            counts(&assign(
                &members(&[&[1], &[2]]),
                &partitions(&[(1, 3), (2, 1)])
            )),
            [3, 1]
        );
        assert_eq!(counts(&assign(&members(&[&[1]]), &Partitions::new())), [0]);
    }

    #[test]
    fn members_keep_their_partitions() {
        let all = partitions(&[(1, 6)]);
        let first = assign(&members(&[&[1], &[1], &[1]]), &all);

        let mut next = members(&[&[1], &[1]]);
        for (id, member) in &mut next {
            member.target = first[id].clone();
        }

        let second = assign(&next, &all);
        for id in next.keys() {
            assert!(
                first[id][&topic(1)].is_subset(&second[id][&topic(1)]),
                "{first:?} {second:?}"
            );
        }
    }

    proptest! {
        #[test]
        fn every_member_and_every_partition_is_assigned(
            subscriptions in vec(btree_set(0u8..4, 1..4), 1..12),
            first_counts in vec(0i32..7, 4),
            second_counts in vec(0i32..7, 4),
        ) {
            let subscriptions: Vec<Vec<u8>> =
                subscriptions.into_iter().map(Vec::from_iter).collect();
            let subscriptions: Vec<&[u8]> = subscriptions.iter().map(Vec::as_slice).collect();
            let mut group = members(&subscriptions);

            // The second assignment starts from the result of the first.
            for counts in [first_counts, second_counts] {
                let counts: Vec<(u8, i32)> = (0u8..).zip(counts).collect();
                let assignable = partitions(&counts);
                let assignment = assign(&group, &assignable);

                for (topic, all) in &assignable {
                    let assigned: BTreeSet<i32> = assignment
                        .values()
                        .filter_map(|target| target.get(topic))
                        .flatten()
                        .copied()
                        .collect();
                    if group.values().any(|member| member.subscribed.contains(topic)) {
                        prop_assert_eq!(&assigned, all, "{:?}", assignment);
                    }
                }

                for (id, member) in &mut group {
                    let target = &assignment[id];
                    let subscribed = &member.subscribed;
                    let has_any = subscribed.iter().any(|topic| assignable.contains_key(topic));
                    prop_assert_eq!(target.is_empty(), !has_any, "{}: {:?}", id, assignment);
                    prop_assert!(target.keys().all(|topic| subscribed.contains(topic)));

                    member.target = target.clone();
                }
            }
        }
    }
}
