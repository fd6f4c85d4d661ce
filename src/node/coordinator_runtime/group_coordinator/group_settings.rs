//! Settings of the group coordinator: the broker's settings, and the overrides of single groups.
//!
//! *Managed* groups are those whose assignment the coordinator computes: consumer, streams and
//! share groups. Only their settings, `ManagedConfig`, can be overridden for a single group.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ottla_config::{EffectiveConfig, GroupSettings, Key, Settings, keys};
use ottla_coordinator::GroupConfig;
use ottla_coordinator::config::{
    ConsumerGroupConfig, ManagedConfig, ShareGroupConfig, StreamsGroupConfig,
};
use ottla_coordinator::consumer::{Assignor, MigrationPolicy};
use ottla_coordinator::modern_group::AssignorExecutor;
use ottla_storage::batch::Codec;
use ottla_tasks::run_blocking;

/// Settings of the broker. Only the assignment intervals can change at runtime; see
/// `managed_config`.
#[derive(Clone)]
pub struct GroupOptions {
    pub node_id: i32,
    pub groups: Arc<GroupConfig>,
    /// Whether `group.coordinator.rebalance.protocols` allows groups with the consumer protocol.
    pub allows_consumer_protocol: bool,
    /// Whether groups of Kafka Streams are allowed.
    pub allows_streams_protocol: bool,
    /// Assignors that members of groups with the consumer protocol can select; the first one is the
    /// default.
    pub assignors: Vec<Assignor>,
    /// Partition count of `__consumer_offsets` until the topic exists.
    pub partitions: i32,
    /// `offsets.topic.compression.codec`.
    pub codec: Codec,
    /// `offsets.commit.timeout.ms`.
    pub commit_timeout: Duration,
    /// `offsets.load.buffer.size`.
    pub load_buffer_bytes: usize,
    /// `offsets.retention.check.interval.ms`.
    pub expiry_interval: Duration,
    /// Number of threads that resolve the regular expressions of subscriptions.
    pub background_threads: usize,
}

impl GroupOptions {
    pub fn new(node_id: i32, config: &impl Settings) -> Self {
        const MINUTE_MS: i64 = 60 * 1000;
        let millis = |ms: i64| Duration::from_millis(u64::try_from(ms).unwrap_or(0));
        let protocols = config.get(keys::GROUP_COORDINATOR_REBALANCE_PROTOCOLS);
        let allows = |name: &str| protocols.iter().any(|protocol| protocol == name);

        let retention_minutes = config.get(keys::OFFSETS_RETENTION_MINUTES);
        let migration_policy = config.get(keys::GROUP_CONSUMER_MIGRATION_POLICY);
        let groups = GroupConfig {
            min_session_timeout_ms: config.get(keys::GROUP_MIN_SESSION_TIMEOUT_MS),
            max_session_timeout_ms: config.get(keys::GROUP_MAX_SESSION_TIMEOUT_MS),
            initial_rebalance_delay_ms: config.get(keys::GROUP_INITIAL_REBALANCE_DELAY_MS),
            max_size: size(config, keys::GROUP_MAX_SIZE),
            offset_metadata_max_chars: size(config, keys::OFFSET_METADATA_MAX_BYTES),
            offsets_retention_ms: i64::from(retention_minutes) * MINUTE_MS,
            consumer_migration: MigrationPolicy::by_name(&migration_policy).unwrap_or_default(),
            managed: Arc::new(managed_config(config)),
            // An assignor can run for a long time, and must not delay the other tasks of its
            // thread.
            executor: AssignorExecutor(|assign| run_blocking(assign)),
            ..GroupConfig::default()
        };

        Self {
            node_id,
            groups: Arc::new(groups),
            allows_consumer_protocol: allows("consumer"),
            allows_streams_protocol: allows("streams"),
            assignors: assignors(config),
            partitions: config.get(keys::OFFSETS_TOPIC_NUM_PARTITIONS),
            codec: codec(config.get(keys::OFFSETS_TOPIC_COMPRESSION_CODEC)),
            commit_timeout: millis(config.get(keys::OFFSETS_COMMIT_TIMEOUT_MS).into()),
            load_buffer_bytes: size(config, keys::OFFSETS_LOAD_BUFFER_SIZE),
            expiry_interval: millis(config.get(keys::OFFSETS_RETENTION_CHECK_INTERVAL_MS)),
            background_threads: size(config, keys::GROUP_COORDINATOR_BACKGROUND_THREADS),
        }
    }
}

fn assignors(config: &impl Settings) -> Vec<Assignor> {
    let names = config.get(keys::GROUP_CONSUMER_ASSIGNORS);
    names
        .iter()
        .filter_map(|name| Assignor::by_setting(name))
        .collect()
}

/// Returns the broker's settings for managed groups, which apply unless a group overrides them.
pub(super) fn managed_config(config: &impl Settings) -> ManagedConfig {
    ManagedConfig {
        consumer: ConsumerGroupConfig {
            session_timeout_ms: config.get(keys::GROUP_CONSUMER_SESSION_TIMEOUT_MS),
            heartbeat_interval_ms: config.get(keys::GROUP_CONSUMER_HEARTBEAT_INTERVAL_MS),
            assignment_interval_ms: config.get(keys::GROUP_CONSUMER_ASSIGNMENT_INTERVAL_MS),
            default_assignor: assignors(config)
                .first()
                .copied()
                .unwrap_or(Assignor::Uniform),
            regex_refresh_interval_ms: config.get(keys::GROUP_CONSUMER_REGEX_REFRESH_INTERVAL_MS),
            max_size: size(config, keys::GROUP_CONSUMER_MAX_SIZE),
        },
        streams: StreamsGroupConfig {
            session_timeout_ms: config.get(keys::GROUP_STREAMS_SESSION_TIMEOUT_MS),
            heartbeat_interval_ms: config.get(keys::GROUP_STREAMS_HEARTBEAT_INTERVAL_MS),
            assignment_interval_ms: config.get(keys::GROUP_STREAMS_ASSIGNMENT_INTERVAL_MS),
            initial_rebalance_delay_ms: config.get(keys::GROUP_STREAMS_INITIAL_REBALANCE_DELAY_MS),
            num_standby_replicas: config.get(keys::GROUP_STREAMS_NUM_STANDBY_REPLICAS),
            task_offset_interval_ms: config.get(keys::GROUP_STREAMS_TASK_OFFSET_INTERVAL_MS),
            acceptable_recovery_lag: config.get(keys::GROUP_STREAMS_ACCEPTABLE_RECOVERY_LAG),
            rack_aware_tags: config.get(keys::GROUP_STREAMS_RACK_AWARE_ASSIGNMENT_TAGS),
            max_size: size(config, keys::GROUP_STREAMS_MAX_SIZE),
        },
        share: ShareGroupConfig {
            session_timeout_ms: config.get(keys::GROUP_SHARE_SESSION_TIMEOUT_MS),
            heartbeat_interval_ms: config.get(keys::GROUP_SHARE_HEARTBEAT_INTERVAL_MS),
            assignment_interval_ms: config.get(keys::GROUP_SHARE_ASSIGNMENT_INTERVAL_MS),
            initialize_retry_interval_ms: config
                .get(keys::GROUP_SHARE_INITIALIZE_RETRY_INTERVAL_MS),
            max_size: size(config, keys::GROUP_SHARE_MAX_SIZE),
        },
    }
}

/// Returns the effective settings for a group with these overrides. The broker's bounds may have
/// become narrower since the overrides were set; the bounds take precedence.
pub(super) fn group_managed_config(
    broker: &EffectiveConfig,
    overrides: &BTreeMap<&str, &str>,
) -> ManagedConfig {
    let bounded = Bounded {
        broker,
        overrides,
        group: broker.group(overrides.iter().map(|(key, value)| (*key, *value))),
    };

    let ManagedConfig {
        consumer,
        streams,
        share,
    } = managed_config(broker);
    ManagedConfig {
        consumer: bounded.consumer(consumer),
        streams: bounded.streams(streams),
        share: bounded.share(share),
    }
}

/// Reads the settings of a group. The broker's bounds limit only the values that the group
/// overrides, not those that it inherits.
struct Bounded<'a> {
    broker: &'a EffectiveConfig,
    overrides: &'a BTreeMap<&'a str, &'a str>,
    group: GroupSettings<'a>,
}

impl Bounded<'_> {
    /// Returns the group's value of `key`. An override is limited to the broker setting `max`.
    fn at_most(&self, key: Key<i32, keys::Group>, max: Key<i32>) -> i32 {
        let value = self.group.get(key);
        if self.overrides.contains_key(key.name()) {
            value.min(self.broker.get(max))
        } else {
            value
        }
    }

    /// Like `at_most`, with a lower bound too. Unlike `clamp`, this does not panic if the bounds
    /// cross.
    fn between(&self, key: Key<i32, keys::Group>, min: Key<i32>, max: Key<i32>) -> i32 {
        let value = self.group.get(key);
        if self.overrides.contains_key(key.name()) {
            value.max(self.broker.get(min)).min(self.broker.get(max))
        } else {
            value
        }
    }

    fn consumer(&self, broker: ConsumerGroupConfig) -> ConsumerGroupConfig {
        ConsumerGroupConfig {
            session_timeout_ms: self.between(
                keys::group::CONSUMER_SESSION_TIMEOUT_MS,
                keys::GROUP_CONSUMER_MIN_SESSION_TIMEOUT_MS,
                keys::GROUP_CONSUMER_MAX_SESSION_TIMEOUT_MS,
            ),
            heartbeat_interval_ms: self.between(
                keys::group::CONSUMER_HEARTBEAT_INTERVAL_MS,
                keys::GROUP_CONSUMER_MIN_HEARTBEAT_INTERVAL_MS,
                keys::GROUP_CONSUMER_MAX_HEARTBEAT_INTERVAL_MS,
            ),
            assignment_interval_ms: self.between(
                keys::group::CONSUMER_ASSIGNMENT_INTERVAL_MS,
                keys::GROUP_CONSUMER_MIN_ASSIGNMENT_INTERVAL_MS,
                keys::GROUP_CONSUMER_MAX_ASSIGNMENT_INTERVAL_MS,
            ),
            ..broker
        }
    }

    fn streams(&self, broker: StreamsGroupConfig) -> StreamsGroupConfig {
        let group = &self.group;
        let task_offset_interval_ms = group.get(keys::group::STREAMS_TASK_OFFSET_INTERVAL_MS);
        let task_offset_interval_min_ms = self
            .broker
            .get(keys::GROUP_STREAMS_MIN_TASK_OFFSET_INTERVAL_MS);

        StreamsGroupConfig {
            session_timeout_ms: self.between(
                keys::group::STREAMS_SESSION_TIMEOUT_MS,
                keys::GROUP_STREAMS_MIN_SESSION_TIMEOUT_MS,
                keys::GROUP_STREAMS_MAX_SESSION_TIMEOUT_MS,
            ),
            heartbeat_interval_ms: self.between(
                keys::group::STREAMS_HEARTBEAT_INTERVAL_MS,
                keys::GROUP_STREAMS_MIN_HEARTBEAT_INTERVAL_MS,
                keys::GROUP_STREAMS_MAX_HEARTBEAT_INTERVAL_MS,
            ),
            assignment_interval_ms: self.between(
                keys::group::STREAMS_ASSIGNMENT_INTERVAL_MS,
                keys::GROUP_STREAMS_MIN_ASSIGNMENT_INTERVAL_MS,
                keys::GROUP_STREAMS_MAX_ASSIGNMENT_INTERVAL_MS,
            ),
            initial_rebalance_delay_ms: group.get(keys::group::STREAMS_INITIAL_REBALANCE_DELAY_MS),
            num_standby_replicas: self.at_most(
                keys::group::STREAMS_NUM_STANDBY_REPLICAS,
                keys::GROUP_STREAMS_MAX_STANDBY_REPLICAS,
            ),
            // This setting has only a lower bound, which applies to an inherited value too.
            task_offset_interval_ms: task_offset_interval_ms.max(task_offset_interval_min_ms),
            acceptable_recovery_lag: group.get(keys::group::STREAMS_ACCEPTABLE_RECOVERY_LAG),
            rack_aware_tags: group.get(keys::group::STREAMS_RACK_AWARE_ASSIGNMENT_TAGS),
            ..broker
        }
    }

    fn share(&self, broker: ShareGroupConfig) -> ShareGroupConfig {
        ShareGroupConfig {
            session_timeout_ms: self.between(
                keys::group::SHARE_SESSION_TIMEOUT_MS,
                keys::GROUP_SHARE_MIN_SESSION_TIMEOUT_MS,
                keys::GROUP_SHARE_MAX_SESSION_TIMEOUT_MS,
            ),
            heartbeat_interval_ms: self.between(
                keys::group::SHARE_HEARTBEAT_INTERVAL_MS,
                keys::GROUP_SHARE_MIN_HEARTBEAT_INTERVAL_MS,
                keys::GROUP_SHARE_MAX_HEARTBEAT_INTERVAL_MS,
            ),
            assignment_interval_ms: self.between(
                keys::group::SHARE_ASSIGNMENT_INTERVAL_MS,
                keys::GROUP_SHARE_MIN_ASSIGNMENT_INTERVAL_MS,
                keys::GROUP_SHARE_MAX_ASSIGNMENT_INTERVAL_MS,
            ),
            ..broker
        }
    }
}

/// Reads a setting as a size or a count; a negative value becomes 0.
fn size(config: &impl Settings, key: Key<i32>) -> usize {
    usize::try_from(config.get(key)).unwrap_or(0)
}

/// Returns the compression codec with this id in the batch attributes. An unknown id means no
/// compression.
pub(crate) fn codec(number: i32) -> Codec {
    i16::try_from(number)
        .ok()
        .and_then(|number| Codec::from_attributes(number).ok())
        .unwrap_or(Codec::None)
}
