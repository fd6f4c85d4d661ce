//! Groups of one type, and the replay of the records that all types have, both while running and
//! when a partition is loaded. The state of a group is derived only from records. A tombstone never
//! creates a group or a member.

use std::collections::HashMap;
use std::sync::Arc;

use ottla_base::ErrorCode;

use super::{GroupType, Member, ModernGroup};
use crate::records::{GroupKey, MemberKey, Record, TargetAssignmentMetadataValue};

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

    /// Returns the records that delete a group, or `None` if it does not exist. Groups with members
    /// cannot be deleted.
    pub fn deletion_records(&self, group: &str) -> Option<Result<Vec<Record>, ErrorCode>> {
        let group = self.groups.get(group)?;
        let records = group.is_empty().then(|| group.tombstones(None));
        Some(records.ok_or(ErrorCode::NonEmptyGroup))
    }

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

    /// Replays the group epoch and the metadata hash.
    pub fn replay_epoch(&mut self, key: &GroupKey, value: Option<(i32, i64)>) {
        match value {
            Some(value) => self.change(&key.group, true, |group| {
                (group.epoch, group.metadata_hash) = value;
            }),
            None => {
                self.groups.remove(key.group.as_str());
            }
        }
    }

    /// Replays the metadata of a member.
    pub fn replay_member(&mut self, key: &MemberKey, update: Option<impl FnOnce(&mut Member<T>)>) {
        self.change(&key.group, update.is_some(), |group| match update {
            Some(update) => group.update(&key.member, update),
            None => {
                group.remove(&key.member);
            }
        });
    }

    pub fn replay_current_assignment(
        &mut self,
        key: &MemberKey,
        update: Option<impl FnOnce(&mut Member<T>)>,
    ) {
        self.change(&key.group, update.is_some(), |group| match update {
            Some(update) => group.update(&key.member, update),
            None if group.member(&key.member).is_some() => {
                group.update(&key.member, Member::clear_assignment);
            }
            None => {}
        });
    }

    pub fn replay_target(&mut self, key: &MemberKey, target: Option<T::Target>) {
        self.change(&key.group, target.is_some(), |group| {
            match target {
                Some(target) => group.targets.insert(key.member.as_str().into(), target),
                None => group.targets.remove(key.member.as_str()),
            };
        });
    }

    pub fn replay_target_metadata(
        &mut self,
        key: &GroupKey,
        value: Option<TargetAssignmentMetadataValue>,
    ) {
        self.change(&key.group, value.is_some(), |group| {
            let (epoch, at_ms) =
                value.map_or((-1, 0), |v| (v.assignment_epoch, v.assignment_timestamp));
            group.assignment_epoch = epoch;
            group.assigned_at_ms = at_ms;
        });
    }
}
