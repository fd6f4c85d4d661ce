//! `ottla demo`: runs a temporary cluster with the traffic of a small shop, to try the console and
//! the commands.
//!
//! `cluster` starts the brokers, `shop` describes the topics, applications and records, and
//! `application` runs each application as an ordinary client.
//!
//! Some applications have a deliberate problem for the user to find. One is a consumer that is
//! stuck at a malformed record. The Enter key stops that consumer, so that its offset can be
//! changed.

mod application;
mod cluster;
mod shop;

use std::fs::{self, DirBuilder};
use std::io::{self, Write as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow};
use futures::future::try_join_all;
use nix::sys::signal::{SigSet, Signal};
use ottla_base::Uuid;
use ottla_client::Client;
use ottla_startup::logging::{self, LogFormat};
use ottla_startup::open_file_limit;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use self::application::{Instance, Role};
use self::cluster::{CLIENT_PORT, CONSOLE_PORT, Cluster, VISITOR};
use self::shop::APPLICATIONS;

/// After this time, the demo prints its addresses even if a group has not committed yet.
const GROUPS_WAIT_MAX: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

#[derive(clap::Args)]
pub struct Demo {
    /// Port of the first broker; 0 selects a free one [default: 9092, or a free port if that is in
    /// use]
    #[arg(long)]
    port: Option<u16>,
    /// Port of the console; 0 selects a free one [default: 9644, or a free port if that is in use]
    #[arg(long, value_name = "PORT")]
    console_port: Option<u16>,
}

pub fn run(arguments: &Demo) -> ExitCode {
    logging::init_at_level(LogFormat::Text, "error,ottla_demo=info,ottla_startup=info");
    open_file_limit::raise_open_files();

    let result = try_run(arguments);
    logging::flush();

    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error:#}");
            ExitCode::FAILURE
        }
    }
}

/// Runs the demo in a temporary directory, and removes the directory afterwards.
fn try_run(arguments: &Demo) -> Result<()> {
    let runtime = ottla_broker::threads().context("failed to start threads")?;
    let dir = std::env::temp_dir().join(format!("ottla-demo-{}", Uuid::new_v4().simple()));
    DirBuilder::new()
        .mode(0o700)
        .create(&dir)
        .with_context(|| format!("failed to create {}", dir.display()))?;

    let served = runtime.block_on(serve(arguments, &dir));
    let removed = fs::remove_dir_all(&dir);

    // The runtime is not dropped, because the threads of other nodes still use it if one node has
    // failed to start.
    std::mem::forget(runtime);

    served?;
    removed.with_context(|| format!("failed to remove {}", dir.display()))
}

/// Runs the cluster and the shop until a signal arrives or an error occurs.
async fn serve(arguments: &Demo, dir: &Path) -> Result<()> {
    // Register the signal handlers before starting the cluster, so that its data is removed even
    // after a signal during startup.
    let listen = |kind| signal(kind).context("failed to register signal handlers");
    let mut terminate = listen(SignalKind::terminate())?;
    let mut interrupt = listen(SignalKind::interrupt())?;
    let mut hangup = listen(SignalKind::hangup())?;

    let client_port = cluster::choose_port(arguments.port, CLIENT_PORT)?;
    let console_port = cluster::choose_port(arguments.console_port, CONSOLE_PORT)?;
    eprintln!("Starting four brokers, and writing the first records...");
    let cluster = Cluster::start(dir, client_port, console_port).await?;

    let result = tokio::select! {
        result = run_shop(&cluster, dir) => result,
        () = cluster.failed() => Err(anyhow!("a node stopped after a fatal error; see the log")),
        _ = terminate.recv() => Ok(()),
        _ = interrupt.recv() => Ok(()),
        _ = hangup.recv() => Ok(()),
    };

    cluster.stop().await;
    result
}

/// Sets the shop up and runs its applications. Returns only after an error.
async fn run_shop(cluster: &Cluster, dir: &Path) -> Result<()> {
    let operator = cluster.connect_as_operator().await?;
    shop::create(&operator)
        .await
        .context("failed to create the topics and ACLs")?;

    let mut instances = application::instances(&cluster.application_login);
    let histories = instances.iter_mut().map(Instance::write_history);
    try_join_all(histories)
        .await
        .context("failed to write the first records")?;

    let enter_key = watch_enter_key().context("failed to start a thread")?;
    let running: JoinSet<_> = instances
        .into_iter()
        .map(|instance| instance.run(enter_key.clone()))
        .collect();

    // A visitor who opens the console at once should find all groups there.
    let _ = timeout(GROUPS_WAIT_MAX, wait_for_groups(&operator)).await;
    drop(operator);
    writeln!(io::stdout(), "{}", banner(cluster, dir)).context("failed to print the addresses")?;

    running.join_all().await;
    Ok(())
}

/// Waits until each application that reads a topic has committed offsets.
async fn wait_for_groups(client: &Client) {
    let processors = APPLICATIONS
        .iter()
        .filter(|application| matches!(application.role, Role::Processor(_)));

    for application in processors {
        loop {
            match client.group_offsets(application.name).await {
                Ok(offsets) if !offsets.is_empty() => break,
                _ => sleep(POLL_INTERVAL).await,
            }
        }
    }
}

/// Returns a notifier for the lines of standard input.
fn watch_enter_key() -> io::Result<Arc<Notify>> {
    let enter_key = Arc::new(Notify::new());
    let pressed = enter_key.clone();

    std::thread::Builder::new().spawn(move || {
        // In a background job, the read must fail instead of suspending the process.
        if SigSet::from(Signal::SIGTTIN).thread_block().is_err() {
            return;
        }

        for _line in io::stdin().lines().map_while(Result::ok) {
            pressed.notify_one();
        }
    })?;

    Ok(enter_key)
}

fn banner(cluster: &Cluster, dir: &Path) -> String {
    let console = cluster.console;
    let clients = cluster.clients;
    let dir = dir.display();
    // The suggested command needs the address only if the broker is not on the default port.
    let option = match clients.port() {
        CLIENT_PORT => String::new(),
        _ => format!(" -b {clients}"),
    };

    format!(
        "\
The demo is ready: four brokers, and the applications of a small shop.

  console    http://{console}
  log in     as {VISITOR}, with the password {VISITOR}

Four applications have a problem. Can you find the causes in the console?

  accounting       does not process refunds any more
  review-service   cannot publish reviews
  analytics        falls further and further behind
  storefront       can lose records

To skip a record, first stop the consumer of accounting: press Enter here.

  clients    {clients}, without a login
  try        ottla group describe accounting{option}
  data in    {dir}
  stop       Ctrl-C, which deletes the data"
    )
}
