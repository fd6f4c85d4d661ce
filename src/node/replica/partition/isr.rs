//! State machine of a leader for its followers: which replicas are in sync, how far the high
//! watermark may advance, and which ISR changes to request from the controller.
//!
//! Only the controller changes an ISR (AlterPartition). While a request is in flight, the leader
//! must be correct for both outcomes, so the high watermark waits for followers that are about to
//! join the ISR as well as for those that are about to leave it (`Isr::is_in_maximal_isr`).
//! Everything below the high watermark is on all of these replicas, so any of them can be elected
//! without data loss.
//!
//! This module does no I/O. Fetches, responses, metadata and the time are passed in.

use ottla_base::ids::DIRECTORY_LOST;
use ottla_base::{ErrorCode, TopicIdPartition, Uuid};
use ottla_metadata::controller::{AlterPartition, AlterPartitionResult, IsrMember};
use ottla_metadata::image;
use ottla_metadata::image::topics::RECOVERED;

use crate::error::ReplicaError;
use crate::manager::cluster_view::ClusterSnapshot;

/// Offset of a follower that has not fetched yet. It prevents the high watermark from advancing.
const UNKNOWN_OFFSET: i64 = -1;
/// Broker epoch of a follower whose Fetch version predates KIP-903. It passes all epoch checks.
const UNKNOWN_BROKER_EPOCH: i64 = -1;

/// State of a follower, taken from its fetch request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FollowerFetch {
    pub replica_id: i32,
    /// Epoch of the follower's broker registration, or -1 if the request does not contain it.
    pub broker_epoch: i64,
    /// Fetch offset. The follower has all records below it.
    pub offset: i64,
    pub log_start_offset: i64,
}

/// End of the leader's own log.
#[derive(Clone, Copy, Debug)]
pub struct LeaderEnd {
    pub log_end: i64,
    /// Leader's end offset for computing the high watermark. Excludes records that await an fsync
    /// required by `flush.messages`; see `Log::replicated_end`.
    pub settled: i64,
}

/// Replicas of a partition as seen by its leader in one leader epoch.
#[derive(Clone, Debug)]
pub struct Isr {
    leader_id: i32,
    leader_epoch: i32,
    partition_epoch: i32,
    /// Log end offset at the start of the leader epoch.
    epoch_start: i64,
    followers: Vec<Follower>,
    /// Current ISR, from the latest response or metadata of the controller.
    members: Vec<i32>,
    /// ISR requested from the controller, while the request is pending. It has the broker epochs of
    /// the followers at the time of the proposal (KIP-903). A later process of a follower may lack
    /// the records that have justified it, so a retry must not use newer ones.
    proposed: Option<Vec<IsrMember>>,
}

/// The leader's view of one follower.
#[derive(Clone, Copy, Debug)]
struct Follower {
    id: i32,
    /// Log directory of the replica, according to the metadata.
    directory: Option<Uuid>,

    // The values of the follower's last fetch.
    log_end: i64,
    log_start: i64,
    broker_epoch: Option<i64>,

    /// Log end offset of the leader at the last fetch, and the time of that fetch.
    last_fetch_leader_end: i64,
    last_fetch_ms: i64,
    /// Last time at which the follower had caught up with the leader.
    last_caught_up_ms: i64,
}

/// Which offsets of a follower have changed with its latest fetch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FollowerProgress {
    pub log_end: bool,
    pub log_start: bool,
}

/// How to proceed after the controller's response to an ISR change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IsrChangeResult {
    /// The change is finished: applied, rejected permanently, or superseded by a newer state that
    /// will arrive with the metadata.
    Settled,
    Retry,
}

impl Follower {
    fn new(id: i32) -> Self {
        Self {
            id,
            directory: None,
            log_end: UNKNOWN_OFFSET,
            log_start: UNKNOWN_OFFSET,
            broker_epoch: None,
            last_fetch_leader_end: UNKNOWN_OFFSET,
            last_fetch_ms: 0,
            last_caught_up_ms: 0,
        }
    }

    /// Records a fetch, and advances the time at which the follower had caught up.
    fn fetched(&mut self, fetch: &FollowerFetch, leader_end: i64, now_ms: i64) {
        if fetch.offset >= leader_end {
            self.last_caught_up_ms = self.last_caught_up_ms.max(now_ms);
        } else if fetch.offset >= self.last_fetch_leader_end {
            // The follower has everything that the leader had at the previous fetch. If records are
            // appended continuously, a follower never gets closer to the log end than that.
            self.last_caught_up_ms = self.last_caught_up_ms.max(self.last_fetch_ms);
        }

        self.log_end = fetch.offset;
        self.log_start = fetch.log_start_offset;
        self.broker_epoch = Some(fetch.broker_epoch);
        self.last_fetch_leader_end = self.last_fetch_leader_end.max(leader_end);
        self.last_fetch_ms = now_ms;
    }

    /// Whether the follower is at the log end, or had caught up within `replica.lag.time.max.ms`.
    fn is_caught_up(&self, leader_end: i64, cluster: &ClusterSnapshot) -> bool {
        self.log_end == leader_end || cluster.now_ms - self.last_caught_up_ms <= cluster.lag_max_ms
    }

    /// Whether the follower's last fetch may be used to add it to the ISR. That requires:
    ///
    /// - The broker is active.
    /// - The fetch came from the registered process of the broker. After a restart, the broker may
    ///   have lost records that its previous process had reported.
    /// - The follower's log directory is online. It may have failed after the fetch, and if the
    ///   partition is idle, the replica would never lag and never leave the ISR again.
    fn may_join(&self, cluster: &ClusterSnapshot) -> bool {
        let Some(broker) = cluster.image.active_broker(self.id) else {
            return false;
        };

        let is_registered = |epoch| epoch == UNKNOWN_BROKER_EPOCH || epoch == broker.epoch;
        let is_online = |dir| broker.has_online_directory(dir);
        self.broker_epoch.is_some_and(is_registered) && self.directory.is_none_or(is_online)
    }
}

impl Isr {
    /// Creates the state at the start of a leader epoch. The offsets of followers are unknown,
    /// unless this node was also the leader in the previous epoch: then `before` contains them and
    /// they are still valid.
    pub fn new(
        leader_id: i32,
        state: &image::Partition,
        epoch_start: i64,
        before: Option<&Self>,
        now_ms: i64,
    ) -> Self {
        let mut isr = Self {
            leader_id,
            leader_epoch: state.leader_epoch,
            partition_epoch: state.partition_epoch,
            epoch_start,
            followers: before.map(|isr| isr.followers.clone()).unwrap_or_default(),
            members: state.isr.clone(),
            proposed: None,
        };
        isr.assign(state);

        for follower in &mut isr.followers {
            // In-sync followers count as caught up at the start of the epoch, so that they are not
            // removed from the ISR before they can fetch. Other followers do not hold back the high
            // watermark.
            let in_sync_ms = if isr.members.contains(&follower.id) {
                now_ms
            } else {
                0
            };
            follower.last_caught_up_ms = in_sync_ms;
            follower.last_fetch_ms = in_sync_ms;
            follower.last_fetch_leader_end = epoch_start;
        }

        isr
    }

    /// Applies a metadata update within the same leader epoch.
    pub fn update(&mut self, state: &image::Partition) {
        // The controller's response may have arrived before the metadata.
        if state.partition_epoch < self.partition_epoch {
            return;
        }

        // A request based on an older partition epoch will be rejected. With the same partition
        // epoch it may still be applied.
        if state.partition_epoch > self.partition_epoch {
            self.proposed = None;
        }

        self.partition_epoch = state.partition_epoch;
        let before = std::mem::replace(&mut self.members, state.isr.clone());

        // The high watermark also waits for followers that have caught up and are about to join the
        // ISR. Two kinds of followers look like that, because their last fetch is recent and their
        // broker may be unfenced: one that the controller has just removed, and one that cannot
        // write, which its broker has assigned to the directory LOST (KIP-858). Forget their
        // fetches, so that they do not hold back the high watermark (decision 13).
        for follower in &mut self.followers {
            if state.isr.contains(&follower.id) {
                continue;
            }

            let was_removed = before.contains(&follower.id);
            if was_removed || state.directory_of(follower.id) == Some(DIRECTORY_LOST) {
                *follower = Follower::new(follower.id);
            }
        }

        self.assign(state);
    }

    /// Adds and removes followers to match the replicas of the partition, and updates their log
    /// directories.
    fn assign(&mut self, state: &image::Partition) {
        let replicas = &state.replicas;
        self.followers
            .retain(|follower| replicas.contains(&follower.id));

        for id in replicas {
            if *id != self.leader_id && self.follower(*id).is_none() {
                self.followers.push(Follower::new(*id));
            }
        }

        for follower in &mut self.followers {
            follower.directory = state.directory_of(follower.id);
        }

        self.debug_assert_invariants(replicas);
    }

    /// Asserts that the followers are exactly the `replicas` other than the leader. The checks of
    /// `min.insync.replicas` count them.
    fn debug_assert_invariants(&self, replicas: &[i32]) {
        debug_assert!(
            self.follower(self.leader_id).is_none(),
            "the leader must not be its own follower"
        );
        debug_assert!(
            replicas
                .iter()
                .all(|id| *id == self.leader_id || self.follower(*id).is_some()),
            "every other replica must be a follower"
        );
        debug_assert!(
            self.followers
                .iter()
                .all(|follower| replicas.contains(&follower.id)),
            "every follower must be a replica"
        );
    }

    fn follower(&self, id: i32) -> Option<&Follower> {
        self.followers.iter().find(|follower| follower.id == id)
    }

    /// Whether this node has the only replica of the partition.
    pub fn is_only_replica(&self) -> bool {
        self.followers.is_empty() && self.members == [self.leader_id]
    }

    /// Returns an error if the replica is not assigned to the partition, as far as this leader
    /// knows.
    pub fn check_replica(&self, id: i32) -> Result<(), ReplicaError> {
        match self.follower(id) {
            Some(_) => Ok(()),
            None => Err(ReplicaError::UnknownReplica),
        }
    }

    /// Updates a follower's state from its fetch. `leader_end` is the leader's log end offset when
    /// the data for this fetch was read.
    pub fn fetched(
        &mut self,
        fetch: &FollowerFetch,
        leader_end: i64,
        cluster: &ClusterSnapshot,
    ) -> Result<FollowerProgress, ReplicaError> {
        // Reject a delayed fetch of a previous process of that broker (KIP-903). The current
        // process may have lost the records that this fetch confirms.
        if let Some(broker) = cluster.image.brokers.get(&fetch.replica_id)
            && !broker.fenced
            && fetch.broker_epoch != UNKNOWN_BROKER_EPOCH
            && fetch.broker_epoch < broker.epoch
        {
            return Err(ReplicaError::NotLeader);
        }

        let follower = self
            .followers
            .iter_mut()
            .find(|follower| follower.id == fetch.replica_id)
            .ok_or(ReplicaError::UnknownReplica)?;

        let progress = FollowerProgress {
            log_end: follower.log_end != fetch.offset,
            log_start: follower.log_start != fetch.log_start_offset,
        };
        follower.fetched(fetch, leader_end, cluster.now_ms);
        Ok(progress)
    }

    /// Whether the replica is in the current or in the proposed ISR. The high watermark must not
    /// pass its log end.
    fn is_in_maximal_isr(&self, id: i32) -> bool {
        let mut proposed = self.proposed.iter().flatten();
        self.members.contains(&id) || proposed.any(|member| member.broker_id == id)
    }

    /// Required number of in-sync replicas: `min.insync.replicas`, or the number of replicas if
    /// that is lower.
    fn required_in_sync(&self, min_insync_replicas: i32) -> usize {
        let min_isr = usize::try_from(min_insync_replicas).unwrap_or(0);
        min_isr.min(self.followers.len() + 1)
    }

    /// Returns an error if there are too few in-sync replicas for an append with `acks=all`.
    pub fn check_min_isr(&self, min_insync_replicas: i32) -> Result<(), ReplicaError> {
        let required = self.required_in_sync(min_insync_replicas);
        compare_with_min_isr(self.members.len(), required)
    }

    /// Like [`Self::check_min_isr`], but for records that are already committed. Also counts
    /// followers with a pending ISR change.
    pub fn check_min_isr_after_append(&self, min_insync_replicas: i32) -> Result<(), ReplicaError> {
        let in_sync_followers = self
            .followers
            .iter()
            .filter(|follower| self.is_in_maximal_isr(follower.id))
            .count();

        let required = self.required_in_sync(min_insync_replicas);
        compare_with_min_isr(in_sync_followers + 1, required)
    }

    /// Returns the highest possible high watermark, or `None` if it must not advance because there
    /// are too few in-sync replicas.
    pub fn high_watermark(
        &self,
        leader_end: LeaderEnd,
        min_insync_replicas: i32,
        cluster: &ClusterSnapshot,
    ) -> Option<i64> {
        self.check_min_isr(min_insync_replicas).ok()?;

        let mut high_watermark = leader_end.settled;
        for follower in &self.followers {
            if self.awaits(follower, leader_end.log_end, cluster) {
                high_watermark = high_watermark.min(follower.log_end);
            }
        }

        debug_assert!(
            self.followers
                .iter()
                .filter(|follower| self.is_in_maximal_isr(follower.id))
                .all(|follower| follower.log_end >= high_watermark),
            "every follower in the current or the proposed ISR must have all committed records"
        );
        Some(high_watermark)
    }

    /// Whether the high watermark waits for this follower.
    fn awaits(&self, follower: &Follower, leader_end: i64, cluster: &ClusterSnapshot) -> bool {
        // A follower that has caught up is about to join the ISR. It could not join if the high
        // watermark moved past its log end.
        self.is_in_maximal_isr(follower.id)
            || (follower.is_caught_up(leader_end, cluster) && follower.may_join(cluster))
    }

    /// Proposes adding a follower to the ISR. Returns false if it has not caught up or is not
    /// eligible.
    pub fn propose_joining(
        &mut self,
        id: i32,
        high_watermark: i64,
        cluster: &ClusterSnapshot,
    ) -> bool {
        if self.proposed.is_some() || self.members.contains(&id) {
            return false;
        }
        let Some(follower) = self.follower(id) else {
            return false;
        };

        // The follower must have all records from before this leader epoch. Otherwise it could be
        // elected without some of the committed records.
        let required_end = high_watermark.max(self.epoch_start);
        if follower.log_end < required_end || !follower.may_join(cluster) {
            return false;
        }

        self.propose(self.members.iter().copied().chain([id]).collect());
        true
    }

    /// Proposes removing followers that have lagged for too long from the ISR. Returns false if
    /// there are none.
    pub fn propose_leaving(&mut self, leader_end: i64, cluster: &ClusterSnapshot) -> bool {
        if self.proposed.is_some() {
            return false;
        }

        let stays = |id: i32| {
            id == self.leader_id
                || self
                    .follower(id)
                    .is_some_and(|follower| follower.is_caught_up(leader_end, cluster))
        };
        let staying: Vec<i32> = self
            .members
            .iter()
            .copied()
            .filter(|id| stays(*id))
            .collect();
        if staying.len() == self.members.len() {
            return false;
        }

        self.propose(staying);
        true
    }

    /// Makes `isr` the pending change.
    fn propose(&mut self, isr: Vec<i32>) {
        debug_assert!(
            self.proposed.is_none(),
            "a partition must have only one ISR change in flight"
        );
        debug_assert!(isr != self.members, "a proposal must change the ISR");
        debug_assert!(
            isr.contains(&self.leader_id) || !self.members.contains(&self.leader_id),
            "the leader must not remove itself from the ISR"
        );

        // A follower that has not fetched yet has no known broker epoch. If it has restarted, the
        // controller has a newer partition epoch and rejects the request.
        let member = |broker_id| IsrMember {
            broker_id,
            broker_epoch: self
                .follower(broker_id)
                .and_then(|follower| follower.broker_epoch)
                .unwrap_or(UNKNOWN_BROKER_EPOCH),
        };
        self.proposed = Some(isr.into_iter().map(member).collect());
    }

    /// Returns the pending ISR change as an AlterPartition request.
    pub fn request(
        &self,
        id: TopicIdPartition,
        cluster: &ClusterSnapshot,
    ) -> Option<AlterPartition> {
        let mut isr = self.proposed.clone()?;
        for leader in isr.iter_mut().filter(|it| it.broker_id == self.leader_id) {
            leader.broker_epoch = cluster.broker_epoch;
        }

        Some(AlterPartition {
            topic_id: id.topic_id,
            partition_id: id.partition,
            leader_epoch: self.leader_epoch,
            isr,
            leader_recovery: RECOVERED,
            partition_epoch: self.partition_epoch,
        })
    }

    /// Applies the controller's response to `request`. Ignores it if that is no longer the pending
    /// change.
    pub fn handle_response(
        &mut self,
        request: &AlterPartition,
        response: &AlterPartitionResult,
    ) -> IsrChangeResult {
        let is_proposed = self.proposed.as_ref().is_some_and(|proposed| {
            let requested_isr = request.isr.iter().map(|member| member.broker_id);
            requested_isr.eq(proposed.iter().map(|member| member.broker_id))
        });
        let has_current_epochs = request.leader_epoch == self.leader_epoch
            && request.partition_epoch == self.partition_epoch;
        if !is_proposed || !has_current_epochs {
            return IsrChangeResult::Settled;
        }

        match response {
            Ok(state) => {
                // A state of another leader epoch, or an older one, must not replace the ISR. The
                // proposal then stays until the metadata has a newer state.
                if state.leader_epoch == self.leader_epoch
                    && state.partition_epoch >= self.partition_epoch
                {
                    self.members.clone_from(&state.isr);
                    self.partition_epoch = state.partition_epoch;
                    self.proposed = None;
                }
                IsrChangeResult::Settled
            }

            // Only these errors guarantee that no controller has applied the change or will apply
            // it.
            Err(ErrorCode::IneligibleReplica | ErrorCode::OperationNotAttempted) => {
                self.proposed = None;
                IsrChangeResult::Settled
            }

            // The controller may have applied an earlier attempt, so the proposal stays until the
            // metadata has a newer state.
            Err(
                ErrorCode::UnknownTopicOrPartition
                | ErrorCode::UnknownTopicId
                | ErrorCode::FencedLeaderEpoch
                | ErrorCode::InvalidUpdateVersion
                | ErrorCode::InvalidRequest
                | ErrorCode::NewLeaderElected,
            ) => IsrChangeResult::Settled,

            Err(_) => IsrChangeResult::Retry,
        }
    }

    /// Whether all replicas are in sync.
    pub fn is_complete(&self) -> bool {
        // `members` includes the leader, and `followers` does not.
        self.members.len() > self.followers.len()
    }

    /// Returns the current ISR.
    pub fn members(&self) -> &[i32] {
        &self.members
    }

    /// Returns whether a follower is in the ISR, and its log is known to end at `log_end`.
    pub fn is_member_at(&self, id: i32, log_end: i64) -> bool {
        let follower = self.follower(id);
        self.members.contains(&id) && follower.is_some_and(|follower| follower.log_end == log_end)
    }

    /// Returns the lowest log start offset of this replica and the followers that are alive.
    pub fn low_watermark(&self, own_log_start: i64, is_alive: impl Fn(i32) -> bool) -> i64 {
        self.followers
            .iter()
            .filter(|follower| is_alive(follower.id))
            .map(|follower| follower.log_start)
            .fold(own_log_start, i64::min)
    }

    /// Returns the in-sync follower in the given rack that has `offset` and the highest log end
    /// offset (KIP-392).
    pub fn nearest(&self, offset: i64, is_in_rack: impl Fn(i32) -> bool) -> Option<i32> {
        self.followers
            .iter()
            .filter(|follower| self.members.contains(&follower.id))
            .filter(|follower| follower.log_start <= offset && offset <= follower.log_end)
            .filter(|follower| is_in_rack(follower.id))
            // Of equal logs, prefer the one that caught up last. The id makes the choice stable.
            .max_by_key(|follower| (follower.log_end, follower.last_caught_up_ms, follower.id))
            .map(|follower| follower.id)
    }
}

fn compare_with_min_isr(in_sync: usize, required: usize) -> Result<(), ReplicaError> {
    if in_sync < required {
        Err(ReplicaError::NotEnoughReplicas { in_sync, required })
    } else {
        Ok(())
    }
}
