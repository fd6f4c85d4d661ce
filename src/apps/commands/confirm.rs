//! Confirmation of changes that lose data.

use std::io::{IsTerminal as _, stdin};

use clap::Args;
use ottla_client::terminal::escape_line;
use ottla_client::{Client, join};
use serde::Serialize;

use super::CommandError;
use super::output::Output;

/// Options of commands that lose data.
#[derive(Args, Clone, Copy, Debug)]
pub struct Confirm {
    /// Do not ask for confirmation.
    #[arg(short = 'y', long)]
    yes: bool,
    /// Only show what would change.
    #[arg(long, conflicts_with = "yes")]
    dry_run: bool,
}

impl Confirm {
    pub fn is_dry_run(self) -> bool {
        self.dry_run
    }

    /// Prints `lines`, which describe the changes, and asks for confirmation. A dry run prints the
    /// changes as the result of the command and returns false. Without a terminal, `--yes` is
    /// required.
    pub fn ask<T: Serialize + ?Sized>(
        self,
        client: &Client,
        output: Output,
        changes: &T,
        lines: &[String],
    ) -> Result<bool, CommandError> {
        let lines: Vec<_> = lines.iter().map(|line| escape_line(line)).collect();
        let print = || lines.iter().for_each(|line| println!("{line}"));

        if self.dry_run {
            output.print(changes, print)?;
            return Ok(false);
        }

        if self.yes {
            if output.is_table() {
                print();
            }
            return Ok(true);
        }

        // Print to standard error, so that the user sees the changes even if standard output is
        // redirected.
        lines.iter().for_each(|line| eprintln!("{line}"));
        if !stdin().is_terminal() {
            let message = "confirm the changes with --yes, or only show them with --dry-run";
            return Err(CommandError::Usage(message.to_owned()));
        }

        let brokers = join(&client.settings().bootstrap, ",");
        prompt(&format!("Apply this to the cluster at {brokers}?"))?;
        Ok(true)
    }
}

/// Asks a question on standard error. Fails with [`CommandError::Declined`] unless the answer is
/// yes.
pub fn prompt(question: &str) -> Result<(), CommandError> {
    eprint!("{question} [y/N] ");
    let mut answer = String::new();
    stdin().read_line(&mut answer)?;

    let answer = answer.trim();
    if answer.eq_ignore_ascii_case("y") || answer.eq_ignore_ascii_case("yes") {
        Ok(())
    } else {
        Err(CommandError::Declined)
    }
}
