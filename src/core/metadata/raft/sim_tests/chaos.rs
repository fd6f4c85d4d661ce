//! External events of the simulation: client writes, voter changes by operators, and all kinds of
//! failures.

use std::sync::Arc;

use ottla_base::ErrorCode;

use super::super::{Action, Now, Quorum, ReplicaKey, Request};
use super::Bug;
use super::node::{Body, Node};
use super::simulated_quorum::{Faults, SimulatedQuorum};
use crate::Problem;
use crate::controller::Random;
use crate::image::Voter;

type Disruption = fn(&mut SimulatedQuorum);

/// Possible events and their maximum weights. Each run chooses its own weights, so that some runs
/// have constant power failures and others constant voter changes.
const DISRUPTIONS: [(u64, Disruption); 12] = [
    (40, SimulatedQuorum::write),
    (30, SimulatedQuorum::change_voters),
    (12, SimulatedQuorum::crash_one),
    (20, SimulatedQuorum::start_most),
    (10, SimulatedQuorum::split),
    (12, |world| world.cut.clear()),
    (6, SimulatedQuorum::cut_one_way),
    (6, SimulatedQuorum::freeze),
    (6, SimulatedQuorum::resign),
    (4, SimulatedQuorum::replace_disk),
    (6, SimulatedQuorum::damage_log),
    (3, SimulatedQuorum::damage_quorum_state),
];

pub type DisruptionRates = [u64; DISRUPTIONS.len()];

/// Chooses the weights of the events for one run.
pub fn disruption_rates(random: &mut Random) -> DisruptionRates {
    DISRUPTIONS.map(|(max_weight, _)| random.next_u64() % (max_weight + 1))
}

impl SimulatedQuorum {
    /// Triggers one random event.
    pub fn disturb(&mut self) {
        let total: u64 = self.disruption_rates.iter().sum();
        let mut chosen = self.random.next_u64() % total.max(1);

        for (rate, (_, disruption)) in self.disruption_rates.into_iter().zip(DISRUPTIONS) {
            if chosen < rate {
                return disruption(self);
            }
            chosen -= rate;
        }
    }

    /// Ends all failures.
    pub fn heal(&mut self) {
        self.cut.clear();
        self.faults = Faults {
            delay_max_ms: 5,
            ..Faults::default()
        };
        for node in &mut self.nodes {
            node.frozen_until_ms = 0;
        }
        self.start_all_but(usize::MAX);
    }

    /// Writes to all nodes that consider themselves the leader.
    pub fn write(&mut self) {
        for index in 0..self.nodes.len() {
            if let Some(epoch) = self.leads(index) {
                let bodies = (0..=self.pick(3))
                    .map(|_| Body::Data(self.random.next_u64()))
                    .collect();
                let actions = self.append(index, epoch, bodies);
                self.act(index, |_, _| actions);
            }
        }
    }

    /// Returns whether a majority of every known set of voters still has its disk and all its
    /// records.
    pub fn can_elect(&self) -> bool {
        self.nodes
            .iter()
            .all(|node| self.has_majority(node.history().voters()))
    }

    /// Returns whether all intact voters have empty logs, and must not start a new log without a
    /// damaged voter (decision 14).
    pub fn waits_for_damaged_voter(&self) -> bool {
        let is_damaged = |node: &Node| node.lost_end.is_some();
        let waits = |node: &Node| node.first_election_requires_all && node.log.is_empty();
        let voters = &self.nodes[..self.nodes[0].initial_voters.len()];
        voters.iter().any(is_damaged) && voters.iter().all(|node| is_damaged(node) || waits(node))
    }

    /// Returns the newest epoch that has a leader, and its leader.
    pub fn leader(&self) -> Option<(i32, usize)> {
        let leaders = (0..self.nodes.len()).filter_map(|index| Some((self.leads(index)?, index)));
        leaders.max()
    }

    /// Disconnects the node in both directions.
    pub fn isolate(&mut self, index: usize) {
        for other in 0..self.nodes.len() {
            self.cut.extend([(index, other), (other, index)]);
        }
    }

    /// Returns the epoch in which the node considers itself the leader.
    fn leads(&self, index: usize) -> Option<i32> {
        let quorum = self.nodes[index].quorum.as_ref()?;
        quorum.is_leader().then(|| quorum.leader().0)
    }

    fn has_majority(&self, voters: &[Voter]) -> bool {
        let has_disk = |voter: &&Voter| {
            self.nodes
                .iter()
                .any(|node| ReplicaKey::of(voter).matches(&node.key()) && node.lost_end.is_none())
        };
        voters.is_empty() || voters.iter().filter(has_disk).count() > voters.len() / 2
    }

    fn crash_one(&mut self) {
        let index = self.pick(self.nodes.len());
        if self.nodes[index].quorum.is_some() {
            self.crash(index);
            // The node often restarts before other nodes notice the crash.
            if self.chance(500) {
                self.start(index);
            }
        }
    }

    fn start_most(&mut self) {
        let index = self.pick(self.nodes.len());
        self.start_all_but(index);
    }

    fn start_all_but(&mut self, index: usize) {
        for other in (0..self.nodes.len()).filter(|other| *other != index) {
            if self.nodes[other].quorum.is_none() {
                self.start(other);
            }
        }
    }

    /// Partitions the network into two random sides.
    fn split(&mut self) {
        let sides: Vec<bool> = self
            .nodes
            .iter()
            .map(|_| self.random.next_u64().is_multiple_of(2))
            .collect();

        for from in 0..sides.len() {
            for to in (0..sides.len()).filter(|to| sides[from] != sides[*to]) {
                self.cut.insert((from, to));
            }
        }
    }

    fn cut_one_way(&mut self) {
        let from = self.pick(self.nodes.len());
        let to = self.pick(self.nodes.len());
        self.cut.insert((from, to));
    }

    fn freeze(&mut self) {
        let index = self.pick(self.nodes.len());
        self.nodes[index].frozen_until_ms = self.ms + self.pick(600) as i64;
    }

    fn resign(&mut self) {
        let index = self.pick(self.nodes.len());
        if self.leads(index).is_some() {
            let resign = [Quorum::resign, Quorum::offer_leadership][self.pick(2)];
            self.act(index, resign);
            self.counts.resignations += 1;
        }
    }

    /// Replaces the disk of a node if the quorum survives it; an operator would check this first.
    fn replace_disk(&mut self) {
        let index = self.pick(self.nodes.len());
        if self.nodes[index].initial_kraft_version == 0 {
            return;
        }

        // A temporary change of the directory id shows whether a majority remains without the disk.
        let directory_id = self.nodes[index].directory_id;
        self.nodes[index].directory_id = Default::default();
        let is_safe = self.can_elect();
        self.nodes[index].directory_id = directory_id;

        if is_safe {
            self.crash(index);
            self.nodes[index].lose_disk();
            self.nodes[index].initial_voters.clear();
            self.counts.disks += 1;
        }
    }

    /// Damages the log of a node, even if the quorum cannot elect a leader afterwards.
    fn damage_log(&mut self) {
        let index = self.pick(self.nodes.len());
        self.crash(index);

        let len = self.nodes[index].log.len();
        if len > 0 {
            let offset = self.pick(len);
            self.nodes[index].remove_damage(offset);
            if self.bug == Some(Bug::VotesWithoutLostRecords) {
                self.nodes[index].lost_end = None;
            }
            self.counts.damaged_logs += 1;
        }

        if self.chance(700) {
            self.start(index);
        }
    }

    /// Loses the vote and the leader of a node. It keeps its epoch, and has no vote left in it.
    fn damage_quorum_state(&mut self) {
        let index = self.pick(self.nodes.len());
        self.crash(index);
        if let Some(saved) = &mut self.nodes[index].saved {
            saved.leader_id = None;
            saved.voted = Some(ReplicaKey::ABSTENTION);
        }
        self.start(index);
    }

    /// Adds a node as a voter, or removes a voter.
    fn change_voters(&mut self) {
        let Some(index) = (0..self.nodes.len()).find(|index| self.leads(*index).is_some()) else {
            return;
        };
        let history = self.nodes[index].history();
        if history.kraft_version() == 0 {
            return self.upgrade(index);
        }

        let other = self.pick(self.nodes.len());
        let old = self.pick(history.voters().len());
        let voter_change = if self.chance(500) {
            Request::RemoveRaftVoter {
                voter: ReplicaKey::of(&history.voters()[old]),
            }
        } else {
            Request::AddRaftVoter {
                voter: self.nodes[other].as_voter(),
            }
        };
        self.change(index, &voter_change);
    }

    /// Handles a request to change the voters. Returns `None` if the node crashes.
    pub(super) fn change(&mut self, index: usize, voter_change: &Request) -> Option<ErrorCode> {
        let skips_checks = self.bug == Some(Bug::ChangesOverlap);
        let changed = self.act_with_result(index, |quorum, now| match voter_change {
            _ if skips_checks => (Ok(changed_without_checks(quorum, voter_change)), Vec::new()),
            Request::AddRaftVoter { voter } => {
                (quorum.add_voter(now, voter.clone()).map(Some), Vec::new())
            }
            Request::RemoveRaftVoter { voter } => {
                (quorum.remove_voter(*voter).map(Some), Vec::new())
            }
            Request::UpdateRaftVoter { epoch, voter } => match quorum.check_leader(*epoch) {
                Ok(()) => updated(quorum, now, voter.clone()),
                Err(error) => (Err(Problem::new(error, String::new())), Vec::new()),
            },
            _ => (Ok(None), Vec::new()),
        })?;
        let voters = match changed {
            Ok(Some(voters)) => voters,
            Ok(None) => return Some(ErrorCode::None),
            Err(problem) => return Some(problem.code),
        };

        // An operator would first check that a majority of the new voters is available.
        if voters.is_empty() || !self.has_majority(&voters) {
            return Some(ErrorCode::InvalidRequest);
        }

        // Do not remove the leader while some nodes do not support pre-votes: the removed leader
        // might have to be elected again, but does not become a candidate in that case.
        let removes_itself = !voters
            .iter()
            .any(|voter| ReplicaKey::of(voter).matches(&self.nodes[index].key()));
        if removes_itself && !self.old.is_empty() {
            return Some(ErrorCode::InvalidRequest);
        }

        if !skips_checks {
            self.checks.changes_voters(&self.nodes[index], &voters);
        }

        let is_running = self.append_voters(index, vec![Body::Voters(Arc::new(voters))]);
        is_running.then_some(ErrorCode::None)
    }

    /// Upgrades from static voters to voters in the log, once all voters have sent their data.
    fn upgrade(&mut self, index: usize) {
        let upgraded = self.act_with_result(index, |quorum, _| (quorum.upgrade(), Vec::new()));
        if let Some(Ok(voters)) = upgraded {
            self.counts.upgrades += 1;
            self.append_voters(
                index,
                vec![Body::KRaftVersion(1), Body::Voters(Arc::new(voters))],
            );
        }
    }

    /// Appends the records if the node still leads. Returns `false` if it crashes.
    fn append_voters(&mut self, index: usize, bodies: Vec<Body>) -> bool {
        self.counts.voter_changes += 1;
        match self.leads(index) {
            Some(epoch) => {
                let actions = self.append(index, epoch, bodies);
                self.act(index, |_, _| actions)
            }
            None => true,
        }
    }
}

type Changed = Result<Option<Vec<Voter>>, Problem>;

fn updated(quorum: &mut Quorum, now: Now, voter: Voter) -> (Changed, Vec<Action>) {
    match quorum.update_voter(now, voter) {
        Ok((voters, actions)) => (Ok(voters), actions),
        Err(problem) => (Err(problem), Vec::new()),
    }
}

/// Returns the new voters without the checks of the state machine, for [`Bug::ChangesOverlap`].
fn changed_without_checks(quorum: &Quorum, voter_change: &Request) -> Option<Vec<Voter>> {
    let mut voters = quorum.voters().to_vec();
    match voter_change {
        Request::AddRaftVoter { voter } => {
            voters.retain(|known| known.id != voter.id);
            voters.push(voter.clone());
        }
        Request::RemoveRaftVoter { voter } => {
            voters.retain(|known| ReplicaKey::of(known) != *voter)
        }
        _ => {}
    }
    quorum.is_leader().then_some(voters)
}
