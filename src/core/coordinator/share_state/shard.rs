//! Share coordinator for one partition of `__share_group_state`.
//!
//! Each state executes one step at a time: while its record is being written, further requests for
//! it are queued. Each step is therefore based on the committed state, and a failed write has no
//! effect.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use ottla_base::{ErrorCode, Uuid};

use super::command::{
    Command, PartitionCommand, Response, StateChange, StateOperation, StateSummary,
};
use super::state::{Limits, PartitionState, beginning};
use crate::machine::{AfterCommit, DeferredRequest, Machine, Now, Outcome, Token};
use crate::records::share_state::{ShareStateKey, ShareStateRecord};
use crate::records::{Encoded, RecordError};

/// A deadline in the past, so queued requests are due immediately.
const NOW_MS: i64 = 0;
/// Summary for a partition without a state.
const NO_SUMMARY: StateSummary = StateSummary {
    state_epoch: 0,
    leader_epoch: 0,
    start_offset: -1,
    delivery_complete_count: -1,
};

#[derive(Clone, Debug)]
pub struct ShareStateConfig {
    /// `share.coordinator.snapshot.update.records.per.snapshot`
    pub updates_per_snapshot: i32,
    /// `share.coordinator.cold.partition.snapshot.interval.ms`
    pub refresh_interval_ms: i64,
}

/// Group, topic and partition.
type Key = (Arc<str>, Uuid, i32);
type Waiting = VecDeque<(PartitionCommand, Token)>;

#[derive(Debug)]
pub struct ShareStateShard {
    config: ShareStateConfig,
    states: BTreeMap<Key, PartitionState>,
    /// States whose records are being written, with the requests that wait for each.
    writing: BTreeMap<Key, VecDeque<DeferredRequest<PartitionCommand>>>,
    /// Queued requests that can be executed now.
    ready: Waiting,
    /// Offset of the last tombstone in the log.
    deleted_at: Option<i64>,
}

impl ShareStateShard {
    pub fn new(config: ShareStateConfig) -> Self {
        Self {
            config,
            states: BTreeMap::new(),
            writing: BTreeMap::new(),
            ready: VecDeque::new(),
            deleted_at: None,
        }
    }

    fn handle_one(&mut self, command: PartitionCommand, token: Token, now: Now) -> Outcome<Self> {
        let key = key_of(&command.key);
        if let Some(waiting) = self.writing.get_mut(&key) {
            waiting.push_back(DeferredRequest {
                command,
                token,
                since_ms: now.uptime_ms,
            });
            return Outcome::default();
        }
        let (record, response) = match self.decide(&key, command, now) {
            Ok(decided) => decided,
            Err(error) => return Outcome::respond(token, Response::Failed(error)),
        };
        let Some(record) = record else {
            return Outcome::respond(token, response);
        };
        self.writing.insert(key, VecDeque::new());
        Outcome {
            records: vec![record.clone()],
            delayed_responses: vec![(token, response)],
            then: AfterCommit::Resume(Box::new(record)),
            ..Outcome::default()
        }
    }

    /// Returns the record to write, and the response to send after the write.
    fn decide(
        &self,
        key: &Key,
        command: PartitionCommand,
        now: Now,
    ) -> Result<(Option<ShareStateRecord>, Response), ErrorCode> {
        let PartitionCommand {
            key: of,
            exists,
            operation,
        } = command;
        if of.partition < 0 {
            return Err(ErrorCode::InvalidRequest);
        }
        let state = self.states.get(key);
        check(state, &operation)?;
        if !exists {
            return Err(ErrorCode::UnknownTopicOrPartition);
        }
        let limits = Limits {
            updates_per_snapshot: self.config.updates_per_snapshot,
            now_ms: now.wall_ms,
        };
        Ok(match (operation, state) {
            (
                StateOperation::Initialize {
                    state_epoch,
                    start_offset,
                },
                _,
            ) => {
                let value = beginning(state, state_epoch, start_offset, now.wall_ms);
                (
                    Some(ShareStateRecord::Snapshot(of, Some(value))),
                    Response::Done,
                )
            }
            (StateOperation::Summarize, state) => (
                None,
                Response::Summary(state.map_or(NO_SUMMARY, PartitionState::summary)),
            ),
            (StateOperation::Delete, state) => (
                state.map(|_| ShareStateRecord::Snapshot(of, None)),
                Response::Done,
            ),
            (StateOperation::Read { leader_epoch }, Some(state)) => {
                let is_new = leader_epoch != state.leader_epoch;
                let change = StateChange {
                    start_offset: state.current.start_offset,
                    delivery_complete_count: state.current.delivery_complete_count,
                    ..StateChange::default()
                };
                let record = is_new.then(|| state.changed(of, &change, leader_epoch, limits));
                (record, Response::State(state.read()))
            }
            (StateOperation::Write(change), Some(state)) => {
                let record = state.changed(of, &change, state.current.leader_epoch, limits);
                (Some(record), Response::Done)
            }
            (StateOperation::Read { .. } | StateOperation::Write(_), None) => {
                return Err(ErrorCode::InvalidRequest);
            }
        })
    }

    fn refresh_old(&self, now: Now) -> Vec<ShareStateRecord> {
        let is_refreshed = |state: &PartitionState| {
            state.current.create_timestamp != state.current.write_timestamp
        };
        if self.states.values().all(is_refreshed) {
            // No state has been updated since its last refresh, so the log does not grow and needs
            // no new snapshots.
            return Vec::new();
        }
        let is_old = |state: &PartitionState| {
            let age_ms = now.wall_ms.saturating_sub(state.current.write_timestamp);
            age_ms >= self.config.refresh_interval_ms && state.fits_into_snapshot()
        };
        let old = self.states.iter().filter(|(_, state)| is_old(state));
        old.map(|(key, state)| state.refreshed(record_key(key), now.wall_ms))
            .collect()
    }

    fn without_topics(&self, gone: &BTreeSet<Uuid>) -> Vec<ShareStateRecord> {
        let keys = self
            .states
            .keys()
            .filter(|(_, topic, _)| gone.contains(topic));
        keys.map(|key| ShareStateRecord::Snapshot(record_key(key), None))
            .collect()
    }

    fn first_needed(&self) -> Option<i64> {
        let snapshots = self.states.values().filter_map(|state| state.snapshot_at);
        snapshots
            .min()
            .or(self.deleted_at)
            .filter(|offset| *offset > 0)
    }
}

/// Checks the leader epoch and the state epoch of the request.
fn check(state: Option<&PartitionState>, operation: &StateOperation) -> Result<(), ErrorCode> {
    let (leader_epoch, state_epoch) = match operation {
        StateOperation::Initialize { state_epoch, .. } => (None, Some(*state_epoch)),
        StateOperation::Read { leader_epoch } => (Some(*leader_epoch), None),
        StateOperation::Write(change) => (Some(change.leader_epoch), Some(change.state_epoch)),
        StateOperation::Delete | StateOperation::Summarize => return Ok(()),
    };
    if leader_epoch
        .into_iter()
        .chain(state_epoch)
        .any(i32::is_negative)
    {
        return Err(ErrorCode::InvalidRequest);
    }
    let Some(state) = state else {
        return match operation {
            StateOperation::Initialize { .. } => Ok(()),
            _ => Err(ErrorCode::InvalidRequest),
        };
    };
    if leader_epoch.is_some_and(|epoch| epoch < state.leader_epoch) {
        return Err(ErrorCode::FencedLeaderEpoch);
    }
    if state_epoch.is_some_and(|epoch| epoch < state.state_epoch) {
        return Err(ErrorCode::FencedStateEpoch);
    }
    Ok(())
}

fn key_of(key: &ShareStateKey) -> Key {
    (key.group_id.clone(), key.topic_id, key.partition)
}

fn record_key((group_id, topic_id, partition): &Key) -> ShareStateKey {
    ShareStateKey {
        group_id: group_id.clone(),
        topic_id: *topic_id,
        partition: *partition,
    }
}

/// Returns the outcome of an internal command that writes records. The records may be split into
/// several batches.
fn splittable(records: Vec<ShareStateRecord>, token: Token) -> Outcome<ShareStateShard> {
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

    fn is_exclusive(command: &Command) -> bool {
        matches!(command, Command::TopicsDeleted(_) | Command::RefreshOld)
    }

    fn handle(&mut self, command: Command, token: Token, now: Now) -> Outcome<Self> {
        match command {
            Command::OfPartition(command) => self.handle_one(command, token, now),
            Command::TopicsDeleted(gone) => splittable(self.without_topics(&gone), token),
            Command::RefreshOld => splittable(self.refresh_old(now), token),
            Command::FindFirstNeeded => {
                Outcome::respond(token, Response::FirstNeeded(self.first_needed()))
            }
        }
    }

    fn next_deadline_ms(&self) -> Option<i64> {
        (!self.ready.is_empty()).then_some(NOW_MS)
    }

    fn expire(&mut self, now: Now) -> Option<Outcome<Self>> {
        let (command, token) = self.ready.pop_front()?;
        Some(self.handle_one(command, token, now))
    }

    /// Updates follow the snapshot that they change and have a different key, so the snapshot must
    /// be replayed as well.
    fn replaces_earlier(_key: &[u8], _value: &[u8]) -> bool {
        false
    }

    fn replay(&mut self, offset: i64, _producer_id: i64, record: ShareStateRecord, _now: Now) {
        match record {
            ShareStateRecord::Snapshot(key, Some(value)) => {
                let state = self.states.entry(key_of(&key)).or_default();
                state.replay_snapshot(value, offset, self.config.updates_per_snapshot);
            }
            ShareStateRecord::Snapshot(key, None) => {
                self.states.remove(&key_of(&key));
                self.deleted_at = Some(offset);
            }
            ShareStateRecord::Update(key, Some(value)) => {
                self.states
                    .entry(key_of(&key))
                    .or_default()
                    .replay_update(&value);
            }
            // Update tombstones are never written.
            ShareStateRecord::Update(_, None) => {}
        }
    }

    /// This topic is never part of a transaction.
    fn end_transaction(&mut self, _producer_id: i64, _committed: bool) {}

    fn continues_after_timeout(_: &Self::Resume) -> bool {
        false
    }

    fn resume(
        &mut self,
        record: Box<ShareStateRecord>,
        appended: Result<i64, ErrorCode>,
        now: Now,
    ) -> Outcome<Self> {
        const NO_PRODUCER: i64 = -1;
        let (ShareStateRecord::Snapshot(key, _) | ShareStateRecord::Update(key, _)) = &*record;
        let waiting = self.writing.remove(&key_of(key)).unwrap_or_default();
        self.ready.extend(
            waiting
                .into_iter()
                .map(|deferred| (deferred.command, deferred.token)),
        );
        if let Ok(offset) = appended {
            self.replay(offset, NO_PRODUCER, *record, now);
        }
        Outcome::default()
    }

    fn deferred_before(&self, uptime_ms: i64) -> Vec<Token> {
        let late = DeferredRequest::expired_requests(self.writing.values(), uptime_ms);
        late.map(|deferred| deferred.token).collect()
    }

    fn loaded(&mut self, _now: Now) -> Outcome<Self> {
        Outcome::default()
    }

    fn unloaded(&mut self) -> Vec<(Token, Response)> {
        let deferred = std::mem::take(&mut self.writing).into_values().flatten();
        let ready = self.ready.drain(..).map(|(_, token)| token);
        deferred
            .map(|deferred| deferred.token)
            .chain(ready)
            .map(|token| (token, Response::Failed(ErrorCode::NotCoordinator)))
            .collect()
    }
}
