//! Handling of requests from other voters: votes, and the start or end of a leader's epoch.
//!
//! A node has *lost records* if it has found the end of its log damaged or missing at startup;
//! `lost_end` is the position at which they ended. They may be committed, so the node votes as if
//! it still had them. If all logs may come from backups (`may_give_up_lost`), possibly no voter has
//! them. The node then *gives up* the unrecoverable ones, so that a leader can be elected.

use ottla_base::ErrorCode;
use ottla_config::Address;

use super::states::State;
use super::{
    Action, Leader, LeaderAnnouncement, LogPosition, Now, PartitionResponse, Quorum, ReplicaKey,
    VoteRequest, VoterLogEnd,
};

impl Quorum {
    /// Handles Vote (52).
    pub fn vote(&mut self, now: Now, request: &VoteRequest) -> (PartitionResponse, Vec<Action>) {
        self.set_now(now);

        let (error, vote_granted) = match self.handle_vote(request) {
            Ok(granted) => (ErrorCode::None, granted),
            Err(error) => (error, false),
        };
        let response = PartitionResponse {
            vote_granted,
            ..self.partition_response_to(request.candidate.id, error)
        };

        (response, self.finish())
    }

    /// Handles BeginQuorumEpoch (53).
    pub fn begin_quorum_epoch(
        &mut self,
        now: Now,
        claim: &LeaderAnnouncement,
    ) -> (PartitionResponse, Vec<Action>) {
        self.set_now(now);

        let result = self.handle_announcement(claim);
        let error = result.err().unwrap_or(ErrorCode::None);
        let response = self.partition_response_to(claim.leader_id, error);

        (response, self.finish())
    }

    /// Handles EndQuorumEpoch (54). `preferred` is the order in which the voters start an election,
    /// so that they do not all start at once.
    pub fn end_quorum_epoch(
        &mut self,
        now: Now,
        claim: &LeaderAnnouncement,
        preferred: &[ReplicaKey],
    ) -> (PartitionResponse, Vec<Action>) {
        self.set_now(now);

        let result = self.handle_announcement(claim);
        let error = result.err().unwrap_or(ErrorCode::None);
        let response = self.partition_response_to(claim.leader_id, error);
        if result.is_ok() && self.follows(Some(claim.leader_id)) {
            self.schedule_succession(preferred);
        }

        (response, self.finish())
    }

    /// Replaces the fetch timeout of a follower whose leader has ended its epoch with the delay for
    /// its position in `preferred`.
    fn schedule_succession(&mut self, preferred: &[ReplicaKey]) {
        // A leader names no successors when it offers its leadership without resigning, or after a
        // restart. All voters then start their pre-votes at once.
        self.term.is_offered = preferred.is_empty();
        self.term.has_ended = true;

        let delay_ms = self.succession_delay_ms(preferred);
        if let State::Follower(following) = &mut self.state {
            following.fetch_by_ms = self.now.ms.saturating_add(delay_ms);
            // Allows this node to grant pre-votes to the preferred successors that precede it.
            following.has_fetched = false;
        }
    }

    /// Returns the election delay by position among the preferred successors. The first starts
    /// immediately. The delay doubles with each position, up to half of `election_backoff_max_ms`
    /// for the last. A voter that is not listed waits for the whole maximum. Without preferred
    /// successors, all voters start immediately.
    fn succession_delay_ms(&self, preferred: &[ReplicaKey]) -> i64 {
        if preferred.is_empty() {
            return 0;
        }

        let backoff_max_ms = self.settings.election_backoff_max_ms;
        match preferred.iter().position(|key| key.matches(&self.me)) {
            None => backoff_max_ms,
            Some(0) => 0,
            Some(position) => {
                let halvings = u32::try_from(preferred.len() - position).unwrap_or(u32::MAX);
                backoff_max_ms.checked_shr(halvings).unwrap_or(0)
            }
        }
    }

    /// Returns a response for the metadata partition with the leader and its address.
    pub fn partition_response(&self, error: ErrorCode) -> PartitionResponse {
        // Apache Kafka's nodes terminate if they receive a leader without an address.
        let leader = self.term.leader.as_ref();
        let leader = leader.filter(|leader| leader.address.is_some());

        PartitionResponse {
            error,
            epoch: self.term.epoch,
            leader_id: leader.map(|leader| leader.id),
            address: leader.and_then(|leader| leader.address.clone()),
            vote_granted: false,
        }
    }

    /// Like [`Quorum::partition_response`], for another controller. An error response never names
    /// the receiver as the leader: it may have resigned after it sent the request, or have a new
    /// disk, and Apache Kafka's nodes terminate in that case.
    pub fn partition_response_to(&self, sender_id: i32, error: ErrorCode) -> PartitionResponse {
        let mut response = self.partition_response(error);
        if error != ErrorCode::None && response.leader_id == Some(sender_id) {
            response.leader_id = None;
            response.address = None;
        }
        response
    }

    /// Adopts the epoch of a vote or pre-vote request, and returns whether this node grants it.
    fn handle_vote(&mut self, request: &VoteRequest) -> Result<bool, ErrorCode> {
        if !has_valid_log_end(request) {
            return Err(ErrorCode::InvalidRequest);
        }
        self.check_voter_request(request.epoch, request.candidate.id)?;

        // As in Kafka, a higher epoch is adopted even if the request is addressed to another voter.
        if request.epoch > self.term.epoch {
            self.enter_epoch(request.epoch);
            self.become_unattached();
        }
        self.check_recipient(request.voter)?;

        self.give_up_unrecoverable_records(request);
        let is_granted = self.would_grant(request);
        if request.pre_vote {
            self.resolve_competing_pre_votes(&request.candidate, is_granted);
        } else if is_granted {
            self.record_vote(request.candidate);
        }

        debug_assert!(
            !is_granted || request.pre_vote || self.voted_id() == Some(request.candidate.id),
            "a voter must grant only one vote per epoch"
        );
        debug_assert!(
            !is_granted || request.epoch == self.term.epoch,
            "a voter must grant votes only in its current epoch"
        );
        debug_assert!(
            !is_granted || !self.is_leader(),
            "a leader must grant neither votes nor pre-votes"
        );
        Ok(is_granted)
    }

    /// Records a granted vote, and restarts the election timeout to give the candidate time to win.
    /// A repeated request changes nothing.
    fn record_vote(&mut self, candidate: ReplicaKey) {
        if self.term.voted.is_some() {
            return;
        }

        self.term.voted = Some(candidate);
        let election_ms = self.random_election_ms();
        self.state = State::Unattached { election_ms };
    }

    /// Stops waiting for the lost records that no voter has (`docs/developing/repair.md`).
    ///
    /// Each vote request contains the log end of its sender. Once there is a recent log end from
    /// every other voter, the longest of these logs shows what can be recovered. `lost_end` is
    /// lowered to the end of that log, so that this node can vote for its owner.
    fn give_up_unrecoverable_records(&mut self, request: &VoteRequest) {
        let Some(lost_end) = self.lost_end() else {
            return;
        };
        if !self.settings.may_give_up_lost {
            return;
        }
        let sender = self
            .history
            .other_voters(&self.me)
            .find(|voter| voter.matches(&request.candidate));
        let Some(sender) = sender else {
            return;
        };

        self.record_log_end(sender, request);
        let Some(longest) = self.longest_log_end() else {
            return;
        };

        // If no voter has a longer log, none of the lost records can be recovered. Otherwise wait
        // for the longest log, but never for more than this node has lost.
        self.settings.lost_end = if longest > self.now.log_end() {
            Some(longest.min(lost_end))
        } else {
            None
        };
    }

    /// Stores the log end from the vote request of `sender`, and removes the expired ones.
    fn record_log_end(&mut self, sender: ReplicaKey, request: &VoteRequest) {
        let log_end = VoterLogEnd {
            position: LogPosition {
                epoch: request.last_epoch,
                end_offset: request.end_offset,
            },
            expires_ms: self.after_ms(self.log_end_lifetime_ms()),
        };
        self.log_ends.insert(sender, log_end);

        // A voter that has stopped sending vote requests may have found a leader, and have a longer
        // log by now.
        let now_ms = self.now.ms;
        self.log_ends.retain(|_, end| now_ms <= end.expires_ms);
    }

    /// Returns the end of the longest log of this node and the other voters. Returns `None` if the
    /// log end of a voter is unknown, because that voter may have all of the lost records.
    fn longest_log_end(&self) -> Option<LogPosition> {
        let mut longest = self.now.log_end();
        for voter in self.history.other_voters(&self.me) {
            longest = longest.max(self.log_ends.get(&voter)?.position);
        }
        Some(longest)
    }

    /// Returns how long the log end from a vote request stays valid.
    ///
    /// This exceeds the longest interval between two vote requests of a voter without a leader,
    /// also in Apache Kafka. Its election lasts up to two election timeouts. Before the next one,
    /// it waits for up to two more election timeouts, for a fetch from its previous leader, or for
    /// a backoff.
    fn log_end_lifetime_ms(&self) -> i64 {
        let elections_ms = self.settings.election_timeout_ms.saturating_mul(4);
        elections_ms
            .saturating_add(self.settings.fetch_timeout_ms)
            .saturating_add(self.settings.election_backoff_max_ms)
    }

    /// A candidate gets a vote only if its log is at least as complete as this node's, whose
    /// records may be committed.
    fn would_grant(&self, request: &VoteRequest) -> bool {
        // A node with lost records votes as if it still had them.
        let local = self.lost_end().unwrap_or(self.now.log_end());
        let has_complete_log =
            (request.last_epoch, request.end_offset) >= (local.epoch, local.end_offset);

        let is_free = if request.pre_vote {
            self.may_grant_pre_vote()
        } else {
            self.may_vote_for(&request.candidate)
        };
        has_complete_log && is_free
    }

    /// A node grants pre-votes unless it knows that the leader is alive.
    fn may_grant_pre_vote(&self) -> bool {
        match &self.state {
            State::Leader(_) => false,
            // An observer keeps following an unresponsive leader, but may be a voter in the
            // candidate's log, so it can grant pre-votes.
            State::Follower(following) => {
                let is_leader_alive = following.has_fetched && self.now.ms < following.fetch_by_ms;
                !is_leader_alive
            }
            _ => true,
        }
    }

    /// A node votes for one candidate per epoch, and for none if it already knows the leader.
    fn may_vote_for(&self, candidate: &ReplicaKey) -> bool {
        if !matches!(
            self.state,
            State::Unattached { .. } | State::Prospective { .. }
        ) {
            return false;
        }

        match self.term.voted {
            Some(voted) => voted.matches(candidate),
            None => self.term.leader.is_none() && candidate.id != self.me.id,
        }
    }

    /// Handles the sender's claim that it is or was the leader.
    fn handle_announcement(&mut self, claim: &LeaderAnnouncement) -> Result<(), ErrorCode> {
        let id = claim.leader_id;
        let announced = claim.address.as_ref();
        self.check_voter_request(claim.epoch, id)?;

        // The leader is adopted even if the request is addressed to another voter.
        let is_consistent = self.observe_leader(claim.epoch, Some(id), announced);
        self.refresh_leader_address(id, announced);

        self.check_recipient(claim.voter)?;
        if !is_consistent {
            return Err(ErrorCode::InconsistentVoterSet);
        }
        Ok(())
    }

    /// Switches to the new address of the leader, if this node follows it. After a restart, the
    /// known address comes from the voters in the log, which may be outdated.
    fn refresh_leader_address(&mut self, id: i32, announced: Option<&Address>) {
        if !self.follows(Some(id)) {
            return;
        }

        let known_address = self.address_of(id);
        let address = self.address_to_follow(id, announced);
        if address != known_address {
            self.set_leader(Leader { id, address });
        }
    }

    /// Rejects a request from an earlier epoch or with an invalid sender id.
    fn check_voter_request(&self, epoch: i32, id: i32) -> Result<(), ErrorCode> {
        if epoch < self.term.epoch {
            Err(ErrorCode::FencedLeaderEpoch)
        } else if id < 0 {
            Err(ErrorCode::InvalidRequest)
        } else {
            Ok(())
        }
    }

    /// Rejects a request that is addressed to another voter. A node with a new disk is not the same
    /// voter.
    fn check_recipient(&self, voter: Option<ReplicaKey>) -> Result<(), ErrorCode> {
        match voter {
            Some(voter) if !voter.matches(&self.me) => Err(ErrorCode::InvalidVoterKey),
            _ => Ok(()),
        }
    }

    /// Updates the leader of the current or a newer epoch. Returns false if that contradicts the
    /// known leader, because an epoch has only one leader.
    pub(super) fn observe_leader(
        &mut self,
        epoch: i32,
        leader_id: Option<i32>,
        address: Option<&Address>,
    ) -> bool {
        if epoch > self.term.epoch {
            self.enter_epoch(epoch);
            // If the epoch has a leader, `set_leader` below sets the new state.
            if leader_id.is_none() {
                self.become_unattached();
            }
        }

        let Some(id) = leader_id else {
            return true;
        };
        let has_other_leader = self.leader_id().is_some_and(|known_id| known_id != id);
        if has_other_leader {
            return false;
        }

        // A known leader is set again only to add its missing address.
        let address = self.address_to_follow(id, address);
        let adds_address = self.leader_address().is_none() && address.is_some();
        if self.term.leader.is_none() || adds_address {
            self.set_leader(Leader { id, address });
        }
        true
    }

    /// Returns the address at which to fetch from a leader. The addresses of static voters are
    /// those in `controller.quorum.voters`, regardless of what the leader announces.
    fn address_to_follow(&self, leader_id: i32, announced: Option<&Address>) -> Option<Address> {
        if leader_id == self.me.id {
            // This node was the leader, but has a new disk or has lost its state. It cannot follow
            // itself.
            return None;
        }

        let has_static_voters = self.kraft_version() == 0;
        if has_static_voters && let Some(configured) = self.address_of_voter(leader_id) {
            return Some(configured);
        }
        announced.cloned().or_else(|| self.address_of(leader_id))
    }

    /// Returns whether this node is a follower of that leader.
    pub(super) fn follows(&self, leader_id: Option<i32>) -> bool {
        matches!(self.state, State::Follower(_))
            && leader_id.is_some()
            && self.leader_id() == leader_id
    }

    /// Returns the address of a node. The leader's address is the one that it announced; others
    /// come from the voters in the log or from the settings.
    pub fn address_of(&self, id: i32) -> Option<Address> {
        if self.leader_id() == Some(id)
            && let Some(address) = self.leader_address()
        {
            return Some(address.clone());
        }
        self.address_of_voter(id)
    }

    fn address_of_voter(&self, id: i32) -> Option<Address> {
        let voter = self.voters().iter().find(|voter| voter.id == id)?;
        self.listener_of(voter)
    }

    pub(super) fn own_address(&self) -> Option<Address> {
        self.listener_of(&self.settings.me)
    }

    /// Returns the voter's address for other controllers.
    pub fn listener_of(&self, voter: &crate::image::Voter) -> Option<Address> {
        voter.address(&self.settings.listener)
    }
}

/// Returns whether the sender's log can end where the request claims.
fn has_valid_log_end(request: &VoteRequest) -> bool {
    // A candidate starts a new epoch, so its log cannot contain records of it. A pre-vote still has
    // the epoch of the last records.
    let last_epoch_max = if request.pre_vote {
        request.epoch
    } else {
        request.epoch.saturating_sub(1)
    };
    (0..=last_epoch_max).contains(&request.last_epoch) && request.end_offset >= 0
}
