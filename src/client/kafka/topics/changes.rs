//! Creates and deletes topics, and adds partitions.
//!
//! Brokers learn of a change after the controller has answered, so each operation then waits until
//! the metadata shows the change.

use std::collections::BTreeMap;
use std::time::Duration;

use kafka_protocol::messages::create_partitions_request::{
    CreatePartitionsAssignment, CreatePartitionsTopic,
};
use kafka_protocol::messages::create_topics_request::{
    CreatableReplicaAssignment, CreatableTopic, CreatableTopicConfig,
};
use kafka_protocol::messages::delete_topics_request::DeleteTopicState;
use kafka_protocol::messages::{
    CreatePartitionsRequest, CreatePartitionsResponse, CreateTopicsRequest, CreateTopicsResponse,
    DeleteTopicsRequest, DeleteTopicsResponse, TopicName,
};
use ottla_base::ErrorCode;
use ottla_wire::PeerRequest;
use tokio::time::{Instant, sleep};

use super::{Topic, TopicResults, broker_ids};
use crate::{ApiError, Client, ClientError, check, text};

/// Polling interval while waiting for a change to appear in the metadata.
const METADATA_INTERVAL: Duration = Duration::from_millis(10);
/// Values in CreateTopics that select the defaults of the cluster (KIP-464).
const DEFAULT_PARTITIONS: i32 = -1;
const DEFAULT_REPLICATION_FACTOR: i16 = -1;

/// A topic to create.
#[derive(Clone, Debug, Default)]
pub struct NewTopic {
    pub name: String,
    /// `None` for the default of the cluster.
    pub partitions: Option<i32>,
    pub replication_factor: Option<i16>,
    /// Replicas of each partition, with the preferred leader first. If it is empty, the controller
    /// places the replicas.
    pub assignment: Vec<Vec<i32>>,
    pub configs: BTreeMap<String, String>,
}

/// New number of partitions of a topic.
#[derive(Clone, Debug, Default)]
pub struct NewPartitions {
    pub topic: String,
    /// Number of partitions, including the existing ones.
    pub total: i32,
    /// Replicas of each new partition. If it is empty, the controller places the replicas.
    pub assignment: Vec<Vec<i32>>,
}

impl Client {
    /// Creates a topic. With `validate_only`, the controller only validates the request.
    pub async fn create_topic(
        &self,
        topic: &NewTopic,
        validate_only: bool,
    ) -> Result<(), ClientError> {
        let request = CreateTopicsRequest::default()
            .with_topics(vec![creatable_topic(topic)])
            .with_validate_only(validate_only)
            .with_timeout_ms(self.request_timeout_ms());
        for (_, result) in self.change_topics(&request, creation_results).await? {
            result?;
        }

        // Only UNKNOWN_TOPIC_OR_PARTITION prolongs the wait. Other errors, such as a missing
        // Describe permission, do not show that the broker lags behind.
        if !validate_only {
            self.await_metadata(&[&topic.name], |metadata| !is_unknown(metadata))
                .await;
        }
        Ok(())
    }

    /// Adds partitions to topics.
    pub async fn add_partitions(
        &self,
        topics: &[NewPartitions],
        validate_only: bool,
    ) -> Result<TopicResults<()>, ClientError> {
        let request = CreatePartitionsRequest::default()
            .with_topics(topics.iter().map(partitions_to_create).collect())
            .with_validate_only(validate_only)
            .with_timeout_ms(self.request_timeout_ms());
        let results = self.change_topics(&request, addition_results).await?;

        let has_succeeded = results.iter().all(|(_, result)| result.is_ok());
        if !validate_only && has_succeeded {
            for NewPartitions { topic, total, .. } in topics {
                let total = usize::try_from(*total).unwrap_or(0);
                // An error also ends the wait, because it hides the number of partitions.
                let is_visible = |metadata: &Result<Topic, ApiError>| match metadata {
                    Ok(topic) => topic.partitions.len() >= total,
                    Err(_) => true,
                };
                self.await_metadata(&[topic], is_visible).await;
            }
        }
        Ok(results)
    }

    /// Deletes topics. Returns the result for each topic.
    pub async fn delete_topics(&self, names: &[&str]) -> Result<TopicResults<()>, ClientError> {
        let topic =
            |name: &&str| DeleteTopicState::default().with_name(Some(TopicName(text(*name))));
        let request = DeleteTopicsRequest::default()
            .with_topics(names.iter().map(topic).collect())
            .with_timeout_ms(self.request_timeout_ms());
        let results = self.change_topics(&request, deletion_results).await?;

        let deleted: Vec<&str> = results
            .iter()
            .filter(|(_, result)| result.is_ok())
            .map(|(name, _)| name.as_str())
            .collect();
        // Any error counts as deleted: a user without Describe gets an authorization error, whether
        // or not the topic exists.
        self.await_metadata(&deleted, |metadata| metadata.is_err())
            .await;
        Ok(results)
    }

    /// Waits until the metadata of a broker contains a change, so that the next command of a script
    /// finds it. Stops waiting after the API timeout or a failed request.
    async fn await_metadata(
        &self,
        names: &[&str],
        is_visible: impl Fn(&Result<Topic, ApiError>) -> bool,
    ) {
        let start = Instant::now();
        while !names.is_empty() && start.elapsed() < self.settings().api_timeout {
            let Ok(topics) = self.topics(names).await else {
                return;
            };
            if topics.iter().all(|(_, topic)| is_visible(topic)) {
                return;
            }
            sleep(METADATA_INTERVAL).await;
        }
    }

    /// Sends a request to the controller. Of the per-topic errors, only NOT_CONTROLLER is retried,
    /// because the node has then changed nothing. After other errors, a retry could repeat the
    /// change for the topics that have succeeded, so they are returned as the result of their
    /// topic.
    async fn change_topics<R: PeerRequest>(
        &self,
        request: &R,
        results: impl Fn(R::Response) -> TopicResults<()>,
    ) -> Result<TopicResults<()>, ClientError> {
        self.retry(|| async {
            let response = self.controller(request).await?;
            let results = results(response);

            for (_, result) in &results {
                if let Err(error) = result
                    && error.code == ErrorCode::NotController
                {
                    return Err(error.clone().into());
                }
            }
            Ok(results)
        })
        .await
    }
}

fn creatable_topic(topic: &NewTopic) -> CreatableTopic {
    let assignments = topic
        .assignment
        .iter()
        .enumerate()
        .map(|(index, replicas)| {
            CreatableReplicaAssignment::default()
                .with_partition_index(index as i32)
                .with_broker_ids(broker_ids(replicas))
        });
    let configs = topic.configs.iter().map(|(name, value)| {
        CreatableTopicConfig::default()
            .with_name(text(name))
            .with_value(Some(text(value)))
    });

    CreatableTopic::default()
        .with_name(TopicName(text(&topic.name)))
        .with_num_partitions(topic.partitions.unwrap_or(DEFAULT_PARTITIONS))
        .with_replication_factor(
            topic
                .replication_factor
                .unwrap_or(DEFAULT_REPLICATION_FACTOR),
        )
        .with_assignments(assignments.collect())
        .with_configs(configs.collect())
}

fn partitions_to_create(topic: &NewPartitions) -> CreatePartitionsTopic {
    let assignment = |replicas: &Vec<i32>| {
        CreatePartitionsAssignment::default().with_broker_ids(broker_ids(replicas))
    };
    let assignments = if topic.assignment.is_empty() {
        None
    } else {
        Some(topic.assignment.iter().map(assignment).collect())
    };

    CreatePartitionsTopic::default()
        .with_name(TopicName(text(&topic.topic)))
        .with_count(topic.total)
        .with_assignments(assignments)
}

fn creation_results(response: CreateTopicsResponse) -> TopicResults<()> {
    let results = response.topics.into_iter().map(|result| {
        let outcome = check(result.error_code, result.error_message.as_ref());
        (result.name.to_string(), outcome)
    });
    results.collect()
}

fn addition_results(response: CreatePartitionsResponse) -> TopicResults<()> {
    let results = response.results.into_iter().map(|result| {
        let outcome = check(result.error_code, result.error_message.as_ref());
        (result.name.to_string(), outcome)
    });
    results.collect()
}

fn deletion_results(response: DeleteTopicsResponse) -> TopicResults<()> {
    let results = response.responses.into_iter().map(|result| {
        let outcome = check(result.error_code, result.error_message.as_ref());
        let name = result.name.map(|name| name.to_string());
        (name.unwrap_or_default(), outcome)
    });
    results.collect()
}

fn is_unknown(topic: &Result<Topic, ApiError>) -> bool {
    matches!(topic, Err(error) if error.code == ErrorCode::UnknownTopicOrPartition)
}
