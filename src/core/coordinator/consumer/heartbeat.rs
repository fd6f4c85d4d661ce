//! ConsumerGroupHeartbeat: updates the member's subscription and owned partitions, and returns its
//! epoch and assignment.

use ottla_base::ErrorCode;

use super::member::Member;
use super::member_update::MemberUpdate;
use crate::command::{ConsumerHeartbeat, ConsumerHeartbeatResponse};
use crate::modern_group::LEAVE_STATIC_EPOCH;
use crate::modern_group::assignment::{self, Owned, Partitions};
use crate::records::Record;

/// Result of a heartbeat.
pub(super) struct HeartbeatResult {
    pub records: Vec<Record>,
    pub response: ConsumerHeartbeatResponse,
    pub member: Member,
    /// The member has a new assignment, so its revocation timeout must be started or stopped.
    pub reconciled: bool,
}

impl MemberUpdate<'_> {
    pub fn heartbeat(mut self, request: &ConsumerHeartbeat) -> Result<HeartbeatResult, ErrorCode> {
        let instance_id = request.instance_id.as_deref();
        if self
            .group
            .is_full_for(&request.member_id, instance_id, self.config.max_size)
        {
            return Err(ErrorCode::GroupMaxSizeReached);
        }
        let member = self.member(request)?;
        let mut updated = member.clone();
        apply_request(&mut updated, request);
        let mut subscribed = self.subscribe(&member, updated)?;
        let before = subscribed.member.clone();
        self.assign(&mut subscribed, request.owned.as_ref())?;
        let updated = subscribed.member;
        let has_assignment =
            request.member_epoch == 0 || request.is_full() || updated.assigned != member.assigned;
        let assignment = has_assignment.then(|| assignment::partitions(&[&updated.assigned]));
        let response = self.response(&updated, assignment);
        Ok(HeartbeatResult {
            records: self.records,
            response,
            reconciled: updated != before,
            member: updated,
        })
    }

    /// Returns the response to a heartbeat that changes nothing, which is the most frequent case.
    /// The cost does not depend on the size of the group.
    pub fn unchanged_response(
        &self,
        request: &ConsumerHeartbeat,
    ) -> Option<(&Member, ConsumerHeartbeatResponse)> {
        let group = self.group;
        let member = group.member(&request.member_id)?;
        let group_is_quiet = group.assignment_epoch >= group.epoch
            && group.details.hash_checked_at == Some(self.topics.version());
        let member_is_quiet = member.details.classic.is_none()
            && member.epoch > 0
            && member.epoch == request.member_epoch
            && member.is_reconciled_to(group.assignment_epoch);
        let is_quiet = group_is_quiet && member_is_quiet && is_unchanged(member, request);
        is_quiet.then(|| (member, self.response(member, None)))
    }

    fn response(
        &self,
        member: &Member,
        assignment: Option<Partitions>,
    ) -> ConsumerHeartbeatResponse {
        ConsumerHeartbeatResponse {
            member_id: member.id.to_string(),
            member_epoch: member.epoch,
            heartbeat_interval_ms: self.config.heartbeat_interval_ms,
            assignment,
        }
    }

    /// Returns the member as it was before this heartbeat. A joining static member replaces its
    /// previous instance and keeps its assignment.
    fn member(&mut self, request: &ConsumerHeartbeat) -> Result<Member, ErrorCode> {
        let instance_id = request.instance_id.as_deref();
        if request.member_epoch != 0 {
            let member = self.group.sender(&request.member_id, instance_id)?;
            validate_epoch(member, request)?;
            return Ok(member.clone());
        }
        let existing = instance_id.and_then(|id| self.group.static_member(id));
        let Some(existing) = existing else {
            let member = self.group.member(&request.member_id).cloned();
            return Ok(member.unwrap_or_else(|| Member::new(request.member_id.as_str().into())));
        };
        // The coordinator cannot determine whether a member of the classic protocol is still
        // running, so the new instance replaces it.
        if existing.epoch != LEAVE_STATIC_EPOCH && existing.details.classic.is_none() {
            return Err(ErrorCode::UnreleasedInstanceId);
        }
        if self
            .group
            .is_id_of_other_member(&request.member_id, existing)
        {
            return Err(ErrorCode::FencedInstanceId);
        }
        Ok(self.replace(existing, request.member_id.as_str().into()))
    }
}

fn is_unchanged(member: &Member, request: &ConsumerHeartbeat) -> bool {
    let is_known = |requested: &Option<String>, current: &Option<String>| {
        requested.is_none() || requested == current
    };
    request.rebalance_timeout_ms == -1
        && request.topic_names.is_none()
        && request.topic_regex.is_none()
        && request.server_assignor.is_none()
        && request.instance_id == member.instance_id
        && is_known(&request.rack_id, &member.rack_id)
        && request.client_id == member.client_id
        && request.client_host == member.client_host
}

/// Applies a heartbeat request to a member. Omitted fields remain unchanged.
fn apply_request(member: &mut Member, request: &ConsumerHeartbeat) {
    let replace = |field: &mut Option<String>, value: &Option<String>| {
        if value.is_some() {
            field.clone_from(value);
        }
    };
    replace(&mut member.instance_id, &request.instance_id);
    replace(&mut member.rack_id, &request.rack_id);
    replace(&mut member.details.assignor, &request.server_assignor);
    replace(&mut member.details.regex, &request.topic_regex);
    if request.rebalance_timeout_ms != -1 {
        member.rebalance_timeout_ms = request.rebalance_timeout_ms;
    }
    if let Some(topics) = &request.topic_names {
        member.topics = topics.iter().cloned().collect();
    }
    member.client_id.clone_from(&request.client_id);
    member.client_host.clone_from(&request.client_host);
    member.details.classic = None;
}

fn validate_epoch(member: &Member, request: &ConsumerHeartbeat) -> Result<(), ErrorCode> {
    let owned = request.owned.as_ref();
    let owns_only_assigned = || owned.is_some_and(|owned| is_subset(owned, &member.assigned));
    if member.accepts_epoch(request.member_epoch, owns_only_assigned) {
        Ok(())
    } else {
        Err(ErrorCode::FencedMemberEpoch)
    }
}

fn is_subset(partitions: &Partitions, owned: &Owned) -> bool {
    partitions.iter().all(|(topic, partitions)| {
        partitions
            .iter()
            .all(|partition| assignment::contains(owned, *topic, *partition))
    })
}
