//! CreatePartitions (37), versions 0-3: adds partitions to topics, with replicas assigned by the
//! controller or by the client.
//!
//! Duplicate topics are rejected with INVALID_REQUEST. Each topic succeeds or fails independently.
//! From version 3 on, changes that exceed the client's quota are rejected (KIP-599).

use std::collections::HashMap;

use kafka_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use kafka_protocol::messages::create_partitions_response::CreatePartitionsTopicResult;
use kafka_protocol::messages::{CreatePartitionsRequest, CreatePartitionsResponse, TopicName};
use ottla_base::ErrorCode;
use ottla_metadata::controller::{CreatePartitions, Problem};

use crate::authorizer::{Operation, Resource};
use crate::conversions::{message, plain_ids, topic_name};
use crate::{Ctx, MaybeReady};

/// First version in which a request that exceeds the quota is rejected instead of throttled.
const STRICT_QUOTA_FROM: i16 = 3;

pub fn handle(ctx: &Ctx, request: CreatePartitionsRequest) -> MaybeReady<CreatePartitionsResponse> {
    let ctx = ctx.clone();
    MaybeReady::later(async move {
        let (mut results, accepted) = split_request(&ctx, &request.topics);
        results.extend(create(&ctx, accepted, request.validate_only).await);
        CreatePartitionsResponse::default().with_results(results)
    })
}

/// Splits the topics into those that already have a result and those that go to the controller.
fn split_request(
    ctx: &Ctx,
    topics: &[CreatePartitionsTopic],
) -> (Vec<CreatePartitionsTopicResult>, Vec<CreatePartitions>) {
    let mut occurrences: HashMap<&TopicName, usize> = HashMap::new();
    for topic in topics {
        *occurrences.entry(&topic.name).or_default() += 1;
    }

    let mut refused = Vec::new();
    let mut accepted = Vec::new();
    for topic in topics {
        // A repeated name has a single result, at its first occurrence.
        let Some(count) = occurrences.remove(&topic.name) else {
            continue;
        };

        if count > 1 {
            let problem = Problem::new(ErrorCode::InvalidRequest, "Duplicate topic name.");
            refused.push(result(&topic.name, Err(problem)));
        } else if !ctx.authorize(Operation::Alter, Resource::Topic, &topic.name) {
            let problem = Problem::new(ErrorCode::TopicAuthorizationFailed, "");
            refused.push(result(&topic.name, Err(problem)));
        } else {
            accepted.push(partitions_to_create(topic));
        }
    }

    (refused, accepted)
}

fn partitions_to_create(topic: &CreatePartitionsTopic) -> CreatePartitions {
    let assignments = topic.assignments.as_ref().map(|assignments| {
        assignments
            .iter()
            .map(|assignment| plain_ids(&assignment.broker_ids))
            .collect()
    });

    CreatePartitions {
        topic: topic.name.to_string(),
        count: topic.count,
        assignments,
    }
}

async fn create(
    ctx: &Ctx,
    topics: Vec<CreatePartitions>,
    validate_only: bool,
) -> Vec<CreatePartitionsTopicResult> {
    if topics.is_empty() {
        return Vec::new();
    }

    let names: Vec<TopicName> = topics
        .iter()
        .map(|topic| topic_name(&topic.topic))
        .collect();
    let quota = ctx.mutation_quota(STRICT_QUOTA_FROM);
    let written = ctx
        .node
        .controller
        .write(move |controller, image, _now_ms| {
            let mut permit = |partitions| quota.permit(partitions);
            controller.create_partitions(image, &topics, validate_only, &mut permit)
        });

    match written.await {
        Ok(results) => names
            .iter()
            .zip(results)
            .map(|(name, (_, outcome))| result(name, outcome))
            .collect(),
        Err(error) => names
            .iter()
            .map(|name| result(name, Err(Problem::new(error, ""))))
            .collect(),
    }
}

fn result(name: &TopicName, outcome: Result<(), Problem>) -> CreatePartitionsTopicResult {
    let result = CreatePartitionsTopicResult::default().with_name(name.clone());
    match outcome {
        Ok(()) => result,
        Err(problem) => result
            .with_error_code(problem.code.code())
            .with_error_message(message(&problem.message)),
    }
}
