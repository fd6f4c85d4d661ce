//! Collects the reasons why work cannot proceed.
//!
//! An *obstacle* is such a reason, with advice for the operator. It is filed under the `Cause` of
//! the work that it blocks, such as a repair. Causes are ordered from the most urgent to the least,
//! so a greater cause has a lower priority.

use std::collections::BTreeMap;

use super::model::Part;
use crate::{Blocked, Cause, Reason};

/// Number of partitions that are named for one obstacle.
const EXAMPLES_MAX: usize = 3;

/// A reason, with sentences for the operator.
pub(crate) type Obstacle = (Reason, String);

/// The obstacles of a round, in the order of their priority. Equal obstacles of several partitions
/// are merged.
#[derive(Default)]
pub(crate) struct Obstacles(BTreeMap<(Cause, Obstacle), Affected>);

/// The partitions that one obstacle blocks.
#[derive(Default)]
struct Affected {
    count: usize,
    examples: Vec<String>,
}

impl Obstacles {
    /// Records an obstacle. `part` is `None` if it concerns no particular partition.
    pub fn add(&mut self, cause: Cause, obstacle: Obstacle, part: Option<&Part<'_>>) {
        let affected = self.0.entry((cause, obstacle)).or_default();

        if let Some(part) = part {
            affected.count += 1;
            if affected.examples.len() < EXAMPLES_MAX {
                let name = format!("{}-{}", part.topic.name, part.current.index);
                affected.examples.push(name);
            }
        }
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether an obstacle concerns this cause or one with a lower priority.
    pub fn blocks_this_or_lower(&self, cause: Cause) -> bool {
        self.0.keys().any(|(blocked, _)| *blocked >= cause)
    }

    pub fn into_list(self) -> Vec<Blocked> {
        let mut list = Vec::new();
        for ((cause, obstacle), affected) in self.0 {
            let (reason, message) = obstacle;
            list.push(Blocked {
                cause,
                reason,
                message,
                partitions: affected.count,
                examples: affected.examples,
            });
        }
        list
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
