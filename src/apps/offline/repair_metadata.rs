//! `ottla repair-metadata`: repairs of a stopped node's KRaft files that need information or
//! consent from the operator (`docs/developing/repair.md`).
//!
//! Each run makes one repair. `--after-restore` applies to any node. The other repairs concern the
//! vote and the metadata log of a controller; a broker repairs these files when it starts.

use std::io::{IsTerminal as _, stdin};
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Result, ensure};
use ottla_commands::{CommandError, prompt};
use ottla_kraft::metadata_log::repair::manual;
use ottla_kraft::metadata_log::restore;

use super::config;
use super::system_error::explain;

#[derive(clap::Args)]
#[command(group = clap::ArgGroup::new("repair").required(true))]
pub struct RepairMetadata {
    /// Configuration file of the node. Default: Ottla's built-in configuration.
    #[arg(long, short)]
    config: Option<PathBuf>,
    /// Write a damaged quorum-state again. All other controllers must follow the leader of this
    /// epoch.
    #[arg(long, group = "repair", value_name = "EPOCH")]
    leader_epoch: Option<i32>,
    /// Fetch damaged records of the metadata log from other controllers, which the intact records
    /// do not list.
    #[arg(long, group = "repair")]
    fetch_from_quorum: bool,
    /// Give up damaged records of the metadata log. This can lose topics, configurations and ACLs.
    #[arg(long, group = "repair")]
    accept_loss: bool,
    /// Prepare a node that was restored from a backup. Run it on every node before the first one
    /// starts.
    #[arg(long, group = "repair")]
    after_restore: bool,
    /// Do not ask for confirmation of --accept-loss.
    #[arg(short = 'y', long)]
    yes: bool,
}

pub fn run(arguments: &RepairMetadata) -> ExitCode {
    match try_run(arguments) {
        Ok(report) => {
            println!("{report}");
            ExitCode::SUCCESS
        }
        Err(why) => {
            eprintln!("{why}");
            match why.downcast_ref::<CommandError>() {
                Some(error) => error.exit_code(),
                None => ExitCode::FAILURE,
            }
        }
    }
}

/// Runs the one repair that the arguments select, and returns its report.
fn try_run(arguments: &RepairMetadata) -> Result<String> {
    let (config, _) = config::load_for_tool(arguments.config.as_deref())?;

    if arguments.after_restore {
        return restore::prepare(&config).map_err(explain);
    }

    ensure!(
        config.is_controller,
        "this node is not a controller; it repairs its metadata log and quorum-state when it starts"
    );
    if let Some(epoch) = arguments.leader_epoch {
        return manual::set_leader_epoch(&config, epoch).map_err(explain);
    }
    if arguments.fetch_from_quorum {
        return manual::fetch_from_quorum(&config).map_err(explain);
    }

    // Clap requires one repair, so only `--accept-loss` remains.
    let loss = manual::describe_loss(&config).map_err(explain)?;
    eprintln!("{loss}");
    if !arguments.yes {
        confirm_loss().map_err(anyhow::Error::msg)?;
    }
    manual::accept_loss(&config).map_err(explain)
}

fn confirm_loss() -> Result<(), CommandError> {
    if !stdin().is_terminal() {
        return Err(CommandError::Usage(
            "confirm the loss with --yes".to_owned(),
        ));
    }
    prompt("Continue?")
}
