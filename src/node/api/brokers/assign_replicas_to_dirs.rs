//! AssignReplicasToDirs (73), version 0: a broker reports which of its log directories contains
//! each replica (KIP-858).

use kafka_protocol::messages::assign_replicas_to_dirs_request::{DirectoryData, TopicData};
use kafka_protocol::messages::assign_replicas_to_dirs_response as response;
use kafka_protocol::messages::{AssignReplicasToDirsRequest, AssignReplicasToDirsResponse};
use ottla_base::{ErrorCode, TopicIdPartition, Uuid};

use super::run_on_controller;
use crate::{Ctx, MaybeReady};

pub fn handle(
    ctx: &Ctx,
    request: AssignReplicasToDirsRequest,
) -> MaybeReady<AssignReplicasToDirsResponse> {
    let replicas = replicas(&request.directories);
    let broker_id = request.broker_id.0;
    let broker_epoch = request.broker_epoch;

    let ctx = ctx.clone();
    MaybeReady::later(async move {
        let assigned = run_on_controller(&ctx, move |controller, image, _| {
            controller.assign_replicas_to_dirs(image, broker_id, broker_epoch, &replicas)
        });

        match assigned.await {
            Ok(errors) => AssignReplicasToDirsResponse::default()
                .with_directories(directories(&request.directories, errors)),
            Err(problem) => {
                AssignReplicasToDirsResponse::default().with_error_code(problem.code.code())
            }
        }
    })
}

/// Returns each replica in the request with the id of its log directory.
fn replicas(directories: &[DirectoryData]) -> Vec<(TopicIdPartition, Uuid)> {
    let mut replicas = Vec::new();
    for directory in directories {
        for topic in &directory.topics {
            for partition in &topic.partitions {
                let id = TopicIdPartition {
                    topic_id: topic.topic_id,
                    partition: partition.partition_index,
                };
                replicas.push((id, directory.id));
            }
        }
    }
    replicas
}

/// Groups the errors, which are in the order of the request, by directory and topic.
fn directories(
    requested: &[DirectoryData],
    errors: Vec<ErrorCode>,
) -> Vec<response::DirectoryData> {
    let mut errors = errors.into_iter();
    let mut directories = Vec::with_capacity(requested.len());
    for directory in requested {
        let topics = directory
            .topics
            .iter()
            .map(|topic| topic_result(topic, &mut errors))
            .collect();
        let result = response::DirectoryData::default()
            .with_id(directory.id)
            .with_topics(topics);
        directories.push(result);
    }
    directories
}

/// Takes one of `errors` for each partition of the topic.
fn topic_result(topic: &TopicData, errors: impl Iterator<Item = ErrorCode>) -> response::TopicData {
    let partitions = topic
        .partitions
        .iter()
        .zip(errors)
        .map(|(partition, error)| {
            response::PartitionData::default()
                .with_partition_index(partition.partition_index)
                .with_error_code(error.code())
        });

    response::TopicData::default()
        .with_topic_id(topic.topic_id)
        .with_partitions(partitions.collect())
}
