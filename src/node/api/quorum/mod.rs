//! Quorum APIs on controller listeners: brokers replicate the metadata log, and controllers
//! register, vote and announce leaders. One file per API; Fetch requests are handled by
//! [`metadata_fetch`].
//!
//! [`ottla_metadata::raft`] implements the protocol. Apache Kafka's nodes terminate when a response
//! contradicts their state. Each response therefore contains the leader, its epoch and its
//! endpoint.
//!
//! Operators can send voter changes to any broker.
//!
//! If this node is the only voter, it rejects every claim of leadership and every vote request.
//! Such requests come from another quorum and must not disturb this one.

pub mod add_raft_voter;
pub mod begin_quorum_epoch;
pub mod controller_registration;
pub mod end_quorum_epoch;
pub mod fetch_snapshot;
pub mod metadata_fetch;
pub mod remove_raft_voter;
pub mod update_raft_voter;
pub mod vote;

use std::cmp::Ordering;
use std::sync::Arc;

use kafka_protocol::messages::BrokerId;
use kafka_protocol::protocol::StrBytes;
use ottla_base::ErrorCode;
use ottla_base::ids::METADATA_TOPIC;
use ottla_config::Address;
use ottla_kraft::ControllerHandle;
use ottla_kraft::controller_loop::KnownLeader;
use ottla_kraft::metadata_log::leading::LeaderLog;
use ottla_metadata::Problem;
use ottla_metadata::raft::{PartitionResponse, ReplicaKey};

use super::Ctx;
use super::authorizer::Operation;
use super::endpoints;

/// Leader of the metadata log in responses; the id is −1 if there is none.
struct Leader {
    id: BrokerId,
    epoch: i32,
    /// Endpoint of the leader, if known.
    endpoint: Option<(StrBytes, u16)>,
}

impl Leader {
    /// Returns the leader that this node knows, for a response to `requester`.
    ///
    /// A rejection never names `requester` itself as the leader. The requester may have resigned
    /// without this node knowing it yet, and the response would then contradict its state.
    fn for_requester(ctx: &Ctx, requester: BrokerId, is_refused: bool) -> Self {
        let known_leader = ctx
            .node
            .controller
            .local_handle()
            .map(ControllerHandle::known_leader);
        let KnownLeader {
            epoch,
            leader_id,
            address,
            ..
        } = known_leader.unwrap_or_default();

        let leader_id = match leader_id {
            Some(id) if is_refused && id == requester.0 => None,
            id => id,
        };
        Self::new(ctx, leader_id, epoch, address)
    }

    fn from_response(ctx: &Ctx, response: &PartitionResponse) -> Self {
        Self::new(
            ctx,
            response.leader_id,
            response.epoch,
            response.address.clone(),
        )
    }

    /// A leader without a known endpoint is left out, because the client could not connect to it.
    fn new(ctx: &Ctx, id: Option<i32>, epoch: i32, address: Option<Address>) -> Self {
        let unknown = Self {
            id: BrokerId(-1),
            epoch,
            endpoint: None,
        };
        let Some(id) = id else {
            return unknown;
        };

        let endpoint = if id == ctx.node.config.node_id {
            endpoints::own_controller(ctx)
        } else if let Some(address) = address_for_listener(ctx, id, address) {
            (StrBytes::from_string(address.host), address.port)
        } else {
            return unknown;
        };

        Self {
            id: BrokerId(id),
            epoch,
            endpoint: Some(endpoint),
        }
    }
}

/// Returns the address of controller `id` on the listener on which the request arrived.
///
/// `first_address` is the address that this node uses to connect to that controller. It belongs to
/// the first listener in `controller.listener.names`. For other listeners, the address comes from
/// the voter set or else from the controller's registration.
fn address_for_listener(ctx: &Ctx, id: i32, first_address: Option<Address>) -> Option<Address> {
    let listener = &ctx.connection.listener.name;
    if ctx.node.config.listeners.controller_names.first() == Some(listener) {
        return first_address;
    }

    let image = ctx.image();
    let voter = image.voters.iter().find(|voter| voter.id == id);
    if let Some(address) = voter.and_then(|voter| voter.address(listener)) {
        return Some(address);
    }

    let registration = image.controllers.get(&id)?;
    let endpoint = registration
        .endpoints
        .iter()
        .find(|endpoint| endpoint.name == *listener)?;
    Some(Address {
        host: endpoint.host.clone(),
        port: endpoint.port,
    })
}

/// Returns the metadata log, from which followers fetch, if this node is the leader in `epoch`.
fn leader_log(ctx: &Ctx, epoch: i32) -> Result<Arc<LeaderLog>, ErrorCode> {
    let controller = ctx
        .node
        .controller
        .local_handle()
        .map_err(|problem| problem.code)?;
    let known_leader = controller.known_leader();

    // `led` is set only while this node is the leader.
    match (epoch.cmp(&known_leader.epoch), known_leader.led) {
        (Ordering::Less, _) => Err(ErrorCode::FencedLeaderEpoch),
        (Ordering::Greater, _) => Err(ErrorCode::UnknownLeaderEpoch),
        (Ordering::Equal, None) => Err(ErrorCode::NotLeaderOrFollower),
        (Ordering::Equal, Some(log)) => Ok(log),
    }
}

/// Rejects a claim of leadership or a vote request in `epoch` if this node is the only voter. The
/// sender then belongs to another quorum.
fn reject_other_leader(controller: &ControllerHandle, epoch: i32) -> Option<PartitionResponse> {
    let known_leader = controller.known_leader();
    if !known_leader.is_only_voter {
        return None;
    }

    let error = if epoch < known_leader.epoch {
        ErrorCode::FencedLeaderEpoch
    } else {
        ErrorCode::InconsistentVoterSet
    };
    Some(PartitionResponse {
        error,
        epoch: known_leader.epoch,
        leader_id: known_leader.leader_id,
        address: known_leader.address,
        vote_granted: false,
    })
}

/// Returns the replica to which the request is addressed; `None` if the id is -1, as in version 0,
/// which lacks the field.
fn addressed_voter(id: BrokerId, directory_id: ottla_base::Uuid) -> Option<ReplicaKey> {
    let id = id.0;
    (id >= 0).then_some(ReplicaKey { id, directory_id })
}

/// First version whose responses contain the endpoint of the leader.
const ENDPOINTS_FROM: i16 = 1;

/// Adds the endpoint of the leader to a response if the version supports it. A macro, because each
/// API has its own but identical types.
macro_rules! with_endpoint {
    ($ctx:expr, $leader:expr, $response:expr, $endpoint:ty) => {{
        let leader = $leader;
        let response = $response;
        match leader.endpoint {
            Some((host, port)) if $ctx.api_version >= super::ENDPOINTS_FROM => {
                let endpoint = <$endpoint>::default()
                    .with_node_id(leader.id)
                    .with_host(host)
                    .with_port(port);
                response.with_node_endpoints(vec![endpoint])
            }
            _ => response,
        }
    }};
}
use with_endpoint;

/// Handles Vote, BeginQuorumEpoch or EndQuorumEpoch, whose messages have the same structure but
/// different types.
///
/// - `$response` is the type of the response, and `$parts` the module of its nested types.
/// - `$submit` is an async function of `(ctx, controller, request, partition)`. It passes the only
///   partition of the request to the controller.
/// - `$finish` is a function of `(response partition, controller result)`. It adds the fields that
///   only this API has, such as `vote_granted`.
macro_rules! respond {
    ($ctx:expr, $request:expr, $response:ident, $parts:ident, $submit:expr, $finish:expr) => {{
        let ctx = $ctx.clone();
        let mut request = $request;

        let try_respond = async move {
            super::check_replica(&ctx, request.cluster_id.as_ref())?;
            let topic = super::only(std::mem::take(&mut request.topics))?;
            let partition = super::only(topic.partitions)?;
            if !super::is_metadata(&topic.topic_name, partition.partition_index) {
                return Err(ErrorCode::InvalidRequest);
            }

            let controller = match ctx.node.controller.local_handle() {
                Ok(controller) => controller,
                Err(problem) => return Err(problem.code),
            };
            let result = $submit(&ctx, controller, request, partition).await?;

            let leader = super::Leader::from_response(&ctx, &result);
            let partition = $parts::PartitionData::default()
                .with_error_code(result.error.code())
                .with_leader_id(leader.id)
                .with_leader_epoch(leader.epoch);
            let topic = $parts::TopicData::default()
                .with_topic_name(topic.topic_name)
                .with_partitions(vec![$finish(partition, &result)]);
            let response = $response::default().with_topics(vec![topic]);
            let response = super::with_endpoint!(ctx, leader, response, $parts::NodeEndpoint);
            Ok::<$response, ErrorCode>(response)
        };

        $crate::MaybeReady::later(async move {
            match try_respond.await {
                Ok(response) => response,
                Err(error) => $response::default().with_error_code(error.code()),
            }
        })
    }};
}
use respond;

/// Returns the address of a leader: its endpoint on the first listener in
/// `controller.listener.names`.
macro_rules! address_in {
    ($ctx:expr, $endpoints:expr) => {{
        let names = &$ctx.node.config.listeners.controller_names;
        let endpoint = $endpoints
            .iter()
            .find(|endpoint| names.first().is_some_and(|name| **name == *endpoint.name));
        endpoint.map(|endpoint| ottla_config::Address {
            host: endpoint.host.to_string(),
            port: endpoint.port,
        })
    }};
}
use address_in;

/// Checks the permission and the cluster id of a request from another replica of the metadata log.
fn check_replica(ctx: &Ctx, cluster_id: Option<&StrBytes>) -> Result<(), ErrorCode> {
    if !ctx.authorize_cluster(Operation::ClusterAction) {
        // Apache Kafka's nodes terminate on an authorization error. Until this node has loaded the
        // ACLs from the metadata log, it therefore returns BROKER_NOT_AVAILABLE, which can be
        // retried. The offset of the image is negative until the first metadata has been applied.
        let has_loaded_acls = ctx.image().offset >= 0;
        return Err(if has_loaded_acls {
            ErrorCode::ClusterAuthorizationFailed
        } else {
            ErrorCode::BrokerNotAvailable
        });
    }

    match cluster_id {
        Some(id) if **id != *ctx.node.cluster_id => Err(ErrorCode::InconsistentClusterId),
        _ => Ok(()),
    }
}

/// Checks the permission for changes of the voters and the cluster id.
fn check_operator(ctx: &Ctx, cluster_id: Option<&str>) -> Result<(), Problem> {
    ctx.check_cluster(Operation::Alter)?;

    match cluster_id {
        Some(id) if *id != *ctx.node.cluster_id => {
            let message = format!(
                "The given id \"{id}\" doesn't match the cluster id \"{}\"",
                ctx.node.cluster_id
            );
            Err(Problem::new(ErrorCode::InconsistentClusterId, message))
        }
        _ => Ok(()),
    }
}

/// The quorum has a single partition. Requests for any other are rejected as a whole.
fn is_metadata(topic: &str, partition: i32) -> bool {
    topic == METADATA_TOPIC && partition == 0
}

/// Returns the element of a list that must have exactly one.
fn only<T>(mut list: Vec<T>) -> Result<T, ErrorCode> {
    if list.len() > 1 {
        return Err(ErrorCode::InvalidRequest);
    }
    list.pop().ok_or(ErrorCode::InvalidRequest)
}
