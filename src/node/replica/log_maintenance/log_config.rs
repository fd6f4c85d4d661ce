//! Derives the configuration of logs from the effective broker and topic configuration.
//!
//! The *image* is the current state of the cluster metadata. A *tiered* topic keeps its older
//! segments in remote storage (KIP-405), and the topic `__remote_log_metadata` lists those
//! segments.

use ottla_base::ids::{REMOTE_LOG_METADATA_TOPIC, is_internal_topic};
use ottla_config::effective::EffectiveConfig;
use ottla_config::tiered::TierLimits;
use ottla_config::{Key, Settings, keys};
use ottla_metadata::Image;
use ottla_metadata::image::ConfigResource;

use ottla_storage::batch::{Codec, Compression, CompressionType, TimestampType};
use ottla_storage::{LogConfig, RemoteConfig};

/// Value of `retention.ms` and `retention.bytes` with which nothing is deleted.
const UNLIMITED_RETENTION: i64 = -1;

/// Returns the effective configuration of this node: its file, overridden by the dynamic
/// cluster-wide and per-broker values in the image.
pub fn effective(file: &EffectiveConfig, image: &Image) -> EffectiveConfig {
    let node = file.node().clone();
    let values = |resource: ConfigResource| image.configs.get(&resource).clone();
    let cluster = values(ConfigResource::cluster_default());
    let broker = values(ConfigResource::broker(node.node_id));

    EffectiveConfig::new(node, pairs(&cluster), pairs(&broker))
}

/// Returns the log configuration of a topic.
pub fn log_config(broker: &EffectiveConfig, image: &Image, topic: &str) -> LogConfig {
    let overrides = image.configs.get(&ConfigResource::topic(topic));
    let is_remote_metadata = topic == REMOTE_LOG_METADATA_TOPIC;
    let may_be_tiered = broker.get(keys::REMOTE_LOG_STORAGE_SYSTEM_ENABLE)
        && !is_internal_topic(topic)
        && !is_remote_metadata;

    let topic = broker.topic(pairs(overrides));
    let is_tiered = may_be_tiered && topic.get(keys::topic::REMOTE_STORAGE_ENABLE);
    let policies = topic.get(keys::topic::CLEANUP_POLICY);
    let has_policy = |name: &str| policies.iter().any(|policy| policy == name);

    // A default of the brokers must not delete the metadata of remote segments.
    let retention = |key: Key<i64, keys::Topic>| {
        if is_remote_metadata && !overrides.contains_key(key.name()) {
            UNLIMITED_RETENTION
        } else {
            topic.get(key)
        }
    };

    LogConfig {
        segment_bytes: topic
            .get(keys::topic::INTERNAL_SEGMENT_BYTES)
            .unwrap_or_else(|| topic.get(keys::topic::SEGMENT_BYTES)),
        segment_ms: topic.get(keys::topic::SEGMENT_MS),
        segment_jitter_ms: topic.get(keys::topic::SEGMENT_JITTER_MS),
        segment_index_bytes: topic.get(keys::topic::SEGMENT_INDEX_BYTES),
        index_interval_bytes: topic.get(keys::topic::INDEX_INTERVAL_BYTES),
        retention_ms: retention(keys::topic::RETENTION_MS),
        retention_bytes: retention(keys::topic::RETENTION_BYTES),
        cleanup_delete: has_policy("delete"),
        // A tiered topic can inherit `compact` from a later change of the broker's
        // `log.cleanup.policy`. It is ignored, so that the remote records stay readable. The
        // metadata of the remote segments is never compacted either.
        cleanup_compact: !is_tiered && !is_remote_metadata && has_policy("compact"),
        flush_messages: topic.get(keys::topic::FLUSH_MESSAGES),
        flush_ms: topic.get(keys::topic::FLUSH_MS),
        file_delete_delay_ms: topic.get(keys::topic::FILE_DELETE_DELAY_MS),
        max_message_bytes: topic.get(keys::topic::MAX_MESSAGE_BYTES),
        max_decompressed_message_bytes: topic.get(keys::topic::MAX_DECOMPRESSED_MESSAGE_BYTES),
        preallocate: topic.get(keys::topic::PREALLOCATE),
        min_compaction_lag_ms: topic.get(keys::topic::MIN_COMPACTION_LAG_MS),
        max_compaction_lag_ms: topic.get(keys::topic::MAX_COMPACTION_LAG_MS),
        delete_retention_ms: topic.get(keys::topic::DELETE_RETENTION_MS),
        min_cleanable_dirty_ratio: topic.get(keys::topic::MIN_CLEANABLE_DIRTY_RATIO),
        compression: compression(&topic),
        timestamp_type: match topic.get(keys::topic::MESSAGE_TIMESTAMP_TYPE).as_str() {
            "LogAppendTime" => TimestampType::LogAppendTime,
            _ => TimestampType::CreateTime,
        },
        timestamp_before_max_ms: topic.get(keys::topic::MESSAGE_TIMESTAMP_BEFORE_MAX_MS),
        timestamp_after_max_ms: topic.get(keys::topic::MESSAGE_TIMESTAMP_AFTER_MAX_MS),
        min_insync_replicas: topic.get(keys::topic::MIN_INSYNC_REPLICAS),
        producer_id_expiration_ms: i64::from(broker.get(keys::PRODUCER_ID_EXPIRATION_MS)),
        transaction_verification: broker.get(keys::TRANSACTION_PARTITION_VERIFICATION_ENABLE),
        remote: is_tiered.then(|| remote_config(&topic)),
    }
}

fn remote_config(topic: &impl Settings<keys::Topic>) -> RemoteConfig {
    let time = TierLimits::of_time(topic);
    let size = TierLimits::of_size(topic);

    RemoteConfig {
        local_retention_ms: time.local_retention,
        local_retention_bytes: size.local_retention,
        is_copy_disabled: topic.get(keys::topic::REMOTE_LOG_COPY_DISABLE),
        copy_lag_ms: time.copy_lag,
        copy_lag_bytes: size.copy_lag,
    }
}

fn compression(topic: &impl Settings<keys::Topic>) -> CompressionType {
    let fixed = |codec, level_key: Option<Key<i32, keys::Topic>>| {
        CompressionType::Fixed(Compression {
            codec,
            level: level_key.map(|key| topic.get(key)),
        })
    };

    match topic.get(keys::topic::COMPRESSION_TYPE).as_str() {
        "uncompressed" => fixed(Codec::None, None),
        "gzip" => fixed(Codec::Gzip, Some(keys::topic::COMPRESSION_GZIP_LEVEL)),
        "snappy" => fixed(Codec::Snappy, None),
        "lz4" => fixed(Codec::Lz4, Some(keys::topic::COMPRESSION_LZ4_LEVEL)),
        "zstd" => fixed(Codec::Zstd, Some(keys::topic::COMPRESSION_ZSTD_LEVEL)),
        _ => CompressionType::Producer,
    }
}

/// Borrows the keys and values of a configuration resource.
fn pairs<'a>(
    values: impl IntoIterator<Item = (&'a String, &'a String)>,
) -> impl Iterator<Item = (&'a str, &'a str)> {
    values
        .into_iter()
        .map(|(key, value)| (key.as_str(), value.as_str()))
}
