//! AlterPartition (56), versions 2-3: a leader changes the ISR of its partitions. Version 3 adds
//! the broker epochs, so that a broker that has restarted in the meantime is not added to the ISR
//! (KIP-903).

use kafka_protocol::messages::alter_partition_request::{
    PartitionData as RequestPartition, TopicData,
};
use kafka_protocol::messages::alter_partition_response::{
    PartitionData as ResponsePartition, TopicData as ResponseTopic,
};
use kafka_protocol::messages::{AlterPartitionRequest, AlterPartitionResponse, BrokerId};
use ottla_base::Uuid;
use ottla_metadata::controller::{AlterPartition, AlterPartitionResult, IsrMember};

use super::run_on_controller;
use crate::conversions::broker_ids;
use crate::{Ctx, MaybeReady};

/// First version with the broker epochs of the ISR members.
const EPOCHS_FROM: i16 = 3;

/// Broker epoch of an ISR member in older versions.
const NO_BROKER_EPOCH: i64 = -1;

pub fn handle(ctx: &Ctx, request: AlterPartitionRequest) -> MaybeReady<AlterPartitionResponse> {
    let has_epochs = ctx.api_version >= EPOCHS_FROM;
    let mut changes = Vec::new();
    for topic in &request.topics {
        for partition in &topic.partitions {
            changes.push(change(topic.topic_id, partition, has_epochs));
        }
    }

    let broker_id = request.broker_id.0;
    let broker_epoch = request.broker_epoch;
    let ctx = ctx.clone();
    MaybeReady::later(async move {
        let altered = run_on_controller(&ctx, move |controller, image, _| {
            controller.alter_partition(image, broker_id, broker_epoch, &changes)
        });

        match altered.await {
            Ok(results) => {
                AlterPartitionResponse::default().with_topics(topics(&request.topics, results))
            }
            Err(problem) => AlterPartitionResponse::default().with_error_code(problem.code.code()),
        }
    })
}

fn change(topic_id: Uuid, partition: &RequestPartition, has_epochs: bool) -> AlterPartition {
    let member = |id: BrokerId, broker_epoch| IsrMember {
        broker_id: id.0,
        broker_epoch,
    };
    let isr = if has_epochs {
        partition
            .new_isr_with_epochs
            .iter()
            .map(|state| member(state.broker_id, state.broker_epoch))
            .collect()
    } else {
        partition
            .new_isr
            .iter()
            .map(|id| member(*id, NO_BROKER_EPOCH))
            .collect()
    };

    AlterPartition {
        topic_id,
        partition_id: partition.partition_index,
        leader_epoch: partition.leader_epoch,
        isr,
        leader_recovery: partition.leader_recovery_state,
        partition_epoch: partition.partition_epoch,
    }
}

/// Groups the results, which are in the order of the request, by topic.
fn topics(requested: &[TopicData], results: Vec<AlterPartitionResult>) -> Vec<ResponseTopic> {
    let mut results = results.into_iter();
    let topics = requested.iter().map(|topic| {
        let partitions = topic
            .partitions
            .iter()
            .zip(results.by_ref())
            .map(|(partition, result)| partition_result(partition.partition_index, result));
        ResponseTopic::default()
            .with_topic_id(topic.topic_id)
            .with_partitions(partitions.collect())
    });
    topics.collect()
}

fn partition_result(index: i32, result: AlterPartitionResult) -> ResponsePartition {
    let response = ResponsePartition::default().with_partition_index(index);
    match result {
        Ok(partition) => response
            .with_leader_id(BrokerId(partition.leader))
            .with_leader_epoch(partition.leader_epoch)
            .with_isr(broker_ids(&partition.isr))
            .with_leader_recovery_state(partition.leader_recovery)
            .with_partition_epoch(partition.partition_epoch),
        Err(error) => response.with_error_code(error.code()),
    }
}
