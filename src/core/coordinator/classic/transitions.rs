//! State transitions of a classic group that several requests share: start of a rebalance, end of
//! the join phase, failure of a member.
//!
//! The *join phase* is the state `PreparingRebalance`, in which the group collects the JoinGroup
//! requests of its members and answers none of them. Three kinds of timers limit the waiting:
//!
//! - The join timer ends the join phase even if some members have not rejoined.
//! - The sync timer removes the members that do not send SyncGroup after the join phase.
//! - A session timer removes one member that has stopped sending heartbeats. It also expires a
//!   *pending member*: an id that was returned with MEMBER_ID_REQUIRED and not used to join yet.
//!
//! A *step* handles one request, timer or completed write. It performs no I/O, but collects records
//! and responses for the caller. A `Token` represents a request that is not answered yet.

use std::sync::Arc;

use bytes::Bytes;
use ottla_activity::{Departure, DepartureCause, Rebalance, Rebalances};
use ottla_base::ErrorCode;
use tracing::info;

use super::group::{ClassicGroup, State};
use super::member::Member;
use crate::command::{Joined, JoinedMember, Response, Synced};
use crate::config::GroupConfig;
use crate::machine::{AfterCommit, Now, Outcome, Token};
use crate::records::Record;
use crate::shard::{GroupShard, Resume};
use crate::timers::Timers;

/// Identifies a timer of a classic group. The first field is the group id.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum TimerKey {
    /// Session timeout of the member or pending member with the given id.
    Session(Arc<str>, Arc<str>),
    /// End of the join phase.
    Join(Arc<str>),
    /// Deadline for the SyncGroup requests of a generation.
    Sync(Arc<str>),
}

/// Step that runs when a timer expires.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum TimerAction {
    EndSession,
    CompleteJoin,
    /// The first rebalance of a group waits for more members, up to a limit.
    CompleteInitialJoin {
        /// Duration of this timer.
        delay_ms: i32,
        /// Time by which the delay may still be extended.
        remaining_ms: i32,
    },
    /// Removes the members that have not sent SyncGroup in time. Applies only to the generation for
    /// which the timer was set.
    ExpireSync {
        generation: i32,
    },
}

impl TimerKey {
    /// Returns all timers that a group may have.
    pub fn all_of(group: &ClassicGroup) -> Vec<Self> {
        let id = &group.id;
        let sessions = group
            .members()
            .map(|member| Self::Session(id.clone(), member.id.clone()));
        sessions
            .chain([Self::Join(id.clone()), Self::Sync(id.clone())])
            .collect()
    }

    pub fn group(&self) -> &Arc<str> {
        match self {
            Self::Session(group, _) | Self::Join(group) | Self::Sync(group) => group,
        }
    }
}

pub(crate) type GroupTimers = Timers<TimerKey, TimerAction>;

/// Context of one step of a classic group: a request, an expired timer, or a completed write.
pub(crate) struct GroupTransition<'a> {
    pub group: &'a mut ClassicGroup,
    pub timers: &'a mut GroupTimers,
    pub rebalances: &'a mut Rebalances,
    pub config: &'a GroupConfig,
    pub now: Now,
    /// Records and responses that the step has produced so far.
    pub out: Outcome<GroupShard>,
}

impl GroupTransition<'_> {
    pub fn respond(&mut self, token: Token, response: Response) {
        self.out.responses.push((token, response));
    }

    pub fn respond_joined(&mut self, token: Token, joined: Joined) {
        self.respond(token, Response::Joined(joined));
    }

    pub fn fail_sync(&mut self, token: Token, error: ErrorCode) {
        self.respond(token, Response::Synced(Synced::error(error)));
    }

    /// Appends a record. One step appends at most one record of a classic group.
    pub fn write(&mut self, record: Record, then: AfterCommit<GroupShard>) {
        debug_assert!(self.out.records.is_empty());
        self.out.records.push(record);
        self.out.then = then;
    }

    /// Appends a record and continues with `resume` when the write has completed or failed.
    pub fn resume_with(&mut self, record: Record, resume: Resume) {
        self.write(record, AfterCommit::Resume(resume));
    }

    /// Runs the action of an expired timer.
    pub fn on_timer(&mut self, key: TimerKey, action: TimerAction) {
        match action {
            TimerAction::EndSession => {
                if let TimerKey::Session(_, member_id) = key {
                    self.end_session(&member_id);
                }
            }
            TimerAction::CompleteJoin => self.complete_join(),
            TimerAction::CompleteInitialJoin {
                delay_ms,
                remaining_ms,
            } => self.complete_initial_join(delay_ms, remaining_ms),
            TimerAction::ExpireSync { generation } => self.expire_pending_sync(generation),
        }
    }

    /// Starts a rebalance. If the group is already in the join phase, checks whether that phase can
    /// end.
    pub fn rebalance_or_complete_join(&mut self, reason: &str) {
        if self.group.can_rebalance() {
            self.prepare_rebalance(reason);
        } else {
            self.maybe_complete_join();
        }
    }

    /// Ends the join phase if all members have joined. The first rebalance of a group waits for its
    /// initial delay instead.
    pub fn maybe_complete_join(&mut self) {
        let is_join_phase = self.group.is_in(State::PreparingRebalance);
        if is_join_phase && !self.group.is_initial_rebalance() && self.group.all_members_joined() {
            self.complete_join();
        }
    }

    /// Starts the join phase. It ends at once if all members have already joined.
    pub fn prepare_rebalance(&mut self, reason: &str) {
        self.report_rebalance(reason);

        // The current generation ends, so the group no longer waits for its SyncGroup requests.
        if self.group.is_in(State::CompletingRebalance) {
            self.fail_assignment(ErrorCode::RebalanceInProgress);
        }
        self.group.pending_sync.clear();
        self.timers.cancel(&TimerKey::Sync(self.group.id.clone()));

        let is_initial = self.group.is_in(State::Empty);
        self.group
            .transition_to(State::PreparingRebalance, self.now.wall_ms);

        if is_initial {
            // The members of an application start at about the same time. The delay lets them join
            // in one rebalance instead of one each (KIP-134).
            let delay_ms = self.config.initial_rebalance_delay_ms;
            // Extensions may use the rest of the rebalance timeout. There is no rest if the delay
            // alone exceeds the timeout.
            let remaining_ms = (self.group.rebalance_timeout_ms() - delay_ms).max(0);
            self.schedule_initial_join(delay_ms, remaining_ms);
        } else if self.group.all_members_joined() {
            self.complete_join();
        } else {
            self.schedule_join(self.group.rebalance_timeout_ms(), TimerAction::CompleteJoin);
        }
    }

    /// Logs the start of a rebalance, and records it for monitoring.
    fn report_rebalance(&mut self, reason: &str) {
        let generation = self.group.generation;
        let members = self.group.members().len();
        info!(
            group = &*self.group.id,
            generation, members, reason, "rebalance started"
        );

        self.rebalances.record(Rebalance {
            group: self.group.id.to_string(),
            time_ms: self.now.wall_ms,
            reason: reason.to_owned(),
        });
    }

    /// Removes a failed member, answers its pending requests, and starts a rebalance.
    pub fn fail_member(&mut self, id: &str) {
        info!(
            group = &*self.group.id,
            member = id,
            "member session expired"
        );
        self.remove_timed_out(id, DepartureCause::SessionTimeout);

        match self.group.state() {
            State::Stable | State::CompletingRebalance => {
                self.rebalance_or_complete_join("a member failed")
            }
            State::PreparingRebalance if self.group.all_members_joined() => self.complete_join(),
            State::PreparingRebalance | State::Empty => {}
        }
    }

    /// Removes a member. Its pending requests fail with UNKNOWN_MEMBER_ID, so a client that is
    /// still alive joins again. The group keeps `departure` if this was its last member.
    pub fn remove_member(&mut self, id: &str, departure: Departure) {
        let session = TimerKey::Session(self.group.id.clone(), id.into());
        self.timers.cancel(&session);

        if let Some(member) = self.group.remove(id) {
            self.fail_requests(&member, "", ErrorCode::UnknownMemberId);
            if self.group.members().len() == 0 {
                self.group.departure = Some(departure);
            }
        }
    }

    fn remove_timed_out(&mut self, id: &str, cause: DepartureCause) {
        self.remove_member(id, Departure::new(cause, self.now.wall_ms));
    }

    /// Fails the pending requests of a member that was removed or replaced. The JoinGroup response
    /// contains `response_member_id`, which is empty for a removed member.
    pub fn fail_requests(&mut self, member: &Member, response_member_id: &str, error: ErrorCode) {
        if let Some(token) = member.awaiting_join {
            self.respond_joined(token, Joined::error(response_member_id, error));
        }
        if let Some(token) = member.awaiting_sync {
            self.fail_sync(token, error);
        }
    }

    /// Fails all pending requests of the group.
    pub fn fail_all_requests(&mut self, error: ErrorCode) {
        self.propagate_assignment(error);

        for id in self.group.member_ids() {
            if let Some(token) = self.group.take_awaiting_join(&id) {
                self.respond_joined(token, Joined::error(&id, error));
            }
        }
    }

    /// Restarts the session timeout of a member. Does nothing if the member does not exist.
    pub fn reset_session(&mut self, member_id: &str) {
        let Some(member) = self.group.member(member_id) else {
            return;
        };

        let id = member.id.clone();
        self.schedule_session(&id, member.session_timeout_ms);
    }

    pub fn reset_all_sessions(&mut self) {
        for id in self.group.member_ids() {
            self.reset_session(&id);
        }
    }

    pub fn schedule_session(&mut self, member_id: &Arc<str>, timeout_ms: i32) {
        let key = TimerKey::Session(self.group.id.clone(), member_id.clone());
        self.schedule(key, timeout_ms, TimerAction::EndSession);
    }

    /// Returns the JoinGroup response for a member.
    pub fn join_response(&self, member_id: &str, members: Vec<JoinedMember>) -> Joined {
        Joined {
            error: ErrorCode::None,
            member_id: member_id.to_owned(),
            generation_id: self.group.generation,
            protocol_type: self.group.protocol_type.clone(),
            protocol_name: self.group.protocol.clone(),
            leader: self.group.leader.as_deref().unwrap_or_default().to_owned(),
            skip_assignment: false,
            members,
        }
    }

    /// Returns the metadata of all members for the selected protocol if the member is the leader,
    /// which needs it to compute the assignment.
    pub fn members_if_leader(&self, member_id: &str) -> Vec<JoinedMember> {
        if !self.group.is_leader(member_id) {
            return Vec::new();
        }

        let protocol = self.group.protocol.as_deref().unwrap_or_default();
        let describe = |member: &Member| JoinedMember {
            member_id: member.id.to_string(),
            group_instance_id: member.instance_id.clone(),
            metadata: member.metadata(protocol),
        };
        self.group.members().map(describe).collect()
    }

    /// Fails the pending SyncGroup requests and clears the assignment of all members.
    pub fn fail_assignment(&mut self, error: ErrorCode) {
        for member in self.group.members_mut() {
            member.assignment = Bytes::new();
        }
        self.propagate_assignment(error);
    }

    /// Responds to all pending SyncGroup requests with `error` and the stored assignment of the
    /// member. `ErrorCode::None` makes these the successful responses that end a rebalance.
    pub fn propagate_assignment(&mut self, error: ErrorCode) {
        // Only a successful response names the protocol.
        let mut protocol_type = None;
        let mut protocol_name = None;
        if error == ErrorCode::None {
            protocol_type = self.group.protocol_type.clone();
            protocol_name = self.group.protocol.clone();
        }

        let mut responded = Vec::new();
        for member in self.group.members_mut() {
            let Some(token) = member.awaiting_sync.take() else {
                continue;
            };

            let synced = Synced {
                error,
                protocol_type: protocol_type.clone(),
                protocol_name: protocol_name.clone(),
                assignment: member.assignment.clone(),
            };
            self.out.responses.push((token, Response::Synced(synced)));
            responded.push(member.id.clone());
        }

        // No heartbeats were expected while the requests were pending. The session timeouts start
        // now.
        for id in responded {
            self.reset_session(&id);
        }
    }

    /// Handles the session timeout of a member, or of an id with which no client has joined.
    fn end_session(&mut self, member_id: &Arc<str>) {
        if self.group.is_pending_member(member_id) {
            self.group.remove(member_id);
            // The join phase also waits for pending members, and this may have been the last one.
            if self.group.is_in(State::PreparingRebalance) && self.group.all_members_joined() {
                self.complete_join();
            }
            return;
        }

        let Some(member) = self.group.member(member_id) else {
            return;
        };
        // A member sends no heartbeats while it waits for a JoinGroup or SyncGroup response. Such a
        // member stays in the group, and its session timer starts again with the response.
        if member.has_satisfied_heartbeat() {
            return;
        }

        self.fail_member(member_id);
    }

    /// Ends the join phase: removes the dynamic members that did not rejoin and starts the next
    /// generation.
    pub fn complete_join(&mut self) {
        self.timers.cancel(&TimerKey::Join(self.group.id.clone()));

        self.remove_absent_dynamic_members();

        let has_members = self.group.members().len() > 0;
        let has_leader = self.group.elect_joined_leader();
        if has_members && !has_leader {
            // Only static members are left and none of them has rejoined, so no member can compute
            // an assignment. The join phase continues until one of them rejoins or their sessions
            // expire.
            self.schedule_join(self.group.rebalance_timeout_ms(), TimerAction::CompleteJoin);
            return;
        }

        self.group.init_next_generation(self.now.wall_ms);
        if has_members {
            self.announce_generation();
        } else {
            self.persist_empty_generation();
        }
    }

    /// Removes the dynamic members that have not rejoined. A static member may just be restarting,
    /// so it stays until its session expires.
    fn remove_absent_dynamic_members(&mut self) {
        let absent: Vec<Arc<str>> = self
            .group
            .members()
            .filter(|member| !member.is_awaiting_join() && !member.is_static())
            .map(|member| member.id.clone())
            .collect();

        for id in absent {
            self.remove_timed_out(&id, DepartureCause::RebalanceTimeout);
        }
    }

    /// Writes a generation without members, for which no SyncGroup will follow. Without this
    /// record, the next coordinator would load the old members.
    fn persist_empty_generation(&mut self) {
        info!(
            group = &*self.group.id,
            generation = self.group.generation,
            "group is empty"
        );

        let record = self.group.metadata_record(|_| Bytes::new());
        self.write(record, AfterCommit::Nothing);
    }

    /// Responds to the pending JoinGroup requests, and starts to wait for SyncGroup from all
    /// members.
    fn announce_generation(&mut self) {
        let generation = self.group.generation;
        let members = self.group.members().len();
        let leader = self.group.leader.as_deref();
        let protocol = self.group.protocol.as_deref();
        debug_assert!(
            leader
                .and_then(|id| self.group.member(id))
                .is_some_and(Member::is_awaiting_join),
            "the leader of a new generation must be a member that has joined"
        );
        info!(
            group = &*self.group.id,
            generation, members, leader, protocol, "rebalance completed"
        );

        for id in self.group.member_ids() {
            if let Some(token) = self.group.take_awaiting_join(&id) {
                let joined = self.join_response(&id, self.members_if_leader(&id));
                self.respond_joined(token, joined);
            }
            self.reset_session(&id);
            if let Some(member) = self.group.member_mut(&id) {
                member.is_new = false;
            }
            self.group.pending_sync.insert(id);
        }
        debug_assert_eq!(self.group.awaiting_join_count(), 0);
        debug_assert_eq!(
            self.group.pending_sync.len(),
            members,
            "a new generation must wait for SyncGroup from exactly its members"
        );

        let key = TimerKey::Sync(self.group.id.clone());
        let timeout_ms = self.group.rebalance_timeout_ms();
        self.schedule(key, timeout_ms, TimerAction::ExpireSync { generation });
    }

    /// Ends the initial rebalance delay, or extends it if another member has joined in the
    /// meantime.
    ///
    /// `delay_ms` is the duration of the timer that has just expired. `remaining_ms` is the part of
    /// the rebalance timeout that is left for extensions, so a stream of new members cannot delay
    /// the first generation forever.
    fn complete_initial_join(&mut self, delay_ms: i32, remaining_ms: i32) {
        if !self.group.new_member_added || remaining_ms == 0 {
            return self.complete_join();
        }

        self.group.new_member_added = false;

        // An extension lasts one full delay, or the remaining time if that is shorter.
        let next_delay_ms = self.config.initial_rebalance_delay_ms.min(remaining_ms);
        // Only the last timer can be shorter, so `delay_ms` is a full delay. Deducting it leaves no
        // time after a shortened extension.
        let next_remaining_ms = (remaining_ms - delay_ms).max(0);
        self.schedule_initial_join(next_delay_ms, next_remaining_ms);
    }

    /// Removes the members that joined but did not send SyncGroup in time.
    fn expire_pending_sync(&mut self, generation: i32) {
        // The timer is obsolete if another rebalance has started or all requests have arrived. A
        // stable group still counts, because the leader's request alone makes the group stable.
        let is_current = generation == self.group.generation;
        let expects_sync = matches!(
            self.group.state(),
            State::CompletingRebalance | State::Stable
        );
        if !is_current || !expects_sync || self.group.pending_sync.is_empty() {
            return;
        }

        for id in std::mem::take(&mut self.group.pending_sync) {
            self.remove_timed_out(&id, DepartureCause::RebalanceTimeout);
        }
        self.prepare_rebalance("members did not send SyncGroup in time");
    }

    fn schedule_initial_join(&mut self, delay_ms: i32, remaining_ms: i32) {
        let action = TimerAction::CompleteInitialJoin {
            delay_ms,
            remaining_ms,
        };
        self.schedule_join(delay_ms, action);
    }

    fn schedule_join(&mut self, delay_ms: i32, action: TimerAction) {
        self.schedule(TimerKey::Join(self.group.id.clone()), delay_ms, action);
    }

    fn schedule(&mut self, key: TimerKey, delay_ms: i32, action: TimerAction) {
        let at_ms = self.now.uptime_ms + i64::from(delay_ms);
        self.timers.schedule(key, at_ms, action);
    }
}
