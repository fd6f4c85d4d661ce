//! The seeds that have found a fault, each named after it. `cargo test` runs one of them,
//! `just test-quick-seeds` the other quick ones, and `just simulate-regressions` all.
//!
//! A seed determines a whole run of the simulator: the cluster, the injected faults and the order
//! of all threads. A run passes if it has no finding, which is a failed check.
//!
//! A change of the node or of the simulator changes the course of a seed. The seed then keeps its
//! cluster and its choice of actions, but may no longer reach its fault.

use std::collections::BTreeSet;
use std::process::Command;
use std::sync::Mutex;

use crate::report::{Output, Report};

const CORE_VARIABLE: &str = "OTTLA_SIMULATOR_CORE";

/// The cores on which a seed is running.
static BUSY_CORES: Mutex<BTreeSet<usize>> = Mutex::new(BTreeSet::new());

/// Runs a seed in another process, which executes only the named test.
///
/// A process can run only one simulation, and ends with it. The child process reaches this function
/// again through the same test.
fn run(test: &str, seed: u64) -> Report {
    // The variable is set only in the child process, which runs the seed and exits.
    if let Ok(core) = std::env::var(CORE_VARIABLE) {
        let output = Output {
            seed,
            ..Output::default()
        };
        crate::simulate(output, None, core.parse().ok());
    }

    // Each simulation keeps its threads on one core, so parallel tests claim different ones.
    let core = (0..)
        .find(|core| BUSY_CORES.lock().unwrap().insert(*core))
        .unwrap();
    let output = Command::new(std::env::current_exe().unwrap())
        .args([
            &format!("tests::{test}"),
            "--exact",
            "--include-ignored",
            "--nocapture",
            "--test-threads=1",
        ])
        .env(CORE_VARIABLE, core.to_string())
        .output()
        .unwrap();
    BUSY_CORES.lock().unwrap().remove(&core);

    // The report follows the output of the test harness.
    let Some(start) = output.stdout.iter().position(|byte| *byte == b'{') else {
        panic!("{output:?}");
    };
    let report: Report = serde_json::from_slice(&output.stdout[start..]).unwrap();

    assert_eq!(
        report.finding, None,
        "`just simulate {seed}` shows the logs"
    );
    assert!(report.counters["verified records"] > 0);
    report
}

#[test]
#[ignore = "runs a seed twice; `just test-quick-seeds` runs it"]
fn a_seed_repeats_its_trace() {
    let first = run("a_seed_repeats_its_trace", 1);
    let second = run("a_seed_repeats_its_trace", 1);
    assert!(first == second);
}

/// Defines an ignored test for each pair of a seed and a name.
macro_rules! seeds {
    (quick: $($seed:literal $name:ident)*) => {$(
        #[test]
        #[ignore = "takes up to a minute; `just test-quick-seeds` runs it"]
        fn $name() {
            run(stringify!($name), $seed);
        }
    )*};
    (slow: $($seed:literal $name:ident)*) => {
        /// `just test-quick-seeds` skips these tests by the name of their module.
        mod slow {$(
            #[test]
            #[ignore = "takes minutes without optimization; `just simulate-regressions` runs it"]
            fn $name() {
                super::run(concat!("slow::", stringify!($name)), $seed);
            }
        )*}
    };
}

#[test]
fn controllers_delete_old_metadata_segments() {
    run("controllers_delete_old_metadata_segments", 70);
}

seeds! {
    quick:
    115 enabling_elr_keeps_the_last_leader
    206 recovery_deletes_torn_segments
    1292 coordinators_continue_after_a_failed_sync
    1488 followers_continue_inside_a_dropped_range
    1556 new_partitions_survive_a_kill_and_a_power_loss
}

seeds! {
    slow:
    4 share_consumers_acknowledge_revoked_partitions
    317 accepting_a_loss_reports_further_losses
    381 a_guessed_epoch_does_not_cause_a_loss
    438 a_guessed_epoch_does_not_block_a_repair
    464 startup_deletes_leftover_snapshots
    1106 a_lagging_replica_can_repair_a_compacted_log
    1265 a_loss_that_has_grown_can_be_accepted
    5031 an_interrupted_first_upload_is_deleted
    30022 a_loss_that_another_broker_has_accepted_can_be_accepted
    40405 a_truncation_ends_a_repair
    41309 compaction_syncs_transaction_markers
    43073 recovery_rebuilds_the_time_index_after_a_truncation
    108017 the_metadata_log_rejects_a_zeroed_offset
    111055 recovery_rejects_a_zeroed_offset
    112048 a_new_quorum_leader_keeps_its_replicas
    230071 an_unreadable_segment_before_an_empty_one_is_repaired
    240222 the_scrubber_ignores_the_epochs_of_deleted_records
    240330 many_small_ranges_are_repaired_over_a_slow_link
    240386 an_election_compares_logs_across_many_epochs
}
