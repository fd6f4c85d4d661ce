//! ReadShareGroupState, version 0: a new partition leader reads the state that the previous leader has stored.

use ottla_base::ErrorCode;
use ottla_coordinator::request::ReadState;
use ottla_coordinator::share_state::command::StateRead;
use ottla_wire::messages::share_group_state::read::{
    Partition, PartitionResult, Request, Response, TopicResult,
};

use super::states;
use crate::{Ctx, MaybeReady};

pub fn handle(ctx: &Ctx, request: Request) -> MaybeReady<Response> {
    let topics = request.topics.into_iter().map(|topic| {
        let partitions = topic.partitions.into_iter().map(operation);
        (topic.topic_id, partitions.collect())
    });
    let topic = |topic_id, partitions: Vec<_>| TopicResult {
        topic_id,
        partitions: partitions.into_iter().map(result).collect(),
    };
    states::respond(ctx, request.group_id, topics.collect(), topic, |results| {
        Response { results }
    })
}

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
