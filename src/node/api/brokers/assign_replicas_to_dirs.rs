//! AssignReplicasToDirs (73), version 0: a broker reports which of its log directories contains
//! each replica (KIP-858).

use kafka_protocol::messages::assign_replicas_to_dirs_request::DirectoryData;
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
    let (broker_id, epoch) = (request.broker_id.0, request.broker_epoch);
    let ctx = ctx.clone();
    MaybeReady::later(async move {
        let assigned = run_on_controller(&ctx, move |c, image, _| {
            c.assign_replicas_to_dirs(image, broker_id, epoch, &replicas)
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

fn replicas(directories: &[DirectoryData]) -> Vec<(TopicIdPartition, Uuid)> {
    let replicas = directories.iter().flat_map(|directory| {
        let topics = directory.topics.iter();
        topics.flat_map(move |topic| {
            topic.partitions.iter().map(move |partition| {
                let id = TopicIdPartition {
                    topic_id: topic.topic_id,
                    partition: partition.partition_index,
                };
                (id, directory.id)
            })
        })
    });
    replicas.collect()
}

/// The errors are in the order of the request.
fn directories(
    requested: &[DirectoryData],
    errors: Vec<ErrorCode>,
) -> Vec<response::DirectoryData> {
    let mut errors = errors.into_iter();
    let mut directories = Vec::with_capacity(requested.len());
    for directory in requested {
        let topics = directory.topics.iter().map(|topic| {
            let partitions = topic.partitions.iter().zip(errors.by_ref());
            let partitions = partitions.map(|(partition, error)| {
                response::PartitionData::default()
                    .with_partition_index(partition.partition_index)
                    .with_error_code(error.code())
            });
            response::TopicData::default()
                .with_topic_id(topic.topic_id)
                .with_partitions(partitions.collect())
        });
        let topics = topics.collect();
        directories.push(
            response::DirectoryData::default()
                .with_id(directory.id)
                .with_topics(topics),
        );
    }
    directories
}
