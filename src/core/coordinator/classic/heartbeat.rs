//! Heartbeat, and the member checks that OffsetCommit shares with it.

use ottla_base::ErrorCode;

use super::group::{ClassicGroup, State};
use super::transitions::GroupTransition;
use crate::command::{CommitOffsets, Heartbeat};

impl GroupTransition<'_> {
    pub fn heartbeat(&mut self, request: &Heartbeat) -> Result<(), ErrorCode> {
        self.group
            .validate_member(&request.member_id, request.group_instance_id.as_deref())?;
        if request.generation_id != self.group.generation {
            return Err(ErrorCode::IllegalGeneration);
        }
        if self.group.is_in(State::Empty) {
            return Err(ErrorCode::UnknownMemberId);
        }
        self.reset_session(&request.member_id);
        match self.group.state() {
            State::PreparingRebalance => Err(ErrorCode::RebalanceInProgress),
            _ => Ok(()),
        }
    }

    /// Checks whether the offsets may be committed. A commit by a member also counts as a
    /// heartbeat.
    pub fn accept_commit(&mut self, request: &CommitOffsets) -> Result<(), ErrorCode> {
        self.group.validate_commit(request)?;
        if request.is_transactional {
            // A transactional commit comes from the producer, so it does not count as a heartbeat
            // of the member.
            return Ok(());
        }
        if matches!(
            self.group.state(),
            State::Stable | State::PreparingRebalance
        ) {
            self.reset_session(&request.member_id);
        }
        Ok(())
    }
}

impl ClassicGroup {
    fn validate_commit(&self, request: &CommitOffsets) -> Result<(), ErrorCode> {
        let is_empty = self.is_in(State::Empty);
        if request.generation_id < 0 && is_empty {
            // The commit comes from an administrator, or from a consumer that assigns its
            // partitions itself.
            return Ok(());
        }
        let names_member = request.generation_id >= 0
            || !request.member_id.is_empty()
            || request.group_instance_id.is_some();
        if !names_member {
            // TxnOffsetCommit requests of old producers contain no member id.
            return if request.is_transactional {
                Ok(())
            } else {
                Err(ErrorCode::UnknownMemberId)
            };
        }
        self.validate_member(&request.member_id, request.group_instance_id.as_deref())?;
        if request.generation_id != self.generation {
            return Err(ErrorCode::IllegalGeneration);
        }
        if self.is_in(State::CompletingRebalance) && !request.is_transactional {
            // The member has joined this generation but has no assignment yet. The offsets belong
            // to its previous assignment, which it is about to lose.
            Err(ErrorCode::RebalanceInProgress)
        } else {
            Ok(())
        }
    }
}
