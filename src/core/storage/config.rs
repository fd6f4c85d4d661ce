//! Log configuration as plain values, with Kafka's names and defaults.

use crate::batch::{CompressionType, TimestampType, ValidationRules};

/// Topic settings that affect logs. −1 means no retention limit.
#[derive(Clone, Debug, PartialEq)]
pub struct LogConfig {
    pub segment_bytes: i32,
    pub segment_ms: i64,
    pub segment_jitter_ms: i64,
    pub segment_index_bytes: i32,
    pub index_interval_bytes: i32,

    pub retention_ms: i64,
    pub retention_bytes: i64,
    /// Whether `cleanup.policy` contains `delete`.
    pub cleanup_delete: bool,
    /// Whether `cleanup.policy` contains `compact`.
    pub cleanup_compact: bool,

    pub flush_messages: i64,
    pub flush_ms: i64,
    pub file_delete_delay_ms: i64,

    pub max_message_bytes: i32,
    /// Applies only to produced batches. Compaction and ListOffsets ignore it, so that a lower
    /// limit cannot make existing records unreadable.
    pub max_decompressed_message_bytes: i32,
    pub preallocate: bool,

    pub min_compaction_lag_ms: i64,
    pub max_compaction_lag_ms: i64,
    pub delete_retention_ms: i64,
    pub min_cleanable_dirty_ratio: f64,

    pub compression: CompressionType,
    pub timestamp_type: TimestampType,
    pub timestamp_before_max_ms: i64,
    pub timestamp_after_max_ms: i64,

    pub min_insync_replicas: i32,
    /// Broker setting `producer.id.expiration.ms`.
    pub producer_id_expiration_ms: i64,
    /// Broker setting: transactions must be verified with the coordinator (KIP-890).
    pub transaction_verification: bool,
    /// Set if the topic uses tiered storage.
    pub remote: Option<RemoteConfig>,
}

/// Topic settings of tiered storage. −1 means no limit. Values that refer to another setting, such
/// as −2 in `local.retention.ms` for "same as `retention.ms`", are already replaced by its value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RemoteConfig {
    pub local_retention_ms: i64,
    pub local_retention_bytes: i64,
    /// `remote.log.copy.disable`: the remote segments remain readable, but no new ones are copied.
    pub is_copy_disabled: bool,
    /// `remote.copy.lag.ms`: age at which a segment is copied to remote storage.
    pub copy_lag_ms: i64,
    /// `remote.copy.lag.bytes`: distance from the log end at which a segment is copied. Reaching
    /// either of the two lags is sufficient.
    pub copy_lag_bytes: i64,
}

const HOUR_MS: i64 = 60 * 60 * 1000;
const DAY_MS: i64 = 24 * HOUR_MS;

impl Default for LogConfig {
    fn default() -> Self {
        Self {
            segment_bytes: 1 << 30,
            segment_ms: 7 * DAY_MS,
            segment_jitter_ms: 0,
            segment_index_bytes: 10 << 20,
            index_interval_bytes: 4096,
            retention_ms: 7 * DAY_MS,
            retention_bytes: -1,
            cleanup_delete: true,
            cleanup_compact: false,
            flush_messages: i64::MAX,
            flush_ms: i64::MAX,
            file_delete_delay_ms: 60_000,
            // 1 MiB, plus 12 bytes for the offset and length fields of the batch.
            max_message_bytes: 1_048_588,
            // `i32::MAX - 8`, the largest safe array size on the JVM: in effect no limit.
            max_decompressed_message_bytes: 2_147_483_639,
            preallocate: false,
            min_compaction_lag_ms: 0,
            max_compaction_lag_ms: i64::MAX,
            delete_retention_ms: DAY_MS,
            min_cleanable_dirty_ratio: 0.5,
            compression: CompressionType::Producer,
            timestamp_type: TimestampType::CreateTime,
            timestamp_before_max_ms: i64::MAX,
            timestamp_after_max_ms: HOUR_MS,
            min_insync_replicas: 1,
            producer_id_expiration_ms: DAY_MS,
            transaction_verification: true,
            remote: None,
        }
    }
}

impl LogConfig {
    /// Validation rules for batches of clients.
    pub(crate) fn client_rules(&self) -> ValidationRules {
        ValidationRules {
            max_message_bytes: usize::try_from(self.max_message_bytes).unwrap_or(0),
            max_decompressed_message_bytes: usize::try_from(self.max_decompressed_message_bytes)
                .unwrap_or(0),
            compact: self.cleanup_compact,
            compression: self.compression,
            timestamp_type: self.timestamp_type,
            before_max_ms: self.timestamp_before_max_ms,
            after_max_ms: self.timestamp_after_max_ms,
        }
    }

    /// Maximum age of the active segment. Compacted topics must roll it before its records exceed
    /// `max.compaction.lag.ms`.
    pub(crate) fn roll_after_ms(&self) -> i64 {
        if self.cleanup_compact {
            self.segment_ms.min(self.max_compaction_lag_ms)
        } else {
            self.segment_ms
        }
    }

    /// Returns the age in milliseconds and the size in bytes that the local segments must not
    /// exceed. −1 means no limit.
    pub(crate) fn local_retention(&self) -> (i64, i64) {
        match self.remote {
            // Older records stay readable in remote storage, so the local limits apply.
            Some(remote) if !remote.is_copy_disabled => {
                (remote.local_retention_ms, remote.local_retention_bytes)
            }
            // Without tiered storage, or with copying disabled, deleting a local segment may remove
            // the only copy. The limits of the whole topic apply.
            _ if self.cleanup_delete => (self.retention_ms, self.retention_bytes),
            _ => (-1, -1),
        }
    }

    pub(crate) fn segment_bytes(&self) -> u64 {
        u64::try_from(self.segment_bytes).unwrap_or(0)
    }

    pub(crate) fn segment_index_bytes(&self) -> usize {
        usize::try_from(self.segment_index_bytes).unwrap_or(0)
    }

    pub(crate) fn index_interval_bytes(&self) -> u64 {
        u64::try_from(self.index_interval_bytes).unwrap_or(0)
    }
}
