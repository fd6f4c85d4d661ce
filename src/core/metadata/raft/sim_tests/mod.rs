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
use crate::controller::Random;
use simulated_quorum::SimulatedQuorum;

/// Number of random disruptions in one run, and the maximum time between two of them.
const DISRUPTIONS_PER_RUN: usize = 40;
const DISRUPTION_PAUSE_MS_MAX: usize = 100;
/// After the failures have ended, the quorum must recover within this many writes.
const RECOVERY_WRITES_MAX: usize = 30;
const RECOVERY_WRITE_INTERVAL_MS: i64 = 100;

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
    /// A follower fetches, and so acknowledges its records, before they are synced.
    FollowerAcknowledgesUnsynced,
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
        Self::FollowerAcknowledgesUnsynced,
        Self::OldHighWatermarkSent,
        Self::ChangesOverlap,
        Self::VotersNotReverted,
        Self::VotesWithoutLostRecords,
        Self::LossForgotten,
    ];

    /// Changes the state machine after each call, for the bugs that are part of its state.
    fn corrupt_state(self, quorum: &mut Quorum) {
        match (self, &mut quorum.state) {
            (Self::VotesTwice, State::Unattached { .. }) => quorum.term.voted = None,
            // With this start offset, the leader takes all records for those of its own epoch.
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
    replaced_disks: u32,
    damaged_logs: u32,
    committed: usize,
    /// Runs in which a majority of the disks was lost or damaged.
    unrecoverable_runs: u32,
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
        self.replaced_disks += other.replaced_disks;
        self.damaged_logs += other.damaged_logs;
        self.committed += other.committed;
        self.unrecoverable_runs += other.unrecoverable_runs;
    }
}

impl Counts {
    /// Returns whether each kind of event has occurred.
    fn has_all(&self) -> bool {
        let faults = [
            self.crashes,
            self.truncations,
            self.snapshots,
            self.resignations,
            self.replaced_disks,
            self.damaged_logs,
        ];
        let changes = [self.leaders, self.voter_changes, self.upgrades];
        faults.into_iter().chain(changes).all(|count| count > 0) && self.committed > 0
    }
}

/// Runs one simulation until the cluster has recovered.
fn simulate(seed: u64, bug: Option<Bug>, is_traced: bool) -> Counts {
    let mut simulation = SimulatedQuorum::new(seed, bug);
    simulation.is_traced = is_traced;

    for _ in 0..DISRUPTIONS_PER_RUN {
        let pause_ms = simulation.pick(DISRUPTION_PAUSE_MS_MAX) as i64;
        simulation.run_for(pause_ms);
        simulation.disturb();
    }

    simulation.heal();
    simulation.counts.committed = simulation.checks.committed.len();

    // After too much damage, the quorum correctly elects no leader. Only safety is checked then.
    if !simulation.can_elect() || simulation.waits_for_damaged_voter() {
        simulation.counts.unrecoverable_runs = 1;
        return simulation.counts;
    }

    // Stop as soon as new records reach all nodes; waiting longer would change nothing.
    for _ in 0..RECOVERY_WRITES_MAX {
        simulation.write();
        simulation.run_for(RECOVERY_WRITE_INTERVAL_MS);
        if checks::is_settled(&simulation.nodes) {
            break;
        }
    }

    simulation.checks.check_converged(&simulation.nodes);
    simulation.counts
}

/// `SEEDS=5000` runs more simulations than the default. `SEEDS=97..98` runs and logs a single one.
fn seeds(default_end: u64) -> std::ops::Range<u64> {
    let setting = std::env::var("SEEDS").unwrap_or_default();
    let (start, end) = setting.split_once("..").unwrap_or(("0", &setting));

    let start = start.parse().unwrap_or(0);
    let end = end.parse().unwrap_or(default_end);
    start..end
}

/// Returns `true` with a probability of one in `count`.
fn one_in(random: &mut Random, count: u64) -> bool {
    random.next_u64().is_multiple_of(count)
}

/// Returns the simulations that begin with at least three static voters, in the order of their
/// seeds.
fn quorums_with_static_voters() -> impl Iterator<Item = SimulatedQuorum> {
    (0..)
        .map(|seed| SimulatedQuorum::new(seed, None))
        .filter(|simulation| {
            let node = &simulation.nodes[0];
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
        match catch_unwind(|| simulate(seed, None, is_traced)) {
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
        let mut simulation = SimulatedQuorum::new(seed, None);
        simulation.legacy_nodes.clear();
        simulation.heal();
        simulation.run_until(2000);
        let (epoch, leader) = simulation.leader().unwrap();

        let flapping_node = (leader + 1) % simulation.nodes.len();
        // With two voters both are needed for a majority.
        if simulation.nodes[leader].history().voters().len() == 2 {
            continue;
        }

        for _ in 0..5 {
            // The isolation lasts for several fetch timeouts, so a voter starts pre-votes.
            simulation.isolate(flapping_node);
            simulation.run_for(700);
            simulation.cut_links.clear();
            simulation.run_for(300);
            assert_eq!(simulation.leader(), Some((epoch, leader)), "seed {seed}");
        }

        simulation.write();
        simulation.run_for(300);
        simulation.checks.check_converged(&simulation.nodes);
    }
}

#[test]
fn a_majority_with_new_disks_waits_for_the_voter_that_has_the_log() {
    for mut simulation in quorums_with_static_voters().take(40) {
        simulation.heal();
        simulation.run_until(3000);
        simulation.write();
        simulation.run_until(3500);
        let committed = simulation.checks.committed.len();
        assert!(committed > 0 && checks::is_settled(&simulation.nodes));

        let intact = simulation.pick(simulation.nodes[0].initial_voters.len());
        simulation.crash_all();
        // Messages of the old processes expire.
        simulation.run_until(4000);

        // All other nodes start with empty disks, and must not elect a leader.
        for index in (0..simulation.nodes.len()).filter(|index| *index != intact) {
            simulation.nodes[index].lose_disk();
            simulation.nodes[index].first_election_requires_all = true;
            simulation.start(index);
        }
        simulation.run_until(6000);
        assert_eq!(simulation.leader(), None);

        simulation.start(intact);
        simulation.run_until(12_000);
        simulation.checks.check_converged(&simulation.nodes);
        assert!(simulation.checks.committed.len() > committed);
    }
}

#[test]
fn the_latest_backup_wins_the_election_after_a_restore() {
    for mut simulation in quorums_with_static_voters().take(40) {
        simulation.heal();
        simulation.run_until(3000);
        let backups: Vec<_> = simulation
            .nodes
            .iter()
            .map(|node| (node.log.clone(), node.saved.clone()))
            .collect();

        simulation.write();
        simulation.run_until(3500);
        let committed = simulation.checks.committed.len();

        let latest = simulation.pick(simulation.nodes[0].initial_voters.len());
        simulation.crash_all();
        simulation.run_until(4000);

        // All other nodes start from their older backups, and must not elect a leader.
        for (index, (log, saved)) in backups.into_iter().enumerate() {
            let node = &mut simulation.nodes[index];
            node.is_restored = true;
            if index != latest {
                node.durable_len = log.len();
                node.log = log;
                node.saved = saved;
                simulation.start(index);
            }
        }
        simulation.run_until(6000);
        assert_eq!(simulation.leader(), None);

        simulation.start(latest);
        simulation.run_until(12_000);
        simulation.checks.check_converged(&simulation.nodes);
        assert!(simulation.checks.committed.len() > committed);
    }
}

#[test]
fn planted_bugs_are_found() {
    for bug in Bug::ALL {
        let fails = |seed: &u64| catch_unwind(|| simulate(*seed, Some(bug), false)).is_err();
        let found = (0..10_000).find(fails);
        println!("{bug:?} is found by seed {found:?}");
        assert!(found.is_some(), "{bug:?}");
    }
}
