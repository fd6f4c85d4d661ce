//! Member of a consumer, share or streams group: its properties, and its progress towards its
//! target assignment.
//!
//! The *target assignment* is the assignor's result for the group. A member approaches it over
//! several heartbeats: it first revokes what it loses, and then receives what other members have
//! released. Its *epoch* is that of the target assignment that it has advanced to.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::GroupType;
use crate::records::MemberKey;

/// Epoch that a member sends to join the group, or to rejoin it after it was fenced.
pub const JOIN_EPOCH: i32 = 0;

/// Epoch that a member sends to leave the group.
pub const LEAVE_EPOCH: i32 = -1;

/// Code of [`MemberState::Unknown`] in records.
const UNKNOWN_STATE_CODE: i8 = 127;

/// Progress of a member towards its target assignment. Members of share groups are always stable,
/// because they take and release partitions immediately.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberState {
    /// The member has reached the target assignment of its member epoch. A newer target may already
    /// exist.
    Stable,
    /// The member must revoke partitions or tasks and has not confirmed it yet.
    UnrevokedPartitions,
    /// The member waits for partitions or tasks that other members have not released yet.
    UnreleasedPartitions,
    /// The state was written by a newer release.
    Unknown,
}

impl MemberState {
    /// Parses the state in a record. The known states have consecutive codes that start at
    /// `stable`, which is 0 for consumer and share groups and 1 for streams groups.
    pub fn from_code(code: i8, stable: i8) -> Self {
        match code.wrapping_sub(stable) {
            0 => Self::Stable,
            1 => Self::UnrevokedPartitions,
            2 => Self::UnreleasedPartitions,
            _ => Self::Unknown,
        }
    }

    /// Returns the code for a record; the inverse of [`MemberState::from_code`].
    pub fn code(self, stable: i8) -> i8 {
        match self {
            Self::Stable => stable,
            Self::UnrevokedPartitions => stable + 1,
            Self::UnreleasedPartitions => stable + 2,
            Self::Unknown => UNKNOWN_STATE_CODE,
        }
    }
}

/// A member of a group of type `T`. Its properties and its current assignment are stored in
/// separate records.
#[derive(Clone, Debug, PartialEq)]
pub struct Member<T: GroupType> {
    pub id: Arc<str>,
    pub instance_id: Option<String>,
    pub rack_id: Option<String>,
    pub client_id: String,
    pub client_host: String,
    /// Subscribed topics. Empty in streams groups, where the topology of the group determines the
    /// topics.
    pub topics: BTreeSet<String>,
    /// Time that the member may take for a revocation; -1 until it has sent one. Unused in share
    /// groups.
    pub rebalance_timeout_ms: i32,

    pub epoch: i32,
    /// The epoch before the last change of the assignment, which the member still sends if it
    /// missed the response. -1 for a new member.
    pub previous_epoch: i32,
    pub state: MemberState,
    /// Partitions or tasks that the member may use.
    pub assigned: T::Owned,
    /// Partitions or tasks that the member must release. It owns them until it confirms that.
    pub pending_revocation: T::Owned,

    pub details: T::MemberDetails,
}

impl<T: GroupType> Member<T> {
    /// Creates a member that has not joined yet and owns nothing.
    pub fn new(id: Arc<str>) -> Self {
        Self {
            id,
            instance_id: None,
            rack_id: None,
            client_id: String::new(),
            client_host: String::new(),
            topics: BTreeSet::new(),
            rebalance_timeout_ms: -1,
            epoch: JOIN_EPOCH,
            previous_epoch: -1,
            state: MemberState::Stable,
            assigned: T::Owned::default(),
            pending_revocation: T::Owned::default(),
            details: T::MemberDetails::default(),
        }
    }

    /// Returns whether the member has reached the target assignment of this epoch.
    pub fn is_reconciled_to(&self, assignment_epoch: i32) -> bool {
        self.state == MemberState::Stable && self.epoch == assignment_epoch
    }

    /// Returns whether a heartbeat with this epoch is valid; otherwise, the member is fenced.
    ///
    /// If the response that advanced the epoch was lost, the member sends its previous epoch again.
    /// This is harmless as long as the member uses nothing that may have moved to another member.
    /// `owns_only_assigned` checks that: all partitions or tasks in the request must still be
    /// assigned to the member.
    pub fn accepts_epoch(&self, received: i32, owns_only_assigned: impl FnOnce() -> bool) -> bool {
        // A member may always rejoin, which is how it recovers from being fenced.
        if received == JOIN_EPOCH || received == self.epoch {
            return true;
        }

        let missed_response = received < self.epoch && received == self.previous_epoch;
        missed_response && owns_only_assigned()
    }

    /// Sets the epoch, and remembers the current one as the previous epoch.
    pub fn advance_to(&mut self, epoch: i32) {
        self.previous_epoch = self.epoch;
        self.epoch = epoch;
    }

    /// The member keeps part of its assignment, and must revoke the rest before it receives
    /// anything new.
    pub fn start_revocation(&mut self, epoch: i32, retained: T::Owned, revoked: T::Owned) {
        debug_assert!(
            revoked != T::Owned::default(),
            "a member must not wait for the revocation of nothing"
        );

        self.advance_to(epoch);
        self.state = MemberState::UnrevokedPartitions;
        self.assigned = retained;
        self.pending_revocation = revoked;
    }

    /// The member advances to the epoch of its target assignment. The assignment is incomplete
    /// while other members own parts of the target.
    pub fn assign(&mut self, target_epoch: i32, assigned: T::Owned, is_complete: bool) {
        self.advance_to(target_epoch);
        self.state = if is_complete {
            MemberState::Stable
        } else {
            MemberState::UnreleasedPartitions
        };
        self.assigned = assigned;
        self.pending_revocation = T::Owned::default();
    }

    /// Applies the tombstone of the current assignment: the member is about to be removed and owns
    /// nothing.
    pub fn clear_assignment(&mut self) {
        self.epoch = LEAVE_EPOCH;
        self.previous_epoch = LEAVE_EPOCH;
        self.assigned = T::Owned::default();
        self.pending_revocation = T::Owned::default();
    }
}

pub fn member_key(group: &str, member: &str) -> MemberKey {
    MemberKey {
        group: group.to_owned(),
        member: member.to_owned(),
    }
}
