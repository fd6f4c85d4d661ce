//! External events of the simulation: client writes, voter changes by operators, and all kinds of
//! failures. [`SimulatedQuorum::disturb`] triggers one of these *disruptions* at random, and
//! [`SimulatedQuorum::heal`] ends the failures, so that the quorum can recover.

use std::sync::Arc;

use ottla_base::{ErrorCode, Uuid};

use super::super::{Action, Now, Quorum, ReplicaKey, Request};
use super::Bug;
use super::node::{Body, Node};
use super::simulated_quorum::{Faults, SimulatedQuorum};
use crate::Problem;
use crate::controller::Random;
use crate::image::Voter;

/// Maximum time for which a node is frozen: three fetch timeouts.
const FREEZE_MS_MAX: usize = 600;
/// Probabilities that a node restarts at once, before other nodes notice its failure.
const RESTART_AFTER_CRASH_PER_MILLE: u64 = 500;
const RESTART_AFTER_DAMAGE_PER_MILLE: u64 = 700;
/// Probability that a change of the voters is a removal, and not an addition.
const REMOVAL_PER_MILLE: u64 = 500;

type Disruption = fn(&mut SimulatedQuorum);

/// The voters to append to the log after a request to change them; `None` if there are none.
type VotersToAppend = Result<Option<Vec<Voter>>, Problem>;

/// Possible events and their maximum weights. Each run chooses its own weights, so that some runs
/// have constant power failures and others constant voter changes.
const DISRUPTIONS: [(u64, Disruption); 12] = [
    (40, SimulatedQuorum::write),
    (30, SimulatedQuorum::change_voters),
    (12, SimulatedQuorum::crash_one),
    (20, SimulatedQuorum::start_all_but_one),
    (10, SimulatedQuorum::partition_network),
    (12, |simulation| simulation.cut_links.clear()),
    (6, SimulatedQuorum::cut_one_way),
    (6, SimulatedQuorum::freeze),
    (6, SimulatedQuorum::resign),
    (4, SimulatedQuorum::replace_disk),
    (6, SimulatedQuorum::damage_log),
    (3, SimulatedQuorum::damage_quorum_state),
];

pub type DisruptionWeights = [u64; DISRUPTIONS.len()];

/// Chooses the weights of the events for one run.
pub fn disruption_weights(random: &mut Random) -> DisruptionWeights {
    DISRUPTIONS.map(|(max_weight, _)| random.next_u64() % (max_weight + 1))
}

impl SimulatedQuorum {
    /// Triggers one random event.
    pub fn disturb(&mut self) {
        let total: u64 = self.disruption_weights.iter().sum();
        let mut chosen = self.random.next_u64() % total.max(1);

        for (weight, (_, disruption)) in self.disruption_weights.into_iter().zip(DISRUPTIONS) {
            if chosen < weight {
                disruption(self);
                return;
            }
            chosen -= weight;
        }
    }

    /// Ends all failures.
    pub fn heal(&mut self) {
        self.cut_links.clear();
        self.faults = Faults {
            delay_max_ms: 5,
            ..Faults::default()
        };
        for node in &mut self.nodes {
            node.frozen_until_ms = 0;
        }
        for index in 0..self.nodes.len() {
            self.start_if_down(index);
        }
    }

    /// Writes to all nodes that consider themselves the leader.
    pub fn write(&mut self) {
        for index in 0..self.nodes.len() {
            if let Some(epoch) = self.led_epoch(index) {
                let record_count = 1 + self.pick(3);
                let mut bodies = Vec::new();
                for _ in 0..record_count {
                    bodies.push(Body::Data(self.random.next_u64()));
                }

                let actions = self.append(index, epoch, bodies);
                self.perform_if_running(index, actions);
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
        let leaders =
            (0..self.nodes.len()).filter_map(|index| Some((self.led_epoch(index)?, index)));
        leaders.max()
    }

    /// Disconnects the node in both directions.
    pub fn isolate(&mut self, index: usize) {
        for other in 0..self.nodes.len() {
            self.cut_links.extend([(index, other), (other, index)]);
        }
    }

    /// Returns the epoch in which the node considers itself the leader.
    fn led_epoch(&self, index: usize) -> Option<i32> {
        let quorum = self.nodes[index].quorum.as_ref()?;
        quorum.is_leader().then(|| quorum.leader().0)
    }

    /// Returns whether a majority of these voters still has its disk and all its records. A node
    /// that was formatted without voters has an empty list, which prevents no election.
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
            if self.chance(RESTART_AFTER_CRASH_PER_MILLE) {
                self.start(index);
            }
        }
    }

    fn start_all_but_one(&mut self) {
        let skipped = self.pick(self.nodes.len());
        for index in 0..self.nodes.len() {
            if index != skipped {
                self.start_if_down(index);
            }
        }
    }

    fn start_if_down(&mut self, index: usize) {
        if self.nodes[index].quorum.is_none() {
            self.start(index);
        }
    }

    /// Partitions the network into two random sides.
    fn partition_network(&mut self) {
        let mut sides = Vec::new();
        for _ in 0..self.nodes.len() {
            sides.push(self.random.next_u64() % 2);
        }

        for from in 0..sides.len() {
            for to in (0..sides.len()).filter(|to| sides[from] != sides[*to]) {
                self.cut_links.insert((from, to));
            }
        }
    }

    fn cut_one_way(&mut self) {
        let from = self.pick(self.nodes.len());
        let to = self.pick(self.nodes.len());
        self.cut_links.insert((from, to));
    }

    fn freeze(&mut self) {
        let index = self.pick(self.nodes.len());
        self.nodes[index].frozen_until_ms = self.now_ms + self.pick(FREEZE_MS_MAX) as i64;
    }

    /// Lets a random node resign or offer its leadership, if it is a leader.
    fn resign(&mut self) {
        let index = self.pick(self.nodes.len());
        if self.led_epoch(index).is_some() {
            let resign = [Quorum::resign, Quorum::offer_leadership][self.pick(2)];
            self.call_quorum(index, resign);
            self.counts.resignations += 1;
        }
    }

    /// Replaces the disk of a node if the quorum survives it; an operator would check this first.
    fn replace_disk(&mut self) {
        let index = self.pick(self.nodes.len());
        // Static voters have no directory ids, so the other nodes would not notice the new disk.
        let has_static_voters = self.nodes[index].initial_kraft_version == 0;
        if has_static_voters {
            return;
        }

        // No voter has the nil directory id, so `can_elect` counts the voters without this disk.
        let directory_id = std::mem::replace(&mut self.nodes[index].directory_id, Uuid::nil());
        let can_elect_without_disk = self.can_elect();
        self.nodes[index].directory_id = directory_id;

        if can_elect_without_disk {
            self.crash(index);
            self.nodes[index].lose_disk();
            self.nodes[index].initial_voters.clear();
            self.counts.replaced_disks += 1;
        }
    }

    /// Damages the log of a node, even if the quorum cannot elect a leader afterwards.
    fn damage_log(&mut self) {
        let index = self.pick(self.nodes.len());
        self.crash(index);

        let len = self.nodes[index].log.len();
        if len > 0 {
            let offset = self.pick(len);
            self.nodes[index].truncate_at_damage(offset);
            if self.bug == Some(Bug::VotesWithoutLostRecords) {
                self.nodes[index].lost_end = None;
            }
            self.counts.damaged_logs += 1;
        }

        if self.chance(RESTART_AFTER_DAMAGE_PER_MILLE) {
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

    /// Adds a node as a voter, or removes a voter. Static voters are upgraded instead.
    fn change_voters(&mut self) {
        let Some(leader) = self.nodes.iter().position(Node::is_leader) else {
            return;
        };
        let history = self.nodes[leader].history();
        if history.kraft_version() == 0 {
            self.upgrade(leader);
            return;
        }

        let node_to_add = self.pick(self.nodes.len());
        let voter_to_remove = self.pick(history.voters().len());
        let request = if self.chance(REMOVAL_PER_MILLE) {
            Request::RemoveRaftVoter {
                voter: ReplicaKey::of(&history.voters()[voter_to_remove]),
            }
        } else {
            Request::AddRaftVoter {
                voter: self.nodes[node_to_add].as_voter(),
            }
        };
        self.handle_voter_change(leader, &request);
    }

    /// Handles a request to change the voters. Returns the error code of the response, or `None` if
    /// the node crashes.
    pub(super) fn handle_voter_change(
        &mut self,
        index: usize,
        request: &Request,
    ) -> Option<ErrorCode> {
        let skips_checks = self.bug == Some(Bug::ChangesOverlap);
        let to_append = self.call_quorum_with_result(index, |quorum, now| {
            if skips_checks {
                (Ok(changed_without_checks(quorum, request)), Vec::new())
            } else {
                request_voter_change(quorum, now, request)
            }
        })?;

        let voters = match to_append {
            Ok(Some(voters)) => voters,
            Ok(None) => return Some(ErrorCode::None),
            Err(problem) => return Some(problem.code),
        };
        if !self.keeps_quorum_available(index, &voters) {
            return Some(ErrorCode::InvalidRequest);
        }
        if !skips_checks {
            self.checks.check_voter_change(&self.nodes[index], &voters);
        }

        let is_running = self.append_voters(index, vec![Body::Voters(Arc::new(voters))]);
        is_running.then_some(ErrorCode::None)
    }

    /// Returns whether the new voters can elect a leader. An operator would check this first.
    fn keeps_quorum_available(&self, leader: usize, voters: &[Voter]) -> bool {
        if voters.is_empty() || !self.has_majority(voters) {
            return false;
        }

        // A removed leader may have to be elected again, but does not become a candidate if a node
        // lacks support for pre-votes.
        let leader_key = self.nodes[leader].key();
        let keeps_leader = voters
            .iter()
            .any(|voter| ReplicaKey::of(voter).matches(&leader_key));
        keeps_leader || self.legacy_nodes.is_empty()
    }

    /// Upgrades from static voters to voters in the log, once all voters have sent their data.
    fn upgrade(&mut self, index: usize) {
        let upgraded =
            self.call_quorum_with_result(index, |quorum, _| (quorum.upgrade(), Vec::new()));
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
        match self.led_epoch(index) {
            Some(epoch) => {
                let actions = self.append(index, epoch, bodies);
                self.perform_if_running(index, actions)
            }
            None => true,
        }
    }
}

/// Passes a request to change the voters to the state machine. Only an update causes actions.
fn request_voter_change(
    quorum: &mut Quorum,
    now: Now,
    request: &Request,
) -> (VotersToAppend, Vec<Action>) {
    let to_append = match request {
        Request::AddRaftVoter { voter } => quorum.add_voter(now, voter.clone()).map(Some),
        Request::RemoveRaftVoter { voter } => quorum.remove_voter(*voter).map(Some),
        Request::UpdateRaftVoter { epoch, voter } => {
            return request_voter_update(quorum, now, *epoch, voter.clone());
        }
        _ => Ok(None),
    };
    (to_append, Vec::new())
}

fn request_voter_update(
    quorum: &mut Quorum,
    now: Now,
    epoch: i32,
    voter: Voter,
) -> (VotersToAppend, Vec<Action>) {
    if let Err(error) = quorum.check_leader(epoch) {
        return (Err(Problem::new(error, String::new())), Vec::new());
    }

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
