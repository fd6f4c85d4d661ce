//! All consumer, all share or all streams groups of a `__consumer_offsets` partition, and the
//! replay of the records that these *modern* group types have in common.
//!
//! Records are replayed both after they are committed and when a partition is loaded. The state of
//! a group is derived only from records. A tombstone never creates a group or a member.
//!
//! A member has three records: its metadata, its *target assignment* (the assignor's result), and
//! its *current assignment* (what it owns so far).

use std::collections::HashMap;
use std::sync::Arc;

use ottla_activity::Departure;
use ottla_base::ErrorCode;

use super::{GroupType, Member, ModernGroup};
use crate::records::{GroupKey, MemberKey, Record, TargetAssignmentMetadataValue};

/// Assignment epoch of a group whose target assignment was deleted.
const NO_ASSIGNMENT_EPOCH: i32 = -1;

/// The groups of one type, by group id.
#[derive(Debug)]
pub struct ModernGroups<T: GroupType> {
    pub groups: HashMap<Arc<str>, ModernGroup<T>>,
}

impl<T: GroupType> Default for ModernGroups<T> {
    fn default() -> Self {
        Self {
            groups: HashMap::new(),
        }
    }
}

impl<T: GroupType> ModernGroups<T> {
    pub fn contains(&self, group: &str) -> bool {
        self.groups.contains_key(group)
    }

    /// Stores the departure of a removed member, if that has left the group empty.
    pub fn record_departure(&mut self, group: &str, departure: &Departure) {
        if let Some(group) = self.groups.get_mut(group)
            && group.is_empty()
        {
            group.departure = Some(departure.clone());
        }
    }

    /// Returns the records that delete a group, or `None` if it does not exist. Groups with members
    /// cannot be deleted.
    pub fn deletion_records(&self, group: &str) -> Option<Result<Vec<Record>, ErrorCode>> {
        let group = self.groups.get(group)?;
        if group.is_empty() {
            Some(Ok(group.tombstones(None)))
        } else {
            Some(Err(ErrorCode::NonEmptyGroup))
        }
    }

    /// Applies a record to a group. A missing group is created if `may_create` is set; otherwise,
    /// the record is ignored. Callers set `may_create` for every record that is not a tombstone,
    /// because after compaction any record of a group can be its first.
    pub fn change(
        &mut self,
        group: &str,
        may_create: bool,
        change: impl FnOnce(&mut ModernGroup<T>),
    ) {
        if may_create && !self.contains(group) {
            let id: Arc<str> = group.into();
            self.groups.insert(id.clone(), ModernGroup::new(id));
        }

        if let Some(group) = self.groups.get_mut(group) {
            T::before_replay(&mut group.details);
            change(group);
        }
    }

    /// Replays the group epoch and the hash of the subscribed topics. A tombstone removes the
    /// group.
    pub fn replay_epoch(&mut self, key: &GroupKey, value: Option<(i32, i64)>) {
        let Some((epoch, metadata_hash)) = value else {
            self.groups.remove(key.group.as_str());
            return;
        };

        let may_create = true;
        self.change(&key.group, may_create, |group| {
            group.epoch = epoch;
            group.metadata_hash = metadata_hash;
        });
    }

    /// Replays the metadata of a member. `apply_value` copies the record's value into the member.
    /// It is `None` for a tombstone, which removes the member.
    pub fn replay_member(
        &mut self,
        key: &MemberKey,
        apply_value: Option<impl FnOnce(&mut Member<T>)>,
    ) {
        let may_create = apply_value.is_some();
        self.change(&key.group, may_create, |group| match apply_value {
            Some(apply_value) => group.update(&key.member, apply_value),
            None => {
                group.remove(&key.member);
            }
        });
    }

    /// Replays the current assignment of a member. `apply_value` copies the record's value into the
    /// member. It is `None` for a tombstone, which clears the assignment but keeps the member.
    pub fn replay_current_assignment(
        &mut self,
        key: &MemberKey,
        apply_value: Option<impl FnOnce(&mut Member<T>)>,
    ) {
        let may_create = apply_value.is_some();
        self.change(&key.group, may_create, |group| match apply_value {
            Some(apply_value) => group.update(&key.member, apply_value),
            // `ModernGroup::update` creates a missing member, which a tombstone must not do.
            None if group.member(&key.member).is_none() => {}
            None => group.update(&key.member, Member::clear_assignment),
        });
    }

    /// Replays the target assignment of a member.
    pub fn replay_target(&mut self, key: &MemberKey, target: Option<T::Target>) {
        let may_create = target.is_some();
        self.change(&key.group, may_create, |group| {
            match target {
                Some(target) => group.targets.insert(key.member.as_str().into(), target),
                None => group.targets.remove(key.member.as_str()),
            };
        });
    }

    /// Replays the epoch and the time of the target assignment.
    pub fn replay_target_metadata(
        &mut self,
        key: &GroupKey,
        value: Option<TargetAssignmentMetadataValue>,
    ) {
        let may_create = value.is_some();
        self.change(&key.group, may_create, |group| match value {
            Some(value) => {
                group.assignment_epoch = value.assignment_epoch;
                group.assigned_at_ms = value.assignment_timestamp;
            }
            None => {
                group.assignment_epoch = NO_ASSIGNMENT_EPOCH;
                group.assigned_at_ms = 0;
            }
        });
    }
}
