//! A machine with a node, and the service manager that restarts its process.
//!
//! [`Node::supervise`] starts a process whenever none is running. An action keeps a node down with
//! the [`Hold`] that it gets when it stops or crashes the node.
//!
//! The machine and its processes exist only in the simulated kernel. A volume is a simulated disk,
//! and the plan has the choices that hold for the whole run. The scenario is the test code that
//! injects actions, such as faults. A finding is a failed check, and ends the run.

use std::cell::{Cell, RefCell};
use std::fs;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use anyhow::{Result, anyhow};
use ottla_broker::{Broker, Environment, Listening};
use ottla_config::{BrokerConfig, Source};
use ottla_kraft::format::{FormatOptions, InitialVoter, format};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};
use tracing::{error, info};

use crate::checks::{RECOVERY_MAX, limits};
use crate::cluster::{Cluster, any};
use crate::guarantees::table::SHUTDOWN_COMPLETES;
use crate::guarantees::tolerances;
use crate::kernel::{self, Crash, Process, ProcessId, ROOT, Volume, VolumeId};
use crate::plan::Plan;
use crate::report::{fail, now};

pub const CLIENT_PORT: u16 = 9092;
pub const CONTROLLER_PORT: u16 = 9093;
pub const BROKER_PORT: u16 = 9094;
pub const CONTROLLER_LISTENER: &str = "CONTROLLER";
const CLUSTER_ID: &str = "c2ltdWxhdGVkLWNsdXN0ZQ";
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Time that the service manager waits after a process has exited with an error.
pub const RESTART_BACKOFF: Duration = Duration::from_secs(5);
/// Time after which a node is killed if a fault keeps it from stopping.
pub const GRACE_PERIOD: Duration = Duration::from_secs(60);

/// A machine with its volumes, which outlives the processes that run on it.
pub struct Node {
    pub id: i32,
    /// The host name.
    pub name: String,
    pub is_broker: bool,
    pub is_controller: bool,
    pub is_voter: Cell<bool>,
    pub address: Cell<Ipv4Addr>,

    /// All volumes of the machine. The first one has the metadata log.
    pub volumes: Vec<VolumeId>,
    pub log_dirs: Vec<VolumeId>,

    /// The crash that each new process gets: see [`Self::set_pending_crash`].
    pending_crash: Cell<Option<Crash>>,
    /// The latest process, which may have ended.
    process: Cell<Option<ProcessId>>,
    signals: RefCell<Arc<Signals>>,
    /// Number of [`Hold`]s that exist.
    holds: Cell<usize>,
}

/// The state that a process shares with the scenario. It has no locks: a crash stops the threads of
/// the process without running destructors, so a lock that they hold would never be released.
#[derive(Default)]
struct Signals {
    stop: Notify,
    is_ready: AtomicBool,
    error: std::sync::OnceLock<String>,
}

/// Prevents restarts of a node while it exists.
#[must_use]
pub struct Hold<'a>(&'a Node);

impl Drop for Hold<'_> {
    fn drop(&mut self) {
        self.0.holds.update(|holds| holds - 1);
    }
}

/// Adds an empty volume.
pub fn mount(name: &str) -> VolumeId {
    kernel::with(|kernel| {
        let volume = Volume::new(name, kernel.hardware.has_ordered_journal);
        kernel.volumes.push(volume);
        kernel.volumes.len() - 1
    })
}

/// Returns the directory at which a volume is mounted.
pub fn path(volume: VolumeId) -> String {
    kernel::with(|kernel| format!("{ROOT}/{}", kernel.volumes[volume].name))
}

impl Node {
    pub fn new(plan: &Plan, id: i32, is_broker: bool, is_controller: bool) -> Self {
        let name = format!("node-{id}");

        // The volumes of node 1 are `node-1m` for the metadata, and `node-1a`, `node-1b` and so on.
        let has_metadata_dir = is_broker && plan.has_metadata_dir;
        let metadata_dir = has_metadata_dir.then(|| mount(&format!("{name}m")));
        let log_dir_count = if is_broker { plan.log_dirs } else { 1 };
        let log_dirs: Vec<_> = ('a'..)
            .take(log_dir_count)
            .map(|letter| mount(&format!("{name}{letter}")))
            .collect();

        Self {
            id,
            name,
            is_broker,
            is_controller,
            is_voter: Cell::new(false),
            address: Cell::new(Ipv4Addr::new(10, 0, 0, id as u8)),
            volumes: metadata_dir.into_iter().chain(log_dirs.clone()).collect(),
            log_dirs,
            pending_crash: Cell::default(),
            process: Cell::default(),
            signals: RefCell::default(),
            holds: Cell::default(),
        }
    }

    /// Formats the empty volumes.
    pub fn format(&self, plan: &Plan, initial_voters: &[InitialVoter]) -> Result<()> {
        format(&FormatOptions {
            cluster_id: CLUSTER_ID.to_owned(),
            node_id: self.id,
            log_dirs: self
                .log_dirs
                .iter()
                .map(|volume| path(*volume).into())
                .collect(),
            metadata_log_dir: path(self.volumes[0]).into(),
            controller_listener: CONTROLLER_LISTENER.to_owned(),
            is_dynamic_quorum: plan.has_dynamic_quorum,
            initial_voters: initial_voters.to_vec(),
            release_version: plan.release.map(str::to_owned),
            ignore_formatted: true,
            ..FormatOptions::default()
        })?;
        Ok(())
    }

    /// Returns the configuration for the next start, with the current address and controllers.
    fn config(&self, cluster: &Cluster) -> Result<BrokerConfig> {
        let plan = &cluster.plan;
        let mut roles = Vec::new();
        let mut listeners = Vec::new();
        let mut settings = plan.settings();

        if self.is_broker {
            let host = if plan.seed.enables("host names") {
                self.name.clone()
            } else {
                self.address.get().to_string()
            };
            roles.push("broker");
            listeners.push(format!(
                "PLAINTEXT://{host}:{CLIENT_PORT},INTERNAL://{host}:{BROKER_PORT}"
            ));
            settings.push(("inter.broker.listener.name", "INTERNAL".to_owned()));
            if plan.racks > 0 {
                settings.push(("broker.rack", format!("rack-{}", self.id % plan.racks)));
            }
        }

        if self.is_controller {
            roles.push("controller");
            listeners.push(format!(
                "{CONTROLLER_LISTENER}://{}:{CONTROLLER_PORT}",
                self.name
            ));
        }

        let log_dirs = self.log_dirs.iter().copied().map(path);
        settings.extend([
            ("node.id", self.id.to_string()),
            ("process.roles", roles.join(",")),
            ("listeners", listeners.join(",")),
            ("controller.listener.names", CONTROLLER_LISTENER.to_owned()),
            (
                "listener.security.protocol.map",
                "PLAINTEXT:PLAINTEXT,INTERNAL:PLAINTEXT,CONTROLLER:PLAINTEXT".to_owned(),
            ),
            quorum_setting(cluster),
            ("log.dirs", ottla_client::join(log_dirs, ",")),
            ("metadata.log.dir", path(self.volumes[0])),
            ("auto.create.topics.enable", "false".to_owned()),
            ("group.share.max.delivery.count.limit", "25".to_owned()),
            ("ottla.console.listeners", String::new()),
        ]);

        let overrides: Vec<_> = settings
            .into_iter()
            .map(|(key, value)| (key.to_owned(), value))
            .collect();
        Ok(BrokerConfig::load(&Source {
            file: None,
            overrides: &overrides,
            environment: &|_| None,
        })?)
    }

    /// Keeps the node running, unless it is held.
    pub async fn supervise(&self, cluster: &Cluster) {
        let mut interval = tokio::time::interval(POLL_INTERVAL);
        loop {
            interval.tick().await;

            self.kill_if_restart_requested();
            if self.awaits_restart_after_disk_error() {
                tolerances::RESTART_AFTER_DISK_ERROR.count();
                drop(self.stop().await);
            }

            if let Some(error) = self.error() {
                self.handle_exit(&error);
                sleep(RESTART_BACKOFF).await;
            }

            if self.process().is_none() && !self.is_held() {
                let config = self.config(cluster).unwrap_or_else(|error| fail(error));
                self.start(config);
            }
        }
    }

    /// Kills the latest process if it has requested a restart, and clears the request. A process
    /// does so if a lack of disk space or file descriptors has taken a log directory offline until
    /// the next start.
    fn kill_if_restart_requested(&self) {
        let Some(process) = self.process.get() else {
            return;
        };
        let needs_restart =
            kernel::with(|kernel| std::mem::take(&mut kernel.processes[process].needs_restart));

        if needs_restart {
            tolerances::RESTART_AFTER_INCOMPLETE_TRUNCATION.count();
            self.signals.borrow().is_ready.store(false, Relaxed);
            // The hold is dropped at once, so the supervisor starts the node again in the same
            // poll.
            drop(self.crash(Crash::Kill));
        }
    }

    /// Returns whether a log directory is offline because of a disk that works again.
    fn awaits_restart_after_disk_error(&self) -> bool {
        let works = |id: &VolumeId| kernel::with(|it| it.volumes[*id].faults.error_percent == 0);
        self.has_offline_dir()
            && self.has_had_disk_error()
            && !self.is_held()
            && self.volumes.iter().all(works)
    }

    fn has_had_disk_error(&self) -> bool {
        let latest = self.process.get();
        latest.is_some_and(|id| kernel::with(|kernel| kernel.processes[id].has_had_disk_error))
    }

    /// Reacts to the error with which the process has exited. A node that was ready may exit only
    /// because of a failing disk.
    fn handle_exit(&self, error: &str) {
        let was_ready = self.signals.borrow().is_ready.swap(false, Relaxed);
        if was_ready && !tolerances::RESTART_AFTER_DISK_ERROR.excuses(self.has_had_disk_error()) {
            fail(format!("{} has exited: {error}", self.name));
        }

        if self.is_held() {
            return;
        }
        if let Err(why) = Self::follow_advice(error) {
            info!("the operator has failed: {why:#}");
        }
    }

    /// Follows the advice of one error at startup: if a partition exists in two log directories,
    /// the operator removes the older copy.
    fn follow_advice(error: &str) -> Result<()> {
        let Some((_, rest)) = error.split_once("exists in two log directories: ") else {
            return Ok(());
        };

        // The rest of the message names both directories by their absolute paths.
        let copies = rest.split([' ', '.']).filter(|word| word.starts_with(ROOT));
        let created = |path: &str| fs::metadata(path).and_then(|copy| copy.created()).ok();
        let older = copies.min_by_key(|path| created(path));
        // With at most one candidate, `any` only turns its absence into an error.
        let older = any(older)?;

        info!("removing {older}");
        tolerances::OPERATOR_REMOVES_SECOND_COPY.count();
        fs::remove_dir_all(older)?;
        Ok(())
    }

    fn start(&self, config: BrokerConfig) {
        let signals = Arc::new(Signals::default());
        self.signals.replace(signals.clone());

        let address = self.address.get();
        kernel::with(|kernel| kernel.network.names.insert(self.name.clone(), address));

        for &volume in &self.volumes {
            if kernel::with(|kernel| kernel.volumes[volume].forget_failed_syncs()) {
                tolerances::RESTART_REPEATS_FAILED_SYNC.count();
            }
        }

        let mut process = Process::new(&self.name, address, self.volumes.clone());
        process.pending_crash = self.pending_crash.get();
        let id = kernel::spawn(process, move || run_process(config, &signals));
        self.process.set(Some(id));
    }

    /// Returns the running process.
    pub fn process(&self) -> Option<ProcessId> {
        self.process
            .get()
            .filter(|id| !kernel::with(|kernel| kernel.processes[*id].has_ended))
    }

    pub fn is_ready(&self) -> bool {
        self.process().is_some() && self.signals.borrow().is_ready.load(Relaxed)
    }

    /// Returns whether the running process has taken a log directory offline.
    pub fn has_offline_dir(&self) -> bool {
        !self.offline_dirs().is_empty()
    }

    /// Returns the paths of the log directories that the running process has taken offline.
    pub fn offline_dirs(&self) -> Vec<String> {
        let dirs_of = |id: ProcessId| kernel::with(|it| it.processes[id].offline_dirs.clone());
        self.process().map(dirs_of).unwrap_or_default()
    }

    /// Returns the error with which the latest process has exited.
    pub fn error(&self) -> Option<String> {
        self.signals.borrow().error.get().cloned()
    }

    fn is_held(&self) -> bool {
        self.holds.get() > 0
    }

    pub fn hold(&self) -> Hold<'_> {
        self.holds.update(|holds| holds + 1);
        Hold(self)
    }

    /// Ends the process at once. The node stays down until the hold is dropped.
    pub fn crash(&self, crash: Crash) -> Hold<'_> {
        if let Some(process) = self.process.get() {
            info!("{crash:?} of {}", self.name);
            kernel::with(|kernel| kernel.crash(process, crash));
        }
        self.hold()
    }

    /// Kills the node and gives it another address, like a pod that is scheduled again. The old
    /// address stops responding.
    pub fn relocate(&self) -> Hold<'_> {
        // Only the third byte changes, so the last one still shows the node id.
        let third_byte_step = 1 << 8;
        let old_address = self.address.get();
        let new_address = Ipv4Addr::from_bits(old_address.to_bits() + third_byte_step);
        self.address.set(new_address);

        kernel::with(|kernel| kernel.power_off(old_address));
        self.crash(Crash::Kill)
    }

    /// Makes the running process and all later ones crash at a random file call. `None` ends this
    /// fault.
    pub fn set_pending_crash(&self, crash: Option<Crash>) {
        self.pending_crash.set(crash);
        if let Some(process) = self.process() {
            kernel::with(|kernel| kernel.processes[process].pending_crash = crash);
        }
    }

    /// Stops the node cleanly. It is killed if a fault blocks it after the grace period, and it is
    /// a finding if it hangs without one. The node stays down until the hold is dropped.
    pub async fn stop(&self) -> Hold<'_> {
        info!("stopping {}", self.name);
        let hold = self.hold();
        self.signals.borrow().stop.notify_one();

        let start = now();
        let mut unblocked_since = start;
        SHUTDOWN_COMPLETES.count();
        while !self.ends_within(4 * POLL_INTERVAL).await {
            let is_blocked = limits::may_block_shutdown();
            if is_blocked {
                unblocked_since = now();
            }
            let deadline =
                unblocked_since.max(limits::end_of_past_faults()) + limits::recovery_time();

            if is_blocked && now() >= start + GRACE_PERIOD {
                tolerances::FAULT_BLOCKS_SHUTDOWN.count();
                // `hold` already keeps the node down, so the hold of the crash is not needed.
                drop(self.crash(Crash::Kill));
            } else if now() > deadline.min(start + RECOVERY_MAX) {
                let guarantee = SHUTDOWN_COMPLETES.name;
                fail(format!(
                    "{guarantee}: {} is stopping since {start:.0?}",
                    self.name
                ));
            }
        }
        hold
    }

    /// Waits for the end of the running process, if there is one. Returns false after `limit`.
    pub async fn ends_within(&self, limit: Duration) -> bool {
        let process = self.process();
        let ended = async {
            while process.is_some() && self.process() == process {
                sleep(POLL_INTERVAL).await;
            }
        };
        timeout(limit, ended).await.is_ok()
    }
}

/// Returns the setting that lists the controllers, in the format of the plan's kind of quorum.
fn quorum_setting(cluster: &Cluster) -> (&'static str, String) {
    let controllers = cluster.nodes_where(|node| node.is_controller);
    let address = |node: &Node| format!("{}:{CONTROLLER_PORT}", node.name);

    if cluster.plan.has_dynamic_quorum {
        let servers = controllers.into_iter().map(address);
        (
            "controller.quorum.bootstrap.servers",
            ottla_client::join(servers, ","),
        )
    } else {
        let voters = controllers
            .into_iter()
            .map(|node| format!("{}@{}", node.id, address(node)));
        ("controller.quorum.voters", ottla_client::join(voters, ","))
    }
}

/// The main function of a node's process.
fn run_process(config: BrokerConfig, signals: &Signals) {
    info!("process started");

    // As in a real node, the runtime ends with the process.
    let runtime = ottla_broker::threads().unwrap_or_else(|error| fail(error));
    let runtime = Box::leak(Box::new(runtime));

    match runtime.block_on(serve(Arc::new(config), signals)) {
        Ok(()) => info!("process stopped"),
        Err(why) => {
            error!("process exited: {why}");
            signals.error.get_or_init(|| why.to_string());
        }
    }
}

/// Runs a node with the steps of `ottla serve`, whose signals and exits would affect the whole
/// simulation.
async fn serve(config: Arc<BrokerConfig>, signals: &Signals) -> Result<()> {
    let listening = Listening::bind(&config).await?;
    let mut opening = Box::pin(Broker::open_on(listening, config, Environment::default()));
    let mut broker = tokio::select! {
        opened = &mut opening => opened?,
        () = signals.stop.notified() => {
            // A real process would exit here, without running the destructors of the partly opened
            // broker.
            std::mem::forget(opening);
            return Ok(());
        }
    };

    let running = async {
        broker.serve_clients().await?;
        signals.is_ready.store(true, Relaxed);
        broker.failed().await;
        Err(anyhow!("fatal error; see the log"))
    };
    let result = tokio::select! {
        result = running => result,
        () = signals.stop.notified() => Ok(()),
    };

    broker.close().await;
    result
}
