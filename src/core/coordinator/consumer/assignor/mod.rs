//! Partition assignors. An assignor receives the members of the whole group and returns the
//! complete target assignment.

mod range;
mod uniform;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ottla_base::Uuid;

use crate::modern_group::assignment::Partitions;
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
        match self {
            Self::Uniform => uniform::assign(members, topics),
            Self::Range => range::assign(members, topics),
        }
    }
}

#[cfg(test)]
mod tests;
