//! Requests to share coordinators on other nodes, and the conversion of their responses.

use std::time::Duration;

use ottla_coordinator::share_state::command::{Response, StateOperation, StateRead, StateSummary};
use ottla_peers::share_group_state::{self, StateCall, delete, initialize, read, summary, write};
use ottla_peers::{Peer, PeerError};

use super::request_batcher::{BatchedPartitions, Responses};

/// Sends one request with operations of the same kind.
pub async fn send_operations(
    peer: &Peer,
    group_id: String,
    operations: BatchedPartitions,
    limit: Duration,
) -> Result<Responses, PeerError> {
    let Some((_, first)) = operations.first() else {
        return Ok(Responses::new());
    };

    match first {
        StateOperation::Initialize { .. } => {
            call::<initialize::Request>(peer, group_id, operations, limit).await
        }
        StateOperation::Read { .. } => {
            call::<read::Request>(peer, group_id, operations, limit).await
        }
        StateOperation::Write(_) => call::<write::Request>(peer, group_id, operations, limit).await,
        StateOperation::Delete => call::<delete::Request>(peer, group_id, operations, limit).await,
        StateOperation::Summarize => {
            call::<summary::Request>(peer, group_id, operations, limit).await
        }
    }
}

/// Converts the operations to a request of type `C`, sends it, and converts the response.
async fn call<C: OperationCall>(
    peer: &Peer,
    group_id: String,
    operations: BatchedPartitions,
    limit: Duration,
) -> Result<Responses, PeerError> {
    let partitions = operations.into_iter().filter_map(|(id, operation)| {
        Some((id.topic_id, C::request_partition(id.partition, operation)?))
    });

    let results =
        share_group_state::send_request::<C>(peer, group_id, partitions.collect(), limit).await?;

    let responses = results.into_iter().map(|(id, result)| match result {
        Ok(result) => (id, C::response(result)),
        Err(error) => (id, Response::Failed(error)),
    });
    Ok(responses.collect())
}

/// Request type of one kind of share state operation.
trait OperationCall: StateCall {
    /// Returns `None` for an operation of another kind.
    fn request_partition(
        partition: i32,
        operation: StateOperation,
    ) -> Option<Self::RequestPartition>;

    /// Converts the result of a partition without an error.
    fn response(result: Self::ResponsePartition) -> Response;
}

impl OperationCall for initialize::Request {
    fn request_partition(
        partition: i32,
        operation: StateOperation,
    ) -> Option<initialize::Partition> {
        let StateOperation::Initialize {
            state_epoch,
            start_offset,
        } = operation
        else {
            return None;
        };

        Some(initialize::Partition {
            partition,
            state_epoch,
            start_offset,
        })
    }

    fn response(_: initialize::PartitionResult) -> Response {
        Response::Done
    }
}

impl OperationCall for read::Request {
    fn request_partition(partition: i32, operation: StateOperation) -> Option<read::Partition> {
        let StateOperation::Read { leader_epoch } = operation else {
            return None;
        };
        Some(read::Partition {
            partition,
            leader_epoch,
        })
    }

    fn response(result: read::PartitionResult) -> Response {
        Response::State(StateRead {
            state_epoch: result.state_epoch,
            start_offset: result.start_offset,
            batches: result.state_batches,
        })
    }
}

impl OperationCall for write::Request {
    fn request_partition(partition: i32, operation: StateOperation) -> Option<write::Partition> {
        let StateOperation::Write(change) = operation else {
            return None;
        };
        Some(write::Partition {
            partition,
            state_epoch: change.state_epoch,
            leader_epoch: change.leader_epoch,
            start_offset: change.start_offset,
            delivery_complete_count: change.delivery_complete_count,
            state_batches: change.batches,
        })
    }

    fn response(_: write::PartitionResult) -> Response {
        Response::Done
    }
}

impl OperationCall for delete::Request {
    fn request_partition(partition: i32, operation: StateOperation) -> Option<delete::Partition> {
        matches!(operation, StateOperation::Delete).then_some(delete::Partition { partition })
    }

    fn response(_: delete::PartitionResult) -> Response {
        Response::Done
    }
}

impl OperationCall for summary::Request {
    fn request_partition(partition: i32, operation: StateOperation) -> Option<summary::Partition> {
        // The requester is not the partition leader, so the leader epoch does not matter.
        matches!(operation, StateOperation::Summarize).then_some(summary::Partition {
            partition,
            leader_epoch: 0,
        })
    }

    fn response(result: summary::PartitionResult) -> Response {
        Response::Summary(StateSummary {
            state_epoch: result.state_epoch,
            leader_epoch: result.leader_epoch,
            start_offset: result.start_offset,
            delivery_complete_count: result.delivery_complete_count,
        })
    }
}
