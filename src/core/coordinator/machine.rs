//! Common interface of the coordinators: a state machine on top of a log.
//!
//! A machine works in *steps*. A step handles one command, one expired timer or one completed
//! write, and returns an `Outcome`: the records to append, the responses that are ready, and the
//! action after the records are committed.
//!
//! The machine performs no I/O, does not block and does not read the clock. The *loop* does all of
//! that: the task in `coordinator_runtime` that drives the machine of one partition. To load a
//! partition, the loop calls [`Machine::replay`] for the whole log.
//!
//! ```text
//! command ─► handle ─► Outcome ─┬─ responses ─► sent at once
//!                               └─ records ───► appended by the loop
//!                                                 ├─ committed ─► `then`, delayed responses
//!                                                 └─ failed ────► error responses; `Resume` undoes
//! ```
//!
//! State that is derived from records only changes when the records are committed, so a failed
//! append has no effect on it. State that is kept in memory only (pending requests, sessions) may
//! change immediately. If it must be undone after a failed write, the step returns
//! [`AfterCommit::Resume`].

use std::collections::VecDeque;

use ottla_base::ErrorCode;

use crate::records::{Encoded, RecordError};

/// Identifies a pending request. The loop maps it to the client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Token(pub u64);

/// Wall clock time and uptime. Records use the wall clock. Timeouts use the uptime, which does not
/// jump when the clock is adjusted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Now {
    pub wall_ms: i64,
    pub uptime_ms: i64,
}

/// A request that waits until the record of another request is written.
#[derive(Debug)]
pub struct DeferredRequest<C> {
    pub command: C,
    pub token: Token,
    /// Uptime at which the request was queued.
    pub since_ms: i64,
}

impl<C> DeferredRequest<C> {
    /// Returns the requests in `queues` that have waited since before the given uptime. Each queue
    /// must be in the order of arrival.
    pub fn expired_requests<'a>(
        queues: impl Iterator<Item = &'a VecDeque<Self>>,
        uptime_ms: i64,
    ) -> impl Iterator<Item = &'a Self>
    where
        C: 'a,
    {
        let is_late = move |deferred: &&Self| deferred.since_ms <= uptime_ms;
        queues.flat_map(move |queue| queue.iter().take_while(is_late))
    }
}

/// State machine of one partition of an internal topic.
pub trait Machine: Sized + Send + 'static {
    type Command: Send + 'static;
    type Response: Send + 'static;
    type Record: Send + 'static;
    /// State with which the machine continues after an append has succeeded or failed.
    type Resume: Send + 'static;

    /// Decodes a record of the log. A tombstone has no value.
    fn decode(key: &[u8], value: Option<&[u8]>) -> Result<Self::Record, RecordError>;

    /// Encodes the key and the value of a record.
    fn encode(record: &Self::Record) -> Result<Encoded, RecordError>;

    /// Returns the response to a command that failed.
    fn failure(error: ErrorCode) -> Self::Response;

    /// Returns whether the command is exclusive: all earlier records must be committed before it
    /// starts, and later commands wait until its own records are committed. Deletions need this,
    /// because they must see the complete state.
    fn is_exclusive(command: &Self::Command) -> bool;

    /// Returns whether the command only lists the stored keys, and needs no cluster metadata.
    ///
    /// A new coordinator may load a log whose last records are not committed yet. Other commands
    /// wait for these records, but a listing can be answered from the committed part of the log.
    fn is_listing(_command: &Self::Command) -> bool {
        false
    }

    /// Returns whether the command takes a long time, for example because its response contains
    /// many offsets. The loop then lets the async runtime move its other tasks to another thread
    /// first.
    fn is_long_running(&self, _command: &Self::Command) -> bool {
        false
    }

    /// Executes a command. The response to `token` is part of this outcome or of a later one.
    fn handle(&mut self, command: Self::Command, token: Token, now: Now) -> Outcome<Self>;

    /// Returns the uptime at which [`Machine::expire`] must be called next.
    fn next_deadline_ms(&self) -> Option<i64>;

    /// Handles one expired timer, if any.
    fn expire(&mut self, now: Now) -> Option<Outcome<Self>>;

    /// Returns whether this value replaces all earlier values of its key, so loading can skip them.
    /// Tombstones are always replayed.
    fn replaces_earlier(key: &[u8], value: &[u8]) -> bool;

    /// Applies a committed record; `producer_id` is -1 outside of transactions.
    fn replay(&mut self, offset: i64, producer_id: i64, record: Self::Record, now: Now);

    /// Applies a committed transaction marker of the producer.
    fn end_transaction(&mut self, producer_id: i64, committed: bool);

    /// Returns whether the loop resumes this step with an error when its records are not committed
    /// within the commit timeout.
    ///
    /// After a timeout, the records are still in the log and may be committed later. The machine
    /// has then treated a write as failed that succeeded, so only a step that tolerates this may
    /// return true. All other steps are resumed only once the result of the write is known.
    fn continues_after_timeout(resume: &Self::Resume) -> bool;

    /// Continues after an append. `appended` is the offset of the first record, or the error.
    fn resume(
        &mut self,
        resume: Self::Resume,
        appended: Result<i64, ErrorCode>,
        now: Now,
    ) -> Outcome<Self>;

    /// Executes the oldest deferred request whose wait has ended, if there is one. The loop calls
    /// this before it passes a new command to the machine, which preserves the order of arrival.
    fn run_ready(&mut self, _now: Now) -> Option<Outcome<Self>> {
        None
    }

    /// Returns whether the request may wait without a time limit, for example for other members.
    fn may_wait_indefinitely(_: &Self::Command) -> bool {
        false
    }

    /// Returns the deferred requests that were queued at or before this uptime, so that the loop
    /// can time them out. Requests that may wait indefinitely are omitted.
    fn deferred_before(&self, _uptime_ms: i64) -> Vec<Token> {
        Vec::new()
    }

    /// Called after the whole log was replayed. Starts the timers.
    fn loaded(&mut self, now: Now) -> Outcome<Self>;

    /// Called when another broker becomes the coordinator. Returns the responses to all pending
    /// requests.
    fn unloaded(&mut self) -> Vec<(Token, Self::Response)>;
}

/// Result of a state machine step.
pub struct Outcome<M: Machine> {
    /// Records to append as a single batch. If they are too large, none is appended.
    pub records: Vec<M::Record>,
    /// The records may be split into several batches.
    pub splittable: bool,
    /// Responses that do not depend on a record.
    pub responses: Vec<(Token, M::Response)>,
    /// Responses that are sent after the records are committed. If the write fails, the error is
    /// sent instead.
    pub delayed_responses: Vec<(Token, M::Response)>,
    pub then: AfterCommit<M>,
}

/// Action after the records of an [`Outcome`] are committed.
pub enum AfterCommit<M: Machine> {
    /// Replay the records.
    Replay,
    /// Do nothing: the state already matches the records.
    Nothing,
    /// Resume the machine with the result of the write, whether it succeeded or failed.
    Resume(M::Resume),
}

impl<M: Machine> Default for Outcome<M> {
    fn default() -> Self {
        Self {
            records: Vec::new(),
            splittable: false,
            responses: Vec::new(),
            delayed_responses: Vec::new(),
            then: AfterCommit::Nothing,
        }
    }
}

impl<M: Machine> Outcome<M> {
    /// Returns an outcome with a response and no records.
    pub fn respond(token: Token, response: M::Response) -> Self {
        Self {
            responses: vec![(token, response)],
            ..Self::default()
        }
    }

    /// Returns an outcome with records to replay after the commit, followed by the response.
    /// Without records, the response is sent immediately.
    pub fn write(records: Vec<M::Record>, token: Token, response: M::Response) -> Self {
        if records.is_empty() {
            return Self::respond(token, response);
        }

        Self {
            records,
            delayed_responses: vec![(token, response)],
            then: AfterCommit::Replay,
            ..Self::default()
        }
    }
}
