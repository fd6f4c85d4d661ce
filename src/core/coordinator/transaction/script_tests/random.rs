//! Random scripts: the transaction invariants hold for any behavior of producers, logs and
//! partitions.

use std::collections::BTreeMap;

use proptest::prelude::*;

use super::print;
use super::scripted_coordinator::ScriptedCoordinator;
use crate::script_tests::Stage;

fn step() -> impl Strategy<Value = &'static str> {
    prop::sample::select(vec![
        "init p",
        "init p again",
        "init q id=p",
        "add p t-0",
        "add p t-1 tv=0",
        "add q t-0",
        "commit p",
        "commit p tv=0",
        "abort p",
        "abort q tv=0",
        "commit q",
        "wait 5000",
        "wait 70000",
        "append fails",
        "append holds",
        "release",
        "release",
        "restart",
        "version level=1",
        "version level=2",
        "expire",
        "markers-of p",
        "markers-of p",
        "markers-of p error=NOT_LEADER_OR_FOLLOWER",
        "markers-of p t-0 error=NOT_LEADER_OR_FOLLOWER",
        "ids-if-requested",
    ])
}

proptest! {
    #![proptest_config(ProptestConfig {
        failure_persistence: None,
        cases: 400,
        ..ProptestConfig::default()
    })]

    #[test]
    fn transactions_have_one_outcome_and_epochs_never_decrease(
        // The high epoch is close to the overflow, which requires a new producer id.
        first_epoch in prop::sample::select(vec![0i16, 32_763]),
        replicas in prop::sample::select(vec!["alone", "replicated"]),
        steps in prop::collection::vec(step(), 1..60),
    ) {
        let mut world = ScriptedCoordinator::new();
        world.run(&format!("config {replicas}"));
        world.run(&format!("put p pid=50 epoch={first_epoch}"));

        let mut history = History::default();
        for line in steps {
            for output in world.run_if_possible(line) {
                prop_assert!(!output.contains("UNKNOWN_SERVER_ERROR"), "{line}: {output}");
                history.check_marker(&output)?;
                history.check_epoch(&output)?;
            }
        }

        complete_prepared_transactions(&mut world);
        for line in print::state(&world.shard) {
            prop_assert!(!line.contains("Prepare") && !line.contains("writing"), "{line}");
        }
        prop_assert_eq!(world.waiting(), Vec::<&str>::new());

        let before_restart = persisted_state(&world);
        world.run("restart");
        prop_assert_eq!(before_restart, persisted_state(&world));
    }
}

/// Returns the printed state of all transactional ids, without the last producer epoch, which is
/// kept in memory only.
fn persisted_state(world: &ScriptedCoordinator) -> Vec<String> {
    let mut lines = Vec::new();
    for line in print::state(&world.shard) {
        let words: Vec<&str> = line
            .split_whitespace()
            .filter(|word| !word.starts_with("last="))
            .collect();
        lines.push(words.join(" "));
    }
    lines
}

/// Lets all writes and markers succeed until no transaction is prepared.
fn complete_prepared_transactions(world: &mut ScriptedCoordinator) {
    // One completion can start the next, so several rounds are needed.
    const ROUNDS: usize = 4;

    world.run("release");
    for _ in 0..ROUNDS {
        // This is the longest delay of a retry, `retry_backoff_ms`.
        world.run("wait 100");
        world.run_if_possible("ids-if-requested");
        world.run_if_possible("markers-of p");
    }
}

/// What the output of a script has shown so far.
#[derive(Default)]
struct History {
    /// Whether the markers of each producer epoch were commits.
    is_commit: BTreeMap<ProducerEpoch, bool>,
    /// The latest epoch in the log, by producer id.
    latest_epochs: BTreeMap<i64, i16>,
}

impl History {
    /// Checks that the markers of a producer epoch are either all commits or all aborts. Markers
    /// are printed as `work: commit p as 50:1 by 5 tv=2 t-0`.
    fn check_marker(&mut self, output: &str) -> Result<(), TestCaseError> {
        let words: Vec<&str> = output.split_whitespace().collect();
        let ["work:", end @ ("commit" | "abort"), _, "as", producer, ..] = words[..] else {
            return Ok(());
        };
        let producer = ProducerEpoch::parse(producer);

        // Before `transaction.version` 2, several transactions share an epoch, so their outcomes
        // may differ.
        if !output.contains("tv=2") {
            self.is_commit.remove(&producer);
            return Ok(());
        }

        let is_commit = end == "commit";
        let was_commit = *self.is_commit.entry(producer).or_insert(is_commit);
        prop_assert_eq!(was_commit, is_commit, "{}", output);
        Ok(())
    }

    /// Checks that the epoch of a producer id never decreases in the log. Records are printed as
    /// `+ p = Ongoing 50:1 t-0`.
    fn check_epoch(&mut self, output: &str) -> Result<(), TestCaseError> {
        let words: Vec<&str> = output.split_whitespace().collect();
        let ["+", _, "=", _, producer, ..] = words[..] else {
            return Ok(());
        };
        let ProducerEpoch { id, epoch } = ProducerEpoch::parse(producer);

        let previous = self.latest_epochs.insert(id, epoch);
        prop_assert!(epoch >= previous.unwrap_or(epoch), "{}", output);
        Ok(())
    }
}

/// A producer id with one of its epochs, printed as `id:epoch`.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct ProducerEpoch {
    id: i64,
    epoch: i16,
}

impl ProducerEpoch {
    fn parse(text: &str) -> Self {
        let (id, epoch) = text.split_once(':').expect("id:epoch");
        Self {
            id: id.parse().expect("id"),
            epoch: epoch.parse().expect("epoch"),
        }
    }
}
