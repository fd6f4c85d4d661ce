//! Checks of offset commits and fetches in consumer groups.

use ottla_base::{ErrorCode, Uuid};

use super::group::ConsumerGroup;
use super::member::Member;
use crate::command::CommitOffsets;
use crate::modern_group::assignment;

/// Check that must still be made for each partition of a commit.
pub(crate) enum CommitCheck<'a> {
    Passed,
    /// The commit has an older member epoch. It is valid for partitions that the member has owned
    /// since that epoch.
    Since(&'a Member, i32),
}

impl CommitCheck<'_> {
    pub fn check(&self, topic: Uuid, partition: i32) -> Result<(), ErrorCode> {
        let Self::Since(member, epoch) = self else {
            return Ok(());
        };
        let assigned_in = assignment::epoch_of(&member.assigned, topic, partition)
            .or_else(|| assignment::epoch_of(&member.pending_revocation, topic, partition));
        match assigned_in {
            Some(assigned_in) if *epoch >= assigned_in => Ok(()),
            _ => Err(stale(member)),
        }
    }
}

impl ConsumerGroup {
    pub fn check_commit(&self, request: &CommitOffsets) -> Result<CommitCheck<'_>, ErrorCode> {
        let epoch = request.generation_id;
        if epoch < 0 && self.is_empty() {
            return Ok(CommitCheck::Passed);
        }
        if request.is_transactional && has_no_member(request) {
            return Ok(CommitCheck::Passed);
        }
        let member = self
            .member(&request.member_id)
            .ok_or(ErrorCode::UnknownMemberId)?;
        // Member epochs require version 9 of OffsetCommit, which also introduced
        // GROUP_ID_NOT_FOUND.
        let is_too_old = !request.is_transactional && !request.supports_epoch_errors;
        if member.details.classic.is_none() && is_too_old {
            return Err(ErrorCode::UnsupportedVersion);
        }
        match epoch {
            _ if epoch == member.epoch => Ok(CommitCheck::Passed),
            _ if epoch > member.epoch => Err(stale(member)),
            _ => Ok(CommitCheck::Since(member, epoch)),
        }
    }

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
            Err(stale(member))
        }
    }
}

/// Returns the error for an outdated epoch, which depends on the member's protocol.
fn stale(member: &Member) -> ErrorCode {
    match member.details.classic {
        Some(_) => ErrorCode::IllegalGeneration,
        None => ErrorCode::StaleMemberEpoch,
    }
}

/// Returns whether the commit does not identify a member, as in TxnOffsetCommit requests of old
/// producers.
pub(crate) fn has_no_member(request: &CommitOffsets) -> bool {
    const NO_GENERATION: i32 = -1;
    request.generation_id == NO_GENERATION
        && request.member_id.is_empty()
        && request.group_instance_id.is_none()
}
