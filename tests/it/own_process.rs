//! Runs a test in a process of its own.
//!
//! The tests of this binary and their brokers share the file descriptors of one process, and the
//! usual limit is 1,024. A test that needs several hundred can make concurrent tests fail.

use std::process::Command;
use std::{env, thread};

/// Variable that is set in the process of a single test.
const IS_OWN_PROCESS: &str = "OTTLA_TEST_IS_OWN_PROCESS";

/// Starts this binary again with only the current test, which then calls `body`. Must be called
/// from the thread of the test, before anything else.
pub fn in_own_process(body: impl FnOnce()) {
    if env::var_os(IS_OWN_PROCESS).is_some() {
        return body();
    }

    // The test harness names each thread after its test.
    let test = thread::current().name().unwrap().to_owned();
    let output = Command::new(env::current_exe().unwrap())
        .args(["--exact", &test])
        .env(IS_OWN_PROCESS, "1")
        .output()
        .unwrap();

    // The exit status alone would also report success if no test had this name.
    let report = String::from_utf8_lossy(&output.stdout);
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(
        output.status.success() && report.contains("ok. 1 passed"),
        "{report}{errors}"
    );
}
