//! `ottla topic describe`: shows partitions, replicas, offsets and configs.

use std::collections::BTreeMap;

use ottla_base::ids::uuid_to_string;
use ottla_base::{ErrorCode, TopicPartition};
use ottla_client::configs::{ConfigEntry, ConfigSource};
use ottla_client::{Client, Isolation, OffsetSpec, Partition, Topic, terminal};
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

/// The log start offset and the end offset of a partition.
pub struct LogOffsets {
    pub start: i64,
    pub end: i64,
}

pub async fn run(client: &Client, output: Output, topics: Vec<Topic>) -> Result<(), CommandError> {
    let names: Vec<&str> = topics.iter().map(|topic| topic.name.as_str()).collect();
    let mut configs_by_topic = client.topic_configs(&names, None).await?;

    let mut described = Vec::new();
    for topic in topics {
        let configs = match configs_by_topic.remove(&topic.name).transpose() {
            Ok(configs) => Some(changed_configs(configs.unwrap_or_default())),
            Err(error) if error.code == ErrorCode::TopicAuthorizationFailed => {
                let required = permission("describe-configs", "topic", [&topic.name]);
                eprintln!("warning: the configs are not shown, because they require {required}");
                None
            }
            Err(error) => return Err(error.into()),
        };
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

/// Returns the values of the configs that do not have their default.
fn changed_configs(configs: Vec<ConfigEntry>) -> BTreeMap<String, Option<String>> {
    configs
        .into_iter()
        .filter(|config| config.source != ConfigSource::Default)
        .map(|config| (config.name, config.value))
        .collect()
}

/// Returns the offsets of a topic by partition. Partitions without a leader, and those whose lookup
/// fails, are missing.
pub async fn offsets(client: &Client, topic: &Topic) -> BTreeMap<i32, LogOffsets> {
    let partitions: Vec<TopicPartition> = topic
        .named_partitions()
        .filter(|(_, partition)| partition.leader.is_some())
        .map(|(name, _)| name)
        .collect();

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
        let start = start.ok()?.offset?;
        let end = ends.get(&partition)?.as_ref().ok()?.offset?;
        Some((partition.partition, LogOffsets { start, end }))
    });
    offsets.collect()
}

fn described_partition(
    partition: Partition,
    offsets: &BTreeMap<i32, LogOffsets>,
) -> DescribedPartition {
    let offsets = offsets.get(&partition.index);
    DescribedPartition {
        partition: partition.index,
        leader: partition.leader,
        replicas: partition.replicas,
        isr: partition.isr,
        start_offset: offsets.map(|log| log.start),
        end_offset: offsets.map(|log| log.end),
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
        .column("LEADER", |partition| match partition.leader {
            Some(id) => id.to_string(),
            None => "none".to_owned(),
        })
        .column("REPLICAS", |partition| ids(&partition.replicas))
        .column("ISR", |partition| ids(&partition.isr))
        .column("START", |partition| or_dash(partition.start_offset))
        .column("END", |partition| or_dash(partition.end_offset))
        .print();
}
