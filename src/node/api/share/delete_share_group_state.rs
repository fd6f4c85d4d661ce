//! DeleteShareGroupState, version 0: deletes share-partition state when a group or its offsets for
//! some topics are deleted.

use ottla_coordinator::request::DeleteState;
use ottla_wire::messages::share_group_state::delete::{self, Partition};

use super::states;

states::handler!(delete, operation);

fn operation(request: Partition) -> (i32, DeleteState) {
    (request.partition, DeleteState)
}
