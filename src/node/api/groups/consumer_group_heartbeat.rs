//! ConsumerGroupHeartbeat, versions 0-1: the protocol of consumer group members (KIP-848). Members
//! use it to join, subscribe, revoke and receive partitions, and leave.
//!
//! In version 0 the coordinator generates the member id. From version 1 on, members generate it
//! themselves and can subscribe with a regular expression.

use std::collections::{BTreeMap, BTreeSet};

use kafka_protocol::messages::consumer_group_heartbeat_request as heartbeat_request;
use kafka_protocol::messages::consumer_group_heartbeat_response::{Assignment, TopicPartitions};
use kafka_protocol::messages::{ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse};
use ottla_base::ids::uuid_to_string;
use ottla_base::{ErrorCode, Uuid};
use ottla_coordinator::command::{ConsumerHeartbeat, ConsumerHeartbeatResponse};

use super::common::{
    authorize_describe_topics, client_host, is_consumer_protocol_enabled, owned, owned_option,
    visible_topics,
};
use crate::conversions::text;
use crate::{Ctx, MaybeReady};

/// Member epoch of a member that joins the group.
const JOIN_EPOCH: i32 = 0;
/// Member epoch of a static member that leaves the group and intends to rejoin.
const STATIC_LEAVE_EPOCH: i32 = -2;

pub fn handle(
    ctx: &Ctx,
    request: ConsumerGroupHeartbeatRequest,
) -> MaybeReady<ConsumerGroupHeartbeatResponse> {
    if !is_consumer_protocol_enabled(ctx) {
        return MaybeReady::Now(failed(ErrorCode::UnsupportedVersion, None));
    }
    if !ctx.authorize_member(&request.group_id) {
        return MaybeReady::Now(failed(ErrorCode::GroupAuthorizationFailed, None));
    }

    let topics = request.subscribed_topic_names.iter().flatten();
    if !authorize_describe_topics(ctx, topics.map(|topic| topic.as_str())) {
        return MaybeReady::Now(failed(ErrorCode::TopicAuthorizationFailed, None));
    }

    let heartbeat = command(ctx, &request);
    let assignors = &ctx.node.groups.options().assignors;
    if let Err(rejected) = heartbeat.validate(assignors) {
        return MaybeReady::Now(failed(rejected.error, Some(rejected.message)));
    }

    let result = ctx.node.groups.submit(&request.group_id, heartbeat);
    MaybeReady::later(async move {
        // The outer error means that the coordinator is unavailable, the inner one that the group
        // has rejected the heartbeat.
        match result.await {
            Ok(Ok(accepted)) => response(accepted),
            Ok(Err(rejected)) => failed(rejected.error, Some(rejected.message)),
            Err(error) => failed(error, None),
        }
    })
}

fn command(ctx: &Ctx, request: &ConsumerGroupHeartbeatRequest) -> ConsumerHeartbeat {
    // Only a version 0 heartbeat with one of these epochs gets a generated id. In all other cases
    // an empty id stays empty, and the validation rejects it.
    let may_omit_id =
        ctx.api_version == 0 && matches!(request.member_epoch, JOIN_EPOCH | STATIC_LEAVE_EPOCH);
    let member_id = if request.member_id.is_empty() && may_omit_id {
        uuid_to_string(ottla_base::ids::random_id())
    } else {
        owned(&request.member_id)
    };
    let names = request.subscribed_topic_names.as_ref();

    ConsumerHeartbeat {
        group_id: owned(&request.group_id),
        member_id,
        member_epoch: request.member_epoch,
        instance_id: owned_option(&request.instance_id),
        rack_id: owned_option(&request.rack_id),
        client_id: ctx.client_id().to_owned(),
        client_host: client_host(ctx),
        rebalance_timeout_ms: request.rebalance_timeout_ms,
        topic_names: names.map(|names| names.iter().map(|name| owned(name)).collect()),
        topic_regex: owned_option(&request.subscribed_topic_regex),
        server_assignor: owned_option(&request.server_assignor),
        owned: request.topic_partitions.as_deref().map(owned_partitions),
        visible_topics: visible_topics(ctx),
    }
}

/// Returns the partitions that the member reports as its current assignment, by topic id.
fn owned_partitions(
    topics: &[heartbeat_request::TopicPartitions],
) -> BTreeMap<Uuid, BTreeSet<i32>> {
    let mut owned: BTreeMap<Uuid, BTreeSet<i32>> = BTreeMap::new();
    for topic in topics {
        owned
            .entry(topic.topic_id)
            .or_default()
            .extend(&topic.partitions);
    }
    owned
}

fn response(accepted: ConsumerHeartbeatResponse) -> ConsumerGroupHeartbeatResponse {
    ConsumerGroupHeartbeatResponse::default()
        .with_member_id(Some(text(accepted.member_id)))
        .with_member_epoch(accepted.member_epoch)
        .with_heartbeat_interval_ms(accepted.heartbeat_interval_ms)
        .with_assignment(accepted.assignment.map(assignment))
}

fn assignment(topics: BTreeMap<Uuid, BTreeSet<i32>>) -> Assignment {
    let topics = topics.into_iter().map(|(topic_id, partitions)| {
        TopicPartitions::default()
            .with_topic_id(topic_id)
            .with_partitions(partitions.into_iter().collect())
    });
    Assignment::default().with_topic_partitions(topics.collect())
}

fn failed(error: ErrorCode, message: Option<String>) -> ConsumerGroupHeartbeatResponse {
    ConsumerGroupHeartbeatResponse::default()
        .with_error_code(error.code())
        .with_error_message(message.map(text))
}
