//! Requests to the leaders of partitions. A leader that does not respond fails only its own
//! partitions.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Duration;

use futures::future::join_all;
use ottla_base::{ErrorCode, TopicPartition};
use ottla_client::{ApiError, Client, ClientError, Isolation, OffsetSpec, PartitionResults, Topic};
use tokio::time::{Instant, timeout_at};

/// Brokers that have failed a request, each with its error.
pub(super) type FailedBrokers = BTreeMap<i32, ApiError>;

/// Leader and high watermark of a partition.
pub(super) struct End {
    pub leader: Option<i32>,
    pub offset: Result<i64, ApiError>,
}

pub(super) type Ends = HashMap<TopicPartition, End>;

/// Waits for a request until `deadline`. The error can be cloned for each partition that the
/// request was for.
pub(super) async fn until<T>(
    deadline: Instant,
    request: impl Future<Output = Result<T, ClientError>>,
) -> Result<T, ApiError> {
    match timeout_at(deadline, request).await {
        Ok(Ok(response)) => Ok(response),
        Ok(Err(error)) => {
            let code = error.code().unwrap_or(ErrorCode::NetworkException);
            Err(ApiError::new(code, Some(&error.to_string())))
        }
        Err(_) => Err(ApiError::new(
            ErrorCode::RequestTimedOut,
            Some("no response in time"),
        )),
    }
}

/// Adds the id of the broker to the message of an error.
pub(super) fn of_broker(id: i32, error: &ApiError) -> ApiError {
    ApiError::new(error.code, Some(&format!("broker {id}: {error}")))
}

/// Looks up an offset for partitions that have the same leader.
pub(super) async fn offsets_on(
    client: &Client,
    leader: i32,
    partitions: &[TopicPartition],
    spec: OffsetSpec,
    isolation: Isolation,
) -> Result<PartitionResults<i64>, ClientError> {
    let results = client
        .lookup_offsets_on(leader, partitions, spec, isolation)
        .await?;
    let offsets = results.into_iter().map(|(partition, result)| {
        let offset = result.and_then(|entry| entry.offset.ok_or_else(no_offset));
        (partition, offset)
    });
    Ok(offsets.collect())
}

/// Returns the offset of a partition in the result of [`offsets_on`].
pub(super) fn offset_in(
    offsets: &PartitionResults<i64>,
    partition: &TopicPartition,
) -> Result<i64, ApiError> {
    match offsets.get(partition) {
        Some(result) => result.clone(),
        None => Err(no_offset()),
    }
}

fn no_offset() -> ApiError {
    ApiError::new(
        ErrorCode::UnknownServerError,
        Some("the leader has returned no offset"),
    )
}

/// Returns the ends of the partitions, with one request per leader. Skips the brokers in `failed`,
/// and adds those that fail now.
pub(super) async fn ends(
    client: &Client,
    topics: &[Topic],
    partitions: BTreeSet<TopicPartition>,
    limit: Duration,
    failed: &mut FailedBrokers,
) -> Ends {
    let (by_leader, mut ends) = group_by_leader(topics, partitions);

    let deadline = Instant::now() + limit;
    let mut requests = Vec::new();
    for (leader, partitions) in by_leader {
        let earlier_error = failed.get(&leader).cloned();
        requests.push(async move {
            let offsets = match earlier_error {
                Some(error) => Err(error),
                None => {
                    let isolation = Isolation::ReadUncommitted;
                    let request =
                        offsets_on(client, leader, &partitions, OffsetSpec::Latest, isolation);
                    until(deadline, request).await
                }
            };
            (leader, partitions, offsets)
        });
    }

    for (id, partitions, offsets) in join_all(requests).await {
        for partition in partitions {
            let offset = match &offsets {
                Ok(offsets) => offset_in(offsets, &partition),
                Err(error) => Err(of_broker(id, error)),
            };
            let leader = Some(id);
            ends.insert(partition, End { leader, offset });
        }

        if let Err(error) = offsets {
            failed.insert(id, error);
        }
    }

    ends
}

/// Returns the partitions of each leader, and the errors of the partitions without a leader.
fn group_by_leader(
    topics: &[Topic],
    partitions: BTreeSet<TopicPartition>,
) -> (BTreeMap<i32, Vec<TopicPartition>>, Ends) {
    let topics: HashMap<&str, &Topic> = topics.iter().map(|topic| (&*topic.name, topic)).collect();

    let mut by_leader: BTreeMap<i32, Vec<TopicPartition>> = BTreeMap::new();
    let mut without_leader = Ends::new();
    for partition in partitions {
        let topic = topics.get(&*partition.topic);
        let metadata = topic.and_then(|topic| topic.partition(partition.partition));
        if let Some(leader) = metadata.and_then(|metadata| metadata.leader) {
            by_leader.entry(leader).or_default().push(partition);
            continue;
        }

        let (code, reason) = match metadata {
            Some(_) => (ErrorCode::LeaderNotAvailable, "the partition has no leader"),
            None => (
                ErrorCode::UnknownTopicOrPartition,
                "the partition does not exist, or the user may not describe the topic",
            ),
        };
        let end = End {
            leader: None,
            offset: Err(ApiError::new(code, Some(reason))),
        };
        without_leader.insert(partition, end);
    }

    (by_leader, without_leader)
}
