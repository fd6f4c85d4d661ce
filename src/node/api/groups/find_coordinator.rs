//! FindCoordinator, versions 0-6: finds the coordinator of a group (type 0), a transactional id
//! (type 1, from version 1 on) or a share group's partition (type 2, from version 6 on). From
//! version 4 on, a request can contain several keys.
//!
//! The coordinator's internal topic is created by the first request. Kafka responds to that request
//! with COORDINATOR_NOT_AVAILABLE, and the client retries. Ottla waits until the topic exists,
//! unless the controller does not respond.

use kafka_protocol::messages::find_coordinator_response::Coordinator;
use kafka_protocol::messages::{BrokerId, FindCoordinatorRequest, FindCoordinatorResponse};
use kafka_protocol::protocol::StrBytes;
use ottla_base::ErrorCode;
use ottla_base::ids::uuid_from_string;
use ottla_coordinator_runtime::group_coordinator::internal_topics::InternalTopic;

use crate::authorizer::{Operation, Resource};
use crate::conversions::text;
use crate::endpoints::{self, Endpoint};
use crate::{Ctx, MaybeReady, client_failover};

// Key types.
const GROUP: i8 = 0;
const TRANSACTION: i8 = 1;
const SHARE: i8 = 2;

/// First version with the key type [`SHARE`].
const SHARE_FROM: i16 = 6;

pub fn handle(ctx: &Ctx, request: FindCoordinatorRequest) -> MaybeReady<FindCoordinatorResponse> {
    let ctx = ctx.clone();
    MaybeReady::later(async move {
        // If a broker has just exited, wait until the controller has fenced it and elected new
        // leaders, so that the response does not name that broker. The filter selects every broker,
        // because any of them may be the coordinator.
        if let Some(fencing) = client_failover::pending_failover(&ctx, &|_, _| true) {
            fencing.await;
        }

        if ctx.api_version < 4 {
            let endpoint = find(&ctx, request.key_type, &request.key).await;
            return single_key_response(endpoint, ctx.api_version);
        }

        let mut coordinators = Vec::with_capacity(request.coordinator_keys.len());
        for key in request.coordinator_keys {
            let endpoint = find(&ctx, request.key_type, &key).await;
            coordinators.push(coordinator(request.key_type, key, endpoint));
        }
        FindCoordinatorResponse::default().with_coordinators(coordinators)
    })
}

/// Returns the endpoint of the leader of the internal partition to which `key` belongs.
async fn find(ctx: &Ctx, key_type: i8, key: &str) -> Result<Endpoint, ErrorCode> {
    authorize_key(ctx, key_type, key)?;
    let topic = match key_type {
        GROUP => InternalTopic::ConsumerOffsets,
        TRANSACTION => InternalTopic::TransactionState,
        SHARE if ctx.api_version >= SHARE_FROM && is_share_key(key) => {
            InternalTopic::ShareGroupState
        }
        // An unknown key type, a malformed share key, or a share key before version 6.
        _ => return Err(ErrorCode::InvalidRequest),
    };

    let config = &*ctx.node.config;
    if ctx.image().topics.by_name(topic.name()).is_none() {
        topic
            .ensure(config, &ctx.node.controller)
            .await
            .map_err(|_| ErrorCode::CoordinatorNotAvailable)?;
    }

    let image = ctx.image();
    let index = match topic {
        InternalTopic::ConsumerOffsets => ctx.node.groups.partition_for(key),
        InternalTopic::TransactionState => ctx.node.transactions.partition_for(key),
        InternalTopic::ShareGroupState => ctx.node.share_persister.local.partition_for_text(key),
    };
    let partition = image
        .partition(topic.name(), index)
        .filter(|partition| partition.has_leader())
        .ok_or(ErrorCode::CoordinatorNotAvailable)?;

    endpoints::broker(ctx, &image, partition.leader)
        .filter(|broker| !broker.fenced)
        .ok_or(ErrorCode::CoordinatorNotAvailable)
}

/// Checks the permission that the key type requires.
fn authorize_key(ctx: &Ctx, key_type: i8, key: &str) -> Result<(), ErrorCode> {
    let (is_allowed, error) = match key_type {
        GROUP => (
            ctx.authorize(Operation::Describe, Resource::Group, key),
            ErrorCode::GroupAuthorizationFailed,
        ),
        TRANSACTION => (
            ctx.authorize(Operation::Describe, Resource::TransactionalId, key),
            ErrorCode::TransactionalIdAuthorizationFailed,
        ),
        SHARE if ctx.api_version >= SHARE_FROM => (
            ctx.authorize_cluster(Operation::ClusterAction),
            ErrorCode::ClusterAuthorizationFailed,
        ),
        // `find` rejects the other key types as invalid.
        _ => return Ok(()),
    };

    if is_allowed { Ok(()) } else { Err(error) }
}

/// Returns whether `key` has the format `group:topic id:partition`.
fn is_share_key(key: &str) -> bool {
    // Split from the right, because the group id may contain colons.
    let mut parts = key.rsplitn(3, ':');
    let partition = parts
        .next()
        .and_then(|partition| partition.parse::<u32>().ok());
    let topic_id = parts.next().and_then(uuid_from_string);
    let group = parts.next().filter(|group| !group.is_empty());

    partition.is_some() && topic_id.is_some() && group.is_some()
}

/// Response for versions 0 to 3.
fn single_key_response(
    endpoint: Result<Endpoint, ErrorCode>,
    version: i16,
) -> FindCoordinatorResponse {
    let error = endpoint.as_ref().err().copied().unwrap_or(ErrorCode::None);
    let (node_id, host, port) = address(endpoint);

    let response = FindCoordinatorResponse::default()
        .with_error_code(error.code())
        .with_node_id(node_id)
        .with_host(host)
        .with_port(port);
    match version {
        0 => response,
        _ => response.with_error_message(Some(text(error.message()))),
    }
}

/// Result of one key, from version 4 on.
fn coordinator(key_type: i8, key: StrBytes, endpoint: Result<Endpoint, ErrorCode>) -> Coordinator {
    let error = endpoint.as_ref().err().copied().unwrap_or(ErrorCode::None);
    let (node_id, host, port) = address(endpoint);

    // Kafka sends a message for these errors only.
    let message = match error {
        ErrorCode::ClusterAuthorizationFailed => error.message(),
        ErrorCode::InvalidRequest if key_type != SHARE => error.message(),
        _ => "",
    };

    Coordinator::default()
        .with_key(key)
        .with_error_code(error.code())
        .with_error_message(Some(text(message)))
        .with_node_id(node_id)
        .with_host(host)
        .with_port(port)
}

/// Returns the node id, host and port for a response, or placeholders after an error.
fn address(endpoint: Result<Endpoint, ErrorCode>) -> (BrokerId, StrBytes, i32) {
    match endpoint {
        Ok(endpoint) => (BrokerId(endpoint.id), endpoint.host, endpoint.port),
        Err(_) => (BrokerId(-1), text(""), -1),
    }
}

#[cfg(test)]
mod tests {
    use super::is_share_key;

    #[test]
    fn keys_of_share_partitions() {
        assert!(is_share_key("g:AAAAAAAAAAAAAAAAAAAAAQ:0"));
        assert!(is_share_key("a:b:AAAAAAAAAAAAAAAAAAAAAQ:17"));
        for key in [
            "",
            "g",
            "g:AAAAAAAAAAAAAAAAAAAAAQ",
            "g:topic:0",
            ":AAAAAAAAAAAAAAAAAAAAAQ:0",
            "g:AAAAAAAAAAAAAAAAAAAAAQ:-1",
        ] {
            assert!(!is_share_key(key), "{key}");
        }
    }
}
