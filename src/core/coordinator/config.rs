//! Settings of the group coordinators, named after Kafka's configuration keys.

use std::sync::Arc;

use crate::consumer::{Assignor, MigrationPolicy};
use crate::modern_group::AssignorExecutor;

/// Group coordinator settings with Kafka's defaults.
#[derive(Clone, Debug)]
pub struct GroupConfig {
    /// `group.min.session.timeout.ms`
    pub min_session_timeout_ms: i32,
    /// `group.max.session.timeout.ms`
    pub max_session_timeout_ms: i32,
    /// `group.initial.rebalance.delay.ms`
    pub initial_rebalance_delay_ms: i32,
    /// `group.max.size`
    pub max_size: usize,
    /// Time that a new member may take to complete its first join; not configurable in Kafka.
    pub new_member_join_timeout_ms: i32,
    /// Maximum size of the member metadata of a classic group. The metadata stays in memory until
    /// the session timeout, even if the connections are closed. Kafka has no such limit, but a
    /// group this large does not fit into a record.
    pub size_bytes_max: usize,

    /// `offset.metadata.max.bytes`, which counts characters despite its name.
    pub offset_metadata_max_chars: usize,
    /// `offsets.retention.minutes`
    pub offsets_retention_ms: i64,

    /// `group.consumer.migration.policy`
    pub consumer_migration: MigrationPolicy,
    /// Broker-wide settings of consumer, streams and share groups, used unless a group overrides
    /// them.
    ///
    /// Every heartbeat clones this `Arc`. Each shard (the coordinator of one `__consumer_offsets`
    /// partition) has its own allocation, so that shards do not contend for one reference count.
    pub managed: Arc<ManagedConfig>,
    /// Runs the assignors of large groups without blocking other async tasks.
    pub executor: AssignorExecutor,
}

/// Settings of groups with coordinator-side assignment, by protocol. Each group can override them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ManagedConfig {
    pub consumer: ConsumerGroupConfig,
    pub streams: StreamsGroupConfig,
    pub share: ShareGroupConfig,
}

/// `group.consumer.*`; the settings of a single group have the same names without the `group.`
/// prefix.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConsumerGroupConfig {
    /// `group.consumer.session.timeout.ms`
    pub session_timeout_ms: i32,
    /// `group.consumer.heartbeat.interval.ms`
    pub heartbeat_interval_ms: i32,
    /// `group.consumer.assignment.interval.ms`
    pub assignment_interval_ms: i32,
    /// The first entry of `group.consumer.assignors`, for members that do not request an assignor.
    /// Cannot be set per group.
    pub default_assignor: Assignor,
    /// `group.consumer.regex.refresh.interval.ms`; cannot be set per group.
    pub regex_refresh_interval_ms: i32,
    /// `group.consumer.max.size`; cannot be set per group.
    pub max_size: usize,
}

/// `group.streams.*`; the settings of a single group have the same names without the `group.`
/// prefix.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StreamsGroupConfig {
    /// `group.streams.session.timeout.ms`
    pub session_timeout_ms: i32,
    /// `group.streams.heartbeat.interval.ms`
    pub heartbeat_interval_ms: i32,
    /// `group.streams.assignment.interval.ms`
    pub assignment_interval_ms: i32,
    /// `group.streams.initial.rebalance.delay.ms`
    pub initial_rebalance_delay_ms: i32,
    /// `group.streams.num.standby.replicas`
    pub num_standby_replicas: i32,
    /// `group.streams.task.offset.interval.ms`
    pub task_offset_interval_ms: i32,
    /// `group.streams.acceptable.recovery.lag`
    pub acceptable_recovery_lag: i64,
    /// `group.streams.rack.aware.assignment.tags`
    pub rack_aware_tags: Vec<String>,
    /// `group.streams.max.size`; cannot be set per group.
    pub max_size: usize,
}

/// `group.share.*`; the settings of a single group have the same names without the `group.` prefix.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShareGroupConfig {
    /// `group.share.session.timeout.ms`
    pub session_timeout_ms: i32,
    /// `group.share.heartbeat.interval.ms`
    pub heartbeat_interval_ms: i32,
    /// `group.share.assignment.interval.ms`
    pub assignment_interval_ms: i32,
    /// `group.share.initialize.retry.interval.ms`; cannot be set per group.
    pub initialize_retry_interval_ms: i32,
    /// `group.share.max.size`; cannot be set per group.
    pub max_size: usize,
}

impl Default for ShareGroupConfig {
    fn default() -> Self {
        Self {
            session_timeout_ms: 45_000,
            heartbeat_interval_ms: 5_000,
            assignment_interval_ms: 1_000,
            initialize_retry_interval_ms: 30_000,
            max_size: 200,
        }
    }
}

impl Default for StreamsGroupConfig {
    fn default() -> Self {
        Self {
            session_timeout_ms: 45_000,
            heartbeat_interval_ms: 5_000,
            assignment_interval_ms: 1_000,
            initial_rebalance_delay_ms: 3_000,
            num_standby_replicas: 0,
            task_offset_interval_ms: 60_000,
            acceptable_recovery_lag: 10_000,
            rack_aware_tags: Vec::new(),
            max_size: i32::MAX as usize,
        }
    }
}

impl Default for ConsumerGroupConfig {
    fn default() -> Self {
        Self {
            session_timeout_ms: 45_000,
            heartbeat_interval_ms: 5_000,
            assignment_interval_ms: 1_000,
            default_assignor: Assignor::Uniform,
            regex_refresh_interval_ms: 10 * 60 * 1000,
            max_size: i32::MAX as usize,
        }
    }
}

impl Default for GroupConfig {
    fn default() -> Self {
        Self {
            min_session_timeout_ms: 6_000,
            max_session_timeout_ms: 1_800_000,
            initial_rebalance_delay_ms: 3_000,
            max_size: i32::MAX as usize,
            new_member_join_timeout_ms: 5 * 60 * 1000,
            size_bytes_max: 64 << 20,
            offset_metadata_max_chars: 4_096,
            offsets_retention_ms: 7 * 24 * 60 * 60 * 1000,
            consumer_migration: MigrationPolicy::default(),
            managed: Arc::default(),
            executor: AssignorExecutor::default(),
        }
    }
}
