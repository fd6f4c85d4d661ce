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
use super::metadata_publisher::thread::Publishing;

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
    stops: mpsc::Receiver<oneshot::Sender<()>>,
}

/// Follows the metadata log.
struct Follower {
    fetcher: MetadataFetcher,
    clock: Arc<dyn Clock>,
    metadata: CommittedMetadata,
    is_caught_up: bool,

    quorum: Quorum,
    /// Quorum state as last written to the `quorum-state` file.
    quorum_state: Option<QuorumState>,
    settings: PeerSettings,
    /// Connection to the controller that got the last request.
    controller: Option<Peer>,
    /// Verifies that a leader has this node's last committed batch, before this node replicates
    /// from it.
    leader_check: LeaderCheck,

    /// Reason for the last failure to get metadata from a controller; empty after a success.
    last_error: String,
    failures: FailureLog,
    /// Number of consecutive damaged responses.
    damaged_responses: u32,

    leader: watch::Sender<Option<Leader>>,
    published: watch::Sender<Arc<Image>>,
}

/// Handle to the observer for the rest of the node.
#[derive(Clone)]
pub struct ObserverHandle {
    /// Leader of the quorum, which is the active controller.
    pub leader: watch::Receiver<Option<Leader>>,
    /// The last image that all subscribers have applied.
    pub published: watch::Receiver<Arc<Image>>,
    log: MetadataLog,
    stop: mpsc::Sender<oneshot::Sender<()>>,
}

impl Observer {
    /// Reads the local log. Blocks. [`Self::catch_up`] must follow.
    pub fn open(options: Options) -> Result<(Self, ObserverHandle), ObserverError> {
        let (stop, stops) = mpsc::channel(1);
        let follower = Follower::open(options)?;
        let handle = ObserverHandle {
            leader: follower.leader.subscribe(),
            published: follower.published.subscribe(),
            log: follower.metadata.log.clone(),
            stop,
        };
        Ok((Self { follower, stops }, handle))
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
    pub fn start(self, publisher: Publisher, runtime: Handle) -> std::io::Result<JoinHandle<()>> {
        let published = self.follower.published.clone();
        let publisher = publisher.then(move |image: &Arc<Image>, _: &Delta| {
            published.send_replace(image.clone());
        });
        let publishing = Publishing::start(publisher)?;

        // From now on, a full disk or a lack of file descriptors makes the log wait instead of
        // fail. During the startup, that wait would hang the node.
        self.follower.metadata.log.set_waits_for_resources(true);
        std::thread::Builder::new()
            .name("metadata-observer".into())
            .spawn(move || runtime.block_on(self.follower.run(publishing, self.stops)))
    }
}

impl Follower {
    fn open(options: Options) -> Result<Self, ObserverError> {
        let (log, loaded) = MetadataLog::open_to_follow(options.log)?;
        let now_ms = options.clock.now_ms();
        Ok(Self {
            quorum: Quorum::new(loaded.epoch, bootstrap(&options.config)),
            metadata: CommittedMetadata::new(&options.config, log, loaded, now_ms),
            quorum_state: None,
            settings: options.controllers,
            controller: None,
            leader_check: LeaderCheck::Due,
            is_caught_up: false,
            last_error: String::new(),
            failures: FailureLog::default(),
            damaged_responses: 0,
            leader: watch::Sender::new(None),
            published: watch::Sender::new(Arc::new(Image::empty())),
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
                    controllers: join_addresses(&bootstrap(&self.fetcher.config)),
                    why: self.last_error.clone(),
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

    /// Publishes the current metadata and then each change, until a stop is requested or an error
    /// occurs. Closes the log at the end.
    async fn run(
        mut self,
        mut publishing: Publishing,
        mut stops: mpsc::Receiver<oneshot::Sender<()>>,
    ) {
        let image = self.metadata.image();
        let everything = Delta::from_empty(&image);
        self.publish(&mut publishing, image, everything);

        // The loop ends with the sender to notify, or with `None` if no stop was requested.
        let stopped = loop {
            let result = tokio::select! {
                stopped = stops.recv() => break stopped,
                result = self.fetch_once() => result,
            };
            match result {
                Ok(Some(delta)) => self.publish(&mut publishing, self.metadata.image(), delta),
                Ok(None) => {}
                Err(error) => {
                    error!(%error, "failed to follow the metadata log; shutting down");
                    break None;
                }
            }

            if publishing.has_died() {
                error!("metadata publisher panicked; shutting down");
                break None;
            }
            publishing.send_overdue_responses(self.clock.monotonic_ms());

            let log = self.metadata.log.clone();
            self.metadata
                .write_snapshot_if_due(self.clock.now_ms(), || log.sync());
            self.metadata.fill_reserve_if_due(self.clock.now_ms());
        };

        publishing.finish();
        self.metadata.close();
        if let Some(stopped) = stopped {
            let _ = stopped.send(());
        }
    }

    fn publish(&self, publishing: &mut Publishing, image: Arc<Image>, delta: Delta) {
        publishing.publish(Some((image, delta)), Vec::new(), self.clock.monotonic_ms());
    }
}

impl ObserverHandle {
    /// Returns the state of the quorum as known by this node.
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
        self.stop.closed().await;
    }

    pub(crate) fn metadata_log(&self) -> &MetadataLog {
        &self.log
    }

    /// Stops the observer, and waits until it has closed the metadata log.
    pub async fn stop(&self) {
        // A thread that waits for disk space or file descriptors would never see the stop request.
        self.log.set_waits_for_resources(false);

        let (sender, receiver) = oneshot::channel();
        if self.stop.send(sender).await.is_ok() {
            let _ = receiver.await;
        }
    }
}

/// Returns the controller addresses from `controller.quorum.voters` and
/// `controller.quorum.bootstrap.servers`.
pub(super) fn bootstrap(config: &BrokerConfig) -> Vec<Address> {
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
