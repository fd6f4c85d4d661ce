//! Requests from a broker to the active controller, with the types of `ottla_metadata`. If the
//! controller runs in the same process, it receives the same requests without a connection.
//!
//! Each call follows leader changes and retries until the active controller responds or its time
//! `limit` expires. A call without a response fails with NOT_CONTROLLER. A `Problem` is an error
//! code with a message.
//!
//! A request on behalf of a client is wrapped in an Envelope request (KIP-590), so that the
//! controller applies the ACLs and the quota of that client.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use kafka_protocol::messages::alter_partition_request::{
    BrokerState, PartitionData as IsrPartition, TopicData as IsrTopic,
};
use kafka_protocol::messages::assign_replicas_to_dirs_request::{
    DirectoryData, PartitionData, TopicData,
};
use kafka_protocol::messages::broker_registration_request::{Feature, Listener};
use kafka_protocol::messages::create_topics_request::{
    CreatableReplicaAssignment, CreatableTopic, CreatableTopicConfig,
};
use kafka_protocol::messages::create_topics_response::CreatableTopicResult;
use kafka_protocol::messages::{
    AllocateProducerIdsRequest, AlterPartitionRequest, AlterPartitionResponse,
    AssignReplicasToDirsRequest, BrokerId, BrokerRegistrationRequest, CreateTopicsRequest,
    CreateTopicsResponse, DefaultPrincipalData, EnvelopeRequest, TopicName,
};
use kafka_protocol::protocol::{Encodable, StrBytes};
use ottla_base::{ErrorCode, TopicIdPartition, Uuid};
use ottla_metadata::Problem;
use ottla_metadata::controller::{
    AlterPartition, AlterPartitionResult, CreateTopic, CreateTopicsResult, CreatedTopic, Heartbeat,
    HeartbeatResponse, ProducerIdBlock, RegisterBroker, ReplicaReport,
};
use ottla_metadata::image::Partition;
use ottla_wire::header::{RequestHeader, ResponseHeader};
use ottla_wire::messages::broker_heartbeat::BrokerHeartbeatRequest;
use ottla_wire::{PeerRequest, WireError, peer_call};

use super::PeerError;
use super::active_controller::ActiveController;
use super::error::decode_error;

/// Timeout for connecting and logging in before a heartbeat.
const CONNECTION_WAIT_MAX: Duration = Duration::from_secs(30);
/// Format version of the principal in an Envelope request.
const PRINCIPAL_VERSION: i16 = 0;
/// Version of forwarded CreateTopics requests. All KRaft controllers support it, and it enforces
/// the quota strictly.
const CREATE_TOPICS_VERSION: i16 = 7;
/// First version of AlterPartition in which the ISR contains broker epochs (KIP-903).
const ISR_EPOCHS_VERSION_MIN: i16 = 3;

/// A client on whose behalf this node sends a request.
#[derive(Clone, Debug)]
pub struct Client {
    /// For example `User:alice`.
    pub principal: Arc<str>,
    /// Address from which the client has connected.
    pub address: IpAddr,
    /// The `client.id` of the client.
    pub id: Option<StrBytes>,
}

impl ActiveController {
    /// Registers this broker and returns its broker epoch.
    pub async fn register_broker(
        &self,
        cluster_id: &str,
        broker: &RegisterBroker,
        limit: Duration,
    ) -> Result<i64, Problem> {
        let request = registration_request(cluster_id, broker);
        let response = self
            .call_checked(&request, limit, |response| response.error_code)
            .await?;
        Ok(response.broker_epoch)
    }

    /// Sends a BrokerHeartbeat request. `limit` is short, so that an unresponsive controller is
    /// detected quickly. It does not cover connecting, because a login over a slow network would
    /// exceed it on every attempt.
    pub async fn heartbeat(
        &self,
        heartbeat: &Heartbeat,
        limit: Duration,
    ) -> Result<HeartbeatResponse, Problem> {
        self.connect(CONNECTION_WAIT_MAX).await;

        let request = heartbeat_request(heartbeat);
        let response = self
            .call_checked(&request, limit, |response| response.error_code)
            .await?;

        Ok(HeartbeatResponse {
            is_caught_up: response.is_caught_up,
            is_fenced: response.is_fenced,
            should_shut_down: response.should_shut_down,
        })
    }

    /// Reserves the next block of producer ids for this broker.
    pub async fn allocate_producer_ids(
        &self,
        broker_id: i32,
        broker_epoch: i64,
        limit: Duration,
    ) -> Result<ProducerIdBlock, Problem> {
        let request = AllocateProducerIdsRequest::default()
            .with_broker_id(BrokerId(broker_id))
            .with_broker_epoch(broker_epoch);

        let response = self
            .call_checked(&request, limit, |response| response.error_code)
            .await?;

        Ok(ProducerIdBlock {
            first: response.producer_id_start.0,
            count: response.producer_id_len,
        })
    }

    /// Reports the log directory of each of these replicas.
    pub async fn assign_replicas_to_dirs(
        &self,
        broker_id: i32,
        broker_epoch: i64,
        replicas: &[(TopicIdPartition, Uuid)],
        limit: Duration,
    ) -> Result<(), Problem> {
        let request = AssignReplicasToDirsRequest::default()
            .with_broker_id(BrokerId(broker_id))
            .with_broker_epoch(broker_epoch)
            .with_directories(directories(replicas));

        self.call_checked(&request, limit, |response| response.error_code)
            .await?;
        Ok(())
    }

    /// Creates topics with the permissions and the quota of `client`, or with those of this node.
    pub async fn create_topics(
        &self,
        topics: &[CreateTopic],
        client: Option<&Client>,
        limit: Duration,
    ) -> Result<CreateTopicsResult, ErrorCode> {
        let request = CreateTopicsRequest::default()
            .with_timeout_ms(i32::try_from(limit.as_millis()).unwrap_or(i32::MAX))
            .with_topics(topics.iter().map(creatable_topic).collect());

        let response = match client {
            Some(client) => {
                self.call_as(client, &request, CREATE_TOPICS_VERSION, limit)
                    .await?
            }
            None => self
                .call_until_response(&request, limit, first_topic_error)
                .await
                .map_err(|error| transport_problem(error).code)?,
        };

        Ok(response.topics.into_iter().map(creation_result).collect())
    }

    /// Returns one result per change, in the same order.
    pub async fn alter_partitions(
        &self,
        broker_id: i32,
        broker_epoch: i64,
        changes: &[AlterPartition],
        limit: Duration,
    ) -> Result<Vec<AlterPartitionResult>, ErrorCode> {
        let request = IsrChanges {
            broker_id,
            broker_epoch,
            changes,
        };

        let response = match self
            .call_until_response(&request, limit, |response| response.error_code)
            .await
        {
            Ok(response) => response,
            Err(error) => {
                tracing::warn!(%error, "failed to send ISR changes to the controller");
                return Err(ErrorCode::NotController);
            }
        };
        decode_error(response.error_code).into_result()?;

        let results = changes
            .iter()
            .map(|change| alter_partition_result(&response, change));
        Ok(results.collect())
    }

    /// Like [`Self::call_until_response`], but also fails if the response has an error code.
    pub(super) async fn call_checked<C: PeerRequest>(
        &self,
        request: &C,
        limit: Duration,
        code_of: fn(&C::Response) -> i16,
    ) -> Result<C::Response, Problem> {
        let response = self
            .call_until_response(request, limit, code_of)
            .await
            .map_err(transport_problem)?;

        match decode_error(code_of(&response)) {
            ErrorCode::None => Ok(response),
            code => Err(Problem::new(code, "rejected by the active controller")),
        }
    }

    /// Sends a request that this node has built on behalf of a client.
    async fn call_as<C: PeerRequest>(
        &self,
        client: &Client,
        request: &C,
        version: i16,
        limit: Duration,
    ) -> Result<C::Response, ErrorCode> {
        let wire_error = |_| ErrorCode::UnknownServerError;

        let header = RequestHeader {
            api_key: C::KEY,
            api_version: version,
            // The Envelope request has its own correlation id, which matches the response.
            correlation_id: 0,
            client_id: client.id.clone(),
        };
        let mut frame = BytesMut::new();
        header.write(&mut frame);
        request
            .write_body(version, &mut frame)
            .map_err(wire_error)?;

        let mut response = self
            .forward(frame.freeze(), &client.principal, client.address, limit)
            .await?;

        ResponseHeader::read(C::KEY, version, &mut response).map_err(wire_error)?;
        peer_call::read_response::<C>(version, response).map_err(wire_error)
    }

    /// Forwards a client's request, header and body, on behalf of the client. Returns the response,
    /// header and body.
    pub async fn forward(
        &self,
        request: Bytes,
        principal: &str,
        client: IpAddr,
        limit: Duration,
    ) -> Result<Bytes, ErrorCode> {
        // An IPv4 client of an IPv6 socket has an IPv4-mapped address, which is sent as plain IPv4.
        let address = match client.to_canonical() {
            IpAddr::V4(address) => Bytes::copy_from_slice(&address.octets()),
            IpAddr::V6(address) => Bytes::copy_from_slice(&address.octets()),
        };
        let envelope = EnvelopeRequest::default()
            .with_request_data(request)
            .with_request_principal(Some(principal_data(principal)?))
            .with_client_host_address(address);

        let response = self
            .call_until_response(&envelope, limit, |response| response.error_code)
            .await
            .map_err(|error| transport_problem(error).code)?;
        decode_error(response.error_code).into_result()?;

        response.response_data.ok_or(ErrorCode::UnknownServerError)
    }
}

/// Reports a request that got no response from the active controller as NOT_CONTROLLER.
fn transport_problem(error: PeerError) -> Problem {
    Problem::new(ErrorCode::NotController, error.to_string())
}

/// Returns the code in which to look for NOT_CONTROLLER. The CreateTopics response has no top-level
/// error code, but a controller that is not active rejects every topic, so the first is sufficient.
fn first_topic_error(response: &CreateTopicsResponse) -> i16 {
    match response.topics.first() {
        Some(topic) => topic.error_code,
        None => ErrorCode::None.code(),
    }
}

/// Copies a string into the string type of the protocol messages.
pub(super) fn text(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_owned())
}

fn registration_request(cluster_id: &str, broker: &RegisterBroker) -> BrokerRegistrationRequest {
    let listeners = broker.endpoints.iter().map(|endpoint| {
        Listener::default()
            .with_name(text(&endpoint.name))
            .with_host(text(&endpoint.host))
            .with_port(endpoint.port)
            .with_security_protocol(endpoint.security_protocol)
    });
    let features = broker.features.iter().map(|feature| {
        Feature::default()
            .with_name(text(&feature.name))
            .with_min_supported_version(feature.min_supported_version)
            .with_max_supported_version(feature.max_supported_version)
    });

    BrokerRegistrationRequest::default()
        .with_broker_id(BrokerId(broker.broker_id))
        .with_cluster_id(text(cluster_id))
        .with_incarnation_id(broker.incarnation_id)
        .with_listeners(listeners.collect())
        .with_features(features.collect())
        .with_rack(broker.rack.as_deref().map(text))
        .with_log_dirs(broker.log_dirs.clone())
        .with_previous_broker_epoch(broker.previous_broker_epoch)
}

fn heartbeat_request(heartbeat: &Heartbeat) -> BrokerHeartbeatRequest {
    BrokerHeartbeatRequest {
        broker_id: heartbeat.broker_id,
        broker_epoch: heartbeat.broker_epoch,
        current_metadata_offset: heartbeat.current_metadata_offset,
        want_fence: heartbeat.want_fence,
        want_shut_down: heartbeat.want_shut_down,
        offline_log_dirs: heartbeat.offline_log_dirs.clone(),
        cordoned_log_dirs: heartbeat.cordoned_log_dirs.clone(),
        ottla_replica_report: heartbeat.report.as_ref().and_then(ReplicaReport::to_bytes),
    }
}

/// Groups the replicas by log directory and topic, as AssignReplicasToDirs requires.
fn directories(replicas: &[(TopicIdPartition, Uuid)]) -> Vec<DirectoryData> {
    let mut by_dir: BTreeMap<Uuid, BTreeMap<Uuid, Vec<PartitionData>>> = BTreeMap::new();
    for (id, dir) in replicas {
        let partition = PartitionData::default().with_partition_index(id.partition);
        let topics = by_dir.entry(*dir).or_default();
        topics.entry(id.topic_id).or_default().push(partition);
    }

    let topic = |(topic_id, partitions)| {
        TopicData::default()
            .with_topic_id(topic_id)
            .with_partitions(partitions)
    };
    let directory = |(dir, topics): (Uuid, BTreeMap<_, _>)| {
        DirectoryData::default()
            .with_id(dir)
            .with_topics(topics.into_iter().map(topic).collect())
    };
    by_dir.into_iter().map(directory).collect()
}

pub(super) fn creatable_topic(topic: &CreateTopic) -> CreatableTopic {
    let assignments = topic.assignments.iter().map(|(partition, replicas)| {
        CreatableReplicaAssignment::default()
            .with_partition_index(*partition)
            .with_broker_ids(replicas.iter().copied().map(BrokerId).collect())
    });
    let configs = topic.configs.iter().map(|(name, value)| {
        CreatableTopicConfig::default()
            .with_name(text(name))
            .with_value(value.as_deref().map(text))
    });

    CreatableTopic::default()
        .with_name(TopicName(text(&topic.name)))
        .with_num_partitions(topic.partitions)
        .with_replication_factor(topic.replication_factor)
        .with_assignments(assignments.collect())
        .with_configs(configs.collect())
}

/// Returns the name of a topic in a CreateTopics response, and whether it was created.
pub(super) fn creation_result(
    result: CreatableTopicResult,
) -> (String, Result<CreatedTopic, Problem>) {
    let outcome = match decode_error(result.error_code) {
        ErrorCode::None => Ok(CreatedTopic {
            id: result.topic_id,
            partitions: result.num_partitions,
            replication_factor: result.replication_factor,
        }),
        code => {
            let message = result.error_message.as_deref().unwrap_or("");
            Err(Problem::new(code, message))
        }
    };
    (result.name.to_string(), outcome)
}

/// AlterPartition in either version. Controllers of Apache Kafka 3.3 and 3.4 lack version 3, which
/// has the broker epochs.
struct IsrChanges<'a> {
    broker_id: i32,
    broker_epoch: i64,
    changes: &'a [AlterPartition],
}

impl PeerRequest for IsrChanges<'_> {
    const KEY: i16 = AlterPartitionRequest::KEY;
    const VERSION_MAX: i16 = AlterPartitionRequest::VERSION_MAX;
    type Response = AlterPartitionResponse;

    fn write_body(&self, version: i16, frame: &mut BytesMut) -> Result<(), WireError> {
        AlterPartitionRequest::default()
            .with_broker_id(BrokerId(self.broker_id))
            .with_broker_epoch(self.broker_epoch)
            .with_topics(isr_topics(self.changes, version))
            .write_body(version, frame)
    }
}

/// Groups the changes by topic, with the ISR in the format of `version`.
fn isr_topics(changes: &[AlterPartition], version: i16) -> Vec<IsrTopic> {
    let mut topics: BTreeMap<Uuid, Vec<IsrPartition>> = BTreeMap::new();
    for change in changes {
        let isr = change.isr.iter().map(|member| {
            BrokerState::default()
                .with_broker_id(BrokerId(member.broker_id))
                .with_broker_epoch(member.broker_epoch)
        });
        let partition = IsrPartition::default()
            .with_partition_index(change.partition_id)
            .with_leader_epoch(change.leader_epoch)
            .with_leader_recovery_state(change.leader_recovery)
            .with_partition_epoch(change.partition_epoch);
        let partition = if version >= ISR_EPOCHS_VERSION_MIN {
            partition.with_new_isr_with_epochs(isr.collect())
        } else {
            partition.with_new_isr(isr.map(|member| member.broker_id).collect())
        };

        topics.entry(change.topic_id).or_default().push(partition);
    }

    let topic = |(topic_id, partitions)| {
        IsrTopic::default()
            .with_topic_id(topic_id)
            .with_partitions(partitions)
    };
    topics.into_iter().map(topic).collect()
}

/// Extracts the leader and the ISR of one partition from the response. The other fields arrive with
/// the metadata.
fn alter_partition_result(
    response: &AlterPartitionResponse,
    change: &AlterPartition,
) -> AlterPartitionResult {
    let topic = response
        .topics
        .iter()
        .find(|topic| topic.topic_id == change.topic_id)
        .ok_or(ErrorCode::UnknownServerError)?;
    let partition = topic
        .partitions
        .iter()
        .find(|partition| partition.partition_index == change.partition_id)
        .ok_or(ErrorCode::UnknownServerError)?;
    decode_error(partition.error_code).into_result()?;

    Ok(Partition {
        isr: partition.isr.iter().map(|id| id.0).collect(),
        leader: partition.leader_id.0,
        leader_recovery: partition.leader_recovery_state,
        leader_epoch: partition.leader_epoch,
        partition_epoch: partition.partition_epoch,
        ..Partition::default()
    })
}

/// Serializes a principal such as `User:alice` in the format of Kafka's default principal builder.
fn principal_data(principal: &str) -> Result<Bytes, ErrorCode> {
    let (kind, name) = principal
        .split_once(':')
        .ok_or(ErrorCode::UnknownServerError)?;
    let data = DefaultPrincipalData::default()
        .with_type(text(kind))
        .with_name(text(name));

    let mut bytes = BytesMut::new();
    bytes.put_i16(PRINCIPAL_VERSION);
    data.encode(&mut bytes, PRINCIPAL_VERSION)
        .map_err(|_| ErrorCode::UnknownServerError)?;
    Ok(bytes.freeze())
}
