//! Reassigns replicas and elects leaders of random partitions, including the coordinators'
//! partitions, as administrators and their tools do. The other workers observe the effects.

use std::time::Duration;

use anyhow::Result;
use kafka_protocol::messages::alter_partition_reassignments_request::{
    ReassignablePartition, ReassignableTopic,
};
use kafka_protocol::messages::elect_leaders_request::TopicPartitions;
use kafka_protocol::messages::{
    AlterPartitionReassignmentsRequest, BrokerId, ElectLeadersRequest, MetadataRequest, TopicName,
};
use tokio::time::sleep;

use super::link::Link;
use super::routes::To;
use super::shared::Shared;

const PAUSE_MS_MAX: u64 = 2000;
const TIMEOUT_MS: i32 = 5_000;

pub async fn reassign(shared: Shared) -> Result<()> {
    let mut link = Link::new(shared.clone());
    while !shared.is_over() {
        sleep(Duration::from_millis(shared.below(PAUSE_MS_MAX))).await;
        let Some((topic, partition, replicas)) = choose(&shared, &mut link).await else {
            continue;
        };
        move_replicas(&mut link, &topic, partition, replicas).await;
        // Wait, because the preferred leader can be elected only after the new replicas have caught
        // up.
        sleep(Duration::from_millis(shared.below(PAUSE_MS_MAX))).await;
        lead_by_the_first(&mut link, topic, partition).await;
    }
    Ok(())
}

/// Chooses a random partition and random registered brokers for its replicas. If there are enough
/// brokers, the replication factor varies by one.
async fn choose(shared: &Shared, link: &mut Link) -> Option<(TopicName, i32, Vec<BrokerId>)> {
    let everything = MetadataRequest::default().with_topics(None);
    let result = link.ask(&To::AnyBroker, 9, &everything, true, |_| 0).await;
    let response = result.response?;
    let mut brokers: Vec<BrokerId> = response.brokers.iter().map(|it| it.node_id).collect();
    let least = usize::try_from(shared.replicas()).ok()?;
    if brokers.len() < least {
        return None;
    }
    let count = brokers.len().min(least + shared.below(2) as usize);
    let replicas =
        (0..count).map(|_| brokers.swap_remove(shared.below(brokers.len() as u64) as usize));
    let replicas = replicas.collect();
    let topic = response
        .topics
        .get(shared.below(response.topics.len() as u64) as usize)?;
    let partition = topic
        .partitions
        .get(shared.below(topic.partitions.len() as u64) as usize)?;
    // Topics with fewer replicas do not belong to the checker.
    (partition.replica_nodes.len() >= least).then_some((
        topic.name.clone()?,
        partition.partition_index,
        replicas,
    ))
}

async fn move_replicas(
    link: &mut Link,
    topic: &TopicName,
    partition: i32,
    replicas: Vec<BrokerId>,
) {
    let partition = ReassignablePartition::default()
        .with_partition_index(partition)
        .with_replicas(Some(replicas));
    let topic = ReassignableTopic::default()
        .with_name(topic.clone())
        .with_partitions(vec![partition]);
    let request = AlterPartitionReassignmentsRequest::default()
        .with_timeout_ms(TIMEOUT_MS)
        .with_topics(vec![topic]);
    link.ask(&To::AnyBroker, 0, &request, false, |response| {
        response.error_code
    })
    .await;
}

async fn lead_by_the_first(link: &mut Link, topic: TopicName, partition: i32) {
    let partitions = TopicPartitions::default()
        .with_topic(topic)
        .with_partitions(vec![partition]);
    let request = ElectLeadersRequest::default()
        .with_timeout_ms(TIMEOUT_MS)
        .with_topic_partitions(Some(vec![partitions]));
    link.ask(&To::AnyBroker, 2, &request, false, |response| {
        response.error_code
    })
    .await;
}
