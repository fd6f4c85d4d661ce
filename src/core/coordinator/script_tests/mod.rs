//! Script tests of the group coordinator: `testdata/*.txt` contain requests and their expected
//! results, line by line.
//!
//! A test case starts with `== name`. Each line is a command with arguments. The following lines
//! that start with `> ` are the results: responses (with the name of the client), records
//! (`+ key = value`, `- key` for a tombstone) and expired timers.
//! `UPDATE_TESTDATA=1 cargo test -p ottla-coordinator` writes the actual results to the files.
//! Review them before you commit them.

pub(crate) mod args;
mod classic;
mod consumer;
mod print;
mod random;
mod scripted_coordinator;
mod share;
mod streams;

use std::fs;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use scripted_coordinator::ScriptedCoordinator;

use crate::modern_group::AssignorExecutor;
use crate::{Machine, Now};

/// Test environment of a script: executes a line and returns the results.
pub(crate) trait Stage {
    fn new() -> Self;
    fn run(&mut self, line: &str) -> Vec<String>;
}

/// Runs a script from `testdata`, and panics at the first line that differs from its results.
pub(crate) fn run<S: Stage>(file: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("testdata")
        .join(file);
    let expected = fs::read_to_string(&path).expect("the script is there");
    let actual = replay_script::<S>(&expected);

    if std::env::var_os("UPDATE_TESTDATA").is_some() {
        fs::write(&path, &actual).expect("the script can be written");
    } else if let Some(line) = first_difference(&expected, &actual) {
        panic!(
            "{file}:{line}: something else happens now:\n{}",
            excerpt(&actual, line)
        );
    }
}

/// Returns the script with the actual results in place of the expected ones.
fn replay_script<S: Stage>(script: &str) -> String {
    let mut out = String::new();
    let mut stage = S::new();

    for line in script.lines() {
        let command = line.trim();
        if line.starts_with("> ") || line == ">" {
            continue;
        }

        out.push_str(line);
        out.push('\n');

        if command.starts_with("== ") {
            stage = S::new();
        } else if !command.is_empty() && !command.starts_with('#') {
            for result in stage.run(command) {
                out.push_str("> ");
                out.push_str(&result);
                out.push('\n');
            }
        }
    }

    out
}

/// Returns the number of the first line that differs, counted from 1.
fn first_difference(expected: &str, actual: &str) -> Option<usize> {
    let longest = expected.lines().count().max(actual.lines().count());
    (0..longest)
        .find(|line| expected.lines().nth(*line) != actual.lines().nth(*line))
        .map(|line| line + 1)
}

fn excerpt(text: &str, line: usize) -> String {
    let from = line.saturating_sub(8);
    let lines: Vec<&str> = text.lines().skip(from).take(14).collect();
    lines.join("\n")
}

/// Advances the time to the machine's next timer if it expires by `until`. Returns whether such a
/// timer exists.
pub(crate) fn advance_to_next_timer(machine: &impl Machine, now: &mut Now, until: Now) -> bool {
    let Some(deadline_ms) = machine
        .next_deadline_ms()
        .filter(|at_ms| *at_ms <= until.uptime_ms)
    else {
        return false;
    };

    *now = later(*now, (deadline_ms - now.uptime_ms).max(0));
    true
}

pub(crate) fn later(now: Now, by_ms: i64) -> Now {
    Now {
        wall_ms: now.wall_ms + by_ms,
        uptime_ms: now.uptime_ms + by_ms,
    }
}

#[test]
fn classic_groups() {
    run::<ScriptedCoordinator>("classic.txt");
}

#[test]
fn static_members() {
    run::<ScriptedCoordinator>("static.txt");
}

#[test]
fn offsets() {
    run::<ScriptedCoordinator>("offsets.txt");
}

#[test]
fn administration() {
    run::<ScriptedCoordinator>("admin.txt");
}

#[test]
fn failed_appends_and_restarts() {
    run::<ScriptedCoordinator>("log.txt");
}

#[test]
fn consumer_groups() {
    run::<ScriptedCoordinator>("consumer.txt");
}

#[test]
fn consumer_groups_static_members() {
    run::<ScriptedCoordinator>("consumer_static.txt");
}

#[test]
fn consumer_groups_subscriptions() {
    run::<ScriptedCoordinator>("consumer_topics.txt");
}

#[test]
fn consumer_groups_log() {
    run::<ScriptedCoordinator>("consumer_log.txt");
}

#[test]
fn streams_groups() {
    run::<ScriptedCoordinator>("streams.txt");
}

#[test]
fn streams_groups_static_members() {
    run::<ScriptedCoordinator>("streams_static.txt");
}

#[test]
fn streams_groups_local_state() {
    run::<ScriptedCoordinator>("streams_state.txt");
}

#[test]
fn streams_groups_topics() {
    run::<ScriptedCoordinator>("streams_topics.txt");
}

#[test]
fn share_groups() {
    run::<ScriptedCoordinator>("share.txt");
}

#[test]
fn upgrades() {
    run::<ScriptedCoordinator>("upgrade.txt");
}

#[test]
fn classic_members_of_consumer_groups() {
    run::<ScriptedCoordinator>("mixed.txt");
}

#[test]
fn downgrades() {
    run::<ScriptedCoordinator>("downgrade.txt");
}

#[test]
fn only_large_assignments_use_the_executor() {
    for (partition_count, is_large) in [(10, false), (1000, true)] {
        let all_partitions: Vec<String> = (0..partition_count)
            .map(|index| format!("1:{index}"))
            .collect();
        let all_partitions = all_partitions.join("/");

        // Each scenario makes a group compute a target assignment.
        let consumer_join = "enter a";
        let streams_initial_delay = "stream a\nstream b\nwait 3000";
        let streams_later_join = "stream a\nwait 3000\nstream b";
        let share_initialized = format!("share a topics=t\nmade {all_partitions}\nshare-beat a");

        let setup =
            format!("config share_interval=0\ntopics t:{partition_count} c:{partition_count}");
        for scenario in [
            consumer_join,
            streams_initial_delay,
            streams_later_join,
            &share_initialized,
        ] {
            let script = format!("{setup}\n{scenario}");
            assert_eq!(uses_executor(&script), is_large, "{script}");
        }
    }
}

/// Runs a script, and returns whether it passed an assignment to the executor.
fn uses_executor(script: &str) -> bool {
    // An executor is a function pointer, so it cannot capture a local variable.
    static IS_USED: AtomicBool = AtomicBool::new(false);

    let mut coordinator = ScriptedCoordinator::new();
    coordinator.config.executor = AssignorExecutor(|assign| {
        IS_USED.store(true, Ordering::Relaxed);
        assign();
    });
    for line in script.lines() {
        coordinator.run(line);
    }

    IS_USED.swap(false, Ordering::Relaxed)
}
