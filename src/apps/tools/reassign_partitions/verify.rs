//! `kafka-reassign-partitions --verify`: prints the progress of a plan, and removes its throttles
//! when it is complete.
//!
//! A *plan* is the JSON file with the target replicas of partitions. It can reassign partitions to
//! other brokers, and *move* replicas between the log directories of a broker.

use std::collections::{BTreeMap, BTreeSet};

use ottla_base::{ErrorCode, TopicPartition};
use ottla_client::partitions::log_dirs::ReplicaDirs;
use ottla_client::partitions::reassignment_plan::Replica;
use ottla_client::{Client, Reassignment, join, topic_names};

use super::{Options, Stop, read_plan};

/// Prints the progress of the plan, and removes the throttles once nothing is moving any more.
pub async fn run(client: &Client, options: &Options) -> Result<(), Stop> {
    let plan = read_plan(options)?;
    let targets = plan.replicas();

    println!("Status of partition reassignment:");
    let in_progress = client.reassignments().await?;
    print_partitions(client, &targets, &in_progress).await?;

    let moves = describe_moves(client, plan.log_dirs()).await?;
    println!("{}", join(moves.iter().map(Move::status), "\n"));

    // All reassignments share the throttles of a broker, so even one outside the plan keeps them.
    let is_complete = in_progress.is_empty() && !moves.iter().any(Move::is_unfinished);
    if is_complete && !options.has("preserve-throttles") {
        clear_throttles(client, &targets).await?;
    }
    Ok(())
}

/// Prints the state of each partition in `targets`.
async fn print_partitions(
    client: &Client,
    targets: &BTreeMap<TopicPartition, Vec<i32>>,
    in_progress: &BTreeMap<TopicPartition, Reassignment>,
) -> Result<(), Stop> {
    let names = topic_names(targets.keys());
    let topics = client.retry(|| client.topics(&names)).await?;
    let topics: BTreeMap<_, _> = topics.into_iter().collect();

    for (partition, target) in targets {
        // A topic or partition that does not exist is reported with an empty replica set.
        let current = match topics.get(&*partition.topic) {
            Some(Ok(topic)) => topic
                .partition(partition.partition)
                .map(|described| described.replicas.as_slice()),
            Some(Err(error)) if error.code != ErrorCode::UnknownTopicOrPartition => {
                return Err(error.clone().into());
            }
            _ => None,
        };
        let current = current.unwrap_or_default();

        if in_progress.contains_key(partition) {
            println!("Reassignment of partition {partition} is still in progress.");
        } else if current == target {
            println!("Reassignment of partition {partition} is completed.");
        } else {
            println!(
                "There is no active reassignment of partition {partition}, but replica set is {} \
                 rather than {}.",
                join(current, ","),
                join(target, ",")
            );
        }
    }
    Ok(())
}

/// A move between log directories in the plan, and where its replica is now.
struct Move {
    replica: Replica,
    target: String,
    dirs: ReplicaDirs,
}

async fn describe_moves(
    client: &Client,
    targets: BTreeMap<Replica, String>,
) -> Result<Vec<Move>, Stop> {
    let brokers = targets.keys().map(|replica| replica.broker).collect();
    let mut dirs_by_replica = client.replica_dirs(&brokers).await?;

    let mut moves = Vec::new();
    for (replica, target) in targets {
        let dirs = dirs_by_replica.remove(&replica).unwrap_or_default();
        moves.push(Move {
            replica,
            target,
            dirs,
        });
    }
    Ok(moves)
}

impl Move {
    /// `future` is the destination of a move in progress. A replica that is in no live directory
    /// also counts as moving, so the throttles stay in place.
    fn is_unfinished(&self) -> bool {
        self.dirs.current.is_none() || self.dirs.future.is_some()
    }

    fn status(&self) -> String {
        let Replica { broker, partition } = &self.replica;
        let name = replica_name(&self.replica);
        let target = &self.target;

        match (&self.dirs.current, &self.dirs.future) {
            (None, _) => format!(
                "Partition {partition} is not found in any live log dir on broker {broker}. There \
                 is likely an offline log directory on the broker."
            ),
            (Some(_), Some(future)) if future == target => {
                format!("Reassignment of replica {name} is still in progress.")
            }
            (Some(_), Some(future)) => format!(
                "Partition {partition} on broker {broker} is being moved to log dir {future} \
                 instead of {target}."
            ),
            (Some(current), None) if current == target => {
                format!("Reassignment of replica {name} completed successfully.")
            }
            (Some(current), None) => format!(
                "Partition {partition} on broker {broker} is not being moved from log dir \
                 {current} to {target}."
            ),
        }
    }
}

/// Formats a replica as `TOPIC-PARTITION-BROKER`.
pub fn replica_name(replica: &Replica) -> String {
    format!("{}-{}", replica.partition, replica.broker)
}

/// Removes the topic and broker throttles.
///
/// `--execute` also throttles the brokers that a partition leaves. The plan lists only the target
/// replicas, so those brokers are unknown here, and the throttles of all brokers are cleared.
pub async fn clear_throttles(
    client: &Client,
    targets: &BTreeMap<TopicPartition, Vec<i32>>,
) -> Result<(), Stop> {
    let mut brokers: BTreeSet<i32> = client.cluster().nodes.keys().copied().collect();
    brokers.extend(targets.values().flatten());
    println!(
        "Clearing broker-level throttles on broker{} {}",
        plural(brokers.len()),
        join(&brokers, ",")
    );
    client.clear_broker_throttles(brokers).await?;

    let names = topic_names(targets.keys());
    println!(
        "Clearing topic-level throttles on topic{} {}",
        plural(names.len()),
        names.join(",")
    );
    for topic in names {
        client.clear_topic_throttles(topic).await?;
    }
    Ok(())
}

/// Returns the ending of an English noun for `count` items.
pub fn plural(count: usize) -> &'static str {
    if count == 1 { "" } else { "s" }
}
