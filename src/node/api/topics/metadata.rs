//! Metadata (3), versions 0-13: brokers, topics, partitions and their leaders. Can create missing
//! topics.
//!
//! - A null list of topics (an empty one in version 0) selects all topics.
//! - Topics can be requested by id from version 12 on. Versions 10 and 11 have the field, but Kafka
//!   rejects ids in them. If a request has an id, its topics without one are ignored.
//! - A missing topic is created if the request and `auto.create.topics.enable` allow it. The
//!   response does not wait for that: it contains UNKNOWN_TOPIC_OR_PARTITION, and the client
//!   retries. `ottla.auto.create.topics.wait.enable` makes it wait.
//! - Duplicate topics are returned once.
//! - When all topics are requested, topics without DESCRIBE permission are left out. When requested
//!   by name, they return TOPIC_AUTHORIZATION_FAILED, whether they exist or not.
//! - Authorized operations (KIP-430) are returned for the cluster in versions 8-10, and for topics
//!   from version 8 on.
//!
//! A request passes through these steps:
//!
//! 1. `handle` waits if a leader in the response is about to be replaced.
//! 2. `respond` normalizes the request. If it has to wait for missing topics, it starts their
//!    creation and waits.
//! 3. `build_or_offload` selects the thread that builds the response.
//! 4. `build_response` authorizes and describes the topics. It starts the creation of missing
//!    topics unless step 2 has done so.
//!
//! A *reactor thread* of the async runtime serves many connections, so long work on it delays them
//! all. Large responses are therefore built in another task, with a *CPU permit* that limits how
//! many are built at once.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::metadata_response::{
    MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic,
};
use kafka_protocol::messages::{BrokerId, MetadataRequest, MetadataResponse, TopicName};
use kafka_protocol::protocol::StrBytes;
use ottla_base::ids::{REMOTE_LOG_METADATA_TOPIC, is_internal_topic};
use ottla_base::{ErrorCode, Uuid};
use ottla_config::{Settings, keys};
use ottla_metadata::Image;
use ottla_metadata::image::{Partition, Topic};
use ottla_wire::{EncodedResponse, Response};

use super::auto_create;
use super::partition_view::{is_reachable, view};
use crate::authorizer::{Operation, Resource};
use crate::conversions::{broker_ids, topic_name};
use crate::cpu_permits::Pool;
use crate::{Ctx, MaybeReady, client_failover, endpoints, operations};

/// Maximum number of partitions in a response that is built on a reactor thread. Building it takes
/// about a quarter of a millisecond.
const QUICK_PARTITIONS_MAX: usize = 500;
/// Maximum number of topics in a request that waits for their creation. The limit exists because
/// their permissions are checked on a reactor thread. Larger requests do not wait.
const AWAITED_TOPICS_MAX: usize = 500;

/// Whether building the response starts the creation of missing topics.
#[derive(Clone, Copy, PartialEq, Eq)]
enum AutoCreation {
    Start,
    /// The request has already started the creation and waited for it.
    AlreadyAwaited,
}

pub fn handle(ctx: &Ctx, request: MetadataRequest) -> MaybeReady<Response<EncodedResponse>> {
    // If the response would name a broker that has just exited as a leader, wait until the
    // controller has fenced it and elected new leaders. That usually takes milliseconds, whereas
    // librdkafka would take up to a second to repeat the request.
    let is_relevant = |image: &Image, broker| leads_requested_partition(image, &request, broker);
    let Some(fencing) = client_failover::pending_failover(ctx, &is_relevant) else {
        return respond(ctx, request);
    };

    let ctx = ctx.clone();
    MaybeReady::later(async move {
        fencing.await;
        respond(&ctx, request).ready().await
    })
}

/// Returns whether the response names the broker as the leader of a partition.
fn leads_requested_partition(image: &Image, request: &MetadataRequest, broker: i32) -> bool {
    existing_topics(image, request)
        .flat_map(|topic| topic.partitions.values())
        .any(|partition| partition.leader == broker)
}

/// Returns the existing topics that the request selects, without checking permissions.
fn existing_topics<'a>(
    image: &'a Image,
    request: &'a MetadataRequest,
) -> impl Iterator<Item = &'a Topic> {
    let requested = request.topics.iter().flatten();
    let named_topics = requested.filter_map(move |topic| lookup(image, topic));

    // A null list selects all topics. At most one of the two iterators has elements.
    let selects_all = request.topics.is_none();
    let all_topics = image.topics.iter().take_while(move |_| selects_all);
    named_topics.chain(all_topics.map(Arc::as_ref))
}

/// Normalizes the request, and waits for the creation of missing topics if that is enabled.
fn respond(ctx: &Ctx, mut request: MetadataRequest) -> MaybeReady<Response<EncodedResponse>> {
    if has_unsupported_ids(ctx, &request) {
        let response = refused(&request, ErrorCode::InvalidRequest);
        return MaybeReady::Now(count_and_encode(ctx, response));
    }

    // In version 0, an empty list selects all topics.
    if ctx.api_version == 0 {
        request.topics = request.topics.filter(|topics| !topics.is_empty());
    }
    if let Some(topics) = &mut request.topics {
        remove_ignored(topics);
    }

    let awaited = awaited_topics(ctx, &request);
    if awaited.is_empty() {
        return build_or_offload(ctx, request, AutoCreation::Start);
    }

    auto_create::start(ctx, awaited.clone());
    let creations = ctx.node.auto_creations.lock().wait(&awaited);
    let ctx = ctx.clone();
    MaybeReady::later(async move {
        creations.await;
        build_or_offload(&ctx, request, AutoCreation::AlreadyAwaited)
            .ready()
            .await
    })
}

/// Returns whether a request of version 10 or 11 has a topic id or a null name. The schema of these
/// versions allows both, but Kafka rejects them.
fn has_unsupported_ids(ctx: &Ctx, request: &MetadataRequest) -> bool {
    let uses_id = |topic: &MetadataRequestTopic| topic.name.is_none() || !topic.topic_id.is_nil();
    (10..=11).contains(&ctx.api_version) && request.topics.iter().flatten().any(uses_id)
}

fn refused(request: &MetadataRequest, error: ErrorCode) -> MetadataResponse {
    let topics = request.topics.iter().flatten().map(|topic| {
        // Versions 10 and 11, which are rejected here, have no nullable topic name.
        let name = topic.name.clone().unwrap_or_default();
        topic_error(Some(name), topic.topic_id, error)
    });
    MetadataResponse::default().with_topics(topics.collect())
}

/// Removes duplicates and, if any topic has an id, the topics without one.
fn remove_ignored(topics: &mut Vec<MetadataRequestTopic>) {
    if topics.iter().any(|topic| !topic.topic_id.is_nil()) {
        topics.retain(|topic| !topic.topic_id.is_nil());
    }

    let mut seen = HashSet::new();
    topics.retain(|topic| {
        // The name of a topic with an id is ignored, so it must not make the entries distinct.
        let name = if topic.topic_id.is_nil() {
            topic.name.clone()
        } else {
            None
        };
        seen.insert((name, topic.topic_id))
    });
}

/// Returns the topics whose creation the response waits for. Logs no denial, because the response
/// authorizes the topics again.
fn awaited_topics(ctx: &Ctx, request: &MetadataRequest) -> Vec<String> {
    let topics = request.topics.as_deref().unwrap_or_default();
    let config = &ctx.node.config;
    if topics.len() > AWAITED_TOPICS_MAX || !config.get(keys::OTTLA_AUTO_CREATE_TOPICS_WAIT_ENABLE)
    {
        return Vec::new();
    }

    let may_describe = |name: &str| ctx.allows(Operation::Describe, Resource::Topic, name);
    let may_create = |name: &str| {
        ctx.allows_on_cluster(Operation::Create)
            || ctx.allows(Operation::Create, Resource::Topic, name)
    };

    let mut names = names_to_create(ctx, &ctx.image(), request);
    names.retain(|name| may_describe(name) && may_create(name));
    names
}

/// Builds and encodes the response, in another task if it is large.
fn build_or_offload(
    ctx: &Ctx,
    request: MetadataRequest,
    auto_creation: AutoCreation,
) -> MaybeReady<Response<EncodedResponse>> {
    // A large response needs a CPU permit: on a reactor thread, it would delay heartbeats and
    // replica fetches.
    let is_large = is_large(&ctx.image(), &request);
    let build = move |ctx: &Ctx| count_and_encode(ctx, build_response(ctx, request, auto_creation));

    if !is_large {
        return MaybeReady::Now(build(ctx));
    }

    let ctx = ctx.clone();
    MaybeReady::later(async move {
        let built = ctx.run_with_permit(Pool::Metadata, build).await;
        built.unwrap_or_else(|| Response::close("request handler was cancelled"))
    })
}

/// Returns whether the response has more than [`QUICK_PARTITIONS_MAX`] partitions.
fn is_large(image: &Image, request: &MetadataRequest) -> bool {
    let mut partitions = 0;
    for topic in existing_topics(image, request) {
        partitions += topic.partitions.len();
        if partitions > QUICK_PARTITIONS_MAX {
            return true;
        }
    }
    false
}

/// Counts the errors of the response for the metrics, and encodes it.
fn count_and_encode(ctx: &Ctx, response: MetadataResponse) -> Response<EncodedResponse> {
    for topic in &response.topics {
        let codes = topic
            .partitions
            .iter()
            .map(|partition| partition.error_code);
        ctx.node
            .meters
            .failures
            .record_codes(ctx.api_key, codes.chain([topic.error_code]));
    }

    EncodedResponse(ottla_wire::encode(ctx.api_version, response)).into()
}

/// Builds the response from one image, so that a topic cannot appear between its authorization and
/// its description.
fn build_response(
    ctx: &Ctx,
    mut request: MetadataRequest,
    auto_creation: AutoCreation,
) -> MetadataResponse {
    let image = ctx.image();
    let hidden = remove_unauthorized(ctx, &image, &mut request);
    let (missing, errors) = authorize_creation(ctx, &image, &request);
    if auto_creation == AutoCreation::Start {
        auto_create::start(ctx, missing);
    }

    let brokers = endpoints::listed(ctx, &image, &request);
    // Clients send admin requests to the "controller" of the response. That is a broker, which
    // forwards them (KIP-590).
    let controller_id = endpoints::admin_target(ctx, &brokers);
    let brokers = brokers.into_iter().map(|broker| {
        MetadataResponseBroker::default()
            .with_node_id(BrokerId(broker.id))
            .with_host(broker.host)
            .with_port(broker.port)
            .with_rack(broker.rack)
    });

    let mut topics = topic_responses(ctx, &image, &request, &errors);
    topics.extend(hidden);

    let with_cluster_operations =
        request.include_cluster_authorized_operations && (8..=10).contains(&ctx.api_version);
    let cluster_operations = operations::cluster_operations(ctx, with_cluster_operations);

    MetadataResponse::default()
        .with_brokers(brokers.collect())
        .with_cluster_id(Some(StrBytes::from_string(ctx.node.cluster_id.clone())))
        .with_controller_id(BrokerId(controller_id))
        .with_cluster_authorized_operations(cluster_operations)
        .with_topics(topics)
}

/// Removes the topics that the client may not describe from the request, and returns their error
/// responses.
fn remove_unauthorized(
    ctx: &Ctx,
    image: &Image,
    request: &mut MetadataRequest,
) -> Vec<MetadataResponseTopic> {
    let Some(topics) = &mut request.topics else {
        return Vec::new();
    };

    let mut hidden = Vec::new();
    topics.retain(|requested| {
        let is_allowed = authorize_describe(ctx, image, requested);
        if !is_allowed {
            hidden.push(unauthorized_topic(requested));
        }
        is_allowed
    });
    hidden
}

fn authorize_describe(ctx: &Ctx, image: &Image, requested: &MetadataRequestTopic) -> bool {
    if requested.topic_id.is_nil() {
        return ctx.authorize(
            Operation::Describe,
            Resource::Topic,
            requested_name(requested),
        );
    }

    match image.topics.by_id(requested.topic_id) {
        Some(topic) => ctx.authorize(Operation::Describe, Resource::Topic, &topic.name),
        // An unknown topic id stays in the request; its result is UNKNOWN_TOPIC_ID.
        None => true,
    }
}

fn unauthorized_topic(requested: &MetadataRequestTopic) -> MetadataResponseTopic {
    // The error must not reveal the name that belongs to an id.
    let name = if requested.topic_id.is_nil() {
        requested.name.clone()
    } else {
        None
    };
    let error = ErrorCode::TopicAuthorizationFailed;
    topic_error(name, requested.topic_id, error).with_is_internal(false)
}

/// Returns an empty string if the name is null.
fn requested_name(topic: &MetadataRequestTopic) -> &str {
    topic.name.as_ref().map_or("", |name| name.as_str())
}

/// Errors of the topics that may not be created, by topic name.
type CreationErrors = HashMap<String, ErrorCode>;

/// Returns the missing topics that the request and the configuration allow to create.
fn names_to_create(ctx: &Ctx, image: &Image, request: &MetadataRequest) -> Vec<String> {
    if !request.allow_auto_topic_creation || !ctx.node.config.get(keys::AUTO_CREATE_TOPICS_ENABLE) {
        return Vec::new();
    }

    request
        .topics
        .iter()
        .flatten()
        .filter(|topic| topic.topic_id.is_nil())
        .filter_map(|topic| topic.name.as_ref())
        .filter(|name| image.topics.by_name(name).is_none())
        // Tiered storage could not use its metadata topic if that were created here, with the
        // default number of partitions.
        .filter(|name| name.as_str() != REMOTE_LOG_METADATA_TOPIC)
        .map(|name| name.to_string())
        .collect()
}

/// Returns the topics to create, and the errors of topics without CREATE permission.
fn authorize_creation(
    ctx: &Ctx,
    image: &Image,
    request: &MetadataRequest,
) -> (Vec<String>, CreationErrors) {
    let missing = names_to_create(ctx, image, request);
    if missing.is_empty() || ctx.allows_on_cluster(Operation::Create) {
        return (missing, CreationErrors::new());
    }

    let may_create = |name: &String| ctx.authorize(Operation::Create, Resource::Topic, name);
    let (allowed, unauthorized): (Vec<_>, Vec<_>) = missing.into_iter().partition(may_create);
    let errors = unauthorized
        .into_iter()
        .map(|name| (name, ErrorCode::TopicAuthorizationFailed));
    (allowed, errors.collect())
}

/// Describes the requested topics, which are already authorized, or all topics that the client may
/// describe.
fn topic_responses(
    ctx: &Ctx,
    image: &Image,
    request: &MetadataRequest,
    errors: &CreationErrors,
) -> Vec<MetadataResponseTopic> {
    let with_operations = request.include_topic_authorized_operations;
    let describe_existing = |topic: &Topic| {
        let response = existing_topic_response(ctx, image, topic);
        let operations = operations::topic_operations(ctx, with_operations, &topic.name);
        response.with_topic_authorized_operations(operations)
    };

    let Some(requested_topics) = &request.topics else {
        return image
            .topics
            .iter()
            .filter(|topic| ctx.allows(Operation::Describe, Resource::Topic, &topic.name))
            .map(|topic| describe_existing(topic))
            .collect();
    };

    let mut responses = Vec::with_capacity(requested_topics.len());
    for requested in requested_topics {
        if let Some(topic) = lookup(image, requested) {
            responses.push(describe_existing(topic));
            continue;
        }

        let mut response = missing_topic_response(requested, errors);
        let is_denied = response.error_code == ErrorCode::TopicAuthorizationFailed.code();
        if !is_denied && let Some(name) = &response.name {
            response.topic_authorized_operations =
                operations::topic_operations(ctx, with_operations, name);
        }
        responses.push(response);
    }
    responses
}

/// Finds a topic by its id, or by its name if the request has no id for it.
fn lookup<'a>(image: &'a Image, requested: &MetadataRequestTopic) -> Option<&'a Topic> {
    let topic = if requested.topic_id.is_nil() {
        image.topics.by_name(requested.name.as_ref()?)
    } else {
        image.topics.by_id(requested.topic_id)
    };
    topic.map(Arc::as_ref)
}

fn existing_topic_response(ctx: &Ctx, image: &Image, topic: &Topic) -> MetadataResponseTopic {
    let partitions = topic
        .partitions
        .iter()
        .map(|(index, partition)| partition_response(ctx, image, *index, partition))
        .collect();

    MetadataResponseTopic::default()
        .with_name(Some(topic_name(&topic.name)))
        .with_topic_id(topic.id)
        .with_is_internal(is_internal_topic(&topic.name))
        .with_partitions(partitions)
}

fn partition_response(
    ctx: &Ctx,
    image: &Image,
    index: i32,
    partition: &Partition,
) -> MetadataResponsePartition {
    let view = view(ctx, image, partition);

    let mut replicas = broker_ids(&partition.replicas);
    let mut isr = broker_ids(&partition.isr);
    if ctx.api_version == 0 {
        // Clients of version 0 look up each replica in the list of brokers.
        for ids in [&mut replicas, &mut isr] {
            ids.retain(|id| is_reachable(image, id.0, &ctx.connection.listener.name));
        }
    }

    let error = match view.error {
        // Version 0 only: unreachable replicas were removed above.
        ErrorCode::None if replicas.len() < partition.replicas.len() => {
            ErrorCode::ReplicaNotAvailable
        }
        // Clients know LISTENER_NOT_FOUND from version 6 on.
        ErrorCode::ListenerNotFound if ctx.api_version < 6 => ErrorCode::LeaderNotAvailable,
        error => error,
    };

    MetadataResponsePartition::default()
        .with_error_code(error.code())
        .with_partition_index(index)
        .with_leader_id(BrokerId(view.leader))
        .with_leader_epoch(partition.leader_epoch)
        .with_replica_nodes(replicas)
        .with_isr_nodes(isr)
        .with_offline_replicas(broker_ids(&view.offline))
}

fn missing_topic_response(
    requested: &MetadataRequestTopic,
    errors: &CreationErrors,
) -> MetadataResponseTopic {
    if !requested.topic_id.is_nil() {
        return topic_error(None, requested.topic_id, ErrorCode::UnknownTopicId);
    }

    let name = requested_name(requested);
    let error = match errors.get(name) {
        Some(error) => *error,
        None if ottla_base::topic_name::problem(name).is_some() => ErrorCode::InvalidTopicException,
        None => ErrorCode::UnknownTopicOrPartition,
    };
    topic_error(requested.name.clone(), Uuid::nil(), error)
}

fn topic_error(name: Option<TopicName>, id: Uuid, error: ErrorCode) -> MetadataResponseTopic {
    let is_internal = name.as_ref().is_some_and(|name| is_internal_topic(name));
    MetadataResponseTopic::default()
        .with_error_code(error.code())
        .with_name(name)
        .with_topic_id(id)
        .with_is_internal(is_internal)
        .with_topic_authorized_operations(operations::NOT_REQUESTED)
}
