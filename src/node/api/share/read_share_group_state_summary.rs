//! ReadShareGroupStateSummary, versions 0-1: the start offsets of a group. Version 1 adds the number of records after
//! them that are already processed.

use ottla_base::ErrorCode;
use ottla_coordinator::request::SummarizeState;
use ottla_coordinator::share_state::command::StateSummary;
use ottla_wire::messages::share_group_state::summary::{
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
