//! `ottla-checker run` runs clients against a broker that another process kills and restarts, and
//! checks the history. `ottla-checker judge` checks a saved history. Findings are printed one per
//! line, and the exit code is then 1.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context, Result};
use clap::Parser;
use ottla_checker::clients;
use ottla_checker::history::{Action, History};
use ottla_checker::judge::{Finding, Rule, judge};
use tokio::task::LocalSet;

#[derive(Parser)]
#[command(name = "ottla-checker")]
enum Command {
    Run {
        #[command(flatten)]
        options: clients::Options,
        /// File to which the history is written.
        #[arg(long)]
        history: PathBuf,
    },
    Judge {
        history: PathBuf,
    },
}

/// Maximum number of findings to print. Further ones are usually caused by the same fault.
const FINDINGS_SHOWN: usize = 40;

fn main() -> Result<ExitCode> {
    let (history, errors, run_result) = match Command::parse() {
        Command::Run {
            options,
            history: path,
        } => {
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()?;
            let (history, errors, run_result) =
                LocalSet::new().block_on(&runtime, clients::run(&options));

            std::fs::write(&path, history.to_string())
                .with_context(|| format!("cannot write {}", path.display()))?;
            (history, errors, run_result)
        }
        Command::Judge { history: path } => {
            let text = std::fs::read_to_string(&path)
                .with_context(|| format!("cannot read {}", path.display()))?;
            (text.parse()?, clients::Errors::new(), Ok(()))
        }
    };

    print_counts(&history);
    for ((key, error), count) in errors {
        println!("error {error} of request {key}, {count} times");
    }

    let findings = judge(&history);
    print_findings(&findings);

    // Report the error of the run after the findings, because the findings may explain the error.
    run_result.context("the run broke off")?;
    Ok(ExitCode::from(u8::from(!findings.is_empty())))
}

/// Prints the first findings, and the number of all findings by rule.
fn print_findings(findings: &[Finding]) {
    for finding in findings.iter().take(FINDINGS_SHOWN) {
        println!("{finding}");
    }

    let mut by_rule: BTreeMap<Rule, usize> = BTreeMap::new();
    for finding in findings {
        *by_rule.entry(finding.rule).or_default() += 1;
    }
    println!("{} findings {by_rule:?}", findings.len());
}

/// Prints the number of operations by kind and outcome, so that an empty history is not mistaken
/// for a correct one.
fn print_counts(history: &History) {
    let mut counts: BTreeMap<String, usize> = BTreeMap::new();
    for operation in &history.operations {
        let name = match &operation.action {
            Action::Init { .. } => "init",
            Action::Send(send) if send.txn.is_some() => "transactional send",
            Action::Send(_) => "send",
            Action::CommitOffset { .. } => "commit of offsets",
            Action::SetOffset { .. } => "commit of offsets outside of transactions",
            Action::End { commit: true, .. } => "commit",
            Action::End { commit: false, .. } => "abort",
            Action::Poll(_) => "poll",
            Action::Latest { .. } => "read of ends",
            Action::Committed { .. } => "read of offsets",
        };
        let label = format!("{name} {:?}", operation.outcome).to_lowercase();
        *counts.entry(label).or_default() += 1;
    }

    for (name, count) in counts {
        println!("{name}: {count}");
    }
}
