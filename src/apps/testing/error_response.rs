//! Responses that contain an injected error code.
//!
//! As in Kafka's own error responses, offsets, epochs, node ids and ports are -1, which means
//! unknown.

use bytes::Bytes;
use kafka_protocol::messages::fetch_response::{FetchableTopicResponse, PartitionData};
use kafka_protocol::messages::find_coordinator_response::Coordinator;
use kafka_protocol::messages::offset_commit_response::{
    OffsetCommitResponsePartition, OffsetCommitResponseTopic,
};
use kafka_protocol::messages::produce_response::{PartitionProduceResponse, TopicProduceResponse};
use kafka_protocol::messages::{
    ApiKey, BrokerId, ConsumerGroupHeartbeatResponse, EndTxnResponse, FetchResponse,
    FindCoordinatorRequest, FindCoordinatorResponse, HeartbeatResponse, InitProducerIdResponse,
    JoinGroupResponse, OffsetCommitResponse, ProduceResponse, SyncGroupResponse, TopicName,
};
use kafka_protocol::protocol::StrBytes;
use ottla_base::{ErrorCode, Uuid};
use ottla_wire::header::{RequestHeader, ResponseHeader};
use ottla_wire::messages::offset_commit::{OffsetCommitRequest, OffsetCommitRequestTopic};
use ottla_wire::messages::{FetchRequest, ProduceRequest};
use ottla_wire::{RequestBody, Response, ResponseBody, TopicKey, WireError};

/// First version of FindCoordinator with several keys (KIP-699).
const COORDINATOR_KEYS_FROM: i16 = 4;

/// Builds the response to a request from the error code.
type Builder = fn(&Request<'_>, i16) -> Result<Response, WireError>;

/// The APIs that support injected errors, by name.
const BUILDERS: [(&str, Builder); 10] = [
    ("Produce", produce),
    ("Fetch", fetch),
    ("OffsetCommit", offset_commit),
    ("FindCoordinator", find_coordinator),
    ("JoinGroup", |request, code| {
        request.respond(JoinGroupResponse::default().with_error_code(code))
    }),
    ("SyncGroup", |request, code| {
        request.respond(SyncGroupResponse::default().with_error_code(code))
    }),
    ("Heartbeat", |request, code| {
        request.respond(HeartbeatResponse::default().with_error_code(code))
    }),
    ("ConsumerGroupHeartbeat", |request, code| {
        request.respond(ConsumerGroupHeartbeatResponse::default().with_error_code(code))
    }),
    ("InitProducerId", |request, code| {
        let response = InitProducerIdResponse::default().with_producer_epoch(-1);
        request.respond(response.with_error_code(code))
    }),
    ("EndTxn", |request, code| {
        request.respond(EndTxnResponse::default().with_error_code(code))
    }),
];

/// Returns the names of the APIs that support injected errors.
pub(crate) fn apis() -> impl Iterator<Item = &'static str> {
    BUILDERS.iter().map(|(name, _)| *name)
}

/// Returns the response with the error code, or `None` if the API is not one of [`apis`].
pub(crate) fn build(
    api: &str,
    header: &RequestHeader,
    body: Bytes,
    code: ErrorCode,
) -> Option<Response> {
    let (_, builder) = BUILDERS.iter().find(|(name, _)| *name == api)?;
    let response = builder(&Request { header, body }, code.code());
    Some(response.unwrap_or_else(|error| Response::close(format!("{api}: {error}"))))
}

/// Returns whether the request is an incremental Fetch (KIP-227). Such a request omits unchanged
/// partitions, so the error cannot be returned for each partition. The response closes the session
/// instead, and the client's next full fetch gets the error.
pub(crate) fn is_incremental_fetch(header: &RequestHeader, body: &Bytes) -> bool {
    if header.api_key != ApiKey::Fetch as i16 {
        return false;
    }

    let request = Request {
        header,
        body: body.clone(),
    };
    // Epoch 0 opens a session and -1 uses none. Both are full fetches.
    request
        .decode::<FetchRequest>()
        .is_ok_and(|fetch| fetch.session_epoch > 0)
}

/// A request whose body is not decoded yet.
struct Request<'a> {
    header: &'a RequestHeader,
    body: Bytes,
}

impl Request<'_> {
    fn decode<Q: RequestBody>(&self) -> Result<Q, WireError> {
        ottla_wire::decode(
            self.header.api_key,
            self.header.api_version,
            self.body.clone(),
        )
    }

    /// Encodes a response in the version of the request.
    fn respond(&self, response: impl ResponseBody) -> Result<Response, WireError> {
        let key = self.header.api_key;
        let version = self.header.api_version;
        let header = ResponseHeader::new(key, version, self.header.correlation_id);

        let encoded = ottla_wire::encode(version, response)?;
        Ok(encoded.with_header(header).into())
    }
}

/// Returns the values for the name and id fields of a response. Each version encodes only one of
/// them.
fn name_and_id(topic: &TopicKey) -> (TopicName, Uuid) {
    match topic {
        TopicKey::Name(name) => (TopicName(name.clone()), Uuid::nil()),
        TopicKey::Id(id) => (TopicName::default(), *id),
    }
}

fn produce(request: &Request<'_>, code: i16) -> Result<Response, WireError> {
    let produce: ProduceRequest = request.decode()?;
    if produce.acks == 0 {
        // Close the connection, as Kafka does, because `acks=0` has no response that could carry
        // the error.
        return Ok(Response::close(
            "injected fault: Produce with acks=0 failed",
        ));
    }

    let by_topic = produce.partitions.chunk_by(|a, b| a.topic == b.topic);
    let topics = by_topic.map(|partitions| {
        let (name, id) = name_and_id(&partitions[0].topic);
        let partitions = partitions.iter().map(|partition| {
            PartitionProduceResponse::default()
                .with_index(partition.index)
                .with_error_code(code)
                .with_base_offset(-1)
        });
        TopicProduceResponse::default()
            .with_name(name)
            .with_topic_id(id)
            .with_partition_responses(partitions.collect())
    });

    request.respond(ProduceResponse::default().with_responses(topics.collect()))
}

fn fetch(request: &Request<'_>, code: i16) -> Result<Response, WireError> {
    if is_incremental_fetch(request.header, &request.body) {
        let code = ErrorCode::FetchSessionIdNotFound.code();
        return request.respond(FetchResponse::default().with_error_code(code));
    }

    let fetch: FetchRequest = request.decode()?;
    let by_topic = fetch.partitions.chunk_by(|a, b| a.key.topic == b.key.topic);
    let topics = by_topic.map(|partitions| {
        let (name, id) = name_and_id(&partitions[0].key.topic);
        let partitions = partitions.iter().map(|partition| {
            PartitionData::default()
                .with_partition_index(partition.key.index)
                .with_error_code(code)
                .with_high_watermark(-1)
        });
        FetchableTopicResponse::default()
            .with_topic(name)
            .with_topic_id(id)
            .with_partitions(partitions.collect())
    });

    request.respond(FetchResponse::default().with_responses(topics.collect()))
}

fn offset_commit(request: &Request<'_>, code: i16) -> Result<Response, WireError> {
    let commit: OffsetCommitRequest = request.decode()?;

    let topic_response = |topic: OffsetCommitRequestTopic| {
        let partitions = topic.partitions.iter().map(|partition| {
            OffsetCommitResponsePartition::default()
                .with_partition_index(partition.partition_index)
                .with_error_code(code)
        });
        OffsetCommitResponseTopic::default()
            .with_partitions(partitions.collect())
            .with_name(TopicName(StrBytes::from_string(topic.name)))
            .with_topic_id(topic.topic_id)
    };

    let topics = commit.topics.into_iter().map(topic_response);
    request.respond(OffsetCommitResponse::default().with_topics(topics.collect()))
}

fn find_coordinator(request: &Request<'_>, code: i16) -> Result<Response, WireError> {
    let response = FindCoordinatorResponse::default();
    if request.header.api_version < COORDINATOR_KEYS_FROM {
        let response = response
            .with_error_code(code)
            .with_node_id(BrokerId(-1))
            .with_port(-1);
        return request.respond(response);
    }

    let find: FindCoordinatorRequest = request.decode()?;
    let coordinators = find.coordinator_keys.into_iter().map(|key| {
        Coordinator::default()
            .with_key(key)
            .with_error_code(code)
            .with_node_id(BrokerId(-1))
            .with_port(-1)
    });

    request.respond(response.with_coordinators(coordinators.collect()))
}
