//! ElectLeaders (43), versions 0-2: triggers a preferred (0) or unclean (1) leader election for
//! some or all partitions.
//!
//! Version 0 has no election type and uses the preferred election. Unknown types return
//! INVALID_REQUEST. Partitions that need no election return ELECTION_NOT_NEEDED if they were
//! specified, and are left out if all partitions were requested.
//!
//! Version 0 has no top-level error code. As in Kafka, an error of the whole request is returned
//! for each partition.

use std::sync::Arc;

use kafka_protocol::messages::elect_leaders_response::{PartitionResult, ReplicaElectionResult};
use kafka_protocol::messages::{ElectLeadersRequest, ElectLeadersResponse};
use ottla_base::{ErrorCode, TopicPartition};
use ottla_metadata::controller::{ElectionKind, ElectionResult, Problem};

use super::{check_partition_count, group_by_topic};
use crate::authorizer::Operation;
use crate::conversions::{message, topic_name};
use crate::{Ctx, MaybeReady};

pub fn handle(ctx: &Ctx, request: ElectLeadersRequest) -> MaybeReady<ElectLeadersResponse> {
    if let Err(problem) = ctx.check_cluster(Operation::Alter) {
        return MaybeReady::Now(failed(ctx.api_version, &request, &problem));
    }

    let kind = match request.election_type {
        0 => ElectionKind::Preferred,
        1 => ElectionKind::Unclean,
        _ => {
            let problem = Problem::new(ErrorCode::InvalidRequest, "Unknown election type.");
            return MaybeReady::Now(failed(ctx.api_version, &request, &problem));
        }
    };

    let requested = request
        .topic_partitions
        .iter()
        .flatten()
        .map(|topic| topic.partitions.len())
        .sum();
    if let Err(problem) = check_partition_count(&ctx.image(), requested) {
        return MaybeReady::Now(too_many_partitions(ctx.api_version, &request, problem.code));
    }

    let partitions = requested_partitions(&request);
    let ctx = ctx.clone();
    MaybeReady::later(async move {
        let written = ctx
            .node
            .controller
            .write(move |controller, image, _now_ms| {
                controller.elect_leaders(image, kind, partitions.as_deref())
            });
        let results = match written.await {
            Ok(results) => results,
            Err(error) => {
                let problem = Problem::new(error, String::new());
                return failed(ctx.api_version, &request, &problem);
            }
        };

        succeeded(&ctx, &request, results)
    })
}

fn succeeded(
    ctx: &Ctx,
    request: &ElectLeadersRequest,
    results: Vec<ElectionResult>,
) -> ElectLeadersResponse {
    let topics = if request.topic_partitions.is_some() {
        by_topic([], results)
    } else {
        // As in Kafka, an election for all partitions also lists the topics that needed none.
        let image = ctx.image();
        let names = image.topics.iter().map(|topic| topic.name.clone());
        by_topic(names, results)
    };
    ElectLeadersResponse::default().with_replica_election_results(topics)
}

/// Returns the partitions of the request; `None` means all partitions.
fn requested_partitions(request: &ElectLeadersRequest) -> Option<Vec<TopicPartition>> {
    let partitions = request.topic_partitions.as_ref()?.iter().flat_map(|topic| {
        let name: Arc<str> = topic.topic.as_str().into();
        let partition = move |index: &i32| TopicPartition::new(name.clone(), *index);
        topic.partitions.iter().map(partition)
    });
    Some(partitions.collect())
}

/// Groups the results by topic. The topics in `listed` get an entry even if they have no results.
fn by_topic(
    listed: impl IntoIterator<Item = Arc<str>>,
    results: Vec<ElectionResult>,
) -> Vec<ReplicaElectionResult> {
    let mut topics = group_by_topic(results);
    for name in listed {
        topics.entry(name).or_default();
    }

    let topics = topics.into_iter().map(|(name, partitions)| {
        ReplicaElectionResult::default()
            .with_topic(topic_name(&name))
            .with_partition_result(partitions.into_iter().map(partition_result).collect())
    });
    topics.collect()
}

fn partition_result((index, result): (i32, Result<(), Problem>)) -> PartitionResult {
    let entry = PartitionResult::default().with_partition_id(index);
    match result {
        Ok(()) => entry.with_error_message(None),
        Err(problem) => entry
            .with_error_code(problem.code.code())
            .with_error_message(message(&problem.message)),
    }
}

/// Returns the response for an error of the whole request.
fn failed(version: i16, request: &ElectLeadersRequest, problem: &Problem) -> ElectLeadersResponse {
    let partitions = requested_partitions(request).into_iter().flatten();
    let results = partitions.map(|partition| (partition, Err(problem.clone())));
    let error = if version == 0 {
        ErrorCode::None
    } else {
        problem.code
    };

    ElectLeadersResponse::default()
        .with_error_code(error.code())
        .with_replica_election_results(by_topic([], results.collect()))
}

/// Keeps the response small: it lists the partitions only in version 0, and without error messages.
fn too_many_partitions(
    version: i16,
    request: &ElectLeadersRequest,
    error: ErrorCode,
) -> ElectLeadersResponse {
    if version == 0 {
        failed(version, request, &Problem::new(error, String::new()))
    } else {
        ElectLeadersResponse::default().with_error_code(error.code())
    }
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use kafka_protocol::messages::elect_leaders_request::TopicPartitions;
    use kafka_protocol::protocol::Encodable;

    use super::*;

    #[test]
    fn errors_of_the_whole_request_can_be_encoded_in_every_version() {
        let topic = TopicPartitions::default()
            .with_topic(topic_name("t"))
            .with_partitions(vec![3]);
        let problem = Problem::new(ErrorCode::NotController, String::new());
        let code = problem.code.code();

        for (topics, expected) in [(Some(vec![topic]), vec![(3, code)]), (None, vec![])] {
            let request = ElectLeadersRequest::default().with_topic_partitions(topics);
            for version in 0..=2 {
                let response = failed(version, &request, &problem);
                response.encode(&mut BytesMut::new(), version).unwrap();
                assert_eq!(response.error_code, if version == 0 { 0 } else { code });

                let topics = response.replica_election_results.iter();
                let results = topics.flat_map(|topic| &topic.partition_result);
                let errors: Vec<_> = results
                    .map(|result| (result.partition_id, result.error_code))
                    .collect();
                assert_eq!(errors, expected, "version {version}");
            }
        }
    }
}
