//! The problems and notes of a command, which reports all of them at once.

use std::collections::BTreeSet;
use std::fmt::Display;

use anyhow::{Result, ensure};
use ottla_config::BrokerConfig;

#[derive(Debug, Default)]
pub struct Findings {
    pub problems: Vec<String>,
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

    /// Adds the settings of other distributions. The operator may have skipped the check, which
    /// reports them too.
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

    pub fn passed<T>(&mut self, result: Result<T>) -> Option<T> {
        result.map_err(|error| self.problem(error)).ok()
    }

    /// Prints the findings, and fails if there is a problem.
    pub fn report(mut self) -> Result<()> {
        self.problems.dedup();
        self.notes
            .iter()
            .for_each(|note| eprintln!("note     {note}"));
        self.problems
            .iter()
            .for_each(|problem| eprintln!("problem  {problem}"));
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
    match items.split_at_checked(SHOWN_MAX) {
        Some((shown, others @ [_, ..])) => {
            format!("{} and {} more", shown.join(", "), others.len())
        }
        _ => items.join(", "),
    }
}
