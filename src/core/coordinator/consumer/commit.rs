//! Checks of offset commits and fetches in consumer groups.
//!
//! In these groups (KIP-848), the generation field of a request carries the *member epoch*, which
//! advances as the member receives new assignments. The check keeps a former owner of a partition
//! from overwriting the offset of the current one. A group may also contain members of the classic
//! protocol, for which `details.classic` is set.

use std::cmp::Ordering;

use ottla_base::{ErrorCode, Uuid};

use super::group::ConsumerGroup;
use super::member::Member;
use crate::command::CommitOffsets;
use crate::modern_group::assignment;

/// Generation of a commit that does not come from a member.
const NO_GENERATION: i32 = -1;

/// Check that must still be made for each partition of a commit.
pub(crate) enum CommitCheck<'a> {
    /// The commit is valid for all partitions.
    Passed,
    /// The commit has an older member epoch. This happens when a heartbeat advances the epoch while
    /// the commit is in flight.
    ///
    /// The commit is valid for each partition that the member has owned without interruption since
    /// that epoch. A partition that was assigned later may have had another owner in between, whose
    /// offset the commit must not overwrite.
    OlderEpoch { member: &'a Member, epoch: i32 },
}

impl CommitCheck<'_> {
    /// Checks whether the offset of this partition may be committed.
    pub fn check(&self, topic: Uuid, partition: i32) -> Result<(), ErrorCode> {
        let Self::OlderEpoch { member, epoch } = self else {
            return Ok(());
        };

        // A member commits its final offsets while it revokes a partition, so those partitions
        // count too.
        let assigned_epoch = assignment::epoch_of(&member.assigned, topic, partition)
            .or_else(|| assignment::epoch_of(&member.pending_revocation, topic, partition));
        match assigned_epoch {
            Some(assigned_epoch) if *epoch >= assigned_epoch => Ok(()),
            _ => Err(stale_epoch_error(member)),
        }
    }
}

impl ConsumerGroup {
    /// Checks the member and the epoch of a commit. The caller applies the result to each
    /// partition.
    pub fn check_commit(&self, request: &CommitOffsets) -> Result<CommitCheck<'_>, ErrorCode> {
        let epoch = request.generation_id;

        // Administrators, and consumers that assign their partitions themselves, have no epoch.
        // They may only commit while the group has no members.
        if epoch < 0 && self.is_empty() {
            return Ok(CommitCheck::Passed);
        }
        // Old producers send no member with TxnOffsetCommit, so there is nothing to check.
        if request.is_transactional && has_no_member(request) {
            return Ok(CommitCheck::Passed);
        }

        let member = self
            .member(&request.member_id)
            .ok_or(ErrorCode::UnknownMemberId)?;

        // A member of the consumer protocol must use at least version 9 of OffsetCommit, because
        // older versions cannot report STALE_MEMBER_EPOCH.
        let is_too_old = !request.is_transactional && !request.supports_epoch_errors;
        if member.details.classic.is_none() && is_too_old {
            return Err(ErrorCode::UnsupportedVersion);
        }

        match epoch.cmp(&member.epoch) {
            Ordering::Equal => Ok(CommitCheck::Passed),
            Ordering::Less => Ok(CommitCheck::OlderEpoch { member, epoch }),
            Ordering::Greater => Err(stale_epoch_error(member)),
        }
    }

    /// Checks the member and the epoch of an OffsetFetch request. Clients that are not members send
    /// neither.
    pub fn check_fetch(&self, member_id: Option<&str>, epoch: i32) -> Result<(), ErrorCode> {
        if member_id.is_none() && epoch < 0 {
            return Ok(());
        }

        let member = self
            .member(member_id.unwrap_or_default())
            .ok_or(ErrorCode::UnknownMemberId)?;
        if epoch == member.epoch {
            Ok(())
        } else {
            Err(stale_epoch_error(member))
        }
    }
}

/// Returns the error for an outdated epoch, which depends on the member's protocol.
fn stale_epoch_error(member: &Member) -> ErrorCode {
    match member.details.classic {
        Some(_) => ErrorCode::IllegalGeneration,
        None => ErrorCode::StaleMemberEpoch,
    }
}

/// Returns whether the commit does not identify a member, as in TxnOffsetCommit requests of old
/// producers.
pub(crate) fn has_no_member(request: &CommitOffsets) -> bool {
    request.generation_id == NO_GENERATION
        && request.member_id.is_empty()
        && request.group_instance_id.is_none()
}
