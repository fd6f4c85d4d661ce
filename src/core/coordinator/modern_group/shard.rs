//! Settings, topic metadata and records of the modern groups of a `__consumer_offsets` partition.
//!
//! The *modern* groups are the consumer, share and streams groups. `GroupShard` is the coordinator
//! of one partition. It receives settings and topic metadata as commands, so it has no topics at
//! first.

use std::sync::Arc;

use super::topics::Topics;
use crate::config::ManagedConfig;
use crate::machine::Now;
use crate::records::Record;
use crate::shard::GroupShard;
use crate::streams;

/// Version of the topic metadata before the first update.
const NO_TOPICS_VERSION: i64 = 0;

impl GroupShard {
    /// Returns the group's own settings, or the broker's.
    pub(crate) fn managed_config(&self, id: &str) -> Arc<ManagedConfig> {
        let group_config = self.group_configs.get(id);
        group_config.unwrap_or(&self.config.managed).clone()
    }

    /// Sets the configuration of a group; `None` restores the broker's settings.
    pub(crate) fn set_group_config(&mut self, group: String, config: Option<ManagedConfig>) {
        match config {
            Some(config) => self.group_configs.insert(group, Arc::new(config)),
            None => self.group_configs.remove(&group),
        };
    }

    /// Returns whether the shard still waits for its first topic metadata.
    pub(super) fn has_no_topics(&self) -> bool {
        self.topics.version() == NO_TOPICS_VERSION
    }

    /// Updates the topic metadata. Members can only be served after the first update, so their
    /// sessions start then.
    pub(crate) fn set_topics(&mut self, topics: Arc<Topics>, now: Now) {
        let is_first = self.has_no_topics();
        self.topics = topics;

        if is_first {
            self.restart_member_timers(now);
        }
    }

    /// Applies a committed record of a group of any type.
    pub(super) fn replay_group_record(&mut self, record: Record, now: Now) {
        match record {
            Record::GroupMetadata(key, value) => self.replay_group(key, value, now),
            other => self.replay_modern(other, now),
        }
    }

    /// Applies a committed record of a modern group.
    ///
    /// Offsets that are committed without a group create an empty classic group with that id. The
    /// first record of a consumer or streams group with the same id replaces the classic group.
    pub(crate) fn replay_modern(&mut self, record: Record, now: Now) {
        if let Some(id) = group_created_by(&record) {
            self.remove_classic(id);
        }

        // The record is offered to each group type in turn. A type applies its own records, and
        // hands any other record back as `Err`.
        if let Err(not_consumer) = self.consumer.replay(record)
            && let Err(not_streams) = self.streams.replay(*not_consumer)
        {
            self.share.replay(*not_streams, now.wall_ms);
        }
    }
}

/// Returns the group id if the record can be the first one of a consumer or streams group.
fn group_created_by(record: &Record) -> Option<&str> {
    match record {
        Record::ConsumerGroupMetadata(key, Some(_)) => Some(key.group.as_str()),
        // The record of a member may come first, because the group epoch is only written once a
        // member has a subscription.
        Record::ConsumerGroupMemberMetadata(key, Some(_)) => Some(key.group.as_str()),
        other => streams::group_of(other),
    }
}
