//! Follower side of a controller: fetches the leader's log and registers this controller.
//!
//! The offset of a Fetch request confirms that everything before it is durable on this node. So the
//! next request is sent only after the records of the last response have been synced.

use std::fmt::Display;
use std::time::{Duration, Instant};

use ottla_base::ErrorCode;
use ottla_config::Address;
use ottla_metadata::Problem;
use ottla_metadata::raft::{FetchFrom, PartitionResponse, QuorumHistory};
use ottla_peers::PeerError;
use ottla_peers::active_controller::ActiveController;
use ottla_peers::failure_log::{FailureLog, explain};
use ottla_peers::fetch::{Fetched, FetchedPartition};
use ottla_tasks::{critical, critical_blocking, spawn_blocking};
use tracing::{debug, info, warn};

use super::events::Event;
use super::quorum_member::QuorumMember;
use super::{OpenError, election};
use crate::metadata_log::fetching::{FETCH_FAILED, MetadataFetcher, SnapshotFetchError};
use crate::metadata_log::history::LeaderCheck;
use crate::metadata_log::repair;
use crate::metadata_log::restore::RESTORED;
use crate::metadata_log::snapshot_file::SnapshotId;
use crate::metadata_log::store::{MetadataLogError, QuorumChange, quorum_changes};

/// Delay before the next request after a failed one, to the same or another controller.
const PAUSE: Duration = Duration::from_millis(50);
/// Delay before a retry after an authentication failure, a rejected registration, or a snapshot
/// that could not be stored.
const REFUSED_PAUSE: Duration = Duration::from_secs(1);
/// Maximum time to find a leader that accepts the registration.
const REGISTRATION_WAIT_MAX: Duration = Duration::from_secs(10);

/// Interval of the warning that this node waits for other voters.
const WAIT_REPORT_INTERVAL: Duration = Duration::from_secs(10);

/// Result of a request. Fetch results contain the `generation` in which the request was sent;
/// results of earlier generations are ignored.
pub(super) enum FetchOutcome {
    Fetched(u64, Address, Result<Fetched, PeerError>),
    /// A part of a snapshot or of a large response has arrived, so the leader is alive.
    Progress(u64),
    Snapshot(u64, SnapshotId, Result<(), SnapshotFetchError>),
    Registered(Result<(), Problem>),
}

#[derive(Default)]
pub(super) struct Following {
    /// Incremented whenever the leader changes.
    generation: u64,
    is_pending: bool,
    leader_check: LeaderCheck,
    not_before: Option<Instant>,
    /// Index of the controller that receives the next request to find the leader.
    next: usize,
    /// Whether the leader did not respond. A node that cannot start an election then looks for a
    /// new leader.
    is_silent: bool,
    /// Address to which the last request was sent.
    target: Option<Address>,
    failures: FailureLog,
    is_registering: bool,
    register_after: Option<Instant>,
    /// When to log that this node is still waiting for other voters.
    report_wait_at: Option<Instant>,
}

impl Following {
    /// Starts a new generation, so that the results of requests sent under the previous leader are
    /// ignored.
    pub fn restart(&mut self) {
        self.generation += 1;
        self.leader_check = LeaderCheck::Due;
        self.is_pending = false;
        // Without this reset, the deadline would expire if this node becomes leader, because a
        // leader sends no fetches, and would wake this thread again and again.
        self.not_before = None;
        self.is_silent = false;
    }

    pub fn wait(&self) -> Option<Duration> {
        let not_before = self.not_before.filter(|_| !self.is_pending)?;
        Some(not_before.saturating_duration_since(Instant::now()))
    }

    fn pause(&mut self, pause: Duration) {
        self.not_before = Some(Instant::now() + pause);
    }

    /// Logs why the last request failed, and switches to the next controller.
    fn switch_controller(&mut self, why: &dyn Display) {
        if let Some(address) = &self.target {
            self.failures.report(FETCH_FAILED, address, why);
        }
        self.fetch_from_next();
    }

    fn fetch_from_next(&mut self) {
        self.is_silent = true;
        self.leader_check = LeaderCheck::Due;
        self.next = self.next.wrapping_add(1);
        self.pause(PAUSE);
    }
}

impl QuorumMember {
    /// Sends the next Fetch request to the leader, unless one is in flight.
    pub(super) fn follow(&mut self) {
        self.register();
        self.report_wait();
        let is_early = |not_before: Instant| Instant::now() < not_before;
        if self.active.is_some()
            || self.following.is_pending
            || self.following.not_before.is_some_and(is_early)
        {
            return;
        }
        self.following.not_before = None;
        let Some(address) = self.fetch_target() else {
            return;
        };
        let Some(peer) = self.connections.log(&self.options, &address) else {
            return;
        };
        self.following.target = Some(address.clone());
        let fetcher = self.fetcher();
        let epoch = self.quorum.leader().0;
        let request = fetcher.next_request(&self.metadata, epoch, &mut self.following.leader_check);
        let (generation, events) = (self.following.generation, self.events.clone());
        self.following.is_pending = true;
        self.options
            .runtime
            .spawn(critical("metadata fetch", async move {
                let on_progress =
                    || drop(events.try_send(Event::Followed(FetchOutcome::Progress(generation))));
                let response = peer
                    .reporting_progress(peer.fetch(&request, fetcher.limit()), on_progress)
                    .await;
                let followed = FetchOutcome::Fetched(generation, address, response);
                // If the controller has stopped, the result is not needed.
                let _ = events.send(Event::Followed(followed)).await;
            }));
    }

    /// Explains at intervals why this node cannot be elected.
    fn report_wait(&mut self) {
        let lost_end = self.quorum.lost_end();
        if !self.quorum.needs_all_voters() && lost_end.is_none() {
            return;
        }
        let next = Instant::now() + WAIT_REPORT_INTERVAL;
        if *self.following.report_wait_at.get_or_insert(next) > Instant::now() {
            return;
        }
        self.following.report_wait_at = Some(next);
        match lost_end {
            Some(lost_end) => warn!(
                end_offset = self.now().end_offset,
                lost_end_offset = lost_end.end_offset,
                "metadata log was damaged; waiting for a quorum leader that has the removed \
                 records. Start all controllers. If they elect no leader, stop those that log \
                 this message and give up the records: {}",
                repair::command(&self.options.config, "--accept-loss")
            ),
            None if self.quorum.is_restoring() => warn!(
                voters = ?self.quorum.voters().iter().map(|voter| voter.id).collect::<Vec<_>>(),
                "metadata log was restored; waiting until all voters are running, because one of \
                 them may have a later backup. To continue without one, delete the file \
                 __cluster_metadata-0/{RESTORED} on the others, and restart them"
            ),
            None => warn!(
                voters = ?self.quorum.voters().iter().map(|voter| voter.id).collect::<Vec<_>>(),
                "metadata log is empty; waiting until all voters are running, because one of them \
                 may have the data of this cluster (ottla.first.election.requires.all.voters)"
            ),
        }
    }

    fn fetch_target(&mut self) -> Option<Address> {
        let starts_elections = self.quorum.is_voter() && self.quorum.lost_end().is_none();
        match self.quorum.fetch_from() {
            FetchFrom::Leader { address, .. } if starts_elections || !self.following.is_silent => {
                return Some(address);
            }
            FetchFrom::Nowhere => return None,
            _ => {}
        }
        let mut others = election::others(&self.options);
        let own_id = self.options.config.node_id;
        let voters = self
            .quorum
            .voters()
            .iter()
            .filter(|voter| voter.id != own_id);
        let voters = voters.filter_map(|voter| self.quorum.address_of(voter.id));
        others.extend(voters);
        let next = self.following.next % others.len().max(1);
        others.get(next).cloned()
    }

    fn fetcher(&self) -> MetadataFetcher {
        MetadataFetcher {
            config: self.options.config.clone(),
            cluster_id: self.options.cluster_id.clone(),
            directory_id: self.options.directory_id,
        }
    }

    pub(super) fn handle_outcome(&mut self, followed: FetchOutcome) -> Result<(), OpenError> {
        let is_old = |generation: u64| generation != self.following.generation;
        match followed {
            FetchOutcome::Fetched(generation, ..)
            | FetchOutcome::Progress(generation)
            | FetchOutcome::Snapshot(generation, ..)
                if is_old(generation) => {}
            FetchOutcome::Fetched(_, sender, response) => {
                self.following.is_pending = false;
                match response {
                    Ok(fetched) => self.handle_fetched(&sender, fetched)?,
                    Err(error) => self.handle_failure(&sender, &error)?,
                }
            }
            FetchOutcome::Progress(_) => {
                let actions = self.quorum.fetch_progressed(self.now());
                self.perform(actions)?;
            }
            FetchOutcome::Snapshot(_, id, result) => {
                self.following.is_pending = false;
                self.install_snapshot(id, result)?;
            }
            FetchOutcome::Registered(result) => {
                self.following.is_registering = false;
                self.following.register_after = Some(Instant::now() + REFUSED_PAUSE);
                if let Err(problem) = result {
                    debug!(%problem, "controller registration failed; retrying");
                }
            }
        }
        Ok(())
    }

    fn handle_failure(&mut self, sender: &Address, error: &PeerError) -> Result<(), OpenError> {
        self.following.switch_controller(error);
        if error.is_refusal() {
            self.following.pause(REFUSED_PAUSE);
        }
        if matches!(error, PeerError::Disconnected { .. }) {
            // Connect again immediately, to find out whether the process has ended.
            self.following.pause(Duration::ZERO);
        }
        let is_leader = matches!(self.quorum.fetch_from(), FetchFrom::Leader { address, .. } if address == *sender);
        if error.is_connection_refused() && is_leader {
            let actions = self.quorum.leader_refused(self.now());
            self.perform(actions)?;
        }
        Ok(())
    }

    pub(super) fn handle_fetched(
        &mut self,
        sender: &Address,
        fetched: Fetched,
    ) -> Result<(), OpenError> {
        if fetched.error == ErrorCode::InconsistentClusterId && self.metadata.is_new() {
            return Err(OpenError::OtherCluster(self.options.cluster_id.clone()));
        }
        let Some(partition) = fetched.partitions.into_iter().next() else {
            self.following.switch_controller(&explain(fetched.error));
            return Ok(());
        };
        let Some((leader_id, epoch)) = partition.leader else {
            self.following.switch_controller(&partition.error);
            return Ok(());
        };
        let at = fetched
            .endpoints
            .into_iter()
            .find(|(id, _)| *id == leader_id);
        let response = PartitionResponse {
            error: partition.error,
            epoch,
            leader_id: (leader_id >= 0).then_some(leader_id),
            address: at.map(|(_, address)| address),
            vote_granted: false,
        };
        let generation = self.following.generation;
        let (counts, actions) = self.quorum.update_leader(self.now(), &response);
        self.perform(actions)?;
        match partition.error {
            ErrorCode::None if counts => self.append_fetched(sender, partition),
            // The response named a new leader, which receives the next request immediately.
            _ if self.following.generation != generation => Ok(()),
            // All controllers respond with this while no leader is elected.
            ErrorCode::NotLeaderOrFollower => {
                self.following.fetch_from_next();
                Ok(())
            }
            error => {
                self.following.switch_controller(&error);
                Ok(())
            }
        }
    }

    fn append_fetched(
        &mut self,
        sender: &Address,
        partition: FetchedPartition,
    ) -> Result<(), OpenError> {
        self.following.is_silent = false;
        if !self
            .following
            .leader_check
            .admits(&self.metadata, &partition)?
        {
            return Ok(());
        }
        if let Some((end_offset, epoch)) = partition.snapshot {
            self.fetch_snapshot(sender, SnapshotId { end_offset, epoch });
            return Ok(());
        }
        if let Some((epoch, end_offset)) = partition.diverging_epoch {
            self.metadata.truncate_diverging(epoch, end_offset)?;
            let actions = self.quorum.truncated(self.now());
            self.perform(actions)?;
            let actions = self.quorum.fetched(self.now(), None);
            return self.perform(actions);
        }
        if !self.append(&partition.records)? {
            return Ok(());
        }
        self.following.failures.clear();
        let high_watermark = Some(partition.high_watermark).filter(|offset| *offset >= 0);
        let actions = self.quorum.fetched(self.now(), high_watermark);
        self.perform(actions)?;
        if high_watermark.is_some_and(|offset| offset > 0 && self.metadata.offset() + 1 >= offset) {
            self.signal_caught_up();
        }
        Ok(())
    }

    /// Appends the fetched records to the log and syncs it. Returns `false` if they are damaged and
    /// must be fetched again.
    fn append(&mut self, records: &[u8]) -> Result<bool, OpenError> {
        let (epoch, now_ms) = (self.quorum.leader().0, self.options.clock.now_ms());
        let before = self.metadata.log.log().log_end_offset();
        let appended = self.metadata.log.append_fetched(records, epoch, now_ms);
        let is_as_before = self.metadata.log.log().log_end_offset() == before;
        match appended {
            Err(error) if error.is_bad_response() && is_as_before => {
                self.following.switch_controller(&error);
                return Ok(false);
            }
            appended => appended?,
        }
        if is_as_before {
            return Ok(true);
        }
        let end = self.metadata.log.sync()?;
        let (changes, _) = quorum_changes(records)?;
        for (offset, change) in changes.into_iter().filter(|(offset, _)| *offset < end) {
            match change {
                QuorumChange::KRaftVersion(version) => {
                    self.quorum.kraft_version_appended(offset, version)
                }
                QuorumChange::Voters(voters) => {
                    info!(offset, voters = ?voters.iter().map(|voter| voter.id).collect::<Vec<_>>(), "voter set changed");
                    let actions = self.quorum.voters_appended(self.now(), offset, voters);
                    self.perform(actions)?;
                }
            }
        }
        Ok(true)
    }

    /// Fetches a snapshot, because the leader has deleted the log segments that this node needs
    /// next.
    fn fetch_snapshot(&mut self, sender: &Address, id: SnapshotId) {
        let Some(peer) = self.connections.log(&self.options, sender) else {
            return;
        };
        info!(?id, "fetching metadata snapshot from the quorum leader");
        let (fetcher, epoch) = (self.fetcher(), self.quorum.leader().0);
        let path = self.metadata.log.snapshot_part(id);
        let (generation, events) = (self.following.generation, self.events.clone());
        self.following.is_pending = true;
        let runtime = self.options.runtime.clone();
        // Writes to the disk, which must not block a thread that handles requests.
        let _runtime = self.options.runtime.enter();
        spawn_blocking(critical_blocking("metadata snapshot fetch", move || {
            runtime.block_on(async {
                let on_piece =
                    || drop(events.try_send(Event::Followed(FetchOutcome::Progress(generation))));
                let fetched = fetcher.fetch_snapshot(&peer, epoch, id, &path, on_piece);
                let followed = FetchOutcome::Snapshot(generation, id, fetched.await);
                let _ = events.send(Event::Followed(followed)).await;
            });
        }));
    }

    fn install_snapshot(
        &mut self,
        id: SnapshotId,
        result: Result<(), SnapshotFetchError>,
    ) -> Result<(), OpenError> {
        match result {
            Ok(()) => {}
            Err(SnapshotFetchError::Io(source)) => {
                let path = self.metadata.log.snapshot_part(id);
                return Err(MetadataLogError::Io { path, source }.into());
            }
            Err(error @ SnapshotFetchError::Transient(_)) => {
                self.following.switch_controller(&error);
                self.following.pause(REFUSED_PAUSE);
                return Ok(());
            }
            Err(error) => {
                self.following.switch_controller(&error);
                return Ok(());
            }
        }
        let delta = match self.metadata.install(id) {
            Err(error) if error.is_bad_response() => {
                self.following.switch_controller(&error);
                return Ok(());
            }
            installed => installed?,
        };
        let image = self.metadata.image();
        let history: QuorumHistory = election::history(&self.options, &image, Vec::new());
        self.publish(Some((image, delta)), Vec::new());
        let actions = self.quorum.snapshot_loaded(self.now(), history);
        self.perform(actions)?;
        let actions = self.quorum.fetched(self.now(), None);
        self.perform(actions)
    }

    /// Registers this controller with the active one, unless the log already contains its current
    /// registration.
    fn register(&mut self) {
        let is_early = |after: Instant| Instant::now() < after;
        let following = &self.following;
        if self.active.is_some()
            || !self.is_caught_up()
            || following.is_registering
            || following.register_after.is_some_and(is_early)
        {
            return;
        }
        let image = self.metadata.loaded.replay.image();
        let is_known = image.has_registration(&self.registration);
        // Check the registration again only after a delay, not on every event.
        self.following.register_after = Some(Instant::now() + REFUSED_PAUSE);
        if is_known
            || !image
                .features
                .metadata_version()
                .has_controller_registration()
        {
            return;
        }
        let Ok(settings) = &self.options.controllers else {
            return;
        };
        let controller = ActiveController::new(self.leader.subscribe(), settings.clone());
        let (registration, events) = (self.registration.clone(), self.events.clone());
        self.following.is_registering = true;
        self.options
            .runtime
            .spawn(critical("controller registration", async move {
                let registered =
                    controller.register_controller(&registration, REGISTRATION_WAIT_MAX);
                let followed = FetchOutcome::Registered(registered.await);
                let _ = events.send(Event::Followed(followed)).await;
            }));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn elected_leaders_cancel_their_scheduled_fetch() {
        let mut following = Following::default();
        following.fetch_from_next();
        assert!(following.wait().is_some());
        following.restart();
        assert_eq!(following.wait(), None);
    }
}
