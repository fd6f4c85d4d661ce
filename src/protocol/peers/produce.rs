//! Produce (0) and CreateTopics (19) for the topics that a broker writes itself: dead-letter queues
//! and the metadata of remote segments.

use std::time::Duration;

use bytes::Bytes;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::{CreateTopicsRequest, ProduceRequest, TopicName};
use ottla_base::{ErrorCode, TopicPartition};
use ottla_metadata::controller::{CreateTopic, CreateTopicsResult};

use super::controller_calls::{creatable_topic, creation_result, text};
use super::error::decode_error;
use super::{Peer, PeerError};

/// Last version that identifies topics by name.
const VERSION_MAX: i16 = 12;
const ACKS_ALL: i16 = -1;

impl Peer {
    /// Creates topics through a broker, with the permissions of this connection.
    pub async fn create_topics(
        &self,
        topics: &[CreateTopic],
        limit: Duration,
    ) -> Result<CreateTopicsResult, PeerError> {
        let request = CreateTopicsRequest::default()
            .with_timeout_ms(i32::try_from(limit.as_millis()).unwrap_or(i32::MAX))
            .with_topics(topics.iter().map(creatable_topic).collect());

        let response = self.call(&request, limit).await?;
        Ok(response.topics.into_iter().map(creation_result).collect())
    }

    /// Appends a batch to a partition that the peer leads. Returns when all in-sync replicas have
    /// it.
    pub async fn produce(
        &self,
        partition: &TopicPartition,
        batch: Bytes,
        limit: Duration,
    ) -> Result<Result<(), ErrorCode>, PeerError> {
        let data = PartitionProduceData::default()
            .with_index(partition.partition)
            .with_records(Some(batch));
        let topic = TopicProduceData::default()
            .with_name(TopicName(text(&partition.topic)))
            .with_partition_data(vec![data]);
        let request = ProduceRequest::default()
            .with_acks(ACKS_ALL)
            .with_timeout_ms(i32::try_from(limit.as_millis()).unwrap_or(i32::MAX))
            .with_topic_data(vec![topic]);

        let response = self.call_up_to(VERSION_MAX, &request, limit).await?;
        let topic = response.responses.first();
        let code = match topic.and_then(|topic| topic.partition_responses.first()) {
            Some(result) => decode_error(result.error_code),
            None => ErrorCode::UnknownServerError,
        };

        self.check_errors([code]);
        Ok(code.into_result())
    }
}
