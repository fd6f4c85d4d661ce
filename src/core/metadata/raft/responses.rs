//! Handling of responses from other replicas: to quorum requests, and to the fetches of a follower.

use ottla_base::ErrorCode;

use super::states::State;
use super::{Action, Call, Now, PartitionResponse, Quorum, Request, Response};

impl Quorum {
    /// Handles the response to an [`Action::Send`]. Responses may arrive late, twice or never.
    pub fn call_completed(&mut self, now: Now, call: &Call, response: Response) -> Vec<Action> {
        self.set_now(now);
        match response {
            Response::Partition(response) => self.handle_response(call, &response),
            // The voter does not support pre-votes, so start a regular election. A node that was
            // removed from the voters must not do this: it may have been absent for long, and
            // voters that adopt its new epoch could not follow the leader of the old one.
            Response::Unsupported
                if self.is_pending(call)
                    && self.is_voter()
                    && matches!(self.state, State::Prospective { .. }) =>
            {
                self.become_candidate();
            }
            Response::Unsupported | Response::Failed => self.retry(call),
        }
        self.finish()
    }

    /// Updates the leader from any response to Fetch, FetchSnapshot or similar requests. Returns
    /// whether the rest of the response is valid, which requires that it comes from the leader that
    /// this node follows.
    pub fn update_leader(&mut self, now: Now, response: &PartitionResponse) -> (bool, Vec<Action>) {
        self.set_now(now);
        let counts = self.listen(response);
        let is_from_leader =
            counts && response.leader_id.is_some() && response.leader_id == self.leader().1;
        if is_from_leader {
            self.confirm_leader();
        }
        (
            is_from_leader && self.follows(response.leader_id),
            self.finish(),
        )
    }

    /// Handles a successful fetch from the leader: records were appended and synced, or the log was
    /// truncated, or a snapshot was installed. In the last two cases there is no `high_watermark`.
    pub fn fetched(&mut self, now: Now, high_watermark: Option<i64>) -> Vec<Action> {
        self.set_now(now);
        let next_ms = self.after_ms(self.settings.fetch_timeout_ms);
        if let State::Follower {
            fetch_by_ms,
            has_fetched,
            ..
        } = &mut self.state
        {
            *fetch_by_ms = next_ms;
            *has_fetched = true;
            (
                self.term.refusals,
                self.term.is_offered,
                self.term.has_ended,
            ) = (0, false, false);
            if let Some(high_watermark) = high_watermark {
                self.commit(high_watermark.min(now.end_offset));
                if high_watermark <= now.end_offset {
                    self.record_membership();
                }
            }
        }
        self.finish()
    }

    /// Extends the fetch timeout, because a part of a response or of a snapshot has arrived. The
    /// leader may have sent it before an EndQuorumEpoch, so it does not delay the election that
    /// follows one.
    pub fn fetch_progressed(&mut self, now: Now) -> Vec<Action> {
        self.set_now(now);
        let next_ms = self.after_ms(self.settings.fetch_timeout_ms);
        if let State::Follower { fetch_by_ms, .. } = &mut self.state
            && !self.term.has_ended
        {
            *fetch_by_ms = next_ms;
        }
        self.finish()
    }

    /// Keeps following the leader, because it has responded. This node may have started a pre-vote
    /// too early, or may have been paused so long that its fetch timeout has expired.
    fn confirm_leader(&mut self) {
        let next_ms = self.after_ms(self.settings.fetch_timeout_ms);
        match &mut self.state {
            State::Prospective { .. } => self.become_follower(),
            State::Follower { fetch_by_ms, .. } => *fetch_by_ms = next_ms,
            _ => {}
        }
    }

    fn handle_response(&mut self, call: &Call, response: &PartitionResponse) {
        if let Request::UpdateRaftVoter { epoch, .. } = &call.request {
            self.listen(response);
            return self.handle_update_response(*epoch, response);
        }
        if !self.listen(response) || !self.is_pending(call) {
            return self.retry(call);
        }
        match &mut self.state {
            State::Prospective { poll, .. } | State::Candidate { poll, .. } => {
                poll.record(&call.to, response.vote_granted);
                self.count_votes();
            }
            State::Resigned { unaware, .. } => unaware.record(&call.to, true),
            _ => {}
        }
    }

    /// Updates the epoch and the leader from a response. Returns whether the response belongs to
    /// the current epoch and has no error.
    fn listen(&mut self, response: &PartitionResponse) -> bool {
        if response.epoch < self.term.epoch || response.error == ErrorCode::UnknownLeaderEpoch {
            return false;
        }
        let is_new = response.epoch > self.term.epoch;
        let is_possible = self.learn(
            response.epoch,
            response.leader_id.filter(|id| *id >= 0),
            response.address.as_ref(),
        );
        is_possible && !is_new && response.error == ErrorCode::None
    }

    /// Returns whether the response to `call` is still relevant.
    fn is_pending(&self, call: &Call) -> bool {
        let (epoch, is_pending) = match (&call.request, &self.state) {
            (
                Request::Vote {
                    epoch, pre_vote, ..
                },
                State::Prospective { .. },
            ) => (epoch, *pre_vote),
            (
                Request::Vote {
                    epoch, pre_vote, ..
                },
                State::Candidate { .. },
            ) => (epoch, !pre_vote),
            (Request::EndQuorumEpoch { epoch, .. }, State::Resigned { .. }) => (epoch, true),
            _ => return false,
        };
        is_pending && *epoch == self.term.epoch
    }

    fn retry(&mut self, call: &Call) {
        let at_ms = self.after_ms(self.settings.retry_backoff_ms);
        if !self.is_pending(call) {
            return;
        }
        match &mut self.state {
            State::Prospective { poll, .. } | State::Candidate { poll, .. } => {
                poll.schedule_retry(&call.to, at_ms)
            }
            State::Resigned { unaware, .. } => unaware.schedule_retry(&call.to, at_ms),
            _ => {}
        }
    }
}
