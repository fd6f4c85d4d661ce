//! Partition assignors. An assignor receives the members of the whole group and returns the
//! complete target assignment.

mod range;
mod uniform;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ottla_base::Uuid;

use crate::modern_group::assignment::{Partitions, pairs};
use crate::modern_group::topics::Topics;

/// Member properties that an assignor uses.
#[derive(Clone, Debug)]
pub struct MemberSpec {
    pub instance_id: Option<String>,
    /// Contains only topics that exist. Members with the same subscription share the set.
    pub subscribed: Arc<BTreeSet<Uuid>>,
    /// The previous target assignment.
    pub target: Partitions,
}

/// Input of an assignor, by member id.
pub type Members = BTreeMap<Arc<str>, MemberSpec>;

/// Target assignment by member id.
pub type Assignment = BTreeMap<Arc<str>, Partitions>;

/// The server-side assignors of Apache Kafka.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Assignor {
    /// Distributes the partitions of all topics evenly and keeps the previous assignment where
    /// possible.
    Uniform,
    /// Assigns the same range of every topic, so partitions with the same number belong to the same
    /// member.
    Range,
}

impl Assignor {
    /// Parses the name with which a member requests an assignor.
    pub fn by_name(name: &str) -> Option<Self> {
        match name {
            "uniform" => Some(Self::Uniform),
            "range" => Some(Self::Range),
            _ => None,
        }
    }

    /// Parses an entry of `group.consumer.assignors`: the name of an assignor, or its class name in
    /// Kafka.
    pub fn by_setting(text: &str) -> Option<Self> {
        match text.strip_prefix("org.apache.kafka.coordinator.group.assignor.") {
            None => Self::by_name(text),
            Some("UniformAssignor") => Some(Self::Uniform),
            Some("RangeAssignor") => Some(Self::Range),
            Some(_) => None,
        }
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::Uniform => "uniform",
            Self::Range => "range",
        }
    }

    /// Computes the target assignment. It has an entry for every member.
    pub fn assign(self, members: &Members, topics: &Topics) -> Assignment {
        let assignment = match self {
            Self::Uniform => uniform::assign(members, topics),
            Self::Range => range::assign(members, topics),
        };

        debug_assert_valid(&assignment, members, topics);
        assignment
    }
}

/// Asserts that each partition of the subscribed topics belongs to exactly one subscriber.
fn debug_assert_valid(assignment: &Assignment, members: &Members, topics: &Topics) {
    if !cfg!(debug_assertions) {
        return;
    }

    debug_assert!(
        assignment.keys().eq(members.keys()),
        "exactly the members must have a target"
    );

    let mut assigned = BTreeSet::new();
    for (member, target) in members.values().zip(assignment.values()) {
        for (topic, partition) in pairs(target) {
            let is_first_owner = assigned.insert((topic, partition));
            debug_assert!(is_first_owner, "a partition must have only one owner");
            debug_assert!(
                member.subscribed.contains(&topic),
                "a member must receive only topics that it subscribes to"
            );
        }
    }

    // Members with the same subscription share one set, which is checked only once.
    let mut subscriptions: Vec<_> = members.values().map(|member| &member.subscribed).collect();
    subscriptions.dedup_by(|a, b| Arc::ptr_eq(a, b));
    let subscribed: BTreeSet<Uuid> = subscriptions
        .into_iter()
        .flat_map(|set| set.iter().copied())
        .collect();
    for topic in subscribed {
        debug_assert!(
            (0..topics.partition_count(topic))
                .all(|partition| assigned.contains(&(topic, partition))),
            "each partition of a subscribed topic must have an owner"
        );
    }
}

#[cfg(test)]
mod tests;
