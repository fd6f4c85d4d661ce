//! Expiration of committed offsets, and of groups that have none left.
//!
//! An offset expires when it has been unused for the retention time. Offsets of subscribed topics,
//! and offsets that an open transaction may change, never expire.
//!
//! The *modern* groups with committed offsets are consumer groups (KIP-848) and streams groups
//! (KIP-1071). A *simple* group is a classic group that has only committed offsets and never had
//! members.

use std::collections::BTreeSet;

use super::splittable;
use super::store::{Committed, NO_EXPIRE_TIMESTAMP, tombstone};
use crate::classic::{ClassicGroup, State};
use crate::machine::{Now, Outcome, Token};
use crate::modern_group::{GroupType, ModernGroup};
use crate::records::{GroupKey, Record};
use crate::shard::GroupShard;

impl GroupShard {
    /// Writes the tombstones of all expired offsets and groups. Share groups have no offsets.
    pub(crate) fn expire_offsets(&self, token: Token, now: Now) -> Outcome<Self> {
        let mut records = Vec::new();

        for group in self.groups.values() {
            self.expire_classic_group(group, now, &mut records);
        }
        for group in self.consumer.groups.values() {
            let subscribed = group.names_subscribed_by(group.members());
            self.expire_modern_group(group, &subscribed, now, &mut records);
        }
        for group in self.streams.groups.values() {
            self.expire_modern_group(group, &group.subscribed_names(), now, &mut records);
        }

        splittable(records, token)
    }

    /// Expires the offsets of a classic group, and the group itself if it is empty and has no
    /// offsets left.
    fn expire_classic_group(&self, group: &ClassicGroup, now: Now, records: &mut Vec<Record>) {
        let all_expired = self.expire_group_offsets(&group.id, records, |topic, committed| {
            if group.is_subscribed_to(topic) {
                return false;
            }
            let start_ms = classic_retention_start_ms(group, committed);
            start_ms.is_some_and(|start_ms| self.is_expired(committed, start_ms, now))
        });

        if all_expired && group.is_in(State::Empty) {
            let key = GroupKey {
                group: group.id.to_string(),
            };
            records.push(Record::GroupMetadata(key, None));
        }
    }

    /// Expires the offsets of a consumer or streams group, and the group itself if it is empty and
    /// has no offsets left.
    fn expire_modern_group<T: GroupType>(
        &self,
        group: &ModernGroup<T>,
        subscribed: &BTreeSet<&str>,
        now: Now,
        records: &mut Vec<Record>,
    ) {
        let all_expired = self.expire_group_offsets(&group.id, records, |topic, committed| {
            // The retention time starts with the last commit or when the last member left,
            // whichever is later. Otherwise, a group that commits rarely could lose its offsets
            // during a short restart.
            let start_ms = committed.commit_timestamp_ms.max(group.empty_since_ms);
            !subscribed.contains(topic) && self.is_expired(committed, start_ms, now)
        });

        if all_expired && group.is_empty() {
            records.extend(group.tombstones(None));
        }
    }

    /// Adds the tombstones of a group's expired offsets to `records`. Returns whether no offsets
    /// are left, including those of open transactions.
    ///
    /// `has_expired` receives the topic name and the offset, and applies the rule of the group
    /// type.
    fn expire_group_offsets(
        &self,
        group: &str,
        records: &mut Vec<Record>,
        has_expired: impl Fn(&str, &Committed) -> bool,
    ) -> bool {
        let has_open_transactions = self.offsets.has_open_transactions(group);
        let Some(topics) = self.offsets.of_group(group) else {
            return !has_open_transactions;
        };

        let mut all_expired = true;
        for (topic, partitions) in topics {
            for (partition, committed) in partitions {
                if has_expired(topic, committed)
                    && !self.offsets.is_unstable(group, topic, *partition)
                {
                    records.push(tombstone(group, topic, *partition));
                } else {
                    all_expired = false;
                }
            }
        }

        all_expired && !has_open_transactions
    }

    /// Returns whether an unused offset has expired. An expiration time in the commit takes
    /// precedence over the retention time.
    fn is_expired(&self, committed: &Committed, retention_start_ms: i64, now: Now) -> bool {
        match committed.expire_timestamp_ms {
            NO_EXPIRE_TIMESTAMP => {
                let unused_ms = now.wall_ms.saturating_sub(retention_start_ms);
                unused_ms >= self.config.offsets_retention_ms
            }
            expire_timestamp_ms => now.wall_ms >= expire_timestamp_ms,
        }
    }
}

/// Returns the time since which an offset is unused, or `None` while the group may still use it.
fn classic_retention_start_ms(group: &ClassicGroup, committed: &Committed) -> Option<i64> {
    // A simple group has no members, so only its commits show that it is still in use.
    let is_simple_group = group.protocol_type.is_none();
    if is_simple_group {
        return Some(committed.commit_timestamp_ms);
    }

    match group.state() {
        // An empty group can still receive commits, from an administrator or from a consumer that
        // assigns its partitions itself. The retention time therefore starts with the last commit
        // if it is newer than the state change.
        State::Empty => match group.state_since_ms() {
            Some(empty_since_ms) => Some(empty_since_ms.max(committed.commit_timestamp_ms)),
            None => Some(committed.commit_timestamp_ms),
        },

        // The members' subscriptions are known, and the caller keeps the offsets of subscribed
        // topics. This topic is therefore unused.
        State::Stable if group.uses_consumer_protocol() && group.subscribed_topics.is_some() => {
            Some(committed.commit_timestamp_ms)
        }

        // The group is rebalancing or its subscriptions are unknown, so any offset may be in use.
        _ => None,
    }
}
