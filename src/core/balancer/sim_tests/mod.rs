//! Random simulation of the balancer with failures, other tools and interrupted drivers. It checks
//! these invariants:
//!
//! 1. With default settings and no command, the balancer writes nothing.
//! 2. It leaves `min.insync.replicas` members in an ISR, and never shrinks an ISR that has fewer.
//!    It does not change partitions without a leader.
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
//!
//! The *driver* is the process that runs the balancer's rounds and executes their actions. `world`
//! models the cluster, `events` changes it at random, and `checks` verifies the invariants.
//! `scenarios` has tests with fixed events.

mod checks;
mod events;
mod scenarios;
mod world;

use std::collections::BTreeSet;

use campaign_size::campaign_size;
use fastrand::Rng;

use self::checks::{Checks, check_progress};
use self::events::{choose, one_in};
use self::world::World;
use crate::test_clusters::for_each_seed;
use crate::{Action, Balancer, Cluster, Round};

/// Number of rounds with random events in one run.
const RANDOM_ROUNDS: usize = 160;
/// The possible times between two of these rounds.
const ROUND_INTERVALS_S: [u64; 6] = [1, 10, 10, 10, 60, 600];
/// A balancer that is still busy after this many rounds without events fails the test.
const ROUNDS_UNTIL_QUIET_MAX: usize = 5000;

/// Numbers of runs in the quick and in the full test suite.
const QUICK_RUNS: usize = 10;
const FULL_RUNS: usize = 100;
/// The causes of moves and the reasons of obstacles that the full test suite must reach.
const EXPECTED_CAUSES: [&str; 7] = [
    "repair",
    "disk",
    "drain",
    "replication-factor",
    "racks",
    "load",
    "leaders",
];
const EXPECTED_REASONS: [&str; 10] = [
    "too-few-brokers",
    "no-space",
    "cordoned",
    "min-isr",
    "no-leader",
    "foreign-move",
    "write-rate",
    "too-many-failures",
    "waiting",
    "paused",
];

/// A world with a driver, and the checks of all its rounds.
struct Simulation {
    world: World,
    balancer: Balancer,
    checks: Checks,
    /// Whether the driver calls [`Balancer::stop`] instead of [`Balancer::round`].
    is_stopping: bool,
}

impl Simulation {
    fn new(cluster: Cluster) -> Self {
        let mut world = World::new(cluster);
        world.settle();
        Self {
            checks: Checks::new(&world),
            world,
            balancer: Balancer::default(),
            is_stopping: false,
        }
    }

    /// Runs rounds at this interval until nothing moves and the balancer has no actions. Returns
    /// the last round.
    fn run_until_quiet(&mut self, seconds: u64) -> Round {
        for _ in 0..ROUNDS_UNTIL_QUIET_MAX {
            let round = self.step(seconds);
            if round.actions.is_empty() && round.status.running.is_empty() {
                return round;
            }
        }
        panic!(
            "the balancer does not come to rest: {:#?}",
            self.step(seconds)
        );
    }

    /// Runs a round, and then lets time pass.
    fn step(&mut self, seconds: u64) -> Round {
        let observed = self.world.observe();
        let round = self.plan(&observed);
        self.execute(&observed, &round);
        self.world.advance(seconds);
        round
    }

    /// Like [`Self::step`], but another tool may interfere, and the driver may be killed.
    fn step_with_interference(&mut self, random: &mut Rng) -> Round {
        let observed = self.world.observe();
        let round = self.plan(&observed);

        if one_in(random, 10) {
            events::competing_reassignment(&mut self.world, &round, random);
        }

        let is_killed = one_in(random, 12);
        if is_killed {
            let executed_count = random.usize(..=round.actions.len());
            if executed_count == round.actions.len() {
                self.execute(&observed, &round);
            } else {
                self.execute_actions(&round.actions[..executed_count]);
            }

            if random.bool() {
                self.restart_driver();
            }
        } else {
            self.execute(&observed, &round);
        }

        self.world.advance(choose(random, &ROUND_INTERVALS_S));
        round
    }

    /// Plans a round and checks it.
    fn plan(&mut self, observed: &Cluster) -> Round {
        let round = if self.is_stopping {
            self.balancer.stop(observed, self.world.now_ms)
        } else {
            self.balancer.round(observed, self.world.now_ms)
        };

        self.checks.before_round(&self.world, observed, &round);
        if !self.is_stopping {
            check_progress(observed, &round);
        }
        round
    }

    /// Executes all actions of a round, and checks the result.
    fn execute(&mut self, observed: &Cluster, round: &Round) {
        self.execute_actions(&round.actions);
        self.checks.after_round(&self.world, observed);
    }

    fn execute_actions(&mut self, actions: &[Action]) {
        for action in actions {
            self.checks.before_action(&self.world, action);
            self.world.execute(action);
            self.checks.after_action(&self.world);
        }
    }

    /// Replaces the driver by a new one, which does not know the recent copies.
    fn restart_driver(&mut self) {
        self.balancer = Balancer::default();
        self.checks.end_cooldowns();
    }
}

#[test]
fn the_invariants_hold_whatever_happens() {
    let run_count = campaign_size(QUICK_RUNS, FULL_RUNS);
    let results = for_each_seed(run_count as u64, run_random_simulation);
    let seen: BTreeSet<&str> = results.iter().flatten().map(String::as_str).collect();

    // The variable `SEEDS` can select fewer runs, which need not reach every case.
    if results.len() >= QUICK_RUNS {
        assert!(!seen.is_empty(), "nothing occurred");
    }
    if results.len() >= FULL_RUNS {
        let expected = EXPECTED_CAUSES.into_iter().chain(EXPECTED_REASONS);
        let missing: Vec<&str> = expected.filter(|name| !seen.contains(name)).collect();
        assert!(missing.is_empty(), "never occurred: {missing:?}");
    }
}

/// Runs one random history. Returns the names of the causes and reasons that have occurred.
fn run_random_simulation(seed: u64) -> BTreeSet<String> {
    let mut random = Rng::with_seed(seed);
    let mut simulation = Simulation::new(events::random_cluster(&mut random));
    simulation.world.grows = random.bool();

    let mut seen = BTreeSet::new();
    for round_index in 0..RANDOM_ROUNDS {
        events::random_event(&mut simulation, round_index, &mut random);
        let round = simulation.step_with_interference(&mut random);

        seen.extend(round.started.iter().map(|change| change.cause.to_string()));
        let blocked = &round.status.plan.blocked;
        seen.extend(blocked.iter().map(|blocked| blocked.reason.to_string()));
    }

    // Without failures, the balancer finishes its work. Half of the runs skip this, so that the
    // stop below also meets unfinished work.
    simulation.world.grows = false;
    if random.bool() {
        events::heal(&mut simulation);
        let last = simulation.run_until_quiet(600);
        assert!(last.status.plan.moves.is_empty(), "{last:#?}");
    }

    // A stop leaves none of the balancer's configs behind.
    events::heal(&mut simulation);
    simulation.is_stopping = true;
    assert!(simulation.run_until_quiet(60).status.is_idle);
    simulation
        .checks
        .only_foreign_configs_remain(&simulation.world);

    seen
}
