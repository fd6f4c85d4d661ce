//! Compares the partition directories of a broker with the cluster metadata at startup.
//!
//! The comparison decides which directories are *strays* (they belong to no replica of this node,
//! and are set aside), and whether the logs still have the records that the controller expects.
//!
//! The *image* is the current cluster metadata. The ELR (KIP-966) lists the replicas outside the
//! ISR that have all committed records. If both are empty, `last_known_elr` names the last leader.
//! A log has *lost its end* if it ends before its checkpointed recovery point.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use ottla_base::{TopicIdPartition, TopicPartition, Uuid};
use ottla_config::{EffectiveConfig, Settings as _, keys};
use ottla_metadata::Image;
use ottla_metadata::image::Partition;
use ottla_storage::dirs::{Assignment, LoadOptions};
use ottla_storage::{LogDirs, StorageError};
use parking_lot::Mutex;

use crate::log_maintenance::log_config::log_config;
use crate::remote::tiered;

/// Calls `load` with the options for loading or inspecting the logs.
///
/// Fails first if this broker could not serve the data correctly: a replica needs tiered storage
/// that is not configured, or the metadata has a setting of another Kafka distribution that holds
/// data or enforces a rule.
pub fn with_load_options<T>(
    config: &EffectiveConfig,
    image: &Image,
    now_ms: i64,
    load: impl FnOnce(&LoadOptions<'_>) -> Result<T, StorageError>,
) -> Result<T, StorageError> {
    tiered::check_directories(config.node(), image)?;
    image
        .check_vendor_settings()
        .map_err(|error| StorageError::Directory(error.to_string()))?;

    let node_id = config.node().node_id;
    let threads_per_dir = config.get(keys::NUM_RECOVERY_THREADS_PER_DATA_DIR);

    // The partitions of a topic share one configuration.
    let configs = Mutex::new(HashMap::new());
    let config_of = |TopicPartition { topic, .. }: &TopicPartition| {
        let mut configs = configs.lock();
        configs
            .entry(topic.clone())
            .or_insert_with(|| Arc::new(log_config(config, image, topic)))
            .clone()
    };

    load(&LoadOptions {
        threads_per_dir: usize::try_from(threads_per_dir).unwrap_or(1),
        now_ms,
        config_of: &config_of,
        is_stray: &|partition, topic_id| is_stray(image, node_id, partition, topic_id),
        assignment: &|partition, topic_id| assignment(image, node_id, partition, topic_id),
        file_delete_delay_ms: config.get(keys::LOG_SEGMENT_DELETE_DELAY_MS),
    })
}

/// Returns whether a partition directory with this topic id belongs to no replica of this node.
fn is_stray(
    image: &Image,
    node_id: i32,
    partition: &TopicPartition,
    topic_id: Option<Uuid>,
) -> bool {
    let topic = topic_id.and_then(|id| image.topics.by_id(id));
    let state = topic.and_then(|topic| topic.partitions.get(&partition.partition));
    !state.is_some_and(|state| state.replicas.contains(&node_id))
}

/// Returns the replica of this node that has the name of a partition directory, if there is one.
/// `stored_id` is the topic id in that directory.
fn assignment(
    image: &Image,
    node_id: i32,
    partition: &TopicPartition,
    stored_id: Option<Uuid>,
) -> Option<Assignment> {
    let topic = image.topics.by_name(&partition.topic)?;
    let state = topic.partitions.get(&partition.partition)?;
    if !state.replicas.contains(&node_id) {
        return None;
    }

    // The directory may have another topic id than the replica, or none. An empty log may replace
    // it only if that loses no records: the directory is left over from a deleted topic, or another
    // replica would be elected.
    let is_deleted = stored_id.is_some_and(|id| image.topics.by_id(id).is_none());
    Some(Assignment {
        topic_id: topic.id,
        is_replaceable: is_deleted || is_replaceable(state, node_id),
        is_only_replica: state.replicas.len() == 1,
    })
}

/// Returns a replicated partition whose log is missing or has lost records, although this broker is
/// an eligible leader. The broker must then not report a clean shutdown, because it would stay in
/// the ELR and could be elected without the records (KIP-966).
pub fn incomplete_eligible_replica(
    dirs: &LogDirs,
    image: &Image,
    node_id: i32,
) -> Option<TopicPartition> {
    for topic in image.topics.iter() {
        for (index, state) in topic.partitions.iter() {
            let is_replicated = state.replicas.len() > 1;
            if !is_replicated || !eligible_replicas(state).any(|id| id == node_id) {
                continue;
            }

            let partition = TopicPartition::new(&*topic.name, *index);
            let is_incomplete = match dirs.get(&partition) {
                Some(log) => log.has_lost_its_end() || dirs.has_changed_since_crash(&log),
                None => true,
            };
            if is_incomplete {
                return Some(partition);
            }
        }
    }
    None
}

/// Returns the replicas that appear to have lost nothing in the crash of the previous process. If
/// such a replica was the last leader, the controller elects it without waiting for the other
/// replicas (`docs/developing/repair.md`).
///
/// Only members of the ISR or ELR qualify: any other replica may already have lacked records before
/// the crash.
pub(super) fn intact_replicas(
    dirs: &LogDirs,
    image: &Image,
    node_id: i32,
) -> HashSet<TopicIdPartition> {
    let Some(broker) = image.brokers.get(&node_id) else {
        return HashSet::new();
    };

    let logs = dirs.logs();
    let intact = logs.iter().filter_map(|log| {
        let topic_id = log.topic_id();
        let partition = log.topic_partition().partition;
        let state = image.topics.by_id(topic_id)?.partitions.get(&partition)?;

        let is_eligible = state.isr.contains(&node_id) || state.elr.contains(&node_id);
        // The previous process has saved the end offset of each log. Those offsets count only if it
        // had the broker epoch that is still registered.
        let is_intact =
            !log.has_lost_its_end() && dirs.appears_intact_since_crash(log, broker.epoch);
        (is_eligible && is_intact).then_some(TopicIdPartition {
            topic_id,
            partition,
        })
    });
    intact.collect()
}

/// Returns whether another replica would be elected if this one lost its log. That is never certain
/// for the last leader: if all eligible replicas return from an unclean shutdown, the controller
/// elects the last leader again.
fn is_replaceable(state: &Partition, node_id: i32) -> bool {
    let is_last_leader = state.leader == node_id || state.last_known_elr == [node_id];
    !is_last_leader && eligible_replicas(state).any(|id| id != node_id)
}

/// Returns the replicas that the controller may elect without `unclean.leader.election.enable`.
fn eligible_replicas(state: &Partition) -> impl Iterator<Item = i32> {
    let last_leader: &[i32] = if state.lacks_eligible_replicas() {
        &state.last_known_elr
    } else {
        &[]
    };

    state
        .isr
        .iter()
        .chain(&state.elr)
        .chain(last_leader)
        .copied()
}

#[cfg(test)]
mod tests {
    use ottla_metadata::image::ConfigKind;
    use ottla_metadata::records::ConfigRecord;
    use ottla_metadata::{Delta, Record};

    use super::*;

    #[test]
    fn a_dynamic_setting_of_another_distribution_prevents_the_start_until_it_is_deleted() {
        let source = ottla_config::Source {
            file: None,
            overrides: &[],
            environment: &|_| None,
        };
        let config =
            EffectiveConfig::of_file(Arc::new(ottla_config::BrokerConfig::load(&source).unwrap()));
        let apply = |image: &mut Image, record: Record| {
            image.apply(&record, 0, &mut Delta::default()).unwrap()
        };

        for (kind, name) in [(ConfigKind::Topic, "t"), (ConfigKind::Broker, "")] {
            let setting = |value: Option<&str>| ConfigRecord {
                resource_type: kind.code(),
                resource_name: name.to_owned(),
                name: "confluent.tier.enable".to_owned(),
                value: value.map(str::to_owned),
            };
            let mut image = Image::empty();
            apply(&mut image, setting(Some("true")).into());

            // A snapshot must not remove the setting.
            let mut loaded = Image::empty();
            image
                .records()
                .for_each(|record| apply(&mut loaded, record));
            let error = with_load_options(&config, &loaded, 0, |_| Ok(())).unwrap_err();
            assert!(
                error.to_string().contains("confluent.tier.enable"),
                "{error}"
            );
            assert!(loaded.check_for_controller().is_err());

            apply(&mut loaded, setting(None).into());
            with_load_options(&config, &loaded, 0, |_| Ok(())).unwrap();
        }
    }
}
