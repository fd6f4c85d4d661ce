//! Operations of the group coordinator on the share-partition state of a group. The group
//! coordinator first writes the pending operation to its log, then the share coordinators apply it,
//! and then the group coordinator writes the completion. If a step fails, the operation is retried
//! later.

use std::collections::BTreeMap;

use ottla_base::{ErrorCode, TopicIdPartition};
use ottla_coordinator::command::Partitions;
use ottla_coordinator::command::{NewStates, ShareStates, ShareStatesStep};
use ottla_coordinator::request::{BeginShareGroupDeletion, DeleteState, InitializeState, Request};
use ottla_coordinator::share_state::command::{Response, StateOperation};
use ottla_metadata::features::SHARE_VERSION;

use crate::{Ctx, Node};

/// Errors of the failed partitions.
pub type PartitionErrors = BTreeMap<TopicIdPartition, ErrorCode>;

pub fn is_share_protocol_enabled(ctx: &Ctx) -> bool {
    ctx.image().features.level(SHARE_VERSION) >= 1
}

/// Reports the outcome of a share-partition state operation to the group coordinator.
pub fn step(
    node: &Node,
    group_id: &str,
    step: ShareStatesStep,
) -> impl Future<Output = Result<(), ErrorCode>> + Send + use<> {
    let step = ShareStates {
        group_id: group_id.to_owned(),
        step,
    };
    node.groups.submit(group_id, step)
}

/// Initializes the state of partitions that a group starts to read.
pub async fn initialize_states(node: &Node, group_id: &str, states: NewStates) -> PartitionErrors {
    let state_epoch = states.state_epoch;
    let topics = states.start_offsets.into_iter();
    let operations = topics.flat_map(|(topic_id, partitions)| {
        partitions
            .into_iter()
            .map(move |(partition, start_offset)| {
                let operation = InitializeState {
                    state_epoch,
                    start_offset,
                };
                (
                    TopicIdPartition {
                        topic_id,
                        partition,
                    },
                    operation,
                )
            })
    });
    let (done, failed) = submit_operations(node, group_id, operations.collect()).await;
    let given_up = group_by_topic(failed.keys());
    for (partitions, ended) in [
        (
            done,
            ShareStatesStep::Initialized as fn(Partitions) -> ShareStatesStep,
        ),
        (given_up, ShareStatesStep::NotInitialized),
    ] {
        if partitions.is_empty() {
            continue;
        }
        if let Err(error) = step(node, group_id, ended(partitions)).await {
            tracing::info!(group_id, %error, "failed to update share group after partition state change; retrying later");
        }
    }
    failed
}

/// Deletes the state of partitions.
pub async fn delete_states(node: &Node, group_id: &str, partitions: Partitions) -> PartitionErrors {
    let partitions = partitions.into_iter().flat_map(|(topic_id, partitions)| {
        let of_topic = partitions.into_iter();
        of_topic.map(move |partition| {
            (
                TopicIdPartition {
                    topic_id,
                    partition,
                },
                DeleteState,
            )
        })
    });
    submit_operations(node, group_id, partitions.collect())
        .await
        .1
}

/// Deletes the share-partition state of a group before the group itself is deleted. Does nothing
/// for other group types.
pub async fn delete_group_states(node: &Node, group_id: &str) -> Result<(), ErrorCode> {
    let partitions = node
        .groups
        .submit(group_id, BeginShareGroupDeletion(group_id.to_owned()))
        .await?;
    let failed = delete_states(node, group_id, partitions).await;
    failed.into_values().next().map_or(Ok(()), Err)
}

async fn submit_operations<R: Request<StateOperation, Response>>(
    node: &Node,
    group_id: &str,
    operations: Vec<(TopicIdPartition, R)>,
) -> (Partitions, PartitionErrors) {
    let results = node.share_persister.submit_all(group_id, operations).await;
    let (done, failed): (Vec<_>, Vec<_>) =
        results.into_iter().partition(|(_, result)| result.is_ok());
    let failed: PartitionErrors = failed
        .into_iter()
        .filter_map(|(partition, result)| Some((partition, result.err()?)))
        .collect();
    if let Some((partition, error)) = failed.iter().next() {
        tracing::warn!(group_id, ?partition, %error, "failed to change share partition state");
    }
    (
        group_by_topic(done.iter().map(|(partition, _)| partition)),
        failed,
    )
}

fn group_by_topic<'a>(partitions: impl Iterator<Item = &'a TopicIdPartition>) -> Partitions {
    let mut topics = Partitions::new();
    for partition in partitions {
        let of_topic = topics.entry(partition.topic_id).or_default();
        of_topic.insert(partition.partition);
    }
    topics
}
