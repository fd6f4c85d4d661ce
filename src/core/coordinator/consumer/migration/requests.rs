//! SyncGroup, Heartbeat and LeaveGroup in a consumer group.
//!
//! In a consumer group, the coordinator computes the *target assignment* (KIP-848), whose epoch is
//! `assignment_epoch`. A *classic member* takes part in such a group with the classic protocol, and
//! uses its member epoch as the generation. It moves towards its target in rounds:
//!
//! 1. The coordinator answers a Heartbeat with REBALANCE_IN_PROGRESS, and starts the join timer.
//! 2. The member sends JoinGroup, which updates its assignment and starts the sync timer.
//! 3. The member fetches that assignment with SyncGroup.
//!
//! The member is removed if one of these timers expires before its next request arrives.

use std::sync::Arc;

use bytes::Bytes;
use ottla_base::ErrorCode;
use ottla_base::schema::SchemaError;

use crate::command::{
    Heartbeat, LeaveGroup, LeavingMember, LeftMember, Response, SyncGroup, Synced,
};
use crate::consumer::group::ConsumerGroup;
use crate::consumer::member::Member;
use crate::consumer_protocol::{self, Assignment, PROTOCOL_TYPE};
use crate::machine::{Now, Outcome, Token};
use crate::modern_group::assignment;
use crate::modern_group::topics::Topics;
use crate::modern_group::{GroupOutcome, MemberState, Wait};
use crate::records::{ClassicMemberMetadata, ClassicProtocol};
use crate::shard::GroupShard;

impl GroupShard {
    /// Handles SyncGroup. The response contains the assignment from the member's last join.
    pub(crate) fn sync_consumer_group(
        &mut self,
        request: SyncGroup,
        token: Token,
        now: Now,
    ) -> Outcome<Self> {
        let synced = self
            .sync_classic_member(request, now)
            .unwrap_or_else(Synced::error);
        Outcome::respond(token, Response::Synced(synced))
    }

    fn sync_classic_member(&mut self, request: SyncGroup, now: Now) -> Result<Synced, ErrorCode> {
        let id: Arc<str> = request.group_id.as_str().into();
        let Some(group) = self.consumer.groups.get(&id) else {
            return Err(ErrorCode::UnknownMemberId);
        };

        let instance_id = request.group_instance_id.as_deref();
        let (member, classic) = classic_member(
            group,
            &request.member_id,
            instance_id,
            request.generation_id,
        )?;

        // The JoinGroup response named the member's first protocol.
        let protocol = classic.supported_protocols.first();
        if !matches_protocol(&request, protocol) {
            return Err(ErrorCode::InconsistentGroupProtocol);
        }

        // If the target has changed since the member joined, the member must join again. A member
        // that is revoking partitions is the exception: it stays in its old epoch until the
        // revocation is complete, and only learns from this response which partitions to give up.
        let has_newer_target = group.assignment_epoch > member.epoch;
        if has_newer_target && member.state != MemberState::UnrevokedPartitions {
            self.member_timers.await_rejoin(&id, member, now);
            return Err(ErrorCode::RebalanceInProgress);
        }

        let subscription = protocol.map_or_else(Bytes::new, |protocol| protocol.metadata.clone());
        let assignment = encode_assignment(member, &subscription, &self.topics)
            .map_err(|_| ErrorCode::UnknownServerError)?;

        let timeout_ms = classic.session_timeout_ms;
        self.member_timers.cancel(Wait::Sync, &id, &member.id);
        self.member_timers
            .start(Wait::Session, &id, &member.id, timeout_ms, now);

        Ok(Synced {
            error: ErrorCode::None,
            protocol_type: request.protocol_type,
            protocol_name: request.protocol_name,
            assignment,
        })
    }

    /// Handles a heartbeat. The response requests a rejoin if the member's assignment has changed.
    pub(crate) fn heartbeat_consumer_group(
        &mut self,
        request: &Heartbeat,
        now: Now,
    ) -> Result<(), ErrorCode> {
        let id: Arc<str> = request.group_id.as_str().into();
        let Some(group) = self.consumer.groups.get(&id) else {
            return Err(ErrorCode::UnknownMemberId);
        };

        let instance_id = request.group_instance_id.as_deref();
        let (member, classic) = classic_member(
            group,
            &request.member_id,
            instance_id,
            request.generation_id,
        )?;

        let timeout_ms = classic.session_timeout_ms;
        self.member_timers
            .start(Wait::Session, &id, &member.id, timeout_ms, now);

        if must_rejoin(group, member) {
            self.member_timers.await_rejoin(&id, member, now);
            return Err(ErrorCode::RebalanceInProgress);
        }

        Ok(())
    }

    /// Handles LeaveGroup. Administrators also use it to remove members of the consumer protocol.
    pub(crate) fn leave_consumer_group(
        &mut self,
        request: LeaveGroup,
        token: Token,
        now: Now,
    ) -> Outcome<Self> {
        let id: Arc<str> = request.group_id.as_str().into();
        // Not reachable: the caller has checked that this is a consumer group.
        let Some(group) = self.consumer.groups.get(&id) else {
            return Outcome::default();
        };

        let mut leaving: Vec<&Member> = Vec::new();
        let mut results = Vec::with_capacity(request.members.len());
        for identity in request.members {
            let error = match leaving_member(group, &identity) {
                Ok(member) => {
                    leaving.push(member);
                    ErrorCode::None
                }
                Err(error) => error,
            };
            results.push(LeftMember {
                member_id: identity.member_id,
                group_instance_id: identity.group_instance_id,
                error,
            });
        }

        // The request may name a member more than once.
        leaving.sort_by(|a, b| a.id.cmp(&b.id));
        leaving.dedup_by(|a, b| a.id == b.id);

        let mut step = if leaving.is_empty() {
            GroupOutcome::default()
        } else {
            self.consumer_removal(group, &leaving, now)
        };
        step.response = Some((token, Response::Left(results)));
        self.write_outcome(id, step)
    }
}

/// Returns whether the request has the protocol type of consumers and the name of `protocol`. A
/// request may omit both.
fn matches_protocol(request: &SyncGroup, protocol: Option<&ClassicProtocol>) -> bool {
    let sent_type = request.protocol_type.as_deref();
    let sent_name = request.protocol_name.as_deref();
    let expected_name = protocol.map(|protocol| protocol.name.as_str());

    let has_same_type = sent_type.is_none() || sent_type == Some(PROTOCOL_TYPE);
    let has_same_name = sent_name.is_none() || sent_name == expected_name;
    has_same_type && has_same_name
}

/// Returns whether a join would move the member towards its target assignment.
fn must_rejoin(group: &ConsumerGroup, member: &Member) -> bool {
    if member.epoch < group.assignment_epoch {
        return true;
    }

    match member.state {
        // The next join reports that the partitions are revoked.
        MemberState::UnrevokedPartitions => true,
        // The member rejoins only when all its missing partitions are free.
        MemberState::UnreleasedPartitions => !group.waits_for_others(member),
        MemberState::Stable | MemberState::Unknown => false,
    }
}

/// Encodes the member's assignment in the version of its encoded subscription.
fn encode_assignment(
    member: &Member,
    subscription: &[u8],
    topics: &Topics,
) -> Result<Bytes, SchemaError> {
    let version = consumer_protocol::version(subscription)?;
    let partitions = assignment::partitions(&[&member.assigned]);
    Assignment::of(&partitions, topics).to_bytes(version)
}

/// Returns the member to remove. Administrators identify a static member by its instance id only.
fn leaving_member<'a>(
    group: &'a ConsumerGroup,
    identity: &LeavingMember,
) -> Result<&'a Member, ErrorCode> {
    match identity.group_instance_id.as_deref() {
        Some(instance_id) if identity.member_id.is_empty() => group
            .static_member(instance_id)
            .ok_or(ErrorCode::UnknownMemberId),
        instance_id => group.sender(&identity.member_id, instance_id),
    }
}

/// Returns a member of the classic protocol after checking its epoch.
fn classic_member<'a>(
    group: &'a ConsumerGroup,
    member_id: &str,
    instance_id: Option<&str>,
    generation: i32,
) -> Result<(&'a Member, &'a ClassicMemberMetadata), ErrorCode> {
    let member = group.sender(member_id, instance_id)?;
    // A member of the consumer protocol must not send classic requests.
    let Some(classic) = &member.details.classic else {
        return Err(ErrorCode::UnknownMemberId);
    };
    if generation != member.epoch {
        return Err(ErrorCode::IllegalGeneration);
    }

    Ok((member, classic))
}
