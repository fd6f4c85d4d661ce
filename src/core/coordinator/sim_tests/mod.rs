//! Simulation of group members of both protocols that behave like real clients, in random order,
//! while topics grow, appends fail and the coordinator restarts.
//!
//! The invariants: no partition has two owners, epochs never decrease, the log matches the state in
//! memory, also after compaction, and when all events have been processed, all partitions are
//! assigned.

mod client;
mod coordinator;

use std::collections::{BTreeMap, BTreeSet};

use campaign_size::campaign_size;
use ottla_base::Uuid;
use proptest::prelude::*;

use client::{Client, Kind};
use coordinator::Coordinator;

/// Simulated event; members are identified by their index.
#[derive(Clone, Debug)]
enum Event {
    Start(usize, Kind),
    /// The member executes its next step.
    Tick(usize),
    Leave(usize),
    /// The client process terminates without leaving the group.
    Crash(usize),
    Wait(i64),
    Grow,
    Restart,
    FailNext,
    Hold,
    Release,
}

const MEMBERS: usize = 5;
/// Number of members that have an instance id.
const STATIC_MEMBERS: usize = 2;

/// Number of events between log checks. A check reads the whole log.
const LOG_CHECK_EVERY: usize = 8;

struct Sim {
    coordinator: Coordinator,
    clients: BTreeMap<usize, Client>,
    started: usize,
}

impl Sim {
    fn new() -> Self {
        Self {
            coordinator: Coordinator::new(),
            clients: BTreeMap::new(),
            started: 0,
        }
    }

    fn run(&mut self, event: &Event) {
        match event {
            Event::Start(number, kind) => {
                if !self.clients.contains_key(number) {
                    self.started += 1;
                    let instance = (*number < STATIC_MEMBERS).then(|| format!("i{number}"));
                    let client = Client::new(self.started, kind.clone(), instance);
                    self.clients.insert(*number, client);
                }
            }
            Event::Tick(number) => self.tick(*number),
            Event::Leave(number) => {
                if let Some(mut client) = self.clients.remove(number) {
                    client.leave(&mut self.coordinator);
                }
            }
            Event::Crash(number) => {
                self.clients.remove(number);
            }
            Event::Wait(ms) => self.wait(*ms),
            Event::Grow => self.coordinator.grow(),
            Event::Restart => {
                self.coordinator.check_log();
                self.coordinator.restart();
            }
            Event::FailNext => self.coordinator.fail_next(),
            Event::Hold => self.coordinator.hold(),
            Event::Release => self.coordinator.release(),
        }

        self.check();
    }

    fn tick(&mut self, number: usize) {
        if let Some(client) = self.clients.get_mut(&number) {
            client.tick(&mut self.coordinator);
            if client.has_given_up() {
                self.clients.remove(&number);
            }
        }
    }

    /// Advances the time. Clients that receive no response within the session timeout detect by
    /// their own clock that they have lost their partitions.
    fn wait(&mut self, ms: i64) {
        let until_ms = self.coordinator.now_ms() + ms;
        let coordinator = &self.coordinator;
        self.clients
            .retain(|_, client| !client.has_expired_at(until_ms, coordinator));

        self.coordinator.wait(ms);
    }

    /// Checks that no partition has two owners.
    fn check(&self) {
        let mut owners: BTreeMap<(Uuid, i32), usize> = BTreeMap::new();
        for (number, client) in &self.clients {
            for partition in client.owned() {
                if let Some(other) = owners.insert(partition, *number) {
                    panic!("{partition:?} is owned by {other} and {number}");
                }
            }
        }
    }

    /// Lets all members run until no work is left.
    fn settle(&mut self) {
        self.coordinator.release();
        for _ in 0..60 {
            for _ in 0..3 {
                (0..MEMBERS).for_each(|number| self.tick(number));
                self.check();
            }
            self.wait(3_000);
        }
    }

    /// Checks that the group is stable and that its members own all partitions.
    fn check_settled(&self) {
        if self.clients.is_empty() {
            return;
        }

        assert_eq!(self.coordinator.state(), "Stable");
        let owned: BTreeSet<(Uuid, i32)> = self.clients.values().flat_map(Client::owned).collect();
        assert_eq!(owned, self.coordinator.all_partitions());
    }
}

fn kind() -> impl Strategy<Value = Kind> {
    prop_oneof![
        3 => Just(Kind::Consumer),
        1 => Just(Kind::ConsumerByRegex),
        2 => Just(Kind::Eager),
        2 => Just(Kind::Cooperative),
    ]
}

fn event() -> impl Strategy<Value = Event> {
    let member = 0..MEMBERS;
    prop_oneof![
        8 => (member.clone(), kind()).prop_map(|(member, kind)| Event::Start(member, kind)),
        30 => member.clone().prop_map(Event::Tick),
        2 => member.clone().prop_map(Event::Leave),
        2 => member.prop_map(Event::Crash),
        4 => prop::sample::select(vec![0, 500, 1_000, 4_000, 11_000]).prop_map(Event::Wait),
        1 => Just(Event::Grow),
        1 => Just(Event::Restart),
        1 => Just(Event::FailNext),
        1 => Just(Event::Hold),
        3 => Just(Event::Release),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(campaign_size(48, 256)))]

    #[test]
    fn a_group_of_both_protocols_stays_sound(events in prop::collection::vec(event(), 1..120)) {
        let mut sim = Sim::new();
        for (number, event) in events.iter().enumerate() {
            sim.run(event);
            if number % LOG_CHECK_EVERY == 0 {
                sim.coordinator.check_log();
            }
        }

        sim.settle();
        sim.coordinator.check_log();
        sim.check_settled();
    }
}

/// A static member waits for its JoinGroup response when the heartbeat of another member starts the
/// upgrade. The static member then crashes, and the records of the upgrade cannot be written.
#[test]
fn a_failed_upgrade_keeps_no_departed_members() {
    let mut sim = Sim::new();
    for event in [
        Event::Start(1, Kind::Eager),
        Event::Start(0, Kind::Eager),
        Event::Tick(1),
        Event::Start(3, Kind::Consumer),
        Event::FailNext,
        Event::Tick(0),
        Event::Tick(3),
        Event::Tick(0),
        Event::Crash(0),
        Event::Leave(3),
    ] {
        sim.run(&event);
    }

    sim.settle();
    sim.check_settled();
}
