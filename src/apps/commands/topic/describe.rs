//! `ottla topic describe`: shows partitions, replicas, offsets and configs.

use std::collections::BTreeMap;

use ottla_base::ids::uuid_to_string;
use ottla_base::{ErrorCode, TopicPartition};
use ottla_client::configs::ConfigSource;
use ottla_client::terminal;
use ottla_client::{Client, Isolation, OffsetSpec, Partition, Topic};
use serde::Serialize;

use crate::CommandError;
use crate::error::permission;
use crate::output::{Output, Table, ids, or_dash};

#[derive(Serialize)]
struct DescribedTopic {
    name: String,
    id: String,
    replication_factor: usize,
    /// Configs that differ from Kafka's defaults. `None` if the user may not read them.
    configs: Option<BTreeMap<String, Option<String>>>,
    partitions: Vec<DescribedPartition>,
}

#[derive(Serialize)]
struct DescribedPartition {
    partition: i32,
    leader: Option<i32>,
    replicas: Vec<i32>,
    isr: Vec<i32>,
    /// Offsets are unknown while the partition has no leader.
    start_offset: Option<i64>,
    end_offset: Option<i64>,
}

pub async fn run(client: &Client, output: Output, topics: Vec<Topic>) -> Result<(), CommandError> {
    let names: Vec<&str> = topics.iter().map(|topic| topic.name.as_str()).collect();
    let mut configs = client.topic_configs(&names, None).await?;
    let mut described = Vec::new();
    for topic in topics {
        let configs = match configs.remove(&topic.name).transpose() {
            Err(error) if error.code == ErrorCode::TopicAuthorizationFailed => {
                let required = permission("describe-configs", "topic", [&topic.name]);
                eprintln!("warning: the configs are not shown, because they require {required}");
                None
            }
            configs => Some(configs?.unwrap_or_default()),
        };
        let configs = configs.map(|configs| {
            let changed = configs
                .into_iter()
                .filter(|config| config.source != ConfigSource::Default);
            changed.map(|config| (config.name, config.value)).collect()
        });
        let offsets = offsets(client, &topic).await;
        described.push(DescribedTopic {
            id: uuid_to_string(topic.id),
            replication_factor: topic.replication_factor(),
            configs,
            partitions: topic
                .partitions
                .into_iter()
                .map(|partition| described_partition(partition, &offsets))
                .collect(),
            name: topic.name,
        });
    }
    output.print(&described, || {
        for (index, topic) in described.iter().enumerate() {
            if index > 0 {
                println!();
            }
            print(topic);
        }
    })
}

/// Returns the log start offset and the end offset of the partitions that have a leader.
pub async fn offsets(client: &Client, topic: &Topic) -> BTreeMap<i32, (i64, i64)> {
    let with_leader = topic
        .named_partitions()
        .filter(|(_, partition)| partition.leader.is_some());
    let partitions: Vec<TopicPartition> = with_leader.map(|(name, _)| name).collect();
    let lookup = async |spec: OffsetSpec| {
        let specs = partitions
            .iter()
            .map(|partition| (partition.clone(), spec))
            .collect();
        client
            .lookup_offsets(&specs, Isolation::ReadUncommitted)
            .await
    };
    let (starts, ends) = tokio::join!(lookup(OffsetSpec::Earliest), lookup(OffsetSpec::Latest));
    let offsets = starts.into_iter().filter_map(|(partition, start)| {
        let end = ends.get(&partition)?.as_ref().ok()?.offset?;
        Some((partition.partition, (start.ok()?.offset?, end)))
    });
    offsets.collect()
}

fn described_partition(
    partition: Partition,
    offsets: &BTreeMap<i32, (i64, i64)>,
) -> DescribedPartition {
    let offsets = offsets.get(&partition.index);
    DescribedPartition {
        partition: partition.index,
        leader: partition.leader,
        replicas: partition.replicas,
        isr: partition.isr,
        start_offset: offsets.map(|(start, _)| *start),
        end_offset: offsets.map(|(_, end)| *end),
    }
}

fn print(topic: &DescribedTopic) {
    println!(
        "{}: partitions {}, replication factor {}, id {}",
        topic.name,
        topic.partitions.len(),
        topic.replication_factor,
        topic.id
    );
    for (name, value) in topic.configs.iter().flatten() {
        let value = value.as_deref().unwrap_or("(hidden)");
        println!("  {name}={}", terminal::name(value));
    }
    Table::new(&topic.partitions)
        .column("PARTITION", |partition| partition.partition)
        .column("LEADER", |partition| {
            partition
                .leader
                .map_or("none".to_owned(), |id| id.to_string())
        })
        .column("REPLICAS", |partition| ids(&partition.replicas))
        .column("ISR", |partition| ids(&partition.isr))
        .column("START", |partition| or_dash(partition.start_offset))
        .column("END", |partition| or_dash(partition.end_offset))
        .print();
}
