//! A response of the coordinator, and the search for a state from which it follows.

use std::cell::Cell;
use std::fmt;

use anyhow::Result;
use ottla_base::ErrorCode;

use super::Receipt;
use super::calls::Call;
use super::history::{History, Version};
use super::state::{Group, Kind, Member, State};
use super::traffic::{Traffic, may_change_member};
use crate::guarantees::tolerances::CHECK_IS_OMITTED_AFTER_LOSS;
use crate::guarantees::{Row, require};
use crate::load::members::{Timeouts, is_verdict};
use crate::observer::{Exchange, World};

pub struct Reply<'a> {
    pub world: &'a World<'a>,
    pub exchange: &'a Exchange,
    pub history: &'a History,
    pub receipt: &'a Receipt,
    pub call: &'a Call,
    /// The versions from the floor of the request. Empty if the history cannot judge the response.
    pub versions: &'a [Version],
    /// Whether the response comes from the leader that the history follows.
    pub is_from_leader: bool,
    revealed_end: Cell<i64>,
}

impl<'a> Reply<'a> {
    pub fn new(
        world: &'a World<'a>,
        exchange: &'a Exchange,
        history: &'a History,
        receipt: &'a Receipt,
    ) -> Self {
        let node = exchange.request.receiver;

        // The history examines the loss of the leader only.
        let has_unexamined_loss = world.loss(node).is_some() && history.leader != Some(node);
        let is_observed = !CHECK_IS_OMITTED_AFTER_LOSS
            .excuses(history.is_suspended || has_unexamined_loss)
            && exchange.received_at > history.rebuilt_at;

        Self {
            world,
            exchange,
            history,
            receipt,
            call: &receipt.call,
            versions: if is_observed {
                history.since(receipt.floor)
            } else {
                &[]
            },
            is_from_leader: is_observed
                && history.leader == Some(node)
                && exchange.received_at > history.leader_since,
            revealed_end: Cell::new(0),
        }
    }

    pub fn revealed_end(&self) -> i64 {
        self.revealed_end.get()
    }

    pub fn timeouts(&self) -> Timeouts {
        Timeouts::of(self.world.plan)
    }

    /// Records the response in the trace of its member, and returns its [`verdict`].
    pub fn close(&self, traffic: &mut Traffic, code: i16) -> Option<ErrorCode> {
        let error = verdict(code);

        // A leader that is elected again still responds from its earlier state until it has applied
        // the metadata, and only then loads the group. A batch of the new epoch follows that load.
        let epoch = self.history.leader_epoch;
        let has_written_in_epoch = self.history.latest().leader_epoch == epoch;
        if error.is_some() && self.is_from_leader && has_written_in_epoch {
            traffic
                .first_verdicts
                .entry(epoch)
                .or_insert(self.world.now);
        }

        if let Some(trace) = traffic.traces.get_mut(&self.call.member) {
            trace.last_seen = self.world.now;
            if error.is_some() && may_change_member(self.call) {
                trace.open_changes -= 1;
            }
        }
        error
    }

    /// Returns whether the coordinator has not shown yet that it has loaded the group.
    pub fn may_be_loading(&self, traffic: &Traffic) -> bool {
        let first_verdict = traffic.first_verdicts.get(&self.history.leader_epoch);
        !self.is_from_leader || first_verdict.is_none_or(|at| *at >= self.exchange.received_at)
    }

    /// Requires a state from which the response follows, and returns the earliest one. Returns
    /// `None` if the history cannot judge the response.
    pub fn explain(
        &self,
        guarantee: &Row,
        response: &dyn fmt::Debug,
        follows_from: impl Fn(&State) -> bool,
    ) -> Result<Option<&'a State>> {
        self.explain_step(guarantee, response, |_, after| follows_from(after))
    }

    /// Like [`Self::explain`], for a request that may write a batch. `is_step` receives the states
    /// before and after the request, which are the same if it has written nothing.
    pub fn explain_step(
        &self,
        guarantee: &Row,
        response: &dyn fmt::Debug,
        is_step: impl Fn(&State, &State) -> bool,
    ) -> Result<Option<&'a State>> {
        let versions = self.versions;
        if versions.is_empty() || self.receipt.floor < self.history.exact_from {
            return Ok(None);
        }

        let explains = |index: &usize| {
            let after = &versions[*index].state;
            is_step(after, after) || (*index > 0 && is_step(&versions[index - 1].state, after))
        };
        guarantee.count();
        let Some(index) = (0..versions.len()).find(explains) else {
            let (first, last) = (&versions[0], &versions[versions.len() - 1]);
            anyhow::bail!(
                "{}: {self} has the response {response:?}, which follows from no state between \
                 the offsets {} and {}; the first has {:?}, the last {:?}",
                guarantee.name,
                first.end_offset,
                last.end_offset,
                first.state.group,
                last.state.group,
            );
        };

        self.reveal(&versions[index])?;
        Ok(Some(&versions[index].state))
    }

    /// Records that the response shows a version.
    pub fn reveal(&self, version: &Version) -> Result<()> {
        let replicated_end = self.history.replicated_end;
        require!(
            GROUP_RESPONSE_IS_REPLICATED,
            version.end_offset <= replicated_end,
            "the response to {self} depends on the log up to offset {}, but the ISR has it only up \
             to offset {replicated_end}",
            version.end_offset
        );

        self.revealed_end.update(|end| end.max(version.end_offset));
        Ok(())
    }

    /// Returns whether the group has certainly been a classic one since the request has arrived.
    pub fn is_for_classic_group(&self) -> bool {
        let is_classic = |version: &Version| version.state.group.kind == Kind::Classic;
        self.is_from_leader && self.versions.iter().all(is_classic)
    }

    /// Returns whether a classic group may have removed one of its stored members, which it does
    /// not write before the next generation.
    pub fn may_have_removed(&self, traffic: &Traffic, member: (&String, &Member)) -> bool {
        let since = self.history.leader_since;
        let earliest = traffic.earliest_removal(member, Kind::Classic, self.timeouts(), since);
        !self.is_from_leader || self.world.now >= earliest
    }

    /// Returns whether a group may have no members.
    pub fn may_be_empty(&self, traffic: &Traffic, group: &Group) -> bool {
        let mut members = group.members.iter();
        members.all(|member| group.kind == Kind::Classic && self.may_have_removed(traffic, member))
    }
}

impl fmt::Display for Reply<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({:?})", self.exchange.request, self.call)
    }
}

/// Returns an error code if it is a decision of the coordinator. After other errors, a request may
/// still take effect.
pub fn verdict(code: i16) -> Option<ErrorCode> {
    ErrorCode::from_code(code).filter(|error| is_verdict(*error))
}
