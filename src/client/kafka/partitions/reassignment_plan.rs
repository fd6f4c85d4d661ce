//! Plans of reassignments, in the JSON format of `kafka-reassign-partitions`.

use std::collections::{BTreeMap, BTreeSet};

use ottla_base::TopicPartition;
use serde::{Deserialize, Serialize};

use crate::{Node, Topic};

/// Value in `log_dirs` that lets the broker choose the log directory.
const ANY: &str = "any";
/// Version of the JSON format.
const VERSION: i32 = 1;

/// Target replica assignment of a set of partitions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Plan {
    version: i32,
    pub partitions: Vec<Assignment>,
}

/// Target replicas of one partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Assignment {
    pub topic: String,
    pub partition: i32,
    /// Brokers, with the preferred leader first.
    pub replicas: Vec<i32>,
    /// Log directory of each replica, or `any`.
    #[serde(default)]
    pub log_dirs: Vec<String>,
}

/// One replica of a partition. Sorts by broker and then by partition, like the output of Kafka's
/// tools.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Replica {
    pub broker: i32,
    pub partition: TopicPartition,
}

impl Assignment {
    pub fn topic_partition(&self) -> TopicPartition {
        TopicPartition::new(self.topic.as_str(), self.partition)
    }

    /// Returns the first problem of the replicas and their log directories, as the end of a
    /// sentence about the partition.
    fn problem(&self) -> Option<&'static str> {
        let distinct: BTreeSet<i32> = self.replicas.iter().copied().collect();
        if distinct.is_empty() {
            Some("has no replicas")
        } else if distinct.len() < self.replicas.len() {
            Some("has two replicas on the same broker")
        } else if !self.log_dirs.is_empty() && self.log_dirs.len() != self.replicas.len() {
            Some("has a different number of replicas and log directories")
        } else {
            None
        }
    }
}

impl Plan {
    /// Creates a plan with sorted partitions. `log_dirs` are the directories that replicas have to
    /// be in.
    pub fn new(
        partitions: &BTreeMap<TopicPartition, Vec<i32>>,
        log_dirs: &BTreeMap<Replica, String>,
    ) -> Self {
        let partitions = partitions.iter().map(|(partition, replicas)| {
            let dir = |broker: &i32| {
                let replica = Replica {
                    broker: *broker,
                    partition: partition.clone(),
                };
                log_dirs
                    .get(&replica)
                    .cloned()
                    .unwrap_or_else(|| ANY.to_owned())
            };
            Assignment {
                topic: partition.topic.to_string(),
                partition: partition.partition,
                log_dirs: replicas.iter().map(dir).collect(),
                replicas: replicas.clone(),
            }
        });

        Self {
            version: VERSION,
            partitions: partitions.collect(),
        }
    }

    /// Assigns the partitions of the topics to the brokers. Leaders are assigned round-robin, and
    /// the replicas of a partition span as many racks as possible. Returns `None` if there are
    /// fewer brokers than replicas.
    pub fn spread(topics: &[Topic], brokers: &[Node]) -> Option<Self> {
        let ring = alternate_racks(brokers);
        let partitions = topics.iter().flat_map(Topic::named_partitions);

        let mut assignment = BTreeMap::new();
        for (turn, (partition, state)) in partitions.enumerate() {
            // The partitions of a topic can differ, for example after a cancelled change of the
            // replication factor.
            let factor = state.replicas.len();
            if ring.len() < factor {
                return None;
            }
            assignment.insert(partition, place(&ring, turn, factor));
        }

        Some(Self::new(&assignment, &BTreeMap::new()))
    }

    /// Validates the plan. Returns a message for the first problem, or `None` if the plan is valid.
    pub fn problem(&self) -> Option<String> {
        if self.partitions.is_empty() {
            return Some("Partition reassignment list cannot be empty".to_owned());
        }

        let mut seen = BTreeSet::new();
        for assignment in &self.partitions {
            let partition = assignment.topic_partition();
            if let Some(problem) = assignment.problem() {
                return Some(format!("{partition} {problem}"));
            }
            if !seen.insert(partition.clone()) {
                return Some(format!("{partition} is contained more than once"));
            }
        }
        None
    }

    /// Returns the new replicas of each partition.
    pub fn replicas(&self) -> BTreeMap<TopicPartition, Vec<i32>> {
        self.partitions
            .iter()
            .map(|assignment| (assignment.topic_partition(), assignment.replicas.clone()))
            .collect()
    }

    /// Returns the target log directory of each replica for which the plan specifies one.
    pub fn log_dirs(&self) -> BTreeMap<Replica, String> {
        let mut log_dirs = BTreeMap::new();
        for assignment in &self.partitions {
            let partition = assignment.topic_partition();
            for (&broker, dir) in assignment.replicas.iter().zip(&assignment.log_dirs) {
                if dir != ANY {
                    let replica = Replica {
                        broker,
                        partition: partition.clone(),
                    };
                    log_dirs.insert(replica, dir.clone());
                }
            }
        }
        log_dirs
    }
}

impl From<Vec<Assignment>> for Plan {
    fn from(partitions: Vec<Assignment>) -> Self {
        Self {
            version: VERSION,
            partitions,
        }
    }
}

/// Orders brokers so that neighbours are in different racks where possible.
fn alternate_racks(brokers: &[Node]) -> Vec<&Node> {
    // The rank of a broker is its position within its rack.
    let mut next_ranks: BTreeMap<Option<&str>, usize> = BTreeMap::new();
    let mut ordered: Vec<(usize, &Node)> = Vec::new();
    for broker in brokers {
        let rank = next_ranks.entry(broker.rack.as_deref()).or_default();
        ordered.push((*rank, broker));
        *rank += 1;
    }

    // Take the first broker of each rack, then the second of each, and so on: a1, b1, a2, b2.
    ordered.sort_by_key(|(rank, broker)| (*rank, broker.rack.clone(), broker.id));
    ordered.into_iter().map(|(_, broker)| broker).collect()
}

/// Chooses `factor` replicas for the partition at position `turn` in the plan, with the leader
/// first. `ring` contains the brokers in the order of `alternate_racks`.
///
/// The leader moves on by one broker with each turn. After each full pass over `ring`, the
/// followers also shift by one broker, so that the partitions of a failed broker fail over to
/// different brokers. For three brokers without racks, and two replicas:
///
/// ```text
/// turn       0      1      2      3      4      5
/// replicas   [1,2]  [2,3]  [3,1]  [1,3]  [2,1]  [3,2]
/// ```
fn place(ring: &[&Node], turn: usize, factor: usize) -> Vec<i32> {
    let mut candidates = candidates_in_order(ring, turn);

    // Each replica goes to the first candidate among those whose rack has the fewest replicas.
    let mut chosen: Vec<&Node> = Vec::with_capacity(factor);
    while chosen.len() < factor {
        let replicas_in_rack = |node: &Node| {
            chosen
                .iter()
                .filter(|other| other.rack == node.rack)
                .count()
        };
        let best = candidates
            .iter()
            .enumerate()
            .min_by_key(|(_, node)| replicas_in_rack(node));
        let Some((index, _)) = best else {
            break;
        };
        chosen.push(candidates.remove(index));
    }

    chosen.iter().map(|node| node.id).collect()
}

/// Returns the brokers in the order of preference for the partition at position `turn`: its leader,
/// and then the possible followers.
fn candidates_in_order<'a>(ring: &[&'a Node], turn: usize) -> Vec<&'a Node> {
    let mut candidates = ring.to_vec();
    if ring.len() < 2 {
        return candidates;
    }

    let leader_position = turn % ring.len();
    candidates.rotate_left(leader_position);

    let full_passes = turn / ring.len();
    let followers = &mut candidates[1..];
    let follower_shift = full_passes % followers.len();
    followers.rotate_left(follower_shift);

    candidates
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(id: i32, rack: Option<&str>) -> Node {
        Node {
            id,
            address: "localhost:9092".parse().expect("an address"),
            rack: rack.map(str::to_owned),
        }
    }

    #[test]
    fn replicas_are_spread_over_brokers_and_racks() {
        let brokers: Vec<Node> = [(1, "a"), (2, "a"), (3, "b"), (4, "b")]
            .iter()
            .map(|(id, rack)| node(*id, Some(rack)))
            .collect();
        let ring = alternate_racks(&brokers);

        for turn in 0..16 {
            let replicas = place(&ring, turn, 2);
            assert!(
                replicas.iter().any(|id| *id <= 2) && replicas.iter().any(|id| *id > 2),
                "{replicas:?}"
            );
            assert_eq!(replicas.first(), place(&ring, turn + 4, 2).first());
        }
        assert_eq!(place(&ring, 0, 4).len(), 4);
    }

    #[test]
    fn each_partition_keeps_its_number_of_replicas() {
        let partition = |index, replicas: &[i32]| crate::Partition {
            index,
            leader: Some(1),
            leader_epoch: 0,
            replicas: replicas.to_vec(),
            isr: replicas.to_vec(),
            offline: Vec::new(),
            elr: None,
            last_known_elr: None,
        };
        let topic = Topic {
            name: "t".to_owned(),
            id: ottla_base::Uuid::nil(),
            is_internal: false,
            partitions: vec![partition(0, &[1]), partition(1, &[1, 2, 3])],
            authorized_operations: i32::MIN,
        };

        let plan = Plan::spread(&[topic], &[1, 2, 3].map(|id| node(id, None))).unwrap();
        assert!(
            plan.partitions
                .iter()
                .map(|assignment| assignment.replicas.len())
                .eq([1, 3])
        );
    }

    #[test]
    fn invalid_plans_are_refused() {
        let assignment = |replicas: &[i32]| Assignment {
            topic: "orders".to_owned(),
            partition: 0,
            replicas: replicas.to_vec(),
            log_dirs: Vec::new(),
        };
        let problem = |partitions: Vec<Assignment>| Plan::from(partitions).problem();

        assert_eq!(problem(vec![assignment(&[1, 2])]), None);
        for refused in [
            vec![],
            vec![assignment(&[])],
            vec![assignment(&[1, 1])],
            vec![assignment(&[1]), assignment(&[2])],
        ] {
            assert!(problem(refused).is_some());
        }
    }
}
