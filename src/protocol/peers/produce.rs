//! Produce (0) and CreateTopics (19) for the topics that a broker writes itself: dead-letter queues
//! and the metadata of remote segments.

use std::time::Duration;

use bytes::Bytes;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::{CreateTopicsRequest, ProduceRequest, TopicName};
use kafka_protocol::protocol::StrBytes;
use ottla_base::{ErrorCode, TopicPartition};
use ottla_metadata::controller::{CreateTopic, CreateTopicsResult};

use super::controller_calls::{creatable, created};
use super::fetch::error;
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
            .with_topics(topics.iter().map(creatable).collect());
        let response = self.call(&request, limit).await?;
        Ok(response.topics.into_iter().map(created).collect())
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
            .with_name(TopicName(StrBytes::from_string(
                partition.topic.to_string(),
            )))
            .with_partition_data(vec![data]);
        let request = ProduceRequest::default()
            .with_acks(ACKS_ALL)
            .with_timeout_ms(i32::try_from(limit.as_millis()).unwrap_or(i32::MAX))
            .with_topic_data(vec![topic]);
        let response = self.call_up_to(VERSION_MAX, &request, limit).await?;
        let topic = response.responses.first();
        let result = topic.and_then(|topic| topic.partition_responses.first());
        let code = result.map_or(ErrorCode::UnknownServerError, |result| {
            error(result.error_code)
        });
        self.check_errors([code]);
        Ok(code.into_result())
    }
}
