//! Simulation of four brokers, three of which have a replica of one partition. Messages are lost, delayed, duplicated
//! and reordered, and metadata updates arrive late. Brokers are killed and restarted, or lose contact with the
//! controller and continue to act as the leader for a while. Replicas are reassigned, records are deleted, and the log
//! of a stopped broker may be damaged before it restarts.
//!
//! The replicas are real partitions with real logs, and the controller is the real state machine. Only the
//! communication between them is simulated. The test verifies Kafka's guarantees: records below a high watermark that
//! was visible once never change, so no record that was acknowledged with `acks=all` is lost. When the faults end, all
//! replicas converge to the same log.

mod broker;
mod simulated_cluster;

use simulated_cluster::SimulatedCluster;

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
    let seeds = std::env::var("SEEDS").ok().and_then(|seeds| seeds.parse().ok());
    // The additional seeds have found faults.
    for seed in (0..seeds.unwrap_or(20)).chain([448, 1412]) {
        let played = std::panic::catch_unwind(|| play(seed, 400));
        assert!(played.is_ok(), "with seed {seed}");
    }
}

/// Verifies that the simulation has enough activity. Otherwise the test above could pass without testing anything.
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
