//! Snapshot of the offsets, log sizes and group lags of a cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use futures::future::join_all;
use ottla_base::TopicPartition;
use ottla_client::{Client, ClientError, Cluster, GroupState, Topic, count};
use tokio::try_join;

use crate::groups::{self, FirstRecords, Observations, Overview, RecordReader, Survey};

/// The leader of each partition, if it has one.
type Leaders = BTreeMap<TopicPartition, Option<i32>>;
/// The size of each replica in bytes, by broker id and partition.
type ReplicaSizes = BTreeMap<(i32, TopicPartition), i64>;

/// The offsets, log sizes and group lags of a cluster at one time.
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
    /// Total size of the broker's logs in bytes.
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
    /// The verdict with its severity. `None` if the group could not be described.
    pub status: Option<String>,
    /// Sum over all partitions with a committed offset. `None` if there are none.
    pub lag: Option<i64>,
}

impl Measurement {
    /// Measures the cluster. The sizes are 0 for brokers that do not describe their log
    /// directories. `cache` serves repeated measurements.
    pub async fn read(client: &Client, cache: &FirstRecords) -> Result<Self, ClientError> {
        let limit = client.settings().request_timeout;
        let (topics, overview) = try_join!(client.all_topics(), groups::overview(client, limit))?;

        let leaders = leaders(&topics);
        let partitions: BTreeSet<TopicPartition> = leaders.keys().cloned().collect();
        let sizes = async { Ok(replica_sizes(client).await) };
        let (end_offsets, sizes) = try_join!(client.end_offsets(&partitions), sizes)?;
        let time = Instant::now();

        let reader = RecordReader {
            cache: Some(cache),
            ..RecordReader::UNRESTRICTED
        };
        let observations = Observations::read(client).await;
        let survey = Survey::new(client, overview, observations, &reader).await;

        let brokers = measure_brokers(&client.cluster(), &leaders, &sizes);
        Ok(Self {
            time,
            partitions: measure_partitions(&leaders, &end_offsets, &sizes),
            brokers,
            missing_groups: missing_groups(&survey.overview),
            groups: measure_groups(survey),
        })
    }
}

fn leaders(topics: &[Topic]) -> Leaders {
    topics
        .iter()
        .flat_map(Topic::named_partitions)
        .map(|(name, partition)| (name, partition.leader))
        .collect()
}

fn measure_partitions(
    leaders: &Leaders,
    end_offsets: &BTreeMap<TopicPartition, i64>,
    sizes: &ReplicaSizes,
) -> BTreeMap<TopicPartition, Partition> {
    let mut partitions = BTreeMap::new();
    for (name, leader) in leaders {
        let size = leader.and_then(|leader| sizes.get(&(leader, name.clone())));
        let partition = Partition {
            end: end_offsets.get(name).copied(),
            size: size.copied().unwrap_or(0),
        };
        partitions.insert(name.clone(), partition);
    }
    partitions
}

fn measure_brokers(
    cluster: &Cluster,
    leaders: &Leaders,
    sizes: &ReplicaSizes,
) -> BTreeMap<i32, Broker> {
    let mut brokers = BTreeMap::new();
    for (&id, node) in &cluster.nodes {
        let led = leaders.values().filter(|leader| **leader == Some(id));
        let broker = Broker {
            address: node.address.to_string(),
            leaders: led.count(),
            size: 0,
        };
        brokers.insert(id, broker);
    }

    for ((id, _), size) in sizes {
        if let Some(broker) = brokers.get_mut(id) {
            broker.size += size;
        }
    }
    brokers
}

/// Returns the size of each replica. Brokers that refuse the request, for example because of
/// missing permissions, have no entries.
async fn replica_sizes(client: &Client) -> ReplicaSizes {
    let cluster = client.cluster();
    let requests = cluster
        .nodes
        .keys()
        .copied()
        .map(|id| async move { (id, client.log_dirs(id).await) });

    let mut sizes = BTreeMap::new();
    for (id, response) in join_all(requests).await {
        let Ok(directories) = response else {
            continue;
        };
        for topic in directories
            .into_iter()
            .flat_map(|directory| directory.topics)
        {
            for partition in topic.partitions {
                let key = TopicPartition::new(topic.name.as_str(), partition.partition_index);
                *sizes.entry((id, key)).or_insert(0) += partition.partition_size;
            }
        }
    }
    sizes
}

/// Returns the reasons why the overview may lack groups.
fn missing_groups(overview: &Overview) -> Vec<String> {
    let mut reasons: Vec<String> = overview
        .failed_brokers
        .iter()
        .map(|broker| format!("broker {}: {}", broker.id, broker.reason))
        .collect();

    if let Some(offline) = overview.offline_offsets_partitions
        && offline > 0
    {
        let partitions = count(offline, "partition");
        reasons.push(format!("no leader for {partitions} of __consumer_offsets"));
    }
    reasons
}

fn measure_groups(survey: Survey) -> BTreeMap<String, Group> {
    let group = |state: &str, status, lag| Group {
        state: Some(GroupState::parse(state)),
        status,
        lag,
    };

    let mut groups = BTreeMap::new();
    for groups::Diagnosed { view, diagnosis } in survey.groups {
        let measured = group(view.state, Some(diagnosis.status()), view.known_lag());
        groups.insert(view.group, measured);
    }
    for failed in survey.overview.failed_groups {
        groups.insert(failed.listed.group, group(failed.listed.state, None, None));
    }
    groups
}
