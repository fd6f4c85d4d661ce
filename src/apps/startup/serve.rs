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
use std::pin::Pin;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, bail};
use ottla_broker::{Broker, Environment, Listening, NodeState, NodeStatus, open_probes};
use ottla_config::{Address, BrokerConfig, Settings as _, StartError, keys};
use ottla_offline::system_error::explain;
use ottla_offline::{config, full_disk};
use ottla_tasks::spawn_blocking;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::time::{Sleep, sleep, timeout};
use tracing::{error, info, warn};

use super::banner::Banner;
use super::container::Container;
use super::container::claim::Claim;
use super::directories::{ConfigSource, prepare_directories};
use super::logging::{self, LogFormat};
use super::{kubernetes, open_file_limit, systemd, with_console};

/// Signals within this interval count as one. A signal can arrive twice if it is sent to the
/// process and to its process group, or if a wrapper process forwards it from the terminal.
const DUPLICATE_SIGNAL_INTERVAL: Duration = Duration::from_secs(1);

const BANNER_WAIT_MAX: Duration = Duration::from_secs(1);

/// Exit code that shells report for a process terminated by SIGTERM.
const EXIT_STOPPED_AT_ONCE: i32 = 143;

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
    #[arg(id = "container", long = "container", conflicts_with_all = ["properties", "config"])]
    reads_variables: bool,
    /// Format of the log lines on standard error.
    #[arg(long, value_enum, default_value_t)]
    log_format: LogFormat,
    /// Also write the log to server.log and kafka-authorizer.log in this directory, with a new file
    /// each hour. Under the name kafka-server-start, the default is the variable LOG_DIR.
    #[arg(long, value_name = "DIR", overrides_with = "log_files")]
    log_files: Option<PathBuf>,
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
        let Some(file) = self.file() else {
            if self.reads_variables || Container::is_image() {
                return self.translate_variables();
            }
            return Container::default();
        };

        // With a file, the variables are not read. But a start script in the image may pass the
        // file of a broker that expects ZooKeeper, which has to be translated. That is done only
        // without overrides, because one of them could name a different ZooKeeper.
        if Container::is_image() && self.overrides.is_empty() {
            return Container::of_zookeeper_file(file).unwrap_or_default();
        }
        Container::default()
    }

    /// Translates the environment variables of this process to settings.
    fn translate_variables(&self) -> Container {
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
    ///
    /// A file or variables count as a source only if they define the node or its cluster. Settings
    /// that merely tune the default node, such as a retention time, do not.
    pub(crate) fn source<'a>(
        &'a self,
        config: &BrokerConfig,
        container: &'a Container,
    ) -> ConfigSource<'a> {
        // A broker that expects ZooKeeper is formatted like a container, even if it has a file.
        if container.zookeeper.is_some() {
            return ConfigSource::Variables(container);
        }

        let defines_node = ["process.roles", "log.dirs", "log.dir"]
            .iter()
            .any(|key| config.is_set(key));
        // If the container has no settings at all, those keys have come from `--override`.
        let container_defines_node = defines_node && container.is_configured();

        match self.file() {
            Some(file) if defines_node => ConfigSource::File(file),
            None if container_defines_node || container.describes_cluster() => {
                ConfigSource::Variables(container)
            }
            _ => ConfigSource::Nothing,
        }
    }
}

pub fn run(arguments: &Serve) -> ExitCode {
    let opened = arguments.log_files.as_deref().map(logging::open_files);
    run_with(arguments.log_format, || {
        // As with log4j, the node starts without its log files.
        if let Some(Err(error)) = opened {
            error!("{error:#}");
        }

        let container = arguments.container();
        container.log_ignored_variables();

        let config = arguments.load(&container)?;
        let source = arguments.source(&config, &container);
        run_node(config, source, None)
    })
}

/// Prepares the process for a node, calls `start`, and reports its error.
pub(super) fn run_with(log_format: LogFormat, start: impl FnOnce() -> Result<()>) -> ExitCode {
    logging::init(log_format);
    open_file_limit::raise_open_files();

    let exit_code = match start() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            report_fatal_error(&error.to_string(), log_format);
            ExitCode::FAILURE
        }
    };

    logging::flush();
    exit_code
}

fn report_fatal_error(message: &str, log_format: LogFormat) {
    match log_format {
        LogFormat::Text => logging::print_line(message),
        // In JSON format, the error is a log line as well, so programs that parse the log can read
        // it.
        LogFormat::Json => error!("{message}"),
    }
    kubernetes::write_termination_message(message);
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
    let result = runtime.block_on(run_phases(Arc::new(config), source, agent));

    // The runtime is not dropped, because threads may still use it after an interrupted startup. It
    // ends with the process.
    std::mem::forget(runtime);
    result
}

/// Runs the three phases of a node: it opens its logs, joins the cluster, and serves clients. A
/// stop signal can end each of them.
async fn run_phases(
    config: Arc<BrokerConfig>,
    source: ConfigSource<'_>,
    agent: Option<Address>,
) -> Result<()> {
    let mut signals = SignalListener::register()
        .map_err(|error| anyhow!("failed to register signal handlers: {error}"))?;
    let probes = open_probes(&config, agent).await?;
    systemd::notify(systemd::STARTING);
    let mut deadline = StartupDeadline::start(&config);

    let (broker, mut claim) = tokio::select! {
        opened = open(config.clone(), source, probes.status.clone()) => opened?,
        error = deadline.expired() => return Err(error),
        signal = signals.next() => abandon_startup(signal),
    };
    let broker = join_cluster(broker, &config, deadline, &mut signals).await?;

    if let Some(container) = source.container() {
        broker.create_missing_topics(&container.topics).await;
    }
    print_banner(&config, &broker).await;
    systemd::notify(systemd::READY);

    let cause = serve_until_shutdown(&broker, &mut claim, &probes.status, &mut signals).await;

    probes.status.set(NodeState::ShuttingDown);
    close(broker, &mut signals).await;
    claim.release().await;

    match cause {
        ShutdownCause::Signal => Ok(()),
        ShutdownCause::Failure => bail!(
            "the node stopped after a fatal error; see the log{}",
            full_disks(&config)
        ),
    }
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

/// Ends the process while the node is still opening its logs. It exits without dropping the
/// runtime, because threads that wait for other nodes would panic.
fn abandon_startup(signal: StopSignal) -> ! {
    let name = signal.name();
    logging::print_line(&format!("received {name} before the node was ready"));
    exit_at_once()
}

/// Registers the node and opens its client ports. The logs are already open, so after an error or a
/// stop signal this closes the node cleanly. A signal then ends the process.
async fn join_cluster(
    mut broker: Broker,
    config: &BrokerConfig,
    mut deadline: StartupDeadline,
    signals: &mut SignalListener,
) -> Result<Broker> {
    let joined = tokio::select! {
        joined = broker.serve_clients() => joined.map_err(explain),
        error = deadline.expired() => Err(error),
        signal = signals.next() => {
            log_shutdown(signal);
            close(broker, signals).await;
            exit_at_once();
        }
    };

    if let Err(error) = joined {
        close(broker, signals).await;
        bail!("{error}{}", full_disks(config));
    }
    Ok(broker)
}

/// Why a node that serves clients shuts down.
enum ShutdownCause {
    Signal,
    /// The node has failed, or has lost its claim of ZooKeeper.
    Failure,
}

/// Waits until the node must shut down, and logs why.
async fn serve_until_shutdown(
    broker: &Broker,
    claim: &mut Claim,
    status: &NodeStatus,
    signals: &mut SignalListener,
) -> ShutdownCause {
    tokio::select! {
        signal = signals.next() => {
            log_shutdown(signal);
            ShutdownCause::Signal
        }
        why = claim.lost() => {
            error!("{why}");
            ShutdownCause::Failure
        }
        () = report_readiness_until_failure(broker, status) => {
            error!("fatal error; shutting down");
            ShutdownCause::Failure
        }
    }
}

fn log_shutdown(signal: StopSignal) {
    info!(
        signal = signal.name(),
        "shutting down; a further SIGINT stops immediately"
    );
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
    let print_task = spawn_blocking(move || writeln!(stdout(), "{text}"));
    let Ok(Ok(write_result)) = timeout(BANNER_WAIT_MAX, print_task).await else {
        // The output is blocked, or the task has panicked. The node does not need the banner.
        return;
    };
    if let Err(error) = write_result {
        warn!(%error, "failed to print the addresses of the node");
    }
}

/// Keeps the readiness probe up to date, and resolves when the node has failed.
async fn report_readiness_until_failure(broker: &Broker, status: &NodeStatus) {
    tokio::select! {
        () = broker.failed() => {}
        // The report ends when the node is ready. After that, only a failure is left to wait for.
        () = broker.report_readiness(status) => broker.failed().await,
    }
}

/// Closes the node cleanly. A further SIGINT ends the process immediately.
async fn close(broker: Broker, signals: &mut SignalListener) {
    systemd::notify(systemd::STOPPING);
    let shutdown_start = Instant::now();
    tokio::select! {
        () = broker.close() => info!("stopped"),
        () = signals.further_interrupt(shutdown_start) => {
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

/// The limit `server.max.startup.time.ms`, which covers opening the logs and joining the cluster
/// together.
struct StartupDeadline {
    limit_ms: u64,
    timer: Pin<Box<Sleep>>,
}

impl StartupDeadline {
    fn start(config: &BrokerConfig) -> Self {
        let limit_ms = config.get(keys::SERVER_MAX_STARTUP_TIME_MS).unsigned_abs();
        let timer = Box::pin(sleep(Duration::from_millis(limit_ms)));
        Self { limit_ms, timer }
    }

    /// Waits for the deadline, and returns the error with which the start fails.
    async fn expired(&mut self) -> anyhow::Error {
        self.timer.as_mut().await;

        let limit_ms = self.limit_ms;
        anyhow!("the node was not ready within {limit_ms} ms (server.max.startup.time.ms)")
    }
}

/// A signal that stops the node.
#[derive(Clone, Copy, PartialEq, Eq)]
enum StopSignal {
    Terminate,
    Interrupt,
    Hangup,
}

impl StopSignal {
    fn name(self) -> &'static str {
        match self {
            Self::Terminate => "SIGTERM",
            Self::Interrupt => "SIGINT",
            Self::Hangup => "SIGHUP",
        }
    }
}

/// Streams of the signals that Apache Kafka's JVM handles.
struct SignalListener {
    terminate: Signal,
    interrupt: Signal,
    /// `None` if the process was started with `nohup`.
    hangup: Option<Signal>,
    /// Operators send SIGQUIT to Apache Kafka for a thread dump. By default, it would end the
    /// process.
    quit: Signal,
}

impl SignalListener {
    fn register() -> std::io::Result<Self> {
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

    /// Waits for a SIGINT that is not a duplicate of the signal that started the shutdown.
    async fn further_interrupt(&mut self, shutdown_start: Instant) {
        loop {
            let signal = self.next().await;
            let is_duplicate = shutdown_start.elapsed() < DUPLICATE_SIGNAL_INTERVAL;
            if signal == StopSignal::Interrupt && !is_duplicate {
                return;
            }
        }
    }

    /// Waits for the next signal that stops the node.
    async fn next(&mut self) -> StopSignal {
        loop {
            tokio::select! {
                _ = self.terminate.recv() => return StopSignal::Terminate,
                _ = self.interrupt.recv() => return StopSignal::Interrupt,
                Some(()) = recv_if_handled(&mut self.hangup) => return StopSignal::Hangup,
                _ = self.quit.recv() => info!("ignored SIGQUIT: Ottla has no thread dump"),
            }
        }
    }
}

/// Waits for a signal. Returns `None` at once if the process does not handle it.
async fn recv_if_handled(stream: &mut Option<Signal>) -> Option<()> {
    stream.as_mut()?.recv().await
}
