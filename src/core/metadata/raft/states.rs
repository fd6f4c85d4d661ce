//! States of a replica, and the transitions caused by timeouts and votes. The parent module has the
//! state diagram.
//!
//! # Lost records
//!
//! Raft assumes that a voter keeps every record that it has acknowledged. Here, a node may find at
//! startup that the end of its log is damaged or missing (`docs/developing/repair.md`). The records
//! that it no longer has are its *lost records*, and `lost_end` is the position at which they
//! ended. A leader may have committed them with the acknowledgement of this node. Until the node
//! has fetched them again, it therefore votes as if it still had them, and does not run for leader.
//!
//! If all voters were started from backups, possibly none of them has these records, and the quorum
//! would wait forever. A node whose log may come from a backup can therefore *give up* its lost
//! records (`may_give_up_lost`): it stops waiting for the records that no voter has. To be sure of
//! that, it needs an answer from every voter, not just from a majority.
//!
//! # Early elections
//!
//! A follower normally starts a pre-vote when its fetch timeout expires. It starts an *early
//! election* before that if the leader refuses connections (`leader_refused`), or if the leader
//! asks the voters to replace it (`offer_leadership`). All followers see these events at about the
//! same time, so their pre-votes may overlap (`resolve_competing_pre_votes`).

use super::leading::Leading;
use super::voter_requests::VoterRequests;
use super::{
    Action, Call, EpochStart, Leader, Now, PersistedState, Quorum, ReplicaKey, Request, Term,
};

/// Delay between a refused connection to the leader and the pre-vote, for the voter with the lowest
/// id. Each further voter waits this much longer.
const REFUSED_WAIT_MS: i64 = 20;
/// Maximum number of times that this delay is doubled after failed pre-votes.
const REFUSED_DOUBLINGS_MAX: u32 = 6;

/// Role of this node in the current epoch. `election_ms` is the time at which the election timeout
/// expires.
#[derive(Clone, Debug)]
pub(super) enum State {
    /// The leader or its address is unknown.
    Unattached { election_ms: i64 },
    /// Fetches from the leader.
    Follower(Following),
    /// Runs a pre-vote. A new epoch would disturb the other nodes, so it is started only if the
    /// node can win.
    Prospective {
        votes: VoterRequests,
        election_ms: i64,
    },
    /// Runs an election and has voted for itself.
    Candidate {
        votes: VoterRequests,
        election_ms: i64,
    },
    /// Has won the election of this epoch.
    Leader(Box<Leading>),
    /// Was the leader of this epoch. Notifies the other voters, so that they do not have to wait
    /// for a timeout.
    Resigned {
        /// The EndQuorumEpoch requests.
        notifications: VoterRequests,
        /// Preferred successors, those with the longest log first.
        preferred: Vec<ReplicaKey>,
        election_ms: i64,
    },
}

/// State that exists only while this node follows a leader.
#[derive(Clone, Debug)]
pub(super) struct Following {
    /// When the fetch timeout expires.
    pub fetch_by_ms: i64,
    /// Whether the leader has responded since this state began. If so, this node rejects pre-votes.
    /// It is reset when the leader refuses a connection or ends its epoch.
    pub has_fetched: bool,
    /// When to send this node's data to the leader, if it has changed.
    pub update_due_ms: i64,
    /// Whether the leader has accepted an UpdateRaftVoter request, or does not support it.
    pub has_updated_leader: bool,
}

/// A change of the state that is due because of a timeout, or of the leader's removal.
enum Transition {
    StartPreVote,
    EndPreVote,
    Resign,
    /// A resigned leader starts this new epoch, because it cannot be a follower in its own.
    EnterEpoch(i32),
}

impl Quorum {
    /// Restores the state of the previous run.
    pub(super) fn resume(&mut self, saved: Option<PersistedState>) {
        // Giving up lost records requires an answer from every voter. If the saved state names a
        // voter that the log does not list, the record that added it may be lost too. This node
        // would never ask that voter, which may still have the records.
        if let Some(saved) = &saved
            && self.names_unknown_voter(saved)
        {
            self.settings.may_give_up_lost = false;
        }

        // A saved state is outdated if the log contains a later epoch.
        let last_epoch = self.now.last_epoch;
        let saved = saved.filter(|saved| saved.epoch >= last_epoch);
        self.term.epoch = saved.as_ref().map_or(last_epoch, |saved| saved.epoch);
        let election_ms = self.random_election_ms();
        self.state = State::Unattached { election_ms };

        if let Some(saved) = saved {
            self.restore_term(&saved);
        }

        // The only voter needs no other votes, so it does not wait for the election timeout.
        if self.is_voter() && self.history.voters().len() == 1 {
            self.become_prospective();
        }
    }

    /// Restores the vote and the leader of the saved epoch.
    fn restore_term(&mut self, saved: &PersistedState) {
        // A candidate does not continue its election after a restart: its log may have lost records
        // that its voters relied on. It has voted for itself, so it cannot vote for another
        // candidate.
        self.term.voted = saved.voted;

        match saved.leader_id {
            // A restarted leader resigns: the end of its log may be lost, and an offset must not be
            // used twice in one epoch.
            Some(id) if id == self.me.id => self.become_resigned(Vec::new()),
            Some(id) => {
                let address = self.address_of(id);
                self.set_leader(Leader { id, address });
            }
            None => {}
        }
    }

    /// Returns whether the leader or the vote in `saved` is a node that the log does not list as a
    /// voter.
    fn names_unknown_voter(&self, saved: &PersistedState) -> bool {
        let is_unknown = |id: i32| self.history.keys().all(|voter| voter.id != id);
        let is_unknown_vote =
            |key: ReplicaKey| key.id != ReplicaKey::ABSTENTION.id && is_unknown(key.id);

        saved.leader_id.is_some_and(is_unknown) || saved.voted.is_some_and(is_unknown_vote)
    }
}

/// Timers: the transitions and requests that become due as time passes.
impl Quorum {
    /// Performs all due transitions. Afterwards the state has a deadline in the future or none.
    pub(super) fn perform_due_transitions(&mut self) {
        while let Some(transition) = self.due_transition() {
            match transition {
                Transition::StartPreVote => self.become_prospective(),
                Transition::EndPreVote => self.end_pre_vote(),
                Transition::Resign => self.resign_leadership(),
                Transition::EnterEpoch(epoch) => {
                    self.enter_epoch(epoch);
                    self.become_unattached();
                }
            }
        }
    }

    fn due_transition(&self) -> Option<Transition> {
        let is_due = |deadline_ms: i64| deadline_ms <= self.now.ms;
        let can_run = self.can_be_candidate();

        match &self.state {
            State::Unattached { election_ms } if can_run && is_due(*election_ms) => {
                Some(Transition::StartPreVote)
            }
            State::Follower(following) if can_run && is_due(following.fetch_by_ms) => {
                Some(Transition::StartPreVote)
            }
            State::Prospective { election_ms, .. } if is_due(*election_ms) => {
                Some(Transition::EndPreVote)
            }
            State::Candidate { election_ms, .. } if is_due(*election_ms) => {
                Some(Transition::StartPreVote)
            }
            State::Leader(leading) if self.has_to_resign(leading) => Some(Transition::Resign),
            // The node stays resigned if the epoch would overflow.
            State::Resigned { election_ms, .. } if is_due(*election_ms) => {
                self.term.epoch.checked_add(1).map(Transition::EnterEpoch)
            }
            _ => None,
        }
    }

    /// Returns the time of the next timeout or request of the current state.
    pub(super) fn due_ms(&self) -> Option<i64> {
        match &self.state {
            State::Unattached { election_ms } => self.can_be_candidate().then_some(*election_ms),

            State::Follower(following) if self.can_be_candidate() => {
                Some(earlier(following.fetch_by_ms, self.update_due_ms()))
            }
            State::Follower(_) => self.update_due_ms(),

            // A candidate that has lost sends no more requests, and waits for its timeout.
            State::Candidate { votes, election_ms } if votes.is_lost() => Some(*election_ms),
            State::Prospective { votes, election_ms } | State::Candidate { votes, election_ms } => {
                Some(earlier(*election_ms, votes.next_due_ms()))
            }

            State::Leader(leading) if self.has_other_voters() => {
                Some(leading.majority_by_ms.min(leading.begin_epoch_due_ms))
            }
            State::Leader(_) => None,

            State::Resigned {
                notifications,
                election_ms,
                ..
            } => Some(earlier(*election_ms, notifications.next_due_ms())),
        }
    }

    /// Sends the request of the current state to the voters that have not responded.
    pub(super) fn send_voter_requests(&mut self) {
        let now = self.now;
        let epoch = self.term.epoch;
        let request_timeout_ms = self.settings.request_timeout_ms.max(1);
        let again_ms = now.ms.saturating_add(request_timeout_ms);
        let vote = |pre_vote| Request::Vote {
            epoch,
            last_epoch: now.last_epoch,
            end_offset: now.end_offset,
            pre_vote,
        };

        match &mut self.state {
            State::Prospective { votes, .. } => {
                let voters = votes.take_due(now.ms, again_ms);
                self.send_to(voters, &vote(true));
            }
            State::Candidate { votes, .. } if !votes.is_lost() => {
                let voters = votes.take_due(now.ms, again_ms);
                self.send_to(voters, &vote(false));
            }
            State::Resigned {
                notifications,
                preferred,
                ..
            } => {
                let voters = notifications.take_due(now.ms, again_ms);
                let preferred = preferred.clone();
                self.send_to(voters, &Request::EndQuorumEpoch { epoch, preferred });
            }
            State::Leader(_) => self.send_begin_epoch(),
            _ => {}
        }
    }

    /// Queues the request for each of these voters.
    pub(super) fn send_to(&mut self, voters: Vec<ReplicaKey>, request: &Request) {
        for to in voters {
            let request = request.clone();
            self.calls.push(Call { to, request });
        }
    }
}

/// Transitions between the states.
impl Quorum {
    /// Starts a higher epoch without a leader or a vote. The caller sets the new state.
    pub(super) fn enter_epoch(&mut self, epoch: i32) {
        debug_assert!(
            epoch > self.term.epoch,
            "a new epoch must be higher than the current one"
        );
        self.term = Term {
            epoch,
            ..Term::default()
        };
    }

    /// Sets the leader of this epoch. It can be followed only if its address is known.
    pub(super) fn set_leader(&mut self, leader: Leader) {
        debug_assert!(
            self.leader_id().is_none_or(|id| id == leader.id),
            "an epoch must have only one leader"
        );

        let has_address = leader.address.is_some();
        self.term.leader = Some(leader);
        if has_address {
            self.become_follower()
        } else {
            self.become_unattached()
        }
    }

    /// Stops following a leader or running for election. An unattached node looks for the leader at
    /// all nodes that it can reach, and starts a pre-vote when its election timeout expires.
    pub(super) fn become_unattached(&mut self) {
        let now_ms = self.now.ms;
        let election_ms = match &self.state {
            // A running election timeout continues. Each vote request with a higher epoch leads
            // here. If that restarted the timeout, a candidate that cannot win could keep all other
            // nodes from running.
            State::Unattached { election_ms }
            | State::Candidate { election_ms, .. }
            | State::Resigned { election_ms, .. } => *election_ms,
            State::Prospective { votes, election_ms }
                if !votes.is_lost() && *election_ms > now_ms =>
            {
                *election_ms
            }

            // Followers and leaders have no election timeout yet. A node whose pre-vote was
            // rejected or has timed out gets a new one, so that it has time to look for the leader
            // before the next pre-vote. The voters may have changed, so the leader may be a node
            // that the pre-vote did not ask.
            _ => self.random_election_ms(),
        };
        self.state = State::Unattached { election_ms };
    }

    pub(super) fn become_follower(&mut self) {
        let timeout_at_ms = self.after_ms(self.settings.fetch_timeout_ms);
        self.state = State::Follower(Following {
            fetch_by_ms: timeout_at_ms,
            has_fetched: false,
            update_due_ms: timeout_at_ms,
            has_updated_leader: false,
        });
    }

    /// Starts a pre-vote in the current epoch, if this node can be a candidate.
    pub(super) fn become_prospective(&mut self) {
        if !self.can_be_candidate() {
            self.become_unattached();
            return;
        }

        let mut votes = VoterRequests::new(self.history.keys(), &self.me);
        votes.needs_all = self.needs_all_voters();
        let election_ms = self.random_election_ms();
        self.state = State::Prospective { votes, election_ms };

        // The only voter wins with its own vote.
        self.count_votes();
    }

    /// Starts an election in the next epoch, in which this node votes for itself.
    pub(super) fn become_candidate(&mut self) {
        debug_assert!(
            matches!(self.state, State::Prospective { .. }),
            "an election must follow a pre-vote"
        );

        // A request from another node can raise the epoch to `i32::MAX`. No further election is
        // possible then.
        let Some(epoch) = self.term.epoch.checked_add(1) else {
            return;
        };

        // The consent of all voters is needed only once. A node normally gets it in the pre-vote,
        // but that is skipped if a voter does not support pre-votes.
        let has_won_pre_vote =
            matches!(&self.state, State::Prospective { votes, .. } if votes.is_won());
        let mut votes = VoterRequests::new(self.history.keys(), &self.me);
        votes.needs_all = self.needs_all_voters() && !has_won_pre_vote;

        self.enter_epoch(epoch);
        self.term.voted = Some(self.me);
        let election_ms = self.random_election_ms();
        self.state = State::Candidate { votes, election_ms };

        self.count_votes();
    }

    /// Moves to the next state when a majority has granted the votes, and ends a pre-vote that a
    /// majority has rejected.
    pub(super) fn count_votes(&mut self) {
        match &self.state {
            State::Prospective { votes, .. } if votes.is_won() => self.become_candidate(),
            State::Prospective { votes, .. } if votes.is_lost() => self.end_pre_vote(),
            State::Candidate { votes, .. } if votes.is_won() => {
                let granted_by = votes.granted().collect();
                self.become_leader(granted_by);
            }
            _ => {}
        }
    }

    fn become_leader(&mut self, granted_by: Vec<ReplicaKey>) {
        debug_assert!(
            matches!(&self.state, State::Candidate { votes, .. } if votes.is_won()),
            "only a candidate that has won its election may lead"
        );
        debug_assert!(
            self.term.voted == Some(self.me) && self.term.leader.is_none(),
            "a new leader must have voted for itself in an epoch without a leader"
        );

        let start = EpochStart {
            epoch: self.term.epoch,
            voters: self.history.keys().collect(),
            granted_by,
            quorum: self.quorum_to_write(),
        };
        self.term.leader = Some(Leader {
            id: self.me.id,
            address: self.own_address(),
        });

        let timeout_ms = self.majority_timeout_ms();
        let mut leading = Leading::new(start, self.now.end_offset, self.now.ms, timeout_ms);
        // Static voters are not in the log. The leader collects their directory ids and addresses
        // for an upgrade of `kraft.version`, starting with its own.
        if self.kraft_version() == 0 {
            leading.announced_voters = self.voters_with(&self.settings.me);
        }
        self.state = State::Leader(Box::new(leading));
    }

    pub(super) fn become_resigned(&mut self, preferred: Vec<ReplicaKey>) {
        self.term.leader = Some(Leader {
            id: self.me.id,
            address: self.own_address(),
        });

        let notifications = VoterRequests::new(self.history.keys(), &self.me);
        let election_ms = self.random_election_ms();
        self.state = State::Resigned {
            notifications,
            preferred,
            election_ms,
        };
    }

    /// Returns to the previous leader after a failed pre-vote, if there was one.
    fn end_pre_vote(&mut self) {
        if self.leader_address().is_some() {
            self.become_follower()
        } else {
            self.become_unattached()
        }
    }
}

/// Early elections, and the resignation of a leader.
impl Quorum {
    /// Handles a refused connection to the leader. Its process has ended, so this node does not
    /// wait until `controller.quorum.fetch.timeout.ms` expires. The voters start their pre-votes in
    /// the order of their ids, so that they do not split the vote. The delay doubles with each
    /// attempt, because the other voters may still reach the leader.
    pub fn leader_refused(&mut self, now: Now) -> Vec<Action> {
        self.set_now(now);

        // The refusal only ever shortens the timeout, so that repeated refusals cannot postpone the
        // pre-vote.
        let election_ms = self.now.ms.saturating_add(self.delay_after_refusal_ms());
        if let State::Follower(following) = &mut self.state
            && election_ms < following.fetch_by_ms
        {
            following.fetch_by_ms = election_ms;
            // Allows this node to grant pre-votes to others that begin earlier.
            following.has_fetched = false;
            self.term.refusals += 1;
        }

        self.finish()
    }

    /// Returns how long this node waits before its pre-vote after a refused connection to the
    /// leader.
    fn delay_after_refusal_ms(&self) -> i64 {
        // The voters are ordered by id, because each node may list them in another order in
        // `controller.quorum.voters`.
        let leader_id = self.leader_id();
        let preceding = self
            .history
            .keys()
            .filter(|voter| voter.id < self.me.id && Some(voter.id) != leader_id)
            .count();
        let rank = i64::try_from(preceding).unwrap_or(0) + 1;

        let doublings = self.term.refusals.min(REFUSED_DOUBLINGS_MAX);
        rank * (REFUSED_WAIT_MS << doublings)
    }

    /// Handles a pre-vote request from `candidate` that arrives while this node runs its own
    /// pre-vote in an early election. `is_granted` is the response of this node. The aim is that
    /// one of the two nodes proceeds without waiting for an election timeout.
    pub(super) fn resolve_competing_pre_votes(&mut self, candidate: &ReplicaKey, is_granted: bool) {
        let is_in_pre_vote = matches!(self.state, State::Prospective { .. });
        let is_early_election = self.term.refusals > 0 || self.term.is_offered;
        if !is_in_pre_vote || !is_early_election {
            return;
        }

        // A node with lost records and a candidate with a longer log may reject each other. Both
        // would then restart their pre-votes below, and exchange requests without a pause.
        if self.lost_end().is_some() {
            return;
        }

        if !is_granted {
            // The candidate's log is behind, so this node is the better successor. The candidate
            // may have rejected this node's pre-vote earlier, while it still considered the leader
            // alive. Its request shows that it no longer does, so restart the pre-vote to ask it
            // again.
            self.become_prospective();
        } else if candidate.id < self.me.id {
            // On a slow network, both nodes could win their pre-votes, become candidates and split
            // the vote. The node with the higher id therefore withdraws.
            self.end_pre_vote();
        }
    }

    /// Resigns as the leader, for a shutdown.
    pub fn resign(&mut self, now: Now) -> Vec<Action> {
        self.set_now(now);
        self.resign_leadership();
        self.finish()
    }

    /// Asks the other voters to elect a new leader, but remains the leader until they have. If
    /// their pre-votes fail, they continue to follow this node. Does nothing unless the other
    /// voters that fetch are a majority.
    pub fn offer_leadership(&mut self, now: Now) -> Vec<Action> {
        self.set_now(now);
        let State::Leader(leading) = &self.state else {
            return self.finish();
        };

        let since_ms = self.now.ms - self.settings.fetch_timeout_ms;
        let mut fetching = leading.successors(&self.history, &self.me);
        fetching.retain(|voter| {
            let progress = leading.followers.get(voter);
            progress.is_some_and(|progress| progress.last_fetch_ms >= since_ms)
        });

        if fetching.len() > self.history.voters().len() / 2 {
            // Name no preferred successors, so that all voters start their pre-votes at once. A
            // voter that waited for its turn would meanwhile get another Fetch response from this
            // node. It would then consider the leader alive, and reject the pre-votes of the other
            // voters.
            let request = Request::EndQuorumEpoch {
                epoch: self.term.epoch,
                preferred: Vec::new(),
            };
            self.send_to(fetching, &request);
        }

        self.finish()
    }

    fn resign_leadership(&mut self) {
        if let State::Leader(leading) = &self.state {
            let successors = leading.successors(&self.history, &self.me);
            self.become_resigned(successors);
        }
    }
}

/// Conditions and deadlines of the transitions.
impl Quorum {
    /// A leader resigns when no majority fetches in time, or when its own removal is committed.
    fn has_to_resign(&self, leading: &Leading) -> bool {
        let has_lost_majority = self.has_other_voters() && leading.majority_by_ms <= self.now.ms;
        // The removal is in the latest voters record, which is committed once the high watermark
        // has passed its offset.
        let was_removed = !self.is_voter() && leading.high_watermark > self.history.voters_offset();
        has_lost_majority || was_removed
    }

    /// Returns whether this node may run for leader.
    fn can_be_candidate(&self) -> bool {
        // A voter can still run while its removal is uncommitted. Voters that lack the record of
        // the removal need its vote, but cannot get it with their shorter logs. Without its
        // candidacy, there might be no leader at all.
        if !self.history.is_recent_voter(&self.me) {
            return false;
        }
        if self.lost_end().is_none() {
            return true;
        }

        // A node with lost records must not lead while another voter may have them, because they
        // may be committed. If it may give them up, it can run, but needs the pre-votes of all
        // voters (see `needs_all_voters`). A voter with a longer log then prevents its election.
        self.settings.may_give_up_lost && self.is_voter() && self.has_other_voters()
    }

    pub(super) fn has_other_voters(&self) -> bool {
        self.history.other_voters(&self.me).next().is_some()
    }

    /// Returns how long the leader waits for fetches from a majority before it resigns. As in
    /// Kafka, this is slightly longer than the fetch timeout of the other voters.
    pub(super) fn majority_timeout_ms(&self) -> i64 {
        self.settings.fetch_timeout_ms.saturating_mul(3) / 2
    }

    /// Returns a random deadline between one and two election timeouts from now, so that the voters
    /// rarely start their elections together.
    pub(super) fn random_election_ms(&mut self) -> i64 {
        let timeout_ms = self.settings.election_timeout_ms.max(1);
        let jitter_ms = self.random.next_u64() % timeout_ms.unsigned_abs();
        self.after_ms(timeout_ms.saturating_add_unsigned(jitter_ms))
    }

    /// Returns the time `ms` from now. It is always in the future, so that a timeout of 0 cannot
    /// cause an endless series of transitions.
    pub(super) fn after_ms(&self, ms: i64) -> i64 {
        self.now.ms.saturating_add(ms.max(1))
    }
}

fn earlier(a_ms: i64, b_ms: Option<i64>) -> i64 {
    b_ms.map_or(a_ms, |b_ms| a_ms.min(b_ms))
}
