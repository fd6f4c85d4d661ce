//! The controller of this node: a thread that owns the metadata log, is a member of its quorum
//! ([`ottla_metadata::raft`]), and runs [`ottla_metadata::Controller`] while it is the leader.
//!
//! ```text
//! handlers -> ControllerHandle::write(closure) -> queue
//!          -> closure(&mut Controller, &Image, now) -> records, response
//!          -> append -> (other queued commands) -> one fsync
//!          -> replicated to a majority = commit
//!          -> [publish thread: new image -> responses]
//! ```
//!
//! An `Image` is the cluster metadata at one offset of the log. A *command* carries an *operation*:
//! a closure that gets the image and the time in milliseconds, and returns records and a response.
//! The thread runs the queued commands in *rounds*. The records of a round form one *proposal* and
//! share one fsync. An *event* is any other input of the thread, such as a Vote request.
//!
//! Each closure sees an image that includes all earlier records, also the uncommitted ones, so that
//! operations cannot conflict. A response is sent only when its records are committed and, where
//! the caller requires it, *published*. That means that the *subscribers*, the components of this
//! node that act on metadata changes, have applied them.
//!
//! If there is only one voter, it is elected before [`ControllerLoop::open`] returns, and its own
//! fsync commits records. If there are several, this node follows the leader, and may be elected
//! when the leader fails. When a leader loses its leadership, its uncommitted proposals are
//! discarded, and their callers get NOT_CONTROLLER at once.
//!
//! Reading order: `quorum_member` (the thread), `events`, `active` (as leader), `ended_brokers`,
//! `following` (as follower), `election`, `voters`, `descriptors`.

mod active;
mod clock_jumps;
mod descriptors;
mod election;
pub mod ended_brokers;
mod events;
mod following;
mod quorum_member;
mod record_batches;
#[cfg(test)]
mod tests;
mod voter_connections;
mod voters;

use std::path::PathBuf;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Instant;

use ottla_base::{Clock, ErrorCode, Uuid};
use ottla_config::{Address, BrokerConfig, SettingError, Settings as _, keys};
use ottla_metadata::image::{Endpoint, Voter};
use ottla_metadata::raft::{LeaderAnnouncement, PartitionResponse, ReplicaKey, VoteRequest};
use ottla_metadata::{Controller, Image, Outcome, Problem, Record};
use ottla_peers::PeerSettings;
use ottla_peers::active_controller::Leader;
use ottla_storage::Log;
use ottla_tasks::critical;
use thiserror::Error;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot, watch};

pub use self::election::check_stored_voters;
pub(crate) use self::election::supported_features;
use self::ended_brokers::BrokerConnections;
use self::events::Event;
use self::quorum_member::QuorumMember;
use self::voters::VoterChange;
use super::metadata_log::leading::LeaderLog;
use super::metadata_log::metrics::RaftMetrics;
use super::metadata_log::snapshot_file::SnapshotError;
use super::metadata_log::store::{MetadataLog, MetadataLogError};
use super::metadata_publisher::Publisher;
use super::metadata_publisher::thread::Responder;

/// Capacity of the command queue. Further callers wait until there is space.
const QUEUED_MAX: usize = 1024;

/// Dependencies of a controller.
pub struct Options {
    pub config: Arc<BrokerConfig>,
    pub cluster_id: String,
    /// The log from `LogDirs::open_metadata_log`.
    pub log: Arc<Log>,
    /// `directory.id` of the directory that contains the log.
    pub directory_id: Uuid,
    /// Advertised endpoints of the controller listeners, as used in the voter set and in
    /// RegisterController.
    pub endpoints: Vec<Endpoint>,
    /// Path of the `bootstrap.checkpoint` that formatting has written.
    pub bootstrap: PathBuf,
    pub clock: Arc<dyn Clock>,
    /// Random seed. It determines the ids and the replica placements that the controller chooses.
    pub seed: u64,
    /// Connection settings for the other controllers, or the reason why there are none. The only
    /// voter needs none.
    pub controllers: Result<PeerSettings, SettingError>,
    pub runtime: Handle,
}

/// Reason why this node cannot start its controller, or why the controller failed.
#[derive(Debug, Error)]
pub enum OpenError {
    #[error(transparent)]
    Log(#[from] MetadataLogError),
    #[error("the bootstrap records for the empty metadata log cannot be read: {0}")]
    Bootstrap(SnapshotError),
    #[error("failed to initialize the metadata log: {0}")]
    Records(#[from] Problem),
    #[error(transparent)]
    Image(#[from] ottla_metadata::image::ImageError),
    #[error("{0}")]
    Quorum(String),
    #[error("the controllers belong to another cluster than this node, which is formatted for {0}")]
    OtherCluster(String),
}

/// Runs on the controller thread. Returns the records, and the callback that receives the result
/// when they are committed or have failed.
type Job = Box<dyn FnOnce(&mut Controller, &Image, i64) -> (Vec<Record>, Responder) + Send>;

/// Work for the active controller. Each `Instant` is the time at which the command was submitted.
enum Command {
    /// An operation that runs in queue order.
    Write(Job, RespondAfter, Instant),
    /// An operation of a client. Those of brokers, such as heartbeats and ISR changes, overtake it.
    AdminWrite(Job, Instant),
    /// Stops the controller. The sender is notified when the log is closed.
    Stop(oneshot::Sender<()>),
}

/// When the response to an operation is sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RespondAfter {
    /// The records are committed.
    Committed,
    /// The records are committed and this node's subscribers have applied them, so that its clients
    /// can use the result.
    Published,
}

/// State of the quorum as known by this node.
#[derive(Clone, Copy, Debug)]
pub struct QuorumStatus {
    pub leader_id: i32,
    pub leader_epoch: i32,
    pub high_watermark: i64,
    pub log_end_offset: i64,
    /// Value of Kafka's metric `current-state`, such as `leader` or `observer`.
    pub state: &'static str,
    /// The node for which this one has voted in this epoch, or -1.
    pub voted_id: i32,
    pub metrics: RaftMetrics,
}

/// The quorum leader as known by this node.
#[derive(Clone, Default)]
pub struct KnownLeader {
    pub epoch: i32,
    pub leader_id: Option<i32>,
    /// Address of the leader's controller listener.
    pub address: Option<Address>,
    /// The log as served to followers, if this node is the leader.
    pub led: Option<Arc<LeaderLog>>,
    /// This node is the only voter, so no other node can be elected.
    pub is_only_voter: bool,
    /// See [`QuorumStatus::state`].
    pub state: &'static str,
    pub voted_id: Option<i32>,
}

/// Handle to the controller of this node, which may be the active one.
#[derive(Clone)]
pub struct ControllerHandle {
    commands: mpsc::Sender<Command>,
    events: mpsc::Sender<Event>,

    log: MetadataLog,
    endpoints: Arc<[Endpoint]>,

    /// The leader and the election state of this node.
    known_leader: watch::Receiver<KnownLeader>,
    /// The leader to which requests can be sent; `None` while its id or address is unknown.
    leader: watch::Receiver<Option<Leader>>,
    /// `None` until this node has all metadata that was committed when it started.
    caught_up: watch::Receiver<Option<Arc<Image>>>,
    published: watch::Receiver<Arc<Image>>,

    /// Name of the listener for connections between brokers, if it is known. The configuration of a
    /// controller without a broker does not have to contain it.
    inter_broker_listener: Option<Arc<str>>,
    broker_connections: Arc<BrokerConnections>,
}

impl ControllerHandle {
    /// Runs `operation` and returns its response once its records are committed and published on
    /// this node.
    pub async fn write<T: Send + 'static>(
        &self,
        operation: impl FnOnce(&mut Controller, &Image, i64) -> Outcome<T> + Send + 'static,
    ) -> Result<T, ErrorCode> {
        let command = |job, now| Command::Write(job, RespondAfter::Published, now);
        self.submit(command, operation).await
    }

    /// Like [`Self::write`], with a lower priority, for requests of clients.
    pub(crate) async fn admin_write<T: Send + 'static>(
        &self,
        operation: impl FnOnce(&mut Controller, &Image, i64) -> Outcome<T> + Send + 'static,
    ) -> Result<T, ErrorCode> {
        self.submit(Command::AdminWrite, operation).await
    }

    /// Like [`Self::admin_write`], for an operation that can fail as a whole.
    pub(crate) async fn try_admin_write<T: Send + 'static>(
        &self,
        operation: impl FnOnce(&mut Controller, &Image, i64) -> Result<Outcome<T>, Problem>
        + Send
        + 'static,
    ) -> Result<T, Problem> {
        flatten(self.admin_write(error_as_response(operation)).await)
    }

    /// Queues `operation` as a `command` for the controller thread, and waits for its response. The
    /// thread drops the commands that it cannot complete as leader; their callers get
    /// NOT_CONTROLLER.
    async fn submit<T: Send + 'static>(
        &self,
        command: fn(Job, Instant) -> Command,
        operation: impl FnOnce(&mut Controller, &Image, i64) -> Outcome<T> + Send + 'static,
    ) -> Result<T, ErrorCode> {
        let (sender, receiver) = oneshot::channel();
        let job: Job = Box::new(move |controller, image, now_ms| {
            let Outcome { records, response } = operation(controller, image, now_ms);
            let respond = move |result: Result<(), ErrorCode>| {
                // The caller may have stopped waiting; the records stay committed.
                let _ = sender.send(result.map(|()| response));
            };
            (records, Box::new(respond))
        });

        let sent = self.commands.send(command(job, Instant::now())).await;
        sent.map_err(|_| ErrorCode::NotController)?;
        receiver.await.unwrap_or(Err(ErrorCode::NotController))
    }

    /// Like [`Self::write`], for an operation that can fail as a whole.
    pub async fn try_write<T: Send + 'static>(
        &self,
        operation: impl FnOnce(&mut Controller, &Image, i64) -> Result<Outcome<T>, Problem>
        + Send
        + 'static,
    ) -> Result<T, Problem> {
        flatten(self.write(error_as_response(operation)).await)
    }

    /// Like [`Self::try_write`], for requests of other nodes. They receive committed records from
    /// the log, so the response does not wait for the subscribers of this node.
    pub async fn try_commit<T: Send + 'static>(
        &self,
        operation: impl FnOnce(&mut Controller, &Image, i64) -> Result<Outcome<T>, Problem>
        + Send
        + 'static,
    ) -> Result<T, Problem> {
        let command = |job, now| Command::Write(job, RespondAfter::Committed, now);
        flatten(self.submit(command, error_as_response(operation)).await)
    }

    /// Returns whether this node is the only voter, and therefore the leader.
    pub fn is_only_voter(&self) -> bool {
        self.known_leader.borrow().is_only_voter
    }

    /// Returns the advertised endpoint of a controller listener of this node.
    pub fn endpoint(&self, listener: &str) -> Option<&Endpoint> {
        self.endpoints
            .iter()
            .find(|endpoint| endpoint.name == listener)
    }

    pub fn known_leader(&self) -> KnownLeader {
        self.known_leader.borrow().clone()
    }

    /// Returns the leader of the quorum, which may be this node.
    pub fn leader(&self) -> watch::Receiver<Option<Leader>> {
        self.leader.clone()
    }

    /// Returns a receiver for the latest image that all subscribers have applied.
    pub fn published(&self) -> watch::Receiver<Arc<Image>> {
        self.published.clone()
    }

    pub fn quorum(&self) -> QuorumStatus {
        let known_leader = self.known_leader.borrow();
        QuorumStatus {
            leader_id: known_leader.leader_id.unwrap_or(-1),
            leader_epoch: known_leader.epoch,
            high_watermark: self.log.log().high_watermark(),
            log_end_offset: self.log.log().log_end_offset(),
            state: known_leader.state,
            voted_id: known_leader.voted_id.unwrap_or(-1),
            metrics: self.log.meters.read(),
        }
    }

    /// Handles a Vote request of another voter.
    pub async fn vote(&self, request: VoteRequest) -> Result<PartitionResponse, ErrorCode> {
        self.send_event(|response_sender| Event::Vote(request, response_sender))
            .await
    }

    /// Handles a BeginQuorumEpoch request: another voter has become leader.
    pub async fn begin_quorum_epoch(
        &self,
        announcement: LeaderAnnouncement,
    ) -> Result<PartitionResponse, ErrorCode> {
        self.send_event(|response_sender| Event::BeginQuorumEpoch(announcement, response_sender))
            .await
    }

    /// Handles an EndQuorumEpoch request: the leader resigns and names its preferred successors.
    pub async fn end_quorum_epoch(
        &self,
        announcement: LeaderAnnouncement,
        preferred: Vec<ReplicaKey>,
    ) -> Result<PartitionResponse, ErrorCode> {
        self.send_event(|response_sender| {
            Event::EndQuorumEpoch(announcement, preferred, response_sender)
        })
        .await
    }

    /// Handles an UpdateRaftVoter request, in which a voter sends its endpoints and versions to the
    /// leader of `epoch`.
    pub async fn update_voter(
        &self,
        epoch: i32,
        voter: Voter,
    ) -> Result<PartitionResponse, ErrorCode> {
        self.send_event(|response_sender| Event::UpdateVoter {
            epoch,
            voter,
            response_sender,
        })
        .await
    }

    /// Adds a controller to the voters. If `may_wait` is set, waits until the change is committed,
    /// and otherwise only until it is in the log and takes effect.
    pub async fn add_voter(&self, voter: Voter, may_wait: bool) -> Result<(), Problem> {
        self.change_voters(VoterChange::Add {
            voter,
            waits_for_commit: may_wait,
        })
        .await
    }

    /// Removes a controller from the voters. A leader that removes itself resigns afterwards.
    pub async fn remove_voter(&self, voter: ReplicaKey) -> Result<(), Problem> {
        self.change_voters(VoterChange::Remove(voter)).await
    }

    /// Raises `kraft.version` to 1. The voters are then stored in the log instead of in the
    /// settings of each node.
    pub async fn upgrade_quorum(&self, validate_only: bool) -> Result<(), Problem> {
        self.change_voters(VoterChange::Upgrade { validate_only })
            .await
    }

    async fn change_voters(&self, voter_change: VoterChange) -> Result<(), Problem> {
        let event = |response_sender| Event::ChangeVoters(voter_change, response_sender);
        match self.send_event(event).await {
            Ok(result) => result,
            Err(_) => Err(Problem::new(ErrorCode::BrokerNotAvailable, "")),
        }
    }

    /// Sends an event to the controller thread and waits for its response. Returns
    /// BROKER_NOT_AVAILABLE if the controller has stopped.
    async fn send_event<T>(
        &self,
        event: impl FnOnce(oneshot::Sender<T>) -> Event,
    ) -> Result<T, ErrorCode> {
        let (sender, receiver) = oneshot::channel();
        let sent = self.events.send(event(sender)).await;
        sent.map_err(|_| ErrorCode::BrokerNotAvailable)?;
        receiver.await.map_err(|_| ErrorCode::BrokerNotAvailable)
    }

    /// Waits until this node has all metadata that was committed when it started, and returns its
    /// image. `None` if the controller has stopped.
    pub async fn caught_up(&self) -> Option<Arc<Image>> {
        let mut caught_up = self.caught_up.clone();
        let image = caught_up.wait_for(Option::is_some).await.ok()?;
        image.clone()
    }

    /// Starts to publish metadata to the subscribers, beginning with the changes since the image
    /// returned by [`Self::caught_up`], or since the image at startup.
    pub async fn publish_to(&self, publisher: Publisher) {
        // If the controller has stopped, callers notice it when they wait for a result.
        let _ = self.events.send(Event::Publish(publisher)).await;
    }

    /// Resigns the leadership if there are other voters, so that they need not wait for a timeout
    /// when this node stops.
    pub async fn resign(&self) {
        // If the event cannot be sent, the controller has stopped and is no longer the leader.
        let _ = self.events.send(Event::Resign).await;
    }

    /// Resolves when the controller has stopped, which also happens if its log fails. The node must
    /// then stop too.
    pub async fn stopped(&self) {
        self.commands.closed().await;
    }

    pub(crate) fn metadata_log(&self) -> &MetadataLog {
        &self.log
    }

    /// Stops the controller and closes its log. Later commands are rejected.
    pub async fn stop(&self) {
        self.log.set_waits_for_resources(false);

        let (sender, receiver) = oneshot::channel();
        if self.commands.send(Command::Stop(sender)).await.is_ok() {
            let _ = receiver.await;
        }
    }
}

/// Turns an operation that can fail into one that responds with its error and writes no records.
fn error_as_response<T>(
    operation: impl FnOnce(&mut Controller, &Image, i64) -> Result<Outcome<T>, Problem>,
) -> impl FnOnce(&mut Controller, &Image, i64) -> Outcome<Result<T, Problem>> {
    move |controller, image, now_ms| match operation(controller, image, now_ms) {
        Ok(outcome) => outcome.map(Ok),
        Err(problem) => Outcome::nothing(Err(problem)),
    }
}

/// Merges the error of the commit with the error of the operation.
fn flatten<T>(response: Result<Result<T, Problem>, ErrorCode>) -> Result<T, Problem> {
    response.unwrap_or_else(|code| Err(Problem::new(code, code.name())))
}

/// A controller that has read its log. It is already the leader if it is the only voter.
pub struct ControllerLoop {
    member: QuorumMember,
    commands: mpsc::Receiver<Command>,
    events: mpsc::Receiver<Event>,
}

/// Drops the remaining commands, so that their callers are notified. Dropping the queue is not
/// enough: a command that is sent at that moment stays in the queue as long as there are handles,
/// and its caller would wait forever.
async fn drain<T>(commands: &mut mpsc::Receiver<T>) {
    commands.close();
    while commands.recv().await.is_some() {}
}

impl ControllerLoop {
    /// Reads the metadata log. If this node is the only voter, it also becomes leader of a new
    /// epoch and writes the first records. Blocks.
    pub fn open(options: Options) -> Result<(Self, ControllerHandle), OpenError> {
        let (command_sender, commands) = mpsc::channel(QUEUED_MAX);
        let (event_sender, events) = mpsc::channel(QUEUED_MAX);

        let config = &options.config;
        // Without a broker or an explicit setting, the listener name is only a default, which the
        // brokers may not use.
        let knows_listener =
            config.is_broker || config.get(keys::INTER_BROKER_LISTENER_NAME).is_some();
        let inter_broker_listener =
            knows_listener.then(|| config.listeners.inter_broker.as_str().into());
        let fences_early = config.get(keys::OTTLA_BROKER_EARLY_FENCING_ENABLE);
        let own_id = config.node_id;
        let runtime = options.runtime.clone();

        let member = QuorumMember::open(options, event_sender.clone())?;
        let handle = ControllerHandle {
            commands: command_sender,
            events: event_sender,
            log: member.metadata.log.clone(),
            endpoints: member.options.endpoints.as_slice().into(),
            known_leader: member.known_leader(),
            leader: member.leader(),
            caught_up: member.caught_up(),
            published: member.published(),
            inter_broker_listener,
            broker_connections: Arc::default(),
        };

        // Early fencing moves partitions away from a broker that refuses connections, before its
        // session expires. A firewall also refuses connections, so a refusal counts only after the
        // broker has accepted one. The first task makes that connection; the second looks for
        // refusals after each election.
        if fences_early {
            runtime.spawn(critical(
                "early fencing",
                ended_brokers::reach_new_brokers(handle.clone(), own_id),
            ));
            runtime.spawn(critical(
                "early fencing",
                ended_brokers::check_after_elections(handle.clone(), own_id),
            ));
        }

        let this = Self {
            member,
            commands,
            events,
        };
        Ok((this, handle))
    }

    /// Returns the cluster metadata known at startup. It may be incomplete if there are other
    /// voters.
    pub fn image(&self) -> Arc<Image> {
        self.member.image()
    }

    /// Returns the cluster metadata at the end of the local log, including records that are not
    /// known to be committed. Blocks.
    pub fn stored_image(&self) -> Arc<Image> {
        self.member.metadata.stored_image()
    }

    /// Publishes all current metadata, then processes commands on a separate thread until the
    /// controller is stopped.
    pub fn start(
        mut self,
        publisher: Publisher,
        runtime: Handle,
    ) -> std::io::Result<JoinHandle<()>> {
        self.member.publish_to(publisher)?;
        self.run(runtime)
    }

    /// Like [`Self::start`], but publishes nothing before [`ControllerHandle::publish_to`] is
    /// called.
    pub fn run(self, runtime: Handle) -> std::io::Result<JoinHandle<()>> {
        let Self {
            member,
            mut commands,
            mut events,
        } = self;
        // From now on, a full disk or a lack of file descriptors makes the log wait instead of
        // fail. During the startup, that wait would hang the node.
        member.metadata.log.set_waits_for_resources(true);

        std::thread::Builder::new()
            .name("controller".into())
            .spawn(move || {
                member.run(&mut commands, &mut events);
                runtime.block_on(async {
                    drain(&mut commands).await;
                    drain(&mut events).await;
                });
            })
    }
}
