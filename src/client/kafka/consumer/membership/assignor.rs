//! Assignors of the classic group protocol, which the leader of the group runs.
//!
//! They have the names of the Java consumer's assignors. A member *owns* the partitions that it
//! reports from the previous generation of the group. The sticky assignors move as few of them as
//! an even distribution allows.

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

/// Each assignor with its name in the protocol and its Java class.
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

/// Partitions by member id.
pub(super) type Assignments = BTreeMap<String, BTreeSet<TopicPartition>>;

impl Assignor {
    /// Finds an assignor by the Java class of `partition.assignment.strategy`, or by its name.
    pub fn parse(name: &str) -> Option<Self> {
        let without_package = name.rsplit('.').next()?;
        ALL.iter()
            .find(|(_, name, class)| [*name, *class].contains(&without_package))
            .map(|(assignor, ..)| *assignor)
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

/// Divides each topic into consecutive ranges, one for each subscriber. If the division leaves a
/// remainder, the first subscribers get one more partition.
fn range(
    members: &[(&String, &Subscriber)],
    topics: &BTreeMap<String, i32>,
    assignments: &mut Assignments,
) {
    for (topic, &count) in topics {
        let subscribers: Vec<&String> = members
            .iter()
            .filter(|(_, member)| member.topics.contains(topic))
            .map(|(id, _)| *id)
            .collect();
        if subscribers.is_empty() {
            continue;
        }

        let share = count as usize / subscribers.len();
        let remainder = count as usize % subscribers.len();
        let mut unassigned = partitions(topic, count);
        for (index, id) in subscribers.into_iter().enumerate() {
            let size = if index < remainder { share + 1 } else { share };
            let assigned = assignments.entry(id.clone()).or_default();
            assigned.extend(unassigned.by_ref().take(size));
        }
    }
}

/// Assigns each partition to the next member that subscribes to its topic.
fn round_robin(
    members: &[(&String, &Subscriber)],
    topics: &BTreeMap<String, i32>,
    assignments: &mut Assignments,
) {
    let mut cycle = members.iter().cycle();
    for (topic, &count) in topics {
        // Without a subscriber, the search in the cycle would never end.
        let has_subscriber = members
            .iter()
            .any(|(_, member)| member.topics.contains(topic));
        if !has_subscriber {
            continue;
        }

        for partition in partitions(topic, count) {
            if let Some((id, _)) = cycle.find(|(_, member)| member.topics.contains(topic)) {
                assignments
                    .entry((*id).clone())
                    .or_default()
                    .insert(partition);
            }
        }
    }
}

/// Sticky assignment: each member keeps the partitions that it owns, up to its even share. Each
/// other partition goes to the subscriber with the fewest partitions.
fn sticky(
    members: &[(&String, &Subscriber)],
    topics: &BTreeMap<String, i32>,
    assignments: &mut Assignments,
) {
    let mut unassigned: BTreeSet<TopicPartition> = topics
        .iter()
        .flat_map(|(topic, &count)| partitions(topic, count))
        .collect();

    keep_owned(members, &mut unassigned, assignments);
    assign_to_least_loaded(members, unassigned, assignments);
}

/// Moves the partitions that members own from `unassigned` to their assignments, up to an even
/// share for each member.
fn keep_owned(
    members: &[(&String, &Subscriber)],
    unassigned: &mut BTreeSet<TopicPartition>,
    assignments: &mut Assignments,
) {
    // For example, 7 partitions and 3 members give a share of 2, and one member may keep 3.
    // `max(1)` avoids a division by zero for a group without members.
    let share = unassigned.len() / members.len().max(1);
    // Number of members that may still keep one partition more than `share`.
    let mut larger_shares = unassigned.len() % members.len().max(1);

    let newest_generation = members.iter().map(|(_, member)| member.generation).max();
    for (id, member) in members {
        // A member that has missed a rebalance may list partitions that have moved since.
        if Some(member.generation) != newest_generation {
            continue;
        }

        // A partition is not in `unassigned` if it no longer exists, or if an earlier member has
        // kept it.
        let limit = if larger_shares > 0 { share + 1 } else { share };
        let kept: BTreeSet<TopicPartition> = member
            .owned
            .iter()
            .filter(|partition| member.topics.contains(&*partition.topic))
            .filter(|partition| unassigned.contains(*partition))
            .take(limit)
            .cloned()
            .collect();

        if kept.len() > share {
            larger_shares -= 1;
        }
        for partition in &kept {
            unassigned.remove(partition);
        }
        assignments.insert((*id).clone(), kept);
    }
}

/// Assigns each partition to the subscriber of its topic that has the fewest partitions.
fn assign_to_least_loaded(
    members: &[(&String, &Subscriber)],
    unassigned: BTreeSet<TopicPartition>,
    assignments: &mut Assignments,
) {
    for partition in unassigned {
        let least_loaded = members
            .iter()
            .filter(|(_, member)| member.topics.contains(&*partition.topic))
            .min_by_key(|(id, _)| assignments.get(*id).map_or(0, BTreeSet::len));
        if let Some((id, _)) = least_loaded {
            assignments
                .entry((*id).clone())
                .or_default()
                .insert(partition);
        }
    }
}

/// Removes from each assignment the partitions that another member still owns. The owner revokes
/// them and rejoins, and the following rebalance assigns them (KIP-429).
fn withhold_owned(members: &BTreeMap<String, Subscriber>, assignments: &mut Assignments) {
    for (id, assigned) in assignments {
        let is_owned_by_other = |partition: &TopicPartition| {
            let mut others = members.iter().filter(|(other, _)| *other != id);
            others.any(|(_, member)| member.owned.contains(partition))
        };
        assigned.retain(|partition| !is_owned_by_other(partition));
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
