//! JoinGroup: admission of members, their ids, and the rebalances that a join triggers.

use std::borrow::Cow;
use std::sync::Arc;

use bytes::Bytes;
use ottla_base::ErrorCode;

use super::group::{MemberProperties, State};
use super::member::{Member, protocols_bytes};
use super::transitions::GroupTransition;
use crate::command::{JoinGroup, Joined};
use crate::machine::Token;

impl GroupTransition<'_> {
    pub fn join(&mut self, request: JoinGroup, token: Token) {
        if !self.has_capacity_for(&request.member_id) || !self.has_memory_for(&request) {
            self.remove_member(&request.member_id);
            return self.respond_joined(token, Joined::error("", ErrorCode::GroupMaxSizeReached));
        }
        if !self
            .group
            .supports(&request.protocol_type, &request.protocols)
        {
            let error = Joined::error(&request.member_id, ErrorCode::InconsistentGroupProtocol);
            return self.respond_joined(token, error);
        }
        if request.member_id.is_empty() {
            self.join_new_member(request, token)
        } else {
            self.join_existing_member(request, token)
        }
    }

    /// Checks `group.max.size`. During the join phase, only members with a pending JoinGroup
    /// request count, so an oversized group shrinks. Afterwards, existing members are always
    /// accepted.
    fn has_capacity_for(&self, member_id: &str) -> bool {
        let max_size = self.config.max_size;
        match self.group.state() {
            State::Empty => true,
            State::PreparingRebalance => {
                self.group
                    .member(member_id)
                    .is_some_and(Member::is_awaiting_join)
                    || self.group.awaiting_join_count() < max_size
            }
            State::CompletingRebalance | State::Stable => {
                self.group.has_member(member_id) || self.group.members().len() < max_size
            }
        }
    }

    /// Members and pending ids stay in memory for minutes after their connection is closed, so
    /// their total size is limited.
    fn has_memory_for(&self, request: &JoinGroup) -> bool {
        let existing = self.group.member(&request.member_id);
        let others_bytes = self.group.size_bytes() - existing.map_or(0, Member::size_bytes);
        let new_bytes = request.client_id.len() + protocols_bytes(&request.protocols);
        others_bytes + new_bytes <= self.config.size_bytes_max
    }

    fn join_new_member(&mut self, request: JoinGroup, token: Token) {
        let prefix = request
            .group_instance_id
            .as_ref()
            .unwrap_or(&request.client_id);
        let new_id: Arc<str> = format!("{prefix}-{}", request.fresh_id.hyphenated()).into();
        let Some(instance_id) = &request.group_instance_id else {
            return self.join_new_dynamic_member(request, new_id, token);
        };
        match self.group.static_member_id(instance_id).cloned() {
            Some(old_id) => self.replace_static_member(request, &old_id, new_id, token),
            None => self.add_member(request, new_id, token),
        }
    }

    /// A client that disconnects before it receives its id would leave a member without a client
    /// behind. The client therefore receives the id first, and becomes a member when it joins again
    /// with this id (KIP-394).
    fn join_new_dynamic_member(&mut self, request: JoinGroup, new_id: Arc<str>, token: Token) {
        if !request.requires_known_member_id {
            return self.add_member(request, new_id, token);
        }
        self.group.add_pending_member(new_id.clone());
        self.schedule_session(&new_id, request.session_timeout_ms);
        self.respond_joined(token, Joined::error(&new_id, ErrorCode::MemberIdRequired));
    }

    fn join_existing_member(&mut self, request: JoinGroup, token: Token) {
        let existing_id = self
            .group
            .member(&request.member_id)
            .map(|member| member.id.clone());
        let id = existing_id.unwrap_or_else(|| request.member_id.as_str().into());
        if self.group.is_pending_member(&id) {
            // Only dynamic members receive an id before they join.
            return match request.group_instance_id {
                None => self.add_member(request, id, token),
                Some(_) => {
                    self.respond_joined(token, Joined::error("", ErrorCode::UnknownServerError))
                }
            };
        }
        if let Err(error) = self
            .group
            .validate_member(&id, request.group_instance_id.as_deref())
        {
            return self.respond_joined(token, Joined::error(&id, error));
        }
        let is_unchanged = self
            .group
            .member(&id)
            .is_some_and(|member| member.protocols == request.protocols);
        match self.group.state() {
            State::PreparingRebalance => self.update_member(&id, request, token),
            // The member may not have received the response to its earlier JoinGroup request, so
            // the response is sent again.
            State::CompletingRebalance if is_unchanged => {
                let joined = self.joined(&id, self.members_for(&id));
                self.respond_joined(token, joined);
            }
            // If the leader joins again, it has detected a change that only it can see, such as new
            // partitions of a topic. This requires a rebalance.
            State::Stable if is_unchanged && !self.group.is_leader(&id) => {
                let joined = self.joined(&id, Vec::new());
                self.respond_joined(token, joined);
            }
            State::CompletingRebalance | State::Stable => self.update_member(&id, request, token),
            State::Empty => {
                self.respond_joined(token, Joined::error(&id, ErrorCode::UnknownMemberId))
            }
        }
    }

    fn update_member(&mut self, id: &str, request: JoinGroup, token: Token) {
        let reason = self.reason("member rejoined", &request);
        self.set_terms(id, request.into(), token);
        self.rebalance_or_complete_join(&reason);
    }

    pub(super) fn set_terms(&mut self, id: &str, terms: MemberProperties, token: Token) {
        if let Some(replaced) = self.group.update_member(id, terms, Some(token)) {
            // The client has sent a new request and ignores this response, but its connection may
            // still wait for it.
            self.respond_joined(replaced, Joined::error(id, ErrorCode::RebalanceInProgress));
        }
    }

    fn add_member(&mut self, request: JoinGroup, id: Arc<str>, token: Token) {
        if self.group.is_in(State::PreparingRebalance) && self.group.is_initial_rebalance() {
            self.group.new_member_added = true;
        }
        let reason = self.reason("new member joined", &request);
        let member = Member {
            id: id.clone(),
            instance_id: request.group_instance_id,
            client_id: request.client_id,
            client_host: request.client_host,
            rebalance_timeout_ms: request.rebalance_timeout_ms,
            session_timeout_ms: request.session_timeout_ms,
            protocols: request.protocols,
            assignment: Bytes::new(),
            awaiting_join: Some(token),
            awaiting_sync: None,
            is_new: true,
        };
        self.group.add(member, &request.protocol_type);
        // A new member sends no heartbeats before the join completes, and a disconnect may not be
        // detected. It therefore has a separate timeout.
        self.schedule_session(&id, self.config.new_member_join_timeout_ms);
        self.rebalance_or_complete_join(&reason);
    }

    /// Returns the reason of a rebalance for the log, including the reason that the client sent.
    fn reason(&self, what: &'static str, request: &JoinGroup) -> Cow<'static, str> {
        let client_reason = request
            .reason
            .as_deref()
            .filter(|reason| !reason.is_empty());
        match client_reason.filter(|_| self.group.can_rebalance()) {
            Some(client_reason) => format!("{what}: {client_reason}").into(),
            None => what.into(),
        }
    }
}

impl From<JoinGroup> for MemberProperties {
    fn from(request: JoinGroup) -> Self {
        Self {
            protocols: request.protocols,
            rebalance_timeout_ms: request.rebalance_timeout_ms,
            session_timeout_ms: request.session_timeout_ms,
        }
    }
}
