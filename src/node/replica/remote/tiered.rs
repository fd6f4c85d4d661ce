//! Protects tiered topics (KIP-405) on a broker on which tiered storage is not configured.
//!
//! Remote segments are matched with a log by their leader epochs, and such a broker keeps only the
//! epochs of its local records. As the leader, it would hide the remote records, and a later leader
//! would delete them. Three checks prevent that:
//!
//! - At startup, the broker refuses to run if it has any replica of a tiered topic, because it
//!   cannot tell whether that replica has all records (`check_directories`).
//! - A replica that is assigned to the running broker stays offline, unless its partition is new
//!   and therefore empty (`check_new_replica`).
//! - A replica that is already open when its topic becomes tiered has all records, and stays
//!   online. The broker only logs an error (`log_hosted_topics`).

use ottla_base::TopicPartition;
use ottla_config::{BrokerConfig, Settings, keys};
use ottla_metadata::image::{ConfigKind, ConfigResource, Partition};
use ottla_metadata::{Delta, Image};
use ottla_storage::StorageError;

use crate::ReplicaError;

const KEY: &str = "remote.storage.enable";

/// Returns whether a topic uses tiered storage although this broker does not.
fn is_unsupported(config: &BrokerConfig, image: &Image, topic: &str) -> bool {
    let value = image.configs.value(&ConfigResource::topic(topic), KEY);
    let is_tiered = value.is_some_and(|value| value.trim().eq_ignore_ascii_case("true"));
    is_tiered && !config.get(keys::REMOTE_LOG_STORAGE_SYSTEM_ENABLE)
}

/// Returns the partitions of a topic that are assigned to the broker.
fn replicas(image: &Image, topic: &str, node_id: i32) -> impl Iterator<Item = i32> {
    image
        .topics
        .by_name(topic)
        .into_iter()
        .flat_map(|topic| topic.partitions.iter())
        .filter(move |(_, state)| state.replicas.contains(&node_id))
        .map(|(index, _)| *index)
}

/// Fails if a log directory of the broker has a replica of a tiered topic. Writes nothing.
pub fn check_directories(config: &BrokerConfig, image: &Image) -> Result<(), StorageError> {
    let has_directory = |topic: &&str| {
        replicas(image, topic, config.node_id)
            .map(|index| TopicPartition::new(*topic, index).to_string())
            .any(|name| config.log_dirs.iter().any(|dir| dir.join(&name).exists()))
    };

    let topics: Vec<&str> = image
        .configs
        .of_kind(ConfigKind::Topic)
        .map(|(topic, _)| topic)
        .filter(|topic| is_unsupported(config, image, topic))
        .filter(has_directory)
        .collect();
    if topics.is_empty() {
        return Ok(());
    }

    Err(StorageError::Directory(format!(
        "this node has replicas of topics with {KEY}=true, but tiered storage is not configured: \
         {}. Their remote records would be lost. Set ottla.tiered.url, or \
         remote.log.storage.system.enable and the rsm.config settings, as on the other brokers",
        topics.join(", ")
    )))
}

/// Fails for a replica of a tiered topic that would have to copy existing records.
pub(crate) fn check_new_replica(
    image: &Image,
    topic: &str,
    state: &Partition,
    config: &BrokerConfig,
) -> Result<(), ReplicaError> {
    // A replica that is in the ISR in the first leader epoch has existed since the partition was
    // created, so it has missed no records.
    let is_new_partition = state.leader_epoch == 0 && state.isr.contains(&config.node_id);
    if is_new_partition {
        return Ok(());
    }

    if is_unsupported(config, image, topic) {
        return Err(ReplicaError::Tiered);
    }
    Ok(())
}

/// Logs an error for each tiered topic with replicas on this broker whose configuration has
/// changed.
pub(crate) fn log_hosted_topics(image: &Image, delta: &Delta, config: &BrokerConfig) {
    for resource in &delta.configs {
        if resource.kind != ConfigKind::Topic {
            continue;
        }

        let topic = resource.name.as_str();
        if is_unsupported(config, image, topic)
            && replicas(image, topic, config.node_id).next().is_some()
        {
            tracing::error!(
                topic,
                "topic has {KEY}=true, but tiered storage is not configured on this broker; \
                 configure it before the next start"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use ottla_metadata::records::PartitionChangeRecord;

    use crate::test_node::{NODE_ID, TOPIC_ID, TestNode, partition};

    use super::*;

    #[test]
    fn a_reassigned_replica_stays_offline_until_tiering_is_disabled() {
        const OTHER: i32 = NODE_ID + 1;
        let mut node = TestNode::new(1);
        node.create_topic("t", TOPIC_ID, vec![partition(&[OTHER], &[OTHER])]);
        node.set_config("t", KEY, "true");

        node.change(PartitionChangeRecord {
            replicas: Some(vec![OTHER, NODE_ID]),
            ..PartitionChangeRecord::default()
        });
        assert!(node.manager.log_dirs().logs().is_empty());

        node.set_config("t", KEY, "false");
        node.manager
            .apply(&node.image, &node.manager.partitions_to_retry());
        assert!(node.manager.by_name("t", 0).is_some());
    }

    #[test]
    fn defaults_of_the_broker_delete_no_metadata_of_remote_segments() {
        let (mut node, other) = TestNode::with_leader();
        let name = ottla_base::ids::REMOTE_LOG_METADATA_TOPIC;
        let id = ottla_base::Uuid::from_u128(7);
        node.create_topic(name, id, vec![partition(&[NODE_ID], &[NODE_ID])]);

        node.set_broker_config("log.retention.ms", "5");
        node.set_broker_config("log.retention.bytes", "6");
        node.set_broker_config("log.cleanup.policy", "compact,delete");
        let metadata = node.manager.by_name(name, 0).unwrap();

        let limits = |partition: &crate::Partition| {
            let config = partition.log().config();
            (
                config.retention_ms,
                config.retention_bytes,
                config.cleanup_compact,
            )
        };

        // The defaults apply to other topics, but the metadata topic keeps unlimited retention.
        assert_eq!(limits(&other), (5, 6, true));
        assert_eq!(limits(&metadata), (-1, -1, false));

        node.set_config(name, "retention.ms", "7");
        assert_eq!(limits(&metadata), (7, -1, false));
    }

    #[test]
    fn an_open_replica_stays_online() {
        let (mut node, _) = TestNode::with_leader();
        node.set_config("t", KEY, "true");
        node.lead_by(NODE_ID);
        assert!(node.manager.by_name("t", 0).is_some());
    }
}
