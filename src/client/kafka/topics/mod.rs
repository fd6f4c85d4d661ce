//! Topics and the leaders of their partitions.

mod changes;

pub use changes::{NewPartitions, NewTopic};

use std::sync::Arc;

use kafka_protocol::messages::describe_topic_partitions_request::{Cursor, TopicRequest};
use kafka_protocol::messages::describe_topic_partitions_response::{
    DescribeTopicPartitionsResponsePartition, DescribeTopicPartitionsResponseTopic,
};
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::metadata_response::{
    MetadataResponsePartition, MetadataResponseTopic,
};
use kafka_protocol::messages::{
    BrokerId, DescribeTopicPartitionsRequest, MetadataRequest, TopicName,
};
use ottla_base::{ErrorCode, TopicPartition, Uuid};
use ottla_peers::PeerError;

use crate::cluster::Retries;
use crate::{ApiError, Client, ClientError, check, non_negative, text};

/// Result for each topic of a request.
pub type TopicResults<T> = Vec<(String, Result<T, ApiError>)>;

/// A topic. Partitions are in ascending order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Topic {
    pub name: String,
    /// Nil on clusters before Kafka 2.8.
    pub id: Uuid,
    pub is_internal: bool,
    pub partitions: Vec<Partition>,
    /// Operations that the user may perform, as a bit field (KIP-430). `i32::MIN` if they were not
    /// requested.
    pub authorized_operations: i32,
}

/// Leader and replicas of a partition. The lists contain broker ids.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Partition {
    pub index: i32,
    /// `None` while the partition has no leader.
    pub leader: Option<i32>,
    pub leader_epoch: i32,
    pub replicas: Vec<i32>,
    pub isr: Vec<i32>,
    pub offline: Vec<i32>,
    /// Eligible leader replicas (KIP-966). `None` if they were not requested, or the brokers do not
    /// support them.
    pub elr: Option<Vec<i32>>,
    /// Former eligible leader replicas that have had an unclean shutdown. `None` like `elr`.
    pub last_known_elr: Option<Vec<i32>>,
}

/// How a broker treats the topics in a Metadata request that do not exist.
#[derive(Clone, Copy, PartialEq, Eq)]
enum MissingTopics {
    /// The broker returns an error for each missing topic.
    Report,
    /// The broker creates the topics if `auto.create.topics.enable` is set.
    Create,
}

impl Topic {
    pub fn partition(&self, index: i32) -> Option<&Partition> {
        let position = self
            .partitions
            .binary_search_by_key(&index, |partition| partition.index)
            .ok()?;
        self.partitions.get(position)
    }

    /// Returns the id of the broker that leads a partition.
    pub fn leader(&self, index: i32) -> Result<i32, ApiError> {
        let Some(partition) = self.partition(index) else {
            return Err(ApiError::new(ErrorCode::UnknownTopicOrPartition, None));
        };
        partition
            .leader
            .ok_or_else(|| ApiError::new(ErrorCode::LeaderNotAvailable, None))
    }

    /// Returns the number of replicas of the first partition.
    pub fn replication_factor(&self) -> usize {
        self.partitions
            .first()
            .map_or(0, |first| first.replicas.len())
    }

    /// Returns each partition together with its [`TopicPartition`].
    pub fn named_partitions(&self) -> impl Iterator<Item = (TopicPartition, &Partition)> {
        let name: Arc<str> = self.name.as_str().into();
        self.partitions.iter().map(move |partition| {
            let topic_partition = TopicPartition::new(name.clone(), partition.index);
            (topic_partition, partition)
        })
    }

    pub fn topic_partitions(&self) -> impl Iterator<Item = TopicPartition> {
        self.named_partitions().map(|(name, _)| name)
    }
}

impl Client {
    /// Returns all topics that the user may describe, in order of their names.
    pub async fn all_topics(&self) -> Result<Vec<Topic>, ClientError> {
        let topics = self
            .retry(|| self.metadata(None, MissingTopics::Report))
            .await?;

        // Skip topics with an error, such as topics that are being deleted.
        let mut topics: Vec<Topic> = topics
            .into_iter()
            .filter_map(|(_, topic)| topic.ok())
            .collect();
        topics.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(topics)
    }

    /// Like [`Self::all_topics`], as known to one broker. Does not retry.
    pub async fn all_topics_at(&self, broker: i32) -> Result<Vec<Topic>, ClientError> {
        let request = MetadataRequest::default().with_topics(None);
        let response = self.broker(broker, &request).await?;
        check(response.error_code, None)?;

        let topics = response.topics.into_iter().map(metadata_topic);
        Ok(topics.filter_map(|(_, topic)| topic.ok()).collect())
    }

    /// Returns a topic. An unknown topic is an error.
    pub async fn topic(&self, name: &str) -> Result<Topic, ClientError> {
        let mut retries = Retries::new(self.settings().api_timeout);
        loop {
            let error = match self.topics(&[name]).await {
                Ok(topics) => match only_topic(topics) {
                    Ok(topic) => return Ok(topic),
                    // This code is normally retriable, but a misspelled name would then only fail
                    // after the API timeout.
                    Err(error) if error.code == ErrorCode::UnknownTopicOrPartition => {
                        return Err(error.into());
                    }
                    Err(error) => ClientError::from(error),
                },
                Err(error) => error,
            };
            self.prepare_retry(&mut retries, error).await?;
        }
    }

    /// Returns the given topics with their names, or an error for each one that cannot be
    /// described.
    pub async fn topics(&self, names: &[&str]) -> Result<TopicResults<Topic>, ClientError> {
        self.metadata(Some(names), MissingTopics::Report).await
    }

    /// Like [`Self::topics`], for a topic that is written to. Brokers create it if
    /// `auto.create.topics.enable` is set.
    pub(crate) async fn topic_or_create(&self, name: &str) -> Result<Topic, ClientError> {
        let topics = self.metadata(Some(&[name]), MissingTopics::Create).await?;
        match topics.into_iter().next() {
            Some((_, topic)) => Ok(topic?),
            None => Err(ApiError::new(ErrorCode::UnknownTopicOrPartition, None).into()),
        }
    }

    /// Like [`Self::topics`], but includes the eligible leader replicas if the brokers support
    /// them. `partitions_max` is the page size of the responses.
    pub async fn topics_with_elr(
        &self,
        names: &[&str],
        partitions_max: i32,
    ) -> Result<TopicResults<Topic>, ClientError> {
        let topic = |name: &&str| TopicRequest::default().with_name(TopicName(text(*name)));
        let mut request = DescribeTopicPartitionsRequest::default()
            .with_topics(names.iter().map(topic).collect())
            .with_response_partition_limit(partitions_max);

        let mut topics: TopicResults<Topic> = Vec::new();
        loop {
            let response = match self.any(&request).await {
                // The broker lacks DescribeTopicPartitions. Metadata has all fields except for the
                // eligible leader replicas.
                Err(ClientError::Peer(PeerError::UnsupportedVersion { .. })) => {
                    return self.topics(names).await;
                }
                response => response?,
            };

            for topic in response.topics {
                let (name, topic) = described_topic(topic);
                append_topic(&mut topics, name, topic);
            }

            let Some(next) = response.next_cursor else {
                return Ok(topics);
            };
            let cursor = Cursor::default()
                .with_topic_name(next.topic_name)
                .with_partition_index(next.partition_index);
            request.cursor = Some(cursor);
        }
    }

    /// Sends one Metadata request for the topics in `names`, or for all topics if it is `None`.
    async fn metadata(
        &self,
        names: Option<&[&str]>,
        missing: MissingTopics,
    ) -> Result<TopicResults<Topic>, ClientError> {
        let topic =
            |name: &&str| MetadataRequestTopic::default().with_name(Some(TopicName(text(*name))));
        let request = MetadataRequest::default()
            .with_topics(names.map(|names| names.iter().map(topic).collect()))
            .with_allow_auto_topic_creation(missing == MissingTopics::Create);

        let response = self.any(&request).await?;
        check(response.error_code, None)?;
        Ok(response.topics.into_iter().map(metadata_topic).collect())
    }
}

/// Returns the result of a request for one topic. A topic that the response omits is unknown.
fn only_topic(mut topics: TopicResults<Topic>) -> Result<Topic, ApiError> {
    match topics.pop() {
        Some((_, topic)) => topic,
        None => Err(ApiError::new(ErrorCode::UnknownTopicOrPartition, None)),
    }
}

/// Appends a topic of a DescribeTopicPartitions response. If it continues the last topic of the
/// previous response, only its partitions are added.
fn append_topic(topics: &mut TopicResults<Topic>, name: String, topic: Result<Topic, ApiError>) {
    let previous = match topics.last_mut() {
        Some((last_name, Ok(last))) if *last_name == name => Some(last),
        _ => None,
    };

    match (previous, topic) {
        (Some(previous), Ok(continued)) => previous.partitions.extend(continued.partitions),
        (_, topic) => topics.push((name, topic)),
    }
}

/// Converts a topic in a Metadata or DescribeTopicPartitions response to its name and its result.
/// This is a macro because the two responses have the same fields, but in unrelated types.
///
/// Only DescribeTopicPartitions has the eligible leader replicas. `$elr` is therefore a closure
/// that returns `(elr, last_known_elr)` for a partition of the response.
macro_rules! topic {
    ($topic:expr, $elr:expr) => {{
        let name = $topic.name.map(|name| name.to_string()).unwrap_or_default();
        let topic = check($topic.error_code, None).map(|()| {
            let partitions = $topic.partitions.into_iter().map(|partition| {
                let (elr, last_known_elr) = $elr(&partition);
                Partition {
                    index: partition.partition_index,
                    leader: non_negative(partition.leader_id.0),
                    leader_epoch: partition.leader_epoch,
                    replicas: ids(partition.replica_nodes),
                    isr: ids(partition.isr_nodes),
                    offline: ids(partition.offline_replicas),
                    elr,
                    last_known_elr,
                }
            });
            let mut partitions: Vec<Partition> = partitions.collect();
            partitions.sort_by_key(|partition| partition.index);

            Topic {
                name: name.clone(),
                id: $topic.topic_id,
                is_internal: $topic.is_internal,
                partitions,
                authorized_operations: $topic.topic_authorized_operations,
            }
        });
        (name, topic)
    }};
}

fn metadata_topic(topic: MetadataResponseTopic) -> (String, Result<Topic, ApiError>) {
    let without_elr = |_: &MetadataResponsePartition| (None, None);
    topic!(topic, without_elr)
}

fn described_topic(
    topic: DescribeTopicPartitionsResponseTopic,
) -> (String, Result<Topic, ApiError>) {
    let elr = |partition: &DescribeTopicPartitionsResponsePartition| {
        let elr = partition.eligible_leader_replicas.clone().map(ids);
        let last_known_elr = partition.last_known_elr.clone().map(ids);
        (elr, last_known_elr)
    };
    topic!(topic, elr)
}

pub(crate) fn ids(ids: Vec<BrokerId>) -> Vec<i32> {
    ids.into_iter().map(|id| id.0).collect()
}

pub(crate) fn broker_ids(ids: &[i32]) -> Vec<BrokerId> {
    ids.iter().copied().map(BrokerId).collect()
}
