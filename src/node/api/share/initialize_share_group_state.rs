//! InitializeShareGroupState, version 0: initializes the state of partitions that a group starts to read, or resets
//! their start offsets.

use ottla_base::ErrorCode;
use ottla_coordinator::request::InitializeState;
use ottla_wire::messages::share_group_state::initialize::{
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

fn operation(request: Partition) -> (i32, InitializeState) {
    let operation = InitializeState {
        state_epoch: request.state_epoch,
        start_offset: request.start_offset,
    };
    (request.partition, operation)
}

fn result((partition, response): (i32, Result<(), ErrorCode>)) -> PartitionResult {
    let (error_code, error_message) = states::error(&response);
    PartitionResult {
        partition,
        error_code,
        error_message,
    }
}
