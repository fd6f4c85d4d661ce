//! Share coordinator for one partition of `__share_group_state`.
//!
//! A *share partition* is a topic partition as read by one share group. Its *state* is the start
//! offset and the delivery state of the records after it. The log stores each state as a snapshot,
//! followed by updates.
//!
//! Only one record per share partition is written at a time, and further requests for that share
//! partition are queued. Each request therefore sees the committed state, and a failed write has no
//! effect.
//!
//! The log can only be deleted up to the oldest snapshot in use. An idle share partition would hold
//! back the deletion, so old snapshots are *refreshed*: written again at the end of the log.
//!
//! The shard performs no I/O. Each call returns an `Outcome` with the records to append and the
//! responses to send, and a `Token` identifies the request that a response belongs to. The runtime
//! calls `resume` with the result of a write, and `expire` when a deadline is due.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use ottla_base::{ErrorCode, Uuid};

use super::NO_START_OFFSET;
use super::command::{Command, PartitionCommand, Response, StateOperation, StateSummary};
use super::state::{PartitionState, WriteContext, initial_snapshot};
use crate::machine::{AfterCommit, DeferredRequest, Machine, Now, Outcome, Token};
use crate::records::share_state::{ShareStateKey, ShareStateRecord};
use crate::records::{Encoded, RecordError};
use crate::transaction::state::NO_PRODUCER_ID;

/// A deadline in the past, so queued requests are due immediately.
const DUE_IMMEDIATELY_MS: i64 = 0;

/// Summary for a partition without a state. The count of -1 means "unknown".
const NO_SUMMARY: StateSummary = StateSummary {
    state_epoch: 0,
    leader_epoch: 0,
    start_offset: NO_START_OFFSET,
    delivery_complete_count: -1,
};

/// Share coordinator settings.
#[derive(Clone, Debug)]
pub struct ShareStateConfig {
    /// `share.coordinator.snapshot.update.records.per.snapshot`
    pub updates_per_snapshot: i32,
    /// `share.coordinator.cold.partition.snapshot.interval.ms`
    pub refresh_interval_ms: i64,
}

/// A share partition. Unlike [`ShareStateKey`], it can be the key of an ordered map.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    group_id: Arc<str>,
    topic_id: Uuid,
    partition: i32,
}

impl Key {
    fn from_record(key: &ShareStateKey) -> Self {
        Self {
            group_id: key.group_id.clone(),
            topic_id: key.topic_id,
            partition: key.partition,
        }
    }

    fn to_record(&self) -> ShareStateKey {
        ShareStateKey {
            group_id: self.group_id.clone(),
            topic_id: self.topic_id,
            partition: self.partition,
        }
    }
}

/// Effect of a valid request for one share partition.
enum Decision {
    Respond(Response),
    /// The response is sent when the record is committed.
    Write(ShareStateRecord, Response),
}

/// The state machine of the share coordinator.
#[derive(Debug)]
pub struct ShareStateShard {
    config: ShareStateConfig,
    states: BTreeMap<Key, PartitionState>,
    /// States whose records are being written, with the requests that wait for each.
    writing: BTreeMap<Key, VecDeque<DeferredRequest<PartitionCommand>>>,
    /// Queued requests that can be executed now.
    ready: VecDeque<(PartitionCommand, Token)>,
    /// Offset of the last tombstone in the log.
    last_tombstone_offset: Option<i64>,
}

impl ShareStateShard {
    pub fn new(config: ShareStateConfig) -> Self {
        Self {
            config,
            states: BTreeMap::new(),
            writing: BTreeMap::new(),
            ready: VecDeque::new(),
            last_tombstone_offset: None,
        }
    }

    /// Executes a request for one share partition, or queues it while a record of that partition is
    /// being written.
    fn handle_partition(
        &mut self,
        command: PartitionCommand,
        token: Token,
        now: Now,
    ) -> Outcome<Self> {
        let key = Key::from_record(&command.key);
        if let Some(waiting) = self.writing.get_mut(&key) {
            waiting.push_back(DeferredRequest {
                command,
                token,
                since_ms: now.uptime_ms,
            });
            return Outcome::default();
        }

        match self.decide(&key, command, now) {
            Ok(Decision::Write(record, response)) => self.start_write(key, record, token, response),
            Ok(Decision::Respond(response)) => Outcome::respond(token, response),
            Err(error) => Outcome::respond(token, Response::Failed(error)),
        }
    }

    /// Writes a record. Further requests for its share partition are queued until `resume` is
    /// called with the result.
    fn start_write(
        &mut self,
        key: Key,
        record: ShareStateRecord,
        token: Token,
        response: Response,
    ) -> Outcome<Self> {
        self.writing.insert(key, VecDeque::new());
        Outcome {
            records: vec![record.clone()],
            delayed_responses: vec![(token, response)],
            then: AfterCommit::Resume(Box::new(record)),
            ..Outcome::default()
        }
    }

    /// Validates a request and determines its effect, without changing any state.
    fn decide(
        &self,
        key: &Key,
        command: PartitionCommand,
        now: Now,
    ) -> Result<Decision, ErrorCode> {
        if command.key.partition < 0 {
            return Err(ErrorCode::InvalidRequest);
        }
        let state = self.states.get(key);
        check_epochs(state, &command.operation)?;
        if !command.exists {
            return Err(ErrorCode::UnknownTopicOrPartition);
        }

        let record_key = command.key;
        let context = WriteContext {
            updates_per_snapshot: self.config.updates_per_snapshot,
            now_ms: now.wall_ms,
        };

        match command.operation {
            StateOperation::Write(change) => {
                let state = state.ok_or(ErrorCode::InvalidRequest)?;

                // Apache Kafka cannot combine such a batch with others.
                let mut batches = change.batches.iter();
                if batches.any(|batch| batch.last_offset < batch.first_offset) {
                    return Err(ErrorCode::InvalidRequest);
                }

                let record = state.write_record(record_key, &change, context);
                Ok(Decision::Write(record, Response::Done))
            }

            StateOperation::Read { leader_epoch } => {
                let state = state.ok_or(ErrorCode::InvalidRequest)?;
                let response = Response::State(state.read());
                if leader_epoch == state.highest_leader_epoch {
                    return Ok(Decision::Respond(response));
                }

                // The epoch of a new leader is persisted before the response, which fences the
                // writes of the previous leader.
                let record = state.leader_epoch_record(record_key, leader_epoch, context);
                Ok(Decision::Write(record, response))
            }

            StateOperation::Summarize => {
                let summary = state.map_or(NO_SUMMARY, PartitionState::summary);
                Ok(Decision::Respond(Response::Summary(summary)))
            }

            // A delayed duplicate must not discard the progress. The leader would then apply
            // `share.auto.offset.reset` again, which may skip records. A request with an offset is
            // executed, because Kafka's group coordinator alters offsets within one epoch.
            StateOperation::Initialize {
                state_epoch,
                start_offset: NO_START_OFFSET,
            } if state.is_some_and(|state| state.current.state_epoch == state_epoch) => {
                Ok(Decision::Respond(Response::Done))
            }
            StateOperation::Initialize {
                state_epoch,
                start_offset,
            } => {
                let snapshot = initial_snapshot(state, state_epoch, start_offset, now.wall_ms);
                let record = ShareStateRecord::Snapshot(record_key, Some(snapshot));
                Ok(Decision::Write(record, Response::Done))
            }

            StateOperation::Delete if state.is_none() => Ok(Decision::Respond(Response::Done)),
            StateOperation::Delete => {
                let tombstone = ShareStateRecord::Snapshot(record_key, None);
                Ok(Decision::Write(tombstone, Response::Done))
            }
        }
    }

    /// Returns new snapshots of the states whose last snapshot is older than the refresh interval.
    /// An old snapshot prevents the deletion of all later records in the log.
    fn refresh_records(&self, now: Now) -> Vec<ShareStateRecord> {
        // If the latest snapshot of every state is already a refresh, the shard is nearly idle.
        // Further refreshes would only make the log grow.
        if self.states.values().all(PartitionState::is_refreshed) {
            return Vec::new();
        }

        let mut records = Vec::new();
        for (key, state) in &self.states {
            let age_ms = now.wall_ms.saturating_sub(state.current.write_timestamp);
            // A state that is too large for one record keeps its old snapshot until it has shrunk.
            if age_ms >= self.config.refresh_interval_ms && state.fits_into_snapshot() {
                records.push(state.refresh_record(key.to_record(), now.wall_ms));
            }
        }
        records
    }

    /// Returns the tombstones for all states of the given topics.
    fn tombstones_of_topics(&self, topic_ids: &BTreeSet<Uuid>) -> Vec<ShareStateRecord> {
        self.states
            .keys()
            .filter(|key| topic_ids.contains(&key.topic_id))
            .map(|key| ShareStateRecord::Snapshot(key.to_record(), None))
            .collect()
    }

    /// Returns the offset before which the log can be deleted: that of the oldest snapshot in use,
    /// or of the last tombstone if there is no such snapshot.
    fn first_needed_offset(&self) -> Option<i64> {
        let oldest_snapshot = self
            .states
            .values()
            .filter_map(|state| state.snapshot_offset)
            .min();
        let offset = oldest_snapshot.or(self.last_tombstone_offset)?;

        // No records precede offset 0.
        (offset > 0).then_some(offset)
    }
}

/// Checks the leader epoch and the state epoch of the request. They fence a previous partition
/// leader, and a writer whose state an administrator has reset in the meantime. Each operation is
/// checked only for the epochs that it carries.
fn check_epochs(
    state: Option<&PartitionState>,
    operation: &StateOperation,
) -> Result<(), ErrorCode> {
    let (leader_epoch, state_epoch) = match operation {
        StateOperation::Initialize { state_epoch, .. } => (None, Some(*state_epoch)),
        StateOperation::Read { leader_epoch } => (Some(*leader_epoch), None),
        StateOperation::Write(change) => (Some(change.leader_epoch), Some(change.state_epoch)),
        StateOperation::Delete | StateOperation::Summarize => return Ok(()),
    };

    if leader_epoch.is_some_and(i32::is_negative) || state_epoch.is_some_and(i32::is_negative) {
        return Err(ErrorCode::InvalidRequest);
    }

    // A state must be initialized before it can be read or written.
    let Some(state) = state else {
        return match operation {
            StateOperation::Initialize { .. } => Ok(()),
            _ => Err(ErrorCode::InvalidRequest),
        };
    };

    if leader_epoch.is_some_and(|epoch| epoch < state.highest_leader_epoch) {
        return Err(ErrorCode::FencedLeaderEpoch);
    }
    if state_epoch.is_some_and(|epoch| epoch < state.highest_state_epoch) {
        return Err(ErrorCode::FencedStateEpoch);
    }

    Ok(())
}

/// Returns the outcome of an internal command that writes records. The records may be split into
/// several batches.
fn splittable_outcome(records: Vec<ShareStateRecord>, token: Token) -> Outcome<ShareStateShard> {
    Outcome {
        splittable: true,
        ..Outcome::write(records, token, Response::Done)
    }
}

impl Machine for ShareStateShard {
    type Command = Command;
    type Response = Response;
    type Record = ShareStateRecord;
    /// The record whose write has succeeded or failed.
    type Resume = Box<ShareStateRecord>;

    fn decode(key: &[u8], value: Option<&[u8]>) -> Result<ShareStateRecord, RecordError> {
        ShareStateRecord::decode(key, value)
    }

    fn encode(record: &ShareStateRecord) -> Result<Encoded, RecordError> {
        record.encode()
    }

    fn failure(error: ErrorCode) -> Response {
        Response::Failed(error)
    }

    /// These commands write records for many share partitions and bypass their queues, so they must
    /// run while no other write is in flight.
    fn is_exclusive(command: &Command) -> bool {
        matches!(command, Command::TopicsDeleted(_) | Command::RefreshOld)
    }

    fn handle(&mut self, command: Command, token: Token, now: Now) -> Outcome<Self> {
        match command {
            Command::OfPartition(command) => self.handle_partition(command, token, now),
            Command::TopicsDeleted(topic_ids) => {
                splittable_outcome(self.tombstones_of_topics(&topic_ids), token)
            }
            Command::RefreshOld => splittable_outcome(self.refresh_records(now), token),
            Command::FindFirstNeeded => {
                Outcome::respond(token, Response::FirstNeeded(self.first_needed_offset()))
            }
        }
    }

    fn next_deadline_ms(&self) -> Option<i64> {
        (!self.ready.is_empty()).then_some(DUE_IMMEDIATELY_MS)
    }

    /// Executes the next queued request. The shard has no real timers: it uses a deadline that is
    /// already due to give each queued request an outcome of its own.
    fn expire(&mut self, now: Now) -> Option<Outcome<Self>> {
        self.run_ready(now)
    }

    fn run_ready(&mut self, now: Now) -> Option<Outcome<Self>> {
        let (command, token) = self.ready.pop_front()?;
        Some(self.handle_partition(command, token, now))
    }

    /// No record may be skipped in favor of a later one with the same key. An update contains only
    /// a change, so it depends on the snapshot and on all updates before it.
    fn replaces_earlier(_key: &[u8], _value: &[u8]) -> bool {
        false
    }

    fn replay(&mut self, offset: i64, _producer_id: i64, record: ShareStateRecord, _now: Now) {
        match record {
            ShareStateRecord::Snapshot(key, Some(value)) => {
                let state = self.states.entry(Key::from_record(&key)).or_default();
                state.replay_snapshot(value, offset, self.config.updates_per_snapshot);
            }
            ShareStateRecord::Snapshot(key, None) => {
                self.states.remove(&Key::from_record(&key));
                self.last_tombstone_offset = Some(offset);
            }
            ShareStateRecord::Update(key, Some(value)) => {
                let state = self.states.entry(Key::from_record(&key)).or_default();
                state.replay_update(&value);
            }
            // Update tombstones are never written.
            ShareStateRecord::Update(_, None) => {}
        }
    }

    /// This topic is never part of a transaction.
    fn end_transaction(&mut self, _producer_id: i64, _committed: bool) {}

    /// A write whose request has timed out may still be committed. The queued requests of the share
    /// partition therefore wait until the result of the write is known.
    fn continues_after_timeout(_: &Self::Resume) -> bool {
        false
    }

    fn resume(
        &mut self,
        record: Box<ShareStateRecord>,
        appended: Result<i64, ErrorCode>,
        now: Now,
    ) -> Outcome<Self> {
        // The queued requests continue whether or not the write has succeeded.
        let key = Key::from_record(record.key());
        for deferred in self.writing.remove(&key).unwrap_or_default() {
            self.ready.push_back((deferred.command, deferred.token));
        }

        if let Ok(offset) = appended {
            self.replay(offset, NO_PRODUCER_ID, *record, now);
        }

        Outcome::default()
    }

    fn deferred_before(&self, uptime_ms: i64) -> Vec<Token> {
        DeferredRequest::expired_requests(self.writing.values(), uptime_ms)
            .map(|deferred| deferred.token)
            .collect()
    }

    fn loaded(&mut self, _now: Now) -> Outcome<Self> {
        Outcome::default()
    }

    fn unloaded(&mut self) -> Vec<(Token, Response)> {
        let writing = std::mem::take(&mut self.writing);
        let deferred = writing
            .into_values()
            .flatten()
            .map(|deferred| deferred.token);
        let ready = self.ready.drain(..).map(|(_, token)| token);

        deferred
            .chain(ready)
            .map(|token| (token, Response::Failed(ErrorCode::NotCoordinator)))
            .collect()
    }
}
