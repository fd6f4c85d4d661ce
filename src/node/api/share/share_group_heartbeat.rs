//! ShareGroupHeartbeat, version 1: the protocol of share group members. Members use it to join,
//! subscribe to topics, receive partitions, and leave.
//!
//! Before a partition is assigned to the group for the first time, its share-partition state must
//! be initialized. The response does not wait for that; the next response contains the partition.

use kafka_protocol::messages::share_group_heartbeat_response::{Assignment, TopicPartitions};
use kafka_protocol::messages::{ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse};
use ottla_base::ErrorCode;
use ottla_coordinator::command::{Partitions, ShareHeartbeat, ShareHeartbeatResponse};

use super::common::{initialize_states, is_share_protocol_enabled};
use crate::conversions::text;
use crate::groups::common::{authorize_describe_topics, client_host, owned, owned_option};
use crate::{Ctx, MaybeReady};

/// Length of a UUID in text form; members generate their own id.
const MEMBER_ID_CHARS_MAX: usize = 36;

pub fn handle(
    ctx: &Ctx,
    request: ShareGroupHeartbeatRequest,
) -> MaybeReady<ShareGroupHeartbeatResponse> {
    if let Err(error) = admit(ctx, &request) {
        return MaybeReady::Now(failed(error, None));
    }

    let heartbeat = command(ctx, &request);
    if let Err(rejected) = heartbeat.validate() {
        return MaybeReady::Now(failed(rejected.error, Some(rejected.message)));
    }

    let group_id = heartbeat.group_id.clone();
    let member_id = heartbeat.member_id.clone();
    let result = ctx.node.groups.submit(&group_id, heartbeat);

    let node = ctx.node.clone();
    MaybeReady::later(async move {
        // The outer error means that the coordinator is unavailable, the inner one that the group
        // has rejected the heartbeat.
        let mut accepted = match result.await {
            Ok(Ok(accepted)) => accepted,
            Ok(Err(rejected)) => return failed(rejected.error, Some(rejected.message)),
            Err(error) => return failed(error, None),
        };

        if let Some(states) = accepted.new_states.take() {
            tokio::spawn(async move { initialize_states(&node, &group_id, states).await });
        }
        response(member_id, accepted)
    })
}

/// Rejects invalid requests before they reach the group, without an error message, as in Kafka.
fn admit(ctx: &Ctx, request: &ShareGroupHeartbeatRequest) -> Result<(), ErrorCode> {
    if !is_share_protocol_enabled(ctx) {
        return Err(ErrorCode::UnsupportedVersion);
    }
    if !ctx.authorize_member(&request.group_id) {
        return Err(ErrorCode::GroupAuthorizationFailed);
    }

    // Kafka measures the length of a Java string, which counts UTF-16 code units.
    let id_chars = request.member_id.encode_utf16().count();
    if !(1..=MEMBER_ID_CHARS_MAX).contains(&id_chars) {
        return Err(ErrorCode::InvalidRequest);
    }

    let topics = request.subscribed_topic_names.iter().flatten();
    if !authorize_describe_topics(ctx, topics.map(|topic| topic.as_str())) {
        return Err(ErrorCode::TopicAuthorizationFailed);
    }

    Ok(())
}

fn command(ctx: &Ctx, request: &ShareGroupHeartbeatRequest) -> ShareHeartbeat {
    let names = request.subscribed_topic_names.as_ref();
    ShareHeartbeat {
        group_id: owned(&request.group_id),
        member_id: owned(&request.member_id),
        member_epoch: request.member_epoch,
        rack_id: owned_option(&request.rack_id),
        client_id: ctx.client_id().to_owned(),
        client_host: client_host(ctx),
        topic_names: names.map(|names| names.iter().map(|name| owned(name)).collect()),
    }
}

fn response(member_id: String, accepted: ShareHeartbeatResponse) -> ShareGroupHeartbeatResponse {
    ShareGroupHeartbeatResponse::default()
        .with_member_id(Some(text(member_id)))
        .with_member_epoch(accepted.member_epoch)
        .with_heartbeat_interval_ms(accepted.heartbeat_interval_ms)
        .with_assignment(accepted.assignment.map(assignment))
}

fn assignment(partitions: Partitions) -> Assignment {
    let topics = partitions.into_iter().map(|(topic_id, partitions)| {
        TopicPartitions::default()
            .with_topic_id(topic_id)
            .with_partitions(partitions.into_iter().collect())
    });
    Assignment::default().with_topic_partitions(topics.collect())
}

fn failed(error: ErrorCode, message: Option<String>) -> ShareGroupHeartbeatResponse {
    ShareGroupHeartbeatResponse::default()
        .with_error_code(error.code())
        .with_error_message(message.map(text))
}
