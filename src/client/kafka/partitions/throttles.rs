//! Limits for the replication traffic of reassignments (KIP-73, KIP-113).
//!
//! A replication throttle has two parts: topic configs list the throttled replicas, and broker
//! configs set the rate. The *sources* of a partition are the brokers that already have a replica.
//! Any source can become the leader, so all are throttled as leaders. The *destinations* are the
//! brokers that get a new replica, and are throttled as followers.

use std::collections::{BTreeMap, BTreeSet};

use ottla_base::TopicPartition;

use super::reassignments::Reassignment;
use super::topic_names;
use crate::configs::{ConfigResource, ResourceKind};
use crate::{Client, ClientError};

/// Broker configs that limit the traffic of the throttled replicas.
const REPLICATION_RATES: [&str; 2] = [
    "leader.replication.throttled.rate",
    "follower.replication.throttled.rate",
];
/// Broker config that limits the traffic between log directories.
const LOG_DIR_RATE: &str = "replica.alter.log.dirs.io.max.bytes.per.second";
/// Topic configs that list the throttled replicas.
const LEADERS: &str = "leader.replication.throttled.replicas";
const FOLLOWERS: &str = "follower.replication.throttled.replicas";

/// Brokers between which a partition is copied.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Move {
    sources: BTreeSet<i32>,
    destinations: BTreeSet<i32>,
}

type Moves = BTreeMap<TopicPartition, Move>;

impl Client {
    /// Throttles the replication traffic of the reassignments in `targets` and `in_progress`.
    /// `current` holds the current replicas of the partitions in `targets`.
    pub async fn throttle_reassignment(
        &self,
        in_progress: &BTreeMap<TopicPartition, Reassignment>,
        current: &BTreeMap<TopicPartition, Vec<i32>>,
        targets: &BTreeMap<TopicPartition, Vec<i32>>,
        bytes_per_second: i64,
    ) -> Result<(), ClientError> {
        let moves = moves(in_progress, current, targets);

        for topic in topic_names(moves.keys()) {
            let leaders = replicas(&moves, topic, |change| &change.sources);
            let followers = replicas(&moves, topic, |change| &change.destinations);
            let values = [
                (LEADERS.to_owned(), Some(leaders)),
                (FOLLOWERS.to_owned(), Some(followers)),
            ];
            let resource = ConfigResource::new(ResourceKind::Topic, topic);
            self.apply_throttle_configs(&resource, &values).await?;
        }

        let brokers = moves
            .values()
            .flat_map(|change| change.sources.union(&change.destinations))
            .copied()
            .collect();
        self.set_rates(brokers, &REPLICATION_RATES, Some(bytes_per_second))
            .await
    }

    /// Limits the traffic between the log directories of brokers.
    pub async fn throttle_log_dirs(
        &self,
        brokers: BTreeSet<i32>,
        bytes_per_second: i64,
    ) -> Result<(), ClientError> {
        self.set_rates(brokers, &[LOG_DIR_RATE], Some(bytes_per_second))
            .await
    }

    /// Removes the replication and log directory throttles from the brokers.
    pub async fn clear_broker_throttles(&self, brokers: BTreeSet<i32>) -> Result<(), ClientError> {
        let [leader, follower] = REPLICATION_RATES;
        self.set_rates(brokers, &[leader, follower, LOG_DIR_RATE], None)
            .await
    }

    /// Removes the lists of throttled replicas from a topic.
    pub async fn clear_topic_throttles(&self, topic: &str) -> Result<(), ClientError> {
        let values = [LEADERS, FOLLOWERS].map(|name| (name.to_owned(), None));
        let resource = ConfigResource::new(ResourceKind::Topic, topic);
        self.apply_throttle_configs(&resource, &values).await
    }

    /// Sets the configs in `names` to `rate` on each broker, or removes them if it is `None`.
    async fn set_rates(
        &self,
        brokers: BTreeSet<i32>,
        names: &[&str],
        rate: Option<i64>,
    ) -> Result<(), ClientError> {
        let value = |name: &&str| ((*name).to_owned(), rate.map(|rate| rate.to_string()));
        let values: Vec<_> = names.iter().map(value).collect();

        for broker in brokers {
            let resource = ConfigResource::new(ResourceKind::Broker, broker.to_string());
            self.apply_throttle_configs(&resource, &values).await?;
        }
        Ok(())
    }

    /// Sets the configs of a resource, or removes the configs whose value is `None`.
    async fn apply_throttle_configs(
        &self,
        resource: &ConfigResource,
        values: &[(String, Option<String>)],
    ) -> Result<(), ClientError> {
        let validate_only = false;
        self.alter_configs(resource, values, validate_only).await
    }
}

/// Returns the source and destination brokers of each running or planned reassignment.
fn moves(
    in_progress: &BTreeMap<TopicPartition, Reassignment>,
    current: &BTreeMap<TopicPartition, Vec<i32>>,
    targets: &BTreeMap<TopicPartition, Vec<i32>>,
) -> Moves {
    let mut moves = Moves::new();
    for (partition, running) in in_progress {
        let destinations: BTreeSet<i32> = running.adding.iter().copied().collect();
        let sources = running
            .replicas
            .iter()
            .copied()
            .filter(|id| !destinations.contains(id))
            .collect();
        moves.insert(
            partition.clone(),
            Move {
                sources,
                destinations,
            },
        );
    }

    // A target replaces the destinations of a running reassignment, but keeps its sources.
    for (partition, target) in targets {
        let change = moves.entry(partition.clone()).or_insert_with(|| {
            let replicas = current.get(partition).into_iter().flatten();
            Move {
                sources: replicas.copied().collect(),
                destinations: BTreeSet::new(),
            }
        });
        change.destinations = target
            .iter()
            .copied()
            .filter(|id| !change.sources.contains(id))
            .collect();
    }

    moves
}

/// Formats replicas of a topic as `PARTITION:BROKER,...`.
fn replicas(moves: &Moves, topic: &str, brokers: impl Fn(&Move) -> &BTreeSet<i32>) -> String {
    let mut replicas = Vec::new();
    for (partition, change) in moves {
        if &*partition.topic != topic {
            continue;
        }
        for broker in brokers(change) {
            replicas.push(format!("{}:{broker}", partition.partition));
        }
    }
    replicas.join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sources_and_destinations_of_moves() {
        let partition = |index| TopicPartition::new("orders", index);
        let running = Reassignment {
            replicas: vec![1, 2, 3],
            adding: vec![3],
            removing: vec![1],
        };

        let moves = moves(
            &BTreeMap::from([(partition(0), running)]),
            &BTreeMap::from([(partition(1), vec![1, 2])]),
            &BTreeMap::from([(partition(1), vec![2, 4])]),
        );

        assert_eq!(
            replicas(&moves, "orders", |change| &change.sources),
            "0:1,0:2,1:1,1:2"
        );
        assert_eq!(
            replicas(&moves, "orders", |change| &change.destinations),
            "0:3,1:4"
        );
    }
}
