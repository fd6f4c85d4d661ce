//! `ottla serve`: runs a node until it receives a signal.
//!
//! SIGTERM, SIGINT and SIGHUP start a clean shutdown: the node flushes its logs, writes the
//! clean-shutdown files and notifies clients. Only a further SIGINT aborts the shutdown, because
//! stop scripts and supervisors send SIGTERM repeatedly.
//!
//! In *container mode*, the settings come from environment variables, as in the images of Apache
//! Kafka. A container that is configured for ZooKeeper starts as a single KRaft node. It first
//! *claims* that ZooKeeper by creating znodes, so that several such brokers cannot silently form
//! separate clusters, and it stops if it loses the claim.

use std::io::{Write as _, stdout};
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, bail, ensure};
use ottla_broker::{Broker, Environment, Listening, NodeState, NodeStatus, open_probes};
use ottla_config::{Address, BrokerConfig, Settings as _, StartError, keys};
use ottla_offline::system_error::explain;
use ottla_offline::{config, full_disk};
use ottla_tasks::spawn_blocking;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::time::{sleep, timeout};
use tracing::{error, info, warn};

use super::banner::Banner;
use super::container::Container;
use super::container::claim::Claim;
use super::directories::{ConfigSource, prepare_directories};
use super::logging::{self, LogFormat};
use super::{kubernetes, open_file_limit, systemd, with_console};

#[derive(clap::Args, Default)]
pub struct Serve {
    /// Configuration file (server.properties) of Apache Kafka. Without it, the node serves clients
    /// on this machine and stores its data in ./ottla-data.
    #[arg(value_name = "server.properties")]
    properties: Option<PathBuf>,
    /// Same as the positional argument, for consistency with the other subcommands.
    #[arg(
        long,
        short,
        value_name = "server.properties",
        conflicts_with = "properties",
        hide = true
    )]
    config: Option<PathBuf>,
    /// Override a setting from the file. Can be repeated.
    #[arg(long = "override", value_name = "KEY=VALUE", value_parser = config::parse_override)]
    overrides: Vec<(String, String)>,
    /// Read the configuration from environment variables such as KAFKA_LOG_RETENTION_HOURS and
    /// CLUSTER_ID, like the container images of Apache Kafka. This is the default if
    /// OTTLA_CONTAINER=true and no file is given.
    #[arg(long, conflicts_with_all = ["properties", "config"])]
    container: bool,
    /// Format of the log lines on standard error.
    #[arg(long, value_enum, default_value_t)]
    log_format: LogFormat,
}

impl Serve {
    pub fn file(&self) -> Option<&Path> {
        self.properties.as_deref().or(self.config.as_deref())
    }

    pub fn overrides(&self) -> &[(String, String)] {
        &self.overrides
    }

    /// Returns the settings from the container's environment, or empty settings if the node does
    /// not run in container mode.
    pub fn container(&self) -> Container {
        match self.file() {
            None if self.container || Container::is_image() => self.container_of_process(),
            // A start script in the image may pass the file of a broker that expects ZooKeeper. It
            // is translated only without overrides, because one of them could name a different
            // ZooKeeper.
            Some(file) if Container::is_image() && self.overrides.is_empty() => {
                Container::of_zookeeper_file(file).unwrap_or_default()
            }
            _ => Container::default(),
        }
    }

    fn container_of_process(&self) -> Container {
        let mut container = Container::of_process();

        // As in Bitnami's image, a controller without quorum settings starts a new quorum by
        // default. An override that names controllers cancels that default.
        let has_bootstrap_servers = self
            .overrides()
            .iter()
            .any(|(key, _)| key == "controller.quorum.bootstrap.servers");
        if container.is_standalone_by_default && has_bootstrap_servers {
            container.format.standalone = false;
        }

        container
    }

    /// Loads the configuration of the node.
    pub fn load(&self, container: &Container) -> Result<BrokerConfig, StartError> {
        if let Some(problem) = &container.problem {
            return Err(StartError {
                problems: vec![problem.clone()],
            });
        }

        let file = self.file().or(container.file.as_deref());
        config::load_with(file, self.overrides(), &container.settings)
    }

    /// Returns where the configuration came from, which decides whether new directories are
    /// formatted.
    pub(crate) fn source<'a>(
        &'a self,
        config: &BrokerConfig,
        container: &'a Container,
    ) -> ConfigSource<'a> {
        // A broker that expects ZooKeeper is formatted like a container, even if it has a file.
        if container.zookeeper.is_some() {
            return ConfigSource::Variables(container);
        }

        // A file without `process.roles`, `log.dirs` and `log.dir` does not describe a cluster.
        // The node then uses its default directory and cluster id.
        let names_directories = ["process.roles", "log.dirs", "log.dir"]
            .iter()
            .any(|key| config.is_set(key));

        match self.file() {
            Some(file) if names_directories => ConfigSource::File(file),
            // Command-line overrides can also set these keys, so check that the container has
            // settings of its own.
            None if names_directories && container.is_configured() => {
                ConfigSource::Variables(container)
            }
            // Even with the default directory, variables can specify the cluster id, topics or
            // SCRAM users.
            None if container.describes_cluster() => ConfigSource::Variables(container),
            _ => ConfigSource::Nothing,
        }
    }
}

pub fn run(arguments: &Serve) -> ExitCode {
    run_with(arguments.log_format, || {
        let container = arguments.container();
        container.log_ignored_variables();

        let config = arguments.load(&container)?;
        let source = arguments.source(&config, &container);
        run_node(config, source, None)
    })
}

/// Prepares the process for a node, calls `start`, and reports its error.
pub(super) fn run_with(log_format: LogFormat, start: impl FnOnce() -> Result<()>) -> ExitCode {
    ottla_broker::configure_allocator();
    logging::init(log_format);
    open_file_limit::raise_open_files();

    let exit_code = match start() {
        Ok(()) => ExitCode::SUCCESS,
        Err(why) => {
            match log_format {
                LogFormat::Text => logging::print_line(&why.to_string()),
                // In JSON format, the error is a log line as well, so programs that parse the log
                // can read it.
                LogFormat::Json => error!("{why}"),
            }
            kubernetes::write_termination_message(&why.to_string());
            ExitCode::FAILURE
        }
    };

    logging::flush();
    exit_code
}

/// Runs a node until it stops. `agent` is the address at which the Kubernetes operator Strimzi
/// queries the state of the node; `None` outside of Strimzi.
pub(super) fn run_node(
    config: BrokerConfig,
    source: ConfigSource<'_>,
    agent: Option<Address>,
) -> Result<()> {
    for notice in config.notices() {
        warn!("{notice}");
    }
    if let Some(remark) = config.ignored_settings_note() {
        info!("{remark}");
    }

    let runtime =
        ottla_broker::threads().map_err(|error| anyhow!("failed to start threads: {error}"))?;
    let ended = runtime.block_on(serve(Arc::new(config), source, agent));

    // The runtime is not dropped, because threads may still use it after an interrupted startup. It
    // ends with the process.
    std::mem::forget(runtime);
    ended
}

/// Opens the node up to the point where it can register. Also returns its claim of ZooKeeper, which
/// is inactive unless the node replaces a broker that expects ZooKeeper.
///
/// Binds the ports before it formats new directories, so a start that fails because a port is in
/// use leaves no directories behind.
async fn open(
    config: Arc<BrokerConfig>,
    source: ConfigSource<'_>,
    status: NodeStatus,
) -> Result<(Broker, Claim)> {
    let zookeeper = source
        .container()
        .and_then(|container| container.zookeeper.as_ref());
    let claim = match zookeeper {
        Some(zookeeper) => Claim::acquire(zookeeper, &config).await?,
        None => Claim::default(),
    };

    let listening = Listening::bind(&config).await.map_err(explain)?;
    prepare_directories(&config, source)?;

    let environment = with_console(Environment {
        status,
        ..Environment::default()
    });
    let opened = Broker::open_on(listening, config.clone(), environment).await;
    let broker = opened.map_err(|error| anyhow!("{}{}", explain(error), full_disks(&config)))?;
    Ok((broker, claim))
}

/// Runs the three phases of a node: it opens its logs, joins the cluster, and serves clients. A
/// stop signal can end each of them.
async fn serve(
    config: Arc<BrokerConfig>,
    source: ConfigSource<'_>,
    agent: Option<Address>,
) -> Result<()> {
    let mut stop = StopSignals::listen()
        .map_err(|error| anyhow!("failed to register signal handlers: {error}"))?;
    let probes = open_probes(&config, agent).await?;
    systemd::notify(systemd::STARTING);

    let limit_ms = config.get(keys::SERVER_MAX_STARTUP_TIME_MS).unsigned_abs();
    let mut startup_limit = pin!(sleep(Duration::from_millis(limit_ms)));
    let too_slow =
        || anyhow!("the node was not ready within {limit_ms} ms (server.max.startup.time.ms)");

    let (mut broker, mut claim) = tokio::select! {
        () = &mut startup_limit => return Err(too_slow()),
        opened = open(config.clone(), source, probes.status.clone()) => opened?,
        name = stop.next() => {
            // Exit without dropping the runtime, because threads that wait for other nodes would
            // panic.
            logging::print_line(&format!("received {name} before the node was ready"));
            exit_at_once();
        }
    };

    // The logs are open from here on, so a signal must trigger a clean shutdown that closes them.
    let ready = tokio::select! {
        ready = broker.serve_clients() => ready.map_err(explain),
        () = startup_limit => Err(too_slow()),
        name = stop.next() => {
            info!(signal = name, "shutting down; a further SIGINT stops immediately");
            close(broker, &mut stop).await;
            exit_at_once();
        }
    };

    if let Err(why) = ready {
        close(broker, &mut stop).await;
        bail!("{why}{}", full_disks(&config));
    }

    if let Some(container) = source.container() {
        broker.create_missing_topics(&container.topics).await;
    }
    print_banner(&config, &broker).await;
    systemd::notify(systemd::READY);

    let failed = tokio::select! {
        name = stop.next() => {
            info!(signal = name, "shutting down; a further SIGINT stops immediately");
            false
        }
        why = claim.lost() => {
            error!("{why}");
            true
        }
        () = run_until_failure(&broker, &probes.status) => {
            error!("fatal error; shutting down");
            true
        }
    };

    probes.status.set(NodeState::ShuttingDown);
    close(broker, &mut stop).await;
    claim.release().await;

    ensure!(
        !failed,
        "the node stopped after a fatal error; see the log{}",
        full_disks(&config)
    );
    Ok(())
}

async fn print_banner(config: &BrokerConfig, broker: &Broker) {
    let banner = Banner {
        config,
        cluster_id: broker.cluster_id(),
        bound: &broker.bound(),
        console: broker.console(),
        has_topics: broker.has_topics(),
        has_hints: !kubernetes::is_pod(),
    };
    let text = banner.text();

    // Avoid `println!`, which panics if standard output is a file on a full disk or a closed pipe.
    // A pipe can also be full.
    let printed = spawn_blocking(move || writeln!(stdout(), "{text}"));
    // The results are those of the timeout, the task and the write. Only a failed write is logged.
    if let Ok(Ok(Err(error))) = timeout(BANNER_WAIT_MAX, printed).await {
        warn!(%error, "failed to print the addresses of the node");
    }
}

/// Keeps the readiness probe up to date, and resolves when the node has failed.
async fn run_until_failure(broker: &Broker, status: &NodeStatus) {
    tokio::select! {
        () = broker.failed() => {}
        // The report ends when the node is ready. After that, only a failure is left to wait for.
        () = broker.report_readiness(status) => broker.failed().await,
    }
}

/// Closes the node cleanly. A further SIGINT ends the process immediately.
async fn close(broker: Broker, stop: &mut StopSignals) {
    systemd::notify(systemd::STOPPING);
    let first_signal = Instant::now();
    tokio::select! {
        () = broker.close() => info!("stopped"),
        () = stop.interrupted(first_signal) => {
            error!("stopped immediately; logs will be recovered at the next start");
            exit_at_once();
        }
    }
}

fn exit_at_once() -> ! {
    logging::flush();
    std::process::exit(EXIT_STOPPED_AT_ONCE)
}

/// Returns the text about full disks that is appended to a fatal error; empty if there are none.
fn full_disks(config: &BrokerConfig) -> String {
    full_disk::report(&config::directories(config))
}

/// Signals within this interval count as one. A signal can arrive twice if it is sent to the
/// process and to its process group, or if a wrapper process forwards it from the terminal.
const SAME_SIGNAL: Duration = Duration::from_secs(1);

const BANNER_WAIT_MAX: Duration = Duration::from_secs(1);

/// Exit code that shells report for a process terminated by SIGTERM.
const EXIT_STOPPED_AT_ONCE: i32 = 143;

/// Streams of the signals that Apache Kafka's JVM handles.
struct StopSignals {
    terminate: Signal,
    interrupt: Signal,
    /// `None` if the process was started with `nohup`.
    hangup: Option<Signal>,
    /// Operators send SIGQUIT to Apache Kafka for a thread dump. By default, it would end the
    /// process.
    quit: Signal,
}

impl StopSignals {
    fn listen() -> std::io::Result<Self> {
        let ignores_hangup = ottla_base::platform::ignores_hangup();

        let terminate = signal(SignalKind::terminate())?;
        let interrupt = signal(SignalKind::interrupt())?;
        let hangup = if ignores_hangup {
            None
        } else {
            Some(signal(SignalKind::hangup())?)
        };
        let quit = signal(SignalKind::quit())?;

        Ok(Self {
            terminate,
            interrupt,
            hangup,
            quit,
        })
    }

    /// Waits for a SIGINT that is not a duplicate of the first signal.
    async fn interrupted(&mut self, first: Instant) {
        loop {
            let name = self.next().await;
            if name == "SIGINT" && first.elapsed() >= SAME_SIGNAL {
                return;
            }
        }
    }

    /// Waits for the next signal that stops the node, and returns its name.
    async fn next(&mut self) -> &'static str {
        loop {
            tokio::select! {
                _ = self.terminate.recv() => return "SIGTERM",
                _ = self.interrupt.recv() => return "SIGINT",
                Some(()) = async { self.hangup.as_mut()?.recv().await } => return "SIGHUP",
                _ = self.quit.recv() => info!("ignored SIGQUIT: Ottla has no thread dump"),
            }
        }
    }
}
