//! `kafka-topics --describe`: prints a summary of each topic and a line for each partition.
//!
//! The *health* options, such as `--under-replicated-partitions`, limit the output to partitions
//! with a problem. An *override* is any config whose value does not come from the built-in default,
//! including one that is set on the broker. ELR stands for eligible leader replicas (KIP-966).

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
        print_topic(client, options, topic, &configs, &reassignments);
    }
    Ok(())
}

/// Returns the topic in `--topic-id`, or else the topics that match `--topic`. The zero id counts
/// as no id.
async fn topics(client: &Client, options: &Options) -> Result<Vec<Topic>, Stop> {
    if let Some(text) = options.value("topic-id") {
        let Some(id) = uuid_from_string(text) else {
            bail!("Invalid topic id {text}");
        };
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

    // Describe the selected topics again, because the Metadata response above has no ELR.
    let limit = limit.unwrap_or(PARTITIONS_MAX);
    let topics = client
        .retry(|| client.topics_with_elr(&names, limit))
        .await?;
    topics.into_iter().map(|(_, topic)| Ok(topic?)).collect()
}

async fn topic_with_id(client: &Client, options: &Options, id: Uuid) -> Result<Vec<Topic>, Stop> {
    let mut topics = client.all_topics().await?;
    topics.retain(|topic| topic.id == id);
    if options.has("exclude-internal") {
        topics.retain(|topic| !topic.is_internal);
    }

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

/// Prints the summary of a topic and a line for each partition. The options for the health of
/// partitions leave out the summary, and `--topics-with-overrides` leaves out the partitions.
fn print_topic(
    client: &Client,
    options: &Options,
    topic: &Topic,
    configs: &[ConfigEntry],
    reassignments: &Reassignments,
) {
    let filters_by_health = HEALTH.iter().any(|option| options.has(option));
    let only_overrides = options.has("topics-with-overrides");

    let overrides: Vec<&ConfigEntry> = configs
        .iter()
        .filter(|config| config.source != ConfigSource::Default)
        .collect();
    let is_skipped = only_overrides && overrides.is_empty();
    if !filters_by_health && !is_skipped {
        print_summary(topic, &overrides, reassignments);
    }
    if only_overrides {
        return;
    }

    // 1 is Kafka's default of `min.insync.replicas`.
    let min_isr = min_isr(configs).unwrap_or(1);
    for partition in &topic.partitions {
        let reassignment = find_reassignment(reassignments, topic, partition);
        if !filters_by_health || matches_health(client, options, partition, reassignment, min_isr) {
            print_partition(&topic.name, partition, reassignment);
        }
    }
}

fn print_summary(topic: &Topic, overrides: &[&ConfigEntry], reassignments: &Reassignments) {
    // Brokers before Kafka 2.8 have no topic ids.
    let id = if topic.id.is_nil() {
        String::new()
    } else {
        format!("\tTopicId: {}", uuid_to_string(topic.id))
    };
    let replication_factor = match topic.partitions.first() {
        Some(first) => replication_factor(first, find_reassignment(reassignments, topic, first)),
        None => 0,
    };
    let overrides = overrides.iter().map(|config| {
        let value = config.value.as_deref().unwrap_or("null");
        format!("{}={value}", config.name)
    });

    println!(
        "Topic: {}{}\tPartitionCount: {}\tReplicationFactor: {}\tConfigs: {}",
        topic.name,
        id,
        topic.partitions.len(),
        replication_factor,
        join(overrides, ",")
    );
}

fn find_reassignment<'a>(
    reassignments: &'a Reassignments,
    topic: &Topic,
    partition: &Partition,
) -> Option<&'a Reassignment> {
    reassignments.get(&TopicPartition::new(topic.name.as_str(), partition.index))
}

fn min_isr(configs: &[ConfigEntry]) -> Option<usize> {
    let config = configs
        .iter()
        .find(|config| config.name == "min.insync.replicas")?;
    config.value.as_ref()?.parse().ok()
}

/// Returns whether one of the given options in [`HEALTH`] selects the partition.
fn matches_health(
    client: &Client,
    options: &Options,
    partition: &Partition,
    reassignment: Option<&Reassignment>,
    min_isr: usize,
) -> bool {
    let in_sync = partition.isr.len();
    let is_live = |leader: i32| client.cluster().nodes.contains_key(&leader);

    let mut given = HEALTH.iter().filter(|option| options.has(option));
    given.any(|option| match *option {
        "under-replicated-partitions" => in_sync < replication_factor(partition, reassignment),
        "unavailable-partitions" => !partition.leader.is_some_and(is_live),
        "under-min-isr-partitions" => partition.leader.is_none() || in_sync < min_isr,
        // `--at-min-isr-partitions`
        _ => in_sync == min_isr,
    })
}

/// Returns the number of replicas, excluding those that a reassignment is adding.
fn replication_factor(partition: &Partition, reassignment: Option<&Reassignment>) -> usize {
    let Some(change) = reassignment else {
        return partition.replicas.len();
    };

    // Ignore a reassignment that does not match the replicas: they come from separate requests,
    // and it may have ended in between.
    let is_moving = |id: &i32| change.adding.contains(id) || change.removing.contains(id);
    if partition.replicas.iter().any(is_moving) {
        change.replicas.len().saturating_sub(change.adding.len())
    } else {
        partition.replicas.len()
    }
}

fn print_partition(topic: &str, partition: &Partition, reassignment: Option<&Reassignment>) {
    let list = |ids: &[i32]| join(ids, ",");
    let optional_list = |ids: &Option<Vec<i32>>| ids.as_deref().map_or("N/A".to_owned(), list);

    let leader = match partition.leader {
        Some(leader) => leader.to_string(),
        None => "none".to_owned(),
    };
    let change = reassignment.map(|change| {
        let adding = list(&change.adding);
        let removing = list(&change.removing);
        format!("\tAdding Replicas: {adding}\tRemoving Replicas: {removing}")
    });

    println!(
        "\tTopic: {topic}\tPartition: {}\tLeader: {leader}\tReplicas: {}\tIsr: {}{}\tElr: \
         {}\tLastKnownElr: {}",
        partition.index,
        list(&partition.replicas),
        list(&partition.isr),
        change.unwrap_or_default(),
        optional_list(&partition.elr),
        optional_list(&partition.last_known_elr),
    );
}
