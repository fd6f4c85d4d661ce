//! Snapshot of the offsets, log sizes and group lags of a cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use futures::future::join_all;
use ottla_base::TopicPartition;
use ottla_client::{Client, ClientError, GroupState, count};
use tokio::try_join;

use crate::groups::{self, Overview};

pub struct Measurement {
    pub time: Instant,
    pub brokers: BTreeMap<i32, Broker>,
    pub partitions: BTreeMap<TopicPartition, Partition>,
    pub groups: BTreeMap<String, Group>,
    /// Reasons why groups may be missing. Empty if `groups` is complete.
    pub missing_groups: Vec<String>,
}

pub struct Broker {
    pub address: String,
    /// Number of partitions that the broker leads.
    pub leaders: usize,
    pub size: i64,
}

#[derive(Clone, Copy)]
pub struct Partition {
    /// End offset. `None` if the partition has no leader.
    pub end: Option<i64>,
    /// Size of the leader's log.
    pub size: i64,
}

pub struct Group {
    pub state: Option<GroupState>,
    /// Sum over all partitions with a committed offset. `None` if there are none.
    pub lag: Option<i64>,
}

impl Measurement {
    pub async fn read(client: &Client) -> Result<Self, ClientError> {
        let limit = client.settings().request_timeout;
        let (topics, overview) = try_join!(client.all_topics(), groups::overview(client, limit))?;
        let partitions = topics.iter().flat_map(|topic| {
            let partition = |partition: &ottla_client::Partition| {
                (
                    TopicPartition::new(topic.name.as_str(), partition.index),
                    partition.leader,
                )
            };
            topic.partitions.iter().map(partition)
        });
        let leaders: BTreeMap<TopicPartition, Option<i32>> = partitions.collect();
        let partitions: BTreeSet<TopicPartition> = leaders.keys().cloned().collect();
        let sizes = async { Ok(replica_sizes(client).await) };
        let (ends, sizes) = try_join!(client.end_offsets(&partitions), sizes)?;
        let partition = |(partition, leader): (&TopicPartition, &Option<i32>)| {
            let size = leader.and_then(|leader| sizes.get(&(leader, partition.clone())));
            let measured = Partition {
                end: ends.get(partition).copied(),
                size: size.copied().unwrap_or(0),
            };
            (partition.clone(), measured)
        };
        let mut brokers: BTreeMap<i32, Broker> = BTreeMap::new();
        for (id, node) in &client.cluster().nodes {
            let broker = Broker {
                address: node.address.to_string(),
                leaders: leaders
                    .values()
                    .filter(|leader| **leader == Some(*id))
                    .count(),
                size: 0,
            };
            brokers.insert(*id, broker);
        }
        for ((id, _), size) in &sizes {
            if let Some(broker) = brokers.get_mut(id) {
                broker.size += size;
            }
        }
        Ok(Self {
            time: Instant::now(),
            partitions: leaders.iter().map(partition).collect(),
            brokers,
            missing_groups: missing_groups(&overview),
            groups: group_lags(overview),
        })
    }
}

/// Returns the size of each replica. Brokers that refuse the request, for example because of
/// missing permissions, have no entries.
async fn replica_sizes(client: &Client) -> BTreeMap<(i32, TopicPartition), i64> {
    let cluster = client.cluster();
    let brokers = cluster
        .nodes
        .keys()
        .copied()
        .map(|id| async move { (id, client.log_dirs(id).await) });
    let mut sizes = BTreeMap::new();
    for (id, directories) in join_all(brokers).await {
        let topics = directories
            .into_iter()
            .flatten()
            .flat_map(|directory| directory.topics);
        for topic in topics {
            for partition in topic.partitions {
                let key = TopicPartition::new(topic.name.as_str(), partition.partition_index);
                *sizes.entry((id, key)).or_insert(0) += partition.partition_size;
            }
        }
    }
    sizes
}

fn missing_groups(overview: &Overview) -> Vec<String> {
    let brokers = overview.failed_brokers.iter();
    let brokers = brokers.map(|broker| format!("broker {}: {}", broker.id, broker.reason));
    let offline = overview
        .offline_offsets_partitions
        .filter(|partitions| *partitions > 0);
    let offline = offline.map(|partitions| {
        format!(
            "no leader for {} of __consumer_offsets",
            count(partitions, "partition")
        )
    });
    brokers.chain(offline).collect()
}

fn group_lags(overview: Overview) -> BTreeMap<String, Group> {
    let group = |state: &str, lag| Group {
        state: Some(GroupState::parse(state)),
        lag,
    };
    let mut groups = BTreeMap::new();
    for view in overview.groups {
        let lag = view.known_lag();
        groups.insert(view.group, group(view.state, lag));
    }
    for failed in overview.failed_groups {
        groups.insert(failed.listed.group, group(failed.listed.state, None));
    }
    groups
}
