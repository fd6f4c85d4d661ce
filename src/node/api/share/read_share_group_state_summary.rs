//! ReadShareGroupStateSummary, versions 0-1: the start offsets of a group. Version 1 adds the
//! number of records after them that are already processed.

use ottla_base::ErrorCode;
use ottla_coordinator::request::SummarizeState;
use ottla_coordinator::share_state::command::StateSummary;
use ottla_wire::messages::share_group_state::summary::{self, Partition, PartitionResult};

use super::states;

states::handler!(summary, operation, result);

fn operation(request: Partition) -> (i32, SummarizeState) {
    (request.partition, SummarizeState)
}

fn result((partition, response): (i32, Result<StateSummary, ErrorCode>)) -> PartitionResult {
    let (error_code, error_message) = states::error(&response);
    let result = PartitionResult {
        partition,
        error_code,
        error_message,
        ..PartitionResult::default()
    };

    match response {
        Ok(summary) => PartitionResult {
            state_epoch: summary.state_epoch,
            leader_epoch: summary.leader_epoch,
            start_offset: summary.start_offset,
            delivery_complete_count: summary.delivery_complete_count,
            ..result
        },
        Err(_) => result,
    }
}
