//! One step of a classic group: the group, and the state that the step may change.
//!
//! Contains the transitions that several requests share: start of a rebalance, end of the join
//! phase, failure of a member.

use std::sync::Arc;

use bytes::Bytes;
use ottla_activity::{Rebalance, Rebalances};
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

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum TimerKey {
    /// Group and member.
    Session(Arc<str>, Arc<str>),
    Join(Arc<str>),
    Sync(Arc<str>),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum TimerAction {
    EndSession,
    CompleteJoin,
    /// The first rebalance of a group waits for more members, up to a limit.
    CompleteInitialJoin {
        delay_ms: i32,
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

pub(crate) struct GroupTransition<'a> {
    pub group: &'a mut ClassicGroup,
    pub timers: &'a mut GroupTimers,
    pub rebalances: &'a mut Rebalances,
    pub config: &'a GroupConfig,
    pub now: Now,
    pub out: Outcome<GroupShard>,
}

impl GroupTransition<'_> {
    pub fn respond(&mut self, token: Token, response: Response) {
        self.out.responses.push((token, response));
    }

    pub fn respond_joined(&mut self, token: Token, joined: Joined) {
        self.respond(token, Response::Joined(joined));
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

    pub fn on_timer(&mut self, key: TimerKey, action: TimerAction) {
        match (key, action) {
            (TimerKey::Session(_, member_id), _) => self.end_session(&member_id),
            (
                _,
                TimerAction::CompleteInitialJoin {
                    delay_ms,
                    remaining_ms,
                },
            ) => {
                self.complete_initial_join(delay_ms, remaining_ms);
            }
            (_, TimerAction::ExpireSync { generation }) => self.expire_pending_sync(generation),
            (_, TimerAction::CompleteJoin | TimerAction::EndSession) => self.complete_join(),
        }
    }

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
        let preparing = self.group.is_in(State::PreparingRebalance);
        if preparing && !self.group.is_initial_rebalance() && self.group.all_members_joined() {
            self.complete_join();
        }
    }

    pub fn prepare_rebalance(&mut self, reason: &str) {
        let (generation, members) = (self.group.generation, self.group.members().len());
        info!(
            group = &*self.group.id,
            generation, members, reason, "rebalance started"
        );
        self.rebalances.record(Rebalance {
            group: self.group.id.to_string(),
            time_ms: self.now.wall_ms,
            reason: reason.to_owned(),
        });
        if self.group.is_in(State::CompletingRebalance) {
            self.fail_assignment(ErrorCode::RebalanceInProgress);
        }
        self.group.pending_sync.clear();
        self.timers.cancel(&TimerKey::Sync(self.group.id.clone()));
        let is_initial = self.group.is_in(State::Empty);
        self.group
            .transition_to(State::PreparingRebalance, self.now.wall_ms);
        if is_initial {
            let delay_ms = self.config.initial_rebalance_delay_ms;
            let remaining_ms = (self.group.rebalance_timeout_ms() - delay_ms).max(0);
            self.schedule_join(
                delay_ms,
                TimerAction::CompleteInitialJoin {
                    delay_ms,
                    remaining_ms,
                },
            );
        } else if self.group.all_members_joined() {
            self.complete_join();
        } else {
            self.schedule_join(self.group.rebalance_timeout_ms(), TimerAction::CompleteJoin);
        }
    }

    /// Removes a failed member, answers its pending requests, and starts a rebalance.
    pub fn fail_member(&mut self, id: &str) {
        info!(
            group = &*self.group.id,
            member = id,
            "member session expired"
        );
        self.remove_member(id);
        match self.group.state() {
            State::Stable | State::CompletingRebalance => {
                self.rebalance_or_complete_join("a member failed")
            }
            State::PreparingRebalance if self.group.all_members_joined() => self.complete_join(),
            State::PreparingRebalance | State::Empty => {}
        }
    }

    /// Removes a member. Its pending requests fail with UNKNOWN_MEMBER_ID, so a client that is
    /// still alive joins again.
    pub fn remove_member(&mut self, id: &str) {
        self.timers
            .cancel(&TimerKey::Session(self.group.id.clone(), id.into()));
        let Some(member) = self.group.remove(id) else {
            return;
        };
        self.fail_requests(&member, "", ErrorCode::UnknownMemberId);
    }

    pub fn fail_requests(&mut self, member: &Member, member_id: &str, error: ErrorCode) {
        if let Some(token) = member.awaiting_join {
            self.respond_joined(token, Joined::error(member_id, error));
        }
        if let Some(token) = member.awaiting_sync {
            self.respond(token, Response::Synced(Synced::error(error)));
        }
    }

    /// Fails all pending requests of the group.
    pub fn fail_all_requests(&mut self, error: ErrorCode) {
        self.propagate_assignment(error);
        let ids: Vec<Arc<str>> = self
            .group
            .members()
            .map(|member| member.id.clone())
            .collect();
        for id in ids {
            if let Some(token) = self.group.take_awaiting_join(&id) {
                self.respond_joined(token, Joined::error(&id, error));
            }
        }
    }

    pub fn reset_session(&mut self, member_id: &str) {
        let Some(member) = self.group.member(member_id) else {
            return;
        };
        let (id, timeout_ms) = (member.id.clone(), member.session_timeout_ms);
        self.schedule_session(&id, timeout_ms);
    }

    pub fn schedule_session(&mut self, member_id: &Arc<str>, timeout_ms: i32) {
        let key = TimerKey::Session(self.group.id.clone(), member_id.clone());
        self.timers
            .schedule(key, self.at(timeout_ms), TimerAction::EndSession);
    }

    /// Returns the JoinGroup response for a member.
    pub fn joined(&self, member_id: &str, members: Vec<JoinedMember>) -> Joined {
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
    pub fn members_for(&self, member_id: &str) -> Vec<JoinedMember> {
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

    /// Responds to all pending SyncGroup requests.
    pub fn propagate_assignment(&mut self, error: ErrorCode) {
        let (protocol_type, protocol_name) = match error {
            ErrorCode::None => (
                self.group.protocol_type.clone(),
                self.group.protocol.clone(),
            ),
            _ => (None, None),
        };
        let mut responded = Vec::new();
        for member in self.group.members_mut() {
            let Some(token) = member.awaiting_sync.take() else {
                continue;
            };
            responded.push(member.id.clone());
            let synced = Synced {
                error,
                protocol_type: protocol_type.clone(),
                protocol_name: protocol_name.clone(),
                assignment: member.assignment.clone(),
            };
            self.out.responses.push((token, Response::Synced(synced)));
        }
        // No heartbeats were expected while the requests were pending. The session timeouts start
        // now.
        for id in responded {
            self.reset_session(&id);
        }
    }

    fn end_session(&mut self, member_id: &Arc<str>) {
        if self.group.is_pending_member(member_id) {
            self.group.remove(member_id);
            if self.group.is_in(State::PreparingRebalance) && self.group.all_members_joined() {
                self.complete_join();
            }
            return;
        }
        let failed = self
            .group
            .member(member_id)
            .is_some_and(|member| !member.has_satisfied_heartbeat());
        if failed {
            self.fail_member(member_id);
        }
    }

    /// Ends the join phase: removes the dynamic members that did not rejoin and starts the next
    /// generation.
    pub fn complete_join(&mut self) {
        self.timers.cancel(&TimerKey::Join(self.group.id.clone()));
        let missing = |member: &&Member| !member.is_awaiting_join() && !member.is_static();
        let missing: Vec<Arc<str>> = self
            .group
            .members()
            .filter(missing)
            .map(|member| member.id.clone())
            .collect();
        for id in missing {
            self.remove_member(&id);
        }
        let has_members = self.group.members().len() > 0;
        if !self.group.elect_joined_leader() && has_members {
            // Only static members are left and none of them has joined. The group waits until their
            // sessions expire.
            self.schedule_join(self.group.rebalance_timeout_ms(), TimerAction::CompleteJoin);
            return;
        }
        self.group.init_next_generation(self.now.wall_ms);
        if has_members {
            self.announce_generation();
        } else {
            info!(
                group = &*self.group.id,
                generation = self.group.generation,
                "group is empty"
            );
            let record = self.group.metadata_record(|_| Bytes::new());
            self.write(record, AfterCommit::Nothing);
        }
    }

    fn announce_generation(&mut self) {
        let (generation, members) = (self.group.generation, self.group.members().len());
        let (leader, protocol) = (self.group.leader.as_deref(), self.group.protocol.as_deref());
        info!(
            group = &*self.group.id,
            generation, members, leader, protocol, "rebalance completed"
        );
        let ids: Vec<Arc<str>> = self
            .group
            .members()
            .map(|member| member.id.clone())
            .collect();
        for id in ids {
            if let Some(token) = self.group.take_awaiting_join(&id) {
                let joined = self.joined(&id, self.members_for(&id));
                self.respond_joined(token, joined);
            }
            self.reset_session(&id);
            if let Some(member) = self.group.member_mut(&id) {
                member.is_new = false;
            }
            self.group.pending_sync.insert(id);
        }
        let key = TimerKey::Sync(self.group.id.clone());
        let action = TimerAction::ExpireSync {
            generation: self.group.generation,
        };
        self.timers
            .schedule(key, self.at(self.group.rebalance_timeout_ms()), action);
    }

    fn complete_initial_join(&mut self, delay_ms: i32, remaining_ms: i32) {
        if !self.group.new_member_added || remaining_ms == 0 {
            return self.complete_join();
        }
        self.group.new_member_added = false;
        let next_ms = self.config.initial_rebalance_delay_ms.min(remaining_ms);
        let left_ms = (remaining_ms - delay_ms).max(0);
        self.schedule_join(
            next_ms,
            TimerAction::CompleteInitialJoin {
                delay_ms: next_ms,
                remaining_ms: left_ms,
            },
        );
    }

    /// Removes the members that joined but did not send SyncGroup in time.
    fn expire_pending_sync(&mut self, generation: i32) {
        let is_waiting = matches!(
            self.group.state(),
            State::CompletingRebalance | State::Stable
        );
        if generation != self.group.generation || !is_waiting || self.group.pending_sync.is_empty()
        {
            return;
        }
        for id in std::mem::take(&mut self.group.pending_sync) {
            self.remove_member(&id);
        }
        self.prepare_rebalance("members did not send SyncGroup in time");
    }

    fn schedule_join(&mut self, delay_ms: i32, action: TimerAction) {
        self.timers.schedule(
            TimerKey::Join(self.group.id.clone()),
            self.at(delay_ms),
            action,
        );
    }

    fn at(&self, delay_ms: i32) -> i64 {
        self.now.uptime_ms + i64::from(delay_ms)
    }
}
