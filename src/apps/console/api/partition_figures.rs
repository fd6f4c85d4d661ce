//! Offsets and sizes of partitions, from their leaders. A leader that fails causes an omission, and
//! its figures are unknown.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::future::join_all;
use ottla_api::authorizer::Operation;
use ottla_base::TopicPartition;
use ottla_client::{ApiError, Client, Isolation, OffsetSpec};
use ottla_metadata::image::Topic;

use crate::error::{Code, Error};
use crate::router::{Call, Omission};

/// One figure for each partition.
#[derive(Default)]
pub struct Figures {
    known: BTreeMap<TopicPartition, i64>,
    pub omissions: Vec<Omission>,
}

impl Figures {
    pub fn of_partition(&self, topic: &Topic, index: i32) -> Option<i64> {
        self.known
            .get(&TopicPartition::new(topic.name.clone(), index))
            .copied()
    }

    /// Returns the sum over all partitions, or `None` if one of them is unknown.
    pub fn of_topic(&self, topic: &Topic) -> Option<i64> {
        let mut indexes = topic.partitions.keys();
        indexes.try_fold(0_i64, |sum, index| {
            sum.checked_add(self.of_partition(topic, *index)?)
        })
    }
}

/// Log start offsets and high watermarks.
pub struct OffsetRanges {
    pub start: Figures,
    pub end: Figures,
    pub omissions: Vec<Omission>,
}

impl OffsetRanges {
    /// The user must have Describe on the topics.
    pub async fn of(call: &Call, client: &Client, topics: &[Arc<Topic>]) -> Self {
        let (mut start, mut end) = tokio::join!(
            offsets(call, client, topics, OffsetSpec::Earliest),
            offsets(call, client, topics, OffsetSpec::Latest),
        );
        // Usually both lookups fail for the same reason.
        let failed = if end.omissions.is_empty() {
            &mut start
        } else {
            &mut end
        };
        let omissions = std::mem::take(&mut failed.omissions);
        Self {
            start,
            end,
            omissions,
        }
    }

    /// Returns an upper bound, because compacted records and transaction markers also have offsets.
    pub fn records(&self, topic: &Topic) -> Option<i64> {
        Some(
            self.end
                .of_topic(topic)?
                .saturating_sub(self.start.of_topic(topic)?)
                .max(0),
        )
    }
}

/// Returns the leader of each partition; `None` if it is offline.
fn leaders(topics: &[Arc<Topic>]) -> BTreeMap<TopicPartition, Option<i32>> {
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
    (count > 0).then(|| {
        call.omission(
            subject,
            None,
            Some(count),
            Error::new(Code::Unavailable, message),
        )
    })
}

fn offline_omission(
    call: &Call,
    subject: &'static str,
    leaders: &BTreeMap<TopicPartition, Option<i32>>,
) -> Option<Omission> {
    let count = leaders.values().filter(|leader| leader.is_none()).count();
    let error = Error::new(
        Code::Unavailable,
        format!("The {subject} of partitions without a leader are unknown."),
    );
    (count > 0).then(|| call.omission(subject, None, Some(count), error))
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
    let mut figures = Figures::default();
    let mut failures: BTreeMap<Option<i32>, (usize, ApiError)> = BTreeMap::new();
    for (partition, result) in results {
        match result {
            Ok(found) => figures
                .known
                .extend(found.offset.map(|offset| (partition, offset))),
            Err(error) => {
                let leader = leaders.get(&partition).copied().flatten();
                failures.entry(leader).or_insert((0, error)).0 += 1;
            }
        }
    }
    for (leader, (count, error)) in failures {
        figures
            .omissions
            .push(call.omission("offsets", leader, Some(count), error.into()));
    }
    figures
        .omissions
        .extend(offline_omission(call, "offsets", &leaders));
    figures
}

/// Returns the size of the leader's replica of each partition, in bytes. Like DescribeLogDirs, it
/// needs Describe on the cluster.
pub async fn sizes(call: &Call, client: &Client, topics: &[Arc<Topic>]) -> Figures {
    let mut figures = Figures::default();
    if !call.allows_on_cluster(Operation::Describe) {
        let error = Error::new(
            Code::Forbidden,
            "Sizes need the permission Describe on the cluster.",
        );
        figures
            .omissions
            .push(call.omission("sizes", None, None, error));
        return figures;
    }
    let leaders = leaders(topics);
    let brokers: BTreeSet<i32> = leaders.values().flatten().copied().collect();
    let requests: Vec<_> = brokers
        .iter()
        .map(|broker| client.log_dirs(*broker))
        .collect();
    let responses = join_all(requests).await;
    for (broker, response) in brokers.into_iter().zip(responses) {
        let dirs = match response {
            Ok(dirs) => dirs,
            Err(error) => {
                let count = leaders
                    .values()
                    .filter(|leader| **leader == Some(broker))
                    .count();
                figures.omissions.push(call.omission(
                    "sizes",
                    Some(broker),
                    Some(count),
                    error.into(),
                ));
                continue;
            }
        };
        for topic in dirs.into_iter().flat_map(|dir| dir.topics) {
            let name: Arc<str> = topic.name.into();
            for replica in topic
                .partitions
                .iter()
                .filter(|replica| !replica.is_future_key)
            {
                let partition = TopicPartition::new(name.clone(), replica.partition_index);
                if leaders.get(&partition) == Some(&Some(broker)) {
                    figures.known.insert(partition, replica.partition_size);
                }
            }
        }
    }
    figures
        .omissions
        .extend(offline_omission(call, "sizes", &leaders));
    figures
}
