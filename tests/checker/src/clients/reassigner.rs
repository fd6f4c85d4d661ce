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

use super::link::{Link, NONE, Resend};
use super::routes::{Destination, METADATA_VERSION};
use super::shared::Shared;

const ALTER_PARTITION_REASSIGNMENTS_VERSION: i16 = 0;
const ELECT_LEADERS_VERSION: i16 = 2;

const PAUSE_MAX_MS: u64 = 2000;
const TIMEOUT_MS: i32 = 5_000;

/// A partition and its new replicas. The first replica is the preferred leader.
struct Reassignment {
    topic: TopicName,
    partition_index: i32,
    replicas: Vec<BrokerId>,
}

/// Reassigns one partition after another until the run is over.
pub async fn reassign(shared: Shared) -> Result<()> {
    let mut link = Link::new(shared.clone());
    while !shared.poll_stop() {
        random_pause(&shared).await;
        let Some(reassignment) = choose(&shared, &mut link).await else {
            continue;
        };
        move_replicas(&mut link, &reassignment).await;

        // Wait, because the preferred leader can be elected only after the new replicas have caught
        // up.
        random_pause(&shared).await;
        elect_preferred_leader(&mut link, &reassignment).await;
    }
    Ok(())
}

async fn random_pause(shared: &Shared) {
    sleep(Duration::from_millis(shared.random_below(PAUSE_MAX_MS))).await;
}

/// Chooses a random partition and random registered brokers for its replicas. If there are enough
/// brokers, the replication factor varies by one.
async fn choose(shared: &Shared, link: &mut Link) -> Option<Reassignment> {
    let all_topics = MetadataRequest::default().with_topics(None);
    let result = link
        .call(
            &Destination::AnyBroker,
            METADATA_VERSION,
            &all_topics,
            Resend::Allowed,
            |_| NONE,
        )
        .await;
    let metadata = result.response?;

    let mut brokers: Vec<BrokerId> = metadata
        .brokers
        .iter()
        .map(|broker| broker.node_id)
        .collect();
    let min_replicas = usize::try_from(shared.replicas()).ok()?;
    if brokers.len() < min_replicas {
        return None;
    }

    let replica_count = brokers.len().min(min_replicas + shared.random_index(2));
    let mut replicas = Vec::new();
    for _ in 0..replica_count {
        let chosen = shared.random_index(brokers.len());
        replicas.push(brokers.swap_remove(chosen));
    }

    let topic = shared.random_item(&metadata.topics)?;
    let partition = shared.random_item(&topic.partitions)?;
    // Topics with fewer replicas do not belong to the checker.
    if partition.replica_nodes.len() < min_replicas {
        return None;
    }

    Some(Reassignment {
        topic: topic.name.clone()?,
        partition_index: partition.partition_index,
        replicas,
    })
}

async fn move_replicas(link: &mut Link, reassignment: &Reassignment) {
    let partition = ReassignablePartition::default()
        .with_partition_index(reassignment.partition_index)
        .with_replicas(Some(reassignment.replicas.clone()));
    let topic = ReassignableTopic::default()
        .with_name(reassignment.topic.clone())
        .with_partitions(vec![partition]);
    let request = AlterPartitionReassignmentsRequest::default()
        .with_timeout_ms(TIMEOUT_MS)
        .with_topics(vec![topic]);

    link.call(
        &Destination::AnyBroker,
        ALTER_PARTITION_REASSIGNMENTS_VERSION,
        &request,
        Resend::Restricted,
        |response| response.error_code,
    )
    .await;
}

async fn elect_preferred_leader(link: &mut Link, reassignment: &Reassignment) {
    let partitions = TopicPartitions::default()
        .with_topic(reassignment.topic.clone())
        .with_partitions(vec![reassignment.partition_index]);
    let request = ElectLeadersRequest::default()
        .with_timeout_ms(TIMEOUT_MS)
        .with_topic_partitions(Some(vec![partitions]));

    link.call(
        &Destination::AnyBroker,
        ELECT_LEADERS_VERSION,
        &request,
        Resend::Restricted,
        |response| response.error_code,
    )
    .await;
}
