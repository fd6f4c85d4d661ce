//! CreateTopics (19), versions 2-7: creates topics with their configurations, with replicas
//! assigned by the controller or by the client.
//!
//! - Each topic succeeds or fails independently. The successful ones are written as one batch to
//!   the metadata log.
//! - The response waits until this node has applied the batch, so that the client can produce
//!   immediately.
//! - From version 5 on, the response contains the number of partitions, the replication factor and
//!   the effective configuration (KIP-525), in version 7 also the topic id. Clients that may not
//!   describe the configuration of the topic only get the id.
//! - If the client exceeds its partition mutation quota, the request is rejected with
//!   THROTTLING_QUOTA_EXCEEDED from version 6 on, and throttled before (KIP-599).
//! - Duplicate names and the topic of the metadata log are rejected with INVALID_REQUEST.

use std::collections::{BTreeMap, HashMap};

use kafka_protocol::messages::create_topics_request::CreatableTopic;
use kafka_protocol::messages::create_topics_response::{
    CreatableTopicConfigs, CreatableTopicResult,
};
use kafka_protocol::messages::{CreateTopicsRequest, TopicName};
use ottla_base::ErrorCode;
use ottla_base::ids::METADATA_TOPIC;
use ottla_config::effective::Origin;
use ottla_config::{EffectiveConfig, describe};
use ottla_metadata::controller::{CreateTopic, CreatedTopic, Problem};
use ottla_wire::{EncodedResponse, encode_results};

use crate::authorizer::{Operation, Resource};
use crate::configs::effective;
use crate::conversions::{message, plain_ids, text, topic_name};
use crate::{Ctx, MaybeReady};

/// First version in which a request that exceeds the quota is rejected instead of throttled.
const STRICT_QUOTA_FROM: i16 = 6;

pub fn handle(ctx: &Ctx, request: CreateTopicsRequest) -> MaybeReady<EncodedResponse> {
    let (refused, accepted) = split_request(ctx, &request.topics);

    let ctx = ctx.clone();
    MaybeReady::later(async move {
        let results = create(&ctx, accepted.clone(), request.validate_only).await;

        // The broker configuration, from which a topic inherits the settings that it does not
        // override.
        let defaults = effective(&ctx, &ctx.image());
        let results = accepted
            .iter()
            .zip(results)
            .map(|(topic, result)| match result {
                Ok(created) => succeeded(&ctx, topic, &created, &defaults),
                Err(problem) => failed(&topic_name(&topic.name), &problem),
            });

        let count = refused.len() + results.len();
        let results = refused.into_iter().chain(results);
        EncodedResponse(encode_results(ctx.api_key, ctx.api_version, count, results))
    })
}

/// Splits the topics into those that already have a result and those that the controller must
/// create.
fn split_request(
    ctx: &Ctx,
    topics: &[CreatableTopic],
) -> (Vec<CreatableTopicResult>, Vec<CreateTopic>) {
    let mut occurrences: HashMap<&TopicName, usize> = HashMap::new();
    for topic in topics {
        *occurrences.entry(&topic.name).or_default() += 1;
    }

    let may_create_any = ctx.allows_on_cluster(Operation::Create);
    let may_create =
        |name: &str| may_create_any || ctx.authorize(Operation::Create, Resource::Topic, name);

    let mut refused = Vec::new();
    let mut accepted = Vec::new();
    for topic in topics {
        // A repeated name has a single result, at its first occurrence.
        let Some(count) = occurrences.remove(&topic.name) else {
            continue;
        };

        if count > 1 {
            refused.push(failed(&topic.name, &duplicate()));
        } else if topic.name.as_str() == METADATA_TOPIC {
            refused.push(failed(&topic.name, &prohibited()));
        } else if !may_create(&topic.name) {
            refused.push(failed(&topic.name, &unauthorized()));
        } else {
            accepted.push(topic_to_create(topic));
        }
    }

    (refused, accepted)
}

fn duplicate() -> Problem {
    Problem::new(ErrorCode::InvalidRequest, "Duplicate topic name.")
}

fn unauthorized() -> Problem {
    Problem::new(ErrorCode::TopicAuthorizationFailed, "Authorization failed.")
}

fn prohibited() -> Problem {
    Problem::new(
        ErrorCode::InvalidRequest,
        format!("Creation of internal topic {METADATA_TOPIC} is prohibited."),
    )
}

fn topic_to_create(topic: &CreatableTopic) -> CreateTopic {
    let assignments = topic.assignments.iter().map(|assignment| {
        (
            assignment.partition_index,
            plain_ids(&assignment.broker_ids),
        )
    });
    let configs = topic.configs.iter().map(|config| {
        let value = config.value.as_ref().map(|value| value.to_string());
        (config.name.to_string(), value)
    });

    CreateTopic {
        name: topic.name.to_string(),
        partitions: topic.num_partitions,
        replication_factor: topic.replication_factor,
        assignments: assignments.collect(),
        configs: configs.collect(),
    }
}

/// Creates the topics on the controller, and returns their results in the same order.
async fn create(
    ctx: &Ctx,
    topics: Vec<CreateTopic>,
    validate_only: bool,
) -> Vec<Result<CreatedTopic, Problem>> {
    if topics.is_empty() {
        return Vec::new();
    }

    let count = topics.len();
    let quota = ctx.mutation_quota(STRICT_QUOTA_FROM);
    let written = ctx
        .node
        .controller
        .write(move |controller, image, _now_ms| {
            let mut permit = |partitions| quota.permit(partitions);
            controller.create_topics(image, &topics, validate_only, &mut permit)
        });

    match written.await {
        Ok(results) => results.into_iter().map(|(_, result)| result).collect(),
        Err(error) => vec![Err(Problem::new(error, "")); count],
    }
}

fn succeeded(
    ctx: &Ctx,
    topic: &CreateTopic,
    created: &CreatedTopic,
    defaults: &EffectiveConfig,
) -> CreatableTopicResult {
    let result = CreatableTopicResult::default()
        .with_name(topic_name(&topic.name))
        .with_error_message(None)
        .with_topic_id(created.id);
    if !ctx.allows(Operation::DescribeConfigs, Resource::Topic, &topic.name) {
        return result
            .with_num_partitions(-1)
            .with_replication_factor(-1)
            .with_topic_config_error_code(ErrorCode::TopicAuthorizationFailed.code());
    }

    result
        .with_num_partitions(created.partitions)
        .with_replication_factor(created.replication_factor)
        .with_configs(Some(configs(topic, defaults)))
}

/// Returns the effective configuration of a new topic.
fn configs(topic: &CreateTopic, defaults: &EffectiveConfig) -> Vec<CreatableTopicConfigs> {
    let overrides: BTreeMap<&str, &str> = topic
        .configs
        .iter()
        .filter_map(|(key, value)| Some((key.as_str(), value.as_deref()?)))
        .collect();

    describe::topic(defaults, &overrides)
        .into_iter()
        .map(|entry| {
            let origin = origin(&entry, defaults);
            CreatableTopicConfigs::default()
                .with_name(text(entry.name))
                .with_value(entry.value.map(text))
                .with_read_only(entry.is_read_only)
                .with_config_source(origin as i8)
                .with_is_sensitive(entry.is_sensitive)
        })
        .collect()
}

/// Returns the source that the response reports for a configuration value.
///
/// Some topic settings have fallback keys in the broker configuration, such as
/// `log.retention.hours` for `retention.ms`. If the configuration file sets a fallback key,
/// DescribeConfigs reports the value as a default. Kafka's controller reports it as a static broker
/// setting in CreateTopics, and so does this function.
fn origin(entry: &describe::Entry, defaults: &EffectiveConfig) -> Origin {
    let fallback_keys: &[&str] = match entry.name.as_str() {
        "segment.ms" => &["log.roll.hours"],
        "segment.jitter.ms" => &["log.roll.jitter.hours"],
        "retention.ms" => &["log.retention.minutes", "log.retention.hours"],
        "flush.ms" => &["log.flush.scheduler.interval.ms"],
        _ => &[],
    };

    match entry.origin {
        Origin::Default if fallback_keys.iter().any(|key| defaults.node().is_set(key)) => {
            Origin::StaticBroker
        }
        origin => origin,
    }
}

fn failed(name: &TopicName, problem: &Problem) -> CreatableTopicResult {
    CreatableTopicResult::default()
        .with_name(name.clone())
        .with_error_code(problem.code.code())
        .with_error_message(message(&problem.message))
        .with_num_partitions(-1)
        .with_replication_factor(-1)
}
