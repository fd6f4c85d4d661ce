//! Offsets and sizes of partitions, from their leaders. A leader that fails causes an omission, and
//! its figures are unknown.
//!
//! An *omission* tells the user which part of a response is missing and why, so that one failure
//! does not fail the whole request.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;
use std::sync::Arc;

use futures::future::join_all;
use ottla_api::authorizer::Operation;
use ottla_base::TopicPartition;
use ottla_client::{ApiError, Client, Isolation, OffsetSpec};
use ottla_metadata::image::Topic;
use ottla_wire::messages::describe_log_dirs::DescribeLogDirsResult;

use crate::error::{Code, Error};
use crate::router::{Call, Omission};

/// One figure for each partition, such as its size or its end offset.
#[derive(Default)]
pub struct Figures {
    by_partition: BTreeMap<TopicPartition, i64>,
    pub omissions: Vec<Omission>,
}

impl Figures {
    pub fn of_partition(&self, topic: &Topic, index: i32) -> Option<i64> {
        let partition = TopicPartition::new(topic.name.clone(), index);
        self.by_partition.get(&partition).copied()
    }

    /// Returns the sum over all partitions, or `None` if one of them is unknown.
    pub fn of_topic(&self, topic: &Topic) -> Option<i64> {
        let mut sum = 0_i64;
        for &index in topic.partitions.keys() {
            sum = sum.checked_add(self.of_partition(topic, index)?)?;
        }
        Some(sum)
    }
}

/// Log start offsets and high watermarks.
pub struct OffsetRanges {
    pub start: Figures,
    pub end: Figures,
    pub omissions: Vec<Omission>,
}

impl OffsetRanges {
    /// Looks up both offsets of each partition. The user must have Describe on the topics.
    pub async fn of(call: &Call, client: &Client, topics: &[Arc<Topic>]) -> Self {
        let (mut start, mut end) = tokio::join!(
            offsets(call, client, topics, OffsetSpec::Earliest),
            offsets(call, client, topics, OffsetSpec::Latest),
        );

        // Usually both lookups fail for the same reason, so the omissions of one are enough.
        let omissions = if end.omissions.is_empty() {
            take(&mut start.omissions)
        } else {
            take(&mut end.omissions)
        };

        Self {
            start,
            end,
            omissions,
        }
    }

    /// Returns the number of records in a topic. It is an upper bound, because compacted records
    /// and transaction markers also have offsets.
    pub fn records(&self, topic: &Topic) -> Option<i64> {
        let end = self.end.of_topic(topic)?;
        let start = self.start.of_topic(topic)?;
        // The offsets come from separate requests. If the log start advances between them, it can
        // be past the end that was read earlier.
        Some(end.saturating_sub(start).max(0))
    }
}

/// The leader of each partition; `None` if it is offline.
type Leaders = BTreeMap<TopicPartition, Option<i32>>;

fn leaders(topics: &[Arc<Topic>]) -> Leaders {
    let mut leaders = BTreeMap::new();
    for topic in topics {
        for (index, partition) in &topic.partitions {
            let leader = partition.has_leader().then_some(partition.leader);
            leaders.insert(TopicPartition::new(topic.name.clone(), *index), leader);
        }
    }
    leaders
}

/// Returns an omission if partitions of an internal topic have no leader, and therefore no
/// coordinator.
pub fn offline_coordinators(
    call: &Call,
    topic: &str,
    subject: &'static str,
    message: &str,
) -> Option<Omission> {
    let image = call.ctx.image();
    let partitions = image.topics.by_name(topic)?.partitions.values();
    let count = partitions
        .filter(|partition| !partition.has_leader())
        .count();
    if count == 0 {
        return None;
    }

    let error = Error::new(Code::Unavailable, message);
    Some(call.omission(subject, None, Some(count), error))
}

/// Returns an omission if some of the partitions have no leader.
fn offline_omission(call: &Call, subject: &'static str, leaders: &Leaders) -> Option<Omission> {
    let count = leaders.values().filter(|leader| leader.is_none()).count();
    if count == 0 {
        return None;
    }

    let why = format!("The {subject} of partitions without a leader are unknown.");
    let error = Error::new(Code::Unavailable, why);
    Some(call.omission(subject, None, Some(count), error))
}

/// Looks up one offset of each partition. The user must have Describe on the topics.
pub async fn offsets(
    call: &Call,
    client: &Client,
    topics: &[Arc<Topic>],
    spec: OffsetSpec,
) -> Figures {
    let leaders = leaders(topics);
    let specs: BTreeMap<TopicPartition, OffsetSpec> = leaders
        .iter()
        .filter(|(_, leader)| leader.is_some())
        .map(|(partition, _)| (partition.clone(), spec))
        .collect();
    let results = client
        .lookup_offsets(&specs, Isolation::ReadUncommitted)
        .await;

    // The failures of a leader become one omission, with their number and the first error.
    let mut by_partition = BTreeMap::new();
    let mut failures: BTreeMap<Option<i32>, (usize, ApiError)> = BTreeMap::new();
    for (partition, result) in results {
        match result {
            Ok(found) => {
                if let Some(offset) = found.offset {
                    by_partition.insert(partition, offset);
                }
            }
            Err(error) => {
                let leader = leaders.get(&partition).copied().flatten();
                let (count, _) = failures.entry(leader).or_insert((0, error));
                *count += 1;
            }
        }
    }

    let mut omissions = Vec::new();
    for (leader, (count, error)) in failures {
        omissions.push(call.omission("offsets", leader, Some(count), error.into()));
    }
    omissions.extend(offline_omission(call, "offsets", &leaders));

    Figures {
        by_partition,
        omissions,
    }
}

/// Returns the size of the leader's replica of each partition, in bytes. Like DescribeLogDirs, it
/// needs Describe on the cluster.
pub async fn sizes(call: &Call, client: &Client, topics: &[Arc<Topic>]) -> Figures {
    if !call.allows_on_cluster(Operation::Describe) {
        let why = "Sizes need the permission Describe on the cluster.";
        let error = Error::new(Code::Forbidden, why);
        return Figures {
            by_partition: BTreeMap::new(),
            omissions: vec![call.omission("sizes", None, None, error)],
        };
    }

    let leaders = leaders(topics);
    let brokers: BTreeSet<i32> = leaders.values().flatten().copied().collect();
    let requests: Vec<_> = brokers
        .iter()
        .map(|broker| client.log_dirs(*broker))
        .collect();
    let responses = join_all(requests).await;

    let mut figures = Figures::default();
    for (broker, response) in brokers.into_iter().zip(responses) {
        match response {
            Ok(dirs) => add_leader_sizes(&mut figures, broker, dirs, &leaders),
            Err(error) => {
                let count = count_led_by(&leaders, broker);
                let omission = call.omission("sizes", Some(broker), Some(count), error.into());
                figures.omissions.push(omission);
            }
        }
    }
    figures
        .omissions
        .extend(offline_omission(call, "sizes", &leaders));

    figures
}

fn count_led_by(leaders: &Leaders, broker: i32) -> usize {
    leaders
        .values()
        .filter(|leader| **leader == Some(broker))
        .count()
}

/// Adds the sizes of the partitions that a broker leads, from its log directories.
fn add_leader_sizes(
    figures: &mut Figures,
    broker: i32,
    dirs: Vec<DescribeLogDirsResult>,
    leaders: &Leaders,
) {
    for topic in dirs.into_iter().flat_map(|dir| dir.topics) {
        let name: Arc<str> = topic.name.into();

        for replica in &topic.partitions {
            // A future replica is the incomplete copy of a move to another log directory.
            if replica.is_future_key {
                continue;
            }

            let partition = TopicPartition::new(name.clone(), replica.partition_index);
            let is_leader = leaders.get(&partition) == Some(&Some(broker));
            if is_leader {
                figures
                    .by_partition
                    .insert(partition, replica.partition_size);
            }
        }
    }
}
