//! Requests between controllers. Vote (52), BeginQuorumEpoch (53) and EndQuorumEpoch (54) elect the
//! leader, with the types of [`ottla_metadata::raft`]. Other controllers register with the active
//! one through ControllerRegistration (70), and manage their membership as voters through
//! AddRaftVoter (80), RemoveRaftVoter (81) and UpdateRaftVoter (82).
//!
//! The Raft state machine does no I/O. It produces a `Call`, which is a request and the voter that
//! is to receive it. This module sends it, and converts the result to the `Response` that the state
//! machine expects.

use std::fmt::Display;
use std::time::Duration;

use kafka_protocol::messages::controller_registration_request::{Feature, Listener};
use kafka_protocol::messages::{
    ApiVersionsRequest, BeginQuorumEpochRequest, BeginQuorumEpochResponse, BrokerId,
    ControllerRegistrationRequest, EndQuorumEpochRequest, EndQuorumEpochResponse,
    RemoveRaftVoterRequest, TopicName, UpdateRaftVoterRequest, UpdateRaftVoterResponse,
    VoteRequest, VoteResponse, begin_quorum_epoch_request as begin,
    end_quorum_epoch_request as end, update_raft_voter_request as update, vote_request as vote,
    vote_response,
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
use super::controller_calls::text;
use super::error::decode_error;
use super::{Peer, PeerError};

/// Identity of this node in requests to the quorum.
#[derive(Clone, Debug)]
pub struct Caller {
    pub cluster_id: String,
    pub key: ReplicaKey,
    /// Listener name, host and port of the endpoints at which this node is reachable as the leader.
    pub endpoints: Vec<(String, String, u16)>,
}

/// The part of a voter's response that this node uses.
enum VoterReply {
    /// The result for the metadata partition.
    Partition(PartitionResponse),
    /// The top-level error code of a response without such a result.
    ErrorCodeOnly(i16),
}

impl VoterReply {
    fn new(error_code: i16, partition: Option<PartitionResponse>) -> Self {
        match partition {
            Some(partition) => Self::Partition(partition),
            None => Self::ErrorCodeOnly(error_code),
        }
    }
}

impl Peer {
    /// Sends a quorum request to this peer. An invalid response is treated like a lost one.
    ///
    /// The error code also goes to `check_errors`, which logs misconfigurations and replaces a
    /// connection that seems to lead to the wrong node.
    pub async fn call_voter(&self, caller: &Caller, call: &Call, limit: Duration) -> Response {
        match self.send_to_voter(caller, call, limit).await {
            Ok(VoterReply::Partition(partition)) => {
                self.check_errors([partition.error]);
                Response::Partition(partition)
            }
            Ok(VoterReply::ErrorCodeOnly(error_code)) => {
                self.check_errors([decode_error(error_code)]);
                Response::Failed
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

    /// Sends the Kafka request that corresponds to `call`.
    async fn send_to_voter(
        &self,
        caller: &Caller,
        call: &Call,
        limit: Duration,
    ) -> Result<VoterReply, PeerError> {
        match &call.request {
            Request::Vote {
                epoch,
                last_epoch,
                end_offset,
                pre_vote,
            } => {
                let candidacy = vote::PartitionData::default()
                    .with_replica_epoch(*epoch)
                    .with_last_offset_epoch(*last_epoch)
                    .with_last_offset(*end_offset)
                    .with_pre_vote(*pre_vote);
                let request = vote_request(caller, call, candidacy);
                let response = self.call(&request, limit).await?;
                Ok(VoterReply::new(response.error_code, vote_result(response)))
            }
            Request::BeginQuorumEpoch { epoch } => {
                let request = begin_epoch_request(caller, call, *epoch);
                let response = self.call(&request, limit).await?;
                Ok(VoterReply::new(
                    response.error_code,
                    begin_epoch_result(response),
                ))
            }
            Request::EndQuorumEpoch { epoch, preferred } => {
                let request = end_epoch_request(caller, *epoch, preferred);
                let response = self.call(&request, limit).await?;
                Ok(VoterReply::new(
                    response.error_code,
                    end_epoch_result(response),
                ))
            }
            Request::UpdateRaftVoter { epoch, voter } => {
                let request = update_voter_request(caller, *epoch, voter);
                let response = self.call(&request, limit).await?;
                Ok(VoterReply::Partition(update_voter_result(response)))
            }

            // These responses do not contain the leader, so `call_voter` returns `Response::Failed`
            // even after a success. The metadata log shows whether the change was made.
            Request::AddRaftVoter { voter } => {
                let request = add_voter_request(caller, voter, limit);
                let response = self.call(&request, limit).await?;
                Ok(VoterReply::ErrorCodeOnly(response.error_code))
            }
            Request::RemoveRaftVoter { voter } => {
                let request = RemoveRaftVoterRequest::default()
                    .with_cluster_id(Some(text(&caller.cluster_id)))
                    .with_voter_id(voter.id)
                    .with_voter_directory_id(voter.directory_id);
                let response = self.call(&request, limit).await?;
                Ok(VoterReply::ErrorCodeOnly(response.error_code))
            }
        }
    }

    /// Returns the minimum and maximum level of a feature that the node supports, or zeros if it
    /// does not know the feature. The leader asks this before it adds the node as a voter, so any
    /// failure is worded as the error of that AddRaftVoter request.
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
        let code = decode_error(response.error_code);
        if code != ErrorCode::None {
            return Err(failed(&code.name()));
        }

        let range = response
            .supported_features
            .iter()
            .find(|range| range.name.as_str() == feature);
        match range {
            Some(range) => Ok((range.min_version, range.max_version)),
            None => Ok((0, 0)),
        }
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

        self.call_checked(&request, limit, |response| response.error_code)
            .await?;
        Ok(())
    }
}

fn metadata_topic() -> TopicName {
    TopicName(StrBytes::from_static_str(METADATA_TOPIC))
}

/// Builds a Vote request. `candidacy` contains the epoch and the log end of this node.
fn vote_request(caller: &Caller, call: &Call, candidacy: vote::PartitionData) -> VoteRequest {
    let partition = candidacy
        .with_replica_id(BrokerId(caller.key.id))
        .with_replica_directory_id(caller.key.directory_id)
        .with_voter_directory_id(call.to.directory_id);

    let topic = vote::TopicData::default()
        .with_topic_name(metadata_topic())
        .with_partitions(vec![partition]);
    VoteRequest::default()
        .with_cluster_id(Some(text(&caller.cluster_id)))
        .with_voter_id(BrokerId(call.to.id))
        .with_topics(vec![topic])
}

fn begin_epoch_request(caller: &Caller, call: &Call, epoch: i32) -> BeginQuorumEpochRequest {
    let partition = begin::PartitionData::default()
        .with_voter_directory_id(call.to.directory_id)
        .with_leader_id(BrokerId(caller.key.id))
        .with_leader_epoch(epoch);
    let topic = begin::TopicData::default()
        .with_topic_name(metadata_topic())
        .with_partitions(vec![partition]);

    let endpoints = caller.endpoints.iter().map(|(name, host, port)| {
        begin::LeaderEndpoint::default()
            .with_name(text(name))
            .with_host(text(host))
            .with_port(*port)
    });

    BeginQuorumEpochRequest::default()
        .with_cluster_id(Some(text(&caller.cluster_id)))
        .with_voter_id(BrokerId(call.to.id))
        .with_topics(vec![topic])
        .with_leader_endpoints(endpoints.collect())
}

fn end_epoch_request(
    caller: &Caller,
    epoch: i32,
    preferred: &[ReplicaKey],
) -> EndQuorumEpochRequest {
    let candidates = preferred.iter().map(|key| {
        end::ReplicaInfo::default()
            .with_candidate_id(BrokerId(key.id))
            .with_candidate_directory_id(key.directory_id)
    });

    let partition = end::PartitionData::default()
        .with_leader_id(BrokerId(caller.key.id))
        .with_leader_epoch(epoch)
        .with_preferred_candidates(candidates.collect());
    let topic = end::TopicData::default()
        .with_topic_name(metadata_topic())
        .with_partitions(vec![partition]);

    let endpoints = caller.endpoints.iter().map(|(name, host, port)| {
        end::LeaderEndpoint::default()
            .with_name(text(name))
            .with_host(text(host))
            .with_port(*port)
    });

    EndQuorumEpochRequest::default()
        .with_cluster_id(Some(text(&caller.cluster_id)))
        .with_topics(vec![topic])
        .with_leader_endpoints(endpoints.collect())
}

fn update_voter_request(caller: &Caller, epoch: i32, voter: &Voter) -> UpdateRaftVoterRequest {
    let listeners = voter.endpoints.iter().map(|(name, host, port)| {
        update::Listener::default()
            .with_name(text(name))
            .with_host(text(host))
            .with_port(*port)
    });
    let (version_min, version_max) = voter.kraft_versions;
    let levels = update::KRaftVersionFeature::default()
        .with_min_supported_version(version_min)
        .with_max_supported_version(version_max);

    UpdateRaftVoterRequest::default()
        .with_cluster_id(Some(text(&caller.cluster_id)))
        .with_current_leader_epoch(epoch)
        .with_voter_id(voter.id)
        .with_voter_directory_id(voter.directory_id)
        .with_listeners(listeners.collect())
        .with_k_raft_version_feature(levels)
}

/// Builds an AddRaftVoter request that the leader answers before the change is committed. This node
/// learns from the metadata log whether it has become a voter.
fn add_voter_request(caller: &Caller, voter: &Voter, limit: Duration) -> AddRaftVoterRequest {
    let listeners = voter
        .endpoints
        .iter()
        .map(|(name, host, port)| add_raft_voter::Listener {
            name: name.clone(),
            host: host.clone(),
            port: *port,
        });

    AddRaftVoterRequest {
        cluster_id: Some(caller.cluster_id.clone()),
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
    ($response:expr, $is_granted:expr) => {{
        let response = $response;
        if response.error_code != ErrorCode::None.code() {
            return None;
        }

        let topic = response.topics.into_iter().next()?;
        let partition = topic.partitions.into_iter().next()?;
        let leader = partition.leader_id;
        let endpoints = response.node_endpoints;
        let endpoint = endpoints.iter().find(|endpoint| endpoint.node_id == leader);

        Some(PartitionResponse {
            error: decode_error(partition.error_code),
            epoch: partition.leader_epoch,
            leader_id: known_leader(leader),
            address: endpoint.map(|endpoint| Address {
                host: endpoint.host.to_string(),
                port: endpoint.port,
            }),
            vote_granted: $is_granted(&partition),
        })
    }};
}

fn vote_result(response: VoteResponse) -> Option<PartitionResponse> {
    let is_granted = |partition: &vote_response::PartitionData| partition.vote_granted;
    partition_response!(response, is_granted)
}

fn begin_epoch_result(response: BeginQuorumEpochResponse) -> Option<PartitionResponse> {
    partition_response!(response, |_| false)
}

fn end_epoch_result(response: EndQuorumEpochResponse) -> Option<PartitionResponse> {
    partition_response!(response, |_| false)
}

fn update_voter_result(response: UpdateRaftVoterResponse) -> PartitionResponse {
    let leader = response.current_leader;
    // The port is 0 or negative if the response has no address of the leader.
    let address = match u16::try_from(leader.port) {
        Ok(port @ 1..) => Some(Address {
            host: leader.host.to_string(),
            port,
        }),
        _ => None,
    };

    PartitionResponse {
        error: decode_error(response.error_code),
        epoch: leader.leader_epoch,
        leader_id: known_leader(leader.leader_id),
        address,
        vote_granted: false,
    }
}

/// Returns `None` for −1, with which a voter reports that it knows no leader.
fn known_leader(BrokerId(id): BrokerId) -> Option<i32> {
    (id >= 0).then_some(id)
}
