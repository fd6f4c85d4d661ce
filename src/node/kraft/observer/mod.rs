//! This broker as an observer of the metadata log: fetches the log from controllers on other nodes,
//! stores it on disk, and publishes the committed records.
//!
//! ```text
//! leader of the quorum -> Fetch, FetchSnapshot -> __cluster_metadata-0
//!                      -> high watermark -> image -> [publish thread]
//! ```
//!
//! It has its own thread, because it writes to the disk. After the image, everything works as on a
//! node with a controller in the same process. A record that this build does not support stops the
//! node, because skipping it would lead to different metadata.
//!
//! An *image* is the cluster metadata at one offset. It is *published* by passing it to the
//! *subscribers*, the components of this node that act on metadata changes.
//!
//! A node uses the [`Observer`] in three steps: `open` reads the local log, `catch_up` fetches the
//! rest, and `start` hands the `Follower`, which has all state, to the thread. From then on, the
//! node only has the [`ObserverHandle`].
//!
//! Reading order: `quorum` (finds the leader), `fetching` (one request and its response).

mod fetching;
mod quorum;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use ottla_base::{Clock, Uuid};
use ottla_config::{Address, BrokerConfig, Settings as _, keys};
use ottla_metadata::{Delta, Image};
use ottla_peers::active_controller::Leader;
use ottla_peers::failure_log::FailureLog;
use ottla_peers::{Peer, PeerSettings};
use ottla_storage::Log;
use thiserror::Error;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;
use tracing::{error, info};

use self::quorum::Quorum;
use super::QuorumStatus;
use super::metadata_log::committed::CommittedMetadata;
use super::metadata_log::fetching::MetadataFetcher;
use super::metadata_log::history::LeaderCheck;
use super::metadata_log::quorum_state::QuorumState;
use super::metadata_log::store::{MetadataLog, MetadataLogError};
use super::metadata_publisher::Publisher;
use super::metadata_publisher::thread::PublishThread;

/// Dependencies of an observer.
pub struct Options {
    pub config: Arc<BrokerConfig>,
    pub cluster_id: String,
    /// The log from `LogDirs::open_metadata_log`.
    pub log: Arc<Log>,
    /// `directory.id` of the directory that contains the log.
    pub directory_id: Uuid,
    pub clock: Arc<dyn Clock>,
    /// Connection settings for the controllers.
    pub controllers: PeerSettings,
}

/// Reason why this node cannot get its cluster metadata, or no longer gets it.
#[derive(Debug, Error)]
pub enum ObserverError {
    #[error(transparent)]
    Log(#[from] MetadataLogError),
    #[error("the controllers belong to another cluster than this node, which is formatted for {0}")]
    OtherCluster(String),
    #[error(
        "no active controller was found at {controllers} within {limit:?} \
         (initial.broker.registration.timeout.ms); last error: {why}"
    )]
    NoLeader {
        limit: Duration,
        controllers: String,
        why: String,
    },
}

/// An observer that has read its log and waits for the subscribers to be ready.
pub struct Observer {
    follower: Follower,
    stop_requests: mpsc::Receiver<StopRequest>,
}

/// Request of an [`ObserverHandle`] to end the observer thread.
struct StopRequest {
    /// Notified when the thread has closed the metadata log.
    log_closed: oneshot::Sender<()>,
}

/// State of the fetch loop. It runs on the caller's thread in [`Observer::catch_up`], and then on
/// the observer thread.
struct Follower {
    fetcher: MetadataFetcher,
    clock: Arc<dyn Clock>,
    metadata: CommittedMetadata,
    /// Whether this node has reached the high watermark of a leader since it started.
    is_caught_up: bool,

    /// The known leader and epoch, and the controller to fetch from.
    quorum: Quorum,
    /// Contents of the `quorum-state` file; `None` until this process has written it.
    stored_state: Option<QuorumState>,
    peer_settings: PeerSettings,
    /// Connection to the controller that got the last request.
    connection: Option<Peer>,
    /// Verifies that a leader has this node's last committed batch, before this node replicates
    /// from it.
    leader_check: LeaderCheck,

    /// Reason why the last request got no metadata; `None` after a success.
    last_error: Option<String>,
    failure_log: FailureLog,
    /// Number of consecutive damaged responses.
    damaged_responses: u32,

    /// Source of [`ObserverHandle::leader`].
    leader_sender: watch::Sender<Option<Leader>>,
    /// Source of [`ObserverHandle::published`].
    image_sender: watch::Sender<Arc<Image>>,
}

/// Handle to the observer for the rest of the node.
#[derive(Clone)]
pub struct ObserverHandle {
    /// Leader of the quorum, which is the active controller.
    pub leader: watch::Receiver<Option<Leader>>,
    /// The last image that all subscribers have applied.
    pub published: watch::Receiver<Arc<Image>>,
    log: MetadataLog,
    /// The channel closes when the observer ends, for whatever reason.
    stop_requests: mpsc::Sender<StopRequest>,
}

impl Observer {
    /// Reads the local log. Blocks. [`Self::catch_up`] must follow.
    pub fn open(options: Options) -> Result<(Self, ObserverHandle), ObserverError> {
        let follower = Follower::open(options)?;
        let (sender, receiver) = mpsc::channel(1);

        let handle = ObserverHandle {
            leader: follower.leader_sender.subscribe(),
            published: follower.image_sender.subscribe(),
            log: follower.metadata.log.clone(),
            stop_requests: sender,
        };
        let observer = Self {
            follower,
            stop_requests: receiver,
        };
        Ok((observer, handle))
    }

    /// Returns the cluster metadata at the end of the local log, including records that are not
    /// known to be committed. Blocks.
    pub fn stored_image(&self) -> Arc<Image> {
        self.follower.metadata.stored_image()
    }

    /// Finds the leader, and fetches until this node has everything that was committed by then.
    /// Blocks.
    ///
    /// The time limit applies only while nothing is received, because a large log or snapshot can
    /// take longer.
    pub fn catch_up(&mut self, runtime: &Handle) -> Result<(), ObserverError> {
        let config = &self.follower.fetcher.config;
        let limit_ms = config.get(keys::INITIAL_BROKER_REGISTRATION_TIMEOUT_MS);
        let limit = Duration::from_millis(u64::try_from(limit_ms).unwrap_or(0));
        runtime.block_on(self.follower.catch_up(limit))
    }

    /// Returns the cluster metadata at startup.
    pub fn image(&self) -> Arc<Image> {
        self.follower.metadata.image()
    }

    /// Publishes all current metadata, then follows the log on a separate thread until the observer
    /// is stopped.
    pub fn start(self, subscribers: Publisher, runtime: Handle) -> std::io::Result<JoinHandle<()>> {
        let Self {
            follower,
            stop_requests,
        } = self;
        let publish_thread =
            PublishThread::start(subscribers.then_send_to(follower.image_sender.clone()))?;

        // From now on, a full disk or a lack of file descriptors makes the log wait instead of
        // fail. During the startup, that wait would hang the node.
        follower.metadata.log.set_waits_for_resources(true);

        std::thread::Builder::new()
            .name("metadata-observer".into())
            .spawn(move || runtime.block_on(follower.run(publish_thread, stop_requests)))
    }
}

impl Follower {
    fn open(options: Options) -> Result<Self, ObserverError> {
        let (log, loaded) = MetadataLog::open_to_follow(options.log)?;
        let now_ms = options.clock.now_ms();
        Ok(Self {
            quorum: Quorum::new(loaded.epoch, configured_controllers(&options.config)),
            metadata: CommittedMetadata::new(&options.config, log, loaded, now_ms),
            stored_state: None,
            peer_settings: options.controllers,
            connection: None,
            leader_check: LeaderCheck::Due,
            is_caught_up: false,
            last_error: None,
            failure_log: FailureLog::default(),
            damaged_responses: 0,
            leader_sender: watch::Sender::new(None),
            image_sender: watch::Sender::new(Arc::new(Image::empty())),
            fetcher: MetadataFetcher {
                config: options.config,
                cluster_id: options.cluster_id,
                directory_id: options.directory_id,
            },
            clock: options.clock,
        })
    }

    /// Fetches until this node has reached the leader's high watermark. Fails if the log does not
    /// grow for `limit`.
    async fn catch_up(&mut self, limit: Duration) -> Result<(), ObserverError> {
        let mut last_progress = Instant::now();
        while !self.is_caught_up {
            if last_progress.elapsed() > limit {
                return Err(ObserverError::NoLeader {
                    limit,
                    controllers: join_addresses(&configured_controllers(&self.fetcher.config)),
                    why: self.last_error.clone().unwrap_or_default(),
                });
            }

            let end_offset = self.metadata.log.log().log_end_offset();
            self.fetch_once().await?;
            if self.metadata.log.log().log_end_offset() > end_offset {
                last_progress = Instant::now();
            }
        }

        let leader_id = self.quorum.leader().map(|leader| leader.id);
        info!(
            offset = self.metadata.offset(),
            leader_id, "caught up with the metadata log"
        );
        Ok(())
    }

    /// Body of the observer thread: publishes the current metadata, follows the log, and closes it.
    async fn run(
        mut self,
        mut publish_thread: PublishThread,
        mut stop_requests: mpsc::Receiver<StopRequest>,
    ) {
        let image = self.metadata.image();
        let everything = Delta::from_empty(&image);
        publish_thread.send_change(image, everything, self.clock.monotonic_ms());

        let stop_request = self.follow(&mut publish_thread, &mut stop_requests).await;

        publish_thread.finish();
        self.metadata.close();
        if let Some(request) = stop_request {
            // The caller may have stopped waiting.
            let _ = request.log_closed.send(());
        }
    }

    /// Fetches and publishes changes until the observer must end. Returns the request that has
    /// ended it; `None` after a failure, or if all handles were dropped.
    async fn follow(
        &mut self,
        publish_thread: &mut PublishThread,
        stop_requests: &mut mpsc::Receiver<StopRequest>,
    ) -> Option<StopRequest> {
        loop {
            let fetched = tokio::select! {
                request = stop_requests.recv() => return request,
                fetched = self.fetch_once() => fetched,
            };
            let delta = match fetched {
                Ok(delta) => delta,
                Err(error) => {
                    error!(%error, "failed to follow the metadata log; shutting down");
                    return None;
                }
            };

            if let Some(delta) = delta {
                publish_thread.send_change(self.metadata.image(), delta, self.clock.monotonic_ms());
            }
            if publish_thread.has_died() {
                error!("metadata publisher panicked; shutting down");
                return None;
            }
            publish_thread.send_overdue_responses(self.clock.monotonic_ms());

            self.maintain_log();
        }
    }

    /// Writes a snapshot and refills the disk space that is reserved for the log, each if it is
    /// due.
    fn maintain_log(&mut self) {
        let log = self.metadata.log.clone();
        self.metadata
            .write_snapshot_if_due(self.clock.now_ms(), || log.sync());
        self.metadata.fill_reserve_if_due(self.clock.now_ms());
    }
}

impl ObserverHandle {
    /// Returns the state of the quorum as known by this node. As in Kafka's metrics, the id -1
    /// stands for no node.
    pub fn quorum(&self) -> QuorumStatus {
        let leader = self.leader.borrow();
        QuorumStatus {
            leader_id: leader.as_ref().map_or(-1, |leader| leader.id),
            leader_epoch: leader.as_ref().map_or(0, |leader| leader.epoch),
            high_watermark: self.log.log().high_watermark(),
            log_end_offset: self.log.log().log_end_offset(),
            state: if leader.is_some() {
                "observer"
            } else {
                "unattached"
            },
            voted_id: -1,
            metrics: self.log.meters.read(),
        }
    }

    /// Resolves when the observer no longer follows the log.
    pub async fn stopped(&self) {
        self.stop_requests.closed().await;
    }

    pub(crate) fn metadata_log(&self) -> &MetadataLog {
        &self.log
    }

    /// Stops the observer, and waits until it has closed the metadata log.
    pub async fn stop(&self) {
        // A thread that waits for disk space or file descriptors would never see the stop request.
        self.log.set_waits_for_resources(false);

        let (sender, receiver) = oneshot::channel();
        let request = StopRequest { log_closed: sender };
        // Either step fails only if the observer has already ended.
        if self.stop_requests.send(request).await.is_ok() {
            let _ = receiver.await;
        }
    }
}

/// Returns the controller addresses from `controller.quorum.voters` and
/// `controller.quorum.bootstrap.servers`.
pub(super) fn configured_controllers(config: &BrokerConfig) -> Vec<Address> {
    let voters = config.voters.iter().map(|voter| (&voter.host, voter.port));
    let bootstrap_servers = config
        .bootstrap_controllers
        .iter()
        .map(|(host, port)| (host, *port));
    let address = |(host, port): (&String, u16)| Address {
        host: host.clone(),
        port,
    };
    voters.chain(bootstrap_servers).map(address).collect()
}

fn join_addresses(addresses: &[Address]) -> String {
    let names: Vec<String> = addresses.iter().map(ToString::to_string).collect();
    names.join(", ")
}
