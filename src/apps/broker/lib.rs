//! Composition root of a node: creates the components, connects them, and stops them in reverse
//! order.
//!
//! ```text
//! open:   bind ports -> lock log dirs -> metadata log -> TLS keys -> coordinators -> recover logs
//!         -> register -> publish metadata -> serve controllers -> unfenced -> serve clients
//! close:  controlled shutdown -> redirect clients -> drain connections -> coordinators
//!         -> controller -> flush logs, write clean-shutdown files, unlock log dirs
//! ```
//!
//! A controller in a quorum opens its listener before it has loaded the metadata, because loading
//! it requires the other controllers. A node without the broker role has only the metadata log and
//! no broker registration. The components of the broker role are in `broker_role`.
//!
//! An *image* is the cluster metadata at one offset of the metadata log; `subscribers` passes each
//! new image to the components. The *effective* configuration is that of the file, overridden by
//! the dynamic configs in an image.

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
mod log_dir_set;
mod machine;
mod metadata;
mod net_limits;
mod own_client;
mod peer_settings;
mod preflight;
mod problem_monitor;
mod readiness;
mod releases;
mod subscribers;
mod test_controls;
mod tiering;
mod transaction_recovery;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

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
use ottla_kraft::metadata_publisher::membership::Membership;
use ottla_kraft::observer::ObserverError;
pub use ottla_metadata::controller::CreateTopic;
use ottla_metadata::image::Endpoint;
use ottla_metadata::{Image, Problem};
pub use ottla_monitoring::{NodeState, NodeStatus};
use ottla_net::Server;
use ottla_replica::ReplicaManager;
use ottla_replica::log_config::effective;
use ottla_replica::log_manager::LogManager;
use ottla_storage::StorageError;
use ottla_tasks::{critical, spawn_blocking};
use ottla_tier::TierTasks;
use ottla_wire::service::Service;
use thiserror::Error;
use tokio::sync::oneshot;
use tokio::task::{JoinError, JoinHandle};
use tracing::{error, info};

use self::assembly::{ListenerSecurity, assemble, replicate};
use self::broker_role::{BrokerRole, Joining};
use self::dynamic_tls::{DynamicTls, open_to_brokers};
pub use self::environment::{Environment, ServiceWrapper};
use self::http_sites::HttpSites;
pub use self::http_sites::{Console, ConsoleSources, OpenConsole};
pub use self::listening::Listening;
use self::listening::not_listening;
use self::log_dir_set::LogDirSet;
pub use self::machine::memory_bytes;
use self::peer_settings::{PeerSettingsResult, to_controllers};
pub use self::preflight::{Preflight, PreflightProblem, ProblemCause};
pub use self::readiness::open_probes;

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
///
/// The fields are dropped in the order of their declaration. `initial_topics`, `readiness` and
/// `test_controls` define further methods.
pub struct Broker {
    node: Arc<Node>,
    service: Arc<dyn Service>,
    /// Settings for connections to other brokers, for the console and the balancer.
    brokers: PeerSettingsResult,
    server: Server,
    /// The bound addresses, by listener name.
    bound: Vec<(String, SocketAddr)>,

    log_dirs: LogDirSet,
    /// Reloads key stores whose files have changed.
    key_watch: JoinHandle<()>,
    metadata_thread: std::thread::JoinHandle<()>,
    /// Deletes old segments of the metadata log. `None` if that log is in one of the data
    /// directories of a broker, whose own log manager covers it.
    metadata_log_manager: Option<LogManager>,
    /// Maintains the partitions, once the broker has applied the metadata with its registration.
    log_manager: Option<LogManager>,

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
    /// Tokio's default number of blocking threads.
    const DISK_IO_THREADS: usize = 512;
    /// CPU-heavy work also runs on blocking threads, and gets additional ones so that it does not
    /// delay disk I/O. Semaphores limit it to three threads per core for requests, one for TLS, and
    /// one for tiered storage.
    const CPU_THREADS_PER_CORE: usize = 5;

    let cores = cores();
    tokio::runtime::Builder::new_multi_thread()
        .worker_threads(cores + 1)
        .max_blocking_threads(DISK_IO_THREADS + CPU_THREADS_PER_CORE * cores)
        .enable_all()
        .build()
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

        // Open the metadata log first, because its dynamic configs affect the security settings.
        let log_dirs = open_log_dirs(&config, &environment).await?;
        let metadata::Opened {
            source,
            controller,
            newest_image,
            controller_tls,
            broker_endpoints,
        } = open_metadata(&config, &bound, &log_dirs, &clock).await?;
        let (security, peers) = open_listener_security(&config, newest_image, &clock).await?;

        // Create the components that handle requests.
        let static_config = EffectiveConfig::of_file(config.clone());
        let replicas = ReplicaManager::new(static_config, log_dirs.data.clone(), clock.clone());
        let node = assemble(
            &config,
            &clock,
            &log_dirs,
            replicas,
            &controller,
            &peers,
            security,
        );
        let service = environment.service(Arc::new(Dispatch::new(node.clone())));

        // A controller joins its quorum before log recovery, because the other nodes need it.
        let runtime = tokio::runtime::Handle::current();
        let serve_controllers = || serve(&mut server, &node, &service, is_controller_listener);
        let source = source.join(runtime.clone(), serve_controllers).await?;

        // Recover the logs of the partitions, and start to replicate them.
        let image = source.image();
        let tier = tiering::start(&node, &image, &peers).await?;
        let previous_epoch = recover_logs(&node, image, &environment).await?;
        let replication = replicate(&node, &config, &controller, &peers);

        // Deliver the metadata to the components.
        let (applied_sender, metadata_applied) = oneshot::channel();
        let membership = new_membership(&config);
        let broker_tls = DynamicTls::to_brokers(&config, &peers);
        let publisher = subscribers::publisher(
            &node,
            membership,
            server.admission(),
            controller_tls,
            broker_tls,
            applied_sender,
        );
        let publisher = publisher.then(tiering::subscriber(&tier, membership));
        let metadata_thread = source.start(publisher, runtime).await?;

        // A broker applies the metadata only after it has registered, which happens in
        // `serve_clients`. A controller-only node does not register, so it can wait for the
        // metadata here.
        let joining = match membership {
            Some(membership) => Some(Joining {
                identity: registration(
                    &config,
                    broker_endpoints,
                    &log_dirs,
                    membership,
                    previous_epoch,
                ),
                replication,
                metadata_applied,
            }),
            None => {
                metadata_applied.await.map_err(io::Error::other)?;
                None
            }
        };

        let key_watch = watch_keys(&node);
        let metadata_log_manager = log_dirs.manage_metadata(&config, clock);
        Ok(Self {
            node,
            service,
            brokers: peers,
            server,
            bound,
            log_dirs,
            key_watch,
            metadata_thread,
            metadata_log_manager,
            log_manager: None,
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
            let role = joining
                .register(&self.node, &self.log_dirs, &mut self.log_manager)
                .await?;
            self.joining = None;
            let role = self.broker_role.insert(role);

            // The only node of a cluster has not opened its controller listener yet. It does so now
            // that the metadata is applied. Earlier, no principal would have had any permission,
            // and a joining node would have stopped because its requests were denied.
            serve(
                &mut self.server,
                &self.node,
                &self.service,
                is_controller_listener,
            )?;
            role.unfenced(&self.node.controller).await?;

            // This must precede the first client, which could change the state of the producers.
            transaction_recovery::run(&self.node).await;
            tokio::spawn(resume_moves(self.node.clone()));
            let sampler = sample_regularly(Arc::downgrade(&self.node));
            tokio::spawn(critical("sampler", sampler));
        }

        let all_listeners = |_: &Listener| true;
        serve(&mut self.server, &self.node, &self.service, all_listeners)?;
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
        match &self.http_sites {
            Some(sites) => sites.console_addresses(),
            None => &[],
        }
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

        // If the metadata log waited for disk space or file descriptors, the controlled shutdown
        // would wait with it.
        self.node.controller.stop_waiting_for_resources();

        // Hand over the partitions and the quorum leadership while the listeners are still open.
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

        // The clean-shutdown files record the broker epoch. A controller-only node has none.
        let broker_epoch = match self.broker_role {
            Some(role) => Some(role.end().await),
            None => self.joining.map(Joining::end),
        };
        if let Some(manager) = self.log_manager {
            manager.stop().await;
        }
        self.node.transactions.close();
        self.node.share_persister.local.close();
        self.node.groups.close();
        self.node.controller.stop().await;
        if let Some(manager) = self.metadata_log_manager {
            manager.stop().await;
        }

        // The metadata thread must have ended before its log is closed.
        let log_dirs = self.log_dirs;
        let metadata_thread = self.metadata_thread;
        let replicas = self.node.replicas.clone();
        let closed = spawn_blocking(move || {
            if metadata_thread.join().is_err() {
                error!("metadata log thread panicked");
            }
            replicas.interrupt_moves();
            log_dirs.close(broker_epoch)
        });

        match closed.await.map_err(BrokerError::from).flatten() {
            Ok(()) => info!("logs flushed and closed"),
            Err(problem) => {
                error!(%problem, "unclean shutdown; logs will be recovered at the next start")
            }
        }
    }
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

fn is_controller_listener(listener: &Listener) -> bool {
    listener.is_controller
}

async fn open_log_dirs(
    config: &Arc<BrokerConfig>,
    environment: &Environment,
) -> Result<LogDirSet, BrokerError> {
    let config = config.clone();
    let environment = environment.clone();
    spawn_blocking(move || LogDirSet::open(&config, &environment)).await?
}

/// Opens the metadata log and the connection to the active controller.
async fn open_metadata(
    config: &Arc<BrokerConfig>,
    bound: &[(String, SocketAddr)],
    log_dirs: &LogDirSet,
    clock: &Arc<dyn Clock>,
) -> Result<metadata::Opened, BrokerError> {
    let config = config.clone();
    let bound = bound.to_vec();
    let clock = clock.clone();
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
/// dynamic settings may override the file. Also returns the settings for connections to other
/// brokers, or the reason why this node has none.
async fn open_listener_security(
    config: &Arc<BrokerConfig>,
    image: Arc<Image>,
    clock: &Arc<dyn Clock>,
) -> Result<(ListenerSecurity, PeerSettingsResult), BrokerError> {
    let config = config.clone();
    let clock = clock.clone();

    spawn_blocking(move || {
        let effective_config = effective(&EffectiveConfig::of_file(config.clone()), &image);
        let login_config = effective_config
            .validated_start_config()
            .map_err(with_dynamic_value_advice)?;
        if let Some(why) = effective_config.ignored_inter_broker_mechanism() {
            error!(
                "ignored the dynamic sasl.mechanism.inter.broker.protocol, using that of the \
                 configuration file: {why}"
            );
        }

        let logins = Logins::open(&login_config)?;
        let tls = TlsListeners::open_or_from_file(&effective_config, clock)?;
        let brokers = open_to_brokers(&login_config, &effective_config)?;

        Ok((ListenerSecurity { tls, logins }, brokers))
    })
    .await?
}

/// Adds the remedy to the error for an invalid dynamic setting, which is not in the file.
fn with_dynamic_value_advice(mut error: SettingError) -> SettingError {
    error.problem += ". Delete the dynamic value with kafka-configs.sh, or override it in the \
                      file with the prefix of each listener";
    error
}

/// Loads the logs of the partitions. Returns the broker epoch of the previous process, or -1 if
/// records may have been lost since.
async fn recover_logs(
    node: &Arc<Node>,
    image: Arc<Image>,
    environment: &Environment,
) -> Result<i64, BrokerError> {
    let node = node.clone();
    let recovery = spawn_blocking(move || dir_identity::load_partitions(&node, &image));
    environment.status.during_recovery(recovery).await?
}

/// Returns the ids that distinguish the registration of this process from that of an earlier one
/// with the same broker id. Returns `None` on a controller-only node, which does not register.
fn new_membership(config: &BrokerConfig) -> Option<Membership> {
    config.is_broker.then(|| Membership {
        broker_id: config.node_id,
        incarnation_id: Uuid::new_v4(),
    })
}

/// Reloads TLS keys whose files or settings change.
fn watch_keys(node: &Node) -> JoinHandle<()> {
    let replicas = node.replicas.clone();
    let reload = node.tls.clone().watch(move || replicas.config());
    tokio::spawn(critical("key store reload", reload))
}

/// Builds the identity that this process registers with.
fn registration(
    config: &BrokerConfig,
    endpoints: Vec<Endpoint>,
    log_dirs: &LogDirSet,
    membership: Membership,
    previous_broker_epoch: i64,
) -> Identity {
    let online_dirs = log_dirs.data.dirs().iter().filter(|dir| !dir.is_offline());
    // Zero and negative settings count as 1 ms.
    let duration_ms = |key: Key<i32>| config.get(key).max(1).unsigned_abs().into();

    Identity {
        broker_id: membership.broker_id,
        incarnation_id: membership.incarnation_id,
        endpoints,
        rack: config.rack.clone(),
        log_dirs: online_dirs.clone().map(|dir| dir.id()).collect(),
        dirs: online_dirs.cloned().collect(),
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
