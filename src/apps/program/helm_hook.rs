//! `ottla helm-hook`: runs the steps of one of the Helm chart's Jobs.
//!
//! The image has no shell, and Helm does not show the logs of init containers, so one process runs
//! all steps.

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Result, anyhow, ensure};
use clap::{Args, Parser as _};
use ottla_offline::config;
use ottla_startup::container::Container;
use serde::Deserialize;

use crate::{Command, OnlyCommands};

#[derive(Args)]
pub(super) struct HelmHook {
    /// One JSON object for each step.
    #[arg(value_parser = |text: &str| serde_json::from_str::<Step>(text))]
    steps: Vec<Step>,
}

/// One step of a Job, as the templates of the chart write it.
#[derive(Clone, Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct Step {
    action: Action,
    /// Arguments of this program.
    args: Vec<String>,
    /// Conditions on the files of the installed ConfigMap. A rollback renders no templates, so the
    /// chart cannot evaluate them.
    if_exists: Option<PathBuf>,
    unless_exists: Option<PathBuf>,
    /// Whether the Job continues after a failure.
    optional: bool,
    /// Text that is printed after a failure.
    advice: Option<String>,
}

#[derive(Clone, Copy, Default, Deserialize)]
#[serde(rename_all = "camelCase")]
enum Action {
    /// Runs this program with the arguments in a child process.
    #[default]
    Run,
    /// Checks the arguments without a connection to the cluster.
    Validate,
    /// Fails if the configuration of the container has unknown settings. A node only logs a warning
    /// for them.
    RejectUnknownSettings,
}

/// Runs the steps in order, and stops at the first failure of a step that is not optional.
pub(super) fn run(hook: &HelmHook) -> ExitCode {
    for step in hook.steps.iter().filter(|step| step.applies()) {
        let Err(error) = step.execute() else {
            continue;
        };

        eprintln!("{error}");
        if let Some(advice) = &step.advice {
            eprintln!("{advice}");
        }
        if !step.optional {
            return ExitCode::FAILURE;
        }
    }

    ExitCode::SUCCESS
}

impl Step {
    fn applies(&self) -> bool {
        if let Some(path) = &self.if_exists
            && !path.exists()
        {
            return false;
        }
        if let Some(path) = &self.unless_exists
            && path.exists()
        {
            return false;
        }
        true
    }

    fn execute(&self) -> Result<()> {
        let line = self.args.join(" ");

        match self.action {
            Action::Run => {
                let program = std::env::current_exe()?;
                let status = std::process::Command::new(program)
                    .args(&self.args)
                    .status()?;
                ensure!(status.success(), "'ottla {line}' failed ({status})");
                Ok(())
            }
            Action::Validate => {
                validate(&self.args).map_err(|error| anyhow!("'ottla {line}' would fail: {error}"))
            }
            Action::RejectUnknownSettings => reject_unknown_settings(),
        }
    }
}

fn reject_unknown_settings() -> Result<()> {
    let container = Container::of_process();
    let config = config::load_with(container.file.as_deref(), &[], &container.settings)?;

    let unknown = config.unknown_settings();
    ensure!(
        unknown.is_empty(),
        "unknown settings: {}",
        unknown.join(", ")
    );
    Ok(())
}

/// Checks the arguments of a command without running it.
fn validate(args: &[String]) -> Result<()> {
    let words = std::iter::once("ottla").chain(args.iter().map(String::as_str));
    match OnlyCommands::try_parse_from(words)?.command {
        Command::Cluster(command) => command.validate().map_err(|error| anyhow!("{error}")),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_are_validated_without_a_cluster() {
        for (line, is_valid) in [
            ("acl allow app produce topic:orders", true),
            ("acl allow app prodce topic:orders", false),
            ("acl allow app produce tpic:orders", false),
            ("user create app --password-file /missing/password", false),
        ] {
            let args: Vec<_> = line.split(' ').map(str::to_owned).collect();
            assert_eq!(validate(&args).is_ok(), is_valid, "{line}");
        }
    }
}
