//! A simulated replica: the real state machine, an in-memory log that loses unsynced records in a
//! crash, and its own clock.

use std::sync::Arc;

use ottla_base::Uuid;

use super::super::{LogPosition, Now, PersistedState, Quorum, QuorumHistory, ReplicaKey, Settings};
use crate::controller::Random;
use crate::image::Voter;

pub const LISTENER: &str = "CONTROLLER";
/// All times are a tenth of Kafka's, to keep the runs short.
pub const ELECTION_TIMEOUT_MS: i64 = 100;
pub const FETCH_TIMEOUT_MS: i64 = 200;
pub const REQUEST_TIMEOUT_MS: i64 = 60;

#[derive(Clone, Debug, PartialEq)]
pub enum Body {
    Data(u64),
    LeaderChange(i32),
    KRaftVersion(i16),
    Voters(Arc<Vec<Voter>>),
}

#[derive(Clone, Debug, PartialEq)]
pub struct Record {
    pub epoch: i32,
    pub body: Body,
    /// Last record of its batch. Batches are truncated and sent as a whole.
    pub ends_batch: bool,
}

/// A fetch that waits for its response.
#[derive(Clone, Copy, Debug)]
pub struct Fetching {
    pub number: u64,
    pub until_ms: i64,
}

pub struct Node {
    pub id: i32,
    pub directory_id: Uuid,
    /// Port of the node, which changes in some restarts.
    pub port: u16,
    auto_join: bool,
    pub first_election_requires_all: bool,
    pub is_restored: bool,

    /// `None` while the node is down.
    pub quorum: Option<Quorum>,
    /// Incarnation of the node. Responses are delivered only to the incarnation that sent the
    /// request.
    pub life: u64,

    pub log: Vec<Record>,
    /// Length of the log that certainly survives a crash.
    pub durable: usize,
    pub saved: Option<PersistedState>,
    /// Stored end of the log before damaged records were removed.
    pub lost_end: Option<LogPosition>,
    /// The `kraft.version` and the voters that apply before the first record.
    pub initial_kraft_version: i16,
    pub initial_voters: Vec<Voter>,
    pub high_watermark: usize,

    /// Time at which the leader has synced its current log.
    pub sync_ms: Option<i64>,
    pub fetching: Option<Fetching>,
    pub fetch_ms: i64,
    /// The leader did not respond; look for a leader among the other nodes.
    pub asks_anyone: bool,

    /// The node is paused until this time without noticing it.
    pub frozen_until_ms: i64,
    /// Speed of its clock in percent.
    clock_percent: i64,
    clock_offset_ms: i64,
}

impl Node {
    pub fn new(id: i32, random: &mut Random) -> Self {
        Self {
            id,
            directory_id: directory(id, 0),
            port: 1,
            auto_join: random.next_u64().is_multiple_of(2),
            first_election_requires_all: false,
            is_restored: false,
            quorum: None,
            life: 0,
            log: Vec::new(),
            durable: 0,
            saved: None,
            lost_end: None,
            initial_kraft_version: 1,
            initial_voters: Vec::new(),
            high_watermark: 0,
            sync_ms: None,
            fetching: None,
            fetch_ms: 0,
            asks_anyone: false,
            frozen_until_ms: 0,
            clock_percent: 90 + (random.next_u64() % 20) as i64,
            clock_offset_ms: (random.next_u64() % 1_000_000) as i64,
        }
    }

    pub fn key(&self) -> ReplicaKey {
        ReplicaKey {
            id: self.id,
            directory_id: self.directory_id,
        }
    }

    pub fn is_leader(&self) -> bool {
        self.quorum
            .as_ref()
            .is_some_and(|quorum| quorum.is_leader())
    }

    pub fn as_voter(&self) -> Voter {
        voter(self.id, self.directory_id, self.port)
    }

    pub fn now(&self, world_ms: i64) -> Now {
        Now {
            ms: self.clock_offset_ms + world_ms * self.clock_percent / 100,
            end_offset: self.log.len() as i64,
            last_epoch: self.log.last().map_or(0, |record| record.epoch),
        }
    }

    /// Converts a time of this node's clock to simulation time.
    pub fn world_ms(&self, own_ms: i64) -> i64 {
        let since = own_ms.saturating_sub(self.clock_offset_ms);
        since.saturating_mul(100).div_euclid(self.clock_percent) + 1
    }

    pub fn settings(&self, seed: u64) -> Settings {
        Settings {
            me: self.as_voter(),
            listener: LISTENER.to_owned(),
            election_timeout_ms: ELECTION_TIMEOUT_MS,
            election_backoff_max_ms: ELECTION_TIMEOUT_MS,
            fetch_timeout_ms: FETCH_TIMEOUT_MS,
            request_timeout_ms: REQUEST_TIMEOUT_MS,
            retry_backoff_ms: 5,
            auto_join: self.auto_join,
            first_election_requires_all: self.first_election_requires_all,
            is_restored: self.is_restored,
            lost_end: self.lost_end,
            may_give_up_lost: self.is_restored,
            seed,
        }
    }

    /// Returns the voters and `kraft.version` history of the complete log.
    pub fn history(&self) -> QuorumHistory {
        let mut history =
            QuorumHistory::new(0, self.initial_kraft_version, self.initial_voters.clone());
        for (offset, record) in (0..).zip(&self.log) {
            match &record.body {
                Body::KRaftVersion(version) => history.add_kraft_version(offset, *version),
                Body::Voters(voters) => history.add_voters(offset, voters.to_vec()),
                _ => {}
            }
        }
        history
    }

    /// Returns the largest epoch in the log that is not above `epoch`, and its end offset.
    pub fn end_of_epoch(&self, epoch: i32) -> (i32, usize) {
        let end = self.log.partition_point(|record| record.epoch <= epoch);
        let last = end.checked_sub(1).map(|last| self.log[last].epoch);
        (last.unwrap_or(0), end)
    }

    /// Crashes the node. Some unsynced records may have reached the disk.
    pub fn crash(&mut self, random: &mut Random) {
        let unsynced = self.log.len() - self.durable;
        let written = random.next_u64() as usize % (unsynced + 1);
        self.truncate_to_batch(self.durable + written);

        self.quorum = None;
        self.high_watermark = 0;
        self.sync_ms = None;
        self.fetching = None;
        self.life += 1;
    }

    /// Removes the batch of a stopped node that contains `offset`, and all later ones.
    pub fn remove_damage(&mut self, offset: usize) {
        self.lost_end = self.lost_end.max(Some(self.now(0).log_end()));
        self.truncate_to_batch(offset);
    }

    /// Keeps the complete batches before `offset`. They count as durable afterwards.
    fn truncate_to_batch(&mut self, offset: usize) {
        self.log.truncate(offset);
        while self.log.last().is_some_and(|record| !record.ends_batch) {
            self.log.pop();
        }
        self.durable = self.log.len();
    }

    /// Syncs the log. The stored end of lost records is deleted once they are durable again.
    pub fn sync(&mut self) {
        self.durable = self.log.len();
        if self
            .quorum
            .as_ref()
            .is_some_and(|quorum| quorum.lost_end().is_none())
        {
            self.lost_end = None;
        }
    }

    /// Replaces the disk with an empty one.
    pub fn lose_disk(&mut self) {
        self.log.clear();
        self.durable = 0;
        self.saved = None;
        self.lost_end = None;
        self.directory_id = directory(self.id, self.life);
    }
}

fn directory(id: i32, life: u64) -> Uuid {
    Uuid::from_u128((u128::from(life) << 32) + 1000 + u128::from(id.unsigned_abs()))
}

pub fn voter(id: i32, directory_id: Uuid, port: u16) -> Voter {
    Voter {
        id,
        directory_id,
        endpoints: vec![(LISTENER.to_owned(), format!("node-{id}"), port)],
        kraft_versions: (0, 1),
    }
}
