//! Simulation of up to six controllers with random failures. Messages are lost, delayed, duplicated
//! and reordered, the network is partitioned, and clocks differ. Nodes freeze, crash at any point
//! and lose their unsynced records, or lose their disks. Their logs and quorum states are damaged.
//! Voters are added and removed at the same time.
//!
//! The state machine is the real one; the environment is simulated and determined by a seed. The
//! invariants are in [`checks`]. Deliberately planted bugs prove that the simulation finds them:
//! see [`Bug`].

mod calls;
mod chaos;
mod checks;
mod fetching;
mod node;
mod simulated_quorum;

use std::ops::AddAssign;
use std::panic::catch_unwind;

use campaign_size::campaign_size;

use super::Quorum;
use super::states::State;
use simulated_quorum::SimulatedQuorum;

/// Rules that a run violates on purpose: rules of the state machine and rules for its caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Bug {
    /// A node votes for two candidates in one epoch.
    VotesTwice,
    /// A node votes for two candidates in one epoch, but only after a restart.
    VoteForgotten,
    /// A candidate is elected although its log is shorter than that of its voters.
    AnyLogElected,
    /// A new leader commits records of older epochs as soon as a majority has them.
    OlderEpochCommitted,
    /// The leader counts its own log before it is synced.
    LeaderCountsUnsynced,
    FollowerConfirmsUnsynced,
    /// A new leader sends the high watermark that it knows from the previous one, which may have
    /// sent a higher one to others.
    OldHighWatermarkSent,
    /// Voters are changed before the previous change is committed.
    ChangesOverlap,
    /// Voters remain in effect after their record was truncated.
    VotersNotReverted,
    /// A node truncates its log at damage, and takes part in elections with the shorter log.
    VotesWithoutLostRecords,
    /// Like the previous bug, but only after a second restart.
    LossForgotten,
}

impl Bug {
    const ALL: [Self; 11] = [
        Self::VotesTwice,
        Self::VoteForgotten,
        Self::AnyLogElected,
        Self::OlderEpochCommitted,
        Self::LeaderCountsUnsynced,
        Self::FollowerConfirmsUnsynced,
        Self::OldHighWatermarkSent,
        Self::ChangesOverlap,
        Self::VotersNotReverted,
        Self::VotesWithoutLostRecords,
        Self::LossForgotten,
    ];

    /// Changes the state machine after each call, for the bugs that are part of its state.
    fn meddle(self, quorum: &mut Quorum) {
        match (self, &mut quorum.state) {
            (Self::VotesTwice, State::Unattached { .. }) => quorum.term.voted = None,
            (Self::OlderEpochCommitted, State::Leader(leading)) => leading.start_offset = 0,
            _ => {}
        }
    }
}

/// Number of events, to ensure that the checks do not hold only because nothing happened.
#[derive(Clone, Copy, Debug, Default)]
struct Counts {
    leaders: u32,
    crashes: u32,
    truncations: u32,
    snapshots: u32,
    resignations: u32,
    voter_changes: u32,
    upgrades: u32,
    disks: u32,
    damaged_logs: u32,
    committed: usize,
    /// Runs in which a majority of the disks was lost or damaged.
    hopeless: u32,
}

impl AddAssign for Counts {
    fn add_assign(&mut self, other: Self) {
        self.leaders += other.leaders;
        self.crashes += other.crashes;
        self.truncations += other.truncations;
        self.snapshots += other.snapshots;
        self.resignations += other.resignations;
        self.voter_changes += other.voter_changes;
        self.upgrades += other.upgrades;
        self.disks += other.disks;
        self.damaged_logs += other.damaged_logs;
        self.committed += other.committed;
        self.hopeless += other.hopeless;
    }
}

impl Counts {
    fn has_all(&self) -> bool {
        let faults = [
            self.crashes,
            self.truncations,
            self.snapshots,
            self.resignations,
            self.disks,
            self.damaged_logs,
        ];
        let changes = [self.leaders, self.voter_changes, self.upgrades];
        faults.into_iter().chain(changes).all(|count| count > 0) && self.committed > 0
    }
}

/// Runs one simulation until the cluster has recovered.
fn play(seed: u64, bug: Option<Bug>, is_traced: bool) -> Counts {
    let mut world = SimulatedQuorum::new(seed, bug);
    world.is_traced = is_traced;

    for _ in 0..40 {
        let pause_ms = world.pick(100) as i64;
        world.run(world.ms + pause_ms);
        world.disturb();
    }

    world.heal();
    world.counts.committed = world.checks.committed.len();
    if !world.can_elect() || world.waits_for_damaged_voter() {
        world.counts.hopeless = 1;
        return world.counts;
    }

    // Stop as soon as new records reach all nodes; waiting longer would change nothing.
    for _ in 0..30 {
        world.write();
        world.run(world.ms + 100);
        if checks::is_settled(&world.nodes) {
            break;
        }
    }

    world.checks.ends_well(&world.nodes);
    world.counts
}

/// `SEEDS=5000` runs more simulations than the default. `SEEDS=97..98` runs and logs a single one.
fn seeds(default: u64) -> std::ops::Range<u64> {
    let set = std::env::var("SEEDS").unwrap_or_default();
    let (from, to) = set.split_once("..").unwrap_or(("0", &set));
    from.parse().unwrap_or(0)..to.parse().unwrap_or(default)
}

/// Returns the simulations that begin with at least three static voters, in the order of their
/// seeds.
fn quorums_with_static_voters() -> impl Iterator<Item = SimulatedQuorum> {
    (0..)
        .map(|seed| SimulatedQuorum::new(seed, None))
        .filter(|world| {
            let node = &world.nodes[0];
            node.initial_kraft_version == 0 && node.initial_voters.len() >= 3
        })
}

#[test]
fn whatever_happens_one_leads_and_nothing_committed_is_lost() {
    let mut sum = Counts::default();
    let mut failed = Vec::new();
    let seeds = seeds(campaign_size(200, 1000));
    let is_traced = seeds.end - seeds.start == 1;

    for seed in seeds {
        match catch_unwind(|| play(seed, None, is_traced)) {
            Ok(counts) => sum += counts,
            Err(_) => failed.push(seed),
        }
    }

    println!("{sum:?}");
    assert!(failed.is_empty(), "with the seeds {failed:?}");
    assert!(is_traced || sum.has_all(), "too little happens: {sum:?}");
}

#[test]
fn flapping_voters_do_not_disturb_the_leader() {
    for seed in 0..20 {
        let mut world = SimulatedQuorum::new(seed, None);
        world.old.clear();
        world.heal();
        world.run(2000);
        let (epoch, leader) = world.leader().unwrap();

        let lost = (leader + 1) % world.nodes.len();
        // With two voters both are needed for a majority.
        if world.nodes[leader].history().voters().len() == 2 {
            continue;
        }

        for _ in 0..5 {
            world.isolate(lost);
            world.run(world.ms + 700);
            world.cut.clear();
            world.run(world.ms + 300);
            assert_eq!(world.leader(), Some((epoch, leader)), "seed {seed}");
        }

        world.write();
        world.run(world.ms + 300);
        world.checks.ends_well(&world.nodes);
    }
}

#[test]
fn a_majority_with_new_disks_waits_for_the_voter_that_has_the_log() {
    for mut world in quorums_with_static_voters().take(40) {
        world.heal();
        world.run(3000);
        world.write();
        world.run(3500);
        let committed = world.checks.committed.len();
        assert!(committed > 0 && checks::is_settled(&world.nodes));

        let intact = world.pick(world.nodes[0].initial_voters.len());
        (0..world.nodes.len()).for_each(|index| world.crash(index));
        // Messages of the old processes expire.
        world.run(4000);

        // All other nodes start with empty disks, and must not elect a leader.
        for index in (0..world.nodes.len()).filter(|index| *index != intact) {
            world.nodes[index].lose_disk();
            world.nodes[index].first_election_requires_all = true;
            world.start(index);
        }
        world.run(6000);
        assert_eq!(world.leader(), None);

        world.start(intact);
        world.run(12_000);
        world.checks.ends_well(&world.nodes);
        assert!(world.checks.committed.len() > committed);
    }
}

#[test]
fn the_latest_backup_wins_the_election_after_a_restore() {
    for mut world in quorums_with_static_voters().take(40) {
        world.heal();
        world.run(3000);
        let backups: Vec<_> = world
            .nodes
            .iter()
            .map(|node| (node.log.clone(), node.saved.clone()))
            .collect();

        world.write();
        world.run(3500);
        let committed = world.checks.committed.len();

        let latest = world.pick(world.nodes[0].initial_voters.len());
        (0..world.nodes.len()).for_each(|index| world.crash(index));
        world.run(4000);

        // All other nodes start from their older backups, and must not elect a leader.
        for (index, (log, saved)) in backups.into_iter().enumerate() {
            let node = &mut world.nodes[index];
            node.is_restored = true;
            if index != latest {
                node.durable = log.len();
                node.log = log;
                node.saved = saved;
                world.start(index);
            }
        }
        world.run(6000);
        assert_eq!(world.leader(), None);

        world.start(latest);
        world.run(12_000);
        world.checks.ends_well(&world.nodes);
        assert!(world.checks.committed.len() > committed);
    }
}

#[test]
fn planted_bugs_are_found() {
    for bug in Bug::ALL {
        let fails = |seed: &u64| catch_unwind(|| play(*seed, Some(bug), false)).is_err();
        let found = (0..10_000).find(fails);
        println!("{bug:?} is found by seed {found:?}");
        assert!(found.is_some(), "{bug:?}");
    }
}
