//! DeleteTopics (20), versions 1-6: deletes topics by name, from version 6 on also by id.
//!
//! - With `delete.topic.enable=false`, every topic returns TOPIC_DELETION_DISABLED (INVALID_REQUEST
//!   before version 3).
//! - Each topic must be specified once, by either name or id. Anything else returns a single
//!   INVALID_REQUEST.
//! - Without permission to delete a topic, the client gets TOPIC_AUTHORIZATION_FAILED. Without
//!   permission to describe it, the response does not reveal whether the name exists or which name
//!   belongs to an id.
//! - From version 5 on, changes that exceed the client's partition mutation quota return
//!   THROTTLING_QUOTA_EXCEEDED (KIP-599).
//! - The files are deleted after `file.delete.delay.ms`. Clients no longer see the topic once the
//!   response is sent.

use std::collections::HashMap;

use kafka_protocol::messages::delete_topics_request::DeleteTopicState;
use kafka_protocol::messages::delete_topics_response::DeletableTopicResult;
use kafka_protocol::messages::{DeleteTopicsRequest, DeleteTopicsResponse, TopicName};
use ottla_base::{ErrorCode, Uuid};
use ottla_config::{Settings, keys};
use ottla_metadata::Image;
use ottla_metadata::controller::Problem;

use crate::authorizer::{Operation, Resource};
use crate::conversions::{message, topic_name};
use crate::{Ctx, MaybeReady};

/// First version in which a request that exceeds the quota is rejected instead of throttled.
const STRICT_QUOTA_FROM: i16 = 5;

const UNKNOWN_NAME: &str = "This server does not host this topic-partition.";
const UNKNOWN_ID: &str = "This server does not host this topic ID.";

pub fn handle(ctx: &Ctx, request: DeleteTopicsRequest) -> MaybeReady<DeleteTopicsResponse> {
    let requested = requested_topics(request);
    if !ctx.node.config.get(keys::DELETE_TOPIC_ENABLE) {
        return MaybeReady::Now(response(disabled(ctx, &requested)));
    }

    let permissions = Permissions::of(ctx);
    let resolved = resolve(&permissions, &ctx.image(), &requested);

    let ctx = ctx.clone();
    MaybeReady::later(async move { response(delete(&ctx, resolved).await) })
}

/// Converts the topics of a request to the format of version 6.
fn requested_topics(request: DeleteTopicsRequest) -> Vec<DeleteTopicState> {
    let names = request
        .topic_names
        .into_iter()
        .map(|name| DeleteTopicState::default().with_name(Some(name)));
    request.topics.into_iter().chain(names).collect()
}

fn disabled(ctx: &Ctx, requested: &[DeleteTopicState]) -> Vec<DeletableTopicResult> {
    let code = match ctx.api_version {
        ..3 => ErrorCode::InvalidRequest,
        _ => ErrorCode::TopicDeletionDisabled,
    };
    let problem = Problem::new(code, "");

    requested
        .iter()
        .map(|topic| failed(topic.name.clone(), topic.topic_id, &problem))
        .collect()
}

/// A topic to delete, or the result if it cannot be deleted.
type Resolved = Result<(TopicName, Uuid), DeletableTopicResult>;

/// Topic permissions of the client. DELETE on the cluster covers all topics.
struct Permissions<'a> {
    ctx: &'a Ctx,
    may_delete_any: bool,
}

/// Permissions of the client for one topic.
struct TopicPermissions {
    may_describe: bool,
    may_delete: bool,
}

impl<'a> Permissions<'a> {
    fn of(ctx: &'a Ctx) -> Self {
        let may_delete_any = ctx.allows_on_cluster(Operation::Delete);
        Self {
            ctx,
            may_delete_any,
        }
    }

    /// Always checks both permissions, so that the log has the same denials as in Kafka.
    fn for_topic(&self, topic: &str) -> TopicPermissions {
        let Self {
            ctx,
            may_delete_any,
        } = *self;
        let may_describe = may_delete_any || ctx.audit(Operation::Describe, Resource::Topic, topic);
        let may_delete = may_delete_any || ctx.authorize(Operation::Delete, Resource::Topic, topic);
        TopicPermissions {
            may_describe,
            may_delete,
        }
    }
}

/// Entries of the request with equal keys are duplicates.
#[derive(PartialEq, Eq, Hash)]
struct DuplicateKey {
    name: Option<TopicName>,
    id: Uuid,
}

impl DuplicateKey {
    fn new(requested: &DeleteTopicState, resolved: &Resolved) -> Self {
        match resolved {
            // A name and an id can refer to the same topic, so only the id is compared.
            Ok((_, id)) => Self {
                name: None,
                id: *id,
            },
            // Failed entries are compared as the client sent them.
            Err(_) => Self {
                name: requested.name.clone(),
                id: requested.topic_id,
            },
        }
    }
}

/// The first entry of the request that specifies a topic.
struct FirstEntry<'a> {
    requested: &'a DeleteTopicState,
    /// Index of its result.
    position: usize,
}

/// Resolves the topics of the request. Duplicates get a single result.
fn resolve(
    permissions: &Permissions<'_>,
    image: &Image,
    requested: &[DeleteTopicState],
) -> Vec<Resolved> {
    let mut resolved: Vec<Resolved> = Vec::with_capacity(requested.len());
    let mut first_entries: HashMap<DuplicateKey, FirstEntry<'_>> = HashMap::new();

    for topic in requested {
        let result = resolve_topic(permissions, image, topic);
        let key = DuplicateKey::new(topic, &result);

        let Some(first) = first_entries.get(&key) else {
            let first = FirstEntry {
                requested: topic,
                position: resolved.len(),
            };
            first_entries.insert(key, first);
            resolved.push(result);
            continue;
        };

        // The error replaces the result of the first entry, so the topic is not deleted.
        if let Some(first_result) = resolved.get_mut(first.position) {
            *first_result = Err(duplicate(topic, first.requested, result));
        }
    }

    resolved
}

/// Returns the error for a topic that the `earlier` entry of the request already specifies.
fn duplicate(
    requested: &DeleteTopicState,
    earlier: &DeleteTopicState,
    resolved: Resolved,
) -> DeletableTopicResult {
    // Both entries refer to the same topic but differ in the name, so one has the name and the
    // other the id.
    if let Ok((name, id)) = resolved
        && requested.name != earlier.name
    {
        let problem = invalid("The provided topic name maps to an ID that was already supplied.");
        return failed(Some(name), id, &problem);
    }

    let problem = match requested.name {
        Some(_) => invalid("Duplicate topic name."),
        None => invalid("Duplicate topic id."),
    };
    failed(requested.name.clone(), requested.topic_id, &problem)
}

fn resolve_topic(
    permissions: &Permissions<'_>,
    image: &Image,
    requested: &DeleteTopicState,
) -> Resolved {
    let id = requested.topic_id;
    let refuse = |message: &str| Err(failed(requested.name.clone(), id, &invalid(message)));

    match &requested.name {
        Some(name) if id.is_nil() => resolve_name(permissions, image, name),
        None if !id.is_nil() => resolve_id(permissions, image, id),
        Some(_) => refuse("You may not specify both topic name and topic id."),
        None => refuse("Neither topic name nor id were specified."),
    }
}

fn resolve_name(permissions: &Permissions<'_>, image: &Image, name: &TopicName) -> Resolved {
    let refuse = |problem: Problem| Err(failed(Some(name.clone()), Uuid::nil(), &problem));
    let permissions = permissions.for_topic(name);

    // This check comes first, so that the error does not reveal whether the topic exists.
    if !permissions.may_describe {
        return refuse(unauthorized());
    }
    let Some(topic) = image.topics.by_name(name) else {
        return refuse(Problem::new(
            ErrorCode::UnknownTopicOrPartition,
            UNKNOWN_NAME,
        ));
    };
    if !permissions.may_delete {
        return refuse(unauthorized());
    }

    Ok((name.clone(), topic.id))
}

fn resolve_id(permissions: &Permissions<'_>, image: &Image, id: Uuid) -> Resolved {
    let Some(topic) = image.topics.by_id(id) else {
        let problem = Problem::new(ErrorCode::UnknownTopicId, UNKNOWN_ID);
        return Err(failed(None, id, &problem));
    };

    let permissions = permissions.for_topic(&topic.name);
    if !permissions.may_delete {
        // The error reveals the name of the topic only to clients that may describe it.
        let visible_name = permissions.may_describe.then(|| topic_name(&topic.name));
        return Err(failed(visible_name, id, &unauthorized()));
    }

    Ok((topic_name(&topic.name), id))
}

/// Deletes the resolved topics, and returns the results of all topics in request order.
async fn delete(ctx: &Ctx, resolved: Vec<Resolved>) -> Vec<DeletableTopicResult> {
    let ids: Vec<Uuid> = resolved
        .iter()
        .filter_map(|topic| topic.as_ref().ok())
        .map(|(_, id)| *id)
        .collect();
    let outcomes = delete_on_controller(ctx, ids).await;

    let result = |resolved: Resolved| match resolved {
        Ok((name, id)) => match outcomes.get(&id) {
            Some(Err(problem)) => failed(Some(name), id, problem),
            Some(Ok(())) | None => DeletableTopicResult::default()
                .with_name(Some(name))
                .with_topic_id(id),
        },
        Err(refused) => refused,
    };
    resolved.into_iter().map(result).collect()
}

async fn delete_on_controller(ctx: &Ctx, ids: Vec<Uuid>) -> HashMap<Uuid, Result<(), Problem>> {
    if ids.is_empty() {
        return HashMap::new();
    }

    let quota = ctx.mutation_quota(STRICT_QUOTA_FROM);
    let topic_ids = ids.clone();
    let written = ctx
        .node
        .controller
        .write(move |controller, image, _now_ms| {
            let mut permit = |partitions| quota.permit(partitions);
            controller.delete_topics(image, &topic_ids, &mut permit)
        });

    match written.await {
        Ok(results) => results.into_iter().collect(),
        Err(error) => ids
            .iter()
            .map(|id| (*id, Err(Problem::new(error, ""))))
            .collect(),
    }
}

fn response(responses: Vec<DeletableTopicResult>) -> DeleteTopicsResponse {
    DeleteTopicsResponse::default().with_responses(responses)
}

fn unauthorized() -> Problem {
    let code = ErrorCode::TopicAuthorizationFailed;
    Problem::new(code, code.message())
}

fn invalid(message: &str) -> Problem {
    Problem::new(ErrorCode::InvalidRequest, message)
}

fn failed(name: Option<TopicName>, id: Uuid, problem: &Problem) -> DeletableTopicResult {
    DeletableTopicResult::default()
        .with_name(name)
        .with_topic_id(id)
        .with_error_code(problem.code.code())
        .with_error_message(message(&problem.message))
}
