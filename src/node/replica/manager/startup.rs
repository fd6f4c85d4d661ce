//! Compares the partition directories of a broker with the cluster metadata at startup.

use std::collections::HashMap;
use std::sync::Arc;

use ottla_base::TopicPartition;
use ottla_config::{EffectiveConfig, Settings as _, keys};
use ottla_metadata::Image;
use ottla_metadata::image::Partition;
use ottla_storage::dirs::{Assignment, LoadOptions};
use ottla_storage::{LogDirs, StorageError};
use parking_lot::Mutex;

use crate::log_maintenance::log_config::log_config;
use crate::remote::tiered;

/// Calls `load` with the options for loading or inspecting the logs, unless a replica needs tiered storage that is not configured.
pub fn with_load_options<T>(
    config: &EffectiveConfig,
    image: &Image,
    now_ms: i64,
    load: impl FnOnce(&LoadOptions<'_>) -> Result<T, StorageError>,
) -> Result<T, StorageError> {
    tiered::check_directories(config.node(), image)?;
    let node_id = config.node().node_id;
    let configs = Mutex::new(HashMap::new());
    load(&LoadOptions {
        threads_per_dir: usize::try_from(config.get(keys::NUM_RECOVERY_THREADS_PER_DATA_DIR)).unwrap_or(1),
        now_ms,
        config_of: &|TopicPartition { topic, .. }| {
            let of_topic = || Arc::new(log_config(config, image, topic));
            configs
                .lock()
                .entry(topic.clone())
                .or_insert_with(of_topic)
                .clone()
        },
        is_stray: &|partition, topic_id| {
            let topic = topic_id.and_then(|id| image.topics.by_id(id));
            let state = topic.and_then(|topic| topic.partitions.get(&partition.partition));
            !state.is_some_and(|state| state.replicas.contains(&node_id))
        },
        assignment: &|partition, found| {
            let topic = image.topics.by_name(&partition.topic)?;
            let state = topic.partitions.get(&partition.partition)?;
            let is_deleted = found.is_some_and(|id| image.topics.by_id(id).is_none());
            state.replicas.contains(&node_id).then(|| Assignment {
                topic_id: topic.id,
                is_replaceable: is_deleted || is_replaceable(state, node_id),
                is_only_replica: state.replicas.len() == 1,
            })
        },
        file_delete_delay_ms: config.get(keys::LOG_SEGMENT_DELETE_DELAY_MS),
    })
}

/// Returns a replicated partition whose log is missing or has lost records, although this broker is an eligible leader. The
/// broker must then not report a clean shutdown, because it would stay in the ELR and could be elected without the
/// records (KIP-966).
pub fn incomplete_eligible_replica(dirs: &LogDirs, image: &Image, node_id: i32) -> Option<TopicPartition> {
    image.topics.iter().find_map(|topic| {
        let shared = topic.partitions.iter().filter(|(_, state)| {
            state.replicas.len() > 1 && eligible_replicas(state).any(|id| id == node_id)
        });
        let mut partitions = shared.map(|(index, _)| TopicPartition::new(&*topic.name, *index));
        partitions.find(|partition| {
            dirs.get(partition)
                .is_none_or(|log| log.has_lost_its_end() || dirs.has_changed_since_crash(&log))
        })
    })
}

/// Returns whether another replica would be elected if this one lost its log. The last leader is elected if all eligible replicas
/// return from an unclean shutdown.
fn is_replaceable(state: &Partition, node_id: i32) -> bool {
    let is_last_leader = state.leader == node_id || state.last_known_elr == [node_id];
    !is_last_leader && eligible_replicas(state).any(|id| id != node_id)
}

/// Returns the replicas that the controller may elect without `unclean.leader.election.enable`.
fn eligible_replicas(state: &Partition) -> impl Iterator<Item = i32> {
    let last_leader = state
        .last_known_elr
        .iter()
        .filter(|_| state.lacks_eligible_replicas());
    state.isr.iter().chain(&state.elr).chain(last_leader).copied()
}
