//! Checks of the share coordinator, which stores the state of each share partition in
//! `__share_group_state`.
//!
//! Each record must be a legal step from the previous state, and each response must match a
//! replicated state. The requests come from the partition leaders, and from a client that imitates
//! them with stale epochs.

use std::collections::BTreeMap;

use anyhow::Result;
use ottla_base::ids::SHARE_GROUP_STATE_TOPIC;
use ottla_base::share::StateBatch;
use ottla_base::{ErrorCode, TopicIdPartition};
use ottla_coordinator::records::share_state::ShareStateRecord;
use ottla_wire::PeerRequest;
use ottla_wire::messages::share_group_state::{StateCall, initialize, read, write};

use crate::guarantees::coordinator_log::{CoordinatorLog, State, Version};
use crate::guarantees::require;
use crate::observer::{Exchange, World};

// The stored delivery states. All higher ones are those of archived records.
pub const AVAILABLE: i8 = 0;
pub const ACKNOWLEDGED: i8 = 2;

/// A group and a partition.
pub type Key = (String, TopicIdPartition);

/// The state of one record. Of two states, the greater one is the later one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Progress {
    pub delivery_count: i16,
    pub state: i8,
}

/// The progress of a group in a partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Content {
    pub state_epoch: i32,
    pub start_offset: i64,
    pub records: BTreeMap<i64, Progress>,
}

impl Content {
    fn new(state_epoch: i32, start_offset: i64, batches: &[StateBatch]) -> Self {
        let empty = Self {
            state_epoch,
            start_offset,
            records: BTreeMap::new(),
        };
        empty.merged(start_offset, batches)
    }

    /// Returns the content after a write, which may be older than the ones before it.
    fn merged(&self, start_offset: i64, batches: &[StateBatch]) -> Self {
        let mut merged = self.clone();
        for batch in batches {
            let written = Progress {
                delivery_count: batch.delivery_count,
                state: batch.delivery_state,
            };
            for offset in batch.first_offset..=batch.last_offset {
                let stored = merged.records.entry(offset).or_insert(written);
                *stored = written.max(*stored);
            }
        }

        merged.start_offset = start_offset.max(self.start_offset);
        merged.records = merged.records.split_off(&merged.start_offset);
        merged
    }
}

/// The stored state of a share partition.
#[derive(Clone, Debug, Default)]
pub struct Stored {
    pub content: Content,
    pub leader_epoch: i32,
    /// An initialization resets `leader_epoch`, but the coordinator may remember this one.
    highest_leader_epoch: i32,
    /// `None` if the state does not exist.
    snapshot_offset: Option<i64>,
    /// Whether the last record has the content of an initialization.
    pub is_initial: bool,
}

impl State for Stored {
    const TOPIC: &str = SHARE_GROUP_STATE_TOPIC;
    type Key = Key;
    type Record = ShareStateRecord;

    fn decode(key: &[u8], value: Option<&[u8]>) -> Option<(Key, ShareStateRecord)> {
        let record = ShareStateRecord::decode(key, value).ok()?;
        let key = record.key();
        let partition = TopicIdPartition {
            topic_id: key.topic_id,
            partition: key.partition,
        };
        Some(((key.group_id.to_string(), partition), record))
    }

    fn apply(&mut self, offset: i64, record: ShareStateRecord) {
        match record {
            ShareStateRecord::Snapshot(_, Some(value)) => {
                let batches = &value.state_batches;
                self.content = Content::new(value.state_epoch, value.start_offset, batches);
                self.leader_epoch = value.leader_epoch;
                self.snapshot_offset = Some(offset);
                self.is_initial =
                    value.leader_epoch == 0 && value.start_offset <= 0 && batches.is_empty();
            }
            ShareStateRecord::Update(_, Some(value)) => {
                self.content = self
                    .content
                    .merged(value.start_offset, &value.state_batches);
                self.is_initial = false;

                // Negative values stand for unchanged ones.
                if value.start_offset >= 0 {
                    self.content.start_offset = value.start_offset;
                }
                if value.leader_epoch >= 0 {
                    self.leader_epoch = value.leader_epoch;
                }
            }
            ShareStateRecord::Snapshot(_, None) => *self = Self::default(),
            ShareStateRecord::Update(_, None) => {}
        }
        self.highest_leader_epoch = self.highest_leader_epoch.max(self.leader_epoch);
    }
}

impl Stored {
    pub fn exists(&self) -> bool {
        self.snapshot_offset.is_some()
    }
}

/// Checks a record of the coordinator.
pub fn check_write(world: &World<'_>, key: &Key, version: &Version<Stored>) -> Result<()> {
    let before = version.before();
    let after = &version.state;

    let is_legal = if !after.exists() {
        world.metadata.partition(key.1).is_none()
    } else if after.is_initial {
        before.content.state_epoch <= after.content.state_epoch
    } else {
        let start_offset = after.content.start_offset;
        let mut remaining = before.content.records.range(start_offset..);
        before.content.state_epoch == after.content.state_epoch
            && before.leader_epoch <= after.leader_epoch
            && before.content.start_offset <= start_offset
            && remaining.all(|(offset, old)| after.content.records.get(offset) >= Some(old))
    };
    require!(
        SHARE_STATE_NEVER_REGRESSES,
        is_legal,
        "{before:?} becomes {after:?}"
    );
    Ok(())
}

/// Checks the response to any request.
pub fn check_response(
    world: &World<'_>,
    log: &CoordinatorLog<Stored>,
    exchange: &Exchange,
) -> Result<()> {
    let response = Response {
        world,
        log,
        exchange,
    };
    match exchange.request.header.api_key {
        initialize::Request::KEY => response.check_initialize(),
        read::Request::KEY => response.check_read(),
        write::Request::KEY => response.check_write(),
        _ => response.check_pruning(),
    }
}

struct Response<'a> {
    world: &'a World<'a>,
    log: &'a CoordinatorLog<Stored>,
    exchange: &'a Exchange,
}

/// The epochs in a request. Each API has only some of them.
#[derive(Clone, Copy, Debug)]
struct Epochs {
    leader: Option<i32>,
    state: Option<i32>,
}

impl Response<'_> {
    fn check_initialize(&self) -> Result<()> {
        let request: initialize::Request = self.exchange.request.decode()?;
        for (id, error, _) in initialize::Request::results(self.exchange.decode()?) {
            let topics = request
                .topics
                .iter()
                .filter(|it| it.topic_id == id.topic_id);
            let mut partitions = topics.flat_map(|topic| &topic.partitions);
            let Some(asked) = partitions.find(|it| it.partition == id.partition) else {
                continue;
            };

            let epochs = Epochs {
                leader: None,
                state: Some(asked.state_epoch),
            };
            let expected = Content::new(asked.state_epoch, asked.start_offset, &[]);
            let key = (request.group_id.clone(), id);
            self.check_result(&key, epochs, error, |Version { state, .. }| {
                // A duplicate of a request without a start offset keeps the progress.
                let has_epoch = state.exists() && state.content.state_epoch == asked.state_epoch;
                state.content == expected || (asked.start_offset < 0 && has_epoch)
            })?;
        }
        Ok(())
    }

    fn check_read(&self) -> Result<()> {
        let request: read::Request = self.exchange.request.decode()?;
        for (id, error, result) in read::Request::results(self.exchange.decode()?) {
            let topics = request
                .topics
                .iter()
                .filter(|it| it.topic_id == id.topic_id);
            let mut partitions = topics.flat_map(|topic| &topic.partitions);
            let Some(asked) = partitions.find(|it| it.partition == id.partition) else {
                continue;
            };

            let epochs = Epochs {
                leader: Some(asked.leader_epoch),
                state: None,
            };
            let batches = &result.state_batches;
            let returned = Content::new(result.state_epoch, result.start_offset, batches);
            let key = (request.group_id.clone(), id);
            self.check_result(&key, epochs, error, |Version { state, .. }| {
                let fences_former_leaders = state.highest_leader_epoch >= asked.leader_epoch;
                state.content == returned && fences_former_leaders
            })?;
        }
        Ok(())
    }

    fn check_write(&self) -> Result<()> {
        let request: write::Request = self.exchange.request.decode()?;
        for (id, error, _) in write::Request::results(self.exchange.decode()?) {
            let topics = request
                .topics
                .iter()
                .filter(|it| it.topic_id == id.topic_id);
            let mut partitions = topics.flat_map(|topic| &topic.partitions);
            let Some(asked) = partitions.find(|it| it.partition == id.partition) else {
                continue;
            };

            let epochs = Epochs {
                leader: Some(asked.leader_epoch),
                state: Some(asked.state_epoch),
            };
            let key = (request.group_id.clone(), id);
            self.check_result(&key, epochs, error, |version| {
                let before = &version.before().content;
                version.state.content == before.merged(asked.start_offset, &asked.state_batches)
            })?;
        }
        Ok(())
    }

    /// Checks the result for one partition. `is_effect` recognizes the version that a successful
    /// request leaves behind.
    fn check_result(
        &self,
        key: &Key,
        epochs: Epochs,
        error: i16,
        is_effect: impl Fn(&Version<Stored>) -> bool,
    ) -> Result<()> {
        let Some(versions) = self.log.during(self.world, self.exchange, key) else {
            return Ok(());
        };
        let request = &self.exchange.request;
        let states: Vec<_> = versions.iter().map(|version| &version.state).collect();

        let is_below = |epoch: Option<i32>, stored: i32| epoch.is_some_and(|epoch| epoch < stored);
        let has_old_state = |state: &Stored| is_below(epochs.state, state.content.state_epoch);
        let error = ErrorCode::from_code(error);
        let is_explained = states.iter().any(|state| match error {
            Some(ErrorCode::None) => {
                !has_old_state(state) && !is_below(epochs.leader, state.leader_epoch)
            }
            Some(ErrorCode::FencedStateEpoch) => has_old_state(state),
            Some(ErrorCode::FencedLeaderEpoch) => {
                is_below(epochs.leader, state.highest_leader_epoch)
            }
            _ => true,
        });
        require!(
            SHARE_STATE_FENCING,
            is_explained,
            "{request} with {epochs:?} has the result {error:?} for {key:?}, which was {states:?}"
        );

        if error == Some(ErrorCode::None) {
            let mut effects = versions.iter().filter(|version| is_effect(version));
            require!(
                SHARE_STATE_RESPONSE_IS_STORED,
                effects.any(|version| self.log.is_replicated(self.world, version)),
                "no replicated state of {key:?} matches the response to {request}: {states:?}"
            );
        }
        Ok(())
    }

    /// Checks the log start offsets in a Fetch response.
    fn check_pruning(&self) -> Result<()> {
        for fetched in &self.exchange.fetched {
            let log_start = fetched.response.log_start_offset;
            let topic = self.world.metadata.topic_name(fetched.id.topic_id);
            if log_start <= 0 || topic != Some(SHARE_GROUP_STATE_TOPIC) {
                continue;
            }

            let heads = self
                .log
                .heads(self.world, self.exchange, fetched.id.partition);
            for (key, head) in heads.into_iter().flatten() {
                let needed = head.state.snapshot_offset;
                require!(
                    SHARE_STATE_SURVIVES_PRUNING,
                    needed.is_none_or(|needed| log_start <= needed),
                    "the response to {} has the log start offset {log_start}, but the snapshot of \
                     {key:?} is at {needed:?}",
                    self.exchange.request
                );
            }
        }
        Ok(())
    }
}
