//! The controller quorum: its voters and observers, and how far each of them has replicated the
//! metadata log.

use std::collections::BTreeMap;
use std::time::Duration;

use kafka_protocol::messages::describe_quorum_request::{PartitionData, TopicData};
use kafka_protocol::messages::describe_quorum_response::ReplicaState;
use kafka_protocol::messages::{
    DescribeQuorumRequest, DescribeQuorumResponse, RemoveRaftVoterRequest, TopicName,
};
use ottla_base::ids::METADATA_TOPIC;
use ottla_base::{ErrorCode, Uuid};
use ottla_config::Address;
use ottla_wire::messages::add_raft_voter::{AddRaftVoterRequest, Listener};
use ottla_wire::messages::unregister_controller::UnregisterControllerRequest;

use crate::{ApiError, Client, ClientError, check, non_negative, text};

/// State of the quorum, as its leader reports it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Quorum {
    /// Id of the active controller.
    pub leader: i32,
    pub leader_epoch: i32,
    pub high_watermark: i64,
    pub voters: Vec<QuorumReplica>,
    /// Replicas without a vote: brokers, and controllers that have not been added to the quorum.
    pub observers: Vec<QuorumReplica>,
    /// Listeners of the voters by node id. Empty before Kafka 3.9.
    pub endpoints: BTreeMap<i32, Vec<Endpoint>>,
}

/// A replica of the metadata log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QuorumReplica {
    pub id: i32,
    /// Directory id of the replica. Nil if it is unknown.
    pub directory: Uuid,
    pub log_end_offset: i64,
    pub last_fetch_ms: Option<i64>,
    /// Last time at which the replica had all records that the leader had.
    pub last_caught_up_ms: Option<i64>,
}

/// Listener of a controller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint {
    pub listener: String,
    pub address: Address,
}

impl std::fmt::Display for Endpoint {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}://{}", self.listener, self.address)
    }
}

impl Quorum {
    /// Returns the state of the leader. `None` while an election is in progress.
    pub fn leader(&self) -> Option<&QuorumReplica> {
        self.voters.iter().find(|voter| voter.id == self.leader)
    }
}

impl Client {
    /// Returns the state of the quorum from the active controller.
    pub async fn describe_quorum(&self) -> Result<Quorum, ClientError> {
        let request = describe_request();
        self.retry(|| async {
            let response = self.controller(&request).await?;
            Ok(quorum(response)?)
        })
        .await
    }

    /// Like [`Self::describe_quorum`], but with one request to this broker. Its connection is
    /// closed after `limit`, so that later requests do not wait for the controller.
    pub async fn describe_quorum_via(
        &self,
        broker: i32,
        limit: Duration,
    ) -> Result<Quorum, ClientError> {
        let response = self
            .broker_within(broker, &describe_request(), limit)
            .await?;
        Ok(quorum(response)?)
    }

    /// Adds a running controller to the voters.
    pub async fn add_voter(
        &self,
        id: i32,
        directory: Uuid,
        endpoints: &[Endpoint],
    ) -> Result<(), ClientError> {
        let listener = |endpoint: &Endpoint| Listener {
            name: endpoint.listener.clone(),
            host: endpoint.address.host.clone(),
            port: endpoint.address.port,
        };
        let request = AddRaftVoterRequest {
            cluster_id: None,
            timeout_ms: self.request_timeout_ms(),
            voter_id: id,
            voter_directory_id: directory,
            listeners: endpoints.iter().map(listener).collect(),
            ack_when_committed: true,
        };

        self.retry(|| async {
            let response = self.controller(&request).await?;
            Ok(check(response.error_code, response.error_message.as_ref())?)
        })
        .await
    }

    /// Removes a controller from the voters. The directory id distinguishes controllers that have
    /// the same node id.
    pub async fn remove_voter(&self, id: i32, directory: Uuid) -> Result<(), ClientError> {
        let request = RemoveRaftVoterRequest::default()
            .with_cluster_id(None)
            .with_voter_id(id)
            .with_voter_directory_id(directory);

        self.retry(|| async {
            let response = self.controller(&request).await?;
            Ok(check(response.error_code, response.error_message.as_ref())?)
        })
        .await
    }

    /// Removes the registration of a controller (KIP-1312). A controller that is still running
    /// registers again.
    pub async fn unregister_controller(&self, id: i32) -> Result<(), ClientError> {
        let request = UnregisterControllerRequest { controller_id: id };
        self.retry(|| async {
            let response = self.controller(&request).await?;
            let message = response.error_message.map(text);
            Ok(check(response.error_code, message.as_ref())?)
        })
        .await
    }
}

fn describe_request() -> DescribeQuorumRequest {
    let topic = TopicData::default()
        .with_topic_name(TopicName(text(METADATA_TOPIC)))
        .with_partitions(vec![PartitionData::default()]);
    DescribeQuorumRequest::default().with_topics(vec![topic])
}

/// Converts the response to a DescribeQuorum request for the only partition of the metadata log.
fn quorum(response: DescribeQuorumResponse) -> Result<Quorum, ApiError> {
    check(response.error_code, response.error_message.as_ref())?;

    let mut partitions = response
        .topics
        .into_iter()
        .flat_map(|topic| topic.partitions);
    let Some(partition) = partitions.next() else {
        let why = "the response does not describe the metadata log";
        return Err(ApiError::new(ErrorCode::UnknownServerError, Some(why)));
    };
    check(partition.error_code, partition.error_message.as_ref())?;

    let mut endpoints = BTreeMap::new();
    for node in response.nodes {
        let listeners = node.listeners.into_iter().map(|listener| Endpoint {
            listener: listener.name.to_string(),
            address: Address {
                host: listener.host.to_string(),
                port: listener.port,
            },
        });
        endpoints.insert(node.node_id.0, listeners.collect());
    }

    Ok(Quorum {
        leader: partition.leader_id.0,
        leader_epoch: partition.leader_epoch,
        high_watermark: partition.high_watermark,
        voters: partition.current_voters.into_iter().map(replica).collect(),
        observers: partition.observers.into_iter().map(replica).collect(),
        endpoints,
    })
}

fn replica(state: ReplicaState) -> QuorumReplica {
    QuorumReplica {
        id: state.replica_id.0,
        directory: state.replica_directory_id,
        log_end_offset: state.log_end_offset,
        last_fetch_ms: non_negative(state.last_fetch_timestamp),
        last_caught_up_ms: non_negative(state.last_caught_up_timestamp),
    }
}
