//! Compares the partition directories of a broker with the cluster metadata at startup.

use std::sync::Arc;

use ottla_config::{EffectiveConfig, Settings as _};
use ottla_metadata::Image;
use ottla_storage::StorageError;
use ottla_storage::dirs::LoadOptions;

use super::log_config::log_config;
use super::tiered;

/// Calls `load` with the options for loading or inspecting the logs, unless a replica uses tiered storage.
pub fn with_load_options<T>(
    config: &EffectiveConfig,
    image: &Image,
    now_ms: i64,
    load: impl FnOnce(&LoadOptions<'_>) -> Result<T, StorageError>,
) -> Result<T, StorageError> {
    tiered::check_directories(config.node(), image)?;
    let node_id = config.node().node_id;
    load(&LoadOptions {
        threads_per_dir: usize::try_from(config.i32("num.recovery.threads.per.data.dir")).unwrap_or(1),
        now_ms,
        config_of: &|partition| Arc::new(log_config(config, image, &partition.topic)),
        is_stray: &|partition, topic_id| {
            let topic = topic_id.and_then(|id| image.topics.by_id(id));
            let state = topic.and_then(|topic| topic.partitions.get(&partition.partition));
            !state.is_some_and(|state| state.replicas.contains(&node_id))
        },
        irreplaceable_topic_id: &|partition| {
            let topic = image.topics.by_name(&partition.topic)?;
            let state = topic.partitions.get(&partition.partition)?;
            let has_other_leader = state.leader >= 0 && state.leader != node_id;
            (state.replicas.contains(&node_id) && !has_other_leader).then_some(topic.id)
        },
        file_delete_delay_ms: config.i64("log.segment.delete.delay.ms"),
    })
}
