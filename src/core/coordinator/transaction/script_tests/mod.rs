//! Script tests of the transaction coordinator with `testdata/transaction*.txt`; see
//! `crate::script_tests` for the format.
//!
//! `work:` lines show work that the state machine requests. Scripts respond with `markers`, and use
//! `append` and `ids` to set the behavior of the log and of the controller.

mod print;
mod random;
mod scripted_coordinator;

use crate::script_tests::run;
use scripted_coordinator::ScriptedCoordinator;

#[test]
fn init_producer_id() {
    run::<ScriptedCoordinator>("transaction_init.txt");
}

#[test]
fn end_txn() {
    run::<ScriptedCoordinator>("transaction_end.txt");
}

#[test]
fn partitions_enter() {
    run::<ScriptedCoordinator>("transaction_partitions.txt");
}

#[test]
fn markers_and_failures() {
    run::<ScriptedCoordinator>("transaction_markers.txt");
}

#[test]
fn time_and_administration() {
    run::<ScriptedCoordinator>("transaction_time.txt");
}

/// Known bugs of other implementations, each as a named test case.
#[test]
fn traps_of_others() {
    run::<ScriptedCoordinator>("transaction_traps.txt");
}
