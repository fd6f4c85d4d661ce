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

const STRICT_QUOTA_FROM: i16 = 5;

pub fn handle(ctx: &Ctx, request: DeleteTopicsRequest) -> MaybeReady<DeleteTopicsResponse> {
    let requested = requested_topics(request);
    if !ctx.node.config.get(keys::DELETE_TOPIC_ENABLE) {
        return MaybeReady::Now(response(disabled(ctx, &requested)));
    }
    let resolved = resolve(&Permissions::of(ctx), &ctx.image(), &requested);
    let ctx = ctx.clone();
    MaybeReady::later(async move { response(delete(&ctx, resolved).await) })
}

/// Converts the topics of a request to the format of version 6.
fn requested_topics(request: DeleteTopicsRequest) -> Vec<DeleteTopicState> {
    let names = request.topic_names.into_iter();
    let names = names.map(|name| DeleteTopicState::default().with_name(Some(name)));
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
    on_all: bool,
}

impl<'a> Permissions<'a> {
    fn of(ctx: &'a Ctx) -> Self {
        let on_all = ctx.allows_on_cluster(Operation::Delete);
        Self { ctx, on_all }
    }

    /// Returns whether the client may describe the topic, and whether it may delete it. Checks
    /// both, so that the log has the same denials as in Kafka.
    fn on(&self, topic: &str) -> (bool, bool) {
        let may_describe =
            self.on_all || self.ctx.audit(Operation::Describe, Resource::Topic, topic);
        let may_delete = self.on_all
            || self
                .ctx
                .authorize(Operation::Delete, Resource::Topic, topic);
        (may_describe, may_delete)
    }
}

/// Resolves the topics of the request. Duplicates get a single result.
fn resolve(
    permissions: &Permissions<'_>,
    image: &Image,
    requested: &[DeleteTopicState],
) -> Vec<Resolved> {
    let mut resolved: Vec<Resolved> = Vec::with_capacity(requested.len());
    let mut positions = HashMap::new();
    for topic in requested {
        let one = resolve_one(permissions, image, topic);
        // A name and an id can refer to the same topic.
        let key = match &one {
            Ok((_, id)) => (None, *id),
            Err(_) => (topic.name.clone(), topic.topic_id),
        };
        let (position, earlier) = *positions.entry(key).or_insert((resolved.len(), topic));
        match resolved.get_mut(position) {
            Some(first) => *first = Err(repeated(topic, earlier, one)),
            None => resolved.push(one),
        }
    }
    resolved
}

fn repeated(
    requested: &DeleteTopicState,
    earlier: &DeleteTopicState,
    resolved: Resolved,
) -> DeletableTopicResult {
    match resolved {
        Ok((name, id)) if requested.name != earlier.name => failed(
            Some(name),
            id,
            &invalid("The provided topic name maps to an ID that was already supplied."),
        ),
        _ if requested.name.is_none() => {
            failed(None, requested.topic_id, &invalid("Duplicate topic id."))
        }
        _ => failed(
            requested.name.clone(),
            requested.topic_id,
            &invalid("Duplicate topic name."),
        ),
    }
}

fn resolve_one(
    permissions: &Permissions<'_>,
    image: &Image,
    requested: &DeleteTopicState,
) -> Resolved {
    let (name, id) = (requested.name.clone(), requested.topic_id);
    match (&name, id.is_nil()) {
        (Some(_), false) => Err(failed(
            name,
            id,
            &invalid("You may not specify both topic name and topic id."),
        )),
        (None, true) => Err(failed(
            name,
            id,
            &invalid("Neither topic name nor id were specified."),
        )),
        (Some(topic_name), true) => {
            match (image.topics.by_name(topic_name), permissions.on(topic_name)) {
                (Some(topic), (true, true)) => Ok((topic_name.clone(), topic.id)),
                (Some(_), _) | (None, (false, _)) => Err(failed(name, id, &unauthorized())),
                (None, _) => Err(failed(
                    name,
                    id,
                    &Problem::new(ErrorCode::UnknownTopicOrPartition, UNKNOWN_NAME),
                )),
            }
        }
        (None, false) => match image.topics.by_id(id) {
            Some(topic) => match permissions.on(&topic.name) {
                (_, true) => Ok((topic_name(&topic.name), id)),
                (may_describe, false) => {
                    let name = may_describe.then(|| topic_name(&topic.name));
                    Err(failed(name, id, &unauthorized()))
                }
            },
            None => Err(failed(
                name,
                id,
                &Problem::new(ErrorCode::UnknownTopicId, UNKNOWN_ID),
            )),
        },
    }
}

async fn delete(ctx: &Ctx, resolved: Vec<Resolved>) -> Vec<DeletableTopicResult> {
    let ids: Vec<Uuid> = resolved.iter().flatten().map(|(_, id)| *id).collect();
    let outcomes: HashMap<Uuid, Result<(), Problem>> = if ids.is_empty() {
        HashMap::new()
    } else {
        let (controller, quota) = (
            &ctx.node.controller,
            ctx.partition_changes(STRICT_QUOTA_FROM),
        );
        let topic_ids = ids.clone();
        let written = controller.write(move |c, image, _now_ms| {
            c.delete_topics(image, &topic_ids, &mut |partitions| {
                quota.permit(partitions)
            })
        });
        match written.await {
            Ok(results) => results.into_iter().collect(),
            Err(error) => ids
                .iter()
                .map(|id| (*id, Err(Problem::new(error, ""))))
                .collect(),
        }
    };
    let result = |resolved: Resolved| match resolved {
        Err(refused) => refused,
        Ok((name, id)) => match outcomes.get(&id) {
            Some(Err(problem)) => failed(Some(name), id, problem),
            _ => DeletableTopicResult::default()
                .with_name(Some(name))
                .with_topic_id(id),
        },
    };
    resolved.into_iter().map(result).collect()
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

const UNKNOWN_NAME: &str = "This server does not host this topic-partition.";
const UNKNOWN_ID: &str = "This server does not host this topic ID.";
