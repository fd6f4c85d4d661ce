//! Handling of requests from other voters: votes, and the start or end of a leader's epoch.

use ottla_base::ErrorCode;
use ottla_config::Address;

use super::states::State;
use super::{
    Action, Leader, LeaderAnnouncement, LogPosition, Now, PartitionResponse, Quorum, ReplicaKey,
    VoteRequest,
};

impl Quorum {
    /// Handles Vote (52).
    pub fn vote(&mut self, now: Now, request: &VoteRequest) -> (PartitionResponse, Vec<Action>) {
        self.set_now(now);
        let (error, vote_granted) = match self.check_vote(request) {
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
        let response =
            self.partition_response_to(claim.leader_id, result.err().unwrap_or(ErrorCode::None));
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
        let response =
            self.partition_response_to(claim.leader_id, result.err().unwrap_or(ErrorCode::None));
        let follows = self.follows(Some(claim.leader_id));
        if result.is_ok() && follows {
            (self.term.is_offered, self.term.has_ended) = (preferred.is_empty(), true);
            let position = preferred.iter().position(|key| key.matches(&self.me));
            let wait_ms = match position {
                _ if preferred.is_empty() => 0,
                Some(position) => self.wait_ms(position, preferred.len()),
                None => self.settings.election_backoff_max_ms,
            };
            if let State::Follower {
                fetch_by_ms,
                has_fetched,
                ..
            } = &mut self.state
            {
                *fetch_by_ms = self.now.ms.saturating_add(wait_ms);
                // Allows this node to grant pre-votes to the preferred successors that precede it.
                *has_fetched = false;
            }
        }
        (response, self.finish())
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
        let response = self.partition_response(error);
        match response.leader_id {
            Some(id) if id == sender_id && error != ErrorCode::None => PartitionResponse {
                leader_id: None,
                address: None,
                ..response
            },
            _ => response,
        }
    }

    fn check_vote(&mut self, request: &VoteRequest) -> Result<bool, ErrorCode> {
        // A candidate starts a new epoch, so its log cannot contain records of it. A pre-vote still
        // has the epoch of the last records.
        let last_epoch_max = if request.pre_vote {
            request.epoch
        } else {
            request.epoch.saturating_sub(1)
        };
        let is_sane = (0..=last_epoch_max).contains(&request.last_epoch) && request.end_offset >= 0;
        if !is_sane {
            return Err(ErrorCode::InvalidRequest);
        }
        self.check_voter_request(request.epoch, request.candidate.id)?;
        if request.epoch > self.term.epoch {
            self.enter_epoch(request.epoch);
            self.become_unattached();
        }
        self.check_is_meant(request.voter)?;
        self.limit_lost_end(request);
        let is_granted = self.would_grant(request);
        if request.pre_vote {
            self.resolve_competing_pre_votes(&request.candidate, is_granted);
        }
        if is_granted && !request.pre_vote && self.term.voted.is_none() {
            self.term.voted = Some(request.candidate);
            // Restart the election timeout to give the candidate time to win.
            let election_ms = self.random_election_ms();
            self.state = State::Unattached { election_ms };
        }
        debug_assert!(
            !is_granted || request.pre_vote || self.voted_id() == Some(request.candidate.id),
            "a voter must grant only one vote per epoch"
        );
        Ok(is_granted)
    }

    /// Records the log end of a candidate. Once all other voters have sent theirs, this node stops
    /// waiting for the records that none of them has (decision 27).
    fn limit_lost_end(&mut self, request: &VoteRequest) {
        let Some(lost_end) = self.lost_end().filter(|_| self.settings.may_give_up_lost) else {
            return;
        };
        let others: Vec<_> = self
            .history
            .keys()
            .filter(|voter| !voter.matches(&self.me))
            .collect();
        let Some(sender) = others
            .iter()
            .find(|voter| voter.matches(&request.candidate))
        else {
            return;
        };
        let log_end = LogPosition {
            epoch: request.last_epoch,
            end_offset: request.end_offset,
        };
        let now_ms = self.now.ms;
        let expires_ms = self.after_ms(self.log_end_lifetime_ms());
        self.log_ends.insert(*sender, (log_end, expires_ms));
        // A voter that has stopped sending requests may follow a leader, and have a longer log by
        // now.
        self.log_ends.retain(|_, (_, until_ms)| now_ms <= *until_ms);

        let own = self.now.log_end();
        let longest = others.iter().try_fold(own, |longest, voter| {
            self.log_ends.get(voter).map(|(end, _)| longest.max(*end))
        });
        if let Some(longest) = longest {
            self.settings.lost_end = (longest > own).then_some(longest.min(lost_end));
        }
    }

    /// Returns a time above the longest interval between the vote requests of a voter without a
    /// leader, also in Apache Kafka. An election lasts up to two election timeouts. The voter then
    /// waits for as long again, for its previous leader, or for a backoff.
    fn log_end_lifetime_ms(&self) -> i64 {
        let elections_ms = self.settings.election_timeout_ms.saturating_mul(4);
        elections_ms
            .saturating_add(self.settings.fetch_timeout_ms)
            .saturating_add(self.settings.election_backoff_max_ms)
    }

    /// A candidate gets a vote only if its log is at least as complete as this node's, whose
    /// records may be committed.
    fn would_grant(&self, request: &VoteRequest) -> bool {
        let own = self.lost_end().unwrap_or(self.now.log_end());
        let has_all = (request.last_epoch, request.end_offset) >= (own.epoch, own.end_offset);
        let is_free = match (&self.state, self.term.voted) {
            (State::Leader(_), _) => false,
            // An observer keeps following an unresponsive leader, but may be a voter in the
            // candidate's log, so it can grant pre-votes.
            (
                State::Follower {
                    has_fetched,
                    fetch_by_ms,
                    ..
                },
                _,
            ) => request.pre_vote && !(*has_fetched && self.now.ms < *fetch_by_ms),
            _ if request.pre_vote => true,
            (State::Candidate { .. } | State::Resigned { .. }, _) => false,
            (_, Some(voted)) => voted.matches(&request.candidate),
            (_, None) => self.term.leader.is_none() && request.candidate.id != self.me.id,
        };
        has_all && is_free
    }

    /// Handles the sender's claim that it is or was the leader.
    fn handle_announcement(&mut self, claim: &LeaderAnnouncement) -> Result<(), ErrorCode> {
        self.check_voter_request(claim.epoch, claim.leader_id)?;
        let is_possible = self.learn(claim.epoch, Some(claim.leader_id), claim.address.as_ref());
        // After a restart, the address of the leader comes from the voters in the log, which may be
        // outdated.
        let (id, announced) = (claim.leader_id, claim.address.as_ref());
        let address = self.address_to_follow(id, announced);
        if self.follows(Some(id)) && address != self.address_of(id) {
            self.meet_leader(Leader { id, address });
        }
        self.check_is_meant(claim.voter)?;
        if is_possible {
            Ok(())
        } else {
            Err(ErrorCode::InconsistentVoterSet)
        }
    }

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
    fn check_is_meant(&self, voter: Option<ReplicaKey>) -> Result<(), ErrorCode> {
        match voter {
            Some(voter) if !voter.matches(&self.me) => Err(ErrorCode::InvalidVoterKey),
            _ => Ok(()),
        }
    }

    /// Updates the leader of the current or a newer epoch. Returns false if that contradicts the
    /// known leader, because an epoch has only one leader.
    pub(super) fn learn(
        &mut self,
        epoch: i32,
        leader_id: Option<i32>,
        address: Option<&Address>,
    ) -> bool {
        let is_new = epoch > self.term.epoch;
        if is_new {
            self.enter_epoch(epoch);
        }
        let Some(id) = leader_id else {
            if is_new {
                self.become_unattached();
            }
            return true;
        };
        let current = self.term.leader.as_ref().map(|leader| leader.id);
        let address = self.address_to_follow(id, address);
        let is_lost = self
            .term
            .leader
            .as_ref()
            .is_none_or(|leader| leader.address.is_none());
        match current {
            Some(current) if current != id => return false,
            Some(_) if !is_lost || address.is_none() => {}
            _ => self.meet_leader(Leader { id, address }),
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
        let configured = self.address_of_voter(leader_id);
        configured
            .filter(|_| self.kraft_version() == 0)
            .or_else(|| announced.cloned())
            .or_else(|| self.address_of(leader_id))
    }

    pub(super) fn follows(&self, leader_id: Option<i32>) -> bool {
        matches!(self.state, State::Follower { .. })
            && leader_id.is_some()
            && self.leader().1 == leader_id
    }

    /// Returns the election delay by position among the preferred successors. The first starts
    /// immediately. The delay doubles with each position, up to half of `election_backoff_max_ms`
    /// for the last.
    fn wait_ms(&self, position: usize, voters: usize) -> i64 {
        let halvings = u32::try_from(voters.saturating_sub(position)).unwrap_or(u32::MAX);
        match position {
            0 => 0,
            _ => self
                .settings
                .election_backoff_max_ms
                .checked_shr(halvings)
                .unwrap_or(0),
        }
    }

    /// Returns the address of a node. The leader's address is the one that it announced; others
    /// come from the voters in the log or from the settings.
    pub fn address_of(&self, id: i32) -> Option<Address> {
        let leader = self.term.leader.as_ref().filter(|leader| leader.id == id);
        leader
            .and_then(|leader| leader.address.clone())
            .or_else(|| self.address_of_voter(id))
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
