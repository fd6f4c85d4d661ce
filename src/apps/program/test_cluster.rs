//! `ottla test-cluster`: runs a temporary cluster for a test suite in any language.
//!
//! The command ends when its standard input closes. The kernel closes the pipe even if the test
//! process is killed, so no cluster outlives its tests.

use std::io::{self, Write as _};
use std::process::ExitCode;
use std::sync::Arc;

use anyhow::{Context as _, Result};
use ottla_offline::config;
use ottla_startup::logging::{self, LogFormat};
use ottla_startup::open_file_limit;
use ottla_testing::{Cluster, ControlEndpoint};
use serde_json::json;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::oneshot;

#[derive(clap::Args)]
pub(super) struct TestCluster {
    /// Number of brokers.
    #[arg(long, default_value_t = 1)]
    nodes: usize,
    /// Override a setting on all nodes. Can be repeated.
    #[arg(long = "override", value_name = "KEY=VALUE", value_parser = config::parse_override)]
    overrides: Vec<(String, String)>,
}

pub(super) fn run(arguments: &TestCluster) -> ExitCode {
    logging::init_at_level(LogFormat::Text, "warn");
    open_file_limit::raise_open_files();

    match run_until_stopped(arguments) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error:#}");
            ExitCode::FAILURE
        }
    }
}

fn run_until_stopped(arguments: &TestCluster) -> Result<()> {
    // Dropping the runtime ends the control connections, which hold the last references to the
    // cluster.
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .context("failed to start the runtime")?;
    runtime.block_on(serve(arguments))
}

/// Starts the cluster, prints its addresses as one line of JSON, and serves the control endpoint
/// until standard input closes or a signal arrives.
async fn serve(arguments: &TestCluster) -> Result<()> {
    // Register the signal handlers before starting the cluster, so that its data is removed even
    // after a signal during startup.
    let listen = |kind| signal(kind).context("failed to register signal handlers");
    let mut terminate = listen(SignalKind::terminate())?;
    let mut interrupt = listen(SignalKind::interrupt())?;
    let mut hangup = listen(SignalKind::hangup())?;

    let settings: Vec<_> = arguments
        .overrides
        .iter()
        .map(|(key, value)| (key.as_str(), value.as_str()))
        .collect();
    let cluster = Arc::new(Cluster::start_with(arguments.nodes, &settings)?);
    let control = ControlEndpoint::bind(cluster.clone()).await?;

    let line = json!({
        "bootstrap_servers": cluster.bootstrap_servers(),
        "control_url": control.url(),
        "data_dir": cluster.data_dir().to_string_lossy(),
    });
    writeln!(io::stdout(), "{line}").context("failed to print the addresses")?;

    let input_closed = watch_input().context("failed to start a thread")?;
    tokio::select! {
        never = control.serve() => match never {},
        _ = input_closed => {}
        _ = terminate.recv() => {}
        _ = interrupt.recv() => {}
        _ = hangup.recv() => {}
    }

    Ok(())
}

/// Returns a channel that closes when standard input ends or cannot be read. The thread does not
/// belong to the runtime, whose shutdown would wait for the read.
fn watch_input() -> io::Result<oneshot::Receiver<()>> {
    let (sender, receiver) = oneshot::channel();
    std::thread::Builder::new().spawn(move || {
        let _ = io::copy(&mut io::stdin(), &mut io::sink());
        drop(sender);
    })?;

    Ok(receiver)
}
