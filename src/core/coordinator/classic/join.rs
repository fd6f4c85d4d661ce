//! JoinGroup: admission of members, their ids, and the rebalances that a join triggers.
//!
//! A rebalance of a classic group starts with the *join phase*, the state `PreparingRebalance`. The
//! group holds the JoinGroup requests, each represented by its `Token`, and answers them together
//! when the phase ends. A *pending member* is an id that was returned with MEMBER_ID_REQUIRED and
//! not used to join yet.

use std::borrow::Cow;
use std::sync::Arc;

use bytes::Bytes;
use ottla_activity::{Departure, DepartureCause};
use ottla_base::ErrorCode;

use super::group::{MemberProperties, State};
use super::member::{Member, protocols_bytes};
use super::transitions::GroupTransition;
use crate::command::{JoinGroup, Joined};
use crate::machine::Token;

impl GroupTransition<'_> {
    /// Handles JoinGroup. If the member takes part in a rebalance, the response is sent at the end
    /// of the join phase.
    pub fn join(&mut self, request: JoinGroup, token: Token) {
        if !self.has_capacity_for(&request.member_id) || !self.has_memory_for(&request) {
            // If the sender is already a member, it loses its membership. The empty member id in
            // the response reflects that.
            let departure = Departure::new(DepartureCause::Left, self.now.wall_ms);
            self.remove_member(&request.member_id, departure);
            return self.respond_joined(token, Joined::error("", ErrorCode::GroupMaxSizeReached));
        }

        let is_supported = self
            .group
            .supports(&request.protocol_type, &request.protocols);
        if !is_supported {
            let joined = Joined::error(&request.member_id, ErrorCode::InconsistentGroupProtocol);
            return self.respond_joined(token, joined);
        }

        if request.member_id.is_empty() {
            self.join_new_member(request, token)
        } else {
            self.join_existing_member(request, token)
        }
    }

    /// Checks `group.max.size`.
    ///
    /// A group can exceed the limit if the setting was lowered. During the join phase, only the
    /// members that have rejoined count, so the first `max_size` members stay and the later ones
    /// are rejected. In the other states, existing members are always accepted.
    fn has_capacity_for(&self, member_id: &str) -> bool {
        let max_size = self.config.max_size;
        match self.group.state() {
            State::Empty => true,
            State::PreparingRebalance => {
                let member = self.group.member(member_id);
                let has_joined = member.is_some_and(Member::is_awaiting_join);
                has_joined || self.group.awaiting_join_count() < max_size
            }
            State::CompletingRebalance | State::Stable => {
                self.group.has_member(member_id) || self.group.members().len() < max_size
            }
        }
    }

    /// Checks that the group stays within its memory limit. Members and pending ids stay in memory
    /// for minutes after their connection is closed.
    fn has_memory_for(&self, request: &JoinGroup) -> bool {
        // A member that rejoins replaces its old metadata, so the old size does not count.
        let existing = self.group.member(&request.member_id);
        let others_bytes = self.group.size_bytes() - existing.map_or(0, Member::size_bytes);
        let new_bytes = request.client_id.len() + protocols_bytes(&request.protocols);
        others_bytes + new_bytes <= self.config.size_bytes_max
    }

    /// Handles a request without a member id. A known instance id identifies a static member that
    /// has restarted.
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

    /// Adds a dynamic member, or only returns its id.
    ///
    /// A client that disconnects before it receives its id would leave a member without a client
    /// behind. The client therefore receives the id first, and becomes a member when it joins again
    /// with this id (KIP-394).
    fn join_new_dynamic_member(&mut self, request: JoinGroup, new_id: Arc<str>, token: Token) {
        if !request.requires_known_member_id {
            return self.add_member(request, new_id, token);
        }

        // The session timer discards the id if the client never returns.
        self.group.add_pending_member(new_id.clone());
        self.schedule_session(&new_id, request.session_timeout_ms);
        self.respond_joined(token, Joined::error(&new_id, ErrorCode::MemberIdRequired));
    }

    /// Handles a request with a member id, which belongs to a member or was returned with
    /// MEMBER_ID_REQUIRED.
    fn join_existing_member(&mut self, request: JoinGroup, token: Token) {
        // The id of a known member is shared instead of being allocated again.
        let id: Arc<str> = match self.group.member(&request.member_id) {
            Some(member) => member.id.clone(),
            None => request.member_id.as_str().into(),
        };
        if self.group.is_pending_member(&id) {
            return self.join_pending_member(request, id, token);
        }

        let instance_id = request.group_instance_id.as_deref();
        if let Err(error) = self.group.validate_member(&id, instance_id) {
            return self.respond_joined(token, Joined::error(&id, error));
        }

        let member = self.group.member(&id);
        let is_unchanged = member.is_some_and(|member| member.protocols == request.protocols);
        match self.group.state() {
            State::PreparingRebalance => self.rejoin(&id, request, token),

            // The member may not have received the response to its earlier JoinGroup request, so
            // the response is sent again.
            State::CompletingRebalance if is_unchanged => {
                let joined = self.join_response(&id, self.members_if_leader(&id));
                self.respond_joined(token, joined);
            }

            // A follower with unchanged metadata receives the current generation. The leader does
            // not take this shortcut: it rejoins when it detects a change that the coordinator
            // cannot see, such as new partitions of a topic, and that requires a rebalance.
            State::Stable if is_unchanged && !self.group.is_leader(&id) => {
                let joined = self.join_response(&id, Vec::new());
                self.respond_joined(token, joined);
            }

            State::CompletingRebalance | State::Stable => self.rejoin(&id, request, token),
            State::Empty => {
                self.respond_joined(token, Joined::error(&id, ErrorCode::UnknownMemberId))
            }
        }
    }

    /// Adds a member that joins with the id that it received with MEMBER_ID_REQUIRED.
    fn join_pending_member(&mut self, request: JoinGroup, id: Arc<str>, token: Token) {
        // Only dynamic members receive an id before they join.
        if request.group_instance_id.is_some() {
            return self.respond_joined(token, Joined::error("", ErrorCode::UnknownServerError));
        }

        self.add_member(request, id, token);
    }

    /// Adds an existing member to the join phase, and starts a rebalance if necessary.
    fn rejoin(&mut self, id: &str, request: JoinGroup, token: Token) {
        let reason = self.rebalance_reason("member rejoined", &request);
        self.update_member(id, request.into(), token);
        self.rebalance_or_complete_join(&reason);
    }

    /// Updates the properties of a member and makes `token` its pending JoinGroup request.
    pub(super) fn update_member(&mut self, id: &str, properties: MemberProperties, token: Token) {
        let replaced = self.group.update_member(id, properties, Some(token));

        // The client ignores the response to its earlier request, but its connection may still wait
        // for it.
        if let Some(replaced) = replaced {
            self.respond_joined(replaced, Joined::error(id, ErrorCode::RebalanceInProgress));
        }
    }

    /// Adds a new member to the join phase, and starts a rebalance if necessary.
    fn add_member(&mut self, request: JoinGroup, id: Arc<str>, token: Token) {
        // The first rebalance of a group waits for further members, and extends that wait while
        // they keep arriving (`group.initial.rebalance.delay.ms`).
        if self.group.is_in(State::PreparingRebalance) && self.group.is_initial_rebalance() {
            self.group.new_member_added = true;
        }

        let reason = self.rebalance_reason("new member joined", &request);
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
    fn rebalance_reason(&self, cause: &'static str, request: &JoinGroup) -> Cow<'static, str> {
        let client_reason = request.reason.as_deref().unwrap_or_default();

        // During the join phase no rebalance starts, so the text would not be used.
        if client_reason.is_empty() || !self.group.can_rebalance() {
            return cause.into();
        }

        format!("{cause}: {client_reason}").into()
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
