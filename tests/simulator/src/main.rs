//! Deterministic simulation of whole clusters. `docs/developing/simulation.md` explains its use.
//!
//! Unchanged nodes and clients run in one process on a simulated [`kernel`], to which [`c_library`]
//! passes their system calls. The seed determines the [`plan`] of a [`cluster`]. The [`scenario`]
//! runs the [`load`], the [`actions`] and the [`checks`] on it. A [`campaign`] starts one process
//! for each seed, and adds up their [`report`]s.
//!
//! The load is the set of clients, and an action is a fault or an administrative task. A finding is
//! a failed check. A job is one of the parallel workers of a campaign.

mod actions;
mod c_library;
mod campaign;
mod checks;
mod cluster;
mod guarantees;
mod injector;
mod kernel;
mod load;
mod node;
mod observer;
mod plan;
mod report;
mod scenario;
#[cfg(test)]
mod tests;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context as _;
use clap::Parser;
use tracing_subscriber::filter::{LevelFilter, Targets};

/// Runs simulated clusters until it is stopped, or repeats one with the logs of all nodes.
#[derive(Parser)]
struct Options {
    /// The seed to repeat.
    #[arg(conflicts_with = "Campaign")]
    seed: Option<u64>,
    /// Log levels, such as `info,ottla_replica=debug`. `simulator=trace` shows the file
    /// calls.
    #[arg(
        long,
        default_value = "info",
        value_parser = parse_levels,
        requires = "seed",
        conflicts_with = "Campaign"
    )]
    log: Targets,
    /// Copy the files of all volumes into this new directory at the end.
    #[arg(
        long,
        value_name = "DIRECTORY",
        requires = "seed",
        conflicts_with = "Campaign"
    )]
    dump: Option<PathBuf>,
    /// End the run at this simulated time, for example to dump the files.
    #[arg(
        long,
        value_name = "SECONDS",
        requires = "seed",
        conflicts_with = "Campaign"
    )]
    until: Option<f64>,
    /// Run as this job of a campaign, and print only the report as JSON.
    #[arg(long, hide = true, requires = "seed")]
    job: Option<usize>,
    #[command(flatten, next_help_heading = "Without a seed")]
    campaign: campaign::Campaign,
}

fn main() -> anyhow::Result<ExitCode> {
    let options = Options::parse();
    let Some(seed) = options.seed else {
        return options.campaign.run();
    };

    if let Some(directory) = &options.dump {
        std::fs::create_dir(directory)
            .with_context(|| format!("failed to create {}", directory.display()))?;
    }

    let until = options.until.map(Duration::try_from_secs_f64).transpose()?;
    let output = report::Output {
        seed,
        log: options.job.is_none().then_some(options.log),
        dump: options.dump,
    };
    simulate(output, until, options.job)
}

fn parse_levels(text: &str) -> anyhow::Result<Targets> {
    // A misspelled level would count as the name of a module.
    for level in text.split(',').filter(|part| !part.contains('=')) {
        level.parse::<LevelFilter>()?;
    }
    Ok(text.parse()?)
}

/// Runs one seed, and ends the process.
///
/// `job` is the number of the campaign's job or of the parallel test, and also selects a CPU core.
/// It is `None` if a user repeats the seed.
fn simulate(output: report::Output, until: Option<Duration>, job: Option<usize>) -> ! {
    // A seed must not outlive its campaign.
    if job.is_some() {
        let _ = nix::sys::prctl::set_pdeathsig(nix::sys::signal::SIGKILL);
    }
    c_library::stay_on_core(job);

    let seed = output.seed;
    report::start(output);
    let result = scenario::run(seed, until);
    report::finish(result.err().map(|finding| format!("{finding:#}")))
}
