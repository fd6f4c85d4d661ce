//! InitializeShareGroupState, version 0: initializes the state of partitions that a group starts to
//! read, or resets their start offsets.

use ottla_coordinator::request::InitializeState;
use ottla_wire::messages::share_group_state::initialize::{self, Partition};

use super::states;

states::handler!(initialize, operation);

fn operation(request: Partition) -> (i32, InitializeState) {
    let operation = InitializeState {
        state_epoch: request.state_epoch,
        start_offset: request.start_offset,
    };
    (request.partition, operation)
}
