//! Checks of offset commits and fetches in streams groups.

use ottla_base::ErrorCode;

use super::group::StreamsGroup;
use super::member::Member;
use super::tasks::TaskId;
use crate::command::CommitOffsets;
use crate::consumer::has_no_member;
use crate::records::Subtopology;

impl StreamsGroup {
    /// Checks an offset commit. A member that has not received its latest epoch yet may commit for
    /// tasks that it has owned since the epoch in the request.
    pub fn check_commit(&self, request: &CommitOffsets) -> Result<(), ErrorCode> {
        let epoch = request.generation_id;
        let has_no_member_id = request.is_transactional && has_no_member(request);
        if (epoch < 0 && self.is_empty()) || has_no_member_id {
            return Ok(());
        }
        let member = self
            .member(&request.member_id)
            .ok_or(ErrorCode::UnknownMemberId)?;
        // Member epochs require version 9 of OffsetCommit, which also introduced
        // GROUP_ID_NOT_FOUND.
        if !request.is_transactional && !request.supports_epoch_errors {
            return Err(ErrorCode::UnsupportedVersion);
        }
        if epoch == member.epoch {
            return Ok(());
        }
        let readers = self
            .details
            .topology
            .as_ref()
            .map(|topology| topology.readers());
        let readers = readers.unwrap_or_default();
        let has_had = |topic: &str, partition: i32| {
            let subtopology = readers.get(topic);
            let assigned_in = subtopology.and_then(|one| assigned_in(member, one, partition));
            assigned_in.is_some_and(|assigned_in| epoch >= assigned_in)
        };
        let mut topics = request.topics.iter();
        let is_late = epoch < member.epoch
            && topics.all(|topic| {
                let mut partitions = topic.partitions.iter();
                partitions.all(|one| has_had(&topic.name, one.partition))
            });
        if is_late {
            Ok(())
        } else {
            Err(ErrorCode::StaleMemberEpoch)
        }
    }

    pub fn check_fetch(&self, member_id: Option<&str>, epoch: i32) -> Result<(), ErrorCode> {
        if member_id.is_none() && epoch < 0 {
            return Ok(());
        }
        let member = self.member(member_id.unwrap_or_default());
        if member.ok_or(ErrorCode::UnknownMemberId)?.epoch == epoch {
            Ok(())
        } else {
            Err(ErrorCode::StaleMemberEpoch)
        }
    }
}

/// Returns the epoch in which the partition's task was assigned to the member; `None` if the member
/// does not own it.
fn assigned_in(member: &Member, subtopology: &Subtopology, partition: i32) -> Option<i32> {
    let task = TaskId {
        subtopology: subtopology.subtopology_id.as_str().into(),
        partition,
    };
    let (has, loses) = (&member.assigned, &member.pending_revocation);
    has.active
        .get(&task)
        .or_else(|| loses.active.get(&task))
        .copied()
}
