//! Decodes all requests and responses of kafka-protocol by key, for tests and the fuzzer, which do
//! not use request handlers.

use std::fmt::Debug;

use bytes::{Bytes, BytesMut};
use kafka_protocol::messages::*;
use kafka_protocol::protocol::{Decodable, Encodable, Message, Request};

use crate::WireError;

/// The operation that [`by_key`] applies to a message type.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Task {
    ReadRequest,
    /// Decode and encode the request.
    RepeatRequest,
    ReadResponse,
    /// Decode and encode the response.
    RepeatResponse,
    /// Encode a response with default values.
    DefaultResponse,
    /// Decode the response and format it as text.
    PrintResponse,
}

/// Decodes a request and encodes it again. Returns `None` if kafka-protocol lacks the key or the
/// version.
pub fn through_kafka_protocol(
    key: i16,
    version: i16,
    body: &[u8],
) -> Option<Result<Vec<u8>, WireError>> {
    by_key(Task::RepeatRequest, key, version, body)
}

/// Decodes a request. Returns `None` if kafka-protocol lacks the key or the version.
pub fn decode_only(key: i16, version: i16, body: &[u8]) -> Option<Result<(), WireError>> {
    by_key(Task::ReadRequest, key, version, body).map(|read| read.map(drop))
}

/// Decodes the body of a response. Returns `None` if kafka-protocol lacks the key or the version.
pub fn decode_response(key: i16, version: i16, body: &[u8]) -> Option<Result<(), WireError>> {
    by_key(Task::ReadResponse, key, version, body).map(|read| read.map(drop))
}

/// Decodes a response and encodes it again. Returns `None` if kafka-protocol lacks the key or the
/// version.
pub fn response_through_kafka_protocol(
    key: i16,
    version: i16,
    body: &[u8],
) -> Option<Result<Vec<u8>, WireError>> {
    by_key(Task::RepeatResponse, key, version, body)
}

/// Returns the body of a response with default values, or `None` if kafka-protocol lacks the key or
/// the version.
pub fn default_response(key: i16, version: i16) -> Option<Vec<u8>> {
    by_key(Task::DefaultResponse, key, version, &[])?.ok()
}

/// Formats the body of a response as text. Returns `None` if kafka-protocol lacks the key or the
/// version.
pub fn print_response(key: i16, version: i16, body: &[u8]) -> Option<Result<String, WireError>> {
    let printed = by_key(Task::PrintResponse, key, version, body)?;
    Some(printed.map(|text| String::from_utf8_lossy(&text).into_owned()))
}

/// Runs a task with the message type `T`. Returns `None` if `T` lacks the version.
fn run<T: Message + Decodable + Encodable + Default + Debug>(
    task: Task,
    version: i16,
    body: &[u8],
) -> Option<Result<Vec<u8>, WireError>> {
    if !(T::VERSIONS.min..=T::VERSIONS.max).contains(&version) {
        return None;
    }

    let decode = || decode_exactly::<T>(version, body);
    let output = match task {
        Task::ReadRequest | Task::ReadResponse => decode().map(|_| Vec::new()),
        Task::RepeatRequest | Task::RepeatResponse => {
            decode().and_then(|message| encode(&message, version))
        }
        Task::DefaultResponse => encode(&T::default(), version),
        Task::PrintResponse => decode().map(|message| format!("{message:?}").into_bytes()),
    };
    Some(output)
}

/// Decodes a message, and fails if bytes follow it.
fn decode_exactly<T: Decodable>(version: i16, body: &[u8]) -> Result<T, WireError> {
    let mut body = Bytes::copy_from_slice(body);
    let message = T::decode(&mut body, version).map_err(WireError::malformed)?;
    if !body.is_empty() {
        return Err(WireError::Malformed(format!("{} bytes left", body.len())));
    }
    Ok(message)
}

fn encode(message: &impl Encodable, version: i16) -> Result<Vec<u8>, WireError> {
    let mut out = BytesMut::new();
    message
        .encode(&mut out, version)
        .map_err(WireError::unencodable)?;
    Ok(out.to_vec())
}

/// Runs a task with the request or response type of an API key.
fn by_key(task: Task, key: i16, version: i16, body: &[u8]) -> Option<Result<Vec<u8>, WireError>> {
    macro_rules! by_key {
        ($($request:ident)*) => {
            $(if key == $request::KEY {
                return match task {
                    Task::ReadRequest | Task::RepeatRequest => run::<$request>(task, version, body),
                    _ => run::<<$request as Request>::Response>(task, version, body),
                };
            })*
        };
    }

    by_key! {
        ProduceRequest FetchRequest ListOffsetsRequest MetadataRequest OffsetCommitRequest
        OffsetFetchRequest FindCoordinatorRequest JoinGroupRequest HeartbeatRequest
        LeaveGroupRequest SyncGroupRequest DescribeGroupsRequest ListGroupsRequest
        SaslHandshakeRequest ApiVersionsRequest CreateTopicsRequest DeleteTopicsRequest
        DeleteRecordsRequest InitProducerIdRequest OffsetForLeaderEpochRequest
        AddPartitionsToTxnRequest AddOffsetsToTxnRequest EndTxnRequest WriteTxnMarkersRequest
        TxnOffsetCommitRequest DescribeAclsRequest CreateAclsRequest DeleteAclsRequest
        DescribeConfigsRequest AlterConfigsRequest AlterReplicaLogDirsRequest
        DescribeLogDirsRequest SaslAuthenticateRequest CreatePartitionsRequest
        CreateDelegationTokenRequest RenewDelegationTokenRequest ExpireDelegationTokenRequest
        DescribeDelegationTokenRequest DeleteGroupsRequest ElectLeadersRequest
        IncrementalAlterConfigsRequest AlterPartitionReassignmentsRequest
        ListPartitionReassignmentsRequest OffsetDeleteRequest DescribeClientQuotasRequest
        AlterClientQuotasRequest DescribeUserScramCredentialsRequest
        AlterUserScramCredentialsRequest VoteRequest BeginQuorumEpochRequest EndQuorumEpochRequest
        DescribeQuorumRequest AlterPartitionRequest UpdateFeaturesRequest EnvelopeRequest
        FetchSnapshotRequest DescribeClusterRequest DescribeProducersRequest
        BrokerRegistrationRequest BrokerHeartbeatRequest UnregisterBrokerRequest
        DescribeTransactionsRequest ListTransactionsRequest AllocateProducerIdsRequest
        ConsumerGroupHeartbeatRequest ConsumerGroupDescribeRequest ControllerRegistrationRequest
        GetTelemetrySubscriptionsRequest PushTelemetryRequest AssignReplicasToDirsRequest
        ListConfigResourcesRequest DescribeTopicPartitionsRequest ShareGroupHeartbeatRequest
        ShareGroupDescribeRequest ShareFetchRequest ShareAcknowledgeRequest AddRaftVoterRequest
        RemoveRaftVoterRequest UpdateRaftVoterRequest InitializeShareGroupStateRequest
        ReadShareGroupStateRequest WriteShareGroupStateRequest DeleteShareGroupStateRequest
        ReadShareGroupStateSummaryRequest DescribeShareGroupOffsetsRequest
        AlterShareGroupOffsetsRequest DeleteShareGroupOffsetsRequest
    }

    None
}
