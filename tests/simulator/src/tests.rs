//! The seeds that `cargo test` runs: all that have found a fault, each named after it.
//!
//! A change of the node or of the simulator changes the course of a seed. The seed then keeps its cluster and its choice of
//! actions, but may no longer reach its fault.

use std::process::Command;

use crate::report::{Output, Report};

const SEED_VARIABLE: &str = "OTTLA_SIMULATED_SEED";

/// Runs a seed in another process, which executes only the named test.
fn run(test: &str, seed: u64) -> Report {
    if let Ok(seed) = std::env::var(SEED_VARIABLE) {
        crate::simulate(
            Output {
                seed: seed.parse().unwrap(),
                ..Output::default()
            },
            None,
            None,
        );
    }
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args([
        &format!("tests::{test}"),
        "--exact",
        "--nocapture",
        "--test-threads=1",
    ]);
    let output = command.env(SEED_VARIABLE, seed.to_string()).output().unwrap();
    let start = output.stdout.iter().position(|byte| *byte == b'{');
    let report: Report =
        serde_json::from_slice(&output.stdout[start.unwrap_or_else(|| panic!("{output:?}"))..]).unwrap();
    assert_eq!(report.finding, None, "`just simulate {seed}` shows the logs");
    assert!(report.counters["verified records"] > 0);
    report
}

#[test]
fn a_seed_repeats_its_trace() {
    let [first, second] = [1, 1].map(|seed| run("a_seed_repeats_its_trace", seed));
    assert!(first == second);
}

macro_rules! seeds {
    ($($seed:literal $name:ident)*) => {$(
        #[test]
        fn $name() {
            run(stringify!($name), $seed);
        }
    )*};
}

seeds! {
    4 share_consumers_acknowledge_revoked_partitions
    70 controllers_delete_old_metadata_segments
    115 enabling_elr_keeps_the_last_leader
    206 recovery_deletes_torn_segments
    317 accepting_a_loss_reports_further_losses
    381 a_guessed_epoch_does_not_cause_a_loss
    438 a_guessed_epoch_does_not_block_a_repair
    464 startup_deletes_leftover_snapshots
    1106 a_lagging_replica_can_repair_a_compacted_log
    1265 a_loss_that_has_grown_can_be_accepted
    1292 coordinators_continue_after_a_failed_sync
    1488 followers_continue_inside_a_dropped_range
    1556 new_partitions_survive_a_kill_and_a_power_loss
    5031 an_interrupted_first_upload_is_deleted
}
