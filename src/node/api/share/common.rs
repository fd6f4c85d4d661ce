//! Operations of the group coordinator on the share-partition state of a group. The group
//! coordinator first writes the pending operation to its log, then the share coordinators apply it,
//! and then the group coordinator writes the completion. If a step fails, the operation is retried
//! later.
//!
//! The *share-partition state* is the progress of a group in one partition: its start offset, and
//! the delivery state of the records after it. A share coordinator stores it, possibly on another
//! broker.

use std::collections::BTreeMap;

use ottla_base::{ErrorCode, TopicIdPartition};
use ottla_coordinator::command::{NewStates, Partitions, ShareStates, ShareStatesStep};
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
pub fn report_step(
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

/// Initializes the state of partitions that a group starts to read, and reports the outcome to the
/// group coordinator.
///
/// If one partition fails, the next heartbeat initializes all of them again, as in Kafka. Retried
/// alone, it would count as a new partition of its topic, and ignore `share.auto.offset.reset`.
pub async fn initialize_states(node: &Node, group_id: &str, states: NewStates) {
    let operations = initializations(states);
    let partitions = group_by_topic(operations.iter().map(|(partition, _)| partition));
    let (_, errors) = submit_operations(node, group_id, operations).await;

    let step = if errors.is_empty() {
        ShareStatesStep::Initialized(partitions)
    } else {
        ShareStatesStep::NotInitialized(partitions)
    };
    report_or_log(node, group_id, step).await;
}

/// Applies the start offsets of AlterShareGroupOffsets, and reports the outcome to the group
/// coordinator. The partitions succeed or fail independently.
pub async fn alter_states(node: &Node, group_id: &str, states: NewStates) -> PartitionErrors {
    let (initialized, errors) = submit_operations(node, group_id, initializations(states)).await;

    if !initialized.is_empty() {
        report_or_log(node, group_id, ShareStatesStep::Initialized(initialized)).await;
    }
    if !errors.is_empty() {
        let failed = group_by_topic(errors.keys());
        report_or_log(node, group_id, ShareStatesStep::NotInitialized(failed)).await;
    }

    errors
}

fn initializations(states: NewStates) -> Vec<(TopicIdPartition, InitializeState)> {
    let mut operations = Vec::new();
    for (topic_id, start_offsets) in states.start_offsets {
        for (partition, start_offset) in start_offsets {
            let id = TopicIdPartition {
                topic_id,
                partition,
            };
            let operation = InitializeState {
                state_epoch: states.state_epoch,
                start_offset,
            };
            operations.push((id, operation));
        }
    }
    operations
}

/// Reports the outcome of an initialization. A failure is only logged, because the initialization
/// then stays pending and is retried.
async fn report_or_log(node: &Node, group_id: &str, step: ShareStatesStep) {
    if let Err(error) = report_step(node, group_id, step).await {
        tracing::info!(
            group_id,
            %error,
            "failed to update share group after partition state change; retrying later"
        );
    }
}

/// Deletes the state of partitions.
pub async fn delete_states(node: &Node, group_id: &str, partitions: Partitions) -> PartitionErrors {
    let mut operations = Vec::new();
    for (topic_id, indexes) in partitions {
        for partition in indexes {
            let id = TopicIdPartition {
                topic_id,
                partition,
            };
            operations.push((id, DeleteState));
        }
    }

    let (_deleted, errors) = submit_operations(node, group_id, operations).await;
    errors
}

/// Deletes the share-partition state of a group before the group itself is deleted. Does nothing
/// for other group types.
pub async fn delete_group_states(node: &Node, group_id: &str) -> Result<(), ErrorCode> {
    let begin = BeginShareGroupDeletion(group_id.to_owned());
    let partitions = node.groups.submit(group_id, begin).await?;

    let errors = delete_states(node, group_id, partitions).await;
    match errors.into_values().next() {
        Some(error) => Err(error),
        None => Ok(()),
    }
}

/// Sends the operations to the share coordinators. Returns the partitions that succeeded, and the
/// errors of the others.
async fn submit_operations<R: Request<StateOperation, Response>>(
    node: &Node,
    group_id: &str,
    operations: Vec<(TopicIdPartition, R)>,
) -> (Partitions, PartitionErrors) {
    let results = node.share_persister.submit_all(group_id, operations).await;

    let mut succeeded = Vec::new();
    let mut errors = PartitionErrors::new();
    for (partition, result) in results {
        match result {
            Ok(_) => succeeded.push(partition),
            Err(error) => {
                errors.insert(partition, error);
            }
        }
    }

    if let Some((partition, error)) = errors.first_key_value() {
        tracing::warn!(group_id, ?partition, %error, "failed to change share partition state");
    }
    (group_by_topic(succeeded.iter()), errors)
}

fn group_by_topic<'a>(partitions: impl Iterator<Item = &'a TopicIdPartition>) -> Partitions {
    let mut topics = Partitions::new();
    for id in partitions {
        topics.entry(id.topic_id).or_default().insert(id.partition);
    }
    topics
}
