//! The `uniform` assignor: all members receive the same number of partitions, and partitions stay
//! with their member where possible.
//!
//! If all members subscribe to the same topics, a single pass fills each member up to the quota.
//! Otherwise, each partition goes to the subscriber with the fewest partitions, and partitions then
//! move as long as this improves the balance.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ottla_base::Uuid;

use super::{Assignment, Members};
use crate::modern_group::assignment::Partitions;
use crate::modern_group::topics::Topics;

/// Maximum number of balancing passes over all partitions. Each pass moves all partitions that it
/// can, so a few are enough.
const BALANCE_ROUNDS_MAX: usize = 16;

pub fn assign(members: &Members, topics: &Topics) -> Assignment {
    let mut subscriptions = members.values().map(|member| &member.subscribed);
    let Some(first) = subscriptions.next() else {
        return Assignment::new();
    };
    if subscriptions.all(|subscription| subscription == first) {
        assign_same_subscription(members, first, topics)
    } else {
        Mixed::new(members, topics).assign()
    }
}

fn assign_same_subscription(
    members: &Members,
    subscribed: &BTreeSet<Uuid>,
    topics: &Topics,
) -> Assignment {
    let mut unassigned = all_partitions(subscribed, topics);
    let quota = unassigned.len() / members.len().max(1);
    let mut extra = unassigned.len() % members.len().max(1);
    let mut assignment = Assignment::new();
    let mut unfilled: Vec<(&Arc<str>, usize)> = Vec::new();
    for (index, (id, member)) in members.iter().enumerate() {
        let mut capacity = quota + usize::from(extra > 0);
        let mut retained = Partitions::new();
        for (topic, partition) in pairs(&member.target) {
            // Partitions that are no longer assignable or already belong to another member do not
            // count towards the quota.
            if capacity > 0 && unassigned.remove(&(topic, partition)) {
                retained.entry(topic).or_default().insert(partition);
                capacity -= 1;
            }
        }
        let mut is_longer = extra > 0;
        // `extra` members receive one partition more than the others. A member whose previous
        // partitions do not fill this larger quota leaves it to a later member, as long as enough
        // members remain.
        if capacity > 0 && is_longer && members.len() - index > extra {
            capacity -= 1;
            is_longer = false;
        }
        extra -= usize::from(is_longer);
        if capacity > 0 {
            unfilled.push((id, capacity));
        }
        assignment.insert(id.clone(), retained);
    }
    for (id, capacity) in unfilled {
        let target = assignment.entry(id.clone()).or_default();
        for _ in 0..capacity {
            let Some((topic, partition)) = unassigned.pop_first() else {
                break;
            };
            target.entry(topic).or_default().insert(partition);
        }
    }
    assignment
}

fn all_partitions(subscribed: &BTreeSet<Uuid>, topics: &Topics) -> BTreeSet<(Uuid, i32)> {
    let partitions = |topic: &Uuid| {
        let topic = *topic;
        (0..topics.partition_count(topic)).map(move |partition| (topic, partition))
    };
    subscribed.iter().flat_map(partitions).collect()
}

fn pairs(partitions: &Partitions) -> impl Iterator<Item = (Uuid, i32)> + '_ {
    partitions
        .iter()
        .flat_map(|(topic, partitions)| partitions.iter().map(|partition| (*topic, *partition)))
}

/// Assignment for a group whose members subscribe to different topics.
struct Mixed<'a> {
    topics: &'a Topics,
    members: &'a Members,
    /// Audience index by topic. Topics with the same subscribers share an audience.
    audiences: BTreeMap<Uuid, usize>,
    /// The members of each audience, sorted by number of partitions.
    by_load: Vec<BTreeSet<(usize, &'a Arc<str>)>>,
    owners: BTreeMap<(Uuid, i32), &'a Arc<str>>,
    loads: BTreeMap<&'a Arc<str>, Load>,
}

/// Number of partitions assigned to a member, and the audiences that contain it. An audience is the
/// set of subscribers of one or more topics.
#[derive(Default)]
struct Load {
    partitions: usize,
    audiences: Vec<usize>,
}

impl<'a> Mixed<'a> {
    fn new(members: &'a Members, topics: &'a Topics) -> Self {
        let mut subscribers: BTreeMap<Uuid, Vec<&Arc<str>>> = BTreeMap::new();
        for (id, member) in members {
            for topic in member.subscribed.iter() {
                subscribers.entry(*topic).or_default().push(id);
            }
        }
        let mut new = Self {
            topics,
            members,
            audiences: BTreeMap::new(),
            by_load: Vec::new(),
            owners: BTreeMap::new(),
            loads: members.keys().map(|id| (id, Load::default())).collect(),
        };
        let mut audiences: BTreeMap<Vec<&Arc<str>>, usize> = BTreeMap::new();
        for (topic, subscribers) in subscribers {
            let audience = audiences.get(&subscribers).copied();
            let audience = audience.unwrap_or_else(|| new.add_audience(&subscribers));
            audiences.insert(subscribers, audience);
            new.audiences.insert(topic, audience);
        }
        new
    }

    fn add_audience(&mut self, subscribers: &[&'a Arc<str>]) -> usize {
        let audience = self.by_load.len();
        self.by_load
            .push(subscribers.iter().map(|id| (0, *id)).collect());
        for id in subscribers {
            if let Some(load) = self.loads.get_mut(id) {
                load.audiences.push(audience);
            }
        }
        audience
    }

    fn assign(mut self) -> Assignment {
        self.retain_previous();
        self.assign_remaining();
        for _ in 0..BALANCE_ROUNDS_MAX {
            if !self.balance() {
                break;
            }
        }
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
                if exists
                    && member.subscribed.contains(&topic)
                    && !self.owners.contains_key(&(topic, partition))
                {
                    self.give((topic, partition), id);
                }
            }
        }
    }

    /// Assigns the remaining partitions. Topics with the fewest subscribers come first, because
    /// they offer the least choice.
    fn assign_remaining(&mut self) {
        let size = |audience: &usize| self.by_load.get(*audience).map_or(0, BTreeSet::len);
        let mut by_choice: Vec<(usize, Uuid)> = self
            .audiences
            .iter()
            .map(|(topic, audience)| (size(audience), *topic))
            .collect();
        by_choice.sort();
        for (_, topic) in by_choice {
            for partition in 0..self.topics.partition_count(topic) {
                let is_free = !self.owners.contains_key(&(topic, partition));
                if let Some(least) = self.least_loaded(topic).filter(|_| is_free) {
                    self.give((topic, partition), least);
                }
            }
        }
    }

    /// Moves partitions to members that have at least two fewer. Returns whether a partition moved.
    fn balance(&mut self) -> bool {
        let mut has_moved = false;
        let partitions: Vec<(Uuid, i32)> = self.owners.keys().copied().collect();
        for partition in partitions {
            let (Some(owner), Some(least)) = (
                self.owners.get(&partition).copied(),
                self.least_loaded(partition.0),
            ) else {
                continue;
            };
            if self.load(owner) >= self.load(least) + 2 {
                self.change_load(owner, |load| load.saturating_sub(1));
                self.give(partition, least);
                has_moved = true;
            }
        }
        has_moved
    }

    fn give(&mut self, partition: (Uuid, i32), to: &'a Arc<str>) {
        self.change_load(to, |load| load + 1);
        self.owners.insert(partition, to);
    }

    fn change_load(&mut self, id: &'a Arc<str>, change: impl Fn(usize) -> usize) {
        let Some(load) = self.loads.get_mut(id) else {
            return;
        };
        let before = load.partitions;
        load.partitions = change(before);
        for audience in &load.audiences {
            if let Some(members) = self.by_load.get_mut(*audience) {
                members.remove(&(before, id));
                members.insert((load.partitions, id));
            }
        }
    }

    fn load(&self, id: &Arc<str>) -> usize {
        self.loads.get(id).map_or(0, |load| load.partitions)
    }

    fn least_loaded(&self, topic: Uuid) -> Option<&'a Arc<str>> {
        let members = self.by_load.get(*self.audiences.get(&topic)?)?;
        members.first().map(|(_, id)| *id)
    }
}
