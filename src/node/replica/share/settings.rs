//! Share group settings that the partition leaders need.

use ottla_config::{EffectiveConfig, Key, Settings, ShareOffsetReset, keys};
use ottla_metadata::Image;
use ottla_metadata::features::SHARE_VERSION;
use ottla_metadata::image::{ConfigKind, ConfigResource};

/// First level of `share.version` with dead-letter queues.
const DEAD_LETTER_QUEUES_FROM: i16 = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShareSettings {
    /// Maximum number of offsets between the first unfinished record and the last delivered one.
    pub record_locks_max: i64,
    /// Maximum number of deliveries. A record that is released after the last one is archived.
    pub delivery_count_max: i16,
    /// Duration of an acquisition lock.
    pub lock_duration_ms: i32,
    /// Whether members may renew their locks.
    pub may_renew: bool,
    /// Whether `share.isolation.level` is `read_committed`.
    pub reads_committed: bool,
    /// Where a group without a stored start offset begins.
    pub offset_reset: ShareOffsetReset,
    /// Whether rejected and undeliverable records go to a dead-letter queue before they are
    /// archived.
    pub has_dead_letter_queue: bool,
}

impl ShareSettings {
    /// Returns the settings of a group. Its own values are limited to the broker's bounds, which
    /// may have changed since the values were set.
    pub fn of(broker: &EffectiveConfig, image: &Image, group_id: &str) -> Self {
        let resource = ConfigResource::new(ConfigKind::Group, group_id);
        let overrides = image.configs.get(&resource);
        let group = broker.group(
            overrides
                .iter()
                .map(|(key, value)| (key.as_str(), value.as_str())),
        );

        // Only the group's own values are limited. Without one, the broker's default applies as it
        // is.
        let bounded = |key: Key<i32, keys::Group>, min: Key<i32>, max: Key<i32>| {
            if overrides.contains_key(key.name()) {
                group.get(key).max(broker.get(min)).min(broker.get(max))
            } else {
                group.get(key)
            }
        };
        let record_locks_max = bounded(
            keys::group::SHARE_PARTITION_MAX_RECORD_LOCKS,
            keys::GROUP_SHARE_MIN_PARTITION_MAX_RECORD_LOCKS,
            keys::GROUP_SHARE_MAX_PARTITION_MAX_RECORD_LOCKS,
        );
        let delivery_count_max = bounded(
            keys::group::SHARE_DELIVERY_COUNT_LIMIT,
            keys::GROUP_SHARE_MIN_DELIVERY_COUNT_LIMIT,
            keys::GROUP_SHARE_MAX_DELIVERY_COUNT_LIMIT,
        );
        let lock_duration_ms = bounded(
            keys::group::SHARE_RECORD_LOCK_DURATION_MS,
            keys::GROUP_SHARE_MIN_RECORD_LOCK_DURATION_MS,
            keys::GROUP_SHARE_MAX_RECORD_LOCK_DURATION_MS,
        );

        let offset_reset = group.get(keys::group::SHARE_AUTO_OFFSET_RESET);
        let queue = group.get(keys::group::ERRORS_DEADLETTERQUEUE_TOPIC_NAME);

        Self {
            record_locks_max: record_locks_max.into(),
            delivery_count_max: i16::try_from(delivery_count_max).unwrap_or(i16::MAX),
            lock_duration_ms,
            may_renew: group.get(keys::group::SHARE_RENEW_ACKNOWLEDGE_ENABLE),
            reads_committed: group.get(keys::group::SHARE_ISOLATION_LEVEL) == "read_committed",
            offset_reset: ShareOffsetReset::parse(&offset_reset)
                .unwrap_or(ShareOffsetReset::Latest),
            has_dead_letter_queue: !queue.is_empty()
                && image.features.level(SHARE_VERSION) >= DEAD_LETTER_QUEUES_FROM,
        }
    }
}
