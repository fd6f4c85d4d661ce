//! Partitions and their replicas.
//!
//! Many requests have to be sent to the leader of each partition, which [`Client::send_to_leaders`]
//! does. The free functions convert between lists of partitions and the layout of messages, which
//! group partitions by topic.

pub mod elections;
pub mod log_dirs;
pub mod offsets;
pub mod reassignment_plan;
pub mod reassignments;
pub mod replica_fetch;
mod throttles;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::future::join_all;
use kafka_protocol::messages::TopicName;
use ottla_base::{ErrorCode, TopicPartition};
use ottla_wire::PeerRequest;

use crate::cluster::Retries;
use crate::{ApiError, Client, ClientError, check, text};

/// Result for each partition of a request.
pub type PartitionResults<T> = BTreeMap<TopicPartition, Result<T, ApiError>>;

/// Groups per-partition values by topic, which is the layout of requests.
pub(crate) fn by_topic<'a, T>(
    partitions: impl IntoIterator<Item = (&'a TopicPartition, T)>,
) -> impl Iterator<Item = (TopicName, Vec<T>)> {
    let mut topics: BTreeMap<Arc<str>, Vec<T>> = BTreeMap::new();
    for (partition, value) in partitions {
        topics
            .entry(partition.topic.clone())
            .or_default()
            .push(value);
    }

    topics
        .into_iter()
        .map(|(name, values)| (TopicName(text(&*name)), values))
}

/// Groups the indexes of partitions by topic.
pub(crate) fn indexes_by_topic<'a>(
    partitions: impl IntoIterator<Item = &'a TopicPartition>,
) -> impl Iterator<Item = (TopicName, Vec<i32>)> {
    let indexes = partitions
        .into_iter()
        .map(|partition| (partition, partition.partition));
    by_topic(indexes)
}

/// Flattens one topic of a response into (partition, value) pairs. `entry` extracts the partition
/// index and the value.
pub(crate) fn in_topic<P, T>(
    topic: &str,
    partitions: Vec<P>,
    entry: impl Fn(P) -> (i32, T),
) -> Vec<(TopicPartition, T)> {
    let topic: Arc<str> = topic.into();
    partitions
        .into_iter()
        .map(entry)
        .map(|(index, value)| (TopicPartition::new(topic.clone(), index), value))
        .collect()
}

/// Returns the partitions of a topic with these indexes.
pub(crate) fn topic_partitions(topic: &str, indexes: &[i32]) -> Vec<TopicPartition> {
    let topic: Arc<str> = topic.into();
    indexes
        .iter()
        .map(|index| TopicPartition::new(topic.clone(), *index))
        .collect()
}

/// Returns the distinct topic names of the partitions.
pub fn topic_names<'a>(partitions: impl IntoIterator<Item = &'a TopicPartition>) -> Vec<&'a str> {
    let names: BTreeSet<&str> = partitions
        .into_iter()
        .map(|partition| &*partition.topic)
        .collect();
    names.into_iter().collect()
}

/// The entry for one partition in the response of a leader.
pub struct PartitionResponse<T> {
    pub error_code: i16,
    /// Only valid if there is no error.
    pub value: T,
}

/// The entries for all partitions in the response of a leader.
pub type LeaderResponse<T> = Vec<(TopicPartition, PartitionResponse<T>)>;

/// The result of each partition after one attempt, which may be a retriable error.
type AttemptResults<T> = Vec<(TopicPartition, Result<T, ApiError>)>;

/// Partitions grouped by the broker that leads them.
#[derive(Default)]
struct Leaders {
    by_leader: BTreeMap<i32, Vec<TopicPartition>>,
    /// Partitions that have no leader, each with the reason.
    without_leader: Vec<(TopicPartition, ApiError)>,
}

impl Client {
    /// Sends a request to the leader of each partition. Retries partitions with a retriable error,
    /// such as a leader change, until the API timeout expires.
    ///
    /// `build_request` creates the request for the partitions of one leader, and `read_response`
    /// extracts the entries of these partitions from its response.
    ///
    /// UNKNOWN_TOPIC_OR_PARTITION has two meanings here. From a leader, it is retried, because a
    /// newly elected leader may not have created the partition yet. From the metadata, it is final,
    /// so that a misspelled topic fails at once and not after the API timeout.
    pub async fn send_to_leaders<R: PeerRequest, T>(
        &self,
        partitions: impl IntoIterator<Item = TopicPartition>,
        build_request: impl Fn(&[TopicPartition]) -> R,
        read_response: impl Fn(R::Response) -> LeaderResponse<T>,
    ) -> PartitionResults<T> {
        let mut pending: BTreeSet<TopicPartition> = partitions.into_iter().collect();
        let mut done = PartitionResults::new();
        if pending.is_empty() {
            return done;
        }

        let mut retries = Retries::new(self.settings().api_timeout);
        let error_of_pending = loop {
            let attempt = self
                .send_to_leaders_once(&pending, &build_request, &read_response)
                .await;
            let outcome = match attempt {
                Ok(results) => record_final_results(results, &mut pending, &mut done),
                Err(error) => Err(error),
            };

            let Err(error) = outcome else {
                // Nothing needs a retry. A partition is only still pending if its leader has
                // omitted it from the response.
                break ApiError::new(ErrorCode::UnknownServerError, None);
            };
            if let Err(final_error) = retries.wait(error).await {
                break api_error(&final_error);
            }
        };

        for partition in pending {
            done.insert(partition, Err(error_of_pending.clone()));
        }
        done
    }

    /// Looks up the leaders, and sends one request to each of them concurrently.
    async fn send_to_leaders_once<R: PeerRequest, T>(
        &self,
        partitions: &BTreeSet<TopicPartition>,
        build_request: &impl Fn(&[TopicPartition]) -> R,
        read_response: &impl Fn(R::Response) -> LeaderResponse<T>,
    ) -> Result<AttemptResults<T>, ClientError> {
        let leaders = self.leaders(partitions).await?;

        let calls = leaders
            .by_leader
            .into_iter()
            .map(|(leader, partitions)| async move {
                match self.broker(leader, &build_request(&partitions)).await {
                    Ok(response) => check_leader_results(read_response(response)).collect(),
                    Err(error) => fail_all(partitions, &error),
                }
            });
        let mut results: AttemptResults<T> = join_all(calls).await.into_iter().flatten().collect();

        for (partition, error) in leaders.without_leader {
            results.push((partition, Err(error)));
        }
        Ok(results)
    }

    /// Fetches the metadata of the partitions, and groups them by leader.
    async fn leaders(&self, partitions: &BTreeSet<TopicPartition>) -> Result<Leaders, ClientError> {
        let described = self.topics(&topic_names(partitions)).await?;
        let described: BTreeMap<_, _> = described.into_iter().collect();

        let mut leaders = Leaders::default();
        for partition in partitions {
            let leader = match described.get(&*partition.topic) {
                Some(Ok(topic)) => topic.leader(partition.partition),
                Some(Err(error)) => Err(error.clone()),
                None => Err(ApiError::new(ErrorCode::UnknownTopicOrPartition, None)),
            };
            match leader {
                Ok(leader) => leaders
                    .by_leader
                    .entry(leader)
                    .or_default()
                    .push(partition.clone()),
                Err(error) => leaders.without_leader.push((partition.clone(), error)),
            }
        }
        Ok(leaders)
    }
}

/// Moves the partitions that have a final result from `pending` to `done`. If any partition has a
/// retriable error, fails afterwards with the last such error.
fn record_final_results<T>(
    results: AttemptResults<T>,
    pending: &mut BTreeSet<TopicPartition>,
    done: &mut PartitionResults<T>,
) -> Result<(), ClientError> {
    let mut outcome = Ok(());
    for (partition, result) in results {
        match result {
            Err(error) if needs_retry(&error) => outcome = Err(ClientError::from(error)),
            result => {
                pending.remove(&partition);
                done.insert(partition, result);
            }
        }
    }
    outcome
}

/// Returns whether a partition is sent again after this error.
fn needs_retry(error: &ApiError) -> bool {
    let is_missing_from_metadata = error.code == ErrorCode::UnknownTopicOrPartition;
    error.is_temporary() && !is_missing_from_metadata
}

/// Reports the error of a whole request for each of its partitions.
fn fail_all<T>(partitions: Vec<TopicPartition>, error: &ClientError) -> AttemptResults<T> {
    let error = api_error(error);
    partitions
        .into_iter()
        .map(|partition| (partition, Err(error.clone())))
        .collect()
}

/// Converts the error code and the value of each partition in a leader's response to a result.
fn check_leader_results<T>(
    response: LeaderResponse<T>,
) -> impl Iterator<Item = (TopicPartition, Result<T, ApiError>)> {
    response.into_iter().map(|(partition, entry)| {
        let result = check_leader(entry.error_code).map(|()| entry.value);
        (partition, result)
    })
}

/// Converts an error code from a leader. UNKNOWN_TOPIC_OR_PARTITION becomes the retriable
/// NOT_LEADER_OR_FOLLOWER, because a newly elected leader may not have created the partition yet.
fn check_leader(code: i16) -> Result<(), ApiError> {
    check(code, None).map_err(|error| match error.code {
        ErrorCode::UnknownTopicOrPartition => ApiError::new(ErrorCode::NotLeaderOrFollower, None),
        _ => error,
    })
}

/// Converts the error of a whole request to an error that can be reported for each of its
/// partitions.
pub(crate) fn api_error(error: &ClientError) -> ApiError {
    match error {
        ClientError::Api(error) => error.clone(),
        ClientError::TimedOut { last, .. } => api_error(last),
        // Connection failures have no error code. NETWORK_EXCEPTION keeps them retriable.
        error if error.is_temporary() => {
            ApiError::new(ErrorCode::NetworkException, Some(&error.to_string()))
        }
        error => {
            let code = error.code().unwrap_or(ErrorCode::UnknownServerError);
            ApiError::new(code, Some(&error.to_string()))
        }
    }
}
