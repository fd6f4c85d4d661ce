//! Composition root of a node: creates the components, connects them, and stops them in reverse
//! order.
//!
//! ```text
//! open:   ports -> log dirs (lock) -> metadata log -> keys of TLS -> coordinators -> logs (recovered) -> register -> publish
//!         -> serve controllers -> unfenced -> serve clients
//! close:  controlled shutdown -> clients redirected -> connections drained -> coordinators -> controller
//!         -> logs flushed, markers, locks
//! ```
//! A controller in a quorum opens its listener before it has loaded the metadata, because loading
//! it requires the other controllers. A node without the broker role has only the metadata log and
//! no broker registration. The components of the broker role are in `broker_role`.

mod alter_partition_manager;
mod assembly;
mod assignments_manager;
mod balancing;
mod broker_role;
mod client_redirection;
mod dir_identity;
mod dynamic_tls;
mod endpoints;
mod environment;
mod http_sites;
mod initial_topics;
mod inter_node_access;
mod ip_quotas;
mod listening;
mod machine;
mod metadata;
mod net_limits;
mod peer_settings;
mod preflight;
mod readiness;
mod releases;
mod test_controls;
mod tiering;
mod transaction_recovery;

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

pub use self::machine::configure_allocator;
use ottla_api::Node;
use ottla_api::activity::sample_regularly;
use ottla_api::data::alter_replica_log_dirs::resume_moves;
use ottla_api::dispatch::Dispatch;
use ottla_api::sasl::Logins;
use ottla_base::ids::is_internal_topic;
use ottla_base::per_core::cores;
use ottla_base::{Clock, Uuid};
use ottla_config::{BrokerConfig, EffectiveConfig, Key, Listener, SettingError, Settings, keys};
use ottla_credentials::TlsListeners;
use ottla_kraft::controller_loop;
use ottla_kraft::lifecycle::Identity;
use ottla_kraft::metadata_publisher::membership::{Membership, subscribe_after_registration};
use ottla_kraft::metadata_publisher::{Publisher, Subscriber};
use ottla_kraft::observer::ObserverError;
pub use ottla_metadata::controller::CreateTopic;
use ottla_metadata::image::{ConfigKind, ConfigResource, Endpoint};
use ottla_metadata::{Delta, Image, Problem};
pub use ottla_monitoring::{NodeState, NodeStatus};
use ottla_net::{ConnectionCounts, Server};
use ottla_replica::ReplicaManager;
use ottla_replica::log_config::effective;
use ottla_replica::log_manager::LogManager;
use ottla_storage::dirs::ClusterIdentity;
use ottla_storage::{LogDirs, StorageError};
use ottla_tasks::{critical, spawn_blocking};
use ottla_tier::TierTasks;
use ottla_wire::service::Service;
use thiserror::Error;
use tokio::sync::oneshot;
use tokio::task::{JoinError, JoinHandle};
use tracing::{error, info, warn};

use self::assembly::{ListenerSecurity, assemble, replicate};
use self::broker_role::{BrokerRole, Joining};
use self::dynamic_tls::{DynamicTls, open_to_brokers};
pub use self::environment::{Environment, ServiceWrapper};
use self::http_sites::HttpSites;
pub use self::http_sites::{Console, ConsoleSources, OpenConsole};
use self::ip_quotas::IpQuotas;
pub use self::listening::Listening;
use self::listening::not_listening;
use self::peer_settings::{PeerSettingsResult, to_controllers};
pub use self::preflight::{Preflight, PreflightProblem, ProblemCause};
pub use self::readiness::open_probes;
use crate::assignments_manager::AssignmentsManager;

/// Reason why a node does not start. The message tells the operator what to check.
#[derive(Debug, Error)]
pub enum BrokerError {
    #[error("{0}")]
    Unsupported(String),
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error(transparent)]
    Controller(#[from] controller_loop::OpenError),
    #[error(transparent)]
    Setting(#[from] SettingError),
    #[error(transparent)]
    Observer(#[from] ObserverError),
    #[error("this broker cannot join its cluster: {0}")]
    Registration(#[from] Problem),
    #[error("another broker has registered with node.id={0}; each broker needs its own node.id")]
    Replaced(i32),
    #[error("this broker stopped before the controller unfenced it; the log says why")]
    NotUnfenced,
    #[error("failed to start a thread: {0}")]
    Thread(#[from] io::Error),
}

/// A running node.
pub struct Broker {
    node: Arc<Node>,
    service: Arc<dyn Service>,
    /// Settings for connections to other brokers, for the console and the balancer.
    brokers: PeerSettingsResult,
    server: Server,
    bound: Vec<(String, SocketAddr)>,
    log_dirs: LogDirSet,
    /// Reloads key stores whose files have changed.
    key_watch: JoinHandle<()>,
    metadata_thread: std::thread::JoinHandle<()>,
    /// Deletes old segments of the metadata log; `None` if the log manager of the broker role does.
    metadata_log_manager: Option<LogManager>,
    /// Set until the broker has registered and applied the metadata; `None` on a controller-only
    /// node.
    joining: Option<Joining>,
    /// `None` on a controller-only node, and while the broker is joining.
    broker_role: Option<BrokerRole>,
    /// `None` without tiered storage.
    tier: Option<Arc<TierTasks>>,
    /// The metrics endpoint and the web console. They start last, because no other component
    /// depends on them.
    http_sites: Option<HttpSites>,
    open_console: Option<OpenConsole>,
}

/// Creates the runtime for a node. It has one thread more than there are cores, because a log
/// directory whose disk hangs may block as many threads as there are cores.
pub fn threads() -> io::Result<tokio::runtime::Runtime> {
    let cores = cores();
    tokio::runtime::Builder::new_multi_thread()
        .worker_threads(cores + 1)
        // tokio's default, and a thread for each permit for CPU work: three for each core in
        // requests, one in TLS, and tiered storage.
        .max_blocking_threads(512 + 5 * cores)
        .enable_all()
        .build()
}

/// The log directories of a node. `metadata` is set if `metadata.log.dir` is not one of `log.dirs`.
struct LogDirSet {
    data: Arc<LogDirs>,
    metadata: Option<Arc<LogDirs>>,
}

impl Broker {
    /// Starts a node without a console. The node serves requests when this returns. Must be called
    /// on the runtime from [`threads`].
    pub async fn open(config: Arc<BrokerConfig>) -> Result<Self, BrokerError> {
        Self::open_in(config, Environment::default()).await
    }

    /// Like [`Self::open`], with a console, a replaced clock or injected disk faults.
    pub async fn open_in(
        config: Arc<BrokerConfig>,
        environment: Environment,
    ) -> Result<Self, BrokerError> {
        let listening = Listening::bind(&config).await?;
        let mut broker = Self::open_on(listening, config, environment).await?;
        match broker.serve_clients().await {
            Ok(()) => Ok(broker),
            Err(error) => {
                broker.close().await;
                Err(error)
            }
        }
    }

    /// Starts a node on sockets that are already bound. Returns when the node has loaded its logs
    /// and follows the metadata log. The caller must then call [`Self::serve_clients`].
    pub async fn open_on(
        listening: Listening,
        config: Arc<BrokerConfig>,
        environment: Environment,
    ) -> Result<Self, BrokerError> {
        let clock = environment.clock.clone();
        let Listening { mut server, bound } = listening;
        let (settings, disks) = (config.clone(), environment.clone());
        let log_dirs = spawn_blocking(move || LogDirSet::open(&settings, &disks)).await??;
        let opened = open_metadata(&config, &bound, &log_dirs, &clock).await?;
        let (source, controller, endpoints) =
            (opened.source, opened.controller, opened.broker_endpoints);
        let (security, brokers) = open_listener_security(&config, opened.newest, &clock).await?;
        let of_file = EffectiveConfig::of_file(config.clone());
        let replicas = ReplicaManager::new(of_file, log_dirs.data.clone(), clock.clone());
        let node = assemble(
            &config,
            &clock,
            &log_dirs,
            replicas,
            &controller,
            &brokers,
            security,
        );
        let service = environment.service(Arc::new(Dispatch::new(node.clone())));
        let runtime = tokio::runtime::Handle::current();
        let serve_controllers = || serve(&mut server, &node, &service, |l| l.is_controller);
        let source = source.join(runtime.clone(), serve_controllers).await?;
        let (loading, image) = (node.clone(), source.image());
        let tier = tiering::start(&node, &image, &brokers).await?;
        let load = move || dir_identity::load_partitions(&loading, &image);
        let previous_epoch = environment
            .status
            .during_recovery(spawn_blocking(load))
            .await??;
        let replication = replicate(&node, &config, &controller, &brokers);
        let (known, is_known) = oneshot::channel();
        let membership = config.is_broker.then(|| Membership {
            broker_id: config.node_id,
            incarnation_id: Uuid::new_v4(),
        });
        let tls = [
            opened.controller_tls,
            DynamicTls::to_brokers(&config, &brokers),
        ];
        let publisher = publisher(&node, membership, server.admission(), tls, known);
        let publisher = publisher.then(tiering::subscriber(&tier, membership));
        let metadata_thread = source.start(publisher, runtime).await?;
        let joining = match membership {
            Some(own) => Some(Joining {
                identity: identify(&config, endpoints, &log_dirs, own, previous_epoch),
                replication,
                is_known,
            }),
            None => {
                is_known.await.map_err(io::Error::other)?;
                None
            }
        };
        Ok(Self {
            key_watch: watch_keys(&node),
            metadata_log_manager: log_dirs.manage_metadata(&config, clock),
            node,
            service,
            brokers,
            server,
            bound,
            log_dirs,
            metadata_thread,
            joining,
            broker_role: None,
            tier,
            http_sites: None,
            open_console: environment.open_console,
        })
    }

    /// Registers the broker, waits until the controller has unfenced it, and then opens the client
    /// ports and the console.
    ///
    /// The wait has no time limit. It can be cancelled; [`Self::close`] then stops the node
    /// cleanly.
    pub async fn serve_clients(&mut self) -> Result<(), BrokerError> {
        if let Some(joining) = &mut self.joining {
            let role = joining.register(&self.node, &self.log_dirs).await?;
            self.joining = None;
            let role = self.broker_role.insert(role);
            // Open the controller listener only when the metadata is known. Before that, no
            // principal has any permissions, and other nodes would stop because their requests are
            // denied.
            serve(&mut self.server, &self.node, &self.service, |l| {
                l.is_controller
            })?;
            role.unfenced(&self.node.controller).await?;
            transaction_recovery::run(&self.node).await;
            tokio::spawn(resume_moves(self.node.clone()));
            tokio::spawn(critical(
                "sampler",
                sample_regularly(Arc::downgrade(&self.node)),
            ));
        }
        serve(&mut self.server, &self.node, &self.service, |_| true)?;
        if let Some(role) = &mut self.broker_role {
            role.start_balancer(&self.node, &self.brokers);
        }
        self.http_sites = http_sites::open(self).await;
        Ok(())
    }

    /// Returns the bound addresses by listener name.
    pub fn bound(&self) -> Vec<(String, SocketAddr)> {
        self.bound.clone()
    }

    /// Returns the addresses of the console; empty if it is disabled.
    pub fn console(&self) -> &[SocketAddr] {
        self.http_sites
            .as_ref()
            .map_or(&[], HttpSites::console_addresses)
    }

    pub fn cluster_id(&self) -> &str {
        &self.node.cluster_id
    }

    /// Whether clients have created topics.
    pub fn has_topics(&self) -> bool {
        let image = self.node.image.load();
        image
            .topics
            .iter()
            .any(|topic| !is_internal_topic(&topic.name))
    }

    /// Resolves when the node can no longer work and must be closed, because its metadata log or
    /// its log directories failed, or a background task panicked.
    pub async fn failed(&self) {
        let role_failed = async {
            match &self.broker_role {
                Some(role) => role.failed().await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            () = self.node.controller.stopped() => {}
            () = role_failed => {}
            () = ottla_tasks::failed() => {}
        }
    }

    /// Stops the node cleanly: drains the client connections, flushes all logs and writes the
    /// clean-shutdown files.
    pub async fn close(mut self) {
        self.key_watch.abort();
        if let Some(tier) = &self.tier {
            tier.stop().await;
        }
        self.node.controller.stop_waiting_for_resources();
        if let Some(role) = &mut self.broker_role {
            role.leave(&self.node).await;
        }
        if let Ok(controller) = self.node.controller.local_handle() {
            controller.resign().await;
        }
        self.server.shutdown().await;
        if let Some(sites) = self.http_sites {
            sites.close().await;
        }
        let epoch = match self.broker_role {
            Some(role) => Some(role.end().await),
            None => self.joining.map(Joining::end),
        };
        self.node.transactions.close();
        self.node.share_persister.local.close();
        self.node.groups.close();
        self.node.controller.stop().await;
        if let Some(manager) = self.metadata_log_manager {
            manager.stop().await;
        }
        let (log_dirs, metadata_thread) = (self.log_dirs, self.metadata_thread);
        let closed = spawn_blocking(move || {
            if metadata_thread.join().is_err() {
                error!("metadata log thread panicked");
            }
            log_dirs.close(epoch)
        });
        match closed.await.map_err(BrokerError::from).flatten() {
            Ok(()) => info!("logs flushed and closed"),
            Err(problem) => {
                error!(%problem, "unclean shutdown; logs will be recovered at the next start")
            }
        }
    }
}

impl LogDirSet {
    fn open(config: &BrokerConfig, environment: &Environment) -> Result<Self, BrokerError> {
        preflight::check_before_writing(config)?;
        let disk = |path: &PathBuf| environment.disk(path);
        let own_dir = &config.metadata_log_dir;
        // Sort the metadata log directory first, because the metadata log is opened in the first
        // directory of a `LogDirs`.
        let (mut first, others): (Vec<PathBuf>, Vec<PathBuf>) = config
            .log_dirs
            .iter()
            .cloned()
            .partition(|dir| dir == own_dir);
        let has_own = first.is_empty();
        first.extend(others);
        let needed = (!has_own).then_some(own_dir.as_path());
        let data = LogDirs::open_available(&first, needed, disk)?;
        data.check_metadata_location(own_dir)?;
        let identity = identity(&data, config)?;
        let metadata = if has_own {
            Some(Arc::new(LogDirs::open_on(
                std::slice::from_ref(own_dir),
                Some(&identity),
                |path| data.share_descriptors_with(disk(path)),
            )?))
        } else {
            None
        };
        let online = (data.dirs().iter()).filter(|dir| !dir.is_offline());
        let online = online.map(|dir| dir.path()).chain([own_dir.as_path()]);
        online.for_each(ottla_kraft::format::meta_copy::save);
        Ok(Self {
            data: Arc::new(data),
            metadata,
        })
    }

    fn metadata(&self) -> &Arc<LogDirs> {
        self.metadata.as_ref().unwrap_or(&self.data)
    }

    fn manage_metadata(&self, config: &BrokerConfig, clock: Arc<dyn Clock>) -> Option<LogManager> {
        let is_separate = self.metadata.is_some() || !config.is_broker;
        is_separate.then(|| LogManager::spawn_deferred_io(self.metadata().clone(), clock))
    }

    /// Closes the log directories cleanly. If `broker_epoch` is `None`, the logs were never loaded,
    /// so the directories are left unchanged.
    fn close(&self, broker_epoch: Option<i64>) -> Result<(), BrokerError> {
        for dirs in [Some(&self.data), self.metadata.as_ref()]
            .into_iter()
            .flatten()
        {
            match broker_epoch {
                Some(epoch) => dirs.close_cleanly(epoch)?,
                None => dirs.leave(),
            }
        }
        Ok(())
    }
}

/// Returns the cluster and node identity of the log directories, which must match this node.
fn identity(dirs: &LogDirs, config: &BrokerConfig) -> Result<ClusterIdentity, BrokerError> {
    let first = dirs.dirs().first();
    let first = first
        .ok_or_else(|| BrokerError::Unsupported("log.dirs must contain a directory".to_owned()))?;
    let identity = first.identity().clone();
    if identity.node_id != config.node_id {
        return Err(BrokerError::Unsupported(format!(
            "node.id is {}, but {} belongs to node {} (meta.properties)",
            config.node_id,
            first.path().display(),
            identity.node_id
        )));
    }
    Ok(identity)
}

/// Opens the ports of the listeners that `which` selects and that are not open yet.
fn serve(
    server: &mut Server,
    node: &Node,
    service: &Arc<dyn Service>,
    which: impl Fn(&Listener) -> bool,
) -> Result<(), BrokerError> {
    let served = server.serve(service, which, |listener| node.tls.identity(listener));
    served.map_err(|error| not_listening(&node.config, &error))
}

/// Opens the metadata log and the connection to the active controller.
async fn open_metadata(
    config: &Arc<BrokerConfig>,
    bound: &[(String, SocketAddr)],
    log_dirs: &LogDirSet,
    clock: &Arc<dyn Clock>,
) -> Result<metadata::Opened, BrokerError> {
    let (config, bound, clock) = (config.clone(), bound.to_vec(), clock.clone());
    let dirs = log_dirs.metadata().clone();
    let runtime = tokio::runtime::Handle::current();
    spawn_blocking(move || {
        let controllers = to_controllers(&config)?;
        let endpoints = endpoints::registered(&config, &bound);
        metadata::open(&config, &dirs, endpoints, &controllers, &clock, &runtime)
    })
    .await?
}

/// Loads the TLS and SASL settings of the listeners from the effective configuration, because
/// dynamic settings may override the file.
async fn open_listener_security(
    config: &Arc<BrokerConfig>,
    image: Arc<Image>,
    clock: &Arc<dyn Clock>,
) -> Result<(ListenerSecurity, PeerSettingsResult), BrokerError> {
    let (config, clock) = (config.clone(), clock.clone());
    spawn_blocking(move || {
        let in_force = effective(&EffectiveConfig::of_file(config.clone()), &image);
        let of_logins = in_force.of_logins().map_err(|mut error| {
            error.problem += ". Delete the dynamic value with kafka-configs.sh, or override it in \
                              the file with the prefix of each listener";
            error
        })?;
        if let Some(why) = in_force.ignored_inter_broker_mechanism() {
            error!(
                "ignored the dynamic sasl.mechanism.inter.broker.protocol, using that of the \
                 configuration file: {why}"
            );
        }
        let logins = Logins::open(&of_logins)?;
        let tls = TlsListeners::open_or_from_file(&in_force, clock)?;
        let brokers = open_to_brokers(&of_logins, &in_force)?;
        Ok((ListenerSecurity { tls, logins }, brokers))
    })
    .await?
}

/// Returns the subscribers to metadata changes, in order: TLS clients, replicas, request handlers,
/// coordinators. A controller-only node subscribes only its settings. `known` is signalled when
/// requests can be authorized and, on a broker, the replicas have applied the leaders from the
/// metadata.
fn publisher(
    node: &Arc<Node>,
    membership: Option<Membership>,
    connections: ConnectionCounts,
    [controller_tls, broker_tls]: [DynamicTls; 2],
    known: oneshot::Sender<()>,
) -> Publisher {
    let mut known = Some(known);
    let (replicas, requests, limits) = (node.clone(), node.clone(), node.clone());
    let ip_quotas = IpQuotas {
        connections: connections.clone(),
        runtime: tokio::runtime::Handle::current(),
    };
    let partitions = move |image: &Arc<Image>, delta: &Delta| {
        if replicas.config.is_broker {
            replicas.replicas.apply(image, delta)
        } else {
            replicas.replicas.apply_configs(image, delta)
        }
    };
    let mut admissions = net_limits::ConnectionLimits::default();
    let settings = move |_: &Arc<Image>, delta: &Delta| {
        let is_brokers = |resource: &ConfigResource| resource.kind == ConfigKind::Broker;
        if delta.configs.iter().any(is_brokers) {
            let config = limits.replicas.config();
            for key in config.ignored_keys() {
                error!(
                    key,
                    "ignored an invalid dynamic setting; change or delete it"
                );
            }
            for key in config.keys_without_effect() {
                warn!(
                    key,
                    "dynamic setting has no effect; set it in the configuration file"
                );
            }
            connections.set_admission(&admissions.of(config.as_ref()));
            limits.tls.apply(&config);
        }
    };
    let manager = node.replicas.clone();
    let publisher = Publisher::default()
        .retrying(move || manager.partitions_to_retry())
        .then(controller_tls)
        .then(broker_tls)
        .then(subscribe_after_registration(membership, partitions))
        .then(subscribe_after_registration(membership, settings))
        .then(ip_quotas)
        .then(move |image: &Arc<Image>, delta: &Delta| requests.apply(image, delta))
        .then(subscribe_after_registration(
            membership,
            move |_: &Arc<Image>, _: &Delta| {
                // The receiver may be gone if the startup was aborted.
                let _ = known.take().map(|known| known.send(()));
            },
        ));
    match membership {
        Some(_) => publisher.then(subscribe_after_registration(membership, coordinators(node))),
        None => publisher,
    }
}

/// Returns the subscriber that loads the coordinator state of the partitions that this broker
/// leads.
fn coordinators(node: &Arc<Node>) -> impl Subscriber + use<> {
    let mut dirs = AssignmentsManager::new(node);
    let node = node.clone();
    move |image: &Arc<Image>, delta: &Delta| {
        let replicas = &node.replicas;
        node.groups.apply(image, delta, replicas);
        node.transactions.apply(image, delta, replicas);
        node.share_persister.local.apply(image, delta, replicas);
        dirs.apply(image, delta);
    }
}

/// Reloads TLS keys whose files or settings change.
fn watch_keys(node: &Node) -> JoinHandle<()> {
    let replicas = node.replicas.clone();
    tokio::spawn(critical(
        "key store reload",
        node.tls.clone().watch(move || replicas.config()),
    ))
}

/// Builds the identity that this process registers with.
fn identify(
    config: &BrokerConfig,
    endpoints: Vec<Endpoint>,
    log_dirs: &LogDirSet,
    membership: Membership,
    previous_broker_epoch: i64,
) -> Identity {
    let dirs = log_dirs.data.dirs().iter().filter(|dir| !dir.is_offline());
    let duration_ms = |key: Key<i32>| config.get(key).max(1).unsigned_abs().into();
    Identity {
        broker_id: membership.broker_id,
        incarnation_id: membership.incarnation_id,
        endpoints,
        rack: config.rack.clone(),
        log_dirs: dirs.clone().map(|dir| dir.id()).collect(),
        dirs: dirs.cloned().collect(),
        previous_broker_epoch,
        heartbeat_interval_ms: duration_ms(keys::BROKER_HEARTBEAT_INTERVAL_MS),
        registration_timeout_ms: duration_ms(keys::INITIAL_BROKER_REGISTRATION_TIMEOUT_MS),
    }
}

impl From<JoinError> for BrokerError {
    fn from(error: JoinError) -> Self {
        Self::Thread(io::Error::other(error))
    }
}

#[cfg(test)]
mod every_version_tests;
