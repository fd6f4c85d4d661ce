//! Starts, lists and cancels moves of partitions to given brokers.

use std::collections::{BTreeMap, BTreeSet};

use ottla_base::TopicPartition;
use ottla_client::partitions::reassignment_plan::Plan;
use ottla_client::{Client, ClientError, Cluster, Reassignment, topic_names};
use serde::Serialize;

use crate::OperationError;

/// Replicas of a partition before and after a move.
#[derive(Debug, Serialize)]
pub struct Move {
    pub topic: String,
    pub partition: i32,
    pub from: Vec<i32>,
    pub to: Vec<i32>,
}

#[derive(Debug, Serialize)]
#[cfg_attr(feature = "json-schema", derive(schemars::JsonSchema))]
pub struct Moving {
    pub topic: String,
    pub partition: i32,
    pub replicas: Vec<i32>,
    pub adding: Vec<i32>,
    pub removing: Vec<i32>,
}

/// Returns the partitions whose replicas a plan of the balancer changes. The brokers choose the log
/// directories.
pub fn assignments(plan: &ottla_balancer::Plan) -> Plan {
    let targets = plan
        .moves
        .iter()
        .filter(|planned| planned.from != planned.to)
        .map(|planned| {
            let partition = TopicPartition::new(planned.topic.as_str(), planned.partition);
            (partition, planned.to.clone())
        })
        .collect();
    Plan::new(&targets, &BTreeMap::new())
}

/// Difference between a plan and the current replicas.
#[derive(Debug)]
pub struct Change {
    pub moves: Vec<Move>,
    /// The new replicas of the partitions in `moves`.
    pub targets: BTreeMap<TopicPartition, Vec<i32>>,
    /// The partitions that reach their target when the move in progress is cancelled.
    pub cancellations: BTreeSet<TopicPartition>,
}

impl Change {
    /// Compares a plan with the cluster, and omits the partitions that already have their planned
    /// replicas.
    pub async fn new(client: &Client, plan: &Plan) -> Result<Self, OperationError> {
        let mut targets = plan.replicas();
        let names = topic_names(targets.keys());

        let mut current = BTreeMap::new();
        for (_, topic) in client.retry(|| client.topics(&names)).await? {
            let topic = topic?;
            let partitions = topic.named_partitions();
            current.extend(partitions.map(|(name, partition)| (name, partition.replicas.clone())));
        }

        targets.retain(|partition, replicas| current.get(partition) != Some(replicas));
        let cluster = client.current_cluster().await;
        let moves = moves(&cluster, &current, &targets)?;
        Ok(Self {
            moves,
            targets,
            cancellations: BTreeSet::new(),
        })
    }

    /// Starts the moves. Some moves may have started even if this returns an error.
    pub async fn start(&self, client: &Client) -> Result<(), OperationError> {
        let mut requested = BTreeMap::new();
        for (partition, replicas) in &self.targets {
            let is_cancelled = self.cancellations.contains(partition);
            requested.insert(partition.clone(), (!is_cancelled).then(|| replicas.clone()));
        }
        reassign(client, &requested).await
    }

    /// Returns the number of moves that are still in progress.
    pub async fn remaining(&self, client: &Client) -> Result<usize, ClientError> {
        let in_progress = client.reassignments().await?;
        let remaining = in_progress
            .keys()
            .filter(|partition| self.targets.contains_key(partition));
        Ok(remaining.count())
    }
}

/// Compares the plan with the current replicas. Fails if a partition or a broker does not exist.
fn moves(
    cluster: &Cluster,
    current: &BTreeMap<TopicPartition, Vec<i32>>,
    targets: &BTreeMap<TopicPartition, Vec<i32>>,
) -> Result<Vec<Move>, OperationError> {
    let mut moves = Vec::new();
    let mut failures = Vec::new();
    for (partition, to) in targets {
        let Some(from) = current.get(partition) else {
            failures.push(format!("partition {partition} does not exist"));
            continue;
        };

        // Only brokers that receive a new replica must be running.
        let is_missing = |id: &&i32| !from.contains(id) && !cluster.nodes.contains_key(id);
        if let Some(id) = to.iter().find(is_missing) {
            failures.push(format!("{partition}: broker {id} is not running"));
        }

        moves.push(Move {
            topic: partition.topic.to_string(),
            partition: partition.partition,
            from: from.clone(),
            to: to.clone(),
        });
    }

    fail_if_any(&failures)?;
    Ok(moves)
}

/// Returns the moves in progress. An empty list selects all topics.
pub async fn in_progress(client: &Client, topics: &[String]) -> Result<Vec<Moving>, ClientError> {
    let reassignments = client.reassignments().await?;
    let selected = reassignments
        .into_iter()
        .map(moving)
        .filter(|moving| topics.is_empty() || topics.contains(&moving.topic));
    Ok(selected.collect())
}

fn moving((partition, change): (TopicPartition, Reassignment)) -> Moving {
    Moving {
        topic: partition.topic.to_string(),
        partition: partition.partition,
        replicas: change.replicas,
        adding: change.adding,
        removing: change.removing,
    }
}

/// Cancels moves. Their throttles remain, because they belong to the tool that started the moves.
pub async fn cancel(client: &Client, moves: &[Moving]) -> Result<(), OperationError> {
    let mut cancellations = BTreeMap::new();
    for moving in moves {
        let partition = TopicPartition::new(moving.topic.as_str(), moving.partition);
        cancellations.insert(partition, None);
    }
    reassign(client, &cancellations).await
}

/// Sends the target replicas, where `None` cancels a move. Fails if a partition has an error.
async fn reassign(
    client: &Client,
    targets: &BTreeMap<TopicPartition, Option<Vec<i32>>>,
) -> Result<(), OperationError> {
    let allow_replication_factor_change = true;
    let results = client
        .reassign(targets, allow_replication_factor_change)
        .await?;

    let mut failures = Vec::new();
    for (partition, result) in results {
        if let Err(error) = result {
            failures.push(format!("{partition}: {error}"));
        }
    }
    fail_if_any(&failures)
}

fn fail_if_any(failures: &[String]) -> Result<(), OperationError> {
    match failures {
        [] => Ok(()),
        _ => Err(OperationError::Failed(failures.join("\n"))),
    }
}
