//! Snapshot of the offsets, log sizes and group lags of a cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use futures::future::join_all;
use ottla_base::TopicPartition;
use ottla_client::{Client, ClientError, GroupKind, GroupState, ListedGroup};
use tokio::try_join;

pub struct Measurement {
    pub time: Instant,
    pub brokers: BTreeMap<i32, Broker>,
    pub partitions: BTreeMap<TopicPartition, Partition>,
    pub groups: BTreeMap<String, Group>,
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
        let (topics, groups) = try_join!(client.all_topics(), client.list_groups())?;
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
        let (ends, sizes, lags) = try_join!(
            client.end_offsets(&partitions),
            sizes,
            Lags::read(client, &groups)
        )?;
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
                leaders: leaders.values().filter(|leader| **leader == Some(*id)).count(),
                size: 0,
            };
            brokers.insert(*id, broker);
        }
        for ((id, _), size) in &sizes {
            if let Some(broker) = brokers.get_mut(id) {
                broker.size += size;
            }
        }
        let groups = groups.into_iter().map(|group| {
            let lag = lags.of(&group.id, &ends);
            (
                group.id,
                Group {
                    state: group.state,
                    lag,
                },
            )
        });
        Ok(Self {
            time: Instant::now(),
            partitions: leaders.iter().map(partition).collect(),
            brokers,
            groups: groups.collect(),
        })
    }
}

/// Returns the size of each replica. Brokers that refuse the request, for example because of missing permissions, have
/// no entries.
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

/// Inputs for computing the lag of groups.
struct Lags {
    committed: BTreeMap<String, ottla_client::CommittedOffsets>,
    /// Lag of each share group as reported by the brokers. It cannot be computed from offsets, because share groups
    /// acknowledge records in any order.
    share: BTreeMap<String, i64>,
}

impl Lags {
    async fn read(client: &Client, groups: &[ListedGroup]) -> Result<Self, ClientError> {
        let (share, others): (Vec<&ListedGroup>, Vec<&ListedGroup>) = groups
            .iter()
            .partition(|group| group.kind == Some(GroupKind::Share));
        let others: Vec<&str> = others.iter().map(|group| &*group.id).collect();
        let committed = client.committed_offsets(&others).await?;
        let share = join_all(share.iter().map(|group| group.id.clone()).map(|id| async move {
            let offsets = client.share_offsets(&id).await.ok()?;
            let lags = offsets.into_values().filter_map(|offset| offset.ok()?.lag);
            Some((id, lags.reduce(|a, b| a + b)?))
        }));
        Ok(Self {
            committed,
            share: share.await.into_iter().flatten().collect(),
        })
    }

    fn of(&self, group: &str, ends: &BTreeMap<TopicPartition, i64>) -> Option<i64> {
        let committed = self.committed.get(group).into_iter().flatten();
        let lags = committed.filter_map(|(partition, committed)| {
            let lag = ends.get(partition)? - committed.offset;
            Some(lag.max(0))
        });
        self.share
            .get(group)
            .copied()
            .or_else(|| lags.reduce(|a, b| a + b))
    }
}
