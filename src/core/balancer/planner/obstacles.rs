//! Collects the reasons why work cannot proceed.

use std::collections::BTreeMap;

use super::model::Part;
use crate::{Blocked, Cause, Reason};

const EXAMPLES_MAX: usize = 3;

/// A reason, with sentences for the operator.
pub(crate) type Obstacle = (Reason, String);

#[derive(Default)]
pub(crate) struct Obstacles(BTreeMap<(Cause, Obstacle), (usize, Vec<String>)>);

impl Obstacles {
    pub fn add(&mut self, cause: Cause, obstacle: Obstacle, part: Option<&Part<'_>>) {
        let (count, examples) = self.0.entry((cause, obstacle)).or_default();
        *count += usize::from(part.is_some());
        if let Some(part) = part.filter(|_| examples.len() < EXAMPLES_MAX) {
            examples.push(format!("{}-{}", part.topic.name, part.current.index));
        }
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether an obstacle concerns this cause or one with a lower priority.
    pub fn blocks_this_or_lower(&self, cause: Cause) -> bool {
        self.0.keys().any(|key| key.0 >= cause)
    }

    pub fn into_list(self) -> Vec<Blocked> {
        let blocked = |((cause, (reason, message)), (partitions, examples))| Blocked {
            cause,
            reason,
            message,
            partitions,
            examples,
        };
        self.0.into_iter().map(blocked).collect()
    }
}

pub(crate) fn no_leader() -> Obstacle {
    let message = "A partition without a leader cannot be copied. Start a broker that has an \
                   in-sync replica.";
    (Reason::NoLeader, message.to_owned())
}

pub(crate) fn foreign_move() -> Obstacle {
    let message = "Another tool has started a reassignment. Wait for it, or cancel it with `ottla \
                   reassign cancel`.";
    (Reason::ForeignMove, message.to_owned())
}

pub(crate) fn no_space(percent: u64) -> Obstacle {
    let message = format!(
        "No suitable log directory would stay below {percent} %. Add a broker or a disk, lower \
         the retention, or raise ottla.balancer.disk.max.percent."
    );
    (Reason::NoSpace, message)
}

pub(crate) fn replica_limit() -> Obstacle {
    let message = "The brokers that could take the replicas are at their replica limit. Add a \
                   broker, delete topics, or raise ottla.broker.max.replicas.";
    (Reason::ReplicaLimit, message.to_owned())
}

pub(crate) fn absent_destination() -> Obstacle {
    let message = "The brokers that could take the replicas are offline, in maintenance or not \
                   responding, or their disk hangs.";
    (Reason::Waiting, message.to_owned())
}

pub(crate) const MIXED_RACKS: &str =
    "Only some brokers have a rack. Set broker.rack for all of them, or for none.";
