//! Kafka's simple assignor for share groups. Each partition has at least one member. If there are
//! more members than partitions, each member shares a partition with others. Members keep their
//! previous partitions as long as the distribution is even.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use ottla_base::Uuid;

use crate::modern_group::assignment::Partitions;

pub const NAME: &str = "simple";

/// Member properties that the assignor uses.
#[derive(Clone, Debug, Default)]
pub struct MemberSpec {
    pub subscribed: BTreeSet<Uuid>,
    /// The previous target assignment.
    pub target: Partitions,
}

pub type Members = BTreeMap<Arc<str>, MemberSpec>;

/// Computes the target assignment. `assignable` contains the partitions whose state is initialized.
pub fn assign(members: &Members, assignable: &Partitions) -> BTreeMap<Arc<str>, Partitions> {
    let mut assignment: BTreeMap<Arc<str>, Partitions> = members
        .keys()
        .map(|id| (id.clone(), Partitions::new()))
        .collect();
    let mut subscriptions = members.values().map(|member| &member.subscribed);
    let first = subscriptions.next();
    let all_the_same = subscriptions.all(|subscribed| Some(subscribed) == first);
    let topics: BTreeSet<Uuid> = members
        .values()
        .flat_map(|member| member.subscribed.iter().copied())
        .collect();
    // If all members have the same subscription, all topics are assigned together. Otherwise, each
    // topic is assigned separately to its subscribers.
    let together: Vec<Vec<Uuid>> = if all_the_same {
        vec![topics.into_iter().collect()]
    } else {
        topics.into_iter().map(|topic| vec![topic]).collect()
    };
    for topics in together {
        let wants =
            |member: &&MemberSpec| topics.iter().all(|topic| member.subscribed.contains(topic));
        let readers = members.iter().filter(|(_, member)| wants(member)).collect();
        let partitions = topics.iter().flat_map(|topic| {
            let partitions = assignable.get(topic).into_iter().flatten();
            partitions.map(|partition| (*topic, *partition))
        });
        for (member, topic, partition) in spread(readers, partitions.collect()) {
            if let Some(partitions) = assignment.get_mut(member) {
                partitions.entry(topic).or_default().insert(partition);
            }
        }
    }
    assignment
}

struct Reader<'a> {
    id: &'a Arc<str>,
    before: &'a Partitions,
    /// Number of partitions that the member can still take.
    free: usize,
}

type Share<'a> = (&'a Arc<str>, Uuid, i32);

fn spread<'a>(
    members: Vec<(&'a Arc<str>, &'a MemberSpec)>,
    partitions: Vec<(Uuid, i32)>,
) -> Vec<Share<'a>> {
    if members.is_empty() || partitions.is_empty() {
        return Vec::new();
    }
    let readers_each = members.len().div_ceil(partitions.len());
    let shares = readers_each * partitions.len();
    // A share is the assignment of one partition to one member. If the shares cannot be divided
    // evenly, some members receive one more than others.
    let up_to = |index: usize| (shares * index).div_ceil(members.len());
    let mut readers: Vec<Reader<'a>> = members
        .iter()
        .enumerate()
        .map(|(index, (id, member))| Reader {
            id,
            before: &member.target,
            free: up_to(index + 1) - up_to(index),
        })
        .collect();
    let mut taken: BTreeMap<(Uuid, i32), BTreeSet<usize>> = partitions
        .into_iter()
        .map(|partition| (partition, BTreeSet::new()))
        .collect();
    for (index, reader) in readers.iter_mut().enumerate() {
        let before = reader.before.iter();
        let before = before.flat_map(|(topic, partitions)| {
            partitions.iter().map(|partition| (*topic, *partition))
        });
        for partition in before {
            let has_capacity = |readers: &&mut BTreeSet<usize>| readers.len() < readers_each;
            if reader.free > 0
                && let Some(readers) = taken.get_mut(&partition).filter(has_capacity)
            {
                readers.insert(index);
                reader.free -= 1;
            }
        }
    }
    let mut waiting: VecDeque<usize> = (0..readers.len()).collect();
    for of_partition in taken.values_mut() {
        let mut passed_over = 0;
        while of_partition.len() < readers_each && passed_over < waiting.len() {
            let Some(index) = waiting.pop_front() else {
                break;
            };
            let Some(reader) = readers.get_mut(index).filter(|reader| reader.free > 0) else {
                continue;
            };
            waiting.push_back(index);
            if of_partition.insert(index) {
                (reader.free, passed_over) = (reader.free - 1, 0)
            } else {
                passed_over += 1
            }
        }
    }
    let shares = taken
        .into_iter()
        .flat_map(|((topic, partition), of_partition)| {
            of_partition
                .into_iter()
                .map(move |index| (index, topic, partition))
        });
    shares
        .filter_map(|(index, topic, partition)| Some((readers.get(index)?.id, topic, partition)))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn topic(number: u8) -> Uuid {
        Uuid::from_u128(number.into())
    }

    fn partitions(of: &[(u8, i32)]) -> Partitions {
        let with_partitions = of.iter().filter(|(_, count)| *count > 0);
        with_partitions
            .map(|(number, count)| (topic(*number), (0..*count).collect()))
            .collect()
    }

    fn members(subscriptions: &[&[u8]]) -> Members {
        let spec = |topics: &&[u8]| MemberSpec {
            subscribed: topics.iter().copied().map(topic).collect(),
            target: Partitions::new(),
        };
        let named = subscriptions.iter().enumerate();
        named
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
            subscriptions in proptest::collection::vec(proptest::collection::btree_set(0u8..4, 1..4), 1..12),
            sizes in proptest::collection::vec(0i32..7, 4),
            moves in proptest::collection::vec(0i32..7, 4),
        ) {
            let subscriptions: Vec<Vec<u8>> = subscriptions.into_iter().map(|topics| topics.into_iter().collect()).collect();
            let mut group = members(&subscriptions.iter().map(Vec::as_slice).collect::<Vec<_>>());
            let sized = |sizes: &[i32]| partitions(&(0u8..).zip(sizes.iter().copied()).collect::<Vec<_>>());
            for assignable in [sized(&sizes), sized(&moves)] {
                let assignment = assign(&group, &assignable);
                for (topic, all) in &assignable {
                    let read: BTreeSet<i32> = assignment.values().filter_map(|of| of.get(topic)).flatten().copied().collect();
                    let is_subscribed = group.values().any(|member| member.subscribed.contains(topic));
                    prop_assert_eq!(&read, if is_subscribed { all } else { &read }, "{:?}", assignment);
                }
                for (id, member) in &mut group {
                    let has_any = member.subscribed.iter().any(|topic| assignable.contains_key(topic));
                    prop_assert_eq!(assignment[id].is_empty(), !has_any, "{}: {:?}", id, assignment);
                    prop_assert!(assignment[id].keys().all(|topic| member.subscribed.contains(topic)));
                    member.target = assignment[id].clone();
                }
            }
        }
    }
}
