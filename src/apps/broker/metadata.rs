//! Source of a node's metadata: a controller in this process, or controllers on other nodes.
//!
//! Startup has three steps. `open` reads the metadata log, `Source::join` waits until the metadata
//! of the cluster is known, and `Source::start` begins to deliver changes to the components. Only a
//! controller with other nodes has work to do in the second step:
//!
//! ```text
//! node                          after open     after join
//! only node of its cluster      SingleNode     SingleNode
//! controller with other nodes   Voter          JoinedVoter
//! broker without a controller   Observer       Observer
//! ```
//!
//! An *image* is the cluster metadata at one offset of the metadata log.
//!
//! In this file, `controllers` holds the settings for connections to the controllers. If it is an
//! error, this node cannot connect to any, and must be the only controller itself.

use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use ottla_base::{Clock, Uuid};
use ottla_config::{BrokerConfig, Listener, Settings, keys};
use ottla_kraft::controller_client::{ControllerLink, Controllers};
use ottla_kraft::controller_loop::{self, ControllerHandle, ControllerLoop, OpenError};
use ottla_kraft::format::BOOTSTRAP_FILE;
use ottla_kraft::metadata_log::repair;
use ottla_kraft::metadata_publisher::Publisher;
use ottla_kraft::observer::{self, Observer};
use ottla_metadata::Image;
use ottla_metadata::image::Endpoint;
use ottla_storage::LogDirs;
use ottla_storage::dirs::LogDir;
use tokio::runtime::Handle;
use tracing::info;

use super::BrokerError;
use super::dynamic_tls::DynamicTls;
use super::endpoints::Endpoints;
use super::peer_settings::PeerSettingsResult;

/// A component that has read the metadata log and continues to follow it.
pub(super) enum Source {
    /// Only controller of a cluster without other brokers.
    SingleNode(Box<ControllerLoop>),
    /// Controller of a cluster with other nodes. It must run before this node has recovered its
    /// logs, because the other nodes need it. With several voters, the metadata is known only after
    /// a leader is elected.
    Voter {
        controller: Box<ControllerLoop>,
        handle: ControllerHandle,
    },
    /// A `Voter` that runs on its thread, and has caught up with the metadata log.
    JoinedVoter {
        thread: JoinHandle<()>,
        handle: ControllerHandle,
        image: Arc<Image>,
    },
    /// Broker without the controller role, which fetches the metadata log from the quorum.
    Observer(Box<Observer>),
}

impl Source {
    /// Returns the cluster metadata, as far as it is known.
    pub fn image(&self) -> Arc<Image> {
        match self {
            Self::SingleNode(controller) | Self::Voter { controller, .. } => controller.image(),
            Self::JoinedVoter { image, .. } => image.clone(),
            Self::Observer(observer) => observer.image(),
        }
    }

    /// Waits until the cluster metadata is known. With several controllers, this requires a
    /// majority of them to be running and connected, so this first calls `serve_controllers` to
    /// open the controller listeners of this node.
    pub async fn join(
        self,
        runtime: Handle,
        serve_controllers: impl FnOnce() -> Result<(), BrokerError>,
    ) -> Result<Self, BrokerError> {
        let Self::Voter { controller, handle } = self else {
            return Ok(self);
        };

        serve_controllers()?;
        let thread = controller.run(runtime)?;
        if !handle.is_only_voter() {
            info!("connecting to the controller quorum");
        }

        match handle.caught_up().await {
            Some(image) => Ok(Self::JoinedVoter {
                thread,
                handle,
                image,
            }),
            None => Err(BrokerError::Unsupported(
                "the controller stopped during startup; see the log".to_owned(),
            )),
        }
    }

    /// Starts to deliver metadata changes to `publisher`. Returns the thread that follows the
    /// metadata log.
    pub async fn start(
        self,
        publisher: Publisher,
        runtime: Handle,
    ) -> std::io::Result<JoinHandle<()>> {
        match self {
            Self::SingleNode(controller) | Self::Voter { controller, .. } => {
                controller.start(publisher, runtime)
            }
            Self::JoinedVoter { thread, handle, .. } => {
                handle.publish_to(publisher).await;
                Ok(thread)
            }
            Self::Observer(observer) => observer.start(publisher, runtime),
        }
    }
}

/// The opened metadata log of a node, and the results that the rest of the startup needs.
pub(super) struct Opened {
    pub source: Source,
    pub controller: ControllerLink,
    /// Newest metadata on this node, possibly uncommitted. It supplies the dynamic security
    /// settings, which a controller needs to connect to the quorum before it knows which records
    /// are committed.
    pub newest_image: Arc<Image>,
    pub controller_tls: DynamicTls,
    pub broker_endpoints: Vec<Endpoint>,
}

/// Opens the metadata log. Blocks; a node without a controller blocks until it has fetched all
/// committed metadata.
pub(super) fn open(
    config: &Arc<BrokerConfig>,
    dirs: &LogDirs,
    endpoints: Endpoints,
    controllers: &PeerSettingsResult,
    clock: &Arc<dyn Clock>,
    runtime: &Handle,
) -> Result<Opened, BrokerError> {
    let Some(metadata_dir) = dirs.dirs().first() else {
        return Err(BrokerError::Unsupported(
            "metadata.log.dir does not exist".to_owned(),
        ));
    };

    let (mut source, controller) = if config.is_controller {
        open_controller(
            config,
            dirs,
            metadata_dir,
            endpoints.controller,
            controllers,
            clock,
            runtime,
        )?
    } else {
        open_observer(config, dirs, metadata_dir, controllers, clock)?
    };

    // The observer needs the dynamic key stores to connect, so apply them before it catches up.
    let mut newest_image = newest_local_image(&source, config, controllers);
    let controller_tls = DynamicTls::to_controllers(config, controllers);
    controller_tls.update(&newest_image);

    if let Source::Observer(observer) = &mut source {
        observer.catch_up(runtime)?;
        // The observer now has all committed records, which supersede those from its disk.
        newest_image = observer.image();
    }

    Ok(Opened {
        source,
        controller,
        newest_image,
        controller_tls,
        broker_endpoints: endpoints.broker,
    })
}

/// Returns the metadata from which this node takes its dynamic TLS and SASL settings.
///
/// The node may need these settings to reach the quorum, before it knows which records are
/// committed. A secured node therefore uses `stored_image`, which includes all records on its disk.
/// Other nodes avoid that call, because it replays the log and so delays the start.
fn newest_local_image(
    source: &Source,
    config: &BrokerConfig,
    controllers: &PeerSettingsResult,
) -> Arc<Image> {
    let is_secured =
        |listener: &Listener| listener.protocol.has_tls() || listener.protocol.has_sasl();
    let has_secured_listener = config.listeners.all.iter().any(is_secured);
    let connects_with_tls = matches!(controllers, Ok(settings) if settings.security.has_tls());

    match source {
        Source::Voter { controller, .. } if has_secured_listener => controller.stored_image(),
        Source::Observer(observer) if connects_with_tls => observer.stored_image(),
        _ => source.image(),
    }
}

fn socket_timeout(config: &BrokerConfig) -> Duration {
    let timeout_ms = u64::try_from(config.get(keys::CONTROLLER_SOCKET_TIMEOUT_MS)).unwrap_or(0);
    Duration::from_millis(timeout_ms)
}

/// Opens the metadata log of a node with the controller role. The controller does not run yet.
fn open_controller(
    config: &Arc<BrokerConfig>,
    dirs: &LogDirs,
    metadata_dir: &LogDir,
    endpoints: Vec<Endpoint>,
    controllers: &PeerSettingsResult,
    clock: &Arc<dyn Clock>,
    runtime: &Handle,
) -> Result<(Source, ControllerLink), BrokerError> {
    let cluster_id = metadata_dir.identity().cluster_id.clone();
    let log = repair::open(config, dirs, clock.now_ms()).map_err(OpenError::from)?;

    let options = controller_loop::Options {
        log,
        cluster_id: cluster_id.clone(),
        directory_id: metadata_dir.id(),
        bootstrap: metadata_dir.path().join(BOOTSTRAP_FILE),
        endpoints,
        clock: clock.clone(),
        // The controller derives its random numbers from these 64 bits.
        seed: Uuid::new_v4().as_u64_pair().0,
        config: config.clone(),
        controllers: controllers.clone(),
        runtime: runtime.clone(),
    };
    let (controller, handle) = ControllerLoop::open(options)?;
    let controller = Box::new(controller);

    // The broker of a combined node must reach the active controller, which may be another node.
    let link = match controllers {
        Ok(settings) if config.is_broker => {
            let controllers = Controllers::new(
                handle.leader(),
                handle.published(),
                settings.clone(),
                cluster_id,
                socket_timeout(config),
            );
            ControllerLink::InQuorum(handle.clone(), Arc::new(controllers))
        }
        // A dedicated controller has no broker that sends requests, and a node without connection
        // settings is the only controller.
        _ => ControllerLink::Local(handle.clone()),
    };

    let has_other_brokers = controller.image().has_several_brokers();
    let source = if handle.is_only_voter() && !has_other_brokers {
        Source::SingleNode(controller)
    } else {
        Source::Voter { controller, handle }
    };

    Ok((source, link))
}

/// Opens the metadata log of a node without the controller role. The observer does not fetch yet.
fn open_observer(
    config: &Arc<BrokerConfig>,
    dirs: &LogDirs,
    metadata_dir: &LogDir,
    controllers: &PeerSettingsResult,
    clock: &Arc<dyn Clock>,
) -> Result<(Source, ControllerLink), BrokerError> {
    let cluster_id = metadata_dir.identity().cluster_id.clone();
    let settings = controllers.clone()?;
    let log = repair::open(config, dirs, clock.now_ms()).map_err(OpenError::from)?;

    let options = observer::Options {
        config: config.clone(),
        cluster_id: cluster_id.clone(),
        log,
        directory_id: metadata_dir.id(),
        clock: clock.clone(),
        controllers: settings.clone(),
    };
    let (observer, handle) = Observer::open(options)?;

    let controllers = Controllers::new(
        handle.leader.clone(),
        handle.published.clone(),
        settings,
        cluster_id,
        socket_timeout(config),
    );
    let link = ControllerLink::Remote(handle, Arc::new(controllers));

    Ok((Source::Observer(Box::new(observer)), link))
}
