//! Simulated environment of the replicas: a network that loses, delays, duplicates and reorders
//! messages, clocks that differ, and power failures.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::super::{Action, Call, Now, PartitionResponse, Quorum, ReplicaKey, Response};
use super::chaos::{self, DisruptionRates};
use super::checks::Checks;
use super::fetching::{self, Fetch, Fetched};
use super::node::{Body, Node, Record, voter};
use super::{Bug, Counts};
use crate::controller::Random;
use crate::image::Voter;

#[derive(Clone, Debug)]
pub(super) enum Message {
    Call(Call),
    Response(Call, Response),
    Fetch(Fetch),
    Fetched(u64, PartitionResponse, Fetched),
    /// Acknowledgement that a leader processes later: epoch, replica, and the offset up to which
    /// the replica has the log.
    Confirmed(i32, ReplicaKey, i64),
}

/// Sender of a message, with its state at that time.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sender {
    pub index: usize,
    pub life: u64,
    pub key: ReplicaKey,
}

struct Envelope {
    from: Sender,
    to: usize,
    /// A response is delivered only to the incarnation that sent the request.
    life: Option<u64>,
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

/// Probabilities of failures in this run, per thousand.
#[derive(Clone, Copy, Debug, Default)]
pub struct Faults {
    pub lost: u64,
    pub doubled: u64,
    /// Crash between two actions.
    pub interrupted: u64,
    pub delay_max_ms: u64,
}

pub struct SimulatedQuorum {
    pub random: Random,
    pub ms: i64,
    pub nodes: Vec<Node>,
    pub checks: Checks,
    pub counts: Counts,
    pub bug: Option<Bug>,
    /// Whether to print the actions of the state machines.
    pub is_traced: bool,
    pub faults: Faults,
    pub disruption_rates: DisruptionRates,
    /// Whether leaders process the offsets of fetches as separate, delayed messages.
    pub confirms_late: bool,
    /// Network paths that are interrupted.
    pub cut: BTreeSet<(usize, usize)>,
    /// Nodes that do not support pre-votes.
    pub old: BTreeSet<usize>,
    /// Messages in flight, by delivery time and serial number.
    in_flight: BTreeMap<(i64, u64), Envelope>,
    serial: u64,
}

impl SimulatedQuorum {
    pub fn new(seed: u64, bug: Option<Bug>) -> Self {
        let mut random = Random::new(seed);
        let kraft_version = i16::from(!random.next_u64().is_multiple_of(4));
        let voters = 1 + random.next_u64() as usize % 5;
        let nodes = voters.max(3) + random.next_u64() as usize % 2;

        let mut world = Self {
            ms: 0,
            nodes: Vec::new(),
            checks: Checks::default(),
            counts: Counts::default(),
            bug,
            is_traced: false,
            faults: Faults {
                lost: random.next_u64() % 60,
                doubled: random.next_u64() % 30,
                interrupted: random.next_u64() % 8,
                delay_max_ms: 2 + random.next_u64() % 30,
            },
            disruption_rates: chaos::disruption_rates(&mut random),
            confirms_late: random.next_u64().is_multiple_of(2),
            cut: BTreeSet::new(),
            old: (0..nodes)
                .filter(|_| random.next_u64().is_multiple_of(12))
                .collect(),
            in_flight: BTreeMap::new(),
            serial: 0,
            random,
        };

        world.nodes = (1..)
            .take(nodes)
            .map(|id| Node::new(id, &mut world.random))
            .collect();

        let static_voter = |node: &Node| voter(node.id, Default::default(), node.port);
        let initial_voters: Vec<Voter> = match kraft_version {
            0 => world.nodes.iter().take(voters).map(static_voter).collect(),
            _ => world
                .nodes
                .iter()
                .take(voters)
                .map(Node::as_voter)
                .collect(),
        };
        for (index, node) in world.nodes.iter_mut().enumerate() {
            // This applies only to static voters, because dynamic ones may lose a disk before the
            // first election.
            node.first_election_requires_all = kraft_version == 0 && seed.is_multiple_of(2);
            // Controllers that join later are formatted without voters.
            if kraft_version == 0 || index < voters {
                node.initial_kraft_version = kraft_version;
                node.initial_voters = initial_voters.clone();
            }
        }

        for node in 0..nodes {
            world.start(node);
        }
        world
    }

    /// Returns `true` with this probability.
    pub fn chance(&mut self, thousandths: u64) -> bool {
        thousandths > 0 && self.random.next_u64() % 1000 < thousandths
    }

    /// Returns a random index below `len`, or 0 if `len` is 0.
    pub fn pick(&mut self, len: usize) -> usize {
        (self.random.next_u64() % len.max(1) as u64) as usize
    }

    pub fn start(&mut self, index: usize) {
        let seed = self.random.next_u64();
        let node = &mut self.nodes[index];
        if let (Some(Bug::VoteForgotten), Some(saved)) = (self.bug, &mut node.saved) {
            saved.voted = None;
        }
        node.port += u16::from(seed.is_multiple_of(8));

        let now = node.now(self.ms);
        let (quorum, actions) =
            Quorum::start(node.settings(seed), node.saved.clone(), node.history(), now);
        node.quorum = Some(quorum);

        if self.bug == Some(Bug::LossForgotten) {
            node.lost_end = None;
        }
        node.fetch_ms = self.ms;
        self.perform(index, actions);
    }

    pub fn crash(&mut self, index: usize) {
        self.checks.knows_voters(&self.nodes[index]);
        self.nodes[index].crash(&mut self.random);
        self.counts.crashes += 1;
    }

    /// Processes all events until this time.
    pub fn run(&mut self, until_ms: i64) {
        while let Some((at_ms, event)) = self.next_event()
            && at_ms <= until_ms
        {
            self.ms = self.ms.max(at_ms);
            match event {
                Event::Delivery => self.deliver(),
                Event::Timer(index) => self.wake(index),
            }
        }
        self.ms = until_ms;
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

        let fetch_ms = match node.fetching {
            _ if !fetching::fetches(quorum) => None,
            Some(fetching) => Some(fetching.until_ms),
            None => Some(node.fetch_ms),
        };
        let tick_ms = quorum.next_due_ms().map(|ms| node.world_ms(ms));
        let due_ms = [fetch_ms, tick_ms, node.sync_ms]
            .into_iter()
            .flatten()
            .min();
        due_ms.map(|ms| ms.max(node.frozen_until_ms))
    }

    /// The timer of a node expires.
    fn wake(&mut self, index: usize) {
        if !self.act(index, Quorum::tick) {
            return;
        }

        let node = &mut self.nodes[index];
        if node.sync_ms.is_some_and(|ms| ms <= self.ms) {
            node.sync_ms = None;
            node.durable = node.log.len();
            if !self.act(index, |quorum, now| quorum.synced(now, now.end_offset)) {
                return;
            }
        }

        let node = &mut self.nodes[index];
        if node
            .fetching
            .is_some_and(|fetching| fetching.until_ms <= self.ms)
        {
            node.fetching = None;
            node.asks_anyone = true;
        }

        if node.fetching.is_none() && node.fetch_ms <= self.ms {
            self.fetch(index);
        }
    }

    /// Calls the state machine and performs its actions. Returns whether the node is still running.
    pub fn act(&mut self, index: usize, ask: impl FnOnce(&mut Quorum, Now) -> Vec<Action>) -> bool {
        self.act_with_result(index, |quorum, now| ((), ask(quorum, now)))
            .is_some()
    }

    /// Like [`Self::act`], for calls with a result. Returns `None` if the node is down or crashes.
    pub fn act_with_result<T>(
        &mut self,
        index: usize,
        ask: impl FnOnce(&mut Quorum, Now) -> (T, Vec<Action>),
    ) -> Option<T> {
        let node = &mut self.nodes[index];
        let now = node.now(self.ms);
        let quorum = node.quorum.as_mut()?;

        let (result, actions) = ask(quorum, now);
        if let Some(bug) = self.bug {
            bug.meddle(quorum);
        }
        self.perform(index, actions).then_some(result)
    }

    /// Performs the actions in order. Returns `false` if the node crashes before one of them.
    fn perform(&mut self, index: usize, actions: Vec<Action>) -> bool {
        let mut actions = VecDeque::from(actions);
        while let Some(action) = actions.pop_front() {
            if self.is_traced {
                let node = &self.nodes[index];
                println!(
                    "{} ms, node {} with {} records: {action:?}",
                    self.ms,
                    node.id,
                    node.log.len()
                );
            }

            if self.chance(self.faults.interrupted) {
                self.crash(index);
                return false;
            }

            match action {
                Action::Save(saved) => self.nodes[index].saved = Some(saved),
                Action::Lead(start) => {
                    self.checks.leads(&self.nodes[index], start.epoch);
                    self.counts.leaders += 1;
                    let mut bodies = vec![Body::LeaderChange(self.nodes[index].id)];
                    if let Some((kraft_version, voters)) = start.quorum {
                        bodies.extend([
                            Body::KRaftVersion(kraft_version),
                            Body::Voters(voters.into()),
                        ]);
                    }
                    actions.extend(self.append(index, start.epoch, bodies));
                }
                Action::HighWatermark(offset) => {
                    let offset = usize::try_from(offset).unwrap();
                    self.checks.commits(&self.nodes[index], offset);
                    self.nodes[index].high_watermark = offset;
                }
                Action::Send(call) => {
                    let to = usize::try_from(call.to.id).unwrap() - 1;
                    self.send(index, to, Message::Call(call));
                }
                Action::Follow { .. } | Action::NoLeader { .. } => {}
            }
        }
        true
    }

    /// Appends one batch as the leader, and schedules the sync of the log.
    pub fn append(&mut self, index: usize, epoch: i32, bodies: Vec<Body>) -> Vec<Action> {
        let sync_ms = self.ms + 1 + self.pick(20) as i64;

        let last = bodies.len() - 1;
        let record = |(i, body)| Record {
            epoch,
            body,
            ends_batch: i == last,
        };
        let records = bodies.into_iter().enumerate().map(record).collect();
        let actions = self.append_records(index, records);

        let node = &mut self.nodes[index];
        node.sync_ms = node.sync_ms.or(Some(sync_ms));

        let now = node.now(self.ms);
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

        let now = node.now(self.ms);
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
        self.post(from, to.index, Some(to.life), message);
    }

    /// Schedules the delivery of a message. The network may duplicate or lose it.
    fn post(&mut self, from: usize, to: usize, life: Option<u64>, message: Message) {
        let node = &self.nodes[from];
        let from = Sender {
            index: from,
            life: node.life,
            key: node.key(),
        };

        let copies = 1 + usize::from(self.chance(self.faults.doubled));
        for _ in 0..copies {
            let delay_ms = 1 + self.random.next_u64() % self.faults.delay_max_ms.max(1);
            if self.chance(self.faults.lost) {
                continue;
            }

            self.serial += 1;
            let at = (self.ms + delay_ms as i64, self.serial);
            let message = message.clone();
            self.in_flight.insert(
                at,
                Envelope {
                    from,
                    to,
                    life,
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

        let Envelope { from, to, life, .. } = envelope;
        let node = &self.nodes[to];
        if node.frozen_until_ms > self.ms {
            self.serial += 1;
            self.in_flight
                .insert((node.frozen_until_ms, self.serial), envelope);
            return;
        }

        let is_running = node.quorum.is_some() && life.is_none_or(|life| life == node.life);
        if !is_running || self.cut.contains(&(from.index, to)) {
            return;
        }

        match envelope.message {
            Message::Call(call) => self.handle_call(from, to, call),
            Message::Response(call, response) => {
                if let Response::Partition(response) = &response {
                    self.checks.check_leader(&self.nodes[to], response);
                }
                self.act(to, |quorum, now| {
                    quorum.call_completed(now, &call, response)
                });
            }
            Message::Fetch(fetch) => self.serve(from, to, fetch),
            Message::Fetched(number, response, fetched) => {
                self.receive(to, number, &response, fetched)
            }
            confirmed @ Message::Confirmed(..) => {
                self.confirm(to, &confirmed);
            }
        }
    }
}
