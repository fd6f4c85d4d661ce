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
pub struct PendingFetch {
    pub correlation_id: u64,
    pub timeout_at_ms: i64,
}

/// A controller with its disk and its clock. Deadlines are in simulation time.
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
    pub incarnation: u64,

    pub log: Vec<Record>,
    /// Length of the log that certainly survives a crash.
    pub durable_len: usize,
    pub saved: Option<PersistedState>,
    /// Stored end of the log before damaged records were removed.
    pub lost_end: Option<LogPosition>,
    /// The `kraft.version` and the voters that apply before the first record.
    pub initial_kraft_version: i16,
    pub initial_voters: Vec<Voter>,
    pub high_watermark: usize,

    /// When the next sync of a leader's log completes; `None` if no sync is scheduled.
    pub sync_due_ms: Option<i64>,
    pub pending_fetch: Option<PendingFetch>,
    /// When to send the next fetch, unless one is pending.
    pub fetch_due_ms: i64,
    /// If set, the next fetch goes to a random node, which may know a newer leader.
    pub last_fetch_timed_out: bool,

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
            incarnation: 0,
            log: Vec::new(),
            durable_len: 0,
            saved: None,
            lost_end: None,
            initial_kraft_version: 1,
            initial_voters: Vec::new(),
            high_watermark: 0,
            sync_due_ms: None,
            pending_fetch: None,
            fetch_due_ms: 0,
            last_fetch_timed_out: false,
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

    /// Returns the time on this node's clock and its log end, as input for the state machine.
    pub fn now(&self, simulation_ms: i64) -> Now {
        let log_end = self.log_end();
        Now {
            ms: self.clock_offset_ms + simulation_ms * self.clock_percent / 100,
            end_offset: log_end.end_offset,
            last_epoch: log_end.epoch,
        }
    }

    pub fn log_end(&self) -> LogPosition {
        LogPosition {
            epoch: self.log.last().map_or(0, |record| record.epoch),
            end_offset: self.log.len() as i64,
        }
    }

    /// Converts a time of this node's clock to simulation time. The result is rounded up, so that
    /// a timer never expires before the node's clock has reached its deadline.
    pub fn simulation_ms(&self, own_ms: i64) -> i64 {
        let elapsed_ms = own_ms.saturating_sub(self.clock_offset_ms);
        elapsed_ms
            .saturating_mul(100)
            .div_euclid(self.clock_percent)
            + 1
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
        let unsynced = self.log.len() - self.durable_len;
        let written = random.next_u64() as usize % (unsynced + 1);
        self.truncate_to_batch(self.durable_len + written);

        self.quorum = None;
        self.high_watermark = 0;
        self.sync_due_ms = None;
        self.pending_fetch = None;
        self.incarnation += 1;
    }

    /// Removes the batch of a stopped node that contains `offset`, and all later ones. The node
    /// stores the highest position that its log has had as the end of its lost records.
    pub fn truncate_at_damage(&mut self, offset: usize) {
        self.lost_end = self.lost_end.max(Some(self.log_end()));
        self.truncate_to_batch(offset);
    }

    /// Keeps the complete batches before `offset`. They count as durable afterwards.
    fn truncate_to_batch(&mut self, offset: usize) {
        self.log.truncate(offset);
        while self.log.last().is_some_and(|record| !record.ends_batch) {
            self.log.pop();
        }
        self.durable_len = self.log.len();
    }

    /// Syncs the log. The stored end of lost records is deleted once they are durable again.
    pub fn sync(&mut self) {
        self.durable_len = self.log.len();
        if let Some(quorum) = &self.quorum
            && quorum.lost_end().is_none()
        {
            self.lost_end = None;
        }
    }

    /// Replaces the disk with an empty one.
    pub fn lose_disk(&mut self) {
        self.log.clear();
        self.durable_len = 0;
        self.saved = None;
        self.lost_end = None;
        self.directory_id = directory(self.id, self.incarnation);
    }
}

/// Returns the index of the node with this id. Ids start at 1.
pub fn index_of(id: i32) -> usize {
    usize::try_from(id).unwrap() - 1
}

/// Returns a directory id that is unique for the node and the incarnation that formats the disk.
/// Adding 1000 avoids the low ids that Kafka reserves.
fn directory(id: i32, incarnation: u64) -> Uuid {
    Uuid::from_u128((u128::from(incarnation) << 32) + 1000 + u128::from(id.unsigned_abs()))
}

pub fn voter(id: i32, directory_id: Uuid, port: u16) -> Voter {
    Voter {
        id,
        directory_id,
        endpoints: vec![(LISTENER.to_owned(), format!("node-{id}"), port)],
        kraft_versions: (0, 1),
    }
}
