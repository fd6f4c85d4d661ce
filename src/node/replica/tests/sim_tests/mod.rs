//! Simulation of four brokers, three of which have a replica of one partition. Messages are lost,
//! delayed, duplicated and reordered, and metadata updates arrive late. Brokers are killed and
//! restarted, or lose contact with the controller and continue to act as the leader for a while.
//! Replicas are reassigned, records are deleted, and the log of a stopped broker may be damaged
//! before it restarts.
//!
//! The replicas are real partitions with real logs, and the controller is the real state machine.
//! Only the communication between them is simulated. The test verifies Kafka's guarantees: records
//! below a high watermark that was visible once never change, so no record that was acknowledged
//! with `acks=all` is lost. When the faults end, all replicas converge to the same log.

mod broker;
mod simulated_cluster;

use std::panic::{RefUnwindSafe, catch_unwind};

use campaign_size::campaign_size;

use simulated_cluster::SimulatedCluster;

/// Calls `run` with the first seeds and with `regressions`, which have found faults. `SEEDS=5000`
/// or `SEEDS=97..98` selects other seeds.
pub(crate) fn for_all_seeds<T>(
    regressions: &[u64],
    run: impl Fn(u64) -> T + RefUnwindSafe,
) -> Vec<T> {
    let seeds: Vec<u64> = match std::env::var("SEEDS") {
        Ok(seeds) => {
            let (from, to) = seeds.split_once("..").unwrap_or(("0", &seeds));
            (from.parse().unwrap()..to.parse().unwrap()).collect()
        }
        Err(_) => (0..campaign_size(4, 20))
            .chain(regressions.iter().copied())
            .collect(),
    };

    let mut failed = Vec::new();
    let mut results = Vec::new();
    for seed in seeds {
        match catch_unwind(|| run(seed)) {
            Ok(result) => results.push(result),
            Err(_) => failed.push(seed),
        }
    }

    assert!(failed.is_empty(), "with the seeds {failed:?}");
    results
}

/// Runs the simulation with this random seed.
fn play(seed: u64, steps: usize) -> SimulatedCluster {
    let mut world = SimulatedCluster::new(seed);
    for _ in 0..steps {
        world.step();
        world.check();
    }

    world.heal();
    world.check_replicas();
    world
}

#[test]
fn committed_records_survive_and_replicas_converge() {
    for_all_seeds(&[252, 413, 448, 1412, 8667], |seed| drop(play(seed, 400)));
}

#[test]
fn committed_records_survive_a_crash_of_all_replicas_if_one_has_them() {
    let damaged_leaders = for_all_seeds(&[115], |seed| {
        let mut world = SimulatedCluster::with_crashes(seed);
        for _ in 0..4 {
            for _ in 0..150 {
                world.step();
                world.check();
            }
            world.crash_all();
        }

        world.heal();
        world.check_replicas();
        world.counts.damaged
    });

    let count = damaged_leaders.len() as u32;
    assert!(
        damaged_leaders.iter().sum::<u32>() >= count / 4,
        "{damaged_leaders:?}"
    );
}

/// Verifies that the simulation has enough activity. Otherwise the test above could pass without
/// testing anything.
#[test]
fn much_happens_in_the_world() {
    let mut sum = simulated_cluster::Counts::default();
    for seed in 100..140 {
        sum += play(seed, 400).counts;
    }

    let simulated_cluster::Counts {
        acknowledged,
        truncations,
        restarts,
        leaders,
        joined,
        left,
        damaged,
    } = sum;
    let all = [
        acknowledged,
        truncations,
        restarts,
        leaders,
        joined,
        left,
        damaged,
    ];
    assert!(all.iter().all(|count| *count >= 3), "{sum:?}");
}
