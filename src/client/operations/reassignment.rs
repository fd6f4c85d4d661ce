//! Starts, lists and cancels moves of partitions to given brokers.

use std::collections::BTreeMap;

use ottla_base::TopicPartition;
use ottla_client::partitions::reassignment_plan::Plan;
use ottla_client::{Client, ClientError, Cluster, PartitionResults, Reassignment, topic_names};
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
    let moves = plan.moves.iter().filter(|one| one.from != one.to);
    let targets = moves.map(|one| {
        (
            TopicPartition::new(one.topic.as_str(), one.partition),
            one.to.clone(),
        )
    });
    Plan::new(&targets.collect(), &BTreeMap::new())
}

/// Difference between a plan and the current replicas.
#[derive(Debug)]
pub struct Change {
    pub moves: Vec<Move>,
    pub targets: BTreeMap<TopicPartition, Vec<i32>>,
}

impl Change {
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
        Ok(Self { moves, targets })
    }

    /// Starts the moves. Some moves may have started even if this returns an error.
    pub async fn start(&self, client: &Client) -> Result<(), OperationError> {
        let targets = self.targets.clone().into_iter();
        let requested = targets
            .map(|(partition, replicas)| (partition, Some(replicas)))
            .collect();
        finish(client.reassign(&requested, true).await?)
    }

    /// Returns the number of moves that are still in progress.
    pub async fn remaining(&self, client: &Client) -> Result<usize, ClientError> {
        let in_progress = client.reassignments().await?;
        Ok(in_progress
            .keys()
            .filter(|partition| self.targets.contains_key(partition))
            .count())
    }
}

/// Compares the plan with the current replicas. Fails if a partition or a broker does not exist.
fn moves(
    cluster: &Cluster,
    current: &BTreeMap<TopicPartition, Vec<i32>>,
    targets: &BTreeMap<TopicPartition, Vec<i32>>,
) -> Result<Vec<Move>, OperationError> {
    let (mut moves, mut failures) = (Vec::new(), Vec::new());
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
    let all = client.reassignments().await?.into_iter().map(moving);
    Ok(all
        .filter(|moving| topics.is_empty() || topics.contains(&moving.topic))
        .collect())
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

/// Cancels moves. Their throttles belong to the tool that has started them, and stay.
pub async fn cancel(client: &Client, moves: &[Moving]) -> Result<(), OperationError> {
    let mut cancelled = BTreeMap::new();
    for moving in moves {
        cancelled.insert(
            TopicPartition::new(moving.topic.as_str(), moving.partition),
            None,
        );
    }
    finish(client.reassign(&cancelled, true).await?)
}

/// Fails if a partition has an error.
fn finish(results: PartitionResults<()>) -> Result<(), OperationError> {
    let failures = results.into_iter().filter_map(|(partition, result)| {
        let error = result.err()?;
        Some(format!("{partition}: {error}"))
    });
    fail_if_any(&failures.collect::<Vec<_>>())
}

fn fail_if_any(failures: &[String]) -> Result<(), OperationError> {
    match failures {
        [] => Ok(()),
        _ => Err(OperationError::Failed(failures.join("\n"))),
    }
}
