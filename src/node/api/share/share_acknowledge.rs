//! ShareAcknowledge, versions 1-2 (KIP-932): acknowledges records that a member has acquired.
//!
//! Version 2 adds the renewal of acquisition locks (KIP-1222). Epoch −1 closes the session.

use kafka_protocol::protocol::StrBytes;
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
    let asks = member(ctx, request.group_id, request.member_id)
        .and_then(|member| ctx.node.shares.check(&member, epoch).map(|()| member));
    let member = match asks {
        Ok(member) => member,
        Err(error) => {
            return MaybeReady::Now(ShareAcknowledgeResponse {
                error_code: error.code(),
                ..ShareAcknowledgeResponse::default()
            });
        }
    };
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
    for Acknowledged {
        partition,
        error,
        message,
    } in acknowledged
    {
        let mut current_leader = LeaderIdAndEpoch::default();
        let key = TopicKey::Id(partition.topic_id);
        if let Some(hint) = partition_lookup::hint_after(ctx, error, &key, partition.partition) {
            current_leader = LeaderIdAndEpoch {
                leader_id: hint.leader_id,
                leader_epoch: hint.leader_epoch,
            };
            partition_lookup::add_endpoint(&mut endpoints, hint.endpoint);
        }
        let partition_response = PartitionData {
            partition_index: partition.partition,
            error_code: error.code(),
            error_message: message,
            current_leader,
        };
        match responses.last_mut() {
            Some(topic) if topic.topic_id == partition.topic_id => {
                topic.partitions.push(partition_response)
            }
            _ => responses.push(ShareAcknowledgeTopicResponse {
                topic_id: partition.topic_id,
                partitions: vec![partition_response],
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

fn node_endpoint(endpoint: Endpoint) -> NodeEndpoint {
    let text = |text: &StrBytes| text.to_string();
    NodeEndpoint {
        node_id: endpoint.id,
        host: text(&endpoint.host),
        port: endpoint.port,
        rack: endpoint.rack.as_ref().map(text),
    }
}
