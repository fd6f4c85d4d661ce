//! ReadShareGroupState, version 0: a new partition leader reads the state that the previous leader
//! has stored.

use ottla_base::ErrorCode;
use ottla_coordinator::request::ReadState;
use ottla_coordinator::share_state::command::StateRead;
use ottla_wire::messages::share_group_state::read::{self, Partition, PartitionResult};

use super::states;

states::handler!(read, operation, result);

fn operation(request: Partition) -> (i32, ReadState) {
    let operation = ReadState {
        leader_epoch: request.leader_epoch,
    };
    (request.partition, operation)
}

fn result((partition, response): (i32, Result<StateRead, ErrorCode>)) -> PartitionResult {
    let (error_code, error_message) = states::error(&response);
    let state = response.unwrap_or_default();
    PartitionResult {
        partition,
        error_code,
        error_message,
        state_epoch: state.state_epoch,
        start_offset: state.start_offset,
        state_batches: state.batches,
    }
}
