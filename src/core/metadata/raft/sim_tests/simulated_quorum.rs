//! Simulated environment of the replicas: a network that loses, delays, duplicates and reorders
//! messages, clocks that differ, and power failures.
//!
//! The simulation processes one event at a time: a message arrives, or the timer of a node expires.
//! Each event calls the state machine of a node, whose actions may send further messages. A node
//! may crash before any action, so many methods return whether it is still running.
//!
//! Nodes are addressed by their index in `nodes`, which is their id minus one.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use ottla_base::Uuid;

use super::super::{Action, Call, EpochStart, Now, Quorum, ReplicaKey, Response};
use super::chaos::{self, DisruptionWeights};
use super::checks::Checks;
use super::fetching::{self, Acknowledgement, FetchRequest, FetchResponse};
use super::node::{Body, Node, Record, index_of, voter};
use super::{Bug, Counts, one_in};
use crate::controller::Random;
use crate::image::Voter;

/// Maximum number of voters at the start of a run.
const INITIAL_VOTERS_MAX: usize = 5;
/// Minimum number of nodes, so that a small quorum has observers that can become voters.
const NODES_MIN: usize = 3;
/// Maximum time that a leader needs to sync its log.
const SYNC_MS_MAX: usize = 20;

#[derive(Clone, Debug)]
pub(super) enum Message {
    Call(Call),
    Response(Call, Response),
    Fetch(FetchRequest),
    FetchResponse(FetchResponse),
    /// A leader sends this to itself, to process the offset of a fetch later.
    Acknowledgement(Acknowledgement),
}

/// Sender of a message, with its state at that time.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sender {
    pub index: usize,
    pub incarnation: u64,
    pub key: ReplicaKey,
}

struct Envelope {
    from: Sender,
    to: usize,
    /// A response is delivered only to the incarnation that sent the request.
    incarnation: Option<u64>,
    message: Message,
}

/// Next step of the simulation. Events with the same time happen in the order of this type.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Event {
    /// The first message in flight arrives.
    Delivery,
    /// The timer of the node with this index expires.
    Timer(usize),
}

/// Frequency of the failures of the network and the nodes in this run.
#[derive(Clone, Copy, Debug, Default)]
pub struct Faults {
    /// Probability that a message is lost.
    pub loss_per_mille: u64,
    /// Probability that a message is delivered twice.
    pub duplicate_per_mille: u64,
    /// Probability that a node crashes before an action.
    pub crash_per_mille: u64,
    pub delay_max_ms: u64,
}

impl Faults {
    fn random(random: &mut Random) -> Self {
        Self {
            loss_per_mille: random.next_u64() % 60,
            duplicate_per_mille: random.next_u64() % 30,
            crash_per_mille: random.next_u64() % 8,
            delay_max_ms: 2 + random.next_u64() % 30,
        }
    }
}

/// The nodes of one run, and the network between them.
pub struct SimulatedQuorum {
    pub random: Random,
    /// Simulation time. Each node also has its own clock.
    pub now_ms: i64,
    pub nodes: Vec<Node>,
    pub checks: Checks,
    pub counts: Counts,
    pub bug: Option<Bug>,
    /// Whether to print the actions of the state machines.
    pub is_traced: bool,
    pub faults: Faults,
    pub disruption_weights: DisruptionWeights,
    /// Whether leaders process the offsets of fetches as separate, delayed messages.
    pub delays_acknowledgements: bool,
    /// Pairs of a sender and a receiver between which no message is delivered.
    pub cut_links: BTreeSet<(usize, usize)>,
    /// Nodes with an old release: they do not support pre-votes, and announce no address.
    pub legacy_nodes: BTreeSet<usize>,
    /// Messages in flight, by delivery time and serial number.
    in_flight: BTreeMap<(i64, u64), Envelope>,
    serial: u64,
}

impl SimulatedQuorum {
    /// Creates a cluster whose size and failures are determined by the seed, and starts its nodes.
    pub fn new(seed: u64, bug: Option<Bug>) -> Self {
        let mut random = Random::new(seed);

        let has_static_voters = one_in(&mut random, 4);
        let voter_count = 1 + random.next_u64() as usize % INITIAL_VOTERS_MAX;
        let has_extra_observer = !one_in(&mut random, 2);
        let node_count = voter_count.max(NODES_MIN) + usize::from(has_extra_observer);

        let faults = Faults::random(&mut random);
        let disruption_weights = chaos::disruption_weights(&mut random);
        let delays_acknowledgements = one_in(&mut random, 2);

        let mut legacy_nodes = BTreeSet::new();
        for index in 0..node_count {
            if one_in(&mut random, 12) {
                legacy_nodes.insert(index);
            }
        }

        let mut nodes = Vec::new();
        for id in 1..=node_count as i32 {
            nodes.push(Node::new(id, &mut random));
        }
        if has_static_voters {
            let first_election_requires_all = seed.is_multiple_of(2);
            format_static_voters(&mut nodes, voter_count, first_election_requires_all);
        } else {
            format_dynamic_voters(&mut nodes[..voter_count]);
        }

        let mut simulation = Self {
            random,
            now_ms: 0,
            nodes,
            checks: Checks::default(),
            counts: Counts::default(),
            bug,
            is_traced: false,
            faults,
            disruption_weights,
            delays_acknowledgements,
            cut_links: BTreeSet::new(),
            legacy_nodes,
            in_flight: BTreeMap::new(),
            serial: 0,
        };
        for index in 0..node_count {
            simulation.start(index);
        }
        simulation
    }

    /// Returns `true` with this probability.
    pub fn chance(&mut self, per_mille: u64) -> bool {
        per_mille > 0 && self.random.next_u64() % 1000 < per_mille
    }

    /// Returns a random index below `len`, or 0 if `len` is 0.
    pub fn pick(&mut self, len: usize) -> usize {
        (self.random.next_u64() % len.max(1) as u64) as usize
    }

    /// Starts a node from the contents of its disk.
    pub fn start(&mut self, index: usize) {
        let seed = self.random.next_u64();
        let node = &mut self.nodes[index];
        if let (Some(Bug::VoteForgotten), Some(saved)) = (self.bug, &mut node.saved) {
            saved.voted = None;
        }

        // A node sometimes restarts with a new address, which it then has to report to the leader.
        let has_new_address = seed.is_multiple_of(8);
        if has_new_address {
            node.port += 1;
        }

        let now = node.now(self.now_ms);
        let (quorum, actions) =
            Quorum::start(node.settings(seed), node.saved.clone(), node.history(), now);
        node.quorum = Some(quorum);

        if self.bug == Some(Bug::LossForgotten) {
            node.lost_end = None;
        }
        node.fetch_due_ms = self.now_ms;
        self.perform(index, actions);
    }

    pub fn crash(&mut self, index: usize) {
        self.checks.check_known_voters(&self.nodes[index]);
        self.nodes[index].crash(&mut self.random);
        self.counts.crashes += 1;
    }

    pub fn crash_all(&mut self) {
        for index in 0..self.nodes.len() {
            self.crash(index);
        }
    }

    /// Processes all events of the next `duration_ms`.
    pub fn run_for(&mut self, duration_ms: i64) {
        self.run_until(self.now_ms + duration_ms);
    }

    /// Processes all events until this time.
    pub fn run_until(&mut self, until_ms: i64) {
        while let Some((at_ms, event)) = self.next_event()
            && at_ms <= until_ms
        {
            self.now_ms = self.now_ms.max(at_ms);
            match event {
                Event::Delivery => self.deliver(),
                Event::Timer(index) => self.handle_timer(index),
            }
        }
        self.now_ms = until_ms;
    }

    /// Returns the earliest event and its time.
    fn next_event(&self) -> Option<(i64, Event)> {
        let delivery = self
            .in_flight
            .keys()
            .next()
            .map(|(at_ms, _)| (*at_ms, Event::Delivery));
        let timers = (0..self.nodes.len())
            .filter_map(|index| Some((self.due_ms(index)?, Event::Timer(index))));
        timers.chain(delivery).min()
    }

    /// Returns when the node next fetches, syncs or handles a timeout.
    fn due_ms(&self, index: usize) -> Option<i64> {
        let node = &self.nodes[index];
        let quorum = node.quorum.as_ref()?;

        let fetch_due_ms = if !fetching::is_in_fetching_state(quorum) {
            None
        } else if let Some(pending) = node.pending_fetch {
            Some(pending.timeout_at_ms)
        } else {
            Some(node.fetch_due_ms)
        };
        let tick_ms = quorum.next_due_ms().map(|ms| node.simulation_ms(ms));
        let due_ms = [fetch_due_ms, tick_ms, node.sync_due_ms]
            .into_iter()
            .flatten()
            .min();
        due_ms.map(|ms| ms.max(node.frozen_until_ms))
    }

    /// Performs the due work of a node: the timeouts of its state machine, a sync, and a fetch.
    fn handle_timer(&mut self, index: usize) {
        let is_running = self.call_quorum(index, Quorum::tick);
        if !is_running {
            return;
        }

        let node = &mut self.nodes[index];
        let is_sync_due = node.sync_due_ms.is_some_and(|ms| ms <= self.now_ms);
        if is_sync_due {
            node.sync_due_ms = None;
            node.durable_len = node.log.len();
            let is_running =
                self.call_quorum(index, |quorum, now| quorum.synced(now, now.end_offset));
            if !is_running {
                return;
            }
        }

        let node = &mut self.nodes[index];
        if let Some(pending) = node.pending_fetch
            && pending.timeout_at_ms <= self.now_ms
        {
            node.pending_fetch = None;
            node.last_fetch_timed_out = true;
        }

        if node.pending_fetch.is_none() && node.fetch_due_ms <= self.now_ms {
            self.send_fetch(index);
        }
    }

    /// Calls the state machine and performs its actions. Returns whether the node is still running.
    pub fn call_quorum(
        &mut self,
        index: usize,
        input: impl FnOnce(&mut Quorum, Now) -> Vec<Action>,
    ) -> bool {
        self.call_quorum_with_result(index, |quorum, now| ((), input(quorum, now)))
            .is_some()
    }

    /// Like [`Self::call_quorum`], for calls with a result. Returns `None` if the node is down or
    /// crashes.
    pub fn call_quorum_with_result<T>(
        &mut self,
        index: usize,
        input: impl FnOnce(&mut Quorum, Now) -> (T, Vec<Action>),
    ) -> Option<T> {
        let node = &mut self.nodes[index];
        let now = node.now(self.now_ms);
        let quorum = node.quorum.as_mut()?;

        let (result, actions) = input(quorum, now);
        if let Some(bug) = self.bug {
            bug.corrupt_state(quorum);
        }
        self.perform(index, actions).then_some(result)
    }

    /// Performs actions that the state machine has returned earlier, unless the node is down.
    /// Returns whether the node is still running.
    pub fn perform_if_running(&mut self, index: usize, actions: Vec<Action>) -> bool {
        self.call_quorum(index, |_, _| actions)
    }

    /// Performs the actions in order. Returns `false` if the node crashes before one of them.
    fn perform(&mut self, index: usize, actions: Vec<Action>) -> bool {
        let mut actions = VecDeque::from(actions);
        while let Some(action) = actions.pop_front() {
            self.trace(index, &action);

            if self.chance(self.faults.crash_per_mille) {
                self.crash(index);
                return false;
            }

            match action {
                Action::Save(saved) => self.nodes[index].saved = Some(saved),
                Action::Lead(start) => {
                    let further_actions = self.start_epoch(index, start);
                    actions.extend(further_actions);
                }
                Action::HighWatermark(offset) => {
                    let offset = usize::try_from(offset).unwrap();
                    self.checks.check_commit(&self.nodes[index], offset);
                    self.nodes[index].high_watermark = offset;
                }
                Action::Send(call) => {
                    let to = index_of(call.to.id);
                    self.send(index, to, Message::Call(call));
                }
                Action::Follow { .. } | Action::NoLeader { .. } => {}
            }
        }
        true
    }

    fn trace(&self, index: usize, action: &Action) {
        if self.is_traced {
            let node = &self.nodes[index];
            println!(
                "{} ms, node {} with {} records: {action:?}",
                self.now_ms,
                node.id,
                node.log.len()
            );
        }
    }

    /// Appends the control records with which a new leader starts its epoch.
    fn start_epoch(&mut self, index: usize, start: EpochStart) -> Vec<Action> {
        self.checks
            .check_new_leader(&self.nodes[index], start.epoch);
        self.counts.leaders += 1;

        let mut bodies = vec![Body::LeaderChange(self.nodes[index].id)];
        if let Some((kraft_version, voters)) = start.quorum {
            bodies.push(Body::KRaftVersion(kraft_version));
            bodies.push(Body::Voters(voters.into()));
        }
        self.append(index, start.epoch, bodies)
    }

    /// Appends one batch as the leader, and schedules the sync of the log.
    pub fn append(&mut self, index: usize, epoch: i32, bodies: Vec<Body>) -> Vec<Action> {
        let sync_due_ms = self.now_ms + 1 + self.pick(SYNC_MS_MAX) as i64;

        let last_position = bodies.len() - 1;
        let mut records = Vec::new();
        for (position, body) in bodies.into_iter().enumerate() {
            records.push(Record {
                epoch,
                body,
                ends_batch: position == last_position,
            });
        }
        let actions = self.append_records(index, records);

        let node = &mut self.nodes[index];
        // A sync that is already scheduled includes this batch.
        node.sync_due_ms = node.sync_due_ms.or(Some(sync_due_ms));

        let now = node.now(self.now_ms);
        if self.bug == Some(Bug::LeaderCountsUnsynced)
            && let Some(quorum) = &mut node.quorum
        {
            return [actions, quorum.synced(now, now.end_offset)].concat();
        }
        actions
    }

    /// Appends records, as the leader or from the leader, and passes the voters in them to the
    /// state machine.
    pub(super) fn append_records(&mut self, index: usize, records: Vec<Record>) -> Vec<Action> {
        let node = &mut self.nodes[index];
        let first = node.log.len() as i64;
        node.log.extend(records.iter().cloned());

        let now = node.now(self.now_ms);
        let Some(quorum) = &mut node.quorum else {
            return Vec::new();
        };
        let mut actions = Vec::new();
        for (offset, record) in (first..).zip(records) {
            match record.body {
                Body::KRaftVersion(version) => quorum.kraft_version_appended(offset, version),
                Body::Voters(voters) => {
                    actions.extend(quorum.voters_appended(now, offset, voters.to_vec()))
                }
                _ => {}
            }
        }
        actions
    }

    pub(super) fn send(&mut self, from: usize, to: usize, message: Message) {
        self.post(from, to, None, message);
    }

    pub(super) fn respond(&mut self, from: usize, to: Sender, message: Message) {
        self.post(from, to.index, Some(to.incarnation), message);
    }

    /// Schedules the delivery of a message. The network may duplicate or lose it.
    fn post(&mut self, from: usize, to: usize, incarnation: Option<u64>, message: Message) {
        let node = &self.nodes[from];
        let from = Sender {
            index: from,
            incarnation: node.incarnation,
            key: node.key(),
        };

        let copies = 1 + usize::from(self.chance(self.faults.duplicate_per_mille));
        for _ in 0..copies {
            let delay_ms = 1 + self.random.next_u64() % self.faults.delay_max_ms.max(1);
            if self.chance(self.faults.loss_per_mille) {
                continue;
            }

            self.serial += 1;
            let at = (self.now_ms + delay_ms as i64, self.serial);
            let message = message.clone();
            self.in_flight.insert(
                at,
                Envelope {
                    from,
                    to,
                    incarnation,
                    message,
                },
            );
        }
    }

    /// Delivers the first message in flight. A frozen node receives it when it continues.
    fn deliver(&mut self) {
        let Some((_, envelope)) = self.in_flight.pop_first() else {
            return;
        };

        let Envelope {
            from,
            to,
            incarnation,
            ..
        } = envelope;
        let node = &self.nodes[to];
        if node.frozen_until_ms > self.now_ms {
            self.serial += 1;
            self.in_flight
                .insert((node.frozen_until_ms, self.serial), envelope);
            return;
        }

        let is_running = node.quorum.is_some()
            && incarnation.is_none_or(|incarnation| incarnation == node.incarnation);
        if !is_running || self.cut_links.contains(&(from.index, to)) {
            return;
        }

        match envelope.message {
            Message::Call(call) => self.handle_call(from, to, call),
            Message::Response(call, response) => {
                if let Response::Partition(response) = &response {
                    self.checks.check_named_leader(&self.nodes[to], response);
                }
                self.call_quorum(to, |quorum, now| {
                    quorum.call_completed(now, &call, response)
                });
            }
            Message::Fetch(request) => self.handle_fetch(from, to, request),
            Message::FetchResponse(response) => self.handle_fetch_response(to, response),
            Message::Acknowledgement(acknowledgement) => {
                self.handle_acknowledgement(to, acknowledgement);
            }
        }
    }
}

/// Configures the first `voter_count` nodes as static voters (`kraft.version` 0) on all nodes.
///
/// Only static voters use `first_election_requires_all`, because dynamic ones may lose a disk
/// before the first election.
fn format_static_voters(nodes: &mut [Node], voter_count: usize, first_election_requires_all: bool) {
    let voters: Vec<Voter> = nodes[..voter_count]
        .iter()
        .map(|node| voter(node.id, Uuid::nil(), node.port))
        .collect();

    for node in nodes {
        node.first_election_requires_all = first_election_requires_all;
        node.initial_kraft_version = 0;
        node.initial_voters = voters.clone();
    }
}

/// Formats these nodes as the initial voters with `kraft.version` 1. The other nodes are formatted
/// without voters, and may join later.
fn format_dynamic_voters(nodes: &mut [Node]) {
    let voters: Vec<Voter> = nodes.iter().map(Node::as_voter).collect();

    for node in nodes {
        node.initial_kraft_version = 1;
        node.initial_voters = voters.clone();
    }
}
