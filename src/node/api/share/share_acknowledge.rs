//! ShareAcknowledge, versions 1-2 (KIP-932): acknowledges records that a member has acquired.
//!
//! Version 2 adds the renewal of acquisition locks (KIP-1222). Epoch −1 closes the session.

use ottla_base::ErrorCode;
use ottla_wire::TopicKey;
use ottla_wire::messages::share_acknowledge::{
    LeaderIdAndEpoch, NodeEndpoint, PartitionData, ShareAcknowledgeRequest,
    ShareAcknowledgeResponse, ShareAcknowledgeTopicResponse,
};

use super::acknowledgements::{Acknowledged, Acknowledger};
use super::member::{member, settings};
use super::sessions::FINAL_EPOCH;
use crate::data::partition_lookup;
use crate::endpoints::Endpoint;
use crate::{Ctx, MaybeReady};

pub fn handle(ctx: &Ctx, request: ShareAcknowledgeRequest) -> MaybeReady<ShareAcknowledgeResponse> {
    let epoch = request.share_session_epoch;
    let member = match member(ctx, request.group_id, request.member_id) {
        Ok(member) => member,
        Err(error) => return MaybeReady::Now(failed(error)),
    };
    if let Err(error) = ctx.node.shares.accept_epoch(&member, epoch) {
        return MaybeReady::Now(failed(error));
    }

    let settings = settings(ctx, &member.group_id);
    let acknowledger = Acknowledger {
        ctx,
        member: &member,
        settings: &settings,
        is_renewal: request.is_renew_ack,
    };
    let acknowledged = acknowledger.apply(&request.topics);

    let ctx = ctx.clone();
    MaybeReady::later(async move {
        let acknowledged = acknowledged.await;
        if epoch == FINAL_EPOCH {
            ctx.node.shares.close(&member);
        }
        response(&ctx, acknowledged, settings.lock_duration_ms)
    })
}

fn response(
    ctx: &Ctx,
    acknowledged: Vec<Acknowledged>,
    lock_duration_ms: i32,
) -> ShareAcknowledgeResponse {
    let mut endpoints = Vec::new();
    let mut responses: Vec<ShareAcknowledgeTopicResponse> = Vec::new();

    for result in acknowledged {
        let topic_id = result.partition.topic_id;
        let partition = partition_response(ctx, result, &mut endpoints);

        // Consecutive partitions of a topic share one entry.
        match responses.last_mut() {
            Some(topic) if topic.topic_id == topic_id => topic.partitions.push(partition),
            _ => responses.push(ShareAcknowledgeTopicResponse {
                topic_id,
                partitions: vec![partition],
            }),
        }
    }

    ShareAcknowledgeResponse {
        error_code: ErrorCode::None.code(),
        acquisition_lock_timeout_ms: lock_duration_ms,
        responses,
        node_endpoints: endpoints.into_iter().map(node_endpoint).collect(),
        ..ShareAcknowledgeResponse::default()
    }
}

/// Converts the result of a partition. If the response names the current leader, its endpoint is
/// added to `endpoints`.
fn partition_response(
    ctx: &Ctx,
    result: Acknowledged,
    endpoints: &mut Vec<Endpoint>,
) -> PartitionData {
    let key = TopicKey::Id(result.partition.topic_id);
    let index = result.partition.partition;

    let mut current_leader = LeaderIdAndEpoch::default();
    if let Some(hint) = partition_lookup::hint_after(ctx, result.error, &key, index) {
        current_leader = LeaderIdAndEpoch {
            leader_id: hint.leader_id,
            leader_epoch: hint.leader_epoch,
        };
        partition_lookup::add_endpoint(endpoints, hint.endpoint);
    }

    PartitionData {
        partition_index: index,
        error_code: result.error.code(),
        error_message: result.message,
        current_leader,
    }
}

fn node_endpoint(endpoint: Endpoint) -> NodeEndpoint {
    NodeEndpoint {
        node_id: endpoint.id,
        host: endpoint.host.to_string(),
        port: endpoint.port,
        rack: endpoint.rack.map(|rack| rack.to_string()),
    }
}

fn failed(error: ErrorCode) -> ShareAcknowledgeResponse {
    ShareAcknowledgeResponse {
        error_code: error.code(),
        ..ShareAcknowledgeResponse::default()
    }
}
