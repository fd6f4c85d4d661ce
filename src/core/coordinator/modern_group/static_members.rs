//! Static members of consumer and streams groups (`group.instance.id`).
//!
//! A static member can leave temporarily and keeps its assignment until its session expires. The
//! next member that joins with the same instance id replaces it without a rebalance.

use std::sync::Arc;

use ottla_base::ErrorCode;

use super::{GroupType, JOIN_EPOCH, Member, ModernGroup};
use crate::records::Record;

/// Epoch that a static member sends to leave the group temporarily.
pub const LEAVE_STATIC_EPOCH: i32 = -2;

impl<T: GroupType> Member<T> {
    /// Returns the member that replaces this static member. It inherits the properties and the
    /// assignment, but starts with the epoch of a joining member.
    pub fn successor(&self, id: Arc<str>) -> Self {
        Self {
            id,
            epoch: JOIN_EPOCH,
            previous_epoch: JOIN_EPOCH,
            ..self.clone()
        }
    }
}

impl<T: GroupType> ModernGroup<T> {
    /// Returns the member that sent a request other than a join. The sender is fenced if its
    /// instance id now belongs to another member id.
    pub fn sender(
        &self,
        member_id: &str,
        instance_id: Option<&str>,
    ) -> Result<&Member<T>, ErrorCode> {
        let member = match instance_id {
            Some(instance_id) => self.static_member(instance_id),
            None => self.member(member_id),
        };

        match member {
            Some(member) if *member.id == *member_id => Ok(member),
            Some(_) => Err(ErrorCode::FencedInstanceId),
            None => Err(ErrorCode::UnknownMemberId),
        }
    }

    /// Returns whether `member_id` belongs to a member other than `old`. A new instance of the
    /// static member `old` must not join with such an id, because its records would overwrite that
    /// member.
    pub fn is_id_of_other_member(&self, member_id: &str, old: &Member<T>) -> bool {
        *old.id != *member_id && self.member(member_id).is_some()
    }

    /// Returns whether a join would exceed `max_size`. A known member id or instance id does not
    /// add a member.
    pub fn is_full_for(&self, member_id: &str, instance_id: Option<&str>, max_size: usize) -> bool {
        self.members().len() >= max_size
            && self.member(member_id).is_none()
            && instance_id.and_then(|id| self.static_member(id)).is_none()
    }

    /// Returns the members other than `updated`, a member whose changes are not committed yet.
    ///
    /// The group may still contain its old version, either under the same member id or, for a
    /// static member that is being replaced, under the same instance id. Both are omitted.
    pub fn other_members<'a>(
        &'a self,
        updated: &'a Member<T>,
    ) -> impl Iterator<Item = &'a Member<T>> {
        self.members().filter(|member| {
            let is_same_instance =
                member.instance_id.is_some() && member.instance_id == updated.instance_id;
            member.id != updated.id && !is_same_instance
        })
    }

    /// Returns the member's part of the group's target assignment. Targets are stored by member id,
    /// so until a replacement is committed, the target is found under the id of the previous
    /// instance.
    pub fn inherited_target(&self, member: &Member<T>) -> T::Target {
        let instance_id = member.instance_id.as_deref();
        let replaced = instance_id.and_then(|id| self.static_member(id));
        let owner = replaced.unwrap_or(member);
        self.target_assignment(&owner.id)
    }

    /// Returns the records that replace the static member `old` by `new`, given the metadata record
    /// and the current assignment record of `new`.
    pub fn replacement_records(
        &self,
        old: &str,
        new: &str,
        metadata: Record,
        current: Record,
    ) -> Vec<Record> {
        let target = self.target_record(new, &self.target_assignment(old));

        let mut records = self.member_tombstones(old).to_vec();
        records.extend([metadata, target, current]);
        records
    }
}
