//! `kafka-topics --describe`

use std::collections::BTreeMap;

use ottla_base::ids::{uuid_from_string, uuid_to_string};
use ottla_base::{ErrorCode, TopicPartition, Uuid};
use ottla_client::configs::{ConfigEntry, ConfigSource};
use ottla_client::{Client, Partition, Reassignment, Topic, join};

use super::{HEALTH, Options, Stop, bail, selected};

/// Default of `--partition-size-limit-per-response`.
const PARTITIONS_MAX: i32 = 2000;

type Reassignments = BTreeMap<TopicPartition, Reassignment>;

pub async fn run(client: &Client, options: &Options) -> Result<(), Stop> {
    let topics = topics(client, options).await?;
    if topics.is_empty() {
        return Ok(());
    }
    let names: Vec<&str> = topics.iter().map(|topic| topic.name.as_str()).collect();
    let mut configs = client.topic_configs(&names, None).await?;
    let reassignments = reassignments(client).await?;
    for topic in &topics {
        let configs = configs.remove(&topic.name).transpose()?.unwrap_or_default();
        print(client, options, topic, &configs, &reassignments);
    }
    Ok(())
}

async fn topics(client: &Client, options: &Options) -> Result<Vec<Topic>, Stop> {
    if let Some(text) = options.value("topic-id") {
        let id = uuid_from_string(text)
            .ok_or_else(|| Stop::failed(format!("Invalid topic id {text}")))?;
        if !id.is_nil() {
            return topic_with_id(client, options, id).await;
        }
    }
    let limit = options.number("partition-size-limit-per-response")?;
    let selected = selected(client, options).await?;
    let names: Vec<&str> = selected.iter().map(|topic| topic.name.as_str()).collect();
    if names.is_empty() {
        return Ok(Vec::new());
    }
    let limit = limit.unwrap_or(PARTITIONS_MAX);
    let topics = client
        .retry(|| client.topics_with_elr(&names, limit))
        .await?;
    topics.into_iter().map(|(_, topic)| Ok(topic?)).collect()
}

async fn topic_with_id(client: &Client, options: &Options, id: Uuid) -> Result<Vec<Topic>, Stop> {
    let mut topics = client.all_topics().await?;
    topics
        .retain(|topic| topic.id == id && !(topic.is_internal && options.has("exclude-internal")));
    if topics.is_empty() && !options.has("if-exists") {
        let id = uuid_to_string(id);
        bail!("TopicId '{id}' does not exist as expected");
    }
    Ok(topics)
}

/// Returns the reassignments in progress, or none if the user is not authorized to list them.
async fn reassignments(client: &Client) -> Result<Reassignments, Stop> {
    match client.reassignments().await {
        Err(error) if error.code() == Some(ErrorCode::ClusterAuthorizationFailed) => {
            Ok(Reassignments::new())
        }
        reassignments => Ok(reassignments?),
    }
}

fn print(
    client: &Client,
    options: &Options,
    topic: &Topic,
    configs: &[ConfigEntry],
    reassignments: &Reassignments,
) {
    let of = |partition: &Partition| {
        reassignments.get(&TopicPartition::new(topic.name.as_str(), partition.index))
    };
    let by_health = HEALTH.iter().any(|option| options.has(option));
    let only_overrides = options.has("topics-with-overrides");
    let changed = configs
        .iter()
        .filter(|config| config.source != ConfigSource::Default);
    let changed: Vec<String> = changed
        .map(|config| {
            format!(
                "{}={}",
                config.name,
                config.value.as_deref().unwrap_or("null")
            )
        })
        .collect();
    let is_plain = only_overrides && changed.is_empty();
    if !(by_health || is_plain) {
        let first = topic.partitions.first();
        println!(
            "Topic: {}{}\tPartitionCount: {}\tReplicationFactor: {}\tConfigs: {}",
            topic.name,
            if topic.id.is_nil() {
                String::new()
            } else {
                format!("\tTopicId: {}", uuid_to_string(topic.id))
            },
            topic.partitions.len(),
            first.map_or(0, |first| replication_factor(first, of(first))),
            changed.join(",")
        );
    }
    if only_overrides {
        return;
    }
    let min_isr = configs
        .iter()
        .find(|config| config.name == "min.insync.replicas");
    let min_isr = min_isr
        .and_then(|config| config.value.as_ref()?.parse().ok())
        .unwrap_or(1);
    for partition in &topic.partitions {
        let reassignment = of(partition);
        let in_sync = partition.isr.len();
        let is_live = |leader: i32| client.cluster().nodes.contains_key(&leader);
        let is_selected = |option: &&str| {
            options.has(option)
                && match *option {
                    "under-replicated-partitions" => {
                        in_sync < replication_factor(partition, reassignment)
                    }
                    "unavailable-partitions" => !partition.leader.is_some_and(is_live),
                    "under-min-isr-partitions" => partition.leader.is_none() || in_sync < min_isr,
                    _ => in_sync == min_isr,
                }
        };
        if !by_health || HEALTH.iter().any(is_selected) {
            println!("{}", line(&topic.name, partition, reassignment));
        }
    }
}

/// Returns the number of replicas, excluding those that a reassignment is adding.
fn replication_factor(partition: &Partition, reassignment: Option<&Reassignment>) -> usize {
    match reassignment {
        // Ignore a reassignment that does not match the replicas: they come from separate requests,
        // and it may have ended in between.
        Some(change)
            if partition
                .replicas
                .iter()
                .any(|id| change.adding.contains(id) || change.removing.contains(id)) =>
        {
            change.replicas.len().saturating_sub(change.adding.len())
        }
        _ => partition.replicas.len(),
    }
}

fn line(topic: &str, partition: &Partition, reassignment: Option<&Reassignment>) -> String {
    let list = |ids: &[i32]| join(ids, ",");
    let known = |ids: &Option<Vec<i32>>| ids.as_deref().map_or("N/A".to_owned(), list);
    let leader = partition
        .leader
        .map_or("none".to_owned(), |leader| leader.to_string());
    let change = reassignment.map(|change| {
        let (adding, removing) = (list(&change.adding), list(&change.removing));
        format!("\tAdding Replicas: {adding}\tRemoving Replicas: {removing}")
    });
    format!(
        "\tTopic: {topic}\tPartition: {}\tLeader: {leader}\tReplicas: {}\tIsr: {}{}\tElr: \
         {}\tLastKnownElr: {}",
        partition.index,
        list(&partition.replicas),
        list(&partition.isr),
        change.unwrap_or_default(),
        known(&partition.elr),
        known(&partition.last_known_elr),
    )
}
