//! Log replication in the simulation. A fetch has three steps:
//!
//! 1. `send_fetch`: the replica syncs its log, and sends its end offset and its last epoch.
//! 2. `handle_fetch`: the leader responds with records, with a snapshot, or with the epoch at which
//!    the logs diverge. If it responds with records, the fetch offset counts as acknowledged.
//! 3. `handle_fetch_response`: the replica appends the records, loads the snapshot, or truncates.

use ottla_base::ErrorCode;

use super::super::states::State;
use super::super::{FetchFrom, PartitionResponse, Quorum, QuorumHistory, ReplicaKey};
use super::Bug;
use super::node::{Body, PendingFetch, REQUEST_TIMEOUT_MS, Record, index_of};
use super::simulated_quorum::{Message, Sender, SimulatedQuorum};

/// Fetch interval of a follower that is caught up. After a response with records, it fetches again
/// immediately.
const IDLE_MS: i64 = 30;
/// Delay of the next fetch after a refused connection.
const RECONNECT_BACKOFF_MS: i64 = 50;
/// A response ends with the first batch that exceeds this number of records.
const RECORDS_PER_FETCH: usize = 8;

/// Probabilities that a replica needs a snapshot, if its log is empty and if it only lags.
const EMPTY_LOG_SNAPSHOT_PER_MILLE: u64 = 300;
const LAGGING_LOG_SNAPSHOT_PER_MILLE: u64 = 30;

#[derive(Clone, Copy, Debug)]
pub(super) struct FetchRequest {
    /// Random number that matches the response to the request.
    correlation_id: u64,
    replica: ReplicaKey,
    epoch: i32,
    offset: usize,
    last_epoch: i32,
}

#[derive(Clone, Debug)]
pub(super) struct FetchResponse {
    correlation_id: u64,
    partition: PartitionResponse,
    data: FetchData,
}

#[derive(Clone, Debug)]
enum FetchData {
    Records {
        records: Vec<Record>,
        high_watermark: Option<i64>,
    },
    /// The logs diverge. `epoch` ends at `end_offset` in the leader's log.
    Diverging { epoch: i32, end_offset: usize },
    /// A complete snapshot.
    Snapshot(Vec<Record>),
    /// The response has an error.
    Empty,
}

/// States that a replica has the log of the leader of `epoch` up to `offset`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Acknowledgement {
    epoch: i32,
    replica: ReplicaKey,
    offset: i64,
}

pub fn is_in_fetching_state(quorum: &Quorum) -> bool {
    matches!(
        quorum.state,
        State::Follower { .. } | State::Unattached { .. }
    )
}

impl SimulatedQuorum {
    /// Sends a fetch to the leader, or to a random node while the replica looks for a leader.
    pub(super) fn send_fetch(&mut self, index: usize) {
        let random_node = self.pick(self.nodes.len());
        let correlation_id = self.random.next_u64();
        let node = &mut self.nodes[index];
        let Some(quorum) = &node.quorum else { return };

        let (epoch, _) = quorum.leader();
        let leader = match quorum.fetch_from() {
            FetchFrom::Nowhere => return,
            FetchFrom::Leader { id, .. } if !node.last_fetch_timed_out => Some(index_of(id)),
            FetchFrom::Leader { .. } | FetchFrom::AnyVoter => None,
        };
        node.last_fetch_timed_out = false;

        let to = leader.unwrap_or(random_node);
        if to == index {
            // The node has picked itself, so it tries again.
            node.fetch_due_ms = self.now_ms + 1;
            return;
        }
        if leader.is_some() && self.is_connection_refused(index, to, correlation_id) {
            self.nodes[index].fetch_due_ms = self.now_ms + RECONNECT_BACKOFF_MS;
            self.call_quorum(index, Quorum::leader_refused);
            return;
        }

        // Sync the log before the fetch, because the fetch acknowledges all records before its
        // offset. Records that this node appended as a leader may not be synced yet.
        self.sync_follower(index);

        let node = &mut self.nodes[index];
        node.pending_fetch = Some(PendingFetch {
            correlation_id,
            timeout_at_ms: self.now_ms + REQUEST_TIMEOUT_MS,
        });
        let request = FetchRequest {
            correlation_id,
            replica: node.key(),
            epoch,
            offset: node.log.len(),
            last_epoch: node.log_end().epoch,
        };
        self.send(index, to, Message::Fetch(request));
    }

    /// A node that is down refuses every connection. A cut link acts as a firewall that refuses
    /// the fetches with an even correlation id, and silently drops the others.
    fn is_connection_refused(&self, from: usize, to: usize, correlation_id: u64) -> bool {
        let is_down = self.nodes[to].quorum.is_none();
        let is_cut = self.cut_links.contains(&(from, to));
        is_down || (is_cut && correlation_id.is_multiple_of(2))
    }

    fn sync_follower(&mut self, index: usize) {
        if self.bug != Some(Bug::FollowerAcknowledgesUnsynced) {
            self.nodes[index].sync();
        }
    }

    /// Handles a fetch at the node `to`, and responds unless that node crashes.
    pub(super) fn handle_fetch(&mut self, from: Sender, to: usize, request: FetchRequest) {
        let Some(quorum) = &self.nodes[to].quorum else {
            return;
        };

        let (error, data) = match quorum.check_leader(request.epoch) {
            Err(error) => (error, FetchData::Empty),
            Ok(()) => match self.read_as_leader(to, &request) {
                Some(data) => (ErrorCode::None, data),
                None => return,
            },
        };

        let Some(quorum) = &self.nodes[to].quorum else {
            return;
        };
        let response = FetchResponse {
            correlation_id: request.correlation_id,
            partition: quorum.partition_response_to(request.replica.id, error),
            data,
        };
        self.respond(to, from, Message::FetchResponse(response));
    }

    /// Returns the data for the response to a fetch, or `None` if the leader crashes.
    fn read_as_leader(&mut self, leader: usize, request: &FetchRequest) -> Option<FetchData> {
        // The beginning of the log may have been deleted, so that a replica far behind needs a
        // snapshot.
        let lacks_committed_records = request.offset < self.nodes[leader].high_watermark;
        let snapshot_per_mille = match request.offset {
            0 => EMPTY_LOG_SNAPSHOT_PER_MILLE,
            _ => LAGGING_LOG_SNAPSHOT_PER_MILLE,
        };
        if lacks_committed_records && self.chance(snapshot_per_mille) {
            return self.read_snapshot(leader, request);
        }

        // The logs diverge if the leader lacks the replica's last epoch, or ends it earlier.
        let (epoch, end_offset) = self.nodes[leader].end_of_epoch(request.last_epoch);
        let has_last_record = epoch == request.last_epoch && request.offset <= end_offset;
        if request.offset > 0 && !has_last_record {
            return Some(FetchData::Diverging { epoch, end_offset });
        }

        let is_running = self.acknowledge(leader, request);
        if !is_running {
            return None;
        }
        Some(self.read_records(leader, request))
    }

    /// Returns all committed records as a snapshot, or `None` if the leader crashes.
    fn read_snapshot(&mut self, leader: usize, request: &FetchRequest) -> Option<FetchData> {
        self.counts.snapshots += 1;
        let node = &self.nodes[leader];
        let records = node.log[..node.high_watermark].to_vec();

        let is_running = self.call_quorum(leader, |quorum, now| {
            quorum.follower_fetched_snapshot(now, request.replica)
        });
        is_running.then_some(FetchData::Snapshot(records))
    }

    /// Returns complete batches from the fetch offset on, and the high watermark.
    fn read_records(&mut self, leader: usize, request: &FetchRequest) -> FetchData {
        let node = &self.nodes[leader];
        let mut records = Vec::new();
        for record in &node.log[request.offset..] {
            records.push(record.clone());
            if records.len() > RECORDS_PER_FETCH && record.ends_batch {
                break;
            }
        }

        let high_watermark = match self.bug {
            Some(Bug::OldHighWatermarkSent) => Some(node.high_watermark as i64),
            _ => node.quorum.as_ref().and_then(Quorum::high_watermark),
        };
        self.checks
            .check_high_watermark(request.epoch, high_watermark);

        FetchData::Records {
            records,
            high_watermark,
        }
    }

    /// Passes the fetch offset to the leader's state machine. Returns whether the leader is still
    /// running.
    ///
    /// In a real controller, one thread reads the log and another updates the state machine. Some
    /// runs therefore send the offset as a message, which may arrive late or never.
    fn acknowledge(&mut self, leader: usize, request: &FetchRequest) -> bool {
        let acknowledgement = Acknowledgement {
            epoch: request.epoch,
            replica: request.replica,
            offset: request.offset as i64,
        };

        if self.delays_acknowledgements {
            self.send(leader, leader, Message::Acknowledgement(acknowledgement));
            return true;
        }
        self.handle_acknowledgement(leader, acknowledgement)
    }

    /// Counts an acknowledgement if the node still leads its epoch. Returns whether the node is
    /// still running.
    pub(super) fn handle_acknowledgement(
        &mut self,
        index: usize,
        acknowledgement: Acknowledgement,
    ) -> bool {
        let Acknowledgement {
            epoch,
            replica,
            offset,
        } = acknowledgement;

        self.call_quorum(index, |quorum, now| match quorum.check_leader(epoch) {
            Ok(()) => quorum.follower_fetched(now, replica, offset),
            Err(_) => Vec::new(),
        })
    }

    /// Handles the response to a fetch, unless the node no longer waits for it.
    pub(super) fn handle_fetch_response(&mut self, index: usize, response: FetchResponse) {
        let node = &mut self.nodes[index];
        let pending_id = node.pending_fetch.map(|pending| pending.correlation_id);
        if pending_id != Some(response.correlation_id) {
            return;
        }
        node.pending_fetch = None;
        node.fetch_due_ms = self.now_ms + IDLE_MS;

        // Only the data of the leader that the node follows is valid.
        let partition = &response.partition;
        self.checks
            .check_named_leader(&self.nodes[index], partition);
        let is_valid =
            self.call_quorum_with_result(index, |quorum, now| quorum.update_leader(now, partition));
        if is_valid != Some(true) {
            return;
        }

        let high_watermark = match &response.data {
            FetchData::Records { high_watermark, .. } => *high_watermark,
            _ => None,
        };
        let is_running = match response.data {
            FetchData::Records { records, .. } => self.append_as_follower(index, records),
            FetchData::Diverging { epoch, end_offset } => {
                self.truncate_diverging(index, epoch, end_offset)
            }
            FetchData::Snapshot(records) => self.load_snapshot(index, records),
            FetchData::Empty => true,
        };
        if !is_running {
            return;
        }

        // The node may crash between the append and the sync.
        if self.chance(self.faults.crash_per_mille) {
            self.crash(index);
            return;
        }
        self.sync_follower(index);
        self.call_quorum(index, |quorum, now| quorum.fetched(now, high_watermark));
    }

    /// Appends fetched records. Returns whether the node is still running.
    fn append_as_follower(&mut self, index: usize, records: Vec<Record>) -> bool {
        if !records.is_empty() {
            self.nodes[index].fetch_due_ms = self.now_ms;
        }

        let actions = self.append_records(index, records);
        self.perform_if_running(index, actions)
    }

    /// Truncates a log that diverges from that of the leader, in which `epoch` ends at
    /// `leader_end`. Returns whether the node is still running.
    fn truncate_diverging(&mut self, index: usize, epoch: i32, leader_end: usize) -> bool {
        let node = &mut self.nodes[index];
        assert!(
            leader_end >= node.high_watermark,
            "the leader's log diverges before the high watermark of node {}",
            node.id
        );

        // If both logs contain the epoch, keep their common part of it. Otherwise keep the earlier
        // epochs, which the next fetch compares with the leader's log.
        let (own_epoch, own_end) = node.end_of_epoch(epoch);
        let new_end = if own_epoch == epoch {
            own_end.min(leader_end)
        } else {
            own_end
        };
        assert!(
            new_end >= node.high_watermark,
            "node {} would truncate committed records",
            node.id
        );

        node.log.truncate(new_end);
        node.durable_len = node.durable_len.min(new_end);
        node.fetch_due_ms = self.now_ms;
        self.counts.truncations += 1;

        if self.bug == Some(Bug::VotersNotReverted) {
            return true;
        }
        self.call_quorum(index, Quorum::truncated)
    }

    /// Replaces the log by a snapshot. Returns whether the node is still running.
    fn load_snapshot(&mut self, index: usize, records: Vec<Record>) -> bool {
        let node = &mut self.nodes[index];
        node.log = records;
        node.durable_len = node.log.len();

        let mut kraft_version = node.initial_kraft_version;
        let mut voters = node.initial_voters.clone();
        for record in &node.log {
            match &record.body {
                Body::KRaftVersion(version) => kraft_version = *version,
                Body::Voters(logged_voters) => voters = logged_voters.to_vec(),
                _ => {}
            }
        }

        let end = node.log.len() as i64;
        let history = QuorumHistory::new(end, kraft_version, voters);
        self.call_quorum(index, |quorum, now| quorum.snapshot_loaded(now, history))
    }
}
