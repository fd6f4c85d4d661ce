//! Requests between controllers. Vote (52), BeginQuorumEpoch (53) and EndQuorumEpoch (54) elect the
//! leader, with the types of [`ottla_metadata::raft`]. Other controllers register with the active
//! one through ControllerRegistration (70), and manage their membership as voters through
//! AddRaftVoter (80), RemoveRaftVoter (81) and UpdateRaftVoter (82).

use std::fmt::Display;
use std::time::Duration;

use kafka_protocol::messages::controller_registration_request::{Feature, Listener};
use kafka_protocol::messages::{
    ApiVersionsRequest, BeginQuorumEpochRequest, BrokerId, ControllerRegistrationRequest,
    EndQuorumEpochRequest, RemoveRaftVoterRequest, TopicName, UpdateRaftVoterRequest,
    UpdateRaftVoterResponse, VoteRequest, begin_quorum_epoch_request as begin,
    end_quorum_epoch_request as end, update_raft_voter_request as update, vote_request as vote,
};
use kafka_protocol::protocol::StrBytes;
use ottla_base::ErrorCode;
use ottla_base::ids::METADATA_TOPIC;
use ottla_config::Address;
use ottla_metadata::Problem;
use ottla_metadata::image::Voter;
use ottla_metadata::raft::{Call, PartitionResponse, ReplicaKey, Request, Response};
use ottla_metadata::records::RegisterControllerRecord;
use ottla_wire::WireError;
use ottla_wire::messages::add_raft_voter::{self, AddRaftVoterRequest};

use super::active_controller::ActiveController;
use super::controller_calls::{check, text, transport_problem};
use super::fetch::error;
use super::{Peer, PeerError};

/// Identity of this node in requests to the quorum.
#[derive(Clone, Debug)]
pub struct Caller {
    pub cluster_id: String,
    pub key: ReplicaKey,
    /// Listener name, host and port of the endpoints at which this node is reachable as the leader.
    pub endpoints: Vec<(String, String, u16)>,
}

impl Peer {
    /// Sends a quorum request to this peer. An invalid response is treated like a lost one.
    pub async fn call_voter(&self, me: &Caller, call: &Call, limit: Duration) -> Response {
        // The top-level error code, and the result for the metadata partition.
        let result = match &call.request {
            Request::Vote { .. } => {
                let response = self.call(&vote_request(me, call), limit).await;
                response.map(|response| (response.error_code, voted(response)))
            }
            Request::BeginQuorumEpoch { epoch } => {
                let response = self.call(&begin_request(me, call, *epoch), limit).await;
                response.map(|response| (response.error_code, begin_epoch_response(response)))
            }
            Request::EndQuorumEpoch { epoch, preferred } => {
                let response = self.call(&end_request(me, *epoch, preferred), limit).await;
                response.map(|response| (response.error_code, ended(response)))
            }
            Request::UpdateRaftVoter { epoch, voter } => {
                let response = self.call(&update_request(me, *epoch, voter), limit).await;
                response.map(|response| (response.error_code, updated(response)))
            }
            // The response does not contain the leader. The metadata log shows whether the change
            // was made.
            Request::AddRaftVoter { voter } => {
                let response = self.call(&add_request(me, voter, limit), limit).await;
                response.map(|response| (response.error_code, None))
            }
            Request::RemoveRaftVoter { voter } => {
                let request = RemoveRaftVoterRequest::default()
                    .with_cluster_id(Some(text(&me.cluster_id)))
                    .with_voter_id(voter.id)
                    .with_voter_directory_id(voter.directory_id);
                let response = self.call(&request, limit).await;
                response.map(|response| (response.error_code, None))
            }
        };
        match result {
            Ok((code, partition)) => {
                self.check_errors([partition
                    .as_ref()
                    .map_or(error(code), |partition| partition.error)]);
                partition.map_or(Response::Failed, Response::Partition)
            }
            Err(PeerError::UnsupportedVersion { .. }) => Response::Unsupported,
            // The newest common version cannot encode the request, for example a pre-vote.
            Err(PeerError::Wire {
                source: WireError::Unencodable(_),
                ..
            }) => Response::Unsupported,
            Err(error) => {
                self.log_failure("request to a voter failed", &error);
                Response::Failed
            }
        }
    }

    /// Returns the minimum and maximum level of a feature that the node supports, or zeros if it
    /// does not know the feature.
    pub async fn feature_levels(
        &self,
        feature: &str,
        limit: Duration,
    ) -> Result<(i16, i16), Problem> {
        let request = ApiVersionsRequest::default()
            .with_client_software_name(StrBytes::from_static_str("ottla"))
            .with_client_software_version(StrBytes::from_static_str(env!("CARGO_PKG_VERSION")));
        let failed = |why: &dyn Display| {
            let message =
                format!("Aborted add voter operation since API_VERSIONS returned an error {why}");
            Problem::new(ErrorCode::RequestTimedOut, message)
        };
        let response = self
            .call(&request, limit)
            .await
            .map_err(|error| failed(&error))?;
        let code = error(response.error_code);
        code.into_result().map_err(|code| failed(&code.name()))?;
        let range = response
            .supported_features
            .iter()
            .find(|range| &*range.name == feature);
        Ok(range.map_or((0, 0), |range| (range.min_version, range.max_version)))
    }
}

impl ActiveController {
    /// Registers this controller in the metadata log.
    pub async fn register_controller(
        &self,
        controller: &RegisterControllerRecord,
        limit: Duration,
    ) -> Result<(), Problem> {
        let listeners = controller.end_points.iter().map(|endpoint| {
            Listener::default()
                .with_name(text(&endpoint.name))
                .with_host(text(&endpoint.host))
                .with_port(endpoint.port)
                .with_security_protocol(endpoint.security_protocol)
        });
        let features = controller.features.iter().map(|feature| {
            Feature::default()
                .with_name(text(&feature.name))
                .with_min_supported_version(feature.min_supported_version)
                .with_max_supported_version(feature.max_supported_version)
        });
        let request = ControllerRegistrationRequest::default()
            .with_controller_id(controller.controller_id)
            .with_incarnation_id(controller.incarnation_id)
            .with_listeners(listeners.collect())
            .with_features(features.collect());
        let response = self
            .call_until_response(&request, limit, |response| response.error_code)
            .await;
        check(response.map_err(transport_problem)?.error_code)
    }
}

fn metadata() -> TopicName {
    TopicName(StrBytes::from_static_str(METADATA_TOPIC))
}

fn vote_request(me: &Caller, call: &Call) -> VoteRequest {
    let mut partition = vote::PartitionData::default()
        .with_replica_id(BrokerId(me.key.id))
        .with_replica_directory_id(me.key.directory_id)
        .with_voter_directory_id(call.to.directory_id);
    if let Request::Vote {
        epoch,
        last_epoch,
        end_offset,
        pre_vote,
    } = &call.request
    {
        partition = partition
            .with_replica_epoch(*epoch)
            .with_last_offset_epoch(*last_epoch)
            .with_last_offset(*end_offset)
            .with_pre_vote(*pre_vote);
    }
    let topic = vote::TopicData::default()
        .with_topic_name(metadata())
        .with_partitions(vec![partition]);
    VoteRequest::default()
        .with_cluster_id(Some(text(&me.cluster_id)))
        .with_voter_id(BrokerId(call.to.id))
        .with_topics(vec![topic])
}

fn begin_request(me: &Caller, call: &Call, epoch: i32) -> BeginQuorumEpochRequest {
    let partition = begin::PartitionData::default()
        .with_voter_directory_id(call.to.directory_id)
        .with_leader_id(BrokerId(me.key.id))
        .with_leader_epoch(epoch);
    let topic = begin::TopicData::default()
        .with_topic_name(metadata())
        .with_partitions(vec![partition]);
    let endpoints = me.endpoints.iter().map(|(name, host, port)| {
        begin::LeaderEndpoint::default()
            .with_name(text(name))
            .with_host(text(host))
            .with_port(*port)
    });
    BeginQuorumEpochRequest::default()
        .with_cluster_id(Some(text(&me.cluster_id)))
        .with_voter_id(BrokerId(call.to.id))
        .with_topics(vec![topic])
        .with_leader_endpoints(endpoints.collect())
}

fn end_request(me: &Caller, epoch: i32, preferred: &[ReplicaKey]) -> EndQuorumEpochRequest {
    let candidates = preferred.iter().map(|key| {
        end::ReplicaInfo::default()
            .with_candidate_id(BrokerId(key.id))
            .with_candidate_directory_id(key.directory_id)
    });
    let partition = end::PartitionData::default()
        .with_leader_id(BrokerId(me.key.id))
        .with_leader_epoch(epoch)
        .with_preferred_candidates(candidates.collect());
    let topic = end::TopicData::default()
        .with_topic_name(metadata())
        .with_partitions(vec![partition]);
    let endpoints = me.endpoints.iter().map(|(name, host, port)| {
        end::LeaderEndpoint::default()
            .with_name(text(name))
            .with_host(text(host))
            .with_port(*port)
    });
    EndQuorumEpochRequest::default()
        .with_cluster_id(Some(text(&me.cluster_id)))
        .with_topics(vec![topic])
        .with_leader_endpoints(endpoints.collect())
}

fn update_request(me: &Caller, epoch: i32, voter: &Voter) -> UpdateRaftVoterRequest {
    let listeners = voter.endpoints.iter().map(|(name, host, port)| {
        update::Listener::default()
            .with_name(text(name))
            .with_host(text(host))
            .with_port(*port)
    });
    let levels = update::KRaftVersionFeature::default()
        .with_min_supported_version(voter.kraft_versions.0)
        .with_max_supported_version(voter.kraft_versions.1);
    UpdateRaftVoterRequest::default()
        .with_cluster_id(Some(text(&me.cluster_id)))
        .with_current_leader_epoch(epoch)
        .with_voter_id(voter.id)
        .with_voter_directory_id(voter.directory_id)
        .with_listeners(listeners.collect())
        .with_k_raft_version_feature(levels)
}

/// Builds an AddRaftVoter request that the leader answers before the change is committed. This node
/// learns from the metadata log whether it has become a voter.
fn add_request(me: &Caller, voter: &Voter, limit: Duration) -> AddRaftVoterRequest {
    let listeners = voter
        .endpoints
        .iter()
        .map(|(name, host, port)| add_raft_voter::Listener {
            name: name.clone(),
            host: host.clone(),
            port: *port,
        });
    AddRaftVoterRequest {
        cluster_id: Some(me.cluster_id.clone()),
        timeout_ms: i32::try_from(limit.as_millis()).unwrap_or(i32::MAX),
        voter_id: voter.id,
        voter_directory_id: voter.directory_id,
        listeners: listeners.collect(),
        ack_when_committed: false,
    }
}

/// Extracts the result for the single partition, and the address of the leader that it names. This
/// is a macro because each API has its own types with the same fields.
macro_rules! partition_response {
    ($response:expr, $granted:expr) => {{
        let response = $response;
        let endpoints = response.node_endpoints;
        let topic = response.topics.into_iter().next();
        let partition = topic.and_then(|topic| topic.partitions.into_iter().next());
        partition
            .filter(|_| response.error_code == 0)
            .map(|partition| {
                let leader = partition.leader_id;
                let at = endpoints.iter().find(|endpoint| endpoint.node_id == leader);
                PartitionResponse {
                    error: error(partition.error_code),
                    epoch: partition.leader_epoch,
                    leader_id: (leader.0 >= 0).then_some(leader.0),
                    address: at.map(|endpoint| Address {
                        host: endpoint.host.to_string(),
                        port: endpoint.port,
                    }),
                    vote_granted: $granted(&partition),
                }
            })
    }};
}

fn voted(response: kafka_protocol::messages::VoteResponse) -> Option<PartitionResponse> {
    use kafka_protocol::messages::vote_response::PartitionData;
    partition_response!(response, |partition: &PartitionData| partition.vote_granted)
}

fn begin_epoch_response(
    response: kafka_protocol::messages::BeginQuorumEpochResponse,
) -> Option<PartitionResponse> {
    partition_response!(response, |_| false)
}

fn ended(response: kafka_protocol::messages::EndQuorumEpochResponse) -> Option<PartitionResponse> {
    partition_response!(response, |_| false)
}

fn updated(response: UpdateRaftVoterResponse) -> Option<PartitionResponse> {
    let leader = response.current_leader;
    let address = u16::try_from(leader.port).ok().filter(|port| *port > 0);
    Some(PartitionResponse {
        error: error(response.error_code),
        epoch: leader.leader_epoch,
        leader_id: (leader.leader_id.0 >= 0).then_some(leader.leader_id.0),
        address: address.map(|port| Address {
            host: leader.host.to_string(),
            port,
        }),
        vote_granted: false,
    })
}
