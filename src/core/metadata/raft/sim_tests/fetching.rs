//! Log replication in the simulation: Fetch, with the epochs that show where two logs diverge.

use ottla_base::ErrorCode;

use super::super::states::State;
use super::super::{FetchFrom, PartitionResponse, Quorum, QuorumHistory, ReplicaKey};
use super::Bug;
use super::node::{Body, Fetching, REQUEST_TIMEOUT_MS, Record};
use super::simulated_quorum::{Message, Sender, SimulatedQuorum};

/// Fetch interval of a follower that is caught up. If the leader has new records, it responds
/// immediately.
const IDLE_MS: i64 = 30;
const RECORDS_PER_FETCH: usize = 8;

#[derive(Clone, Copy, Debug)]
pub(super) struct Fetch {
    /// Random number that matches the response to the request.
    number: u64,
    key: ReplicaKey,
    epoch: i32,
    offset: usize,
    last_epoch: i32,
}

#[derive(Clone, Debug)]
pub(super) enum Fetched {
    /// Records and the leader's high watermark.
    Records(Vec<Record>, Option<i64>),
    /// The logs diverge: an epoch and its end offset in the leader's log.
    Diverging(i32, usize),
    /// A complete snapshot.
    Snapshot(Vec<Record>),
    Nothing,
}

pub fn fetches(quorum: &Quorum) -> bool {
    matches!(
        quorum.state,
        State::Follower { .. } | State::Unattached { .. }
    )
}

impl SimulatedQuorum {
    /// Sends a fetch to the leader, or to a random node while the replica looks for a leader.
    pub(super) fn fetch(&mut self, index: usize) {
        let random_node = self.pick(self.nodes.len());
        let number = self.random.next_u64();
        let node = &mut self.nodes[index];
        let Some(quorum) = &node.quorum else { return };

        let target = quorum.fetch_from();
        let (epoch, _) = quorum.leader();
        let is_leader = matches!(target, FetchFrom::Leader { .. }) && !node.asks_anyone;
        let to = match target {
            FetchFrom::Nowhere => return,
            FetchFrom::Leader { id, .. } if !node.asks_anyone => usize::try_from(id).unwrap() - 1,
            _ => random_node,
        };
        node.asks_anyone = false;

        if to == index {
            node.fetch_ms = self.ms + 1;
            return;
        }

        // The leader's process has ended, or a firewall rejects the connection.
        let is_rejected = self.cut.contains(&(index, to)) && number.is_multiple_of(2);
        if is_leader && (self.nodes[to].quorum.is_none() || is_rejected) {
            self.nodes[index].fetch_ms = self.ms + 50;
            self.act(index, Quorum::leader_refused);
            return;
        }

        let node = &mut self.nodes[index];
        // Sync the log before the fetch, because the fetch acknowledges all records before its
        // offset. Records that this node appended as a leader may not be synced yet.
        if self.bug != Some(Bug::FollowerConfirmsUnsynced) {
            node.sync();
        }

        node.fetching = Some(Fetching {
            number,
            until_ms: self.ms + REQUEST_TIMEOUT_MS,
        });
        let fetch = Fetch {
            number,
            key: node.key(),
            epoch,
            offset: node.log.len(),
            last_epoch: node.log.last().map_or(0, |record| record.epoch),
        };
        self.send(index, to, Message::Fetch(fetch));
    }

    /// Handles a fetch from another node.
    pub(super) fn serve(&mut self, from: Sender, to: usize, fetch: Fetch) {
        let Some(quorum) = &self.nodes[to].quorum else {
            return;
        };

        let (error, fetched) = match quorum.check_leader(fetch.epoch) {
            Err(error) => (error, Some(Fetched::Nothing)),
            Ok(()) => (ErrorCode::None, self.read_for_fetch(to, &fetch)),
        };
        let Some(fetched) = fetched else { return };

        let Some(quorum) = &self.nodes[to].quorum else {
            return;
        };
        let response = quorum.partition_response_to(fetch.key.id, error);
        self.respond(to, from, Message::Fetched(fetch.number, response, fetched));
    }

    /// Returns the response to a fetch, or `None` if the node crashes.
    fn read_for_fetch(&mut self, to: usize, fetch: &Fetch) -> Option<Fetched> {
        let node = &self.nodes[to];
        let committed = node.high_watermark;
        // The beginning of the log may have been deleted, so that a replica far behind needs a
        // snapshot.
        let snapshot_per_mille = if fetch.offset == 0 { 300 } else { 30 };
        if fetch.offset < committed && self.chance(snapshot_per_mille) {
            self.counts.snapshots += 1;
            let records = self.nodes[to].log[..committed].to_vec();
            let is_running = self.act(to, |quorum, now| {
                quorum.follower_fetched_snapshot(now, fetch.key)
            });
            return is_running.then_some(Fetched::Snapshot(records));
        }

        let node = &self.nodes[to];
        let (epoch, end) = node.end_of_epoch(fetch.last_epoch);
        if fetch.offset > 0 && (epoch != fetch.last_epoch || end < fetch.offset) {
            return Some(Fetched::Diverging(epoch, end));
        }

        let confirmed = Message::Confirmed(fetch.epoch, fetch.key, fetch.offset as i64);
        if self.confirms_late {
            self.send(to, to, confirmed);
        } else if !self.confirm(to, &confirmed) {
            return None;
        }

        // The response ends with a complete batch.
        let node = &self.nodes[to];
        let rest = &node.log[fetch.offset..];
        let enough = rest
            .iter()
            .skip(RECORDS_PER_FETCH)
            .position(|record| record.ends_batch);
        let len = enough.map_or(rest.len(), |more| RECORDS_PER_FETCH + more + 1);
        let records = rest[..len].to_vec();

        let high_watermark = match self.bug {
            Some(Bug::OldHighWatermarkSent) => Some(node.high_watermark as i64),
            _ => node.quorum.as_ref().and_then(Quorum::high_watermark),
        };
        self.checks
            .check_high_watermark(fetch.epoch, high_watermark);
        Some(Fetched::Records(records, high_watermark))
    }

    /// Handles the acknowledgement of a follower, which may arrive late or never: in a real
    /// controller, one thread reads the log and another updates the state machine.
    pub(super) fn confirm(&mut self, index: usize, confirmed: &Message) -> bool {
        let Message::Confirmed(epoch, key, offset) = *confirmed else {
            return true;
        };
        self.act(index, |quorum, now| match quorum.check_leader(epoch) {
            Ok(()) => quorum.follower_fetched(now, key, offset),
            Err(_) => Vec::new(),
        })
    }

    /// Handles the response to a fetch, unless the node no longer waits for it.
    pub(super) fn receive(
        &mut self,
        index: usize,
        number: u64,
        response: &PartitionResponse,
        fetched: Fetched,
    ) {
        let node = &mut self.nodes[index];
        if node
            .fetching
            .is_none_or(|fetching| fetching.number != number)
        {
            return;
        }

        node.fetching = None;
        node.fetch_ms = self.ms + IDLE_MS;

        self.checks.check_leader(&self.nodes[index], response);
        let is_accepted =
            self.act_with_result(index, |quorum, now| quorum.update_leader(now, response));
        if is_accepted != Some(true) {
            return;
        }

        let high_watermark = match fetched {
            Fetched::Nothing => None,
            Fetched::Records(records, high_watermark) => {
                if !records.is_empty() {
                    self.nodes[index].fetch_ms = self.ms;
                }
                let actions = self.append_records(index, records);
                if !self.act(index, |_, _| actions) {
                    return;
                }
                high_watermark
            }
            Fetched::Diverging(epoch, end) => {
                if !self.truncate_diverging(index, epoch, end) {
                    return;
                }
                None
            }
            Fetched::Snapshot(records) => {
                if !self.load_snapshot(index, records) {
                    return;
                }
                None
            }
        };

        // The node may crash between the append and the sync.
        if self.chance(self.faults.interrupted) {
            return self.crash(index);
        }

        if self.bug != Some(Bug::FollowerConfirmsUnsynced) {
            self.nodes[index].sync();
        }
        self.act(index, |quorum, now| quorum.fetched(now, high_watermark));
    }

    /// Truncates the log to the end of the leader's epoch. Returns whether the node is still
    /// running.
    fn truncate_diverging(&mut self, index: usize, epoch: i32, end: usize) -> bool {
        let node = &mut self.nodes[index];
        assert!(
            end >= node.high_watermark,
            "{} is sent back before what is committed",
            node.id
        );

        let (broker_epoch, own_end) = node.end_of_epoch(epoch);
        let to = if broker_epoch == epoch {
            own_end.min(end)
        } else {
            own_end
        };
        assert!(
            to >= node.high_watermark,
            "{} is to cut off what is committed",
            node.id
        );

        node.log.truncate(to);
        node.durable = node.durable.min(to);
        node.fetch_ms = self.ms;
        self.counts.truncations += 1;
        self.bug == Some(Bug::VotersNotReverted) || self.act(index, Quorum::truncated)
    }

    /// Replaces the log by a snapshot. Returns whether the node is still running.
    fn load_snapshot(&mut self, index: usize, records: Vec<Record>) -> bool {
        let node = &mut self.nodes[index];
        node.log = records;
        node.durable = node.log.len();

        let mut kraft_version = node.initial_kraft_version;
        let mut voters = node.initial_voters.clone();
        for record in &node.log {
            match &record.body {
                Body::KRaftVersion(version) => kraft_version = *version,
                Body::Voters(named) => voters = named.to_vec(),
                _ => {}
            }
        }

        let end = node.log.len() as i64;
        let history = QuorumHistory::new(end, kraft_version, voters);
        self.act(index, |quorum, now| quorum.snapshot_loaded(now, history))
    }
}
