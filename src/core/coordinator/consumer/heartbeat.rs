//! ConsumerGroupHeartbeat: updates the member's subscription and owned partitions, and returns its
//! epoch and assignment.
//!
//! The code here does not change the group. `MemberUpdate` works on a copy of the member and
//! collects records, which take effect when they are committed. Its `subscribe` applies the
//! subscription and may increment the group epoch. Its `assign` recomputes the target assignment if
//! necessary, and moves the member towards it (KIP-848).

use ottla_base::ErrorCode;

use super::member::Member;
use super::member_update::MemberUpdate;
use crate::command::{ConsumerHeartbeat, ConsumerHeartbeatResponse, TIMEOUT_UNCHANGED};
use crate::modern_group::assignment::{self, Owned, Partitions};
use crate::modern_group::{JOIN_EPOCH, LEAVE_STATIC_EPOCH};
use crate::records::Record;

/// Result of a heartbeat.
pub(super) struct HeartbeatResult {
    pub records: Vec<Record>,
    pub response: ConsumerHeartbeatResponse,
    /// The member as it is once the records are committed.
    pub member: Member,
    /// The member has a new assignment, so its revocation timeout must be started or stopped.
    pub has_new_assignment: bool,
}

impl MemberUpdate<'_> {
    /// Handles the heartbeat of a member that joins or stays in the group.
    pub fn heartbeat(mut self, request: &ConsumerHeartbeat) -> Result<HeartbeatResult, ErrorCode> {
        let instance_id = request.instance_id.as_deref();
        let max_size = self.config.max_size;
        if self
            .group
            .is_full_for(&request.member_id, instance_id, max_size)
        {
            return Err(ErrorCode::GroupMaxSizeReached);
        }

        let old = if request.member_epoch == JOIN_EPOCH {
            self.joining_member(request)?
        } else {
            self.existing_member(request)?
        };

        let mut updated = old.clone();
        apply_request(&mut updated, request);
        let mut draft = self.subscribe(&old, updated)?;

        let has_new_assignment = self.assign(&mut draft, request.owned.as_ref())?;
        let member = draft.member;

        // A member that joins or sends a full request may not know its assignment.
        let sends_assignment = request.member_epoch == JOIN_EPOCH
            || request.is_full()
            || member.assigned != old.assigned;
        let assignment = sends_assignment.then(|| assignment::partitions(&[&member.assigned]));
        let response = self.response(&member, assignment);

        Ok(HeartbeatResult {
            records: self.records,
            response,
            member,
            has_new_assignment,
        })
    }

    /// Returns the response to a heartbeat that changes nothing, which is the most frequent case.
    /// The cost does not depend on the size of the group. `None` means that the request needs
    /// `heartbeat`.
    pub fn unchanged_response(
        &self,
        request: &ConsumerHeartbeat,
    ) -> Option<(&Member, ConsumerHeartbeatResponse)> {
        let group = self.group;
        let member = group.member(&request.member_id)?;

        // No new target is due if it was computed for the current group epoch, and the subscribed
        // topics were already compared with this version of the topic metadata.
        let is_target_current = group.assignment_epoch >= group.epoch
            && group.details.hash_checked_at == Some(self.topics.version());
        if !is_target_current {
            return None;
        }

        let uses_consumer_protocol = member.details.classic.is_none();
        let sends_current_epoch = member.epoch > JOIN_EPOCH && member.epoch == request.member_epoch;
        let has_reached_target = member.is_reconciled_to(group.assignment_epoch);
        let is_member_current = uses_consumer_protocol && sends_current_epoch && has_reached_target;
        if !is_member_current || !is_unchanged(member, request) {
            return None;
        }

        Some((member, self.response(member, None)))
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

    /// Returns the stored member that sent the heartbeat, unless its epoch is fenced.
    fn existing_member(&self, request: &ConsumerHeartbeat) -> Result<Member, ErrorCode> {
        let member = self
            .group
            .sender(&request.member_id, request.instance_id.as_deref())?;
        validate_epoch(member, request)?;
        Ok(member.clone())
    }

    /// Returns a joining member as it was before this heartbeat. A static member replaces its
    /// previous instance and keeps its assignment.
    fn joining_member(&mut self, request: &ConsumerHeartbeat) -> Result<Member, ErrorCode> {
        let group = self.group;
        let member_id = request.member_id.as_str();
        let instance_id = request.instance_id.as_deref();
        // Without an instance to replace, the member is either new or rejoins after it was fenced.
        let Some(previous) = instance_id.and_then(|id| group.static_member(id)) else {
            let stored = group.member(member_id).cloned();
            return Ok(stored.unwrap_or_else(|| Member::new(member_id.into())));
        };

        // The previous instance must have released the instance id by leaving temporarily. The
        // classic protocol has no temporary leave, so a previous instance with that protocol is
        // always replaced.
        let is_replaceable =
            previous.epoch == LEAVE_STATIC_EPOCH || previous.details.classic.is_some();
        if !is_replaceable {
            return Err(ErrorCode::UnreleasedInstanceId);
        }
        // The records of the replacement would overwrite the member that has this id.
        if group.is_id_of_other_member(member_id, previous) {
            return Err(ErrorCode::FencedInstanceId);
        }

        Ok(self.replace_static_member(previous, member_id.into()))
    }
}

/// Returns whether the request changes none of the member's properties.
fn is_unchanged(member: &Member, request: &ConsumerHeartbeat) -> bool {
    let keeps_rack = request.rack_id.is_none() || request.rack_id == member.rack_id;

    request.rebalance_timeout_ms == TIMEOUT_UNCHANGED
        && request.topic_names.is_none()
        && request.topic_regex.is_none()
        && request.server_assignor.is_none()
        && request.instance_id == member.instance_id
        && keeps_rack
        && request.client_id == member.client_id
        && request.client_host == member.client_host
}

/// Applies a heartbeat request to a member. Omitted fields remain unchanged.
fn apply_request(member: &mut Member, request: &ConsumerHeartbeat) {
    update_if_sent(&mut member.instance_id, &request.instance_id);
    update_if_sent(&mut member.rack_id, &request.rack_id);
    update_if_sent(&mut member.details.assignor, &request.server_assignor);
    update_if_sent(&mut member.details.regex, &request.topic_regex);

    if request.rebalance_timeout_ms != TIMEOUT_UNCHANGED {
        member.rebalance_timeout_ms = request.rebalance_timeout_ms;
    }
    if let Some(topics) = &request.topic_names {
        member.topics = topics.iter().cloned().collect();
    }

    member.client_id.clone_from(&request.client_id);
    member.client_host.clone_from(&request.client_host);

    // The member may have replaced a static member of the classic protocol.
    member.details.classic = None;
}

fn update_if_sent(stored: &mut Option<String>, sent: &Option<String>) {
    if sent.is_some() {
        stored.clone_from(sent);
    }
}

/// Fences a member whose epoch is neither the current one nor explained by a lost response.
fn validate_epoch(member: &Member, request: &ConsumerHeartbeat) -> Result<(), ErrorCode> {
    // After a lost response, the member repeats its previous epoch. That is only safe if it reports
    // no partition that may have moved to another member.
    let owned = request.owned.as_ref();
    let owns_only_assigned = || owned.is_some_and(|owned| is_subset(owned, &member.assigned));

    if member.accepts_epoch(request.member_epoch, owns_only_assigned) {
        Ok(())
    } else {
        Err(ErrorCode::FencedMemberEpoch)
    }
}

fn is_subset(partitions: &Partitions, owned: &Owned) -> bool {
    assignment::pairs(partitions)
        .all(|(topic, partition)| assignment::contains(owned, topic, partition))
}
