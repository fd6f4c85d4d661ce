//! Writes the records of a group step, and queues further requests for the group in the meantime.
//!
//! A *step* is the handling of one request or timer of a *modern* group: a consumer, share or
//! streams group. The *coordinator loop* is the task that appends the records and reports the
//! result.
//!
//! Each step is based on the committed state, so a group executes one step at a time. While its
//! records are being written, further requests for the group are queued. Other groups are not
//! affected. If the write fails, the state remains unchanged.
//!
//! All records of a step form one batch, and the target assignment of a very large group can exceed
//! the maximum batch size. Such a group is *oversized*. Every heartbeat would compute the same
//! assignment and fail to write it, so the group keeps its previous target assignment for
//! `OVERSIZED_RETRY_MS`.

use std::collections::VecDeque;
use std::sync::Arc;

use ottla_activity::{Departure, DepartureCause, Rebalance};
use ottla_base::ErrorCode;

use super::timers::Wait;
use crate::command::{Command, Response};
use crate::consumer::migration::Downgraded;
use crate::machine::{AfterCommit, DeferredRequest, Now, Outcome, Token};
use crate::records::{MemberKey, Record};
use crate::shard::{GroupShard, Resume};

/// Retry interval for a target assignment that is too large to be written. Computing one may take a
/// second.
const OVERSIZED_RETRY_MS: i64 = 60_000;

/// Result of one step of a modern group, which [`GroupShard::write_outcome`] turns into a write.
#[derive(Default)]
pub(crate) struct GroupOutcome {
    pub records: Vec<Record>,
    /// The response, sent after the records are written.
    pub response: Option<(Token, Response)>,
    /// Responses to pending requests that can no longer complete.
    pub rejections: Vec<(Token, Response)>,
    /// The classic group that replaces this consumer group, if the step converts it.
    pub downgraded: Option<Downgraded>,
    /// Command to execute after the records are written, such as the JoinGroup request for which an
    /// empty group is converted into a classic one.
    pub next: Option<(Command, Token)>,
    /// The member that the step removes because of a timeout, and the timer that has expired.
    pub timed_out: Option<(Arc<str>, Wait)>,
}

impl GroupOutcome {
    pub fn records(records: Vec<Record>) -> Self {
        Self {
            records,
            ..Self::default()
        }
    }
}

/// A step whose records are being written.
#[derive(Debug)]
pub struct PendingWrite {
    records: Vec<Record>,
    downgraded: Option<Downgraded>,
    next: Option<(Command, Token)>,
    timed_out: Option<(Arc<str>, Wait)>,
}

impl GroupShard {
    /// Starts the write of a step. Further requests for the group are queued until it completes. A
    /// step without records is answered at once.
    pub(crate) fn write_outcome(&mut self, id: Arc<str>, step: GroupOutcome) -> Outcome<Self> {
        let mut outcome = Outcome {
            responses: step.rejections,
            ..Outcome::default()
        };
        if step.records.is_empty() {
            outcome.responses.extend(step.response);
            return outcome;
        }

        debug_assert!(!self.is_writing(&id), "a group has one write at a time");
        self.writing.insert(id.clone(), VecDeque::new());

        // The coordinator loop consumes the records of the outcome when it appends them.
        // `write_committed` replays them afterwards, and needs its own copy.
        let write = PendingWrite {
            records: step.records.clone(),
            downgraded: step.downgraded,
            next: step.next,
            timed_out: step.timed_out,
        };
        outcome.records = step.records;
        outcome.delayed_responses.extend(step.response);
        outcome.then = AfterCommit::Resume(Resume::Modern(id, Box::new(write)));
        outcome
    }

    /// Returns the queue in which the command must wait, if records of its group are being written.
    pub(crate) fn write_queue(
        &mut self,
        command: &Command,
    ) -> Option<&mut VecDeque<DeferredRequest<Command>>> {
        self.writing.get_mut(command.member_group()?)
    }

    /// Called when the records of a group were written or the write failed. Continues with the
    /// queued requests.
    pub(crate) fn write_completed(
        &mut self,
        id: &Arc<str>,
        write: PendingWrite,
        appended: Result<(), ErrorCode>,
        now: Now,
    ) -> Outcome<Self> {
        let queue = self.writing.remove(id).unwrap_or_default();

        let outcome = match appended {
            Ok(()) => self.write_committed(id, write, now),
            Err(error) => self.write_failed(id, write, error, now),
        };

        // Each queued request may start a write of its own, so they run as separate steps.
        for deferred in queue {
            self.ready.push_back((deferred.command, deferred.token));
        }
        outcome
    }

    /// Applies the committed records of a step, and continues with the rest of the step.
    fn write_committed(&mut self, id: &Arc<str>, write: PendingWrite, now: Now) -> Outcome<Self> {
        if let Some((member, waited_for)) = &write.timed_out {
            tracing::info!(group = %id, %member, ?waited_for, "member timed out and was removed");
        }
        let cause = match write.timed_out {
            Some((_, Wait::Session)) => DepartureCause::SessionTimeout,
            Some(_) => DepartureCause::RebalanceTimeout,
            None => DepartureCause::Left,
        };
        if let Some(reason) = rebalance_reason(&write.records, cause) {
            self.rebalances.record(Rebalance {
                group: id.to_string(),
                time_ms: now.wall_ms,
                reason: reason.to_owned(),
            });
        }

        let removed: Vec<MemberKey> = write.records.iter().filter_map(removed_member).collect();
        for record in write.records {
            self.replay_group_record(record, now);
        }
        self.record_empty_since(id, now);
        if !removed.is_empty() {
            let departure = Departure::new(cause, now.wall_ms);
            self.consumer.record_departure(id, &departure);
            self.streams.record_departure(id, &departure);
            self.share.record_departure(id, &departure);
        }
        self.cancel_timers_of(&removed);

        let outcome = match write.downgraded {
            Some(downgraded) => self.complete_downgrade(id, downgraded, now),
            None => Outcome::default(),
        };
        self.ready.extend(write.next);
        outcome
    }

    /// Fails the command that was to follow the write. The state of the group has not changed, so
    /// nothing is undone.
    fn write_failed(
        &mut self,
        id: &Arc<str>,
        write: PendingWrite,
        error: ErrorCode,
        now: Now,
    ) -> Outcome<Self> {
        // The coordinator loop reports a batch that is too large as UNKNOWN_SERVER_ERROR.
        if error == ErrorCode::UnknownServerError {
            self.delay_oversized_assignment(id, &write.records, now);
        }

        match write.next {
            Some((_, token)) => Outcome::respond(token, Response::Failed(error)),
            None => Outcome::default(),
        }
    }

    /// Returns whether records of the group are being written.
    pub(crate) fn is_writing(&self, group: &str) -> bool {
        self.writing.contains_key(group)
    }

    /// Stores the time when the last member left. Offsets are kept for the retention time after
    /// that, regardless of their age, because the application may only be restarting.
    fn record_empty_since(&mut self, id: &str, now: Now) {
        if let Some(group) = self.consumer.groups.get_mut(id)
            && group.is_empty()
        {
            group.empty_since_ms = now.wall_ms;
        }

        if let Some(group) = self.streams.groups.get_mut(id)
            && group.is_empty()
        {
            group.empty_since_ms = now.wall_ms;
        }
    }

    /// Cancels the timers of removed members.
    ///
    /// A static member that rejoins with its previous member id is deleted and added again in one
    /// batch. It has a tombstone but still exists, and must keep the session timer of its join.
    fn cancel_timers_of(&mut self, removed: &[MemberKey]) {
        for key in removed {
            let consumer = self.consumer.groups.get(key.group.as_str());
            let streams = self.streams.groups.get(key.group.as_str());
            let has_rejoined = consumer.is_some_and(|group| group.member(&key.member).is_some())
                || streams.is_some_and(|group| group.member(&key.member).is_some());

            if !has_rejoined {
                self.member_timers.cancel_all(&key.group, &key.member);
            }
        }
    }

    /// Returns whether the last target assignment was too large to be written, and the next one
    /// must wait.
    pub(crate) fn is_oversized(&self, group: &str, now: Now) -> bool {
        let until_ms = self.oversized.get(group);
        until_ms.is_some_and(|until_ms| now.uptime_ms < *until_ms)
    }

    /// Delays the next target assignment if the failed records contain one that is too large.
    fn delay_oversized_assignment(&mut self, group: &Arc<str>, records: &[Record], now: Now) {
        let is_assignment = |record: &Record| {
            matches!(
                record,
                Record::ConsumerGroupTargetAssignmentMetadata(_, Some(_))
                    | Record::StreamsGroupTargetAssignmentMetadata(_, Some(_))
            )
        };
        if !records.iter().any(is_assignment) {
            return;
        }

        // Records that cannot be encoded cause the same error, for example because a name is too
        // long for its field. This affects only a single request, so the next assignment is not
        // delayed.
        if records.iter().any(|record| record.encode().is_err()) {
            return;
        }

        tracing::warn!(
            %group,
            "the assignment does not fit into a batch of __consumer_offsets (max.message.bytes)"
        );

        // No timer removes expired entries, so this is done when one is added.
        self.oversized
            .retain(|_, until_ms| now.uptime_ms < *until_ms);
        let retry_at_ms = now.uptime_ms + OVERSIZED_RETRY_MS;
        self.oversized.insert(group.clone(), retry_at_ms);
    }
}

/// Returns the member that the record removes, if it is the tombstone of a member.
fn removed_member(record: &Record) -> Option<MemberKey> {
    match record {
        Record::ConsumerGroupMemberMetadata(key, None)
        | Record::ShareGroupMemberMetadata(key, None)
        | Record::StreamsGroupMemberMetadata(key, None) => Some(key.clone()),
        _ => None,
    }
}

/// Returns the reason if the records contain a new group epoch, which starts a rebalance. `cause`
/// applies if they remove a member.
fn rebalance_reason(records: &[Record], cause: DepartureCause) -> Option<&'static str> {
    let is_epoch = |record: &Record| {
        matches!(
            record,
            Record::ConsumerGroupMetadata(_, Some(_))
                | Record::ShareGroupMetadata(_, Some(_))
                | Record::StreamsGroupMetadata(_, Some(_))
        )
    };
    let is_member_update = |record: &Record| {
        matches!(
            record,
            Record::ConsumerGroupMemberMetadata(_, Some(_))
                | Record::ShareGroupMemberMetadata(_, Some(_))
                | Record::StreamsGroupMemberMetadata(_, Some(_))
        )
    };
    let is_member_removal = |record: &Record| removed_member(record).is_some();

    if !records.iter().any(is_epoch) {
        None
    } else if records.iter().any(is_member_update) {
        Some("a member joined or changed its subscription")
    } else if records.iter().any(is_member_removal) {
        Some(match cause {
            DepartureCause::SessionTimeout => "the session of a member expired",
            DepartureCause::RebalanceTimeout => "a member did not complete a rebalance in time",
            DepartureCause::Left | DepartureCause::PollTimeout => "a member left",
        })
    } else {
        Some("the subscribed topics or the settings of the group changed")
    }
}
