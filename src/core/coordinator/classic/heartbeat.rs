//! Heartbeat of a classic group, and the member checks that OffsetCommit shares with it.
//!
//! `GroupTransition` gives one request access to the group and its timers. The *join phase* is the
//! state `PreparingRebalance`, in which the group waits for its members to rejoin.

use ottla_base::ErrorCode;

use super::group::{ClassicGroup, State};
use super::transitions::GroupTransition;
use crate::command::{CommitOffsets, Heartbeat};

impl GroupTransition<'_> {
    /// Extends the member's session. During the join phase, the error tells the member to rejoin.
    pub fn heartbeat(&mut self, request: &Heartbeat) -> Result<(), ErrorCode> {
        let instance_id = request.group_instance_id.as_deref();
        self.group
            .validate_member(&request.member_id, instance_id)?;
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

        // A transactional commit comes from the producer, so it does not count as a heartbeat of
        // the member.
        if request.is_transactional {
            return Ok(());
        }

        // An empty group has no session to extend, and `CompletingRebalance` was rejected above.
        if let State::Stable | State::PreparingRebalance = self.group.state() {
            self.reset_session(&request.member_id);
        }
        Ok(())
    }
}

impl ClassicGroup {
    /// Checks that a commit comes from a member of the current generation, or needs no member.
    fn validate_commit(&self, request: &CommitOffsets) -> Result<(), ErrorCode> {
        // Administrators, and consumers that assign their partitions themselves, have no
        // generation. They may only commit while there are no members whose offsets they would
        // overwrite.
        if request.generation_id < 0 && self.is_in(State::Empty) {
            return Ok(());
        }

        let identifies_member = request.generation_id >= 0
            || !request.member_id.is_empty()
            || request.group_instance_id.is_some();
        if !identifies_member {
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

        // The member has joined this generation but has no assignment yet. The offsets belong to
        // its previous assignment, which it is about to lose.
        if self.is_in(State::CompletingRebalance) && !request.is_transactional {
            return Err(ErrorCode::RebalanceInProgress);
        }

        Ok(())
    }
}
