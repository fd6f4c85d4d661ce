//! Writes the records of a group step, and queues further requests for the group in the meantime.
//!
//! Each step is based on the committed state, so a group executes one step at a time. While its
//! records are being written, further requests for the group are queued. Other groups are not
//! affected. If the write fails, the state remains unchanged.

use std::collections::VecDeque;
use std::sync::Arc;

use ottla_activity::Rebalance;
use ottla_base::ErrorCode;

use crate::command::{Command, Response};
use crate::consumer::migration::Downgraded;
use crate::machine::{AfterCommit, DeferredRequest, Now, Outcome, Token};
use crate::records::{MemberKey, Record};
use crate::shard::{GroupShard, Resume};

/// Retry interval for a target assignment that is too large to be written. Computing one may take a
/// second.
const OVERSIZED_RETRY_MS: i64 = 60_000;

/// Result of a group request.
#[derive(Default)]
pub(crate) struct GroupOutcome {
    pub records: Vec<Record>,
    /// The response, sent after the records are written.
    pub response: Option<(Token, Response)>,
    /// Responses to pending requests that can no longer complete.
    pub rejections: Vec<(Token, Response)>,
    /// The classic group that replaces this group.
    pub becomes: Option<Downgraded>,
    /// Command to execute after the records are written.
    pub next: Option<(Command, Token)>,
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
    becomes: Option<Downgraded>,
    next: Option<(Command, Token)>,
}

impl GroupShard {
    pub(crate) fn write_outcome(&mut self, id: Arc<str>, step: GroupOutcome) -> Outcome<Self> {
        let mut outcome = Outcome {
            responses: step.rejections,
            ..Outcome::default()
        };
        if step.records.is_empty() {
            outcome.responses.extend(step.response);
            return outcome;
        }
        self.writing.insert(id.clone(), VecDeque::new());
        let written = PendingWrite {
            records: step.records.clone(),
            becomes: step.becomes,
            next: step.next,
        };
        outcome.records = step.records;
        outcome.delayed_responses.extend(step.response);
        outcome.then = AfterCommit::Resume(Resume::Modern(id, Box::new(written)));
        outcome
    }

    /// Queues a request if records of its group are being written. Otherwise returns it.
    pub(crate) fn defer(
        &mut self,
        command: Command,
        token: Token,
        now: Now,
    ) -> Option<(Command, Token)> {
        let waiting = command
            .member_group()
            .and_then(|group| self.writing.get_mut(group));
        match waiting {
            Some(waiting) => {
                waiting.push_back(DeferredRequest {
                    command,
                    token,
                    since_ms: now.uptime_ms,
                });
                None
            }
            None => Some((command, token)),
        }
    }

    /// Called when the records of a group were written or the write failed. Continues with the
    /// queued requests.
    pub(crate) fn write_completed(
        &mut self,
        id: &Arc<str>,
        written: PendingWrite,
        appended: Result<(), ErrorCode>,
        now: Now,
    ) -> Outcome<Self> {
        let waiting = self.writing.remove(id).unwrap_or_default();
        let mut outcome = Outcome::default();
        match appended {
            Ok(()) => {
                if let Some(reason) = rebalance_reason(&written.records) {
                    self.rebalances.record(Rebalance {
                        group: id.to_string(),
                        time_ms: now.wall_ms,
                        reason: reason.to_owned(),
                    });
                }
                let removed: Vec<MemberKey> =
                    written.records.iter().filter_map(removed_member).collect();
                for record in written.records {
                    self.replay_group_record(record, now);
                }
                self.record_empty_since(id, now);
                self.cancel_timers_of(&removed);
                if let Some(downgraded) = written.becomes {
                    outcome = self.install(id, downgraded, now);
                }
                self.ready.extend(written.next);
            }
            Err(error) => {
                if error == ErrorCode::UnknownServerError {
                    self.handle_write_failure(id, &written.records, now);
                }
                let refused = written
                    .next
                    .map(|(_, token)| (token, Response::Failed(error)));
                outcome.responses.extend(refused);
            }
        }
        self.ready.extend(
            waiting
                .into_iter()
                .map(|deferred| (deferred.command, deferred.token)),
        );
        outcome
    }

    pub(crate) fn is_writing(&self, group: &str) -> bool {
        self.writing.contains_key(group)
    }

    /// Stores the time when the last member left. Offsets are kept for the retention time after
    /// that, regardless of their age, because the application may only be restarting.
    fn record_empty_since(&mut self, id: &str, now: Now) {
        if let Some(group) = self
            .consumer
            .groups
            .get_mut(id)
            .filter(|group| group.is_empty())
        {
            group.empty_since_ms = now.wall_ms;
        }
        if let Some(group) = self
            .streams
            .groups
            .get_mut(id)
            .filter(|group| group.is_empty())
        {
            group.empty_since_ms = now.wall_ms;
        }
    }

    /// Cancels the timers of removed members. A static member may have rejoined with the same id in
    /// the same step; its new session is kept.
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

    /// Handles a failed write. If the records contain a target assignment that is too large, the
    /// next attempt is delayed.
    fn handle_write_failure(&mut self, group: &Arc<str>, records: &[Record], now: Now) {
        let is_assignment = |record: &Record| {
            matches!(
                record,
                Record::ConsumerGroupTargetAssignmentMetadata(_, Some(_))
                    | Record::StreamsGroupTargetAssignmentMetadata(_, Some(_))
            )
        };
        // Records that cannot be encoded cause the same error, for example because a name is too
        // long for its field. This affects only a single request, so the next assignment is not
        // delayed.
        let is_valid = |record: &Record| record.encode().is_ok();
        if !records.iter().any(is_assignment) || !records.iter().all(is_valid) {
            return;
        }
        tracing::warn!(%group, "the assignment does not fit into a batch of __consumer_offsets (max.message.bytes)");
        self.oversized
            .retain(|_, until_ms| now.uptime_ms < *until_ms);
        self.oversized
            .insert(group.clone(), now.uptime_ms + OVERSIZED_RETRY_MS);
    }
}

fn removed_member(record: &Record) -> Option<MemberKey> {
    match record {
        Record::ConsumerGroupMemberMetadata(key, None)
        | Record::ShareGroupMemberMetadata(key, None)
        | Record::StreamsGroupMemberMetadata(key, None) => Some(key.clone()),
        _ => None,
    }
}

/// Returns the reason if the records contain a new group epoch, which starts a rebalance.
fn rebalance_reason(records: &[Record]) -> Option<&'static str> {
    let is_epoch = |record: &Record| {
        matches!(
            record,
            Record::ConsumerGroupMetadata(_, Some(_))
                | Record::ShareGroupMetadata(_, Some(_))
                | Record::StreamsGroupMetadata(_, Some(_))
        )
    };
    let is_member = |record: &Record| {
        matches!(
            record,
            Record::ConsumerGroupMemberMetadata(_, Some(_))
                | Record::ShareGroupMemberMetadata(_, Some(_))
                | Record::StreamsGroupMemberMetadata(_, Some(_))
        )
    };
    if !records.iter().any(is_epoch) {
        None
    } else if records.iter().any(is_member) {
        Some("a member joined or changed its subscription")
    } else if records
        .iter()
        .any(|record| removed_member(record).is_some())
    {
        Some("a member left or timed out")
    } else {
        Some("the subscribed topics or the settings of the group changed")
    }
}
