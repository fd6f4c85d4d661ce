//! Creates and deletes topics, and adds partitions.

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
    CreatePartitionsRequest, CreateTopicsRequest, DeleteTopicsRequest, TopicName,
};
use ottla_base::ErrorCode;
use ottla_wire::PeerRequest;
use tokio::time::{Instant, sleep};

use super::{Topic, TopicResults, broker_ids};
use crate::{ApiError, Client, ClientError, check, text};

/// Polling interval while waiting for a change to appear in the metadata.
const METADATA_INTERVAL: Duration = Duration::from_millis(10);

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
        let created = CreatableTopic::default()
            .with_name(TopicName(text(&topic.name)))
            .with_num_partitions(topic.partitions.unwrap_or(-1))
            .with_replication_factor(topic.replication_factor.unwrap_or(-1))
            .with_assignments(assignments.collect())
            .with_configs(configs.collect());
        let request = CreateTopicsRequest::default()
            .with_topics(vec![created])
            .with_validate_only(validate_only)
            .with_timeout_ms(self.request_timeout_ms());
        let results = self.change_topics(&request, |response| {
            let results = response.topics.into_iter().map(|result| {
                let outcome = check(result.error_code, result.error_message.as_ref());
                (result.name.to_string(), outcome)
            });
            results.collect()
        });
        for (_, result) in results.await? {
            result?;
        }
        if !validate_only {
            self.await_metadata(&[&topic.name], |found| !is_unknown(found))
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
        let changes = topics.iter().map(|topic| {
            let assignment = topic.assignment.iter().map(|replicas| {
                CreatePartitionsAssignment::default().with_broker_ids(broker_ids(replicas))
            });
            CreatePartitionsTopic::default()
                .with_name(TopicName(text(&topic.topic)))
                .with_count(topic.total)
                .with_assignments(
                    Some(assignment.collect()).filter(|list: &Vec<_>| !list.is_empty()),
                )
        });
        let request = CreatePartitionsRequest::default()
            .with_topics(changes.collect())
            .with_validate_only(validate_only)
            .with_timeout_ms(self.request_timeout_ms());
        let results = self.change_topics(&request, |response| {
            let results = response.results.into_iter().map(|result| {
                let outcome = check(result.error_code, result.error_message.as_ref());
                (result.name.to_string(), outcome)
            });
            results.collect()
        });
        let results = results.await?;
        if !validate_only && results.iter().all(|(_, result)| result.is_ok()) {
            for NewPartitions { topic, total, .. } in topics {
                let has_all =
                    |found: &Topic| found.partitions.len() >= usize::try_from(*total).unwrap_or(0);
                self.await_metadata(&[topic], |found| found.as_ref().map_or(true, has_all))
                    .await;
            }
        }
        Ok(results)
    }

    pub async fn delete_topics(&self, names: &[&str]) -> Result<TopicResults<()>, ClientError> {
        let topic =
            |name: &&str| DeleteTopicState::default().with_name(Some(TopicName(text(*name))));
        let request = DeleteTopicsRequest::default()
            .with_topics(names.iter().map(topic).collect())
            .with_timeout_ms(self.request_timeout_ms());
        let results = self.change_topics(&request, |response| {
            let results = response.responses.into_iter().map(|result| {
                let outcome = check(result.error_code, result.error_message.as_ref());
                let name = result.name.map(|name| name.to_string());
                (name.unwrap_or_default(), outcome)
            });
            results.collect()
        });
        let results = results.await?;
        let deleted = results.iter().filter(|(_, result)| result.is_ok());
        let deleted: Vec<&str> = deleted.map(|(name, _)| name.as_str()).collect();
        // A user without Describe gets an authorization error, whether or not the topic exists.
        self.await_metadata(&deleted, |found| found.is_err()).await;
        Ok(results)
    }

    /// Waits until the metadata of a broker contains a change, so that the next command of a script
    /// finds it.
    async fn await_metadata(
        &self,
        names: &[&str],
        is_visible: impl Fn(&Result<Topic, ApiError>) -> bool,
    ) {
        let start = Instant::now();
        while !names.is_empty() && start.elapsed() < self.settings().api_timeout {
            match self.topics(names).await {
                Ok(topics) if !topics.iter().all(|(_, topic)| is_visible(topic)) => {
                    sleep(METADATA_INTERVAL).await
                }
                _ => return,
            }
        }
    }

    /// Sends a request to the controller. Of the per-topic errors, only NOT_CONTROLLER is retried;
    /// all others are returned as the result of their topic.
    async fn change_topics<R: PeerRequest>(
        &self,
        request: &R,
        results: impl Fn(R::Response) -> TopicResults<()>,
    ) -> Result<TopicResults<()>, ClientError> {
        self.retry(|| async {
            let results = results(self.controller(request).await?);
            let errors = results
                .iter()
                .filter_map(|(_, result)| result.as_ref().err());
            let mut moved = errors.filter(|error| error.code == ErrorCode::NotController);
            match moved.next() {
                Some(error) => Err(error.clone().into()),
                None => Ok(results),
            }
        })
        .await
    }
}

fn is_unknown(topic: &Result<Topic, ApiError>) -> bool {
    let code = topic.as_ref().err().map(|error| error.code);
    code == Some(ErrorCode::UnknownTopicOrPartition)
}
