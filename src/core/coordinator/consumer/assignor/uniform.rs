//! The `uniform` assignor: all members receive the same number of partitions, and partitions stay
//! with their member where possible.
//!
//! If all members subscribe to the same topics, a single pass fills each member up to the quota.
//! Otherwise, each partition goes to the subscriber with the fewest partitions, and partitions then
//! move as long as this improves the balance.
//!
//! The *quota* of a member is the number of partitions that it must receive: an equal share, plus
//! one for some members if the partitions cannot be divided evenly. The *load* of a member is the
//! number of partitions assigned to it so far.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ottla_base::Uuid;

use super::{Assignment, Members};
use crate::modern_group::assignment::{Partitions, pairs};
use crate::modern_group::topics::Topics;

/// Maximum number of balancing passes over all partitions. Each pass moves all partitions that it
/// can, so a few are enough.
const BALANCE_ROUNDS_MAX: usize = 16;

/// Returns the partitions of each member. The `target` of a member is its previous assignment.
pub fn assign(members: &Members, topics: &Topics) -> Assignment {
    let mut subscriptions = members.values().map(|member| &member.subscribed);
    let Some(first) = subscriptions.next() else {
        return Assignment::new();
    };

    if subscriptions.all(|subscription| subscription == first) {
        assign_same_subscription(members, first, topics)
    } else {
        MixedSubscriptions::new(members, topics).assign()
    }
}

/// Assigns the partitions of a group whose members all subscribe to the same topics.
fn assign_same_subscription(
    members: &Members,
    subscribed: &BTreeSet<Uuid>,
    topics: &Topics,
) -> Assignment {
    let mut unassigned = all_partitions(subscribed, topics);
    let mut quotas = Quotas::new(unassigned.len(), members.len());

    // First, the members keep as many of their previous partitions as their quota allows.
    let mut assignment = Assignment::new();
    // Members below their quota, with the number of partitions that each still needs.
    let mut unfilled: Vec<(&Arc<str>, usize)> = Vec::new();
    for (id, member) in members {
        let retained = take_previous(&member.target, quotas.largest(), &mut unassigned);
        let retained_count: usize = retained.values().map(BTreeSet::len).sum();

        let quota = quotas.take(retained_count);
        if retained_count < quota {
            unfilled.push((id, quota - retained_count));
        }
        assignment.insert(id.clone(), retained);
    }

    // Then, the remaining partitions fill the members that are below their quota.
    for (id, missing_count) in unfilled {
        let target = assignment.entry(id.clone()).or_default();
        for _ in 0..missing_count {
            let Some((topic, partition)) = unassigned.pop_first() else {
                break;
            };
            target.entry(topic).or_default().insert(partition);
        }
    }
    debug_assert!(unassigned.is_empty(), "the quotas add up to all partitions");

    assignment
}

/// Takes up to `count_max` of a member's previous partitions out of `unassigned`. Partitions that
/// are no longer assignable or already belong to another member do not count.
fn take_previous(
    previous: &Partitions,
    count_max: usize,
    unassigned: &mut BTreeSet<(Uuid, i32)>,
) -> Partitions {
    let mut retained = Partitions::new();
    let mut count = 0;
    for (topic, partition) in pairs(previous) {
        if count == count_max {
            break;
        }

        let was_unassigned = unassigned.remove(&(topic, partition));
        if was_unassigned {
            retained.entry(topic).or_default().insert(partition);
            count += 1;
        }
    }
    retained
}

/// The quotas that are not given to a member yet. If the partitions cannot be divided evenly, some
/// members receive one extra partition.
struct Quotas {
    /// Number of partitions that every member receives.
    base: usize,
    extras_left: usize,
    members_left: usize,
}

impl Quotas {
    fn new(partition_count: usize, member_count: usize) -> Self {
        Self {
            base: partition_count / member_count.max(1),
            extras_left: partition_count % member_count.max(1),
            members_left: member_count,
        }
    }

    /// Returns the largest quota that the next member can receive.
    fn largest(&self) -> usize {
        self.base + usize::from(self.extras_left > 0)
    }

    /// Takes the quota of the next member, which keeps `retained_count` of its previous partitions.
    ///
    /// An extra partition preferably goes to a member that already has it, so that it does not
    /// move. Any other member only receives one if all remaining members must take one.
    fn take(&mut self, retained_count: usize) -> usize {
        let has_retained_extra = retained_count > self.base;
        let must_take_extra = self.extras_left >= self.members_left;
        self.members_left -= 1;

        if has_retained_extra || must_take_extra {
            self.extras_left -= 1;
            self.base + 1
        } else {
            self.base
        }
    }
}

fn all_partitions(subscribed: &BTreeSet<Uuid>, topics: &Topics) -> BTreeSet<(Uuid, i32)> {
    let partitions =
        |&topic: &Uuid| (0..topics.partition_count(topic)).map(move |partition| (topic, partition));
    subscribed.iter().flat_map(partitions).collect()
}

/// Assignment for a group whose members subscribe to different topics.
///
/// Each step needs the subscriber of a topic that has the fewest partitions, so the subscribers are
/// kept sorted by load. Topics with the same subscribers share one such set.
struct MixedSubscriptions<'a> {
    topics: &'a Topics,
    members: &'a Members,

    /// Each distinct set of subscribers, as pairs of partition count and member id.
    subscriber_sets: Vec<BTreeSet<(usize, &'a Arc<str>)>>,
    /// Index into `subscriber_sets` for each topic.
    set_of_topic: BTreeMap<Uuid, usize>,

    /// The member to which each partition is assigned so far.
    owners: BTreeMap<(Uuid, i32), &'a Arc<str>>,
    loads: BTreeMap<&'a Arc<str>, Load>,
}

/// Number of partitions assigned to a member, and the subscriber sets that are sorted by it.
#[derive(Default)]
struct Load {
    partitions: usize,
    /// Indexes into `subscriber_sets` of the sets that contain the member.
    set_indexes: Vec<usize>,
}

impl<'a> MixedSubscriptions<'a> {
    fn new(members: &'a Members, topics: &'a Topics) -> Self {
        let mut subscribers_by_topic: BTreeMap<Uuid, Vec<&Arc<str>>> = BTreeMap::new();
        for (id, member) in members {
            for topic in member.subscribed.iter() {
                subscribers_by_topic.entry(*topic).or_default().push(id);
            }
        }

        let mut assignor = Self {
            topics,
            members,
            subscriber_sets: Vec::new(),
            set_of_topic: BTreeMap::new(),
            owners: BTreeMap::new(),
            loads: members.keys().map(|id| (id, Load::default())).collect(),
        };

        // Topics with the same subscribers receive the same set.
        let mut index_by_subscribers: BTreeMap<Vec<&Arc<str>>, usize> = BTreeMap::new();
        for (topic, subscribers) in subscribers_by_topic {
            let set_index = match index_by_subscribers.get(&subscribers) {
                Some(set_index) => *set_index,
                None => assignor.add_subscriber_set(&subscribers),
            };
            index_by_subscribers.insert(subscribers, set_index);
            assignor.set_of_topic.insert(topic, set_index);
        }

        assignor
    }

    /// Adds a set of members without partitions, and returns its index.
    fn add_subscriber_set(&mut self, subscribers: &[&'a Arc<str>]) -> usize {
        let set_index = self.subscriber_sets.len();
        let set = subscribers.iter().map(|id| (0, *id)).collect();
        self.subscriber_sets.push(set);

        for id in subscribers {
            if let Some(load) = self.loads.get_mut(id) {
                load.set_indexes.push(set_index);
            }
        }

        set_index
    }

    fn assign(mut self) -> Assignment {
        self.retain_previous();
        self.assign_remaining();
        for _ in 0..BALANCE_ROUNDS_MAX {
            let has_moved = self.balance();
            if !has_moved {
                break;
            }
        }

        // Members without partitions have an entry as well.
        let mut assignment: Assignment = self
            .members
            .keys()
            .map(|id| (id.clone(), Partitions::new()))
            .collect();
        for ((topic, partition), owner) in self.owners {
            let target = assignment.entry(owner.clone()).or_default();
            target.entry(topic).or_default().insert(partition);
        }
        assignment
    }

    /// Keeps the previous partitions that still exist and are still subscribed to. Balancing
    /// follows later.
    fn retain_previous(&mut self) {
        for (id, member) in self.members {
            for (topic, partition) in pairs(&member.target) {
                let exists = partition < self.topics.partition_count(topic);
                let is_subscribed = member.subscribed.contains(&topic);
                if exists && is_subscribed && !self.has_owner(topic, partition) {
                    self.set_owner(topic, partition, id);
                }
            }
        }
    }

    /// Assigns the remaining partitions. Topics with the fewest subscribers come first, because
    /// they offer the least choice.
    fn assign_remaining(&mut self) {
        let subscriber_count =
            |set_index: usize| self.subscriber_sets.get(set_index).map_or(0, BTreeSet::len);
        let mut ordered_topics: Vec<(usize, Uuid)> = self
            .set_of_topic
            .iter()
            .map(|(topic, set_index)| (subscriber_count(*set_index), *topic))
            .collect();
        ordered_topics.sort();

        for (_, topic) in ordered_topics {
            for partition in 0..self.topics.partition_count(topic) {
                if !self.has_owner(topic, partition)
                    && let Some(member) = self.least_loaded(topic)
                {
                    self.set_owner(topic, partition, member);
                }
            }
        }
    }

    /// Moves partitions to members that have at least two fewer. Returns whether a partition moved.
    fn balance(&mut self) -> bool {
        let mut has_moved = false;
        let partitions: Vec<(Uuid, i32)> = self.owners.keys().copied().collect();
        for (topic, partition) in partitions {
            let Some(&owner) = self.owners.get(&(topic, partition)) else {
                continue;
            };
            let Some(least_loaded) = self.least_loaded(topic) else {
                continue;
            };

            // With a difference of one, a move would only swap the two loads.
            if self.load(owner) >= self.load(least_loaded) + 2 {
                self.change_load(owner, |load| load.saturating_sub(1));
                self.set_owner(topic, partition, least_loaded);
                has_moved = true;
            }
        }

        has_moved
    }

    fn has_owner(&self, topic: Uuid, partition: i32) -> bool {
        self.owners.contains_key(&(topic, partition))
    }

    /// Assigns a partition to a member. The caller must reduce the load of a previous owner.
    fn set_owner(&mut self, topic: Uuid, partition: i32, id: &'a Arc<str>) {
        self.change_load(id, |load| load + 1);
        self.owners.insert((topic, partition), id);
    }

    /// Changes the partition count of a member, and its position in each of its subscriber sets.
    fn change_load(&mut self, id: &'a Arc<str>, change: impl Fn(usize) -> usize) {
        let Some(load) = self.loads.get_mut(id) else {
            return;
        };

        let before = load.partitions;
        load.partitions = change(before);

        for set_index in &load.set_indexes {
            if let Some(subscribers) = self.subscriber_sets.get_mut(*set_index) {
                subscribers.remove(&(before, id));
                subscribers.insert((load.partitions, id));
            }
        }
    }

    fn load(&self, id: &Arc<str>) -> usize {
        self.loads.get(id).map_or(0, |load| load.partitions)
    }

    /// Returns the subscriber of the topic that has the fewest partitions.
    fn least_loaded(&self, topic: Uuid) -> Option<&'a Arc<str>> {
        let set_index = *self.set_of_topic.get(&topic)?;
        let subscribers = self.subscriber_sets.get(set_index)?;
        subscribers.first().map(|(_, id)| *id)
    }
}
