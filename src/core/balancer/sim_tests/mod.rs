//! Random simulation of the balancer with failures, other tools and interrupted drivers. It checks
//! these invariants:
//!
//! 1. With default settings and no command, the balancer writes nothing.
//! 2. It never shrinks an ISR below its size and `min.insync.replicas`, and does not touch
//!    partitions without a leader.
//! 3. It never changes a reassignment, throttle or cordon that it does not own, and never replaces
//!    a running move.
//! 4. A move starts only if its destination stays below 80 % (90 % for repairs), and is cancelled
//!    at 95 %.
//! 5. A directive or throttle entry without a reassignment is removed within one round.
//! 6. Racks, load and leaders wait for maintenance and for fenced brokers, and skip
//!    under-replicated partitions. One driver copies a partition for load at most once in 6 hours,
//!    unless an operator adds a request.
//! 7. It unregisters only a fenced broker that no partition lists.
//! 8. Unfinished work is either moving or has a reason.

mod checks;
mod events;
mod scenarios;
mod world;

use std::collections::BTreeSet;

use campaign_size::campaign_size;
use fastrand::Rng;

use self::checks::Checks;
use self::world::World;
use crate::test_clusters::for_each_seed;
use crate::{Balancer, Cluster, Round};

/// A world with a driver, and the checks of all its rounds.
struct Simulation {
    world: World,
    balancer: Balancer,
    checks: Checks,
}

impl Simulation {
    fn new(cluster: Cluster) -> Self {
        let mut world = World::new(cluster);
        world.settle();
        Self {
            checks: Checks::new(&world),
            world,
            balancer: Balancer::default(),
        }
    }

    /// Plans a round and checks it. With `stops`, the balancer is asked to stop its work.
    fn plan(&mut self, observed: &Cluster, stops: bool) -> Round {
        let decide = if stops {
            Balancer::stop
        } else {
            Balancer::round
        };
        let round = decide(&mut self.balancer, observed, self.world.now_ms);
        self.checks.round(&self.world, observed, &round, stops);
        round
    }

    /// Executes the first `count` actions of a round.
    fn execute(&mut self, observed: &Cluster, round: &Round, count: usize) {
        for action in round.actions.iter().take(count) {
            self.checks.before_action(&self.world, action);
            self.world.execute(action);
            self.checks.after_action(&self.world);
        }

        if count >= round.actions.len() {
            self.checks.after_round(&self.world, observed);
        }
    }

    /// Runs a round, and then lets time pass.
    fn step(&mut self, seconds: u64, stops: bool) -> Round {
        let observed = self.world.observe();
        let round = self.plan(&observed, stops);
        self.execute(&observed, &round, usize::MAX);
        self.world.advance(seconds);
        round
    }

    /// Runs until nothing moves and the balancer has no actions.
    fn run_until_quiet(&mut self, seconds: u64, stops: bool) -> Round {
        for _ in 0..5000 {
            let round = self.step(seconds, stops);
            if round.actions.is_empty() && round.status.running.is_empty() {
                return round;
            }
        }
        panic!(
            "the balancer does not come to rest: {:#?}",
            self.step(seconds, stops)
        );
    }

    fn restart_driver(&mut self) {
        self.balancer = Balancer::default();
        self.checks.forget_copies();
    }
}

/// Runs one random history. Returns the names of the causes and reasons that have occurred.
fn play(seed: u64) -> BTreeSet<String> {
    let mut random = Rng::with_seed(seed);
    let mut simulation = Simulation::new(events::cluster(&mut random));
    simulation.world.grows = random.bool();
    let mut seen = BTreeSet::new();

    for step in 0..160 {
        match random.u8(..10) {
            0 => events::failure(&mut simulation.world, &mut random),
            1 => events::operator(&mut simulation, &mut random),
            2 if step > 20 => events::command(&mut simulation, &mut random),
            3 => events::recovery(&mut simulation.world, &mut random),
            _ => {}
        }

        let observed = simulation.world.observe();
        let round = simulation.plan(&observed, false);
        if random.u8(..10) == 0 {
            events::competing_reassignment(&mut simulation.world, &round, &mut random);
        }

        // A killed driver executes only the first actions of its round.
        let is_killed = random.u8(..12) == 0;
        let executed = if is_killed {
            random.usize(..=round.actions.len())
        } else {
            usize::MAX
        };
        simulation.execute(&observed, &round, executed);
        if is_killed && random.bool() {
            simulation.restart_driver();
        }

        let seconds = [1, 10, 10, 10, 60, 600][random.usize(..6)];
        simulation.world.advance(seconds);

        seen.extend(round.started.iter().map(|change| change.cause.to_string()));
        let blocked = &round.status.plan.blocked;
        seen.extend(blocked.iter().map(|blocked| blocked.reason.to_string()));
    }

    // Without failures, the balancer finishes its work.
    simulation.world.grows = false;
    if random.bool() {
        events::heal(&mut simulation);
        let last = simulation.run_until_quiet(600, false);
        assert!(last.status.plan.moves.is_empty(), "{last:#?}");
    }

    // A stop leaves none of the balancer's configs behind.
    events::heal(&mut simulation);
    assert!(simulation.run_until_quiet(60, true).status.is_idle);
    simulation
        .checks
        .only_foreign_configs_remain(&simulation.world);
    seen
}

#[test]
fn the_invariants_hold_whatever_happens() {
    let results = for_each_seed(campaign_size(10, 100), play);
    let seen: BTreeSet<&str> = results.iter().flatten().map(String::as_str).collect();
    assert!(results.len() < 10 || !seen.is_empty(), "nothing occurred");

    let causes = "repair disk drain replication-factor racks load leaders";
    let reasons = "too-few-brokers no-space cordoned min-isr no-leader foreign-move write-rate \
                   too-many-failures waiting paused";
    let missing = causes
        .split(' ')
        .chain(reasons.split(' '))
        .filter(|name| !seen.contains(name));
    assert!(
        results.len() < 100 || missing.clone().count() == 0,
        "never occurred: {:?}",
        missing.collect::<Vec<_>>()
    );
}
