//! Timeouts of the members of all *modern* groups: consumer, share and streams groups.
//!
//! A member is removed when one of its timers expires. Timers are kept in memory only, and start
//! again when a partition is loaded.
//!
//! A removal is a *step* of the group: a batch of records that takes effect when it is committed. A
//! group has at most one such write in flight. `GroupShard` is the coordinator of one
//! `__consumer_offsets` partition.

use std::sync::Arc;

use super::{GroupOutcome, GroupType, LEAVE_STATIC_EPOCH, Member, MemberState, ModernGroup};
use crate::machine::{Now, Outcome};
use crate::shard::GroupShard;
use crate::timers::Timers;
use crate::{share, streams};

/// Retry interval of an expired timer while records of its group are being written.
pub(crate) const TIMER_RETRY_MS: i64 = 100;

/// The event that a timer waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Wait {
    /// Session timeout.
    Session,
    /// Time for a member to revoke partitions or tasks.
    Revocation,
    /// Time for a member of the classic protocol to rejoin after a heartbeat response requested it.
    Join,
    /// Time for a member of the classic protocol to send SyncGroup after a join.
    Sync,
    /// Initial rebalance delay of a streams group.
    FirstAssignment,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct TimerKey {
    wait: Wait,
    group: Arc<str>,
    /// The member id. The initial rebalance delay belongs to no member and repeats the group id
    /// here.
    member: Arc<str>,
}

/// For a revocation timer, the member epoch in which the revocation was requested; `None` for all
/// other timers. A revocation timer has no effect once the member has left that epoch.
type RevocationEpoch = Option<i32>;

/// The timers of all modern groups of a shard.
#[derive(Debug, Default)]
pub(crate) struct MemberTimers {
    timers: Timers<TimerKey, RevocationEpoch>,
}

impl MemberTimers {
    pub fn next_deadline_ms(&self) -> Option<i64> {
        self.timers.next_deadline_ms()
    }

    /// Starts a timer that does not depend on the member epoch, or extends it.
    pub fn start(
        &mut self,
        wait: Wait,
        group: &Arc<str>,
        member: &Arc<str>,
        timeout_ms: i32,
        now: Now,
    ) {
        let at_ms = now.uptime_ms + i64::from(timeout_ms);
        self.timers.schedule(key(wait, group, member), at_ms, None);
    }

    /// Starts the revocation timeout if the member has something to revoke, and cancels it
    /// otherwise.
    pub fn update_revocation<T: GroupType>(
        &mut self,
        group: &Arc<str>,
        member: &Member<T>,
        now: Now,
    ) {
        let key = key(Wait::Revocation, group, &member.id);
        if member.state == MemberState::UnrevokedPartitions {
            let at_ms = now.uptime_ms + i64::from(member.rebalance_timeout_ms);
            self.timers.schedule(key, at_ms, Some(member.epoch));
        } else {
            self.timers.cancel(&key);
        }
    }

    /// Starts the join timeout. It begins with the first heartbeat response that requests a rejoin,
    /// and later ones do not extend it.
    pub fn await_rejoin<T: GroupType>(&mut self, group: &Arc<str>, member: &Member<T>, now: Now) {
        if self.is_running(Wait::Join, group, &member.id) {
            return;
        }

        let timeout_ms = member.rebalance_timeout_ms;
        self.start(Wait::Join, group, &member.id, timeout_ms, now);
    }

    pub fn is_running(&self, wait: Wait, group: &Arc<str>, member: &Arc<str>) -> bool {
        self.timers.is_scheduled(&key(wait, group, member))
    }

    pub fn cancel(&mut self, wait: Wait, group: &Arc<str>, member: &Arc<str>) {
        self.timers.cancel(&key(wait, group, member));
    }

    /// Starts the session of a loaded member, and the timeout of a revocation that is in progress.
    fn restart<T: GroupType>(
        &mut self,
        group: &Arc<str>,
        member: &Member<T>,
        session_timeout_ms: i32,
        now: Now,
    ) {
        self.start(Wait::Session, group, &member.id, session_timeout_ms, now);

        // A static member that has left during a revocation keeps that state, but has nothing to
        // revoke any more.
        if member.epoch != LEAVE_STATIC_EPOCH {
            self.update_revocation(group, member, now);
        }
    }

    /// Schedules an expired timer again, after a short delay.
    fn retry(&mut self, key: TimerKey, epoch: RevocationEpoch, now: Now) {
        self.timers
            .schedule(key, now.uptime_ms + TIMER_RETRY_MS, epoch);
    }

    /// Cancels all timers of a removed member.
    pub fn cancel_all(&mut self, group: &str, member: &str) {
        let group: Arc<str> = group.into();
        let member: Arc<str> = member.into();
        for wait in [Wait::Session, Wait::Revocation, Wait::Join, Wait::Sync] {
            self.cancel(wait, &group, &member);
        }
    }
}

fn key(wait: Wait, group: &Arc<str>, member: &Arc<str>) -> TimerKey {
    TimerKey {
        wait,
        group: group.clone(),
        member: member.clone(),
    }
}

impl GroupShard {
    /// Handles one expired timer, if any.
    pub(crate) fn expire_member(&mut self, now: Now) -> Option<Outcome<Self>> {
        let (key, epoch) = self.member_timers.timers.pop_due(now.uptime_ms)?;

        // A group executes one step at a time, so the timer waits for the write in flight.
        if self.is_writing(&key.group) {
            self.member_timers.retry(key, epoch, now);
            return Some(Outcome::default());
        }

        let outcome = match key.wait {
            Wait::FirstAssignment => self.first_assignment(key.group, now),
            Wait::Session | Wait::Revocation | Wait::Join | Wait::Sync => {
                self.on_member_timeout(key, epoch, now)
            }
        };
        Some(outcome)
    }

    /// Starts the write that removes the member of an expired timer, if the timer still applies.
    fn on_member_timeout(
        &mut self,
        key: TimerKey,
        epoch: RevocationEpoch,
        now: Now,
    ) -> Outcome<Self> {
        let Some(mut step) = self.removal_step(&key, epoch, now) else {
            return Outcome::default();
        };
        step.timed_out = Some((key.member.clone(), key.wait));
        let id = key.group.clone();

        // The timer is scheduled again, so that the removal is retried if the write fails. A
        // successful write cancels all timers of the member.
        self.member_timers.retry(key, epoch, now);
        self.write_outcome(id, step)
    }

    /// Returns the step that removes a member whose timer has expired, or `None` if the member has
    /// left or has revoked its partitions.
    fn removal_step(
        &self,
        key: &TimerKey,
        epoch: RevocationEpoch,
        now: Now,
    ) -> Option<GroupOutcome> {
        if let Some(group) = self.consumer.groups.get(&key.group) {
            let member = timed_out_member(group, key, epoch)?;
            return Some(self.consumer_removal(group, &[member], now));
        }

        if let Some(group) = self.streams.groups.get(&key.group) {
            let member = timed_out_member(group, key, epoch)?;
            return Some(GroupOutcome::records(streams::removal(group, member)));
        }

        let group = self.share.groups.get(&key.group)?;
        let member = timed_out_member(group, key, epoch)?;
        let records = share::removal(group, member, &self.topics);
        Some(GroupOutcome::records(records))
    }

    /// Restarts the sessions and revocation timeouts after loading. Without topic metadata,
    /// heartbeats cannot be processed, so no member may expire; `set_topics` calls this again when
    /// the metadata arrives.
    pub(crate) fn restart_member_timers(&mut self, now: Now) {
        if self.has_no_topics() {
            return;
        }

        for (id, group) in &self.consumer.groups {
            let timeout_ms = self.managed_config(id).consumer.session_timeout_ms;
            for member in group.members() {
                // A member of the classic protocol has its own session timeout, and needs no
                // revocation timer: its next heartbeat is told to rejoin, which starts the join
                // timer.
                if let Some(classic_timeout_ms) = member.classic_session_timeout_ms() {
                    self.member_timers.start(
                        Wait::Session,
                        id,
                        &member.id,
                        classic_timeout_ms,
                        now,
                    );
                } else {
                    self.member_timers.restart(id, member, timeout_ms, now);
                }
            }
        }

        for (id, group) in &self.streams.groups {
            let timeout_ms = self.managed_config(id).streams.session_timeout_ms;
            for member in group.members() {
                self.member_timers.restart(id, member, timeout_ms, now);
            }
        }

        for (id, group) in &self.share.groups {
            let timeout_ms = self.managed_config(id).share.session_timeout_ms;
            for member in group.members() {
                self.member_timers.restart(id, member, timeout_ms, now);
            }
        }
    }
}

/// Returns the member of an expired timer, if it still exists and the timer still applies.
fn timed_out_member<'a, T: GroupType>(
    group: &'a ModernGroup<T>,
    key: &TimerKey,
    epoch: RevocationEpoch,
) -> Option<&'a Member<T>> {
    let member = group.member(&key.member)?;

    // Only a revocation timer has an epoch. A member that has left this epoch has completed the
    // revocation, or has left the group temporarily. The timer also runs if the write that was to
    // start the revocation has failed.
    let is_revoking = member.state == MemberState::UnrevokedPartitions;
    if epoch.is_some_and(|epoch| member.epoch != epoch || !is_revoking) {
        return None;
    }

    Some(member)
}
