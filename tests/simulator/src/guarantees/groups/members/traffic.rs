//! What the requests and responses have shown about each member.
//!
//! A request counts as soon as any node has read it, because it may take effect at any later time.
//! A response counts only if it comes from the current leader.

use std::collections::BTreeMap;
use std::time::Duration;

use super::calls::{Body, Call};
use super::state::{Kind, Member};
use crate::load::members::{JOIN_EPOCH, LEAVE_EPOCH, Partitions, Timeouts};

/// A node may process requests of different connections out of order if it reads them within this
/// time.
pub const REORDERING_MAX: Duration = Duration::from_secs(1);

/// The traffic of one member id.
#[derive(Debug, Default)]
pub struct Trace {
    /// The time of the last request or response.
    pub last_seen: Duration,
    /// The number of requests that may change the member, and that the coordinator may still have
    /// to execute.
    pub open_changes: usize,
    /// The id of the last of these requests.
    last_change: u64,
    /// The arrival of the last JoinGroup request.
    pub joined_at: Duration,
    pub has_left: bool,

    /// The partitions that the member has received, and has not reported as revoked.
    pub held: Partitions,
    /// The last assignment that a member of the consumer protocol has received, if it is certain.
    pub last_assignment: Option<Partitions>,
    /// The arrival of the request with which a static member has obtained its instance id.
    pub claimed_at: Option<Duration>,

    /// The session timeout has started at this time or later.
    pub session_from: Duration,
    /// No rebalance timeout has started before this time.
    pub rebalance_from: Duration,
    /// Whether a member of the classic protocol has received an assignment since its last join.
    pub is_synced: bool,
    /// When a consumer group has first asked a classic member to join again.
    pub asked_to_rejoin_at: Option<Duration>,
    /// When the last record with the assignment of the member was written.
    pub reassigned_at: Duration,
}

#[derive(Default)]
pub struct Traffic {
    /// The time of the coordinator's first verdict after a write, in each of its leader epochs.
    pub first_verdicts: BTreeMap<i32, Duration>,
    pub traces: BTreeMap<String, Trace>,
    /// The arrivals of the requests that claim or remove each instance id.
    claims: BTreeMap<String, Vec<Duration>>,
    /// The assignments in SyncGroup requests, by generation and sender.
    pub proposals: BTreeMap<(i32, String), Vec<BTreeMap<String, Partitions>>>,

    /// The arrival of the last JoinGroup or SyncGroup request.
    pub rebalanced_at: Duration,
    /// The last time at which the group may have been created or converted, which restarts all its
    /// timers.
    pub converted_at: Duration,
}

impl Traffic {
    pub fn trace(&mut self, member: &str) -> &mut Trace {
        self.traces.entry(member.to_owned()).or_default()
    }

    /// Records the arrival of a request. `kind` is the current kind of the group.
    pub fn receive(&mut self, call: &Call, request_id: u64, kind: Kind, now: Duration) {
        if let Some(instance) = call.instance.as_ref().filter(|_| call.claims_instance()) {
            self.claims.entry(instance.clone()).or_default().push(now);
        }
        match &call.body {
            Body::Join { .. } => self.rebalanced_at = now,
            Body::Sync(assignments) => {
                self.rebalanced_at = now;
                let key = (call.epoch, call.member.clone());
                self.proposals
                    .entry(key)
                    .or_default()
                    .push(assignments.clone());
            }
            Body::ConsumerHeartbeat { .. } if call.epoch == JOIN_EPOCH && kind == Kind::Classic => {
                self.converted_at = now;
            }
            _ => {}
        }

        if !call.member.is_empty() {
            self.trace(&call.member).receive(call, request_id, now);
        }
    }

    /// Returns the arrival of the last request that may have replaced a static member.
    pub fn last_claim(&self) -> Option<Duration> {
        self.claims
            .values()
            .filter_map(|it| it.last())
            .max()
            .copied()
    }

    /// Returns whether a response has given an instance id to this member.
    pub fn has_claimed(&self, id: &str) -> bool {
        self.traces
            .get(id)
            .is_some_and(|it| it.claimed_at.is_some())
    }

    /// Returns the earliest time at which a coordinator may remove a member from a group of this
    /// kind. It has become the leader at `leader_since`, and then restarts all timers.
    pub fn earliest_removal(
        &self,
        (id, member): (&String, &Member),
        kind: Kind,
        timeouts: Timeouts,
        leader_since: Duration,
    ) -> Duration {
        let Some(trace) = self.traces.get(id) else {
            return Duration::ZERO;
        };
        if trace.has_left || self.may_be_replaced(member, trace) {
            return Duration::ZERO;
        }

        // A static member survives the end of the join phase, but not the deadline for SyncGroup.
        let survives_join = kind == Kind::Classic && member.instance.is_some() && trace.is_synced;
        let rebalance = timeouts.rebalance * if survives_join { 2 } else { 1 };

        let session_end = trace.session_from.max(leader_since) + session_timeout(member, timeouts);
        let rebalance_end = trace.rebalance_from.max(leader_since) + rebalance;

        // The timers of a coordinator count whole milliseconds.
        session_end.min(rebalance_end) - Duration::from_millis(1)
    }

    fn may_be_replaced(&self, member: &Member, trace: &Trace) -> bool {
        let Some(instance) = &member.instance else {
            return false;
        };
        let Some(claimed_at) = trace.claimed_at else {
            return true;
        };

        // One of the claims is that of the member itself.
        let claims = self.claims.get(instance).into_iter().flatten().rev();
        claims
            .take_while(|at| **at + REORDERING_MAX >= claimed_at)
            .count()
            > 1
    }
}

impl Trace {
    fn receive(&mut self, call: &Call, request_id: u64, now: Duration) {
        self.last_seen = now;
        match &call.body {
            Body::Join { owned, .. } => {
                self.held.retain(|partition| owned.contains(partition));
                self.joined_at = now;
                self.is_synced = false;
                self.asked_to_rejoin_at = None;
            }
            Body::ConsumerHeartbeat { .. } if call.epoch < 0 => {
                self.held.clear();
                self.has_left |= call.epoch == LEAVE_EPOCH;
            }
            Body::ConsumerHeartbeat {
                owned: Some(owned), ..
            } => self.held.retain(|partition| owned.contains(partition)),
            Body::Leave => self.has_left = true,
            _ => {}
        }

        if may_change_member(call) {
            self.open_changes += 1;
            self.last_change = request_id;
        }
    }

    /// Returns whether no other request may have changed the member since this one has arrived.
    pub fn is_unchanged_since(&self, request_id: u64) -> bool {
        self.last_change == request_id
    }
}

/// Returns whether a request may change the epoch or the assignment of its sender.
pub fn may_change_member(call: &Call) -> bool {
    matches!(
        call.body,
        Body::Join { .. } | Body::Sync(_) | Body::ConsumerHeartbeat { .. }
    )
}

pub fn session_timeout(member: &Member, timeouts: Timeouts) -> Duration {
    if member.is_classic {
        timeouts.classic_session
    } else {
        timeouts.consumer_session
    }
}
