//! Settings of the group coordinator: the broker's settings, and the overrides of single groups.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ottla_config::{EffectiveConfig, GroupSettings, Settings};
use ottla_coordinator::GroupConfig;
use ottla_coordinator::config::{ConsumerGroupConfig, ManagedConfig, ShareGroupConfig, StreamsGroupConfig};
use ottla_coordinator::consumer::{Assignor, MigrationPolicy};
use ottla_storage::batch::Codec;

/// Settings of the broker. Only the assignment intervals can change at runtime; see [`managed_config`].
#[derive(Clone)]
pub struct GroupOptions {
    pub node_id: i32,
    pub groups: Arc<GroupConfig>,
    /// Whether `group.coordinator.rebalance.protocols` allows groups with the consumer protocol.
    pub allows_consumer_protocol: bool,
    /// Whether groups of Kafka Streams are allowed.
    pub allows_streams_protocol: bool,
    /// Assignors that members of groups with the consumer protocol can select; the first one is the default.
    pub assignors: Vec<Assignor>,
    /// Partition count of `__consumer_offsets` until the topic exists.
    pub partitions: i32,
    pub codec: Codec,
    pub commit_timeout: Duration,
    pub load_buffer_bytes: usize,
    pub expiry_interval: Duration,
    /// Number of threads that resolve the regular expressions of subscriptions.
    pub background_threads: usize,
}

impl GroupOptions {
    pub fn new(node_id: i32, config: &impl Settings) -> Self {
        const MINUTE_MS: i64 = 60 * 1000;
        let millis = |ms: i64| Duration::from_millis(u64::try_from(ms).unwrap_or(0));
        let protocols = config.list("group.coordinator.rebalance.protocols");
        let allows = |name: &str| protocols.iter().any(|protocol| protocol == name);
        Self {
            node_id,
            groups: Arc::new(GroupConfig {
                min_session_timeout_ms: config.i32("group.min.session.timeout.ms"),
                max_session_timeout_ms: config.i32("group.max.session.timeout.ms"),
                initial_rebalance_delay_ms: config.i32("group.initial.rebalance.delay.ms"),
                max_size: size(config, "group.max.size"),
                offset_metadata_max_chars: size(config, "offset.metadata.max.bytes"),
                offsets_retention_ms: i64::from(config.i32("offsets.retention.minutes")) * MINUTE_MS,
                consumer_migration: config
                    .string("group.consumer.migration.policy")
                    .and_then(|policy| MigrationPolicy::by_name(&policy))
                    .unwrap_or_default(),
                managed: Arc::new(managed_config(config)),
                ..GroupConfig::default()
            }),
            allows_consumer_protocol: allows("consumer"),
            allows_streams_protocol: allows("streams"),
            assignors: assignors(config),
            partitions: config.i32("offsets.topic.num.partitions"),
            codec: codec(config.i32("offsets.topic.compression.codec")),
            commit_timeout: millis(config.i32("offsets.commit.timeout.ms").into()),
            load_buffer_bytes: size(config, "offsets.load.buffer.size"),
            expiry_interval: millis(config.i64("offsets.retention.check.interval.ms")),
            background_threads: size(config, "group.coordinator.background.threads"),
        }
    }
}

fn assignors(config: &impl Settings) -> Vec<Assignor> {
    let names = config.list("group.consumer.assignors");
    names
        .iter()
        .filter_map(|name| Assignor::by_setting(name))
        .collect()
}

/// Returns the broker's group settings.
pub(super) fn managed_config(config: &impl Settings) -> ManagedConfig {
    ManagedConfig {
        consumer: ConsumerGroupConfig {
            session_timeout_ms: config.i32("group.consumer.session.timeout.ms"),
            heartbeat_interval_ms: config.i32("group.consumer.heartbeat.interval.ms"),
            assignment_interval_ms: config.i32("group.consumer.assignment.interval.ms"),
            default_assignor: assignors(config).first().copied().unwrap_or(Assignor::Uniform),
            regex_refresh_interval_ms: config.i32("group.consumer.regex.refresh.interval.ms"),
            max_size: size(config, "group.consumer.max.size"),
        },
        streams: StreamsGroupConfig {
            session_timeout_ms: config.i32("group.streams.session.timeout.ms"),
            heartbeat_interval_ms: config.i32("group.streams.heartbeat.interval.ms"),
            assignment_interval_ms: config.i32("group.streams.assignment.interval.ms"),
            initial_rebalance_delay_ms: config.i32("group.streams.initial.rebalance.delay.ms"),
            num_standby_replicas: config.i32("group.streams.num.standby.replicas"),
            task_offset_interval_ms: config.i32("group.streams.task.offset.interval.ms"),
            acceptable_recovery_lag: config.i64("group.streams.acceptable.recovery.lag"),
            rack_aware_tags: config.list("group.streams.rack.aware.assignment.tags"),
            max_size: size(config, "group.streams.max.size"),
        },
        share: ShareGroupConfig {
            session_timeout_ms: config.i32("group.share.session.timeout.ms"),
            heartbeat_interval_ms: config.i32("group.share.heartbeat.interval.ms"),
            assignment_interval_ms: config.i32("group.share.assignment.interval.ms"),
            initialize_retry_interval_ms: config.i32("group.share.initialize.retry.interval.ms"),
            max_size: size(config, "group.share.max.size"),
        },
    }
}

/// Returns the effective settings for a group with these overrides. The broker's bounds may have become narrower since
/// the overrides were set; the bounds take precedence.
pub(super) fn group_managed_config(broker: &EffectiveConfig, own: &BTreeMap<&str, &str>) -> ManagedConfig {
    let bounded = Bounded {
        broker,
        own,
        group: broker.group(own.iter().map(|(key, value)| (*key, *value))),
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

struct Bounded<'a> {
    broker: &'a EffectiveConfig,
    own: &'a BTreeMap<&'a str, &'a str>,
    group: GroupSettings<'a>,
}

impl Bounded<'_> {
    fn at_most(&self, key: &str, most: &str) -> i32 {
        if self.own.contains_key(key) {
            self.group.i32(key).min(self.broker.i32(most))
        } else {
            self.group.i32(key)
        }
    }

    fn between(&self, key: &str, least: &str, most: &str) -> i32 {
        if self.own.contains_key(key) {
            (self.group.i32(key).max(self.broker.i32(least))).min(self.broker.i32(most))
        } else {
            self.group.i32(key)
        }
    }

    fn consumer(&self, broker: ConsumerGroupConfig) -> ConsumerGroupConfig {
        ConsumerGroupConfig {
            session_timeout_ms: self.between(
                "consumer.session.timeout.ms",
                "group.consumer.min.session.timeout.ms",
                "group.consumer.max.session.timeout.ms",
            ),
            heartbeat_interval_ms: self.between(
                "consumer.heartbeat.interval.ms",
                "group.consumer.min.heartbeat.interval.ms",
                "group.consumer.max.heartbeat.interval.ms",
            ),
            assignment_interval_ms: self.between(
                "consumer.assignment.interval.ms",
                "group.consumer.min.assignment.interval.ms",
                "group.consumer.max.assignment.interval.ms",
            ),
            ..broker
        }
    }

    fn streams(&self, broker: StreamsGroupConfig) -> StreamsGroupConfig {
        StreamsGroupConfig {
            session_timeout_ms: self.between(
                "streams.session.timeout.ms",
                "group.streams.min.session.timeout.ms",
                "group.streams.max.session.timeout.ms",
            ),
            heartbeat_interval_ms: self.between(
                "streams.heartbeat.interval.ms",
                "group.streams.min.heartbeat.interval.ms",
                "group.streams.max.heartbeat.interval.ms",
            ),
            assignment_interval_ms: self.between(
                "streams.assignment.interval.ms",
                "group.streams.min.assignment.interval.ms",
                "group.streams.max.assignment.interval.ms",
            ),
            initial_rebalance_delay_ms: self.group.i32("streams.initial.rebalance.delay.ms"),
            num_standby_replicas: self.at_most(
                "streams.num.standby.replicas",
                "group.streams.max.standby.replicas",
            ),
            task_offset_interval_ms: (self.group.i32("streams.task.offset.interval.ms"))
                .max(self.broker.i32("group.streams.min.task.offset.interval.ms")),
            acceptable_recovery_lag: self.group.i64("streams.acceptable.recovery.lag"),
            rack_aware_tags: self.group.list("streams.rack.aware.assignment.tags"),
            ..broker
        }
    }

    fn share(&self, broker: ShareGroupConfig) -> ShareGroupConfig {
        ShareGroupConfig {
            session_timeout_ms: self.between(
                "share.session.timeout.ms",
                "group.share.min.session.timeout.ms",
                "group.share.max.session.timeout.ms",
            ),
            heartbeat_interval_ms: self.between(
                "share.heartbeat.interval.ms",
                "group.share.min.heartbeat.interval.ms",
                "group.share.max.heartbeat.interval.ms",
            ),
            assignment_interval_ms: self.between(
                "share.assignment.interval.ms",
                "group.share.min.assignment.interval.ms",
                "group.share.max.assignment.interval.ms",
            ),
            ..broker
        }
    }
}

fn size(config: &impl Settings, key: &str) -> usize {
    usize::try_from(config.i32(key)).unwrap_or(0)
}

/// Returns the compression codec with this id in the batch attributes.
fn codec(number: i32) -> Codec {
    i16::try_from(number)
        .ok()
        .and_then(|number| Codec::from_attributes(number).ok())
        .unwrap_or(Codec::None)
}
