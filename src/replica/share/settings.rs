//! Share group settings that the partition leaders need.

use ottla_config::{EffectiveConfig, Settings, ShareOffsetReset};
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
    pub reads_committed: bool,
    pub offset_reset: ShareOffsetReset,
    /// Whether rejected and undeliverable records go to a dead-letter queue before they are archived.
    pub has_dead_letter_queue: bool,
}

impl ShareSettings {
    /// Returns the settings of a group. Its own values are limited to the broker's bounds, which may have changed since
    /// the values were set.
    pub fn of(broker: &EffectiveConfig, image: &Image, group_id: &str) -> Self {
        let own = image
            .configs
            .get(&ConfigResource::new(ConfigKind::Group, group_id));
        let group = broker.group(own.iter().map(|(key, value)| (key.as_str(), value.as_str())));
        let bounded = |key: &str, least: &str, most: &str| {
            if own.contains_key(key) {
                group.i32(key).max(broker.i32(least)).min(broker.i32(most))
            } else {
                group.i32(key)
            }
        };
        let record_locks_max = bounded(
            "share.partition.max.record.locks",
            "group.share.min.partition.max.record.locks",
            "group.share.max.partition.max.record.locks",
        );
        let delivery_count_max = bounded(
            "share.delivery.count.limit",
            "group.share.min.delivery.count.limit",
            "group.share.max.delivery.count.limit",
        );
        let lock_duration_ms = bounded(
            "share.record.lock.duration.ms",
            "group.share.min.record.lock.duration.ms",
            "group.share.max.record.lock.duration.ms",
        );
        let offset_reset = group.string("share.auto.offset.reset");
        let queue = group.string("errors.deadletterqueue.topic.name");
        Self {
            record_locks_max: record_locks_max.into(),
            delivery_count_max: i16::try_from(delivery_count_max).unwrap_or(i16::MAX),
            lock_duration_ms,
            may_renew: group.bool("share.renew.acknowledge.enable"),
            reads_committed: group.string("share.isolation.level").as_deref() == Some("read_committed"),
            offset_reset: offset_reset
                .and_then(|text| ShareOffsetReset::parse(&text))
                .unwrap_or(ShareOffsetReset::Latest),
            has_dead_letter_queue: queue.is_some_and(|name| !name.is_empty())
                && image.features.level(SHARE_VERSION) >= DEAD_LETTER_QUEUES_FROM,
        }
    }
}
