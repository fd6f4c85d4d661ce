//! SyncGroup, Heartbeat and LeaveGroup in a consumer group.

use std::sync::Arc;

use bytes::Bytes;
use ottla_base::ErrorCode;

use crate::command::{
    Heartbeat, LeaveGroup, LeavingMember, LeftMember, Response, SyncGroup, Synced,
};
use crate::consumer::group::ConsumerGroup;
use crate::consumer::member::Member;
use crate::consumer_protocol::{self, Assignment, PROTOCOL_TYPE};
use crate::machine::{Now, Outcome, Token};
use crate::modern_group::assignment;
use crate::modern_group::{GroupOutcome, MemberState, Wait};
use crate::records::ClassicMemberMetadata;
use crate::shard::GroupShard;

impl GroupShard {
    /// Returns the assignment from the member's last join.
    pub(crate) fn sync_consumer_group(
        &mut self,
        request: SyncGroup,
        token: Token,
        now: Now,
    ) -> Outcome<Self> {
        let synced = self.synced(request, now).unwrap_or_else(Synced::error);
        Outcome::respond(token, Response::Synced(synced))
    }

    fn synced(&mut self, request: SyncGroup, now: Now) -> Result<Synced, ErrorCode> {
        let id: Arc<str> = request.group_id.as_str().into();
        let group = self
            .consumer
            .groups
            .get(&id)
            .ok_or(ErrorCode::UnknownMemberId)?;
        let instance_id = request.group_instance_id.as_deref();
        let (member, classic) = classic_member(
            group,
            &request.member_id,
            instance_id,
            request.generation_id,
        )?;
        let first = classic.supported_protocols.first();
        let differs = |requested: &Option<String>, current: Option<&str>| {
            requested.is_some() && requested.as_deref() != current
        };
        let name = first.map(|protocol| protocol.name.as_str());
        if differs(&request.protocol_type, Some(PROTOCOL_TYPE))
            || differs(&request.protocol_name, name)
        {
            return Err(ErrorCode::InconsistentGroupProtocol);
        }
        // A member that must revoke partitions first receives its reduced assignment. It rejoins
        // after the revocation.
        if group.assignment_epoch > member.epoch && member.state != MemberState::UnrevokedPartitions
        {
            self.member_timers.join(&id, member, now);
            return Err(ErrorCode::RebalanceInProgress);
        }
        let metadata = first.map_or_else(Bytes::new, |protocol| protocol.metadata.clone());
        let assigned = Assignment::of(&assignment::partitions(&[&member.assigned]), &self.topics);
        let assignment = consumer_protocol::version(&metadata)
            .and_then(|version| assigned.to_bytes(version))
            .map_err(|_| ErrorCode::UnknownServerError)?;
        self.member_timers.cancel(Wait::Sync, &id, &member.id);
        self.member_timers.start(
            Wait::Session,
            &id,
            &member.id,
            classic.session_timeout_ms,
            now,
        );
        Ok(Synced {
            protocol_type: request.protocol_type,
            protocol_name: request.protocol_name,
            assignment,
            ..Synced::error(ErrorCode::None)
        })
    }

    /// Handles a heartbeat. The response requests a rejoin if the member's assignment has changed.
    pub(crate) fn heartbeat_consumer_group(
        &mut self,
        request: &Heartbeat,
        now: Now,
    ) -> Result<(), ErrorCode> {
        let id: Arc<str> = request.group_id.as_str().into();
        let group = self
            .consumer
            .groups
            .get(&id)
            .ok_or(ErrorCode::UnknownMemberId)?;
        let instance_id = request.group_instance_id.as_deref();
        let (member, classic) = classic_member(
            group,
            &request.member_id,
            instance_id,
            request.generation_id,
        )?;
        self.member_timers.start(
            Wait::Session,
            &id,
            &member.id,
            classic.session_timeout_ms,
            now,
        );
        let must_join = member.epoch < group.assignment_epoch
            || match member.state {
                MemberState::UnrevokedPartitions => true,
                MemberState::UnreleasedPartitions => !group.waits_for_others(member),
                MemberState::Stable | MemberState::Unknown => false,
            };
        if !must_join {
            return Ok(());
        }
        self.member_timers.join(&id, member, now);
        Err(ErrorCode::RebalanceInProgress)
    }

    pub(crate) fn leave_consumer_group(
        &mut self,
        request: LeaveGroup,
        token: Token,
        now: Now,
    ) -> Outcome<Self> {
        let id: Arc<str> = request.group_id.as_str().into();
        let Some(group) = self.consumer.groups.get(&id) else {
            return Outcome::default();
        };
        let mut leaving: Vec<&Member> = Vec::new();
        let mut left = Vec::with_capacity(request.members.len());
        for identity in request.members {
            let found = leaving_member(group, &identity);
            left.push(LeftMember {
                member_id: identity.member_id,
                group_instance_id: identity.group_instance_id,
                error: found.err().unwrap_or(ErrorCode::None),
            });
            leaving.extend(found);
        }
        leaving.sort_by(|a, b| a.id.cmp(&b.id));
        leaving.dedup_by(|a, b| a.id == b.id);
        let step = if leaving.is_empty() {
            GroupOutcome::default()
        } else {
            self.without(group, &leaving, now)
        };
        let response = Some((token, Response::Left(left)));
        self.write_outcome(id, GroupOutcome { response, ..step })
    }
}

/// Administrators identify a static member by its instance id only.
fn leaving_member<'a>(
    group: &'a ConsumerGroup,
    identity: &LeavingMember,
) -> Result<&'a Member, ErrorCode> {
    match identity.group_instance_id.as_deref() {
        Some(instance_id) if identity.member_id.is_empty() => group
            .static_member(instance_id)
            .ok_or(ErrorCode::UnknownMemberId),
        instance_id => member(group, &identity.member_id, instance_id),
    }
}

/// Returns a member of the classic protocol after checking its epoch.
fn classic_member<'a>(
    group: &'a ConsumerGroup,
    member_id: &str,
    instance_id: Option<&str>,
    generation: i32,
) -> Result<(&'a Member, &'a ClassicMemberMetadata), ErrorCode> {
    let member = member(group, member_id, instance_id)?;
    let classic = member
        .details
        .classic
        .as_ref()
        .ok_or(ErrorCode::UnknownMemberId)?;
    if generation == member.epoch {
        Ok((member, classic))
    } else {
        Err(ErrorCode::IllegalGeneration)
    }
}

fn member<'a>(
    group: &'a ConsumerGroup,
    member_id: &str,
    instance_id: Option<&str>,
) -> Result<&'a Member, ErrorCode> {
    let member = match instance_id {
        None => group.member(member_id),
        Some(instance_id) => group.static_member(instance_id),
    };
    match member.ok_or(ErrorCode::UnknownMemberId)? {
        member if *member.id == *member_id => Ok(member),
        _ => Err(ErrorCode::FencedInstanceId),
    }
}
