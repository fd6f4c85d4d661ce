//! Tests of each state, with the behaviour of Apache Kafka as the reference: responses, actions and
//! timeouts.

mod addresses;
mod leading;
mod nonsense;
mod offers;
mod restored;
mod voting;

use ottla_base::{ErrorCode, Uuid};

use super::{
    Action, Call, LeaderAnnouncement, Now, PartitionResponse, PersistedState, Quorum,
    QuorumHistory, ReplicaKey, Request, Response, Settings, VoteRequest,
};
use crate::image::Voter;

const ELECTION_MS: i64 = 1000;
const FETCH_MS: i64 = 2000;
/// Initial epoch and log end offset of all tests.
const EPOCH: i32 = 5;
const END: i64 = 10;

/// Node 1 of three, with its clock and log end offset.
struct Node {
    quorum: Quorum,
    now: Now,
    /// Actions of the last call.
    actions: Vec<Action>,
}

fn key(id: i32) -> ReplicaKey {
    ReplicaKey {
        id,
        directory_id: Uuid::from_u128(100 + u128::from(id.unsigned_abs())),
    }
}

fn voter(id: i32) -> Voter {
    Voter {
        id,
        directory_id: key(id).directory_id,
        endpoints: vec![("CONTROLLER".to_owned(), format!("node-{id}"), 9093)],
        kraft_versions: (0, 1),
    }
}

fn voters(ids: &[i32]) -> Vec<Voter> {
    ids.iter().copied().map(voter).collect()
}

fn settings() -> Settings {
    Settings {
        me: voter(1),
        listener: "CONTROLLER".to_owned(),
        election_timeout_ms: ELECTION_MS,
        election_backoff_max_ms: 1000,
        fetch_timeout_ms: FETCH_MS,
        request_timeout_ms: 2000,
        retry_backoff_ms: 20,
        auto_join: false,
        lost_end: None,
        may_give_up_lost: false,
        first_election_requires_all: false,
        is_restored: false,
        seed: 1,
    }
}

fn saved(leader_id: Option<i32>, voted: Option<i32>) -> PersistedState {
    PersistedState {
        epoch: EPOCH,
        leader_id,
        voted: voted.map(key),
    }
}

impl Node {
    fn start(saved: PersistedState, voters: Vec<Voter>) -> Self {
        let history = QuorumHistory::new(1, 1, voters);
        Self::start_with(settings(), saved, history)
    }

    fn start_with(settings: Settings, saved: PersistedState, history: QuorumHistory) -> Self {
        let now = Now {
            ms: 0,
            end_offset: END,
            last_epoch: EPOCH - 1,
        };

        let (quorum, actions) = Quorum::start(settings, Some(saved), history, now);
        Self {
            quorum,
            now,
            actions,
        }
    }

    fn unattached() -> Self {
        Self::start(saved(None, None), voters(&[1, 2, 3]))
    }

    /// A follower of node 2.
    fn follower() -> Self {
        Self::start(saved(Some(2), None), voters(&[1, 2, 3]))
    }

    fn prospective() -> Self {
        let mut node = Self::unattached();
        node.pass(2 * ELECTION_MS);
        node
    }

    /// A candidate in `EPOCH`, which has won the pre-vote of the previous epoch.
    fn candidate() -> Self {
        let mut node = Self::start(
            PersistedState {
                epoch: EPOCH - 1,
                ..saved(None, None)
            },
            voters(&[1, 2, 3]),
        );
        node.pass(2 * ELECTION_MS);
        node.hears_vote(2, true);

        assert_eq!(node.quorum.leader(), (EPOCH, None));
        node
    }

    fn leader() -> Self {
        let mut node = Self::candidate();
        node.hears_vote(3, true);
        assert!(node.quorum.is_leader());
        node
    }

    /// The leader of `EPOCH` after a restart.
    fn resigned() -> Self {
        Self::start(saved(Some(1), None), voters(&[1, 2, 3]))
    }

    /// Advances the clock and runs the timers.
    fn pass(&mut self, ms: i64) {
        self.now.ms += ms;
        self.actions = self.quorum.tick(self.now);
    }

    /// Returns the requests of the last step.
    fn sent(&self) -> Vec<(i32, &Request)> {
        self.actions
            .iter()
            .filter_map(|action| match action {
                Action::Send(Call { to, request }) => Some((to.id, request)),
                _ => None,
            })
            .collect()
    }

    /// Returns the first call of the last step.
    fn first_call(&self) -> Option<Call> {
        self.actions.iter().find_map(|action| match action {
            Action::Send(call) => Some(call.clone()),
            _ => None,
        })
    }

    fn response(&self, error: ErrorCode) -> PartitionResponse {
        PartitionResponse {
            error,
            epoch: self.quorum.leader().0,
            leader_id: None,
            address: None,
            vote_granted: false,
        }
    }

    /// Node `from` responds to the vote or pre-vote request.
    fn hears_vote(&mut self, from: i32, vote_granted: bool) {
        let pre_vote = !matches!(self.quorum.state, super::states::State::Candidate { .. });
        let call = Call {
            to: key(from),
            request: Request::Vote {
                epoch: self.quorum.leader().0,
                last_epoch: self.now.last_epoch,
                end_offset: self.now.end_offset,
                pre_vote,
            },
        };
        let response = PartitionResponse {
            vote_granted,
            ..self.response(ErrorCode::None)
        };

        self.actions = self
            .quorum
            .call_completed(self.now, &call, Response::Partition(response));
    }

    /// Handles a vote request. Returns the error code, and whether the vote is granted.
    fn votes(&mut self, request: VoteRequest) -> (ErrorCode, bool) {
        let (response, actions) = self.quorum.vote(self.now, &request);
        self.actions = actions;
        (response.error, response.vote_granted)
    }

    /// Handles a BeginQuorumEpoch request.
    fn begins(&mut self, claim: LeaderAnnouncement) -> ErrorCode {
        let (response, actions) = self.quorum.begin_quorum_epoch(self.now, &claim);
        self.actions = actions;
        response.error
    }
}

/// Returns a vote request of node 3, which has the same log as node 1.
fn vote(epoch: i32) -> VoteRequest {
    VoteRequest {
        epoch,
        candidate: key(3),
        voter: Some(key(1)),
        last_epoch: EPOCH - 1,
        end_offset: END,
        pre_vote: false,
    }
}

fn pre_vote(epoch: i32) -> VoteRequest {
    VoteRequest {
        pre_vote: true,
        ..vote(epoch)
    }
}

fn claim(epoch: i32, leader_id: i32) -> LeaderAnnouncement {
    LeaderAnnouncement {
        epoch,
        leader_id,
        address: None,
        voter: Some(key(1)),
    }
}
