//! State of a *modern* group, that is, a consumer, share or streams group: members, epochs and
//! target assignment. The state is derived from records.
//!
//! The *target assignment* is the assignor's result, towards which the members move with their
//! heartbeats. There are three epochs:
//!
//! - The *group epoch* is incremented when the group needs a new target assignment, for example
//!   because its members, their subscriptions or the subscribed topics change.
//! - The *assignment epoch* is the group epoch for which the target assignment was computed.
//! - A *member epoch* is the assignment epoch that the member has reached.

use std::collections::{BTreeMap, HashMap};
use std::fmt::Debug;
use std::sync::Arc;

use ottla_activity::Departure;

use super::member::{Member, member_key};
use crate::command::ListedGroup;
use crate::records::{GroupKey, MemberKey, Record, TargetAssignmentMetadataValue};

/// What distinguishes consumer, share and streams groups.
pub trait GroupType: Clone + Debug + PartialEq {
    /// Name of the group type and of its protocol type.
    const NAME: &'static str;
    /// Assignment epoch of a new group. The default equals the initial group epoch, so no
    /// assignment is computed until that epoch is incremented.
    const FIRST_ASSIGNMENT_EPOCH: i32 = 1;

    /// Group state that only this type has.
    type GroupDetails: Debug + Default;
    /// Member properties that only this type has.
    type MemberDetails: Clone + Debug + Default + PartialEq;
    /// Partitions or tasks that a member owns.
    type Owned: Clone + Debug + Default + PartialEq;
    /// Target assignment of a member.
    type Target: Clone + Debug + Default + PartialEq;

    /// Returns the record of a member's target assignment.
    fn target_record(key: MemberKey, target: &Self::Target) -> Record;

    /// Returns the record of the assignment epoch, or its tombstone.
    fn target_metadata_record(
        key: GroupKey,
        value: Option<TargetAssignmentMetadataValue>,
    ) -> Record;

    /// Returns the tombstones of the current assignment, the target assignment and the metadata of
    /// a member.
    fn member_tombstones(key: MemberKey) -> [Record; 3];

    /// Returns the tombstones of the records that belong to no member and not to the target
    /// assignment.
    fn group_tombstones(group: &ModernGroup<Self>) -> Vec<Record>;

    /// Returns the state that is reported to administrators.
    fn state(group: &ModernGroup<Self>) -> GroupState {
        group.assignment_state()
    }

    /// Updates the state that is derived from members, after a member was added.
    fn member_added(_: &mut Self::GroupDetails, _: &Member<Self>) {}

    /// Updates the state that is derived from members, after a member was removed.
    fn member_removed(_: &mut Self::GroupDetails, _: &Member<Self>) {}

    /// Called before a record of the group is applied.
    fn before_replay(_: &mut Self::GroupDetails) {}
}

/// State of a group for administrators. It is derived from the epochs and not stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GroupState {
    Empty,
    /// The existing topics do not allow any tasks yet. Only streams groups have this state.
    NotReady,
    /// The target assignment is older than the group epoch.
    Assigning,
    /// Some members have not reached their target assignment.
    Reconciling,
    Stable,
}

impl GroupState {
    pub fn name(self) -> &'static str {
        match self {
            Self::Empty => "Empty",
            Self::NotReady => "NotReady",
            Self::Assigning => "Assigning",
            Self::Reconciling => "Reconciling",
            Self::Stable => "Stable",
        }
    }
}

/// A consumer, share or streams group.
#[derive(Debug)]
pub struct ModernGroup<T: GroupType> {
    pub id: Arc<str>,

    pub epoch: i32,
    /// Hash of the subscribed topics in this group epoch.
    pub metadata_hash: i64,
    pub assignment_epoch: i32,
    /// Time of the last target assignment; 0 if there was none, or if it was computed by a release
    /// that did not persist the time.
    pub assigned_at_ms: i64,

    /// Target assignment by member id.
    pub targets: HashMap<Arc<str>, T::Target>,

    /// Time when the last member left, from which the retention of offsets counts. Kept in memory
    /// only, so it is 0 if this happened on another coordinator.
    pub empty_since_ms: i64,
    /// The latest removal of the last member. Kept in memory only.
    pub departure: Option<Departure>,
    pub details: T::GroupDetails,

    /// Private, because `static_members` and parts of `details` are derived from the members.
    members: BTreeMap<Arc<str>, Member<T>>,
    /// Member ids by instance id.
    static_members: HashMap<String, Arc<str>>,
}

impl<T: GroupType> ModernGroup<T> {
    /// Creates a group with Kafka's initial epochs, which are not recorded in the log. Epoch 0
    /// denotes members that have not joined.
    pub fn new(id: Arc<str>) -> Self {
        Self {
            id,
            epoch: 1,
            metadata_hash: 0,
            assignment_epoch: T::FIRST_ASSIGNMENT_EPOCH,
            assigned_at_ms: 0,
            empty_since_ms: 0,
            departure: None,
            targets: HashMap::new(),
            details: T::GroupDetails::default(),
            members: BTreeMap::new(),
            static_members: HashMap::new(),
        }
    }

    pub fn members(&self) -> impl ExactSizeIterator<Item = &Member<T>> {
        self.members.values()
    }

    pub fn member(&self, id: &str) -> Option<&Member<T>> {
        self.members.get(id)
    }

    pub fn static_member(&self, instance_id: &str) -> Option<&Member<T>> {
        self.member(self.static_members.get(instance_id)?)
    }

    pub fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    pub fn state(&self) -> GroupState {
        T::state(self)
    }

    /// Returns how far the members have reached the target assignment.
    pub fn assignment_state(&self) -> GroupState {
        let is_reconciled = |member: &Member<T>| member.is_reconciled_to(self.assignment_epoch);

        if self.is_empty() {
            GroupState::Empty
        } else if self.epoch > self.assignment_epoch {
            GroupState::Assigning
        } else if self.members().all(is_reconciled) {
            GroupState::Stable
        } else {
            GroupState::Reconciling
        }
    }

    /// Returns the group's entry in a ListGroups response.
    pub fn listed(&self) -> ListedGroup {
        ListedGroup {
            group_id: self.id.to_string(),
            protocol_type: T::NAME.to_owned(),
            state: self.state().name(),
            group_type: T::NAME,
        }
    }

    /// Returns a copy of the member's target assignment; empty if it has none yet.
    pub fn target_assignment(&self, member: &str) -> T::Target {
        self.targets.get(member).cloned().unwrap_or_default()
    }

    /// Returns whether the next target assignment must wait for the assignment interval, the
    /// minimum time between two runs of the assignor. A group without a known assignment time never
    /// waits.
    pub fn is_assignment_recent(&self, now_ms: i64, interval_ms: i32) -> bool {
        if self.assigned_at_ms == 0 {
            return false;
        }

        // A timestamp in the future comes from an incorrect clock and is ignored.
        let interval_end_ms = self.assigned_at_ms.saturating_add(interval_ms.into());
        (self.assigned_at_ms..interval_end_ms).contains(&now_ms)
    }

    /// Updates or adds a member. It is removed and inserted again, which updates the derived state.
    pub fn update(&mut self, id: &str, change: impl FnOnce(&mut Member<T>)) {
        let mut member = self.remove(id).unwrap_or_else(|| Member::new(id.into()));
        change(&mut member);
        self.insert(member);
    }

    /// Adds a new member.
    pub fn insert(&mut self, member: Member<T>) {
        if let Some(instance_id) = &member.instance_id {
            self.static_members
                .insert(instance_id.clone(), member.id.clone());
        }

        T::member_added(&mut self.details, &member);
        self.members.insert(member.id.clone(), member);
    }

    /// Removes a member. Its target assignment has a separate tombstone and stays until then.
    pub fn remove(&mut self, id: &str) -> Option<Member<T>> {
        let member = self.members.remove(id)?;

        // The instance id may already belong to another member.
        if let Some(instance_id) = &member.instance_id
            && self.static_members.get(instance_id) == Some(&member.id)
        {
            self.static_members.remove(instance_id);
        }

        T::member_removed(&mut self.details, &member);
        Some(member)
    }

    pub fn key(&self) -> GroupKey {
        GroupKey {
            group: self.id.to_string(),
        }
    }

    pub fn target_record(&self, member: &str, target: &T::Target) -> Record {
        T::target_record(member_key(&self.id, member), target)
    }

    pub fn target_metadata_record(
        &self,
        assignment_epoch: i32,
        assignment_timestamp: i64,
    ) -> Record {
        let value = TargetAssignmentMetadataValue {
            assignment_epoch,
            assignment_timestamp,
        };
        T::target_metadata_record(self.key(), Some(value))
    }

    /// Returns the record that advances the assignment epoch to `epoch` if all members leave, and
    /// `None` otherwise. An empty group receives no heartbeat that would compute a target
    /// assignment.
    ///
    /// The timestamp is 0, which stands for "never assigned". The assignment interval then does not
    /// delay the assignment of the next member that joins.
    pub fn empty_assignment_record(&self, leaving_count: usize, epoch: i32) -> Option<Record> {
        (self.members.len() == leaving_count).then(|| self.target_metadata_record(epoch, 0))
    }

    /// Returns the records of a new target assignment: the changed targets, followed by the
    /// assignment epoch.
    pub fn assignment_records<'a>(
        &'a self,
        assignment: &'a BTreeMap<Arc<str>, T::Target>,
        epoch: i32,
        now_ms: i64,
    ) -> impl Iterator<Item = Record> + 'a {
        assignment
            .iter()
            .filter(|&(id, target)| self.targets.get(id) != Some(target))
            .map(|(id, target)| self.target_record(id, target))
            .chain([self.target_metadata_record(epoch, now_ms)])
    }

    /// Returns the tombstones of a member. Its assignments must be deleted before the member.
    pub fn member_tombstones(&self, member: &str) -> [Record; 3] {
        T::member_tombstones(member_key(&self.id, member))
    }

    /// Returns the tombstones of the group. Members and target assignment must be deleted before
    /// the group.
    ///
    /// If earlier records of the same batch replace a static member, `replaced` contains its old
    /// and its new id. The group still has the old id, but the tombstones must delete the new id.
    pub fn tombstones(&self, replaced: Option<(&str, &str)>) -> Vec<Record> {
        let mut current_tombstones = Vec::new();
        let mut target_tombstones = Vec::new();
        let mut metadata_tombstones = Vec::new();
        for id in self.members.keys() {
            let id: &str = match replaced {
                Some((old_id, new_id)) if old_id == id.as_ref() => new_id,
                _ => id,
            };

            let [current, target, metadata] = self.member_tombstones(id);
            current_tombstones.push(current);
            target_tombstones.push(target);
            metadata_tombstones.push(metadata);
        }

        let mut records = current_tombstones;
        records.extend(target_tombstones);
        records.push(T::target_metadata_record(self.key(), None));
        records.extend(metadata_tombstones);
        records.extend(T::group_tombstones(self));
        records
    }
}
