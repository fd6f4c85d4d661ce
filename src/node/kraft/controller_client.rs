//! Connection from this broker to the active controller, in this process or over the network.
//!
//! All requests of a broker to its controller go through this module, which hides where the
//! controller runs. Admin operations run as closures on a controller in this process
//! (`ControllerLink::write`). If the controller is on another node, the request handlers forward
//! the requests to it.
//!
//! An `Image` is the cluster metadata at one offset of the metadata log. It is *published* once the
//! *subscribers*, the components of this node that act on metadata changes, have applied it. A
//! `Problem` is a Kafka error code with a message.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use ottla_base::retry::has_spare_descriptors;
use ottla_base::{ErrorCode, TopicIdPartition, Uuid};
use ottla_metadata::controller::{
    CreateTopic, CreateTopicsResult, Heartbeat, HeartbeatResponse, ProducerIdBlock, RegisterBroker,
};
use ottla_metadata::{Controller, Image, Outcome, Problem};
pub use ottla_peers::Client;
use ottla_peers::active_controller::{ActiveController, Leader};
use ottla_peers::{NodeApiVersions, PeerSettings};
use ottla_tasks::critical;
use tokio::sync::{oneshot, watch};
use tokio::time::{sleep, timeout};

use super::controller_loop::{ControllerHandle, QuorumStatus};
use super::metadata_log::store::MetadataLog;
use super::observer::ObserverHandle;

/// Maximum time to search for a controller that responds, as in Kafka's brokers.
pub const RESPONSE_WAIT_MAX: Duration = Duration::from_secs(60);
/// Maximum time that the request of a producer or consumer waits for a controller on another node.
/// The later requests of its connection wait as well, although they may not need a controller.
pub(crate) const CLIENT_WAIT_MAX: Duration = Duration::from_secs(5);
/// Maximum time that topic creation waits until this node's metadata contains the topics.
const PUBLISHED_WAIT_MAX: Duration = Duration::from_secs(5);
/// Time after which a new leader should have been elected: twice the sum of the voters' default
/// fetch timeout and election timeout.
const ELECTION_WAIT_MAX: Duration = Duration::from_secs(6);
/// Interval between checks for an active controller.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Access of this node to the active controller. The variant depends on the roles of the node.
#[derive(Clone)]
pub enum ControllerLink {
    /// The controller runs in this process and is always called directly, because the quorum cannot
    /// have other controllers or because this node is not a broker.
    Local(ControllerHandle),
    /// The controller runs in this process, in a quorum that other controllers can join and leave.
    /// While it is the only voter, this broker calls it directly. Otherwise this broker sends its
    /// requests to the active controller over the network.
    InQuorum(ControllerHandle, Arc<Controllers>),
    /// This node has no controller. It observes the metadata log and sends all requests over the
    /// network.
    Remote(ObserverHandle, Arc<Controllers>),
}

/// How the active controller is currently reached.
enum ControllerRoute<'a> {
    Local(&'a ControllerHandle),
    Remote(&'a Arc<Controllers>),
}

/// Connections to the active controller over the network.
pub struct Controllers {
    leader: watch::Receiver<Option<Leader>>,
    /// Cluster metadata of this broker.
    published: watch::Receiver<Arc<Image>>,
    cluster_id: String,
    /// Broker epoch of this broker; -1 until it has registered.
    epoch: watch::Sender<i64>,

    /// Separate connection for heartbeats, so that they arrive in time even if the controller is
    /// busy with other requests.
    heartbeats: ActiveController,
    /// Connection for forwarded requests and automatic topic creation.
    requests: ActiveController,
    /// Connection for registrations, producer ids and directory assignments, which must not wait
    /// behind forwarded requests.
    broker_requests: ActiveController,
    /// Number of topic creations that have been in flight for longer than [`CLIENT_WAIT_MAX`].
    overdue_creations: AtomicUsize,

    settings: PeerSettings,
    /// `controller.socket.timeout.ms`
    request_timeout: Duration,
}

impl Controllers {
    pub fn new(
        leader: watch::Receiver<Option<Leader>>,
        published: watch::Receiver<Arc<Image>>,
        settings: PeerSettings,
        cluster_id: String,
        request_timeout: Duration,
    ) -> Self {
        let connection = || {
            ActiveController::new(leader.clone(), settings.clone())
                .with_request_timeout(request_timeout)
        };

        Self {
            heartbeats: connection(),
            requests: connection(),
            broker_requests: connection(),
            overdue_creations: AtomicUsize::new(0),
            request_timeout,
            leader,
            published,
            settings,
            cluster_id,
            epoch: watch::Sender::new(-1),
        }
    }

    /// Returns the connection for forwarded requests.
    pub fn requests(&self) -> &ActiveController {
        &self.requests
    }

    /// Returns the API versions of the active controller, if they are known.
    pub fn api_versions(&self) -> Option<Arc<NodeApiVersions>> {
        self.heartbeats.api_versions()
    }

    /// Resolves when no quorum leader has been reachable for longer than an election takes. The
    /// majority of the controllers is then probably down.
    pub async fn no_leader_reachable(&self) {
        let controller = self.another_connection();
        while controller.is_reachable(ELECTION_WAIT_MAX).await {
            sleep(CHECK_INTERVAL).await;
        }
    }

    /// Opens a separate connection, for requests that must not wait behind others.
    pub fn another_connection(&self) -> ActiveController {
        ActiveController::new(self.leader.clone(), self.settings.clone())
            .with_request_timeout(self.request_timeout)
    }

    fn image(&self) -> Arc<Image> {
        self.published.borrow().clone()
    }

    /// Waits for the broker epoch of this broker. The controller rejects requests without a valid
    /// one.
    async fn broker_epoch(&self) -> i64 {
        let mut epoch = self.epoch.subscribe();
        let current = epoch.wait_for(|epoch| *epoch >= 0).await;
        // The wait cannot fail, because `self` owns the sender.
        current.map_or(-1, |epoch| *epoch)
    }

    /// Sends a CreateTopics request. Returns NOT_CONTROLLER if the response is overdue. The
    /// creation then continues in the background, and further ones fail at once until it has ended.
    async fn create_topics(
        self: &Arc<Self>,
        topics: Vec<CreateTopic>,
        client: Option<Client>,
    ) -> Result<CreateTopicsResult, ErrorCode> {
        // The controller is not responding. Another attempt would block the connection of its
        // client for `CLIENT_WAIT_MAX`, and add one more background task.
        if self.overdue_creations.load(Ordering::Relaxed) > 0 {
            return Err(ErrorCode::NotController);
        }

        let (response_sender, response) = oneshot::channel();
        let creation = self.clone().run_creation(topics, client, response_sender);
        tokio::spawn(critical("topic creation", creation));

        // The task drops the sender when the response is overdue.
        response.await.unwrap_or(Err(ErrorCode::NotController))
    }

    /// Task of [`Self::create_topics`]: sends the request, and passes on its result if that arrives
    /// within [`CLIENT_WAIT_MAX`].
    async fn run_creation(
        self: Arc<Self>,
        topics: Vec<CreateTopic>,
        client: Option<Client>,
        response_sender: oneshot::Sender<Result<CreateTopicsResult, ErrorCode>>,
    ) {
        let request = self
            .requests
            .create_topics(&topics, client.as_ref(), RESPONSE_WAIT_MAX);
        let mut request = std::pin::pin!(request);
        if let Ok(results) = timeout(CLIENT_WAIT_MAX, &mut request).await {
            // The caller may have stopped waiting.
            let _ = response_sender.send(results);
            return;
        }

        // The response is overdue. Release the caller, and let the request finish.
        self.overdue_creations.fetch_add(1, Ordering::Relaxed);
        drop(response_sender);

        // The late result is discarded, because the client retries after NOT_CONTROLLER.
        let _ = request.await;
        self.overdue_creations.fetch_sub(1, Ordering::Relaxed);
    }

    /// Waits until this node's metadata contains the topics, up to a time limit.
    async fn wait_published(&self, names: &[String]) {
        let mut published = self.published.clone();
        let has_topics = |image: &Arc<Image>| {
            names
                .iter()
                .all(|name| image.topics.by_name(name).is_some())
        };

        // Ignore a timeout: the client does not find the topics yet and retries.
        let _ = timeout(PUBLISHED_WAIT_MAX, published.wait_for(has_topics)).await;
    }
}

impl ControllerLink {
    /// Runs an admin operation on the controller of this process, and returns its response once its
    /// records are committed and published. Returns NOT_CONTROLLER if the controller is on another
    /// node, because closures cannot be sent over the network.
    pub async fn write<T: Send + 'static>(
        &self,
        operation: impl FnOnce(&mut Controller, &Image, i64) -> Outcome<T> + Send + 'static,
    ) -> Result<T, ErrorCode> {
        match self {
            Self::Local(controller) | Self::InQuorum(controller, _) => {
                controller.admin_write(operation).await
            }
            Self::Remote(..) => Err(ErrorCode::NotController),
        }
    }

    /// Like [`Self::write`], for an operation that can fail as a whole.
    pub async fn try_write<T: Send + 'static>(
        &self,
        operation: impl FnOnce(&mut Controller, &Image, i64) -> Result<Outcome<T>, Problem>
        + Send
        + 'static,
    ) -> Result<T, Problem> {
        match self {
            Self::Local(controller) | Self::InQuorum(controller, _) => {
                controller.try_admin_write(operation).await
            }
            Self::Remote(..) => Err(Problem::new(
                ErrorCode::NotController,
                "no response from the active controller",
            )),
        }
    }

    /// Returns the controller of this process, or NOT_CONTROLLER if it has none.
    pub fn local_handle(&self) -> Result<&ControllerHandle, Problem> {
        match self {
            Self::Local(controller) | Self::InQuorum(controller, _) => Ok(controller),
            Self::Remote(..) => Err(Problem::new(
                ErrorCode::NotController,
                "this node is not a controller",
            )),
        }
    }

    /// Returns the controllers if this broker reaches the active one over the network.
    pub fn remote_controllers(&self) -> Option<&Arc<Controllers>> {
        match self.route() {
            ControllerRoute::Local(_) => None,
            ControllerRoute::Remote(controllers) => Some(controllers),
        }
    }

    fn route(&self) -> ControllerRoute<'_> {
        match self {
            Self::Local(controller) => ControllerRoute::Local(controller),
            Self::InQuorum(controller, _) if controller.is_only_voter() => {
                ControllerRoute::Local(controller)
            }
            Self::InQuorum(_, controllers) | Self::Remote(_, controllers) => {
                ControllerRoute::Remote(controllers)
            }
        }
    }

    /// Returns a receiver for the latest metadata image that all subscribers of this node have
    /// applied.
    pub fn published(&self) -> watch::Receiver<Arc<Image>> {
        match self {
            Self::Local(controller) | Self::InQuorum(controller, _) => controller.published(),
            Self::Remote(observer, _) => observer.published.clone(),
        }
    }

    /// Returns the state of the quorum as known by this node.
    pub fn quorum(&self) -> QuorumStatus {
        match self {
            Self::Local(controller) | Self::InQuorum(controller, _) => controller.quorum(),
            Self::Remote(observer, _) => observer.quorum(),
        }
    }

    /// Returns the current cluster metadata of this node.
    pub fn image(&self) -> Arc<Image> {
        match self.route() {
            ControllerRoute::Local(controller) => controller.published().borrow().clone(),
            ControllerRoute::Remote(controllers) => controllers.image(),
        }
    }

    /// Resolves when this node no longer receives metadata. The node must then stop.
    pub async fn stopped(&self) {
        match self {
            Self::Local(controller) | Self::InQuorum(controller, _) => controller.stopped().await,
            Self::Remote(observer, _) => observer.stopped().await,
        }
    }

    /// Makes the metadata log fail instead of waiting for disk space or file descriptors. Called
    /// before the controlled shutdown, which would otherwise wait for it.
    pub fn stop_waiting_for_resources(&self) {
        self.metadata_log().set_waits_for_resources(false);
    }

    /// Returns whether the metadata log waits for disk space or file descriptors, so that the
    /// metadata of this node is not updated.
    pub fn is_metadata_blocked(&self) -> bool {
        self.metadata_log().is_blocked()
    }

    /// Returns whether the metadata log of this node still contains the deletion of one of these
    /// topics. That proves that topics on disk which the metadata lacks did belong to this cluster.
    /// Blocks.
    pub fn has_deleted_any(&self, topic_ids: &BTreeSet<Uuid>) -> bool {
        self.metadata_log().has_deleted_any(topic_ids)
    }

    pub(crate) fn metadata_log(&self) -> &MetadataLog {
        match self {
            Self::Local(controller) | Self::InQuorum(controller, _) => controller.metadata_log(),
            Self::Remote(observer, _) => observer.metadata_log(),
        }
    }

    /// Stops the controller or the observer, and closes the metadata log.
    pub async fn stop(&self) {
        match self {
            Self::Local(controller) | Self::InQuorum(controller, _) => controller.stop().await,
            Self::Remote(observer, _) => observer.stop().await,
        }
    }

    /// Registers this broker and returns its broker epoch.
    pub async fn register_broker(&self, request: RegisterBroker) -> Result<i64, Problem> {
        match self.route() {
            ControllerRoute::Local(controller) => {
                let register = move |controller: &mut Controller, image: &Image, now_ms| {
                    controller.register_broker(image, &request, now_ms)
                };
                let epoch = controller.try_write(register).await?;

                // Store the broker epoch: if other controllers join the quorum later, requests go
                // over the network and must contain the epoch.
                if let Self::InQuorum(_, controllers) = self {
                    controllers.epoch.send_replace(epoch);
                }
                Ok(epoch)
            }
            ControllerRoute::Remote(controllers) => {
                let epoch = controllers
                    .broker_requests
                    .register_broker(&controllers.cluster_id, &request, RESPONSE_WAIT_MAX)
                    .await?;
                controllers.epoch.send_replace(epoch);
                Ok(epoch)
            }
        }
    }

    /// Sends a heartbeat with the metadata offset of this node. `limit` is the request timeout for
    /// a controller on another node.
    pub async fn heartbeat(
        &self,
        request: Heartbeat,
        limit: Duration,
    ) -> Result<HeartbeatResponse, Problem> {
        match self.route() {
            ControllerRoute::Local(controller) => {
                let heartbeat = move |controller: &mut Controller, image: &Image, now_ms| {
                    // A controller in this process publishes its metadata to this broker directly,
                    // so the broker is always up to date.
                    let request = Heartbeat {
                        current_metadata_offset: image.offset,
                        ..request
                    };
                    controller.heartbeat(image, &request, now_ms)
                };
                controller.try_write(heartbeat).await
            }
            ControllerRoute::Remote(controllers) => {
                let request = Heartbeat {
                    current_metadata_offset: controllers.image().offset,
                    ..request
                };
                controllers.heartbeats.heartbeat(&request, limit).await
            }
        }
    }

    /// Requests the next block of producer ids for this broker.
    pub async fn allocate_producer_ids(&self, broker_id: i32) -> Result<ProducerIdBlock, Problem> {
        match self.route() {
            ControllerRoute::Local(controller) => {
                let allocate = move |controller: &mut Controller, image: &Image, _| {
                    let epoch = registered_epoch(image, broker_id);
                    controller.allocate_producer_ids(image, broker_id, epoch)
                };
                controller.try_write(allocate).await
            }
            ControllerRoute::Remote(controllers) => {
                let epoch = controllers.broker_epoch().await;
                controllers
                    .broker_requests
                    .allocate_producer_ids(broker_id, epoch, RESPONSE_WAIT_MAX)
                    .await
            }
        }
    }

    /// Reports the log directory of each of these replicas of a broker. Below `metadata.version`
    /// 3.7-IV2, nothing is sent; the broker reports all its replicas after the upgrade.
    pub async fn assign_replicas_to_dirs(
        &self,
        broker_id: i32,
        replicas: Vec<(TopicIdPartition, Uuid)>,
    ) -> Result<(), ErrorCode> {
        if !self.image().features.metadata_version().has_directories() {
            return Ok(());
        }

        match self.route() {
            ControllerRoute::Local(controller) => {
                let assign = move |controller: &mut Controller, image: &Image, _| {
                    let epoch = registered_epoch(image, broker_id);
                    controller.assign_replicas_to_dirs(image, broker_id, epoch, &replicas)
                };

                // Errors of single replicas can be ignored: the controller rejects only replicas
                // that are being deleted, and this broker will receive their deletion.
                let assigned = controller.try_write(assign).await;
                assigned.map(drop).map_err(|problem| problem.code)
            }
            ControllerRoute::Remote(controllers) => {
                let epoch = controllers.broker_epoch().await;

                // Without spare file descriptors, no connection can be opened. The request then
                // uses the heartbeat connection, which is the only one that is always open.
                let connection = if has_spare_descriptors() {
                    &controllers.broker_requests
                } else {
                    &controllers.heartbeats
                };

                connection
                    .assign_replicas_to_dirs(broker_id, epoch, &replicas, RESPONSE_WAIT_MAX)
                    .await
                    .map_err(|problem| problem.code)
            }
        }
    }

    /// Creates topics that this broker needs, or that are created automatically for a client. Then
    /// waits, for a limited time, until this node's metadata contains them.
    ///
    /// A controller in this process calls `permit` with the number of new partitions; it fails if
    /// the client has exceeded its quota (KIP-599). A controller on another node applies the ACLs
    /// and the quota of `client`, or those of this broker if there is none.
    pub async fn create_topics(
        &self,
        topics: Vec<CreateTopic>,
        client: Option<Client>,
        mut permit: impl FnMut(usize) -> Result<(), Problem> + Send + 'static,
    ) -> Result<CreateTopicsResult, ErrorCode> {
        match self.route() {
            ControllerRoute::Local(controller) => {
                let create = move |controller: &mut Controller, image: &Image, _| {
                    let validate_only = false;
                    controller.create_topics(image, &topics, validate_only, &mut permit)
                };
                controller.admin_write(create).await
            }
            ControllerRoute::Remote(controllers) => {
                let results = controllers.create_topics(topics, client).await?;

                // A topic that another request has just created may not have reached this node
                // either.
                let exists = |result: &Result<_, Problem>| match result {
                    Ok(_) => true,
                    Err(problem) => problem.code == ErrorCode::TopicAlreadyExists,
                };
                let existing: Vec<String> = results
                    .iter()
                    .filter(|(_, result)| exists(result))
                    .map(|(name, _)| name.clone())
                    .collect();
                controllers.wait_published(&existing).await;

                Ok(results)
            }
        }
    }
}

/// Returns the broker epoch of a broker, or -1 if it is not registered.
fn registered_epoch(image: &Image, broker_id: i32) -> i64 {
    image
        .brokers
        .get(&broker_id)
        .map_or(-1, |broker| broker.epoch)
}
