//! WriteShareGroupState, versions 0-1: a partition leader stores its share-partition state. Version 1 adds the number
//! of processed records.

use ottla_base::ErrorCode;
use ottla_coordinator::share_state::command::StateChange;
use ottla_wire::messages::share_group_state::write::{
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

fn result((partition, response): (i32, Result<(), ErrorCode>)) -> PartitionResult {
    let (error_code, error_message) = states::error(&response);
    PartitionResult {
        partition,
        error_code,
        error_message,
    }
}
