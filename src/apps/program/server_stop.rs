//! `kafka-server-stop`: sends SIGTERM to the nodes that run on this machine, all of them or those
//! with a role or id.

use std::fs;
use std::process::ExitCode;

use clap::Parser;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use ottla_config::BrokerConfig;
use ottla_offline::config;

use super::{Cli, Command, kafka_names};

/// Stops the nodes on this machine.
#[derive(clap::Parser)]
#[command(name = "kafka-server-stop")]
struct ServerStop {
    /// Only nodes with this role.
    #[arg(long, value_parser = ["broker", "controller"])]
    process_role: Option<String>,
    /// Only the node with this id. Takes precedence over the role.
    #[arg(long)]
    node_id: Option<i32>,
}

pub(super) fn run(arguments: &[String]) -> ExitCode {
    let words = std::iter::once("kafka-server-stop").chain(arguments.iter().map(String::as_str));
    let filter = ServerStop::parse_from(words);

    if fs::metadata("/proc/self").is_err() {
        eprintln!(
            "kafka-server-stop cannot find the nodes without /proc. Stop them with Ctrl-C or kill"
        );
        return ExitCode::FAILURE;
    }

    let pids: Vec<i32> = node_pids().filter(|pid| filter.matches(*pid)).collect();
    if pids.is_empty() {
        println!("No kafka server to stop");
        return ExitCode::FAILURE;
    }

    for pid in pids {
        if let Err(error) = kill(Pid::from_raw(pid), Signal::SIGTERM) {
            eprintln!("failed to stop process {pid}: {error}");
            return ExitCode::FAILURE;
        }
    }

    ExitCode::SUCCESS
}

impl ServerStop {
    /// Returns whether the options select the node that runs as process `pid`.
    fn matches(&self, pid: i32) -> bool {
        if self.node_id.is_none() && self.process_role.is_none() {
            return true;
        }

        // The id and the roles are unknown if the configuration cannot be read. Leave such a node
        // running.
        let Some(config) = configuration(pid) else {
            return false;
        };
        match (self.node_id, self.process_role.as_deref()) {
            (Some(id), _) => config.node_id == id,
            (None, Some("broker")) => config.is_broker,
            // Only `controller` remains, because clap allows just these two roles.
            (None, _) => config.is_controller,
        }
    }
}

/// Ids of the processes that run a node.
fn node_pids() -> impl Iterator<Item = i32> {
    let own_pid = std::process::id();
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();

    entries
        .filter_map(|entry| entry.file_name().to_str()?.parse::<i32>().ok())
        .filter(move |pid| pid.cast_unsigned() != own_pid && command_line(*pid).is_some())
}

/// Returns the parsed command line, if the process runs a node with this program or another version
/// of it.
fn command_line(pid: i32) -> Option<Cli> {
    let program = fs::read_link(format!("/proc/{pid}/exe")).ok()?;
    // Compare only the prefix, because the kernel appends " (deleted)" to the path if an upgrade
    // has replaced the binary.
    if !program.file_name()?.to_str()?.starts_with("ottla") {
        return None;
    }

    // Each argument ends with a NUL byte.
    let line = fs::read(format!("/proc/{pid}/cmdline")).ok()?;
    let line = std::str::from_utf8(line.strip_suffix(&[0])?).ok()?;
    let arguments: Vec<String> = line.split('\0').map(str::to_owned).collect();

    let cli = Cli::try_parse_from(kafka_names::to_command(&arguments)?).ok()?;
    let runs_node = matches!(cli.command, None | Some(Command::Serve(_)));
    runs_node.then_some(cli)
}

/// Loads the configuration that the command line of process `pid` selects.
fn configuration(pid: i32) -> Option<BrokerConfig> {
    let cli = command_line(pid)?;
    let serve = match &cli.command {
        Some(Command::Serve(serve)) => serve,
        _ => &cli.serve,
    };
    let working_dir = fs::read_link(format!("/proc/{pid}/cwd")).ok()?;

    // Use this process's environment in place of the node's: all processes of a container have the
    // same variables.
    let container = serve.container();
    let file = serve.file().or(container.file.as_deref());
    let file = file.map(|file| working_dir.join(file));

    config::load_with(file.as_deref(), serve.overrides(), &container.settings).ok()
}
