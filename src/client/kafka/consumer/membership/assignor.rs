//! Assignors of the classic group protocol, which the leader of the group runs.

use std::collections::{BTreeMap, BTreeSet};

use ottla_base::TopicPartition;

/// A partition assignor. Each member lists the assignors that it supports in JoinGroup, and the
/// coordinator selects one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Assignor {
    Range,
    RoundRobin,
    Sticky,
    CooperativeSticky,
}

const ALL: [(Assignor, &str, &str); 4] = [
    (Assignor::Range, "range", "RangeAssignor"),
    (Assignor::RoundRobin, "roundrobin", "RoundRobinAssignor"),
    (Assignor::Sticky, "sticky", "StickyAssignor"),
    (
        Assignor::CooperativeSticky,
        "cooperative-sticky",
        "CooperativeStickyAssignor",
    ),
];

/// Subscription of a group member, as the group leader receives it in the JoinGroup response.
#[derive(Clone, Debug, Default)]
pub(super) struct Subscriber {
    pub instance_id: Option<String>,
    pub topics: BTreeSet<String>,
    /// Partitions that the member had in `generation`.
    pub owned: BTreeSet<TopicPartition>,
    pub generation: i32,
}

pub(super) type Assignments = BTreeMap<String, BTreeSet<TopicPartition>>;

impl Assignor {
    /// Finds an assignor by the Java class of `partition.assignment.strategy`, or by its name.
    pub fn parse(name: &str) -> Option<Self> {
        let class = name.rsplit('.').next()?;
        let found = ALL
            .iter()
            .find(|(_, name, java)| [*name, *java].contains(&class));
        found.map(|(assignor, ..)| *assignor)
    }

    pub fn name(self) -> &'static str {
        ALL.iter()
            .find(|(assignor, ..)| *assignor == self)
            .map_or("", |(_, name, _)| name)
    }

    /// Assigns all partitions of the subscribed topics. `topics` maps each topic to its partition
    /// count.
    pub fn assign(
        self,
        members: &BTreeMap<String, Subscriber>,
        topics: &BTreeMap<String, i32>,
    ) -> Assignments {
        let mut assignments: Assignments = members
            .keys()
            .map(|id| (id.clone(), BTreeSet::new()))
            .collect();
        // Static members come first, in the order of their instance ids, which do not change when
        // they restart.
        let mut order: Vec<(&String, &Subscriber)> = members.iter().collect();
        order.sort_by_key(|(id, member)| (member.instance_id.is_none(), &member.instance_id, *id));
        match self {
            Self::Range => range(&order, topics, &mut assignments),
            Self::RoundRobin => round_robin(&order, topics, &mut assignments),
            Self::Sticky | Self::CooperativeSticky => sticky(&order, topics, &mut assignments),
        }
        if self == Self::CooperativeSticky {
            withhold_owned(members, &mut assignments);
        }
        assignments
    }
}

fn partitions(topic: &str, count: i32) -> impl Iterator<Item = TopicPartition> {
    (0..count).map(move |index| TopicPartition::new(topic, index))
}

fn range(order: &[(&String, &Subscriber)], topics: &BTreeMap<String, i32>, to: &mut Assignments) {
    for (topic, &count) in topics {
        let subscribed: Vec<&String> = order
            .iter()
            .filter(|(_, member)| member.topics.contains(topic))
            .map(|(id, _)| *id)
            .collect();
        let mut partitions = partitions(topic, count);
        let members = subscribed.len();
        for (index, id) in subscribed.into_iter().enumerate() {
            let share = count as usize / members + usize::from(index < count as usize % members);
            to.entry(id.clone())
                .or_default()
                .extend(partitions.by_ref().take(share));
        }
    }
}

fn round_robin(
    order: &[(&String, &Subscriber)],
    topics: &BTreeMap<String, i32>,
    to: &mut Assignments,
) {
    let mut members = order.iter().cycle();
    for (topic, &count) in topics {
        if !order
            .iter()
            .any(|(_, member)| member.topics.contains(topic))
        {
            continue;
        }
        for partition in partitions(topic, count) {
            if let Some((id, _)) = members.find(|(_, member)| member.topics.contains(topic)) {
                to.entry((*id).clone()).or_default().insert(partition);
            }
        }
    }
}

/// Sticky assignment: each member keeps the partitions that it owns, up to its even share.
fn sticky(order: &[(&String, &Subscriber)], topics: &BTreeMap<String, i32>, to: &mut Assignments) {
    let total: usize = topics.values().map(|count| *count as usize).sum();
    let share = total / order.len().max(1);
    let mut larger_shares = total % order.len().max(1);
    let newest = order.iter().map(|(_, member)| member.generation).max();
    let mut free: BTreeSet<TopicPartition> = topics
        .iter()
        .flat_map(|(topic, &count)| partitions(topic, count))
        .collect();
    for (id, member) in order
        .iter()
        .filter(|(_, member)| Some(member.generation) == newest)
    {
        let kept = to.entry((*id).clone()).or_default();
        for partition in &member.owned {
            let is_larger = kept.len() == share && larger_shares > 0;
            if (kept.len() < share || is_larger)
                && member.topics.contains(&*partition.topic)
                && free.remove(partition)
            {
                larger_shares -= usize::from(is_larger);
                kept.insert(partition.clone());
            }
        }
    }
    for partition in free {
        let subscribed = order
            .iter()
            .filter(|(_, member)| member.topics.contains(&*partition.topic));
        let smallest = subscribed.min_by_key(|(id, _)| to.get(*id).map_or(0, BTreeSet::len));
        if let Some((id, _)) = smallest {
            to.entry((*id).clone()).or_default().insert(partition);
        }
    }
}

/// Removes from each assignment the partitions that another member still owns. The owner revokes
/// them and rejoins, and the following rebalance assigns them (KIP-429).
fn withhold_owned(members: &BTreeMap<String, Subscriber>, assignments: &mut Assignments) {
    for (id, assigned) in assignments {
        let is_owned = |partition: &TopicPartition| {
            let mut others = members.iter().filter(|(other, _)| *other != id);
            others.any(|(_, member)| member.owned.contains(partition))
        };
        assigned.retain(|partition| !is_owned(partition));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Formats an assignment as the indexes of the partitions of each member.
    fn assign(assignor: Assignor, owned: &[&[i32]], counts: &[(&str, i32)]) -> Vec<String> {
        let topics: BTreeMap<String, i32> = counts
            .iter()
            .map(|(name, count)| ((*name).to_owned(), *count))
            .collect();
        let member = |owned: &&[i32]| Subscriber {
            topics: topics.keys().cloned().collect(),
            owned: owned
                .iter()
                .map(|index| TopicPartition::new("a", *index))
                .collect(),
            ..Subscriber::default()
        };
        let members = owned
            .iter()
            .enumerate()
            .map(|(n, owned)| (n.to_string(), member(owned)));
        let assignments = assignor.assign(&members.collect(), &topics);
        let text = |assigned: BTreeSet<TopicPartition>| {
            let names: Vec<String> = assigned
                .iter()
                .map(|p| format!("{}{}", p.topic, p.partition))
                .collect();
            names.join(" ")
        };
        assignments.into_values().map(text).collect()
    }

    #[test]
    fn partitions_are_assigned() {
        let topics = [("a", 3), ("b", 3)];
        assert_eq!(
            assign(Assignor::Range, &[&[], &[]], &topics),
            ["a0 a1 b0 b1", "a2 b2"]
        );
        assert_eq!(
            assign(Assignor::RoundRobin, &[&[], &[]], &topics),
            ["a0 a2 b1", "a1 b0 b2"]
        );
        assert_eq!(
            assign(Assignor::Sticky, &[&[], &[2, 1]], &[("a", 4)]),
            ["a0 a3", "a1 a2"]
        );
        // The first member has to revoke two partitions before the second one gets them.
        let moved = assign(
            Assignor::CooperativeSticky,
            &[&[0, 1, 2, 3], &[]],
            &[("a", 4)],
        );
        assert_eq!(moved, ["a0 a1", ""]);
    }
}
