//! This node's membership in the quorum: one thread that passes events to the consensus module and
//! carries out its actions.
//!
//! The thread only blocks on the disk. Requests to other nodes run elsewhere, and their results
//! come back as an [`Event`].
//!
//! The *consensus module* is the Raft state machine, which does no I/O. A *command* is an operation
//! for the active controller. The leader runs commands in *rounds*; the records of a round form one
//! *proposal*, which holds the responses until it is committed. An `Image` is the cluster metadata
//! at one offset. Committed images are *published*: a separate thread passes them to the
//! *subscribers*, the components of this node that act on metadata changes.
//!
//! [`QuorumMember::process`] is one iteration of the thread. Further methods of [`QuorumMember`]
//! are in `events`, `following`, `voters` and `descriptors`.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use ottla_base::ErrorCode;
use ottla_config::Address;
use ottla_metadata::raft::{
    Action, Call, EpochStart, Now, PartitionResponse, PersistedState, Quorum,
};
use ottla_metadata::records::RegisterControllerRecord;
use ottla_metadata::{Delta, Image};
use ottla_peers::active_controller::Leader;
use tokio::sync::{mpsc, oneshot, watch};
use tracing::{error, info};

use super::active::Active;
use super::descriptors::DescriptorCheck;
use super::election;
use super::events::Event;
use super::following::Following;
use super::voter_connections::VoterConnections;
use super::voters::{PendingChange, not_leader};
use super::{Command, KnownLeader, OpenError, Options};
use crate::metadata_log::committed::CommittedMetadata;
use crate::metadata_log::leading::Confirmations;
use crate::metadata_log::quorum_state::QuorumState;
use crate::metadata_log::store::{MetadataLog, MetadataLogError};
use crate::metadata_publisher::Publisher;
use crate::metadata_publisher::thread::{MetadataChange, PendingResponses, PublishThread};

/// Longest wait between checks of the deadlines.
const WAIT_MAX: Duration = Duration::from_secs(1);
/// How long a shutdown waits until the other voters know that this node has resigned.
const RESIGNATION_MAX: Duration = Duration::from_secs(1);

/// All state of the controller thread.
pub(super) struct QuorumMember {
    pub(super) options: Options,
    /// The consensus module.
    pub(super) quorum: Quorum,
    /// Start time of the monotonic clock that the consensus module uses.
    started: Instant,
    /// The committed metadata.
    pub(super) metadata: CommittedMetadata,
    /// Whether the file `lost-offset` exists: damaged records were removed from the log and must be
    /// fetched again (see `metadata_log::repair`).
    is_repairing: bool,
    /// Whether the file `restored` exists: the log comes from a backup, and an election needs all
    /// voters (see `metadata_log::restore`).
    is_restoring: bool,

    /// `Some` while this node leads.
    pub(super) active: Option<Active>,
    pub(super) pending_change: Option<PendingChange>,
    pub(super) descriptors: DescriptorCheck,
    pub(super) following: Following,
    pub(super) registration: RegisterControllerRecord,
    /// Leader ids by epoch, starting with the epoch of the last committed record. A new leader uses
    /// them to find out whether its predecessor may have been Apache Kafka.
    recent_leaders: BTreeMap<i32, i32>,

    pub(super) connections: VoterConnections,
    /// Number of requests of the consensus module whose result has not arrived yet.
    pub(super) calls_in_flight: usize,
    /// Queue of this thread, for the tasks that send its requests.
    pub(super) events: mpsc::Sender<Event>,

    /// The leader and the election state of this node.
    known_leader: watch::Sender<KnownLeader>,
    /// The leader to which requests can be sent; `None` while its id or address is unknown.
    pub(super) leader: watch::Sender<Option<Leader>>,
    /// `None` until this node has all metadata that was committed when it started.
    caught_up: watch::Sender<Option<Arc<Image>>>,
    /// The image from which the subscribers are initialized: the one with which this node has
    /// caught up, and until then the one at the end of `open`.
    initial_image: Arc<Image>,
    /// The latest image that all subscribers have applied.
    published: watch::Sender<Arc<Image>>,
    /// The publish thread; `None` until the subscribers are ready.
    publish_thread: Option<PublishThread>,
}

/// Event that wakes the thread.
enum Wakeup {
    Event(Event),
    /// `None` if the queue is closed.
    Command(Option<Command>),
    Timer,
}

/// Next step of the thread.
pub(super) enum Next {
    Continue,
    /// The thread stops and notifies the sender that requested it.
    Stop(Option<oneshot::Sender<()>>),
}

/// A requested stop. The thread runs on until the other voters have responded to its resignation.
struct Shutdown {
    /// Notified when the log is closed; `None` if the thread stops because all handles were
    /// dropped.
    log_closed: Option<oneshot::Sender<()>>,
    deadline: Instant,
}

impl Shutdown {
    fn is_complete(&self, calls_in_flight: usize) -> bool {
        calls_in_flight == 0 || Instant::now() >= self.deadline
    }
}

impl QuorumMember {
    /// Reads the log. If this node is the only voter, it is the leader when this returns. Blocks.
    pub fn open(options: Options, events: mpsc::Sender<Event>) -> Result<Self, OpenError> {
        let (log, at_snapshot) = MetadataLog::open_to_follow(Arc::clone(&options.log))?;
        let image = at_snapshot.replay.image();
        let quorum_changes = log.quorum_changes(image.offset + 1)?;
        let history = election::history(&options, image, quorum_changes);
        election::check_voters(&options, history.voters())?;

        if history.voters().len() > 1 {
            // Sync the log before the first Fetch request, which confirms that all its records are
            // durable. After a process crash, the last records may only be in the page cache.
            log.sync()?;
        }

        let stored_state = QuorumState::read(log.dir()).map_err(MetadataLogError::from)?;
        let persisted = stored_state.as_ref().map(election::persisted_state);
        let metadata =
            CommittedMetadata::new(&options.config, log, at_snapshot, options.clock.now_ms());

        let started = Instant::now();
        let settings = election::settings(&options, &metadata.log);
        let is_repairing = settings.lost_end.is_some();
        let is_restoring = settings.is_restored;
        let (quorum, actions) =
            Quorum::start(settings, persisted, history, now(started, &metadata));

        let mut this = Self {
            following: Following::default(),
            connections: VoterConnections::new(metadata.log.meters.traffic.clone()),
            descriptors: DescriptorCheck::default(),
            registration: election::registration(&options),
            pending_change: None,
            is_repairing,
            is_restoring,
            recent_leaders: BTreeMap::new(),
            quorum,
            active: None,
            events,
            started,
            calls_in_flight: 0,
            known_leader: watch::Sender::new(KnownLeader::default()),
            leader: watch::Sender::new(None),
            caught_up: watch::Sender::new(None),
            initial_image: metadata.image(),
            published: watch::Sender::new(metadata.image()),
            publish_thread: None,
            metadata,
            options,
        };

        // The only voter is elected here and commits its whole log, which changes the image.
        this.perform(actions)?;
        this.initial_image = this.metadata.image();
        Ok(this)
    }

    pub fn image(&self) -> Arc<Image> {
        self.initial_image.clone()
    }

    pub fn known_leader(&self) -> watch::Receiver<KnownLeader> {
        self.known_leader.subscribe()
    }

    pub fn leader(&self) -> watch::Receiver<Option<Leader>> {
        self.leader.subscribe()
    }

    pub fn caught_up(&self) -> watch::Receiver<Option<Arc<Image>>> {
        self.caught_up.subscribe()
    }

    pub fn published(&self) -> watch::Receiver<Arc<Image>> {
        self.published.subscribe()
    }

    /// Starts the publish thread. Subscribers first receive the changes since their initial image,
    /// then each new change.
    pub fn publish_to(&mut self, subscribers: Publisher) -> std::io::Result<()> {
        let mut publish_thread =
            PublishThread::start(subscribers.then_send_to(self.published.clone()))?;

        let now_ms = self.options.clock.monotonic_ms();
        let image = self.metadata.image();

        // The subscribers start with the image from the startup, but with the current ACLs. The
        // controller listener already serves requests, and the old ACLs would briefly restore
        // permissions that were revoked while this node recovered its logs.
        let initial = Arc::new(Image {
            acls: image.acls.clone(),
            ..Image::clone(&self.initial_image)
        });
        let everything = Delta::from_empty(&initial);
        publish_thread.send_change(initial.clone(), everything, now_ms);

        if image.offset > initial.offset {
            let delta = Delta::between(&initial, &image);
            publish_thread.send_change(image, delta, now_ms);
        }

        self.publish_thread = Some(publish_thread);
        Ok(())
    }

    /// Runs the controller until it is stopped or the log fails.
    pub fn run(
        mut self,
        commands: &mut mpsc::Receiver<Command>,
        events: &mut mpsc::Receiver<Event>,
    ) {
        // The only voter was elected in `open`, before the node recovered its logs. Restart the
        // broker sessions, because no heartbeat could be processed since then.
        if let Some(active) = &mut self.active {
            active.activate();
        }

        let mut shutdown: Option<Shutdown> = None;
        loop {
            let next = match self.process(commands, events) {
                Ok(next) => next,
                Err(error) => {
                    error!(%error, "metadata log failed; controller stopped");
                    return;
                }
            };

            // Only the first request to stop counts.
            if let Next::Stop(log_closed) = next
                && shutdown.is_none()
            {
                let deadline = self.resign();
                shutdown = Some(Shutdown {
                    log_closed,
                    deadline,
                });
            }

            if self
                .publish_thread
                .as_ref()
                .is_some_and(PublishThread::has_died)
            {
                error!("metadata publisher failed; controller stopped");
                return self.close(None);
            }

            if let Some(shutdown) = &mut shutdown
                && shutdown.is_complete(self.calls_in_flight)
            {
                return self.close(shutdown.log_closed.take());
            }
        }
    }

    /// Waits for an event, a command or a timer, and processes it. A leader then processes all
    /// queued events.
    pub(super) fn process(
        &mut self,
        commands: &mut mpsc::Receiver<Command>,
        events: &mut mpsc::Receiver<Event>,
    ) -> Result<Next, OpenError> {
        let wait = self.time_to_next_deadline();
        let wakeup = self.options.runtime.block_on(async {
            tokio::select! {
                Some(event) = events.recv() => Wakeup::Event(event),
                command = commands.recv() => Wakeup::Command(command),
                () = tokio::time::sleep(wait) => Wakeup::Timer,
            }
        });

        let next = match wakeup {
            Wakeup::Event(event) => {
                self.handle_event(event)?;
                match &self.active {
                    // Periodic tasks run on time even when events arrive without a pause.
                    Some(active) if active.wait_ms() == 0 => self.round(None, commands)?,
                    _ => Next::Continue,
                }
            }
            // Every handle has been dropped, so no more commands can arrive.
            Wakeup::Command(None) => Next::Stop(None),
            Wakeup::Command(command) => self.round(command, commands)?,
            Wakeup::Timer => self.round(None, commands)?,
        };

        self.handle_queued_events(events)?;
        self.run_due_work()?;
        Ok(next)
    }

    /// Handles the events that are queued now, as long as this node leads.
    ///
    /// Each fetch of another node is an event. With one event per round, a busy leader would
    /// commit late, and would resign because it had not seen the fetches of the voters.
    fn handle_queued_events(
        &mut self,
        events: &mut mpsc::Receiver<Event>,
    ) -> Result<(), OpenError> {
        for _ in 0..events.len() {
            if self.active.is_none() {
                break;
            }
            if let Ok(event) = events.try_recv() {
                self.handle_event(event)?;
            }
        }
        Ok(())
    }

    /// Does the work that depends on the time or on the state of the quorum. It runs at the end of
    /// each iteration, and each step checks whether it is due.
    fn run_due_work(&mut self) -> Result<(), OpenError> {
        let actions = self.quorum.tick(self.now());
        self.perform(actions)?;

        self.complete_repair_and_restore()?;
        self.check_descriptors_if_due()?;
        self.extend_leadership();
        self.follow();
        self.time_out_change();

        if let Some(publish_thread) = &mut self.publish_thread {
            publish_thread.send_overdue_responses(self.options.clock.monotonic_ms());
        }
        self.write_snapshot_if_due();
        self.metadata
            .fill_reserve_if_due(self.options.clock.now_ms());
        Ok(())
    }

    /// Removes the files that mark a repair or a restore, once the consensus module has completed
    /// it.
    fn complete_repair_and_restore(&mut self) -> Result<(), MetadataLogError> {
        if self.is_repairing && self.quorum.lost_end().is_none() {
            // The repair has copied the removed bytes. If the node may have given up records
            // instead of fetching them, the copies may be all that is left of these records.
            let keeps_copies = self.quorum.may_give_up_lost();
            self.metadata.log.complete_repair(keeps_copies)?;
            self.is_repairing = false;
        }

        if self.is_restoring && !self.quorum.is_restoring() {
            self.metadata.log.complete_restore()?;
            self.is_restoring = false;
        }
        Ok(())
    }

    /// Runs the queued commands if this node leads. Otherwise the commands are dropped, which
    /// notifies their callers.
    pub(super) fn round(
        &mut self,
        first: Option<Command>,
        commands: &mut mpsc::Receiver<Command>,
    ) -> Result<Next, OpenError> {
        let Some(active) = &mut self.active else {
            return match first {
                Some(Command::Stop(log_closed)) => Ok(Next::Stop(Some(log_closed))),
                _ => Ok(Next::Continue),
            };
        };

        let stop_request = active.round(first, commands)?;
        let actions = self.sync()?;
        self.perform(actions)?;

        match stop_request {
            Some(log_closed) => Ok(Next::Stop(Some(log_closed))),
            None => Ok(Next::Continue),
        }
    }

    /// Makes the records written by this leader durable and available to the followers.
    pub(super) fn sync(&mut self) -> Result<Vec<Action>, OpenError> {
        let is_only_voter = self.is_only_voter();
        let Some(active) = &mut self.active else {
            return Ok(Vec::new());
        };

        let durable_end = active.sync(is_only_voter)?;
        let now = self.now();
        let actions = match durable_end {
            Some(end) => self.quorum.synced(now, end),
            None => Vec::new(),
        };

        if let Some(active) = &self.active {
            active.serve(self.quorum.high_watermark());
        }
        self.publish_committed();
        Ok(actions)
    }

    /// Carries out the actions of the consensus module in order, and then the actions that result
    /// from them.
    pub(super) fn perform(&mut self, actions: Vec<Action>) -> Result<(), OpenError> {
        if actions.is_empty() {
            return Ok(());
        }

        // A leader performs these two actions all the time, and they must not wake all watchers of
        // the leader.
        let affects_leader =
            |action: &Action| !matches!(action, Action::HighWatermark(_) | Action::Send(_));
        let may_change_leader = actions.iter().any(affects_leader);

        let mut actions = VecDeque::from(actions);
        while let Some(action) = actions.pop_front() {
            match action {
                Action::Save(saved) => {
                    // A deposed leader steps down before it writes the file. The write may wait for
                    // disk space or a file descriptor, and brokers must look for the new leader
                    // meanwhile.
                    if self.active.is_some() && !self.quorum.is_leader() {
                        self.step_down()?;
                    }
                    self.save(&saved)?;
                }
                Action::Lead(start) => {
                    let further_actions = self.lead(start)?;
                    actions.extend(further_actions);
                }
                Action::Follow {
                    epoch, leader_id, ..
                } => {
                    info!(epoch, leader_id, "following quorum leader");
                    self.step_down()?;
                }
                Action::NoLeader { epoch } => {
                    info!(epoch, "quorum has no leader");
                    self.step_down()?;
                }
                Action::HighWatermark(offset) => self.commit(offset)?,
                Action::Send(call) => self.send(call),
            }
        }

        if may_change_leader || self.known_leader.borrow().state != self.quorum.state_name() {
            self.announce_leader();
        }
        Ok(())
    }

    /// Makes this node the active controller, and writes the first records of its epoch. Returns
    /// the resulting actions.
    fn lead(&mut self, start: EpochStart) -> Result<Vec<Action>, OpenError> {
        info!(epoch = start.epoch, "became quorum leader");
        self.following.restart();

        let (active, first_offset) = election::become_active(
            &self.options,
            &self.metadata,
            &start,
            self.recent_leaders.values().copied(),
            self.registration.clone(),
            self.confirmations(start.epoch),
        )?;
        self.active = Some(active);
        self.extend_leadership();

        let mut actions = Vec::new();
        if let Some((kraft_version, voters)) = start.quorum {
            // The first batch has the records LeaderChange, KRaftVersion and KRaftVoters, in this
            // order.
            self.quorum
                .kraft_version_appended(first_offset + 1, kraft_version);
            actions = self
                .quorum
                .voters_appended(self.now(), first_offset + 2, voters);
        }

        let sync_actions = self.sync()?;
        actions.extend(sync_actions);
        Ok(actions)
    }

    /// Lets this leader answer fetches until the consensus module would make it resign. Called in
    /// every iteration, so a leader whose thread hangs stops answering.
    fn extend_leadership(&self) {
        if let Some(active) = &self.active {
            let until_ms = self.quorum.leads_until_ms();
            let until = until_ms
                .map(|ms| self.started + Duration::from_millis(u64::try_from(ms).unwrap_or(0)));
            active.served().lead_until(until);
        }
    }

    /// Writes the `quorum-state` file. Blocks.
    fn save(&mut self, saved: &PersistedState) -> Result<(), MetadataLogError> {
        // The file lists the voters only if they come from `controller.quorum.voters`.
        let voters = &self.options.config.voters;
        let is_static = self.quorum.kraft_version() == 0 && !voters.is_empty();
        let static_voters = is_static.then(|| voters.iter().map(|voter| voter.id).collect());
        let state = election::quorum_state(saved, static_voters);
        self.metadata.log.write_quorum_state(&state)
    }

    /// Discards the uncommitted proposals and notifies their callers. Syncs the last records of
    /// this leader, because a follower acknowledges its whole log with each fetch. Blocks.
    fn step_down(&mut self) -> Result<(), MetadataLogError> {
        self.following.restart();
        if let Some(mut active) = self.active.take() {
            let is_only_voter = false;
            active.sync(is_only_voter)?;
        }
        self.end_change(Err(not_leader()));
        Ok(())
    }

    /// Applies and publishes the records before a new high watermark.
    fn commit(&mut self, high_watermark: i64) -> Result<(), MetadataLogError> {
        let Some(active) = &self.active else {
            return self.commit_as_follower(high_watermark);
        };

        self.metadata.log.commit_appended(high_watermark);
        active.serve(self.quorum.high_watermark());
        self.publish_committed();

        // The first proposal of a leader includes the records of earlier epochs, and is applied
        // only when all of it is committed. Until then, the image may lack committed records.
        let has_applied_first_proposal =
            self.metadata.loaded.replay.image().epoch == self.leader_epoch();
        if has_applied_first_proposal {
            self.signal_caught_up();
        }
        self.complete_change();
        Ok(())
    }

    /// A follower has no proposals, so it reads the committed records from its log.
    fn commit_as_follower(&mut self, high_watermark: i64) -> Result<(), MetadataLogError> {
        if let Some(delta) = self.metadata.commit(high_watermark)? {
            self.publish(Some((self.metadata.image(), delta)), Vec::new());
        }
        Ok(())
    }

    /// Publishes the committed proposals to the subscribers and notifies their callers.
    fn publish_committed(&mut self) {
        let high_watermark = self.metadata.log.log().high_watermark();
        while let Some(active) = &mut self.active
            && let Some(proposal) = active.take_committed(high_watermark)
        {
            let now_ms = self.options.clock.now_ms();
            let mut change = None;
            if let Some((replay, delta)) = proposal.changes {
                self.metadata
                    .commit_applied(replay, proposal.size_bytes, now_ms);
                change = Some((self.metadata.image(), delta));
            }

            for (respond, result) in proposal.early_responses {
                respond(result);
            }
            self.publish(change, proposal.responses);
        }
    }

    /// Passes a change to the subscribers, and sends the responses once they have applied it.
    pub(super) fn publish(&mut self, change: MetadataChange, responses: PendingResponses) {
        let Some(publish_thread) = &mut self.publish_thread else {
            // There are no subscribers yet. They receive the change in `publish_to`.
            for (respond, result) in responses {
                respond(result);
            }
            return;
        };

        if change.is_some() || !responses.is_empty() {
            publish_thread.publish(change, responses, self.options.clock.monotonic_ms());
        }
    }

    /// Signals that this node has all metadata that was committed when it started.
    pub(super) fn signal_caught_up(&mut self) {
        if self.caught_up.borrow().is_none() {
            self.initial_image = self.metadata.image();
            debug_assert!(
                self.initial_image.offset + 1 >= self.metadata.committed_end(),
                "the first image must contain the records that were committed before the start"
            );
            self.caught_up
                .send_replace(Some(self.initial_image.clone()));
        }
    }

    pub(super) fn is_caught_up(&self) -> bool {
        self.caught_up.borrow().is_some()
    }

    /// Makes the current leader and the state of this node visible to the handles.
    pub(super) fn announce_leader(&mut self) {
        let PartitionResponse {
            epoch,
            leader_id,
            address,
            ..
        } = self.quorum.partition_response(ErrorCode::None);

        self.update_recent_leaders(epoch, leader_id);
        if leader_id.is_some() {
            self.metadata.log.meters.leader_known(epoch);
        }

        // The broker of this node may also connect over the network, so the address is needed even
        // if this node is the leader.
        let address = leader_id
            .and_then(|id| self.quorum.address_of(id))
            .or(address);
        let leader = match (leader_id, address.clone()) {
            (Some(id), Some(address)) => Some(Leader { id, epoch, address }),
            _ => None,
        };
        self.leader.send_if_modified(|current| {
            let is_new = *current != leader;
            *current = leader;
            is_new
        });

        self.known_leader.send_replace(KnownLeader {
            epoch,
            leader_id,
            address,
            led: self.active.as_ref().map(|active| active.served().clone()),
            is_only_voter: self.is_only_voter(),
            state: self.quorum.state_name(),
            voted_id: self.quorum.voted_id(),
        });
    }

    /// Records the leader of `epoch`, if it is known, and forgets the leaders that are too old.
    fn update_recent_leaders(&mut self, epoch: i32, leader_id: Option<i32>) {
        if let Some(leader_id) = leader_id {
            self.recent_leaders.insert(epoch, leader_id);
        }

        // A leader from before the last committed record already has a successor, so it cannot be
        // the direct predecessor of this node.
        let committed_epoch = self.metadata.loaded.replay.image().epoch;
        self.recent_leaders
            .retain(|epoch, _| *epoch >= committed_epoch);
    }

    /// Returns whether this node is certain to be the only voter. It is not certain while its log
    /// lacks records that were removed as damaged, because they may have added other voters.
    pub(super) fn is_only_voter(&self) -> bool {
        self.quorum.voters().len() == 1
            && self.quorum.is_voter()
            && self.quorum.lost_end().is_none()
    }

    pub(super) fn leader_epoch(&self) -> i32 {
        let (epoch, _leader_id) = self.quorum.leader();
        epoch
    }

    /// Returns the known addresses of the voters, except for that of this node.
    pub(super) fn other_voter_addresses(&self) -> Vec<Address> {
        let own_id = self.options.config.node_id;
        self.quorum
            .voters()
            .iter()
            .filter(|voter| voter.id != own_id)
            .filter_map(|voter| self.quorum.address_of(voter.id))
            .collect()
    }

    /// Returns the callback through which request handlers report the fetches of followers to this
    /// thread.
    fn confirmations(&self, epoch: i32) -> Confirmations {
        let events = self.events.clone();
        // If the queue is full, the event is dropped; the next fetch confirms the offset again.
        Box::new(move |replica, end_offset| {
            let _ = events.try_send(Event::Confirmed {
                epoch,
                replica,
                end_offset,
            });
        })
    }

    fn send(&mut self, call: Call) {
        let Some(address) = self.quorum.address_of(call.to.id) else {
            error!(voter = call.to.id, "no known endpoint for voter");
            return;
        };

        self.calls_in_flight += 1;
        self.connections
            .call(&self.options, &self.events, &address, call);
    }

    /// Resigns if this node leads, so that the other voters need not wait for a timeout. Returns
    /// the deadline for their responses.
    fn resign(&mut self) -> Instant {
        // Without a resignation, there are no responses to wait for, and the deadline is now.
        let mut deadline = Instant::now();
        if self.active.is_some() && !self.is_only_voter() {
            let actions = self.quorum.resign(self.now());
            deadline += RESIGNATION_MAX;
            if let Err(error) = self.perform(actions) {
                error!(%error, "failed to announce resignation to the other voters");
            }
        }
        deadline
    }

    fn write_snapshot_if_due(&mut self) {
        let now_ms = self.options.clock.now_ms();
        let log = self.metadata.log.clone();

        let only_voter_log = match &self.active {
            Some(active) if self.is_only_voter() => Some(active.served().clone()),
            _ => None,
        };

        self.metadata.write_snapshot_if_due(now_ms, || {
            let end = log.sync()?;

            // On the only voter, the sync commits the records. Its followers must get that high
            // watermark before the snapshot exists: they treat a whole snapshot as committed, and
            // Apache Kafka nodes stop if they then receive a lower high watermark.
            if let Some(leader_log) = only_voter_log {
                leader_log.advance(end, Some(end));
            }
            Ok(end)
        });
    }

    /// Returns how long the thread may sleep if no event and no command arrives.
    fn time_to_next_deadline(&self) -> Duration {
        // These two waits last at least 1 ms, so that a deadline in the past cannot make the thread
        // spin.
        let quorum_wait = self.quorum.next_due_ms().map(|due_ms| {
            let wait_ms = due_ms.saturating_sub(self.now().ms).max(1);
            Duration::from_millis(u64::try_from(wait_ms).unwrap_or(1))
        });
        let round_wait = self
            .active
            .as_ref()
            .map(|active| Duration::from_millis(active.wait_ms().max(1)));
        let change_wait = self.pending_change.as_ref().map(PendingChange::time_left);
        let fetch_wait = self.following.wait();

        let waits = [quorum_wait, round_wait, change_wait, fetch_wait];
        let shortest = waits.into_iter().flatten().min();
        shortest.unwrap_or(WAIT_MAX).min(WAIT_MAX)
    }

    /// Returns the time and the end of the log, which each call of the consensus module needs.
    pub(super) fn now(&self) -> Now {
        now(self.started, &self.metadata)
    }

    /// Fails the uncommitted proposals, publishes the remaining changes, closes the log and
    /// notifies `log_closed`.
    fn close(mut self, log_closed: Option<oneshot::Sender<()>>) {
        self.active = None;
        if let Some(publish_thread) = self.publish_thread.take() {
            publish_thread.finish();
        }
        self.metadata.close();

        if let Some(log_closed) = log_closed {
            let _ = log_closed.send(());
        }
    }
}

/// A stopped controller does not learn of a new leader, so the broker of this node must not wait
/// for one during its controlled shutdown.
impl Drop for QuorumMember {
    fn drop(&mut self) {
        self.leader.send_replace(None);
    }
}

fn now(started: Instant, metadata: &CommittedMetadata) -> Now {
    Now {
        ms: i64::try_from(started.elapsed().as_millis()).unwrap_or(i64::MAX),
        end_offset: metadata.log.log().log_end_offset(),
        last_epoch: metadata.last_epoch(),
    }
}
