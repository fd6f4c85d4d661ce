//! DeleteShareGroupState, version 0: deletes share-partition state when a group or its offsets for some topics are
//! deleted.

use ottla_base::ErrorCode;
use ottla_coordinator::request::DeleteState;
use ottla_wire::messages::share_group_state::delete::{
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

fn operation(request: Partition) -> (i32, DeleteState) {
    (request.partition, DeleteState)
}

fn result((partition, response): (i32, Result<(), ErrorCode>)) -> PartitionResult {
    let (error_code, error_message) = states::error(&response);
    PartitionResult {
        partition,
        error_code,
        error_message,
    }
}
