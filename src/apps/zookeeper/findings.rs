//! The problems and notes of a command, which reports all of them at once.

use std::fmt::Display;

use anyhow::{Result, ensure};
use ottla_config::BrokerConfig;

#[derive(Debug, Default)]
pub struct Findings {
    pub problems: Vec<String>,
    pub notes: Vec<String>,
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

    /// Returns whether the znode at this path could not be converted.
    pub fn has_problem_at(&self, path: &str) -> bool {
        let prefix = format!("{path}:");
        self.problems
            .iter()
            .any(|problem| problem.starts_with(&prefix))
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
