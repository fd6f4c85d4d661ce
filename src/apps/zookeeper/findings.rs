//! The problems and notes of a command, which reports all of them at once.

use std::collections::BTreeSet;
use std::fmt::Display;

use anyhow::{Result, ensure};
use ottla_config::BrokerConfig;

#[derive(Debug, Default)]
pub struct Findings {
    /// Obstacles that make the command fail.
    pub problems: Vec<String>,
    /// Information for the operator that does not stop the command.
    pub notes: Vec<String>,
    /// Paths of the znodes that could not be converted. Each is also one of `problems`.
    failed_znodes: BTreeSet<String>,
}

impl Findings {
    pub fn problem(&mut self, text: impl Display) {
        self.problems.push(format!("{text:#}"));
    }

    pub fn note(&mut self, text: impl Display) {
        self.notes.push(format!("{text:#}"));
    }

    /// Adds a problem for each unsupported setting of another Kafka distribution.
    /// `ottla zookeeper check` reports them too, but the operator may have skipped that command.
    pub fn add_vendor_refusals(&mut self, config: &BrokerConfig) {
        for refusal in config.vendor_refusals() {
            self.problem(config.locate(refusal));
        }
    }

    /// Adds the problem that the znode at this path cannot be converted.
    pub fn problem_at(&mut self, path: String, error: &anyhow::Error) {
        self.problem(format!("{path}: {error:#}"));
        self.failed_znodes.insert(path);
    }

    /// Returns whether the znode at this path could not be converted.
    pub fn has_problem_at(&self, path: &str) -> bool {
        self.failed_znodes.contains(path)
    }

    /// Returns the value of `result`, or adds its error as a problem.
    pub fn ok_or_problem<T>(&mut self, result: Result<T>) -> Option<T> {
        match result {
            Ok(value) => Some(value),
            Err(error) => {
                self.problem(error);
                None
            }
        }
    }

    /// Prints the findings, and fails if there is a problem.
    pub fn report(mut self) -> Result<()> {
        self.problems.dedup();

        for note in &self.notes {
            eprintln!("note     {note}");
        }
        for problem in &self.problems {
            eprintln!("problem  {problem}");
        }

        ensure!(
            self.problems.is_empty(),
            "solve each problem, and run this command again. The cluster is unchanged"
        );
        Ok(())
    }
}

/// Joins the first items of a list, and counts the others.
pub fn abbreviated(items: &[String]) -> String {
    const SHOWN_MAX: usize = 10;
    if items.len() <= SHOWN_MAX {
        return items.join(", ");
    }

    let (shown, others) = items.split_at(SHOWN_MAX);
    format!("{} and {} more", shown.join(", "), others.len())
}
