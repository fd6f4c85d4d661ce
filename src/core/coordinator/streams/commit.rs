//! Checks of offset commits and fetches in streams groups.
//!
//! In a streams group (KIP-1071), members own tasks instead of partitions. Task `n` of a
//! subtopology reads partition `n` of its input topics. A request carries the member epoch in the
//! field for the generation id, and a negative epoch if the sender is not a member.

use ottla_base::ErrorCode;

use super::group::StreamsGroup;
use super::member::Member;
use super::tasks::TaskId;
use super::topology::Topology;
use crate::command::CommitOffsets;
use crate::consumer::has_no_member;
use crate::records::Subtopology;

impl StreamsGroup {
    /// Checks an offset commit.
    ///
    /// A commit can be in flight while a heartbeat advances the member epoch, and then arrives with
    /// an older epoch. It is accepted if the member has owned all tasks of the commit since that
    /// epoch, because no other member can have processed these tasks in the meantime.
    pub fn check_commit(&self, request: &CommitOffsets) -> Result<(), ErrorCode> {
        let epoch = request.generation_id;

        // Administrators can commit to an empty group, and old transactional producers send no
        // member id.
        let is_admin_commit = epoch < 0 && self.is_empty();
        let has_no_member_id = request.is_transactional && has_no_member(request);
        if is_admin_commit || has_no_member_id {
            return Ok(());
        }

        let Some(member) = self.member(&request.member_id) else {
            return Err(ErrorCode::UnknownMemberId);
        };

        // Member epochs require version 9 of OffsetCommit, which also introduced
        // GROUP_ID_NOT_FOUND.
        if !request.is_transactional && !request.supports_epoch_errors {
            return Err(ErrorCode::UnsupportedVersion);
        }

        if epoch == member.epoch {
            return Ok(());
        }
        if epoch < member.epoch && self.has_owned_all_since(member, request, epoch) {
            return Ok(());
        }
        Err(ErrorCode::StaleMemberEpoch)
    }

    /// Returns whether the member has owned the tasks of all partitions in the commit since
    /// `epoch`.
    fn has_owned_all_since(&self, member: &Member, request: &CommitOffsets, epoch: i32) -> bool {
        let topology = self.details.topology.as_deref();
        let readers = topology.map(Topology::readers).unwrap_or_default();

        for topic in &request.topics {
            let reader = readers.get(topic.name.as_str());
            for partition in &topic.partitions {
                let assigned_in = reader.and_then(|subtopology| {
                    assignment_epoch(member, subtopology, partition.partition)
                });
                // `None` means that no subtopology reads the topic, or that the member does not own
                // the task.
                if assigned_in.is_none_or(|assigned_in| assigned_in > epoch) {
                    return false;
                }
            }
        }
        true
    }

    /// Checks an offset fetch. A request without member id and epoch comes from an administrator or
    /// an older client, and is always allowed.
    pub fn check_fetch(&self, member_id: Option<&str>, epoch: i32) -> Result<(), ErrorCode> {
        if member_id.is_none() && epoch < 0 {
            return Ok(());
        }

        let Some(member) = self.member(member_id.unwrap_or_default()) else {
            return Err(ErrorCode::UnknownMemberId);
        };
        if member.epoch != epoch {
            return Err(ErrorCode::StaleMemberEpoch);
        }
        Ok(())
    }
}

/// Returns the epoch in which the partition's task was assigned to the member; `None` if the member
/// does not own it. A member owns a task until it has revoked it.
fn assignment_epoch(member: &Member, subtopology: &Subtopology, partition: i32) -> Option<i32> {
    let task = TaskId {
        subtopology: subtopology.subtopology_id.as_str().into(),
        partition,
    };

    let assigned = &member.assigned.active;
    let revoking = &member.pending_revocation.active;
    assigned.get(&task).or_else(|| revoking.get(&task)).copied()
}
