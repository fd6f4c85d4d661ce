//! WriteShareGroupState, versions 0-1: a partition leader stores its share-partition state. Version
//! 1 adds the number of processed records.
//!
//! The state is the progress of a share group in the partition: the start offset, and the delivery
//! state of the records after it.

use ottla_coordinator::share_state::command::StateChange;
use ottla_wire::messages::share_group_state::write::{self, Partition};

use super::states;

states::handler!(write, operation);

fn operation(request: Partition) -> (i32, StateChange) {
    let change = StateChange {
        state_epoch: request.state_epoch,
        leader_epoch: request.leader_epoch,
        start_offset: request.start_offset,
        delivery_complete_count: request.delivery_complete_count,
        batches: request.state_batches,
    };
    (request.partition, change)
}
